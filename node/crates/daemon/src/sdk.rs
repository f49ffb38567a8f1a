//! The Python package `foundations`, which is embedded in this program. Each version is written once to the data
//! directory, from which jobs import it. `fnode sdk install` writes it to other directories.
//!
//! This file does not run Python. The sources of the package are in `node/sdk`.

use std::fs::{self, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use rust_embed::RustEmbed;

use exec::file_stats::{self, FileStats};

/// The files of the package, with their paths below `node/sdk`.
#[derive(RustEmbed)]
#[folder = "../../sdk/"]
#[include = "foundations/*"]
#[include = "foundations_contrib/*"]
#[include = "foundations_orbit/*"]
#[include = "foundations_production/*"]
#[include = "lab_client/*"]
#[exclude = "*.pyc"]
struct Package;

/// Time for which a check of the package is valid for new jobs. A check takes about 0.1 ms.
const CHECKED_FOR: Duration = Duration::from_millis(100);

/// The package in the data directory. Jobs of the same user can change its files, so it is checked before a job
/// starts.
#[derive(Debug)]
pub(crate) struct Unpacked {
    dir: PathBuf,
    place: PathBuf,
    last_check: Mutex<LastCheck>,
}

#[derive(Debug)]
struct LastCheck {
    at: Instant,
    files: FileStats,
}

impl Unpacked {
    /// Writes the package to a directory below `dir`.
    ///
    /// # Errors
    /// The I/O error.
    pub(crate) fn open(dir: &Path) -> io::Result<Self> {
        let place = unpack(dir)?;
        let last_check = LastCheck { at: Instant::now(), files: file_stats::look(&place)? };
        Ok(Self { dir: dir.to_owned(), place, last_check: Mutex::new(last_check) })
    }

    /// The entry for `PYTHONPATH` of a new job. Files that an earlier job has changed are restored first.
    pub(crate) fn path(&self) -> &Path {
        let mut last = self.last_check.lock().unwrap_or_else(PoisonError::into_inner);
        if last.at.elapsed() >= CHECKED_FOR {
            if let Err(error) = self.check(&mut last.files) {
                tracing::warn!(%error, "cannot check the Python package foundations; jobs may import changed files");
            }
            last.at = Instant::now();
        }
        &self.place
    }

    fn check(&self, files: &mut FileStats) -> io::Result<()> {
        if file_stats::look(&self.place).is_ok_and(|found| found == *files) {
            return Ok(());
        }
        unpack(&self.dir)?;
        *files = file_stats::look(&self.place)?;
        Ok(())
    }
}

/// Writes this version of the package to its directory below `dir` and removes all other files from it. Returns the
/// entry for `PYTHONPATH`.
///
/// # Errors
/// The I/O error. Files are replaced atomically, so they are never incomplete.
pub fn unpack(dir: &Path) -> io::Result<PathBuf> {
    let place = dir.join(&version()[..16]);
    fs::create_dir_all(&place)?;
    for path in file_stats::look(&place)?.into_keys().filter(|path| Package::get(path).is_none()) {
        // Python writes compiled modules next to the sources. They are also removed, because a job could have changed
        // them.
        fs::remove_file(place.join(path))?;
    }
    for name in Package::iter() {
        let path = place.join(name.as_ref());
        let Some(file) = Package::get(&name) else { continue };
        if fs::read(&path).is_ok_and(|bytes| bytes == *file.data) {
            continue;
        }
        let parent = path.parent().unwrap_or(&place);
        fs::create_dir_all(parent)?;
        if path.is_dir() {
            job_files::remove_tree(&path)?;
        }
        let mut whole = tempfile::NamedTempFile::new_in(parent)?;
        whole.write_all(&file.data)?;
        whole.as_file().set_permissions(Permissions::from_mode(0o444))?;
        whole.persist(&path)?;
    }
    Ok(place)
}

/// Writes all files of the package to `dir`. The directory is created if necessary, and existing files are replaced.
///
/// # Errors
/// The I/O error.
pub fn write_to(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut written = Vec::new();
    for name in Package::iter() {
        let path = dir.join(name.as_ref());
        if let Some(parent) = path.parent() {
            std::fs::create_dir_all(parent)?;
        }
        if let Some(file) = Package::get(&name) {
            std::fs::write(&path, file.data)?;
            written.push(path);
        }
    }
    Ok(written)
}

/// Identifies the content of the package: the BLAKE3 hash of all its files, in hex.
fn version() -> String {
    let mut hasher = blake3::Hasher::new();
    let mut names: Vec<_> = Package::iter().collect();
    names.sort();
    for name in names {
        hasher.update(name.as_bytes()).update(&[0]);
        if let Some(file) = Package::get(&name) {
            hasher.update(&(file.data.len() as u64).to_le_bytes()).update(&file.data);
        }
    }
    hasher.finalize().to_hex().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_files_of_the_package_are_unpacked() {
        let dir = tempfile::tempdir().unwrap();
        let place = unpack(dir.path()).unwrap();
        for name in [
            "foundations/__init__.py",
            "foundations/parameters/__init__.py",
            "foundations_contrib/utils.py",
            "foundations_orbit/__init__.py",
            "foundations_production/__init__.py",
        ] {
            assert!(place.join(name).is_file(), "{name}");
        }
        assert_eq!(unpack(dir.path()).unwrap(), place);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "there are no other directories");
    }

    #[test]
    fn changes_by_a_job_do_not_affect_later_jobs() {
        let dir = tempfile::tempdir().unwrap();
        let mut package = Unpacked::open(dir.path()).unwrap();
        let init = package.path().join("foundations/__init__.py");
        let whole = fs::read(&init).unwrap();
        let compiled = package.path().join("foundations/__pycache__/__init__.cpython-311.pyc");
        for is_restarted in [false, true] {
            fs::set_permissions(&init, Permissions::from_mode(0o644)).unwrap();
            fs::write(&init, "changed = True").unwrap();
            fs::create_dir_all(compiled.parent().unwrap()).unwrap();
            fs::write(&compiled, "changed too").unwrap();
            job_files::remove_tree(package.path().join("foundations_orbit")).unwrap();
            if is_restarted {
                package = Unpacked::open(dir.path()).unwrap();
            } else {
                // Pretend that the last job started a while ago.
                let earlier = Instant::now().checked_sub(CHECKED_FOR).unwrap();
                package.last_check.lock().unwrap().at = earlier;
            }
            let place = package.path();
            assert_eq!(fs::read(&init).unwrap(), whole);
            assert!(!compiled.exists() && place.join("foundations_orbit/__init__.py").exists());
        }
    }
}
