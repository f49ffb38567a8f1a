//! The command of a session, with a terminal or with pipes. It runs independently of the connection to the client, so
//! that a shell can get a new one.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::unix::AsyncFd;
use tokio::io::{BufReader, Interest};
use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tokio::sync::mpsc;

use super::frame::{CHUNK_MAX, INPUT_CREDIT, INPUT_WINDOW, SessionFrame};
use super::{SHELL_KEY_VARIABLE, TerminalOrder, exit_code, plain, terminal};
use crate::process::raw_pid;

/// Number of frames that wait for the client. Then the command has to wait.
const UNSENT_MAX: usize = 4;
/// Number of reads that empty a terminal. A process in the background may go on writing for ever.
const LAST_READS_MAX: usize = 64;
/// Time for the client to close the connection after the last frame. If this end closed it first, input that is still
/// on its way would fail, and a node would drop the rest of the output.
const LINGER_MAX: Duration = Duration::from_secs(60);
/// The exit codes of shells for a program that does not exist, and for one that cannot be executed.
const NOT_FOUND: u8 = 127;
const NOT_EXECUTABLE: u8 = 126;
/// Ctrl-D, which ends the input of a terminal.
const END_OF_INPUT: u8 = 4;

pub(super) struct SessionProcess {
    input: mpsc::Sender<Vec<u8>>,
    frames: mpsc::Receiver<SessionFrame>,
    /// `None` if the command has not started.
    group: Option<Pid>,
    terminal: Option<File>,
    /// Set when the command has ended, and all its output was taken.
    pub(super) exit_code: Option<u8>,
    /// Whether the output also goes to the standard output of this process.
    pub(super) is_logged: bool,
}

/// Our ends of the standard streams. A terminal has no separate one for errors.
struct Streams {
    input: AsyncFd<File>,
    output: AsyncFd<File>,
    errors: Option<AsyncFd<File>>,
}

impl SessionProcess {
    /// A command that cannot start reports that as a shell would: with a line and an exit code.
    pub(super) fn start(command: &[String], order: Option<&TerminalOrder>) -> Self {
        let ((input, unwritten), (unsent, frames)) = (mpsc::channel(INPUT_WINDOW), mpsc::channel(UNSENT_MAX));
        let mut process = Self { input, frames, group: None, terminal: None, exit_code: None, is_logged: false };
        match process.spawn(command, order) {
            Ok((child, Streams { input, output, errors })) => {
                tokio::spawn(feed(unwritten, input, errors.is_none(), unsent.clone()));
                tokio::spawn(watch(child, output, errors, unsent));
            }
            Err(error) => {
                let (name, end) = (command.first().map_or("", String::as_str), order.map_or("\n", |_| "\r\n"));
                let line = format!("fnode: cannot run {name:?} in the job: {}{end}", plain(&error));
                let code = exit_code_of_failure(&error);
                for frame in [SessionFrame::Errors(line.into_bytes()), SessionFrame::Exit(code)] {
                    // The channel is empty.
                    let _ = unsent.try_send(frame);
                }
            }
        }
        process
    }

    fn spawn(&mut self, words: &[String], order: Option<&TerminalOrder>) -> io::Result<(Child, Streams)> {
        let (program, arguments) = words.split_first().ok_or(io::ErrorKind::NotFound)?;
        let mut command = Command::new(program);
        command.args(arguments).env_remove(SHELL_KEY_VARIABLE);
        let streams = if let Some(order) = order {
            let (ours, theirs) = terminal::open()?;
            terminal::resize(&ours, order.rows, order.columns);
            terminal::give(command.env("TERM", &order.kind), theirs)?;
            self.terminal = Some(ours.try_clone()?);
            Streams { input: watched(ours.try_clone()?)?, output: watched(ours)?, errors: None }
        } else {
            let ((stdin, input), (output, stdout), (errors, stderr)) = (io::pipe()?, io::pipe()?, io::pipe()?);
            command.stdin(stdin).stdout(stdout).stderr(stderr).process_group(0);
            Streams { input: watched(input)?, output: watched(output)?, errors: Some(watched(errors)?) }
        };
        let child = command.spawn()?;
        self.group = child.id().and_then(raw_pid);
        Ok((child, streams))
    }

    /// Connects the command to a client, until that closes the connection. `relay` passes a signal on to a command that
    /// is out of reach, and returns whether it did.
    pub(super) async fn serve(&mut self, stream: &mut UnixStream, relay: impl Fn(Signal) -> bool) {
        let Self { input, frames, group, terminal, exit_code, is_logged } = self;
        let (reader, mut writer) = stream.split();
        let receive = async {
            let mut reader = BufReader::new(reader);
            while let Ok(frame) = SessionFrame::read(&mut reader).await {
                match (frame, &*terminal) {
                    (SessionFrame::Input(bytes), _) => drop(input.send(bytes).await),
                    (SessionFrame::Resize { rows, columns }, Some(ours)) => terminal::resize(ours, rows, columns),
                    (SessionFrame::Signal(number), _) => {
                        if let Some(signal) = Signal::from_named_raw(number.into()).filter(|&signal| !relay(signal)) {
                            signal_group(*group, signal);
                        }
                    }
                    _ => {}
                }
            }
        };
        let send = async {
            while let Some(frame) = frames.recv().await {
                log(&frame, *is_logged);
                if let SessionFrame::Exit(code) = frame {
                    *exit_code = Some(code);
                }
                if frame.write(&mut writer).await.is_err() {
                    return;
                }
                if exit_code.is_some() {
                    return tokio::time::sleep(LINGER_MAX).await;
                }
            }
        };
        tokio::select! {
            () = receive => {}
            () = send => {}
        }
    }

