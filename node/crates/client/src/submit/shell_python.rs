//! Describes the Python that the command of a job has by hand. A job that lists no packages gets that one.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use api::job::session::{SHELL_COMMAND, is_shell};
use api::submit::{EnvironmentInfo, EnvironmentRuleOption, Packages, SubmitRequest};
use exec::environment::frozen::is_conda_list;
use exec::environment::installation::{Installation, find_interpreter, version_in_name};
use exec::environment::lists_nothing;
use local::package_files::PackageFiles;
use proto::Manifest;
use proto::private::shell_python::{PythonKind, ShellPython};

use super::package_list;
use crate::error::ClientError;

/// The Python package sets it to `sys.executable`. The kernel of a notebook is often not on the `PATH`.
const CALLER: &str = "FNODE_CALLER_PYTHON";
/// Jobs do not get these variables of a shell, but `conda activate` may have set them.
const OF_ACTIVATION: [&str; 4] = ["LD_LIBRARY_PATH", "CUDA_HOME", "CUDA_PATH", "CONDA_DEFAULT_ENV"];
/// Maximum number and size of the scripts that are searched for the names of programs.
const SCRIPTS_MAX: usize = 32;
const SCRIPT_BYTES_MAX: u64 = 1 << 20;

/// `None` if the command has no Python by hand, or the job wants none. Without `dir`, the job keeps its files. Blocks.
pub(super) fn describe(job: &SubmitRequest, dir: Option<&Path>) -> Option<ShellPython> {
    if job.image.is_some() {
        return None;
    }
    let words = words(job, dir);
    let installation = find(job, &words)?;
    // No activation can replace a Python that the command names by its path.
    let kind =
        if named_interpreter(job).is_some_and(Path::is_absolute) { PythonKind::System } else { installation.kind };
    let is_environment = kind != PythonKind::System;
    let is_named = names_python(job, &words) || (is_environment && has_program(&installation, &words));
    let keeps_files = dir.is_none() && !job.bundle.is_empty();
    let has_list = (is_environment && (is_named || keeps_files)) || job.packages() == Packages::Active;
    let mut distributions = installation.distributions();
    distributions.retain(|_, it| !is_environment || package_list::origin(it).is_none());
    Some(ShellPython {
        interpreter: installation.interpreter.to_str()?.to_owned(),
        kind,
        version: installation.version.clone(),
        stamp: installation.stamp(),
        packages: distributions.into_iter().map(|(name, it)| (name, it.version)).collect(),
        list: has_list.then(|| package_list::of(&installation, dir)),
        is_named,
        variables: activation(&installation),
    })
}

/// The list for `--active-env`. The job gets the version of Python too, unless it has one.
pub(super) fn freeze(job: &mut SubmitRequest, dir: &Path) -> Result<String, ClientError> {
    let Some(ShellPython { list: Some(list), version, .. }) = describe(job, Some(dir)) else {
        return Err(ClientError::usage("--active-env finds no Python 3 on the PATH", "activate an environment"));
    };
    if job.python.is_empty() && !is_conda_list(&list) {
        job.set_python(version);
    }
    Ok(list)
}

/// Like [`super::environment`]. A `setup.py` without dependencies is no list of packages, so an active environment counts
/// instead. Without one, the project is still installed.
pub(super) fn environment(
    files: &Manifest,
    dir: &Path,
    job: &SubmitRequest,
) -> Result<(Option<EnvironmentInfo>, Option<String>), ClientError> {
    let (found, note) = super::environment(files, dir, job)?;
    let is_open = job.packages() == Packages::Automatic
        && job.rule() == EnvironmentRuleOption::Exact
        && job.extras.is_empty()
        && found
            .as_ref()
            .is_some_and(|it| lists_nothing(Path::new(&it.path), &|path| std::fs::read(dir.join(path)).ok()));
    if is_open && describe(job, None).is_some_and(|python| python.kind != PythonKind::System) {
        return Ok((None, None));
    }
    Ok((found, note))
}

/// Refuses a job whose packages only a tool can install that nodes do not run, unless its environment is active.
pub(super) fn check_tool(dir: &Path, files: &Manifest, job: &SubmitRequest) -> Result<(), ClientError> {
    let unread = PackageFiles::of(files).unread(job, &|path| std::fs::read(dir.join(path)).ok());
    let Some(file) = unread else { return Ok(()) };
    match describe(job, Some(dir)) {
        Some(ShellPython { kind: PythonKind::System, is_named: true, .. }) => Err(ClientError::usage(
            format!("nodes cannot install the packages of {file}"),
            "activate the project's environment, so that the job gets it; or give --packages FILE or --no-env",
        )),
        _ => Ok(()),
    }
}

/// The program of the job, if it is a Python.
fn named_interpreter(job: &SubmitRequest) -> Option<&Path> {
    let program = job.command.get(if is_shell(&job.command) { SHELL_COMMAND.len() } else { 0 })?;
    Some(Path::new(program)).filter(|program| version_in_name(program).is_some())
}

