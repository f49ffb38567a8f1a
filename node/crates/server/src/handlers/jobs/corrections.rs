//! Moves a job that has ended to another project, and corrects its parameters. `proto::corrections` has the events.

use std::collections::BTreeMap;

use api::error::{ErrorBody, ErrorCode};
use api::job::JobLine;
use daemon::{NodeHandle, unix_ms};
use proto::corrections::move_event;
use proto::history::event::Event;
use proto::history::record::{GroupRecord, JobRecord};
use proto::{GroupSpec, JobId, JobRole, Member};
use serde_json::Value;

use crate::auth::blocking::blocking;
use crate::auth::rights::{self, Level};
use crate::describe::Names;
use crate::error::ApiError;
use crate::experiments::ExperimentReader;
use crate::lookup::has_ended;
use crate::lookup::parts::later_rounds;

const PARAMS_MAX: usize = 64;
/// Maximum size of a value as JSON.
const VALUE_MAX: usize = 4 << 10;

type JobParams = BTreeMap<String, Value>;

/// The job that a request corrects.
pub(super) struct CorrectedJob<'a> {
    pub(super) id: JobId,
    pub(super) line: &'a JobLine,
    pub(super) group: &'a GroupRecord,
    pub(super) record: Option<&'a JobRecord>,
}

impl CorrectedJob<'_> {
    /// The events of the corrections, and for each a text that continues "the job is". The audit gets the texts.
    pub(super) async fn events(
        &self,
        node: &NodeHandle,
        project: Option<&str>,
        params: &JobParams,
    ) -> Result<(Vec<Event>, Vec<String>), ApiError> {
        let (mut events, mut texts) = (Vec::new(), Vec::new());
        let is_wanted = project.is_some() || !params.is_empty();
        let Some(submitted) = self.group.submitted.as_ref().filter(|_| is_wanted) else { return Ok((events, texts)) };
        if !has_ended(self.id, self.group, self.record) || !later_rounds(node, self.id)?.is_empty() {
            return Err(self.refusal("has not ended", "wait for its end, or stop it"));
        }
        if !params.is_empty() {
            let mut old = self.line.command_params.clone();
            old.extend(self.line.tracking.all_params(&submitted.spec.params_json));
            texts.push(correction_text(&mut old, params));
            events.push(self.correction(&submitted.spec, old, params)?);
        }
        if let Some(project) = project {
            if project == self.line.project {
                return Err(self.refusal(&format!("is in project {project} already"), "name another project"));
            }
            events.extend(self.moves(node, &submitted.spec, project).await?);
            texts.push(format!("moved from project {} to {project}", self.line.project));
        }
        rights::note_lever(&format!("job {} is {}", self.id, texts.join(", ")));
        Ok((events, texts))
    }

    fn refusal(&self, what: &str, hint: &str) -> ApiError {
        ErrorBody::new(ErrorCode::Conflict, format!("job {} {what}", self.id), hint).into()
    }

    async fn moves(&self, node: &NodeHandle, spec: &GroupSpec, project: &str) -> Result<Vec<Event>, ApiError> {
        api::submit::check_project(project)?;
        if self.id.member != Member::Only {
            return Err(self.refusal("has the project of its array", &format!("move {} as a whole", self.id.group)));
        }
        let is_own = matches!(spec.role, JobRole::Plain | JobRole::Sweep { .. }) && spec.options.step.is_none();
        if !is_own || spec.parent.is_some() {
            let what = "is a part of a pipeline, a service, a workspace or another job, and cannot move alone";
            return Err(self.refusal(what, "give it a tag or a note instead"));
        }
        // Whoever takes a job out of a closed project shows its files to other people.
        let is_closed = node.policy()?.closed.contains(&spec.project);
        rights::require(project, Level::Write)?;
        rights::require(&spec.project, if is_closed { Level::Admin } else { Level::Write })?;
        let (node, id) = (node.clone(), self.id);
        let jobs = blocking(move || {
            let mut all = Vec::new();
            for job in ExperimentReader::new(&node, &Names::default()).resumptions_of(id)? {
                let is_finished = node.group(job.group)?.is_some_and(|group| group.is_finished());
                let parts = super::change::deleted_with(&node, job)?;
                all.extend(parts.into_iter().map(|part| (part, is_finished || job == id)));
            }
            Ok::<_, ApiError>(all)
        });
        let jobs = jobs.await?;
        if let Some((running, _)) = jobs.iter().find(|(_, has_ended)| !has_ended) {
            let what = format!("is one experiment with job {running}, which has not ended");
            return Err(self.refusal(&what, "wait for its end, or stop it"));
        }
        Ok(jobs.into_iter().map(|(job, _)| move_event(job.group, project)).collect())
    }

    fn correction(&self, spec: &GroupSpec, mut old: JobParams, params: &JobParams) -> Result<Event, ApiError> {
        let is_name = |name: &&String| {
            (1..=proto::model::track::NAME_MAX).contains(&name.len()) && !name.contains(char::is_control)
        };
        if let Some(name) = params.keys().find(|name| !is_name(name)) {
            let message = format!("{:?} is no name of a parameter", api::text::shortened(name, 40));
            return Err(ErrorBody::bad_input(message, "write NAME=VALUE, such as lr=0.01").into());
        }
        if params.len() > PARAMS_MAX || params.values().any(|value| value.to_string().len() > VALUE_MAX) {
            let hint = format!("give at most {PARAMS_MAX}, each with up to {VALUE_MAX} bytes");
            return Err(ErrorBody::bad_input("the parameters are too large", hint).into());
        }
        // A field of a nested parameter is corrected in its place, and the whole parameter is written.
        let mut corrected = JobParams::new();
        for (name, value) in params {
            let top = match find_param(&mut old, name) {
                Some((top, field)) => {
                    field.clone_from(value);
                    top
                }
                None => name.clone(),
            };
            corrected.insert(top.clone(), old.get(&top).unwrap_or(value).clone());
        }
        if proto::sweep::is_sweep(spec) {
            return Err(self.refusal("has the parameters that its sweep chose", "give it a tag or a note instead"));
        }
        let Some(record) = self.record.filter(|record| record.counted().is_some()) else {
            return Err(self.refusal("has not run as one job", "name a job that has run, such as ARRAY/INDEX"));
        };
        record.correction_event(self.id, &corrected, unix_ms()).map_err(|error| {
            self.refusal(&format!("has corrections that cannot be read: {error}"), "upgrade this node")
        })
    }
}

/// The value that `name` means, which may be a field as in `model.layers`, with the name of the parameter that has it.
fn find_param<'a>(params: &'a mut JobParams, name: &str) -> Option<(String, &'a mut Value)> {
    let mut ends = [name.len()].into_iter().chain(name.rmatch_indices('.').map(|(at, _)| at));
    let end = ends.find(|&end| params.get(&name[..end]).is_some_and(|it| end == name.len() || it.is_object()))?;
    let mut value = params.get_mut(&name[..end])?;
    for field in name[end..].split('.').skip(1) {
        value = value.get_mut(field)?;
    }
    Some((name[..end].to_owned(), value))
}

fn correction_text(old: &mut JobParams, params: &JobParams) -> String {
    let change = |(name, value): (&String, &Value)| match find_param(old, name) {
        Some((_, old)) => format!("{name} = {value} instead of {old}"),
        None => format!("the new parameter {name} = {value}"),
    };
    format!("recorded with {}", Vec::from_iter(params.iter().map(change)).join(" and "))
}
