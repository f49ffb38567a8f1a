//! Checks of Python interpreters and of the tools that build environments.

use std::env;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use super::{CheckResult, Context};
use exec::inventory::command;
use exec::inventory::python::{PythonSearch, Pythons};

/// A little less than the limit of a check. Importing two modules takes about 50 ms.
const ASK_LIMIT: Duration = Duration::from_millis(1_800);

pub(super) fn interpreters(_: &Context) -> CheckResult {
    let pythons = Pythons::find(&PythonSearch::of_this_process(None));
    let versions: Vec<String> = pythons.versions().into_iter().collect();
    match pythons.get("") {
        Some(default) => CheckResult::ok(format!("{}; python3 is {}", versions.join(", "), default.path.display())),
        None => CheckResult::warn("there is no Python 3, so Python jobs cannot run", "apt-get install python3"),
    }
}

pub(super) fn venv(_: &Context) -> CheckResult {
    let pythons = Pythons::find(&PythonSearch::of_this_process(None));
    let Some(python) = pythons.get("") else { return CheckResult::skipped("there is no Python 3") };
    let mut ask = Command::new(&python.path);
    ask.args(["-I", "-c", "import ensurepip, venv"]);
    match command::run(&mut ask, ASK_LIMIT).ok().map(|finished| finished.status) {
        Some(Some(status)) if status.success() => {
            CheckResult::ok(format!("{} can create virtual environments", python.path.display()))
        }
        Some(None) => CheckResult::warn(
            format!("{} takes more than {} ms to start", python.path.display(), ASK_LIMIT.as_millis()),
            "check the load and the disk of this machine",
        ),
        _ if find_uv().is_some() => CheckResult::ok(format!(
            "{} has no venv module, but uv can create virtual environments",
            python.path.display()
        )),
        _ => CheckResult::warn(
            format!(
                "{} cannot create virtual environments, so jobs with requirements fail on this node",
                python.path.display()
            ),
            "apt-get install python3-venv, or install uv",
        ),
    }
}

pub(super) fn uv(_: &Context) -> CheckResult {
    match find_uv() {
        Some(uv) => CheckResult::ok(uv.display().to_string()),
        None => {
            CheckResult::skipped("not in PATH; environments are built with venv and pip, which is several times slower")
        }
    }
}

fn find_uv() -> Option<PathBuf> {
    command::on_path(&env::var_os("PATH")?, "uv")
}
