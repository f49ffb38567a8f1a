//! Records the first environment of a job, an array or a sweep, and warns the attempts that have another one. The
//! rules are in `proto::cluster::environments`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use proto::JobRole;
use proto::cluster::environments::{EnvironmentVersions, FirstEnvironment, PACKAGE_LISTS, recording_group};

use super::rerun;
use crate::context::unix_ms;
use crate::error::NodeError;
use crate::jobs::attempt::layout::warn_of_result;
use crate::jobs::storing::UsedEnvironment;
use crate::jobs::{Jobs, LocalAttempt};

/// Nodes that start jobs of one array at the same moment learn of each other's records within this time.
const SPREAD_MS: u64 = 200;

/// Blocks.
pub(super) fn read(run: &LocalAttempt) -> Option<FirstEnvironment> {
    let record = run.context.group(recording_group(run.attempt.job.group, &run.spec));
    record.inspect_err(|error| tracing::warn!(%error, "cannot read the record of a group")).ok()??.first_environment()
}

/// Blocks.
pub(super) fn versions(run: &LocalAttempt, first: &FirstEnvironment) -> EnvironmentVersions {
    EnvironmentVersions { python: first.python.clone(), packages: packages(run, &first.list) }
}

/// Blocks.
pub(super) fn packages(run: &LocalAttempt, list: &str) -> BTreeMap<String, String> {
    let packages = PACKAGE_LISTS.get(&run.context.store, list);
    let packages = packages.inspect_err(|error| tracing::warn!(%error, "cannot read a list of packages"));
    packages.ok().flatten().unwrap_or_default()
}

/// Whether other attempts may begin at the same time.
fn has_siblings(run: &LocalAttempt) -> bool {
    run.spec.len() > 1 || run.spec.round().len() > 1 || matches!(run.spec.role, JobRole::Trial(_))
}

/// Records `own` unless there is a record already, and returns the first one.
async fn propose(jobs: &Jobs, run: &LocalAttempt, own: &EnvironmentVersions) -> Option<FirstEnvironment> {
    if let Some(first) = read(run) {
        return Some(first);
    }
    // A second record of this node would replace its first.
    let _turn = jobs.transfers.recording.lock().await;
    if read(run).is_none()
        && let Err(error) = write(run, own).await
    {
        tracing::warn!(attempt = %run.attempt, %error, "cannot record the environment of a job");
    }
    read(run)
}

async fn write(run: &LocalAttempt, own: &EnvironmentVersions) -> Result<(), NodeError> {
    let is_new = !own.packages.is_empty() && PACKAGE_LISTS.get(&run.context.store, own.list())?.is_none();
    let list = is_new.then(|| PACKAGE_LISTS.put(own.list(), &own.packages));
    let tag = own.event(recording_group(run.attempt.job.group, &run.spec), run.context.me);
    let events = list.into_iter().filter(|event| event.oversized_document().is_none()).chain([tag]);
    run.context.event_loop.write_all(events.collect()).await
}

/// Like [`propose`], but waits for the records that other nodes may have written just before.
pub(super) async fn agree(jobs: &Jobs, run: &LocalAttempt, own: &EnvironmentVersions) -> Option<FirstEnvironment> {
    let first = propose(jobs, run, own).await?;
    let rest_ms = first.recorded_unix_ms.saturating_add(SPREAD_MS).saturating_sub(unix_ms()).min(SPREAD_MS);
    if rest_ms == 0 || !has_siblings(run) || run.context.event_loop.providers().await.is_ok_and(|it| it.is_empty()) {
        return Some(first);
    }
    tokio::time::sleep(Duration::from_millis(rest_ms)).await;
    read(run)
}

/// Remembers the environment of the attempt, and warns if it is not the `first`.
pub(super) async fn note(run: &LocalAttempt, used: UsedEnvironment) {
    if let Some(first) = &used.first {
        warn_of_differences(run, first, &used).await;
    }
    run.state.environment.get_or_init(|| Arc::new(used));
}

async fn warn_of_differences(run: &LocalAttempt, first: &FirstEnvironment, used: &UsedEnvironment) {
    let mut before = used.versions.clone();
    before.python.clone_from(&first.python);
    if first.list != used.versions.list() {
        before = versions(run, first);
    }
    if let Some(list) = before.differences(&used.versions, used.is_partial) {
        let other = if run.spec.len() > 1 || matches!(run.spec.role, JobRole::Trial(_)) {
            "the first job"
        } else if run.spec.round().len() > 1 {
            "another rank"
        } else {
            "the first attempt"
        };
        let node = &run.context.name;
        warn_of_result(run, format!("the environment on {node} differs from that of {other}: {list}")).await;
    }
}

/// Whether a job may start Python.
pub(crate) fn names_python(spec: &proto::GroupSpec) -> bool {
    spec.command.iter().any(|word| ["python", "torchrun", ".py"].iter().any(|part| word.contains(part)))
}

/// For a job that has asked for the node's own Python. Nothing is built for it, so a difference is only named. An ordinary
/// job records nothing until it `has_saved` a checkpoint.
pub(crate) async fn compare_python(jobs: &Jobs, run: &LocalAttempt, has_saved: bool) {
    let spec = &run.spec;
    let uses_python = || {
        let files = || crate::bundle::submitted_files(&run.context.blobs, spec);
        names_python(spec) || files().is_some_and(|it| it.files.iter().any(|file| file.path.ends_with(".py")))
    };
    let of_rerun = rerun::first_python(run);
    let may_repeat = spec.retries > 0 || spec.options.checkpoint.is_some() || run.checkpoint.is_some();
    let is_compared = has_saved || may_repeat || of_rerun.is_some() || has_siblings(run);
    let is_open = spec.image.is_none() && spec.external_process.is_none() && spec.requirement.python.is_empty();
    if !(is_open && is_compared && run.state.environment.get().is_none() && uses_python()) {
        return;
    }
    let python = jobs.machine.python(jobs.accounts.is_other(&spec.user));
    let versions = EnvironmentVersions { python, ..EnvironmentVersions::default() };
    rerun::warn_of_differences(run, of_rerun.as_ref(), &versions, true).await;
    let first = propose(jobs, run, &versions).await;
    note(run, UsedEnvironment { versions, is_partial: true, first }).await;
}

/// Spares a job the comparison with other attempts, because its shell decides the `python` of them all.
pub(crate) fn note_fixed(run: &LocalAttempt, python: &str) {
    let versions = EnvironmentVersions { python: python.to_owned(), ..EnvironmentVersions::default() };
    run.state.environment.get_or_init(|| Arc::new(UsedEnvironment { versions, is_partial: true, first: None }));
}

/// The record of another node may have arrived late, as after a partition.
pub(crate) async fn compare_again(run: &LocalAttempt) {
    if let Some(used) = run.state.environment.get().filter(|used| used.first.is_some() && has_siblings(run))
        && let Some(first) = read(run).filter(|first| used.first.as_ref() != Some(first))
    {
        warn_of_differences(run, &first, used).await;
    }
}
