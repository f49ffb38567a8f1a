//! Starts and retries pipelines. All steps are checked first. Then the documents are written, and then the jobs, each
//! after those that it needs. So an interruption never leaves a job that waits for a missing one, and any node can
//! submit the rest.

use std::collections::{BTreeMap, BTreeSet};

use api::error::{ErrorBody, ErrorCode};
use api::options::{Options, entrances};
use api::pipeline::{PipelineDefinition, PipelineDetails, PipelineRequest, RetryRequest, StepStatus};
use api::submit::{Choices, SubmitRequest};
use api::version::{InputRequest, is_mlflow_reference};
use axum::Json;
use daemon::spawn;
use daemon::{NodeError, NodeHandle, unix_ms};
use proto::history::event::Event;
use proto::model::job::{Dependency, IndexRanges, Trigger};
use proto::pipeline::{PIPELINES, Pipeline, Round, Step, StepError, collection, request_document};
use proto::sweep::Definition;
use proto::version::{from_text, inputs, to_text};
use proto::{DOCUMENT_MAX, GroupId, GroupSpec, JobId, JobOrigin, Member};

use super::describe::details;
use super::pending;
use super::saved::SavedRequest;
use super::{all, stops};
use crate::auth::acting_user::user;
use crate::auth::blocking::blocking;
use crate::auth::guard::Caller;
use crate::describe::Names;
use crate::error::{ApiError, ApiResult, OptionalJson, Path, ValidJson};
use crate::lookup::view;
use crate::pipeline_state::{StoredPipeline, groups_of, steps};
use crate::state::RouterState;
use crate::submission::earlier::{check_source, continue_from};
use crate::submission::{accept, checked_spec, shells};
use crate::sweeps::control::{make_sweep, repetition};
use crate::turns::{self, Turn};

/// Maximum number of pipelines. A new one replaces the oldest that has ended.
const PIPELINES_MAX: usize = 10_000;
/// Number of old pipelines among which such one is searched.
const OLDEST_MAX: usize = 100;
const RETRIES_MAX: u32 = 100;
/// The name of the document with the variables of [`Launch::origin`].
const VARIABLES: &str = "variables";

/// A round that was checked, and everything that must be written for it.
struct Launch {
    stored: StoredPipeline,
    requests: BTreeMap<String, SavedRequest>,
    /// What a schedule gives to all steps, such as its tick, and a limit to one project. Retries keep them.
    origin: JobOrigin,
    /// The jobs to submit, each with its step.
    jobs: Vec<(Step, GroupSpec)>,
    /// The trials and the definition of each round that would continue a sweep.
    rounds: BTreeMap<GroupId, (IndexRanges, Definition)>,
    /// Events that follow the documents.
    events: Vec<Event>,
}

impl From<StepError> for ApiError {
    fn from(StepError { step, key, text }: StepError) -> Self {
        let (message, hint) = text.split_once("; ").unwrap_or((&text, ""));
        let place = if step.is_empty() { String::new() } else { format!("step {step:?}: ") };
        let key = if key.is_empty() { String::new() } else { format!("{key}: ") };
        ErrorBody::bad_input(format!("{place}{key}{message}"), hint).into()
    }
}

async fn turn(id: GroupId) -> Turn {
    turns::here(&format!("pipeline {id}")).await
}

/// Finds a pipeline that the caller may change, and waits until no request to any connected node changes it.
pub(super) async fn take_turn(node: &NodeHandle, text: &str) -> Result<(Turn, StoredPipeline), ApiError> {
    node.replication().catch_up().await?;
    let id = StoredPipeline::find(node, text).await?.id;
    let turn = turns::take(node, &format!("pipeline {id}")).await?;
    let stored = StoredPipeline::find(node, &id.to_string()).await?;
    stored.require_owner()?;
    Ok((turn, stored))
}

pub(crate) async fn run(
    node: NodeHandle,
    caller: Caller,
    ValidJson(request): ValidJson<PipelineRequest>,
) -> ApiResult<PipelineDetails> {
    Ok(Json(start(&node, &caller, request).await?))
}

