//! Starts the process for an order. Finds the program, opens the output files, and starts the process in its own
//! process group (`launch.rs`). Converts errors to [`StartFailure`].

use std::ffi::{CString, NulError};
use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use proto::model::job::StartFailure;
use proto::reuse::trace::{TRACE_COMMAND, TRACE_VARIABLE};
use rustix::fs::{Access, FallocateFlags, access, fallocate};
use rustix::io::Errno;

use super::closed_devices::ClosedDevices;
use super::confine::Confinement;
use super::home_overlay::HomeMounts;
use super::launch::{Launch, LaunchStep, Stack, launch};
use crate::place::{ROOT, real};
use crate::process::{now_ticks, read_row};
use crate::protocol::{Account, LOG_MODE, MARKER, Output, ProcessId, Rights, StartOrder, TEXT_MAX, UMASK_VARIABLE};
use crate::session::OWN_PROGRAM;

/// Search path if the environment of the order has no `PATH`. `execvp` uses the same one.
const PATH_DEFAULT: &str = "/bin:/usr/bin";
/// `oom_score_adj` of a job with a memory limit, which it cannot exceed. The kernel kills it before the daemon and the
/// runner.
const OOM_SCORE_RESERVED: i32 = 100;
/// The same for a job without a limit. The kernel adds a process's thousandths of the memory, so only the maximum puts a
/// small job before a large one that stays within its reservation.
pub(super) const OOM_SCORE_UNRESERVED: i32 = 1_000;
/// Number of bytes that are enough for the id of any attempt.
const MARKER_ROOM: usize = 96;
/// Space that is reserved for a log before its job starts. It is one block, which every log with content needs anyway.
const LOG_RESERVE_BYTES: u64 = 4096;

pub(super) struct Spawner {
    /// `/dev/null`, opened once.
    null: File,
    /// The runner's own `oom_score_adj`.
    own_oom_score: i32,
    stack: Stack,
    confinement: Confinement,
}

/// The properties that identify the processes of an attempt.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ProcessMarks<'a> {
    pub(super) tag: Option<u64>,
    /// The `cgroup.procs` file of the cgroup to enter.
    pub(super) cgroup: Option<BorrowedFd<'a>>,
    /// Set if the process is a server for warm starts. It gets this socket as its standard output.
    pub(super) server_socket: Option<BorrowedFd<'a>>,
    /// The same for the agent of a session.
    pub(super) session_socket: Option<BorrowedFd<'a>>,
    /// Replaces both outputs of the order (`job_logs.rs`).
    pub(super) log: Option<[BorrowedFd<'a>; 2]>,
}

/// A started process.
#[derive(Clone, Copy, Debug)]
pub(super) struct Spawned {
    /// The process, which leads a process group with the same number.
    pub(super) process: ProcessId,
    pub(super) is_in_cgroup: bool,
}

impl Spawner {
    /// Opens the files that every start needs.
    pub(super) fn new(confinement: Confinement) -> io::Result<Self> {
        let null = OpenOptions::new().read(true).write(true).open("/dev/null")?;
        let own_oom_score = std::fs::read_to_string("/proc/self/oom_score_adj")?.trim().parse().unwrap_or(0);
        Ok(Self { null, own_oom_score, stack: Stack::new(), confinement })
    }

    /// Whether jobs are prevented from sending signals to each other.
    pub(super) fn scopes_signals(&self) -> bool {
        self.confinement.scopes_signals()
    }

