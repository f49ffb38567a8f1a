//! `fnode job compare`: prints the node's comparison of jobs as a table.

use std::collections::BTreeSet;

use comfy_table::Cell;
use serde_json::Value;

use super::columns;
use super::find_job::find_job;
use crate::args::CompareArgs;
use crate::client::{Client, query};
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{Printer, say, screen, table_as_titled};
use api::job::compare::{CompareKind, CompareRow, JobComparison};

/// Maximum length of a value in tables. `--json` prints complete values.
const VALUE_MAX: usize = 40;
/// Number of digits of hashes and commits in tables.
const HASH_SHOWN: usize = 10;
/// Number of rows of each kind that a terminal shows without `--all`. It shows all data, variables, options and
/// parameters.
const KIND_MAX: usize = 8;
const RESULTS_MAX: usize = 3;
/// Width that the column of a job needs in a terminal.
const JOB_WIDTH: usize = 20;
/// Hashes that only repeat what other rows say.
const SUMS: [&str; 3] = ["bundle", "git_diff", "environment"];

pub(crate) async fn compare(mut client: Client, args: &CompareArgs, output: Printer) -> Result<Exit, CliError> {
    let mut ids = Vec::new();
    for job in &args.jobs {
        ids.push(find_job(&mut client, job).await?);
    }
    let query = query(&[("jobs", ids.join(",")), ("all", args.all.to_string())]);
    let comparison: JobComparison = client.get(&format!("/comparison{query}")).await?;
    for (job, id) in args.jobs.iter().zip(&comparison.jobs) {
        if comparison.without_packages.contains(id) && !output.is_json() {
            say(&format!("fnode: the packages of {job} were not recorded, so they are not compared"));
        }
    }
    output.finish(&comparison, |comparison| text(comparison, args.all))
}

fn title(row: &CompareRow) -> String {
    match row.kind {
        CompareKind::EarlierResult => row.name.replacen("file", "earlier result", 1),
        _ => row.name.clone(),
    }
}

fn text(comparison: &JobComparison, all: bool) -> String {
    if comparison.rows.is_empty() {
        return "there are no differences; use --all to show all values".to_owned();
    }
    let titles = [vec!["WHAT".to_owned()], screen::short_ids(comparison.jobs.clone())].concat();
    if let Some(width) = screen::width() {
        return for_screen(&comparison.rows, &titles, all, width);
    }
    let rows = comparison.rows.iter().map(|row| {
        let cells = row.values.iter().map(|value| Cell::new(shown(&row.name, value)));
        std::iter::once(Cell::new(title(row))).chain(cells).collect()
    });
    table_as_titled(&titles, rows)
}

/// Jobs that do not fit side by side continue in another table.
fn for_screen(rows: &[CompareRow], titles: &[String], all: bool, width: usize) -> String {
    let is_detail = |row: &CompareRow| {
        SUMS.contains(&row.name.as_str())
            || ["last.", "last_step.", "min_step.", "max_step."].iter().any(|it| row.name.starts_with(it))
    };
    // The smallest and largest values follow those that stand for the metrics.
    let kind = |row: &CompareRow| (row.kind, row.kind == CompareKind::Metric && !row.name.starts_with("metrics."));
    let mut sorted: Vec<&CompareRow> = rows.iter().filter(|row| all || !is_detail(row)).collect();
    sorted.sort_by_key(|row| {
        let relevance = (row.kind == CompareKind::Metric).then(|| super::relevance::of_metric(&row.name));
        (row.name != "name", kind(row), relevance)
    });
    let limit = |kind| match kind {
        CompareKind::Data | CompareKind::Variable | CompareKind::Option | CompareKind::Parameter => usize::MAX,
        _ if all => usize::MAX,
        CompareKind::EarlierResult => RESULTS_MAX,
        _ => KIND_MAX,
    };
    let kept: Vec<_> =
        sorted.chunk_by(|a, b| kind(a) == kind(b)).flat_map(|same| same.iter().take(limit(same[0].kind))).collect();
    let texts: Vec<Vec<String>> = kept.iter().map(|row| [vec![title(row)], distinct_texts(row)].concat()).collect();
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
    fn long_values_and_hashes_are_shortened() {
        assert_eq!(shown("git_commit", &json!("0123456789abcdef")), "0123456789");
        assert_eq!(shown("command", &json!("x".repeat(50))).chars().count(), VALUE_MAX + 1);
        assert_eq!((shown("x", &Value::Null), shown("x", &json!({"f": "nan"}))), ("-".to_owned(), "NaN".to_owned()));
    }
}
