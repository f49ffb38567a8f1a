//! The outputs and artifacts of earlier attempts. An attempt that continues from a checkpoint finds those outputs in its
//! directory. One that starts from the beginning does not, and `rules::ending` says which join its result.

use std::io::Write as _;

use blobs::PackError;
use exec::protocol::LOG_MODE;
use proto::checkpoint::carried::{Artifacts, CarriedFiles, has_only_points};
use proto::checkpoint::files::{saved_files, without_saves};
use proto::directory::WRITTEN_FILE;
use proto::directory::times::TIMES_FILE;
use proto::history::event::AttemptFinished;
use proto::history::record::{AttemptKey, JobRecord};
use proto::model::codec;
use proto::model::job::LostReason;
use proto::model::round::round_number;
use proto::model::track::{Summary, Tracked};
use proto::version::is_within;
use proto::{AttemptId, Ending, JobId, JobRole, Manifest};
use rules::checkpoint::known;

use super::beside::artifacts;
use super::keep_present;
use crate::bundle::{self, read_manifest};
use crate::error::NodeError;
use crate::jobs::LocalAttempt;
use crate::jobs::attempt::layout::{attempt_dir, note_in_log};
use crate::jobs::tracks::imports::CARRIED_FILE;
use crate::jobs::tracks::tracking::{SERIES_FILE, store_bundle};
use crate::task_report::TrackUpdate;

/// The last attempt before a run that has left a result and has not crashed. It contains the results of those before it.
struct EarlierAttempt {
    job: JobId,
    record: JobRecord,
    key: AttemptKey,
    /// Whether a checkpoint has newer or safer files, because a node was lost.
    is_outdated: bool,
}

fn find(run: &LocalAttempt) -> Option<EarlierAttempt> {
    let AttemptId { job: own, epoch, number } = run.attempt;
    let options = &run.spec.options;
    if (epoch, number) == (1, 1) && options.resume.is_none() && options.continues.is_none() {
        return None;
    }
    let continued = run.context.continued(&run.spec, own.member).unwrap_or_default();
    let mut is_outdated = false;
    for job in [own].into_iter().chain(run.spec.options.resume.as_ref().map(|it| it.job)).chain(continued) {
        let record = run.context.job(job).ok().flatten().unwrap_or_default();
        let is_earlier = |key: &AttemptKey| job != own || (key.epoch, key.number) < (epoch, round_number(number));
        let has_result = |it: &AttemptFinished| !it.has_vanished() && (it.started_unix_ms > 0 || it.outputs.is_some());
        let found = record.valid_rounds().filter(|(key, _)| is_earlier(key)).rfind(|(key, attempt)| {
            let ending = attempt.finished.as_ref().map(|it| &it.ending);
            let is_lost = matches!(ending, None | Some(Ending::Lost(LostReason::NodeDown | LostReason::NotFound)));
            is_outdated |= is_lost && record.checkpoints.keys().any(|(of, _)| record.saver(*of) == **key);
            attempt.finished.as_deref().is_some_and(has_result)
        });
        if let Some((&key, _)) = found {
            return Some(EarlierAttempt { job, record, key, is_outdated });
        }
    }
    None
}

impl EarlierAttempt {
    /// Fetches its artifacts, and the outputs that are wanted.
    async fn fetch(&self, run: &LocalAttempt, is_wanted: impl Fn(&str) -> bool) -> Result<CarriedFiles, NodeError> {
        let (attempt, mut left) = (&self.record.attempts[&self.key], CarriedFiles::default());
        let submitted = run.context.group(self.job.group)?.and_then(|group| group.submitted);
        let is_trial =
            submitted.as_ref().is_none_or(|it| matches!(it.spec.role, JobRole::Sweep { .. } | JobRole::Trial(_)));
        if let Some((outputs, submitted)) = attempt.finished.as_ref().and_then(|it| it.outputs).zip(submitted) {
            let saved = match known(&submitted.spec, &self.record).first().filter(|_| self.record.outcome.is_some()) {
                Some(last) => run.replication.fetch_manifest(last.bundle.manifest).await.unwrap_or_default(),
                None => Manifest::default(),
            };
            let outputs = run.replication.fetch_manifest(outputs.manifest).await?;
            left.outputs = without_saves(&submitted.spec, &outputs, &saved_files(&saved));
            left.outputs
                .files
                .retain(|file| is_wanted(&file.path) && ![WRITTEN_FILE, TIMES_FILE].contains(&&*file.path));
        }
        if let Some(tracked) = &attempt.tracked
            && let Some(files) = tracked.files
        {
            match run.replication.fetch_manifest(files.manifest).await {
                Ok(_) => left.artifacts = artifacts(run, tracked),
                Err(_) if has_only_points(&tracked.summary, files.files, is_trial) => {}
                Err(error) => return Err(error),
            }
        }
        run.replication.fetch_blobs(&Vec::from_iter(left.entries().contents()), |_| {}).await?;
        Ok(left)
    }

    fn note_missing(&self, run: &LocalAttempt, error: &NodeError) {
        let Self { job, key: AttemptKey { epoch, number, .. }, .. } = self;
        let get = format!("fnode job get {job} --attempt {epoch}.{number}");
        note_in_log(run, &format!("warning: files of an earlier attempt may be missing ({error}); try {get}"));
    }
}

