//! The specification of a group of jobs, and the possible endings of an attempt.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::model::blob::ContentId;
use crate::model::capacity::{Requirement, UnmetRequirement};
use crate::model::id::{JobId, Member, NodeId};
pub use crate::model::indices::{ARRAY_MAX, IndexRanges, ParseRangesError};
use crate::model::input::Input;
use crate::model::job_options::JobOptions;
use crate::model::role::{JobOrigin, JobRole, JsonText};
use crate::model::size::ByteSize;
use crate::model::sparse::Sparse;

/// With the value `1`, this variable of a job requests a warm start. `auto` does the same, but a cold start is not
/// explained in the job's log.
pub const WARM_VARIABLE: &str = "FNODE_WARM";

/// The specification of a group of jobs. It contains everything that is needed to run them, on any node and at any
/// time. Its stored layout is fixed. New options go into [`JobOptions`], and `stored_spec.rs` completes the encoding.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct GroupSpec {
    /// Operating system user name on the submitting node.
    pub user: String,
    pub project: String,
    /// Display name; may be empty.
    pub name: String,
    /// Program and arguments. They run in a copy of the bundle that belongs to the job. Never empty.
    pub command: Vec<String>,
    /// The submitted directory. `None`: the job runs in an empty directory.
    pub bundle: Option<BundleRef>,
    /// Resources that each job needs.
    pub requirement: Requirement,
    /// The user's variables. They must not contain secrets, because every node stores this specification.
    pub env: BTreeMap<String, String>,
    /// Names of secrets (`fnode secret`). The worker adds their values to the environment.
    pub secrets: BTreeSet<String>,
    /// Indices of the array's jobs. Empty: the group has one job, [`Member::Only`].
    pub array: IndexRanges,
    /// Maximum duration of an attempt in seconds; 0: no limit.
    pub timeout_s: u64,
    /// Number of times to retry a failed job. Attempts on lost nodes do not count.
    pub retries: u32,
    /// What to do when the node that runs the job is lost.
    pub on_lost: OnLost,
    /// Jobs with a higher priority start first, among the jobs of one user and project.
    pub priority: i32,
    /// Jobs that must end before this group starts.
    pub after: Vec<Dependency>,
    /// Whether to store standard output and standard error.
    pub capture: bool,
    /// Whether to store files that the job created or changed.
    pub keep_outputs: bool,
    /// JSON text of the parameters file, which is written to the job's directory. Empty: no file.
    pub params_json: String,
    /// The Python environment to build. `None`: use the Python installation of the node.
    pub environment: Option<EnvironmentSpec>,
    /// A process that was already running on the submitting node and is now tracked as this job. `command` is the
    /// command it was started with; it is not started again. `None` for all other jobs.
    pub external_process: Option<ExternalProcess>,
    /// The git checkout that the job was submitted from. `None` if there is none, or if git did not answer in time.
    pub checkout: Option<Checkout>,
    /// The job that this one belongs to, for example the graph of a stage. This job is stopped when the parent ends.
    pub parent: Option<JobId>,
    /// Number of input bytes that are already on each node. This is only a hint for placement.
    pub near: BTreeMap<NodeId, ByteSize>,
    #[serde(skip)]
    pub options: Sparse<JobOptions>,
    #[serde(skip)]
    pub role: JobRole,
    /// The container image. Change it with [`crate::image::set`].
    #[serde(skip)]
    pub image: Option<JsonText<Image>>,
    /// The datasets and models that the job gets as files.
    #[serde(skip)]
    pub inputs: Option<JsonText<Vec<Input>>>,
    #[serde(skip)]
    pub origin: JobOrigin,
    /// Stored values of a role or an origin that this software cannot read. See [`GroupSpec::check_readable`].
    #[serde(skip)]
    pub unreadable: BTreeMap<String, String>,
}

