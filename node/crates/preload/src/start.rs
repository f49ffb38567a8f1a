//! Runs when a program has loaded the library: it maps the shared memory, and tells the tracer that it is there.

use core::ffi::c_char;
use core::sync::atomic::{AtomicPtr, Ordering};

use crate::SLOTS_VARIABLE;
use crate::slots::RecordSlots;
use crate::system::{AT_FDCWD, CLOSE_ON_EXEC, call, hint, numbers, stat_of};
use crate::variables::value_of;

const READ_AND_WRITE: usize = 2;
const READABLE_AND_WRITABLE: usize = 3;
const SHARED: usize = 1;

static SLOTS: AtomicPtr<RecordSlots> = AtomicPtr::new(core::ptr::null_mut());

#[cfg_attr(preloaded, unsafe(link_section = ".init_array"))]
#[used]
static AT_START: extern "C" fn() = start;

/// `None` before the start, and if the memory cannot be mapped. All calls then stop for the tracer.
pub(crate) fn slots() -> Option<&'static RecordSlots> {
    // SAFETY: the memory is never unmapped.
    unsafe { SLOTS.load(Ordering::Acquire).as_ref() }
}

extern "C" fn start() {
    hint(b"preloaded/", b"");
    let path = value_of(SLOTS_VARIABLE.to_bytes());
    // SAFETY: the kernel checks the path.
    let file =
        unsafe { call(numbers::OPENAT, [AT_FDCWD as usize, path as usize, READ_AND_WRITE | CLOSE_ON_EXEC, 0, 0, 0]) };
    if file < 0 {
        return;
    }
    let size = size_of::<RecordSlots>();
    // A process outside of the job may have inherited the variable. By now, that path can lead to any file.
    if stat_of(file).is_some_and(|words| words[6] == size as u64) {
        // SAFETY: it makes a new mapping.
        let address = unsafe { call(numbers::MMAP, [0, size, READABLE_AND_WRITABLE, SHARED, file as usize, 0]) };
        if address > 0 {
            SLOTS.store(core::ptr::with_exposed_provenance_mut(address as usize), Ordering::Release);
        }
    }
    // SAFETY: it is the descriptor from above.
    unsafe { call(numbers::CLOSE, [file as usize, 0, 0, 0, 0, 0]) };
}

/// Otherwise a program with `AddressSanitizer` refuses to start after another library.
#[cfg_attr(preloaded, unsafe(no_mangle))]
extern "C" fn __asan_default_options() -> *const c_char {
    c"verify_asan_link_order=0".as_ptr()
}
