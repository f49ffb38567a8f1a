//! The private values that this node has: secrets, and the variables of shells. Each is a file with mode 0600, under
//! an id that says nothing about its content. They are never written to the log or returned by the API.

use std::io;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use local::home::Home;
use local::private_files::write_private;
use proto::ContentId;

/// The first byte of a stored shell. No secret can contain it.
pub(crate) const SHELL_MARK: u8 = 0;

#[derive(Clone, Debug)]
pub(crate) struct Secrets(PathBuf);

impl Secrets {
    pub(crate) fn of(home: &Home) -> Self {
        Self(home.secrets().join(".copies"))
    }

    /// `None` if the value is not here, or damaged.
    pub(crate) fn copy(&self, id: ContentId) -> Option<Vec<u8>> {
        let bytes = std::fs::read(self.path(id)).ok()?;
        let (hash, value) = bytes.split_first_chunk()?;
        (ContentId::of(value).0 == *hash).then(|| value.to_vec())
    }

    /// Makes a value durable. One that is already here counts as new again.
    pub(crate) fn store_copy(&self, id: ContentId, value: &[u8]) -> io::Result<()> {
        // Two writers of one value would share their temporary file.
        static WRITING: std::sync::Mutex<()> = std::sync::Mutex::new(());
        let _turn = crate::spawn::lock(&WRITING);
        if self.copy(id).is_some_and(|copy| copy == value) {
            return std::fs::File::open(self.path(id))?.set_modified(SystemTime::now());
        }
        std::fs::create_dir_all(&self.0)?;
        write_private(&self.path(id), &[&ContentId::of(value).0, value].concat())
    }

    pub(crate) fn ids(&self) -> Vec<ContentId> {
        let files = std::fs::read_dir(&self.0).into_iter().flatten().flatten();
        files.filter_map(|file| file.file_name().to_string_lossy().parse().ok()).collect()
    }

    pub(crate) fn is_shell(&self, id: ContentId) -> bool {
        self.copy(id).is_some_and(|value| value.first() == Some(&SHELL_MARK))
    }

    /// The time since the value was last stored.
    pub(crate) fn age(&self, id: ContentId) -> Duration {
        let stored = self.path(id).metadata().and_then(|meta| meta.modified());
        stored.ok().and_then(|stored| stored.elapsed().ok()).unwrap_or_default()
    }

    /// An error is logged, and the next clean-up tries it again.
    pub(crate) fn remove(&self, id: ContentId) {
        job_files::remove_or_log(&self.path(id));
    }

    fn path(&self, id: ContentId) -> PathBuf {
        self.0.join(id.to_string())
    }
}
