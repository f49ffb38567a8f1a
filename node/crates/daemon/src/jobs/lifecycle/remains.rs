//! Removes what attempts have left, when their ends are durable.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use proto::AttemptId;

use crate::jobs::attempt::{layout, masks};
use crate::jobs::lifecycle::LocalAttempts;
use crate::spawn;

/// The files that wait for another job may take the room of a node divided by this.
const SPARE_PART: u64 = 10;

/// The directories of short jobs share one thread and one search for processes. They gather up to this number and time,
/// or until the next job needs one.
const GATHER_MAX: usize = 16;
const GATHER_FOR: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Remains {
    attempts: Vec<AttemptId>,
    /// The directory with the files of each.
    works: Vec<PathBuf>,
    removed_at: Option<Instant>,
}

impl LocalAttempts {
    /// Lets the runner forget the ended attempts whose end is durable in the log, and removes their files. Call this
    /// only when the core has received all reports.
    pub(crate) fn forget_recorded(&mut self, is_recorded: impl Fn(AttemptId) -> bool) {
        let recorded = Vec::from_iter(self.ended.extract_if(.., |attempt| is_recorded(*attempt)));
        if !recorded.is_empty()
            && let Err(error) = self.runner.forget(&recorded)
        {
            tracing::debug!(%error, "the runner will report some ends again");
        }
        // The files are needed up to this point: after a crash they would have been collected again.
        let (Remains { attempts, works, removed_at }, context) = (&mut self.remains, &self.jobs.context);
        works.extend(recorded.iter().map(|&attempt| layout::attempt_dir(&context.home, attempt).join("work")));
        attempts.extend(recorded);
        if attempts.is_empty() {
            return;
        }
        let may_wait = attempts.len() < GATHER_MAX && removed_at.is_some_and(|at| at.elapsed() < GATHER_FOR);
        if may_wait && !self.table.is_empty() && !context.blobs.is_awaited(works) {
            return;
        }
        *removed_at = Some(Instant::now());
        let (attempts, works, context) = (std::mem::take(attempts), std::mem::take(works), context.clone());
        spawn::blocking(move || {
            context.blobs.keep_spare(&works, &context.home.jobs());
            works.iter().filter_map(|work| work.parent()).for_each(job_files::remove_or_log);
            attempts.into_iter().for_each(|attempt| masks::remove(&context.home, attempt));
        });
    }

    /// Whether the next job would wait for the directory of this ended attempt, instead of making a copy.
    pub(super) fn is_directory_wanted(&self, attempt: AttemptId) -> bool {
        let context = &self.jobs.context;
        context.blobs.is_costly(&layout::attempt_dir(&context.home, attempt).join("work"))
    }

    /// Removes directories that no job has reused for some time. Called every few seconds.
    pub(crate) fn remove_unused_dirs(&mut self) {
        if self.jobs.context.blobs.has_spare() {
            let jobs = self.jobs.clone();
            spawn::blocking(move || {
                // The directories of jobs may be on another disk than the blobs.
                let free = rustix::fs::statvfs(jobs.context.home.jobs()).map_or(0, |it| it.f_bavail * it.f_frsize);
                jobs.context.blobs.limit_spare(jobs.replication.room().unwrap_or(0).min(free) / SPARE_PART);
            });
        }
    }
}
