//! The request and the response of a submission. [`SubmitRequest::to_spec`] is the only place that creates a
//! [`GroupSpec`] from a request. Everything in the log has therefore passed its checks, whichever client sent it.

mod choices;
mod editing;
mod fields;
mod gpus;
pub mod laptop;
mod nodes;
mod outside;
mod rerun;
mod saving;
pub mod shell;

use std::collections::{BTreeMap, BTreeSet};

use proto::model::job::{BundleRef, Dependency, EnvironmentRule, EnvironmentSpec, GroupSpec, OnLost, Trigger};
use proto::{ByteSize, ContentId, Requirement};
use serde::{Deserialize, Serialize};
use smart_default::SmartDefault;
use utoipa::ToSchema;

use super::error::ErrorBody;
use super::explain::JobExplanation;
use super::job::JobStatus;
use super::node::NodeRef;
use super::record::CheckoutInfo;
use super::version::InputRequest;
pub use choices::{ACTIVE_PACKAGES, CHOICES, Choices, Packages, USUAL_UMASK};
pub use editing::EditRequest;
pub(crate) use fields::check_command;
use fields::check_python;
pub use fields::check_text;
pub use fields::{check_label, check_places, check_project, check_secret, check_variable, parse_array};
pub use gpus::{check_gpu_model, check_gpu_vendor};
pub use nodes::{EngineOption, NodeCountInfo, RankInfo};
use shell::{ShellChoice, ShellInfo};

pub use proto::reuse::CACHE_MODE;
pub use rerun::RerunRequest;
pub use saving::{SignalInfo, check_takes_arguments, signal_name};

