//! Gives the fetch of a large blob a head start. A [`Seed`] is a guess at its content, which is put where an interrupted
//! fetch would have left its data. The fetch verifies it as usual and gets the rest, so a wrong guess does no harm.
//!
//! `earlier.rs` finds an earlier form of a file.

pub(crate) mod earlier;

use std::collections::BTreeMap;
use std::fs::{File, Permissions};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::sync::{Arc, Mutex, Weak};

use proto::ContentId;

use crate::BlobStore;
use crate::error::{BlobError, at};
use crate::store::reserved::DownloadGuard;
use crate::store::tree;
use crate::store::{TempFile, rename_new};
use crate::threads::lock;

#[derive(Default)]
pub(crate) struct Seeding {
    turns: Mutex<BTreeMap<ContentId, Weak<tokio::sync::Mutex<()>>>>,
    /// `None` until it has been read.
    recent: Mutex<Option<Vec<earlier::RecentFile>>>,
}

/// A guess at the content of a blob, with the hash tree that a provider has sent.
pub struct Seed {
    store: BlobStore,
    size: u64,
    data: TempFile,
    tree: TempFile,
}

impl BlobStore {
    /// Waits until nobody else makes a seed for a blob. `None` if it needs none, because its fetch has begun or ended.
    pub async fn turn_to_seed(&self, id: ContentId) -> Option<tokio::sync::OwnedMutexGuard<()>> {
        let turn = {
            let mut turns = lock(&self.transfers.seeding.turns);
            turns.retain(|_, turn| turn.strong_count() > 0);
            let turn = turns.get(&id).and_then(Weak::upgrade).unwrap_or_default();
            turns.insert(id, Arc::downgrade(&turn));
            turn
        };
        let turn = turn.lock_owned().await;
        (!self.inner.fetches.contains(id) && !self.partial_path(id).exists() && self.has(id).is_none()).then_some(turn)
    }

    /// An empty seed.
    ///
    /// # Errors
    /// [`BlobError::Io`].
    pub fn seed(&self, size: u64) -> Result<Seed, BlobError> {
        Ok(Seed { store: self.clone(), size, data: self.temp_file()?, tree: self.temp_file()? })
    }

    /// The hash tree of a large blob.
    #[must_use]
    pub fn open_tree(&self, id: ContentId) -> Option<File> {
        self.outboard(id, self.has(id).filter(|&size| size > tree::WHOLE_MAX)?).ok()
    }
}

impl Seed {
    #[must_use]
    pub fn tree_len(&self) -> u64 {
        tree::shape(self.size).outboard_size()
    }

    /// # Errors
    /// Any I/O error.
    pub fn write_tree(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.tree.file.write_all_at(bytes, offset)
    }

    /// Copies from `old`, and leaves the seed to the fetch of `id`. Each of the sorted `runs` has an offset in the blob and
    /// one in `old`, and reaches to the next. File systems that can share blocks do so.
    ///
    /// # Errors
    /// [`BlobError::DiskFull`] or [`BlobError::Io`].
    pub fn place_from(&self, id: ContentId, mut old: &File, runs: &[(u64, u64)]) -> Result<(), BlobError> {
        let (_room, mut data) = (self.store.inner.space.reserve(self.store.dir(), self.size)?, &self.data.file);
        let ends = runs.iter().skip(1).map(|run| run.0).chain([self.size]);
        let copied = runs.iter().zip(ends).try_for_each(|(&(start, from), end)| {
            old.seek(SeekFrom::Start(from))?;
            data.seek(SeekFrom::Start(start))?;
            io::copy(&mut old.take(end - start), &mut data).map(drop)
        });
        copied.and_then(|()| self.place(id)).map_err(at("write", &self.data.path))
    }

    /// Leaves the seed to the fetch of `id`.
    ///
    /// # Errors
    /// Any I/O error. Also if that fetch has begun.
    fn place(&self, id: ContentId) -> io::Result<()> {
        // Some file systems would replace the file of a running fetch, which would then finish with unverified data.
        let guard = DownloadGuard::of(&self.store, [id].into_iter());
        if !guard.ids.contains(&id) || self.store.has(id).is_some() {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        for (temp, path) in [(&self.data, self.store.partial_path(id)), (&self.tree, self.store.partial_tree_path(id))]
        {
            temp.file.set_permissions(Permissions::from_mode(0o600))?;
            rename_new(&temp.path, &path)?;
        }
        Ok(())
    }
}
