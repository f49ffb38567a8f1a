//! Replaces `getenv`, and tells the tracer each name once.

use core::ffi::{CStr, c_char};
use core::sync::atomic::{AtomicU64, Ordering};

use crate::slots::CallRecord;
use crate::start::slots;
use crate::system::{HINT_MAX, hint};

/// The import of torch asks for about 500 names.
const REMEMBERED_MAX: usize = 4_096;
const PROBES_MAX: usize = 8;

/// The hashes of the names that were reported.
static REPORTED: [AtomicU64; REMEMBERED_MAX] = [const { AtomicU64::new(0) }; REMEMBERED_MAX];

unsafe extern "C" {
    static environ: *const *const c_char;
}

/// A null pointer if the variable is not set.
pub(crate) fn value_of(name: &[u8]) -> *const c_char {
    // SAFETY: the list ends with a null pointer, and each entry with a zero byte, which no name contains.
    unsafe {
        let mut entry = environ;
        while !entry.is_null() && !(*entry).is_null() && !name.is_empty() {
            let text = (*entry).cast::<u8>();
            if name.iter().chain(b"=").enumerate().all(|(at, byte)| *text.add(at) == *byte) {
                return (*entry).add(name.len() + 1);
            }
            entry = entry.add(1);
        }
    }
    core::ptr::null()
}

fn report(name: &[u8]) {
    // This is FNV-1a. 0 marks a free place.
    let hash = name
        .iter()
        .fold(0xcbf2_9ce4_8422_2325_u64, |hash, &byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3))
        | 1;
    let mut places = (0..PROBES_MAX).map(|probe| &REPORTED[((hash >> 32) as usize + probe) % REMEMBERED_MAX]);
    if places.clone().any(|place| place.load(Ordering::Relaxed) == hash) {
        return;
    }
    // A name that would be cut off stands for all.
    let name = if name.len() < HINT_MAX / 2 { name } else { b"*" };
    if let Some(mut slot) = slots().and_then(|slots| slots.claim()) {
        slot.record().path.iter_mut().zip(name.iter().chain(&[0])).for_each(|(place, byte)| *place = *byte);
        slot.finish(CallRecord::GETENV);
    } else {
        hint(b"getenv/", name);
    }
    places.any(|place| place.compare_exchange(0, hash, Ordering::Relaxed, Ordering::Relaxed).is_ok());
}

#[cfg_attr(preloaded, unsafe(no_mangle))]
unsafe extern "C" fn getenv(name: *const c_char) -> *const c_char {
    // SAFETY: the caller passes a string.
    let name = unsafe { CStr::from_ptr(name) }.to_bytes();
    report(name);
    value_of(name)
}

/// A program with privileges does not load this library, so both functions do the same.
#[cfg_attr(preloaded, unsafe(no_mangle))]
#[cfg_attr(not(preloaded), expect(dead_code, reason = "only the shared library exports it"))]
unsafe extern "C" fn secure_getenv(name: *const c_char) -> *const c_char {
    // SAFETY: the caller passes a string.
    unsafe { getenv(name) }
}
