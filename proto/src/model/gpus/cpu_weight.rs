//! The share of the CPU time that a job gets while the CPUs of its node are busy. The node gives it to its runner.

use crate::model::capacity::{Capacity, Reservation};

impl Capacity {
    /// In thousandths of a CPU: the reserved CPUs, or the same part of all CPUs as the job has of all GPUs if that is
    /// more. Otherwise an array of CPU jobs would starve the data loaders of a training.
    #[must_use]
    pub fn cpu_weight(&self, reserved: &Reservation) -> u32 {
        let of_one_gpu = u64::from(self.cpu_milli) / (self.gpus.len() as u64).max(1);
        let cards = reserved.cards();
        let own = self.gpus.iter().filter(|gpu| cards.contains(&gpu.uuid));
        let parts = own.map(|gpu| match reserved.promised(&gpu.uuid) {
            0 => of_one_gpu,
            bytes => of_one_gpu.saturating_mul(bytes) / gpu.memory.0.max(bytes),
        });
        reserved.cpu_milli.max(u32::try_from(parts.sum::<u64>()).unwrap_or(u32::MAX))
    }
}

#[cfg(test)]
mod tests {
    use crate::model::capacity::{Capacity, Gpu, Requirement, Reservation};
    use crate::model::size::ByteSize;

    #[test]
    fn the_weight_follows_the_gpus_and_is_never_below_the_reserved_cpus() {
        let memory = ByteSize(80 << 30);
        let gpu = |number: u32| Gpu { uuid: number.to_string(), memory, memory_free: memory, ..Gpu::default() };
        let gpus = (0..4).map(gpu).collect();
        let node = Capacity { cpu_milli: 64_000, gpus, ..Capacity::default() };
        let weight = |cpu_milli, gpus, share| {
            let mut requirement = Requirement { cpu_milli, gpus, ..Requirement::default() };
            requirement.share_gpus(share);
            node.cpu_weight(&node.reserve(&requirement, &Reservation::default()).expect("fits"))
        };
        assert_eq!([0, 1, 2].map(|gpus| weight(1_000, gpus, None)), [1_000, 16_000, 32_000]);
        assert_eq!(weight(40_000, 1, None), 40_000);
        assert_eq!(weight(1_000, 1, Some(ByteSize(20 << 30))), 4_000);
    }
}
