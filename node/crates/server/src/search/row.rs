//! The row of a job in the search index, and the columns by which its values are read.

use std::borrow::Cow;
use std::collections::HashMap;

use api::error::ErrorBody;
use api::job::{JobLine, JobStatus, columns};
use api::track::{MetricInfo, ScriptError, TrackingInfo};
use proto::JobId;
use proto::experiment::marks::{MetricGoals, goal};
use proto::model::statistic::{MetricView, Statistic};
use proto::model::track::{SYSTEM_PREFIX, Scalar, Summary};
use serde_json::Value;

use crate::columns::cell::Cell;
use crate::columns::metric::{METRIC_KINDS, metric_cell};
use crate::describe::cached_run::CachedRun;
use crate::experiments::{Experiment, is_only_submitter};

/// Maximum number of characters of a text in the index. The job itself has the whole text.
const TEXT_MAX: usize = 300;

pub(super) const CONFIGURATION: &str = "configuration";

/// The columns that every job has.
pub(super) const FIELDS: [(&str, SearchColumn); 13] = [
    ("id", SearchColumn::Id),
    ("name", SearchColumn::Name),
    ("project", SearchColumn::Project),
    ("user", SearchColumn::User),
    ("node", SearchColumn::Node),
    ("state", SearchColumn::State),
    ("command", SearchColumn::Command),
    ("note", SearchColumn::Note),
    ("error", SearchColumn::Error),
    ("submitted", SearchColumn::Submitted),
    ("started", SearchColumn::Started),
    ("ended", SearchColumn::Ended),
    ("duration", SearchColumn::Duration),
];

/// The number of a name such as `metric:loss` in [`Keys`].
pub(super) type KeyId = u32;

/// The names of all metrics, parameters and tags.
#[derive(Default)]
pub(super) struct Keys {
    numbers: HashMap<String, KeyId>,
    pub(super) names: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SearchColumn {
    Id,
    Name,
    Project,
    User,
    Node,
    State,
    Command,
    Note,
    Error,
    Submitted,
    Started,
    Ended,
    Duration,
    /// A parameter, a tag, or the value that stands for a metric.
    Logged(KeyId),
    /// Another column of a metric, with its place in [`METRIC_KINDS`].
    Metric(KeyId, usize),
    /// Only has values while a search groups by it.
    Configuration,
    /// A metric, parameter or tag that no job has.
    Absent,
}

pub(super) enum Logged {
    /// A parameter, or the only point of a metric.
    Number {
        value: f64,
        step: f64,
    },
    /// The statistic that the job has chosen, and a number for each of [`METRIC_KINDS`]. An unknown step is NaN.
    Curve(Statistic, Box<[f64; METRIC_KINDS.len()]>),
    Text(Box<str>),
}

pub(super) struct SearchRow {
    pub(super) id: JobId,
    pub(super) state: JobStatus,
    pub(super) is_archived: bool,
    /// Whether the job is a part of another one, such as a stage.
    pub(super) is_part: bool,
    /// Whether an experiment with several jobs stands for it. `joined.rs` sets this.
    pub(super) is_joined: bool,
    /// The job whose result it has reused.
    pub(super) origin: Option<Box<JobId>>,
    /// The reason of its retraction. Empty without one.
    pub(super) retracted: Box<str>,
    pub(super) goals: MetricGoals,
    pub(super) configuration: Box<str>,
    /// Whether it is a script that has only submitted jobs.
    pub(super) is_no_experiment: bool,
    /// For the row of an array, the number of its waiting jobs.
    pub(super) waiting: Option<u64>,
    pub(super) project: Box<str>,
    name: Box<str>,
    pub(super) user: Box<str>,
    node: Box<str>,
    command: Box<str>,
    note: Box<str>,
    error: Box<str>,
    started_unix_ms: Option<u64>,
    pub(super) ended_unix_ms: Option<u64>,
    duration_ms: Option<u64>,
    /// Sorted by key.
    pub(super) logged: Box<[(KeyId, Logged)]>,
    pub(super) run: CachedRun,
}

impl Keys {
    fn add(&mut self, name: String) -> KeyId {
        *self.numbers.entry(name).or_insert_with_key(|name| {
            self.names.push(name.clone());
            (self.names.len() - 1) as KeyId
        })
    }

