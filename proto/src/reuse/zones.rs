//! How each path of a machine counts for the result of a job. `exempt.rs` lists those that do not.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::exempt;
use super::python::{PythonPlace, is_covered_by_version};
use crate::version::is_within;

const TEMPORARY: [&str; 3] = ["/dev/shm", "/tmp", "/var/tmp"];
/// The parts of the Python beneath a built environment. Its version stands for them.
const OF_PYTHON: [&str; 8] = ["bin", "conda-meta", "etc", "include", "lib", "lib64", "share", "ssl"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Zone {
    /// The job's directory. Its files count by their content.
    Inside,
    /// All counts, also what the job writes.
    Data,
    /// The same, except for what the job writes into something that it has made under a unique name.
    Temporary,
    /// Nothing counts. A socket may belong to a service that reads the job's files, such as Docker.
    System,
    /// Nothing counts: it is exempt, or it is part of the job's key.
    Ignored,
    /// A Python. All counts, and its files by their content, wherever it is installed.
    Packages,
}

/// The zone of each directory that has another one than its parent, the longest path first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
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

    /// Adds the job's Python, and the directories in which it finds packages. `home` is that of the job.
    pub fn add_python(&mut self, python: &PythonPlace, sites: &[String], home: &str) {
        for root in python.roots().filter(|root| !is_within(home, root)) {
            if python.prefix.is_empty() {
                OF_PYTHON.iter().for_each(|part| self.set(&format!("{root}/{part}"), Zone::Ignored));
            } else {
                self.set(root, Zone::Packages);
            }
        }
        sites.iter().for_each(|site| self.set(site, Zone::Packages));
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
        let rest = rest.trim_start_matches('/');
        // The job's directory may itself be below a link to a cache, so only the rest is searched.
        let is_exempt = match zone {
            Zone::Inside | Zone::System | Zone::Ignored => false,
            Zone::Data | Zone::Temporary => exempt::is_compiled_module(rest),
            Zone::Packages => exempt::is_compiled_module(rest) || is_covered_by_version(rest),
        };
        (if is_exempt { Zone::Ignored } else { zone }, rest)
    }

    /// Whether a directory leads to one with a rule. Its existence says something about the node, not about data.
    #[must_use]
    pub fn is_on_the_way(&self, directory: &str) -> bool {
        let directory = directory.trim_end_matches('/');
        self.0.iter().any(|(rule, zone)| is_within(rule, directory) && (*zone != Zone::Data || rule != directory))
    }
}

fn rest_below<'a>(rule: &str, path: &'a str) -> Option<&'a str> {
    // The tracer asks this for each rule and each path, so most rules are passed over by their last byte.
    match *rule.as_bytes().last()? {
        b'*' => path.strip_prefix(&rule[..rule.len() - 1]),
        last if path.as_bytes().get(rule.len() - 1) != Some(&last) => None,
        _ => path.strip_prefix(rule).filter(|rest| rest.is_empty() || rest.starts_with('/')),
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
        let python = PythonPlace { prefix: "/opt/conda".to_owned(), base: "/opt/conda".to_owned() };
        zones.add_python(&python, &["/opt/conda/lib/python3.11/site-packages".to_owned()], "/home/ada");
        zones.follow_links(|path| Some(format!("/scratch/ada/{}", path.strip_prefix("/home/ada/.cache/")?)));
        for (path, expected) in [
            ("/nfs/data/a.csv", Zone::Data),
            ("/nfs/library/a.py", Zone::Data),
            ("/nfs/library/__pycache__/a.pyc", Zone::Ignored),
            ("/nfs/triton-cache/a", Zone::Ignored),
            ("/nfs/hf/hub/a", Zone::Data),
            ("/nfs/hf/token", Zone::System),
            ("/nfs/hf/datasets/a", Zone::Data),
            ("/home/ada/.bashrc", Zone::Data),
            ("/home/ada/.cache/torch/hub/a.pt", Zone::Data),
            ("/home/ada/.cache/uv/a", Zone::Data),
            ("/home/ada/.cache/numbat", Zone::Data),
            ("/home/ada/.pyenv/shims/python", Zone::Data),
            ("/home/ada/.pyenv/versions/3.9/bin/tool", Zone::Data),
            ("/scratch/ada/numba", Zone::Ignored),
            ("/opt/conda/lib/libz.so", Zone::Packages),
            ("/opt/conda/lib/python3.11/site-packages/lab.py", Zone::Packages),
            ("/opt/conda/bin/python3", Zone::Ignored),
            ("/opt/conda/lib/python3.11/site-packages/a-1.dist-info/RECORD", Zone::Ignored),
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
