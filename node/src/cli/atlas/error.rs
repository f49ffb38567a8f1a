//! The errors of `foundations` and `atlas-server`. Messages that Foundations also had go to standard output, where
//! the tools of its users expect them. All others are one line on standard error, as in `fnode`.

use crate::cli::error::{self, CliError};
use crate::cli::exit::Exit;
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
    Cli(#[from] CliError),
}

/// Where a message is printed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reported {
    /// On standard output, without a prefix.
    Result(String),
    /// On standard error, after the name of the program.
    OnStandardError(String),
    /// Nowhere, because the reader of the output has exited.
    Nothing,
}

/// The message and the exit code of an error.
pub(crate) fn explain(error: &AtlasError) -> (Reported, Exit) {
    match error {
        AtlasError::Foundations(line) => (Reported::Result(line.clone()), Exit::Failed),
        AtlasError::Config(error) => (Reported::OnStandardError(error.to_string()), Exit::Failed),
        AtlasError::Cli(CliError::NoDaemon(_)) => (Reported::Result(NO_SERVER.to_owned()), Exit::Failed),
        AtlasError::Cli(error) => match error::explain(error) {
            (Some(line), exit) => (Reported::OnStandardError(line), exit),
            (None, exit) => (Reported::Nothing, exit),
        },
    }
}
