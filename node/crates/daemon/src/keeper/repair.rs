//! Fetches the copies that the last survey has given to this node. Many small items share one transfer and one sync.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use blobs::Wanted;
use futures::StreamExt as _;
use proto::{ContentId, NodeId};
use rules::keeping::{Form, ItemKind, Root};
use tokio::time::Instant;

use super::FileKeeper;
use crate::bundle::read_manifest;
use crate::error::{NodeError, blocking};
use crate::inventory::NamedItem;
use crate::spawn::lock;
use crate::versions::Polled;

/// A batch ends at this number of items, or of bytes.
const BATCH_ITEMS: usize = 4_096;
const BATCH_BYTES: u64 = 256 << 20;
/// One batch is synced while the next one arrives.
const BATCHES_AT_ONCE: usize = 2;
/// From this size in bytes, only the changed parts of a version are fetched.
const LARGE_VERSION: u64 = 64 << 20;
const PROGRESS_EVERY: Duration = Duration::from_secs(1);

/// A copy that this node should make.
#[derive(Clone)]
pub(super) struct Repair {
    pub(super) named: NamedItem,
    pub(super) sources: Vec<NodeId>,
    /// False if it is only worth a try: it may not fit, or files may be lost.
    pub(super) is_expected: bool,
}

/// What a batch needs.
#[derive(Default)]
struct MissingFiles {
    files: BTreeMap<ContentId, u64>,
    /// The items that fit, each with its missing blobs.
    items: Vec<(Repair, Vec<ContentId>)>,
    /// Items whose manifests have not arrived.
    unread: Vec<Repair>,
}

impl Repair {
    pub(super) fn order(&self) -> impl Ord {
        (!self.is_expected, self.sources.len(), &self.sources, self.named.item.kind)
    }
}

fn batches<'a>(repairs: impl Iterator<Item = &'a Repair>) -> Vec<Vec<Repair>> {
    let (mut all, mut bytes) = (Vec::<Vec<Repair>>::new(), 0_u64);
    for repair in repairs {
        bytes = bytes.saturating_add(repair.named.item.bytes);
        match all.last_mut() {
            Some(last) if last.len() < BATCH_ITEMS && bytes <= BATCH_BYTES && last[0].sources == repair.sources => {
                last.push(repair.clone())
            }
            _ => {
                bytes = repair.named.item.bytes;
                all.push(vec![repair.clone()]);
            }
        }
    }
    all
}

impl FileKeeper {
    /// Makes the urgent repairs of each survey, or the others. A newer survey replaces the rest of an older one.
    pub(super) async fn repair_all(self: Arc<Self>, is_urgent: bool) {
        let (mut surveys, mut suspected) = (self.survey.subscribe(), HashSet::new());
        while surveys.changed().await.is_ok() {
            let Some(survey) = surveys.borrow_and_update().clone() else { continue };
            let all = batches(survey.counts.repairs.iter().filter(|it| it.named.item.is_urgent() == is_urgent));
            drop(survey);
            // Two batches would both count on the room below a limit.
            let at_once = if self.replication.blobs_max.is_some() { 1 } else { BATCHES_AT_ONCE };
            let (before, newer) = (lock(&self.state).repaired_bytes, surveys.clone());
            let is_replaced = || newer.has_changed().unwrap_or(true) && lock(&self.state).repaired_bytes > before;
            let results =
                futures::stream::iter(all).map(|batch| self.repair(if is_replaced() { Vec::new() } else { batch }));
            let results: Vec<(usize, Vec<Repair>)> = results.buffer_unordered(at_once).collect().await;
            let made: usize = results.iter().map(|(made, _)| made).sum();
            let failed: Vec<Repair> = results.into_iter().flat_map(|(_, failed)| failed).collect();
            let has_failed_again = self.suspect_sources(&failed, &mut suspected).await;
            if made > 0 {
                tracing::info!(items = made, "made missing copies");
                lock(&self.state).failed_at = None;
                if !newer.has_changed().unwrap_or(true) {
                    self.wake_all();
                }
            } else if has_failed_again {
                lock(&self.state).failed_at = Some(Instant::now());
            }
        }
    }

    /// A source does not notice that it sends a damaged file, so it is asked to hash each failed item, once. Returns
    /// whether an item has failed after that.
    async fn suspect_sources(&self, failed: &[Repair], suspected: &mut HashSet<Root>) -> bool {
        let earlier = std::mem::replace(suspected, failed.iter().map(|it| it.named.item.root).collect());
        let (again, first): (Vec<&Repair>, Vec<&Repair>) =
            failed.iter().partition(|it| earlier.contains(&it.named.item.root));
        let mut questions = BTreeMap::<NodeId, Vec<Root>>::new();
        for repair in first {
            repair.sources.iter().for_each(|&node| questions.entry(node).or_default().push(repair.named.item.root));
        }
        for (node, roots) in questions {
            self.replication.holdings(node, &roots, true).await;
        }
        !again.is_empty()
    }

