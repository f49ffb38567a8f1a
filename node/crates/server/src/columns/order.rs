//! Sorting of job lists by columns that a user names. This file does no I/O. `handlers/jobs/sorted.rs` reads the jobs.
//!
//! The end of a page is a position: the values of its last job in these columns, and its submission time. The next
//! page begins after that position, even if jobs were added or removed in the meantime. Jobs that did not change are
//! therefore neither repeated nor skipped.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use proto::model::codec::{decode_body, encode_body};
use proto::model::id::{hex, hex_bytes};
use proto::model::track::{Scalar, Summary};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::metric::{METRIC_KINDS, metric_cell};
use api::error::ErrorBody;
use api::job::JobLine;
use api::text::near::nearest;

/// Maximum number of columns to sort by. More columns have no effect, because no two jobs are equal in all of them.
const COLUMNS_MAX: usize = 8;
/// Number of characters of a text that are compared. A position must fit into a query string.
const TEXT_MAX: usize = 64;
/// Maximum number of names of metrics, parameters or tags among which a suggestion for a misspelled name is searched.
const NAMES_MAX: usize = 1_000;
/// Columns that every job has, with the names that lists and tables use.
const COLUMNS: [&str; 14] = [
    "id",
    "job",
    "submitted",
    "started",
    "ended",
    "duration",
    "took",
    "state",
    "project",
    "name",
    "user",
    "node",
    "tags",
    "command",
];
/// Columns that need a name after a colon, such as `metric:loss`.
const KINDS: [&str; 6] = ["metric", "param", "tag", "last", "min", "max"];

/// The columns to sort by, each with whether the order is descending. Empty: the newest job first.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct SortOrder(Vec<(SortColumn, bool)>);

#[derive(Debug, PartialEq)]
enum SortColumn {
    Field(&'static str),
    /// The kind of the column, and the name of the metric.
    Metric(&'static str, String),
    Param(String),
    Tag(String),
}

/// The data of a job that columns can use.
pub(crate) struct SortRow<'a> {
    /// The job without its logged data.
    pub(crate) line: &'a JobLine,
    /// The data that the job logged.
    pub(crate) summary: Option<&'a Summary>,
    /// Parameters from the submission, as JSON text.
    pub(crate) params_json: &'a str,
    /// Decides the order of equal jobs: the smaller value comes first.
    pub(crate) tie: u128,
}

/// Position of a job in an order.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Position {
    cells: Vec<Option<SortCell>>,
    tie: u128,
}

/// NaN counts as a missing value.
type SortCell = crate::columns::cell::Cell<'static>;

/// The end of a page: the position of its last job, and the time at which the first page was created. That time is
/// needed because the duration of running jobs changes between two pages.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Cursor {
    pub(crate) now_unix_ms: u64,
    pub(crate) position: Position,
}

impl SortOrder {
    /// Parses a list of columns such as `-metric:loss,submitted`.
    ///
    /// # Errors
    /// A column does not exist. The hint suggests a similar one.
    pub(crate) fn parse(text: &str) -> Result<Self, ErrorBody> {
        if text.is_empty() {
            return Ok(Self::default());
        }
        let columns = text.split(',').map(|part| match part.trim().strip_prefix('-') {
            Some(column) => Ok((SortColumn::parse(column)?, true)),
            None => Ok((SortColumn::parse(part.trim())?, false)),
        });
        let columns = columns.collect::<Result<Vec<_>, ErrorBody>>()?;
        if columns.len() > COLUMNS_MAX {
            let message = format!("{} columns to sort by are too many; the maximum is {COLUMNS_MAX}", columns.len());
            return Err(ErrorBody::bad_input(message, "use fewer columns"));
        }
        Ok(Self(columns))
    }

