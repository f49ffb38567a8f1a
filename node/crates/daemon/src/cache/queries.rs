//! Queries about the cache for users: which results exist, how much time they saved, and why a result was not found.
//! Most answers come from the log. Only [`Cache::why_cached`] reads the results themselves, because they contain
//! the parts of their keys.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read as _;
use std::sync::Arc;
use std::time::Duration;

use proto::{CacheEntry, CacheKey, NodeId};
use tokio::task::JoinSet;

use crate::cache::files::RecordLine;
use crate::cache::hits::HitRow;
use crate::cache::{self, Cache, KnownResult, blocking, for_each};
use crate::context::unix_ms;
use crate::error::NodeError;
use crate::peer_requests::PeerCall;

/// The first bytes of a cached result. The length of its header and the header follow.
const MAGIC: &[u8; 4] = b"FNV1";
/// Maximum size of a header. It has a line for each function, argument and package, so a larger one is damaged.
const HEAD_MAX: u32 = 16 << 20;
/// Maximum number of earlier results of a function that are compared.
const EARLIER_MAX: usize = 32;
/// Results of up to this size in bytes are fetched for a comparison.
const FETCHED_MAX: u64 = 1 << 20;
/// Maximum time to wait for the statistics of another node. Nodes that do not respond are listed as missing.
const ASK_MAX: Duration = Duration::from_secs(2);

/// Suffix of the function name in entries that are not results, but lists of inputs. Such a list leads to results of
/// the function.
const INPUTS: &str = " (inputs)";

/// A valid cache entry.
#[derive(Clone, Debug)]
pub struct Cached {
    pub key: CacheKey,
    pub maker: NodeId,
    pub note: CacheEntry,
    /// Whether programs on this machine find the result without the daemon.
    pub is_here: bool,
    /// Whether a user has protected the result from eviction.
    pub is_kept: bool,
}

/// Filter for a list of cache entries. An empty text matches everything.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EntryFilter {
    pub function: String,
    pub project: String,
    pub user: String,
}

impl Cached {
    /// Whether the result can be read without a long transfer.
    fn is_at_hand(&self) -> bool {
        self.is_here || self.note.bytes <= FETCHED_MAX
    }

    /// Whether this is a result, and not a list of inputs.
    pub fn is_result(&self) -> bool {
        !self.note.function.ends_with(INPUTS)
    }
}

/// The parts of a key: kind and name of each part, and the hash of its value.
pub type Parts = BTreeMap<(String, String), String>;

/// Explains why a result was computed although there was an earlier one.
pub struct Why {
    pub entry: Cached,
    /// The most similar earlier result of the same function, with the parts of its key.
    pub earlier: Option<(Cached, Parts)>,
    pub parts: Parts,
}

impl Cache {
    /// The newest results that match `wanted`, at most `limit`. Lists of inputs are only included if the function name
    /// in `wanted` has their suffix. Blocks.
    ///
    /// # Errors
    /// [`NodeError::Store`].
    pub fn cached(&self, wanted: &EntryFilter, limit: usize) -> Result<Vec<Cached>, NodeError> {
        self.matching(wanted, limit, wanted.function.ends_with(INPUTS))
    }

    /// All results that match `wanted`, including the lists of inputs that lead to them. Blocks.
    ///
    /// # Errors
    /// [`NodeError::Store`].
    pub fn cached_with_inputs(&self, wanted: &EntryFilter) -> Result<Vec<Cached>, NodeError> {
        self.matching(wanted, usize::MAX, true)
    }

    /// The results of the functions with this name, with or without their module, the newest first. Blocks.
    ///
    /// # Errors
    /// [`NodeError::Store`].
    pub fn cached_by_name(&self, name: &str) -> Result<Vec<Cached>, NodeError> {
        let (mut found, suffix) = (Vec::new(), format!(".{name}"));
        if name.parse::<CacheKey>().is_err() {
            for_each(self, |known| {
                if known.note.function == name || known.note.function.ends_with(&suffix) {
                    found.push(known);
                }
            })?;
        }
        found.sort_by_key(|known| std::cmp::Reverse(known.note.made_unix_ms));
        Ok(found.into_iter().map(|known| self.looked_at(known)).collect())
    }

