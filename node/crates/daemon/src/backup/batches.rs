//! Saves the smallest files of a backup in batches. The files of a batch share one fetch from other nodes, and their syncs.

use blobs::BlobStore;
use proto::NodeId;

use super::Meter;
use super::repository::{Content, Repository, path_of, store_failed};
use crate::blob_link::BlobLink;
use crate::error::{NodeError, blocking};

/// A larger file takes longer than its sync, and is uploaded alone.
const FILE_BYTES_MAX: u64 = 256 << 10;
/// A batch is in memory, and ends at one of these limits.
const BATCH_BYTES: u64 = 16 << 20;
const BATCH_FILES: usize = 4_096;

/// Where the files come from.
pub(super) struct BatchSources<'a> {
    pub(super) own: &'a BlobStore,
    /// Fetches into a store of its own.
    pub(super) link: &'a BlobLink,
    pub(super) providers: &'a [NodeId],
}

/// What a store had of a batch.
#[derive(Default)]
struct ReadFiles {
    found: Vec<(Content, Vec<u8>)>,
    absent: Vec<Content>,
}

/// Returns the uploaded files and the others. These are large or could not be read, and the caller tries each alone.
pub(super) async fn upload_in_batches(
    repository: &Repository,
    sources: &BatchSources<'_>,
    files: Vec<Content>,
    meter: &Meter<'_>,
) -> Result<(Vec<Content>, Vec<Content>), NodeError> {
    let (mut tiny, mut left): (Vec<Content>, Vec<Content>) =
        files.into_iter().partition(|&(_, size)| size <= FILE_BYTES_MAX);
    let mut uploaded = Vec::new();
    while !tiny.is_empty() {
        let ReadFiles { found, absent } = sources.read(take_batch(&mut tiny)).await?;
        left.extend(absent);
        uploaded.extend(found.iter().map(|(file, _)| *file));
        let bytes = found.iter().map(|((_, size), _)| size).sum();
        let objects = Vec::from_iter(found.into_iter().map(|((id, _), bytes)| (path_of(id), bytes)));
        meter
            .follow(bytes, || 0, repository.objects.put_all(&repository.place, objects))
            .await
            .map_err(store_failed)?;
    }
    Ok((uploaded, left))
}

fn take_batch(files: &mut Vec<Content>) -> Vec<Content> {
    let (mut batch, mut bytes) = (Vec::new(), 0);
    while batch.len() < BATCH_FILES
        && bytes < BATCH_BYTES
        && let Some(file) = files.pop()
    {
        bytes += file.1;
        batch.push(file);
    }
    batch
}

impl BatchSources<'_> {
    async fn read(&self, batch: Vec<Content>) -> Result<ReadFiles, NodeError> {
        let own = self.own.clone();
        let ReadFiles { mut found, absent } = blocking(move || Ok(read_from(&own, batch))).await?;
        if let Err(error) = self.link.fetch(&absent, self.providers).await {
            tracing::debug!(%error, "the backup asks for some files one by one");
        }
        let scratch = self.link.blobs.clone();
        let fetched = blocking(move || {
            let fetched = read_from(&scratch, absent);
            fetched.found.iter().try_for_each(|((id, _), _)| scratch.discard(*id))?;
            Ok(fetched)
        });
        let fetched = fetched.await?;
        found.extend(fetched.found);
        Ok(ReadFiles { found, absent: fetched.absent })
    }
}

/// Only verified files are found. Blocks.
fn read_from(blobs: &BlobStore, files: Vec<Content>) -> ReadFiles {
    let mut read = ReadFiles::default();
    for (id, size) in files {
        match blobs.read_small(id, size) {
            Ok(bytes) => read.found.push(((id, size), bytes)),
            Err(error) => {
                tracing::debug!(%error, "the backup looks for this file in another place");
                read.absent.push((id, size));
            }
        }
    }
    read
}
