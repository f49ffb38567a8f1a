//! The project that a command means. `node/sdk/foundations/_project.py` has the same rule for laptops and scripts, and
//! `node/tests/people/test_finding.py` compares the answers of both.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use api::submit::check_project;
use proto::destination::ProjectSource;

use crate::default_project;
use crate::directory::repository::Repository;
use crate::error::ClientError;
use crate::query;

/// What the requests of this command say about the work that it stores, as the end of a query.
static DESTINATION: OnceLock<String> = OnceLock::new();

/// The project that `dir` means, and the source of that name. The name is empty if no source has one.
fn find(given: Option<&str>, dir: &Path) -> Result<(String, ProjectSource), ClientError> {
    let of_job = of_job(dir);
    let declared = match of_job {
        Some(_) => None,
        None => local::project_file::read(dir).map_err(ClientError::Wrong)?.project,
    };
    if let Some(name) = given {
        return Ok((name.to_owned(), ProjectSource::Option));
    }
    if let Some(name) = of_job {
        return Ok((name, ProjectSource::Job));
    }
    if let Some(name) = declared {
        return Ok((name, ProjectSource::File));
    }
    if let Some(name) = default_project::read().map_err(|error| ClientError::Wrong(error.0))? {
        return Ok((name, ProjectSource::Setting));
    }
    if let Some(name) = Repository::around(dir).and_then(|repository| usable(repository.name())) {
        return Ok((name, ProjectSource::Repository));
    }
    Ok((usable(dir.file_name().and_then(|name| name.to_str())).unwrap_or_default(), ProjectSource::Directory))
}

/// The project in which the names of a command are meant. Empty if it has none.
pub fn here() -> Result<String, ClientError> {
    Ok(here_with_source()?.0)
}

pub(crate) fn here_with_source() -> Result<(String, ProjectSource), ClientError> {
    find(None, &without_links(Path::new(".")))
}

/// Whether `fnode.toml` names the project of the current directory.
pub fn is_declared() -> Result<bool, ClientError> {
    Ok(local::project_file::read(Path::new(".")).map_err(ClientError::Wrong)?.project.is_some())
}

/// The project for work with the `files` of a directory, or else for work from the current one, unless one is `given`.
/// From now on, the requests of this command let the node check that the work may go there.
pub fn for_work(given: Option<&str>, files: Option<&Path>) -> Result<String, ClientError> {
    for_files(given, files, None)
}

/// Like [`for_work`] without files, for a version. Outside of git, the repository of its `data` counts.
pub fn for_data(given: Option<&str>, data: &Path) -> Result<String, ClientError> {
    for_files(given, None, data.canonicalize().ok())
}

fn for_files(given: Option<&str>, files: Option<&Path>, data: Option<PathBuf>) -> Result<String, ClientError> {
    let dir = files.unwrap_or(Path::new("."));
    let full = without_links(dir);
    let (name, source) = find(given, &full)?;
    if name.is_empty() {
        let what = format!("the name of {} cannot be used for a project", dir.display());
        return Err(ClientError::usage(what, "choose a name with --project NAME"));
    }
    if let Some(data) = data.as_deref().filter(|_| !source.is_chosen())
        && let Some(declared) = local::project_file::read(data).map_err(ClientError::Wrong)?.project
        && declared != name
    {
        let what = format!("{} belongs to the project {declared}, but this directory to {name}", data.display());
        return Err(ClientError::usage(what, "choose one with --project NAME"));
    }
    // A command passes the name that it has found on as an option, so only its first question counts.
    DESTINATION.get_or_init(|| {
        // Whoever adds a dataset to `clinic` from some repository does not say that this is the repository of `clinic`.
        let is_unrelated = source == ProjectSource::Job || source == ProjectSource::Option && files.is_none();
        let repository = Repository::around(&full).filter(|_| !is_unrelated);
        let of_data = || Repository::around(&data.filter(|_| !source.is_chosen())?);
        let marks = repository.or_else(of_data).map(|it| it.marks(source.is_chosen()).join("\n")).unwrap_or_default();
        query(&[("destination", name.as_str()), ("source", source.as_str()), ("repository", &marks)])
            .replacen('?', "&", 1)
    });
    Ok(name)
}

/// The end of the header `fnode-context`. Empty if this command stores no work.
pub fn destination() -> &'static str {
    DESTINATION.get().map_or("", String::as_str)
}

/// The work of a closed project must stay in it. A script that a user has started is a job too, but it speaks only for
/// its working directory.
fn of_job(dir: &Path) -> Option<String> {
    let project = variable("FNODE_JOB_ID").and(variable("FNODE_PROJECT"))?;
    let is_its_own = std::env::var_os("FNODE_ATTEMPT").is_some() || dir == without_links(Path::new("."));
    is_its_own.then_some(project)
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

fn without_links(dir: &Path) -> PathBuf {
    dir.canonicalize().unwrap_or_else(|_| dir.to_owned())
}

fn usable(name: Option<&str>) -> Option<String> {
    name.filter(|name| check_project(name).is_ok()).map(str::to_owned)
}
