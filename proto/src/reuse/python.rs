//! The Python of a job. Its files count by their content, at the matching place in the Python of a later job. Only those
//! are left out for which the node compares a version.

use serde::{Deserialize, Serialize};

use crate::version::is_within;

/// Python is a small part of these directories.
const SYSTEM_PREFIXES: [&str; 3] = ["", "/usr", "/usr/local"];
/// Installers put these beside the packages, and each installer has others.
const OF_INSTALLER: [&str; 4] = ["_virtualenv.pth", "_virtualenv.py", "distutils-precedence.pth", "_distutils_hack"];
const INSTALLERS: [&str; 4] = ["pip", "pkg_resources", "setuptools", "wheel"];

/// The paths have no links, and are empty if the job has no Python.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PythonPlace {
    /// `sys.prefix`. It is empty for an environment that a node has built, which no job can change, and which counts by
    /// a hash.
    pub prefix: String,
    /// `sys.base_prefix`
    pub base: String,
}

impl PythonPlace {
    /// The directories that contain nothing but this Python, the inner one first.
    pub fn roots(&self) -> impl Iterator<Item = &str> {
        [self.prefix.as_str(), self.base.as_str()].into_iter().filter(|root| !SYSTEM_PREFIXES.contains(root))
    }

    #[must_use]
    pub fn root_of<'a>(&'a self, path: &str) -> Option<&'a str> {
        self.roots().find(|root| is_within(path, root))
    }

    /// Whether a trace in this Python has all files that count in the `other`.
    #[must_use]
    pub fn is_comparable_with(&self, other: &Self) -> bool {
        let form = |it: &Self| (it.prefix.is_empty(), if it.prefix.is_empty() { 0 } else { it.roots().count() });
        form(self) == form(other)
    }

    /// The path that a job with the `other` Python would use. `None` if `path` is not in this one.
    #[must_use]
    pub fn translate(&self, path: &str, other: &Self) -> Option<String> {
        let (own, theirs) = self.roots().zip(other.roots()).find(|(own, _)| is_within(path, own))?;
        Some(format!("{theirs}{}", &path[own.len()..]))
    }
}

/// Whether a version stands for this path below a Python or its packages. These files name the place of the installation
/// or its installer, so they differ between equal Pythons.
#[must_use]
pub(super) fn is_covered_by_version(path: &str) -> bool {
    let is_covered = |name: &str| {
        is_metadata(name)
            || OF_INSTALLER.contains(&name)
            || ["conda-meta", "lib-dynload", "pyvenv.cfg"].contains(&name)
            || ["_sysconfigdata", "config-3.", "libpython3"].iter().any(|start| name.starts_with(start))
    };
    ["bin/python", "bin/activate"].iter().any(|start| path.starts_with(start)) || path.split('/').any(is_covered)
}

/// Whether a name counts in a listing of the directory with the packages.
#[must_use]
pub fn is_package_name(name: &str) -> bool {
    !is_metadata(name) && !OF_INSTALLER.contains(&name) && !INSTALLERS.contains(&name)
}

fn is_metadata(name: &str) -> bool {
    name.ends_with(".dist-info") || name.ends_with(".egg-info")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_compared_with_that_at_the_same_place_of_another_python() {
        let place = |prefix: &str, base: &str| PythonPlace { prefix: prefix.to_owned(), base: base.to_owned() };
        let (ada, bob) = (place("/conda/envs/a", "/conda"), place("/home/bob/venv", "/opt/python"));
        for (path, expected) in [
            ("/conda/envs/a/lib/x.py", Some("/home/bob/venv/lib/x.py")),
            ("/conda/envs/ab/lib/x.py", Some("/opt/python/envs/ab/lib/x.py")),
            ("/usr/lib/x.py", None),
        ] {
            assert_eq!(ada.translate(path, &bob).as_deref(), expected);
        }
        let others = [bob, place("/venv", "/usr"), place("", "/conda")];
        assert_eq!(others.map(|other| ada.is_comparable_with(&other)), [true, false, false]);
    }
}
