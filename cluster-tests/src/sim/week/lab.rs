//! The machines of a simulated lab, the seeded trace of what its six users submit, and the times at which machines take
//! no jobs. Times are in minutes.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

const USERS: usize = 6;
pub(crate) const DAY_MINUTES: u64 = 24 * 60;
/// In a week with a quota, the last two users work in one project, whose quota is this number of GPUs.
pub(crate) const QUOTA_GPUS: u32 = 14;
/// Users ask for this part of all GPU hours.
const LOAD: f64 = 1.0;
/// Longer than any simulation.
pub(super) const SERVICE_MINUTES: u64 = 1_000_000;
/// Users cancel this part of their submissions, within a day.
const CANCELLED_SHARE: f64 = 0.12;
/// This machine joins on the second day.
pub(crate) const LATE_MACHINE: usize = 7;
pub(crate) const JOIN_MINUTE: u64 = DAY_MINUTES + 600;
const RESTART_MINUTES: u64 = 2;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Machine {
    pub(crate) gpus: u32,
    /// The ranks of one job need machines of one kind.
    pub(crate) kind: char,
    pub(crate) cpus: u32,
}

const MACHINES: [Machine; 9] = {
    let large = Machine { gpus: 8, kind: 'A', cpus: 64 };
    let medium = Machine { gpus: 4, kind: 'B', cpus: 32 };
    let small = Machine { gpus: 2, kind: 'C', cpus: 16 };
    [large, large, medium, medium, medium, medium, small, small, Machine { gpus: 0, kind: 'D', cpus: 32 }]
};

/// What only the plan plays, because the central scheduler knows none of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Variation {
    /// It needs this many GiB of a card.
    Share(u64),
    HeldUntil(u64),
    /// Its first attempt fails after half of its time.
    Retry,
}

/// One job, or an array.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WeekGroup {
    pub(crate) at: u64,
    pub(crate) user: usize,
    pub(crate) jobs: u32,
    pub(crate) nodes: u32,
    /// On each node.
    pub(crate) gpus: u32,
    pub(crate) cpus: u32,
    pub(crate) priority: i32,
    /// Of its longest job.
    pub(crate) minutes: u64,
    /// 0: none.
    pub(crate) timeout: u64,
    pub(crate) has_quota: bool,
    pub(crate) is_preemptible: bool,
    /// Whether the lab has enough equal machines of its size.
    pub(crate) can_run: bool,
    pub(crate) variation: Option<Variation>,
    /// `u64::MAX` if nobody cancels it.
    pub(crate) cancelled_at: u64,
}

/// Why a machine takes no jobs, or only those of one user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClosureKind {
    NotJoined,
    Restart,
    Drain,
    Maintenance,
    BookedFor(usize),
}

/// A period in which a machine is closed. Its running jobs go on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Closure {
    pub(crate) machine: usize,
    pub(crate) kind: ClosureKind,
    /// When the scheduler learns of it. Only bookings are known in advance.
    pub(crate) announced: u64,
    pub(crate) from: u64,
    pub(crate) until: u64,
}

pub(crate) struct WeekTrace {
    pub(crate) machines: Vec<Machine>,
    pub(crate) users: usize,
    pub(crate) groups: Vec<WeekGroup>,
    pub(crate) closures: Vec<Closure>,
}

impl WeekGroup {
    /// Whether its wait counts: it needs room of its own, and its user waits until it has run.
    pub(crate) fn is_awaited(&self) -> bool {
        self.can_run && !self.is_preemptible && self.cancelled_at == u64::MAX
    }

    pub(crate) fn all_gpus(&self) -> u32 {
        self.gpus * self.nodes
    }

    pub(crate) fn is_service(&self) -> bool {
        self.minutes == SERVICE_MINUTES
    }
}

/// The jobs of an array run for between half and all of the time of the longest.
pub(crate) fn minutes_of_job(longest: u64, index: u32) -> u64 {
    longest - longest * (u64::from(index) * 37 % 50) / 100
}

pub(super) const ONE_GPU: WeekGroup = WeekGroup {
    at: 0,
    user: 0,
    jobs: 1,
    nodes: 1,
    gpus: 1,
    cpus: 4,
    priority: 0,
    minutes: 0,
    timeout: 0,
    has_quota: false,
    is_preemptible: false,
    can_run: true,
    variation: None,
    cancelled_at: u64::MAX,
};

fn any_group(at: u64, rng: &mut StdRng) -> WeekGroup {
    let user = rng.random_range(0..USERS);
    let is_cancelled = rng.random_bool(CANCELLED_SHARE);
    let cancelled_at = if is_cancelled { at + rng.random_range(5..DAY_MINUTES) } else { u64::MAX };
    let one = WeekGroup { at, user, cancelled_at, ..ONE_GPU };
    let (group, minutes) = match rng.random_range(0..100) {
        0..30 => (one, 10..480),
        30..33 => (one, 1_440..5_760),
        33..45 => (WeekGroup { gpus: 2, cpus: 8, ..one }, 30..720),
        45..57 => (WeekGroup { gpus: 4, cpus: 16, ..one }, 30..720),
        57..59 => (WeekGroup { gpus: 8, cpus: 32, ..one }, 60..720),
        59..62 => (WeekGroup { nodes: 2, gpus: 4, cpus: 16, ..one }, 60..720),
        62..71 => (WeekGroup { jobs: rng.random_range(10..60), ..one }, 30..180),
        71..74 => (WeekGroup { jobs: rng.random_range(4..12), priority: 10, ..one }, 20..60),
        74..78 => (WeekGroup { jobs: rng.random_range(50..200), gpus: 0, ..one }, 20..120),
        78..80 => (WeekGroup { jobs: rng.random_range(4..20), is_preemptible: true, ..one }, 30..180),
        // No three machines have 8 GPUs.
        80..81 => (WeekGroup { nodes: 3, gpus: 8, cpus: 32, ..one }, 60..720),
        81..82 => {
            let cancelled_at = at + rng.random_range(600..2 * DAY_MINUTES);
            return WeekGroup { minutes: SERVICE_MINUTES, cancelled_at, ..one };
        }
        // A shell has no timeout.
        _ => return WeekGroup { minutes: rng.random_range(10..90), ..one },
    };
    let minutes = rng.random_range(minutes);
    let timeout = if rng.random_bool(0.6) { rng.random_range(minutes + 5..=3 * minutes) } else { 0 };
    WeekGroup { minutes, timeout, ..group }
}

