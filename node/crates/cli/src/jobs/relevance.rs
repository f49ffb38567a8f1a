//! Decides which parameters and metrics a terminal shows first. Training scripts log all their options, often more
//! than a hundred, and nearly all of them have their default.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use api::job::JobLine;

/// Parameters that describe most training runs.
const WELL_KNOWN: [&str; 12] = [
    "model",
    "model_name_or_path",
    "dataset",
    "lr",
    "learning_rate",
    "batch_size",
    "epochs",
    "num_train_epochs",
    "opt",
    "optimizer",
    "weight_decay",
    "seed",
];

/// Why a parameter matters, the best reason first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Relevance {
    /// The user has given different values.
    Varied,
    Differs,
    Given,
    WellKnown,
    /// Only some of the jobs that have parameters have this one.
    Partial,
}

/// Lower is more important. For the same reason, more different values come first, and then well-known names.
pub(super) fn of_param(name: &str, jobs: &[JobLine]) -> Option<(Relevance, Reverse<usize>, bool)> {
    let values: Vec<_> =
        jobs.iter().filter_map(|job| job.tracking.params.get(name).or(job.command_params.get(name))).collect();
    let key = key(name);
    let gives = |job: &JobLine| {
        let mut options = job.command.iter().flat_map(|word| word.split(' ')).filter(|word| word.contains(['-', '=']));
        job.tracking.input_params.as_ref().is_some_and(|given| given.get(name).is_some())
            || options.any(|option| self::key(option) == key)
    };
    let different = values.iter().map(ToString::to_string).collect::<BTreeSet<_>>().len();
    let is_known = WELL_KNOWN.contains(&key.as_str());
    let reason = match (different > 1, jobs.iter().any(gives)) {
        (true, true) => Some(Relevance::Varied),
        (true, false) => Some(Relevance::Differs),
        (false, true) => Some(Relevance::Given),
        _ if is_known => Some(Relevance::WellKnown),
        _ => (values.len() < jobs.iter().filter(|job| !job.tracking.params.is_empty()).count())
            .then_some(Relevance::Partial),
    };
    Some((reason?, Reverse(different), !is_known))
}

/// `batch_size` for `--batch-size`, for `+data.batch_size=8` and for `data/batch_size`.
fn key(word: &str) -> String {
    let name = word.split('=').next().and_then(|name| name.rsplit(['.', '/']).next()).unwrap_or(word);
    name.trim_start_matches(['-', '+']).replace('-', "_")
}

/// Lower is more important: the quality on held-out data, then that in training, then all others.
pub(super) fn of_metric(name: &str) -> (bool, bool) {
    let name = name.to_lowercase();
    let lacks = |words: &[&str]| !words.iter().any(|word| name.contains(word));
    (lacks(&["loss", "acc", "top1", "f1", "auc", "score", "reward", "return"]), lacks(&["val", "test"]))
}
