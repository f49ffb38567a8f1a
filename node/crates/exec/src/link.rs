//! Establishes a connection to a runner: connects, starts a runner if there is none, completes the handshake, and
//! receives the first list. `RunnerEvents` in `client.rs` uses the connection.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use proto::AttemptId;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::process::Command;
use tokio::time::{Instant, sleep, timeout};

use super::protocol::{
    AttemptStatus, Event, FRAME_MAX, HANDSHAKE, HANDSHAKE_MAX, Hello, ProtocolError, ToDaemon, ToRunner, VERSION,
    Welcome, decode_handshake, decode_message, put_frame, take_frame,
};
use super::runner::{EXIT_OTHER_RUNNER, READY, RunnerFiles};

/// Timeout for the handshake. A working runner needs a millisecond.
const HANDSHAKE_TIME: Duration = Duration::from_secs(10);
/// Maximum time to wait for a runner that is exiting and still holds its lock.
const HANDOVER_TIME: Duration = Duration::from_secs(10);
const HANDOVER_PAUSE: Duration = Duration::from_millis(20);
/// Number of bytes per read.
const CHUNK: usize = 64 << 10;

/// The location of the runner, and how to start one.
#[derive(Clone, Debug)]
pub struct RunnerLaunch {
    pub files: RunnerFiles,
    /// The path of this program. The runner is started as `EXE runner …`.
    pub exe: PathBuf,
    /// The command that the runner uses to restart its daemon after a crash: the absolute path of the program, and its
    /// arguments. If it is empty, the runner does not restart the daemon.
    pub daemon_command: Vec<OsString>,
}

/// Reasons why there is no connection to a runner, or why it cannot execute an order.
#[derive(Debug, thiserror::Error)]
pub enum RunnerError {
    /// The program could not be started.
    #[error("cannot start the runner {exe}: {source}")]
    Spawn { exe: PathBuf, source: io::Error },
    /// The runner exited before it was ready.
    #[error("the runner did not start: {0}")]
    NotReady(String),
    /// The socket failed.
    #[error("cannot communicate with the runner at {socket}: {source}")]
    Io { socket: PathBuf, source: io::Error },
    /// The runner is too old or too new.
    #[error(
        "jobs that fnode {build} has started still run here, and this release cannot take them over; \
         until they have ended, use the release that ran here last, or end them with its fnode shutdown --jobs"
    )]
    Version {
        /// The program version of the runner.
        build: String,
    },
    /// The runner sent an invalid message.
    #[error("the runner sent an invalid message: {0}")]
    Protocol(#[from] ProtocolError),
    /// The order does not fit in a frame, or contains a path that is not UTF-8.
    #[error("cannot send the order for attempt {attempt}: {source}")]
    Order { attempt: AttemptId, source: ProtocolError },
    /// The call needs a connection, but there is none.
    #[error("there is no connection to the runner")]
    Gone,
    /// The runner has not read its messages for a long time, so no more orders are queued.
    #[error("the runner does not read its messages")]
    Full,
}

/// A connection after the handshake.
pub(super) struct RunnerLink {
    reader: OwnedReadHalf,
    pub(super) writer: Arc<OwnedWriteHalf>,
    inbox: Vec<u8>,
    socket: PathBuf,
    welcome: Welcome,
    attempts: Vec<AttemptStatus>,
    /// Events that arrived before the first list.
    early: Vec<Event>,
}

/// Whether the error means that the other side closed the connection.
fn is_broken(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), BrokenPipe | ConnectionAborted | ConnectionReset | UnexpectedEof)
}

