//! Asks the sources about the GPUs, again and again, and remembers what a single reading cannot show: which cards have
//! disappeared, and which are new.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use proto::model::gpus::GpuVendor;

use super::cuda::CudaFaults;
use super::join::closed_text;
use super::sysfs::closed;
use super::{
    ASK_LIMIT, Adapter, BENCHMARK_LIMIT, Benchmark, Card, FoundGpu, GpuReport, GpuSources, GpuUsage, LIST_LIMIT,
    NvmlClient, NvmlGpu, ProbeProgram, Scores, USAGE_LIMIT, cards, has_gpu, has_gpu_device, has_nvidia_device, join,
};
use crate::inventory::command;

const UVM_DEVICE: &str = "dev/nvidia-uvm";
/// The finding and the remedy if [`lacks_uvm`] is true.
pub const NO_UVM: (&str, &str) =
    ("CUDA needs /dev/nvidia-uvm, which jobs cannot create", "run `sudo nvidia-modprobe -u -c 0` after each boot");
/// The same for [`lacks_devices`].
pub const NO_DEVICES: (&str, &str) = (
    "NVIDIA's driver has no device files, which a service cannot create",
    "run `sudo nvidia-smi -L` after each boot, or enable nvidia-persistenced",
);
/// Minimum time between two calls of `nvidia-modprobe`.
const MODPROBE_EVERY: Duration = Duration::from_secs(60);
pub(super) const DISAPPEARED: &str = "it has disappeared; see `dmesg`";

/// Finds the GPUs and remembers the data that this needs.
#[derive(Debug)]
pub struct GpuSurvey {
    root: PathBuf,
    program: ProbeProgram,
    scores_file: PathBuf,
    nvml: NvmlClient,
    /// The values of these variables for the daemon. Devices that they hide are not offered.
    cuda_visible: Option<String>,
    rocr_visible: Option<String>,
    /// See [`GpuSources::ignores_unlisted_memory`].
    pub(crate) ignores_unlisted_memory: bool,
    history: Mutex<SurveyHistory>,
    cuda_faults: CudaFaults,
}

#[derive(Debug, Default)]
struct SurveyHistory {
    /// The PCI addresses of the cards that NVIDIA's driver had in the last reading.
    nvidia_cards: BTreeSet<String>,
    /// The devices that existed when Vulkan was asked, and its answer.
    listed: BTreeSet<(String, String)>,
    adapters: Vec<Adapter>,
    scores: Scores,
    needs_benchmark: bool,
    /// The cards that have worked, by their address, as they were seen first.
    worked: BTreeMap<String, FoundGpu>,
    modprobe_at: Option<Instant>,
    closing: super::closing::ClosingProbe,
}

/// Whether CUDA would have to load its module for unified memory. It does that with a setuid program, which has no
/// rights in a job. WSL and Jetsons need no such module.
#[must_use]
pub fn lacks_uvm(root: &Path) -> bool {
    let has = |device: &str| root.join(device).exists();
    has("dev/nvidiactl") && ![UVM_DEVICE, "dev/dxg", "dev/nvhost-gpu", "dev/nvgpu"].into_iter().any(has)
}

/// Whether no program with privileges has used NVIDIA's driver since the boot.
#[must_use]
pub fn lacks_devices(root: &Path) -> bool {
    !has_nvidia_device(root) && cards(root).iter().any(|card| card.driver == "nvidia")
}

impl GpuSurvey {
    /// Creates a survey. Measured scores are stored in `scores_file`.
    #[must_use]
    pub fn new(scores_file: PathBuf) -> Self {
        Self {
            root: PathBuf::from("/"),
            program: ProbeProgram::this(),
            scores_file,
            nvml: NvmlClient::default(),
            cuda_visible: std::env::var("CUDA_VISIBLE_DEVICES").ok(),
            rocr_visible: std::env::var("ROCR_VISIBLE_DEVICES").ok(),
            ignores_unlisted_memory: false,
            history: Mutex::default(),
            cuda_faults: CudaFaults::default(),
        }
    }

