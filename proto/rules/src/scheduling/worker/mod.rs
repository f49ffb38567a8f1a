//! The worker: the part of a node that runs jobs. It accepts or refuses offers, reserves resources and asks
//! coordinators for waiting jobs.
//!
//! Only the worker decides whether a job runs on its node. So reservations never exceed the node's capacity. Only
//! [`crate::core`] calls it. [`crate::scheduling::pull`] decides which jobs it asks for.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use proto::cluster::message::Accepting;
use proto::history::entry::Position;
use proto::history::event::{AttemptFinished, Event};
use proto::history::record::{CheckpointMap, Claim, JobRecord};
use proto::injected_bug::{self, InjectedBug};
use proto::model::capacity::{Capacity, Reservation};
use proto::model::id::{AttemptId, GroupId, JobId, Member, NodeId};
use proto::model::job::{Ending, GroupSpec, LostReason};
use proto::model::time::Now;
use proto::model::time::Timestamp;
use proto::sweep::Definition;

use crate::checkpoint::for_attempt;
use crate::cluster::view::View;
use crate::effects::core_io::{Effect, Run};
use crate::effects::outbox::Out;
use crate::scheduling::pull::Pull;
use crate::scheduling::waiting::AcceptedAttempts;
use crate::storage::holders::providers;

/// Delay before the start of a job is written to the log. A job that ends earlier needs only one event instead of two.
pub(crate) const REPORT_START_AFTER: Duration = Duration::from_millis(30);
/// A suspicious attempt starts after this time even if no other node has confirmed that it knows about it.
const ANNOUNCE_FOR: Duration = Duration::from_millis(2_000);
/// From this epoch on, all attempts of a group are suspicious, because two coordinators were lost.
const SUSPICIOUS_EPOCH: u32 = 3;
/// Number of jobs at the front of the queue that are checked for free resources. So a job can overtake others that do
/// not fit yet.
const OVERTAKE_MAX: usize = 16;

mod backfill;
mod copies;
mod edited;
mod handover;
mod invariants;
mod kept_room;
mod leases;
mod leaving;
mod offers;
mod preemption;
mod ranks;
mod resources;
mod stops;

pub(crate) use backfill::WaitingJob;
pub(crate) use copies::STANDSTILL_MIN;

/// The state of the worker.
#[derive(Debug)]
pub(crate) struct Worker {
    /// The node's own capacity plus the labels that users have set. Offers are checked against it.
    capacity: Capacity,
    own_capacity: Capacity,
    capacity_revision: u64,
    user_labels: BTreeMap<String, String>,
    accepting: Accepting,
    used: Reservation,
    slots: BTreeMap<AttemptId, Slot>,
    /// The work that each started attempt had at some time.
    work: BTreeMap<AttemptId, copies::AttemptWork>,
    /// The last measurements.
    memory_used: BTreeMap<AttemptId, proto::model::size::ByteSize>,
    waiting: AcceptedAttempts,
    announced: BTreeSet<AttemptId>,
    preemption: preemption::Preemption,
    /// The claims of waiting jobs, in the order in which they are served.
    kept: Vec<kept_room::KeptRoom>,
    /// Attempts of planned jobs that have given their room back in this step.
    vacated: Vec<AttemptId>,
    ranks: BTreeMap<AttemptId, ranks::Rank>,
    /// Accepted CPUs for each user and project, in thousandths. Waiting jobs are included.
    shares: BTreeMap<String, BTreeMap<String, u64>>,
    fences: BTreeMap<GroupId, Claim>,
    /// Jobs that a user has stopped, and when they end even if their records do not show that.
    unstored_stops: BTreeMap<JobId, Timestamp>,
    pull: Pull,
    /// Start times that are not in the log yet. `due` says when to write them, in order.
    unreported: BTreeMap<AttemptId, u64>,
    due: VecDeque<(Timestamp, AttemptId)>,
    /// Attempts whose end is being written to the log. They use no resources any more, but their records do not show
    /// the end yet.
    ending: BTreeSet<AttemptId>,
    /// Coordinators that asked which jobs this worker has before the runner had reported them. `questions` are about
    /// one group, `recounts` about all groups.
    questions: BTreeMap<GroupId, (NodeId, u32)>,
    recounts: BTreeMap<NodeId, u64>,
    /// A job failed because the disk was full. Until this time, no jobs are accepted, even if the last measurement
    /// showed free space.
    disk_full_until: Timestamp,
    /// Too many events wait to be written to this node's log. The results of further jobs would have to wait as well.
    is_log_behind: bool,
    /// The last time that this node wrote to its disk before it was started, in milliseconds since 1970.
    last_alive_unix_ms: u64,
}

