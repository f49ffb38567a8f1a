//! A simulated machine with its clocks, its disk and its runner. While its daemon runs, it also has a core.

use std::collections::{BTreeMap, BTreeSet};

use proto::history::entry::{Entry, Identity, LogId, Position, VerifiedEntry};
use proto::history::event::Event;
use proto::history::record::{Record, RecordKey};
use proto::model::capacity::{Capacity, Gpu};
use proto::model::time::Now;
use proto::{ByteSize, ContentId, Hlc, JobId, NodeId, Timestamp};
use rand::RngExt as _;
use rand::rngs::StdRng;
use rules::Core;
use rules::core::Boot;
use rules::effects::core_io::Input;
use rules::spreading::snapshotting::SnapshotRules;

use super::disk::Disk;
use super::keeper::PassSchedule;
use super::overload::Saturation;
use super::plan::Plan;
use super::runner::Runner;

/// Start value of the wall clocks, in milliseconds since 1970.
const EPOCH_MS: u64 = 1_750_000_000_000;

const SOFTWARE: &str = "sim";

#[derive(Debug)]
pub(crate) struct Host {
    pub(crate) id: NodeId,
    pub(crate) identity: Identity,
    pub(crate) capacity: Capacity,
    pub(crate) clock: Clock,
    pub(crate) disk: Disk,
    pub(crate) runner: Runner,
    pub(crate) daemon: Option<Daemon>,
    /// Whether the machine has power. A daemon can be down while its host is running.
    pub(crate) powered: bool,
    /// Number of daemon starts. Events for an earlier daemon are not delivered.
    pub(crate) life: u64,
    /// Whether the machine never returns.
    pub(crate) gone: bool,
    pub(crate) snapshot_rules: SnapshotRules,
    patience: rules::cluster::patience::OutageWaits,
    /// Whether its disk was lost once. Data from before does not count.
    pub(crate) lost_disk: bool,
    /// Whether its disk is currently full.
    pub(crate) disk_full: bool,
    pub(crate) saturation: Saturation,
}

/// A running daemon.
#[derive(Debug)]
pub(crate) struct Daemon {
    pub(crate) core: Core,
    /// The time of its next tick in global time.
    pub(crate) wake_us: u64,
    /// Whether the runner has reported its attempts.
    pub(crate) adopted: bool,
    pub(crate) passes: PassSchedule,
}

/// The clocks of a machine.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    start_ms: u64,
    ppm: i64,
    skew_ms: i64,
}

impl Clock {
    fn of(plan: &Plan, rng: &mut StdRng) -> Self {
        let bound = |most: u64, rng: &mut StdRng| {
            let most = i64::try_from(most).expect("a small bound");
            rng.random_range(-most..=most)
        };
        Self {
            start_ms: rng.random_range(0..1_000_000),
            ppm: bound(plan.drift_ppm, rng),
            skew_ms: bound(plan.skew_ms, rng),
        }
    }

    pub(crate) fn now(self, now_us: u64) -> Now {
        let local_us = i128::from(now_us) * i128::from(1_000_000 + self.ppm) / 1_000_000;
        let at = self.start_ms + u64::try_from(local_us / 1_000).expect("time is not negative");
        let unix_ms = EPOCH_MS.saturating_add_signed(self.skew_ms) + now_us / 1_000;
        Now { at: Timestamp(at), unix_ms }
    }

    /// Changes the wall clock, as a user or a time server may do. The monotonic clock is not affected.
    pub(crate) fn jump(&mut self, by_ms: i64) {
        self.skew_ms += by_ms;
    }

    /// The earliest global time at which the local clock shows `at`.
    pub(crate) fn global_us(self, at: Timestamp) -> u64 {
        let local_us = i128::from(at.0.saturating_sub(self.start_ms)) * 1_000;
        let global = (local_us * 1_000_000).div_euclid(i128::from(1_000_000 + self.ppm)) + 1;
        u64::try_from(global).expect("time is not negative")
    }
}

impl Host {
    /// Free space of a disk that is not full.
    pub(crate) const DISK_FREE: ByteSize = ByteSize(1 << 40);