    /// Whether the order is the default one, the newest job first.
    pub(crate) fn is_default(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the jobs of an array can have different values in these columns, because jobs log them. Then each job of
    /// an array has its own row.
    pub(crate) fn has_logged_columns(&self) -> bool {
        self.0.iter().any(|(column, _)| matches!(column, SortColumn::Metric(..) | SortColumn::Param(_)))
    }

    /// The position of a job.
    pub(crate) fn position(&self, row: &SortRow<'_>, now_unix_ms: u64) -> Position {
        Position { cells: self.0.iter().map(|(column, _)| column.cell(row, now_unix_ms)).collect(), tie: row.tie }
    }

    /// Compares two positions. Missing values come last in both directions.
    pub(crate) fn compare(&self, one: &Position, other: &Position) -> Ordering {
        let cells = one.cells.iter().zip(&other.cells).zip(&self.0);
        let mut orders = cells.map(|((one, other), (column, is_down))| {
            let is_id = matches!(column, SortColumn::Field("id" | "job"));
            SortCell::natural_order(one.as_ref(), other.as_ref(), *is_down, is_id)
        });
        orders.find(|order| order.is_ne()).unwrap_or(Ordering::Equal).then(one.tie.cmp(&other.tie))
    }

    /// Parses the end of a page. `None` if the text is empty, which means the first page.
    ///
    /// # Errors
    /// The text is invalid, or it belongs to another order.
    pub(crate) fn cursor(&self, text: &str) -> Result<Option<Cursor>, ErrorBody> {
        if text.is_empty() {
            return Ok(None);
        }
        let cursor = hex_bytes(text).and_then(|bytes| decode_body::<Cursor>(&bytes).ok());
        let fits = |cursor: &Cursor| cursor.position.cells.len() == self.0.len();
        let refuse = || {
            let message =
                format!("{:?} is not a valid value of after for this order", text.chars().take(20).collect::<String>());
            ErrorBody::bad_input(message, "use next of the previous page, with the same sort")
        };
        cursor.filter(fits).map(Some).ok_or_else(refuse)
    }
}

impl Cursor {
    /// The text that clients send as `after`.
    pub(crate) fn to_text(&self) -> String {
        hex(&encode_body(self))
    }
}

impl SortColumn {
    fn parse(text: &str) -> Result<Self, ErrorBody> {
        let known = COLUMNS.iter().find(|column| **column == text);
        match (known, text.split_once(':')) {
            (Some(column), _) => Ok(Self::Field(column)),
            (None, Some((kind, name)))
                if !name.is_empty()
                    && let Some(kind) = METRIC_KINDS.iter().find(|it| **it == kind) =>
            {
                Ok(Self::Metric(kind, name.to_owned()))
            }
            (None, Some(("param", name))) if !name.is_empty() => Ok(Self::Param(name.to_owned())),
            (None, Some(("tag", name))) if !name.is_empty() => Ok(Self::Tag(name.to_owned())),
            (None, named) => Err(unknown(text, named)),
        }
    }

    fn cell(&self, row: &SortRow<'_>, now_unix_ms: u64) -> Option<SortCell> {
        match self {
            Self::Field(name) => field_cell(name, row.line, now_unix_ms),
            Self::Metric(kind, name) => of_scalar(&metric_cell(&row.summary?.view(name)?, kind)?),
            Self::Param(name) => param(name, row),
            Self::Tag(name) => {
                row.line.tags.get(name).and_then(|text| param_number(text).map_or_else(|| of_text(text), of_number))
            }
        }
    }

