//! Applies `--files` before the upload.

use std::path::Path;

use api::submit::SubmitRequest;
use local::selection::Selection;
use proto::Manifest;
use proto::model::blob::os_path;

use crate::error::ClientError;
use crate::text_file::read_if_small;

/// What the job gets of the `files` in `dir`. The node checks the patterns, and takes out single keys.
pub(super) fn narrow(dir: &Path, files: &Manifest, job: &SubmitRequest) -> Result<Manifest, ClientError> {
    if job.files.is_empty() && job.writes.is_empty() {
        return Ok(files.clone());
    }
    let (environment, _) = super::environment(files, dir, job).unwrap_or_default();
    Ok(select(dir, files, &SubmitRequest { environment, ..job.clone() })?.files)
}

fn select<'a>(dir: &Path, files: &Manifest, job: &'a SubmitRequest) -> Result<Selection<'a>, ClientError> {
    Selection::of(files.clone(), job, &|path| read_if_small(&dir.join(os_path(path)))).map_err(ClientError::Refused)
}

/// Refuses a pattern or a key in the `files` of a job that matches nothing of what was `sent` of `dir`.
pub(super) fn check(dir: &Path, sent: &Manifest, job: &SubmitRequest) -> Result<(), ClientError> {
    if job.files.iter().all(|text| text.starts_with('!')) {
        return Ok(());
    }
    select(dir, sent, job)?
        .finish(&|path| read_if_small(&dir.join(os_path(path))))
        .map(drop)
        .map_err(ClientError::Refused)
}
