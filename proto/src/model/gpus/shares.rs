//! Several jobs on one card. Each is promised a number of bytes, and the promises never exceed the card.
//!
//! The layout of [`Reservation`] is fixed, so a share is an entry of its GPUs with more words than the id of the card.

use std::collections::BTreeSet;

use crate::injected_bug::{InjectedBug, is_injected};
use crate::model::capacity::{Capacity, Gpu, Requirement, Reservation};
use crate::model::size::ByteSize;

/// Labels of a job: the bytes that it gets of each card, and what that counts in thousandths of a card.
const SHARE_LABEL: &str = "fnode.gpu/share";
pub const FRACTION_LABEL: &str = "fnode.gpu/fraction";

/// What a driver may use beside the memory of processes.
const DRIVER_BYTES: u64 = 256 << 20;

/// The part of a card that one attempt has.
#[derive(Clone, Copy, Debug)]
struct GpuShare {
    /// Distinguishes the shares of a card.
    number: u64,
    bytes: u64,
    /// What the driver and other programs used before the card got its first share.
    outside: u64,
}

/// The id of the card in an entry of [`Reservation::gpus`].
#[must_use]
pub fn card_of(entry: &str) -> &str {
    entry.split_once(' ').map_or(entry, |(card, _)| card)
}

impl Requirement {
    /// The memory that the job gets of each card. `None`: it gets whole cards.
    #[must_use]
    pub fn gpu_share(&self) -> Option<ByteSize> {
        self.labels.get(SHARE_LABEL)?.parse().ok().map(ByteSize)
    }

    /// Must follow [`Self::choose_gpus`], which removes the share.
    pub fn share_gpus(&mut self, share: Option<ByteSize>) {
        self.labels.retain(|key, _| key != SHARE_LABEL && key != FRACTION_LABEL);
        self.labels.extend(share.map(|share| (SHARE_LABEL.to_owned(), share.0.to_string())));
    }

    /// Its GPUs in thousandths, as quotas and the fair share count them.
    #[must_use]
    pub fn gpu_milli(&self) -> u64 {
        let fraction = || self.labels.get(FRACTION_LABEL).and_then(|text| text.parse::<u64>().ok());
        if self.gpus == 0 { 0 } else { u64::from(self.gpus) * fraction().unwrap_or(1_000).clamp(1, 1_000) }
    }
}

impl Reservation {
    /// The ids of the cards, whole or shared.
    #[must_use]
    pub fn cards(&self) -> BTreeSet<String> {
        self.gpus.iter().map(|entry| card_of(entry).to_owned()).collect()
    }

    /// The bytes of the card `id` that are promised to jobs with a share.
    #[must_use]
    pub fn promised(&self, id: &str) -> u64 {
        self.shares_of(id).fold(0, |sum, share| sum.saturating_add(share.bytes))
    }

    /// Whether more of the card `id` is in use than its shares allow, and the processes of jobs, which hold `known`
    /// bytes, do not explain that.
    #[must_use]
    pub fn has_unexplained_use(&self, id: &str, used: u64, known: u64) -> bool {
        let before = self.shares_of(id).map(|share| share.outside).max();
        before.is_some_and(|before| {
            used.saturating_sub(before).saturating_sub(DRIVER_BYTES) > self.promised(id).max(known)
        })
    }

    fn shares_of<'a>(&'a self, id: &'a str) -> impl Iterator<Item = GpuShare> + 'a {
        self.gpus.iter().filter(|entry| entry.len() > id.len()).filter_map(move |entry| {
            let mut words = entry.strip_prefix(id)?.strip_prefix(' ')?.split(' ').map(|word| word.parse::<u64>().ok());
            Some(GpuShare { number: words.next()??, bytes: words.next()??, outside: words.next()?? })
        })
    }

    fn outside(&self, gpu: &Gpu) -> u64 {
        let known = self.shares_of(&gpu.uuid).map(|share| share.outside).max();
        known.unwrap_or(gpu.memory.0.saturating_sub(gpu.memory_free.0))
    }

    /// Whether the reservations leave enough of `gpu` for a job.
    pub fn leaves_room(&self, gpu: &Gpu, requirement: &Requirement) -> bool {
        if self.gpus.contains(&gpu.uuid) {
            return false;
        }
        let promised = self.promised(&gpu.uuid);
        let has_room = |share: ByteSize| {
            let taken = promised.saturating_add(self.outside(gpu)).saturating_add(share.0);
            share <= gpu.memory_free && (taken <= gpu.memory.0 || is_injected(InjectedBug::OverpromiseGpu))
        };
        requirement.gpu_share().map_or(promised == 0, has_room)
    }

    /// The entry with which a further job gets `gpu`.
    pub fn entry_for(&self, gpu: &Gpu, requirement: &Requirement) -> String {
        let Some(share) = requirement.gpu_share() else { return gpu.uuid.clone() };
        let number = (0..).find(|&number| self.shares_of(&gpu.uuid).all(|share| share.number != number)).unwrap_or(0);
        format!("{} {number} {} {}", gpu.uuid, share.0, self.outside(gpu))
    }
}

impl Capacity {
    /// Predicts the free memory of the cards when the attempt with this reservation has ended.
    pub fn free_gpu_memory(&mut self, ended: &Reservation) {
        for gpu in &mut self.gpus {
            let freed = if ended.gpus.contains(&gpu.uuid) { gpu.memory.0 } else { ended.promised(&gpu.uuid) };
            gpu.memory_free = gpu.memory.min(ByteSize(gpu.memory_free.0.saturating_add(freed)));
        }
    }

    /// Whether a job would share a card that has a share already. Then more cards stay whole.
    pub fn fills_shared_gpu(&self, requirement: &Requirement, used: &Reservation) -> bool {
        requirement.gpu_share().is_some()
            && self.best_gpus(requirement, used).iter().any(|gpu| used.promised(&gpu.uuid) > 0)
    }
}
