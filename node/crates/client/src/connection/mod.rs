//! The connection to a node. It connects to the Unix socket in the data directory, or else to loopback
//! with the token from `api.json`, or else to the socket of a node that serves the whole machine. One connection is
//! used for all requests.

pub mod restarts;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Once;
use std::time::Duration;

use api::job::{JobLine, JobPage};
use bytes::Bytes;
use futures::future::LocalBoxFuture;
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::{Body as _, Incoming};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::header::{AUTHORIZATION, CONNECTION, CONTENT_TYPE, HOST, HeaderValue, UPGRADE};
use hyper::upgrade::Upgraded;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::net::{TcpStream, UnixStream};

use self::restarts::{RequestTry, RestartWait};
use crate::error::ClientError;
use crate::report;
use api::error::{ErrorBody, ErrorCode, ErrorResponse};
use api::http::{API_PREFIX, CHALLENGE_HEADER, PREVIEW_HEADER, PROOF_HEADER, VERSION_HEADER, WARNING_HEADER};
use api::job::names::{CONTEXT_HEADER, NOTE_HEADER};
use local::api_file::{ApiFile, is_proof};

/// Maximum time to wait for the headers of a response. It is longer than any time limit of the daemon, so that errors
/// of the daemon are received.
const ANSWER_MAX: Duration = Duration::from_secs(90);
/// Maximum time for a daemon on loopback to prove that it knows the token.
const PROOF_TIME_MAX: Duration = Duration::from_secs(5);
/// Maximum size of a response in memory. The largest is the list of files of a dataset.
const ANSWER_BYTES_MAX: usize = proto::model::codec::MANIFEST_MAX + proto::model::codec::HEADER_LEN;

/// The beginning of [`ClientError::Broken`] for a connection that has ended too early.
const CLOSED: &str = "closed the connection";

/// A command shows the warning of its node once, although each response has it.
static WARNED: Once = Once::new();

thread_local! {
    /// A command may send the same name several times.
    static LAST_NOTE: std::cell::Cell<Option<HeaderValue>> = const { std::cell::Cell::new(None) };
}

pub type Body = BoxBody<Bytes, io::Error>;

/// The environment variables of the process. Tests use their own.
pub type Variables<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Completes the JSON body of a request to a path. It may send requests itself.
pub type Completion = for<'a> fn(&'a mut Client, &'a str, Vec<u8>) -> LocalBoxFuture<'a, Result<Vec<u8>, ClientError>>;

/// A client for the API of one daemon.
#[derive(Default)]
pub struct Client {
    home: PathBuf,
    sender: Option<SendRequest<Body>>,
    /// `None` on a Unix socket.
    host: Option<HeaderValue>,
    token: Option<HeaderValue>,
    /// The value of `FNODE_TOKEN`. It replaces the rights of the account.
    personal_token: Option<String>,
    any_version: bool,
    shared: Option<SharedSocket>,
    /// The protocol to which its requests switch the connection.
    upgrade: Option<&'static str>,
    /// The value of [`CONTEXT_HEADER`].
    context: Option<String>,
    /// Whether the command runs in a job of this daemon, and so waits for its restart.
    is_in_job: bool,
    /// In a job, the request that is being sent.
    request: Option<RequestTry>,
    completion: Option<Completion>,
    /// Whether the request that is being sent asks only for its effects.
    is_preview: bool,
}

/// The socket of a node that serves several users of this machine.
#[derive(Clone, Debug)]
pub struct SharedSocket {
    pub path: PathBuf,
    pub when: When,
}

/// When a shared socket is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum When {
    /// Before the daemon of the data directory: the user named the socket.
    First,
    /// When no daemon runs for the data directory.
    NoDaemon,
}

impl Client {
    /// Creates a client for the daemon with the data directory `home`. It does not connect yet.
    pub fn new(home: &Path) -> Self {
        Self { home: home.to_owned(), ..Self::default() }
    }

