//! Input in the terminals of the owners. The kernel sets the access time of a terminal when a program reads from it,
//! which is also how `w` finds idle users. It does so at once, but at most once in 8 seconds. No rights are needed.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use job_files::processes;

use super::{Owners, numbered};

/// Access times are whole seconds, and are seen a moment later. Input that is younger has happened just now.
const FRESH_S: i64 = 2;

pub(super) struct Terminals {
    pseudo: PathBuf,
    consoles: Vec<PathBuf>,
    /// The access time of each terminal at the last look.
    seen: BTreeMap<PathBuf, i64>,
}

impl Terminals {
    pub(super) fn open(root: &Path, owners: &Owners) -> Self {
        let mut terminals = Self { pseudo: root.join("dev/pts"), consoles: Vec::new(), seen: BTreeMap::new() };
        terminals.search(root, owners);
        terminals
    }

    /// Finds the text consoles at which an owner is logged in.
    pub(super) fn search(&mut self, root: &Path, owners: &Owners) {
        self.consoles = numbered(&root.join("dev"), "tty");
        self.consoles.retain(|path| path.metadata().is_ok_and(|meta| owners.uids.contains(&meta.uid())));
    }

    /// The time since the latest input, among the terminals that have changed since the last call.
    pub(super) fn last_input(&mut self, owners: &Owners) -> Option<Duration> {
        let (before, mut changed) = (std::mem::take(&mut self.seen), Vec::new());
        for path in numbered(&self.pseudo, "").into_iter().chain(self.consoles.iter().cloned()) {
            let Some(meta) = path.metadata().ok().filter(|meta| owners.uids.contains(&meta.uid())) else { continue };
            if before.get(&path) != Some(&meta.atime()) {
                changed.push((meta.rdev(), meta.atime()));
            }
            self.seen.insert(path, meta.atime());
        }
        if changed.is_empty() {
            return None;
        }
        // Jobs have terminals too, for example those of a workspace.
        let of_people = |pid: u32| {
            terminal_of(pid).filter(|device| changed.iter().any(|(it, _)| it == device) && !(owners.is_job)(pid))
        };
        let devices: Vec<u64> = processes::ids().ok()?.into_iter().filter_map(of_people).collect();
        let now_s = i64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).ok()?.as_secs()).ok()?;
        let ages =
            changed.iter().filter(|(device, _)| devices.contains(device)).map(|(_, at)| now_s.saturating_sub(*at));
        let age_s = ages.filter(|age_s| *age_s >= -FRESH_S).min()?;
        Some(Duration::from_secs(if age_s <= FRESH_S { 0 } else { age_s.unsigned_abs() }))
    }
}

/// The device number of the controlling terminal.
fn terminal_of(pid: u32) -> Option<u64> {
    processes::stat(pid).ok()?.tty_nr.try_into().ok()
}