    pub(crate) fn new(index: usize, plan: &Plan, rng: &mut StdRng) -> Self {
        let [low, high, ..] = index.to_le_bytes();
        let mut seed = [low; 32];
        seed[1..9].copy_from_slice(&plan.seed.to_le_bytes());
        seed[9] ^= high;
        let identity = Identity::from_seed(seed);
        Self {
            id: identity.node(),
            identity,
            capacity: any_capacity(index, plan, rng),
            clock: Clock::of(plan, rng),
            disk: Disk::new(!plan.churn),
            runner: Runner::default(),
            daemon: None,
            powered: true,
            life: 0,
            gone: false,
            snapshot_rules: plan.snapshot_rules,
            patience: plan.patience,
            lost_disk: false,
            disk_full: false,
            saturation: Saturation::default(),
        }
        .with_release(index, plan)
        .with_kind(index, plan)
    }

    /// Starts a daemon with the data on the disk.
    pub(crate) fn start(&mut self, now_us: u64, rng: &mut StdRng) {
        self.life += 1;
        let now = self.clock.now(now_us);
        self.disk.incarnation = (self.disk.incarnation + 1).max(now.unix_ms);
        let core = Core::new(Boot {
            identity: self.identity.clone(),
            incarnation: self.disk.incarnation,
            name: self.name(),
            software: SOFTWARE.to_owned(),
            heads: self.disk.heads(),
            hlc: self.disk.last_time_of(self.id),
            latest: self.disk.latest_time(),
            snapshots: self.disk.bases.iter().map(|base| base.signed.clone()).collect(),
            floors: self.disk.floors(),
            snapshot_rules: self.snapshot_rules,
            groups: BTreeMap::new(),
            records: self.disk.boot_records(),
            capacity: self.capacity.clone(),
            addrs: Vec::new(),
            seed: rng.random(),
        })
        .with_patience(self.patience);
        self.daemon = Some(Daemon { core, wake_us: 0, adopted: false, passes: PassSchedule::default() });
    }

    pub(crate) fn now(&self, now_us: u64) -> Now {
        self.clock.now(now_us)
    }

    pub(crate) fn look_up(&self, job: JobId) -> Input {
        let group = match self.disk.records.get(&RecordKey::Group(job.group)) {
            Some(Record::Group(record)) => Some(Box::new(record.clone())),
            _ => None,
        };
        let record = match self.disk.records.get(&RecordKey::Job(job)) {
            Some(Record::Job(record)) => Some(Box::new(record.clone())),
            _ => None,
        };
        Input::LookedUp { job, group, record }
    }

    fn name(&self) -> String {
        format!("n{}", self.id.short())
    }

    /// The entry of an earlier incarnation, in which this host joined the cluster.
    pub(crate) fn joined(&self) -> VerifiedEntry {
        let joined = Event::MemberJoined { name: self.name(), software: SOFTWARE.to_owned() };
        self.identity.sign(Entry {
            position: Position { log: LogId { author: self.id, incarnation: 1 }, seq: 1 },
            hlc: Hlc { unix_ms: EPOCH_MS, counter: 0 },
            prev: ContentId([0; 32]),
            frames: vec![joined.to_frame()],
        })
    }
}

fn any_capacity(index: usize, plan: &Plan, rng: &mut StdRng) -> Capacity {
    let thin = plan.hosts > 16;
    let gpus = if (plan.contention && index == 0) || (!thin && rng.random_range(0..3) == 0) {
        rng.random_range(1..5)
    } else {
        0
    };
    let gpu = |number: u32, rng: &mut StdRng| Gpu {
        uuid: format!("GPU-{index}-{number}"),
        name: if number < 2 { "A100" } else { "H100" }.to_owned(),
        pci: format!("0000:{number:02}:00.0"),
        memory: ByteSize(24 << 30),
        memory_free: ByteSize(24 << 30),
        gflops: rng.random_range(1_000..80_000),
        ..Gpu::default()
    };
    let (mut labels, mut data) = (BTreeMap::new(), BTreeSet::new());
    if rng.random_range(0..3) == 0 {
        labels.insert("fast".to_owned(), String::new());
        data.insert("/data/large".to_owned());
    }
    Capacity {
        cpu_milli: if thin {
            1_000
        } else if plan.rounds {
            super::rounds::CPU_MILLI
        } else {
            rng.random_range(1..9) * 1_000
        },
        memory: ByteSize(rng.random_range(4..65) << 30),
        disk_free: Host::DISK_FREE,
        gpus: (0..gpus).map(|number| gpu(number, rng)).collect(),
        labels,
        pythons: BTreeSet::new(),
        data,
        facts: BTreeMap::new(),
    }
}