    pub(super) fn column(&self, name: &str) -> Result<SearchColumn, ErrorBody> {
        let find = |name: &str, column: &dyn Fn(KeyId) -> SearchColumn| {
            self.numbers.get(name).copied().map_or(SearchColumn::Absent, column)
        };
        match name.split_once(':') {
            Some(("metric" | "param" | "tag", _)) => Ok(find(name, &SearchColumn::Logged)),
            Some((kind, metric)) if let Some(at) = METRIC_KINDS.iter().position(|it| *it == kind) => {
                Ok(find(&format!("metric:{metric}"), &|key| SearchColumn::Metric(key, at)))
            }
            None if name == CONFIGURATION => Ok(SearchColumn::Configuration),
            _ => FIELDS.iter().find(|(field, _)| *field == name).map(|(_, column)| *column).ok_or_else(|| {
                let fields = FIELDS.map(|(field, _)| field).join(", ");
                let hint = format!(
                    "write metric:NAME, min:NAME, max:NAME, last:NAME, param:NAME, tag:NAME, or one of {fields}"
                );
                ErrorBody::bad_input(format!("{name:?} is not a column"), hint)
            }),
        }
    }
}

impl Logged {
    pub(super) fn cell(&self) -> Cell<'_> {
        match self {
            Self::Number { value, .. } => Cell::Number(*value),
            Self::Curve(_, numbers) => Cell::Number(numbers[0]),
            Self::Text(text) => Cell::Text(Cow::Borrowed(text)),
        }
    }

    fn metric_cell(&self, at: usize) -> Option<Cell<'_>> {
        let is_step = METRIC_KINDS[at].ends_with("_step");
        let number = match self {
            Self::Number { step, .. } if is_step => *step,
            Self::Number { value, .. } => *value,
            Self::Curve(_, numbers) => numbers[at],
            Self::Text(_) => return (METRIC_KINDS[at] == "last").then(|| self.cell()),
        };
        (!is_step || !number.is_nan()).then_some(Cell::Number(number))
    }

    fn of_metric(metric: &MetricView<'_>) -> Self {
        let shown = metric.get(None);
        let number = |kind| if let Some(Scalar::Number(it)) = metric_cell(metric, kind) { it.get() } else { f64::NAN };
        match shown.value {
            Scalar::Number(value)
                if metric.summary.count == 1 && metric.chosen == Statistic::Last && !value.get().is_nan() =>
            {
                Self::Number { value: value.get(), step: metric.summary.step as f64 }
            }
            Scalar::Number(_) => Self::Curve(shown.statistic, METRIC_KINDS.map(number).into()),
            Scalar::Bool(flag) => Self::Text(flag.to_string().into()),
            Scalar::Text(text) => Self::Text(shortened(&text)),
        }
    }

    fn of_info(metric: &MetricInfo) -> Self {
        let Some(shown) = columns::number(&metric.value()) else {
            return Self::Text(shortened(&columns::text(&metric.value())));
        };
        if metric.count == 1 && !shown.is_nan() {
            return Self::Number { value: shown, step: metric.step as f64 };
        }
        let number = |kind: &str| match Statistic::of_prefix(kind.trim_end_matches("_step")).map(|it| metric.get(it)) {
            Some((_, step)) if kind.ends_with("_step") => step.map_or(f64::NAN, |step| step as f64),
            Some((value, _)) => columns::number(&value).unwrap_or(f64::NAN),
            None => shown,
        };
        Self::Curve(metric.summary.unwrap_or_default(), METRIC_KINDS.map(number).into())
    }

    fn of_param(value: &Value) -> Self {
        let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        match crate::columns::order::param_number(&text) {
            Some(number) => Self::Number { value: number, step: f64::NAN },
            None => Self::Text(shortened(&text)),
        }
    }
}

