//! All attempts of a runner. Starts them, waits for them, and stops them together with all their processes. Remembers
//! how they ended until the daemon has stored it. Called by the event loop in `serve.rs`.
//!
//! **Which processes belong to an attempt**: its process group, the descendants of its main process, its cgroup, and
//! orphaned processes with its tag. The runner is a child subreaper. A process that leaves its parent and its group
//! therefore becomes a child of the runner, which recognizes it by properties that it cannot change (`tags.rs`). When
//! the main process exits by itself, the remaining processes are killed, because nothing may outlive its job. An
//! attempt has ended when all its processes have exited.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use proto::AttemptId;
use proto::ending::StopCause;
use proto::model::job::{Ending, LostReason, StartFailure, Usage};
use rustix::process::{Pid, Signal, test_kill_process, test_kill_process_group};

use super::attempt::{Attempt, Phase};
use super::cgroup::{Cgroup, Cgroups};
use super::job_logs::JobLogs;
use super::log::{note, unix_ms};
use super::memory::{OomCount, Watchdog};
use super::orphans::{Marks, Orphans};
use super::spawn::{ProcessMarks, Spawner, system};
use super::sys;
use super::tags::Tags;
use super::waiting::WaitingOrders;
use super::warm::{ReusableProcess, StartMode, WarmStarts};
use crate::process::{ProcessRow, ProcessTable, raw_pid, signal, signal_group};
use crate::protocol::{AttemptStatus, Ended, Event, JobOrder, StartOrder, Started};

#[path = "exits.rs"]
mod exits;
#[path = "leftovers.rs"]
mod leftovers;
#[path = "pauses.rs"]
mod pauses;
#[path = "reuse.rs"]
mod reuse;
#[path = "sessions.rs"]
mod sessions;

/// Maximum number of attempts that run at the same time. More processes would only slow each other down.
const LIVE_MAX: usize = 4096;
/// Maximum number of orders that wait for the server of a warm start: one for each attempt that can run.
const WAITING_MAX: usize = LIVE_MAX;
/// Maximum number of stored endings. If the daemon does not confirm them, it cannot start more attempts.
const ENDED_MAX: usize = 200_000;

/// The table of attempts.
pub(super) struct AttemptTable {
    spawner: Spawner,
    cgroups: Option<Cgroups>,
    pub(super) logs: JobLogs,
    waiting: WaitingOrders,
    warm: WarmStarts,
    reuse: reuse::Reuse,
    live: BTreeMap<AttemptId, Attempt>,
    /// Attempts by the number of their main process, until the runner has waited for that process.
    mains: HashMap<u32, AttemptId>,
    /// Attempts whose main process has exited, while some of their other processes may still run.
    draining: BTreeSet<AttemptId>,
    ended: BTreeMap<AttemptId, Ended>,
    timers: BTreeSet<(Instant, AttemptId)>,
    /// Attempts to stop in the next [`AttemptTable::settle`]. They are signalled together, so one walk through `/proc`
    /// is enough.
    stopping: BTreeSet<AttemptId>,
    pauses: pauses::Pauses,
    exits: exits::Exits,
    orphans: Orphans,
    tags: Tags,
    watchdog: Watchdog,
    oom_count: OomCount,
    events: Vec<Event>,
    /// Whether to send the events immediately, because an attempt has ended or the daemon asked for them.
    is_urgent: bool,
    shutting_down: bool,
}

impl AttemptTable {
    /// Creates an empty table with the endings `ended` of the previous runner.
    pub(super) fn new(
        spawner: Spawner,
        cgroups: Option<Cgroups>,
        tags: Tags,
        ended: Vec<Ended>,
        jobs: PathBuf,
    ) -> Self {
        Self {
            spawner,
            cgroups,
            logs: JobLogs::new(),
            waiting: WaitingOrders::default(),
            warm: WarmStarts::default(),
            reuse: reuse::Reuse::default(),
            live: BTreeMap::new(),
            mains: HashMap::new(),
            draining: BTreeSet::new(),
            ended: ended.into_iter().map(|ended| (ended.attempt, ended)).collect(),
            timers: BTreeSet::new(),
            stopping: BTreeSet::new(),
            pauses: pauses::Pauses::default(),
            exits: exits::Exits::new(jobs),
            orphans: Orphans::new(),
            tags,
            watchdog: Watchdog::default(),
            oom_count: OomCount::default(),
            events: Vec::new(),
            is_urgent: false,
            shutting_down: false,
        }
    }

    /// Whether any attempt runs or waits.
    pub(super) fn is_busy(&self) -> bool {
        !self.live.is_empty() || self.waiting.len() > 0
    }

