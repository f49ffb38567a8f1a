//! Observes the files of a running attempt. It records when the log grows. When the checkpoint directory has changed
//! and is no longer being written, it stores a checkpoint, and the core announces it to other nodes. There is one task
//! per attempt.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use proto::core_io::Run;
use proto::job::BundleRef;
use tokio::sync::mpsc;
use tokio::time::MissedTickBehavior;

use crate::context::unix_ms;
use crate::jobs::Jobs;
use crate::jobs::attempts::AttemptUpdate;
use crate::jobs::collect::store_manifest;
use crate::jobs::log_times;
use crate::jobs::logs::{log_len, log_path};
use crate::jobs::prepare::checkpoint_dir;
use crate::spawn;

/// Interval between two checks. A directory is considered complete if it looks the same in two checks.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Minimum interval between two checkpoints.
const EVERY_MIN: Duration = Duration::from_secs(30);
/// Minimum interval between two checkpoints as a multiple of the time that storing the last one took. This limits the
/// load on the machine.
const EVERY_TIMES: u32 = 20;
/// A directory that changes at every check is stored after this time, if it does not change while it is stored.
const RESTLESS_MAX: Duration = Duration::from_secs(60);
/// Maximum size of checkpoints. Larger ones are not stored, so only this node has them.
pub(crate) const CHECKPOINT_MAX_BYTES: u64 = 8 << 30;
/// Maximum number of entries in a checkpoint directory. Larger ones are not stored, because checking them every second
/// would take too long.
const ENTRIES_MAX: usize = 20_000;

/// A hash of the names, sizes and modification times of everything in a directory.
type Print = blake3::Hash;

/// Decides when the next checkpoint is stored.
#[derive(Debug, Default)]
struct Pace {
    seen: Option<Print>,
    /// The directory at the last checkpoint, the time of that checkpoint, and the minimum time until the next one.
    stored: Option<(Print, Instant, Duration)>,
    /// Since when a checkpoint has been due.
    due_since: Option<Instant>,
}

impl Pace {
    /// Records the current state of the directory, and returns whether it should be stored now.
    fn is_due(&mut self, now: Instant, print: Option<Print>) -> bool {
        let at_rest = print.is_some() && self.seen == print;
        self.seen = print;
        let is_new = print.is_some() && self.stored.is_none_or(|(stored, ..)| Some(stored) != print);
        let may = self.stored.is_none_or(|(_, at, wait)| at + wait <= now);
        if !is_new || !may {
            self.due_since = None;
            return false;
        }
        let since = *self.due_since.get_or_insert(now);
        at_rest || since + RESTLESS_MAX <= now
    }

    fn on_stored(&mut self, now: Instant, print: Print, took: Duration) {
        self.stored = Some((print, now, EVERY_MIN.max(took * EVERY_TIMES)));
        self.due_since = None;
    }
}

/// Records the growth of the log and stores checkpoints, until the task is aborted. The first check is one interval
/// after `began`.
pub(crate) async fn watch(jobs: Arc<Jobs>, run: Arc<Run>, began: Instant, done: mpsc::UnboundedSender<AttemptUpdate>) {
    let workspace = Box::pin(super::workspaces::keeper::keep(jobs.clone(), run.clone()));
    tokio::join!(workspace, watch_files(jobs, run, began, done));
}

async fn watch_files(jobs: Arc<Jobs>, run: Arc<Run>, began: Instant, done: mpsc::UnboundedSender<AttemptUpdate>) {
    let mut looks = tokio::time::interval_at((began + LOOK_EVERY).into(), LOOK_EVERY);
    looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut pace = Pace::default();
    let mut log_len = 0;
    loop {
        looks.tick().await;
        let (jobs, run) = (jobs.clone(), run.clone());
        let attempt = run.attempt;
        let work = move || {
            let log_len = note_log(&jobs, &run, log_len);
            let stored = look(&jobs, &run, &mut pace);
            (pace, log_len, stored)
        };
        let Ok((next, len, stored)) = spawn::blocking(work).await else { return };
        (pace, log_len) = (next, len);
        if let Some(bundle) = stored
            && done.send(AttemptUpdate::Saved(attempt, bundle, unix_ms())).is_err()
        {
            return;
        }
    }
}

/// Records the new length of the log if it differs from `known`. Returns the current length.
fn note_log(jobs: &Jobs, run: &Run, known: u64) -> u64 {
    let path = log_path(&jobs.context.home, run.attempt);
    let len = log_len(&path);
    if len != known {
        log_times::note(&path, unix_ms(), len);
    }
    len
}

fn look(jobs: &Jobs, run: &Run, pace: &mut Pace) -> Option<BundleRef> {
    let dir = stored_dir(jobs, run)?;
    let began = Instant::now();
    let print = print_of(&dir);
    if !pace.is_due(began, print) {
        return None;
    }
    let bundle = store(jobs, run)?;
    // If the directory has changed in the meantime, the stored files may not fit together.
    let print = print.filter(|&print| print_of(&dir) == Some(print))?;
    pace.on_stored(Instant::now(), print, began.elapsed());
    Some(bundle)
}