/// Starts a pipeline. If its id exists, only the missing jobs are submitted.
async fn start(node: &NodeHandle, caller: &Caller, request: PipelineRequest) -> Result<PipelineDetails, ApiError> {
    let id = match request.id.as_str() {
        "" => GroupId::v7(unix_ms(), rand::random()),
        text => {
            text.parse().map_err(|_| ErrorBody::bad_input("the id is invalid", "use a UUID of version 7, or none"))?
        }
    };
    let turn = turn(id).await;
    if PIPELINES.get(node, id)?.is_none() {
        let mut launch = Launch::first(node, caller, id, &request).await?;
        crate::auth::rights::note_target(id);
        let handle = node.clone();
        launch.events.extend(blocking(move || make_room(&handle)).await?);
        return launch.finish(node, turn).await;
    }
    let stored = StoredPipeline::find(node, &id.to_string()).await?;
    stored.require_owner()?;
    Launch::new(stored).checked(node, caller).await?.finish(node, turn).await
}

/// Checks a pipeline, and returns the name, the id and the specification of each step that would get a job.
pub(crate) async fn planned(
    node: &NodeHandle,
    caller: &Caller,
    id: GroupId,
    request: &PipelineRequest,
) -> Result<Vec<(String, GroupId, GroupSpec)>, ApiError> {
    let jobs = Launch::first(node, caller, id, request).await?.jobs;
    Ok(jobs.into_iter().filter_map(|(step, spec)| Some((step.name, step.job?, spec))).collect())
}

/// Checks a pipeline that a schedule will start. Returns the specification of one of its jobs.
pub(crate) async fn check_scheduled(
    node: &NodeHandle,
    caller: &Caller,
    request: &PipelineRequest,
) -> Result<GroupSpec, ApiError> {
    let launch = Launch::first(node, caller, GroupId::v7(unix_ms(), rand::random()), request).await?;
    launch.documents()?;
    // A step with the cache knows whom this node trusts.
    let first = launch.jobs.into_iter().map(|(_, spec)| spec).min_by_key(|spec| spec.options.cache.is_none());
    Ok(first.ok_or_else(|| ErrorBody::bad_input("the pipeline has no step that runs", "check its conditions"))?)
}

/// Starts a pipeline that [`check_scheduled`] has checked, perhaps on another node. This one need not have its secrets.
pub(crate) async fn start_scheduled(
    node: &NodeHandle,
    id: GroupId,
    mut request: PipelineRequest,
    (origin, trusted): (&JobOrigin, Option<BTreeSet<String>>),
) -> Result<(), ApiError> {
    let steps = request.definition.steps.iter_mut();
    let secrets: BTreeMap<_, _> =
        steps.map(|step| (step.name.clone(), std::mem::take(&mut step.job.secrets))).collect();
    let turn = turn(id).await;
    let mut launch = Launch::first(node, &Caller::Loopback, id, &request).await?;
    for (name, saved) in &mut launch.requests {
        saved.job.secrets = secrets.get(name).cloned().unwrap_or_default();
    }
    for (step, spec) in &mut launch.jobs {
        spec.secrets = secrets.get(&step.name).cloned().unwrap_or_default();
        spec.origin.adopt(origin);
        spec.edit_options(|options| options.cache_trust = options.cache.and(trusted.clone()));
    }
    // The jobs of a retry come from the node that retries.
    launch.origin = JobOrigin { submitted_on: Vec::new(), ..origin.clone() };
    let handle = node.clone();
    launch.events.extend(blocking(move || make_room(&handle)).await?);
    launch.finish(node, turn).await.map(drop)
}

