//! Small outputs travel in the entry that ends their attempt, so they are on a second disk when the job counts as ended.
//! Snapshots do not keep them. The worker and the node with the second copy therefore store them like other outputs.

use std::collections::VecDeque;

use blobs::BlobStore;
use proto::entry::VerifiedEntry;
use proto::event::Event;
use proto::job::BundleRef;
use proto::{ContentId, Manifest, NodeId, codec};
use store::Store;

/// Maximum size of the files with their manifest. Every node has them until its next snapshot.
pub(crate) const BYTES_MAX: u64 = 4 << 10;
pub(crate) const FILES_MAX: u32 = 16;

/// The manifest and the files of `outputs`, if they are small and `read` finds them all.
pub(crate) fn contents(outputs: BundleRef, read: impl Fn(ContentId) -> Option<Vec<u8>>) -> Option<Vec<Vec<u8>>> {
    let room = BYTES_MAX.checked_sub(outputs.total_bytes).filter(|_| outputs.files <= FILES_MAX)?;
    let encoded = read(outputs.manifest).filter(|bytes| bytes.len() as u64 <= room)?;
    codec::decode::<Manifest>(&encoded).ok()?.contents().map(|(id, _)| read(id)).chain([Some(encoded)]).collect()
}

/// The last entries of other nodes with small outputs. Reading the journal would decode an entry for each of its files.
#[derive(Default)]
pub(crate) struct RecentOutputs(VecDeque<VerifiedEntry>);

impl RecentOutputs {
    const ENTRIES_MAX: usize = 256;
    const ENTRY_BYTES_MAX: usize = 2 << 20;

    pub(crate) fn note(&mut self, entries: &[VerifiedEntry], me: NodeId) {
        for entry in entries.iter().filter(|it| it.position().log.author != me && outputs_in(it).next().is_some()) {
            self.0.push_front(entry.clone());
            let mut bytes = 0;
            let fitting = self.0.iter().take(Self::ENTRIES_MAX).take_while(|entry| {
                bytes += entry.signed().bytes.len();
                bytes <= Self::ENTRY_BYTES_MAX
            });
            self.0.truncate(fitting.count());
        }
    }

    pub(crate) fn contents(&self, outputs: BundleRef) -> Option<Vec<Vec<u8>>> {
        let (_, inline) = self.0.iter().flat_map(outputs_in).find(|&(found, _)| found == outputs)?;
        let ids = Vec::from_iter(inline.iter().map(|bytes| ContentId::of(bytes)));
        contents(outputs, |id| Some(inline[ids.iter().position(|&it| it == id)?].clone()))
    }
}

fn outputs_in(entry: &VerifiedEntry) -> impl Iterator<Item = (BundleRef, &Vec<Vec<u8>>)> {
    entry.events().iter().filter_map(|event| match event {
        Event::AttemptFinished { finished, inline } => {
            Some((finished.outputs.filter(|it| it.total_bytes <= BYTES_MAX)?, inline))
        }
        _ => None,
    })
}

/// The outputs of many jobs then share one sync, which comes before that of their entries.
pub(crate) fn sync_with_journal(store: &Store, blobs: BlobStore) {
    store.before_each_write(move || {
        if let Err(error) = blobs.sync_promised() {
            tracing::warn!(%error, "cannot store the small outputs of jobs; the journal has them");
        }
    });
}
