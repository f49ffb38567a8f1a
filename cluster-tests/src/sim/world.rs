//! The simulated world. It consists of all machines, and a queue of events sorted by time.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Instant;

use proto::cluster::message::Message;
use proto::history::entry::{Position, VerifiedEntry};
use proto::history::log::StoreTicket;
use proto::history::snapshot::SnapshotOrder;
use proto::model::job::{BundleRef, Ending};
use proto::{AttemptId, ContentId, GroupId, NodeId};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use rules::effects::core_io::{Input, RequestId};
use rules::storage::output_replication::JobArtifacts;

use super::coverage::Coverage;
use super::faults::Fault;
use super::host::Host;
use super::invariants::{Checks, Violation, settled};
use super::large::Large;
use super::meter::{Meter, kind_of_input};
use super::network::Network;
use super::plan::Plan;
use super::schedules::Schedules;
use super::services::Services;
use super::sweeps::TrialProgress;
use super::trace::Trace;
use super::workload::{Behaviour, Submission};

/// Time limit of phase two in microseconds, in addition to the duration of all jobs. It is enough for the nodes to find
/// each other, to detect lost nodes, and to take over their work.
const PHASE_TWO_US: u64 = 150_000_000;
/// Interval at which phase two checks whether everything is finished, in microseconds.
const LOOK_EVERY_US: u64 = 250_000;
/// Maximum number of steps in one run. More steps mean that there is an endless loop.
const STEPS_MAX: u64 = 3_000_000;

/// The result of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// A hash of the run. Equal runs have equal hashes.
    pub digest: ContentId,
    /// How often rare situations occurred.
    pub coverage: Coverage,
    /// Number of steps of all cores.
    pub steps: u64,
    /// Simulated duration of the run in microseconds.
    pub length_us: u64,
}

/// A run that violated an invariant.
#[derive(Debug)]
pub struct Failure {
    pub violation: Violation,
    /// The last lines of the trace.
    pub story: String,
}

/// An event of the simulation.
#[derive(Debug)]
pub(crate) enum SimEvent {
    Wake { host: usize, life: u64 },
    Feed { host: usize, life: u64, input: Box<Input> },
    Deliver { from: usize, to: usize, epoch: u64, parcel: SimMessage },
    Dial { one: usize, other: usize },
    Notice { host: usize, peer: usize, epoch: u64 },
    Synced { host: usize, life: u64 },
    Fetched { host: usize, life: u64, position: Position, bundle: BundleRef, from: usize },
    Copied { host: usize, life: u64, artifacts: Vec<JobArtifacts>, providers: Vec<NodeId>, skip_if_replicated: bool },
    Pass { host: usize },
    CatchUp { host: usize },
    Repaired { host: usize, life: u64, manifest: ContentId },
    Taken { host: usize, life: u64, from: NodeId, files: proto::cluster::temporary_message::Files },
    Checkpoint { host: usize, life: u64, attempt: AttemptId, saved_unix_ms: u64 },
    Snapshot { host: usize, life: u64, order: SnapshotOrder },
    Starts { host: usize, attempt: AttemptId, serial: u64 },
    Ends { host: usize, attempt: AttemptId, serial: u64, ending: Ending },
    TrialAsks { host: usize, progress: TrialProgress },
    Adopt { host: usize, life: u64 },
    Submit,
    Large { large: Large, stops: Option<GroupId> },
    UserWrites,
    UserEdits,
    UserChanges,
    ServiceUser,
    Control,
    Fire,
    WritesAgain { host: usize },
    Fault(Fault),
    PhaseTwo,
    Look,
}

/// A message between two nodes.
#[derive(Debug)]
pub(crate) enum SimMessage {
    Message(Box<Message>),
    Bytes(Vec<u8>),
}

