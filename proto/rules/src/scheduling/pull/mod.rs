//! Decides which waiting jobs a worker with free resources asks for, and how many it accepts in advance.
//!
//! The order is: fair share among users, priority, fair share among the projects of a user, and age. See
//! `docs/design/scheduling.md`. Owned by [`crate::scheduling::worker`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proto::cluster::message::{Demand, Message};
use proto::cluster::round_message::RoundMessage;
use proto::injected_bug::{InjectedBug, is_injected};
use proto::model::capacity::{Capacity, Requirement, Reservation, UnmetRequirement};
use proto::model::id::{GroupId, NodeId};
use proto::model::job::GroupSpec;
use proto::model::time::Now;
use proto::model::time::Timestamp;
use proto::people::cost;

use crate::cluster::view::View;
use crate::effects::outbox::Out;
use crate::scheduling::order::with_past;
use crate::scheduling::worker::{WaitingJob, Worker};

/// Jobs for this much running time are accepted in advance. It covers a round trip to the coordinator and its write to
/// disk.
const REQUEST_AHEAD: Duration = Duration::from_millis(200);
/// Maximum number of jobs of one group that are accepted in advance. If the worker is lost, they must be placed again.
const REQUEST_AHEAD_MAX: u64 = 512;
/// Time after which a request without a reply is repeated.
const REQUEST_RETRY: Duration = Duration::from_millis(500);
/// Time after which an announcement is forgotten. Coordinators repeat theirs five times as often.
const DEMAND_TTL: Duration = Duration::from_secs(10);
/// After a job of a demand was refused, the worker does not ask for such jobs for this time. The coordinator and the
/// worker may disagree about the free resources, and would otherwise repeat offer and refusal endlessly.
const REFUSED_FOR: Duration = Duration::from_millis(100);

/// Time after which the recorded CPU time of a user counts half. It is long enough that a user with many short jobs
/// does not look idle between two of them. The log has the usage of earlier days.
const SPENT_HALF_LIFE: Duration = Duration::from_secs(60);
/// Each CPU that a user's running jobs use now counts like this much recorded time, in milliseconds.
const HELD_COUNTS_MS: u64 = 30_000;

/// The announced jobs of all coordinators, and the current request.
#[derive(Debug, Default)]
pub(crate) struct Pull {
    demands: BTreeMap<(NodeId, GroupId), Heard>,
    asked: Option<Asked>,
    /// Average duration of the last jobs of each group.
    paces: BTreeMap<GroupId, Duration>,
    /// If `planned` resources are equal to this, there was nothing to ask for. Reset in each tick and when anything
    /// else changes.
    nothing_fits_beside: Option<Reservation>,
    /// CPU time that each user's projects recently used on this node, in thousandths of a CPU times milliseconds.
    spent: BTreeMap<String, BTreeMap<String, u64>>,
    halved_at: Timestamp,
}

/// A request for jobs without a complete reply.
#[derive(Debug)]
struct Asked {
    coordinator: NodeId,
    group: GroupId,
    until: Timestamp,
    /// Offers have arrived. The reply ends with the next announcement of the coordinator.
    is_being_answered: bool,
    /// The job fits only if preemptible attempts give way.
    is_claim: bool,
}

#[derive(Debug)]
struct Heard {
    demand: Demand,
    at: Timestamp,
    not_before: Timestamp,
}

impl Heard {
    fn may_be_asked(&self, now: Now, coordinator: NodeId, worker: &Worker, view: &View) -> bool {
        let Demand { user, project, requirement, .. } = &self.demand;
        let booking = view.policy.booking_of_others(now.unix_ms, view.me, (user, project));
        // A job that names its nodes may be the test of an admin.
        let may_be_tolerated = requirement.is_preemptible() || !requirement.nodes.is_empty();
        let is_booked = booking.is_some_and(|(_, it)| it.starts_in_s(now.unix_ms) == 0) && !may_be_tolerated;
        self.not_before <= now.at
            && view.is_up(coordinator)
            && crate::scheduling::owner::admits(worker.offered(), user, requirement)
            && (!is_booked || requirement.cpu_milli == 0)
    }
}

impl Asked {
    fn new(now: Now, coordinator: NodeId, group: GroupId, is_claim: bool, view: &View) -> Self {
        Self { coordinator, group, until: now.at + REQUEST_RETRY * view.slowdown, is_being_answered: false, is_claim }
    }
}

impl Pull {
    /// Room that was kept has become free.
    pub(crate) fn look_again(&mut self) {
        self.nothing_fits_beside = None;
    }

