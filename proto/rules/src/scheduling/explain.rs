//! Explains why a job waits, and what would help. The result is data; the command line turns it into text.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proto::cluster::live_group::LiveGroup;
use proto::model::capacity::{Reservation, UnmetRequirement};
use proto::model::id::{AttemptId, GroupId, JobId, Member, NodeId};
use proto::model::job::{GroupSpec, JobState};
use proto::model::size::ByteSize;
use proto::people::Booking;

pub use super::quota_wait::QuotaWait;
use super::quota_wait::timeout_within;
use crate::cluster::view::{NodeView, View};
use crate::scheduling::coordinator::Coordinator;
use crate::scheduling::plan::running;
use crate::scheduling::verdict::visible_state;

/// The jobs of an array start in about their order. So the search for a waiting one begins this far before the number
/// of those that have begun, and compares this many.
const SEARCHED_MAX: usize = 1_000;

/// The state of an unfinished job, as this node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Explanation {
    /// For a whole array, this is its next waiting job if it has one.
    pub job: JobId,
    pub state: JobState,
    /// The node that coordinates the job. `None` if the submission has not arrived here.
    pub coordinator: Option<NodeId>,
    /// Whether this node can reach the coordinator.
    pub coordinator_up: bool,
    /// The node that has accepted or runs the job. Before the job runs, only its coordinator knows this.
    pub worker: Option<NodeId>,
    /// The accepted or running attempt.
    pub attempt: Option<AttemptId>,
    /// Jobs that must end first. Only the coordinator knows them.
    pub waits_for: Vec<JobId>,
    /// All nodes with the requirements that they do not meet now, the most suitable first. An empty list means that the
    /// job fits there.
    pub nodes: Vec<(NodeId, Vec<UnmetRequirement>)>,
    /// Unreachable nodes that have the job's files, if no reachable node has them. Only the coordinator knows them.
    pub unreachable_files: Option<Vec<AwayNode>>,
    /// The quota that lets no further job of the group start.
    pub quota: Option<QuotaWait>,
    /// A timeout with which the job would end before the bookings that alone keep it out.
    pub timeout_before_booking_s: Option<u64>,
    /// The largest number of nodes with equal GPUs that could run a rank of the job if they were idle.
    pub alike: usize,
    /// Nodes with equal numbers are alike.
    pub kinds: BTreeMap<NodeId, usize>,
    /// Why nodes do not give the job room that looks free. Each of them also has an unmet requirement.
    pub obstacles: BTreeMap<NodeId, NodeObstacle>,
    /// The nodes that keep room for the job.
    pub reserved_on: BTreeSet<NodeId>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeObstacle {
    /// The node keeps room, and this number of idle GPUs, for an earlier job.
    Reserved { job: JobId, spec: Arc<GroupSpec>, gpus: usize },
    /// The job does not fit beside the services and workspaces there. This is one of them.
    Endless { job: JobId, spec: Arc<GroupSpec> },
    /// With the name of the booking.
    Booked(String, Booking),
    /// The node keeps CPUs and memory for its free GPUs.
    KeptForGpus,
    /// The node is up, but the coordinator has no direct link to it.
    NoLink,
}

/// For each group, the nodes that could not prepare one of its jobs, and what they lacked.
pub type UnfitNodes = BTreeMap<GroupId, BTreeMap<NodeId, UnmetRequirement>>;

impl Explanation {
    /// Adds what the coordinator knows.
    pub fn add_unfit(&mut self, unfit: &BTreeMap<NodeId, UnmetRequirement>) {
        for (node, lacks) in &mut self.nodes {
            let why = unfit.get(node).filter(|why| !lacks.contains(why));
            if why == Some(&UnmetRequirement::NotAlive) {
                self.obstacles.insert(*node, NodeObstacle::NoLink);
            }
            lacks.extend(why.cloned());
        }
        self.sort_by_fit();
        if unfit.values().any(|why| *why == UnmetRequirement::Files) {
            self.unreachable_files.get_or_insert_default();
        }
    }