    /// Whether the process `pid` may belong to a job. Jobs must not send commands to the runner. A process that has
    /// exited counts, too: it has no tag any more, and its parent can still use its connection.
    pub(super) fn may_belong_to_job(&self, pid: Pid) -> bool {
        let number = pid.as_raw_nonzero().get().unsigned_abs();
        let has_tag = self.tags.of(number).is_some() || crate::container::is_inside(number);
        has_tag || test_kill_process(pid) == Err(rustix::io::Errno::SRCH)
    }

    /// Removes resources that only a runner needs.
    pub(super) fn clean_up(&mut self) {
        self.cgroups.iter_mut().for_each(Cgroups::remove_spare);
        self.warm = WarmStarts::default();
        self.reuse.kill_all_idle();
    }

    /// Endings that the daemon may not have stored yet.
    pub(super) fn unconfirmed(&self) -> impl ExactSizeIterator<Item = &Ended> {
        self.ended.values()
    }

    /// Takes all events since the last call, oldest first. The second value says whether to send them immediately.
    pub(super) fn take_events(&mut self) -> (Vec<Event>, bool) {
        (std::mem::take(&mut self.events), std::mem::take(&mut self.is_urgent))
    }

    /// All attempts that wait, run, or have ended but are not yet forgotten. Sorted by id.
    pub(super) fn list(&self) -> Vec<AttemptStatus> {
        let waiting = self.waiting.ids().map(AttemptStatus::Waiting);
        let running = self.live.values().map(|attempt| AttemptStatus::Running(attempt.started));
        let ended = self.ended.values().cloned().map(AttemptStatus::Ended);
        let mut all: Vec<_> = waiting.chain(running).chain(ended).collect();
        all.sort_unstable_by_key(AttemptStatus::attempt);
        all
    }

    /// The time of the next call of [`AttemptTable::on_time`].
    pub(super) fn next_due(&self) -> Option<Instant> {
        let timer = self.timers.first().map(|&(at, _)| at);
        [timer, self.watchdog.due(), self.warm.next_due(), self.reuse.next_due(), self.pauses.until]
            .into_iter()
            .flatten()
            .min()
    }

    /// Starts an attempt. If it is already known, repeats its last event.
    pub(super) fn start(&mut self, order: JobOrder, now: Instant) {
        let id = order.start.attempt;
        if let Some(attempt) = self.live.get(&id) {
            self.is_urgent = true;
            self.events.push(Event::Started(attempt.started));
        } else if let Some(ended) = self.ended.get(&id) {
            self.is_urgent = true;
            self.events.push(Event::Ended(ended.clone()));
        } else if !self.waiting.contains(id) {
            self.start_now(order, now);
        }
    }

    /// Begins to stop an attempt. The next call of [`AttemptTable::settle`] sends SIGTERM.
    pub(super) fn stop(&mut self, id: AttemptId, grace: Duration, now: Instant) {
        if let Some(ended) = self.ended.get(&id) {
            self.is_urgent = true;
            self.events.push(Event::Ended(ended.clone()));
        } else if self.live.contains_key(&id) {
            self.begin_stop(id, StopCause::Daemon, grace, now);
        } else if self.waiting.remove(id) {
            self.report(never_started(id, Ending::Stopped));
        } else {
            self.is_urgent = true;
            self.events.push(Event::Unknown(id));
        }
    }

    /// Stops all attempts with their own grace periods, and rejects new ones.
    pub(super) fn shut_down(&mut self, now: Instant) {
        self.shutting_down = true;
        for id in self.waiting.ids().collect::<Vec<_>>() {
            self.waiting.remove(id);
            self.report(never_started(id, Ending::Lost(LostReason::RunnerDown)));
        }
        let all: Vec<_> = self.live.iter().map(|(&id, attempt)| (id, attempt.grace)).collect();
        for (id, grace) in all {
            self.begin_stop(id, StopCause::Shutdown, grace, now);
        }
    }

    /// Registers `pid` as a child that the runner started for itself, and not as an orphan of a job.
    pub(super) fn ignore_child(&mut self, pid: u32) {
        self.orphans.ignore(pid);
    }

    /// Removes endings that the daemon has stored.
    pub(super) fn forget(&mut self, ids: &[AttemptId]) {
        for id in ids {
            self.ended.remove(id);
        }
    }

