//! The provider side of the transfer protocol. [`serve()`] responds to the requests of one stream until it closes. The
//! daemon calls it for each incoming stream. It makes no decisions and keeps no state.

use std::io;
use std::ops::Range;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;

use super::send::BlobSender;
use super::wire::{LACKED_MAX, REQUEST_MAX, Request, Response, WHOLE_IDS_MAX};
use crate::BlobStore;
use crate::error::BlobError;
use crate::store::tree::{self, WHOLE_MAX};
use crate::threads::on_own_thread;
use frames::read_message;

/// A stream without a request for this time is closed. The client opens another one when necessary.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// Maximum time that a request waits for a free slot. After that, the response is `Busy`.
const TURN_MAX: Duration = Duration::from_secs(2);

/// Reasons why a stream was closed. They only concern this one client.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// The stream ended in the middle of a message, was blocked for too long, or failed.
    #[error("the stream of a fetching node failed: {0}")]
    Stream(#[from] io::Error),
    /// The client sent an invalid request.
    #[error("a fetching node sent an invalid request")]
    Protocol,
    /// A blob could not be read after its response had started.
    #[error(transparent)]
    Store(#[from] BlobError),
}

/// Responds to requests until the client closes the stream or sends nothing for a minute. Keeps only one request in
/// memory. For all streams of a store together, at most 32 requests read the disk at the same time. Others wait for a
/// short time, and then get the response `Busy`.
///
/// # Errors
/// [`ServeError`]. The stream cannot be used any more in this case. Dropping the future closes it.
pub async fn serve<S>(mut stream: S, store: &BlobStore) -> Result<(), ServeError>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    loop {
        let request = match timeout(IDLE_MAX, read_message::<Request>(&mut stream, REQUEST_MAX)).await {
            Ok(request) => request?,
            Err(_) => return Ok(()),
        };
        let Some(request) = request else { return Ok(()) };
        check(&request)?;
        // A follower mostly waits for data, so it takes no turn from others.
        let turns = u32::from(!matches!(request, Request::Follow { .. }));
        let Ok(Ok(_turn)) = timeout(TURN_MAX, store.transfers.serving.acquire_many(turns)).await else {
            refuse(BlobSender::new(store, &mut stream), &request).await?;
            continue;
        };
        let store = store.clone();
        let answer = async move || answer(BlobSender::new(&store, &mut stream), request).await.map(|()| stream);
        stream = on_own_thread(answer).await?;
    }
}

fn check(request: &Request) -> Result<(), ServeError> {
    let is_fine = match request {
        Request::Whole(ids) => !ids.is_empty() && ids.len() <= WHOLE_IDS_MAX,
        &Request::Range { size, start, end, .. } => {
            tree::is_valid_range(&Range { start, end }, size) && size > WHOLE_MAX
        }
        Request::Follow { lacked, .. } => {
            lacked.len() <= LACKED_MAX
                && lacked.iter().all(|it| it.ranges.iter().flatten().all(|range| tree::is_valid_range(range, it.size)))
        }
    };
    if is_fine { Ok(()) } else { Err(ServeError::Protocol) }
}

async fn refuse(mut sender: BlobSender<'_>, request: &Request) -> io::Result<()> {
    for _ in 0..if let Request::Whole(ids) = request { ids.len() } else { 1 } {
        sender.message(Response::Busy).await?;
    }
    sender.flush().await
}

/// Blocks on the disk.
async fn answer(mut sender: BlobSender<'_>, request: Request) -> io::Result<()> {
    match request {
        Request::Whole(ids) => sender.whole(&ids).await?,
        Request::Range { id, size, start, end } => sender.stored_range(id, size, start..end).await?,
        Request::Follow { key, lacked } => super::forward::forward(&mut sender, key, lacked).await?,
    }
    sender.flush().await
}
