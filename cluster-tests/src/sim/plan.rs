//! The settings of a run, which depend only on the seed: the size of the cluster, and its faults.

use std::ops::Range;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use rules::cluster::patience::OutageWaits;
use rules::spreading::snapshotting::SnapshotRules;

use super::large::Large;

/// The settings of one run. Times are in microseconds of simulated time, unless noted otherwise.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The seed, which determines everything else.
    pub seed: u64,
    /// Number of machines.
    pub hosts: usize,
    /// Whether there are no faults at all. Then no job may run twice.
    pub calm: bool,
    /// There are no submissions and no faults before this time.
    pub quiet_us: u64,
    /// Duration of phase one.
    pub phase_one_us: u64,
    /// Delay of a message.
    pub latency_us: Range<u64>,
    /// Number of messages out of 1,000 that are lost although their stream stays open.
    pub loss_permille: u32,
    /// Mean time between broken streams in the whole cluster. `None` if streams do not break.
    pub break_us: Option<u64>,
    /// Mean time between partitions.
    pub partition_us: Option<u64>,
    /// Mean time between crashes of a daemon whose host keeps running.
    pub daemon_crash_us: Option<u64>,
    /// Mean time between crashes of a host.
    pub host_crash_us: Option<u64>,
    /// Whether one host loses its disk in its first crash.
    pub disk_loss: bool,
    /// Whether one host crashes in phase one and never returns.
    pub gone: bool,
    /// Duration of one fdatasync.
    pub sync_us: Range<u64>,
    /// The host whose disk is fifty times slower.
    pub slow_disk: Option<usize>,
    /// Maximum error of the wall clocks in milliseconds, in both directions.
    pub skew_ms: u64,
    /// Maximum error of the speed of the monotonic clocks, in millionths.
    pub drift_ppm: u64,
    /// Whether messages are encoded and decoded.
    pub encode: bool,
    /// Whether the cores verify signatures themselves, as for entries that arrive unverified.
    pub raw: bool,
    /// Whether forged and damaged entries are sent.
    pub forge: bool,
    /// Number of submitted groups.
    pub groups: usize,
    /// Whether owners pause and drain nodes.
    pub owners: bool,
    /// The number of entries after which a snapshot is created, and the time after which the covered entries are
    /// removed.
    pub snapshot_rules: SnapshotRules,
    /// A host that starts for the first time at a later time.
    pub late: Option<(usize, u64)>,
    /// Mean time between hosts that are lost permanently with their disks. A new host replaces each of them.
    pub host_loss_us: Option<u64>,
    /// Whether lost hosts are the only faults. They are then lost one at a time.
    pub only_host_losses: bool,
    /// Mean time between disks that become full for a while.
    pub full_disk_us: Option<u64>,
    /// Whether all nodes with the files of a job sometimes become unavailable shortly after it was accepted.
    pub holders_away: bool,
    /// Whether the daemon of one host crashes within a second after each start, [`CRASH_LOOP_DEATHS`] times.
    pub crash_loop: bool,
    /// Mean time between wall clocks that jump by hours or a year, and back after a while.
    pub clock_jump_us: Option<u64>,
    /// A scenario with a large state, which replaces the random submissions.
    pub large: Option<Large>,
    /// Average time between two writes of each node during phase one.
    pub write_every_us: Option<u64>,
    /// Whether the run is a measurement. Then only arrays of short jobs are submitted, and the run ends with phase one.
    pub churn: bool,
    /// Whether most groups are sweeps.
    pub sweeps: bool,
    /// Whether users run a service and add versions of a model.
    pub services: bool,
    /// Whether a schedule submits jobs.
    pub schedules: bool,
    /// Whether some hosts begin with the release before this one.
    pub upgrades: bool,
    /// Whether users edit their jobs, and give them the options that matter when jobs have to wait.
    pub contention: bool,
    /// Whether many jobs need several nodes.
    pub rounds: bool,
    /// Whether jobs run exactly as long as their commands say.
    pub week: bool,
    /// Whether processors, disks and links are saturated now and then.
    pub overload: bool,
    /// Whether one disk hangs for more than a minute.
    pub hanging_disk: bool,
    /// Number of permanent hosts, if the others are temporary.
    pub permanent: Option<usize>,
    /// Whether users change named things, such as tokens and aliases.
    pub changes: bool,
    /// Whether endless jobs and outages replace the random submissions and faults.
    pub long_work: bool,
    pub patience: OutageWaits,
}

/// Most runs last about a minute, and all waits must be able to end in them.
const SHORT_PATIENCE: OutageWaits =
    OutageWaits { lost_after: Duration::from_secs(4), restart_grace: rules::cluster::view::ADOPTION_GRACE };
/// Number of crashes of a daemon in a crash loop.
pub(crate) const CRASH_LOOP_DEATHS: u32 = 100;

