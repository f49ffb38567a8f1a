//! The routes below `/v1`, for clients of OpenAI's protocol. The field `model` chooses the service, and the replica
//! gets the request unchanged.

use std::sync::Arc;

use api::replica::form;
use api::replica::{BY_MODEL_HEADER, OPENAI_PATHS};
use axum::body::Body;
use futures::StreamExt as _;
use hyper::header::{ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, HeaderValue, ORIGIN};
use hyper::http::request::Parts;
use hyper::{Method, Request, Response, StatusCode};
use proto::people::TOKEN_PREFIX;
use serde_json::{Value, json};
use tokio::sync::SemaphorePermit;
use tokio::time::timeout;

use super::dispatch::dispatch;
use super::error::{GatewayError, json_response};
use super::listener::Client;
use super::targets::GatewayTarget;
use super::upload::BODY_TIME_MAX;
use super::{GatewayShared, access, headers};

/// The whole body is read, because `model` may be its last field. It may contain images.
const BODY_MAX: usize = 32 << 20;
const ERROR_BODY_MAX: usize = 1 << 20;

#[derive(serde::Deserialize)]
struct ModelChoice {
    model: String,
}

pub(super) async fn respond(shared: &GatewayShared, client: &Arc<Client>, request: Request<Body>) -> Response<Body> {
    let is_cors = request.headers().contains_key(ORIGIN);
    let mut response = match access::preflight(request.method(), request.headers()) {
        Some(response) => response,
        None => match route(shared, client, request).await {
            Ok(response) if response.status().as_u16() < 400 => response,
            Ok(response) => convert_error(response, None).await,
            Err(error) => convert_error(error.response(), code_of(error)).await,
        },
    };
    // Pages of other origins get nothing but an error without a token.
    if is_cors {
        access::allow_all_origins(response.headers_mut());
    }
    response
}

async fn route(
    shared: &GatewayShared,
    client: &Arc<Client>,
    request: Request<Body>,
) -> Result<Response<Body>, GatewayError> {
    let (mut head, body) = request.into_parts();
    shared.targets.check_current(&head.headers)?;
    let allowed = allowed(shared, client, &head).await?;
    let path = head.uri.path();
    if head.method == Method::GET && path.trim_end_matches('/') == "/v1/models" {
        let models = allowed.iter().filter(|target| target.is_listed()).map(|target| describe(target));
        return Ok(json_response(&json!({ "object": "list", "data": models.collect::<Value>() })));
    }
    if let Some(name) = path.strip_prefix("/v1/models/").filter(|_| head.method == Method::GET) {
        return Ok(json_response(&describe(&*find(shared, &allowed, name)?)));
    }
    // A personal token allows only the routes below `/v1`, and a server may resolve `..`.
    if path.to_ascii_lowercase().replace("%2e", ".").contains("..") {
        return Err(GatewayError::UnknownOpenAiPath);
    }
    let is_known = head.method == Method::POST && OPENAI_PATHS.contains(&path);
    let unnamed = if is_known { GatewayError::NoModel } else { GatewayError::UnknownOpenAiPath };
    let (bytes, _memory) = timeout(BODY_TIME_MAX, read(shared, body)).await.map_err(|_| GatewayError::SlowBody)??;
    let model = match serde_json::from_slice(&bytes) {
        Ok(ModelChoice { model }) => {
            head.headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
            model
        }
        Err(_) => model_of_form(&head, &bytes).ok_or(unnamed)?,
    };
    let target = find(shared, &allowed, &model)?;
    drop(allowed);
    // A compressed error could not be converted.
    head.headers.remove(ACCEPT_ENCODING);
    head.headers.insert(BY_MODEL_HEADER, HeaderValue::from_static("1"));
    Ok(dispatch(shared, target, client, None, Request::from_parts(head, bytes.into())).await)
}

/// Uploads name their model in a form, and requests without a body in their query.
fn model_of_form(head: &Parts, body: &[u8]) -> Option<String> {
    let content_type = head.headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let target = head.uri.path_and_query()?.as_str();
    match form::find_in_multipart(content_type, body, "model") {
        Some(place) => String::from_utf8(body[place].to_vec()).ok(),
        None => form::find_in_query(target, "model").map(|place| target[place].to_owned()),
    }
}