    /// Adds what depends on the time: the bookings of others, and a quota that is kept for an earlier job.
    #[must_use]
    pub fn at_time(mut self, view: &View, now_unix_ms: u64) -> Self {
        let Some(spec) = view.spec(self.job.group).filter(|spec| spec.requirement.cpu_milli > 0) else { return self };
        self.quota = self.quota.or_else(|| QuotaWait::kept(now_unix_ms, self.job.group, view));
        // By the kind of node, the seconds for which each node with room is not booked.
        let mut free_for_s: BTreeMap<_, Vec<u64>> = BTreeMap::new();
        for (node, lacks) in &mut self.nodes {
            let booking = view.policy.booking_of_others(now_unix_ms, *node, (&spec.user, &spec.project));
            let booking = booking.filter(|_| view.is_booked_against(now_unix_ms, *node, (self.job.group, spec)));
            if lacks.is_empty() {
                let left_s = booking.map_or(u64::MAX, |(_, booking)| booking.starts_in_s(now_unix_ms));
                free_for_s.entry(self.kinds.get(node)).or_default().push(left_s);
            }
            if let Some((name, booking)) = booking {
                self.obstacles.insert(*node, NodeObstacle::Booked(name.clone(), booking.clone()));
                lacks.retain(|unmet| *unmet != UnmetRequirement::NotAccepting);
                lacks.push(UnmetRequirement::NotAccepting);
            }
        }
        let of_kinds = free_for_s.into_values().filter_map(|mut times| {
            times.sort_unstable();
            times.into_iter().nth_back(spec.node_count().min.saturating_sub(1) as usize)
        });
        let left_s = of_kinds.max().filter(|&left_s| left_s < u64::MAX);
        self.timeout_before_booking_s = left_s.and_then(|left_s| timeout_within(spec, left_s));
        self.sort_by_fit();
        self
    }

    /// The largest number of nodes that are alike and have room now.
    #[must_use]
    pub fn free_alike(&self) -> usize {
        self.most_alike(<[_]>::is_empty)
    }

    fn most_alike(&self, counts: impl Fn(&[UnmetRequirement]) -> bool) -> usize {
        let mut kinds: BTreeMap<_, usize> = BTreeMap::new();
        for (node, _) in self.nodes.iter().filter(|(_, lacks)| counts(lacks)) {
            *kinds.entry(self.kinds.get(node)).or_default() += 1;
        }
        kinds.into_values().max().unwrap_or(0)
    }

    fn sort_by_fit(&mut self) {
        let (reserved_on, obstacles) = (&self.reserved_on, &self.obstacles);
        self.nodes.sort_by_key(|(node, lacks)| {
            let is_other = !lacks.is_empty() && !reserved_on.contains(node);
            let is_blocked = matches!(obstacles.get(node), Some(NodeObstacle::Endless { .. }));
            (
                is_other,
                !lacks.iter().all(UnmetRequirement::is_passing),
                is_blocked,
                lacks.iter().max().map(distance),
                lacks.len(),
                *node,
            )
        });
    }
}

/// Orders by severity. Of two nodes that lack the same, the one that has more of it is closer.
fn distance(unmet: &UnmetRequirement) -> (UnmetRequirement, Reverse<u64>) {
    use UnmetRequirement as Unmet;
    let (kind, amount) = match *unmet {
        Unmet::CpuBusy { free } => (Unmet::CpuBusy { free: 0 }, free.into()),
        Unmet::MemoryBusy { free } => (Unmet::MemoryBusy { free: ByteSize(0) }, free.0),
        Unmet::GpuBusy { free } => (Unmet::GpuBusy { free: 0 }, free.into()),
        Unmet::Cpu { total } => (Unmet::Cpu { total: 0 }, total.into()),
        Unmet::Memory { total } => (Unmet::Memory { total: ByteSize(0) }, total.0),
        Unmet::Gpu { total } => (Unmet::Gpu { total: 0 }, total.into()),
        _ => (unmet.clone(), 0),
    };
    (kind, Reverse(amount))
}

/// An unreachable node that has the files of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AwayNode {
    pub node: NodeId,
    /// When it became unreachable, in milliseconds since 1970. `None` if that was before this daemon was started.
    pub since_unix_ms: Option<u64>,
}

