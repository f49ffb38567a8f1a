//! Detects changes of the files in a directory without reading them, by comparing their stats. Used for files that many
//! jobs share: environments and the Python package.
//!
//! Programs cannot set the change time (ctime) of a file. Therefore a change is detected even if a program restores the
//! other times.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::Path;

use job_files::Stamp;

/// All files and links below a directory by their relative path.
pub type FileStats = BTreeMap<String, Stamp>;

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
            files.insert(path, Stamp::of(&meta));
        }
    }
    Ok(files)
}
