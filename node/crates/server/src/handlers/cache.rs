//! Handlers for cached results: lists, statistics, comparison with earlier calls, and removal.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use axum::Json;
use futures::{StreamExt as _, TryStreamExt as _};
use proto::{ByteSize, CacheKey};

use crate::auth::blocking::blocking;
use crate::describe::Names;
use crate::done::{To, done};
use crate::error::{ApiError, ApiResult, Path, ValidJson, ValidQuery};
use crate::lookup::view;
use api::Done;
use api::cache::{
    CacheChange, CacheCheckRequest, CacheChecked, CacheCollectRequest, CacheCollected, CacheDamage, CacheDifference,
    CacheEntries, CacheEntryInfo, CacheHits, CacheKeepRequest, CachePurgeRequest, CachePurged, CacheQuery, CacheStats,
    CacheUse, CacheWhy,
};
use api::error::{ErrorBody, ErrorCode};
use daemon::NodeHandle;
use daemon::cache::check::{Checked, Damage};
use daemon::cache::hits::HitRow;
use daemon::cache::queries::{Cached, EntryFilter, Parts, versions};
use daemon::cleanup::evict;

/// Default and maximum number of results in a response.
const LIMIT: usize = 100;
const LIMIT_MAX: usize = 10_000;
/// Maximum number of simultaneous removals. They share disk commits.
const PURGES_MAX: usize = 64;

/// Under this name, a job sends its stages to its parts, with their globals and arguments.
const GRAPH_OF_STAGES: &str = "a graph of stages";

/// Number of reused jobs that the statistics name.
const REUSED_LISTED: usize = 50;

pub(crate) async fn stats(node: NodeHandle, state: crate::state::RouterState) -> ApiResult<CacheStats> {
    let mut sizes = sizes(&node).await?;
    let ((mut hits, silent), visible) = (node.cache().cache_hits().await?, crate::auth::rights::visible());
    hits.retain(|row| visible.allows(&row.project));
    sizes.uses.retain(|used| visible.allows(&used.project));
    let (_, names) = view(&node).await?;
    let silent = silent.into_iter().map(|node| names.of(node)).collect();
    let mut newest_reused = crate::search::reused_jobs(state.part()).await?;
    let as_hit = |job: &api::cache::ReusedJob| HitRow {
        project: job.project.clone(),
        user: job.user.clone(),
        hits: 1,
        saved_ms: job.saved_ms,
    };
    let reused_jobs = saved(newest_reused.iter().map(as_hit).collect());
    newest_reused.truncate(REUSED_LISTED);
    Ok(Json(CacheStats { hits: saved(hits), silent, reused_jobs, newest_reused, ..sizes }))
}

/// The statistics without the hits, for which other nodes must be asked.
pub(crate) async fn sizes(node: &NodeHandle) -> Result<CacheStats, ApiError> {
    let node = node.clone();
    Ok(sum(&blocking(move || node.cache().cached(&EntryFilter::default(), usize::MAX)).await?))
}

/// Sums up the rows of all nodes by project and user. The largest saving comes first.
fn saved(rows: Vec<HitRow>) -> Vec<CacheHits> {
    let mut by_pair: BTreeMap<(String, String), CacheHits> = BTreeMap::new();
    for HitRow { project, user, hits, saved_ms } in rows {
        let fresh = || CacheHits { project: project.clone(), user: user.clone(), ..CacheHits::default() };
        let sum = by_pair.entry((project.clone(), user.clone())).or_insert_with(fresh);
        sum.hits = sum.hits.saturating_add(hits);
        sum.saved_ms = sum.saved_ms.saturating_add(saved_ms);
    }
    let mut saved: Vec<CacheHits> = by_pair.into_values().collect();
    saved.sort_by_key(|sum| Reverse(sum.saved_ms));
    saved
}

fn sum(all: &[Cached]) -> CacheStats {
    let mut stats = CacheStats::default();
    let mut uses: BTreeMap<(String, String), CacheUse> = BTreeMap::new();
    for Cached { note, is_here, is_kept, .. } in all {
        stats.entries += 1;
        stats.kept_entries += u64::from(*is_kept);
        stats.bytes += note.bytes;
        stats.took_ms = stats.took_ms.saturating_add(note.took_ms);
        stats.here_entries += u64::from(*is_here);
        stats.here_bytes += if *is_here { note.bytes } else { 0 };
        let (project, user) = (note.project.clone(), note.user.clone());
        let fresh = || CacheUse { project: project.clone(), user: user.clone(), ..CacheUse::default() };
        let used = uses.entry((project.clone(), user.clone())).or_insert_with(fresh);
        used.entries += 1;
        used.bytes += note.bytes;
        used.took_ms = used.took_ms.saturating_add(note.took_ms);
    }
    stats.uses = uses.into_values().collect();
    stats
}