/// An attempt that this worker has accepted.
#[derive(Debug)]
struct Slot {
    spec: Arc<GroupSpec>,
    /// The definition in `spec`, if the attempt is a trial that has been offered. It is parsed once for each offer.
    definition: Option<Arc<Definition>>,
    /// Position of the submission in the log. `None` for an attempt that was started before the daemon restarted; its
    /// files are already here.
    position: Option<Position>,
    accepted_at: Timestamp,
    /// The checkpoints that the coordinator knew.
    checkpoints: CheckpointMap,
    /// The last edited timeout that was passed to the daemon, in seconds.
    timeout_s: Option<u64>,
    phase: Phase,
}

#[derive(Debug)]
enum Phase {
    /// Accepted in advance. No resources are reserved yet.
    Waiting,
    /// Waits until preemptible attempts have given way.
    Claiming,
    /// The start is written to the log before the process is started; see [`is_suspicious`].
    Announced { reservation: Reservation, until: Timestamp, seq: Option<u64> },
    /// Passed to the daemon, which prepares and runs it.
    Running { reservation: Reservation, since: Timestamp, halted: bool },
}

impl Worker {
    pub(crate) fn new(capacity: Capacity) -> Self {
        Self {
            own_capacity: capacity.clone(),
            capacity_revision: 0,
            capacity,
            user_labels: BTreeMap::new(),
            accepting: Accepting::Starting,
            used: Reservation::default(),
            slots: BTreeMap::new(),
            work: BTreeMap::new(),
            memory_used: BTreeMap::new(),
            waiting: AcceptedAttempts::default(),
            announced: BTreeSet::new(),
            preemption: preemption::Preemption::default(),
            kept: Vec::new(),
            vacated: Vec::new(),
            ranks: BTreeMap::new(),
            shares: BTreeMap::new(),
            fences: BTreeMap::new(),
            unstored_stops: BTreeMap::new(),
            pull: Pull::default(),
            unreported: BTreeMap::new(),
            due: VecDeque::new(),
            ending: BTreeSet::new(),
            questions: BTreeMap::new(),
            recounts: BTreeMap::new(),
            disk_full_until: Timestamp::default(),
            is_log_behind: false,
            last_alive_unix_ms: 0,
        }
    }

    pub(crate) fn set_last_alive(&mut self, unix_ms: u64) {
        self.last_alive_unix_ms = unix_ms;
    }

    pub(crate) fn set_log_behind(&mut self, is_behind: bool) {
        self.is_log_behind = is_behind;
    }

    /// The node's own capacity. Labels that users have set are not included, because they are in the log.
    pub(crate) fn offered(&self) -> &Capacity {
        &self.own_capacity
    }

    /// While this number stays the same, so does [`Self::offered`].
    pub(crate) fn capacity_revision(&self) -> u64 {
        self.capacity_revision
    }

    pub(crate) fn set_capacity(&mut self, capacity: Capacity) {
        let left = std::mem::replace(&mut self.own_capacity, capacity).time_left();
        left.into_iter().for_each(|left| self.own_capacity.set_time_left(left));
        self.merge_labels();
    }

    /// Sets the labels that users gave this node. They are used like its own labels when an offer is checked.
    pub(crate) fn set_labels(&mut self, labels: BTreeMap<String, String>) {
        self.user_labels = labels;
        self.merge_labels();
    }

    fn merge_labels(&mut self) {
        self.capacity_revision += 1;
        self.capacity = self.own_capacity.clone();
        self.capacity.labels.extend(self.user_labels.clone());
    }

    pub(crate) fn accepting(&self) -> Accepting {
        self.accepting
    }

    /// Sets whether this node accepts jobs. Must not be called before the runner has reported its attempts.
    pub(crate) fn set_accepting(&mut self, accepting: Accepting) {
        self.accepting = accepting;
    }

