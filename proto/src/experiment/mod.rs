//! What results mean: which files a job has used, which jobs repeat one configuration, which values are better,
//! which results were retracted or dropped, and what the checkpoints of a training have scored.

pub mod configuration;
pub mod dropped;
pub mod evaluation;
pub mod marks;
pub mod used;
