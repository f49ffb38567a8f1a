//! Requests and responses about schedules. A *tick* is a time at which the pattern of a schedule matches, and a *run*
//! is what a tick starts.

use proto::schedule::Overlap;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::error::ErrorBody;
use super::job::JobStatus;
use super::pipeline::PipelineRequest;
use super::submit::SubmitRequest;
use super::submit::shell::ShellInfo;
use crate::text::is_in_name;

/// Maximum length of the name of a schedule, in bytes.
const NAME_MAX: usize = 100;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct AddScheduleRequest {
    /// Letters, digits, `-`, `_` and `.`. Empty: the name of the job, or else that of the project.
    pub name: String,
    /// What to run and when. `pattern` is required, and so is `job` or `pipeline`.
    pub settings: ScheduleSettings,
}

/// Fields that are absent keep their value, or get their default in a new schedule.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ScheduleSettings {
    /// A cron pattern: `[SECOND] MINUTE HOUR DAY MONTH WEEKDAY [YEAR]`, or a word such as `@daily`.
    pub pattern: Option<String>,
    /// A time zone such as `Europe/Berlin`. The default is `UTC`.
    pub timezone: Option<String>,
    pub overlap: Option<OverlapOption>,
    /// The newest missed tick still runs if it is at most this old. 0: never. The default is seven days.
    pub catch_up_s: Option<u64>,
    /// All runs start later by the same random time, which is at most this long.
    pub jitter_s: Option<u64>,
    /// There are no ticks before this time. 0: no limit.
    pub start_unix_ms: Option<u64>,
    /// There are no ticks after this time. 0: no limit.
    pub end_unix_ms: Option<u64>,
    pub paused: Option<bool>,
    /// The job that each tick submits. It cannot have `after`, and its `id` is ignored.
    pub job: Option<SubmitRequest>,
    /// Fields of the present job that change. Its others stay.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub job_changes: Option<crate::FieldChanges>,
    /// The pipeline that each tick runs instead of a job. Its `id` is ignored.
    pub pipeline: Option<PipelineRequest>,
    /// The variables of the caller. The work gets them if this change makes it the caller's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shell: Option<ShellInfo>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct RunScheduleRequest {
    /// The variables of the caller. The run gets them if it is the caller's, and not that of the schedule's user.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shell: Option<ShellInfo>,
    /// The past tick that the run gets as `FNODE_SCHEDULE_TICK`: a time in the zone of the schedule or with an offset,
    /// or a date that has one tick. Absent: the present time.
    pub tick: Option<String>,
}

/// What a tick does while an earlier run has not ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum OverlapOption {
    /// Start the new run as well.
    #[default]
    Allow,
    /// Skip the tick.
    Skip,
    /// Stop the earlier run, and start the new one.
    Replace,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ScheduleQuery {
    /// Only the schedules of this project. Empty: all.
    pub project: String,
    /// Only those of this user. Empty: all.
    pub user: String,
    /// Only the schedules whose names are sorted after this one.
    pub after: String,
    /// Maximum number of schedules. 0: all.
    pub limit: usize,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Schedules {
    /// Sorted by name.
    pub schedules: Vec<ScheduleInfo>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ScheduleInfo {
    pub name: String,
    /// Says that both sides of a partition have taken its name. Empty: they have not.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub conflict: String,
    pub project: String,
    pub user: String,
    pub state: ScheduleState,
    pub pattern: String,
    pub timezone: String,
    /// The pattern in words, such as `At 02:00`.
    pub words: String,
    /// The next three ticks. Empty unless the schedule is active.
    pub next: Vec<TickTime>,
    pub overlap: OverlapOption,
    pub catch_up_s: u64,
    pub jitter_s: u64,
    pub start_unix_ms: Option<u64>,
    pub end_unix_ms: Option<u64>,
    pub created_unix_ms: u64,
    /// Program and arguments of the job. For a pipeline: `pipeline` and its name.
    pub command: Vec<String>,
    /// The newest row of the history.
    pub last: Option<TickInfo>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ScheduleState {
    Active,
    Paused,
    /// It has no more ticks.
    Ended,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ScheduleDetails {
    #[serde(flatten)]
    pub schedule: ScheduleInfo,
    /// The job that each tick submits. Change it and send it back to edit the schedule.
    pub job: Option<SubmitRequest>,
    pub pipeline: Option<PipelineRequest>,
    /// When its files were submitted, in milliseconds since 1970. Absent without files, and if an earlier release has
    /// stored them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub files_unix_ms: Option<u64>,
    /// Name of the node that starts the next run, unless it fails.
    pub node: String,
    /// Up to 100 ticks and 20 runs that were started by hand, the newest first.
    pub history: Vec<TickInfo>,
    /// Whether it skips its runs, because its token has ended. Resuming it takes it over.
    #[serde(default)]
    pub has_lost_token: bool,
    /// A warning for the user after a change. Empty: none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub warning: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TickTime {
    pub unix_ms: u64,
    /// The time in the zone of the schedule, such as `Sun 2026-03-29 03:00:00 CEST`.
    pub local: String,
}

/// A row of the history: a run, or ticks that were skipped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TickInfo {
    pub tick: TickTime,
    /// Id of the run. `null` if the tick was skipped, or has started a pipeline.
    pub job: Option<String>,
    /// Id of the run if it is a pipeline.
    pub pipeline: Option<String>,
    /// State of the run. `null` if the tick was skipped, or the job was deleted.
    pub state: Option<JobStatus>,
    /// Why the tick was skipped, or what is special about the run. Empty for an ordinary run.
    pub reason: String,
    /// Number of ticks in this row. The oldest ticks of a long gap share one row, and at most 10,000 are counted.
    pub count: u32,
    /// The first tick of such a row. `tick` is its last one.
    pub first: Option<TickTime>,
    /// The earlier tick for which a user has started this run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub for_tick: Option<TickTime>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct PreviewQuery {
    pub pattern: String,
    /// Empty: `UTC`.
    pub timezone: String,
    /// List the ticks after this time. 0: now.
    pub after_unix_ms: u64,
    /// Number of ticks, at most 100. 0: five.
    pub count: usize,
}

/// What a pattern means.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SchedulePreview {
    pub words: String,
    pub timezone: String,
    pub next: Vec<TickTime>,
}

/// # Errors
/// The text cannot be the name of a schedule.
pub fn check_name(name: &str) -> Result<(), ErrorBody> {
    crate::text::check_plain_name(name, "schedule", NAME_MAX)
}

/// A valid name that resembles `text`, and that has room for a number.
#[must_use]
pub fn name_from(text: &str) -> String {
    let rest = text.trim_start_matches(|c: char| !c.is_ascii_alphanumeric());
    let name: String = rest.chars().map(|c| if is_in_name(c) { c } else { '-' }).take(NAME_MAX - 10).collect();
    if name.is_empty() { "schedule".to_owned() } else { name }
}

twins!(OverlapOption, Overlap: Allow Skip Replace);
