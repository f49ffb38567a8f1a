//! Formats what jobs logged: columns for `fnode jobs --params --metrics`, and lines for `fnode job show`.

use std::collections::{BTreeMap, BTreeSet};

use proto::model::statistic::Statistic;
use proto::model::track::SYSTEM_PREFIX;
use serde_json::Value;

use crate::output::{ColumnRank, screen};
use api::job::relevance::{self, Relevance};
use api::job::{JobDetails, JobLine};
use api::track::MetricInfo;
use client::report::counted;

/// Maximum length of a value in tables. `--json` prints complete values.
const VALUE_MAX: usize = 24;
/// Of more parameters, only those that matter are shown.
const PARAMS_MAX: usize = screen::LINES_MAX;

/// Adds the parameters from `--params`, a file or a sweep to those that the job has logged. The names of nested ones are
/// joined with dots, as in `--where`.
pub(crate) fn add_given_params(job: &mut JobLine) {
    let mut params = std::mem::take(&mut job.tracking.params);
    let mut open = Vec::from_iter(job.tracking.all_params(&job.recorded.take().unwrap_or_default().params_json));
    let mut given = serde_json::Map::new();
    while let Some((name, value)) = open.pop() {
        match value.as_object().filter(|_| api::job::columns::special(&value).is_none()) {
            Some(nested) => open.extend(nested.iter().map(|(key, value)| (format!("{name}.{key}"), value.clone()))),
            None => {
                // A script that gets `batch-size` logs it as `batch_size`.
                let logged = name.replace(['-', '.'], "_");
                let name = if params.get(&logged) == Some(&value) { logged } else { name };
                params.entry(name.clone()).or_insert_with(|| value.clone());
                given.insert(name, value);
            }
        }
    }
    (job.tracking.params, job.tracking.input_params) = (params, Some(given.into()));
}

/// The title and the cells of a column for each parameter that matters or that `query` names, the most important first,
/// and the number of the others.
pub(crate) fn param_columns(jobs: &[JobLine], query: &str) -> (Vec<(String, Vec<String>)>, usize) {
    let names: BTreeSet<&String> =
        jobs.iter().flat_map(|job| job.tracking.params.keys().chain(job.command_params.keys())).collect();
    let cells = |name| {
        jobs.iter()
            .map(|job| job.tracking.params.get(name).or(job.command_params.get(name)).map(shown).unwrap_or_default())
            .collect()
    };
    let query = query.replace(['"', '\'', '`'], "");
    let ranked = names.iter().map(|&name| (relevance::of_param(name, jobs), name)).collect();
    let is_wanted = |name: &&String| is_named(&query, &format!("param:{name}"));
    let mut kept = most_relevant(ranked, |(reason, ..)| *reason <= Relevance::Differs);
    kept.extend(Vec::from_iter(names.iter().copied().filter(is_wanted).filter(|name| !kept.contains(name))));
    let left_out = names.len() - kept.len();
    (kept.into_iter().map(|name| (name.clone(), cells(name))).collect(), left_out)
}

/// Sorts parameters by their rank. Of many, it keeps only the first that have a rank, and all that are vital.
fn most_relevant<R: Ord, T>(mut ranked: Vec<(Option<R>, T)>, is_vital: impl Fn(&R) -> bool) -> Vec<T> {
    ranked.sort_by(|(one, _), (other, _)| (one.is_none(), one).cmp(&(other.is_none(), other)));
    if ranked.len() > PARAMS_MAX + 1 {
        let with_rank = ranked.iter().filter(|(rank, _)| rank.is_some()).count();
        let vital = ranked.iter().filter(|(rank, _)| rank.as_ref().is_some_and(&is_vital)).count();
        ranked.truncate(if with_rank == 0 { PARAMS_MAX } else { with_rank.min(PARAMS_MAX).max(vital) });
    }
    ranked.into_iter().map(|(_, item)| item).collect()
}

