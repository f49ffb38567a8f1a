//! The routes about container images, and the resolution of an image's name at a submission.

use std::time::Duration;

use api::Done;
use api::error::{ErrorBody, ErrorCode};
use api::image::{AddImageRequest, AddImageResponse, ImageInfo, Images, RemoveImageQuery, parse_name};
use api::submit::{SubmitRequest, check_project};
use axum::Json;
use daemon::jobs::containers::NewImage;
use daemon::versions::Polled;
use daemon::{NodeError, NodeHandle};
use proto::GroupSpec;
use proto::history::event::Event;
use proto::image::{ENGINE_LABEL, IMAGES, Image, Reference, StoredImage, WrittenImage};
use proto::model::job::EnvironmentRule;

use crate::auth::acting_user;
use crate::auth::blocking::blocking;
use crate::auth::guard::Caller;
use crate::auth::rights;
use crate::auth::rights::Level;
use crate::error::{ApiError, ApiResult, Path, ValidJson, ValidQuery};
use crate::lookup::{self, view};
use crate::scope::own_project;

/// Maximum time until a request to add an image gets a response.
const ADD_WAIT: Duration = Duration::from_secs(2);
/// Maximum time for which a submission waits for its image. Clients wait a little longer.
const SUBMIT_WAIT: Duration = Duration::from_secs(25);

async fn stored(node: &NodeHandle) -> Result<Vec<StoredImage>, ApiError> {
    let jobs = node.jobs().clone();
    blocking(move || jobs.images()).await
}

async fn readable(node: &NodeHandle) -> Result<Vec<StoredImage>, ApiError> {
    let visible = rights::visible();
    Ok(stored(node).await?.into_iter().filter(|image| visible.allows(&image.project)).collect())
}

fn parse(text: &str, own: &str, readable: &[StoredImage]) -> Result<WrittenImage, ErrorBody> {
    parse_name(text)?;
    WrittenImage::parse(text, own, readable).map_err(|error| ErrorBody::bad_input(error.to_string(), ""))
}

fn unknown(text: &str) -> ApiError {
    ErrorBody::not_found(format!("the cluster has no image {text}"), "see fnode image list").into()
}

fn is_current(image: &StoredImage, project: &str, all: &[StoredImage]) -> bool {
    Reference { name: image.name.clone(), id: None }.find_in(project, all).is_none_or(|current| current == image)
}

fn info(image: &StoredImage, all: &[StoredImage]) -> ImageInfo {
    ImageInfo {
        name: image.name.clone(),
        id: image.id().to_owned(),
        project: image.project.clone(),
        is_current: is_current(image, &image.project, all),
        architecture: image.architecture.clone(),
        layers: image.layers,
        bytes: image.bytes,
        user: image.user.clone(),
        added_unix_ms: image.added_unix_ms,
    }
}

pub(crate) async fn list(node: NodeHandle) -> ApiResult<Images> {
    let engine = node.jobs().engine().await;
    let (all, (view, names)) = (readable(&node).await?, view(&node).await?);
    let mut images: Vec<ImageInfo> = all.iter().map(|image| info(image, &all)).collect();
    images
        .sort_by(|a, b| (&a.name, &a.project).cmp(&(&b.name, &b.project)).then(b.added_unix_ms.cmp(&a.added_unix_ms)));
    // The label of an engine that was just found may not be in the view yet.
    let with_engine = view.nodes.iter().filter(|&(&node, seen)| {
        if node == view.me { engine.is_ok() } else { seen.connected && seen.capacity.labels.contains_key(ENGINE_LABEL) }
    });
    let mut nodes_with_engine: Vec<String> = with_engine.map(|(&node, _)| names.name(node)).collect();
    nodes_with_engine.sort();
    let engine = match engine {
        Ok(engine) => format!("{}{}", engine.kind.name(), if engine.is_rootless { " (rootless)" } else { "" }),
        Err(why) => format!("none: {why}"),
    };
    Ok(Json(Images { images, nodes_with_engine, engine }))
}

