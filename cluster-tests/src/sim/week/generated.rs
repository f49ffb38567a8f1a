//! Generates a whole lab from a seed: its machines, its users and their habits, and what they submit. Most jobs have no
//! timeout, as nobody has to give one.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::lab::{
    DAY_MINUTES, Machine, ONE_GPU, QUOTA_GPUS, SERVICE_MINUTES, Variation, WeekGroup, WeekTrace, submissions,
};

/// The jobs of an array without GPUs take at most this time.
pub(super) const CPU_JOB_MINUTES: u64 = 120;

/// What differs among labs, beside their machines.
struct LabHabits {
    /// For each user, the factor of the lengths of her jobs.
    lengths: Vec<f64>,
    timeout_share: f64,
    /// The size of the largest machine.
    gpus_max: u32,
}

fn machines(rng: &mut StdRng) -> Vec<Machine> {
    let cpus_per_gpu = rng.random_range(6..=12);
    let machine = |gpus: u32| {
        let kind = char::from_digit(gpus, 10).unwrap_or('?');
        Machine { gpus, kind, cpus: if gpus == 0 { 32 } else { gpus * cpus_per_gpu } }
    };
    let first = machine(if rng.random() { 8 } else { 4 });
    let others = (1..rng.random_range(2..=12)).map(|_| machine(*[0, 1, 2, 2, 4, 4, 4, 8].choose(rng).unwrap_or(&0)));
    [first].into_iter().chain(others).collect()
}

/// Each order of magnitude is equally likely.
fn any_scale(from: f64, to: f64, rng: &mut StdRng) -> f64 {
    rng.random_range(from.ln()..to.ln()).exp()
}

fn any_group(at: u64, habits: &LabHabits, rng: &mut StdRng) -> WeekGroup {
    let user = rng.random_range(0..habits.lengths.len());
    let cancelled_at = if rng.random_bool(0.08) { at + rng.random_range(5..DAY_MINUTES) } else { u64::MAX };
    let one = WeekGroup { at, user, cancelled_at, ..ONE_GPU };
    let with_gpus =
        |gpus: u32| WeekGroup { gpus: gpus.min(habits.gpus_max), cpus: 4 * gpus.min(habits.gpus_max), ..one };
    let (group, minutes) = match rng.random_range(0..100) {
        0..28 => (one, 10..480),
        28..31 => (WeekGroup { cpus: 6, ..one }, 10..480),
        31..36 => (one, 720..2_880),
        36..47 => (with_gpus(2), 30..720),
        47..57 => (with_gpus(4), 30..720),
        57..59 => (with_gpus(8), 60..720),
        59..61 => (WeekGroup { nodes: 2, ..with_gpus(4) }, 60..720),
        61..70 => (WeekGroup { jobs: rng.random_range(10..60), ..one }, 1..180),
        70..72 => (WeekGroup { jobs: rng.random_range(3..10), ..with_gpus(2) }, 30..360),
        72..75 => (WeekGroup { jobs: rng.random_range(4..12), priority: 10, ..one }, 20..60),
        75..79 => {
            let minutes = rng.random_range(1..=CPU_JOB_MINUTES);
            return WeekGroup { jobs: rng.random_range(20..200), gpus: 0, minutes, ..one };
        }
        // A service or a workspace.
        79..82 => {
            let cancelled_at = at + rng.random_range(120..3 * DAY_MINUTES);
            return WeekGroup { minutes: SERVICE_MINUTES, priority: 1_000, cancelled_at, ..one };
        }
        // A shell.
        _ => return WeekGroup { minutes: rng.random_range(5..90), ..one },
    };
    let minutes = (rng.random_range(minutes) as f64 * habits.lengths[user]).ceil() as u64;
    let timeout =
        if rng.random_bool(habits.timeout_share) { minutes + rng.random_range(5..=5 + 2 * minutes) } else { 0 };
    WeekGroup { minutes, timeout, ..group }
}

/// A lab, and what happens in it before the minute `end`.
pub(super) fn trace(seed: u64, end: u64) -> WeekTrace {
    let rng = &mut StdRng::seed_from_u64(seed);
    let machines = machines(rng);
    let habits = LabHabits {
        lengths: (0..rng.random_range(2..=10)).map(|_| any_scale(0.2, 3.0, rng)).collect(),
        timeout_share: if rng.random() { 0.0 } else { rng.random_range(0.0..0.4) },
        gpus_max: machines.iter().map(|machine| machine.gpus).max().unwrap_or(0),
    };
    let wanted_gpus = rng.random_range(0.75..1.05) * f64::from(machines.iter().map(|it| it.gpus).sum::<u32>());
    let groups = submissions((0, end), wanted_gpus, &machines, rng, |at, rng| any_group(at, &habits, rng));
    WeekTrace { machines, users: habits.lengths.len(), groups, closures: Vec::new() }
}

/// Like [`trace`], with shares of cards, holds and retries. In some large labs, the first two users share a quota.
pub(super) fn varied_trace(seed: u64, end: u64) -> WeekTrace {
    let mut lab = trace(seed, end);
    let has_quota = seed.is_multiple_of(2) && lab.machines.iter().map(|it| it.gpus).sum::<u32>() > QUOTA_GPUS;
    let rng = &mut StdRng::seed_from_u64(!seed);
    for group in lab.groups.iter_mut().filter(|group| !group.is_service()) {
        group.has_quota = has_quota && group.user < 2;
        group.variation = match rng.random_range(0..20) {
            0 | 1 if group.gpus == 1 && !group.has_quota => Some(Variation::Share(rng.random_range(10..60))),
            2 => Some(Variation::HeldUntil(group.at + rng.random_range(10..DAY_MINUTES))),
            3 if group.jobs == 1 => Some(Variation::Retry),
            _ => None,
        };
    }
    lab
}

/// A lab that each of two users could fill alone, with jobs that take between minutes and two days. Either these fit on
/// every machine, or both have 4 GPUs, and a third user fills the smaller machines.
pub(super) fn contest(seed: u64) -> WeekTrace {
    let rng = &mut StdRng::seed_from_u64(seed);
    let machines = machines(rng);
    let smallest = machines.iter().map(|machine| machine.gpus).filter(|&gpus| gpus > 0).min().unwrap_or(1);
    let users = rng.random_range(2..=3);
    let array = |user| {
        let any_size = smallest.min(*[1, 1, 2, 4].choose(rng).unwrap_or(&1));
        let gpus = if users == 2 { any_size } else { [4, 4, 1][user] };
        let minutes = any_scale(10.0, 2.0 * DAY_MINUTES as f64, rng) as u64;
        WeekGroup { user, jobs: 1_000_000, gpus, cpus: 4 * gpus, minutes, ..ONE_GPU }
    };
    WeekTrace { groups: (0..users).map(array).collect(), machines, users, closures: Vec::new() }
}
