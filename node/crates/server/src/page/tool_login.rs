//! Lets browsers into the origin of a tool. A link that works once sets a cookie that is valid only for this tool.
//! Workspaces use this everywhere, and other tools on the page for the lab.

use std::sync::Arc;
use std::time::Duration;

use api::error::{ErrorBody, ErrorCode};
use api::page::Role;
use axum::http::header::{
    AUTHORIZATION, CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, COOKIE, HOST, LOCATION, ORIGIN, SET_COOKIE,
};
use axum::http::{HeaderMap, HeaderValue, Method, Request, StatusCode};
use axum::response::{IntoResponse as _, Response};
use daemon::NodeHandle;
use hyper::body::Incoming;
use proto::workspace::is_name;
use proto::{GroupId, GroupSpec};

use crate::auth::blocking::blocking;
use crate::auth::guard::{Caller, not_admitted};
use crate::auth::rights::{Level, Rights};
use crate::auth::sessions::{Person, Purpose, Sessions};
use crate::error::ApiError;
use local::accounts::Users;

pub(crate) const CODE_LIFETIME: Duration = Duration::from_secs(600);
const COOKIE_LIFETIME: Duration = Duration::from_secs(7 * 24 * 3_600);
/// The path of a link: this, the code, a slash, and the tool of a workspace.
pub(crate) const LOGIN_PREFIX: &str = "/_/login/";

/// The way into one tool.
pub(crate) struct ToolLogin {
    pub(crate) sessions: Arc<Sessions>,
    /// The id of the workspace or of the job.
    pub(crate) id: GroupId,
    /// The purposes of the code in a link, and of the cookie.
    pub(crate) purposes: (Purpose, Purpose),
    pub(crate) is_tls: bool,
}

pub(crate) enum LoginState {
    /// The request was a link. This response sets the cookie.
    LoggedIn(Response),
    Known(Person),
    Unknown,
}

impl ToolLogin {
    /// Removes our secrets from a request that may be forwarded.
    pub(crate) async fn admit(self, request: &mut Request<Incoming>) -> Result<LoginState, ApiError> {
        let Self { sessions, id, purposes: (of_code, of_cookie), is_tls } = self;
        let is_allowed = |person: &Person| !is_tls || person.role != Role::Owner;
        let path = request.uri().path().to_owned();
        let Some((code, tool)) = path.strip_prefix(LOGIN_PREFIX).and_then(|rest| rest.split_once('/')) else {
            let secrets = take_secrets(request.headers_mut());
            let scheme = HeaderValue::from_static(if is_tls { "https" } else { "http" });
            request.headers_mut().insert("x-forwarded-proto", scheme);
            let mut people = secrets.iter().filter_map(|secret| sessions.person(secret, &of_cookie));
            return Ok(people.find(is_allowed).map_or(LoginState::Unknown, LoginState::Known));
        };
        let Some(person) = sessions.take(code, &of_code).filter(is_allowed) else {
            return Ok(LoginState::Unknown);
        };
        let secret = blocking(move || sessions.grant(person, of_cookie, COOKIE_LIFETIME)).await?;
        // Tools on the ports of one host share their cookies, so the names must differ.
        let (name, secure) = if is_tls { (id.to_string(), "; Secure") } else { ("workspace".to_owned(), "") };
        // With `Strict`, the browser would not send the cookie after a link from the page.
        let seconds = COOKIE_LIFETIME.as_secs();
        let cookie = format!("fnode-{name}={secret}; Path=/; Max-Age={seconds}; HttpOnly; SameSite=Lax{secure}");
        let location = if is_name(tool) { format!("/#/{tool}/") } else { "/".to_owned() };
        let response = (StatusCode::SEE_OTHER, [(SET_COOKIE, cookie), (LOCATION, location)]);
        Ok(LoginState::LoggedIn(response.into_response()))
    }
}

/// A cookie works only while its person could still get a new link. `spec` is the job of the tool.
pub(crate) async fn check_person(
    node: &NodeHandle,
    users: &Arc<Users>,
    (project, spec): (&str, &GroupSpec),
    person: Person,
) -> Result<(), ApiError> {
    let caller = if person.role == Role::Owner { Caller::Loopback } else { Caller::User { name: person.user.clone() } };
    let rights = Rights::new(node, &caller, Some(&person))?;
    rights.policy.check(&rights.actor, project, Level::Write)?;
    crate::submission::work::check_rights_of(rights, node, "the tool", spec).await?;
    let users = users.clone();
    blocking(
        move || if !person.is_local_user || users.admits_name(&person.user) { Ok(()) } else { Err(not_admitted()) },
    )
    .await
}