pub(crate) async fn retry(
    shared: RouterState,
    caller: Caller,
    Path(id): Path<String>,
    OptionalJson(request): OptionalJson<RetryRequest>,
) -> ApiResult<PipelineDetails> {
    let (node, options) = (&shared.api.node, Options::parse(&entrances::PIPELINE_RETRY, &request.options)?);
    let (turn, stored) = take_turn(node, &id).await?;
    let conflict =
        |what: &str, hint| Err(ErrorBody::new(ErrorCode::Conflict, format!("the pipeline {what}"), hint).into());
    if stored.round.number >= RETRIES_MAX {
        return conflict(&format!("was retried {RETRIES_MAX} times"), "start a new one with: fnode pipeline run");
    }
    let (handle, read) = (node.clone(), stored.clone());
    let ((mut reusable, mut interrupted), unfinished) =
        blocking(move || Ok::<_, NodeError>((earlier_jobs(&handle, &read)?, read.unfinished(&handle)?))).await?;
    let (earlier, mut launch) = (stored.round.clone(), Launch::new(stored));
    if request.definition.is_some() || Options::is_change(&request.options) {
        // The next retry of its user would run these steps.
        crate::submission::work::require_user("the pipeline", &launch.stored.pipeline.user)?;
    }
    if let Some(definition) = &request.definition {
        let (old, unchanged, new) = (launch.requests.clone(), launch.define(node, definition).await?, &launch.requests);
        reusable.retain(|name, _| unchanged.contains(name));
        interrupted.retain(|name, _| old.get(name).map(SavedRequest::work) == new.get(name).map(SavedRequest::work));
    }
    let StoredPipeline { id, round, earlier: rounds, .. } = &mut launch.stored;
    for name in &request.from {
        if !round.steps.iter().any(|step| step.name == *name) {
            return Err(StepError::new(name, "", "the pipeline has no such step; see fnode pipeline show").into());
        }
        reusable.remove(name);
        interrupted.remove(name);
    }
    for step in round.steps.iter().filter(|step| step.is_sweep) {
        if let Some(job) = interrupted.remove(&step.name)
            && let Some((next, trials, definition)) = repetition(shared.clone(), job).await?
        {
            reusable.insert(step.name.clone(), next);
            launch.rounds.insert(next, (trials, definition));
        }
    }
    (round.number, round.unix_ms) = (earlier.number + 1, unix_ms());
    round.assign(*id, &earlier, &reusable);
    if round.steps == earlier.steps {
        return conflict("has no step that has failed or changed", "name the first step to repeat with --from STEP");
    }
    for step in &round.steps {
        if !round.repeats(step, &earlier) {
            interrupted.remove(&step.name);
        }
        if !options.is_empty()
            && let Some(job) = step.job
            && node.group(job)?.is_none()
        {
            launch.requests.entry(step.name.clone()).or_default().change(&options);
        }
    }
    rounds.push(earlier);
    let kept = round.steps.iter().map(|step| groups_of(node, step)).collect::<Result<Vec<_>, _>>()?.concat();
    launch.events = stops(unfinished.into_iter().filter(|job| !kept.contains(job))).collect();
    let mut launch = launch.checked(node, &caller).await?;
    for (step, spec) in &mut launch.jobs {
        spec.edit_options(|options| options.cache = options.cache.map(|_| !request.from.contains(&step.name)));
        if !request.restart {
            continue_step(node, spec, interrupted.get(&step.name).copied()).await?;
        }
    }
    Ok(Json(launch.finish(node, turn).await?))
}

/// Lets a step continue from the checkpoints of its `interrupted` job, or of the earlier rounds of its sweep.
async fn continue_step(node: &NodeHandle, spec: &mut GroupSpec, interrupted: Option<GroupId>) -> Result<(), ApiError> {
    let mut earlier: Vec<GroupId> = Definition::of(spec).iter().flat_map(Definition::earlier_rounds).collect();
    earlier.reverse();
    if let Some(job) = interrupted
        && let Some(group) = node.group(job)?
    {
        // A job that is being stopped may still save.
        spec.after
            .extend((!group.is_finished()).then_some(Dependency { on: JobId::only(job), trigger: Trigger::AllDone }));
        earlier.push(job);
        earlier.extend(group.submitted.and_then(|it| it.spec.options.continues.clone()).unwrap_or_default());
    }
    continue_from(node, spec, earlier).await
}

type JobsOfSteps = BTreeMap<String, GroupId>;