    /// Accepts daemons of all versions. This is for commands that must always work, such as `shutdown`.
    pub fn with_any_version(mut self) -> Self {
        self.any_version = true;
        self
    }

    /// Also uses the node that serves the whole machine, if there is one.
    pub fn with_shared(self, shared: Option<SharedSocket>) -> Self {
        Self { shared, ..self }
    }

    pub fn with_token(self, token: Option<String>) -> Self {
        Self { personal_token: token.filter(|token| !token.is_empty()), ..self }
    }

    pub fn with_completion(self, completion: Completion) -> Self {
        Self { completion: Some(completion), ..self }
    }

    /// Lets the client wait for a restart of the daemon, if the command runs in one of its jobs.
    pub fn with_job(self, variables: Variables<'_>) -> Self {
        Self { is_in_job: restarts::is_in_job(&self.home, variables), ..self }
    }

    pub fn is_in_job(&self) -> bool {
        self.is_in_job
    }

    /// Tells the node whose work a name means first, and whether the command changes that work.
    pub fn with_names(self, change: bool) -> Self {
        let project = crate::project::here().unwrap_or_default();
        let context = query(&[("user", crate::named_user()), ("project", project), ("change", change.to_string())]);
        Self { context: Some(context[1..].to_owned()), ..self }
    }

    /// Creates another client for the same daemon, with its own connection.
    pub fn another(&self) -> Self {
        let another = Self { any_version: self.any_version, context: self.context.clone(), ..Self::new(&self.home) };
        let another = Self { is_in_job: self.is_in_job, completion: self.completion, ..another };
        another.with_shared(self.shared.clone()).with_token(self.personal_token.clone())
    }

    pub fn home(&self) -> &Path {
        &self.home
    }

    pub fn shared(&self) -> Option<&SharedSocket> {
        self.shared.as_ref()
    }

    /// Sends a `POST` request on a new connection, and returns that connection after it has switched to `protocol`.
    pub async fn switch(
        &self,
        protocol: &'static str,
        path: &str,
        body: &impl Serialize,
    ) -> Result<TokioIo<Upgraded>, ClientError> {
        let mut client = Self { upgrade: Some(protocol), ..self.another() };
        let bytes = serde_json::to_vec(body).map_err(|error| self.broken(format!("was sent {error}")))?;
        let response = client.send_bytes(Method::POST, path, "application/json", bytes.into()).await?;
        let switched = hyper::upgrade::on(response).await;
        switched.map(TokioIo::new).map_err(|_| self.broken(CLOSED.to_owned()))
    }

    /// Sends a `GET` request and returns the JSON of the response.
    pub async fn get<T: DeserializeOwned>(&mut self, path: &str) -> Result<T, ClientError> {
        self.json(Method::GET, path, None::<&()>).await
    }

    /// The jobs on all pages of a list.
    pub async fn all_jobs(&mut self, path: &str, filters: &[(&str, &str)]) -> Result<Vec<JobLine>, ClientError> {
        let (mut jobs, mut after) = (Vec::new(), String::new());
        loop {
            let pairs = [filters, &[("limit", "1000"), ("after", &after)]].concat();
            let page: JobPage = self.get(&format!("{path}{}", query(&pairs))).await?;
            jobs.extend(page.jobs);
            if page.next.is_empty() {
                return Ok(jobs);
            }
            after = page.next;
        }
    }

    /// Sends a `POST` request with a JSON body and returns the JSON of the response.
    pub async fn post<T: DeserializeOwned>(&mut self, path: &str, body: &impl Serialize) -> Result<T, ClientError> {
        self.json(Method::POST, path, Some(body)).await
    }

    pub async fn delete(&mut self, path: &str) -> Result<api::Done, ClientError> {
        self.json(Method::DELETE, path, None::<&()>).await
    }

    /// Sends a `GET` request, and leaves the body to the caller.
    pub async fn open(&mut self, path: &str) -> Result<Response<Incoming>, ClientError> {
        self.send_bytes(Method::GET, path, "application/json", Bytes::new()).await
    }

