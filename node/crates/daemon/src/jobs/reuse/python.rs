//! Finds the Python of a job that is traced, and the one that a later job would get in its place.

use std::path::Path;

use exec::environment::installation::{Installation, find_interpreter};
use proto::GroupSpec;
use proto::model::blob::path_text;
use proto::private::shell_python::{PythonKind, ShellPython};
use proto::reuse::python::PythonPlace;

use crate::jobs::environments::active::{self, PythonSource};
use crate::jobs::{Jobs, LocalAttempt};

/// The Python of an attempt with this `PATH`, and the directories of its packages. Blocks.
pub(super) fn of_attempt(
    jobs: &Jobs,
    run: &LocalAttempt,
    shell: Option<&ShellPython>,
    search_path: &str,
) -> (PythonPlace, Vec<String>) {
    let (spec, shell) = (&run.spec, shell.filter(|python| active::applies(&run.spec, python)));
    let on_path =
        || active::look(jobs, &spec.user, &find_interpreter("python3", search_path.as_ref(), Path::new("/"), None)?);
    let (installation, is_built) = match &*active::source(jobs, run, shell) {
        PythonSource::Same(installation) | PythonSource::OfNode { installation, .. } => {
            (Some(installation.clone()), false)
        }
        PythonSource::Rebuilt(_) => (on_path(), true),
        PythonSource::AsSubmitted if spec.environment.is_some() => (on_path(), true),
        PythonSource::AsSubmitted => (of_node(jobs, &spec.user, &spec.requirement.python), false),
        PythonSource::Missing(_) => (None, false),
    };
    let Some(installation) = installation else { return Default::default() };
    let sites = installation.sites.iter().filter(|site| !(is_built && site.path.starts_with(&installation.prefix)));
    let sites = sites.map(|site| without_links(&site.path)).collect();
    let place = place_of(&installation);
    (if is_built { PythonPlace { prefix: String::new(), ..place } } else { place }, sites)
}

/// The question for [`of_new_job`]: whether the job lists its packages, the version that it asks for, and the kind, the
/// version, the stamp and the interpreter of its shell.
pub(super) fn question(spec: &GroupSpec, shell: Option<&ShellPython>) -> String {
    let shell = shell.filter(|python| active::applies(spec, python) && active::is_wanted(spec, python));
    let of_shell =
        shell.map(|it| format!("{}\n{}\n{}\n{}", it.kind == PythonKind::System, it.version, it.stamp, it.interpreter));
    format!("{}\n{}\n{}", spec.environment.is_some(), spec.requirement.python, of_shell.unwrap_or_default())
}

/// The Python that a job of `user` would get on this node. Blocks.
pub(super) fn of_new_job(jobs: &Jobs, user: &str, question: &str) -> PythonPlace {
    let found = match Vec::from_iter(question.splitn(6, '\n'))[..] {
        ["false", _, "true", version, stamp, interpreter] => of_node(jobs, user, "")
            .filter(|own| own.version == version)
            .or_else(|| active::same(jobs, user, interpreter, stamp))
            .or_else(|| of_node(jobs, user, version)),
        [_, _, _, _, stamp, interpreter] => active::same(jobs, user, interpreter, stamp),
        ["false", version, ..] => of_node(jobs, user, version),
        _ => None,
    };
    found.as_ref().map(place_of).unwrap_or_default()
}

/// Blocks.
fn of_node(jobs: &Jobs, user: &str, version: &str) -> Option<Installation> {
    let interpreter = match version {
        "" => find_interpreter("python3", jobs.programs.variables["PATH"].as_ref(), Path::new("/"), None)?,
        _ => jobs.environments.interpreter(version, jobs.accounts.is_other(user)).ok()?,
    };
    active::look(jobs, user, &interpreter)
}

fn place_of(installation: &Installation) -> PythonPlace {
    PythonPlace { prefix: without_links(&installation.prefix), base: without_links(&installation.base) }
}

fn without_links(path: &Path) -> String {
    path_text(&path.canonicalize().unwrap_or_else(|_| path.to_owned()))
}
