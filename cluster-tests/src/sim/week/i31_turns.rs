//! The invariants of the queue's policy, which are checked from outside of the plan. I31: a job starts when the jobs in the
//! way of its turn have ended, after at most one round of backfill, and a user who runs nothing is not passed without
//! getting a turn. I32: usage is fair. I33: no GPU idles for long beside a job that could use it.

use std::collections::{BTreeMap, BTreeSet};

use super::JobStarts;
use super::generated::CPU_JOB_MINUTES;
use super::lab::{QUOTA_GPUS, Variation, WeekGroup, WeekTrace, minutes_of_job};
use super::planned::{PlanLab, RunningJob, SeenTurn};
use crate::sim::invariants::Violation;

/// Longer jobs need not backfill.
const BACKFILL_MINUTES: u64 = 12 * 60;
/// A GPU may idle for this time. If jobs without GPUs have the CPUs, those may end first.
const IDLE_MINUTES: u64 = 30;

/// What is in the way of a turn.
struct WatchedTurn {
    machines: Vec<usize>,
    jobs: BTreeSet<(usize, u32)>,
    is_backfill: bool,
}

#[derive(Default)]
pub(super) struct PolicyCheck {
    turns: BTreeMap<u64, WatchedTurn>,
    /// Since when a GPU idles, by its machine and by a group that could use it.
    idle_since: BTreeMap<(usize, usize), u64>,
}

fn running_on<'a>(lab: &'a PlanLab, machines: &'a [usize]) -> impl Iterator<Item = (&'a RunningJob, &'a WeekGroup)> {
    let there = lab.running.iter().filter(|job| job.machines.iter().any(|it| machines.contains(it)));
    there.map(|job| (job, &lab.trace.groups[job.job.0]))
}

fn whole_gpus(group: &WeekGroup) -> u32 {
    if let Some(Variation::Share(_)) = group.variation { 0 } else { group.gpus }
}

impl PolicyCheck {
    /// Call it after each plan.
    pub(super) fn check(&mut self, now: u64, lab: &PlanLab) -> Result<(), Violation> {
        let turns = Vec::from_iter(lab.turns());
        for turn in &turns {
            if let Some(minute) = lab.promises.get(&turn.since_unix_ms).filter(|&&minute| minute < now) {
                let there = Vec::from_iter(running_on(lab, &turn.machines).map(|(job, group)| (job.start, group)));
                let (group, since) = (&lab.trace.groups[turn.group], turn.minute);
                let what =
                    format!("{group:?}, whose turn began in {since}, was to start by {minute}; there run {there:?}");
                return Err(Violation::new("I30", what));
            }
        }
        self.check_turns(now, lab, &turns)?;
        check_passing(now, lab, &turns)?;
        self.check_idling(now, lab, &turns)
    }

