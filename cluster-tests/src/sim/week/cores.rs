//! Plays a trace with real cores. Each user submits on another node, and the starts are read from the processes.

use std::collections::BTreeMap;

use proto::history::event::Event;
use proto::model::capacity::Gpu;
use proto::model::job::IndexRanges;
use proto::model::round::NodeCount;
use proto::people::{BookedFor, Booking, Key, PEOPLE};
use proto::{ByteSize, GroupId, GroupSpec, JobId, JobRole, Member};
use rand::RngExt as _;
use rules::effects::core_io::Input;
use rules::scheduling::queue::{QueueInputs, QueueScan, QueuedGroup, queue};

use super::lab::{Closure, ClosureKind, DAY_MINUTES, Machine, QUOTA_GPUS, Variation, WeekGroup, WeekTrace};
use super::{JobStarts, i26_queue};
use crate::sim::invariants::Violation;
use crate::sim::plan::Plan;
use crate::sim::runner::Phase;
use crate::sim::workload::Behaviour;
use crate::sim::world::World;

/// The nodes have met before the first submission.
const BEGIN_US: u64 = 10_000_000;
const MINUTE_US: u64 = 1_000_000;

pub(super) struct CoreLab<'a> {
    world: World,
    trace: &'a WeekTrace,
    /// The submitted groups, in the order of the trace.
    ids: Vec<GroupId>,
    numbers: BTreeMap<GroupId, usize>,
    /// The numbers of the groups that will be cancelled, with the minute.
    cancellations: Vec<(u64, usize)>,
}

pub(super) fn spec(group: &WeekGroup) -> GroupSpec {
    let command = Behaviour { length_ms: group.minutes * 1_000, fails_percent: 0 }.command();
    let project = if group.has_quota { "paper" } else { "lab" };
    let mut spec = GroupSpec::new(format!("user{}", group.user), project, command);
    spec.requirement.gpus = group.gpus;
    spec.requirement.cpu_milli = group.cpus * 1_000;
    spec.requirement.flags.is_preemptible = group.is_preemptible;
    if let Some(Variation::Share(gib)) = group.variation {
        spec.requirement.share_gpus(Some(ByteSize(gib << 30)));
    }
    spec.timeout_s = group.timeout;
    spec.priority = group.priority;
    if group.jobs > 1 {
        spec.array = IndexRanges::from_indices(0..group.jobs);
    }
    if group.is_service() {
        spec.role = JobRole::Replica { config: None, revision: None };
    }
    spec.edit_options(|options| {
        options.grace_s = Some(1);
        options.nodes = (group.nodes > 1).then_some(NodeCount { min: group.nodes, max: group.nodes });
    });
    spec
}

/// A job of the trace takes the same time on every GPU, so no model must rank above another.
pub(super) fn gpus_of(index: usize, machine: &Machine) -> Vec<Gpu> {
    let (name, memory) = (format!("GPU of kind {}", machine.kind), ByteSize(80 << 30));
    let uuid = |number| format!("GPU-{index}-{number}");
    let gpu = |number| Gpu { uuid: uuid(number), name: name.clone(), memory, memory_free: memory, ..Gpu::default() };
    (0..machine.gpus).map(gpu).collect()
}

