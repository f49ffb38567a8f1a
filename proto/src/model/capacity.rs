//! The resources of a node, the free part of them, and the requirements of a job.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::model::job::GroupSpec;
use crate::model::protocol;
use crate::model::size::ByteSize;
use crate::model::stored_requirement::UnusedLabels;

/// Disk space that stored files leave free, for the log, the users' own files and the system.
pub const STORE_RESERVE: ByteSize = ByteSize(256 << 20);
/// A node with less free space takes no jobs and no copies. It can still store the results of small jobs that run.
pub const DISK_RESERVE: ByteSize = ByteSize(STORE_RESERVE.0 + (16 << 20));

/// The fact of a node whose jobs have no mount namespace. It has the remedy, with a command on a second line.
pub const NO_NAMESPACES_FACT: &str = "no namespaces";

/// The resources that a node offers to jobs, after the owner's limits and those of its cgroup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Capacity {
    /// CPUs in thousandths.
    pub cpu_milli: u32,
    pub memory: ByteSize,
    /// Free space on the file system of the data directory.
    pub disk_free: ByteSize,
    /// GPUs that jobs can use. Software renderers are not included.
    pub gpus: Vec<Gpu>,
    /// Labels that the owner configured or that were set with `fnode node label`.
    pub labels: BTreeMap<String, String>,
    /// Python versions that are available without a download, for example `3.11`.
    pub pythons: BTreeSet<String>,
    /// Those paths of [`Requirement::data`] of unfinished jobs that exist on this node.
    pub data: BTreeSet<String>,
    /// Information for users, for example the operating system, the kernel and the processor. The only rules that read
    /// it are in `rules::scheduling::owner` and [`crate::model::gpus`], and that for [`NO_NAMESPACES_FACT`].
    pub facts: BTreeMap<String, String>,
}

/// A GPU. The data come from wgpu, NVML and sysfs, which are matched by PCI address.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gpu {
    /// Its id in reservations: the NVIDIA UUID, or the PCI address if there is none.
    pub uuid: String,
    /// Display name, for example `NVIDIA H200`.
    pub name: String,
    /// PCI address in lowercase, for example `0000:17:00.0`.
    pub pci: String,
    /// Name and version of the driver, and what [`Self::with_hardware`] adds. The first word is the driver of the kernel.
    pub driver: String,
    /// Total video memory.
    pub memory: ByteSize,
    /// Video memory that no process uses, including processes that `fnode` did not start.
    pub memory_free: ByteSize,
    /// Speed in GFLOP/s, measured by the wgpu benchmark. An f32 fused multiply-add counts as two operations. 0 if not
    /// measured.
    pub gflops: u32,
    /// Memory bandwidth in GB/s, measured by the wgpu benchmark. A copied byte counts twice, for reading and writing. 0
    /// if not measured.
    pub gbytes_per_s: u32,
    /// The highest CUDA version that the driver supports, for example `12.4`; empty if there is none.
    pub cuda: String,
}

/// The resources that a job needs. [`crate::model::stored_requirement`] has its stored form.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct Requirement {
    /// CPUs in thousandths. 0 only for an external process that is tracked as a job.
    pub cpu_milli: u32,
    pub memory: ByteSize,
    /// Number of GPUs. A job gets whole ones, unless it has a [`Self::gpu_share`].
    pub gpus: u32,
    /// Free video memory that each GPU must have.
    pub gpu_memory: ByteSize,
    /// Python version, for example `3.11`; empty if any version is suitable.
    pub python: String,
    /// Labels that the node must have. An empty value means that any value is suitable.
    pub labels: BTreeMap<String, String>,
    /// Names or ids of nodes that may run the job; empty if all may.
    pub nodes: BTreeSet<String>,
    /// Paths that must exist on the node.
    pub data: BTreeSet<String>,
    /// The least [`protocol::PROTOCOL`] of the nodes that run or coordinate the job. 0: any.
    #[serde(skip)]
    pub protocol: u32,
    #[serde(skip)]
    pub flags: JobFlags,
    #[serde(skip)]
    pub unused_labels: UnusedLabels,
}

