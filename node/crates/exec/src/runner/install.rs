//! Runs one program that installs packages, with the same restrictions as a job, because packages can execute any code
//! during installation. The program runs as the job's user, cannot see the node's keys and secrets, and cannot signal
//! other processes. The daemon starts a separate process for each installation:
//! `fnode install-packages ORDER PROGRAM [ARGUMENT…]`.
//!
//! No process outlives the program. If a process namespace is available, the kernel kills all processes in it together
//! with the program. Otherwise this process finds the remaining ones: it is a child subreaper, so all of them stay
//! below it. It stops early on SIGTERM, and when its standard input closes, which is a pipe from the daemon.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{CString, OsString};
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;
use std::process::{ExitCode, ExitStatus};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, poll};
use rustix::process::Signal;
use serde::{Deserialize, Serialize};

use super::build_memory::{self, BuildMemory};
use super::confine::{Confinement, enter_namespaces};
use super::launch::{Launch, Stack, launch};
use super::spawn::OOM_SCORE_UNRESERVED;
use super::sys::{self, Signals};
use crate::process::{ProcessTable, signal};
use crate::protocol::Account;

/// First command line argument of the process that installs packages.
pub const INSTALL_COMMAND: &str = "install-packages";
/// The program gets a variable with this prefix without it. Under its own name, it could change this process, which still
/// has the rights of the node.
pub const SECRET_PREFIX: &str = "FNODE_BUILD_SECRET_";
/// Maximum number of rounds of SIGKILL. Each round catches processes that were started during the previous one.
const ROUNDS: u32 = 500;
const ROUND_PAUSE: Duration = Duration::from_millis(10);
/// Shells add this number to a signal to get the exit code of a killed program.
const BY_SIGNAL: i32 = 128;

/// Describes how to install packages.
#[derive(Debug, Serialize, Deserialize)]
pub struct InstallOrder {
    /// The node's data directory.
    pub home: PathBuf,
    /// The name of the new environment in the data directory.
    pub key: String,
    /// The working directory of the program.
    pub directory: PathBuf,
    /// The user of the program. `None` means the node's user.
    pub account: Option<Account>,
}

/// Runs the program and exits with its exit code. `args` are the arguments after `fnode install-packages`. Call it on
/// the main thread of the process, before any other thread exists.
#[must_use]
pub fn install_main(mut args: impl Iterator<Item = OsString>) -> ExitCode {
    let order = args.next().and_then(|order| serde_json::from_slice::<InstallOrder>(order.as_bytes()).ok());
    let command: Vec<OsString> = args.collect();
    let (Some(order), false) = (order, command.is_empty()) else {
        eprintln!("usage: fnode {INSTALL_COMMAND} ORDER PROGRAM [ARGUMENT…]");
        return ExitCode::from(2);
    };
    match install(&order, &command) {
        Ok(status) => {
            use std::os::unix::process::ExitStatusExt as _;
            let code = status.code().unwrap_or_else(|| BY_SIGNAL + status.signal().unwrap_or(0));
            ExitCode::from(u8::try_from(code).unwrap_or(u8::MAX))
        }
        Err(error) => {
            eprintln!("fnode: cannot run {}: {error}", command[0].display());
            ExitCode::FAILURE
        }
    }
}

fn install(order: &InstallOrder, command: &[OsString]) -> io::Result<ExitStatus> {
    let daemon = take_stdin()?;
    // The value is ignored, but it must be a process number other than zero.
    rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
    super::limit_processes();
    let signals = Signals::handle()?;
    if !rustix::process::geteuid().is_root() {
        // A user namespace gives the privileges that are needed for the other namespaces below, if the system allows it
        // to users.
        let _ = enter_namespaces(libc::CLONE_NEWUSER);
    }
    let confinement = Confinement::of_installation(&order.home, &order.key, order.account.is_some());
    // The next child becomes the first process of the new namespace. When it exits, the kernel kills all other
    // processes in the namespace.
    let _ = enter_namespaces(libc::CLONE_NEWPID);
    let text = |text: &OsString| CString::new(text.as_bytes());
    let arguments = command.iter().map(text).collect::<Result<Vec<_>, _>>()?;
    let variables = variables_of_program().into_iter();
    let variables = variables.map(|(name, value)| CString::new([name.as_bytes(), b"=", value.as_bytes()].concat()));
    let launched = launch(
        &mut Stack::new(),
        &Launch {
            umask: None,
            programs: &arguments[..1],
            arguments: &arguments,
            environment: &variables.collect::<Result<Vec<_>, _>>()?,
            directory: &CString::new(order.directory.as_os_str().as_bytes())?,
            mount: None,
            home: None,
            closed: &[],
            stdout: io::stdout().as_fd(),
            stderr: io::stderr().as_fd(),
            tag: super::tags::of_installation(),
            cgroup: None,
            oom_score: Some(&OOM_SCORE_UNRESERVED.to_string()),
            confinement: &confinement,
            may_signal: false,
            account: order.account.as_ref(),
        },
    );
    let launched = launched.map_err(|(step, error)| io::Error::new(error.kind(), format!("{error} ({step:?})")))?;
    let status = wait(&signals, &daemon, launched.pid);
    kill_all();
    status
}

/// A secret replaces a variable of the node with the same name.
fn variables_of_program() -> BTreeMap<OsString, OsString> {
    let mut variables = BTreeMap::new();
    for (name, value) in std::env::vars_os() {
        match name.to_str().and_then(|name| name.strip_prefix(SECRET_PREFIX)) {
            Some(secret) => drop(variables.insert(secret.into(), value)),
            None => drop(variables.entry(name).or_insert(value)),
        }
    }
    variables
}

/// Takes the standard input, which closes when the daemon exits. The program gets an empty one.
fn take_stdin() -> io::Result<OwnedFd> {
    let daemon = rustix::io::fcntl_dupfd_cloexec(io::stdin(), 3)?;
    rustix::stdio::dup2_stdin(std::fs::File::open("/dev/null")?)?;
    Ok(daemon)
}

/// Waits until the process `main` exits. Fails if this process is asked to stop, if the daemon exits, or if memory
/// runs out.
fn wait(signals: &Signals, daemon: &OwnedFd, main: u32) -> io::Result<ExitStatus> {
    let memory = BuildMemory::new();
    loop {
        let mut fds = [PollFd::new(signals, PollFlags::IN), PollFd::new(daemon, PollFlags::empty())];
        match poll(&mut fds, Some(&build_memory::CHECK_EVERY)) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        let is_alone = !fds[1].revents().is_empty();
        let arrived = signals.take();
        while let Some(pid) = sys::dead_child() {
            if let Some(reaped) = sys::reap(pid).filter(|_| pid == main) {
                return Ok(reaped.status);
            }
        }
        if arrived.terminate || is_alone {
            return Err(io::Error::new(io::ErrorKind::Interrupted, "the installation was cancelled"));
        }
        memory.check()?;
    }
}

/// Kills all descendants of this process.
fn kill_all() {
    let own = std::process::id();
    for _ in 0..ROUNDS {
        while let Some(pid) = sys::dead_child() {
            sys::reap(pid);
        }
        let Ok(table) = ProcessTable::read() else { return };
        let left: Vec<_> = table.below(&BTreeSet::from([own])).into_iter().filter(|row| row.id.pid != own).collect();
        if left.is_empty() {
            return;
        }
        for row in left {
            signal(row.id, Signal::KILL);
        }
        std::thread::sleep(ROUND_PAUSE);
    }
}
