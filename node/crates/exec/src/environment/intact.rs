//! Checks whether a finished environment still has its original files. Jobs run in it, and a job that changes a file
//! would affect the results of later jobs. The file `files.json` contains the hash of each file. A hash is calculated
//! again only if the stat of the file has changed.

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::file_stats::{self, FileStats};
use job_files::{Stamp, in_parallel};

/// Minimum number of files for each thread that hashes them.
const FILES_PER_THREAD: usize = 64;

/// A file as it was installed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Installed {
    /// Releases up to 0.4.0 have another field in its place, so their files are hashed once more.
    #[serde(default, rename = "stamp")]
    stat: Stamp,
    /// The BLAKE3 hash of the content in hexadecimal. For a link, the hash of its target.
    blake3: String,
}

/// The content of `files.json`: all files of an environment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct InstalledFiles(BTreeMap<String, Installed>);

impl InstalledFiles {
    /// Reads the files below `venv`, except those that it shares with `earlier` environments.
    pub(super) fn read(venv: &Path, earlier: &[Self]) -> io::Result<Self> {
        let (mut files, mut unread) = (BTreeMap::new(), Vec::new());
        for (path, stat) in file_stats::look(venv)? {
            // The new link has changed only the change time.
            match earlier.iter().filter_map(|other| other.0.get(&path)).find(|it| it.stat.has_same_bytes(&stat)) {
                Some(same) => drop(files.insert(path, Installed { stat, blake3: same.blake3.clone() })),
                None => unread.push((path, stat)),
            }
        }
        files.extend(hash_all(venv, &unread)?);
        Ok(Self(files))
    }

    /// A hash of the paths and stats of all files.
    pub(super) fn fingerprint(&self) -> blake3::Hash {
        fingerprint(self.0.iter().map(|(path, file)| (path, &file.stat)))
    }

    /// Checks that all files exist with their original content. Removes additional files, because Python and some
    /// packages write files next to the modules that they import, if they have permission.
    pub(super) fn restore(&mut self, venv: &Path, found: &FileStats) -> io::Result<bool> {
        for path in found.keys().filter(|path| !self.0.contains_key(*path)) {
            remove(&venv.join(path))?;
        }
        let mut changed = Vec::new();
        for (path, installed) in &self.0 {
            let Some(stat) = found.get(path) else { return Ok(false) };
            // The stat also changes when another environment links the same file or removes its link.
            changed.extend((installed.stat != *stat).then(|| (path.clone(), *stat)));
        }
        let now = hash_all(venv, &changed)?;
        if now.iter().any(|(path, file)| self.0[path].blake3 != file.blake3) {
            return Ok(false);
        }
        self.0.extend(now);
        Ok(true)
    }
}

/// A hash of paths and stats.
pub(super) fn fingerprint<'a>(files: impl Iterator<Item = (&'a String, &'a Stamp)>) -> blake3::Hash {
    let mut hasher = blake3::Hasher::new();
    for (path, stat) in files {
        // Paths never contain the byte 0, so it is a safe separator.
        let numbers = [stat.inode, stat.size, stat.ctime_ns.cast_unsigned()].map(u64::to_le_bytes);
        hasher.update(path.as_bytes()).update(&[0]).update(numbers.as_flattened());
    }
    hasher.finalize()
}

fn hash_all(venv: &Path, files: &[(String, Stamp)]) -> io::Result<Vec<(String, Installed)>> {
    let mut hashed = Vec::with_capacity(files.len());
    let read = |(path, _): &(String, Stamp)| hash(&venv.join(path));
    in_parallel(files, FILES_PER_THREAD, read, |at, blake3| {
        let (path, stat) = files[at].clone();
        blake3.map(|blake3| hashed.push((path, Installed { stat, blake3 })))
    })?;
    Ok(hashed)
}

fn hash(path: &Path) -> io::Result<String> {
    let mut hasher = blake3::Hasher::new();
    if fs::symlink_metadata(path)?.is_symlink() {
        hasher.update(fs::read_link(path)?.as_os_str().as_bytes());
    } else {
        hasher.update_reader(File::open(path)?)?;
    }
    Ok(hasher.finalize().to_hex().to_string())
}

/// Removes a file from a read-only directory.
fn remove(path: &Path) -> io::Result<()> {
    let Some(dir) = path.parent() else { return Ok(()) };
    let mode = fs::metadata(dir)?.permissions().mode();
    fs::set_permissions(dir, Permissions::from_mode(mode | 0o200))?;
    let removed = fs::remove_file(path);
    fs::set_permissions(dir, Permissions::from_mode(mode & !0o222))?;
    removed
}

#[cfg(test)]
mod tests {
    use super::*;
    use fixtures::attack::attack_lenient;
    use fixtures::golden::{Sample, check};

    #[test]
    fn shared_files_keep_their_hashes_and_others_are_read() {
        let tmp = tempfile::tempdir().unwrap();
        let [old, new] = ["old", "new"].map(|name| tmp.path().join(name));
        for (venv, version) in [(&old, "1"), (&new, "2")] {
            fs::create_dir(venv).unwrap();
            fs::write(venv.join("upgraded.py"), version).unwrap();
        }
        fs::write(old.join("shared.py"), "same").unwrap();
        let earlier = [InstalledFiles::read(&old, &[]).unwrap()];
        fs::hard_link(old.join("shared.py"), new.join("shared.py")).unwrap();
        let mut files = InstalledFiles::read(&new, &earlier).unwrap();
        assert_eq!(files, InstalledFiles::read(&new, &[]).unwrap());
        fs::write(old.join("shared.py"), "changed").unwrap();
        assert!(!files.restore(&new, &file_stats::look(&new).unwrap()).unwrap());
    }

    #[test]
    fn golden_installed_files() {
        let stat = r#"{"inode":42,"size":5,"mode":33188,"changed":[1700000000,7]}"#;
        let older = format!(r#"{{"lib/a.py":{{"stat":{stat},"blake3":"ab12"}}}}"#);
        let older = Sample::text("up to 0.4.0", &serde_json::from_str::<InstalledFiles>(&older).unwrap(), &older);
        let stamp = r#"{"size":5,"mtime_ns":6,"ctime_ns":7,"inode":42}"#;
        let text = format!(r#"{{"lib/a.py":{{"stamp":{stamp},"blake3":"ab12"}}}}"#);
        let files: InstalledFiles = serde_json::from_str(&text).unwrap();
        assert_eq!(serde_json::to_string(&files).unwrap(), text);
        check("exec.InstalledFiles", &[older, Sample::text("one file", &files, &text)]);
        attack_lenient("installed files", text.as_bytes(), 500, |bytes| {
            serde_json::from_slice::<InstalledFiles>(bytes).is_ok()
        });
    }
}