impl RunnerLaunch {
    /// Connects to the runner, and starts one if none is listening. The future can be dropped at any time. A runner
    /// that was already started keeps running, and the next call connects to it.
    pub(super) async fn open(&self) -> Result<RunnerLink, RunnerError> {
        let deadline = Instant::now() + HANDOVER_TIME;
        loop {
            match self.connect().await {
                Ok(stream) => match self.handshake(stream).await {
                    // The runner was killed a moment ago, and its socket had still accepted the connection.
                    Err(RunnerError::Io { source, .. }) if is_broken(&source) && Instant::now() < deadline => {
                        sleep(HANDOVER_PAUSE).await;
                        continue;
                    }
                    result => return result,
                },
                Err(error) if !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused) => {
                    return Err(RunnerError::Io { socket: self.files.socket(), source: error });
                }
                Err(_) => {}
            }
            if !self.spawn().await? {
                if Instant::now() >= deadline {
                    let directory = self.files.directory().display();
                    let reason = format!("another runner uses {directory} but does not accept connections; kill it");
                    return Err(RunnerError::NotReady(reason));
                }
                sleep(HANDOVER_PAUSE).await;
            }
        }
    }

    /// Fails if a runner of another version listens. It does not disturb a daemon that is connected to it.
    ///
    /// # Errors
    /// [`RunnerError::Version`]. Any other trouble with the runner shows when the daemon connects.
    pub async fn check_version(&self) -> Result<(), RunnerError> {
        let Ok(mut stream) = self.connect().await else { return Ok(()) };
        // No runner has this version, so each one only answers with its own.
        let probe = Hello { version_min: 0, version_max: 0, ..Hello::ours() };
        let socket = self.files.socket();
        match timeout(HANDSHAKE_TIME, greet(&mut stream, &probe, &mut Vec::new(), &socket)).await {
            Ok(Ok(welcome)) if !(welcome.version_min..=welcome.version_max).contains(&VERSION) => {
                Err(RunnerError::Version { build: welcome.build })
            }
            _ => Ok(()),
        }
    }

    async fn connect(&self) -> io::Result<UnixStream> {
        let address = self.files.socket_path()?;
        UnixStream::connect(&address.path).await
    }

    /// Starts a runner and waits until it accepts connections. Returns `false` if another runner is starting or
    /// exiting.
    async fn spawn(&self) -> Result<bool, RunnerError> {
        let failed = |source| RunnerError::Spawn { exe: self.exe.clone(), source };
        let mut command = Command::new(&self.exe);
        command.arg("runner").arg("--dir").arg(self.files.directory());
        if !self.daemon_command.is_empty() {
            command.arg("--daemon").args(&self.daemon_command);
        }
        let mut child =
            command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().map_err(failed)?;
        let mut output = String::new();
        let mut errors = String::new();
        // The runner closes both pipes when it is ready or exits.
        if let (Some(mut stdout), Some(mut stderr)) = (child.stdout.take(), child.stderr.take()) {
            stdout.read_to_string(&mut output).await.map_err(failed)?;
            stderr.read_to_string(&mut errors).await.map_err(failed)?;
        }
        if output == READY {
            // Wait for the process, so that it does not become a zombie if it exits before this daemon.
            tokio::spawn(async move { child.wait().await });
            return Ok(true);
        }
        let status = child.wait().await.map_err(failed)?;
        if status.code() == Some(EXIT_OTHER_RUNNER.into()) {
            return Ok(false);
        }
        Err(RunnerError::NotReady(format!("{} ({status})", errors.trim())))
    }

    async fn handshake(&self, stream: UnixStream) -> Result<RunnerLink, RunnerError> {
        let socket = self.files.socket();
        match timeout(HANDSHAKE_TIME, RunnerLink::shake_hands(stream, socket.clone())).await {
            Ok(link) => link,
            Err(_) => Err(RunnerError::Io { socket, source: io::ErrorKind::TimedOut.into() }),
        }
    }
}

/// Sends `hello`, and returns the answer. The bytes that follow it stay in `inbox`.
async fn greet(
    stream: &mut UnixStream,
    hello: &Hello,
    inbox: &mut Vec<u8>,
    socket: &Path,
) -> Result<Welcome, RunnerError> {
    let failed = |source| RunnerError::Io { socket: socket.to_owned(), source };
    let mut bytes = Vec::new();
    put_frame(&mut bytes, HANDSHAKE, hello)?;
    stream.write_all(&bytes).await.map_err(failed)?;
    loop {
        if let Some(frame) = take_frame(inbox, HANDSHAKE_MAX)? {
            let welcome = decode_handshake(frame)?;
            let used = frame.used;
            inbox.drain(..used);
            return Ok(welcome);
        }
        if stream.read_buf(inbox).await.map_err(failed)? == 0 {
            return Err(failed(io::ErrorKind::UnexpectedEof.into()));
        }
    }
}

