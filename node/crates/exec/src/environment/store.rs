//! Stores the environments on disk, in one directory per key. It knows which environments are complete, how large they
//! are and when they were last used. It also removes them, but does not build them. A virtual environment cannot be
//! moved, so it is built in its final place. It is only valid after its `complete.json` is written.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use rustix::process::{Pid, Signal, kill_process_group};
use serde::{Deserialize, Serialize};

use super::Environment;
use super::intact::{InstalledFiles, fingerprint};
use super::origin::Origin;
use crate::file_stats;
use crate::inventory::write_json;
use crate::process::boot_id;

/// The directory of the virtual environment inside the directory of its key.
pub(super) const VENV: &str = "venv";
/// A copy of the project files that the requirements refer to, next to it.
pub(super) const PROJECT: &str = "project";
/// This file is written last, and synced. Without it, the environment is incomplete.
const COMPLETE_FILE: &str = "complete.json";
/// All files of the environment with their hashes.
const FILES_FILE: &str = "files.json";
/// Number of environments whose hashes a new one takes for the files that it shares with them.
const COMPARED_MAX: usize = 3;
/// How the environment was made.
const ORIGIN_FILE: &str = "origin.json";
/// The process that is currently building the environment.
const BUILDING_FILE: &str = "building.json";
/// The modification time of this file is the time of the last use.
const USED_FILE: &str = "used";
/// This directory has a file with the boot id for each build that has not ended with a sync.
const UNSYNCED_DIR: &str = "unsynced";
/// Prefix of directories that are being removed. They are renamed first, so that no incomplete environment exists under
/// a key.
const TRASH_PREFIX: &str = "trash-";
/// Permissions of the directories in a finished environment. They belong to the node and are read-only, so no job can
/// install packages into a shared environment. The permissions of files are not changed, because uv may share the files
/// with its cache.
const SEALED: u32 = 0o555;
/// Length of a key: 16 bytes of BLAKE3 in hexadecimal.
pub(super) const KEY_CHARS: usize = 32;

/// The directory of all environments.
#[derive(Clone, Debug)]
pub(super) struct EnvironmentStore {
    pub(super) dir: PathBuf,
    /// For each key, a hash of the file stats of the verified environment. It is stored only in memory, where jobs
    /// cannot change it. There is one entry per environment.
    fingerprints: Arc<Mutex<BTreeMap<String, blake3::Hash>>>,
}

/// The content of `complete.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Complete {
    /// The full version, for example `3.11.7`.
    pub(super) python: String,
    /// `uv` or `pip`.
    pub(super) tool: String,
    pub(super) bytes: u64,
    pub(super) built_unix_s: u64,
}

/// A complete environment, as shown by `fnode gc` and `fnode node show`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Listed {
    /// The key of the environment.
    pub id: String,
    /// The full Python version, for example `3.11.7`.
    pub python: String,
    /// The tool that built it: `uv` or `pip`.
    pub tool: String,
    /// Size on disk in bytes. Files that uv shares between environments are counted in each of them.
    pub bytes: u64,
    /// Time of the build in seconds since 1970.
    pub built_unix_s: u64,
    /// Time of the last use in seconds since 1970.
    pub used_unix_s: u64,
}

/// The process group of a build. If this daemon is killed, the next one can stop the build.
#[derive(Debug, Serialize, Deserialize)]
struct Building {
    group: i32,
    /// Start time in clock ticks since boot, from `/proc/PID/stat`. It is needed because the process number may have
    /// been reused.
    started: u64,
    boot: String,
}

impl EnvironmentStore {
    pub(super) fn new(dir: &Path) -> Self {
        Self { dir: dir.to_owned(), fingerprints: Arc::default() }
    }

    /// Whether the environment still has its original files. Checks the stat of each file, and removes files that jobs
    /// have added. If a file was changed, the environment is no longer complete.
    pub(super) fn is_intact(&self, key: &str) -> bool {
        let is_intact = self.restore(key).unwrap_or_else(|error| {
            tracing::warn!(environment = key, %error, "cannot read the files of an environment");
            false
        });
        if !is_intact {
            tracing::warn!(
                environment = key,
                "a program has changed files of this environment; it will be built again"
            );
            let _ = fs::remove_file(self.place(key).join(COMPLETE_FILE));
        }
        is_intact
    }

