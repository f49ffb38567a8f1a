//! Which GPUs of a node a job gets: free ones of the wanted model and vendor, equal, and close to each other.
//!
//! The layouts of [`Capacity`] and [`Requirement`] are fixed. So the choice of a job and drained cards are labels, and
//! what a node knows about its cards is in its facts. All their keys start with `fnode.gpu/`.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::injected_bug::{InjectedBug, is_injected};
use crate::model::capacity::{Capacity, Gpu, Requirement, Reservation, UnmetRequirement};

mod cpu_weight;
mod cuda_code;
mod hardware;
pub mod idle;
mod needs;
#[cfg(test)]
pub(crate) mod real_models;
pub mod shares;
mod speed;
pub mod unused;

pub use hardware::ComputeCapability;
pub use needs::{CHECK_VARIABLE, GpuNeeds};
pub use shares::card_of;
pub use speed::{GpuRanking, GpuSpeed};

const PREFIX: &str = "fnode.gpu/";
/// Labels of a job.
pub const MODEL_LABEL: &str = "fnode.gpu/model";
pub const VENDOR_LABEL: &str = "fnode.gpu/vendor";
/// The [`GpuNeeds`] of the job's packages. Only a build shows it, so it comes from a tag, and is never stored.
pub(crate) const CUDA_LABEL: &str = "fnode.gpu/cuda";
/// With the address of a card: the label of a node on which it is drained.
const DRAINED: &str = "fnode.gpu/drained/";
/// With the address of a card: the fact with its [`GpuPlace`].
const PLACE: &str = "fnode.gpu/card/";
/// With the address of a card or another word: the fact that says why jobs do not get it.
const PROBLEM: &str = "fnode.gpu/problem/";
/// The fact of a node whose card has no memory of its own, such as a DGX Spark or a Jetson.
pub const UNIFIED_MEMORY_FACT: &str = "fnode.gpu/unified-memory";
/// The model that matches all cards, and lets a job get different ones.
pub const ANY_MODEL: &str = "any";
/// What an attempt reports as missing data if its card has failed or was taken since the reservation.
pub const USABLE_GPU: &str = "fnode.gpu/usable";
/// The start of what it reports as missing data if no card of its node can run its packages.
pub const FITTING_GPU: &str = "GPU for the job's packages";

/// The maker of a card, which decides the runtime that jobs need. Cards are numbered in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum GpuVendor {
    Nvidia,
    Amd,
    Intel,
}

impl GpuVendor {
    pub const ALL: [Self; 3] = [Self::Nvidia, Self::Amd, Self::Intel];

    /// The value of `--gpu-vendor`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Nvidia => "nvidia",
            Self::Amd => "amd",
            Self::Intel => "intel",
        }
    }
}

/// Where a card is in its machine.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GpuPlace {
    /// The number by which users name it.
    pub number: u32,
    /// The way from the processor to the card, separated by `/`. Close cards have a long common start.
    pub path: String,
    /// PCI addresses of the cards to which it has a direct link, such as NVLink.
    pub links: Vec<String>,
    /// Whether its compute mode allows only one process, so that jobs cannot share it.
    pub is_exclusive: bool,
}

impl GpuPlace {
    fn read(text: &str) -> Option<Self> {
        let mut words = text.split(' ');
        let (number, path) = (words.next()?.parse().ok()?, words.next()?.to_owned());
        let links = words.next()?.split_terminator(',').map(str::to_owned).collect();
        Some(Self { number, path, links, is_exclusive: words.next() == Some("exclusive") })
    }

    /// Larger is closer. A direct link is faster than any way over the bus.
    fn closeness(&self, other: &Gpu, other_place: &Self) -> (bool, usize) {
        let shared = self.path.split('/').zip(other_place.path.split('/')).take_while(|(a, b)| a == b);
        (self.links.contains(&other.pci), shared.count())
    }
}

/// Whether `key` is a label or a fact of this file. Users do not see these.
#[must_use]
pub fn is_gpu_key(key: &str) -> bool {
    key.starts_with(PREFIX)
}

/// The label that drains the card with this address.
#[must_use]
pub fn drained_label(address: &str) -> String {
    format!("{DRAINED}{address}")
}

