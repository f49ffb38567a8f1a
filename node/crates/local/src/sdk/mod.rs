//! The Python package `foundations`, which is embedded in this program. Each version is written once to the data
//! directory, from which jobs import it. `fnode sdk install` writes it to other directories.
//!
//! The sources of the package are in `node/sdk`. `bytecode.rs` compiles them.

mod bytecode;

use crate::{EmbeddedFiles, lock};
use std::fs::{self, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytecode::Compiler;
use exec::file_stats::{self, FileStats};

/// The starts of the names of the modules that run at the start of Python in jobs. They are not installed, because the
/// first would replace a user's own.
const STARTUP_MODULES: [&str; 2] = ["sitecustomize.py", "_fnode_"];

/// Time for which a check of the package is valid for new jobs. A check takes a millisecond or more.
const CHECKED_FOR: Duration = Duration::from_millis(100);
/// Number of Python jobs after which the package is compiled. That takes about a second, which is about as long as
/// these jobs have spent on compiling parts of it.
const COMPILED_AFTER_JOBS: u64 = 5;

/// The package in the data directory. Jobs of the same user can change its files, so it is checked before a job
/// starts.
#[derive(Debug)]
pub struct Unpacked {
    package: EmbeddedFiles,
    dir: PathBuf,
    place: PathBuf,
    last_check: Mutex<LastCheck>,
    python_jobs: AtomicU64,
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
    pub fn open(package: EmbeddedFiles, dir: &Path) -> io::Result<Self> {
        let place = unpack(&package, dir)?;
        let last_check = LastCheck { at: Instant::now(), files: file_stats::look(&place)? };
        Ok(Self {
            package,
            dir: dir.to_owned(),
            place,
            last_check: Mutex::new(last_check),
            python_jobs: AtomicU64::new(0),
        })
    }

    /// The entry for `PYTHONPATH` of a new job. Files that an earlier job has changed are restored first. Blocks.
    pub fn path(&self) -> &Path {
        let mut last = lock(&self.last_check);
        if last.at.elapsed() >= CHECKED_FOR {
            if let Err(error) = self.check(&mut last.files) {
                tracing::warn!(%error, "cannot check the Python package foundations; jobs may import changed files");
            }
            last.at = Instant::now();
        }
        &self.place
    }

    /// The same without a check, for a node whose jobs cannot write there.
    #[must_use]
    pub fn protected_path(&self) -> &Path {
        &self.place
    }

    /// Counts a job that is about to start. After a few Python jobs, the package is compiled in a thread.
    pub fn note_job(self: &Arc<Self>, command: &[String]) {
        let is_python = command.iter().any(|word| word.contains("python") || word.ends_with(".py"));
        if is_python && self.python_jobs.fetch_add(1, Ordering::Relaxed) + 1 == COMPILED_AFTER_JOBS {
            let package = self.clone();
            let compile = move || {
                if let Err(error) = package.compile() {
                    tracing::info!(%error, "cannot compile the Python package foundations; jobs compile it themselves");
                }
            };
            // Without the thread, jobs only start more slowly.
            let _ = std::thread::Builder::new().name("sdk-compiler".to_owned()).spawn(compile);
        }
    }

    /// Adds the compiled modules to the package. Blocks.
    fn compile(&self) -> io::Result<()> {
        let mut compiler = Compiler::start()?;
        for (name, source) in self.package.iter().filter(|(name, _)| name.ends_with(".py")) {
            let (name, compiled) = compiler.compile(name, source)?;
            let path = self.place.join(&name);
            // A check must not find the file before its stat is known.
            let mut last = lock(&self.last_check);
            // The directory may exist already. Other errors also make the write fail.
            let _ = path.parent().map(fs::create_dir);
            let stat = job_files::Stamp::of(&write_read_only(&path, &compiled)?.metadata()?);
            last.files.insert(name, stat);
        }
        Ok(())
    }

    fn check(&self, files: &mut FileStats) -> io::Result<()> {
        if file_stats::look(&self.place).is_ok_and(|found| found == *files) {
            return Ok(());
        }
        restore(&self.package, &self.dir, files)?;
        let before = std::mem::replace(files, file_stats::look(&self.place)?);
        if files.len() < before.len() {
            // Compiled modules were removed, so the package is compiled again later.
            self.python_jobs.store(0, Ordering::Relaxed);
        }
        Ok(())
    }
}

/// Writes this version of the package to its directory below `dir` and removes all other files from it. Returns the
/// entry for `PYTHONPATH`.
///
/// # Errors
/// The I/O error. Files are replaced atomically, so they are never incomplete.
pub fn unpack(package: &EmbeddedFiles, dir: &Path) -> io::Result<PathBuf> {
    restore(package, dir, &FileStats::new())
}

/// Like [`unpack`], but keeps the files that are unchanged since they were listed in `trusted`.
fn restore(package: &EmbeddedFiles, dir: &Path, trusted: &FileStats) -> io::Result<PathBuf> {
    let place = dir.join(&version(package)[..16]);
    fs::create_dir_all(&place)?;
    for (path, stat) in file_stats::look(&place)? {
        // A job without isolation can write or change compiled modules.
        if !package.contains_key(path.as_str()) && trusted.get(&path) != Some(&stat) {
            fs::remove_file(place.join(path))?;
        }
    }
    for (name, content) in package {
        let path = place.join(name.as_ref());
        if fs::read(&path).is_ok_and(|bytes| bytes == **content) {
            continue;
        }
        fs::create_dir_all(path.parent().unwrap_or(&place))?;
        if path.is_dir() {
            job_files::remove_tree(&path)?;
        }
        write_read_only(&path, content)?;
    }
    Ok(place)
}

/// Replaces a file atomically.
fn write_read_only(path: &Path, bytes: &[u8]) -> io::Result<fs::File> {
    let mut whole = tempfile::NamedTempFile::new_in(path.parent().unwrap_or(path))?;
    whole.write_all(bytes)?;
    whole.as_file().set_permissions(Permissions::from_mode(0o444))?;
    Ok(whole.persist(path)?)
}

/// Writes all files of the package to `dir`. The directory is created if necessary, and existing files are replaced.
///
/// # Errors
/// The I/O error.
pub fn write_to(package: &EmbeddedFiles, dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut written = Vec::new();
    for (name, content) in
        package.iter().filter(|(name, _)| !STARTUP_MODULES.iter().any(|start| name.starts_with(start)))
    {
        let path = dir.join(name.as_ref());
        if let Some(parent) = path.parent() {
            std::fs::create_dir_all(parent)?;
        }
        std::fs::write(&path, content)?;
        written.push(path);
    }
    Ok(written)
}

/// Identifies the content of the package: the BLAKE3 hash of all its files, in hex.
fn version(package: &EmbeddedFiles) -> String {
    let mut hasher = blake3::Hasher::new();
    for (name, content) in package {
        hasher.update(name.as_bytes()).update(&[0]).update(&(content.len() as u64).to_le_bytes()).update(content);
    }
    hasher.finalize().to_hex().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_files_of_the_package_are_unpacked() {
        let dir = tempfile::tempdir().unwrap();
        let place = unpack(&assets::python_package(), dir.path()).unwrap();
        for name in [
            "foundations/__init__.py",
            "foundations/parameters/__init__.py",
            "foundations_contrib/utils.py",
            "foundations_orbit/__init__.py",
            "foundations_production/__init__.py",
            "hydra_plugins/fnode_launcher.py",
        ] {
            assert!(place.join(name).is_file(), "{name}");
        }
        assert_eq!(unpack(&assets::python_package(), dir.path()).unwrap(), place);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "there are no other directories");
    }

    #[test]
    fn python_uses_the_compiled_modules_until_a_job_changes_them() {
        let dir = tempfile::tempdir().unwrap();
        let package = Unpacked::open(assets::python_package(), dir.path()).unwrap();
        package.compile().unwrap();
        // Prints the compiled file that Python uses for each module. Fails if it would compile the source.
        let script = "import sys, importlib.util as u, importlib.machinery as m; m.SourceFileLoader.source_to_code = None\n\
            for path in sys.argv[1:]: assert m.SourceFileLoader('m', path).get_code('m').co_filename == path\n\
            print(*map(u.cache_from_source, sys.argv[1:]), sep='\\n')";
        let sources = ["foundations/tune.py", "foundations/_client.py"].map(|name| package.place.join(name));
        let done = std::process::Command::new("python3").args(["-IB", "-c", script]).args(sources).output().unwrap();
        assert!(done.status.success(), "{done:?}");
        let printed = String::from_utf8(done.stdout).unwrap();
        let (changed, unchanged) = printed.trim().split_once('\n').unwrap();
        fs::set_permissions(changed, Permissions::from_mode(0o644)).unwrap();
        package.python_jobs.store(COMPILED_AFTER_JOBS, Ordering::Relaxed);
        package.check(&mut lock(&package.last_check).files).unwrap();
        assert_eq!(package.python_jobs.load(Ordering::Relaxed), 0, "the package is compiled again");
        assert!(!Path::new(changed).exists() && Path::new(unchanged).exists());
    }

    #[test]
    fn changes_by_a_job_do_not_affect_later_jobs() {
        let dir = tempfile::tempdir().unwrap();
        let mut package = Arc::new(Unpacked::open(assets::python_package(), dir.path()).unwrap());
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
                package = Arc::new(Unpacked::open(assets::python_package(), dir.path()).unwrap());
            } else {
                // Pretend that the last job started a while ago.
                let earlier = Instant::now().checked_sub(CHECKED_FOR).unwrap();
                lock(&package.last_check).at = earlier;
            }
            let place = package.path();
            assert_eq!(fs::read(&init).unwrap(), whole);
            assert!(!compiled.exists() && place.join("foundations_orbit/__init__.py").exists());
        }
    }
}
