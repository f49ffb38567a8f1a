//! A connection to the runner's socket. Converts between bytes and frames, and never blocks.

use std::io::{self, ErrorKind, Write as _};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;

use rustix::buffer::spare_capacity;
use serde::Serialize;

use crate::protocol::{BufferedFrame, FRAME_MAX, HANDSHAKE_MAX, ProtocolError, put_frame, take_frame};

/// Minimum room for one read, in bytes. A larger buffer is released when it is empty.
const CHUNK: usize = 64 << 10;
/// Maximum number of unsent bytes. A daemon that does not read them is not working. It can reconnect later and request
/// the list.
const OUTBOX_MAX: usize = 128 << 20;

/// A connection with its buffers.
pub(super) struct Connection {
    stream: UnixStream,
    inbox: Vec<u8>,
    outbox: Vec<u8>,
    /// Number of bytes in `outbox` that are already written.
    sent: usize,
    /// Whether the handshake is complete.
    pub(super) has_agreed: bool,
}

/// Reasons why a connection ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum ConnectionError {
    #[error("the other side closed the connection")]
    Closed,
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("{0}")]
    Protocol(#[from] ProtocolError),
    #[error("the other side does not read its messages")]
    Full,
}

impl Connection {
    /// Wraps a newly accepted connection.
    pub(super) fn new(stream: UnixStream) -> io::Result<Self> {
        stream.set_nonblocking(true)?;
        Ok(Self { stream, inbox: Vec::new(), outbox: Vec::new(), sent: 0, has_agreed: false })
    }

    /// Whether there are unsent bytes.
    pub(super) fn has_unsent(&self) -> bool {
        self.sent < self.outbox.len()
    }

    /// Reads once from the socket, so that other connections and child processes get their turn.
    pub(super) fn receive(&mut self) -> Result<(), ConnectionError> {
        self.inbox.reserve(CHUNK);
        match rustix::io::read(&self.stream, spare_capacity(&mut self.inbox)).map_err(io::Error::from) {
            Ok(0) => Err(ConnectionError::Closed),
            Ok(_) => Ok(()),
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Passes every complete frame to `take`, oldest first. Stops at the first error.
    pub(super) fn frames<T>(
        &mut self,
        mut take: impl FnMut(BufferedFrame<'_>) -> Result<T, ProtocolError>,
    ) -> Result<Vec<T>, ConnectionError> {
        let max = if self.has_agreed { FRAME_MAX } else { HANDSHAKE_MAX };
        let (mut messages, mut used) = (Vec::new(), 0);
        while let Some(frame) = take_frame(&self.inbox[used..], max)? {
            messages.push(take(frame)?);
            used += frame.used;
            if !self.has_agreed {
                // Frames after the handshake use another layout. They are decoded in the next turn of the event loop.
                break;
            }
        }
        self.inbox.drain(..used);
        if self.inbox.is_empty() && self.inbox.capacity() > CHUNK {
            self.inbox = Vec::new();
        }
        Ok(messages)
    }

    /// Queues a message and writes as much as possible without blocking.
    pub(super) fn send<T: Serialize>(&mut self, version: u16, message: &T) -> Result<(), ConnectionError> {
        put_frame(&mut self.outbox, version, message)?;
        self.flush()
    }

    /// Writes as much as possible without blocking.
    pub(super) fn flush(&mut self) -> Result<(), ConnectionError> {
        while self.has_unsent() {
            match self.stream.write(&self.outbox[self.sent..]) {
                Ok(0) => return Err(ConnectionError::Closed),
                Ok(len) => self.sent += len,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    let waiting = self.outbox.len() - self.sent;
                    return if waiting > OUTBOX_MAX { Err(ConnectionError::Full) } else { Ok(()) };
                }
                Err(error) => return Err(error.into()),
            }
        }
        self.sent = 0;
        self.outbox.clear();
        if self.outbox.capacity() > CHUNK {
            self.outbox = Vec::new();
        }
        Ok(())
    }
}

impl AsFd for Connection {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }
}