/// The jobs that have done their work or may still do it, and those that have failed or were stopped. Blocks.
fn earlier_jobs(node: &NodeHandle, stored: &StoredPipeline) -> Result<(JobsOfSteps, JobsOfSteps), NodeError> {
    let (mut reusable, mut interrupted) = (BTreeMap::new(), BTreeMap::new());
    for info in steps(node, stored, &Names::default())? {
        let Some(job) = info.job.and_then(|job| job.id.parse().ok()) else { continue };
        let Some(group) = node.group(job)?.filter(|group| !group.marks.deleted) else { continue };
        let goes_on = info.state.is_active() && group.stop.is_none();
        let is_good = goes_on || matches!(info.state, StepStatus::Completed | StepStatus::Skipped);
        if is_good { &mut reusable } else { &mut interrupted }.insert(info.name, job);
    }
    Ok((reusable, interrupted))
}

/// The events that remove the oldest pipeline, if there are too many. Blocks.
fn make_room(node: &NodeHandle) -> Result<Vec<Event>, ApiError> {
    let all = all(node)?;
    if all.len() < PIPELINES_MAX {
        return Ok(Vec::new());
    }
    for (id, pipeline) in all.into_iter().take(OLDEST_MAX) {
        let stored = StoredPipeline::read(node, id, pipeline)?;
        if stored.unfinished(node)?.is_empty() {
            return Ok(stored.removal());
        }
    }
    let message = format!("the cluster has {PIPELINES_MAX} pipelines, and the oldest ones have not ended");
    Err(ErrorBody::new(ErrorCode::Conflict, message, "stop or remove some").into())
}

impl Launch {
    fn new(stored: StoredPipeline) -> Self {
        let saved = |step: &Step| {
            let (_, text) =
                stored.documents.iter().find(|(name, _)| *name == request_document(&step.name, step.is_sweep))?;
            Some((step.name.clone(), from_text(text)?))
        };
        let requests = stored.round.steps.iter().filter_map(saved).collect();
        let variables = stored.documents.iter().find(|(name, _)| name == VARIABLES);
        let origin = JobOrigin::take_from(&mut variables.and_then(|(_, text)| from_text(text)).unwrap_or_default());
        Self { stored, requests, origin, jobs: Vec::new(), rounds: BTreeMap::new(), events: Vec::new() }
    }

    async fn first(
        node: &NodeHandle,
        caller: &Caller,
        id: GroupId,
        request: &PipelineRequest,
    ) -> Result<Self, ApiError> {
        request.check_names()?;
        crate::auth::rights::require(&request.project, crate::auth::rights::Level::Write)?;
        let user = user(caller, &request.user).await?;
        let pipeline = Pipeline { name: request.name.clone(), project: request.project.clone(), user };
        let round = Round { unix_ms: id.unix_ms(), ..Round::default() };
        let mut launch = Self::new(StoredPipeline { id, pipeline, round, earlier: Vec::new(), documents: Vec::new() });
        launch.define(node, &request.definition).await?;
        launch.stored.round.assign(id, &Round::default(), &BTreeMap::new());
        launch.checked(node, caller).await
    }

    /// Replaces the steps. Returns those whose jobs differ from the earlier ones at most in their files. With the
    /// cache, the files count too.
    async fn define(
        &mut self,
        node: &NodeHandle,
        definition: &PipelineDefinition,
    ) -> Result<BTreeSet<String>, ApiError> {
        let StoredPipeline { pipeline, round, .. } = &mut self.stored;
        round.steps = definition.graph()?;
        round.file.clone_from(&definition.file);
        round.params.clone_from(&definition.params);
        round.chosen.clone_from(&definition.chosen);
        let (earlier, mut unchanged) = (std::mem::take(&mut self.requests), BTreeSet::new());
        let mut changed_variables = BTreeSet::new();
        for step in &definition.steps {
            let (id, user, project) = (String::new(), String::new(), pipeline.project.clone());
            let mut job = SubmitRequest { id, user, project, ..step.job.clone() };
            if job.name.is_empty() {
                job.name = format!("{}.{}", pipeline.name, step.name);
            }
            job.check().map_err(|error| in_step(&step.name, error.into()))?;
            if let Some(old) = earlier.get(&step.name) {
                changed_variables.extend(shells::compare(node, old.as_defined(), &mut job).await?);
            }
            crate::submission::reuse::narrow(node, &mut job).await.map_err(|error| in_step(&step.name, error))?;
            let is_stale = match earlier.get(&step.name).filter(|_| job.cache) {
                Some(old) => !crate::lookup::times::has_same_files(node, &old.job.bundle, &job.bundle).await,
                None => false,
            };
            let (saved, is_unchanged) =
                earlier.get(&step.name).cloned().unwrap_or_default().redefined(job, step.sweep.clone());
            unchanged.extend((is_unchanged && !is_stale).then(|| step.name.clone()));
            self.requests.insert(step.name.clone(), saved);
        }
        if !changed_variables.is_empty() {
            let names = shells::listed(changed_variables.iter().map(String::as_str));
            crate::auth::rights::tell_caller(format!("your shell now differs in {names}, so the steps run again"));
        }
        Ok(unchanged)
    }

