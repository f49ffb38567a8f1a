//! Finds and reads the configuration files of Foundations: in the working directory, then in `$FOUNDATIONS_HOME`. Every
//! configuration stands for this cluster, so mostly its name matters. `scheduler` and `local` need no file.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::console::Console;
use crate::error::AtlasError;
use client::default_project::foundations_home;
use yaml::text::shown;
use yaml::{ConfigError, Map, Value, read_map};

/// Names of configurations that need no file.
const BUILT_IN: [&str; 2] = ["local", "scheduler"];
/// Suffix of configuration files.
const SUFFIX: &str = ".config.yaml";
/// Foundations 3: folder with a file for each scheduler.
const SUBMISSION: &str = "config/submission";
/// Foundations 3: folder with the settings for scripts that are run directly.
const EXECUTION: &str = "config/execution";
/// Foundations 1 and 2: folder with a file for each environment.
const ENVIRONMENTS: &str = "config";

/// Key that selects where the jobs of an environment run.
pub(crate) const DEPLOYMENT: &str = "job_deployment_env";

/// The folders in which configuration files are searched.
#[derive(Clone, Debug)]
pub(crate) struct ConfigDirs {
    here: PathBuf,
    home: PathBuf,
}

/// Files of one kind by name, with the title for their list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Listing {
    pub(crate) title: &'static str,
    pub(crate) files: BTreeMap<String, PathBuf>,
}

/// URLs of object stores.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct ObjectStores {
    /// The store for the files of jobs: `archive_end_point` in `results_config`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) archive: Option<String>,
    /// The store for cached results: `end_point` in `cache_config`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cache_store: Option<String>,
}

impl ConfigDirs {
    /// The working directory, and `FOUNDATIONS_HOME` or `~/.foundations`.
    pub(crate) fn of_process() -> Self {
        Self { here: PathBuf::from("."), home: foundations_home() }
    }

    #[cfg(test)]
    pub(crate) fn in_directories(here: &Path, home: &Path) -> Self {
        Self { here: here.to_owned(), home: home.to_owned() }
    }

    /// Finds the configuration of a scheduler. `None` if it needs no file.
    pub(crate) fn submission(&self, name: &str) -> Result<Option<PathBuf>, AtlasError> {
        let found = self.find(name, &[SUBMISSION]);
        if found.is_none() && !BUILT_IN.contains(&name) {
            let place = format!("{SUBMISSION}/{name}{SUFFIX}");
            let remedy = match self.find(name, &[ENVIRONMENTS, EXECUTION]) {
                Some(other) => format!("copy {} to {place}", other.display()),
                None => format!("create {place}, or use `scheduler`"),
            };
            let what = format!("Could not find submission configuration with name: `{name}`; {remedy}");
            return Err(AtlasError::Foundations(what));
        }
        self.check(found.as_deref())?;
        Ok(found)
    }

    /// Finds the file of an environment. `None` if the environment needs no file.
    pub(crate) fn environment(&self, name: &str) -> Result<Option<PathBuf>, AtlasError> {
        let found = self.find(name, &[ENVIRONMENTS, SUBMISSION]);
        if found.is_none() && !BUILT_IN.contains(&name) {
            return Err(AtlasError::Foundations(format!(
                "Could not find environment `{name}`; see those that exist with `foundations info --env`"
            )));
        }
        self.check(found.as_deref())?;
        Ok(found)
    }

    /// Finds the settings for scripts that are run directly.
    pub(crate) fn execution(&self) -> Option<PathBuf> {
        self.find("default", &[EXECUTION])
    }

    /// Checks the given configuration, and the one for scripts that are run directly. Their settings do not change
    /// where a job runs, but users want to know about mistakes.
    fn check(&self, found: Option<&Path>) -> Result<(), ConfigError> {
        for path in found.into_iter().chain(self.execution().as_deref()) {
            ObjectStores::read(path)?;
        }
        Ok(())
    }

