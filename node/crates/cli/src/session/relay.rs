//! Connects the standard streams and the terminal of this process to the command of a session.

use std::io::{self, IsTerminal as _};
use std::os::fd::BorrowedFd;

use api::job::session::TerminalRequest;
use exec::session::{CHUNK_MAX, INPUT_CREDIT, INPUT_WINDOW, SessionFrame};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;
use rustix::stdio::{stderr, stdin, stdout};
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use tokio::io::{AsyncRead, AsyncWrite, BufReader};
use tokio::signal::unix::SignalKind;
use tokio::sync::{Semaphore, mpsc};

use super::{SessionStream, handle};
use client::error::ClientError;

/// As in `ssh`, these keys leave a terminal that no longer responds.
const ESCAPE: [u8; 3] = *b"\r~.";
const SIGINT: u8 = 2;

pub(super) enum SessionEnd {
    Exited(u8),
    /// The user has typed the escape, or has pressed Ctrl-C twice without a terminal.
    Left,
    Lost,
}

/// It outlives a connection, so that no key is lost between two of them.
pub(super) struct Relay {
    wants_terminal: bool,
    /// Reading begins with the first connection. An empty chunk is the end.
    input: Option<mpsc::Receiver<Vec<u8>>>,
    last_keys: [u8; 3],
}

/// While this exists, all keys go to the job, also Ctrl-C. It has the earlier settings.
struct RawMode(Termios);

pub(super) fn has_terminal() -> bool {
    io::stdin().is_terminal() && io::stdout().is_terminal()
}

impl Relay {
    pub(super) fn new(wants_terminal: bool) -> Self {
        Self { wants_terminal, input: None, last_keys: [ESCAPE[0]; 3] }
    }

    pub(super) fn terminal(&self) -> Option<TerminalRequest> {
        let kind = std::env::var("TERM").ok().filter(|kind| !kind.is_empty()).unwrap_or_else(|| "dumb".to_owned());
        self.wants_terminal.then(size).map(|(rows, columns)| TerminalRequest { kind, rows, columns })
    }

    pub(super) async fn run(&mut self, stream: SessionStream) -> Result<SessionEnd, ClientError> {
        let raw_mode = self.wants_terminal.then(RawMode::enter).flatten();
        let ((reader, writer), credit) = (tokio::io::split(stream), Semaphore::new(INPUT_WINDOW));
        tokio::select! {
            end = receive(reader, &credit) => end,
            left = self.send(writer, &credit, raw_mode.is_some()) => left.map(|()| SessionEnd::Left),
        }
    }

    /// Returns only if the user leaves.
    async fn send(
        &mut self,
        mut writer: impl AsyncWrite + Unpin,
        credit: &Semaphore,
        is_raw: bool,
    ) -> Result<(), ClientError> {
        let (mut resized, mut interrupted) = (handle(SignalKind::window_change())?, handle(SignalKind::interrupt())?);
        let (input, mut was_interrupted) = (self.input.get_or_insert_with(read_input), false);
        loop {
            let next_input = async {
                let permit = credit.acquire().await.ok()?;
                input.recv().await.inspect(|_| permit.forget())
            };
            let frame = tokio::select! {
                Some(bytes) = next_input => SessionFrame::Input(bytes),
                _ = resized.recv(), if self.wants_terminal => {
                    let (rows, columns) = size();
                    SessionFrame::Resize { rows, columns }
                }
                _ = interrupted.recv() => SessionFrame::Signal(SIGINT),
            };
            let leaves = match &frame {
                SessionFrame::Input(keys) => is_raw && has_escape(&mut self.last_keys, keys),
                SessionFrame::Signal(_) => std::mem::replace(&mut was_interrupted, true),
                _ => false,
            };
            if leaves {
                return Ok(());
            }
            if frame.write(&mut writer).await.is_err() {
                // The rest of the output may still arrive.
                return std::future::pending().await;
            }
        }
    }
}

async fn receive(reader: impl AsyncRead + Unpin, credit: &Semaphore) -> Result<SessionEnd, ClientError> {
    let mut reader = BufReader::new(reader);
    while let Ok(frame) = SessionFrame::read(&mut reader).await {
        match frame {
            SessionFrame::Output(bytes) => write_all(stdout(), &bytes).map_err(|errno| match errno {
                Errno::PIPE => ClientError::OutputClosed,
                errno => ClientError::Output(errno.into()),
            })?,
            SessionFrame::Errors(bytes) => write_all(stderr(), &bytes).unwrap_or(()),
            SessionFrame::Credit if credit.available_permits() < INPUT_WINDOW => credit.add_permits(INPUT_CREDIT),
            SessionFrame::Exit(code) => return Ok(SessionEnd::Exited(code)),
            _ => {}
        }
    }
    Ok(SessionEnd::Lost)
}

fn has_escape(last_keys: &mut [u8; 3], keys: &[u8]) -> bool {
    keys.iter().any(|&key| {
        *last_keys = [last_keys[1], last_keys[2], key];
        *last_keys == ESCAPE
    })
}

/// Rows and columns.
fn size() -> (u16, u16) {
    let size = tcgetwinsize(stdout()).or_else(|_| tcgetwinsize(stdin())).ok();
    size.filter(|size| size.ws_col > 0).map_or((24, 80), |size| (size.ws_row, size.ws_col))
}

/// Reads on a thread of its own. The standard input may be a file, and other programs share its mode.
fn read_input() -> mpsc::Receiver<Vec<u8>> {
    let (sender, receiver) = mpsc::channel(1);
    std::thread::spawn(move || {
        let mut buffer = vec![0; CHUNK_MAX];
        loop {
            let len = patiently(stdin(), PollFlags::IN, || rustix::io::read(stdin(), &mut buffer[..])).unwrap_or(0);
            if sender.blocking_send(buffer[..len].to_vec()).is_err() || len == 0 {
                return;
            }
        }
    });
    receiver
}

fn write_all(to: BorrowedFd<'_>, mut bytes: &[u8]) -> Result<(), Errno> {
    while !bytes.is_empty() {
        bytes = &bytes[patiently(to, PollFlags::OUT, || rustix::io::write(to, bytes))?..];
    }
    Ok(())
}

/// Blocks also on a stream that the calling program has made non-blocking, as `rsync` does.
fn patiently(
    stream: BorrowedFd<'_>,
    flags: PollFlags,
    mut call: impl FnMut() -> Result<usize, Errno>,
) -> Result<usize, Errno> {
    loop {
        match call() {
            Err(Errno::AGAIN | Errno::INTR) => {
                // If this fails, so does the next call.
                let _ = poll(&mut [PollFd::from_borrowed_fd(stream, flags)], None);
            }
            result => return result,
        }
    }
}

impl RawMode {
    /// `None` if the standard input is not a terminal.
    fn enter() -> Option<Self> {
        let before = tcgetattr(stdin()).ok()?;
        let mut raw = before.clone();
        raw.make_raw();
        tcsetattr(stdin(), OptionalActions::Drain, &raw).ok().map(|()| Self(before))
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        // The terminal may be closed.
        let _ = tcsetattr(stdin(), OptionalActions::Drain, &self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_escape_counts_only_at_the_beginning_of_a_line() {
        let mut last_keys = Relay::new(true).last_keys;
        let typed = ["cd ~.", "\r", "~", "/.", "\r~", "."].map(|keys| has_escape(&mut last_keys, keys.as_bytes()));
        assert_eq!(typed, [false, false, false, false, false, true]);
    }
}
