//! Placement of waiting jobs. They are offered to nodes with free resources. The remaining ones are announced to all
//! nodes, which ask for jobs when they have room.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use proto::cluster::message::{Accepting, Demand, Message, Offer};
use proto::model::capacity::Reservation;
use proto::model::codec::encode_body;
use proto::model::id::{GroupId, JobId, Member, NodeId};
use proto::model::job::{Ending, GroupSpec};
use proto::model::role::JobRole;
use proto::model::time::Now;
use proto::model::time::Timestamp;
use proto::people::Ledger;

use super::sharing::Turns;
use super::{Coordinator, UNSURE_FOR};
use crate::cluster::view::View;
use crate::effects::outbox::Out;
use crate::scheduling::assignment::Assignment;
use crate::scheduling::backlog::{Class, ClassQueue};
use crate::scheduling::group_state::{Closed, GroupState};
use crate::scheduling::placement::Rooms;

/// Maximum number of jobs in one offer. It keeps the message far below its size limit.
const OFFER_MAX: usize = 512;
/// Maximum number of groups in the reply to one request. Each group needs its own offer with its specification.
const OFFERED_GROUPS_MAX: usize = 64;
/// Maximum number of groups that are checked for one request. Some of them may not fit the worker.
const CHECKED_GROUPS_MAX: usize = 256;
/// Interval at which waiting jobs are announced again.
const ANNOUNCE_EVERY: Duration = Duration::from_millis(2_000);
/// Minimum interval between announcements. Jobs of a new class are announced without further delay.
const ANNOUNCE_PAUSE: Duration = Duration::from_millis(50);
/// Maximum number of classes in one announcement. If there are more, the next announcement starts with others.
const DEMANDS_MAX: usize = 256;
/// Maximum size of an announcement in bytes, because it is one message.
const DEMANDS_BYTES: usize = 512 << 10;
/// Time until a group is tried again that no node with free resources can prepare. It is used if no better time is
/// known.
const PARKED_FOR: Duration = Duration::from_secs(2);
/// For this time, a class is not announced to a worker that could not use any of its jobs. Otherwise the worker would
/// ask again immediately.
const USELESS_FOR: Duration = Duration::from_secs(1);
/// The refusal of an offer is expected within this time.
const REFUSED_WITHIN: Duration = Duration::from_secs(1);

impl Coordinator {
    /// Offers queued jobs to nodes where they fit now, sorted by the share of their user, by priority and by age.
    pub(super) fn place(&mut self, now: Now, planned: impl Fn() -> Reservation, view: &View, out: &mut Out) {
        self.end_stranded(now, view, out);
        if self.backlog.is_empty() {
            return;
        }
        let mut rooms = Rooms::new(view, now.unix_ms, planned());
        for group in &self.active {
            let Some(spec) = view.spec(*group) else { continue };
            for assignment in self.groups[group].jobs.assignments().values() {
                rooms.promise(assignment.worker, assignment.version, &spec.requirement);
            }
        }
        for kind in [(false, true), (false, false), (true, true), (true, false)] {
            self.place_kind(now, kind, &mut rooms, view, out);
        }
    }