    pub(super) fn spawn(
        &mut self,
        order: &StartOrder,
        rights: &Rights,
        place: ProcessMarks<'_>,
    ) -> Result<Spawned, StartFailure> {
        check(order)?;
        let applied = ClosedDevices::applied(order).filter(|_| self.confinement.has_view(rights.account.is_some()));
        let (order, closed) = applied.as_ref().map_or((order, &[][..]), |(order, closed)| (order, closed));
        let mounted = self.confinement.mounted_for(order);
        let mounted = mounted.as_deref();
        // A job with the user of the runner can execute the first program that the runner can execute.
        let programs = find_programs(order, mounted, rights.account.is_none())?;
        let (stdout, stderr) =
            if place.log.is_some() { (None, None) } else { outputs(order, rights.account.as_ref())? };
        let null = self.null.as_fd();
        let stdout = stdout.as_ref().map_or(null, File::as_fd);
        let stderr = stderr.as_ref().map_or(if order.stderr == order.stdout { stdout } else { null }, File::as_fd);
        let [stdout, stderr] = place.log.unwrap_or([stdout, stderr]);
        // A server belongs to no attempt. Its jobs write their own markers over this one.
        let marker = if place.server_socket.is_some() { "-".repeat(MARKER_ROOM) } else { order.attempt.to_string() };
        let is_job = place.server_socket.is_none() && place.session_socket.is_none();
        let texts = Texts::of(order, &programs, &marker, mounted)
            .map(|texts| if is_job && order.env.contains_key(TRACE_VARIABLE) { texts.traced() } else { texts })
            .map_err(|_| system("the command or environment contains a zero byte"))?;
        // The engine of a container needs the real file system, and programs that gain privileges.
        let none = Confinement::default();
        let is_supervisor = crate::container::is_supervisor(order, rights);
        let confinement = if is_supervisor { &none } else { &self.confinement };
        // A container gets its score from its engine. A higher score of the runner is the administrator's choice.
        let score =
            if order.memory_limit_bytes > 0 || is_supervisor { OOM_SCORE_RESERVED } else { OOM_SCORE_UNRESERVED };
        let oom_score = (score > self.own_oom_score).then(|| score.to_string());
        // Two overlays cannot share their files, so a session sees the home of the machine.
        let home = is_job.then(|| HomeMounts::of(order)).flatten();
        let before = now_ticks();
        let launched = launch(
            &mut self.stack,
            &Launch {
                programs: &texts.programs,
                arguments: &texts.arguments,
                environment: &texts.environment,
                directory: &texts.directory,
                mount: texts.mount.as_ref().map(|paths| paths.each_ref().map(CString::as_c_str)),
                home: home.as_ref(),
                closed,
                stdout: place.server_socket.or(place.session_socket).unwrap_or(stdout),
                stderr,
                tag: place.tag,
                cgroup: place.cgroup,
                oom_score: oom_score.as_deref(),
                confinement,
                may_signal: rights.may_signal,
                account: rights.account.as_ref(),
                umask: order.env.get(UMASK_VARIABLE).and_then(|text| u32::from_str_radix(text, 8).ok()),
            },
        );
        let launched = launched.map_err(|(step, error)| {
            explain(step, &error, &StartOrder { cwd: real(&order.cwd, mounted), ..order.clone() })
        })?;
        let after = now_ticks();
        let pid = launched.pid;
        // The kernel sets the start time between these two readings of the clock. It must be read from `/proc` only if
        // the readings differ.
        let start_time = if before == after { before } else { read_row(pid).map_or(after, |row| row.id.start_time) };
        Ok(Spawned { process: ProcessId { pid, start_time }, is_in_cgroup: launched.is_in_cgroup })
    }
}

/// An order in the form that system calls need.
struct Texts {
    programs: Vec<CString>,
    arguments: Vec<CString>,
    environment: Vec<CString>,
    directory: CString,
    mount: Option<[CString; 2]>,
}

impl Texts {
    /// Lets this program start the tracer, and then execute the job's program in the same process.
    fn traced(self) -> Self {
        let text = |text: &str| CString::new(text).expect("constants have no zero byte");
        let start = [text("fnode"), text(TRACE_COMMAND)].into_iter().chain(self.programs).chain([text("--")]);
        Self { programs: vec![text(OWN_PROGRAM)], arguments: start.chain(self.arguments).collect(), ..self }
    }

