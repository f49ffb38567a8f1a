//! Finds the GPUs of this machine. Combines three sources by PCI address: NVML, wgpu (with Vulkan, in a child process)
//! and sysfs. Used by the inventory. Missing drivers, libraries or devices are normal. They are reasons in the report, and
//! never errors.

#[cfg(feature = "wgpu")]
mod benchmark;
mod child;
mod closing;
mod cuda;
mod join;
mod nvml;
mod probe;
mod report;
mod scores;
mod survey;
mod sysfs;
#[cfg(feature = "wgpu")]
mod vulkan;

use std::time::Duration;

pub use self::child::{Adapter, AdapterKind, ProbeError, ProbeProgram, ProbeReport};
pub use self::closing::CardDevices;
pub use self::join::{FoundGpu, GpuSources, join};
pub(crate) use self::nvml::NvmlSession;
pub use self::nvml::{NvmlClient, NvmlError, NvmlGpu, set_drained};
pub use self::probe::{ProbeArgs, probe_main};
pub use self::report::GpuReport;
pub use self::scores::{Score, Scores};
pub use self::survey::{GpuSurvey, NO_DEVICES, NO_UVM, lacks_devices, lacks_uvm};
pub use self::sysfs::{Card, cards, has_gpu, has_gpu_device, has_nvidia_device};

/// Timeout for listing the adapters. This loads all Vulkan drivers, which can take seconds from a slow disk.
pub const LIST_LIMIT: Duration = Duration::from_secs(20);
/// Timeout for a benchmark. It takes 1-2 s on real hardware, and about 10 s with a software adapter.
pub const BENCHMARK_LIMIT: Duration = Duration::from_secs(60);
/// Timeout for NVML. Without persistence mode, each card takes up to three seconds to initialize, and the first query
/// gets three times as long. If the driver has lost its card, it may never respond.
pub const ASK_LIMIT: Duration = Duration::from_secs(20);
/// Timeout for a measurement of the utilization, which can be left out.
pub const USAGE_LIMIT: Duration = Duration::from_secs(2);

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
    /// Number of processes that compute on it. 0 if the driver does not report them.
    pub processes: usize,
    /// The id of each of these processes, and the bytes that it holds.
    pub holders: Vec<(u32, u64)>,
}
