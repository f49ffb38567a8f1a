//! Changes earlier work: a rerun, another round of a sweep, a schedule, a service or a workspace. With other code, the
//! work goes through the [preparation](super::prepare) again. Otherwise, it keeps its files. The node merges the
//! present shell with the earlier one.

use std::path::Path;

use api::job::JobDetails;
use api::options::Options;
use api::submit::shell::ShellInfo;
use api::submit::{Choices, Packages, SubmitRequest};
use local::package_files::PackageFiles;
use proto::private::shell_python::PRESENT_PYTHON;

use super::prepare::{WorkKind, prepare};
use super::sbatch;
use super::{earlier_results, stored, typed_paths, variables};
use crate::Client;
use crate::directory::top::SentDirectory;
use crate::error::ClientError;
use crate::options::{note_replaced, of_values, of_words, with_params};

/// What was asked for a job, as far as new files depend on it.
pub fn asked_for(job: &JobDetails) -> Result<SubmitRequest, ClientError> {
    let bundle = job.bundle.as_ref().map(|bundle| bundle.manifest.clone()).unwrap_or_default();
    let mut asked = SubmitRequest { bundle, command: job.line.command.clone(), ..of_words(&job.options)?.request() };
    if asked.packages() == Packages::Automatic && job.environment.is_some() {
        asked.choose_packages(Packages::Automatic);
    }
    Ok(asked)
}

/// Stores the variables of this process for work that the command takes over from a colleague. Own work keeps its own.
pub async fn own_shell(client: &mut Client) -> Result<ShellInfo, ClientError> {
    Ok(ShellInfo { adds_nothing: true, ..variables::store(client, &SubmitRequest::default(), None).await? })
}

/// Merges the given options and the files of `dir` into `job`. Returns the options with which the node gets the same.
pub async fn change(
    client: &mut Client,
    job: &mut SubmitRequest,
    given: &Options,
    dir: Option<&Path>,
    work: WorkKind,
    is_quiet: bool,
) -> Result<Options, ClientError> {
    let place = SentDirectory::of_earlier(dir.unwrap_or(Path::new(".")), job.chdir.as_deref())?;
    let dir = dir.map(|_| place.top.as_path());
    let mut given = with_params(&typed_paths::of_change(given.clone(), &place.start)?)?;
    if dir.is_none() && given.value("git").is_some() && !Choices::of(&job.env).has_git {
        return Err(ClientError::usage("--git needs new files", "give the directory too, as with --fresh"));
    }
    if let Some(dir) = dir
        && !given.has("no-env packages active-env")
        && ignored_its_packages(client, job, dir).await == Some(true)
    {
        given = given.then(&of_values([("no-env", "true")])?);
    }
    note_replaced(job, &given);
    let was_array = !job.array.is_empty();
    given.apply(job);
    if dir.is_none() && work == WorkKind::Job && !was_array && !job.array.is_empty() {
        let left_out = earlier_results::of_new_array(client, job).await?;
        if !left_out.is_empty() {
            job.files.extend(left_out);
            given = given.then(&of_values(job.files.iter().map(|pattern| ("files", pattern.as_str())))?);
        }
    }
    sbatch::check_kept(client, dir, job, &given).await?;
    if dir.is_none() {
        if let Some(image) = given.value("image") {
            crate::submit::image::make_ready(client, image, &job.project, is_quiet).await?;
        }
        let mut shell = ShellInfo { adds_nothing: true, ..variables::store(client, job, None).await? };
        // A sweep, a checkpoint and a pipeline, which has no command, continue with the versions with which they began.
        shell.replaces.extend((work == WorkKind::Job && !job.command.is_empty()).then(|| PRESENT_PYTHON.to_owned()));
        job.add_shell(shell.clone());
        return Ok(given.with_shell(&shell));
    }
    let before = Options::of(job).words();
    prepare(client, job, dir, work, is_quiet).await?;
    let mut added = Options::of(job).words();
    added.retain(|word| !before.contains(word) && (word.starts_with("--env=") || word.starts_with("--python=")));
    let given = given.then(&of_words(&added)?);
    Ok(job.shell.last().into_iter().fold(given, Options::with_shell))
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
    let files = stored::manifest(client, &job.bundle).await?;
    let found = super::shell_python::environment(&files, dir, job).ok()?.0?;
    let text = stored::text(client, &files, &found.path).await?.into_bytes();
    Some(
        PackageFiles::of(&files)
            .for_job(job, &|path| Some(if path == Path::new(&found.path) { text.clone() } else { Vec::new() }))
            .ok()?
            .0
            .is_some(),
    )
}
