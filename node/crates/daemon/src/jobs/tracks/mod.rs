//! The metrics of the attempts on this node: those that they write, those in their log files, and their usage.

pub(crate) mod imports;
pub mod tracking;
pub(crate) mod usage;
