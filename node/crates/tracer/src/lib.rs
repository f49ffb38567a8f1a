//! Records what the processes of a job read, examine, list, look for in vain, and write. See `docs/design/reuse.md`.
//!
//! The runner starts [`start_main`] in place of the job's program. It starts the tracer ([`follow_main`]), installs a
//! seccomp filter and executes the program. The filter stops each call about a path. `calls.rs` says what that call
//! does, `paths.rs` follows its path, and `recorder.rs` decides what the result of the job depends on.

mod calls;
mod check;
mod contents;
mod fingerprint;
mod follow;
mod paths;
mod programs;
mod recorder;
mod sockets;
mod start;
mod sys;

pub use check::{ChangedPath, FactCheck};
pub use contents::ContentHashes;
pub use follow::follow_main;
pub use start::{FOLLOW_COMMAND, start_main};
pub use sys::utc_offset_s;
