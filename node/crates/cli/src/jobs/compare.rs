//! `fnode job compare`: a table of the differences between jobs in parameters, metrics, tags, code, packages, files
//! and machines.

use std::collections::{BTreeMap, BTreeSet};

use comfy_table::Cell;
use serde::Serialize;
use serde_json::Value;

use super::columns;
use super::find_job::find_job;
use crate::args::CompareArgs;
use crate::client::{Client, segment};
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{Printer, say, screen, table_as_titled};
use api::blob::Outputs;
use api::job::JobDetails;
use api::record::RecordInfo;

/// Maximum length of a value in tables. `--json` prints complete values.
const VALUE_MAX: usize = 40;
/// Number of digits of hashes and commits in tables.
const HASH_SHOWN: usize = 10;
/// Number of rows of each kind that a terminal shows without `--all`. It shows all parameters.
const KIND_MAX: usize = 8;
/// Width that the column of a job needs in a terminal.
const JOB_WIDTH: usize = 20;
/// Columns that are different for every job and therefore not compared.
const OWN: [&str; 4] = ["job", "submitted_unix_ms", "started_unix_ms", "ended_unix_ms"];
/// Columns that are only empty if they were not recorded.
const RECORDED: [&str; 6] = ["hostname", "os", "cpu", "cpu_threads", "memory_bytes", "python"];

/// The output of the command.
#[derive(Debug, Serialize)]
struct Comparison {
    /// Ids of the jobs, in the order of the arguments.
    jobs: Vec<String>,
    rows: Vec<CompareRow>,
}

/// A property with its values in all jobs.
#[derive(Debug, PartialEq, Serialize)]
struct CompareRow {
    name: String,
    /// `null` if the job does not have this property.
    values: Vec<Value>,
    differs: bool,
}

/// The properties of a job by name.
type Values = BTreeMap<String, Value>;

pub(crate) async fn compare(mut client: Client, args: &CompareArgs, output: Printer) -> Result<Exit, CliError> {
    let mut jobs: Vec<JobDetails> = Vec::new();
    for id in &args.jobs {
        let id = find_job(&mut client, id).await?;
        jobs.push(client.get(&format!("/jobs/{}", segment(&id))).await?);
    }
    let mut all: Vec<Values> = jobs.iter().map(values).collect();
    let manifests: BTreeSet<_> = jobs.iter().map(|job| job.bundle.as_ref().map(|bundle| &bundle.manifest)).collect();
    // If the manifests are equal, all files are equal.
    if manifests.len() > 1 {
        for (job, values) in jobs.iter().zip(&mut all) {
            if job.bundle.is_some() {
                let files: Outputs = client.get(&format!("/jobs/{}/bundle", segment(&job.line.id))).await?;
                values.extend(files.files.into_iter().map(|file| {
                    let what = if file.content.is_empty() { file.target } else { file.content };
                    (format!("file {}", file.path), Value::from(what))
                }));
            }
        }
    }
    if all.iter().any(has_packages) && !output.is_json() {
        for (job, _) in args.jobs.iter().zip(&all).filter(|(_, values)| !has_packages(values)) {
            say(&format!("fnode: the packages of {job} were not recorded, so they are not compared"));
        }
    }
    let rows = rows(&all).into_iter().filter(|row| args.all || row.differs).collect();
    let comparison = Comparison { jobs: jobs.iter().map(|job| job.line.id.clone()).collect(), rows };
    output.finish(&comparison, |comparison| text(comparison, &jobs, args.all))
}

