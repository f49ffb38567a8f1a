//! The main process of `fnode shell`. It starts the shell for the first client, and ends with it. The terminal belongs
//! to this process, so the shell survives a lost connection and the restart of a daemon.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::time::Duration;

use tokio::net::{UnixListener, UnixStream};
use tokio::time::timeout;

use super::frame::SessionFrame;
use super::process::SessionProcess;
use super::{SHELL_KEY_VARIABLE, SHELL_LOG_VARIABLE, SHELL_SOCKET, SessionTarget, TerminalOrder, login};

/// Time after which a shell without a client gives its resources back.
const ALONE_MAX: Duration = Duration::from_secs(300);
const ORDER_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of the last bytes of output that a client gets when it comes back.
const MISSED_MAX: usize = 64 << 10;

/// A client, and the terminal that it wants.
type Attached = (UnixStream, Option<TerminalOrder>);

struct ShellClients {
    listener: UnixListener,
    key: blake3::Hash,
    /// The numbers of all clients so far. Only the last one may come back, or two would displace each other for ever.
    known: Vec<u32>,
}

/// Runs `command` in place of a shell, unless it is empty.
pub(super) async fn run(command: &[String]) -> io::Result<u8> {
    let mut clients = ShellClients::listen()?;
    let alone = || io::Error::other(format!("the shell had no client for {} minutes", ALONE_MAX.as_secs() / 60));
    let (mut stream, terminal) = timeout(ALONE_MAX, clients.next()).await.map_err(|_| alone())??;
    let command = if command.is_empty() { vec![login::shell()] } else { command.to_vec() };
    let mut process = SessionProcess::start(&login::keeping_path(command), terminal.as_ref());
    process.is_logged = std::env::var_os(SHELL_LOG_VARIABLE).is_some();
    loop {
        let mut next = tokio::select! {
            () = process.serve(&mut stream, |_| false) => None,
            next = clients.next(), if terminal.is_some() => Some(next?),
        };
        drop(stream);
        let mut missed = VecDeque::new();
        // Pipes cannot go on, because some of their data may be lost.
        if next.is_none() && terminal.is_some() {
            next = tokio::select! {
                biased;
                () = keep_output(&mut process, &mut missed) => None,
                next = timeout(ALONE_MAX, clients.next()) => Some(next.map_err(|_| alone())??),
            };
        }
        if let Some(code) = process.exit_code {
            return Ok(code);
        }
        let (returned, size) = next.ok_or_else(|| io::Error::other("the client of the shell has left"))?;
        stream = returned;
        // If this fails, `serve` notices it.
        let _ = SessionFrame::Output(missed.into()).write(&mut stream).await;
        size.iter().for_each(|size| process.redraw(size));
    }
}

/// Lets the programs in the shell go on without a client. Returns when the shell has ended.
async fn keep_output(process: &mut SessionProcess, missed: &mut VecDeque<u8>) {
    while let Some(bytes) = process.next_output().await {
        missed.extend(bytes);
        missed.drain(..missed.len().saturating_sub(MISSED_MAX));
    }
}

impl ShellClients {
    fn listen() -> io::Result<Self> {
        let key = std::env::var(SHELL_KEY_VARIABLE);
        let key = key.map_err(|_| io::Error::other("this command is internal; use fnode shell"))?;
        // The real path may be too long for a socket.
        let directory = File::open(std::env::temp_dir())?;
        let listener = UnixListener::bind(format!("/proc/self/fd/{}/{SHELL_SOCKET}", directory.as_raw_fd()))?;
        Ok(Self { listener, key: blake3::hash(key.as_bytes()), known: Vec::new() })
    }

    async fn next(&mut self) -> io::Result<Attached> {
        loop {
            let (mut stream, _) = self.listener.accept().await?;
            let Ok(Ok(order)) = timeout(ORDER_TIMEOUT, SessionFrame::read_order(&mut stream)).await else { continue };
            let SessionTarget::Shell { client, key } = order.target else { continue };
            // Hashes are compared in constant time.
            if blake3::hash(key.as_bytes()) != self.key {
                continue;
            }
            let is_new = !self.known.contains(&client);
            if !is_new && self.known.last() != Some(&client) {
                let text = "another terminal has taken the shell over; take it back with: fnode shell --attach JOB";
                let _ = SessionFrame::Refused(text.to_owned()).write(&mut stream).await;
            } else if SessionFrame::Ready.write(&mut stream).await.is_ok() {
                self.known.extend(is_new.then_some(client));
                return Ok((stream, order.terminal));
            }
        }
    }
}
