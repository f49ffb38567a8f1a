//! The capacity of this machine: the inventory of its hardware and the labels from the configuration.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Mutex, OnceLock};

use proto::Capacity;
use proto::cluster::environments::NO_ENVIRONMENTS_FACT;

use crate::files_disk::free_for_jobs;
use crate::spawn::lock;
use exec::inventory::gpu::{Benchmark, CardDevices, GpuReport, GpuUsage};
use exec::inventory::{Caps, Inventory};
use local::home::Home;

type CapacityListener = Box<dyn Fn(Capacity) + Send + Sync>;

/// Shared by the event loop and the threads that update it.
#[derive(Clone)]
pub(crate) struct Machine {
    inventory: Arc<Inventory>,
    home: Home,
    labels: BTreeMap<String, String>,
    /// The labels that describe the container engine.
    engine_labels: Arc<Mutex<BTreeMap<String, String>>>,
    last: Arc<Mutex<Capacity>>,
    listener: Arc<OnceLock<CapacityListener>>,
    /// For the node's own account, and for others.
    python: Arc<[OnceLock<String>; 2]>,
    /// The limits of the owner at the start, and now.
    limits: Arc<Mutex<(Caps, Caps)>>,
    /// The GPUs that jobs have reserved.
    reserved: Arc<Mutex<BTreeSet<String>>>,
    /// The notes about GPUs that were logged last. It is locked while the GPUs are read, which can take a minute.
    gpu_notes: Arc<Mutex<Vec<String>>>,
    /// Of all GPUs that have worked since the start. `None` before the first reading.
    gpu_generations: Arc<Mutex<Option<BTreeSet<String>>>>,
    card_devices: Arc<Mutex<CardDevices>>,
}

impl Machine {
    /// Reads everything except the GPUs, which takes a few milliseconds.
    pub(crate) fn probe(caps: Caps, home: &Path, labels: BTreeMap<String, String>, checks_gpu_memory: bool) -> Self {
        let inventory = Inventory::new(caps, home).with_gpu_memory_check(checks_gpu_memory);
        let mut capacity = inventory.probe();
        capacity.labels.clone_from(&labels);
        let home = Home::new(home);
        capacity.disk_free = free_for_jobs(&home);
        Self {
            inventory: Arc::new(inventory),
            home,
            labels,
            engine_labels: Arc::default(),
            last: Arc::new(Mutex::new(capacity)),
            listener: Arc::default(),
            python: Arc::default(),
            limits: Arc::new(Mutex::new((caps, caps))),
            reserved: Arc::default(),
            gpu_notes: Arc::default(),
            gpu_generations: Arc::default(),
            card_devices: Arc::default(),
        }
    }

    /// Calls `listener` with the current capacity, and then with each change in its order.
    pub(crate) fn listen(&self, listener: impl Fn(Capacity) + Send + Sync + 'static) {
        let last = lock(&self.last);
        self.listener.get_or_init(|| Box::new(listener))(last.clone());
    }

    fn change(&self, edit: impl FnOnce(&mut Capacity)) {
        let mut last = lock(&self.last);
        let before = last.clone();
        edit(&mut last);
        if let Some(listener) = self.listener.get().filter(|_| *last != before) {
            listener(last.clone());
        }
    }

    /// The limits with which the daemon was started, and the current ones.
    pub(crate) fn known_limits(&self) -> (Caps, Caps) {
        *lock(&self.limits)
    }

    /// Changes the limits until the next start. Blocks for seconds if the machine has GPUs.
    pub(crate) fn set_limits(&self, now: Caps) -> Capacity {
        lock(&self.limits).1 = now;
        self.change(|capacity| self.inventory.apply_limits(now, capacity));
        self.check_gpus(&BTreeSet::new());
        self.capacity()
    }

    /// [`Self::refresh`] reports them.
    pub(crate) fn set_engine_labels(&self, labels: BTreeMap<String, String>) {
        *lock(&self.engine_labels) = labels;
    }

    /// The capacity as it was read last.
    pub(crate) fn capacity(&self) -> Capacity {
        lock(&self.last).clone()
    }

    /// Sets or removes facts.
    pub(crate) fn set_facts<const N: usize>(&self, facts: [(&str, Option<String>); N]) {
        self.change(|capacity| {
            for (name, value) in facts {
                match value {
                    Some(value) => capacity.facts.insert(name.to_owned(), value),
                    None => capacity.facts.remove(name),
                };
            }
        });
    }

