//! Joins the curves of the attempts of a job. An attempt that continues from a checkpoint starts with the data points of
//! the earlier ones in its track file. Where it repeats steps, its points replace theirs, as in TensorBoard.

use std::collections::BTreeMap;
use std::io::{self, BufRead, Write};

use crate::line::{PROGRESS_METRIC, TrackLine, parse};

/// A point without a step belongs to a save if it follows within this time, in milliseconds.
const AFTER_SAVE_MS: u64 = 50;
/// So many metrics are enough to see whether an attempt has begun again.
const BEGINNINGS_MAX: usize = 100;

/// Writes the start of the track file for an attempt that continues from a checkpoint. `earlier` is the track file in
/// the checkpoint, and `saved_unix_ms` is the time of the save.
///
/// Points with automatic steps would not be replaced, so those of work after the save are left out here.
///
/// # Errors
/// Any I/O error.
pub fn continue_track(earlier: impl BufRead, saved_unix_ms: u64, track: &mut impl Write) -> io::Result<()> {
    let mut previous_unix_ms = BTreeMap::new();
    for line in earlier.split(b'\n') {
        let line = line?;
        let is_kept = match parse(&line) {
            Some(TrackLine::Metric { key, step, at_unix_ms, origin, .. })
                if step.is_none() || origin.is_some_and(|origin| origin.is_counted) =>
            {
                let source = origin.map(|origin| origin.source);
                let previous = previous_unix_ms.insert((key, source), at_unix_ms).unwrap_or(0);
                let (before, after) =
                    (saved_unix_ms.saturating_sub(previous), at_unix_ms.saturating_sub(saved_unix_ms));
                after == 0 || (after < AFTER_SAVE_MS && after * 10 < before)
            }
            Some(TrackLine::Reading { key, .. }) => key != PROGRESS_METRIC,
            Some(
                TrackLine::Metric { .. }
                | TrackLine::Received(..)
                | TrackLine::Source(..)
                | TrackLine::Choice(..)
                | TrackLine::Resumed,
            ) => true,
            _ => false,
        };
        if is_kept {
            track.write_all(&line)?;
            track.write_all(b"\n")?;
        }
    }
    track.write_all(b"[\"R\"]\n")
}

/// Finds the points of a track file that later attempts have replaced.
#[derive(Debug, Default)]
pub(super) struct Replacements {
    /// Number of [`TrackLine::Resumed`] lines so far.
    pub(super) attempt: u32,
    /// For each metric, the first step of each attempt that has continued.
    first_steps: BTreeMap<String, BTreeMap<u32, i64>>,
    /// Whether points that were already read have turned out to be replaced.
    pub(super) must_read_again: bool,
    /// The very first step of each metric.
    beginnings: BTreeMap<String, i64>,
    /// For each attempt that has continued: the step at which all its metrics have begun again, if they have.
    restarts: BTreeMap<u32, Option<i64>>,
}

impl Replacements {
    pub(super) fn restart(&self) -> Option<i64> {
        *self.restarts.get(&self.attempt)?
    }

    /// Whether this point is replaced. `last_step` is the step of the metric's point before it.
    pub(super) fn is_replaced(&mut self, key: &str, step: i64, last_step: Option<i64>) -> bool {
        if last_step.is_none() && self.beginnings.len() < BEGINNINGS_MAX {
            self.beginnings.entry(key.to_owned()).or_insert(step);
        }
        if self.attempt > 0 && self.first_steps.get(key).is_none_or(|steps| !steps.contains_key(&self.attempt)) {
            self.first_steps.entry(key.to_owned()).or_default().insert(self.attempt, step);
            self.must_read_again |= last_step.is_some_and(|last| step <= last);
            if let Some(&first) = self.beginnings.get(key).filter(|&&first| last_step.is_some_and(|last| first < last))
            {
                self.restarts.entry(self.attempt).or_insert(Some(step)).take_if(|_| first < step);
            }
        }
        self.first_steps.get(key).is_some_and(|steps| steps.range(self.attempt + 1..).any(|(_, &first)| first <= step))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Series, TrackReader};

    /// Each attempt logs these steps at these times, and saves at the given time. Returns steps and attempts.
    fn curve(attempts: &[(&[(&str, f64)], u64)]) -> Vec<(i64, f64)> {
        let (dir, mut track) = (tempfile::tempdir().unwrap(), Vec::new());
        for (number, (points, saved_unix_ms)) in attempts.iter().enumerate() {
            points.iter().for_each(|(step, at)| writeln!(track, r#"["m","loss",{number},{step},{at}]"#).unwrap());
            continue_track(&*std::mem::take(&mut track), *saved_unix_ms, &mut track).unwrap();
        }
        std::fs::write(dir.path().join("track"), track).unwrap();
        let sealed = TrackReader::new(&dir.path().join("track"), &dir.path().join("series")).seal().unwrap();
        let series = Series::open(std::fs::File::open(sealed.series.unwrap()).unwrap()).unwrap();
        let points = series.page("loss", 0, 100).unwrap().unwrap().points;
        assert_eq!((sealed.summary.metrics["loss"].count as usize, sealed.summary.left_out), (points.len(), 0));
        points.iter().map(|point| (point.step, point.value)).collect()
    }

    #[test]
    fn repeated_steps_replace_those_of_earlier_attempts() {
        let first = [("0", 1.0), ("1", 2.0), ("2", 3.0), ("3", 4.0)];
        let joined = curve(&[(&first, 0), (&[("2", 5.0), ("3", 6.0), ("4", 7.0)], 0), (&[("3", 8.0)], 0)]);
        assert_eq!(joined, [(0, 0.0), (1, 0.0), (2, 1.0), (3, 2.0)]);
    }

    #[test]
    fn automatic_steps_go_on_after_the_save() {
        let first = [("null", 1.0), ("null", 2.0), ("null", 3.0)];
        for saved_unix_ms in [2_010, 1_990] {
            assert_eq!(curve(&[(&first, saved_unix_ms), (&[("null", 9.0)], 9_000)]), [(0, 0.0), (1, 0.0), (2, 1.0)]);
        }
    }
}
