//! Tags identify the processes of a job, even if they change their parent, process group, session or environment. The
//! tag is a unique limit on the number of file locks. Processes inherit this limit, and Linux has ignored it since
//! version 2.4.25. A system call filter prevents changes of the limit (`confine.rs`).

use std::path::Path;
use std::time::Duration;

use rustix::process::{Resource, Signal, getrlimit};

use super::sys;
use crate::process::{ProcessTable, signal};

/// The lowest bits of a tag are the number of the job. The bits above identify the node, because a machine can run
/// several nodes.
const JOB_BITS: u32 = 30;
const HOME_BITS: u32 = 32;
/// The highest numbers are those of servers for warm starts.
const SERVER_TAGS: u64 = 1 << 16;
const JOB_TAGS: u64 = (1 << JOB_BITS) - SERVER_TAGS;
/// Maximum number of rounds of SIGKILL for processes of an earlier runner. Each round catches processes that were
/// started during the previous one.
const ROUNDS: u32 = 50;
const ROUND_PAUSE: Duration = Duration::from_millis(20);

/// The tag of programs that install packages. It belongs to no job, so the API of the node refuses their requests.
/// `None` inside a job of another node.
pub(super) fn of_installation() -> Option<u64> {
    getrlimit(Resource::Locks).maximum.is_none().then_some(1 << JOB_BITS)
}

/// Sends SIGKILL to all processes that have `tag` at this moment.
pub(super) fn kill_tagged(tag: u64) {
    for row in ProcessTable::read().unwrap_or_default().all() {
        if sys::lock_limit(row.id.pid) == Some(tag) {
            signal(row.id, Signal::KILL);
        }
    }
}

/// Creates the tags of one runner.
#[derive(Clone, Debug)]
pub(super) struct Tags {
    /// The lowest tag of this node.
    first: u64,
    given: u64,
    given_to_servers: u64,
    /// Whether this node runs inside a job of another node. It then assigns no tags, because the outer runner finds all
    /// processes of its job by their tag.
    is_nested: bool,
}

impl Tags {
    /// Creates tags for the runner of `directory`.
    pub(super) fn new(directory: &Path) -> Self {
        let hash = blake3::hash(directory.as_os_str().as_encoded_bytes());
        let home =
            hash.as_bytes().iter().take(HOME_BITS as usize / 8).fold(0, |bits, &byte| bits << 8 | u64::from(byte));
        let first = 1 << (HOME_BITS + JOB_BITS) | home << JOB_BITS;
        Self { first, given: 0, given_to_servers: 0, is_nested: getrlimit(Resource::Locks).maximum.is_some() }
    }

    /// Returns the tag of the next job, or `None` inside a job of another node.
    pub(super) fn next(&mut self) -> Option<u64> {
        if self.is_nested {
            return None;
        }
        self.given = (self.given + 1) % JOB_TAGS;
        Some(self.first + self.given)
    }

    /// Returns the tag of the next server for warm starts, or `None` inside a job of another node.
    pub(super) fn next_for_server(&mut self) -> Option<u64> {
        self.given_to_servers = (self.given_to_servers + 1) % SERVER_TAGS;
        (!self.is_nested).then_some(self.first + JOB_TAGS + self.given_to_servers)
    }

    /// Whether `tag` belongs to a job of this node.
    pub(super) fn is_ours(&self, tag: u64) -> bool {
        !self.is_nested && tag >> JOB_BITS == self.first >> JOB_BITS
    }

    /// Returns the tag of the process `pid`, or `None` if no job of this node started it.
    pub(super) fn of(&self, pid: u32) -> Option<u64> {
        sys::lock_limit(pid).filter(|&tag| self.is_ours(tag))
    }

    /// Kills the processes that an earlier runner of this directory left behind. Returns whether none remain. Blocks
    /// for up to one second.
    pub(super) fn kill_leftovers(&self) -> bool {
        for _ in 0..ROUNDS {
            let Ok(table) = ProcessTable::read() else { return false };
            let left: Vec<_> =
                table.all().into_iter().filter(|row| !row.zombie && self.of(row.id.pid).is_some()).collect();
            if left.is_empty() {
                return true;
            }
            for row in left {
                signal(row.id, Signal::KILL);
            }
            std::thread::sleep(ROUND_PAUSE);
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_on_the_same_machine_recognize_only_their_own_jobs() {
        let mut ours = Tags { is_nested: false, ..Tags::new(Path::new("/a/run")) };
        let theirs = Tags { is_nested: false, ..Tags::new(Path::new("/b/run")) };
        let (first, second) = (ours.next().expect("given"), ours.next().expect("given"));
        assert_ne!(first, second);
        assert!(ours.is_ours(first) && ours.is_ours(second) && !theirs.is_ours(first));
        assert!(!ours.is_ours(libc::RLIM_INFINITY) && !ours.is_ours(0));
        assert_eq!(Tags { is_nested: true, ..ours }.next(), None);
    }
}