/// Maximum number of CPUs, in thousandths. No machine has more, so a larger number is a typing error.
pub const CPU_MILLI_MAX: u32 = 16_384 * 1_000;
/// Maximum memory. No machine has more.
pub const MEMORY_MAX: ByteSize = ByteSize(256 << 40);
/// Maximum number of GPUs. No machine has more.
pub const GPUS_MAX: u32 = 256;
/// Maximum memory of a GPU. No GPU has more.
pub const GPU_MEMORY_MAX: ByteSize = ByteSize(4 << 40);
/// Maximum timeout: one year.
pub const TIMEOUT_MAX_S: u64 = 365 * 24 * 3_600;
/// Maximum number of retries. A job that fails more often does not work.
pub const RETRIES_MAX: u32 = 1_000;
/// Largest absolute value of a priority.
pub const PRIORITY_MAX: i32 = 1_000_000;
/// Maximum length of the names of jobs, projects, labels, tags, variables and secrets, in bytes.
pub const NAME_MAX: usize = 256;
/// Maximum length of a secret in bytes. It must fit into an environment variable.
pub const SECRET_MAX: usize = 64 << 10;
/// Maximum number of dependencies of a submission.
pub const AFTER_MAX: usize = 1_000;
/// Maximum size of all texts of a specification together, in bytes. The specification must fit into one event of the
/// log (256 KiB), together with an inline bundle of 16 KiB.
pub const SPEC_BYTES_MAX: usize = 192 << 10;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, SmartDefault, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct SubmitRequest {
    /// Id of the new job, a UUID of version 7. With an id, it is safe to repeat the request. Empty: the node creates
    /// an id.
    pub id: String,
    /// User for whom the job is submitted. Only the owner of the node may name another user. Empty: the calling user.
    pub user: String,
    pub project: String,
    /// Name for people. Empty: none.
    pub name: String,
    /// Program and arguments. At least the program is required.
    pub command: Vec<String>,
    /// Content id of the manifest of a bundle that the node already has. Empty: the job runs in an empty directory.
    pub bundle: String,
    /// Required CPUs, in thousandths.
    #[default(Requirement::default().cpu_milli)]
    pub cpu_milli: u32,
    /// Required memory, in bytes.
    pub memory_bytes: u64,
    /// Number of required GPUs.
    pub gpus: u32,
    /// Required free memory on each GPU, in bytes.
    pub gpu_memory_bytes: u64,
    /// Required model of the GPUs: words of its name, such as `a100`. Commas separate alternatives. With `any`, the
    /// GPUs of a job may differ.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gpu_model: Option<String>,
    /// Required vendor of the GPUs: `nvidia`, `amd` or `intel`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gpu_vendor: Option<String>,
    /// Memory that the job gets of each GPU, in bytes. Other jobs with a share use the same GPUs. 0: whole GPUs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gpu_share_bytes: Option<u64>,
    /// Required Python version, such as `3.11`. Empty: any.
    pub python: String,
    /// Labels that the node must have. With an empty value, the label may have any value.
    pub labels: BTreeMap<String, String>,
    /// Names, ids or id prefixes of nodes that may run the job. Empty: any node.
    pub nodes: BTreeSet<String>,
    /// Absolute paths that must exist on the node.
    pub data: BTreeSet<String>,
    /// Datasets and models that the job finds in its directory.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub inputs: Vec<InputRequest>,
    /// Outputs of other jobs, each as `[PATH=]JOB[:PATTERN]`. The default path is `inputs/JOB`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub job_inputs: Vec<String>,
    /// Environment variables. Everybody who can read the job sees their values.
    pub env: BTreeMap<String, String>,
    /// Private environment variables: answers of `POST /shells`. If there are several, earlier values have precedence.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub shell: Vec<ShellInfo>,
    /// Only for clients, which must not send it.
    #[serde(skip_serializing_if = "ShellChoice::is_default")]
    pub shell_choice: ShellChoice,
    /// Environment variables for the installation of the packages.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub build_env: BTreeMap<String, String>,
    /// Extras of the project that are installed, too.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub extras: BTreeSet<String>,
    /// Names of secrets of the user or the project. The job gets them as environment variables.
    pub secrets: BTreeSet<String>,
    /// Indices of an array, such as `1-1000` or `1,5,7-9`. With `1-1000%4`, at most 4 jobs run at a time. Empty: a
    /// single job.
    pub array: String,
    /// Maximum duration of an attempt, in seconds. 0: no limit.
    pub timeout_s: u64,
    /// Number of times to retry a failed job.
    pub retries: u32,
    /// What happens when the node of the job is lost.
    pub on_lost: OnLostOption,
    /// Jobs with a higher priority start first.
    pub priority: i32,
    /// Jobs that must end before this job starts.
    pub after: Vec<DependencyInfo>,
    /// Whether to store standard output and standard error.
    #[default(true)]
    pub capture: bool,
    /// Whether to store the files that the job creates or changes.
    #[default(true)]
    pub keep_outputs: bool,
    /// Parameters as JSON text. Empty: none.
    pub params: String,
    /// Python environment to build for the job. `null`: use the Python of the node.
    pub environment: Option<EnvironmentInfo>,
    /// The git checkout that the bundle was created from. Its diff is a file of the bundle.
    pub checkout: Option<CheckoutInfo>,
    /// Container image in which the job runs, such as `python:3.12`. With it, the command may be empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// Whether the command replaces the entry point of the image. By default, it is passed to the entry point.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub no_entrypoint: bool,
    /// Directory or file of the project in which the job saves its checkpoints, such as `outputs` or `.`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub checkpoint: Option<String>,
    /// Further paths like `checkpoint`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub more_checkpoints: Vec<String>,
    /// Time between SIGTERM and SIGKILL, in seconds. The default is 10.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub grace_s: Option<u64>,
    /// Time for which an attempt on an unreachable node is awaited, in seconds. By default, as long as it has run, at most 300.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lost_after_s: Option<u64>,
    /// Signal that warns the job before its timeout.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub signal: Option<SignalInfo>,
    /// Whether the job only uses what is idle, even beyond its quotas, and gives way to other jobs.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub preemptible: bool,
    /// Whether the job may run on temporary nodes whose remaining time covers its timeout.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub outside: bool,
    /// Whether the job may run on all temporary nodes. It continues elsewhere when its node leaves.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub interruptible: bool,
    /// The only pool whose nodes may run the job. Without a timeout, the job is interruptible.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pool: Option<String>,
    /// Number of nodes on which the job runs at the same time. CPUs, memory and GPUs count for each of them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node_count: Option<NodeCountInfo>,
    /// Number of processes that are started on each node, as the ranks of a distributed training.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub processes: Option<u32>,
    /// Cluster that is started on the nodes of the job. The command then runs once.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub engine: Option<EngineOption>,
    /// Time after which a job on several nodes has failed if no rank computes or writes, in seconds. 0: never. The
    /// default is 600.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hang_timeout_s: Option<u64>,
    /// Whether all nodes of the job must have one working directory.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub shared_directory: bool,
    /// Whether the job reuses the results of an equal one, and offers its own.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub cache: bool,
    /// Patterns of the files in the bundle that the job gets. Empty: all.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub files: BTreeSet<String>,
    /// Files and directories that are absent when the job starts, and without which it fails.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub writes: BTreeSet<String>,
    /// Patterns of files that the job writes and that are read as CSV or JSON logs, whatever their names and keys are.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub metrics: BTreeSet<String>,
    /// Directory of the bundle in which the command starts. Other paths stay relative to the bundle.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub chdir: Option<String>,
    /// Arguments that are added to the command in an attempt that continues from a checkpoint.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub resume_args: Vec<String>,
    /// Id or name of a training. The command runs on each of its checkpoints.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub each_checkpoint: Option<String>,
}

