//! The commands, options and help texts of the command line, for `clap`. This module only parses and validates
//! arguments. `start.rs`, `submit.rs` and the other files beside it execute the commands. Every command has `--json`
//! and `--home`. An option has the same meaning in all commands.

mod backup;
mod cache;
mod doctor;
mod environment;
pub(crate) mod help;
mod hosts;
mod image;
mod job;
mod levers;
mod node;
mod page;
mod people;
mod pipeline;
mod pool;
mod queue;
mod results;
mod schedule;
mod service;
mod session;
mod storage;
mod submit;
mod sweep;
pub mod temporary;
mod version;
mod work;
mod workspace;

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};

pub(crate) use backup::BackupArgs;
pub use backup::RestoreArgs;
pub(crate) use cache::{CacheCommand, CacheGcArgs, CacheListArgs, CachePurgeArgs, CacheVerifyArgs};
pub(crate) use doctor::DoctorArgs;
pub(crate) use environment::{EnvCommand, EnvGcArgs};
pub(crate) use hosts::AddNodeArgs;
pub use hosts::{InitNodeArgs, NewTicketArgs};
pub(crate) use image::ImageCommand;
pub use job::LogsArgs;
pub(crate) use job::{
    CompareArgs, DeleteArgs, EditArgs, ExplainArgs, ExportArgs, ExportFormat, FilesArgs, FilterArgs, GetArgs,
    GraphArgs, JobCommand, ListArgs, MarkArgs, NoteArgs, RerunArgs, StopArgs, TagArgs, WaitArgs,
};
pub(crate) use levers::{BookingArgs, BookingCommand, PolicyCommand, RequeueArgs, ResourceArgs, StopWorkArgs};
pub(crate) use node::{DrainArgs, LabelArgs, NodeCommand, RemoveNodeArgs};
pub use node::{StartArgs, address};
pub(crate) use page::{PageArgs, WebhookCommand};
pub(crate) use people::{
    AuditArgs, Limit, MemberCommand, ProjectQuotaArgs, QuotaOptions, TokenCommand, UsageArgs, UserArgs, UserCommand,
};
pub(crate) use pipeline::{PipelineCommand, PipelineFollowArgs, PipelineRetryArgs, PipelineRunArgs};
pub(crate) use pool::{PoolAddArgs, PoolCommand};
pub(crate) use queue::QueueArgs;
pub(crate) use results::{ResultsArgs, ResultsFormat, RetractArgs};
pub(crate) use schedule::{ScheduleAddArgs, ScheduleCommand, ScheduleEditArgs, ScheduleOptions};
pub use service::RevisionOptions;
pub(crate) use service::{
    PolicyOptions, ScalingOptions, ServiceCallArgs, ServiceCommand, ServiceLogsArgs, ServiceOpenArgs,
    ServicePromoteArgs, ServiceRollbackArgs, ServiceScaleArgs, ServiceStartArgs, ServiceUpdateArgs, WaitOptions,
};
pub(crate) use session::{ExecArgs, ForwardArgs, PortPair, ShellArgs, SshProxyArgs};
pub(crate) use storage::{FreesArgs, StorageArgs, StorageCommand};
pub use submit::{RunArgs, SubmitArgs, separate_command};
pub(crate) use sweep::{
    SweepBestArgs, SweepCommand, SweepExportArgs, SweepExtendArgs, SweepFollowArgs, SweepListArgs, SweepReportArgs,
    SweepResumeArgs, SweepStartArgs, SweepTrialsArgs,
};
pub(crate) use version::{AddArgs, GetVersionArgs, Notes, VersionCommand};
pub(crate) use work::ListFilter;
pub(crate) use workspace::{WorkspaceCommand, WorkspaceStartArgs};

use super::values;

/// Turn the machines of your lab into one computer: submit a job, and it runs on the machine that fits best
#[derive(Debug, Parser)]
#[command(
    name = "fnode",
    version,
    propagate_version = false,
    subcommand_required = true,
    max_term_width = 110,
    mut_subcommands = work::with_both_verbs,
    after_help = "\
        EXAMPLES:\n  \
        fnode start                          start the node of this machine\n  \
        fnode run python train.py            run train.py on a machine of the lab\n  \
        fnode status                         show nodes and running jobs\n  \
        fnode run -h                         show the usual options of a command"
)]
pub struct Cli {
    #[command(flatten)]
    pub common: Common,
    #[command(subcommand)]
    pub command: Command,
}