    /// Makes the specifications of the jobs that the log does not contain yet.
    async fn checked(mut self, node: &NodeHandle, caller: &Caller) -> Result<Self, ApiError> {
        let (view, names) = view(node).await?;
        crate::submission::work::pass_limit(&mut self.origin);
        let StoredPipeline { id, pipeline, round, .. } = &self.stored;
        // An administrator who may not act for the user submits the jobs as their own.
        let user = user(caller, &pipeline.user).await.unwrap_or_default();
        for step in &round.steps {
            let Some(job) = step.job else { continue };
            if node.group(job)?.is_some_and(|group| group.submitted.is_some()) {
                continue;
            }
            let saved = self.requests.entry(step.name.clone()).or_default();
            let mut request = SubmitRequest { user: user.clone(), ..saved.job.clone() };
            if !saved.versions.is_empty() {
                request.inputs.clone_from(&saved.versions);
            }
            let checked = checked_spec(node, caller, &request, &view, &names).await;
            let (_, mut spec) = checked.map_err(|error| in_step(&step.name, error))?;
            let of_owner = saved.job.shell.first().filter(|shell| shell.user != spec.user).cloned();
            shells::settle_request(node, &mut spec, &mut saved.job)
                .await
                .map_err(|error| in_step(&step.name, error))?;
            // After a colleague's retry, the user of the pipeline can still retry it with the first variables.
            if let Some(shell) = of_owner {
                saved.job.shell = vec![shell];
            }
            saved.versions = by_hash(request.inputs, &spec);
            if !request.job_inputs.is_empty() {
                saved.defined.get_or_insert_with(|| saved.job.clone());
                saved.job.job_inputs = SubmitRequest::of_spec(&spec).job_inputs;
            }
            if let Some(definition) = saved.sweep.clone() {
                let listing = make_sweep(node, (job, &saved.job), &mut spec, definition)
                    .await
                    .map_err(|error| in_step(&step.name, error))?;
                match self.rounds.remove(&job) {
                    Some((trials, definition)) => {
                        spec.array = trials;
                        self.events.extend(crate::lookup::parts::inherited_marks(node, definition.sweep(job), job)?);
                        definition.write_to(&mut spec);
                    }
                    None => self.events.push(listing),
                }
                for input in round.steps.iter().flat_map(|other| &other.inputs).filter(|input| input.step == step.name)
                {
                    check_source(input, &spec, Member::Only)?;
                }
            }
            round.connect(*id, step, &mut spec);
            let needs = step.needs.iter().filter_map(|need| Some(round.job_of(need)?.to_string())).collect();
            Choices::edit(&mut spec.env, |choices| choices.needs = needs);
            crate::versions::check_inputs(node, &mut spec).await.map_err(|error| in_step(&step.name, error))?;
            spec.origin.adopt(&self.origin);
            self.jobs.push((step.clone(), spec));
        }
        check_together(node, &self.jobs).await?;
        Ok(self)
    }

