//! The frames between rank 0 and another rank. Each arrives exactly once, although the restart of a daemon ends their
//! connection: a frame is kept until it is confirmed, and each connection begins with the number of received frames.
//!
//! The queues need no limit of their own, because `sshfs` has at most 8 MiB of requests without a response.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;

use std::io;
use std::rc::Rc;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::sync::{Notify, mpsc};
use tokio::time::sleep;

use super::program::Flag;
use crate::session::SessionFrame;

/// What the daemon sends in place of the number of received frames, if rank 0 has not started yet or has ended.
pub const ABSENT: u64 = u64::MAX;
/// Number of frames that a [`SessionFrame::Credit`] confirms.
const CONFIRMED: usize = 16;
/// Time for which the other rank may be out of reach. A lost node ends the round earlier.
const PATIENCE: Duration = Duration::from_secs(120);
/// The same once the job must stop. Its processes then get errors, so that they can end.
const PATIENCE_AT_STOP: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Link {
    unconfirmed: RefCell<VecDeque<Rc<Vec<u8>>>>,
    confirmed: Cell<usize>,
    received: Cell<usize>,
    has_news: Notify,
    /// Notified when the local program has sent something.
    pub(super) is_used: Notify,
}

impl Link {
    pub(super) fn send(&self, frame: &SessionFrame) {
        self.unconfirmed.borrow_mut().push_back(Rc::new(frame.encode()));
        self.has_news.notify_one();
    }

    /// Connects the program at `local` to that of the other rank, until one of them is gone. `on_frame` gets the frames
    /// that are not its data.
    pub(super) async fn run(
        &self,
        mut local: UnixStream,
        mut connections: mpsc::Receiver<UnixStream>,
        must_stop: &Flag,
        on_frame: impl Fn(SessionFrame),
    ) {
        let ((reader, mut writer), (deliver, mut delivered)) = (local.split(), mpsc::unbounded_channel());
        let on_frame = |frame| match frame {
            SessionFrame::Output(bytes) => drop(deliver.send(bytes)),
            other => on_frame(other),
        };
        let write = async {
            while let Some(bytes) = delivered.recv().await
                && writer.write_all(&bytes).await.is_ok()
            {}
        };
        let read = async {
            let mut reader = tokio::io::BufReader::new(reader);
            while let Ok(packets) = super::packets::read(&mut reader).await {
                self.send(&SessionFrame::Output(packets));
                self.is_used.notify_one();
            }
        };
        let connect = async {
            let mut current = None;
            loop {
                let until_lost = async {
                    if let Some(stream) = current
                        && self.exchange(stream, &on_frame).await.is_ok()
                    {
                        return;
                    }
                    let _ = tokio::time::timeout(PATIENCE, must_stop.wait()).await;
                    sleep(PATIENCE_AT_STOP).await;
                };
                tokio::select! {
                    next = connections.recv() => current = Some(next?),
                    () = until_lost => return Some(()),
                }
            }
        };
        tokio::select! {
            () = write => {}
            () = read => {}
            _ = connect => {}
        }
    }

    /// Succeeds if the other rank has ended.
    async fn exchange(&self, mut stream: UnixStream, on_frame: impl Fn(SessionFrame)) -> io::Result<()> {
        let ((mut reader, mut writer), mut reported) = (stream.split(), self.received.get());
        // After `ABSENT`, the daemon may have closed the connection already.
        let _ = writer.write_u64(reported as u64).await;
        let mut next = match reader.read_u64().await? {
            ABSENT if reported > 0 => return Ok(()),
            ABSENT => return Err(io::ErrorKind::NotConnected.into()),
            received => received as usize,
        };
        self.confirm(next.wrapping_sub(self.confirmed.get()))?;
        let read = async {
            loop {
                match SessionFrame::read(&mut reader).await? {
                    SessionFrame::Credit => self.confirm(CONFIRMED)?,
                    frame => {
                        self.received.set(self.received.get() + 1);
                        self.has_news.notify_one();
                        on_frame(frame);
                    }
                }
            }
        };
        let write = async {
            loop {
                let frame = self.unconfirmed.borrow().get(next.wrapping_sub(self.confirmed.get())).cloned();
                if self.received.get() >= reported + CONFIRMED {
                    reported += CONFIRMED;
                    SessionFrame::Credit.write(&mut writer).await?;
                } else if let Some(frame) = frame {
                    next += 1;
                    writer.write_all(&frame).await?;
                } else {
                    self.has_news.notified().await;
                }
            }
        };
        tokio::select! {
            ended = read => ended,
            ended = write => ended,
        }
    }

    fn confirm(&self, frames: usize) -> io::Result<()> {
        for _ in 0..frames {
            self.unconfirmed.borrow_mut().pop_front().ok_or(io::ErrorKind::InvalidData)?;
            self.confirmed.set(self.confirmed.get() + 1);
        }
        Ok(())
    }
}
