//! The access rights of every route, in one table. The owner of the node may use all routes. The table says which of
//! them jobs and other users of the machine may use. A job has the rights of the user who submitted it. A route that
//! is missing in the table is for the owner only, and a test fails until it is listed.
//!
//! `responder.rs` checks the rights before each request. The route of a request is found with the same kind of router
//! that calls the handlers, so both always agree.

use axum::Router;
use axum::body::Body;
use axum::extract::RawPathParams;
use axum::http::{Request, StatusCode, Uri};
use axum::response::Response;
use axum::routing::{MethodFilter, on};
use hyper::service::Service as _;
use hyper_util::service::TowerToHyperService;
use proto::JobId;

use super::error::ApiError;
use super::guard::Caller;
use super::handlers::{job_id, job_records};
use super::routes::{Route, described_routes};
use api::error::{ErrorBody, ErrorCode};
use daemon::NodeHandle;

/// The callers that may use a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Right {
    /// Everybody with access to the node, also people who may only read.
    Reader,
    /// All users with access to the node, and all jobs.
    AnyUser,
    /// The user who submitted the job `{id}` in the path, and the jobs of that user.
    JobUser,
    /// Only the owner of the node.
    Owner,
}

/// Method, path and required right of every route.
#[rustfmt::skip]
const RIGHTS: &[(&str, &str, Right)] = {
    use Right::{AnyUser, JobUser, Owner, Reader};
    &[
        ("GET", "/api/fnode/v1/openapi.json", Reader),
        ("GET", "/api/fnode/v1/node", Reader),
        ("GET", "/api/fnode/v1/status", Reader),
        ("GET", "/api/fnode/v1/events", Reader),
        ("GET", "/api/fnode/v1/metrics", Reader),
        ("GET", "/api/fnode/v1/nodes", Reader),
        ("GET", "/api/fnode/v1/nodes/{node}", Reader),
        // The node and the cluster.
        ("GET", "/api/fnode/v1/doctor", Owner),
        ("GET", "/api/fnode/v1/storage", Owner),
        ("POST", "/api/fnode/v1/invite", Owner),
        ("GET", "/api/fnode/v1/settings", Owner),
        ("POST", "/api/fnode/v1/limits", Owner),
        ("POST", "/api/fnode/v1/pause", Owner),
        ("POST", "/api/fnode/v1/resume", Owner),
        ("POST", "/api/fnode/v1/shutdown", Owner),
        ("POST", "/api/fnode/v1/gc", Owner),
        ("DELETE", "/api/fnode/v1/nodes/{node}", Owner),
        ("PUT", "/api/fnode/v1/nodes/{node}/drained", Owner),
        ("PATCH", "/api/fnode/v1/nodes/{node}/labels", Owner),
        ("GET", "/api/fnode/v1/secrets", Owner),
        ("PUT", "/api/fnode/v1/secrets/{name}", Owner),
        ("DELETE", "/api/fnode/v1/secrets/{name}", Owner),
        // Jobs and their files.
        ("POST", "/api/fnode/v1/bundles", AnyUser),
        ("GET", "/api/fnode/v1/blobs/{id}", Reader),
        ("PUT", "/api/fnode/v1/blobs/{id}", AnyUser),
        ("POST", "/api/fnode/v1/blobs/{id}/check", AnyUser),
        ("GET", "/api/fnode/v1/jobs", Reader),
        ("POST", "/api/fnode/v1/jobs", AnyUser),
        ("GET", "/api/fnode/v1/jobs/{id}", Reader),
        ("GET", "/api/fnode/v1/jobs/{id}/members", Reader),
        ("GET", "/api/fnode/v1/jobs/{id}/explanation", Reader),
        ("GET", "/api/fnode/v1/jobs/{id}/wait", Reader),
        ("POST", "/api/fnode/v1/jobs/{id}/rerun", AnyUser),
        ("GET", "/api/fnode/v1/jobs/{id}/outputs", Reader),
        ("GET", "/api/fnode/v1/jobs/{id}/outputs/fetch", Reader),
        ("GET", "/api/fnode/v1/jobs/{id}/bundle", Reader),
        ("GET", "/api/fnode/v1/jobs/{id}/diff", Reader),
        ("GET", "/api/fnode/v1/jobs/{id}/log", Reader),
        ("GET", "/api/fnode/v1/jobs/{id}/series", Reader),
        ("GET", "/api/fnode/v1/jobs/{id}/series/{key}", Reader),
        ("GET", "/api/fnode/v1/jobs/{id}/series/{key}/events", Reader),
        ("GET", "/api/fnode/v1/jobs/{id}/artifacts", Reader),
        ("GET", "/api/fnode/v1/jobs/{id}/artifacts/{file}", Reader),
        ("DELETE", "/api/fnode/v1/jobs/{id}", JobUser),
        ("POST", "/api/fnode/v1/jobs/{id}/stop", JobUser),
        ("POST", "/api/fnode/v1/jobs/{id}/parts", JobUser),
        ("PATCH", "/api/fnode/v1/jobs/{id}/marks", JobUser),
        // This route follows a process by its id and writes into the data directory.
        ("POST", "/api/fnode/v1/runs", Owner),
        ("GET", "/api/fnode/v1/projects", Reader),
        ("GET", "/api/fnode/v1/projects/{name}", Reader),
        ("PUT", "/api/fnode/v1/projects/{name}", Owner),
        ("GET", "/api/fnode/v1/projects/{name}/notes", Reader),
        ("POST", "/api/fnode/v1/projects/{name}/notes", AnyUser),
        // The web page.
        ("GET", "/api/fnode/v1/overview", Reader),
        ("POST", "/api/fnode/v1/search", Reader),
        ("POST", "/api/fnode/v1/curves", Reader),
        ("GET", "/api/fnode/v1/jobs/{id}/log/search", Reader),
        ("GET", "/api/fnode/v1/jobs/{id}/files", Reader),
        ("GET", "/api/fnode/v1/jobs/{id}/files/{file}", Reader),
        ("GET", "/api/fnode/v1/jobs/{id}/bundle/{file}", Reader),
        ("POST", "/api/fnode/v1/jobs/{id}/tool", JobUser),
        ("POST", "/api/fnode/v1/tensorboards", AnyUser),
        ("GET", "/api/fnode/v1/views", Reader),
        ("PUT", "/api/fnode/v1/views/{name}", AnyUser),
        ("DELETE", "/api/fnode/v1/views/{name}", AnyUser),
        ("GET", "/api/fnode/v1/webhooks", Owner),
        ("PUT", "/api/fnode/v1/webhooks/{name}", Owner),
        ("DELETE", "/api/fnode/v1/webhooks/{name}", Owner),
        ("POST", "/api/fnode/v1/webhooks/{name}/test", Owner),
        ("POST", "/api/fnode/v1/page/links", AnyUser),
        ("POST", "/api/fnode/v1/page/login", Reader),
        ("GET", "/api/fnode/v1/page/session", Reader),
        ("DELETE", "/api/fnode/v1/page/session", Reader),
        ("DELETE", "/api/fnode/v1/page/sessions", Owner),
        // Cached results are shared. A user must not remove those of others.
        ("GET", "/api/fnode/v1/cache/stats", Reader),
        ("GET", "/api/fnode/v1/cache/values", Reader),
        ("GET", "/api/fnode/v1/cache/values/{key}", Reader),
        ("GET", "/api/fnode/v1/cache/values/{key}/why", Reader),
        ("POST", "/api/fnode/v1/cache/check", Owner),
        ("POST", "/api/fnode/v1/cache/gc", Owner),
        ("DELETE", "/api/fnode/v1/cache/values/{key}", Owner),
        ("POST", "/api/fnode/v1/cache/values/{key}/keep", Owner),
        ("POST", "/api/fnode/v1/cache/purge", Owner),
        // The id of a sweep is that of a job.
        ("GET", "/api/fnode/v1/sweeps", Reader),
        ("POST", "/api/fnode/v1/sweeps", AnyUser),
        ("POST", "/api/fnode/v1/sweep-previews", AnyUser),
        ("GET", "/api/fnode/v1/sweeps/{id}", Reader),
        ("GET", "/api/fnode/v1/sweeps/{id}/trials", Reader),
        ("POST", "/api/fnode/v1/sweeps/{id}/pause", JobUser),
        ("POST", "/api/fnode/v1/sweeps/{id}/resume", JobUser),
        ("POST", "/api/fnode/v1/sweeps/{id}/stop", JobUser),
        ("POST", "/api/fnode/v1/sweeps/{id}/extend", JobUser),
        ("POST", "/api/fnode/v1/jobs/{id}/reports", JobUser),
        ("GET", "/api/fnode/v1/journals", Reader),
        ("GET", "/api/fnode/v1/journals/{name}", Reader),
        ("POST", "/api/fnode/v1/journals/{name}", AnyUser),
        // The handler checks who created the journal.
        ("DELETE", "/api/fnode/v1/journals/{name}", AnyUser),
        // Datasets and models. The handlers that change one check whose it is.
        ("GET", "/api/fnode/v1/datasets", Reader),
        ("GET", "/api/fnode/v1/datasets/{reference}", Reader),
        ("PATCH", "/api/fnode/v1/datasets/{reference}", AnyUser),
        ("DELETE", "/api/fnode/v1/datasets/{reference}", AnyUser),
        ("POST", "/api/fnode/v1/datasets/{reference}/versions", AnyUser),
        ("POST", "/api/fnode/v1/datasets/{reference}/imports", Owner),
        ("POST", "/api/fnode/v1/datasets/{reference}/copies", AnyUser),
        ("POST", "/api/fnode/v1/datasets/{reference}/uses", AnyUser),
        ("GET", "/api/fnode/v1/datasets/{reference}/files", Reader),
        ("GET", "/api/fnode/v1/datasets/{reference}/files/{file}", Reader),
        ("GET", "/api/fnode/v1/models", Reader),
        ("GET", "/api/fnode/v1/models/{reference}", Reader),
        ("PATCH", "/api/fnode/v1/models/{reference}", AnyUser),
        ("DELETE", "/api/fnode/v1/models/{reference}", AnyUser),
        ("POST", "/api/fnode/v1/models/{reference}/versions", AnyUser),
        ("POST", "/api/fnode/v1/models/{reference}/imports", Owner),
        ("POST", "/api/fnode/v1/models/{reference}/copies", AnyUser),
        ("POST", "/api/fnode/v1/models/{reference}/uses", AnyUser),
        ("GET", "/api/fnode/v1/models/{reference}/files", Reader),
        ("GET", "/api/fnode/v1/models/{reference}/files/{file}", Reader),
        ("GET", "/api/fnode/v1/jobs/{id}/lineage", Reader),
        // The handlers that change a service check whose it is.
        ("GET", "/api/fnode/v1/services", Reader),
        ("POST", "/api/fnode/v1/services", AnyUser),
        ("GET", "/api/fnode/v1/services/{name}", Reader),
        ("GET", "/api/fnode/v1/services/{name}/history", Reader),
        ("POST", "/api/fnode/v1/services/{name}/calls", AnyUser),
        ("PATCH", "/api/fnode/v1/services/{name}", AnyUser),
        ("DELETE", "/api/fnode/v1/services/{name}", AnyUser),
        ("POST", "/api/fnode/v1/services/{name}/revisions", AnyUser),
        ("POST", "/api/fnode/v1/services/{name}/rollback", AnyUser),
        // The Atlas tracker.
        ("GET", "/api/v2beta/projects", Reader),
        ("GET", "/api/v2beta/projects/{project}/job_listing", Reader),
        ("GET", "/api/v2beta/projects/{project}/job_listing/{job}/{order}", Reader),
        ("GET", "/api/v2beta/projects/{project}/job_listing/{job}/logs", Reader),
        ("GET", "/api/v2beta/projects/{project}/description", Reader),
        ("GET", "/api/v2beta/projects/{project}/note_listing", Reader),
        ("GET", "/api/v2beta/projects/{project}/overview_metrics", Reader),
        ("POST", "/api/v2beta/projects/{project}/note_listing", AnyUser),
        ("PUT", "/api/v2beta/projects/{project}/description", Owner),
        ("DELETE", "/api/v2beta/projects/{project}/job_listing/{job}", Owner),
        ("POST", "/api/v2beta/projects/{project}/job_listing/{job}/tags", Owner),
        ("DELETE", "/api/v2beta/projects/{project}/job_listing/{job}/tags/{key}", Owner),
    ]
};

