//! The capacity of this machine: the inventory of its hardware and the labels from the configuration.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use proto::Capacity;

use exec::inventory::gpu::{Benchmark, GpuUsage};
use exec::inventory::{Caps, Inventory};

/// Shared by the event loop and the threads that update it.
#[derive(Clone)]
pub(crate) struct Machine {
    inventory: Arc<Inventory>,
    labels: BTreeMap<String, String>,
    /// The labels that describe the container engine.
    engine_labels: Arc<Mutex<BTreeMap<String, String>>>,
    last: Arc<Mutex<Capacity>>,
    python: Arc<OnceLock<String>>,
    limits: Arc<Mutex<MachineLimits>>,
}

/// The limits of the owner.
struct MachineLimits {
    at_start: Caps,
    now: Caps,
    /// What the machine offers under new limits. [`Machine::refresh`] reports it.
    unreported: Option<Capacity>,
}

impl Machine {
    /// Reads everything except the GPUs, which takes a few milliseconds.
    pub(crate) fn probe(caps: Caps, home: &Path, labels: BTreeMap<String, String>) -> Self {
        let inventory = Inventory::new(caps, home);
        let mut capacity = inventory.probe();
        capacity.labels.clone_from(&labels);
        let limits = Arc::new(Mutex::new(MachineLimits { at_start: caps, now: caps, unreported: None }));
        let last = Arc::new(Mutex::new(capacity));
        Self {
            inventory: Arc::new(inventory),
            labels,
            engine_labels: Arc::default(),
            last,
            python: Arc::default(),
            limits,
        }
    }

    fn limits(&self) -> MutexGuard<'_, MachineLimits> {
        self.limits.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The limits with which the daemon was started, and the current ones.
    pub(crate) fn known_limits(&self) -> (Caps, Caps) {
        let limits = self.limits();
        (limits.at_start, limits.now)
    }

    /// Changes the limits until the next start. [`Self::refresh`] reports the new capacity. Blocks for seconds if the
    /// machine has GPUs.
    pub(crate) fn set_limits(&self, now: Caps) -> Capacity {
        let capacity = self.inventory.with_limits(now, self.capacity());
        let mut limits = self.limits();
        limits.now = now;
        limits.unreported = Some(capacity.clone());
        capacity
    }

    /// [`Self::refresh`] reports them.
    pub(crate) fn set_engine_labels(&self, labels: BTreeMap<String, String>) {
        *self.engine_labels.lock().unwrap_or_else(PoisonError::into_inner) = labels;
    }

    /// The capacity as it was read last.
    pub(crate) fn capacity(&self) -> Capacity {
        self.last.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Sets or removes facts. Returns whether any has changed. Does nothing while another thread waits for a driver.
    pub(crate) fn set_facts<const N: usize>(&self, facts: [(&str, Option<String>); N]) -> bool {
        let Ok(mut last) = self.last.try_lock() else { return false };
        let mut has_changed = false;
        for (name, value) in facts {
            has_changed |= last.facts.get(name) != value.as_ref();
            match value {
                Some(value) => last.facts.insert(name.to_owned(), value),
                None => last.facts.remove(name),
            };
        }
        has_changed
    }

    /// The full version of `python3` on this machine, or an empty text if there is none. The first call blocks.
    pub(crate) fn python(&self) -> String {
        self.python.get_or_init(|| self.inventory.python_version()).clone()
    }

    /// Reads the GPUs, and then benchmarks those without a known score. Blocks for seconds. Calls `on_change` after
    /// each of the two steps that has changed something.
    pub(crate) fn probe_gpus(&self, mut on_change: impl FnMut(Capacity)) {
        for benchmark in [Benchmark::Remembered, Benchmark::Measure] {
            let report = self.inventory.probe_gpus(benchmark);
            let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
            if last.gpus != report.gpus {
                last.gpus = report.gpus;
                on_change(last.clone());
            }
            if last.gpus.is_empty() {
                return;
            }
        }
    }

    /// The current usage of each GPU. Blocks.
    pub(crate) fn gpu_usage(&self) -> Vec<GpuUsage> {
        self.inventory.gpu_usage()
    }

    /// Updates the values that can change at any time, and checks which of the paths `data_wanted` exist. `None` if
    /// nothing important has changed.
    pub(crate) fn refresh(&self, data_wanted: BTreeSet<String>) -> Option<Capacity> {
        let data = data_wanted.into_iter().filter(|path| Path::new(path).exists()).collect();
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        let mut now = last.clone();
        if let Some(Capacity { cpu_milli, memory, gpus, .. }) = self.limits().unreported.take() {
            (now.cpu_milli, now.memory, now.gpus) = (cpu_milli, memory, gpus);
        }
        self.inventory.refresh(&mut now);
        now.labels.clone_from(&self.labels);
        now.labels.extend(self.engine_labels.lock().unwrap_or_else(PoisonError::into_inner).clone());
        now.data = data;
        // The free disk space changes all the time. Only changes by more than an eighth are reported.
        let disk_moved = now.disk_free.0.abs_diff(last.disk_free.0) > last.disk_free.0 / 8;
        if !disk_moved {
            now.disk_free = last.disk_free;
        }
        let changed = now != *last;
        if changed {
            last.clone_from(&now);
        }
        changed.then_some(now)
    }
}
