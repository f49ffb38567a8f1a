//! The system calls that std and rustix lack. Signals are plain numbers, because glibc uses real-time ones for threads.

#![expect(unsafe_code, reason = "ptrace, seccomp and the memory of other processes have no safe interface")]

use std::ffi::{CString, c_int, c_uint};
use std::fs::File;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use preload::slots::RecordSlots;
use rustix::mm::{MapFlags, ProtFlags, mmap, munmap};

/// The id of a thread.
pub(crate) type Tid = libc::pid_t;

const PAGE: u64 = 4096;
/// Most paths are shorter, so the first read takes no more.
const USUAL_PATH: usize = 256;
/// These requests have other types in glibc and in musl.
const PTRACE_CONT: c_uint = 7;
const PTRACE_SYSCALL: c_uint = 24;
const PTRACE_GETEVENTMSG: c_uint = 0x4201;
const PTRACE_GETSIGINFO: c_uint = 0x4202;
const PTRACE_SEIZE: c_uint = 0x4206;
const PTRACE_LISTEN: c_uint = 0x4208;
const PTRACE_GET_SYSCALL_INFO: c_uint = 0x420e;

/// `struct ptrace_syscall_info`. At the end of a call, `number` is its result.
#[derive(Default)]
#[repr(C)]
pub(crate) struct CallInfo {
    _operation: u32,
    pub(crate) architecture: u32,
    pub(crate) instruction: u64,
    pub(crate) stack: u64,
    pub(crate) number: i64,
    pub(crate) arguments: [u64; 6],
    _data: u64,
}

pub(crate) enum ThreadChange {
    Ended,
    /// The signal, and the event of ptrace or 0.
    Stopped(c_int, c_int),
}

pub(crate) enum Resume {
    /// With this signal, or with none if it is 0.
    Run(c_int),
    UntilReturn,
    /// It stays stopped until SIGCONT.
    Listen,
}

fn checked(result: i64) -> io::Result<i64> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) }
}

/// # Safety
/// If the request writes to `data`, that must be the address of enough memory.
unsafe fn ptrace(request: c_uint, tid: Tid, address: usize, data: usize) -> io::Result<i64> {
    // SAFETY: see above.
    checked(unsafe { libc::syscall(libc::SYS_ptrace, request, tid, address, data) })
}

/// Traces a process and all its descendants. They are killed if this process dies, because their calls would fail.
pub(crate) fn seize(pid: Tid) -> io::Result<()> {
    let children = libc::PTRACE_O_TRACECLONE | libc::PTRACE_O_TRACEFORK | libc::PTRACE_O_TRACEVFORK;
    let calls = libc::PTRACE_O_TRACESECCOMP | libc::PTRACE_O_TRACESYSGOOD | libc::PTRACE_O_TRACEEXEC;
    // SAFETY: this request writes nothing.
    unsafe { ptrace(PTRACE_SEIZE, pid, 0, (children | calls | libc::PTRACE_O_EXITKILL) as usize) }.map(drop)
}

pub(crate) fn resume(tid: Tid, how: &Resume) -> io::Result<()> {
    let (request, signal) = match *how {
        Resume::Run(signal) => (PTRACE_CONT, signal),
        Resume::UntilReturn => (PTRACE_SYSCALL, 0),
        Resume::Listen => (PTRACE_LISTEN, 0),
    };
    // SAFETY: these requests write nothing.
    unsafe { ptrace(request, tid, 0, signal as usize) }.map(drop)
}

pub(crate) fn call_info(tid: Tid) -> io::Result<CallInfo> {
    let mut info = CallInfo::default();
    // SAFETY: the kernel writes at most the given size.
    unsafe { ptrace(PTRACE_GET_SYSCALL_INFO, tid, size_of::<CallInfo>(), (&raw mut info).expose_provenance()) }?;
    Ok(info)
}

/// The id that a thread had before it executed a program.
pub(crate) fn former_id(tid: Tid) -> io::Result<Tid> {
    let mut message: libc::c_ulong = 0;
    // SAFETY: the kernel writes one `unsigned long`.
    unsafe { ptrace(PTRACE_GETEVENTMSG, tid, 0, (&raw mut message).expose_provenance()) }?;
    Ok(message as Tid)
}

/// The process that has sent the signal at which a thread has stopped. It is 0 for the kernel.
pub(crate) fn signal_sender(tid: Tid) -> io::Result<Tid> {
    // SAFETY: zeros are a valid `siginfo_t`, and the kernel writes one.
    unsafe {
        let mut info = std::mem::zeroed::<libc::siginfo_t>();
        ptrace(PTRACE_GETSIGINFO, tid, 0, (&raw mut info).expose_provenance())?;
        Ok(info.si_pid())
    }
}

/// The seconds by which the local time of this machine is ahead of UTC.
#[must_use]
pub fn utc_offset_s() -> i64 {
    // SAFETY: zeros are a valid `tm`, and both pointers are valid during the call.
    unsafe {
        let now = libc::time(std::ptr::null_mut());
        let mut local = std::mem::zeroed::<libc::tm>();
        libc::localtime_r(&raw const now, &raw mut local);
        local.tm_gmtoff
    }
}

fn wait(kind: libc::idtype_t, tid: Tid, flags: c_int) -> io::Result<(Tid, ThreadChange)> {
    // SAFETY: zeros are a valid `siginfo_t`, and the kernel fills it with the fields of a child.
    unsafe {
        let mut info = std::mem::zeroed::<libc::siginfo_t>();
        let flags = flags | libc::WEXITED | libc::WSTOPPED | libc::__WALL;
        checked(libc::waitid(kind, tid.cast_unsigned(), &raw mut info, flags).into())?;
        let has_ended = matches!(info.si_code, libc::CLD_EXITED | libc::CLD_KILLED | libc::CLD_DUMPED);
        let stop = ThreadChange::Stopped(info.si_status() & 0xff, info.si_status() >> 8);
        Ok((info.si_pid(), if has_ended { ThreadChange::Ended } else { stop }))
    }
}

