//! Programs of the owners that keep an NVIDIA GPU busy. Memory alone does not count, because a desktop and a forgotten
//! notebook hold some all the time.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nvml_wrapper::Device;
use nvml_wrapper::error::NvmlError;

use super::{Owners, user_of};
use crate::inventory::gpu::NvmlSession;

/// A desktop needs a few percent to draw its clock.
const BUSY_PERCENT: u32 = 10;
const SAMPLES_OF: Duration = Duration::from_secs(1);

/// A function that says whether an owner uses a GPU. `None` without a driver.
pub(super) fn open(owners: Owners) -> Option<impl FnMut() -> Option<bool>> {
    let mut session = NvmlSession::default();
    session.read(|_| Ok(())).ok()?;
    Some(move || {
        let is_used = session.read(|nvml| {
            let devices = (0..nvml.device_count()?).filter_map(|index| nvml.device_by_index(index).ok());
            let mut pids = devices.flat_map(|device| busy_processes(&device));
            Ok(pids.any(|pid| user_of(pid).is_some_and(|uid| owners.uids.contains(&uid)) && !(owners.is_job)(pid)))
        });
        is_used.ok()
    })
}

fn busy_processes(device: &Device<'_>) -> Vec<u32> {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().saturating_sub(SAMPLES_OF);
    match device.process_utilization_stats(u64::try_from(since.as_micros()).ok()) {
        Ok(samples) => samples.iter().filter(|it| it.sm_util >= BUSY_PERCENT).map(|it| it.pid).collect(),
        // Some cards have no figures for single processes.
        Err(NvmlError::NotSupported) => {
            device.running_compute_processes().unwrap_or_default().iter().map(|process| process.pid).collect()
        }
        Err(_) => Vec::new(),
    }
}
