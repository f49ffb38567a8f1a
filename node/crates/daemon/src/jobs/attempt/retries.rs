//! Repeats a step that stores files of an ended attempt, for example until the disk has room again.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use blobs::PackError;
use exec::protocol::Ended;

use crate::jobs::LocalAttempt;
use crate::jobs::attempt::layout::{self, note_in_log};
use crate::spawn::lock;

/// Minimum time until files that could not be stored are tried again.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// The pause is at least this many times as long as the last try.
const PAUSE_FACTOR: u32 = 5;

/// Repeats `work` until it succeeds, and tells users why it does not. Blocks.
pub(crate) async fn until_stored<T>(run: &LocalAttempt, ended: &Ended, work: impl Fn() -> Result<T, PackError>) -> T {
    let storing = run.state.clone();
    loop {
        let began = Instant::now();
        let why = match catch_unwind(AssertUnwindSafe(&work)) {
            Ok(Ok(stored)) => {
                lock(&storing.notices).outputs.clear();
                return stored;
            }
            Ok(Err(PackError::TooManyFiles { .. })) => "there are too many; pack some into an archive".to_owned(),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "an internal error occurred; please report this bug".to_owned(),
        };
        remove_temporary_files(run);
        // The files may wait for long, and the runner has the end only in memory. The next try repeats this.
        let dir = layout::attempt_dir(&run.context.home, run.attempt);
        if let Err(error) = exec::end_facts::make_durable(&dir, ended) {
            tracing::debug!(%error, "cannot store the end of an attempt");
        }
        let text =
            format!("its files are not stored yet, and stay in {} on {}: {why}", dir.display(), run.context.name);
        if std::mem::replace(&mut lock(&storing.notices).outputs, text.clone()).is_empty() {
            run.context.notice(format!("job {} has ended, but {text}", run.attempt.job));
            note_in_log(run, &format!("the job has ended, but {text}"));
        }
        tokio::time::sleep(RETRY_AFTER.max(began.elapsed() * PAUSE_FACTOR)).await;
    }
}

/// They are no outputs, and may be what fills the disk. Blocks.
pub(crate) fn remove_temporary_files(run: &LocalAttempt) {
    let _ = job_files::remove_tree(layout::temporary_dir(&run.context.home, run.attempt));
}
