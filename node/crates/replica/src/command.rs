//! A replica whose server is a command, such as vLLM or JupyterLab. Requests, streams and WebSockets are passed through
//! without buffering.

use std::io;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use api::replica::{BY_MODEL_HEADER, CONTAINER_PORT_VARIABLE, OPENAI_PATHS, ReplicaConfig, expand};
use bytes::Bytes;
use futures::StreamExt as _;
use http_body_util::{BodyExt as _, BodyStream, Either, Full, StreamBody};
use hyper::StatusCode;
use hyper::body::{Body as _, Incoming};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::header::{self as names, HeaderMap, HeaderValue};
use hyper_util::rt::TokioIo;
use rustix::process::{Pid, Signal};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpStream, UnixStream};

use crate::port::ServerPort;
use crate::response::{HttpError, JSON, ReplicaResponse, UploadRequest, header};
use crate::server::{Admission, Backend, POLL_INTERVAL, Replica};
use crate::upload::Upload;
use crate::{ReplicaError, SocketDirectory, body, child_command, lock, openai, python};

/// Maximum time for which an idle connection is used again. gunicorn closes them after 2 seconds.
const IDLE_TIME: Duration = Duration::from_millis(1_500);
const IDLE_CONNECTIONS_MAX: usize = 64;
const HEALTH_INTERVAL: Duration = Duration::from_secs(10);
/// Servers log each check. So the interval grows to this one while all requests succeed.
const HEALTH_INTERVAL_MAX: Duration = Duration::from_secs(300);
/// Maximum interval of the checks while a command says that it loads.
const LOADING_INTERVAL_MAX: Duration = Duration::from_secs(5);
/// The replica ends if the health path of a command that was ready fails for this time.
const UNHEALTHY_TIME: Duration = Duration::from_secs(60);
/// Maximum time by which the check for a dead server delays the end of a response.
const END_CHECK_MAX: Duration = Duration::from_millis(250);

trait ServerStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> ServerStream for T {}

type Sender = SendRequest<Either<Upload, Full<Bytes>>>;

pub(crate) struct Proxy {
    port: ServerPort,
    is_engine: bool,
    /// The `Authorization` of all requests, and the name that replaces `model` in those of OpenAI's protocol.
    key: Option<HeaderValue>,
    model: String,
    body_budget: Arc<tokio::sync::Semaphore>,
    /// Number of requests since the last check that have failed, or have no response yet.
    doubts: AtomicU32,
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
        key: bearer(&replica.config.openai.key_variable)?,
        model: replica.config.openai.model.clone(),
        socket: sockets.short_path.join("command.sock"),
        public_prefix: format!("/services/{}", replica.config.service),
        keeps_prefix: keeps_prefix(command),
        ..Proxy::new(ServerPort::new(container_port)?)
    });
    if proxy.port.is_container {
        // The supervisor of the container starts the command, and stops it when this process has ended.
        return tokio::select! {
            result = emptied_after_signal(replica) => Ok(result?),
            error = proxy.watch_health(replica, health_path) => Err(error),
        };
    }
    let mut child = proxy.spawn(&replica.config, command)?;
    let pid = child.id();
    let stop = async {
        emptied_after_signal(replica).await?;
        terminate(pid)?;
        std::future::pending::<io::Result<()>>().await
    };
    tokio::select! {
        biased;
        status = child.wait() => Err(ReplicaError::CommandEnded(status?)),
        result = stop => Ok(result?),
        error = proxy.watch_health(replica, health_path) => Err(error),
    }
}

pub(crate) fn terminate(process: Option<u32>) -> io::Result<()> {
    let pid = process.and_then(|id| Pid::from_raw(id.try_into().ok()?));
    Ok(pid.map_or(Ok(()), |pid| rustix::process::kill_process(pid, Signal::TERM))?)
}

