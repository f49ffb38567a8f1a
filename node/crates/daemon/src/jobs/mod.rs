//! Jobs on this node, from the order of the core to the record of their end. Start reading at `life.rs`.
//!
//! It leads an attempt through three phases: `prepare/` makes its directory, environment and variables, `running/`
//! watches it, and `collect.rs` stores what it leaves, after `observe.rs` has gathered the facts about its end. No phase
//! imports a later one.
//!
//! The phases use `containers/`, `environments/`, `rounds/` (jobs on several nodes) and `checkpoints/`. `results/` and
//! `live_files/` read for users, and `clients/` stores what MLflow clients send. `tracks/` and `attempt/` are below all
//! of them. [`Jobs`] and `storing.rs` hold their state.

pub(crate) mod accounts;
pub(crate) mod attempt;
pub(crate) mod checkpoints;
pub mod clients;
pub(crate) mod collect;
pub mod containers;
pub mod environments;
pub(crate) mod life;
pub(crate) mod lifecycle;
pub mod live_files;
mod observe;
pub(crate) mod prepare;
mod queue;
mod records;
pub(crate) mod requests;
pub mod results;
pub(crate) mod reuse;
pub(crate) mod rounds;
pub mod running;
pub(crate) mod storing;
pub(crate) mod tracks;
pub mod unfinished;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use proto::AttemptId;
use proto::history::record::{Record, RecordKey};
use proto::model::track::Scalar;
use rules::effects::core_io::Run;

use crate::archive::Archives;
use crate::context::Context;
use crate::jobs::accounts::Accounts;
use crate::jobs::attempt::processes::JobProcesses;
use crate::jobs::tracks::tracking::Tracks;
use crate::machine::Machine;
use crate::private::PrivateValues;
use crate::private_files::PrivateHashes;
use crate::replication::Replication;
use crate::versions::Versions;
use crate::workspaces::Workspaces;
use clients::client_runs::OpenRuns;
use exec::environment::{EnvironmentError, Environments, Listed};
use results::runtime_info::RuntimeInfos;

/// The state of the jobs on this node that the event loop, the HTTP API and other nodes can ask for. The attempts
/// themselves belong to the event loop (`lifecycle/`).
pub struct Jobs {
    pub(crate) context: Arc<Context>,
    replication: Arc<Replication>,
    pub(crate) private: Arc<PrivateValues>,
    pub(crate) versions: Arc<Versions>,
    pub(crate) private_hashes: Arc<PrivateHashes>,
    open_runs: OpenRuns,
    pub(crate) archives: Arc<Archives>,
    pub(crate) machine: Machine,
    environments: Environments,
    transfers: environments::Transfers,
    accounts: Arc<Accounts>,
    pub(crate) processes: JobProcesses,
    tracks: Arc<Tracks>,
    /// What clients have sent, and what is not published yet.
    pub(crate) drafts: clients::drafts::Drafts,
    pub(crate) storing: storing::AllStoring,
    runtime_infos: RuntimeInfos,
    seen_traces: reuse::SeenTraces,
    content_hashes: tracer::ContentHashes,
    pub(crate) workspaces: Arc<Workspaces>,
    programs: Programs,
    short_paths: prepare::short_paths::ShortPaths,
    /// The home of the node's user. `None` if jobs cannot write to it.
    own_home: Option<PathBuf>,
}

/// One attempt on this node: the order of the core, its own state, and the stores with which its steps work. Only
/// steps that use what all jobs share, such as environments and GPUs, also get [`Jobs`]. Clones are cheap.
#[derive(Clone)]
pub(crate) struct LocalAttempt {
    run: Arc<Run>,
    state: Arc<storing::Storing>,
    pub(crate) context: Arc<Context>,
    replication: Arc<Replication>,
    tracks: Arc<Tracks>,
    accounts: Arc<Accounts>,
    /// The names of the private variables in the specification. Only the steps that start programs see any.
    of_shell: Arc<[String]>,
}

impl std::ops::Deref for LocalAttempt {
    type Target = Run;

    fn deref(&self) -> &Run {
        &self.run
    }
}

impl LocalAttempt {
    /// The account under which it runs. `None` if that is the node's own. Blocks.
    fn user(&self) -> Option<accounts::User> {
        self.accounts.of(&self.spec.user)
    }

    /// The same attempt with a changed specification.
    fn with_spec(&self, change: impl FnOnce(&mut proto::GroupSpec)) -> Self {
        let mut changed = self.clone();
        change(&mut Arc::make_mut(&mut changed.run).spec);
        changed
    }

    /// Runs a step that may fetch `what`, and shows its progress to users.
    fn fetching<F: Future>(&self, what: &str, step: F) -> impl Future<Output = F::Output> + use<F> {
        self.context.blob_link.waiting.watch(self.attempt.job, what, None, step)
    }
}

