//! The HTTP client for object stores. It uses the hyper library, which the node already contains. Certificates are
//! verified with the root certificates of the system. Redirects are not followed: a cloud redirects requests for
//! another region, and the user should know about this.

use std::fmt;
use std::path::{Path, PathBuf};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::body::{Body, Frame, SizeHint};
use hyper::header::{HeaderValue, USER_AGENT};
use hyper_rustls::{ConfigBuilderExt as _, HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector as TcpConnector;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use object_store::client::{
    ClientConfigKey, HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse,
    HttpResponseBody, HttpService,
};
use object_store::{ClientOptions, Error};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, RootCertStore};
use tokio::sync::Notify;

/// Timeout for connecting to a host.
const CONNECT_MAX: Duration = Duration::from_secs(5);
/// Maximum time in which a request sends nothing and has no response. It includes the data in the kernel's buffer.
const SILENCE_MAX: Duration = Duration::from_secs(120);
/// Size of the pieces in which the progress of a request is observed.
const PIECE_BYTES: usize = 64 << 10;
/// Time after which an unused connection is closed.
const IDLE_MAX: Duration = Duration::from_secs(30);

/// Creates clients for the `object_store` library.
#[derive(Debug, Default)]
pub(super) struct Hyper {
    /// A file with root certificates that replace those of the system.
    pub(super) roots: Option<PathBuf>,
}

struct Service {
    client: Client<HttpsConnector<TcpConnector>, ObservedBody>,
    may_be_plain: bool,
    silence_max: Duration,
}

/// The body of a request. It reports each piece that the connection takes, so that a slow line causes no timeout.
struct ObservedBody {
    body: HttpRequestBody,
    rest: Bytes,
    progress: Arc<Notify>,
}

/// Reasons why a request was not sent or has no response.
#[derive(Debug, thiserror::Error)]
pub(super) enum SendFailure {
    #[error("plain HTTP is not allowed")]
    Plain,
    #[error("no response within {} s", .0.as_secs())]
    Silent(Duration),
    #[error("cannot read certificates from {}; correct AWS_CA_BUNDLE", .0.display())]
    Roots(PathBuf),
}

impl fmt::Debug for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Service").field("may_be_plain", &self.may_be_plain).finish_non_exhaustive()
    }
}

impl HttpConnector for Hyper {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let duration = |key| humantime::parse_duration(&options.get_config_value(&key)?).ok();
        let mut tcp = TcpConnector::new();
        tcp.enforce_http(false);
        // The library gives up early on a cloud's metadata address, so that missing credentials are noticed in time.
        tcp.set_connect_timeout(duration(ClientConfigKey::ConnectTimeout).or(Some(CONNECT_MAX)));
        tcp.set_nodelay(true);
        let may_be_plain = options.get_config_value(&ClientConfigKey::AllowHttp).is_some_and(|value| value == "true");
        let generic = |source| Error::Generic { store: "HTTP", source };
        let builder = ClientConfig::builder();
        let tls = match &self.roots {
            Some(path) => builder.with_root_certificates(read_roots(path).map_err(|error| generic(error.into()))?),
            None => match builder.clone().with_native_roots() {
                Ok(tls) => tls,
                // A small container without certificates can still use a store in the local network.
                Err(_) if may_be_plain => builder.with_root_certificates(RootCertStore::empty()),
                Err(error) => return Err(generic(error.into())),
            },
        };
        let tls = tls.with_no_client_auth();
        let connector =
            HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http().enable_http1().wrap_connector(tcp);
        let client = Client::builder(TokioExecutor::new())
            .pool_idle_timeout(IDLE_MAX)
            .pool_timer(TokioTimer::new())
            .build(connector);
        let silence_max = duration(ClientConfigKey::ReadTimeout).unwrap_or(SILENCE_MAX);
        Ok(HttpClient::new(Service { client, may_be_plain, silence_max }))
    }
}

fn read_roots(path: &Path) -> Result<RootCertStore, SendFailure> {
    let mut roots = RootCertStore::empty();
    let text = std::fs::read(path).unwrap_or_default();
    roots.add_parsable_certificates(CertificateDer::pem_slice_iter(&text).flatten());
    if roots.is_empty() { Err(SendFailure::Roots(path.to_owned())) } else { Ok(roots) }
}

impl Body for ObservedBody {
    type Data = Bytes;
    type Error = HttpError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, HttpError>>> {
        while self.rest.is_empty() {
            let Some(frame) = ready!(Pin::new(&mut self.body).poll_frame(cx)) else { return Poll::Ready(None) };
            self.rest = frame?.into_data().unwrap_or_default();
        }
        self.progress.notify_one();
        let length = self.rest.len().min(PIECE_BYTES);
        Poll::Ready(Some(Ok(Frame::data(self.rest.split_to(length)))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.body.size_hint().lower() + self.rest.len() as u64)
    }
}

#[async_trait]
impl HttpService for Service {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if !self.may_be_plain && request.uri().scheme_str() != Some("https") {
            return Err(HttpError::new(HttpErrorKind::Unknown, SendFailure::Plain));
        }
        request
            .headers_mut()
            .insert(USER_AGENT, HeaderValue::from_static(concat!("fnode/", env!("CARGO_PKG_VERSION"))));
        let progress = Arc::new(Notify::new());
        let request = request.map(|body| ObservedBody { body, rest: Bytes::new(), progress: progress.clone() });
        let mut response = pin!(self.client.request(request));
        let response = loop {
            tokio::select! {
                biased;
                response = &mut response => break response,
                () = progress.notified() => {}
                () = tokio::time::sleep(self.silence_max) => {
                    return Err(HttpError::new(HttpErrorKind::Timeout, SendFailure::Silent(self.silence_max)));
                }
            }
        };
        let response = response.map_err(|error| {
            let kind = if error.is_connect() { HttpErrorKind::Connect } else { HttpErrorKind::Interrupted };
            HttpError::new(kind, error)
        })?;
        let (parts, body) = response.into_parts();
        let body = body.map_err(|error| HttpError::new(HttpErrorKind::Interrupted, error));
        Ok(HttpResponse::from_parts(parts, HttpResponseBody::new(body)))
    }
}
