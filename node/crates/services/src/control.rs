//! Handlers that start, change, update, roll back and remove services. They write documents, and the controller does
//! the rest.

use std::collections::BTreeMap;
use std::time::Duration;

use api::Done;
use api::error::{ErrorBody, ErrorCode};
use api::service::{
    RevisionId, RevisionRequest, RollbackRequest, ServiceDetails, ServiceSettingsRequest, StartServiceRequest,
    UpdateServiceRequest,
};
use api::submit::check_project;
use axum::Json;
use daemon::{NodeHandle, unix_ms};
use proto::history::event::Event;
use proto::version::AssetKind;
use proto::version::series::bare_name;
use proto::version::{from_text, pin_changes};
use proto::{ContentId, GroupId, JobId};
use rules::service::{
    REVISIONS, REVISIONS_MAX, Revision, SERVICES, SERVICES_MAX, STATES, Service, ServiceState, Shares, WAKES,
    main_revision, revision_document,
};
use serving::StoredService;

use crate::follow::followed;
use crate::request::{apply_settings, check_name, check_range, inherit, shares};
use crate::revision::{RevisionDraft, resolve_models};
use crate::{describe, effects, find, origin};
use server::auth::acting_user;
use server::auth::guard::Caller;
use server::auth::rights;
use server::auth::rights::Level;
use server::documents::check_room;
use server::error::{ApiError, ApiResult, OptionalJson, Path, ValidJson};
use server::state::RouterState;
use server::versions::labels::LabelForm;
use server::{preview, submission, turns};

/// Maximum time to wait until the gateway of this node knows a change.
const ROUTED_MAX: Duration = Duration::from_secs(2);

pub(crate) async fn start(
    shared: RouterState,
    caller: Caller,
    ValidJson(request): ValidJson<StartServiceRequest>,
) -> ApiResult<ServiceDetails> {
    let node = &shared.api.node;
    if !request.name.is_empty() {
        check_name(&request.name)?;
    }
    let job = request.revision.job.clone().unwrap_or_default();
    let mut service = Service::new(
        GroupId::v7(unix_ms(), rand::random()),
        String::new(),
        acting_user::user(&caller, &job.user).await?,
    );
    let token = apply_settings(&mut service, &request.settings)?;
    if request.settings.traffic.is_some() {
        return Err(ErrorBody::bad_input("a new service has only one revision", "leave out the traffic").into());
    }
    node.replication().catch_up().await?;
    let own = [&request.project, &job.project].into_iter().find(|project| !project.is_empty());
    let own = own.cloned().unwrap_or_else(server::scope::own_project);
    let draft = RevisionDraft::new(node, Some(&caller), (&service.user, &own), request.revision, None, &[]).await?;
    let project = [&own, &draft.project].into_iter().find(|project| !project.is_empty());
    project.map_or("default", String::as_str).clone_into(&mut service.project);
    check_project(&service.project)?;
    let editing = turns::take(node, SERVICES.name()).await?;
    let name = free_name(node, request.name)?;
    let revisions = BTreeMap::from([(1, draft.finish(&name, &service, 1)?)]);
    rights::check_submission(node, &revisions[&1].spec).await?;
    submission::check_secrets(node, &caller, &revisions[&1].spec).await?;
    rights::note_target(&name);
    let stored = StoredService { name, service, revisions, state: ServiceState::default(), wake: String::new() };
    save(node, &stored, Some(1)).await?;
    drop(editing);
    respond(&shared, stored, token).await
}

/// Checks that one more service with this name can exist. Without a name, it chooses one as Foundations did.
fn free_name(node: &NodeHandle, name: String) -> Result<String, ApiError> {
    let taken = SERVICES.names(node)?;
    if taken.contains(&name) {
        return Err(conflict(
            format!("service {name} already exists"),
            &format!(
                "change it with: fnode service update {name}, or if it is stopped, start it with: fnode service start {name}"
            ),
        ));
    }
    check_room(taken.len(), SERVICES_MAX, "service")?;
    let mut name = name;
    while name.is_empty() || taken.contains(&name) {
        name = format!("model-{}", rand::random_range(1_000..10_000));
    }
    Ok(name)
}

