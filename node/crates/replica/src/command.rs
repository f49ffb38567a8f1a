//! A replica whose server is a command, such as vLLM or JupyterLab. Requests, streams and WebSockets are passed through
//! without buffering.

use std::io;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use api::replica::{CONTAINER_PORT_VARIABLE, expand};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Either, Empty};
use hyper::StatusCode;
use hyper::body::{Body as _, Incoming};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::header::{self as names, HeaderMap, HeaderValue};
use hyper_util::rt::TokioIo;
use rustix::process::{Pid, Signal};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};

use crate::response::{HttpError, ReplicaResponse, UploadRequest, header};
use crate::server::{Admission, Backend, POLL_INTERVAL, Replica};
use crate::upload::Upload;
use crate::{ReplicaError, SocketDirectory, child_command, lock, python};

/// Maximum time for which an idle connection is used again. gunicorn closes them after 2 seconds.
const IDLE_TIME: Duration = Duration::from_millis(1_500);
const IDLE_CONNECTIONS_MAX: usize = 64;
const HEALTH_INTERVAL: Duration = Duration::from_secs(10);
/// The replica ends if the health path of a command that was ready fails for this time.
const UNHEALTHY_TIME: Duration = Duration::from_secs(60);

type Sender = SendRequest<Either<Upload, Empty<Bytes>>>;

pub(crate) struct Proxy {
    port: u16,
    /// An engine accepts connections to the port before the server does. So only a response shows that it is ready.
    is_container: bool,
    /// The command listens here instead of on the port, if this file exists.
    socket: PathBuf,
    /// The path of the service at a gateway.
    public_prefix: String,
    /// Whether the command expects that prefix in its requests. Gateways remove it.
    keeps_prefix: bool,
    idle: Mutex<Vec<(Instant, Sender)>>,
}

/// Runs the command, and returns why it is not running any more.
pub(crate) async fn run(
    replica: &Arc<Replica>,
    command: &[String],
    health_path: &str,
    sockets: &SocketDirectory,
) -> Result<(), ReplicaError> {
    let container_port = std::env::var(CONTAINER_PORT_VARIABLE).ok().and_then(|port| port.parse().ok());
    let proxy = Arc::new(Proxy {
        port: match container_port {
            Some(port) => port,
            None => std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?.port(),
        },
        is_container: container_port.is_some(),
        socket: sockets.short_path.join("command.sock"),
        public_prefix: format!("/services/{}", replica.config.service),
        keeps_prefix: keeps_prefix(command),
        idle: Mutex::default(),
    });
    if proxy.is_container {
        // The supervisor of the container starts the command, and stops it when this process has ended.
        return tokio::select! {
            result = emptied_after_signal(replica) => Ok(result?),
            () = proxy.watch_health(replica, health_path) => Err(ReplicaError::Unhealthy(health_path.to_owned())),
        };
    }
    let (port, socket) = (proxy.port.to_string(), proxy.socket.display().to_string());
    let variables = [("PORT", &port), ("FNODE_SERVICE_SOCKET", &socket), ("FNODE_PREFIX", &proxy.public_prefix)];
    // As a variable, `FNODE_SOCKET` names the socket of the node. So it is replaced only in the arguments.
    let expand_all = |word: &String| {
        variables.iter().fold(expand(word, "FNODE_SOCKET", &socket), |word, (name, value)| expand(&word, name, value))
    };
    let words: Vec<String> = command.iter().map(expand_all).collect();
    let (program, arguments) = words.split_first().ok_or(ReplicaError::Config)?;
    let program = if program == "python" { python() } else { program };
    let child = child_command(program, &replica.config).args(arguments).envs(variables).stdin(Stdio::null()).spawn();
    let mut child = child.map_err(|source| ReplicaError::Start { program: program.to_owned(), source })?;
    let pid = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
    let stop = async {
        emptied_after_signal(replica).await?;
        if let Some(pid) = pid {
            rustix::process::kill_process(pid, Signal::TERM)?;
        }
        std::future::pending::<io::Result<()>>().await
    };
    tokio::select! {
        biased;
        status = child.wait() => Err(ReplicaError::CommandEnded(status?)),
        result = stop => Ok(result?),
        () = proxy.watch_health(replica, health_path) => Err(ReplicaError::Unhealthy(health_path.to_owned())),
    }
}

