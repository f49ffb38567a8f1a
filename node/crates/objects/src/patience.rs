//! Repeats the operations of backups and restores while a store is busy or away. The library's own retries count from the
//! first try, keep a signature that expires, and would also wait for credentials that do not exist.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use super::error::{StorageError, Why};

/// Maximum time for a store that has never responded. Its address is probably wrong.
const FIRST_CONTACT_MAX: Duration = Duration::from_secs(60);
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(15);
const NOTICE_EVERY: Duration = Duration::from_secs(60);

/// Gets a line for the user that says why an operation waits.
pub type OnWait = Box<dyn Fn(String) + Send + Sync>;

/// How long operations are repeated without progress.
pub struct Patience {
    pub(super) limit: Duration,
    on_wait: OnWait,
    has_responded: AtomicBool,
    noticed_at: Mutex<Option<Instant>>,
}

impl Patience {
    pub fn new(limit: Duration, on_wait: OnWait) -> Self {
        Self { limit, on_wait, has_responded: AtomicBool::new(false), noticed_at: Mutex::default() }
    }

    fn notice(&self, error: &StorageError, left: Duration) {
        let mut noticed_at = self.noticed_at.lock().unwrap_or_else(PoisonError::into_inner);
        if noticed_at.is_none_or(|at| at.elapsed() >= NOTICE_EVERY) {
            *noticed_at = Some(Instant::now());
            let text = error.to_string();
            let cause = text.rsplit_once("; ").map_or(text.as_str(), |(cause, _)| cause);
            let left = humantime::format_duration(Duration::from_secs(left.as_secs_f64().ceil() as u64));
            (self.on_wait)(format!("{cause}; trying again for up to {left}"));
        }
    }
}

/// The tries of one operation. Without patience, there is only one.
pub(super) struct Tries<'a> {
    patience: Option<&'a Patience>,
    failing_since: Option<Instant>,
}

impl<'a> Tries<'a> {
    pub(super) fn new(patience: Option<&'a Patience>) -> Self {
        Self { patience, failing_since: None }
    }

    pub(super) fn note_progress(&mut self) {
        self.failing_since = None;
        if let Some(patience) = self.patience {
            patience.has_responded.store(true, Ordering::Relaxed);
        }
    }

    /// Waits until the next try, or returns the error if there is none.
    pub(super) async fn pause(&mut self, error: StorageError) -> Result<(), StorageError> {
        let Some(patience) = self.patience else { return Err(error) };
        let has_responded = patience.has_responded.load(Ordering::Relaxed);
        let limit = match &error.why {
            Why::Reported(report) if report.is_temporary() => patience.limit,
            // Credentials that have worked are being renewed.
            Why::Unreachable(_) | Why::NoCredentials(_) if has_responded => patience.limit,
            Why::Unreachable(_) => patience.limit.min(FIRST_CONTACT_MAX),
            _ => return Err(error),
        };
        let waited = self.failing_since.get_or_insert_with(Instant::now).elapsed();
        let left = limit.saturating_sub(waited);
        if left.is_zero() {
            return Err(error);
        }
        patience.notice(&error, left);
        tokio::time::sleep((waited / 2).clamp(PAUSE_MIN, PAUSE_MAX).min(left)).await;
        Ok(())
    }

    pub(super) async fn repeat<T, F>(mut self, operation: impl Fn() -> F) -> Result<T, StorageError>
    where
        F: Future<Output = Result<T, StorageError>>,
    {
        loop {
            match operation().await {
                Ok(value) => {
                    self.note_progress();
                    return Ok(value);
                }
                Err(error) => self.pause(error).await?,
            }
        }
    }
}
