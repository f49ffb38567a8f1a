//! Where the files of an attempt are, and the notes that the node leaves among them.

use std::io::{Read as _, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use blobs::Outputs;
use exec::protocol::LOG_MODE;
use proto::directory::{STANDARD_INPUT_FILE, TEMPORARY_DIR};
use proto::history::entry::Position;
use proto::history::record::{AttemptKey, Record, RecordKey, Submitted};
use proto::model::capacity::{Requirement, Reservation};
use proto::model::codec;
use proto::model::codec::Enveloped;
use proto::{AttemptId, GroupSpec};
use rules::effects::core_io::Run;
use rustix::fs::OFlags;
use serde::{Deserialize, Serialize};

use crate::jobs::{Jobs, LocalAttempt};
use local::home::{ARTIFACTS_DIR, CHECKPOINTS_DIR, Home};

/// The parameters file of Foundations, which existing projects read.
pub(crate) const PARAMS_FILE: &str = proto::sweep::command::PARAMS_FILE;

/// Name of the file that contains the [`Note`], in the attempt's directory.
pub(crate) const NOTE_FILE: &str = "note";

/// In the directory of an attempt that shares its files: the link to the inputs on this node.
pub(crate) const INPUTS_LINK: &str = "linked";

/// Describes an attempt for the next daemon, which must know what runs. A file without sync is enough: it can be lost
/// only if the machine crashes, and then the attempt is lost, too.
///
/// The note decides as which user the job may act, and many jobs can write to their own directory. A signature of the
/// node therefore follows the note in its file.
#[derive(Debug, Serialize, Deserialize)]
struct Note {
    spec: GroupSpec,
    reservation: Reservation,
    position: Position,
}

impl Enveloped for Note {
    const KIND: u16 = 40;
}

/// The directory of an attempt. [`proto::directory::is_of_node`] must know all entries that the node makes in it.
pub(crate) fn attempt_dir(home: &Home, attempt: AttemptId) -> PathBuf {
    home.jobs().join(attempt.file_name())
}

/// Removes the directory of an attempt that has not started. Blocks.
pub(crate) fn discard(run: &LocalAttempt) {
    let dir = attempt_dir(&run.context.home, run.attempt);
    // Work that the preparation has begun may still write there.
    let aside = dir.with_file_name(format!("discarded-{:016x}", rand::random::<u64>()));
    job_files::remove_or_log(if std::fs::rename(&dir, &aside).is_ok() { &aside } else { &dir });
}

pub(crate) fn sharing_link(home: &Home, attempt: AttemptId) -> PathBuf {
    home.shared().join(attempt.file_name())
}

/// The directory with those that all ranks of a round share. It is that of the attempt, unless it is on the file system
/// of the lab. `None` if they share none.
pub(crate) fn shared_dir(home: &Home, run: &Run) -> Option<PathBuf> {
    proto::model::sharing::wants_sharing(&run.spec).then(|| sharing_link(home, run.attempt).read_link().ok())?
}

/// Whether the higher ranks mount the directories of rank 0.
pub(crate) fn is_mounted(home: &Home, run: &Run) -> bool {
    shared_dir(home, run).is_some_and(|dir| dir == attempt_dir(home, run.attempt))
}

/// Where this node prepares and collects the files of the job. Only rank 0 does that in a shared directory.
fn files_dir(home: &Home, run: &Run) -> PathBuf {
    shared_dir(home, run).filter(|_| run.attempt.node_rank() == 0).unwrap_or_else(|| attempt_dir(home, run.attempt))
}

/// Where the command starts, if the files of the job are in `work`.
pub(crate) fn start_dir(spec: &GroupSpec, work: &Path) -> PathBuf {
    spec.options.chdir.as_ref().map_or_else(|| work.to_owned(), |below| work.join(below))
}

/// Whether other programs run before the command. They need the top of the job's directory.
pub(crate) fn has_wrapper(spec: &GroupSpec) -> bool {
    proto::model::sharing::wants_sharing(spec) || proto::image::has_image(spec)
}

/// Whether the node has written the parameters to `path`. The job finds them at the top, and where it starts.
pub(crate) fn is_params_file(spec: &GroupSpec, path: &str) -> bool {
    let is_start = |folder: &str| folder.strip_suffix('/').is_some_and(|it| Some(it) == spec.options.chdir.as_deref());
    path.strip_suffix(PARAMS_FILE).is_some_and(|folder| folder.is_empty() || is_start(folder))
}

/// The file with the standard input of the job. Only the first rank has one.
pub(crate) fn input_path(home: &Home, run: &Run) -> Option<PathBuf> {
    let has_input = run.spec.options.standard_input.is_some() && run.attempt.node_rank() == 0;
    has_input.then(|| work_dir(home, run).join(STANDARD_INPUT_FILE))
}

/// The `TMPDIR` of an attempt. One that release 0.6.0 has started keeps `tmp`.
pub(crate) fn temporary_dir(home: &Home, attempt: AttemptId) -> PathBuf {
    let [own, earlier] = [TEMPORARY_DIR, "tmp"].map(|name| attempt_dir(home, attempt).join(name));
    if !own.exists() && earlier.exists() { earlier } else { own }
}

/// The directory with the files of the job.
pub(crate) fn work_dir(home: &Home, run: &Run) -> PathBuf {
    files_dir(home, run).join("work")
}

/// The checkpoint directory of an attempt that runs.
pub(crate) fn checkpoint_dir(home: &Home, run: &Run) -> PathBuf {
    if let Some(workspace) = proto::workspace::WorkspaceOrigin::of(&run.spec) {
        return home.checkpoints().join(workspace.directory(run.attempt));
    }
    if let Some(path) = &run.spec.options.checkpoint {
        return work_dir(home, run).join(proto::model::blob::os_path(path));
    }
    // It is beside `work` and `TMPDIR`, because a job can rename files only within one mount.
    files_dir(home, run).join(CHECKPOINTS_DIR)
}

/// Where an attempt has the manifest with which it began, if that is not its bundle.
pub(crate) fn start_files_path(home: &Home, attempt: AttemptId) -> PathBuf {
    attempt_dir(home, attempt).join(".fnode-start")
}

/// Blocks.
pub(crate) fn start_files(home: &Home, attempt: AttemptId) -> Option<proto::Manifest> {
    noted_files(&start_files_path(home, attempt))
}

/// In the directory of an attempt: the manifest of the inputs beside that of the job, and what its overlays need.
pub(crate) const BESIDE_FILE: &str = ".fnode-beside";
pub(crate) const MOUNTS_DIR: &str = ".fnode-mounts";

/// Blocks.
pub(crate) fn noted_files(path: &Path) -> Option<proto::Manifest> {
    let (file, mut bytes) = (job_files::open(path, OFlags::RDONLY, 0).ok()?, Vec::new());
    file.take(codec::MANIFEST_MAX as u64 + 64).read_to_end(&mut bytes).ok()?;
    codec::decode::<proto::Manifest>(&bytes).ok().filter(|files| files.check().is_ok())
}

pub(crate) fn signed_note(jobs: &Jobs, run: &LocalAttempt) -> Vec<u8> {
    let note = Note { spec: run.spec.clone(), reservation: run.reservation.clone(), position: run.position };
    jobs.programs.tokens.sign_note(run.attempt.job.group, codec::encode(&note))
}

/// Finds out what an attempt of an earlier daemon runs. This is in its note. If that is missing or was changed,
/// the submission is used. `None` if neither exists.
pub(crate) fn recall(jobs: &Jobs, attempt: AttemptId) -> Option<Run> {
    let path = attempt_dir(&jobs.context.home, attempt).join(NOTE_FILE);
    let signed = job_files::read(&path).unwrap_or_default();
    let note = jobs.programs.tokens.verify_note(attempt.job.group, &signed);
    if let Some(Note { spec, reservation, position }) = note.and_then(|note| codec::decode(note).ok()) {
        return Some(Run { attempt, spec, reservation, position, providers: Vec::new(), checkpoint: None });
    }
    let Ok(Some(Record::Group(record))) = jobs.context.store.record(&RecordKey::Group(attempt.job.group)) else {
        return None;
    };
    let Submitted { spec, position, .. } = record.submitted?;
    let Requirement { cpu_milli, memory, .. } = spec.requirement;
    let reservation = Reservation { cpu_milli, memory, ..Reservation::default() };
    Some(Run { attempt, spec: (*spec).clone(), reservation, position, providers: Vec::new(), checkpoint: None })
}

/// Whether the log already contains the end of this attempt.
pub(crate) fn is_recorded(jobs: &Jobs, attempt: AttemptId) -> bool {
    let key = AttemptKey::of(attempt, jobs.context.me);
    match jobs.context.store.record(&RecordKey::Job(attempt.job)) {
        Ok(Some(Record::Job(record))) => record.attempts.get(&key).is_some_and(|known| known.finished.is_some()),
        _ => false,
    }
}

/// Where the checkpoint directory is after the end of the attempt.
pub(crate) fn ended_dir(home: &Home, run: &Run) -> PathBuf {
    attempt_dir(home, run.attempt).join("checkpoint")
}

/// The log file of an attempt on this node.
pub(crate) fn log_path(home: &Home, attempt: AttemptId) -> PathBuf {
    home.jobs().join(attempt.file_name()).join("log")
}

/// The file with the events of the tracer. Only a traced attempt has it.
pub(crate) fn trace_path(run: &LocalAttempt) -> PathBuf {
    attempt_dir(&run.context.home, run.attempt).join(".fnode-trace")
}

/// Length of the log at `path` in bytes, or 0 if it does not exist.
pub(crate) fn log_len(path: &Path) -> u64 {
    let log = job_files::open(path, OFlags::RDONLY, 0);
    log.and_then(|log| log.metadata()).map_or(0, |meta| meta.len())
}

/// The path of the track file, into which a job writes its metrics, parameters and tags.
pub fn track_path(home: &Home, attempt: AttemptId) -> PathBuf {
    attempt_dir(home, attempt).join("track")
}

/// The directory into which a job puts its artifacts.
pub fn artifacts_dir(home: &Home, attempt: AttemptId) -> PathBuf {
    attempt_dir(home, attempt).join(ARTIFACTS_DIR)
}

/// Writes a line into the job's log, because users look there first.
pub(crate) fn note_in_log(run: &LocalAttempt, text: &str) {
    let path = log_path(&run.context.home, run.attempt);
    if let Ok(mut file) = job_files::append_to(&path, LOG_MODE) {
        let mut last = [b'\n'];
        let _ = job_files::open(&path, OFlags::RDONLY, 0)
            .and_then(|log| log.read_at(&mut last, log.metadata()?.len().saturating_sub(1)));
        let _ = file.write_all(format!("{}fnode: {text}\n", if last == [b'\n'] { "" } else { "\n" }).as_bytes());
    }
}

/// Says why the result of the attempt may be wrong. Its log gets each warning, and its record one of them. An
/// array gets the first of all its jobs.
pub(crate) async fn warn_of_result(run: &LocalAttempt, text: String) {
    note_in_log(run, &format!("warning: {text}"));
    let fields = proto::model::fields::TaggedFields::of(&proto::model::fields::JOB_WARNING, &text);
    // The log has the text in any case.
    let _ =
        run.context.event_loop.write(proto::history::event::Event::JobFields { job: run.attempt.job, fields }).await;
    let group = run.attempt.job.group;
    if let proto::Member::Index(index) = run.attempt.job.member
        && run.context.group(group).is_ok_and(|record| record.is_some_and(|it| it.doubt().is_none()))
    {
        let _ = run.context.event_loop.write(proto::cluster::edits::doubt_event(group, index, &text)).await;
    }
}

/// Names the files that have no content or belong to another user in the job's log.
pub(crate) fn note_skipped(run: &LocalAttempt, what: &str, outputs: &Outputs) {
    for skipped in &outputs.skipped {
        note_in_log(run, &format!("{what}: {} ({})", skipped.path, skipped.reason));
    }
}

/// The entries in the directory of an attempt that have inputs.
pub(crate) fn inputs_beside(spec: &GroupSpec) -> std::collections::BTreeSet<String> {
    let top = |path: String| Some(proto::directory::beside(&path)?.split('/').next()?.to_owned());
    proto::pipeline::input_paths(spec).filter_map(top).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use fixtures::attack::attack;
    use fixtures::golden::{Sample, check};
    use fixtures::samples;

    #[test]
    fn golden_note() {
        let (spec, reservation, position) = (samples::spec(), samples::reservation(), samples::position());
        let note = Note { spec, reservation, position };
        let bytes = codec::encode(&note);
        check("node.Note", &[Sample::new("beside an attempt", &note, bytes.clone())]);
        attack("Note", &bytes, |bytes| codec::decode::<Note>(bytes).is_ok());
    }
}