    /// See [`crate::inventory::Inventory::probe_gpus`].
    #[must_use]
    pub fn take(&self, limit: Option<u32>, benchmark: Benchmark) -> GpuReport {
        if limit == Some(0) {
            let note = has_gpu(&self.root).then(|| "the GPUs are not offered: the node has --gpus 0".to_owned());
            return GpuReport { is_off: true, note, ..GpuReport::default() };
        }
        let history = &mut *self.history.lock().unwrap_or_else(PoisonError::into_inner);
        let cards = cards(&self.root);
        let (nvml, nvidia_problem) = self.ask_nvml(&cards, history);
        self.list_adapters(&cards, &nvml, history);
        let mut gpus = join(GpuSources {
            nvml: &nvml,
            nvidia_problem: nvidia_problem.as_deref(),
            adapters: &history.adapters,
            cards: &cards,
            cuda_visible: self.cuda_visible.as_deref(),
            rocr_visible: self.rocr_visible.as_deref(),
            ignores_unlisted_memory: self.ignores_unlisted_memory,
        });
        history.complete(&mut gpus, nvidia_problem.as_deref());
        self.cuda_faults.mark(&self.program, &mut gpus);
        if benchmark == Benchmark::Measure && std::mem::take(&mut history.needs_benchmark) {
            self.measure(&gpus, &mut history.scores);
        }
        history.scores.rate(&mut gpus);
        let unexplained = nvidia_problem.filter(|_| gpus.iter().all(|found| found.vendor != GpuVendor::Nvidia));
        let note = unexplained.or(limit.and_then(|limit| history.withhold(&mut gpus, limit as usize)));
        let note = note.or_else(|| self.limitation(&cards, &nvml).map(str::to_owned));
        let is_offered = |card: &Card| gpus.iter().any(|found| found.gpu.pci == card.pci && found.fault.is_none());
        let has_unified_memory =
            nvml.iter().any(|gpu| gpu.shares_memory) || cards.iter().any(|card| card.shares_memory && is_offered(card));
        let devices = history.closing.devices(&self.program, &nvml);
        GpuReport { gpus, note, is_off: false, has_unified_memory, needs_benchmark: history.needs_benchmark, devices }
    }

