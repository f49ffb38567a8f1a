//! The faults of the simulation, when they occur, and how they end.

use std::collections::BTreeSet;

use proto::cluster::message::Accepting;
use proto::history::event::Event;
use rand::RngExt as _;
use rand::seq::IndexedRandom as _;
use rules::effects::core_io::Input;

use super::disk::Disk;
use super::host::Host;
use super::invariants::Violation;
use super::plan::CRASH_LOOP_DEATHS;
use super::runner::Runner;
use super::world::{SimEvent, World};

/// A fault, or its end.
#[derive(Clone, Debug)]
pub(crate) enum Fault {
    DaemonStarts {
        host: usize,
    },
    DaemonDies,
    HostDies,
    HostReturns {
        host: usize,
    },
    StreamBreaks,
    Partition,
    Heal,
    Forgery,
    Saturation,
    OwnerActs,
    OwnersResume,
    RemoveGone {
        host: usize,
    },
    HostLost,
    DiskFills,
    DiskHangs,
    StandsStill {
        host: usize,
    },
    DiskAnswers {
        host: usize,
    },
    DiskHasRoom {
        host: usize,
    },
    HoldersGoAway {
        hosts: Vec<usize>,
    },
    DaemonDiesInLoop {
        host: usize,
        deaths_left: u32,
    },
    AnyClockJumps,
    ClockJumps {
        host: usize,
        by_ms: i64,
    },
    Upgrade {
        host: usize,
    },
    /// A temporary host is told to leave.
    TemporaryLeaves,
    /// All temporary hosts disappear with their disks.
    TemporariesVanish,
    /// A temporary host that has left disappears.
    Wipe {
        host: usize,
    },
}

impl World {
    pub(crate) fn plan_faults(&mut self) {
        for (mean_us, fault) in [
            (self.plan.break_us, Fault::StreamBreaks),
            (self.plan.partition_us, Fault::Partition),
            (self.plan.daemon_crash_us, Fault::DaemonDies),
            (self.plan.host_crash_us, Fault::HostDies),
            (self.plan.forge.then_some(3_000_000), Fault::Forgery),
            (self.plan.overload.then_some(1_000_000), Fault::Saturation),
            (self.plan.owners.then_some(4_000_000), Fault::OwnerActs),
            (self.plan.host_loss_us, Fault::HostLost),
            (self.plan.full_disk_us, Fault::DiskFills),
            (self.plan.clock_jump_us, Fault::AnyClockJumps),
        ] {
            let Some(mean_us) = mean_us else { continue };
            let mut at = self.plan.quiet_us;
            loop {
                at += self.rng.random_range(mean_us / 4..mean_us * 7 / 4);
                if at >= self.plan.phase_one_us {
                    break;
                }
                self.schedule(at, SimEvent::Fault(fault.clone()));
            }
        }
        if self.plan.disk_loss || self.plan.gone {
            let at = self.rng.random_range(self.plan.phase_one_us / 4..self.plan.phase_one_us);
            self.schedule(at, SimEvent::Fault(Fault::HostDies));
        }
        if self.plan.hanging_disk {
            let at = self.rng.random_range(4_000_000..9_000_000);
            self.schedule(at, SimEvent::Fault(Fault::DiskHangs));
        }
        if self.plan.upgrades {
            self.plan_upgrades();
        }
        if self.plan.permanent.is_some() {
            self.plan_departures();
        }
        if self.plan.crash_loop {
            let host = self.rng.random_range(0..self.hosts.len());
            let at = self.rng.random_range(0..self.plan.phase_one_us / 2);
            let first = Fault::DaemonDiesInLoop { host, deaths_left: CRASH_LOOP_DEATHS };
            self.schedule(at, SimEvent::Fault(first));
        }
    }

