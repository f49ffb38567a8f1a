//! Who may call a service. Users of the node need no token on loopback. Everybody else needs the token of a public
//! service. A browser runs as its user but acts for any web site, so other sites need the token, too.

use axum::body::Body;
use hyper::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
    ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE, ACCESS_CONTROL_REQUEST_HEADERS,
    ACCESS_CONTROL_REQUEST_METHOD, HOST, HeaderValue, ORIGIN,
};
use hyper::{HeaderMap, Method, Response, StatusCode};

use super::error::GatewayError;

/// With these headers, a reverse proxy says that it acts for somebody else, whatever its own account is.
const OF_PROXIES: [&str; 3] = ["forwarded", "x-forwarded-for", "via"];

/// Checks a request that has no valid token. `is_user` says whether its connection belongs to a user of the node.
pub(super) fn check_without_token(
    is_user: bool,
    is_tls: bool,
    method: &Method,
    headers: &HeaderMap,
) -> Result<(), GatewayError> {
    if !is_user || OF_PROXIES.iter().any(|name| headers.contains_key(*name)) {
        return Err(GatewayError::NoToken);
    }
    let text = |name: &str| headers.get(name).map(|value| value.to_str().unwrap_or("?"));
    // Browsers always send the header. A foreign name means DNS rebinding.
    let host = text(HOST.as_str()).unwrap_or("localhost");
    let scheme = if is_tls { "https://" } else { "http://" };
    let is_own_origin = text(ORIGIN.as_str()).is_none_or(|origin| origin.strip_prefix(scheme) == Some(host));
    // Images and scripts are requested without an origin. A link from another site shows that site nothing.
    let is_own_site = text("sec-fetch-site").is_none_or(|site| site == "same-origin" || site == "none")
        || (method == Method::GET && text("sec-fetch-dest") == Some("document"));
    if is_loopback(host) && is_own_origin && is_own_site { Ok(()) } else { Err(GatewayError::ForeignSite) }
}

/// The port does not matter, because an SSH tunnel may use any.
#[must_use]
pub fn is_loopback(host: &str) -> bool {
    let name = host.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok()).map_or(host, |(name, _)| name);
    matches!(name, "127.0.0.1" | "localhost" | "[::1]")
}

/// The response for a browser that asks whether it may send a request to a public service. It asks without the token.
pub(super) fn preflight(method: &Method, headers: &HeaderMap) -> Option<Response<Body>> {
    let wanted = headers.get(ACCESS_CONTROL_REQUEST_METHOD).filter(|_| method == Method::OPTIONS)?;
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::NO_CONTENT;
    response.headers_mut().insert(ACCESS_CONTROL_ALLOW_METHODS, wanted.clone());
    response.headers_mut().insert(ACCESS_CONTROL_MAX_AGE, HeaderValue::from_static("600"));
    if let Some(wanted) = headers.get(ACCESS_CONTROL_REQUEST_HEADERS) {
        response.headers_mut().insert(ACCESS_CONTROL_ALLOW_HEADERS, wanted.clone());
    }
    Some(response)
}

pub(super) fn allow_all_origins(headers: &mut HeaderMap) {
    headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"));
    headers.insert(ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static("*"));
}

#[cfg(test)]
mod tests {
    use super::super::headers::tests::map;
    use super::*;

    #[test]
    fn only_users_of_the_node_and_their_own_pages_need_no_token() {
        let check = |pairs: &[(&'static str, &str)]| check_without_token(true, false, &Method::GET, &map(pairs));
        let host = ("host", "localhost:4683");
        assert_eq!(check_without_token(false, false, &Method::GET, &map(&[host])), Err(GatewayError::NoToken));
        assert_eq!(check(&[host, ("origin", "http://localhost:4683")]), Ok(()));
        assert_eq!(check(&[host, ("sec-fetch-site", "same-site"), ("sec-fetch-dest", "document")]), Ok(()));
        assert_eq!(check(&[host, ("x-forwarded-for", "192.0.2.1")]), Err(GatewayError::NoToken));
        for foreign in [
            &[("host", "evil.example:4683")][..],
            &[host, ("origin", "http://localhost:8888")],
            &[host, ("origin", "https://localhost:4683")],
            &[host, ("origin", "null")],
            &[host, ("sec-fetch-site", "cross-site"), ("sec-fetch-dest", "iframe")],
        ] {
            assert_eq!(check(foreign), Err(GatewayError::ForeignSite), "{foreign:?}");
        }
    }
}
