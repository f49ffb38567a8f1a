//! The queue as people see it: who holds which GPUs and until when, and the waiting jobs in the order of their turn.
//! The order and the times are those of the plan that decides.
//!
//! `scan.rs` finds the front of the queue in slices, so that a long queue does not stall the caller. `holders.rs` lists
//! the running attempts, `forecast.rs` plays the plan forward, and `list.rs` puts the waiting groups into their order.

mod forecast;
mod holders;
mod list;
mod scan;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proto::model::capacity::Reservation;
use proto::model::id::{AttemptId, GroupId, JobId, NodeId};
use proto::model::job::GroupSpec;
use proto::people::Booking;

use crate::cluster::view::View;

pub use scan::{QueueFilter, QueueScan};

/// The attempts for which a node has set resources aside. The log does not say which GPUs an attempt has.
pub type Leases = Vec<(AttemptId, Reservation)>;

/// What an expected time rests on, from the surest to the vaguest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Basis {
    Timeouts,
    /// The progress that jobs have reported.
    Progress,
    /// The completed jobs of an array, or a timeout that has not begun.
    Estimate,
    /// Only the time for which jobs have run so far. It orders the queue, but is no time to show.
    Age,
}

/// An expected time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment {
    /// Milliseconds from now.
    pub in_ms: u64,
    pub basis: Basis,
}

impl Moment {
    const NOW: Self = Self { in_ms: 0, basis: Basis::Timeouts };
    const NEVER: Self = Self { in_ms: u64::MAX, basis: Basis::Age };
}

/// What the view does not contain.
#[derive(Clone, Debug, Default)]
pub struct QueueInputs {
    /// The answers of the nodes. Earlier releases and unreachable nodes give none.
    pub leases: BTreeMap<NodeId, Leases>,
    /// The milliseconds that running jobs have left, according to their progress.
    pub left_ms: BTreeMap<JobId, u64>,
    pub paused_sweeps: BTreeSet<GroupId>,
}

/// An attempt that runs or is being prepared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldRoom {
    pub attempt: AttemptId,
    pub spec: Arc<GroupSpec>,
    pub node: NodeId,
    /// UUIDs.
    pub gpus: BTreeSet<String>,
    /// False if the node has not said which of its leased GPUs these are.
    pub are_gpus_known: bool,
    /// `None` while it is being prepared.
    pub since_unix_ms: Option<u64>,
    /// `None` for a service or a workspace without a timeout.
    pub end: Option<Moment>,
    /// The milliseconds until its timeout has ended it.
    pub longest_ms: Option<u64>,
}

/// Where and when a waiting job is expected to run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlannedRun {
    pub node: NodeId,
    /// UUIDs.
    pub gpus: BTreeSet<String>,
    pub start_ms: u64,
    pub end_ms: Option<u64>,
}

/// Where a group stands in the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueuePlace {
    /// From 1 on.
    Turn(u32),
    /// Behind the front, whose order is worked out.
    Later,
    /// Room alone would not start it: it is on hold, waits for other jobs, or is too large for all nodes or a quota.
    Aside,
}

/// A group with waiting jobs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueuedGroup {
    pub group: GroupId,
    pub spec: Arc<GroupSpec>,
    pub count: u64,
    pub place: QueuePlace,
    pub reserved_on: BTreeSet<NodeId>,
    /// When its next job starts.
    pub start: Option<Moment>,
    /// Whether it has the next turn, no job can pass it, and everything in its way has a timeout.
    pub is_bound: bool,
    pub runs: Vec<PlannedRun>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Queue {
    /// Those with GPUs first, then the oldest.
    pub running: Vec<HeldRoom>,
    /// The first groups that match the filter of the scan.
    pub waiting: Vec<QueuedGroup>,
    /// The number of further groups that match it.
    pub more_groups: u64,
    /// These two count all jobs.
    pub running_jobs: u64,
    pub waiting_jobs: u64,
    /// The job for which a node keeps a GPU idle, by node and UUID.
    pub reserved: BTreeMap<(NodeId, String), (JobId, Arc<GroupSpec>)>,
    /// The current and future bookings with their names, by their start.
    pub bookings: Vec<(String, Booking)>,
}

/// Works out the queue after a complete `scan`. The work does not grow with the number of waiting jobs.
#[must_use]
pub fn queue(view: &View, now_unix_ms: u64, scan: &QueueScan, inputs: &QueueInputs) -> Queue {
    let attempts = holders::running(view, now_unix_ms, inputs);
    let running = Vec::from_iter(attempts.iter().filter_map(|it| holders::held_room(view, now_unix_ms, it, inputs)));
    let preparing = running.iter().filter(|it| it.since_unix_ms.is_none() && it.attempt.node_rank() == 0).count();
    let mut waiting = list::waiting(view, now_unix_ms, scan, (&attempts, inputs));
    waiting.retain(|it| (scan.filter)(&it.spec));
    let has_more = scan.matching_groups > scan.limit as u64;
    waiting.truncate(scan.limit);
    let mut reserved = BTreeMap::new();
    for (&node, seen) in view.nodes.iter().filter(|(node, _)| view.is_up(**node)) {
        for room in &seen.reserved {
            let Some(spec) = shared_spec(view, room.job.group) else { continue };
            reserved.extend(room.gpus.iter().map(|gpu| ((node, gpu.clone()), (room.job, spec.clone()))));
        }
    }
    let bookings = view.policy.bookings.iter().filter(|(_, it)| now_unix_ms < it.until_unix_ms);
    let mut bookings = Vec::from_iter(bookings.map(|(name, booking)| (name.clone(), booking.clone())));
    bookings.sort_by_key(|(_, booking)| booking.from_unix_ms);
    Queue {
        more_groups: if has_more { scan.matching_groups - waiting.len() as u64 } else { 0 },
        running_jobs: scan.running_jobs + preparing as u64,
        waiting_jobs: scan.waiting_jobs.saturating_sub(preparing as u64),
        running,
        waiting,
        reserved,
        bookings,
    }
}

fn shared_spec(view: &View, group: GroupId) -> Option<&Arc<GroupSpec>> {
    view.groups.get(&group)?.record.submitted.as_ref().map(|submitted| &submitted.spec)
}
