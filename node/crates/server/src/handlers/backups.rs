//! The handler that makes a backup.

use std::convert::Infallible;

use api::backup::{BackupEvent, BackupRequest};
use axum::response::Sse;
use axum::response::sse::{Event, KeepAlive};
use daemon::{NodeHandle, spawn};
use futures::{Stream, StreamExt as _};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::events::KEEP_ALIVE;
use crate::error::{ApiError, ValidJson};

/// The backup ends if the client leaves.
pub(crate) async fn save(
    node: NodeHandle,
    ValidJson(request): ValidJson<BackupRequest>,
) -> Result<Sse<impl Stream<Item = Result<Event, Infallible>>>, ApiError> {
    daemon::backup::Repository::open(node.home(), &request.place)?;
    let (sender, receiver) = mpsc::channel(2);
    spawn::task(async move {
        // If the client is slow, an event is dropped. The next one has newer numbers. A notice always has room.
        let report = |bytes_done, bytes_total| {
            if sender.capacity() > 1 {
                let _ = sender.try_send(BackupEvent { bytes_done, bytes_total, ..BackupEvent::default() });
            }
        };
        let notices = sender.clone();
        let on_wait = move |why| drop(notices.try_send(BackupEvent { waiting: Some(why), ..BackupEvent::default() }));
        let last = tokio::select! {
            saved = node.backups().save(&request, &report, Box::new(on_wait)) => match saved {
                Ok(result) => BackupEvent { result: Some(result), ..BackupEvent::default() },
                Err(error) => BackupEvent { error: Some(ApiError::from(error).0), ..BackupEvent::default() },
            },
            () = sender.closed() => return,
        };
        let _ = sender.send(last).await;
    });
    let event = |event: BackupEvent| Ok(Event::default().json_data(&event).unwrap_or_default());
    Ok(Sse::new(ReceiverStream::new(receiver).map(event)).keep_alive(KeepAlive::new().interval(KEEP_ALIVE)))
}
