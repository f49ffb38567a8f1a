//! Finds the attempts whose directory has outlived their runner, for example over a restart of the machine. Unless
//! their end was stored with their files, they have vanished, and `rules::ending` lets none of these files count.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::io::{self, Seek as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use exec::end_facts;
use exec::process::boot_id;
use exec::protocol::{AttemptStatus, Ended, LOG_MODE};
use local::home::{CHECKPOINTS_DIR, HOMES_DIR};
use proto::AttemptId;
use proto::ending::{StoredEnd, surviving_end};
use proto::history::event::LogRef;
use proto::history::record::AttemptKey;
use proto::model::job::{Ending, LostReason, Usage};
use proto::workspace::WorkspaceOrigin;
use rustix::fs::OFlags;

use crate::jobs::Jobs;
use crate::jobs::attempt::layout;
use crate::jobs::attempt::layout::{attempt_dir, log_path, track_path};

/// The attempts that have run here, whose end is not in the log, and that the runner does not have among `held`.
pub(crate) fn find(jobs: &Jobs, held: &[AttemptStatus]) -> Vec<AttemptStatus> {
    let dirs = fs::read_dir(jobs.context.home.jobs()).into_iter().flatten().flatten();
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
    if WorkspaceOrigin::of(&spec).is_some() || spec.external_process.is_some() {
        return None;
    }
    let facts = end_facts::read(&attempt_dir(home, attempt));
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

/// Collects the directories of attempts that the runner does not hold in one directory, which the caller removes. They can
/// remain after a crash of the machine. Moving them is fast, also if they contain many files, and frees their names for
/// new attempts.
pub(crate) fn take_unneeded_dirs(jobs: &Path, held: &[String]) -> Option<PathBuf> {
    let is_held =
        |name: &OsStr| name == CHECKPOINTS_DIR || name == HOMES_DIR || held.iter().any(|held| name == held.as_str());
    let entries = fs::read_dir(jobs).into_iter().flatten().flatten();
    let unneeded: Vec<OsString> = entries.map(|entry| entry.file_name()).filter(|name| !is_held(name)).collect();
    if unneeded.is_empty() {
        return None;
    }
    let target = jobs.join(format!("unneeded-{:016x}", rand::random::<u64>()));
    fs::create_dir(&target).ok()?;
    for name in unneeded {
        // If this fails, the next start tries it again.
        let _ = fs::rename(jobs.join(&name), target.join(&name));
    }
    Some(target)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn directories_that_the_runner_does_not_hold_are_taken_away() {
        let base = tempfile::tempdir().unwrap();
        let names = || {
            let entries = fs::read_dir(base.path()).unwrap();
            entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect::<BTreeSet<String>>()
        };
        for name in [CHECKPOINTS_DIR, "held", "old"] {
            fs::create_dir_all(base.path().join(name).join("work")).unwrap();
        }
        let held = ["held".to_owned()];
        let taken = take_unneeded_dirs(base.path(), &held).unwrap();
        assert!(taken.join("old/work").is_dir());
        job_files::remove_tree(&taken).unwrap();
        assert_eq!(names(), BTreeSet::from([CHECKPOINTS_DIR.to_owned(), "held".to_owned()]));
        assert_eq!(take_unneeded_dirs(base.path(), &held), None);
    }
}
