//! Tells users early if their checkpoints do not help: the job saves at another path, or ignores what was restored.

use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use job_files::JobDirectory;
use proto::history::event::Event;
use proto::model::blob::path_text;
use proto::model::fields::{JOB_WARNING, TaggedFields};

use super::listing::{unix_ns, version};
use crate::jobs::LocalAttempt;
use crate::jobs::attempt::layout::{note_in_log, work_dir};
use crate::spawn;

/// The pause between two looks doubles from the first of these times to the second.
const PAUSES: (Duration, Duration) = (Duration::from_secs(3), Duration::from_mins(2));
/// After this time without a save, the largest other new file may be the save.
const UNSAVED_MAX: Duration = Duration::from_mins(10);

/// Runs beside an attempt, until there is nothing more to say.
pub(crate) async fn watch(run: LocalAttempt) {
    let (storing, mut pause) = (run.state.clone(), PAUSES.0);
    let is_restored = storing.restored_unix_ms.get().is_some();
    while run.attempt.node_rank() == 0 && (is_restored || run.spec.options.checkpoint.is_some()) {
        tokio::time::sleep(pause).await;
        pause = PAUSES.1.min(pause * 2);
        let shared = run.clone();
        if is_restored {
            check_restart(&run).await;
        } else if !matches!(spawn::blocking(move || check_path(&shared)).await, Ok(None)) {
            return;
        }
    }
}

/// Says once, in the log and in the record, that the steps of a restored attempt have begun again.
pub(crate) async fn check_restart(run: &LocalAttempt) {
    let (storing, shared, attempt) = (&run.state, run.clone(), run.attempt);
    if storing.restored_unix_ms.get().is_some()
        && let Ok(Some(step)) =
            spawn::blocking(move || shared.tracks.while_running(attempt, metrics::TrackReader::restart)?).await
        && storing.began_again.set(()).is_ok()
    {
        let text = format!(
            "attempt {}.{} got a checkpoint, but began again at step {step}; if the program needs arguments to continue, give them with --resume-args",
            attempt.epoch, attempt.number
        );
        note_in_log(run, &format!("warning: {text}"));
        // The log has the text in any case.
        let _ = run
            .context
            .event_loop
            .write(Event::JobFields { job: attempt.job, fields: TaggedFields::of(&JOB_WARNING, &text) })
            .await;
    }
}

/// Warns if the job saves only at other paths than those of `--checkpoint`. `None` while it has saved nothing. Blocks.
fn check_path(run: &LocalAttempt) -> Option<()> {
    let began = UNIX_EPOCH + Duration::from_millis(run.state.started.get()?.started_unix_ms.saturating_sub(10));
    let (dir, is_late) =
        (JobDirectory::open(&work_dir(&run.context.home, run)).ok()?, began + UNSAVED_MAX < SystemTime::now());
    let (mut pending, mut other) = (vec![PathBuf::new()], None);
    while let Some(below) = pending.pop() {
        for (name, meta) in
            dir.entries(&below).into_iter().flatten().filter_map(|(name, meta)| Some((name, meta.ok()?)))
        {
            let path = path_text(&below.join(&name));
            if meta.is_dir() {
                pending.extend((!blobs::LEFT_OUT.iter().any(|own| name == *own)).then(|| below.join(name)));
            } else if meta.is_file()
                && unix_ns(began) <= version(&meta).changed_unix_ns
                && meta.modified().is_ok_and(|time| began <= time)
            {
                if run.spec.options.is_saved(&path) {
                    return Some(());
                }
                other = other.max(is_late.then_some((meta.len(), path)));
            }
        }
    }
    let ((_, other), paths) = (other?, run.spec.options.given_paths().join(" or "));
    let remedy = "if that is its save, submit the job with that path, or with --checkpoint .";
    note_in_log(
        run,
        &format!("so far nothing is in {paths}, which --checkpoint names, but the job has written {other}; {remedy}"),
    );
    Some(())
}