/// Programs and packages that jobs can use.
pub(crate) struct Programs {
    /// Path of this program. Jobs use it to submit other jobs.
    pub(crate) exe: PathBuf,
    /// The Python package `foundations`, which is added to the `PYTHONPATH` of jobs. `None` if it could not be
    /// unpacked.
    pub(crate) sdk: Option<Arc<local::sdk::Unpacked>>,
    pub(crate) tokens: clients::tokens::JobTokens,
    pub(crate) containers: containers::Containers,
    /// The variables that all jobs get from this node.
    pub(crate) variables: BTreeMap<String, String>,
    pub(crate) shared_directory: Option<PathBuf>,
}

impl Jobs {
    pub(crate) fn new(
        context: Arc<Context>,
        (replication, private): (Arc<Replication>, Arc<PrivateValues>),
        archives: Arc<Archives>,
        machine: Machine,
        environments: Environments,
        accounts: Accounts,
        programs: Programs,
    ) -> Self {
        let versions = Arc::new(Versions::new(context.clone(), replication.clone()));
        Self {
            short_paths: prepare::short_paths::ShortPaths::new(context.home.clone()),
            own_home: attempt::homes::of_node(&context.home),
            workspaces: Arc::new(Workspaces::new(context.clone(), replication.clone(), versions.clone())),
            private_hashes: Arc::new(PrivateHashes::new(context.clone(), replication.clone())),
            versions,
            context,
            replication,
            private,
            open_runs: OpenRuns::default(),
            archives,
            machine,
            environments,
            transfers: Default::default(),
            accounts: Arc::new(accounts),
            processes: JobProcesses::default(),
            tracks: Arc::default(),
            drafts: Default::default(),
            storing: Default::default(),
            runtime_infos: RuntimeInfos::default(),
            seen_traces: reuse::SeenTraces::default(),
            content_hashes: tracer::ContentHashes::default(),
            programs,
        }
    }

    /// Gives the attempt a new state, also if it was offered to this node before.
    fn begin_attempt(&self, run: Run) -> LocalAttempt {
        self.storing.forget(run.attempt);
        self.attempt(run)
    }

    fn attempt(&self, run: Run) -> LocalAttempt {
        LocalAttempt {
            state: self.storing.of(run.attempt),
            run: Arc::new(run),
            context: self.context.clone(),
            replication: self.replication.clone(),
            tracks: self.tracks.clone(),
            accounts: self.accounts.clone(),
            of_shell: Arc::default(),
        }
    }

    /// Keeps the list of open client runs up to date.
    pub(crate) fn follow(&self, changed: &[(RecordKey, Record)]) {
        for (key, record) in changed {
            if let (RecordKey::Job(job), Record::Job(record)) = (key, record) {
                self.open_runs.note(job.group, record);
            }
        }
    }

    /// The attempts whose processes run now.
    pub(crate) fn running(&self) -> Vec<LocalAttempt> {
        self.processes.all()
    }

    /// Whether no process of a job runs on this node.
    pub fn is_idle(&self) -> bool {
        self.running().is_empty()
    }

    pub(crate) fn shell_key(&self, job: proto::JobId) -> String {
        self.programs.tokens.shell_key(job)
    }

    /// Removes the short paths and the shared directories of attempts that have ended. Blocks.
    pub(crate) fn remove_unused_short_paths(&self) {
        self.short_paths.remove_unused();
        rounds::sharing::remove_unused(&self.context.home);
    }

    /// The user accounts of this machine under which jobs run.
    pub(crate) fn accounts(&self) -> &Accounts {
        &self.accounts
    }

    /// Whether the job runs as another user of this machine than the node.
    pub(crate) fn has_account_of(&self, run: &Run) -> bool {
        self.accounts.of(&run.spec.user).is_some()
    }

    /// The metrics, parameters and tags of the attempts on this node.
    pub(crate) fn tracks(&self) -> &Tracks {
        &self.tracks
    }

    /// The last measurement of the GPUs of a running attempt (`usage.rs`). Blocks.
    #[must_use]
    pub fn gpu_percent(&self, attempt: AttemptId) -> u32 {
        let gpu = self.tracks.while_running(attempt, |reader| {
            let last = |name: &str| match reader.summary().metrics.get(name).map(|metric| &metric.last) {
                Some(Scalar::Number(value)) => value.get() as u32,
                _ => 0,
            };
            // An instance has no utilization, and counts as busy while a process has it open.
            if last("system/gpu_processes") > 0 { 100 } else { last("system/gpu_percent") }
        });
        gpu.unwrap_or(0)
    }

    /// Reads what the runtime information of all jobs has in common, so that the first job does not wait for it. Blocks.
    pub(crate) fn warm_runtime_info(&self) {
        self.runtime_infos.warm(self);
    }
    /// Removes Python environments that no job has used for this time, except the `kept` ones. With `dry_run`, only lists
    /// them. Blocks.
    pub(crate) fn remove_unused_environments(
        &self,
        unused_for: Duration,
        mut kept: std::collections::BTreeSet<String>,
        dry_run: bool,
    ) -> Result<Vec<Listed>, EnvironmentError> {
        kept.extend(results::runtime_info::environments_in_use(&self.context.home));
        self.environments.gc(unused_for, &kept, dry_run)
    }
}
