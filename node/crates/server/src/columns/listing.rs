//! Filters and order of the Atlas job listing. This file does no I/O. `handlers/atlas.rs` reads the jobs.

use std::cmp::Ordering;

use serde_json::Value;

use api::atlas::{AtlasJob, AtlasValue, parse_duration, parse_time};
use api::error::ErrorBody;

/// Filters and order from the query of a job listing.
#[derive(Debug, Default)]
pub(crate) struct ListingQuery {
    filters: Vec<ListFilter>,
    /// Columns to sort by, each with whether the order is descending.
    sort: Vec<(String, bool)>,
    /// Whether a column that does not exist is an error. Otherwise it is ignored.
    is_strict: bool,
}

#[derive(Debug, PartialEq)]
struct ListFilter {
    column: String,
    test: Test,
}

#[derive(Debug, PartialEq)]
enum Test {
    From(String),
    To(String),
    Contains(String),
    IsNull(bool),
    Among(Vec<String>),
}

impl ListingQuery {
    /// Parses the parameters of a query.
    ///
    /// # Errors
    /// A limit that cannot be parsed, with the expected format.
    pub(crate) fn parse(pairs: &[(String, String)]) -> Result<Self, ErrorBody> {
        let mut query = Self::default();
        for (name, value) in pairs.iter().filter(|(_, value)| !value.is_empty()) {
            if name == "sort" {
                query.sort.extend(value.split(',').map(str::trim).map(|column| match column.strip_prefix('-') {
                    Some(column) => (column.to_owned(), true),
                    None => (column.to_owned(), false),
                }));
                continue;
            }
            let (column, test) = match name.rsplit_once('_') {
                Some((column, "starts")) => (column, Test::From(value.clone())),
                Some((column, "ends")) => (column, Test::To(value.clone())),
                Some((column, "contains")) => (column, Test::Contains(value.to_lowercase())),
                Some((column, "isnull")) => match value.to_lowercase().as_str() {
                    "true" => (column, Test::IsNull(true)),
                    "false" => (column, Test::IsNull(false)),
                    // Atlas ignored the filter for every other value.
                    _ => continue,
                },
                _ => (name.as_str(), Test::Among(value.split(',').map(str::to_owned).collect())),
            };
            if let Test::From(limit) | Test::To(limit) = &test
                && let Some(form) = Form::of_own(column)
                && form.read(limit).is_none()
            {
                return Err(invalid_limit(limit, column, form));
            }
            query.filters.push(ListFilter { column: column.to_owned(), test });
        }
        Ok(query)
    }

    /// Sorts by a single column, for `job_listing/COLUMN/asc`.
    pub(crate) fn by(column: &str, is_down: bool) -> Self {
        Self { filters: Vec::new(), sort: vec![(column.to_owned(), is_down)], is_strict: true }
    }

    /// Removes the jobs that do not match, and sorts the others. Without columns to sort by, they keep their order.
    ///
    /// # Errors
    /// The limit for a column with numbers is not a number, or the column of [`Self::by`] does not exist.
    pub(crate) fn apply(&self, jobs: &mut Vec<AtlasJob>) -> Result<(), ErrorBody> {
        self.filters.iter().try_for_each(|filter| filter.check(jobs))?;
        if self.is_strict && !self.sort.iter().all(|(column, _)| is_known(column, jobs)) {
            let hint = "sort by a column that the listing has, or by input_params:NAME or output_metrics:NAME";
            return Err(ErrorBody::not_found("This project or sort detail was not found", hint));
        }
        jobs.retain(|job| self.filters.iter().all(|filter| filter.fits(job)));
        for (column, is_down) in self.sort.iter().rev() {
            let mut keyed: Vec<(Option<ListCell>, AtlasJob)> =
                std::mem::take(jobs).into_iter().map(|job| (cell(&job, column), job)).collect();
            keyed.sort_by(|(one, _), (other, _)| ListCell::sort_order(one.as_ref(), other.as_ref(), *is_down));
            jobs.extend(keyed.into_iter().map(|(_, job)| job));
        }
        Ok(())
    }
}