    /// The events that write the documents that have changed. The one by which a pipeline is found comes last.
    fn documents(&self) -> Result<Vec<Event>, ApiError> {
        let StoredPipeline { id, pipeline, round, documents: known, .. } = &self.stored;
        let requests =
            self.requests.iter().map(|(step, saved)| (request_document(step, saved.sweep.is_some()), to_text(saved)));
        let variables =
            (self.origin != JobOrigin::default()).then(|| (VARIABLES.to_owned(), to_text(&self.origin.variables())));
        let mut events = Vec::new();
        for (name, text) in requests.chain(variables).chain(round.documents()).filter(|it| !known.contains(it)) {
            if text.len() > DOCUMENT_MAX {
                let what = name
                    .strip_prefix("request/")
                    .or(name.strip_prefix("sweep/"))
                    .map_or("the graph".to_owned(), |step| format!("step {step}"));
                let message = format!("{what} needs more than 64 KiB");
                return Err(ErrorBody::bad_input(message, "put large values into files, and use fewer needs").into());
            }
            events.push(collection(*id).put(&name, &text));
        }
        events.extend(known.is_empty().then(|| PIPELINES.put(id, pipeline)));
        Ok(events)
    }

    /// Writes everything. A task of its own does that, because a client that goes away must not interrupt it.
    async fn finish(self, node: &NodeHandle, turn: Turn) -> Result<PipelineDetails, ApiError> {
        let mut events = self.documents()?;
        let (handle, Self { stored, jobs, events: later, .. }) = (node.clone(), self);
        events.extend(later);
        let id = stored.id;
        let task = spawn::task(crate::auth::rights::as_node(async move {
            let _turn = turn;
            pending::begin(
                &handle,
                id,
                jobs.iter().filter_map(|(step, spec)| Some((step.job?, spec.clone()))).collect(),
            )
            .await?;
            handle.write_all(events).await?;
            let submitted = submit_all(&handle, &jobs).await;
            if !submitted.as_ref().is_err_and(|ApiError(error)| error.code == ErrorCode::ShuttingDown) {
                pending::end(&handle, id);
            }
            submitted.map_err(|ApiError(mut error)| {
                error.hint = format!("{}; then submit the other steps with: fnode pipeline retry {id}", error.hint);
                ApiError(error)
            })
        }));
        let warnings = task.await.map_err(|_| NodeError::Closing)??;
        Ok(PipelineDetails { warnings, ..details(node, stored).await? })
    }
}

/// All steps wait at once, so for the quotas they are like one array.
async fn check_together(node: &NodeHandle, jobs: &[(Step, GroupSpec)]) -> Result<(), ApiError> {
    let [(_, first), _, ..] = jobs else { return Ok(()) };
    let count: u64 = jobs.iter().map(|(_, spec)| spec.len()).sum();
    let array = IndexRanges::from_range(1, u32::try_from(count).unwrap_or(u32::MAX));
    crate::auth::rights::check_submission(node, &GroupSpec { array, ..first.clone() }).await
}

/// Submits the steps of each depth together. Returns the warnings.
async fn submit_all(node: &NodeHandle, jobs: &[(Step, GroupSpec)]) -> Result<Vec<String>, ApiError> {
    let (view, names) = view(node).await?;
    let mut warnings: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for level in jobs.chunk_by(|(a, _), (b, _)| a.depth == b.depth) {
        let mut submissions = Vec::new();
        for (step, spec) in level {
            submissions.push(accept(node, step.job, spec.clone(), &view, &names));
        }
        for ((step, _), response) in level.iter().zip(futures::future::join_all(submissions).await) {
            let Json(response) = response.map_err(|error| in_step(&step.name, error))?;
            warnings.entry(response.warning).or_default().push(&step.name);
        }
    }
    warnings.remove("");
    Ok(warnings.into_iter().map(|(warning, steps)| format!("{}: {warning}", steps.join(", "))).collect())
}

fn in_step(step: &str, ApiError(mut error): ApiError) -> ApiError {
    error.message = format!("step {step}: {}", error.message);
    ApiError(error)
}

/// The requested datasets and models, each with the hash of the version in `spec`.
fn by_hash(mut requests: Vec<InputRequest>, spec: &GroupSpec) -> Vec<InputRequest> {
    for (request, input) in requests.iter_mut().zip(inputs(spec)) {
        if request.reference.starts_with(api::version::hub::SCHEME) {
            // The copy may have any name.
            *request = InputRequest::of(&input, &spec.project);
        }
        if !is_mlflow_reference(&request.reference) {
            request.reference = crate::versions::lasting_reference(&input);
        }
    }
    requests
}
