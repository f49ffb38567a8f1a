//! Arguments and help texts of `fnode sweep …`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use super::ExportFormat;
use super::resources::ResourceOptions;
use crate::cli::values::{self, Pair};
use api::sweep::TrialStatus;

const START_EXAMPLES: &str = "\
FILE describes the search in YAML or JSON. A sweep.yaml of Weights & Biases works as it is.
Each trial is a job that runs in its own copy of DIR. Options replace the values in the file.

A small file:
  program: train.py          # runs as: python train.py --lr=0.003 --layers=2
  method: tpe                # or grid, random, sobol
  metric: {name: loss, goal: minimize}
  max_trials: 50
  parameters:
    lr: {min: 0.0001, max: 0.1, log: true}
    layers: [1, 2, 4]

EXAMPLES:
  fnode sweep start sweep.yaml --dry-run
  fnode sweep start sweep.yaml --name first --gpus 1 --watch
  fnode sweep start sweep.yaml ~/mnist --max-trials 200 -- python train.py --rate '${lr}'";

#[derive(Debug, Subcommand)]
pub(crate) enum SweepCommand {
    /// Start the sweep that a file describes
    #[command(after_help = START_EXAMPLES)]
    Start(Box<SweepStartArgs>),
    /// List sweeps, the newest first
    #[command(after_help = "EXAMPLES:\n  fnode sweep list\n  fnode sweep list --project mnist --json")]
    List(SweepListArgs),
    /// Show the progress of a sweep, its best trial, and which parameters matter
    #[command(after_help = "EXAMPLES:\n  fnode sweep show first\n  fnode sweep show first --watch")]
    Show(SweepShowArgs),
    /// List the trials of a sweep with their parameters
    #[command(after_help = "\
            EXAMPLES:\n  \
            fnode sweep trials first\n  \
            fnode sweep trials first --state failed\n  \
            fnode sweep trials first --offset 100 --limit 100")]
    Trials(SweepTrialsArgs),
    /// Show the best trials, and how to get their files
    #[command(after_help = "\
            EXAMPLES:\n  \
            fnode sweep best first\n  \
            fnode sweep best first -n 10\n  \
            fnode sweep best first --json | jq '.trials[0].params'")]
    Best(SweepBestArgs),
    /// Wait until a sweep ends. The exit code is 1 if it failed or was stopped
    #[command(after_help = "EXAMPLES:\n  fnode sweep wait first\n  fnode sweep wait first --timeout 2h --json")]
    Wait(SweepWaitArgs),
    /// Start no further trials. Running trials continue
    #[command(after_help = "EXAMPLES:\n  fnode sweep pause first\n  fnode sweep resume first")]
    Pause(SweepNameArgs),
    /// Continue a paused or stopped sweep, or run its failed trials again
    #[command(after_help = "\
            A trial that runs again has the same number and the same parameters.\n\n\
            EXAMPLES:\n  \
            fnode sweep resume first\n  \
            fnode sweep resume first --failed\n  \
            fnode sweep resume first --failed --fresh .    after you have corrected the program")]
    Resume(SweepResumeArgs),
    /// Stop a sweep and its running trials
    #[command(after_help = "\
            EXAMPLES:\n  \
            fnode sweep stop first\n  \
            fnode sweep resume first    runs the stopped trials after all")]
    Stop(SweepNameArgs),
    /// Add trials to a sweep. The search continues with what it has learned
    #[command(after_help = "EXAMPLES:\n  fnode sweep extend first 50\n  fnode sweep extend first 50 --watch")]
    Extend(SweepExtendArgs),
    /// Export the trials of a sweep as a table for other tools
    #[command(after_help = "\
            EXAMPLES:\n  \
            fnode sweep export first > trials.csv\n  \
            fnode sweep export first --out trials.parquet")]
    Export(SweepExportArgs),
    /// Inside a trial: report the objective, and print whether to continue, pause or stop
    #[command(after_help = "\
            This is for programs that do not use the Python package. After pause or stop, the program must exit\n\
            with code 0. A paused trial may start again, and then finds its files in $FNODE_CHECKPOINT_DIR.\n\
            Outside of a sweep, the answer is always continue.\n\n\
            EXAMPLES:\n  \
            fnode sweep report 1 0.25\n  \
            fnode sweep report \"$epoch\" \"$loss\" | grep -q continue || exit 0")]
    Report(SweepReportArgs),
}

#[derive(Debug, Args)]
pub(crate) struct SweepStartArgs {
    /// File that describes the sweep
    #[arg(value_name = "FILE")]
    pub(crate) file: PathBuf,
    /// Directory in which the trials run. Each trial gets its own copy
    #[arg(value_name = "DIR", default_value = ".")]
    pub(crate) dir: PathBuf,
    /// Program and arguments. ${args} stands for all parameters as --NAME=VALUE, and ${NAME} for one value
    #[arg(value_name = "COMMAND", last = true, num_args = 1.., allow_hyphen_values = true)]
    pub(crate) command: Vec<String>,

