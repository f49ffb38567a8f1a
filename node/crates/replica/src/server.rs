//! The life of a replica: it listens, loads, admits and counts requests, drains, and ends.

use std::io::Write as _;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant, SystemTime};

use api::replica::{
    CONTROL_PREFIX, DRAIN_PATH, LOAD_HEADER, REVISION_HEADER, ReplicaConfig, ReplicaKind, SERIES_INTERVAL_S,
    SOCKET_NAME, STATUS_PATH,
};
use futures::FutureExt as _;
use http_body_util::BodyExt as _;
use hyper::body::{Body as _, Incoming};
use hyper::header::HeaderValue;
use hyper::{Method, StatusCode};
use listener::HttpLimits;
use tokio::net::{UnixListener, UnixStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

use crate::command::{self, Proxy};
use crate::pool::{self, Pool};
use crate::response::{HttpError, ReplicaResponse, UploadRequest, ok};
use crate::traffic::Traffic;
use crate::upload::{Upload, UploadTimer};
use crate::{ReplicaError, SocketDirectory, lock, routes, sources};

/// Maximum time for open requests after `SIGTERM`. The runner kills a job 10 seconds after that signal.
const STOP_TIME: Duration = Duration::from_secs(8);
/// Minimum time for which a WebSocket stays open in a replica that drains.
const WEBSOCKET_DRAIN_MIN: Duration = Duration::from_secs(30);
/// Only its own node connects to a replica, and the gateway has limited the clients.
const HTTP_LIMITS: HttpLimits = HttpLimits { head_max: None, buffer_max: None, keep_alive: true };
/// Time between two looks at a condition that holds only once.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// What executes the requests.
pub(crate) enum Backend {
    Workers(Arc<Pool>),
    Command(Arc<Proxy>),
}

pub(crate) struct Replica {
    pub(crate) config: ReplicaConfig,
    pub(crate) traffic: Mutex<Traffic>,
    backend: OnceLock<Backend>,
}

/// A request that counts as being in the replica while this value or a clone of it exists.
pub(crate) type Admission = Arc<Admitted>;

pub(crate) struct Admitted(Arc<Replica>);

impl Admitted {
    /// Waits until a WebSocket must close. Unlike a response, it has no end, and the next replica may need the GPU.
    pub(crate) async fn overstayed(&self) {
        while !lock(&self.0.traffic).totals.draining {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        tokio::time::sleep(self.0.timeout().max(WEBSOCKET_DRAIN_MIN)).await;
    }
}

impl Drop for Admitted {
    fn drop(&mut self) {
        lock(&self.0.traffic).change_requests(Instant::now(), -1);
    }
}

pub(crate) async fn run(config: ReplicaConfig) -> Result<(), ReplicaError> {
    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let directory = std::env::temp_dir();
    let listen = SocketDirectory::open(&directory)
        .and_then(|sockets| Ok((UnixListener::bind(sockets.short_path.join(SOCKET_NAME))?, sockets)));
    let (listener, sockets) = listen.map_err(|source| ReplicaError::Listen { directory, source })?;
    let replica =
        Arc::new(Replica { config, traffic: Mutex::new(Traffic::new(Instant::now())), backend: OnceLock::new() });
    let closing = watch::Sender::new(false);
    tokio::spawn(accept(listener, replica.clone(), closing.clone()));
    tokio::spawn(write_series_regularly(replica.clone()));
    let mut work = std::pin::pin!(async {
        match &replica.config.kind {
            ReplicaKind::Command { command, health_path } => {
                command::run(&replica, command, health_path, &sockets).await
            }
            _ => pool::run(&replica, sources::find(&replica.config)?).await,
        }
    });
    let result = tokio::select! {
        biased;
        _ = terminate.recv() => Ok(()),
        _ = interrupt.recv() => Ok(()),
        result = &mut work => result,
    };
    lock(&replica.traffic).totals.draining = true;
    if result.is_ok() {
        if lock(&replica.traffic).totals.requests > 0 {
            eprintln!(
                "fnode replica: stopped while requests were running; after an update, scaling or a drain, \
                 they get more time with fnode service scale {} --drain-timeout",
                replica.config.service
            );
        }
        // `work` still owns the processes, and a command ends when it sees that the replica is empty.
        let is_command = matches!(replica.backend.get(), Some(Backend::Command(_)));
        let finish = async {
            tokio::select! {
                () = replica.emptied(), if !is_command => {}
                _ = &mut work => {}
            }
        };
        let _ = tokio::time::timeout(STOP_TIME, finish).await;
    }
    closing.send_replace(true);
    // Responses may still be in the buffers of their connections.
    let _ = tokio::time::timeout(Duration::from_secs(1), closing.closed()).await;
    replica.write_series();
    result
}

async fn accept(listener: UnixListener, replica: Arc<Replica>, closing: watch::Sender<bool>) {
    loop {
        let (stream, _) = listener::accept("the replica", || listener.accept()).await;
        tokio::spawn(serve(stream, replica.clone(), closing.subscribe()));
    }
}

/// Holds `closing` until the connection has ended, so that the replica can wait for that.
async fn serve(stream: UnixStream, replica: Arc<Replica>, mut closing: watch::Receiver<bool>) {
    let respond = move |request| replica.clone().respond(request).map(Ok);
    listener::serve_http(stream, HTTP_LIMITS, closing.changed().map(drop), respond).await;
}

async fn refuse(request: UploadRequest, error: HttpError) -> ReplicaResponse {
    crate::body::discard(request.into_body()).await;
    error.into_response()
}

async fn write_series_regularly(replica: Arc<Replica>) {
    loop {
        tokio::time::sleep(Duration::from_secs(SERIES_INTERVAL_S)).await;
        replica.write_series();
    }
}

impl Replica {
    pub(crate) fn set_ready(&self, backend: Backend) {
        if self.backend.set(backend).is_ok() {
            lock(&self.traffic).set_ready(Instant::now());
        }
    }

    pub(crate) fn timeout(&self) -> Duration {
        Duration::from_secs(self.config.limits.timeout_s.into())
    }

    /// Waits until the replica has no work.
    pub(crate) async fn emptied(&self) {
        let has_work = || {
            let traffic = lock(&self.traffic);
            traffic.totals.requests + traffic.totals.background > 0
        };
        while has_work() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn respond(self: Arc<Self>, request: hyper::Request<Incoming>) -> ReplicaResponse {
        let progress = Arc::new(Mutex::new(UploadTimer::default()));
        let request = request.map(|body| Upload::new(body, progress.clone()));
        let is_draining = lock(&self.traffic).totals.draining;
        let mut response = match self.backend.get() {
            _ if request.uri().path().starts_with(CONTROL_PREFIX) => self.control(&request),
            _ if is_draining => refuse(request, HttpError::unavailable("the replica stops")).await,
            None => refuse(request, HttpError::unavailable("the replica is not ready yet")).await,
            Some(backend) => {
                let started = Instant::now();
                let response = match self.admit(started) {
                    Ok(admission) => {
                        self.execute(backend, request, admission).await.unwrap_or_else(HttpError::into_response)
                    }
                    Err(full) => refuse(request, full).await,
                };
                let now = Instant::now();
                let status = lock(&progress).counted_as(response.status(), self.timeout());
                lock(&self.traffic).record_response(now, status.as_u16(), now - started);
                response
            }
        };
        let load = lock(&self.traffic).totals.requests;
        let headers = response.headers_mut();
        headers.insert(LOAD_HEADER, HeaderValue::from(load));
        headers.insert(REVISION_HEADER, HeaderValue::from(self.config.revision));
        response
    }

    fn admit(self: &Arc<Self>, now: Instant) -> Result<Admission, HttpError> {
        let (mut traffic, max) = (lock(&self.traffic), self.config.limits.max_requests);
        if traffic.totals.requests >= max {
            return Err(HttpError::full(format!("the replica has {max} requests already; try again later")));
        }
        traffic.change_requests(now, 1);
        Ok(Arc::new(Admitted(self.clone())))
    }

    async fn execute(
        &self,
        backend: &Backend,
        request: UploadRequest,
        admission: Admission,
    ) -> Result<ReplicaResponse, HttpError> {
        let work = async {
            match backend {
                Backend::Workers(pool) => routes::respond(pool, request).await,
                Backend::Command(proxy) => proxy.forward(request, admission.clone()).await,
            }
        };
        let response = tokio::time::timeout(self.timeout(), work).await.map_err(|_| self.too_slow())??;
        if matches!(backend, Backend::Workers(_)) && response.body().size_hint().exact().is_some() {
            return Ok(response);
        }
        // A stream is in the replica until its end.
        Ok(response.map(|body| {
            let counted = body.map_frame(move |frame| {
                let _held = &admission;
                frame
            });
            counted.boxed_unsync()
        }))
    }

    pub(crate) fn too_slow(&self) -> HttpError {
        let remedy = format!("raise it with fnode service update {} --request-timeout", self.config.service);
        let message = format!("there was no response within {} s; {remedy}", self.config.limits.timeout_s);
        HttpError::new(StatusCode::GATEWAY_TIMEOUT, message)
    }

    fn control(&self, request: &UploadRequest) -> ReplicaResponse {
        match (request.method(), request.uri().path()) {
            (&Method::GET, STATUS_PATH) => {}
            (&Method::POST, DRAIN_PATH) => lock(&self.traffic).totals.draining = true,
            (method, path) => {
                return HttpError::not_found(format!("there is no route {method} {path}")).into_response();
            }
        }
        let mut status = lock(&self.traffic).status(Instant::now());
        if let Some(Backend::Workers(pool)) = self.backend.get() {
            status.queued = pool.queue.waiting();
        }
        ok(&status)
    }

    fn write_series(&self) {
        let unix_s = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64();
        let lines = lock(&self.traffic).take_series(unix_s);
        let Some(path) = std::env::var_os("FNODE_TRACK").filter(|_| !lines.is_empty()) else { return };
        let file = std::fs::OpenOptions::new().create(true).append(true).open(path);
        // A full disk must not stop the service. Its history then has a gap.
        let _ = file.and_then(|mut file| file.write_all(lines.as_bytes()));
    }
}
