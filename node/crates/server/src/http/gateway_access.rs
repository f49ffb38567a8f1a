//! What the gateway of services needs from the server: its address, and who the users of the node are.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use daemon::spawn;
use daemon::{NodeError, NodeHandle};
use futures::FutureExt as _;
use proto::service::{SERVICES, Service};
use proto::version::from_text;
use serving::gateway::{GATEWAY_PORT, GatewayConfig, MayRead};
use tokio::sync::Semaphore;
use tokio_rustls::TlsAcceptor;

use crate::auth::accounts::Users;
use crate::auth::guard::Caller;
use crate::auth::local_caller::{is_owner, local_caller};
use crate::auth::rights::{Level, Rights};
use crate::auth::tcp_holder::holder;

/// Limits the searches for the process of a connection. Each one reads the open files of all processes.
static SEARCHES: Semaphore = Semaphore::const_new(2);

/// The address of the gateway if no setting names one. It follows the addresses for other nodes and for the API.
#[must_use]
pub fn default_gateway(listen: &[SocketAddr], api: SocketAddr) -> SocketAddr {
    let is_local = listen.iter().all(|addr| addr.ip().is_loopback());
    let ip = if is_local { Ipv4Addr::LOCALHOST } else { Ipv4Addr::UNSPECIFIED };
    SocketAddr::new(ip.into(), if api.port() == 0 { 0 } else { GATEWAY_PORT })
}

/// Without `addr`, the gateway takes a free port on loopback.
pub(crate) fn config(
    addr: Option<SocketAddr>,
    tls: Option<TlsAcceptor>,
    users: Arc<Users>,
    node: NodeHandle,
) -> GatewayConfig {
    GatewayConfig {
        addr: addr.unwrap_or_else(|| SocketAddr::new(Ipv4Addr::LOCALHOST.into(), 0)),
        tls,
        is_user: Arc::new(move |from, to| {
            let (users, node) = (users.clone(), node.clone());
            async move { Some(may_read(&caller(from, to, users, &node).await?, node)) }.boxed()
        }),
    }
}

/// The projects that the caller of a connection can read. The answer follows changes while the connection is open.
fn may_read(caller: &Caller, node: NodeHandle) -> Box<MayRead> {
    let actor = Rights::new(&node, caller, None).map(|rights| rights.actor).ok();
    Box::new(move |project| {
        let known = actor.as_ref().zip(node.policy().ok());
        known.is_some_and(|(actor, policy)| policy.check(actor, project, Level::Read).is_ok())
    })
}

async fn caller(from: SocketAddr, to: SocketAddr, users: Arc<Users>, node: &NodeHandle) -> Option<Caller> {
    let holder = holder(from, Some(to)).filter(|holder| holder.is_connected)?;
    let account = match is_owner(holder.uid) {
        true => Some(Caller::Owner { uid: holder.uid }),
        false => admitted(holder.uid, users.clone()).await.map(|name| Caller::User { name }),
    };
    // Jobs may call services, too. Which process of an account calls matters only for closed projects.
    // Every account can connect, so strangers must not cause the slow search for the process.
    let is_searched = match account {
        Some(_) => has_closed_service(node).unwrap_or(true),
        None => node.jobs().has_job_under(holder.uid).await,
    };
    if !is_searched {
        return account;
    }
    let _turn = SEARCHES.acquire().await;
    local_caller(Some(holder), users, node.clone()).await.filter(|caller| matches!(caller, Caller::Job(_))).or(account)
}

fn has_closed_service(node: &NodeHandle) -> Result<bool, NodeError> {
    let policy = node.policy()?;
    let is_closed = |text: &str| from_text::<Service>(text).is_some_and(|it| policy.closed.contains(&it.project));
    Ok(!policy.closed.is_empty() && node.documents(SERVICES)?.iter().any(|(_, text)| is_closed(text)))
}

async fn admitted(uid: u32, users: Arc<Users>) -> Option<String> {
    if users.is_empty() { None } else { spawn::blocking(move || users.admit(uid)).await.ok()? }
}
