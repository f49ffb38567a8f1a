//! Makes a new data directory from a backup. No node runs meanwhile. All is downloaded and verified beside its final place,
//! and moved there in the last step. The node gets a new identity and a new cluster, in which all old members are removed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use api::backup::BackupInfo;
use blobs::{BlobError, BlobStore};
use proto::history::entry::Identity;
use proto::history::event::Event;
use proto::history::log::Log;
use proto::private::secret::{NamedSecret, SecretKey, SecretOwner};
use proto::{ByteSize, ContentId};
use rules::cluster::view::BEFORE_RESTORE_LABEL;
use rules::pool::{Mode, POOLS, Pool};
use rules::schedule::{SCHEDULES, Schedule};

use super::OnProgress;
use super::contents::affected;
use super::opened::{DownloadTarget, OpenBackup, unwritable};
use super::repository::{Content, Repository, path_of};
use crate::bundle::read_manifest;
use crate::cluster::Cluster;
use crate::context::unix_ms;
use crate::error::NodeError;
use crate::private::restore_secret_of_node;
use crate::secrets::Secrets;
use local::home::Home;

#[derive(Clone, Copy)]
pub struct RestoreOptions {
    /// Go on without the files that are missing or damaged in the place.
    pub skip_missing: bool,
    /// Pause the active schedules and pools.
    pub paused: bool,
}

/// What a restore or a check has found.
pub struct RestoreReport {
    /// The files in the place that are missing or have other bytes.
    pub damaged: Vec<String>,
    /// A line for each use of these files.
    pub affected: Vec<String>,
    /// The names of the schedules and pools that are active in the backup.
    pub schedules: Vec<String>,
    pub pools: Vec<String>,
}

/// Reads and verifies all files of a backup.
///
/// # Errors
/// [`NodeError`].
pub async fn check(
    backup: &OpenBackup<'_>,
    skip_missing: bool,
    report: OnProgress<'_>,
) -> Result<RestoreReport, NodeError> {
    let target = DownloadTarget { path: &|_| "/dev/null".into(), take: &|_, _| Ok(()) };
    let damaged = download(backup, files_of(backup), &target, skip_missing, report).await?;
    describe(backup, &damaged, None).await
}

/// Restores a backup to `home`. After an error, `home` has no node.
///
/// # Errors
/// [`NodeError`].
pub async fn restore(
    repository: &Repository,
    info: &BackupInfo,
    (home, options): (&Home, RestoreOptions),
    report: OnProgress<'_>,
) -> Result<RestoreReport, NodeError> {
    if [home.identity(), home.store()].iter().any(|path| path.exists()) {
        let dir = home.dir().display();
        return Err(NodeError::Invalid(format!("{dir} has a node already; restore to a new directory with --home")));
    }
    // The files of an interrupted restore are used again.
    let aside = Home::new(&home.backup_scratch());
    let made = fs::DirBuilder::new().recursive(true).mode(0o700).create(aside.dir());
    made.map_err(|source| BlobError::Io { verb: "create", path: home.dir().to_owned(), source })?;
    let prepared = async {
        let backup = OpenBackup::open(repository, info, aside.dir()).await?;
        let filled = fill(&backup, &aside, options, report).await;
        backup.store.close().await;
        filled
    };
    let restored = prepared.await.inspect_err(|error| {
        if !matches!(error, NodeError::Unavailable(_)) {
            let _ = (fs::remove_dir_all(aside.dir()), fs::remove_dir(home.dir()));
        }
    })?;
    // The store comes last: a directory that has one is complete.
    for part in [Home::blobs, Home::secrets, Home::cluster, Home::identity, Home::store] {
        let (from, to) = (part(&aside), part(home));
        if from.exists() {
            let _ = fs::remove_dir_all(&to);
            fs::rename(from, &to).map_err(|source| BlobError::Io { verb: "create", path: to, source })?;
        }
    }
    let _ = (fs::remove_dir_all(aside.dir()), fs::File::open(home.dir()).and_then(|dir| dir.sync_all()));
    Ok(restored)
}

