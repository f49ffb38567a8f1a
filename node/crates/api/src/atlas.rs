//! JSON types of the Atlas tracker (`/api/v2beta`). Its web pages and scripts expect them. In a job listing, a metric
//! that was logged several times is a list of its values. In an overview, it is the last value.

use std::collections::BTreeMap;

use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

/// Maximum length of the text of a metric, in characters.
const TEXT_MAX: usize = 100;

/// A project.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct AtlasProject {
    pub name: String,
    /// Submission time of the oldest listed job, as UTC in ISO 8601.
    pub created_at: Option<String>,
    /// User who submitted that job.
    pub owner: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct AtlasListing {
    /// Name of the project.
    pub name: String,
    /// The newest first, unless the query asks for another order.
    pub jobs: Vec<AtlasJob>,
    /// All metrics of the listed jobs.
    pub output_metric_names: Vec<AtlasName>,
    /// All parameters of the listed jobs.
    pub parameters: Vec<AtlasName>,
}

/// Name and type of a column.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct AtlasName {
    pub name: String,
    /// `string`, `number`, `bool`, `unknown`, or `array` and the type of the first element.
    #[serde(rename = "type")]
    pub kind: String,
}

/// A parameter or a metric of a job.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct AtlasValue {
    pub name: String,
    /// Value, or the list of values if a metric was logged several times. `null` for NaN and infinity.
    pub value: Value,
    /// Type of the value, as in `AtlasName`.
    #[serde(rename = "type")]
    pub kind: String,
}

/// A job.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct AtlasJob {
    /// Id of the job.
    pub job_id: String,
    /// User who submitted the job.
    pub user: String,
    pub project: String,
    /// Parameters from the submission and those that the job logged.
    pub job_parameters: Vec<AtlasValue>,
    /// Metrics that the job logged.
    pub output_metrics: Vec<AtlasValue>,
    /// `queued`, `running`, `completed` or `failed`.
    pub status: String,
    /// Start time, as UTC in ISO 8601. `null` if the job has not started.
    pub start_time: Option<String>,
    /// End time, as UTC in ISO 8601. `null` if the job has not ended.
    pub completed_time: Option<String>,
    /// Submission time, as UTC in ISO 8601.
    pub creation_time: String,
    /// Duration such as `0d1h2m3s`. While the job runs, it is the time since the start.
    pub duration: String,
    pub tags: BTreeMap<String, String>,
    /// Named files of the job.
    pub artifacts: Vec<AtlasArtifact>,
    /// The same times in milliseconds since 1970, for filters and sorting.
    #[serde(skip)]
    pub times_ms: AtlasTimes,
    /// Metrics that were logged several times, with the number of values. `output_metrics` has their last values
    /// until all values are read.
    #[serde(skip)]
    pub repeated: BTreeMap<String, u64>,
}

/// Times of a job, in milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct AtlasTimes {
    /// Time of the submission, since 1970.
    pub created: u64,
    /// Time of the start, since 1970.
    pub started: Option<u64>,
    /// Time of the end, since 1970.
    pub ended: Option<u64>,
    /// Duration. While the job runs, it is the time since the start.
    pub lasted: Option<u64>,
}

/// An artifact.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct AtlasArtifact {
    /// Path of the file.
    pub filename: String,
    /// URL of the file in the API of this node.
    pub uri: String,
    /// `image`, `audio` or `unknown`.
    pub artifact_type: String,
    /// Name that the job gave to the file.
    pub archive_key: String,
}

/// `GET projects/{project}/job_listing`. The query can also have filters for every column: `COLUMN_starts` and
/// `COLUMN_ends` (a number, a text, a duration as `d_h_m_s`, or a time as `mm_dd_YYYY_HH_MM` or in ISO 8601),
/// `COLUMN_contains`, `COLUMN_isnull` (`true` or `false`), and `COLUMN` with a list of values.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct AtlasQuery {
    /// States, separated by commas: `completed,failed`.
    pub status: String,
    /// Users, separated by commas.
    pub user: String,
    /// Columns to sort by, separated by commas. `-` before a column sorts in descending order.
    pub sort: String,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct AtlasTagRequest {
    pub tag: AtlasTag,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct AtlasTag {
    pub key: String,
    #[serde(default)]
    pub value: String,
}

/// The description of a project.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct AtlasDescription {
    pub project_description: String,
}

