//! Saves the files of a workspace. A save is recorded only after a second node has had the chance to copy it, so the
//! loss of this node never leaves a last save that nobody has.

use std::time::Duration;

use blobs::{Outputs, Skipped};
use proto::workspace::{SAVE_FAILED, Save, collection};
use proto::{ContentId, Manifest};
use tokio::time::Instant;

use super::Hosted;
use crate::bundle::store_manifest;
use crate::context::unix_ms;
use crate::error::{NodeError, blocking};
use crate::versions::Polled;

const SAVE_MAX_BYTES: u64 = 32 << 30;
/// After this time, the nodes that keep the workspace finish the copy in the background.
const COPY_MAX: Duration = Duration::from_secs(1_800);
const PATH_CHARS_MAX: usize = 200;
/// Number of files that a warning names. The others are counted.
const NAMED_MAX: usize = 5;

impl Hosted {
    /// Returns whether the save has all files. `served` is the request that it serves. The caller holds the files' lock.
    pub async fn save(&self, served: Option<u64>) -> Result<bool, NodeError> {
        let Some((_, session)) = self.read()? else { return Ok(false) };
        let (this, last) = (self.clone(), session.saves.last().map(|save| save.manifest));
        let stored = blocking(move || this.store(last)).await;
        let (mut save, problem) = match &stored {
            Ok((save, problem)) => (*save, problem.clone()),
            Err(error) => (None, format!("{SAVE_FAILED}: {error}; {}", self.place())),
        };
        if let Some(save) = &mut save {
            save.copies = self.copy(save.manifest).await?;
        }
        let is_complete = problem.is_empty();
        let record = self.edit(move |session| {
            save.into_iter().for_each(|save| session.add(save));
            (session.problem, session.served) = (problem, served.unwrap_or(session.served));
        });
        record.await.and(stored).map(|_| is_complete)
    }

    /// The new save, unless the files are still those of `last`, and what it lacks. Blocks.
    fn store(&self, last: Option<ContentId>) -> Result<(Option<Save>, String), NodeError> {
        let (context, previous) = (&self.all.context, last.map(|id| self.manifest(id)).unwrap_or_default());
        let saved =
            context.blobs.save_working_directory(&self.directory(), &previous, context.home.dir(), SAVE_MAX_BYTES);
        let saved = saved.map_err(|error| NodeError::Invalid(error.to_string()))?;
        if Some(saved.manifest.id()) == last {
            return Ok((None, self.problem(&saved)));
        }
        let full = || NodeError::Invalid(format!("the disk of {} is full", context.name));
        let bundle = store_manifest(&context.blobs, &saved.manifest).map_err(|_| full())?;
        Ok((Some(describe(bundle.manifest, &saved.manifest, 1)), self.problem(&saved)))
    }

    fn problem(&self, saved: &Outputs) -> String {
        if saved.skipped.is_empty() {
            return String::new();
        }
        let name = |file: &Skipped| {
            let path: String = file.path.chars().filter(|c| !c.is_control()).take(PATH_CHARS_MAX).collect();
            format!("{path} ({})", file.reason)
        };
        let named: Vec<String> = saved.skipped.iter().take(NAMED_MAX).map(name).collect();
        let others = match (saved.skipped.len() - named.len()) as u64 + saved.skipped_more {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        format!("not saved: {}{others}; {}", named.join(", "), self.place())
    }

    fn place(&self) -> String {
        format!("they are only on {}, in {}", self.all.context.name, self.directory().display())
    }

    /// Lets another node copy the files. Returns the number of nodes that have them.
    pub(super) async fn copy(&self, manifest: ContentId) -> Result<u32, NodeError> {
        let (series, deadline) = (collection(self.origin.id), Instant::now() + COPY_MAX);
        while Instant::now() < deadline {
            if let Polled::Done(holder) = self.all.versions.copy(series.name(), manifest).await? {
                return Ok(1 + u32::from(holder.is_some()));
            }
        }
        Ok(1)
    }
}

/// A save of this moment. Its session gives it a number.
pub(super) fn describe(id: ContentId, manifest: &Manifest, copies: u32) -> Save {
    let files = u32::try_from(manifest.files.len()).unwrap_or(u32::MAX);
    Save { number: 0, manifest: id, unix_ms: unix_ms(), files, bytes: manifest.total_bytes(), copies }
}