pub(crate) async fn list(node: NodeHandle, ValidQuery(query): ValidQuery<CacheQuery>) -> ApiResult<CacheEntries> {
    let CacheQuery { function, project, user, limit } = query;
    let limit = if limit == 0 { LIMIT } else { (limit as usize).min(LIMIT_MAX) };
    let (handle, wanted) = (node.clone(), EntryFilter { function, project, user });
    let visible = crate::auth::rights::visible();
    let searched = if visible.is_everything() { limit } else { usize::MAX };
    let mut found = blocking(move || handle.cache().cached(&wanted, searched)).await?;
    found.retain(|entry| visible.allows(&entry.note.project));
    found.truncate(limit);
    let (_, names) = view(&node).await?;
    Ok(Json(CacheEntries { entries: found.iter().map(|entry| entry_info(entry, &names)).collect() }))
}

pub(crate) async fn show(node: NodeHandle, Path(key): Path<String>) -> ApiResult<CacheEntryInfo> {
    let found = find(&node, key).await?;
    let (_, names) = view(&node).await?;
    Ok(Json(entry_info(&found, &names)))
}

pub(crate) async fn why(node: NodeHandle, Path(key): Path<String>) -> ApiResult<CacheWhy> {
    let (handle, name, visible) = (node.clone(), key.clone(), crate::auth::rights::visible());
    let of_function = blocking(move || handle.cache().cached_by_name(&name)).await?;
    let found = match of_function.into_iter().find(|entry| visible.allows(&entry.note.project)) {
        Some(newest) => newest,
        None if key.bytes().all(|byte| byte.is_ascii_hexdigit()) => find(&node, key).await?,
        None => {
            let message = format!("there is no cached result of a function or a job {key}");
            return Err(ErrorBody::not_found(message, "see fnode cache list").into());
        }
    };
    let mut why = node.cache().why_cached(found).await?;
    why.earlier.take_if(|(earlier, _)| !crate::auth::rights::visible().allows(&earlier.note.project));
    let (_, names) = view(&node).await?;
    let differs = why.earlier.as_ref().map(|(_, then)| differences(&why.parts, then)).unwrap_or_default();
    let earlier = why.earlier.map(|(earlier, _)| entry_info(&earlier, &names));
    let inputs = names_by_kind(&why.parts);
    let trust = node.cache().cache_distrust(&why.entry.note.user).unwrap_or_default();
    Ok(Json(CacheWhy { entry: entry_info(&why.entry, &names), earlier, differs, inputs, trust }))
}

fn names_by_kind(parts: &Parts) -> BTreeMap<String, Vec<String>> {
    let mut inputs: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (kind, name) in parts.keys() {
        inputs.entry(kind.clone()).or_default().push(name.clone());
    }
    inputs
}

fn differences(now: &Parts, then: &Parts) -> Vec<CacheDifference> {
    let parts: BTreeSet<&(String, String)> = now.keys().chain(then.keys()).collect();
    let differs = parts.into_iter().filter_map(|part| {
        let change = match (now.get(part), then.get(part)) {
            (Some(now), Some(then)) if now == then => return None,
            (Some(_), Some(_)) => CacheChange::Changed,
            (Some(_), None) => CacheChange::Added,
            (None, _) => CacheChange::Removed,
        };
        Some(CacheDifference { kind: part.0.clone(), name: part.1.clone(), change, detail: versions(part, now, then) })
    });
    differs.collect()
}

pub(crate) async fn purge(node: NodeHandle, Path(key): Path<String>) -> ApiResult<Done> {
    let found = find(&node, key).await?;
    node.cache().purge_cached(found.key).await?;
    Ok(done(
        "purge",
        To::CacheEntry(found.key),
        format!(
            "the cached result {} of {} was removed from every node; the next call computes it again",
            found.key.short(),
            found.note.function
        ),
    ))
}

