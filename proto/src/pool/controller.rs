//! Decides which allocations of a pool start and stop. An allocation counts towards the maximum from before the engine
//! is asked until a list that succeeded no longer has it.

use super::{Allocation, AllocationPhase, Demand, Mode, Pool, PoolState};

/// Number of failures in a row after which a pool pauses itself.
pub const FAILURES_MAX: u32 = 5;
/// Maximum duration of a start command.
pub const START_MAX_MS: u64 = 20 * 60_000;
/// Time after a start command in which the allocation may still appear. A command that failed may have had its effect.
pub(super) const APPEARS_WITHIN_MS: u64 = 60_000;
const JOINS_WITHIN_MS: u64 = 15 * 60_000;
/// A node ends by itself. The pool stops it this long after its time.
const OVERTIME_MS: u64 = 60_000;
const FIRST_BACKOFF_MS: u64 = 15_000;
/// Maximum number of allocations that have not started. It keeps the queue of the engine short.
const WAITING_MAX: usize = 8;
const REASON_MAX: usize = 100;

/// A line that the list command has printed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedMachine {
    pub id: String,
    pub is_running: bool,
    pub reason: String,
}

/// The ids for which the start and the stop command must run, after the state was stored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PoolOrders {
    pub start: Vec<String>,
    pub stop: Vec<String>,
}

impl ListedMachine {
    /// Reads lines of the form `ID [pending [REASON]]`. Any other word after the id means that the machine runs.
    #[must_use]
    pub fn parse(text: &str) -> Vec<Self> {
        let parse = |line: &str| {
            let mut words = line.split_whitespace();
            let id = words.next()?.to_owned();
            let is_running = !words.next().is_some_and(|word| word.eq_ignore_ascii_case("pending"));
            let reason = Vec::from_iter(words.filter(|_| !is_running)).join(" ");
            Some(Self { id, is_running, reason: reason[..reason.floor_char_boundary(REASON_MAX)].to_owned() })
        };
        text.lines().filter_map(parse).collect()
    }
}

impl PoolState {
    /// `listed` is `None` unless the list command has just succeeded. Without it, nothing starts, stops or ends.
    pub fn step(
        &mut self,
        pool: &Pool,
        demand: &Demand,
        listed: Option<&[ListedMachine]>,
        now_unix_ms: u64,
    ) -> PoolOrders {
        if self.generation != pool.generation {
            (self.generation, self.failures, self.retry_unix_ms) = (pool.generation, 0, 0);
        }
        self.allocations.retain(|allocation| pool.owns(&allocation.id));
        self.on_nodes(demand, now_unix_ms);
        let Some(listed) = listed else { return PoolOrders::default() };
        self.on_list(pool, demand, listed, now_unix_ms);
        self.choose_stops(pool, demand, now_unix_ms);
        let stopping = self.allocations.iter().filter(|it| it.phase == AllocationPhase::Stopping);
        let stop = stopping.filter(|it| listed.iter().any(|line| line.id == it.id)).map(|it| it.id.clone()).collect();
        let start = (0..self.missing(pool, demand, now_unix_ms)).map(|_| self.request(pool, now_unix_ms)).collect();
        PoolOrders { start, stop }
    }

    /// Number of allocations that should start now.
    #[must_use]
    pub fn missing(&self, pool: &Pool, demand: &Demand, now_unix_ms: u64) -> usize {
        if !pool.is_active(self) || now_unix_ms < self.retry_unix_ms {
            return 0;
        }
        // After a failure, one machine shows whether the engine works again.
        let at_once = if self.failures > 0 { 1 } else { WAITING_MAX };
        let room = (pool.max_nodes as usize).saturating_sub(self.allocations.len());
        demand.machines.min(at_once).saturating_sub(self.coming()).min(room)
    }

    /// Records the results of the start commands of one step. Together they count as at most one failure.
    pub fn on_started(&mut self, results: Vec<(String, Result<(), String>)>, now_unix_ms: u64) {
        for (id, result) in results {
            let Some(allocation) = self.allocations.iter_mut().find(|it| it.id == id) else { continue };
            allocation.expected_until_unix_ms = now_unix_ms + APPEARS_WITHIN_MS;
            if let Err(error) = result {
                allocation.phase = AllocationPhase::Stopping;
                self.fail(error, now_unix_ms);
            }
        }
    }

    fn coming(&self) -> usize {
        self.allocations.iter().filter(|it| it.phase < AllocationPhase::Joined).count()
    }

