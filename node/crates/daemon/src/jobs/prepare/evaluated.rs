//! Gives an evaluation of `--each-checkpoint` the newest checkpoint of its training.

use std::collections::BTreeMap;

use proto::checkpoint::files::{TIMES, found_at, inside, output_path, prefixed, saved_files, without_history};
use proto::checkpoint::moves::ancestors;
use proto::directory::is_metadata_file;
use proto::experiment::evaluation::{is_last, save_event};
use proto::history::record::JobRecord;
use proto::model::job::StartFailure;
use proto::{GroupSpec, JobId, JobState, Manifest};

use super::steps::{EarlierOutputs, NOT_YET, spec_of, wait_for};
use crate::bundle;
use crate::error::NodeError;
use crate::jobs::attempt::layout::note_in_log;
use crate::jobs::results::times;
use crate::jobs::{Jobs, LocalAttempt};

/// The paths are those inside of the checkpoint directory.
struct EvaluatedSave {
    files: Manifest,
    unix_ns: BTreeMap<String, i64>,
    saved_unix_ms: u64,
}

/// Adds the checkpoint to the files with which the job starts. Returns its folder, if the training has saved into
/// `$FNODE_CHECKPOINT_DIR` outside of its directory.
pub(super) async fn add(
    jobs: &Jobs,
    run: &LocalAttempt,
    earlier: &mut EarlierOutputs,
) -> Result<Option<String>, StartFailure> {
    let Some(training) = run.spec.options.each_checkpoint else { return Ok(None) };
    let not_yet = |error: NodeError| {
        tracing::info!(attempt = %run.attempt, %error, "cannot read the checkpoint to evaluate");
        NOT_YET
    };
    wait_for(jobs, vec![training], is_last(&run.spec)).await?;
    let (spec, record) = (spec_of(jobs, training.group).map_err(not_yet)?, jobs.job(training).map_err(not_yet)?);
    let (spec, record) = (spec.ok_or(NOT_YET)?, record.unwrap_or_default());
    let save = match of_outputs(jobs, &spec, &record).await.map_err(not_yet)? {
        Some(save) => save,
        None => of_checkpoint(jobs, &spec, &record).await.map_err(not_yet)?.ok_or_else(|| no_checkpoint(training))?,
    };
    jobs.replication.fetch_blobs(&Vec::from_iter(save.files.contents()), |_| {}).await.map_err(not_yet)?;

    let place = output_path(&spec, &Manifest::default());
    let files = prefixed(&save.files, &place);
    for (own, placed) in save.files.files.iter().zip(&files.files) {
        let Some(&unix_ns) = save.unix_ns.get(&own.path) else { continue };
        for path in ancestors(&placed.path).chain([&*placed.path]) {
            let newest = earlier.times.entry(path.to_owned()).or_default();
            *newest = unix_ns.max(*newest);
        }
    }
    // What was submitted at these paths may be the save of another run.
    let is_own_folder = spec.options.checkpoint.is_none();
    let is_other_save = |path: &String| {
        (spec.options.is_at_named_path(path) || (is_own_folder && proto::version::is_within(path, &place)))
            && files.get(path).is_none()
    };
    let submitted = match run.spec.bundle {
        Some(bundle) => jobs.replication.fetch_manifest(bundle.manifest).await.map_err(not_yet)?,
        None => Manifest::default(),
    };
    let removed = submitted.files.into_iter().map(|file| file.path).filter(is_other_save).collect();
    earlier.changes = Manifest { removed, ..files };

    run.context.event_loop.write(save_event(run.attempt.job, save.saved_unix_ms)).await.map_err(|_| NOT_YET)?;
    let size = proto::ByteSize(earlier.changes.total_bytes());
    note_in_log(run, &format!("evaluating a checkpoint of job {training} with {size}"));
    Ok(is_own_folder.then_some(place))
}

fn no_checkpoint(training: JobId) -> StartFailure {
    StartFailure::System(format!("job {training} has saved no checkpoint; start it with --checkpoint PATH"))
}

/// The outputs of a completed training can be newer than its last checkpoint.
async fn of_outputs(jobs: &Jobs, spec: &GroupSpec, record: &JobRecord) -> Result<Option<EvaluatedSave>, NodeError> {
    let record = &*record.without_dropped();
    let end = record.counted().and_then(|(_, attempt)| attempt.finished.as_deref());
    let end = end.filter(|_| record.state() == JobState::Completed);
    let Some((end, outputs)) = end.and_then(|end| Some((end, end.outputs?))) else { return Ok(None) };
    let mut outputs = jobs.replication.fetch_manifest(outputs.manifest).await?;
    let times = times::fetch(jobs, &outputs).await?.by_path(&outputs);
    let place = match &spec.options.checkpoint {
        Some(place) => {
            outputs.files.retain(|file| spec.options.is_saved(&file.path) && !is_metadata_file(&file.path));
            place.clone()
        }
        None => {
            let Some(last) = of_checkpoint(jobs, spec, record).await? else { return Ok(None) };
            let Some(place) = found_at(spec, &outputs, &last.files) else { return Ok(None) };
            place
        }
    };
    let files = Manifest { removed: Vec::new(), ..saved_files(&inside(&outputs, &place)) };
    let placed = prefixed(&files, &place).files.into_iter().zip(&files.files);
    let unix_ns = placed.filter_map(|(placed, own)| Some((own.path.clone(), *times.get(&placed.path)?))).collect();
    Ok((!files.files.is_empty()).then_some(EvaluatedSave { files, unix_ns, saved_unix_ms: end.ended_unix_ms }))
}

async fn of_checkpoint(jobs: &Jobs, spec: &GroupSpec, record: &JobRecord) -> Result<Option<EvaluatedSave>, NodeError> {
    let Some(newest) = rules::checkpoint::known(spec, &record.without_dropped()).first().copied() else {
        return Ok(None);
    };
    let (all, mut unix_ns) = (jobs.replication.fetch_manifest(newest.bundle.manifest).await?, BTreeMap::new());
    if let Some((content, size)) = bundle::file(&all, TIMES) {
        jobs.replication.fetch_blob(content, size).await?;
        let bytes = jobs.context.blobs.read_small(content, size)?;
        let times = bytes.as_chunks().0.iter().map(|time| i64::from_le_bytes(*time));
        unix_ns.extend(without_history(&all).files.into_iter().map(|file| file.path).zip(times).filter(|it| it.1 > 0));
    }
    Ok(Some(EvaluatedSave { files: saved_files(&all), unix_ns, saved_unix_ms: newest.saved_unix_ms }))
}
