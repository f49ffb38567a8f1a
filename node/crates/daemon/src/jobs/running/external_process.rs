//! Jobs for processes that run already: scripts with `import foundations` that a user has started by hand. The runner
//! starts this program instead of the job's command. It waits for the process, passes requests to stop on to it, and
//! stores its directory. It ends with the exit code that the process has written to its track file, because only the
//! parent of a process learns the real one.
//!
//! A script that ends normally waits until its job has ended, so that whoever reads next finds all results. This
//! program must therefore not wait until the script has ended. Instead, the script writes to a pipe when it has nothing
//! more to do.
//!
//! Called as `fnode wait-for-process PID START_TIME DIRECTORY`. The working directory is that of the job.

use std::collections::{BTreeSet, HashSet};
use std::ffi::OsString;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use rustix::event::{PollFd, PollFlags, poll};
use rustix::fs::{CWD, Mode, mkfifoat};
use rustix::io::Errno;
use rustix::process::{PidfdFlags, Signal, pidfd_open};
use tokio::net::unix::pipe;
use tokio::signal::unix::{SignalKind, signal};

use crate::jobs::results::script_directory::{FOUND_FILE, KNOWN_FILE};
use crate::spawn;
use blobs::{Archived, ArchivedFiles, GitVariables, archive};
use exec::process;
use exec::protocol::ProcessId;
use local::selection::shared;
use metrics::last_exit;
use proto::directory::WRITTEN_FILE;
use proto::directory::private::{PRIVATE_FILE, PrivateFiles, may_be_edited_credential};
use proto::model::blob::os_path;
use proto::model::codec;

/// Name of the script's pipe. It is beside its track file.
const END_PIPE: &str = "end";
/// Name of the file with the script's [`GitVariables`], which may differ from those of the node. It is there, too.
const GIT_VARIABLES: &str = ".fnode-git-variables";
/// Maximum size of the files that are stored from the script's directory. Larger ones are usually data sets, not
/// results.
const ARCHIVE_MAX_BYTES: u64 = 1 << 30;
/// Directories of the operating system. They are never stored.
const OF_THE_MACHINE: [&str; 17] = [
    "/", "/bin", "/boot", "/dev", "/etc", "/home", "/lib", "/mnt", "/opt", "/proc", "/root", "/run", "/sbin", "/sys",
    "/tmp", "/usr", "/var",
];
/// Exit code if the process has not written one, because it was killed. The node notices this by the missing line in
/// the track file.
const UNKNOWN: u8 = 1;

/// The pipe to which a script writes a byte when it has nothing more to do and has written its exit code to `track`.
/// The pipe exists only while this program waits.
pub fn end_pipe(track: &Path) -> PathBuf {
    track.with_file_name(END_PIPE)
}

/// Notes where the user of the script `pid` has the settings of git. They say which of its files are private.
///
/// # Errors
/// The process has ended, or the disk is full.
pub fn note_git_variables(track: &Path, pid: u32) -> io::Result<()> {
    let variables = job_files::processes::ProcessVariables::read(pid)?;
    let user = GitVariables::read(|name| variables.get(name));
    job_files::append_to(&track.with_file_name(GIT_VARIABLES), 0o644)?.write_all(codec::to_text(&user).as_bytes())
}

/// The main function of `fnode wait-for-process`.
pub fn main(args: impl Iterator<Item = OsString>) -> ExitCode {
    let args: Vec<String> = args.filter_map(|arg| arg.into_string().ok()).collect();
    let [pid, start_time, directory] = args.as_slice() else { return usage() };
    let (Ok(pid), Ok(start_time)) = (pid.parse(), start_time.parse()) else { return usage() };
    let process = ProcessId { pid, start_time };
    match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => {
            runtime.block_on(wait(process));
            // A thread may still wait for the script, which can run a little longer.
            runtime.shutdown_background();
        }
        Err(error) => eprintln!("fnode: cannot wait for process {pid}: {error}"),
    }
    keep(Path::new(directory), started_ns(process));
    ending()
}

