//! Gives an attempt its Python and its packages.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::sync::Arc;

use exec::environment::installation::Installation;
use exec::environment::{BuildSecrets, Environment, PROJECT_VARIABLE};
use proto::model::job::StartFailure;
use proto::private::shell_python::{PythonKind, ShellPython};
use proto::text::shell::quote;

use super::JobVariables;
use crate::error::system;
use crate::jobs::attempt::layout::{attempt_dir, checkpoint_dir, work_dir};
use crate::jobs::environments::active::{self, PythonSource};
use crate::jobs::environments::{first, recent};
use crate::jobs::results::runtime_info;
use crate::jobs::{Jobs, LocalAttempt, environments};

/// For `_fnode_packages.py`. A server for warm starts gets no variables that begin with `FNODE_`.
const CONFLICTS_VARIABLE: &str = "_FNODE_OTHER_VERSIONS";

/// Finds or builds the environment, and records what it has. `python` is that of the job's shell.
pub(crate) async fn python(
    jobs: &Arc<Jobs>,
    run: &LocalAttempt,
    secrets: BuildSecrets,
    python: Option<&ShellPython>,
) -> Result<JobVariables, StartFailure> {
    let work = work_dir(&run.context.home, run);
    let python = python.filter(|python| active::applies(&run.spec, python));
    let source = active::source(jobs, run, python);
    let environment = build(jobs, run, &source, secrets, python).await?;
    // The user of a workspace edits the files that are saved.
    let is_workspace = proto::workspace::WorkspaceOrigin::of(&run.spec).is_some();
    let project = if is_workspace { checkpoint_dir(&run.context.home, run) } else { work };
    let mut env = match &environment {
        Some(built) => variables_of(jobs, run, built, &project).map_err(|error| system(&error))?,
        None => variables_without_build(jobs, run, &source, python)?,
    };
    environments::gpu_fit::note_unchecked(run);
    environments::uv::add_indexes(jobs, run, &project, &mut env);
    let installation = match &*source {
        PythonSource::Same(installation) | PythonSource::OfNode { installation, .. } => Some(installation),
        _ => None,
    };
    match installation {
        Some(installation) => first::note_fixed(run, &installation.version),
        None if environment.is_none() => first::compare_python(jobs, run, false).await,
        None => {}
    }
    let is_named = python.map_or_else(|| first::names_python(&run.spec), |python| python.is_named);
    runtime_info::note(jobs, run, environment.as_deref(), installation, is_named);
    environments::installed::record(jobs, run, environment, python).await;
    Ok(env)
}

/// `None` if the job uses a Python that the machine has.
async fn build(
    jobs: &Arc<Jobs>,
    run: &LocalAttempt,
    source: &PythonSource,
    secrets: BuildSecrets,
    python: Option<&ShellPython>,
) -> Result<Option<Arc<Environment>>, StartFailure> {
    let work = work_dir(&run.context.home, run);
    let listed = run.spec.environment.as_ref().filter(|_| !proto::image::has_image(&run.spec));
    let built = match (source, listed) {
        (PythonSource::AsSubmitted, Some(wanted)) => {
            recent::recall_or_build(jobs, run, wanted, &work, secrets, python).await
        }
        (PythonSource::Rebuilt(wanted), _) => {
            // Only a node with that version can build it for this one.
            let run = run.with_spec(|spec| spec.requirement.python.clone_from(&wanted.python));
            recent::recall_or_build(jobs, &run, wanted, &work, secrets, python).await
        }
        (PythonSource::Missing(why), _) if python.is_some_and(|python| python.is_named) => {
            Err(StartFailure::Environment(why.clone()))
        }
        _ => Ok(None),
    };
    match (built, python) {
        (Err(StartFailure::Environment(why)), Some(python)) if active::is_wanted(&run.spec, python) => {
            Err(active::failure(jobs, run, python, why).await)
        }
        (built, _) => built,
    }
}

