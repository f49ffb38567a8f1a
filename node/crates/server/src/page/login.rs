//! Handlers that create links to the page, and that begin and end the sessions of browsers.

use std::sync::Arc;
use std::time::Duration;

use api::Done;
use api::error::{ErrorBody, ErrorCode};
use api::page::{EndSessionsQuery, LinkRequest, LoginRequest, LoginResponse, PageLink, Role, SessionInfo};
use axum::http::HeaderMap;
use axum::http::header::SET_COOKIE;
use axum::response::IntoResponse;
use axum::{Extension, Json};

use crate::Api;
use crate::auth::acting_user;
use crate::auth::blocking::blocking;
use crate::auth::guard::Caller;
use crate::auth::rights::{Level, Rights};
use crate::auth::sessions::{Person, Purpose, SESSION_LIFETIME};
use crate::done::{To, done};
use crate::error::{ApiError, ApiResult, OptionalJson, ValidJson, ValidQuery};
use crate::page::Page;
use crate::search::JobIndex;

const CODE_LIFETIME: Duration = Duration::from_secs(600);
const INVITATION_LIFETIME: Duration = Duration::from_secs(7 * 24 * 3_600);
const TOKEN_LIFETIME: Duration = Duration::from_secs(365 * 24 * 3_600);

pub(crate) async fn link(
    api: Api,
    page: Arc<Page>,
    index: JobIndex,
    caller: Caller,
    session: Option<Extension<Person>>,
    OptionalJson(request): OptionalJson<LinkRequest>,
) -> ApiResult<PageLink> {
    let forbidden = |message| Err(ErrorBody::new(ErrorCode::Forbidden, message, "see fnode page --help").into());
    let role = match (&caller, request.invite) {
        // Otherwise a session could extend itself for ever.
        _ if session.is_some() => return forbidden("links can only be created in a terminal"),
        (_, Some(Role::Owner)) => return forbidden("an invited person cannot be the owner"),
        (Caller::Owner { .. } | Caller::Loopback, role) => role.unwrap_or(Role::Owner),
        (Caller::User { .. }, None) => Role::Submit,
        _ => return forbidden("only the owner of this node may invite people, and jobs cannot open the web UI"),
    };
    let (url, fingerprint, lifetime) = match (&page.lab, request.invite) {
        (_, None) => (format!("http://{}", api.facts.api), None, CODE_LIFETIME),
        (Some(lab), _) => (lab.url.clone(), Some(lab.fingerprint.clone()), INVITATION_LIFETIME),
        (None, _) => {
            let hint = "write page = \"0.0.0.0:4682\" into config.toml and restart the node";
            return Err(
                ErrorBody::new(ErrorCode::Conflict, "the web UI of this node is not open to the lab", hint).into()
            );
        }
    };
    let is_local_user = matches!(caller, Caller::User { .. });
    let person = Person { user: acting_user::user(&caller, &request.user).await?, role, is_local_user, token: None };
    let (purpose, lifetime) = if request.token { (Purpose::Token, TOKEN_LIFETIME) } else { (Purpose::Code, lifetime) };
    let secret = blocking(move || page.sessions.grant(person, purpose, lifetime)).await?;
    index.warm_up();
    Ok(Json(PageLink {
        url: if request.token { url } else { format!("{url}/#code={secret}") },
        token: request.token.then_some(secret),
        expires_unix_ms: daemon::unix_ms() + lifetime.as_secs() * 1_000,
        fingerprint,
    }))
}

pub(crate) async fn log_in(
    api: Api,
    page: Arc<Page>,
    caller: Caller,
    ValidJson(request): ValidJson<LoginRequest>,
) -> Result<impl IntoResponse, ApiError> {
    let name = page.sessions.cookie_name.clone();
    let (cookie, key) = match request.token.trim() {
        "" => blocking(move || page.sessions.log_in(&request.code)).await?,
        token => {
            let person = crate::auth::rights::tokens::person(&api.node, token).await?;
            api.node.policy()?.check_enabled(&person.user)?;
            blocking(move || page.sessions.begin(person)).await?
        }
    };
    let secure = if caller == (Caller::Anonymous { is_tls: true }) { "; Secure" } else { "" };
    let seconds = SESSION_LIFETIME.as_secs();
    let cookie = format!("{name}={cookie}; Path=/api; Max-Age={seconds}; HttpOnly; SameSite=Strict{secure}");
    Ok(([(SET_COOKIE, cookie)], Json(LoginResponse { key })))
}

pub(crate) async fn show(
    api: Api,
    page: Arc<Page>,
    index: JobIndex,
    rights: Arc<Rights>,
    session: Option<Extension<Person>>,
) -> ApiResult<SessionInfo> {
    let Some(Extension(Person { user, role, .. })) = session else {
        return Err(ErrorBody::not_found("this request belongs to no session", "start one with: fnode page").into());
    };
    index.warm_up();
    let role = if rights.actor.scope == Level::Read { Role::Read } else { role };
    let (node, cluster) = (api.node.name().to_owned(), api.node.cluster().1.to_owned());
    let lab_url = page.lab.as_ref().map(|lab| lab.url.clone());
    Ok(Json(SessionInfo { user, role, is_admin: rights.is_admin(), node, cluster, lab_url }))
}

pub(crate) async fn log_out(api: Api, page: Arc<Page>, headers: HeaderMap) -> ApiResult<Done> {
    blocking(move || page.sessions.log_out(&headers)).await?;
    Ok(done("remove", To::Node(api.node.me()), "you are logged out"))
}

pub(crate) async fn end_all(
    api: Api,
    page: Arc<Page>,
    ValidQuery(query): ValidQuery<EndSessionsQuery>,
) -> ApiResult<Done> {
    if query.user.is_empty() != query.all {
        return Err(
            ErrorBody::bad_input("it is unclear whose sessions end", "send either user=NAME or all=true").into()
        );
    }
    page.tools.clear();
    let count = blocking(move || page.sessions.end(&query.user)).await?;
    Ok(done("remove", To::Node(api.node.me()), format!("sessions, links and tokens that no longer work: {count}")))
}
