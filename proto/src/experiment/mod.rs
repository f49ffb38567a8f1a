//! What results mean: which files a job has used, which jobs repeat one configuration, which values are better,
//! which results were retracted, and what the checkpoints of a training have scored.

pub mod configuration;
pub mod evaluation;
pub mod marks;
pub mod used;