/// The state of a git checkout at the time of submission. Each text is reported by git and has at most
/// [`CHECKOUT_TEXT_MAX`] bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Checkout {
    /// Hash of the current commit in hexadecimal.
    pub commit: String,
    /// Current branch; empty if no branch is checked out.
    pub branch: String,
    /// URL of the remote `origin` without user name and password; empty if there is none.
    pub remote: String,
    /// The configured git author, for example `Ada <ada@example.org>`; empty if not configured.
    pub author: String,
    /// Whether there are uncommitted changes or new files.
    pub is_dirty: bool,
    /// Uncommitted changes of tracked files. `None` if there are none, or if the job has no bundle to store them in.
    pub diff: Option<Diff>,
}

/// Uncommitted changes in the format of `git diff`. They are stored in the bundle, together with the code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Diff {
    /// The blob with the text.
    pub content: ContentId,
    /// Length in bytes.
    pub size: u64,
    /// Whether the text was truncated.
    pub is_cut: bool,
}

/// A process that was already running when it became a job.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ExternalProcess {
    /// Process id on its node.
    pub pid: u32,
    /// Start time in clock ticks since the node's boot. It distinguishes this process from a later one with the same
    /// id.
    pub start_time: u64,
    /// Working directory. Its files are stored as the job's outputs.
    pub directory: String,
}

/// Reference to a bundle, which is a submitted or stored directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BundleRef {
    /// Hash of the encoded manifest.
    pub manifest: ContentId,
    /// Sum of the file sizes in bytes.
    pub total_bytes: u64,
    /// Number of entries in the manifest.
    pub files: u32,
}

/// The Python environment that a job needs. Nodes cache environments by the content of this specification.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EnvironmentSpec {
    /// Path of the requirements in the bundle: `requirements.txt`, a lock file or `pyproject.toml`.
    pub path: String,
    /// Hash of this file.
    pub content: ContentId,
    /// Python version, for example `3.11`; empty: the default version of the node.
    pub python: String,
    /// Whether packages of the node may be used.
    pub rule: EnvironmentRule,
}

/// Whether a job may use packages that are installed on the node, and what happens if the environment cannot be built.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum EnvironmentRule {
    /// Only the requested packages. If they cannot be installed, the job does not start.
    #[default]
    Exact,
    /// The requested packages in addition to those of the node. If they cannot be installed, the job runs with the
    /// packages of the node, and its log says so.
    Lenient,
}

/// What to do with a job when its node is lost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum OnLost {
    /// Run it again on another node, from its last checkpoint if there is one.
    #[default]
    Rerun,
    /// Mark the job as failed.
    Fail,
}

/// A condition on another job or group that must hold before a job starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Dependency {
    /// The job to wait for. [`Member::Only`] of an array means all its jobs.
    pub on: JobId,
    /// The condition.
    pub trigger: Trigger,
}

/// The condition of a dependency, with the same six values as in Polyaxon.
///
/// *All* and *one* refer to the dependencies of a group that have the same trigger, and to the jobs of an array.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Trigger {
    /// All jobs completed successfully.
    #[default]
    AllSucceeded,
    /// All jobs failed or were stopped.
    AllFailed,
    /// All jobs ended.
    AllDone,
    /// At least one job completed successfully.
    OneSucceeded,
    /// At least one job failed or was stopped.
    OneFailed,
    /// At least one job ended.
    OneDone,
}

/// State of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum JobState {
    /// Not started yet. `fnode job explain` shows the reason.
    Queued,
    /// A node is fetching the files or building the environment.
    Preparing,
    /// The process is running.
    Running,
    /// Ended with exit code 0.
    Completed,
    /// Ended in any other way, and not because a user stopped it.
    Failed,
    /// Stopped by a user.
    Stopped,
}

/// How an attempt ended.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Ending {
    Exited {
        /// 0 to 255.
        code: u8,
    },
    /// Killed by a signal that `fnode` did not send.
    Signalled {
        /// Linux signal number.
        signal: u8,
    },
    /// Killed by the kernel because it used too much memory.
    OutOfMemory,
    /// Stopped because it ran longer than its timeout.
    TimedOut,
    /// Stopped by a user or by its node, which is no failure. `rules::ending` has the causes.
    Stopped,
    /// The command could not be started.
    NotStarted(StartFailure),
    /// The result is unknown because the node or its runner was lost.
    Lost(LostReason),
    /// An external process ended, and its exit status is not available. Usually it was killed.
    Untold,
}

