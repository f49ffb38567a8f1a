//! A week of a busy lab with real cores, beside a central scheduler that plays the same trace. It measures the use of
//! the GPUs and the waits of large jobs, and checks the invariants of the queue.
//!
//! A simulated second stands for a minute. So each delay of the protocol costs sixty times what it does in reality.

mod central;
mod i26_queue;
pub(crate) mod lab;

use std::collections::BTreeMap;

use proto::capacity::Gpu;
use proto::core_io::Input;
use proto::job::IndexRanges;
use proto::people::{Key, PEOPLE};
use proto::round::NodeCount;
use proto::{ByteSize, GroupId, GroupSpec, JobRole, Member};
use rand::RngExt as _;

use super::invariants::Violation;
use super::plan::Plan;
use super::runner::Phase;
use super::workload::Behaviour;
use super::world::World;
use central::CentralScheduler;
use lab::{MACHINES, QUOTA_GPUS, WeekGroup, minutes_of_job};

const DAY_MINUTES: u64 = 24 * 60;
/// A job is large from this number of GPUs on.
const LARGE_GPUS: u32 = 4;
/// Timers fire only at multiples of this time. Most steps would otherwise be ticks in which nothing happens.
pub(crate) const TIMER_US: u64 = 200_000;
/// The nodes have met before the first submission.
const BEGIN_US: u64 = 10_000_000;

/// The minute in which each job has started, by the number of its group and its index.
type JobStarts = BTreeMap<(usize, u32), u64>;

/// The result for one scheduler.
#[derive(Debug, serde::Serialize)]
pub struct WeekResult {
    /// The part of all GPU time that jobs have used.
    pub gpu_utilisation: f64,
    /// Of the large jobs.
    pub longest_wait_hours: f64,
    pub mean_wait_hours: f64,
    /// Of all submissions, until their first job starts and until their last one does.
    pub longest_first_wait_hours: f64,
    pub longest_last_wait_hours: f64,
    /// Whether it breaks I28.
    pub has_starved: bool,
}

/// Plays minutes until all jobs that were submitted before the minute `end` have started.
fn play(
    trace: &[WeekGroup],
    end: u64,
    mut minute: impl FnMut(u64, &mut JobStarts) -> Result<(), Violation>,
) -> Result<JobStarts, Violation> {
    let measured = trace.partition_point(|group| group.at < end);
    let jobs: usize = trace[..measured].iter().map(|group| group.jobs as usize).sum();
    let mut starts = JobStarts::new();
    for now in 0..end + i26_queue::WAIT_MAX_MINUTES {
        minute(now, &mut starts)?;
        if now >= end && starts.range(..(measured, 0)).count() == jobs {
            break;
        }
    }
    Ok(starts)
}

fn measure(trace: &[WeekGroup], end: u64, starts: &JobStarts) -> WeekResult {
    let gpu_minutes = |(&(group, index), &start): (&(usize, u32), &u64)| {
        u64::from(trace[group].all_gpus()) * minutes_of_job(trace[group].minutes, index).min(end.saturating_sub(start))
    };
    let offered = end * u64::from(MACHINES.iter().map(|it| it.gpus).sum::<u32>());
    let measured = || trace.iter().enumerate().filter(|(_, group)| group.at < end);
    let wait = |job: (usize, u32)| (i26_queue::start_of(starts, job, end) - trace[job.0].at) as f64 / 60.0;
    let large = measured().filter(|(_, group)| group.all_gpus() >= LARGE_GPUS);
    let waits: Vec<f64> = large.map(|(number, _)| wait((number, 0))).collect();
    let jobs = measured().flat_map(|(number, group)| (0..group.jobs).map(move |index| (number, index)));
    WeekResult {
        gpu_utilisation: starts.iter().map(gpu_minutes).sum::<u64>() as f64 / offered as f64,
        longest_wait_hours: waits.iter().copied().fold(0.0, f64::max),
        mean_wait_hours: waits.iter().sum::<f64>() / waits.len().max(1) as f64,
        longest_first_wait_hours: measured().map(|(number, _)| wait((number, 0))).fold(0.0, f64::max),
        longest_last_wait_hours: jobs.map(wait).fold(0.0, f64::max),
        has_starved: i26_queue::check_starvation(trace, end, starts).is_err(),
    }
}

