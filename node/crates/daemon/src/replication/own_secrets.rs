//! Keeps the secrets of this node in line with the log. A node that comes back from an older disk image has the files of
//! that time, and learns from its peers that it has replaced or removed some of them since.

use super::Replication;
use super::secret_copies::{NamedSecret, named_secrets, was_named};
use crate::error::{NodeError, blocking};
use crate::secrets::Secrets;

impl Replication {
    /// The secrets of this node. Everything that gives a value to a job, a peer or a backup gets it here.
    ///
    /// # Errors
    /// [`NodeError::Unavailable`] while this node still fetches what it has missed.
    pub async fn own_secrets(&self) -> Result<Secrets, NodeError> {
        self.await_missed_entries().await?;
        let _turn = self.publishing.lock().await;
        self.replace_outdated_secrets().await?;
        Ok(self.secrets())
    }

    /// Removes the files with earlier values, and writes the present ones from their copies. The caller holds
    /// `publishing`.
    pub(super) async fn replace_outdated_secrets(&self) -> Result<(), NodeError> {
        if self.journal_damage().is_some() {
            // The log may be older than the files.
            return Ok(());
        }
        let (secrets, store, me) = (self.secrets(), self.context.store.clone(), self.context.me);
        let missing = blocking(move || {
            let mut named = named_secrets(&store)?;
            for (name, value) in secrets.known(&secrets.list()) {
                let present = named.iter().find(|it| it.node == me && it.name == name);
                if is_outdated(&secrets, value.as_bytes(), present, &named) && was_named(&store, me, &name)? {
                    tracing::warn!(secret = name, "the data directory has an earlier value of a secret; it is dropped");
                    secrets.remove(&name).map_err(|error| NodeError::Invalid(error.to_string()))?;
                }
            }
            let here = secrets.list();
            named.retain(|it| it.node == me && !it.is_inherited && !here.contains(&it.name));
            Ok(named)
        });
        for NamedSecret { name, root, .. } in missing.await? {
            let providers = self.context.event_loop.providers().await?;
            if let Some(value) = self.fetch_secret(root.id, &providers).await {
                let secrets = self.secrets();
                blocking(move || secrets.set(&name, &value).map_err(|error| NodeError::Invalid(error.to_string())))
                    .await?;
            }
        }
        Ok(())
    }
}

/// Whether the log has named `value` once, and now names the `present` one or none. Each value that was named has a
/// copy, so a value without a copy is new.
fn is_outdated(secrets: &Secrets, value: &[u8], present: Option<&NamedSecret>, named: &[NamedSecret]) -> bool {
    let has_value = |id| secrets.copy(id).is_some_and(|copy| copy == value);
    if present.is_some_and(|present| has_value(present.root.id)) {
        return false;
    }
    let mut earlier = secrets.copy_ids().into_iter().filter(|id| named.iter().all(|it| it.root.id != *id));
    earlier.any(has_value)
}