/// The rest of each key that starts with `prefix`, and its value.
fn below<'a>(map: &'a BTreeMap<String, String>, prefix: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
    let from = map.range::<str, _>((std::ops::Bound::Included(prefix), std::ops::Bound::Unbounded));
    from.map_while(move |(key, value)| Some((key.strip_prefix(prefix)?, value.as_str())))
}

/// Whether a card's name has all words of one of the models in `wanted`, which commas separate. Words match as a
/// whole, so `a10` is not an A100. They may be written together, as in `rtx4090`.
fn is_model(name: &str, wanted: &str) -> bool {
    fn words(text: &str) -> Vec<String> {
        text.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty()).map(str::to_lowercase).collect()
    }
    let name = words(name);
    let has = |word: &String| (1..=name.len()).any(|count| name.windows(count).any(|run| run.concat() == *word));
    wanted.split(',').map(words).any(|model| !model.is_empty() && model.iter().all(has))
}

impl Gpu {
    /// `None` if the driver is not one for computing.
    #[must_use]
    pub fn vendor(&self) -> Option<GpuVendor> {
        match self.driver.split(' ').next()? {
            "nvidia" => Some(GpuVendor::Nvidia),
            "amdgpu" => Some(GpuVendor::Amd),
            "i915" | "xe" => Some(GpuVendor::Intel),
            _ => None,
        }
    }

    /// Whether it is a part of a card (MIG).
    #[must_use]
    pub fn is_instance(&self) -> bool {
        self.uuid.starts_with("MIG-")
    }

    /// The name that it keeps while its driver does not respond: the PCI address of a whole card, or else the UUID.
    #[must_use]
    pub fn address(&self) -> &str {
        if self.is_instance() || self.pci.is_empty() { &self.uuid } else { &self.pci }
    }
}

impl Requirement {
    #[must_use]
    pub fn gpu_model(&self) -> Option<&str> {
        self.labels.get(MODEL_LABEL).map(String::as_str)
    }

    #[must_use]
    pub fn gpu_vendor(&self) -> Option<&str> {
        self.labels.get(VENDOR_LABEL).map(String::as_str)
    }

    /// What its packages were built for, once a node has found a GPU on which they do not run.
    #[must_use]
    pub fn gpu_needs(&self) -> Option<GpuNeeds> {
        GpuNeeds::read(self.labels.get(CUDA_LABEL)?)
    }

    /// Replaces the choice of cards.
    pub fn choose_gpus(&mut self, model: Option<&str>, vendor: Option<&str>) {
        self.labels.retain(|key, _| !is_gpu_key(key));
        let given = [(MODEL_LABEL, model), (VENDOR_LABEL, vendor)].into_iter();
        self.labels.extend(given.filter_map(|(key, value)| Some((key.to_owned(), value?.to_lowercase()))));
    }

    pub fn accepts(&self, gpu: &Gpu) -> bool {
        let is_vendor = |wanted: &str| gpu.vendor().is_some_and(|vendor| vendor.name() == wanted);
        // Processes cannot compute on several instances together, and engines only pass NVIDIA's cards to containers.
        let is_usable = (self.gpus == 1 || !gpu.is_instance())
            && (!self.labels.contains_key(GPUS_LABEL) || is_vendor(GpuVendor::Nvidia.name()));
        let is_chosen = self.gpu_vendor().is_none_or(is_vendor)
            && self.gpu_model().is_none_or(|model| model == ANY_MODEL || is_model(&gpu.name, model));
        gpu.memory >= self.gpu_memory.max(self.gpu_share().unwrap_or_default())
            && is_usable
            && self.gpu_needs().is_none_or(|needs| needs.are_met_by(gpu))
            && (is_chosen || is_injected(InjectedBug::AnyGpu))
    }

    /// Whether the job could get `gpu` if it had other packages.
    #[must_use]
    pub fn refuses_for_packages(&self, gpu: &Gpu) -> bool {
        let mut wished = self.clone();
        wished.labels.remove(CUDA_LABEL);
        wished.accepts(gpu) && !self.accepts(gpu)
    }

