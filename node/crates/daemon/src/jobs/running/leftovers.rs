//! Finds the attempts whose directory has outlived their runner, for example over a restart of the machine. Unless
//! their end was stored with their files, they have vanished, and `proto::ending` lets none of these files count.

use std::io::{self, Seek as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};

use exec::end_facts;
use exec::process::boot_id;
use exec::protocol::{AttemptStatus, Ended, LOG_MODE};
use proto::AttemptId;
use proto::ending::{StoredEnd, surviving_end};
use proto::event::LogRef;
use proto::job::{Ending, LostReason, Usage};
use proto::record::AttemptKey;
use proto::workspace::WorkspaceOrigin;
use rustix::fs::OFlags;

use crate::jobs::Jobs;
use crate::jobs::attempt::layout;
use crate::jobs::attempt::layout::{attempt_dir, log_path, track_path};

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
    let facts = end_facts::read_adopted(&attempt_dir(home, attempt));
    if let Some(end) = surviving_end(&facts, &boot_id().unwrap_or_default()) {
        let StoredEnd { usage, started_unix_ms, ended_unix_ms, .. } = *end;
        return Some(Ended { attempt, ending: end.reported.clone(), usage, started_unix_ms, ended_unix_ms });
    }
    let started_unix_ms = known.started_unix_ms?;
    // The node adds its measurements to the track file for as long as the attempt lives.
    let written = [log_path(home, attempt), track_path(home, attempt)].into_iter().filter_map(|path| {
        let meta = path.symlink_metadata().ok()?;
        u64::try_from(meta.mtime().saturating_mul(1_000).saturating_add(meta.mtime_nsec() / 1_000_000)).ok()
    });
    let ending =
        Ending::Lost(known.lost.filter(|reason| *reason != LostReason::RunnerDown).unwrap_or(LostReason::NotFound));
    let ended_unix_ms = written.fold(started_unix_ms, u64::max);
    Some(Ended { attempt, ending, usage: Usage::default(), started_unix_ms, ended_unix_ms })
}

/// Gives the log of a vanished attempt the part that its last checkpoint has `saved`, and removes the zeros that the
/// file system has left at its end. Blocks.
pub(crate) fn repair_log(jobs: &Jobs, attempt: AttemptId, saved: Option<LogRef>) -> io::Result<()> {
    let mut log = job_files::open(&log_path(&jobs.context.home, attempt), OFlags::RDWR | OFlags::CREATE, LOG_MODE)?;
    if let Some(saved) = saved {
        io::copy(&mut jobs.context.blobs.open_blob(saved.content).map_err(io::Error::other)?, &mut log)?;
    }
    let verified = log.stream_position()?;
    let mut len = log.metadata()?.len();
    while len > verified {
        let mut tail = vec![0; (len - verified).min(1 << 16) as usize];
        len -= tail.len() as u64;
        log.read_exact_at(&mut tail, len)?;
        if let Some(last) = tail.iter().rposition(|&byte| byte != 0) {
            return log.set_len(len + last as u64 + 1);
        }
    }
    log.set_len(len)
}
