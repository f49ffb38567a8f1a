//! Determines what takes space on the disk of this node, for `fnode gc`.

use std::collections::BTreeSet;
use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use local::home::Home;

/// Unit of `MetadataExt::blocks` in bytes.
const BLOCK: u64 = 512;

/// Files with the same purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskUse {
    /// The purpose of the files, for users.
    pub what: &'static str,
    pub bytes: u64,
}

/// The disk usage of a node, the largest part first. Files that are linked several times count once. Reads all
/// directories of the node, which takes up to some seconds.
pub fn disk_usage(home: &Home) -> Vec<DiskUse> {
    let environments = home.environments();
    let downloads = environments.join("cache");
    let logs = vec![home.daemon_log(), home.daemon_log().with_extension("log.1"), home.run().join("runner.log")];
    let (homes, reserve) = (home.homes(), store::DiskReserve::of(&home.store()).path().to_owned());
    let parts = [
        ("files of jobs and large cached results", vec![home.blobs().canonicalize().unwrap_or_else(|_| home.blobs())]),
        ("small cached results", vec![home.cache()]),
        ("journal of the cluster", vec![home.store()]),
        ("reserve for a full disk", vec![reserve.clone()]),
        ("directories of running jobs", vec![home.jobs()]),
        ("home directories of jobs", vec![homes.clone()]),
        ("logs of this node", logs),
        ("Python environments", vec![environments]),
        ("downloaded Python packages", vec![downloads.clone()]),
    ];
    let mut seen = BTreeSet::new();
    let mut usage: Vec<DiskUse> = parts
        .into_iter()
        .map(|(what, roots)| {
            // These three lie inside of other parts.
            let skipped = [&downloads, &homes, &reserve]
                .into_iter()
                .find(|inner| roots.iter().any(|root| inner.parent() == Some(root.as_path())));
            let skipped = skipped.map(PathBuf::as_path);
            DiskUse { what, bytes: roots.iter().map(|root| bytes_below(root, skipped, &mut seen)).sum() }
        })
        .collect();
    usage.sort_by_key(|part| std::cmp::Reverse(part.bytes));
    usage
}

/// The space that `root` and everything below it take on the disk. Skips files in `seen`, and adds those that have
/// several links.
pub(super) fn bytes_below(root: &Path, skipped: Option<&Path>, seen: &mut BTreeSet<(u64, u64)>) -> u64 {
    let mut is_new = |meta: &Metadata| meta.nlink() < 2 || seen.insert((meta.dev(), meta.ino()));
    let mut bytes = 0;
    let mut pending: Vec<PathBuf> = vec![root.to_owned()];
    while let Some(path) = pending.pop() {
        // Files can disappear at any moment, and jobs can make directories that the node cannot read.
        let Ok(meta) = fs::symlink_metadata(&path) else { continue };
        if meta.is_dir() {
            let entries = fs::read_dir(&path).into_iter().flatten().flatten().map(|entry| entry.path());
            pending.extend(entries.filter(|path| skipped != Some(path.as_path())));
            bytes += meta.blocks() * BLOCK;
        } else if is_new(&meta) {
            bytes += meta.blocks() * BLOCK;
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn linked_files_count_once_and_the_largest_part_comes_first() {
        let dir = tempfile::tempdir().unwrap();
        let home = Home::new(dir.path());
        let write = |path: PathBuf, kib: usize| {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            // Some file systems compress files.
            fs::write(&path, (0..kib * 1_024).map(|at| (at * at / 7) as u8 ^ (at >> 8) as u8).collect::<Vec<_>>())
                .unwrap();
            path
        };
        write(home.blobs().join("a"), 64);
        let package = write(home.environments().join("cache/uv/package"), 2_048);
        fs::create_dir_all(home.environments().join("1/venv")).unwrap();
        fs::hard_link(package, home.environments().join("1/venv/package")).unwrap();
        write(home.environments().join("cache/pip/package"), 512);
        let usage = disk_usage(&home);
        let names: Vec<&str> = usage.iter().take(3).map(|part| part.what).collect();
        let expected = ["Python environments", "downloaded Python packages", "files of jobs and large cached results"];
        assert_eq!(names, expected, "{usage:?}");
        assert!(usage[0].bytes < 3 << 20 && usage[1].bytes < 1 << 20, "{usage:?}");
    }
}