    fn restore(&self, key: &str) -> io::Result<bool> {
        let (venv, path) = (self.venv(key), self.place(key).join(FILES_FILE));
        let found = file_stats::look(&venv)?;
        let known = self.fingerprints.lock().unwrap_or_else(PoisonError::into_inner).get(key).copied();
        if known == Some(fingerprint(found.iter())) {
            return Ok(true);
        }
        let mut files: InstalledFiles = match fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes)?,
            // The environment was built by an earlier version.
            Err(error) if error.kind() == io::ErrorKind::NotFound => InstalledFiles::read(&venv, &[])?,
            Err(error) => return Err(error),
        };
        let before = files.clone();
        if !files.restore(&venv, &found)? {
            return Ok(false);
        }
        if files != before || !path.exists() {
            self.write_files(key, &files)?;
        }
        self.note_files(key, &files);
        Ok(true)
    }

    /// The files of the environments that were used last. A new one often differs from one of them in a few packages.
    fn files_of_recent(&self) -> Vec<InstalledFiles> {
        let read = |it: &Listed| serde_json::from_slice(&fs::read(self.place(&it.id).join(FILES_FILE)).ok()?).ok();
        self.list().iter().rev().take(COMPARED_MAX).filter_map(read).collect()
    }

    fn write_files(&self, key: &str, files: &InstalledFiles) -> io::Result<()> {
        write_json(&self.place(key).join(FILES_FILE), files)
    }

    fn note_files(&self, key: &str, files: &InstalledFiles) {
        let mut known = self.fingerprints.lock().unwrap_or_else(PoisonError::into_inner);
        known.retain(|other, _| self.place(other).exists());
        known.insert(key.to_owned(), files.fingerprint());
    }

    pub(super) fn place(&self, key: &str) -> PathBuf {
        self.dir.join(key)
    }

    pub(super) fn venv(&self, key: &str) -> PathBuf {
        self.place(key).join(VENV)
    }

    /// Returns the complete environment of this key and updates the time of its last use. If its interpreter was
    /// uninstalled, the environment is no longer complete.
    pub(super) fn get(&self, key: &str) -> Option<Environment> {
        self.complete(key)?;
        let environment = Environment::at(key, &self.venv(key));
        if !environment.python.exists() && !super::conda::is_conda(&environment.root) {
            return None;
        }
        // Errors are ignored, because this only affects the order of removal.
        let _ = fs::write(self.place(key).join(USED_FILE), b"");
        Some(environment)
    }

    pub(super) fn complete(&self, key: &str) -> Option<Complete> {
        serde_json::from_slice(&fs::read(self.place(key).join(COMPLETE_FILE)).ok()?).ok()
    }

    /// `key` may be any text, because other nodes send it.
    pub(super) fn origin(&self, key: &str) -> Option<Origin> {
        let path = is_key(key).then(|| self.place(key).join(ORIGIN_FILE))?;
        serde_json::from_slice(&job_files::read(&path).ok()?).ok()
    }

    pub(super) fn write_origin(&self, key: &str, origin: &Origin) -> io::Result<()> {
        write_json(&self.place(key).join(ORIGIN_FILE), origin)
    }

    /// Creates an empty directory for a build. Removes the files of an earlier build.
    pub(super) fn clear(&self, key: &str) -> io::Result<PathBuf> {
        let place = self.place(key);
        self.remove(key)?;
        fs::create_dir_all(&place)?;
        let notes = self.dir.join(UNSYNCED_DIR);
        fs::create_dir_all(&notes)?;
        fs::write(notes.join(key), boot_id()?)?;
        job_files::sync_paths(&self.dir, &[notes, self.dir.clone()])?;
        Ok(place)
    }

    /// Empties the caches of the installers if a build of an earlier boot has not synced them. uv and conda would link
    /// the files that a power cut has emptied into the next environment.
    fn drop_unsynced_caches(&self) -> io::Result<()> {
        let entries = |name| match fs::read_dir(self.dir.join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            listed => listed?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>(),
        };
        let notes = entries(UNSYNCED_DIR)?;
        let boot = boot_id()?;
        if notes.iter().all(|note| fs::read_to_string(note).is_ok_and(|noted| noted == boot)) {
            return Ok(());
        }
        for cache in entries("cache")? {
            let trash = tempfile::Builder::new().prefix(TRASH_PREFIX).tempdir_in(&self.dir)?.keep();
            fs::rename(cache, trash.join("cache"))?;
        }
        job_files::sync_paths(&self.dir, &[self.dir.join("cache")])?;
        notes.iter().try_for_each(fs::remove_file)
    }

    /// Records the process group that builds the environment `key`.
    pub(super) fn note_building(&self, key: &str, group: i32) -> io::Result<()> {
        let building = Building { group, started: started(group).unwrap_or(0), boot: boot_id().unwrap_or_default() };
        fs::write(self.place(key).join(BUILDING_FILE), serde_json::to_vec(&building)?)
    }

    /// Marks the environment `key` as complete. First makes all its files durable and its directories read-only, and
    /// then writes the marker.
    pub(super) fn finish(&self, key: &str, python: &str, tool: &str) -> io::Result<()> {
        let place = self.place(key);
        let bytes = job_files::take_over(&place.join(VENV), SEALED)?;
        if place.join(PROJECT).exists() {
            // Packages that were installed with `-e` stay in this directory.
            job_files::take_over(&place.join(PROJECT), SEALED)?;
        }
        let built_unix_s = unix_s(SystemTime::now());
        let complete = Complete { python: python.to_owned(), tool: tool.to_owned(), bytes, built_unix_s };
        let _ = fs::remove_file(place.join(BUILDING_FILE));
        let files = InstalledFiles::read(&place.join(VENV), &self.files_of_recent())?;
        self.write_files(key, &files)?;
        self.note_files(key, &files);
        let directory = File::open(&place)?;
        // There are tens of thousands of files, so one sync of the whole file system is cheaper than one per file.
        rustix::fs::syncfs(&directory)?;
        if let Err(error) = fs::remove_file(self.dir.join(UNSYNCED_DIR).join(key)) {
            tracing::debug!(environment = key, %error, "the caches of the installers may be emptied after a reboot");
        }
        let mut file = tempfile::NamedTempFile::new_in(&place)?;
        file.write_all(&serde_json::to_vec(&complete)?)?;
        file.as_file().sync_all()?;
        file.persist(place.join(COMPLETE_FILE))?;
        directory.sync_all()
    }

    /// Returns all complete environments, least recently used first.
    pub(super) fn list(&self) -> Vec<Listed> {
        let mut listed: Vec<Listed> = self
            .keys()
            .into_iter()
            .filter_map(|id| {
                let complete = self.complete(&id)?;
                let Complete { python, tool, bytes, built_unix_s } = complete;
                let used_unix_s = self.used_unix_s(&id).unwrap_or(built_unix_s);
                Some(Listed { id, python, tool, bytes, built_unix_s, used_unix_s })
            })
            .collect();
        listed.sort_by(|a, b| (a.used_unix_s, &a.id).cmp(&(b.used_unix_s, &b.id)));
        listed
    }

    /// Time of the last use in seconds since 1970. `None` if no job has used the environment yet.
    pub(super) fn used_unix_s(&self, key: &str) -> Option<u64> {
        let used = fs::metadata(self.place(key).join(USED_FILE)).and_then(|meta| meta.modified());
        used.ok().map(unix_s)
    }

    /// Moves the environment `key` away, so that [`EnvironmentStore::sweep`] can remove it. The rename is atomic, so no incomplete
    /// environment is visible.
    pub(super) fn discard(&self, key: &str) -> io::Result<Option<PathBuf>> {
        let aside = tempfile::Builder::new().prefix(TRASH_PREFIX).tempdir_in(&self.dir)?.keep();
        match fs::rename(self.place(key), aside.join(key)) {
            Ok(()) => Ok(Some(aside)),
            Err(error) => {
                let _ = fs::remove_dir(&aside);
                if error.kind() == io::ErrorKind::NotFound { Ok(None) } else { Err(error) }
            }
        }
    }

    /// Removes the environment `key`. Stops a build of an earlier daemon if it still runs.
    pub(super) fn remove(&self, key: &str) -> io::Result<()> {
        if let Ok(bytes) = fs::read(self.place(key).join(BUILDING_FILE)) {
            end_build(&bytes);
        }
        if let Some(aside) = self.discard(key)? {
            // Files that cannot be removed now are removed at the next start.
            let _ = job_files::remove_tree(&aside);
        }
        Ok(())
    }

    /// Removes the files of an earlier daemon: incomplete environments, and those that were already moved away. Also
    /// stops their builds if they still run. Call it only at startup, before the first build.
    pub(super) fn sweep(&self) -> io::Result<()> {
        for key in self.incomplete() {
            self.remove(&key)?;
        }
        self.drop_unsynced_caches()?;
        for entry in fs::read_dir(&self.dir)?.flatten() {
            if entry.file_name().to_string_lossy().starts_with(TRASH_PREFIX) {
                let _ = job_files::remove_tree(entry.path());
            }
        }
        Ok(())
    }

    /// Returns the keys of environments that are being built, failed or were aborted.
    pub(super) fn incomplete(&self) -> Vec<String> {
        self.keys().into_iter().filter(|key| self.complete(key).is_none()).collect()
    }

    fn keys(&self) -> Vec<String> {
        let Ok(entries) = fs::read_dir(&self.dir) else { return Vec::new() };
        let names = entries.flatten().filter_map(|entry| entry.file_name().into_string().ok());
        names.filter(|name| is_key(name)).collect()
    }
}