    /// Nodes that have announced waiting jobs.
    pub(crate) fn coordinators(&self) -> BTreeSet<NodeId> {
        self.demands.keys().map(|(coordinator, _)| *coordinator).collect()
    }

    /// Handles an announcement. It replaces the previous one of the same coordinator.
    pub(crate) fn on_demands(&mut self, now: Now, from: NodeId, demands: Vec<Demand>) {
        self.nothing_fits_beside = None;
        let before = self.demands.extract_if((from, GroupId([0; 16]))..=(from, GroupId([255; 16])), |_, _| true);
        let refused: Vec<Heard> = before.map(|(_, heard)| heard).filter(|heard| now.at < heard.not_before).collect();
        for demand in demands.into_iter().filter(|demand| demand.waiting > 0) {
            let same = refused.iter().find(|heard| heard.demand.asks_as(&demand));
            let not_before = same.map(|heard| heard.not_before).unwrap_or_default();
            self.demands.insert((from, demand.group), Heard { demand, at: now.at, not_before });
        }
        let demands = &self.demands;
        let is_answered = |asked: &mut Asked| asked.is_being_answered || !demands.contains_key(&(from, asked.group));
        self.asked.take_if(|asked| asked.coordinator == from && is_answered(asked));
    }

    /// Handles an offer, which may be a reply to the current request.
    pub(crate) fn on_reply(&mut self, from: NodeId, group: GroupId) {
        if let Some(asked) = self.asked.as_mut().filter(|asked| asked.coordinator == from) {
            asked.is_being_answered = true;
            self.asked.take_if(|asked| asked.group == group);
        }
    }

    /// Remembers that jobs like those of `spec` were refused, although this worker had asked for them.
    pub(crate) fn on_refused(&mut self, now: Now, from: NodeId, spec: &GroupSpec) {
        let of_coordinator = self.demands.range_mut((from, GroupId([0; 16]))..=(from, GroupId([255; 16])));
        for (_, heard) in of_coordinator.filter(|(_, heard)| heard.demand.is_of(spec)) {
            heard.not_before = now.at + REFUSED_FOR;
        }
    }

    /// Records the duration of a job of `group`.
    pub(crate) fn record_duration(&mut self, group: GroupId, spec: &GroupSpec, took: Duration) {
        // Only the end of a long job is recent.
        let spent_ms = u64::try_from(took.min(SPENT_HALF_LIFE).as_millis()).unwrap_or(u64::MAX);
        let charged = if spec.requirement.is_preemptible() { 0 } else { cost(&spec.requirement) };
        let spent = spent_ms.saturating_mul(u64::from(charged));
        let projects = match self.spent.get_mut(&spec.user) {
            Some(projects) => projects,
            None => self.spent.entry(spec.user.clone()).or_default(),
        };
        match projects.get_mut(&spec.project) {
            Some(before) => *before = before.saturating_add(spent),
            None => drop(projects.insert(spec.project.clone(), spent)),
        }
        let pace = self.paces.get(&group).map_or(took, |&pace| (pace * 7 + took) / 8);
        self.paces.insert(group, pace);
    }

    pub(crate) fn has_pace(&self, group: GroupId) -> bool {
        self.paces.contains_key(&group)
    }

    pub(crate) fn on_tick(&mut self, now: Now, alive: impl Fn(&GroupId) -> bool) {
        self.nothing_fits_beside = None;
        self.paces.retain(|group, _| alive(group));
        if self.halved_at + SPENT_HALF_LIFE <= now.at {
            self.halved_at = now.at;
            for projects in self.spent.values_mut() {
                projects.values_mut().for_each(|spent| *spent /= 2);
                projects.retain(|_, spent| *spent > 0);
            }
            self.spent.retain(|_, projects| !projects.is_empty());
        }
        self.demands.retain(|_, heard| now.at < heard.at + DEMAND_TTL);
    }

    /// Number of jobs of `group` that may wait here, computed from the duration of earlier jobs. 0 while it is unknown.
    pub(crate) fn ahead(&self, group: GroupId, requirement: &Requirement, capacity: &Capacity) -> u64 {
        let Some(pace) = self.paces.get(&group) else { return 0 };
        let abreast = u64::from(capacity.cpu_milli / requirement.cpu_milli.max(1)).max(1);
        let pace_ms = u64::try_from(pace.as_millis()).unwrap_or(u64::MAX).max(1);
        let ahead_ms = u64::try_from(REQUEST_AHEAD.as_millis()).expect("a constant that fits");
        (abreast * ahead_ms / pace_ms).min(REQUEST_AHEAD_MAX)
    }

    /// Accepts no jobs of `group` in advance until the next one has ended.
    pub(crate) fn forget_pace(&mut self, group: GroupId) {
        self.paces.remove(&group);
    }