/// The state of the simulation.
pub(crate) struct World {
    pub(crate) plan: Plan,
    pub(crate) rng: StdRng,
    pub(crate) now_us: u64,
    queue: BTreeMap<(u64, u64), SimEvent>,
    scheduled: u64,
    pub(crate) hosts: Vec<Host>,
    pub(crate) index: BTreeMap<NodeId, usize>,
    pub(crate) network: Network,
    pub(crate) faults_over: bool,
    /// Time of the last fault.
    pub(crate) last_fault_us: u64,
    pub(crate) submissions: BTreeMap<GroupId, Submission>,
    pub(crate) requests: BTreeMap<RequestId, GroupId>,
    pub(crate) requests_made: u64,
    /// Entries whose signature was already verified. The result never changes, so each is verified only once.
    pub(crate) verified: BTreeMap<ContentId, VerifiedEntry>,
    pub(crate) services: Services,
    pub(crate) schedules: Option<Schedules>,
    pub(crate) checks: Checks,
    pub(crate) coverage: Coverage,
    pub(crate) trace: Trace,
    pub(crate) steps: u64,
    meter: Option<Meter>,
    over: bool,
}

/// Runs `plan` until its end. A failure contains the last `lines_max` lines of the trace. Recording them makes the run
/// much slower. Use 0 to record nothing.
///
/// # Errors
/// The first violation of an invariant.
pub fn run(plan: &Plan, lines_max: usize) -> Result<Report, Box<Failure>> {
    let mut world = World::new(plan.clone(), lines_max);
    match world.run() {
        Ok(()) => {
            world.coverage.add(&world.checks.coverage());
            Ok(Report {
                digest: world.trace.digest(),
                coverage: world.coverage,
                steps: world.steps,
                length_us: world.now_us,
            })
        }
        Err(violation) => Err(Box::new(Failure { violation, story: world.trace.to_string() })),
    }
}

/// Runs a plan that was created with [`Plan::churn`], and returns the measurements.
///
/// # Errors
/// The first violation of an invariant.
pub fn measure(plan: &Plan) -> Result<Meter, Violation> {
    let mut world = World::new(plan.clone(), 0);
    world.run()?;
    Ok(world.meter.unwrap_or_default())
}

impl World {
    pub(crate) fn new(plan: Plan, lines_max: usize) -> Self {
        let mut rng = StdRng::seed_from_u64(plan.seed);
        let hosts: Vec<Host> = (0..plan.hosts).map(|index| Host::new(index, &plan, &mut rng)).collect();
        let index = hosts.iter().enumerate().map(|(at, host)| (host.id, at)).collect();
        Self {
            rng,
            now_us: 0,
            queue: BTreeMap::new(),
            scheduled: 0,
            hosts,
            index,
            network: Network::default(),
            faults_over: false,
            last_fault_us: 0,
            submissions: BTreeMap::new(),
            requests: BTreeMap::new(),
            requests_made: 0,
            verified: BTreeMap::new(),
            services: Services::default(),
            schedules: None,
            checks: Checks::new(&plan),
            coverage: Coverage::default(),
            trace: Trace::new(lines_max),
            steps: 0,
            meter: plan.churn.then(|| Meter::new(&plan)),
            over: false,
            plan,
        }
    }

    fn run(&mut self) -> Result<(), Violation> {
        self.start_hosts();
        if self.plan.long_work {
            return self.run_long_work();
        }
        self.plan_workload();
        self.plan_faults();
        self.schedule(self.plan.phase_one_us, SimEvent::PhaseTwo);
        self.run_until(u64::MAX)
    }

    pub(crate) fn start_hosts(&mut self) {
        self.trace_plan();
        if self.plan.churn {
            self.introduce_all();
        }
        for host in 0..self.hosts.len() {
            let after = self.rng.random_range(0..300_000);
            let late_us = self.plan.late.filter(|(late, _)| *late == host).map_or(0, |(_, late_us)| late_us);
            self.schedule(after + late_us, SimEvent::Fault(Fault::DaemonStarts { host }));
        }
    }

    pub(crate) fn run_until(&mut self, end_us: u64) -> Result<(), Violation> {
        while !self.over {
            let Some(first) = self.queue.first_entry().filter(|first| first.key().0 <= end_us) else { break };
            let ((at, _), happening) = first.remove_entry();
            self.now_us = at;
            self.happen(happening)?;
            if self.steps > STEPS_MAX && self.meter.is_none() {
                return Err(Violation::new("I5", format!("more than {STEPS_MAX} steps, so there is an endless loop")));
            }
        }
        Ok(())
    }

