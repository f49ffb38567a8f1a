//! Reads which of a job's stored files only its user may see. `hashes.rs` keeps others from getting them by their hashes.
//! `docs/design/private-files.md` has the design.

mod hashes;

use std::collections::HashSet;
use std::sync::Arc;

use proto::directory::private::{PRIVATE_FILE, PrivateFiles};
use proto::{GroupSpec, Manifest};

use crate::error::{NodeError, blocking};
use crate::replication::Replication;
use blobs::BlobStore;
pub use hashes::PrivateHashes;

/// The private files of a manifest with a user's directory.
///
/// # Errors
/// No reachable node has the files that say this.
pub async fn of_directory(
    replication: &Replication,
    blobs: &BlobStore,
    files: &Manifest,
) -> Result<PrivateFiles, NodeError> {
    let sources = blobs::private_file_sources(files);
    if sources.is_empty() {
        return Ok(PrivateFiles::default());
    }
    replication.fetch_blobs(&sources, |_| ()).await?;
    let (blobs, files) = (blobs.clone(), files.clone());
    blocking(move || Ok(blobs.private_files(&files)?)).await
}

/// Like [`of_directory`], but the result is only right for these `paths`. That is quicker in a large manifest.
///
/// # Errors
/// The same.
pub async fn among(
    replication: &Replication,
    blobs: &BlobStore,
    files: &Manifest,
    paths: &[&str],
) -> Result<PrivateFiles, NodeError> {
    let paths = HashSet::<&str>::from_iter(paths.iter().copied());
    let needed = files.files.iter().filter(|file| paths.contains(&*file.path) || blobs::tells_private_files(file));
    of_directory(replication, blobs, &Manifest { files: needed.cloned().collect(), removed: Vec::new() }).await
}

/// The private files among the `outputs` of a job, and their user. The outputs of a script that was started by hand are
/// its whole directory, and a checkpoint directory is stored with the submitted files in it.
///
/// # Errors
/// The same.
pub async fn of_outputs(
    replication: &Arc<Replication>,
    blobs: &BlobStore,
    spec: &GroupSpec,
    outputs: &Manifest,
) -> Result<(PrivateFiles, String), NodeError> {
    let mut private = PrivateFiles::default();
    if spec.external_process.is_some() || outputs.get(PRIVATE_FILE).is_some() {
        private = of_directory(replication, blobs, outputs).await?;
    } else if let Some(bundle) = spec.bundle.filter(|_| spec.options.checkpoint.is_some()) {
        // An earlier release has stored these outputs, or the node of the last attempt was lost.
        match replication.fetch_manifest(bundle.manifest).await {
            Ok(submitted) => {
                let given = of_directory(replication, blobs, &submitted).await?;
                private = given.unchanged_in(&submitted, outputs, |path| spec.options.is_saved(path));
            }
            // The results of a job may be kept for longer than its code.
            Err(NodeError::Unreachable(_))
                if replication.is_lost(rules::keeping::Root::manifest(bundle.manifest)).await => {}
            Err(error) => return Err(error),
        }
    }
    let user = private.user.take().unwrap_or_else(|| spec.user.clone());
    Ok((private, user))
}