    fn of(order: &StartOrder, programs: &[PathBuf], marker: &str, mounted: Option<&Path>) -> Result<Self, NulError> {
        let path = |path: &Path| CString::new(path.as_os_str().as_bytes());
        let variables =
            order.env.iter().filter(|(name, _)| *name != MARKER).map(|(name, value)| [name, "=", value, "\0"].concat());
        let marker = format!("{MARKER}={marker}\0");
        Ok(Self {
            programs: programs.iter().map(|program| path(program)).collect::<Result<_, _>>()?,
            arguments: order
                .command
                .iter()
                .map(|argument| CString::new(argument.as_str()))
                .collect::<Result<_, _>>()?,
            environment: variables
                .chain([marker])
                .map(|mut text| {
                    // The room for this byte stays, so the text is not copied again.
                    text.pop();
                    CString::new(text)
                })
                .collect::<Result<_, _>>()?,
            directory: path(&order.cwd)?,
            mount: match mounted {
                Some(dir) => Some([path(dir)?, CString::new(ROOT)?]),
                None => None,
            },
        })
    }
}

/// Opens the files for standard output and standard error. The second is `None` also if both are the same file.
pub(super) fn outputs(
    order: &StartOrder,
    owner: Option<&Account>,
) -> Result<(Option<File>, Option<File>), StartFailure> {
    let open = |output: &Output| match output {
        Output::Null => Ok(None),
        Output::File(path) => open_log(path, owner).map(Some),
    };
    let stdout = open(&order.stdout)?;
    Ok((stdout, if order.stderr == order.stdout { None } else { open(&order.stderr)? }))
}

/// A failure of the operating system, with a text of at most [`TEXT_MAX`] bytes.
pub(super) fn system(text: &str) -> StartFailure {
    StartFailure::System(cut(text))
}

fn cut(text: &str) -> String {
    text[..text.floor_char_boundary(TEXT_MAX)].to_owned()
}

fn check(order: &StartOrder) -> Result<(), StartFailure> {
    if order.command.first().is_none_or(String::is_empty) {
        return Err(StartFailure::CommandNotFound(String::new()));
    }
    if order.env.get(super::RUNNER_VARIABLE).is_some_and(|pid| *pid != std::process::id().to_string()) {
        return Err(system("the runner was replaced while the inputs were mounted; run the job again"));
    }
    if !order.cwd.is_absolute() {
        return Err(system(&format!("working directory {} is not absolute", order.cwd.display())));
    }
    match order.env.keys().find(|name| name.is_empty() || name.contains('=')) {
        Some(name) => Err(system(&format!("{name:?} cannot be the name of an environment variable"))),
        None => Ok(()),
    }
}

/// Returns the possible full paths of the order's program, at least one. A name with `/` is relative to `cwd`. Other
/// names are searched in all directories of the `PATH` of the order.
fn find_programs(order: &StartOrder, mounted: Option<&Path>, only_first: bool) -> Result<Vec<PathBuf>, StartFailure> {
    let name = &order.command[0];
    let path = order.env.get("PATH").map_or(PATH_DEFAULT, String::as_str);
    // An empty or relative entry of `PATH` is relative to the job's directory, as it would be in the job itself.
    let directories = if name.contains('/') { "" } else { path };
    let mut found = Vec::new();
    let mut not_executable = false;
    for directory in directories.split(':') {
        let program = order.cwd.join(directory).join(name);
        match judge(&real(&program, mounted)) {
            ProgramStatus::Executable if only_first => return Ok(vec![program]),
            ProgramStatus::Executable => found.push(program),
            ProgramStatus::NotExecutable => not_executable = true,
            ProgramStatus::Absent => {}
        }
    }
    match found.is_empty() {
        false => Ok(found),
        true if not_executable => Err(StartFailure::NotExecutable(cut(name))),
        true => Err(StartFailure::CommandNotFound(cut(name))),
    }
}

enum ProgramStatus {
    Executable,
    NotExecutable,
    Absent,
}

fn judge(program: &Path) -> ProgramStatus {
    match access(program, Access::EXEC_OK) {
        Ok(()) if program.is_file() => ProgramStatus::Executable,
        // `EACCES` can also mean that a directory in the path may not be searched. Shells report "not executable" in
        // this case too.
        Ok(()) | Err(Errno::ACCESS) => ProgramStatus::NotExecutable,
        Err(_) => ProgramStatus::Absent,
    }
}

