//! The search over all jobs: filters, order, groups and counts.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use crate::job::Counts;

/// `POST /search`. Each job of an array has its own row as soon as it has started. Those that wait share one row.
///
/// The columns are `id`, `name`, `project`, `user`, `node`, `state`, `command`, `note`, `submitted`, `started` and
/// `ended` (milliseconds since 1970), `duration` (milliseconds), `param:NAME`, `tag:NAME`, and `last:NAME`, `min:NAME`
/// and `max:NAME` for the values of a metric, with `last_step:NAME`, `min_step:NAME` and `max_step:NAME`. `metric:NAME` is
/// the last value, unless the job has chosen another, which its row names in `summary:NAME`. A failed job also has
/// `error`: its exception, or else how it ended.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct SearchRequest {
    /// Only jobs of this project. Empty: all.
    pub project: String,
    /// For example `metric:accuracy > 0.9 and (user = ada or not tag:old)`. The operators are `=`, `!=`, `<`, `<=`,
    /// `>`, `>=` and `~` (contains). A metric, parameter or tag without an operator must exist. Any other word is
    /// searched in names, commands, notes, errors, tags and ids. Names and values may stand in quotes, with `\` before a quote
    /// inside. Times may be such as `2026-12-24`, `today` or `"3d ago"`, and durations need a unit such as `2h`.
    /// A value or an operator that does not fit its column is refused.
    pub filter: String,
    /// The zone of the times in `filter`, such as `Europe/Berlin`. Empty: UTC.
    pub timezone: String,
    /// Whether to include archived jobs.
    pub archived: bool,
    /// Whether a pipeline is one row, and so is a job with the jobs that it resumes. Such a row has `experiment`. Its
    /// jobs, and scripts that have only submitted jobs, are left out unless the filter has `id = ID` for them.
    pub experiments: bool,
    /// Columns to sort by. `-` before a column sorts in descending order. Missing values come last. Equal jobs are
    /// sorted by submission, the newest first.
    pub sort: Vec<String>,
    /// A column by which jobs are grouped. They are sorted by it first. Empty: no groups.
    pub group: String,
    /// Up to 16 columns by which jobs are grouped. Unlike with `group`, the groups are sorted by their mean in the
    /// first column of `sort`. The column `configuration` gives the rows of `POST /results`, and leaves other jobs out.
    pub group_by: Vec<String>,
    /// Up to 200 columns for which each group gets `summaries`.
    pub summarize: Vec<String>,
    /// Metrics, parameters and tags that each row contains. `null`: all parameters, tags and `metric:` columns.
    pub columns: Option<Vec<String>>,
    /// Whether to describe the columns of all matching jobs.
    pub describe: bool,
    /// Number of rows to skip.
    pub offset: u32,
    /// Maximum number of rows, 1 to 1000. 0: 100.
    pub limit: u32,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct SearchResponse {
    /// Number of matching rows, in total and by state.
    pub counts: Counts,
    /// The values of each job by column. Missing values are left out. The row of the waiting jobs of an array also has
    /// `waiting`, their number. An archived job has `archived`, a retracted one `retracted`, and `goals` has those of its
    /// metrics.
    pub rows: Vec<BTreeMap<String, Value>>,
    /// The first 1000 groups, in the order of the rows.
    pub groups: Vec<SearchGroup>,
    /// With `describe`: up to 2000 metrics, parameters and tags, the most common first.
    pub columns: Vec<ColumnInfo>,
    /// Whether the oldest jobs were not searched because there are too many.
    pub is_partial: bool,
}

/// Consecutive rows with the same values in the columns `group` and `group_by`.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct SearchGroup {
    /// The first of `values`.
    pub value: Value,
    /// One value for each column. `null` for jobs without a value.
    #[serde(default)]
    pub values: Vec<Value>,
    pub rows: u64,
    /// By the columns of `summarize`. A column without a finite number is left out.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub summaries: BTreeMap<String, ColumnSummary>,
}

/// The finite numbers that the jobs of a group have in one column. Only completed jobs count, unless they are retracted.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ColumnSummary {
    /// Number of jobs that have such a number.
    pub jobs: u64,
    pub mean: f64,
    /// The sample standard deviation. `null` for a single job.
    pub deviation: Option<f64>,
}

