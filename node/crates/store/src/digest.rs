//! Detects whether the index has lost or gained data.
//!
//! After a shutdown without a flush, or with a damaged file, sled may open without an error although pages are missing.
//! Therefore the index contains the sum of the hashes of all pairs. Every batch updates the sum. After an unclean
//! shutdown, the next start compares it with the content. A sum (modulo 2^128) does not depend on the order and can be
//! updated for each pair. It does not resist attacks, but no attacker writes to the node's own disk.

use std::ops::ControlFlow;

use serde::{Deserialize, Serialize};

use super::error::TableError;
use super::keys;
use super::table::{Batch, ScanOrder, Table};

/// The sum over all pairs except the metadata of the index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Digest(u128);

impl Digest {
    /// The digest of an empty index.
    pub(crate) const EMPTY: Self = Self(0);

    /// Calculates the digest of `table` by reading all of it.
    pub(crate) fn of(table: &dyn Table) -> Result<Self, TableError> {
        let mut digest = Self::EMPTY;
        table.scan(&[], &[u8::MAX], ScanOrder::Ascending, &mut |key, value| {
            if key != keys::INDEX_METADATA {
                digest.0 = digest.0.wrapping_add(of_pair(key, value));
            }
            ControlFlow::Continue(())
        })?;
        Ok(digest)
    }

    /// Returns the digest after `batch` is applied to `table`.
    pub(crate) fn after(mut self, table: &dyn Table, batch: &Batch) -> Result<Self, TableError> {
        for (key, value) in batch {
            if let Some(old) = table.get(key)? {
                self.0 = self.0.wrapping_sub(of_pair(key, &old));
            }
            if let Some(new) = value {
                self.0 = self.0.wrapping_add(of_pair(key, new));
            }
        }
        Ok(self)
    }
}

fn of_pair(key: &[u8], value: &[u8]) -> u128 {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&(key.len() as u64).to_le_bytes());
    hasher.update(key);
    hasher.update(value);
    u128::from_le_bytes(*hasher.finalize().as_bytes().first_chunk().expect("32 bytes have 16"))
}

#[cfg(test)]
mod tests {
    use super::super::table::MemoryTable;
    use super::*;

    #[test]
    fn the_updated_digest_equals_the_digest_of_the_content() {
        let table = MemoryTable::default();
        let mut digest = Digest::EMPTY;
        let pair = |key: &str, value: Option<&str>| (key.into(), value.map(Into::into));
        for batch in [
            vec![pair("a", Some("1")), pair("b", Some("2"))],
            vec![pair("a", Some("3")), pair("b", None), pair("c", Some(""))],
            vec![pair("a", None), pair("never there", None)],
        ] {
            let batch = Batch::from_iter(batch);
            digest = digest.after(&table, &batch).expect("sound");
            table.apply(batch).expect("applied");
            assert_eq!(Digest::of(&table).expect("sound"), digest);
            assert_ne!(digest, Digest::EMPTY);
        }
        table.apply(Batch::from([pair("c", None)])).expect("applied");
        assert_ne!(Digest::of(&table).expect("sound"), digest, "a lost pair changes the digest");
    }
}
