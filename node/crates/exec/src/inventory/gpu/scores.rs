//! The measured scores of adapters. They are stored in a small file by adapter, driver and program version. Only the
//! survey uses the file. If it is damaged, the scores are measured again.

use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

use super::{Adapter, FoundGpu};

/// Maximum number of entries. The oldest ones are removed. A machine usually has had only a few cards and drivers.
const ENTRIES_MAX: usize = 64;
/// Maximum size of the file in bytes. The entries with their limited names need much less.
const FILE_MAX: u64 = 256 * 1024;
/// Time after which a failed benchmark is tried again, because the driver may only have been busy.
const RETRY: Duration = Duration::from_secs(24 * 60 * 60);

/// The result of the benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Score {
    /// Billions of f32 operations per second. A fused multiply-add counts as two operations.
    pub gflops: f64,
    /// Copied memory in GB per second. Reading and writing are both counted.
    pub gbytes_per_s: f64,
}

impl Score {
    /// Whether both numbers are possible with current hardware and that of the next years.
    #[must_use]
    pub fn is_plausible(&self) -> bool {
        (0.001..1e7).contains(&self.gflops) && (0.001..1e6).contains(&self.gbytes_per_s)
    }
}

/// All known scores.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Scores {
    entries: Vec<Entry>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Entry {
    adapter: String,
    driver: String,
    fnode: String,
    measured_unix_s: u64,
    result: Result<Score, String>,
}

impl Scores {
    /// Reads the file. The result is empty if the file is missing, too large or invalid.
    #[must_use]
    pub fn read(path: &Path) -> Self {
        let small = fs::metadata(path).is_ok_and(|meta| meta.len() <= FILE_MAX);
        let bytes = if small { fs::read(path).unwrap_or_default() } else { Vec::new() };
        let mut scores: Self = serde_json::from_slice(&bytes).unwrap_or_default();
        scores.entries.retain(|entry| entry.result.as_ref().map_or(true, Score::is_plausible));
        scores
    }

    /// Writes all scores to the file.
    pub fn write(&self, path: &Path) {
        crate::inventory::replace_file(path, self);
    }

    /// Whether `adapter` needs no measurement now, because it has a score or failed less than a day ago.
    #[must_use]
    pub fn settled(&self, adapter: &Adapter) -> bool {
        self.entry(adapter).is_some_and(|entry| {
            entry.result.is_ok() || unix_s().saturating_sub(entry.measured_unix_s) < RETRY.as_secs()
        })
    }

    /// Stores the result of a benchmark.
    pub fn note(&mut self, adapter: &Adapter, result: Result<Score, String>) {
        let fresh = Entry {
            adapter: adapter.name.clone(),
            driver: adapter.driver(),
            fnode: env!("CARGO_PKG_VERSION").to_owned(),
            measured_unix_s: unix_s(),
            result,
        };
        self.entries.retain(|entry| {
            (&entry.adapter, &entry.driver, &entry.fnode) != (&fresh.adapter, &fresh.driver, &fresh.fnode)
        });
        self.entries.push(fresh);
        let excess = self.entries.len().saturating_sub(ENTRIES_MAX);
        self.entries.drain(..excess);
    }

    /// Returns the score of `adapter` if it was measured.
    #[must_use]
    pub fn of(&self, adapter: &Adapter) -> Option<Score> {
        self.entry(adapter)?.result.as_ref().ok().copied()
    }

    /// Sets the scores of all GPUs whose adapter is known.
    pub fn rate(&self, gpus: &mut [FoundGpu]) {
        for found in gpus {
            if let Some(score) = found.adapter.as_ref().and_then(|adapter| self.of(adapter)) {
                found.gpu.gflops = whole(score.gflops);
                found.gpu.gbytes_per_s = whole(score.gbytes_per_s);
            }
        }
    }

