//! The rules for updates: how many replicas each revision gets, when shares move, when an old replica makes room, and
//! when a new revision is rejected.

use std::collections::BTreeMap;

use proto::model::id::{GroupId, NodeId};
use proto::model::time::Timestamp;

use super::controller::{FAILURES_MAX, elapsed_ms};
use super::documents::{Probation, Rejection, Replica, ReplicaPhase, Rollout, Service, ServiceState, Shares};
use super::observed::{Health, JobPhase, Observed};

/// Time that a new replica waits for room before an old one makes it.
const BLOCKED_MS: u64 = 2_000;
/// Time after a complete switch during which the new revision can still be rejected.
const PROBATION_MS: u64 = 600_000;
/// Responses lose their weight in the rate of errors with this time constant.
const WINDOW_MS: f64 = 60_000.0;
/// Fewer errors reject nothing, and fewer responses give no baseline.
const SAMPLE_MIN: f64 = 4.5;
/// A revision is rejected only if its share of errors is higher by this much.
const ERRORS_MARGIN: f64 = 0.05;
/// Smaller changes of the baseline are not worth a log entry.
const BASELINE_STEP_PERMILLE: u32 = 20;

/// What a controller remembers about updates.
#[derive(Debug, Default)]
pub(super) struct Updates {
    /// The last totals of responses and errors, by replica.
    totals: BTreeMap<GroupId, (u64, u64)>,
    /// Recent responses and errors, by revision.
    recent: BTreeMap<u32, (f64, f64)>,
    counted_at: Timestamp,
    switched_at: Option<Timestamp>,
    blocked_at: Option<Timestamp>,
    /// The node on which a new replica needs room.
    crowded: Option<NodeId>,
}

impl Service {
    /// Sets each revision's share of the traffic, and remembers the revision for a rollback. The generation is based on
    /// `unix_ms`, so that disconnected nodes are unlikely to choose the same one.
    pub fn set_traffic(&mut self, state: &ServiceState, traffic: Shares, shadow: Option<u32>, unix_ms: u64) {
        let mut serving = if state.shares.is_empty() { self.target(state) } else { state.shares.clone() };
        serving.retain(|&revision, _| state.failure(revision).is_none() && !self.is_rejected(state, revision));
        let shadowed = super::main_revision(&serving).filter(|_| shadow.is_some());
        // A canary whose share is lowered does not become the way back.
        let stays = self.previous.filter(|previous| traffic.len() > 1 && traffic.contains_key(previous));
        self.previous = stays.or_else(|| loses_most(&serving, &traffic)).or(shadowed).or(self.previous);
        (self.traffic, self.shadow, self.generation) = (traffic, shadow, unix_ms.max(self.generation + 1));
    }
}

/// The revision whose share shrinks most.
fn loses_most(before: &Shares, after: &Shares) -> Option<u32> {
    let loss = |(&revision, percent): (&u32, &u8)| (percent.saturating_sub(share_of(after, revision)), revision);
    before.iter().map(loss).filter(|&(loss, _)| loss > 0).max().map(|(_, revision)| revision)
}

fn share_of(shares: &Shares, revision: u32) -> u8 {
    shares.get(&revision).copied().unwrap_or(0)
}

impl Updates {
    /// A user has changed the traffic.
    pub(super) fn begin(&mut self, service: &Service, state: &mut ServiceState) {
        let is_wanted = |revision: &u32| service.traffic.contains_key(revision) || service.shadow == Some(*revision);
        state.rejected.retain(|revision, _| !is_wanted(revision));
        if service.previous.is_some() && (service.traffic != state.target || service.shadow.is_some()) {
            (state.probation, self.switched_at) = (Some(Probation::default()), None);
            self.recent.retain(|revision, _| state.shares.contains_key(revision));
        }
    }

    pub(super) fn is_in_the_way(&self, replica: &Replica) -> bool {
        self.crowded.is_some() && replica.node == self.crowded
    }