    fn check_turns(&mut self, now: u64, lab: &PlanLab, turns: &[SeenTurn]) -> Result<(), Violation> {
        self.turns.retain(|since, _| turns.iter().any(|turn| turn.since_unix_ms == *since));
        let groups = &lab.trace.groups;
        let under_quota = lab.running.iter().map(|it| (it, &groups[it.job.0])).filter(|(_, group)| group.has_quota);
        let quota_left = QUOTA_GPUS - under_quota.clone().map(|(_, group)| group.all_gpus()).sum::<u32>();
        for (at, turn) in turns.iter().enumerate() {
            let (group, since) = (&groups[turn.group], turn.since_unix_ms);
            let in_the_way = |machines: &[usize]| {
                let all = running_on(lab, machines).map(|(job, _)| job.job);
                let all = all.chain(under_quota.clone().filter(|_| group.has_quota).map(|(job, _)| job.job));
                BTreeSet::from_iter(all.filter(|(number, _)| !groups[*number].is_service()))
            };
            if self.turns.get(&since).is_none_or(|it| it.machines.is_empty() && !turn.machines.is_empty()) {
                let (machines, jobs) = (turn.machines.clone(), in_the_way(&turn.machines));
                self.turns.insert(since, WatchedTurn { machines, jobs, is_backfill: false });
            }
            let Some(watched) = self.turns.get_mut(&since) else { continue };
            let present = in_the_way(&watched.machines);
            watched.jobs.retain(|job| present.contains(job));
            let is_in_the_way = |earlier: &SeenTurn| {
                earlier.machines.iter().any(|it| watched.machines.contains(it))
                    || (group.has_quota && groups[earlier.group].has_quota)
            };
            // It may wait for a machine that other turns or services have. The rounds count when it has one.
            let lacks_quota = group.has_quota && quota_left < group.all_gpus();
            let has_machine = |&machine: &usize| lab.fits(machine, turn.group, WeekGroup::is_service);
            let could_run = (0..lab.trace.machines.len())
                .filter(has_machine)
                .any(|it| group.nodes == 1 && turns.iter().all(|other| !other.machines.contains(&it)));
            if turns[..at].iter().any(is_in_the_way) || (watched.machines.is_empty() && !(lacks_quota && could_run)) {
                self.turns.remove(&since);
            } else if watched.jobs.is_empty() && std::mem::replace(&mut watched.is_backfill, true) {
                let what = format!("{group:?} has its turn since minute {}, and still waits in {now}", turn.minute);
                return Err(Violation::new("I31", what));
            } else if watched.jobs.is_empty() {
                watched.jobs = present;
            }
        }
        Ok(())
    }

    fn check_idling(&mut self, now: u64, lab: &PlanLab, turns: &[SeenTurn]) -> Result<(), Violation> {
        let before = std::mem::take(&mut self.idle_since);
        let waiting = lab.waiting.keys().map(|&number| (number, &lab.trace.groups[number]));
        let waiting = Vec::from_iter(waiting.filter(|(_, group)| group.gpus > 0 && group.can_run));
        for (machine, size) in lab.trace.machines.iter().enumerate() {
            let fits = |number: usize| lab.fits(machine, number, |other| other.gpus > 0);
            let free = size.gpus.saturating_sub(running_on(lab, &[machine]).map(|(_, it)| whole_gpus(it)).sum());
            let (fitting, blocked): (Vec<_>, Vec<_>) =
                waiting.iter().partition(|(number, group)| group.nodes == 1 && group.gpus <= free && fits(*number));
            let is_needed = blocked.iter().any(|&(_, group): &(usize, &WeekGroup)| group.gpus <= size.gpus)
                || turns.iter().any(|turn| turn.machines.contains(&machine));
            for (number, group) in fitting {
                if group.has_quota || (is_needed && !ends_in_time(now, lab, turns, machine, number)) {
                    continue;
                }
                let since = before.get(&(machine, number)).copied().unwrap_or(now);
                let lacks_cpus = !lab.fits(machine, number, |_| true);
                if since + IDLE_MINUTES + u64::from(lacks_cpus) * 2 * CPU_JOB_MINUTES < now {
                    let what = format!("from minute {since} to {now}, machine {machine} had GPUs for {group:?}");
                    return Err(Violation::new("I33", what));
                }
                self.idle_since.insert((machine, number), since);
            }
        }
        Ok(())
    }
}

