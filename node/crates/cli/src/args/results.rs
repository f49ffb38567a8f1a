//! The arguments of `fnode results` and `fnode retract`.

use std::path::PathBuf;

use clap::Args;

pub(crate) const RESULTS_EXAMPLES: &str = "\
Runs have one configuration if their command, parameters, used files, data, variables and packages are equal, apart
from the seed. Each computation counts once, and only if it has completed.

EXAMPLES:
  fnode results
  fnode results val_acc min:val_loss --where 'param:lr < 0.01'
  fnode results test_acc --at max:val_acc --format latex
  fnode results --over fold --over file:train.py";

pub(crate) const RETRACT_EXAMPLES: &str = "\
It finds the jobs that have used the faulty thing, and those that have used their results. Retracted jobs stay visible,
but are in no mean, are never the best trial, and are not reused.

EXAMPLES:
  fnode retract prepare.py --containing 'split = 0.99' --why 'the test set is in the training data'
  fnode retract --dataset images@v2 --why 'wrong labels'
  fnode retract --rerun
  fnode retract --undo --why 'wrong labels'";

#[derive(Debug, Args)]
pub struct ResultsArgs {
    /// Metrics, such as loss or min:loss [default: all, apart from speeds and counters]
    #[arg(value_name = "METRIC")]
    pub(crate) metrics: Vec<String>,
    /// Only experiments that match a condition, as in fnode jobs
    #[arg(long = "where", value_name = "FILTER")]
    pub(crate) condition: Option<String>,
    /// Take each metric at the step where another one has its extreme, as in max:val_acc
    #[arg(long, value_name = "min:NAME|max:NAME")]
    pub(crate) at: Option<String>,
    /// Average over a setting as over a seed. * stands for any text; repeatable
    #[arg(long, value_name = "SETTING")]
    pub(crate) over: Vec<String>,
    /// Form of the table
    #[arg(long, value_name = "FORMAT", value_enum, default_value = "table")]
    pub(crate) format: ResultsFormat,
    #[command(flatten)]
    pub(crate) of: super::ListFilter,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum ResultsFormat {
    Table,
    Csv,
    Json,
    Markdown,
    Latex,
}

#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("fault").required(true).args(["file", "job", "dataset", "undo", "rerun"]))]
pub struct RetractArgs {
    /// A faulty file, as it is now
    #[arg(value_name = "FILE")]
    pub(crate) file: Option<PathBuf>,
    /// Take every version of FILE that contains this text, and not the present one
    #[arg(long, value_name = "TEXT", requires = "file", allow_hyphen_values = true,
          value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) containing: Option<String>,
    /// A faulty job, array or sweep
    #[arg(long, value_name = "JOB")]
    pub(crate) job: Option<String>,
    /// A faulty version of a dataset
    #[arg(long, value_name = "NAME@VERSION")]
    pub(crate) dataset: Option<String>,
    /// The reason, which the jobs show. With --undo or --rerun, it selects the jobs. Without it, nothing is retracted
    #[arg(long, value_name = "TEXT", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) why: Option<String>,
    /// Let the jobs that were retracted for this reason count again
    #[arg(long, requires = "why")]
    pub(crate) undo: bool,
    /// Run your retracted jobs of this project again, in their order, with the files of this directory
    #[arg(long)]
    pub(crate) rerun: bool,
    /// Look for the fault only in this project. It is followed into all [default: all]
    #[arg(long, value_name = "NAME", value_parser = crate::values::project)]
    pub(crate) project: Option<String>,
    /// Do not ask
    #[arg(long, short)]
    pub(crate) yes: bool,
}
