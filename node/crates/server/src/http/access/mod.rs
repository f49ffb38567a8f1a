//! The access rights of every route, in two tables. [`RIGHTS`] says which callers may use a route. A job has the rights
//! of the user who submitted it. A route that is missing there is for the owner of the node only. [`area`] says how the
//! project of the object in a path is found. In a closed project, reading needs the level `read`, and all else `write`.
//! Tests fail until a new route is in both tables.
//!
//! `responder.rs` calls `access/check.rs` before each request. Handlers of lists filter them with `people::visible`, and
//! handlers that create something call `people::require`.

mod check;

use proto::version::AssetKind;

pub(crate) use check::{Access, Found};

/// The callers that may use a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Right {
    /// Everybody with access to the node, also people who may only read.
    Reader,
    /// Like `AnyUser`, but the level `read` is enough.
    Visitor,
    /// All users with access to the node, and all jobs.
    AnyUser,
    /// The user who submitted the job `{id}` in the path, the jobs of that user, and admins.
    JobUser,
    /// The admins of the project in the path. For an open project, also the owner of the node.
    ProjectAdmin,
    /// The admins of the cluster.
    Admin,
    /// Only the owner of the node.
    Owner,
}

/// What the first parameter of a path names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Area {
    Project,
    Job,
    Asset(AssetKind),
    Service,
    Schedule,
    Pipeline,
    Workspace,
    /// Something that belongs to no project.
    Shared,
}

/// The area of a path without its prefix.
fn area(path: &str) -> Option<Area> {
    Some(match path.split('/').nth(1)? {
        "projects" => Area::Project,
        "jobs" | "sweeps" => Area::Job,
        "datasets" => Area::Asset(AssetKind::Dataset),
        "models" => Area::Asset(AssetKind::Model),
        "services" => Area::Service,
        "schedules" => Area::Schedule,
        "pipelines" => Area::Pipeline,
        "workspaces" => Area::Workspace,
        // The hash of a blob is its secret. The handlers of the cache and of images check the project of each entry.
        "blobs" | "cache" | "images" => Area::Shared,
        "nodes" | "secrets" | "views" | "webhooks" | "journals" | "users" | "tokens" => Area::Shared,
        "environments" => Area::Shared,
        _ if !path.contains('{') => Area::Shared,
        _ => return None,
    })
}

