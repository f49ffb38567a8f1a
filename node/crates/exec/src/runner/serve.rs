//! The event loop of the runner. It handles signals, connections and timers. It blocks only in [`RunnerServer::turn`],
//! and all handlers return immediately.

use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixListener;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::attempts::AttemptTable;
use super::connection::{Connection, ConnectionError};
use super::daemon::{Daemon, NextAction};
use super::files::RunnerRecord;
use super::log::note;
use super::respawn::DaemonCommand;
use super::sys::Signals;
use crate::protocol::{
    Event, HANDSHAKE, Hello, ITEMS_MAX, ProtocolError, ShutdownWhen, ToDaemon, ToRunner, VERSION, Welcome,
    decode_handshake, decode_message,
};

/// Maximum number of connections without a handshake. When there are more, the oldest is closed.
const PENDING_MAX: usize = 8;
/// Maximum delay for the event of a start. The starts and ends of short jobs are then sent together, and the daemon
/// wakes up less often.
const EVENT_DELAY: Duration = Duration::from_millis(2);

/// The state of the event loop.
pub(super) struct RunnerServer {
    pub(super) signals: Signals,
    pub(super) listener: UnixListener,
    pub(super) attempts: AttemptTable,
    pub(super) record: RunnerRecord,
    pub(super) command: DaemonCommand,
    pub(super) daemon: Daemon,
    connection: Option<Connection>,
    pending: Vec<Connection>,
    /// Events that have not been sent yet, and the deadline for sending the first of them.
    events: Vec<Event>,
    events_due: Option<Instant>,
    /// Whether the file of endings that was loaded at startup still exists. It is removed when the daemon has stored
    /// its last ending.
    stale_endings: bool,
    ends_when_idle: bool,
}

/// Sources that `poll` reported as ready.
struct Ready {
    signals: bool,
    listener: bool,
    connection: bool,
    pending: Vec<bool>,
    warm: bool,
    logs: Vec<proto::AttemptId>,
}

impl RunnerServer {
    /// Creates a server that does not listen yet.
    pub(super) fn new(
        (signals, listener): (Signals, UnixListener),
        attempts: AttemptTable,
        record: RunnerRecord,
        command: DaemonCommand,
    ) -> Self {
        let stale_endings = attempts.unconfirmed().len() > 0;
        Self {
            signals,
            listener,
            stale_endings,
            attempts,
            record,
            daemon: Daemon::awaited(Instant::now(), command.is_given()),
            command,
            connection: None,
            pending: Vec::new(),
            events: Vec::new(),
            events_due: None,
            ends_when_idle: false,
        }
    }

    /// Runs until the runner has nothing left to do.
    pub(super) fn run(&mut self) -> io::Result<()> {
        while self.turn()? {}
        Ok(())
    }

    /// Waits once and handles all ready events. Returns `false` when the runner should exit.
    fn turn(&mut self) -> io::Result<bool> {
        let ready = self.wait()?;
        let now = Instant::now();
        ready.logs.iter().for_each(|&attempt| self.attempts.logs.copy(attempt));
        // The last message of a server is read before its end is noticed.
        if ready.warm {
            self.attempts.receive_warm(now);
        }
        if ready.signals {
            self.on_signals(now);
        }
        // Results are sent first, so the daemon can decide about the next jobs while the runner starts the last ones.
        self.send_events(now);
        if ready.connection {
            self.on_connection(now);
        }
        self.on_pending(&ready.pending, now);
        if ready.listener {
            self.on_listener();
        }
        self.attempts.on_time(now);
        self.attempts.settle(now);
        self.send_events(now);
        Ok(self.update_daemon(now))
    }

    fn wait(&self) -> io::Result<Ready> {
        let wanted = |connection: &Connection| {
            if connection.has_unsent() { PollFlags::IN | PollFlags::OUT } else { PollFlags::IN }
        };
        let mut fds = Vec::with_capacity(3 + self.pending.len());
        fds.push(PollFd::from_borrowed_fd(self.signals.as_fd(), PollFlags::IN));
        fds.push(PollFd::from_borrowed_fd(self.listener.as_fd(), PollFlags::IN));
        fds.extend(self.pending.iter().map(|candidate| PollFd::from_borrowed_fd(candidate.as_fd(), wanted(candidate))));
        let connection = self.connection.as_ref();
        fds.extend(connection.map(|connection| PollFd::from_borrowed_fd(connection.as_fd(), wanted(connection))));
        let servers = fds.len();
        fds.extend(self.attempts.warm_sockets().map(|socket| PollFd::from_borrowed_fd(socket, PollFlags::IN)));
        let logs = fds.len();
        fds.extend(self.attempts.logs.pipes().map(|(_, pipe)| PollFd::from_borrowed_fd(pipe, PollFlags::IN)));
        let timeout = self.next_due().map(|due| timespec(due.saturating_duration_since(Instant::now())));
        let is_interrupted = match poll(&mut fds, timeout.as_ref()) {
            Ok(_) => false,
            Err(rustix::io::Errno::INTR) => true,
            Err(error) => return Err(error.into()),
        };
        let is_ready = |at: usize| fds.get(at).is_some_and(|fd| !fd.revents().is_empty());
        let pending = self.pending.len();
        Ok(Ready {
            signals: is_interrupted || is_ready(0),
            listener: is_ready(1),
            pending: (2..2 + pending).map(is_ready).collect(),
            connection: connection.is_some() && is_ready(2 + pending),
            warm: (servers..logs).any(is_ready),
            logs: (logs..)
                .zip(self.attempts.logs.pipes())
                .filter(|(at, _)| is_ready(*at))
                .map(|(_, (id, _))| id)
                .collect(),
        })
    }

