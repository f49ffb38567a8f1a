//! What a deletion would free. Each node computes it as its clean-up would, so shared files do not count.

use std::sync::Arc;
use std::time::Duration;

use api::storage::{DeletionEstimate, DeletionQuery, SpaceUse};
use proto::version::{from_text, to_text};
use proto::{JobId, Member};
use rules::keeping::{Form, Item, ItemKind};

use super::Cleanup;
use super::references::References;
use crate::error::{NodeError, blocking};
use crate::inventory::{Inventory, NamedItem};
use crate::peer_messages::keeper::KeeperResponse;
use crate::peer_requests::PeerCall;

const ANSWER_MAX: Duration = Duration::from_secs(80);

/// `query` must have the whole id of its job, and the label of its version.
///
/// # Errors
/// [`NodeError`].
pub async fn estimate(cleanup: &Arc<Cleanup>, query: DeletionQuery) -> Result<DeletionEstimate, NodeError> {
    let (text, mut all) = (to_text(&query), DeletionEstimate::default());
    let (here, there) =
        tokio::join!(frees_here(cleanup, query), cleanup.keeper.ask_all(|| PeerCall::frees(text.clone()), ANSWER_MAX));
    all.nodes.push(SpaceUse { name: cleanup.context.name.clone(), bytes: here? });
    for (name, answer) in there? {
        match answer {
            Some(text) if let Some(bytes) = from_text(&text) => all.nodes.push(SpaceUse { name, bytes }),
            _ => all.unanswered.push(name),
        }
    }
    all.nodes.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(DeletionEstimate { bytes: all.nodes.iter().map(|it| it.bytes).sum(), ..all })
}

/// Answers [`PeerCall::frees`].
pub(crate) async fn respond(cleanup: &Arc<Cleanup>, query: &str) -> Option<KeeperResponse> {
    Some(KeeperResponse::Json(frees_here(cleanup, from_text(query)?).await.ok()?.to_string()))
}

async fn frees_here(cleanup: &Arc<Cleanup>, query: DeletionQuery) -> Result<u64, NodeError> {
    let jobs: Vec<JobId> = query.job.split(',').filter_map(|id| id.parse().ok()).collect();
    let later = cleanup.without_unused_copies(&jobs, cleanup.written_by(jobs.clone()).await?).await?;
    let cleanup = cleanup.clone();
    blocking(move || {
        let inventory = Inventory::read(&cleanup.context.store)?;
        if jobs.is_empty() && !inventory.named.iter().any(|it| is_deleted(it, &query, &jobs)) {
            return Err(NodeError::Unknown(
                "no stored file belongs to that; fnode storage lists the projects and users".to_owned(),
            ));
        }
        let mut references = References::of(&cleanup, &inventory)?;
        later.iter().for_each(|(_, (_, rest))| references.keep(rest));
        let later = std::collections::BTreeSet::from_iter(later.iter().map(|(group, _)| *group));
        let is_replaced = |Item { kind, root, key, .. }: Item| {
            kind == ItemKind::Code && root.form == Form::Manifest && later.contains(&key)
        };
        let goes = |it: &NamedItem| is_deleted(it, &query, &jobs) || is_replaced(it.item);
        let deleted = inventory.items().filter(|(_, named)| named.iter().all(goes));
        Ok(deleted.map(|(item, _)| references.release(item.root)).sum())
    })
    .await
}

fn is_deleted(named: &NamedItem, query: &DeletionQuery, jobs: &[JobId]) -> bool {
    let (owner, fits) = (&named.owner, |wanted: &str, value: &str| wanted.is_empty() || wanted == value);
    let is_version = |kind, wanted: &str| {
        let name = if wanted.contains('@') { Some(owner.name.as_str()) } else { owner.name.split('@').next() };
        wanted.is_empty() || (named.item.kind == kind && name == Some(wanted))
    };
    let is_job = |job: JobId| jobs.iter().any(|&it| it == job || (it.group == job.group && it.member == Member::Only));
    fits(&query.project, &owner.project)
        && fits(&query.user, &owner.user)
        && is_version(ItemKind::Dataset, &query.dataset)
        && is_version(ItemKind::Model, &query.model)
        && (query.job.is_empty() || named.job().is_some_and(is_job))
}