/// What happens to a job whose node is lost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum OnLostOption {
    /// The job runs again on another node.
    #[default]
    Rerun,
    /// The job fails.
    Fail,
}

/// A job that must end before another one starts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DependencyInfo {
    /// Id of the job, or a unique prefix of it.
    pub job: String,
    /// Condition for the start. The default is `all_succeeded`.
    #[serde(default)]
    pub trigger: TriggerOption,
}

/// Condition on the dependencies of a job. The names are those of Polyaxon.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum TriggerOption {
    /// All jobs ended with exit code 0.
    #[default]
    AllSucceeded,
    /// All jobs failed or were stopped.
    AllFailed,
    /// All jobs ended.
    AllDone,
    /// At least one job ended with exit code 0.
    OneSucceeded,
    /// At least one job failed or was stopped.
    OneFailed,
    /// At least one job ended.
    OneDone,
}

/// A Python environment that is built from a file of the bundle.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct EnvironmentInfo {
    /// Path of the file in the bundle.
    pub path: String,
    /// Content id of the file.
    pub content: String,
    /// Python version, such as `3.11`. Empty: the default of the node.
    #[serde(default)]
    pub python: String,
    /// Whether the environment may use the packages of the node.
    #[serde(default)]
    pub rule: EnvironmentRuleOption,
}

/// Whether an environment may use the packages of the node, and what happens if a package cannot be installed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum EnvironmentRuleOption {
    /// Use only the requested packages. The job fails if they cannot be installed.
    #[default]
    Exact,
    /// Use the requested packages and those of the node. If the requested ones cannot be installed, the job runs
    /// without them and its log says so.
    Lenient,
}

twins!(EnvironmentRuleOption, EnvironmentRule: Exact Lenient);

/// A job that was accepted. The cluster will run it until it has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SubmitResponse {
    /// Id of the job, or of the array as a whole.
    pub id: String,
    /// Number of jobs.
    pub jobs: u64,
    /// Nodes that have stored the job and all its files.
    pub held_by: Vec<NodeRef>,
    pub state: JobStatus,
    /// Node that already runs the job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeRef>,
    /// Why the job has not started. Absent if a node has accepted it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub explanation: Option<JobExplanation>,
    /// A warning for the user, for example that no node can run the job. Empty: none.
    #[serde(default)]
    pub warning: String,
}

/// Parts of a specification that only the node can determine.
#[derive(Clone, Debug, Default)]
pub struct Resolved {
    pub bundle: Option<BundleRef>,
    /// What [`SubmitRequest::after`] means.
    pub after: Vec<Dependency>,
    pub user: String,
}

impl SubmitRequest {
    /// Converts the request to the specification that is stored in the log.
    ///
    /// # Errors
    /// The errors of [`SubmitRequest::check`], and fields that cannot be parsed.
    pub fn to_spec(&self, resolved: Resolved) -> Result<GroupSpec, ErrorBody> {
        self.check()?;
        let mut spec = GroupSpec {
            user: resolved.user,
            project: self.project.clone(),
            name: self.name.clone(),
            command: self.command.clone(),
            bundle: resolved.bundle,
            requirement: self.requirement(),
            env: self.env.clone(),
            secrets: self.secrets.clone(),
            array: parse_array(&self.array)?.0,
            timeout_s: self.timeout_s,
            retries: self.retries,
            on_lost: self.on_lost.into(),
            priority: self.priority,
            after: resolved.after,
            capture: self.capture,
            keep_outputs: self.keep_outputs,
            params_json: self.params.clone(),
            environment: self.environment.as_ref().map(EnvironmentInfo::to_spec).transpose()?,
            checkout: self.checkout.as_ref().map(CheckoutInfo::to_spec).transpose()?,
            ..GroupSpec::new("", "", Vec::new())
        };
        let given = self.options()?;
        spec.edit_options(|options| *options = given);
        Choices::edit(&mut spec.env, |it| {
            it.outside = self.allows_outside().then_some((self.outside, self.interruptible))
        });
        Ok(spec)
    }

