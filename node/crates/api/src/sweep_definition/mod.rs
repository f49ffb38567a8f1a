//! Reads the definition of a sweep as users write it, and refuses every mistake with its place. The format is a
//! superset of W&B's `sweep.yaml`. The server and the command line both use this code.

mod distribution;
mod field;
mod grid;
mod pinned;
mod scheduler;
mod space;
#[cfg(test)]
mod tests;

use std::fmt;

use proto::model::job::{ARRAY_MAX, IndexRanges};
use proto::model::statistic::Statistic;
use proto::sweep::{Definition, Goal, Objective, Params, Sampler, Scheduler, Search, command, tpe};

use self::field::Field;
pub use self::pinned::check_pinned;
use crate::error::ErrorBody;
use crate::sweep::{PreviewRequest, SweepPreview, TrialSample};
use crate::text::duration::{self, CapitalM, UNCLEAR_UNIT};

/// Maximum size of a definition as JSON. It must fit into one log entry with the rest of the submission.
pub const DEFINITION_BYTES_MAX: usize = 150 << 10;
/// Maximum size of the parameters of one trial as JSON.
pub const TRIAL_BYTES_MAX: usize = 32 << 10;
const TRIALS_DEFAULT: u32 = 100;
const STARTUP_TRIALS_DEFAULT: u32 = 10;
const WARM_STARTS_MAX: usize = 16;
const SAMPLES_DEFAULT: u32 = 10;
const SAMPLES_MAX: u32 = 1_000;
const SECONDS_MAX: u64 = 365 * 24 * 3_600;

const KEYS: [&str; 14] = [
    "method",
    "metric",
    "parameters",
    "constraints",
    "max_trials",
    "run_cap",
    "max_concurrent",
    "max_time",
    "max_failures",
    "seed",
    "startup_trials",
    "warm_start",
    "first_trials",
    "early_terminate",
];
/// Keys of a sweep file that describe the job. The client removes them.
const JOB_KEYS: [&str; 10] =
    ["name", "description", "project", "program", "command", "warm", "resources", "env", "retries", "timeout"];
/// Keys of W&B that have no meaning here.
const IGNORED_KEYS: [&str; 4] = ["entity", "apiVersion", "kind", "controller"];

#[derive(Clone, Debug, PartialEq)]
pub struct ParsedDefinition {
    /// Its `warm_start` is still empty.
    pub definition: Definition,
    /// Number of trials; at least 1.
    pub trials: u32,
    /// Names or ids of earlier sweeps, which the server must look up.
    pub warm_start: Vec<String>,
    /// Says that the space has fewer combinations than `max_trials`.
    pub warning: Option<String>,
}

/// A mistake in a definition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DefinitionError {
    /// The keys and list indices that lead to the mistake. Empty if it concerns the whole definition.
    pub path: Vec<String>,
    pub message: String,
    /// What to do.
    pub hint: String,
}

impl fmt::Display for DefinitionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.path.is_empty() {
            write!(f, "{}: ", field::shorten(&self.path.join(".")))?;
        }
        f.write_str(&self.message)
    }
}

impl std::error::Error for DefinitionError {}

impl From<DefinitionError> for ErrorBody {
    fn from(error: DefinitionError) -> Self {
        Self::bad_input(error.to_string(), error.hint)
    }
}

type Result<T, E = DefinitionError> = std::result::Result<T, E>;

