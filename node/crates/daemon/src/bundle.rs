//! Reads bundles and makes them durable. The files of a small bundle are stored in the log entry of its submission.

use proto::event::INLINE_MAX;
use proto::job::BundleRef;
use proto::{ContentId, Manifest, codec};

use crate::error::NodeError;
use blobs::BlobStore;

/// Maximum size of a manifest. It is the maximum size of an encoded value.
const MANIFEST_MAX: u64 = codec::BODY_MAX as u64 + 64;

/// Reads the manifest `id`, which must be on this node.
pub(crate) fn read_manifest(blobs: &BlobStore, id: ContentId) -> Result<Manifest, NodeError> {
    let bytes = blobs.read_small(id, MANIFEST_MAX)?;
    codec::decode(&bytes).map_err(|_| NodeError::Unknown(format!("{id} is not a bundle")))
}

/// The hashes of all files in a manifest, and of the manifest itself.
pub(crate) fn contents(id: ContentId, manifest: &Manifest) -> Vec<ContentId> {
    let mut contents: Vec<ContentId> = manifest.contents().map(|(content, _)| content).chain([id]).collect();
    contents.sort_unstable();
    contents.dedup();
    contents
}

/// Makes a bundle durable. Returns its blobs if they are small; they must then be stored in the log entry. Otherwise
/// the files are synced to disk, and the result is empty.
pub(crate) fn make_durable(blobs: &BlobStore, bundle: BundleRef) -> Result<Vec<Vec<u8>>, NodeError> {
    if bundle.total_bytes > INLINE_MAX as u64 && blobs.is_whole(bundle.manifest) {
        return Ok(Vec::new());
    }
    let manifest = read_manifest(blobs, bundle.manifest)?;
    let needed = contents(bundle.manifest, &manifest);
    let mut total = 0;
    for &content in &needed {
        let size = blobs
            .has(content)
            .ok_or_else(|| NodeError::Unknown(format!("file {content} of the bundle is missing on this node")))?;
        total += size;
    }
    if total > INLINE_MAX as u64 {
        blobs.sync(&needed)?;
        blobs.mark_bundle_complete(bundle.manifest);
        return Ok(Vec::new());
    }
    // The manifest comes first, because readers of the entry start with it.
    let order = std::iter::once(bundle.manifest).chain(needed.into_iter().filter(|&id| id != bundle.manifest));
    order.map(|content| Ok(blobs.read_small(content, INLINE_MAX as u64)?)).collect()
}
