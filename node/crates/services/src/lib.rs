//! The routes and controllers of services. Start with `routes.rs`. `control.rs` changes services, `effects.rs` previews that, `revision.rs` decides
//! what their replicas run, `describe.rs` and `history.rs` show them, and `follow.rs` updates them when an alias moves.
//! `controller/` starts and stops replicas. `origin.rs` stops the services that come from a removed node.
//!
//! The gateway that forwards requests to replicas is the crate `serving`.

mod control;
mod controller;
mod describe;
mod effects;
mod entrypoints;
mod feature;
mod follow;
mod history;
mod language;
mod origin;
mod package;
mod request;
mod revision;
mod routes;
mod written;

use std::time::Instant;

use api::error::ErrorBody;
use api::replica::{CONTROL_PREFIX, REVISION_HEADER};
use api::service::{CallRequest, CallResponse, ServiceDetails, ServiceQuery, Services};
use axum::Json;
use axum::body::Body;
use axum::http::{Method, Request, header};
use axum::response::{IntoResponse as _, Response};
use daemon::NodeHandle;
use futures::StreamExt as _;
use serving::StoredService;

use server::auth::blocking::blocking;
use server::auth::guard::Caller;
use server::auth::rights;
use server::auth::rights::Level;
use server::error::{ApiError, ApiResult, Path, ValidJson, ValidQuery};
use server::lookup::view;
use server::state::RouterState;

pub use crate::feature::{Feature, start_controllers};

/// A call returns at most this much of a response, and of a stream what arrives within this time.
const CALL_BODY_MAX: usize = 1 << 20;
const CALL_BODY_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(30);

pub(crate) async fn find(node: &NodeHandle, name: &str) -> Result<StoredService, ApiError> {
    let (node, wanted) = (node.clone(), name.to_owned());
    let found = blocking(move || StoredService::read(&node, &wanted)).await?;
    let found =
        found.ok_or_else(|| ErrorBody::not_found(format!("there is no service {name:?}"), "see fnode service list"))?;
    rights::require(&found.service.project, Level::Read).map(|()| found)
}

pub(crate) async fn list(shared: RouterState, ValidQuery(query): ValidQuery<ServiceQuery>) -> ApiResult<Services> {
    let node = shared.api.node.clone();
    let (_, names) = view(&node).await?;
    let all = blocking(move || StoredService::all(&node));
    let mut services = Vec::new();
    for stored in all.await? {
        if rights::visible().lists([&query.project, &query.user], &stored.service.project, &stored.service.user) {
            services.push(describe::info(&shared, &stored, &names).await?);
        }
    }
    Ok(Json(Services { services }))
}

pub(crate) async fn show(shared: RouterState, Path(name): Path<String>) -> ApiResult<ServiceDetails> {
    describe::details(&shared, &find(&shared.api.node, &name).await?).await.map(Json)
}

pub(crate) async fn call(
    shared: RouterState,
    caller: Caller,
    Path(name): Path<String>,
    ValidJson(call): ValidJson<CallRequest>,
) -> Result<Response, ApiError> {
    find(&shared.api.node, &name).await?;
    let no_path =
        || ErrorBody::bad_input(format!("{:?} is not a path of a service", call.path), "write it like /predict");
    if !request::is_path(&call.path) || call.path.starts_with(CONTROL_PREFIX) {
        return Err(no_path().into());
    }
    let mut request = Request::builder().uri(&call.path).header(header::HOST, "localhost");
    if !call.body.is_empty() {
        request = request.method(Method::POST).header(header::CONTENT_TYPE, "application/json");
        request = request.header(header::CONTENT_LENGTH, call.body.len());
    }
    if let Some(revision) = call.revision {
        request = request.header(REVISION_HEADER, revision);
    }
    let request = request.body(Body::from(call.body.clone())).map_err(|_| no_path())?;
    let began = Instant::now();
    let gateway = shared.serving.gateway();
    let change = gateway.change_of(&name, &request);
    let response = match change {
        Some(change) => entrypoints::change((&shared.api.node, gateway), &caller, (&name, change), request).await?,
        None => gateway.forward(&name, request).await,
    };
    let (head, body) = response.into_parts();
    if call.stream {
        // The service must not choose headers for the origin of the web page.
        let headers = [("content-type", "application/octet-stream"), ("fnode-status", head.status.as_str())];
        return Ok((headers, body).into_response());
    }
    let (mut stream, mut bytes) = (body.into_data_stream(), Vec::new());
    let read = async {
        while bytes.len() < CALL_BODY_MAX
            && let Some(Ok(part)) = stream.next().await
        {
            bytes.extend_from_slice(&part);
        }
    };
    let _ = tokio::time::timeout(CALL_BODY_TIMEOUT, read).await;
    bytes.truncate(CALL_BODY_MAX);
    Ok(Json(CallResponse {
        status: head.status.as_u16(),
        body: String::from_utf8_lossy(&bytes).into_owned(),
        revision: head.headers.get(REVISION_HEADER).and_then(|value| value.to_str().ok()?.parse().ok()),
        duration_ms: began.elapsed().as_secs_f64() * 1_000.0,
    })
    .into_response())
}
