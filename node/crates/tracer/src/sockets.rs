//! Finds out whom a job talks to, other than its own processes.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};

use proto::reuse::trace::TraceEvent;
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};

use crate::recorder::Recorder;
use crate::sys::{self, Tid};

const REMEMBERED_MAX: usize = 4_096;
const REPORTED_MAX: usize = 16;
/// Name lookups, and the sockets with which glibc sorts their results.
const OF_RESOLVER: [u16; 3] = [0, 53, 65_535];

pub(crate) enum Address {
    Internet(SocketAddr),
    File(Vec<u8>),
    Other,
}

#[derive(Default)]
pub(crate) struct Connections {
    made: BTreeSet<SocketAddr>,
    own_ports: BTreeSet<u16>,
}

/// Reads the `struct sockaddr` of a call.
pub(crate) fn address(tid: Tid, pointer: u64, len: u64) -> io::Result<Address> {
    let mut bytes = [0; size_of::<libc::sockaddr_un>()];
    let len = (len as u32 as usize).min(bytes.len());
    sys::read_memory(tid, pointer, &mut bytes[..len])?;
    let internet = |ip: IpAddr| Address::Internet((ip.to_canonical(), u16::from_be_bytes([bytes[2], bytes[3]])).into());
    Ok(match i32::from(u16::from_ne_bytes([bytes[0], bytes[1]])) {
        libc::AF_INET => internet(bytes[4..].as_chunks::<4>().0[0].into()),
        libc::AF_INET6 => internet(bytes[8..].as_chunks::<16>().0[0].into()),
        libc::AF_UNIX if bytes[2] != 0 => Address::File(bytes[2..].iter().copied().take_while(|&it| it != 0).collect()),
        _ => Address::Other,
    })
}

impl Connections {
    pub(crate) fn on_connect(&mut self, to: SocketAddr) {
        if self.made.len() < REMEMBERED_MAX && !OF_RESOLVER.contains(&to.port()) {
            self.made.insert(to);
        }
    }

    /// If the port cannot be read, connections to it are reported like any other.
    pub(crate) fn on_listen(&mut self, tid: Tid, descriptor: i32) {
        let port = || {
            let pid = job_files::processes::status_field(tid.try_into().ok()?, "Tgid:", 0)?.parse().ok()?;
            let process = pidfd_open(Pid::from_raw(pid)?, PidfdFlags::empty()).ok()?;
            let socket = pidfd_getfd(process, descriptor, PidfdGetfdFlags::empty()).ok()?;
            Some(std::net::TcpListener::from(socket).local_addr().ok()?.port())
        };
        self.own_ports.extend(port());
    }

    pub(crate) fn finish(&self, recorder: &mut Recorder) {
        // Only an address of this machine can be bound.
        let is_own =
            |to: &SocketAddr| self.own_ports.contains(&to.port()) && std::net::UdpSocket::bind((to.ip(), 0)).is_ok();
        for to in self.made.iter().filter(|to| !is_own(to)).take(REPORTED_MAX) {
            recorder.write(&TraceEvent::Connected(to.ip().to_string(), to.port()));
        }
    }
}
