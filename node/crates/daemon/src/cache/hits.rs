//! Counts how much computing time the cache saved on this machine, by project and user.
//!
//! Programs can read results from disk without the daemon. They count these hits themselves and append them to
//! `hits.log` in the cache directory from time to time and when they end. This is in the Python package, in
//! `node/sdk/foundations/_cache/storage/hit_counter.py`. The counts are only statistics, so it does not matter if a
//! killed program loses some.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

pub use crate::peer_messages::payloads::HitRow;

/// Maximum number of pairs of project and user. Programs can name any project, so more pairs are not counted.
const PAIRS_MAX: usize = 1_000;
/// Maximum number of bytes that are read from `hits.log` at a time. Honest programs write much less.
const PROGRAM_LOG_MAX: u64 = 16 << 20;

/// The counts of this node and the files in which they are stored.
#[derive(Debug)]
pub(crate) struct Hits {
    counted: Mutex<Counted>,
    counts_file: PathBuf,
    program_log: PathBuf,
}

#[derive(Debug, Default)]
struct Counted {
    by_pair: BTreeMap<(String, String), [u64; 2]>,
    is_new: bool,
}

impl Hits {
    /// Reads the counts of the cache in the directory `dir`.
    pub(crate) fn open(dir: &Path) -> Self {
        let counts_file = dir.join("hits.json");
        let mut counted = Counted::default();
        // If the file is damaged, counting starts again.
        let rows = fs::read(&counts_file).ok().and_then(|bytes| serde_json::from_slice::<Vec<HitRow>>(&bytes).ok());
        for row in rows.unwrap_or_default() {
            counted.add(row);
        }
        counted.is_new = false;
        Self { counted: Mutex::new(counted), counts_file, program_log: dir.join("hits.log") }
    }

    /// Counts a result that a program got from the daemon. Its computation had taken `saved_ms` milliseconds.
    pub(crate) fn note(&self, project: &str, user: &str, saved_ms: u64) {
        let (project, user) = (project.to_owned(), user.to_owned());
        self.counted().add(HitRow { project, user, hits: 1, saved_ms });
    }

    pub(crate) fn has_new(&self) -> bool {
        self.counted().is_new
    }

    /// All counts, including those that programs have appended to `hits.log`. Blocks.
    pub(crate) fn rows(&self) -> Vec<HitRow> {
        let rows = self.take_program_log().unwrap_or_else(|error| {
            tracing::debug!(%error, "cannot read the hits that programs have counted");
            Vec::new()
        });
        let mut counted = self.counted();
        for row in rows {
            counted.add(row);
        }
        let row = |((project, user), [hits, saved_ms]): (&(String, String), &[u64; 2])| HitRow {
            project: project.clone(),
            user: user.clone(),
            hits: *hits,
            saved_ms: *saved_ms,
        };
        counted.by_pair.iter().map(row).collect()
    }

    /// Writes the counts to disk. A killed daemon loses the latest ones. Blocks.
    pub(crate) fn save(&self) {
        let rows = self.rows();
        if std::mem::take(&mut self.counted().is_new) {
            let text = serde_json::to_vec(&rows).unwrap_or_default();
            if let Err(error) = fs::write(&self.counts_file, text) {
                tracing::debug!(%error, "cannot write the hits of the cache");
            }
        }
    }

    /// Reads and removes the lines that programs have appended. Invalid lines are ignored.
    fn take_program_log(&self) -> io::Result<Vec<HitRow>> {
        let aside = self.program_log.with_extension("taken");
        match fs::rename(&self.program_log, &aside) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            renamed => renamed?,
        }
        let mut text = Vec::new();
        fs::File::open(&aside)?.take(PROGRAM_LOG_MAX).read_to_end(&mut text)?;
        fs::remove_file(&aside)?;
        let row = |line: &[u8]| {
            let (project, user, hits, saved_ms) = serde_json::from_slice(line).ok()?;
            Some(HitRow { project, user, hits, saved_ms })
        };
        Ok(text.split(|&byte| byte == b'\n').filter_map(row).collect())
    }

    fn counted(&self) -> MutexGuard<'_, Counted> {
        self.counted.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Counted {
    fn add(&mut self, HitRow { project, user, hits, saved_ms }: HitRow) {
        let pair = (project, user);
        if self.by_pair.len() < PAIRS_MAX || self.by_pair.contains_key(&pair) {
            let counted = self.by_pair.entry(pair).or_default();
            *counted = [counted[0].saturating_add(hits), counted[1].saturating_add(saved_ms)];
            self.is_new = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(user: &str, hits: u64, saved_ms: u64) -> HitRow {
        HitRow { project: "vision".to_owned(), user: user.to_owned(), hits, saved_ms }
    }

    #[test]
    fn hits_of_programs_are_counted_once_and_stored() {
        let dir = tempfile::tempdir().unwrap();
        let hits = Hits::open(dir.path());
        hits.note("vision", "ada", 500);
        let lines = "[\"vision\",\"ada\",2,30]\n[\"vision\",\"bob\",1,7]\nnonsense\n[\"vision\",\"bob\",-1,7]\n[\"vis";
        fs::write(dir.path().join("hits.log"), lines).unwrap();
        let all = [row("ada", 3, 530), row("bob", 1, 7)];
        assert_eq!(hits.rows(), all);
        assert_eq!(hits.rows(), all, "the lines must be counted only once");
        assert!(hits.has_new());
        hits.save();
        assert!(!hits.has_new());
        assert_eq!(Hits::open(dir.path()).rows(), all);
        fs::write(dir.path().join("hits.json"), "{").unwrap();
        assert_eq!(Hits::open(dir.path()).rows(), []);
    }
}
