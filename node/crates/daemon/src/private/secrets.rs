//! Sets and removes the secrets of users and projects. Each value gets a random id, which a document names.

use std::collections::BTreeSet;
use std::time::Duration;

use proto::ContentId;
use proto::private::secret::{NamedSecret, SecretKey};

use super::PrivateValues;
use crate::error::{NodeError, blocking};

/// A copy can arrive before the entry that names it, so it stays for at least this time.
const ENTRY_DELAY_MAX: Duration = Duration::from_secs(60);

impl PrivateValues {
    /// All secrets that the connected nodes know.
    ///
    /// # Errors
    /// [`NodeError::Unavailable`] while this node still fetches what it has missed.
    pub async fn secrets(&self) -> Result<Vec<NamedSecret>, NodeError> {
        self.replication.await_missed_entries().await?;
        self.replication.catch_up().await?;
        let _turn = self.changing.lock().await;
        self.migrate().await?;
        let all = NamedSecret::all(&self.context.store)?;
        // A secret may be removed before the next clean-up has seen its name.
        crate::spawn::lock(&self.seen_secrets).extend(all.iter().map(|secret| secret.id));
        Ok(all)
    }

    /// Stores a secret, and replaces all earlier values of its owner.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn set_secret(&self, key: &SecretKey, value: Vec<u8>) -> Result<(), NodeError> {
        self.context.store.check_room()?;
        let mut earlier = self.secrets().await?;
        earlier.retain(|it| it.key == *key);
        let me = self.context.me;
        let id = ContentId(rand::random());
        self.store_here(id, value).await?;
        let removals = earlier.iter().filter(|it| it.node != me).map(NamedSecret::removal);
        self.context.event_loop.write_all(removals.chain([key.event(me, Some(id))]).collect()).await?;
        self.share(id).await?;
        self.forget_secrets(&earlier).await
    }

    /// Removes the secrets that match, with their copies. Returns whether there was one.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn remove_secrets(&self, matches: impl Fn(&SecretKey) -> bool) -> Result<bool, NodeError> {
        let mut removed = self.secrets().await?;
        removed.retain(|it| matches(&it.key));
        self.context.event_loop.write_all(removed.iter().map(NamedSecret::removal).collect()).await?;
        self.forget_secrets(&removed).await?;
        Ok(!removed.is_empty())
    }

    /// Migrates what earlier releases have stored, and removes the values that the log no longer names.
    pub(crate) async fn tidy_secrets(&self) -> Result<(), NodeError> {
        self.replication.await_missed_entries().await?;
        let _turn = self.changing.lock().await;
        self.migrate().await?;
        self.forget_secrets(&[]).await
    }

    /// Removes the values that the log does not name. Those of `removed` go even if they are new.
    async fn forget_secrets(&self, removed: &[NamedSecret]) -> Result<(), NodeError> {
        if self.replication.journal_damage().is_some() {
            // The log may be older than the files.
            return Ok(());
        }
        let removed: BTreeSet<ContentId> = removed.iter().map(|it| it.id).collect();
        let (files, store) = (self.files.clone(), self.context.store.clone());
        let mut seen = crate::spawn::lock(&self.seen_secrets).clone();
        seen.extend(removed);
        let named = blocking(move || {
            let named: BTreeSet<ContentId> = NamedSecret::all(&store)?.iter().map(|it| it.id).collect();
            for id in files.ids().into_iter().filter(|id| !named.contains(id)) {
                if seen.contains(&id) || (!files.is_shell(id) && files.age(id) > ENTRY_DELAY_MAX) {
                    files.remove(id);
                }
            }
            Ok(named)
        });
        let named = named.await?;
        *crate::spawn::lock(&self.seen_secrets) = named;
        Ok(())
    }
}
