//! Queries NVIDIA's management library (NVML), which is loaded at run time. It reports names, UUIDs, memory and
//! processes. The queries run in a separate thread, because a driver that has lost its card never responds. Without a
//! driver, the thread exits immediately.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use nvml_wrapper::enum_wrappers::device::{Clock, ComputeMode, EccCounter, MemoryError};
use nvml_wrapper::enums::device::UsedGpuMemory;
use nvml_wrapper::error::NvmlError as LibraryError;
use nvml_wrapper::{Device, Nvml};
use proto::model::gpus::ComputeCapability;

use super::join::pci_address;
use crate::inventory::machine::{memory_available, memory_total};

/// Maximum number of NVLinks of a card.
const LINKS_MAX: u32 = 18;

// The library counts its users in the whole process, so all sessions follow these two.
static IS_DRAINED: AtomicBool = AtomicBool::new(false);
static HAS_FAULT: AtomicBool = AtomicBool::new(false);

/// Says whether this node or one of its cards is drained.
pub fn set_drained(is_drained: bool) {
    IS_DRAINED.store(is_drained, Ordering::Relaxed);
}

fn awaits_repair() -> bool {
    IS_DRAINED.load(Ordering::Relaxed) || HAS_FAULT.load(Ordering::Relaxed)
}

/// Keeps the library open, because its start can take seconds. But that blocks resets and changes of MIG, so it is
/// closed between readings while a card has failed or is drained.
#[derive(Debug, Default)]
pub(crate) struct NvmlSession(Option<Nvml>);

impl NvmlSession {
    pub(crate) fn read<T>(&mut self, read: impl FnOnce(&Nvml) -> Result<T, LibraryError>) -> Result<T, LibraryError> {
        let nvml = self.0.take().map_or_else(Nvml::init, Ok)?;
        let result = read(&nvml);
        self.0 = (!awaits_repair()).then_some(nvml);
        result
    }
}

/// An NVIDIA device for jobs. It is either a whole card, or one MIG instance of a card.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NvmlGpu {
    /// `GPU-…` or `MIG-…`, as in `CUDA_VISIBLE_DEVICES`. Empty if the card has failed and does not report it.
    pub uuid: String,
    /// For example `NVIDIA H200`.
    pub name: String,
    /// PCI address, for example `0000:17:00.0`. All instances of a card have the same one. Empty on a Jetson.
    pub pci: String,
    pub device: u32,
    /// The number of its file `/dev/nvidiaN`.
    pub minor: Option<u32>,
    pub driver: String,
    /// The CUDA version, for example `12.4`.
    pub cuda: String,
    pub capability: Option<ComputeCapability>,
    /// Of its memory, in GB/s.
    pub bandwidth: Option<u32>,
    /// Total memory in bytes.
    pub memory: u64,
    /// Free memory in bytes.
    pub memory_free: u64,
    /// Percentage of the last second in which it was computing. `None` if it does not report this.
    pub percent: Option<u32>,
    /// Whether the memory is that of the machine.
    pub shares_memory: bool,
    /// Whether the memory is a NUMA node, as on a GH200. The kernel then also fills it, and frees it late.
    pub is_numa_node: bool,
    /// Number of processes that compute on it.
    pub processes: usize,
    /// Bytes that these processes hold, as far as the driver reports them.
    pub process_memory: u64,
    /// The id of each of these processes, and its bytes.
    pub holders: Vec<(u32, u64)>,
    /// PCI addresses at the other ends of its NVLinks.
    pub links: Vec<String>,
    /// Whether its compute mode allows only one process.
    pub is_exclusive: bool,
    /// Why it does not work.
    pub fault: Option<String>,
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
    /// New programs would load libraries that do not match the driver in the kernel.
    #[error("NVIDIA's driver was replaced while it ran; restart the machine")]
    Replaced,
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
    /// When the query was sent whose result has not arrived yet.
    pending_since: Option<Instant>,
}

impl NvmlClient {
    fn slot(&self) -> MutexGuard<'_, Option<NvmlWorker>> {
        self.worker.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Lets the next call initialize the library again, because it only knows the cards that it has found then.
    pub(super) fn restart(&self) {
        self.slot().take_if(|worker| worker.pending_since.is_none());
    }

    /// Like [`Self::ask`], but returns nothing if the library is not initialized or another thread waits for it.
    pub(super) fn ask_if_ready(&self, limit: Duration) -> Vec<NvmlGpu> {
        let Ok(mut slot) = self.worker.try_lock() else { return Vec::new() };
        slot.as_mut().and_then(|worker| worker.ask(limit).ok()).unwrap_or_default()
    }

