//! Lets the browser of a workspace's user in, and forwards its requests to the agent in the workspace.
//!
//! A workspace runs any code of its user, so it shares its origin neither with the page nor with services. It has a host
//! name of its own below `localhost`. A link that works once sets a cookie that is valid only for this workspace.

use std::sync::Arc;
use std::time::Duration;

use api::error::{ErrorBody, ErrorCode};
use api::page::Role;
use api::workspace::{WorkspaceLink, WorkspaceLinkRequest, WorkspaceStatus};
use axum::extract::State;
use axum::http::header::{
    AUTHORIZATION, CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, COOKIE, HOST, LOCATION, ORIGIN, SET_COOKIE,
};
use axum::http::{HeaderMap, HeaderValue, Method, Request, StatusCode};
use axum::response::{IntoResponse as _, Response};
use axum::{Extension, Json};
use daemon::{NodeHandle, unix_ms};
use hyper::body::Incoming;
use proto::JobId;
use proto::workspace::{StoredWorkspace, is_name};

use super::{describe, find, find_own, require_rights, spec_of};
use crate::auth::accounts::Users;
use crate::auth::acting_user;
use crate::auth::blocking::blocking;
use crate::auth::guard::{Caller, not_admitted};
use crate::auth::rights::{Level, Rights};
use crate::auth::sessions::{Person, Purpose};
use crate::error::{ApiError, ApiResult, OptionalJson, Path};
use crate::state::RouterState;

const CODE_LIFETIME: Duration = Duration::from_secs(600);
const COOKIE_LIFETIME: Duration = Duration::from_secs(7 * 24 * 3_600);
const COOKIE_PREFIX: &str = "fnode-workspace=";
/// The path of a link: this, the code, a slash and a tool.
const LOGIN_PREFIX: &str = "/_/login/";

pub(crate) async fn link(
    State(RouterState { api, page, .. }): State<RouterState>,
    Extension(caller): Extension<Caller>,
    session: Option<Extension<Person>>,
    Path(name): Path<String>,
    OptionalJson(request): OptionalJson<WorkspaceLinkRequest>,
) -> ApiResult<WorkspaceLink> {
    let stored = find_own(&api.node, &name).await?;
    if !request.tool.is_empty() && !is_name(&request.tool) {
        return Err(ErrorBody::bad_input(format!("there is no tool {:?}", request.tool), "try jupyter").into());
    }
    let person = match session {
        Some(Extension(person)) => person,
        None => {
            let is_local_user = matches!(caller, Caller::User { .. });
            let role = if is_local_user { Role::Submit } else { Role::Owner };
            Person { user: acting_user::user(&caller, &request.user).await?, role, is_local_user, token: None }
        }
    };
    if person.user != stored.workspace.user || matches!(caller, Caller::Job(_)) {
        let message = format!("only {} can open workspace {name}, and not from a job", stored.workspace.user);
        return Err(ErrorBody::new(ErrorCode::Forbidden, message, "start a workspace of your own").into());
    }
    require_rights(&api.node, &stored)?;
    let purpose = Purpose::WorkspaceCode(stored.workspace.id);
    let code = blocking(move || page.sessions.grant(person, purpose, CODE_LIFETIME)).await?;
    let (label, port) = (stored.origin().label(), api.facts.api.rsplit(':').next().unwrap_or_default());
    Ok(Json(WorkspaceLink {
        url: format!("http://{label}.localhost:{port}{LOGIN_PREFIX}{code}/{}", request.tool),
        expires_unix_ms: unix_ms() + CODE_LIFETIME.as_secs() * 1_000,
    }))
}

/// `NAME.1a2b3c4d`, if the request has the host name of a workspace.
pub(crate) fn label(headers: &HeaderMap) -> Option<String> {
    let label = headers.get(HOST)?.to_str().ok()?.split(':').next()?.strip_suffix(".localhost")?;
    label.contains('.').then(|| label.to_owned())
}

