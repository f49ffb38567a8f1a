//! What a user's machine does for a job. It prints nothing, and knows no arguments; those belong to the crate `cli`.
//!
//! `fnode run` passes the folders in this order:
//!
//! 1. [`directory`] finds out what the user's directory has.
//! 2. [`submit`] makes a job of it, and sends that.
//! 3. [`fetch`] brings the results back.
//!
//! All of them reach the node through [`Client`], and the user through [`report`].

pub mod connection;
pub mod default_project;
pub mod directory;
pub mod error;
pub mod fetch;
pub mod find_job;
pub mod options;
pub mod project;
pub mod report;
pub mod submit;
pub mod text_file;
mod user_settings;

pub use connection::{Client, query, segment};

/// The user for jobs and notes from the environment. Inside a job, this is the user of the job. Empty: the calling
/// user.
pub fn named_user() -> String {
    let named = |name| std::env::var(name).ok().filter(|user| !user.is_empty());
    named("FNODE_USER").or_else(|| named("FOUNDATIONS_USER")).unwrap_or_default()
}

/// The umask of this process. Reading it with the system call would change it for other threads.
pub fn umask() -> u32 {
    let octal = job_files::processes::status_field(std::process::id(), "Umask:", 0);
    octal.and_then(|octal| u32::from_str_radix(&octal, 8).ok()).unwrap_or(api::submit::USUAL_UMASK)
}
