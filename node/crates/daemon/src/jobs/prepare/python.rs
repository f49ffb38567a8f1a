//! Gives an attempt its Python and its packages.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::sync::Arc;

use exec::environment::{BuildSecrets, Environment, PROJECT_VARIABLE};
use proto::model::job::StartFailure;

use super::JobVariables;
use crate::error::system;
use crate::jobs::attempt::layout::{attempt_dir, checkpoint_dir, work_dir};
use crate::jobs::results::runtime_info;
use crate::jobs::{Jobs, LocalAttempt, environments};

/// Finds or builds the environment, and records what it has.
pub(crate) async fn python(
    jobs: &Arc<Jobs>,
    run: &LocalAttempt,
    secrets: BuildSecrets,
) -> Result<JobVariables, StartFailure> {
    let work = work_dir(&run.context.home, run);
    let environment = match run.spec.environment.as_ref().filter(|_| !proto::image::has_image(&run.spec)) {
        Some(wanted) => environments::recent::recall_or_build(jobs, run, wanted, &work, secrets).await?,
        None => None,
    };
    // The user of a workspace edits the files that are saved.
    let is_workspace = proto::workspace::WorkspaceOrigin::of(&run.spec).is_some();
    let project = if is_workspace { checkpoint_dir(&run.context.home, run) } else { work };
    let mut env = match &environment {
        Some(built) => variables_of(jobs, run, built, &project).map_err(|error| system(&error))?,
        None if !run.spec.requirement.python.is_empty() => python_alone(jobs, run)?,
        None => JobVariables::new(),
    };
    environments::gpu_fit::note_unchecked(run);
    environments::uv::add_indexes(jobs, run, &project, &mut env);
    if environment.is_none() {
        environments::first::compare_python(jobs, run, false).await;
    }
    runtime_info::note(jobs, run, environment.as_deref());
    environments::installed::record(jobs, run, environment).await;
    Ok(env)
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

/// Makes the requested Python version the first one on the job's `PATH`. This uses scripts instead of links, because
/// the interpreter of a virtual environment finds its packages by the path with which it was called.
fn python_alone(jobs: &Arc<Jobs>, run: &LocalAttempt) -> Result<BTreeMap<String, String>, StartFailure> {
    let version = &run.spec.requirement.python;
    let is_for_others = run.user().is_some();
    let found = jobs.environments.interpreter(version, is_for_others);
    let found = found.map_err(|error| StartFailure::Environment(error.to_string()))?;
    let bin = attempt_dir(&run.context.home, run.attempt).join("bin");
    let quoted = proto::text::shell::quote(&found.to_string_lossy());
    let script = format!("#!/bin/sh\nexec {quoted} \"$@\"\n");
    let write = || {
        std::fs::create_dir_all(&bin)?;
        for name in ["python".to_owned(), "python3".to_owned(), format!("python{version}")] {
            let mut open = std::fs::OpenOptions::new();
            let mut file = open.write(true).create(true).truncate(true).mode(0o755).open(bin.join(name))?;
            file.write_all(script.as_bytes())?;
        }
        Ok(())
    };
    write().map_err(|error| system(&error))?;
    let path = &jobs.programs.variables["PATH"];
    Ok(BTreeMap::from([("PATH".to_owned(), format!("{}:{path}", bin.display()))]))
}

/// Paths of environments are valid UTF-8, because the path of the data directory is checked when it is created.
fn utf8(env: &BTreeMap<String, std::ffi::OsString>) -> BTreeMap<String, String> {
    env.iter().map(|(name, value)| (name.clone(), value.to_string_lossy().into_owned())).collect()
}
