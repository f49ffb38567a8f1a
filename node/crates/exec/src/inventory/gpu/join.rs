//! Combines the information of three sources about GPUs by their PCI address. This code is pure. It returns the GPUs
//! that are offered to jobs, and the reason for each device that is not offered. Called by the survey.

use std::fmt;

use proto::{ByteSize, Gpu};

use super::{Adapter, AdapterKind, Card, NvmlGpu};

const NVIDIA: u32 = 0x10de;
const AMD: u32 = 0x1002;
/// If the process list of a card is not available, a higher utilization than this means that it is in use.
const BUSY_PERCENT: u32 = 20;

/// The result of [`join()`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Joined {
    /// The offered GPUs, sorted by PCI address and UUID.
    pub gpus: Vec<OfferedGpu>,
    /// The devices that are not offered to jobs.
    pub uncounted: Vec<Uncounted>,
}

/// An offered GPU.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OfferedGpu {
    /// The GPU as jobs see it. Its scores are 0 at first.
    pub gpu: Gpu,
    /// The wgpu adapter for the benchmark. `None` if no Vulkan driver supports the GPU.
    pub adapter: Option<Adapter>,
    /// Whether another program is computing on it.
    pub busy: bool,
}

/// A device that is not offered to jobs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Uncounted {
    /// The name, for messages.
    pub name: String,
    /// PCI address. Empty for a software adapter.
    pub pci: String,
    /// The reason, and a solution if there is one.
    pub reason: &'static str,
}

impl fmt::Display for Uncounted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, pci, reason } = self;
        if pci.is_empty() { write!(f, "{name}: {reason}") } else { write!(f, "{name} ({pci}): {reason}") }
    }
}

const SOFTWARE: &str = "a software adapter, it computes on the CPU";
const INTEGRATED: &str = "integrated graphics without a compute driver (NVML or ROCm)";
const UNKNOWN_KIND: &str = "neither a discrete nor an integrated device";
const NO_ADDRESS: &str = "its driver does not report a PCI address";
const NO_NVIDIA_DRIVER: &str = "it does not use NVIDIA's driver; install it, because jobs need CUDA";
const NO_COMPUTE_DRIVER: &str = "it has neither a Vulkan nor a compute driver; install its driver";

/// Converts a PCI address to its usual form, `0000:17:00.0`. Accepts all forms that drivers use (`00000000:17:00.0`,
/// `17:00.0`, upper case). Returns `None` if the text is not a PCI address.
#[must_use]
pub(super) fn pci_address(text: &str) -> Option<String> {
    let mut parts = text.trim().rsplitn(3, ':');
    let (device, function) = parts.next()?.split_once('.')?;
    let hex = |text: &str| u32::from_str_radix(text, 16).ok();
    let (bus, domain) = (hex(parts.next()?)?, parts.next().map_or(Some(0), hex)?);
    let (device, function) = (hex(device)?, hex(function)?);
    let valid = bus <= 0xff && device <= 0x1f && function <= 7;
    valid.then(|| format!("{domain:04x}:{bus:02x}:{device:02x}.{function:x}"))
}

