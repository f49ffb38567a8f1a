//! The options of a job that came after the stored layout of [`GroupSpec`] was fixed, and how they are stored.
//!
//! In memory they are typed fields. In the stored form, each is a JSON text in the map of variables, under a key that
//! begins with `=`, which no variable can have. The release before therefore stores and shows such a job, and its
//! snapshots have the same bytes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::model::codec::{from_text, to_text};
use crate::model::id::{GroupId, JobId, NodeId};
use crate::model::input::{Plan, StepInput};
use crate::model::job::{Checkpoint, GroupSpec};
use crate::model::labels::SHARING_LABEL;
use crate::model::round::{ComputeEngine, NodeCount};
use crate::model::shell_ref::ShellRef;

/// Time between SIGTERM and SIGKILL unless a job has its own.
pub const GRACE_DEFAULT: Duration = Duration::from_secs(10);

/// The signal that a job gets before its timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimeoutWarning {
    /// Linux signal number.
    pub signal: u8,
    /// Time before the timeout, in seconds.
    pub before_s: u64,
}

/// The earlier job that a job continues.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resume {
    pub job: JobId,
    /// Its checkpoints, the newest first.
    pub checkpoints: Vec<Checkpoint>,
}

macro_rules! options {
    ($($(#[$doc:meta])* $name:ident: $type:ty,)*) => {
        /// Change them with [`GroupSpec::edit_options`]. The name of a field is its stored key, and never changes.
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub struct JobOptions {
            $($(#[$doc])* pub $name: Option<$type>,)*
            /// The stored texts that this software cannot read. It keeps them, and refuses to start the job.
            pub unknown: BTreeMap<String, String>,
        }

        impl JobOptions {
            pub(crate) fn read(mut unknown: BTreeMap<String, String>) -> Self {
                Self { $($name: take(&mut unknown, stringify!($name)),)* unknown }
            }

            pub(crate) fn texts(&self) -> BTreeMap<String, String> {
                let mut texts = self.unknown.clone();
                $(texts.extend(self.$name.as_ref().map(|value| (stringify!($name).to_owned(), to_text(value))));)*
                texts
            }
        }
    };
}

options! {
    /// The checkpoint directory, relative to the directory of the job. `None`: a directory outside of it.
    checkpoint: String,
    /// If `checkpoint` is `.`: the paths in it that are saved. Those of directories end with `/`.
    checkpoint_paths: Vec<String>,
    /// Time between SIGTERM and SIGKILL, in seconds.
    grace_s: u64,
    warning: TimeoutWarning,
    resume: Resume,
    /// Maximum number of jobs of the array that run at a time. Read it with [`crate::history::record::GroupRecord::array_limit`].
    array_limit: u32,
    /// The extras of the project that its environment gets.
    extras: BTreeSet<String>,
    /// Variables for the installation of its packages.
    build_env: BTreeMap<String, String>,
    nodes: NodeCount,
    /// Number of processes that are started on each node.
    processes: u32,
    engine: ComputeEngine,
    /// Time after which a round in which nothing happens has failed, in seconds. 0: never.
    hang_s: u64,
    /// The ranks must have one directory. It is never false. See [`crate::model::sharing::wants_sharing`].
    shared_directory: bool,
    /// Only an offer has it. Read it with [`GroupSpec::round`].
    round: Vec<NodeId>,
    /// The jobs whose outputs the user has asked for with `--input`.
    job_inputs: Vec<(JobId, StepInput)>,
    /// The plan of a step that is a sweep, or that reads one. Other steps have it in their role.
    step: Plan,
    /// Earlier groups, the newest first. Each job continues from the checkpoint that its index has there.
    continues: Vec<GroupId>,
    /// Equal jobs may reuse its results. If it is true, the job also reuses theirs.
    cache: bool,
    /// The other users whose results it takes, as the node that accepted it is set up. `None`: all.
    cache_trust: BTreeSet<String>,
    /// The patterns that have chosen the files of its bundle.
    files: BTreeSet<String>,
    /// Patterns of files that are read as CSV logs, whatever their names and columns are.
    metrics: BTreeSet<String>,
    /// Time for which an attempt on an unreachable node is awaited, in seconds. See `rules::cluster::patience::OutageWaits::wait`.
    lost_after_s: u64,
    /// The directory of the bundle in which the command starts.
    chdir: String,
    /// The arguments that the command also gets in an attempt that continues from a checkpoint.
    resume_args: Vec<String>,
    /// The paths that are absent when the job starts, and that it must leave.
    writes: BTreeSet<String>,
    /// Steps that may be skipped, but must not have failed.
    optional_steps: Vec<JobId>,
    /// The variables of its user's shell. There is one, until a change adds the present shell for the node to merge.
    shell: Vec<ShellRef>,
    /// The content id of the file `.fnode.input` in its bundle, if its command reads that.
    standard_input: String,
    /// The training whose newest checkpoint it evaluates. See [`crate::experiment::evaluation`].
    each_checkpoint: JobId,
    /// The evaluation that its user has submitted, if a node has made this one from it.
    evaluation_series: GroupId,
}

/// The variable of a secret, and its user if the name has the form `VARIABLE@USER`.
#[must_use]
pub fn secret_parts(name: &str) -> (&str, Option<&str>) {
    name.split_once('@').map_or((name, None), |(variable, user)| (variable, Some(user)))
}

/// Takes a value only if storing it gives the same text again, because nodes compare their snapshots by hash.
fn take<T: Serialize + DeserializeOwned>(texts: &mut BTreeMap<String, String>, name: &str) -> Option<T> {
    let text = texts.get(name)?;
    let value = from_text(text).filter(|value| to_text(value) == *text)?;
    texts.remove(name);
    Some(value)
}

impl JobOptions {
    /// Whether the job reads or continues earlier jobs.
    #[must_use]
    pub fn names_earlier_jobs(&self) -> bool {
        self.job_inputs.is_some() || self.step.is_some() || self.continues.is_some() || self.each_checkpoint.is_some()
    }

    /// Time between SIGTERM and SIGKILL.
    #[must_use]
    pub fn grace(&self) -> Duration {
        self.grace_s.map_or(GRACE_DEFAULT, Duration::from_secs)
    }
}

impl GroupSpec {
    pub fn secret_variables(&self) -> impl Iterator<Item = &str> {
        self.secrets.iter().map(|name| secret_parts(name).0)
    }

    #[must_use]
    pub fn shell(&self) -> Option<&ShellRef> {
        self.options.shell.as_ref()?.first()
    }

    /// Changes the options, and what the job requires because of them.
    pub fn edit_options(&mut self, edit: impl FnOnce(&mut JobOptions)) {
        edit(&mut self.options);
        self.options = std::mem::take(&mut *self.options).into();
        let sharing = self.options.shared_directory.and(self.options.nodes).filter(|nodes| nodes.max > 1);
        self.requirement.labels.remove(SHARING_LABEL);
        self.requirement.labels.extend(sharing.map(|_| (SHARING_LABEL.to_owned(), String::new())));
        let options = &self.options;
        self.requirement.flags.has_ranks = options.nodes.is_some()
            || options.processes.is_some()
            || options.engine.is_some()
            || options.hang_s.is_some()
            || options.round.is_some();
    }
}

crate::model::sparse::shared_default!(JobOptions);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::codec::{decode_body, encode_body};
    use crate::test_support::spec;

    #[test]
    fn options_are_no_variables() {
        let mut given = spec(1);
        given.edit_options(|options| options.grace_s = Some(300));
        let read: GroupSpec = decode_body(&encode_body(&given)).unwrap();
        assert_eq!((&read, read.options.grace().as_secs()), (&given, 300));
        assert!(read.env.is_empty());
        given.edit_options(|options| options.grace_s = None);
        assert_eq!(encode_body(&given), encode_body(&spec(1)));
    }

    #[test]
    fn options_of_newer_software_are_kept_byte_for_byte_and_are_not_absent() {
        for (key, text) in
            [("=nodes", "4"), ("=grace_s", "\"5m\""), ("=warning", r#"{"signal":1,"before_s":2,"to":0}"#)]
        {
            let mut newer = spec(1);
            newer.env.insert(key.to_owned(), text.to_owned());
            let bytes = encode_body(&newer);
            let read: GroupSpec = decode_body(&bytes).unwrap();
            assert!(read.env.is_empty() && read.options.unknown.contains_key(&key[1..]), "{key}");
            assert_eq!(encode_body(&read), bytes);
        }
    }

    #[test]
    fn a_personal_secret_is_a_variable_without_the_name_of_its_user() {
        assert_eq!(["KEY@ada", "TOKEN"].map(secret_parts), [("KEY", Some("ada")), ("TOKEN", None)]);
        let spec = GroupSpec { secrets: ["KEY@ada".to_owned()].into(), ..crate::test_support::spec(1_000) };
        assert!(spec.secret_variables().eq(["KEY"]));
    }
}