fn find(job: &SubmitRequest, words: &BTreeSet<String>) -> Option<Installation> {
    let start = std::env::current_dir().ok()?;
    let path = std::env::var_os("PATH").unwrap_or_default();
    let chosen = std::env::var("PYENV_VERSION").ok().filter(|version| !version.is_empty());
    let on_path = |name: &str| find_interpreter(name, &path, &start, chosen.as_deref());
    let interpreter = match named_interpreter(job).and_then(Path::to_str) {
        Some(program) if program.starts_with('/') => PathBuf::from(program),
        Some(program) if program.contains('/') => return None,
        Some(program) if program.contains('.') => on_path(program)?,
        _ => {
            std::env::var_os(CALLER).map(PathBuf::from).or_else(|| on_path("python3")).or_else(|| on_path("python"))?
        }
    };
    let home = std::env::var_os("HOME").map(PathBuf::from);
    let found = Installation::at(&interpreter, home.as_deref());
    if found.is_some() || !names_python(job, words) {
        return found;
    }
    Installation::at(&started_by(&interpreter)?, home.as_deref())
}

/// Only a shim of asdf or mise knows which Python it starts.
fn started_by(shim: &Path) -> Option<PathBuf> {
    let mut ask = Command::new(shim);
    let output = ask.args(["-I", "-c", "import sys; print(sys.executable)"]).stdin(Stdio::null()).output().ok()?;
    Some(String::from_utf8(output.stdout).ok()?.trim_end().into())
}

fn activation(installation: &Installation) -> BTreeMap<String, String> {
    let prefix = installation.prefix.to_string_lossy();
    let mut variables = BTreeMap::new();
    if installation.kind != PythonKind::System {
        let is_active = std::env::var("CONDA_PREFIX").is_ok_and(|active| active == prefix);
        let set = OF_ACTIVATION.into_iter().filter_map(|name| Some((name.to_owned(), std::env::var(name).ok()?)));
        variables
            .extend(set.filter(|(name, value)| value.contains(&*prefix) || (is_active && name.starts_with("CONDA"))));
    }
    variables
}

/// A guess. If it misses a Python, a node that lacks the environment lets that call fail. So it never changes a result.
fn names_python(job: &SubmitRequest, words: &BTreeSet<String>) -> bool {
    let is_interactive = is_shell(&job.command) && job.command.len() <= SHELL_COMMAND.len() + 1;
    let is_launched = job.command.is_empty() || job.processes.is_some() || job.engine.is_some();
    // A path in a script, as in `#!/usr/bin/python3`, does not lead to the Python of the shell.
    let is_python = |word: &String| !word.contains('/') && version_in_name(Path::new(word)).is_some();
    is_interactive || is_launched || named_interpreter(job).is_some() || words.iter().any(is_python)
}

fn has_program(installation: &Installation, words: &BTreeSet<String>) -> bool {
    let programs = std::fs::read_dir(installation.prefix.join("bin")).into_iter().flatten().flatten();
    let mut names = programs.filter_map(|entry| entry.file_name().into_string().ok());
    names.any(|name| name != "fnode" && words.contains(&name))
}

/// The words of the command, and those of the scripts that it names.
fn words(job: &SubmitRequest, dir: Option<&Path>) -> BTreeSet<String> {
    let start = dir.map(|dir| dir.join(job.chdir.as_deref().unwrap_or_default()));
    let mut texts = vec![job.command.join(" ")];
    let mut words = BTreeSet::new();
    let mut scripts = 0;
    while let Some(text) = texts.pop() {
        let lines = text.lines().filter(|line| line.starts_with("#!") || !line.trim_start().starts_with('#'));
        for word in lines.flat_map(|line| line.split(|it: char| !it.is_alphanumeric() && !"_-./".contains(it))) {
            if words.insert(word.to_owned())
                && scripts < SCRIPTS_MAX
                && let Some(script) = start.as_ref().and_then(|start| script(start, word))
            {
                scripts += 1;
                texts.push(script);
            }
        }
    }
    words
}

/// The text of the script that a word names.
fn script(start: &Path, word: &str) -> Option<String> {
    let path = start.join(if word == "make" { "Makefile" } else { word });
    let found = path.metadata().ok().filter(|_| !word.starts_with('/'))?;
    let text = (found.is_file() && found.len() <= SCRIPT_BYTES_MAX).then(|| std::fs::read_to_string(&path).ok())??;
    (text.starts_with("#!") || word == "make" || word.ends_with("sh")).then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn python_is_found_in_the_command_and_in_the_scripts_that_it_names() {
        let dir = tempfile::tempdir().unwrap();
        let files = [
            ("all.sh", "sh inner.sh"),
            ("inner.sh", "for i in 1 2; do python3.12 a.py; done"),
            ("train.py", "#!/usr/bin/env python3\n"),
            ("plain.sh", "# Needs no python.\necho 1"),
            ("README.md", "Install python."),
        ];
        files.iter().for_each(|(name, text)| std::fs::write(dir.path().join(name), text).unwrap());
        let cases = [("sh all.sh", true), ("./train.py", true), ("sh plain.sh", false), ("wc README.md", false)];
        for (command, expected) in cases {
            let job = SubmitRequest { command: command.split(' ').map(str::to_owned).collect(), ..Default::default() };
            assert_eq!(names_python(&job, &words(&job, Some(dir.path()))), expected, "{command}");
        }
    }
}