    /// Rejects new revisions that do not work.
    pub(super) fn judge(&mut self, now: Timestamp, seen: &Observed<'_>, state: &mut ServiceState) {
        self.count(now, seen, state);
        let service = seen.service;
        state.rejected.retain(|revision, _| seen.revisions.contains_key(revision));
        let (Some(previous), Some(mut probation)) = (service.previous, state.probation) else { return };
        if let Some(&(responses, errors)) = self.recent.get(&previous).filter(|(responses, _)| *responses >= SAMPLE_MIN)
        {
            let permille = (errors / responses * 1_000.0) as u32;
            if permille.abs_diff(probation.baseline_permille) >= BASELINE_STEP_PERMILLE {
                probation.baseline_permille = permille;
            }
        }
        let (target, shadow) = (service.target(state), service.current_shadow(state));
        for revision in target.keys().copied().chain(shadow).filter(|&revision| revision != previous) {
            if let Some(reason) = self.objection(service, state, revision, probation) {
                state.rejected.insert(revision, Rejection { generation: service.generation, reason });
            }
        }
        // A canary or a shadow is on probation as long as it is one.
        let is_switched = state.rollout.is_none() && shadow.is_none() && !target.contains_key(&previous);
        self.switched_at = is_switched.then(|| self.switched_at.unwrap_or(now));
        state.probation =
            Some(probation).filter(|_| self.switched_at.is_none_or(|at| elapsed_ms(now, at) < PROBATION_MS));
    }

    fn count(&mut self, now: Timestamp, seen: &Observed<'_>, state: &ServiceState) {
        let kept = (1.0 - elapsed_ms(now, self.counted_at) as f64 / WINDOW_MS).max(0.0);
        self.counted_at = now;
        self.recent.retain(|revision, _| seen.revisions.contains_key(revision));
        self.recent.values_mut().for_each(|counts| *counts = (counts.0 * kept, counts.1 * kept));
        self.totals.retain(|job, _| state.replicas.iter().any(|replica| replica.job == *job));
        for replica in &state.replicas {
            let Some(report) = seen.reports.get(&replica.job).filter(|report| report.health == Health::Ready) else {
                continue;
            };
            let before = self.totals.insert(replica.job, (report.responses, report.errors)).unwrap_or_default();
            let recent = self.recent.entry(replica.revision).or_default();
            recent.0 += report.responses.saturating_sub(before.0) as f64;
            recent.1 += report.errors.saturating_sub(before.1) as f64;
        }
    }

    fn objection(
        &self,
        service: &Service,
        state: &ServiceState,
        revision: u32,
        probation: Probation,
    ) -> Option<String> {
        let has_served = state.rollout.is_none() && state.shares.contains_key(&revision);
        let failures = state.failures.get(&revision).copied().unwrap_or(0);
        if failures >= FAILURES_MAX && (service.auto_rollback || !has_served) {
            return Some(format!("its replicas fail: {}", state.last_failure(revision).unwrap_or("see their logs")));
        }
        let &(responses, errors) = self.recent.get(&revision).filter(|_| service.auto_rollback)?;
        let baseline = f64::from(probation.baseline_permille) / 1_000.0;
        // The excess must also be three standard deviations of a Poisson count, so that chance does not explain it.
        let (expected, rate) = (baseline * responses, errors / responses.max(1.0));
        let is_worse = rate > baseline + ERRORS_MARGIN && errors - expected > libm::sqrt(expected) * 3.0;
        (errors >= SAMPLE_MIN && is_worse).then(|| {
            format!("{:.0}% of its responses were errors, and {:.0}% before it", rate * 100.0, baseline * 100.0)
        })
    }

