//! Stores the variables of shells. Equal variables of one user get the same id on one node, so only the first
//! submission from a shell writes to a disk.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use proto::ContentId;
use proto::private::shell::{Shell, ShellRef};
use proto::version::{from_text, to_text};

use super::PrivateValues;
use crate::error::NodeError;
use crate::secrets::SHELL_MARK;
use crate::spawn::lock;

/// Time for which a shell stays without work that names it. A program may prepare its jobs long before it submits one.
const UNUSED_KEPT: Duration = Duration::from_secs(24 * 3_600);
/// Time for which a second copy is taken to be still there.
const SHARED_FOR: Duration = Duration::from_secs(600);

impl PrivateValues {
    /// Makes a shell durable, on two nodes if possible.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn store_shell(&self, shell: &Shell) -> Result<ShellRef, NodeError> {
        let bytes = [&[SHELL_MARK], to_text(shell).as_bytes()].concat();
        let id = ContentId(*blake3::keyed_hash(&self.key, &bytes).as_bytes());
        self.store_here(id, bytes).await?;
        let is_shared = {
            let mut shared = lock(&self.shared);
            shared.retain(|_, since| since.elapsed() < SHARED_FOR);
            shared.contains_key(&id)
        };
        if !is_shared && self.share(id).await? {
            lock(&self.shared).insert(id, Instant::now());
        }
        Ok(shell.reference(id))
    }

    /// The shell that a reference names. `None` if no connected node has it.
    ///
    /// # Errors
    /// [`NodeError::Invalid`] if the reference does not name a shell of its owner.
    pub async fn shell(&self, reference: &ShellRef) -> Result<Option<Shell>, NodeError> {
        Ok(self.shared_shell(reference).await?.map(Arc::unwrap_or_clone))
    }

    /// Like [`Self::shell`], without a copy for the caller.
    pub(crate) async fn shared_shell(&self, reference: &ShellRef) -> Result<Option<Arc<Shell>>, NodeError> {
        let invalid =
            || NodeError::Invalid(format!("{:?} does not name variables of {}", reference.id, reference.owner.user));
        let id = reference.content_id().ok_or_else(invalid)?;
        let own = self.files.copy(id);
        let is_here = own.is_some();
        let Some(bytes) = (if is_here { own } else { self.fetch(id).await? }) else { return Ok(None) };
        let shell = self.decode_shell(&bytes).filter(|shell| shell.owner == reference.owner).ok_or_else(invalid)?;
        // The next jobs from this shell need no peer.
        if !is_here {
            self.store_here(id, bytes).await?;
        }
        Ok(Some(shell))
    }

    fn decode_shell(&self, bytes: &[u8]) -> Option<Arc<Shell>> {
        if let Some((_, shell)) = lock(&self.last_shell).as_ref().filter(|(last, _)| last == bytes) {
            return Some(Arc::clone(shell));
        }
        let shell = Arc::new(from_text::<Shell>(std::str::from_utf8(bytes.strip_prefix(&[SHELL_MARK])?).ok()?)?);
        *lock(&self.last_shell) = Some((bytes.to_vec(), Arc::clone(&shell)));
        Some(shell)
    }

    /// Removes the shells that are not `named`, if these are known. Those of `erased` jobs go even if they are new. Blocks.
    pub(crate) fn forget_shells(&self, named: Option<BTreeSet<ContentId>>, erased: &BTreeSet<ContentId>) {
        let Some(named) = named.filter(|_| self.replication.journal_damage().is_none()) else { return };
        for id in self.files.ids().into_iter().filter(|id| !named.contains(id)) {
            if (erased.contains(&id) || self.files.age(id) > UNUSED_KEPT) && self.files.is_shell(id) {
                self.files.remove(id);
                lock(&self.shared).remove(&id);
                *lock(&self.last_shell) = None;
            }
        }
    }
}
