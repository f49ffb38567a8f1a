//! The directory of a workspace after a crash of its machine. Any of its files may be incomplete, so it becomes a
//! conflict copy, and the workspace goes on from its last save.

use exec::process::boot_id;
use proto::AttemptId;

use super::{Hosted, Workspaces};
use crate::error::{NodeError, blocking};

impl Workspaces {
    /// Takes the attempts that the runner has at the start of this daemon. Their files are of this boot, or synced.
    pub(crate) fn note_held(&self, attempts: Vec<AttemptId>) {
        self.held.get_or_init(|| attempts);
    }
}

impl Hosted {
    /// Gives the directory to a session of its own if a crash has left it. Returns that session, which is still open.
    pub(super) async fn set_aside_after_crash(&self) -> Result<Option<Self>, NodeError> {
        let Some((stored, session)) = self.read()? else { return Ok(None) };
        let directory = self.directory();
        let is_held = self.all.held.get().is_some_and(|held| held.contains(&self.attempt));
        if is_held || !session.needs_salvage(&boot_id().unwrap_or_default()) || !directory.exists() {
            return Ok(None);
        }
        let salvage = session.salvage();
        let aside = Self { attempt: salvage.attempt_id(), ..self.clone() };
        let turn = self.all.edits.lock().await;
        aside.write(&stored, salvage).await?;
        drop(turn);
        let target = aside.directory();
        let failure = |error| NodeError::Invalid(format!("cannot set aside the files that a crash has left: {error}"));
        blocking(move || std::fs::rename(directory, target).map_err(failure)).await?;
        Ok(Some(aside))
    }
}
