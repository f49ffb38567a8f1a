//! Tells the workers which room the plan keeps, so that they start nothing else in it. A job on several nodes also
//! learns from their replies when all of them are ready.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::cluster::round_message::{Outlook, RoomClaim, RoundMessage};
use proto::model::capacity::UnmetRequirement;
use proto::model::id::{GroupId, JobId, NodeId};
use proto::model::time::Now;
use proto::model::time::Timestamp;

use super::Coordinator;
use crate::cluster::view::View;
use crate::effects::outbox::Out;
use crate::scheduling::plan::WaitingGroup;

/// Interval at which claims are repeated. A worker forgets them after ten times as long.
const RENEW_EVERY: Duration = Duration::from_secs(1);
/// Maximum time to wait for the reply of a node.
const REPLY_MAX: Duration = Duration::from_millis(500);
/// The seconds by which a claim may be older than its plan when a worker follows it.
const LAG_S: u64 = 2;

#[derive(Debug, Default)]
pub(super) struct SentClaims(BTreeMap<(JobId, NodeId), SentClaim>);

#[derive(Debug)]
struct SentClaim {
    claim: RoomClaim,
    first_sent_at: Timestamp,
    renew_at: Timestamp,
    outlook: Option<Outlook>,
}

/// The claims of one plan.
#[derive(Default)]
pub(super) struct WantedClaims(BTreeMap<(JobId, NodeId), RoomClaim>);

impl WantedClaims {
    /// Of several jobs of one array on a node, the first has the claim.
    pub(super) fn add(&mut self, node: NodeId, claim: &RoomClaim) {
        self.0.entry((claim.job, node)).or_insert_with(|| claim.clone());
    }
}

impl SentClaims {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn groups(&self) -> impl Iterator<Item = GroupId> {
        self.0.keys().map(|(job, _)| job.group)
    }

    pub(super) fn is_ready(&self, job: JobId, node: NodeId) -> bool {
        self.0.get(&(job, node)).is_some_and(|sent| sent.outlook.is_some_and(Outlook::is_ready))
    }

    /// Whether `node` has said that it has no room now, or has not replied in time.
    pub(super) fn is_refused(&self, now: Now, job: JobId, node: NodeId, view: &View) -> bool {
        self.0.get(&(job, node)).is_some_and(|sent| match sent.outlook {
            Some(outlook) => !outlook.is_ready(),
            None => sent.first_sent_at + REPLY_MAX * view.slowdown <= now.at,
        })
    }

    /// The round of `job` begins on `nodes`. Its ranks use the claims up, so these must not be released.
    pub(super) fn hand_over(&mut self, job: JobId, nodes: &[NodeId]) {
        self.0.retain(|(claimed, node), _| *claimed != job || !nodes.contains(node));
    }

    /// A worker that has restarted must know its claims before it hears of other jobs.
    pub(super) fn repeat_to(&mut self, node: NodeId, out: &mut Out) {
        for (_, sent) in self.0.iter_mut().filter(|((_, claimed), _)| *claimed == node) {
            sent.outlook = None;
            out.send(node, RoundMessage::Keep(Box::new(RoomClaim { starts_in_s: 0, ..sent.claim.clone() })).into());
        }
    }
}

impl Coordinator {
    pub(crate) fn on_outlook(&mut self, now: Now, from: NodeId, job: JobId, outlook: Outlook, view: &View) {
        let is_round = view.spec(job.group).is_some_and(|spec| spec.options.nodes.is_some());
        let Some(sent) = self.claims.0.get_mut(&(job, from)).filter(|_| is_round) else { return };
        let was_ready = sent.outlook.replace(outlook).map(Outlook::is_ready);
        self.planning.is_due |= was_ready != Some(outlook.is_ready());
        if let Some(state) = self.groups.get_mut(&job.group).filter(|_| outlook == Outlook::Never) {
            state.note_unfit(from, UnmetRequirement::Refused, now);
        }
    }

    /// The claim of the next job of `group` that has none in this plan.
    pub(super) fn claim_of(
        &self,
        group: &WaitingGroup,
        turn_since_unix_ms: u64,
        backfill_ms: u64,
        wanted: &WantedClaims,
    ) -> Option<RoomClaim> {
        let (state, spec) = (self.groups.get(&group.group)?, group.spec);
        let mut queued = state.jobs.queued().iter().map(|member| JobId { group: group.group, member });
        let job = match spec.options.nodes {
            Some(_) => queued.find(|job| wanted.0.keys().all(|(claimed, _)| claimed != job))?,
            // Any job of its class may use the room.
            None => JobId::only(group.group),
        };
        Some(RoomClaim {
            job,
            epoch: state.claim.epoch,
            since_unix_ms: turn_since_unix_ms,
            user: spec.user.clone(),
            requirement: spec.requirement.clone(),
            longest_s: spec.longest_s(),
            starts_in_s: (backfill_ms / 1_000).saturating_sub(LAG_S),
        })
    }

    /// Releases the claims that the plan no longer has, and sends the new, the changed and the due ones.
    pub(super) fn send_claims(&mut self, now: Now, wanted: WantedClaims, view: &View, out: &mut Out) {
        let mut before = std::mem::take(&mut self.claims.0);
        for ((job, node), sent) in before.extract_if(.., |key, _| !wanted.0.contains_key(key)) {
            let state = self.groups.get(&job.group);
            let mut offers = state.into_iter().flat_map(|state| state.jobs.assignments().values());
            if offers.any(|offer| offer.worker == node && !offer.confirmed) {
                // The worker may still refuse the job. Other jobs must not get its room meanwhile.
                self.claims.0.insert((job, node), sent);
            } else if state.is_some() || view.has_outcome(job) {
                // The claims of a group that has moved stay until its new coordinator has sent its own.
                out.send(node, RoundMessage::Release(job).into());
            }
        }
        for (key, claim) in wanted.0 {
            let earlier = before.remove(&key);
            let is_current = |sent: &SentClaim| {
                now.at < sent.renew_at
                    && (sent.claim.epoch, sent.claim.since_unix_ms) == (claim.epoch, claim.since_unix_ms)
                    && sent.claim.starts_in_s <= claim.starts_in_s + LAG_S
            };
            let sent = match earlier {
                Some(sent) if is_current(&sent) => sent,
                _ => {
                    out.send(key.1, RoundMessage::Keep(Box::new(claim.clone())).into());
                    let (first_sent_at, outlook) = earlier.map_or((now.at, None), |it| (it.first_sent_at, it.outlook));
                    SentClaim { claim, first_sent_at, renew_at: now.at + RENEW_EVERY, outlook }
                }
            };
            self.claims.0.insert(key, sent);
        }
    }
}
