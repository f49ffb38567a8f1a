//! What a schedule runs: a job or a pipeline. It is checked with the rights of the user who gives it, and submitted
//! later by any node.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use api::error::{ErrorBody, ErrorCode};
use api::job::JobStatus;
use api::pipeline::{PipelineRequest, PipelineStatus};
use api::schedule::ScheduleSettings;
use api::submit::SubmitRequest;
use api::submit::shell::ShellInfo;
use daemon::versions::Polled;
use daemon::{NodeError, NodeHandle};
use proto::history::event::Event;
use proto::model::job::{Dependency, Trigger};
use proto::version::{PINS, pin_changes, to_text};
use proto::{ContentId, DOCUMENT_MAX, GroupId, GroupSpec, JobId, NodeId};
use rules::schedule::{RunState, Schedule, Start};
use serde::{Deserialize, Serialize};

use super::StoredSchedule;
use crate::auth::acting_user::user;
use crate::auth::blocking::blocking;
use crate::auth::guard::Caller;
use crate::auth::rights;
use crate::describe::{Names, bare_line};
use crate::error::ApiError;
use crate::lookup::view;
use crate::pipelines;
use crate::scheduled_work::{WORK, WorkRequest};
use crate::submission::{self, accept, bundle_of, checked_spec};
use crate::versions;
use crate::versions::labels::LabelForm;

/// Maximum time that a user waits for the second copy of the files.
const COPY_WAIT: Duration = Duration::from_secs(10);

#[derive(Serialize, Deserialize)]
pub(super) struct Work {
    request: WorkRequest,
    /// The job without its datasets and models, or one step of the pipeline.
    spec: GroupSpec,
    /// When a user has submitted its files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) files_unix_ms: Option<u64>,
}

impl Work {
    /// The work that `settings` contain. It belongs to `owner` if the caller may act for that user, and else to the caller.
    pub(super) async fn check(
        node: &NodeHandle,
        caller: &Caller,
        settings: &ScheduleSettings,
        owner: Option<&str>,
    ) -> Result<Option<Self>, ApiError> {
        let owner = match owner {
            Some(owner) => Some(user(caller, owner).await.unwrap_or_default()),
            None => None,
        };
        let mut work = match (settings.job.clone(), settings.pipeline.clone()) {
            (None, None) => return Ok(None),
            (Some(mut job), None) => {
                rights::private::require_bundle(node, &job.bundle, owner.as_deref().unwrap_or(&job.user)).await?;
                submission::reuse::narrow(node, &mut job).await?;
                let mut job = SubmitRequest { id: String::new(), user: owner.unwrap_or(job.user), ..job };
                let mut spec = check_job(node, caller, &job).await?;
                submission::shells::settle_request(node, &mut spec, &mut job).await?;
                Self { spec, request: WorkRequest::Job(Box::new(job)), files_unix_ms: None }
            }
            (None, Some(pipeline)) => {
                let pipeline = PipelineRequest { id: String::new(), user: owner.unwrap_or(pipeline.user), ..pipeline };
                let spec = pipelines::submit::check_scheduled(node, caller, &pipeline).await?;
                Self { spec, request: WorkRequest::Pipeline(Box::new(pipeline)), files_unix_ms: None }
            }
            _ => return Err(ErrorBody::bad_input("a schedule cannot run both a job and a pipeline", "give one").into()),
        };
        work.request
            .jobs_mut()
            .into_iter()
            .try_for_each(|job| LabelForm::Stored.apply(node, &work.spec.project, job))?;
        work.spec.near.clear();
        work.files_unix_ms = (!work.bundles().is_empty()).then(daemon::unix_ms);
        // Other nodes will submit it, but it comes from this one.
        work.spec.origin.submitted_on.insert(0, node.me());
        if to_text(&work).len() > DOCUMENT_MAX {
            let message = "the commands, variables and parameters are too large for a schedule";
            return Err(ErrorBody::bad_input(message, "put large values into files").into());
        }
        for manifest in work.bundles() {
            node.versions().confirm(WORK.name(), manifest, COPY_WAIT).await?;
        }
        Ok(Some(work))
    }

    /// Blocks.
    pub(super) fn load(node: &NodeHandle, schedule: &Schedule) -> Result<Option<Self>, NodeError> {
        WORK.read_as().get(node, schedule.id)
    }