    fn find(&self, name: &str, folders: &[&str]) -> Option<PathBuf> {
        if name.contains('/') {
            return None;
        }
        let paths = [&self.here, &self.home]
            .into_iter()
            .flat_map(|base| folders.iter().map(move |folder| base.join(folder).join(format!("{name}{SUFFIX}"))));
        paths.into_iter().find(|path| path.is_file())
    }

    /// All existing configurations, for `foundations info --env`.
    pub(crate) fn listings(&self) -> Vec<Listing> {
        let both = |folder: &str| {
            let mut files = files_in(&self.home.join(folder));
            files.extend(files_in(&self.here.join(folder)));
            files
        };
        let all = [
            Listing { title: "submission configs:", files: both(SUBMISSION) },
            Listing { title: "execution configs:", files: both(EXECUTION) },
            Listing { title: "global configs:", files: files_in(&self.home.join(ENVIRONMENTS)) },
            Listing { title: "project configs:", files: files_in(&self.here.join(ENVIRONMENTS)) },
        ];
        all.into_iter().filter(|listing| !listing.files.is_empty()).collect()
    }
}

impl ObjectStores {
    /// Reads all URLs in a configuration.
    fn read(path: &Path) -> Result<Self, ConfigError> {
        let settings = read_map(path)?;
        Ok(Self {
            archive: url(path, &settings, "results_config", "archive_end_point")?,
            cache_store: url(path, &settings, "cache_config", "end_point")?,
        })
    }

    /// Reads the object stores that a configuration names.
    pub(crate) fn in_file(path: &Path, console: Console) -> Result<Self, ConfigError> {
        let stores = Self::read(path)?;
        // Foundations takes a plain name for a bucket of the cloud that runs the job.
        let scheme = match read_map(path)?.text(&[DEPLOYMENT]) {
            Some("aws") => "s3",
            Some("gcp") => "gs",
            _ => return Ok(stores.supported(console)),
        };
        for name in [&stores.archive, &stores.cache_store].into_iter().flatten().filter(|it| !it.contains("://")) {
            console.warning(&format!(
                "{}: the end point `{name}` has no scheme, so its files stay in this cluster; for a bucket, write {scheme}://{}",
                path.display(),
                name.trim_start_matches('/')
            ));
        }
        Ok(stores.supported(console))
    }

    /// Removes plain paths and `local://`, which old projects contain. They stand for this cluster. Other URLs that
    /// are not supported cause a warning.
    pub(crate) fn supported(self, console: Console) -> Self {
        let is_supported = |url: &String| match url.split_once("://").map(|(scheme, _)| scheme) {
            None | Some("local") => false,
            Some(scheme @ ("sftp" | "ssh")) => {
                console.warning(&format!("{scheme}:// is not supported; the files of jobs stay in this cluster"));
                false
            }
            Some(_) => true,
        };
        Self { archive: self.archive.filter(is_supported), cache_store: self.cache_store.filter(is_supported) }
    }

    /// The URLs of `self`. Missing ones are taken from `other`.
    pub(crate) fn or(self, other: Self) -> Self {
        Self { archive: self.archive.or(other.archive), cache_store: self.cache_store.or(other.cache_store) }
    }
}

/// The URL at `key` in a section of a configuration.
fn url(path: &Path, settings: &Map, section: &str, key: &str) -> Result<Option<String>, ConfigError> {
    let wrong = |line: usize, name: &str, value: &Value, expected: &str| {
        Err(ConfigError(format!("{}:{line}: {name} is {}; write {expected}", path.display(), shown(value))))
    };
    let entries = match settings.get(section).map(|entry| (entry.line, &entry.value)) {
        None | Some((_, Value::Null)) => return Ok(None),
        Some((_, Value::Map(entries))) => entries,
        Some((line, value)) => return wrong(line, &format!("`{section}`"), value, "keys with values"),
    };
    match entries.get(key).map(|entry| (entry.line, &entry.value)) {
        None | Some((_, Value::Null)) => Ok(None),
        Some((_, Value::Text(url))) => Ok(Some(url.clone())),
        Some((line, value)) => wrong(line, &format!("{section}'s `{key}`"), value, "a text"),
    }
}