/// Checks whether a caller may use a route. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Access {
    node: NodeHandle,
    routes: Router,
}

/// The route of a request.
#[derive(Clone, Debug)]
struct Found {
    right: Right,
    /// Path of the route, with parameters in braces.
    path: String,
    /// Value of `{id}` in the request.
    id: String,
}

impl Access {
    pub(crate) fn new(node: NodeHandle) -> Self {
        Self { node, routes: finder() }
    }

    /// Returns an error if `caller` may not make this request. If the right depends on a job, the path is changed to
    /// contain the full id of that job. A name or a prefix could mean another job when the handler resolves it.
    pub(crate) async fn check<B>(&self, caller: &Caller, request: &mut Request<B>) -> Result<(), ApiError> {
        let (name, owner_only): (_, fn() -> ApiError) = match caller {
            Caller::User { name } => (name, owner_only),
            Caller::Job(job) => (&job.user, not_for_jobs),
            Caller::Reader { name } => (name, read_only),
            // The guard lets the others through only where no right is needed.
            _ => return Ok(()),
        };
        let found = match find(&self.routes, request).await {
            Ok(found) => found,
            // The router of the handlers returns a better error for these cases.
            Err(StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED) => return Ok(()),
            Err(_) => return Err(owner_only()),
        };
        match found.right {
            Right::Reader => Ok(()),
            _ if matches!(caller, Caller::Reader { .. }) => Err(read_only()),
            Right::AnyUser => Ok(()),
            Right::Owner => Err(owner_only()),
            Right::JobUser => {
                let id = job_id(&self.node, &found.id).await?;
                let (group, _) = job_records(&self.node, id).await?;
                let user = group.submitted.map(|submitted| submitted.spec.user.clone()).unwrap_or_default();
                if user != *name {
                    let who = if matches!(caller, Caller::Job(_)) { "this is a job of" } else { "you are" };
                    let message = format!("job {id} belongs to {user}, and {who} {name}");
                    let hint = "ask that user, or the owner of this node";
                    return Err(ErrorBody::new(ErrorCode::Forbidden, message, hint).into());
                }
                *request.uri_mut() = with_id(request.uri(), &found.path, id).ok_or_else(owner_only)?;
                Ok(())
            }
        }
    }
}