/// Options of every command.
#[derive(Clone, Debug, Args)]
pub struct Common {
    /// Data directory of the node [default: $FNODE_HOME, or ~/.fnode]
    #[arg(long, global = true, value_name = "DIR", help_heading = "Global options")]
    pub home: Option<PathBuf>,
    /// Print the result as JSON. While following, print one JSON value per line
    #[arg(long, global = true, help_heading = "Global options")]
    pub json: bool,
}

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub enum Command {
    /// Start the node of this machine, alone or in a cluster
    #[command(after_help = node::START_EXAMPLES)]
    Start(Box<StartArgs>),
    /// Stop the daemon of this machine. Its jobs continue
    #[command(after_help = "EXAMPLES:\n  fnode shutdown          jobs continue, and the next start finds them\n  \
                            fnode shutdown --jobs   also interrupt the jobs on this machine\n\n\
                            Requests to services that pass through this node are cut. To let them finish,\n\
                            first drain the node, and send its clients to another node.")]
    Shutdown(ShutdownArgs),
    /// Let this machine's temporary node hand its work over and exit
    #[command(after_help = "EXAMPLES:\n  fnode leave\n  fnode leave --within 90s    after the notice of a cloud")]
    Leave(temporary::LeaveArgs),
    /// Print a ticket with which another machine can join the cluster
    #[command(after_help = "\
            EXAMPLES:\n  \
            fnode invite                        a ticket that is valid for one day\n  \
            fnode invite --revoke               a ticket; all earlier tickets become invalid\n  \
            fnode invite --ttl 15m > lab.ticket   on the other machine: fnode start --join lab.ticket\n  \
            fnode invite | ssh other fnode start --detach --join -")]
    Invite(InviteArgs),
    /// Show nodes, free resources and unfinished jobs
    #[command(after_help = "EXAMPLES:\n  fnode status\n  fnode status --watch\n  fnode status --json | jq .running")]
    Status(StatusArgs),
    /// Show and change the nodes of the cluster
    #[command(subcommand_required = true)]
    #[command(subcommand)]
    Node(NodeCommand),
    /// Stop accepting jobs on this machine, as when its owner needs it
    #[command(after_help = "\
            EXAMPLES:\n  \
            fnode pause     running jobs continue, but no new ones start\n  \
            fnode resume    accept jobs again")]
    Pause,
    /// Accept jobs on this machine again
    #[command(after_help = "EXAMPLES:\n  fnode resume\n  fnode status    shows whether the node accepts jobs")]
    Resume,
    /// Change how much of this machine is offered to jobs. This needs no restart
    #[command(after_help = "\
            Running jobs continue. The limits end with the daemon; cpus, memory and gpus in config.toml are permanent.\n\n\
            EXAMPLES:\n  \
            fnode limit --cpus 2 --memory 8GiB\n  \
            fnode limit --gpus 0\n  \
            fnode limit --reset                 the limits with which the node was started")]
    Limit(LimitArgs),
    /// Check this machine for problems. With --cluster, check the GPUs and links of all nodes
    #[command(after_help = doctor::EXAMPLES)]
    Doctor(DoctorArgs),
    /// Run a command in the lab as if it ran here: print its output, and bring its files back
    #[command(after_help = submit::RUN_EXAMPLES, args = super::options::arguments(&api::options::entrances::RUN))]
    Run(Box<RunArgs>),
    /// Submit a directory and a command as a job
    #[command(after_help = submit::EXAMPLES, args = super::options::arguments(&api::options::entrances::SUBMIT))]
    Submit(Box<SubmitArgs>),
    /// List jobs, the newest first (same as: fnode job list)
    #[command(after_help = job::LIST_EXAMPLES)]
    Jobs(ListArgs),
    /// Show who holds which GPUs, and the waiting jobs in the order of their turn
    #[command(after_help = queue::EXAMPLES)]
    Queue(QueueArgs),
    /// Show the mean and the deviation of each configuration over its seeds
    #[command(after_help = results::RESULTS_EXAMPLES)]
    Results(Box<ResultsArgs>),
    /// Find and mark the results that a faulty file, job or dataset has spoiled
    #[command(after_help = results::RETRACT_EXAMPLES)]
    Retract(Box<RetractArgs>),
    /// Export jobs, or the points of their metrics, as a table
    #[command(after_help = job::EXPORT_EXAMPLES)]
    Export(Box<ExportArgs>),
    /// Show and change jobs
    #[command(subcommand_required = true)]
    #[command(subcommand)]
    Job(JobCommand),
    /// Show a job, sweep, pipeline, schedule, service or workspace
    #[command(
        after_help = "EXAMPLES:\n  fnode show train\n  fnode show rates/best --json    the best trial of a sweep"
    )]
    Show(ExplainArgs),
    /// Wait until work has ended or is ready. Jobs, sweeps and pipelines end; services and workspaces get ready
    #[command(after_help = "EXAMPLES:\n  fnode wait train\n  fnode wait rates digits --timeout 1h\n  \
                            fnode wait --any small large --timeout 10m --timeout-code 124")]
    Wait(WaitArgs),
    /// Stop jobs, sweeps, pipelines, services or workspaces. For a schedule, stop its newest run
    #[command(after_help = levers::STOP_EXAMPLES)]
    Stop(StopWorkArgs),
    /// Print the output of a job, or of any other work. It has standard output and standard error
    #[command(after_help = job::LOGS_EXAMPLES)]
    Logs(LogsArgs),
    /// Get a terminal with resources on the node that fits best
    #[command(after_help = session::SHELL_EXAMPLES)]
    Shell(Box<ShellArgs>),
    /// Run a command or a shell inside a running job
    #[command(after_help = session::EXEC_EXAMPLES)]
    Exec(ExecArgs),
    /// Make a port of a running job available on this machine
    #[command(after_help = session::FORWARD_EXAMPLES)]
    Forward(ForwardArgs),
    /// Print the settings for ssh, rsync and VS Code. With them, these reach a job as JOB.fnode
    #[command(after_help = session::SSH_CONFIG_EXAMPLES)]
    SshConfig,
    /// Connect ssh to a job. The settings from fnode ssh-config call this
    #[command(after_help = session::SSH_PROXY_EXAMPLES)]
    SshProxy(SshProxyArgs),
    /// Search for good hyperparameters on all machines
    #[command(subcommand)]
    Sweep(SweepCommand),
    /// Run jobs that wait for other jobs and read their outputs
    #[command(subcommand)]
    Pipeline(PipelineCommand),
    /// Store data under a name, with versions that jobs can read
    #[command(subcommand, after_help = version::DATASET_EXAMPLES, mut_subcommands = version::with_dataset_examples)]
    Dataset(VersionCommand),
    /// Store trained models under a name, with versions and aliases
    #[command(subcommand, after_help = version::MODEL_EXAMPLES, mut_subcommands = version::with_model_examples)]
    Model(VersionCommand),
    /// Get machines from Slurm or Kubernetes; preview: clouds
    #[command(subcommand)]
    Pool(PoolCommand),
    /// Run jobs at fixed times, like cron
    #[command(subcommand)]
    Schedule(ScheduleCommand),
    /// Serve models over HTTP from every node
    #[command(subcommand)]
    Service(ServiceCommand),
    /// Work in JupyterLab or another tool on any node, in the browser
    #[command(subcommand)]
    Workspace(WorkspaceCommand),
    /// Open the web UI of the cluster in a browser
    #[command(after_help = page::EXAMPLES)]
    Page(PageArgs),
    /// Call a URL when jobs start or end; preview: Slack and Teams
    #[command(subcommand)]
    Webhook(WebhookCommand),
    /// Show and remove the Python environments of jobs
    #[command(subcommand)]
    Env(EnvCommand),
    /// Free disk space on this node, and show what takes the rest
    #[command(after_help = "\
            Files that no job needs and Python environments that no job has used for 30 days are removed. \
            All nodes also erase deleted jobs, versions and notes from their disks.\n\n\
            EXAMPLES:\n  \
            fnode gc --dry-run          show what takes space, and what would be removed\n  \
            fnode gc --older-than 30d   also remove files of older jobs, unless they are kept (fnode job keep)\n  \
            fnode gc --max-size 100GiB --yes")]
    Gc(GcArgs),
    /// Show whether all files have their copies, and who uses the space
    Storage(StorageArgs),
    /// Save the running cluster to a directory or an object store. Only new files are copied
    #[command(after_help = "\
            A backup has all records, and the files of jobs, datasets, models, workspaces and images. \
            The exit code is 3 if it was made, but lacks files.\n\n\
            EXAMPLES:\n  \
            fnode backup /mnt/backup/lab\n  \
            fnode backup s3://lab-backup/fnode --keep 14")]
    Backup(BackupArgs),
    /// Restore a cluster, or one job, dataset or model, from a backup
    #[command(after_help = "\
            For a whole cluster, the data directory must not have a node. Afterwards, start it, and let other machines \
            join. With --to, no node is needed or changed. The exit code is 3 if the result lacks files.\n\n\
            EXAMPLES:\n  \
            fnode restore /mnt/backup/lab && fnode start --detach\n  \
            fnode restore s3://lab-backup/fnode --from 2026-03-01\n  \
            fnode restore /mnt/backup/lab --skip-missing --paused\n  \
            fnode restore /mnt/backup/lab --job train --to train\n  \
            fnode restore /mnt/backup/lab --model resnet@best --to resnet\n  \
            fnode restore /mnt/backup/lab --check")]
    Restore(RestoreArgs),
    /// Show and remove cached results of function calls
    #[command(subcommand_required = true)]
    #[command(subcommand)]
    Cache(CacheCommand),
    /// Store, list and remove container images
    #[command(subcommand)]
    Image(ImageCommand),
    /// Manage secret values for jobs, such as access tokens
    #[command(subcommand_required = true)]
    #[command(subcommand)]
    Secret(SecretCommand),
    /// Manage projects, their members and their quotas
    #[command(subcommand_required = true)]
    #[command(subcommand)]
    Project(ProjectCommand),
    /// Show as whom you act, with your permissions and your quota
    #[command(after_help = "EXAMPLES:\n  fnode whoami\n  fnode whoami --json")]
    Whoami,
    /// Connect a laptop without a node to the lab. This command is in the Python package fnode-client
    #[command(after_help = page::LOGIN_EXAMPLES)]
    #[allow(dead_code, reason = "this program only describes the command")]
    Login(page::LoginArgs),
    /// Manage users, their shares and their quotas
    #[command(subcommand)]
    User(UserCommand),
    /// Set the default and the maximum timeout of jobs, and how long the fair share remembers
    #[command(subcommand)]
    Policy(PolicyCommand),
    /// Book nodes for a user, a project or maintenance
    #[command(subcommand)]
    Booking(BookingCommand),
    /// Manage tokens for people and programs
    #[command(subcommand)]
    Token(TokenCommand),
    /// Show who has changed what and when, and who was refused
    #[command(after_help = people::AUDIT_EXAMPLES)]
    Audit(AuditArgs),
    /// Show GPU hours and CPU hours by user, project and week. It also shows how much of them was really used
    #[command(after_help = people::USAGE_EXAMPLES)]
    Usage(UsageArgs),
    /// Install the Python package that tracks jobs
    #[command(subcommand_required = true)]
    #[command(subcommand)]
    Sdk(SdkCommand),
    /// Print a short guide for scripts and coding agents
    #[command(after_help = "EXAMPLES:\n  fnode guide\n  fnode guide >> AGENTS.md")]
    Guide,
    /// Print a completion script for a shell. With bash, zsh and fish, it also completes the names of jobs and nodes
    #[command(after_help = "EXAMPLES:\n  fnode completion bash > ~/.local/share/bash-completion/completions/fnode\n  \
                            fnode completion fish > ~/.config/fish/completions/fnode.fish\n  \
                            fnode completion zsh > ~/.zfunc/_fnode")]
    Completion(CompletionArgs),
    /// Show the configuration
    #[command(subcommand_required = true)]
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Print the version of this program and of the running daemon
    #[command(after_help = "EXAMPLES:\n  fnode version\n  fnode version --json")]
    Version,
}

