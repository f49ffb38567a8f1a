//! Requests for the log of a job.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct LogQuery {
    /// Start at this byte.
    pub offset: u64,
    /// Only the last `tail` lines of the current log. 0: all lines.
    pub tail: u64,
    /// Only lines that were written at or after this time, in milliseconds since 1970, with a precision of one
    /// second. 0: all.
    pub since_unix_ms: u64,
    /// Id of the attempt, `EPOCH.NUMBER`. Empty: the latest.
    pub attempt: String,
    /// Read the first attempt after this one, `EPOCH.NUMBER`. A reader uses it to continue when an attempt has ended.
    pub after_attempt: String,
    /// `1`: wait for the attempt to start, and stream its log until it has ended.
    pub follow: u8,
    /// The node rank, for a job on several nodes.
    pub rank: u32,
}

/// One event of a log that is read as server-sent events. The id of the event is `next_offset`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LogEvent {
    /// Text of the log. Bytes that are not UTF-8 are replaced.
    pub text: String,
    /// Offset of the next event, in bytes.
    pub next_offset: u64,
}
