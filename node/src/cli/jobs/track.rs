//! Formats what jobs logged: columns for `fnode jobs --params --metrics`, and lines for `fnode job show`.

use std::collections::BTreeSet;

use comfy_table::Cell;
use proto::track::SYSTEM_PREFIX;
use serde_json::Value;

use crate::cli::output::time::counted;
use api::job::{JobDetails, JobLine};
use api::track::MetricInfo;

/// Maximum length of a value in tables. `--json` prints complete values.
const VALUE_MAX: usize = 24;

/// Columns with parameters and metrics: the titles, and the cells of each job.
pub(crate) fn columns(jobs: &[JobLine], params: bool, metrics: bool) -> (Vec<String>, Vec<Vec<Cell>>) {
    let mut names = BTreeSet::new();
    for job in jobs {
        names.extend(job.tracking.params.keys().filter(|_| params).map(|name| (0, name)));
        names.extend(job.tracking.metrics.keys().filter(|_| metrics).map(|name| (1, name)));
    }
    let cell = |job: &JobLine, (kind, name): &(i32, &String)| {
        let value = match kind {
            0 => job.tracking.params.get(*name),
            _ => job.tracking.metrics.get(*name).map(|metric| &metric.last),
        };
        Cell::new(value.map(shown).unwrap_or_default())
    };
    let cells = jobs.iter().map(|job| names.iter().map(|name| cell(job, name)).collect()).collect();
    (names.iter().map(|(_, name)| (*name).clone()).collect(), cells)
}

/// The parameters of a job, one per line.
pub(crate) fn params(job: &JobDetails) -> String {
    let params = &job.line.tracking.params;
    params.iter().map(|(name, value)| format!("{name} = {}", shown(value))).collect::<Vec<_>>().join("\n")
}

/// The metrics of a job, one per line.
pub(crate) fn metrics(job: &JobDetails) -> String {
    let line = |(name, metric): (&String, &MetricInfo)| {
        let range = match (&metric.min, &metric.max) {
            (Some(min), Some(max)) if metric.count > 1 => format!(", {} to {}", shown(min), shown(max)),
            _ => String::new(),
        };
        let points = if metric.count == 1 { String::new() } else { format!("  ({} points{range})", metric.count) };
        format!("{name} = {}{points}", shown(&metric.last))
    };
    job.line.tracking.metrics.iter().map(line).collect::<Vec<_>>().join("\n")
}

/// What is missing in the record of a job because it was too much or invalid.
pub(crate) fn left_out(job: &JobDetails) -> String {
    let logged = &job.line.tracking;
    let mut lines = Vec::new();
    if logged.more_metrics > 0 {
        let count = counted(logged.more_metrics, "more metric");
        lines.push(format!(
            "{count} did not fit into the record of 64 KiB; fnode export --series writes the points of all metrics"
        ));
    }
    if logged.reserved > 0 {
        let count = counted(logged.reserved, "point");
        lines.push(format!(
            "{count} discarded, because names with {SYSTEM_PREFIX} are reserved for the node; use another name"
        ));
    }
    if logged.left_out > 0 {
        let count = logged.left_out;
        lines.push(format!("{count} parameters, artifacts or lines discarded, because they were too large or invalid"));
    }
    lines.join("\n")
}

/// The resource usage of a job, one resource per line.
pub(crate) fn system(job: &JobDetails) -> String {
    let text = |name: &str, value: &Option<Value>| match value {
        Some(value) if name.ends_with("_bytes") => proto::ByteSize(value.as_f64().unwrap_or(0.0) as u64).to_string(),
        Some(value) => shown(value),
        None => String::new(),
    };
    let line = |(name, metric): (&String, &MetricInfo)| {
        let short = name.trim_start_matches(SYSTEM_PREFIX).trim_end_matches("_bytes").replace('_', " ");
        format!("{short}: mean {}, peak {}", text(name, &metric.mean), text(name, &metric.max))
    };
    job.line.tracking.system.iter().map(line).collect::<Vec<_>>().join("\n")
}

/// The artifacts of a job, one per line.
pub(crate) fn artifacts(job: &JobDetails) -> String {
    let line = |file: &api::track::ArtifactInfo| {
        let named = if file.key == file.filename { String::new() } else { format!(" ({})", file.filename) };
        format!("{}{named}, {}", file.key, proto::ByteSize(file.size))
    };
    job.artifacts.iter().map(line).collect::<Vec<_>>().join("\n")
}

/// A value for tables, with at most five significant digits and limited length.
pub(crate) fn shown(value: &Value) -> String {
    let text = match value {
        Value::Number(number) => match number.as_f64() {
            Some(float) if number.is_f64() => significant(float),
            _ => number.to_string(),
        },
        Value::String(text) => text.clone(),
        Value::Object(object) if object.len() == 1 && object.contains_key("f") => {
            object.get("f").and_then(Value::as_str).unwrap_or_default().to_owned()
        }
        other => other.to_string(),
    };
    shortened(&text, VALUE_MAX)
}

/// `text` in one line of at most `max` characters and an ellipsis.
pub(crate) fn shortened(text: &str, max: usize) -> String {
    let text = text.replace(|c: char| c.is_control(), " ");
    match text.char_indices().nth(max) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}

fn significant(value: f64) -> String {
    let digits = if value == 0.0 { 0.0 } else { value.abs().log10().floor() };
    if (-5.0..6.0).contains(&digits) {
        let text = format!("{value:.*}", (4.0 - digits).max(0.0) as usize);
        let short = if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { &text };
        short.to_owned()
    } else {
        format!("{value:.4e}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_rounded_and_shortened() {
        for (value, text) in [
            (serde_json::json!(0.123_456_78), "0.12346"),
            (serde_json::json!(12_345.678), "12346"),
            (serde_json::json!(1.5), "1.5"),
            (serde_json::json!(3), "3"),
            (serde_json::json!(1e-9), "1.0000e-9"),
            (serde_json::json!(true), "true"),
            (serde_json::json!({"f": "nan"}), "nan"),
            (serde_json::json!("a\nb"), "a b"),
            (serde_json::json!("x".repeat(30)), "xxxxxxxxxxxxxxxxxxxxxxxx…"),
        ] {
            assert_eq!(shown(&value), text);
        }
    }
}