/// A note on a project.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct AtlasNote {
    /// Time of the note, as UTC in ISO 8601.
    pub date: String,
    pub message: String,
    pub author: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct AtlasNoteRequest {
    /// Text of at most 4096 bytes.
    pub message: String,
    /// Author of the note. Only the owner of the node may name another user. Empty: the calling user.
    #[serde(default)]
    pub author: String,
}

/// The log of a job.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct AtlasLog {
    /// The whole log, or 16 MiB of it.
    pub log: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct AtlasOverviewQuery {
    /// Names of metrics, separated by a vertical bar. Empty: all metrics.
    pub metric_name: String,
}

/// Metrics of all jobs of a project.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct AtlasOverview {
    /// Names of all metrics.
    pub all_metric_names: Vec<String>,
    /// Values of the requested metrics.
    pub metric_query: Vec<AtlasMetric>,
}

/// The values of a metric in all jobs of a project.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct AtlasMetric {
    pub metric_name: String,
    /// `[job id, value]`, the oldest job first.
    pub values: Vec<(String, Value)>,
}

impl AtlasJob {
    /// Replaces the last value of a metric by the list of all its values.
    pub fn set_values(&mut self, metric: &str, values: Vec<Value>) {
        if let Some(found) = self.output_metrics.iter_mut().find(|value| value.name == metric) {
            *found = AtlasValue::of(metric, &Value::Array(values));
        }
    }
}

impl AtlasValue {
    /// A parameter or a metric with this name and value.
    #[must_use]
    pub fn of(name: &str, value: &Value) -> Self {
        let value = match value {
            Value::String(text) => Value::from(text.chars().take(TEXT_MAX).collect::<String>()),
            other => other.clone(),
        };
        Self { name: name.to_owned(), kind: kind(&value), value: plain(value) }
    }
}

/// The type of a value. Atlas takes the type of a list from its first element.
fn kind(value: &Value) -> String {
    let name = match value {
        Value::String(_) => "string",
        Value::Number(_) => "number",
        Value::Bool(_) => "bool",
        Value::Array(all) => return format!("array {}", all.first().map_or("unknown".to_owned(), kind)),
        value if is_odd_number(value) => "number",
        _ => "unknown",
    };
    name.to_owned()
}

/// Whether the value is the object that stands for NaN or infinity.
fn is_odd_number(value: &Value) -> bool {
    value.as_object().is_some_and(|object| object.len() == 1 && object.contains_key("f"))
}

fn plain(value: Value) -> Value {
    match value {
        Value::Array(all) => all.into_iter().map(plain).collect(),
        value if is_odd_number(&value) => Value::Null,
        value => value,
    }
}

/// A time as Python writes it, such as `2026-11-21T18:21:15.123000`, in UTC.
#[must_use]
pub fn iso(unix_ms: u64) -> String {
    // The format ends with the year 9999.
    let time = std::time::UNIX_EPOCH + std::time::Duration::from_millis(unix_ms.min(253_402_300_799_999));
    humantime::format_rfc3339_micros(time).to_string().replace(".000000", "").replace('Z', "")
}

/// Parses a time of the form `mm_dd_YYYY_HH_MM` in UTC. Returns milliseconds since 1970.
#[must_use]
pub fn parse_minute(text: &str) -> Option<u64> {
    let time = DateTime::strptime("%m_%d_%Y_%H_%M", text).ok()?;
    TimeZone::UTC.to_timestamp(time).ok()?.as_millisecond().try_into().ok()
}

/// Parses a time in UTC: `mm_dd_YYYY_HH_MM`, or ISO 8601 with at least the date (`2026-11-21T18:21:15.123`). Returns
/// milliseconds since 1970.
#[must_use]
pub fn parse_time(text: &str) -> Option<u64> {
    if text.contains('_') {
        return parse_minute(text);
    }
    let (date, time) = text.trim_end_matches('Z').split_once(['T', ' ']).unwrap_or((text, "0:0"));
    let [year, month, day] = date.split('-').collect::<Vec<_>>()[..] else { return None };
    let (hour_and_minute, seconds) = match time.match_indices(':').nth(1) {
        Some((at, _)) => (&time[..at], &time[at + 1..]),
        None => (time, "0"),
    };
    let minutes = parse_minute(&format!("{month}_{day}_{year}_{}", hour_and_minute.replace(':', "_")))?;
    let seconds: f64 = seconds.parse().ok().filter(|seconds| (0.0..60.0).contains(seconds))?;
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "range checked above")]
    Some(minutes + (seconds * 1_000.0).round() as u64)
}

