//! Finishes what the sessions of this node could not: last saves that have failed, second copies that no node could
//! make, and warnings about files that the user has dealt with.

use std::sync::Arc;

use proto::workspace::{Session, StoredWorkspace, collection};

use super::{Hosted, Workspaces};
use crate::error::{NodeError, blocking};
use crate::spawn::lock;
use crate::versions::Polled;

impl Workspaces {
    /// Tries each of them once.
    pub async fn keep_up(self: &Arc<Self>) {
        let unsaved = std::mem::take(&mut *lock(&self.unsaved));
        for (attempt, origin) in unsaved {
            let hosted = Hosted { all: self.clone(), origin, attempt };
            let _files = hosted.lock_files().await;
            // The warning of the session has the error.
            let _ = hosted.close_or_retry().await;
        }
        let versions = self.versions.clone();
        for stored in blocking(move || versions.workspaces()).await.unwrap_or_default() {
            for session in stored.history.sessions().iter().filter(|session| session.node == self.context.me) {
                let hosted = Hosted { all: self.clone(), origin: stored.origin(), attempt: session.attempt_id() };
                if let Err(error) = hosted.review(&stored, session).await {
                    tracing::debug!(workspace = stored.name, %error, "cannot update a session");
                }
            }
        }
    }
}

impl Hosted {
    async fn review(&self, stored: &StoredWorkspace, session: &Session) -> Result<(), NodeError> {
        if session.has_left_files() && matches!(self.directory().try_exists(), Ok(false)) {
            let _files = self.lock_files().await;
            self.edit(|session| session.problem.clear()).await?;
        }
        let is_newest = stored.history.newest() == Some(session);
        let Some(last) = session.saves.last().filter(|last| is_newest && last.copies < 2) else { return Ok(()) };
        if let Polled::Done(Some(_)) = self.all.versions.copy(collection(self.origin.id).name(), last.manifest).await? {
            let count = |session: &mut Session| {
                session.saves.iter_mut().filter(|save| save.manifest == last.manifest).for_each(|save| save.copies = 2);
            };
            self.edit(count).await?;
        }
        Ok(())
    }
}
