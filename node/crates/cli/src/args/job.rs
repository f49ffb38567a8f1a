//! Arguments and help texts of `fnode job …`, `fnode jobs`, `fnode stop`, `fnode logs` and `fnode export`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use client::find_job::NEWEST;

use crate::options::arguments;
use api::options::{Options, entrances};

use crate::values;

/// The options of `fnode job edit` that are for jobs that have not ended.
const OF_SCHEDULING: [&str; 8] =
    ["priority", "timeout", "array_limit", "cpus", "memory", "gpus", "gpu_memory", "gpu_model"];

pub(crate) const LIST_EXAMPLES: &str = "\
EXAMPLES:
  fnode jobs
  fnode jobs --project mnist --state failed --age 2d
  fnode jobs --state unfinished --node alpha --json
  fnode jobs --metrics --sort metric:loss   the smallest last loss first
  fnode jobs --changes --age 7d             what each experiment changed, and what it gained
  fnode jobs --sort min:eval/loss           by the best value of each job
  fnode jobs --sort -duration,user -n 10
  fnode jobs --parent 0193c2         the jobs of its parallel stages";
pub(crate) const EXPORT_EXAMPLES: &str = "\
The table has a row for each job, and columns for its details, parameters, tags and metrics.
A metric has its last, smallest and largest value, with their steps.

EXAMPLES:
  fnode export --project mnist --out jobs.csv
  fnode export --state completed --age 30d --format parquet --out jobs.parquet
  fnode export --format json | jq .params
  fnode export --series --project mnist --format parquet --out points.parquet";
pub(crate) const STOP_EXAMPLES: &str = "\
EXAMPLES:
  fnode stop 0193c2        a unique prefix of an id is enough
  fnode stop 0193c2/7      one job of an array
  fnode stop 0193c2 0193c4";
pub(crate) const LOGS_EXAMPLES: &str = "\
The log is printed without changes, including colours and control sequences.
To show them as text: fnode logs JOB | cat -v