    /// Whether an offer is the reply to the current request.
    pub(crate) fn has_asked_for(&self, from: NodeId, spec: &GroupSpec) -> bool {
        let asked = self.asked.as_ref().filter(|asked| asked.coordinator == from);
        asked.and_then(|asked| self.demands.get(&(from, asked.group))).is_some_and(|heard| heard.demand.is_of(spec))
    }

    /// Whether `job` would take room from jobs that an administrator or its user has put before it.
    pub(crate) fn has_more_urgent(&self, now: Now, job: WaitingJob, worker: &Worker, view: &View) -> bool {
        self.demands.iter().any(|(&(coordinator, _), heard)| {
            let other = WaitingJob::announced(&heard.demand, view);
            let lacks = |job: WaitingJob| worker.lacks(job.user, job.requirement, &worker.planned(), view);
            // A job that is accepted in advance gets the next room.
            let would_get_room = |lacking: Vec<UnmetRequirement>| {
                lacking.is_empty() || (lacking.iter().all(is_busy) && !lacks(job).is_empty())
            };
            other.is_more_urgent_than(job)
                && heard.may_be_asked(now, coordinator, worker, view)
                && would_get_room(lacks(other))
                && worker.time_limit_for(now, other, view).is_none()
        })
    }

    /// Whether it is the turn of another user. Otherwise the coordinator with the fastest offers would get all room.
    pub(crate) fn has_asked_for_another_user(&self, spec: &GroupSpec) -> bool {
        let asked = self.asked.as_ref().and_then(|asked| self.demands.get(&(asked.coordinator, asked.group)));
        asked.is_some_and(|Heard { demand, .. }| {
            match (demand.requirement.is_preemptible(), spec.requirement.is_preemptible()) {
                (true, false) => false,
                (false, true) => true,
                _ => demand.user != spec.user,
            }
        })
    }

    /// Whether an offer is the reply to a request for a job that would displace preemptible ones.
    pub(crate) fn has_asked_to_claim(&self, from: NodeId, spec: &GroupSpec) -> bool {
        let asked = self.asked.as_ref().filter(|it| it.is_claim && it.coordinator == from && !it.is_being_answered);
        asked.and_then(|asked| self.demands.get(&(from, asked.group))).is_some_and(|heard| heard.demand.is_of(spec))
    }

    pub(crate) fn may_ask(&self, now: Now) -> bool {
        !self.demands.is_empty() && self.asked.as_ref().is_none_or(|asked| asked.until <= now.at)
    }

    /// Whether a request is in progress.
    pub(crate) fn is_waiting(&self) -> bool {
        self.asked.is_some()
    }

    /// A quick check that saves a full worker from sorting the demands.
    fn may_get_room(&self, demand: &Demand, planned: &Reservation, worker: &Worker) -> bool {
        let Demand { group, requirement, .. } = demand;
        worker.has_preemptible_jobs()
            || self.ahead(*group, requirement, worker.offered()) > 0
            || worker.offered().may_fit(requirement, planned)
    }

    /// Asks a coordinator for jobs if there are free resources. Users with the lowest share come first.
    pub(crate) fn ask(&mut self, now: Now, worker: &Worker, view: &View, out: &mut Out) {
        let planned = worker.planned();
        if self.nothing_fits_beside.as_ref() == Some(&planned) {
            return;
        }
        self.asked = None;
        self.nothing_fits_beside = None;
        if !self.demands.values().any(|heard| self.may_get_room(&heard.demand, &planned, worker)) {
            self.nothing_fits_beside = Some(planned);
            return;
        }
        let mut is_same_later = true;
        let mut order: Vec<&(NodeId, GroupId)> = self.demands.keys().collect();
        order.sort_by_cached_key(|key| turn(now, &self.demands[*key].demand, self, worker, view));
        // The first user whose job waits for CPUs or memory. Jobs that others get in advance would always precede it.
        let mut first_waiting: Option<&str> = None;
        let mut without_room: Vec<WaitingJob> = Vec::new();
        for &(coordinator, group) in order {
            let heard = &self.demands[&(coordinator, group)];
            if !heard.may_be_asked(now, coordinator, worker, view) {
                is_same_later = false;
                continue;
            }
            let demand = &heard.demand;
            let requirement = &demand.requirement;
            let lacks = worker.lacks(&demand.user, requirement, &planned, view);
            if !lacks.iter().all(is_busy) {
                continue;
            }
            let is_blocked = worker.is_blocked_by_claims(requirement);
            let job = WaitingJob::announced(demand, view).sent_by(coordinator);
            let may_be_ahead = first_waiting.is_none_or(|user| user == demand.user)
                && !without_room.iter().any(|earlier| earlier.is_more_urgent_than(job));
            let ahead = if may_be_ahead { self.ahead(group, requirement, worker.offered()) } else { 0 };
            let waiting = worker.waiting_of(group);
            let is_claim = (is_blocked || !lacks.is_empty()) && worker.may_claim(&demand.user, requirement, view);
            let has_room = !is_blocked && (lacks.is_empty() || waiting < ahead.div_ceil(2));
            if !is_claim && !has_room {
                if ahead == 0 && !lacks.iter().any(|unmet| matches!(unmet, UnmetRequirement::GpuBusy { .. })) {
                    first_waiting.get_or_insert(&demand.user);
                }
                without_room.push(job);
                continue;
            }
            let request = match worker.time_limit_for(now, job, view) {
                Some(_) if is_blocked || !lacks.is_empty() => continue,
                Some(limit_s) => {
                    if limit_s <= 1 || is_known_to_be_longer(demand, limit_s, view) {
                        continue;
                    }
                    RoundMessage::PullWithin(group, limit_s - 1).into()
                }
                None if is_claim => Message::Pull { group, count: 1 },
                None => {
                    let count = abreast(demand, &planned, worker, view) + ahead.saturating_sub(waiting);
                    Message::Pull { group, count: u32::try_from(count).unwrap_or(u32::MAX).clamp(1, demand.waiting) }
                }
            };
            self.asked = Some(Asked::new(now, coordinator, group, is_claim, view));
            out.send(coordinator, request);
            return;
        }
        self.nothing_fits_beside = Some(planned).filter(|_| is_same_later);
    }
}