/// How a job uses its node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct JobFlags {
    /// It only uses what is idle, and gives way to other jobs.
    pub is_preemptible: bool,
    /// It reserves all CPUs of its node, as with `#SBATCH --exclusive`.
    pub takes_all_cpus: bool,
    /// It reserves all memory of its node, as with `#SBATCH --mem=0`.
    pub takes_all_memory: bool,
    /// It has `--nodes`, `--processes` or `--engine`.
    pub has_ranks: bool,
    /// One of its inputs is a model of the Hub.
    pub uses_hub: bool,
    /// The project's own tool builds the environment, and installs the packages in the project too.
    pub installs_project: bool,
    /// How a sweep writes its values into commands. See [`crate::sweep::command`].
    pub has_exact_values: bool,
}

impl Requirement {
    #[must_use]
    pub fn is_preemptible(&self) -> bool {
        self.flags.is_preemptible
    }
}

impl Default for Requirement {
    fn default() -> Self {
        Self {
            cpu_milli: 1_000,
            memory: ByteSize(0),
            gpus: 0,
            gpu_memory: ByteSize(0),
            python: String::new(),
            labels: BTreeMap::new(),
            nodes: BTreeSet::new(),
            data: BTreeSet::new(),
            protocol: 0,
            flags: JobFlags::default(),
            unused_labels: UnusedLabels::default(),
        }
    }
}

/// Resources of a node that are reserved for a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reservation {
    /// CPUs in thousandths.
    pub cpu_milli: u32,
    pub memory: ByteSize,
    /// UUIDs of the reserved GPUs, and shares of GPUs. [`Self::cards`] returns only UUIDs.
    pub gpus: BTreeSet<String>,
}

/// A requirement that a node does not meet, with the available amount. The variants are sorted by severity: missing
/// free CPUs are less severe than a missing label.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum UnmetRequirement {
    /// Too few free CPUs at the moment.
    CpuBusy {
        /// Free CPUs in thousandths.
        free: u32,
    },
    /// Too little free memory at the moment.
    MemoryBusy {
        /// Free memory.
        free: ByteSize,
    },
    /// Too few free GPUs at the moment.
    GpuBusy {
        /// Number of free GPUs that the job could get together.
        free: u32,
    },
    /// The node is draining, paused or starting.
    NotAccepting,
    /// The node is suspected to be dead, or is dead.
    NotAlive,
    /// The node has too few CPUs, even when idle.
    Cpu {
        /// All CPUs in thousandths.
        total: u32,
    },
    /// The node has too little memory, even when idle.
    Memory {
        /// Total memory.
        total: ByteSize,
    },
    /// The node has too few GPUs, even when idle.
    Gpu {
        /// Number of GPUs that the job could get together.
        total: u32,
    },
    /// The Python version is not available.
    Python,
    /// This label is missing or has another value.
    Label(String),
    /// This path does not exist.
    Data(String),
    /// The job may only run on other nodes.
    Node,
    /// The node refused this job before.
    Refused,
    /// The job's files are on no node that can be reached.
    Files,
    /// Not enough free disk space.
    Disk,
    /// This secret is on no node that can be reached.
    Secret(String),
}

impl UnmetRequirement {
    /// Whether the node may meet the requirement later.
    #[must_use]
    pub fn is_passing(&self) -> bool {
        matches!(
            self,
            Self::CpuBusy { .. }
                | Self::MemoryBusy { .. }
                | Self::GpuBusy { .. }
                | Self::NotAccepting
                | Self::NotAlive
                | Self::Refused
                | Self::Files
                | Self::Disk
                | Self::Secret(_)
        )
    }

    /// Whether the problem is found only while the job is prepared. Adverts cannot show it before.
    #[must_use]
    pub fn is_found_during_preparation(&self) -> bool {
        matches!(self, Self::Files | Self::Disk | Self::Secret(_) | Self::Data(_))
    }
}