    /// Sends a request with or without a JSON body and returns the JSON of the response.
    pub async fn json<T: DeserializeOwned>(
        &mut self,
        method: Method,
        path: &str,
        body: Option<&impl Serialize>,
    ) -> Result<T, ClientError> {
        let bytes = match body {
            None => Bytes::new(),
            Some(body) => {
                let bytes = serde_json::to_vec(body).map_err(|error| self.broken(format!("was sent {error}")))?;
                match self.completion.filter(|_| !self.is_preview) {
                    Some(complete) => Bytes::from(complete(self, path, bytes).await?),
                    None => Bytes::from(bytes),
                }
            }
        };
        self.exchange(method, path, "application/json", bytes).await
    }

    /// What this request would do, as sentences. It changes nothing.
    pub async fn preview(
        &mut self,
        method: Method,
        path: &str,
        body: Option<&impl Serialize>,
    ) -> Result<Vec<String>, ClientError> {
        self.is_preview = true;
        let preview = self.json::<api::Preview>(method, path, body).await;
        self.is_preview = false;
        Ok(preview?.effects)
    }

    /// Sends a request with this body and returns the JSON of the response.
    pub async fn exchange<T: DeserializeOwned>(
        &mut self,
        method: Method,
        path: &str,
        content_type: &'static str,
        bytes: Bytes,
    ) -> Result<T, ClientError> {
        let answer = self.send_and_read(method, path, content_type, bytes).await?;
        self.parse(&answer)
    }

    async fn send_and_read(
        &mut self,
        method: Method,
        path: &str,
        content_type: &'static str,
        bytes: Bytes,
    ) -> Result<Bytes, ClientError> {
        let mut wait = RestartWait::default();
        loop {
            let response = self.send_patiently(&mut wait, &method, path, content_type, &bytes).await?;
            match self.read_all(response).await {
                Err(error) if wait.pause(self, &error).await => {}
                answer => return answer,
            }
        }
    }

    /// Sends a request with this body, and leaves the body of the response to the caller.
    pub async fn send_bytes(
        &mut self,
        method: Method,
        path: &str,
        content_type: &'static str,
        bytes: Bytes,
    ) -> Result<Response<Incoming>, ClientError> {
        self.send_patiently(&mut RestartWait::default(), &method, path, content_type, &bytes).await
    }

    /// In a job, the request is repeated while the daemon restarts. Elsewhere, only if it has closed the idle connection.
    async fn send_patiently(
        &mut self,
        wait: &mut RestartWait,
        method: &Method,
        path: &str,
        content_type: &'static str,
        bytes: &Bytes,
    ) -> Result<Response<Incoming>, ClientError> {
        let body = || Full::new(bytes.clone()).map_err(|never| match never {}).boxed();
        if self.is_in_job {
            loop {
                self.request = Some(wait.request());
                match self.send(method.clone(), path, content_type, body()).await {
                    Err(error) if wait.pause(self, &error).await => {}
                    response => return response,
                }
            }
        }
        let was_open = self.sender.is_some();
        match self.send(method.clone(), path, content_type, body()).await {
            // The daemon may have been restarted since the last request. A new connection shows whether it really
            // failed.
            Err(ClientError::Broken { .. }) if was_open => self.send(method.clone(), path, content_type, body()).await,
            response => response,
        }
    }

