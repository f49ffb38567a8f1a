//! Accepts connections and serves HTTP on them. The API, the page for the lab, the gateway and the replicas use this,
//! each with its own limits. They decide themselves who a client is.

mod counts;

use std::convert::Infallible;
use std::error::Error;
use std::io;
use std::time::Duration;

use hyper::body::{Body, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};

pub use counts::{ConnectionCounts, CountedConnection};

/// Time to wait after a failure to accept a connection, for example because too many files are open.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The limits of one HTTP connection.
#[derive(Clone, Copy, Debug)]
pub struct HttpLimits {
    /// Maximum time until the headers of the next request are complete. `None` for no limit.
    pub head_max: Option<Duration>,
    /// Size of the buffer for unread data, in bytes. Larger request headers are refused. `None` for about 400 KiB.
    pub buffer_max: Option<usize>,
    /// Whether the connection may carry more than one request.
    pub keep_alive: bool,
}

/// Waits for the next connection, and repeats `try_accept` after each failure. `server` is its name in the log.
pub async fn accept<T, F>(server: &str, try_accept: impl Fn() -> F) -> T
where
    F: Future<Output = io::Result<T>>,
{
    loop {
        match try_accept().await {
            Ok(connection) => return connection,
            Err(error) => tracing::debug!(%error, "cannot accept a connection to {server}"),
        }
        tokio::time::sleep(ACCEPT_PAUSE).await;
    }
}

/// Answers the requests of a connection until it ends. After `closing`, only the request that has begun is finished.
pub fn serve_http<F, B>(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    limits: HttpLimits,
    closing: impl Future<Output = ()> + Send,
    respond: impl Fn(Request<Incoming>) -> F + Send,
) -> impl Future<Output = ()> + Send
where
    F: Future<Output = Result<Response<B>, Infallible>> + Send,
    B: Body<Data: Send, Error: Into<Box<dyn Error + Send + Sync>>> + Send + 'static,
{
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new());
    http.header_read_timeout(limits.head_max);
    http.keep_alive(limits.keep_alive);
    if let Some(bytes) = limits.buffer_max {
        http.max_buf_size(bytes);
    }
    let connection = http.serve_connection(TokioIo::new(stream), service_fn(respond)).with_upgrades();
    // The state of a connection is large, and each caller's future would contain it several times.
    let mut connection = Box::pin(connection);
    async move {
        let result = tokio::select! {
            result = connection.as_mut() => result,
            () = closing => {
                connection.as_mut().graceful_shutdown();
                connection.await
            }
        };
        if let Err(error) = result {
            tracing::trace!(%error, "an HTTP connection failed");
        }
    }
}