pub(crate) async fn respond(
    shared: &RouterState,
    users: &Arc<Users>,
    label: &str,
    request: Request<Incoming>,
) -> Response {
    let is_page = request.headers().get("sec-fetch-mode").is_some_and(|mode| mode == "navigate");
    match admit_and_forward(shared, users, label, request).await {
        Ok(response) => response,
        Err(ApiError(error)) => {
            let status = StatusCode::from_u16(error.code.status()).unwrap_or(StatusCode::BAD_GATEWAY);
            let text = format!("{}; {}", error.message, error.hint);
            let (kind, body) = match is_page {
                true => ("text/html; charset=utf-8", notice(&text, error.code == ErrorCode::Unreachable)),
                false => ("text/plain; charset=utf-8", text),
            };
            let policy = "default-src 'none'; style-src 'unsafe-inline'";
            let headers = [(CONTENT_TYPE, kind), (CACHE_CONTROL, "no-store"), (CONTENT_SECURITY_POLICY, policy)];
            (status, headers, body).into_response()
        }
    }
}

async fn admit_and_forward(
    shared: &RouterState,
    users: &Arc<Users>,
    label: &str,
    mut request: Request<Incoming>,
) -> Result<Response, ApiError> {
    let (node, name) = (&shared.api.node, label.split('.').next().unwrap_or_default());
    if !is_own_site(request.method(), request.headers()) {
        let message = "the request comes from another site";
        return Err(ErrorBody::new(ErrorCode::Forbidden, message, "open the workspace in a tab of its own").into());
    }
    // Strangers do not learn which workspaces exist.
    let unknown = || {
        let hint = "get a new link with: fnode workspace open NAME";
        ApiError(ErrorBody::new(ErrorCode::Unauthorized, "this browser is not logged in, or its link was used", hint))
    };
    let stored = find(node, name).await.ok().filter(|stored| stored.origin().label() == label).ok_or_else(unknown)?;
    let (id, sessions) = (stored.workspace.id, shared.page.sessions.clone());
    if let Some((code, tool)) = request.uri().path().strip_prefix(LOGIN_PREFIX).and_then(|rest| rest.split_once('/')) {
        let person = sessions.take(code, &Purpose::WorkspaceCode(id)).ok_or_else(unknown)?;
        let secret = blocking(move || sessions.grant(person, Purpose::Workspace(id), COOKIE_LIFETIME)).await?;
        // With `Strict`, the browser would not send the cookie after a link from the page.
        let cookie =
            format!("{COOKIE_PREFIX}{secret}; Path=/; Max-Age={}; HttpOnly; SameSite=Lax", COOKIE_LIFETIME.as_secs());
        let location = if is_name(tool) { format!("/#/{tool}/") } else { "/".to_owned() };
        return Ok((StatusCode::SEE_OTHER, [(SET_COOKIE, cookie), (LOCATION, location)]).into_response());
    }
    let secrets = take_secrets(request.headers_mut());
    let person = secrets.iter().find_map(|secret| sessions.person(secret, &Purpose::Workspace(id)));
    check_person(node, users, &stored, person.ok_or_else(unknown)?).await?;
    match shared.page.tools.pass_on(node, JobId::only(stored.workspace.job), request).await {
        Err(ApiError(error)) if error.code == ErrorCode::Unreachable => Err(not_running(node, &stored).await?.into()),
        response => response,
    }
}

/// A cookie works only while its person could still get a new link.
async fn check_person(
    node: &NodeHandle,
    users: &Arc<Users>,
    stored: &StoredWorkspace,
    person: Person,
) -> Result<(), ApiError> {
    let caller = if person.role == Role::Owner { Caller::Loopback } else { Caller::User { name: person.user.clone() } };
    let rights = Rights::new(node, &caller, Some(&person))?;
    rights.policy.check(&rights.actor, &stored.workspace.project, Level::Write)?;
    let spec = spec_of(node, stored)?;
    crate::submission::work::check_rights_of(rights, node, "the workspace", &spec).await?;
    let users = users.clone();
    blocking(
        move || if !person.is_local_user || users.admits_name(&person.user) { Ok(()) } else { Err(not_admitted()) },
    )
    .await
}

