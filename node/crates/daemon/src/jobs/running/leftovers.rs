//! Finds the attempts whose directory has outlived their runner, for example over a restart of the machine. Their files
//! are stored like those of any attempt that has ended.

use std::io::Write as _;
use std::os::unix::fs::MetadataExt as _;

use exec::protocol::{AttemptStatus, Ended, LOG_MODE};
use proto::AttemptId;
use proto::job::{Ending, LostReason, Usage};
use proto::record::AttemptKey;
use proto::workspace::WorkspaceOrigin;

use crate::jobs::Jobs;
use crate::jobs::attempt::layout;
use crate::jobs::attempt::layout::{attempt_dir, log_path, track_path};

/// A file in the attempt's directory with the ending, as JSON.
const ENDED_FILE: &str = "ended";

/// Writes down how an attempt has ended, because its files wait for room and the runner remembers it only until the
/// machine restarts. Blocks.
pub(crate) fn remember_end(jobs: &Jobs, ended: &Ended) {
    let path = attempt_dir(&jobs.context.home, ended.attempt).join(ENDED_FILE);
    let write = || {
        let mut file = job_files::append_to(&path, LOG_MODE)?;
        if file.metadata()?.len() > 0 {
            return Ok(());
        }
        // The ending must not reach the disk before the files do.
        rustix::fs::syncfs(&file)?;
        file.write_all(&serde_json::to_vec(ended)?).and_then(|()| file.sync_all())
    };
    // The next try to store the files repeats this.
    let _: std::io::Result<()> = write();
}

/// The attempts that have run here, whose end is not in the log, and that the runner does not have among `held`.
pub(crate) fn find(jobs: &Jobs, held: &[AttemptStatus]) -> Vec<AttemptStatus> {
    let dirs = std::fs::read_dir(jobs.context.home.jobs()).into_iter().flatten().flatten();
    let attempts = dirs.filter_map(|dir| AttemptId::from_file_name(dir.file_name().to_str()?));
    let others = attempts.filter(|&attempt| held.iter().all(|status| status.attempt() != attempt));
    others.filter_map(|attempt| ended(jobs, attempt)).map(AttemptStatus::Ended).collect()
}

fn ended(jobs: &Jobs, attempt: AttemptId) -> Option<Ended> {
    let home = &jobs.context.home;
    let record = jobs.context.job(attempt.job).ok()??;
    let known = record.attempts.get(&AttemptKey::of(attempt, jobs.context.me)).filter(|it| it.finished.is_none())?;
    // A workspace saves its own directory, and that of an external process is not here.
    let spec = layout::recall(jobs, attempt)?.spec;
    if WorkspaceOrigin::of(&spec).is_some() || spec.external_process.is_some() || layout::is_bare(&spec) {
        return None;
    }
    let remembered = job_files::read(&attempt_dir(home, attempt).join(ENDED_FILE)).unwrap_or_default();
    if let Ok(ended) = serde_json::from_slice(&remembered) {
        return Some(Ended { attempt, ..ended });
    }
    let started_unix_ms = known.started_unix_ms?;
    // The node adds its measurements to the track file for as long as the attempt lives.
    let written = [log_path(home, attempt), track_path(home, attempt)].into_iter().filter_map(|path| {
        let meta = path.symlink_metadata().ok()?;
        u64::try_from(meta.mtime().saturating_mul(1_000).saturating_add(meta.mtime_nsec() / 1_000_000)).ok()
    });
    let ending = Ending::Lost(known.lost.unwrap_or(LostReason::NotFound));
    let ended_unix_ms = written.fold(started_unix_ms, u64::max);
    Some(Ended { attempt, ending, usage: Usage::default(), started_unix_ms, ended_unix_ms })
}