#[derive(Debug, Args)]
pub struct ShutdownArgs {
    /// Also interrupt the jobs on this node. They start again on another node, or here after the next start
    #[arg(long)]
    pub(crate) jobs: bool,
}

#[derive(Debug, Args)]
pub struct InviteArgs {
    /// Time for which the ticket is valid
    #[arg(long, value_name = "DURATION", default_value = "1d", value_parser = values::duration, allow_hyphen_values = true)]
    pub(crate) ttl: std::time::Duration,
    /// Change the secret of the cluster first, so that all earlier tickets become invalid
    #[arg(long)]
    pub(crate) revoke: bool,
}

#[derive(Debug, Args)]
pub struct GcArgs {
    /// Also remove files of jobs that ended more than this time ago, unless the jobs are kept, and Python
    /// environments that no job has used for this time
    #[arg(long, value_name = "DURATION", value_parser = values::age, allow_hyphen_values = true)]
    pub(crate) older_than: Option<std::time::Duration>,
    /// Also remove the least recently used files of ended jobs until all files fit into this size, unless the jobs are
    /// kept
    #[arg(long, value_name = "SIZE", value_parser = values::size)]
    pub(crate) max_size: Option<proto::ByteSize>,
    /// Only show what would be removed
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Do not ask before files of jobs are removed that no other reachable node has
    #[arg(long, short)]
    pub(crate) yes: bool,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
pub struct LimitArgs {
    /// Maximum number of CPUs for jobs
    #[arg(long, value_name = "N", value_parser = values::offered_cpus, allow_hyphen_values = true)]
    pub(crate) cpus: Option<u32>,
    /// Maximum memory for jobs
    #[arg(long, value_name = "SIZE", value_parser = values::memory, allow_hyphen_values = true)]
    pub(crate) memory: Option<proto::ByteSize>,
    /// Maximum number of GPUs for jobs
    #[arg(long, value_name = "N", value_parser = values::gpus, allow_hyphen_values = true)]
    pub(crate) gpus: Option<u32>,
    /// Return to the limits with which the node was started
    #[arg(long)]
    pub(crate) reset: bool,
}

#[derive(Debug, Args)]
pub struct StatusArgs {
    /// Update the display when something changes, until Ctrl-C
    #[arg(long, short)]
    pub(crate) watch: bool,
}

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub enum SdkCommand {
    /// Install the Python package `foundations` and the commands foundations and atlas-server. Only scripts that
    /// fnode does not start need this: jobs always have the package
    #[command(
        after_help = "EXAMPLES:\n  fnode sdk install                       install it for the python3 in PATH\n  \
                            fnode sdk install --python .venv/bin/python\n  fnode sdk install --dir vendor"
    )]
    Install(SdkInstallArgs),
}

