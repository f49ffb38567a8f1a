//! A read-only view of the index at one moment, while commits continue. Snapshots are created from it.
//!
//! While such a view exists, the writer saves the previous value of each key before a batch changes it (copy on write).
//! A reader first reads the index, and then replaces changed values by the saved ones. It therefore always sees the
//! values of that moment.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use super::error::TableError;
use super::keys::TableKey;
use super::table::{Batch, ScanOrder, Table, Visit};

/// Maximum size of all saved keys and values in bytes. Above it, the view becomes unusable, and the snapshot is created
/// later.
const KEPT_MAX_BYTES: usize = 64 << 20;
/// Additional memory per saved key in bytes.
const PER_KEY_BYTES: usize = 96;
/// Number of pairs that are read from the index at a time.
const CHUNK: usize = 256;

/// The index that commits change and queries read. It can preserve one earlier state.
pub(crate) struct LiveTable {
    inner: Arc<dyn Table>,
    past: Mutex<Option<Arc<Past>>>,
}

/// Values that were replaced since that moment. `None` for keys that did not exist.
struct Past {
    kept: Mutex<Option<KeptValues>>,
    max_bytes: usize,
}

#[derive(Default)]
struct KeptValues {
    values: BTreeMap<TableKey, Option<Vec<u8>>>,
    bytes: usize,
}

/// Some pairs, and the key where the next chunk starts. The key is `None` at the end.
type PairChunk = (BTreeMap<TableKey, Vec<u8>>, Option<TableKey>);

/// The result of [`LiveTable::freeze`]. It does not keep the index open. After the index is closed, reads fail.
pub(crate) struct FrozenTable {
    live: Weak<LiveTable>,
    past: Arc<Past>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl LiveTable {
    pub(crate) fn new(inner: Arc<dyn Table>) -> Arc<Self> {
        Arc::new(Self { inner, past: Mutex::new(None) })
    }

    /// Returns a view of the current state. Call it between two batches. An earlier view becomes unusable.
    pub(crate) fn freeze(self: &Arc<Self>) -> FrozenTable {
        self.freeze_within(KEPT_MAX_BYTES)
    }

    fn freeze_within(self: &Arc<Self>, max_bytes: usize) -> FrozenTable {
        let past = Arc::new(Past { kept: Mutex::new(Some(KeptValues::default())), max_bytes });
        if let Some(earlier) = lock(&self.past).replace(past.clone()) {
            *lock(&earlier.kept) = None;
        }
        FrozenTable { live: Arc::downgrade(self), past }
    }
}

impl Table for LiveTable {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, TableError> {
        self.inner.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], order: ScanOrder, visit: Visit<'_>) -> Result<(), TableError> {
        self.inner.scan(from, to, order, visit)
    }

    fn apply(&self, batch: Batch) -> Result<(), TableError> {
        let past = lock(&self.past).clone();
        if let Some(past) = past {
            past.keep(self.inner.as_ref(), &batch)?;
        }
        self.inner.apply(batch)
    }

    fn flush(&self) -> Result<(), TableError> {
        self.inner.flush()
    }
}

impl Past {
    /// Saves the values that `batch` is about to replace.
    fn keep(&self, table: &dyn Table, batch: &Batch) -> Result<(), TableError> {
        let mut slot = lock(&self.kept);
        let Some(kept) = slot.as_mut() else { return Ok(()) };
        for key in batch.keys() {
            if !kept.values.contains_key(key) {
                let value = table.get(key)?;
                kept.bytes += PER_KEY_BYTES + key.len() + value.as_ref().map_or(0, Vec::len);
                kept.values.insert(key.clone(), value);
            }
        }
        if kept.bytes > self.max_bytes {
            *slot = None;
        }
        Ok(())
    }

    fn read<T>(&self, read: impl FnOnce(&KeptValues) -> T) -> Result<T, TableError> {
        lock(&self.kept).as_ref().map(read).ok_or(TableError::Down)
    }
}

impl FrozenTable {
    /// Whether the view is unusable because too much was written.
    pub(crate) fn is_given_up(&self) -> bool {
        lock(&self.past.kept).is_none()
    }

    /// Reads some pairs, starting at `from`. Also returns the start of the next chunk, or `None` at the end.
    fn chunk(&self, from: &[u8], to: &[u8]) -> Result<PairChunk, TableError> {
        let live = self.live.upgrade().ok_or(TableError::Down)?;
        let mut pairs = BTreeMap::new();
        let mut next = None;
        live.inner.scan(from, to, ScanOrder::Ascending, &mut |key, value| {
            if pairs.len() == CHUNK {
                next = Some(key.to_vec());
                return ControlFlow::Break(());
            }
            pairs.insert(key.to_vec(), value.to_vec());
            ControlFlow::Continue(())
        })?;
        let end = next.as_deref().unwrap_or(to);
        self.past.read(|kept| {
            for (key, value) in kept.values.range::<[u8], _>((Bound::Included(from), Bound::Excluded(end))) {
                match value {
                    Some(value) => drop(pairs.insert(key.clone(), value.clone())),
                    None => drop(pairs.remove(key)),
                }
            }
        })?;
        Ok((pairs, next))
    }
}

