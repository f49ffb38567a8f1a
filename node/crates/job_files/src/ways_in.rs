//! Asks the kernel whether any process can still reach a directory.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::{DirEntryExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use procfs_core::process::StatFlags;

use crate::processes;

/// Whether each process of the last search was a thread of the kernel. The key is its id, and the inode of its directory
/// in `/proc`, which a later process with that id does not have.
static IS_OF_KERNEL: Mutex<BTreeMap<(u32, u64), bool>> = Mutex::new(BTreeMap::new());

/// What leads into directories from outside: the working directories of other processes, and mounts.
pub struct WaysIn {
    /// Links in `/proc` with their targets.
    working: Vec<(PathBuf, PathBuf)>,
    /// The paths of mounted directories in their file systems.
    mounted: BTreeSet<PathBuf>,
}

impl WaysIn {
    /// Reads those that lead through a directory called `name`. This takes a few system calls for each visible program.
    #[must_use]
    pub fn below(name: &str) -> Self {
        let mut ways = Self { working: Vec::new(), mounted: BTreeSet::new() };
        let mut namespaces = BTreeSet::new();
        let own = std::process::id();
        for id in programs() {
            let process = PathBuf::from(format!("/proc/{id}"));
            let link = process.join("cwd");
            // Following every link could wait for a server that is down.
            if let Ok(target) = fs::read_link(&link)
                && id != own
                && target.iter().any(|part| part == name)
            {
                ways.working.push((link, target));
            }
            if namespace_of(&process).is_some_and(|namespace| namespaces.insert(namespace)) {
                // The process may have ended.
                let table = processes::read(id, "mountinfo").unwrap_or_default();
                let table = String::from_utf8_lossy(&table);
                let roots = table.lines().filter_map(|line| line.split(' ').nth(3)).map(PathBuf::from);
                ways.mounted.extend(roots.filter(|root| root.iter().any(|part| part == name)));
            }
        }
        ways
    }

    /// Whether one of them leads into `dir`, whose parent must have a unique name.
    #[must_use]
    pub fn lead_into(&self, dir: &Path) -> bool {
        let end = PathBuf::from_iter(dir.iter().skip(dir.iter().count().saturating_sub(2)));
        self.mounted.iter().any(|root| root.ancestors().any(|top| top.ends_with(&end))) || self.has_process_in(dir)
    }

    /// A process may see `dir` below another path.
    fn has_process_in(&self, dir: &Path) -> bool {
        let identity = |meta: io::Result<fs::Metadata>| meta.ok().map(|meta| (meta.dev(), meta.ino()));
        self.working.iter().any(|(link, target)| {
            let tops = target.ancestors().filter(|top| top.file_name() == dir.file_name());
            let mut own = tops.filter_map(|top| identity(dir.join(target.strip_prefix(top).ok()?).symlink_metadata()));
            own.any(|own| identity(link.metadata()) == Some(own))
        })
    }
}

/// Equal for the processes of one mount namespace. Everybody may read the table of mounts of any process, also that of a
/// container of root, and its first line has the unique id of a mount. The link is only faster.
fn namespace_of(process: &Path) -> Option<Vec<u8>> {
    if let Ok(name) = fs::read_link(process.join("ns/mnt")) {
        return Some(name.into_os_string().into_encoded_bytes());
    }
    let mut start = vec![0; 16];
    File::open(process.join("mountinfo")).and_then(|mut table| table.read_exact(&mut start)).ok().map(|()| start)
}

/// The ids of the visible processes that run a program. Most others on a large machine are threads of the kernel.
fn programs() -> Vec<u32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let all = Vec::from_iter(entries.filter_map(|it| Some((it.file_name().to_str()?.parse().ok()?, it.ino()))));
    let mut known = IS_OF_KERNEL.lock().unwrap_or_else(PoisonError::into_inner);
    let ask = |id| processes::stat(id).is_ok_and(|stat| stat.flags & StatFlags::PF_KTHREAD.bits() != 0);
    let now = all.into_iter().map(|key: (u32, u64)| (key, known.get(&key).copied().unwrap_or_else(|| ask(key.0))));
    *known = now.collect();
    known.iter().filter(|(_, is_of_kernel)| !**is_of_kernel).map(|((id, _), _)| *id).collect()
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn a_process_leads_into_its_working_directory_also_if_an_earlier_search_has_seen_it() {
        let top = tempfile::tempdir().unwrap();
        let [used, other] = ["a", "b"].map(|parent| top.path().join(parent).join("work"));
        [&used, &other].into_iter().for_each(|dir| fs::create_dir_all(dir.join("below")).unwrap());
        let mut child = Command::new("cat").current_dir(used.join("below")).stdin(Stdio::piped()).spawn().unwrap();
        for _ in 0..2 {
            let ways = WaysIn::below("work");
            assert!(ways.lead_into(&used) && !ways.lead_into(&other));
        }
        child.wait().unwrap();
        assert!(!WaysIn::below("work").lead_into(&used));
    }
}
