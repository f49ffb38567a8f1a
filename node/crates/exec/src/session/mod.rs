//! The end of a session that is inside a job. `docs/design/sessions.md` explains the design.
//!
//! The runner starts `agent.rs` for each session, and `shell.rs` is the main process of `fnode shell`. Both run their
//! command with `process.rs`, and talk to the client in the frames of `frame.rs`. `sshd.rs` is the command for `ssh`.

mod agent;
mod editors;
mod frame;
pub mod input;
mod login;
mod process;
mod shell;
pub(crate) mod sshd;
mod terminal;

use std::ffi::OsString;
use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{ExitCode, ExitStatus};

use proto::AttemptId;
use serde::{Deserialize, Serialize};

pub use frame::{CHUNK_MAX, INPUT_CREDIT, INPUT_WINDOW, SessionFrame};

/// The internal command for all processes of this module. The next argument says which one it is.
pub const COMMAND: &str = "session";
/// The argument for the agent of an ordinary job, and for that of a job in a container.
pub(crate) const AGENT: &str = "agent";
pub(crate) const CONTAINER_AGENT: &str = "container";
/// The socket in `$TMPDIR` on which a shell waits for its client.
pub const SHELL_SOCKET: &str = "shell.sock";
/// The variable with the secret by which a shell knows its node. Other jobs may be able to reach its socket.
pub const SHELL_KEY_VARIABLE: &str = "FNODE_SHELL_KEY";
/// If it is set, a shell also writes its output to the log of its job, as `fnode run -i` needs.
pub const SHELL_LOG_VARIABLE: &str = "FNODE_SHELL_LOG";
/// This program, also after an upgrade has replaced its file, and for a user who cannot enter its directory.
pub const OWN_PROGRAM: &str = "/proc/self/exe";
/// Shells add this number to a signal to get the exit code of a killed program.
const BY_SIGNAL: i32 = 128;

/// What a client wants from a job. It travels as JSON, because the two ends may have different versions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionOrder {
    pub target: SessionTarget,
    /// `None`: the command gets pipes.
    #[serde(default)]
    pub terminal: Option<TerminalOrder>,
    /// Whether the command may signal and trace processes that it did not start.
    #[serde(default)]
    pub may_signal: bool,
    /// Whether the client may act for all users.
    #[serde(default)]
    pub is_admin: bool,
}

impl SessionOrder {
    #[must_use]
    pub fn to_directory(from: Option<AttemptId>, key: String) -> Self {
        Self { target: SessionTarget::Directory { from, key }, terminal: None, may_signal: false, is_admin: false }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionTarget {
    /// A program and its arguments. Empty: a shell.
    Command(Vec<String>),
    /// A TCP port on the loopback interface.
    Port(u16),
    /// An SSH server that accepts this name with this key.
    Ssh { user: String, public_key: String },
    /// The main process of `fnode shell`. A client keeps its number when it connects again.
    Shell { client: u32, key: String },
    /// The shared directory (`share`), for another rank or for a session on the same node. Only nodes order it.
    Directory { from: Option<AttemptId>, key: String },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TerminalOrder {
    /// The value of `TERM`.
    pub kind: String,
    pub rows: u16,
    pub columns: u16,
}

/// `args` are the arguments after `fnode session`. Call it before any other thread exists.
#[must_use]
pub fn main(args: impl Iterator<Item = OsString>) -> ExitCode {
    let args: Vec<String> = args.map(|arg| arg.to_string_lossy().into_owned()).collect();
    let words: Vec<&str> = args.iter().map(String::as_str).collect();
    let run = async {
        match words.as_slice() {
            [kind @ (AGENT | CONTAINER_AGENT)] => agent::run(*kind == CONTAINER_AGENT).await,
            ["shell", ..] => shell::run(&args[1..]).await,
            [input::WITH_INPUT, path, ..] => input::execute(path, &args[2..]),
            [sshd::SERVER, user, public_key] => sshd::serve(user, public_key),
            [sshd::LOGIN, server] => Err(sshd::log_in(server)),
            _ => Err(io::Error::other("this command is internal; use fnode shell or fnode exec")),
        }
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.and_then(|runtime| runtime.block_on(run)).map_or_else(
        |error| {
            eprintln!("fnode: {}", plain(&error));
            ExitCode::FAILURE
        },
        ExitCode::from,
    )
}

/// Adds the user of this process to its own copy of the list of users.
pub(crate) fn list_own_user() -> io::Result<()> {
    login::allow("job", tempfile::tempdir()?.path())
}

pub(crate) fn exit_code(status: ExitStatus) -> u8 {
    u8::try_from(status.code().unwrap_or_else(|| BY_SIGNAL + status.signal().unwrap_or(0))).unwrap_or(u8::MAX)
}

/// The text of an error without the number of the operating system.
pub(crate) fn plain(error: &io::Error) -> String {
    let text = error.to_string();
    text.split_once(" (os error").map_or_else(|| text.clone(), |(reason, _)| reason.to_lowercase())
}