/// The services that the caller may use. A token has only its own rights. Clients insist on some key, so any other text
/// counts as no token.
async fn allowed(
    shared: &GatewayShared,
    client: &Client,
    head: &Parts,
) -> Result<Vec<Arc<GatewayTarget>>, GatewayError> {
    let (mut all, key) = (shared.targets.all(), headers::bearer_token(&head.headers).unwrap_or_default());
    if key.starts_with(TOKEN_PREFIX) {
        // Whoever reads it on the network could use it for the API, too.
        if !client.is_tls && client.ends.is_some_and(|(from, _)| !from.ip().is_loopback()) {
            return Err(GatewayError::KeyWithoutTls);
        }
        let may_read = (shared.check_token)(key.to_owned()).await.ok_or(GatewayError::InvalidKey)?;
        all.retain(|target| may_read(target.project()));
    } else if all.iter().any(|target| target.accepts(key)) {
        all.retain(|target| target.accepts(key));
    } else {
        access::check_without_token(client.is_user, client.is_tls, &head.method, &head.headers)
            .map_err(|_| GatewayError::InvalidKey)?;
        all.retain(|target| client.may_read.as_ref().is_none_or(|may_read| may_read(target.project())));
    }
    Ok(all)
}

/// The service with this name, or else the only one with such a model. Two could have different versions of it.
fn find(
    shared: &GatewayShared,
    allowed: &[Arc<GatewayTarget>],
    name: &str,
) -> Result<Arc<GatewayTarget>, GatewayError> {
    let is_service = shared.targets.get(name).is_some();
    let mut found = allowed.iter().filter(|target| match is_service {
        true => target.name() == name,
        false => !target.is_stopped() && target.routes.answers_with(name),
    });
    match (found.next(), found.next()) {
        (Some(target), None) => Ok(target.clone()),
        (Some(_), Some(_)) => Err(GatewayError::AmbiguousModel),
        (None, _) => Err(shared.targets.unknown(GatewayError::UnknownModel)),
    }
}

fn describe(target: &GatewayTarget) -> Value {
    let routes = &target.routes;
    json!({ "id": routes.name, "object": "model", "created": routes.id.unix_ms() / 1_000, "owned_by": routes.user })
}

/// Only bytes that have arrived count against the memory for bodies, so a silent client takes none.
async fn read(shared: &GatewayShared, body: Body) -> Result<(Vec<u8>, SemaphorePermit<'_>), GatewayError> {
    let take = |size: usize| shared.kept_bytes.try_acquire_many(size as u32).map_err(|_| GatewayError::TooManyUploads);
    let (mut parts, mut bytes, mut memory) = (body.into_data_stream(), Vec::new(), take(0)?);
    while let Some(part) = parts.next().await {
        let part = part.map_err(|_| GatewayError::BrokenBody)?;
        if bytes.len() + part.len() > BODY_MAX {
            drop((bytes, memory));
            // A client that still sends would see a broken connection in place of the error.
            while let Some(Ok(_)) = parts.next().await {}
            return Err(GatewayError::LargeBody);
        }
        memory.merge(take(part.len())?);
        bytes.extend_from_slice(&part);
    }
    Ok((bytes, memory))
}

fn code_of(error: GatewayError) -> Option<&'static str> {
    match error {
        GatewayError::InvalidKey => Some("invalid_api_key"),
        GatewayError::UnknownModel => Some("model_not_found"),
        _ => None,
    }
}

/// Gives an error of the gateway, a replica or a server the form `{"error": {"message": …}}`.
async fn convert_error(response: Response<Body>, code: Option<&str>) -> Response<Body> {
    let (mut head, body) = response.into_parts();
    let bytes = timeout(BODY_TIME_MAX, axum::body::to_bytes(body, ERROR_BODY_MAX)).await;
    let bytes = bytes.ok().and_then(Result::ok).unwrap_or_default();
    let mut value: Value = serde_json::from_slice(&bytes).unwrap_or_default();
    if !value["error"]["message"].is_string() {
        let text = if bytes.is_empty() { head.status.to_string().into() } else { String::from_utf8_lossy(&bytes) };
        let message = ["error", "detail", "message"].into_iter().find_map(|key| value[key].as_str()).unwrap_or(&text);
        let kind = match head.status {
            StatusCode::TOO_MANY_REQUESTS => "rate_limit_error",
            status if status.is_server_error() => "server_error",
            _ => "invalid_request_error",
        };
        value = json!({ "error": { "message": api::text::brief(message), "type": kind, "param": null, "code": code } });
    }
    head.headers.remove(CONTENT_LENGTH);
    head.headers.remove(CONTENT_ENCODING);
    head.headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    Response::from_parts(head, value.to_string().into())
}
