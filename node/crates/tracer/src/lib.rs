//! Records what the processes of a job read, examine, list, look for in vain, and write, which variables they read, and
//! whom they talk to. See `docs/design/reuse.md`.
//!
//! The runner starts [`start_main`] in place of the job's program. It starts the tracer ([`follow_main`]), installs a
//! seccomp filter and executes the program. The crate `preload` records the usual calls inside of each process, and
//! `preloading.rs` takes its records. The filter stops each other call about a path or a socket. `calls.rs` says what a
//! call does, `stopped.rs` reads its arguments, `paths.rs` follows its path, and `recorder.rs` decides what the result of
//! the job depends on.

mod calls;
mod check;
mod contents;
mod filter;
mod fingerprint;
mod follow;
mod hints;
mod paths;
mod preloading;
mod programs;
mod recorder;
mod sockets;
mod start;
mod stopped;
mod sys;
mod times;
mod variables;

pub use check::{ChangedPath, FactCheck, NewJob};
pub use contents::{ContentHashes, FilesOfNode};
pub use follow::follow_main;
pub use start::{FOLLOW_COMMAND, start_main};
pub use sys::utc_offset_s;
