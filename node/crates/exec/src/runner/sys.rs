//! System calls that neither `std` nor `rustix` offers in this form: waiting for any child together with its resource
//! usage, reading and lowering a limit of another process, and signal handling.

use std::io;
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, OwnedFd};
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};

use proto::model::job::Usage;
use rustix::event::{EventfdFlags, eventfd};
use rustix::process::{Resource, Rlimit, geteuid, prlimit};

use crate::process::raw_pid;
use crate::protocol::Account;

/// A child process that the runner has waited for.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reaped {
    pub(super) status: ExitStatus,
    /// Resources used by the process and by those of its children that it waited for.
    pub(super) usage: Usage,
}

/// The signals that wake up the event loop. They have handlers and are neither blocked nor ignored, because jobs would
/// inherit a blocked or ignored signal, but not a handler.
pub(super) struct Signals(OwnedFd);

/// The signals that arrived since the last call of [`Signals::take`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Arrived {
    /// A child process has exited.
    pub(super) child: bool,
    /// The runner was asked to exit.
    pub(super) terminate: bool,
}

/// The descriptor of the eventfd that the signal handler writes to.
static WAKE: AtomicI32 = AtomicI32::new(-1);
static CHILD: AtomicBool = AtomicBool::new(false);
static TERMINATE: AtomicBool = AtomicBool::new(false);

/// Uses only operations that are allowed in a signal handler: atomics and `write(2)`. The write cannot block. If it
/// fails, the event loop is already awake.
extern "C" fn on_signal(signal: libc::c_int) {
    match signal {
        libc::SIGCHLD => CHILD.store(true, Ordering::Release),
        libc::SIGTERM | libc::SIGINT => TERMINATE.store(true, Ordering::Release),
        // SIGHUP is ignored, because the runner has no terminal.
        _ => return,
    }
    let one = 1_u64.to_ne_bytes();
    // SAFETY: errno belongs to this thread, and `write` gets a valid buffer with the correct length.
    #[expect(unsafe_code, reason = "a signal handler may call nothing else")]
    unsafe {
        let errno = libc::__errno_location();
        let before = *errno;
        libc::write(WAKE.load(Ordering::Acquire), one.as_ptr().cast(), one.len());
        *errno = before;
    }
}

impl Signals {
    /// Installs handlers for SIGCHLD, SIGTERM, SIGINT and SIGHUP. Call it only once per process.
    pub(super) fn handle() -> io::Result<Self> {
        let wake = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        WAKE.store(wake.as_raw_fd(), Ordering::Release);
        for signal in [libc::SIGCHLD, libc::SIGTERM, libc::SIGINT, libc::SIGHUP] {
            // SAFETY: `sigaction` is a plain struct, and zeros are valid for it (an empty mask and no flags). The
            // handler has the correct type for an action without SA_SIGINFO, and is safe to run at any time.
            #[expect(unsafe_code, reason = "neither std nor rustix installs signal handlers")]
            let result = unsafe {
                let mut action = std::mem::zeroed::<libc::sigaction>();
                action.sa_sigaction = on_signal as extern "C" fn(libc::c_int) as libc::sighandler_t;
                action.sa_flags = libc::SA_RESTART | libc::SA_NOCLDSTOP;
                libc::sigaction(signal, &raw const action, std::ptr::null_mut())
            };
            if result != 0 {
                return Err(io::Error::last_os_error());
            }
        }
        Ok(Self(wake))
    }

    /// Returns the signals since the last call, without blocking.
    pub(super) fn take(&self) -> Arrived {
        // The descriptor is read before the flags. A signal between the two then only causes one additional wake-up.
        let _ = rustix::io::read(&self.0, &mut [0; 8]);
        Arrived { child: CHILD.swap(false, Ordering::AcqRel), terminate: TERMINATE.swap(false, Ordering::AcqRel) }
    }
}

