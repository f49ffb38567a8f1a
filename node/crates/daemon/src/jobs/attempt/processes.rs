//! Finds out to which job of this node a process belongs. Users and their jobs use the same sockets, often with the
//! same user ID, but a job must not get the rights of its user. `http::listener` and `cache/socket.rs` use this.
//!
//! The decision does not depend on anything that a process can change itself, such as its variables, session or name.
//! The processes of a job are descendants of its main process. Processes that have left their parent are descendants of
//! the runner. They still have the limit on file locks that the runner has set for the job (`exec/src/runner/tags.rs`),
//! and only root can raise it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd, RawFd};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use job_files::processes::{ProcessVariables, lock_limit};
use proto::{AttemptId, JobId};
use rules::effects::core_io::Run;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use tokio::net::UnixStream;
use tokio::sync::Notify;

use crate::jobs::{Jobs, LocalAttempt};
use crate::spawn::lock;
use exec::process::{marker_of, read_row};
use exec::protocol::{ProcessId, REUSE_VARIABLE};

/// Maximum time to wait until the runner has reported a job whose process already connects.
const REPORTED_MAX: Duration = Duration::from_secs(2);
const CONTAINER_REPORTED_MAX: Duration = Duration::from_secs(10);
const CONTAINER_LOOK_EVERY: Duration = Duration::from_millis(50);
/// Maximum number of ancestors of a process that are checked.
const ANCESTORS_MAX: usize = 1_000;
/// Socket option that returns a descriptor of the peer's process. `libc` does not have it for all targets yet.
const SO_PEERPIDFD: libc::c_int = 77;

/// Where a process that connects to the node comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProcessOrigin {
    /// No job of this node has started the process.
    External,
    /// A running job of this node has started the process.
    Job(Arc<RunningJob>),
    /// A job has started the process, but it is unknown which one. The job may have ended, or may belong to another
    /// node on this machine.
    UnknownJob,
}

/// Properties of a running job that limit the rights of its processes.
#[derive(Debug, PartialEq, Eq)]
pub struct RunningJob {
    pub id: JobId,
    /// The user who submitted the job.
    pub user: String,
    /// Names of the secrets that the job has received.
    pub secrets: BTreeSet<String>,
}

/// The process at the other end of a Unix socket.
#[derive(Debug)]
pub struct SocketPeer {
    pub uid: u32,
    /// `None` if the process runs outside of this container.
    pid: Option<u32>,
    /// A descriptor of the process. Unlike the process ID, it cannot refer to a later process. Requires Linux 6.5.
    handle: Result<OwnedFd, Errno>,
    /// The first answer of [`JobProcesses::is_from_job`].
    is_from_job: OnceLock<bool>,
}

impl RunningJob {
    fn of(run: &Run) -> Arc<Self> {
        Arc::new(Self { id: run.attempt.job, user: run.spec.user.clone(), secrets: run.spec.secrets.clone() })
    }
}

impl SocketPeer {
    /// The process at the other end of a TCP connection. Without `pid`, only its user counts.
    #[must_use]
    pub fn of_process(uid: u32, pid: Option<u32>) -> Self {
        let open = |pid| rustix::process::pidfd_open(pid, rustix::process::PidfdFlags::empty());
        let handle = pid.and_then(exec::process::raw_pid).map_or(Err(Errno::SRCH), open);
        Self { uid, pid, handle, is_from_job: OnceLock::new() }
    }

    /// # Errors
    /// The error of the operating system.
    pub fn of(stream: &UnixStream) -> io::Result<Self> {
        let who = stream.peer_cred()?;
        let pid = who.pid().and_then(|pid| u32::try_from(pid).ok()).filter(|&pid| pid > 0);
        Ok(Self { uid: who.uid(), pid, handle: peer_handle(stream.as_raw_fd()), is_from_job: OnceLock::new() })
    }

    /// Whether this node lacks the open files with which it would look at the process.
    #[must_use]
    pub fn cannot_be_examined(&self) -> bool {
        let is_shortage = |errno: Errno| crate::error::is_out_of_files(&errno.into());
        match &self.handle {
            Ok(handle) => rustix::io::fcntl_dupfd_cloexec(handle, 0).is_err_and(is_shortage),
            Err(errno) => is_shortage(*errno),
        }
    }

    /// Whether the process has ended. Its ID may then belong to another process.
    fn has_ended(&self) -> bool {
        match &self.handle {
            // The descriptor of a process becomes readable when the process has ended.
            Ok(handle) => poll(&mut [PollFd::new(handle, PollFlags::IN)], Some(&Timespec::default())) != Ok(0),
            Err(errno) => *errno != Errno::NOPROTOOPT,
        }
    }
}

