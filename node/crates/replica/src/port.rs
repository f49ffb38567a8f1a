//! Finds out whose program listens on the port of a server. The port is free while a model loads, so any program may
//! get it. Holding it meanwhile would keep out servers that bind without `SO_REUSEADDR`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{BufRead as _, BufReader};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use job_files::{processes, sockets};

use crate::lock;

/// Time for which a result is used again. Some servers need a connection for each request.
const TRUST_TIME: Duration = Duration::from_millis(100);
const LISTENING: &str = "0A";
/// The addresses that get connections to 127.0.0.1, as the kernel prints them, in the order of its preference.
const ADDRESSES: [(&str, [&str; 2]); 2] = [
    ("/proc/net/tcp", ["0100007F", "00000000"]),
    ("/proc/net/tcp6", ["0000000000000000FFFF00000100007F", "00000000000000000000000000000000"]),
];

/// Programs that let a daemon start a container, whose processes are then outside of the job.
const CONTAINER_CLIENTS: [&str; 5] = ["docker", "docker-compose", "podman", "podman-remote", "nerdctl"];

/// The two names by which [`sockets::of_process`] may list a socket.
type ListenerNames = [String; 2];

pub(crate) struct ServerPort {
    pub(crate) number: u16,
    pub(crate) is_container: bool,
    is_forwarded: AtomicBool,
    confirmed: Mutex<Option<(Instant, Vec<ListenerNames>)>>,
}

impl ServerPort {
    /// The port of a container, or else a free one.
    pub(crate) fn new(of_container: Option<u16>) -> std::io::Result<Self> {
        let number = match of_container {
            Some(number) => number,
            None => std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?.port(),
        };
        let is_container = of_container.is_some();
        Ok(Self { number, is_container, is_forwarded: is_container.into(), confirmed: Mutex::default() })
    }

    /// Whether a container engine may hold it. An engine accepts connections even if the server does not.
    pub(crate) fn is_forwarded(&self) -> bool {
        self.is_forwarded.load(Ordering::Relaxed)
    }

    /// Whether a program outside of this job listens on it.
    pub(crate) fn is_foreign(&self) -> bool {
        let mut confirmed = lock(&self.confirmed);
        if confirmed.as_ref().is_some_and(|(at, _)| at.elapsed() < TRUST_TIME) {
            return false;
        }
        let found = listeners(self.number);
        if found.is_empty() {
            return false;
        }
        if confirmed.as_ref().is_none_or(|(_, known)| *known != found) {
            let own = if self.is_container { container_sockets() } else { job_sockets() };
            let is_own = |names: &ListenerNames| names.iter().any(|name| own.contains(name));
            if !own.contains(sockets::PUBLISHED) && !found.iter().all(is_own) {
                if self.is_container || !is_for_container(self.number) {
                    return true;
                }
                self.is_forwarded.store(true, Ordering::Relaxed);
            }
        }
        *confirmed = Some((Instant::now(), found));
        false
    }
}

fn listeners(port: u16) -> Vec<ListenerNames> {
    let mut found = Vec::new();
    for (table, addresses) in ADDRESSES {
        let Ok(file) = fs::File::open(table) else { continue };
        let wanted = addresses.map(|address| format!("{address}:{port:04X}"));
        for line in BufReader::new(file).lines().map_while(Result::ok).skip(1) {
            let fields: Vec<&str> = line.split_whitespace().collect();
            // The listeners come before all connections.
            let [_, local, _, LISTENING, _, _, _, user, _, inode, ..] = fields[..] else { break };
            if wanted.iter().any(|address| address == local) {
                found.push([format!("socket:[{inode}]"), sockets::any_of_user(user)]);
            }
        }
        if !found.is_empty() {
            break;
        }
    }
    found
}

/// This process is confined, so only the supervisor of the container can look into its processes.
fn container_sockets() -> BTreeSet<String> {
    let text = fs::read_to_string(std::env::temp_dir().join(sockets::CONTAINER_FILE)).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

/// Whether the command seems to have given the port to a container. The sockets of root are hidden, so the signs are
/// a client such as `docker run` in the job, or Docker's forwarder for this port, which stays after `docker run -d`.
fn is_for_container(port: u16) -> bool {
    let name = |pid| processes::stat(pid).map(|stat| stat.comm).unwrap_or_default();
    let option = format!("\0-host-port\0{port}\0");
    let forwards = |pid| fs::read_to_string(format!("/proc/{pid}/cmdline")).is_ok_and(|line| line.contains(&option));
    job_processes().into_iter().any(|pid| CONTAINER_CLIENTS.contains(&name(pid).as_str()))
        || all_processes().any(|pid| name(pid) == "docker-proxy" && forwards(pid))
}

fn all_processes() -> impl Iterator<Item = u32> {
    processes::ids().into_iter().flatten()
}

fn job_sockets() -> BTreeSet<String> {
    job_processes().into_iter().flat_map(sockets::of_process).collect()
}

fn job_processes() -> Vec<u32> {
    let with_parent = |pid| Some((pid, processes::stat(pid).ok()?.ppid.try_into().ok()?));
    let parents: BTreeMap<u32, u32> = all_processes().filter_map(with_parent).collect();
    // The runner marks the processes of a job with this limit. A server in the background keeps it.
    let tag = processes::lock_limit;
    let me = std::process::id();
    // A node inside a job gives no marks, so all its processes have the same.
    let own_tag = tag(me).filter(|&own| tag(std::os::unix::process::parent_id()) != Some(own));
    let is_own = |&pid: &u32| {
        let mut ancestors = std::iter::successors(Some(pid), |pid| parents.get(pid).copied()).take(parents.len());
        ancestors.any(|ancestor| ancestor == me) || (own_tag.is_some() && tag(pid) == own_tag)
    };
    parents.keys().copied().filter(is_own).collect()
}
