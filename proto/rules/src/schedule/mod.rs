//! Schedules: when they are due, which node starts their runs, and which ticks are skipped. A *tick* is a time at which
//! the pattern matches, and a *run* is what a tick starts. `docs/design/schedules.md` explains the design.

mod documents;
mod firing;

pub use documents::{HISTORIES, Row, SCHEDULES, SCHEDULES_MAX, Schedule, TickHistory, Verdict, WORK};
pub use firing::{Orders, RunState, SETTLE_MS, Start, UNFINISHED_MAX, firing_order, turn_unix_ms};

#[cfg(test)]
mod tests;
