//! What a job fetches before it starts.

use std::fmt;
use std::time::Duration;

use proto::ByteSize;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A transfer from other nodes that a job waits for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct JobFetch {
    /// The path of an input, such as `datasets/images`, or words such as `its directory`.
    pub what: String,
    pub bytes_done: u64,
    /// Files that the node already had do not count.
    pub bytes_total: u64,
    /// The rate of the last seconds.
    pub bytes_per_second: u64,
    /// Absent while nothing arrives.
    pub remaining_s: Option<u64>,
}

impl fmt::Display for JobFetch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "fetches {}: {} of {}", self.what, ByteSize(self.bytes_done), ByteSize(self.bytes_total))?;
        let Some(left) = self.remaining_s.map(Duration::from_secs) else { return Ok(()) };
        write!(f, ", {}/s, {} left", ByteSize(self.bytes_per_second), humantime::format_duration(left))
    }
}
