//! Queries NVIDIA's management library (NVML), which is loaded at run time. It reports names, UUIDs, memory and
//! processes. The queries run in a separate thread, because a driver that has lost its card never responds. Without a
//! driver, the thread exits immediately.

use std::sync::{Mutex, mpsc};
use std::thread;
use std::time::Duration;

use nvml_wrapper::enums::device::UsedGpuMemory;
use nvml_wrapper::struct_wrappers::device::ProcessInfo;
use nvml_wrapper::{Device, Nvml};
use proto::ByteSize;

use super::GpuProcess;
use super::join::pci_address;

/// An NVIDIA device for jobs. It is either a whole card, or one MIG instance of a card.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NvmlGpu {
    /// `GPU-…` or `MIG-…`, as in `CUDA_VISIBLE_DEVICES`.
    pub uuid: String,
    /// For example `NVIDIA H200`.
    pub name: String,
    /// PCI address, for example `0000:17:00.0`. All instances of a card have the same one.
    pub pci: String,
    pub device: u32,
    pub driver: String,
    /// The CUDA version, for example `12.4`.
    pub cuda: String,
    /// Total memory in bytes.
    pub memory: u64,
    /// Free memory in bytes.
    pub memory_free: u64,
    /// Percentage of the last second in which it was computing. `None` if it does not report this.
    pub percent: Option<u32>,
    /// The processes that use it for computing or graphics.
    pub processes: Vec<GpuProcess>,
    /// Whether any process is computing on it.
    pub computing: bool,
}

/// Reasons why NVML returns no data.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NvmlError {
    /// There is no library, no driver, or no permission.
    #[error("cannot use NVIDIA's management library: {0}")]
    Unavailable(String),
    /// The driver did not respond in time.
    #[error("NVIDIA's driver does not respond; check `dmesg` and `nvidia-smi`, and restart the machine if necessary")]
    Silent,
}

type GpuResult = Result<Vec<NvmlGpu>, NvmlError>;

/// Sends queries to the NVML thread, with a timeout for each.
#[derive(Debug, Default)]
pub struct NvmlClient {
    worker: Mutex<Option<NvmlWorker>>,
}

#[derive(Debug)]
struct NvmlWorker {
    requests: mpsc::SyncSender<()>,
    results: mpsc::Receiver<GpuResult>,
    /// Whether the result of an earlier query has not arrived yet.
    is_pending: bool,
}

impl NvmlClient {
    /// Returns the current devices. Waits at most `limit`, or twice as long for the first call, in which the driver is
    /// initialized. After an error of the library, the next call initializes it again.
    ///
    /// # Errors
    /// [`NvmlError::Unavailable`] is normal on a machine without an NVIDIA driver.
    pub fn ask(&self, limit: Duration) -> GpuResult {
        let mut slot = self.worker.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        let first = slot.is_none();
        let worker = slot.get_or_insert_with(NvmlWorker::start);
        let answer = worker.ask(if first { limit * 2 } else { limit });
        if matches!(answer, Err(NvmlError::Unavailable(_))) {
            *slot = None;
        }
        answer
    }
}

impl NvmlWorker {
    fn start() -> Self {
        let (requests, received) = mpsc::sync_channel::<()>(1);
        let (result, results) = mpsc::sync_channel(1);
        thread::spawn(move || {
            let nvml = match Nvml::init() {
                Ok(nvml) => nvml,
                Err(error) => {
                    let _ = result.send(Err(NvmlError::Unavailable(error.to_string())));
                    return;
                }
            };
            // The loop ends when the `NvmlClient` is dropped.
            while received.recv().is_ok() {
                let seen = devices(&nvml).map_err(|error| NvmlError::Unavailable(error.to_string()));
                if result.send(seen).is_err() {
                    return;
                }
            }
        });
        Self { requests, results, is_pending: false }
    }

    fn ask(&mut self, limit: Duration) -> GpuResult {
        if self.is_pending {
            // A late result is outdated. It only shows that the driver responds again.
            match self.results.try_recv() {
                Err(mpsc::TryRecvError::Empty) => return Err(NvmlError::Silent),
                Ok(Err(error)) => return Err(error),
                Ok(Ok(_)) | Err(mpsc::TryRecvError::Disconnected) => self.is_pending = false,
            }
        }
        // If the thread has exited, `results` contains the reason.
        let _ = self.requests.try_send(());
        match self.results.recv_timeout(limit) {
            Ok(result) => result,
            Err(mpsc::RecvTimeoutError::Timeout) => {
                self.is_pending = true;
                Err(NvmlError::Silent)
            }
            Err(mpsc::RecvTimeoutError::Disconnected) => Err(NvmlError::Unavailable("its thread ended".to_owned())),
        }
    }
}