/// Whether `deploy` waits until the jobs of an environment have ended. This is the case if `job_deployment_env` is
/// `local`. Without that key, the name of the environment decides.
pub(crate) fn is_local(name: &str, file: Option<&Path>) -> Result<bool, ConfigError> {
    let settings = file.map(read_map).transpose()?;
    Ok(settings.as_ref().and_then(|settings| settings.text(&[DEPLOYMENT])).unwrap_or(name) == "local")
}

fn files_in(folder: &Path) -> BTreeMap<String, PathBuf> {
    let Ok(entries) = std::fs::read_dir(folder) else { return BTreeMap::new() };
    let named = |entry: std::fs::DirEntry| {
        let name = entry.file_name().to_str()?.strip_suffix(SUFFIX)?.to_owned();
        let path = entry.path();
        if path.is_file() { Some((name, std::path::absolute(&path).unwrap_or(path))) } else { None }
    };
    entries.flatten().filter_map(named).collect()
}

/// The absolute path, without `.` and `..`. Like in Python, this does not look at symbolic links.
pub(crate) fn absolute(path: &Path) -> PathBuf {
    let mut whole = PathBuf::new();
    for part in std::path::absolute(path).unwrap_or_else(|_| path.to_owned()).components() {
        match part {
            std::path::Component::ParentDir => drop(whole.pop()),
            part => whole.push(part),
        }
    }
    whole
}

#[cfg(test)]
mod tests {
    use super::*;

    fn places(dir: &Path) -> ConfigDirs {
        ConfigDirs::in_directories(&dir.join("here"), &dir.join("home"))
    }