impl Table for FrozenTable {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, TableError> {
        let now = self.live.upgrade().ok_or(TableError::Down)?.inner.get(key)?;
        self.past.read(|kept| kept.values.get(key).cloned().unwrap_or(now))
    }

    fn scan(&self, from: &[u8], to: &[u8], order: ScanOrder, visit: Visit<'_>) -> Result<(), TableError> {
        if order == ScanOrder::Descending {
            return Err(TableError::Io(Arc::new(std::io::ErrorKind::Unsupported.into())));
        }
        let mut from = from.to_vec();
        while from.as_slice() < to {
            let (pairs, next) = self.chunk(&from, to)?;
            for (key, value) in &pairs {
                if visit(key, value).is_break() {
                    return Ok(());
                }
            }
            let Some(next) = next else { break };
            from = next;
        }
        Ok(())
    }

    /// Not supported, because the view is read-only.
    fn apply(&self, _: Batch) -> Result<(), TableError> {
        Err(TableError::Io(Arc::new(std::io::ErrorKind::Unsupported.into())))
    }

    fn flush(&self) -> Result<(), TableError> {
        Ok(())
    }
}

impl Drop for FrozenTable {
    fn drop(&mut self) {
        if let Some(live) = self.live.upgrade() {
            lock(&live.past).take_if(|past| Arc::ptr_eq(past, &self.past));
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::super::table::MemoryTable;
    use super::*;

    fn any_batch(rng: &mut StdRng) -> Batch {
        let mut change = || {
            let key = rng.random_range(0..2_000_u16).to_be_bytes().to_vec();
            (key, rng.random::<bool>().then(|| rng.random::<[u8; 4]>().to_vec()))
        };
        (0..40).map(|_| change()).collect()
    }

    fn pairs(table: &dyn Table, mut between: impl FnMut()) -> Vec<(TableKey, Vec<u8>)> {
        let mut found = Vec::new();
        let visit = &mut |key: &[u8], value: &[u8]| {
            found.push((key.to_vec(), value.to_vec()));
            between();
            ControlFlow::Continue(())
        };
        table.scan(&[], &[u8::MAX], ScanOrder::Ascending, visit).expect("sound");
        found
    }

    #[test]
    fn a_frozen_table_does_not_change_when_keys_are_changed_removed_or_inserted() {
        for seed in 0..20 {
            let mut rng = StdRng::seed_from_u64(seed);
            let live = LiveTable::new(Arc::new(MemoryTable::default()));
            for _ in 0..100 {
                live.apply(any_batch(&mut rng)).expect("memory");
            }
            let want = pairs(live.as_ref(), || {});
            let frozen = live.freeze();
            // The scan must not hold a lock of the index while it calls the visitor.
            let found = pairs(&frozen, || live.apply(any_batch(&mut rng)).expect("memory"));
            assert!(found == want, "seed {seed}: {} pairs instead of {}", found.len(), want.len());
            assert!(pairs(live.as_ref(), || {}) != want, "seed {seed}: the live table must contain the changes");
            for (key, value) in &want {
                assert_eq!(frozen.get(key).expect("sound").as_ref(), Some(value));
            }
            drop(frozen);
            assert!(lock(&live.past).is_none(), "no values are saved without a reader");
        }
    }

    #[test]
    fn a_frozen_table_that_grows_too_large_becomes_unusable_without_affecting_the_live_table() {
        let live = LiveTable::new(Arc::new(MemoryTable::default()));
        let frozen = live.freeze_within(1 << 10);
        for number in 0..100_u8 {
            live.apply([(vec![number], Some(vec![number]))].into()).expect("the table is not affected");
        }
        assert!(frozen.is_given_up());
        assert!(matches!(frozen.get(&[1]), Err(TableError::Down)));
        assert_eq!(pairs(live.as_ref(), || {}).len(), 100);
    }

    #[test]
    fn a_frozen_table_does_not_keep_a_closed_table_open() {
        let live = LiveTable::new(Arc::new(MemoryTable::default()));
        let frozen = live.freeze();
        drop(live);
        assert!(matches!(frozen.get(&[1]), Err(TableError::Down)));
    }
}
