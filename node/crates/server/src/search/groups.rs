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

/// `None` without a finite number.
fn summary(rows: GroupRows<'_>, column: SearchColumn) -> Option<ColumnSummary> {
    let cells = rows.iter().filter(|row| row.is_result()).filter_map(|row| row.get(column));
    ColumnSummary::of(cells.filter_map(|cell| if let Cell::Number(number) = cell { Some(number) } else { None }))
}
