//! Starts a process in the same way as `posix_spawn` in glibc (`sysdeps/unix/sysv/linux/spawni.c`). The child uses the
//! runner's memory until it executes the job's program, so no page tables are copied. `posix_spawn` itself is not
//! sufficient, because between fork and exec a job must enter its cgroup, lose the right to signal the runner, and
//! change its user.
//!
//! Called by `spawn.rs` and `install.rs`. The child must not call functions that allocate memory, take locks or return.

use std::ffi::{CStr, CString};
use std::io;
use std::os::fd::{AsRawFd as _, BorrowedFd, RawFd};

use libc::{c_char, c_int, c_void};

use super::confine::Confinement;
use super::home_overlay::HomeMounts;
use crate::protocol::Account;

/// Size of the child's stack. The child makes only a few system calls, so most of it is never used.
const STACK_BYTES: usize = 64 << 10;
/// These signals are reset to the default for every job. The runner handles some of them, and the program that started
/// the node may have ignored others.
const STANDARD_SIGNALS: std::ops::RangeInclusive<c_int> = 1..=31;

/// The process to start, and its user.
pub(super) struct Launch<'a> {
    /// Possible paths of the program. The first one that the user can execute is used.
    pub(super) programs: &'a [CString],
    pub(super) arguments: &'a [CString],
    pub(super) environment: &'a [CString],
    pub(super) directory: &'a CStr,
    /// A directory, and the path at which only this process sees it.
    pub(super) mount: Option<[&'a CStr; 2]>,
    /// It needs `mount`.
    pub(super) home: Option<&'a HomeMounts>,
    /// The device files that it must not open.
    pub(super) closed: &'a [CString],
    pub(super) stdout: BorrowedFd<'a>,
    pub(super) stderr: BorrowedFd<'a>,
    /// The tag of the attempt, stored as the limit of file locks. Linux has ignored this limit since version 2.4, so it
    /// is free for marking the processes of a job. Processes inherit it, and a job without a cgroup cannot change it.
    pub(super) tag: Option<u64>,
    /// The `cgroup.procs` file of the cgroup to enter.
    pub(super) cgroup: Option<BorrowedFd<'a>>,
    /// The text for its `oom_score_adj`.
    pub(super) oom_score: Option<&'a str>,
    pub(super) confinement: &'a Confinement,
    /// Whether the process may send signals to processes that it did not start.
    pub(super) may_signal: bool,
    pub(super) account: Option<&'a Account>,
    pub(super) umask: Option<u32>,
}

/// The step between fork and exec that failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LaunchStep {
    /// The system could not create the process.
    Fork,
    Group,
    Outputs,
    Limits,
    View,
    Confinement,
    User,
    Directory,
    /// The system could not execute the program.
    Program,
}

/// A started process.
#[derive(Clone, Copy, Debug)]
pub(super) struct Launched {
    pub(super) pid: u32,
    /// Whether it entered the requested cgroup.
    pub(super) is_in_cgroup: bool,
}

/// The stack that all children use, one after another.
pub(super) struct Stack(Box<[u8]>);

/// The same data as [`Launch`], as plain numbers and pointers for the child.
struct RawLaunch<'a> {
    programs: &'a [*const c_char],
    arguments: *const *const c_char,
    environment: *const *const c_char,
    directory: *const c_char,
    mount: Option<[&'a CStr; 2]>,
    home: Option<&'a HomeMounts>,
    closed: &'a [CString],
    stdout: RawFd,
    stderr: RawFd,
    tag: Option<u64>,
    cgroup: Option<RawFd>,
    oom_score: Option<&'a str>,
    confinement: &'a Confinement,
    may_signal: bool,
    account: Option<&'a Account>,
    umask: Option<u32>,
    is_in_cgroup: bool,
    failure: Option<(LaunchStep, c_int)>,
}

impl Stack {
    pub(super) fn new() -> Self {
        Self(vec![0; STACK_BYTES].into_boxed_slice())
    }

    /// The end of the memory, because stacks grow downwards. It is aligned to 16 bytes, as all architectures require.
    fn top(&mut self) -> *mut c_void {
        let end = self.0.as_mut_ptr_range().end;
        end.wrapping_sub(end.addr() % 16).cast()
    }
}

/// Starts the process. Returns as soon as its program is loaded.
pub(super) fn launch(stack: &mut Stack, launch: &Launch<'_>) -> Result<Launched, (LaunchStep, io::Error)> {
    let pointers = |texts: &[CString]| -> Vec<*const c_char> {
        texts.iter().map(|text| text.as_ptr()).chain([std::ptr::null()]).collect()
    };
    let (arguments, environment) = (pointers(launch.arguments), pointers(launch.environment));
    let programs: Vec<_> = launch.programs.iter().map(|program| program.as_ptr()).collect();
    let mut plan = RawLaunch {
        programs: &programs,
        arguments: arguments.as_ptr(),
        environment: environment.as_ptr(),
        directory: launch.directory.as_ptr(),
        mount: launch.mount,
        home: launch.home,
        closed: launch.closed,
        stdout: launch.stdout.as_raw_fd(),
        stderr: launch.stderr.as_raw_fd(),
        tag: launch.tag,
        cgroup: launch.cgroup.map(|group| group.as_raw_fd()),
        oom_score: launch.oom_score,
        confinement: launch.confinement,
        may_signal: launch.may_signal,
        account: launch.account,
        umask: launch.umask,
        is_in_cgroup: false,
        failure: None,
    };
    // SAFETY: the child has its own stack and shares all other memory. CLONE_VFORK suspends this thread until the child
    // has executed its program or exited. Therefore `plan` and everything that it points to live long enough. All
    // signals are blocked meanwhile, so no signal handler of this process runs in the child.
    #[expect(unsafe_code, reason = "neither std nor rustix starts a process this way")]
    let (pid, error) = unsafe {
        let (mut all, mut before) = (std::mem::zeroed::<libc::sigset_t>(), std::mem::zeroed::<libc::sigset_t>());
        libc::sigfillset(&raw mut all);
        libc::pthread_sigmask(libc::SIG_BLOCK, &raw const all, &raw mut before);
        let flags = libc::CLONE_VM | libc::CLONE_VFORK | libc::SIGCHLD;
        let pid = libc::clone(child, stack.top(), flags, (&raw mut plan).cast());
        let error = io::Error::last_os_error();
        if pid > 0 && std::ptr::read_volatile(&raw const plan.failure).is_some() {
            // The child has already exited. Wait for it here, so that the event loop does not find an unknown dead
            // child.
            libc::waitpid(pid, std::ptr::null_mut(), 0);
        }
        libc::pthread_sigmask(libc::SIG_SETMASK, &raw const before, std::ptr::null_mut());
        (pid, error)
    };
    match (u32::try_from(pid), plan.failure) {
        (Err(_), _) => Err((LaunchStep::Fork, error)),
        (Ok(_), Some((step, errno))) => Err((step, io::Error::from_raw_os_error(errno))),
        (Ok(pid), None) => Ok(Launched { pid, is_in_cgroup: plan.is_in_cgroup }),
    }
}