    pub(super) async fn read(node: &NodeHandle, schedule: &Schedule) -> Result<Option<Self>, ApiError> {
        let (node, schedule) = (node.clone(), schedule.clone());
        blocking(move || {
            let Some(mut work) = Self::load(&node, &schedule)? else { return Ok(None) };
            work.request.jobs_mut().into_iter().try_for_each(|job| LabelForm::Loaded.apply(&node, "", job))?;
            Ok::<_, ApiError>(Some(work))
        })
        .await
    }

    /// The user and the project.
    pub(super) fn owner(&self) -> (String, String) {
        (self.spec.user.clone(), self.spec.project.clone())
    }

    pub(super) fn name(&self) -> Option<&str> {
        let name = match &self.request {
            WorkRequest::Job(job) => &job.name,
            WorkRequest::Pipeline(pipeline) => &pipeline.name,
        };
        Some(name.as_str()).filter(|name| !name.is_empty())
    }

    pub(super) fn command(&self) -> Vec<String> {
        match &self.request {
            WorkRequest::Job(job) => job.command.clone(),
            WorkRequest::Pipeline(pipeline) => vec!["pipeline".to_owned(), pipeline.name.clone()],
        }
    }

    /// Notes how later runs differ from those of `old`.
    pub(super) fn note_effects(&self, old: &Self) {
        if self.bundles() != old.bundles() {
            crate::preview::effect("later runs get other files".to_owned());
        }
        let (WorkRequest::Job(new), WorkRequest::Job(old)) = (&self.request, &old.request) else { return };
        if new.command != old.command {
            crate::preview::effect(format!("later runs execute {}", proto::text::shell::join(&new.command)));
        }
        let [now, before] = [new, old].map(|job| api::options::Options::of(job).words());
        for (verb, words, others) in [("lose", &before, &now), ("get", &now, &before)] {
            let only = Vec::from_iter(words.iter().filter(|word| !others.contains(word)).map(String::as_str));
            if !only.is_empty() {
                crate::preview::effect(rights::foreign::shorten_hashes(&format!(
                    "later runs {verb} {}",
                    only.join(" ")
                )));
            }
        }
    }

    /// Puts the request into `settings`, unless they have one.
    pub(super) fn fill(&self, settings: &mut ScheduleSettings) {
        match &self.request {
            _ if settings.job.is_some() || settings.pipeline.is_some() => {}
            WorkRequest::Job(job) => settings.job = Some(SubmitRequest::clone(job)),
            WorkRequest::Pipeline(pipeline) => settings.pipeline = Some(PipelineRequest::clone(pipeline)),
        }
    }

    /// Like [`Self::fill`], for a caller who takes the work over. Its jobs also get the shell in `settings`.
    pub(super) fn hand_over(&self, settings: &mut ScheduleSettings) {
        if settings.job.is_some() || settings.pipeline.is_some() {
            return;
        }
        self.fill(settings);
        let steps =
            settings.pipeline.iter_mut().flat_map(|pipeline| &mut pipeline.definition.steps).map(|step| &mut step.job);
        for job in settings.job.iter_mut().chain(steps) {
            job.shell.extend(settings.shell.clone());
        }
    }

    pub(super) fn is_from(&self, node: NodeId) -> bool {
        self.spec.origin.submitted_on.contains(&node)
    }

    pub(super) fn is_from_removed(&self, node: &NodeHandle) -> Result<bool, NodeError> {
        node.membership().is_from_removed(&self.spec)
    }

    /// The id of the token from which it comes.
    pub(super) fn token(&self) -> Option<&str> {
        rights::tokens::token_of(&self.spec)
    }

    pub(super) fn has_lost_token(&self, node: &NodeHandle) -> Result<bool, NodeError> {
        self.token().map_or(Ok(false), |id| rights::tokens::has_ended(node, id))
    }

    /// Whether it runs with rights that the caller lacks.
    pub(super) fn exceeds_caller(&self, node: &NodeHandle) -> bool {
        let secrets = self.request.jobs().into_iter().flat_map(|job| job.secrets.clone()).collect();
        submission::work::require_rights_of(node, "", &GroupSpec { secrets, ..self.spec.clone() }).is_err()
    }

