//! The one list of everything that the cluster must keep. The keeper copies it, a backup saves it, and the clean-up
//! spares it. `sources.rs` has a function for each feature, which only names its files.

mod sources;

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use proto::experiment::dropped::SmallerBundle;
use proto::history::event::INLINE_MAX;
use proto::{Collection, ContentId, JobId};
use rules::keeping::{Item, ItemKind};
use store::Store;

use crate::bundle::read_manifest;
use crate::context::{Context, unix_ms};
use crate::error::NodeError;

/// The collection with a document for each item whose loss a user has accepted. Its name is the id of the root.
pub(crate) const ACCEPTED_LOSSES: Collection<String> = Collection::plain("storage/lost");

/// The collection with the true ends of groups that ended while a clock was behind, in milliseconds since 1970.
pub(crate) const WITNESSED_ENDS: Collection<u64> = Collection::plain("storage/ends");

/// What `fnode storage` shows besides its counts: the last backup.
pub(crate) const STORAGE_NOTES: Collection<serde_json::Value> = Collection::json("storage");

/// Whose items these are. The jobs of a user in a project share one.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ItemOwner {
    pub(crate) project: String,
    pub(crate) user: String,
    /// Such as `images@v3`. Empty for jobs.
    pub(crate) name: String,
    /// The collection that has its earlier versions. Empty if there are none.
    pub(crate) series: String,
}

/// An item, as one owner names it.
#[derive(Clone)]
pub(crate) struct NamedItem {
    pub(crate) item: Item,
    pub(crate) owner: Arc<ItemOwner>,
    /// Set for the items of jobs, whose group is [`Item::key`].
    member: Option<proto::Member>,
}

#[derive(Default)]
pub(crate) struct Inventory {
    /// Sorted by root, and then by kind.
    pub(crate) named: Vec<NamedItem>,
    /// A document that this version cannot read, and that may name more files.
    pub(crate) unreadable: Option<String>,
    /// The bundles from which files were dropped.
    smaller: Vec<SmallerBundle>,
    owners: HashSet<Arc<ItemOwner>>,
    has_inline: bool,
}

impl Inventory {
    /// Everything, also the small files that are in the journal. Blocks.
    pub(crate) fn read(store: &Store) -> Result<Self, NodeError> {
        Self { has_inline: true, ..Self::default() }.fill(store, unix_ms())
    }

    /// The items that need copies, because they are not in the journal. Blocks.
    pub(crate) fn read_copied(store: &Store, now_unix_ms: u64) -> Result<Self, NodeError> {
        let mut all = Self::default().fill(store, now_unix_ms)?;
        let mut last = None;
        all.named.retain(|NamedItem { item, .. }| {
            if item.kind != ItemKind::Code || item.bytes > INLINE_MAX as u64 {
                return true;
            }
            last.take_if(|(root, _)| *root != item.root);
            last.get_or_insert_with(|| (item.root, !matches!(store.inline(item.root.id), Ok(Some(_))))).1
        });
        Ok(all)
    }

    fn fill(mut self, store: &Store, now_unix_ms: u64) -> Result<Self, NodeError> {
        self.add_all(store, now_unix_ms)?;
        let accepted = ACCEPTED_LOSSES.by_id::<ContentId, _>(store)?;
        self.named.iter_mut().for_each(|it| it.item.need.may_be_gone |= accepted.contains_key(&it.item.root.id));
        self.named.sort_unstable_by_key(|it| (it.item.root, it.item.kind, it.item.key));
        Ok(self)
    }

    /// Stores the list of each smaller bundle whose original is here, so that its files count as a copy. Returns the
    /// originals for which that has failed. Blocks.
    pub(crate) fn derive_lists(&self, blobs: &blobs::BlobStore) -> Vec<ContentId> {
        let is_lacking =
            |it: &&SmallerBundle| blobs.has(it.rest.manifest).is_none() && blobs.has(it.original).is_some();
        let has_failed = |it: &&SmallerBundle| {
            let list = read_manifest(blobs, it.original).map(|files| proto::model::codec::encode(&it.files(&files)));
            let stored = list.and_then(|list| Ok(blobs.put_bytes(&list)?));
            stored.inspect_err(|error| tracing::warn!(%error, "cannot derive a list of files")).ok()
                != Some(it.rest.manifest)
        };
        self.smaller.iter().filter(is_lacking).filter(has_failed).map(|it| it.original).collect()
    }

