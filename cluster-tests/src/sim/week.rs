//! A week of a busy lab with real cores: how much of its GPUs is reserved while jobs wait, beside a queue that serves
//! the same jobs strictly in their order.
//!
//! A simulated second stands for a minute. So each delay of the protocol costs sixty times what it does in reality.

use std::collections::BTreeSet;

use proto::capacity::Gpu;
use proto::round::NodeCount;
use proto::{ByteSize, GroupId, GroupSpec, JobId};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::invariants::Violation;
use super::plan::Plan;
use super::runner::Phase;
use super::workload::Behaviour;
use super::world::World;

const NODES: usize = 16;
const GPUS: u32 = 4;
const WEEK_MINUTES: u64 = 7 * 24 * 60;
/// Users ask for this part of all GPU hours, and go on doing so in the week after.
const LOAD: f64 = 1.1;
/// Of 100 jobs: how many, their nodes, their GPUs on each, and their longest run in minutes.
const KINDS: [(u32, u32, u32, u64); 5] =
    [(60, 1, 1, 480), (15, 1, 2, 720), (15, 1, 4, 720), (7, 2, 4, 1_440), (3, 4, 4, 1_440)];
const USERS: usize = 6;

/// The result for one scheduler.
#[derive(Debug, Default, serde::Serialize)]
pub struct WeekResult {
    /// Of the GPUs, in the minutes of the week in which a job waits.
    pub reserved_share: f64,
    /// The jobs of the week that need a whole node or more, and those of them that start within two weeks.
    pub large: usize,
    pub large_started: usize,
    pub longest_wait_hours: f64,
}

#[derive(Clone, Copy)]
struct WeekJob {
    at: u64,
    user: usize,
    nodes: u32,
    gpus: u32,
    minutes: u64,
    /// Three of four jobs have one, up to three times as long as they run.
    timeout: u64,
}

fn jobs(seed: u64) -> Vec<WeekJob> {
    let (rng, mut at, mut jobs) = (&mut StdRng::seed_from_u64(seed), 0.0, Vec::new());
    let work = |&(count, nodes, gpus, most): &(u32, u32, u32, u64)| {
        f64::from(count * nodes * gpus) * (most + 10) as f64 / 200.0
    };
    let mean_pause = KINDS.iter().map(work).sum::<f64>() / (LOAD * NODES as f64 * f64::from(GPUS));
    let kinds: Vec<_> = KINDS.iter().flat_map(|kind| std::iter::repeat_n(kind, kind.0 as usize)).collect();
    while at < 2.0 * WEEK_MINUTES as f64 {
        let &(_, nodes, gpus, most) = kinds[rng.random_range(0..kinds.len())];
        let minutes = rng.random_range(10..=most);
        let timeout = if rng.random_bool(0.75) { rng.random_range(minutes + 5..=3 * minutes) } else { 0 };
        jobs.push(WeekJob { at: at as u64, user: rng.random_range(0..USERS), nodes, gpus, minutes, timeout });
        at -= mean_pause * rng.random_range(f64::EPSILON..1.0).ln();
    }
    jobs
}

/// Runs `minute`, which returns the jobs that it has started and the reserved GPUs, until all large jobs have started.
fn measure(
    jobs: &[WeekJob],
    mut minute: impl FnMut(u64) -> Result<(Vec<usize>, u32), Violation>,
) -> Result<WeekResult, Violation> {
    let large: BTreeSet<usize> =
        (0..jobs.len()).filter(|&it| jobs[it].gpus == GPUS && jobs[it].at < WEEK_MINUTES).collect();
    let (mut result, mut started) = (WeekResult { large: large.len(), ..WeekResult::default() }, BTreeSet::new());
    let (mut reserved, mut offered) = (0_u64, 0_u64);
    for now in 0..2 * WEEK_MINUTES {
        let (running, gpus) = minute(now)?;
        for job in running.into_iter().filter(|&job| started.insert(job) && large.contains(&job)) {
            result.large_started += 1;
            result.longest_wait_hours = result.longest_wait_hours.max((now - jobs[job].at) as f64 / 60.0);
        }
        if now < WEEK_MINUTES && started.len() < jobs.partition_point(|job| job.at <= now) {
            (reserved, offered) = (reserved + u64::from(gpus), offered + NODES as u64 * u64::from(GPUS));
        } else if now >= WEEK_MINUTES && result.large_started == result.large {
            break;
        }
    }
    Ok(WeekResult { reserved_share: reserved as f64 / offered.max(1) as f64, ..result })
}

