//! Temporary nodes: members whose disk will vanish, such as those in an allocation of Slurm. They run jobs that allow
//! it, never count as a copy, and lead nothing. `docs/design/temporary-nodes.md` has the reasons.

mod labels;

pub use labels::{OUTSIDE_LABEL, POOL_LABEL, TIME_LABEL, is_temporary_key};
