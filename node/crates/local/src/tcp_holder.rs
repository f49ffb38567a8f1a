//! Finds the process and the user of a TCP socket on this machine. A request to the kernel for a single socket
//! (`sock_diag(7)`) takes a few microseconds, however many sockets there are. The server and `fnode forward` use this for
//! the user of a connection, and for the program that uses a port.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use job_files::{processes, sockets};
use rustix::net::netlink::{SOCK_DIAG, SocketAddrNetlink};
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, recv, sendto, socket_with};

use crate::accounts::name_of;

/// `SOCK_DIAG_BY_FAMILY`: type of the request and of the response.
const BY_FAMILY: u16 = 20;
const REQUEST: u16 = 1;
const TCP: u8 = 6;
/// Length of the header of every message.
const HEADER: usize = 16;
/// Length of the request: the header and `struct inet_diag_req_v2`.
const QUESTION: usize = HEADER + 56;
/// Offsets of the user and the inode in the response, which is `struct inet_diag_msg` after the header.
const UID_AT: usize = HEADER + 64;
const INODE_AT: usize = HEADER + 68;

/// Offset of the state in the response, and its value for an open connection.
const STATE_AT: usize = HEADER + 1;
const ESTABLISHED: u8 = 1;

/// Owner of a socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Holder {
    pub uid: u32,
    inode: u32,
    /// The kernel reports root as the user of a closed socket, so `uid` proves nothing without this.
    pub is_connected: bool,
}

/// The owner of the socket that is bound to `local` and connected to `remote`. Without `remote`, it is the socket
/// that listens on `local`. `None` if there is no such socket, or if the kernel does not respond.
#[must_use]
pub fn holder(local: SocketAddr, remote: Option<SocketAddr>) -> Option<Holder> {
    let socket = socket_with(AddressFamily::NETLINK, SocketType::DGRAM, SocketFlags::CLOEXEC, Some(SOCK_DIAG)).ok()?;
    let remote = remote.unwrap_or_else(|| SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), 0));
    sendto(&socket, &question(local, remote), SendFlags::empty(), &SocketAddrNetlink::new(0, 0)).ok()?;
    let mut reply = [0; 1 << 10];
    // The kernel puts the response into the buffer before `sendto` returns.
    let (_, len) = recv(&socket, &mut reply, RecvFlags::DONTWAIT).ok()?;
    read(&reply[..len])
}

fn question(local: SocketAddr, remote: SocketAddr) -> Vec<u8> {
    let family = if local.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let address = |ip: IpAddr| match ip {
        IpAddr::V4(ip) => [&ip.octets()[..], &[0; 12]].concat(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    let mut bytes = Vec::with_capacity(QUESTION);
    bytes.extend((QUESTION as u32).to_ne_bytes());
    bytes.extend(BY_FAMILY.to_ne_bytes());
    bytes.extend(REQUEST.to_ne_bytes());
    // Number of the message and id of the sender. The kernel fills in the latter.
    bytes.extend([0; 8]);
    // Any state of the socket matches.
    bytes.extend([family.as_raw() as u8, TCP, 0, 0, 0xff, 0xff, 0xff, 0xff]);
    bytes.extend(local.port().to_be_bytes());
    bytes.extend(remote.port().to_be_bytes());
    bytes.extend(address(local.ip()));
    bytes.extend(address(remote.ip()));
    // Any interface and any cookie match.
    bytes.extend([0; 4]);
    bytes.extend([0xff; 8]);
    bytes
}

fn read(reply: &[u8]) -> Option<Holder> {
    let number = |at: usize| Some(u32::from_ne_bytes(*reply.get(at..)?.first_chunk()?));
    let kind = u16::from_ne_bytes(*reply.get(4..)?.first_chunk()?);
    (kind == BY_FAMILY).then_some(Holder {
        uid: number(UID_AT)?,
        inode: number(INODE_AT)?,
        is_connected: *reply.get(STATE_AT)? == ESTABLISHED,
    })
}

impl fmt::Display for Holder {
    /// For example `process 4711 (python3) of user ada`. Only root can see the processes of other users.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let user = name_of(self.uid);
        match self.process() {
            Some((pid, name)) => write!(f, "process {pid} ({name}) of user {user}"),
            None => write!(f, "a program of user {user}"),
        }
    }
}

impl Holder {
    /// Whether a process of this process's user or of root has the socket. A closed socket has no inode.
    #[must_use]
    pub fn is_own_or_root(&self) -> bool {
        self.inode != 0 && [0, rustix::process::geteuid().as_raw()].contains(&self.uid)
    }

    /// The id and the name of a process that has the socket. Blocks.
    #[must_use]
    pub fn process(&self) -> Option<(u32, String)> {
        let wanted = format!("socket:[{}]", self.inode);
        // Clients are usually among the newest processes.
        let pid = processes::ids().ok()?.into_iter().rfind(|&pid| sockets::of_process(pid).contains(&wanted))?;
        let name = processes::stat(pid).ok()?.comm;
        Some((pid, name.trim().chars().filter(|c| !c.is_control()).collect()))
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn the_owner_of_a_socket_is_found() {
        for address in ["127.0.0.1:0", "[::1]:0"] {
            let Ok(listener) = TcpListener::bind(address) else {
                eprintln!("skipped: this machine has no {address}");
                continue;
            };
            let address = listener.local_addr().unwrap();
            let own = rustix::process::getuid().as_raw();
            let listening = holder(address, None).unwrap();
            assert_eq!((listening.uid, listening.process().map(|(pid, _)| pid)), (own, Some(std::process::id())));
            let stream = TcpStream::connect(address).unwrap();
            let caller = holder(stream.local_addr().unwrap(), Some(address)).unwrap();
            assert_eq!((caller.uid, caller == listening), (own, false));
            drop(listener);
        }
        assert_eq!(holder("127.0.0.1:1".parse().unwrap(), None), None);
    }
}