/// Combines the three lists. All GPUs that NVML reports are offered. Other cards are offered if they are discrete and
/// have a Vulkan driver. They are also offered if amdgpu drives them and ROCm is installed (`has_rocm`: `/dev/kfd`
/// exists), even if they are integrated. Software adapters are never offered.
#[must_use]
pub fn join(nvml: &[NvmlGpu], adapters: &[Adapter], cards: &[Card], has_rocm: bool) -> Joined {
    let mut joined = Joined::default();
    let hardware = placed(adapters, nvml, cards, &mut joined.uncounted);
    for seen in nvml {
        joined.gpus.push(from_nvml(seen, hardware.iter().find(|adapter| adapter.pci == seen.pci)));
    }
    let unknown_to_nvml = |pci: &str| nvml.iter().all(|seen| seen.pci != pci);
    for card in cards.iter().filter(|card| unknown_to_nvml(&card.pci)) {
        let adapter = hardware.iter().find(|adapter| adapter.pci == card.pci);
        match reason_against(card, adapter, has_rocm) {
            None => joined.gpus.push(from_card(card, adapter)),
            // Cards that are useless for computing, such as the display chip of a server, are not reported.
            Some(reason) if adapter.is_some() || [NVIDIA, AMD].contains(&card.vendor) => {
                let name = adapter.map_or_else(|| card_name(card), |adapter| adapter.name.clone());
                joined.uncounted.push(Uncounted { name, pci: card.pci.clone(), reason });
            }
            Some(_) => {}
        }
    }
    // In containers, a device may be available although sysfs is hidden.
    for adapter in &hardware {
        if unknown_to_nvml(&adapter.pci) && cards.iter().all(|card| card.pci != adapter.pci) {
            if adapter.kind == AdapterKind::Integrated {
                let (name, pci) = (adapter.name.clone(), adapter.pci.clone());
                joined.uncounted.push(Uncounted { name, pci, reason: INTEGRATED });
            } else {
                joined.gpus.push(from_adapter(adapter));
            }
        }
    }
    joined.gpus.sort_by(|a, b| (&a.gpu.pci, &a.gpu.uuid).cmp(&(&b.gpu.pci, &b.gpu.uuid)));
    joined.gpus.dedup_by(|a, b| a.gpu.uuid == b.gpu.uuid);
    joined
}

/// Updates `gpus` with new information from NVML and sysfs. GPUs that neither of them reports keep their old values.
pub(super) fn refresh(gpus: &mut [Gpu], nvml: &[NvmlGpu], cards: &[Card]) {
    for gpu in gpus {
        if let Some(seen) = nvml.iter().find(|seen| seen.uuid == gpu.uuid) {
            gpu.memory_free = ByteSize(seen.memory_free);
        } else if let Some(card) = cards.iter().find(|card| card.pci == gpu.pci && card.memory > 0) {
            gpu.memory_free = ByteSize(card.memory.saturating_sub(card.memory_used));
        }
    }
}

/// Returns the GPUs that `CUDA_VISIBLE_DEVICES` allows. An entry can be the UUID of an NVIDIA device, the start of the
/// UUID, or its number in PCI order. As in CUDA, the list ends at the first invalid entry.
#[must_use]
pub(super) fn visible(gpus: Vec<Gpu>, list: &str) -> Vec<Gpu> {
    let is_nvidia = |gpu: &Gpu| gpu.uuid.starts_with("GPU-") || gpu.uuid.starts_with("MIG-");
    let (nvidia, mut kept): (Vec<Gpu>, Vec<Gpu>) = gpus.into_iter().partition(is_nvidia);
    for entry in list.split(',').map(str::trim) {
        let named = match entry.parse::<usize>() {
            Ok(number) => nvidia.get(number),
            Err(_) => nvidia.iter().find(|gpu| entry.len() > "GPU-".len() && gpu.uuid.starts_with(entry)),
        };
        let Some(gpu) = named else { break };
        if !kept.contains(gpu) {
            kept.push(gpu.clone());
        }
    }
    kept.sort_by(|a, b| (&a.pci, &a.uuid).cmp(&(&b.pci, &b.uuid)));
    kept
}

/// Returns the hardware adapters with their PCI addresses, without duplicates. Adds the others to `uncounted`.
fn placed(adapters: &[Adapter], nvml: &[NvmlGpu], cards: &[Card], uncounted: &mut Vec<Uncounted>) -> Vec<Adapter> {
    let mut placed: Vec<Adapter> = Vec::new();
    for adapter in adapters {
        let reason = match adapter.kind {
            AdapterKind::Software => Some(SOFTWARE),
            AdapterKind::Other => Some(UNKNOWN_KIND),
            AdapterKind::Discrete | AdapterKind::Integrated | AdapterKind::Virtual => None,
        };
        let pci = pci_address(&adapter.pci).or_else(|| address_by_id(adapter, nvml, cards));
        match (reason, pci) {
            // If a card has two Vulkan drivers, it is listed twice. The first one is the default of the system.
            (None, Some(pci)) if placed.iter().any(|other| other.pci == pci) => {}
            (None, Some(pci)) => placed.push(Adapter { pci, ..adapter.clone() }),
            (reason, _) => {
                let reason = reason.unwrap_or(NO_ADDRESS);
                uncounted.push(Uncounted { name: adapter.name.clone(), pci: String::new(), reason });
            }
        }
    }
    placed
}

