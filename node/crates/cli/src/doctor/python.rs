//! Checks of Python interpreters and of the tools that build environments.

use std::env;
use std::ffi::OsString;
use std::process::Command;
use std::time::Duration;

use super::{CheckResult, Context};
use exec::environment::{find_conda, find_conda_with};
use exec::inventory::command;
use exec::inventory::python::{PythonSearch, Pythons};

/// A little less than the limit of a check. Importing two modules takes about 50 ms.
const ASK_LIMIT: Duration = Duration::from_millis(1_800);

pub(super) fn interpreters(context: &Context) -> CheckResult {
    let pythons = Pythons::find(&search(context));
    let versions: Vec<String> = pythons.versions().into_iter().collect();
    match pythons.get("") {
        Some(default) => CheckResult::ok(format!("{}; python3 is {}", versions.join(", "), default.path.display())),
        None => CheckResult::warn("there is no Python 3, so Python jobs cannot run", "apt-get install python3"),
    }
}

pub(super) fn venv(context: &Context) -> CheckResult {
    let pythons = Pythons::find(&search(context));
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
        _ if command::on_path(&search(context).path, "uv").is_some() => CheckResult::ok(format!(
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

pub(super) fn uv(context: &Context) -> CheckResult {
    let own = env::var_os("PATH").and_then(|path| command::on_path(&path, "uv"));
    match command::on_path(&search(context).path, "uv") {
        Some(uv) => CheckResult::ok(uv.display().to_string()),
        None if let Some(uv) = own => CheckResult::warn(
            format!("{} is not on the PATH of the running node", uv.display()),
            "restart the node from this shell, or repeat fnode node add",
        ),
        None => {
            CheckResult::skipped("not in PATH; environments are built with venv and pip, which is several times slower")
        }
    }
}

pub(super) fn conda(context: &Context) -> CheckResult {
    match find_conda_with(|name| variable_of_node(context, name)) {
        Some(conda) => CheckResult::ok(conda.display().to_string()),
        None if let Some(conda) = find_conda() => CheckResult::warn(
            format!("{} is not on the PATH of the running node", conda.display()),
            "restart the node from this shell, or repeat fnode node add",
        ),
        None => CheckResult::skipped(
            "no micromamba, mamba or conda in PATH; jobs with an environment.yml need another node",
        ),
    }
}

/// Where the running node looks for programs.
fn search(context: &Context) -> PythonSearch {
    PythonSearch::of_variables(|name| variable_of_node(context, name), None)
}

/// Without a running node, or if it has another user, this process stands for it.
fn variable_of_node(context: &Context, name: &str) -> Option<OsString> {
    match context.daemon_pid.map(job_files::processes::ProcessVariables::read) {
        Some(Ok(variables)) => variables.get(name),
        _ => env::var_os(name),
    }
}