pub(crate) async fn change(
    shared: RouterState,
    caller: Caller,
    Path(name): Path<String>,
    ValidJson(request): ValidJson<ServiceSettingsRequest>,
) -> ApiResult<ServiceDetails> {
    let node = &shared.api.node;
    let editing = turns::take(node, SERVICES.name()).await?;
    let mut stored = own(node, &caller, &name).await?;
    let before = stored.clone();
    let token = apply_settings(&mut stored.service, &request)?;
    if request.follow == Some(true) && followed(&stored).is_empty() {
        let hint = format!("first serve one: fnode service update {name} --model NAME@ALIAS");
        return Err(conflict(format!("service {name} has no alias that it could follow"), &hint));
    }
    if stored.service.follow && !before.service.follow {
        stored.revisions.keys().next_back().map_or(Ok(()), |&newest| origin::require_rights(node, &stored, newest))?;
    }
    if let Some(traffic) = &request.traffic {
        move_traffic(node, &mut stored, shares(traffic)?)?;
    } else if request.stopped == Some(false) {
        // It starts at once, also with a minimum of 0 replicas or after failures.
        let (service, state) = (&mut stored.service, &stored.state);
        (service.traffic, service.shadow) = (service.target(state), service.current_shadow(state));
        service.generation = unix_ms().max(service.generation + 1);
    }
    if before.service.stopped && !stored.service.stopped {
        origin::check(node, &stored, stored.service.traffic.keys().copied().chain(stored.service.shadow))?;
    }
    effects::note(&before, &stored)?;
    save(node, &stored, None).await?;
    drop(editing);
    respond(&shared, stored, token).await
}

pub(crate) async fn update(
    shared: RouterState,
    caller: Caller,
    Path(name): Path<String>,
    ValidJson(request): ValidJson<UpdateServiceRequest>,
) -> ApiResult<ServiceDetails> {
    let node = &shared.api.node;
    check_range("the percentage of a canary", request.canary_percent.map(u32::from), 1..=100)?;
    if request.shadow && request.canary_percent.is_some() {
        return Err(ErrorBody::bad_input("a revision cannot be both a canary and a shadow", "choose one").into());
    }
    node.replication().catch_up().await?;
    let before = own(node, &caller, &name).await?;
    let stored = add_revision(node, Some(&caller), &before, request).await?;
    respond(&shared, stored, String::new()).await
}

/// `caller` is `None` when an alias has moved.
pub(crate) async fn add_revision(
    node: &NodeHandle,
    caller: Option<&Caller>,
    before: &StoredService,
    mut request: UpdateServiceRequest,
) -> Result<StoredService, ApiError> {
    let based_on = request.revision.based_on;
    let base = if caller.is_some() { base_revision(before, based_on)? } else { before.revisions.values().next_back() };
    let mut old: RevisionRequest = base.and_then(|revision| from_text(&revision.request)).unwrap_or_default();
    LabelForm::Loaded.apply_to_revision(node, &before.service.project, &mut old)?;
    // Later revisions build on this one, so whoever cannot act for the user of the service takes it over.
    let user = match caller {
        Some(caller) => submission::work::user_for(caller, &before.service.user).await?,
        None => before.service.user.clone(),
    };
    let mut kept = base.map(|base| proto::version::inputs(&base.spec)).unwrap_or_default();
    let others = match request.keep_other_models {
        true => other_models(node, before, base.zip(Some(&old)), &request.revision.models).await?,
        false => Vec::new(),
    };
    kept.retain(|input| !names_again(&request, input.kind) || others.iter().any(|(_, it)| *it == input.manifest));
    request.revision.models.extend(others.into_iter().map(|(reference, _)| reference));
    let revision = inherit(old, request.revision, &request.options)?;
    let draft = RevisionDraft::new(node, caller, (&user, &before.service.project), revision, base, &kept).await?;
    let unused = before.revisions.keys().next_back().map_or(1, |&last| u64::from(last) + 1);
    let counter = format!("revision {}", before.service.id);
    let number = if preview::is_asked() { unused } else { node.next_number(&counter, unused).await? };
    let number = u32::try_from(number).unwrap_or(u32::MAX);

    let _editing = turns::take(node, SERVICES.name()).await?;
    let mut stored = find(node, &before.name).await?;
    if stored.service.id != before.service.id {
        return Err(conflict(format!("service {} was removed meanwhile", before.name), "try again"));
    }
    base_revision(&stored, based_on)?;
    let unchanged = stored.clone();
    stored.service.user = user;
    stored.revisions.insert(number, draft.finish(&stored.name, &stored.service, number)?);
    rights::check_submission(node, &stored.revisions[&number].spec).await?;
    if let Some(caller) = caller {
        submission::check_secrets(node, caller, &stored.revisions[&number].spec).await?;
    }
    let target = stored.service.target(&stored.state);
    let percent = request.canary_percent.unwrap_or(100);
    let rest = main_revision(&target).filter(|_| percent < 100).map(|main| (main, 100 - percent));
    let traffic = if request.shadow { target } else { rest.into_iter().chain([(number, percent)]).collect() };
    set_traffic(node, &mut stored, traffic, request.shadow.then_some(number))?;
    if caller.is_some() {
        effects::note(&unchanged, &stored)?;
    }
    save(node, &stored, Some(number)).await?;
    Ok(stored)
}

