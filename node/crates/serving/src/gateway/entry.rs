//! Finds the service of a request from its path, checks the caller, and answers the paths that belong to no service.

use std::sync::Arc;

use axum::body::Body;
use hyper::header::{ACCEPT, HeaderValue, LOCATION, ORIGIN};
use hyper::{Method, Request, Response, StatusCode, Uri};
use serde_json::{Value, json};

use super::dispatch::dispatch;
use super::error::{GatewayError, json_response};
use super::listener::Client;
use super::targets::{GatewayTarget, Targets};
use super::{ChangeCall, Gateway, GatewayShared, access, headers, openai};

/// What the path of a request names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Address<'a> {
    /// `/services/NAME/REST`.
    Service {
        name: &'a str,
        rest: &'a str,
    },
    /// `/v2/models/NAME/…`. The replica gets the whole path.
    Model(&'a str),
    /// The paths of Foundations Orbit: `/projects/PROJECT/REST`, where `REST` may begin with a model.
    Project {
        project: &'a str,
        rest: &'a str,
    },
    Root,
}

fn address(path: &str) -> Address<'_> {
    if let Some((name, rest)) = path.strip_prefix("/services/").map(first_segment) {
        Address::Service { name, rest }
    } else if let Some((project, rest)) = path.strip_prefix("/projects/").map(first_segment) {
        Address::Project { project, rest }
    } else {
        let model = path.strip_prefix("/v2/models/").or_else(|| path.strip_prefix("/v2/repository/models/"));
        model.filter(|model| !model.is_empty()).map_or(Address::Root, |model| Address::Model(first_segment(model).0))
    }
}

fn first_segment(path: &str) -> (&str, &str) {
    path.split_at(path.find('/').unwrap_or(path.len()))
}

pub(super) async fn respond(
    shared: &Arc<GatewayShared>,
    client: &Arc<Client>,
    mut request: Request<Body>,
) -> Response<Body> {
    if request.uri().path() == "/v1" || request.uri().path().starts_with("/v1/") {
        return Box::pin(openai::respond(shared, client, request)).await;
    }
    if let Err(error) = shared.targets.check_current(request.headers()) {
        return error.response();
    }
    let uri = std::mem::take(request.uri_mut());
    let path = uri.path();
    let found = match address(path) {
        Address::Service { name, rest } => shared.targets.get(name).map(|target| (target, rest)),
        Address::Model(name) => shared.targets.of_model(name).map(|target| (target, path)),
        Address::Project { project, rest } => of_project(&shared.targets, project, rest),
        Address::Root => return root(&shared.targets, client, path, &request).unwrap_or_else(GatewayError::response),
    };
    let Some((target, rest)) = found else {
        // Strangers do not learn which services exist.
        let checked = access::check_without_token(client.is_user, client.is_tls, request.method(), request.headers());
        return checked.err().unwrap_or_else(|| shared.targets.unknown(GatewayError::UnknownService)).response();
    };
    let is_cors = target.is_public() && request.headers().contains_key(ORIGIN);
    let mut response =
        if let Some(response) = access::preflight(request.method(), request.headers()).filter(|_| is_cors) {
            response
        } else if let Err(error) = check(&target, client, &request) {
            error.response()
        } else if let Some(response) = add_slash(&uri, rest, &request) {
            response
        } else if let Some(below) = below(&uri, rest) {
            let prefix = path.strip_suffix(rest).filter(|prefix| !prefix.is_empty());
            *request.uri_mut() = below;
            deliver(shared, target, client, prefix.and_then(|prefix| prefix.parse().ok()), request).await
        } else {
            GatewayError::UnknownPath.response()
        };
    if is_cors {
        access::allow_all_origins(response.headers_mut());
    }
    response
}

async fn deliver(
    shared: &Arc<GatewayShared>,
    target: Arc<GatewayTarget>,
    client: &Arc<Client>,
    prefix: Option<HeaderValue>,
    request: Request<Body>,
) -> Response<Body> {
    let Some((change, ends)) = target.change_of(request.method(), request.uri().path()).zip(client.ends) else {
        return dispatch(shared, target, client, prefix, request).await;
    };
    let token = headers::bearer_token(request.headers()).map(str::to_owned);
    let is_public = token.as_deref().is_some_and(|token| target.accepts(token));
    let call = ChangeCall { change, service: target.name().to_owned(), ends, is_public, token, request };
    (shared.on_change)(Gateway(shared.clone()), call).await
}