/// The version that a job of `user` in `project` gets. `None` if the node of the job must pull the image.
async fn find_or_add(
    node: &NodeHandle,
    text: &str,
    project: &str,
    user: &str,
    wait: Duration,
) -> Result<Polled<Option<StoredImage>>, ApiError> {
    let all = readable(node).await?;
    let written = parse(text, project, &all)?;
    let stored = written.to_read(project, &all).cloned();
    if written.project.is_some() || written.reference.id.is_some() {
        return Ok(Polled::Done(Some(stored.ok_or_else(|| unknown(text))?)));
    }
    let elsewhere = written.elsewhere(project, &all);
    if node.jobs().engine().await.is_err() {
        let Some(refusal) = elsewhere else { return Ok(Polled::Done(stored)) };
        let hint = format!("{}, or {} for the image of the registry", refusal.hint(), written.reference.qualified());
        return Err(ErrorBody::not_found(refusal.to_string(), hint).into());
    }
    let new = NewImage {
        reference: written.reference,
        archive: None,
        stored,
        project: project.to_owned(),
        user: user.to_owned(),
        is_users_engine: rights::current().is_some_and(|rights| rights.actor.node_account.as_deref() == Some(user)),
    };
    match (node.jobs().add_image(new, wait).await, elsewhere) {
        (Err(NodeError::Invalid(why)), Some(refusal)) => {
            Err(ErrorBody::not_found(why, format!("for the image of another project, {}", refusal.hint())).into())
        }
        (added, _) => Ok(found(added?)),
    }
}

fn found(added: Polled<StoredImage>) -> Polled<Option<StoredImage>> {
    match added {
        Polled::Done(image) => Polled::Done(Some(image)),
        Polled::Running(progress) => Polled::Running(progress),
    }
}

/// The project and the name under which `fnode image add` stores. A file comes from no registry, so the beginning of
/// its name can also be a project that has no such image yet.
fn destination(
    node: &NodeHandle,
    request: &AddImageRequest,
    own: &str,
    readable: &[StoredImage],
) -> Result<(String, Reference), ApiError> {
    let written = parse(&request.name, own, readable)?;
    if let Some((project, name)) = request.name.split_once('/')
        && written.project.is_none()
        && !request.archive.is_empty()
        && written.reference.find_in(own, readable).is_none()
        && rights::visible().allows(project)
        && lookup::check_project(node, project).is_ok()
    {
        return Ok((project.to_owned(), parse_name(name)?));
    }
    Ok((written.to_write(own)?, written.reference))
}

/// Stores the image of an archive or of the engine as the current version.
async fn store(
    node: &NodeHandle,
    request: &AddImageRequest,
    own: &str,
    user: String,
) -> Result<Polled<Option<StoredImage>>, ApiError> {
    let all = readable(node).await?;
    let (project, reference) = destination(node, request, own, &all)?;
    check_project(&project)?;
    rights::require(&project, Level::Write)?;
    let mut archive = None;
    if !request.archive.is_empty() {
        archive = request.archive.parse().ok().filter(|&id| node.blobs().has(id).is_some());
        if archive.is_none() {
            return Err(
                ErrorBody::bad_input("this node does not have the archive", "send it with PUT /blobs/{id}").into()
            );
        }
        // The engine's images are those of the machine's owner, but a file can contain anything.
        if let Some(current) = reference.find_in(&project, &all) {
            rights::require_owner(&format!("image {}", current.name), &current.user, &current.project)?;
        }
    }
    let new = NewImage { reference, archive, stored: None, project, user, is_users_engine: false };
    Ok(found(node.jobs().add_image(new, ADD_WAIT).await?))
}

pub(crate) async fn add(
    node: NodeHandle,
    caller: Caller,
    ValidJson(request): ValidJson<AddImageRequest>,
) -> ApiResult<AddImageResponse> {
    let node = &node;
    node.membership().check_member()?;
    let own = if request.project.is_empty() { own_project() } else { request.project.clone() };
    let user = acting_user::of_request(&caller).await?;
    let added = if parse_name(&request.name)?.id.is_some() {
        find_or_add(node, &request.name, &own, &user, ADD_WAIT).await?
    } else if request.for_job && request.archive.is_empty() {
        check_project(&own)?;
        rights::require(&own, Level::Write)?;
        find_or_add(node, &request.name, &own, &user, ADD_WAIT).await?
    } else {
        store(node, &request, &own, user).await?
    };
    let running = |bytes_done| Ok(Json(AddImageResponse { bytes_done, ..AddImageResponse::default() }));
    let image = match added {
        Polled::Running(progress) => return running(progress.bytes_done),
        Polled::Done(image) => image,
    };
    let mut response = AddImageResponse { done: true, ..AddImageResponse::default() };
    let Some(image) = image else { return Ok(Json(response)) };
    response.image = Some(info(&image, &stored(node).await?));
    // A job does not wait for the second copy, which the nodes make by themselves.
    if let Some(manifest) = Image::from(&image).manifest().filter(|_| !request.for_job) {
        match node.versions().copy(IMAGES.name(), manifest).await? {
            Polled::Running(progress) => (response.done, response.bytes_done) = (false, progress.bytes_done),
            Polled::Done(None) => {}
            Polled::Done(Some(holder)) => response.copied_to = view(node).await?.1.name(holder),
        }
    }
    Ok(Json(response))
}

