//! Finishes what the sessions of this node could not: last saves that have failed, second copies that no node could
//! make, and warnings about files that the user has dealt with.

use std::sync::Arc;
use std::time::Duration;

use proto::workspace::{Session, StoredWorkspace, collection};

use super::Hosted;
use crate::error::{NodeError, blocking};
use crate::jobs::Jobs;
use crate::jobs::results::tracking::lock;
use crate::versions::Polled;

const EVERY: Duration = Duration::from_secs(10);

/// Runs until the node shuts down.
pub(crate) async fn keep_up(jobs: Arc<Jobs>) {
    loop {
        tokio::time::sleep(EVERY).await;
        if jobs.context.event_loop.view().await.is_err() {
            return;
        }
        let unsaved = std::mem::take(&mut *lock(&jobs.workspaces.unsaved));
        for (attempt, origin) in unsaved {
            let hosted = Hosted { jobs: jobs.clone(), origin, attempt };
            let _files = hosted.lock_files().await;
            // The warning of the session has the error.
            let _ = hosted.close_or_retry().await;
        }
        let versions = jobs.versions.clone();
        for stored in blocking(move || versions.workspaces()).await.unwrap_or_default() {
            for session in stored.history.sessions().iter().filter(|session| session.node == jobs.context.me) {
                let hosted = Hosted { jobs: jobs.clone(), origin: stored.origin(), attempt: session.attempt_id() };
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
        if let Polled::Done(Some(_)) = self.jobs.versions.copy(&collection(self.origin.id), last.manifest).await? {
            let count = |session: &mut Session| {
                session.saves.iter_mut().filter(|save| save.manifest == last.manifest).for_each(|save| save.copies = 2);
            };
            self.edit(count).await?;
        }
        Ok(())
    }
}