/// Stores the checkpoint directory durably. `None` if it is empty, too large, or if some of its files cannot be read.
pub(crate) fn store(jobs: &Jobs, run: &Run) -> Option<BundleRef> {
    let dir = stored_dir(jobs, run)?;
    let outputs = jobs.context.blobs.collect_outputs(&dir, None, CHECKPOINT_MAX_BYTES).ok()?;
    if let Some(skipped) = outputs.skipped.first() {
        tracing::warn!(attempt = %run.attempt, path = %skipped.path, reason = %skipped.reason, "a checkpoint was not stored because of this file");
        return None;
    }
    (!outputs.manifest.files.is_empty()).then(|| store_manifest(&jobs.context.blobs, &outputs.manifest))?
}

/// `None` for a workspace, whose directory is saved in another way.
fn stored_dir(jobs: &Jobs, run: &Run) -> Option<std::path::PathBuf> {
    proto::workspace::WorkspaceOrigin::of(&run.spec).is_none().then(|| checkpoint_dir(&jobs.context.home, run))
}

/// `None` if the directory is empty, missing, or has too many entries.
fn print_of(dir: &Path) -> Option<Print> {
    let mut hasher = blake3::Hasher::new();
    let mut entries = 0;
    let mut pending = vec![dir.to_owned()];
    while let Some(dir) = pending.pop() {
        add(&dir, &mut hasher, &mut entries, &mut pending).ok()?;
    }
    (1..=ENTRIES_MAX).contains(&entries).then(|| hasher.finalize())
}

fn add(
    dir: &Path,
    hasher: &mut blake3::Hasher,
    entries: &mut usize,
    pending: &mut Vec<std::path::PathBuf>,
) -> std::io::Result<()> {
    let mut children = std::fs::read_dir(dir)?.collect::<Result<Vec<_>, _>>()?;
    children.sort_by_key(std::fs::DirEntry::file_name);
    for child in children {
        *entries += 1;
        if *entries > ENTRIES_MAX {
            return Ok(());
        }
        let meta = child.metadata()?;
        hasher.update(child.file_name().as_encoded_bytes());
        for number in [meta.len(), meta.ino(), meta.mtime().cast_unsigned(), meta.mtime_nsec().cast_unsigned()] {
            hasher.update(&number.to_le_bytes());
        }
        if meta.is_dir() {
            pending.push(child.path());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn print(number: u8) -> Option<Print> {
        (number > 0).then(|| blake3::hash(&[number]))
    }

    #[test]
    fn a_checkpoint_is_stored_at_rest_and_not_too_often() {
        let start = Instant::now();
        let at = |s: u64| start + Duration::from_secs(s);
        let mut pace = Pace::default();
        assert!(!pace.is_due(at(1), print(0)), "the directory is empty");
        assert!(!pace.is_due(at(2), print(1)), "it has just changed");
        assert!(pace.is_due(at(3), print(1)));
        pace.on_stored(at(3), print(1).unwrap(), Duration::from_millis(1));
        assert!(!pace.is_due(at(40), print(1)), "it has been stored already");
        assert!(!pace.is_due(at(41), print(2)));
        assert!(pace.is_due(at(42), print(2)));
        pace.on_stored(at(42), print(2).unwrap(), Duration::from_secs(3));
        assert!(!pace.is_due(at(43), print(3)) && !pace.is_due(at(101), print(3)), "storing the last one took long");
        assert!(pace.is_due(at(102), print(3)), "20 times as long as it took");
    }

    #[test]
    fn a_directory_that_always_changes_is_stored_after_a_minute() {
        let start = Instant::now();
        let at = |s: u64| start + Duration::from_secs(s);
        let mut pace = Pace::default();
        let due: Vec<u64> = (0..70_u8).filter(|&s| pace.is_due(at(s.into()), print(s + 1))).map(u64::from).collect();
        assert_eq!(due, (60..70).collect::<Vec<_>>());
    }

    #[test]
    fn changes_of_names_sizes_and_times_change_the_hash_of_a_directory() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(print_of(dir.path()), None);
        std::fs::create_dir(dir.path().join("sub")).unwrap();
        std::fs::write(dir.path().join("sub/a"), "1").unwrap();
        let one = print_of(dir.path());
        assert!(one.is_some());
        assert_eq!(print_of(dir.path()), one);
        std::fs::write(dir.path().join("sub/a"), "12").unwrap();
        let two = print_of(dir.path());
        assert_ne!(two, one);
        std::fs::rename(dir.path().join("sub/a"), dir.path().join("sub/b")).unwrap();
        assert_ne!(print_of(dir.path()), two);
        assert_eq!(print_of(&dir.path().join("none")), None);
    }
}