    fn entry(&self, adapter: &Adapter) -> Option<&Entry> {
        self.entries.iter().find(|entry| {
            entry.adapter == adapter.name
                && entry.driver == adapter.driver()
                && entry.fnode == env!("CARGO_PKG_VERSION")
        })
    }
}

/// Rounds to an integer. The result is at least 1, because 0 means that the GPU was not measured.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "checked to be plausible before")]
fn whole(value: f64) -> u32 {
    value.round().max(1.0) as u32
}

fn unix_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}

#[cfg(test)]
mod tests {
    use super::super::{GpuSources, NvmlGpu, join};
    use super::*;
    use fixtures::attack::attack_lenient;
    use fixtures::golden::{Sample, check};

    fn adapter(driver_info: &str) -> Adapter {
        Adapter { name: "RTX".to_owned(), driver_info: driver_info.to_owned(), ..Adapter::default() }
    }

    #[test]
    fn a_score_is_valid_until_the_driver_changes() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("scores.json");
        let mut scores = Scores::read(&path);
        scores.note(&adapter("550"), Ok(Score { gflops: 12_345.6, gbytes_per_s: 0.2 }));
        scores.write(&path);
        let scores = Scores::read(&path);
        assert!(scores.settled(&adapter("550")) && !scores.settled(&adapter("560")));
        let nvml = [NvmlGpu { uuid: "GPU-a".to_owned(), ..NvmlGpu::default() }];
        let (found, mut joined) = (join(GpuSources { nvml: &nvml, ..GpuSources::default() }), Vec::new());
        for driver in ["550", "560"] {
            joined.push(FoundGpu { adapter: Some(adapter(driver)), ..found[0].clone() });
        }
        scores.rate(&mut joined);
        let rated: Vec<_> = joined.iter().map(|found| (found.gpu.gflops, found.gpu.gbytes_per_s)).collect();
        assert_eq!(rated, [(12_346, 1), (0, 0)]);
    }

    #[test]
    fn a_failed_benchmark_is_tried_again_after_a_day() {
        let mut scores = Scores::default();
        scores.note(&adapter("550"), Err("the driver crashed".to_owned()));
        assert!(scores.settled(&adapter("550")));
        assert_eq!(scores.of(&adapter("550")), None);
        scores.entries[0].measured_unix_s -= RETRY.as_secs();
        assert!(!scores.settled(&adapter("550")));
    }

    #[test]
    fn an_invalid_or_damaged_file_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("scores.json");
        let mut scores = Scores::default();
        scores.note(&adapter("550"), Ok(Score { gflops: 1e300, gbytes_per_s: 1.0 }));
        scores.write(&path);
        assert_eq!(Scores::read(&path).entries.len(), 0);
        fs::write(&path, b"{\"entries\": [").unwrap();
        assert_eq!(Scores::read(&path).entries.len(), 0);
    }

    #[test]
    fn golden_scores() {
        let entry = |result| Entry {
            adapter: "NVIDIA H200".to_owned(),
            driver: "NVIDIA 550.54".to_owned(),
            fnode: "0.1.0".to_owned(),
            measured_unix_s: 1_700_000_000,
            result,
        };
        let score = Score { gflops: 60_000.5, gbytes_per_s: 4_000.0 };
        let scores = Scores { entries: vec![entry(Ok(score)), entry(Err("the driver crashed".to_owned()))] };
        let text = serde_json::to_string(&scores).unwrap();
        check("exec.Scores", &[Sample::text("scores.json", &scores, &text)]);
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("scores.json");
        attack_lenient("scores.json", text.as_bytes(), 20, |bytes| {
            fs::write(&path, bytes).unwrap();
            let scores = Scores::read(&path);
            assert!(
                scores
                    .entries
                    .iter()
                    .all(|entry| entry.result.as_ref().is_ok_and(Score::is_plausible) || entry.result.is_err())
            );
            !scores.entries.is_empty()
        });
    }
}