/// The references and the contents of the models of `base` whose names are not among the `new` ones.
async fn other_models(
    node: &NodeHandle,
    stored: &StoredService,
    base: Option<(&Revision, &RevisionRequest)>,
    new: &[String],
) -> Result<Vec<(String, ContentId)>, ApiError> {
    let new = resolve_models(node, new, (&stored.service.user, &stored.service.project), &[]).await?;
    let old = base.into_iter().flat_map(|(revision, request)| revision.models.iter().zip(&request.models));
    let others = old.filter(|(model, _)| new.iter().all(|it| bare_name(&it.input.name) != model.name));
    Ok(others.map(|(model, reference)| (reference.clone(), model.manifest)).collect())
}

/// Whether an update replaces the models or the datasets of its service.
fn names_again(request: &UpdateServiceRequest, kind: AssetKind) -> bool {
    let RevisionRequest { models, job, .. } = &request.revision;
    (kind == AssetKind::Model && !models.is_empty())
        || job.iter().flat_map(|job| &job.inputs).any(|input| AssetKind::from(input.kind) == kind)
        || request.options.iter().any(|word| word.starts_with(&format!("--{kind}=")))
}

/// The revision from which an update starts: the newest that gets requests. Fails if the update names one that was replaced meanwhile.
fn base_revision(stored: &StoredService, based_on: Option<RevisionId>) -> Result<Option<&Revision>, ApiError> {
    let Some(RevisionId { number, created_unix_ms }) = based_on else {
        let target = stored.service.target(&stored.state);
        let newest = target.into_keys().chain(stored.service.shadow).max();
        return Ok(newest.and_then(|number| stored.revisions.get(&number)).or(stored.revisions.values().next_back()));
    };
    let base = stored.revisions.get(&number).filter(|revision| revision.created_unix_ms == created_unix_ms);
    if base.is_some() && stored.service.runs_only(&stored.state, number) {
        return Ok(base);
    }
    let name = &stored.name;
    let message = format!("service {name} has changed since revision {number}, so it is not updated");
    Err(conflict(message, &format!("retrain it again, or deploy this result with: fnode service update {name}")))
}

pub(crate) async fn rollback(
    shared: RouterState,
    caller: Caller,
    Path(name): Path<String>,
    OptionalJson(request): OptionalJson<RollbackRequest>,
) -> ApiResult<ServiceDetails> {
    let node = &shared.api.node;
    let editing = turns::take(node, SERVICES.name()).await?;
    let mut stored = own(node, &caller, &name).await?;
    let Some(revision) = request.revision.or(stored.service.previous) else {
        return Err(conflict(format!("service {name} has no earlier revision that worked"), "name a revision"));
    };
    let (before, serving) = (stored.clone(), stored.service.target(&stored.state));
    if request.revision.is_none() && serving.keys().all(|&number| number < revision) {
        return Err(conflict(
            format!("service {name} was rolled back from revision {revision} already"),
            "name a revision",
        ));
    }
    move_traffic(node, &mut stored, Shares::from([(revision, 100)]))?;
    effects::note(&before, &stored)?;
    save(node, &stored, None).await?;
    drop(editing);
    respond(&shared, stored, String::new()).await
}

pub(crate) async fn remove(shared: RouterState, caller: Caller, Path(name): Path<String>) -> ApiResult<Done> {
    let node = &shared.api.node;
    let editing = turns::take(node, SERVICES.name()).await?;
    let stored = own(node, &caller, &name).await?;
    preview::effect(effects::stopping(&stored));
    preview::effect(format!("it loses its {} for good", preview::counted(stored.revisions.len(), "revision")));
    preview::end()?;
    let mut events = vec![SERVICES.delete(&name), STATES.delete(&name), WAKES.delete(&name)];
    events.extend(REVISIONS.of(&name).clear(node)?);
    events.extend(pin_changes(node, &format!("service/{name}/"), &name, [])?);
    events.extend(stored.state.replicas.iter().map(|replica| Event::StopRequested { job: JobId::only(replica.job) }));
    node.write_all(events).await?;
    drop(editing);
    let mut routes = shared.serving.directory().changed();
    let _ = tokio::time::timeout(ROUTED_MAX, routes.wait_for(|all| !all.contains_key(&name))).await;
    Ok(Json(Done { action: "remove".to_owned(), done: format!("service {name} was removed"), ..Done::default() }))
}

