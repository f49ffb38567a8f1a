//! Lets the browser of a workspace's user in, and forwards its requests to the agent in the workspace.
//!
//! A workspace runs any code of its user, so it shares its origin neither with the page nor with services. On loopback,
//! it has a host name of its own below `localhost`. `page/origins.rs` has its origin in the lab.

use std::sync::Arc;

use api::error::{ErrorBody, ErrorCode};
use api::page::Role;
use api::workspace::{WorkspaceLink, WorkspaceLinkRequest, WorkspaceStatus};
use axum::http::header::HOST;
use axum::http::{HeaderMap, Request};
use axum::response::Response;
use axum::{Extension, Json};
use daemon::{NodeHandle, unix_ms};
use hyper::body::Incoming;
use proto::JobId;
use proto::workspace::{StoredWorkspace, is_name};

use super::{describe, find, find_own, require_rights, spec_of};
use crate::Api;
use crate::auth::acting_user;
use crate::auth::blocking::blocking;
use crate::auth::guard::Caller;
use crate::auth::sessions::{Person, Purpose};
use crate::error::{ApiError, ApiResult, OptionalJson, Path};
use crate::page::Page;
use crate::page::origins::ToolOwner;
use crate::page::tool_login::{self, CODE_LIFETIME, LOGIN_PREFIX, LoginState, ToolLogin};
use crate::state::RouterState;
use local::accounts::Users;

pub(crate) async fn link(
    api: Api,
    page: Arc<Page>,
    caller: Caller,
    session: Option<Extension<Person>>,
    Path(name): Path<String>,
    headers: HeaderMap,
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
    let (label, port) = (stored.origin().label(), api.facts.api.rsplit(':').next().unwrap_or_default());
    let origin = page.lab_origin(&ToolOwner::Workspace(label.clone()), &headers)?;
    let origin = origin.unwrap_or_else(|| format!("http://{label}.localhost:{port}"));
    let purpose = Purpose::WorkspaceCode(stored.workspace.id);
    let code = blocking(move || page.sessions.grant(person, purpose, CODE_LIFETIME)).await?;
    Ok(Json(WorkspaceLink {
        url: format!("{origin}{LOGIN_PREFIX}{code}/{}", request.tool),
        expires_unix_ms: unix_ms() + CODE_LIFETIME.as_secs() * 1_000,
    }))
}

/// `NAME.1a2b3c4d`, if the request has the host name of a workspace.
pub(crate) fn label(headers: &HeaderMap) -> Option<String> {
    let label = headers.get(HOST)?.to_str().ok()?.split(':').next()?.strip_suffix(".localhost")?;
    label.contains('.').then(|| label.to_owned())
}

pub(crate) async fn admit_and_forward(
    shared: &RouterState,
    users: &Arc<Users>,
    label: &str,
    is_tls: bool,
    mut request: Request<Incoming>,
) -> Result<Response, ApiError> {
    let (node, name) = (&shared.api.node, label.split('.').next().unwrap_or_default());
    tool_login::check_site(request.method(), request.headers(), is_tls)?;
    // Strangers do not learn which workspaces exist.
    let hint = if is_tls { "open it from the web UI" } else { "get a new link with: fnode workspace open NAME" };
    let unknown = || tool_login::not_logged_in(hint);
    let stored = find(node, name).await.ok().filter(|stored| stored.origin().label() == label).ok_or_else(unknown)?;
    let id = stored.workspace.id;
    let purposes = (Purpose::WorkspaceCode(id), Purpose::Workspace(id));
    let login = ToolLogin { sessions: shared.part::<Arc<Page>>().sessions.clone(), id, purposes, is_tls };
    let person = match login.admit(&mut request).await? {
        LoginState::LoggedIn(response) => return Ok(response),
        LoginState::Known(person) => person,
        LoginState::Unknown => return Err(unknown()),
    };
    let spec = spec_of(node, &stored)?;
    tool_login::check_person(node, users, (&stored.workspace.project, &spec), person).await?;
    match shared.part::<Arc<Page>>().tools.pass_on(node, JobId::only(stored.workspace.job), request).await {
        Err(ApiError(error)) if error.code == ErrorCode::Unreachable => Err(not_running(node, &stored).await?.into()),
        response => response,
    }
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