    /// Returns the current devices. Waits at most `limit`, or three times as long for the first call, in which the driver is
    /// initialized. After an error of the library, the next call initializes it again.
    ///
    /// # Errors
    /// [`NvmlError::Unavailable`] is normal on a machine without an NVIDIA driver.
    pub fn ask(&self, limit: Duration) -> GpuResult {
        let mut slot = self.slot();
        let first = slot.is_none() || awaits_repair();
        let worker = slot.get_or_insert_with(NvmlWorker::start);
        let answer = worker.ask(if first { limit * 3 } else { limit });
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
            let (mut session, mut library, mut links) = (NvmlSession::default(), None::<PathBuf>, BTreeMap::new());
            // The loop ends when the `NvmlClient` is dropped.
            while received.recv().is_ok() {
                let is_replaced = library.as_ref().is_some_and(|path| !path.exists());
                let read = |nvml: &Nvml| {
                    library = library.take().or_else(loaded_library);
                    let found = devices(nvml, &mut links)?;
                    HAS_FAULT.store(found.iter().any(|gpu| gpu.fault.is_some()), Ordering::Relaxed);
                    Ok(found)
                };
                let seen = if is_replaced {
                    Err(NvmlError::Replaced)
                } else {
                    session.read(read).map_err(|error| NvmlError::Unavailable(error.to_string()))
                };
                if result.send(seen).is_err() {
                    return;
                }
            }
        });
        Self { requests, results, pending_since: None }
    }

    fn ask(&mut self, limit: Duration) -> GpuResult {
        if let Some(since) = self.pending_since {
            // A late result is outdated. It only shows that the driver responds again.
            match self.results.recv_timeout(limit.saturating_sub(since.elapsed())) {
                Err(mpsc::RecvTimeoutError::Timeout) => return Err(NvmlError::Silent),
                Ok(_) | Err(mpsc::RecvTimeoutError::Disconnected) => self.pending_since = None,
            }
        }
        let _ = self.requests.try_send(());
        let asked = Instant::now();
        match self.results.recv_timeout(limit) {
            Ok(result) => result,
            Err(mpsc::RecvTimeoutError::Timeout) => {
                self.pending_since = Some(asked);
                Err(NvmlError::Silent)
            }
            Err(mpsc::RecvTimeoutError::Disconnected) => Err(NvmlError::Unavailable("its thread ended".to_owned())),
        }
    }
}

/// The number of cards that the library counts in this process.
pub(super) fn count() -> Option<u32> {
    Nvml::init().ok()?.device_count().ok()
}

/// The file of the library in this process. Its name has the version of the driver, so an upgrade removes it.
fn loaded_library() -> Option<PathBuf> {
    let maps = std::fs::read_to_string("/proc/self/maps").ok()?;
    let line = maps.lines().find(|line| line.contains("/libnvidia-ml.so"))?;
    Some(PathBuf::from(line[line.find('/')?..].trim_end_matches(" (deleted)")))
}

/// The devices that this process can open. `links` remembers the NVLinks of each card, which take many calls.
fn devices(nvml: &Nvml, links: &mut BTreeMap<u32, Vec<String>>) -> Result<Vec<NvmlGpu>, LibraryError> {
    let driver = nvml.sys_driver_version().unwrap_or_default();
    let cuda = nvml
        .sys_cuda_driver_version()
        .map(|version| format!("{}.{}", version / 1000, version % 1000 / 10))
        .unwrap_or_default();
    let mut found = Vec::new();
    for index in 0..nvml.device_count()? {
        // A card that has failed must not hide the others.
        let card = match nvml.device_by_index(index) {
            Ok(card) => card,
            Err(LibraryError::NoPermission) => continue,
            Err(error) => {
                found.push(NvmlGpu { fault: Some(fault_text(&error)), ..NvmlGpu::default() });
                continue;
            }
        };
        let pci = card.pci_info().ok();
        let whole = NvmlGpu {
            name: card.name().unwrap_or_else(|_| "NVIDIA GPU".to_owned()),
            pci: pci.as_ref().and_then(|pci| pci_address(&pci.bus_id)).unwrap_or_default(),
            device: pci.map_or(0, |pci| pci.pci_device_id >> 16),
            minor: card.minor_number().ok(),
            driver: driver.clone(),
            cuda: cuda.clone(),
            capability: capability(&card),
            is_numa_node: card.numa_node_id().is_ok(),
            links: links.entry(index).or_insert_with(|| linked(&card)).clone(),
            fault: memory_fault(&card),
            ..NvmlGpu::default()
        };
        if card.mig_mode().is_ok_and(|mode| mode.current == 1) {
            // The numbers of the instances may have gaps, which the library reports as errors.
            let parts = (0..card.mig_device_count().unwrap_or(0)).filter_map(|n| card.mig_device_by_index(n).ok());
            let parts: Vec<NvmlGpu> = parts.map(|part| describe(&part, index, whole.clone())).collect();
            let fault = Some("it is in MIG mode, but has no instances; create some with `nvidia-smi mig`".to_owned());
            found.extend(if parts.is_empty() { vec![NvmlGpu { fault, ..whole }] } else { parts });
        } else {
            found.push(describe(&card, index, NvmlGpu { bandwidth: bandwidth(&card), ..whole }));
        }
    }
    Ok(found)
}

