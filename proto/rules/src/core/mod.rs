//! The core makes every decision of a node about jobs, members and log entries. [`Core::step`] takes one input and the
//! current time, and returns a list of effects. The daemon and the simulator run the same code.
//!
//! The rules see only records that are already on disk. Therefore a crash cannot undo anything that a decision was
//! based on.
//!
//! A node is often the coordinator and the worker of the same job. These two roles use the same messages as different
//! nodes do. A step therefore has phases that repeat until the node has no more messages for itself:
//!
//! ```text
//! input ─▶ receive ─▶ decide ─▶ write ─▶ route ─▶ effects
//!                       ▲                  │
//!                       └──────────────────┘ messages to this node
//! ```
//!
//! | phase | function | what it does |
//! | --- | --- | --- |
//! | receive | `on_input`, `on_tick` | updates the state from the input and the time |
//! | decide | `decide` | lets the coordinator and the worker act on the new state |
//! | write | `write` | puts new events into a log entry, which returns later as [`Input::Stored`] |
//! | route | `route` | handles messages to this node, and turns the others into effects |

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use proto::cluster::advert_message::AdvertMessage;
use proto::cluster::live_group::LiveGroup;
use proto::cluster::message::{Accepting, BUNDLES_MAX};
use proto::history::congestion::Congestion;
use proto::history::entry::{Identity, LogId, VerifiedEntry};
use proto::history::event::Event;
use proto::history::log::StoreTicket;
use proto::history::log::{Head, Log, VersionVector};
use proto::history::pace::Pace;
use proto::history::record::{Record, RecordKey};
use proto::history::snapshot::SignedSnapshot;
use proto::injected_bug::{InjectedBug, is_injected};
use proto::model::capacity::{Capacity, Reservation};
use proto::model::id::{AttemptId, GroupId, JobId, NodeId};
use proto::model::time::Now;
use proto::model::time::{Hlc, Timestamp};
use rand::SeedableRng as _;
use rand::rngs::StdRng;

use crate::checkpoint::Checkpoints;
use crate::cluster::doubts::{Doubts, LifeSign};
use crate::cluster::membership::{Liveness, Membership};
use crate::cluster::view::View;
use crate::effects::core_io::{Effect, Input, RequestId};
use crate::effects::outbox::{Out, Outbox, PendingRequest};
use crate::scheduling::advert::OwnAdvert;
use crate::scheduling::coordinator::Coordinator;
use crate::scheduling::explain::{Explanation, explain};
use crate::scheduling::usage_meter::UsageMeter;
use crate::scheduling::worker::{STANDSTILL_MIN, Worker};
use crate::spreading::replication::Replication;
use crate::spreading::snapshotting::{SnapshotRules, Snapshotting};
use crate::storage::output_replication::OutputReplication;

mod core_log;
mod core_members;
mod core_messages;
mod core_takeover;
mod core_temporary;

/// Interval between ticks while jobs or requests are in progress.
const TICK_BUSY: Duration = Duration::from_millis(25);
/// Interval between ticks when nothing is in progress, but messages arrive. In a large cluster, messages arrive all the
/// time.
const TICK_CALM: Duration = Duration::from_millis(100);
/// Interval between ticks when no messages arrive either. It is long, so that an idle node uses almost no CPU time.
const TICK_IDLE: Duration = Duration::from_millis(500);
/// A node that wakes up has its connections and the news of the log again within this time.
const NEWS_WITHIN: Duration = Duration::from_secs(5);
/// Maximum number of rounds in one step. Messages that a node sends to itself are processed in the same step. One group
/// needs a few rounds for its claim, its offer and the reply.
const ROUNDS_MAX: u32 = 100_000;
/// After a restart, members that have not sent a message yet count as alive for this time.
const UNHEARD_GRACE: Duration = Duration::from_millis(6_000);

