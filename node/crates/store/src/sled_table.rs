//! Implements [`Table`] with sled: one tree, a small cache, and no timers.
//!
//! The sled database is only an index that can be rebuilt. It may report corruption or panic, and both become
//! [`TableError::Corrupt`]. The store then moves the directory away and rebuilds the index from the journal.
//!
//! `flush_async` is never used, because it can deadlock (sled issues 1241 and 1357). Transactions and compression are
//! not used either.

use std::fs;
use std::io;
use std::ops::ControlFlow;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use super::error::TableError;
use super::table::{Batch, Opened, ScanOrder, Table, TableSource, Visit};

/// Size of sled's page cache in bytes. The real memory usage is higher: sled checks the limit only after about 16,000
/// page visits, and needs 0.4 KiB for every page on disk. In `examples/store_rate.rs` with 100,000 jobs, 1 MiB is as
/// fast as 4 MiB and saves 2.5 MiB.
const CACHE_BYTES: u64 = 1 << 20;
/// Maximum time to wait for sled's file lock. Its background threads hold the lock for a moment after the last handle
/// is dropped.
const LOCK_WAIT: Duration = Duration::from_secs(5);
/// Time between two attempts. The lock is usually released after a few milliseconds.
const LOCK_RETRY: Duration = Duration::from_millis(5);
/// Names in the store's directory: sled's own directory, a marker for an index that was flushed and closed, and a
/// marker for an index that failed while it was open.
const NAME: &str = "sled";
const CLEAN: &str = "sled.clean";
const SUSPECT: &str = "sled.suspect";
const NEXT: &str = "sled.next";
const BROKEN_PREFIX: &str = "sled.broken-";

/// The sled directory inside the store's directory.
#[derive(Debug)]
pub(crate) struct SledSource {
    dir: PathBuf,
}

/// The database and its file.
struct SledTable(sled::Db, fs::File);

impl SledSource {
    /// Uses the sled directory of the store in `dir`.
    pub(crate) fn new(dir: &Path) -> Self {
        Self { dir: dir.to_owned() }
    }