/// Checks a definition and fills in its defaults.
///
/// # Errors
/// The first mistake that is found.
pub fn parse(value: &serde_json::Value) -> Result<ParsedDefinition> {
    let root = Field::root(value);
    root.allow_keys(&[KEYS.as_slice(), &JOB_KEYS].concat(), &IGNORED_KEYS).map_err(|mut error| {
        if error.path.is_empty() {
            error.hint = "a definition has keys such as method, metric and parameters".to_owned();
        }
        error
    })?;
    if let Some(key) = JOB_KEYS.iter().find_map(|key| root.get(key)) {
        return Err(key.error("this key describes the job, not the search", "set it in the job of the request"));
    }
    let mut definition = Definition {
        space: space::read(&root)?,
        objective: root.read("metric", objective)?,
        scheduler: root.read("early_terminate", scheduler::read)?,
        seed: root.read("seed", |seed| seed.whole(0, u64::MAX))?.unwrap_or(0),
        max_concurrent: root.read("max_concurrent", count)?,
        max_seconds: root.read("max_time", seconds)?,
        max_failures: root.read("max_failures", count)?,
        ..Definition::default()
    };
    let first = root.read("first_trials", |list| pinned::read_list(list, &definition.space))?.unwrap_or_default();
    let limit = root.either("max_trials", "run_cap")?;
    definition.search = search(&root, &definition, &first, limit.as_ref().map(count).transpose()?)?;
    definition.pinned = (0..).zip(first).collect();
    let trials = trials(&root, limit.as_ref(), &definition)?;
    let (trials, warning) = fit_to_space(&root, &mut definition, trials, limit.is_some());
    if definition.scheduler.is_some() && definition.objective.is_none() {
        return Err(root.error_at("early_terminate", "trials cannot be compared without a metric", METRIC_HINT));
    }
    let warm_start = root.read("warm_start", warm_start)?.unwrap_or_default();
    let bytes = json_bytes(&definition);
    if bytes > DEFINITION_BYTES_MAX {
        let key = if json_bytes(&definition.pinned) > bytes / 2 { "first_trials" } else { "parameters" };
        return Err(too_large(&root, key, bytes));
    }
    Ok(ParsedDefinition { definition, trials, warm_start, warning })
}

/// The number of trials of a sweep, and its first trials. For TPE they are those that it tries before it has results.
///
/// # Errors
/// Those of [`parse`].
pub fn preview(request: &PreviewRequest) -> Result<SweepPreview> {
    let ParsedDefinition { definition, trials, warning, .. } = parse(&request.definition)?;
    let sample = |number| {
        let params = definition.generate(number);
        TrialSample { number, command: command::fill(&request.command, &definition.space, &params, true), params }
    };
    let shown = request.samples.unwrap_or(SAMPLES_DEFAULT).min(SAMPLES_MAX).min(trials);
    let mut warnings = distribution::warnings(&Field::root(&request.definition), "");
    warnings.extend(warning);
    Ok(SweepPreview { trials, samples: (0..shown).map(sample).collect(), warnings })
}

const METRIC_HINT: &str = "add for example `metric: {name: loss, goal: minimize}`";

fn search(root: &Field, definition: &Definition, first: &[Params], limit: Option<u32>) -> Result<Search> {
    let method = root.read("method", |method| method.one_of(&["grid", "random", "sobol", "tpe", "bayes"]))?;
    let is_tpe = matches!(method, Some("tpe" | "bayes"));
    let is_set = |field: &Field| field.value.as_array().is_none_or(|list| !list.is_empty());
    if let Some(key) = ["startup_trials", "warm_start"].iter().filter_map(|key| root.get(key)).find(is_set)
        && !is_tpe
    {
        return Err(key.error("only the method tpe learns from results", "add `method: tpe`, or remove this key"));
    }
    if is_tpe && definition.objective.is_none() {
        return Err(root.error_at("method", "this method needs a metric to learn from", METRIC_HINT));
    }
    let startup_trials = root.read("startup_trials", |field| field.whole(0, ARRAY_MAX))?;
    Ok(match method {
        _ if definition.space.parameters.is_empty() => Search::Random,
        Some("grid") => Search::Grid { points: grid::points(root, &definition.space, first, limit)? },
        Some("sobol") => Search::Sobol,
        _ if is_tpe => Search::Tpe { startup_trials: startup_trials.map_or(STARTUP_TRIALS_DEFAULT, |n| n as u32) },
        _ => Search::Random,
    })
}

fn trials(root: &Field, limit: Option<&Field>, definition: &Definition) -> Result<u32> {
    let (wanted, first) = (limit.map(count).transpose()?, definition.pinned.len() as u32);
    let trials = match &definition.search {
        Search::Grid { points } => wanted.unwrap_or(u32::MAX).min(points.len() as u32),
        _ if definition.space.parameters.is_empty() => wanted.unwrap_or(first),
        _ => wanted.unwrap_or(TRIALS_DEFAULT.max(first)),
    };
    let place = limit.unwrap_or(root);
    if definition.space.parameters.is_empty() && (first == 0 || trials > first) {
        let hint = "add for example `parameters: {lr: [0.1, 0.01]}`, or list every trial in first_trials";
        return Err(root.error("the sweep has no parameters to search", hint));
    }
    if trials < first {
        return Err(place.error(format!("first_trials alone has {first} trials"), format!("write at least {first}")));
    }
    if trials < 2 && matches!(definition.scheduler, Some(Scheduler::Population { .. })) {
        return Err(place.error("a population needs at least 2 trials", "raise max_trials, or add values"));
    }
    Ok(trials)
}