/// Why a command could not be started.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum StartFailure {
    /// The program exists neither on the node nor in the bundle.
    CommandNotFound(String),
    /// The program is not executable.
    NotExecutable(String),
    /// No node could provide this blob of the bundle.
    BundleMissing(ContentId),
    /// The bundle does not fit on the disk.
    DiskFull,
    /// The environment could not be built. Contains the last lines of the build log.
    Environment(String),
    /// A path that was given with `--data` does not exist on the node.
    DataMissing(String),
    /// A secret that the job needs does not exist on the node.
    SecretMissing(String),
    /// This dependency of the job ended in such a way that its trigger can never become true.
    Dependency(JobId),
    /// The operating system returned an error. Contains its message.
    System(String),
}

/// Whether a failed start is the fault of the job or of its node. [`StartFailure::fault`] has the only list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StartFault {
    /// No other node would do better, as with a typing error in the command. It uses one of the job's retries.
    Job,
    /// The node lacks something that it may get later, such as disk space. The job waits, and never fails for this.
    NodeLacks(UnmetRequirement),
    /// The node has met an error, such as a limit of processes. The job fails only if all nodes refuse it in this way.
    NodeError,
}

/// Why the result of an attempt is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LostReason {
    /// The node was declared dead.
    NodeDown,
    /// The runner that owned the process has died.
    RunnerDown,
    /// The node is back, but the process is gone, for example after a reboot.
    NotFound,
    /// The job was lost or crashed its node five times. It is not retried.
    CrashLimit,
}

/// Resources that an attempt used, as far as they could be measured.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Usage {
    /// User and system CPU time in milliseconds.
    pub cpu_ms: u64,
    /// Maximum resident set size of the process in bytes.
    pub memory_max_bytes: u64,
}

/// Maximum length of a text in [`Checkout`], in bytes.
pub const CHECKOUT_TEXT_MAX: usize = 1_024;

impl GroupSpec {
    /// Creates a specification with the default values of a submission: one job, one CPU, no bundle and no retries.
    /// Logs and outputs are stored.
    #[must_use]
    pub fn new(user: impl Into<String>, project: impl Into<String>, command: Vec<String>) -> Self {
        Self {
            user: user.into(),
            project: project.into(),
            name: String::new(),
            command,
            bundle: None,
            requirement: Requirement::default(),
            env: BTreeMap::new(),
            secrets: BTreeSet::new(),
            array: IndexRanges::default(),
            timeout_s: 0,
            retries: 0,
            on_lost: OnLost::default(),
            priority: 0,
            after: Vec::new(),
            capture: true,
            keep_outputs: true,
            params_json: String::new(),
            environment: None,
            external_process: None,
            checkout: None,
            parent: None,
            near: BTreeMap::new(),
            options: Sparse::default(),
            role: JobRole::Plain,
            image: None,
            inputs: None,
            origin: JobOrigin::default(),
            unreadable: BTreeMap::new(),
        }
    }

    /// All jobs of the group, in order.
    pub fn members(&self) -> Box<dyn Iterator<Item = Member> + '_> {
        if self.array.is_empty() {
            Box::new(std::iter::once(Member::Only))
        } else {
            Box::new(self.array.iter().map(Member::Index))
        }
    }

    /// Number of jobs; at least 1.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.array.len().max(1)
    }

    /// Always false, because a group has at least one job.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        false
    }

    /// Whether `member` belongs to this group.
    #[must_use]
    pub fn contains(&self, member: Member) -> bool {
        match member {
            Member::Only => self.array.is_empty(),
            Member::Index(index) => self.array.contains(index),
        }
    }
}

impl Ending {
    /// The state of a job whose last attempt ended this way.
    #[must_use]
    pub fn state(&self) -> JobState {
        match self {
            Self::Exited { code: 0 } => JobState::Completed,
            Self::Stopped => JobState::Stopped,
            _ => JobState::Failed,
        }
    }