    /// Writes to the log of each machine that all of them have already joined. This simulates the restart of an
    /// existing cluster.
    fn introduce_all(&mut self) {
        let entries: Vec<VerifiedEntry> = self.hosts.iter().map(Host::joined).collect();
        entries.iter().for_each(|entry| self.checks.log.on_written(entry));
        for host in &mut self.hosts {
            host.disk.write(StoreTicket(0), entries.clone());
            host.disk.end_sync();
        }
    }

    fn trace_plan(&mut self) {
        let plan = format!("{:?}", self.plan);
        self.trace(|| plan);
        for host in 0..self.hosts.len() {
            let Host { id, capacity, .. } = &self.hosts[host];
            let line = format!(
                "host {host} is {}: {} CPUs, {} GPUs, {:?}",
                id.short(),
                capacity.cpu_milli / 1_000,
                capacity.gpus.len(),
                capacity.labels
            );
            self.trace(|| line);
        }
    }

    pub(crate) fn schedule(&mut self, at_us: u64, happening: SimEvent) {
        self.scheduled += 1;
        self.queue.insert((at_us.max(self.now_us), self.scheduled), happening);
    }

    pub(crate) fn after(&mut self, length_us: u64, happening: SimEvent) {
        self.schedule(self.now_us + length_us, happening);
    }

    pub(crate) fn trace(&mut self, what: impl FnOnce() -> String) {
        self.trace.print(self.now_us, what);
    }

    fn happen(&mut self, happening: SimEvent) -> Result<(), Violation> {
        match happening {
            SimEvent::Wake { host, life } => self.on_wake(host, life),
            SimEvent::Feed { host, life, input } => {
                if self.hosts[host].life == life {
                    self.step(host, *input)
                } else {
                    Ok(())
                }
            }
            SimEvent::Deliver { from, to, epoch, parcel } => self.on_deliver(from, to, epoch, parcel),
            SimEvent::Dial { one, other } => self.on_dial(one, other),
            SimEvent::Notice { host, peer, epoch } => self.on_notice(host, peer, epoch),
            SimEvent::Synced { host, life } => self.on_synced(host, life),
            SimEvent::Fetched { host, life, position, bundle, from } => {
                self.on_fetched(host, life, position, bundle, from)
            }
            SimEvent::Copied { host, life, artifacts, providers, skip_if_replicated } => {
                self.on_copied(host, life, artifacts, &providers, skip_if_replicated)
            }
            SimEvent::Checkpoint { host, life, attempt, saved_unix_ms } => {
                self.on_checkpoint(host, life, attempt, saved_unix_ms)
            }
            SimEvent::Pass { host } => {
                self.on_pass(host);
                Ok(())
            }
            SimEvent::Repaired { host, life, manifest } => {
                self.on_repaired(host, life, manifest);
                Ok(())
            }
            SimEvent::Taken { host, life, from, files } => self.on_taken(host, life, from, files),
            SimEvent::Snapshot { host, life, order } => self.on_snapshot_order(host, life, order),
            SimEvent::Starts { host, attempt, serial } => self.on_starts(host, attempt, serial),
            SimEvent::Ends { host, attempt, serial, ending } => self.on_ends(host, attempt, serial, ending),
            SimEvent::TrialAsks { host, progress } => self.on_trial_asks(host, progress),
            SimEvent::Adopt { host, life } => self.on_adopt(host, life),
            SimEvent::CatchUp { host } => self.catch_up(host),
            SimEvent::Submit => self.submit(),
            SimEvent::Large { large, stops } => self.on_large(large, stops),
            SimEvent::UserWrites => self.user_writes(),
            SimEvent::UserEdits => self.user_edits(),
            SimEvent::UserChanges => self.user_changes(),
            SimEvent::ServiceUser => self.on_service_user(),
            SimEvent::Control => self.on_control(),
            SimEvent::Fire => self.on_fire(),
            SimEvent::WritesAgain { host } => self.write_again(host),
            SimEvent::Fault(fault) => self.on_fault(fault),
            SimEvent::PhaseTwo => self.on_phase_two(),
            SimEvent::Look => self.on_look(),
        }
    }

