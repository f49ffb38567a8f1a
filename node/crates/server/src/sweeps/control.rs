//! Handlers that start, pause, resume, stop, extend and edit sweeps.

use std::time::{Duration, Instant};

use axum::Json;
use axum::http::Method;
use proto::cluster::edits::JobEdit;
use proto::history::event::Event;
use proto::model::job::{ARRAY_MAX, Dependency, IndexRanges, Trigger};
use proto::sweep::{Continuation, Definition, ROUNDS_MAX, Scheduler, Search, round_group};
use proto::{GroupId, GroupSpec, JobId};

use super::describe::Described;
use super::rounds::{Round, SWEEP_DOCUMENTS, Sweep};
use crate::auth::blocking::blocking;
use crate::auth::guard::Caller;
use crate::auth::rights;
use crate::done::{To, done};
use crate::error::{ApiError, ApiResult, OptionalJson, Path, ValidJson};
use crate::lookup::view;
use crate::repeats;
use crate::route::{Right, Route};
use crate::state::RouterState;
use crate::submission::{self, accept, change, check_secrets, checked_spec};
use api::Done;
use api::error::{ErrorBody, ErrorCode};
use api::levers::SweepChange;
use api::options::Options;
use api::options::entrances::{SWEEP, SWEEP_ROUND};
use api::submit::{RerunRequest, SubmitResponse};
use api::sweep::{ExtendRequest, ResumeRequest, SweepRequest, TrialStatus};
use api::sweep_definition::{self, ParsedDefinition};
use daemon::{NodeHandle, unix_ms};

/// Maximum time to wait for a round that another request adds, and the interval for checking this.
const OTHER_ROUND_TIMEOUT: Duration = Duration::from_secs(5);
const OTHER_ROUND_CHECK_EVERY: Duration = Duration::from_millis(20);

pub(crate) async fn start(
    node: NodeHandle,
    caller: Caller,
    ValidJson(SweepRequest { job, definition }): ValidJson<SweepRequest>,
) -> ApiResult<SubmitResponse> {
    if let Some(response) = submission::repeated::submitted(&node, &job.id).await? {
        return Ok(axum::Json(response));
    }
    let (view, names) = view(&node).await?;
    let (group, mut spec) = checked_spec(&node, &caller, &job, &view, &names).await?;
    let group = group.or(repeats::request_id()).unwrap_or_else(|| GroupId::v7(unix_ms(), rand::random()));
    node.write_all(vec![make_sweep(&node, (group, &job), &mut spec, definition).await?]).await?;
    accept(&node, Some(group), spec, &view, &names).await
}

/// Makes `spec` the first round of a sweep. Returns the event that lists the sweep. The list ignores an id without a
/// submission, so a failure after that event does no harm.
pub(crate) async fn make_sweep(
    node: &NodeHandle,
    (group, job): (GroupId, &api::submit::SubmitRequest),
    spec: &mut GroupSpec,
    definition: serde_json::Value,
) -> Result<Event, ApiError> {
    SWEEP.check_request(job, "")?;
    let parsed = blocking(move || sweep_definition::parse(&definition).map_err(ErrorBody::from)).await?;
    let ParsedDefinition { mut definition, trials, warm_start, .. } = parsed;
    for name in &warm_start {
        definition.warm_start.push(Sweep::find(node, name).await?.id);
    }
    spec.array = IndexRanges::from_range(0, trials.saturating_sub(1));
    spec.requirement.flags.has_exact_values = true;
    definition.write_to(spec);
    Ok(SWEEP_DOCUMENTS.put(group, &spec.project))
}

/// The id, the trials and the definition of the round that would repeat the stopped and failed trials of a sweep.
pub(crate) async fn repetition(
    shared: RouterState,
    id: GroupId,
) -> Result<Option<(GroupId, IndexRanges, Definition)>, ApiError> {
    let sweep = Sweep::find(&shared.api.node, &id.to_string()).await?;
    let numbers = to_repeat(shared, &sweep, true).await?;
    let round = u32::try_from(sweep.rounds.len()).unwrap_or(u32::MAX);
    // Later rounds run the code of this one, so another user gets a new sweep.
    let may_add = round < ROUNDS_MAX && !numbers.is_empty() && rights::may_name(&sweep.first().spec.user);
    let definition =
        Definition { continues: Some(Continuation { sweep: sweep.id, round }), ..with_all_pinned(&sweep, &numbers) };
    Ok(may_add.then(|| (round_group(sweep.id, round), numbers, definition)))
}