    /// The number of replicas for each revision.
    pub(super) fn plan(&mut self, now: Timestamp, seen: &Observed<'_>, state: &mut ServiceState) -> BTreeMap<u32, u32> {
        let target = seen.service.target(state);
        if target != state.target {
            let keep = |from| u32::try_from(state.live(from).count()).unwrap_or(u32::MAX);
            state.rollout = loses_most(&state.shares, &target).map(|from| Rollout { from, keep: keep(from) });
            state.target = target;
        }
        let part = |(&revision, &percent): (&u32, &u8)| (revision, (state.scale * u32::from(percent)).div_ceil(100));
        let mut wanted: BTreeMap<u32, u32> = state.target.iter().map(part).collect();
        if let Some(mut rollout) = state.rollout {
            let floor = u32::from(state.target.contains_key(&rollout.from));
            rollout.keep = rollout.keep.min(state.scale);
            if rollout.keep > floor && self.must_make_room(now, seen, state, rollout.from) {
                rollout.keep -= 1;
            }
            let mut new = wanted.iter().filter(|(revision, _)| **revision != rollout.from);
            // When the old revision has made all the room that it can, the new one takes over with what it has.
            let is_squeezed = rollout.keep <= floor && self.crowded.is_some();
            let is_done =
                new.all(|(&revision, &count)| state.ready(revision) >= if is_squeezed { count.min(1) } else { count });
            state.rollout = Some(rollout).filter(|_| !is_done);
        }
        match state.rollout {
            Some(Rollout { from, keep }) => {
                wanted.insert(from, keep.max(u32::from(state.target.contains_key(&from))));
            }
            None => (self.blocked_at, self.crowded) = (None, None),
        }
        wanted.extend(seen.service.current_shadow(state).map(|shadow| (shadow, state.scale.min(1))));
        wanted
    }

    /// Whether a new replica has waited for resources that a replica of `from` holds. Only one makes room at a time.
    fn must_make_room(&mut self, now: Timestamp, seen: &Observed<'_>, state: &ServiceState, from: u32) -> bool {
        let is_queued =
            |replica: &Replica| seen.jobs.get(&replica.job).is_some_and(|job| job.phase == JobPhase::Queued);
        let requirement = |revision: u32| seen.revisions.get(&revision).map(|revision| &revision.spec.requirement);
        let is_moving = state.replicas.iter().any(|replica| match replica.phase {
            ReplicaPhase::Draining => true,
            ReplicaPhase::Starting => replica.revision != from && !is_queued(replica),
            ReplicaPhase::Ready | ReplicaPhase::Unresponsive => false,
        });
        let is_new = |replica: &&Replica| replica.revision != from && state.target.contains_key(&replica.revision);
        let waiting = state.replicas.iter().filter(is_new).find(|replica| is_queued(replica));
        let needs = waiting.and_then(|replica| requirement(replica.revision)).zip(requirement(from));
        let node = needs.filter(|_| !is_moving).and_then(|(wanted, held)| {
            let count = |node| state.live(from).map(|replica| u32::from(replica.node == Some(node))).sum::<u32>();
            let mut nodes = state.live(from).filter_map(|replica| replica.node);
            nodes.find(|&node| seen.nodes.would_fit(node, wanted, held, count(node)))
        });
        self.blocked_at = node.map(|_| self.blocked_at.unwrap_or(now));
        if self.blocked_at.take_if(|at| elapsed_ms(now, *at) >= BLOCKED_MS).is_none() {
            return false;
        }
        self.crowded = node;
        true
    }
}

