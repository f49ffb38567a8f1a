//! What the specification of a sweep contains. The rules are in [`crate::sweep`].

pub(crate) mod definition;
pub(crate) mod plan;
pub(crate) mod space;
pub mod spelling;