    /// Removes a marker durably. Returns whether it existed.
    fn unmark(&self, name: &str) -> io::Result<bool> {
        match fs::remove_file(self.dir.join(name)) {
            Ok(()) => fs::File::open(&self.dir)?.sync_all().map(|()| true),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Removes the directories whose names start with `prefix`.
    fn remove_all(&self, prefix: &str) -> io::Result<()> {
        for file in fs::read_dir(&self.dir)? {
            let file = file?;
            if file.file_name().to_string_lossy().starts_with(prefix) {
                fs::remove_dir_all(file.path())?;
            }
        }
        Ok(())
    }

    fn try_open(&self, name: &str) -> Result<SledTable, TableError> {
        let config = sled::Config::new()
            .path(self.dir.join(name))
            .cache_capacity(CACHE_BYTES)
            .flush_every_ms(None)
            .use_compression(false);
        guarded(|| Ok(SledTable(config.open()?, fs::File::open(self.dir.join(name).join("db"))?)))
    }
}

impl TableSource for SledSource {
    fn open(&mut self) -> Result<Opened, TableError> {
        if self.dir.join(SUSPECT).exists() {
            return Err(TableError::Corrupt("it failed the last time it was open".to_owned()));
        }
        // The marker must be removed durably before the first change of the index.
        let needs_verification = !self.unmark(CLEAN).map_err(|error| TableError::Io(Arc::new(error)))?;
        let deadline = Instant::now() + LOCK_WAIT;
        loop {
            match self.try_open(NAME) {
                Ok(table) => return Ok(Opened { table: Arc::new(table), needs_verification }),
                Err(TableError::Io(error)) if is_lock(&error) && Instant::now() < deadline => {
                    std::thread::sleep(LOCK_RETRY);
                }
                Err(error) => return Err(error),
            }
        }
    }

    fn move_away(&mut self) -> Result<String, TableError> {
        let from = self.dir.join(NAME);
        let unix_s = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs();
        let to = self.dir.join(format!("{BROKEN_PREFIX}{unix_s}"));
        let aside = || -> io::Result<()> {
            // Only the latest damaged index is kept for analysis, because it may be large.
            self.remove_all(BROKEN_PREFIX)?;
            if from.exists() {
                fs::rename(&from, &to)?;
            }
            self.unmark(CLEAN)?;
            self.unmark(SUSPECT)?;
            fs::File::open(&self.dir)?.sync_all()
        };
        aside().map_err(|error| TableError::Io(Arc::new(error)))?;
        Ok(to.display().to_string())
    }

    fn suspect(&mut self) {
        // Errors are ignored. Without the marker, the next start finds the damage when it opens the index.
        let _ = fs::write(self.dir.join(SUSPECT), b"");
    }

    fn closed(&mut self) {
        // Errors are ignored. Without the marker, the next start verifies the whole index.
        let _ = fs::write(self.dir.join(CLEAN), b"");
    }

    fn open_next(&mut self) -> Result<Arc<dyn Table>, TableError> {
        self.remove_all(NEXT).map_err(|error| TableError::Io(Arc::new(error)))?;
        Ok(Arc::new(self.try_open(NEXT)?))
    }

    fn remove(&mut self) -> Result<(), TableError> {
        self.move_away()?;
        self.remove_all(BROKEN_PREFIX).map_err(|error| TableError::Io(Arc::new(error)))
    }

    fn use_next(&mut self) {
        if fs::rename(self.dir.join(NEXT), self.dir.join(NAME)).is_ok() {
            self.closed();
        }
    }
}

impl Table for SledTable {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, TableError> {
        guarded(|| Ok(self.0.get(key)?.map(|value| value.to_vec())))
    }

    fn scan(&self, from: &[u8], to: &[u8], order: ScanOrder, visit: Visit<'_>) -> Result<(), TableError> {
        guarded(|| {
            let mut range = self.0.range(from..to);
            loop {
                let next = if order == ScanOrder::Ascending { range.next() } else { range.next_back() };
                let Some(pair) = next else { return Ok(()) };
                let (key, value) = pair?;
                // This read makes sled check the size of its cache. An iterator visits each page only once, and sled
                // checks the size only at every 64th visit. Without the additional visits, the whole scanned data would
                // stay in memory.
                self.0.contains_key(&key)?;
                if let ControlFlow::Break(()) = visit(&key, &value) {
                    return Ok(());
                }
            }
        })
    }

    fn apply(&self, batch: Batch) -> Result<(), TableError> {
        let mut changes = sled::Batch::default();
        for (key, value) in batch {
            match value {
                Some(value) => changes.insert(key, value),
                None => changes.remove(key),
            }
        }
        guarded(|| self.0.apply_batch(changes))
    }

    fn flush(&self) -> Result<(), TableError> {
        // sled only calls `sync_file_range`, which saves neither the length of the file nor the cache of the disk.
        guarded(|| self.0.flush().and_then(|_| Ok(self.1.sync_data()?)))
    }
}

/// Calls sled, and converts a panic into [`TableError::Corrupt`].
fn guarded<T>(work: impl FnOnce() -> sled::Result<T>) -> Result<T, TableError> {
    match catch_unwind(AssertUnwindSafe(work)) {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(error)) => Err(classify(error)),
        Err(panic) => {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no text");
            Err(TableError::Corrupt(format!("sled panicked: {text}")))
        }
    }
}

/// Distinguishes errors of the operating system, for which a rebuild would not help, from damaged content.
fn classify(error: sled::Error) -> TableError {
    match error {
        sled::Error::Io(error) if has_code(&error) || is_lock(&error) => TableError::Io(Arc::new(error)),
        error => TableError::Corrupt(error.to_string()),
    }
}

fn has_code(error: &io::Error) -> bool {
    use io::ErrorKind as Kind;
    // sled clones an error by printing it. The number of "too many open files" is therefore only in the text.
    matches!(
        error.kind(),
        Kind::StorageFull
            | Kind::QuotaExceeded
            | Kind::FileTooLarge
            | Kind::PermissionDenied
            | Kind::ReadOnlyFilesystem
            | Kind::OutOfMemory
    ) || ["os error 23", "os error 24", "code: 23,", "code: 24,"].iter().any(|code| error.to_string().contains(code))
}

fn is_lock(error: &io::Error) -> bool {
    error.to_string().contains("could not acquire lock")
}