fn capability(card: &Device<'_>) -> Option<ComputeCapability> {
    let reported = card.cuda_compute_capability().ok()?;
    u32::try_from(reported.major * 10 + reported.minor).ok().filter(|&it| it > 0).map(ComputeCapability)
}

/// The library reports the clock at which each line of the bus moves two bits, whatever the kind of memory.
fn bandwidth(card: &Device<'_>) -> Option<u32> {
    let bits = card.memory_bus_width().ok()?;
    let megahertz = card.max_clock_info(Clock::Memory).ok()?;
    Some(bits.checked_mul(megahertz)? / 4_000).filter(|&it| it > 0)
}

fn fault_text(error: &LibraryError) -> String {
    match error {
        LibraryError::GpuLost => "it has fallen off the bus; see `dmesg`, and restart the machine".to_owned(),
        LibraryError::ResetRequired => "it needs a reset; run `nvidia-smi --gpu-reset`".to_owned(),
        other => format!("its driver reports: {other}; see `dmesg`"),
    }
}

fn memory_fault(card: &Device<'_>) -> Option<String> {
    let errors = card.total_ecc_errors(MemoryError::Uncorrected, EccCounter::Volatile).ok()?;
    (errors > 0).then(|| format!("its memory had uncorrectable errors ({errors}); run `nvidia-smi --gpu-reset`"))
}

fn linked(card: &Device<'_>) -> Vec<String> {
    let links = (0..LINKS_MAX).map(|number| card.link_wrapper_for(number));
    let ends = links.filter(|link| link.is_active().unwrap_or(false)).filter_map(|link| link.remote_pci_info().ok());
    let mut addresses: Vec<String> = ends.filter_map(|end| pci_address(&end.bus_id)).collect();
    addresses.sort();
    addresses.dedup();
    addresses
}

/// Adds the values of `part` to those of its card. `part` is the card itself or one of its instances.
fn describe(part: &Device<'_>, index: u32, card: NvmlGpu) -> NvmlGpu {
    let (uuid, memory, rates) = (part.uuid(), part.memory_info(), part.utilization_rates());
    let is_fatal = |error: &&LibraryError| matches!(error, LibraryError::GpuLost | LibraryError::ResetRequired);
    let fatal = [memory.as_ref().err(), rates.as_ref().err()].into_iter().flatten().find(is_fatal);
    let nameless = uuid.as_ref().err().filter(|error| !matches!(error, LibraryError::NotSupported));
    let mode = part.compute_mode().unwrap_or(ComputeMode::Default);
    let prohibited = (mode == ComputeMode::Prohibited)
        .then(|| "its compute mode allows no process; run `nvidia-smi --compute-mode=DEFAULT`".to_owned());
    let fault = fatal.or(nameless).map(fault_text).or(card.fault).or(prohibited);
    // Cards that use the memory of the machine (DGX Spark, Jetson) do not report their own.
    let shares_memory = matches!(memory, Err(LibraryError::NotSupported));
    let (memory, memory_free) = match memory {
        Ok(memory) => (memory.total, memory.free),
        Err(_) if shares_memory => (memory_total(Path::new("/")), memory_available(Path::new("/"))),
        Err(_) => (0, 0),
    };
    let lists = [part.running_compute_processes(), part.mps_running_compute_processes()];
    let [mut processes, mut of_mps] = lists.map(Result::unwrap_or_default);
    of_mps.retain(|client| processes.iter().all(|known| known.pid != client.pid));
    processes.append(&mut of_mps);
    let held = processes.iter().map(|process| match process.used_gpu_memory {
        UsedGpuMemory::Used(bytes) => (process.pid, bytes),
        UsedGpuMemory::Unavailable => (process.pid, 0),
    });
    NvmlGpu {
        uuid: uuid.unwrap_or_else(|_| if fault.is_some() { String::new() } else { format!("GPU-{index}") }),
        name: part.name().unwrap_or(card.name),
        memory,
        memory_free,
        shares_memory,
        percent: rates.ok().map(|rates| rates.gpu),
        processes: processes.len(),
        process_memory: held.clone().fold(0, |sum: u64, (_, bytes)| sum.saturating_add(bytes)),
        holders: held.collect(),
        is_exclusive: mode != ComputeMode::Default,
        fault,
        ..card
    }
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
        NvmlWorker { requests, results: received, pending_since: None }
    }

    #[test]
    fn only_the_first_call_waits_for_a_driver_that_hangs() {
        let mut worker = worker(vec![Some(Ok(Vec::new())), None]);
        assert_eq!(worker.ask(Duration::from_secs(10)), Ok(Vec::new()));
        assert_eq!(worker.ask(Duration::from_millis(20)), Err(NvmlError::Silent));
        let start = Instant::now();
        worker.pending_since = start.checked_sub(Duration::from_secs(15));
        assert_eq!(worker.ask(Duration::from_secs(15)), Err(NvmlError::Silent));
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
