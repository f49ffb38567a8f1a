//! The one plan that decides which waiting job starts, and for which ones room is kept. See `docs/design/queue.md`.
//!
//! [`plan`] remembers only the turns that it has given. The coordinator executes its result (`coordinator/planning.rs`),
//! and the list of the queue repeats it at each expected end of a job (`queue/forecast.rs`).
//!
//! `lines.rs` puts the jobs into their order, and `rooms.rs` finds their room on the nodes of `nodes.rs` and under the
//! quotas of `quotas.rs`. Each of those is a `timeline.rs`, which begins with the attempts of `running.rs`.
//! `queue/tests.rs` has small labs whose plans are worked out by hand, and the simulator plays generated ones.

mod lines;
mod nodes;
mod passing;
mod quotas;
mod rooms;
pub(crate) mod running;
mod timeline;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::cluster::view::{NodeView, View};
use lines::Lines;
pub use nodes::NodeCatalog;
use proto::cluster::reserved::KeptQuota;
use proto::cluster::turns::HeldTurn;
use proto::model::capacity::Reservation;
use proto::model::id::{GroupId, NodeId};
use proto::model::job::GroupSpec;
use rooms::PlanRooms;
pub use running::RunningAttempt;
pub use timeline::FOREVER;

/// Number of groups of one user and kind that a plan looks at. Later ones wait, even if they could backfill.
pub(crate) const FRONT: usize = 200;
/// A job that is expected to run for longer does not backfill. Running jobs often end long before they are expected to.
const BACKFILL_MAX: Duration = Duration::from_hours(12);

/// All that a plan depends on.
pub struct PlanState<'a> {
    pub view: &'a View,
    /// Those of the view, unless this is a state in the future.
    pub nodes: &'a BTreeMap<NodeId, NodeView>,
    pub running: Vec<RunningAttempt<'a>>,
    pub waiting: Vec<WaitingGroup<'a>>,
    /// The oldest first. Those of groups that do not wait have no effect.
    pub turns: Vec<HeldTurn>,
    /// What the nodes say that they have given out. It includes short jobs that the log does not show yet.
    pub used: BTreeMap<NodeId, Reservation>,
    /// The nodes on which a job has just ended. They may not have measured the memory of its GPUs again.
    pub settling: BTreeSet<NodeId>,
    /// The average cost of what each waiting user has run in the last days.
    pub past_usage: BTreeMap<&'a str, f64>,
}

/// A group with jobs that could start if there were room.
#[derive(Clone, Copy, Debug)]
pub struct WaitingGroup<'a> {
    pub group: GroupId,
    pub spec: &'a GroupSpec,
    /// The number of those jobs.
    pub count: u64,
    pub is_first: bool,
    /// Whether it is an array that has started a job.
    pub has_begun: bool,
}

/// Whether a node takes the jobs of a group, apart from its resources.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum NodeAccess {
    Now,
    /// It has just refused them, or its daemon restarts. Room can be kept there.
    Soon,
    Never,
}

#[derive(Debug, Default)]
pub struct Plan {
    /// The jobs that start now and those for which room is kept, in the order of their turn.
    pub jobs: Vec<PlannedJob>,
    pub kept_quotas: Vec<KeptQuota>,
    /// The turns of the state with their present nodes, and the new ones. A start has not used its turn up yet.
    pub turns: Vec<HeldTurn>,
    /// The number of jobs and nodes that were looked at. It limits how often a plan is made.
    pub work: u64,
}

#[derive(Debug)]
pub struct PlannedJob {
    /// The position of its group in [`PlanState::waiting`].
    pub waiting: usize,
    /// The position of its turn in [`Plan::turns`].
    pub turn: Option<usize>,
    pub room: PlannedRoom,
}

#[derive(Debug)]
pub enum PlannedRoom {
    /// With one place for each rank.
    Now(Vec<NodePlace>),
    Kept(KeptGap),
}

