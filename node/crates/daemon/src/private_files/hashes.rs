//! Knows the hashes of private files, so that naming a hash does not get such a file.
//!
//! The same bytes are often private in one job and public in another, such as a fetched model in an ignored directory. So
//! a hash is withheld only from a user who has no claim to it. A user has a claim to the files of own jobs, to those that
//! the user has sent to this node, and to those that this node has listed for the user. All of this is only in memory.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::StreamExt as _;
use proto::directory::private::PRIVATE_FILE;
use proto::directory::times::TIMES_FILE;
use proto::history::record::GroupRecord;
use proto::results::content;
use proto::{ContentId, GroupId, JobId};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::changes::JobFollower;
use crate::context::Context;
use crate::error::{NodeError, blocking};
use crate::records::for_each_group;
use crate::replication::Replication;
use crate::spawn::{self, lock};

/// Number of recent claims after which the older ones are forgotten.
const CLAIMS_MAX: usize = 1 << 20;
/// Maximum time for which requests wait while manifests are read. After a start, the rest is read in the background.
const READING_WAIT: Duration = Duration::from_secs(2);
/// Number of manifests that are read at a time.
const READS_MAX: usize = 8;

pub struct PrivateHashes {
    context: Arc<Context>,
    replication: Arc<Replication>,
    /// It is held while records are read.
    following: tokio::sync::Mutex<()>,
    known: Mutex<KnownHashes>,
    /// While manifests are read, the time until which requests wait for that.
    reading: watch::Sender<Option<Instant>>,
}

/// The sets have 64 bits of a hash with a random key, in place of 256 bits and a name.
#[derive(Default)]
struct KnownHashes {
    key: RandomState,
    /// The manifests with directories of users, and the users who have work with each.
    manifests: HashMap<ContentId, Vec<Arc<str>>>,
    users: BTreeSet<Arc<str>>,
    /// The manifests that are still to be read, the newest last.
    unread: Vec<(ContentId, Arc<str>)>,
    private: HashSet<u64>,
    /// The claims from own jobs.
    own: HashSet<u64>,
    /// The recent claims, and those before them.
    claims: [HashSet<u64>; 2],
}

#[derive(Clone, Copy, Hash)]
enum Claim {
    /// The user may have these bytes.
    Content(ContentId),
    /// The user may have all files of this manifest. Whoever has only sent its bytes has no such claim.
    Bundle(ContentId),
}

impl KnownHashes {
    fn add_manifest(&mut self, manifest: ContentId, user: &str) {
        let user = self.users.get(user).cloned().unwrap_or_else(|| user.into());
        let users = self.manifests.entry(manifest).or_default();
        if !users.contains(&user) {
            users.push(user.clone());
            self.users.insert(user.clone());
            self.unread.push((manifest, user));
        }
    }

    fn has_others(&self, user: &str) -> bool {
        self.users.iter().any(|other| **other != *user)
    }

    fn add_claim(&mut self, user: &str, claim: Claim) {
        if self.claims[0].len() >= CLAIMS_MAX {
            self.claims[1] = std::mem::take(&mut self.claims[0]);
        }
        self.claims[0].insert(self.key.hash_one((user, claim)));
    }

    fn has_claim(&self, user: &str, claim: Claim) -> bool {
        let key = self.key.hash_one((user, claim));
        self.own.contains(&key) || self.claims.iter().any(|claims| claims.contains(&key))
    }

    fn is_withheld(&self, user: &str, id: ContentId) -> bool {
        !self.private.is_empty()
            && self.private.contains(&self.key.hash_one(id))
            && !self.has_claim(user, Claim::Content(id))
    }
}

impl PrivateHashes {
    pub(crate) fn new(context: Arc<Context>, replication: Arc<Replication>) -> Self {
        Self {
            context,
            replication,
            following: Default::default(),
            known: Mutex::default(),
            reading: Default::default(),
        }
    }

    /// Adds a directory that no job has yet, such as that of a schedule.
    pub fn add_manifest(&self, manifest: ContentId, user: &str) {
        lock(&self.known).add_manifest(manifest, user);
    }

