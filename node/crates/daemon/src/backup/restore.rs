//! Makes a new data directory from a backup. No node runs meanwhile. All is downloaded and verified beside its final place,
//! and moved there in the last step. The node gets a new identity and a new cluster, in which all old members are removed.

use std::collections::{BTreeMap, VecDeque};
use std::fs;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use api::backup::BackupInfo;
use blobs::{BlobError, BlobStore};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use proto::entry::Identity;
use proto::event::Event;
use proto::log::Log;
use proto::snapshot::SignedSnapshot;
use proto::{ByteSize, ContentId, codec};
use store::Store;

use super::repository::{BackupIndex, Content, Repository, path_of};
use super::{Meter, OnProgress, SMALL_AT_ONCE, SMALL_MAX};
use crate::cluster::Cluster;
use crate::context::unix_ms;
use crate::error::NodeError;
use crate::home::Home;
use crate::secrets::Secrets;

/// Restores a backup to `home`. With `is_check`, only reads and verifies all of it. After an error, `home` has no node.
///
/// # Errors
/// [`NodeError`].
pub async fn restore(
    repository: &Repository,
    info: &BackupInfo,
    (home, is_check): (&Home, bool),
    report: OnProgress<'_>,
) -> Result<(), NodeError> {
    if !is_check && [home.identity(), home.store()].iter().any(|path| path.exists()) {
        let dir = home.dir().display();
        return Err(NodeError::Invalid(format!("{dir} has a node already; restore to a new directory with --home")));
    }
    let (index, stored) = (repository.index(info).await?, repository.stored().await?);
    if let Some((id, _)) = index.contents().find(|(id, size)| stored.get(id) != Some(size)) {
        let how = if stored.contains_key(&id) { "has another size" } else { "is missing" };
        return Err(repository.damaged(&path_of(id), how));
    }
    if is_check {
        return download(repository, &index, None, report).await;
    }
    // The files of an interrupted restore are used again.
    let aside = Home::new(&home.backup_scratch());
    let made = fs::DirBuilder::new().recursive(true).mode(0o700).create(aside.dir());
    made.map_err(|source| BlobError::Io { verb: "create", path: home.dir().to_owned(), source })?;
    let blobs = BlobStore::open(&aside.blobs())?;
    let need: u64 = index.contents().filter(|&(id, _)| blobs.has(id).is_none()).map(|(_, size)| size).sum();
    let free = blobs.free_bytes()?;
    let result = if need + blobs::RESERVE_BYTES > free {
        let (need, free, dir) = (ByteSize(need), ByteSize(free), home.dir().display());
        Err(NodeError::Invalid(format!("the backup needs {need}, and {dir} has {free}; choose another with --home")))
    } else {
        download(repository, &index, Some(&blobs), report).await
    };
    if let Err(error) = result {
        if !matches!(error, NodeError::Unavailable(_)) {
            let _ = (fs::remove_dir_all(aside.dir()), fs::remove_dir(home.dir()));
        }
        return Err(error);
    }
    make_node(&aside, &blobs, &index, &info.cluster).await?;
    // The store comes last: a directory that has one is complete.
    for part in [Home::blobs, Home::secrets, Home::cluster, Home::identity, Home::store] {
        let (from, to) = (part(&aside), part(home));
        if from.exists() {
            let _ = fs::remove_dir_all(&to);
            fs::rename(from, &to).map_err(|source| BlobError::Io { verb: "create", path: to, source })?;
        }
    }
    let _ = (fs::remove_dir_all(aside.dir()), fs::File::open(home.dir()).and_then(|dir| dir.sync_all()));
    Ok(())
}

/// Verifies all files of a backup, and puts them into `blobs` if that is given.
async fn download(
    repository: &Repository,
    index: &BackupIndex,
    blobs: Option<&BlobStore>,
    report: OnProgress<'_>,
) -> Result<(), NodeError> {
    let all: BTreeMap<ContentId, u64> = index.contents().collect();
    let wanted =
        all.iter().map(|(&id, &size)| (id, size)).filter(|&(id, _)| blobs.is_none_or(|it| it.has_intact(id).is_none()));
    let (small, large): (Vec<Content>, Vec<Content>) = wanted.partition(|&(_, size)| size <= SMALL_MAX);
    let total = small.iter().chain(&large).map(|(_, size)| size).sum();
    let meter = &Meter { done: Default::default(), total, report };
    let copy = |(id, size): Content| async move {
        let to = blobs.map_or(Path::new("/dev/null").to_owned(), |blobs| blobs.temp_dir().join(id.to_string()));
        let (path, so_far) = (path_of(id), || fs::metadata(&to).map_or(0, |meta| meta.len()));
        let got = meter.follow(size, so_far, repository.objects.get_file(&repository.place, &path, (id, size), &to));
        got.await.map_err(|error| repository.unreadable(error))?;
        // On another thread, this would go on after an error, while the directory is removed.
        match blobs.map(|blobs| blobs.take_file(&to)).transpose()? {
            Some((taken, _)) if taken != id => Err(NodeError::from(BlobError::Corrupt(id))),
            _ => Ok(()),
        }
    };
    for (files, at_once) in [(small, SMALL_AT_ONCE), (large, 1)] {
        stream::iter(files).map(copy).buffer_unordered(at_once).try_collect::<()>().await?;
    }
    Ok(blobs.map_or(Ok(()), |blobs| blobs.sync(&all.into_keys().collect::<Vec<_>>()))?)
}

/// Writes the log, the secrets, the identity and the cluster of the new node.
async fn make_node(home: &Home, blobs: &BlobStore, index: &BackupIndex, name: &str) -> Result<(), NodeError> {
    let invalid = |error: &dyn std::error::Error| NodeError::Invalid(error.to_string());
    let read = |(id, size): Content| blobs.read_small(id, size);
    let signed: SignedSnapshot = codec::decode(&read(index.signature)?).map_err(|error| invalid(&error))?;
    let _ = fs::remove_dir_all(home.store());
    let (store, _) = Store::open(&home.store())?;
    let installed = store.install_snapshot(signed, blobs.open_blob(index.snapshot.0)?).await?;
    let keys = net::load_or_create_identity(&home.identity()).map_err(|error| invalid(&error))?;
    let (heads, hlc) =
        (installed.logs.iter().map(|(&log, it)| (log, it.head)), installed.logs.values().map(|it| it.hlc).max());
    let incarnation = store.bump_incarnation(unix_ms())?;
    let mut log =
        Log::new(Identity::from_seed(keys.secret_key()), incarnation, heads.collect(), hlc.unwrap_or_default());
    let members = store.nodes()?.into_iter().filter(|(_, record)| !record.removed);
    let mut events: VecDeque<Event> = members.map(|(node, _)| Event::MemberRemoved { node }).collect();
    store.commit(std::iter::from_fn(|| log.append(unix_ms(), &mut events)).collect()).await?;
    store.close().await;
    Cluster::found(name).save(&home.cluster()).map_err(|error| invalid(&error))?;
    for (name, &content) in &index.secrets {
        Secrets::new(home.secrets()).set(name, &read(content)?).map_err(|error| invalid(&error))?;
    }
    // Peers can fetch any blob.
    let mut private = index.secrets.values().chain([&index.signature]).filter(|(id, _)| !index.files.contains_key(id));
    Ok(private.try_for_each(|&(id, _)| blobs.discard(id))?)
}
