//! Handlers that show schedules and explain patterns.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use api::error::ErrorBody;
use api::schedule::{
    PreviewQuery, ScheduleDetails, ScheduleInfo, SchedulePreview, ScheduleQuery, ScheduleSettings, ScheduleState,
    Schedules, TickInfo, TickTime,
};
use axum::Json;
use daemon::{NodeError, NodeHandle, unix_ms};
use proto::GroupId;
use proto::schedule::Timetable;
use rules::schedule::{Row, RunState, SCHEDULES, Schedule, TickHistory, UNFINISHED_MAX, Verdict, firing_order};
use rules::service::Nodes;

use super::StoredSchedule;
use super::pattern::from_cron;
use super::work::{self, Work};
use crate::auth::blocking::blocking;
use crate::auth::rights;
use crate::error::{ApiError, ApiResult, Path, ValidQuery};
use crate::lookup::view;
use crate::versions::labels::LabelForm;

/// Number of future ticks in the description of a schedule.
const NEXT: usize = 3;
const FUTURE_MAX_MS: u64 = 600_000;
/// Maximum number of schedules whose [`Times`] are remembered.
const REMEMBERED_MAX: usize = 2_000;
const PREVIEW_DEFAULT: usize = 5;
const PREVIEW_MAX: usize = 100;

pub(crate) async fn list(node: NodeHandle, ValidQuery(query): ValidQuery<ScheduleQuery>) -> ApiResult<Schedules> {
    let visible = rights::visible();
    let read = move || {
        let mut schedules = Vec::new();
        for (name, schedule) in SCHEDULES.all(&node)?.into_iter().filter(|(name, _)| *name > query.after) {
            if query.limit > 0 && schedules.len() == query.limit {
                break;
            }
            if visible.lists([&query.project, &query.user], &schedule.project, &schedule.user)
                && let Some(stored) = StoredSchedule::read(&node, &name)?
            {
                schedules.push(info(&node, &stored, Work::load(&node, &schedule)?.as_ref())?);
            }
        }
        Ok::<_, NodeError>(Schedules { schedules })
    };
    blocking(read).await.map(Json)
}

pub(crate) async fn show(node: NodeHandle, Path(name): Path<String>) -> ApiResult<ScheduleDetails> {
    details(&node, StoredSchedule::find(&node, &name).await?, String::new()).await.map(Json)
}

pub(crate) async fn preview(ValidQuery(query): ValidQuery<PreviewQuery>) -> ApiResult<SchedulePreview> {
    let zone = if query.timezone.is_empty() { "UTC" } else { &query.timezone };
    let timetable = Timetable::new(&from_cron(&query.pattern), zone)?;
    let after = if query.after_unix_ms == 0 { unix_ms() } else { query.after_unix_ms };
    let count = if query.count == 0 { PREVIEW_DEFAULT } else { query.count.min(PREVIEW_MAX) };
    let compute = move || {
        let next: Vec<TickTime> = timetable.after(after).take(count).map(|tick| time(&timetable, tick)).collect();
        if next.is_empty() {
            let message = format!("the pattern {:?} would never start a run", query.pattern);
            return Err(ErrorBody::bad_input(message, "check its days and months"));
        }
        Ok(SchedulePreview { words: timetable.words(), timezone: timetable.zone().to_owned(), next })
    };
    blocking(compute).await.map(Json)
}

pub(super) async fn details(
    node: &NodeHandle,
    stored: StoredSchedule,
    warning: String,
) -> Result<ScheduleDetails, ApiError> {
    let (view, names) = view(node).await?;
    let order = firing_order(stored.schedule.id, Nodes { me: view.me, all: &view.nodes });
    let (first, node) = (names.name(order.first().copied().unwrap_or(view.me)), node.clone());
    let read = move || {
        let (work, mut settings) = (Work::load(&node, &stored.schedule)?, ScheduleSettings::default());
        let schedule = info(&node, &stored, work.as_ref())?;
        let files_unix_ms = work.as_ref().and_then(|work| work.files_unix_ms);
        let has_lost_token = work.as_ref().map_or(Ok(false), |work| work.has_lost_token(&node))?;
        work.into_iter().for_each(|work| work.fill(&mut settings));
        let history = shown(&stored.history).map(|row| tick(&node, &stored, row));
        let history = history.collect::<Result<_, _>>()?;
        let ScheduleSettings { mut job, mut pipeline, .. } = settings;
        let steps = pipeline.iter_mut().flat_map(|pipeline| &mut pipeline.definition.steps).map(|step| &mut step.job);
        for job in job.iter_mut().chain(steps) {
            LabelForm::Shown.apply(&node, &stored.schedule.project, job)?;
            rights::foreign::shorten_references(job);
        }
        Ok::<_, ApiError>(ScheduleDetails {
            schedule,
            job,
            pipeline,
            files_unix_ms,
            node: first,
            history,
            has_lost_token,
            warning,
        })
    };
    blocking(read).await
}

/// The rows of the history, without those that a node with a wrong clock has written for the future.
fn shown(history: &TickHistory) -> impl Iterator<Item = &Row> {
    let latest = unix_ms() + FUTURE_MAX_MS;
    history.rows().into_iter().filter(move |row| row.unix_ms <= latest)
}