    pub(crate) fn on_fault(&mut self, fault: Fault) -> Result<(), Violation> {
        self.last_fault_us = self.now_us;
        match fault {
            Fault::DaemonStarts { host } => return self.start_daemon(host),
            Fault::HostReturns { host } => {
                self.hosts[host].powered = true;
                return self.start_daemon(host);
            }
            Fault::Upgrade { host } => return self.upgrade(host),
            Fault::TemporaryLeaves => return self.any_temporary_leaves(),
            Fault::TemporariesVanish => return self.wipe_temporaries(),
            Fault::Wipe { host } => return self.wipe(host),
            Fault::OwnersResume => return self.resume_all_nodes(),
            Fault::DiskHasRoom { host } => return self.set_disk_full(host, false),
            Fault::DiskHangs => self.hang_any_disk(),
            Fault::StandsStill { host } => self.stand_still(host),
            Fault::DiskAnswers { host } => return self.end_standstill(host),
            Fault::ClockJumps { host, by_ms } => self.jump_clock(host, by_ms),
            Fault::RemoveGone { host } if self.is_majority_missing() => return self.remove_gone(host),
            // Faults that were planned for phase one but are late are skipped.
            _ if self.faults_over => {}
            Fault::DaemonDies => return self.kill_any(false),
            Fault::HostDies => return self.kill_any(true),
            Fault::StreamBreaks => self.break_any_stream(),
            Fault::Partition => self.partition(),
            Fault::Heal => self.heal(),
            Fault::Forgery => self.forge(),
            Fault::Saturation => self.saturate_any(),
            Fault::OwnerActs => return self.owner_acts(),
            Fault::RemoveGone { host } => return self.remove_gone(host),
            Fault::HostLost => return self.lose_any_host(),
            Fault::DiskFills => return self.fill_any_disk(),
            Fault::HoldersGoAway { hosts } => return self.holders_go_away(hosts),
            Fault::DaemonDiesInLoop { host, deaths_left } => return self.die_in_a_loop(host, deaths_left),
            Fault::AnyClockJumps => return self.any_clock_jumps(),
        }
        Ok(())
    }

    pub(crate) fn start_daemon(&mut self, host: usize) -> Result<(), Violation> {
        let machine = &mut self.hosts[host];
        if machine.daemon.is_some() || !machine.powered || machine.gone {
            return Ok(());
        }
        machine.start(self.now_us, &mut self.rng);
        if let Some(daemon) = machine.daemon.as_mut().filter(|_| self.plan.week) {
            daemon.core.shorten_waits(super::week::SPEED);
        }
        let life = machine.life;
        self.trace(|| format!("{host}: daemon starts"));
        self.on_members_changed(host);
        if !self.hosts[host].disk.used_bundles.is_empty() {
            self.report_bundles(host);
        }
        let adopt_us = if self.rng.random_range(0..6) == 0 && !self.plan.week { 3_000_000 } else { 60_000 };
        let adopt_us = self.rng.random_range(500..adopt_us);
        self.after(adopt_us, SimEvent::Adopt { host, life });
        for peer in (0..self.hosts.len()).filter(|&peer| peer != host) {
            let after = self.rng.random_range(100..80_000);
            self.after(after, SimEvent::Dial { one: host, other: peer });
        }
        self.step(host, Input::Tick)
    }

    fn kill_any(&mut self, whole_host: bool) -> Result<(), Violation> {
        let up: Vec<usize> = (0..self.hosts.len()).filter(|&host| self.hosts[host].daemon.is_some()).collect();
        match up.choose(&mut self.rng) {
            Some(&host) => self.kill(host, whole_host),
            None => Ok(()),
        }
    }

    /// Kills a daemon or a whole host. It returns after a while.
    pub(crate) fn kill(&mut self, host: usize, whole_host: bool) -> Result<(), Violation> {
        self.crash(host, whole_host)?;
        let away_us = match self.rng.random_range(0..4) {
            0 => self.rng.random_range(10_000..300_000),
            1..3 => self.rng.random_range(300_000..5_000_000),
            _ => self.rng.random_range(5_000_000..45_000_000),
        };
        let back = if whole_host { Fault::HostReturns { host } } else { Fault::DaemonStarts { host } };
        self.after(away_us, SimEvent::Fault(back));
        Ok(())
    }

