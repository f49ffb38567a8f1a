//! Arguments and help texts of `fnode submit`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::resources::{NodeOptions, ResourceOptions};
use crate::cli::values::{self, Pair};
use api::submit::{EnvironmentRuleOption, OnLostOption, SignalInfo, TriggerOption};

pub(crate) const EXAMPLES: &str = "\
The job runs in its own copy of DIR, on the node that fits best. Files that match .fnodeignore (gitignore
syntax), .git, virtual environments and caches are not copied. If DIR has a requirements.txt, pyproject.toml,
setup.py or environment.yml, the job gets a Python environment, which each node builds only once.

EXAMPLES:
  fnode submit -- python train.py --epochs 10
  fnode submit --gpus 1 --memory 16GiB --follow ~/mnist -- python train.py
  fnode submit --nodes 2 --gpus 4 -- torchrun train.py
  fnode submit --follow --sbatch train.sh --epochs 10
  fnode submit --image pytorch/pytorch --gpus 1 -- python train.py
  fnode submit --checkpoint outputs --timeout 3d --signal USR1@10m -- python train.py
  fnode submit --array 1-100 --name sweep -- sh -c 'python train.py --seed $FNODE_ARRAY_INDEX'
  fnode submit --no-bundle --wait --propagate -- nvidia-smi";