    /// The inverse of [`Self::to_spec`]: what the user has asked for, with the versions and the image that the job has got.
    #[must_use]
    pub fn of_spec(spec: &GroupSpec) -> Self {
        let (required, options, image) = (&spec.requirement, &spec.options, proto::image::of(spec));
        let has_time = required.outside_time().is_some();
        let (outside, interruptible) =
            Choices::of(&spec.env).outside.unwrap_or((has_time, required.allows_outside() && !has_time));
        let implies_one_node = options.processes.is_some() || options.engine.is_some();
        let dependency = |it: &Dependency| DependencyInfo { job: it.on.to_string(), trigger: it.trigger.into() };
        Self {
            id: String::new(),
            user: spec.user.clone(),
            project: spec.project.clone(),
            name: spec.name.clone(),
            command: spec.command.clone(),
            bundle: spec.bundle.map(|bundle| bundle.manifest.to_string()).unwrap_or_default(),
            cpu_milli: if required.cpu_milli == 0 { Self::default().cpu_milli } else { required.cpu_milli },
            memory_bytes: required.memory.0,
            gpus: required.gpus,
            gpu_memory_bytes: required.gpu_memory.0,
            gpu_model: required.gpu_model().map(str::to_owned),
            gpu_vendor: required.gpu_vendor().map(str::to_owned),
            gpu_share_bytes: required.gpu_share().map(|share| share.0),
            python: required.python.clone(),
            labels: asked_labels(spec),
            nodes: required.nodes.clone(),
            data: required.data.clone(),
            inputs: proto::version::inputs(spec).iter().map(|input| InputRequest::of(input, &spec.project)).collect(),
            build_env: options.build_env.clone().unwrap_or_default(),
            extras: options.extras.clone().unwrap_or_default(),
            job_inputs: options.job_inputs.iter().flatten().map(job_input).collect(),
            env: spec.env.clone(),
            shell: options.shell.iter().flatten().map(Into::into).collect(),
            shell_choice: ShellChoice::default(),
            secrets: spec.secret_variables().map(str::to_owned).collect(),
            array: options
                .array_limit
                .map_or_else(|| spec.array.to_string(), |limit| format!("{}%{limit}", spec.array)),
            timeout_s: spec.timeout_s,
            retries: spec.retries,
            on_lost: spec.on_lost.into(),
            priority: spec.priority,
            after: spec.after.iter().filter(|it| Some(it.on) != options.each_checkpoint).map(dependency).collect(),
            capture: spec.capture,
            keep_outputs: spec.keep_outputs,
            params: spec.params_json.clone(),
            environment: spec.environment.as_ref().map(Into::into),
            checkout: spec.checkout.as_ref().map(Into::into),
            image: image.as_ref().map(proto::image::Image::reference),
            no_entrypoint: image.is_some_and(|image| image.no_entrypoint),
            checkpoint: saving::requested_paths(options).next(),
            more_checkpoints: saving::requested_paths(options).skip(1).collect(),
            grace_s: options.grace_s,
            lost_after_s: options.lost_after_s,
            signal: options.warning.filter(|_| spec.timeout_s > 0).map(Into::into),
            preemptible: required.is_preemptible(),
            outside,
            interruptible,
            pool: required.pool().map(str::to_owned),
            node_count: options.nodes.filter(|count| count.max > 1 || !implies_one_node).map(Into::into),
            processes: options.processes,
            engine: options.engine.map(Into::into),
            hang_timeout_s: options.hang_s,
            shared_directory: options.shared_directory.is_some(),
            cache: options.cache.is_some(),
            files: options.files.clone().unwrap_or_default(),
            metrics: options.metrics.clone().unwrap_or_default(),
            chdir: options.chdir.clone(),
            writes: options.writes.clone().unwrap_or_default(),
            resume_args: options.resume_args.clone().unwrap_or_default(),
            each_checkpoint: options.each_checkpoint.map(|training| training.to_string()),
        }
    }

