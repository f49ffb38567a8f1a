//! The files that a job finds at its checkpoint paths although it has not saved them. They are no part of its
//! checkpoints. An attempt that continues from a checkpoint keeps them, unless it could take them for its own save.

use std::io::Write as _;
use std::time::{Duration, SystemTime};

use exec::protocol::LOG_MODE;
use job_files::JobDirectory;
use proto::Manifest;
use proto::checkpoint::files::inside;
use proto::model::codec;

use super::listing::{self, GIVEN, unix_ns};
use super::submitted;
use crate::jobs::LocalAttempt;
use crate::jobs::attempt::layout::start_files_path;

/// File systems give all changes within this time the same time stamp.
const CLOCK_TICK: Duration = Duration::from_millis(10);

/// Notes the files in the checkpoint directory `dir` that are not `restored`. Blocks.
pub(super) fn remember(run: &LocalAttempt, dir: &JobDirectory, restored: &Manifest) -> std::io::Result<()> {
    let (mut given, _) = listing::saves(run, dir);
    given.retain(|path, _| restored.get(path).is_none());
    let Some(newest_unix_ns) = given.values().map(|file| file.changed_unix_ns).max() else { return Ok(()) };
    listing::remember(run, GIVEN, &given)?;
    // Otherwise a quick job could replace one of the files, and leave it with the same size and time.
    let age_ns = u64::try_from(unix_ns(SystemTime::now()) - newest_unix_ns).unwrap_or(0);
    std::thread::sleep(CLOCK_TICK.saturating_sub(Duration::from_nanos(age_ns)));
    Ok(())
}

/// The submitted files below the checkpoint directory, relative to it. Blocks.
pub(super) fn in_directory(run: &LocalAttempt) -> Manifest {
    run.spec.options.checkpoint.as_ref().map(|path| inside(&submitted(run), path)).unwrap_or_default()
}

/// The submitted files that an attempt loses when it gets a checkpoint, because they may be the save of another run.
///
/// With `--resume-args`, the program looks for a save that it did not look for at its first start, so these are all files
/// at the named paths. Otherwise they are those that the first of the jobs which it continues was not submitted with.
pub(super) async fn of_other_runs(run: &LocalAttempt) -> Vec<String> {
    let spec = &run.spec;
    if spec.options.checkpoint.is_none() || (spec.options.resume_args.is_none() && spec.options.resume.is_none()) {
        return Vec::new();
    }
    let named = local::saves::named_paths(&spec.command, spec.options.chdir.as_deref());
    let mut files = submitted(run).files;
    files.retain(|file| spec.options.is_at_named_path(&file.path) && !named.contains(&file.path));
    if spec.options.resume_args.is_none() && !files.is_empty() {
        let own = spec.bundle.and_then(|bundle| crate::bundle::read_manifest(&run.context.blobs, bundle.manifest).ok());
        let (own, earlier) = (own.unwrap_or_default(), of_continued_job(run).await);
        files.retain(|file| own.get(&file.path) == Some(file) && earlier.get(&file.path) != Some(file));
    }
    files.into_iter().map(|file| file.path).collect()
}

/// The files with which the first of the jobs was submitted that `run` continues. Empty if they are gone.
async fn of_continued_job(run: &LocalAttempt) -> Manifest {
    let read = async {
        let (mut bundle, mut continued) = (None, run.spec.options.resume.as_ref().map(|resume| resume.job.group));
        while let Some(group) = continued {
            let Some(earlier) = run.context.group(group)?.and_then(|it| it.submitted) else { break };
            let options = &earlier.spec.options;
            let of_retry = options.continues.iter().flatten().next_back().copied();
            (bundle, continued) = (earlier.spec.bundle, options.resume.as_ref().map(|it| it.job.group).or(of_retry));
        }
        match bundle {
            Some(bundle) => run.replication.fetch_manifest(bundle.manifest).await,
            None => Ok(Manifest::default()),
        }
    };
    read.await.unwrap_or_else(|error| {
        tracing::info!(attempt = %run.attempt, %error, "cannot list the files of the job that is continued");
        Manifest::default()
    })
}

/// Takes these sorted `paths` out of the files with which the attempt begins. Their absence is then no removal by the
/// job, which a fetch would repeat in the user's directory. Blocks.
pub(super) fn forget(run: &LocalAttempt, paths: &[String]) -> std::io::Result<()> {
    if paths.is_empty() {
        return Ok(());
    }
    let mut start = submitted(run);
    start.files.retain(|file| paths.binary_search(&file.path).is_err());
    let mut file = job_files::append_to(&start_files_path(&run.context.home, run.attempt), LOG_MODE)?;
    file.set_len(0)?;
    file.write_all(&codec::encode(&start))
}