fn check(target: &GatewayTarget, client: &Client, request: &Request<Body>) -> Result<(), GatewayError> {
    if headers::bearer_token(request.headers()).is_some_and(|token| target.accepts(token)) {
        return Ok(());
    }
    access::check_without_token(client.is_user, client.is_tls, request.method(), request.headers())?;
    let may_read = client.may_read.as_ref().is_none_or(|may_read| may_read(target.project()));
    if may_read { Ok(()) } else { Err(GatewayError::ClosedProject) }
}

/// The service of `/projects/PROJECT/MODEL/ENTRYPOINT` or `/projects/PROJECT/ENTRYPOINT`, and the path below it.
fn of_project<'a>(targets: &Targets, project: &str, rest: &'a str) -> Option<(Arc<GatewayTarget>, &'a str)> {
    let (model, below) = first_segment(rest.trim_start_matches('/'));
    let named = [model.to_owned(), format!("{project}-{model}")].into_iter().filter_map(|name| targets.get(&name));
    match named.into_iter().find(|target| target.project() == project) {
        Some(target) => Some((target, below)),
        None if below.len() <= 1 => Some((targets.default_of(project)?, rest)),
        None => None,
    }
}

/// The address that the replica gets.
fn below(uri: &Uri, rest: &str) -> Option<Uri> {
    let rest = if rest.is_empty() { "/" } else { rest };
    match uri.query() {
        Some(query) => format!("{rest}?{query}").parse().ok(),
        None => rest.parse().ok(),
    }
}

/// Sends a browser from `/services/NAME` to `/services/NAME/`, so that the relative links of a page work.
fn add_slash(uri: &Uri, rest: &str, request: &Request<Body>) -> Option<Response<Body>> {
    let accepted = request.headers().get(ACCEPT).filter(|_| rest.is_empty() && request.method() == Method::GET)?;
    if !accepted.as_bytes().starts_with(b"text/html") {
        return None;
    }
    let location = format!("{}/{}", uri.path(), uri.query().map(|query| format!("?{query}")).unwrap_or_default());
    let response = Response::builder().status(StatusCode::TEMPORARY_REDIRECT);
    response.header(LOCATION, HeaderValue::from_str(&location).ok()?).body(Body::empty()).ok()
}

/// The part of the Open Inference Protocol that is about the server. Its models are the services of the caller.
fn root(
    targets: &Targets,
    client: &Client,
    path: &str,
    request: &Request<Body>,
) -> Result<Response<Body>, GatewayError> {
    let allowed = || {
        let mut all = targets.all();
        all.retain(|target| check(target, client, request).is_ok());
        if all.is_empty() {
            access::check_without_token(client.is_user, client.is_tls, request.method(), request.headers())?;
        }
        Ok(all)
    };
    let body = match path.trim_end_matches('/') {
        "/v2/health/live" | "/v2/health/ready" => json!({ "live": true, "ready": true }),
        "/v2" => {
            allowed()?;
            json!({ "name": "fnode", "version": env!("CARGO_PKG_VERSION"), "extensions": ["binary_tensor_data"] })
        }
        "/v2/models" => json!({ "models": allowed()?.iter().map(|target| target.name()).collect::<Vec<_>>() }),
        "/v2/repository/index" => allowed()?.iter().map(|target| index_entry(target)).collect(),
        _ => return Err(GatewayError::UnknownPath),
    };
    Ok(json_response(&body))
}

fn index_entry(target: &GatewayTarget) -> Value {
    let is_ready = target.revisions.iter().any(|revision| !revision.replicas.is_empty());
    let (state, reason) = if is_ready { ("READY", "") } else { ("UNAVAILABLE", "no replica is ready") };
    json!({ "name": target.name(), "state": state, "reason": reason })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_name_services() {
        for (path, expected) in [
            ("/services/a", Address::Service { name: "a", rest: "" }),
            ("/services/a/v2/models/b", Address::Service { name: "a", rest: "/v2/models/b" }),
            ("/v2/models/a/versions/1/infer", Address::Model("a")),
            ("/v2/repository/models/a/load", Address::Model("a")),
            ("/projects/p/a/predict", Address::Project { project: "p", rest: "/a/predict" }),
            ("/v2/models/", Address::Root),
            ("*", Address::Root),
        ] {
            assert_eq!(address(path), expected);
        }
    }
}
