//! `fnode replica`: the process of one replica of a service. It answers HTTP on a Unix socket, and lets Python workers
//! or a command do the work. It runs as a job on one thread, and knows nothing about the daemon or the cluster.
//!
//! `server` admits and counts requests. For a command, `command` passes them on. Otherwise `routes` turns them into
//! calls, `queue` joins these into batches, and `pool` gives them to the processes of `worker`.
//! A language model also has an `engine`, which gets the requests that `openai` has checked.

mod body;
mod cells;
mod command;
mod engine;
mod openai;
mod pool;
mod port;
mod queue;
mod response;
mod routes;
mod rows;
mod server;
mod sources;
mod traffic;
mod upload;
mod worker;

use std::io;
use std::path::{Path, PathBuf};
use std::process::{ExitCode, ExitStatus};
use std::sync::{Mutex, MutexGuard, PoisonError};

use api::replica::{CONFIG_VARIABLE, MAX_REQUESTS_DEFAULT, ReplicaConfig, TIMEOUT_DEFAULT_S};

/// Why a replica ends.
#[derive(Debug, thiserror::Error)]
enum ReplicaError {
    #[error("{CONFIG_VARIABLE} is missing or invalid; this command is started by fnode service start")]
    Config,
    /// The files of the user are wrong. The text says how.
    #[error("{0}")]
    Load(String),
    #[error("cannot listen in {}: {source}", .directory.display())]
    Listen { directory: PathBuf, source: io::Error },
    #[error("cannot start {program}: {source}")]
    Start { program: String, source: io::Error },
    #[error("the command has ended ({0}); it must keep running, and listen on $PORT")]
    CommandEnded(ExitStatus),
    #[error("the command has not answered {0} with 200 for a minute")]
    Unhealthy(String),
    #[error("another program has taken the port {0} of the command")]
    PortTaken(u16),
    #[error("{0} has failed; its output is above")]
    EngineFailed(String),
    #[error("Python has ended while it loaded the model; its output is above")]
    WorkerEnded,
    #[error(transparent)]
    System(#[from] io::Error),
}

/// Runs the replica that the environment describes, until it gets `SIGTERM` or fails.
#[must_use]
pub fn main() -> ExitCode {
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().max_blocking_threads(2).build()?;
        runtime.block_on(server::run(read_config()?))
    };
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("fnode replica: {error}");
            ExitCode::FAILURE
        }
    }
}

fn read_config() -> Result<ReplicaConfig, ReplicaError> {
    let text = std::env::var(CONFIG_VARIABLE).map_err(|_| ReplicaError::Config)?;
    let mut config: ReplicaConfig = serde_json::from_str(&text).map_err(|_| ReplicaError::Config)?;
    let limits = &mut config.limits;
    limits.workers = limits.workers.max(1);
    if limits.max_requests == 0 {
        limits.max_requests = MAX_REQUESTS_DEFAULT;
    }
    if limits.timeout_s == 0 {
        limits.timeout_s = TIMEOUT_DEFAULT_S;
    }
    Ok(config)
}

/// A process with the variables that name its service. Orbit's monitors read the last two.
fn child_command(program: &str, config: &ReplicaConfig) -> tokio::process::Command {
    let mut command = tokio::process::Command::new(program);
    command.kill_on_drop(true).env("FNODE_SERVICE", &config.service).env("FNODE_REVISION", config.revision.to_string());
    for (name, value) in
        [("MODEL_NAME", Some(config.service.clone())), ("PROJECT_NAME", std::env::var("FNODE_PROJECT").ok())]
    {
        if let (None, Some(value)) = (std::env::var_os(name), value) {
            command.env(name, value);
        }
    }
    command
}

/// The name of Python. Debian and Ubuntu have only `python3`.
fn python() -> &'static str {
    let path = std::env::var_os("PATH").unwrap_or_default();
    if std::env::split_paths(&path).any(|directory| directory.join("python").exists()) { "python" } else { "python3" }
}

/// A directory for sockets. Their paths may have only about 100 bytes, so a long one is reached through a descriptor.
struct SocketDirectory {
    short_path: PathBuf,
    _open: std::fs::File,
}

impl SocketDirectory {
    fn open(path: &Path) -> io::Result<Self> {
        use std::os::fd::AsRawFd as _;
        let open = std::fs::File::open(path)?;
        let by_descriptor = format!("/proc/{}/fd/{}", std::process::id(), open.as_raw_fd());
        let short_path = if path.as_os_str().len() < 90 { path.to_owned() } else { by_descriptor.into() };
        Ok(Self { short_path, _open: open })
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