#[derive(Debug, Default, Args)]
pub(crate) struct SubmitArgs {
    /// Directory in which the job runs. The job gets its own copy
    #[arg(value_name = "DIR", default_value = ".")]
    pub(crate) dir: PathBuf,
    /// Program and arguments
    #[arg(value_name = "COMMAND", last = true, required_unless_present_any = ["image", "sbatch"], num_args = 1.., allow_hyphen_values = true)]
    pub(crate) command: Vec<String>,
    /// Run this batch script of Slurm in DIR, as its #SBATCH lines say. All later words are its arguments
    #[arg(long, value_name = "SCRIPT", num_args = 1.., allow_hyphen_values = true,
          conflicts_with_all = ["command", "no_bundle", "processes", "engine"])]
    pub(crate) sbatch: Vec<String>,
    /// Only print the options that the headers of --sbatch mean, and submit nothing
    #[arg(long, requires = "sbatch", conflicts_with = "command")]
    pub(crate) dry_run: bool,

    /// Name of the project [default: in a job its project, else the setting default_project or the name of DIR]
    #[arg(long, value_name = "NAME", value_parser = values::project)]
    pub(crate) project: Option<String>,
    /// Name of the job
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    pub(crate) name: String,

    #[command(flatten)]
    pub(crate) resources: ResourceOptions,
    /// Python version, for example 3.11
    #[arg(long, value_name = "VERSION", value_parser = values::python, help_heading = "Requirements")]
    pub(crate) python: Option<String>,
    /// Label that the node must have; repeatable
    #[arg(long = "label", value_name = "KEY[=VALUE]", value_parser = values::required_label,
          help_heading = "Requirements")]
    pub(crate) labels: Vec<Pair>,
    /// Name or id of a node that may run the job; repeatable
    #[arg(long = "node", value_name = "NODE", help_heading = "Requirements")]
    pub(crate) nodes: Vec<String>,
    /// Path that must exist on the node, for example of a dataset; repeatable
    #[arg(long = "data", value_name = "PATH", help_heading = "Requirements")]
    pub(crate) data: Vec<String>,
    #[command(flatten)]
    pub(crate) several: NodeOptions,
    #[command(flatten)]
    pub(crate) beyond: super::resources::OutsideOptions,

    /// Run in a container of this image, for example python:3.12. Without a command, the image's command runs
    #[arg(long, value_name = "IMAGE", value_parser = super::image_name, conflicts_with_all = ["python", "active_env"],
          help_heading = "Environment and files")]
    pub(crate) image: Option<String>,
    /// Run the command instead of the entry point of the image. By default, it is passed to the entry point
    #[arg(long, requires = "image", help_heading = "Environment and files")]
    pub(crate) no_entrypoint: bool,
    /// Dataset that the job finds in datasets/NAME or at PATH, for example images@v3; repeatable
    #[arg(long = "dataset", value_name = "[PATH=]REFERENCE[:PATTERN]", value_parser = super::dataset_input,
          help_heading = "Environment and files")]
    pub(crate) datasets: Vec<api::version::InputRequest>,
    /// Model that the job finds in models/NAME or at PATH, for example digits@champion; repeatable
    #[arg(long = "model", value_name = "[PATH=]REFERENCE[:PATTERN]", value_parser = super::model_input,
          help_heading = "Environment and files")]
    pub(crate) models: Vec<api::version::InputRequest>,
    /// Environment variable for the job; KEY alone passes your own value; repeatable
    #[arg(long = "env", value_name = "KEY[=VALUE]", value_parser = values::variable,
          help_heading = "Environment and files")]
    pub(crate) env: Vec<Pair>,
    /// Secret that the job receives as an environment variable (see fnode secret set); repeatable
    #[arg(long = "secret", value_name = "NAME", value_parser = values::secret_name,
          help_heading = "Environment and files")]
    pub(crate) secrets: Vec<String>,
    /// Parameters for the job: a JSON file, or JSON text. The job can read them from a file
    #[arg(long, value_name = "FILE|JSON", help_heading = "Environment and files")]
    pub(crate) params: Option<String>,
    /// Run in an empty directory and send no files
    #[arg(long, conflicts_with = "dir", help_heading = "Environment and files")]
    pub(crate) no_bundle: bool,
    /// Use the Python of the node, even if DIR has a requirements.txt, uv.lock or pyproject.toml
    #[arg(long, help_heading = "Environment and files")]
    pub(crate) no_env: bool,
    /// The file in DIR that lists the packages, if it has several or another name
    #[arg(long, value_name = "FILE", conflicts_with_all = ["no_env", "no_bundle", "active_env"], help_heading = "Environment and files")]
    pub(crate) packages: Option<String>,
    /// Install the packages of your active Python environment for the job, in the same versions
    #[arg(long, conflicts_with_all = ["no_env", "no_bundle"], help_heading = "Environment and files")]
    pub(crate) active_env: bool,
    /// exact: the job only gets its own packages; lenient: it also gets those of the node, and starts even if its own
    /// cannot be installed
    #[arg(
        long,
        value_name = "RULE",
        value_enum,
        hide_possible_values = true,
        default_value = "exact",
        help_heading = "Environment and files"
    )]
    pub(crate) environment: EnvironmentRuleOption,
    /// Do not store standard output and standard error
    #[arg(long, help_heading = "Environment and files")]
    pub(crate) no_capture: bool,
    /// Do not store the files that the job creates or changes
    #[arg(long, help_heading = "Environment and files")]
    pub(crate) no_outputs: bool,
    /// Start a Python job from a process that has already imported its packages
    #[arg(long, help_heading = "Environment and files")]
    pub(crate) warm: bool,
    /// Archive the files of the job in this object store, not in the node's store: s3://BUCKET/PREFIX, gs://…, az://…
    /// or file:///DIRECTORY
    #[arg(long, value_name = "PLACE", value_parser = values::end_point, help_heading = "Environment and files")]
    pub(crate) archive: Option<String>,
    /// Share the cached results of the job through this object store, not through the node's store
    #[arg(long, value_name = "PLACE", value_parser = values::end_point, help_heading = "Environment and files")]
    pub(crate) cache_store: Option<String>,

    /// Submit one job for each index: 1-1000 or 1,5,7-9. Each job finds its index in FNODE_ARRAY_INDEX. With
    /// 1-1000%4, at most 4 run at a time
    #[arg(long, value_name = "INDICES", value_parser = values::array, allow_hyphen_values = true,
          help_heading = "Scheduling")]
    pub(crate) array: Option<String>,
    /// Stop the job if it runs longer than this, for example 2h. The time starts again with each retry
    #[arg(long, value_name = "DURATION", value_parser = values::duration, allow_hyphen_values = true,
          help_heading = "Scheduling")]
    pub(crate) timeout: Option<Duration>,
    /// Number of times to retry a failed job
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=1000),
          allow_negative_numbers = true, help_heading = "Scheduling")]
    pub(crate) retries: u32,
    /// What to do if the node of the job is lost: rerun or fail
    #[arg(long, value_name = "WHAT", default_value = "rerun", value_parser = parse_on_lost,
          help_heading = "Scheduling")]
    pub(crate) on_lost: OnLostOption,
    /// Jobs with a higher priority run first. This only affects your jobs of the same project
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(i32).range(-1_000_000..=1_000_000),
          allow_negative_numbers = true, help_heading = "Scheduling")]
    pub(crate) priority: i32,
    /// Use only what is idle, also beyond your quota. The job saves and gives way to others without using a retry
    #[arg(long, help_heading = "Scheduling")]
    pub(crate) preemptible: bool,
    /// Start after another job; repeatable. TRIGGER is all_succeeded (default), all_failed, all_done, one_succeeded,
    /// one_failed or one_done
    #[arg(long = "after", value_name = "JOB[:TRIGGER]", value_parser = values::after, help_heading = "Scheduling")]
    pub(crate) after: Vec<(String, TriggerOption)>,

    /// Directory of the project in which the job saves, for example outputs. It is copied to a second node after each
    /// save, and restored if the job runs again [default: $FNODE_CHECKPOINT_DIR]
    #[arg(long, value_name = "DIR", help_heading = "Saving work")]
    pub(crate) checkpoint: Option<String>,
    /// Time to save between SIGTERM and SIGKILL when the job is stopped, moved or timed out [default: 10s]
    #[arg(long, value_name = "DURATION", value_parser = values::duration, allow_hyphen_values = true,
          help_heading = "Saving work")]
    pub(crate) grace: Option<Duration>,
    /// Send a signal before the timeout, for example USR1@10m. A job that has got it never counts as completed
    #[arg(long, value_name = "SIGNAL@DURATION", value_parser = parse_signal, help_heading = "Saving work")]
    pub(crate) signal: Option<SignalInfo>,

    /// Print the output until the job ends. Ctrl-C does not stop the job
    #[arg(long, short, help_heading = "After the submission")]
    pub(crate) follow: bool,
    /// Wait until the job ends. The exit code is 1 if it failed
    #[arg(long, short, help_heading = "After the submission")]
    pub(crate) wait: bool,
    /// Wait, and exit with the exit code of the job
    #[arg(long, help_heading = "After the submission")]
    pub(crate) propagate: bool,
}

/// Slurm's prefix `B:` for batch scripts is accepted, and its default of one minute is used.
fn parse_signal(text: &str) -> Result<SignalInfo, String> {
    let text = text.trim().trim_start_matches("B:");
    let (name, before) = text.split_once('@').unwrap_or((text, "1m"));
    Ok(SignalInfo { name: name.to_owned(), before_s: values::duration(before)?.as_secs().max(1) })
}

fn parse_on_lost(text: &str) -> Result<OnLostOption, String> {
    match text {
        "rerun" => Ok(OnLostOption::Rerun),
        "fail" => Ok(OnLostOption::Fail),
        _ => Err("write rerun or fail".to_owned()),
    }
}
