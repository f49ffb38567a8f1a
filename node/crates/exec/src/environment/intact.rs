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
use job_files::Stamp;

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
    /// Reads all files below `venv`.
    pub(super) fn read(venv: &Path) -> io::Result<Self> {
        let installed = |(path, stat): (String, Stamp)| {
            let blake3 = hash(&venv.join(&path))?;
            Ok((path, Installed { stat, blake3 }))
        };
        file_stats::look(venv)?.into_iter().map(installed).collect::<io::Result<_>>().map(Self)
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
        for (path, installed) in &mut self.0 {
            let Some(stat) = found.get(path) else { return Ok(false) };
            if installed.stat == *stat {
                continue;
            }
            // The stat also changes when another environment links the same file or removes its link.
            if hash(&venv.join(path))? != installed.blake3 {
                return Ok(false);
            }
            installed.stat = *stat;
        }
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
