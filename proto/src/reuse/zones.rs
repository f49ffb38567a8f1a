//! How each path of a machine counts for the result of a job. `exempt.rs` lists those that do not.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::exempt;
use super::outside::EDITED_BYTES_MAX;
use super::trace::Fingerprint;
use crate::version::is_within;

const TEMPORARY: [&str; 3] = ["/dev/shm", "/tmp", "/var/tmp"];
/// The parts of an installation of Python that its version stands for.
const OF_PYTHON: [&str; 8] = ["conda-meta", "etc", "include", "lib", "lib64", "pyvenv.cfg", "share", "ssl"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Zone {
    /// The job's directory. Its files count by their content.
    Inside,
    /// All counts, also what the job writes.
    Data,
    /// The same, except for what the job has made under a unique name.
    Temporary,
    /// Nothing counts. A socket may belong to a service that reads the job's files, such as Docker.
    System,
    /// Nothing counts: it is exempt, or it is part of the job's key.
    Ignored,
    /// The cache of a library. Only the files count that the job has found there.
    Derived,
    /// The packages of a Python. The files that the job has used count by their content, wherever they are installed.
    Packages,
    /// The same for the programs beside a Python.
    Programs,
}

impl Zone {
    /// Whether a file counts in a zone that has only files. `name` is its path below the directory of the zone.
    #[must_use]
    pub fn counts_file(self, name: &str, found: &Fingerprint) -> bool {
        match (self, found) {
            // An empty file is a lock.
            (Self::Derived, Fingerprint::File { size, .. }) => *size > 0,
            // Installers write their own name and the place of the installation into the metadata.
            (Self::Packages, Fingerprint::File { size, .. }) => {
                *size <= EDITED_BYTES_MAX && !name.contains(".dist-info/") && !name.contains(".egg-info/")
            }
            // Python counts by its version, and the scripts that activate it name its place.
            (Self::Programs, Fingerprint::File { .. } | Fingerprint::Link(_)) => {
                !name.starts_with("python") && !name.starts_with("activate")
            }
            _ => false,
        }
    }
}

/// The directories with the packages and the programs of a Python, for an entry of its `sys.path`.
#[must_use]
pub fn installed_directories(entry: &str) -> Vec<(String, Zone)> {
    if !entry.ends_with("/site-packages") && !entry.ends_with("/dist-packages") {
        return Vec::new();
    }
    let programs =
        prefix_of(entry).filter(|prefix| *prefix != "/usr").map(|prefix| (format!("{prefix}/bin"), Zone::Programs));
    [(entry.to_owned(), Zone::Packages)].into_iter().chain(programs).collect()
}

fn prefix_of(entry: &str) -> Option<&str> {
    entry.split_once("/lib/python").or_else(|| entry.split_once("/lib64/python")).map(|(prefix, _)| prefix)
}

/// The zone of each directory that has another one than its parent, the longest path first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Zones(Vec<(String, Zone)>);

impl Zones {
    /// The rules for a job with these variables. The caller adds the directories of the job and of its node.
    #[must_use]
    pub fn for_variables(variables: &BTreeMap<String, String>) -> Self {
        let mut zones = Self(Vec::new());
        for (path, zone) in exempt::paths(variables) {
            zones.set(&path, zone);
        }
        for directory in TEMPORARY.into_iter().chain(variables.get("TMPDIR").map(String::as_str)) {
            zones.set(directory, Zone::Temporary);
        }
        zones.set("/run/media", Zone::Data);
        zones
    }

    /// Replaces an earlier rule for the same path, and all those within the job's directory. Relative paths and the root get no rule.
    pub fn set(&mut self, path: &str, zone: Zone) {
        let path = path.trim_end_matches('/');
        if path.starts_with('/') {
            self.0.retain(|(other, _)| other != path && !(zone == Zone::Inside && is_within(other, path)));
            self.0.insert(self.0.partition_point(|(other, _)| other.len() > path.len()), (path.to_owned(), zone));
        }
    }

    /// Adds the Pythons with these entries in `sys.path`, whose versions and packages the node compares.
    pub fn add_pythons(&mut self, entries: &[String]) {
        for prefix in entries.iter().filter_map(|entry| prefix_of(entry)) {
            for part in OF_PYTHON.into_iter().chain(["bin"]) {
                self.set(&format!("{prefix}/{part}"), Zone::Ignored);
            }
        }
        for (directory, zone) in entries.iter().flat_map(|entry| installed_directories(entry)) {
            self.set(&directory, zone);
        }
    }

    /// Gives each rule also to the path that `resolve` returns for it, unless that has one.
    pub fn follow_links(&mut self, resolve: impl Fn(&str) -> Option<String>) {
        for (path, zone) in self.0.clone() {
            if let Some(real) = resolve(&path).filter(|real| self.0.iter().all(|(other, _)| other != real)) {
                self.set(&real, zone);
            }
        }
    }

    /// The zone of an absolute path without links, and the rest of the path below the directory of its rule.
    #[must_use]
    pub fn of<'a>(&self, path: &'a str) -> (Zone, &'a str) {
        let rule = self.0.iter().find_map(|(rule, zone)| Some((*zone, rest_below(rule, path)?)));
        let (zone, rest) = rule.unwrap_or((Zone::Data, path));
        // The job's directory may itself be below a link to a cache, so only the rest is searched.
        let is_exempt = !matches!(zone, Zone::Inside | Zone::System | Zone::Ignored) && exempt::has_exempt_name(rest);
        (if is_exempt { Zone::Ignored } else { zone }, rest.trim_start_matches('/'))
    }

    /// Whether a directory leads to one with a rule. Its existence says something about the node, not about data.
    #[must_use]
    pub fn is_on_the_way(&self, directory: &str) -> bool {
        let directory = directory.trim_end_matches('/');
        self.0.iter().any(|(rule, zone)| is_within(rule, directory) && (*zone != Zone::Data || rule != directory))
    }
}

