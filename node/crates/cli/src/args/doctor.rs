//! Arguments and help texts of `fnode doctor`.

use std::path::PathBuf;

use api::options::{Options, entrances};
use clap::{Arg, Args};

pub(crate) const EXAMPLES: &str = "\
The exit code is 1 if something does not work.

EXAMPLES:
  fnode doctor                            this machine, with a remedy for each problem
  fnode doctor --json
  fnode doctor --cluster ~/mnist          all nodes, with the torch of this project
  fnode doctor --cluster --active-env --node alpha --node beta
  fnode doctor --cluster --image pytorch/pytorch";

/// The options of jobs that the checks take.
const OPTIONS: &str =
    "project node python image no-entrypoint env secret no-env packages extra build-env active-env priority timeout";

#[derive(Debug, Args)]
#[command(args = job_arguments())]
pub struct DoctorArgs {
    /// Run short jobs on the nodes instead, which try each GPU, checkpoints, the links and torch.distributed
    #[arg(long)]
    pub(crate) cluster: bool,
    /// Project whose Python environment these jobs get [default: the Python of each node]
    #[arg(value_name = "DIR", requires = "cluster")]
    pub(crate) dir: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) options: Options,
}

fn job_arguments() -> impl Iterator<Item = Arg> {
    crate::options::arguments(&entrances::SUBMIT).filter_map(|arg| {
        let arg = match OPTIONS.split(' ').find(|name| arg.get_long() == Some(name))? {
            "project" => arg.help("Project of the jobs [default: the project of this directory]"),
            "node" => arg.help("Name or id of a node to check; repeatable [default: all]"),
            "timeout" => arg.help("Maximum duration of a check, with the installation of its packages [default: 15m]"),
            _ => arg,
        };
        Some(arg.requires("cluster").help_heading("With --cluster"))
    })
}
