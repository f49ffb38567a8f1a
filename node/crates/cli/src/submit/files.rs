//! Gives new or changed work the files of a directory, with the Python environment that its user has chosen.

use std::path::Path;

use api::job::JobDetails;
use api::node::NodeInfo;
use api::options::Options;
use api::submit::{Choices, EnvironmentInfo, Packages, SubmitRequest};
use http_body_util::BodyExt as _;
use local::package_files::PackageFiles;

use super::active_environment::ActiveEnvironment;
use super::bundle::{self, Sent};
use crate::client::Client;
use crate::error::CliError;
use crate::options::{note_replaced, of_values, of_words, with_params};
use crate::output::say;

/// Sends `dir`, and makes it the files of `job`.
pub(crate) async fn send(
    client: &mut Client,
    dir: &Path,
    job: &mut SubmitRequest,
    is_quiet: bool,
) -> Result<Sent, CliError> {
    super::check_directory(dir)?;
    // Check that the daemon runs before a large directory is read.
    let _: NodeInfo = client.get("/node").await?;
    let sent = bundle::send(client, dir, active(dir, job)?.as_ref(), job, is_quiet).await?;
    super::bundle_warnings::warn_about_links(&sent.outside_links, &Vec::from_iter(job.data.clone()));
    let environment = environment(&sent.packages, dir, job, is_quiet)?;
    job.set_files(sent.answer.manifest.clone(), environment, sent.checkout.clone());
    Ok(sent)
}

/// The user's active environment, if the job asks for it. The job then gets its version of Python, unless it has one.
pub(crate) fn active(dir: &Path, job: &mut SubmitRequest) -> Result<Option<ActiveEnvironment>, CliError> {
    let active = (job.packages() == Packages::Active).then(|| ActiveEnvironment::read(dir)).transpose()?;
    if let Some(active) = active.as_ref().filter(|_| job.python.is_empty() && job.image.is_none()) {
        job.set_python(active.python.clone());
    }
    Ok(active)
}

/// Chooses among the files of `dir`, and tells the user about the choice.
pub(crate) fn environment(
    files: &PackageFiles,
    dir: &Path,
    job: &SubmitRequest,
    is_quiet: bool,
) -> Result<Option<EnvironmentInfo>, CliError> {
    let chosen = files.for_job(job, &|path| std::fs::read(dir.join(path)).ok());
    let (environment, note) = chosen.map_err(|error| CliError::usage(error.message, error.hint))?;
    if let Some(note) = note.filter(|_| !is_quiet && job.image.is_none()) {
        say(&format!("fnode: {note}"));
    }
    Ok(environment.as_ref().map(Into::into))
}

/// What was asked for a job, as far as new files depend on it.
pub(crate) fn asked_for(job: &JobDetails) -> Result<SubmitRequest, CliError> {
    let bundle = job.bundle.as_ref().map(|bundle| bundle.manifest.clone()).unwrap_or_default();
    let mut asked = SubmitRequest { bundle, command: job.line.command.clone(), ..of_words(&job.options)?.request() };
    if asked.packages() == Packages::Automatic && job.environment.is_some() {
        asked.choose_packages(Packages::Automatic);
    }
    Ok(asked)
}

/// Merges the given options and the files of `dir` into `job`. Returns the options with which the node gets the same.
pub(crate) async fn change(
    client: &mut Client,
    job: &mut SubmitRequest,
    given: &Options,
    dir: Option<&Path>,
    is_quiet: bool,
) -> Result<Options, CliError> {
    let mut given = with_params(given)?;
    if dir.is_none() && given.value("git").is_some() && !Choices::of(&job.env).has_git {
        return Err(CliError::usage("--git needs new files", "give the directory too, as with --fresh"));
    }
    if let Some(dir) = dir
        && !given.has("no-env packages active-env")
        && ignored_its_packages(client, job, dir).await == Some(true)
    {
        given = given.then(&of_values([("no-env", "true")])?);
    }
    note_replaced(job, &given);
    given.apply(job);
    if let Some(image) = given.value("image") {
        crate::image::make_ready(client, image, &job.project, is_quiet).await?;
    }
    let Some(dir) = dir else { return Ok(given) };
    send(client, dir, job, is_quiet).await?;
    let python =
        Some(("python", job.python.as_str())).filter(|_| given.value("active-env").is_some() && !job.python.is_empty());
    Ok(given.then(&of_values(python)?))
}

/// Earlier releases did not store `--no-env`. Their work had it if its files list packages and it has no environment.
async fn ignored_its_packages(client: &mut Client, job: &SubmitRequest, dir: &Path) -> Option<bool> {
    if job.bundle.is_empty()
        || job.environment.is_some()
        || job.image.is_some()
        || Choices::of(&job.env).packages.is_some()
    {
        return None;
    }
    let files = PackageFiles::of(&proto::codec::decode(&blob(client, &job.bundle).await?).ok()?);
    let found = environment(&files, dir, job, true).ok()??;
    let text = blob(client, &found.content).await?;
    Some(
        files
            .for_job(job, &|path| Some(if path == Path::new(&found.path) { text.to_vec() } else { Vec::new() }))
            .ok()?
            .0
            .is_some(),
    )
}

async fn blob(client: &mut Client, id: &str) -> Option<bytes::Bytes> {
    let response = client.open(&format!("/blobs/{id}")).await;
    Some(response.ok()?.into_body().collect().await.ok()?.to_bytes())
}

/// A cached job does not get the file that defines its pipeline or sweep, so that an edit of one step repeats no other.
pub(crate) fn leave_out_definition(job: &mut SubmitRequest, dir: Option<&Path>, definition: &Path) {
    let (Ok(dir), Ok(file)) = (dir.unwrap_or(Path::new(".")).canonicalize(), definition.canonicalize()) else { return };
    let path = file.strip_prefix(dir).ok().and_then(Path::to_str).filter(|path| !path.contains(['*', '?', '[', '\\']));
    if job.cache && job.files.iter().all(|text| text.starts_with("!/")) && !job.bundle.is_empty() {
        job.files.extend(path.map(|path| format!("!/{path}")));
    }
}
