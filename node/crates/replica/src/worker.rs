//! One Python process and the frames on its socket. `foundations/_serving/worker.py` is the other side, and describes
//! the frames.

use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, OwnedFd};

use api::replica::ReplicaConfig;
use api::service::EntrypointInfo;
use bytes::{Buf as _, BufMut as _, Bytes};
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags};
use rustix::process::{Pid, Signal};
use serde::Deserialize;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;

use crate::queue::QueuedCall;
use crate::{ReplicaError, child_command, python};

/// Maximum size of a frame from a worker. The worker checks its results against the same number.
const FRAME_BYTES_MAX: usize = 256 << 20;
const HEADER_BYTES: usize = 23;
/// Added to the number of an operation.
const CHECK_FLAG: u8 = 0x80;

pub(crate) struct ModelWorker {
    socket: BufReader<UnixStream>,
    process: Process,
}

/// Both kinds are killed when the worker is dropped.
enum Process {
    Child { _child: tokio::process::Child },
    Forked(Option<Pid>),
}

/// The first frame of a process.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Greeting {
    error: Option<String>,
    pid: i32,
    /// Whether the process executes no calls, and only forks workers.
    pub(crate) is_template: bool,
    pub(crate) entrypoints: Vec<EntrypointInfo>,
    /// The engines to try for the first model. If there are any, the worker has not loaded it.
    pub(crate) engines: Vec<crate::engine::EnginePlan>,
    /// Why a route of OpenAI's protocol may be missing.
    pub(crate) openai_hint: String,
    pub(crate) has_embeddings: bool,
}

/// The result of a call, or a piece of it.
pub(crate) struct ResultFrame {
    pub(crate) kind: FrameKind,
    pub(crate) status: u16,
    pub(crate) json_bytes: u32,
    /// Sum and number of its numeric predictions.
    pub(crate) predictions: (f64, u32),
    pub(crate) body: Bytes,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum FrameKind {
    Whole,
    /// A piece of a stream. The worker then waits for [`ModelWorker::continue_stream`].
    Piece,
    End,
}

fn socket_pair() -> io::Result<(BufReader<UnixStream>, OwnedFd)> {
    let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
    ours.set_nonblocking(true)?;
    Ok((BufReader::new(UnixStream::from_std(ours)?), theirs.into()))
}

impl ModelWorker {
    /// Starts Python, and waits until it has loaded what `order` names.
    pub(crate) async fn spawn(
        config: &ReplicaConfig,
        order: &serde_json::Value,
    ) -> Result<(Self, Greeting), ReplicaError> {
        let ((socket, theirs), program) = (socket_pair()?, python());
        let child = child_command(program, config).args(["-m", "foundations._serving"]).stdin(theirs).spawn();
        let child = child.map_err(|source| ReplicaError::Start { program: program.to_owned(), source })?;
        let mut worker = Self { socket, process: Process::Child { _child: child } };
        let line = format!("{order}\n");
        worker.socket.write_all(line.as_bytes()).await.map_err(|_| ReplicaError::WorkerEnded)?;
        let greeting = worker.greeting().await?;
        Ok((worker, greeting))
    }

    /// Makes a template fork a worker, which shares its memory.
    pub(crate) async fn fork(&self) -> Result<Self, ReplicaError> {
        let (socket, theirs) = socket_pair()?;
        self.send_descriptor(theirs)?;
        let mut worker = Self { socket, process: Process::Forked(None) };
        let pid = worker.greeting().await?.pid;
        worker.process = Process::Forked(Pid::from_raw(pid.max(0)));
        Ok(worker)
    }

    fn send_descriptor(&self, descriptor: OwnedFd) -> io::Result<()> {
        let descriptors = [descriptor.as_fd()];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(&descriptors));
        rustix::net::sendmsg(self.socket.get_ref(), &[IoSlice::new(b"f")], &mut control, SendFlags::NOSIGNAL)?;
        Ok(())
    }

    async fn greeting(&mut self) -> Result<Greeting, ReplicaError> {
        let frame = self.receive().await.map_err(|_| ReplicaError::WorkerEnded)?;
        let mut greeting: Greeting = serde_json::from_slice(&frame.body).map_err(io::Error::from)?;
        match greeting.error.take() {
            Some(error) => Err(ReplicaError::Load(error)),
            None => Ok(greeting),
        }
    }

    pub(crate) async fn send(&mut self, batch: &[QueuedCall]) -> io::Result<()> {
        let Some(target) = batch.first().map(|call| call.target) else { return Ok(()) };
        let number = |value: usize| u32::try_from(value).map_err(io::Error::other);
        let mut frame = Vec::with_capacity(14 + batch.iter().map(|call| 12 + call.payload.bytes.len()).sum::<usize>());
        frame.extend([target.operation as u8 | if target.is_check { CHECK_FLAG } else { 0 }, target.naming]);
        for value in [target.source, target.entrypoint, batch.len()] {
            frame.put_u32_le(number(value)?);
        }
        for call in batch {
            for value in [number(call.payload.bytes.len())?, number(call.json_bytes)?, call.rows] {
                frame.put_u32_le(value);
            }
            frame.extend_from_slice(&call.payload.bytes);
        }
        self.socket.write_all(&frame).await
    }

    pub(crate) async fn receive(&mut self) -> io::Result<ResultFrame> {
        let mut header = [0; HEADER_BYTES];
        self.socket.read_exact(&mut header).await?;
        let mut header = header.as_slice();
        let length = header.get_u32_le() as usize;
        let kind = [FrameKind::Whole, FrameKind::Piece, FrameKind::End].get(usize::from(header.get_u8())).copied();
        let kind = kind.filter(|_| length <= FRAME_BYTES_MAX).ok_or(io::ErrorKind::InvalidData)?;
        let (status, json_bytes) = (header.get_u16_le(), header.get_u32_le());
        let predictions = (header.get_f64_le(), header.get_u32_le());
        let mut body = vec![0; length];
        self.socket.read_exact(&mut body).await?;
        Ok(ResultFrame { kind, status, json_bytes, predictions, body: body.into() })
    }

    /// Asks for the next piece of a stream, or for its end.
    pub(crate) async fn continue_stream(&mut self, wants_more: bool) -> io::Result<()> {
        self.socket.write_all(&[u8::from(wants_more)]).await
    }

    /// Waits until an idle worker ends. It sends nothing while it is idle.
    pub(crate) async fn ended(&mut self) {
        let _ = self.socket.fill_buf().await;
    }
}

impl Drop for ModelWorker {
    fn drop(&mut self) {
        if let Process::Forked(Some(pid)) = self.process {
            // It may have ended already.
            let _ = rustix::process::kill_process(pid, Signal::KILL);
        }
    }
}