EXAMPLES:
  fnode logs 0193c2                the whole log, even if the node that ran the job is gone
  fnode logs 0193c2 --tail 20 -f   the last lines, then new ones
  fnode logs 0193c2 --since 10m
  fnode logs 0193c2 --since '2026-11-21 15:04'";

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub enum JobCommand {
    /// List jobs, the newest first
    #[command(after_help = LIST_EXAMPLES)]
    List(ListArgs),
    /// Show the details of a job. A terminal shows only the main parameters and metrics
    #[command(after_help = "\
            EXAMPLES:\n  \
            fnode job show 0193c2\n  \
            fnode job show 0193c2/7\n  \
            fnode job show 0193c2 --json | jq .attempts")]
    Show(ExplainArgs),
    /// Compare jobs or pipelines: code, data, variables, options, packages, parameters, metrics and machines
    #[command(after_help = "\
            EXAMPLES:\n  \
            fnode job compare 0193c2 0193c4\n  \
            fnode job compare deep shallow --lines   only the changed lines, all of them\n  \
            fnode job compare 0193c2/1 0193c2/2 0193c2/3\n  \
            fnode job compare 0193c2 0193c4 --all --json")]
    Compare(CompareArgs),
    /// Print the uncommitted changes of the git checkout that a job was submitted from
    #[command(after_help = "\
            The exit code is 1 if some changes were too large to be stored.\n\n\
            EXAMPLES:\n  \
            fnode job diff 0193c2\n  \
            fnode job diff 0193c2 | git apply   on its commit, restores the code\n  \
            fnode job diff 0193c2 | git apply --directory=sub   for a job that was submitted from sub/")]
    Diff(ExplainArgs),
    /// Show the stages of a job: their dependencies, nodes, cache hits and durations
    #[command(after_help = "\
            EXAMPLES:\n  \
            fnode job graph 0193c2\n  \
            fnode job graph 0193c2 --dot | dot -Tsvg > stages.svg\n  \
            fnode job graph 0193c2 --json")]
    Graph(GraphArgs),
    /// Explain why a job waits, which node is the closest match, and what would help
    #[command(after_help = "EXAMPLES:\n  fnode job explain 0193c2\n  fnode job explain 0193c2/7 --json")]
    Explain(ExplainArgs),
    /// Wait until jobs have ended. The exit code is 1 if one of them failed, was stopped or was skipped
    #[command(after_help = "\
            EXAMPLES:\n  \
            fnode job wait 0193c2\n  \
            fnode job wait 0193c2 --propagate\n  \
            fnode job wait 0193c2 0193c4 --timeout 1h")]
    Wait(WaitArgs),
    /// Stop a job or all jobs of an array
    #[command(after_help = STOP_EXAMPLES)]
    Stop(StopArgs),
    /// Keep waiting jobs from starting until they are released
    #[command(after_help = "\
            EXAMPLES:\n  \
            fnode job hold 0193c2      of an array, the running jobs go on\n  \
            fnode job hold 0193c2/7    one job of an array")]
    Hold(StopArgs),
    /// Let jobs start that are on hold
    #[command(after_help = "EXAMPLES:\n  fnode job release 0193c2\n  fnode job release 0193c2/7 0193c2/8")]
    Release(StopArgs),
    /// Put waiting jobs before those of all users, as an admin
    #[command(after_help = super::levers::FIRST_EXAMPLES)]
    First(MarkArgs),
    /// Let running jobs wait again. They continue from their checkpoints
    #[command(after_help = super::levers::REQUEUE_EXAMPLES)]
    Requeue(super::RequeueArgs),
    /// Change the name, project, parameters, priority, timeout or resources of a job, or the limit of an array
    #[command(after_help = "\
            EXAMPLES:\n  \
            fnode job edit 0193c2 --name baseline   also after its end\n  \
            fnode job edit 0193c2 --project vision  after its end\n  \
            fnode job edit 0193c2 --param lr=0.01   correct the record, after its end\n  \
            fnode job edit 0193c2 --priority 10\n  \
            fnode job edit 0193c2 --timeout 3d      even while it runs\n  \
            fnode job edit 0193c2 --gpus 2          while it waits\n  \
            fnode job edit 0193c2 --array-limit 8")]
    Edit(EditArgs),
    /// Submit a job again, with the files of that time or with new ones
    #[command(after_help = "\
            What you do not give stays as it was. The value none removes an option, and --FLAG=false a flag.\n\n\
            EXAMPLES:\n  \
            fnode job rerun 0193c2                  the same code and requirements\n  \
            fnode job rerun train --resume -- --epochs 20    continue with more epochs\n  \
            fnode job rerun 0193c2 --memory 32GiB   more memory\n  \
            fnode job rerun 0193c2 --fresh          the code that is now in the current directory\n  \
            fnode job rerun 0193c2 --failed         only the failed jobs of the array\n  \
            fnode job rerun 0193c2/7                only this job of the array")]
    Rerun(RerunArgs),
    /// List the files of a job, while it runs or after its end
    #[command(after_help = "\
            EXAMPLES:\n  \
            fnode job files 0193c2\n  \
            fnode job files 0193c2 checkpoint    only this directory\n  \
            fnode job files 0193c2 --changed --json | jq -r '.files[].path'")]
    Files(FilesArgs),
    /// Copy files of a job into a directory, while it runs or after its end
    #[command(after_help = "\
            EXAMPLES:\n  \
            fnode job get 0193c2                 what it created or changed, into ./0193c2…/\n  \
            fnode job get --to .                 bring the changes of your newest job into this directory\n  \
            fnode job get 0193c2 --to results\n  \
            fnode job get 0193c2 checkpoint logs/loss.csv --to .\n  \
            fnode job get 0193c2 --whole\n  \
            fnode job get 0193c2 --submitted     the directory as you sent it\n  \
            fnode job get 0193c2/7 --to seven --json")]
    Get(GetArgs),
    /// Find the job that wrote a file, with its command, code and data, and the jobs before it
    #[command(after_help = "\
            The file is recognized by its content, so it may have been renamed or sent to you.\n\
            The exit code is 1 if no job that you can read wrote it.\n\n\
            EXAMPLES:\n  \
            fnode job origin model.pt\n  \
            fnode job origin figures/loss.png --json | jq -r '.jobs[0].id'")]
    Origin(OriginArgs),
    /// Hide a job from lists
    #[command(after_help = "\
            EXAMPLES:\n  \
            fnode job archive 0193c2\n  \
            fnode job archive 0193c2 --undo\n  \
            fnode jobs --all       shows archived ones")]
    Archive(MarkArgs),
    /// Delete a job and, after some time, its files. This cannot be undone
    #[command(after_help = "EXAMPLES:\n  fnode job delete 0193c2\n  fnode job archive 0193c2   hides it instead")]
    Delete(DeleteArgs),
    /// Add tags to a job or remove them
    #[command(after_help = "EXAMPLES:\n  fnode job tag 0193c2 best paper=v2\n  fnode job tag 0193c2 --remove best")]
    Tag(TagArgs),
    /// Write a note on a job
    #[command(after_help = "\
            EXAMPLES:\n  \
            fnode job note 0193c2 \"diverged at step 3000\"\n  \
            fnode job note 0193c2 \"\"   removes the note")]
    Note(NoteArgs),
    /// Protect the files of a job from fnode gc and --retention
    #[command(after_help = "EXAMPLES:\n  fnode job keep 0193c2\n  fnode job keep 0193c2 --undo")]
    Keep(MarkArgs),
    /// Print the output of a job
    #[command(after_help = LOGS_EXAMPLES)]
    Logs(LogsArgs),
}