pub(crate) async fn remove(
    node: NodeHandle,
    Path(name): Path<String>,
    ValidQuery(query): ValidQuery<RemoveImageQuery>,
) -> ApiResult<Done> {
    let node = &node;
    let (own, all) = (own_project(), readable(node).await?);
    let written = parse(&name, &own, &all)?;
    let project = written.to_change(&own, &all)?;
    let is_meant = |image: &&StoredImage| {
        written.reference.matches(image) && image.is_in(&project) && !(query.old && is_current(image, &project, &all))
    };
    let unfinished = node.jobs().unfinished().await?;
    let running = unfinished.running.iter().map(|(job, spec)| (job.group, spec));
    let users = running.chain(unfinished.waiting.iter().map(|(group, spec, _)| (*group, spec)));
    let users: Vec<_> = users.filter_map(|(group, spec)| Some((group, proto::image::of(spec)?.reference()))).collect();
    let mut events = Vec::new();
    let mut refusals = Vec::new();
    for image in all.iter().filter(is_meant) {
        let reference = image.reference();
        let has_twin = all.iter().any(|other| other.manifest == image.manifest && !is_meant(&other));
        if let Err(ApiError(refusal)) =
            rights::require_owner(&format!("image {reference}"), &image.user, &image.project)
        {
            refusals.push(refusal);
        } else if let Some((job, _)) = users.iter().find(|(_, used)| *used == reference && !has_twin) {
            let message = format!("job {job} uses image {reference}");
            refusals.push(ErrorBody::new(ErrorCode::Conflict, message, "stop it, or wait for its end"));
        } else {
            events.push(IMAGES.delete(image.key()));
        }
    }
    let count = events.len();
    let done =
        format!("removed {count} version{} of image {}", if count == 1 { "" } else { "s" }, written.reference.name);
    node.write_all(events).await?;
    if let Some(first) = refusals.first() {
        let reasons: Vec<&str> = refusals.iter().map(|refusal| refusal.message.as_str()).collect();
        let before = if count == 0 { String::new() } else { format!("{done}, but ") };
        return Err(ErrorBody::new(first.code, before + &reasons.join(", and "), first.hint.clone()).into());
    }
    Ok(Json(Done { action: "remove".to_owned(), done, ..Done::default() }))
}

/// Those of earlier releases stay if it is open, because other projects find them on the shelf. Blocks.
pub(crate) fn removal_of_project(node: &NodeHandle, project: &str) -> Result<Vec<Event>, NodeError> {
    let is_closed = node.policy()?.closed.contains(project);
    let mut images = node.jobs().images()?;
    images.retain(|image| image.project == project && (image.is_only_of_project || is_closed));
    Ok(images.iter().map(|image| IMAGES.delete(image.key())).collect())
}

/// Fails if the image of a job is stored only in projects that the caller cannot read.
pub(crate) async fn check_readable(node: &NodeHandle, spec: &GroupSpec) -> Result<(), ApiError> {
    let Some(used) = proto::image::of(spec).map(|image| image.reference()) else { return Ok(()) };
    let mut versions = stored(node).await?;
    versions.retain(|image| image.reference() == used);
    let visible = rights::visible();
    if versions.iter().any(|image| visible.allows(&image.project)) {
        return Ok(());
    }
    versions.iter().try_for_each(|image| rights::require(&image.project, Level::Read))
}

/// Gives `spec` the image of the request, if it has one. All attempts then run the same content.
pub(crate) async fn add_requested(
    node: &NodeHandle,
    spec: &mut GroupSpec,
    request: &SubmitRequest,
) -> Result<(), ApiError> {
    let Some(text) = &request.image else { return Ok(()) };
    let name = parse_name(text)?.name;
    let image = match find_or_add(node, text, &spec.project, &spec.user, SUBMIT_WAIT).await? {
        Polled::Done(Some(stored)) => Image::from(&stored),
        Polled::Done(None) => Image { name, ..Image::default() },
        Polled::Running(_) => {
            let hint = format!("repeat the request, or wait with: fnode image add {name}");
            return Err(ErrorBody::new(ErrorCode::Conflict, format!("image {name} is still being stored"), hint).into());
        }
    };
    set(spec, &Image { no_entrypoint: request.no_entrypoint, ..image });
    Ok(())
}

/// An image brings its own packages. Requirements are installed in addition only if the job names them, or is lenient.
pub fn set(spec: &mut GroupSpec, image: &Image) {
    proto::image::set(spec, image);
    spec.requirement.python.clear();
    let is_named = matches!(SubmitRequest::of_spec(spec).packages(), api::submit::Packages::File(_));
    let is_added = |wanted: &proto::model::job::EnvironmentSpec| is_named || wanted.rule == EnvironmentRule::Lenient;
    spec.environment.take_if(|wanted| !is_added(wanted) || !wanted.path.ends_with(".txt"));
}