/// The initial state of a core.
#[derive(Debug)]
pub struct Boot {
    /// Key pair of this node.
    pub identity: Identity,
    /// Number of this run of the daemon. It is saved to disk before the start and is greater than all earlier ones.
    pub incarnation: u64,
    /// Display name of the node.
    pub name: String,
    /// Version of this software.
    pub software: String,
    /// The last stored entry of each log.
    pub heads: BTreeMap<LogId, Head>,
    /// The time of this node's own last entry. It was alive until then.
    pub hlc: Hlc,
    /// The latest time in all stored records.
    pub latest: Hlc,
    /// The snapshots that are in use.
    pub snapshots: Vec<SignedSnapshot>,
    /// For each log, the last entry that may be missing from the store because a snapshot covers it.
    pub floors: VersionVector,
    /// When to make snapshots, and which entries to delete afterwards.
    pub snapshot_rules: SnapshotRules,
    /// Unfinished groups that are already loaded. Those in `records` are added to them.
    pub groups: BTreeMap<GroupId, Box<LiveGroup>>,
    /// All members, the documents about people, and unfinished groups with their jobs.
    pub records: Vec<(RecordKey, Record)>,
    /// The CPUs, memory and GPUs of this node.
    pub capacity: Capacity,
    /// Addresses where other nodes can reach this node.
    pub addrs: Vec<String>,
    /// Seed of the random number generator.
    pub seed: u64,
}

/// The complete state of a node's decisions.
#[derive(Debug)]
pub struct Core {
    log: Log,
    membership: Membership,
    doubts: Doubts,
    replication: Replication,
    snapshotting: Snapshotting,
    worker: Worker,
    coordinator: Coordinator,
    output_replication: OutputReplication,
    checkpoints: Checkpoints,
    temporary: core_temporary::Temporary,
    view: View,
    rng: StdRng,
    advert: OwnAdvert,
    outbox: Outbox,
    storing: VecDeque<Storing>,
    tickets: u64,
    own_in_flight: bool,
    pace: Pace,
    congestion: Congestion,
    /// Since when events wait for an entry.
    collecting_since: Option<Timestamp>,
    /// New events are not written before this time, so that one log entry can contain more of them.
    collect_events_until: Option<Timestamp>,
    /// A node that has more entries to send, and the batch that must be on disk before we request them.
    more_from: Option<(NodeId, StoreTicket)>,
    /// Until this time, the records may lack much of what other nodes have written.
    behind_until: Timestamp,
    /// After a standstill, others may have taken this node's groups over and run their jobs. Until this time, it takes
    /// no job, so that it hears of that first.
    stale_until: Timestamp,
    take_overs: core_takeover::TakeOvers,
    usage: UsageMeter,
    /// A node became reachable or unreachable. In this step, look for groups without a coordinator and for jobs on lost
    /// nodes.
    members_changed: bool,
    /// Peers that have sent no advert on their current connection.
    awaited_adverts: BTreeSet<NodeId>,
    /// Whether a peer does not know which room this node keeps.
    is_reserved_unsent: bool,
    notes_at: Timestamp,
    /// The latest incarnation of this identity whose name this node has replaced by its own.
    named_after: u64,
    started_at: Option<Timestamp>,
    ticked_at: Timestamp,
    /// Earliest time of the next tick.
    tick_at: Timestamp,
    suspects_read_at: Timestamp,
    requested_wake: Option<Timestamp>,
}

/// A batch of entries that is being written to disk.
#[derive(Debug)]
struct Storing {
    ticket: StoreTicket,
    began: Timestamp,
    entries: Vec<VerifiedEntry>,
    /// The sender of the entries (`None` if they are our own), and whether to forward them to other nodes.
    source: (Option<NodeId>, bool),
    writes: Vec<RequestId>,
}

