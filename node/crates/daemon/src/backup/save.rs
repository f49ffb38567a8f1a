//! Makes a backup of the running cluster: a snapshot of the log, and the files that its records name. Files of other nodes
//! pass through this one and do not stay.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read as _, Seek as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use api::backup::{BackupInfo, BackupRequest, BackupResult};
use blobs::{BlobError, BlobStore};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use objects::{OnWait, StorageError, Why};
use proto::history::record::{Record, RecordKey};
use proto::history::snapshot::{Reading, SnapshotPart};
use proto::model::codec;
use proto::{ContentId, Manifest, NodeId};
use rules::keeping::{Form, Item, Need, Root, of_group, of_job};

use super::batches::{BatchSources, upload_in_batches};
use super::contents::affected;
use super::lock::PlaceLock;
use super::repository::{BackupIndex, Content, FORMAT, Repository, path_of, store_failed, time_of};
use super::{Backups, Meter, OnProgress, SMALL_AT_ONCE, SMALL_MAX};
use crate::blob_link::BlobLink;
use crate::bundle::read_manifest;
use crate::context::{Context, unix_ms};
use crate::error::{NodeError, blocking};
use crate::inventory::{Inventory, STORAGE_NOTES, is_inline_blob};
use crate::peer_requests::PeerCall;

/// A running job can replace its checkpoint before that is saved. The backup then takes another snapshot, up to this number.
const ROUNDS_MAX: usize = 3;
/// Maximum size of the lines about missing files in the description of a backup, which is read up to 1 MiB.
const AFFECTED_BYTES_MAX: usize = 200_000;

const JOURNAL_LOSS: &str = "records or short logs: the journal of this node is damaged";

/// What the records of a snapshot name.
#[derive(Default)]
struct SnapshotNames {
    jobs: u64,
    /// The checkpoints of unfinished jobs.
    running: BTreeMap<Root, Item>,
    others: BTreeMap<Root, Item>,
}

/// A backup in progress.
struct BackupRun<'a> {
    context: &'a Context,
    repository: &'a Repository,
    /// Fetches into a store of its own.
    link: BlobLink,
    providers: Vec<NodeId>,
    stored: BTreeMap<ContentId, u64>,
    report: OnProgress<'a>,
    new_bytes: u64,
}

/// The files of a round: those in the place, and those that no node has.
#[derive(Default)]
struct SavedFiles {
    present: BTreeMap<ContentId, u64>,
    missing: BTreeSet<ContentId>,
}