    fn matching(&self, wanted: &EntryFilter, limit: usize, with_inputs: bool) -> Result<Vec<Cached>, NodeError> {
        let mut found = Vec::new();
        let is = |wanted: &str, has: &str| wanted.is_empty() || wanted == has;
        for_each(self, |known| {
            let note = &known.note;
            let function = note.function.strip_suffix(INPUTS);
            if (function.is_none() || with_inputs)
                && (is(&wanted.function, &note.function) || function.is_some_and(|name| name == wanted.function))
                && is(&wanted.project, &note.project)
                && is(&wanted.user, &note.user)
            {
                found.push(known);
            }
        })?;
        found.sort_by_key(|known| (std::cmp::Reverse(known.note.made_unix_ms), known.key));
        found.truncate(limit);
        Ok(found.into_iter().map(|known| self.looked_at(known)).collect())
    }

    fn looked_at(&self, KnownResult { key, maker, note, is_kept }: KnownResult) -> Cached {
        let is_here = self.files.names(key, note.content);
        Cached { key, maker, note, is_here, is_kept }
    }

    /// The results whose key starts with `prefix` in lower-case hexadecimal digits, at most `limit`. Blocks.
    ///
    /// # Errors
    /// [`NodeError::Store`].
    pub fn cached_with_prefix(&self, prefix: &str, limit: usize) -> Result<Vec<Cached>, NodeError> {
        if let Ok(key) = prefix.parse::<CacheKey>() {
            let record = self.context.store.cache_entry(key)?.unwrap_or_default();
            let known = record.canonical(unix_ms()).map(|(maker, note)| {
                self.looked_at(KnownResult { key, maker, note: note.clone(), is_kept: record.is_kept() })
            });
            return Ok(known.into_iter().collect());
        }
        let mut found = Vec::new();
        for_each(self, |known| {
            if found.len() < limit && known.key.to_string().starts_with(prefix) {
                found.push(known);
            }
        })?;
        Ok(found.into_iter().map(|known| self.looked_at(known)).collect())
    }

