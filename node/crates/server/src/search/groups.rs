//! Divides the sorted rows of a search into groups, and computes the mean and the deviation of their columns.

use api::search::{ColumnSummary, SearchGroup};
use serde_json::Value;

use super::row::{SearchColumn, SearchRow};
use crate::columns::cell::Cell;

/// Consecutive rows with the same values in the columns of the groups. Never empty.
pub(super) type GroupRows<'a> = &'a [&'a SearchRow];

/// A column, and whether it is sorted in descending order.
pub(super) type SortKey = (SearchColumn, bool);

pub(super) fn sort_value(row: &SearchRow, column: SearchColumn) -> Option<Cell<'_>> {
    row.get(column).filter(|cell| !cell.is_nan())
}

/// `sorted` must be sorted by `columns`.
pub(super) fn split<'a>(sorted: &'a [&'a SearchRow], columns: &[SortKey]) -> Vec<GroupRows<'a>> {
    let is_same = |one: &&SearchRow, other: &&SearchRow| {
        columns.iter().all(|&(column, _)| sort_value(one, column) == sort_value(other, column))
    };
    sorted.chunk_by(is_same).collect()
}

/// Sorts groups by their mean in a column. A group without numbers is sorted by its first row.
pub(super) fn sorted_by_mean<'a>(groups: &[GroupRows<'a>], (column, is_descending): SortKey) -> Vec<GroupRows<'a>> {
    let mut cells = Vec::new();
    for &rows in groups {
        let mean = summary(rows, column).map(|summary| Cell::Number(summary.mean));
        cells.push((mean.or_else(|| sort_value(rows[0], column)), rows));
    }
    let is_id = column == SearchColumn::Id;
    cells.sort_by(|(one, _), (other, _)| Cell::natural_order(one.as_ref(), other.as_ref(), is_descending, is_id));
    cells.into_iter().map(|(_, rows)| rows).collect()
}

pub(super) fn describe(rows: GroupRows<'_>, columns: &[SortKey], summarized: &[(&str, SearchColumn)]) -> SearchGroup {
    let value = |&(column, _): &SortKey| sort_value(rows[0], column).map_or(Value::Null, |cell| cell.to_json());
    let values: Vec<_> = columns.iter().map(value).collect();
    let summaries = summarized.iter().filter_map(|&(name, column)| Some((name.to_owned(), summary(rows, column)?)));
    SearchGroup { value: values[0].clone(), values, rows: rows.len() as u64, summaries: summaries.collect() }
}

/// Uses Welford's method, so equal numbers have exactly their value as the mean. `None` without a finite number.
fn summary(rows: GroupRows<'_>, column: SearchColumn) -> Option<ColumnSummary> {
    let (mut jobs, mut mean, mut squares) = (0_u32, 0.0_f64, 0.0_f64);
    for row in rows {
        if let Some(Cell::Number(number)) = row.get(column)
            && number.is_finite()
        {
            jobs += 1;
            let before = mean;
            // The difference of two large numbers could be infinite.
            mean += number / f64::from(jobs) - before / f64::from(jobs);
            squares += (number - before) * (number - mean);
        }
    }
    let deviation = (jobs > 1).then(|| (squares / f64::from(jobs - 1)).sqrt());
    (jobs > 0).then_some(ColumnSummary { jobs: jobs.into(), mean, deviation })
}