impl ColumnSummary {
    /// Uses Welford's method, so equal numbers have exactly their value as the mean. `None` without a finite number.
    pub fn of(numbers: impl IntoIterator<Item = f64>) -> Option<Self> {
        let (mut jobs, mut mean, mut squares) = (0_u32, 0.0_f64, 0.0_f64);
        for number in numbers.into_iter().filter(|number| number.is_finite()) {
            jobs += 1;
            let before = mean;
            // The difference of two large numbers could be infinite.
            mean += number / f64::from(jobs) - before / f64::from(jobs);
            squares += (number - before) * (number - mean);
        }
        let deviation = (jobs > 1).then(|| (squares / f64::from(jobs - 1)).sqrt());
        (jobs > 0).then_some(Self { jobs: jobs.into(), mean, deviation })
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ColumnInfo {
    /// For example `metric:loss`.
    pub name: String,
    /// Number of jobs that have a value.
    pub jobs: u64,
    /// Whether these jobs have different values.
    pub varies: bool,
    /// For a metric with several points, which value the jobs show: `last`, `min`, `max`, `mean`, `first` or `mixed`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub summary: Option<String>,
    /// For a metric with a declared goal: 1 if high values are better, and -1 for low ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub goal: Option<i8>,
    /// The smallest number. `null` if no value is a finite number.
    pub min: Option<f64>,
    /// The largest number.
    pub max: Option<f64>,
}

/// `GET /jobs/{id}/log/search`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct LogSearchQuery {
    /// The text to find. Upper and lower case of ASCII letters are the same.
    pub text: String,
    /// Start at this byte.
    pub offset: u64,
    /// Id of the attempt, `EPOCH.NUMBER`. Empty: the latest.
    pub attempt: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct LogMatches {
    /// At most 200 lines.
    pub matches: Vec<LogMatch>,
    /// Where to continue the search. `null` if it has reached the end of the log.
    pub next_offset: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LogMatch {
    /// Position of `text` in the log, in bytes.
    pub offset: u64,
    /// The line, or the part of a long line around the match.
    pub text: String,
}

/// `POST /curves`: points of several metrics of several jobs. There may be up to 1000 curves with 500,000 points in total.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct CurvesRequest {
    /// Full ids of jobs or pipelines.
    pub jobs: Vec<String>,
    /// Names of the metrics.
    pub keys: Vec<String>,
    /// Approximate maximum number of points of each curve, up to 5000. 0: 500. All peaks are kept.
    pub points: u32,
    /// Whether `from` and `to` are seconds since the start of each job. Otherwise they are steps.
    pub by_time: bool,
    /// Start of the range. The points next to the range are included, so that lines reach the edge of a chart.
    pub from: Option<f64>,
    /// End of the range.
    pub to: Option<f64>,
    /// Whether each curve also gets `means`.
    pub means: bool,
    /// Whether a curve has only `means` where they are available, which is faster. Its own lists are then empty, and
    /// its `count` is that of the means.
    pub only_means: bool,
    /// The node rank, for jobs on several nodes.
    pub rank: u32,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Curves {
    /// Metrics that a job does not have are left out.
    pub curves: Vec<Curve>,
    /// Why the points of a job cannot be read now, by its id.
    pub errors: BTreeMap<String, String>,
}

/// Points in the order in which they were logged, as three lists of equal length.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Curve {
    /// For a pipeline, the job that has logged it, and its name there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<[String; 2]>,
    pub job: String,
    pub key: String,
    /// Number of all points of the metric.
    pub count: u64,
    pub steps: Vec<i64>,
    /// Seconds since the start of the job.
    pub seconds: Vec<f64>,
    /// `null` for values that are not finite numbers.
    pub values: Vec<Option<f64>>,
    /// Only present on request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub means: Option<CurveMeans>,
    /// When each attempt after the first began, on the scale of `seconds`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub attempt_seconds: Vec<f64>,
}

/// The means of equal sections of a curve, each at the position of its middle point. Averages must use these, because
/// a long curve is reduced to its peaks.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct CurveMeans {
    /// Number of points in all sections together.
    pub count: u64,
    pub steps: Vec<i64>,
    /// Seconds since the start of the job.
    pub seconds: Vec<f64>,
    /// `null` for a section without a finite number.
    pub values: Vec<Option<f64>>,
}
