//! Removes what attempts have left, when their ends are durable.

use proto::AttemptId;

use crate::jobs::attempt::layout;
use crate::jobs::lifecycle::{LocalAttempts, Remains};
use crate::jobs::prepare::directories::AttemptDir;
use crate::spawn;

/// The files that wait for another job may take the room of a node divided by this.
const SPARE_PART: u64 = 10;

impl LocalAttempts {
    /// Lets the runner forget the ended attempts whose end is durable in the log, and removes their files. Call this
    /// only when the core has received all reports.
    pub(crate) fn forget_recorded(&mut self, is_recorded: impl Fn(AttemptId) -> bool) {
        let recorded: Vec<_> = self.ended.extract_if(.., |(attempt, _)| is_recorded(*attempt)).collect();
        if recorded.is_empty() {
            return;
        }
        let ids: Vec<AttemptId> = recorded.iter().map(|(attempt, _)| *attempt).collect();
        let _ = self.runner.forget(&ids);
        // The files are needed up to this point: after a crash they would have been collected again.
        let (mut changed, mut unneeded) = (Vec::new(), Vec::new());
        for (attempt, remains) in recorded {
            match remains {
                Remains::Nothing => {}
                Remains::Untouched(dir) => unneeded.extend(self.spare_dirs.keep(dir)),
                Remains::Files => changed.push(layout::attempt_dir(&self.jobs.context.home, attempt)),
            }
        }
        if changed.is_empty() && unneeded.is_empty() {
            return;
        }
        let context = self.jobs.context.clone();
        spawn::blocking(move || {
            for dir in changed {
                // A mount would move with its directory.
                if !dir.join(layout::MOUNTS_DIR).exists() {
                    context.blobs.keep_spare(&dir.join("work"), &context.home.jobs());
                }
                let _ = job_files::remove_tree(dir);
            }
            unneeded.iter().for_each(AttemptDir::remove);
        });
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
        let unused = self.spare_dirs.take_unused();
        if !unused.is_empty() {
            spawn::blocking(move || unused.iter().for_each(AttemptDir::remove));
        }
    }
}
