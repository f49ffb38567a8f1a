//! Which blobs this node must not remove: the files of the inventory, and what the node itself uses. Every removal asks
//! here, so none happens while the answer may be incomplete.

use std::collections::{BTreeSet, HashMap};

use blobs::{BlobError, BlobStore};
use proto::ContentId;
use rules::keeping::{Form, Need, Root, of_job};

use super::{Cleanup, paused};
use crate::bundle::{contents, read_manifest};
use crate::cache;
use crate::error::NodeError;
use crate::files_disk;
use crate::inventory::Inventory;
use crate::jobs::prepare::steps::needed_outputs;
use crate::jobs::results::script_directory;

/// For each blob, the number of items and other uses that need it.
pub(super) struct References {
    counts: HashMap<ContentId, u32>,
    /// The manifests whose files were counted.
    counted: BTreeSet<ContentId>,
    blobs: BlobStore,
}

impl References {
    /// Blocks.
    pub(super) fn read(cleanup: &Cleanup) -> Result<Self, NodeError> {
        Self::of(cleanup, &Inventory::read(&cleanup.context.store)?)
    }

    /// Each item counts once. Blocks.
    pub(super) fn of(cleanup: &Cleanup, inventory: &Inventory) -> Result<Self, NodeError> {
        let context = &cleanup.context;
        if let Some(damage) = cleanup.keeper.replication.journal_damage() {
            return Err(paused(&damage));
        }
        if let Some(name) = &inventory.unreadable {
            return Err(paused(&format!("this version cannot read the record {name}; upgrade this node")));
        }
        if files_disk::is_missing(&context.home) {
            return Err(paused("the disk with the files is not mounted; mount it"));
        }
        let mut all = Self { counts: HashMap::new(), counted: BTreeSet::new(), blobs: context.blobs.for_copies() };
        let damaged: BTreeSet<ContentId> = all.blobs.damaged()?.into_iter().map(|(id, _)| id).collect();
        for original in inventory.derive_lists(&context.blobs) {
            all.add(Root::manifest(original));
        }
        for (item, named) in inventory.items() {
            let is_unreadable =
                !all.add(item.root) || (item.root.form == Form::Manifest && damaged.contains(&item.root.id));
            if is_unreadable && !item.need.may_be_gone {
                return Err(paused(&format!(
                    "the list of files in the {} cannot be read; see fnode storage",
                    named[0].describe(context)
                )));
            }
        }
        for root in own_uses(cleanup)? {
            all.add(root);
        }
        for id in cached(cleanup)? {
            all.add(Root::blob(id));
        }
        Ok(all)
    }

    /// Returns `false` for a manifest that is here and cannot be read. Without the manifest, this node has no copy.
    fn add(&mut self, root: Root) -> bool {
        *self.counts.entry(root.id).or_default() += 1;
        match (root.form == Form::Manifest).then(|| read_manifest(&self.blobs, root.id)) {
            Some(Ok(files)) => {
                self.counted.insert(root.id);
                let files = contents(root.id, &files).into_iter().filter(|&id| id != root.id);
                files.for_each(|id| *self.counts.entry(id).or_default() += 1);
                true
            }
            None | Some(Err(NodeError::Blob(BlobError::Missing(_)))) => true,
            Some(Err(_)) => false,
        }
    }

    /// Counts the files of a list that is not stored.
    pub(super) fn keep(&mut self, files: &proto::Manifest) {
        files.contents().for_each(|(id, _)| *self.counts.entry(id).or_default() += 1);
    }

    /// Takes back the reference of one item or cached result. Returns the bytes that nothing needs any more. Blocks.
    pub(super) fn release(&mut self, root: Root) -> u64 {
        let files =
            (root.form == Form::Manifest && self.counted.remove(&root.id)).then(|| read_manifest(&self.blobs, root.id));
        let mut bytes = 0;
        for id in contents(root.id, &files.and_then(Result::ok).unwrap_or_default()) {
            if let Some(count @ 1..) = self.counts.get_mut(&id) {
                *count -= 1;
                bytes += if *count == 0 { self.blobs.has(id).unwrap_or(0) } else { 0 };
            }
        }
        bytes
    }

    pub(super) fn needs(&self, id: ContentId) -> bool {
        self.counts.get(&id).is_some_and(|&count| count > 0)
    }

    /// Whether a blob was needed before a release.
    pub(super) fn was_needed(&self, id: ContentId) -> bool {
        self.counts.contains_key(&id)
    }

    pub(super) fn into_needed(self) -> BTreeSet<ContentId> {
        self.counts.into_iter().filter(|&(_, count)| count > 0).map(|(id, _)| id).collect()
    }
}

/// The blobs that programs of this node may load from the cache. Blocks.
pub(super) fn cached(cleanup: &Cleanup) -> Result<BTreeSet<ContentId>, NodeError> {
    let mut all = BTreeSet::new();
    cache::for_each_content(&cleanup.cache, |content| all.extend([content]))?;
    Ok(all)
}

/// What this node needs for now, whoever else has it.
fn own_uses(cleanup: &Cleanup) -> Result<BTreeSet<Root>, NodeError> {
    let (context, jobs) = (&cleanup.context, &cleanup.jobs);
    // Peers fetch snapshots of the log as blobs.
    let mut roots: BTreeSet<Root> =
        cleanup.keeper.replication.snapshots().iter().map(|it| Root::blob(it.name.id)).collect();
    for job in jobs.archives.queued_jobs() {
        roots.extend(of_job(job.group, &context.job(job)?.unwrap_or_default(), Need::IN_USE).iter().map(|it| it.root));
    }
    for run in jobs.running() {
        roots.extend(script_directory::known(jobs, &run).contents().map(Root::blob));
        roots.extend(
            jobs.versions.lineage(run.attempt.job, &run.spec)?.read.iter().map(|it| Root::manifest(it.manifest)),
        );
    }
    for (job, files) in jobs.tracks().latest_files() {
        let (record, root) = (context.job(job)?.unwrap_or_default(), Root::manifest(files));
        let need = Need::of_job(&context.group(job.group)?.unwrap_or_default(), &record, false, 0);
        roots.extend(
            need.filter(|&need| of_job(job.group, &record, need).iter().all(|it| it.root != root)).map(|_| root),
        );
    }
    crate::records::for_each_group(&context.store, true, |_, group| {
        roots.extend(needed_outputs(jobs, group)?.into_iter().map(Root::manifest));
        Ok(())
    })?;
    Ok(roots)
}
