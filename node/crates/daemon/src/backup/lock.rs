//! Lets one backup at a time write to a place. Otherwise `--keep` of one backup would remove the files that another one
//! has uploaded and not yet named.
//!
//! Not every store can create an object atomically. So a node writes its own lock, and then lists the locks: of two
//! nodes, at least one sees the other. A holder keeps changing its lock. A lock that stays the same was left by a node
//! that has died, which the next node measures with its own timer, so no clock has to be right.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use objects::Objects;
use proto::NodeId;
use proto::model::place::Place;

use super::repository::{Repository, store_failed};
use crate::error::NodeError;
use crate::spawn;

const FOLDER: &str = "locks";
const SUFFIX: &str = ".lock";
const RENEW_EVERY: Duration = Duration::from_secs(5);
const ABANDONED_AFTER: Duration = Duration::from_mins(1);
const REMOVAL_MAX: Duration = Duration::from_secs(3);
/// Google allows one write to a name in each second.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Maximum size of a lock, which has one random number.
const BYTES_MAX: u64 = 1 << 10;

/// The lock of this node in a place. Dropping it removes the lock.
pub(super) struct PlaceLock {
    objects: Objects,
    place: Place,
    name: String,
    /// The turn of this node's backups. It ends after the removal, so that the next backup does not lose its lock.
    turn: Option<tokio::sync::OwnedMutexGuard<()>>,
}

impl PlaceLock {
    /// Waits until no other node makes a backup into the place.
    pub(super) async fn take(
        repository: &Repository,
        (me, turn): (NodeId, tokio::sync::OwnedMutexGuard<()>),
        on_wait: Arc<objects::OnWait>,
    ) -> Result<Self, NodeError> {
        let (objects, place) = (repository.objects.clone(), repository.place.clone());
        let lock = Self { objects, place, name: format!("{me}{SUFFIX}"), turn: Some(turn) };
        let mut seen = BTreeMap::new();
        let mut is_reported = false;
        loop {
            lock.write().await?;
            let mut others = lock.others(&mut seen).await?;
            let Some(other) = others.first() else { return Ok(lock) };
            if !std::mem::replace(&mut is_reported, true) {
                let node: String = other.chars().take(8).collect();
                on_wait(format!("node {node} is making a backup into {}; waiting for it", lock.place));
            }
            // If two nodes wait for each other, the one with the greater id gives way.
            while others.first().is_some_and(|other| *other < lock.name) {
                lock.remove(&lock.name).await;
                tokio::time::sleep(LOOK_EVERY).await;
                others = lock.others(&mut seen).await?;
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    /// Runs `work`, and renews the lock meanwhile. Fails if another node has taken the lock for abandoned.
    pub(super) async fn hold<T>(&self, work: impl Future<Output = Result<T, NodeError>>) -> Result<T, NodeError> {
        let renewing = async {
            loop {
                tokio::time::sleep(RENEW_EVERY).await;
                self.check().await?;
                self.write().await?;
            }
        };
        tokio::select! {
            biased;
            lost = renewing => lost,
            result = work => result,
        }
    }

    /// Fails if another node has taken the lock for abandoned, for example while this machine slept.
    pub(super) async fn check(&self) -> Result<(), NodeError> {
        if self.read(&self.name).await?.is_some() {
            return Ok(());
        }
        let what = format!("another backup has taken over {} while this one stood still", self.place);
        Err(NodeError::Unavailable(format!("{what}; repeat the command")))
    }

    /// Removes the lock, and waits for that.
    pub(super) async fn release(mut self) {
        if let Some(removal) = self.start_removal() {
            let _ = removal.await;
        }
    }

    /// A lock that cannot be removed only delays the next backup of another node.
    fn start_removal(&mut self) -> Option<spawn::TaskHandle<()>> {
        let turn = self.turn.take()?;
        let (objects, place, path) = (self.objects.clone(), self.place.clone(), format!("{FOLDER}/{}", self.name));
        Some(spawn::task(async move {
            match tokio::time::timeout(REMOVAL_MAX, objects.remove(&place, &path)).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => tracing::warn!(%error, "cannot remove the lock of a backup"),
                Err(_) => tracing::warn!("the store does not answer, so the lock of a backup stays"),
            }
            drop(turn);
        }))
    }

    /// The names of the locks of other nodes, sorted. `seen` has the content of each, and since when it has that.
    async fn others(&self, seen: &mut BTreeMap<String, (Vec<u8>, Instant)>) -> Result<Vec<String>, NodeError> {
        let listed = self.objects.list(&self.place, FOLDER).await.map_err(store_failed)?;
        let mut others = Vec::new();
        for name in listed.into_keys().filter(|name| name.ends_with(SUFFIX) && *name != self.name) {
            let Some(content) = self.read(&name).await? else { continue };
            match seen.get(&name).filter(|(before, _)| *before == content) {
                Some((_, since)) if since.elapsed() >= ABANDONED_AFTER => {
                    self.remove(&name).await;
                    continue;
                }
                Some(_) => {}
                None => drop(seen.insert(name.clone(), (content, Instant::now()))),
            }
            others.push(name);
        }
        Ok(others)
    }

    async fn read(&self, name: &str) -> Result<Option<Vec<u8>>, NodeError> {
        match self.objects.get(&self.place, &format!("{FOLDER}/{name}"), BYTES_MAX).await {
            Ok(content) => Ok(Some(content)),
            Err(error) if error.is_missing() => Ok(None),
            Err(error) => Err(store_failed(error)),
        }
    }

    async fn write(&self) -> Result<(), NodeError> {
        let content = format!("{}\n", rand::random::<u64>()).into_bytes();
        self.objects.put(&self.place, &format!("{FOLDER}/{}", self.name), content).await.map_err(store_failed)
    }

    /// Credentials may forbid removals, to protect the backups. A lock that stays counts as abandoned after a while.
    async fn remove(&self, name: &str) {
        if let Err(error) = self.objects.remove(&self.place, &format!("{FOLDER}/{name}")).await {
            tracing::debug!(%error, "cannot remove the lock of a backup");
        }
    }
}

impl Drop for PlaceLock {
    fn drop(&mut self) {
        self.start_removal();
    }
}