fn first_come_first_served(jobs: &[WeekJob]) -> Result<WeekResult, Violation> {
    let (mut ends, mut next) = (vec![Vec::<u64>::new(); NODES], 0);
    measure(jobs, |now| {
        ends.iter_mut().for_each(|cards| cards.retain(|&end| now < end));
        let first = next;
        while let Some(job) = jobs.get(next).filter(|job| job.at <= now) {
            ends.sort_by_key(|cards| std::cmp::Reverse(cards.len()));
            let fitting = ends.iter_mut().filter(|cards| cards.len() + job.gpus as usize <= GPUS as usize);
            let chosen: Vec<_> = fitting.take(job.nodes as usize).collect();
            if chosen.len() < job.nodes as usize {
                break;
            }
            chosen
                .into_iter()
                .for_each(|cards| cards.extend(std::iter::repeat_n(now + job.minutes, job.gpus as usize)));
            next += 1;
        }
        Ok(((first..next).collect(), ends.iter().map(|cards| cards.len() as u32).sum()))
    })
}

fn spec(job: &WeekJob) -> GroupSpec {
    let command = Behaviour { length_ms: job.minutes * 1_000, fails_percent: 0 }.command();
    let mut spec = GroupSpec::new(format!("user{}", job.user), "lab", command);
    (spec.requirement.gpus, spec.timeout_s) = (job.gpus, job.timeout);
    spec.edit_options(|options| {
        (options.grace_s, options.nodes) =
            (Some(1), (job.nodes > 1).then_some(NodeCount { min: job.nodes, max: job.nodes }));
    });
    spec
}

/// The results of `fnode` and of the strict queue.
///
/// # Errors
/// The first violation of an invariant.
pub fn week(seed: u64) -> Result<[WeekResult; 2], Violation> {
    let (jobs, mut ids) = (jobs(seed), Vec::<GroupId>::new());
    let plan = Plan { hosts: NODES, contention: true, week: true, late: None, ..Plan::churn(NODES).without_faults() };
    let mut world = World::new(Plan { seed, latency_us: 100..500, sync_us: 100..1_000, ..plan }, 0);
    for (index, host) in world.hosts.iter_mut().enumerate() {
        let memory = ByteSize(80 << 30);
        let gpu = |card| Gpu { uuid: format!("GPU-{index}-{card}"), memory, memory_free: memory, ..Gpu::default() };
        (host.capacity.cpu_milli, host.capacity.gpus) = (32_000, (0..GPUS).map(gpu).collect());
    }
    world.start_hosts();
    world.run_until(1_000_000)?;
    world.hosts.iter_mut().flat_map(|host| &mut host.daemon).for_each(|daemon| daemon.core.shorten_waits(60));
    let own = measure(&jobs, |now| {
        world.run_until((now + 10) * 1_000_000)?;
        while let Some(job) = jobs.get(ids.len()).filter(|job| job.at <= now) {
            let group = GroupId::v7(world.hosts[job.user].now(world.now_us).unix_ms, world.rng.random());
            ids.push(group);
            world.submit_as(job.user, group, spec(job))?;
        }
        world.run_until((now + 10) * 1_000_000 + 500_000)?;
        let processes = world.hosts.iter().flat_map(|host| host.runner.processes.values());
        let running: Vec<_> = processes.filter(|process| matches!(process.phase, Phase::Running { .. })).collect();
        let index = |job: JobId| ids.iter().rposition(|&group| group == job.group);
        let gpus = running.iter().map(|process| process.run.reservation.gpus.len() as u32).sum();
        Ok((running.iter().filter_map(|process| index(process.run.attempt.job)).collect(), gpus))
    })?;
    Ok([own, first_come_first_served(&jobs)?])
}