    /// Keeps the limit of the work that it replaces, and the date of files that stay the same.
    pub(super) fn after(mut self, old: Option<&Self>) -> Result<Self, ApiError> {
        if let Some(old) = old {
            submission::work::keep_limit(&old.spec, &mut self.spec);
            if old.bundles() == self.bundles() {
                self.files_unix_ms = old.files_unix_ms;
            }
        }
        if let Some(only) = self.spec.origin.only_project.as_ref().filter(|only| **only != self.spec.project) {
            let message = format!("a token for project {only} has set up the schedule, so it stays in that project");
            return Err(ErrorBody::new(ErrorCode::Forbidden, message, "add a new schedule").into());
        }
        Ok(self)
    }

    fn bundles(&self) -> BTreeSet<ContentId> {
        self.request.jobs().into_iter().filter_map(|job| job.bundle.parse().ok()).collect()
    }

    /// Lets another node copy the files. Returns a warning, or an empty text.
    pub(super) async fn keep(&self, node: &NodeHandle, name: &str) -> Result<String, ApiError> {
        let (series, deadline) = (PINS.of(pin_owner(name)), Instant::now() + COPY_WAIT);
        for manifest in self.bundles() {
            let mut copy = node.versions().copy(series.name(), manifest).await?;
            while matches!(copy, Polled::Running(_)) && Instant::now() < deadline {
                copy = node.versions().copy(series.name(), manifest).await?;
            }
            if !matches!(copy, Polled::Done(Some(_))) && !node.view().await?.is_alone {
                return Ok("no other node has its files yet; until one has, its runs need this node".to_owned());
            }
        }
        Ok(String::new())
    }
}

async fn check_job(node: &NodeHandle, caller: &Caller, job: &SubmitRequest) -> Result<GroupSpec, ApiError> {
    api::options::entrances::SCHEDULE.check_request(job, "")?;
    let (view, names) = view(node).await?;
    let needs_hub =
        !job.inputs.is_empty() && checked_spec(node, caller, job, &view, &names).await?.1.requirement.flags.uses_hub;
    let without_inputs = SubmitRequest { inputs: Vec::new(), ..job.clone() };
    let (_, mut spec) = checked_spec(node, caller, &without_inputs, &view, &names).await?;
    spec.requirement.flags.uses_hub = needs_hub;
    Ok(spec)
}

fn pin_owner(name: &str) -> String {
    format!("schedule/{name}")
}

/// The events that make `work` that of the schedule, and pin its files. Without work, they remove both.
pub(super) async fn events(
    node: &NodeHandle,
    stored: &StoredSchedule,
    work: Option<&Work>,
) -> Result<Vec<Event>, ApiError> {
    let (owner, node) = (pin_owner(&stored.name), node.clone());
    let bundles: Vec<_> = work.into_iter().flat_map(Work::bundles).collect();
    let mut events = blocking(move || pin_changes(&node, &format!("{owner}/"), &owner, bundles)).await?;
    events.push(WORK.read_as().set(stored.schedule.id, work));
    Ok(events)
}

/// Submits a run, unless another node has done so meanwhile.
pub(crate) async fn start(node: &NodeHandle, stored: &StoredSchedule, start: &Start) -> Result<(), ApiError> {
    submit(node, stored, start, usable(node, stored).await?).await
}

/// Like [`start`], for a run that a caller asks for. It has at most the rights of that caller.
pub(super) async fn start_for(
    node: &NodeHandle,
    caller: &Caller,
    stored: &StoredSchedule,
    start: &Start,
    shell: Option<ShellInfo>,
) -> Result<(), ApiError> {
    let (work, mut settings) = (usable(node, stored).await?, ScheduleSettings { shell, ..ScheduleSettings::default() });
    if work.exceeds_caller(node) {
        work.hand_over(&mut settings);
    }
    let own = Work::check(node, caller, &settings, Some(&stored.schedule.user)).await?;
    let own = own.map(|own| own.after(Some(&work))).transpose()?;
    submit(node, stored, start, own.unwrap_or(work)).await
}

/// The work of a schedule, if it may still run.
async fn usable(node: &NodeHandle, stored: &StoredSchedule) -> Result<Work, ApiError> {
    let Some(work) = Work::read(node, &stored.schedule).await? else {
        let message = "this node does not know what the schedule runs";
        return Err(ErrorBody::new(ErrorCode::Unreachable, message, "try again, or upgrade it").into());
    };
    if work.has_lost_token(node)? {
        let message = "the token with which the schedule was made has expired or was revoked";
        let hint = format!("if you trust what it runs, take it over with: fnode schedule resume {}", stored.name);
        return Err(ErrorBody::new(ErrorCode::Forbidden, message, hint).into());
    }
    Ok(work)
}