    /// The GiB of `gpu` that the job does not need. 0 if it has not said what it needs.
    pub fn spare_memory_of(&self, gpu: &Gpu) -> u64 {
        if self.gpu_memory.0 == 0 { 0 } else { gpu.memory.0.saturating_sub(self.gpu_memory.0) >> 30 }
    }

    /// Groups the cards that one job can get together. The slowest card of a job sets the pace of all.
    pub fn kinds<'a>(&self, gpus: impl Iterator<Item = &'a Gpu>) -> Vec<Vec<&'a Gpu>> {
        let may_differ = self.gpu_model() == Some(ANY_MODEL) || is_injected(InjectedBug::AnyGpu);
        let mut kinds: BTreeMap<_, Vec<&Gpu>> = BTreeMap::new();
        for gpu in gpus.filter(|gpu| self.accepts(gpu)) {
            let model = (!may_differ).then(|| (&gpu.name, gpu.memory.0.div_ceil(1 << 30)));
            kinds.entry((gpu.vendor(), model)).or_default().push(gpu);
        }
        kinds.into_values().collect()
    }
}

impl Capacity {
    /// Replaces the facts about GPUs. Both lists have the address of a card first. A card of [`Self::gpus`] with a
    /// problem counts as busy.
    pub fn describe_gpus(&mut self, places: &[(String, GpuPlace)], problems: &[(String, String)]) {
        self.facts.retain(|key, _| !is_gpu_key(key));
        for (address, GpuPlace { number, path, links, is_exclusive }) in places {
            let mode = if *is_exclusive { " exclusive" } else { "" };
            self.facts.insert(format!("{PLACE}{address}"), format!("{number} {path} {}{mode}", links.join(",")));
        }
        self.facts.extend(problems.iter().map(|(address, text)| (format!("{PROBLEM}{address}"), text.clone())));
    }

    /// The number and the address of each card, also of those that are not offered.
    pub fn gpu_numbers(&self) -> impl Iterator<Item = (u32, &str)> {
        below(&self.facts, PLACE).filter_map(|(address, text)| Some((GpuPlace::read(text)?.number, address)))
    }

    /// The addresses of the drained cards.
    pub fn drained_gpus(&self) -> impl Iterator<Item = &str> {
        below(&self.labels, DRAINED).map(|(address, _)| address)
    }

    /// Whether the card is neither drained nor used by a program outside of the cluster.
    #[must_use]
    pub fn is_gpu_available(&self, gpu: &Gpu) -> bool {
        let mut held = below(&self.facts, PROBLEM).chain(below(&self.labels, DRAINED));
        held.all(|(address, _)| address != gpu.address())
    }

    /// Sentences that say which cards jobs do not get, and why.
    #[must_use]
    pub fn gpu_notes(&self) -> Vec<String> {
        let drained = self.drained_gpus().map(|address| {
            let number = self.gpu_numbers().find(|(_, known)| *known == address);
            format!("GPU {} is drained", number.map_or_else(|| address.to_owned(), |(number, _)| number.to_string()))
        });
        let exclusive = self.gpus.iter().map(|gpu| self.place(gpu)).filter(|place| place.is_exclusive);
        let exclusive =
            exclusive.map(|it| format!("GPU {} takes one job, because its compute mode is exclusive", it.number));
        below(&self.facts, PROBLEM).map(|(_, text)| text.to_owned()).chain(drained).chain(exclusive).collect()
    }

    /// The bytes of the machine's memory that a job asks for as memory of its cards.
    pub(crate) fn memory_of_gpus(&self, requirement: &Requirement) -> u64 {
        if requirement.gpus == 0 || !self.facts.contains_key(UNIFIED_MEMORY_FACT) {
            return 0;
        }
        requirement.gpu_share().unwrap_or(requirement.gpu_memory).0.saturating_mul(requirement.gpus.into())
    }

    fn place(&self, gpu: &Gpu) -> GpuPlace {
        self.facts.get(&format!("{PLACE}{}", gpu.address())).and_then(|text| GpuPlace::read(text)).unwrap_or_default()
    }