impl Plan {
    /// Creates the plan of `seed`.
    #[must_use]
    pub fn of(seed: u64) -> Self {
        let plan = Self::any(seed);
        if plan.host_loss_us.is_some() && seed.is_multiple_of(2) { plan.with_only_host_losses() } else { plan }
    }

    fn any(seed: u64) -> Self {
        let rng = &mut StdRng::seed_from_u64(seed ^ 0x0070_6c61_6e00);
        let hosts = match rng.random_range(0..40) {
            0 => rng.random_range(18..26),
            1..4 => 1,
            4..10 => 2,
            10..20 => 3,
            _ => rng.random_range(4..9),
        };
        let calm = rng.random_range(0..6) == 0;
        let faulty = |rng: &mut StdRng, odds: f64| !calm && rng.random_bool(odds);
        let second = 1_000_000;
        let mean = |rng: &mut StdRng, odds: f64, range: Range<u64>| {
            let mean = rng.random_range(range) * second;
            faulty(rng, odds).then_some(mean)
        };
        let slow_network = rng.random_range(0..4) == 0;
        let slow_sync = rng.random_range(0..4) == 0;
        let phase_one_us = rng.random_range(6..40) * second;
        Self {
            seed,
            hosts,
            calm,
            quiet_us: 0,
            phase_one_us,
            latency_us: if slow_network { 2_000..120_000 } else { 100..2_500 },
            loss_permille: if faulty(rng, 0.3) { rng.random_range(1..50) } else { 0 },
            break_us: mean(rng, 0.5, 1..10),
            partition_us: mean(rng, 0.4, 5..25),
            daemon_crash_us: mean(rng, 0.5, 3..20),
            host_crash_us: mean(rng, 0.4, 5..30),
            disk_loss: faulty(rng, 0.3),
            gone: faulty(rng, 0.15) && hosts > 2,
            sync_us: if slow_sync { 2_000..40_000 } else { 50..3_000 },
            slow_disk: faulty(rng, 0.2).then(|| rng.random_range(0..hosts)),
            skew_ms: if rng.random_bool(0.3) { 6_000 } else { 300 },
            drift_ppm: if rng.random_bool(0.2) { 5_000 } else { 100 },
            encode: rng.random_range(0..4) == 0,
            raw: rng.random_range(0..6) == 0,
            forge: faulty(rng, 0.3),
            groups: rng.random_range(1..if hosts > 16 { 8 } else { 24 }),
            owners: faulty(rng, 0.2),
            snapshot_rules: snapshot_rules(rng),
            late: (hosts > 1 && rng.random_range(0..3) == 0)
                .then(|| (rng.random_range(0..hosts), rng.random_range(0..phase_one_us))),
            host_loss_us: mean(rng, 0.1, 3..12),
            only_host_losses: false,
            full_disk_us: mean(rng, 0.12, 3..15),
            holders_away: faulty(rng, 0.12),
            crash_loop: faulty(rng, 0.05),
            clock_jump_us: mean(rng, 0.1, 3..15),
            large: None,
            write_every_us: None,
            churn: false,
            sweeps: false,
            services: false,
            schedules: false,
            upgrades: false,
            contention: false,
            rounds: false,
            week: false,
            overload: false,
            hanging_disk: false,
            permanent: None,
            changes: false,
            long_work: false,
            patience: SHORT_PATIENCE,
        }
    }

    /// Hosts are lost with their disks and replaced, with enough time in between to copy their files. There are no
    /// other faults.
    fn with_only_host_losses(self) -> Self {
        Self {
            hosts: self.hosts.clamp(4, 8),
            calm: false,
            phase_one_us: 100_000_000,
            late: None,
            host_loss_us: Some(25_000_000),
            only_host_losses: true,
            ..self.without_faults()
        }
    }

    /// Returns the same plan without faults.
    #[must_use]
    pub fn without_faults(self) -> Self {
        Self {
            calm: true,
            loss_permille: 0,
            break_us: None,
            partition_us: None,
            daemon_crash_us: None,
            host_crash_us: None,
            disk_loss: false,
            gone: false,
            slow_disk: None,
            forge: false,
            owners: false,
            host_loss_us: None,
            only_host_losses: false,
            full_disk_us: None,
            holders_away: false,
            crash_loop: false,
            clock_jump_us: None,
            ..self
        }
    }
}

/// Most runs create many snapshots. In the others, the logs are too short for one.
fn snapshot_rules(rng: &mut StdRng) -> SnapshotRules {
    if rng.random_range(0..4) == 0 {
        return SnapshotRules::default();
    }
    let horizon = Duration::from_millis(rng.random_range(0..6_000));
    SnapshotRules { every: rng.random_range(4..150), horizon }
}