    /// The next output while no client is connected. `None` when the command has ended.
    pub(super) async fn next_output(&mut self) -> Option<Vec<u8>> {
        while self.exit_code.is_none() {
            match self.frames.recv().await.inspect(|frame| log(frame, self.is_logged))? {
                SessionFrame::Output(bytes) => return Some(bytes),
                SessionFrame::Exit(code) => self.exit_code = Some(code),
                _ => {}
            }
        }
        None
    }

    /// Makes the program in the foreground draw itself again, at this size.
    pub(super) fn redraw(&self, order: &TerminalOrder) {
        let Some(ours) = &self.terminal else { return };
        terminal::resize(ours, order.rows, order.columns);
        signal_group(rustix::termios::tcgetpgrp(ours).ok(), Signal::WINCH);
    }

    /// Tells the command that its client is gone. A stopped process must continue to get the signal.
    pub(super) fn hang_up(&self) {
        signal_group(self.group, Signal::HUP);
        signal_group(self.group, Signal::CONT);
    }
}

/// What a shell exits with if it cannot start a program.
pub(super) fn exit_code_of_failure(error: &io::Error) -> u8 {
    if error.kind() == io::ErrorKind::NotFound { NOT_FOUND } else { NOT_EXECUTABLE }
}

fn log(frame: &SessionFrame, is_logged: bool) {
    if is_logged && let SessionFrame::Output(bytes) | SessionFrame::Errors(bytes) = frame {
        let mut log = io::stdout().lock();
        // The client gets the output even if the disk is full.
        let _ = log.write_all(bytes).and_then(|()| log.flush());
    }
}

fn signal_group(group: Option<Pid>, signal: Signal) {
    // The group may have ended.
    let _ = group.map(|group| kill_process_group(group, signal));
}

fn watched(end: impl Into<OwnedFd>) -> io::Result<AsyncFd<File>> {
    let end = File::from(end.into());
    rustix::io::ioctl_fionbio(&end, true)?;
    // SAFETY: a `File` owns its descriptor, and never changes it.
    #[expect(unsafe_code, reason = "tokio has no type for a terminal")]
    let registered = unsafe { AsyncFd::register(end) };
    Ok(registered?)
}

/// Writes the input of the client. If the command has closed its input, the rest is dropped.
async fn feed(
    mut unwritten: mpsc::Receiver<Vec<u8>>,
    input: AsyncFd<File>,
    is_terminal: bool,
    unsent: mpsc::Sender<SessionFrame>,
) {
    let (mut input, mut count) = (Some(input), 0);
    while let Some(mut bytes) = unwritten.recv().await {
        if bytes.is_empty() && is_terminal {
            bytes.push(END_OF_INPUT);
        }
        if let Some(open) = &input
            && (bytes.is_empty() || write_all(open, &bytes).await.is_err())
        {
            input = None;
        }
        count = (count + 1) % INPUT_CREDIT;
        if count == 0 {
            let _ = unsent.send(SessionFrame::Credit).await;
        }
    }
}

async fn write_all(input: &AsyncFd<File>, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        let mut ready = input.writable().await?;
        // A terminal without a process is always reported as ready, but takes nothing when it is full.
        if ready.ready().is_write_closed() {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        if let Ok(written) = ready.try_io(|input| input.get_ref().write(bytes)) {
            bytes = &bytes[written?..];
        }
    }
    Ok(())
}

/// `None` at the end. A terminal reports its end as an error.
async fn read(output: &AsyncFd<File>, buffer: &mut [u8]) -> Option<Vec<u8>> {
    let len = output.async_io(Interest::READABLE, |mut file| file.read(buffer)).await.ok()?;
    (len > 0).then(|| buffer[..len].to_vec())
}

async fn copy(output: &AsyncFd<File>, frame: fn(Vec<u8>) -> SessionFrame, unsent: &mpsc::Sender<SessionFrame>) {
    let mut buffer = vec![0; CHUNK_MAX];
    while let Some(bytes) = read(output, &mut buffer).await {
        let _ = unsent.send(frame(bytes)).await;
    }
}

/// Sends the output and then the exit code. As with `ssh`, pipes are read to their end, and a terminal until the
/// command exits.
async fn watch(
    mut child: Child,
    output: AsyncFd<File>,
    errors: Option<AsyncFd<File>>,
    unsent: mpsc::Sender<SessionFrame>,
) {
    let status = if let Some(errors) = errors {
        tokio::join!(copy(&output, SessionFrame::Output, &unsent), copy(&errors, SessionFrame::Errors, &unsent));
        child.wait().await
    } else {
        let mut buffer = vec![0; CHUNK_MAX];
        let status = loop {
            tokio::select! {
                status = child.wait() => break status,
                Some(bytes) = read(&output, &mut buffer) => drop(unsent.send(SessionFrame::Output(bytes)).await),
            }
        };
        for _ in 0..LAST_READS_MAX {
            let Ok(len @ 1..) = output.get_ref().read(&mut buffer) else { break };
            let _ = unsent.send(SessionFrame::Output(buffer[..len].to_vec())).await;
        }
        status
    };
    let _ = unsent.send(SessionFrame::Exit(status.map_or(u8::MAX, exit_code))).await;
}
