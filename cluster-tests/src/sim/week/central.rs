//! The oracle: a central scheduler that sees all nodes and jobs at once, and loses no time between two jobs. It shares
//! no code with `proto`, and knows only the timeouts of jobs, not their lengths.
//!
//! It serves the queue by fair share, priority and age. The first large job that does not fit reserves the nodes where
//! room is expected first, and keeps its turn. Others backfill (EASY: Lifka, "The ANL/IBM SP scheduling system", 1995),
//! and do so under the quota too. After 8 hours, a large job passes all users but those with a far lower share.
//!
//! It knows bookings in advance, and prefers a booked machine for its holder. A job that no open machine can run keeps
//! nothing. It leaves preemptible jobs out, as if they gave way in no time, and a restart costs it no turn.

use super::lab::{Closure, ClosureKind, DAY_MINUTES, Machine, QUOTA_GPUS, WeekGroup, WeekTrace, minutes_of_job};

const HALF_LIFE_MINUTES: f64 = 72.0 * 60.0;
const CPUS_PER_FREE_GPU: u32 = 4;
const OVERDUE_MINUTES: u64 = 8 * 60;
/// An overdue job passes no user who has less than this part of its user's share.
const SHARE_DIVISOR: u64 = 8;

struct RunningJob {
    group: usize,
    machines: Vec<usize>,
    start: u64,
    end: u64,
}

/// The free GPUs and CPUs of each machine.
type FreeRoom = Vec<(u32, u32)>;

/// Machines, and the time until which other jobs may use them.
type ReservedMachines = (Vec<usize>, u64);

pub(crate) struct CentralScheduler<'a> {
    machines: &'a [Machine],
    trace: &'a [WeekGroup],
    closures: &'a [Closure],
    /// The number of started jobs of each group.
    started: Vec<u32>,
    running: Vec<RunningJob>,
    /// The average usage of each user.
    past: Vec<f64>,
    reserved_for: Option<usize>,
    first_under_quota: Option<usize>,
}

fn cost(group: &WeekGroup) -> f64 {
    f64::from((8 * group.gpus + group.cpus) * group.nodes)
}

impl<'a> CentralScheduler<'a> {
    pub(crate) fn new(WeekTrace { machines, users, groups, closures }: &'a WeekTrace) -> Self {
        Self {
            machines,
            trace: groups,
            closures,
            started: vec![0; groups.len()],
            running: Vec::new(),
            past: vec![0.0; *users],
            reserved_for: None,
            first_under_quota: None,
        }
    }

    /// Enough equal machines with room for a job of `group`, those with the fewest free GPUs first.
    fn machines_for(
        &self,
        group: &WeekGroup,
        room: &FreeRoom,
        is_allowed: impl Fn(usize) -> bool,
    ) -> Option<Vec<usize>> {
        let fits = |&machine: &usize| {
            let (gpus, cpus) = room[machine];
            let kept = if group.gpus == 0 { gpus * CPUS_PER_FREE_GPU } else { 0 };
            gpus >= group.gpus && cpus >= group.cpus + kept && is_allowed(machine)
        };
        let mut fitting: Vec<usize> = (0..self.machines.len()).filter(fits).collect();
        fitting.sort_by_key(|&machine| room[machine].0);
        fitting.iter().find_map(|&first| {
            let equal = fitting.iter().copied().filter(|&it| self.machines[it].kind == self.machines[first].kind);
            Some(Vec::from_iter(equal.take(group.nodes as usize))).filter(|it| it.len() == group.nodes as usize)
        })
    }

    /// Whether a job of `group` may start on `machine` in the minute `start`, by what is known `now`.
    fn is_open(&self, machine: usize, group: &WeekGroup, now: u64, start: u64) -> bool {
        let known = self.closures.iter().filter(|it| it.machine == machine && it.announced <= now && now < it.until);
        known.into_iter().all(|closure| {
            let minutes = match group.timeout {
                0 if group.is_service() && closure.kind == ClosureKind::Maintenance => 1,
                0 => DAY_MINUTES,
                timeout => timeout,
            };
            match closure.kind {
                ClosureKind::NotJoined | ClosureKind::Drain => false,
                ClosureKind::Restart => now < start,
                ClosureKind::BookedFor(user) if user == group.user => true,
                _ => closure.until <= start || start + minutes <= closure.from,
            }
        })
    }