impl Backups {
    /// Adds a backup to a place. If this fails or is dropped, earlier backups stay valid, and the next one continues.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn save(
        &self,
        request: &BackupRequest,
        report: OnProgress<'_>,
        on_wait: OnWait,
    ) -> Result<BackupResult, NodeError> {
        let busy = |_| NodeError::Invalid("this node is making a backup already; wait until it ends".to_owned());
        let (context, turn) = (&*self.context, self.running.clone().try_lock_owned().map_err(busy)?);
        let retry_for = request.retry_for_s.map(Duration::from_secs);
        let on_wait = Arc::new(on_wait);
        let on_retry = on_wait.clone();
        let repository = Repository::open(&context.home, &request.place)?;
        let repository = repository.with_retries(retry_for, Box::new(move |why| on_retry(why)));
        let (home, place) = (context.home.clone(), request.place.clone());
        blocking(move || super::mounts::check(&home, &place)).await?;
        // Nothing is written into the place of another cluster, not even a lock.
        check_place(context, &repository).await?;
        let lock = PlaceLock::take(&repository, (context.me, turn), on_wait).await?;
        let result = lock.hold(Box::pin(self.save_locked(&repository, &lock, request, report))).await;
        lock.release().await;
        result
    }

    async fn save_locked(
        &self,
        repository: &Repository,
        lock: &PlaceLock,
        request: &BackupRequest,
        report: OnProgress<'_>,
    ) -> Result<BackupResult, NodeError> {
        let context = &*self.context;
        let newest = check_place(context, repository).await?;
        self.versions.catch_up().await?;
        let (dir, providers) = (context.home.backup_scratch(), context.event_loop.providers().await?);
        let _ = std::fs::remove_dir_all(&dir);
        // The snapshot passes through this disk, wherever the backup goes.
        context.store.check_room()?;
        let link = context.blob_link.to_store(BlobStore::open(&dir)?.without_packs());
        let stored = repository.stored().await?;
        let mut run = BackupRun { context, repository, link, providers, stored, report, new_bytes: 0 };
        let saved = self.save_all(&mut run, request).await;
        let _ = std::fs::remove_dir_all(&dir);
        // The names give the order, also after a clock was set back.
        let backup = BackupInfo { name: name_after(newest.as_deref()), ..saved? };
        lock.check().await?;
        repository.commit(&backup).await?;
        let (home, place) = (context.home.clone(), request.place.clone());
        if let Err(error) = blocking(move || Ok(super::mounts::remember(&home, &place))).await? {
            tracing::warn!(%error, "the next backup will not notice if its disk is not mounted");
        }
        let place = repository.place.to_string();
        let note =
            serde_json::json!({"unix_ms": unix_ms(), "place": place, "name": backup.name, "missing": backup.missing});
        if let Err(error) = context.event_loop.write(STORAGE_NOTES.put("backup", &note)).await {
            tracing::warn!(%error, "the backup is complete, but fnode storage will not show it");
        }
        let removed = if request.keep > 0 { repository.prune(request.keep as usize).await? } else { Vec::new() };
        Ok(BackupResult { place, backup, new_bytes: run.new_bytes, removed })
    }

    async fn save_all(&self, run: &mut BackupRun<'_>, request: &BackupRequest) -> Result<BackupInfo, NodeError> {
        let (context, repository, mut round) = (run.context, run.repository, 0);
        let unusable = |source| BlobError::Io { verb: "write to", path: context.home.backup_scratch(), source };
        let (signed, snapshot, jobs, files) = loop {
            round += 1;
            let snapshot = tempfile::NamedTempFile::new_in(context.home.backup_scratch()).map_err(unusable)?;
            let signed = context.store.export(self.signer.clone(), snapshot.reopen().map_err(unusable)?).await?;
            let (file, shared) = (snapshot.reopen().map_err(unusable)?, self.context.clone());
            let (mut named, inventory) =
                blocking(move || Ok((read_names(file), Inventory::read(&shared.store)?))).await?;
            let mut files = SavedFiles::default();
            let SnapshotNames { jobs, running, others } =
                named.as_mut().map_err(|it| NodeError::Invalid(it.to_string()))?;
            run.save_files(running, &mut files).await?;
            if files.missing.is_empty() || round == ROUNDS_MAX {
                // The inventory is a moment newer than the snapshot, and knows what may be gone.
                others.append(running);
                for original in inventory.replaced_bundles() {
                    others.remove(&original);
                }
                others.extend(inventory.items().map(|(item, _)| (item.root, item)));
                files.missing.clear();
                run.save_files(others, &mut files).await?;
                break (signed, snapshot.reopen().map_err(unusable)?, *jobs, files);
            }
        };
        let view = context.event_loop.view().await?;
        let away = view.nodes.iter().filter(|(node, it)| {
            !it.record.removed && !it.is_temporary() && **node != view.me && !run.providers.contains(node)
        });
        let away: Vec<&str> = away.filter_map(|(_, seen)| Some(seen.record.joined.as_ref()?.1.as_str())).collect();
        if !away.is_empty() && !request.skip_missing && (request.secrets || !files.missing.is_empty()) {
            let what = if files.missing.is_empty() { "secrets" } else { "files that no other node has" };
            let remedy = "try again when it is back, or use --skip-missing";
            let names = away.join(", ");
            return Err(NodeError::Invalid(format!(
                "no backup was made: {names} cannot be reached and may have {what}; {remedy}"
            )));
        }
        let mut secrets = BTreeMap::new();
        for (id, value) in
            if request.secrets { run.secrets(self, request.skip_missing).await? } else { BTreeMap::new() }
        {
            secrets.insert(id.to_string(), repository.write(value).await?);
        }
        repository
            .objects
            .put_verified(&repository.place, &path_of(signed.name.id), snapshot, signed.name.id)
            .await
            .map_err(store_failed)?;
        let (snapshot, signature) =
            ((signed.name.id, signed.name.size), repository.write(codec::encode(&signed)).await?);
        let index = BackupIndex { snapshot, signature, secrets, files: files.present };
        let journal = context.store.damage().has_loss().then(|| JOURNAL_LOSS.to_owned());
        Ok(BackupInfo {
            format: FORMAT,
            name: String::new(),
            cluster: context.cluster.1.clone(),
            node: context.me.to_string(),
            software: env!("CARGO_PKG_VERSION").to_owned(),
            jobs,
            files: index.files.len() as u64,
            total_bytes: index.files.values().sum(),
            missing: (files.missing.len() + journal.iter().len()) as u64,
            affected: journal.into_iter().chain(run.affected(&files.missing).await?).collect(),
            secrets: index.secrets.len() as u64,
            index: repository.write(index.to_text().into_bytes()).await?.0.to_string(),
        })
    }
}