/// Whether an order or a filter without quotes has this column.
fn is_named(query: &str, column: &str) -> bool {
    query.split([' ', ',', '(', ')', '<', '>', '=', '!', '~']).any(|word| word.trim_start_matches('-') == column)
}

/// The same for the statistics that the order or the filter in `query` names. With `all`, each metric has a column.
pub(crate) fn metric_columns(jobs: &[JobLine], all: bool, query: &str) -> Vec<(String, Vec<String>)> {
    let query = query.replace(['"', '\'', '`'], "").replace("_step:", ":");
    let mut columns = Vec::new();
    let names = jobs.iter().flat_map(|job| job.tracking.metrics.keys());
    for (_, name) in names.map(|name| (relevance::metric_kind(name), name)).collect::<BTreeSet<_>>() {
        let metrics = || jobs.iter().map(|job| job.tracking.metrics.get(name));
        let column = |title, cell: &dyn Fn(&MetricInfo) -> String| {
            (title, metrics().map(|metric| metric.map(cell).unwrap_or_default()).collect())
        };
        let title = |statistic: Statistic| format!("{}:{name}", statistic.name());
        let named: Vec<_> = Statistic::PREFIXES.into_iter().filter(|it| query.contains(&title(*it))).collect();
        columns.extend(named.iter().map(|&it| column(title(it), &|metric| with_step(metric, it))));
        let mut chosen: Vec<_> =
            metrics().flatten().filter(|it| it.count > 1).map(|it| it.summary.unwrap_or_default()).collect();
        chosen.dedup();
        columns.extend(match chosen[..] {
            _ if !all => None,
            [] => Some(column(name.clone(), &|metric| shown(&metric.last))),
            [only] => (!named.contains(&only)).then(|| column(title(only), &|metric| shown(&metric.value()))),
            _ => Some(column(name.clone(), &|it| {
                format!("{} ({})", shown(&it.value()), it.summary.unwrap_or_default().name())
            })),
        });
    }
    columns
}

/// The ranks of the columns of parameters, and then of metrics. Two parameters that differ alternate with a metric, after
/// the columns that `query` names.
pub(crate) fn ranks(
    jobs: &[JobLine],
    params: &[&str],
    metrics: &[(String, Vec<String>)],
    query: &str,
) -> Vec<ColumnRank> {
    fn place<T: Ord>(all: &[T], at: usize) -> usize {
        all.iter().enumerate().filter(|(other, value)| (*value, *other) < (&all[at], at)).count()
    }
    let query = query.replace(['"', '\'', '`'], "").replace("_step:", ":");
    let is_named = |column: &str| is_named(&query, column);
    let reasons: Vec<_> = params.iter().map(|name| relevance::of_param(name, jobs).ok_or(())).collect();
    let has_reasons = reasons.iter().any(Result::is_ok);
    let of_params = params.iter().enumerate().map(|(at, name)| match reasons[at] {
        _ if is_named(&format!("param:{name}")) => ColumnRank::Vital,
        Ok((Relevance::Varied | Relevance::Differs, ..)) => ColumnRank::Usual(place(&reasons, at)),
        Err(()) if has_reasons => ColumnRank::Noise,
        _ => ColumnRank::Minor(place(&reasons, at)),
    });
    let is_equal = |cells: &[String]| {
        let known: Vec<_> = cells.iter().filter(|cell| !cell.is_empty()).collect();
        known.len() > 1 && known.iter().all(|cell| *cell == known[0])
    };
    // The columns already have the order of their importance.
    let order: Vec<bool> = metrics.iter().map(|(_, cells)| is_equal(cells)).collect();
    let any_differs = order.contains(&false);
    let of_metrics = metrics.iter().enumerate().map(|(at, (title, cells))| {
        let name = title.split_once(':').map_or(title.as_str(), |(_, name)| name);
        if is_named(title) || is_named(&format!("metric:{name}")) {
            ColumnRank::Vital
        } else if any_differs && is_equal(cells) {
            ColumnRank::Noise
        } else {
            ColumnRank::Usual(2 * place(&order, at))
        }
    });
    of_params.chain(of_metrics).collect()
}

