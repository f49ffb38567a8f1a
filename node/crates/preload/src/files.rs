//! Replaces `open`, `opendir`, `stat` and `access` under all their names, and records the calls that change nothing.

#![cfg_attr(not(preloaded), expect(dead_code, reason = "only the shared library exports them"))]

use core::ffi::{CStr, c_char, c_int, c_uint, c_void};

use crate::MARK;
use crate::slots::{CallRecord, PATH_MAX};
use crate::start::slots;
use crate::system::{AT_FDCWD, CLOSE_ON_EXEC, StatWords, call, numbers, stat_of, with_errno};

const AT_SYMLINK_NOFOLLOW: c_int = 0x100;
/// `O_WRONLY`, `O_RDWR`, `O_CREAT`, `O_TRUNC` and `O_TMPFILE`. The tracer must see the state before such a call.
const MAY_CHANGE: c_int = 0o3 | 0o100 | 0o1000 | 0o20_000_000;
const NO_WAITING: c_int = 0o4000;
const ONLY_DIRECTORY: c_int = if cfg!(target_arch = "aarch64") { 0o40_000 } else { 0o200_000 };
const NO_SUCH_FILE: isize = -2;
const INTERRUPTED: isize = -4;
/// What these paths mean depends on the process, which may be gone when the tracer reads the record.
const OF_PROCESS: [&[u8]; 2] = [b"/proc/", b"/dev/"];

/// A system call whose first arguments are a directory and a path.
#[derive(Clone, Copy)]
struct PathCall {
    number: usize,
    directory: c_int,
    path: *const c_char,
    rest: [usize; 2],
}

impl PathCall {
    /// # Safety
    /// The arguments must be valid.
    unsafe fn make(self, is_marked: bool) -> isize {
        let mark = if is_marked { (self.path as u32 ^ MARK) as usize } else { 0 };
        // SAFETY: see above.
        unsafe { call(self.number, [self.directory as usize, self.path as usize, self.rest[0], self.rest[1], 0, mark]) }
    }

    /// Makes the call with a record if that is possible, and else without the mark. `examine` gets a successful result.
    ///
    /// # Safety
    /// The arguments must be valid.
    unsafe fn make_recorded(self, kind: u32, flags: c_int, examine: impl Fn(isize) -> Option<StatWords>) -> isize {
        // SAFETY: see above.
        unsafe {
            let path = if self.path.is_null() { &[] } else { CStr::from_ptr(self.path).to_bytes() };
            let is_plain = path.first().is_some_and(|&first| first == b'/' || self.directory == AT_FDCWD)
                && !OF_PROCESS.iter().any(|start| path.starts_with(start));
            let Some(mut slot) = slots().filter(|_| is_plain).and_then(|slots| slots.claim()) else {
                return self.make(false);
            };
            let record = slot.record();
            if write_absolute(path, &mut record.path).is_none() {
                slot.give_back();
                return self.make(false);
            }
            let result = self.make(true);
            if result < 0 && result != NO_SUCH_FILE {
                slot.give_back();
                // The tracer looks at the cause of a rare failure itself.
                return if result == INTERRUPTED { result } else { self.make(false) };
            }
            let words = if result < 0 { None } else { examine(result) };
            record.stamp = words.map_or([0; 4], |words| [words[1], words[6], words[13], words[14]]);
            record.is_present = u32::from(result >= 0);
            record.flags = flags;
            slot.finish(kind);
            result
        }
    }
}

/// `None` if there is no room, or no working directory.
fn write_absolute(path: &[u8], into: &mut [u8; PATH_MAX]) -> Option<()> {
    let mut start = 0;
    if path.first() != Some(&b'/') {
        // SAFETY: the kernel writes at most that many bytes. Its result counts the zero byte.
        let length = unsafe { call(numbers::GETCWD, [into.as_mut_ptr() as usize, PATH_MAX, 0, 0, 0, 0]) };
        start = usize::try_from(length).ok().filter(|_| into[0] == b'/')?;
        *into.get_mut(start.checked_sub(1)?)? = b'/';
    }
    let (end, room) = into.get_mut(start..=start + path.len())?.split_last_mut()?;
    room.copy_from_slice(path);
    *end = 0;
    Some(())
}

