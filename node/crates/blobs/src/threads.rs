//! Work that blocks on the disk, in other threads.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Maximum number of threads for disk work. With more threads, requests would only wait for the disk.
const THREADS_MAX: usize = 4;
/// With many items, a thread takes and reports up to this number at a time. Otherwise it wakes the caller for each one.
const RUN_MAX: usize = 64;

/// Runs `work` on each item in a few threads. Each thread gets at least `each` items. Passes the results to `done` on
/// the caller's thread, in the order of their completion. Stops at the first error of `done`.
pub(super) fn in_parallel<T: Sync, R: Send, E>(
    items: &[T],
    each: usize,
    work: impl Fn(&T) -> R + Sync,
    done: impl FnMut(usize, R) -> Result<(), E>,
) -> Result<(), E> {
    let mut threads = (items.len() / each.max(1)).min(THREADS_MAX);
    if threads > 2 {
        // This call reads several files.
        threads = threads.min(std::thread::available_parallelism().map_or(1, usize::from).max(2));
    }
    in_threads(items, threads, work, done)
}

/// Like [`in_parallel`], with this number of threads.
pub(super) fn in_threads<T: Sync, R: Send, E>(
    items: &[T],
    threads: usize,
    work: impl Fn(&T) -> R + Sync,
    mut done: impl FnMut(usize, R) -> Result<(), E>,
) -> Result<(), E> {
    if threads < 2 {
        return items.iter().enumerate().try_for_each(|(at, item)| done(at, work(item)));
    }
    let length = (items.len() / (threads * RUN_MAX)).clamp(1, RUN_MAX);
    let runs = Mutex::new(items.chunks(length).enumerate().map(|(at, run)| (at * length, run)));
    let (send, results) = std::sync::mpsc::sync_channel(2 * threads);
    std::thread::scope(|scope| {
        for thread in 0..threads {
            let (send, runs, work) = (send.clone(), &runs, &work);
            scope.spawn(move || {
                loop {
                    // Neighbours are mostly in one directory, in which only one thread at a time can create a file.
                    let next = if thread % 2 == 0 { lock(runs).next() } else { lock(runs).next_back() };
                    let Some((start, run)) = next else { return };
                    if send.send((start..).zip(run.iter().map(work)).collect::<Vec<_>>()).is_err() {
                        return; // The caller stopped after an error.
                    }
                }
            });
        }
        drop(send);
        // The iterator takes the receiver. After an error, the channel is therefore closed before the scope waits for
        // its threads.
        results.into_iter().flatten().try_for_each(|(at, result)| done(at, result))
    })
}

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
