//! The parts of a schedule that clients check before they send it. `rules::schedule` has its documents and rules.

mod timetable;

use serde::{Deserialize, Serialize};

pub use timetable::{TimeError, Timetable, find_zone};

/// What a tick does while an earlier run has not ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Overlap {
    Allow,
    Skip,
    Replace,
}
