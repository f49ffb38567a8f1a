//! Jobs in the API: a row of a list, all details of one job, and the queries and requests about jobs.

mod attempt;
pub mod columns;
mod command_params;
pub mod compare;
mod counts;
pub mod experiment;
mod fetching;
mod log;
pub mod names;
pub mod origin;
pub mod queue;
pub mod relevance;
pub mod session;

pub use attempt::{AttemptInfo, AttemptTimes, CheckpointInfo};
pub use command_params::{command_options, command_params, value_of};
pub use counts::Counts;
pub use fetching::JobFetch;
pub use log::{LogEvent, LogQuery};

use std::collections::{BTreeMap, BTreeSet};

use proto::JobState;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::blob::BundleInfo;
use super::ending::EndingInfo;
use super::node::NodeRef;
use super::record::{CheckoutInfo, RecordInfo};
use super::submit::{DependencyInfo, EnvironmentInfo, OnLostOption};
use super::track::{ArtifactInfo, TrackingInfo};

/// State of a job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum JobStatus {
    /// The job has not started.
    #[default]
    Queued,
    /// A node fetches the files of the job or builds its environment.
    Preparing,
    /// The process of the job runs.
    Running,
    /// The job ended with exit code 0.
    Completed,
    /// The job ended in another way, and no user stopped it.
    Failed,
    /// A user stopped the job.
    Stopped,
    /// The job is a step of a pipeline, and did not run because of its condition or because of an earlier step.
    Skipped,
}

/// A row of a job list: one job, or an array as a whole.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct JobLine {
    /// Id of the job. A member of an array has `GROUP/INDEX`.
    pub id: String,
    pub project: String,
    /// Name that the user chose. May be empty.
    #[serde(default)]
    pub name: String,
    /// User who submitted the job.
    pub user: String,
    /// State of the job. An array has the state of its unfinished jobs. After their end, it is `failed` if one of them
    /// failed. A sweep that has ended has the same state as in the list of sweeps.
    pub state: JobStatus,
    /// Number of jobs by state. Only present for an array.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub array: Option<Counts>,
    /// Id of the job that this job is a part of.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<String>,
    /// Id of the equal job whose results this one has. Absent if it has run itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reused_from: Option<String>,
    /// For people: whose result a job with `cache` reuses, or why it runs. Empty until that is decided, and in lists.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub cache: String,
    /// Program and arguments.
    pub command: Vec<String>,
    /// The options of the command, such as `--lr 0.1`, and the keys of its files of settings, such as `params.yaml:lr`.
    /// They count as parameters, unless the job has one of that name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub command_params: BTreeMap<String, serde_json::Value>,
    /// Node of the current or last attempt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeRef>,
    /// Time of the submission, in milliseconds since 1970.
    pub submitted_unix_ms: u64,
    /// Start of the attempt that decides the result, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_unix_ms: Option<u64>,
    /// End of the job, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_unix_ms: Option<u64>,
    /// How the job ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ending: Option<EndingInfo>,
    /// Why a queued job has not started, what happens to a running job whose node cannot be reached, or why files of a
    /// running job are not stored. A list has it only if the query has `reasons=1`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// Whether the processes of the job have ended, and it stays `running` until its files can be stored. `reason`
    /// says why they cannot.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub waits_for_storage: bool,
    /// What the job fetches while it is being prepared. `reason` says the same in words.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fetching: Option<JobFetch>,
    /// Why a running job is paused for the owner of its node. Empty if it is not.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub paused: String,
    /// What the node of a running job warns about, for example an idle GPU. Empty if there is nothing.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub warning: String,
    /// Whether only the answering node is known to have stored the end of the job. The end cannot change any more once
    /// a second node has stored it.
    #[serde(default)]
    pub provisional: bool,
    /// Why its result was retracted, and by whom. Empty if it was not.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub retracted: String,
    /// By the name of a metric or a glob: 1 if its project or sweep says that high values are better, and -1 for low ones.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub goals: BTreeMap<String, i8>,
    /// Whether the job is hidden from lists by default.
    #[serde(default)]
    pub archived: bool,
    #[serde(default)]
    pub tags: BTreeMap<String, String>,
    /// The record of the job's environment and code. Only present if the query has `record=1`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recorded: Option<RecordInfo>,
    /// Only in the details of a job and in lists of experiments, if the experiment has several jobs or is a pipeline.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub experiment: Option<experiment::ExperimentInfo>,
    /// Parameters, metrics and artifacts that the job logged.
    #[serde(flatten)]
    pub tracking: TrackingInfo,
}

