//! What the log contains about a schedule: the settings that users write, and the history that nodes write.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use proto::history::collection::{Collection, Documents};
use proto::model::id::{GroupId, NodeId};
use proto::schedule::Overlap;
use proto::schedule::{TimeError, Timetable};
use serde::{Deserialize, Serialize};

/// The collection of schedules, by name.
pub const SCHEDULES: Collection<Schedule> = Collection::json("schedules");
/// The rows by their slots, in one collection for the id of each schedule.
pub const HISTORIES: Collection<Row> = Collection::json("schedule-history");
/// What each schedule runs, by the id of the schedule.
pub const WORK: Collection<serde_json::Value> = Collection::json("schedule-work");
pub const SCHEDULES_MAX: usize = 1_000;

/// Number of rows for ticks, and for runs that users start. They do not share slots, because different nodes write them.
const TICK_SLOTS: usize = 100;
const MANUAL_SLOTS: usize = 20;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    /// Tells it from an earlier schedule with the same name. Users never see it, so they cannot predict the ids of runs.
    pub id: GroupId,
    pub project: String,
    pub user: String,
    pub pattern: String,
    pub timezone: String,
    pub overlap: Overlap,
    /// Maximum age of a missed tick that still runs.
    pub catch_up_s: u64,
    pub jitter_s: u64,
    pub start_unix_ms: Option<u64>,
    pub end_unix_ms: Option<u64>,
    pub paused: bool,
    /// When it was added or resumed, or when its times were changed. Only later ticks count.
    pub since_unix_ms: u64,
}

/// What happened at a tick, or at several ticks that were skipped for the same reason.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    /// The tick, or the last of several.
    pub unix_ms: u64,
    pub verdict: Verdict,
    /// The first of several ticks, and their number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub several: Option<(u64, u32)>,
    /// The earlier tick for which a user has started this run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub for_tick: Option<u64>,
    /// The node that has started this run without a majority. The other side may have its own run of the tick.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cut_off: Option<NodeId>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    Started,
    /// Started late, after this many seconds.
    CaughtUp(u64),
    /// Started after the earlier runs were stopped.
    Replaced,
    /// Started by a user.
    Manual,
    /// Skipped, because no node acted before the next tick.
    Missed,
    /// Skipped, because it was older than the limit for catching up.
    TooLate,
    /// Skipped, because the run of this tick had not ended.
    Overlap(u64),
    /// Skipped, because too many runs had not ended.
    TooMany,
    Paused,
    /// Skipped, because the run could not be submitted.
    Refused(String),
}

/// The newest rows of a schedule. Each is a document in one of a fixed number of slots, so that a tick adds little to
/// the log and no new document.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TickHistory {
    slots: BTreeMap<String, Row>,
}

impl Schedule {
    /// A schedule with the defaults. It has no pattern yet.
    #[must_use]
    pub fn new(id: GroupId, user: String) -> Self {
        Self {
            id,
            project: String::new(),
            user,
            pattern: String::new(),
            timezone: "UTC".to_owned(),
            overlap: Overlap::Allow,
            catch_up_s: 7 * 24 * 3_600,
            jitter_s: 0,
            start_unix_ms: None,
            end_unix_ms: None,
            paused: false,
            since_unix_ms: id.unix_ms(),
        }
    }

    /// # Errors
    /// The pattern or the zone is not valid.
    pub fn timetable(&self) -> Result<Timetable, TimeError> {
        Timetable::new(&self.pattern, &self.timezone)
    }

    /// The id of the run of a row. All nodes of a majority compute the same id for a tick, so their submissions merge.
    #[must_use]
    pub fn run_id(&self, row: &Row) -> GroupId {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&self.id.0).update(&row.unix_ms.to_be_bytes()).update(&[u8::from(row.is_manual())]);
        if let Some(node) = row.cut_off {
            hasher.update(&node.0);
        }
        GroupId::v7(row.unix_ms, hasher.finalize().as_bytes().first_chunk().copied().unwrap_or_default())
    }
}

impl Row {
    #[must_use]
    pub fn new(unix_ms: u64, verdict: Verdict) -> Self {
        Self { unix_ms, verdict, several: None, for_tick: None, cut_off: None }
    }

    #[must_use]
    pub fn is_manual(&self) -> bool {
        self.verdict == Verdict::Manual
    }

    #[must_use]
    pub fn is_started(&self) -> bool {
        matches!(self.verdict, Verdict::Started | Verdict::CaughtUp(_) | Verdict::Replaced | Verdict::Manual)
    }
}

impl TickHistory {
    pub fn read<D: Documents>(from: &D, schedule: GroupId) -> Result<Self, D::Error> {
        Ok(Self { slots: HISTORIES.of(schedule).by_id(from)? })
    }

    /// The newest first. If two nodes have written the same tick, a run counts before a skipped tick.
    #[must_use]
    pub fn rows(&self) -> Vec<&Row> {
        let mut rows: Vec<&Row> = self.slots.values().collect();
        rows.sort_by_key(|row| (Reverse(row.unix_ms), row.is_manual(), row.cut_off, !row.is_started()));
        rows.dedup_by_key(|row| (row.unix_ms, row.is_manual(), row.cut_off));
        rows
    }

    /// The last tick that has a row, or 0. It ignores the future, so that a node with a wrong clock blocks nothing.
    #[must_use]
    pub fn last_tick(&self, now_unix_ms: u64) -> u64 {
        let ticks = self.slots.values().filter(|row| !row.is_manual()).map(|row| row.unix_ms);
        ticks.filter(|&tick| tick <= now_unix_ms).max().unwrap_or(0)
    }

    /// Puts a row into a free slot, or else replaces the oldest row that need not stay. Returns the slot.
    pub fn add(&mut self, row: Row, must_stay: impl Fn(&Row) -> bool) -> String {
        let (prefix, count) = match row.cut_off {
            _ if row.is_manual() => ("manual-".to_owned(), MANUAL_SLOTS),
            Some(node) => (format!("{}-", node.short()), TICK_SLOTS),
            None => (String::new(), TICK_SLOTS),
        };
        let slots = (0..count).map(|number| format!("{prefix}{number:02}"));
        // Later rows come from a clock that is ahead, or this clock is behind. Each side keeps half of the slots.
        let is_later = |old: &Row| old.unix_ms > row.unix_ms;
        let is_crowded = slots.clone().filter(|slot| self.slots.get(slot).is_some_and(is_later)).count() > count / 2;
        let worth = |old: &Row| (must_stay(old), is_crowded && !is_later(old), old.unix_ms);
        let slot = slots.min_by_key(|slot| self.slots.get(slot).map(worth));
        let slot = slot.unwrap_or_default();
        self.slots.insert(slot.clone(), row);
        slot
    }
}