    /// The full version of `python3` on this machine, or an empty text if there is none. The first call blocks.
    pub(crate) fn python(&self, is_for_others: bool) -> String {
        self.python[usize::from(is_for_others)].get_or_init(|| self.inventory.python_version(is_for_others)).clone()
    }

    pub(crate) fn set_reserved_gpus(&self, gpus: &BTreeSet<String>) {
        let mut reserved = lock(&self.reserved);
        if *reserved != *gpus {
            reserved.clone_from(gpus);
        }
    }

    /// Reads the GPUs, and then benchmarks new ones. Blocks, unless another thread is reading them.
    pub(crate) fn watch_gpus(&self) {
        let Ok(mut notes) = self.gpu_notes.try_lock() else { return };
        if self.read_gpus(Benchmark::Remembered, &BTreeSet::new(), &mut notes).needs_benchmark {
            self.read_gpus(Benchmark::Measure, &BTreeSet::new(), &mut notes);
        }
    }

    /// Reads the GPUs before or after the processes of a job. Whatever uses the cards of its reservation `own` then
    /// is another program, unless other jobs share them. Blocks.
    pub(crate) fn check_gpus(&self, own: &BTreeSet<String>) -> GpuReport {
        self.read_gpus(Benchmark::Remembered, own, &mut lock(&self.gpu_notes))
    }

    /// What packages are compiled for on this machine, such as `sm_80, sm_89`. A GPU that fails does not change it.
    /// Blocks until the GPUs were read once.
    pub(crate) fn gpu_generations(&self) -> String {
        if lock(&self.gpu_generations).is_none() {
            self.check_gpus(&BTreeSet::new());
        }
        let all = Vec::from_iter(lock(&self.gpu_generations).clone().unwrap_or_default());
        if all.is_empty() { "no GPU".to_owned() } else { all.join(", ") }
    }

    /// The device files of the cards, as of the last reading.
    pub(crate) fn card_devices(&self) -> CardDevices {
        lock(&self.card_devices).clone()
    }

    /// See [`Inventory::try_cuda`].
    pub(crate) fn try_cuda(&self, cards: &BTreeSet<String>) {
        self.inventory.try_cuda(cards);
    }

    fn read_gpus(&self, benchmark: Benchmark, own: &BTreeSet<String>, logged: &mut Vec<String>) -> GpuReport {
        let mut report = self.inventory.probe_gpus(self.known_limits().1.gpus, benchmark);
        lock(&self.gpu_generations).get_or_insert_default().extend(report.generations());
        lock(&self.card_devices).clone_from(&report.devices);
        let of_others = &*lock(&self.reserved) - own;
        let reserved: BTreeSet<String> =
            of_others.iter().map(|entry| proto::model::gpus::card_of(entry).to_owned()).collect();
        report.excuse(&reserved);
        self.change(|capacity| {
            let before = std::mem::take(&mut capacity.gpus);
            report.apply(capacity, &reserved);
            for gpu in capacity.gpus.iter().filter(|gpu| before.iter().all(|old| old.uuid != gpu.uuid)) {
                tracing::info!("this node offers a GPU ({}, {})", gpu.name, gpu.address());
            }
            let notes = capacity.gpu_notes();
            notes.iter().filter(|note| !logged.contains(note)).for_each(|note| tracing::warn!("{note}"));
            *logged = notes;
        });
        report
    }

    /// The current usage of each GPU. Blocks.
    pub(crate) fn gpu_usage(&self) -> Vec<GpuUsage> {
        self.inventory.gpu_usage()
    }

    /// Updates the values that can change at any time, except the GPUs, and checks which of the paths `data_wanted`
    /// exist.
    pub(crate) fn refresh(&self, data_wanted: BTreeSet<String>) {
        let data = data_wanted.into_iter().filter(|path| Path::new(path).exists()).collect();
        let disk_free = free_for_jobs(&self.home);
        self.set_facts([(rules::cluster::problem::DISK_FACT, crate::files_disk::problem(&self.home))]);
        let had_problem = lock(&self.last).facts.contains_key(NO_ENVIRONMENTS_FACT);
        if had_problem {
            self.set_facts([(NO_ENVIRONMENTS_FACT, self.inventory.environment_problem())]);
        }
        self.change(|last| {
            last.labels.clone_from(&self.labels);
            last.labels.extend(lock(&self.engine_labels).clone());
            last.data = data;
            // The free disk space changes all the time. Only changes by an eighth of the way to the reserve are reported.
            if disk_free.0.abs_diff(last.disk_free.0)
                > last.disk_free.0.abs_diff(proto::model::capacity::DISK_RESERVE.0) / 8
            {
                last.disk_free = disk_free;
            }
        });
    }
}