/// What is left from the night before. Two users fill their quota at once, and a large job waits between arrays. Another user's urgent
/// jobs wait behind a sweep.
fn first_hours() -> [WeekGroup; 6] {
    let sweep = WeekGroup { at: 2, user: 2, jobs: 300, minutes: 30, ..ONE_GPU };
    let under_quota = WeekGroup { user: USERS - 1, ..sweep };
    [
        WeekGroup { jobs: QUOTA_GPUS, ..under_quota },
        WeekGroup { jobs: QUOTA_GPUS, user: USERS - 2, ..under_quota },
        WeekGroup { at: 4, jobs: 1, gpus: 8, cpus: 32, ..under_quota },
        WeekGroup { at: 5, ..under_quota },
        WeekGroup { at: 5, ..sweep },
        WeekGroup { at: 10, jobs: 30, priority: 10, ..sweep },
    ]
}

/// The GPU time that a group would use on an empty lab.
fn gpu_minutes(group: &WeekGroup) -> u64 {
    let of_job = |index| minutes_of_job(group.minutes, index).min(group.cancelled_at - group.at);
    let counts = group.can_run && !group.is_preemptible;
    if counts { u64::from(group.all_gpus()) * (0..group.jobs).map(of_job).sum::<u64>() } else { 0 }
}

/// Random submissions in a period, which ask for `wanted_gpus` on average.
pub(super) fn submissions(
    (begin, end): (u64, u64),
    wanted_gpus: f64,
    machines: &[Machine],
    rng: &mut StdRng,
    any_group: impl Fn(u64, &mut StdRng) -> WeekGroup,
) -> Vec<WeekGroup> {
    let next = |at: u64, rng: &mut StdRng| {
        let group = any_group(at, rng);
        let equal = |first: &Machine| machines.iter().filter(|it| it.kind == first.kind).count();
        let can_run = machines.iter().any(|it| it.gpus >= group.gpus && equal(it) >= group.nodes as usize);
        WeekGroup { can_run, ..group }
    };
    let mean_work = (0..10_000).map(|_| gpu_minutes(&next(0, rng))).sum::<u64>() as f64 / 10_000.0;
    let (mut groups, mut at) = (Vec::new(), begin as f64);
    while at < end as f64 {
        groups.push(next(at as u64, rng));
        at -= mean_work / wanted_gpus * rng.random_range(f64::EPSILON..1.0).ln();
    }
    groups
}

/// Two services, and the submissions before the minute `end`.
fn groups(end: u64, rng: &mut StdRng) -> Vec<WeekGroup> {
    let wanted_gpus = LOAD * f64::from(MACHINES.iter().map(|it| it.gpus).sum::<u32>() - 2);
    let service = WeekGroup { minutes: SERVICE_MINUTES, ..ONE_GPU };
    let mut groups = vec![service, WeekGroup { at: 1, user: 1, ..service }];
    groups.extend(first_hours());
    groups.extend(submissions((10, end), wanted_gpus, &MACHINES, rng, any_group));
    groups
}

/// A restart of each daemon in the week, one drain, one maintenance, and one booking for a user.
fn closures(rng: &mut StdRng) -> Vec<Closure> {
    let late =
        Closure { machine: LATE_MACHINE, kind: ClosureKind::NotJoined, announced: 0, from: 0, until: JOIN_MINUTE };
    let mut closures = vec![late];
    for machine in 0..MACHINES.len() {
        let from = rng.random_range(if machine == LATE_MACHINE { JOIN_MINUTE + 60 } else { 60 }..7 * DAY_MINUTES);
        let until = from + RESTART_MINUTES;
        closures.push(Closure { machine, kind: ClosureKind::Restart, announced: from, from, until });
    }
    let booked = ClosureKind::BookedFor(rng.random_range(0..USERS));
    let kinds =
        [(ClosureKind::Drain, 0, 240..DAY_MINUTES), (ClosureKind::Maintenance, 2, 30..240), (booked, 1, 600..2_000)];
    let first_machine = rng.random_range(0..LATE_MACHINE);
    for (number, (kind, days_ahead, minutes)) in kinds.into_iter().enumerate() {
        let announced = rng.random_range(60..4 * DAY_MINUTES);
        let from = announced + days_ahead * DAY_MINUTES;
        let machine = (first_machine + 2 * number) % LATE_MACHINE;
        closures.push(Closure { machine, kind, announced, from, until: from + rng.random_range(minutes) });
    }
    closures
}

/// What happens before the minute `end`.
pub(crate) fn trace(seed: u64, end: u64, has_quota: bool) -> WeekTrace {
    let rng = &mut StdRng::seed_from_u64(seed);
    let closures = closures(rng);
    let mut groups = groups(end, rng);
    for group in &mut groups {
        group.has_quota = has_quota && group.user >= USERS - 2;
    }
    WeekTrace { machines: MACHINES.into(), users: USERS, groups, closures }
}
