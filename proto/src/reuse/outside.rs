//! Turns what a job has found outside of its directory into the facts that a node checks before a hit. Shared data counts
//! by its size, times and inode. Files of which each user or each node has a copy count by their content.

use std::collections::BTreeSet;

use super::dated::starts_of;
use super::hub::HubFiles;
use super::owner::JobOwner;
use super::python::PythonPlace;
use super::records;
use super::trace::{Fingerprint, OutsideFact};
use super::zones::{Zone, Zones};
use crate::ContentId;

/// Further files count like shared data, because hashing them would delay the end of the job and each hit.
const HASHED_BYTES_MAX: u64 = 16 << 30;
const HASHED_FILES_MAX: usize = 100_000;

/// The files of the node on which a job has run.
pub trait NodeFiles {
    /// The present state of a path.
    fn fingerprint(&self, path: &str) -> Fingerprint;
    /// The hash of a file that is still as the job has found it. That of an installed script leaves out its first line,
    /// which names the place of its Python.
    fn content(&self, found: &OutsideFact, is_installed: bool) -> Option<ContentId>;
    /// The version of a package in a directory with packages.
    fn version(&self, directory: &str, package: &str) -> Option<String>;
    /// Whether conda has installed the file `name` below `prefix`, and has written that prefix into it.
    fn is_adapted_by_conda(&self, prefix: &str, name: &str) -> bool;
}

/// How a fact has come about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FactSource {
    Found,
    Written,
    /// The job has used the time of the path.
    Timed,
}

/// The facts of a trace, as the tracer has reported them.
#[derive(Debug, Default)]
pub struct OutsideFacts {
    pub(super) zones: Zones,
    pub(super) owner: JobOwner,
    pub(super) python: PythonPlace,
    /// A list of [`OutsideFact`], because a trace can have millions.
    reported: Vec<u8>,
    sources: Vec<FactSource>,
    hub: HubFiles,
    /// The folders that the library `datasets` has filled from the job's real input, and its locks.
    remade: BTreeSet<String>,
    /// The folders above them.
    above_remade: BTreeSet<String>,
}

/// What a node checks before a hit.
#[derive(Debug, Default)]
pub struct CheckedFacts {
    list: Vec<u8>,
    /// The starts of the personal paths that the job has used, such as `/scratch/ada`.
    pub(super) personal_roots: BTreeSet<String>,
    /// Whether it has used personal files other than the caches and the settings of libraries, or has listed any.
    pub(super) has_own_data: bool,
    hashed_bytes: u64,
    hashed_files: usize,
}

impl OutsideFacts {
    pub(super) fn add(&mut self, fact: &OutsideFact, source: FactSource) {
        self.hub.find_cache(&fact.path);
        records::append(&mut self.reported, fact);
        self.sources.push(source);
    }

    pub(super) fn add_written(&mut self, path: String, node: &impl NodeFiles) {
        let fingerprint = node.fingerprint(&path);
        let is_lock = path.ends_with(".lock") && matches!(fingerprint, Fingerprint::File { size: 0, .. });
        // A builder fills a folder with this ending, and then renames it.
        let built = path.strip_suffix(".incomplete").filter(|folder| {
            fingerprint == Fingerprint::Absent
                && matches!(node.fingerprint(&format!("{folder}/dataset_info.json")), Fingerprint::File { .. })
        });
        if let Some(folder) = built {
            self.above_remade.extend(starts_of(folder).map(str::to_owned));
            self.remade.extend([folder.to_owned(), path.clone()]);
        } else if is_lock {
            self.remade.insert(path.clone());
        }
        self.add(&OutsideFact { path, fingerprint }, FactSource::Written);
    }

    /// Whether a job that finds nothing there would make the same again.
    fn is_remade(&self, fact: &OutsideFact) -> bool {
        let is_existence = matches!(fact.fingerprint, Fingerprint::Absent | Fingerprint::Directory);
        (is_existence && self.above_remade.contains(&fact.path))
            || (!self.remade.is_empty() && starts_of(&fact.path).any(|start| self.remade.contains(start)))
    }