    fn is_gpu_free(&self, gpu: &Gpu, requirement: &Requirement, used: &Reservation) -> bool {
        used.leaves_room(gpu, requirement)
            && gpu.memory_free >= requirement.gpu_memory
            && self.is_gpu_available(gpu)
            && (used.promised(&gpu.uuid) == 0 || !self.place(gpu).is_exclusive)
    }

    fn free_kinds(&self, requirement: &Requirement, used: &Reservation) -> Vec<Vec<&Gpu>> {
        requirement.kinds(self.gpus.iter().filter(|gpu| self.is_gpu_free(gpu, requirement, used)))
    }

    pub fn lacks_gpu(&self, requirement: &Requirement, used: &Reservation) -> Option<UnmetRequirement> {
        if requirement.gpus == 0 {
            return None;
        }
        // Most nodes have GPUs of one kind, which need no grouping.
        let is_alike = |a: &Gpu, b: &Gpu| a.memory == b.memory && a.name == b.name && a.driver == b.driver;
        let has_one_kind = self.gpus.windows(2).all(|pair| is_alike(&pair[0], &pair[1]));
        let most = |counts: &dyn Fn(&Gpu) -> bool| {
            let gpus = self.gpus.iter().filter(|gpu| counts(gpu));
            let most = match has_one_kind {
                true => gpus.filter(|gpu| requirement.accepts(gpu)).count(),
                false => requirement.kinds(gpus).iter().map(Vec::len).max().unwrap_or(0),
            };
            u32::try_from(most).unwrap_or(0)
        };
        let total = most(&|_| true);
        if total < requirement.gpus {
            return Some(UnmetRequirement::Gpu { total });
        }
        let free = most(&|gpu| self.is_gpu_free(gpu, requirement, used));
        (free < requirement.gpus).then_some(UnmetRequirement::GpuBusy { free })
    }

    /// The cards for a job: for a share the fullest, then the fastest, then the closest to each other, then those with
    /// the least memory in use. Empty if too few are free.
    pub fn best_gpus(&self, requirement: &Requirement, used: &Reservation) -> Vec<&Gpu> {
        let count = requirement.gpus as usize;
        if count == 0 {
            return Vec::new();
        }
        let rank = |gpu: &Gpu| {
            (gpu.is_instance(), requirement.spare_memory_of(gpu), gpu.memory.0.saturating_sub(gpu.memory_free.0) >> 30)
        };
        let promised = |gpu: &Gpu| used.promised(&gpu.uuid);
        let ranking = GpuRanking::among(self.gpus.iter().filter(|_| requirement.gpus > 0));
        let mut choices = Vec::new();
        for kind in self.free_kinds(requirement, used).into_iter().filter(|kind| kind.len() >= count) {
            let placed: Vec<_> = kind.into_iter().map(|gpu| (gpu, self.place(gpu), ranking.speed(gpu))).collect();
            for (first, at, _) in &placed {
                let others = placed.iter().filter(|(gpu, ..)| gpu.uuid != first.uuid);
                let mut others: Vec<_> = others.map(|(gpu, place, it)| (at.closeness(gpu, place), *it, *gpu)).collect();
                others
                    .sort_by_key(|&(close, speed, gpu)| (Reverse((promised(gpu), speed, close)), rank(gpu), &gpu.pci));
                others.truncate(count - 1);
                let farthest = others.iter().map(|(close, ..)| *close).min();
                let gpus: Vec<&Gpu> = [*first].into_iter().chain(others.into_iter().map(|(.., gpu)| gpu)).collect();
                let speed = ranking.speed_of_all(&gpus);
                let worst = gpus.iter().map(|gpu| rank(gpu)).max();
                let shared: u64 = gpus.iter().map(|gpu| promised(gpu)).sum();
                choices.push(((Reverse((shared, speed, farthest)), worst, &first.pci), gpus));
            }
        }
        choices.into_iter().min_by_key(|(score, _)| *score).map(|(_, gpus)| gpus).unwrap_or_default()
    }
}

/// Label of nodes whose engine can give GPUs to containers.
pub const GPUS_LABEL: &str = "container-gpus";

#[cfg(test)]
mod tests;