impl<'a> CoreLab<'a> {
    pub(super) fn start(seed: u64, trace: &'a WeekTrace) -> Result<Self, Violation> {
        let hosts = trace.machines.len();
        let late = trace.closures.iter().find(|it| it.kind == ClosureKind::NotJoined);
        let late = late.map(|it| (it.machine, BEGIN_US + it.until * MINUTE_US - MINUTE_US / 2));
        let plan = Plan { hosts, contention: true, week: true, ..Plan::churn(hosts).without_faults() };
        let mut world =
            World::new(Plan { seed, late, latency_us: 100..500, sync_us: 100..1_000, skew_ms: 0, ..plan }, 0);
        for (index, (host, machine)) in world.hosts.iter_mut().zip(&trace.machines).enumerate() {
            host.capacity.cpu_milli = machine.cpus * 1_000;
            host.capacity.gpus = gpus_of(index, machine);
        }
        world.start_hosts();
        world.run_until(BEGIN_US / 2)?;
        let (ids, numbers, cancellations) = Default::default();
        let mut lab = Self { world, trace, ids, numbers, cancellations };
        lab.write(0, PEOPLE.put(Key::Quota("paper").name(), &format!(r#"{{"gpus":{QUOTA_GPUS}}}"#)))?;
        lab.write(0, PEOPLE.put(Key::QueueSettings.name(), &format!(r#"{{"half_life_s":{}}}"#, 3 * DAY_MINUTES)))?;
        Ok(lab)
    }

    /// The machine of `user`, or the next one while its daemon restarts.
    fn desk(&self, user: usize) -> usize {
        let count = self.trace.users.min(self.trace.machines.len());
        let mut desks = (0..count).map(|offset| (user + offset) % count);
        desks.find(|&host| self.world.hosts[host].daemon.is_some()).unwrap_or(user)
    }

    fn write(&mut self, user: usize, event: Event) -> Result<(), Violation> {
        let request = self.world.next_request();
        self.world.step(self.desk(user), Input::Write { request, event })
    }

    fn unix_ms_at(&self, minute: u64) -> u64 {
        self.world.hosts[0].now(BEGIN_US + minute * MINUTE_US).unix_ms
    }

    /// Plays the minute `now` up to its middle, and adds the jobs that have started.
    pub(super) fn minute(&mut self, now: u64, starts: &mut JobStarts) -> Result<(), Violation> {
        let trace = self.trace;
        self.world.run_until(BEGIN_US + now * MINUTE_US)?;
        for (number, closure) in trace.closures.iter().enumerate() {
            self.follow(now, number, closure)?;
        }
        while let Some(group) = trace.groups.get(self.ids.len()).filter(|group| group.at <= now) {
            // The milliseconds keep the order of the submissions within one minute.
            let later_ms =
                trace.groups[..self.ids.len()].iter().rev().take_while(|it| it.at == group.at).count() as u64;
            let id = GroupId::v7(self.unix_ms_at(now) + later_ms, self.world.rng.random());
            self.cancellations.extend((group.cancelled_at < u64::MAX).then_some((group.cancelled_at, self.ids.len())));
            self.numbers.insert(id, self.ids.len());
            self.ids.push(id);
            self.world.submit_as(self.desk(group.user), id, spec(group))?;
        }
        for (_, number) in self.cancellations.extract_if(.., |(at, _)| *at <= now).collect::<Vec<_>>() {
            self.write(trace.groups[number].user, Event::StopRequested { job: JobId::only(self.ids[number]) })?;
        }
        self.world.run_until(BEGIN_US + now * MINUTE_US + MINUTE_US / 2)?;
        self.read_processes(now, starts)
    }

    fn follow(&mut self, now: u64, number: usize, closure: &Closure) -> Result<(), Violation> {
        let &Closure { machine, kind, announced, from, until } = closure;
        let node = self.world.hosts[machine].id;
        let holder = match kind {
            ClosureKind::Restart if now == from => return self.world.crash(machine, false),
            ClosureKind::Restart if now == until => return self.world.start_daemon(machine),
            ClosureKind::Drain if now == from || now == until => {
                return self.write(0, Event::MemberDrained { node, drained: now == from });
            }
            ClosureKind::Maintenance if now == announced => BookedFor::Maintenance,
            ClosureKind::BookedFor(user) if now == announced => BookedFor::User(format!("user{user}")),
            _ => return Ok(()),
        };
        let (from_unix_ms, until_unix_ms) = (self.unix_ms_at(from), self.unix_ms_at(until));
        let booking = Booking { holder, nodes: [node].into(), from_unix_ms, until_unix_ms };
        self.write(0, PEOPLE.put(Key::Booking(&number.to_string()).name(), &proto::model::codec::to_text(&booking)))
    }

    fn read_processes(&self, now: u64, starts: &mut JobStarts) -> Result<(), Violation> {
        let processes = self.world.hosts.iter().flat_map(|host| host.runner.processes.values());
        let mut gpus_under_quota = 0;
        for process in processes.filter(|process| matches!(process.phase, Phase::Running { .. })) {
            let job = process.run.attempt.job;
            let number = self.numbers[&job.group];
            let group = &self.trace.groups[number];
            if !group.is_preemptible {
                starts.entry((number, if let Member::Index(index) = job.member { index } else { 0 })).or_insert(now);
                gpus_under_quota += if group.has_quota { process.run.reservation.gpus.len() } else { 0 };
            }
        }
        i26_queue::check_quota(now, gpus_under_quota)
    }

    /// The waiting groups that `fnode queue` shows on the machine of `user`, with their numbers in the trace.
    pub(super) fn shown_queue(&self, user: usize) -> Vec<(usize, QueuedGroup)> {
        let host = &self.world.hosts[self.desk(user)];
        let Some(view) = host.daemon.as_ref().map(|daemon| daemon.core.view()) else { return Vec::new() };
        let now_unix_ms = host.now(self.world.now_us).unix_ms;
        let mut scan = QueueScan::new(200, Box::new(|_| true));
        while !scan.step(view, now_unix_ms) {}
        let leases = self.world.hosts.iter().filter_map(|host| Some((host.id, host.daemon.as_ref()?.core.leases())));
        let inputs = QueueInputs { leases: leases.collect(), ..QueueInputs::default() };
        queue(view, now_unix_ms, &scan, &inputs).waiting.into_iter().map(|it| (self.numbers[&it.group], it)).collect()
    }
}
