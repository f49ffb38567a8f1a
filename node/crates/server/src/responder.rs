//! Serves one connection: authenticates each request, checks the access rights, calls the handler, and adds the
//! headers that every response has.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::http::{HeaderValue, Request};
use axum::response::{IntoResponse as _, Response};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::access::Access;
use crate::error::ApiError;
use crate::guard::{Caller, Guard};
use crate::page::{assets, tools};
use crate::routes::{Shared, router};
use crate::{CHALLENGE_HEADER, PROOF_HEADER, VERSION_HEADER};

/// Maximum time to send the headers of a request. This is also the maximum time between two requests on a connection.
const HEAD_MAX: Duration = Duration::from_secs(30);
/// The same time for unknown callers.
pub(crate) const STRANGER_HEAD_MAX: Duration = Duration::from_secs(5);
/// Size of the buffer for unread data of a connection, in bytes. Larger request headers are refused.
const BUFFER_MAX: usize = 64 << 10;

pub(crate) struct Responder {
    guard: Guard,
    access: Access,
    router: Router,
    shared: Shared,
}

impl Responder {
    pub(crate) fn new(guard: Guard, shared: Shared) -> Self {
        Self { guard, access: Access::new(shared.api.node.clone()), router: router(shared.clone()), shared }
    }

    /// Returns when the client has closed the connection, or when the node shuts down.
    pub(crate) async fn serve<S>(self: Arc<Self>, stream: S, caller: Caller)
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let is_known = matches!(caller, Caller::Owner { .. } | Caller::User { .. } | Caller::Job(_));
        let mut closing = self.shared.closing.clone();
        let service = service_fn(move |request| self.clone().respond(caller.clone(), request));
        let mut http = http1::Builder::new();
        http.timer(TokioTimer::new()).header_read_timeout(if is_known { HEAD_MAX } else { STRANGER_HEAD_MAX });
        http.max_buf_size(BUFFER_MAX);
        let mut connection = Box::pin(http.serve_connection(TokioIo::new(stream), service).with_upgrades());
        let result = tokio::select! {
            result = connection.as_mut() => result,
            () = async { drop(closing.wait_for(|&closing| closing).await) } => {
                connection.as_mut().graceful_shutdown();
                connection.await
            }
        };
        if let Err(error) = result {
            tracing::trace!(%error, "a connection to the API failed");
        }
    }

    async fn respond(self: Arc<Self>, caller: Caller, request: Request<Incoming>) -> Result<Response, Infallible> {
        let headers = request.headers();
        let is_loopback = caller == Caller::Anonymous { is_tls: false };
        if let Some(job) = self.shared.page.tools.find(headers).filter(|_| is_loopback) {
            return Ok(tools::forward(&self.shared.api.node, job, request).await.into_response());
        }
        let challenge = headers.get(CHALLENGE_HEADER).filter(|_| is_loopback);
        let proof = challenge.and_then(|challenge| self.guard.answer_challenge(challenge.as_bytes()));
        // Only browsers send `Sec-Fetch-Site`. For programs on this machine, compression would only cost time.
        let encodings = headers.get("accept-encoding").and_then(|value| value.to_str().ok()).unwrap_or_default();
        let wants_gzip = encodings.contains("gzip") && headers.contains_key("sec-fetch-site");
        let mut response = self.call_handler(caller, request).await.into_response();
        for (name, value) in [
            (VERSION_HEADER, env!("CARGO_PKG_VERSION")),
            ("x-content-type-options", "nosniff"),
            ("cache-control", "no-store"),
            ("content-security-policy", assets::SANDBOX_POLICY),
            ("cross-origin-resource-policy", "same-origin"),
            ("referrer-policy", "same-origin"),
        ] {
            response.headers_mut().entry(name).or_insert(HeaderValue::from_static(value));
        }
        if let Some(proof) = proof.and_then(|proof| HeaderValue::from_str(&proof).ok()) {
            response.headers_mut().insert(PROOF_HEADER, proof);
        }
        Ok(if wants_gzip { assets::compress(response).await } else { response })
    }

    async fn call_handler(&self, caller: Caller, mut request: Request<Incoming>) -> Result<Response, ApiError> {
        let (caller, person) = self.guard.check(caller, request.uri(), request.headers())?;
        self.access.check(&caller, &mut request).await?;
        let is_anonymous = matches!(caller, Caller::Anonymous { .. });
        request.extensions_mut().insert(caller);
        if let Some(person) = person {
            request.extensions_mut().insert(person);
        }
        let response = TowerToHyperService::new(self.router.clone()).call(request);
        // A stranger must not occupy a connection with a body that never ends.
        let Ok(response) = match is_anonymous {
            true => tokio::time::timeout(HEAD_MAX, response).await.map_err(|_| daemon::NodeError::Timeout)?,
            false => response.await,
        };
        Ok(response)
    }
}