/// Waits for the next change of any thread. The parent of a process learns of its end only after [`take_change`].
/// Unless it `blocks`, the id is 0 if there is none yet.
pub(crate) fn peek_change(blocks: bool) -> io::Result<(Tid, ThreadChange)> {
    wait(libc::P_ALL, 0, libc::WNOWAIT | if blocks { 0 } else { libc::WNOHANG })
}

/// `may_end` is false for a stop. A thread that was killed meanwhile then keeps its end for the next look.
pub(crate) fn take_change(tid: Tid, may_end: bool) -> io::Result<()> {
    if may_end || matches!(wait(libc::P_PID, tid, libc::WNOWAIT | libc::WNOHANG)?, (1.., ThreadChange::Stopped(..))) {
        wait(libc::P_PID, tid, libc::WNOHANG)?;
    }
    Ok(())
}

/// Fills `buffer` from the memory of a thread.
pub(crate) fn read_memory(tid: Tid, address: u64, buffer: &mut [u8]) -> io::Result<()> {
    let own = libc::iovec { iov_base: buffer.as_mut_ptr().cast(), iov_len: buffer.len() };
    let theirs = libc::iovec { iov_base: std::ptr::without_provenance_mut(address as usize), iov_len: buffer.len() };
    // SAFETY: the kernel writes only into `buffer`.
    let read = checked(unsafe { libc::process_vm_readv(tid, &raw const own, 1, &raw const theirs, 1, 0) } as i64)?;
    if read as usize == buffer.len() { Ok(()) } else { Err(io::Error::from_raw_os_error(libc::EFAULT)) }
}

/// Reads a path up to its zero byte. A null pointer gives an empty one.
pub(crate) fn read_path(tid: Tid, address: u64) -> io::Result<Vec<u8>> {
    let mut path = Vec::new();
    while address != 0 && path.len() < libc::PATH_MAX as usize {
        let start = path.len();
        let from = address.wrapping_add(start as u64);
        // The next page may not be mapped.
        path.resize(start + USUAL_PATH.min((PAGE - from % PAGE) as usize), 0);
        read_memory(tid, from, &mut path[start..])?;
        if let Some(len) = path[start..].iter().position(|&byte| byte == 0) {
            path.truncate(start + len);
            break;
        }
    }
    Ok(path)
}

pub(crate) fn install_filter(rules: &[libc::sock_filter]) -> io::Result<()> {
    let program = libc::sock_fprog { len: rules.len() as u16, filter: rules.as_ptr().cast_mut() };
    // Without this flag, Linux before 5.16 slows a filtered process down with defences against speculation.
    let flags = libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW;
    // SAFETY: the kernel only reads the program.
    checked(unsafe { libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, flags, &raw const program) })?;
    Ok(())
}

/// Calls the function of the C library, and not the system call of that name.
pub(crate) fn fstat_of_libc(descriptor: c_int) -> io::Result<()> {
    let mut found = std::mem::MaybeUninit::<libc::stat>::uninit();
    // SAFETY: it writes one `struct stat`.
    checked(unsafe { libc::fstat(descriptor, found.as_mut_ptr()) }.into()).map(drop)
}

/// `memory` must have the size of the slots, for good.
pub(crate) fn map_slots(memory: &File) -> io::Result<&'static RecordSlots> {
    let (size, rights) = (size_of::<RecordSlots>(), ProtFlags::READ | ProtFlags::WRITE);
    // SAFETY: the mapping is new and stays, and all bytes make valid slots.
    Ok(unsafe { &*mmap(std::ptr::null_mut(), size, rights, MapFlags::SHARED, memory, 0)?.cast() })
}

/// Fails if this process may not load the file as a library.
pub(crate) fn check_executable(path: &str) -> io::Result<()> {
    let (size, rights) = (PAGE as usize, ProtFlags::READ | ProtFlags::EXEC);
    // SAFETY: the mapping is new, and nothing uses it.
    unsafe { Ok(munmap(mmap(std::ptr::null_mut(), size, rights, MapFlags::PRIVATE, File::open(path)?, 0)?, size)?) }
}

/// Lets the program run as an orphan in its own session, without signals. The job then neither waits for it nor stops
/// it with a signal to its group.
pub(crate) fn detach(command: &mut Command) -> &mut Command {
    // SAFETY: the closure only makes system calls.
    unsafe {
        command.pre_exec(|| {
            if checked(libc::fork().into())? > 0 {
                libc::_exit(0);
            }
            checked(libc::setsid().into())?;
            for signal in 1..=libc::SIGRTMAX() {
                libc::signal(signal, if signal == libc::SIGCHLD { libc::SIG_DFL } else { libc::SIG_IGN });
            }
            Ok(())
        })
    }
}

/// Returns only if it fails. Unlike std, it does not hand a file without `#!` to the shell.
pub(crate) fn execute(program: &CString, arguments: &[CString], variables: &[CString]) -> io::Error {
    let pointers = |all: &[CString]| Vec::from_iter(all.iter().map(|it| it.as_ptr()).chain([std::ptr::null()]));
    let (arguments, variables) = (pointers(arguments), pointers(variables));
    // SAFETY: the strings outlive the call, and the lists end with a null pointer.
    unsafe {
        // Rust ignores this signal, and a program would inherit that.
        libc::signal(libc::SIGPIPE, libc::SIG_DFL);
        libc::execve(program.as_ptr(), arguments.as_ptr(), variables.as_ptr());
    }
    io::Error::last_os_error()
}