#[derive(Debug, Args)]
pub struct GraphArgs {
    /// Id, unique prefix or name of the job
    #[arg(value_name = "JOB")]
    pub(crate) job: String,
    /// Print the graph in the format of Graphviz
    #[arg(long, conflicts_with = "json")]
    pub(crate) dot: bool,
}

#[derive(Debug, Args)]
pub struct ExportArgs {
    /// Format: csv, json (one object per line) or parquet [default: from the extension of FILE, or csv]
    #[arg(long, value_name = "FORMAT", value_enum)]
    format: Option<ExportFormat>,
    /// File to write, or - for standard output
    #[arg(long, short, value_name = "FILE", default_value = "-")]
    pub(crate) out: PathBuf,
    /// Export every point of every metric as a row: job, key, step, time, value, and text for values that are not
    /// numbers
    #[arg(long)]
    pub(crate) series: bool,
    /// Only jobs that match a condition, as in fnode jobs
    #[arg(long = "where", value_name = "FILTER")]
    pub(crate) condition: Option<String>,
    #[command(flatten)]
    pub(crate) filter: FilterArgs,
}

impl ExportArgs {
    /// The format from `--format`, or else the one that belongs to the extension of the file.
    pub(crate) fn format(&self, is_json: bool) -> ExportFormat {
        self.format.unwrap_or_else(|| ExportFormat::of_file(&self.out, is_json))
    }
}

/// Format of `fnode export`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum ExportFormat {
    Csv,
    Json,
    Parquet,
}

impl ExportFormat {
    /// The format that belongs to the extension of a file. On standard output, `--json` chooses it.
    pub(crate) fn of_file(path: &std::path::Path, is_json: bool) -> Self {
        if is_json && path.as_os_str() == "-" {
            return Self::Json;
        }
        match path.extension().and_then(std::ffi::OsStr::to_str).unwrap_or_default() {
            "json" | "jsonl" | "ndjson" => Self::Json,
            "parquet" => Self::Parquet,
            _ => Self::Csv,
        }
    }
}