impl Capacity {
    /// The CPUs and the memory that a job takes on this node.
    pub fn taken_by(&self, requirement: &Requirement) -> (u32, ByteSize) {
        let cpu_milli = if requirement.flags.takes_all_cpus { self.cpu_milli } else { 0 };
        let memory = if requirement.flags.takes_all_memory { self.memory } else { ByteSize(0) };
        let asked = ByteSize(requirement.memory.0.saturating_add(self.memory_of_gpus(requirement)));
        (cpu_milli.max(requirement.cpu_milli), memory.max(asked))
    }

    /// Whether the job would miss its fixed path or its read-only inputs here. A container has both anyway.
    pub fn lacks_namespaces_for(&self, spec: &GroupSpec) -> bool {
        let options = &spec.options;
        let keeps_paths = options.checkpoint.is_some() || options.resume.is_some() || options.nodes.is_some();
        let has_inputs = spec.inputs.is_some() || options.job_inputs.is_some();
        (keeps_paths || has_inputs || spec.retries > 0)
            && spec.image.is_none()
            && self.facts.contains_key(NO_NAMESPACES_FACT)
    }

    /// The requirements that this node does not meet when `used` is reserved. Empty if the job fits now. The caller
    /// must check the names of nodes and whether the node is alive.
    #[must_use]
    pub fn lacks(&self, requirement: &Requirement, used: &Reservation) -> Vec<UnmetRequirement> {
        let mut lacks = Vec::new();
        let (cpu_milli, memory) = self.taken_by(requirement);
        let cpu_free = self.cpu_milli.saturating_sub(used.cpu_milli);
        if self.cpu_milli < cpu_milli {
            lacks.push(UnmetRequirement::Cpu { total: self.cpu_milli });
        } else if cpu_free < cpu_milli {
            lacks.push(UnmetRequirement::CpuBusy { free: cpu_free });
        }
        let memory_free = ByteSize(self.memory.0.saturating_sub(used.memory.0));
        if self.memory < memory {
            lacks.push(UnmetRequirement::Memory { total: self.memory });
        } else if memory_free < memory {
            lacks.push(UnmetRequirement::MemoryBusy { free: memory_free });
        }
        lacks.extend(self.lacks_gpu(requirement, used));
        if !requirement.python.is_empty() && !self.pythons.contains(&requirement.python) {
            lacks.push(UnmetRequirement::Python);
        }
        lacks.extend(self.lacks_as_temporary(requirement));
        if !self.has_protocol(requirement.protocol) {
            lacks.push(UnmetRequirement::Label(protocol::label(requirement.protocol)));
        }
        let has_own_rule =
            |key: &str| crate::model::gpus::is_gpu_key(key) || key == crate::model::temporary_labels::TIME_LABEL;
        for (key, value) in requirement.labels.iter().filter(|(key, _)| !has_own_rule(key)) {
            if self.labels.get(key).is_none_or(|has| !value.is_empty() && has != value) {
                lacks.push(UnmetRequirement::Label(key.clone()));
            }
        }
        lacks.extend(requirement.data.difference(&self.data).cloned().map(UnmetRequirement::Data));
        lacks
    }

    /// Whether the disk is too full to start any job.
    #[must_use]
    pub fn is_disk_full(&self) -> bool {
        self.disk_free < DISK_RESERVE
    }

    /// Whether there is enough disk space for the files of a job, including [`DISK_RESERVE`].
    #[must_use]
    pub fn has_disk_for(&self, spec: &GroupSpec) -> bool {
        let files = spec.bundle.map_or(0, |bundle| bundle.total_bytes);
        self.disk_free.0 >= DISK_RESERVE.0.saturating_add(files)
    }

    /// Whether the job fits now. This is faster than [`Self::lacks`].
    #[must_use]
    pub fn fits(&self, requirement: &Requirement, used: &Reservation) -> bool {
        let cpu = used.cpu_milli.saturating_add(requirement.cpu_milli) <= self.cpu_milli;
        let memory = used.memory.0.saturating_add(requirement.memory.0) <= self.memory.0;
        let is_simple = || {
            let nowhere_special = requirement.labels.is_empty() && requirement.data.is_empty() && !self.is_temporary();
            let takes_all = requirement.flags.takes_all_cpus || requirement.flags.takes_all_memory;
            requirement.gpus == 0
                && requirement.python.is_empty()
                && nowhere_special
                && !takes_all
                && self.has_protocol(requirement.protocol)
        };
        cpu && memory && self.may_fit(requirement, used) && (is_simple() || self.lacks(requirement, used).is_empty())
    }