    /// Kind and name, if the column is a metric, a parameter or a tag.
    fn named(&self) -> Option<(&'static str, &str)> {
        match self {
            Self::Field(_) => None,
            Self::Metric(kind, name) => Some((kind, name)),
            Self::Param(name) => Some(("param", name)),
            Self::Tag(name) => Some(("tag", name)),
        }
    }
}

fn unknown(text: &str, named: Option<(&str, &str)>) -> ErrorBody {
    let message = format!("{text:?} is not a column to sort by");
    let meant = match named {
        Some((kind, name)) if !name.is_empty() => nearest(kind, KINDS).map(|kind| format!("{kind}:{name}")),
        Some(_) => None,
        None => nearest(text, COLUMNS).map(str::to_owned),
    };
    match meant {
        Some(meant) => ErrorBody::bad_input(message, format!("did you mean {meant}?")),
        None => {
            let hint = "write submitted, started, ended, duration, state, user, project, name, node, tags, id, command, \
                 metric:NAME, min:NAME, max:NAME, last:NAME, param:NAME or tag:NAME, with - before it for descending order";
            ErrorBody::bad_input(message, hint)
        }
    }
}

fn field_cell(name: &str, line: &JobLine, now_unix_ms: u64) -> Option<SortCell> {
    let time = |time: Option<u64>| time.map(|time| SortCell::Number(time as f64));
    match name {
        "submitted" => time(Some(line.submitted_unix_ms)),
        "started" => time(line.started_unix_ms),
        "ended" => time(line.ended_unix_ms.filter(|_| line.state.is_final())),
        "duration" | "took" => time(line.duration_ms(now_unix_ms)),
        // States sort in the order in which a job goes through them.
        "state" => Some(SortCell::Number(f64::from(line.state as u8))),
        "project" => of_text(&line.project),
        "name" => of_text(&line.name),
        "user" => of_text(&line.user),
        "node" => of_text(&line.node.as_ref()?.name),
        "tags" => {
            let tags: Vec<String> = line.tags.iter().map(|(key, value)| format!("{key}={value}")).collect();
            of_text(&tags.join(","))
        }
        "command" => of_text(&line.command.join(" ")),
        _ => of_text(&line.id),
    }
}

/// Value of a parameter. If it occurs several times, the logged value counts first, then the parameters file, then
/// the submission, as in `TrackingInfo::all_params`. The options of the command come last.
fn param_value(name: &str, row: &SortRow<'_>) -> Option<Value> {
    let parse = |text: &str| serde_json::from_str::<Value>(text).ok();
    let of = |text: &str| if text.is_empty() { None } else { parse(text)?.get_mut(name).map(Value::take) };
    let logged = || parse(row.summary?.params.get(name)?);
    let loaded = || of(&row.summary?.input_params);
    logged().or_else(loaded).or_else(|| of(row.params_json)).or_else(|| row.line.command_params.get(name).cloned())
}

/// As in the search, `optimizer.rate` also names a field of the parameter `optimizer`.
fn nested(name: &str, find: &dyn Fn(&str) -> Option<Value>) -> Option<Value> {
    find(name).or_else(|| {
        name.match_indices('.').find_map(|(at, _)| {
            let object = find(&name[..at])?;
            nested(&name[at + 1..], &|field| object.get(field).cloned())
        })
    })
}

fn param(name: &str, row: &SortRow<'_>) -> Option<SortCell> {
    let value = nested(name, &|name| param_value(name, row))?;
    match &value {
        Value::Null => None,
        Value::Number(number) => of_number(number.as_f64()?),
        Value::Bool(value) => of_number(f64::from(u8::from(*value))),
        Value::String(text) => param_number(text).map_or_else(|| of_text(text), of_number),
        Value::Object(object) if object.len() == 1 => match object.get("f").and_then(Value::as_str) {
            Some("inf") => of_number(f64::INFINITY),
            Some("-inf") => of_number(f64::NEG_INFINITY),
            Some("nan") => None,
            _ => of_text(&value.to_string()),
        },
        other => of_text(&other.to_string()),
    }
}

/// Many programs log numbers as texts. They are compared as numbers.
pub(crate) fn param_number(text: &str) -> Option<f64> {
    // Long numbers are usually ids, and would lose digits.
    text.parse::<f64>().ok().filter(|number| number.abs() < 1e15)
}

fn of_scalar(value: &Scalar) -> Option<SortCell> {
    match value {
        Scalar::Number(number) => of_number(number.get()),
        Scalar::Bool(value) => of_number(f64::from(u8::from(*value))),
        Scalar::Text(text) => of_text(text),
    }
}

fn of_number(value: f64) -> Option<SortCell> {
    // Adding 0.0 changes -0.0 to 0.0.
    (!value.is_nan()).then_some(SortCell::Number(value + 0.0))
}

fn of_text(text: &str) -> Option<SortCell> {
    (!text.is_empty()).then(|| SortCell::Text(text.chars().take(TEXT_MAX).collect()))
}

/// Selects the first `limit` jobs after a position. The jobs can be added in any order. It stores at most about
/// `2 * limit` jobs.
pub(crate) struct PageBuilder<'a, T> {
    order: &'a SortOrder,
    now_unix_ms: u64,
    after: Option<Position>,
    limit: usize,
    found: Vec<(Position, T)>,
    /// Jobs after this position are not needed.
    last: Option<Position>,
    has_more: bool,
    unseen: Vec<Unseen<'a>>,
}

/// A metric, parameter or tag that no job had so far, and the names that the jobs had instead.
struct Unseen<'a> {
    kind: &'static str,
    name: &'a str,
    names: BTreeSet<String>,
}

impl<'a, T> PageBuilder<'a, T> {
    /// Selects the first `limit` jobs after `cursor`.
    pub(crate) fn new(order: &'a SortOrder, cursor: Option<Cursor>, limit: usize, now_unix_ms: u64) -> Self {
        let (now_unix_ms, after) = match cursor {
            Some(cursor) => (cursor.now_unix_ms, Some(cursor.position)),
            None => (now_unix_ms, None),
        };
        let unseen = |(kind, name)| Unseen { kind, name, names: BTreeSet::new() };
        let unseen = order.0.iter().filter_map(|(column, _)| column.named()).map(unseen).collect();
        Self { order, now_unix_ms, after, limit, found: Vec::new(), last: None, has_more: false, unseen }
    }