/// Refuses the place of another cluster, and makes a new directory private. Returns the name of the newest backup.
async fn check_place(context: &Context, repository: &Repository) -> Result<Option<String>, NodeError> {
    let (mut names, place, nodes) = (repository.names().await?, &repository.place, context.store.nodes()?);
    // Names of clusters are often equal. A restored cluster still knows the old nodes, and a new one does not.
    for name in names.iter().rev() {
        let Ok(BackupInfo { cluster, node, .. }) = repository.info(name).await else { continue };
        if nodes.iter().any(|(id, _)| id.to_string() == node) {
            break;
        }
        let remedy = "get it back with fnode restore, or choose another place";
        return Err(NodeError::Invalid(format!("{place} has backups of another cluster, {cluster:?}; {remedy}")));
    }
    if let Some(dir) = place.directory().filter(|dir| !dir.starts_with(context.home.dir())) {
        // The first upload reports an error.
        let _ = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir);
    }
    Ok(names.pop())
}

/// The current time as a name, or the moment after `newest` if that is later.
fn name_after(newest: Option<&str>) -> String {
    let after = newest.and_then(time_of).map_or(UNIX_EPOCH, |time| time + Duration::from_millis(1));
    let now = after.max(UNIX_EPOCH + Duration::from_millis(unix_ms()));
    humantime::format_rfc3339_millis(now).to_string().replace(':', "-")
}

/// Blocks.
fn read_names(mut snapshot: File) -> io::Result<SnapshotNames> {
    let (mut named, mut reading, mut piece) = (SnapshotNames::default(), Reading::default(), vec![0; 1 << 20]);
    loop {
        let len = snapshot.read(&mut piece)?;
        if len == 0 {
            return Ok(named);
        }
        reading.push(&piece[..len]);
        while let Some((part, ..)) = reading.part().map_err(io::Error::other)? {
            let SnapshotPart::Record(key, record) = part else { continue };
            let by_root = |items: Vec<Item>| items.into_iter().map(|item| (item.root, item));
            match (key, &*record) {
                (RecordKey::Group(id), Record::Group(group)) => {
                    let spec = group.submitted.as_ref().map(|it| &it.spec).filter(|it| it.parent.is_none());
                    named.jobs += spec.filter(|_| !group.marks.deleted).map_or(0, |spec| spec.len());
                    named.others.extend(by_root(of_group(id, group, Need::PROTECTED)));
                }
                (RecordKey::Job(id), Record::Job(job)) if job.outcome.is_none() => {
                    let items = of_job(id.group, job, Need::IN_USE).into_iter();
                    named.running.extend(items.map(|item| (item.root, Item { need: Need::IN_USE, ..item })));
                }
                (RecordKey::Job(id), Record::Job(job)) => {
                    named.others.extend(by_root(of_job(id.group, job, Need::PROTECTED)))
                }
                _ => {}
            }
        }
    }
}