impl SearchRow {
    /// `params_json` contains the parameters of the submission.
    pub(super) fn new(
        id: JobId,
        line: &JobLine,
        note: &str,
        params_json: &str,
        summary: &Summary,
        keys: &mut Keys,
    ) -> Self {
        let mut logged = Vec::new();
        let parse = |text: &str| serde_json::from_str(text).unwrap_or(Value::Null);
        // If several sources have a parameter, the first one counts.
        let files = [&summary.input_params, params_json].into_iter().filter(|text| !text.is_empty());
        let from_files = files.flat_map(|text| serde_json::from_str::<serde_json::Map<_, _>>(text).unwrap_or_default());
        let given = from_files.chain(line.command_params.clone());
        for (name, value) in summary.params.iter().map(|(name, text)| (name.clone(), parse(text))).chain(given) {
            add_param(format!("param:{name}"), &value, keys, &mut logged);
        }
        for (name, metric) in summary.views().filter(|(name, _)| !name.starts_with(SYSTEM_PREFIX)) {
            logged.push((keys.add(format!("metric:{name}")), Logged::of_metric(&metric)));
        }
        for (name, value) in &line.tags {
            logged.push((keys.add(format!("tag:{name}")), Logged::Text(shortened(value))));
        }
        logged.sort_by_key(|(key, _)| *key);
        logged.dedup_by_key(|(key, _)| *key);
        Self {
            id,
            state: if line.array.is_some() { JobStatus::Queued } else { line.state },
            is_archived: line.archived,
            is_part: line.parent.is_some(),
            is_joined: false,
            origin: line.reused_from.as_ref().and_then(|id| id.parse().ok()).map(Box::new),
            retracted: shortened(&line.retracted),
            goals: line.goals.clone(),
            configuration: Box::default(),
            is_no_experiment: is_only_submitter(summary),
            waiting: line.array.map(|counts| counts.queued),
            project: line.project.as_str().into(),
            name: line.name.as_str().into(),
            user: line.user.as_str().into(),
            node: line.node.as_ref().map_or("", |node| &node.name).into(),
            command: shortened(&line.command.join(" ")),
            note: shortened(note),
            error: shortened(&failure(line, summary).unwrap_or_default()),
            started_unix_ms: line.started_unix_ms,
            ended_unix_ms: line.ended_unix_ms,
            duration_ms: line.duration_ms(daemon::unix_ms()),
            logged: logged.into(),
            run: CachedRun::default(),
        }
    }

    /// `newest` is the row of the job with the same id. A pipeline has none.
    pub(super) fn of_experiment(experiment: &Experiment, newest: Option<&Self>, keys: &mut Keys) -> Self {
        let Experiment { id, line, params_json, .. } = experiment;
        let params = serde_json::json!(line.tracking.all_params(params_json)).to_string();
        let mut row = Self::new(*id, line, "", &params, &Summary::default(), keys);
        let mut logged = std::mem::take(&mut row.logged).into_vec();
        for (name, metric) in &line.tracking.metrics {
            logged.push((keys.add(format!("metric:{name}")), Logged::of_info(metric)));
        }
        logged.sort_by_key(|(key, _)| *key);
        row.logged = logged.into();
        row.note = newest.map(|newest| newest.note.clone()).unwrap_or_default();
        row.error = newest.map_or_else(|| shortened(&line.reason), |newest| newest.error.clone());
        row
    }

    /// Whether its numbers belong into a mean.
    pub(super) fn is_result(&self) -> bool {
        self.state == JobStatus::Completed && self.retracted.is_empty()
    }

    /// The declared goal of one of its values, if that is a metric.
    pub(super) fn goal(&self, column: &str, value: &Logged) -> Option<i8> {
        let chosen = if let Logged::Curve(statistic, _) = value { *statistic } else { Statistic::Last };
        Some(goal(&self.goals, column.strip_prefix("metric:")?, chosen)).filter(|goal| *goal != 0)
    }

