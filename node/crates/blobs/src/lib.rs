//! Stores bundles, outputs and logs as files that are named by the BLAKE3 hash of their content.
//!
//! There are three layers, and each knows only those before it: `store/` (the layout, and what is durable when),
//! `directories/` (from a directory to a manifest and back) and `transfer/` (verified transfer over any byte stream).
//! The daemon implements [`OpenStream`] with the network layer, and passes incoming streams to [`serve()`].
//!
//! Deliberately absent: libp2p, the log, and decisions about which files to keep and which nodes have them.
//!
//! The methods of [`BlobStore`] block on the disk, so call them on blocking threads. [`fetch()`] and [`serve()`] are
//! futures that move their own disk access to such threads.

mod directories;
mod error;
mod store;
mod threads;
mod transfer;

#[cfg(test)]
mod disk_tests;

use std::path::Path;
use std::sync::Arc;

pub use directories::archive::{Archived, archive};
pub use directories::archived_files::ArchivedFiles;
pub use directories::decoded::SharedBundle;
pub use directories::git_ignored::GitVariables;
pub use directories::ignore_files::is_ignored;
pub use directories::laptop;
pub use directories::left_out::is_left_out;
pub use directories::manifests::{DATA_FILES_MAX, VERSION_FILES_MAX, fits_version, is_small_enough};
pub use directories::outputs::{Collecting, Outputs, SkipReason, Skipped, WrittenTimes, modes_of_job};
pub use directories::private_files::{DiskPrivacy, SharedPatterns, private_file_sources, tells_private_files};
pub use directories::reads::ReadWatch;
pub use directories::scan::PackProgress;
pub use directories::survey::{DirSurvey, modified_after, survey, survey_data};
pub use directories::times::{Checkout, is_compiled, time_of_content};
pub use directories::walk::{LEFT_OUT, VENV_MARK};
pub use directories::watch::TouchedPaths;
pub use error::{BlobError, PackError, UnpackError};
pub use store::BlobFiles;
pub use store::checkpoints::NotedCheckpoint;
pub use store::export::{SparseWriter, export_blob, write_sparse_at};
pub use store::gc::{BlobUsage, Freed, YOUNG};
pub use store::space::{FreeSpace, RESERVE_BYTES};
pub use transfer::fetch::{
    FetchError, FetchProgress, Fetched, OpenStream, Patience, ProviderFailure, Wanted, fetch, fetch_with,
};
pub use transfer::seeding::Seed;
pub use transfer::seeding::earlier::{EarlierForm, SAMPLE_BYTES, SEEDED_MIN, sample_offsets};
pub use transfer::serve::{ServeError, serve};
pub use transfer::wire::PROTOCOL;

/// All three layers of a store. Clones are cheap and share the same store.
#[derive(Clone)]
pub struct BlobStore {
    files: BlobFiles,
    directories: Arc<directories::DirectoryState>,
    transfers: Arc<transfer::TransferState>,
}

impl BlobStore {
    /// Opens the store in `dir`, and creates it if necessary. Clears `tmp/`. After a crash of the machine, verifies the
    /// blobs that were not durable.
    ///
    /// # Errors
    /// [`BlobError::Io`] with the path that cannot be created or read.
    pub fn open(dir: &Path) -> Result<Self, BlobError> {
        Self::open_with(dir, Arc::new(store::space::statvfs_free))
    }

    /// Like [`BlobStore::open`], with another function to determine the free disk space.
    ///
    /// # Errors
    /// The same as for [`BlobStore::open`].
    pub fn open_with(dir: &Path, free_space: FreeSpace) -> Result<Self, BlobError> {
        Ok(Self {
            files: BlobFiles::open_with(dir, free_space)?,
            directories: Arc::default(),
            transfers: Arc::default(),
        })
    }

    /// The same store, for fetches of second copies. They will be synced, and nobody reads them soon. Large blobs then go
    /// to the disk while they arrive, and do not stay in the page cache. Reading through it does not count as a use.
    #[must_use]
    pub fn for_copies(&self) -> Self {
        Self { files: self.files.for_copies(), ..self.clone() }
    }

    /// The same store, for blobs that are discarded one by one.
    #[must_use]
    pub fn without_packs(mut self) -> Self {
        self.files.packed_max = None;
        self
    }

    /// The same store, for the files of a job that are small in sum. They go into packs, so many jobs share a sync.
    #[must_use]
    pub fn for_small_results(&self) -> Self {
        let mut store = self.clone();
        store.files.packed_max = self.packed_max.map(|_| proto::model::blob::SMALL_RESULT_BYTES);
        store
    }

    /// The same store, whose [`BlobFiles::sync`] leaves the packs to [`BlobFiles::sync_promised`].
    #[must_use]
    pub fn promising(&self) -> Self {
        let mut store = self.clone();
        store.files.is_promising = true;
        store
    }
}

impl std::ops::Deref for BlobStore {
    type Target = BlobFiles;

    fn deref(&self) -> &BlobFiles {
        &self.files
    }
}

#[cfg(test)]
mod golden_tests {
    #[test]
    fn golden_files_are_complete() {
        fixtures::golden::check_coverage(
            &[],
            &[
                ("ChosenEntries", "a response of the API, never stored"),
                ("ArchivedFile", "only in a cache with a checksum"),
            ],
        );
    }
}