/// The parts of a description that are slow to compute. They hold from `unix_ms` until the next tick.
#[derive(Clone)]
struct Times {
    schedule: Schedule,
    unix_ms: u64,
    words: String,
    next: Vec<TickTime>,
}

fn times(schedule: &Schedule, timetable: &Timetable) -> Times {
    static KNOWN: Mutex<BTreeMap<GroupId, Times>> = Mutex::new(BTreeMap::new());
    let (now, lock) = (unix_ms(), || KNOWN.lock().unwrap_or_else(PoisonError::into_inner));
    let known = lock().get(&schedule.id).filter(|known| known.schedule == *schedule).cloned();
    let words = match known {
        Some(known) if known.unix_ms <= now && known.next.first().is_none_or(|tick| now < tick.unix_ms) => {
            return known;
        }
        Some(known) => known.words,
        None => timetable.words(),
    };
    let next = schedule.ticks_after(timetable, now).take(if schedule.paused { 0 } else { NEXT });
    let next = next.map(|tick| time(timetable, tick)).collect();
    let (times, mut all) = (Times { schedule: schedule.clone(), unix_ms: now, words, next }, lock());
    if all.len() >= REMEMBERED_MAX {
        all.clear();
    }
    all.insert(schedule.id, times.clone());
    times
}

/// Blocks.
fn info(node: &NodeHandle, stored: &StoredSchedule, work: Option<&Work>) -> Result<ScheduleInfo, NodeError> {
    let StoredSchedule { name, schedule, timetable, history } = stored;
    let Times { words, next, .. } = times(schedule, timetable);
    let has_lost_token = work.map_or(Ok(false), |work| work.has_lost_token(node))?;
    Ok(ScheduleInfo {
        name: name.clone(),
        conflict: super::claims::conflict(node, stored)?,
        project: schedule.project.clone(),
        user: schedule.user.clone(),
        state: match (schedule.paused, next.is_empty()) {
            (true, _) => ScheduleState::Paused,
            (false, true) => ScheduleState::Ended,
            (false, false) => ScheduleState::Active,
        },
        pattern: schedule.pattern.clone(),
        timezone: schedule.timezone.clone(),
        words,
        // It would skip these ticks.
        next: if has_lost_token { Vec::new() } else { next },
        overlap: schedule.overlap.into(),
        catch_up_s: schedule.catch_up_s,
        jitter_s: schedule.jitter_s,
        start_unix_ms: schedule.start_unix_ms,
        end_unix_ms: schedule.end_unix_ms,
        created_unix_ms: schedule.id.unix_ms(),
        command: work.map(Work::command).unwrap_or_default(),
        last: shown(history).next().map(|row| tick(node, stored, row)).transpose()?,
    })
}

/// Blocks.
pub(super) fn tick(node: &NodeHandle, stored: &StoredSchedule, row: &Row) -> Result<TickInfo, NodeError> {
    let id = stored.schedule.run_id(row);
    // The other side of a partition may have started a tick that this side has skipped.
    let has_run = row.is_started() || (row.several.is_none() && work::state(node, id)? != RunState::Absent);
    let (is_pipeline, state) = work::status(node, id)?;
    let for_tick = row.for_tick.map(|tick| time(&stored.timetable, tick));
    let purpose = for_tick.as_ref().map(|tick| format!(" for {}", tick.local)).unwrap_or_default();
    Ok(TickInfo {
        for_tick,
        tick: time(&stored.timetable, row.unix_ms),
        job: (has_run && !is_pipeline).then(|| id.to_string()),
        pipeline: (has_run && is_pipeline).then(|| id.to_string()),
        state: state.filter(|_| has_run),
        reason: if has_run && row.cut_off.is_some() && row.verdict == Verdict::Started {
            "started without a majority of the nodes".to_owned()
        } else if has_run == row.is_started() {
            reason(stored, &row.verdict) + purpose.as_str()
        } else {
            String::new()
        },
        count: row.several.map_or(1, |(_, count)| count),
        first: row.several.map(|(first, _)| time(&stored.timetable, first)),
    })
}

pub(super) fn reason(stored: &StoredSchedule, verdict: &Verdict) -> String {
    match verdict {
        Verdict::Started => String::new(),
        Verdict::CaughtUp(late_s) => {
            format!("caught up {} late", humantime::format_duration(Duration::from_secs(late_s / 60 * 60)))
        }
        Verdict::Replaced => "replaced an earlier run".to_owned(),
        Verdict::Manual => "started by hand".to_owned(),
        Verdict::Missed => "no node could start it before the next tick".to_owned(),
        Verdict::TooLate => "no node could start it within the time for catching up".to_owned(),
        Verdict::Overlap(tick) => format!("the run of {} has not ended", stored.timetable.local(*tick)),
        Verdict::TooMany => format!("{UNFINISHED_MAX} earlier runs have not ended"),
        Verdict::Paused => "the schedule was paused".to_owned(),
        Verdict::Refused(why) => rights::foreign::shorten_hashes(why),
    }
}

fn time(timetable: &Timetable, unix_ms: u64) -> TickTime {
    TickTime { unix_ms, local: timetable.local(unix_ms) }
}