    /// Sends a request. A response with an error status is returned as an error.
    pub async fn send(
        &mut self,
        method: Method,
        path: &str,
        content_type: &'static str,
        body: Body,
    ) -> Result<Response<Incoming>, ClientError> {
        let of_job = self.request.take();
        // With an empty id or name, the path would have another meaning.
        if path.split('?').next().is_some_and(|path| path.ends_with('/') || path.contains("//")) {
            return Err(ClientError::usage("an id or a name is empty", "write an id or a name"));
        }
        if API_PREFIX.len() + path.len() >= usize::from(u16::MAX) {
            return Err(ClientError::usage("a name or a filter is too long for a request of 64 KiB", "shorten it"));
        }
        let mut sender = match self.sender.take() {
            Some(sender) if !sender.is_closed() => sender,
            _ => self.connect().await?,
        };
        // A streamed file may have any size, so its upload may take any time.
        let limit = if body.size_hint().exact().is_some() { ANSWER_MAX } else { Duration::MAX };
        let mut request = Request::new(body);
        *request.method_mut() = method;
        *request.uri_mut() = format!("{API_PREFIX}{path}")
            .parse()
            .map_err(|_| ClientError::usage(format!("{path:?} is not a valid path"), "remove special characters"))?;
        let headers = request.headers_mut();
        headers.insert(HOST, self.host.clone().unwrap_or(HeaderValue::from_static("localhost")));
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        if let Some(token) = self.authorization()? {
            headers.insert(AUTHORIZATION, token);
        }
        let context = self.context.as_ref().map(|context| format!("{context}{}", crate::project::destination()));
        if let Some(context) = context.and_then(|context| context.parse().ok()) {
            headers.insert(CONTEXT_HEADER, context);
        }
        if self.is_preview {
            headers.insert(PREVIEW_HEADER, HeaderValue::from_static("1"));
        }
        if let Some(of_job) = of_job {
            of_job.add_to(headers);
        }
        if let Some(protocol) = self.upgrade {
            headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
            headers.insert(UPGRADE, HeaderValue::from_static(protocol));
        }
        let sent = async {
            sender.ready().await?;
            sender.send_request(request).await
        };
        let response = match tokio::time::timeout(limit, sent).await {
            Ok(Ok(response)) => response,
            Ok(Err(_)) => return Err(self.broken(CLOSED.to_owned())),
            Err(_) => return Err(self.broken(format!("did not respond within {} s", ANSWER_MAX.as_secs()))),
        };
        self.sender = Some(sender);
        self.check_version(&response)?;
        if let Some(warning) = response.headers().get(WARNING_HEADER).and_then(|value| value.to_str().ok()) {
            WARNED.call_once(|| report::note(&format!("warning: {warning}")));
        }
        if let Some(note) = response.headers().get(NOTE_HEADER)
            && LAST_NOTE.replace(Some(note.clone())).as_ref() != Some(note)
        {
            report::note(&format!("{}", String::from_utf8_lossy(note.as_bytes())));
        }
        let is_accepted = response.status().is_success() || response.status() == StatusCode::SWITCHING_PROTOCOLS;
        if is_accepted { Ok(response) } else { Err(self.refused(response).await) }
    }

    /// Reads the server-sent events of a response until `take` returns a value. This has no time limit.
    pub async fn follow<E: DeserializeOwned, T>(
        &self,
        response: Response<Incoming>,
        mut take: impl FnMut(E) -> Result<Option<T>, ClientError>,
    ) -> Result<T, ClientError> {
        let (mut body, mut text) = (response.into_body(), Vec::new());
        while let Some(Ok(frame)) = body.frame().await {
            text.extend_from_slice(frame.data_ref().map_or(&[], |data| data));
            while let Some(end) = text.iter().position(|&byte| byte == b'\n') {
                let line: Vec<u8> = text.drain(..=end).collect();
                let event = line.strip_prefix(b"data:").and_then(|json| serde_json::from_slice(json).ok());
                if let Some(result) = event.map(&mut take).transpose()?.flatten() {
                    return Ok(result);
                }
            }
        }
        Err(self.broken(format!("{CLOSED} while it copied the files")))
    }

    /// A damaged token is an error. The node would ignore it, and the program would get the rights of its account.
    fn authorization(&self) -> Result<Option<HeaderValue>, ClientError> {
        let Some(token) = self.personal_token.as_deref().map(str::trim) else { return Ok(self.token.clone()) };
        let header = HeaderValue::from_str(&format!("Bearer {token}")).ok();
        let header = header.filter(|_| token.is_ascii() && token.starts_with(proto::people::TOKEN_PREFIX));
        header
            .map(Some)
            .ok_or_else(|| ClientError::usage("FNODE_TOKEN is not a token", "get one with: fnode token create"))
    }