    /// Places the jobs that are preemptible or not, and that were put first or not.
    fn place_kind<'a>(
        &mut self,
        now: Now,
        (are_preemptible, are_first): (bool, bool),
        rooms: &mut Rooms<'a>,
        view: &'a View,
        out: &mut Out,
    ) {
        let mut turns = Turns::new(are_preemptible);
        let of_kind = self.backlog.classes().filter(|(class, _)| class.is_first == are_first);
        let of_kind = of_kind.filter(|(class, _)| class.requirement.is_preemptible() == are_preemptible);
        for (class, queue) in of_kind.filter(|(class, _)| rooms.may_fit(&class.requirement)) {
            queue.in_order().take(1).for_each(|first| turns.add(first, class.clone()));
        }
        if turns.is_empty() {
            return;
        }
        // Each placement looks at these groups again, so their number is limited.
        let mut unparked = 0..CHECKED_GROUPS_MAX;
        let is_shared = turns.has_several_users() || view.policy.limits_running();
        let mut ledger = if is_shared { self.ledger(view) } else { Ledger::default() };
        while let Some((group, class, turn_max)) = turns.next(now, &ledger, view) {
            let (Some(queue), Some(spec)) = (self.backlog.queue(&class), view.spec(group)) else { continue };
            // A node that has just refused the urgent jobs could have room now. If they do not suit it, it asks for these.
            if self.backlog.more_urgent_than(&class).next().is_some() || self.has_offered_more_urgent(now, &class) {
                continue;
            }
            let allowed = self.allowed(&ledger, group, view);
            if allowed == 0 {
                continue;
            }
            let next = queue.in_order().skip_while(|&it| it != group).nth(1);
            let state = &self.groups[&group];
            let is_busy = |node| queue.is_busy(node, now.at) || wants_no_offer(node, spec, view);
            let home = self.home_of(now, group, view);
            let is_unfit = |node| {
                is_busy(node) || home.is_some_and(|home| home != node) || !self.may_get(now, node, (group, spec), view)
            };
            let mut candidates = rooms.candidates(group, spec, &is_unfit);
            if candidates.is_empty() && !rooms.has_room(&class.requirement, &is_busy) {
                // No node has room for such a job, so the other groups of this class are skipped.
                continue;
            }
            let offerable = state.offerable();
            let nodes = (0..offerable.min(allowed).min(turn_max)).map_while(|_| rooms.choose(&mut candidates));
            let chosen = distribute(now, group, state, nodes, view);
            let count = chosen.values().map(Vec::len).sum::<usize>() as u64;
            // The group gets another turn if only the share of its user has ended this one.
            let next = if count == turn_max && count < offerable { Some(group) } else { next };
            if is_shared {
                ledger.change(spec, count.cast_signed(), 0);
            }
            if chosen.is_empty() && !(self.has_fit_node(now, group, view) && unparked.next().is_some()) {
                self.park(now, group, view);
            }
            for (node, members) in chosen {
                self.assign_all(now, group, node, &members, view, out);
            }
            if let Some(next) = next {
                turns.add(next, class);
            }
        }
    }

    /// The node that has lost the process of a workspace, if it is back and can run it again. Only that node has the
    /// files that no save contains.
    pub(super) fn home_of(&self, now: Now, group: GroupId, view: &View) -> Option<NodeId> {
        let spec = view.spec(group).filter(|spec| matches!(spec.role, JobRole::Workspace(_)))?;
        let (key, attempt) = view.groups.get(&group)?.jobs.get(&Member::Only)?.attempts.last_key_value()?;
        let (node, seen, requirement) = (key.worker, view.nodes.get(&key.worker)?, &spec.requirement);
        let is_lost =
            attempt.finished.as_ref().map_or(attempt.lost.is_some(), |it| matches!(it.ending, Ending::Lost(_)));
        let fits = view.lacks(node, requirement, &seen.used()).is_empty()
            && seen.capacity.has_disk_for(spec)
            && view.admits(node, &spec.user, requirement)
            && !self.groups.get(&group)?.is_unfit(node, now, self.node_came_at);
        let is_back = seen.connected && view.is_up(node);
        (is_lost && is_back && (fits || seen.accepting() == Accepting::Starting)).then_some(node)
    }

    /// Ends the waiting jobs that may only run on nodes which were removed.
    fn end_stranded(&mut self, now: Now, view: &View, out: &mut Out) {
        let classes = self.backlog.classes().chain(self.planned.classes());
        let classes = classes.filter(|(class, _)| view.are_removed(&class.requirement.nodes));
        let stranded: Vec<GroupId> = classes.flat_map(|(_, queue)| queue.groups.keys().copied()).collect();
        for group in stranded {
            if let (Some(state), Some(spec), Some(live)) =
                (self.groups.get_mut(&group), view.spec(group), view.groups.get(&group))
            {
                state.close(Closed::NodesRemoved, spec, live);
            }
            self.end_queued(now, group, view, out);
            self.index(group, view);
        }
    }

    /// Whether a node could run jobs of the group if it had room. It can ask for them only while they are not parked.
    pub(super) fn has_fit_node(&self, now: Now, group: GroupId, view: &View) -> bool {
        let Some(spec) = view.spec(group) else { return false };
        view.nodes.iter().any(|(&node, seen)| {
            self.may_get(now, node, (group, spec), view)
                && seen.capacity.has_disk_for(spec)
                && view.lacks(node, &spec.requirement, &Reservation::default()).is_empty()
        })
    }

    /// Whether nothing but its resources keeps `node` from getting a queued job of the group.
    pub(super) fn may_get(&self, now: Now, node: NodeId, (group, spec): (GroupId, &GroupSpec), view: &View) -> bool {
        let state = &self.groups[&group];
        !state.is_unfit(node, now, self.node_came_at)
            && state.queued_for(now, (group, node), view).next().is_some()
            && !view.needs_upgrade(node, spec)
            && !view.is_booked_against(now.unix_ms, node, (group, spec))
    }

    /// Delays a group that does not fit the nodes with free resources. It is tried again when a node that could not
    /// prepare it may be tried again.
    pub(super) fn park(&mut self, now: Now, group: GroupId, view: &View) {
        let until = self.groups[&group].next_try(now).unwrap_or(now.at + PARKED_FOR);
        self.parked.insert(group, until);
        self.index(group, view);
    }

    /// Makes delayed groups available again when their time has come or a node was connected.
    pub(super) fn unpark(&mut self, now: Now, view: &View) {
        let came = self.node_came_at;
        let is_over = |until: &mut Timestamp| *until <= now.at || came == now.at;
        let ready: Vec<GroupId> =
            self.parked.extract_if(.., |_, until| is_over(until)).map(|(group, _)| group).collect();
        for group in ready {
            self.index(group, view);
            self.needs_placement = true;
        }
    }

    /// Handles the request of a worker with free resources for jobs like those of `group`. They are offered in their
    /// turn. With `limit_s`, only those that end within this many seconds.
    pub(crate) fn on_pull(
        &mut self,
        now: Now,
        from: NodeId,
        group: GroupId,
        (count, limit_s): (u32, Option<u64>),
        view: &View,
        out: &mut Out,
    ) {
        if self.on_invited(now, from, group, view, out) {
            return;
        }
        let mut ledger = self.ledger_for_quotas(view);
        // The worker would have asked for these jobs if it knew of them.
        let is_overlooked = |urgent: &ClassQueue| {
            let mut first = urgent.groups.keys().take(CHECKED_GROUPS_MAX);
            // A quota hides a class while an offer takes its room, also if that offer is then refused.
            let was_hidden = view.policy.limits_running() && urgent.is_busy(from, now.at);
            (was_hidden || urgent.may_be_unknown_to(from, now.at))
                && first
                    .find(|&&it| self.suits(now, (from, limit_s), it, view))
                    .is_some_and(|&it| self.allowed(&ledger, it, view) > 0)
        };
        let class = self.backlog.class_of(group).filter(|it| !self.backlog.more_urgent_than(it).any(is_overlooked));
        let class = class.filter(|class| !self.has_offered_more_urgent(now, class));
        let queue = class.and_then(|class| self.backlog.queue(class));
        let looked_at: Vec<GroupId> =
            queue.into_iter().flat_map(|queue| queue.in_order().take(CHECKED_GROUPS_MAX)).collect();
        let is_allowed = looked_at.first().is_some_and(|&first| self.allowed(&ledger, first, view) > 0);
        let mut left = (count as usize).min(OFFER_MAX);
        let mut offered_groups = Vec::new();
        for &waiting in looked_at.iter().filter(|_| is_allowed) {
            if left == 0 || offered_groups.len() == OFFERED_GROUPS_MAX {
                break;
            }
            if !self.suits(now, (from, limit_s), waiting, view) {
                continue;
            }
            let state = &self.groups[&waiting];
            let offerable = state.offerable().min(self.allowed(&ledger, waiting, view));
            let offerable = usize::try_from(offerable).unwrap_or(usize::MAX);
            let members: Vec<Member> = state.queued_for(now, (waiting, from), view).take(left.min(offerable)).collect();
            if members.is_empty() {
                continue;
            }
            left -= members.len();
            if let Some(spec) = view.spec(waiting).filter(|spec| view.policy.limits(spec)) {
                ledger.change(spec, (members.len() as u64).cast_signed(), 0);
            }
            offered_groups.push(waiting);
            self.assign(now, waiting, from, &members, view, out);
        }
        if offered_groups == [group] {
            return; // The offer itself is the reply.
        }
        if offered_groups.is_empty() {
            self.backlog.note_useless(group, from, now.at + USELESS_FOR);
        }
        // This message ends the reply, and it updates what the worker knows about waiting jobs.
        out.send(from, Message::Demands(self.demands(now, from, view)));
    }

    /// Whether an equal job of the same user with a higher priority was just offered, and may come back refused.
    fn has_offered_more_urgent(&self, now: Now, class: &Class) -> bool {
        let recent = self.last_offers.iter().filter(|(_, (_, at))| now.at < *at + REFUSED_WITHIN);
        let urgent = recent.filter(|(other, _)| other.is_more_urgent_than(class));
        let states = urgent.filter_map(|(_, (group, _))| self.groups.get(group));
        states.flat_map(|state| state.jobs.assignments().values()).any(|it| !it.confirmed)
    }

    /// Whether a job of `group` answers the request of `worker` for jobs that end within `limit_s`.
    fn suits(&self, now: Now, (worker, limit_s): (NodeId, Option<u64>), group: GroupId, view: &View) -> bool {
        view.spec(group).is_some_and(|spec| {
            self.may_get(now, worker, (group, spec), view)
                && self.home_of(now, group, view).is_none_or(|home| home == worker)
                && limit_s.is_none_or(|limit_s| spec.longest_s().unwrap_or(u64::MAX) <= limit_s)
        })
    }

    pub(super) fn assign_all(
        &mut self,
        now: Now,
        group: GroupId,
        worker: NodeId,
        members: &[Member],
        view: &View,
        out: &mut Out,
    ) {
        members.chunks(OFFER_MAX).for_each(|batch| self.assign(now, group, worker, batch, view, out));
    }

    pub(super) fn assign(
        &mut self,
        now: Now,
        group: GroupId,
        worker: NodeId,
        members: &[Member],
        view: &View,
        out: &mut Out,
    ) {
        let state = self.groups.get_mut(&group).expect("only jobs of coordinated groups are assigned");
        for &member in members {
            let record = view.groups.get(&group).and_then(|live| live.jobs.get(&member));
            let attempt = state.next_attempt(JobId { group, member }, record);
            state.jobs.assign(member, Assignment::new(now, attempt, worker, view));
            self.planning.is_due |= self.planning.turns.on_offered(attempt, worker);
        }
        self.replies_due_until = now.at + UNSURE_FOR;
        self.send_offer(group, worker, members, view, out);
        let class = self.backlog.class_of(group);
        // A worker may have pulled a job for which room was kept.
        self.planning.is_due |= class.is_some() && self.claims.groups().any(|it| self.backlog.class_of(it) == class);
        self.backlog.note_served(group, now.unix_ms);
        self.last_offers.retain(|_, (_, at)| now.at < *at + REFUSED_WITHIN);
        self.last_offers.extend(self.backlog.class_of(group).map(|class| (class.clone(), (group, now.at))));
        self.index(group, view);
    }

    pub(super) fn offer_again(
        &mut self,
        now: Now,
        group: GroupId,
        worker: NodeId,
        members: &[Member],
        view: &View,
        out: &mut Out,
    ) {
        let state = self.groups.get_mut(&group).expect("the caller checked that it exists");
        for member in members {
            let assignment = state.jobs.assignment_mut(*member).expect("the caller checked that it exists");
            (assignment.since, assignment.asked_at) = (now.at, now.at);
        }
        for batch in members.chunks(OFFER_MAX) {
            self.send_offer(group, worker, batch, view, out);
        }
    }

    fn send_offer(&self, group: GroupId, worker: NodeId, members: &[Member], view: &View, out: &mut Out) {
        let state = &self.groups[&group];
        let Some(live) = view.groups.get(&group) else { return };
        let Some(submitted) = &live.record.submitted else { return };
        let plan = |member: &Member| match (&state.sweep, member) {
            (Some(sweep), Member::Index(number)) => sweep.controller.plan(*number),
            _ => None,
        };
        let mut spec = (*submitted.spec).clone();
        spec.options.round = members.first().and_then(|member| state.rounds.get(member)).cloned();
        match members {
            [member] => plan(member).into_iter().for_each(|plan| plan.write_to(&mut spec)),
            // A plan and a round travel in the specification, so each such job needs its own offer.
            _ if spec.options.nodes.is_some() || members.iter().any(|member| plan(member).is_some()) => {
                return members.chunks(1).for_each(|member| self.send_offer(group, worker, member, view, out));
            }
            _ => {}
        }
        let checkpoints = members.iter().filter_map(|member| {
            let checkpoints = &live.jobs.get(member)?.checkpoints;
            (!checkpoints.is_empty()).then(|| (*member, checkpoints.clone()))
        });
        let checkpoints = checkpoints.collect();
        let members = members.iter().map(|member| (*member, state.jobs.assignments()[member].attempt.number)).collect();
        let offer = Offer { group, epoch: state.claim.epoch, members, checkpoints, spec, position: submitted.position };
        out.send(worker, Message::Offer(Box::new(offer)));
    }

    /// Announces waiting jobs to all nodes. This happens at once if jobs of a new class wait or if no jobs wait any
    /// more, otherwise at regular intervals.
    pub(super) fn announce(&mut self, now: Now, view: &View, out: &mut Out) {
        let since = self.announced_at.map(|at| now.at - at);
        let is_due = match since {
            None => !self.backlog.is_empty(),
            Some(_) if self.backlog.is_empty() => true,
            Some(since) => since >= ANNOUNCE_EVERY || (self.backlog.has_news() && since >= ANNOUNCE_PAUSE),
        };
        if !is_due {
            return;
        }
        let ledger = self.ledger_for_quotas(view);
        for node in view.peers().chain([view.me]) {
            out.send(node, Message::Demands(self.demands_within(&ledger, now, node, view)));
        }
        self.backlog.note_announced();
        self.announced_at = Some(now.at).filter(|_| !self.backlog.is_empty());
        self.announced_from = self.announced_from.wrapping_add(DEMANDS_MAX);
    }

    /// The waiting jobs that `node` could run, limited to one message.
    pub(super) fn demands(&self, now: Now, node: NodeId, view: &View) -> Vec<Demand> {
        self.demands_within(&self.ledger_for_quotas(view), now, node, view)
    }

    fn demands_within(&self, ledger: &Ledger, now: Now, node: NodeId, view: &View) -> Vec<Demand> {
        let classes = self.backlog.classes().count();
        let from = if classes > DEMANDS_MAX { self.announced_from % classes } else { 0 };
        let useful = |(_, queue): &(&Arc<Class>, &ClassQueue)| {
            !self.is_useless(now, node, queue)
                && queue.groups.keys().next().is_some_and(|&group| self.allowed(ledger, group, view) > 0)
        };
        let demands = self.backlog.classes().cycle().skip(from).take(classes).filter(useful).filter_map(demand);
        let mut bytes = 0;
        let fits = |demand: &Demand| {
            bytes += encode_body(demand).len();
            bytes <= DEMANDS_BYTES
        };
        let is_known = |demand: &Demand| view.spec(demand.group).is_some();
        let invitation = self.invitation(node, view);
        let is_other = |demand: &Demand| invitation.as_ref().is_none_or(|invited| !invited.asks_as(demand));
        let others = demands.filter(is_known).filter(is_other);
        invitation.clone().into_iter().chain(others).take(DEMANDS_MAX).take_while(fits).collect()
    }

    /// Whether `node` probably cannot run any of these jobs. This is only a quick check.
    fn is_useless(&self, now: Now, node: NodeId, queue: &ClassQueue) -> bool {
        let is_unfit = |group: &GroupId| self.groups[group].is_unfit(node, now, self.node_came_at);
        queue.is_useless(node, now.at) || (queue.groups.len() <= 8 && queue.groups.keys().all(is_unfit))
    }
}