#[derive(Debug, Args)]
pub struct SdkInstallArgs {
    /// Python interpreter for which the package is installed
    #[arg(long, value_name = "PROGRAM", default_value = "python3", conflicts_with = "dir")]
    pub(crate) python: std::path::PathBuf,
    /// Install the package into this directory instead
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: Option<std::path::PathBuf>,
}

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub enum SecretCommand {
    /// Store a secret of yours, or of a project. Its value is read from standard input or from a file
    #[command(after_help = "\
            A secret works on every node. It is never written to the journal or shown in a list.\n\
            A job with --secret NAME gets the value of its user, or else that of its project.\n\n\
            EXAMPLES:\n  \
            fnode secret set HF_TOKEN < token.txt\n  \
            fnode secret set HF_TOKEN --project vision --file token.txt")]
    Set(SecretSetArgs),
    /// List the names of your secrets, and those of your projects
    #[command(after_help = "EXAMPLES:\n  fnode secret list\n  fnode secret list --json")]
    List,
    /// Delete a secret
    #[command(after_help = "EXAMPLES:\n  fnode secret remove HF_TOKEN\n  fnode secret list")]
    Remove(SecretNameArgs),
}

#[derive(Debug, Args)]
pub struct SecretSetArgs {
    #[command(flatten)]
    pub(crate) secret: SecretNameArgs,
    /// Read the value from this file instead of standard input
    #[arg(long, value_name = "PATH")]
    pub(crate) file: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub struct SecretNameArgs {
    /// Name of the secret, and of the environment variable in jobs. PROJECT/NAME is that of a project
    #[arg(value_name = "NAME")]
    pub(crate) name: String,
    /// The project that owns the secret [default: none, so that it is your own]
    #[arg(long, value_name = "NAME", value_parser = values::project)]
    pub(crate) project: Option<String>,
}

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub enum ProjectCommand {
    /// List projects and their number of jobs
    #[command(after_help = "EXAMPLES:\n  fnode project list\n  fnode project list --json")]
    List,
    /// Show a project with its notes and latest jobs
    #[command(after_help = "EXAMPLES:\n  fnode project show mnist\n  fnode jobs --project mnist")]
    Show(ProjectNameArgs),
    /// Set the description of a project
    #[command(after_help = "\
            EXAMPLES:\n  \
            fnode project describe mnist \"digits, baseline for the course\"\n  \
            fnode project show mnist")]
    Describe(DescribeArgs),
    /// Add a note to a project
    #[command(
        after_help = "EXAMPLES:\n  fnode project note mnist \"dropout 0.5 was too much\"\n  fnode project show mnist"
    )]
    Note(ProjectNoteArgs),
    /// Remove a note from a project
    #[command(after_help = "EXAMPLES:\n  fnode project show mnist\n  fnode project remove-note mnist 3fa2c1d09b")]
    RemoveNote(RemoveNoteArgs),
    /// Stop and delete a project with all its jobs, datasets, models, services, schedules and workspaces
    #[command(after_help = "EXAMPLES:\n  fnode project delete scratch\n  fnode project delete scratch --yes")]
    Delete(DeleteProjectArgs),
    /// Manage the members of a project. A project is open to all users until you add the first member
    #[command(subcommand)]
    Member(MemberCommand),
    /// Open a closed project to all users again, and remove its members
    #[command(after_help = "EXAMPLES:\n  fnode project open vision\n  fnode project member list vision")]
    Open(ProjectNameArgs),
    /// Show or change the quota of a project
    #[command(
        after_help = "EXAMPLES:\n  fnode project quota vision\n  fnode project quota vision --gpus 4 --storage 1TiB"
    )]
    Quota(ProjectQuotaArgs),
}

