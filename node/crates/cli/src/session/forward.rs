//! `fnode forward`: listens on loopback, and opens a session to a port of the job for each connection.

use std::io;
use std::net::Ipv4Addr;

use api::error::ErrorCode;
use api::job::session::{SessionKind, SessionRequest};
use api::job::{JobDetails, JobStatus};
use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use local::tcp_holder::holder;
use serde::Serialize;
use tokio::net::{TcpListener, TcpStream};

use super::{LOOK_MAX, SessionStream, find_started, open, refusal};
use crate::args::{ForwardArgs, PortPair};
use crate::exit::Exit;
use crate::follow;
use crate::follow::{how, interruptible};
use crate::output::{Printer, say};
use client::error::{ClientError, plain};
use client::{Client, segment};

/// The output for one port.
#[derive(Serialize)]
struct Forwarded<'a> {
    job: &'a str,
    port: u16,
    local_port: u16,
}

pub(crate) async fn forward(mut client: Client, args: &ForwardArgs, output: Printer) -> Result<Exit, ClientError> {
    let id = find_started(&mut client, &args.job).await?;
    let (runs_here, mut servers) = (runs_here(&client, &id).await?, Vec::new());
    for &pair in &args.ports {
        let (listener, local_port) = listen(pair, runs_here)?;
        if output.is_json() {
            output.print_json_line(&Forwarded { job: &id, port: pair.remote, local_port })?;
        } else {
            output.write_text(&format!("localhost:{local_port} leads to port {} of job {id}\n", pair.remote))?;
        }
        servers.push(serve(client.another(), &id, listener, pair.remote));
    }
    let end = tokio::select! {
        end = interruptible(follow::wait(&mut client, &id, None)) => end,
        _ = join_all(servers) => None,
    };
    let Some(job) = end.transpose()?.flatten() else { return Ok(Exit::Interrupted) };
    say(&format!("fnode: job {id} {}", how(&job)));
    Ok(Exit::Done)
}

async fn open_port(client: &Client, id: &str, port: u16) -> Result<SessionStream, ClientError> {
    open(client, id, &SessionRequest { kind: SessionKind::Forward, port, ..SessionRequest::default() }).await
}

/// Whether the job connects to the loopback interface of this machine. This also brings a refusal at once. The port of
/// the user is not tried, because some debuggers accept only one connection.
async fn runs_here(client: &Client, id: &str) -> Result<bool, ClientError> {
    let Ok((listener, port)) = bind(0) else { return Ok(false) };
    match open_port(client, id, port).await {
        Ok(_) => Ok(tokio::time::timeout(LOOK_MAX, listener.accept()).await.is_ok()),
        Err(error) if error.has_code(ErrorCode::Unreachable) => {
            let job: JobDetails = client.another().get(&format!("/jobs/{}", segment(id))).await?;
            if job.line.state == JobStatus::Queued { Err(error) } else { Ok(false) }
        }
        Err(error) => Err(error),
    }
}

fn bind(port: u16) -> io::Result<(TcpListener, u16)> {
    let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;
    listener.set_nonblocking(true)?;
    let port = listener.local_addr()?.port();
    Ok((TcpListener::from_std(listener)?, port))
}

fn listen(pair: PortPair, runs_here: bool) -> Result<(TcpListener, u16), ClientError> {
    let wanted = pair.local.unwrap_or(pair.remote);
    // Otherwise the server of the job could not start, and each connection would lead back here.
    let is_needed = runs_here && wanted == pair.remote;
    let bound =
        if is_needed { Err(io::Error::other("the job runs on this machine and needs it")) } else { bind(wanted) };
    bound.or_else(|error| if pair.local.is_none() { bind(0) } else { Err(error) }).map_err(|error| {
        let hint = format!("choose another one, or any free one with 0:{}", pair.remote);
        refusal(format!("cannot listen on port {wanted}: {}", plain(&error)), &hint)
    })
}

async fn serve(client: Client, id: &str, listener: TcpListener, port: u16) {
    let mut connections = FuturesUnordered::new();
    loop {
        tokio::select! {
            (local, _) = listener::accept("a forwarded port", || listener.accept()) => {
                connections.push(pass_on(&client, id, port, local));
            }
            Some(()) = connections.next() => {}
        }
    }
}

/// In a sandbox whose kernel does not even name the owner of this end, all connections are accepted.
fn is_of_other_account(connection: &TcpStream) -> bool {
    let (Ok(own), Ok(other)) = (connection.local_addr(), connection.peer_addr()) else { return true };
    holder(own, None).is_some() && !holder(other, Some(own)).is_some_and(|holder| holder.is_own_or_root())
}

async fn pass_on(client: &Client, id: &str, port: u16, mut local: TcpStream) {
    if is_of_other_account(&local) {
        return say(&format!("fnode: a connection to port {port} was refused, because it is not from your account"));
    }
    let _ = local.set_nodelay(true);
    match open_port(client, id, port).await {
        // The program at the local end reports a broken connection.
        Ok(mut remote) => drop(local::pass_on(&mut local, &mut remote).await),
        Err(error) => say(&format!("fnode: {error}")),
    }
}
