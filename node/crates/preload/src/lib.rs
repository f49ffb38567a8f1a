//! The library that every process of a traced job preloads. See `docs/design/reuse.md`.
//!
//! `files.rs` replaces the functions of the C library that only look at a file. It marks their system calls, so that the
//! tracer's filter lets them pass, and leaves a record in the shared memory of [`slots`]. Whatever it cannot record goes
//! unmarked, and stops for the tracer. `variables.rs` reports the names that `getenv` is asked for.
//!
//! Nothing here allocates, locks or waits, because programs call these functions in signal handlers and after `vfork`.
//! `build.rs` makes the shared library. Other crates get it as [`LIBRARY`], together with what both sides must agree on.

#![no_std]
#![expect(unsafe_code, reason = "it replaces functions of the C library")]

mod files;
pub mod slots;
mod start;
mod system;
mod variables;

/// The shared library.
#[cfg(not(preloaded))]
pub const LIBRARY: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/preload.so"));

/// A call is marked if its sixth argument is its second one, the address of its path, with these bits flipped. So a value
/// that an earlier call has left in that register marks no call about another path.
pub const MARK: u32 = 0x7ace_7ace;

/// A process gives the tracer a hint by looking for this path, followed by the name of the hint, a slash and its text.
pub const HINT_START: &[u8] = b"/proc/self/fnode-trace/";

/// The variable with the path of the shared memory.
pub const SLOTS_VARIABLE: &core::ffi::CStr = c"FNODE_TRACE_SLOTS";

#[cfg(preloaded)]
#[panic_handler]
fn panic(_: &core::panic::PanicInfo<'_>) -> ! {
    unsafe extern "C" {
        safe fn abort() -> !;
    }
    abort()
}