    fn is_booked_for(&self, machine: usize, group: &WeekGroup, now: u64) -> bool {
        let mut own = self.closures.iter().filter(|it| it.kind == ClosureKind::BookedFor(group.user));
        own.any(|it| it.machine == machine && (it.from..it.until).contains(&now))
    }

    /// Whether `group` would start within a month, if the services stayed and nothing else ran.
    fn can_start(&self, group: &WeekGroup, now: u64) -> bool {
        let room = self.room(|job| self.trace[job.group].is_service());
        self.machines_for(group, &room, |machine| self.is_open(machine, group, now, now + 30 * DAY_MINUTES)).is_some()
    }

    /// Plays one minute. Returns the group and the index of each job that it has started.
    pub(crate) fn minute(&mut self, now: u64) -> Vec<(usize, u32)> {
        self.running.retain(|job| now < job.end);
        let started = std::iter::from_fn(|| self.start_one(now)).collect();
        let kept = 0.5_f64.powf(1.0 / HALF_LIFE_MINUTES);
        self.past = (0..self.past.len()).map(|user| self.past[user] * kept + self.usage(user) * (1.0 - kept)).collect();
        started
    }

    fn usage(&self, user: usize) -> f64 {
        self.running.iter().map(|job| &self.trace[job.group]).filter(|it| it.user == user).map(cost).sum()
    }

    fn room(&self, stays: impl Fn(&RunningJob) -> bool) -> FreeRoom {
        let mut room = Vec::from_iter(self.machines.iter().map(|machine| (machine.gpus, machine.cpus)));
        for job in self.running.iter().filter(|job| stays(job)) {
            for &machine in &job.machines {
                room[machine].0 -= self.trace[job.group].gpus;
                room[machine].1 -= self.trace[job.group].cpus;
            }
        }
        room
    }

    fn queue(&self, now: u64) -> Vec<usize> {
        let share = |user: usize| {
            let (running, past) = (self.usage(user), self.past[user]);
            ((running + past.min(3.0 * running) + past / 1_024.0) * 1_000.0) as u64
        };
        let shares = Vec::from_iter((0..self.past.len()).map(share));
        let submitted = 0..self.trace.partition_point(|group| group.at <= now);
        let waits = |&at: &usize| {
            let group = &self.trace[at];
            let is_wanted = self.started[at] < group.jobs && now < group.cancelled_at && !group.is_preemptible;
            is_wanted && self.can_start(group, now)
        };
        let mut queue: Vec<usize> = submitted.filter(waits).collect();
        queue.sort_by_key(|&at| {
            let has_turn = self.reserved_for == Some(at) || self.first_under_quota == Some(at);
            (!has_turn, shares[self.trace[at].user], -self.trace[at].priority, at)
        });
        let has_turn = |at: usize| self.reserved_for == Some(at) || self.first_under_quota == Some(at);
        let is_overdue = |at: &usize| self.trace[*at].all_gpus() > 1 && self.trace[*at].at + OVERDUE_MINUTES <= now;
        let mut overdue = Vec::from_iter(queue.iter().copied().filter(|&at| is_overdue(&at) && !has_turn(at)));
        // The oldest moves last, and so comes first.
        overdue.sort_unstable_by(|one, other| other.cmp(one));
        for late in overdue {
            let least = shares[self.trace[late].user] / SHARE_DIVISOR;
            let to = queue.iter().position(|&at| !has_turn(at) && shares[self.trace[at].user] >= least);
            if let Some((to, from)) = to.zip(queue.iter().position(|&at| at == late)) {
                queue[to..=from].rotate_right(1);
            }
        }
        queue
    }

    /// The machines where `group` is expected to fit first, and the time until which other jobs may use them.
    fn reserve(&self, now: u64, group: &WeekGroup) -> Option<ReservedMachines> {
        let expected_end = |job: &RunningJob| match &self.trace[job.group] {
            group if group.is_service() => u64::MAX,
            WeekGroup { timeout: 0, .. } => 2 * now - job.start,
            group => job.start + group.timeout,
        };
        let mut ends: Vec<u64> = self.running.iter().map(expected_end).filter(|&end| end < u64::MAX).collect();
        ends.extend(self.closures.iter().filter(|it| it.announced <= now && now < it.until).map(|it| it.until));
        ends.sort_unstable();
        ends.into_iter().find_map(|end| {
            let is_open = |machine| self.is_open(machine, group, now, end);
            let machines = self.machines_for(group, &self.room(|job| expected_end(job) > end), is_open)?;
            let in_the_way = |job: &&RunningJob| job.machines.iter().any(|it| machines.contains(it));
            let mut ending = self.running.iter().filter(in_the_way).filter(|job| expected_end(job) <= end);
            let is_bound = ending.all(|job| self.trace[job.group].timeout > 0);
            Some((machines, if is_bound { end } else { 0 }))
        })
    }