fn wants_no_offer(node: NodeId, spec: &GroupSpec, view: &View) -> bool {
    view.nodes[&node].is_stalled || !view.admits(node, &spec.user, &spec.requirement)
}

/// Gives each of `nodes` the first queued job that it may get. A node appears once for each job that fits there.
pub(super) fn distribute(
    now: Now,
    group: GroupId,
    state: &GroupState,
    nodes: impl Iterator<Item = NodeId>,
    view: &View,
) -> BTreeMap<NodeId, Vec<Member>> {
    let (mut queues, mut taken, mut chosen) = (BTreeMap::new(), BTreeSet::new(), BTreeMap::<_, Vec<_>>::new());
    for node in nodes {
        let queue = queues.entry(node).or_insert_with(|| state.queued_for(now, (group, node), view));
        if let Some(member) = queue.find(|&member| taken.insert(member)) {
            chosen.entry(node).or_default().push(member);
        }
    }
    chosen
}

/// Summarizes the waiting jobs of a class. It contains the id of the youngest group. This group is placed last, so the
/// id remains valid longest.
fn demand((class, queue): (&Arc<Class>, &ClassQueue)) -> Option<Demand> {
    let (oldest, youngest) = (queue.groups.first_key_value()?.0, queue.groups.last_key_value()?.0);
    Some(Demand {
        group: *youngest,
        waiting: u32::try_from(queue.jobs).unwrap_or(u32::MAX),
        requirement: class.requirement.clone(),
        user: class.user.clone(),
        project: class.project.clone(),
        priority: class.priority.0,
        submitted_unix_ms: oldest.unix_ms(),
    })
}
