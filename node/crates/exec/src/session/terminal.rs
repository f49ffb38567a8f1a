//! Pseudo-terminals for the commands of sessions.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::{AsRawFd as _, FromRawFd as _};
use std::os::unix::fs::OpenOptionsExt as _;

use rustix::termios::{InputModes, OptionalActions, Winsize, tcgetattr, tcsetattr, tcsetwinsize};
use tokio::process::Command;

/// Returns the two ends of a new terminal: ours, and that of the command.
pub(super) fn open() -> io::Result<(File, File)> {
    let ours = OpenOptions::new().read(true).write(true).custom_flags(libc::O_NOCTTY).open("/dev/ptmx")?;
    // SAFETY: both calls take an open descriptor and no pointer. The second returns a new descriptor.
    #[expect(unsafe_code, reason = "std has no terminals, and openpty of older glibc fails in a user namespace")]
    let theirs = unsafe {
        libc::unlockpt(ours.as_raw_fd());
        match libc::ioctl(ours.as_raw_fd(), libc::TIOCGPTPEER, libc::O_RDWR | libc::O_NOCTTY | libc::O_CLOEXEC) {
            ..0 => return Err(io::Error::last_os_error()),
            theirs => File::from_raw_fd(theirs),
        }
    };
    // Without this, the backspace key removes only one byte of a character.
    let mut settings = tcgetattr(&theirs)?;
    settings.input_modes |= InputModes::IUTF8;
    tcsetattr(&theirs, OptionalActions::Now, &settings)?;
    Ok((ours, theirs))
}

/// The kernel tells the program in the foreground about the new size.
pub(super) fn resize(terminal: &File, rows: u16, columns: u16) {
    // This fails only after the command has ended.
    let _ = tcsetwinsize(terminal, Winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 });
}

/// Makes `terminal` the controlling terminal and all three standard streams of `command`.
pub(super) fn give(command: &mut Command, terminal: File) -> io::Result<()> {
    command.stdin(terminal.try_clone()?).stdout(terminal.try_clone()?).stderr(terminal);
    let take = || -> io::Result<()> {
        rustix::process::setsid()?;
        Ok(rustix::process::ioctl_tiocsctty(rustix::stdio::stdin())?)
    };
    // SAFETY: the child makes only these two system calls.
    #[expect(unsafe_code, reason = "only the new process itself can take a controlling terminal")]
    unsafe {
        command.pre_exec(take);
    }
    Ok(())
}