fn owner_only() -> ApiError {
    ApiError(ErrorBody::new(ErrorCode::Forbidden, "only the owner of this node may do that", "ask the owner, or root"))
}

fn read_only() -> ApiError {
    let hint = "open the page again with fnode page, or ask the owner for an invitation with --may submit";
    ApiError(ErrorBody::new(ErrorCode::Forbidden, "you may only read", hint))
}

fn not_for_jobs() -> ApiError {
    let hint = "use a terminal; docs/access.md lists what jobs may do";
    ApiError(ErrorBody::new(ErrorCode::Forbidden, "a job may not do that", hint))
}

fn right(method: &str, path: &str) -> Right {
    let known = RIGHTS.iter().find(|(of_method, of_path, _)| (*of_method, *of_path) == (method, path));
    known.map_or(Right::Owner, |(_, _, right)| *right)
}

/// A router that does not call handlers, but returns the route that it found.
fn finder() -> Router {
    let mut routes = Router::new();
    for Route { method, prefix, path, .. } in described_routes() {
        let path = format!("{prefix}{path}");
        let found = Found { right: right(method.as_str(), &path), path: path.clone(), id: String::new() };
        let handler = move |params: RawPathParams| async move {
            let id = params.iter().find(|(name, _)| *name == "id").map(|(_, value)| value.to_owned());
            let mut response = Response::new(Body::empty());
            response.extensions_mut().insert(Found { id: id.unwrap_or_default(), ..found });
            response
        };
        let filter = MethodFilter::try_from(method).expect("the table contains only standard methods");
        routes = routes.route(&path, on(filter, handler));
    }
    routes
}