/// Whether a job of the group `number` is expected to end before any job for which `machine` could be kept can start.
fn ends_in_time(now: u64, lab: &PlanLab, turns: &[SeenTurn], machine: usize, number: usize) -> bool {
    let known = |number: usize| {
        let timeout = lab.trace.groups[number].timeout;
        lab.learned(number).or((timeout > 0).then_some(timeout + 1))
    };
    let Some(minutes) = known(number).filter(|&minutes| minutes < BACKFILL_MINUTES) else { return false };
    let first_turn = turns.iter().filter(|turn| turn.machines.contains(&machine)).map(|turn| turn.minute).min();
    let stays = |(job, group): &(&RunningJob, &WeekGroup)| {
        let age = now - job.start;
        let left = known(job.job.0).map_or(age, |all| all.saturating_sub(age));
        // Timeouts promise a start, and jobs that have backfilled are the last round.
        group.timeout == 0 && minutes < left && first_turn.is_none_or(|minute| job.start <= minute)
    };
    let machines = [machine];
    let there = Vec::from_iter(running_on(lab, &machines).filter(|(_, group)| !group.is_service()));
    let is_full_without = |turn: &SeenTurn| !lab.fits(machine, turn.group, |_| true);
    let own_turns = turns.iter().filter(|turn| turn.machines.contains(&machine));
    !there.is_empty() && there.iter().all(stays) && own_turns.into_iter().all(is_full_without)
}

/// A job that starts on a machine without a turn has passed a user who could use it, if only she runs nothing.
/// She needs no turn if the end of one job or array is enough.
fn check_passing(now: u64, lab: &PlanLab, turns: &[SeenTurn]) -> Result<(), Violation> {
    let groups = &lab.trace.groups;
    let runs_since =
        |user: usize| lab.running.iter().filter(|it| groups[it.job.0].user == user).map(|it| it.start).min();
    let frees_enough = |job: &RunningJob, number: usize| {
        job.machines.iter().any(|&machine| lab.fits(machine, number, |other| !std::ptr::eq(other, &groups[job.job.0])))
    };
    let started = lab.running.iter().filter(|job| job.start == now && groups[job.job.0].gpus > 0);
    for job in started.filter(|job| runs_since(groups[job.job.0].user).is_some_and(|since| since < now)) {
        let (passer, machine) = (&groups[job.job.0], job.machines[0]);
        // It may have held a turn itself, have backfilled, or have taken what timeouts show to be spare.
        if passer.all_gpus() > 1
            || running_on(lab, &job.machines).any(|(_, it)| it.timeout > 0)
            || passer.jobs > 1
            || passer.variation.is_some()
            || passer.cpus > 4
        {
            continue;
        }
        let waiting = lab.waiting.keys().map(|&number| &groups[number]).filter(|group| group.gpus > 0);
        let is_passed = |&&number: &&usize| {
            let group = &groups[number];
            group.gpus > 1
                && !group.has_quota
                && group.nodes == 1
                && lab.fits(machine, number, WeekGroup::is_service)
                && runs_since(group.user).is_none()
                && !lab.running.iter().any(|it| frees_enough(it, number))
                && turns.iter().all(|turn| groups[turn.group].user != group.user && !turn.machines.contains(&machine))
                && waiting.clone().all(|other| other.user == group.user || runs_since(other.user).is_some())
        };
        if let Some(group) = lab.waiting.keys().find(is_passed).map(|&number| &groups[number]) {
            return Err(Violation::new("I31", format!("in minute {now}, {passer:?} has passed {group:?}")));
        }
    }
    Ok(())
}

/// The first two users of a contest get the same GPU time within 20 %, or within one job that runs all the time.
pub(super) fn check_fairness(trace: &WeekTrace, end: u64, starts: &JobStarts) -> Result<(), Violation> {
    let mut used = [0; 3];
    for (&(number, index), &start) in starts {
        let group = &trace.groups[number];
        used[group.user] += u64::from(group.gpus) * minutes_of_job(group.minutes, index).min(end - start);
    }
    let largest = trace.groups.iter().map(|group| u64::from(group.gpus)).max().unwrap_or(0);
    let (least, most) = (used[0].min(used[1]), used[0].max(used[1]));
    if most - least > (most / 5).max(largest * end) {
        let (hours, groups, machines) = (used.map(|minutes| minutes / 60), &trace.groups, &trace.machines);
        return Err(Violation::new("I32", format!("GPU hours {hours:?} for {groups:?} on {machines:?}")));
    }
    Ok(())
}
