//! Work that blocks on the disk, in other threads.

use std::sync::{Mutex, MutexGuard, PoisonError};

pub(crate) use job_files::{in_parallel, in_threads};

/// Locks a mutex and ignores poisoning. This is correct here, because the protected values are consistent after every
/// statement.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns the result of a blocking task. If the task panicked, panics too.
pub(crate) async fn joined<R>(task: tokio::task::JoinHandle<R>) -> R {
    match task.await {
        Ok(result) => result,
        Err(error) => std::panic::resume_unwind(error.into_panic()),
    }
}

/// Runs `work` on a thread on which it may block on the disk. A transfer so reads, hashes and encrypts its bytes while they
/// are in the cache of one processor. If this future is dropped, `work` ends when it next waits.
pub(crate) async fn on_own_thread<R: Send + 'static>(work: impl AsyncFnOnce() -> R + Send + 'static) -> R {
    let ((_wanted, unwanted), runtime) = (tokio::sync::oneshot::channel::<()>(), tokio::runtime::Handle::current());
    let run = move || {
        runtime.block_on(async {
            tokio::select! {
                biased;
                _ = unwanted => None,
                result = work() => Some(result),
            }
        })
    };
    joined(tokio::task::spawn_blocking(run)).await.expect("the result is still wanted")
}
