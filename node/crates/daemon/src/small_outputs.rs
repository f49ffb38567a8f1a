//! Small outputs travel in the entry that ends their attempt, so they are on a second disk when the job counts as ended.
//! Snapshots do not keep them. The worker and the node with the second copy therefore store them like other outputs.

use proto::model::codec;
use proto::model::job::BundleRef;
use proto::{ContentId, Manifest};

/// Maximum size of the files with their manifest. Every node has them until its next snapshot.
pub(crate) const BYTES_MAX: u64 = 4 << 10;
const FILES_MAX: u32 = 16;

/// The manifest and the files of `outputs`, if they are small and `read` finds them all.
pub(crate) fn contents(outputs: BundleRef, read: impl Fn(ContentId) -> Option<Vec<u8>>) -> Option<Vec<Vec<u8>>> {
    let room = BYTES_MAX.checked_sub(outputs.total_bytes).filter(|_| outputs.files <= FILES_MAX)?;
    let encoded = read(outputs.manifest).filter(|bytes| bytes.len() as u64 <= room)?;
    let manifest = codec::decode::<Manifest>(&encoded).ok()?;
    // The size in `outputs` lacks the list of times.
    let manifest = Some(manifest).filter(|it| it.total_bytes() + encoded.len() as u64 <= BYTES_MAX)?;
    manifest.contents().map(|(id, _)| read(id)).chain([Some(encoded)]).collect()
}