impl Core {
    /// Creates a core from its initial state. The first input should be [`Input::Tick`].
    #[must_use]
    pub fn new(boot: Boot) -> Self {
        let me = boot.identity.node();
        let durable = VersionVector(boot.heads.iter().map(|(&log, head)| (log, head.seq)).collect());
        let mut view = View::new(me);
        view.load(boot.groups);
        let mut records = boot.records;
        // Groups come first, because the view ignores jobs of unknown groups.
        records.sort_by(|(one, _), (other, _)| one.cmp(other));
        for (key, record) in records {
            view.on_record(&key, record);
        }
        for (&node, seen) in view.nodes.iter_mut().filter(|(node, _)| **node != me) {
            debug_assert_ne!(node, me);
            seen.liveness = Some(Liveness::Suspect);
            seen.silent_since_start = true;
        }
        let latest = if is_injected(InjectedBug::RestartForgetsTime) { boot.hlc } else { boot.latest };
        let mut core = Self {
            log: Log::new(boot.identity, boot.incarnation, boot.heads, latest),
            membership: Membership::new(me, boot.incarnation, boot.seed),
            doubts: Doubts::default(),
            replication: Replication::new(durable),
            snapshotting: Snapshotting::new(boot.snapshot_rules, boot.snapshots, boot.floors),
            worker: Worker::new(boot.capacity),
            coordinator: Coordinator::default(),
            output_replication: OutputReplication::default(),
            checkpoints: Checkpoints::default(),
            temporary: core_temporary::Temporary::default(),
            view,
            rng: StdRng::seed_from_u64(boot.seed ^ 0x5eed),
            advert: OwnAdvert::new(boot.incarnation, boot.name.clone(), boot.software.clone(), boot.addrs),
            outbox: Outbox::default(),
            storing: VecDeque::new(),
            tickets: 0,
            own_in_flight: false,
            pace: Pace::default(),
            congestion: Congestion::default(),
            collecting_since: None,
            collect_events_until: None,
            more_from: None,
            behind_until: Timestamp::default(),
            stale_until: Timestamp::default(),
            take_overs: core_takeover::TakeOvers::default(),
            usage: UsageMeter::default(),
            members_changed: false,
            awaited_adverts: BTreeSet::new(),
            is_reserved_unsent: false,
            notes_at: Timestamp::default(),
            named_after: boot.incarnation,
            started_at: None,
            ticked_at: Timestamp::default(),
            tick_at: Timestamp::default(),
            suspects_read_at: Timestamp::default(),
            requested_wake: None,
        };
        core.worker.set_labels(core.view.own_labels());
        core.view.forget_retired();
        core.worker.set_last_alive(boot.hlc.unix_ms);
        core.join(boot.name, boot.software);
        core.reclaim();
        core
    }

    /// Claims the groups again that this node coordinated before the restart. Its offers were only in memory, so a new
    /// epoch is needed.
    fn reclaim(&mut self) {
        for (&group, live) in &self.view.groups {
            if let Some(claim) = live.record.claim.filter(|claim| claim.coordinator == self.view.me)
                && live.record.submitted.is_some()
            {
                let epoch = claim.epoch.saturating_add(1);
                self.take_overs.epochs.insert(group, epoch);
                self.outbox.push(Event::TookOver { group, epoch });
            }
        }
    }

    /// Writes this node's name and software version to the log, unless they are there already. So repeated restarts do
    /// not make the log longer.
    fn join(&mut self, name: String, software: String) {
        let own = self.view.nodes.get(&self.view.me).and_then(|own| own.record.joined.as_ref());
        if own.is_none_or(|(_, old_name, old_software)| (old_name, old_software) != (&name, &software)) {
            self.outbox.push(Event::MemberJoined { name, software });
        }
    }

    /// What this node knows about groups and other nodes.
    #[must_use]
    pub fn view(&self) -> &View {
        &self.view
    }

    /// Replaces the default settings for outages.
    #[must_use]
    pub fn with_patience(mut self, patience: crate::cluster::patience::OutageWaits) -> Self {
        self.view.patience = patience;
        self
    }

    /// For a simulation whose jobs are shorter than real ones by this factor.
    pub fn shorten_waits(&mut self, factor: u32) {
        self.view.speed = factor.max(1);
    }

    /// The last entry of each log that is on this node's disk.
    #[must_use]
    pub fn durable(&self) -> &VersionVector {
        self.replication.durable()
    }

    /// Returns the part of [`Self::durable`] that changed since the last call. The first call returns all of it. This
    /// avoids a copy of the whole vector after each write.
    pub fn take_new_durable(&mut self) -> VersionVector {
        self.replication.take_new_durable()
    }

    /// The log that this node writes until its next restart.
    #[must_use]
    pub fn own_log(&self) -> LogId {
        self.log.own()
    }

    /// The snapshots that are in use.
    #[must_use]
    pub fn snapshots(&self) -> &[SignedSnapshot] {
        self.snapshotting.held()
    }

    /// Resources of this node that are reserved for jobs.
    #[must_use]
    pub fn used(&self) -> &Reservation {
        self.worker.used()
    }

    /// The resources of each attempt on this node.
    #[must_use]
    pub fn leases(&self) -> crate::scheduling::queue::Leases {
        self.worker.leases()
    }

    /// Number of copies of new files that this node still has to make.
    #[must_use]
    pub fn copies_pending(&self) -> usize {
        self.output_replication.pending()
    }

