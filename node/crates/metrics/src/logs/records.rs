//! What JSON values mean: which of their numbers are metrics, and at which steps. Settings and samples are neither.

use proto::model::track::NAME_MAX;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use tables::DecimalMarks;

use super::columns::{Columns, has, is_metric, is_phase, is_quality, number, plain, words};

/// The keys of objects that hold the metrics. They are no part of the names.
const WRAPPERS: &str = "results result metrics scores history loghistory logs";
/// The last words in the keys of objects that hold settings.
const SETTING_GROUPS: &str = "config configs cfg args arguments kwargs params parameters hparams hyperparams \
    hyperparameters settings options meta metadata env versions";
/// The last words in the names of settings beside results.
const SETTINGS: &str = "seed lr size epochs layers dropout decay momentum weight coef scale threshold version id date";
/// A record with one of these keys describes a sample.
const SAMPLE_KEYS: &str = "prompt completion response question answer text input inputs label labels target prediction \
    doc docid image imageid obs observation action messages";
/// A file that the user has not named holds data if it has more single values.
const RESULTS_MAX: usize = 1_000;

/// What is known about a file before it is read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Expectation {
    /// `--metrics` names it.
    Named,
    /// Its name says that it has metrics, so theirs may be unusual.
    Metrics,
    Unknown,
}

pub(super) struct JsonPoint {
    pub(super) name: String,
    pub(super) value: f64,
    /// `None` for a result, which is no part of a curve.
    pub(super) step: Option<i64>,
}

/// One object of a log.
pub(super) struct JsonRecord {
    values: Vec<(String, f64)>,
    /// The name and the value.
    step: Option<(String, f64)>,
    /// `None` if the epoch is the step.
    epoch: Option<f64>,
    is_sample: bool,
    /// Whether a table with its keys would be a log.
    is_of_log: bool,
}

/// Gives the records of one log their steps.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct RecordSteps {
    are_given: bool,
    /// Whether a step was a fraction, or the steps begin anew in each epoch. From then on, each record is one step.
    are_counted: bool,
    last: Option<i64>,
    /// The epoch and the step of the last record that had both.
    in_epoch: Option<(i64, i64)>,
}

impl RecordSteps {
    pub(super) fn new(first: &[JsonRecord]) -> Self {
        Self { are_given: first.iter().any(JsonRecord::has_step), ..Self::default() }
    }

    fn next(&mut self, given: Option<f64>, epoch: Option<f64>) -> i64 {
        self.are_given |= given.is_some();
        self.are_counted |= given.is_some_and(|step| step.fract() != 0.0);
        if let Some((epoch, step)) = epoch.zip(given).map(|(epoch, step)| (epoch as i64, step as i64)) {
            self.are_counted |=
                self.in_epoch.replace((epoch, step)).is_some_and(|last| last.0 < epoch && step < last.1);
        }
        let step = match given {
            Some(step) if !self.are_counted => step as i64,
            None if self.are_given => self.last.unwrap_or(0),
            _ => self.last.map_or(0, |last| last.saturating_add(1)),
        };
        *self.last.insert(step)
    }
}

impl JsonRecord {
    pub(super) fn of(value: &Value) -> Option<Self> {
        Some(Self::of_fields(&fields(value.as_object()?)))
    }

    fn of_fields(fields: &[(String, &Value)]) -> Self {
        let columns = Columns::new(fields.iter().map(|(name, _)| name.clone()).collect());
        let count = |at: usize| {
            let value = fields[at].1;
            value
                .as_f64()
                .or_else(|| number(value.as_str()?.split('/').next()?, DecimalMarks::default()))
                .filter(|it| it.is_finite())
        };
        let phase = fields.iter().find_map(|(_, value)| value.as_str().map(str::trim).filter(|text| is_phase(text)));
        let others = fields.iter().enumerate().filter(|(at, _)| Some(*at) != columns.step);
        let values = others.filter_map(|(at, (key, value))| {
            let name =
                columns.pair.filter(|pair| pair.1 == at).and_then(|pair| fields[pair.0].1.as_str()).unwrap_or(key);
            Some((phase.map_or_else(|| name.to_owned(), |phase| format!("{phase}/{name}")), number_of(name, value)?))
        });
        Self {
            values: values.collect(),
            step: columns.step.and_then(|at| Some((fields[at].0.clone(), count(at)?))),
            epoch: columns.epoch.filter(|_| columns.epoch != columns.step).and_then(count),
            is_sample: fields.iter().any(|(name, _)| has(SAMPLE_KEYS, &plain(name))),
            is_of_log: columns.is_of_log(),
        }
    }