pub(crate) async fn pause(node: NodeHandle, Path(id): Path<String>) -> ApiResult<Done> {
    let sweep = running(&node, &id).await?;
    node.write_all(set_paused(&sweep, true)).await?;
    Ok(changed("pause", &sweep, "is paused; running trials continue, and no further trial starts"))
}

pub(crate) fn edit_route() -> Route {
    let summary = "Change how many trials of a sweep run at the same time";
    Route::new(Method::PATCH, "/sweeps/{id}", Right::JobUser, summary, edit).takes::<SweepChange>().gives::<Done>()
}

async fn edit(
    node: NodeHandle,
    Path(id): Path<String>,
    ValidJson(SweepChange { max_concurrent }): ValidJson<SweepChange>,
) -> ApiResult<Done> {
    let sweep = running(&node, &id).await?;
    // New rounds get the definition of the first one.
    let rounds = sweep.rounds.iter().filter(|round| round.id == sweep.id || !round.group.is_finished());
    let change = JobEdit::ArrayLimit(max_concurrent);
    node.write_all(rounds.flat_map(|round| change.events(JobId::only(round.id))).collect()).await?;
    let running: u32 = sweep.unfinished().map(|round| round.group.tally.running).sum();
    let how = match max_concurrent {
        0 => "runs any number of trials at a time".to_owned(),
        max if max < running => format!("runs at most {} at a time; the {running} that run go on", trials(max.into())),
        max => format!("runs at most {} at a time", trials(max.into())),
    };
    let done = changed("edit", &sweep, &how);
    rights::note_lever(&done.done);
    Ok(done)
}

pub(crate) async fn stop(node: NodeHandle, Path(id): Path<String>) -> ApiResult<Done> {
    let sweep = running(&node, &id).await?;
    // A later round would start as soon as the one before it has ended, so it is stopped first.
    let mut stops: Vec<Event> =
        sweep.unfinished().map(|round| Event::StopRequested { job: JobId::only(round.id) }).collect();
    stops.reverse();
    node.write_all(stops).await?;
    Ok(changed("stop", &sweep, "will be stopped"))
}

pub(crate) async fn resume(
    shared: RouterState,
    caller: Caller,
    Path(id): Path<String>,
    OptionalJson(request): OptionalJson<ResumeRequest>,
) -> ApiResult<Done> {
    let node = shared.api.node.clone();
    let sweep = Sweep::find(&node, &id).await?;
    let is_paused = sweep.unfinished().any(|round| round.record.is_paused() && round.group.stop.is_none());
    let numbers = to_repeat(shared, &sweep, request.failed).await?;
    if numbers.is_empty()
        && (!is_paused || !request.bundle.is_empty() || api::options::Options::is_change(&request.options))
    {
        let what = if request.failed { "stopped or failed" } else { "stopped" };
        let hint = match request.failed {
            _ if is_paused => "waiting trials cannot be changed, so resume it as it is, or first use: fnode sweep stop",
            true => "add trials with: fnode sweep extend",
            false => "repeat failed trials with --failed",
        };
        return Err(conflict(format!("sweep {} has no {what} trials to run again", sweep.label()), hint));
    }
    let mut from = "the beginning";
    if !numbers.is_empty() {
        let ResumeRequest { bundle, environment, checkout, options, .. } = request;
        let changes = RerunRequest { bundle: Some(bundle), environment, checkout, options, ..RerunRequest::default() };
        let mut spec = next_spec(&node, &sweep, numbers.clone(), changes).await?;
        let earlier = sweep.rounds.iter().rev().map(|round| round.id).filter(|_| !request.restart).collect();
        submission::earlier::continue_from(&node, &mut spec, earlier).await?;
        if spec.options.continues.is_some() {
            from = "saved checkpoints";
        }
        add_round(&node, &caller, &sweep, spec, with_all_pinned(&sweep, &numbers)).await?;
    }
    node.write_all(set_paused(&sweep, false)).await?;
    Ok(match numbers.len() {
        0 => changed("resume", &sweep, "continues"),
        count => changed("resume", &sweep, &format!("runs {} again, from {from}", trials(count))),
    })
}

