//! The first step of a traced job. It becomes the job's program, so the runner sees the same process, signals and exit
//! code as without a tracer.

use std::ffi::{CString, OsString};
use std::fs::OpenOptions;
use std::io::{self, Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode, Stdio};

use proto::reuse::records;
use proto::reuse::trace::{TRACE_VARIABLE, TraceEvent};
use rustix::process::{PTracer, Pid, set_ptracer};

use crate::{filter, preloading, sys};

/// The internal command of the tracer itself.
pub const FOLLOW_COMMAND: &str = "tracer";
/// The first version of Linux that tells a tracer the arguments of a call on all architectures.
const LINUX_MIN: [u32; 2] = [5, 3];
const NOT_EXECUTED: u8 = 127;

/// The arguments are the possible paths of the program, `--`, and the arguments of the program from its name on.
pub fn start_main(args: impl Iterator<Item = OsString>) -> ExitCode {
    let mut args = args.filter_map(|arg| CString::new(arg.into_vec()).ok());
    let programs: Vec<CString> = args.by_ref().take_while(|arg| arg.as_c_str() != c"--").collect();
    let arguments: Vec<CString> = args.collect();
    let tracer = begin_tracing()
        .inspect_err(|error| report(&TraceEvent::Doubt(format!("ran on a node that cannot trace it ({error})"))));
    let variables = preloading::variables(tracer.ok());
    let is_final = |error: &io::Error| !matches!(error.raw_os_error(), Some(libc::EACCES | libc::ENOENT));
    let error = programs.iter().map(|program| sys::execute(program, &arguments, &variables)).find(is_final);
    // The runner explains this failure when it starts the program itself.
    let cause = error.map(|error| format!(" ({error})")).unwrap_or_default();
    report(&TraceEvent::Untraceable(format!("could not be started{cause}")));
    ExitCode::from(NOT_EXECUTED)
}

/// Returns the tracer, and its descriptors for preloading.
fn begin_tracing() -> io::Result<(i32, [i32; 2])> {
    let system = rustix::system::uname();
    let release = system.release().to_string_lossy();
    let version: Vec<u32> = release.split(['.', '-']).take(2).filter_map(|part| part.parse().ok()).collect();
    if version[..] < LINUX_MIN[..] {
        return Err(io::Error::other(format!("Linux {release} is too old")));
    }
    let (mut own, theirs) = UnixStream::pair()?;
    let mut command = Command::new("/proc/self/exe");
    command.arg0("fnode").args([FOLLOW_COMMAND, &std::process::id().to_string()]);
    command.stdin(OwnedFd::from(theirs)).stdout(Stdio::null()).stderr(Stdio::null());
    sys::detach(&mut command).status()?;
    drop(command);
    let tracer = read_number(&mut own)?;
    let descriptors = [read_number(&mut own)?, read_number(&mut own)?];
    let filter = filter::rules(Some(read_number(&mut own)?.cast_unsigned()).filter(|&distance| distance != 0));
    // Yama only lets a process trace its descendants, or those that name it. Without Yama, that call fails.
    if let Some(tracer) = Pid::from_raw(tracer) {
        set_ptracer(PTracer::ProcessID(tracer))
            .or_else(|it| (it == rustix::io::Errno::INVAL).then_some(()).ok_or(it))?;
    }
    own.write_all(&[0])?;
    match read_number(&mut own)? {
        0 => {}
        errno => return Err(io::Error::other(format!("ptrace: {}", io::Error::from_raw_os_error(errno)))),
    }
    sys::install_filter(&filter).or_else(|_| {
        rustix::thread::set_no_new_privs(true)?;
        sys::install_filter(&filter)
    })?;
    Ok((tracer, descriptors))
}

fn read_number(from: &mut UnixStream) -> io::Result<i32> {
    let mut bytes = [0; 4];
    from.read_exact(&mut bytes)?;
    Ok(i32::from_ne_bytes(bytes))
}

fn report(event: &TraceEvent) {
    let mut bytes = Vec::new();
    records::append(&mut bytes, event);
    let path = std::env::var_os(TRACE_VARIABLE).unwrap_or_default();
    if let Err(error) = OpenOptions::new().append(true).open(path).and_then(|mut file| file.write_all(&bytes)) {
        eprintln!("fnode: cannot write the trace of the job: {error}");
    }
}