fn rest_below<'a>(rule: &str, path: &'a str) -> Option<&'a str> {
    match rule.strip_suffix('*') {
        Some(start) => path.strip_prefix(start),
        None => path.strip_prefix(rule).filter(|rest| rest.is_empty() || rest.starts_with('/')),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rule_of_the_nearest_directory_applies() {
        let variables = [
            ("HOME", "/home/ada"),
            ("HF_HOME", "/nfs/hf/"),
            ("NUMBA_CACHE_DIR", "/nfs"),
            ("TRITON_CACHE_DIR", "/nfs/triton-cache"),
        ];
        let mut zones = Zones::for_variables(&variables.map(|(name, value)| (name.into(), value.into())).into());
        zones.set("/home/ada/.fnode/jobs/1/work", Zone::Inside);
        zones.set("/usr/share/words", Zone::Data);
        zones.add_pythons(&["/opt/conda/lib/python3.11/site-packages".to_owned(), "/nfs/library".to_owned()]);
        zones.follow_links(|path| Some(format!("/scratch/ada/{}", path.strip_prefix("/home/ada/.cache/")?)));
        for (path, expected) in [
            ("/nfs/data/a.csv", Zone::Data),
            ("/nfs/library/a.py", Zone::Data),
            ("/nfs/library/__pycache__/a.pyc", Zone::Ignored),
            ("/nfs/triton-cache/a", Zone::Ignored),
            ("/nfs/hf/hub/a", Zone::Data),
            ("/nfs/hf/token", Zone::Ignored),
            ("/nfs/hf/datasets/a", Zone::Derived),
            ("/home/ada/.bashrc", Zone::Data),
            ("/home/ada/.cache/torch/hub/a.pt", Zone::Data),
            ("/home/ada/.cache/pip/a", Zone::Ignored),
            ("/home/ada/.cache/pipeline", Zone::Data),
            ("/home/ada/.pyenv/shims/python", Zone::Ignored),
            ("/home/ada/.pyenv/versions/3.9/bin/tool", Zone::Data),
            ("/scratch/ada/pip", Zone::Ignored),
            ("/opt/conda/lib/libz.so", Zone::Ignored),
            ("/opt/conda/lib/python3.11/site-packages/lab.py", Zone::Packages),
            ("/opt/conda/bin/ffmpeg", Zone::Programs),
            ("/opt/conda/data", Zone::Data),
            ("/run/nvidia-imex/socket", Zone::Ignored),
            ("/run/docker.sock", Zone::System),
            ("/usr/share/words/english", Zone::Data),
            ("/dev/shm/a", Zone::Temporary),
        ] {
            assert_eq!(zones.of(path).0, expected, "{path}");
        }
        assert_eq!(zones.of("/home/ada/.fnode/jobs/1/work/a/__pycache__"), (Zone::Inside, "a/__pycache__"));
        let directories = ["/", "/home/ada", "/nfs/data", "/usr/share/words"];
        assert_eq!(directories.map(|it| zones.is_on_the_way(it)), [true, true, false, false]);
    }
}
