//! What a node and the commands on its machine share: the data directory, the way to the API, the accounts of the
//! machine, the Python package on disk, and the rules for the files of a job. With this crate, `cli`
//! needs neither `daemon` nor `server`.

pub mod accounts;
pub mod api_file;
pub mod hidden_files;
pub mod home;
pub mod package_files;
pub mod private_files;
pub mod project_file;
pub mod saves;
pub mod sdk;
pub mod selection;
pub mod tcp_holder;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};

use exec::session::CHUNK_MAX;
use tokio::io::{AsyncRead, AsyncWrite};

/// Files of the crate `assets`, by their paths. Only the program depends on that crate, and passes them down.
pub type EmbeddedFiles = BTreeMap<Cow<'static, str>, Cow<'static, [u8]>>;

/// Milliseconds since 1970 according to the clock of this machine.
#[must_use]
pub fn unix_ms() -> u64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// Locks a mutex, even if a thread has panicked while it held the lock.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Copies the bytes of a session in both directions.
///
/// # Errors
/// One of the streams has failed.
pub async fn pass_on(
    client: &mut (impl AsyncRead + AsyncWrite + Unpin),
    job: &mut (impl AsyncRead + AsyncWrite + Unpin),
) -> io::Result<()> {
    tokio::io::copy_bidirectional_with_sizes(client, job, 2 * CHUNK_MAX, 2 * CHUNK_MAX).await.map(drop)
}
