//! Arguments and help texts of `fnode submit` and `fnode run`.

use std::path::{Path, PathBuf};

use api::options::Options;
use clap::Args;

pub(crate) const EXAMPLES: &str = "\
The job runs in its own copy of DIR, on the node that fits best. Files that match .fnodeignore (gitignore \
syntax), .git, virtual environments and caches are not copied. If DIR has a requirements.txt, pyproject.toml, \
setup.py or environment.yml, the job gets a Python environment, which each node builds only once.

EXAMPLES:
  fnode submit -- python train.py --epochs 10
  fnode submit --gpus 1 --memory 16GiB --follow ~/mnist -- python train.py
  fnode submit --nodes 2 --gpus 4 --shared-directory -- torchrun train.py
  fnode submit --follow --sbatch train.sh --epochs 10
  fnode submit --cache --files prepare.py --dataset images -- python prepare.py
  fnode submit --image pytorch/pytorch --gpus 1 -- python train.py
  fnode submit --checkpoint outputs --timeout 3d --signal USR1@10m -- python train.py
  fnode submit --array 1-100 --name sweep -- sh -c 'python train.py --seed $FNODE_ARRAY_INDEX'
  fnode submit --no-bundle --wait --propagate -- nvidia-smi";

pub(crate) const RUN_EXAMPLES: &str = "\
    The job runs in a copy of DIR, and starts where you stand in it. Afterwards DIR has its new, changed and removed files. \
    A file that you have changed meanwhile stays, and the job's version goes beside it. The exit code is that of the job.

Ctrl-C stops the job. If the terminal goes away, the job continues, and fnode job get --to . brings its files later.

EXAMPLES:
  fnode run --gpus 1 -- python train.py --epochs 10
  fnode run ../.. -- python train.py           from a subdirectory of the project
  fnode run --git -- dvc repro
  fnode run --checkpoint runs --resume-args=--resume -- python train.py";

/// `fnode run` always follows its job.
pub(super) fn for_run(arg: clap::Arg) -> clap::Arg {
    let is_hidden = arg.is_hide_set() || ["follow", "wait", "propagate"].contains(&arg.get_id().as_str());
    arg.hide(is_hidden)
}

#[derive(Debug, Default, Args)]
pub(crate) struct SubmitArgs {
    /// Directory in which the job runs. The job gets its own copy [default: .]
    #[arg(value_name = "DIR", conflicts_with = "--no-bundle")]
    pub(crate) dir: Option<PathBuf>,
    /// Program and arguments
    #[arg(value_name = "COMMAND", last = true, required_unless_present_any = ["--image", "sbatch"], num_args = 1.., allow_hyphen_values = true)]
    pub(crate) command: Vec<String>,
    /// Run this batch script of Slurm in DIR, as its #SBATCH lines say. All later words are its arguments
    #[arg(long, value_name = "SCRIPT", num_args = 1.., allow_hyphen_values = true,
          conflicts_with = "command")]
    pub(crate) sbatch: Vec<String>,
    /// Submit nothing. Say whether --cache would reuse a job, or which options the headers of --sbatch mean
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Run without the cache, although the project's fnode.toml turns it on
    #[arg(long, conflicts_with = "--cache")]
    pub(crate) no_cache: bool,
    /// The command is `fnode run`.
    #[arg(skip)]
    pub(crate) is_run: bool,

    #[command(flatten)]
    pub(crate) options: Options,
    /// Print the output until the job ends. Ctrl-C does not stop the job
    #[arg(long, short)]
    pub(crate) follow: bool,
    /// Wait until the job ends. The exit code is 1 if it failed
    #[arg(long, short)]
    pub(crate) wait: bool,
    /// Wait, and exit with the exit code of the job
    #[arg(long)]
    pub(crate) propagate: bool,
}

impl SubmitArgs {
    pub(crate) fn dir(&self) -> &Path {
        self.dir.as_deref().unwrap_or(Path::new("."))
    }

    /// The directory to send. `None` with `--no-bundle`.
    pub(crate) fn files(&self) -> Option<&Path> {
        self.options.value("no-bundle").is_none().then(|| self.dir())
    }
}