impl RunnerLink {
    async fn shake_hands(mut stream: UnixStream, socket: PathBuf) -> Result<Self, RunnerError> {
        let mut inbox = Vec::new();
        let welcome = greet(&mut stream, &Hello::ours(), &mut inbox, &socket).await?;
        if welcome.version != VERSION {
            return Err(RunnerError::Version { build: welcome.build });
        }
        let mut bytes = Vec::new();
        put_frame(&mut bytes, VERSION, &ToRunner::List)?;
        stream.write_all(&bytes).await.map_err(|source| RunnerError::Io { socket: socket.clone(), source })?;
        let (reader, writer) = stream.into_split();
        let (writer, attempts, early) = (Arc::new(writer), Vec::new(), Vec::new());
        let mut link = Self { reader, writer, inbox, socket, welcome, attempts, early };
        link.receive_list().await?;
        Ok(link)
    }

    async fn receive_list(&mut self) -> Result<(), RunnerError> {
        let mut complete = false;
        while !complete {
            for message in self.receive().await? {
                match message {
                    ToDaemon::Events(mut events) => self.early.append(&mut events),
                    ToDaemon::Listed { mut attempts, more } => {
                        self.attempts.append(&mut attempts);
                        complete = !more;
                    }
                }
            }
        }
        Ok(())
    }

    /// Returns information about the runner, the first list, and the events that arrived with it. The list and the
    /// events are returned only once.
    pub(super) fn introduction(&mut self) -> (Welcome, Vec<AttemptStatus>, Vec<Event>) {
        (self.welcome.clone(), std::mem::take(&mut self.attempts), std::mem::take(&mut self.early))
    }

    /// Returns the next messages, at least one. The future can be dropped without losing a message.
    pub(super) async fn receive(&mut self) -> Result<Vec<ToDaemon>, RunnerError> {
        loop {
            let messages = self.take_messages()?;
            if !messages.is_empty() {
                return Ok(messages);
            }
            self.inbox.reserve(CHUNK);
            let read = self.reader.read_buf(&mut self.inbox).await;
            if read.map_err(|source| self.broken(source))? == 0 {
                return Err(self.broken(io::ErrorKind::UnexpectedEof.into()));
            }
        }
    }

    /// Converts an error of the socket.
    fn broken(&self, source: io::Error) -> RunnerError {
        RunnerError::Io { socket: self.socket.clone(), source }
    }

    fn take_messages(&mut self) -> Result<Vec<ToDaemon>, RunnerError> {
        let (mut messages, mut used) = (Vec::new(), 0);
        while let Some(frame) = take_frame(&self.inbox[used..], FRAME_MAX)? {
            messages.push(decode_message(frame)?);
            used += frame.used;
        }
        self.inbox.drain(..used);
        Ok(messages)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::ProcessId;

    #[tokio::test]
    async fn a_runner_of_an_earlier_version_is_refused_with_its_release() {
        for (version_max, is_refused) in [(VERSION - 1, true), (VERSION, false)] {
            let dir = tempfile::tempdir().unwrap();
            let files = RunnerFiles::new(dir.path()).unwrap();
            let launch = RunnerLaunch { files, exe: PathBuf::new(), daemon_command: Vec::new() };
            assert!(launch.check_version().await.is_ok(), "there is no runner");
            let listener = tokio::net::UnixListener::bind(launch.files.socket()).unwrap();
            let answer = async {
                let (mut stream, _) = listener.accept().await.unwrap();
                let runner = ProcessId { pid: 1, start_time: 1 };
                let build = "0.4.0".to_owned();
                let welcome =
                    Welcome { version: 0, version_min: 1, version_max, build, boot_id: String::new(), runner };
                let mut bytes = Vec::new();
                put_frame(&mut bytes, HANDSHAKE, &welcome).unwrap();
                stream.write_all(&bytes).await.unwrap();
                stream
            };
            let (checked, _stream) = tokio::join!(launch.check_version(), answer);
            assert_eq!(checked.is_err_and(|error| error.to_string().contains("fnode 0.4.0")), is_refused);
        }
    }
}
