//! Measures the resource usage of running attempts every few seconds: CPU, memory, and reserved GPUs. The values are
//! written to the attempt's track file, so they are stored and shown like the job's own metrics. Nothing is measured
//! while no job runs. `/proc` is read only once for all attempts.

use std::collections::BTreeSet;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use exec::inventory::gpu::GpuUsage;
use exec::memory::MemoryGauge;
use exec::process::{ProcessRow, ProcessTable, TICKS_PER_SECOND};
use exec::protocol::{LOG_MODE, ProcessId};
use proto::AttemptId;

/// Time until the first measurement. Shorter jobs have none, but the runner reports their maximum memory.
const FIRST: Duration = Duration::from_secs(2);
/// Interval between measurements. Reading `/proc` with a few hundred processes takes some milliseconds, which is about
/// a thousandth of one CPU.
const EVERY: Duration = Duration::from_secs(5);

/// Measures the resource usage of one attempt.
#[derive(Debug)]
pub(crate) struct Meter {
    /// The main process of the attempt. For a script that was started by hand, this is the script.
    process: ProcessId,
    gpus: BTreeSet<String>,
    /// Whether other jobs may hold memory of these GPUs.
    has_share: bool,
    /// The data directory and the attempt, if it runs in a container. Then only the processes inside count.
    container: Option<(PathBuf, AttemptId)>,
    memory: MemoryGauge,
    next: Instant,
    /// Time of the last measurement, and the CPU time that was used until then. `None` if it is unknown, because the
    /// process was started earlier.
    last: Option<(Instant, u64)>,
}

impl Meter {
    /// Creates a meter for a process. `is_new` says whether the process has just started.
    pub(crate) fn new(process: ProcessId, gpus: BTreeSet<String>, is_new: bool, now: Instant) -> Self {
        let memory = MemoryGauge::default();
        let last = is_new.then_some((now, 0));
        Self { process, gpus, has_share: false, container: None, memory, next: now + FIRST, last }
    }

    pub(crate) fn with_share(self, has_share: bool) -> Self {
        Self { has_share, ..self }
    }

    pub(crate) fn with_container(self, container: Option<(PathBuf, AttemptId)>) -> Self {
        Self { container, ..self }
    }

    pub(crate) fn is_due(&self, now: Instant) -> bool {
        self.next <= now
    }

    /// Whether the usage of GPUs must be read for this attempt.
    pub(crate) fn has_gpus(&self) -> bool {
        !self.gpus.is_empty()
    }

    /// The current usage, with the names of the metrics. Empty if the process has ended.
    pub(crate) fn read(&mut self, now: Instant, table: &ProcessTable, gpus: &[GpuUsage]) -> Vec<(&'static str, f64)> {
        self.next = now + EVERY;
        let tree = self.tree(table);
        if tree.is_empty() {
            return Vec::new();
        }
        let ticks = tree.iter().map(|row| row.cpu_ticks).sum::<u64>();
        let mut values = Vec::new();
        if let Some((at, before)) = self.last.replace((now, ticks)) {
            let seconds = now.duration_since(at).as_secs_f64();
            // CPU time can decrease: it is lost if a child ends and its parent does not wait for it.
            let used = ticks.saturating_sub(before) as f64 / TICKS_PER_SECOND as f64;
            values.push(("cpu", if seconds > 0.0 { (used / seconds * 1_000.0).round() / 1_000.0 } else { 0.0 }));
        }
        values.push(("memory_bytes", self.memory.read(&tree, None).used as f64));
        let leased: Vec<&GpuUsage> = gpus.iter().filter(|gpu| self.gpus.contains(&gpu.uuid)).collect();
        if !leased.is_empty() {
            let percents: Vec<f64> = leased.iter().filter_map(|gpu| gpu.percent.map(f64::from)).collect();
            if !percents.is_empty() {
                values.push(("gpu_percent", percents.iter().sum::<f64>() / percents.len() as f64));
            } else {
                values.push(("gpu_processes", leased.iter().map(|gpu| gpu.processes).sum::<usize>() as f64));
            }
            let holders = leased.iter().flat_map(|gpu| &gpu.holders);
            let own = holders.filter(|(pid, _)| tree.iter().any(|row| row.id.pid == *pid)).map(|(_, bytes)| bytes);
            let bytes: u64 = if self.has_share { own.sum() } else { leased.iter().map(|gpu| gpu.memory_bytes).sum() };
            values.push(("gpu_memory_bytes", bytes as f64));
        }
        values
    }

