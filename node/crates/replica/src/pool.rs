//! The Python workers of a replica. Each takes batches from the queue, and is replaced when it crashes or hangs.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use hyper::StatusCode;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::body::{ALL_BODIES_BYTES_MAX, UNREAD_BYTES_MAX};
use crate::engine::InferenceEngine;
use crate::queue::{CallReply, Operation, Queue, QueuedCall};
use crate::response::HttpError;
use crate::server::{Backend, Replica};
use crate::sources::{Format, ModelSource};
use crate::worker::{FrameKind, Greeting, ModelWorker, ResultFrame};
use crate::{ReplicaError, lock};

/// Default for the rows in a batch of a model file.
const BATCH_ROWS_DEFAULT: u32 = 64;
/// Maximum number of calls of `/evaluate` that run at the same time. Each has a process.
const BACKGROUND_MAX: u32 = 4;
/// Number of pieces of a stream that wait for a slow client.
const PIECES_MAX: usize = 16;
/// Maximum time to load a worker that replaces another one.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(600);

pub(crate) struct Pool {
    pub(crate) replica: Arc<Replica>,
    pub(crate) sources: Vec<ModelSource>,
    pub(crate) queue: Queue,
    /// Bytes that bodies may still use.
    pub(crate) body_budget: Arc<Semaphore>,
    pub(crate) response_budget: Arc<Semaphore>,
    /// Sources that a client has unloaded, and has not used since.
    pub(crate) unloaded: Mutex<BTreeSet<usize>>,
    /// The process from which workers are forked. `None` if each one loads for itself.
    template: Option<ModelWorker>,
    pub(crate) engine: Option<Arc<InferenceEngine>>,
    /// Why a route of OpenAI's protocol is missing. `None` if all engines have failed.
    pub(crate) openai_hint: Option<String>,
    pub(crate) has_embeddings: bool,
}

/// When a worker loads the first model.
#[derive(Clone, Copy, serde::Serialize)]
#[serde(rename_all = "snake_case")]
enum FirstLoad {
    Now,
    OnDemand,
    /// The worker looks for engines, and loads the model only if there is none.
    UnlessEngine,
}

/// Loads the sources and serves them. It returns only if a worker cannot be started.
pub(crate) async fn run(replica: &Arc<Replica>, sources: Vec<ModelSource>) -> Result<(), ReplicaError> {
    let limits = replica.config.limits;
    let (mut first, mut greeting) = spawn(replica, &sources, limits.workers > 1, FirstLoad::UnlessEngine).await?;
    let last_engine = greeting.engines.last().map(|plan| plan.name.clone());
    let engine = InferenceEngine::first_of(replica, std::mem::take(&mut greeting.engines)).await;
    let failed = last_engine.filter(|_| engine.is_none());
    if let Some(name) = &failed {
        if sources[0].format == Format::Gguf {
            return Err(ReplicaError::EngineFailed(name.clone()));
        }
        // The other routes need no engine.
        (first, greeting) = spawn(replica, &sources, limits.workers > 1, FirstLoad::Now).await?;
    }
    let (template, mut workers) = if greeting.is_template { (Some(first), Vec::new()) } else { (None, vec![first]) };
    let pool = Arc::new(Pool {
        replica: replica.clone(),
        sources,
        queue: Queue::new(Duration::from_millis(limits.batch_wait_ms.into())),
        body_budget: Arc::new(Semaphore::new(ALL_BODIES_BYTES_MAX)),
        response_budget: Arc::new(Semaphore::new(UNREAD_BYTES_MAX)),
        unloaded: Mutex::default(),
        template,
        engine: engine.clone(),
        openai_hint: failed.is_none().then_some(greeting.openai_hint),
        has_embeddings: greeting.has_embeddings,
    });
    let more = (workers.len()..limits.workers as usize).map(|_| pool.new_worker());
    workers.extend(futures::future::try_join_all(more).await?);
    let mut tasks: JoinSet<_> = workers.into_iter().map(|worker| pool.clone().keep_working(worker)).collect();
    lock(&replica.traffic).totals.entrypoints = greeting.entrypoints;
    if let Some(engine) = engine {
        lock(&replica.traffic).totals.openai.clone_from(&engine.plan.abilities);
        lock(&replica.traffic).totals.engine.clone_from(&engine.plan.name);
        tasks.spawn(async move {
            engine.failed.notified().await;
            ReplicaError::EngineFailed(engine.plan.name.clone())
        });
    } else if pool.has_embeddings {
        lock(&replica.traffic).totals.openai = vec!["embeddings".to_owned()];
    }
    replica.set_ready(Backend::Workers(pool));
    println!("Model server running successfully");
    Err(tasks.join_next().await.and_then(Result::ok).unwrap_or(ReplicaError::WorkerEnded))
}

async fn spawn(
    replica: &Replica,
    sources: &[ModelSource],
    may_fork: bool,
    first_load: FirstLoad,
) -> Result<(ModelWorker, Greeting), ReplicaError> {
    let config = &replica.config;
    let order = serde_json::json!({
        "service": config.service,
        "sources": sources,
        "may_fork": may_fork,
        "first_load": first_load,
        "may_install": config.may_install,
        "workers": config.limits.workers,
        "batches_all": config.limits.batch_rows > 1,
        "memory_bytes": config.limits.memory_bytes / u64::from(config.limits.workers),
    });
    ModelWorker::spawn(config, &order).await
}

impl Pool {
    /// Maximum number of rows in a batch. Functions may mix their rows, so they are batched only on request.
    pub(crate) fn batch_rows(&self, source: usize) -> u32 {
        match self.replica.config.limits.batch_rows {
            0 if self.sources[source].format == Format::Package => 1,
            0 => BATCH_ROWS_DEFAULT,
            rows => rows,
        }
    }