async fn emptied_after_signal(replica: &Replica) -> io::Result<()> {
    tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())?.recv().await;
    replica.emptied().await;
    Ok(())
}

/// Whether the command gets its prefix. With `--root-path`, uvicorn and its relatives add it to each path.
fn keeps_prefix(command: &[String]) -> bool {
    let line = expand(&command.join(" "), "FNODE_PREFIX", "\0");
    line.rsplit('\0').skip(1).any(|before| !before.trim_end_matches([' ', '=', '"', '\'']).ends_with("--root-path"))
}

async fn open(stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) -> io::Result<Sender> {
    let (sender, connection) = handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
    tokio::spawn(connection.with_upgrades());
    Ok(sender)
}

impl Proxy {
    fn host(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// The prefix of all paths that the command sees.
    fn prefix(&self) -> &str {
        if self.keeps_prefix { &self.public_prefix } else { "" }
    }

    async fn connect(&self) -> io::Result<Sender> {
        if self.socket.exists() {
            return open(UnixStream::connect(&self.socket).await?).await;
        }
        let stream = TcpStream::connect(("127.0.0.1", self.port)).await?;
        stream.set_nodelay(true)?;
        open(stream).await
    }

    async fn is_healthy(&self, path: &str) -> bool {
        let check = async {
            let mut sender = self.connect().await.ok()?;
            if path.is_empty() && !self.is_container {
                return Some(true);
            }
            let asked = if path.is_empty() { "/" } else { path };
            let request = hyper::Request::get(format!("{}{asked}", self.prefix())).header(names::HOST, self.host());
            let response = sender.send_request(request.body(Either::Right(Empty::new())).ok()?).await.ok()?;
            let is_healthy = path.is_empty() || response.status().is_success();
            // A server may log an error if its client leaves early.
            let _ = http_body_util::Limited::new(response.into_body(), 1 << 20).collect().await;
            Some(is_healthy)
        };
        tokio::time::timeout(HEALTH_INTERVAL, check).await == Ok(Some(true))
    }

    /// Makes the replica ready when the command is. Returns when the command has become unhealthy.
    async fn watch_health(self: &Arc<Self>, replica: &Replica, path: &str) {
        let answer = if path.is_empty() { String::new() } else { format!(" and answers {}{path}", self.prefix()) };
        let port = if self.is_container { "its port".to_owned() } else { format!("$PORT ({})", self.port) };
        eprintln!("fnode replica: waiting until the command listens on {port}{answer}");
        let started = Instant::now();
        while !self.is_healthy(path).await {
            tokio::time::sleep((started.elapsed() / 20).clamp(POLL_INTERVAL, Duration::from_secs(1))).await;
        }
        replica.set_ready(Backend::Command(self.clone()));
        let mut healthy_at = Instant::now();
        while healthy_at.elapsed() < UNHEALTHY_TIME {
            tokio::time::sleep(HEALTH_INTERVAL).await;
            if path.is_empty() || self.is_healthy(path).await {
                healthy_at = Instant::now();
            }
        }
    }

    pub(crate) async fn forward(
        self: &Arc<Self>,
        mut request: UploadRequest,
        admission: Admission,
    ) -> Result<ReplicaResponse, HttpError> {
        let client_upgrade = request.headers().contains_key(names::UPGRADE).then(|| hyper::upgrade::on(&mut request));
        self.rewrite(&mut request)?;
        let mut response = self.send(request.map(Either::Left)).await?;
        if let Some(client) = client_upgrade.filter(|_| response.status() == StatusCode::SWITCHING_PROTOCOLS) {
            let server = hyper::upgrade::on(&mut response);
            tokio::spawn(async move {
                if let (Ok(client), Ok(server)) = tokio::join!(client, server) {
                    let _ = tokio::io::copy_bidirectional(&mut TokioIo::new(client), &mut TokioIo::new(server)).await;
                }
                drop(admission);
            });
        } else {
            remove_connection_headers(response.headers_mut());
        }
        // The command believes that its port is its address.
        let location = header(response.headers(), "location").strip_prefix(&format!("http://{}/", self.host()));
        let prefix = if self.keeps_prefix { "" } else { &self.public_prefix };
        if let Some(location) = location.and_then(|path| HeaderValue::try_from(format!("{prefix}/{path}")).ok()) {
            response.headers_mut().insert(names::LOCATION, location);
        }
        *response.version_mut() = hyper::Version::HTTP_11;
        Ok(response.map(|body| body.map_err(io::Error::other).boxed_unsync()))
    }

    /// Tools on loopback refuse other hosts, and WebSockets whose origin differs from their host. The gateway has
    /// refused foreign origins already.
    fn rewrite(&self, request: &mut UploadRequest) -> Result<(), HttpError> {
        let invalid = || HttpError::bad_request("the path of the request is invalid");
        let path = format!("{}{}", self.prefix(), request.uri().path_and_query().map_or("/", |path| path.as_str()));
        *request.uri_mut() = path.parse().map_err(|_| invalid())?;
        let is_chunked = request.body().size_hint().exact().is_none();
        let headers = request.headers_mut();
        if !headers.contains_key(names::UPGRADE) {
            remove_connection_headers(headers);
        }
        // Without this header, the body of a `GET` would be dropped.
        if is_chunked {
            headers.insert(names::TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
        }
        if let Some(host) = headers.insert(names::HOST, self.host().try_into().map_err(|_| invalid())?) {
            headers.entry("x-forwarded-host").or_insert(host);
        }
        headers.entry("x-forwarded-proto").or_insert(HeaderValue::from_static("http"));
        if let Some(origin) = headers.get_mut(names::ORIGIN) {
            *origin = format!("http://{}", self.host()).try_into().map_err(|_| invalid())?;
        }
        Ok(())
    }

    fn take_idle(&self) -> Option<Sender> {
        let mut idle = lock(&self.idle);
        idle.retain(|(since, sender)| since.elapsed() < IDLE_TIME && !sender.is_closed());
        idle.pop().map(|(_, sender)| sender)
    }

    async fn send(
        self: &Arc<Self>,
        mut request: hyper::Request<Either<Upload, Empty<Bytes>>>,
    ) -> Result<hyper::Response<Incoming>, HttpError> {
        let refused = |error| HttpError::unavailable(format!("the command accepts no connections: {error}"));
        loop {
            let (mut sender, is_reused) = match self.take_idle() {
                Some(sender) => (sender, true),
                None => (self.connect().await.map_err(refused)?, false),
            };
            match sender.try_send_request(request).await {
                Ok(response) => {
                    tokio::spawn(self.clone().keep(sender));
                    return Ok(response);
                }
                Err(mut error) => match error.take_message() {
                    Some(unsent) if is_reused => request = unsent,
                    _ => {
                        let message = format!("the command has not responded: {}", error.into_error());
                        return Err(HttpError::new(StatusCode::BAD_GATEWAY, message));
                    }
                },
            }
        }
    }

    /// Keeps a connection for the next request, when its response has ended.
    async fn keep(self: Arc<Self>, mut sender: Sender) {
        if sender.ready().await.is_ok() {
            let mut idle = lock(&self.idle);
            if idle.len() < IDLE_CONNECTIONS_MAX {
                idle.push((Instant::now(), sender));
            }
        }
    }
}

fn remove_connection_headers(headers: &mut HeaderMap) {
    for name in ["connection", "keep-alive", "proxy-connection", "transfer-encoding", "upgrade"] {
        headers.remove(name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_names_are_expanded() {
        assert_eq!(expand("$PORT:${PORT}x $PORTAL $PORT", "PORT", "80"), "80:80x $PORTAL 80");
    }
}
