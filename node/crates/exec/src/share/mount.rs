//! Starts `sftp-server` on rank 0 and `sshfs` on the other ranks, and finds out whether a machine can do that.

use std::ffi::CString;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::{Access, access, major, minor};
use rustix::process::{Resource, Rlimit, Signal, getegid, geteuid, getrlimit, setrlimit};
use tokio::net::UnixStream;

use super::{COMMAND, TRIAL};
use crate::protocol::{Account, ProcessId};
use crate::session::{OWN_PROGRAM, plain, sshd};

const DEVICE: &str = "/dev/fuse";
/// Without caches, a change is visible on all ranks at once. `buflimit` bounds the writes that are on their way.
const OPTIONS: &str = "dir_cache=no,entry_timeout=0,attr_timeout=0,negative_timeout=0,idmap=user,\
                       workaround=buflimit,max_write=65536,max_read=65536";
/// Versions that have this option refuse absolute links without it.
const ALL_LINKS: &str = "no_contain_symlinks";

/// `sshfs` or `sftp-server`. It is killed with this value. All calls to a mount then fail at once.
pub(super) struct FileProgram {
    pub(super) process: ProcessId,
    /// It stays open until then, because `sshfs` would report its end in the log of the job.
    _input: OwnedFd,
}

impl Drop for FileProgram {
    fn drop(&mut self) {
        crate::process::signal(self.process, Signal::KILL);
    }
}

fn find_client() -> io::Result<PathBuf> {
    sshd::find("sshfs").map_err(|_| io::Error::other("it has no sshfs; install the package sshfs (RHEL: fuse-sshfs)"))
}

fn find_server() -> io::Result<PathBuf> {
    sshd::find_sftp_server()
        .ok_or_else(|| io::Error::other("it has no sftp-server; install openssh-sftp-server (RHEL: openssh-server)"))
}

fn closed_device(error: impl Into<io::Error>) -> io::Error {
    let why = plain(&error.into());
    io::Error::other(format!("jobs cannot open {DEVICE}: {why}; load the module fuse, and give that file the mode 666"))
}

pub(super) fn forbidden(error: io::Error) -> io::Error {
    io::Error::other(format!(
        "jobs may not mount: {}; allow user namespaces as fnode doctor says under isolation",
        plain(&error)
    ))
}

/// The part of [`try_mount`] that needs no process.
///
/// # Errors
/// What this machine lacks, and the remedy.
pub fn check_tools() -> io::Result<()> {
    find_client().and(find_server()).and(access(DEVICE, Access::READ_OK | Access::WRITE_OK).map_err(closed_device))
}

/// Mounts in a separate process, as a job of `account` would. Blocks.
///
/// # Errors
/// The cause and the remedy.
pub fn try_mount(account: Option<&Account>) -> io::Result<()> {
    check_tools()?;
    let versions = Command::new(find_client()?).arg("-V").env_clear().output()?;
    let versions = String::from_utf8_lossy(&[versions.stdout, versions.stderr].concat()).replace(':', "");
    if ["2.", "3.0.", "3.1.", "3.2."].iter().any(|old| versions.contains(&format!("FUSE library version {old}"))) {
        return Err(io::Error::other("its sshfs is too old; install sshfs 3 with libfuse 3.3 or later"));
    }
    let mut trial = Command::new(OWN_PROGRAM);
    if let Some(account) = account {
        trial.uid(account.uid).gid(account.gid);
    }
    let ended = trial.args([COMMAND, TRIAL]).env_clear().current_dir("/").output()?;
    let said = String::from_utf8_lossy(&ended.stderr);
    if ended.status.success() { Ok(()) } else { Err(io::Error::other(said.trim().trim_start_matches("fnode: "))) }
}

