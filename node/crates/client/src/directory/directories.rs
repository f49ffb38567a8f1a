//! Remembers from which directories the user's last jobs were submitted on this machine. Two checkouts often have one name,
//! and so one project. Without this list, a job may have come from any of them.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};

use proto::model::blob::{os_path, path_text};

use super::user_cache::cache_file;

/// A longer list loses its older half.
const BYTES_MAX: u64 = 256 << 10;

fn list_file() -> PathBuf {
    cache_file(Path::new("/")).with_file_name("submitted")
}

pub(crate) fn remember(id: &str, dir: &Path) {
    let append = || {
        let line = serde_json::to_string(&(id, path_text(&dir.canonicalize()?)))? + "\n";
        let mut file = File::options().append(true).create(true).open(list_file())?;
        file.write_all(line.as_bytes())?;
        if file.metadata()?.len() > BYTES_MAX {
            let bytes = fs::read(list_file())?;
            fs::write(list_file(), &bytes[bytes.len() / 2..])?;
        }
        std::io::Result::Ok(())
    };
    // A home that cannot be written has no list.
    let _ = append();
}

/// The ids with their directories, the newest first. The node may have refused some of them.
pub(crate) fn remembered() -> Vec<(String, PathBuf)> {
    let bytes = fs::read(list_file()).unwrap_or_default();
    let lines =
        bytes.rsplit(|&byte| byte == b'\n').filter_map(|line| serde_json::from_slice::<(String, String)>(line).ok());
    lines.map(|(id, dir)| (id, os_path(&dir))).collect()
}

/// The directory of a job, if it is known and still exists.
pub fn of_job(id: &str) -> Option<PathBuf> {
    let group = id.split('/').next()?;
    remembered().into_iter().find(|(known, _)| known == group).map(|(_, dir)| dir).filter(|dir| dir.is_dir())
}