/// Method, path and required right of every route.
#[rustfmt::skip]
const RIGHTS: &[(&str, &str, Right)] = {
    use Right::{Admin, AnyUser, JobUser, Owner, ProjectAdmin, Reader, Visitor};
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
        ("GET", "/api/fnode/v1/environments", Reader),
        ("GET", "/api/fnode/v1/environments/{environment}", Reader),
        ("POST", "/api/fnode/v1/environments/gc", Owner),
        ("DELETE", "/api/fnode/v1/nodes/{node}", Owner),
        ("PUT", "/api/fnode/v1/nodes/{node}/drained", Owner),
        ("PATCH", "/api/fnode/v1/nodes/{node}/labels", Owner),
        ("GET", "/api/fnode/v1/secrets", Owner),
        ("PUT", "/api/fnode/v1/secrets/{name}", Owner),
        ("DELETE", "/api/fnode/v1/secrets/{name}", Owner),
        // Jobs and their files.
        ("POST", "/api/fnode/v1/bundles", AnyUser),
        ("GET", "/api/fnode/v1/images", Reader),
        ("POST", "/api/fnode/v1/images", AnyUser),
        ("DELETE", "/api/fnode/v1/images/{name}", AnyUser),
        ("POST", "/api/fnode/v1/blobs", AnyUser),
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
        ("PUT", "/api/fnode/v1/projects/{name}", ProjectAdmin),
        ("GET", "/api/fnode/v1/projects/{name}/notes", Reader),
        ("POST", "/api/fnode/v1/projects/{name}/notes", AnyUser),
        // People. The handlers check who may close a project, and whose tokens and entries the caller sees.
        ("GET", "/api/fnode/v1/whoami", Reader),
        ("GET", "/api/fnode/v1/users", Reader),
        ("POST", "/api/fnode/v1/users", Admin),
        ("GET", "/api/fnode/v1/users/{name}", Reader),
        ("PATCH", "/api/fnode/v1/users/{name}", Admin),
        ("DELETE", "/api/fnode/v1/users/{name}", Admin),
        ("POST", "/api/fnode/v1/recovery", Owner),
        ("GET", "/api/fnode/v1/projects/{name}/members", Reader),
        ("DELETE", "/api/fnode/v1/projects/{name}/members", ProjectAdmin),
        ("PUT", "/api/fnode/v1/projects/{name}/members/{user}", AnyUser),
        ("DELETE", "/api/fnode/v1/projects/{name}/members/{user}", ProjectAdmin),
        ("PUT", "/api/fnode/v1/projects/{name}/quota", Admin),
        ("GET", "/api/fnode/v1/tokens", Visitor),
        ("POST", "/api/fnode/v1/tokens", AnyUser),
        ("DELETE", "/api/fnode/v1/tokens/{id}", AnyUser),
        ("GET", "/api/fnode/v1/audit", Visitor),
        // The web page.
        ("GET", "/api/fnode/v1/overview", Reader),
        ("POST", "/api/fnode/v1/search", Reader),
        ("POST", "/api/fnode/v1/curves", Reader),
        ("GET", "/api/fnode/v1/jobs/{id}/log/search", Reader),
        ("GET", "/api/fnode/v1/jobs/{id}/files", Reader),
        ("GET", "/api/fnode/v1/jobs/{id}/files/{file}", Reader),
        ("GET", "/api/fnode/v1/jobs/{id}/directory", Reader),
        ("GET", "/api/fnode/v1/jobs/{id}/directory/{file}", Reader),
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
        ("POST", "/api/fnode/v1/page/links", Visitor),
        ("POST", "/api/fnode/v1/page/login", Reader),
        ("GET", "/api/fnode/v1/page/session", Reader),
        ("DELETE", "/api/fnode/v1/page/session", Reader),
        ("DELETE", "/api/fnode/v1/page/sessions", Owner),
        // Cached results are shared. A user must not remove those of others.
        ("GET", "/api/fnode/v1/cache/stats", Reader),
        ("GET", "/api/fnode/v1/cache/entries", Reader),
        ("GET", "/api/fnode/v1/cache/entries/{key}", Reader),
        ("GET", "/api/fnode/v1/cache/entries/{key}/why", Reader),
        ("POST", "/api/fnode/v1/cache/check", Owner),
        ("POST", "/api/fnode/v1/cache/gc", Owner),
        ("DELETE", "/api/fnode/v1/cache/entries/{key}", Owner),
        ("POST", "/api/fnode/v1/cache/entries/{key}/keep", Owner),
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
        ("GET", "/api/fnode/v1/pipelines", Reader),
        ("POST", "/api/fnode/v1/pipelines", AnyUser),
        ("GET", "/api/fnode/v1/pipelines/{id}", Reader),
        ("DELETE", "/api/fnode/v1/pipelines/{id}", AnyUser),
        ("POST", "/api/fnode/v1/pipelines/{id}/stop", AnyUser),
        ("POST", "/api/fnode/v1/pipelines/{id}/retry", AnyUser),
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
        ("POST", "/api/fnode/v1/datasets/{reference}/copies", Visitor),
        ("POST", "/api/fnode/v1/datasets/{reference}/uses", Visitor),
        ("GET", "/api/fnode/v1/datasets/{reference}/files", Reader),
        ("GET", "/api/fnode/v1/datasets/{reference}/files/{file}", Reader),
        ("GET", "/api/fnode/v1/models", Reader),
        ("GET", "/api/fnode/v1/models/{reference}", Reader),
        ("PATCH", "/api/fnode/v1/models/{reference}", AnyUser),
        ("DELETE", "/api/fnode/v1/models/{reference}", AnyUser),
        ("POST", "/api/fnode/v1/models/{reference}/versions", AnyUser),
        ("POST", "/api/fnode/v1/models/{reference}/imports", Owner),
        ("POST", "/api/fnode/v1/models/{reference}/copies", Visitor),
        ("POST", "/api/fnode/v1/models/{reference}/uses", Visitor),
        ("GET", "/api/fnode/v1/models/{reference}/files", Reader),
        ("GET", "/api/fnode/v1/models/{reference}/files/{file}", Reader),
        ("GET", "/api/fnode/v1/jobs/{id}/lineage", Reader),
        // The handlers that change a service check whose it is.
        ("GET", "/api/fnode/v1/schedules", Reader),
        ("POST", "/api/fnode/v1/schedules", AnyUser),
        ("GET", "/api/fnode/v1/schedules/{name}", Reader),
        ("PATCH", "/api/fnode/v1/schedules/{name}", AnyUser),
        ("DELETE", "/api/fnode/v1/schedules/{name}", AnyUser),
        ("POST", "/api/fnode/v1/schedules/{name}/run", AnyUser),
        ("GET", "/api/fnode/v1/schedule-preview", Reader),
        ("GET", "/api/fnode/v1/services", Reader),
        ("POST", "/api/fnode/v1/services", AnyUser),
        ("GET", "/api/fnode/v1/services/{name}", Reader),
        ("GET", "/api/fnode/v1/services/{name}/history", Reader),
        ("POST", "/api/fnode/v1/services/{name}/calls", Visitor),
        ("PATCH", "/api/fnode/v1/services/{name}", AnyUser),
        ("DELETE", "/api/fnode/v1/services/{name}", AnyUser),
        ("POST", "/api/fnode/v1/services/{name}/revisions", AnyUser),
        ("POST", "/api/fnode/v1/services/{name}/rollback", AnyUser),
        // The handlers check whose workspace it is.
        ("GET", "/api/fnode/v1/workspaces", Reader),
        ("POST", "/api/fnode/v1/workspaces", AnyUser),
        ("GET", "/api/fnode/v1/workspaces/{name}", Reader),
        ("DELETE", "/api/fnode/v1/workspaces/{name}", AnyUser),
        ("POST", "/api/fnode/v1/workspaces/{name}/stop", AnyUser),
        ("POST", "/api/fnode/v1/workspaces/{name}/saves", AnyUser),
        ("POST", "/api/fnode/v1/workspaces/{name}/keep", AnyUser),
        ("POST", "/api/fnode/v1/workspaces/{name}/move", AnyUser),
        ("POST", "/api/fnode/v1/workspaces/{name}/links", AnyUser),
        ("GET", "/api/fnode/v1/workspaces/{name}/files", AnyUser),
        // The Atlas tracker.
        ("GET", "/api/v2beta/projects", Reader),
        ("GET", "/api/v2beta/projects/{project}/job_listing", Reader),
        ("GET", "/api/v2beta/projects/{project}/job_listing/{job}/{order}", Reader),
        ("GET", "/api/v2beta/projects/{project}/job_listing/{job}/logs", Reader),
        ("GET", "/api/v2beta/projects/{project}/description", Reader),
        ("GET", "/api/v2beta/projects/{project}/note_listing", Reader),
        ("GET", "/api/v2beta/projects/{project}/overview_metrics", Reader),
        ("POST", "/api/v2beta/projects/{project}/note_listing", AnyUser),
        ("PUT", "/api/v2beta/projects/{project}/description", ProjectAdmin),
        ("DELETE", "/api/v2beta/projects/{project}/job_listing/{job}", Owner),
        ("POST", "/api/v2beta/projects/{project}/job_listing/{job}/tags", Owner),
        ("DELETE", "/api/v2beta/projects/{project}/job_listing/{job}/tags/{key}", Owner),
    ]
};

fn right(method: &str, path: &str) -> Right {
    let known = RIGHTS.iter().find(|(of_method, of_path, _)| (*of_method, *of_path) == (method, path));
    known.map_or(Right::Owner, |(_, _, right)| *right)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::routes::described_routes;

    #[test]
    fn every_route_has_an_area() {
        for route in described_routes() {
            assert!(area(route.path).is_some(), "say in `area` how the project of {} is found", route.path);
        }
        assert_eq!(area("/new/{name}"), None);
    }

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
}