    /// Reads the JSON of a response.
    pub async fn read_json<T: DeserializeOwned>(&self, response: Response<Incoming>) -> Result<T, ClientError> {
        self.parse(&self.read_all(response).await?)
    }

    fn parse<T: DeserializeOwned>(&self, bytes: &[u8]) -> Result<T, ClientError> {
        serde_json::from_slice(bytes).map_err(|error| self.broken(format!("sent an invalid response ({error})")))
    }

    /// Sends a `GET` request and returns the raw body of the response.
    pub async fn get_bytes(&mut self, path: &str) -> Result<Bytes, ClientError> {
        self.send_and_read(Method::GET, path, "application/json", Bytes::new()).await
    }

    async fn read_all(&self, response: Response<Incoming>) -> Result<Bytes, ClientError> {
        let read = Limited::new(response.into_body(), ANSWER_BYTES_MAX).collect();
        match tokio::time::timeout(ANSWER_MAX, read).await {
            Ok(Ok(body)) => Ok(body.to_bytes()),
            _ => Err(self.broken(format!("{CLOSED} during a response"))),
        }
    }

    async fn connect(&mut self) -> Result<SendRequest<Body>, ClientError> {
        (self.host, self.token) = (None, None);
        if let Some(stream) = self.connect_shared(When::First).await {
            return self.shake_hands(stream).await;
        }
        let socket = self.home.join("run").join("api.sock");
        let denied = match UnixStream::connect(&socket).await {
            Ok(stream) => return self.shake_hands(stream).await,
            Err(error) => error.kind() == io::ErrorKind::PermissionDenied,
        };
        // Loopback is needed if the path of the data directory is too long for a socket, or if the directory is
        // shared with a container.
        let mut unverified = None;
        if let Some(file) = ApiFile::read(&self.home)
            && let Ok(stream) = TcpStream::connect(&file.addr).await
        {
            let _ = stream.set_nodelay(true);
            let mut sender = self.shake_hands(stream).await?;
            if self.log_in(&mut sender, &file).await.is_some() {
                return Ok(sender);
            }
            unverified = Some(file.addr);
        }
        if let Some(stream) = self.connect_shared(When::NoDaemon).await {
            return self.shake_hands(stream).await;
        }
        let home = self.home.clone();
        Err(match unverified {
            Some(addr) => ClientError::Stranger { home, addr },
            None if denied => ClientError::NotMine(home),
            None => ClientError::NoDaemon(home),
        })
    }

    async fn connect_shared(&self, when: When) -> Option<UnixStream> {
        let shared = self.shared.as_ref().filter(|shared| shared.when == when)?;
        UnixStream::connect(&shared.path).await.ok()
    }

    /// Checks that the program at the other end is the daemon of `file`, and not a program that took its port. Only
    /// then is the token sent. `None` if it is another program.
    async fn log_in(&mut self, sender: &mut SendRequest<Body>, file: &ApiFile) -> Option<()> {
        let host = HeaderValue::from_str(&file.addr).ok()?;
        let token = HeaderValue::from_str(&format!("Bearer {}", file.token)).ok()?;
        let challenge = proto::ContentId(rand::random()).to_string();
        let mut request = Request::new(Full::new(Bytes::new()).map_err(|never| match never {}).boxed());
        *request.uri_mut() = format!("{API_PREFIX}/node").parse().ok()?;
        request.headers_mut().insert(HOST, host.clone());
        request.headers_mut().insert(CHALLENGE_HEADER, HeaderValue::from_str(&challenge).ok()?);
        let exchange = async {
            sender.ready().await.ok()?;
            let response = sender.send_request(request).await.ok()?;
            let proof = response.headers().get(PROOF_HEADER)?.clone();
            // The first response must be read completely before the connection can be used again.
            Limited::new(response.into_body(), ANSWER_BYTES_MAX).collect().await.ok()?;
            Some(proof)
        };
        let proof = tokio::time::timeout(PROOF_TIME_MAX, exchange).await.ok()??;
        if !is_proof(&file.token, &file.addr, &challenge, proof.as_bytes()) {
            return None;
        }
        (self.host, self.token) = (Some(host), Some(token));
        Some(())
    }

