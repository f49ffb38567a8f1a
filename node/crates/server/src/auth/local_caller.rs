//! Finds out who has opened a connection on this machine: the owner, another user or a job. The listeners and the
//! gateway of services use it.

use std::sync::Arc;

use daemon::NodeHandle;
use daemon::jobs::running::processes::{ProcessOrigin, SocketPeer};
use daemon::spawn;

use crate::auth::guard::Caller;
use local::accounts::Users;
use local::tcp_holder::Holder;

pub(crate) fn is_owner(uid: u32) -> bool {
    uid == 0 || uid == rustix::process::getuid().as_raw()
}

/// Determines the caller of a connection from what the kernel reports.
pub(crate) async fn caller(peer: SocketPeer, users: Arc<Users>, node: NodeHandle) -> Caller {
    if peer.cannot_be_examined() {
        return Caller::Unexamined;
    }
    match node.jobs().origin(&peer).await {
        ProcessOrigin::Job(job) => return Caller::Job(job),
        _ if peer.cannot_be_examined() => return Caller::Unexamined,
        ProcessOrigin::UnknownJob => return Caller::UnknownJob,
        ProcessOrigin::External if is_owner(peer.uid) => return Caller::Owner { uid: peer.uid },
        ProcessOrigin::External => {}
    }
    let admitted = spawn::blocking(move || users.admit(peer.uid)).await;
    admitted.ok().flatten().map_or(Caller::Stranger, |name| Caller::User { name })
}

/// Like [`caller`], for a connection on loopback. `None` if the kernel does not report enough.
pub(crate) async fn local_caller(holder: Option<Holder>, users: Arc<Users>, node: NodeHandle) -> Option<Caller> {
    let holder = holder?;
    let process = spawn::blocking(move || holder.process()).await.ok()?;
    // A hidden process with the account of the node could be a job, which must not get the rights of the owner.
    if process.is_none() && holder.uid == rustix::process::getuid().as_raw() {
        return None;
    }
    // A webhook can point at this port. Its requests must not get the rights of the node.
    if process.as_ref().is_some_and(|&(pid, _)| i64::from(pid) == i64::from(std::process::id())) {
        return None;
    }
    Some(caller(SocketPeer::of_process(holder.uid, process.map(|(pid, _)| pid)), users, node).await)
}
