//! Work that can take longer than a request. It continues when its client is gone, and all who ask for the same work
//! share one task. Only a transfer that a job has started ends when nobody waits for it any more.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::watch;

use crate::blob_link::progress::FetchMeter;
use crate::error::NodeError;
use crate::peer_messages::versions::Progress;
use crate::spawn;
use crate::spawn::lock;

/// Maximum number of tasks of one kind.
const TASKS_MAX: usize = 256;
/// Interval in which a waiting job learns the progress.
const METER_EVERY: Duration = Duration::from_millis(200);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Polled<T> {
    Done(T),
    Running(Progress),
}

/// `NodeError` cannot be cloned, so this has what its users distinguish.
#[derive(Clone)]
enum TaskFailure {
    Closing,
    DiskFull { dir: std::path::PathBuf, need: u64, free: u64 },
    Unreachable(String),
    Invalid(String),
}

type TaskState<T> = Result<Polled<T>, TaskFailure>;
type Running<K, T> = Arc<Mutex<BTreeMap<K, watch::Receiver<TaskState<T>>>>>;

/// Reports the progress of a task.
pub(crate) type ProgressSink = Arc<dyn Fn(Progress) + Send + Sync>;

pub(crate) struct Tasks<K, T>(Running<K, T>);

/// Runs `work` for a job, and reports its transfers. During one, it ends with `None` if `give_up` finds twice in a row that
/// nobody waits. Its argument says whether this is the second time.
async fn while_wanted<F: Future>(work: F, report: ProgressSink, give_up: impl Fn(bool) -> bool) -> Option<F::Output> {
    let (meter, mut was_fetching, mut was_unwanted) = (FetchMeter::default(), false, false);
    let mut work = Box::pin(meter.clone().measure(work));
    loop {
        if let Ok(result) = tokio::time::timeout(METER_EVERY, &mut work).await {
            return Some(result);
        }
        let fetch = meter.read("").map(|it| Progress { bytes_done: it.bytes_done, bytes_total: it.bytes_total });
        let is_fetching = fetch.is_some();
        if is_fetching || was_fetching {
            report(fetch.unwrap_or_default());
        }
        let is_unwanted = is_fetching && give_up(was_unwanted);
        if is_unwanted && was_unwanted {
            return None;
        }
        (was_fetching, was_unwanted) = (is_fetching, is_unwanted);
    }
}

impl<K, T> Default for Tasks<K, T> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<K: Ord + Clone + Send + 'static, T: Clone + Send + Sync + 'static> Tasks<K, T> {
    /// Starts `work` unless it is running, and waits at most `wait` for its end.
    pub(crate) async fn poll<F>(
        &self,
        key: K,
        wait: Duration,
        work: impl FnOnce(ProgressSink) -> F,
    ) -> Result<Polled<T>, NodeError>
    where
        F: Future<Output = Result<T, NodeError>> + Send + 'static,
    {
        let mut state = self.start(key, work)?;
        let has_ended = async {
            loop {
                let end = state.wait_for(|state| !matches!(state, Ok(Polled::Running(_))));
                if let Ok(ended) = tokio::time::timeout(METER_EVERY, end).await {
                    return ended.is_ok();
                }
                if let Ok(Polled::Running(so_far)) = &*state.borrow() {
                    FetchMeter::current().record(so_far.bytes_done, so_far.bytes_total);
                }
            }
        };
        if tokio::time::timeout(wait, has_ended).await == Ok(false) {
            return Err(NodeError::Closing);
        }
        let now = state.borrow().clone();
        if !matches!(now, Ok(Polled::Running(_))) {
            FetchMeter::current().record(0, 0);
        }
        now.map_err(|failure| match failure {
            TaskFailure::DiskFull { dir, need, free } => blobs::BlobError::DiskFull { dir, need, free }.into(),
            TaskFailure::Closing => NodeError::Closing,
            TaskFailure::Unreachable(what) => NodeError::Unreachable(what),
            TaskFailure::Invalid(text) => NodeError::Invalid(text),
        })
    }

    fn start<F>(&self, key: K, work: impl FnOnce(ProgressSink) -> F) -> Result<watch::Receiver<TaskState<T>>, NodeError>
    where
        F: Future<Output = Result<T, NodeError>> + Send + 'static,
    {
        let mut running = lock(&self.0);
        // A task that has panicked has left its entry.
        running.retain(|_, state| state.has_changed().is_ok());
        if let Some(state) = running.get(&key) {
            return Ok(state.clone());
        }
        if running.len() >= TASKS_MAX {
            return Err(NodeError::Invalid(format!("{TASKS_MAX} transfers are running on this node; try again later")));
        }
        let (sender, state) = watch::channel(Ok(Polled::Running(Progress::default())));
        running.insert(key.clone(), state.clone());
        let (reporter, all) = (sender.clone(), self.0.clone());
        // Progress wakes nobody. It is read when the time of a request is over.
        let report: ProgressSink = Arc::new(move |progress| {
            reporter.send_if_modified(|state| {
                *state = Ok(Polled::Running(progress));
                false
            });
        });
        let (work, is_for_job) = (Box::pin(work(report.clone())), FetchMeter::is_in_step());
        spawn::task(async move {
            // The list of tasks has one receiver. Under its lock, nobody can begin to wait.
            let (list, watched, own) = (all.clone(), sender.clone(), key.clone());
            let give_up = move |is_sure: bool| {
                let mut running = lock(&list);
                let is_unwanted = watched.receiver_count() <= 1;
                if is_unwanted && is_sure {
                    running.remove(&own);
                }
                is_unwanted
            };
            let ended = if is_for_job { while_wanted(work, report, give_up).await } else { Some(work.await) };
            let Some(ended) = ended else { return };
            let result = ended.map(Polled::Done).map_err(|error| match error {
                NodeError::Blob(blobs::BlobError::DiskFull { dir, need, free }) => {
                    TaskFailure::DiskFull { dir, need, free }
                }
                NodeError::Unreachable(what) => TaskFailure::Unreachable(what),
                NodeError::Closing => TaskFailure::Closing,
                error => TaskFailure::Invalid(error.to_string()),
            });
            lock(&all).remove(&key);
            let _ = sender.send(result);
        });
        Ok(state)
    }
}