    /// Learns the manifests of new jobs.
    ///
    /// # Errors
    /// [`NodeError::Store`].
    pub async fn follow_jobs(self: &Arc<Self>) -> Result<(), NodeError> {
        // In a task, because a request that is dropped must not lose the changes that it has taken.
        let this = self.clone();
        let follow = spawn::task(async move {
            let _turn = this.following.lock().await;
            let changed = this.context.changes.take_jobs(JobFollower::PrivateFiles);
            let new = changed.map(|jobs| BTreeSet::from_iter(jobs.iter().map(|job| job.group)));
            if new.as_ref().is_some_and(BTreeSet::is_empty) {
                return Ok(());
            }
            let reader = this.clone();
            let read = blocking(move || reader.add_groups(new)).await;
            read.inspect_err(|_| this.context.changes.forget_jobs(JobFollower::PrivateFiles))
        });
        follow.await.map_err(|_| NodeError::Closing)?
    }

    /// Reads these groups, or all. Blocks.
    fn add_groups(&self, groups: Option<BTreeSet<GroupId>>) -> Result<(), NodeError> {
        let mut found = Vec::new();
        let mut visit = |id: GroupId, group: &GroupRecord| {
            let Some(spec) = group.submitted.as_ref().map(|submitted| &submitted.spec) else { return Ok(()) };
            let mut bundles = [spec.bundle, group.stored_code()];
            if spec.external_process.is_some() {
                let job = self.context.job(JobId::only(id))?.unwrap_or_default();
                bundles = [&job, &*job.without_dropped()].map(|job| job.counted()?.1.finished.as_ref()?.outputs);
            }
            found.extend(bundles.into_iter().flatten().map(|bundle| (bundle.manifest, spec.user.clone())));
            Ok(())
        };
        match groups {
            None => for_each_group(&self.context.store, false, &mut visit)?,
            Some(groups) => {
                for id in groups {
                    self.context.group(id)?.map_or(Ok(()), |group| visit(id, &group))?;
                }
            }
        }
        let mut known = lock(&self.known);
        for (manifest, user) in found {
            known.add_manifest(manifest, &user);
        }
        Ok(())
    }

    /// Whether another user has any stored directory. If not, nothing is withheld from `user`, and no manifest is read.
    ///
    /// # Errors
    /// [`NodeError::Store`].
    pub async fn has_others(self: &Arc<Self>, user: &str) -> Result<bool, NodeError> {
        self.follow_jobs().await?;
        Ok(lock(&self.known).has_others(user))
    }

    /// Reads the manifests that are new.
    async fn read_manifests(self: &Arc<Self>) {
        {
            let known = lock(&self.known);
            if !known.unread.is_empty() && self.reading.borrow().is_none() {
                self.reading.send_replace(Some(Instant::now() + READING_WAIT));
                spawn::task(self.clone().read_all());
            }
        }
        let mut reading = self.reading.subscribe();
        let deadline = *reading.borrow();
        if let Some(deadline) = deadline
            && tokio::time::timeout_at(deadline, reading.wait_for(Option::is_none)).await.is_err()
        {
            tracing::debug!("the private files of older jobs are still being read");
        }
    }

    async fn read_all(self: Arc<Self>) {
        loop {
            let newest = {
                let mut known = lock(&self.known);
                if known.unread.is_empty() {
                    self.reading.send_replace(None);
                    return;
                }
                let rest = known.unread.len().saturating_sub(READS_MAX);
                known.unread.split_off(rest)
            };
            let read = |(manifest, user): (ContentId, Arc<str>)| {
                let this = self.clone();
                async move {
                    if let Err(error) = this.read(manifest, &[user]).await {
                        tracing::debug!(manifest = %manifest.short(), %error, "cannot read which files are private");
                    }
                }
            };
            futures::stream::iter(newest).for_each_concurrent(None, read).await;
        }
    }

