//! `fnode results`: prints the node's table of configurations, for a terminal, a program or a paper.

use api::job::columns;
use api::results::{ResultsRequest, ResultsRow, ResultsTable};
use api::search::ColumnSummary;
use client::Client;
use client::error::ClientError;
use client::report::clean;
use comfy_table::Cell;
use serde_json::Value;

use super::export::ExportTarget;
use crate::args::{ExportFormat, ResultsArgs, ResultsFormat};
use crate::exit::Exit;
use crate::output::sheet::{ColumnKind, Sheet, SheetColumn};
use crate::output::{ColumnRank, Printer, ranked_table, say, screen};

/// Significant digits of the largest mean of a column.
const DIGITS: i32 = 4;

pub(crate) async fn results(mut client: Client, args: ResultsArgs, output: Printer) -> Result<Exit, ClientError> {
    let of = args.of.completed(&mut client).await?;
    let of_user = of.user.map(|user| format!("user = {}", Value::from(user)));
    let filter = Vec::from_iter(args.condition.iter().chain(&of_user).map(|it| format!("({it})"))).join(" and ");
    let (project, at) = (of.project.unwrap_or_default(), args.at.unwrap_or_default());
    let request = ResultsRequest { project, filter, metrics: args.metrics, at, over: args.over };
    let table: ResultsTable = client.post("/results", &request).await?;
    match args.format {
        format if format == ResultsFormat::Json || output.is_json() => output.print_json(&table)?,
        ResultsFormat::Csv => write_csv(&table)?,
        ResultsFormat::Markdown => output.write_text(&markdown(&table))?,
        ResultsFormat::Latex => output.write_text(&latex(&table))?,
        _ => output.write_text(&for_terminal(&table))?,
    }
    if !table.over.is_empty() && screen::width().is_some() {
        say(&format!("fnode: the means go over {}", clean(&table.over.join(", ").replace("param:", ""), &[])));
    }
    if !table.left_out.is_empty() {
        let counts = Vec::from_iter(table.left_out.iter().map(|(why, count)| format!("{count} {why}")));
        say(&format!("fnode: runs that are left out: {}", counts.join(", ")));
    }
    Ok(Exit::Done)
}

fn write_csv(table: &ResultsTable) -> Result<(), ClientError> {
    let figures = table.metrics.iter().flat_map(|name| ["mean", "deviation", "n"].map(|it| format!("{name}.{it}")));
    let names = table.titles().into_iter().chain(["n"]).map(str::to_owned).chain(figures);
    let columns = names.map(|name| SheetColumn { name, kind: ColumnKind::Text }).collect();
    let mut sheet = Sheet::new(ExportFormat::Csv, columns, ExportTarget::open("-".as_ref())?.writer()?)?;
    for row in &table.rows {
        let figures = table.metrics.iter().map(|name| row.metrics.get(name)).flat_map(|it| {
            [it.map(|it| it.mean).into(), it.and_then(|it| it.deviation).into(), it.map_or(0, |it| it.jobs).into()]
        });
        sheet.push(row.settings.iter().cloned().chain([row.jobs.len().into()]).chain(figures).collect())?;
    }
    sheet.finish()
}

/// How a format writes text, the sign before a deviation, and the best mean.
struct TableStyle {
    escape: fn(&str) -> String,
    number: fn(String) -> String,
    plus_minus: &'static str,
    best: fn(String) -> String,
}

/// The titles, and then the rows. All means of a column have the same number of decimals.
fn cells(table: &ResultsTable, style: &TableStyle) -> Vec<Vec<String>> {
    let titles = table.titles().into_iter().chain(["n"]).chain(table.metrics.iter().map(String::as_str));
    let settings = |row: &ResultsRow| {
        Vec::from_iter(
            row.settings.iter().map(|it| (style.escape)(&columns::text(it))).chain([row.jobs.len().to_string()]),
        )
    };
    let mut rows = Vec::from_iter(table.rows.iter().map(settings));
    for name in &table.metrics {
        let means = || table.rows.iter().filter_map(|row| row.metrics.get(name)).map(|it| it.mean);
        let largest = means().map(f64::abs).fold(0.0, f64::max);
        let decimals = if largest > 0.0 { DIGITS - 1 - largest.log10().floor() as i32 } else { 0 };
        let decimals = usize::try_from(decimals).unwrap_or(0);
        let sign = table.goals.get(name).filter(|_| means().count() > 1).map(|&sign| f64::from(sign));
        for (cells, row) in rows.iter_mut().zip(&table.rows) {
            let cell = |&ColumnSummary { jobs, mean, deviation }: &ColumnSummary| {
                let mut text = (style.number)(format!("{mean:.decimals$}"));
                if sign.is_some_and(|sign| means().all(|other| other * sign <= mean * sign)) {
                    text = (style.best)(text);
                }
                text.extend(deviation.map(|deviation| format!(" {} {deviation:.decimals$}", style.plus_minus)));
                text.extend((jobs < row.jobs.len() as u64).then(|| format!(" (n = {jobs})")));
                text
            };
            cells.push(row.metrics.get(name).map(cell).unwrap_or_default());
        }
    }
    rows.insert(0, titles.map(style.escape).collect());
    rows
}

