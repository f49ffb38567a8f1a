//! Hashes the journal and all files of this node once a month, at a limited pace. The progress is on the disk, so the
//! check also ends on a machine that restarts every day.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use api::storage::CheckState;
use blobs::BlobError;
use proto::ContentId;
use proto::version::{from_text, to_text};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::FileKeeper;
use crate::context::unix_ms;
use crate::error::{NodeError, blocking};
use crate::files_disk;
use crate::peer_requests::PeerCall;
use crate::spawn::lock;
use local::home::Home;
use local::private_files::write_private;

const DAY_MS: u64 = 86_400_000;
/// Time from the start of one check to that of the next.
const EVERY_MS: u64 = 30 * DAY_MS;
/// A check drops what it reads from the page cache. The files of a new node have just been verified, and are in use.
const FIRST_AFTER_MS: u64 = DAY_MS;
/// Interval in which the date is looked at. A sleeping machine does not count the time of a long timer.
const LOOK_EVERY: Duration = Duration::from_secs(20);
/// Bytes per second. A larger store is read faster, so that it takes [`DURATION_S`] of running time.
const RATE_MIN: u64 = 16 << 20;
const DURATION_S: u64 = 5 * 86_400;
/// A file counts as this many bytes more, for the seek of a hard disk.
const FILE_COST: u64 = 64 << 10;
const SAVE_EVERY: Duration = Duration::from_secs(5);

/// The content of `storage-check.json`.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
struct CheckProgress {
    shown: CheckState,
    began_unix_ms: u64,
    /// A user has asked for it, so it does not pause.
    is_hurried: bool,
    has_read_journal: bool,
    /// The id of the last file that was read.
    after: String,
}

pub(super) struct Checker {
    path: PathBuf,
    progress: Mutex<CheckProgress>,
    /// A new check must begin, whatever the running one has read.
    is_requested: AtomicBool,
    requested: Notify,
}

impl Checker {
    pub(super) fn load(home: &Home) -> Self {
        let path = home.dir().join("storage-check.json");
        let progress = std::fs::read_to_string(&path).ok().and_then(|text| from_text(&text));
        let began_unix_ms = unix_ms().saturating_sub(EVERY_MS - FIRST_AFTER_MS);
        let progress = progress.unwrap_or(CheckProgress { began_unix_ms, ..CheckProgress::default() });
        Self { path, progress: Mutex::new(progress), is_requested: AtomicBool::new(false), requested: Notify::new() }
    }

    /// The state for users, and whether the check has not ended within its month.
    pub(super) fn state(&self) -> (CheckState, bool) {
        let progress = lock(&self.progress);
        let is_overdue = progress.shown.is_running && unix_ms() > progress.began_unix_ms + EVERY_MS;
        (CheckState { is_running: progress.shown.is_running || self.is_requested(), ..progress.shown }, is_overdue)
    }

    pub(super) fn request(&self) {
        self.is_requested.store(true, Ordering::SeqCst);
        self.requested.notify_one();
    }

    fn is_requested(&self) -> bool {
        self.is_requested.load(Ordering::SeqCst)
    }

    /// Begins a check if one is due. Returns the running one. A last check in the future counts like an old one.
    fn begin_if_due(&self) -> Option<CheckProgress> {
        let (mut progress, now) = (lock(&self.progress), unix_ms());
        let is_hurried = self.is_requested.swap(false, Ordering::SeqCst);
        if is_hurried || (!progress.shown.is_running && now.abs_diff(progress.began_unix_ms) >= EVERY_MS) {
            let shown = CheckState { is_running: true, bytes: 0, found: 0, ..progress.shown };
            *progress = CheckProgress { shown, began_unix_ms: now, is_hurried, ..CheckProgress::default() };
        }
        progress.shown.is_running.then(|| progress.clone())
    }

    /// If this fails, some files are read again after a restart. Blocks.
    fn save(&self) {
        let text = to_text(&*lock(&self.progress));
        let _ = write_private(&self.path, text.as_bytes());
    }
}

impl FileKeeper {
    /// Starts a check at full speed on all nodes. Returns the names of those that cannot make one.
    ///
    /// # Errors
    /// [`NodeError::Closing`].
    pub async fn check_everywhere(&self) -> Result<Vec<String>, NodeError> {
        self.checker.request();
        let answers = self.ask_all(PeerCall::check_files, LOOK_EVERY).await?;
        Ok(answers.into_iter().filter(|(_, answer)| answer.is_none()).map(|(name, _)| name).collect())
    }