    /// Adds the private contents of a manifest that `users` have. Returns those of its files.
    async fn read(&self, manifest: ContentId, users: &[Arc<str>]) -> Result<Vec<ContentId>, NodeError> {
        let files = self.replication.fetch_manifest(manifest).await?;
        let private = super::of_directory(&self.replication, &self.context.blobs, &files).await?;
        let mut contents = Vec::from_iter(private.entries(&files).filter_map(content));
        // These have the names of the files, or hashes of them.
        let lists =
            [PRIVATE_FILE, TIMES_FILE].into_iter().filter_map(|path| content(files.get(path)?)).chain([manifest]);
        let lists = Vec::from_iter(lists.filter(|_| private.entries(&files).next().is_some()));
        // Everybody knows what an empty file contains.
        let empty = ContentId::of(&[]);
        contents.retain(|id| *id != empty);
        let known = &mut *lock(&self.known);
        for &id in contents.iter().chain(&lists) {
            known.private.insert(known.key.hash_one(id));
            known.own.extend(users.iter().map(|user| known.key.hash_one((&**user, Claim::Content(id)))));
        }
        Ok(contents)
    }

    /// Those of `contents` that are private files of others, and to which `user` has no claim.
    ///
    /// # Errors
    /// [`NodeError::Store`].
    pub async fn withheld(
        self: &Arc<Self>,
        user: &str,
        contents: impl IntoIterator<Item = ContentId>,
    ) -> Result<HashSet<ContentId>, NodeError> {
        if !self.has_others(user).await? {
            return Ok(HashSet::new());
        }
        self.read_manifests().await;
        let known = lock(&self.known);
        Ok(contents.into_iter().filter(|&id| known.is_withheld(user, id)).collect())
    }

    /// Reads those of `ids` that are manifests of other users, and are on this node.
    ///
    /// # Errors
    /// No reachable node has the list of its private files.
    pub async fn read_among(self: &Arc<Self>, user: &str, ids: &[ContentId]) -> Result<(), NodeError> {
        self.follow_jobs().await?;
        for &id in ids {
            let users = lock(&self.known).manifests.get(&id).cloned();
            if let Some(users) = users.filter(|users| users.iter().all(|it| **it != *user))
                && self.context.blobs.has(id).is_some()
            {
                self.read(id, &users).await?;
            }
        }
        Ok(())
    }

    /// Whether `user` may have all files of a manifest. `None` unless stored work has it. Unlike [`Self::withheld`], this
    /// never depends on how many manifests have been read.
    ///
    /// # Errors
    /// No reachable node has the manifest of another user.
    pub async fn may_have_stored(self: &Arc<Self>, user: &str, manifest: ContentId) -> Result<Option<bool>, NodeError> {
        self.follow_jobs().await?;
        let users = lock(&self.known).manifests.get(&manifest).cloned();
        let Some(users) = users else { return Ok(None) };
        if users.iter().any(|it| **it == *user) || self.has_bundle(user, manifest) {
            return Ok(Some(true));
        }
        let contents = self.read(manifest, &users).await?;
        if !contents.is_empty() {
            // The user's own jobs may have the same files.
            self.read_manifests().await;
        }
        let known = lock(&self.known);
        Ok(Some(contents.into_iter().all(|id| !known.is_withheld(user, id))))
    }

    /// Notes that `user` has sent these contents, or may see a list with them.
    pub fn add_claims(&self, user: &str, contents: impl IntoIterator<Item = ContentId>) {
        let mut known = lock(&self.known);
        if known.has_others(user) {
            contents.into_iter().for_each(|id| known.add_claim(user, Claim::Content(id)));
        }
    }

    /// Notes that `user` may have all files of a manifest.
    pub fn add_bundle(&self, user: &str, manifest: ContentId) {
        lock(&self.known).add_claim(user, Claim::Bundle(manifest));
    }

    #[must_use]
    pub fn has_bundle(&self, user: &str, manifest: ContentId) -> bool {
        lock(&self.known).has_claim(user, Claim::Bundle(manifest))
    }
}
