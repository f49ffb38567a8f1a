//! Starts tasks and blocking work, for the daemon and the server. These functions behave like those of tokio.
//!
//! Tokio's functions are generic, and each call adds a copy of its task code to the program. Here the work and its
//! result are boxed, so that all calls share one copy. This makes both crates compile much faster.

use std::any::Any;
use std::cell::Cell;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::task::{AbortHandle, JoinError, JoinHandle};

type AnyResult = Box<dyn Any + Send>;

/// Waits for the result of a task. Dropping the handle does not stop the task.
#[derive(Debug)]
pub struct TaskHandle<T>(JoinHandle<AnyResult>, PhantomData<fn() -> T>);

/// Like [`tokio::spawn`].
pub fn task<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> TaskHandle<T> {
    TaskHandle(boxed_task(Box::pin(work.map(any_result))), PhantomData)
}

/// Like [`tokio::task::spawn_blocking`].
pub fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> TaskHandle<T> {
    TaskHandle(boxed_blocking(Box::new(move || any_result(work()))), PhantomData)
}

thread_local! {
    /// Whether this thread polls a [`blocking_task`].
    static MAY_BLOCK: Cell<bool> = const { Cell::new(false) };
}

/// Starts a task that may block between its waits. Many short steps on the disk then need no switch between threads.
/// It occupies a thread only until it waits.
pub(crate) fn blocking_task(work: BoxFuture<'static, ()>) {
    let runtime = tokio::runtime::Handle::current();
    let schedule = move |task: async_task::Runnable| {
        runtime.spawn_blocking(move || {
            MAY_BLOCK.set(true);
            task.run();
            MAY_BLOCK.set(false);
        });
    };
    let (task, handle) = async_task::spawn(work, schedule);
    handle.detach();
    task.schedule();
}

/// Like [`blocking`], but a [`blocking_task`] does the work itself.
pub(crate) async fn where_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    if MAY_BLOCK.get() { Ok(work()) } else { blocking(work).await }
}

fn any_result<T: Send + 'static>(result: T) -> AnyResult {
    Box::new(result)
}

fn boxed_task(work: BoxFuture<'static, AnyResult>) -> JoinHandle<AnyResult> {
    tokio::spawn(work)
}

fn boxed_blocking(work: Box<dyn FnOnce() -> AnyResult + Send>) -> JoinHandle<AnyResult> {
    let span = tracing::Span::current();
    tokio::task::spawn_blocking(move || span.in_scope(work))
}

impl<T> TaskHandle<T> {
    #[must_use]
    pub fn abort_handle(&self) -> AbortHandle {
        self.0.abort_handle()
    }
}

impl<T: 'static> Future for TaskHandle<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.poll_unpin(context).map_ok(|result| *result.downcast().expect("the task has returned this type"))
    }
}

pub use local::lock;

/// Waits until `wake`, or forever if there is no such time.
pub(crate) async fn sleep_until(wake: Option<tokio::time::Instant>) {
    match wake {
        Some(at) => tokio::time::sleep_until(at).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn results_panics_and_aborts_reach_the_handle() {
        assert_eq!(task(async { vec![1] }).await.unwrap(), [1]);
        assert_eq!(blocking(|| "two").await.unwrap(), "two");
        assert!(blocking::<()>(|| panic!("on purpose")).await.unwrap_err().is_panic());
        let endless = task(std::future::pending::<()>());
        endless.abort_handle().abort();
        assert!(endless.await.unwrap_err().is_cancelled());
    }
}