fn peer_handle(socket: RawFd) -> Result<OwnedFd, Errno> {
    let mut handle: RawFd = -1;
    let mut len = size_of::<RawFd>() as libc::socklen_t;
    // SAFETY: the kernel writes at most `len` bytes to `handle`. On success, that is a new descriptor that nothing else
    // owns.
    #[expect(unsafe_code, reason = "rustix has no function for this option")]
    unsafe {
        let to = (&raw mut handle).cast();
        if libc::getsockopt(socket, libc::SOL_SOCKET, SO_PEERPIDFD, to, &raw mut len) != 0 {
            return Err(Errno::from_io_error(&io::Error::last_os_error()).unwrap_or(Errno::INVAL));
        }
        Ok(OwnedFd::from_raw_fd(handle))
    }
}

/// The main processes of all jobs that run on this node.
#[derive(Default)]
pub(crate) struct JobProcesses {
    known: Mutex<KnownProcesses>,
    /// Notified when a job is added.
    added: Notify,
}

#[derive(Default)]
struct KnownProcesses {
    runner: Option<ProcessId>,
    has_fixed_path: Option<bool>,
    main: BTreeMap<ProcessId, LocalAttempt>,
}

impl JobProcesses {
    pub(crate) fn set_runner(&self, runner: ProcessId) {
        let mut known = lock(&self.known);
        (known.runner, known.has_fixed_path) = (Some(runner), None);
    }

    /// Whether the runner can mount the directories of jobs at their fixed path.
    pub(crate) fn has_fixed_path(&self, home: &local::home::Home) -> bool {
        let mut known = lock(&self.known);
        let Some(runner) = known.runner else { return false };
        let read = || exec::runner::RunnerFiles::new(&home.run()).is_ok_and(|files| files.has_fixed_path(runner));
        *known.has_fixed_path.get_or_insert_with(read)
    }

    pub(crate) fn view(&self, home: &local::home::Home, is_for_others: bool) -> Option<exec::runner::JobView> {
        exec::runner::JobView::open(&home.run(), lock(&self.known).runner?, is_for_others)
    }

    pub(crate) fn add(&self, main: ProcessId, run: LocalAttempt) {
        lock(&self.known).main.insert(main, run);
        self.added.notify_waiters();
    }

    pub(crate) fn remove(&self, attempt: AttemptId) {
        lock(&self.known).main.retain(|_, run| run.attempt != attempt);
    }

    pub(crate) fn all(&self) -> Vec<LocalAttempt> {
        lock(&self.known).main.values().cloned().collect()
    }

    /// Whether a job on this machine has started `peer`. Takes a few microseconds.
    pub(crate) fn is_from_job(&self, peer: &SocketPeer) -> bool {
        // If the node does not run as root, its jobs run as the same user.
        let own = rustix::process::getuid();
        let Some(pid) = peer.pid.filter(|_| own.is_root() || peer.uid == own.as_raw()) else { return false };
        let runner = lock(&self.known).runner;
        let look = || tag_of(pid).is_some() || ancestors(pid).any(|process| Some(process) == runner);
        peer.has_ended() || *peer.is_from_job.get_or_init(look)
    }

    /// Whether any job on this machine has started the process. The processes of a container may have other ancestors
    /// and limits, but they have the variables of their job.
    pub(crate) fn is_of_any_job(&self, pid: u32) -> bool {
        let runner = lock(&self.known).runner;
        ancestors(pid).any(|process| Some(process) == runner)
            || ProcessVariables::read(pid).is_ok_and(|variables| variables.get("FNODE_JOB_ID").is_some())
    }

    /// The attempt of this node to which a process belongs.
    pub(crate) fn attempt_of(&self, pid: u32, home: &Path) -> Option<AttemptId> {
        self.job_of(&SocketPeer::of_process(user_of(pid)?, Some(pid)), home).map(|run| run.attempt)
    }