/// Columns that every job has.
const OWN_COLUMNS: [&str; 9] =
    ["job_id", "user", "project", "status", "creation_time", "start_time", "completed_time", "duration", "tags"];

/// Whether the column exists in one of the jobs. Names with a prefix such as `input_params:` always exist.
fn is_known(column: &str, jobs: &[AtlasJob]) -> bool {
    match column.split_once(':') {
        Some(("input_params" | "parameters" | "output_metrics", name)) => !name.is_empty(),
        _ => OWN_COLUMNS.contains(&column) || jobs.iter().any(|job| cell(job, column).is_some()),
    }
}

/// The format of a limit.
#[derive(Clone, Copy)]
enum Form {
    Duration,
    Time,
    Number,
}

impl Form {
    /// The format for a column that every job has. `None` for columns with text, and for parameters and metrics.
    fn of_own(column: &str) -> Option<Self> {
        match column {
            "duration" => Some(Self::Duration),
            "start_time" | "completed_time" | "creation_time" => Some(Self::Time),
            _ => None,
        }
    }

    fn read(self, text: &str) -> Option<f64> {
        match self {
            Self::Duration => parse_duration(text).map(|ms| ms as f64),
            Self::Time => parse_time(text).map(|ms| ms as f64),
            Self::Number => text.trim().parse().ok(),
        }
    }

    fn description(self) -> &'static str {
        match self {
            Self::Duration => "d_h_m_s",
            Self::Time => "mm_dd_YYYY_HH_MM, or a time in ISO 8601",
            Self::Number => "a number",
        }
    }
}

fn invalid_limit(text: &str, column: &str, form: Form) -> ErrorBody {
    ErrorBody::bad_input(format!("{text:?} is not a valid limit for {column}"), format!("write {}", form.description()))
}

impl ListFilter {
    /// Returns an error if the limit is a text but the column has only numbers.
    fn check(&self, jobs: &[AtlasJob]) -> Result<(), ErrorBody> {
        let (Test::From(limit) | Test::To(limit)) = &self.test else { return Ok(()) };
        if Form::of_own(&self.column).is_some() || Form::Number.read(limit).is_some() {
            return Ok(());
        }
        let mut cells = jobs.iter().filter_map(|job| cell(job, &self.column)).peekable();
        if cells.peek().is_some() && cells.all(|cell| matches!(cell, ListCell::Number(_))) {
            return Err(invalid_limit(limit, &self.column, Form::Number));
        }
        Ok(())
    }

    fn fits(&self, job: &AtlasJob) -> bool {
        let is_beyond = |limit: &String, wrong: Ordering| {
            let cell = cell(job, &self.column)?;
            // A limit that is a number only applies to the numbers of a parameter or metric, not to texts among them.
            let is_for_numbers = !OWN_COLUMNS.contains(&self.column.as_str()) && Form::Number.read(limit).is_some();
            if is_for_numbers && matches!(cell, ListCell::Text(_)) {
                return None;
            }
            Some(cell.compare(&self.like(&cell, limit)?) != wrong)
        };
        match &self.test {
            Test::From(limit) => is_beyond(limit, Ordering::Less).unwrap_or(false),
            Test::To(limit) => is_beyond(limit, Ordering::Greater).unwrap_or(false),
            Test::Contains(part) => {
                cells(job, &self.column).into_iter().any(|cell| cell.text().to_lowercase().contains(part))
            }
            Test::IsNull(is_null) => cell(job, &self.column).is_none() == *is_null,
            Test::Among(all) => cells(job, &self.column)
                .iter()
                .any(|cell| all.iter().any(|one| self.like(cell, one).is_some_and(|one| self.is_same(cell, &one)))),
        }
    }

    /// Converts the text of a filter to the type of the value `cell`. `None` if it has another format.
    fn like(&self, cell: &ListCell, text: &str) -> Option<ListCell> {
        match cell {
            ListCell::Number(_) => Form::of_own(&self.column).unwrap_or(Form::Number).read(text).map(ListCell::Number),
            ListCell::Text(_) => Some(ListCell::Text(text.to_owned().into())),
        }
    }