#[derive(Debug, Args)]
pub struct ProjectNameArgs {
    /// Name of the project
    #[arg(value_name = "PROJECT", value_parser = values::project)]
    pub(crate) project: String,
}

#[derive(Debug, Args)]
pub struct ProjectNoteArgs {
    /// Name of the project
    #[arg(value_name = "PROJECT", value_parser = values::project)]
    pub(crate) project: String,
    /// Text of at most 4096 bytes. A project keeps its latest 200 notes
    #[arg(value_name = "TEXT")]
    pub(crate) text: String,
}

#[derive(Debug, Args)]
pub struct RemoveNoteArgs {
    /// Name of the project
    #[arg(value_name = "PROJECT", value_parser = values::project)]
    pub(crate) project: String,
    /// Id of the note, as fnode project show prints it
    #[arg(value_name = "NOTE")]
    pub(crate) note: String,
}

#[derive(Debug, Args)]
pub struct DeleteProjectArgs {
    /// Name of the project
    #[arg(value_name = "PROJECT", value_parser = values::project)]
    pub(crate) project: String,
    /// Do not ask
    #[arg(long, short)]
    pub(crate) yes: bool,
}

#[derive(Debug, Args)]
pub struct DescribeArgs {
    /// Name of the project
    #[arg(value_name = "PROJECT", value_parser = values::project)]
    pub(crate) project: String,
    /// Text of at most 4096 bytes. It replaces the old description
    #[arg(value_name = "TEXT")]
    pub(crate) text: String,
}

