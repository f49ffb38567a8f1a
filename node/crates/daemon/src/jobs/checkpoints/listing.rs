//! Lists the files of a running job, and finds out how each of them is written.

use std::fs::{File, Metadata};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io::{self, Write as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use exec::protocol::LOG_MODE;
use job_files::JobDirectory;
use proto::checkpoint::logs::{FileContent, FileWriting};
use proto::checkpoint::moves::Directories;
use proto::checkpoint::parts::PartListing;
use proto::checkpoint::saves::{DirectoryListing, FileVersion};
use proto::directory::private::{has_git_login, is_git_config};
use proto::model::blob::{os_path, path_text};

use crate::jobs::LocalAttempt;
use crate::jobs::attempt::layout::attempt_dir;
use crate::spawn::lock;

/// Directories with longer paths are not listed. Programs cannot open them by their path.
const PATH_LEN_MAX: usize = 4_096;
/// Number of bytes that are read at each end of a changed file.
const SAMPLE_BYTES: u64 = 8_192;
/// Files in the attempt's directory with listings from its start, which survive a restart of the daemon: the saves that
/// a rank has got, and the files among the saves that the node has put there for another reason.
pub(super) const RESTORED: &str = "restored";
pub(super) const GIVEN: &str = "given";

pub(super) fn remember(run: &LocalAttempt, name: &str, files: &DirectoryListing) -> io::Result<()> {
    let path = attempt_dir(&run.context.home, run.attempt).join(name);
    job_files::append_to(&path, LOG_MODE)?.write_all(&serde_json::to_vec(files)?)
}

pub(super) fn recall(run: &LocalAttempt, name: &str) -> DirectoryListing {
    let text = std::fs::read(attempt_dir(&run.context.home, run.attempt).join(name));
    serde_json::from_slice(&text.unwrap_or_default()).unwrap_or_default()
}

pub(super) fn unix_ns(time: SystemTime) -> i64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |since| i64::try_from(since.as_nanos()).unwrap_or(i64::MAX))
}

pub(super) fn version(meta: &Metadata) -> FileVersion {
    let job_files::Stamp { size, inode, ctime_ns, .. } = job_files::Stamp::of(meta);
    FileVersion { size, inode, changed_unix_ns: ctime_ns }
}

/// The files, links and directories below `dir` that are `wanted`. What cannot be read or is never stored is left out.
pub(super) fn walk(dir: &JobDirectory, is_wanted: impl Fn(&str) -> bool) -> (DirectoryListing, Directories) {
    let (mut files, mut directories, mut pending) = (DirectoryListing::new(), Directories::new(), vec![PathBuf::new()]);
    while let Some(below) = pending.pop() {
        let Ok(opened) = dir.below(&below) else { continue };
        for name in opened.names(Path::new("")).unwrap_or_default() {
            let (path, name) = (path_text(&below.join(&name)), Path::new(&name));
            // NFS and FUSE give such names to files that are removed while they are open.
            let is_removed = name.to_str().is_some_and(|it| it.starts_with(".nfs0") || it.starts_with(".fuse_hidden"));
            let Some(Ok(meta)) = (!is_removed && is_wanted(&path)).then(|| opened.metadata(name)) else { continue };
            let is_made_again =
                || name.ends_with("__pycache__") || opened.metadata(&name.join(blobs::VENV_MARK)).is_ok();
            if meta.is_file() || meta.is_symlink() {
                files.insert(path, version(&meta));
            } else if meta.is_dir() && path.len() < PATH_LEN_MAX && !is_made_again() {
                directories
                    .insert(path, ((meta.ino(), meta.created().map_or(0, unix_ns)), version(&meta).changed_unix_ns));
                pending.push(below.join(name));
            }
        }
    }
    (files, directories)
}

/// The entries of the checkpoint directory `dir` that belong to the saves of the job.
pub(super) fn saves(run: &LocalAttempt, dir: &JobDirectory) -> (DirectoryListing, Directories) {
    let options = &run.spec.options;
    if options.checkpoint.is_none() {
        return walk(dir, |_| true);
    }
    let is_one_directory = options.checkpoint_paths.is_none();
    let (mut files, directories) = walk(dir, |path| is_one_directory || options.leads_to_saves(path));
    let given = recall(run, GIVEN);
    files.retain(|path, file| (is_one_directory || options.is_saved(path)) && given.get(path) != Some(file));
    (files, directories)
}

/// Like [`saves`], with the ways in which they are written.
pub(super) fn list(run: &LocalAttempt, dir: &JobDirectory) -> (PartListing, Directories) {
    let storing = &run.state;
    let (mut last, (files, directories)) = (lock(&storing.last_part), saves(run, dir));
    *last = examine(dir, files, &last);
    (last.clone(), directories)
}

/// Opens only the files that were open in the `last` listing, or have changed since, because that is slow.
pub(super) fn examine(dir: &JobDirectory, files: DirectoryListing, last: &PartListing) -> PartListing {
    let mut listing = PartListing { at_unix_ns: unix_ns(SystemTime::now()), ..PartListing::default() };
    for (path, now) in &files {
        let (before, was_open) = (last.files.get(path), last.open.contains(path));
        let mut writing = last.writing.get(path).copied().unwrap_or_default();
        if (before != Some(now) || was_open)
            && let Ok(file) = dir.read(&os_path(path))
        {
            let is_open = job_files::is_open_for_writing(&file) == Some(true);
            let (content, sample) = read_ends(&file, now.size);
            let is_rewritten = before.is_some_and(|it| read_ends(&file, it.size).1 != writing.sample);
            let created = file.metadata().and_then(|meta| meta.created()).map_or(now.changed_unix_ns, unix_ns);
            writing = FileWriting {
                content,
                is_appended: is_open && if was_open { writing.is_appended } else { job_files::is_appended(&file) },
                sample,
                rewrites: writing.rewrites.wrapping_add(is_rewritten.into()),
                age_ns: now.changed_unix_ns.saturating_sub(created),
            };
            listing.open.extend(is_open.then(|| path.clone()));
        }
        listing.writing.insert(path.clone(), writing);
    }
    PartListing { files, ..listing }
}

/// The kind and a hash of the first `size` bytes, as far as their start and their end show.
fn read_ends(file: &File, size: u64) -> (FileContent, u64) {
    let (len, mut hasher) = (size.min(SAMPLE_BYTES), DefaultHasher::new());
    let ends = [0, size - len].map(|offset| {
        let mut bytes = vec![0; usize::try_from(len).unwrap_or(0)];
        // A file that has shrunk leaves zeros.
        let _ = file.read_exact_at(&mut bytes, offset);
        bytes
    });
    ends.hash(&mut hasher);
    (FileContent::of(&ends[0], &ends[1]), hasher.finish())
}

/// Whether `path` is the configuration of a clone, in which git has written down a token that the job has given it.
pub(crate) fn has_git_credentials(dir: &JobDirectory, path: &str) -> bool {
    let read = || io::read_to_string(io::Read::take(dir.read(&os_path(path))?, 1 << 20));
    is_git_config(path) && read().is_ok_and(|text| has_git_login(&text))
}