impl AsFd for Signals {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// Finds a child that has exited but was not waited for. It keeps its process number until [`reap`], so its process
/// group can be signalled safely until then.
pub(super) fn dead_child() -> Option<u32> {
    // SAFETY: `siginfo_t` is a plain struct, zeros are valid for it, and waitid gets a valid pointer. With WNOHANG, the
    // kernel writes a zero pid or nothing if no child has exited. `si_pid` reads the field that waitid sets.
    #[expect(unsafe_code, reason = "rustix's waitid does not tell which child it found")]
    let pid = unsafe {
        let mut info = std::mem::zeroed::<libc::siginfo_t>();
        let options = libc::WEXITED | libc::WNOHANG | libc::WNOWAIT;
        if libc::waitid(libc::P_ALL, 0, &raw mut info, options) != 0 {
            return None;
        }
        info.si_pid()
    };
    u32::try_from(pid).ok().filter(|&pid| pid > 0)
}

/// Waits for the child `pid`, which has exited. Returns `None` if it is not a child, or still runs.
pub(super) fn reap(pid: u32) -> Option<Reaped> {
    let pid = i32::try_from(pid).ok().filter(|&pid| pid > 0)?;
    let mut status = 0;
    // SAFETY: `rusage` is a plain struct, zeros are valid for it, and wait4 gets valid pointers to both values.
    #[expect(unsafe_code, reason = "std and rustix wait without telling what the child used")]
    let (found, usage) = unsafe {
        let mut usage = std::mem::zeroed::<libc::rusage>();
        (libc::wait4(pid, &raw mut status, libc::WNOHANG, &raw mut usage), usage)
    };
    if found != pid {
        return None;
    }
    let millis = |time: libc::timeval| {
        u64::try_from(time.tv_sec).unwrap_or(0) * 1000 + u64::try_from(time.tv_usec).unwrap_or(0) / 1000
    };
    let usage = Usage {
        cpu_ms: millis(usage.ru_utime) + millis(usage.ru_stime),
        // Linux reports the size in KiB.
        memory_max_bytes: u64::try_from(usage.ru_maxrss).unwrap_or(0) * 1024,
    };
    Some(Reaped { status: ExitStatus::from_raw(status), usage })
}

/// The limit on the number of file locks of the process `pid`. `None` if the process has exited, or if it belongs to
/// another user and the runner is not root.
pub(crate) fn lock_limit(pid: u32) -> Option<u64> {
    let pid = i32::try_from(pid).ok().filter(|&pid| pid > 0)?;
    // SAFETY: `rlimit` is a plain struct, and zeros are valid for it. With a null pointer as the new limit, prlimit
    // only reads.
    #[expect(unsafe_code, reason = "rustix's prlimit always sets a limit")]
    let limit = unsafe {
        let mut limit = std::mem::zeroed::<libc::rlimit>();
        (libc::prlimit(pid, libc::RLIMIT_LOCKS, std::ptr::null(), &raw mut limit) == 0).then_some(limit.rlim_max)
    };
    // In containers, root usually lacks CAP_SYS_RESOURCE, which the call needs for processes of other users.
    if limit.is_none() && io::Error::last_os_error().raw_os_error() == Some(libc::EPERM) && geteuid().is_root() {
        return job_files::processes::lock_limit(pid.unsigned_abs());
    }
    limit
}

/// Lowers the limit on file locks of the process `pid`, which runs as `account`. Returns whether this has worked.
pub(super) fn lower_lock_limit(pid: u32, limit: u64, account: Option<&Account>) -> bool {
    let Some(pid) = raw_pid(pid) else { return false };
    let lower = || prlimit(Some(pid), Resource::Locks, Rlimit { current: Some(limit), maximum: Some(limit) }).is_ok();
    if lower() {
        return true;
    }
    let Some(&Account { uid, gid, .. }) = account else { return false };
    // Without CAP_SYS_RESOURCE, only a process with the same real user and group may do this.
    // SAFETY: the child makes only system calls, and exits without running the exit handlers of the parent.
    #[expect(unsafe_code, reason = "std starts programs, not copies of this process")]
    unsafe {
        let child = libc::fork();
        if child == 0 {
            let is_user = libc::syscall(libc::SYS_setresgid, gid, gid, gid) == 0
                && libc::syscall(libc::SYS_setresuid, uid, uid, uid) == 0;
            libc::_exit(i32::from(!(is_user && lower())));
        }
        let mut status = -1;
        // The user can stop the child. This must not block the runner.
        let has_changed = child > 0 && libc::waitpid(child, &raw mut status, libc::WUNTRACED) == child;
        if has_changed && libc::WIFSTOPPED(status) {
            libc::kill(child, libc::SIGKILL);
        }
        status == 0
    }
}