    /// Kills a daemon or a whole host.
    pub(crate) fn crash(&mut self, host: usize, whole_host: bool) -> Result<(), Violation> {
        self.last_fault_us = self.now_us;
        self.trace(|| format!("{host}: {} dies", if whole_host { "host" } else { "daemon" }));
        self.coverage.count(if whole_host { "host crash" } else { "daemon crash" });
        let pending = self.hosts[host].disk.pending_entries();
        let survive = if self.hosts[host].disk_full { 0 } else { self.rng.random_range(0..=pending) };
        let (kept, torn) = self.hosts[host].disk.crash(survive);
        self.hosts[host].daemon = None;
        if torn {
            self.coverage.count("batch torn by a crash");
        }
        self.on_durable(host, &kept)?;
        if whole_host {
            self.hosts[host].powered = false;
            self.checks.outcome.on_host_died(host, &self.hosts[host].runner);
            self.hosts[host].runner = Runner::default();
            self.maybe_lose_disk(host);
        } else {
            self.hosts[host].runner.forget_preparing();
        }
        for peer in (0..self.hosts.len()).filter(|&peer| peer != host) {
            // The kernel of a dead daemon closes its connections immediately. A dead host does not.
            let notice_us = if whole_host { self.rng.random_range(1_000_000..12_000_000) } else { 2_000 };
            self.cut(host, peer, notice_us);
        }
        self.checks.accepted.check(&self.hosts)
    }

    fn maybe_lose_disk(&mut self, host: usize) {
        let others: Vec<&Host> =
            self.hosts.iter().enumerate().filter(|(at, _)| *at != host).map(|(_, host)| host).collect();
        if self.plan.gone && !self.hosts.iter().any(|host| host.gone) {
            self.lose_permanently(host);
        } else if self.plan.disk_loss && others.iter().all(|other| !other.lost_disk) && !self.hosts[host].lost_disk {
            self.trace(|| format!("{host}: its disk is lost"));
            self.coverage.count("disk lost");
            self.forget_disk(host);
        }
    }

    /// Removes a host permanently. Its owner removes it from the cluster later.
    pub(crate) fn lose_permanently(&mut self, host: usize) {
        self.trace(|| format!("{host}: is gone for good"));
        self.coverage.count("host gone for good");
        self.hosts[host].gone = true;
        self.forget_disk(host);
        let after = self.rng.random_range(1_000_000..10_000_000);
        self.after(after, SimEvent::Fault(Fault::RemoveGone { host }));
    }

    pub(crate) fn forget_disk(&mut self, host: usize) {
        self.hosts[host].lost_disk = true;
        self.hosts[host].disk = Disk::new(!self.plan.churn);
        self.checks.accepted.on_disk_lost(host);
    }

    fn is_majority_missing(&self) -> bool {
        self.hosts.iter().flat_map(|host| &host.daemon).any(|daemon| daemon.core.view().side().lacks_majority)
    }

    fn remove_gone(&mut self, gone: usize) -> Result<(), Violation> {
        let node = self.hosts[gone].id;
        let up = (0..self.hosts.len()).find(|&host| self.hosts[host].daemon.is_some());
        let Some(host) = up else { return Ok(()) };
        self.coverage.count("member removed");
        let request = self.next_request();
        self.step(host, Input::Write { request, event: Event::MemberRemoved { node } })
    }

    fn break_any_stream(&mut self) {
        let (one, other) = (self.rng.random_range(0..self.hosts.len()), self.rng.random_range(0..self.hosts.len()));
        if one != other {
            self.coverage.count("stream broken");
            let notice_us = self.rng.random_range(10..500_000);
            self.cut(one, other, notice_us);
        }
    }

    fn partition(&mut self) {
        self.coverage.count("partition");
        let apart: BTreeSet<usize> = (0..self.hosts.len()).filter(|_| self.rng.random_bool(0.4)).collect();
        self.trace(|| format!("partition: {apart:?} from the rest"));
        self.network.apart = apart;
        for one in 0..self.hosts.len() {
            for other in one + 1..self.hosts.len() {
                if self.network.is_apart(one, other) {
                    let notice_us = self.rng.random_range(500_000..10_000_000);
                    self.cut(one, other, notice_us);
                }
            }
        }
        let length_us = self.rng.random_range(500_000..20_000_000);
        self.after(length_us, SimEvent::Fault(Fault::Heal));
    }