    fn request(&mut self, pool: &Pool, now_unix_ms: u64) -> String {
        self.serial += 1;
        let id = format!("{}-{}", pool.id, self.serial);
        let expected_until_unix_ms = now_unix_ms + START_MAX_MS + APPEARS_WITHIN_MS;
        let asked = Allocation { asked_unix_ms: now_unix_ms, expected_until_unix_ms, ..Allocation::default() };
        self.allocations.push(Allocation { id: id.clone(), ..asked });
        id
    }

    fn fail(&mut self, failure: String, now_unix_ms: u64) {
        self.failure = failure;
        if now_unix_ms >= self.retry_unix_ms {
            self.retry_unix_ms = now_unix_ms + (FIRST_BACKOFF_MS << (2 * self.failures.min(4)));
            self.failures += 1;
        }
    }

    fn on_nodes(&mut self, demand: &Demand, now_unix_ms: u64) {
        for allocation in &mut self.allocations {
            let Some(&is_busy) = demand.nodes.get(&allocation.id) else { continue };
            allocation.phase = allocation.phase.max(AllocationPhase::Joined);
            allocation.started_unix_ms.get_or_insert(now_unix_ms);
            allocation.expected_until_unix_ms = 0;
            // A start command that has failed may still have made a machine.
            if is_busy && !allocation.has_worked && allocation.phase == AllocationPhase::Joined {
                (allocation.has_worked, self.failures, self.retry_unix_ms) = (true, 0, 0);
            }
        }
    }

    fn on_list(&mut self, pool: &Pool, demand: &Demand, listed: &[ListedMachine], now_unix_ms: u64) {
        for line in listed {
            let Some(serial) = pool.serial_of(&line.id) else { continue };
            self.serial = self.serial.max(serial);
            let index = self.allocations.iter().position(|it| it.id == line.id).unwrap_or_else(|| {
                let id = line.id.clone();
                self.allocations.push(Allocation { id, asked_unix_ms: now_unix_ms, ..Allocation::default() });
                self.allocations.len() - 1
            });
            let allocation = &mut self.allocations[index];
            allocation.phase =
                allocation.phase.max(if line.is_running { AllocationPhase::Starting } else { AllocationPhase::Queued });
            allocation.started_unix_ms = allocation.started_unix_ms.or(line.is_running.then_some(now_unix_ms));
            allocation.expected_until_unix_ms = 0;
            allocation.reason.clone_from(&line.reason);
        }
        let has_ended = |it: &mut Allocation| {
            let is_there = listed.iter().any(|line| line.id == it.id) || demand.nodes.contains_key(&it.id);
            !is_there && now_unix_ms >= it.expected_until_unix_ms
        };
        for Allocation { id, phase, has_worked, .. } in Vec::from_iter(self.allocations.extract_if(.., has_ended)) {
            if phase < AllocationPhase::Joined {
                self.fail(format!("{id} ended before its node joined"), now_unix_ms);
            } else if phase == AllocationPhase::Joined && !has_worked && demand.machines > 0 {
                self.fail(format!("{id} ended without a job, although jobs wait"), now_unix_ms);
            }
        }
    }

    fn choose_stops(&mut self, pool: &Pool, demand: &Demand, now_unix_ms: u64) {
        let needed = if pool.is_active(self) { demand.machines } else { 0 };
        let (mut surplus, mut silent) = (self.coming().saturating_sub(needed), None);
        let mut beyond_max = self.allocations.iter().filter(|it| it.phase != AllocationPhase::Stopping).count();
        beyond_max = beyond_max.saturating_sub(pool.max_nodes as usize);
        for allocation in self.allocations.iter_mut().rev().filter(|it| it.phase != AllocationPhase::Stopping) {
            let age_ms = allocation.started_unix_ms.map_or(0, |started| now_unix_ms.saturating_sub(started));
            let is_silent = allocation.phase == AllocationPhase::Starting && age_ms > JOINS_WITHIN_MS;
            let is_unneeded = allocation.phase == AllocationPhase::Queued && surplus > 0;
            let is_over = age_ms > pool.time_s * 1_000 + OVERTIME_MS;
            if is_silent {
                silent = Some(format!("the node of {} did not join; can it reach this cluster?", allocation.id));
            }
            if is_silent || is_unneeded || is_over || beyond_max > 0 || pool.mode == Mode::Removing {
                allocation.phase = AllocationPhase::Stopping;
                (surplus, beyond_max) = (surplus - usize::from(is_unneeded), beyond_max.saturating_sub(1));
            }
        }
        if let Some(failure) = silent {
            self.fail(failure, now_unix_ms);
        }
    }
}