#[derive(Debug, Args)]
pub struct CompareArgs {
    /// Ids, unique prefixes or names of two or more jobs or pipelines
    #[arg(value_name = "JOB", required = true, num_args = 2..=20)]
    pub(crate) jobs: Vec<String>,
    /// Show all rows, also those that are the same in all jobs
    #[arg(long, short)]
    pub(crate) all: bool,
    /// Print only the changed lines of the files, and all of them. Each job is compared with the first one
    #[arg(long, conflicts_with_all = ["all", "json"])]
    pub(crate) lines: bool,
}

/// Options that select jobs.
#[derive(Debug, Args)]
pub(crate) struct FilterArgs {
    #[command(flatten)]
    pub(crate) of: super::ListFilter,
    /// Only jobs in this state: queued, preparing, running, completed, failed, stopped, skipped, unfinished, ended
    #[arg(long, value_name = "STATE", value_parser = parse_states)]
    pub(crate) state: Option<String>,
    /// Only jobs that run or ran on this node
    #[arg(long, value_name = "NODE")]
    pub(crate) node: Option<String>,
    /// Only jobs that were submitted within this time
    #[arg(long, value_name = "DURATION", value_parser = values::period, allow_hyphen_values = true)]
    pub(crate) age: Option<Duration>,
    /// Only jobs with this name
    #[arg(long, value_name = "NAME")]
    pub(crate) name: Option<String>,
    /// Include archived jobs
    #[arg(long, short)]
    pub(crate) all: bool,
}

#[derive(Debug, Args)]
pub struct ListArgs {
    #[command(flatten)]
    pub(crate) filter: FilterArgs,
    /// Only jobs that match a condition, such as 'metric:accuracy > 0.9 and (param:lr < 0.01 or tag:baseline)'
    #[arg(long = "where", value_name = "FILTER", conflicts_with_all = ["array", "parts", "parent"])]
    pub(crate) condition: Option<String>,
    /// Show the parameters, one per column, those that differ first. A pipeline or a resumed job is then one row
    #[arg(long)]
    pub(crate) params: bool,
    /// Show the metrics, one per column: the last value, or the one that the job has chosen
    #[arg(long)]
    pub(crate) metrics: bool,
    /// Show what each experiment has changed since its user's previous one, and what that has gained
    #[arg(long, conflicts_with_all = ["params", "metrics", "parts", "parent"])]
    pub(crate) changes: bool,
    /// Include jobs that are parts of other jobs, such as the parallel stages of a graph
    #[arg(long)]
    pub(crate) parts: bool,
    /// Only parts of this job
    #[arg(long, value_name = "JOB", conflicts_with_all = ["array", "parts"])]
    pub(crate) parent: Option<String>,
    /// Columns to sort by, separated by commas; - before a column sorts in descending order: submitted, started,
    /// ended, duration, state, user, project, name, node, tags, id, command, metric:NAME, min:NAME, max:NAME,
    /// last:NAME, min_step:NAME, max_step:NAME, last_step:NAME, param:NAME, tag:NAME
    #[arg(long, value_name = "KEY", allow_hyphen_values = true)]
    pub(crate) sort: Option<String>,
    /// Maximum number of jobs
    #[arg(long, short = 'n', value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=100_000),
          allow_negative_numbers = true)]
    pub(crate) limit: u32,
    /// List the jobs of this array
    #[arg(value_name = "ARRAY")]
    pub(crate) array: Option<String>,
}

#[derive(Debug, Args)]
pub struct DeleteArgs {
    /// Ids, unique prefixes or names. A resumed job goes with its earlier jobs
    #[arg(value_name = "JOB", value_parser = clap::builder::NonEmptyStringValueParser::new(), required_unless_present = "condition")]
    pub(crate) jobs: Vec<String>,
    /// All experiments of this directory's project that match a condition, as in fnode jobs. They are shown first
    #[arg(long = "where", value_name = "FILTER", conflicts_with = "jobs", value_parser = values::condition)]
    pub(crate) condition: Option<String>,
    /// Delete only the outputs that match a pattern as in .gitignore, such as '*.ckpt'. Code and metrics stay
    #[arg(long, value_name = "PATTERN", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) files: Option<String>,
    /// Do not ask before matching jobs, outputs or a kept job are deleted
    #[arg(long, short)]
    pub(crate) yes: bool,
}