    /// All attempts that this node has accepted, and whether each was passed to the daemon to run.
    pub fn holding(&self) -> impl Iterator<Item = (AttemptId, bool)> + '_ {
        self.worker.holding()
    }

    /// Whether the end of this attempt is still on its way to the disk. The daemon keeps its files until then.
    #[must_use]
    pub fn is_recording(&self, attempt: AttemptId) -> bool {
        self.worker.is_recording(attempt)
    }

    /// The state of an unfinished job and the reason for it. `None` if its group is not in memory.
    #[must_use]
    pub fn explain(&self, job: JobId) -> Option<Explanation> {
        explain(job, &self.view, &self.coordinator, self.worker.used())
    }

    /// The nodes that could not prepare the jobs that this node coordinates, for at most `groups_max` groups.
    #[must_use]
    pub fn unfit(&self, groups_max: usize) -> crate::scheduling::explain::UnfitNodes {
        let all = self
            .view
            .groups
            .keys()
            .map(|&group| (group, crate::scheduling::explain::unfit(group, &self.view, &self.coordinator)));
        all.filter(|(_, nodes)| !nodes.is_empty()).take(groups_max).collect()
    }

    /// Checks the invariants of the state. Tests and the simulator call this after each step.
    ///
    /// # Panics
    /// If an invariant is violated.
    pub fn check_invariants(&self) {
        self.worker.check_invariants();
        self.coordinator.check_invariants();
    }

    /// Processes one input at the time `now`. Returns the effects that the daemon must execute, in this order.
    pub fn step(&mut self, now: Now, mut input: Input) -> Vec<Effect> {
        let has_stepped = *self.started_at.get_or_insert(now.at) < now.at;
        self.log.run_clock(now);
        let late = now.at - self.tick_at.min(now.at);
        self.worker.discount_standstill(now, late);
        if has_stepped && late >= STANDSTILL_MIN && self.view.nodes.len() > 1 {
            self.stale_until = now.at + NEWS_WITHIN;
        }
        if let Input::Write { event, .. } = &input {
            self.worker.on_unstored(now, event);
        }
        match &mut input {
            Input::Write { event, .. } | Input::Tracked(event) if self.is_temporary() => {
                self.temporary.handover.note(event)
            }
            Input::Ended { finished, .. } => {
                self.note_interruption(finished);
                if let Some(spec) = self.worker.spec_of(finished.attempt) {
                    self.view.failures.on_ended(now, self.view.me, finished, spec);
                }
            }
            _ => {}
        }
        self.view.slowdown = self.congestion.slowdown(now.at);
        let mut out = Out::default();
        let has_records = matches!(input, Input::Stored { .. });
        // The last values of an attempt share the entry of its end, which is the next input.
        let may_wait = matches!(input, Input::Tracked(_));
        self.on_input(now, input, &mut out);
        if has_records {
            self.output_replication.begin(now, &self.view, &mut out);
        }
        let ticked = self.members_changed || self.tick_at <= now.at;
        if ticked {
            let passed = now.at - std::mem::replace(&mut self.ticked_at, now.at);
            self.membership.postpone(passed - passed / self.view.slowdown);
            self.on_tick(now, &mut out);
        }
        let mut rounds = 0;
        let mut effects = Vec::new();
        loop {
            self.decide(now, ticked && rounds == 0, &mut out);
            self.write(now, may_wait, &mut out, &mut effects);
            if out.is_empty() {
                break;
            }
            rounds += 1;
            if rounds == ROUNDS_MAX {
                // Dropping the remaining messages is safe, because any message may be lost. A step that never ends
                // would stop the node.
                debug_assert!(false, "this node keeps sending messages to itself");
                effects.append(&mut out.effects);
                break;
            }
            self.route(now, &mut out, &mut effects);
        }
        self.request_wake(now, &mut effects);
        effects
    }

    fn route(&mut self, now: Now, out: &mut Out, effects: &mut Vec<Effect>) {
        effects.append(&mut out.effects);
        for (to, message) in std::mem::take(&mut out.sends) {
            if to == self.view.me {
                self.on_message(now, to, message, out);
            } else {
                effects.push(Effect::Send { to, message });
            }
        }
    }

    fn on_input(&mut self, now: Now, input: Input, out: &mut Out) {
        match input {
            Input::Tick => {}
            Input::Received { from, message } => self.on_message(now, from, message, out),
            Input::Entries { from, entries, fresh, more } => {
                self.on_heard(now, from);
                self.on_entries(now, from, entries, fresh, more, out);
            }
            Input::Connected(node) => self.on_connected(now, node, out),
            Input::Disconnected(node) => self.on_disconnected(node),
            Input::Refused(node) => self.on_refused(now, node),
            Input::HostHeard(node) => self.doubts.on_sign(node, LifeSign::Packet),
            Input::Submit { request, group, mut spec, inline } => {
                self.view.require_protocol(&mut spec.requirement);
                self.view.weigh_gpu_share(&mut spec.requirement);
                let bundle = spec.bundle.filter(|_| inline.is_empty());
                let waiting = PendingRequest::Submission { request, group, bundle };
                self.outbox.push_request(Event::GroupSubmitted { group, spec, inline }, waiting, out);
            }
            Input::Write { request, event } => self.outbox.push_request(event, PendingRequest::Write(request), out),
            Input::Tracked(event) => self.outbox.push_unless_overloaded(event),
            Input::Hurry => self.outbox.hurry(),
            Input::Temporary(input) => self.on_temporary(now, input, out),
            Input::Stored { ticket, changed } => self.on_stored(now, ticket, changed, out),
            Input::Fetched { position, bundle, complete } => {
                self.replication.on_fetched(position, bundle, complete, out);
            }
            Input::Kept { artifacts, complete } => {
                self.output_replication.on_kept(now, &artifacts, complete, &self.view, out);
            }
            Input::Published(artifacts) => self.output_replication.on_published(now, artifacts, &self.view),
            Input::LookedUp { job, group, record } => {
                self.coordinator.on_looked_up(job, group.as_deref(), record.as_deref());
                self.worker.on_looked_up(now, job, group.as_deref(), record.as_deref(), out);
            }
            Input::SweepLoaded { group, history } => {
                self.coordinator.on_sweep_loaded(now, group, *history, &self.view, out);
            }
            Input::Screened { group, must_run } => self.coordinator.on_screened(now, group, &must_run, &self.view),
            Input::Adopted { attempts } => self.worker.on_adopted(now, attempts, &self.view, out),
            Input::Started { attempt, started_unix_ms } => {
                self.worker.on_started(now, attempt, started_unix_ms);
                self.worker.follow_timeout(attempt, &self.view, out);
            }
            Input::Restored { attempt, saved_unix_ms } => {
                self.worker.on_restored(now, attempt, saved_unix_ms, &self.view, out)
            }
            Input::RankPrepared(attempt) => self.worker.on_rank_prepared(attempt),
            Input::Vacated(attempt) => self.worker.on_vacated(attempt),
            Input::MemoryUsed(measured) => self.worker.on_memory_used(measured),
            Input::RankExited { attempt, has_succeeded } => self.worker.on_rank_exited(attempt, has_succeeded),
            Input::Checkpoint { attempt, bundle, saved_unix_ms } => {
                self.worker.record_origin(now, attempt, &self.view, out);
                self.checkpoints.on_saved(attempt, bundle, saved_unix_ms, &self.view, out);
            }
            Input::Ended { finished, inline } => self.worker.on_ended(now, finished, inline, out),
            Input::Unprepared { attempt, why } => self.worker.on_unprepared(now, attempt, *why, &self.view, out),
            Input::Capacity(capacity) => self.on_capacity(now, *capacity, out),
            Input::Accepting(accepting) => self.on_accepting(accepting),
            Input::Snapshot(input) => self.on_snapshot(now, input, out),
            Input::Addrs(addrs) => self.advert.set_addrs(addrs),
            Input::Bundles(mut bundles) => {
                bundles.truncate(BUNDLES_MAX);
                self.advert.set_bundles(bundles);
            }
            Input::Leave => self.on_leave(now, out),
        }
    }

    fn on_accepting(&mut self, accepting: Accepting) {
        if self.worker.accepting() != Accepting::Starting {
            self.worker.set_accepting(accepting);
            self.coordinator.mark_dirty();
        }
    }

    fn on_capacity(&mut self, now: Now, capacity: Capacity, out: &mut Out) {
        self.worker.set_capacity(capacity);
        self.worker.return_foreign(now, out);
        self.coordinator.mark_dirty();
    }

    fn on_tick(&mut self, now: Now, out: &mut Out) {
        let news = self.membership.on_tick(now.at);
        self.on_membership(now, news, out);
        self.refresh_liveness(now);
        self.look_at_suspects(now, out);
        let is_catching_up = self.is_catching_up(now);
        if self.view.count_absent(now, is_catching_up) {
            self.coordinator.on_side_changed(&self.view);
            self.members_changed = true;
        }
        if !is_catching_up {
            self.checkpoints.on_tick(now, &self.view, out);
        }
        self.view.watch_suspects(now, self.coordinator.assigned());
        self.view.note_maintenance(now.unix_ms);
        self.reclaim_name();
        self.tend_temporary(now, out);
        self.replication.on_tick(now, &self.view, &mut self.rng, out);
        self.snapshotting.on_tick(now, self.replication.durable(), &self.view, out);
        self.worker.on_tick(now, &self.view, out);
        self.output_replication.begin(now, &self.view, out);
        if std::mem::take(&mut self.members_changed) {
            self.coordinator.on_members_changed(now);
            self.take_over_orphans(out);
        }
        self.take_over_for_queue(now, out);
        self.send_advert(now, out);
        self.send_reserved(now, out);
        self.usage.on_tick(now, self.coordinator.active(), &self.view, out);
        if !self.coordinator.is_idle() {
            let own_seq = self.log.heads().get(&self.log.own()).map_or(0, |head| head.seq);
            self.coordinator.on_tick(now, own_seq, &self.view, out);
        }
    }

    fn send_advert(&mut self, now: Now, out: &mut Out) {
        self.advert.set_log_delay(self.congestion.delay(now.at));
        if let Some(advert) = self.advert.next_advert(now, &self.worker, &self.view, out) {
            self.on_advert(self.view.me, advert);
        }
    }

    /// Tells the coordinators of contested groups at once that a planned job has given its room back.
    fn send_vacated(&mut self, now: Now, out: &mut Out) {
        let attempts = self.worker.take_vacated();
        if attempts.is_empty() || self.view.contested.coordinators().next().is_none() {
            return;
        }
        self.advert.hurry();
        self.send_advert(now, out);
        for node in self.view.contested.coordinators() {
            out.send(node, AdvertMessage::Vacated(attempts.clone()).into());
        }
    }

    /// Does the work that follows from the input: runs jobs, places jobs, and asks other nodes for more jobs.
    fn decide(&mut self, now: Now, ticked: bool, out: &mut Out) {
        // This node's own advert must be up to date before placement compares it with those of other nodes.
        if self.advert.is_outdated(&self.worker) {
            self.send_advert(now, out);
        }
        self.worker.set_log_behind(self.outbox.is_behind(self.view.slowdown > 1) || now.at < self.stale_until);
        self.worker.run_next(now, &self.view, out);
        self.send_vacated(now, out);
        if !self.coordinator.is_idle() {
            let worker = &self.worker;
            self.coordinator.work(now, ticked, || worker.planned(), &self.view, out);
        }
        self.worker.ask(now, &self.view, out);
    }

    fn request_wake(&mut self, now: Now, effects: &mut Vec<Effect>) {
        let busy = self.members_changed
            || self.worker.needs_tick_soon()
            || self.coordinator.needs_tick_soon(now)
            || self.replication.is_busy();
        let slowdown = self.view.slowdown;
        let membership =
            self.membership.next_wake().into_iter().chain((!self.doubts.is_empty()).then(|| self.next_look()));
        let membership = membership.min().map(|at| at.max(self.ticked_at + TICK_BUSY * slowdown));
        let tick_after = |pause: Duration| {
            let tick = self.ticked_at + TICK_IDLE.min(pause * slowdown);
            membership.map_or(tick, |membership| tick.min(membership))
        };
        self.tick_at = tick_after(if busy { TICK_BUSY } else { TICK_CALM });
        let wake = tick_after(if busy { TICK_BUSY } else { TICK_IDLE }).max(now.at + Duration::from_millis(1));
        let wake = self.collect_events_until.map_or(wake, |until| wake.min(until));
        if self.requested_wake != Some(wake) {
            self.requested_wake = Some(wake);
            effects.push(Effect::WakeAt(wake));
        }
    }
}

#[cfg(test)]
mod members_tests;
#[cfg(test)]
mod tests;