    /// Compares two values. States and booleans are compared without regard to case.
    fn is_same(&self, one: &ListCell, other: &ListCell) -> bool {
        match (one, other) {
            (ListCell::Text(one), ListCell::Text(other))
                if self.column == "status" || one == "true" || one == "false" =>
            {
                one.eq_ignore_ascii_case(other)
            }
            (one, other) => one == other,
        }
    }
}

/// A value of a column, for comparisons.
type ListCell = crate::columns::cell::Cell<'static>;

/// The value of a column. If `column` is not one that every job has, it is the name of a parameter or a metric. For a
/// metric that was logged several times, this is the last value. `None` if the job has no value.
fn cell(job: &AtlasJob, column: &str) -> Option<ListCell> {
    let text = |text: &str| (!text.is_empty()).then(|| ListCell::Text(text.to_owned().into()));
    let time = |time: Option<u64>| time.map(|time| ListCell::Number(time as f64));
    match column {
        "job_id" => text(&job.job_id),
        "user" => text(&job.user),
        "project" => text(&job.project),
        "status" => text(&job.status),
        "creation_time" => time(Some(job.times_ms.created)),
        "start_time" => time(job.times_ms.started),
        "completed_time" => time(job.times_ms.ended),
        "duration" => time(job.times_ms.lasted),
        "tags" => text(&job.tags.keys().cloned().collect::<Vec<_>>().join(",")),
        _ => match named(job, column)? {
            Named::Metric(Value::Array(values)) => single(values.last()?),
            Named::Metric(value) | Named::Parameter(value) => single(value),
        },
    }
}

/// Like [`cell`], but with every value of a metric that was logged several times.
fn cells(job: &AtlasJob, column: &str) -> Vec<ListCell> {
    match named(job, column) {
        Some(Named::Metric(Value::Array(values))) if !OWN_COLUMNS.contains(&column) => {
            values.iter().filter_map(single).collect()
        }
        _ => cell(job, column).into_iter().collect(),
    }
}

enum Named<'a> {
    Parameter(&'a Value),
    Metric(&'a Value),
}

fn named<'a>(job: &'a AtlasJob, column: &str) -> Option<Named<'a>> {
    let find = |values: &'a [AtlasValue], name: &str| {
        values.iter().find(|value| value.name == name).map(|found| &found.value).filter(|value| !value.is_null())
    };
    match column.split_once(':') {
        // Atlas pages use `parameters:x` where its server used `input_params:x`. Both are supported.
        Some(("input_params" | "parameters", name)) => find(&job.job_parameters, name).map(Named::Parameter),
        Some(("output_metrics", name)) => find(&job.output_metrics, name).map(Named::Metric),
        _ => find(&job.job_parameters, column)
            .map(Named::Parameter)
            .or_else(|| find(&job.output_metrics, column).map(Named::Metric)),
    }
}

