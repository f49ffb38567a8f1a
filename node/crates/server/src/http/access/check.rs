//! Checks a request against the right and the area of its route, before its handler runs. The route of a request is found with
//! the same kind of router that calls the handlers, so both always agree.

use std::sync::Arc;
use std::time::Duration;

use api::error::{ErrorBody, ErrorCode};
use api::job::names::NameQuery;
use axum::Router;
use axum::body::Body;
use axum::extract::RawPathParams;
use axum::http::{Request, StatusCode, Uri};
use axum::response::Response;
use axum::routing::{MethodFilter, on};
use daemon::{NodeHandle, unix_ms};
use hyper::service::Service as _;
use hyper_util::service::TowerToHyperService;
use proto::JobId;
use proto::names::WorkKind;
use proto::people::AccessError;

use super::{Area, area};
use crate::API_PREFIX;
use crate::auth::guard::Caller;
use crate::auth::rights;
use crate::auth::rights::{Level, Rights};
use crate::error::ApiError;
use crate::lookup::{self, job_id, job_records};
use crate::route::{Right, Route};

/// Routes that only carry data for another request, or that a program calls all the time. The audit records them
/// only if they are refused.
const QUIET: [&str; 13] = [
    "/hub-turns",
    "/forecasts",
    "/bundles",
    "/blobs",
    "/blobs/{id}",
    "/check",
    "/reports",
    "/calls",
    "/copies",
    "/sweep-previews",
    "/plans",
    "/preparations",
    "/track",
];

/// Checks whether a caller may use a route. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Access {
    node: NodeHandle,
    routes: Router,
}

/// The route of a request.
#[derive(Clone, Debug)]
pub(crate) struct Found {
    method: String,
    right: Right,
    pub(crate) has_preview: bool,
    /// What the route does, for people.
    pub(crate) summary: &'static str,
    area: Area,
    /// Path of the route, with parameters in braces.
    path: String,
    /// The values of the parameters, in their order.
    values: Vec<String>,
}

impl Found {
    pub(crate) fn action(&self) -> String {
        format!("{} {}", self.method, self.path.strip_prefix(API_PREFIX).unwrap_or(&self.path))
    }

    pub(crate) fn target(&self) -> String {
        self.values.join(" ")
    }

    /// Whether the audit records such requests.
    pub(crate) fn is_change(&self) -> bool {
        let is_quiet = QUIET.iter().any(|end| self.path.ends_with(end))
            || (self.method == "POST" && self.path.ends_with("/journals/{name}"));
        self.method != "GET" && self.right != Right::Reader && !is_quiet
    }

    /// The level that the caller needs in the project of the object.
    fn level(&self) -> Level {
        if self.method == "GET" || matches!(self.right, Right::Reader | Right::Visitor) {
            Level::Read
        } else {
            Level::Write
        }
    }
}

impl Access {
    pub(crate) fn new(node: NodeHandle, table: Vec<Route>) -> Self {
        Self { node, routes: finder(table) }
    }

    /// `None` if there is no such route. The router of the handlers returns a better error then.
    pub(crate) async fn find(&self, method: &axum::http::Method, uri: &Uri) -> Result<Option<Found>, ApiError> {
        match find(&self.routes, method, uri).await {
            Ok(found) => Ok(Some(found)),
            Err(StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED) => Ok(None),
            Err(_) => {
                Err(ErrorBody::bad_input("the path is not UTF-8 text", "write names as percent-encoded UTF-8").into())
            }
        }
    }

    /// Returns an error if the caller may not make this request. If the right depends on the user of a job, the path
    /// is changed to contain the full id of that job. A name or a prefix could mean another job when the handler
    /// resolves it. Must run with the rights of the caller.
    pub(crate) async fn check(
        &self,
        caller: &Caller,
        rights: &Rights,
        found: &Found,
        uri: &mut Uri,
    ) -> Result<(), ApiError> {
        check_route(caller, rights, found.right)?;
        let found = &self.pin(found.clone(), uri).await?;
        let acts_for_all = rights.policy.acts_for_all(&rights.actor);
        if found.right == Right::JobUser && !acts_for_all {
            let id = self.check_job_user(caller, rights, found.values.first().map_or("", String::as_str)).await?;
            *uri = with_id(uri, &found.path, id).ok_or_else(|| forbidden(caller))?;
            return Ok(());
        }
        self.check_project(rights, found).await?;
        match (found.area, found.right, found.values.as_slice()) {
            (Area::Project, Right::ProjectAdmin, [project, ..]) => {
                let is_open_to_owner = rights.actor.node_account.is_some() && !rights.policy.closed.contains(project);
                if is_open_to_owner { Ok(()) } else { rights::require(project, Level::Admin) }
            }
            // Atlas names a job after its project.
            (Area::Project, Right::Owner, [_, job, ..]) if !acts_for_all => {
                self.check_job_user(caller, rights, job).await.map(drop)
            }
            _ => Ok(()),
        }
    }

