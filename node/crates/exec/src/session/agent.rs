//! The process that serves one session. The runner starts it like the main process of the job, with the connection to
//! the daemon as its standard output. Whatever it starts or connects therefore belongs to the job.
//!
//! For a job in a container, it runs beside the supervisor and calls the engine. So it works with every image.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::AsFd as _;

use rustix::process::Signal;
use tokio::net::{TcpStream, UnixStream};

use super::frame::{CHUNK_MAX, SessionFrame};
use super::process::SessionProcess;
use super::{COMMAND, OWN_PROGRAM, SessionTarget, login, plain, sshd};
use crate::container::ContainerEntry;

/// Starts the best shell of an image.
const IMAGE_SHELL: [&str; 3] = ["sh", "-c", "command -v bash >/dev/null && exec bash; exec sh"];

pub(super) async fn run(has_container: bool) -> io::Result<u8> {
    let stream = std::os::unix::net::UnixStream::from(io::stdout().as_fd().try_clone_to_owned()?);
    stream.set_nonblocking(true)?;
    let mut stream = UnixStream::from_std(stream)?;
    let order = SessionFrame::read_order(&mut stream).await?;
    let container = if has_container { ContainerEntry::find().await } else { None };
    if has_container && container.is_none() {
        let text = "the container of the job does not run yet; try again";
        return SessionFrame::NotReady(text.to_owned()).write(&mut stream).await.map(|()| 0);
    }
    if crate::share::enter().await.is_err() {
        let text = "the shared directory of the job is not mounted yet; try again";
        return SessionFrame::NotReady(text.to_owned()).write(&mut stream).await.map(|()| 0);
    }
    let command = match order.target {
        SessionTarget::Port(port) => return connect(stream, port, container.as_ref()).await.map(|()| 0),
        SessionTarget::Command(command) if !command.is_empty() => command,
        SessionTarget::Command(_) if has_container => IMAGE_SHELL.map(str::to_owned).to_vec(),
        SessionTarget::Command(_) => vec![login::shell()],
        SessionTarget::Ssh { user, public_key } => {
            let program = container.as_ref().map_or(OWN_PROGRAM, ContainerEntry::own_program);
            vec![program.to_owned(), COMMAND.to_owned(), sshd::SERVER.to_owned(), user, public_key]
        }
        SessionTarget::Shell { .. } | SessionTarget::Directory { .. } => return Err(io::ErrorKind::InvalidInput.into()),
    };
    let command = login::keeping_path(command);
    let command = match &container {
        Some(container) => container.command(command, order.terminal.as_ref().map(|terminal| terminal.kind.as_str())),
        None => command,
    };
    SessionFrame::Ready.write(&mut stream).await?;
    let mut process = SessionProcess::start(&command, order.terminal.as_ref());
    let relay = |signal| container.as_ref().inspect(|container| container.signal(signal)).is_some();
    process.serve(&mut stream, relay).await;
    if process.exit_code.is_none() {
        relay(Signal::HUP);
        process.hang_up();
    }
    Ok(0)
}

/// The connection must come from a process of the job. The API of a node trusts some programs on loopback.
async fn connect(mut stream: UnixStream, port: u16, container: Option<&ContainerEntry>) -> io::Result<()> {
    let Some(outside) = container.map_or(Some(port), |container| container.port(port)) else {
        let text = format!("the container has a network of its own, without port {port}; use the port of its service");
        return SessionFrame::NotReady(text).write(&mut stream).await;
    };
    let addresses =
        [SocketAddr::from((Ipv6Addr::LOCALHOST, outside)), SocketAddr::from((Ipv4Addr::LOCALHOST, outside))];
    match TcpStream::connect(addresses.as_slice()).await {
        Ok(mut server) => {
            server.set_nodelay(true)?;
            SessionFrame::Ready.write(&mut stream).await?;
            tokio::io::copy_bidirectional_with_sizes(&mut stream, &mut server, CHUNK_MAX, CHUNK_MAX).await.map(drop)
        }
        Err(error) => {
            let text = format!("port {port} of the job: {}; start its server on localhost", plain(&error));
            SessionFrame::NotReady(text).write(&mut stream).await
        }
    }
}