fn spec(group: &WeekGroup) -> GroupSpec {
    let command = Behaviour { length_ms: group.minutes * 1_000, fails_percent: 0 }.command();
    let project = if group.has_quota() { "paper" } else { "lab" };
    let mut spec = GroupSpec::new(format!("user{}", group.user), project, command);
    spec.requirement.gpus = group.gpus;
    spec.requirement.cpu_milli = group.cpus * 1_000;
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

fn start_lab(seed: u64) -> Result<World, Violation> {
    let hosts = MACHINES.len();
    let plan = Plan { hosts, contention: true, week: true, late: None, ..Plan::churn(hosts).without_faults() };
    let mut world = World::new(Plan { seed, latency_us: 100..500, sync_us: 100..1_000, skew_ms: 0, ..plan }, 0);
    for (index, (host, machine)) in world.hosts.iter_mut().zip(MACHINES).enumerate() {
        let memory = ByteSize(machine.gpu_gib << 30);
        let name = format!("GPU with {memory}");
        let uuid = |number| format!("GPU-{index}-{number}");
        let gpu =
            |number| Gpu { uuid: uuid(number), name: name.clone(), memory, memory_free: memory, ..Gpu::default() };
        host.capacity.cpu_milli = machine.cpus * 1_000;
        host.capacity.gpus = (0..machine.gpus).map(gpu).collect();
    }
    world.start_hosts();
    world.run_until(BEGIN_US / 2)?;
    world.hosts.iter_mut().flat_map(|host| &mut host.daemon).for_each(|daemon| daemon.core.shorten_waits(60));
    let quota = format!(r#"{{"gpus":{QUOTA_GPUS}}}"#);
    let half_life = format!(r#"{{"half_life_s":{}}}"#, 3 * DAY_MINUTES);
    for (key, text) in [(Key::Quota("paper"), quota), (Key::QueueSettings, half_life)] {
        let request = world.next_request();
        world.step(0, Input::Write { request, event: PEOPLE.put(key.name(), &text) })?;
    }
    Ok(world)
}

/// Each user submits on another node. The starts are read from the processes.
fn play_with_cores(seed: u64, trace: &[WeekGroup], end: u64) -> Result<JobStarts, Violation> {
    let mut world = start_lab(seed)?;
    let mut numbers = BTreeMap::<GroupId, usize>::new();
    play(trace, end, |now, starts| {
        world.run_until(BEGIN_US + now * 1_000_000)?;
        while let Some(group) = trace.get(numbers.len()).filter(|group| group.at <= now) {
            let id = GroupId::v7(world.hosts[group.user].now(world.now_us).unix_ms, world.rng.random());
            numbers.insert(id, numbers.len());
            world.submit_as(group.user, id, spec(group))?;
        }
        world.run_until(BEGIN_US + now * 1_000_000 + 500_000)?;
        let processes = world.hosts.iter().flat_map(|host| host.runner.processes.values());
        let mut gpus_under_quota = 0;
        for process in processes.filter(|process| matches!(process.phase, Phase::Running { .. })) {
            let job = process.run.attempt.job;
            let number = numbers[&job.group];
            starts.entry((number, if let Member::Index(index) = job.member { index } else { 0 })).or_insert(now);
            gpus_under_quota += if trace[number].has_quota() { process.run.reservation.gpus.len() } else { 0 };
        }
        i26_queue::check_quota(now, gpus_under_quota)
    })
}

/// The results of `fnode` and of the central scheduler for the first `days`. Users go on submitting after them.
///
/// # Errors
/// The first violation of an invariant.
pub fn week(seed: u64, days: u64) -> Result<[WeekResult; 2], Violation> {
    week_with_report(seed, days, |_| {})
}

/// Like [`week`]. `report` also gets the results of a week in which a job has starved, so that no mean leaves it out.
///
/// # Errors
/// The first violation of an invariant.
pub fn week_with_report(seed: u64, days: u64, report: impl Fn(&[WeekResult; 2])) -> Result<[WeekResult; 2], Violation> {
    let end = days * DAY_MINUTES;
    let trace = lab::trace(seed, end + i26_queue::WAIT_MAX_MINUTES);
    let mut scheduler = CentralScheduler::new(&trace);
    let central = play(&trace, end, |now, starts| {
        starts.extend(scheduler.minute(now).into_iter().map(|job| (job, now)));
        Ok(())
    })?;
    let own = play_with_cores(seed, &trace, end)?;
    i26_queue::check_order(&trace, &own)?;
    let results = [measure(&trace, end, &own), measure(&trace, end, &central)];
    report(&results);
    i26_queue::check_starvation(&trace, end, &own)?;
    Ok(results)
}
