//! Small files that only their owner can read: secrets, the cluster file, and the addresses of other members.

use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

/// Writes a file that only its owner can read. The write is atomic and durable.
pub fn write_private(path: &Path, bytes: &[u8]) -> std::io::Result<()> {
    let aside = path.with_extension("new");
    let mut file = std::fs::OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&aside)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    std::fs::rename(&aside, path)?;
    match path.parent() {
        Some(parent) => std::fs::File::open(parent)?.sync_all(),
        None => Ok(()),
    }
}

/// A file that several threads may write at the same time. It keeps the latest contents, whatever the order in which the
/// writes end. Only its owner can read it.
pub struct LatestFile {
    path: PathBuf,
    /// Number of writes so far.
    version: u64,
    /// Version of the contents that are in the file.
    written: Arc<Mutex<u64>>,
}

impl LatestFile {
    pub fn new(path: PathBuf) -> Self {
        Self { path, version: 0, written: Arc::default() }
    }

    /// Returns a function that writes `bytes`. It does nothing if the file already has later contents.
    pub fn write(&mut self, bytes: Vec<u8>) -> impl FnOnce() -> std::io::Result<()> + Send + 'static + use<> {
        self.version += 1;
        let (path, version, written) = (self.path.clone(), self.version, self.written.clone());
        move || {
            let mut written = written.lock().unwrap_or_else(PoisonError::into_inner);
            if *written < version {
                write_private(&path, &bytes)?;
                *written = version;
            }
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_earlier_write_that_ends_late_does_not_replace_later_contents() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let mut file = LatestFile::new(path.clone());
        let (early, late) = (file.write(b"early".to_vec()), file.write(b"late".to_vec()));
        late().unwrap();
        early().unwrap();
        assert_eq!(std::fs::read(path).unwrap(), b"late");
    }
}
