//! `fnode job compare`: prints the node's comparison of experiments as a table, and the changed lines below it.

use std::collections::BTreeSet;

use comfy_table::Cell;
use proto::names::WorkKind;
use serde_json::Value;

use super::changed_lines;
use crate::args::CompareArgs;
use crate::exit::Exit;
use crate::output::{Printer, say, screen, table_as_titled};
use api::job::columns;
use api::job::compare::{CompareKind, CompareRow, JobComparison};
use client::error::ClientError;
use client::find_job::{find_job, find_work};
use client::report::clean;
use client::{Client, query};

/// Maximum length of a value in tables. `--json` prints complete values.
const VALUE_MAX: usize = 40;
/// Number of digits of hashes and commits in tables.
const HASH_SHOWN: usize = 10;
/// Number of rows of each kind without `--all`. All data, variables and options are shown.
const KIND_MAX: usize = 8;
const PARAMS_MAX: usize = 20;
const RESULTS_MAX: usize = 3;
/// Width that the column of a job needs in a terminal.
const JOB_WIDTH: usize = 20;
/// Hashes that only repeat what other rows say.
const SUMS: [&str; 3] = ["bundle", "git_diff", "environment"];

pub(crate) async fn compare(mut client: Client, args: &CompareArgs, output: Printer) -> Result<Exit, ClientError> {
    let mut ids = Vec::new();
    for name in &args.jobs {
        ids.push(find_experiment(&mut client, name).await?);
    }
    let query = query(&[("jobs", ids.join(",")), ("all", args.all.to_string())]);
    let comparison: JobComparison = client.get(&format!("/comparison{query}")).await?;
    if output.is_json() {
        return output.print_json(&comparison).map(|()| Exit::Done);
    }
    if args.lines {
        return print_lines(&mut client, &comparison, output).await;
    }
    for (job, id) in args.jobs.iter().zip(&comparison.jobs) {
        if comparison.without_packages.contains(id) {
            say(&format!("fnode: the packages of {job} were not recorded, so they are not compared"));
        }
    }
    let lines = match comparison.files.as_slice() {
        [before, now] => changed_lines::text(&mut client, [before, now], false, output).await?,
        files if files.iter().any(|files| !files.is_empty()) => "(--lines shows the changed lines)".to_owned(),
        _ => String::new(),
    };
    output.finish(&comparison, |comparison| [text(comparison, args.all), lines].join("\n\n").trim_end().to_owned())
}

/// The id of a job or a pipeline. A schedule stands for its newest run.
async fn find_experiment(client: &mut Client, name: &str) -> Result<String, ClientError> {
    if name.parse::<proto::JobId>().is_ok() {
        return Ok(name.to_owned());
    }
    let work = find_work(client, name, "run=true").await?;
    match work.kind {
        WorkKind::Job | WorkKind::Sweep | WorkKind::Pipeline => Ok(work.id),
        _ => find_job(client, name).await,
    }
}

async fn print_lines(client: &mut Client, comparison: &JobComparison, output: Printer) -> Result<Exit, ClientError> {
    let Some((first, others)) = comparison.files.split_first() else {
        let remedy = "without --lines, everything else is compared";
        return Err(ClientError::usage("one of these jobs has no submitted files that you can read", remedy));
    };
    let (titles, mut blocks) = (titles(comparison), Vec::new());
    for (files, title) in others.iter().zip(&titles[1..]) {
        if others.len() > 1 {
            blocks.push(clean(&format!("From {} to {title}", titles[0]), &[]));
        }
        let lines = changed_lines::text(client, [first, files], true, output).await?;
        blocks.push(if lines.is_empty() { "the code is the same".to_owned() } else { lines });
    }
    output.finish(comparison, |_| blocks.join("\n\n"))
}

pub(super) fn title(row: &CompareRow) -> String {
    match row.kind {
        CompareKind::EarlierResult => row.name.replacen("file", "earlier result", 1),
        _ => row.name.clone(),
    }
}

/// The names if they are short and tell the jobs apart, and else the ids.
fn titles(comparison: &JobComparison) -> Vec<String> {
    let fits = |name: &&String| (1..JOB_WIDTH - 1).contains(&screen::width_of(name));
    let usable: BTreeSet<&String> = comparison.names.iter().filter(fits).collect();
    if usable.len() == comparison.jobs.len() {
        return comparison.names.clone();
    }
    screen::short_ids(comparison.jobs.clone())
}

