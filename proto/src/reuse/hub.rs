//! The cache in which the client of the Hugging Face Hub keeps its downloads. A commit stands for the content of its large
//! files, so a job that downloads it has the same result as one that finds it.

use std::collections::{BTreeMap, BTreeSet};

use super::dated::starts_of;
use super::trace::{Fingerprint, OutsideFact};

/// People edit only small files of a model. A tokenizer can have 30 MB.
const EDITED_BYTES_MAX: u64 = 64 << 20;

#[derive(Debug, Default)]
pub(super) struct HubFiles {
    /// The directories that contain the repositories.
    caches: BTreeSet<String>,
    /// The last state of the files that count.
    facts: BTreeMap<String, Fingerprint>,
    /// The times of the snapshots of each repository that the job has used.
    snapshot_times: BTreeMap<String, Vec<OutsideFact>>,
}

/// The cache, and the rest of a path below a folder such as `models--openai--whisper-tiny`.
fn split_at_repository(path: &str) -> Option<(&str, &str)> {
    let start = ["/models--", "/datasets--"].into_iter().find_map(|kind| path.find(kind))?;
    let rest = path[start + 1..].split_once('/').map_or("", |(_, rest)| rest);
    let folder = rest.split('/').next()?;
    ["", "blobs", "refs", "snapshots", "trees", ".no_exist"].contains(&folder).then_some((&path[..start], rest))
}

impl HubFiles {
    /// Call it for all paths of a job before the other functions.
    pub(super) fn find_cache(&mut self, path: &str) {
        self.caches.extend(split_at_repository(path).map(|(cache, _)| cache.to_owned()));
    }

    /// The rest of a path in a repository, or in the folder `blobs` to which the links of all repositories may lead.
    pub(super) fn rest_of<'a>(&self, path: &'a str) -> Option<&'a str> {
        let in_cache = self.caches.iter().find_map(|cache| path.strip_prefix(cache.as_str())?.strip_prefix('/'));
        let shared = in_cache.filter(|rest| rest.split('/').next() == Some("blobs"));
        shared.or_else(|| Some(split_at_repository(path)?.1))
    }

    /// Whether a fact about a path with this `rest` counts beside the commit. A file in `refs` has the commit of a branch.
    pub(super) fn counts(&mut self, fact: &OutsideFact, rest: &str, is_written: bool) -> bool {
        if fact.fingerprint != Fingerprint::Absent {
            // The path, and the folders above it, may have been absent before the download.
            for known in starts_of(&fact.path) {
                if self.facts.get(known) == Some(&Fingerprint::Absent) {
                    self.facts.remove(known);
                }
            }
        }
        match (rest.split('/').next().unwrap_or_default(), &fact.fingerprint) {
            (_, Fingerprint::Listing(_) | Fingerprint::Unknown) | ("refs", Fingerprint::File { .. }) => true,
            ("" | "refs" | "snapshots", Fingerprint::Absent) => !is_written,
            // The name of a blob is a hash. Other files there are the client's notes about it.
            ("blobs", Fingerprint::File { size, .. }) => *size <= EDITED_BYTES_MAX && !rest.contains('.'),
            ("" | "snapshots", _) => true,
            _ => false,
        }
    }

    pub(super) fn add(&mut self, OutsideFact { path, fingerprint }: OutsideFact) {
        let is_listed = matches!(self.facts.get(&path), Some(Fingerprint::Listing(_)));
        if !(is_listed && fingerprint == Fingerprint::Directory) {
            self.facts.insert(path, fingerprint);
        }
    }

    pub(super) fn add_time(&mut self, fact: OutsideFact) {
        if let Some((parent, _)) = fact.path.rsplit_once('/').filter(|(parent, _)| parent.ends_with("/snapshots")) {
            self.snapshot_times.entry(parent.to_owned()).or_default().push(fact);
        }
    }

    /// Colleagues have downloaded a commit at different times. That matters only to a choice among several.
    pub(super) fn into_facts(self) -> impl Iterator<Item = OutsideFact> {
        let times = self.snapshot_times.into_values().filter(|times| times.len() > 1).flatten();
        self.facts.into_iter().map(|(path, fingerprint)| OutsideFact { path, fingerprint }).chain(times)
    }
}