    /// Hashes the files that count by their content. Blocks.
    pub(super) fn take_checked(&mut self, node: &impl NodeFiles) -> CheckedFacts {
        let (mut checked, mut hub) = (CheckedFacts::default(), std::mem::take(&mut self.hub));
        let reported = std::mem::take(&mut self.reported);
        let facts = records::read::<OutsideFact>(&reported[..]).map_while(Result::ok).zip(&self.sources);
        for (fact, &source) in facts.filter(|(fact, _)| !self.is_remade(fact)) {
            match (hub.rest_of(&fact.path), source) {
                (Some(_), FactSource::Timed) => hub.add_time(fact),
                (None, FactSource::Timed) => records::append(&mut checked.list, &fact),
                (Some(rest), _) if hub.counts(&fact, rest, source == FactSource::Written) => {
                    hub.add(checked.by_content(fact, false, node));
                }
                (Some(_), _) => {}
                (None, _) => self.add_checked(fact, &mut checked, node),
            }
        }
        hub.into_facts().for_each(|fact| records::append(&mut checked.list, &fact));
        checked
    }

    fn add_checked(&self, mut fact: OutsideFact, checked: &mut CheckedFacts, node: &impl NodeFiles) {
        if self.zones.of(&fact.path).0 == Zone::Packages {
            let in_python =
                self.python.root_of(&fact.path).and_then(|root| Some((root, fact.path.get(root.len() + 1..)?)));
            // The version of its package of conda stands for it.
            if in_python.is_some_and(|(root, name)| node.is_adapted_by_conda(root, name)) {
                return;
            }
            fact = checked.by_content(fact, true, node);
        } else if let Some(root) = self.owner.root_of(&fact.path) {
            if matches!(fact.fingerprint, Fingerprint::File { .. } | Fingerprint::Listing(_)) {
                let is_hidden = fact.path[root.len()..].starts_with("/.");
                checked.has_own_data |= !is_hidden || matches!(fact.fingerprint, Fingerprint::Listing(_));
                checked.personal_roots.insert(root.to_owned());
            }
            fact = checked.by_content(fact, false, node);
        }
        records::append(&mut checked.list, &fact);
    }
}

impl CheckedFacts {
    fn by_content(&mut self, mut fact: OutsideFact, is_installed: bool, node: &impl NodeFiles) -> OutsideFact {
        let Fingerprint::File { size, .. } = fact.fingerprint else { return fact };
        if self.hashed_files < HASHED_FILES_MAX
            && size <= HASHED_BYTES_MAX - self.hashed_bytes
            && let Some(content) = node.content(&fact, is_installed)
        {
            self.hashed_files += 1;
            self.hashed_bytes += size;
            fact.fingerprint =
                if is_installed { Fingerprint::Installed(content) } else { Fingerprint::Content { size, content } };
        }
        fact
    }