/// Other sites may only link to a workspace. That shows them nothing.
fn is_own_site(method: &Method, headers: &HeaderMap) -> bool {
    let text = |name: &str| headers.get(name).map(|value| value.to_str().unwrap_or("?"));
    let is_link = method == Method::GET && text("sec-fetch-dest") == Some("document");
    text(ORIGIN.as_str()).is_none_or(|origin| origin.strip_prefix("http://") == text(HOST.as_str()))
        && (is_link || text("sec-fetch-site").is_none_or(|site| site == "same-origin" || site == "none"))
}

/// Removes our secrets from a request, and returns those that may belong to this workspace.
fn take_secrets(headers: &mut HeaderMap) -> Vec<String> {
    let lines = headers.get_all(COOKIE).iter().flat_map(|line| line.as_bytes().split(|&byte| byte == b';'));
    let cookies = lines.map(|cookie| String::from_utf8_lossy(cookie).trim().to_owned());
    let (own, others): (Vec<String>, Vec<String>) = cookies.partition(|cookie| cookie.starts_with("fnode-"));
    headers.remove(AUTHORIZATION);
    headers.remove(COOKIE);
    if let Some(kept) = HeaderValue::from_bytes(others.join("; ").as_bytes()).ok().filter(|kept| !kept.is_empty()) {
        headers.insert(COOKIE, kept);
    }
    own.iter().filter_map(|cookie| cookie.strip_prefix(COOKIE_PREFIX)).map(str::to_owned).collect()
}

async fn not_running(node: &NodeHandle, stored: &StoredWorkspace) -> Result<ErrorBody, ApiError> {
    let (name, info) = (&stored.name, describe::info(node, stored, &describe::Surroundings::read(node).await?).await?);
    let again = format!("its files are saved; start it again with: fnode workspace start {name}");
    let (message, hint) = match info.state {
        WorkspaceStatus::Starting => ("is starting", info.reason),
        WorkspaceStatus::Running => ("does not respond", "if its node is lost, it starts on another one".to_owned()),
        WorkspaceStatus::Stopping => ("is stopping", info.reason),
        WorkspaceStatus::Stopped => ("has stopped", format!("{}; {again}", info.reason)),
        WorkspaceStatus::Failed => ("has failed", format!("{}; {again}", info.reason)),
    };
    Ok(ErrorBody::new(ErrorCode::Unreachable, format!("Workspace {name} {message}"), hint))
}

/// A page with one message. With `reloads`, it goes on when the workspace is back.
fn notice(text: &str, reloads: bool) -> String {
    let text = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    let (title, more) = text.split_once("; ").unwrap_or((&text, ""));
    let refresh = if reloads { r#"<meta http-equiv="refresh" content="3">"# } else { "" };
    format!(
        "<!doctype html><title>Workspace</title><meta name=\"color-scheme\" content=\"light dark\">{refresh}\
         <body style=\"font:15px/1.6 system-ui,sans-serif;max-width:44em;margin:20vh auto\"><h2>{title}</h2><p>{more}"
    )
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderName;

    use super::*;

    fn map(pairs: &[(&'static str, &str)]) -> HeaderMap {
        pairs.iter().map(|(name, value)| (HeaderName::from_static(name), value.parse().unwrap())).collect()
    }

    #[test]
    fn other_sites_may_only_link_to_a_workspace() {
        let host = ("host", "a.12345678.localhost:4681");
        let is_own = |method, more: &[_]| is_own_site(&method, &map(&[&[host], more].concat()));
        let foreign = |dest| [("sec-fetch-site", "cross-site"), ("sec-fetch-dest", dest)];
        assert!(is_own(Method::POST, &[("origin", "http://a.12345678.localhost:4681")]));
        assert!(is_own(Method::GET, &foreign("document")));
        assert!(!is_own(Method::POST, &foreign("document")) && !is_own(Method::GET, &foreign("iframe")));
        assert!(!is_own(Method::GET, &[("origin", "http://a.12345678.localhost:8888")]));
        assert!(!is_own(Method::GET, &[("origin", "null")]));
    }
}