fn bearer(variable: &str) -> Result<Option<HeaderValue>, ReplicaError> {
    if variable.is_empty() {
        return Ok(None);
    }
    let key = std::env::var(variable).ok().and_then(|key| format!("Bearer {}", key.trim()).try_into().ok());
    let message = format!("the variable {variable} of --openai-key has no key; add --secret {variable}");
    key.map(Some).ok_or(ReplicaError::Load(message))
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

impl Proxy {
    fn new(port: ServerPort) -> Self {
        Self {
            port,
            is_engine: false,
            key: None,
            model: String::new(),
            body_budget: Arc::new(tokio::sync::Semaphore::new(body::ALL_BODIES_BYTES_MAX)),
            doubts: AtomicU32::new(0),
            socket: PathBuf::new(),
            public_prefix: String::new(),
            keeps_prefix: false,
            idle: Mutex::default(),
        }
    }

    pub(crate) fn of_engine() -> io::Result<Self> {
        Ok(Self { is_engine: true, ..Self::new(ServerPort::new(None)?) })
    }

    pub(crate) fn spawn(
        &self,
        config: &ReplicaConfig,
        command: &[String],
    ) -> Result<tokio::process::Child, ReplicaError> {
        let (port, socket) = (self.port.number.to_string(), self.socket.display().to_string());
        let variables = [("PORT", &port), ("FNODE_SERVICE_SOCKET", &socket), ("FNODE_PREFIX", &self.public_prefix)];
        // As a variable, `FNODE_SOCKET` names the socket of the node. So it is replaced only in the arguments.
        let expand_all = |word: &String| {
            variables
                .iter()
                .fold(expand(word, "FNODE_SOCKET", &socket), |word, (name, value)| expand(&word, name, value))
        };
        let words: Vec<String> = command.iter().map(expand_all).collect();
        let (program, arguments) = words.split_first().ok_or(ReplicaError::Config)?;
        let program = if program == "python" { python() } else { program };
        let child = child_command(program, config).args(arguments).envs(variables).stdin(Stdio::null()).spawn();
        child.map_err(|source| ReplicaError::Start { program: program.to_owned(), source })
    }

    fn host(&self) -> String {
        format!("127.0.0.1:{}", self.port.number)
    }

    /// The prefix of all paths that the command sees.
    fn prefix(&self) -> &str {
        if self.keeps_prefix { &self.public_prefix } else { "" }
    }

    async fn connect(&self) -> io::Result<Sender> {
        let (sender, connection) = handshake(TokioIo::new(self.dial().await?)).await.map_err(io::Error::other)?;
        tokio::spawn(connection.with_upgrades());
        Ok(sender)
    }

    async fn dial(&self) -> io::Result<Box<dyn ServerStream>> {
        if self.socket.exists() {
            return Ok(Box::new(UnixStream::connect(&self.socket).await?));
        }
        let stream = TcpStream::connect(("127.0.0.1", self.port.number)).await?;
        if self.port.is_foreign() {
            return Err(io::Error::other("another program has taken its port"));
        }
        stream.set_nodelay(true)?;
        Ok(Box::new(stream))
    }

    /// Whether the server has ended, after a response that took `duration`. It gets no request, so it logs nothing.
    async fn has_died(&self, duration: Duration) -> bool {
        let check = async {
            let mut stream = self.dial().await?;
            if self.port.is_forwarded() {
                // A forwarder closes the connection if no server is behind it.
                return Ok(tokio::time::timeout(duration / 20, stream.read_u8()).await.is_ok());
            }
            // A dying process may close its listener last, which resets this connection. A live server closes it.
            if stream.shutdown().await.is_err() || stream.read(&mut [0]).await.is_err() {
                self.dial().await?;
            }
            io::Result::Ok(false)
        };
        let is_refusal = |error: io::Error| {
            matches!(error.kind(), io::ErrorKind::ConnectionRefused | io::ErrorKind::ConnectionReset)
        };
        tokio::time::timeout(END_CHECK_MAX, check).await.is_ok_and(|result| result.unwrap_or_else(is_refusal))
    }

    /// A body without a length or chunks ends with its connection, also if the server dies. The client gets it in
    /// chunks, and must then not get the last one, which would say that the body is complete.
    fn relay(self: &Arc<Self>, mut response: hyper::Response<Incoming>) -> ReplicaResponse {
        let marks_end =
            response.body().size_hint().exact().is_some() || response.headers().contains_key(names::TRANSFER_ENCODING);
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            remove_connection_headers(response.headers_mut());
        }
        *response.version_mut() = hyper::Version::HTTP_11;
        let response = response.map(|body| body.map_err(io::Error::other).boxed_unsync());
        if marks_end {
            return response;
        }
        let (proxy, began) = (self.clone(), Instant::now());
        let end =
            async move { proxy.has_died(began.elapsed()).await.then(|| Err(io::ErrorKind::UnexpectedEof.into())) };
        let end = futures::stream::once(end).filter_map(std::future::ready);
        response.map(|body| StreamBody::new(BodyStream::new(body).chain(end)).boxed_unsync())
    }

    /// `None` without a response.
    async fn is_healthy(&self, path: &str) -> Option<bool> {
        let check = async {
            let mut sender = self.connect().await.ok()?;
            if path.is_empty() && !self.port.is_forwarded() {
                return Some(true);
            }
            let asked = if path.is_empty() { "/" } else { path };
            let request = hyper::Request::get(format!("{}{asked}", self.prefix())).header(names::HOST, self.host());
            let request = self.key.iter().fold(request, |request, key| request.header(names::AUTHORIZATION, key));
            let response = sender.send_request(request.body(Either::Right(Full::default())).ok()?).await.ok()?;
            let is_healthy = path.is_empty() || response.status().is_success();
            // A server may log an error if its client leaves early.
            let _ = http_body_util::Limited::new(response.into_body(), 1 << 20).collect().await;
            Some(is_healthy)
        };
        tokio::time::timeout(HEALTH_INTERVAL, check).await.ok()?
    }

    /// Makes the replica ready when the command is. Returns when the command has become unhealthy.
    async fn watch_health(self: &Arc<Self>, replica: &Replica, path: &str) -> ReplicaError {
        let answer = if path.is_empty() { String::new() } else { format!(" and answers {}{path}", self.prefix()) };
        let port = if self.port.is_container { "its port".to_owned() } else { format!("$PORT ({})", self.port.number) };
        eprintln!("fnode replica: waiting until the command listens on {port}{answer}");
        self.until_healthy(path).await;
        replica.set_ready(Backend::Command(self.clone()));
        self.until_unhealthy(path).await
    }

    pub(crate) async fn until_healthy(&self, path: &str) {
        let (started, mut pause) = (Instant::now(), POLL_INTERVAL);
        let (mut free_at, mut has_warned) = (started, false);
        loop {
            pause = match self.is_healthy(path).await {
                Some(true) => return,
                // Our engines do not log the checks.
                Some(false) if !self.is_engine => pause.mul_f64(1.5).min(LOADING_INTERVAL_MAX),
                _ => (started.elapsed() / 20).clamp(POLL_INTERVAL, Duration::from_secs(1)),
            };
            if !self.is_taken() {
                free_at = Instant::now();
            } else if (!self.port.is_container || free_at.elapsed() > HEALTH_INTERVAL) && !has_warned {
                has_warned = true;
                eprintln!(
                    "fnode replica: a program outside of this job listens on $PORT, and gets no requests; \
                     the command itself must start the server"
                );
            }
            tokio::time::sleep(pause).await;
        }
    }

    fn is_taken(&self) -> bool {
        !self.socket.exists() && self.port.is_foreign()
    }

    pub(crate) async fn until_unhealthy(&self, path: &str) -> ReplicaError {
        let (mut healthy_at, mut checked_at, mut interval) = (Instant::now(), Instant::now(), HEALTH_INTERVAL);
        while healthy_at.elapsed() < UNHEALTHY_TIME {
            tokio::time::sleep(HEALTH_INTERVAL).await;
            if self.doubts.swap(0, Ordering::Relaxed) > 0 || checked_at.elapsed() >= interval {
                let is_healthy =
                    if path.is_empty() { !self.is_taken() } else { self.is_healthy(path).await == Some(true) };
                if !is_healthy {
                    interval = HEALTH_INTERVAL;
                    continue;
                }
                (checked_at, interval) = (Instant::now(), (interval * 3).min(HEALTH_INTERVAL_MAX));
            }
            healthy_at = Instant::now();
        }
        if self.is_taken() {
            ReplicaError::PortTaken(self.port.number)
        } else {
            ReplicaError::Unhealthy(path.to_owned())
        }
    }

    pub(crate) async fn get(self: &Arc<Self>, path: &str) -> Result<ReplicaResponse, HttpError> {
        let request = hyper::Request::get(path).header(names::HOST, self.host()).body(Either::Right(Full::default()));
        let response = self.send(request.map_err(|error| HttpError::bad_request(error.to_string()))?).await?;
        Ok(self.relay(response))
    }

    pub(crate) async fn post(self: &Arc<Self>, path: &str, json: Vec<u8>) -> Result<ReplicaResponse, HttpError> {
        let request = hyper::Request::post(path).header(names::HOST, self.host()).header(names::CONTENT_TYPE, JSON);
        let request = request.body(Either::Right(json.into()));
        let response = self.send(request.map_err(|error| HttpError::bad_request(error.to_string()))?).await?;
        Ok(self.relay(response))
    }

    async fn send_with_model(self: &Arc<Self>, request: UploadRequest) -> Result<hyper::Response<Incoming>, HttpError> {
        let (mut head, upload) = request.into_parts();
        let payload = body::read(upload, header(&head.headers, "content-encoding"), &self.body_budget).await?;
        for name in [names::CONTENT_LENGTH, names::CONTENT_ENCODING, names::TRANSFER_ENCODING] {
            head.headers.remove(name);
        }
        let body = openai::rename_model(&mut head, &payload.bytes, &self.model)?;
        self.send(hyper::Request::from_parts(head, Either::Right(body.into()))).await
    }

    pub(crate) async fn forward(
        self: &Arc<Self>,
        mut request: UploadRequest,
        admission: Admission,
    ) -> Result<ReplicaResponse, HttpError> {
        let client_upgrade = request.headers().contains_key(names::UPGRADE).then(|| hyper::upgrade::on(&mut request));
        let is_openai = request.headers_mut().remove(BY_MODEL_HEADER).is_some()
            || (request.method() == hyper::Method::POST && OPENAI_PATHS.contains(&request.uri().path()));
        self.rewrite(&mut request)?;
        let mut response = if is_openai && !self.model.is_empty() {
            self.send_with_model(request).await?
        } else {
            self.send(request.map(Either::Left)).await?
        };
        if let Some(client) = client_upgrade.filter(|_| response.status() == StatusCode::SWITCHING_PROTOCOLS) {
            let server = hyper::upgrade::on(&mut response);
            tokio::spawn(async move {
                if let (Ok(client), Ok(server)) = tokio::join!(client, server) {
                    let (mut client, mut server) = (TokioIo::new(client), TokioIo::new(server));
                    tokio::select! {
                        _ = tokio::io::copy_bidirectional(&mut client, &mut server) => {}
                        () = admission.overstayed() => {}
                    }
                }
                drop(admission);
            });
        }
        // The command believes that its port is its address.
        let location = header(response.headers(), "location").strip_prefix(&format!("http://{}/", self.host()));
        let prefix = if self.keeps_prefix { "" } else { &self.public_prefix };
        if let Some(location) = location.and_then(|path| HeaderValue::try_from(format!("{prefix}/{path}")).ok()) {
            response.headers_mut().insert(names::LOCATION, location);
        }
        Ok(self.relay(response))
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
        if let Some(key) = &self.key {
            headers.insert(names::AUTHORIZATION, key.clone());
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
        mut request: hyper::Request<Either<Upload, Full<Bytes>>>,
    ) -> Result<hyper::Response<Incoming>, HttpError> {
        self.doubts.fetch_add(1, Ordering::Relaxed);
        let refused = |error| HttpError::unavailable(format!("the command accepts no connections: {error}"));
        loop {
            let (mut sender, is_reused) = match self.take_idle() {
                Some(sender) => (sender, true),
                None => (self.connect().await.map_err(refused)?, false),
            };
            match sender.try_send_request(request).await {
                Ok(response) => {
                    if !response.status().is_server_error() {
                        self.doubts.store(self.doubts.load(Ordering::Relaxed).saturating_sub(1), Ordering::Relaxed);
                    }
                    // llama.cpp closes its connection after a stream, without notice.
                    if !header(response.headers(), "content-type").starts_with("text/event-stream") {
                        tokio::spawn(self.clone().keep(sender));
                    }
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
