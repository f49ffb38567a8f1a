//! The runner, which is the second process of a node. It starts jobs and owns their process groups, log files and exit
//! statuses. It reports to the daemon over a Unix socket (`exec::protocol`). The runner survives the daemon, so jobs
//! keep running when the daemon is stopped, upgraded or killed. It also restarts the daemon after a crash.
//!
//! The runner never uses the network and makes no decisions about jobs. It is small on purpose: one thread that calls
//! `poll`, without an async runtime. Therefore [`main`] must be called before the program sets up anything else. The
//! runner exits when neither a daemon nor a job needs it (`daemon.rs` contains the rule). It saves the results that no
//! daemon has stored yet in a file.

mod attempt;
mod attempts;
mod build_memory;
mod cgroup;
mod closed_devices;
mod confine;
mod confined;
mod connection;
mod daemon;
mod endings;
mod files;
mod home_overlay;
mod install;
mod job_logs;
mod jobs_unit;
mod launch;
mod log;
mod memory;
mod orphans;
mod overlay;
mod respawn;
mod serve;
mod spawn;
pub(crate) mod ssh_settings;
mod sys;
mod tags;
mod waiting;
mod warm;

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{File, OpenOptions, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use proto::AttemptId;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use self::attempts::AttemptTable;
use self::cgroup::Cgroups;
pub use self::cgroup::delegated_cgroup;
pub use self::closed_devices::ClosedDevices;
pub(crate) use self::closed_devices::close_devices;
use self::confine::Confinement;
pub use self::confine::{FIRST_DIRECTORY, OTHER_DIRECTORIES, wants_isolation};
pub(crate) use self::confine::{bind_mount, enter_own_mounts};
pub(crate) use self::confined::start_confined;
pub use self::files::{RunnerFiles, RunnerRecord};
pub use self::home_overlay::HomeOverlay;
pub use self::install::{INSTALL_COMMAND, InstallOrder, SECRET_PREFIX, install_main};
use self::log::note;
pub(crate) use self::memory::OomCount;
pub use self::overlay::{JobView, RUNNER_VARIABLE};
use self::respawn::DaemonCommand;
use self::serve::RunnerServer;
use self::spawn::Spawner;
use self::sys::Signals;
pub(crate) use self::sys::lock_limit;
use self::tags::Tags;
use super::process::kill_orphans;
use super::protocol::JOBS_DIR;

/// The runner writes this to its standard output as soon as it accepts connections.
pub const READY: &str = "ready\n";
/// Exit code if another runner already uses the same directory.
pub const EXIT_OTHER_RUNNER: u8 = 3;
/// Name of an environment variable. With `FNODE_RESPAWN=0`, the runner does not restart its daemon.
pub const RESPAWN_VARIABLE: &str = "FNODE_RESPAWN";

const USAGE: &str = "usage: fnode runner --dir PATH [--daemon PROGRAM [ARGUMENT…]]";

/// Whether this kernel can prevent jobs from sending signals to processes of others.
#[must_use]
pub fn can_scope_signals() -> bool {
    confine::signal_scope().is_ok()
}

/// Whether the runner can hide the node's keys and secrets from jobs on this system, with the rights of this user.
#[must_use]
pub fn can_hide_files() -> bool {
    confine::can_make_views()
}

/// Reasons why a runner did not start or exited early.
#[derive(Debug, thiserror::Error)]
enum RunnerFailure {
    #[error("{USAGE}")]
    Usage,
    #[error("another runner already uses {0}")]
    OtherRunner(PathBuf),
    #[error("cannot {what} {path}: {source}")]
    File { what: &'static str, path: PathBuf, source: io::Error },
    #[error("cannot {what}: {source}")]
    System { what: &'static str, source: io::Error },
}

/// The parsed command line.
struct Args {
    directory: PathBuf,
    daemon: Vec<OsString>,
}

/// Runs the runner until it has nothing left to do. `args` are the arguments after `fnode runner`. Call it on the main
/// thread of the process, before any other thread exists.
#[must_use]
pub fn main(args: impl Iterator<Item = OsString>) -> ExitCode {
    let result = parse(args).and_then(run);
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            // Standard error is a pipe to the parent process until the runner is ready. After that it is the runner's
            // log.
            let _ = writeln!(io::stderr(), "fnode runner: {failure}");
            ExitCode::from(match failure {
                RunnerFailure::Usage => 2,
                RunnerFailure::OtherRunner(_) => EXIT_OTHER_RUNNER,
                RunnerFailure::File { .. } | RunnerFailure::System { .. } => 1,
            })
        }
    }
}

fn parse(mut args: impl Iterator<Item = OsString>) -> Result<Args, RunnerFailure> {
    let mut directory = None;
    while let Some(arg) = args.next() {
        if arg == "--dir" {
            directory = Some(PathBuf::from(args.next().ok_or(RunnerFailure::Usage)?));
        } else if arg == "--daemon" {
            let daemon: Vec<_> = args.by_ref().collect();
            let directory = directory.filter(|_| !daemon.is_empty()).ok_or(RunnerFailure::Usage)?;
            return Ok(Args { directory, daemon });
        } else {
            return Err(RunnerFailure::Usage);
        }
    }
    Ok(Args { directory: directory.ok_or(RunnerFailure::Usage)?, daemon: Vec::new() })
}

/// Kills processes that an earlier runner of this node left behind. Their attempts count as lost, and run again on
/// another node. The directories of these attempts are next to the runner's directory.
fn kill_leftover_processes(run: &Path, tags: &Tags) {
    let jobs = run.parent().map(|home| home.join(JOBS_DIR)).and_then(|jobs| std::fs::read_dir(jobs).ok());
    let names = jobs.into_iter().flatten().flatten().filter_map(|entry| entry.file_name().into_string().ok());
    let attempts: BTreeSet<AttemptId> = names.filter_map(|name| AttemptId::from_file_name(&name)).collect();
    if !tags.kill_leftovers() || !kill_orphans(&attempts) {
        let _ = writeln!(io::stderr(), "fnode runner: some processes of an earlier runner could not be killed");
    }
}

fn run(args: Args) -> Result<(), RunnerFailure> {
    let files = RunnerFiles::new(&args.directory).map_err(file("find", &args.directory))?;
    files.make_directory().map_err(file("make", files.directory()))?;
    let lock = files.take_lock().map_err(file("lock", &files.lock()))?;
    // Held until the process exits. The owner of the lock may replace the socket and the pid file.
    let _lock: File = lock.ok_or_else(|| RunnerFailure::OtherRunner(files.directory().to_owned()))?;
    let tags = Tags::new(files.directory());
    kill_leftover_processes(files.directory(), &tags);
    detach()?;
    let moved = jobs_unit::enter();
    let signals = Signals::handle().map_err(system("handle signals"))?;
    let listener = listen(&files).map_err(file("listen on", &files.socket()))?;
    let record = files.write_record().map_err(file("write", &files.pid()))?;
    let null = OpenOptions::new().read(true).write(true).open("/dev/null").map_err(system("open /dev/null"))?;
    rustix::stdio::dup2_stdin(&null).map_err(|errno| system("close standard input")(errno.into()))?;
    let log = files::open_log(&files.log()).map_err(file("open", &files.log()))?;
    let ended = endings::load(&files.endings()).map_err(file("read", &files.endings()))?;

    // After this point, no one reads the standard output of this process.
    let _ = io::stdout().write_all(READY.as_bytes()).and_then(|()| io::stdout().flush());
    rustix::stdio::dup2_stdout(&null).map_err(|errno| system("close standard output")(errno.into()))?;
    rustix::stdio::dup2_stderr(&log).map_err(|errno| system("redirect standard error")(errno.into()))?;
    drop(null);
    drop(log);

    let cgroups = moved.and_then(|moved| Cgroups::detect(files.directory(), moved).map_err(|why| why.to_string()));
    let cgroups = cgroups.inspect_err(|reason| note(format_args!("jobs get no cgroups: {reason}"))).ok();
    let home = files.directory().parent().unwrap_or(files.directory());
    let (confinement, (path, text)) = (Confinement::prepare(home), files.fixed_path_note(record.process));
    // Without this note, the daemon gives jobs their real paths.
    let _ = if confinement.has_fixed_path() { std::fs::write(path, text) } else { std::fs::remove_file(path) };
    let _ = std::fs::write(
        files.directory().join(overlay::VIEWS_FILE),
        overlay::first_line(record.process) + &confinement.views(),
    );
    let spawner = Spawner::new(confinement).map_err(system("open /dev/null"))?;
    note(format_args!("runner {} of fnode {}", record.process.pid, env!("CARGO_PKG_VERSION")));
    let respawns = std::env::var_os(RESPAWN_VARIABLE).is_none_or(|value| value != "0");
    let daemon = DaemonCommand::new(if respawns { args.daemon } else { Vec::new() }, files.clone());
    let attempts = AttemptTable::new(spawner, cgroups, tags, ended, home.join(JOBS_DIR));
    let mut server = RunnerServer::new((signals, listener), attempts, record, daemon);
    crate::footprint::reset_peak_memory();
    let result = server.run().map_err(system("wait for events"));
    server.attempts.clean_up();
    finish(&files, &server);
    result
}

/// Detaches this process from the process that started it. Creates a new session, adopts orphaned processes of jobs,
/// and turns off core dumps.
fn detach() -> Result<(), RunnerFailure> {
    // This fails only if the process leads a process group, for example when a shell started the runner by hand.
    let _ = rustix::process::setsid();
    // The value is ignored, but it must be a process number other than zero.
    let yes = Some(rustix::process::getpid());
    rustix::process::set_child_subreaper(yes).map_err(|errno| system("become a child subreaper")(errno.into()))?;
    // Jobs inherit this limit and may raise it again. A core dump of a training job can fill a disk.
    let cores = Rlimit { current: Some(0), ..getrlimit(Resource::Core) };
    setrlimit(Resource::Core, cores).map_err(|errno| system("turn core dumps off")(errno.into()))?;
    // NCCL locks its buffers for InfiniBand.
    let locked = getrlimit(Resource::Memlock).maximum;
    let _ = setrlimit(Resource::Memlock, Rlimit { current: locked, maximum: locked });
    limit_processes();
    Ok(())
}

/// Limits the processes of this user to half of the machine's process numbers. The kernel's default limit depends on
/// the memory size, and can exceed the available numbers. The limit has no effect for root.
fn limit_processes() {
    let numbers =
        std::fs::read_to_string("/proc/sys/kernel/pid_max").ok().and_then(|max| max.trim().parse::<u64>().ok());
    let Some(half) = numbers.map(|numbers| numbers / 2) else { return };
    let Rlimit { current, maximum } = getrlimit(Resource::Nproc);
    let lower = |limit: Option<u64>| Some(limit.map_or(half, |limit| limit.min(half)));
    // Lowering a limit is always allowed.
    let _ = setrlimit(Resource::Nproc, Rlimit { current: lower(current), maximum: lower(maximum) });
}

fn listen(files: &RunnerFiles) -> io::Result<UnixListener> {
    // An existing socket belongs to a runner that has exited, because this runner holds the lock.
    match std::fs::remove_file(files.socket()) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let listener = UnixListener::bind(files.socket_path()?.path)?;
    std::fs::set_permissions(files.socket(), Permissions::from_mode(0o600))?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

/// Saves the results that the next runner needs, and removes all other files.
fn finish(files: &RunnerFiles, server: &RunnerServer) {
    let left = server.attempts.unconfirmed();
    note(format_args!("exits; {} results are saved for the next runner", left.len()));
    if let Err(error) = server.attempts.sync_unconfirmed().and_then(|()| endings::save(&files.endings(), left)) {
        note(format_args!("cannot write {}: {error}", files.endings().display()));
    }
    for path in [files.socket(), files.pid()] {
        // The whole directory may already have been removed.
        let _ = std::fs::remove_file(path);
    }
}

fn file<'a>(what: &'static str, path: &'a Path) -> impl Fn(io::Error) -> RunnerFailure + 'a {
    move |source| RunnerFailure::File { what, path: path.to_owned(), source }
}

fn system(what: &'static str) -> impl Fn(io::Error) -> RunnerFailure {
    move |source| RunnerFailure::System { what, source }
}