    fn next_due(&self) -> Option<Instant> {
        let daemon = match self.daemon.next(Instant::now(), self.attempts.is_busy()) {
            NextAction::Wait(until) => until,
            NextAction::Respawn | NextAction::Exit => Some(Instant::now()),
        };
        [self.attempts.next_due(), self.events_due, daemon].into_iter().flatten().min()
    }

    fn on_signals(&mut self, now: Instant) {
        let arrived = self.signals.take();
        // At a reboot, the jobs get the signal, too. How they exit then says nothing about their work.
        if arrived.terminate {
            note(format_args!("received a termination signal; stopping all attempts"));
            self.attempts.on_sigterm(now);
            self.ends_when_idle = true;
        }
        if arrived.child {
            let daemon = &mut self.daemon;
            self.attempts.reap(now, |pid| {
                daemon.on_child_ended(now, pid);
            });
        }
    }

    fn on_listener(&mut self) {
        let stream = match self.listener.accept() {
            Ok((stream, _)) => stream,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
            Err(error) => return note(format_args!("cannot accept a connection: {error}")),
        };
        match rustix::net::sockopt::socket_peercred(&stream) {
            // The socket's permissions already exclude other users. This check also holds if someone changed the
            // permissions of the directory.
            Ok(peer) if self.attempts.may_belong_to_job(peer.pid) => {
                return note(format_args!("refused a connection from a job"));
            }
            Ok(peer) if peer.uid.is_root() || peer.uid == rustix::process::geteuid() => {}
            _ => return note(format_args!("refused a connection from another user")),
        }
        if self.pending.len() >= PENDING_MAX {
            self.pending.remove(0);
        }
        match Connection::new(stream) {
            Ok(candidate) => self.pending.push(candidate),
            Err(error) => note(format_args!("cannot use a connection: {error}")),
        }
    }

    /// Reads from connections that have not completed the handshake. The first that completes it becomes the daemon's
    /// connection.
    fn on_pending(&mut self, ready: &[bool], now: Instant) {
        let mut welcomed = None;
        let mut at = 0;
        self.pending.retain_mut(|candidate| {
            let is_ready = ready.get(at).copied().unwrap_or(false);
            at += 1;
            if !is_ready || candidate.has_agreed {
                return true;
            }
            match shake_hands(candidate, &self.record) {
                Ok(None) => true,
                Ok(Some(build)) => {
                    welcomed = Some(build);
                    true
                }
                Err(ConnectionError::Closed) => false,
                Err(error) => {
                    note(format_args!("refused a connection: {error}"));
                    false
                }
            }
        });
        let Some(at) = self.pending.iter().rposition(|candidate| candidate.has_agreed) else { return };
        let connection = self.pending.remove(at);
        self.pending.retain(|candidate| !candidate.has_agreed);
        note(format_args!("daemon {} is connected", welcomed.unwrap_or_default()));
        // Remaining messages of the old connection are ignored, because the new daemon requests the complete list.
        self.connection = Some(connection);
        self.events.clear();
        self.events_due = None;
        self.daemon.on_connected(Instant::now());
        self.on_connection(now);
    }

    /// Executes the messages of the daemon.
    fn on_connection(&mut self, now: Instant) {
        let Some(connection) = &mut self.connection else { return };
        let result = connection.flush().and_then(|()| connection.receive());
        // Messages that arrived before the connection ended are still executed.
        let messages = connection.frames(decode_message);
        let outcome = messages
            .and_then(|messages| messages.into_iter().try_for_each(|message| self.execute(message, now)))
            .and(result);
        if let Err(error) = outcome {
            self.disconnect(&error, now);
        }
    }