    /// The bundles from which files were dropped. The records of a snapshot still name them, because it keeps the
    /// fields of a job apart.
    pub(crate) fn replaced_bundles(&self) -> impl Iterator<Item = rules::keeping::Root> {
        self.smaller.iter().map(|it| rules::keeping::Root::manifest(it.original))
    }

    /// Each content once with its strictest need, and all who name it.
    pub(crate) fn items(&self) -> impl Iterator<Item = (Item, &[NamedItem])> {
        self.named.chunk_by(has_same_root).map(merged)
    }

    /// The ids of the secrets and the shells. `None` if an unreadable document may name more.
    pub(crate) fn private_ids(&self) -> Option<BTreeSet<ContentId>> {
        let roots = self.named.iter().map(|it| it.item.root);
        let ids = roots.filter(|root| root.form == rules::keeping::Form::Secret).map(|root| root.id);
        self.unreadable.is_none().then(|| ids.collect())
    }

    fn owner(&mut self, owner: ItemOwner) -> Arc<ItemOwner> {
        let owner = self.owners.get(&owner).cloned().unwrap_or_else(|| Arc::new(owner));
        self.owners.insert(owner.clone());
        owner
    }

    fn add(&mut self, item: Item, owner: &Arc<ItemOwner>, member: Option<proto::Member>) {
        if self.has_inline || !is_inline_blob(&item) {
            self.named.push(NamedItem { item, owner: owner.clone(), member });
        }
    }
}

/// Whether it is a log or a cached result that is stored in the journal.
pub(crate) fn is_inline_blob(item: &Item) -> bool {
    matches!(item.kind, ItemKind::Log | ItemKind::CachedResult) && item.bytes <= INLINE_MAX as u64
}

fn has_same_root(one: &NamedItem, other: &NamedItem) -> bool {
    one.item.root == other.item.root
}

fn merged(same: &[NamedItem]) -> (Item, &[NamedItem]) {
    let merge = |all: Item, it: &NamedItem| Item {
        need: all.need.and(it.item.need),
        bytes: all.bytes.max(it.item.bytes),
        ..all
    };
    (same.iter().fold(same[0].item, merge), same)
}

/// How users know a kind, for one item and for all.
pub(crate) fn kind_names(kind: ItemKind) -> (&'static str, &'static str) {
    match kind {
        ItemKind::Secret => ("secret", "secrets"),
        ItemKind::Variables => ("variables", "variables"),
        ItemKind::Model => ("model", "models"),
        ItemKind::Dataset => ("dataset", "datasets"),
        ItemKind::Workspace => ("a save of workspace", "workspaces"),
        ItemKind::Image => ("image", "images"),
        ItemKind::Pin => ("files of", "services and schedules"),
        ItemKind::CachedResult => ("cached result", "protected cached results"),
        ItemKind::Code => ("code", "code"),
        ItemKind::Outputs => ("outputs", "outputs"),
        ItemKind::Checkpoint => ("checkpoint", "checkpoints"),
        ItemKind::Tracked => ("curves and artifacts", "curves and artifacts"),
        ItemKind::Log => ("log", "logs"),
        ItemKind::Input => ("input", "inputs"),
    }
}

/// Empty if the job has none.
pub(crate) fn job_name(context: &Context, group: proto::GroupId) -> String {
    let submitted = context.group(group).ok().flatten().and_then(|record| record.submitted);
    submitted.map(|it| it.spec.name.clone()).unwrap_or_default()
}

impl NamedItem {
    pub(crate) fn job(&self) -> Option<JobId> {
        self.member.map(|member| JobId { group: self.item.key, member })
    }

    /// For people.
    pub(crate) fn describe(&self, context: &Context) -> String {
        let kind = kind_names(self.item.kind).0;
        match self.job().map(|job| (job, job_name(context, job.group))) {
            Some((job, name)) if name.is_empty() => format!("{kind} of job {job}"),
            Some((job, name)) => format!("{kind} of job {name} ({job})"),
            None => format!("{kind} {}", self.owner.name),
        }
    }
}
