//! The values of jobs in the columns of a list, and how lists are filtered and sorted by them. Nothing here does I/O.

pub(crate) mod cell;
pub(crate) mod listing;
pub(crate) mod metric;
pub(crate) mod names;
pub(crate) mod order;