    fn execute(&mut self, message: ToRunner, now: Instant) -> Result<(), ConnectionError> {
        match message {
            ToRunner::StartAs(orders) => orders.into_iter().for_each(|order| self.attempts.start(order, now)),
            ToRunner::Stop { attempt, grace_ms } => self.attempts.stop(attempt, Duration::from_millis(grace_ms), now),
            ToRunner::Pause { attempts, lease_ms } => {
                self.attempts.pause(&attempts, Duration::from_millis(lease_ms), now);
            }
            ToRunner::Start(_) | ToRunner::Withdraw(_) => {}
            ToRunner::SetTimeout { attempt, timeout_s } => {
                self.attempts.set_timeout(attempt, Duration::from_secs(timeout_s));
            }
            ToRunner::Enter(order) => {
                let daemon = self.connection.as_ref().and_then(|it| rustix::net::sockopt::socket_peercred(it).ok());
                self.attempts.enter(&order, daemon.map(|daemon| daemon.pid));
            }
            ToRunner::List => return self.send_list(),
            ToRunner::Forget(attempts) => {
                self.attempts.forget(&attempts);
                if self.stale_endings && self.attempts.unconfirmed().len() == 0 {
                    self.stale_endings = false;
                    self.command.remove_endings();
                }
            }
            ToRunner::Shutdown(ShutdownWhen::Idle) => self.ends_when_idle = true,
            ToRunner::Shutdown(ShutdownWhen::Now) => {
                self.attempts.shut_down(now);
                self.ends_when_idle = true;
            }
            ToRunner::Goodbye => {
                self.daemon.on_goodbye();
            }
        }
        Ok(())
    }

    fn send_list(&mut self) -> Result<(), ConnectionError> {
        let Some(connection) = &mut self.connection else { return Ok(()) };
        let list = self.attempts.list();
        let mut chunks = list.chunks(ITEMS_MAX).peekable();
        if chunks.peek().is_none() {
            return connection.send(VERSION, &ToDaemon::Listed { attempts: Vec::new(), more: false });
        }
        while let Some(chunk) = chunks.next() {
            let more = chunks.peek().is_some();
            connection.send(VERSION, &ToDaemon::Listed { attempts: chunk.to_vec(), more })?;
        }
        Ok(())
    }

    /// Sends pending events: immediately if they are urgent, otherwise after a short delay. Without a daemon, events
    /// are discarded, because a new daemon requests the complete list.
    fn send_events(&mut self, now: Instant) {
        let (mut new_events, is_urgent) = self.attempts.take_events();
        self.events.append(&mut new_events);
        if is_urgent {
            self.events_due = Some(now);
        }
        let Some(connection) = &mut self.connection else {
            self.events.clear();
            self.events_due = None;
            return;
        };
        if self.events.is_empty() {
            return;
        }
        if *self.events_due.get_or_insert(now + EVENT_DELAY) > now {
            return;
        }
        self.events_due = None;
        let mut events = std::mem::take(&mut self.events);
        let mut result = Ok(());
        while !events.is_empty() && result.is_ok() {
            let rest = events.split_off(events.len().min(ITEMS_MAX));
            result = connection.send(VERSION, &ToDaemon::Events(std::mem::replace(&mut events, rest)));
        }
        if let Err(error) = result {
            self.disconnect(&error, now);
        }
    }

    fn disconnect(&mut self, error: &ConnectionError, now: Instant) {
        note(format_args!("the connection to the daemon ended: {error}"));
        self.connection = None;
        self.daemon.on_disconnected(now);
    }

    /// Restarts the daemon if it is due. Returns whether the runner continues.
    fn update_daemon(&mut self, now: Instant) -> bool {
        let busy = self.attempts.is_busy();
        if self.ends_when_idle && !busy {
            return false;
        }
        match self.daemon.next(now, busy) {
            NextAction::Wait(_) => true,
            NextAction::Exit => false,
            NextAction::Respawn => {
                if !self.command.is_possible() {
                    note(format_args!("cannot restart the daemon: its program or directory no longer exists"));
                    self.daemon.give_up();
                    return true;
                }
                let child = self.command.spawn();
                if let Some(pid) = child {
                    self.attempts.ignore_child(pid);
                }
                self.daemon.on_respawned(now, child);
                true
            }
        }
    }
}

/// Reads a [`Hello`] and responds to it. Returns the daemon's program version after both sides have agreed.
fn shake_hands(candidate: &mut Connection, record: &RunnerRecord) -> Result<Option<String>, ConnectionError> {
    candidate.receive()?;
    let hellos = candidate.frames(decode_handshake::<Hello>)?;
    let Some(hello) = hellos.into_iter().next() else { return Ok(None) };
    let welcome = Welcome {
        version: if hello.is_supported() { VERSION } else { 0 },
        version_min: VERSION,
        version_max: VERSION,
        build: env!("CARGO_PKG_VERSION").to_owned(),
        boot_id: record.boot_id.clone(),
        runner: record.process,
    };
    candidate.send(HANDSHAKE, &welcome)?;
    if !hello.is_supported() {
        return Err(ProtocolError::Version { found: hello.version_max, wanted: VERSION }.into());
    }
    candidate.has_agreed = true;
    Ok(Some(hello.build))
}

fn timespec(duration: Duration) -> Timespec {
    Timespec { tv_sec: i64::try_from(duration.as_secs()).unwrap_or(i64::MAX), tv_nsec: duration.subsec_nanos().into() }
}
