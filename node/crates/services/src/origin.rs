//! Remembers on which nodes a revision was made. When such a node is removed, its code must not go on running in the
//! replicas that other nodes start.

use api::error::{ErrorBody, ErrorCode};
use daemon::{NodeError, NodeHandle};
use proto::{GroupSpec, NodeId};
use rules::service::{Revision, SERVICES};
use serving::StoredService;

use crate::control::save;
use server::auth::guard::Caller;
use server::auth::rights;
use server::error::ApiError;
use server::submission::{self, set_lineage};

/// Lists this node and the origin of a calling job in `spec`. Without a caller, an alias has moved: the code is then
/// still that of `before`, and so is the list.
pub(crate) fn record(
    node: &NodeHandle,
    caller: Option<&Caller>,
    before: Option<&Revision>,
    spec: &mut GroupSpec,
) -> Result<(), ApiError> {
    set_lineage(node, spec, caller.unwrap_or(&Caller::Loopback))?;
    if let Some(before) = before {
        submission::work::keep_limit(&before.spec, spec);
    }
    match (caller, before) {
        (Some(_), _) => spec.origin.submitted_on.insert(0, node.me()),
        (None, Some(before)) => spec.origin.submitted_on.clone_from(&before.spec.origin.submitted_on),
        (None, None) => {}
    }
    Ok(())
}

/// Stops the services that run a revision from the node `removed`, and returns their names. A preview only
/// names them. Other services can no longer reach such a revision by themselves, through a rejection or by following an alias.
pub(crate) async fn stop_services_from(node: &NodeHandle, removed: NodeId) -> Result<Vec<String>, ApiError> {
    let mut stopped = Vec::new();
    let _editing = server::turns::here(SERVICES.name()).await;
    for mut stored in StoredService::all(node)? {
        let StoredService { name, service, revisions, state, .. } = &mut stored;
        let is_foreign = |number: &u32| {
            revisions.get(number).is_some_and(|revision| revision.spec.origin.submitted_on.contains(&removed))
        };
        let before = (service.stopped, service.previous, service.follow);
        let (target, shadow) = (service.target(state), service.current_shadow(state));
        if target.keys().chain(state.shares.keys()).chain(&shadow).any(is_foreign) {
            stopped.extend((!service.stopped).then(|| name.clone()));
            service.stopped = true;
        }
        service.previous = service.previous.filter(|number| !is_foreign(number));
        service.follow &= !revisions.keys().next_back().is_some_and(is_foreign);
        if before != (service.stopped, service.previous, service.follow) && !server::preview::is_asked() {
            save(node, &stored, None).await?;
        }
    }
    Ok(stopped)
}

fn is_from_removed(node: &NodeHandle, stored: &StoredService, number: u32) -> Result<bool, ApiError> {
    let Some(revision) = stored.revisions.get(&number) else { return Ok(false) };
    Ok(node.membership().is_from_removed(&revision.spec)?)
}

/// Fails unless the caller has all rights of a revision.
pub(crate) fn require_rights(node: &NodeHandle, stored: &StoredService, number: u32) -> Result<(), ApiError> {
    let Some(revision) = stored.revisions.get(&number) else { return Ok(()) };
    submission::work::require_rights_of(node, &format!("revision {number} of service {}", stored.name), &revision.spec)
}

/// The services that have a revision from the token with this id. Blocks.
pub(crate) fn made_with(node: &NodeHandle, token: &str) -> Result<Vec<String>, NodeError> {
    let mut names = Vec::new();
    for StoredService { name, revisions, .. } in StoredService::all(node)? {
        if revisions.values().any(|revision| rights::tokens::token_of(&revision.spec) == Some(token)) {
            names.push(name);
        }
    }
    Ok(names)
}

/// Checks revisions that are about to run again.
pub(crate) fn check(
    node: &NodeHandle,
    stored: &StoredService,
    numbers: impl IntoIterator<Item = u32>,
) -> Result<(), ApiError> {
    for number in numbers {
        require_rights(node, stored, number)?;
        if is_from_removed(node, stored, number)? {
            let message = format!("revision {number} of service {} comes from a node that was removed", stored.name);
            let hint = format!("if you trust its code, make a new revision: fnode service update {}", stored.name);
            return Err(ErrorBody::new(ErrorCode::Conflict, message, hint).into());
        }
    }
    Ok(())
}