    fn on_wake(&mut self, host: usize, life: u64) -> Result<(), Violation> {
        let now_us = self.now_us;
        let machine = &self.hosts[host];
        // Only the latest requested time counts, because it replaces earlier ones.
        if machine.life != life || machine.daemon.as_ref().is_none_or(|daemon| daemon.wake_us != now_us) {
            return Ok(());
        }
        self.step(host, Input::Tick)
    }

    /// Executes one step of a core and its effects, and then checks the invariants.
    pub(crate) fn step(&mut self, host: usize, input: Input) -> Result<(), Violation> {
        let saturation = &mut self.hosts[host].saturation;
        if let Some(waiting) = &mut saturation.inputs {
            let is_stale = matches!(input, Input::Tick | Input::Received { .. } | Input::Entries { .. });
            waiting.extend((!saturation.loses_messages || !is_stale).then_some(input));
            return Ok(());
        }
        let now = self.hosts[host].now(self.now_us);
        let Some(daemon) = &mut self.hosts[host].daemon else { return Ok(()) };
        self.steps += 1;
        if self.trace.is_printed() && !matches!(input, Input::Tick) {
            let line = format!("{host} <- {}", super::trace::brief(&input));
            self.trace.print(self.now_us, || line);
        }
        let core = &mut daemon.core;
        let meter = &mut self.meter;
        let now_us = self.now_us;
        // The core's own checks visit all groups. With a large state, they only run occasionally.
        let checks_core = (self.plan.large.is_none() && !self.plan.week) || self.steps.is_multiple_of(500);
        let stepped = catch_unwind(AssertUnwindSafe(|| {
            let measured = meter.as_mut().map(|meter| (meter, kind_of_input(&input), Instant::now()));
            let effects = core.step(now, input);
            if let Some((meter, kind, began)) = measured {
                meter.on_step(now_us, kind, began.elapsed(), &effects);
            } else if checks_core {
                core.check_invariants();
            }
            effects
        }));
        let effects = stepped.map_err(|panic| {
            let what = panic.downcast_ref::<String>().cloned();
            let what = what.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
            let what = what.unwrap_or_else(|| "no message".to_owned());
            let invariant = if what.contains("I3") { "I3" } else { "core" };
            Violation::new(invariant, format!("the core of host {host} panicked: {what}"))
        })?;
        self.trace.mix(&[self.now_us, host as u64, effects.len() as u64]);
        for effect in effects {
            self.run_effect(host, effect)?;
        }
        if self.meter.is_some() {
            return Ok(());
        }
        if self.plan.permanent.is_some() {
            super::invariants::i18_temporary::check_held(host, &self.hosts)?;
        }
        self.checks.after_step(host, &self.hosts, self.now_us)
    }

    fn on_phase_two(&mut self) -> Result<(), Violation> {
        self.trace(|| "phase two: all faults end".to_owned());
        self.faults_over = true;
        self.over = self.meter.is_some();
        self.end_faults();
        self.after(LOOK_EVERY_US, SimEvent::Look);
        Ok(())
    }

    fn on_look(&mut self) -> Result<(), Violation> {
        self.resume_sweeps()?;
        self.release_held()?;
        let deadline_us = self.phase_two_ends_us();
        if (self.plan.services && !self.settle_services(deadline_us)?) || !self.settle_schedules(deadline_us)? {
            self.after(LOOK_EVERY_US, SimEvent::Look);
            return Ok(());
        }
        match settled(&self.hosts, &self.submissions) {
            Ok(()) => {
                self.over = true;
                self.checks.at_end(&self.hosts)
            }
            Err(what) if self.now_us > self.phase_two_ends_us() => Err(Violation::new("I5", what)),
            Err(_) => {
                self.after(LOOK_EVERY_US, SimEvent::Look);
                Ok(())
            }
        }
    }

    fn phase_two_ends_us(&self) -> u64 {
        let work_us: u64 = self.submissions.values().map(|submission| Behaviour::work_us(&submission.spec)).sum();
        self.services.removed_us.unwrap_or(self.plan.phase_one_us) + PHASE_TWO_US + work_us
    }
}
