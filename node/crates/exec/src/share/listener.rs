//! The socket of a rank. Its daemon brings the connections of other ranks there, and sessions get the namespaces with
//! the mount. The socket has no file, which the job could remove. Any process can reach it, so callers need the key.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::AsFd as _;
use std::time::Duration;

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
    recvmsg, sendmsg,
};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::KEY_VARIABLE;
use super::program::Flag;
use crate::session::{SessionFrame, SessionOrder, SessionTarget};

const ORDER_TIMEOUT: Duration = Duration::from_secs(10);

#[must_use]
pub fn socket_path(key: &str) -> String {
    format!("\0fnode-share-{}", blake3::hash(key.as_bytes()))
}

/// Passes the connections on to the links with these `ranks`. Sessions wait for `is_ready`.
pub(super) fn listen(ranks: BTreeMap<usize, mpsc::Sender<UnixStream>>, is_ready: Flag) -> io::Result<()> {
    let path = socket_path(&std::env::var(KEY_VARIABLE).map_err(io::Error::other)?);
    let listener = UnixListener::bind(&path)?;
    tokio::spawn(async move {
        loop {
            match listener.accept().await {
                Ok((stream, _)) => drop(tokio::spawn(admit(stream, path.clone(), ranks.clone(), is_ready.clone()))),
                Err(_) => tokio::time::sleep(Duration::from_secs(1)).await,
            }
        }
    });
    Ok(())
}

async fn admit(
    mut stream: UnixStream,
    path: String,
    ranks: BTreeMap<usize, mpsc::Sender<UnixStream>>,
    is_ready: Flag,
) -> io::Result<()> {
    let from = match timeout(ORDER_TIMEOUT, SessionFrame::read_order(&mut stream)).await??.target {
        SessionTarget::Directory { from, key } if socket_path(&key) == path => from,
        _ => return Err(io::ErrorKind::PermissionDenied.into()),
    };
    let Some(from) = from else {
        is_ready.wait().await;
        // Only rank 0 has no link to rank 0, and no mount.
        return if ranks.contains_key(&0) { send_namespaces(&stream) } else { Ok(()) };
    };
    let link = ranks.get(&from.node_rank()).ok_or(io::ErrorKind::InvalidInput)?;
    let Ok(place) = link.reserve().await else { return SessionFrame::Refused(String::new()).write(&mut stream).await };
    SessionFrame::Ready.write(&mut stream).await.map(|()| place.send(stream))
}

/// Landlock keeps a session from opening them itself.
fn send_namespaces(stream: &UnixStream) -> io::Result<()> {
    let (user, mounts) = (File::open("/proc/self/ns/user")?, File::open("/proc/self/ns/mnt")?);
    let (both, mut space) =
        ([user.as_fd(), mounts.as_fd()], [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(2))]);
    let mut control = SendAncillaryBuffer::new(&mut space);
    // Root has mounted without a user namespace.
    control.push(SendAncillaryMessage::ScmRights(&both[usize::from(rustix::process::geteuid().is_root())..]));
    sendmsg(stream, &[IoSlice::new(&[0])], &mut control, SendFlags::NOSIGNAL)?;
    Ok(())
}

/// Moves the agent of a session to the mount of its job, if there is one. The process must have only one thread.
pub(super) async fn join_mount() -> io::Result<()> {
    let Ok(key) = std::env::var(KEY_VARIABLE) else { return Ok(()) };
    let (mut stream, directory) = (UnixStream::connect(socket_path(&key)).await?, std::env::current_dir()?);
    SessionFrame::Open(SessionOrder::to_directory(None, key)).write(&mut stream).await?;
    let (stream, mut space) = (stream.into_std()?, [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(2))]);
    stream.set_nonblocking(false)?;
    let mut control = RecvAncillaryBuffer::new(&mut space);
    recvmsg(&stream, &mut [IoSliceMut::new(&mut [0])], &mut control, RecvFlags::CMSG_CLOEXEC)?;
    if let Some(RecvAncillaryMessage::ScmRights(mut namespaces)) = control.drain().next() {
        namespaces.try_for_each(|namespace| rustix::thread::move_into_link_name_space(namespace.as_fd(), None))?;
    }
    std::env::set_current_dir(directory)
}
