//! Detects changes of the files in a directory without reading them, by comparing their stats. Used for files that many
//! jobs share: environments and the Python package.
//!
//! Programs cannot set the change time (ctime) of a file. Therefore a change is detected even if a program restores the
//! other times.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use serde::{Deserialize, Serialize};

/// The stat of a file, or of a link itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileStat {
    inode: u64,
    size: u64,
    mode: u32,
    /// Change time in seconds and nanoseconds since 1970.
    changed: (i64, i64),
}

impl From<&fs::Metadata> for FileStat {
    fn from(meta: &fs::Metadata) -> Self {
        Self { inode: meta.ino(), size: meta.len(), mode: meta.mode(), changed: (meta.ctime(), meta.ctime_nsec()) }
    }
}

/// All files and links below a directory by their relative path.
pub type FileStats = BTreeMap<String, FileStat>;

/// Reads the stats of all files below `root`. Does not follow links.
pub fn look(root: &Path) -> io::Result<FileStats> {
    let mut files = BTreeMap::new();
    let mut pending = vec![String::new()];
    while let Some(dir) = pending.pop() {
        for entry in fs::read_dir(root.join(&dir))? {
            let entry = entry?;
            let path = format!("{dir}{}", entry.file_name().to_string_lossy());
            let meta = entry.metadata()?;
            if meta.is_dir() {
                pending.push(format!("{path}/"));
                continue;
            }
            files.insert(path, FileStat::from(&meta));
        }
    }
    Ok(files)
}