fn usage() -> ExitCode {
    eprintln!("fnode: wait-for-process is an internal command of the node; see fnode help");
    ExitCode::from(2)
}

/// Returns when `process` has ended or has nothing more to do. Passes SIGTERM on to it.
async fn wait(process: ProcessId) {
    let Some(handle) = process::raw_pid(process.pid).and_then(|pid| pidfd_open(pid, PidfdFlags::empty()).ok()) else {
        return;
    };
    // This check comes after the descriptor was opened: the process ID may already belong to a later process.
    if !process::exists(process) {
        return;
    }
    let Ok(mut stop) = signal(SignalKind::terminate()) else { return };
    // The descriptor of a process becomes readable when the process has ended.
    let mut ended =
        spawn::blocking(move || while poll(&mut [PollFd::new(&handle, PollFlags::IN)], None) == Err(Errno::INTR) {});
    let mut done = std::pin::pin!(script_is_done());
    loop {
        tokio::select! {
            _ = &mut ended => return,
            () = &mut done => return,
            _ = stop.recv() => {
                process::signal(process, Signal::TERM);
            }
        }
    }
}

/// Returns when the script reports through its pipe that it has nothing more to do. Never returns if the pipe cannot be
/// created.
async fn script_is_done() {
    let Some(track) = std::env::var_os("FNODE_TRACK").map(PathBuf::from) else { return std::future::pending().await };
    let Ok(pipe) = open_end_pipe(&track) else { return std::future::pending().await };
    // A very short script may have ended before the pipe existed.
    while !matches!(last_exit(&track), Ok(Some(_))) {
        if pipe.readable().await.is_err() {
            return std::future::pending().await;
        }
        // The bytes have no meaning. Only the exit code counts, which the script has written before.
        let _ = pipe.try_read(&mut [0; 16]);
    }
}

fn open_end_pipe(track: &Path) -> io::Result<pipe::Receiver> {
    let path = end_pipe(track);
    match mkfifoat(CWD, &path, Mode::RUSR | Mode::WUSR) {
        Ok(()) | Err(Errno::EXIST) => {}
        Err(errno) => return Err(errno.into()),
    }
    // The pipe is also opened for writing. Otherwise it would end when the script is killed.
    pipe::OpenOptions::new().read_write(true).open_receiver(path)
}

/// Copies the files of the directory that the node lacks, so that they become the outputs of the job.
fn keep(directory: &Path, started_ns: i64) {
    let Ok(job_dir) = std::env::current_dir() else { return };
    if is_no_project(directory) {
        println!("fnode: the files in {} are not stored, because it is not a project directory", directory.display());
        return;
    }
    if let Err(error) = copy(directory, &job_dir, started_ns) {
        println!("fnode: cannot store the files in {}: {error}", directory.display());
    }
}

fn copy(directory: &Path, job_dir: &Path, started_ns: i64) -> Result<(), Box<dyn std::error::Error>> {
    let (directory, list_file) = (&directory.canonicalize()?, job_dir.join(PRIVATE_FILE));
    // While the list is invalid, all files are private.
    std::fs::write(&list_file, "")?;
    let noted = std::fs::read_to_string(job_dir.with_file_name(GIT_VARIABLES)).ok();
    let user = noted.and_then(|text| codec::from_text(&text)).unwrap_or_else(GitVariables::of_this_process);
    let known = ArchivedFiles::decode(&job_files::read(&job_dir.with_file_name(KNOWN_FILE)).unwrap_or_default());
    let mut archived = archive(directory, job_dir, ARCHIVE_MAX_BYTES, &user, &known)?;
    std::fs::write(job_dir.with_file_name(FOUND_FILE), archived.found.encode())?;
    if archived.left_out > 0 {
        println!(
            "fnode: {} files in {} are not stored, because they are too large or cannot be read",
            archived.left_out,
            directory.display()
        );
    }
    std::fs::write(job_dir.join(WRITTEN_FILE), codec::to_text(&changed_since(directory, &archived, started_ns)))?;
    match private_files(directory, &mut archived, started_ns)? {
        Some(list) => std::fs::write(list_file, codec::to_text(&list))?,
        None => std::fs::remove_file(list_file)?,
    }
    Ok(())
}