    pub(super) fn has_step(&self) -> bool {
        self.step.as_ref().is_some_and(|(name, _)| !is_setting(name) || self.has_quality())
    }

    pub(super) fn step(&self) -> Option<f64> {
        self.step.as_ref().map(|(_, step)| *step)
    }

    pub(super) fn has_quality(&self) -> bool {
        self.values.iter().any(|(name, _)| is_quality(name) && !is_setting(name))
    }

    pub(super) fn into_points(self, steps: &mut RecordSteps) -> Vec<JsonPoint> {
        // Logs often begin with the settings of their run.
        if self.values.is_empty() || (steps.are_given && !self.has_step() && !self.has_quality()) {
            return Vec::new();
        }
        let step = Some(steps.next(self.step.as_ref().map(|(_, step)| *step), self.epoch));
        let values = self.values.into_iter().chain(self.step.filter(|_| steps.are_counted));
        values.map(|(name, value)| JsonPoint { name, value, step }).collect()
    }
}

/// Whether records follow each other in time, and do not describe samples or models.
pub(super) fn are_log(records: &[JsonRecord], expectation: Expectation) -> bool {
    records.iter().filter(|record| !record.values.is_empty()).any(|record| match expectation {
        Expectation::Named => true,
        _ if record.is_sample => false,
        Expectation::Metrics if record.has_step() => true,
        _ => record.has_quality() && (record.is_of_log || record.has_step()),
    })
}

/// The results and the curves in the value of a whole file.
pub(super) fn of_document(document: &Value, expectation: Expectation) -> Vec<JsonPoint> {
    let object = match document {
        Value::Object(object) => object,
        Value::Array(list) if list.len() == 1 => return of_document(&list[0], expectation),
        _ => return of_list("", document, expectation),
    };
    let mut all = fields(object);
    let wrapped = object.iter().filter(|(key, value)| is_wrapper(key) && (value.is_object() || value[0].is_object()));
    let mut inner = Vec::new();
    wrapped.for_each(|(key, value)| add_field("", key, value, &mut inner));
    // What stands beside the results describes the run, unless it is clearly a result too.
    if inner.iter().any(|(name, value)| value.is_number() || !of_list(name, value, Expectation::Unknown).is_empty()) {
        all.retain(|(name, _)| is_quality(name) && object.contains_key(name) && !is_wrapper(name));
        all.extend(inner);
    }
    let mut points = of_columns(&all, expectation);
    let nested = if expectation == Expectation::Named { Expectation::Metrics } else { expectation };
    points.extend(all.iter().flat_map(|(name, value)| of_list(name, value, nested)));
    let is_named = expectation == Expectation::Named;
    let is_sample = all.iter().filter(|(name, _)| has(SAMPLE_KEYS, name)).count() > 1;
    all.retain(|(name, value)| number_of(name, value).is_some() && (is_named || !is_setting(name)));
    // A table of words has whole numbers, also for words such as "loss".
    let has_quality = all.iter().any(|(name, value)| is_quality(name) && (!value.is_i64() || all.len() == 1));
    if is_named || (all.len() <= RESULTS_MAX && !is_sample && (has_quality || expectation == Expectation::Metrics)) {
        let result =
            |(name, value): (String, &Value)| Some(JsonPoint { value: number_of(&name, value)?, name, step: None });
        points.extend(all.into_iter().filter_map(result));
    }
    points
}

