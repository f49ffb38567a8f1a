//! `--each-checkpoint`: which evaluation starts next, and how the scores join the curves of the training.
//!
//! The submitted job is the **last** evaluation of its series, and waits for the end of the training. Until then, nodes
//! submit copies of it, one at a time. Each job takes the checkpoint that is the newest at its start.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::history::event::{Event, Mark};
use crate::history::record::{Checkpoint, Marks};
use crate::model::codec::{from_text, to_text};
use crate::model::track::{Float, MetricSummary, Scalar, Summary};
use crate::{Collection, GroupId, GroupSpec, JobId};

/// The evaluations whose end has not been dealt with, by their ids.
pub const OPEN: Collection<bool> = Collection::json("open-evaluations");
/// The start of a tag of the training. The id of an evaluation follows.
const SCORES_TAG: &str = "fnode=scores ";
/// The same, for each last evaluation.
const SERIES_TAG: &str = "fnode=series ";
/// The tag of an evaluation with the time of its checkpoint.
const SAVE_TAG: &str = "fnode=save";

/// What one evaluation has logged last.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct CheckpointScores {
    /// The id of the first submitted job of its series.
    pub series: String,
    pub name: String,
    pub saved_unix_ms: u64,
    pub step: i64,
    /// The numbers as texts, because JSON has no NaN.
    pub values: BTreeMap<String, String>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ScorePoint {
    pub step: i64,
    pub at_unix_ms: u64,
    pub value: f64,
}

/// By the id and the name of a series, and by step.
type PointsBySeries<'a> = BTreeMap<(&'a str, &'a str), BTreeMap<i64, ScorePoint>>;

fn tag(job: JobId, key: String, value: Option<String>) -> Event {
    let mark = match value {
        Some(value) => Mark::Tagged { key, value },
        None => Mark::Untagged { key },
    };
    Event::Marked { job, mark }
}

/// `None` takes the scores of `evaluation` out of the curves.
#[must_use]
pub fn scores_event(training: JobId, evaluation: GroupId, scores: Option<&CheckpointScores>) -> Event {
    tag(training, format!("{SCORES_TAG}{evaluation}"), scores.map(to_text))
}

#[must_use]
pub fn series_event(training: JobId, last: GroupId) -> Event {
    tag(training, format!("{SERIES_TAG}{last}"), Some(String::new()))
}

#[must_use]
pub fn save_event(evaluation: JobId, saved_unix_ms: u64) -> Event {
    tag(evaluation, SAVE_TAG.to_owned(), Some(saved_unix_ms.to_string()))
}

impl Marks {
    fn tags_after<'a>(&'a self, start: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.tags.iter().filter_map(move |(key, (_, value))| Some((key.strip_prefix(start)?, value.as_deref()?)))
    }

    /// Of a training, from the oldest evaluation to the newest.
    pub fn scores(&self) -> impl Iterator<Item = CheckpointScores> + '_ {
        self.tags_after(SCORES_TAG).filter_map(|(_, text)| from_text(text))
    }

    /// The last evaluation of each series of a training.
    pub fn evaluators(&self) -> impl Iterator<Item = GroupId> + '_ {
        self.tags_after(SERIES_TAG).filter_map(|(id, _)| id.parse().ok())
    }

    /// When the checkpoint of an evaluation was saved.
    #[must_use]
    pub fn evaluated_save(&self) -> Option<u64> {
        self.tags.get(SAVE_TAG)?.1.as_ref()?.parse().ok()
    }
}

/// The series of the evaluation `id`.
#[must_use]
pub fn series_of(id: GroupId, spec: &GroupSpec) -> GroupId {
    spec.options.evaluation_series.unwrap_or(id)
}

#[must_use]
pub fn is_last(spec: &GroupSpec) -> bool {
    spec.after.iter().any(|dependency| Some(dependency.on) == spec.options.each_checkpoint)
}