    /// Its name, or else its command.
    pub(super) fn title(&self) -> &str {
        if self.name.is_empty() { &self.command } else { &self.name }
    }

    pub(super) fn get(&self, column: SearchColumn) -> Option<Cell<'_>> {
        fn text(text: &str) -> Option<Cell<'_>> {
            (!text.is_empty()).then_some(Cell::Text(Cow::Borrowed(text)))
        }
        let time = |ms: Option<u64>| ms.map(|ms| Cell::Number(ms as f64));
        let logged = |key| self.logged.binary_search_by_key(&key, |(key, _)| *key).ok().map(|at| &self.logged[at].1);
        match column {
            SearchColumn::Id => Some(Cell::Text(self.id.to_string().into())),
            SearchColumn::Name => text(&self.name),
            SearchColumn::Project => text(&self.project),
            SearchColumn::User => text(&self.user),
            SearchColumn::Node => text(&self.node),
            SearchColumn::State => text(self.state.as_str()),
            SearchColumn::Command => text(&self.command),
            SearchColumn::Note => text(&self.note),
            SearchColumn::Error => text(&self.error),
            SearchColumn::Submitted => time(Some(self.id.group.unix_ms())),
            SearchColumn::Started => time(self.started_unix_ms),
            SearchColumn::Ended => time(self.ended_unix_ms),
            SearchColumn::Duration => time(self.duration_ms),
            SearchColumn::Logged(key) => logged(key).map(Logged::cell),
            SearchColumn::Metric(key, at) => logged(key)?.metric_cell(at),
            SearchColumn::Configuration => text(&self.configuration),
            SearchColumn::Absent => None,
        }
    }

    /// The texts in which single words of a filter are searched.
    pub(super) fn texts<'a>(&'a self, keys: &'a Keys) -> impl Iterator<Item = &'a str> {
        let tags = self.logged.iter().filter_map(|(key, value)| match value {
            Logged::Text(text) => Some([keys.names[*key as usize].strip_prefix("tag:")?, text]),
            Logged::Number { .. } | Logged::Curve(..) => None,
        });
        [&*self.name, &self.command, &self.note, &self.error, &self.user, &self.project]
            .into_iter()
            .chain(tags.flatten())
    }

    /// Approximate memory of the row in bytes.
    pub(super) fn size(&self) -> usize {
        let boxed = |value: &Logged| match value {
            Logged::Text(text) => text.len() + 16,
            Logged::Curve(_, numbers) => size_of_val(&**numbers),
            Logged::Number { .. } => 0,
        };
        let boxes: usize = self.logged.iter().map(|(_, value)| boxed(value)).sum();
        let fields = self.command.len() + self.note.len() + self.error.len();
        2 * size_of::<Self>() + size_of_val(&*self.logged) + boxes + fields
    }
}

/// `line` lacks what the job has logged, because converting all of that takes long.
fn failure(line: &JobLine, summary: &Summary) -> Option<String> {
    if line.state != JobStatus::Failed {
        return None;
    }
    let error = summary.error.as_ref().map(|error| ScriptError {
        kind: error.kind.clone(),
        exception: error.message.clone(),
        traceback: Vec::new(),
    });
    let tracking = TrackingInfo { error, ..TrackingInfo::default() };
    JobLine { state: line.state, ending: line.ending.clone(), tracking, ..JobLine::default() }.failure()
}

/// Each field of a nested object is a parameter of its own, such as `param:optimizer.rate`.
fn add_param(name: String, value: &Value, keys: &mut Keys, logged: &mut Vec<(KeyId, Logged)>) {
    match value {
        Value::Object(fields) if name.len() < TEXT_MAX => {
            fields.iter().for_each(|(field, value)| add_param(format!("{name}.{field}"), value, keys, logged));
        }
        value => logged.push((keys.add(name), Logged::of_param(value))),
    }
}

fn shortened(text: &str) -> Box<str> {
    api::text::shortened(text, TEXT_MAX).into()
}
