//! Verifies the cached results on this machine by hashing all their bytes. Damaged results are removed and fetched from
//! another node. This does not check whether a function would still compute the same result, because only a program
//! that calls it can do that.

use std::sync::Arc;

use proto::{CacheKey, ContentId};

use crate::cache::{Cache, bring};
use crate::context::unix_ms;
use crate::error::NodeError;

/// Maximum number of results in one call. A call then takes only a few seconds, and the caller can show the progress.
const ENTRIES_MAX: usize = 1_000;
const BYTES_MAX: u64 = 1 << 30;

/// The result of one call.
#[derive(Clone, Debug, Default)]
pub struct Checked {
    /// Number of results that were verified.
    pub entries: u64,
    /// Their size in bytes.
    pub bytes: u64,
    /// Results that were damaged.
    pub damaged: Vec<Damage>,
    /// The key after which the next call must continue. `None` if all results were verified.
    pub next: Option<CacheKey>,
}

/// A cached result whose bytes have changed on disk.
#[derive(Clone, Debug)]
pub struct Damage {
    pub key: CacheKey,
    /// Name of the function that computed the result.
    pub function: String,
    /// Whether an intact copy was fetched from another node. Otherwise the result is gone from this node, and the next
    /// call of the function computes it again.
    pub is_repaired: bool,
}

impl Cache {
    /// Verifies results on this machine whose keys come after `after`, in the order of the keys.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn check_cached(self: &Arc<Self>, after: Option<CacheKey>) -> Result<Checked, NodeError> {
        let mut checked = self.blocking(move |cache| look(cache, after)).await?;
        for damage in &mut checked.damaged {
            damage.is_repaired = bring(self, damage.key, None).await?;
        }
        Ok(checked)
    }

    /// Size of all cached results on this machine in bytes.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn cache_held_bytes(self: &Arc<Self>) -> Result<u64, NodeError> {
        let held = |cache: &Self| {
            cache.files.held().map_err(|source| NodeError::Cache { dir: cache.context.home.cache(), source })
        };
        Ok(self.blocking(held).await?.iter().map(|held| held.bytes).sum())
    }
}

fn look(cache: &Cache, after: Option<CacheKey>) -> Result<Checked, NodeError> {
    let files = &cache.files;
    let unreadable = |source| NodeError::Cache { dir: cache.context.home.cache(), source };
    let mut keys = files.keys().map_err(unreadable)?;
    keys.retain(|key| after.is_none_or(|after| *key > after));
    keys.sort_unstable();
    let mut checked = Checked::default();
    for key in keys {
        if checked.entries >= ENTRIES_MAX as u64 || checked.bytes >= BYTES_MAX {
            return Ok(checked);
        }
        let known = cache.context.store.cache_entry(key)?.unwrap_or_default();
        // A result that is not in the log yet has just been written by a program.
        let counting = cache.trust.counting(&known, unix_ms());
        let is_here = counting.iter().find(|(_, note)| files.names(key, note.content));
        let Some((_, note)) = is_here.or(counting.first()) else { continue };
        checked.entries += 1;
        checked.bytes += note.bytes;
        if !is_sound(cache, key, note.content)? {
            files.remove(key);
            checked.damaged.push(Damage { key, function: note.function.clone(), is_repaired: false });
        }
        checked.next = Some(key);
    }
    checked.next = None;
    Ok(checked)
}

/// Whether the record file contains the content that the log names. Removes a damaged blob.
fn is_sound(cache: &Cache, key: CacheKey, content: ContentId) -> Result<bool, NodeError> {
    match cache.files.read(key) {
        Some((line, body)) if line.inline => Ok(ContentId::of(&body) == content),
        Some((line, _)) => Ok(line.blob == Some(content.to_string()) && cache.context.blobs.check(content)?),
        None => Ok(false),
    }
}
