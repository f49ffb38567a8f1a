//! Starts the agent of a session (`exec::session`) inside an attempt, with its user, variables, tag and cgroup. The
//! table treats the agent like an orphan of the attempt: it is measured, paused and killed with it.

use std::io;
use std::os::fd::{AsFd as _, OwnedFd};

use rustix::net::{AddressFamily, SendFlags, SocketAddrUnix, SocketFlags, SocketType, connect, send, socket_with};
use rustix::process::Pid;

use super::{AttemptTable, Cgroup, Phase, ProcessMarks};
use crate::protocol::{EnterOrder, JobOrder, Output};
use crate::runner::log::note;
use crate::session::{AGENT, COMMAND, CONTAINER_AGENT, OWN_PROGRAM, SessionFrame};

impl AttemptTable {
    /// `daemon` is the process that has sent the order.
    pub(in crate::runner) fn enter(&mut self, order: &EnterOrder, daemon: Option<Pid>) {
        match connect_to(&order.socket, daemon) {
            Ok(socket) => {
                if let Err(refusal) = self.start_agent(order, &socket) {
                    // The daemon also notices the end of the connection.
                    let _ = send(&socket, &refusal.encode(), SendFlags::NOSIGNAL);
                }
            }
            Err(error) => note(format_args!("{}: cannot connect a session to the daemon: {error}", order.attempt)),
        }
    }

    fn start_agent(&mut self, order: &EnterOrder, socket: &OwnedFd) -> Result<(), SessionFrame> {
        let running = self.live.get(&order.attempt).filter(|it| it.phase == Phase::Running && it.exit.is_none());
        let Some((attempt, job)) = running.and_then(|attempt| Some((attempt, attempt.order.as_deref()?))) else {
            return Err(SessionFrame::NotReady("the job is ending; see fnode job show".to_owned()));
        };
        let JobOrder { mut start, mut rights } = job.clone();
        let kind = if attempt.is_supervisor { CONTAINER_AGENT } else { AGENT };
        start.command = [OWN_PROGRAM, COMMAND, kind].map(str::to_owned).to_vec();
        // A workspace saves only these files.
        if let Some(files) = start.env.get("FNODE_WORKSPACE").and(start.env.get("FNODE_CHECKPOINT_DIR")) {
            start.cwd = files.into();
        }
        (start.stdout, start.stderr) = (Output::Null, Output::Null);
        rights.may_signal = attempt.is_supervisor || order.may_signal;
        let cgroup = attempt.cgroup.as_ref().map(Cgroup::procs);
        let place =
            ProcessMarks { tag: attempt.tag, cgroup, session_socket: Some(socket.as_fd()), ..ProcessMarks::default() };
        match self.spawner.spawn(&start, &rights, place) {
            Ok(agent) => {
                self.orphans.adopt(agent.process.pid, order.attempt);
                Ok(())
            }
            Err(failure) => Err(SessionFrame::Refused(format!("cannot enter the job: {failure:?}; see fnode doctor"))),
        }
    }
}

/// Connects without blocking. Any program can take an abstract name that the daemon has given up.
fn connect_to(name: &str, daemon: Option<Pid>) -> io::Result<OwnedFd> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None)?;
    connect(&socket, &SocketAddrUnix::new_abstract_name(name.as_bytes())?)?;
    let peer = rustix::net::sockopt::socket_peercred(&socket)?;
    if Some(peer.pid) == daemon { Ok(socket) } else { Err(io::ErrorKind::PermissionDenied.into()) }
}
