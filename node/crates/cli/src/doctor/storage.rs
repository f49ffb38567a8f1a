//! Checks of the data directory and its disk, including the time until a write is durable.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use proto::ByteSize;

use super::{CheckResult, Context};
use crate::data_directory;
use exec::inventory::machine::disk_free;

/// With less free space, the node cannot accept larger jobs.
const SPACE_FAIL: ByteSize = ByteSize(1 << 30);
/// An environment with a deep-learning framework takes about 6 GB.
const SPACE_WARN: ByteSize = ByteSize(10 << 30);
/// Each submission waits for one sync. Above this duration, users notice it.
const SYNC_WARN: Duration = Duration::from_millis(30);
const SYNCS: usize = 15;
const SYNC_BUDGET: Duration = Duration::from_secs(1);

/// Numbers of file systems from the kernel's `magic.h`.
const TMPFS: i64 = 0x0102_1994;
const RAMFS: i64 = 0x8584_58f6;

pub(super) fn directory(context: &Context) -> CheckResult {
    let shown = context.home.display();
    let place = match existing(&context.home) {
        Some(place) if place.is_dir() => place,
        _ => return CheckResult::fail(format!("{shown} is not a directory"), "choose another directory with --home"),
    };
    if let Err(error) = tempfile::NamedTempFile::new_in(&place) {
        let repair = if error.kind() == std::io::ErrorKind::ReadOnlyFilesystem {
            "check its file system (dmesg may have the cause) and mount it for writing".to_owned()
        } else {
            format!("make {} writable for this user", place.display())
        };
        let remedy = format!("{repair}, or choose another directory with --home");
        return CheckResult::fail(format!("{shown} cannot be written: {error}"), remedy);
    }
    if let Err(error) = data_directory::check(&context.home) {
        let text = error.to_string();
        let (finding, remedy) = text.rsplit_once("; ").unwrap_or_default();
        return CheckResult::fail(finding, remedy);
    }
    match (file_system(&place), data_directory::network_file_system(&place)) {
        (Some(TMPFS | RAMFS), _) => CheckResult::warn(
            format!("{shown} is in memory: all jobs are lost when this machine restarts, and files use up memory"),
            "choose a directory on a disk with --home",
        ),
        (_, Some(name)) => {
            let finding =
                format!("{shown} is on the network file system {name}: it is slow, and a failure of its server");
            CheckResult::warn(finding + " stops this node", "choose a directory on a local disk with FNODE_HOME")
        }
        _ => CheckResult::ok(format!("{shown} is writable")),
    }
}

pub(super) fn space(context: &Context) -> CheckResult {
    let files = context.home.join("blobs");
    let dir = if files.is_symlink() && disk_free(&files) < disk_free(&context.home) { &files } else { &context.home };
    let free = disk_free(dir);
    let finding = format!("{free} free for {}", dir.display());
    let remedy = "free some space (fnode gc), or choose another disk with --home";
    if free < SPACE_FAIL {
        CheckResult::fail(finding, remedy)
    } else if free < SPACE_WARN {
        CheckResult::warn(finding + "; one Python environment can take 6 GB", remedy)
    } else {
        CheckResult::ok(finding)
    }
}

pub(super) fn sync(context: &Context) -> CheckResult {
    let Some(place) = existing(&context.home) else {
        return CheckResult::skipped("there is no directory for the test");
    };
    match median_sync(&place) {
        Err(error) => CheckResult::skipped(format!("{} cannot be written: {error}", place.display())),
        Ok(median) => {
            let finding = format!("a write is durable after {:.1} ms (fdatasync, median)", median.as_secs_f64() * 1e3);
            if median > SYNC_WARN {
                let remedy = "each submission waits for this; choose a faster disk with --home, \
                              or check which program uses the disk";
                CheckResult::warn(finding, remedy)
            } else {
                CheckResult::ok(finding)
            }
        }
    }
}

/// `path`, or its nearest existing parent.
fn existing(path: &Path) -> Option<PathBuf> {
    path.ancestors().find(|path| path.exists()).map(Path::to_path_buf)
}

fn file_system(path: &Path) -> Option<i64> {
    rustix::fs::statfs(path).ok().map(|stat| stat.f_type)
}

fn median_sync(dir: &Path) -> std::io::Result<Duration> {
    let mut file = tempfile::NamedTempFile::new_in(dir)?;
    let start = Instant::now();
    let mut times = Vec::with_capacity(SYNCS);
    while times.len() < SYNCS && start.elapsed() < SYNC_BUDGET {
        let before = Instant::now();
        // Data is appended like in the journal, because the new length of the file must also become durable.
        file.write_all(&[0; 4096])?;
        rustix::fs::fdatasync(file.as_file())?;
        times.push(before.elapsed());
    }
    times.sort_unstable();
    Ok(times[times.len() / 2])
}

#[cfg(test)]
mod tests {
    use super::super::Verdict;
    use super::*;

    #[test]
    fn a_data_directory_that_is_a_file_or_below_a_file_fails() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for home in [file.path().to_path_buf(), file.path().join("below")] {
            assert_eq!(directory(&Context::new(&home, 0, false)).state, Verdict::Bad);
        }
    }

    #[test]
    fn a_missing_data_directory_is_judged_by_its_parent() {
        let dir = tempfile::tempdir().unwrap();
        let context = Context::new(&dir.path().join("not/yet"), 0, false);
        assert!(matches!(directory(&context).state, Verdict::Good | Verdict::Warning));
        assert!(sync(&context).finding.contains("ms"));
        assert!(!dir.path().join("not").exists());
    }

    #[test]
    fn a_data_directory_in_memory_is_a_warning() {
        if file_system(Path::new("/dev/shm")) != Some(TMPFS) {
            eprintln!("skipped: /dev/shm is not a tmpfs");
            return;
        }
        let verdict = directory(&Context::new(Path::new("/dev/shm/fnode"), 0, false));
        assert!(verdict.state == Verdict::Warning && verdict.finding.contains("in memory"), "{verdict:?}");
    }
}