    /// Resolves the name of the work that a request changes, so that an ambiguous one reaches no handler.
    async fn pin(&self, mut found: Found, uri: &mut Uri) -> Result<Found, ApiError> {
        let (kind, name) = match (found.area, found.right, found.level(), found.values.as_mut_slice()) {
            (Area::Work(WorkKind::Job), Right::AnyUser, ..) => return Ok(found),
            (Area::Work(kind), _, Level::Write, [name, ..]) if name.parse::<JobId>().is_err() => (kind, name),
            (Area::Project, Right::Owner, Level::Write, [_, job, ..]) => (WorkKind::Job, job),
            _ => return Ok(found),
        };
        match lookup::resolve(&self.node, name, &NameQuery { kind: Some(kind), run: false, change: true }).await {
            Ok(work) => {
                if let Some(pinned) = with_id(uri, &found.path, work.id) {
                    (*uri, *name) = (pinned, work.id.to_string());
                }
            }
            // The handler explains this.
            Err(error) if error.0.code == ErrorCode::NotFound && !found.path.contains("{id}") => {}
            Err(error) => return Err(error),
        }
        Ok(found)
    }

    async fn check_job_user(&self, caller: &Caller, rights: &Rights, text: &str) -> Result<JobId, ApiError> {
        let id = job_id(&self.node, text).await?;
        let submitted = job_records(&self.node, id).await?.0.submitted;
        let (user, project) = submitted.as_ref().map_or(("", ""), |it| (&it.spec.user, &it.spec.project));
        rights::require(project, Level::Write)?;
        if rights::require_owner("", user, project).is_err() {
            let who = if matches!(caller, Caller::Job(_)) { "this is a job of" } else { "you are" };
            let message = format!("job {id} belongs to {user}, and {who} {}", rights.actor.user);
            return Err(ErrorBody::new(ErrorCode::Forbidden, message, "ask that user, or an admin").into());
        }
        Ok(id)
    }

    /// Checks the level in the project of the object that the path names.
    async fn check_project(&self, rights: &Rights, found: &Found) -> Result<(), ApiError> {
        let needs_no_check = match found.level() {
            Level::Read => rights.policy.reads_all(&rights.actor),
            _ => !rights.policy.is_set_up(),
        };
        // A bare name may be read on the shelf, but is written in the caller's project. Its handler checks that.
        let is_checked_later = matches!(found.area, Area::Asset(_)) && found.level() == Level::Write;
        let Some(name) = found.values.first().filter(|_| !needs_no_check && !is_checked_later) else { return Ok(()) };
        match self.project_of(found.area, name).await {
            Ok(Some(project)) => rights::require(&project, found.level()),
            Ok(None) => Ok(()),
            // The handler explains these. It may also find an object that has just arrived, and checks it then.
            Err(error) if matches!(error.0.code, ErrorCode::NotFound | ErrorCode::Ambiguous | ErrorCode::BadInput) => {
                Ok(())
            }
            Err(error) => Err(error),
        }
    }

    async fn project_of(&self, area: Area, name: &str) -> Result<Option<String>, ApiError> {
        let node = &self.node;
        Ok(match area {
            Area::Shared => None,
            Area::Project => Some(name.to_owned()),
            Area::Work(kind) => Some(lookup::find(node, name, kind).await?.project),
            Area::Asset(kind) => crate::versions::project_of(node, kind, name)?,
        })
    }

    /// Completes when the caller has lost the right to the stream that it has opened.
    pub(crate) async fn lost(self, mut rights: Arc<Rights>, found: Option<Found>) {
        let mut changes = self.node.policy_changes();
        while let Ok(now) = rights.renewed(&self.node).map(Arc::new) {
            if !Arc::ptr_eq(&now.policy, &rights.policy) {
                // The old rights still find the object by its name.
                let project = match found.as_ref().and_then(|found| Some((found.area, found.values.first()?))) {
                    Some((area, name)) => rights::with_rights(rights, self.project_of(area, name)).await.ok().flatten(),
                    None => None,
                };
                let is_closed = project.is_some_and(|project| !now.has(&project, Level::Read));
                if is_closed || now.policy.check_enabled(&now.actor.user).is_err() {
                    return;
                }
            }
            rights = now;
            let left_ms = rights.token().map_or(u64::MAX, |token| token.expires_unix_ms.saturating_sub(unix_ms()));
            if let Ok(Err(_)) = tokio::time::timeout(Duration::from_millis(left_ms), changes.changed()).await {
                return;
            }
        }
    }
}

