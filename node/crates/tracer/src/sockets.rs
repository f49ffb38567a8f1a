//! Finds out whom a job talks to, other than its own processes.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;

use proto::reuse::trace::TraceEvent;
use rustix::net::SocketType;
use rustix::net::sockopt::socket_type;
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};

use crate::recorder::Recorder;
use crate::sys::{self, Tid};

const REMEMBERED_MAX: usize = 4_096;
const REPORTED_MAX: usize = 16;
/// Name lookups, and the sockets with which glibc sorts their results.
const OF_RESOLVER: [u16; 3] = [0, 53, 65_535];
/// The starts of the names of sockets that lead to the screen and to NVIDIA's driver.
const OF_DRIVERS: [&[u8]; 3] = [b"/tmp/.X11-unix/", b"cuda-uvmfd-", b"nvidia"];

pub(crate) enum Address {
    Internet(SocketAddr),
    File(Vec<u8>),
    /// A local socket without a file.
    Abstract(Vec<u8>),
    /// None, or the kernel.
    Harmless,
    Other,
}

#[derive(Default)]
pub(crate) struct Connections {
    /// How often the job has connected to each address.
    made: BTreeMap<SocketAddr, u64>,
    /// The ports on which the job listens, and how many connections it has taken there.
    own_ports: BTreeMap<u16, u64>,
    own_names: BTreeSet<Vec<u8>>,
    /// The first other way to the outside.
    other: Option<String>,
}

/// Reads the `struct sockaddr` of a call.
pub(crate) fn address(tid: Tid, pointer: u64, len: u64) -> io::Result<Address> {
    let mut bytes = [0; size_of::<libc::sockaddr_un>()];
    let len = (len as u32 as usize).min(bytes.len());
    if pointer == 0 || len <= 2 {
        return Ok(Address::Harmless);
    }
    sys::read_memory(tid, pointer, &mut bytes[..len])?;
    let internet = |ip: IpAddr| Address::Internet((ip.to_canonical(), u16::from_be_bytes([bytes[2], bytes[3]])).into());
    Ok(match i32::from(u16::from_ne_bytes([bytes[0], bytes[1]])) {
        libc::AF_INET => internet(bytes[4..].as_chunks::<4>().0[0].into()),
        libc::AF_INET6 => internet(bytes[8..].as_chunks::<16>().0[0].into()),
        libc::AF_UNIX if bytes[2] != 0 => Address::File(bytes[2..].iter().copied().take_while(|&it| it != 0).collect()),
        libc::AF_UNIX => Address::Abstract(bytes[3..len].to_vec()),
        libc::AF_UNSPEC | libc::AF_NETLINK => Address::Harmless,
        _ => Address::Other,
    })
}

/// A copy of a descriptor of a thread.
fn socket_of(tid: Tid, descriptor: i32) -> Option<OwnedFd> {
    let pid = job_files::processes::status_field(tid.try_into().ok()?, "Tgid:", 0)?.parse().ok()?;
    let process = pidfd_open(Pid::from_raw(pid)?, PidfdFlags::empty()).ok()?;
    pidfd_getfd(process, descriptor, PidfdGetfdFlags::empty()).ok()
}

/// `None` if the socket has no port, or cannot be read.
fn port_of(tid: Tid, descriptor: i32) -> Option<u16> {
    Some(std::net::TcpListener::from(socket_of(tid, descriptor)?).local_addr().ok()?.port())
}

impl Connections {
    pub(crate) fn on_connect(&mut self, tid: Tid, descriptor: i32, to: SocketAddr) {
        if OF_RESOLVER.contains(&to.port()) {
            return;
        }
        // The ports on which the job and its node listen are those of TCP.
        let is_datagram = socket_of(tid, descriptor).is_some_and(|it| socket_type(it) != Ok(SocketType::STREAM));
        if is_datagram || self.made.len() >= REMEMBERED_MAX {
            self.on_other(format!("{}, port {}", to.ip(), to.port()));
        } else {
            *self.made.entry(to).or_default() += 1;
        }
    }

    pub(crate) fn on_other(&mut self, whom: String) {
        self.other.get_or_insert(whom);
    }

    /// `name` is the path of a local socket, or its abstract name.
    pub(crate) fn on_bind(&mut self, name: &[u8]) {
        if self.own_names.len() < REMEMBERED_MAX {
            self.own_names.insert(name.to_vec());
        }
    }

    /// Returns whether the socket leads to the outside.
    pub(crate) fn on_connect_locally(&mut self, name: &[u8]) -> bool {
        let is_foreign = !self.own_names.contains(name) && !OF_DRIVERS.iter().any(|start| name.starts_with(start));
        if is_foreign {
            self.on_other(format!("the socket {}", String::from_utf8_lossy(name).trim_end_matches('\0')));
        }
        is_foreign
    }

    /// If the port cannot be read, connections to it are reported like any other.
    pub(crate) fn on_listen(&mut self, tid: Tid, descriptor: i32) {
        if let Some(port) = port_of(tid, descriptor) {
            self.own_ports.entry(port).or_default();
        }
    }

    /// `descriptor` is that of the new connection.
    pub(crate) fn on_accepted(&mut self, tid: Tid, descriptor: i32) {
        if let Some(port) = port_of(tid, descriptor) {
            *self.own_ports.entry(port).or_default() += 1;
        }
    }

    /// Whether the job listens on any port.
    pub(crate) fn is_server(&self) -> bool {
        !self.own_ports.is_empty()
    }

    pub(crate) fn finish(&self, recorder: &mut Recorder) {
        // Only an address of this machine can be bound.
        let is_own = |to: &SocketAddr| {
            self.own_ports.contains_key(&to.port()) && std::net::UdpSocket::bind((to.ip(), 0)).is_ok()
        };
        for to in self.made.keys().filter(|to| !is_own(to)).take(REPORTED_MAX) {
            recorder.write(&TraceEvent::Connected(to.ip().to_string(), to.port()));
        }
        let own_clients =
            |port| self.made.iter().filter(|(to, _)| to.port() == port).map(|(_, count)| count).sum::<u64>();
        let visited = self.own_ports.iter().find(|&(&port, &accepted)| accepted > own_clients(port));
        if let Some(whom) = self.other.clone().or(visited.map(|(port, _)| format!("a client at its port {port}"))) {
            recorder.write(&TraceEvent::UsedNetwork(whom));
        }
    }
}
