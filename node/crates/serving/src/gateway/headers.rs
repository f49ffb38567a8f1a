//! Rewrites the headers of forwarded messages (RFC 9110, section 7.6). Nothing here is specific to models.
//!
//! The server sees requests for `localhost` from its own origin, because tools such as JupyterLab refuse all others.
//! The gateway must therefore check the origin itself (`access.rs`).

use std::net::IpAddr;

use api::replica::{LOAD_HEADER, RETRY_HEADER, SHADOW_HEADER};
use hyper::HeaderMap;
use hyper::header::{
    AUTHORIZATION, CONNECTION, COOKIE, EXPECT, Entry, HOST, HeaderName, HeaderValue, LOCATION, ORIGIN,
    PROXY_AUTHENTICATE, PROXY_AUTHORIZATION, SET_COOKIE, TE, TRANSFER_ENCODING, UPGRADE,
};

/// Browsers send the cookies of a host to all of its ports, also the session cookie of the web page.
const OWN_COOKIES: &[u8] = b"fnode-";
const SERVER_ORIGIN: &str = "http://localhost";
const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const FORWARDED_PREFIX: HeaderName = HeaderName::from_static("x-forwarded-prefix");
const HOP_BY_HOP: [HeaderName; 8] = [
    CONNECTION,
    HeaderName::from_static("keep-alive"),
    HeaderName::from_static("proxy-connection"),
    PROXY_AUTHENTICATE,
    PROXY_AUTHORIZATION,
    TE,
    TRANSFER_ENCODING,
    UPGRADE,
];

/// Whether a request opens a WebSocket. Other upgrades are ignored: with HTTP/2, a client could reach any path.
pub(super) fn is_websocket(headers: &HeaderMap) -> bool {
    headers.get(UPGRADE).is_some_and(|protocol| protocol.as_bytes().eq_ignore_ascii_case(b"websocket"))
}

pub(super) fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then_some(token.trim())
}

pub(super) fn cookie<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a [u8]> {
    cookies(headers).find_map(|cookie| cookie.strip_prefix(name.as_bytes())?.strip_prefix(b"="))
}

fn cookies(headers: &HeaderMap) -> impl Iterator<Item = &[u8]> {
    headers.get_all(COOKIE).iter().flat_map(|line| line.as_bytes().split(|&byte| byte == b';')).map(<[u8]>::trim_ascii)
}

/// `prefix` is the part of the path that the server does not see. It is `None` if the server gets the whole path.
pub(super) fn rewrite_request(
    headers: &mut HeaderMap,
    client: &HeaderValue,
    is_tls: bool,
    prefix: Option<&HeaderValue>,
) {
    let host = headers.get(HOST).cloned();
    // A proxy on this machine may have ended TLS. A proxy on another machine has sent the request without it.
    let is_https =
        is_tls || (headers.get(FORWARDED_PROTO).is_some_and(|protocol| protocol == "https") && is_loopback(client));
    remove_hop_by_hop(headers, is_websocket(headers));
    let forged: Vec<HeaderName> = headers.keys().filter(|name| is_reserved(name.as_str())).cloned().collect();
    for name in forged.into_iter().chain([EXPECT]) {
        headers.remove(name);
    }
    if bearer_token(headers).is_some() {
        headers.remove(AUTHORIZATION);
    }
    if headers.contains_key(COOKIE) {
        let kept: Vec<&[u8]> = cookies(headers).filter(|cookie| !cookie.starts_with(OWN_COOKIES)).collect();
        match HeaderValue::from_bytes(&kept.join(&b"; "[..])) {
            Ok(kept) if !kept.is_empty() => headers.insert(COOKIE, kept),
            _ => headers.remove(COOKIE),
        };
    }
    headers.insert(HOST, HeaderValue::from_static("localhost"));
    if let Some(host) = host {
        headers.insert(FORWARDED_HOST, host);
    }
    if headers.contains_key(ORIGIN) {
        headers.insert(ORIGIN, HeaderValue::from_static(SERVER_ORIGIN));
    }
    headers.insert(FORWARDED_FOR, client.clone());
    headers.insert(FORWARDED_PROTO, HeaderValue::from_static(if is_https { "https" } else { "http" }));
    if let Some(prefix) = prefix {
        headers.insert(FORWARDED_PREFIX, prefix.clone());
    }
}

fn is_loopback(client: &HeaderValue) -> bool {
    client.to_str().is_ok_and(|address| address.parse::<IpAddr>().is_ok_and(|address| address.is_loopback()))
}

/// Whether a server would take this header for a statement of the gateway. CGI and WSGI do not tell `_` from `-`.
fn is_reserved(name: &str) -> bool {
    if name.contains('_') {
        let name = name.replace('_', "-");
        return is_reserved(&name) || matches!(name.as_str(), "content-length" | "transfer-encoding");
    }
    name.starts_with("x-forwarded-") || ["forwarded", "x-real-ip", SHADOW_HEADER].contains(&name)
}