fn open_log(path: &Path, owner: Option<&Account>) -> Result<File, StartFailure> {
    if !path.is_absolute() {
        return Err(system(&format!("log file {} is not absolute", path.display())));
    }
    let open = || {
        let file = job_files::append_to(path, LOG_MODE)?;
        if let Some(owner) = owner {
            // Without this, a program of another user could not open `/dev/stdout`.
            std::os::unix::fs::fchown(&file, Some(owner.uid), Some(owner.gid))?;
        }
        // An empty file can be created on a full disk, and the job would then run without a log.
        match fallocate(&file, FallocateFlags::KEEP_SIZE, 0, LOG_RESERVE_BYTES) {
            Err(error @ (Errno::NOSPC | Errno::DQUOT)) => Err(error.into()),
            // Not every file system can reserve space.
            _ => Ok(file),
        }
    };
    open().map_err(|error: io::Error| match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => StartFailure::DiskFull,
        _ => system(&format!("cannot open log file {}: {error}", path.display())),
    })
}

/// The reason why the process did not start although the program was found.
fn explain(step: LaunchStep, error: &io::Error, order: &StartOrder) -> StartFailure {
    let name = cut(&order.command[0]);
    let what = match step {
        LaunchStep::Program => None,
        LaunchStep::Directory if !order.cwd.is_dir() => None,
        LaunchStep::Directory => Some("its user cannot enter its directory"),
        LaunchStep::Fork => Some("the system cannot create a process"),
        LaunchStep::Group | LaunchStep::Outputs | LaunchStep::Limits => Some("its process cannot be set up"),
        LaunchStep::View | LaunchStep::Confinement => Some("it cannot be isolated"),
        LaunchStep::User => Some("it cannot become its user"),
    };
    if let Some(what) = what {
        return system(&format!("cannot start {name}: {what}: {error}"));
    }
    match error.raw_os_error().map(Errno::from_raw_os_error) {
        _ if !order.cwd.is_dir() => system(&format!("working directory {} does not exist", order.cwd.display())),
        Some(Errno::NOENT) if has_windows_line_ends(&order.cwd.join(&order.command[0])) => {
            StartFailure::CommandNotFound(format!("{name} (the interpreter in its first line, with Windows line ends)"))
        }
        // The program file exists, so the interpreter in its first line is missing.
        Some(Errno::NOENT) => StartFailure::CommandNotFound(format!("{name} (the interpreter in its first line)")),
        Some(Errno::ACCESS | Errno::PERM) => StartFailure::NotExecutable(name),
        Some(Errno::NOEXEC) => StartFailure::NotExecutable(format!("{name} (neither a program nor a script with #!)")),
        _ => system(&format!("cannot start {name}: {error}")),
    }
}

