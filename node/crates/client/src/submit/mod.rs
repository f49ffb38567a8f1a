//! Turns a directory, a command and options into a job, and sends it. Start with `prepare.rs`, which has the steps.

pub(crate) mod batches;
pub mod bundle;
pub mod changes;
mod chosen_files;
mod earlier_results;
mod hidden_files;
pub mod image;
pub mod input;
pub mod missing_module;
mod package_list;
pub mod prepare;
pub mod sbatch;
mod shell_python;
pub(crate) mod stored;
pub mod typed_paths;
mod variables;

use std::path::Path;

use api::error::ErrorCode;
use api::job::JobDetails;
use api::submit::{EnvironmentInfo, SubmitRequest, SubmitResponse};
use local::package_files::PackageFiles;
use proto::Manifest;
use serde::Serialize;

use self::bundle::Sent;
use self::prepare::WorkKind;
use crate::directory::directories;
use crate::error::ClientError;
use crate::find_job::find_work;
use crate::{Client, segment};

/// Number of times to repeat a submission without a response. This is safe because the request contains the id of the
/// job.
const REPEATS_MAX: u32 = 3;

/// Prepares a new job. Unlike other work, it may wait for jobs, and later commands find it by its directory.
pub async fn prepare_job(
    client: &mut Client,
    job: &mut SubmitRequest,
    dir: Option<&Path>,
    work: WorkKind,
    is_quiet: bool,
) -> Result<Option<Sent>, ClientError> {
    for dependency in &mut job.after {
        dependency.job = find_work(client, &dependency.job, "run=true").await?.id;
    }
    let sent = prepare::prepare(client, job, dir, work, is_quiet).await?;
    dir.inspect(|dir| directories::remember(&job.id, dir));
    Ok(sent)
}

/// Chooses the Python environment among the `files` of `dir`. Also returns a note about that choice.
pub fn environment(
    files: &Manifest,
    dir: &Path,
    job: &SubmitRequest,
) -> Result<(Option<EnvironmentInfo>, Option<String>), ClientError> {
    let chosen = PackageFiles::of(files).for_job(job, &|path| std::fs::read(dir.join(path)).ok());
    let (environment, note) = chosen.map_err(|error| ClientError::usage(error.message, error.hint))?;
    Ok((environment.as_ref().map(Into::into), note.filter(|_| job.image.is_none())))
}

/// Sends the request until there is a response. If the response of an earlier request was lost, the id shows that the
/// job was accepted.
pub async fn post(
    client: &mut Client,
    route: &str,
    request: &impl Serialize,
    id: &str,
) -> Result<SubmitResponse, ClientError> {
    let mut repeats = 0;
    loop {
        match client.post(route, request).await {
            Err(ClientError::Broken { .. }) if repeats < REPEATS_MAX => repeats += 1,
            Err(error) if repeats > 0 && error.has_code(ErrorCode::Conflict) => {
                let job: JobDetails = client.get(&format!("/jobs/{}", segment(id))).await?;
                return Ok(SubmitResponse {
                    id: id.to_owned(),
                    jobs: job.line.array.map_or(1, |counts| counts.total),
                    held_by: Vec::new(),
                    state: job.line.state,
                    node: job.line.node,
                    explanation: None,
                    warning: String::new(),
                });
            }
            response => return response,
        }
    }
}

/// Checks the directory first, because everything else depends on it.
pub fn check_directory(dir: &Path) -> Result<(), ClientError> {
    let error = match std::fs::metadata(dir) {
        Ok(meta) if meta.is_dir() => return Ok(()),
        Ok(_) => blobs::PackError::NotADirectory(dir.to_owned()),
        Err(_) if dir.to_string_lossy().contains('=') => {
            let what = format!("no such directory: {}", dir.display());
            return Err(ClientError::usage(
                what,
                "if it is a further value, repeat its option, as in --env A=1 --env B=2",
            ));
        }
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => blobs::PackError::NotFound(dir.to_owned()),
        Err(source) => blobs::PackError::Unreadable { path: dir.to_owned(), source },
    };
    let line = ClientError::Pack(error).to_string();
    if line.contains("; ") {
        return Err(ClientError::Wrong(line));
    }
    Err(ClientError::usage(line, "use the directory with the files of the job, or --no-bundle"))
}
