//! Finds the version of the Python that the command of a job names. The node may have more rights than the job, so it
//! executes only programs of its own `PATH`. Of other interpreters it reads the names and the headers.

use std::path::{Path, PathBuf};

use exec::environment::installation::{Installation, version_in_name};
use exec::inventory::PYTHON_CACHE_FILE;
use exec::inventory::command::{is_open_to_all, on_path};
use exec::inventory::python::full_version;
use proto::cluster::environments::minor_version;

use crate::jobs::attempt::layout::{start_dir, work_dir};
use crate::jobs::{Jobs, LocalAttempt};

/// The program of the job, if it is a Python of this machine.
pub(crate) fn named(run: &LocalAttempt) -> Option<&str> {
    let spec = &run.spec;
    let program = spec.command.get(if api::job::session::is_shell(&spec.command) { 3 } else { 0 })?;
    let is_here = spec.image.is_none() && spec.external_process.is_none();
    (is_here && version_in_name(Path::new(program)).is_some()).then_some(program.as_str())
}

/// The version of `program`. `provided` is that of the Python that the node has put first on the job's `PATH`, if any.
/// Blocks.
pub(crate) fn version(jobs: &Jobs, run: &LocalAttempt, program: &str, provided: &str) -> Option<String> {
    let own_path = run.spec.env.get("PATH");
    let is_usual = |version: &str| ["", "3", minor_version(provided)].contains(&version);
    if !provided.is_empty() && own_path.is_none() && program.strip_prefix("python").is_some_and(is_usual) {
        return Some(provided.to_owned());
    }
    let node_path = &jobs.programs.variables["PATH"];
    let node_dirs: Vec<PathBuf> = std::env::split_paths(node_path).filter(|dir| dir.is_absolute()).collect();
    let found = if program.contains('/') {
        start_dir(&run.spec, &work_dir(&run.context.home, run)).join(program)
    } else {
        let closed: &[PathBuf] = if jobs.accounts.is_other(&run.spec.user) { &node_dirs } else { &[] };
        find(program, own_path.unwrap_or(node_path), closed)?
    };
    version_of(&found, &node_dirs, &run.context.home.dir().join(PYTHON_CACHE_FILE))
}

/// With three numbers, if they can be found. Blocks.
pub(crate) fn version_in(jobs: &Jobs, installation: &Installation) -> String {
    let node_dirs =
        Vec::from_iter(std::env::split_paths(&jobs.programs.variables["PATH"]).filter(|dir| dir.is_absolute()));
    let full = version_of(&installation.interpreter, &node_dirs, &jobs.context.home.dir().join(PYTHON_CACHE_FILE));
    full.unwrap_or_else(|| installation.version.clone())
}

/// In the directories `closed`, the job can execute only what all accounts can. Without `python`, it gets `python3`.
fn find(program: &str, path: &str, closed: &[PathBuf]) -> Option<PathBuf> {
    for dir in std::env::split_paths(path) {
        // Only the job sees what such a directory has.
        if dir.is_relative() || dir.starts_with(exec::place::ROOT) {
            return None;
        }
        let found = on_path(dir.as_os_str(), program).filter(|it| !closed.contains(&dir) || is_open_to_all(it));
        if found.is_some() {
            return found;
        }
    }
    if program == "python" { find("python3", path, closed) } else { None }
}

fn version_of(found: &Path, node_dirs: &[PathBuf], cache: &Path) -> Option<String> {
    let real = found.canonicalize().ok()?;
    // The shims of pyenv, asdf and mise choose by the directory and the variables of the job.
    if found.parent()?.ends_with("shims") || real.parent()?.ends_with("shims") {
        return None;
    }
    let is_of_node = |program: &Path| {
        version_in_name(program).is_some() && node_dirs.iter().any(|dir| program.parent() == Some(dir.as_path()))
    };
    if is_of_node(found) {
        return full_version(found, Some(cache));
    }
    if is_of_node(&real) {
        return full_version(&real, Some(cache));
    }
    let name = version_in_name(&real).filter(|name| name.contains('.'))?;
    let header = real.parent()?.parent()?.join(format!("include/python{name}/patchlevel.h"));
    let minor = name.trim_end_matches('t');
    let full = job_files::read(&header).ok().and_then(|bytes| version_in_header(&String::from_utf8_lossy(&bytes)));
    Some(full.filter(|full| minor_version(full) == minor).unwrap_or_else(|| minor.to_owned()))
}

fn version_in_header(text: &str) -> Option<String> {
    let line = text.lines().find(|line| line.split_whitespace().take(2).eq(["#define", "PY_VERSION"]))?;
    line.split('"').nth(1).filter(|version| version.len() <= 20).map(str::to_owned)
}
