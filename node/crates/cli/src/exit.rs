//! Exit codes of the program.

/// The exit code of the program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// 0: success.
    Done,
    /// 1: the command failed, or the job that it waited for failed.
    Failed,
    /// 2: the arguments are invalid, and nothing was done.
    Usage,
    /// 3: a backup or a restore has ended, but lacks files.
    Incomplete,
    /// 130: interrupted by Ctrl-C.
    Interrupted,
    /// The exit code of the job (`--propagate`).
    Job(u8),
}

impl Exit {
    /// The number of the exit code.
    #[must_use]
    pub fn code(self) -> u8 {
        match self {
            Self::Done => 0,
            Self::Failed => 1,
            Self::Usage => 2,
            Self::Incomplete => 3,
            Self::Interrupted => 130,
            Self::Job(code) => code,
        }
    }
}

impl From<Exit> for std::process::ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit.code())
    }
}