    /// What the node cannot do with the cards that it offers.
    fn limitation(&self, cards: &[Card], nvml: &[NvmlGpu]) -> Option<&'static str> {
        if nvml.iter().any(|gpu| gpu.fault.is_none() && gpu.memory == 0) {
            return Some(
                "NVIDIA's driver reports no memory, so shares and the check for other programs do not work; upgrade it",
            );
        }
        let is_divided = |card: &Card| {
            let mode = std::fs::read_to_string(
                self.root.join(format!("sys/bus/pci/devices/{}/current_compute_partition", card.pci)),
            );
            mode.is_ok_and(|mode| ["DPX", "TPX", "QPX", "CPX"].contains(&mode.trim()))
        };
        let has_parts = cards.iter().filter(|card| card.rocm_index.is_some()).any(is_divided);
        has_parts.then_some("jobs get only the first partition of an AMD card; set its compute partition to SPX")
    }

    pub(crate) fn try_cuda(&self, ids: &BTreeSet<String>) {
        self.cuda_faults.try_cards(&self.program, ids);
    }

    /// See [`crate::inventory::Inventory::gpu_usage`].
    #[must_use]
    pub fn usage(&self) -> Vec<GpuUsage> {
        let of_nvidia = self.nvml.ask_if_ready(USAGE_LIMIT).into_iter().map(|gpu| GpuUsage {
            percent: gpu.percent,
            memory_bytes: if gpu.shares_memory || gpu.is_numa_node || self.ignores_unlisted_memory {
                gpu.process_memory
            } else {
                gpu.memory.saturating_sub(gpu.memory_free)
            },
            processes: gpu.processes,
            holders: gpu.holders,
            uuid: gpu.uuid,
        });
        let of_amd = cards(&self.root).into_iter().filter(|card| card.rocm_index.is_some()).map(|card| GpuUsage {
            percent: Some(card.busy_percent),
            memory_bytes: card.memory_used,
            processes: 0,
            holders: Vec::new(),
            uuid: card.pci,
        });
        of_nvidia.chain(of_amd).collect()
    }

    /// Returns the devices, and what keeps jobs from using any of them.
    fn ask_nvml(&self, cards: &[Card], history: &mut SurveyHistory) -> (Vec<NvmlGpu>, Option<String>) {
        let driven = cards.iter().filter(|card| card.driver == "nvidia").map(|card| card.pci.clone()).collect();
        let before = std::mem::replace(&mut history.nvidia_cards, driven);
        if !history.nvidia_cards.is_subset(&before) {
            self.nvml.restart();
        }
        // After a boot, the device files are created by the first program that uses the driver.
        if history.nvidia_cards.is_empty() && !has_nvidia_device(&self.root) {
            return (Vec::new(), None);
        }
        let gpus = match self.nvml.ask(ASK_LIMIT) {
            Ok(gpus) => gpus,
            Err(error) if lacks_devices(&self.root) => {
                return (Vec::new(), Some(format!("{error}; {}; {}", NO_DEVICES.0, NO_DEVICES.1)));
            }
            Err(error) => return (Vec::new(), Some(error.to_string())),
        };
        if lacks_uvm(&self.root) && history.modprobe_at.is_none_or(|at| at.elapsed() >= MODPROBE_EVERY) {
            history.modprobe_at = Some(Instant::now());
            // Only the file shows whether this has worked.
            let _ = command::run(Command::new("nvidia-modprobe").args(["-u", "-c", "0"]), ASK_LIMIT);
        }
        let closed = closed(&self.root, UVM_DEVICE).filter(|_| self.root.join(UVM_DEVICE).exists());
        let missing = lacks_uvm(&self.root).then(|| format!("{}; {}", NO_UVM.0, NO_UVM.1));
        (gpus, missing.or(closed.as_deref().map(closed_text)))
    }

    /// Asks Vulkan if a device is new. That starts a process and loads all its drivers.
    fn list_adapters(&self, cards: &[Card], nvml: &[NvmlGpu], history: &mut SurveyHistory) {
        let of_nvml = nvml.iter().filter(|seen| seen.fault.is_none()).map(|seen| (seen.pci.clone(), seen.uuid.clone()));
        let devices: BTreeSet<_> =
            cards.iter().map(|card| (card.pci.clone(), card.driver.clone())).chain(of_nvml).collect();
        if devices.is_subset(&history.listed) || !has_gpu_device(&self.root) {
            return;
        }
        history.listed.extend(devices);
        match self.program.list(LIST_LIMIT) {
            Ok(report) => history.adapters = report.adapters,
            Err(error) => tracing::warn!(%error, "the speed of the GPUs is not measured"),
        }
        (history.scores, history.needs_benchmark) = (Scores::read(&self.scores_file), true);
    }

    /// Measures one adapter of each type that has no score. Adapters that are in use are skipped, because the result
    /// would be wrong and the other program would be slowed down.
    fn measure(&self, gpus: &[FoundGpu], scores: &mut Scores) {
        for found in gpus.iter().filter(|found| found.fault.is_none() && found.withheld.is_none()) {
            let Some(adapter) = &found.adapter else { continue };
            if found.is_in_use || scores.settled(adapter) {
                continue;
            }
            let measured = self.program.benchmark(adapter, BENCHMARK_LIMIT);
            if let Err(error) = &measured {
                tracing::info!(adapter = adapter.name, %error, "the GPU benchmark failed");
            }
            scores.note(adapter, measured.map_err(|error| error.to_string()));
            scores.write(&self.scores_file);
        }
    }
}

