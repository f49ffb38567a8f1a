//! The inference engine of a language model, such as vLLM. It answers OpenAI's protocol, and the workers answer the
//! other routes with a copy of their own. `foundations/_serving/engines.py` says which engines to try.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::BodyExt as _;
use hyper::StatusCode;
use serde::Deserialize;
use tokio::process::Child;
use tokio::sync::{Notify, OwnedRwLockReadGuard, RwLock};

use crate::ReplicaError;
use crate::command::{self, Proxy};
use crate::openai::llama::{self, LlamaCall};
use crate::openai::{self, OptionRule};
use crate::response::{HttpError, ReplicaResponse};
use crate::server::Replica;

const HEALTH_PATH: &str = "/health";
/// Maximum time for an engine to end its own processes.
const EXIT_TIME: Duration = Duration::from_secs(30);

#[derive(Deserialize)]
pub(crate) struct EnginePlan {
    pub(crate) name: String,
    command: Vec<String>,
    pub(crate) abilities: Vec<String>,
    /// The options of each path.
    routes: BTreeMap<String, BTreeMap<String, OptionRule>>,
    /// Whether the memory holds only one copy of the model. The engine and the workers then take turns.
    pub(crate) is_exclusive: bool,
}

pub(crate) struct InferenceEngine {
    pub(crate) plan: EnginePlan,
    replica: Arc<Replica>,
    process: Arc<RwLock<Option<EngineProcess>>>,
    /// The workers must free their memory.
    pub(crate) needs_room: Notify,
    pub(crate) failed: Arc<Notify>,
}

pub(crate) struct EngineProcess {
    proxy: Arc<Proxy>,
    /// Known only for llama.cpp.
    context_tokens: Option<u64>,
    stop: Arc<Notify>,
    watcher: tokio::task::JoinHandle<()>,
}

/// While it exists, the engine is neither started nor stopped.
pub(crate) type EngineTurn = OwnedRwLockReadGuard<Option<EngineProcess>>;

impl InferenceEngine {
    /// Starts the first engine that can load the model.
    pub(crate) async fn first_of(replica: &Arc<Replica>, plans: Vec<EnginePlan>) -> Option<Arc<Self>> {
        for plan in plans {
            let (process, failed) = (Arc::default(), Arc::default());
            let engine = Self { plan, replica: replica.clone(), process, needs_room: Notify::new(), failed };
            if let Some(process) = engine.start().await {
                *engine.process.write().await = Some(process);
                return Some(Arc::new(engine));
            }
        }
        None
    }

    async fn start(&self) -> Option<EngineProcess> {
        eprintln!("fnode replica: starting {}", self.plan.name);
        let started = async {
            let proxy = Arc::new(Proxy::of_engine()?);
            let mut child = proxy.spawn(&self.replica.config, &self.plan.command)?;
            tokio::select! {
                status = child.wait() => return Err(ReplicaError::Load(status?.to_string())),
                () = proxy.until_healthy(HEALTH_PATH) => {}
            }
            let context_tokens = if self.plan.name == llama::NAME { llama::context_tokens(&proxy).await } else { None };
            let stop = Arc::new(Notify::new());
            let watcher = tokio::spawn(watch(child, proxy.clone(), stop.clone(), self.failed.clone()));
            Ok(EngineProcess { proxy, context_tokens, stop, watcher })
        };
        started.await.inspect_err(|why| eprintln!("fnode replica: {} has not started ({why})", self.plan.name)).ok()
    }

    pub(crate) async fn current_turn(&self) -> EngineTurn {
        self.process.clone().read_owned().await
    }

    /// Starts or stops the engine, after the requests that need the opposite.
    pub(crate) async fn turn(self: &Arc<Self>, must_run: bool) -> Result<EngineTurn, HttpError> {
        let turn = self.current_turn().await;
        if turn.is_some() == must_run {
            return Ok(turn);
        }
        drop(turn);
        let (engine, mut process) = (self.clone(), self.process.clone().write_owned().await);
        // The change goes on if the client leaves.
        let change = tokio::spawn(async move {
            if let Some(running) = process.take_if(|_| !must_run) {
                eprintln!("fnode replica: stopping {} to free its memory, until a request to /v1", engine.plan.name);
                running.stop.notify_one();
                let _ = running.watcher.await;
            } else if must_run && process.is_none() {
                if engine.plan.is_exclusive {
                    engine.needs_room.notify_waiters();
                }
                *process = engine.start().await;
                if process.is_none() {
                    engine.failed.notify_one();
                }
            }
            process.downgrade()
        });
        change.await.map_err(|_| not_started())
    }

    pub(crate) fn has_route(&self, path: &str) -> bool {
        self.plan.routes.contains_key(path)
    }

    /// A client that leaves drops this future or the response. That closes the connection, and the engine stops.
    pub(crate) async fn respond(self: &Arc<Self>, path: &str, body: &[u8]) -> Result<ReplicaResponse, HttpError> {
        let fields = openai::obeyed(openai::parse(body)?, &self.plan.routes[path], &self.plan.name)?;
        let model = &self.replica.config.service;
        let turn = self.turn(true).await?;
        let EngineProcess { proxy, context_tokens, .. } = turn.as_ref().ok_or_else(not_started)?;
        let response = if self.plan.name == llama::NAME {
            LlamaCall { proxy, context_tokens: *context_tokens, path, model, fields }.respond().await?
        } else {
            proxy.post(path, openai::with_model(&fields, model)).await?
        };
        Ok(response.map(|body| {
            let held = body.map_frame(move |frame| {
                let _held = &turn;
                frame
            });
            held.boxed_unsync()
        }))
    }
}

pub(crate) fn not_started() -> HttpError {
    HttpError::new(StatusCode::INTERNAL_SERVER_ERROR, "no engine has loaded the model; see the log of the service")
}

async fn watch(mut child: Child, proxy: Arc<Proxy>, stop: Arc<Notify>, failed: Arc<Notify>) {
    tokio::select! {
        _ = child.wait() => failed.notify_one(),
        _ = proxy.until_unhealthy(HEALTH_PATH) => failed.notify_one(),
        () = stop.notified() => {}
    }
    if command::terminate(child.id()).is_ok() {
        let _ = tokio::time::timeout(EXIT_TIME, child.wait()).await;
    }
}
