//! Clusters in which hosts begin with the release before this one, and are upgraded while jobs run. That release is the
//! current core without a protocol number.

use proto::model::protocol::{self, PROTOCOL};
use rand::RngExt as _;

use super::faults::Fault;
use super::host::Host;
use super::invariants::Violation;
use super::plan::Plan;
use super::world::{SimEvent, World};

impl Plan {
    /// The plan of `seed` with sweeps, and with hosts of two releases.
    #[must_use]
    pub fn upgrades(seed: u64) -> Self {
        Self { upgrades: true, calm: false, ..Self::sweeps(seed) }
    }
}

impl Host {
    pub(crate) fn with_release(mut self, index: usize, plan: &Plan) -> Self {
        let is_behind = plan.upgrades && index % 3 == 1 && index < plan.hosts;
        if !is_behind {
            self.install_current_release();
        }
        self
    }

    fn install_current_release(&mut self) {
        self.capacity.labels.insert(protocol::label(PROTOCOL), String::new());
    }
}

impl World {
    pub(crate) fn plan_upgrades(&mut self) {
        for host in (0..self.hosts.len()).filter(|host| host % 3 != 0) {
            let at = self.rng.random_range(self.plan.phase_one_us / 2..self.plan.phase_one_us);
            self.schedule(at, SimEvent::Fault(Fault::Upgrade { host }));
        }
    }

    pub(crate) fn upgrade(&mut self, host: usize) -> Result<(), Violation> {
        self.coverage.count("host upgraded");
        if self.hosts[host].daemon.is_some() {
            self.kill(host, false)?;
        }
        self.hosts[host].install_current_release();
        Ok(())
    }
}
