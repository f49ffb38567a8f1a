//! Handlers that add, change, run and remove schedules.

use std::collections::BTreeMap;

use api::error::{ErrorBody, ErrorCode};
use api::schedule::{
    AddScheduleRequest, RunScheduleRequest, ScheduleDetails, ScheduleSettings, TickInfo, check_name, name_from,
};
use api::submit::TIMEOUT_MAX_S;
use api::{Done, TIME_MAX_MS};
use axum::Json;
use daemon::{NodeError, NodeHandle, unix_ms};
use proto::history::event::Event;
use proto::schedule::Timetable;
use proto::{GroupId, NodeId};
use rules::schedule::{HISTORIES, SCHEDULES, SCHEDULES_MAX, Schedule, TickHistory, Verdict};

use super::claims::{self, CLAIMS};
use super::pattern::from_cron;
use super::work::{self, Work};
use super::{StoredSchedule, describe};
use crate::auth::blocking::blocking;
use crate::auth::guard::Caller;
use crate::auth::rights;
use crate::documents::check_room;
use crate::error::{ApiError, ApiResult, OptionalJson, Path, ValidJson};
use crate::{preview, turns};

pub(crate) async fn add(
    node: NodeHandle,
    caller: Caller,
    ValidJson(AddScheduleRequest { name, settings }): ValidJson<AddScheduleRequest>,
) -> ApiResult<ScheduleDetails> {
    if !name.is_empty() {
        check_name(&name)?;
    }
    let mut schedule = Schedule::new(GroupId::v7(unix_ms(), rand::random()), String::new());
    let timetable = apply(&mut schedule, &settings)?;
    let Some(work) = Work::check(&node, &caller, &settings, None).await? else {
        return Err(ErrorBody::bad_input("the schedule has nothing to run", "give a job or a pipeline").into());
    };
    (schedule.user, schedule.project) = work.owner();
    // One turn for all names, because a name that is made here depends on the others.
    let editing = turns::take(&node, SCHEDULES.name()).await?;
    let handle = node.clone();
    let taken = blocking(move || SCHEDULES.entries(&handle)).await?.into_iter().collect();
    let name = free_name(&taken, name, work.name().unwrap_or(&schedule.project))?;
    rights::note_target(&name);
    let stored = StoredSchedule { name, schedule, timetable, history: TickHistory::default() };
    save(&node, &stored, Some(&work), Vec::new()).await?;
    drop(editing);
    let warning = work.keep(&node, &stored.name).await?;
    describe::details(&node, stored, warning).await.map(Json)
}

/// Checks that one more schedule with this name can exist. Without a name, it makes one from `default`.
fn free_name(taken: &BTreeMap<String, Option<Schedule>>, name: String, default: &str) -> Result<String, ApiError> {
    if let Some(old) = taken.get(&name) {
        let is_own = |old: &Schedule| rights::may_name(&old.user) && rights::visible().allows(&old.project);
        let hint = if old.as_ref().is_some_and(is_own) {
            format!("choose another --name, or change it with: fnode schedule edit {name}")
        } else {
            "all users and projects share the names of schedules, so choose another --name".to_owned()
        };
        return Err(conflict(format!("schedule {name} already exists"), &hint));
    }
    check_room(taken.len(), SCHEDULES_MAX, "schedule")?;
    let first = if name.is_empty() { name_from(default) } else { name };
    let numbered = (2..=SCHEDULES_MAX + 1).map(|number| format!("{first}-{number}"));
    Ok(std::iter::once(first.clone()).chain(numbered).find(|name| !taken.contains_key(name)).unwrap_or_default())
}

pub(crate) async fn change(
    node: NodeHandle,
    caller: Caller,
    Path(name): Path<String>,
    ValidJson(mut settings): ValidJson<ScheduleSettings>,
) -> ApiResult<ScheduleDetails> {
    let before = own(&node, &name).await?;
    let old_work = Work::read(&node, &before.schedule).await?;
    if let Some(changes) = settings.job_changes.take() {
        old_work.iter().for_each(|work| work.fill(&mut settings));
        let no_job =
            || conflict(format!("schedule {name} runs no single job now"), "change it with fnode schedule edit");
        settings.job = Some(changes.applied_to(settings.job.as_ref().ok_or_else(no_job)?)?);
    }
    let only_pauses = settings == ScheduleSettings { paused: Some(true), ..ScheduleSettings::default() };
    // Whoever resumes a schedule of a removed node or an ended token answers for its work from now on. So does a caller
    // with fewer rights than the work who does more than to pause it.
    let mut owner = before.schedule.user.as_str();
    if let Some(work) = &old_work {
        let is_orphan = work.is_from_removed(&node)? || work.has_lost_token(&node)?;
        if settings.paused == Some(false) && is_orphan {
            owner = "";
        }
        if owner.is_empty() || (!only_pauses && work.exceeds_caller(&node)) {
            work.hand_over(&mut settings);
        }
    }
    let work = Work::check(&node, &caller, &settings, Some(owner)).await?;
    let work = work.map(|work| work.after(old_work.as_ref())).transpose()?;
    let editing = turns::take(&node, SCHEDULES.name()).await?;
    let (old, handle) = (StoredSchedule::find(&node, &name).await?, node.clone());
    if old.schedule.id != before.schedule.id {
        return Err(conflict(format!("schedule {name} was removed meanwhile"), "try again"));
    }
    let unchanged = old.clone();
    let (mut stored, rows) = blocking(move || changed(&handle, old, &settings)).await?;
    if let Some(work) = &work {
        (stored.schedule.user, stored.schedule.project) = work.owner();
    }
    note_effects(&unchanged, &stored);
    work.iter().zip(&old_work).for_each(|(work, old)| work.note_effects(old));
    preview::end()?;
    save(&node, &stored, work.as_ref(), rows).await?;
    drop(editing);
    let warning = match work {
        Some(work) => work.keep(&node, &name).await?,
        None => String::new(),
    };
    describe::details(&node, stored, warning).await.map(Json)
}

