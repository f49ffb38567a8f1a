//! Calls that wait for a worker, and their batches. A batch consists of the calls that arrived while the workers were
//! busy, so it grows with the load, and a single request never waits. The number of admitted requests bounds the queue.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::Instant;

use crate::body::{BODY_BYTES_MAX, Payload};
use crate::lock;
use crate::response::HttpError;

/// Predictions that take less time than this are sent to a worker together, and it executes them one by one. Waking
/// the worker would otherwise cost more than they do.
const QUICK_CALL: Duration = Duration::from_micros(500);
const QUICK_CALLS_MAX: usize = 16;

/// What a worker does with a body. `foundations/_serving` has the same numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Keywords = 0,
    Infer = 1,
    InferStream = 2,
    Generate = 3,
    GenerateStream = 4,
    Invocations = 5,
    InvocationsCsv = 6,
    Metadata = 7,
    Load = 8,
    Unload = 9,
    Config = 11,
    Embeddings = 12,
}

/// Only calls with the same target share a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BatchTarget {
    pub(crate) operation: Operation,
    /// Index of the source, and of the entrypoint in it.
    pub(crate) source: usize,
    pub(crate) entrypoint: usize,
    /// The name that the response has as `model_name`: that of the source (0), the service (1) or the entrypoint (2).
    pub(crate) naming: u8,
    /// The worker loads no model. It replies with status 100 if the call needs one.
    pub(crate) is_check: bool,
}

pub(crate) struct QueuedCall {
    pub(crate) target: BatchTarget,
    pub(crate) payload: Payload,
    /// Length of the JSON at the start of the payload. Binary tensors follow it.
    pub(crate) json_bytes: usize,
    /// 0 if the call cannot be part of a batch.
    pub(crate) rows: u32,
    /// Maximum number of rows in its batch. 0 if it must be sent alone.
    pub(crate) batch_rows: u32,
    pub(crate) reply: oneshot::Sender<Result<CallReply, HttpError>>,
}

pub(crate) enum CallReply {
    /// If `json_bytes` is not 0, binary tensors follow the JSON.
    Whole { status: u16, json_bytes: u32, body: Bytes },
    /// Server-sent events.
    Stream(mpsc::Receiver<Bytes>),
}

pub(crate) struct Queue {
    state: Mutex<QueueState>,
    arrived: Notify,
    /// Maximum time that a call waits for others.
    wait: Duration,
}

#[derive(Default)]
struct QueueState {
    calls: VecDeque<(Instant, QueuedCall)>,
    last_arrival: Option<Instant>,
    /// Whether the last two calls were so close that waiting for another one is likely to pay.
    is_busy: bool,
    /// The target of the last calls, if they were quick predictions.
    quick: Option<BatchTarget>,
}

impl QueueState {
    /// The places of the calls that go to a worker with the first one, and whether no more would fit.
    fn choose(&self, first: &QueuedCall) -> (Vec<usize>, bool) {
        // Calls without rows count as one each.
        let (mut size, max) = match first.rows {
            0 if self.quick == Some(first.target) && first.batch_rows > 0 => (1, QUICK_CALLS_MAX),
            0 => return (vec![0], true),
            rows => (rows as usize, first.batch_rows as usize),
        };
        let (mut chosen, mut bytes) = (vec![0], first.payload.bytes.len());
        for (index, (_, call)) in self.calls.iter().enumerate().skip(1) {
            let is_alike = call.target == first.target && (call.rows == 0) == (first.rows == 0);
            if is_alike && call.batch_rows > 0 && !call.reply.is_closed() {
                (size, bytes) = (size + call.rows.max(1) as usize, bytes + call.payload.bytes.len());
                if size > max || bytes > BODY_BYTES_MAX {
                    return (chosen, true);
                }
                chosen.push(index);
            }
        }
        (chosen, size >= max || first.rows == 0)
    }
}

impl Queue {
    pub(crate) fn new(wait: Duration) -> Self {
        Self { state: Mutex::default(), arrived: Notify::new(), wait }
    }

    pub(crate) fn waiting(&self) -> u32 {
        lock(&self.state).calls.len().try_into().unwrap_or(u32::MAX)
    }

    pub(crate) fn push(&self, call: QueuedCall) {
        let (mut state, now) = (lock(&self.state), Instant::now());
        state.is_busy = state.last_arrival.replace(now).is_some_and(|last| now - last < self.wait);
        // Nobody waits for calls that have timed out. Without this, they would pile up while all workers load.
        state.calls.retain(|(_, call)| !call.reply.is_closed());
        state.calls.push_back((now, call));
        self.arrived.notify_one();
    }

    /// Notes how long a call has taken. Only predictions count, because only they may be repeated after a crash.
    pub(crate) fn record_duration(&self, target: BatchTarget, each: Duration) {
        let is_prediction = target.entrypoint == 0
            && matches!(target.operation, Operation::Keywords | Operation::Infer | Operation::Invocations);
        lock(&self.state).quick = (is_prediction && each < QUICK_CALL).then_some(target);
    }

    /// Puts the calls of a batch back, to be executed one by one.
    pub(crate) fn repeat_singly(&self, calls: Vec<QueuedCall>) {
        for call in calls.into_iter().rev() {
            lock(&self.state).calls.push_front((Instant::now(), QueuedCall { rows: 0, batch_rows: 0, ..call }));
        }
        self.arrived.notify_one();
    }

    /// Waits for the next batch, which is not empty. No call is lost if this future is dropped.
    pub(crate) async fn next_batch(&self) -> Vec<QueuedCall> {
        loop {
            match self.take() {
                Ok(batch) => return batch,
                Err(None) => self.arrived.notified().await,
                Err(Some(deadline)) => drop(tokio::time::timeout_at(deadline, self.arrived.notified()).await),
            }
        }
    }

    /// Takes a batch, or returns the time until which the first call should wait.
    fn take(&self) -> Result<Vec<QueuedCall>, Option<Instant>> {
        let mut state = lock(&self.state);
        while state.calls.front().is_some_and(|(_, call)| call.reply.is_closed()) {
            state.calls.pop_front();
        }
        let (arrived, first) = state.calls.front().ok_or(None)?;
        let (chosen, is_full) = state.choose(first);
        let deadline = *arrived + self.wait;
        if !is_full && state.is_busy && Instant::now() < deadline {
            return Err(Some(deadline));
        }
        let taken = chosen.iter().enumerate().filter_map(|(removed, index)| state.calls.remove(index - removed));
        let batch = taken.map(|(_, call)| call).collect();
        if !state.calls.is_empty() {
            self.arrived.notify_one();
        }
        Ok(batch)
    }
}