/// The properties of a job that are compared.
fn values(job: &JobDetails) -> Values {
    let attempt = job.attempts.iter().find(|attempt| attempt.counts).or(job.attempts.last());
    let recorded = RecordInfo {
        checkout: job.checkout.clone(),
        runtime_info: attempt.and_then(|attempt| attempt.runtime_info.clone()),
        cpu_ms: attempt.map_or(0, |attempt| attempt.cpu_ms),
        memory_max_bytes: attempt.map_or(0, |attempt| attempt.memory_max_bytes),
        params_json: job.params_json.clone(),
        bundle: job.bundle.as_ref().map(|bundle| bundle.manifest.clone()).unwrap_or_default(),
        note: job.note.clone(),
    };
    let mut row = columns::row(&job.line, &recorded);
    row.extend(job.line.tracking.metrics.iter().filter(|(_, metric)| metric.count > 1).flat_map(columns::statistics));
    let mut values: Values = row.into_iter().filter(|(name, _)| !OWN.contains(&name.as_str())).collect();
    let logged = job.line.tracking.record.as_ref().and_then(|record| record.get("packages")).and_then(Value::as_array);
    let logged = logged.into_iter().flatten().filter_map(Value::as_str);
    let built = recorded.runtime_info.iter().flat_map(|with| &with.packages).map(String::as_str);
    values.extend(logged.chain(built).filter_map(|package| {
        let (name, version) = package.split_once("==")?;
        Some((format!("package {name}"), Value::from(version)))
    }));
    values
}

fn has_packages(values: &Values) -> bool {
    values.keys().any(|name| name.starts_with("package "))
}

/// Whether the job has the property, or is known to lack it.
fn is_known(values: &Values, name: &str) -> bool {
    values.contains_key(name)
        || if name.starts_with("package ") { has_packages(values) } else { !RECORDED.contains(&name) }
}

/// A row for every property of any job. The order is that of the fixed columns, then by name.
fn rows(all: &[Values]) -> Vec<CompareRow> {
    let names: BTreeSet<&String> = all.iter().flat_map(Values::keys).collect();
    let place = |name: &str| columns::FIXED.iter().position(|fixed| *fixed == name).unwrap_or(usize::MAX);
    let mut names: Vec<&String> = names.into_iter().collect();
    names.sort_by_key(|name| place(name));
    let row = |name: &String| {
        let values: Vec<Value> = all.iter().map(|values| values.get(name).cloned().unwrap_or_default()).collect();
        let known: Vec<_> =
            values.iter().zip(all).filter(|(_, job)| is_known(job, name)).map(|(value, _)| value).collect();
        CompareRow { name: name.clone(), differs: known.windows(2).any(|pair| pair[0] != pair[1]), values }
    };
    names.into_iter().map(row).collect()
}

fn text(comparison: &Comparison, jobs: &[JobDetails], all: bool) -> String {
    if comparison.rows.is_empty() {
        return "there are no differences; use --all to show all values".to_owned();
    }
    let lines: Vec<_> = jobs.iter().map(|job| job.line.clone()).collect();
    let titles: Vec<String> = std::iter::once("WHAT".to_owned()).chain(crate::jobs::shown_ids(&lines)).collect();
    if let Some(width) = screen::width() {
        return for_screen(&comparison.rows, &titles, all, width);
    }
    let rows = comparison.rows.iter().map(|row| {
        let cells = row.values.iter().map(|value| Cell::new(shown(&row.name, value)));
        std::iter::once(Cell::new(&row.name)).chain(cells).collect()
    });
    table_as_titled(&titles, rows)
}

/// Parameters and metrics come first. Jobs that do not fit side by side continue in another table.
fn for_screen(rows: &[CompareRow], titles: &[String], all: bool, width: usize) -> String {
    let kind = |row: &CompareRow| {
        let kinds = ["params.", "metrics.", "tags.", "file ", "package "];
        let other = kinds.len() + usize::from(!columns::FIXED.contains(&row.name.as_str()));
        kinds.iter().position(|prefix| row.name.starts_with(prefix)).unwrap_or(other)
    };
    let is_detail =
        |row: &CompareRow| ["last.", "last_step.", "min_step.", "max_step."].iter().any(|it| row.name.starts_with(it));
    let mut sorted: Vec<&CompareRow> = rows.iter().filter(|row| all || !is_detail(row)).collect();
    sorted.sort_by_key(|row| (row.name != "name", kind(row), super::relevance::of_metric(&row.name)));
    let limit = |name: &str| {
        if all || name.starts_with("params.") || columns::FIXED.contains(&name) { usize::MAX } else { KIND_MAX }
    };
    let kept: Vec<_> =
        sorted.chunk_by(|a, b| kind(a) == kind(b)).flat_map(|same| same.iter().take(limit(&same[0].name))).collect();
    let texts: Vec<Vec<String>> =
        kept.iter().map(|row| [vec![row.name.clone()], distinct_texts(row)].concat()).collect();
    let job_width = titles.iter().map(|title| title.len() + 2).fold(JOB_WIDTH, usize::max);
    let table = |jobs: &[usize]| {
        let pick = |row: &[String]| [0].iter().chain(jobs).map(|&at| row[at].clone()).collect::<Vec<_>>();
        table_as_titled(&pick(titles), texts.iter().map(|row| pick(row).iter().map(Cell::new).collect()))
    };
    let jobs: Vec<usize> = (1..titles.len()).collect();
    let text =
        jobs.chunks((width.saturating_sub(JOB_WIDTH) / job_width).max(1)).map(table).collect::<Vec<_>>().join("\n\n");
    match rows.len() - kept.len() {
        0 => text,
        more => format!("{text}\n({more} more differ; --all shows them)"),
    }
}