fn variables_without_build(
    jobs: &Jobs,
    run: &LocalAttempt,
    source: &PythonSource,
    python: Option<&ShellPython>,
) -> Result<JobVariables, StartFailure> {
    let node_path = &jobs.programs.variables["PATH"];
    let wanted = &run.spec.requirement.python;
    let mut env = JobVariables::new();
    let directory = match source {
        PythonSource::Same(same) if same.kind != PythonKind::System => {
            let name = if same.kind == PythonKind::Conda { "CONDA_PREFIX" } else { "VIRTUAL_ENV" };
            env.extend(python.into_iter().flat_map(|python| python.variables.clone()));
            env.insert(name.to_owned(), same.prefix.display().to_string());
            Some(same.prefix.join("bin").display().to_string())
        }
        PythonSource::Same(same) => Some(with_programs(run, same, node_path)?),
        PythonSource::OfNode { installation, is_default, conflicts } => {
            env.extend((!conflicts.is_empty()).then(|| (CONFLICTS_VARIABLE.to_owned(), conflicts.clone())));
            // The scripts of a version manager can read any variable, so all would count for the cache.
            let is_cached = run.spec.options.cache.is_some();
            (!is_default || !wanted.is_empty() || is_cached)
                .then(|| with_programs(run, installation, node_path))
                .transpose()?
        }
        PythonSource::Missing(why) => {
            Some(write_pythons(run, "3", &format!("echo {} >&2; exit 127", quote(&format!("fnode: {why}"))))?)
        }
        _ if !wanted.is_empty() => {
            let found = jobs.environments.interpreter(wanted, run.user().is_some());
            let found = found.map_err(|error| StartFailure::Environment(error.to_string()))?;
            Some(write_pythons(run, wanted, &starting(&found))?)
        }
        _ => None,
    };
    env.extend(directory.map(|directory| ("PATH".to_owned(), format!("{directory}:{node_path}"))));
    Ok(env)
}

/// The start of a `PATH` with the Python of a system and its programs. `/usr/bin` must not hide what the node puts first.
fn with_programs(run: &LocalAttempt, installation: &Installation, node_path: &str) -> Result<String, StartFailure> {
    let own = write_pythons(run, &installation.version, &starting(&installation.interpreter))?;
    let programs = installation.prefix.join("bin");
    let is_known = std::env::split_paths(node_path).any(|directory| directory == programs);
    Ok(if is_known { own } else { format!("{own}:{}", programs.display()) })
}

fn starting(interpreter: &Path) -> String {
    format!("exec {} \"$@\"", quote(&interpreter.to_string_lossy()))
}

/// The variables for a job that runs in the environment `built`.
fn variables_of(
    jobs: &Jobs,
    run: &LocalAttempt,
    built: &Environment,
    project: &Path,
) -> std::io::Result<BTreeMap<String, String>> {
    let mut env = utf8(&built.env);
    env.insert(PROJECT_VARIABLE.to_owned(), project.display().to_string());
    let path = std::ffi::OsString::from(&jobs.programs.variables["PATH"]);
    env.insert("PATH".to_owned(), built.path(&path).to_string_lossy().into_owned());
    environments::uv::add_variables(run, (built, project), &mut env).map(|()| env)
}

/// Returns a directory in which each name of Python runs `line`. These are scripts instead of links, because the
/// interpreter of a virtual environment finds its packages by the path with which it was called.
fn write_pythons(run: &LocalAttempt, version: &str, line: &str) -> Result<String, StartFailure> {
    let bin = attempt_dir(&run.context.home, run.attempt).join("bin");
    // Dash drops variables whose names it cannot use, such as the functions of bash. With `-p`, bash reads no file.
    let shell = if Path::new("/bin/bash").is_file() { "/bin/bash -p" } else { "/bin/sh" };
    let write = || {
        std::fs::create_dir_all(&bin)?;
        for name in ["python".to_owned(), "python3".to_owned(), format!("python{version}")] {
            let mut open = std::fs::OpenOptions::new();
            let mut file = open.write(true).create(true).truncate(true).mode(0o755).open(bin.join(name))?;
            file.write_all(format!("#!{shell}\n{line}\n").as_bytes())?;
        }
        Ok(())
    };
    write().map_err(|error| system(&error))?;
    Ok(bin.display().to_string())
}

/// Paths of environments are valid UTF-8, because the path of the data directory is checked when it is created.
fn utf8(env: &BTreeMap<String, std::ffi::OsString>) -> BTreeMap<String, String> {
    env.iter().map(|(name, value)| (name.clone(), value.to_string_lossy().into_owned())).collect()
}