    /// The main process, its process group, and all their descendants.
    fn tree(&self, table: &ProcessTable) -> Vec<ProcessRow> {
        if let Some((home, attempt)) = &self.container {
            let first = exec::container::first_process(home, *attempt).filter(|&first| exec::process::exists(first));
            return table.below(&first.iter().map(|first| first.pid).collect());
        }
        let all = table.all();
        if !all.iter().any(|row| row.id == self.process) {
            return Vec::new();
        }
        let of_group = all.iter().filter(|row| row.group == self.process.pid).map(|row| row.id.pid);
        table.below(&of_group.chain([self.process.pid]).collect())
    }
}

/// Appends measurements to a track file. This is a single write, because the job writes to the file, too.
pub(crate) fn note(track: &Path, values: &[(&'static str, f64)], unix_ms: u64) -> io::Result<()> {
    let seconds = unix_ms as f64 / 1_000.0;
    let line = |(name, value): &(&str, f64)| format!("[\"u\",\"{name}\",{value},{seconds}]\n");
    let lines: String = values.iter().map(line).collect();
    job_files::append_to(track, LOG_MODE)?.write_all(lines.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use metrics::TrackReader;

    #[test]
    fn the_usage_of_a_process_includes_its_children_and_only_its_own_gpus() {
        let script = "i=0; sleep 60 & while :; do i=$((i+1)); done";
        let mut child = std::process::Command::new("sh").args(["-c", script]).spawn().unwrap();
        let process = exec::process::read_row(child.id()).unwrap().id;
        let start = Instant::now();
        let mut meter = Meter::new(process, BTreeSet::from(["GPU-1".to_owned()]), true, start);
        assert!(!meter.is_due(start) && meter.is_due(start + FIRST));
        // Wait for CPU time instead of real time, so that the test also passes on a busy machine.
        let busy = || exec::process::read_row(process.pid).unwrap().cpu_ticks;
        while busy() < 20 {
            std::thread::yield_now();
        }
        let gpu = |uuid: &str, percent| GpuUsage {
            uuid: uuid.to_owned(),
            percent,
            memory_bytes: 7,
            processes: 1,
            holders: Vec::new(),
        };
        let gpus = [gpu("GPU-1", Some(50)), gpu("GPU-2", Some(90))];
        let now = start + Duration::from_secs(1);
        let values = meter.read(now, &ProcessTable::read().unwrap(), &gpus);
        let value = |name: &str| values.iter().find(|(known, _)| *known == name).map(|(_, value)| *value);
        assert!(value("cpu").is_some_and(|cpu| cpu >= 0.2), "{values:?}");
        assert!(value("memory_bytes").is_some_and(|bytes| bytes > 10_000.0), "{values:?}");
        assert_eq!((value("gpu_percent"), value("gpu_memory_bytes")), (Some(50.0), Some(7.0)));
        assert!(!meter.is_due(now) && meter.is_due(now + EVERY));
        let mut adopted = Meter::new(process, BTreeSet::new(), false, start);
        let first = adopted.read(now, &ProcessTable::read().unwrap(), &gpus);
        assert!(
            first.iter().map(|(name, _)| *name).eq(["memory_bytes"]),
            "the CPU time from before is unknown: {first:?}"
        );
        let mut of_instance = Meter::new(process, BTreeSet::from(["MIG-1".to_owned()]), false, start);
        let values = of_instance.read(now, &ProcessTable::read().unwrap(), &[gpu("MIG-1", None)]);
        assert!(values.contains(&("gpu_processes", 1.0)), "{values:?}");
        for row in meter.tree(&ProcessTable::read().unwrap()) {
            exec::process::signal(row.id, rustix::process::Signal::KILL);
        }
        child.wait().unwrap();
        assert_eq!(meter.read(now, &ProcessTable::read().unwrap(), &gpus), []);
    }

    #[test]
    fn usage_is_recorded_as_metrics_that_do_not_trigger_a_summary() {
        let dir = tempfile::tempdir().unwrap();
        let track = dir.path().join("track");
        note(&track, &[("cpu", 1.5), ("memory_bytes", 4096.0)], 1_700_000_000_500).unwrap();
        let mut reader = TrackReader::new(&track, &dir.path().join("points"));
        assert!(reader.read().unwrap() && !reader.take_news());
        let summary = reader.summary();
        assert_eq!((summary.metrics["system/cpu"].count, summary.left_out), (1, 0));
        assert_eq!(summary.metrics["system/memory_bytes"].at_unix_ms, 1_700_000_000_500);
    }
}