/// The shares for gateways. A revision gets traffic only when it has ready replicas, and during a rollout in
/// proportion to them. If nothing is ready, requests wait for the target.
pub(super) fn shares(state: &ServiceState, wanted: &BTreeMap<u32, u32>) -> Shares {
    let from = state.rollout.map(|rollout| rollout.from).filter(|&from| state.ready(from) > 0);
    let share = |(&revision, &percent): (&u32, &u8)| {
        let needed = if from.is_some() { wanted.get(&revision).copied().unwrap_or(1).max(1) } else { 1 };
        let share = u32::from(percent) * state.ready(revision).min(needed) / needed;
        (revision, u8::try_from(share).unwrap_or(percent))
    };
    let mut shares: Shares = state.target.iter().map(share).filter(|&(_, percent)| percent > 0).collect();
    let Some(receiver) = from.or_else(|| super::main_revision(&shares)) else { return state.target.clone() };
    let rest = shares.values().fold(100_u8, |rest, &percent| rest.saturating_sub(percent));
    if rest > 0 {
        *shares.entry(receiver).or_default() += rest;
    }
    shares
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service() -> Service {
        Service::new(GroupId([7; 16]), "vision".to_owned(), "ada".to_owned())
    }

    #[test]
    fn errors_reject_a_revision_if_they_are_beyond_the_margin_and_beyond_chance() {
        let objection = |responses, errors, baseline_permille| {
            let updates = Updates { recent: [(2, (responses, errors))].into(), ..Updates::default() };
            updates.objection(&service(), &ServiceState::default(), 2, Probation { baseline_permille })
        };
        for (responses, tolerated, baseline_permille) in
            [(10.0, 4.0, 0), (1_000.0, 50.0, 0), (100.0, 40.0, 250), (10_000.0, 3_000.0, 250)]
        {
            assert_eq!(
                [tolerated, tolerated + 1.0].map(|errors| objection(responses, errors, baseline_permille).is_some()),
                [false, true]
            );
        }
        assert_eq!(objection(100.0, 41.0, 250).unwrap(), "41% of its responses were errors, and 25% before it");
    }

    #[test]
    fn without_automatic_rollback_only_a_revision_that_never_served_is_rejected() {
        for (auto_rollback, serving, is_rejected) in [(true, 2, true), (false, 2, false), (false, 1, true)] {
            let state = ServiceState {
                failures: [(2, FAILURES_MAX)].into(),
                shares: [(serving, 100)].into(),
                ..ServiceState::default()
            };
            assert_eq!(
                Updates::default()
                    .objection(&Service { auto_rollback, ..service() }, &state, 2, Probation::default())
                    .is_some(),
                is_rejected
            );
        }
    }

    #[test]
    fn the_fallback_is_the_revision_that_loses_most_unless_it_was_rejected() {
        let mut state = ServiceState { shares: [(1, 70), (2, 30)].into(), ..ServiceState::default() };
        let after = |state: &ServiceState, traffic| {
            let mut service = service();
            service.set_traffic(state, traffic, None, 0);
            (service.previous, service.generation)
        };
        assert_eq!(after(&state, state.shares.clone()), (None, 2));
        assert_eq!(after(&state, [(3, 100)].into()), (Some(1), 2));
        assert_eq!(after(&state, [(1, 60), (3, 40)].into()), (Some(2), 2));
        state.rejected.insert(1, Rejection { generation: 1, reason: String::new() });
        assert_eq!(after(&state, [(3, 100)].into()), (Some(2), 2));
    }

    #[test]
    fn a_lowered_canary_is_not_the_fallback() {
        let state = ServiceState { shares: [(1, 50), (2, 50)].into(), ..ServiceState::default() };
        let mut service = Service { previous: Some(1), ..service() };
        service.set_traffic(&state, [(1, 90), (2, 10)].into(), None, 0);
        assert_eq!(service.previous, Some(1));
    }

    #[test]
    fn during_an_update_the_share_grows_with_the_ready_replicas() {
        for (ready, expected) in [
            (&[1][..], &[(1, 100)][..]),
            (&[1, 2, 2, 2], &[(1, 25), (2, 75)]),
            (&[1, 2, 2, 2, 2], &[(2, 100)]),
            (&[2], &[(2, 100)]),
        ] {
            let replica =
                |&revision| Replica { job: GroupId([1; 16]), revision, phase: ReplicaPhase::Ready, node: None };
            let state = ServiceState {
                target: [(2, 100)].into(),
                rollout: Some(Rollout { from: 1, keep: 1 }),
                replicas: ready.iter().map(replica).collect(),
                ..ServiceState::default()
            };
            assert_eq!(Vec::from_iter(shares(&state, &[(2, 4)].into())), expected);
        }
    }
}
