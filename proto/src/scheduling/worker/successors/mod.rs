//! Lets very short jobs follow each other without a pause. Each running attempt gets the next job of its group as its
//! successor, which the runner starts by itself when that attempt ends. See `docs/design/scheduling.md`.
//!
//! A successor has no reservation. It inherits that of its predecessor, or takes free resources before all jobs in the
//! queue. So it does not wait behind a long job while a CPU is idle. `scheduling/worker/handover.rs` gives it back if it waits for too
//! long.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::time::Duration;

use super::{Phase, Slot, Worker, is_suspicious, of_group};
use crate::capacity::Reservation;
use crate::core_io::{Effect, Now};
use crate::id::AttemptId;
use crate::job::OnLost;
use crate::outbox::Out;
use crate::view::View;

/// Jobs get successors if they take at most this time. For longer ones, a pause of a millisecond does not matter.
const SHORT: Duration = Duration::from_millis(25);

#[derive(Debug, Default)]
pub(super) struct Successors {
    /// The successors by their predecessors.
    by_predecessor: BTreeMap<AttemptId, AttemptId>,
    /// Running attempts that may still get a successor. Each gets at most one.
    open: BTreeSet<AttemptId>,
}

impl Successors {
    pub(super) fn on_running(&mut self, attempt: AttemptId) {
        self.open.insert(attempt);
    }

    /// Removes the successor of `after`.
    pub(super) fn remove(&mut self, after: AttemptId) {
        self.by_predecessor.remove(&after);
    }
}

impl Worker {
    /// Makes successors of the jobs at the front of the queue, as long as there are predecessors for them.
    pub(super) fn add_successors(&mut self, now: Now, view: &View, out: &mut Out) {
        while let Some(&attempt) = self.waiting.order.front() {
            let group = attempt.job.group;
            let Some(&after) = self.successors.open.range(of_group(group)).next() else { return };
            // After a crash of the runner, nobody knows whether a successor has started. It must be safe to run it again.
            let may_repeat = self.slots[&attempt].spec.on_lost == OnLost::Rerun;
            if self.pull.pace(group).is_none_or(|pace| pace > SHORT) || !may_repeat || is_suspicious(attempt, view) {
                return;
            }
            self.successors.open.remove(&after);
            let Some(reservation) = self.inheritance(now, after, attempt) else { continue };
            let slot = self.slots.get_mut(&attempt).expect("a waiting attempt has a slot");
            slot.phase = Phase::Successor { after, halted: false, is_withdrawn: false };
            self.waiting.order.pop_front();
            self.waiting.subtract(attempt, &slot.spec.requirement);
            self.successors.by_predecessor.insert(after, attempt);
            out.effects.push(Effect::RunAfter { run: self.run_of(attempt, reservation, view), after });
        }
    }

    /// The reservation of `after`, if that attempt will probably end soon and `attempt` may then have it.
    fn inheritance(&self, now: Now, after: AttemptId, attempt: AttemptId) -> Option<Reservation> {
        let Phase::Running { reservation, since, halted: false } = &self.slots[&after].phase else { return None };
        let mut others = self.used.clone();
        others.remove(reservation);
        // The capacity may have become smaller.
        let needed = self.capacity.reserve(&self.slots[&attempt].spec.requirement, &others)?;
        (now.at <= *since + SHORT && needed == *reservation && needed.gpus.is_empty()).then_some(needed)
    }

    /// Gives the reservation of an attempt that has ended to its successor, which may run already.
    pub(super) fn pass_on(&mut self, now: Now, ended: AttemptId, reservation: &Reservation, out: &mut Out) {
        self.successors.open.remove(&ended);
        self.release_successor(now, ended, reservation, out);
    }

    /// Gives free resources to the successors that fit.
    pub(super) fn release_successors(&mut self, now: Now, out: &mut Out) {
        let mut next = self.successors.by_predecessor.first_key_value();
        while let Some((&after, attempt)) = next {
            let slot = &self.slots[attempt];
            let from = match self.capacity.reserve(&slot.spec.requirement, &self.used) {
                Some(reservation) => {
                    self.release_successor(now, after, &reservation, out);
                    after
                }
                // The other successors of this group do not fit either.
                None => *of_group(after.job.group).end(),
            };
            next = self.successors.by_predecessor.range((Excluded(from), Unbounded)).next();
        }
    }

    fn release_successor(&mut self, now: Now, after: AttemptId, reservation: &Reservation, out: &mut Out) {
        let Some(attempt) = self.successors.by_predecessor.remove(&after) else { return };
        let slot = self.slots.get_mut(&attempt).expect("a successor has a slot");
        let halted = matches!(slot.phase, Phase::Successor { halted: true, .. });
        slot.phase = Phase::Running { reservation: reservation.clone(), since: now.at, halted };
        self.used.add(reservation);
        self.successors.on_running(attempt);
        out.effects.push(Effect::Release(attempt));
    }

    /// Gives back the chosen successors. Those that have already started go on.
    pub(super) fn withdraw_successors(&mut self, out: &mut Out, is_chosen: impl Fn(&Self, AttemptId, &Slot) -> bool) {
        let all = self.successors.by_predecessor.values().copied();
        let chosen: Vec<AttemptId> = all.filter(|attempt| is_chosen(self, *attempt, &self.slots[attempt])).collect();
        for attempt in chosen {
            if let Some(Slot { phase: Phase::Successor { is_withdrawn, .. }, .. }) = self.slots.get_mut(&attempt)
                && !std::mem::replace(is_withdrawn, true)
            {
                self.pull.forget_pace(attempt.job.group);
                out.effects.push(Effect::Withdraw(attempt));
            }
        }
    }

    pub(super) fn check_successors(&self) {
        let found = self.slots.iter().filter_map(|(&attempt, slot)| match slot.phase {
            Phase::Successor { after, .. } => Some((after, attempt)),
            _ => None,
        });
        let Successors { by_predecessor, open } = &self.successors;
        assert_eq!(found.collect::<BTreeMap<_, _>>(), *by_predecessor, "each successor must be listed");
        let is_running = |attempt| matches!(self.slots.get(attempt), Some(Slot { phase: Phase::Running { .. }, .. }));
        assert!(by_predecessor.keys().chain(open).all(is_running), "only running attempts can have a successor");
    }
}

#[cfg(test)]
mod tests;