    pub(super) async fn check_monthly(self: Arc<Self>) {
        loop {
            let _ = tokio::time::timeout(LOOK_EVERY, self.checker.requested.notified()).await;
            if !self.checker.path.exists() {
                // A restart must not put the first check off again.
                self.checker.save();
            }
            let Some(progress) = self.checker.begin_if_due() else { continue };
            match self.check(progress).await {
                Err(NodeError::Closing) => return,
                Err(error) => tracing::warn!(%error, "cannot check the files of this node"),
                Ok(()) => {}
            }
        }
    }

    async fn check(self: &Arc<Self>, from: CheckProgress) -> Result<(), NodeError> {
        let this = self.clone();
        let used = blocking(move || this.replication.used_bytes(false)).await.unwrap_or(0);
        let rate = (!from.is_hurried).then_some(RATE_MIN.max(used / DURATION_S));
        if !from.has_read_journal {
            // The files are still worth their check if the journal cannot be read.
            let journal = self.replication.check_journal(rate).await;
            let journal = journal.inspect_err(|error| tracing::warn!(%error, "cannot check the journal"));
            let mut progress = lock(&self.checker.progress);
            (progress.shown.bytes, progress.shown.found) = journal.map_or((0, 1), |it| (it.bytes, it.damaged));
            progress.has_read_journal = true;
        }
        let this = self.clone();
        if !blocking(move || Ok(this.check_files(from.after.parse().ok(), rate))).await? {
            return Ok(());
        }
        self.replication.forget_holdings();
        // The keeper tries this again, and logs an error.
        let _ = self.mend().await;
        let this = self.clone();
        blocking(move || {
            let mut progress = lock(&this.checker.progress);
            (progress.shown.is_running, progress.shown.ended_unix_ms) = (false, unix_ms());
            drop(progress);
            this.checker.save();
            Ok(())
        })
        .await
    }

    /// Returns whether it has come to the end. Blocks.
    fn check_files(&self, after: Option<ContentId>, rate: Option<u64>) -> bool {
        let (blobs, checker) = (&self.context.blobs, &self.checker);
        let is_interrupted = || checker.is_requested() || self.context.event_loop.0.is_closed();
        let (mut due, mut saved) = (Instant::now(), Instant::now());
        let mut pace = |bytes: u64| {
            if let Some(rate) = rate.filter(|_| !is_interrupted()) {
                due = Instant::now().max(due + Duration::from_secs_f64(bytes as f64 / rate as f64));
                std::thread::sleep(due.saturating_duration_since(Instant::now()));
            }
        };
        for prefix in after.map_or(0, |id| id.0[0])..=u8::MAX {
            let listed = blobs.with_prefix(prefix).inspect_err(|error| tracing::warn!(%error, "cannot check files"));
            lock(&checker.progress).shown.found += u64::from(listed.is_err());
            for (id, _) in listed.into_iter().flatten().filter(|(id, _)| Some(*id) > after) {
                pace(FILE_COST);
                let result = blobs.scrub(id, |bytes| {
                    lock(&checker.progress).shown.bytes += bytes;
                    pace(bytes);
                });
                if is_interrupted() || files_disk::is_missing(&self.context.home) {
                    return false;
                }
                if let Err(error @ BlobError::Io { .. }) = &result {
                    tracing::warn!(%error, "cannot check a file");
                }
                let mut progress = lock(&checker.progress);
                progress.shown.found += u64::from(!matches!(result, Ok(true) | Err(BlobError::Missing(_))));
                progress.after = id.to_string();
                drop(progress);
                if saved.elapsed() >= SAVE_EVERY {
                    checker.save();
                    saved = Instant::now();
                }
            }
        }
        !files_disk::is_missing(&self.context.home)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_check_is_due_after_a_day_also_across_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let home = Home::new(dir.path());
        let first = Checker::load(&home);
        assert!(first.begin_if_due().is_none());
        lock(&first.progress).began_unix_ms -= DAY_MS;
        first.save();
        assert!(Checker::load(&home).begin_if_due().is_some());
    }
}
