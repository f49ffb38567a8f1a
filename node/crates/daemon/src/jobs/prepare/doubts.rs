//! Warns a job whose inputs may be incomplete, or are not what its program will read.

use proto::JobId;
use proto::event::Event;
use proto::fields::{JOB_WARNING, TaggedFields};
use proto::pipeline::StepInput;
use proto::pipeline::paths::skipped_part;
use proto::version::Pattern;

use super::start_files::read;
use super::steps::{Source, outputs};
use crate::bundle::read_manifest;
use crate::jobs::attempt::layout::note_in_log;
use crate::jobs::{Jobs, LocalAttempt};

const REMEDY: &str = "to pass files on at their own paths, declare them with `writes`";

/// The log gets each warning, and the record the last.
pub(super) async fn warn(jobs: &Jobs, run: &LocalAttempt, sources: &[(JobId, StepInput, Source)]) {
    for (job, input, source) in sources {
        let Some(text) = doubt(jobs, run, *job, input, source).await else { continue };
        note(run, text).await;
    }
}

pub(super) async fn note(run: &LocalAttempt, text: String) {
    note_in_log(run, &format!("warning: {text}"));
    let event = Event::JobFields { job: run.attempt.job, fields: TaggedFields::of(&JOB_WARNING, &text) };
    // The log has the text in any case.
    let _ = run.context.event_loop.write(event).await;
}

async fn doubt(jobs: &Jobs, run: &LocalAttempt, job: JobId, input: &StepInput, source: &Source) -> Option<String> {
    let StepInput { step, path, pattern: wanted } = input;
    if !source.has_completed() {
        return Some(format!("{path} has the files of work that has not completed"));
    }
    let pattern = Pattern::parse(wanted).ok().filter(|_| !input.is_in_place())?;
    // It is not worth a wait for another node.
    let bundle = |spec: &proto::GroupSpec| {
        spec.bundle.and_then(|it| read_manifest(&run.context.blobs, it.manifest).ok()).unwrap_or_default()
    };
    let (own, theirs) = (bundle(&run.spec), bundle(&jobs.group(job.group).ok()??.submitted?.spec));
    for (_, record) in &source.jobs {
        let mut files = read(jobs, outputs(record)).await.ok()?;
        files.files.retain(|file| pattern.matches(&file.path));
        if files.files.is_empty() && !wanted.is_empty() {
            return Some(format!("the pattern {wanted} matches no output of {step}"));
        }
        if let Some(part) = skipped_part(&theirs, &files).filter(|part| pattern.matches(part)) {
            return Some(format!(
                "{path} lacks {part}, which was submitted and which {step} has not written; {REMEDY}"
            ));
        }
        for file in &files.files {
            if own.get(&file.path).is_some_and(|old| old != file) {
                return Some(format!("{} is the submitted file, and that of {step} is in {path}; {REMEDY}", file.path));
            }
        }
    }
    None
}