/// Whether the demand is for one group, whose jobs may run for `limit_s` or longer.
fn is_known_to_be_longer(demand: &Demand, limit_s: u64, view: &View) -> bool {
    let only = view.spec(demand.group).filter(|_| demand.submitted_unix_ms == demand.group.unix_ms());
    only.is_some_and(|spec| spec.longest_s().is_none_or(|longest_s| longest_s >= limit_s))
}

pub(crate) fn is_busy(unmet: &UnmetRequirement) -> bool {
    matches!(
        unmet,
        UnmetRequirement::CpuBusy { .. } | UnmetRequirement::MemoryBusy { .. } | UnmetRequirement::GpuBusy { .. }
    )
}

/// Number of such jobs that fit now in addition to `planned`. Jobs with GPUs are requested one at a time.
fn abreast(Demand { user, requirement, .. }: &Demand, planned: &Reservation, worker: &Worker, view: &View) -> u64 {
    if requirement.gpus > 0 {
        return 1;
    }
    let capacity = worker.offered();
    let kept = worker.kept_for_gpus(user, requirement, planned, view);
    let cpu_milli = capacity.cpu_milli.saturating_sub(planned.cpu_milli).saturating_sub(kept.cpu_milli);
    let bytes = capacity.memory.0.saturating_sub(planned.memory.0).saturating_sub(kept.memory.0);
    u64::from(cpu_milli / requirement.cpu_milli.max(1)).min(bytes.checked_div(requirement.memory.0).unwrap_or(u64::MAX))
}

/// Sort key of a demand, in the order of [`crate::scheduling::order::QueueRank`].
///
/// For a user, the recent jobs of this node count too, because some are too short for the log. Among equal priorities,
/// the project that has used less of this node comes first.
fn turn(now: Now, demand: &Demand, pull: &Pull, worker: &Worker, view: &View) -> impl Ord + use<> {
    let is_spare = demand.requirement.is_preemptible();
    let (held_by_user, held_by_project) = worker.held_by(&demand.user, &demand.project);
    let held_by_user = held_by_user.max(view.ledger.users.get(&demand.user).map_or(0, |usage| usage.cost(is_spare)));
    let spent = pull.spent.get(&demand.user);
    let spent_by_user: u64 = spent.map_or(0, |projects| projects.values().sum());
    let spent_by_project = spent.and_then(|projects| projects.get(&demand.project)).copied().unwrap_or(0);
    let counted = with_past(held_by_user, view.policy.past_usage(now.unix_ms, &demand.user));
    let weight = |held: u64, spent: u64| spent.saturating_add(held.saturating_mul(HELD_COUNTS_MS));
    (
        is_spare,
        !view.is_first(demand.group),
        view.policy.share(&demand.user, weight(counted, spent_by_user)),
        if is_injected(InjectedBug::IgnorePriority) { 0 } else { -i64::from(demand.priority) },
        weight(held_by_project, spent_by_project),
        demand.submitted_unix_ms,
        demand.group,
    )
}

#[cfg(test)]
mod tests;
