//! Writes and reads [`WRITTEN_FILE`], which tells the files that a job has written from the others among its outputs.

use std::collections::BTreeSet;

use blobs::{BlobError, BlobStore};
use proto::checkpoint::files::merged;
use proto::directory::WRITTEN_FILE;
use proto::model::blob::FileKind;
use proto::model::codec::{MANIFEST_MAX, from_text, to_text};
use proto::{Manifest, ManifestFile};

use crate::bundle;
use crate::error::{NodeError, blocking};
use crate::jobs::LocalAttempt;
use crate::replication::Replication;

/// The paths in that file. `None` if the `outputs` have none.
///
/// # Errors
/// No reachable node has the file.
pub async fn listed(
    replication: &Replication,
    blobs: &BlobStore,
    outputs: &Manifest,
) -> Result<Option<BTreeSet<String>>, NodeError> {
    let Some((content, size)) = bundle::file(outputs, WRITTEN_FILE) else { return Ok(None) };
    replication.fetch_blobs(&[(content, size)], |_| ()).await?;
    let blobs = blobs.clone();
    blocking(move || Ok(from_text(&String::from_utf8_lossy(&blobs.read_small(content, MANIFEST_MAX as u64)?)))).await
}

/// Divides the outputs of a script that was started by hand into the files that it has found, and those that it has
/// written. `listed` is the result of [`listed`]. Without it, all count as written.
#[must_use]
pub fn of_script(outputs: Manifest, listed: Option<&BTreeSet<String>>) -> (Manifest, Manifest) {
    let (written, found) = outputs.files.into_iter().partition(|file| listed.is_none_or(|it| it.contains(&file.path)));
    (Manifest { files: found, removed: Vec::new() }, Manifest { files: written, removed: outputs.removed })
}

/// Lists the saves among the `outputs` that equal submitted files, as after the repetition of a training. Blocks.
pub(crate) fn with_repeated_saves(run: &LocalAttempt, outputs: Manifest) -> Result<Manifest, BlobError> {
    let options = &run.spec.options;
    let submitted = options.checkpoint.as_ref().and_then(|_| bundle::submitted_files(&run.context.blobs, &run.spec));
    let Some(submitted) = submitted else { return Ok(outputs) };
    let repeated =
        outputs.files.iter().filter(|file| options.is_saved(&file.path) && submitted.get(&file.path) == Some(file));
    let paths = Vec::from_iter(repeated.map(|file| &file.path));
    if paths.is_empty() {
        return Ok(outputs);
    }
    let text = to_text(&paths);
    let content = run.context.blobs.put_bytes(text.as_bytes())?;
    let kind = FileKind::File { content, size: text.len() as u64, executable: false };
    let list = Manifest { files: vec![ManifestFile { path: WRITTEN_FILE.to_owned(), kind }], removed: Vec::new() };
    Ok(merged(&outputs, &list))
}