#[derive(Debug, Args)]
pub struct CompletionArgs {
    /// Name of the shell
    #[arg(value_name = "SHELL")]
    pub(crate) shell: clap_complete::Shell,
    /// The script calls this with the words of a command line, to get the names that fit the last one
    #[arg(last = true, hide = true, allow_hyphen_values = true)]
    pub(crate) words: Vec<String>,
}

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub enum ConfigCommand {
    /// Print the settings that the running node uses, and their sources: option, FNODE_* variable, config.toml,
    /// fnode limit or default. If no node runs, print those for the next start
    #[command(after_help = "EXAMPLES:\n  fnode config show\n  FNODE_CPUS=4 fnode config show")]
    Show,
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn the_command_tree_is_valid() {
        Cli::command().debug_assert();
    }

    #[test]
    fn every_command_shows_examples() {
        fn visit(command: &clap::Command, path: &str, lacking: &mut Vec<String>) {
            let path = format!("{path} {}", command.get_name());
            let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            if command.get_subcommands().next().is_none() && help.matches("\n  fnode").count() < 2 {
                lacking.push(path.clone());
            }
            command
                .get_subcommands()
                .filter(|it| it.get_name() != "help")
                .for_each(|below| visit(below, &path, lacking));
        }
        let mut lacking = Vec::new();
        visit(&help::whole(), "", &mut lacking);
        // The example of `fnode config show` begins with a variable: `FNODE_CPUS=4 fnode`.
        lacking.retain(|path| path != " fnode config show");
        assert_eq!(lacking, Vec::<String>::new());
    }
}