impl BackupRun<'_> {
    async fn save_files(&mut self, named: &BTreeMap<Root, Item>, saved: &mut SavedFiles) -> Result<(), NodeError> {
        // Small logs are in the snapshot itself.
        let blobs = || named.values().filter(|item| item.root.form == Form::Blob && !is_inline_blob(item));
        let (mut wanted, this): (BTreeMap<ContentId, u64>, &Self) =
            (blobs().map(|it| (it.root.id, it.bytes)).collect(), self);
        let mut required: BTreeSet<ContentId> =
            blobs().filter(|it| !it.need.may_be_gone).map(|it| it.root.id).collect();
        let manifests: Vec<Item> = named.values().filter(|item| item.root.form == Form::Manifest).copied().collect();
        let read = stream::iter(manifests)
            .map(|item| async move { (item.root.id, item.need, this.manifest(item.root.id).await) });
        let mut read = read.buffer_unordered(SMALL_AT_ONCE);
        while let Some((id, need, manifest)) = read.next().await {
            let Some((size, files)) = manifest? else {
                saved.missing.extend((!need.may_be_gone).then_some(id));
                continue;
            };
            wanted.extend(files.contents().chain([(id, size)]));
            required.extend(files.contents().map(|(id, _)| id).chain([id]).filter(|_| !need.may_be_gone));
        }
        drop(read);
        let new = wanted.iter().map(|(&id, &size)| (id, size)).filter(|(id, size)| this.stored.get(id) != Some(size));
        let new = Vec::from_iter(new);
        let meter =
            &Meter { done: Default::default(), total: new.iter().map(|(_, size)| size).sum(), report: this.report };
        let sources = BatchSources { own: &this.context.blobs, link: &this.link, providers: &this.providers };
        let (uploaded, left) = upload_in_batches(this.repository, &sources, new, meter).await?;
        let mut results: Vec<(Content, bool)> = uploaded.into_iter().map(|file| (file, true)).collect();
        let (small, large): (Vec<Content>, Vec<Content>) = left.into_iter().partition(|&(_, size)| size <= SMALL_MAX);
        for (files, at_once) in [(small, SMALL_AT_ONCE), (large, 1)] {
            let copies = stream::iter(files).map(|it| async move { this.upload(it, meter).await.map(|is| (it, is)) });
            results.extend(copies.buffer_unordered(at_once).try_collect::<Vec<_>>().await?);
        }
        for ((id, size), is_saved) in results {
            if is_saved {
                self.stored.insert(id, size);
                self.new_bytes += size;
            } else {
                wanted.remove(&id);
                saved.missing.extend(required.take(&id));
            }
        }
        saved.present.extend(wanted);
        Ok(())
    }

    /// A manifest and its size. An earlier backup may have one that the cluster has removed.
    async fn manifest(&self, id: ContentId) -> Result<Option<(u64, Manifest)>, NodeError> {
        let read_from = |blobs: &BlobStore| {
            let blobs = blobs.clone();
            blocking(move || Ok(blobs.has(id).zip(read_manifest(&blobs, id).ok())))
        };
        if let Some(found) = read_from(&self.context.blobs).await? {
            return Ok(Some(found));
        }
        if self.link.fetch_manifest(id, &self.providers).await.is_ok() {
            return read_from(&self.link.blobs).await;
        }
        if self.stored.contains_key(&id)
            && let Ok(bytes) = self.repository.read(id).await
        {
            return Ok(codec::decode(&bytes).ok().map(|manifest| (bytes.len() as u64, manifest)));
        }
        self.check_gone(id, &[]).await.map(|()| None)
    }

    /// Returns false if no node has an intact copy of the file.
    async fn upload(&self, (id, size): Content, meter: &Meter<'_>) -> Result<bool, NodeError> {
        if let Ok(file) = self.context.blobs.open_unverified(id) {
            match self.send((id, size), file, meter).await {
                Err(StorageError { why: Why::Altered(_), .. }) => meter.take_back(size),
                sent => return sent.map(|()| true).map_err(store_failed),
            }
            let blobs = self.context.blobs.clone();
            if let Err(error) = blocking(move || Ok(blobs.check(id)?)).await {
                tracing::warn!(%error, "the backup cannot read a file of this node");
            }
        }
        if self.link.fetch(&[(id, size)], &self.providers).await.is_err()
            && let Err(damaged) = self.link.fetch_or_find_damage(id, size, &self.providers).await
        {
            return meter.follow(size, || 0, self.check_gone(id, &damaged)).await.map(|()| false);
        }
        let file = self.link.blobs.open_unverified(id)?;
        self.link.blobs.discard(id)?;
        self.send((id, size), file, meter).await.map(|()| true).map_err(|error| match error.why {
            Why::Altered(_) => BlobError::Corrupt(id).into(),
            _ => store_failed(error),
        })
    }

    async fn send(&self, (id, size): Content, file: File, meter: &Meter<'_>) -> Result<(), StorageError> {
        let (Repository { objects, place }, path, same) = (self.repository, path_of(id), file.try_clone().ok());
        let so_far = || same.as_ref().and_then(|mut file| file.stream_position().ok()).unwrap_or(0);
        meter.follow(size, so_far, objects.put_verified(place, &path, file, id)).await
    }

    /// Names the jobs and versions that lack files, as far as the description has room.
    async fn affected(&self, missing: &BTreeSet<ContentId>) -> Result<Vec<String>, NodeError> {
        let read = |id| async move {
            self.stored.get(&id)?;
            Some(self.manifest(id).await.ok()??.1)
        };
        let (mut lines, mut bytes) = (affected(&self.context.store, missing, read).await?, 0);
        let count = lines.len();
        lines.retain(|line| {
            bytes += line.len();
            bytes <= AFFECTED_BYTES_MAX
        });
        lines.extend((count > lines.len()).then(|| format!("{} others", count - lines.len())));
        Ok(lines)
    }

    /// Fails unless each node has no copy or a damaged one. A failed transfer must not look like a missing file.
    async fn check_gone(&self, id: ContentId, damaged: &[NodeId]) -> Result<(), NodeError> {
        for &node in self.providers.iter().filter(|node| !damaged.contains(node)) {
            let answer = PeerCall::having(vec![id]).send(self.context, node).await;
            if !matches!(answer.as_deref(), Ok([false])) {
                let cause = answer.err().map(|error| format!(": {error}")).unwrap_or_default();
                let remedy = "see fnode status, and whether this node's disk has room for the largest file";
                let (file, node) = (id.short(), node.short());
                return Err(NodeError::Invalid(format!(
                    "no backup was made: node {node} did not send {file}{cause}; {remedy}"
                )));
            }
        }
        Ok(())
    }

    /// All secrets and shells, by their ids.
    async fn secrets(&self, backups: &Backups, skip_missing: bool) -> Result<BTreeMap<ContentId, Vec<u8>>, NodeError> {
        backups.private.secrets().await?;
        let store = self.context.store.clone();
        let inventory = blocking(move || Inventory::read(&store)).await?;
        let mut all = BTreeMap::new();
        for (item, named) in inventory.items().filter(|(item, _)| item.root.form == Form::Secret) {
            match backups.private.fetch_from(item.root.id, &self.providers).await {
                Some(value) => drop(all.insert(item.root.id, value)),
                None if skip_missing || item.need.may_be_gone => {}
                None => {
                    let what = named[0].describe(self.context);
                    let why = format!("no backup was made: no node has the {what}; try again, or use --skip-missing");
                    return Err(NodeError::Invalid(why));
                }
            }
        }
        Ok(all)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_follows_the_newest_one_also_if_the_clock_is_behind() {
        assert_eq!(name_after(Some("2999-01-02T03-04-05.006Z")), "2999-01-02T03-04-05.007Z");
        assert!(name_after(Some("2001-01-02T03-04-05.006Z")).as_str() > "2026");
    }
}