/// Unreachable nodes that have the files of `spec`: the accepting node `author`, and nodes whose last advert lists the
/// bundle.
fn unreachable_files(author: NodeId, spec: &GroupSpec, view: &View) -> Vec<AwayNode> {
    let manifest = spec.bundle.map(|bundle| bundle.manifest);
    let says_so = |seen: &NodeView| {
        seen.advert.as_ref().zip(manifest).is_some_and(|(advert, manifest)| advert.has_bundle(manifest))
    };
    let away = view.nodes.iter().filter(|&(&node, seen)| !view.is_up(node) && (node == author || says_so(seen)));
    away.map(|(&node, seen)| AwayNode { node, since_unix_ms: seen.away_since_unix_ms }).collect()
}

/// What only the coordinator of `group` knows: the nodes that have handed a job back, and, for a job on several nodes,
/// those to which it has no link.
pub(crate) fn unfit(group: GroupId, view: &View, coordinator: &Coordinator) -> BTreeMap<NodeId, UnmetRequirement> {
    let mut unfit = coordinator.unfit(group);
    let is_mine = || view.groups.get(&group).and_then(|it| it.record.claim).is_some_and(|it| it.coordinator == view.me);
    if view.spec(group).is_some_and(|spec| spec.node_count().min > 1) && is_mine() {
        let unlinked = view.peers().filter(|node| !view.nodes[node].connected);
        unfit.extend(unlinked.map(|node| (node, UnmetRequirement::NotAlive)));
    }
    unfit
}

/// The job of an array that waits for room. If there is none, it is one that is on hold or being prepared.
fn next_waiting(group: GroupId, live: &LiveGroup, view: &View, coordinator: &Coordinator) -> Option<JobId> {
    let spec = view.spec(group)?;
    let begun = u64::from(live.record.tally.running) + u64::from(live.record.tally.ended());
    if spec.array.is_empty() || begun >= spec.len() {
        return None;
    }
    let skipped = usize::try_from(begun).unwrap_or(usize::MAX).saturating_sub(SEARCHED_MAX);
    let indices = spec.array.iter().skip(skipped).chain(spec.array.iter().take(skipped));
    let waiting = indices.map(|index| JobId { group, member: Member::Index(index) }).filter(|&job| {
        let has_begun = |record| visible_state(spec, job, record) != JobState::Queued;
        !live.ended.contains(job.member) && !live.jobs.get(&job.member).is_some_and(has_begun)
    });
    let mut waiting = waiting.take(SEARCHED_MAX).peekable();
    let first = waiting.peek().copied();
    waiting.find(|&job| coordinator.assignment(job).is_none() && !view.is_on_hold(job)).or(first)
}

/// What `node` lacks for a job of `group`, and what takes the room that looks free.
fn lacks_on(
    view: &View,
    node: NodeId,
    group: GroupId,
    spec: &GroupSpec,
    used: &Reservation,
) -> (Vec<UnmetRequirement>, Option<NodeObstacle>) {
    let seen = &view.nodes[&node];
    let requirement = &spec.requirement;
    let earlier = seen.reserved.iter().take_while(|room| room.job.group != group);
    let mut taken = used.clone();
    taken.gpus.extend(earlier.clone().flat_map(|room| room.gpus.iter().cloned()));
    let mut lacks = view.lacks(node, requirement, &taken);
    let fits = seen.capacity.fits(requirement, used);
    let reserved = earlier.filter(|_| requirement.cpu_milli > 0).find_map(|room| {
        let other = &view.groups.get(&room.job.group)?.record.submitted.as_ref()?.spec;
        let is_in_the_way = match fits {
            true => !seen.capacity.may_overtake(requirement, &other.requirement, used),
            false => requirement.gpus > 0 && !room.gpus.is_empty(),
        };
        is_in_the_way.then(|| NodeObstacle::Reserved { job: room.job, spec: other.clone(), gpus: room.gpus.len() })
    });
    let is_kept = |unmet: &UnmetRequirement| {
        matches!(unmet, UnmetRequirement::CpuBusy { .. } | UnmetRequirement::MemoryBusy { .. })
    };
    let obstacle = reserved.or((fits && lacks.iter().any(is_kept)).then_some(NodeObstacle::KeptForGpus));
    if obstacle.is_some() && lacks.is_empty() {
        lacks.push(UnmetRequirement::NotAccepting);
    }
    let is_too_large = spec.node_count().min > 1 && !seen.capacity.has_disk_for(spec);
    let more = [
        (!view.admits(node, &spec.user, requirement)).then_some(UnmetRequirement::NotAccepting),
        view.needs_upgrade(node, spec)
            .then(|| UnmetRequirement::Label(proto::model::protocol::label(requirement.protocol))),
        is_too_large.then_some(UnmetRequirement::Disk),
    ];
    let more = Vec::from_iter(more.into_iter().flatten().filter(|unmet| !lacks.contains(unmet)));
    lacks.extend(more);
    (lacks, obstacle)
}