    /// Requirements of each job.
    #[must_use]
    pub fn requirement(&self) -> Requirement {
        let mut requirement = Requirement {
            cpu_milli: self.cpu_milli,
            memory: ByteSize(self.memory_bytes),
            gpus: self.gpus,
            gpu_memory: ByteSize(self.gpu_memory_bytes),
            python: self.python.clone(),
            labels: self.labels.clone(),
            nodes: self.nodes.clone(),
            data: self.data.clone(),
            ..Requirement::default()
        };
        requirement.choose_gpus(self.gpu_model.as_deref(), self.gpu_vendor.as_deref());
        requirement.share_gpus(self.gpu_share());
        self.allow_outside(&mut requirement);
        if proto::model::sharing::is_batch(&self.command) {
            proto::model::batch::require_whole(&mut requirement, &self.env);
        }
        requirement.flags.is_preemptible = self.preemptible;
        requirement
    }
}

/// The labels of a job without those that other options imply.
fn asked_labels(spec: &GroupSpec) -> BTreeMap<String, String> {
    let (mut labels, mut implied) =
        (proto::model::labels::user_labels(&spec.requirement.labels), GroupSpec::new("", "", Vec::new()));
    implied.requirement.gpus = spec.requirement.gpus;
    proto::image::of(spec).iter().for_each(|image| proto::image::set(&mut implied, image));
    labels.retain(|key, value| implied.requirement.labels.get(key) != Some(value));
    labels
}

impl From<&EnvironmentSpec> for EnvironmentInfo {
    fn from(EnvironmentSpec { path, content, python, rule }: &EnvironmentSpec) -> Self {
        Self { path: path.clone(), content: content.to_string(), python: python.clone(), rule: (*rule).into() }
    }
}

impl EnvironmentInfo {
    fn to_spec(&self) -> Result<EnvironmentSpec, ErrorBody> {
        let content: ContentId = self.content.parse().map_err(|_| {
            ErrorBody::bad_input(format!("{:?} is not a content id", self.content), "give 64 hex digits")
        })?;
        check_python(&self.python)?;
        Ok(EnvironmentSpec { path: self.path.clone(), content, python: self.python.clone(), rule: self.rule.into() })
    }
}

twins!(TriggerOption, Trigger: AllSucceeded AllFailed AllDone OneSucceeded OneFailed OneDone);

twins!(OnLostOption, OnLost: Rerun Fail);

/// The value of `--input`.
fn job_input((job, it): &(proto::JobId, proto::pipeline::StepInput)) -> String {
    format!("{}={job}{}{}", it.path, if it.pattern.is_empty() { "" } else { ":" }, it.pattern)
}

#[cfg(test)]
mod tests {
    use super::*;

    use fixtures::attack::attack_lenient;
    use proto::GroupId;

    fn request() -> SubmitRequest {
        SubmitRequest {
            project: "mnist".to_owned(),
            command: vec!["python".to_owned(), "train.py".to_owned()],
            ..SubmitRequest::default()
        }
    }

    #[test]
    fn urls_of_object_stores_are_checked_at_submission() {
        let check = |name: &str, place: &str| {
            let env = BTreeMap::from([(name.to_owned(), place.to_owned())]);
            SubmitRequest { env, ..request() }.check()
        };
        for place in ["s3://lab/x", "gs://lab", "az://box/x", "file:///mnt/x", "local://job_data", "/plain/path"] {
            assert!(check("FNODE_ARCHIVE", place).is_ok() && check("FNODE_CACHE_STORE", place).is_ok(), "{place}");
        }
        let refused = check("FNODE_ARCHIVE", "sftp://host/x").unwrap_err();
        assert!(refused.message.contains("FNODE_ARCHIVE") && refused.hint.contains("sftp:// is not supported"));
        assert!(check("FNODE_HOME", "s3://lab/x").is_err());
    }

    fn message(change: impl FnOnce(&mut SubmitRequest)) -> String {
        let mut request = request();
        change(&mut request);
        request.check().expect_err("refused").message
    }

    #[test]
    fn the_json_that_clients_write_does_not_change_unnoticed() {
        let text = r#"{"project":"p","command":["true"],"cpu_milli":500,"after":[{"job":"0193"}],"array":"1-3"}"#;
        let request: SubmitRequest = serde_json::from_str(text).unwrap();
        let on = proto::JobId::only(GroupId([7; 16]));
        let spec = request
            .to_spec(Resolved {
                after: vec![Dependency { on, trigger: request.after[0].trigger.into() }],
                user: "ada".to_owned(),
                bundle: None,
            })
            .unwrap();
        assert_eq!(spec.after, [Dependency { on, trigger: Trigger::AllSucceeded }]);
        assert_eq!((spec.len(), spec.requirement.cpu_milli, spec.user.as_str()), (3, 500, "ada"));
        assert!(spec.capture && spec.keep_outputs);
    }

