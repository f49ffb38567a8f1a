//! Cached results in the API.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::node::NodeRef;

/// The cached result of one function call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CacheEntryInfo {
    /// Key of the call: 64 hexadecimal digits.
    pub key: String,
    /// Name of the function, `package.module.name`.
    pub function: String,
    /// Project of the program that made the call.
    pub project: String,
    /// User who ran the program.
    pub user: String,
    /// Node that computed the result.
    pub node: NodeRef,
    /// Size of the result.
    pub bytes: u64,
    /// Duration of the call, in milliseconds.
    pub took_ms: u64,
    /// Time at which the result was computed, in milliseconds since 1970.
    pub made_unix_ms: u64,
    /// Time at which the result expires, in milliseconds since 1970. `null`: never.
    pub expires_unix_ms: Option<u64>,
    /// BLAKE3 hash of the result. Empty for the stages that a job of another user has sent to its parts.
    pub content: String,
    /// Whether the result is on the answering node, so that programs there load it without the network.
    pub is_here: bool,
    /// Whether the result is protected from eviction.
    pub is_kept: bool,
}

/// A list of cached results.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CacheEntries {
    /// The newest first.
    pub entries: Vec<CacheEntryInfo>,
}

/// Filters of `GET /cache/entries`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct CacheQuery {
    /// Only results of this function. Empty: all functions.
    pub function: String,
    /// Only results for this project. Empty: all projects.
    pub project: String,
    /// Only results for this user. Empty: all users.
    pub user: String,
    /// Maximum number of results, up to 10,000. 0: 100.
    pub limit: u32,
}

/// Size of the cache, and the computing time that it saved.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CacheStats {
    /// Number of results in the whole cluster.
    pub entries: u64,
    /// Sum of their sizes. Each result is counted once, even if several nodes have it.
    pub bytes: u64,
    /// Time that it took to compute them, in milliseconds.
    pub took_ms: u64,
    /// Number of results on the answering node.
    pub here_entries: u64,
    /// Sum of the sizes of the results on the answering node.
    pub here_bytes: u64,
    /// Number of results that are protected from eviction.
    pub kept_entries: u64,
    /// Results by project and user.
    pub uses: Vec<CacheUse>,
    /// Cache hits on all nodes that responded, by project and user. The largest saving comes first.
    pub hits: Vec<CacheHits>,
    /// Nodes that did not respond. Their hits are missing in `hits`.
    pub silent: Vec<NodeRef>,
    /// Jobs that have reused the result of another job, by project and user. The largest saving comes first.
    #[serde(default)]
    pub reused_jobs: Vec<CacheHits>,
    /// The newest 50 of these jobs.
    #[serde(default)]
    pub newest_reused: Vec<ReusedJob>,
}

/// A job that did not have to run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReusedJob {
    pub id: String,
    /// Its name, or else its command.
    pub name: String,
    pub project: String,
    pub user: String,
    pub submitted_unix_ms: u64,
    /// The duration of the job that computed the result, in milliseconds.
    pub saved_ms: u64,
}

/// Cached results of one project and user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CacheUse {
    pub project: String,
    pub user: String,
    /// Number of results.
    pub entries: u64,
    /// Sum of their sizes.
    pub bytes: u64,
    /// Time that it took to compute them, in milliseconds.
    pub took_ms: u64,
}

/// Cache hits of one project and user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CacheHits {
    pub project: String,
    /// User who ran the programs. Empty if a program did not report a user.
    pub user: String,
    /// Number of results that were loaded instead of computed.
    pub hits: u64,
    /// Time that was saved, in milliseconds: the original duration of these calls.
    pub saved_ms: u64,
}

/// Why a result was computed although the function had been called before, and when it is used again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CacheWhy {
    /// The result.
    pub entry: CacheEntryInfo,
    /// The most similar earlier result of the same function. `null`: there is none, or it cannot be read.
    pub earlier: Option<CacheEntryInfo>,
    /// Differences between the inputs of the two calls.
    pub differs: Vec<CacheDifference>,
    /// Names of all inputs of the call, by kind. A call gets this result if they are unchanged.
    #[serde(default)]
    pub inputs: BTreeMap<String, Vec<String>>,
    /// Why programs of other users do not load this result but compute it again. Empty if they load it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub trust: String,
}

/// A difference between the inputs of two calls.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CacheDifference {
    /// Kind of the input: `function`, `argument`, `package`, `global`, `python`, `file`, `env`, ….
    pub kind: String,
    /// Name of the input.
    pub name: String,
    pub change: CacheChange,
    /// The two versions of a package or of Python, such as `from 2.1 to 2.2`. Otherwise empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub detail: String,
}

/// How an input differs from the earlier call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum CacheChange {
    /// The input has another value.
    Changed,
    /// The earlier call did not have this input.
    Added,
    /// Only the earlier call had this input.
    Removed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CacheKeepRequest {
    /// Whether to protect the result from eviction.
    pub kept: bool,
}

/// `POST /cache/purge`. Removes all results that match every field. An empty field matches everything, but at least
/// one must be set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct CachePurgeRequest {
    /// Name of the function, `package.module.name`.
    pub function: String,
    pub project: String,
    pub user: String,
    /// Whether to only report what would be removed.
    pub dry_run: bool,
}

/// Results that were removed from every node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CachePurged {
    /// Number of results.
    pub entries: u64,
    /// Sum of their sizes. Each result is counted once, even if several nodes had it.
    pub bytes: u64,
    /// Whether this was a dry run, which removes nothing.
    pub dry_run: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct CacheCheckRequest {
    /// Continue after this key. `null`: start from the beginning.
    pub after: Option<String>,
}

/// Result of verifying cached results of the answering node. One request verifies as many as it can in a few seconds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CacheChecked {
    /// Number of verified results.
    pub entries: u64,
    /// Sum of their sizes.
    pub bytes: u64,
    /// Sum of the sizes of all results on this node.
    pub held_bytes: u64,
    /// Results whose bytes on disk no longer match their hash.
    pub damaged: Vec<CacheDamage>,
    /// Value of `after` for the next request. `null`: all results have been verified.
    pub next: Option<String>,
}

/// A cached result whose bytes on disk no longer match its hash.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CacheDamage {
    /// Key of the result.
    pub key: String,
    /// Name of the function.
    pub function: String,
    /// Whether an intact copy was fetched from another node. Otherwise the result was removed from this node, and the
    /// next call computes it again.
    pub repaired: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CacheCollectRequest {
    /// Maximum size of all cached results on this node after the request.
    pub max_bytes: u64,
    /// Whether to only report what would be removed.
    #[serde(default)]
    pub dry_run: bool,
}

/// Cached results that were removed from the answering node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CacheCollected {
    /// Number of results.
    pub entries: u64,
    /// Sum of their sizes.
    pub freed_bytes: u64,
    /// Whether this was a dry run, which removes nothing.
    pub dry_run: bool,
}