fn has_windows_line_ends(script: &Path) -> bool {
    let mut start = [0; 256];
    let read = job_files::open(script, rustix::fs::OFlags::RDONLY, 0)
        .and_then(|mut file| io::Read::read(&mut file, &mut start));
    read.is_ok() && start.split(|byte| *byte == b'\n').next().is_some_and(|line| line.ends_with(b"\r"))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;

    use proto::{AttemptId, GroupId, JobId};

    use super::*;

    #[test]
    fn a_new_log_is_empty_and_has_room_for_its_first_lines() {
        use std::os::unix::fs::MetadataExt as _;

        let dir = tempfile::tempdir().expect("made");
        let probe = File::create(dir.path().join("probe")).expect("made");
        let can_reserve = fallocate(&probe, FallocateFlags::KEEP_SIZE, 0, LOG_RESERVE_BYTES).is_ok()
            && probe.metadata().expect("exists").blocks() > 0;
        let log = open_log(&dir.path().join("log"), None).expect("opens").metadata().expect("exists");
        assert_eq!((log.len(), log.blocks() > 0), (0, can_reserve));
    }

    fn order(cwd: &Path, program: &str, path: &str) -> StartOrder {
        StartOrder {
            attempt: AttemptId { job: JobId::only(GroupId([3; 16])), epoch: 1, number: 1 },
            command: vec![program.to_owned()],
            cwd: cwd.to_owned(),
            env: BTreeMap::from([("PATH".to_owned(), path.to_owned())]),
            stdout: Output::Null,
            stderr: Output::Null,
            memory_limit_bytes: 0,
            cpu_milli: 0,
            timeout_s: 0,
            grace_ms: 0,
            cleanup_dir: None,
            after: None,
        }
    }

    fn file(path: &Path, mode: u32) {
        fs::create_dir_all(path.parent().expect("has one")).expect("made");
        fs::write(path, "text").expect("written");
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("set");
    }

    #[test]
    fn programs_are_searched_in_the_environment_of_the_job() {
        let home = tempfile::tempdir().expect("made");
        let cwd = home.path();
        file(&cwd.join("a/tool"), 0o644);
        file(&cwd.join("b/tool"), 0o755);
        file(&cwd.join("here"), 0o755);
        fs::create_dir(cwd.join("b/folder")).expect("made");
        let find = |program: &str, path: &str| {
            find_programs(&order(cwd, program, path), None, false).map(|programs| programs[0].clone())
        };
        assert_eq!(find("tool", "none:a:b"), Ok(cwd.join("b/tool")));
        assert_eq!(find("tool", "a"), Err(StartFailure::NotExecutable("tool".to_owned())));
        assert_eq!(find("tool", "none"), Err(StartFailure::CommandNotFound("tool".to_owned())));
        assert_eq!(find("folder", "b"), Err(StartFailure::NotExecutable("folder".to_owned())));
        assert_eq!(find("here", "a::b"), Ok(cwd.join("here")));
        assert_eq!(find("./here", ""), Ok(cwd.join("./here")));
        assert_eq!(find("a/tool", ""), Err(StartFailure::NotExecutable("a/tool".to_owned())));
        assert_eq!(find("/no/such", ""), Err(StartFailure::CommandNotFound("/no/such".to_owned())));
    }

    #[test]
    fn a_failed_start_reports_the_reason() {
        let home = tempfile::tempdir().expect("made");
        let cwd = home.path();
        file(&cwd.join("text"), 0o755);
        file(&cwd.join("script"), 0o755);
        fs::write(cwd.join("script"), "#!/no/such/python\n").expect("written");
        let mut spawner = Spawner::new(Confinement::default()).expect("opens");
        let mut failure = |order: &StartOrder| {
            spawner.spawn(order, &Rights::default(), ProcessMarks::default()).expect_err("cannot start")
        };
        assert!(matches!(failure(&order(cwd, "./text", "")), StartFailure::NotExecutable(text) if text.contains("#!")));
        let script = failure(&order(cwd, "./script", ""));
        assert!(matches!(script, StartFailure::CommandNotFound(text) if text.contains("interpreter")));
        assert_eq!(failure(&order(cwd, "", "")), StartFailure::CommandNotFound(String::new()));
        let gone = failure(&order(&cwd.join("gone"), "/bin/true", ""));
        assert!(matches!(gone, StartFailure::System(text) if text.contains("gone does not exist")));
        let mut bad = order(cwd, "/bin/true", "");
        bad.stdout = Output::File(cwd.join("none/log"));
        assert!(matches!(failure(&bad), StartFailure::System(text) if text.contains("none/log")));
        let mut bad = order(cwd, "/bin/true", "");
        bad.command.push("a\0b".to_owned());
        assert!(matches!(failure(&bad), StartFailure::System(text) if text.contains("zero byte")));
    }

    #[test]
    fn a_system_call_filter_protects_the_runner_without_landlock() {
        let home = tempfile::tempdir().expect("made");
        let mut order = order(home.path(), "/bin/sh", "");
        order.command.extend(["-c".to_owned(), "kill -0 $$ && kill -0 $PPID".to_owned()]);
        let exit_code = |confinement| {
            let mut spawner = Spawner::new(confinement).expect("opens");
            let spawned = spawner.spawn(&order, &Rights::default(), ProcessMarks::default()).expect("starts");
            let pid = rustix::process::Pid::from_raw(i32::try_from(spawned.process.pid).expect("fits"));
            let waited = rustix::process::waitpid(pid, rustix::process::WaitOptions::empty()).expect("waits");
            waited.expect("it has ended").1.exit_status()
        };
        assert_eq!(exit_code(Confinement::default()), Some(0));
        assert_eq!(exit_code(Confinement::by_filter(std::process::id())), Some(1));
    }
}
