//! Small blobs share files, so that many of them need one write and one sync. A pack only grows, and only while it is the
//! newest of this process. To remove blobs, `rewrite.rs` replaces their packs. The index of all blobs is in memory.

mod format;
mod index;
mod rewrite;
pub(crate) mod runs;
#[cfg(test)]
mod tests;
mod unreadable;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use proto::ContentId;

use crate::threads::lock;
use format::{PackRecord, decode_index, encode_index, scan};
use index::PackIndex;

/// Larger blobs are files of their own, which linked directories share. Only those of small results are packed, too.
pub(crate) const PACKED_MAX: u64 = 16 << 10;
/// A pack of this size takes no more blobs. The removal of one blob rewrites about this much.
const FULL: u32 = 8 << 20;
/// Number of packs that may wait for a sync, because whoever needs one waits for them all.
const UNSYNCED_MAX: usize = 4;
/// The same while a sync runs.
const BEHIND_MAX: usize = 3 * UNSYNCED_MAX;
/// Number of packs that stay open for reading.
const READERS_MAX: usize = 32;
/// The many blobs of one directory share a look at the stat of their pack.
const TIME_VALID: Duration = Duration::from_millis(5);
/// The checks of the blobs of one pack share a read from the disk.
const EVICT_EVERY: Duration = Duration::from_secs(600);

pub(crate) struct Packs {
    dir: PathBuf,
    state: Mutex<PackState>,
    syncing: Mutex<()>,
    rewriting: Mutex<()>,
    /// Whether [`Self::sync_promised`] has work.
    is_awaited: AtomicBool,
}

#[derive(Default)]
struct PackState {
    index: PackIndex,
    /// The packs that grow or wait for a sync.
    open: BTreeMap<u32, OpenPack>,
    growing: Option<u32>,
    /// When each pack was last found to have a recent time, and when it was dropped from the page cache.
    found_recent: BTreeMap<u32, Instant>,
    evicted: BTreeMap<u32, Instant>,
    /// Each with the time at which it still had its name.
    readers: BTreeMap<u32, (Arc<File>, Instant)>,
    /// The packs with bytes that the index does not name.
    wasteful: BTreeSet<u32>,
    /// The blobs that the disk has not returned, by their packs.
    unreadable: BTreeMap<u32, Vec<PackRecord>>,
    last_number: u32,
    /// Whether a blob that is not durable yet was promised to be.
    has_promised: bool,
    /// Set for good when a sync has failed meanwhile.
    has_broken_promise: bool,
}

#[derive(Clone, Copy)]
struct PackPlace {
    pack: u32,
    offset: u32,
    len: u32,
    /// In seconds since 1970, rounded up.
    used: u32,
}

struct OpenPack {
    file: Arc<File>,
    records: Vec<PackRecord>,
    /// Number of durable records.
    synced: usize,
}

impl OpenPack {
    fn len(&self) -> u32 {
        self.records.last().map_or(0, PackRecord::end)
    }
}

fn seconds(time: SystemTime) -> u32 {
    u32::try_from(time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs() + 1).unwrap_or(u32::MAX)
}

impl PackState {
    fn insert(&mut self, pack: u32, PackRecord { id, offset, len }: PackRecord, used: u32) {
        self.wasteful.extend(self.index.insert(id, PackPlace { pack, offset, len, used }).map(|twin| twin.pack));
    }

    fn remove_from(&mut self, pack: u32, id: ContentId) {
        self.wasteful.insert(pack);
        if self.index.get(&id).is_some_and(|place| place.pack == pack) {
            self.index.remove(&id);
        }
    }
}