    /// What the node lacked, if the attempt has not started for that reason.
    #[must_use]
    pub fn unmet_requirement(&self) -> Option<UnmetRequirement> {
        let Self::NotStarted(failure) = self else { return None };
        match failure.fault() {
            StartFault::NodeLacks(what) => Some(what),
            StartFault::Job | StartFault::NodeError => None,
        }
    }

    /// Whether the attempt has not started because of a [`StartFault::NodeError`].
    #[must_use]
    pub fn is_node_error(&self) -> bool {
        matches!(self, Self::NotStarted(failure) if failure.fault() == StartFault::NodeError)
    }

    /// Exit code for `--propagate`: the exit code of the job, 128 + signal number, or 1. Some endings have the code
    /// that shells and `timeout` use for them.
    #[must_use]
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Exited { code } => *code,
            Self::Signalled { signal } => 128_u8.saturating_add(*signal),
            Self::OutOfMemory => 137,
            Self::TimedOut => 124,
            Self::NotStarted(StartFailure::CommandNotFound(_)) => 127,
            Self::NotStarted(StartFailure::NotExecutable(_)) => 126,
            Self::Stopped | Self::NotStarted(_) | Self::Lost(_) | Self::Untold => 1,
        }
    }
}

impl StartFailure {
    #[must_use]
    pub fn fault(&self) -> StartFault {
        match self {
            Self::CommandNotFound(_) | Self::NotExecutable(_) | Self::Environment(_) | Self::Dependency(_) => {
                StartFault::Job
            }
            Self::BundleMissing(_) => StartFault::NodeLacks(UnmetRequirement::Files),
            Self::DiskFull => StartFault::NodeLacks(UnmetRequirement::Disk),
            Self::DataMissing(what) if what == crate::model::gpus::USABLE_GPU => {
                StartFault::NodeLacks(UnmetRequirement::GpuBusy { free: 0 })
            }
            Self::DataMissing(path) => StartFault::NodeLacks(UnmetRequirement::Data(path.clone())),
            Self::SecretMissing(name) => StartFault::NodeLacks(UnmetRequirement::Secret(name.clone())),
            Self::System(_) => StartFault::NodeError,
        }
    }

    /// Whether the fault is [`StartFault::NodeLacks`].
    #[must_use]
    pub fn is_unmet_requirement(&self) -> bool {
        matches!(self.fault(), StartFault::NodeLacks(_))
    }

    fn text_mut(&mut self) -> Option<&mut String> {
        match self {
            Self::CommandNotFound(text)
            | Self::NotExecutable(text)
            | Self::Environment(text)
            | Self::DataMissing(text)
            | Self::SecretMissing(text)
            | Self::System(text) => Some(text),
            Self::BundleMissing(_) | Self::DiskFull | Self::Dependency(_) => None,
        }
    }

    /// Truncates the text to its last `max` bytes. The end is kept because error messages end with the cause.
    pub(crate) fn shorten(&mut self, max: usize) {
        if let Some(text) = self.text_mut().filter(|text| text.len() > max) {
            let start = text.ceil_char_boundary(text.len() - max);
            text.drain(..start);
        }
    }
}

impl JobState {
    /// Whether the job has ended, so that its state does not change any more.
    #[must_use]
    pub fn is_final(self) -> bool {
        matches!(self, Self::Completed | Self::Failed | Self::Stopped)
    }
}

impl fmt::Display for JobState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Queued => "queued",
            Self::Preparing => "preparing",
            Self::Running => "running",
            Self::Completed => "completed",
            Self::Failed => "failed",
            Self::Stopped => "stopped",
        })
    }
}

impl FromStr for Trigger {
    type Err = ();

    /// Parses Polyaxon's names, from `all_succeeded` to `one_done`.
    fn from_str(text: &str) -> Result<Self, ()> {
        Ok(match text {
            "all_succeeded" => Self::AllSucceeded,
            "all_failed" => Self::AllFailed,
            "all_done" => Self::AllDone,
            "one_succeeded" => Self::OneSucceeded,
            "one_failed" => Self::OneFailed,
            "one_done" => Self::OneDone,
            _ => return Err(()),
        })
    }
}