#[derive(Clone, Debug)]
pub struct NodePlace {
    pub node: NodeId,
    pub reservation: Reservation,
    /// Whether preemptible jobs must give way first.
    pub preempts: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeptGap {
    /// Empty if only its quota is kept so far.
    pub nodes: Vec<NodeId>,
    /// Milliseconds from now, as are the other two.
    pub expected_ms: u64,
    /// By the timeouts of the jobs in its way, or [`FOREVER`].
    pub latest_ms: u64,
    /// A job that is expected to end within this time may use the room.
    pub backfill_ms: u64,
    jobs_in_the_way: u64,
}

impl<'a> PlanState<'a> {
    /// A state in which nothing runs.
    pub fn new(view: &'a View, now_unix_ms: u64, waiting: Vec<WaitingGroup<'a>>) -> Self {
        let mut past_usage = BTreeMap::new();
        for user in waiting.iter().map(|it| it.spec.user.as_str()) {
            past_usage.entry(user).or_insert_with(|| view.policy.past_usage(now_unix_ms, user) as f64);
        }
        let (running, turns, used, settling) = Default::default();
        Self { view, nodes: &view.nodes, running, waiting, turns, used, settling, past_usage }
    }
}

impl<'a> WaitingGroup<'a> {
    pub(crate) fn of(view: &'a View, group: GroupId, count: u64) -> Option<Self> {
        let live = view.groups.get(&group)?;
        let spec = &*live.record.submitted.as_ref()?.spec;
        // A round that has broken has had its turn. Its nodes would otherwise be given away before the next one.
        let has_broken = spec.options.nodes.is_some()
            && live.jobs.iter().any(|(&member, job)| {
                let Some((key, last)) = job.rounds().rfind(|(_, it)| it.began_unix_ms().is_some()) else {
                    return false;
                };
                let attempt = key.id(proto::model::id::JobId { group, member });
                !last.is_running() && job.outcome.is_none() && !view.is_requeued(attempt)
            });
        let is_first = live.record.is_first() || has_broken;
        Some(Self { group, spec, count, is_first, has_begun: live.has_begun })
    }
}

impl Plan {
    /// Gives a job of `group` a turn behind all others. If it has a gap, `kept` is its position in the plan.
    fn give_turn(&mut self, group: GroupId, kept: Option<usize>, now_unix_ms: u64) {
        let since_unix_ms = self.turns.last().map_or(0, |last| last.since_unix_ms + 1).max(now_unix_ms);
        let mut nodes = Vec::new();
        if let Some(PlannedJob { turn, room: PlannedRoom::Kept(gap), .. }) = kept.map(|at| &mut self.jobs[at]) {
            (*turn, nodes) = (Some(self.turns.len()), gap.nodes.clone());
        }
        self.turns.push(HeldTurn { since_unix_ms, group, nodes });
    }
}

/// Goes through the waiting jobs in their order. A job starts if it has room now, and delays no job for which room is
/// kept. Otherwise its first gap is kept for it. It gets a turn once room idles for it, or a later job passes it.
pub fn plan<'a>(
    state: &PlanState<'a>,
    now_unix_ms: u64,
    catalog: &mut NodeCatalog<'a>,
    access: &dyn Fn(&WaitingGroup, NodeId) -> NodeAccess,
) -> Plan {
    let mut plan = Plan { turns: state.turns.clone(), ..Plan::default() };
    let mut lines = Lines::new(state, &mut plan.turns);
    let mut rooms = PlanRooms::new(state, now_unix_ms, catalog, access);
    rooms.close_for(lines.waiting_turns().map(|at| &plan.turns[at]));
    // A turn that has no gap yet will come first under its quota when it has one.
    let mut is_quota_in_doubt = false;
    while let Some(next) = lines.next_job() {
        let (job, turn) = (&state.waiting[next.waiting], next.turn.map(|at| &plan.turns[at]));
        turn.into_iter().for_each(|turn| rooms.open_for(turn));
        let planned = |room| PlannedJob { waiting: next.waiting, turn: next.turn, room };
        if let Some(places) = rooms.start(job, turn) {
            lines.note_start(&next, places.len());
            for (group, kept) in rooms.pass(job, &places) {
                plan.give_turn(group, kept, now_unix_ms);
            }
            plan.jobs.push(planned(PlannedRoom::Now(places)));
        } else if let Some((mut gap, idles_room)) = next.may_keep.then(|| rooms.keep(job, turn)).flatten() {
            if is_quota_in_doubt && state.view.policy.limits(job.spec) {
                gap.latest_ms = FOREVER;
            }
            let (at, in_the_way) = (plan.jobs.len(), gap.jobs_in_the_way);
            if let Some(turn) = next.turn {
                plan.turns[turn].nodes.clone_from(&gap.nodes);
            }
            plan.jobs.push(planned(PlannedRoom::Kept(gap)));
            if next.turn.is_some() {
                lines.note_turn(&next);
            } else if idles_room {
                plan.give_turn(job.group, Some(at), now_unix_ms);
                lines.note_turn(&next);
            } else {
                lines.skip(&next);
                rooms.note_unserved(job, Some((at, in_the_way)), true);
            }
        } else {
            lines.skip(&next);
            if let Some(turn) = next.turn {
                // Later turns may take these nodes now, and must not lose them again.
                plan.turns[turn].nodes.clear();
                is_quota_in_doubt |= state.view.policy.limits(job.spec);
            } else if next.is_first_of_size && !job.spec.requirement.is_preemptible() {
                rooms.note_unserved(job, None, next.may_keep);
            }
        }
    }
    // A job with a turn may backfill, too. It could not use the nodes of later turns before their gaps were known.
    for planned in plan.jobs.iter_mut().filter(|it| it.turn.is_some() && matches!(it.room, PlannedRoom::Kept(_))) {
        if let Some(places) = rooms.start(&state.waiting[planned.waiting], None) {
            planned.room = PlannedRoom::Now(places);
        }
    }
    plan.work = rooms.work + (state.running.len() + state.waiting.len() + state.nodes.len()) as u64;
    plan.kept_quotas = rooms.quotas.kept;
    plan
}
