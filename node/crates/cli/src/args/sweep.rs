//! Arguments and help texts of `fnode sweep …`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use super::ExportFormat;
use crate::options::arguments;
use api::options::{Options, entrances};

use crate::values;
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
#[command(defer = true)]
pub enum SweepCommand {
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
    /// Change how many trials of a sweep run at the same time. Running trials continue
    #[command(after_help = "\
            EXAMPLES:\n  \
            fnode sweep edit first --max-concurrent 2\n  \
            fnode sweep edit first --max-concurrent none")]
    Edit {
        /// Id, unique prefix or name of the sweep
        #[arg(value_name = "SWEEP")]
        sweep: String,
        /// Maximum number of trials that run at the same time, or none
        #[arg(long, value_name = "N", value_parser = super::levers::concurrency, allow_hyphen_values = true)]
        max_concurrent: u32,
    },
    /// Start no further trials. Running trials continue
    #[command(after_help = "EXAMPLES:\n  fnode sweep pause first\n  fnode sweep resume first")]
    Pause(SweepNameArgs),
    /// Continue a paused or stopped sweep, or run its failed trials again
    #[command(after_help = "\
            A trial that runs again has the same number and the same parameters.\n\n\
            EXAMPLES:\n  \
            fnode sweep resume first\n  \
            fnode sweep resume first --failed --memory 32GiB\n  \
            fnode sweep resume first --failed --fresh .    after you have corrected the program")]
    Resume(SweepResumeArgs),
    /// Stop a sweep and its running trials
    #[command(after_help = "\
            EXAMPLES:\n  \
            fnode sweep stop first\n  \
            fnode sweep resume first    runs the stopped trials after all")]
    Stop(SweepNameArgs),
    /// Delete a sweep that has ended, with all its trials. This cannot be undone
    #[command(after_help = "EXAMPLES:\n  fnode sweep delete first\n  fnode job archive first    hides it instead")]
    Delete(SweepDeleteArgs),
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
#[command(args = arguments(&entrances::SWEEP))]
pub struct SweepStartArgs {
    /// File that describes the sweep
    #[arg(value_name = "FILE")]
    pub(crate) file: PathBuf,
    /// Directory in which the trials run. Each trial gets its own copy [default: the top of the git repository, else .]
    #[arg(value_name = "DIR", conflicts_with = "--no-bundle")]
    pub(crate) dir: Option<PathBuf>,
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
    /// Only check the file, and show the number of trials and the first ones. Only with the cache does this need a node
    #[arg(long, conflicts_with_all = ["watch", "wait"])]
    pub(crate) dry_run: bool,

    #[command(flatten)]
    pub(crate) options: Options,
    #[command(flatten)]
    pub(crate) then: SweepFollowArgs,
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
pub struct SweepNameArgs {
    /// Id, unique prefix or name of the sweep
    #[arg(value_name = "SWEEP")]
    pub(crate) sweep: String,
}

#[derive(Debug, Args)]
pub struct SweepListArgs {
    #[command(flatten)]
    pub(crate) of: super::ListFilter,
    /// Maximum number of sweeps
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=500))]
    pub(crate) limit: u32,
}

#[derive(Debug, Args)]
pub struct SweepShowArgs {
    #[command(flatten)]
    pub(crate) name: SweepNameArgs,
    /// Show the progress until the sweep ends. Ctrl-C does not stop the sweep
    #[arg(long, short)]
    pub(crate) watch: bool,
}

#[derive(Debug, Args)]
pub struct SweepTrialsArgs {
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
pub struct SweepBestArgs {
    #[command(flatten)]
    pub(crate) name: SweepNameArgs,
    /// Number of trials
    #[arg(long, short = 'n', value_name = "N", default_value_t = 1,
          value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) limit: u32,
}

#[derive(Debug, Args)]
pub struct SweepWaitArgs {
    #[command(flatten)]
    pub(crate) name: SweepNameArgs,
    /// Maximum time to wait. The sweep continues afterwards
    #[arg(long, value_name = "DURATION", value_parser = values::duration, allow_hyphen_values = true)]
    pub(crate) timeout: Option<Duration>,
}

#[derive(Debug, Args)]
#[command(args = arguments(&entrances::SWEEP_ROUND))]
pub struct SweepResumeArgs {
    #[command(flatten)]
    pub(crate) name: SweepNameArgs,
    /// Also run the failed trials again
    #[arg(long)]
    pub(crate) failed: bool,
    /// Start the trials from the beginning, and not from their checkpoints
    #[arg(long)]
    pub(crate) restart: bool,
    /// Run these trials with the present files of this directory
    #[arg(long, value_name = "DIR", conflicts_with = "--no-bundle")]
    pub(crate) fresh: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) options: Options,

    #[command(flatten)]
    pub(crate) then: SweepFollowArgs,
}

#[derive(Debug, Args)]
#[command(args = arguments(&entrances::SWEEP_ROUND))]
pub struct SweepExtendArgs {
    #[command(flatten)]
    pub(crate) name: SweepNameArgs,
    /// Number of trials to add
    #[arg(value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) trials: u32,
    #[command(flatten)]
    pub(crate) options: Options,

    #[command(flatten)]
    pub(crate) then: SweepFollowArgs,
}

#[derive(Debug, Args)]
pub struct SweepExportArgs {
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
pub struct SweepReportArgs {
    /// Number of steps that the trial has completed, usually epochs
    #[arg(value_name = "STEP")]
    pub(crate) step: u64,
    /// Value of the objective after that step
    #[arg(value_name = "VALUE", allow_hyphen_values = true)]
    pub(crate) value: f64,
}

#[derive(Debug, Args)]
pub struct SweepDeleteArgs {
    /// Id, unique prefix or name
    #[arg(value_name = "JOB", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) sweep: String,
    /// Do not ask at a terminal before a kept job is deleted
    #[arg(long, short)]
    pub(crate) yes: bool,
}
