//! What the cluster would be without a node. The other keepers copy the files of a drained node by themselves; this
//! tells `fnode node drain` and `fnode node remove` how far they are.

use std::cmp::Reverse;
use std::sync::Arc;

use api::storage::{HandoverState, ItemAtRisk, RepairState};
use proto::NodeId;
use proto::keeping::{Holding, Redundancy};

use super::members::Members;
use super::survey::{LISTED_MAX, item_at_risk, repair_state};
use super::{Keeper, Sight};
use crate::error::NodeError;
use crate::peer_requests::{PeerRequest, PeerResponse, ask};
use crate::replication::secret_copies::named_secrets;

impl Keeper {
    /// # Errors
    /// [`NodeError`].
    pub async fn handover(self: &Arc<Self>, node: NodeId, sight: Sight<'_>) -> Result<HandoverState, NodeError> {
        self.replication.catch_up().await?;
        let (mut members, mut state, mut too_few) = (self.members().await?, HandoverState::default(), Vec::new());
        // A temporary node hands its work over by itself.
        let Some(leaving) = members.roster.iter().position(|it| it.node == node) else { return Ok(state) };
        members.disks.all[leaving].is_drained = true;
        self.pass(&mut members, Some(leaving), &mut |it| {
            let (assessment, bytes) = (it.members.disks.assess(&it.item, it.held, u64::MAX), it.item.bytes);
            let Some(repair) = repair_state(&assessment, &it) else { return };
            let others = it.holders().filter(|&at| at != leaving).count();
            let is_best = (0..it.held.len()).all(|at| at == leaving || it.held[at] < it.held[leaving]);
            let is_last = others == 0
                && is_best
                && it.held[leaving] > Holding::Part(0)
                && (assessment.copies > 0 || assessment.health == Redundancy::NoCopy);
            let can_rescue = is_last
                && repair == RepairState::NoSource
                && assessment.fetchers.iter().any(|&at| it.held[at] == Holding::Nothing);
            if can_rescue || (repair == RepairState::Copying && it.held[leaving].is_complete()) {
                state.copying.add(bytes);
            }
            if is_last {
                state.last_copies.add(bytes);
            }
            let (amount, list) = match others {
                0 if is_last || assessment.health == Redundancy::NoCopy => (&mut state.no_copy, &mut state.at_risk),
                _ if assessment.health == Redundancy::Expired || others >= it.members.disks.copies => return,
                _ => (&mut state.too_few, &mut too_few),
            };
            amount.add(bytes);
            list.extend((list.len() < LISTED_MAX).then(|| item_at_risk(&self.context, &it, repair, Some(leaving))));
        })
        .await?;
        for item in self.not_copied(&members, leaving).await {
            state.last_copies.add(item.bytes);
            state.no_copy.add(item.bytes);
            state.at_risk.push(item);
        }
        // What only this node has comes first, then what is lost anyway.
        state.at_risk.sort_by_key(|it| (it.state == RepairState::NoSource, Reverse(it.bytes)));
        too_few.sort_by_key(|it| Reverse(it.bytes));
        state.at_risk =
            state.at_risk.into_iter().chain(too_few).filter(|it| sight(&it.project)).take(LISTED_MAX).collect();
        state.is_reachable = members.disks.all[leaving].away_ms.is_none();
        state.repaired_bytes = members.statuses.iter().map(|it| it.storage.repaired_bytes).sum();
        Ok(state)
    }

    /// What only this member has, and no keeper copies: its damaged files, and the secrets of an earlier release.
    async fn not_copied(&self, members: &Members, leaving: usize) -> Vec<ItemAtRisk> {
        let item = |what, project, bytes, state| ItemAtRisk {
            what,
            job: String::new(),
            project,
            user: String::new(),
            bytes,
            held_by: Vec::new(),
            state,
        };
        let damaged = members.statuses[leaving].storage.damaged.iter();
        let mut all: Vec<_> = damaged
            .map(|it| item(format!("the damaged {}", it.what), it.project.clone(), it.bytes, RepairState::NoSource))
            .collect();
        let entry = &members.roster[leaving];
        if entry.is_connected
            && !entry.has_keeper
            && let Some(PeerResponse::SecretNames(mut names)) =
                ask(&self.context, entry.node, &PeerRequest::SecretNames).await
        {
            let named = named_secrets(&self.context.store).unwrap_or_default();
            names.retain(|name| named.iter().all(|it| it.name != *name));
            all.extend(
                names.iter().map(|name| item(format!("secret {name}"), String::new(), 0, RepairState::NeedsUpgrade)),
            );
        }
        all
    }
}
