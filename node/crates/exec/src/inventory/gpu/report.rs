//! One reading of the GPUs, and what follows from it: the capacity of the node, and the variables of a job.

use std::collections::{BTreeMap, BTreeSet};

use proto::Capacity;
use proto::model::gpus::{GpuPlace, GpuVendor, UNIFIED_MEMORY_FACT};

use super::FoundGpu;
use super::survey::DISAPPEARED;

/// The result of a survey.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GpuReport {
    /// All cards. The index of each is its number.
    pub(super) gpus: Vec<FoundGpu>,
    /// A problem that belongs to no single card.
    pub(super) note: Option<String>,
    /// Whether the drivers were not asked, because the node offers no GPUs.
    pub(super) is_off: bool,
    /// Whether a card uses the memory of the machine.
    pub(super) has_unified_memory: bool,
    /// Whether a card is new, so that a survey with a benchmark should follow.
    pub needs_benchmark: bool,
    pub devices: super::CardDevices,
}

impl FoundGpu {
    fn not_offered(&self) -> Option<&String> {
        self.fault.as_ref().or(self.withheld.as_ref())
    }

    fn title(&self, number: u32) -> String {
        format!("GPU {number} ({}, {})", self.gpu.name, self.gpu.address())
    }
}

impl GpuReport {
    /// Replaces the GPUs of `capacity`. What runs on the cards in `reserved` belongs to jobs.
    pub fn apply(&self, capacity: &mut Capacity, reserved: &BTreeSet<String>) {
        let mut problems = Vec::from_iter(self.note.clone().map(|note| ("all".to_owned(), note)));
        let mut places = Vec::new();
        for (number, found) in (0..).zip(&self.gpus) {
            let (address, title) = (found.gpu.address().to_owned(), found.title(number));
            if let Some(reason) = found.not_offered() {
                problems.push((address.clone(), format!("{title} is not offered: {reason}")));
            } else if found.is_in_use && !reserved.contains(&found.gpu.uuid) {
                problems.push((address.clone(), format!("{title} is used by a program outside of fnode")));
            }
            let (path, links) = (found.path.clone(), found.links.clone());
            places.push((address, GpuPlace { number, path, links, is_exclusive: found.is_exclusive }));
        }
        capacity.describe_gpus(&places, &problems);
        capacity.facts.extend(self.has_unified_memory.then(|| (UNIFIED_MEMORY_FACT.to_owned(), String::new())));
        let offered = self.gpus.iter().filter(|found| found.not_offered().is_none());
        capacity.gpus = offered.map(|found| found.gpu.clone()).collect();
    }

    /// The generations of the cards that work. A compiler also finds those that the owner keeps from jobs.
    pub fn generations(&self) -> impl Iterator<Item = String> {
        self.gpus.iter().filter(|found| found.fault.is_none()).map(|found| found.gpu.generation())
    }

    /// Lets further jobs start on the cards in `reserved`. What runs there belongs to jobs.
    pub fn excuse(&mut self, reserved: &BTreeSet<String>) {
        self.gpus.iter_mut().for_each(|found| found.is_in_use &= !reserved.contains(&found.gpu.uuid));
    }

    /// Which of the cards `ids` does not work, and why.
    #[must_use]
    pub fn fault(&self, ids: &BTreeSet<String>) -> Option<String> {
        ids.iter().filter(|_| !self.is_off).find_map(|id| {
            match (0..).zip(&self.gpus).find(|(_, found)| found.gpu.uuid == *id) {
                Some((number, found)) => Some(format!("{} has failed: {}", found.title(number), found.fault.as_ref()?)),
                None => Some(format!("GPU {id} has failed: {DISAPPEARED}")),
            }
        })
    }

    /// The variables with which programs see exactly the cards `ids`. These are listed in the order of `ids`. `None` if
    /// one of them is not offered, or is in use.
    #[must_use]
    pub fn variables(&self, ids: &BTreeSet<String>) -> Option<BTreeMap<String, String>> {
        let offered = || self.gpus.iter().filter(|found| found.not_offered().is_none());
        let own = ids.iter().map(|id| offered().find(|found| found.gpu.uuid == *id && !found.is_in_use));
        let own: Vec<&FoundGpu> = own.collect::<Option<_>>()?;
        let selectors = own.iter().map(|found| found.selector.as_str()).collect::<Vec<_>>().join(",");
        let from_zero = (0..own.len()).map(|index| index.to_string()).collect::<Vec<_>>().join(",");
        let has = |vendor| self.gpus.iter().any(|found| found.vendor == vendor);
        let mut variables = match own.first()?.vendor {
            GpuVendor::Nvidia => vec![("CUDA_VISIBLE_DEVICES", selectors.as_str())],
            // HIP counts the cards that ROCr has left. Many programs only read CUDA's variable, which HIP also accepts.
            GpuVendor::Amd => vec![
                ("ROCR_VISIBLE_DEVICES", selectors.as_str()),
                ("HIP_VISIBLE_DEVICES", &from_zero),
                ("CUDA_VISIBLE_DEVICES", if has(GpuVendor::Nvidia) { "" } else { &from_zero }),
            ],
            GpuVendor::Intel => {
                let order = [("ZE_ENABLE_PCI_ID_DEVICE_ORDER", "1"), ("ZE_FLAT_DEVICE_HIERARCHY", "COMPOSITE")];
                let mask = (!selectors.is_empty()).then_some(("ZE_AFFINITY_MASK", selectors.as_str()));
                order.into_iter().chain(mask).collect()
            }
        };
        if own[0].vendor == GpuVendor::Nvidia && offered().any(|found| found.vendor == GpuVendor::Amd) {
            variables.extend([("ROCR_VISIBLE_DEVICES", ""), ("HIP_VISIBLE_DEVICES", "")]);
        }
        Some(variables.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }
}
