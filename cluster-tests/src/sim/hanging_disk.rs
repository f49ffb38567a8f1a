//! A disk that ends no commit for a long time. Its daemon then stands still, as `daemon/src/actor/standstill.rs` makes it.
//! The others must give that node up meanwhile, so that they take its work over (I34). All other invariants hold too.

use rand::RngExt as _;
use rules::effects::core_io::Input;

use super::faults::Fault;
use super::invariants::Violation;
use super::plan::Plan;
use super::world::{SimEvent, World};

const STANDS_STILL_AFTER_US: u64 = 14_000_000;
const HANG_MIN_US: u64 = 90_000_000;
const HANG_MAX_US: u64 = 110_000_000;

impl Plan {
    /// The plan of `seed` with one hanging disk in place of its faults.
    #[must_use]
    pub fn hanging_disk(seed: u64) -> Self {
        let plan = Self::of(seed).without_faults();
        Self {
            hanging_disk: true,
            hosts: plan.hosts.max(3),
            late: None,
            phase_one_us: HANG_MAX_US + 10_000_000,
            ..plan
        }
    }
}

impl World {
    pub(crate) fn hang_any_disk(&mut self) {
        let (host, length_us) =
            (self.rng.random_range(0..self.hosts.len()), self.rng.random_range(HANG_MIN_US..HANG_MAX_US));
        self.trace(|| format!("{host}: its disk hangs"));
        self.hosts[host].saturation.disk_until_us = self.now_us + length_us;
        self.after(STANDS_STILL_AFTER_US, SimEvent::Fault(Fault::StandsStill { host }));
        self.after(length_us, SimEvent::Fault(Fault::DiskAnswers { host }));
    }

    pub(crate) fn stand_still(&mut self, host: usize) {
        let saturation = &mut self.hosts[host].saturation;
        (saturation.inputs, saturation.loses_messages) = (Some(vec![Input::Tick]), true);
    }

    pub(crate) fn end_standstill(&mut self, host: usize) -> Result<(), Violation> {
        let id = self.hosts[host].id;
        for (other, machine) in self.hosts.iter().enumerate().filter(|(other, _)| *other != host) {
            if machine.daemon.as_ref().is_some_and(|daemon| daemon.core.view().is_up(id)) {
                return Err(Violation::new("I34", format!("host {other} still counts on {host}, whose disk hangs")));
            }
        }
        self.hosts[host].saturation.loses_messages = false;
        self.catch_up(host)
    }
}