/// Finds the address of an adapter whose driver does not report it. This works if exactly one device of the machine has
/// the same vendor and model.
fn address_by_id(adapter: &Adapter, nvml: &[NvmlGpu], cards: &[Card]) -> Option<String> {
    let mut candidates: Vec<&str> = cards
        .iter()
        .filter(|card| (card.vendor, card.device) == (adapter.vendor, adapter.device))
        .map(|card| card.pci.as_str())
        .chain(
            nvml.iter()
                .filter(|seen| (NVIDIA, seen.device) == (adapter.vendor, adapter.device))
                .map(|seen| seen.pci.as_str()),
        )
        .collect();
    candidates.sort_unstable();
    candidates.dedup();
    match candidates.as_slice() {
        [only] => Some((*only).to_owned()),
        _ => None,
    }
}

fn reason_against(card: &Card, adapter: Option<&Adapter>, has_rocm: bool) -> Option<&'static str> {
    let rocm = has_rocm && card.driver == "amdgpu" && card.memory > 0;
    match adapter.map(|adapter| adapter.kind) {
        _ if rocm => None,
        // Nouveau's Vulkan driver can execute shaders, but no machine-learning framework supports it.
        _ if card.vendor == NVIDIA => Some(NO_NVIDIA_DRIVER),
        Some(AdapterKind::Integrated) => Some(INTEGRATED),
        Some(_) => None,
        None => Some(NO_COMPUTE_DRIVER),
    }
}

fn from_nvml(seen: &NvmlGpu, adapter: Option<&Adapter>) -> OfferedGpu {
    OfferedGpu {
        gpu: Gpu {
            uuid: seen.uuid.clone(),
            name: seen.name.clone(),
            pci: seen.pci.clone(),
            driver: format!("nvidia {}", seen.driver).trim_end().to_owned(),
            memory: ByteSize(seen.memory),
            memory_free: ByteSize(seen.memory_free),
            cuda: seen.cuda.clone(),
            ..Gpu::default()
        },
        // Vulkan shows a card with several instances as one device, if at all. Its score would be wrong for a single
        // instance.
        adapter: adapter.filter(|_| !seen.uuid.starts_with("MIG-")).cloned(),
        busy: seen.computing,
    }
}

fn from_card(card: &Card, adapter: Option<&Adapter>) -> OfferedGpu {
    OfferedGpu {
        gpu: Gpu {
            uuid: card.pci.clone(),
            name: adapter.map_or_else(|| card_name(card), |adapter| adapter.name.clone()),
            pci: card.pci.clone(),
            driver: adapter.map_or_else(|| card.driver.clone(), Adapter::driver),
            memory: ByteSize(card.memory),
            memory_free: ByteSize(card.memory.saturating_sub(card.memory_used)),
            ..Gpu::default()
        },
        adapter: adapter.cloned(),
        busy: card.busy_percent > BUSY_PERCENT,
    }
}

fn from_adapter(adapter: &Adapter) -> OfferedGpu {
    OfferedGpu {
        gpu: Gpu {
            uuid: adapter.pci.clone(),
            name: adapter.name.clone(),
            pci: adapter.pci.clone(),
            driver: adapter.driver(),
            ..Gpu::default()
        },
        adapter: Some(adapter.clone()),
        busy: false,
    }
}

fn card_name(card: &Card) -> String {
    let vendor = match card.vendor {
        NVIDIA => "NVIDIA",
        AMD => "AMD",
        0x8086 => "Intel",
        _ => "PCI",
    };
    if card.name.is_empty() { format!("{vendor} GPU {:04x}", card.device) } else { card.name.clone() }
}

#[cfg(test)]
#[path = "join_tests.rs"]
mod tests;