/// The curves in a list of records.
fn of_list(name: &str, list: &Value, expectation: Expectation) -> Vec<JsonPoint> {
    let records: Vec<JsonRecord> = list.as_array().into_iter().flatten().filter_map(JsonRecord::of).collect();
    let mut points = if are_log(&records, expectation) { curves(records) } else { Vec::new() };
    if !name.is_empty() && !is_wrapper(name) {
        points.iter_mut().for_each(|point| point.name = format!("{name}/{}", point.name));
    }
    points
}

/// The curves in lists of numbers, as in the history of Keras. Other such lists have a value for each class or sample.
fn of_columns(fields: &[(String, &Value)], expectation: Expectation) -> Vec<JsonPoint> {
    let lists = fields.iter().filter_map(|(name, value)| Some((name, value.as_array()?)));
    let lists: Vec<_> = lists.filter(|(name, list)| list.iter().any(|it| number_of(name, it).is_some())).collect();
    let columns = Columns::new(lists.iter().map(|(name, _)| (*name).clone()).collect());
    let is_named = expectation == Expectation::Named && (lists.len() == fields.len() || columns.step.is_some());
    if !is_named
        && (!columns.is_of_log() || columns.names.iter().any(|name| words(name).any(|it| has("class sample", it))))
    {
        return Vec::new();
    }
    let steps: Vec<i64> =
        columns.step.and_then(|at| lists[at].1.iter().map(Value::as_i64).collect()).unwrap_or_default();
    let mut points = Vec::new();
    for (_, (name, list)) in lists.iter().enumerate().filter(|(at, _)| Some(*at) != columns.step || steps.is_empty()) {
        points.extend(list.iter().enumerate().filter_map(|(at, value)| {
            let step = if steps.len() == list.len() { steps[at] } else { i64::try_from(at).ok()? };
            Some(JsonPoint { value: number_of(name, value)?, name: (*name).clone(), step: Some(step) })
        }));
    }
    points
}

pub(super) fn curves(records: Vec<JsonRecord>) -> Vec<JsonPoint> {
    let mut steps = RecordSteps::new(&records);
    records.into_iter().flat_map(|record| record.into_points(&mut steps)).collect()
}

/// The values of an object and of the objects in it, without groups of settings. Nested names are joined with slashes.
fn fields(object: &Map<String, Value>) -> Vec<(String, &Value)> {
    let mut fields = Vec::new();
    for (key, value) in object {
        add_field("", key, value, &mut fields);
    }
    fields
}

fn add_field<'a>(prefix: &str, key: &str, value: &'a Value, fields: &mut Vec<(String, &'a Value)>) {
    match value {
        _ if key.is_empty() || prefix.len() + key.len() > NAME_MAX || key.ends_with("timestamp") => {}
        Value::Object(_) if ends_with(key, SETTING_GROUPS) => {}
        Value::Object(inner) => {
            let prefix = if prefix.is_empty() && is_wrapper(key) { String::new() } else { format!("{prefix}{key}/") };
            inner.iter().for_each(|(key, value)| add_field(&prefix, key, value, fields));
        }
        Value::Array(list) if list.len() == 1 && list[0].is_object() => add_field(prefix, key, &list[0], fields),
        _ => fields.push((format!("{prefix}{key}"), value)),
    }
}

/// Programs write a metric as text to round it, and JSON has no other form for NaN.
fn number_of(name: &str, value: &Value) -> Option<f64> {
    value
        .as_f64()
        .or_else(|| number(value.as_str()?, DecimalMarks::default()).filter(|it| !it.is_finite() || is_metric(name)))
}

fn is_wrapper(key: &str) -> bool {
    has(WRAPPERS, &plain(key))
}

fn is_setting(name: &str) -> bool {
    ends_with(name, SETTINGS) || plain(name) == "learningrate"
}

fn ends_with(name: &str, list: &str) -> bool {
    words(name).last().is_some_and(|word| has(list, word))
}
