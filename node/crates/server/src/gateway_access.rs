//! What the gateway of services needs from the server: its address, and who the users of the node are.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use daemon::NodeHandle;
use futures::FutureExt as _;
use serving::gateway::{GATEWAY_PORT, GatewayConfig};
use tokio::sync::Semaphore;

use crate::accounts::Users;
use crate::guard::Caller;
use crate::listener::{is_owner, local_caller};
use crate::tcp_holder::holder;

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
pub(crate) fn config(addr: Option<SocketAddr>, users: Arc<Users>, node: NodeHandle) -> GatewayConfig {
    GatewayConfig {
        addr: addr.unwrap_or_else(|| SocketAddr::new(Ipv4Addr::LOCALHOST.into(), 0)),
        is_user: Arc::new(move |from, to| is_user(from, to, users.clone(), node.clone()).boxed()),
    }
}

async fn is_user(from: SocketAddr, to: SocketAddr, users: Arc<Users>, node: NodeHandle) -> bool {
    let Some(holder) = holder(from, Some(to)).filter(|holder| holder.is_connected) else { return false };
    // Jobs may call services, too. So it does not matter which process of the owner or of a user calls.
    if is_owner(holder.uid) || is_admitted(holder.uid, users.clone()).await {
        return true;
    }
    // Every account can connect, so strangers must not cause the slow search for the process.
    if !node.jobs().has_job_under(holder.uid).await {
        return false;
    }
    let _turn = SEARCHES.acquire().await;
    matches!(local_caller(Some(holder), users, node).await, Some(Caller::Job(_)))
}

async fn is_admitted(uid: u32, users: Arc<Users>) -> bool {
    !users.is_empty() && tokio::task::spawn_blocking(move || users.admit(uid).is_some()).await.unwrap_or(false)
}