    pub(crate) fn used(&self) -> &Reservation {
        &self.used
    }

    pub(crate) fn pull(&self) -> &Pull {
        &self.pull
    }

    pub(crate) fn pull_mut(&mut self) -> &mut Pull {
        &mut self.pull
    }

    /// All accepted attempts, and whether each was passed to the daemon.
    pub(crate) fn holding(&self) -> impl Iterator<Item = (AttemptId, bool)> + '_ {
        self.slots.iter().map(|(&attempt, slot)| (attempt, matches!(slot.phase, Phase::Running { .. })))
    }

    /// Whether there is enough disk space for the files of a job.
    fn has_disk_for(&self, now: Now, spec: &GroupSpec) -> bool {
        self.disk_full_until <= now.at && self.capacity.has_disk_for(spec)
    }

    /// Remembers the coordinator of `group`. Returns false if a claim with a higher rank is known.
    fn fence(&mut self, group: GroupId, claim: Claim, view: &View) -> bool {
        let logged = view.groups.get(&group).and_then(|live| live.record.claim);
        let known = self.fences.get(&group).copied().into_iter().chain(logged);
        let fenced = known.into_iter().any(|known| known.outranks(&claim, group));
        if fenced && !injected_bug::is_injected(InjectedBug::NoFence) {
            return false;
        }
        self.fences.insert(group, claim);
        true
    }

    /// The reserved resources plus those that the waiting jobs will need.
    pub(crate) fn planned(&self) -> Reservation {
        let mut planned = self.used.clone();
        self.add_waiting(&mut planned);
        planned
    }

    fn add_waiting(&self, used: &mut Reservation) {
        used.cpu_milli = used.cpu_milli.saturating_add(u32::try_from(self.waiting.cpu_milli).unwrap_or(u32::MAX));
        used.memory.0 = used.memory.0.saturating_add(self.waiting.memory_bytes);
    }

    pub(crate) fn waiting_of(&self, group: GroupId) -> u64 {
        self.waiting.by_group.get(&group).copied().unwrap_or(0)
    }

    /// Starts waiting attempts as long as they fit.
    pub(crate) fn run_next(&mut self, now: Now, view: &View, out: &mut Out) {
        let accepting = self.accepting_with(view);
        if accepting != Accepting::Yes {
            self.return_where(now, out, |_, slot| !accepting.takes(&slot.spec.requirement));
        }
        self.tend_ranks(now, view, out);
        self.start_claims(now, view, out);
        let mut at = 0;
        let mut stuck: Option<GroupId> = None;
        while at < self.waiting.order.len().min(OVERTAKE_MAX) {
            let attempt = self.waiting.order[at];
            let slot = self.slots.get(&attempt).expect("a waiting attempt has a slot");
            let used =
                if injected_bug::is_injected(InjectedBug::Overcommit) { &Reservation::default() } else { &self.used };
            // All jobs of a group have the same requirements, so the others do not fit either.
            let same = stuck == Some(attempt.job.group);
            let reserved = if same { None } else { self.capacity.reserve(&slot.spec.requirement, used) };
            let leaves_enough =
                |_: &Reservation| self.crowds_gpus(&slot.spec.user, &slot.spec.requirement, used, view).is_empty();
            let Some(reservation) = reserved.filter(leaves_enough) else {
                stuck = Some(attempt.job.group);
                at += 1;
                continue;
            };
            self.waiting.order.remove(at);
            self.waiting.subtract(attempt, &slot.spec.requirement);
            self.begin(now, attempt, reservation, view, out);
        }
        self.run_announced(now, view, out);
        self.tend_kept(now, view, out);
    }

    /// Reserves the resources of an attempt, and starts or announces it.
    fn begin(&mut self, now: Now, attempt: AttemptId, reservation: Reservation, view: &View, out: &mut Out) {
        self.used.add(&reservation);
        if let Some(slot) = self.slots.get_mut(&attempt).filter(|_| is_suspicious(attempt, view)) {
            slot.phase = Phase::Announced { reservation, until: now.at + ANNOUNCE_FOR, seq: None };
            self.announced.insert(attempt);
            out.events.push(Event::AttemptStarted { attempt, started_unix_ms: now.unix_ms });
        } else {
            self.start(now, attempt, reservation, view, out);
        }
    }

    fn start(&mut self, now: Now, attempt: AttemptId, reservation: Reservation, view: &View, out: &mut Out) {
        let slot = self.slots.get_mut(&attempt).expect("only accepted attempts are started");
        slot.phase = Phase::Running { reservation: reservation.clone(), since: now.at, halted: false };
        out.effects.push(Effect::Run(self.run_of(attempt, reservation, view)));
    }

    /// What the daemon needs to run an attempt that has been offered.
    fn run_of(&self, attempt: AttemptId, reservation: Reservation, view: &View) -> Box<Run> {
        let slot = &self.slots[&attempt];
        let position = slot.position.expect("an offered attempt has a position");
        let coordinator = self.fences.get(&attempt.job.group).map(|claim| claim.coordinator);
        let providers = providers(coordinator, position.log.author, &slot.spec, view);
        let (mut spec, checkpoint) =
            for_attempt(attempt.job, &slot.spec, slot.definition.as_deref(), &slot.checkpoints, view);
        if spec.requirement.flags.takes_all_cpus {
            spec.requirement.cpu_milli = reservation.cpu_milli;
        }
        Box::new(Run { attempt, spec, reservation, position, providers, checkpoint })
    }

    /// The start of an announced attempt was written to entry `at` of this node's log.
    pub(crate) fn on_announced(&mut self, attempt: AttemptId, at: u64) {
        if let Some(Slot { phase: Phase::Announced { seq, .. }, .. }) = self.slots.get_mut(&attempt) {
            *seq = Some(at);
        }
    }

    /// Starts the announced attempts that another node knows about.
    fn run_announced(&mut self, now: Now, view: &View, out: &mut Out) {
        if self.announced.is_empty() {
            return;
        }
        let alone = view.permanent_peers().next().is_none();
        let known = |at: u64| alone || view.nodes.iter().any(|(&node, seen)| node != view.me && seen.acked_seq >= at);
        for attempt in self.announced.clone() {
            let Some(Phase::Announced { reservation, until, seq }) = self.slots.get(&attempt).map(|slot| &slot.phase)
            else {
                self.announced.remove(&attempt);
                continue;
            };
            if seq.is_some_and(|at| known(at) || *until <= now.at) {
                let reservation = reservation.clone();
                self.announced.remove(&attempt);
                self.start(now, attempt, reservation, view, out);
            }
        }
    }

    pub(crate) fn on_started(&mut self, now: Now, attempt: AttemptId, started_unix_ms: u64) {
        if self.slots.contains_key(&attempt) {
            self.begin_work(now, attempt, started_unix_ms);
            self.unreported.insert(attempt, started_unix_ms);
            self.due.push_back((now.at + REPORT_START_AFTER, attempt));
        }
    }

    pub(crate) fn on_ended(&mut self, now: Now, finished: Box<AttemptFinished>, inline: Vec<Vec<u8>>, out: &mut Out) {
        let group = finished.attempt.job.group;
        let was_stopped_unstarted = finished.ending == Ending::Stopped && finished.started_unix_ms == 0;
        let is_first_failure =
            finished.ending.state() == proto::model::job::JobState::Failed && !self.pull.has_pace(group);
        // An attempt that has not started can be offered again with the same id.
        let held_room = |slot: &Slot| slot.spec.is_planned() && !slot.is_vacated();
        if finished.started_unix_ms > 0 && self.slots.get(&finished.attempt).is_some_and(held_room) {
            self.vacated.push(finished.attempt);
        }
        match self.release(finished.attempt) {
            // This says nothing about the duration of the group's jobs.
            Some(Slot { phase: Phase::Running { .. }, .. }) if was_stopped_unstarted => {}
            Some(Slot { phase: Phase::Running { since, .. }, spec, .. }) => {
                self.pull.record_duration(group, &spec, now.at - since);
            }
            Some(_) => self.waiting.order.retain(|waiting| *waiting != finished.attempt),
            None => {}
        }
        if is_first_failure {
            // A broken node must not take jobs in advance because it fails them quickly.
            self.pull.forget_pace(group);
        }
        self.report(finished, inline, out);
    }

    fn report(&mut self, mut finished: Box<AttemptFinished>, inline: Vec<Vec<u8>>, out: &mut Out) {
        finished.shorten_texts();
        self.note_cancelled(&mut finished);
        self.ending.insert(finished.attempt);
        out.events.push(Event::AttemptFinished { finished, inline });
    }

    pub(crate) fn is_recording(&self, attempt: AttemptId) -> bool {
        self.ending.contains(&attempt)
    }

    /// The ends of these attempts are on disk, so their records now show them.
    pub(crate) fn on_reported(&mut self, attempts: &[AttemptId]) {
        for attempt in attempts {
            self.ending.remove(attempt);
        }
    }

    /// Releases the resources of an attempt. The caller must update `waiting.order`.
    fn release(&mut self, attempt: AttemptId) -> Option<Slot> {
        self.unreported.remove(&attempt);
        self.work.remove(&attempt);
        let slot = self.slots.remove(&attempt)?;
        self.share(&slot.spec, -1);
        self.preemption.forget(attempt);
        match &slot.phase {
            Phase::Running { reservation, .. } | Phase::Announced { reservation, .. } => {
                self.used.remove(reservation);
            }
            Phase::Waiting => self.waiting.subtract(attempt, &slot.spec.requirement),
            Phase::Claiming => {}
        }
        Some(slot)
    }

    /// A user requested to stop `group` or some of its jobs.
    pub(crate) fn on_stop_requested(&mut self, now: Now, group: GroupId, view: &View, out: &mut Out) {
        self.halt_where(now, out, |attempt| view.is_stop_requested(attempt.job), of_group(group));
    }

    /// Handles a changed record of a job. If the job has an outcome or should stop, its attempts here are stopped. If
    /// the record shows a running attempt here that does not exist, the attempt is reported as lost.
    pub(crate) fn on_record(&mut self, now: Now, job: JobId, record: &JobRecord, view: &View, out: &mut Out) {
        for (key, attempt) in record.attempts.iter().filter(|(key, _)| key.worker == view.me) {
            let id = key.id(job);
            if attempt.is_running()
                && self.accepting != Accepting::Starting
                && !self.slots.contains_key(&id)
                && !self.ending.contains(&id)
            {
                let mut lost = ended(id, Ending::Lost(LostReason::NotFound), now);
                // The attempt ended when this node went down, which may be long ago.
                if attempt.started_unix_ms.is_some_and(|started| started <= self.last_alive_unix_ms) {
                    lost.ended_unix_ms = self.last_alive_unix_ms.min(now.unix_ms);
                }
                self.report(Box::new(lost), Vec::new(), out);
            }
        }
        self.halt_replaced(now, job, record, view, out);
        out.events.extend(copies::restored_success(job, record, view.me));
        if record.outcome.is_some() || record.stop.is_some() {
            self.halt_where(now, out, |_| true, of_job(job));
        }
    }

    /// The coordinator cancelled these attempts.
    pub(crate) fn on_cancel(&mut self, now: Now, from: NodeId, attempts: &[AttemptId], out: &mut Out) {
        for attempt in attempts {
            if self.fences.get(&attempt.job.group).is_none_or(|claim| claim.coordinator == from) {
                self.halt_where(now, out, |_| true, *attempt..=*attempt);
            }
        }
    }

    fn halt_where(
        &mut self,
        now: Now,
        out: &mut Out,
        unwanted: impl Fn(AttemptId) -> bool,
        among: RangeInclusive<AttemptId>,
    ) {
        let held = self.slots.range(among).map(|(&attempt, _)| attempt);
        let unwanted: Vec<AttemptId> = held.filter(|&attempt| unwanted(attempt)).collect();
        let mut left = false;
        for attempt in unwanted {
            left |= self.halt(now, attempt, out);
        }
        if left {
            self.waiting.order.retain(|attempt| self.slots.contains_key(attempt));
        }
    }

    /// Stops an attempt. Returns true if it was not running yet; then it is removed at once.
    fn halt(&mut self, now: Now, attempt: AttemptId, out: &mut Out) -> bool {
        match &mut self.slots.get_mut(&attempt).expect("only accepted attempts are stopped").phase {
            Phase::Running { halted, .. } => {
                if !std::mem::replace(halted, true) && !injected_bug::is_injected(InjectedBug::IgnoreStop) {
                    out.effects.push(Effect::Halt(attempt));
                }
                false
            }
            Phase::Waiting | Phase::Claiming | Phase::Announced { .. } => {
                self.release(attempt);
                self.report(Box::new(ended(attempt, Ending::Stopped, now)), Vec::new(), out);
                true
            }
        }
    }

    /// The log shows a new coordinator of `group`.
    pub(crate) fn on_claim_logged(&mut self, group: GroupId, claim: Claim, view: &View) {
        if self.slots.range(of_group(group)).next().is_some() {
            self.fence(group, claim, view);
        }
    }

    /// Writes starts to the log that are due, and removes data about finished groups.
    pub(crate) fn on_tick(&mut self, now: Now, view: &View, out: &mut Out) {
        while let Some((_, attempt)) = self.due.pop_front_if(|(due, _)| *due <= now.at) {
            if let Some(started_unix_ms) = self.unreported.remove(&attempt) {
                out.events.push(Event::AttemptStarted { attempt, started_unix_ms });
            }
        }
        self.halt_unstored(now, out);
        self.return_overdue(now, out);
        self.make_room(now, out);
        let slots = &self.slots;
        let alive = |group: &GroupId| view.groups.contains_key(group) || slots.range(of_group(*group)).next().is_some();
        self.fences.retain(|group, _| alive(group));
        self.pull.on_tick(now, alive);
    }

    /// Asks coordinators for waiting jobs if there are free resources.
    pub(crate) fn ask(&mut self, now: Now, view: &View, out: &mut Out) {
        let can_take = !self.is_log_behind && self.disk_full_until <= now.at && !self.capacity.is_disk_full();
        if can_take && self.pull.may_ask(now) && self.accepting_with(view) == Accepting::Yes {
            let mut pull = std::mem::take(&mut self.pull);
            pull.ask(now, self, view, out);
            self.pull = pull;
        }
    }

    /// Whether the next tick should come soon.
    pub(crate) fn needs_tick_soon(&self) -> bool {
        !self.due.is_empty() || !self.announced.is_empty() || self.pull.is_waiting()
    }

    fn accepting_with(&self, view: &View) -> Accepting {
        let drained =
            view.nodes.get(&view.me).is_some_and(|own| own.record.drained.is_some_and(|(_, drained)| drained));
        if drained && self.accepting == Accepting::Yes { Accepting::Draining } else { self.accepting }
    }
}

