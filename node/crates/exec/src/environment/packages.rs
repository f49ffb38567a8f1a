//! Lists the packages of an environment for the record of a job. Reads the names of the metadata directories, because
//! pip needs a second and would execute its own code.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead as _, BufReader, Read as _};
use std::path::Path;

use job_files::JobDirectory;
use proto::cluster::environments::build_key;

use super::versions::allows_python;
use super::wishes::normal_name;

/// Maximum number of packages in the list. No real environment has more.
const PACKAGES_MAX: usize = 5_000;
/// The build of a Python without the global lock. They exist from this minor version on.
pub const FREE_THREADED: &str = "free-threaded";
const FIRST_FREE_THREADED: u32 = 13;

/// Returns `name==version` of all packages in the virtual environment `root`, sorted. The list is empty if there are
/// none or the directory is not readable.
#[must_use]
pub fn packages(root: &Path) -> Vec<String> {
    let mut found: BTreeMap<_, _> = super::conda::packages(root).collect();
    for python in fs::read_dir(root.join("lib")).into_iter().flatten().flatten() {
        for entry in fs::read_dir(python.path().join("site-packages")).into_iter().flatten().flatten() {
            if let Some((name, version)) = entry.file_name().to_str().and_then(package) {
                found.insert(name, version);
            }
        }
    }
    found.into_iter().take(PACKAGES_MAX).map(|(name, version)| format!("{name}=={version}")).collect()
}

/// What tells builds of equal versions apart, by [`build_key`]: the commits of packages from a repository, the builds of
/// conda, and whether Python has its global lock.
#[must_use]
pub fn builds(root: &Path) -> BTreeMap<String, String> {
    let of_conda = super::conda::records(root).filter(|[name, ..]| name != "python");
    let mut found: BTreeMap<_, _> =
        of_conda.map(|[name, _, build]| (build_key(&normal_name(&name), "build"), build)).collect();
    let Ok(directory) = JobDirectory::open(root) else { return found };
    for python in directory.names(Path::new("lib")).unwrap_or_default() {
        let Some(minor) = python.to_str().and_then(|name| name.strip_prefix("python3.")) else { continue };
        if minor.ends_with('t') {
            found.insert(build_key("python", "build"), FREE_THREADED.to_owned());
        } else if minor.parse().is_ok_and(|minor: u32| minor >= FIRST_FREE_THREADED) {
            found.entry(build_key("python", "build")).or_insert_with(|| "with the GIL".to_owned());
        }
        let site = Path::new("lib").join(&python).join("site-packages");
        for entry in directory.names(&site).unwrap_or_default() {
            let commit = || {
                let (name, _) = package(entry.to_str()?)?;
                let file = directory.read(&site.join(&entry).join("direct_url.json")).ok()?;
                let origin: serde_json::Value = serde_json::from_reader(BufReader::new(file.take(1 << 16))).ok()?;
                let commit = origin["vcs_info"]["commit_id"].as_str()?.chars().take(12).collect();
                Some((build_key(&normal_name(&name), "commit"), commit))
            };
            found.extend(commit());
        }
    }
    found
}

/// The first package whose `Requires-Python` excludes the Python of the virtual environment `root`. Blocks.
pub(super) fn excluding_its_python(root: &Path) -> Option<String> {
    let (version, directory) = (python_version(root), JobDirectory::open(root).ok()?);
    let python = directory.names(Path::new("lib")).ok()?.into_iter().next()?;
    let site = Path::new("lib").join(python).join("site-packages");
    directory.names(&site).ok()?.into_iter().find_map(|entry| {
        let (name, release) = package(entry.to_str()?)?;
        let file = directory.read(&site.join(&entry).join("METADATA")).ok()?;
        let mut headers = BufReader::new(file).lines().map_while(Result::ok).take_while(|line| !line.is_empty());
        let allowed = headers.find_map(|line| line.strip_prefix("Requires-Python:").map(str::to_owned))?;
        (!allows_python(&allowed, &version)).then(|| format!("{name} {release}"))
    })
}

/// Returns the full Python version from the environment's `pyvenv.cfg`, for example `3.11.7`. Empty if the file does
/// not contain it.
#[must_use]
pub fn python_version(root: &Path) -> String {
    let config = fs::read_to_string(root.join("pyvenv.cfg")).unwrap_or_default();
    let value = |line: &str| {
        let (key, value) = line.split_once('=')?;
        // venv writes `version`, and uv writes `version_info`.
        matches!(key.trim(), "version" | "version_info").then(|| value.trim().to_owned())
    };
    let of_conda = || super::conda::packages(root).find(|(name, _)| name == "python").map(|(_, version)| version);
    config.lines().find_map(value).or_else(of_conda).unwrap_or_default()
}

/// Parses a name like `scikit_learn-1.5.0.dist-info`.
pub(super) fn package(directory: &str) -> Option<(String, String)> {
    let stem = directory.strip_suffix(".dist-info").or_else(|| directory.strip_suffix(".egg-info"))?;
    let mut parts = stem.split('-');
    let (name, version) = (parts.next()?, parts.next()?);
    Some((name.replace('_', "-").to_lowercase(), version.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packages_are_listed_by_their_metadata_directories() {
        let dir = tempfile::tempdir().unwrap();
        let site = dir.path().join("lib/python3.11/site-packages");
        for name in ["scikit_learn-1.5.0.dist-info", "Zope-2-py3.egg-info", "numpy", "no_version.dist-info"] {
            fs::create_dir_all(site.join(name)).unwrap();
        }
        assert_eq!(packages(dir.path()), ["scikit-learn==1.5.0", "zope==2"]);
        assert_eq!(packages(&dir.path().join("none")), [""; 0]);
        fs::write(dir.path().join("pyvenv.cfg"), "home = /usr/bin\nversion_info = 3.11.7\n").unwrap();
        assert_eq!(python_version(dir.path()), "3.11.7");
    }

    #[test]
    fn commits_and_builds_tell_equal_versions_apart() {
        let dir = tempfile::tempdir().unwrap();
        let package = dir.path().join("lib/python3.14t/site-packages/lab_lib-0.1.dist-info");
        for made in [&package, &dir.path().join("conda-meta/solver-1.0-cuda118_0.json")] {
            fs::create_dir_all(made).unwrap();
        }
        fs::write(package.join("direct_url.json"), r#"{"vcs_info": {"commit_id": "abc"}}"#).unwrap();
        let found = Vec::from_iter(builds(dir.path()).into_iter().map(|(key, build)| format!("{key} {build}")));
        assert_eq!(found, ["lab-lib (commit) abc", "python (build) free-threaded", "solver (build) cuda118_0"]);
    }
}
