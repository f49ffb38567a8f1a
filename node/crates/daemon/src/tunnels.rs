//! Connections to a server that a job runs, from any node. The job listens on the Unix socket `http.sock` in its
//! `$TMPDIR`. Unlike a port, other users of the machine cannot reach that socket.
//!
//! On a stream between nodes, the first message is the job, and the response says whether it has accepted the
//! connection. All further bytes are passed through.

use std::io;
use std::os::fd::AsRawFd as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use job_files::JobDirectory;
use net::{BulkProtocol, BulkStream};
use proto::{AttemptId, JobId, NodeId};
use rustix::process::{Resource, getrlimit};
use tokio::net::UnixStream;
use tokio_util::either::Either;

use crate::error::NodeError;
use crate::handle::NodeHandle;
use crate::jobs::Jobs;
use crate::jobs::attempt::layout::temporary_dir;
use crate::peer_messages::{read_message, write_message};

const SOCKET_NAME: &str = "http.sock";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const SERVED_MAX: u64 = 4_096;

/// A connection to a job on this node or on another one.
pub type Tunnel = Either<UnixStream, BulkStream>;

impl NodeHandle {
    /// Connects to the server of a job. `None` if the job does not run, does not listen, or cannot be reached.
    ///
    /// # Errors
    /// [`NodeError::Store`].
    pub async fn open_tunnel(&self, job: JobId) -> Result<Option<Tunnel>, NodeError> {
        let running = self.job(job)?.and_then(|record| record.running().next_back().copied());
        let Some(running) = running else { return Ok(None) };
        Ok(self.open_tunnel_to(running.worker, job).await)
    }

    /// Like [`NodeHandle::open_tunnel`], for a caller that knows the node of the job. It reads no store.
    pub async fn open_tunnel_to(&self, worker: NodeId, job: JobId) -> Option<Tunnel> {
        let open = async {
            if worker == self.context.me {
                return connect(&self.jobs, job).await.ok().map(Either::Left);
            }
            let mut stream = self.context.net.open_bulk(worker, BulkProtocol::Tunnel).await.ok()?;
            write_message(&mut stream, &job).await.ok()?;
            read_message::<bool>(&mut stream).await.ok()?.then_some(Either::Right(stream))
        };
        tokio::time::timeout(CONNECT_TIMEOUT, open).await.ok().flatten()
    }

    /// Connects to the server of an attempt that runs on this node.
    pub async fn open_local_tunnel(&self, attempt: AttemptId) -> Option<UnixStream> {
        connect_to_attempt(&self.jobs, attempt, SOCKET_NAME).await.ok()
    }
}

/// Maximum number of tunnels that this node serves at the same time. Each one needs an open file.
pub(crate) fn served_max() -> usize {
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    (files / 4).min(SERVED_MAX) as usize
}

/// Serves a tunnel that another node has opened, until one side closes it.
pub(crate) async fn serve(jobs: Arc<Jobs>, mut stream: BulkStream) -> io::Result<()> {
    let job = tokio::time::timeout(CONNECT_TIMEOUT, read_message(&mut stream)).await??;
    let connection = connect(&jobs, job).await;
    write_message(&mut stream, &connection.is_ok()).await?;
    tokio::io::copy_bidirectional(&mut stream, &mut connection?).await.map(drop)
}

async fn connect(jobs: &Jobs, job: JobId) -> io::Result<UnixStream> {
    let attempts = jobs.running().into_iter().map(|run| run.attempt).filter(|attempt| attempt.job == job);
    let newest = attempts.max().ok_or(io::ErrorKind::NotFound)?;
    connect_to_attempt(jobs, newest, SOCKET_NAME).await
}

/// Connects to the socket `name` in the `$TMPDIR` of an attempt.
pub(crate) async fn connect_to_attempt(jobs: &Jobs, attempt: AttemptId, name: &str) -> io::Result<UnixStream> {
    let directory = JobDirectory::open(&temporary_dir(&jobs.context.home, attempt))?;
    // The real path may be too long for a socket, and the job could make it a link to a socket of the node.
    let socket = directory.socket(Path::new(name))?;
    let stream = UnixStream::connect(format!("/proc/self/fd/{}", socket.as_raw_fd())).await?;
    if !jobs.processes.is_from_job(&crate::jobs::attempt::processes::SocketPeer::of(&stream)?) {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    Ok(stream)
}
