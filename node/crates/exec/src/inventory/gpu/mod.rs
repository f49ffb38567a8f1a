//! Finds the GPUs of this machine. Combines three sources by PCI address: NVML, wgpu (with Vulkan, in a child process)
//! and sysfs. Used by the inventory. Missing drivers, libraries or devices are normal. They are reported as facts, and
//! never as errors.

#[cfg(feature = "wgpu")]
mod benchmark;
mod child;
mod join;
mod nvml;
mod probe;
mod scores;
mod sysfs;
#[cfg(feature = "wgpu")]
mod vulkan;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use proto::{ByteSize, Capacity, Gpu};

pub use self::child::{Adapter, AdapterKind, ProbeError, ProbeProgram, ProbeReport};
pub use self::join::{Joined, Uncounted, join};
pub use self::nvml::{NvmlClient, NvmlError, NvmlGpu};
pub use self::probe::{ProbeArgs, probe_main};
pub use self::scores::{Score, Scores};
pub use self::sysfs::{Card, cards, has_gpu_device};

/// Timeout for listing the adapters. This loads all Vulkan drivers, which can take seconds from a slow disk.
pub const LIST_LIMIT: Duration = Duration::from_secs(20);
/// Timeout for a benchmark. It takes 1-2 s on real hardware, and about 10 s with a software adapter.
pub const BENCHMARK_LIMIT: Duration = Duration::from_secs(60);
/// Timeout for NVML. It responds within milliseconds after its initialization. If the driver has lost its card, it
/// never responds.
pub const ASK_LIMIT: Duration = Duration::from_secs(2);

/// Whether a survey may use the GPUs for several seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Benchmark {
    /// Only use scores that were measured earlier.
    Remembered,
    /// Measure idle GPUs without a score.
    Measure,
}

/// The utilization of a GPU.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GpuUsage {
    /// The id that jobs use.
    pub uuid: String,
    /// Percentage of the last second in which the GPU was computing. `None` if it does not report this, for example for
    /// the instances of a card.
    pub percent: Option<u32>,
    /// Used memory in bytes.
    pub memory_bytes: u64,
}

/// A process that uses a GPU.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GpuProcess {
    /// The id of the GPU.
    pub uuid: String,
    /// The process number as the driver sees it. This is the number in the PID namespace of the machine, even if the
    /// daemon runs in a container.
    pub pid: u32,
    /// Used GPU memory. 0 if the driver does not report it.
    pub memory: ByteSize,
}

/// The result of a survey.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GpuReport {
    /// The GPUs, sorted by PCI address.
    pub gpus: Vec<Gpu>,
    /// Information for users: devices that are not offered with the reason, and drivers that do not respond.
    pub facts: BTreeMap<String, String>,
}

impl GpuReport {
    /// Stores the report in `capacity`. Replaces an earlier one.
    pub fn apply(self, capacity: &mut Capacity) {
        capacity.gpus = self.gpus;
        capacity.facts.retain(|key, _| !key.starts_with("gpu_"));
        capacity.facts.extend(self.facts);
    }
}

