//! Describes installed packages by their files, for the cache of jobs. A lab's library that is fixed and installed again
//! keeps its version, but gets another `RECORD`.

use std::fs;
use std::io::Read as _;
use std::path::Path;

use job_files::JobDirectory;

/// The `RECORD` of torch has 1.3 MB.
const RECORD_BYTES_MAX: u64 = 32 << 20;
/// Installers write these files, so they differ between equal installations.
const OF_INSTALLER: [&str; 3] = [".dist-info/", ".pyc", "../"];

/// A line for each package of the Python in `root`, and of conda there, sorted. Blocks.
#[must_use]
pub fn of_environment(root: &Path) -> Vec<String> {
    let mut lines = Vec::from_iter(super::conda::records(root).map(|record| record.join("-")));
    for python in fs::read_dir(root.join("lib")).into_iter().flatten().flatten() {
        lines.extend(in_directory(&python.path().join("site-packages")));
    }
    lines.sort();
    lines
}

/// For each package in an entry of `sys.path`: its name, its version, and a hash of its files. Blocks.
#[must_use]
pub fn in_directory(path: &Path) -> Vec<String> {
    let Ok(directory) = path.canonicalize().and_then(|path| JobDirectory::open(&path)) else { return Vec::new() };
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    let mut lines = Vec::new();
    for name in names.filter(|name| name.ends_with(".dist-info") || name.ends_with(".egg-info")) {
        let mut record = String::new();
        let file = directory.read(&Path::new(&name).join("RECORD"));
        // The packages of a distribution often have none.
        if let Err(error) = file.and_then(|file| file.take(RECORD_BYTES_MAX).read_to_string(&mut record)) {
            tracing::trace!(%name, %error, "a package counts only by its version");
        }
        lines.push(format!("{name} {:032x}", hash_of_record(&record)));
    }
    lines
}

/// The sum of the hashes of the lines, because pip and uv write them in different orders.
fn hash_of_record(record: &str) -> u128 {
    let is_own = |line: &&str| !OF_INSTALLER.iter().any(|part| line.contains(part));
    let hash = |line: &str| u128::from_le_bytes(blake3::hash(line.as_bytes()).as_bytes().as_chunks().0[0]);
    record.lines().filter(is_own).map(hash).fold(0, u128::wrapping_add)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn installed(record: &str) -> Vec<String> {
        let root = tempfile::tempdir().unwrap();
        let package = root.path().join("lib/python3.11/site-packages/lab-0.1.dist-info");
        fs::create_dir_all(&package).unwrap();
        fs::write(package.join("RECORD"), record).unwrap();
        of_environment(root.path())
    }

    #[test]
    fn the_files_of_a_package_count_and_its_installer_does_not() {
        let by_uv = installed("a.py,sha256=1,9\nb.so,sha256=2,9\nlab-0.1.dist-info/INSTALLER,sha256=3,2\n");
        let by_pip = "../../../bin/lab,sha256=4,9\r\n__pycache__/a.pyc,,\r\nb.so,sha256=2,9\r\na.py,sha256=1,9\r\n";
        assert_eq!(installed(by_pip), by_uv);
        assert_ne!(installed(&by_pip.replace("sha256=2", "sha256=5")), by_uv);
    }
}
