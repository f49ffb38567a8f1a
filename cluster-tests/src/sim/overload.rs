//! Hosts whose processors, disks or links are saturated. Everything is late, but nothing is lost. So no job may run
//! twice (`once`), and no node may be taken for dead (I20).

use rand::RngExt as _;
use rules::effects::core_io::Input;

use super::invariants::Violation;
use super::plan::Plan;
use super::world::{SimEvent, World};

/// Until when the parts of a host stand still, in microseconds.
#[derive(Debug, Default)]
pub(crate) struct Saturation {
    pub(crate) disk_until_us: u64,
    pub(crate) link_until_us: u64,
    /// The inputs that wait while the daemon gets no processor.
    pub(crate) inputs: Option<Vec<Input>>,
    /// Whether messages and ticks are dropped meanwhile.
    pub(crate) loses_messages: bool,
}

impl Plan {
    /// The plan of `seed` with overload in place of its faults.
    #[must_use]
    pub fn overload(seed: u64) -> Self {
        let plan = Self::of(seed).without_faults();
        Self {
            overload: true,
            hosts: plan.hosts.max(2),
            late: None,
            quiet_us: 4_000_000,
            phase_one_us: 30_000_000,
            ..plan
        }
    }
}

impl World {
    pub(crate) fn saturate_any(&mut self) {
        let host = self.rng.random_range(0..self.hosts.len());
        let most_us = if self.rng.random_bool(0.7) { 4_000_000 } else { 25_000_000 };
        let until_us = self.now_us + self.rng.random_range(500_000..most_us);
        let saturation = &mut self.hosts[host].saturation;
        match self.rng.random_range(0..3) {
            0 => saturation.disk_until_us = until_us,
            1 => saturation.link_until_us = until_us,
            _ => {
                saturation.inputs.get_or_insert_default();
                self.schedule(until_us, SimEvent::CatchUp { host });
            }
        }
    }

    pub(crate) fn catch_up(&mut self, host: usize) -> Result<(), Violation> {
        self.hosts[host].saturation.inputs.take().into_iter().flatten().try_for_each(|input| self.step(host, input))
    }
}