    /// Adds a job.
    pub(crate) fn push(&mut self, row: &SortRow<'_>, job: T) {
        self.unseen.retain_mut(|unseen| !unseen.look(row));
        let position = self.order.position(row, self.now_unix_ms);
        let order = self.order;
        if self.after.as_ref().is_some_and(|after| order.compare(&position, after).is_le()) {
            return;
        }
        if self.last.as_ref().is_some_and(|last| order.compare(&position, last).is_ge()) {
            self.has_more = true;
            return;
        }
        self.found.push((position, job));
        if self.found.len() >= 2 * self.limit.max(1) {
            self.cut();
        }
    }

    /// Keeps only the first `limit` jobs.
    fn cut(&mut self) {
        let order = self.order;
        self.found.sort_by(|(one, _), (other, _)| order.compare(one, other));
        if self.found.len() > self.limit {
            self.found.truncate(self.limit);
            self.has_more = true;
            self.last = self.found.last().map(|(position, _)| position.clone());
        }
    }

    /// The jobs in order, and the end of the page. The end is empty if there are no more jobs.
    ///
    /// # Errors
    /// No job had a metric, parameter or tag of the order, but some job had one with a similar name.
    pub(crate) fn finish(mut self) -> Result<(Vec<T>, String), ErrorBody> {
        if let Some((unseen, meant)) = self.unseen.iter().find_map(|unseen| Some((unseen, unseen.meant()?))) {
            let noun = if METRIC_KINDS.contains(&unseen.kind) { "metric" } else { unseen.kind };
            let message = format!("none of these jobs has a {noun} {:?}", unseen.name);
            return Err(ErrorBody::bad_input(message, format!("did you mean {}:{meant}?", unseen.kind)));
        }
        self.cut();
        let end = self.found.last().filter(|_| self.has_more).map(|(position, _)| position.clone());
        let now_unix_ms = self.now_unix_ms;
        let next = end.map(|position| Cursor { now_unix_ms, position }.to_text()).unwrap_or_default();
        Ok((self.found.into_iter().map(|(_, job)| job).collect(), next))
    }
}