fn with_step(metric: &MetricInfo, statistic: Statistic) -> String {
    match metric.get(statistic) {
        (Value::Null, _) => String::new(),
        (value, step) => shown(&value) + &at_step(step),
    }
}

fn at_step(step: Option<i64>) -> String {
    step.map(|step| format!(" at step {step}")).unwrap_or_default()
}

/// The parameters of a job, one per line.
pub(crate) fn params(job: &JobDetails) -> String {
    let mut params = job.line.command_params.clone();
    // The command is shown anyway. Beside the keys of a file, its options are repeated, since they may override those.
    if params == api::job::command_params(&job.line.command) {
        params.clear();
    }
    params.extend(job.line.tracking.params.clone());
    param_lines(&job.line, &params)
}

/// The JSON of `--params`. A terminal shows a large object like the logged parameters.
pub(crate) fn given_params(job: &JobDetails) -> String {
    match serde_json::from_str::<BTreeMap<String, Value>>(&job.params_json) {
        Ok(given) if screen::width().is_some_and(|width| job.params_json.len() > width / 2) => {
            param_lines(&job.line, &given)
        }
        _ => job.params_json.clone(),
    }
}

/// The parameters that matter, one per line.
pub(crate) fn param_lines(job: &JobLine, params: &BTreeMap<String, Value>) -> String {
    let line = |(name, value): (&String, &Value)| {
        (
            relevance::of_param(name, std::slice::from_ref(job)).filter(|it| it.0 != Relevance::Partial),
            format!("{name} = {}", shown(value)),
        )
    };
    let mut lines = most_relevant(params.iter().map(line).collect(), |_| false);
    if lines.len() < params.len() {
        lines.push(format!("({} more; --json shows all)", params.len() - lines.len()));
    }
    lines.join("\n")
}

/// The metrics of a job, one per line.
pub(crate) fn metrics(metrics: &BTreeMap<String, MetricInfo>) -> String {
    let line = |(name, metric): (&String, &MetricInfo)| {
        let chosen = metric.summary.unwrap_or_default();
        let (value, step) = metric.get(chosen);
        if metric.count == 1 {
            return format!("{name} = {}", shown(&value));
        }
        let others = Statistic::PREFIXES.into_iter().filter(|it| *it != chosen && metric.min.is_some());
        let mut parts = vec![format!("{} of {} points{}", chosen.name(), metric.count, at_step(step))];
        parts.extend(others.map(|it| format!("{} {}", it.name(), with_step(metric, it))));
        format!("{name} = {}  ({})", shown(&value), parts.join("; "))
    };
    let mut sorted = Vec::from_iter(metrics);
    sorted.sort_by_key(|(name, _)| relevance::metric_kind(name));
    screen::first(sorted.into_iter().map(line))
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
    screen::first(job.line.tracking.system.iter().map(line))
}

/// The artifacts of a job, one per line.
pub(crate) fn artifacts(job: &JobDetails) -> String {
    let line = |file: &api::track::ArtifactInfo| {
        let named = if file.key == file.filename { String::new() } else { format!(" ({})", file.filename) };
        format!("{}{named}, {}", file.key, proto::ByteSize(file.size))
    };
    screen::first(job.artifacts.iter().map(line))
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
    if screen::width().is_some() {
        screen::cut(&text.replace(char::is_control, " "), VALUE_MAX)
    } else {
        shortened(&text, VALUE_MAX)
    }
}

/// `text` in one line of at most `max` characters and an ellipsis.
pub(crate) fn shortened(text: &str, max: usize) -> String {
    api::text::shortened(&text.replace(char::is_control, " "), max)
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
