//! The HTTP client for servers outside of the cluster: object stores, receivers of webhooks, and downloads. It verifies
//! certificates, uses the proxies of the environment, and leaves redirects to its callers.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use reqwest::redirect::Policy;
use reqwest::{Certificate, Client, NoProxy, Proxy};

/// A proxy would take these for its own machine: loopback, and the addresses at which a cloud hands out credentials.
const NEVER_PROXIED: &str =
    "localhost,127.0.0.0/8,::1,169.254.0.0/16,fe80::/10,fd00:ec2::/32,fd20:ce::254,metadata.google.internal";
/// Time after which an unused connection is closed.
const IDLE_MAX: Duration = Duration::from_secs(30);

/// What an object store can set for its client.
#[derive(Default)]
pub(super) struct HttpConfig {
    /// A file with root certificates that replace those of the system.
    pub(super) roots: Option<PathBuf>,
    /// Replaces the proxies of the environment.
    pub(super) proxy: Option<String>,
    /// Hosts in addition to `NO_PROXY`.
    pub(super) no_proxy: String,
    pub(super) connect_max: Option<Duration>,
    /// A server can close an idle connection while a request is sent. This is only for callers that repeat requests.
    pub(super) reuses_connections: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum HttpConfigError {
    #[error("cannot read certificates from {}; correct AWS_CA_BUNDLE", .0.display())]
    Roots(PathBuf),
    /// It has the name of the variable. The value may contain a password.
    #[error("{0} is not the address of a proxy; write http://HOST:PORT")]
    Proxy(String),
    #[error("cannot set up TLS: {0}; check the certificates of the system")]
    Tls(String),
}

/// The client of this process for webhooks and downloads.
///
/// # Errors
/// [`HttpConfigError`].
pub fn client() -> Result<&'static Client, &'static HttpConfigError> {
    static CLIENT: OnceLock<Result<Client, HttpConfigError>> = OnceLock::new();
    CLIENT.get_or_init(|| HttpConfig::default().build()).as_ref()
}

/// The innermost cause of a failed request. The outer ones have the URL, which may be a secret.
pub fn root_cause(error: &(dyn Error + 'static)) -> String {
    let mut texts: Vec<String> = causes(error).map(ToString::to_string).collect();
    let is_proxy = texts.iter().any(|text| text.starts_with("tunnel error"));
    let last = texts.pop().unwrap_or_default();
    if is_proxy { format!("the proxy made no connection: {}", last.trim_start_matches("tunnel error: ")) } else { last }
}

/// An error, its source, and so on.
pub(super) fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| error.source())
}

impl HttpConfig {
    pub(super) fn build(&self) -> Result<Client, HttpConfigError> {
        // This fails only if it is installed already.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let proxies = self.proxies()?;
        let builder = || {
            let mut builder = Client::builder()
                .user_agent(concat!("fnode/", env!("CARGO_PKG_VERSION")))
                .redirect(Policy::none())
                .pool_idle_timeout(IDLE_MAX)
                .pool_max_idle_per_host(if self.reuses_connections { usize::MAX } else { 0 })
                // The callers decide how long a server may be silent.
                .tcp_user_timeout(None)
                .no_proxy();
            if let Some(limit) = self.connect_max {
                builder = builder.connect_timeout(limit);
            }
            proxies.iter().cloned().fold(builder, reqwest::ClientBuilder::proxy)
        };
        let built = match &self.roots {
            Some(path) => builder().tls_certs_only(read_roots(path)?).build(),
            // A small container without certificates can still use plain HTTP in the local network.
            None => builder().build().or_else(|_| builder().tls_certs_only([]).build()),
        };
        built.map_err(|error| HttpConfigError::Tls(root_cause(&error)))
    }

    /// The library can read the environment itself, but would then send [`NEVER_PROXIED`] to the proxy.
    fn proxies(&self) -> Result<Vec<Proxy>, HttpConfigError> {
        let direct = format!("{NEVER_PROXIED},{},{}", self.no_proxy, variable("no_proxy").unwrap_or_default().1);
        if direct.split(',').any(|host| host.trim() == "*") {
            return Ok(Vec::new());
        }
        let direct = direct.split(',').map(bare_host).collect::<Vec<_>>().join(",");
        let found = match &self.proxy {
            Some(url) => vec![Some(("AWS_PROXY_URL (GOOGLE_, AZURE_)".to_owned(), Proxy::all(url)))],
            None => vec![
                variable("https_proxy").map(|(name, url)| (name, Proxy::https(url))),
                variable("http_proxy").map(|(name, url)| (name, Proxy::http(url))),
                variable("all_proxy").map(|(name, url)| (name, Proxy::all(url))),
            ],
        };
        let checked = found.into_iter().flatten().map(|(name, proxy)| proxy.map_err(|_| HttpConfigError::Proxy(name)));
        checked.map(|proxy| Ok(proxy?.no_proxy(NoProxy::from_string(&direct)))).collect()
    }
}

/// The library knows neither `*.lab` nor `host:9000`.
fn bare_host(entry: &str) -> &str {
    let entry = entry.trim().trim_start_matches('*');
    let host = entry.rsplit_once(':').map(|(host, _)| host).filter(|host| !host.contains(':') || host.ends_with(']'));
    host.unwrap_or(entry).trim_matches(['[', ']'])
}

/// The name and the value. Lower case comes first, as in curl.
fn variable(name: &str) -> Option<(String, String)> {
    let read = |name: String| std::env::var(&name).ok().filter(|value| !value.is_empty()).map(|value| (name, value));
    read(name.to_owned()).or_else(|| read(name.to_ascii_uppercase()))
}

fn read_roots(path: &Path) -> Result<Vec<Certificate>, HttpConfigError> {
    let roots = std::fs::read(path).ok().and_then(|text| Certificate::from_pem_bundle(&text).ok());
    roots.filter(|roots| !roots.is_empty()).ok_or_else(|| HttpConfigError::Roots(path.to_owned()))
}

#[cfg(test)]
mod tests {
    #[test]
    fn exceptions_from_proxies_lose_stars_and_ports() {
        let entries = [" *.lab", "minio:9000", "[fd00::1]:9000", "::1", "fe80::/10", "10.0.0.0/8"];
        assert_eq!(entries.map(super::bare_host), [".lab", "minio", "fd00::1", "::1", "fe80::/10", "10.0.0.0/8"]);
    }
}
