//! Adds the modification times of an attempt's outputs to their manifest, and reads those of other manifests.

use std::collections::BTreeMap;
use std::io::Write as _;

use blobs::{BlobError, PackError};
use job_files::{JobDirectory, Stamp, now_ns};
use proto::Manifest;
use proto::directory::times::{FileTimes, TIMES_FILE};
use proto::history::event::AttemptFinished;
use proto::model::blob::os_path;
use rustix::fs::OFlags;
use serde::{Deserialize, Serialize};

use crate::bundle;
use crate::error::NodeError;
use crate::jobs::attempt::layout::{attempt_dir, checkpoint_dir, work_dir};
use crate::jobs::{Jobs, LocalAttempt};

/// The file in the directory of an attempt that has its [`FoundTimes`].
const NOTED_TIMES: &str = ".fnode-times";
/// The clock of files lags by up to a tick of the kernel. This is twice that time.
const TICK_NS: i64 = 20_000_000;

/// The times of the files that an ended job has written, by path.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct FoundTimes {
    of_work: BTreeMap<String, i64>,
    /// Empty if the checkpoint directory is a part of the working directory.
    of_saves: BTreeMap<String, i64>,
}

/// The times of a manifest. They are empty if it has none.
///
/// # Errors
/// No reachable node has them.
pub async fn fetch(jobs: &Jobs, files: &Manifest) -> Result<FileTimes, NodeError> {
    let Some((content, size)) = bundle::file(files, TIMES_FILE) else { return Ok(FileTimes::default()) };
    jobs.replication.fetch_blob(content, size).await?;
    Ok(jobs.context.blobs.times_of(files)?)
}

/// Storing changes the times of large files, and may be repeated. So they are read once before that and noted. Blocks.
///
/// `saves` is the checkpoint directory, if that lies beside the working directory.
pub(crate) fn read(run: &LocalAttempt, saves: Option<&JobDirectory>) -> Result<FoundTimes, PackError> {
    let (home, blobs) = (&run.context.home, &run.context.blobs);
    let note = attempt_dir(home, run.attempt).join(NOTED_TIMES);
    if let Some(found) = job_files::read(&note).ok().and_then(|text| serde_json::from_slice(&text).ok()) {
        return Ok(found);
    }
    // Storing the outputs reports a directory that cannot be opened.
    let Ok(work) = JobDirectory::open(&work_dir(home, run)) else { return Ok(FoundTimes::default()) };
    let of_work = blobs.written_times(&work, &work_dir(home, run))?;
    let of_saves = match saves {
        Some(saves) => blobs.written_times(saves, &checkpoint_dir(home, run))?,
        None => blobs::WrittenTimes::default(),
    };
    let found = FoundTimes { of_work: of_work.times, of_saves: of_saves.times };
    if of_work.has_large_files || of_saves.has_large_files {
        let file = job_files::open(&note, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL, 0o600);
        if let Err(error) = file.and_then(|mut file| file.write_all(proto::version::to_text(&found).as_bytes())) {
            tracing::debug!(attempt = %run.attempt, %error, "cannot note the times of the outputs");
        }
    }
    Ok(found)
}

impl FoundTimes {
    /// Adds the list of times to the `outputs`, which have the directory `saves` at the paths `saves_at`. Blocks.
    pub(crate) fn attach(
        &self,
        run: &LocalAttempt,
        result: &AttemptFinished,
        outputs: &mut Manifest,
        (saves, saves_at): (Option<&JobDirectory>, &[&str]),
    ) -> Result<(), BlobError> {
        let submitted = bundle::submitted_files(&run.context.blobs, &run.spec);
        // A client that sends no times would fetch the list as a file.
        let is_unwanted = submitted.is_some_and(|files| !files.files.is_empty() && files.get(TIMES_FILE).is_none());
        // Such a directory is a copy, whose times say nothing.
        if is_unwanted || run.spec.external_process.is_some() {
            return Ok(());
        }
        let work = JobDirectory::open(&work_dir(&run.context.home, run)).ok();
        let mut times = FileTimes::describe(outputs, |path| {
            match saves_at.iter().find_map(|top| path.strip_prefix(top)?.strip_prefix('/')).filter(|_| saves.is_some())
            {
                Some(below) => modified_ns(&self.of_saves, saves, below),
                None => modified_ns(&self.of_work, work.as_ref(), path),
            }
        });
        times.started_ns = result.started_unix_ms.saturating_mul(1_000_000).cast_signed() - TICK_NS;
        times.ended_ns = now_ns();
        run.context.blobs.attach_times(outputs, &times)
    }
}

/// Folders, links and the files that the job has not written still have their times.
fn modified_ns(written: &BTreeMap<String, i64>, dir: Option<&JobDirectory>, path: &str) -> Option<i64> {
    written.get(path).copied().or_else(|| Some(Stamp::of(&dir?.metadata(&os_path(path)).ok()?).mtime_ns))
}