fn is_key(name: &str) -> bool {
    name.len() == KEY_CHARS && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Stops the build of a killed daemon, if the process group still belongs to it.
fn end_build(bytes: &[u8]) {
    let Ok(building) = serde_json::from_slice::<Building>(bytes) else { return };
    let same = building.boot == boot_id().unwrap_or_default() && started(building.group) == Some(building.started);
    if let (true, Some(group)) = (same && building.group > 1, Pid::from_raw(building.group)) {
        // The process kills everything that it has started, and then exits.
        let _ = kill_process_group(group, Signal::TERM);
    }
}

/// The start time of the process in clock ticks since boot.
fn started(pid: i32) -> Option<u64> {
    let stat = job_files::processes::stat(pid.try_into().ok()?).ok()?;
    Some(stat.starttime)
}

pub(super) fn unix_s(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}

/// Total size of the files below `dir` in bytes.
pub(super) fn size_of(dir: &Path) -> u64 {
    let Ok(entries) = fs::read_dir(dir) else { return 0 };
    entries
        .flatten()
        .map(|entry| match entry.metadata() {
            Ok(meta) if meta.is_dir() => size_of(&entry.path()),
            Ok(meta) => meta.len(),
            Err(_) => 0,
        })
        .sum()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;
    use fixtures::attack::attack_lenient;
    use fixtures::golden::{Sample, check};

    const KEY: &str = "0123456789abcdef0123456789abcdef";

    fn built(store: &EnvironmentStore, key: &str) {
        let place = store.clear(key).unwrap();
        fs::create_dir_all(place.join("venv/bin")).unwrap();
        fs::write(place.join("venv/bin/python"), "x".repeat(100)).unwrap();
    }

    #[test]
    fn caches_go_if_a_build_of_another_boot_has_not_synced_them() {
        let dir = tempfile::tempdir().unwrap();
        let store = EnvironmentStore::new(dir.path());
        let cached = dir.path().join("cache/uv/archive");
        fs::create_dir_all(&cached).unwrap();
        store.clear(KEY).unwrap();
        store.sweep().unwrap();
        assert!(cached.exists());
        fs::write(dir.path().join(UNSYNCED_DIR).join(KEY), "another boot").unwrap();
        store.sweep().unwrap();
        assert!(!cached.exists());
    }

    #[test]
    fn only_finished_environments_are_found_and_the_others_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let store = EnvironmentStore::new(dir.path());
        built(&store, KEY);
        assert_eq!(store.get(KEY), None);
        store.finish(KEY, "3.11.7", "uv").unwrap();
        assert!(store.get(KEY).is_some());
        let half = KEY.replace('0', "f");
        built(&store, &half);
        fs::create_dir(dir.path().join("trash-x")).unwrap();
        fs::create_dir(dir.path().join("cache")).unwrap();
        store.sweep().unwrap();
        assert!(!store.place(&half).exists() && !dir.path().join("trash-x").exists());
        assert!(dir.path().join("cache").exists() && store.get(KEY).is_some());
        let listed = store.list();
        assert_eq!((listed.len(), listed[0].bytes, listed[0].tool.as_str()), (1, 100, "uv"));
    }

    #[test]
    fn changes_by_a_job_do_not_affect_the_next_one() {
        let dir = tempfile::tempdir().unwrap();
        let mut store = EnvironmentStore::new(dir.path());
        let allow = |path: &Path| fs::set_permissions(path, fs::Permissions::from_mode(0o700)).unwrap();
        for is_restarted in [false, true] {
            built(&store, KEY);
            store.finish(KEY, "3.11.7", "uv").unwrap();
            let (bin, python) = (store.venv(KEY).join("bin"), store.venv(KEY).join("bin/python"));
            if is_restarted {
                store = EnvironmentStore::new(dir.path());
            }
            assert!(store.is_intact(KEY));
            // Python adds files in the same way, and another environment that shares a file changes its stat.
            allow(&bin);
            fs::write(bin.join("a.pyc"), "").unwrap();
            fs::hard_link(&python, dir.path().join(format!("shared-{is_restarted}"))).unwrap();
            assert!(store.is_intact(KEY) && store.get(KEY).is_some());
            assert!(!bin.join("a.pyc").exists());
            let mode = fs::metadata(&bin).unwrap().permissions().mode();
            assert_eq!(mode & 0o222, 0, "the directory must be read-only again");

            fs::write(&python, "y".repeat(100)).unwrap();
            assert!(!store.is_intact(KEY));
            assert_eq!(
                (store.get(KEY), store.incomplete()),
                (None, vec![KEY.to_owned()]),
                "the environment must be built again"
            );
        }
        built(&store, KEY);
        store.finish(KEY, "3.11.7", "uv").unwrap();
        allow(&store.venv(KEY).join("bin"));
        fs::remove_file(store.venv(KEY).join("bin/python")).unwrap();
        assert!(!store.is_intact(KEY));
    }

    #[test]
    fn a_finished_environment_is_read_only_and_can_be_removed() {
        let dir = tempfile::tempdir().unwrap();
        let store = EnvironmentStore::new(dir.path());
        built(&store, KEY);
        store.finish(KEY, "3.11.7", "pip").unwrap();
        let mode = fs::metadata(store.venv(KEY).join("bin")).unwrap().permissions().mode();
        assert_eq!(mode & 0o222, 0);
        let aside = store.discard(KEY).unwrap().expect("it was there");
        assert_eq!((store.get(KEY), store.discard(KEY).unwrap()), (None, None));
        job_files::remove_tree(&aside).unwrap();
        fs::remove_dir(dir.path().join(UNSYNCED_DIR)).expect("a finished build leaves no note");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[test]
    fn an_environment_without_its_interpreter_is_not_complete() {
        let dir = tempfile::tempdir().unwrap();
        let store = EnvironmentStore::new(dir.path());
        let place = store.clear(KEY).unwrap();
        fs::create_dir_all(place.join("venv/bin")).unwrap();
        std::os::unix::fs::symlink("/no/such/python", place.join("venv/bin/python")).unwrap();
        store.finish(KEY, "3.11.7", "uv").unwrap();
        assert_eq!(store.get(KEY), None);
        fs::write(place.join(COMPLETE_FILE), "{torn").unwrap();
        assert_eq!(store.list(), []);
    }

    #[test]
    fn golden_environment_store() {
        let complete =
            Complete { python: "3.11.7".to_owned(), tool: "uv".to_owned(), bytes: 70_000, built_unix_s: 1_700_000_000 };
        let building = Building { group: 4_711, started: 123, boot: "9a1c".to_owned() };
        let json = |title: &str, value: &dyn std::fmt::Debug, text: String| Sample::text(title, &value, &text);
        let samples = [
            json("complete", &complete, serde_json::to_string(&complete).unwrap()),
            json("building", &building, serde_json::to_string(&building).unwrap()),
        ];
        check("exec.EnvironmentStore", &samples);
        for text in [serde_json::to_string(&complete).unwrap(), serde_json::to_string(&building).unwrap()] {
            let read = |bytes: &[u8]| {
                // The file is only read here. Otherwise a modified file could make the test kill an unrelated process
                // group.
                serde_json::from_slice::<Building>(bytes).is_ok() || serde_json::from_slice::<Complete>(bytes).is_ok()
            };
            attack_lenient("store", text.as_bytes(), 500, read);
        }
    }
}