impl Unseen<'_> {
    /// Whether the job has the metric, parameter or tag.
    fn look(&mut self, row: &SortRow<'_>) -> bool {
        let has_room = self.names.len() < NAMES_MAX;
        let names: Vec<&String> = match (self.kind, row.summary) {
            ("tag", _) => row.line.tags.keys().collect(),
            ("param", Some(summary)) => summary.params.keys().collect(),
            (_, Some(summary)) => summary.metrics.keys().collect(),
            _ => Vec::new(),
        };
        let has_it =
            names.iter().any(|name| *name == self.name) || (self.kind == "param" && param(self.name, row).is_some());
        if !has_it && has_room {
            self.names.extend(names.into_iter().cloned());
        }
        has_it
    }

    fn meant(&self) -> Option<&str> {
        nearest(self.name, self.names.iter().map(String::as_str))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::model::track::MetricSummary;
    use rand::rngs::StdRng;
    use rand::seq::SliceRandom as _;
    use rand::{RngExt as _, SeedableRng as _};

    /// A job with a loss and a parameter, or with neither.
    fn job(at: u64, loss: Option<f64>, user: &str) -> (JobLine, Summary) {
        let line =
            JobLine { id: format!("{at:03}"), submitted_unix_ms: at, user: user.to_owned(), ..JobLine::default() };
        let mut summary = Summary::default();
        if let Some(loss) = loss {
            summary.metrics.insert("loss".to_owned(), MetricSummary::of(Scalar::Number(loss.into()), 0, 0));
            summary.params.insert("lr".to_owned(), format!("{at}"));
        }
        (line, summary)
    }

    fn row<'a>((line, summary): &'a (JobLine, Summary)) -> SortRow<'a> {
        SortRow { line, summary: Some(summary), params_json: "", tie: u128::MAX - u128::from(line.submitted_unix_ms) }
    }

    fn page(
        jobs: &[(JobLine, Summary)],
        sort: &str,
        after: &str,
        limit: usize,
    ) -> Result<(Vec<String>, String), ErrorBody> {
        let order = SortOrder::parse(sort)?;
        let mut page = PageBuilder::new(&order, order.cursor(after)?, limit, 1_000);
        jobs.iter().for_each(|job| page.push(&row(job), job.0.id.clone()));
        page.finish()
    }

    fn sorted(sort: &str) -> String {
        let jobs = [
            job(1, Some(0.5), "ada"),
            job(2, None, "bob"),
            job(3, Some(f64::NAN), "ada"),
            job(4, Some(f64::NEG_INFINITY), "bob"),
            job(5, Some(0.5), "cyd"),
            job(6, Some(-0.0), "bob"),
        ];
        let ids = page(&jobs, sort, "", 10).unwrap().0;
        ids.iter().map(|id| id.trim_start_matches('0')).collect()
    }

    #[test]
    fn columns_sort_in_both_directions_with_nan_and_missing_values_last() {
        assert_eq!(sorted("metric:loss"), "465132", "equal jobs: the newest first");
        assert_eq!(sorted("-metric:loss"), "516432");
        assert_eq!(sorted("user,metric:loss"), "134625");
        assert_eq!(sorted("user,-submitted"), "316425");
        assert_eq!(sorted("-param:lr"), "654312");
        assert_eq!(sorted("-id"), "654321");
    }

    #[test]
    fn pages_of_any_size_show_every_job_once_while_other_jobs_change() {
        for seed in 0..50 {
            let mut rng = StdRng::seed_from_u64(seed);
            let any = |rng: &mut StdRng| match rng.random_range(0..6) {
                0 => None,
                1 => Some(f64::NAN),
                _ => Some(f64::from(rng.random_range(0..5_i32))),
            };
            let stays: Vec<_> =
                (0..100).map(|at| job(2 * at, any(&mut rng), ["ada", "bob"][at as usize % 2])).collect();
            for sort in ["metric:loss", "-metric:loss,user", "user,-metric:loss", "-submitted"] {
                let whole = page(&stays, sort, "", 1_000).unwrap();
                assert_eq!((whole.0.len(), whole.1.as_str()), (100, ""));
                let (mut seen, mut after) = (Vec::new(), String::new());
                loop {
                    let mut now = stays.clone();
                    now.extend((0..20).map(|_| job(2 * rng.random_range(0..100) + 1, any(&mut rng), "eve")));
                    now.shuffle(&mut rng);
                    let (ids, next) = page(&now, sort, &after, rng.random_range(1..30)).unwrap();
                    seen.extend(ids.into_iter().filter(|id| id.parse::<u64>().unwrap() % 2 == 0));
                    if next.is_empty() {
                        break;
                    }
                    after = next;
                }
                assert_eq!(seen, whole.0, "seed {seed}: {sort}");
            }
        }
    }

    #[test]
    fn running_jobs_keep_their_position_between_pages() {
        let running = |at: u64| JobLine { started_unix_ms: Some(at), ..job(at, None, "").0 };
        let jobs: Vec<_> = (1..=4).map(|at| (running(at), Summary::default())).collect();
        let order = SortOrder::parse("-duration").unwrap();
        let mut seen = Vec::new();
        let mut after = String::new();
        for now in [10, 1_000, 100_000, 10_000_000] {
            let mut page = PageBuilder::new(&order, order.cursor(&after).unwrap(), 1, now);
            jobs.iter().for_each(|job| page.push(&row(job), job.0.id.clone()));
            let (ids, next) = page.finish().unwrap();
            seen.extend(ids);
            after = next;
        }
        assert_eq!((seen, after.as_str()), (["001", "002", "003", "004"].map(str::to_owned).into(), ""));
    }

    #[test]
    fn the_error_for_an_unknown_column_suggests_a_similar_one() {
        let jobs = [job(1, Some(0.5), "ada")];
        for (sort, message, hint) in [
            ("submited", "\"submited\" is not a column to sort by", "did you mean submitted?"),
            ("-metrc:loss", "\"metrc:loss\" is not a column to sort by", "did you mean metric:loss?"),
            ("metric:", "\"metric:\" is not a column to sort by", "write submitted, "),
            ("loss", "\"loss\" is not a column to sort by", "write submitted, "),
            ("user,,id", "\"\" is not a column to sort by", "write submitted, "),
            ("metric:los", "none of these jobs has a metric \"los\"", "did you mean metric:loss?"),
            ("param:lrr", "none of these jobs has a param \"lrr\"", "did you mean param:lr?"),
            ("id,id,id,id,id,id,id,id,id", "9 columns to sort by are too many; the maximum is 8", "use fewer columns"),
        ] {
            let error = page(&jobs, sort, "", 10).unwrap_err();
            assert_eq!(error.message, message);
            assert!(error.hint.starts_with(hint), "{sort}: {}", error.hint);
        }
        assert!(page(&jobs, "metric:accuracy", "", 10).is_ok(), "a metric that no job has logged yet is not an error");
        let next = page(&[jobs[0].clone(), job(2, None, "")], "id", "", 1).unwrap().1;
        for (sort, after) in [("id,user", next.as_str()), ("id", "zz"), ("id", "ä"), ("id", "00"), ("id", &next[1..])]
        {
            assert!(
                page(&jobs, sort, after, 10).unwrap_err().message.contains("is not a valid value of after"),
                "{after}"
            );
        }
    }
}
