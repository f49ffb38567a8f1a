//! The errors of `foundations` and `atlas-server`. Messages that Foundations also had go to standard output, where
//! the tools of its users expect them. All others are one line on standard error, as in `fnode`.

use cli::error;
use cli::exit::Exit;
use client::error::ClientError;
use yaml::ConfigError;

/// The message of Foundations if the server does not respond.
pub(crate) const NO_SERVER: &str = "Cannot currently find Atlas server. Start Atlas server with `atlas-server start`.";

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AtlasError {
    /// A message that Foundations also had.
    #[error("{0}")]
    Foundations(String),
    /// An invalid configuration file.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// An error that `fnode` also has.
    #[error(transparent)]
    Cli(#[from] ClientError),
}

impl AtlasError {
    /// Whether the message goes to standard output, without the name of the program.
    pub(crate) fn is_of_foundations(&self) -> bool {
        matches!(self, Self::Foundations(_) | Self::Cli(ClientError::NoDaemon(_)))
    }
}

/// The message and the exit code of an error. There is no message if the reader of the output has exited.
pub(crate) fn explain(error: &AtlasError) -> (Option<String>, Exit) {
    match error {
        AtlasError::Cli(ClientError::NoDaemon(_)) => (Some(NO_SERVER.to_owned()), Exit::Failed),
        AtlasError::Cli(error) => error::explain(error),
        _ => (Some(error::message(error)), Exit::Failed),
    }
}