/// Other sites may only link to a tool. That shows them nothing.
pub(crate) fn check_site(method: &Method, headers: &HeaderMap, is_tls: bool) -> Result<(), ErrorBody> {
    let text = |name: &str| headers.get(name).map(|value| value.to_str().unwrap_or("?"));
    let is_link = method == Method::GET && text("sec-fetch-dest") == Some("document");
    let scheme = if is_tls { "https://" } else { "http://" };
    if text(ORIGIN.as_str()).is_none_or(|origin| origin.strip_prefix(scheme) == text(HOST.as_str()))
        && (is_link || text("sec-fetch-site").is_none_or(|site| site == "same-origin" || site == "none"))
    {
        return Ok(());
    }
    Err(ErrorBody::new(
        ErrorCode::Forbidden,
        "the request comes from another site",
        "open the tool in a tab of its own",
    ))
}

/// Removes our secrets from a request, and returns those of its cookies.
fn take_secrets(headers: &mut HeaderMap) -> Vec<String> {
    let lines = headers.get_all(COOKIE).iter().flat_map(|line| line.as_bytes().split(|&byte| byte == b';'));
    let cookies = lines.map(|cookie| String::from_utf8_lossy(cookie).trim().to_owned());
    let (own, others): (Vec<String>, Vec<String>) = cookies.partition(|cookie| cookie.starts_with("fnode-"));
    headers.remove(AUTHORIZATION);
    headers.remove(COOKIE);
    if let Some(kept) = HeaderValue::from_bytes(others.join("; ").as_bytes()).ok().filter(|kept| !kept.is_empty()) {
        headers.insert(COOKIE, kept);
    }
    own.iter().filter_map(|cookie| Some(cookie.split_once('=')?.1.to_owned())).collect()
}

pub(crate) fn not_logged_in(hint: &str) -> ApiError {
    ErrorBody::new(ErrorCode::Unauthorized, "this browser is not logged in, or its link was used", hint).into()
}

/// Whether the browser shows the response as a page.
pub(crate) fn is_navigation(headers: &HeaderMap) -> bool {
    headers.get("sec-fetch-mode").is_some_and(|mode| mode == "navigate")
}

/// An error in the origin of a tool. `screen` is the address on the page that leads into the tool.
pub(crate) fn refusal(ApiError(error): &ApiError, is_navigation: bool, screen: Option<&str>) -> Response {
    let status = StatusCode::from_u16(error.code.status()).unwrap_or(StatusCode::BAD_GATEWAY);
    let (kind, body) = match is_navigation {
        true => ("text/html; charset=utf-8", notice(error, screen)),
        false => ("text/plain; charset=utf-8", format!("{}; {}", error.message, error.hint)),
    };
    let policy = "default-src 'none'; style-src 'unsafe-inline'";
    let headers = [(CONTENT_TYPE, kind), (CACHE_CONTROL, "no-store"), (CONTENT_SECURITY_POLICY, policy)];
    (status, headers, body).into_response()
}

/// A page with one message. If the tool does not respond, it goes on when the tool is back.
fn notice(error: &ErrorBody, screen: Option<&str>) -> String {
    let escape = |text: &str| text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    let (title, more) = (escape(&error.message), escape(&error.hint));
    let refresh = if error.code == ErrorCode::Unreachable { r#"<meta http-equiv="refresh" content="3">"# } else { "" };
    let link = screen.map(|url| format!(r#"<p><a href="{url}" target="_top">Continue in the web UI</a>"#));
    format!(
        "<!doctype html><title>fnode</title><meta name=\"color-scheme\" content=\"light dark\">{refresh}\
         <meta name=\"viewport\" content=\"width=device-width\">\
         <body style=\"font:15px/1.6 system-ui,sans-serif;max-width:44em;margin:20vh auto;padding:0 16px\">\
         <h2>{title}</h2><p>{more}{}",
        link.unwrap_or_default()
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
    fn other_sites_may_only_link_to_a_tool() {
        let host = ("host", "a.12345678.localhost:4681");
        let is_own = |method, more: &[_]| check_site(&method, &map(&[&[host], more].concat()), false).is_ok();
        let foreign = |dest| [("sec-fetch-site", "cross-site"), ("sec-fetch-dest", dest)];
        assert!(is_own(Method::POST, &[("origin", "http://a.12345678.localhost:4681")]));
        assert!(is_own(Method::GET, &foreign("document")));
        assert!(!is_own(Method::POST, &foreign("document")) && !is_own(Method::GET, &foreign("iframe")));
        assert!(!is_own(Method::GET, &[("origin", "http://a.12345678.localhost:8888")]));
        assert!(!is_own(Method::GET, &[("origin", "https://a.12345678.localhost:4681")]));
        assert!(!is_own(Method::GET, &[("origin", "null")]));
    }
}