pub(crate) async fn purge_many(
    node: NodeHandle,
    ValidJson(request): ValidJson<CachePurgeRequest>,
) -> ApiResult<CachePurged> {
    let CachePurgeRequest { function, project, user, dry_run } = request;
    let wanted = EntryFilter { function, project, user };
    if wanted == EntryFilter::default() {
        let message = "the request selects no results";
        return Err(ErrorBody::new(ErrorCode::BadInput, message, "set a function, a project or a user").into());
    }
    let handle = node.clone();
    let found = blocking(move || handle.cache().cached_with_inputs(&wanted)).await?;
    if !dry_run {
        let keys: Vec<CacheKey> = found.iter().map(|entry| entry.key).collect();
        let purge = |key| {
            let node = node.clone();
            async move { node.cache().purge_cached(key).await }
        };
        futures::stream::iter(keys).map(purge).buffer_unordered(PURGES_MAX).try_collect::<()>().await?;
    }
    let results: Vec<&Cached> = found.iter().filter(|entry| entry.is_result()).collect();
    let bytes = results.iter().map(|entry| entry.note.bytes).sum();
    Ok(Json(CachePurged { entries: results.len() as u64, bytes, dry_run }))
}

pub(crate) async fn keep(
    node: NodeHandle,
    Path(key): Path<String>,
    ValidJson(CacheKeepRequest { kept }): ValidJson<CacheKeepRequest>,
) -> ApiResult<Done> {
    let found = find(&node, key).await?;
    node.cache().keep_cached(found.key, kept).await?;
    let (short, function) = (found.key.short(), found.note.function);
    let (action, message) = match kept {
        true => (
            "keep",
            format!(
                "the cached result {short} of {function} is protected from eviction; \
                 it stays until it expires or is purged"
            ),
        ),
        false => ("release", format!("the cached result {short} of {function} is no longer protected from eviction")),
    };
    Ok(done(action, To::CacheEntry(found.key), message))
}

pub(crate) async fn check(
    node: NodeHandle,
    ValidJson(CacheCheckRequest { after }): ValidJson<CacheCheckRequest>,
) -> ApiResult<CacheChecked> {
    let after = after.map(|key| key.parse::<CacheKey>()).transpose();
    let after = after.map_err(|error| ErrorBody::new(ErrorCode::BadInput, error.to_string(), "use a complete key"))?;
    let Checked { entries, bytes, damaged, next } = node.cache().check_cached(after).await?;
    let damage = |damage: Damage| CacheDamage {
        key: damage.key.to_string(),
        function: damage.function,
        repaired: damage.is_repaired,
    };
    Ok(Json(CacheChecked {
        entries,
        bytes,
        held_bytes: node.cache().cache_held_bytes().await?,
        damaged: damaged.into_iter().map(damage).collect(),
        next: next.map(|key| key.to_string()),
    }))
}

pub(crate) async fn gc(
    node: NodeHandle,
    ValidJson(request): ValidJson<CacheCollectRequest>,
) -> ApiResult<CacheCollected> {
    let CacheCollectRequest { max_bytes, dry_run } = request;
    let freed = evict(node.cleanup(), ByteSize(max_bytes), dry_run).await?;
    Ok(Json(CacheCollected { entries: freed.blobs, freed_bytes: freed.bytes, dry_run }))
}

/// Finds the result whose key begins with `key`.
async fn find(node: &NodeHandle, key: String) -> Result<Cached, ApiError> {
    let (handle, prefix) = (node.clone(), key.to_lowercase());
    let mut found = blocking(move || handle.cache().cached_with_prefix(&prefix, 3)).await?;
    match (found.pop(), found.pop()) {
        (Some(entry), None) => {
            crate::auth::rights::require(&entry.note.project, crate::auth::rights::Level::Read).map(|()| entry)
        }
        (Some(one), Some(other)) => {
            let message = format!("{key} is the beginning of several keys, such as {} and {}", other.key, one.key);
            Err(ErrorBody::new(ErrorCode::Ambiguous, message, "write more characters of the key").into())
        }
        (None, _) => {
            let message = format!("there is no cached result with the key {key}");
            Err(ErrorBody::not_found(message, "see fnode cache list").into())
        }
    }
}

fn entry_info(entry: &Cached, names: &Names) -> CacheEntryInfo {
    let note = &entry.note;
    let is_private = note.function == GRAPH_OF_STAGES && !crate::auth::rights::private::sees_files_of(&note.user);
    CacheEntryInfo {
        key: entry.key.to_string(),
        function: note.function.clone(),
        project: note.project.clone(),
        user: note.user.clone(),
        node: names.of(entry.maker),
        bytes: note.bytes,
        took_ms: note.took_ms,
        made_unix_ms: note.made_unix_ms,
        expires_unix_ms: note.expires_unix_ms,
        content: if is_private { String::new() } else { note.content.to_string() },
        is_here: entry.is_here,
        is_kept: entry.is_kept,
    }
}