/// The trials that `resume` runs again. Trials that users have stopped one by one are left alone until the sweep ends.
async fn to_repeat(shared: RouterState, sweep: &Sweep, failed: bool) -> Result<IndexRanges, ApiError> {
    if sweep.unfinished().any(|round| round.group.stop.is_some()) {
        return Err(conflict(format!("sweep {} is still being stopped", sweep.label()), "try again when it has ended"));
    }
    let (sweep, has_ended) = (sweep.clone(), sweep.unfinished().next().is_none());
    blocking(move || {
        let names = crate::describe::Names::default();
        let described = Described::read(&shared, &sweep, &names)?;
        let is_wanted =
            |status| (has_ended && status == TrialStatus::Stopped) || (failed && status == TrialStatus::Failed);
        let wanted = described.recorded().filter(|(_, trial)| is_wanted(trial.status()));
        Ok::<_, ApiError>(IndexRanges::from_indices(wanted.map(|(number, _)| number)))
    })
    .await
}

/// The definition for repeating `numbers`. It keeps the parameters that any round has pinned for them.
fn with_all_pinned(sweep: &Sweep, numbers: &IndexRanges) -> Definition {
    let pinned = |number| sweep.rounds.iter().rev().find_map(|round| round.definition.pinned.get(&number));
    let pinned: Vec<_> = numbers.iter().filter_map(|number| Some((number, pinned(number)?.clone()))).collect();
    let mut definition = sweep.first().definition.clone();
    definition.pinned = pinned.into_iter().collect();
    // The user wants these trials although the target was reached.
    if sweep.last().record.end == Some(proto::sweep::EndReason::TargetReached) {
        definition.objective.iter_mut().for_each(|objective| objective.target = None);
    }
    definition
}

pub(crate) async fn extend(
    node: NodeHandle,
    caller: Caller,
    Path(id): Path<String>,
    ValidJson(request): ValidJson<ExtendRequest>,
) -> ApiResult<Done> {
    let sweep = Sweep::find(&node, &id).await?;
    let (first, mut definition) = (sweep.len(), sweep.first().definition.clone());
    match request.first {
        Some(expected) if expected < first => return Ok(changed("extend", &sweep, "already has these trials")),
        Some(expected) if expected > first => {
            return Err(conflict(
                format!("sweep {} has only {}", sweep.label(), trials(first.into())),
                "try again in a moment",
            ));
        }
        None if repeats::is_repeated() => return Err(repeats::unknown_outcome()),
        _ => {}
    }
    let count = added_count(&definition, &request, first)?;
    let pin = |(number, params)| Ok((number, sweep_definition::check_pinned(&definition.space, params)?));
    let pinned: Result<_, sweep_definition::DefinitionError> = (first..).zip(&request.params).map(pin).collect();
    definition.pinned = pinned.map_err(ErrorBody::from)?;
    let array = IndexRanges::from_range(first, first + count - 1);
    let changes = RerunRequest { options: request.options, ..RerunRequest::default() };
    let spec = next_spec(&node, &sweep, array, changes).await?;
    add_round(&node, &caller, &sweep, spec, definition).await?;
    Ok(changed("extend", &sweep, &format!("has {} more, {} in all", trials(count.into()), first + count)))
}

/// Number of trials that `request` adds to a sweep with `present` trials.
fn added_count(definition: &Definition, request: &ExtendRequest, present: u32) -> Result<u32, ErrorBody> {
    let pinned = request.params.len() as u64;
    let count = request.trials.map_or(pinned, u64::from);
    let total = u64::from(present) + count;
    if total > ARRAY_MAX {
        let message = format!("the sweep would have {total} trials, but the limit is {ARRAY_MAX}");
        return Err(ErrorBody::bad_input(message, "start another sweep, with this one as its warm_start"));
    }
    if count == 0 || count < pinned {
        let hint = format!("add at least {}", trials(pinned.max(1)));
        return Err(ErrorBody::bad_input(format!("cannot add {}", trials(count)), hint));
    }
    if matches!(definition.scheduler, Some(Scheduler::Population { .. })) {
        return Err(ErrorBody::bad_input("a population cannot grow", "start another sweep with more trials"));
    }
    if definition.space.parameters.is_empty() && count > pinned {
        let message = "the sweep is a list of trials, so it cannot choose parameters for more";
        return Err(ErrorBody::bad_input(message, "start another sweep with more trials"));
    }
    match &definition.search {
        Search::Grid { points } if count > pinned && total > points.len() => {
            let left = points.len().saturating_sub(present.into());
            let message = format!("the grid has {left} combinations left, so it cannot get {} more", trials(count));
            Err(ErrorBody::bad_input(message, "start another sweep with more values"))
        }
        _ => Ok(u32::try_from(count).unwrap_or(u32::MAX)),
    }
}