    fn heal(&mut self) {
        self.trace(|| "the partition heals".to_owned());
        self.network.apart.clear();
    }

    pub(crate) fn cut(&mut self, one: usize, other: usize, notice_us: u64) {
        let Some(epoch) = self.network.cut(one, other) else { return };
        for (host, peer) in [(one, other), (other, one)] {
            let after = self.rng.random_range(notice_us / 2..=notice_us);
            self.after(after, SimEvent::Notice { host, peer, epoch });
        }
    }

    /// One side notices that its stream is broken, and dials again.
    pub(crate) fn on_notice(&mut self, host: usize, peer: usize, epoch: u64) -> Result<(), Violation> {
        if self.network.epoch(host, peer) != epoch || self.network.is_open(host, peer) {
            return Ok(());
        }
        let after = self.rng.random_range(1_000..300_000);
        self.after(after, SimEvent::Dial { one: host, other: peer });
        let peer = self.hosts[peer].id;
        self.step(host, Input::Disconnected(peer))
    }

    pub(crate) fn on_dial(&mut self, one: usize, other: usize) -> Result<(), Violation> {
        if self.network.is_open(one, other) || self.hosts[one].daemon.is_none() || self.hosts[other].gone {
            return Ok(());
        }
        let again_us = self.rng.random_range(200_000..1_200_000);
        if self.network.is_apart(one, other) || !self.hosts[other].powered {
            self.after(again_us, SimEvent::Dial { one, other });
            return Ok(());
        }
        if self.hosts[other].daemon.is_none() {
            self.coverage.count("refused connection");
            self.after(again_us, SimEvent::Dial { one, other });
            let refused = self.hosts[other].id;
            return self.step(one, Input::Refused(refused));
        }
        self.network.open(one, other);
        let ids = (self.hosts[one].id, self.hosts[other].id);
        self.step(one, Input::Connected(ids.1))?;
        self.step(other, Input::Connected(ids.0))
    }

    fn owner_acts(&mut self) -> Result<(), Violation> {
        let host = self.rng.random_range(0..self.hosts.len());
        let accepting = *[Accepting::Yes, Accepting::Paused].choose(&mut self.rng).expect("not empty");
        if self.rng.random_bool(0.5) {
            return self.step(host, Input::Accepting(accepting));
        }
        let node = self.hosts[self.rng.random_range(0..self.hosts.len())].id;
        let request = self.next_request();
        let drained = accepting == Accepting::Paused;
        self.step(host, Input::Write { request, event: Event::MemberDrained { node, drained } })
    }

    /// Ends all faults. Everything that can return does so.
    pub(crate) fn end_faults(&mut self) {
        self.last_fault_us = self.now_us;
        self.heal();
        for host in 0..self.hosts.len() {
            let machine = &self.hosts[host];
            if machine.gone {
                // Nodes without a majority wait for the removal. All others must recover without it.
                if self.plan.permanent.is_none_or(|permanent| host < permanent) {
                    self.after(30_000_000, SimEvent::Fault(Fault::RemoveGone { host }));
                }
                continue;
            }
            if machine.disk_full {
                self.after(0, SimEvent::Fault(Fault::DiskHasRoom { host }));
            }
            let machine = &self.hosts[host];
            if machine.daemon.is_none() {
                let after = self.rng.random_range(1_000..500_000);
                self.after(after, SimEvent::Fault(Fault::HostReturns { host }));
            } else {
                let life = machine.life;
                let input = Box::new(Input::Accepting(Accepting::Yes));
                self.after(0, SimEvent::Feed { host, life, input });
            }
        }
        if self.plan.owners {
            self.after(2_000_000, SimEvent::Fault(Fault::OwnersResume));
        }
    }

    /// Makes all nodes accept jobs again.
    fn resume_all_nodes(&mut self) -> Result<(), Violation> {
        let Some(host) = (0..self.hosts.len()).find(|&host| self.hosts[host].daemon.is_some()) else { return Ok(()) };
        for node in self.hosts.iter().map(|host| host.id).collect::<Vec<_>>() {
            let request = self.next_request();
            self.step(host, Input::Write { request, event: Event::MemberDrained { node, drained: false } })?;
        }
        Ok(())
    }
}