#[derive(Debug, Args)]
pub struct ExplainArgs {
    /// Id, unique prefix or name of the job. Add /INDEX for a job of an array, or /best for a sweep [default: your newest
    /// job in this project]
    #[arg(value_name = "JOB", default_value = NEWEST, hide_default_value = true)]
    pub(crate) job: String,
}

#[derive(Debug, Args)]
#[command(args = arguments(&entrances::RERUN))]
pub struct RerunArgs {
    /// Id, unique prefix or name of the job. Add /INDEX for a job of an array, or /best for a sweep
    #[arg(value_name = "JOB")]
    pub(crate) job: String,
    /// Use the files that are now in this directory, not those of the earlier job [default: the current directory]
    #[arg(long, value_name = "DIR", num_args = 0..=1, default_missing_value = ".", conflicts_with = "--no-bundle")]
    pub(crate) fresh: Option<PathBuf>,
    /// Continue from the last checkpoint of the earlier job, for example after a timeout or a stop
    #[arg(long)]
    pub(crate) resume: bool,
    /// Repeat only the jobs of the array that have failed. They keep their indices
    #[arg(long, conflicts_with = "resume")]
    pub(crate) failed: bool,
    /// Another command. If it begins with an option or with NAME=VALUE, it is added to the earlier command
    #[arg(value_name = "COMMAND", last = true, num_args = 1.., allow_hyphen_values = true)]
    pub(crate) command: Vec<String>,
    #[command(flatten)]
    pub(crate) options: Options,
    /// Print the output until the job ends. Ctrl-C does not stop the job
    #[arg(long, short)]
    pub(crate) follow: bool,
    /// Wait until the job ends. The exit code is 1 if it failed
    #[arg(long, short)]
    pub(crate) wait: bool,
}

#[derive(Debug, Args)]
pub struct StopArgs {
    /// Ids, unique prefixes or names of the jobs. Add /INDEX for a job of an array, or /best for a sweep
    #[arg(value_name = "JOB", required = true, num_args = 1..)]
    pub(crate) jobs: Vec<String>,
}

#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("changes").required(true).multiple(true))]
pub struct EditArgs {
    /// Id, unique prefix or name of the job. Add /INDEX for a job of an array, or /best for a sweep
    #[arg(value_name = "JOB")]
    pub(crate) job: String,
    /// New name. The old one no longer means this job
    #[arg(long, value_name = "NAME", group = "changes", conflicts_with_all = ["priority", "timeout", "array_limit"])]
    pub(crate) name: Option<String>,
    /// Move a job that has ended to this project
    #[arg(long, value_name = "NAME", group = "changes", value_parser = values::project,
          conflicts_with_all = OF_SCHEDULING)]
    pub(crate) project: Option<String>,
    /// Correct a parameter in the record of a job that has ended. Its command stays as it was; repeatable
    #[arg(long = "param", value_name = "NAME=VALUE", group = "changes", value_parser = parse_correction,
          conflicts_with_all = OF_SCHEDULING)]
    pub(crate) params: Vec<(String, serde_json::Value)>,
    /// Your waiting jobs with a higher priority start first, in all projects. It gives you no advantage over other users
    #[arg(long, value_name = "N", group = "changes", allow_negative_numbers = true,
          value_parser = values::priority)]
    pub(crate) priority: Option<i32>,
    /// Maximum duration of an attempt since its start, or none. A job that has run longer is stopped at once
    #[arg(long, value_name = "DURATION", group = "changes", value_parser = values::seconds_or_none, allow_hyphen_values = true)]
    pub(crate) timeout: Option<u64>,
    /// Maximum number of jobs of the array that run at a time, or none. Jobs that run go on
    #[arg(long, value_name = "N", group = "changes", value_parser = parse_array_limit, allow_hyphen_values = true)]
    pub(crate) array_limit: Option<u32>,
    #[command(flatten)]
    pub(crate) resources: super::ResourceArgs,
}