    /// The list of [`OutsideFact`], which begins with the `origin`.
    pub(super) fn into_list(self, origin: Fingerprint) -> Vec<u8> {
        let mut list = Vec::new();
        records::append(&mut list, &OutsideFact { path: String::new(), fingerprint: origin });
        list.extend(self.list);
        list
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// These paths exist. Each file has its path as its content.
    pub(in crate::reuse) struct ListedFiles(pub(in crate::reuse) Vec<(&'static str, Fingerprint)>);

    impl NodeFiles for ListedFiles {
        fn fingerprint(&self, path: &str) -> Fingerprint {
            self.0.iter().find(|it| it.0 == path).map_or(Fingerprint::Absent, |it| it.1.clone())
        }

        fn content(&self, found: &OutsideFact, _is_installed: bool) -> Option<ContentId> {
            (found.fingerprint == file(1)).then(|| ContentId::of(found.path.as_bytes()))
        }

        fn version(&self, _directory: &str, _package: &str) -> Option<String> {
            None
        }

        fn is_adapted_by_conda(&self, _prefix: &str, _name: &str) -> bool {
            false
        }
    }

    fn file(size: u64) -> Fingerprint {
        Fingerprint::File { size, modified_ns: 1, changed_ns: 1, inode: 1 }
    }

    fn fact(path: &str, fingerprint: Fingerprint) -> OutsideFact {
        OutsideFact { path: path.to_owned(), fingerprint }
    }

    fn by_content(path: &str) -> OutsideFact {
        fact(path, Fingerprint::Content { size: 1, content: ContentId::of(path.as_bytes()) })
    }

    /// The facts of a job of ada that has `found` some paths, and has then written others.
    fn checked(found: &[OutsideFact], written: &[(&'static str, Fingerprint)]) -> Vec<OutsideFact> {
        let owner = JobOwner { home: "/home/a".to_owned(), name: "ada".to_owned() };
        let (mut facts, node) = (OutsideFacts { owner, ..OutsideFacts::default() }, ListedFiles(written.to_vec()));
        for fact in found {
            let is_time = matches!(fact.fingerprint, Fingerprint::DirectoryTime(_));
            facts.add(fact, if is_time { FactSource::Timed } else { FactSource::Found });
        }
        written.iter().for_each(|(path, _)| facts.add_written((*path).to_owned(), &node));
        records::read(&facts.take_checked(&node).list[..]).map(Result::unwrap).collect()
    }

    #[test]
    fn personal_files_count_by_content_unless_they_have_changed_since() {
        let personal = ["/home/a/model", "/scratch/ada/rows"];
        let by_stamp = [fact("/nfs/rows", file(1)), fact("/home/a/changed", file(2))];
        let found = [personal.map(|path| fact(path, file(1))), by_stamp.clone()].concat();
        assert_eq!(checked(&found, &[]), [personal.map(by_content), by_stamp].concat());
    }

    #[test]
    fn a_downloaded_model_counts_by_its_commit_wherever_its_blobs_are() {
        let paths =
            ["/hub/blobs/ab/12", "/hub/models--a--b", "/hub/models--a--b/refs/main", "/hub/models--a--b/blobs/12"];
        let written = [(paths[0], file(1 << 30)), ("/hub/blobs/ab/12.refs", file(1)), (paths[2], file(1))];
        assert_eq!(checked(&paths.map(|path| fact(path, Fingerprint::Absent)), &written), [by_content(paths[2])]);
    }

    #[test]
    fn the_files_of_a_snapshot_count_and_its_time_only_beside_another() {
        let absent = fact("/hub/models--a--b/snapshots/1/vocab", Fingerprint::Absent);
        let time = |path| fact(path, Fingerprint::DirectoryTime(1));
        let rivals = [time("/hub/models--a--c/snapshots/1"), time("/hub/models--a--c/snapshots/2")];
        let found = [&[absent.clone(), time("/hub/models--a--b/snapshots/1")][..], &rivals].concat();
        assert_eq!(checked(&found, &[]), [&[absent][..], &rivals].concat());
    }

    #[test]
    fn only_what_a_builder_of_datasets_has_filled_is_exempt() {
        let listing = fact("/hf/csv", Fingerprint::Listing([0; 16]));
        let found = [fact("/hf/csv/1", Fingerprint::Absent), fact("/hf/csv/1/a", Fingerprint::Absent), listing.clone()];
        let written = [
            ("/hf/csv/1", Fingerprint::Directory),
            ("/hf/csv/1/a.incomplete", Fingerprint::Absent),
            ("/hf/csv/1/a/dataset_info.json", file(1)),
            ("/hf/csv/1/a_builder.lock", file(0)),
            ("/hf/csv/1/mine", file(1)),
        ];
        assert_eq!(checked(&found, &written), [listing, fact("/hf/csv/1/mine", file(1))]);
    }
}