    /// Returns the number of new copies, and the expected ones that have failed.
    async fn repair(self: &Arc<Self>, batch: Vec<Repair>) -> (usize, Vec<Repair>) {
        let (made, mut failed) = match self.fetch_batch(batch.clone()).await {
            Ok(result) => result,
            Err(error) => {
                tracing::warn!(%error, "cannot make missing copies");
                (0, batch)
            }
        };
        failed.retain(|it| it.is_expected);
        if let Some(first) = failed.iter().find(|it| !it.named.item.need.may_be_gone) {
            tracing::warn!(items = failed.len(), "cannot copy the {} yet", first.named.describe(&self.context));
        }
        (made, failed)
    }

    async fn fetch_batch(self: &Arc<Self>, batch: Vec<Repair>) -> Result<(usize, Vec<Repair>), NodeError> {
        let Some(sources) = batch.first().map(|it| it.sources.clone()) else { return Ok((0, batch)) };
        let replication = self.replication.clone();
        if blocking(move || replication.room()).await? == 0 {
            return Ok((0, Vec::new()));
        }
        let (link, this, mut manifests) = (self.context.blob_link.in_background(), self.clone(), Vec::new());
        for Repair { named, .. } in &batch {
            let Root { id, form } = named.item.root;
            if let Some(job) =
                named.job().filter(|_| named.item.kind == ItemKind::Checkpoint && named.item.need.is_in_use)
            {
                self.context.blobs.note_checkpoint(job, id);
            }
            manifests.extend((form == Form::Manifest).then_some(Wanted { id, size: None }));
            if form == Form::Secret {
                self.private.take(id, &sources).await?;
            }
        }
        // One missing file must not cost the other items their copies, so the disk tells what has arrived.
        let _ = link.fetch_with_progress(manifests, &sources, &|_| {}).await;
        let MissingFiles { files, items, unread: mut failed } = blocking(move || this.missing_files(batch)).await?;
        for (Repair { named: NamedItem { item, owner, .. }, .. }, _) in &items {
            self.versions.note_if_save(&owner.series, item.root.id);
            let progress = self.progress();
            while !owner.series.is_empty()
                && item.bytes >= LARGE_VERSION
                && let Ok(Polled::Running(so_far)) =
                    self.versions.hold_with(link.clone(), &owner.series, item.root.id, PROGRESS_EVERY).await
            {
                progress(so_far.bytes_done);
            }
        }
        let (wanted, progress) =
            (files.iter().map(|(&id, &size)| Wanted { id, size: Some(size) }).collect(), self.progress());
        let (is_whole, this) =
            (link.fetch_with_progress(wanted, &sources, &|it| progress(it.bytes_done)).await.is_ok(), self.clone());
        blocking(move || {
            let (blobs, mut made, mut arrived) = (&this.context.blobs, 0, Vec::new());
            for (repair, missing) in items {
                let (before, root) = (arrived.len(), repair.named.item.root);
                arrived.extend(missing.iter().filter(|&&id| is_whole || blobs.has(id).is_some()));
                if arrived.len() - before == missing.len() {
                    made += 1
                } else {
                    failed.push(repair)
                }
                arrived.extend((root.form == Form::Manifest).then_some(root.id));
            }
            blobs.sync(&arrived)?;
            Ok((made, failed))
        })
        .await
    }

    /// Counts the bytes of one transfer, of which it gets the running total.
    fn progress(&self) -> impl Fn(u64) + Send + Sync {
        let counted = AtomicU64::new(0);
        move |bytes_done| {
            let more = bytes_done.saturating_sub(counted.fetch_max(bytes_done, Ordering::Relaxed));
            lock(&self.state).repaired_bytes += more;
            self.replication.note_fetched(more);
        }
    }

    /// Blocks.
    fn missing_files(&self, batch: Vec<Repair>) -> Result<MissingFiles, NodeError> {
        let (blobs, mut missing) = (self.context.blobs.for_copies(), MissingFiles::default());
        // An interrupted transfer continues with the space that it has.
        let mut room =
            self.replication.room()? + if self.replication.blobs_max.is_some() { 0 } else { blobs.partial_bytes()? };
        for repair in batch {
            let Root { id, form } = repair.named.item.root;
            let files: Option<BTreeMap<ContentId, u64>> = match form {
                Form::Manifest => {
                    read_manifest(&blobs, id).ok().inspect(|it| blobs.note_names(it)).map(|it| it.contents().collect())
                }
                Form::Blob => Some([(id, repair.named.item.bytes)].into()),
                Form::Secret => self.private.files.copy(id).map(|_| BTreeMap::new()),
            };
            let Some(mut files) = files else {
                missing.unread.push(repair);
                continue;
            };
            files.retain(|&id, _| blobs.has(id).is_none());
            let need = files
                .iter()
                .filter(|(id, _)| !missing.files.contains_key(id))
                .fold(0_u64, |sum, (_, &size)| sum.saturating_add(size));
            if need <= room {
                room -= need;
                missing.items.push((repair, files.keys().copied().collect()));
                missing.files.extend(files);
            } else if need > repair.named.item.bytes {
                // The log does not have its size, so the other nodes expect this one to have room.
                missing.unread.push(repair);
            }
        }
        Ok(missing)
    }
}