/// A page of a job list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct JobPage {
    /// The newest first, or the members of an array by index.
    pub jobs: Vec<JobLine>,
    /// Value of `after` for the next page. Empty on the last page.
    #[serde(default)]
    pub next: String,
    /// With `current=1`: names of connected nodes whose latest jobs and metrics may be missing in this list.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub behind: Vec<String>,
}

/// Filters of `GET /jobs`. A job must match all of them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct JobQuery {
    /// Only jobs of this project.
    pub project: String,
    /// Only jobs in these states, separated by commas. `unfinished` and `ended` each stand for several states.
    pub state: String,
    /// Only jobs whose current or last attempt is on this node. Name, id or id prefix.
    pub node: String,
    /// Only jobs that match this condition, as in `POST /search`. Each job of an array then has its own row.
    pub filter: String,
    /// Only jobs with this name.
    pub name: String,
    /// Only jobs of this user.
    pub user: String,
    /// Only jobs that were submitted in the last `within_s` seconds. 0: no limit.
    pub within_s: u64,
    /// Whether to include archived jobs.
    pub all: bool,
    /// Whether to include jobs that are parts of other jobs, such as the stages of a graph.
    pub parts: bool,
    /// Whether a pipeline is one row, and so is a job with the jobs that it resumes. Scripts that have only submitted
    /// jobs are then left out. A page may have fewer rows than `limit`, and a pipeline can be on several pages.
    pub experiments: bool,
    /// Only parts of this job. Id or unique prefix.
    pub parent: String,
    /// `1`: include the record of each job's environment and code.
    pub record: u8,
    /// `1`: first wait, at most some seconds, until this node has everything that other nodes have written so far.
    pub current: u8,
    /// `1`: include why jobs wait.
    pub reasons: u8,
    /// Columns to sort by, separated by commas. `-` before a column sorts in descending order. Columns are
    /// `submitted`, `started`, `ended`, `duration`, `state`, `user`, `project`, `name`, `node`, `tags`, `id`,
    /// `command`, `metric:NAME` (its last value), `param:NAME` and `tag:NAME`. Missing values and NaN come last.
    /// Equal jobs are sorted by submission, the newest first.
    pub sort: String,
    /// Maximum number of jobs, 1 to 1000. 0: 100.
    pub limit: u32,
    /// `next` of the previous page. `sort` must be the same.
    pub after: String,
}

/// Which outputs of a job are deleted.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DropQuery {
    /// A pattern as in `.gitignore`, such as `*.ckpt`.
    pub pattern: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct StopQuery {
    /// A job of `fnode run` first gets SIGINT, as from Ctrl-C. SIGTERM follows after its grace period.
    pub interrupt: bool,
}

/// Filters of `GET /jobs/{id}/members`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct MemberQuery {
    /// Only jobs in these states, as in `GET /jobs`.
    pub state: String,
    /// Whether to include jobs that were archived one by one.
    pub all: bool,
    /// `1`: include the record of each job's environment and code.
    pub record: u8,
    /// `1`: include everything that the jobs have logged so far.
    pub current: u8,
    /// `1`: include why jobs wait.
    pub reasons: u8,
    /// Columns to sort by, as in `GET /jobs`. Equal jobs are sorted by index.
    pub sort: String,
    /// Maximum number of jobs, 1 to 1000. 0: 100.
    pub limit: u32,
    /// `next` of the previous page.
    pub after: String,
}