pub(super) fn rewrite_response(headers: &mut HeaderMap, is_websocket: bool, prefix: Option<&HeaderValue>) {
    remove_hop_by_hop(headers, is_websocket);
    headers.remove(LOAD_HEADER);
    headers.remove(RETRY_HEADER);
    if let Entry::Occupied(entry) = headers.entry(SET_COOKIE) {
        let cookies: Vec<HeaderValue> = entry.remove_entry_mult().1.collect();
        for cookie in cookies.into_iter().filter(|cookie| !cookie.as_bytes().starts_with(OWN_COOKIES)) {
            headers.append(SET_COOKIE, cookie);
        }
    }
    if let Some(location) = headers.get(LOCATION).and_then(|location| outer_location(location, prefix)) {
        headers.insert(LOCATION, location);
    }
}

/// Where a redirect to the server itself leads for the client. `None` if it needs no change.
fn outer_location(location: &HeaderValue, prefix: Option<&HeaderValue>) -> Option<HeaderValue> {
    let location = location.to_str().ok()?;
    let after_host = [SERVER_ORIGIN, "http://127.0.0.1"].into_iter().find_map(|origin| location.strip_prefix(origin));
    let path = after_host.map_or(location, |rest| rest.trim_start_matches(|c: char| c == ':' || c.is_ascii_digit()));
    if !path.starts_with('/') || path.starts_with("//") {
        return None;
    }
    let prefix = prefix.and_then(|prefix| prefix.to_str().ok()).unwrap_or_default();
    let has_prefix = path.strip_prefix(prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with(['/', '?']));
    HeaderValue::from_str(&[if has_prefix { "" } else { prefix }, path].concat()).ok()
}

fn remove_hop_by_hop(headers: &mut HeaderMap, is_websocket: bool) {
    let listed = headers.get_all(CONNECTION).iter().flat_map(|line| line.as_bytes().split(|&byte| byte == b','));
    let listed = listed.map(<[u8]>::trim_ascii).filter(|name| !name.eq_ignore_ascii_case(b"keep-alive"));
    let listed: Vec<HeaderName> = listed.filter_map(|name| HeaderName::from_bytes(name).ok()).collect();
    for name in listed.into_iter().chain(HOP_BY_HOP) {
        headers.remove(name);
    }
    if is_websocket {
        headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
        headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in crate::gateway) fn map(pairs: &[(&'static str, &str)]) -> HeaderMap {
        pairs.iter().map(|(name, value)| (HeaderName::from_static(name), value.parse().unwrap())).collect()
    }

    #[test]
    fn a_request_loses_secrets_and_forged_headers() {
        let mut headers = map(&[
            ("host", "alpha:4683"),
            ("origin", "http://alpha:4683"),
            ("authorization", "bearer secret"),
            ("cookie", "fnode-1a2b=secret; theme=dark"),
            ("cookie", "fnode-session=7"),
            ("connection", "Upgrade, X-Private, Host"),
            ("upgrade", "h2c"),
            ("x-private", "1"),
            ("x-forwarded-for", "192.0.2.66"),
            ("x-forwarded-prefix", "/forged"),
            ("x-forwarded-proto", "https"),
            ("x_forwarded_for", "192.0.2.66"),
            ("x-real-ip", "192.0.2.66"),
            ("fnode-shadow", "1"),
        ]);
        rewrite_request(&mut headers, &HeaderValue::from_static("192.0.2.1"), false, None);
        let expected = [
            ("host", "localhost"),
            ("origin", "http://localhost"),
            ("cookie", "theme=dark"),
            ("x-forwarded-for", "192.0.2.1"),
            ("x-forwarded-host", "alpha:4683"),
            ("x-forwarded-proto", "http"),
        ];
        assert_eq!(headers, map(&expected));
    }

    #[test]
    fn a_server_cannot_set_our_cookies() {
        let mut headers = map(&[("set-cookie", "fnode-1a2b=x"), ("set-cookie", "a=b"), ("fnode-load", "3")]);
        rewrite_response(&mut headers, false, None);
        assert_eq!(headers, map(&[("set-cookie", "a=b")]));
    }

    #[test]
    fn redirects_stay_below_the_prefix() {
        let prefix = HeaderValue::from_static("/services/a");
        for (location, expected) in [
            ("/docs", "/services/a/docs"),
            ("http://127.0.0.1:8000/docs/", "/services/a/docs/"),
            ("/services/a/docs", "/services/a/docs"),
            ("http://localhost.example/x", "http://localhost.example/x"),
            ("//example.org/", "//example.org/"),
            ("docs", "docs"),
        ] {
            let mut headers = map(&[("location", location)]);
            rewrite_response(&mut headers, false, Some(&prefix));
            assert_eq!(headers[LOCATION], expected);
        }
    }
}
