//! Reads bundles and makes them durable. The files of a small bundle are stored in the log entry of its submission.

use std::sync::Arc;

use proto::history::event::INLINE_MAX;
use proto::model::blob::FileKind;
use proto::model::codec;
use proto::model::job::{BundleRef, StartFailure};
use proto::{ContentId, GroupSpec, Manifest};

use crate::error::NodeError;
use blobs::{BlobStore, PackError, UnpackError};
use local::home::ARTIFACTS_DIR;

/// Reads the manifest `id`, which must be on this node.
pub(crate) fn read_manifest(blobs: &BlobStore, id: ContentId) -> Result<Manifest, NodeError> {
    blobs.read_manifest(id)?.ok_or_else(|| NodeError::Unknown(format!("{id} is not a bundle")))
}

/// The files that a job was submitted with. `None` if it has none, or their list is not on this node.
pub(crate) fn submitted_files(blobs: &BlobStore, spec: &GroupSpec) -> Option<Arc<Manifest>> {
    blobs.read_bundle(spec.bundle?.manifest).ok()?
}

/// The hashes of all files in a manifest, and of the manifest itself.
pub(crate) fn contents(id: ContentId, manifest: &Manifest) -> Vec<ContentId> {
    let mut contents: Vec<ContentId> = manifest.contents().map(|(content, _)| content).chain([id]).collect();
    contents.sort_unstable();
    contents.dedup();
    contents
}

/// Path, content ID and size of each artifact among the files of an attempt.
pub(crate) fn artifacts(manifest: &Manifest) -> Vec<(String, ContentId, u64)> {
    let artifact = |file: &proto::ManifestFile| match file.kind {
        FileKind::File { content, size, .. } => {
            let path = file.path.strip_prefix(ARTIFACTS_DIR)?.strip_prefix('/')?;
            Some((path.to_owned(), content, size))
        }
        _ => None,
    };
    manifest.files.iter().filter_map(artifact).collect()
}

/// Stores a manifest, and makes it and its files durable. The files must already be in the blob store.
pub(crate) fn store_manifest(blobs: &BlobStore, manifest: &Manifest) -> Result<BundleRef, PackError> {
    let bytes = codec::encode(manifest);
    if bytes.len() > codec::BODY_MAX + codec::HEADER_LEN {
        return Err(PackError::TooManyFiles { path: "the directory".into(), max: blobs::DATA_FILES_MAX });
    }
    let id = blobs.put_bytes(&bytes)?;
    blobs.sync(&contents(id, manifest))?;
    blobs.note_names(manifest);
    Ok(BundleRef::of(id, manifest))
}

/// Converts an error that occurred while files were unpacked.
pub(crate) fn unpack_failure(error: UnpackError) -> StartFailure {
    match error {
        UnpackError::Store(error) if error.is_disk_full() => StartFailure::DiskFull,
        error => StartFailure::System(error.to_string()),
    }
}

/// Makes a bundle durable. Returns its blobs if they are small; they must then be stored in the log entry. Otherwise
/// the files are synced to disk, and the result is empty.
pub(crate) fn make_durable(blobs: &BlobStore, bundle: BundleRef) -> Result<Vec<Vec<u8>>, NodeError> {
    if bundle.total_bytes > INLINE_MAX as u64 && blobs.is_whole(bundle.manifest) {
        return Ok(Vec::new());
    }
    let manifest = read_manifest(blobs, bundle.manifest)?;
    let needed = contents(bundle.manifest, &manifest);
    let missing = |id: ContentId| NodeError::Unknown(format!("file {id} of the bundle is missing on this node"));
    let mut total = 0;
    for &content in &needed {
        total += blobs.has(content).ok_or_else(|| missing(content))?;
        // The sync looks at all files.
        if total > INLINE_MAX as u64 {
            break;
        }
    }
    if total > INLINE_MAX as u64 {
        blobs
            .sync(&needed)
            .map_err(|error| if let blobs::BlobError::Missing(id) = error { missing(id) } else { error.into() })?;
        blobs.note_names(&manifest);
        blobs.mark_bundle_complete(bundle.manifest);
        return Ok(Vec::new());
    }
    // The manifest comes first, because readers of the entry start with it.
    let order = std::iter::once(bundle.manifest).chain(needed.into_iter().filter(|&id| id != bundle.manifest));
    order.map(|content| Ok(blobs.read_small(content, INLINE_MAX as u64)?)).collect()
}

pub(crate) fn file(manifest: &Manifest, path: &str) -> Option<(ContentId, u64)> {
    manifest.files.iter().find_map(|file| match file.kind {
        FileKind::File { content, size, .. } if file.path == path => Some((content, size)),
        _ => None,
    })
}

/// Lets the results of many jobs share one sync, which comes before that of the entries that name them.
pub(crate) fn sync_with_journal(store: &store::Store, blobs: BlobStore) {
    store.before_each_write(move || blobs.sync_promised());
}