/// The trials `array`, like those of the last round except for the changes.
async fn next_spec(
    node: &NodeHandle,
    sweep: &Sweep,
    array: IndexRanges,
    changes: RerunRequest,
) -> Result<GroupSpec, ApiError> {
    Options::parse(&SWEEP_ROUND, &changes.options)?;
    let mut spec = GroupSpec { array: IndexRanges::default(), ..GroupSpec::clone(&sweep.last().spec) };
    change(node, &mut spec, changes).await?;
    Ok(GroupSpec { array, ..spec })
}

/// Submits the next round. It starts when the last one has ended.
async fn add_round(
    node: &NodeHandle,
    caller: &Caller,
    sweep: &Sweep,
    mut spec: GroupSpec,
    mut definition: Definition,
) -> Result<(), ApiError> {
    node.membership().check_member()?;
    let round = u32::try_from(sweep.rounds.len()).unwrap_or(u32::MAX);
    if round >= ROUNDS_MAX {
        let message = format!("sweep {} was extended or resumed {ROUNDS_MAX} times", sweep.label());
        return Err(conflict(message, "start another sweep, with this one as its warm_start"));
    }
    definition.continues = Some(Continuation { sweep: sweep.id, round });
    definition.write_to(&mut spec);
    let last = sweep.unfinished().last();
    spec.after.extend(last.map(|last| Dependency { on: JobId::only(last.id), trigger: Trigger::AllDone }));
    crate::versions::check_inputs(node, &mut spec).await?;
    // Later rounds run the code of this one, so it must not come from another user.
    submission::work::require_user(&format!("sweep {}", sweep.label()), &spec.user)?;
    submission::work::adopt(node, caller, &mut spec).await?;
    rights::check_submission(node, &spec).await?;
    check_secrets(node, caller, &spec).await?;
    submission::shells::settle(node, &mut spec).await?;
    submission::run_time::apply(node, None, &mut spec)?;
    let group = round_group(sweep.id, round);
    if !reserve(node, group).await? {
        return Err(conflict(
            format!("somebody else has just changed sweep {}", sweep.label()),
            "look at it, and try again",
        ));
    }
    node.submit(Some(group), spec).await?;
    Ok(node.write_all(crate::lookup::parts::inherited_marks(node, sweep.id, group)?).await?)
}

/// Whether this request may submit the round `group`. Of several requests at the same time, only one may.
async fn reserve(node: &NodeHandle, group: GroupId) -> Result<bool, ApiError> {
    let is_first = node.next_number(&format!("round {group}"), 1).await? == 1;
    // If the round of the first request does not arrive, that request has failed.
    let deadline = Instant::now() + if is_first { Duration::ZERO } else { OTHER_ROUND_TIMEOUT };
    while Round::read(node, group)?.is_none() {
        if Instant::now() >= deadline {
            return Ok(true);
        }
        tokio::time::sleep(OTHER_ROUND_CHECK_EVERY).await;
    }
    Ok(false)
}

async fn running(node: &NodeHandle, id: &str) -> Result<Sweep, ApiError> {
    let sweep = Sweep::find(node, id).await?;
    if sweep.unfinished().next().is_none() {
        return Err(conflict(
            format!("sweep {} has already ended", sweep.label()),
            &format!("see fnode sweep show {}", sweep.id),
        ));
    }
    Ok(sweep)
}

fn set_paused(sweep: &Sweep, paused: bool) -> Vec<Event> {
    sweep.unfinished().map(|round| Event::SweepPaused { group: round.id, paused }).collect()
}

fn changed(action: &str, sweep: &Sweep, how: &str) -> Json<Done> {
    done(action, To::Job(JobId::only(sweep.id)), format!("sweep {} {how}", sweep.label()))
}

fn conflict(message: String, hint: &str) -> ApiError {
    ErrorBody::new(ErrorCode::Conflict, message, hint).into()
}

fn trials(count: u64) -> String {
    if count == 1 { "1 trial".to_owned() } else { format!("{count} trials") }
}