fn note_effects(old: &StoredSchedule, new: &StoredSchedule) {
    let next =
        |it: &StoredSchedule| it.schedule.ticks_after(&it.timetable, unix_ms()).next().filter(|_| !it.schedule.paused);
    let times = |it: &StoredSchedule| (it.schedule.pattern.clone(), it.schedule.timezone.clone(), it.schedule.paused);
    if times(old) != times(new) || next(old) != next(new) {
        preview::effect(next(new).map_or("it starts no further run".to_owned(), |tick| {
            format!("its next run is at {}", new.timetable.local(tick))
        }));
    }
    if old.schedule.user != new.schedule.user {
        preview::effect(format!("it passes from {} to {}", old.schedule.user, new.schedule.user));
    }
}

/// The changed schedule, and the events that list the ticks of a pause. Blocks.
fn changed(
    node: &NodeHandle,
    old: StoredSchedule,
    settings: &ScheduleSettings,
) -> Result<(StoredSchedule, Vec<Event>), ApiError> {
    let mut new = old.clone();
    new.timetable = apply(&mut new.schedule, settings)?;
    if !old.schedule.paused || new.schedule.since_unix_ms == old.schedule.since_unix_ms {
        return Ok((new, Vec::new()));
    }
    let rows = old.schedule.gap(&old.timetable, &old.history, new.schedule.since_unix_ms, &Verdict::Paused);
    let events = new.record(rows, &old.runs(node, &[])?);
    Ok((new, events))
}

fn apply(schedule: &mut Schedule, settings: &ScheduleSettings) -> Result<Timetable, ApiError> {
    if [settings.catch_up_s, settings.jitter_s].into_iter().flatten().any(|seconds| seconds > TIMEOUT_MAX_S) {
        return Err(ErrorBody::bad_input("a duration is longer than 365 days", "give a shorter one").into());
    }
    if [settings.start_unix_ms, settings.end_unix_ms].into_iter().flatten().any(|time| time > TIME_MAX_MS) {
        return Err(ErrorBody::bad_input("a time is after the year 9999", "give milliseconds since 1970").into());
    }
    let times = |one: &Schedule| (one.pattern.clone(), one.timezone.clone(), one.start_unix_ms, one.end_unix_ms);
    let (before, was_paused) = (times(schedule), schedule.paused);
    if let Some(pattern) = &settings.pattern {
        schedule.pattern = from_cron(pattern);
    }
    let timetable = Timetable::new(&schedule.pattern, settings.timezone.as_ref().unwrap_or(&schedule.timezone))?;
    timetable.zone().clone_into(&mut schedule.timezone);
    let limit = |new: Option<u64>, old: Option<u64>| new.or(old).filter(|&time| time > 0);
    schedule.start_unix_ms = limit(settings.start_unix_ms, schedule.start_unix_ms);
    schedule.end_unix_ms = limit(settings.end_unix_ms, schedule.end_unix_ms);
    schedule.overlap = settings.overlap.map_or(schedule.overlap, Into::into);
    schedule.catch_up_s = settings.catch_up_s.unwrap_or(schedule.catch_up_s);
    schedule.jitter_s = settings.jitter_s.unwrap_or(schedule.jitter_s);
    schedule.paused = settings.paused.unwrap_or(was_paused);
    let has_new_times = times(schedule) != before;
    if has_new_times || (was_paused && !schedule.paused) {
        schedule.since_unix_ms = unix_ms();
    }
    if has_new_times && schedule.ticks_after(&timetable, 0).next().is_none() {
        let message = format!("the pattern {:?} would never start a run", schedule.pattern);
        return Err(ErrorBody::bad_input(message, "check its days and months, and the start and the end").into());
    }
    Ok(timetable)
}