/// The nodes on which services and workspaces leave too few GPUs for a job of `spec`.
fn endless_obstacles(view: &View, spec: &GroupSpec) -> BTreeMap<NodeId, NodeObstacle> {
    let mut held: BTreeMap<NodeId, (u64, NodeObstacle)> = BTreeMap::new();
    for (attempt, node) in running::logged(view).take_while(|_| spec.requirement.gpus > 0) {
        let submitted = view.groups.get(&attempt.job.group).and_then(|live| live.record.submitted.as_ref());
        let is_endless = |it: &&Arc<GroupSpec>| it.stays() && it.timeout_s == 0 && !it.requirement.is_preemptible();
        if let Some(other) = submitted.map(|it| &it.spec).filter(is_endless).filter(|it| it.requirement.gpus > 0) {
            let obstacle = NodeObstacle::Endless { job: attempt.job, spec: other.clone() };
            held.entry(node).or_insert((0, obstacle)).0 += other.requirement.gpu_milli();
        }
    }
    let is_too_much = |node: &NodeId, milli: u64| {
        let all = view.nodes.get(node).map_or(0, |seen| seen.capacity.gpus.len() as u64 * 1_000);
        all < milli + spec.requirement.gpu_milli()
    };
    held.into_iter().filter(|(node, (milli, _))| is_too_much(node, *milli)).map(|(node, (_, it))| (node, it)).collect()
}

