//! The files by which the attempt of a trial differs from that of other jobs: its parameters are recorded before it
//! starts.

use std::borrow::Cow;
use std::io::{self, Write as _};
use std::path::Path;

use proto::ending::StopCause;
use proto::history::record::AttemptRecord;
use proto::sweep::trial::{FROM_ZERO_HINT, FROM_ZERO_TAG, is_trial};
use proto::sweep::{Definition, TrialPlan, command, spelling};
use proto::{AttemptId, GroupSpec, JobRole};
use rules::effects::core_io::Run;
use serde_json::{Value, json};

use crate::context::unix_ms;
use crate::error::NodeError;
use crate::jobs::attempt::layout::{PARAMS_FILE, note_in_log, track_path, work_dir};
use crate::jobs::{Jobs, LocalAttempt};
use exec::protocol::LOG_MODE;
use local::home::Home;

/// Writes the parameters of a trial to its track file, so that its record has them whatever its program logs.
pub(crate) fn record_params(home: &Home, run: &Run) -> io::Result<()> {
    params_line(run).map_or(Ok(()), |line| append(home, run.attempt, &line))
}

/// Warns if a trial that has run before has no checkpoint. Its attempt must be prepared.
pub(crate) fn warn_if_from_zero(run: &LocalAttempt) {
    let AttemptId { job, epoch, number } = run.attempt;
    let is_first = epoch <= 1 && number <= 1 && run.spec.options.continues.is_none();
    let has_checkpoint = run.checkpoint.as_ref().is_some_and(|offered| !offered.bundles.is_empty());
    if !is_trial(&run.spec)
        || is_first
        || has_checkpoint
        || run.spec.options.resume.is_some()
        || run.attempt.node_rank() > 0
    {
        return;
    }
    let has_run = |it: &AttemptRecord| it.started_unix_ms.is_some() || it.tracked.is_some();
    let earlier = run.context.continued(&run.spec, job.member).unwrap_or_default();
    let records: Vec<_> = earlier.into_iter().chain([job]).filter_map(|job| run.context.job(job).ok()?).collect();
    // The offer of a promoted trial can arrive before its records.
    let is_promoted = TrialPlan::of(&run.spec).is_some_and(|plan| plan.revision > 1);
    if (is_promoted || records.iter().any(|it| it.attempts.values().any(has_run)))
        && records.iter().all(|it| it.checkpoints.is_empty())
    {
        note_in_log(run, &format!("warning: this trial starts again from zero; {FROM_ZERO_HINT}"));
        let _ = append(&run.context.home, run.attempt, &json!(["t", FROM_ZERO_TAG, "true"]));
    }
}

/// A parameter that cannot have reached a trial with an objective. The sweep would name a best value that nothing has
/// used. `None` in any doubt. Blocks.
pub(crate) fn unused_parameter(run: &LocalAttempt) -> Option<String> {
    let JobRole::Trial(trial) = &run.spec.role else { return None };
    trial.objective.as_ref().filter(|_| run.checkpoint.is_none() && run.spec.round().len() <= 1)?;
    let path = work_dir(&run.context.home, run).join(PARAMS_FILE);
    let notes_reads = !rustix::fs::statvfs(&path).ok()?.f_flag.contains(rustix::fs::StatVfsMountFlags::NOATIME);
    if !notes_reads || path.symlink_metadata().ok()?.accessed().ok()? != std::time::UNIX_EPOCH {
        return None;
    }
    let sweep = run.context.group(run.attempt.job.group).ok()??.submitted?.spec;
    let definition = Definition::of(&sweep)?;
    let params = definition.params(trial.number, TrialPlan::of(&run.spec).as_ref());
    command::first_unfilled(&sweep.command, &definition.space, &params)
}

/// The first line of the track file. `None` unless `run` is a trial.
pub(crate) fn params_line(run: &Run) -> Option<Value> {
    let params = is_trial(&run.spec).then(|| serde_json::from_str::<Value>(&run.spec.params_json).ok())??;
    Some(json!(["P", params]))
}

/// The content of the parameters file. That of a trial has `Infinity` and `NaN` as Python reads them.
pub(crate) fn params_text(spec: &GroupSpec) -> Cow<'_, str> {
    let is_wanted = spec.requirement.flags.has_exact_values && spec.params_json.contains(r#"{"f":"#);
    let params = is_wanted.then(|| serde_json::from_str(&spec.params_json).ok()).flatten();
    params.map_or(spec.params_json.as_str().into(), |params: Value| spelling::json(&params).into())
}

/// Gives `${args_json_file}` its whole path, because the program may change its directory before it reads the file.
pub(crate) fn with_params_path(mut command: Vec<String>, spec: &GroupSpec, work: &Path) -> Vec<String> {
    for word in command.iter_mut().filter(|word| is_trial(spec) && !word.contains(char::is_whitespace)) {
        if let Some(option) = word.strip_suffix(PARAMS_FILE).filter(|rest| rest.is_empty() || rest.ends_with('=')) {
            *word = format!("{option}{}", work.join(PARAMS_FILE).display());
        }
    }
    command
}

/// Logs the objective for a program that does not use the Python package.
pub(crate) fn log_objective(home: &Home, run: &Run, step: u64, value: f64) -> Result<(), NodeError> {
    let JobRole::Trial(trial) = &run.spec.role else { return Ok(()) };
    let Some((metric, _)) = &trial.objective else { return Ok(()) };
    let step = i64::try_from(step).unwrap_or(i64::MAX);
    append(home, run.attempt, &json!(["M", metric, value.to_bits(), step, unix_ms()])).map_err(unwritable)
}

fn append(home: &Home, attempt: AttemptId, line: &Value) -> io::Result<()> {
    job_files::append_to(&track_path(home, attempt), LOG_MODE)?.write_all(format!("{line}\n").as_bytes())
}

/// Records that the answer to its report asks the trial to end.
pub(crate) fn ask_to_end(jobs: &Jobs, attempt: AttemptId, cause: StopCause) -> Result<(), NodeError> {
    jobs.store_end_request(attempt, cause, None).map_err(unwritable)
}

fn unwritable(error: io::Error) -> NodeError {
    NodeError::Invalid(format!("cannot write to the directory of the trial: {error}; check the disk with fnode doctor"))
}