/// Mounts a file system that nobody serves yet. It is in a new namespace, and so goes away with the processes of the job.
pub(super) fn mount_device(target: &Path) -> io::Result<File> {
    crate::runner::enter_own_mounts().map_err(forbidden)?;
    let device = File::options().read(true).write(true).open(DEVICE).map_err(closed_device)?;
    let (fd, user, group) = (device.as_raw_fd(), geteuid().as_raw(), getegid().as_raw());
    let options = CString::new(format!("fd={fd},rootmode=40000,user_id={user},group_id={group}"))?;
    let (target, flags) = (CString::new(target.as_os_str().as_bytes())?, libc::MS_NOSUID | libc::MS_NODEV);
    // SAFETY: all pointers refer to zero-terminated strings that outlive the call.
    #[expect(unsafe_code, reason = "rustix's mount is behind a feature that would only wrap this")]
    let result = unsafe {
        libc::mount(c"rank-0".as_ptr(), target.as_ptr(), c"fuse.sshfs".as_ptr(), flags, options.as_ptr().cast())
    };
    if result == 0 { Ok(device) } else { Err(forbidden(io::Error::last_os_error())) }
}

/// Mounts what the job sees on rank 0 at `target`. The process must have only one thread.
pub(super) fn start_client(target: &Path) -> io::Result<(FileProgram, UnixStream)> {
    let (program, user, group) = (find_client()?, geteuid().as_raw(), getegid().as_raw());
    let help = Command::new(&program).arg("-h").env_clear().output()?.stdout;
    let has = |option: &str| String::from_utf8_lossy(&help).contains(option);
    // Before version 3.7.1, the option had another name.
    let mode = if has("passive") { "passive" } else { "slave" };
    let device = mount_device(target)?;
    rustix::io::fcntl_setfd(&device, rustix::io::FdFlags::empty())?;
    let mut client = Command::new(program);
    client.args([
        ":/",
        &format!("/dev/fd/{}", device.as_raw_fd()),
        &format!("-o{mode},{OPTIONS},uid={user},gid={group}"),
    ]);
    client.args(has(ALL_LINKS).then(|| format!("-o{ALL_LINKS}")));
    start(client)
}

/// The process must have only one thread.
pub(super) fn start_server() -> io::Result<(FileProgram, UnixStream)> {
    let mut server = Command::new(find_server()?);
    // The other rank has applied its own umask.
    server.args(["-e", "-u", "0"]);
    // SAFETY: this process has only one thread, so its child may allocate memory.
    #[expect(unsafe_code, reason = "only the server gets the other list of users")]
    unsafe {
        // It refuses a user id that the machine does not list.
        if libc::getpwuid(geteuid().as_raw()).is_null() {
            server.pre_exec(crate::session::list_own_user);
        }
    }
    start(server)
}

fn start(mut command: Command) -> io::Result<(FileProgram, UnixStream)> {
    let (own, theirs) = std::os::unix::net::UnixStream::pair()?;
    // The libraries of the job may not suit the programs of the machine.
    command.stdin(OwnedFd::from(theirs.try_clone()?)).stdout(OwnedFd::from(theirs)).env_clear();
    command.envs(["FNODE_HOME", crate::protocol::MARKER].iter().filter_map(|it| Some((it, std::env::var_os(it)?))));
    let files = getrlimit(Resource::Nofile).maximum;
    // SAFETY: the child makes only system calls.
    #[expect(unsafe_code, reason = "std cannot start a process that ignores signals")]
    unsafe {
        command.pre_exec(move || {
            // The job saves its work after these signals.
            for signal in [libc::SIGTERM, libc::SIGINT, libc::SIGHUP] {
                libc::signal(signal, libc::SIG_IGN);
            }
            let _ = setrlimit(Resource::Nofile, Rlimit { current: files, maximum: files });
            Ok(rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?)
        });
    }
    let process = crate::process::read_row(command.spawn()?.id())?.id;
    let program = FileProgram { process, _input: own.try_clone()?.into() };
    own.set_nonblocking(true)?;
    Ok((program, UnixStream::from_std(own)?))
}

/// Whether a process has locked a file on this device for writing. Blocks.
pub(super) fn has_lock(device: u64) -> bool {
    let device = format!(" {:02x}:{:02x}:", major(device), minor(device));
    fs::read_to_string("/proc/locks")
        .is_ok_and(|all| all.lines().any(|it| it.contains(&device) && it.contains("WRITE")))
}
