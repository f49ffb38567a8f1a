//! `fnode batch`, the internal command that gives a batch script what it expects of Slurm.
//!
//! `keeper.rs` is the main process on each node. It runs the script on the first one, and starts tasks (`tasks.rs`) for
//! `srun.rs`, which reaches it through `link.rs`.

mod files;
mod keeper;
mod link;
mod placement;
mod provided;
mod scontrol;
mod srun;
mod step_plan;
mod tasks;
mod variables;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{ExitCode, ExitStatus};

use cli::output::say;
use client::submit::sbatch::translation::{DIRECTORY_VARIABLE, IMAGE_VARIABLE, SIGNAL_VARIABLE};

/// Commands of Slurm that a job cannot use, and what replaces them. A real Slurm on the node must not get our job's id.
const MISSING: [(&str, &str); 6] = [
    ("sbatch", "use \"$FNODE_BIN\" submit --sbatch"),
    ("scancel", "use \"$FNODE_BIN\" stop \"$FNODE_JOB_ID\""),
    ("squeue", "use \"$FNODE_BIN\" jobs"),
    ("sacct", "use \"$FNODE_BIN\" job show \"$FNODE_JOB_ID\""),
    ("sstat", "use \"$FNODE_BIN\" job show \"$FNODE_JOB_ID\""),
    ("sbcast", "use srun --ntasks-per-node=1 sh -c 'cat > TARGET' < SOURCE"),
];

type VariableMap = BTreeMap<String, String>;

/// `args` are the arguments after `fnode batch`.
#[must_use]
pub fn main(args: impl Iterator<Item = OsString>) -> ExitCode {
    let args: Vec<String> = args.map(|arg| arg.to_string_lossy().into_owned()).collect();
    let (name, words) = args.split_first().map_or(("", &[][..]), |(name, words)| (name.as_str(), words));
    let run = async {
        match name {
            "run" => keeper::run(words).await,
            "relay" => link::relay().await,
            "srun" => srun::run(words).await,
            "scontrol" => scontrol::run(words).await,
            "module" | "ml" => provided::module(words).await,
            "activate" => provided::environment(words).await,
            _ => Err(match MISSING.iter().find(|missing| missing.0 == name) {
                Some((_, remedy)) => format!("a job of fnode has no such command; {remedy}"),
                None => "this command is internal; use fnode submit --sbatch".to_owned(),
            }),
        }
    };
    let result = cli::small_runtime().map_err(|error| error.to_string()).and_then(|runtime| {
        let result = runtime.block_on(run);
        runtime.shutdown_background();
        result
    });
    ExitCode::from(result.unwrap_or_else(|line| {
        say(&format!("{}: {line}", if matches!(name, "" | "run" | "relay") { "fnode" } else { name }));
        1
    }))
}

/// The variables of this process that are text.
fn own_variables() -> VariableMap {
    std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok())).collect()
}

/// Empty if the variable is not set.
fn text<'a>(variables: &'a VariableMap, name: &str) -> &'a str {
    variables.get(name).map_or("", String::as_str)
}

fn number(variables: &VariableMap, name: &str) -> Option<u64> {
    text(variables, name).parse().ok()
}

/// The exit code that a shell would report.
fn exit_code(status: ExitStatus) -> u8 {
    u8::try_from(status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0))).unwrap_or(u8::MAX)
}