/// Lets a search end when its space is used up. Returns the number of trials, and a warning.
fn fit_to_space(root: &Field, definition: &mut Definition, trials: u32, is_given: bool) -> (u32, Option<String>) {
    let Some(points) = combinations(root, definition).filter(|points| points.len() < u64::from(trials)) else {
        return (trials, None);
    };
    let count = points.len() as u32;
    let cause = format!("the parameters have only {count} combination{}", if count == 1 { "" } else { "s" });
    match definition.search {
        Search::Tpe { .. } => (count, is_given.then(|| format!("{cause}, so the sweep ends before {trials} trials"))),
        // Independent draws may be wanted, for example to measure noise.
        _ if is_given => {
            (trials, Some(format!("{cause}, so {trials} trials repeat some; `method: grid` tries each once")))
        }
        _ => {
            definition.search = Search::Grid { points };
            (count, None)
        }
    }
}

/// All points of a small space. Members of a population may begin with the same parameters, so they have no such limit.
fn combinations(root: &Field, definition: &Definition) -> Option<IndexRanges> {
    let Definition { space, search, scheduler, pinned, .. } = definition;
    if space.parameters.is_empty()
        || matches!(search, Search::Grid { .. })
        || matches!(scheduler, Some(Scheduler::Population { .. }))
        || Sampler::new(space).grid_size()? > tpe::TRIED_MAX as u64
    {
        return None;
    }
    grid::points(root, space, &pinned.values().cloned().collect::<Vec<_>>(), None).ok()
}

fn objective(field: &Field) -> Result<Objective> {
    let name = if field.value.is_object() {
        field.allow_keys(&["name", "goal", "target", "summary"], &["impute", "impute_while_running"])?;
        field.require("name", METRIC_HINT)?
    } else {
        field.clone()
    };
    let goal = field.read("goal", |goal| goal.one_of(&["minimize", "maximize"]))?;
    let (summary, metric) = match field.read("summary", |summary| summary.one_of(&["last", "min", "max"]))? {
        Some(summary) => (Statistic::of_prefix(summary), name.name()?),
        None => Statistic::split(name.name()?),
    };
    let goal = match (goal, summary) {
        (Some("maximize"), _) | (None, Some(Statistic::Max)) => Goal::Maximize,
        (Some(_), _) | (None, Some(Statistic::Min)) => Goal::Minimize,
        (None, _) => {
            let hint = format!("write `metric: {{name: {metric}, goal: minimize}}`, or `goal: maximize`");
            return Err(field.error("needs a goal", hint));
        }
    };
    Ok(Objective { metric: metric.to_owned(), goal, summary, target: field.read("target", Field::number)? })
}

fn warm_start(field: &Field) -> Result<Vec<String>> {
    let names = field.one_or_many();
    if names.len() > WARM_STARTS_MAX {
        return Err(
            field.error(format!("{} sweeps are too many", names.len()), format!("name at most {WARM_STARTS_MAX}"))
        );
    }
    names.iter().map(|name| name.name().map(str::to_owned)).collect()
}

/// A number of trials.
fn count(field: &Field) -> Result<u32> {
    field.whole(1, ARRAY_MAX).map(|count| count as u32)
}

fn seconds(field: &Field) -> Result<u64> {
    let written = field.value.as_str().map(|text| duration::parse(text, CapitalM::Unclear));
    if let Some((cause, hint)) = written.as_ref().and_then(|it| it.as_ref().err()?.split_once("; "))
        && cause.starts_with(UNCLEAR_UNIT)
    {
        return Err(field.error(cause, hint));
    }
    match field.number().ok().or_else(|| Some(written?.ok()?.as_secs_f64())) {
        Some(seconds) if seconds > 0.0 && seconds <= SECONDS_MAX as f64 => Ok(seconds.ceil() as u64),
        _ => Err(field.expected("a duration from 1 second to 365 days", "write for example 90s, 15m, 2h or 3d")),
    }
}

fn json_bytes(value: &impl serde::Serialize) -> usize {
    serde_json::to_vec(value).map_or(usize::MAX, |bytes| bytes.len())
}

fn too_large(root: &Field, key: &str, bytes: usize) -> DefinitionError {
    let message =
        format!("the definition has {} KiB, but the limit is {}", bytes.div_ceil(1024), DEFINITION_BYTES_MAX >> 10);
    root.error_at(key, message, "use ranges instead of long lists, or split the sweep")
}