fn single(value: &Value) -> Option<ListCell> {
    match value {
        Value::Null => None,
        Value::Number(number) => number.as_f64().map(ListCell::Number),
        Value::String(text) => Some(ListCell::Text(text.clone().into())),
        other => Some(ListCell::Text(other.to_string().into())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::atlas::AtlasTimes;
    use serde_json::json;

    fn job(id: &str, lr: Value, lasted: u64, status: &str) -> AtlasJob {
        AtlasJob {
            job_id: id.to_owned(),
            status: status.to_owned(),
            job_parameters: vec![AtlasValue::of("lr", &lr), AtlasValue::of("net", &json!(format!("ResNet-{id}")))],
            output_metrics: vec![
                AtlasValue::of("loss", &json!([lasted, 2])),
                AtlasValue::of("good", &json!(id == "a")),
            ],
            times_ms: AtlasTimes { created: lasted * 1_000, lasted: Some(lasted), ..AtlasTimes::default() },
            ..AtlasJob::default()
        }
    }

    fn jobs() -> Vec<AtlasJob> {
        vec![
            job("a", json!(0.5), 9_000, "completed"),
            job("b", json!(null), 1_000, "failed"),
            job("c", json!("warm"), 5_000, "completed"),
            job("d", json!(0.1), 70_000, "running"),
        ]
    }

    fn query_of(query: &[(&str, &str)]) -> Result<ListingQuery, ErrorBody> {
        let pair = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        ListingQuery::parse(&query.iter().map(pair).collect::<Vec<_>>())
    }

    fn listed(query: &[(&str, &str)]) -> String {
        let mut jobs = jobs();
        query_of(query).unwrap().apply(&mut jobs).unwrap();
        jobs.iter().map(|job| job.job_id.as_str()).collect()
    }

    #[test]
    fn filters_work_as_in_atlas() {
        for (query, found) in [
            (&[][..], "abcd"),
            (&[("status", "completed,failed")][..], "abc"),
            (&[("status", "COMPLETED")][..], "ac"),
            (&[("lr_starts", "0.2")][..], "a"),
            (&[("lr_starts", "0.1"), ("lr_ends", "0.5")][..], "ad"),
            (&[("lr", "0.50,0.10")][..], "ad"),
            (&[("good", "True")][..], "a"),
            (&[("lr_contains", "AR")][..], "c"),
            (&[("lr_isnull", "true")][..], "b"),
            (&[("lr_isnull", "False"), ("status", "running")][..], "d"),
            (&[("lr_isnull", "perhaps")][..], "abcd"),
            (&[("duration_starts", "0_0_0_5"), ("duration_ends", "0_0_1_0")][..], "ac"),
            (&[("duration_starts", "0d0h0m9s")][..], "ad"),
            (&[("none_contains", "x")][..], ""),
        ] {
            assert_eq!(listed(query), found, "{query:?}");
        }
    }

    #[test]
    fn ranges_of_texts_and_iso_8601_times_are_supported() {
        for (query, found) in [
            (&[("net_starts", "ResNet-b"), ("net_ends", "ResNet-c")][..], "bc"),
            (&[("job_id_ends", "b")][..], "ab"),
            // A limit that is a text is only compared with texts, not with numbers.
            (&[("lr_starts", "v")][..], "c"),
            (
                &[("creation_time_starts", "1970-01-01T01:23:20"), ("creation_time_ends", "1970-01-01T02:30:00.500")][..],
                "ac",
            ),
            (&[("creation_time_ends", "01_01_1970_00_20")][..], "b"),
            (&[("creation_time_starts", "1970-01-01")][..], "abcd"),
            (&[("creation_time", "1970-01-01T00:16:40")][..], "b"),
        ] {
            assert_eq!(listed(query), found, "{query:?}");
        }
    }

    #[test]
    fn ranges_use_the_last_value_of_a_metric_and_equality_uses_all_values() {
        assert_eq!(listed(&[("loss_starts", "3")]), "");
        assert_eq!(listed(&[("loss_ends", "2")]), "abcd");
        assert_eq!(listed(&[("loss", "5000")]), "c");
        assert_eq!(listed(&[("loss_contains", "700")]), "d");
    }

    #[test]
    fn columns_sort_in_both_directions_with_missing_values_last() {
        assert_eq!(listed(&[("sort", "lr")]), "dacb");
        assert_eq!(listed(&[("sort", "-input_params:lr")]), "cadb");
        assert_eq!(listed(&[("sort", "status, -duration")]), "acbd");
        assert_eq!(listed(&[("sort", "nothing")]), "abcd");
    }

    #[test]
    fn one_column_to_sort_by_must_exist() {
        for (column, is_known) in
            [("duration", true), ("lr", true), ("input_params:x", true), ("input_params:", false), ("nothing", false)]
        {
            assert_eq!(ListingQuery::by(column, false).apply(&mut jobs()).is_ok(), is_known, "{column}");
        }
    }

    #[test]
    fn an_invalid_limit_is_refused() {
        for (name, value) in [("duration_ends", "5"), ("start_time_starts", "yesterday")] {
            assert!(query_of(&[(name, value)]).is_err(), "{name}");
        }
        let mut numbers = jobs();
        numbers.retain(|job| job.job_id != "c");
        assert!(query_of(&[("lr_starts", "x")]).unwrap().apply(&mut numbers).is_err());
    }
}
