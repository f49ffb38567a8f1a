//! What results mean: which files a job has used, which jobs repeat one configuration, which values are better, and
//! which results were retracted.

pub mod configuration;
pub mod marks;
pub mod used;
