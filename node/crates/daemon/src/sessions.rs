//! Connects a client to a process inside a running job, from any node. See `docs/design/sessions.md`.
//!
//! On a stream between nodes, the first message is the job, and the first frame is the order. The node of the job
//! answers with one frame. After that, both nodes only pass bytes on.

use std::io;
use std::time::Duration;

use exec::session::{SHELL_SOCKET, SessionFrame, SessionOrder, SessionTarget};
use local::pass_on;
use net::{BulkProtocol, BulkStream};
use proto::{JobId, NodeId};
use rules::effects::core_io::Run;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::time::timeout;
use tokio_util::either::Either;

use crate::handle::NodeHandle;
use crate::jobs::LocalAttempt;
use crate::jobs::attempt::processes::{ProcessOrigin, SocketPeer};
use crate::jobs::rounds::sharing;
use crate::peer_messages::{read_message, write_message};
use crate::spawn;
use crate::tunnels::{Tunnel, connect_to_attempt};

/// It includes the wait for a container that is just starting.
const OPEN_TIMEOUT: Duration = Duration::from_secs(30);
/// A new shell needs a moment until it listens.
const LOOK_EVERY: Duration = Duration::from_millis(10);
const LOOKS_MAX: u32 = 200;

/// Why a job cannot be entered. The texts contain the remedy.
#[derive(Debug, thiserror::Error)]
pub enum SessionError {
    #[error("{0}")]
    Refused(String),
    /// A later attempt may succeed.
    #[error("{0}")]
    NotReady(String),
}

impl From<io::Error> for SessionError {
    fn from(_: io::Error) -> Self {
        Self::NotReady("the job does not respond; it may be ending, see fnode job show".to_owned())
    }
}

impl NodeHandle {
    /// Enters `job`, which runs on `worker`. The caller has checked the rights.
    ///
    /// # Errors
    /// [`SessionError`].
    pub async fn open_session(&self, worker: NodeId, job: JobId, order: SessionOrder) -> Result<Tunnel, SessionError> {
        let open = async {
            if worker == self.context.me {
                return self.open_here(job, order).await.map(Either::Left);
            }
            let stream = self.context.net.open_bulk(worker, BulkProtocol::Session).await;
            let mut stream = stream.map_err(|error| {
                SessionError::NotReady(format!("the node of the job cannot be reached: {error}; see fnode status"))
            })?;
            write_message(&mut stream, &job).await?;
            send_order(stream, order).await.map(Either::Right)
        };
        timeout(OPEN_TIMEOUT, open).await.map_err(io::Error::from)?
    }

    async fn open_here(&self, job: JobId, mut order: SessionOrder) -> Result<UnixStream, SessionError> {
        if let SessionTarget::Directory { from: Some(from), .. } = order.target {
            return sharing::connect(&self.jobs, from.of_rank(0), from).await.map_err(|error| match error.kind() {
                io::ErrorKind::ConnectionRefused => SessionError::Refused(error.to_string()),
                _ => error.into(),
            });
        }
        let run = self.jobs.running().into_iter().filter(|run| run.attempt.job == job).max_by_key(|run| run.attempt);
        let no_process = || SessionError::NotReady("the job has no process now; see fnode job show".to_owned());
        let run = run.ok_or_else(no_process)?;
        if let SessionTarget::Shell { key, .. } = &mut order.target {
            *key = self.jobs.shell_key(job);
            return send_order(self.connect_to_shell(&run).await?, order).await;
        }
        let name = &self.context.name;
        if order.may_signal && !order.is_admin && !self.is_apart(run.clone()).await {
            return Err(SessionError::Refused(format!(
                "the jobs of all users share one account on {name}, so only an admin may use --debug there; leave it out"
            )));
        }
        send_order(self.runner.enter(run.attempt, order.may_signal).await?, order).await
    }

    /// Whether something else than the scope of its signals keeps a job away from the processes of other users.
    async fn is_apart(&self, run: LocalAttempt) -> bool {
        let jobs = self.jobs.clone();
        spawn::blocking(move || proto::image::has_image(&run.spec) || jobs.has_account_of(&run)).await.unwrap_or(false)
    }

    async fn connect_to_shell(&self, run: &Run) -> io::Result<UnixStream> {
        for _ in 0..LOOKS_MAX {
            match connect_to_attempt(&self.jobs, run.attempt, SHELL_SOCKET).await {
                Err(error) if error.kind() == io::ErrorKind::NotFound => tokio::time::sleep(LOOK_EVERY).await,
                connected => {
                    // Another job of the same account could have replaced the socket, to read what the user types.
                    let stream = connected?;
                    return match self.jobs.origin(&SocketPeer::of(&stream)?).await {
                        ProcessOrigin::Job(job) if job.id == run.attempt.job => Ok(stream),
                        _ => Err(io::ErrorKind::PermissionDenied.into()),
                    };
                }
            }
        }
        Err(io::ErrorKind::NotFound.into())
    }
}

async fn send_order<S: AsyncRead + AsyncWrite + Unpin>(mut stream: S, order: SessionOrder) -> Result<S, SessionError> {
    // The runner may have refused and closed the connection already.
    let _ = SessionFrame::Open(order).write(&mut stream).await;
    match SessionFrame::read(&mut stream).await? {
        SessionFrame::Ready => Ok(stream),
        SessionFrame::Refused(text) => Err(SessionError::Refused(text)),
        SessionFrame::NotReady(text) => Err(SessionError::NotReady(text)),
        _ => Err(io::Error::from(io::ErrorKind::InvalidData).into()),
    }
}

/// Serves a session that another node has opened, until both sides have closed it.
pub(crate) async fn serve(node: &NodeHandle, mut stream: BulkStream) -> io::Result<()> {
    let open = async {
        let job = read_message(&mut stream).await?;
        let order = SessionFrame::read_order(&mut stream).await?;
        io::Result::Ok(node.open_here(job, order).await)
    };
    let refusal = match timeout(OPEN_TIMEOUT, open).await?? {
        Ok(mut inside) => {
            SessionFrame::Ready.write(&mut stream).await?;
            return pass_on(&mut stream, &mut inside).await;
        }
        Err(SessionError::Refused(text)) => SessionFrame::Refused(text),
        Err(SessionError::NotReady(text)) => SessionFrame::NotReady(text),
    };
    refusal.write(&mut stream).await?;
    stream.shutdown().await
}
