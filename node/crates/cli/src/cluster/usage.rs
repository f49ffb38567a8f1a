//! `fnode usage`: GPU hours and CPU hours by user, project and week.

use api::people::{UsageReport, UsageRow};
use comfy_table::Cell;

use crate::args::UsageArgs;
use crate::exit::Exit;
use crate::output::{Printer, table};
use client::error::ClientError;
use client::{Client, query};

pub(crate) async fn usage(mut client: Client, args: UsageArgs, output: Printer) -> Result<Exit, ClientError> {
    let UsageArgs { by, weeks, user, project } = args;
    let (user, project) = (user.unwrap_or_default(), project.unwrap_or_default());
    let pairs = [("by", by.join(",")), ("weeks", weeks.to_string()), ("user", user), ("project", project)];
    let report: UsageReport = client.get(&format!("/usage{}", query(&pairs))).await?;
    output.finish(&report, |report| text(report, &by))
}

fn text(report: &UsageReport, by: &[String]) -> String {
    if report.rows.is_empty() {
        return format!("no job has run since {}\n", report.since);
    }
    let percent = |share: Option<f64>| share.map_or_else(|| "-".to_owned(), |share| format!("{:.0} %", share * 100.0));
    let cells = |names: Vec<&str>, row: &UsageRow| -> Vec<Cell> {
        let numbers = [
            format!("{:.2}", row.gpu_hours),
            percent(row.gpu_used),
            format!("{:.2}", row.cpu_hours),
            percent(row.cpu_used),
            format!("{:.2}", row.gpu_hours_saved),
            format!("{:.2}", row.cpu_hours_saved),
        ];
        names.into_iter().map(Cell::new).chain(numbers.map(Cell::new)).collect()
    };
    let rows = report.rows.iter().map(|row| {
        let names = by.iter().map(|column| match column.as_str() {
            "week" => row.week.as_str(),
            "user" => row.user.as_str(),
            _ => row.project.as_str(),
        });
        cells(names.collect(), row)
    });
    let total = cells((0..by.len()).map(|at| if at == 0 { "total" } else { "" }).collect(), &report.total);
    let titles: Vec<&str> = by
        .iter()
        .map(String::as_str)
        .chain(["gpu hours", "gpu used", "cpu hours", "cpu used", "gpu hours saved", "cpu hours saved"])
        .collect();
    table(&titles, rows.chain([total]))
}
