//! Orphaned processes: their parent exited inside a job, and they became children of the runner because it is a child
//! subreaper. This file finds the attempt that they belong to. `attempts.rs` decides what happens to them.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt as _;

use proto::AttemptId;

use rustix::process::Signal;

use super::log::note;
use super::tags::Tags;
use super::warm::WarmStarts;
use crate::process::{ProcessTable, marker_of, read_row, signal};

/// The properties that identify the processes of an attempt.
#[derive(Clone, Copy, Debug)]
pub(super) struct Marks {
    pub(super) attempt: AttemptId,
    /// The process group of its main process.
    pub(super) group: u32,
    pub(super) tag: Option<u64>,
}

/// Orphans by process number. The kernel does not reuse a number until the runner has waited for the process, so the
/// number is unique.
pub(super) struct Orphans {
    /// The attempt of each orphan. `None` if it is unknown. Such a process is ignored.
    owners: BTreeMap<u32, Option<AttemptId>>,
    /// The file `/proc/self/task/ID/children`. `None` if the kernel does not have it. Then all of `/proc` is read
    /// instead.
    children: Option<File>,
    text: Vec<u8>,
}

impl Orphans {
    /// Creates an empty list.
    pub(super) fn new() -> Self {
        let id = std::process::id();
        // The kernel gives orphans to the first living thread. This is the main thread, which also runs the event loop.
        let children = File::open(format!("/proc/self/task/{id}/children")).ok();
        Self { owners: BTreeMap::new(), children, text: Vec::new() }
    }

    /// The orphans of one attempt.
    pub(super) fn of(&self, attempt: AttemptId) -> impl Iterator<Item = u32> + '_ {
        self.owners.iter().filter(move |(_, owner)| **owner == Some(attempt)).map(|(&pid, _)| pid)
    }

    /// Registers `pid` as a child that the runner started for itself.
    pub(super) fn ignore(&mut self, pid: u32) {
        self.owners.insert(pid, None);
    }

    /// Registers `pid` as a child that the runner started inside `attempt`.
    pub(super) fn adopt(&mut self, pid: u32, attempt: AttemptId) {
        self.owners.insert(pid, Some(attempt));
    }

    /// Removes a child that the runner has waited for.
    pub(super) fn on_reaped(&mut self, pid: u32) {
        self.owners.remove(&pid);
    }

    /// Finds new orphans. `is_main` says whether the runner started a process itself. Kills orphans of attempts that
    /// have ended.
    pub(super) fn find(
        &mut self,
        is_main: impl Fn(u32) -> bool,
        live: impl Iterator<Item = Marks> + Clone,
        tags: &Tags,
        warm: &WarmStarts,
    ) {
        for pid in self.children() {
            if is_main(pid) || warm.has_process(pid) || self.owners.contains_key(&pid) {
                continue;
            }
            let Ok(row) = read_row(pid) else { continue };
            // The environment of a zombie is not readable, and the runner waits for it in this turn anyway.
            if row.zombie {
                continue;
            }
            let tag = tags.of(pid);
            // A new spare process becomes a child of the runner before its server reports it.
            if tag.is_some_and(|tag| warm.has_tag(tag)) {
                continue;
            }
            let owner = match tag {
                Some(_) => live.clone().find(|marks| marks.tag == tag),
                // There is no tag if the job ran as root and changed its limits, or if this node itself runs inside a
                // job of another node.
                None => live.clone().find(|marks| marks.group == row.group).or_else(|| {
                    let marker = marker_of(pid)?;
                    live.clone().find(|marks| marks.attempt.to_string() == marker)
                }),
            };
            if owner.is_none() && tag.is_some() {
                signal(row.id, Signal::KILL);
                continue;
            }
            if owner.is_none() {
                note(format_args!("ignoring the orphaned process {pid}: it does not belong to a known attempt"));
            }
            self.owners.insert(pid, owner.map(|marks| marks.attempt));
        }
    }

    fn children(&mut self) -> Vec<u32> {
        let Some(file) = &self.children else { return children_from_table() };
        let mut len = 0;
        loop {
            self.text.resize(len + 4096, 0);
            match file.read_at(&mut self.text[len..], len as u64) {
                Ok(0) | Err(_) => break,
                Ok(more) => len += more,
            }
        }
        let text = std::str::from_utf8(&self.text[..len]).unwrap_or_default();
        text.split_ascii_whitespace().filter_map(|pid| pid.parse().ok()).collect()
    }
}

fn children_from_table() -> Vec<u32> {
    let own = std::process::id();
    ProcessTable::read().map(|table| table.children_of(own)).unwrap_or_default()
}
