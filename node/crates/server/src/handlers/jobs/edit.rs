//! Handler that holds and releases a job, and changes its priority, its timeout or the limit of its array.

use std::time::Duration;

use api::Done;
use api::error::{ErrorBody, ErrorCode};
use api::submit::EditRequest;
use daemon::NodeHandle;
use daemon::jobs::clients::client_runs;
use proto::edits::JobEdit;
use proto::record::{GroupRecord, JobRecord};
use proto::{GroupSpec, JobId, JobRole, JobState, Member};

use crate::done::{To, done};
use crate::error::{ApiResult, Path, ValidJson};
use crate::lookup::parts::later_rounds;
use crate::lookup::{has_ended, job_id, job_records, no_job};

/// The job that a request changes.
struct EditedJob<'a> {
    id: JobId,
    spec: &'a GroupSpec,
    group: &'a GroupRecord,
    record: Option<&'a JobRecord>,
    /// Whether a node prepares or runs it. Always false for a whole array.
    has_started: bool,
}

pub(crate) async fn edit(
    node: NodeHandle,
    Path(id): Path<String>,
    ValidJson(request): ValidJson<EditRequest>,
) -> ApiResult<Done> {
    let id = job_id(&node, &id).await?;
    let (group, record) = job_records(&node, id).await?;
    let spec = &*group.submitted.as_ref().ok_or_else(|| no_job(&id.to_string()))?.spec;
    let edits = request.to_edits(spec)?;
    let state = node.jobs().explain(id).await?.filter(|_| spec.contains(id.member)).map(|it| it.state);
    let has_started = state.is_some_and(|state| state != JobState::Queued);
    let job = EditedJob { id, spec, group: &group, record: record.as_ref(), has_started };
    let later = later_rounds(&node, id)?;
    if later.is_empty() {
        job.check_kind()?;
    }
    edits.iter().try_for_each(|&edit| job.check(edit))?;
    for round in [id].into_iter().chain(later) {
        node.write_all(edits.iter().flat_map(|edit| edit.events(round)).collect()).await?;
    }
    let text = format!("job {id} {}", edits.iter().map(|&edit| job.describe(edit)).collect::<Vec<_>>().join(", "));
    let action = match edits.as_slice() {
        [JobEdit::Hold(true)] => "hold",
        [JobEdit::Hold(false)] => "release",
        _ => "edit",
    };
    Ok(done(action, To::Job(id), text))
}

impl EditedJob<'_> {
    fn refuse(&self, what: &str, hint: impl Into<String>) -> Result<(), ErrorBody> {
        Err(ErrorBody::new(ErrorCode::Conflict, format!("job {} {what}", self.id), hint.into()))
    }

    fn check_kind(&self) -> Result<(), ErrorBody> {
        if self.spec.external_process.is_some() || self.record.is_some_and(client_runs::is_client_run) {
            return self.refuse("is a script that fnode did not start", "only submitted jobs are scheduled");
        }
        if has_ended(self.id, self.group, self.record) {
            return self.refuse("has already ended", format!("submit it again: fnode job rerun {}", self.id));
        }
        match self.spec.role {
            JobRole::Replica { .. } => self.refuse("is a replica of a service", "change that: fnode service --help"),
            JobRole::Workspace(_) => self.refuse("is a workspace", "change that: fnode workspace --help"),
            _ => Ok(()),
        }
    }

    fn check(&self, edit: JobEdit) -> Result<(), ErrorBody> {
        let (group, is_member) = (self.id.group, self.id.member != Member::Only);
        match edit {
            JobEdit::Hold(_) if proto::sweep::is_sweep(self.spec) => {
                self.refuse("belongs to a sweep", format!("use fnode sweep pause {group} and fnode sweep resume"))
            }
            JobEdit::ArrayLimit(_) if proto::sweep::is_sweep(self.spec) => {
                self.refuse("belongs to a sweep", "its max_concurrent limits the trials")
            }
            JobEdit::ArrayLimit(_) if self.spec.array.is_empty() => {
                self.refuse("is not an array", "leave out --array-limit")
            }
            JobEdit::ArrayLimit(_) | JobEdit::Priority(_) if is_member => {
                self.refuse("has the priority and the limit of its array", format!("change them for {group}"))
            }
            JobEdit::Hold(true) if self.has_started => {
                self.refuse("has already started", format!("to end it: fnode stop {}", self.id))
            }
            JobEdit::Hold(false) if is_member && self.group.is_on_hold(None) => {
                self.refuse("is on hold with its whole array", format!("release that: fnode job release {group}"))
            }
            _ => Ok(()),
        }
    }

    /// Seconds since the start of the attempt that runs. `None` for a whole array.
    fn running_s(&self) -> Option<u64> {
        let (_, attempt) = self.record?.counted().filter(|(_, attempt)| attempt.is_running())?;
        Some(daemon::unix_ms().saturating_sub(attempt.started_unix_ms?) / 1_000)
    }

    fn describe(&self, edit: JobEdit) -> String {
        let duration = |seconds: u64| humantime::format_duration(Duration::from_secs(seconds));
        match edit {
            JobEdit::Hold(true) if self.spec.contains(self.id.member) => {
                "is on hold, unless a node is just starting it".to_owned()
            }
            JobEdit::Hold(true) => "is on hold; its jobs that run or are just starting go on".to_owned(),
            JobEdit::Hold(false) if self.group.is_on_hold(self.record) => "is released".to_owned(),
            JobEdit::Hold(false) if self.spec.contains(self.id.member) => "was not on hold".to_owned(),
            JobEdit::Hold(false) => "has no jobs on hold now".to_owned(),
            JobEdit::Priority(priority) => format!("has the priority {priority}"),
            JobEdit::Timeout(0) => "has no timeout".to_owned(),
            JobEdit::Timeout(seconds) => match self.running_s().filter(|&running| running >= seconds) {
                Some(running) => {
                    let (timeout, running) = (duration(seconds), duration(running));
                    format!("has a timeout of {timeout}; it began {running} ago, so it is stopped unless it was paused")
                }
                None => format!("has a timeout of {}", duration(seconds)),
            },
            JobEdit::ArrayLimit(0) => "runs any number of jobs at a time".to_owned(),
            JobEdit::ArrayLimit(jobs) => format!("runs at most {jobs} at a time"),
        }
    }
}