    /// Waits for all children that have exited. `on_other` receives the numbers of those that are not the main process
    /// of an attempt.
    pub(super) fn reap(&mut self, now: Instant, mut on_other: impl FnMut(u32)) {
        let mut has_others = false;
        while let Some(pid) = sys::dead_child() {
            self.warm.on_reaped(pid, now);
            let Some(id) = self.mains.get(&pid).copied() else {
                sys::reap(pid);
                self.orphans.on_reaped(pid);
                self.on_other_reaped(pid);
                on_other(pid);
                has_others = true;
                continue;
            };
            let attempt = self.live.get_mut(&id).expect("`mains` contains only live attempts");
            if attempt.phase != Phase::Stopping && (attempt.phase != Phase::Running || attempt.is_supervisor) {
                // This must happen before the wait. Until then, the kernel cannot reuse the group number.
                kill_group(pid);
            }
            exits::look_at_zombie(attempt, now);
            attempt.exit = Some(sys::reap(pid).expect("a child that exited stays until it is waited for"));
            // The timeout applies only to the main process, so its timer is removed. The timer of a grace period stays,
            // because it applies to all processes.
            if attempt.phase == Phase::Running {
                self.set_timer(id, None);
            }
            self.mains.remove(&pid);
            self.draining.insert(id);
        }
        if has_others {
            // Their children have become orphans, and may belong to no attempt.
            self.find_orphans();
        }
        self.drain(now);
        self.start_ready(now);
    }

    /// Handles all expired timers: timeouts, grace periods, repeated SIGKILLs and memory checks.
    pub(super) fn on_time(&mut self, now: Instant) {
        self.warm.on_time(now);
        self.reuse.on_time(now);
        if self.pauses.until.take_if(|until| *until <= now).is_some() {
            self.resume(|_| true, now);
        }
        let mut killing = Vec::new();
        while let Some(&(at, id)) = self.timers.first() {
            if at > now {
                break;
            }
            self.set_timer(id, None);
            let attempt = self.live.get(&id).expect("only live attempts have timers");
            match attempt.phase {
                Phase::Running => self.begin_stop(id, StopCause::Timeout, attempt.grace, now),
                Phase::Finishing { .. } => killing.extend((!self.keeps_waiting(id, now)).then_some(id)),
                Phase::Stopping | Phase::Killing { .. } => killing.push(id),
                Phase::Exited { .. } => self.finish(id, now),
            }
        }
        self.kill_round(&killing, None, now);
        if self.watchdog.due().is_some_and(|due| due <= now) {
            self.watch_memory(now);
        }
    }

    /// Sends the signals that were requested since the last call. The event loop calls this once per turn.
    pub(super) fn settle(&mut self, now: Instant) {
        let stopping = std::mem::take(&mut self.stopping);
        if !stopping.is_empty() {
            self.resume(|id| stopping.contains(id), now);
            self.terminate(&stopping, now);
        }
        self.start_ready(now);
    }

    fn terminate(&mut self, stopping: &BTreeSet<AttemptId>, now: Instant) {
        self.find_orphans();
        let table = read_table();
        for id in stopping {
            let Some(attempt) = self.live.get(id) else { continue };
            // Groups are signalled first. The kernel signals a whole group at once, but a process tree must be walked.
            if attempt.exit.is_none() {
                signal_group(attempt.pid(), Signal::TERM);
                if attempt.is_supervisor {
                    continue;
                }
            }
            for row in self.tree(*id, attempt, &table) {
                if row.group != attempt.pid() {
                    signal(row.id, Signal::TERM);
                }
            }
        }
        // Without a grace period, the timer has already expired.
        self.on_time(now);
    }

    /// Starts the attempts whose server is ready.
    fn start_ready(&mut self, now: Instant) {
        while let Some(order) = self.waiting.next_ready(|key| self.warm.is_pending(key)) {
            self.start_now(order, now);
        }
    }

    fn start_now(&mut self, order: JobOrder, now: Instant) {
        if self.check_room().is_ok() && self.start_in_idle_process(&order, now) {
            return self.keep_order(order);
        }
        let may_wait = !self.shutting_down && self.waiting.len() < WAITING_MAX;
        let start =
            if may_wait { self.warm.choose(&order, &mut self.spawner, &mut self.tags, now) } else { StartMode::Cold };
        if let StartMode::Later(key) = start {
            self.waiting.hold(order, key);
        } else if let Err(failure) = self.try_start(&order, &start, now) {
            self.refuse(order.start.attempt, failure);
        } else {
            self.keep_order(order);
        }
    }

    fn keep_order(&mut self, order: JobOrder) {
        if let Some(attempt) = self.live.get_mut(&order.start.attempt) {
            attempt.order = Some(Box::new(order));
        }
    }

    fn refuse(&mut self, id: AttemptId, failure: StartFailure) {
        self.report(never_started(id, Ending::NotStarted(failure)));
    }