impl Packs {
    /// Reads the packs in `dir`. `on_damaged` gets what a crash or the disk has left of a blob.
    pub(crate) fn open(dir: &Path, mut on_damaged: impl FnMut(ContentId, &[u8])) -> io::Result<Self> {
        let (state, syncing, rewriting) = Default::default();
        let packs = Self { dir: dir.to_owned(), state, syncing, rewriting, is_awaited: false.into() };
        let names = if dir.try_exists()? { fs::read_dir(dir)?.collect::<io::Result<_>>()? } else { Vec::new() };
        let numbers = names.iter().filter_map(|entry| entry.path().file_stem()?.to_str()?.parse().ok());
        for number in numbers.collect::<BTreeSet<u32>>() {
            lock(&packs.state).last_number = number;
            match packs.load(number, &mut on_damaged) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    drop(fs::remove_file(packs.index_path(number)))
                }
                Err(error) => tracing::warn!(%error, number, "cannot read a pack; its files are fetched again"),
                Ok(()) => {}
            }
        }
        Ok(packs)
    }

    fn load(&self, number: u32, on_damaged: &mut impl FnMut(ContentId, &[u8])) -> io::Result<()> {
        let (path, mut state) = (self.path(number), lock(&self.state));
        let (meta, saved) = (path.metadata()?, fs::read(self.index_path(number)).unwrap_or_default());
        let records = if let Some(records) = decode_index(&saved, meta.len()) {
            records
        } else {
            // The last process may have ended before its sync.
            File::open(&path)?.sync_data().and_then(|()| self.sync_names())?;
            let (bytes, mut records) = (fs::read(&path)?, Vec::new());
            for (record, is_intact) in scan(&bytes) {
                if is_intact {
                    records.push(record)
                } else {
                    on_damaged(record.id, &bytes[record.offset as usize..record.end() as usize])
                }
            }
            if records.is_empty() || decode_index(&encode_index(&records), meta.len()).is_none() {
                state.wasteful.insert(number);
            }
            self.write_index(number, &records);
            records
        };
        let used = seconds(meta.modified()?);
        records.into_iter().for_each(|record| state.insert(number, record, used));
        Ok(())
    }

    fn path(&self, number: u32) -> PathBuf {
        self.dir.join(format!("{number}.pack"))
    }

    fn index_path(&self, number: u32) -> PathBuf {
        self.path(number).with_extension("index")
    }

    /// The pack must be durable. Without its index, the next start reads it.
    fn write_index(&self, number: u32, records: &[PackRecord]) {
        let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(self.index_path(number));
        let _ = file.and_then(|file| file.write_all_at(&encode_index(records), 0));
    }

    fn sync_names(&self) -> io::Result<()> {
        self.dir.ancestors().take(2).try_for_each(|dir| File::open(dir)?.sync_all())
    }

    fn create(&self, state: &mut PackState) -> io::Result<(u32, File)> {
        fs::create_dir_all(&self.dir)?;
        state.last_number += 1;
        Ok((
            state.last_number,
            File::options().write(true).create_new(true).mode(0o400).open(self.path(state.last_number))?,
        ))
    }

    /// The file of a pack. Opening it for each blob would take longer than reading the blob.
    fn reader(&self, number: u32, is_uncached: bool) -> io::Result<Arc<File>> {
        let kept = lock(&self.state).readers.get(&number).cloned();
        if let Some((file, seen)) = kept
            && seen.elapsed() < TIME_VALID
            && (!is_uncached || file.metadata().is_ok_and(|meta| meta.nlink() > 0))
        {
            return Ok(file);
        }
        let opened = File::open(self.path(number));
        let mut state = lock(&self.state);
        if state.readers.remove(&number).is_none() && state.readers.len() >= READERS_MAX {
            state.readers.pop_first();
        }
        let file = Arc::new(opened?);
        // An open file would keep the bytes that a rewrite erases.
        if file.metadata()?.nlink() > 0 {
            state.readers.insert(number, (file.clone(), Instant::now()));
        }
        Ok(file)
    }

    fn place(&self, id: ContentId) -> Option<PackPlace> {
        lock(&self.state).index.get(&id).copied()
    }

    pub(crate) fn size(&self, id: ContentId) -> Option<u64> {
        self.place(id).map(|place| place.len.into())
    }

    /// The ids that begin with this byte, with their sizes, in any order.
    pub(crate) fn with_prefix(&self, prefix: u8) -> Vec<(ContentId, u64)> {
        lock(&self.state).index.with_prefix(prefix).iter().map(|(&id, place)| (id, place.len.into())).collect()
    }

    /// No blob was used after the time of its pack, which stands for all of them after a restart.
    pub(crate) fn last_use(&self, id: ContentId) -> Option<SystemTime> {
        let place = self.place(id)?;
        let own = UNIX_EPOCH + Duration::from_secs(place.used.into());
        Some(
            self.reader(place.pack, false)
                .and_then(|pack| pack.metadata()?.modified())
                .map_or(own, |of_pack| of_pack.min(own)),
        )
    }

    /// Records a use. The pack keeps its time if that is less than `after` ago. Returns the size.
    pub(crate) fn touch(&self, id: ContentId, after: Duration) -> Option<u64> {
        let (state, now) = (&mut *lock(&self.state), SystemTime::now());
        let place = state.index.get_mut(&id)?;
        place.used = seconds(now);
        if state.found_recent.get(&place.pack).is_none_or(|at| at.elapsed() > TIME_VALID) {
            let path = self.path(place.pack);
            let age = path.metadata().and_then(|meta| meta.modified()).ok().and_then(|at| now.duration_since(at).ok());
            if age.is_none_or(|age| age > after) {
                let _ = File::open(path).and_then(|pack| pack.set_modified(now));
            }
            state.found_recent.insert(place.pack, Instant::now());
        }
        Some(place.len.into())
    }

    /// The bytes as they are, which are none if they are lost. `is_uncached` asks the disk itself.
    pub(crate) fn read(&self, id: ContentId, is_uncached: bool) -> io::Result<Option<Vec<u8>>> {
        while let Some(place) = self.place(id) {
            let bytes = self.read_at(place, is_uncached)?;
            // A rewrite may have moved it.
            if bytes.is_some() || self.place(id).is_some_and(|now| now.pack == place.pack) {
                return Ok(Some(bytes.unwrap_or_default()));
            }
        }
        Ok(None)
    }

    /// `None` if the bytes are lost.
    fn read_at(&self, place: PackPlace, is_uncached: bool) -> io::Result<Option<Vec<u8>>> {
        use rustix::io::Errno;
        let mut bytes = vec![0; place.len as usize];
        let read = self.reader(place.pack, is_uncached).and_then(|pack| {
            if is_uncached && lock(&self.state).evicted.get(&place.pack).is_none_or(|at| at.elapsed() > EVICT_EVERY) {
                lock(&self.state).evicted.insert(place.pack, Instant::now());
                let _ = rustix::fs::fadvise(&pack, 0, None, rustix::fs::Advice::DontNeed);
            }
            pack.read_exact_at(&mut bytes, place.offset.into())
        });
        match read {
            // A short read has no number.
            Err(error)
                if matches!(Errno::from_io_error(&error), None | Some(Errno::NOENT | Errno::IO | Errno::BADMSG)) =>
            {
                Ok(None)
            }
            read => read.map(|()| Some(bytes)),
        }
    }

    /// Adds those of a few megabytes of blobs that are new, with one write. Returns whether a sync is due.
    pub(crate) fn append(&self, blobs: &[(ContentId, &[u8])]) -> io::Result<bool> {
        let mut state = lock(&self.state);
        let has_room = |pack: &OpenPack| pack.len() < FULL && pack.file.metadata().is_ok_and(|meta| meta.nlink() > 0);
        let (number, mut pack) = match state
            .growing
            .take()
            .filter(|it| state.open.get(it).is_some_and(has_room))
            .and_then(|it| state.open.remove_entry(&it))
        {
            Some(growing) => growing,
            None => self
                .create(&mut state)
                .map(|(number, file)| (number, OpenPack { file: file.into(), records: Vec::new(), synced: 0 }))?,
        };
        let (mut bytes, mut seen) =
            (Vec::with_capacity(blobs.iter().map(|it| it.1.len() + format::HEADER).sum()), BTreeSet::new());
        let new = blobs.iter().filter(|(id, _)| state.index.get(id).is_none() && seen.insert(id));
        let records: Vec<_> =
            new.map(|&(id, content)| PackRecord::append(&mut bytes, pack.len(), id, content)).collect();
        let (written, used) = (pack.file.write_all_at(&bytes, pack.len().into()), seconds(SystemTime::now()));
        if written.is_ok() {
            records.iter().for_each(|&record| state.insert(number, record, used));
            pack.records.extend(records);
            state.growing = Some(number);
        } else {
            state.wasteful.insert(number);
        }
        state.open.extend((!pack.records.is_empty()).then_some((number, pack)));
        written.map(|()| state.open.len() > UNSYNCED_MAX)
    }

    /// Makes all blobs durable. Callers that wait share the next sync. The blobs of a failed one are no longer here.
    pub(crate) fn sync(&self) -> io::Result<()> {
        self.sync_in(&lock(&self.syncing))
    }

    /// Call it when [`Self::append`] says so. While one writer waits for the disk, the others go on.
    pub(crate) fn catch_up(&self) -> io::Result<()> {
        match self.syncing.try_lock() {
            Ok(turn) => self.sync_in(&turn),
            Err(_) if lock(&self.state).open.len() <= BEHIND_MAX => Ok(()),
            Err(_) => self.sync(),
        }
    }

    pub(crate) fn promise(&self) {
        lock(&self.state).has_promised = true;
        self.is_awaited.store(true, Ordering::SeqCst);
    }

    pub(crate) fn sync_promised(&self) -> io::Result<()> {
        // Another caller may have begun the sync, so its end is awaited in any case.
        if self.is_awaited.swap(false, Ordering::SeqCst) {
            let turn = lock(&self.syncing);
            if lock(&self.state).has_promised {
                self.sync_in(&turn)?;
            }
        }
        if self.has_broken_promise() { Err(io::Error::other("the disk has lost results of jobs")) } else { Ok(()) }
    }

    pub(crate) fn has_broken_promise(&self) -> bool {
        lock(&self.state).has_broken_promise
    }

    fn sync_in(&self, _turn: &MutexGuard<'_, ()>) -> io::Result<()> {
        let had_promised = std::mem::take(&mut lock(&self.state).has_promised);
        let open = Vec::from_iter(
            lock(&self.state).open.iter().map(|(&number, it)| (number, it.file.clone(), it.synced..it.records.len())),
        );
        for (number, file, new) in open {
            let sync = || file.sync_data().and_then(|()| if new.start == 0 { self.sync_names() } else { Ok(()) });
            let (synced, mut state) = (if new.is_empty() { Ok(()) } else { sync() }, lock(&self.state));
            let Some(pack) = state.open.remove(&number) else { continue };
            if synced.is_err() {
                state.has_broken_promise |= had_promised || state.has_promised;
                pack.records[new.start..].iter().for_each(|record| state.remove_from(number, record.id));
                return synced;
            } else if state.growing == Some(number) || pack.records.len() > new.end {
                state.open.insert(number, OpenPack { synced: new.end, ..pack });
            } else {
                self.write_index(number, &pack.records);
            }
        }
        Ok(())
    }

    /// Its bytes stay on the disk until [`Self::rewrite`], and a restart before that brings it back.
    pub(crate) fn remove(&self, id: ContentId) {
        let state = &mut *lock(&self.state);
        state.wasteful.extend(state.index.remove(&id).map(|place| place.pack));
    }
}
