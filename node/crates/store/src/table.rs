//! The interface to the index database, and its implementation in memory.
//!
//! A table is a sorted map from bytes to bytes. A batch of changes is applied completely or not at all. Used by the
//! store's writer, and by readers on any thread. It does not interpret keys and values.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::{Arc, PoisonError, RwLock};

use super::error::TableError;

/// Changes that are applied together. `None` removes a key.
pub(crate) type Batch = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// Receives one key and its value. Returns `Break` to end the scan.
pub(crate) type Visit<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>;

/// The order of a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ScanOrder {
    Ascending,
    Descending,
}

/// A sorted map of bytes.
pub(crate) trait Table: Send + Sync {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, TableError>;
    /// Visits all keys with `from <= key < to`.
    fn scan(&self, from: &[u8], to: &[u8], order: ScanOrder, visit: Visit<'_>) -> Result<(), TableError>;
    /// Applies `batch` completely or not at all, even if the process is killed meanwhile.
    fn apply(&self, batch: Batch) -> Result<(), TableError>;
    /// Makes all applied changes durable.
    fn flush(&self) -> Result<(), TableError>;
}

impl dyn Table + '_ {
    /// The first `limit` values that `read` makes of the keys in a range. The first error ends the scan.
    pub(crate) fn select<T>(
        &self,
        from: &[u8],
        to: &[u8],
        order: ScanOrder,
        limit: usize,
        mut read: impl FnMut(&[u8], &[u8]) -> Result<Option<T>, TableError>,
    ) -> Result<Vec<T>, TableError> {
        let (mut found, mut result) = (Vec::new(), Ok(()));
        self.scan(from, to, order, &mut |key, value| {
            result = read(key, value).map(|value| found.extend(value));
            if result.is_ok() && found.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        found.truncate(limit);
        result.map(|()| found)
    }
}

/// Opens a table, and moves a damaged one away.
pub(crate) trait TableSource: Send + 'static {
    /// Opens the table. It is empty if it did not exist. All earlier tables of this source must be dropped first.
    fn open(&mut self) -> Result<Opened, TableError>;
    /// Moves the closed table away and returns its new location. The next [`Self::open`] returns an empty table.
    fn move_away(&mut self) -> Result<String, TableError>;
    /// Marks the table as failed, so the next start rebuilds it.
    fn suspect(&mut self);
    /// Marks the table as intact, after it was flushed and dropped.
    fn closed(&mut self);
    /// Opens a second, empty table, which [`Self::use_next`] makes the first.
    fn open_next(&mut self) -> Result<Arc<dyn Table>, TableError> {
        Ok(Arc::new(MemoryTable::default()))
    }
    /// Removes the closed table from the disk, and all that were moved away.
    fn remove(&mut self) -> Result<(), TableError> {
        self.move_away().map(drop)
    }
    /// Puts the second table, which was flushed and dropped, in the place of the removed one. If it is lost, the next
    /// [`Self::open`] returns an empty table.
    fn use_next(&mut self) {}
}

/// An opened table.
pub(crate) struct Opened {
    pub(crate) table: Arc<dyn Table>,
    /// Whether the table was not flushed before it was last closed. A part of it may be missing.
    pub(crate) needs_verification: bool,
}

/// A table in memory. Used by tests of other crates, and as the model for tests of sled.
#[derive(Debug, Default)]
pub(crate) struct MemoryTable(RwLock<BTreeMap<Vec<u8>, Vec<u8>>>);

impl Table for MemoryTable {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, TableError> {
        Ok(self.0.read().unwrap_or_else(PoisonError::into_inner).get(key).cloned())
    }

    fn scan(&self, from: &[u8], to: &[u8], order: ScanOrder, visit: Visit<'_>) -> Result<(), TableError> {
        let map = self.0.read().unwrap_or_else(PoisonError::into_inner);
        let mut range = map.range(from.to_vec()..to.to_vec());
        loop {
            let next = if order == ScanOrder::Ascending { range.next() } else { range.next_back() };
            match next {
                Some((key, value)) if visit(key, value).is_continue() => {}
                _ => return Ok(()),
            }
        }
    }

    fn apply(&self, batch: Batch) -> Result<(), TableError> {
        let mut map = self.0.write().unwrap_or_else(PoisonError::into_inner);
        for (key, value) in batch {
            match value {
                Some(value) => map.insert(key, value),
                None => map.remove(&key),
            };
        }
        Ok(())
    }

    fn flush(&self) -> Result<(), TableError> {
        Ok(())
    }
}

/// Creates tables in memory.
#[derive(Debug, Default)]
pub(crate) struct MemorySource;

impl TableSource for MemorySource {
    fn open(&mut self) -> Result<Opened, TableError> {
        Ok(Opened { table: Arc::new(MemoryTable::default()), needs_verification: false })
    }

    fn move_away(&mut self) -> Result<String, TableError> {
        Ok("nowhere".to_owned())
    }

    fn suspect(&mut self) {}

    fn closed(&mut self) {}
}
