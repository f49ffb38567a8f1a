//! The files that this user's cache directory has about a submitted directory.

use std::path::{Path, PathBuf};

use proto::ContentId;

/// The file with the known hashes of the files in `dir`. It is in the cache directory of the user and avoids hashing
/// unchanged files again.
pub fn cache_file(dir: &Path) -> PathBuf {
    use std::os::unix::ffi::OsStrExt as _;
    let set = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let base = set("XDG_CACHE_HOME")
        .or_else(|| set("HOME").map(|home| home.join(".cache")))
        .unwrap_or_else(std::env::temp_dir);
    let caches = base.join("fnode");
    // Without this directory, all files are hashed each time.
    let _ = std::fs::create_dir_all(&caches);
    let full = std::fs::canonicalize(dir).unwrap_or_else(|_| dir.to_owned());
    let name = ContentId::of(full.as_os_str().as_bytes()).to_string();
    caches.join(name.get(..32).unwrap_or(&name))
}
