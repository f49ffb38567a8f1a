//! Decides which parameters and metrics come first in all tables. Training scripts log all their options, often more
//! than a hundred, and nearly all of them have their default.
//!
//! The web UI sorts columns that it has never sent to the node, so `node/web/src/core/relevance.js` has the rules for
//! names too. `node/web/tests/support/relevance.json` tests both.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::{JobLine, columns};

/// Parameters that describe most training runs.
const WELL_KNOWN: &str = "model model_name_or_path dataset lr learning_rate batch_size per_device_train_batch_size \
    epochs num_train_epochs opt optimizer weight_decay seed";
/// Parts of the names of metrics, and whole words in them. Low values of these are good.
const LOSSES: (&str, &str) = ("loss error perplexity latency", "mse rmse mae mape wer cer fid nll ppl");
const SCORES: (&str, &str) =
    ("accuracy score reward precision recall", "acc auc auroc f1 top1 map iou miou dice r2 bleu return");
const SPEEDS: (&str, &str) = ("runtime per_sec throughput latency duration", "time fps flos");
const COUNTERS: &str = "epoch epochs step steps global_step iter iters iteration iterations";

/// Why a parameter matters, the best reason first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Relevance {
    /// The user has given different values.
    Varied,
    Differs,
    Given,
    WellKnown,
    /// Only some of the jobs that have parameters have this one.
    Partial,
}

/// What the name of a parameter says about it, the most important first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ParamKind {
    WellKnown,
    Other,
    /// Where a run writes, or what it is called. That differs in every run, and explains no result.
    Place,
}

/// What the name of a metric says about it, the most important first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MetricKind {
    HeldOutScore,
    /// Its name does not say on which data it was measured. Most such scores are the results of an evaluation.
    Score,
    HeldOutLoss,
    TrainingScore,
    Loss,
    Other,
    Speed,
    Counter,
}

/// Lower is more important, and `None` is noise. For the same reason, more different values come first.
#[must_use]
pub fn of_param(name: &str, jobs: &[JobLine]) -> Option<(Relevance, Reverse<usize>, ParamKind)> {
    let values: Vec<_> =
        jobs.iter().filter_map(|job| job.tracking.params.get(name).or(job.command_params.get(name))).collect();
    let different = values.iter().map(ToString::to_string).collect::<BTreeSet<_>>().len();
    let kind = param_kind(name);
    let is_given = jobs.iter().any(|job| gives(job, name));
    let reason = match (different > 1 && kind != ParamKind::Place, is_given) {
        (true, true) => Some(Relevance::Varied),
        (true, false) => Some(Relevance::Differs),
        (false, true) => Some(Relevance::Given),
        _ if kind == ParamKind::WellKnown => Some(Relevance::WellKnown),
        _ => (values.len() < jobs.iter().filter(|job| !job.tracking.params.is_empty()).count())
            .then_some(Relevance::Partial),
    };
    Some((reason?, Reverse(different), kind))
}

/// Whether the user has chosen the value of a parameter for this job.
fn gives(job: &JobLine, name: &str) -> bool {
    let wanted = key(name);
    let mut options = job.command.iter().flat_map(|word| word.split(' ')).filter(|word| word.contains(['-', '=']));
    job.tracking.input_params.as_ref().is_some_and(|given| given.get(name).is_some())
        || options.any(|option| key(option) == wanted)
}

#[must_use]
pub fn param_kind(name: &str) -> ParamKind {
    let key = key(name);
    if WELL_KNOWN.split(' ').any(|known| known == key) {
        ParamKind::WellKnown
    } else if proto::experiment::configuration::PLACES.contains(&key.as_str()) {
        ParamKind::Place
    } else {
        ParamKind::Other
    }
}

/// `batch_size` for `--batch-size`, for `+data.batch_size=8` and for `data/batch_size`.
fn key(word: &str) -> String {
    let name = word.split('=').next().and_then(|name| name.rsplit(['.', '/', ':']).next()).unwrap_or(word);
    name.trim_start_matches(['-', '+']).replace('-', "_")
}

/// Whether `word` is in `name` with no letter directly before or after it.
fn has_word(name: &str, word: &str) -> bool {
    let is_letter = |c: char| c.is_ascii_alphabetic();
    name.match_indices(word)
        .any(|(at, _)| !name[..at].ends_with(is_letter) && !name[at + word.len()..].starts_with(is_letter))
}

fn is_one_of(name: &str, (parts, words): (&str, &str)) -> bool {
    parts.split(' ').any(|part| name.contains(part)) || words.split(' ').any(|word| has_word(name, word))
}

/// -1 for the name of a loss, 1 for that of a score, and otherwise 0. It only orders columns.
fn direction(name: &str) -> i8 {
    let name = name.to_lowercase();
    // A search of scikit-learn logs `std_test_score`, `mean_score_time` and `rank_test_score`.
    if has_word(&name, "std") || name.ends_with("_time") {
        0
    } else if name.starts_with("rank_") || is_one_of(&name, LOSSES) {
        -1
    } else {
        i8::from(is_one_of(&name, SCORES))
    }
}

#[must_use]
pub fn metric_kind(name: &str) -> MetricKind {
    let name = name.to_lowercase();
    let last_part = name.rsplit('/').next().unwrap_or_default();
    let is_held_out = name.contains("val") || name.contains("test");
    match (direction(&name), is_held_out) {
        _ if COUNTERS.split(' ').any(|counter| counter == last_part) => MetricKind::Counter,
        _ if is_one_of(&name, SPEEDS) && !name.contains("loss") => MetricKind::Speed,
        (1, true) => MetricKind::HeldOutScore,
        (-1, true) => MetricKind::HeldOutLoss,
        (1, false) if name.contains("train") => MetricKind::TrainingScore,
        (1, false) => MetricKind::Score,
        (-1, false) => MetricKind::Loss,
        _ => MetricKind::Other,
    }
}

/// The metrics with numbers that these jobs have, the most important first.
#[must_use]
pub fn main_metrics(jobs: &[JobLine]) -> Vec<&str> {
    let all = jobs.iter().flat_map(|job| &job.tracking.metrics);
    let numeric = all.filter(|(_, metric)| columns::number(&metric.value()).is_some());
    let ranked: BTreeSet<_> = numeric.map(|(name, _)| (metric_kind(name), name.as_str())).collect();
    ranked.into_iter().map(|(_, name)| name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(serde::Deserialize)]
    struct SharedCases {
        metrics: Vec<(String, String, i8)>,
        params: Vec<(String, String)>,
    }

    #[test]
    fn names_mean_the_same_as_in_the_web_ui() {
        let text = include_str!("../../../../web/tests/support/relevance.json");
        let cases: SharedCases = serde_json::from_str(text).unwrap();
        for (name, kind, sign) in cases.metrics {
            assert_eq!((format!("{:?}", metric_kind(&name)), direction(&name)), (kind, sign), "{name}");
        }
        for (name, kind) in cases.params {
            assert_eq!(format!("{:?}", param_kind(&name)), kind, "{name}");
        }
    }
}
