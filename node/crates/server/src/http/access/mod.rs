//! Who may use a route. Each route has its right in `routes.rs`, and a job has the rights of the user who submitted it.
//! [`area`] says how the project of the object in a path is found. In a closed project, reading needs the level `read`,
//! and all else `write`.
//!
//! `responder.rs` calls `check.rs` before each request. Handlers of lists filter them with `rights::visible`, and
//! handlers that create or change something call `rights::require` or `rights::require_owner`.

mod check;

use proto::names::WorkKind;
use proto::version::AssetKind;

pub(crate) use check::{Access, Found};

/// What the first parameter of a path names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Area {
    Project,
    Work(WorkKind),
    Asset(AssetKind),
    /// Something that belongs to no project.
    Shared,
}

/// The area of a path without its prefix.
fn area(path: &str) -> Option<Area> {
    Some(match path.split('/').nth(1)? {
        "projects" => Area::Project,
        "jobs" => Area::Work(WorkKind::Job),
        "sweeps" => Area::Work(WorkKind::Sweep),
        "datasets" => Area::Asset(AssetKind::Dataset),
        "models" => Area::Asset(AssetKind::Model),
        "services" => Area::Work(WorkKind::Service),
        "schedules" => Area::Work(WorkKind::Schedule),
        "pipelines" => Area::Work(WorkKind::Pipeline),
        "workspaces" => Area::Work(WorkKind::Workspace),
        // The hash of a blob is its secret. The other handlers check the project of each entry.
        "blobs" | "blob-reads" | "cache" | "experiments" | "images" | "origins" | "storage" => Area::Shared,
        "nodes" | "secrets" | "views" | "webhooks" | "journals" | "users" | "tokens" => Area::Shared,
        "bookings" | "environments" | "names" | "pools" => Area::Shared,
        _ if !path.contains('{') => Area::Shared,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::route::Right;
    use crate::routes::described_routes;

    #[test]
    fn every_route_has_an_area() {
        for route in described_routes() {
            assert!(area(route.path).is_some(), "say in `area` how the project of {} is found", route.path);
        }
        assert_eq!(area("/new/{name}"), None);
    }

    #[test]
    fn only_these_routes_take_more_than_get_from_a_reader() {
        let routes = described_routes();
        let for_readers = routes.iter().filter(|route| matches!(route.right, Right::Reader | Right::Visitor));
        let paths: Vec<&str> = for_readers.filter(|route| route.method != "GET").map(|route| route.path).collect();
        // None of them starts a job.
        let expected = [
            "/blob-reads",
            "/search",
            "/curves",
            "/page/links",
            "/page/login",
            "/page/session",
            "/datasets/{reference}/copies",
            "/datasets/{reference}/uses",
            "/models/{reference}/copies",
            "/models/{reference}/uses",
            "/origins",
            "/results",
            "/retractions/preview",
            "/jobs/{id}/merges",
        ];
        assert_eq!(paths, expected);
    }

    #[test]
    fn a_route_for_the_user_of_a_job_has_its_id() {
        for route in described_routes().iter().filter(|route| route.right == Right::JobUser) {
            assert!(route.path.contains("{id}"), "{}", route.path);
        }
    }
}