/// What an attempt gets beside the saves in `checkpoint`.
pub(super) async fn for_restore(run: &LocalAttempt, checkpoint: &Manifest) -> CarriedFiles {
    let is_previous =
        |it: EarlierAttempt| it.job == run.attempt.job && it.key.number + 1 == round_number(run.attempt.number);
    if !find(run).is_some_and(is_previous) {
        // The offer of a job can arrive before the end of its last attempt.
        let _ = run.replication.catch_up().await;
    }
    let mut carried = CarriedFiles::of(checkpoint);
    if let Some(earlier) = find(run).filter(|it| !it.is_outdated) {
        match earlier.fetch(run, |_| true).await {
            Ok(left) => (carried.outputs.files, carried.artifacts) = (left.outputs.files, left.artifacts),
            Err(error) => earlier.note_missing(run, &error),
        }
    } else if run.spec.capture {
        note_in_log(run, "the last attempt has left no result, so all files are those of its checkpoint");
    }
    // What was written in an input belongs to that version, and a job that continues another may have a new one.
    let inputs = Vec::from_iter(proto::pipeline::input_paths(&run.spec).filter(|_| run.spec.options.resume.is_some()));
    let is_input = |path: &str| inputs.iter().any(|input| is_within(path, input));
    carried.outputs.files.retain(|file| !run.spec.options.leads_to_saves(&file.path) && !is_input(&file.path));
    carried.outputs.removed.retain(|path| !is_input(path));
    carried
}

pub(super) fn note_restored(run: &LocalAttempt, carried: &CarriedFiles) -> std::io::Result<()> {
    let path = attempt_dir(&run.context.home, run.attempt).join(CARRIED_FILE);
    job_files::append_to(&path, LOG_MODE)?.write_all(&codec::encode(&carried.entries()))
}

/// What the attempt has got at its start. Blocks.
pub(crate) fn restored(run: &LocalAttempt) -> CarriedFiles {
    let bytes = std::fs::read(attempt_dir(&run.context.home, run.attempt).join(CARRIED_FILE)).unwrap_or_default();
    CarriedFiles::of(&codec::decode::<Manifest>(&bytes).ok().filter(|it| it.check().is_ok()).unwrap_or_default())
}

/// What the result of an ended attempt gets, unless it has replaced it. Restored outputs are left out, because the job
/// may have removed them.
pub(crate) async fn for_result(run: &LocalAttempt) -> CarriedFiles {
    if run.attempt.node_rank() > 0 || !super::has_checkpoints(run) {
        return CarriedFiles::default();
    }
    let (CarriedFiles { outputs, artifacts }, mut left) = (restored(run), CarriedFiles::default());
    let is_wanted = |path: &str| {
        let was_there =
            outputs.get(path).is_some() || outputs.removed.binary_search_by(|it| it.as_str().cmp(path)).is_ok();
        let is_declared = run.spec.options.writes.iter().flatten().any(|it| proto::version::is_within(path, it));
        run.spec.keep_outputs && !was_there && !is_declared && !run.spec.options.leads_to_saves(path)
    };
    if let Some(earlier) = find(run) {
        left = earlier.fetch(run, is_wanted).await.inspect_err(|it| earlier.note_missing(run, it)).unwrap_or(left);
    }
    CarriedFiles { artifacts: left.artifacts.then(&artifacts), ..left }
}

/// The part of what earlier attempts have `left` that joins the `own` outputs of one that has run. Blocks.
pub(crate) fn inherited(run: &LocalAttempt, left: &Manifest, own: &Manifest) -> Manifest {
    let has_continued = attempt_dir(&run.context.home, run.attempt).join(CARRIED_FILE).exists();
    let earlier = if left.files.is_empty() { None } else { find(run) };
    let earlier = earlier.filter(|it| !has_continued || it.is_outdated);
    let Some(end) = earlier.and_then(|it| it.record.attempts[&it.key].finished.clone()) else { return left.clone() };
    let kept = if has_continued {
        // A lost attempt lies between the two. It may have begun anew, or removed files.
        rules::ending::outputs_beside(left, &restored(run).outputs)
    } else {
        rules::ending::inherited_outputs(&end.ending, left, own)
    };
    let AttemptId { job, epoch, number } = end.attempt;
    if left.files.iter().any(|file| own.get(&file.path).or(kept.get(&file.path)).is_none()) {
        let get = format!("fnode job get {job} --attempt {epoch}.{number}");
        note_in_log(run, &format!("some files of an earlier attempt do not count; {get} has them"));
    }
    kept
}

/// Adds `earlier` artifacts to the last report of an attempt. Blocks.
pub(crate) fn add_artifacts(
    run: &LocalAttempt,
    mut earlier: Artifacts,
    update: &mut Option<TrackUpdate>,
) -> Result<(), PackError> {
    keep_present(run, &mut earlier.files);
    if earlier.files.files.is_empty() {
        return Ok(());
    }
    let update = update.get_or_insert_with(|| TrackUpdate { attempt: run.attempt, tracked: None, tags: Vec::new() });
    let tracked =
        update.tracked.get_or_insert_with(|| Tracked { revision: 1, summary: Summary::default(), files: None });
    let own =
        tracked.files.and_then(|files| read_manifest(&run.context.blobs, files.manifest).ok()).unwrap_or_default();
    let all = earlier.then(&artifacts(run, tracked));
    tracked.files = store_bundle(&run.context.blobs, all.files.files, bundle::file(&own, SERIES_FILE))?;
    tracked.summary = Summary { artifacts: all.names, ..tracked.summary.clone() }.bounded();
    Ok(())
}