/// Writes a schedule after `events`, and after its work if that is new.
async fn save(
    node: &NodeHandle,
    stored: &StoredSchedule,
    work: Option<&Work>,
    mut events: Vec<Event>,
) -> Result<(), ApiError> {
    if work.is_some() {
        events.extend(work::events(node, stored, work).await?);
    }
    events.push(SCHEDULES.put(&stored.name, &stored.schedule));
    events.push(CLAIMS.of(&stored.name).put(stored.schedule.id, &stored.schedule));
    events.extend(claims::dismiss(node, stored)?);
    Ok(node.write_all(events).await?)
}

pub(crate) async fn run(
    node: NodeHandle,
    caller: Caller,
    Path(name): Path<String>,
    OptionalJson(request): OptionalJson<RunScheduleRequest>,
) -> ApiResult<TickInfo> {
    // The next request must see this run.
    let _running = turns::here("manual runs").await;
    let (stored, handle) = (own(&node, &name).await?, node.clone());
    let (runs, mut stored) = blocking(move || Ok::<_, NodeError>((stored.runs(&handle, &[])?, stored))).await?;
    let tick = request.tick.map(|text| past_tick(&stored, &text)).transpose()?;
    let start =
        stored.schedule.start_manually(&stored.history, unix_ms(), tick, |run| runs.state(run)).map_err(|verdict| {
            let message = format!("schedule {name} starts no run now: {}", describe::reason(&stored, &verdict));
            conflict(message, &format!("wait, or stop a run; see fnode schedule show {name}"))
        })?;
    work::start_for(&node, &caller, &stored, &start, request.shell).await?;
    node.write_all(stored.record([start.row.clone()], &runs)).await?;
    blocking(move || describe::tick(&node, &stored, &start.row)).await.map(Json)
}

/// A tick of the present pattern, or one that the history lists.
fn past_tick(StoredSchedule { timetable, history, .. }: &StoredSchedule, text: &str) -> Result<u64, ApiError> {
    let span =
        api::text::moment::WallClock::new(timetable.zone())?.span(text, unix_ms(), api::text::moment::Tense::Past);
    let span = span.map_err(|why| ErrorBody::bad_input(format!("{text:?}: {why}"), "give the time of a tick"))?;
    let listed =
        Vec::from_iter(history.rows().into_iter().map(|row| row.unix_ms).filter(|tick| span.range.contains(tick)));
    let of_history = |error| if let [tick] = listed[..] { Ok(tick) } else { Err(error) };
    Ok(timetable.find_tick(text, span.range, unix_ms()).or_else(of_history)?)
}

pub(crate) async fn remove(node: NodeHandle, Path(name): Path<String>) -> ApiResult<Done> {
    let _editing = turns::take(&node, SCHEDULES.name()).await?;
    let stored = own(&node, &name).await?;
    preview::effect("it starts no further run; its jobs stay, and those that run continue".to_owned());
    preview::end()?;
    let mut events = vec![SCHEDULES.delete(&name), CLAIMS.of(&name).delete(stored.schedule.id)];
    events.extend(claims::dismiss(&node, &stored)?);
    events.extend(work::events(&node, &stored, None).await?);
    events.extend(HISTORIES.of(stored.schedule.id).clear(&node)?);
    node.write_all(events).await?;
    let done = format!("schedule {name} was removed; its jobs stay, and those that run continue");
    Ok(Json(Done { action: "remove".to_owned(), done, ..Done::default() }))
}

/// Pauses the schedules whose work comes from the node `removed`, and returns their names. A preview only names them.
pub(crate) async fn pause_from(node: &NodeHandle, removed: NodeId) -> Result<Vec<String>, ApiError> {
    let (_editing, handle, mut paused) = (turns::here(SCHEDULES.name()).await, node.clone(), Vec::new());
    for (name, schedule) in blocking(move || SCHEDULES.all(&handle)).await? {
        if !schedule.paused && Work::read(node, &schedule).await?.is_some_and(|work| work.is_from(removed)) {
            if !preview::is_asked() {
                node.write(SCHEDULES.put(&name, &Schedule { paused: true, ..schedule })).await?;
            }
            paused.push(name);
        }
    }
    Ok(paused)
}

/// The newest state of a schedule that the caller may change.
async fn own(node: &NodeHandle, name: &str) -> Result<StoredSchedule, ApiError> {
    node.membership().check_member()?;
    node.replication().catch_up().await?;
    let stored = StoredSchedule::find(node, name).await?;
    rights::require_owner(&format!("schedule {name}"), &stored.schedule.user, &stored.schedule.project)?;
    Ok(stored)
}

fn conflict(message: String, hint: &str) -> ApiError {
    ErrorBody::new(ErrorCode::Conflict, message, hint).into()
}