    #[test]
    fn an_unknown_field_is_refused() {
        assert!(serde_json::from_str::<SubmitRequest>(r#"{"cpu":1}"#).is_err());
    }

    #[test]
    fn amounts_out_of_range_are_refused() {
        assert_eq!(message(|r| r.cpu_milli = 0), "cpus 0 cannot be had");
        assert_eq!(message(|r| r.cpu_milli = u32::MAX), "cpus 4294967.295 cannot be had");
        assert_eq!(message(|r| r.memory_bytes = u64::MAX), "memory 16777216.0 TiB cannot be had");
        assert_eq!(message(|r| r.gpus = 9_999), "9999 GPUs are more than any machine has");
        assert_eq!(message(|r| r.gpu_memory_bytes = 1), "GPU memory is asked for, but no GPU");
        assert_eq!(message(|r| r.timeout_s = u64::MAX), "timeout 18446744073709551615 s cannot be had");
        assert_eq!(message(|r| r.priority = i32::MIN), "priority -2147483648 cannot be had");
    }

    #[test]
    fn invalid_names_are_refused() {
        assert_eq!(message(|r| r.project = String::new()), "the project has no name");
        assert_eq!(message(|r| r.project = "a/b".to_owned()), "\"a/b\" cannot name a project");
        assert_eq!(message(|r| r.name = "a\nb".to_owned()), "the job's name holds a control character");
        assert_eq!(message(|r| r.command.clear()), "no command is given");
        assert_eq!(message(|r| r.command.push("\0".to_owned())), "the command holds a NUL byte");
        assert_eq!(message(|r| drop(r.env.insert("1X".to_owned(), String::new()))), "\"1X\" cannot name a variable");
        assert_eq!(message(|r| drop(r.env.insert("FNODE_X".to_owned(), String::new()))), "FNODE_X is set by the node");
        for name in ["FNODE_CACHE", "FNODE_PARALLEL_STAGES"] {
            assert_eq!(check_variable(name), Ok(()));
        }
        assert_eq!(message(|r| assert!(r.data.insert("data".to_owned()))), "data path \"data\" is not absolute");
        assert_eq!(message(|r| r.python = "three".to_owned()), "\"three\" is not a Python version");
        assert_eq!(message(|r| r.params = "{".to_owned()), "the parameters are not JSON");
    }

    #[test]
    fn a_request_that_is_too_large_for_a_log_entry_is_refused() {
        let message = message(|r| drop(r.env.insert("X".to_owned(), "y".repeat(SPEC_BYTES_MAX))));
        assert!(message.contains("more than the 192.0 KiB"), "{message}");
    }

    #[test]
    fn random_requests_are_refused_or_give_a_specification_within_the_limits() {
        let text = concat!(
            r#"{"project":"p","command":["python","train.py"],"cpu_milli":500,"memory_bytes":1024,"gpus":1,"#,
            r#""gpu_memory_bytes":7,"python":"3.11","labels":{"rack":"b"},"nodes":["atlas"],"data":["/data"],"#,
            r#""env":{"A":"1"},"secrets":["TOKEN"],"array":"1-3","timeout_s":60,"retries":2,"on_lost":"fail","#,
            r#""priority":-5,"params":"{}","after":[{"job":"0193","trigger":"one_done"}]}"#
        );
        attack_lenient("submission", text.as_bytes(), 500, |bytes| {
            let Ok(request) = serde_json::from_slice::<SubmitRequest>(bytes) else { return false };
            if request.check().is_err() {
                return false;
            }
            let resolved = Resolved { after: Vec::new(), user: "ada".to_owned(), bundle: None };
            let Ok(spec) = request.to_spec(resolved) else { return false };
            assert!(!spec.command.is_empty() && (1..=CPU_MILLI_MAX).contains(&spec.requirement.cpu_milli));
            assert!(spec.len() <= proto::model::job::ARRAY_MAX && spec.timeout_s <= TIMEOUT_MAX_S);
            true
        });
        // Nested so deeply that a recursive parser would overflow its stack.
        let deep = format!(r#"{{"project":"p","params":{}"#, "[".repeat(200_000));
        assert!(serde_json::from_str::<SubmitRequest>(&deep).is_err());
    }
}
