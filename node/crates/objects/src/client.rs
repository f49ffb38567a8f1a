//! The HTTP client for object stores. It uses the hyper library, which the node already contains. Certificates are
//! verified with the root certificates of the system. Redirects are not followed: a cloud redirects requests for
//! another region, and the user should know about this.

use std::fmt;
use std::time::Duration;

use async_trait::async_trait;
use http_body_util::BodyExt as _;
use hyper_rustls::{ConfigBuilderExt as _, HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector as TcpConnector;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use object_store::client::{
    ClientConfigKey, HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse,
    HttpResponseBody, HttpService,
};
use object_store::{ClientOptions, Error};
use rustls::{ClientConfig, RootCertStore};

/// Timeout for connecting to a host.
const CONNECT_MAX: Duration = Duration::from_secs(5);
/// Timeout between the start of a request and the start of its response. It allows a part of 8 MiB on a slow line.
const ANSWER_MAX: Duration = Duration::from_secs(120);
/// Time after which an unused connection is closed.
const IDLE_MAX: Duration = Duration::from_secs(30);

/// Creates clients for the `object_store` library.
#[derive(Debug)]
pub(super) struct Hyper;

struct Service {
    client: Client<HttpsConnector<TcpConnector>, HttpRequestBody>,
    may_be_plain: bool,
}

/// Reasons why a request was not sent or has no response.
#[derive(Debug, thiserror::Error)]
pub(super) enum SendFailure {
    #[error("plain HTTP is not allowed")]
    Plain,
    #[error("no response within {} s", ANSWER_MAX.as_secs())]
    Silent,
}

impl fmt::Debug for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Service").field("may_be_plain", &self.may_be_plain).finish_non_exhaustive()
    }
}

impl HttpConnector for Hyper {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let mut tcp = TcpConnector::new();
        tcp.enforce_http(false);
        tcp.set_connect_timeout(Some(CONNECT_MAX));
        tcp.set_nodelay(true);
        let may_be_plain = options.get_config_value(&ClientConfigKey::AllowHttp).is_some_and(|value| value == "true");
        let generic = |source: std::io::Error| Error::Generic { store: "HTTP", source: Box::new(source) };
        let tls = match ClientConfig::builder().with_native_roots() {
            Ok(tls) => tls.with_no_client_auth(),
            // A small container without certificates can still use a store in the local network.
            Err(_) if may_be_plain => {
                ClientConfig::builder().with_root_certificates(RootCertStore::empty()).with_no_client_auth()
            }
            Err(error) => return Err(generic(error)),
        };
        let connector =
            HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http().enable_http1().wrap_connector(tcp);
        let client = Client::builder(TokioExecutor::new())
            .pool_idle_timeout(IDLE_MAX)
            .pool_timer(TokioTimer::new())
            .build(connector);
        Ok(HttpClient::new(Service { client, may_be_plain }))
    }
}

#[async_trait]
impl HttpService for Service {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if !self.may_be_plain && request.uri().scheme_str() != Some("https") {
            return Err(HttpError::new(HttpErrorKind::Unknown, SendFailure::Plain));
        }
        let response = tokio::time::timeout(ANSWER_MAX, self.client.request(request)).await;
        let response = response.map_err(|_| HttpError::new(HttpErrorKind::Timeout, SendFailure::Silent))?;
        let response = response.map_err(|error| {
            let kind = if error.is_connect() { HttpErrorKind::Connect } else { HttpErrorKind::Interrupted };
            HttpError::new(kind, error)
        })?;
        let (parts, body) = response.into_parts();
        let body = body.map_err(|error| HttpError::new(HttpErrorKind::Interrupted, error));
        Ok(HttpResponse::from_parts(parts, HttpResponseBody::new(body)))
    }
}