    /// False if too few CPUs or GPUs are left, whatever else the job needs.
    pub fn may_fit(&self, requirement: &Requirement, used: &Reservation) -> bool {
        let wanted = requirement.gpus as usize;
        let free = self.gpus.iter().filter(|gpu| !used.gpus.contains(&gpu.uuid));
        requirement.cpu_milli <= self.cpu_milli.saturating_sub(used.cpu_milli) && free.take(wanted).count() == wanted
    }

    /// The resources to reserve for `requirement`. `None` if the job does not fit in addition to `used`.
    #[must_use]
    pub fn reserve(&self, requirement: &Requirement, used: &Reservation) -> Option<Reservation> {
        if !self.fits(requirement, used) {
            return None;
        }
        let gpus = self.best_gpus(requirement, used).into_iter();
        let (cpu_milli, memory) = self.taken_by(requirement);
        Some(Reservation { cpu_milli, memory, gpus: gpus.map(|gpu| used.entry_for(gpu, requirement)).collect() })
    }

    /// Whether `job` fits now, and takes nothing of which `waiting` then has too little. Any number of such jobs cannot
    /// delay it.
    pub fn may_overtake(&self, job: &Requirement, waiting: &Requirement, used: &Reservation) -> bool {
        let Some(taken) = self.reserve(job, used) else { return false };
        let mut after = used.clone();
        after.add(&taken);
        !self.lacks(waiting, &after).iter().any(|unmet| match unmet {
            UnmetRequirement::CpuBusy { .. } => taken.cpu_milli > 0,
            // A job that asks for no memory uses some, and that counts.
            UnmetRequirement::MemoryBusy { .. } => taken.cpu_milli > 0,
            UnmetRequirement::GpuBusy { .. } => {
                let cards = taken.cards();
                self.gpus.iter().any(|gpu| cards.contains(&gpu.uuid) && waiting.accepts(gpu))
            }
            _ => false,
        })
    }

    /// What a job lacks only because `kept` must stay free.
    #[must_use]
    pub fn lacks_beside(
        &self,
        requirement: &Requirement,
        used: &Reservation,
        kept: &Reservation,
    ) -> Vec<UnmetRequirement> {
        let (cpu_milli, memory) = self.taken_by(requirement);
        let left = |free: u64, wanted: u64, kept: u64| {
            (wanted <= free && free - wanted < kept).then(|| free.saturating_sub(kept))
        };
        let cpus = left(self.cpu_milli.saturating_sub(used.cpu_milli).into(), cpu_milli.into(), kept.cpu_milli.into());
        let cpus = cpus.map(|free| UnmetRequirement::CpuBusy { free: u32::try_from(free).unwrap_or(u32::MAX) });
        let bytes = left(self.memory.0.saturating_sub(used.memory.0), memory.0, kept.memory.0);
        cpus.into_iter().chain(bytes.map(|free| UnmetRequirement::MemoryBusy { free: ByteSize(free) })).collect()
    }
}

impl Reservation {
    /// Adds the resources of `other`.
    pub fn add(&mut self, other: &Self) {
        self.cpu_milli += other.cpu_milli;
        self.memory.0 += other.memory.0;
        self.gpus.extend(other.gpus.iter().cloned());
    }

