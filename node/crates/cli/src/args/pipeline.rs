//! Arguments and help texts of `fnode pipeline …`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use crate::values::{self, Pair};

const RUN_EXAMPLES: &str = "\
FILE lists steps. Each has a command, and may have every option of fnode submit as a key:

  params: {epochs: 3}
  steps:
    prepare: {command: python prepare.py}
    train:
      command: python train.py --epochs ${epochs}
      inputs: [prepare]        # its outputs are in inputs/prepare
      gpus: 1

EXAMPLES:
  fnode pipeline run pipeline.yaml --dry-run
  fnode pipeline run pipeline.yaml --param epochs=10 --watch
  fnode pipeline run pipeline.yaml train --wait    only train, and the steps before it";

const RETRY_EXAMPLES: &str = "\
Steps that have succeeded are kept with their outputs, unless they come after a step that runs again.

EXAMPLES:
  fnode pipeline retry digits --watch
  fnode pipeline retry digits --fresh         with the code and the file as they are now
  fnode pipeline retry digits --from train    even if train has succeeded";

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub enum PipelineCommand {
    /// Submit the steps of a file
    #[command(after_help = RUN_EXAMPLES)]
    Run(PipelineRunArgs),
    /// List pipelines, the newest first
    #[command(after_help = "EXAMPLES:\n  fnode pipeline list\n  fnode pipeline list --project digits --limit 10")]
    List {
        #[command(flatten)]
        of: super::ListFilter,
        /// Maximum number of pipelines
        #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=200))]
        limit: u32,
    },
    /// Show the steps of a pipeline with their jobs
    #[command(after_help = "EXAMPLES:\n  fnode pipeline show digits\n  fnode pipeline show digits --watch")]
    Show {
        #[command(flatten)]
        name: PipelineName,
        #[command(flatten)]
        then: PipelineFollowArgs,
    },
    /// Copy what the completed steps declare in `writes` into your directory
    #[command(after_help = "EXAMPLES:\n  fnode pipeline get digits\n  fnode pipeline get digits --to results")]
    Get {
        #[command(flatten)]
        name: PipelineName,
        /// Directory that gets the files
        #[arg(long, value_name = "DIR", default_value = ".")]
        to: PathBuf,
    },
    /// Stop all steps that run or wait
    #[command(after_help = "EXAMPLES:\n  fnode pipeline stop digits\n  fnode pipeline retry digits   continues it")]
    Stop(PipelineName),
    /// Continue the failed steps from their checkpoints, and run those after them
    #[command(after_help = RETRY_EXAMPLES)]
    Retry(PipelineRetryArgs),
    /// Remove a pipeline that has ended. Its jobs stay
    #[command(after_help = "EXAMPLES:\n  fnode pipeline remove digits\n  fnode pipeline list")]
    Remove(PipelineName),
}

#[derive(Debug, Args)]
pub struct PipelineName {
    /// Id of the pipeline, a unique prefix, or its name. A name means your newest pipeline with it
    #[arg(value_name = "PIPELINE")]
    pub(crate) pipeline: String,
}

#[derive(Clone, Copy, Debug, Args)]
pub struct PipelineFollowArgs {
    /// Print each change of a step until the pipeline ends. Ctrl-C does not stop the pipeline
    #[arg(long)]
    pub(crate) watch: bool,
    /// Wait until the pipeline ends. The exit code is 1 unless it has completed
    #[arg(long, short)]
    pub(crate) wait: bool,
}

#[derive(Debug, Args)]
pub struct PipelineRunArgs {
    /// YAML file with the steps. They run in copies of its directory
    #[arg(value_name = "FILE")]
    pub(crate) file: PathBuf,
    /// Run only these steps, and those before them [default: all]
    #[arg(value_name = "STEP")]
    pub(crate) steps: Vec<String>,
    /// Value of a parameter of the file; repeatable
    #[arg(long = "param", short, value_name = "NAME=VALUE", value_parser = param)]
    pub(crate) params: Vec<Pair>,
    /// Name of the pipeline [default: `name` in the file, else the file's name]
    #[arg(long, value_name = "NAME")]
    pub(crate) name: Option<String>,
    /// Name of the project [default: `project` in the file, in a job its project, else the name of the directory]
    #[arg(long, value_name = "NAME", value_parser = values::project)]
    pub(crate) project: Option<String>,
    /// Directory that the steps get and start in [default: the file's git repository, and its folder in it]
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: Option<PathBuf>,
    /// The Python package gives its working directory with --dir. The steps still get the repository around it
    #[arg(long, hide = true, requires = "dir")]
    pub(crate) here: bool,
    /// Check the file and show the steps, but submit nothing. With the cache, also say what would run
    #[arg(long, conflicts_with_all = ["watch", "wait"])]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) then: PipelineFollowArgs,
}

#[derive(Debug, Args)]
#[command(args = crate::options::arguments(&api::options::entrances::PIPELINE_RETRY))]
pub struct PipelineRetryArgs {
    #[command(flatten)]
    pub(crate) name: PipelineName,
    /// Run this step again from the beginning, even if it has succeeded; repeatable
    #[arg(long, value_name = "STEP")]
    pub(crate) from: Vec<String>,
    /// Read the file and send the code again. Steps whose keys have changed run again [default: the same file]
    #[arg(long, value_name = "FILE", num_args = 0..=1)]
    pub(crate) fresh: Option<Option<PathBuf>>,
    /// New value of a parameter; repeatable
    #[arg(long = "param", short, value_name = "NAME=VALUE", value_parser = param, requires = "fresh")]
    pub(crate) params: Vec<Pair>,
    /// Directory that the steps get and start in [default: the file's git repository, and its folder in it]
    #[arg(long, value_name = "DIR", requires = "fresh")]
    pub(crate) dir: Option<PathBuf>,
    /// The Python package gives its working directory with --dir. The steps still get the repository around it
    #[arg(long, hide = true, requires = "dir")]
    pub(crate) here: bool,
    /// Start steps and trials from the beginning, and not from their checkpoints
    #[arg(long)]
    pub(crate) restart: bool,
    #[command(flatten)]
    pub(crate) options: api::options::Options,
    #[command(flatten)]
    pub(crate) then: PipelineFollowArgs,
}

pub(super) fn param(text: &str) -> Result<Pair, String> {
    let (name, value) = text.split_once('=').ok_or("write NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}