impl SurveyHistory {
    /// Adds the cards that have disappeared, and sorts all. So a failure does not change the numbers of the others.
    fn complete(&mut self, gpus: &mut Vec<FoundGpu>, nvidia_problem: Option<&str>) {
        for found in gpus.iter_mut() {
            let address = found.gpu.address().to_owned();
            match self.worked.get(&address) {
                Some(first) => {
                    // The indices in the daemon's variables mean the cards that they meant at first.
                    found.withheld.clone_from(&first.withheld);
                    if found.fault.is_some() {
                        found.gpu.clone_from(&first.gpu);
                    }
                }
                None if found.fault.is_none() => drop(self.worked.insert(address, found.clone())),
                None => {}
            }
        }
        let is_listed = |address: &str| gpus.iter().any(|found| found.gpu.address() == address);
        // A card that was divided in another way has not disappeared.
        let has_card = |pci: &str| !pci.is_empty() && gpus.iter().any(|found| found.gpu.pci == pci);
        self.worked.retain(|address, first| is_listed(address) || !has_card(&first.gpu.pci));
        let missing = self.worked.iter().filter(|(address, _)| !is_listed(address)).map(|(_, first)| {
            let fault = nvidia_problem.filter(|_| first.vendor == GpuVendor::Nvidia).unwrap_or(DISAPPEARED);
            FoundGpu { fault: Some(fault.to_owned()), ..first.clone() }
        });
        let missing: Vec<FoundGpu> = missing.collect();
        gpus.extend(missing);
        gpus.sort_by_key(|found| (found.vendor, found.gpu.pci.clone(), found.gpu.uuid.clone()));
    }

    /// Withholds the cards beyond `limit`. A failed card keeps its place, because the owner may need the others. Returns
    /// a note if there are fewer cards.
    fn withhold(&self, gpus: &mut [FoundGpu], limit: usize) -> Option<String> {
        let counts = |found: &&mut FoundGpu| found.withheld.is_none() && self.worked.contains_key(found.gpu.address());
        let counted: Vec<&mut FoundGpu> = gpus.iter_mut().filter(counts).collect();
        let note = (counted.len() < limit).then(|| format!("the node has --gpus {limit}, but finds {}", counted.len()));
        counted.into_iter().skip(limit).for_each(|found| found.withheld = Some(format!("the node has --gpus {limit}")));
        note
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_gpu_nothing_is_listed_and_only_a_limit_gives_a_note() {
        let dir = tempfile::tempdir().unwrap();
        let survey = GpuSurvey { root: dir.path().to_path_buf(), ..GpuSurvey::new(dir.path().join("scores.json")) };
        assert_eq!(survey.take(None, Benchmark::Remembered), GpuReport::default());
        assert_eq!(survey.take(Some(0), Benchmark::Measure).note, None);
        assert_eq!(survey.take(Some(2), Benchmark::Measure).note.unwrap(), "the node has --gpus 2, but finds 0");
    }

    #[test]
    fn a_failed_card_keeps_its_number_and_its_place_within_the_limit() {
        let card = |n: u8| NvmlGpu { uuid: format!("GPU-{n}"), pci: format!("0000:0{n}:00.0"), ..NvmlGpu::default() };
        let (mut history, all) = (SurveyHistory::default(), [0, 1, 2, 3].map(card));
        let mut offered = |nvml| {
            let mut gpus = join(GpuSources { nvml, cuda_visible: Some("1,2,3"), ..GpuSources::default() });
            history.complete(&mut gpus, None);
            history.withhold(&mut gpus, 2);
            Vec::from_iter(gpus.iter().map(|found| found.fault.is_none() && found.withheld.is_none()))
        };
        assert_eq!(offered(&all), [false, true, true, false]);
        assert_eq!(offered(&all[2..]), [false, false, true, false]);
        assert_eq!(offered(&all), [false, true, true, false]);
    }
}