/// The paths that the script has written. The others are its submitted files. Unlike the time of the last write, that of
/// the last change also shows a file that was moved or unpacked.
fn changed_since<'a>(directory: &Path, archived: &'a Archived, started_ns: i64) -> Vec<&'a str> {
    let mut changed = Vec::new();
    for (path, stamp) in &archived.entries {
        let stamp = stamp.or_else(|| job_files::Stamp::at(&directory.join(os_path(path))));
        if stamp.is_none_or(|stamp| stamp.ctime_ns >= started_ns) {
            changed.push(path.as_str());
        }
    }
    changed
}

/// What the script has written is a result, and as readable as that of any job.
fn private_files(directory: &Path, archived: &mut Archived, started_ns: i64) -> Result<Option<PrivateFiles>, String> {
    let (patterns, start) = shared::patterns(directory)?;
    let shared = blobs::SharedPatterns::new(&patterns, start);
    archived.privacy.add_private(archived.entries.iter().map(|it| &it.0).filter(|path| shared.closes(path)).cloned());
    let mut written = HashSet::new();
    for (path, stamp) in &archived.entries {
        // A time does not tell who has written a file, and a user may edit `.env` while the script runs.
        if stamp.is_some_and(|stamp| stamp.mtime_ns >= started_ns)
            && !may_be_edited_credential(path)
            && !shared.closes(path)
        {
            written.insert(path.as_str());
        }
    }
    let has_ignored = archived.privacy.has_ignored();
    let tracked = if has_ignored { shared::tracked_despite_patterns(directory) } else { BTreeSet::new() };
    let paths = archived.entries.iter().map(|(path, _)| path.as_str());
    Ok(archived.privacy.list(paths, &tracked, |path| written.contains(path) || shared.opens(path)))
}

/// A time in nanoseconds since 1970 that is at most one tick of the kernel after the start of `process`, and never before.
fn started_ns(process: ProcessId) -> i64 {
    let since_boot = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    let boot_ns = job_files::now_ns() - (since_boot.tv_sec * 1_000_000_000 + since_boot.tv_nsec);
    let tick_ns = 1_000_000_000 / rustix::param::clock_ticks_per_second();
    boot_ns.saturating_add_unsigned(process.start_time.saturating_add(1).saturating_mul(tick_ns))
}

/// System directories and home directories contain many files that do not belong to the script and may be private.
fn is_no_project(directory: &Path) -> bool {
    let home = std::env::var_os("HOME").map(PathBuf::from);
    OF_THE_MACHINE.iter().any(|&place| directory == Path::new(place))
        || home.is_some_and(|home| directory == home || home.starts_with(directory))
}

/// The exit code that the process has written to its track file.
fn ending() -> ExitCode {
    let Some(track) = std::env::var_os("FNODE_TRACK").map(PathBuf::from) else { return ExitCode::from(UNKNOWN) };
    match last_exit(&track).ok().flatten() {
        Some(code) => ExitCode::from(u8::try_from(code).unwrap_or(UNKNOWN)),
        None => {
            println!("fnode: the process ended without reporting an exit code; it was probably killed");
            ExitCode::from(UNKNOWN)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn system_and_home_directories_are_not_projects() {
        let home = std::env::var("HOME").unwrap_or_else(|_| "/root".to_owned());
        for directory in ["/", "/etc", "/tmp", "/home", &home] {
            assert!(is_no_project(Path::new(directory)), "{directory}");
        }
        for directory in ["/tmp/mnist", "/data", "/srv/lab/mnist"] {
            assert!(!is_no_project(Path::new(directory)), "{directory}");
        }
    }
}