/// All details of a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct JobDetails {
    /// The fields that lists also have.
    #[serde(flatten)]
    pub line: JobLine,
    /// Id of the sweep, if this is a trial or an array of trials.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sweep: Option<String>,
    /// Required CPUs, in thousandths.
    pub cpu_milli: u32,
    /// Required memory, in bytes.
    pub memory_bytes: u64,
    /// Number of required GPUs.
    pub gpus: u32,
    /// Required free memory on each GPU, in bytes.
    pub gpu_memory_bytes: u64,
    /// Required model of the GPUs: words of its name, such as `a100`. Commas separate alternatives. With `any`, the
    /// GPUs of a job may differ.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gpu_model: Option<String>,
    /// Required vendor of the GPUs: `nvidia`, `amd` or `intel`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gpu_vendor: Option<String>,
    /// Memory that the job gets of each GPU, in bytes. Absent if it gets whole GPUs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gpu_share_bytes: Option<u64>,
    /// Required Python version. Empty: any.
    #[serde(default)]
    pub python: String,
    /// Labels that the node must have.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// Nodes that may run the job. Empty: any.
    #[serde(default)]
    pub nodes: BTreeSet<String>,
    /// Paths that must exist on the node.
    #[serde(default)]
    pub data: BTreeSet<String>,
    /// Versions of datasets and models that the job has read.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub read: Vec<super::version::VersionLink>,
    /// Versions that the job has made.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub made: Vec<super::version::VersionLink>,
    /// The environment variables of the job that are not private.
    #[serde(default)]
    pub env: BTreeMap<String, String>,
    /// Names of the secrets that the job receives.
    #[serde(default)]
    pub secrets: BTreeSet<String>,
    /// The keys, tables and files of settings that are not among the parameters, each with the reason.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub settings_left_out: Vec<String>,
    /// Indices of an array, such as `1-1000`. Empty if the job is not an array.
    #[serde(default)]
    pub indices: String,
    /// Maximum number of jobs of the array that run at a time. Absent if there is no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub array_limit: Option<u32>,
    /// Whether the job does not start until a user releases it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub on_hold: bool,
    /// Whether an admin has put the job before those of all users.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_first: bool,
    /// For a rerun with the files of an earlier job: when these were submitted, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub files_unix_ms: Option<u64>,
    /// Maximum duration of an attempt, in seconds. 0: no limit.
    pub timeout_s: u64,
    /// Time between SIGTERM and SIGKILL, in seconds. Absent if it is the default of 10 s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grace_s: Option<u64>,
    /// Signal that warns the job before its timeout.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signal: Option<super::submit::SignalInfo>,
    /// The first of `checkpoint_paths`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint_path: Option<String>,
    /// Directories and files of the project in which the job saves its checkpoints.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub checkpoint_paths: Vec<String>,
    /// Id of the job from whose checkpoint this one continues.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resumes: Option<String>,
    /// Number of times to retry a failed job.
    pub retries: u32,
    /// What happens when the node of the job is lost.
    pub on_lost: OnLostOption,
    /// Jobs with a higher priority start first.
    pub priority: i32,
    /// Whether the job gives way to other jobs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub preemptible: bool,
    /// Whether the job may run on temporary nodes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub outside: bool,
    /// Whether it may also run on those that will leave before its timeout.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub interruptible: bool,
    /// The only pool whose nodes may run the job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pool: Option<String>,
    /// Number of nodes on which the job runs at the same time. CPUs, memory and GPUs count for each of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_count: Option<super::submit::NodeCountInfo>,
    /// Number of processes that are started on each node, as the ranks of a distributed training.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub processes: Option<u32>,
    /// Cluster that is started on the nodes of the job. The command then runs once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub engine: Option<super::submit::EngineOption>,
    /// Time after which a job on several nodes has failed if no rank computes or writes, in seconds. 0: never. The
    /// default is 600.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hang_timeout_s: Option<u64>,
    /// All its options that differ from the default, such as `--gpus=2`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub options: Vec<String>,
    /// The line for a shell that submits the same job from the directory of its project.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub submit_command: String,
    /// Jobs that must end before this job starts.
    #[serde(default)]
    pub after: Vec<DependencyInfo>,
    /// Parameters from the submission, as JSON text. Empty: none.
    #[serde(default)]
    pub params_json: String,
    /// The submitted directory. Absent if the job starts in an empty directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bundle: Option<BundleInfo>,
    /// The git checkout that the job was submitted from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkout: Option<CheckoutInfo>,
    /// The container image, as `NAME@ID` if the cluster stores it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// The Python environment that is built for the job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub environment: Option<EnvironmentInfo>,
    /// Files that the job created or changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outputs: Option<BundleInfo>,
    /// The checkpoint from which the next attempt, or a resumed job, continues. Absent if the job has completed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint: Option<CheckpointInfo>,
    /// Names of reachable nodes that have the outputs and the log of the job, or its last checkpoint while it runs.
    /// Absent if the job has no files beyond what every node stores.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held_by: Option<Vec<String>>,
    /// State of the job's archive in an object store. Absent if the job has no archive, or has no files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive: Option<ArchiveInfo>,
    /// The node that places the job and restarts it when necessary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub coordinator: Option<NodeRef>,
    /// Only present while the job runs, and if it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<crate::overview::Progress>,
    /// Whether a user has asked to stop the job.
    pub stop_requested: bool,
    /// Whether the files of the job are kept when `fnode gc` frees space.
    pub kept: bool,
    /// When a rule has let the files of the job expire. Their copies are not replaced, and may all be gone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expired_unix_ms: Option<u64>,
    /// Note that a user wrote.
    #[serde(default)]
    pub note: String,
    /// Named files of the job that are already stored.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub artifacts: Vec<ArtifactInfo>,
    /// Every execution of the job, the oldest first. Empty for an array as a whole.
    #[serde(default)]
    pub attempts: Vec<AttemptInfo>,
}

