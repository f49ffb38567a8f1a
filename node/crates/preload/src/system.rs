//! System calls without the C library, whose wrappers can neither set the mark nor leave `errno` alone.

use core::arch::asm;
use core::ffi::c_int;

use crate::HINT_START;

pub(crate) const AT_FDCWD: c_int = -100;
pub(crate) const CLOSE_ON_EXEC: usize = 0o2_000_000;
/// A longer hint is cut off.
pub(crate) const HINT_MAX: usize = 320;

#[cfg(target_arch = "x86_64")]
pub(crate) mod numbers {
    pub(crate) const CLOSE: usize = 3;
    pub(crate) const FSTAT: usize = 5;
    pub(crate) const MMAP: usize = 9;
    pub(crate) const GETCWD: usize = 79;
    pub(crate) const GETTID: usize = 186;
    pub(crate) const OPENAT: usize = 257;
    pub(crate) const FSTATAT: usize = 262;
    pub(crate) const FACCESSAT: usize = 269;
}

#[cfg(target_arch = "aarch64")]
pub(crate) mod numbers {
    pub(crate) const GETCWD: usize = 17;
    pub(crate) const FACCESSAT: usize = 48;
    pub(crate) const OPENAT: usize = 56;
    pub(crate) const CLOSE: usize = 57;
    pub(crate) const FSTATAT: usize = 79;
    pub(crate) const FSTAT: usize = 80;
    pub(crate) const GETTID: usize = 178;
    pub(crate) const MMAP: usize = 222;
}

/// The words of `struct stat` that both architectures have. The fields that are used here have the same places in both.
pub(crate) type StatWords = [u64; 16];

/// A negative result is an error. The register of the sixth argument is cleared, so that no later call has its mark.
///
/// # Safety
/// The arguments must be valid for that call.
pub(crate) unsafe fn call(number: usize, arguments: [usize; 6]) -> isize {
    let result;
    // SAFETY: the kernel changes only the named registers.
    unsafe {
        #[cfg(target_arch = "x86_64")]
        asm!(
            "syscall", "xor r9d, r9d",
            inlateout("rax") number => result,
            in("rdi") arguments[0], in("rsi") arguments[1], in("rdx") arguments[2],
            in("r10") arguments[3], in("r8") arguments[4], inlateout("r9") arguments[5] => _,
            lateout("rcx") _, lateout("r11") _,
            options(nostack),
        );
        #[cfg(target_arch = "aarch64")]
        asm!(
            "svc 0", "mov x5, xzr",
            in("x8") number,
            inlateout("x0") arguments[0] => result, in("x1") arguments[1], in("x2") arguments[2],
            in("x3") arguments[3], in("x4") arguments[4], inlateout("x5") arguments[5] => _,
            options(nostack),
        );
    }
    result
}

/// Returns a result as the C library does.
pub(crate) fn with_errno(result: isize) -> c_int {
    unsafe extern "C" {
        safe fn __errno_location() -> *mut c_int;
    }
    if result >= 0 {
        return result as c_int;
    }
    // SAFETY: it is the variable of this thread.
    unsafe { *__errno_location() = -result as c_int };
    -1
}

pub(crate) fn stat_of(descriptor: isize) -> Option<StatWords> {
    // That of x86-64 is larger.
    let mut words = [0_u64; 18];
    // SAFETY: the kernel writes one `struct stat`.
    let result = unsafe { call(numbers::FSTAT, [descriptor as usize, words.as_mut_ptr() as usize, 0, 0, 0, 0]) };
    words.first_chunk().copied().filter(|_| result == 0)
}

/// `name` ends with its slash.
pub(crate) fn hint(name: &[u8], text: &[u8]) {
    let mut path = [0_u8; HINT_MAX];
    for (place, byte) in path[..HINT_MAX - 1].iter_mut().zip(HINT_START.iter().chain(name).chain(text)) {
        *place = *byte;
    }
    // SAFETY: the path ends with a zero byte. The call always fails.
    unsafe { call(numbers::FACCESSAT, [AT_FDCWD as usize, path.as_ptr() as usize, 0, 0, 0, 0]) };
}