/// The id of the copy of the evaluation `last` that is due for the `newest` checkpoint of a running training. All nodes
/// get the same id, so a checkpoint never starts two jobs. `None` if the series already has its scores.
#[must_use]
pub fn due(last: GroupId, spec: &GroupSpec, training: &Marks, newest: &Checkpoint) -> Option<GroupId> {
    let series = series_of(last, spec).to_string();
    if training.scores().any(|scores| scores.series == series && scores.saved_unix_ms == newest.saved_unix_ms) {
        return None;
    }
    let hash = blake3::hash(format!("{last} {}", newest.saved_unix_ms).as_bytes());
    Some(GroupId::v7(newest.saved_unix_ms.max(last.unix_ms() + 1), *hash.as_bytes().first_chunk()?))
}

/// The curves of `scores`, by their names. Of two scores at one step, the later in the list counts.
///
/// A metric that the training logs itself, or that several series log, begins with the name of its series.
#[must_use]
pub fn curves(scores: &[CheckpointScores], own: Option<&Summary>) -> BTreeMap<String, Vec<ScorePoint>> {
    let mut by_metric: BTreeMap<&str, PointsBySeries<'_>> = BTreeMap::new();
    for CheckpointScores { series, name, saved_unix_ms, step, values } in scores {
        for (metric, value) in values.iter().filter_map(|(metric, text)| Some((metric, text.parse().ok()?))) {
            let points = by_metric.entry(metric).or_default().entry((series, name)).or_default();
            points.insert(*step, ScorePoint { step: *step, at_unix_ms: *saved_unix_ms, value });
        }
    }
    let is_own = |name: &str| own.is_some_and(|summary| summary.metrics.contains_key(name));
    let mut curves = BTreeMap::new();
    for (metric, all) in by_metric {
        let (is_plain, mut taken) = (all.len() == 1 && !is_own(metric), BTreeSet::new());
        for ((_, name), points) in all {
            let name = if name.is_empty() { "eval" } else { name };
            let numbered = (2..=u32::MAX).map(|number| format!("{name}-{number}/{metric}"));
            let mut names =
                is_plain.then(|| metric.to_owned()).into_iter().chain([format!("{name}/{metric}")]).chain(numbered);
            let free = names.find(|name| !is_own(name) && taken.insert(name.clone()));
            curves.extend(free.map(|name| (name, points.into_values().collect())));
        }
    }
    curves
}

/// The `own` summary of a training with the curves of its `scores`.
#[must_use]
pub fn with_scores(own: &Summary, scores: &[CheckpointScores]) -> Summary {
    let mut joined = own.clone();
    for (name, points) in curves(scores, Some(own)) {
        let scalar = |point: &ScorePoint| Scalar::Number(Float::from(point.value));
        let Some((first, later)) = points.split_first() else { continue };
        let mut metric = MetricSummary::of(scalar(first), first.step, first.at_unix_ms);
        later.iter().for_each(|point| metric.push(scalar(point), point.step, point.at_unix_ms));
        joined.metrics.insert(name, metric);
    }
    joined
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scores(series: &str, step: i64, values: &[(&str, &str)]) -> CheckpointScores {
        let values = values.iter().map(|(name, text)| ((*name).to_owned(), (*text).to_owned())).collect();
        CheckpointScores { series: series.to_owned(), step, values, ..CheckpointScores::default() }
    }

    #[test]
    fn no_curve_mixes_the_training_and_a_series_or_two_series() {
        let loss = MetricSummary::of(Scalar::Number(9.0.into()), 0, 0);
        let own = Summary { metrics: [("loss".to_owned(), loss)].into(), ..Summary::default() };
        let all = [
            scores("a", 20, &[("loss", "1"), ("acc", "2"), ("bleu", "0")]),
            scores("a", 10, &[("loss", "3")]),
            scores("b", 10, &[("acc", "4")]),
            scores("a", 20, &[("bleu", "inf")]),
        ];
        let pairs = |points: Vec<ScorePoint>| Vec::from_iter(points.iter().map(|it| (it.step, it.value)));
        let found = Vec::from_iter(curves(&all, Some(&own)).into_iter().map(|(name, points)| (name, pairs(points))));
        let expected = [
            ("bleu", vec![(20, f64::INFINITY)]),
            ("eval-2/acc", vec![(10, 4.0)]),
            ("eval/acc", vec![(20, 2.0)]),
            ("eval/loss", vec![(10, 3.0), (20, 1.0)]),
        ];
        assert_eq!(found, expected.map(|(name, points)| (name.to_owned(), points)));
    }
}
