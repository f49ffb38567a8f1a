//! One server process and its socket. The other end is in `node/sdk/foundations/_warm`.
//!
//! A server runs the code of packages, so it has the restrictions of a job, and its messages are not trusted.

use std::io::IoSlice;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::io::Errno;
use rustix::net::{
    AddressFamily, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags, SocketFlags, SocketType, recv,
    sendmsg, socketpair,
};
use rustix::process::Signal;

use super::plan::WarmPlan;
use super::reusable::ReusableProcess;
use crate::process::{read_row, signal};
use crate::protocol::{ProcessId, TEXT_MAX};
use crate::runner::spawn::{ProcessMarks, Spawned, Spawner};
use crate::runner::sys;
use crate::runner::tags::kill_tagged;

/// A running server. Dropping it kills its processes, but not the jobs that have started from it.
#[derive(Debug)]
pub(super) struct WarmServer {
    process: ProcessId,
    /// The tag of the server and of its spare process.
    pub(super) tag: u64,
    /// A copy of the server that waits for a job. It is a child of the runner.
    pub(super) spare: Option<ProcessId>,
    socket: OwnedFd,
}

/// A message from a server.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Message {
    /// This process waits for a job.
    Spare(u32),
    /// The server will import modules. The current spare process does not have them.
    Importing,
    /// The server cannot work, for this reason.
    Refused(String),
    /// The socket is closed, or the message is invalid.
    Broken,
}

impl WarmServer {
    /// Starts a server for the jobs that have the key of `plan`.
    pub(super) fn start(plan: &WarmPlan<'_>, tag: u64, spawner: &mut Spawner) -> Option<Self> {
        let (socket, theirs) = socket_pair()?;
        let place = ProcessMarks { tag: Some(tag), server_socket: Some(theirs.as_fd()), ..ProcessMarks::default() };
        let order = plan.server_order(spawner.scopes_signals());
        let process = spawner.spawn(&order, &plan.order.rights, place).ok()?.process;
        Some(Self { process, tag, spare: None, socket })
    }

    /// Whether `pid` is the server or its spare process.
    pub(super) fn has_process(&self, pid: u32) -> bool {
        self.process.pid == pid || self.spare.is_some_and(|spare| spare.pid == pid)
    }

    /// Returns the next message without blocking.
    pub(super) fn receive(&self) -> Option<Message> {
        let mut buffer = [0_u8; TEXT_MAX];
        let len = match recv(&self.socket, &mut buffer[..], RecvFlags::DONTWAIT) {
            Ok((len, _)) => len,
            Err(Errno::AGAIN | Errno::INTR) => return None,
            Err(_) => 0,
        };
        let text = String::from_utf8_lossy(&buffer[..len]);
        Some(match text.split_once(' ') {
            Some(("spare", pid)) => pid.parse().map_or(Message::Broken, Message::Spare),
            Some(("importing", _)) => Message::Importing,
            Some(("refused", reason)) => Message::Refused(reason.replace(char::is_control, " ")),
            _ => Message::Broken,
        })
    }

    /// Returns the process `pid` if it can be the main process of a job. The tag proves that this server has made it.
    pub(super) fn verify(&self, pid: u32) -> Option<ProcessId> {
        let row = read_row(pid).ok()?;
        let is_leading_child = row.parent == std::process::id() && row.group == pid && !row.zombie;
        (is_leading_child && pid != self.process.pid && sys::lock_limit(pid) == Some(self.tag)).then_some(row.id)
    }

    /// Kills the spare process. The server notices this and makes another one.
    pub(super) fn discard_spare(&mut self) {
        if let Some(spare) = self.spare.take() {
            signal(spare, Signal::KILL);
        }
    }

    /// Turns the spare process into the main process of a job. If this fails, no code of the job has run.
    pub(super) fn hand_over(
        &mut self,
        plan: &WarmPlan<'_>,
        place: ProcessMarks<'_>,
    ) -> Option<(Spawned, Option<ReusableProcess>)> {
        let process = self.verify(self.spare?.pid)?;
        let (ours, theirs) = plan.allows_reuse().then(socket_pair).flatten().unzip();
        let message = plan.message(process.pid, theirs.is_some())?;
        // The process cannot change its tag itself. Tags of servers are higher than those of jobs, because lowering a
        // limit needs no privileges.
        if !sys::lower_lock_limit(process.pid, place.tag?, plan.order.rights.account.as_ref()) {
            return None;
        }
        let enter = |cgroup| rustix::io::write(cgroup, process.pid.to_string().as_bytes()).is_ok();
        let is_in_cgroup = place.cgroup.is_some_and(enter);
        // Somebody may have suspended the process while it waited. The job would then never start.
        signal(process, Signal::CONT);
        if send(&self.socket, &message, place.log, theirs.as_ref()).is_err() {
            self.discard_spare();
            return None;
        }
        self.spare = None;
        Some((Spawned { process, is_in_cgroup }, ours.map(|socket| ReusableProcess::new(process, plan, socket))))
    }
}

fn socket_pair() -> Option<(OwnedFd, OwnedFd)> {
    socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None).ok()
}

/// Sends a job with the descriptors of its two outputs and of its own socket.
pub(super) fn send(
    to: &OwnedFd,
    message: &[u8],
    log: Option<[BorrowedFd<'_>; 2]>,
    socket: Option<&OwnedFd>,
) -> Result<usize, Errno> {
    let files: Vec<_> = log.into_iter().flatten().chain(socket.map(OwnedFd::as_fd)).collect();
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(3))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if !files.is_empty() && !control.push(SendAncillaryMessage::ScmRights(&files)) {
        return Err(Errno::NOBUFS);
    }
    sendmsg(to, &[IoSlice::new(message)], &mut control, SendFlags::DONTWAIT | SendFlags::NOSIGNAL)
}

impl AsFd for WarmServer {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

impl Drop for WarmServer {
    /// A process that is started during this call becomes an orphan without an owner, and is killed as such.
    fn drop(&mut self) {
        signal(self.process, Signal::KILL);
        self.discard_spare();
        kill_tagged(self.tag);
    }
}
