//! Arguments and help texts of `fnode submit` and `fnode run`.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use api::options::{JobOption, Options};
use clap::Args;
use client::directory::top::SentDirectory;
use client::error::ClientError;

pub(crate) const EXAMPLES: &str = "\
The job runs in its own copy of DIR, on the node that fits best. Without DIR, it gets your whole git repository, and \
starts where you stand. Files that match .fnodeignore (gitignore \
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
  fnode submit --quiet -- python train.py      print only the id
  fnode submit --no-bundle --wait --propagate --gpus 1 -- nvidia-smi";

pub(crate) const RUN_EXAMPLES: &str = "\
    The job runs in a copy of DIR or of your git repository, and starts where you stand in it. Afterwards you have its new, \
    changed and removed files. A file that you have changed meanwhile stays, and the job's version goes beside it. The job \
    gets a redirected standard input, and its exit code becomes that of this command.

The first word that is neither an option nor a directory begins the command. You can also write -- before it.

Ctrl-C stops the job. If the terminal goes away, the job continues, and fnode job get --to . brings its files later.

EXAMPLES:
  fnode run --gpus 1 python train.py --epochs 10
  fnode run python predict.py < in.jsonl > out.jsonl
  fnode run -it python train.py                for breakpoint()
  fnode run . -- python train.py               send only this folder of the repository
  fnode run --git -- dvc repro
  fnode run --checkpoint runs --resume-args=--resume -- python train.py";

/// `fnode run` always follows its job.
pub(super) fn for_run(arg: clap::Arg) -> clap::Arg {
    let is_hidden = arg.is_hide_set() || ["follow", "wait", "propagate", "quiet"].contains(&arg.get_id().as_str());
    arg.hide(is_hidden)
}

#[derive(Debug, Default, Args)]
pub struct SubmitArgs {
    /// Directory in which the job runs. The job gets its own copy [default: the top of the git repository, else .]
    #[arg(value_name = "DIR", conflicts_with = "--no-bundle")]
    pub dir: Option<PathBuf>,
    /// Program and arguments
    #[arg(value_name = "COMMAND", last = true, required_unless_present_any = ["--image", "sbatch"], num_args = 1.., allow_hyphen_values = true)]
    pub command: Vec<String>,
    /// Run this batch script of Slurm in DIR, as its #SBATCH lines say. All later words are its arguments
    #[arg(long, value_name = "SCRIPT", num_args = 1.., allow_hyphen_values = true,
          conflicts_with = "command")]
    pub sbatch: Vec<String>,
    /// Submit nothing. Say whether --cache would reuse a job, or which options the headers of --sbatch mean
    #[arg(long)]
    pub dry_run: bool,
    /// Run without the cache, although the project's fnode.toml turns it on
    #[arg(long, conflicts_with = "--cache")]
    pub no_cache: bool,

    #[command(flatten)]
    pub options: Options,
    /// Print the output until the job ends. Ctrl-C does not stop the job
    #[arg(long, short)]
    pub follow: bool,
    /// Wait until the job ends. The exit code is 1 if it failed
    #[arg(long, short)]
    pub wait: bool,
    /// Wait, and exit with the exit code of the job
    #[arg(long)]
    pub propagate: bool,
    /// Print only the id of the job
    #[arg(long, short, conflicts_with_all = ["follow", "dry_run"])]
    pub quiet: bool,
    /// Whether the files of the job come back.
    #[arg(skip)]
    pub is_run: bool,
    /// Where the user stands, if that is not the working directory. It counts only without `dir`.
    #[arg(skip)]
    pub here: Option<PathBuf>,
    /// What a laptop has found. The node that reads its arguments cannot see its repository.
    #[arg(skip)]
    pub found: Option<SentDirectory>,
}

#[derive(Debug, Args)]
pub struct RunArgs {
    #[command(flatten)]
    pub job: SubmitArgs,
    /// Pass standard input while the job runs. The job then ends with this command
    #[arg(long, short, conflicts_with_all = ["sbatch", "dry_run"])]
    pub interactive: bool,
    /// Give the job a terminal, as debuggers need. This includes --interactive
    #[arg(long, short, conflicts_with_all = ["sbatch", "dry_run"])]
    pub tty: bool,
}

/// Adds the `--` that the arguments of `fnode run` may lack before their command.
pub fn separate_command(words: &mut Vec<OsString>, is_directory: &dyn Fn(&str) -> bool) {
    let mut has_directory = false;
    let mut at = 0;
    while let Some(word) = words.get(at).map(|word| word.to_string_lossy().into_owned()) {
        if word == "--" || word.starts_with("--sbatch") {
            return;
        }
        if word.starts_with('-') {
            at += 1 + usize::from(takes_value(&word));
        } else if !has_directory && (is_directory(&word) || leads_to_separator(&words[at + 1..])) {
            has_directory = true;
            at += 1;
        } else {
            return words.insert(at, "--".into());
        }
    }
}

fn takes_value(word: &str) -> bool {
    word == "--home" || word.strip_prefix("--").and_then(JobOption::named).is_some_and(|option| !option.is_flag())
}

/// Whether only options come before a `--` or a batch script. The word before them is then meant as a directory.
fn leads_to_separator(words: &[OsString]) -> bool {
    let mut words = words.iter().map(|word| word.to_string_lossy());
    while let Some(word) = words.next().filter(|word| word.starts_with('-')) {
        if word == "--" || word.starts_with("--sbatch") {
            return true;
        }
        if takes_value(&word) {
            words.next();
        }
    }
    false
}

impl SubmitArgs {
    /// The directory in which the paths of the arguments begin.
    pub fn dir(&self) -> &Path {
        self.dir.as_deref().or(self.here.as_deref()).unwrap_or(Path::new("."))
    }

    /// The same, or `None` with `--no-bundle`.
    pub fn files(&self) -> Option<&Path> {
        self.options.value("no-bundle").is_none().then(|| self.dir())
    }

    /// The directory to send. `None` with `--no-bundle`.
    pub fn sent_directory(&self) -> Result<Option<SentDirectory>, ClientError> {
        if self.found.is_some() {
            return Ok(self.found.clone());
        }
        self.files().map(|here| SentDirectory::choose(self.dir.as_deref(), here)).transpose()
    }

    /// The top of that directory.
    pub fn top(&self) -> Result<Option<PathBuf>, ClientError> {
        Ok(self.sent_directory()?.map(|sent| sent.top))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_word_that_is_no_directory_begins_the_command() {
        for expected in [
            "^ python train.py --lr 1 --name x",
            "--gpus 1 --cache -it --name=a ^ python -h",
            "src --env A=1 ^ make",
            "src ^ src",
            "^ git log -- file",
            "typo --cpus 1 -- true",
            "--image alpine src",
            "--sbatch job.sh a",
        ] {
            let mut words = Vec::from_iter(expected.split(' ').filter(|word| *word != "^").map(OsString::from));
            separate_command(&mut words, &|word| word == "src");
            let words = Vec::from_iter(words.iter().map(|word| word.to_string_lossy().into_owned()));
            assert_eq!(words.join(" "), expected.replace('^', "--"));
        }
    }
}