    /// Number of trials
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) max_trials: Option<u32>,
    /// Maximum number of trials that run at the same time
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) max_concurrent: Option<u32>,
    /// Seed for choosing the parameters of trials [default: `seed` in the file, else 0]
    #[arg(long, value_name = "N")]
    pub(crate) seed: Option<u64>,
    /// Only check the file, and show the number of trials and the first ones. This needs no node
    #[arg(long, conflicts_with_all = ["watch", "wait"])]
    pub(crate) dry_run: bool,

    #[command(flatten)]
    pub(crate) options: TrialOptions,
    /// Run in an empty directory and send no files
    #[arg(long, conflicts_with = "dir", help_heading = "Environment and files")]
    pub(crate) no_bundle: bool,
    /// The file in DIR that lists the packages, if it has several or another name
    #[arg(long, value_name = "FILE", conflicts_with_all = ["no_env", "no_bundle", "active_env"], help_heading = "Environment and files")]
    pub(crate) packages: Option<String>,
    /// Use the Python of the node, even if DIR has a requirements.txt, uv.lock or pyproject.toml
    #[arg(long, help_heading = "Environment and files")]
    pub(crate) no_env: bool,
    /// Install the packages of your active Python environment for the trials, in the same versions
    #[arg(long, conflicts_with_all = ["no_env", "no_bundle"], help_heading = "Environment and files")]
    pub(crate) active_env: bool,
    /// Do not store the files that the trials create or change
    #[arg(long, help_heading = "Environment and files")]
    pub(crate) no_outputs: bool,
    /// Secret that the trials receive as an environment variable (see fnode secret set); repeatable
    #[arg(long = "secret", value_name = "NAME", value_parser = values::secret_name,
          help_heading = "Environment and files")]
    pub(crate) secrets: Vec<String>,
    /// Jobs with a higher priority run first. This only affects your jobs of the same project
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(i32).range(-1_000_000..=1_000_000),
          allow_negative_numbers = true, help_heading = "Scheduling")]
    pub(crate) priority: i32,

    #[command(flatten)]
    pub(crate) then: SweepFollowArgs,
}

/// The options of trials that can also be written in the file.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct TrialOptions {
    /// Run the trials in containers of this image, for example python:3.12
    #[arg(long, value_name = "IMAGE", value_parser = super::image_name, help_heading = "Environment and files")]
    pub(crate) image: Option<String>,
    /// Name of the project [default: in a job its project, else the name of the directory]
    #[arg(long, value_name = "NAME", value_parser = values::project)]
    pub(crate) project: Option<String>,
    /// Name of the sweep
    #[arg(long, value_name = "NAME")]
    pub(crate) name: Option<String>,

    #[command(flatten)]
    pub(crate) resources: ResourceOptions,
    /// Python version, for example 3.11
    #[arg(long, value_name = "VERSION", value_parser = values::python, help_heading = "Requirements")]
    pub(crate) python: Option<String>,
    /// Label that the node must have; repeatable
    #[arg(long = "label", value_name = "KEY[=VALUE]", value_parser = values::required_label,
          help_heading = "Requirements")]
    pub(crate) labels: Vec<Pair>,
    /// Name or id of a node that may run trials; repeatable
    #[arg(long = "node", value_name = "NODE", help_heading = "Requirements")]
    pub(crate) nodes: Vec<String>,
    /// Path that must exist on the node, for example of a dataset; repeatable
    #[arg(long = "data", value_name = "PATH", help_heading = "Requirements")]
    pub(crate) data: Vec<String>,

    /// Dataset that the trials find in datasets/NAME or at PATH, for example images@v3; repeatable
    #[arg(long = "dataset", value_name = "[PATH=]REFERENCE[:PATTERN]", value_parser = super::dataset_input,
          help_heading = "Environment and files")]
    pub(crate) datasets: Vec<api::version::InputRequest>,
    /// Model that the trials find in models/NAME or at PATH, for example digits@champion; repeatable
    #[arg(long = "model", value_name = "[PATH=]REFERENCE[:PATTERN]", value_parser = super::model_input,
          help_heading = "Environment and files")]
    pub(crate) models: Vec<api::version::InputRequest>,
    /// Environment variable for the trials; KEY alone passes your own value; repeatable
    #[arg(long = "env", value_name = "KEY[=VALUE]", value_parser = values::variable,
          help_heading = "Environment and files")]
    pub(crate) env: Vec<Pair>,
    /// Start Python trials from a process that has already imported their packages
    #[arg(long, help_heading = "Environment and files")]
    pub(crate) warm: bool,

    /// Maximum duration of an attempt of a trial
    #[arg(long, value_name = "DURATION", value_parser = values::duration, allow_hyphen_values = true,
          help_heading = "Scheduling")]
    pub(crate) timeout: Option<Duration>,
    /// Number of times to retry a failed trial [default: 0]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(0..=1000),
          allow_negative_numbers = true, help_heading = "Scheduling")]
    pub(crate) retries: Option<u32>,
    /// Trials use only what is idle, also beyond your quota, and give way to other jobs without using a retry
    #[arg(long, help_heading = "Scheduling")]
    pub(crate) preemptible: bool,
    #[command(flatten)]
    pub(crate) several: super::resources::NodeOptions,
    #[command(flatten)]
    pub(crate) beyond: super::resources::OutsideOptions,
}