    async fn new_worker(&self) -> Result<ModelWorker, ReplicaError> {
        if let Some(template) = &self.template
            && let Ok(worker) = template.fork().await
        {
            return Ok(worker);
        }
        let first_load = if self.engine.is_some() { FirstLoad::OnDemand } else { FirstLoad::Now };
        Ok(spawn(&self.replica, &self.sources, false, first_load).await?.0)
    }

    async fn keep_working(self: Arc<Self>, mut worker: ModelWorker) -> ReplicaError {
        loop {
            let displaced = async {
                match &self.engine {
                    Some(engine) => engine.needs_room.notified().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                why = self.work(worker) => {
                    eprintln!("A worker {why}. A new one starts.");
                    lock(&self.replica.traffic).totals.replaced_workers += 1;
                }
                () = displaced => {}
            }
            worker = match timeout(RELOAD_TIMEOUT, self.new_worker()).await {
                Ok(Ok(worker)) => worker,
                Ok(Err(error)) => return error,
                Err(_) => return ReplicaError::Load("a new worker has not loaded within 10 minutes".to_owned()),
            };
        }
    }

    /// Executes batches until the worker fails. Returns what happened.
    async fn work(&self, mut worker: ModelWorker) -> &'static str {
        // Beside an engine, the first call loads the model. If its timeout ended the worker, no call would ever succeed.
        let mut must_load = self.engine.is_some();
        loop {
            let mut batch = tokio::select! {
                biased;
                () = worker.ended() => return "has ended",
                batch = self.queue.next_batch() => batch,
            };
            let (started, target, count) = (Instant::now(), batch[0].target, batch.len());
            let loads = target.source == 0 && !target.is_check && std::mem::take(&mut must_load);
            must_load |= self.engine.is_some() && target.source == 0 && target.operation == Operation::Unload;
            let limit = self.replica.timeout() + if loads { RELOAD_TIMEOUT } else { Duration::ZERO };
            let result = self.execute(&mut worker, &mut batch, limit).await;
            self.queue.record_duration(target, started.elapsed().div_f64(count as f64));
            let Err(error) = result else { continue };
            let has_hung = error.kind() == io::ErrorKind::TimedOut;
            if batch.len() > 1 {
                // Probably one of the calls is the cause. The others must not fail with it.
                self.queue.repeat_singly(batch);
            } else if let Some(call) = batch.pop() {
                let message = "the process of the model has crashed; see the log of the service";
                let crashed = HttpError::new(StatusCode::INTERNAL_SERVER_ERROR, message);
                let _ = call.reply.send(Err(if has_hung { self.replica.too_slow() } else { crashed }));
            }
            return if has_hung { "has exceeded the timeout" } else { "has crashed" };
        }
    }

    /// Executes a batch. After an error, it contains the calls that have no reply yet.
    async fn execute(&self, worker: &mut ModelWorker, batch: &mut Vec<QueuedCall>, limit: Duration) -> io::Result<()> {
        let rows = batch.iter().map(|call| call.rows).sum();
        if rows > 0 {
            lock(&self.replica.traffic).record_batch(rows);
        }
        timeout(limit, worker.send(batch)).await??;
        while !batch.is_empty() {
            let frame = timeout(limit, worker.receive()).await??;
            let reply = batch.remove(0).reply;
            lock(&self.replica.traffic).record_predictions(frame.predictions.0, frame.predictions.1);
            // A reply cannot be sent if the client has gone.
            if frame.kind == FrameKind::Whole {
                let _ = reply.send(Ok(CallReply::Whole {
                    status: frame.status,
                    json_bytes: frame.json_bytes,
                    body: frame.body,
                }));
            } else {
                let (pieces, receiver) = mpsc::channel(PIECES_MAX);
                let _ = reply.send(Ok(CallReply::Stream(receiver)));
                if let Err(error) = stream(worker, frame, &pieces, limit).await {
                    let _ = pieces.try_send("data: {\"error\":\"the model has crashed or hung\"}\n\n".into());
                    return Err(error);
                }
            }
        }
        Ok(())
    }

    /// Executes a call in a process of its own, without a time limit. Nobody gets its result.
    pub(crate) fn run_in_background(self: &Arc<Self>, call: QueuedCall) -> Result<(), HttpError> {
        let mut traffic = lock(&self.replica.traffic);
        if traffic.totals.background >= BACKGROUND_MAX {
            return Err(HttpError::full(format!("{BACKGROUND_MAX} evaluations run already; try again later")));
        }
        traffic.totals.background += 1;
        let pool = self.clone();
        tokio::spawn(async move {
            let run = async {
                let mut worker = pool.new_worker().await?;
                worker.send(&[call]).await?;
                Ok::<_, ReplicaError>(worker.receive().await?)
            };
            match run.await {
                Ok(frame) if frame.status < 400 => {}
                Ok(frame) => eprintln!("evaluate has failed: {}", String::from_utf8_lossy(&frame.body)),
                Err(error) => eprintln!("evaluate has failed: {error}"),
            }
            lock(&pool.replica.traffic).totals.background -= 1;
        });
        Ok(())
    }
}

/// Passes on the pieces of a stream. The generator is closed if the client leaves or stops reading.
async fn stream(
    worker: &mut ModelWorker,
    mut frame: ResultFrame,
    pieces: &mpsc::Sender<bytes::Bytes>,
    limit: Duration,
) -> io::Result<()> {
    loop {
        let is_delivered = frame.body.is_empty() || pieces.send_timeout(frame.body, limit).await.is_ok();
        if frame.kind != FrameKind::Piece {
            return Ok(());
        }
        worker.continue_stream(is_delivered).await?;
        frame = timeout(limit, worker.receive()).await??;
    }
}
