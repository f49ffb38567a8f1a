//! The standard input of `fnode run`: how the client looks into a pipe, and how the job's command gets the stored file.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::plain;
use super::process::exit_code_of_failure;

/// The argument after `fnode session`. The path of the file and the command follow it.
pub const WITH_INPUT: &str = "input";

/// Becomes `command`. Returns only if that cannot start, with the exit code of a shell.
pub(super) fn execute(path: &str, command: &[String]) -> io::Result<u8> {
    let (program, arguments) = command.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    let file = File::open(path)
        .map_err(|error| io::Error::other(format!("the job has lost its standard input: {}", plain(&error))))?;
    let error = Command::new(program).args(arguments).stdin(file).exec();
    eprintln!("fnode: cannot run {program:?} in the job: {}", plain(&error));
    Ok(exit_code_of_failure(&error))
}

/// All bytes of a pipe whose writers have ended. They also stay in the pipe. `None` for any other input.
#[must_use]
pub fn peek_ended_pipe(pipe: &File) -> Option<Vec<u8>> {
    let mut state = [PollFd::new(pipe, PollFlags::IN)];
    poll(&mut state, Some(&Timespec::default())).ok().filter(|_| state[0].revents().contains(PollFlags::HUP))?;
    let size = usize::try_from(rustix::io::ioctl_fionread(pipe).ok()?).ok()?;
    let (mut reader, writer) = io::pipe().ok()?;
    // SAFETY: both descriptors are open, and the call touches no memory of this process.
    #[expect(unsafe_code, reason = "rustix has tee behind a feature that would only wrap this")]
    let copied = unsafe { libc::tee(pipe.as_raw_fd(), writer.as_raw_fd(), size, libc::SPLICE_F_NONBLOCK) };
    drop(writer);
    let mut bytes = Vec::new();
    reader.read_to_end(&mut bytes).ok()?;
    (usize::try_from(copied) == Ok(size)).then_some(bytes)
}