/// The main function of the child.
extern "C" fn child(plan: *mut c_void) -> c_int {
    // SAFETY: `launch` passes a pointer to its own `RawLaunch`, and waits until the child no longer uses it.
    #[expect(unsafe_code, reason = "the only way to hand something to a cloned process")]
    unsafe {
        let plan = &mut *plan.cast::<RawLaunch<'_>>();
        plan.failure = Some(become_program(plan));
        libc::_exit(127)
    }
}

/// Executes the program of `plan`. Returns only if a step fails.
fn become_program(plan: &mut RawLaunch<'_>) -> (LaunchStep, c_int) {
    // SAFETY: all calls are system calls with valid pointers from `plan`. None of them allocates memory or takes a
    // lock. The user is changed with direct system calls, because glibc's functions would signal the other threads of
    // the runner.
    #[expect(unsafe_code, reason = "runs between clone and exec, where only system calls are allowed")]
    unsafe {
        let check =
            |step: LaunchStep, result: c_int| if result < 0 { Err((step, *libc::__errno_location())) } else { Ok(()) };
        let mut steps = || -> Result<(), (LaunchStep, c_int)> {
            for signal in STANDARD_SIGNALS {
                let mut action = std::mem::zeroed::<libc::sigaction>();
                action.sa_sigaction = libc::SIG_DFL;
                libc::sigaction(signal, &raw const action, std::ptr::null_mut());
            }
            check(LaunchStep::Group, libc::setpgid(0, 0))?;
            check(LaunchStep::Outputs, libc::dup2(plan.stdout, libc::STDOUT_FILENO))?;
            check(LaunchStep::Outputs, libc::dup2(plan.stderr, libc::STDERR_FILENO))?;
            // The program that started the node may have left files open. Kernels before 5.11 ignore this call.
            libc::syscall(libc::SYS_close_range, 3, libc::c_uint::MAX, libc::CLOSE_RANGE_CLOEXEC);
            if let Some(group) = plan.cgroup {
                // The return value is recorded but not checked, because a job outside its cgroup can be found by its
                // tag.
                plan.is_in_cgroup = libc::write(group, c"0".as_ptr().cast(), 1) == 1;
            }
            if let Some(score) = plan.oom_score {
                // The runner keeps its own score: the kernel does not share it with the parent of a vfork. If this
                // fails, the job still runs. The descriptor is closed by exec.
                let file = libc::open(c"/proc/self/oom_score_adj".as_ptr(), libc::O_WRONLY | libc::O_CLOEXEC);
                libc::write(file, score.as_ptr().cast(), score.len());
            }
            if let Some(tag) = plan.tag {
                let limit = libc::rlimit { rlim_cur: tag, rlim_max: tag };
                check(LaunchStep::Limits, libc::setrlimit(libc::RLIMIT_LOCKS, &raw const limit))?;
            }
            plan.confinement.enter(
                plan.account.is_some(),
                plan.may_signal,
                plan.tag.is_some(),
                plan.mount,
                plan.home,
                plan.closed,
            )?;
            if let Some(account) = plan.account {
                let (groups, user, group) = (&account.groups, account.uid, account.gid);
                let set = |result: i64| check(LaunchStep::User, if result < 0 { -1 } else { 0 });
                set(libc::syscall(libc::SYS_setgroups, groups.len(), groups.as_ptr()))?;
                set(libc::syscall(libc::SYS_setresgid, group, group, group))?;
                set(libc::syscall(libc::SYS_setresuid, user, user, user))?;
            }
            if let Some(umask) = plan.umask {
                libc::umask(umask);
            }
            check(LaunchStep::Directory, libc::chdir(plan.directory))?;
            let mut none = std::mem::zeroed::<libc::sigset_t>();
            libc::sigemptyset(&raw mut none);
            libc::sigprocmask(libc::SIG_SETMASK, &raw const none, std::ptr::null_mut());
            for &program in plan.programs {
                libc::execve(program, plan.arguments, plan.environment);
                if !matches!(*libc::__errno_location(), libc::EACCES | libc::ENOENT) {
                    break;
                }
            }
            Err((LaunchStep::Program, *libc::__errno_location()))
        };
        match steps() {
            Err(failure) => failure,
            Ok(()) => (LaunchStep::Program, libc::ENOEXEC),
        }
    }
}