    fn check_room(&self) -> Result<(), StartFailure> {
        if self.shutting_down {
            return Err(system("the runner is shutting down"));
        }
        if self.live.len() >= LIVE_MAX || self.ended.len() >= ENDED_MAX {
            return Err(system("the runner has reached its limit of running or unacknowledged attempts"));
        }
        Ok(())
    }

    fn try_start(
        &mut self,
        job @ JobOrder { start: order, rights }: &JobOrder,
        start: &StartMode<'_>,
        now: Instant,
    ) -> Result<(), StartFailure> {
        self.check_room()?;
        let log = self.logs.open(job)?;
        let cgroup = self.make_cgroup(order);
        let oom_count = self.oom_count.recent(now);
        let place = ProcessMarks {
            tag: self.tags.next(),
            cgroup: cgroup.as_ref().map(Cgroup::procs),
            log: log.as_ref().map(super::job_logs::LogEnds::both),
            ..ProcessMarks::default()
        };
        let (tag, started_unix_ms) = (place.tag, unix_ms());
        let warm = if let StartMode::Warm(plan) = start { self.warm.start(plan, place, now) } else { None };
        let (warm, reusable) = warm.unzip();
        let spawned = warm.map_or_else(|| self.spawner.spawn(order, rights, place), Ok);
        let is_used = spawned.as_ref().is_ok_and(|spawned| spawned.is_in_cgroup);
        let (cgroup, unused) = if is_used { (cgroup, None) } else { (None, cgroup) };
        if let (Some(group), Some(cgroups)) = (unused, &mut self.cgroups) {
            if spawned.is_ok() {
                note(format_args!("{}: cannot enter its cgroup; its memory is measured instead", order.attempt));
            }
            cgroups.give_back(group);
        }
        let process = spawned?.process;
        let started = Started { attempt: order.attempt, process, started_unix_ms };
        let mut attempt = Attempt::new(order, started, (cgroup, tag), oom_count, now);
        attempt.is_supervisor = crate::container::is_supervisor(order, rights);
        self.add_live(attempt, reusable.flatten(), now);
        Ok(())
    }

    fn add_live(&mut self, attempt: Attempt, reusable: Option<ReusableProcess>, now: Instant) {
        let started = attempt.started;
        if attempt.is_watched() {
            self.watchdog.wake(now);
        }
        self.move_timer(started.attempt, None, attempt.timer);
        self.live.insert(started.attempt, attempt);
        self.mains.insert(started.process.pid, started.attempt);
        self.reuse.busy.extend(reusable.map(|reusable| (started.attempt, reusable)));
        self.events.push(Event::Started(started));
    }

    fn make_cgroup(&mut self, order: &StartOrder) -> Option<Cgroup> {
        let cgroups = self.cgroups.as_mut()?;
        let made = cgroups.create(order.attempt, order.memory_limit_bytes, order.cpu_milli);
        made.inspect_err(|error| {
            note(format_args!("{}: cannot create a cgroup, so its memory is measured instead: {error}", order.attempt))
        })
        .ok()
    }

    fn begin_stop(&mut self, id: AttemptId, cause: StopCause, grace: Duration, now: Instant) {
        let Some(attempt) = self.live.get_mut(&id) else { return };
        let before = attempt.timer;
        // If the main process has exited, the remaining processes are about to be killed.
        if attempt.stop(cause, grace, now) {
            self.stopping.insert(id);
        }
        let after = attempt.timer;
        self.move_timer(id, before, after);
    }

    /// Finishes the attempts without remaining processes, and deals with the remaining processes of the others.
    fn drain(&mut self, now: Instant) {
        if self.draining.is_empty() {
            return;
        }
        self.find_orphans();
        let draining: Vec<_> = self.draining.iter().copied().collect();
        let mut leftover = Vec::new();
        for id in draining {
            let attempt = self.live.get(&id).expect("draining attempts are live");
            if !self.has_survivors(id, attempt) {
                self.on_all_exited(id, now);
            } else if attempt.phase == Phase::Running && !self.begins_to_wait(id, now) {
                leftover.push(id);
            }
        }
        self.kill_round(&leftover, None, now);
    }

    /// Whether any process of the attempt is left. This check is fast and exact, except for zombies in the group: they
    /// count until their parent waits for them.
    fn has_survivors(&self, id: AttemptId, attempt: &Attempt) -> bool {
        raw_pid(attempt.pid()).is_some_and(|group| test_kill_process_group(group).is_ok())
            || self.orphans.of(id).next().is_some()
            || attempt.cgroup.as_ref().is_some_and(Cgroup::is_populated)
    }