/// Short texts for the values of a row that still show their difference.
fn distinct_texts(row: &CompareRow) -> Vec<String> {
    let exact: Vec<String> = row.values.iter().map(columns::text).collect();
    let count = |texts: &[String]| texts.iter().collect::<BTreeSet<_>>().len();
    let short = |value: &Value| if value.is_number() { super::track::shown(value) } else { shown(&row.name, value) };
    let short: Vec<String> = row.values.iter().map(short).collect();
    if !row.differs || (count(&short) == count(&exact) && short.iter().all(|text| text.len() < JOB_WIDTH)) {
        return short;
    }
    let starts = exact[0].match_indices([' ', '/', ',']).map(|(at, _)| &exact[0][..=at]);
    let common = starts.take_while(|start| exact.iter().all(|text| text.starts_with(start))).last().map_or(0, str::len);
    let ends = exact[0].rmatch_indices([' ', '/', ',']).map(|(at, _)| &exact[0][at..]);
    let end = ends.take_while(|end| exact.iter().all(|text| text[common..].ends_with(end))).last().map_or(0, str::len);
    let [before, after] = [common, end].map(|length| if length > 0 { "…" } else { "" });
    exact.iter().map(|text| format!("{before}{}{after}", &text[common..text.len() - end])).collect()
}

fn shown(name: &str, value: &Value) -> String {
    let is_hash = name.starts_with("file ") || ["git_commit", "git_diff", "bundle", "environment"].contains(&name);
    let max = if is_hash { HASH_SHOWN } else { VALUE_MAX };
    let text = match value {
        Value::Null => return "-".to_owned(),
        value => columns::text(value).replace(|c: char| c.is_control(), " "),
    };
    match text.char_indices().nth(max) {
        Some((end, _)) if is_hash => text[..end].to_owned(),
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn rows_show_differences_and_missing_values() {
        let one = Values::from([("params.lr".to_owned(), json!(1)), ("user".to_owned(), json!("ada"))]);
        let two = Values::from([("user".to_owned(), json!("ada")), ("file a".to_owned(), json!("00"))]);
        let row = |name: &str, values: [Value; 2], differs| CompareRow {
            name: name.to_owned(),
            values: values.into(),
            differs,
        };
        let wanted = [
            row("user", [json!("ada"), json!("ada")], false),
            row("file a", [Value::Null, json!("00")], true),
            row("params.lr", [json!(1), Value::Null], true),
        ];
        assert_eq!(rows(&[one, two]), wanted);
    }

    #[test]
    fn a_missing_package_differs_only_if_packages_were_recorded() {
        let with = |name: &str| Values::from([(format!("package {name}"), json!("1"))]);
        assert!(!rows(&[with("a"), Values::new(), with("a")])[0].differs);
        assert!(rows(&[with("a"), Values::new(), with("b")])[0].differs);
    }

    #[test]
    fn long_values_and_hashes_are_shortened() {
        assert_eq!(shown("git_commit", &json!("0123456789abcdef")), "0123456789");
        assert_eq!(shown("command", &json!("x".repeat(50))).chars().count(), VALUE_MAX + 1);
        assert_eq!((shown("x", &Value::Null), shown("x", &json!({"f": "nan"}))), ("-".to_owned(), "NaN".to_owned()));
    }
}