fn devices(nvml: &Nvml) -> Result<Vec<NvmlGpu>, nvml_wrapper::error::NvmlError> {
    let driver = nvml.sys_driver_version().unwrap_or_default();
    let cuda = nvml
        .sys_cuda_driver_version()
        .map(|version| format!("{}.{}", version / 1000, version % 1000 / 10))
        .unwrap_or_default();
    let mut found = Vec::new();
    for index in 0..nvml.device_count()? {
        // A card that has failed must not hide the others.
        let Ok(device) = nvml.device_by_index(index) else { continue };
        let divided = device.mig_mode().is_ok_and(|mode| mode.current == 1);
        let instances = if divided { device.mig_device_count().unwrap_or(0) } else { 0 };
        let parts: Vec<Device<'_>> = if divided {
            // The numbers of the instances may have gaps, which the library reports as errors.
            (0..instances).filter_map(|n| device.mig_device_by_index(n).ok()).collect()
        } else {
            Vec::new()
        };
        if divided {
            found.extend(parts.iter().filter_map(|part| describe(part, &device, &driver, &cuda)));
        } else {
            found.extend(describe(&device, &device, &driver, &cuda));
        }
    }
    Ok(found)
}

/// Describes a device. `part` is the card itself or one of its instances.
fn describe(part: &Device<'_>, card: &Device<'_>, driver: &str, cuda: &str) -> Option<NvmlGpu> {
    let uuid = part.uuid().ok()?;
    let pci = card.pci_info().ok()?;
    // Cards that use the memory of the machine (Grace, Jetson) do not report their own.
    let (memory, memory_free) = part.memory_info().map_or((0, 0), |memory| (memory.total, memory.free));
    let computing = part.running_compute_processes().unwrap_or_default();
    let drawing = part.running_graphics_processes().unwrap_or_default();
    let is_computing = !computing.is_empty();
    let mut processes: Vec<GpuProcess> =
        computing.iter().chain(&drawing).map(|process| process_of(&uuid, process)).collect();
    // Some programs use both, and are listed twice.
    processes.sort_by_key(|process| process.pid);
    processes.dedup_by_key(|process| process.pid);
    Some(NvmlGpu {
        name: part.name().or_else(|_| card.name()).unwrap_or_else(|_| "NVIDIA GPU".to_owned()),
        pci: pci_address(&pci.bus_id)?,
        device: pci.pci_device_id >> 16,
        driver: driver.to_owned(),
        cuda: cuda.to_owned(),
        memory,
        memory_free,
        percent: part.utilization_rates().ok().map(|rates| rates.gpu),
        processes,
        computing: is_computing,
        uuid,
    })
}

fn process_of(uuid: &str, process: &ProcessInfo) -> GpuProcess {
    let memory = match process.used_gpu_memory {
        UsedGpuMemory::Used(bytes) => bytes,
        UsedGpuMemory::Unavailable => 0,
    };
    GpuProcess { uuid: uuid.to_owned(), pid: process.pid, memory: ByteSize(memory) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn worker(results: Vec<Option<GpuResult>>) -> NvmlWorker {
        let (requests, asked) = mpsc::sync_channel::<()>(1);
        let (result, received) = mpsc::sync_channel(1);
        thread::spawn(move || {
            for next in results {
                if asked.recv().is_err() {
                    return;
                }
                let _ = next.map(|next| result.send(next));
            }
            // The channel stays open until the end of the test, as with a thread that hangs in a driver.
            while asked.recv().is_ok() {}
        });
        NvmlWorker { requests, results: received, is_pending: false }
    }

    #[test]
    fn only_the_first_call_waits_for_a_driver_that_hangs() {
        let mut worker = worker(vec![Some(Ok(Vec::new())), None]);
        assert_eq!(worker.ask(Duration::from_secs(10)), Ok(Vec::new()));
        assert_eq!(worker.ask(Duration::from_millis(20)), Err(NvmlError::Silent));
        let start = std::time::Instant::now();
        assert_eq!(worker.ask(Duration::from_secs(60)), Err(NvmlError::Silent));
        assert!(start.elapsed() < Duration::from_secs(10));
    }

    #[test]
    fn without_a_driver_every_call_returns_the_reason() {
        if Nvml::init().is_ok() {
            eprintln!("skipped: this machine has an NVIDIA driver");
            return;
        }
        let watch = NvmlClient::default();
        for _ in 0..2 {
            let result = watch.ask(Duration::from_secs(10));
            assert!(matches!(result, Err(NvmlError::Unavailable(_))), "{result:?}");
        }
    }
}
