//! Connects the `object_store` library to the client of `http.rs`. Redirects are not followed: a cloud redirects requests
//! for another region, and the user should know about this.

use std::path::PathBuf;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Body, Frame, SizeHint};
use object_store::client::{
    ClientConfigKey, HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse,
    HttpResponseBody, HttpService,
};
use object_store::{ClientOptions, Error};
use tokio::sync::Notify;

use super::http::HttpConfig;

/// Timeout for connecting to a host.
const CONNECT_MAX: Duration = Duration::from_secs(5);
/// Maximum time in which a request sends nothing and has no response. It includes the data in the kernel's buffer.
const SILENCE_MAX: Duration = Duration::from_secs(120);
/// Size of the pieces in which the progress of a request is observed.
const PIECE_BYTES: usize = 64 << 10;

/// Creates clients for the `object_store` library.
#[derive(Debug, Default)]
pub(super) struct StoreConnector {
    /// A file with root certificates that replace those of the system.
    pub(super) roots: Option<PathBuf>,
}

#[derive(Debug)]
struct Service {
    client: reqwest::Client,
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
}

impl HttpConnector for StoreConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let duration = |key| humantime::parse_duration(&options.get_config_value(&key)?).ok();
        let config = HttpConfig {
            roots: self.roots.clone(),
            proxy: options.get_config_value(&ClientConfigKey::ProxyUrl),
            no_proxy: options.get_config_value(&ClientConfigKey::ProxyExcludes).unwrap_or_default(),
            // The library gives up early on a cloud's metadata address, so that missing credentials are noticed in time.
            connect_max: duration(ClientConfigKey::ConnectTimeout).or(Some(CONNECT_MAX)),
            reuses_connections: true,
        };
        let client = config.build().map_err(|error| Error::Generic { store: "HTTP", source: error.into() })?;
        let may_be_plain = options.get_config_value(&ClientConfigKey::AllowHttp).is_some_and(|value| value == "true");
        let silence_max = duration(ClientConfigKey::ReadTimeout).unwrap_or(SILENCE_MAX);
        Ok(HttpClient::new(Service { client, may_be_plain, silence_max }))
    }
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
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if !self.may_be_plain && request.uri().scheme_str() != Some("https") {
            return Err(HttpError::new(HttpErrorKind::Unknown, SendFailure::Plain));
        }
        let progress = Arc::new(Notify::new());
        let request = request.map(|body| ObservedBody { body, rest: Bytes::new(), progress: progress.clone() });
        let request = request.map(reqwest::Body::wrap).try_into().map_err(failed)?;
        let mut response = pin!(self.client.execute(request));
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
        let (parts, body) = hyper::Response::from(response.map_err(failed)?).into_parts();
        // A body that stops, such as that of a list, must not block its reader for ever.
        let limit = self.silence_max;
        let frames = futures::stream::try_unfold(body, move |mut body| async move {
            let silent = |_| HttpError::new(HttpErrorKind::Timeout, SendFailure::Silent(limit));
            let frame = tokio::time::timeout(limit, body.frame()).await.map_err(silent)?;
            Ok::<_, HttpError>(frame.transpose().map_err(failed)?.map(|frame| (frame, body)))
        });
        Ok(HttpResponse::from_parts(parts, HttpResponseBody::new(StreamBody::new(frames))))
    }
}

fn failed(error: reqwest::Error) -> HttpError {
    let kind = if error.is_connect() { HttpErrorKind::Connect } else { HttpErrorKind::Interrupted };
    HttpError::new(kind, error.without_url())
}
