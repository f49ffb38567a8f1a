//! Finds the cards on which CUDA cannot start although NVML sees nothing wrong, for example without the fabric manager.
//! A card is tried after one of its jobs has failed or has not used it, and then until it works.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{CStr, c_void};
use std::mem::transmute;
use std::ptr::NonNull;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::{FoundGpu, LIST_LIMIT, ProbeProgram};

const TRY_EVERY: Duration = Duration::from_secs(10);
/// The results of `cuInit` that say nothing against a card: success, no free memory, and the stub of the library.
const HARMLESS: [i32; 3] = [0, 2, 34];
const SYSTEM_NOT_READY: i32 = 802;

/// For each such card, the result of `cuInit` and its time.
#[derive(Debug, Default)]
pub(super) struct CudaFaults(Mutex<BTreeMap<String, (i32, Instant)>>);

impl CudaFaults {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, (i32, Instant)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Blocks for up to some seconds for each card.
    pub(super) fn try_cards(&self, program: &ProbeProgram, ids: &BTreeSet<String>) {
        for id in ids.iter().filter(|id| id.starts_with("GPU-") || id.starts_with("MIG-")) {
            match program.start_cuda(id, LIST_LIMIT).filter(|code| !HARMLESS.contains(code)) {
                Some(code) => self.lock().insert(id.clone(), (code, Instant::now())),
                None => self.lock().remove(id),
            };
        }
    }

    /// Sets the fault of the cards that still do not work.
    pub(super) fn mark(&self, program: &ProbeProgram, gpus: &mut [FoundGpu]) {
        let due =
            self.lock().iter().filter(|(_, (_, at))| at.elapsed() >= TRY_EVERY).map(|(id, _)| id.clone()).collect();
        self.try_cards(program, &due);
        for found in gpus.iter_mut().filter(|found| found.fault.is_none()) {
            found.fault = self.lock().get(&found.gpu.uuid).map(|&(code, _)| {
                let remedy = if code == SYSTEM_NOT_READY { "start nvidia-fabricmanager" } else { "see `dmesg`" };
                format!("CUDA cannot start on it (error {code}); {remedy}")
            });
        }
    }
}

/// A function of the driver's library, which stays loaded. Only the process of the probe calls it.
fn symbol(name: &CStr) -> Option<NonNull<c_void>> {
    // SAFETY: both names end with zero.
    #[expect(unsafe_code, reason = "the driver's library is loaded at run time")]
    unsafe {
        let library = NonNull::new(libc::dlopen(c"libcuda.so.1".as_ptr(), libc::RTLD_NOW))?;
        NonNull::new(libc::dlsym(library.as_ptr(), name.as_ptr()))
    }
}

/// The result of `cuInit`, or `None` without the library.
pub(super) fn initialize() -> Option<i32> {
    // SAFETY: `cuInit` has this signature in all its versions.
    #[expect(unsafe_code, reason = "the driver's library is loaded at run time")]
    let start = unsafe { transmute::<NonNull<c_void>, extern "C" fn(u32) -> i32>(symbol(c"cuInit")?) };
    Some(start(0))
}

/// The number of cards that CUDA finds.
pub(super) fn count() -> Option<i32> {
    // SAFETY: `cuDeviceGetCount` has this signature in all its versions.
    #[expect(unsafe_code, reason = "the driver's library is loaded at run time")]
    let ask = unsafe { transmute::<NonNull<c_void>, extern "C" fn(&mut i32) -> i32>(symbol(c"cuDeviceGetCount")?) };
    let mut count = 0;
    (initialize()? == 0 && ask(&mut count) == 0).then_some(count)
}