    fn under_quota(&self) -> impl Iterator<Item = (&RunningJob, &WeekGroup)> {
        self.running.iter().map(|job| (job, &self.trace[job.group])).filter(|(_, group)| group.has_quota)
    }

    /// The time until which later jobs may use the quota that `first` needs, and the GPUs of it that are spare then.
    fn keep_quota(&self, first: &WeekGroup, reserved: Option<&ReservedMachines>) -> (u64, u32) {
        let latest_end = |job: &RunningJob, group: &WeekGroup| match group.timeout {
            0 => u64::MAX,
            timeout => job.start + timeout,
        };
        let staying = |time: u64| self.under_quota().filter(move |(job, group)| latest_end(job, group) > time);
        let used_at = |time: u64| staying(time).map(|(_, group)| group.all_gpus()).sum::<u32>();
        let left = QUOTA_GPUS - first.all_gpus();
        let Some((machines, until)) = reserved else {
            let ends = self.under_quota().map(|(job, group)| latest_end(job, group)).filter(|&end| end < u64::MAX);
            let until = ends.chain([0]).filter(|&end| used_at(end) <= left).min().unwrap_or(0);
            return (until, left.saturating_sub(used_at(until)));
        };
        let in_the_way = machines.iter().map(|machine| {
            let there = staying(*until).filter(|(job, _)| job.machines.contains(machine));
            (there.map(|(_, group)| group.gpus).sum::<u32>() + first.gpus).saturating_sub(self.machines[*machine].gpus)
        });
        (*until, left.saturating_sub(used_at(*until) - in_the_way.sum::<u32>()))
    }

    fn start_one(&mut self, now: u64) -> Option<(usize, u32)> {
        let room = self.room(|_| true);
        let quota_left = QUOTA_GPUS - self.under_quota().map(|(_, group)| group.all_gpus()).sum::<u32>();
        let mut kept_quota: Option<(u64, u32)> = None;
        let mut reserved: Option<ReservedMachines> = None;
        for at in self.queue(now) {
            let group = &self.trace[at];
            let is_limited = group.has_quota && group.gpus > 0;
            let has_quota_room = !is_limited || group.all_gpus() <= quota_left;
            let is_first_under_quota = is_limited && kept_quota.is_none();
            if is_first_under_quota {
                self.first_under_quota = Some(at).filter(|_| group.all_gpus() > 1 && quota_left > 0);
                kept_quota = Some(self.keep_quota(group, None));
            } else if let Some((until, spare)) = kept_quota.filter(|_| is_limited)
                && group.all_gpus() > spare
                && (group.timeout == 0 || now + group.timeout > until)
            {
                continue;
            }
            if !has_quota_room && self.reserved_for != Some(at) {
                continue;
            }
            let is_allowed = |machine: usize| {
                let is_unreserved = reserved.as_ref().is_none_or(|(machines, until)| {
                    !machines.contains(&machine) || (group.timeout > 0 && now + group.timeout <= *until)
                });
                is_unreserved && self.is_open(machine, group, now, now)
            };
            let booked = self.machines_for(group, &room, |it| is_allowed(it) && self.is_booked_for(it, group, now));
            if let Some(machines) =
                booked.or_else(|| self.machines_for(group, &room, is_allowed)).filter(|_| has_quota_room)
            {
                let index = self.started[at];
                self.started[at] += 1;
                let end = (now + minutes_of_job(group.minutes, index)).min(group.cancelled_at);
                self.running.push(RunningJob { group: at, machines, start: now, end });
                self.reserved_for.take_if(|it| *it == at);
                self.first_under_quota.take_if(|it| *it == at);
                return Some((at, index));
            }
            if reserved.is_none() && group.all_gpus() > 1 {
                reserved = self.reserve(now, group);
                self.reserved_for = reserved.as_ref().map(|_| at);
                if is_first_under_quota && reserved.is_some() {
                    kept_quota = Some(self.keep_quota(group, reserved.as_ref()));
                }
            }
        }
        None
    }
}