impl From<&proto::GroupSpec> for JobDetails {
    /// The options that are shown as they were submitted. The server adds the other fields.
    fn from(spec: &proto::GroupSpec) -> Self {
        let requirement = &spec.requirement;
        Self {
            cpu_milli: requirement.cpu_milli,
            memory_bytes: requirement.memory.0,
            gpus: requirement.gpus,
            gpu_memory_bytes: requirement.gpu_memory.0,
            gpu_model: requirement.gpu_model().map(str::to_owned),
            gpu_vendor: requirement.gpu_vendor().map(str::to_owned),
            gpu_share_bytes: requirement.gpu_share().map(|share| share.0),
            python: requirement.python.clone(),
            labels: proto::model::labels::user_labels(&requirement.labels),
            nodes: requirement.nodes.clone(),
            data: requirement.data.clone(),
            secrets: spec.secrets.clone(),
            indices: spec.array.to_string(),
            timeout_s: spec.timeout_s,
            grace_s: spec.options.grace_s,
            signal: spec.options.warning.map(Into::into),
            checkpoint_path: spec.options.saved_paths().next().map(|(path, _)| path.to_owned()),
            checkpoint_paths: spec.options.given_paths(),
            resumes: spec.options.resume.as_ref().map(|resume| resume.job.to_string()),
            retries: spec.retries,
            on_lost: spec.on_lost.into(),
            priority: spec.priority,
            preemptible: requirement.is_preemptible(),
            outside: requirement.allows_outside(),
            interruptible: requirement.allows_outside() && requirement.outside_time().is_none(),
            pool: requirement.pool().map(str::to_owned),
            node_count: spec.options.nodes.map(Into::into),
            processes: spec.options.processes,
            engine: spec.options.engine.map(Into::into),
            hang_timeout_s: spec.options.hang_s,
            params_json: spec.params_json.clone(),
            ..Self::default()
        }
    }
}

