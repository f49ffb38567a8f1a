//! Spreads the work on many files over a few threads.

use std::sync::{Mutex, PoisonError};

/// Maximum number of threads for disk work. With more threads, requests would only wait for the disk.
const THREADS_MAX: usize = 4;
/// With many items, a thread takes and reports up to this number at a time. Otherwise it wakes the caller for each one.
const RUN_MAX: usize = 64;

/// Runs `work` on each item in a few threads. Each thread gets at least `each` items. Passes the results to `done` on
/// the caller's thread, in the order of their completion. Stops at the first error of `done`.
///
/// # Errors
/// That error.
pub fn in_parallel<T: Sync, R: Send, E>(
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
///
/// # Errors
/// The first one of `done`.
pub fn in_threads<T: Sync, R: Send, E>(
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
                    let mut left = runs.lock().unwrap_or_else(PoisonError::into_inner);
                    let next = if thread % 2 == 0 { left.next() } else { left.next_back() };
                    drop(left);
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
