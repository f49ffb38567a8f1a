//! Runs a small external program with a timeout. Used for interpreters that report their version, the GPU probe and the
//! tools of `fnode doctor`. Blocks the caller. Never used for jobs.

use std::env;
use std::ffi::OsStr;
use std::fs;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use rustix::fs::{Access, access};
use rustix::process::Signal;

use crate::process::signal_group;

/// Maximum number of bytes that are kept of each output. These programs print much less.
pub const OUTPUT_MAX: u64 = 256 * 1024;

/// The result of a program.
#[derive(Debug)]
pub struct Finished {
    /// The exit status. `None` if the program exceeded its time limit and was killed with its process group.
    pub status: Option<ExitStatus>,
    /// The standard output, at most [`OUTPUT_MAX`] bytes. Invalid UTF-8 is replaced.
    pub stdout: String,
    /// The standard error, in the same form.
    pub stderr: String,
}

impl Finished {
    /// Returns the standard output if the program exited with code 0.
    #[must_use]
    pub fn success(self) -> Option<String> {
        self.status.filter(ExitStatus::success).map(|_| self.stdout)
    }
}

/// Runs `command` in its own process group for at most `limit`. No process of the group is left when this function
/// returns. The program gets no input.
///
/// # Errors
/// If the program cannot be started.
pub fn run(command: &mut Command, limit: Duration) -> io::Result<Finished> {
    let deadline = Instant::now() + limit;
    let mut child =
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0).spawn()?;
    let stdout = read_aside(child.stdout.take());
    let stderr = read_aside(child.stderr.take());
    let stdout = receive(&stdout, deadline);
    let stderr = receive(&stderr, deadline);
    // If both outputs are closed, the program has exited or is about to exit. Otherwise it is killed together with its
    // child processes before it is waited for, because the wait must not exceed the limit either.
    let ended = stdout.is_some() && stderr.is_some();
    let status = if ended { wait_until(&mut child, deadline)? } else { None };
    if status.is_none() {
        signal_group(child.id(), Signal::KILL);
        reap(child);
    }
    Ok(Finished { status, stdout: stdout.unwrap_or_default(), stderr: stderr.unwrap_or_default() })
}

/// Returns the first program with this name in the directories of `path` that this user can execute.
#[must_use]
pub fn on_path(path: &OsStr, name: &str) -> Option<PathBuf> {
    let may_run =
        |program: &PathBuf| program.is_file() && access(program, Access::EXEC_OK).is_ok() && !is_unusable_snap(program);
    env::split_paths(path).map(|dir| dir.join(name)).find(may_run)
}

/// The program of a snap is a link to `snap`. That needs privileges, which isolated jobs of an ordinary user cannot gain.
fn is_unusable_snap(program: &Path) -> bool {
    let is_snap = program.is_symlink() && program.canonicalize().is_ok_and(|real| real.ends_with("bin/snap"));
    is_snap && !rustix::process::geteuid().is_root() && crate::runner::wants_isolation()
}

/// Whether all users of this machine can access `path` and execute or enter it.
#[must_use]
pub fn is_open_to_all(path: &Path) -> bool {
    let is_open = |path: &Path| fs::metadata(path).is_ok_and(|found| found.mode() & 0o001 != 0);
    let reaches = |path: &Path| path.ancestors().filter(|path| !path.as_os_str().is_empty()).all(is_open);
    reaches(path) && fs::canonicalize(path).is_ok_and(|real| reaches(&real))
}

/// Reads until the end in a separate thread, so that a program without output cannot block the caller.
fn read_aside(pipe: Option<impl Read + Send + 'static>) -> mpsc::Receiver<String> {
    let (sender, receiver) = mpsc::sync_channel(1);
    thread::spawn(move || {
        let Some(pipe) = pipe else { return };
        let mut pipe = pipe;
        let mut bytes = Vec::new();
        // An error counts as the end of the output. The data that was read before is kept.
        let _ = pipe.by_ref().take(OUTPUT_MAX).read_to_end(&mut bytes);
        // The rest is read and discarded. Otherwise the program would block when the pipe is full.
        let _ = io::copy(&mut pipe, &mut io::sink());
        let _ = sender.send(String::from_utf8_lossy(&bytes).into_owned());
    });
    receiver
}

fn receive(text: &mpsc::Receiver<String>, deadline: Instant) -> Option<String> {
    text.recv_timeout(deadline.saturating_duration_since(Instant::now())).ok()
}

/// Waits until `deadline` for the exit status. This is necessary because a program may close its outputs and continue
/// to run.
fn wait_until(child: &mut Child, deadline: Instant) -> io::Result<Option<ExitStatus>> {
    loop {
        if let Some(status) = child.try_wait()? {
            return Ok(Some(status));
        }
        if Instant::now() >= deadline {
            return Ok(None);
        }
        thread::sleep(Duration::from_millis(2));
    }
}

/// Waits in a separate thread, because a process that hangs in a driver does not even react to SIGKILL.
fn reap(mut child: Child) {
    thread::spawn(move || {
        let _ = child.wait();
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str) -> Command {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", script]);
        command
    }

    #[test]
    fn the_output_and_the_exit_status_are_returned() {
        let finished = run(&mut shell("echo out; echo err >&2; exit 3"), Duration::from_secs(10)).unwrap();
        assert_eq!(finished.status.and_then(|status| status.code()), Some(3));
        assert_eq!((finished.stdout.as_str(), finished.stderr.as_str()), ("out\n", "err\n"));
        assert!(finished.success().is_none());
    }

    #[test]
    fn a_program_that_hangs_is_killed_with_its_children() {
        let start = Instant::now();
        let finished = run(&mut shell("sleep 60 & sleep 60; echo never"), Duration::from_millis(200)).unwrap();
        assert!(finished.status.is_none());
        assert!(start.elapsed() < Duration::from_secs(10));
    }

    #[test]
    fn too_much_output_is_truncated_and_does_not_block() {
        let finished = run(&mut shell("head -c 5000000 /dev/zero"), Duration::from_secs(20)).unwrap();
        assert_eq!(finished.stdout.len() as u64, OUTPUT_MAX);
        assert!(finished.status.is_some_and(|status| status.success()));
    }

    #[test]
    fn a_missing_program_is_an_error() {
        assert!(run(&mut Command::new("/no/such/program"), Duration::from_secs(1)).is_err());
    }
}