    async fn shake_hands<S>(&self, stream: S) -> Result<SendRequest<Body>, ClientError>
    where
        S: tokio::io::AsyncRead + tokio::io::AsyncWrite + Send + Unpin + 'static,
    {
        let (sender, connection) = handshake(TokioIo::new(stream)).await.map_err(|_| self.broken(CLOSED.to_owned()))?;
        // An error of the connection is also returned by the request.
        tokio::spawn(async move { drop(connection.with_upgrades().await) });
        Ok(sender)
    }

    fn check_version(&self, response: &Response<Incoming>) -> Result<(), ClientError> {
        let daemon = response.headers().get(VERSION_HEADER).and_then(|version| version.to_str().ok());
        let Some(daemon) = daemon else {
            return Err(self.broken("does not respond like fnode; another program may use its port".to_owned()));
        };
        if self.any_version || is_compatible(daemon, env!("CARGO_PKG_VERSION")) {
            return Ok(());
        }
        Err(ClientError::OtherVersion { home: self.home.clone(), daemon: daemon.to_owned() })
    }

    async fn refused(&self, response: Response<Incoming>) -> ClientError {
        let status = response.status();
        let body = match self.read_json::<ErrorResponse>(response).await {
            Ok(response) => response.error,
            Err(_) => {
                ErrorBody::new(code_of(status), format!("the daemon returned the status {status}"), "see its log")
            }
        };
        ClientError::Refused(body)
    }

    /// An error about the connection to the daemon.
    pub fn broken(&self, what: String) -> ClientError {
        ClientError::Broken { home: self.home.clone(), what, log: self.home.join("daemon.log") }
    }
}

fn code_of(status: StatusCode) -> ErrorCode {
    match status.as_u16() {
        404 => ErrorCode::NotFound,
        413 => ErrorCode::TooLarge,
        503 => ErrorCode::ShuttingDown,
        _ => ErrorCode::Unknown,
    }
}

/// Whether both are of the same release, or one is of the release before the other.
fn is_compatible(daemon: &str, own: &str) -> bool {
    let release = |version: &str| {
        let mut numbers = version.split('.').map(|number| number.parse::<u32>().ok());
        numbers.next().flatten().zip(numbers.next().flatten())
    };
    release(daemon).zip(release(own)).is_some_and(|(daemon, own)| daemon.0 == own.0 && daemon.1.abs_diff(own.1) <= 1)
}

/// Escapes a text for use in a path. Job ids can contain a slash, and names any character.
pub fn segment(text: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
    utf8_percent_encode(text, ESCAPED).to_string()
}

/// A query string such as `?a=1&b=2`. Empty values are left out.
pub fn query(pairs: &[(&str, impl AsRef<str>)]) -> String {
    let given: Vec<String> = pairs
        .iter()
        .filter(|(_, value)| !value.as_ref().is_empty())
        .map(|(key, value)| format!("{key}={}", segment(value.as_ref())))
        .collect();
    if given.is_empty() { String::new() } else { format!("?{}", given.join("&")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_release_is_compatible_with_its_neighbours() {
        assert!(is_compatible("0.7.9", "0.7.0") && is_compatible("0.6.0", "0.7.0") && is_compatible("0.8.0", "0.7.0"));
        assert!(!is_compatible("0.5.0", "0.7.0") && !is_compatible("1.7.0", "0.7.0"));
        assert!(!is_compatible("new", "1.0.0"));
    }

    #[test]
    fn paths_and_queries_are_escaped() {
        assert_eq!(segment("0193-a/7 ä"), "0193-a%2F7%20%C3%A4");
        assert_eq!(query(&[("a", "x y".to_owned()), ("b", String::new())]), "?a=x%20y");
        assert_eq!(query(&[("a", "")]), "");
    }
}