#[derive(Debug, Args)]
pub struct WaitArgs {
    /// Ids, unique prefixes or names of the jobs [default: your newest job in this project]
    #[arg(value_name = "JOB", num_args = 1.., default_value = NEWEST, hide_default_value = true)]
    pub(crate) jobs: Vec<String>,
    /// Wait only for the first of the jobs to end, and report that one
    #[arg(long)]
    pub(crate) any: bool,
    /// Exit code after --timeout, to tell it from a failed job
    #[arg(long, value_name = "CODE", default_value_t = 1, requires = "timeout")]
    pub(crate) timeout_code: u8,
    /// Maximum time to wait. After it, the jobs continue
    #[arg(long, value_name = "DURATION", value_parser = values::duration, allow_hyphen_values = true)]
    pub(crate) timeout: Option<Duration>,
    /// Exit with the exit code of the job. For several jobs, this is the first code that is not 0
    #[arg(long)]
    pub(crate) propagate: bool,
}

#[derive(Debug, Args)]
pub struct FilesArgs {
    /// Id, unique prefix or name of the job. Add /INDEX for a job of an array, or /best for a sweep [default: your newest
    /// job in this project]
    #[arg(value_name = "JOB", default_value = NEWEST, hide_default_value = true)]
    pub(crate) job: String,
    /// Files or directories to list [default: all]
    #[arg(value_name = "PATH", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) paths: Vec<String>,
    /// List only the files that the job created or changed, and its artifacts
    #[arg(long)]
    pub(crate) changed: bool,
}

#[derive(Clone, Debug, Args)]
pub struct GetArgs {
    /// Id, unique prefix or name of the job. Add /INDEX for a job of an array, or /best for a sweep [default: your newest
    /// job in this project]
    #[arg(value_name = "JOB", default_value = NEWEST, hide_default_value = true)]
    pub(crate) job: String,
    /// Files or directories that the job has written. They keep their paths [default: what the job created or changed, and its artifacts]
    #[arg(value_name = "PATH", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) paths: Vec<String>,
    /// Directory for the files. The submitted directory gets the job's changes, as with fnode run. Another one must be empty
    /// unless a PATH is given. Your edits of submitted files always stay [default: the id of the job]
    #[arg(long, value_name = "DIR")]
    pub(crate) to: Option<PathBuf>,
    /// Also copy the submitted files, to get the whole directory of the job
    #[arg(long)]
    pub(crate) whole: bool,
    /// Copy the files as they were submitted, without any change of the job
    #[arg(long, conflicts_with_all = ["whole", "attempt"])]
    pub(crate) submitted: bool,
    /// Copy what an earlier attempt has left, which may be incomplete after a crash. fnode job show lists the attempts
    #[arg(long, value_name = "EPOCH.NUMBER", conflicts_with = "paths")]
    pub(crate) attempt: Option<String>,
}

#[derive(Debug, Args)]
pub struct OriginArgs {
    /// A file on this machine
    #[arg(value_name = "FILE")]
    pub(crate) file: PathBuf,
    /// Search the jobs of this project [default: the project of this directory]
    #[arg(long, value_name = "NAME", value_parser = crate::values::project)]
    pub(crate) project: Option<String>,
}

#[derive(Debug, Args)]
pub struct MarkArgs {
    /// Ids, unique prefixes or names of the jobs
    #[arg(value_name = "JOB", required = true, num_args = 1..)]
    pub(crate) jobs: Vec<String>,
    /// Undo this
    #[arg(long)]
    pub(crate) undo: bool,
}

