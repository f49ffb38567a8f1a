//! Reasons why a job gets no environment. The messages explain what to do. The user sees them as the reason of a failed
//! attempt. They can be cloned, because several jobs can wait for the same build.

use std::path::Path;

use proto::ByteSize;

use super::DISK_MIN;

/// Reasons why a job gets no environment.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EnvironmentError {
    /// This node does not have the requested version of Python.
    #[error("no Python {wanted} on this node (it has: {have}); install it, or choose another with --python")]
    NoPython {
        /// The requested version, for example `3.11`.
        wanted: String,
        /// The available versions.
        have: String,
    },
    /// The interpreter does not work.
    #[error("{path} does not report its version; reinstall this Python")]
    BrokenPython {
        /// Path of the interpreter.
        path: String,
    },
    /// The file is not UTF-8.
    #[error("{file} is not a UTF-8 text file; save it as UTF-8")]
    NotText {
        /// Path of the file in the project.
        file: String,
    },
    /// A file, the number of included files, or a project exceeds its limit.
    #[error("{file} is too large; check that it is a requirements file")]
    TooLarge {
        /// The file or directory.
        file: String,
    },
    /// A path refers to a file outside the bundle.
    #[error("{file}: \"{line}\" refers to a file outside the project; submit a directory that contains both")]
    OutsideProject {
        /// Path of the file in the project.
        file: String,
        /// The affected line.
        line: String,
    },
    /// The requirements refer to other files, but the files of the project are not available.
    #[error(
        "{file} refers to other files of the project that were not submitted; submit the directory that contains them"
    )]
    NoProjectFiles { file: String },
    /// The project cannot have an extra that the job asks for.
    #[error("{cause}; {remedy}")]
    Extra { cause: String, remedy: String },
    /// The dependencies in a `pyproject.toml` cannot be used.
    #[error("{file}: {reason}; correct the file, or submit the job with --no-env")]
    PyProject {
        file: String,
        /// A description of the problem.
        reason: String,
    },
    /// A lock file of a tool that fnode does not support.
    #[error("{file} is not supported; export it as requirements.txt, for example with `poetry export`")]
    Unsupported { file: String },
    /// The tool of the project is missing, and the node cannot install it.
    #[error(
        "{file} needs {tool}, which this node lacks and cannot install; put it on the PATH of the daemon, or write a requirements.txt with `{export}`"
    )]
    NeedsTool { file: String, tool: &'static str, export: &'static str },
    /// The requirements name packages of conda.
    #[error(
        "{file} was written by `pip freeze` or `conda list` in a conda environment, so pip cannot install \"{line}\"; \
         submit the job with --active-env, or with an environment.yml"
    )]
    FrozenInConda { file: String, line: String },
    /// The active environment has something that no installer can provide.
    #[error(
        "this node does not see your environment as it was submitted, and no index has {what}; put that code into the \
         submitted directory, or run the job on a node that sees the environment"
    )]
    NotOnIndex { what: String },
    /// No Python of this node meets the constraint of the project.
    #[error("the project requires Python {allowed}, but this node has {have}; install such a version on a node")]
    OtherPython { allowed: String, have: String },
    /// There is not enough disk space to start a build.
    #[error("only {free} free in {dir}, but an environment needs at least {DISK_MIN}; free some space with fnode gc")]
    DiskFull {
        /// The directory of the environments.
        dir: String,
        /// Free space.
        free: ByteSize,
    },
    /// A tool failed.
    #[error("{tool} failed with {exit}:\n{tail}")]
    Build {
        /// The tool, for example `pip install`.
        tool: &'static str,
        /// The exit code or the signal.
        exit: String,
        /// The last lines of its output.
        tail: String,
    },
    /// A tool took too long and was stopped.
    #[error(
        "{tool} did not finish within {minutes} minutes and was stopped; check that the package index is reachable"
    )]
    TooLong {
        /// The tool, for example `pip install`.
        tool: &'static str,
        /// The limit in minutes.
        minutes: u64,
    },
    /// A file operation failed.
    #[error("{path}: {reason}")]
    Io {
        /// The affected file or directory.
        path: String,
        /// The error of the operating system.
        reason: String,
    },
    /// The build was interrupted because this node is shutting down.
    #[error("the build was interrupted; the next attempt will start it again")]
    Interrupted,
}

impl EnvironmentError {
    pub(super) fn io(path: &Path, error: &std::io::Error) -> Self {
        Self::Io { path: path.display().to_string(), reason: error.to_string() }
    }

    /// Whether the installer could not reach an index or another server.
    #[must_use]
    pub fn is_offline(&self) -> bool {
        matches!(self, Self::Build { tail, .. } if super::origin::says_offline(tail))
    }

    /// Whether the same job can succeed later or on another node without changes by its user.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        matches!(
            self,
            Self::NoPython { .. }
                | Self::BrokenPython { .. }
                | Self::NeedsTool { .. }
                | Self::OtherPython { .. }
                | Self::DiskFull { .. }
                | Self::TooLong { .. }
                | Self::Io { .. }
                | Self::Interrupted
        )
    }
}