    fn write(path: &Path) {
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, "").unwrap();
    }

    #[test]
    fn only_urls_of_object_stores_are_taken_from_a_configuration() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("lab.config.yaml");
        let stores = |archive: &str, cache: &str| {
            let text =
                format!("results_config:\n  archive_end_point: {archive}\ncache_config:\n  end_point: {cache}\n");
            std::fs::write(&file, text).unwrap();
            let found = ObjectStores::in_file(&file, Console::new(false)).unwrap();
            (found.archive.unwrap_or_default(), found.cache_store.unwrap_or_default())
        };
        let both = |archive: &str, cache: &str| (archive.to_owned(), cache.to_owned());
        assert_eq!(stores("s3://lab/x", "gcp://lab/y"), both("s3://lab/x", "gcp://lab/y"));
        assert_eq!(stores("local://job_data", "/root/cache"), both("", ""));
        assert_eq!(stores("sftp://host/x", "file:///mnt/cache"), both("", "file:///mnt/cache"));
        std::fs::write(&file, "results_config:\ncache_config: {}\n").unwrap();
        assert_eq!(ObjectStores::in_file(&file, Console::new(false)).unwrap(), ObjectStores::default());
    }

    #[test]
    fn the_working_directory_comes_before_the_home_directory() {
        let dir = tempfile::tempdir().unwrap();
        let places = places(dir.path());
        let refused = places.submission("far").unwrap_err().to_string();
        assert!(refused.ends_with("name: `far`; create config/submission/far.config.yaml, or use `scheduler`"));
        write(&dir.path().join("here/config/lab.config.yaml"));
        let misplaced = places.submission("lab").unwrap_err().to_string();
        assert!(misplaced.ends_with("here/config/lab.config.yaml to config/submission/lab.config.yaml"), "{misplaced}");
        assert!(places.submission("scheduler").is_ok() && places.submission("local").is_ok());
        let home = dir.path().join("home/config/submission/far.config.yaml");
        write(&home);
        assert!(places.submission("far").is_ok());
        assert_eq!(places.environment("far").unwrap(), Some(home));
        let here = dir.path().join("here/config/far.config.yaml");
        write(&here);
        assert_eq!(places.environment("far").unwrap(), Some(here));
        assert!(places.environment("../far").is_err(), "a name must not be a path");
        assert_eq!(places.environment("local").unwrap(), None);
    }

    #[test]
    fn a_configuration_decides_whether_deploy_waits() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("x.config.yaml");
        for (text, is_local) in
            [("", false), ("job_deployment_env: local\n", true), ("job_deployment_env: ssh\n", false)]
        {
            std::fs::write(&file, text).unwrap();
            assert_eq!(super::is_local("x", Some(&file)).unwrap(), is_local, "{text}");
        }
        assert!(super::is_local("local", None).unwrap() && !super::is_local("scheduler", None).unwrap());
    }

    #[test]
    fn invalid_yaml_is_reported_with_its_line() {
        let dir = tempfile::tempdir().unwrap();
        let places = places(dir.path());
        let broken = dir.path().join("here/config/submission/scheduler.config.yaml");
        write(&broken);
        assert!(places.submission("scheduler").is_ok(), "an empty file is valid");
        std::fs::write(&broken, "scheduler_url: http://here\nredis_url: {a: 1\n").unwrap();
        let error = places.submission("scheduler").unwrap_err().to_string();
        assert!(error.starts_with(&format!("{}:", broken.display())), "{error}");
        std::fs::write(&broken, "").unwrap();
        let execution = dir.path().join("home/config/execution/default.config.yaml");
        write(&execution);
        std::fs::write(&execution, "- a list\n").unwrap();
        for error in [places.submission("scheduler"), places.environment("local")] {
            let error = error.unwrap_err().to_string();
            assert_eq!(error, format!("{} contains a list; write keys with values", execution.display()));
        }
    }

    #[test]
    fn an_object_store_of_a_wrong_type_is_reported_with_its_line() {
        let dir = tempfile::tempdir().unwrap();
        let places = places(dir.path());
        for (folder, name) in [("submission", "scheduler"), ("execution", "default")] {
            let file = dir.path().join(format!("here/config/{folder}/{name}.config.yaml"));
            write(&file);
            for (text, what) in [
                ("a: 1\nresults_config: [1]\n", "2: `results_config` is a list; write keys with values"),
                ("cache_config: x\n", "1: `cache_config` is 'x'; write keys with values"),
                (
                    "results_config:\n  archive_end_point: 5\n",
                    "2: results_config's `archive_end_point` is 5; write a text",
                ),
                ("cache_config:\n  end_point: [s3]\n", "2: cache_config's `end_point` is a list; write a text"),
            ] {
                std::fs::write(&file, text).unwrap();
                for error in [places.submission("scheduler"), places.environment("scheduler")] {
                    assert_eq!(error.unwrap_err().to_string(), format!("{}:{what}", file.display()));
                }
            }
            std::fs::write(&file, "results_config: {archive_end_point: }\n").unwrap();
            assert!(places.submission("scheduler").is_ok());
        }
    }

    #[test]
    fn files_are_listed_by_kind() {
        let dir = tempfile::tempdir().unwrap();
        let places = places(dir.path());
        assert_eq!(places.listings(), []);
        write(&dir.path().join("home/config/submission/a.config.yaml"));
        write(&dir.path().join("here/config/submission/a.config.yaml"));
        write(&dir.path().join("here/config/local.config.yaml"));
        write(&dir.path().join("here/config/notes.txt"));
        let listings = places.listings();
        let titles: Vec<_> = listings.iter().map(|listing| (listing.title, listing.files.len())).collect();
        assert_eq!(titles, [("submission configs:", 1), ("project configs:", 1)]);
        assert_eq!(listings[0].files["a"], dir.path().join("here/config/submission/a.config.yaml"));
    }

    #[test]
    fn parent_directories_are_resolved_by_name() {
        assert_eq!(absolute(Path::new("/a/b/../c/.")), Path::new("/a/c"));
        assert_eq!(absolute(Path::new("/..")), Path::new("/"));
    }
}