/// A service that the caller may change.
pub(crate) async fn own(node: &NodeHandle, caller: &Caller, name: &str) -> Result<StoredService, ApiError> {
    node.membership().check_member()?;
    let stored = find(node, name).await?;
    let Service { user, project, .. } = &stored.service;
    rights::require(project, Level::Write)?;
    if rights::require_owner("", user, project).is_err() {
        let message = format!("service {name} belongs to {user}, not to {}", acting_user::user(caller, "").await?);
        return Err(ErrorBody::new(ErrorCode::Forbidden, message, "ask that user, or an admin").into());
    }
    Ok(stored)
}

/// Shares the traffic among revisions that exist already.
fn move_traffic(node: &NodeHandle, stored: &mut StoredService, traffic: Shares) -> Result<(), ApiError> {
    let current = stored.service.target(&stored.state);
    origin::check(node, stored, traffic.keys().copied().filter(|number| !current.contains_key(number)))?;
    set_traffic(node, stored, traffic, None)
}

fn set_traffic(
    node: &NodeHandle,
    stored: &mut StoredService,
    traffic: Shares,
    shadow: Option<u32>,
) -> Result<(), ApiError> {
    if let Some(unknown) = traffic.keys().find(|number| !stored.revisions.contains_key(number)) {
        let hint = format!("see fnode service show {}", stored.name);
        return Err(ErrorBody::not_found(format!("service {} has no revision {unknown}", stored.name), hint).into());
    }
    stored.service.set_traffic(&stored.state, traffic, shadow, unix_ms());
    if let Some(previous) = stored.service.previous.filter(|_| stored.service.stopped)
        && origin::check(node, stored, [previous]).is_err()
    {
        stored.service.previous = None;
    }
    Ok(())
}

/// Writes the service and its revision `added`. Removes old revisions, and pins the files of those that are in use.
pub(crate) async fn save(node: &NodeHandle, stored: &StoredService, added: Option<u32>) -> Result<(), ApiError> {
    let StoredService { name, service, revisions, state, .. } = stored;
    let mut pins = Vec::new();
    for (_, revision) in revisions.iter().filter(|(number, _)| service.uses(state, **number)) {
        let inputs = proto::version::inputs(&revision.spec).into_iter().map(|input| input.manifest);
        pins.extend(revision.spec.bundle.map(|bundle| bundle.manifest).into_iter().chain(inputs));
    }
    let mut events = pin_changes(node, &format!("service/{name}/"), name, pins)?;
    let collection = REVISIONS.of(name);
    let added = added.and_then(|number| revisions.get_key_value(&number));
    events.extend(added.map(|(number, revision)| collection.put(revision_document(service.id, *number), revision)));
    events.push(SERVICES.put(name, service));
    events.extend(describe::rivals(node, stored)?.iter().map(|(document, _)| collection.delete(document)));
    let old = revisions.keys().rev().skip(REVISIONS_MAX).filter(|number| !service.uses(state, **number));
    events.extend(old.map(|number| collection.delete(revision_document(service.id, *number))));
    Ok(node.write_all(events).await?)
}

/// Responds when the gateway of this node follows the new settings.
async fn respond(shared: &RouterState, stored: StoredService, token: String) -> ApiResult<ServiceDetails> {
    let wanted = (stored.service.id, stored.service.stopped, stored.service.token_hash);
    let mut routes = shared.serving.directory().changed();
    let routed =
        routes.wait_for(|all| all.get(&stored.name).is_some_and(|one| (one.id, one.stopped, one.token_hash) == wanted));
    let _ = tokio::time::timeout(ROUTED_MAX, routed).await;
    Ok(Json(ServiceDetails { token, ..describe::details(shared, &stored).await? }))
}

pub(crate) fn conflict(message: String, hint: &str) -> ApiError {
    ErrorBody::new(ErrorCode::Conflict, message, hint).into()
}