fn for_terminal(table: &ResultsTable) -> String {
    let style =
        TableStyle { escape: |text| clean(text, &[]), number: |text| text, plus_minus: "±", best: |text| text };
    let rows = cells(table, &style);
    // A hidden setting would make two rows look like one configuration.
    let ranks = vec![ColumnRank::Vital; table.settings.len() + 2];
    let text = ranked_table(&rows[0], &ranks, rows[1..].iter().map(|row| row.iter().map(Cell::new).collect()));
    format!("{}\n", text.trim_end())
}

fn markdown(table: &ResultsTable) -> String {
    let escape = |text: &str| {
        let letter = |it: char| if "\\|*_`[]<>&~$".contains(it) { format!("\\{it}") } else { it.to_string() };
        text.replace(char::is_control, " ").chars().map(letter).collect()
    };
    let mut rows =
        cells(table, &TableStyle { escape, number: |text| text, plus_minus: "±", best: |text| format!("**{text}**") });
    let alignment = (0..rows[0].len()).map(|at| if at < table.settings.len() { "---" } else { "---:" }.to_owned());
    rows.insert(1, alignment.collect());
    rows.iter().flat_map(|row| ["| ".to_owned(), row.join(" | "), " |\n".to_owned()]).collect()
}

fn latex_text(text: &str) -> String {
    let letter = |it: char| match it {
        '&' | '%' | '$' | '#' | '_' | '{' | '}' => format!("\\{it}"),
        '\\' => "\\textbackslash{}".to_owned(),
        '~' => "\\textasciitilde{}".to_owned(),
        '^' => "\\textasciicircum{}".to_owned(),
        '<' => "\\textless{}".to_owned(),
        '>' => "\\textgreater{}".to_owned(),
        '|' => "\\textbar{}".to_owned(),
        // The end of the row before would take these as its options.
        '[' | '*' => format!("{{{it}}}"),
        _ => it.to_string(),
    };
    text.replace(char::is_control, " ").chars().map(letter).collect::<String>().replace("--", "-{}-")
}

/// It needs no package.
fn latex(table: &ResultsTable) -> String {
    let best = |text| format!("\\textbf{{{text}}}");
    let rows = cells(
        table,
        &TableStyle { escape: latex_text, number: |it| it.replace('-', "$-$"), plus_minus: "$\\pm$", best },
    );
    let lines = Vec::from_iter(rows.iter().map(|row| format!("{} \\\\\n", row.join(" & "))));
    let alignment = "l".repeat(table.settings.len()) + &"r".repeat(table.metrics.len() + 1);
    format!(
        "\\begin{{tabular}}{{{alignment}}}\n\\hline\n{}\\hline\n{}\\hline\n\\end{{tabular}}\n",
        lines[0],
        lines[1..].concat()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_are_escaped_and_only_a_goal_makes_a_mean_the_best() {
        let summary = |mean: f64, jobs: u32| serde_json::json!({"mean": mean, "deviation": 0.01, "jobs": jobs});
        let row = |name, mean, jobs| serde_json::json!({"settings": [name], "jobs": ["a", "b", "c"], "metrics": {"a_b": summary(mean, jobs), "c": summary(-mean, 3)}});
        let table = serde_json::json!({
            "settings": ["param:net"], "metrics": ["a_b", "c"], "goals": {"a_b": -1}, "over": [], "left_out": {},
            "rows": [row("[50%|x]", 0.5, 3), row("a&b", 0.25, 2)],
        });
        let table: ResultsTable = serde_json::from_value(table).unwrap();
        let expected = r"\begin{tabular}{lrrr}
\hline
net & n & a\_b & c \\
\hline
{[}50\%\textbar{}x] & 3 & 0.5000 $\pm$ 0.0100 & $-$0.5000 $\pm$ 0.0100 \\
a\&b & 3 & \textbf{0.2500} $\pm$ 0.0100 (n = 2) & $-$0.2500 $\pm$ 0.0100 \\
\hline
\end{tabular}
";
        assert_eq!(latex(&table), expected);
        assert!(markdown(&table).contains("| --- | ---: | ---: | ---: |\n| \\[50%\\|x\\] | 3 | 0.5000 ± 0.0100 |"));
    }
}