async fn submit(node: &NodeHandle, stored: &StoredSchedule, start: &Start, work: Work) -> Result<(), ApiError> {
    let Work { request, mut spec, .. } = work;
    let rights = submission::work::rights_of(node, &spec)?;
    let tick = stored.timetable.rfc3339(start.row.for_tick.unwrap_or(start.row.unix_ms));
    spec.origin.schedule = Some((stored.name.clone(), tick));
    match request {
        WorkRequest::Job(job) => {
            if let Some(bundle) = spec.bundle {
                // A missing bundle is a conflict for a client, but here its nodes are away.
                bundle_of(node, &bundle.manifest.to_string()).await.map_err(|ApiError(error)| match error.code {
                    ErrorCode::Conflict => NodeError::Unreachable("the files of the schedule".to_owned()).into(),
                    _ => ApiError(error),
                })?;
            }
            rights::with_rights(rights, versions::add_requested(node, &mut spec, &job.inputs)).await?;
            if spec.name.is_empty() {
                spec.name.clone_from(&stored.name);
            }
            rights::admit(node, &spec).await?;
            let Some(replaced) = make_way(node, start).await? else { return Ok(()) };
            spec.after = replaced.into_iter().map(|on| Dependency { on, trigger: Trigger::AllDone }).collect();
            let (view, names) = view(node).await?;
            accept(node, Some(start.id), spec, &view, &names).await.map(drop)
        }
        WorkRequest::Pipeline(pipeline) => {
            rights::admit(node, &spec).await?;
            if make_way(node, start).await?.is_none() {
                return Ok(());
            }
            let origin = proto::JobOrigin { token: None, bundle_from: None, ..spec.origin };
            let pipeline = PipelineRequest { user: spec.user, ..*pipeline };
            let started = pipelines::submit::start_scheduled(
                node,
                start.id,
                pipeline,
                (&origin, spec.options.cache_trust.clone()),
            );
            rights::with_rights(rights, started).await
        }
    }
}

/// Stops the jobs that a run replaces, and returns them. `None` if the run exists by now.
async fn make_way(node: &NodeHandle, start: &Start) -> Result<Option<Vec<JobId>>, ApiError> {
    let (handle, Start { id, replaces, .. }) = (node.clone(), start.clone());
    let read = move || {
        let mut jobs = Vec::new();
        for run in replaces {
            jobs.extend(
                pipelines::unfinished_jobs(&handle, run)?.unwrap_or_else(|| vec![run]).into_iter().map(JobId::only),
            );
        }
        Ok::<_, NodeError>((state(&handle, id)? == RunState::Absent).then_some(jobs))
    };
    let jobs = blocking(read).await?;
    if let Some(jobs) = jobs.as_ref().filter(|jobs| !jobs.is_empty()) {
        let stop =
            |job: &JobId| proto::cluster::stops::automatic_stop(job.group, "a later run of its schedule replaces it");
        node.write_all(jobs.iter().flat_map(stop).collect()).await?;
    }
    Ok(jobs)
}

/// Blocks.
pub(super) fn state(node: &NodeHandle, run: GroupId) -> Result<RunState, NodeError> {
    if let Some(group) = node.group(run)? {
        return Ok(RunState::of(Some(&group)));
    }
    Ok(match pipelines::unfinished_jobs(node, run)? {
        None => RunState::Absent,
        Some(jobs) if jobs.is_empty() => RunState::Ended,
        Some(_) => RunState::Unfinished,
    })
}

/// Whether a run is a pipeline, and its state for users. That is `None` if it was deleted or does not exist. Blocks.
pub(super) fn status(node: &NodeHandle, run: GroupId) -> Result<(bool, Option<JobStatus>), NodeError> {
    let id = JobId::only(run);
    if let Some(group) = node.group(run)? {
        let line = bare_line(id, &group, node.job(id)?.as_ref(), 0, &Names::default());
        return Ok((false, line.filter(|_| !group.marks.deleted).map(|line| line.state)));
    }
    let state = crate::pipeline_state::status_of(node, run)?.map(|state| match state {
        PipelineStatus::Running => JobStatus::Running,
        PipelineStatus::Completed => JobStatus::Completed,
        PipelineStatus::Failed | PipelineStatus::Incomplete => JobStatus::Failed,
        PipelineStatus::Stopped => JobStatus::Stopped,
    });
    Ok((state.is_some(), state))
}