    /// The job of a process for which [`Self::is_from_job`] returns true.
    fn job_of(&self, peer: &SocketPeer, home: &Path) -> Option<LocalAttempt> {
        let pid = peer.pid?;
        if exec::container::is_inside(pid) {
            // The parent of a container is a process of its engine.
            let above: BTreeSet<ProcessId> = ancestors(pid).collect();
            let is_around = |first| above.contains(&first) || exec::container::contains(first, pid);
            let is_above = |run: &LocalAttempt| {
                proto::image::has_image(&run.spec)
                    && exec::container::first_process(home, run.attempt).is_some_and(is_around)
            };
            return self.all().into_iter().find(is_above).filter(|_| !peer.has_ended());
        }
        let known = lock(&self.known);
        let by_descent = ancestors(pid).find_map(|process| known.main.get_key_value(&process));
        let by_tag = || {
            let tag = tag_of(pid)?;
            let has_tag = |main: &ProcessId| tag_of(main.pid) == Some(tag) && user_of(main.pid) == Some(peer.uid);
            known.main.iter().find(|(main, _)| has_tag(main))
        };
        let (main, run) = by_descent.or_else(by_tag)?;
        // A reused process may have begun its next job before the report of the runner has arrived.
        let is_reused = run.spec.env.contains_key(REUSE_VARIABLE);
        let has_moved_on = is_reused && marker_of(main.pid).is_some_and(|marker| marker != run.attempt.to_string());
        (!has_moved_on && !peer.has_ended()).then(|| run.clone())
    }
}

impl Jobs {
    /// Whether a job on this machine has started `peer`.
    pub fn is_from_job(&self, peer: &SocketPeer) -> bool {
        self.processes.is_from_job(peer)
    }

    /// Finds the job to which `peer` belongs. Waits for a moment if the runner has not reported the job yet.
    pub async fn origin(&self, peer: &SocketPeer) -> ProcessOrigin {
        let processes = &self.processes;
        if !processes.is_from_job(peer) {
            return ProcessOrigin::External;
        }
        let find = || processes.job_of(peer, self.context.home.dir());
        // The supervisor of a new container has to ask its engine for the processes.
        if peer.pid.is_some_and(exec::container::is_inside) {
            let began = std::time::Instant::now();
            while find().is_none() && !peer.has_ended() && began.elapsed() < CONTAINER_REPORTED_MAX {
                tokio::time::sleep(CONTAINER_LOOK_EVERY).await;
            }
        }
        processes.wait_for(find).await
    }
}

impl JobProcesses {
    /// Calls `find` whenever the runner reports a job, until it succeeds or the time is over.
    pub(crate) async fn wait_for(&self, find: impl Fn() -> Option<LocalAttempt>) -> ProcessOrigin {
        let found = async {
            loop {
                let mut added = std::pin::pin!(self.added.notified());
                added.as_mut().enable();
                if let Some(run) = find() {
                    return run;
                }
                added.await;
            }
        };
        match tokio::time::timeout(REPORTED_MAX, found).await {
            Err(_) => ProcessOrigin::UnknownJob,
            Ok(run) => ProcessOrigin::Job(RunningJob::of(&run)),
        }
    }
}

/// The process `pid` and its ancestors, up to but without this process: children of the node itself are not jobs.
fn ancestors(pid: u32) -> impl Iterator<Item = ProcessId> {
    let row = |pid: u32| read_row(pid).ok().filter(|row| row.id.pid != std::process::id());
    let rows = std::iter::successors(row(pid), move |child| row(child.parent));
    rows.take(ANCESTORS_MAX).map(|row| row.id)
}

/// The limit on file locks, with which the runner marks the processes of a job. `None` if there is no limit, or if this
/// process has the same one.
fn tag_of(pid: u32) -> Option<u64> {
    let own = rustix::process::getrlimit(rustix::process::Resource::Locks).maximum;
    lock_limit(pid).filter(|&limit| Some(limit) != own)
}

fn user_of(pid: u32) -> Option<u32> {
    fs::metadata(format!("/proc/{pid}")).ok().map(|found| found.uid())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_process_that_has_connected_and_ended_is_noticed() {
        let dir = tempfile::tempdir().unwrap();
        let listener = tokio::net::UnixListener::bind(dir.path().join("s")).unwrap();
        let script = "import socket, sys\ns = socket.socket(socket.AF_UNIX)\ns.connect(sys.argv[1])\nsys.stdin.read()";
        let mut child = tokio::process::Command::new("python3");
        child.args(["-c", script]).arg(dir.path().join("s")).stdin(std::process::Stdio::piped());
        let mut child = child.spawn().unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        let peer = SocketPeer::of(&stream).unwrap();
        if peer.handle.as_ref().err() == Some(&Errno::NOPROTOOPT) {
            eprintln!("skipped: this test needs Linux 6.5 or later");
            return;
        }
        assert!(!peer.has_ended());
        assert_eq!(peer.pid, child.id());
        // `wait` closes the standard input of the child first, which ends it.
        child.wait().await.unwrap();
        assert!(peer.has_ended());
    }
}