#[derive(Debug, Args)]
pub struct TagArgs {
    /// Id, unique prefix or name of the job. Leave it out with --where
    #[arg(value_name = "JOB", required_unless_present = "condition")]
    pub(crate) job: Option<String>,
    /// Tags to add or change
    #[arg(value_name = "KEY[=VALUE]", value_parser = values::required_label, required_unless_present_any = ["remove", "condition"])]
    pub(crate) tags: Vec<values::Pair>,
    /// A further job; repeatable
    #[arg(long, value_name = "JOB", conflicts_with = "condition")]
    pub(crate) also: Vec<String>,
    /// All experiments of this directory's project that match a condition, as in fnode jobs. They are shown first
    #[arg(long = "where", value_name = "FILTER", value_parser = values::condition)]
    pub(crate) condition: Option<String>,
    /// Do not ask before matching jobs are tagged
    #[arg(long, short)]
    pub(crate) yes: bool,
    /// Key of a tag to remove; repeatable
    #[arg(long, value_name = "KEY")]
    pub(crate) remove: Vec<String>,
}

#[derive(Debug, Args)]
pub struct NoteArgs {
    /// Id, unique prefix or name of the job
    #[arg(value_name = "JOB")]
    pub(crate) job: String,
    /// Text of at most 4096 bytes. It replaces the old note
    #[arg(value_name = "TEXT")]
    pub(crate) text: String,
}

#[derive(Clone, Debug, Default, Args)]
pub struct LogsArgs {
    /// Id, unique prefix or name of the job. Add /INDEX for a job of an array, or /best for a sweep [default: your newest
    /// job in this project]
    #[arg(value_name = "JOB", default_value = NEWEST, hide_default_value = true)]
    pub job: String,
    /// Print new output until the job ends. Ctrl-C does not stop the job
    #[arg(long, short)]
    pub follow: bool,
    /// Only output that was written within this duration, or since this time (UTC)
    #[arg(long, value_name = "DURATION|TIME", value_parser = values::since, allow_hyphen_values = true)]
    pub since: Option<u64>,
    /// Number of lines to print from the end of the log
    #[arg(long, short = 'n', value_name = "LINES", value_parser = clap::value_parser!(u64).range(1..=1_000_000),
          allow_negative_numbers = true)]
    pub tail: Option<u64>,
    /// Id of an earlier attempt, EPOCH.NUMBER, as shown by fnode job show
    #[arg(long, value_name = "ATTEMPT")]
    pub attempt: Option<String>,
    /// For a job on several nodes: the node whose log is printed, counted from 0
    #[arg(long, value_name = "N", default_value_t = 0, allow_negative_numbers = true)]
    pub rank: u32,
}

/// A value is JSON, or is read like the value of an option in a command.
fn parse_correction(text: &str) -> Result<(String, serde_json::Value), String> {
    let (name, value) = text.split_once('=').ok_or("there is no =; write NAME=VALUE, such as lr=0.01")?;
    let value = value.trim();
    Ok((name.trim().to_owned(), serde_json::from_str(value).unwrap_or_else(|_| api::job::value_of(value))))
}

/// Returns 0 for no limit.
fn parse_array_limit(text: &str) -> Result<u32, String> {
    match text.trim().parse::<u32>() {
        Ok(0) => Err("write none for no limit; to start no jobs, use fnode job hold".to_owned()),
        Ok(jobs) => Ok(jobs),
        Err(_) if text.trim().eq_ignore_ascii_case("none") => Ok(0),
        Err(_) => Err("not a number of jobs; write for example 4, or none".to_owned()),
    }
}

fn parse_states(text: &str) -> Result<String, String> {
    use api::job::JobStatus;
    JobStatus::parse_set(text).map(|_| text.to_owned()).map_err(|part| {
        format!(
            "{part:?} is not a state; write queued, preparing, running, completed, failed, stopped, skipped, unfinished or ended"
        )
    })
}