/// What a command does after it has started trials.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct SweepFollowArgs {
    /// Show the progress until the sweep ends. Ctrl-C does not stop the sweep
    #[arg(long, conflicts_with = "wait", help_heading = "Afterwards")]
    pub(crate) watch: bool,
    /// Wait until the sweep ends. The exit code is 1 if it failed or was stopped
    #[arg(long, short, help_heading = "Afterwards")]
    pub(crate) wait: bool,
}

#[derive(Debug, Args)]
pub(crate) struct SweepNameArgs {
    /// Id, unique prefix or name of the sweep
    #[arg(value_name = "SWEEP")]
    pub(crate) sweep: String,
}

#[derive(Debug, Args)]
pub(crate) struct SweepListArgs {
    /// Only sweeps of this project
    #[arg(long, value_name = "NAME")]
    pub(crate) project: Option<String>,
    /// Maximum number of sweeps
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=500))]
    pub(crate) limit: u32,
}

#[derive(Debug, Args)]
pub(crate) struct SweepShowArgs {
    #[command(flatten)]
    pub(crate) name: SweepNameArgs,
    /// Show the progress until the sweep ends. Ctrl-C does not stop the sweep
    #[arg(long, short)]
    pub(crate) watch: bool,
}

#[derive(Debug, Args)]
pub(crate) struct SweepTrialsArgs {
    #[command(flatten)]
    pub(crate) name: SweepNameArgs,
    /// Only trials in this state: waiting, running, paused, completed, pruned, failed or stopped
    #[arg(long, value_name = "STATE", value_enum, hide_possible_values = true)]
    pub(crate) state: Option<TrialStatus>,
    /// Number of trials to skip
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub(crate) offset: u32,
    /// Maximum number of trials
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) limit: u32,
}

#[derive(Debug, Args)]
pub(crate) struct SweepBestArgs {
    #[command(flatten)]
    pub(crate) name: SweepNameArgs,
    /// Number of trials
    #[arg(long, short = 'n', value_name = "N", default_value_t = 1,
          value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) limit: u32,
}

#[derive(Debug, Args)]
pub(crate) struct SweepWaitArgs {
    #[command(flatten)]
    pub(crate) name: SweepNameArgs,
    /// Maximum time to wait. The sweep continues afterwards
    #[arg(long, value_name = "DURATION", value_parser = values::duration, allow_hyphen_values = true)]
    pub(crate) timeout: Option<Duration>,
}

#[derive(Debug, Args)]
pub(crate) struct SweepResumeArgs {
    #[command(flatten)]
    pub(crate) name: SweepNameArgs,
    /// Also run the failed trials again
    #[arg(long)]
    pub(crate) failed: bool,
    /// Run these trials with the present files of this directory
    #[arg(long, value_name = "DIR")]
    pub(crate) fresh: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) then: SweepFollowArgs,
}

#[derive(Debug, Args)]
pub(crate) struct SweepExtendArgs {
    #[command(flatten)]
    pub(crate) name: SweepNameArgs,
    /// Number of trials to add
    #[arg(value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) trials: u32,
    #[command(flatten)]
    pub(crate) then: SweepFollowArgs,
}

#[derive(Debug, Args)]
pub(crate) struct SweepExportArgs {
    #[command(flatten)]
    pub(crate) name: SweepNameArgs,
    /// Format: csv, json (one object per line) or parquet [default: from the extension of FILE, or csv]
    #[arg(long, value_name = "FORMAT", value_enum)]
    pub(crate) format: Option<ExportFormat>,
    /// File to write, or - for standard output
    #[arg(long, short, value_name = "FILE", default_value = "-")]
    pub(crate) out: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct SweepReportArgs {
    /// Number of steps that the trial has completed, usually epochs
    #[arg(value_name = "STEP")]
    pub(crate) step: u64,
    /// Value of the objective after that step
    #[arg(value_name = "VALUE", allow_hyphen_values = true)]
    pub(crate) value: f64,
}