/// The image of a job, as it was resolved at the submission.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Image {
    pub name: String,
    /// Content id of the manifest. Empty if the cluster does not store the image, so that the job's node must pull it.
    pub manifest: String,
    /// The id that engines use for this content. Empty if it is unknown.
    pub engine_id: String,
    /// Empty if it is unknown.
    pub architecture: String,
    /// Whether the command replaces the entry point.
    pub no_entrypoint: bool,
    /// For a service: the port of its server inside the container.
    pub port: Option<u16>,
}

/// A saved checkpoint directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Checkpoint {
    /// The contents of the directory.
    pub bundle: BundleRef,
    /// Milliseconds since 1970, measured by the worker.
    pub saved_unix_ms: u64,
}

/// The value in [`GroupSpec::near`] for a node that is chosen whenever the job fits there.
pub const PREFERRED: ByteSize = ByteSize(u64::MAX);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endings_map_to_states_and_exit_codes() {
        assert_eq!(Ending::Exited { code: 0 }.state(), JobState::Completed);
        assert_eq!(Ending::Exited { code: 3 }.exit_code(), 3);
        assert_eq!(Ending::Signalled { signal: 9 }.exit_code(), 137);
        assert_eq!(Ending::Stopped.state(), JobState::Stopped);
    }

    #[test]
    fn endings_have_the_exit_codes_that_shells_use() {
        let text = String::new;
        for (ending, code) in [
            (Ending::Signalled { signal: 200 }, 255),
            (Ending::OutOfMemory, 137),
            (Ending::TimedOut, 124),
            (Ending::NotStarted(StartFailure::CommandNotFound(text())), 127),
            (Ending::NotStarted(StartFailure::NotExecutable(text())), 126),
            (Ending::NotStarted(StartFailure::DiskFull), 1),
            (Ending::Lost(LostReason::NodeDown), 1),
            (Ending::Stopped, 1),
        ] {
            let state = if ending == Ending::Stopped { JobState::Stopped } else { JobState::Failed };
            assert_eq!((ending.exit_code(), ending.state()), (code, state), "{ending:?}");
        }
    }

    #[test]
    fn completed_failed_and_stopped_are_final_states() {
        let all = [
            (JobState::Queued, false, "queued"),
            (JobState::Preparing, false, "preparing"),
            (JobState::Running, false, "running"),
            (JobState::Completed, true, "completed"),
            (JobState::Failed, true, "failed"),
            (JobState::Stopped, true, "stopped"),
        ];
        for (state, is_final, name) in all {
            assert_eq!((state.is_final(), state.to_string().as_str()), (is_final, name));
        }
    }

    #[test]
    fn triggers_have_the_names_of_polyaxon() {
        use Trigger::{AllDone, AllFailed, AllSucceeded, OneDone, OneFailed, OneSucceeded};
        let names = ["all_succeeded", "all_failed", "all_done", "one_succeeded", "one_failed", "one_done"];
        let triggers = names.map(str::parse);
        assert_eq!(triggers, [AllSucceeded, AllFailed, AllDone, OneSucceeded, OneFailed, OneDone].map(Ok));
        assert_eq!("all".parse::<Trigger>(), Err(()));
    }

    #[test]
    fn a_group_has_the_members_of_its_array_or_one_job() {
        let mut spec = GroupSpec::new("ada", "vision", vec!["true".to_owned()]);
        assert_eq!((spec.len(), spec.members().collect::<Vec<_>>()), (1, vec![Member::Only]));
        assert!(spec.contains(Member::Only) && !spec.contains(Member::Index(4)) && !spec.is_empty());
        spec.array = IndexRanges::from_indices([4, 7]);
        assert_eq!((spec.len(), spec.members().collect::<Vec<_>>()), (2, vec![Member::Index(4), Member::Index(7)]));
        assert!(!spec.contains(Member::Only) && spec.contains(Member::Index(4)) && !spec.contains(Member::Index(5)));
    }
}