/// Finds the route of a request. If there is none, returns the status code of the router.
async fn find<B>(routes: &Router, request: &Request<B>) -> Result<Found, StatusCode> {
    let mut probe = Request::new(Body::empty());
    probe.method_mut().clone_from(request.method());
    probe.uri_mut().clone_from(request.uri());
    let Ok(response) = TowerToHyperService::new(routes.clone()).call(probe).await;
    response.extensions().get::<Found>().cloned().ok_or(response.status())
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
    use std::collections::BTreeSet;

    use proto::{GroupId, Member};

    use super::*;

    #[test]
    fn every_route_is_in_the_table_of_rights() {
        let routes = described_routes();
        let known: BTreeSet<(String, String)> =
            routes.iter().map(|route| (route.method.to_string(), format!("{}{}", route.prefix, route.path))).collect();
        let listed: BTreeSet<(String, String)> =
            RIGHTS.iter().map(|(method, path, _)| ((*method).to_owned(), (*path).to_owned())).collect();
        let missing: Vec<_> = known.difference(&listed).collect();
        assert!(missing.is_empty(), "add these routes to RIGHTS: {missing:?}");
        let stale: Vec<_> = listed.difference(&known).collect();
        assert!(stale.is_empty(), "these routes do not exist: {stale:?}");
        assert_eq!(listed.len(), RIGHTS.len(), "a route is listed twice");
        let lacks_id = RIGHTS.iter().find(|(_, path, right)| *right == Right::JobUser && !path.contains("{id}"));
        assert_eq!(lacks_id, None, "JobUser needs a job id in the path");
        assert_eq!(right("GET", "/api/fnode/v1/new"), Right::Owner);
    }

    #[tokio::test]
    async fn the_route_of_a_request_is_found() {
        let routes = finder();
        let find = async |method: &str, uri: &str| {
            let request = Request::builder().method(method).uri(uri).body(()).unwrap();
            find(&routes, &request).await.map(|found| (found.right, found.id))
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
