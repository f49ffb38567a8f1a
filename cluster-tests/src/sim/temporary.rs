//! Clusters with temporary hosts. At any moment, one of them leaves in order, or all of them are wiped at once.

use proto::cluster::temporary_message::Files;
use proto::history::entry::FIRST_INCARNATION;
use proto::model::job::BundleRef;
use proto::{AttemptId, ContentId, GroupSpec, NodeId};
use rand::RngExt as _;
use rand::seq::IndexedRandom as _;
use rules::effects::core_io::Input;
use rules::temporary::{Departure, TemporaryInput};

use super::faults::Fault;
use super::host::Host;
use super::invariants::Violation;
use super::plan::Plan;
use super::world::{SimEvent, World};

impl Plan {
    /// The plan of `seed` with one to three permanent hosts, which keep their disks, and some temporary ones.
    #[must_use]
    pub fn temporary(seed: u64) -> Self {
        let (plan, permanent) = (Self::of(seed), 1 + usize::try_from(seed % 3).expect("below 3"));
        Self {
            permanent: Some(permanent),
            hosts: plan.hosts.clamp(permanent + 2, 8),
            late: plan.late.filter(|&(host, _)| host < 8),
            slow_disk: plan.slow_disk.filter(|&host| host < 8),
            calm: false,
            disk_loss: false,
            gone: false,
            host_loss_us: None,
            only_host_losses: false,
            ..plan
        }
    }
}

impl Host {
    pub(crate) fn with_kind(mut self, index: usize, plan: &Plan) -> Self {
        let Some(permanent) = plan.permanent else { return self };
        if index >= permanent {
            self.capacity.make_temporary(None, None);
            self.disk.incarnation = FIRST_INCARNATION;
        }
        self
    }
}

impl World {
    pub(crate) fn plan_departures(&mut self) {
        for fault in [Fault::TemporaryLeaves, Fault::TemporaryLeaves, Fault::TemporariesVanish] {
            let at = self.rng.random_range(self.plan.phase_one_us / 4..self.plan.phase_one_us);
            self.schedule(at, SimEvent::Fault(fault));
        }
    }

    pub(crate) fn maybe_allow_outside(&mut self, spec: &mut GroupSpec) {
        if self.plan.permanent.is_some() && self.rng.random_bool(0.8) {
            spec.requirement.allow_outside(None);
        }
    }

    /// Only jobs on temporary hosts have outputs, because only there does their end wait for them.
    pub(crate) fn outputs_of(&mut self, host: usize, attempt: AttemptId) -> Option<BundleRef> {
        let manifest =
            self.hosts[host].capacity.is_temporary().then(|| ContentId::of(attempt.file_name().as_bytes()))?;
        self.hosts[host].disk.bundles.insert(manifest);
        Some(BundleRef { manifest, total_bytes: 1 << 20, files: 1 })
    }

    fn temporaries(&self) -> Vec<usize> {
        (0..self.hosts.len()).filter(|&at| self.hosts[at].capacity.is_temporary() && !self.hosts[at].gone).collect()
    }

    pub(crate) fn any_temporary_leaves(&mut self) -> Result<(), Violation> {
        let Some(&host) = self.temporaries().choose(&mut self.rng) else { return Ok(()) };
        self.step(host, Input::Temporary(TemporaryInput::Leave(Departure::Requested, None)))
    }

    pub(crate) fn wipe_temporaries(&mut self) -> Result<(), Violation> {
        self.temporaries().into_iter().try_for_each(|host| self.wipe(host))
    }

    pub(crate) fn on_exit(&mut self, host: usize, has_handed_over: bool) {
        self.coverage.count(if has_handed_over { "temporary host handed over" } else { "temporary host gave up" });
        self.after(0, SimEvent::Fault(Fault::Wipe { host }));
    }

    pub(crate) fn wipe(&mut self, host: usize) -> Result<(), Violation> {
        self.coverage.count("temporary host wiped");
        self.crash(host, true)?;
        self.hosts[host].gone = true;
        self.forget_disk(host);
        Ok(())
    }

    pub(crate) fn take(&mut self, host: usize, from: NodeId, files: Files) {
        let (life, length_us) = (self.hosts[host].life, self.rng.random_range(1_000..500_000));
        self.after(length_us, SimEvent::Taken { host, life, from, files });
    }

    pub(crate) fn on_taken(&mut self, host: usize, life: u64, from: NodeId, files: Files) -> Result<(), Violation> {
        if self.hosts[host].life != life || self.hosts[host].daemon.is_none() {
            return Ok(());
        }
        let providers = [self.index[&from]];
        let complete = files.bundles.iter().all(|bundle| self.get_bundle(host, bundle.manifest, &providers).is_ok());
        self.coverage.count(if complete { "files handed over" } else { "files that could not be handed over" });
        self.step(host, Input::Temporary(TemporaryInput::Taken { from, files, complete }))
    }
}