pub(crate) fn explain(
    job: JobId,
    view: &View,
    coordinator: &Coordinator,
    own_used: &Reservation,
) -> Option<Explanation> {
    let live = view.groups.get(&job.group)?;
    let job =
        if job.member == Member::Only { next_waiting(job.group, live, view, coordinator) } else { None }.unwrap_or(job);
    let claim = live.record.claim;
    let assignment = coordinator.assignment(job);
    let spec = view.spec(job.group);
    let known = spec.zip(live.jobs.get(&job.member));
    let state = match known.map_or_else(|| live.state(job.member), |(spec, record)| visible_state(spec, job, record)) {
        JobState::Queued if assignment.is_some() => JobState::Preparing,
        state => state,
    };
    let running = live.jobs.get(&job.member).and_then(|record| record.running().next_back());
    let unfit = unfit(job.group, view, coordinator);
    let submitted =
        live.record.submitted.as_ref().filter(|_| unfit.values().any(|why| *why == UnmetRequirement::Files));
    let mut explanation = Explanation {
        job,
        state,
        coordinator: claim.map(|claim| claim.coordinator),
        coordinator_up: claim.is_some_and(|claim| view.is_up(claim.coordinator)),
        worker: running.map(|key| key.worker).or(assignment.map(|(_, worker)| worker)),
        attempt: running.map(|key| key.id(job)).or(assignment.map(|(attempt, _)| attempt)),
        waits_for: coordinator.waits_for(job.group),
        nodes: Vec::new(),
        unreachable_files: submitted.map(|it| unreachable_files(it.position.log.author, &it.spec, view)),
        quota: coordinator.quota_room(job.group, view).err().map(|it| QuotaWait::reached(it, job.group, view)),
        timeout_before_booking_s: None,
        alike: 0,
        kinds: BTreeMap::new(),
        obstacles: BTreeMap::new(),
        reserved_on: BTreeSet::new(),
    };
    let project = spec.filter(|spec| spec.requirement.nodes.len() != 1).map(|spec| &spec.project);
    let aside = Vec::from_iter(view.failures.set_aside().filter(|it| Some(&it.project) == project).map(|it| it.node));
    let mut kinds = BTreeMap::new();
    let mut endless = spec.map(|spec| endless_obstacles(view, spec)).unwrap_or_default();
    for (&node, seen) in view.nodes.iter().filter(|(_, seen)| seen.advert.is_some()) {
        let used = if node == view.me { own_used.clone() } else { seen.used() };
        let (mut lacks, obstacle) = spec.map(|spec| lacks_on(view, node, job.group, spec, &used)).unwrap_or_default();
        if aside.contains(&node) && !lacks.contains(&UnmetRequirement::NotAccepting) {
            lacks.push(UnmetRequirement::NotAccepting);
        }
        let next_kind = kinds.len();
        let kind = kinds.entry(spec.map(|spec| seen.capacity.kind(&spec.requirement))).or_insert(next_kind);
        explanation.kinds.insert(node, *kind);
        let obstacle = endless.remove(&node).filter(|_| !lacks.is_empty()).or(obstacle);
        explanation.obstacles.extend(obstacle.map(|obstacle| (node, obstacle)));
        if view.is_up(node) && seen.reserved.iter().any(|room| room.job.group == job.group) {
            explanation.reserved_on.insert(node);
        }
        explanation.nodes.push((node, lacks));
    }
    explanation.add_unfit(&unfit);
    explanation.alike = explanation.most_alike(|lacks| lacks.iter().all(UnmetRequirement::is_passing));
    Some(explanation)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::membership::Liveness;
    use crate::test_support::{
        ME, THREE, TWO, advert, at, capacity, did, group, job, learned, record, reply, running, spec,
    };
    use crate::test_support::{submitted, view};
    use proto::cluster::message::{Accepting, OfferReply};

    #[test]
    fn a_waiting_job_lists_unmet_requirements_of_all_nodes() {
        let mut view = view(&[TWO, THREE]);
        view.on_advert(TWO, advert(2, &capacity(500), Accepting::Yes));
        submitted(&mut view, group(7), spec(1_000), 1, THREE);
        let used = Reservation { cpu_milli: 3_500, ..Reservation::default() };
        let explained = |view: &View| explain(job(7), view, &Coordinator::default(), &used).expect("it has not ended");
        let busy = (ME, vec![UnmetRequirement::CpuBusy { free: 500 }]);
        let waits = Explanation {
            job: job(7),
            state: JobState::Queued,
            coordinator: Some(THREE),
            coordinator_up: true,
            worker: None,
            attempt: None,
            waits_for: Vec::new(),
            nodes: vec![(THREE, Vec::new()), busy, (TWO, vec![UnmetRequirement::Cpu { total: 500 }])],
            unreachable_files: None,
            quota: None,
            timeout_before_booking_s: None,
            alike: 2,
            kinds: [(ME, 0), (TWO, 0), (THREE, 0)].into(),
            obstacles: BTreeMap::new(),
            reserved_on: BTreeSet::new(),
        };
        assert_eq!(explained(&view), waits);
        assert_eq!(explain(job(8), &view, &Coordinator::default(), &used), None);
        learned(&mut view, job(7), &record([(1, 1, TWO, running())]));
        let attempt = Some(crate::test_support::attempt(7, 1, 1));
        assert_eq!(explained(&view), Explanation { state: JobState::Running, worker: Some(TWO), attempt, ..waits });
        view.nodes.get_mut(&THREE).expect("a peer").liveness = Some(Liveness::Down);
        assert!(!explained(&view).coordinator_up);
        let ended =
            crate::test_support::ended(crate::test_support::attempt(7, 1, 1), proto::Ending::Exited { code: 0 });
        learned(&mut view, job(7), &record([(1, 1, TWO, ended)]));
        assert_eq!(explained(&view).state, JobState::Running, "it is not queued again while its outcome is written");
    }

    fn explained(view: &View, job: JobId) -> Explanation {
        explain(job, view, &Coordinator::default(), &Reservation::default()).expect("it has not ended")
    }

    /// Gives `node` four GPUs, of which the first `busy` are leased.
    fn with_gpus(view: &mut View, node: NodeId, busy: usize) {
        let uuids = ["0", "1", "2", "3"].map(str::to_owned);
        let gpus = uuids.iter().map(|uuid| proto::Gpu { uuid: uuid.clone(), ..proto::Gpu::default() }).collect();
        let mut advert = advert(2, &proto::Capacity { gpus, ..capacity(4_000) }, Accepting::Yes);
        advert.used.gpus = uuids.into_iter().take(busy).collect();
        view.on_advert(node, advert);
    }

    fn wants_gpus(gpus: u32) -> GroupSpec {
        crate::test_support::changed(spec(100), |spec| spec.requirement.gpus = gpus)
    }

    #[test]
    fn the_closest_node_has_the_most_room_or_keeps_it_for_the_job() {
        let mut view = view(&[TWO, THREE]);
        with_gpus(&mut view, TWO, 4);
        with_gpus(&mut view, THREE, 1);
        submitted(&mut view, group(7), wants_gpus(4), 1, ME);
        assert_eq!(explained(&view, job(7)).nodes[0], (THREE, vec![UnmetRequirement::GpuBusy { free: 3 }]));
        let room = proto::cluster::reserved::ReservedRoom { job: job(7), gpus: BTreeSet::new() };
        view.nodes.get_mut(&TWO).expect("a peer").reserved.push(room);
        assert_eq!(explained(&view, job(7)).nodes[0].0, TWO);
    }

    #[test]
    fn reserved_gpus_are_not_free_for_other_jobs() {
        let mut view = view(&[TWO]);
        with_gpus(&mut view, TWO, 1);
        submitted(&mut view, group(7), wants_gpus(4), 1, ME);
        submitted(&mut view, group(8), wants_gpus(1), 1, ME);
        submitted(&mut view, group(9), spec(100), 1, ME);
        let room =
            proto::cluster::reserved::ReservedRoom { job: job(7), gpus: ["1", "2", "3"].map(str::to_owned).into() };
        view.nodes.get_mut(&TWO).expect("a peer").reserved.push(room);
        let small = explained(&view, job(8));
        assert_eq!(small.nodes[0], (TWO, vec![UnmetRequirement::GpuBusy { free: 0 }]));
        assert_eq!(small.obstacles[&TWO], NodeObstacle::Reserved { job: job(7), spec: wants_gpus(4).into(), gpus: 3 });
        assert_eq!(explained(&view, job(7)).nodes[0], (TWO, vec![UnmetRequirement::GpuBusy { free: 3 }]));
        assert_eq!(explained(&view, job(9)).obstacles, BTreeMap::new(), "it takes nothing that the large job needs");
    }

    #[test]
    fn a_booking_keeps_a_job_out_until_it_ends() {
        let mut view = view(&[]);
        submitted(&mut view, group(7), spec(100), 1, ME);
        let holder = proto::people::BookedFor::Maintenance;
        let booking = Booking { holder, nodes: [ME].into(), from_unix_ms: 1_000, until_unix_ms: 9_000 };
        view.policy.bookings.insert("fans".to_owned(), booking.clone());
        let at = |now_unix_ms| explained(&view, job(7)).at_time(&view, now_unix_ms);
        assert_eq!((at(0).free_alike(), &at(0).obstacles[&ME]), (0, &NodeObstacle::Booked("fans".to_owned(), booking)));
        assert_eq!(at(9_000).free_alike(), 1);
        view.policy.bookings.values_mut().for_each(|it| it.holder = proto::people::BookedFor::User("bob".to_owned()));
        let mut preemptible = spec(100);
        preemptible.requirement.flags.is_preemptible = true;
        submitted(&mut view, group(8), preemptible, 1, ME);
        let is_kept_out = |number| {
            explained(&view, job(number))
                .at_time(&view, 0)
                .obstacles
                .get(&ME)
                .is_some_and(|it| matches!(it, NodeObstacle::Booked(..)))
        };
        assert_eq!([7, 8].map(is_kept_out), [true, false], "a preemptible job may use the node of another user");
    }

    #[test]
    fn a_job_that_reaches_into_a_booking_learns_a_timeout_that_ends_before_it() {
        let mut view = view(&[TWO]);
        submitted(&mut view, group(7), spec(100), 1, ME);
        let mut wide = spec(100);
        wide.options.nodes = Some(proto::model::round::NodeCount { min: 2, max: 2 });
        submitted(&mut view, group(8), wide, 1, ME);
        let timeouts =
            |view: &View| [7, 8].map(|it| explained(view, job(it)).at_time(view, 0).timeout_before_booking_s);
        assert_eq!(timeouts(&view), [None, None]);
        for (node, from_s, expected) in [(ME, 70, [None, Some(45)]), (TWO, 3_700, [Some(3_060), Some(45)])] {
            let holder = proto::people::BookedFor::Maintenance;
            let booking =
                Booking { holder, nodes: [node].into(), from_unix_ms: from_s * 1_000, until_unix_ms: u64::MAX };
            view.policy.bookings.insert(node.to_string(), booking);
            assert_eq!(timeouts(&view), expected);
        }
    }

    #[test]
    fn a_job_on_two_nodes_names_the_node_without_a_link() {
        let mut view = view(&[TWO]);
        let mut wide = spec(100);
        wide.options.nodes = Some(proto::model::round::NodeCount { min: 2, max: 2 });
        submitted(&mut view, group(7), wide, 1, ME);
        assert_eq!(explained(&view, job(7)).free_alike(), 2);
        view.nodes.get_mut(&TWO).expect("a peer").connected = false;
        let waits = explained(&view, job(7));
        assert_eq!((waits.free_alike(), waits.alike, &waits.obstacles[&TWO]), (1, 2, &NodeObstacle::NoLink));
    }

    #[test]
    fn an_array_is_explained_by_a_job_that_waits() {
        use crate::test_support::{array, attempt, edit_group, ended, member};
        let mut view = view(&[]);
        submitted(&mut view, group(7), array(5_000), 1, ME);
        let live = view.groups.get_mut(&group(7)).expect("submitted before");
        (1..=3_000).for_each(|index| live.ended.insert(Member::Index(index), JobState::Completed));
        edit_group(&mut view, group(7), |record| record.tally.completed = 3_000);
        let success = ended(attempt(7, 1, 1), proto::Ending::Exited { code: 0 });
        learned(&mut view, member(7, 3_001), &record([(1, 1, ME, success)]));
        let waits = explained(&view, job(7));
        assert_eq!((waits.job, waits.state), (member(7, 3_002), JobState::Queued), "3001 only lacks its outcome");
    }

    #[test]
    fn a_job_with_unreachable_files_lists_the_nodes_that_have_them() {
        let mut view = view(&[TWO, THREE]);
        let bundle = proto::model::job::BundleRef { manifest: proto::ContentId([4; 32]), total_bytes: 5, files: 6 };
        submitted(&mut view, group(7), GroupSpec { bundle: Some(bundle), ..spec(1_000) }, 1, ME);
        for (node, bundles) in [(TWO, Vec::new()), (THREE, vec![[4; 8]])] {
            let seen = view.nodes.get_mut(&node).expect("a peer");
            (seen.liveness, seen.away_since_unix_ms) = (Some(Liveness::Down), Some(55));
            seen.advert.as_mut().expect("heard").bundles = bundles;
        }
        let mut coordinator = Coordinator::default();
        did(|out| coordinator.on_group(at(0), group(7), true, &view, out));
        did(|out| coordinator.work(at(0), false, Reservation::default, &view, out));
        let explained = |coordinator: &Coordinator| {
            explain(job(7), &view, coordinator, &Reservation::default()).expect("it has not ended")
        };
        let prepares = explained(&coordinator);
        assert_eq!(
            (prepares.state, prepares.worker, prepares.unreachable_files),
            (JobState::Preparing, Some(ME), None)
        );
        let back = OfferReply { lacks: vec![UnmetRequirement::Files], ..reply(7, 1, &[], &[1]) };
        did(|out| coordinator.on_offer_reply(at(1), ME, &back, &view, out));
        let waits = explained(&coordinator);
        assert_eq!((waits.state, &waits.nodes[0]), (JobState::Queued, &(TWO, vec![UnmetRequirement::NotAlive])));
        assert!(waits.nodes.contains(&(ME, vec![UnmetRequirement::Files])));
        assert_eq!(waits.unreachable_files, Some(vec![AwayNode { node: THREE, since_unix_ms: Some(55) }]));
    }
}
