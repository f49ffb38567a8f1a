//! Why a request of a user has failed, in words for that user.

use std::io;
use std::path::PathBuf;

use api::error::{ErrorBody, ErrorCode};
use blobs::PackError;

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// Invalid arguments.
    #[error("{what}; {remedy}")]
    Usage { what: String, remedy: String },
    /// Invalid arguments. The text already contains what to do next.
    #[error("{0}")]
    Wrong(String),
    /// No daemon listens.
    #[error("no daemon is running for {}; start one with: fnode start", .0.display())]
    NoDaemon(PathBuf),
    /// The socket belongs to another user.
    #[error("the daemon of {} belongs to another user; use that user, or your own node with --home", .0.display())]
    NotMine(PathBuf),
    /// The daemon has stopped, and another program uses its port. It does not know the token.
    #[error(
        "another program listens on {addr}, where the daemon of {} was; start the daemon again: fnode start",
        home.display()
    )]
    Stranger { home: PathBuf, addr: String },
    /// The daemon has an incompatible version.
    #[error(
        "the daemon of {} runs fnode {daemon}, this command is fnode {}; restart it: fnode shutdown, then fnode start",
        home.display(), env!("CARGO_PKG_VERSION")
    )]
    OtherVersion { home: PathBuf, daemon: String },
    /// The daemon closed the connection or did not respond in time.
    #[error("the daemon of {} {what}; see fnode status and the log {}", home.display(), log.display())]
    Broken { home: PathBuf, what: String, log: PathBuf },
    /// The daemon returned an error.
    #[error("{}", one_line(.0))]
    Refused(ErrorBody),
    /// The directory cannot be converted to a bundle.
    #[error("{}", pack_text(.0))]
    Pack(#[from] PackError),
    /// A file of the user cannot be read or written.
    #[error("cannot {verb} {}: {}; {remedy}", path.display(), plain(source))]
    File { verb: &'static str, path: PathBuf, source: io::Error, remedy: &'static str },
    /// The daemon did not start.
    #[error("{0}")]
    Start(String),
    /// Standard output is closed, because its reader has exited.
    #[error("standard output is closed")]
    OutputClosed,
    /// Standard output cannot be written.
    #[error("cannot write the result: {}; free some space or write to another disk", plain(.0))]
    Output(io::Error),
}

impl ClientError {
    /// An error for invalid arguments.
    pub fn usage(what: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::Usage { what: what.into(), remedy: remedy.into() }
    }

    /// Whether the daemon returned an error with this code.
    pub fn has_code(&self, code: ErrorCode) -> bool {
        matches!(self, Self::Refused(body) if body.code == code)
    }
}

/// The error, with the option that helps if the directory has no files.
fn pack_text(error: &PackError) -> String {
    let hint = match error {
        PackError::Empty(_) => "; to run a command without files, use --no-bundle",
        _ => "",
    };
    format!("{error}{hint}")
}

fn one_line(body: &ErrorBody) -> String {
    let text = if body.hint.is_empty() { body.message.clone() } else { format!("{}; {}", body.message, body.hint) };
    text.replace('\n', " ")
}

/// The text of an I/O error, without the number such as `(os error 2)`.
pub fn plain(error: &io::Error) -> String {
    let text = error.to_string();
    match text.find(" (os error") {
        Some(end) => text[..end].to_lowercase(),
        None => text,
    }
}