/// The part of the check that does not depend on an object.
fn check_route(caller: &Caller, rights: &Rights, right: Right) -> Result<(), ApiError> {
    let (policy, actor) = (&rights.policy, &rights.actor);
    // A disabled owner must still be able to stop the node.
    let is_owner = actor.node_account.is_some();
    if !is_owner {
        policy.check_enabled(&actor.user)?;
    }
    match right {
        Right::Reader => Ok(()),
        _ if matches!(caller, Caller::Reader { .. }) => Err(forbidden(caller)),
        Right::Visitor => Ok(()),
        Right::Admin => Ok(policy.check_admin(actor)?),
        Right::Owner if !is_owner => Err(forbidden(caller)),
        Right::ProjectAdmin if !is_owner && !policy.is_set_up() && !rights.is_admin() => Err(forbidden(caller)),
        _ if actor.scope < Level::Write => Err(AccessError::Scope { has: actor.scope, needs: Level::Write }.into()),
        _ => Ok(()),
    }
}

fn forbidden(caller: &Caller) -> ApiError {
    let (message, hint) = match caller {
        Caller::Job(_) => ("a job may not do that", "use a terminal; docs/operate/access.md lists what jobs may do"),
        Caller::Reader { .. } => (
            "you may only read",
            "open the web UI again with fnode page, or ask the owner for an invitation with --may submit",
        ),
        _ => ("only the owner of this node may do that", "ask the owner, or root"),
    };
    ApiError(ErrorBody::new(ErrorCode::Forbidden, message, hint))
}

/// A router that does not call handlers, but returns the route that it found.
fn finder(table: Vec<Route>) -> Router {
    let mut routes = Router::new();
    for Route { method, prefix, path: below, right, has_preview, summary, .. } in table {
        let path = format!("{prefix}{below}");
        let area = area(below).unwrap_or(Area::Shared);
        let found = Found {
            method: method.to_string(),
            right,
            has_preview,
            summary,
            area,
            path: path.clone(),
            values: Vec::new(),
        };
        let handler = move |params: RawPathParams| async move {
            let values = params.iter().map(|(_, value)| value.to_owned()).collect();
            let mut response = Response::new(Body::empty());
            response.extensions_mut().insert(Found { values, ..found });
            response
        };
        let filter = MethodFilter::try_from(method).expect("the table contains only standard methods");
        routes = routes.route(&path, on(filter, handler));
    }
    routes
}

/// Finds the route of a request. If there is none, returns the status code of the router.
async fn find(routes: &Router, method: &axum::http::Method, uri: &Uri) -> Result<Found, StatusCode> {
    let mut probe = Request::new(Body::empty());
    probe.method_mut().clone_from(method);
    probe.uri_mut().clone_from(uri);
    let Ok(mut response) = TowerToHyperService::new(routes.clone()).call(probe).await;
    response.extensions_mut().remove::<Found>().ok_or(response.status())
}

/// Replaces the parameter `{id}` of the route `path` in `uri` by `id`.
fn with_id(uri: &Uri, path: &str, id: JobId) -> Option<Uri> {
    let place = path.split('/').position(|part| part == "{id}")?;
    // The id of a member of an array contains a slash.
    let id = id.to_string().replace('/', "%2F");
    let mut parts: Vec<&str> = uri.path().split('/').collect();
    *parts.get_mut(place)? = &id;
    let path = parts.join("/");
    uri.query().map_or_else(|| path.clone(), |query| format!("{path}?{query}")).parse().ok()
}

#[cfg(test)]
mod tests {
    use proto::{GroupId, Member};

    use super::*;

    #[tokio::test]
    async fn the_route_of_a_request_is_found() {
        let routes = finder(crate::routes::described_routes());
        let find = async |method: &str, uri: &str| {
            let found = find(&routes, &method.parse().unwrap(), &uri.parse().unwrap()).await;
            found.map(|found| (found.right, found.target()))
        };
        let stop = find("POST", "/api/fnode/v1/jobs/train%2F7/stop?x=1").await;
        assert_eq!(stop, Ok((Right::JobUser, "train/7".to_owned())));
        assert_eq!(find("POST", "/api/fnode/v1/shutdown").await, Ok((Right::Owner, String::new())));
        assert_eq!(find("HEAD", "/api/fnode/v1/doctor").await, Ok((Right::Owner, String::new())));
        assert_eq!(find("DELETE", "/api/fnode/v1/shutdown").await, Err(StatusCode::METHOD_NOT_ALLOWED));
        assert_eq!(find("POST", "/api/fnode/v1//shutdown").await, Err(StatusCode::NOT_FOUND));
    }

    #[test]
    fn the_path_receives_the_full_id_of_the_checked_job() {
        let id = JobId { group: GroupId::v7(1_700_000_000_000, [3; 10]), member: Member::Index(7) };
        let uri = Uri::from_static("/api/fnode/v1/jobs/train/marks?x=1");
        let changed = with_id(&uri, "/api/fnode/v1/jobs/{id}/marks", id).unwrap();
        assert_eq!(changed.to_string(), format!("/api/fnode/v1/jobs/{}%2F7/marks?x=1", id.group));
    }
}