    /// Sends SIGKILL to all processes of these attempts. Finishes the attempts that have no process left.
    fn kill_round(&mut self, ids: &[AttemptId], cause: Option<StopCause>, now: Instant) {
        if ids.is_empty() {
            return;
        }
        self.find_orphans();
        let table = read_table();
        for &id in ids {
            let Some(attempt) = self.live.get_mut(&id) else { continue };
            let before = attempt.timer;
            attempt.kill(cause, now);
            let after = attempt.timer;
            self.move_timer(id, before, after);
            let attempt = &self.live[&id];
            // While a group has a process, the kernel cannot reuse its number.
            if attempt.exit.is_none()
                || table.below(&self.orphans.of(id).collect()).iter().any(|row| row.group == attempt.pid())
            {
                kill_group(attempt.pid());
            }
            attempt.cgroup.iter().for_each(Cgroup::kill);
            let tree = self.tree(id, attempt, &table);
            for row in &tree {
                signal(row.id, Signal::KILL);
            }
            let populated = attempt.cgroup.as_ref().is_some_and(Cgroup::is_populated);
            if attempt.exit.is_some() && tree.is_empty() && !populated {
                self.on_all_exited(id, now);
            } else if attempt.is_stuck(now) {
                note(format_args!("{id}: {} processes survived SIGKILL; the attempt is reported as ended", tree.len()));
                self.finish(id, now);
            }
        }
    }

    /// All living processes of an attempt: its group, the descendants of its main process, and its orphans with their
    /// descendants.
    fn tree(&self, id: AttemptId, attempt: &Attempt, table: &ProcessTable) -> Vec<ProcessRow> {
        let mut roots: BTreeSet<u32> = self.orphans.of(id).collect();
        if attempt.exit.is_none() {
            roots.insert(attempt.pid());
        }
        table.below(&roots)
    }

    fn find_orphans(&mut self) {
        let is_main = |pid| self.mains.contains_key(&pid) || self.reuse.is_idle(pid);
        let live = self.live.iter().map(|(&attempt, live)| Marks { attempt, group: live.pid(), tag: live.tag });
        self.orphans.find(is_main, live, &self.tags, &self.warm);
    }

    fn report(&mut self, ended: Ended) {
        self.is_urgent = true;
        self.logs.close(ended.attempt);
        self.events.push(Event::Ended(ended.clone()));
        // An attempt that was rejected because of this limit is reported, but not stored.
        if self.ended.len() < ENDED_MAX + LIVE_MAX {
            self.ended.insert(ended.attempt, ended);
        }
    }

    fn watch_memory(&mut self, now: Instant) {
        let watched = || self.live.iter().filter(|(_, attempt)| attempt.is_watched());
        let more = watched().next().is_some();
        let mut due: Vec<_> = watched().filter(|(_, attempt)| attempt.memory.is_due(now)).map(|(&id, _)| id).collect();
        if due.is_empty() {
            return self.watchdog.on_measured(now, Duration::ZERO, more);
        }
        let clock = Instant::now();
        self.find_orphans();
        let table = read_table();
        let trees: BTreeMap<_, _> = due.iter().map(|&id| (id, self.tree(id, &self.live[&id], &table))).collect();
        // Each attempt limits the cost of its own measurement, so a large one does not delay the checks of others.
        self.watchdog.on_measured(now, clock.elapsed(), more);
        due.retain(|id| self.live.get_mut(id).is_some_and(|attempt| attempt.measure_memory(&trees[id], now)));
        self.kill_round(&due, Some(StopCause::MemoryLimit), now);
    }

    fn set_timer(&mut self, id: AttemptId, timer: Option<Instant>) {
        let Some(attempt) = self.live.get_mut(&id) else { return };
        let before = std::mem::replace(&mut attempt.timer, timer);
        self.move_timer(id, before, timer);
    }

    fn move_timer(&mut self, id: AttemptId, before: Option<Instant>, after: Option<Instant>) {
        if let Some(before) = before {
            self.timers.remove(&(before, id));
        }
        if let Some(after) = after {
            self.timers.insert((after, id));
        }
    }
}

fn never_started(attempt: AttemptId, ending: Ending) -> Ended {
    Ended { attempt, ending, usage: Usage::default(), started_unix_ms: 0, ended_unix_ms: unix_ms() }
}

/// Sends SIGKILL to a process group. Its leader must be alive or not yet waited for, so that the number has not been
/// reused.
fn kill_group(leader: u32) {
    signal_group(leader, Signal::KILL);
}

fn read_table() -> ProcessTable {
    ProcessTable::read().unwrap_or_else(|error| {
        note(format_args!("cannot read /proc: {error}"));
        ProcessTable::default()
    })
}
