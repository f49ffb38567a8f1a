//! Runs the command of the job, and treats its processes as the runner would.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::Path;
use std::process::{Command, ExitCode, ExitStatus};

use rustix::process::{Signal, WaitOptions, getpid, set_child_subreaper, wait};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

use super::{KEY_VARIABLE, say};
use crate::process::ProcessTable;
use crate::protocol::ProcessId;
use crate::session::{exit_code, plain};

/// The exit code of shells for a command that cannot be started.
const NOT_STARTED: i32 = 127;

/// Something that happens once.
#[derive(Clone, Default)]
pub(super) struct Flag(watch::Sender<bool>);

impl Flag {
    /// It is set by SIGTERM.
    pub(super) fn of_termination() -> io::Result<Self> {
        let (mut terminate, flag) = (signal(SignalKind::terminate())?, Self::default());
        let set = flag.clone();
        tokio::spawn(async move { terminate.recv().await.map(|()| set.set()) });
        Ok(flag)
    }

    pub(super) fn set(&self) {
        self.0.send_replace(true);
    }

    pub(super) fn is_set(&self) -> bool {
        *self.0.borrow()
    }

    pub(super) async fn wait(&self) {
        let _ = self.0.subscribe().wait_for(|&is_set| is_set).await;
    }
}

/// The processes below this one, without the `spared` ones.
fn processes(spared: &[ProcessId]) -> impl Iterator<Item = ProcessId> {
    let own = std::process::id();
    let all = ProcessTable::read().unwrap_or_default().below(&[own].into());
    all.into_iter().map(|row| row.id).filter(move |id| id.pid != own && !spared.contains(id))
}

pub(super) fn signal_all(spared: &[ProcessId], number: Signal) {
    for process in processes(spared) {
        crate::process::signal(process, number);
    }
}

/// Returns when all processes of the command have ended. They end with the first one, unless they have a grace period.
pub(super) async fn run(
    words: &[OsString],
    directory: &Path,
    spared: &[ProcessId],
    has_grace: impl Fn() -> bool,
) -> io::Result<ExitStatus> {
    if has_grace() {
        return Ok(ExitStatus::from_raw(libc::SIGTERM));
    }
    set_child_subreaper(Some(getpid()))?;
    let (mut children, mut command) = (signal(SignalKind::child())?, Command::new(&words[0]));
    command.args(&words[1..]).current_dir(directory).env_remove(KEY_VARIABLE).process_group(0);
    // The start reads from the mount, whose data passes through this thread.
    let first = match tokio::task::spawn_blocking(move || command.spawn()).await? {
        Ok(child) => child.id(),
        Err(error) => return Ok(not_started(&words[0], &error)),
    };
    let mut status = None;
    loop {
        while let Ok(Some((pid, ended))) = wait(WaitOptions::NOHANG) {
            if crate::process::raw_pid(first) == Some(pid) {
                status.get_or_insert(ExitStatus::from_raw(ended.as_raw()));
            }
        }
        if let Some(status) = status {
            // A SIGTERM that has ended the command must be noticed first.
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
            if processes(spared).next().is_none() {
                return Ok(status);
            } else if !has_grace() {
                signal_all(spared, Signal::KILL);
            }
        }
        children.recv().await;
    }
}

pub(super) fn not_started(program: &OsString, error: &io::Error) -> ExitStatus {
    say(&format!("cannot start {}: {}; check the command of the job", program.display(), plain(error)));
    ExitStatus::from_raw(NOT_STARTED << 8)
}

/// Gives this process the ending of the command.
pub(super) fn end_like(status: ExitStatus) -> ExitCode {
    if let Some(number) = status.signal() {
        // SAFETY: these calls take no pointers, and the process ends.
        #[expect(unsafe_code, reason = "std cannot remove the handler of a signal")]
        unsafe {
            libc::prctl(libc::PR_SET_DUMPABLE, 0);
            libc::signal(number, libc::SIG_DFL);
            libc::raise(number);
        }
    }
    ExitCode::from(exit_code(status))
}