    /// Subtracts the resources of `other`, which must be part of `self`.
    pub fn remove(&mut self, other: &Self) {
        self.cpu_milli = self.cpu_milli.checked_sub(other.cpu_milli).expect("released CPUs must have been reserved");
        self.memory.0 = self.memory.0.checked_sub(other.memory.0).expect("released memory must have been reserved");
        for gpu in &other.gpus {
            assert!(self.gpus.remove(gpu), "released GPU {gpu} must have been reserved");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gpu(uuid: &str, gflops: u32, memory_free: u64) -> Gpu {
        Gpu {
            uuid: uuid.to_owned(),
            gflops,
            memory: ByteSize(80),
            memory_free: ByteSize(memory_free),
            ..Gpu::default()
        }
    }

    fn lab_node() -> Capacity {
        Capacity {
            cpu_milli: 8_000,
            memory: ByteSize(64 << 30),
            gpus: vec![gpu("slow", 10, 80), gpu("fast", 20, 80), gpu("used by another process", 30, 5)],
            labels: BTreeMap::from([("rack".to_owned(), "b".to_owned())]),
            ..Capacity::default()
        }
    }

    #[test]
    fn a_job_for_a_whole_node_runs_alone() {
        let node = Capacity { cpu_milli: 8_000, memory: ByteSize(64), ..Capacity::default() };
        let (small, idle) = (Requirement { memory: ByteSize(1), ..Requirement::default() }, Reservation::default());
        let none = JobFlags::default();
        for flags in [JobFlags { takes_all_cpus: true, ..none }, JobFlags { takes_all_memory: true, ..none }] {
            let whole = Requirement { flags, ..Requirement::default() };
            for (first, second) in [(&whole, &small), (&small, &whole), (&whole, &whole)] {
                let used = node.reserve(first, &idle).unwrap();
                assert!(!node.fits(second, &used) && node.lacks(second, &used)[0].is_passing());
            }
        }
    }

    #[test]
    fn the_fastest_free_gpu_with_enough_memory_is_leased() {
        let requirement = Requirement { gpus: 1, gpu_memory: ByteSize(40), ..Requirement::default() };
        let reserved = lab_node().reserve(&requirement, &Reservation::default()).expect("fits");
        assert_eq!(reserved.gpus, BTreeSet::from(["fast".to_owned()]));
        let second = lab_node().reserve(&requirement, &reserved).expect("one is left");
        assert_eq!(second.gpus, BTreeSet::from(["slow".to_owned()]));
    }

    #[test]
    fn busy_resources_are_distinguished_from_missing_ones() {
        let busy = Reservation { cpu_milli: 7_500, ..Reservation::default() };
        let one_cpu = Requirement::default();
        assert_eq!(lab_node().lacks(&one_cpu, &busy), [UnmetRequirement::CpuBusy { free: 500 }]);
        let huge = Requirement { cpu_milli: 9_000, ..Requirement::default() };
        let lacks = lab_node().lacks(&huge, &busy);
        assert_eq!(lacks, [UnmetRequirement::Cpu { total: 8_000 }]);
        assert!(!lacks[0].is_passing());
    }

    #[test]
    fn labels_match_by_value_or_by_key_alone() {
        let asks = |value: &str| Requirement {
            labels: BTreeMap::from([("rack".to_owned(), value.to_owned())]),
            ..Requirement::default()
        };
        assert_eq!(lab_node().lacks(&asks("b"), &Reservation::default()), []);
        assert_eq!(lab_node().lacks(&asks(""), &Reservation::default()), []);
        assert_eq!(lab_node().lacks(&asks("c"), &Reservation::default()), [UnmetRequirement::Label("rack".to_owned())]);
    }

    #[test]
    fn jobs_need_disk_space_for_their_files_beside_the_reserve() {
        let disk = |free| Capacity { disk_free: ByteSize(free), ..Capacity::default() };
        assert!(disk(DISK_RESERVE.0 - 1).is_disk_full() && !disk(DISK_RESERVE.0).is_disk_full());
        let bundle = crate::model::job::BundleRef { manifest: crate::ContentId([1; 32]), total_bytes: 100, files: 1 };
        let spec = GroupSpec { bundle: Some(bundle), ..GroupSpec::new("ada", "vision", Vec::new()) };
        assert!(disk(DISK_RESERVE.0 + 100).has_disk_for(&spec) && !disk(DISK_RESERVE.0 + 99).has_disk_for(&spec));
    }
}
