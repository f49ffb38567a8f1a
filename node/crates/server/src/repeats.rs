//! Makes sure that a request does nothing twice when a job or the web UI sends it again, because the response was
//! lost. Nothing is remembered about requests: what a request creates carries the request's id, so both are
//! stored or lost together. A request that cannot be recognized in this way is refused when it is repeated.

use api::Done;
use api::error::{ErrorBody, ErrorCode};
use api::http::{REPEATED_HEADER, REQUEST_HEADER};
use axum::Json;
use axum::http::{HeaderMap, Method, StatusCode};
use axum::response::{IntoResponse as _, Response};
use daemon::{NodeError, NodeHandle};
use proto::GroupId;

use crate::error::ApiError;

/// The ends of the `POST` routes that may run again.
const REPEATABLE_POSTS: [&str; 28] = [
    // They change nothing.
    "/search",
    "/results",
    "/curves",
    "/sweep-previews",
    "/forecasts",
    "/check",
    // The second time leaves the same state as the first.
    "/bundles",
    "/blobs",
    "/shells",
    "/imports",
    "/copies",
    "/uses",
    "/hub-turns",
    "/hub-copies",
    "/images",
    "/stop",
    "/pause",
    "/keep",
    "/reports",
    // Their handlers recognize what an earlier try has done.
    "/jobs",
    "/rerun",
    "/parts",
    "/sweeps",
    "/extend",
    "/pipelines",
    "/versions",
    "/journals/{name}",
    // Its handler does nothing the second time.
    "/alerts",
];

/// What a client has said about its request.
#[derive(Clone, Copy, Default)]
pub(crate) struct RequestMarks {
    id: Option<GroupId>,
    is_repeated: bool,
}

tokio::task_local! {
    static REQUEST: RequestMarks;
}

impl RequestMarks {
    pub(crate) fn of(headers: &HeaderMap) -> Self {
        let id = headers.get(REQUEST_HEADER).and_then(|id| id.to_str().ok()?.parse().ok());
        Self { id, is_repeated: headers.contains_key(REPEATED_HEADER) }
    }

    /// Runs the `handler` of this request. A repeated removal succeeds if the object is gone.
    pub(crate) async fn run(
        self,
        node: &NodeHandle,
        method: Method,
        handler: impl Future<Output = Response>,
    ) -> Response {
        let response = REQUEST.scope(self, handler).await;
        // The parts of a node that shuts down fail with all kinds of errors. The next daemon may not have them.
        let has_failed = response.status().is_client_error() || response.status().is_server_error();
        if self.id.is_some() && has_failed && matches!(node.view().await, Err(NodeError::Closing)) {
            return ApiError::from(NodeError::Closing).into_response();
        }
        if self.is_repeated && method == Method::DELETE && response.status() == StatusCode::NOT_FOUND {
            let done = Done { action: "remove".to_owned(), done: "it is removed".to_owned(), ..Done::default() };
            return Json(done).into_response();
        }
        response
    }
}

/// The id for what the current request creates.
pub(crate) fn request_id() -> Option<GroupId> {
    REQUEST.try_with(|request| request.id).ok().flatten()
}

pub(crate) fn is_repeated() -> bool {
    REQUEST.try_with(|request| request.is_repeated).unwrap_or(false)
}

/// Refuses a repeated request that could do something twice. `action` is the method with the path of its route, and
/// `target` has the parameters of that path.
pub(crate) fn check(action: &str, target: &str) -> Result<(), ApiError> {
    if !is_repeated() || is_repeatable(action, target) { Ok(()) } else { Err(unknown_outcome()) }
}

fn is_repeatable(action: &str, target: &str) -> bool {
    match action.split_once(' ') {
        Some(("POST", route)) => REPEATABLE_POSTS.iter().any(|end| route.ends_with(end)),
        // After the removal of `digits@latest`, that reference means the version before.
        Some(("DELETE", _)) => !target.ends_with("@latest"),
        _ => true,
    }
}

pub(crate) fn unknown_outcome() -> ApiError {
    let message = "the answer to this request was lost, and it may have taken effect";
    ErrorBody::new(ErrorCode::Conflict, message, "check that before you repeat it").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_requests_that_do_nothing_twice_run_again() {
        for (action, target, expected) in [
            ("GET /jobs/{id}", "train", true),
            ("PATCH /jobs/{id}/marks", "train", true),
            ("POST /models/{reference}/versions", "digits", true),
            ("DELETE /models/{reference}", "digits@v2", true),
            ("DELETE /models/{reference}", "digits@latest", false),
            ("POST /schedules/{name}/run", "nightly", false),
            ("POST /services/{name}/rollback", "digits", false),
        ] {
            assert_eq!(is_repeatable(action, target), expected, "{action} {target}");
        }
    }
}