/// A duration such as `1d2h3m4s`.
#[must_use]
pub fn duration(ms: u64) -> String {
    let seconds = ms / 1_000;
    format!("{}d{}h{}m{}s", seconds / 86_400, seconds / 3_600 % 24, seconds / 60 % 60, seconds % 60)
}

/// Parses a duration of the form `d_h_m_s`, or as [`duration`] writes it. Returns milliseconds.
#[must_use]
pub fn parse_duration(text: &str) -> Option<u64> {
    let text = text.strip_suffix('s').map(|text| text.replace(['d', 'h', 'm'], "_")).unwrap_or(text.to_owned());
    let parts: Vec<u64> = text.split('_').map(|part| part.parse().ok()).collect::<Option<_>>()?;
    let [days, hours, minutes, seconds] = parts[..] else { return None };
    let minutes = days.checked_mul(24)?.checked_add(hours)?.checked_mul(60)?.checked_add(minutes)?;
    minutes.checked_mul(60)?.checked_add(seconds)?.checked_mul(1_000)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn times_are_written_and_read_as_atlas_does() {
        assert_eq!(iso(0), "1970-01-01T00:00:00");
        assert_eq!(iso(951_782_400_123), "2000-02-29T00:00:00.123000");
        assert_eq!(iso(1_795_285_275_000), "2026-11-21T18:21:15");
        assert_eq!(parse_minute("02_29_2000_00_00"), Some(951_782_400_000));
        assert_eq!(parse_minute("2_29_2000_0_0"), Some(951_782_400_000));
        assert_eq!(parse_minute("11_21_2026_18_21"), Some(1_795_285_260_000));
        for wrong in ["", "13_01_2026_00_00", "02_30_2026_00_00", "1_1_1_1_1", "1_1_2026_24_0", "x", "1_1_2026_0"] {
            assert_eq!(parse_minute(wrong), None, "{wrong}");
        }
        for (text, ms) in [
            ("2000-02-29", 951_782_400_000),
            ("2000-02-29T00:00", 951_782_400_000),
            ("2000-02-29T00:00:00.123000", 951_782_400_123),
            ("2026-11-21 18:21:15Z", 1_795_285_275_000),
            ("11_21_2026_18_21", 1_795_285_260_000),
        ] {
            assert_eq!(parse_time(text), Some(ms), "{text}");
        }
        for wrong in ["", "2026", "2026-13-01", "2026-11-21T25:00", "2026-11-21T18:21:61", "2026-11-21T18:21:15+01:00"]
        {
            assert_eq!(parse_time(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn durations_are_written_and_read_as_atlas_does() {
        assert_eq!(duration(93_784_999), "1d2h3m4s");
        assert_eq!((parse_duration("1_2_3_4"), parse_duration("1d2h3m4s")), (Some(93_784_000), Some(93_784_000)));
        assert_eq!((parse_duration("1_2_3"), parse_duration("18446744073709551615_0_0_0")), (None, None));
    }

    #[test]
    fn values_have_atlas_types() {
        for (value, kind) in [
            (json!("x"), "string"),
            (json!(1.5), "number"),
            (json!({"f": "nan"}), "number"),
            (json!(true), "bool"),
            (json!([1, 2.5]), "array number"),
            (json!(["a", 1]), "array string"),
            (json!([true]), "array bool"),
            (json!([[1], 2]), "array array number"),
            (json!([{"f": "nan"}, 1]), "array number"),
            (json!([]), "array unknown"),
            (json!({"a": 1}), "unknown"),
            (json!(null), "unknown"),
        ] {
            assert_eq!(AtlasValue::of("x", &value).kind, kind, "{value}");
        }
        assert_eq!(AtlasValue::of("x", &json!("y".repeat(200))).value.as_str().map(str::len), Some(100));
        assert_eq!(AtlasValue::of("x", &json!({"f": "inf"})).value, json!(null));
        assert_eq!(AtlasValue::of("x", &json!([1, {"f": "inf"}])).value, json!([1, null]));
    }
}