    /// How much time the cache saved, by project and user. Also returns the nodes that did not respond within two
    /// seconds.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn cache_hits(self: &Arc<Self>) -> Result<(Vec<HitRow>, Vec<NodeId>), NodeError> {
        let mut asking = JoinSet::new();
        for other in self.context.event_loop.providers().await? {
            let context = self.context.clone();
            asking.spawn(async move { (other, PeerCall::cache_hits().within(ASK_MAX).send(&context, other).await) });
        }
        let mut rows = self.blocking(|cache| Ok(cache.hits.rows())).await?;
        let mut silent = Vec::new();
        for (other, answer) in asking.join_all().await {
            match answer {
                Ok(theirs) => rows.extend(theirs),
                Err(_) => silent.push(other),
            }
        }
        Ok((rows, silent))
    }

    /// Protects a result from eviction on all nodes, or removes this protection.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn keep_cached(&self, key: CacheKey, kept: bool) -> Result<(), NodeError> {
        cache::pin(self, key, kept).await
    }

    /// Removes all results of a key on all nodes. Also removes the list of inputs that leads to the result, if the
    /// result is on this machine. Other results to which the list leads are found again after the next computation.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn purge_cached(self: &Arc<Self>, key: CacheKey) -> Result<(), NodeError> {
        let cache = self.clone();
        let head = move || {
            // The record file may be gone although the result is here.
            if cache.files.read(key).is_none() {
                cache::find_on_disk(&cache, key, None)?;
            }
            Ok(cache.files.read(key).and_then(|(line, body)| head(&line, &body)))
        };
        let found_by = blocking(head).await?.and_then(|head| head.get("found_by")?.as_str()?.parse::<CacheKey>().ok());
        cache::purge(self, key).await?;
        match found_by {
            Some(list) => cache::purge(self, list).await,
            None => Ok(()),
        }
    }

    /// Explains why only programs of the user `maker` load the results of `maker`. `None` if all programs load them.
    pub fn cache_distrust(&self, maker: &str) -> Option<String> {
        let trust = &self.trust;
        let why = format!("only programs of {maker} load it on this node, others compute it (cache_trust is {trust})");
        (!trust.is_trusted_by_all(maker)).then_some(why)
    }

    /// The parts of a result's key, and the most similar one of the latest earlier results of the same function. Large
    /// results of other nodes are fetched only if no other one can be compared.
    ///
    /// # Errors
    /// [`NodeError::Unreachable`] if the result itself cannot be fetched.
    pub async fn why_cached(self: &Arc<Self>, entry: Cached) -> Result<Why, NodeError> {
        let parts = self.parts_of(entry.key).await?;
        let parts = parts.ok_or_else(|| NodeError::Unreachable(format!("the cached result {}", entry.key.short())))?;
        let is_wanted =
            |earlier: &Cached, is_first: bool| earlier.key != entry.key && (is_first || earlier.is_at_hand());
        let earlier = self.nearest(&entry.note.function, entry.note.made_unix_ms, &parts, is_wanted).await?;
        Ok(Why { entry, earlier, parts })
    }

    /// Names those parts of a call that have another value in the most similar result of its user or project.
    pub(super) async fn changed_parts(
        self: &Arc<Self>,
        call: &EntryFilter,
        parts: &Parts,
    ) -> Result<Option<Vec<String>>, NodeError> {
        let is_wanted = |earlier: &Cached, _: bool| {
            earlier.is_at_hand() && (earlier.note.user == call.user || earlier.note.project == call.project)
        };
        Ok(self.nearest(&call.function, u64::MAX, parts, is_wanted).await?.map(|(_, then)| {
            let changed = parts.iter().filter(|(part, value)| then.get(*part) != Some(*value));
            let text = |part: &(String, String)| format!("{} {} {}", part.0, part.1, versions(part, parts, &then));
            changed.map(|(part, _)| text(part).trim_end().to_owned()).collect()
        }))
    }

    /// `is_wanted` also learns whether no result could be compared so far.
    async fn nearest(
        self: &Arc<Self>,
        function: &str,
        before_unix_ms: u64,
        parts: &Parts,
        is_wanted: impl Fn(&Cached, bool) -> bool + Send + Sync,
    ) -> Result<Option<(Cached, Parts)>, NodeError> {
        let function = function.to_owned();
        let rows =
            self.blocking(move |cache| Ok(cache.context.store.values_of(&function, before_unix_ms, EARLIER_MAX)?));
        let mut nearest: Option<(usize, (Cached, Parts))> = None;
        for row in rows.await? {
            let key = row.key;
            let found = self.blocking(move |cache| cache.cached_with_prefix(&key.to_string(), 1)).await?.pop();
            let Some(earlier) = found.filter(|earlier| is_wanted(earlier, nearest.is_none())) else { continue };
            // Skip results that cannot be fetched. An older one may be available.
            let Some(then) = self.parts_of(row.key).await? else { continue };
            let differences = differences(parts, &then);
            // If two results are equally similar, the newer one is chosen.
            if nearest.as_ref().is_none_or(|(least, _)| differences < *least) {
                nearest = Some((differences, (earlier, then)));
            }
        }
        Ok(nearest.map(|(_, earlier)| earlier))
    }

    async fn parts_of(self: &Arc<Self>, key: CacheKey) -> Result<Option<Parts>, NodeError> {
        // To bring a result again would hash all its bytes, and take its record file from its reader.
        let is_here = self
            .blocking(move |cache| Ok(cache.files.read(key).is_some_and(|(line, body)| head(&line, &body).is_some())));
        if !is_here.await? && !cache::bring(self, key, None).await? {
            return Ok(None);
        }
        let cache = self.clone();
        let head = move || cache.files.read(key).and_then(|(line, body)| head(&line, &body));
        blocking(move || Ok(head().as_ref().and_then(parts_in))).await
    }
}