/// The rows that matter, in the order of the node.
fn chosen_rows(comparison: &JobComparison, all: bool) -> Vec<&CompareRow> {
    let is_detail = |row: &CompareRow| {
        SUMS.contains(&row.name.as_str())
            || (row.kind == CompareKind::Parameter && !row.is_choice())
            || ["last.", "last_step.", "min_step.", "max_step."].iter().any(|it| row.name.starts_with(it))
    };
    // The smallest and largest values follow those that stand for the metrics.
    let kind = |row: &CompareRow| (row.kind, row.kind == CompareKind::Metric && !row.name.starts_with("metrics."));
    let limit = |kind| match kind {
        _ if all => usize::MAX,
        (CompareKind::Data | CompareKind::Variable | CompareKind::Option, _) => usize::MAX,
        (CompareKind::Parameter | CompareKind::Setting, _) => PARAMS_MAX,
        (CompareKind::EarlierResult, _) | (_, true) => RESULTS_MAX,
        _ => KIND_MAX,
    };
    let mut rows: Vec<&CompareRow> = comparison.rows.iter().filter(|row| all || !is_detail(row)).collect();
    rows.sort_by_key(|row| row.name != "name");
    let kinds = rows.chunk_by(|a, b| kind(a) == kind(b));
    kinds.flat_map(|same| same.iter().copied().take(limit(kind(same[0])))).collect()
}

/// Jobs that do not fit side by side continue in another table.
fn text(comparison: &JobComparison, all: bool) -> String {
    let titles = titles(comparison);
    let mut rows = chosen_rows(comparison, all);
    let more = comparison.rows.len() - rows.len();
    rows.retain(|row| all || !(row.has_keys || (row.name == "name" && titles == comparison.names)));
    if rows.is_empty() && more == 0 {
        return "there are no differences; use --all to show all values".to_owned();
    }
    let titles = [vec!["WHAT".to_owned()], titles].concat();
    let texts: Vec<Vec<String>> = rows.iter().map(|row| [vec![title(row)], distinct_texts(row)].concat()).collect();
    let job_width = titles.iter().map(|title| screen::width_of(title) + 2).fold(JOB_WIDTH, usize::max);
    let table = |jobs: &[usize]| {
        let pick = |row: &[String]| [0].iter().chain(jobs).map(|&at| row[at].clone()).collect::<Vec<_>>();
        table_as_titled(&pick(&titles), texts.iter().map(|row| pick(row).iter().map(Cell::new).collect()))
    };
    let jobs: Vec<usize> = (1..titles.len()).collect();
    let side_by_side = screen::width().map_or(jobs.len(), |width| (width.saturating_sub(JOB_WIDTH) / job_width).max(1));
    let text = jobs.chunks(side_by_side).map(table).collect::<Vec<_>>().join("\n\n");
    match more {
        0 => text,
        more => format!("{text}\n({more} more differ; --all shows them)"),
    }
}

/// A hash tells a reader nothing, so the contents of a file are numbered.
fn versions(values: &[Value]) -> Vec<String> {
    let mut known: Vec<&Value> = Vec::new();
    let mut texts = Vec::new();
    for value in values {
        if !value.is_null() && !known.contains(&value) {
            known.push(value);
        }
        let number = known.iter().position(|other| *other == value);
        texts.push(number.map_or_else(|| "-".to_owned(), |at| format!("version {}", at + 1)));
    }
    texts
}

/// Short texts for the values of a row that still show their difference.
pub(super) fn distinct_texts(row: &CompareRow) -> Vec<String> {
    if row.name.starts_with("file ") {
        return versions(&row.values);
    }
    let exact: Vec<String> = row.values.iter().map(columns::text).collect();
    let count = |texts: &[String]| texts.iter().collect::<BTreeSet<_>>().len();
    // Only quotation marks tell the text "false" from the flag.
    if row.differs && count(&exact) == 1 && !row.values.contains(&Value::Null) {
        return row.values.iter().map(Value::to_string).collect();
    }
    let short =
        |value: &Value| if value.is_number() { crate::output::tracking::shown(value) } else { shown(&row.name, value) };
    let short: Vec<String> = row.values.iter().map(short).collect();
    let is_short = short.iter().all(|text| text.len() < JOB_WIDTH) || row.values.contains(&Value::Null);
    if !row.differs || (count(&short) == count(&exact) && is_short) {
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
    let is_hash = name.starts_with("git_commit") || SUMS.contains(&name);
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
    fn long_values_and_hashes_are_shortened() {
        assert_eq!(shown("git_commit", &json!("0123456789abcdef")), "0123456789");
        assert_eq!(shown("command", &json!("x".repeat(50))).chars().count(), VALUE_MAX + 1);
        assert_eq!((shown("x", &Value::Null), shown("x", &json!({"f": "nan"}))), ("-".to_owned(), "NaN".to_owned()));
    }
}