fn files_of(backup: &OpenBackup<'_>) -> Vec<Content> {
    let mut all = backup.index.files.clone();
    all.extend(backup.index.secrets.values().copied());
    all.into_iter().collect()
}

/// Makes a complete data directory around the store of `backup`.
async fn fill(
    backup: &OpenBackup<'_>,
    home: &Home,
    options: RestoreOptions,
    report: OnProgress<'_>,
) -> Result<RestoreReport, NodeError> {
    let (blobs, partial, all) = (BlobStore::open(&home.blobs())?, home.dir().join("downloads"), files_of(backup));
    fs::create_dir_all(&partial).map_err(unwritable(&partial))?;
    let path = |id: ContentId| partial.join(id.to_string());
    let wanted: Vec<Content> = all.iter().copied().filter(|&(id, _)| blobs.has_intact(id).is_none()).collect();
    let rest = |&(id, size): &Content| size.saturating_sub(fs::metadata(path(id)).map_or(0, |meta| meta.len()));
    let (need, free) = (wanted.iter().map(rest).sum::<u64>(), blobs.free_bytes()?);
    if need + blobs::RESERVE_BYTES > free {
        let (need, free) = (ByteSize(need + blobs::RESERVE_BYTES), ByteSize(free));
        let why = format!("the backup needs {need}, and the data directory has {free}");
        return Err(NodeError::Invalid(format!("{why}; choose another with --home")));
    }
    let take = |id, file: &Path| {
        if blobs.take_file(file)?.0 == id { Ok(()) } else { Err(NodeError::from(BlobError::Corrupt(id))) }
    };
    let target = DownloadTarget { path: &path, take: &take };
    let damaged = download(backup, wanted, &target, options.skip_missing, report).await?;
    blobs.sync(&all.iter().map(|&(id, _)| id).filter(|id| !damaged.contains(id)).collect::<Vec<_>>())?;
    let described = describe(backup, &damaged, Some(&blobs)).await?;
    let secrets = backup.index.secrets.iter().filter(|(_, (id, _))| !damaged.contains(id));
    for (name, &(id, size)) in secrets.clone() {
        restore_secret(backup, home, name, &blobs.read_small(id, size)?)?;
    }
    // Peers can fetch any blob.
    let mut private = secrets.map(|(_, &(id, _))| id).filter(|id| !backup.index.files.contains_key(id));
    private.try_for_each(|id| blobs.discard(id))?;
    make_node(backup, home, options.paused).await?;
    Ok(described)
}

/// The `name` of a value is its id. Backups of releases up to 0.6.0 have the key of the secret there.
fn restore_secret(backup: &OpenBackup<'_>, home: &Home, name: &str, value: &[u8]) -> Result<(), NodeError> {
    let key = SecretKey::parse(name);
    let ids: Vec<ContentId> = match (name.parse(), &key.owner) {
        (Ok(id), _) => vec![id],
        (Err(_), SecretOwner::Node) => {
            return restore_secret_of_node(home, name, value).map_err(unwritable(&home.secrets()));
        }
        (Err(_), _) => NamedSecret::all(&backup.store)?.iter().filter(|it| it.key == key).map(|it| it.id).collect(),
    };
    for id in ids {
        Secrets::of(home).store_copy(id, value).map_err(unwritable(&home.secrets()))?;
    }
    Ok(())
}

/// Returns the files that are missing or damaged. Without `skip_missing`, the first one is an error.
async fn download(
    backup: &OpenBackup<'_>,
    wanted: Vec<Content>,
    target: &DownloadTarget<'_>,
    skip_missing: bool,
    report: OnProgress<'_>,
) -> Result<BTreeSet<ContentId>, NodeError> {
    // The list shows most damage before hours of downloads.
    let stored = backup.repository.stored().await?;
    let (present, absent): (Vec<Content>, Vec<Content>) =
        wanted.into_iter().partition(|(id, size)| stored.get(id) == Some(size));
    let mut damaged: BTreeSet<ContentId> = absent.into_iter().map(|(id, _)| id).collect();
    if skip_missing || damaged.is_empty() {
        damaged.extend(backup.download(present, target, skip_missing, report).await?);
    }
    match damaged.first() {
        Some(&id) if !skip_missing => Err(backup.lacks(&path_of(id))),
        _ => Ok(damaged),
    }
}