/// Archive of a job's files in an object store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ArchiveInfo {
    /// URL of the object store.
    pub place: String,
    /// Time at which the files were archived, in milliseconds since 1970. Absent if they are not archived yet, or if
    /// this cannot be determined.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archived_unix_ms: Option<u64>,
    /// Whether the files still have to be uploaded.
    pub pending: bool,
    /// Why the files are not archived yet, or why the archive cannot be read. Empty if there was no error.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub why: String,
}

/// `PATCH /jobs/{id}/marks`. Fields that are absent do not change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct MarkRequest {
    /// Whether to hide the job from lists by default.
    pub archived: Option<bool>,
    /// Whether to keep the files of the job when `fnode gc` frees space.
    pub kept: Option<bool>,
    /// A new name. The old one no longer means this job.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Moves a job that has ended to this project, with its parts and rounds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// Corrects parameters of a job that has ended. Its command and its files stay as they were.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(value_type = Object)]
    pub params: BTreeMap<String, serde_json::Value>,
    /// Note of at most 4096 bytes.
    pub note: Option<String>,
    /// Tags to add or change.
    pub tags: BTreeMap<String, String>,
    /// Keys of tags to remove.
    pub untag: BTreeSet<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct OneJobQuery {
    /// `1`: first wait until this node has everything that other nodes have written so far, and what a running job
    /// has logged and saved. The response waits until the files of the job are stored. The request fails if the list
    /// of files cannot be fetched.
    pub current: u8,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct WaitQuery {
    /// Maximum time to wait for the end of the job, in seconds, 1 to 60. 0: 30. After the end, the node waits up to 5
    /// s until a second node has stored the end. If none has, the response is `provisional`.
    pub timeout_s: u64,
}

impl JobLine {
    /// 1 if high values of a metric are better, -1 for low ones, and 0 if nobody has said so.
    #[must_use]
    pub fn goal(&self, metric: &str) -> i8 {
        let chosen = self.tracking.metrics.get(metric).and_then(|it| it.summary).unwrap_or_default();
        proto::experiment::marks::goal(&self.goals, metric, chosen)
    }

    /// Time for which the job ran, or has run until now. `None` if it has not started, or if its last attempt was lost.
    #[must_use]
    pub fn duration_ms(&self, now_unix_ms: u64) -> Option<u64> {
        let is_lost = self.ending.as_ref().is_some_and(|ending| ending.reason.is_lost());
        let started = self.started_unix_ms.filter(|_| !is_lost)?;
        Some(self.ended_unix_ms.unwrap_or(now_unix_ms).saturating_sub(started))
    }

    /// Why the job has failed, in one line: its exception, or else how it ended. `None` unless it has failed.
    #[must_use]
    pub fn failure(&self) -> Option<String> {
        let ending = self.ending.as_ref().filter(|_| self.state == JobStatus::Failed)?;
        let text = self.tracking.error.as_ref().map_or_else(|| ending.text.clone(), super::track::ScriptError::text);
        Some(text.lines().next()?.replace(char::is_control, " "))
    }
}

impl From<JobState> for JobStatus {
    fn from(state: JobState) -> Self {
        match state {
            JobState::Queued => Self::Queued,
            JobState::Preparing => Self::Preparing,
            JobState::Running => Self::Running,
            JobState::Completed => Self::Completed,
            JobState::Failed => Self::Failed,
            JobState::Stopped => Self::Stopped,
        }
    }
}

impl JobStatus {
    /// Whether the job has ended.
    #[must_use]
    pub fn is_final(self) -> bool {
        matches!(self, Self::Completed | Self::Failed | Self::Stopped | Self::Skipped)
    }

    /// The name of the state in JSON and in the command line.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Queued => "queued",
            Self::Preparing => "preparing",
            Self::Running => "running",
            Self::Completed => "completed",
            Self::Failed => "failed",
            Self::Stopped => "stopped",
            Self::Skipped => "skipped",
        }
    }

    /// Parses a list of states separated by commas. `unfinished`, `ended` and `any` each stand for several states.
    ///
    /// # Errors
    /// The first part that is not a state.
    pub fn parse_set(text: &str) -> Result<BTreeSet<Self>, String> {
        const UNFINISHED: [JobStatus; 3] = [JobStatus::Queued, JobStatus::Preparing, JobStatus::Running];
        const ENDED: [JobStatus; 4] = [JobStatus::Completed, JobStatus::Failed, JobStatus::Stopped, JobStatus::Skipped];
        let mut states = BTreeSet::new();
        for part in text.split(',') {
            match part.trim() {
                "any" => states.extend(UNFINISHED.into_iter().chain(ENDED)),
                "unfinished" => states.extend(UNFINISHED),
                "ended" => states.extend(ENDED),
                one => match UNFINISHED.into_iter().chain(ENDED).find(|state| state.as_str() == one) {
                    Some(state) => {
                        states.insert(state);
                    }
                    None => return Err(one.to_owned()),
                },
            }
        }
        Ok(states)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_json_of_a_job_does_not_change_unnoticed() {
        let job = JobDetails {
            line: JobLine {
                id: "0193".to_owned(),
                project: "mnist".to_owned(),
                user: "ada".to_owned(),
                state: JobStatus::Failed,
                command: vec!["false".to_owned()],
                node: Some(NodeRef { id: "ab".to_owned(), name: "alpha".to_owned() }),
                submitted_unix_ms: 1,
                started_unix_ms: Some(2),
                ended_unix_ms: Some(3),
                ending: Some(EndingInfo::from(&proto::Ending::Exited { code: 1 })),
                ..JobLine::default()
            },
            cpu_milli: 1_000,
            ..JobDetails::default()
        };
        let golden = concat!(
            r#"{"id":"0193","project":"mnist","name":"","user":"ada","state":"failed","command":["false"],"#,
            r#""node":{"id":"ab","name":"alpha"},"submitted_unix_ms":1,"started_unix_ms":2,"ended_unix_ms":3,"#,
            r#""ending":{"reason":"exited","exit_code":1,"text":"exit code 1"},"provisional":false,"archived":false,"tags":{},"#,
            r#""cpu_milli":1000,"memory_bytes":0,"gpus":0,"gpu_memory_bytes":0,"python":"","labels":{},"nodes":[],"#,
            r#""data":[],"env":{},"secrets":[],"indices":"","timeout_s":0,"retries":0,"on_lost":"rerun","#,
            r#""priority":0,"after":[],"params_json":"","stop_requested":false,"kept":false,"note":"","attempts":[]}"#,
        );
        assert_eq!(serde_json::to_string(&job).unwrap(), golden);
        assert_eq!(serde_json::from_str::<JobDetails>(golden).unwrap(), job);
    }

    #[test]
    fn a_list_of_states_accepts_names_and_groups() {
        use JobStatus::{Completed, Failed, Queued, Running, Skipped, Stopped};
        assert_eq!(JobStatus::parse_set("queued, failed"), Ok(BTreeSet::from([Queued, Failed])));
        assert_eq!(JobStatus::parse_set("ended"), Ok(BTreeSet::from([Completed, Failed, Stopped, Skipped])));
        assert_eq!(JobStatus::parse_set("any").map(|set| set.len()), Ok(7));
        assert_eq!(JobStatus::parse_set("running,done"), Err("done".to_owned()));
        assert!(JobStatus::parse_set("unfinished").unwrap().contains(&Running));
    }

    #[test]
    fn the_state_of_an_array_is_that_of_its_unfinished_jobs_then_the_worst_result() {
        let counts = |queued, running, completed, failed| Counts {
            total: queued + running + completed + failed,
            queued,
            running,
            completed,
            failed,
            ..Counts::default()
        };
        assert_eq!(counts(3, 0, 0, 0).state(), JobStatus::Queued);
        assert_eq!(counts(2, 0, 1, 0).state(), JobStatus::Running);
        assert_eq!(counts(0, 1, 1, 1).state(), JobStatus::Running);
        assert_eq!(counts(0, 0, 2, 1).state(), JobStatus::Failed);
        assert_eq!(counts(0, 0, 3, 0).state(), JobStatus::Completed);
    }
}
