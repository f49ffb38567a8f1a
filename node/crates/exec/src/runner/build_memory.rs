//! Ends a build of packages shortly before memory runs out. A build has the highest `oom_score_adj`, but so has a job
//! without `--memory`. The kernel would kill the larger process, and a training is larger than each of many compilers.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use proto::ByteSize;
use rustix::event::Timespec;

use crate::inventory::cgroup::Cgroups;
use crate::inventory::machine::memory_total;
use crate::memory::{ResidentSizes, field};
use crate::process::ProcessTable;

pub(super) const CHECK_EVERY: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };
/// Memory counts as running out below this share of it, and never above [`RESERVE_MAX`] bytes.
const RESERVE_DIVISOR: u64 = 10;
const RESERVE_MAX: u64 = 1 << 30;

/// Watches the descendants of this process.
pub(super) struct BuildMemory {
    cgroups: Cgroups,
    reserve: u64,
}

impl BuildMemory {
    pub(super) fn new() -> Self {
        let root = Path::new("/");
        let cgroups = Cgroups::of_this_process(root);
        let total = memory_total(root).min(cgroups.memory_limit().unwrap_or(u64::MAX));
        Self { cgroups, reserve: RESERVE_MAX.min(total / RESERVE_DIVISOR) }
    }

    /// Fails if little memory is left, and the build uses more than that. So `pip` may use 100 MB on a machine that jobs
    /// have filled except for 500 MB, but compilers may not use 300 MB of them.
    pub(super) fn check(&self) -> io::Result<()> {
        let left = self.left();
        if left >= self.reserve {
            return Ok(());
        }
        let rows = ProcessTable::read()?.below(&BTreeSet::from([std::process::id()]));
        let used: u64 = rows.iter().map(|row| ResidentSizes::of(row.id.pid).anonymous).sum();
        if used <= left {
            return Ok(());
        }
        let what = format!("the build was ended, because it used {} and the node ran out of memory", ByteSize(used));
        let remedy = "compile with fewer processes (--build-env MAX_JOBS=1), or choose a larger node";
        Err(io::Error::new(io::ErrorKind::OutOfMemory, format!("{what}; {remedy}")))
    }

    /// The bytes that processes can still get before the kernel kills one.
    fn left(&self) -> u64 {
        let text = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
        let swap = field(&text, "SwapFree:").unwrap_or(0);
        let of_machine = field(&text, "MemAvailable:").map_or(u64::MAX, |available| available + swap);
        of_machine.min(self.cgroups.memory_left().unwrap_or(u64::MAX))
    }
}