/// How much two keys differ. All files count as one part, and an argument counts more than other parts.
fn differences(one: &Parts, other: &Parts) -> usize {
    let changed = one.keys().chain(other.keys()).filter(|part| one.get(*part) != other.get(*part));
    let parts: BTreeSet<_> = changed.map(|(kind, name)| (kind.as_str(), (kind != "file").then_some(name))).collect();
    parts.iter().map(|(kind, _)| if *kind == "argument" { 5 } else { 2 }).sum()
}

/// The two versions if a part is a package or Python, such as `from 2.1 to 2.2`. Otherwise empty.
pub fn versions(part: &(String, String), now: &Parts, then: &Parts) -> String {
    // A hash of the package's files follows the version.
    let version = |parts: &Parts| parts.get(part)?.split(' ').find(|word| word.contains('.')).map(str::to_owned);
    match (part.0.as_str(), version(then), version(now)) {
        ("package" | "python", Some(then), Some(now)) if then != now => format!("from {then} to {now}"),
        _ => String::new(),
    }
}

/// The header of a result. `None` if it has no valid one.
fn head(line: &RecordLine, body: &[u8]) -> Option<serde_json::Value> {
    match &line.path {
        Some(path) if !line.inline => head_in(std::fs::File::open(path).ok()?),
        _ => head_in(body),
    }
}

fn head_in(mut bytes: impl std::io::Read) -> Option<serde_json::Value> {
    let mut start = [0; 8];
    bytes.read_exact(&mut start).ok()?;
    let (magic, len) = start.split_at(4);
    let len = u32::from_le_bytes(len.try_into().ok()?);
    if magic != MAGIC || len > HEAD_MAX {
        return None;
    }
    let mut text = Vec::new();
    bytes.take(u64::from(len)).read_to_end(&mut text).ok()?;
    serde_json::from_slice(&text).ok()
}

/// The parts of the key, from the header.
fn parts_in(head: &serde_json::Value) -> Option<Parts> {
    let part = |part: &serde_json::Value| {
        let word = |at: usize| part.get(at)?.as_str().map(str::to_owned);
        Some(((word(0)?, word(1)?), word(2)?))
    };
    head.get("parts")?.as_array()?.iter().map(part).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn container(head: &str) -> Vec<u8> {
        let len = u32::try_from(head.len()).unwrap().to_le_bytes();
        [MAGIC.as_slice(), &len, head.as_bytes(), b"pickle"].concat()
    }

    /// `node/sdk/tests/test_cache_records.py` checks that the Python package writes exactly these bytes.
    #[test]
    fn the_header_that_the_python_package_writes_is_read() {
        let head = head_in(include_bytes!("../../tests/fixtures/cached_result.bin").as_slice()).unwrap();
        let part = |kind: &str, name: &str, digest: &str| ((kind.to_owned(), name.to_owned()), digest.to_owned());
        let parts = Parts::from([part("function", "lab.train", "aa"), part("argument", "größe", "bb")]);
        assert_eq!(parts_in(&head), Some(parts));
        assert_eq!(head["found_by"].as_str().unwrap().parse::<CacheKey>().ok(), Some(CacheKey([0xab; 32])));
    }

    #[test]
    fn the_parts_of_a_key_are_read_from_the_header_of_a_result() {
        let bytes = container(r#"{"kind":"pickle5","parts":[["function","lab.f","aa"],["argument","x","bb"]]}  "#);
        let parts_of = |bytes: &[u8]| head_in(bytes).as_ref().and_then(parts_in);
        let parts = parts_of(&bytes).unwrap();
        assert_eq!(parts[&("argument".to_owned(), "x".to_owned())], "bb");
        assert_eq!(parts.len(), 2);
        let wrong = [b"FNV2".to_vec(), Vec::new(), container("{}"), container(r#"{"parts":[[1]]}"#), container("[")];
        for bytes in wrong.iter().chain([&bytes[..20].to_vec(), &b"FNV1\xff\xff\xff\xff{}".to_vec()]) {
            assert_eq!(parts_of(bytes), None, "{bytes:?}");
        }
    }
}