/// Finds the GPUs and remembers the data that this needs.
#[derive(Debug)]
pub struct GpuSurvey {
    root: PathBuf,
    program: ProbeProgram,
    scores_file: PathBuf,
    nvml: NvmlClient,
    /// The value of `CUDA_VISIBLE_DEVICES` for the daemon. Devices that it hides are not offered.
    visible: Option<String>,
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
            visible: std::env::var("CUDA_VISIBLE_DEVICES").ok(),
        }
    }

    /// See [`super::Inventory::probe_gpus`].
    #[must_use]
    pub fn take(&self, benchmark: Benchmark) -> GpuReport {
        if !has_gpu_device(&self.root) {
            return GpuReport::default();
        }
        let mut facts = BTreeMap::new();
        let nvml = self.ask_nvml(&mut facts);
        let cards = cards(&self.root);
        let adapters = match self.program.list(LIST_LIMIT) {
            Ok(report) => report.adapters,
            Err(error) => {
                facts.insert("gpu_vulkan".to_owned(), error.to_string());
                Vec::new()
            }
        };
        let mut joined = join(&nvml, &adapters, &cards, self.root.join("dev/kfd").exists());
        let mut scores = Scores::read(&self.scores_file);
        if benchmark == Benchmark::Measure {
            self.measure(&joined, &mut scores);
        }
        scores.rate(&mut joined);
        for (n, left_out) in joined.uncounted.iter().enumerate() {
            facts.insert(format!("gpu_not_offered_{n}"), left_out.to_string());
        }
        let mut gpus: Vec<Gpu> = joined.gpus.into_iter().map(|found| found.gpu).collect();
        if let Some(visible) = &self.visible {
            gpus = join::visible(gpus, visible);
        }
        GpuReport { gpus, facts }
    }

    /// See [`super::Inventory::refresh`].
    pub fn refresh(&self, capacity: &mut Capacity) -> Vec<GpuProcess> {
        let mut facts = BTreeMap::new();
        let nvml = self.ask_nvml(&mut facts);
        capacity.facts.remove("gpu_nvml");
        capacity.facts.append(&mut facts);
        let cards = if nvml.len() < capacity.gpus.len() { cards(&self.root) } else { Vec::new() };
        join::refresh(&mut capacity.gpus, &nvml, &cards);
        nvml.into_iter()
            .filter(|seen| capacity.gpus.iter().any(|gpu| gpu.uuid == seen.uuid))
            .flat_map(|seen| seen.processes)
            .collect()
    }

    /// See [`super::Inventory::gpu_usage`].
    #[must_use]
    pub fn usage(&self) -> Vec<GpuUsage> {
        let used = |gpu: NvmlGpu| GpuUsage {
            percent: gpu.percent,
            memory_bytes: gpu.memory.saturating_sub(gpu.memory_free),
            uuid: gpu.uuid,
        };
        self.ask_nvml(&mut BTreeMap::new()).into_iter().map(used).collect()
    }

    fn ask_nvml(&self, facts: &mut BTreeMap<String, String>) -> Vec<NvmlGpu> {
        if !nvidia_device(&self.root) {
            return Vec::new();
        }
        self.nvml.ask(ASK_LIMIT).unwrap_or_else(|error| {
            facts.insert("gpu_nvml".to_owned(), error.to_string());
            Vec::new()
        })
    }

    /// Measures one adapter of each type that has no score. Adapters that are in use are skipped, because the result
    /// would be wrong and the other program would be slowed down.
    fn measure(&self, joined: &Joined, scores: &mut Scores) {
        for found in &joined.gpus {
            let Some(adapter) = &found.adapter else { continue };
            if found.busy || scores.settled(adapter) {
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

/// Whether NVIDIA's driver is loaded. On WSL, it is used through `/dev/dxg`.
fn nvidia_device(root: &Path) -> bool {
    ["dev/nvidiactl", "dev/nvidia0", "dev/dxg"].iter().any(|device| root.join(device).exists())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_gpu_device_no_child_is_started() {
        let dir = tempfile::tempdir().unwrap();
        let survey = GpuSurvey {
            root: dir.path().to_path_buf(),
            program: ProbeProgram::new("/no/such/program", []),
            ..GpuSurvey::new(dir.path().join("scores.json"))
        };
        assert_eq!(survey.take(Benchmark::Measure), GpuReport::default());
    }

    #[test]
    fn a_failed_probe_is_reported_as_a_fact_and_sysfs_is_still_used() {
        let dir = tempfile::tempdir().unwrap();
        let device = dir.path().join("sys/class/drm/card0/device");
        std::fs::create_dir_all(&device).unwrap();
        std::fs::create_dir_all(dir.path().join("dev/dri")).unwrap();
        std::fs::create_dir_all(dir.path().join("sys/bus/pci/drivers/amdgpu")).unwrap();
        for (file, text) in [
            ("vendor", "0x1002\n"),
            ("device", "0x740f\n"),
            ("uevent", "DRIVER=amdgpu\nPCI_SLOT_NAME=0000:83:00.0\n"),
            ("mem_info_vram_total", "68702699520\n"),
            ("mem_info_vram_used", "702699520\n"),
            ("product_name", "AMD Instinct MI210\n"),
        ] {
            std::fs::write(device.join(file), text).unwrap();
        }
        for node in ["dri/renderD128", "kfd"] {
            std::fs::write(dir.path().join("dev").join(node), "").unwrap();
        }
        let survey = GpuSurvey {
            root: dir.path().to_path_buf(),
            program: ProbeProgram::new("/no/such/program", []),
            visible: None,
            ..GpuSurvey::new(dir.path().join("scores.json"))
        };
        let report = survey.take(Benchmark::Measure);
        assert!(report.facts["gpu_vulkan"].contains("/no/such/program"), "{:?}", report.facts);
        let [gpu] = report.gpus.as_slice() else { panic!("{:?}", report.gpus) };
        assert_eq!((gpu.name.as_str(), gpu.pci.as_str()), ("AMD Instinct MI210", "0000:83:00.0"));
        assert_eq!(gpu.memory_free, ByteSize(68_000_000_000));
        let mut capacity = Capacity::default();
        report.apply(&mut capacity);
        std::fs::write(device.join("mem_info_vram_used"), "68702699520\n").unwrap();
        assert_eq!(survey.refresh(&mut capacity), []);
        assert_eq!(capacity.gpus[0].memory_free, ByteSize(0));
    }
}