/// Whether the node that had this job before may have crashed because of it without leaving a record of the attempt.
///
/// The start of such an attempt is made known to another node before it happens. Otherwise a job that crashes its host
/// within milliseconds could crash one node after the other, because nobody could count its attempts. All other
/// attempts start without waiting for a disk.
fn is_suspicious(attempt: AttemptId, view: &View) -> bool {
    let record = view.groups.get(&attempt.job.group).and_then(|live| live.jobs.get(&attempt.job.member));
    let traces = record.map_or(0, |record| record.rounds().count());
    attempt.epoch >= SUSPICIOUS_EPOCH || attempt.of_rank(0).number as usize > traces + 1
}

/// The range of all possible attempts of a group.
fn of_group(group: GroupId) -> RangeInclusive<AttemptId> {
    let attempt = |member, count| AttemptId { job: JobId { group, member }, epoch: count, number: count };
    attempt(Member::Only, 0)..=attempt(Member::Index(u32::MAX), u32::MAX)
}

/// The range of all possible attempts of a job.
fn of_job(job: JobId) -> RangeInclusive<AttemptId> {
    let attempt = |count| AttemptId { job, epoch: count, number: count };
    attempt(0)..=attempt(u32::MAX)
}

/// The result of an attempt that has no process.
fn ended(attempt: AttemptId, ending: Ending, now: Now) -> AttemptFinished {
    AttemptFinished::bare(attempt, ending, 0, now.unix_ms)
}

#[cfg(test)]
mod backfill_tests;
#[cfg(test)]
mod ranks_tests;
#[cfg(test)]
mod tests;