unsafe fn open_at(directory: c_int, path: *const c_char, flags: c_int, mode: c_uint) -> c_int {
    let open = PathCall { number: numbers::OPENAT, directory, path, rest: [flags as usize, mode as usize] };
    // SAFETY: these are the arguments of the caller.
    with_errno(unsafe {
        if flags & MAY_CHANGE == 0 { open.make_recorded(CallRecord::OPEN, flags, stat_of) } else { open.make(false) }
    })
}

unsafe fn stat_at(directory: c_int, path: *const c_char, found: *mut StatWords, flags: c_int) -> c_int {
    let stat = PathCall { number: numbers::FSTATAT, directory, path, rest: [found as usize, flags as usize] };
    // SAFETY: these are the arguments of the caller, and a successful call has filled `found`.
    with_errno(unsafe { stat.make_recorded(CallRecord::STAT, flags, |_| Some(found.read_unaligned())) })
}

unsafe fn access_at(path: *const c_char, mode: c_int) -> c_int {
    let access = PathCall { number: numbers::FACCESSAT, directory: AT_FDCWD, path, rest: [mode as usize, 0] };
    // SAFETY: these are the arguments of the caller.
    with_errno(unsafe { access.make_recorded(CallRecord::ACCESS, 0, |_| None) })
}

/// That of the C library opens the directory itself, and so would stop. Reading the entries still does.
#[cfg_attr(preloaded, unsafe(no_mangle))]
unsafe extern "C" fn opendir(path: *const c_char) -> *mut c_void {
    unsafe extern "C" {
        fn fdopendir(descriptor: c_int) -> *mut c_void;
    }
    // SAFETY: the caller passes a string, and the new descriptor belongs to nobody else.
    unsafe {
        let descriptor = open_at(AT_FDCWD, path, ONLY_DIRECTORY | NO_WAITING | CLOSE_ON_EXEC as c_int, 0);
        if descriptor < 0 {
            return core::ptr::null_mut();
        }
        let stream = fdopendir(descriptor);
        if stream.is_null() {
            call(numbers::CLOSE, [descriptor as usize, 0, 0, 0, 0, 0]);
        }
        stream
    }
}

/// Defines functions that differ only in their names.
macro_rules! replace {
    ($($($name:ident)+: $parameters:tt => $body:expr;)+) => {$($(
        #[cfg_attr(preloaded, unsafe(no_mangle))]
        unsafe extern "C" fn $name $parameters -> c_int {
            // SAFETY: the caller follows the rules of the C library.
            unsafe { $body }
        }
    )+)+};
}

// The mode of `open` is a variadic argument, which both architectures pass like any other. Programs that were built
// before glibc 2.33 call the functions with `x`.
replace! {
    open open64: (path: *const c_char, flags: c_int, mode: c_uint) => open_at(AT_FDCWD, path, flags, mode);
    __open_2 __open64_2: (path: *const c_char, flags: c_int) => open_at(AT_FDCWD, path, flags, 0);
    openat openat64: (at: c_int, path: *const c_char, flags: c_int, mode: c_uint) => open_at(at, path, flags, mode);
    stat stat64: (path: *const c_char, found: *mut StatWords) => stat_at(AT_FDCWD, path, found, 0);
    lstat lstat64: (path: *const c_char, found: *mut StatWords) => stat_at(AT_FDCWD, path, found, AT_SYMLINK_NOFOLLOW);
    fstatat fstatat64: (at: c_int, path: *const c_char, found: *mut StatWords, flags: c_int) =>
        stat_at(at, path, found, flags);
    __xstat __xstat64: (_: c_int, path: *const c_char, found: *mut StatWords) => stat_at(AT_FDCWD, path, found, 0);
    __lxstat __lxstat64: (_: c_int, path: *const c_char, found: *mut StatWords) =>
        stat_at(AT_FDCWD, path, found, AT_SYMLINK_NOFOLLOW);
    access: (path: *const c_char, mode: c_int) => access_at(path, mode);
}