/// Reads the manifests from `blobs` if they were downloaded to it.
async fn describe(
    backup: &OpenBackup<'_>,
    damaged: &BTreeSet<ContentId>,
    blobs: Option<&BlobStore>,
) -> Result<RestoreReport, NodeError> {
    let read = |id| async move {
        match blobs {
            Some(blobs) => read_manifest(blobs, id).ok(),
            None => backup.manifest(id).await.ok().flatten(),
        }
    };
    let files = damaged.iter().copied().filter(|id| backup.index.files.contains_key(id)).collect();
    let mut affected = affected(&backup.store, &files, read).await?;
    let secrets = backup.index.secrets.iter().filter(|(_, (id, _))| damaged.contains(id));
    let named = NamedSecret::all(&backup.store)?;
    affected.extend(secrets.map(|(name, _)| match named.iter().find(|it| it.id.to_string() == *name) {
        Some(secret) => format!("secret {}", secret.key),
        None if name.parse::<ContentId>().is_ok() => "the private variables of some jobs".to_owned(),
        None => format!("secret {name}"),
    }));
    let [schedules, pools] = pauses(backup)?.map(|events| events.into_keys().collect());
    Ok(RestoreReport { damaged: damaged.iter().copied().map(path_of).collect(), affected, schedules, pools })
}

/// The active schedules and the active pools by name, each with the event that pauses it.
fn pauses(backup: &OpenBackup<'_>) -> Result<[BTreeMap<String, Event>; 2], NodeError> {
    let schedules = SCHEDULES.all(backup)?.into_iter().filter(|(_, it)| !it.paused);
    let pools = POOLS.all(backup)?.into_iter().filter(|(_, it)| it.mode == Mode::Active);
    Ok([
        schedules.map(|(name, it)| (name.clone(), SCHEDULES.put(name, &Schedule { paused: true, ..it }))).collect(),
        pools.map(|(name, it)| (name.clone(), POOLS.put(name, &Pool { mode: Mode::Paused, ..it }))).collect(),
    ])
}

/// Writes the first entries of the log, the identity and the cluster of the new node.
async fn make_node(backup: &OpenBackup<'_>, home: &Home, is_paused: bool) -> Result<(), NodeError> {
    let invalid = |error: &dyn std::error::Error| NodeError::Invalid(error.to_string());
    let OpenBackup { store, installed, info, .. } = backup;
    let keys = net::load_or_create_identity(&home.identity()).map_err(|error| invalid(&error))?;
    let heads = installed.logs.iter().map(|(&log, it)| (log, it.head));
    let incarnation = store.bump_incarnation(unix_ms())?;
    let mut log = Log::new(Identity::from_seed(keys.secret_key()), incarnation, heads.collect(), installed.latest);
    let mut events = VecDeque::new();
    for (node, record) in store.nodes()? {
        // With this label, jobs that name the node wait until its machine has joined again.
        let mut labels = record.labels.map(|(_, labels)| labels).unwrap_or_default();
        labels.insert(BEFORE_RESTORE_LABEL.to_owned(), String::new());
        events.push_back(Event::MemberLabelled { node, labels });
        events.extend((!record.removed).then_some(Event::MemberRemoved { node }));
    }
    if is_paused {
        events.extend(pauses(backup)?.into_iter().flat_map(BTreeMap::into_values));
    }
    store.commit(std::iter::from_fn(|| log.append(unix_ms(), &mut events)).collect()).await?;
    Cluster::found(&info.cluster).save(&home.cluster()).map_err(|error| invalid(&error))
}
