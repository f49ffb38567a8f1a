//! Tables without borders. A table that is wider than the terminal keeps its most important columns, wraps sentences,
//! cuts long names, and says what is missing. A title has the same meaning in all tables, so it decides about this.

use comfy_table::{Cell, ColumnConstraint, ContentArrangement, Table, Width, presets};

use super::screen::{self, THE_REST, width_of};
use client::report::clean;

/// Columns with sentences, which are wrapped.
const SENTENCES: [&str; 13] = [
    "CHANGED", "STATE", "STATUS", "DETAIL", "REASON", "WHY", "FINDING", "MISSING", "NOTE", "RESULT", "REJECTED",
    "VALUE", "VALUES",
];
/// Columns that are useless if they are cut, such as ids.
const WHOLE: [&str; 10] =
    ["IMPORTANCE", "MEMORY FREE", "JOB", "SWEEP", "PIPELINE", "REPLICA", "RUN", "URL", "LARGEST JOBS", "BACKUP"];
/// Columns that give way to others, unless they are the first.
const MINOR: [&str; 10] =
    ["ID", "FROM", "JOB", "PROJECT", "USER", "SUBMITTED", "COMMAND", "LABELS", "MADE BY", "SEARCH"];
/// The columns for which people read a list, by the first title of that list.
const VITAL: [(&str, &str); 5] =
    [("SWEEP", "TRIALS"), ("SWEEP", "BEST"), ("SERVICE", "URL"), ("TIME", "USER"), ("TIME", "ACTION")];
/// First columns with ids of which commands accept the start.
const IDS: [&str; 3] = ["SWEEP", "PIPELINE", "REPLICA"];
/// Columns in which a wrapped sentence is not repeated in the next row.
const REASONS: [&str; 4] = ["DETAIL", "REASON", "WHY", "MISSING"];
/// Width down to which a column shrinks. Numbers and sizes stay whole.
const SHRUNK: usize = 18;
/// The same for vital columns, if they do not all fit otherwise.
const SHRUNK_MIN: usize = 9;
/// In a table with more columns, those with equal values are only noise.
const COLUMNS_MANY: usize = 16;
/// Maximum number of missing columns that the note names.
const NAMED_MAX: usize = 4;
const GAP: usize = 2;

/// The order in which columns get room.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ColumnRank {
    Vital,
    Usual(usize),
    Minor(usize),
    /// It is only shown if the whole table fits.
    Noise,
}

/// What a column needs.
struct ColumnNeed {
    rank: ColumnRank,
    full: usize,
    is_whole: bool,
    is_empty: bool,
}

impl ColumnNeed {
    /// Its least width if columns shrink down to `shrunk`.
    fn min(&self, shrunk: usize) -> usize {
        if self.is_whole { self.full } else { self.full.min(shrunk) }
    }
}

pub fn table(header: &[&str], rows: impl IntoIterator<Item = Vec<Cell>>) -> String {
    let header: Vec<String> = header.iter().map(|name| clean(name, &[]).to_uppercase()).collect();
    table_as_titled(&header, rows)
}

/// Like [`table`], but the titles are not converted to upper case. This is for ids, which users may copy.
pub(crate) fn table_as_titled(header: &[String], rows: impl IntoIterator<Item = Vec<Cell>>) -> String {
    ranked_table(header, &[], rows)
}

/// Like [`table_as_titled`], with the ranks of the first columns.
pub(crate) fn ranked_table(
    header: &[String],
    ranks: &[ColumnRank],
    rows: impl IntoIterator<Item = Vec<Cell>>,
) -> String {
    let clean_cell = |cell: Cell| match cell.content() {
        text if text.chars().any(char::is_control) => Cell::new(clean(&text, &[])),
        _ => cell,
    };
    let rows = std::iter::once(header.iter().map(Cell::new).collect::<Vec<_>>()).chain(rows);
    let rows: Vec<Vec<Cell>> = rows.map(|row| row.into_iter().map(clean_cell).collect()).collect();
    screen::width().and_then(|width| fitted(&rows, ranks, width)).unwrap_or_else(|| render(rows, &[]))
}

/// The first row has the titles. `None` if the table fits as it is.
fn fitted(rows: &[Vec<Cell>], ranks: &[ColumnRank], width: usize) -> Option<String> {
    let titles: Vec<String> = rows[0].iter().map(Cell::content).collect();
    let mut needs: Vec<ColumnNeed> = (0..titles.len()).map(|at| need(rows, at)).collect();
    needs.iter_mut().zip(ranks).for_each(|(need, rank)| need.rank = *rank);
    if needs.iter().map(|need| need.full + GAP).sum::<usize>() <= width + GAP {
        return None;
    }
    let mut rows = rows.to_vec();
    if IDS.contains(&titles[0].as_str()) {
        let ids = screen::short_ids(rows[1..].iter().map(|row| row[0].content()).collect());
        rows[1..].iter_mut().zip(ids).for_each(|(row, id)| row[0] = Cell::new(id));
        needs[0] = need(&rows, 0);
    }
    let widths = share(&needs, width);
    for at in (0..titles.len()).filter(|&at| REASONS.contains(&titles[at].as_str())) {
        let mut above = String::new();
        for cell in rows.iter_mut().filter_map(|row| row.get_mut(at)) {
            let text = cell.content();
            if text == above && width_of(&text) > widths[at] {
                *cell = Cell::new("as above");
            }
            above = text;
        }
    }
    let mut is_cut = false;
    let mut fit = |(at, cell): (usize, &Cell)| {
        let (text, width) = (cell.content(), *widths.get(at).filter(|width| **width > 0)?);
        let stays = width_of(&text) <= width || SENTENCES.contains(&titles[at].as_str());
        is_cut |= !stays;
        Some(if stays { cell.clone() } else { Cell::new(screen::cut(&text, width)) })
    };
    let rows = rows.iter().map(|row| row.iter().enumerate().filter_map(&mut fit).collect()).collect();
    let text = render(rows, &widths.iter().copied().filter(|width| *width > 0).collect::<Vec<_>>());
    let mut missing: Vec<usize> = (0..titles.len()).filter(|&at| widths[at] == 0 && !needs[at].is_empty).collect();
    missing.sort_by_key(|&at| needs[at].rank);
    let named: Vec<String> = missing.iter().take(NAMED_MAX).map(|&at| screen::cut(&titles[at], SHRUNK)).collect();
    let note = match missing.len() {
        0 if !is_cut => return Some(text),
        0 => "shortened".to_owned(),
        1..=NAMED_MAX => format!("without {}", named.join(", ")),
        count => format!("without {} and {} more", named.join(", "), count - NAMED_MAX),
    };
    Some(format!("{text}\n{}", screen::hanging("(", &format!("{note}; {THE_REST})")).trim_end()))
}

fn need(rows: &[Vec<Cell>], at: usize) -> ColumnNeed {
    let texts: Vec<String> = rows.iter().map(|row| row.get(at).map(Cell::content).unwrap_or_default()).collect();
    let (title, cells) = (texts[0].as_str(), &texts[1..]);
    let is_equal = cells.len() > 1 && cells.iter().all(|cell| *cell == cells[0]);
    let rank = match title {
        _ if at == 0 || title == "NAME" || SENTENCES.contains(&title) => ColumnRank::Vital,
        _ if VITAL.contains(&(rows[0][0].content().as_str(), title)) => ColumnRank::Vital,
        "PROJECT" | "USER" if cells.iter().any(|cell| !cell.is_empty() && *cell != cells[0]) => ColumnRank::Usual(0),
        _ if MINOR.contains(&title) => ColumnRank::Minor(is_equal.into()),
        _ if is_equal && rows[0].len() > COLUMNS_MANY => ColumnRank::Noise,
        _ => ColumnRank::Usual(is_equal.into()),
    };
    let full = texts.iter().map(|text| width_of(text)).max().unwrap_or(0).max(1);
    let has_times = !SENTENCES.contains(&title) && cells.iter().any(|cell| is_time(cell));
    let is_empty = at > 0 && cells.iter().all(String::is_empty);
    ColumnNeed { rank, full, is_whole: has_times || WHOLE.contains(&title), is_empty }
}

/// Whether a cell is a date that a command has written, with or without its time.
fn is_time(cell: &str) -> bool {
    let shape = cell.trim_end_matches(" UTC").replace(|letter: char| letter.is_ascii_digit(), "0");
    ["0000-00-00", "0000-00-00 00:00", "0000-00-00 00:00:00"].contains(&shape.as_str())
}

/// The width of each column. It is 0 for those that are left out.
fn share(needs: &[ColumnNeed], width: usize) -> Vec<usize> {
    let is_wanted = |at: &usize| !needs[*at].is_empty && needs[*at].rank != ColumnRank::Noise;
    let mut order: Vec<usize> = (0..needs.len()).filter(is_wanted).collect();
    order.sort_by_key(|&at| needs[at].rank);
    let (mut widths, mut room) = (vec![0; needs.len()], width + GAP);
    let (major, minor) = order.split_at(order.partition_point(|&at| needs[at].rank < ColumnRank::Minor(0)));
    let vital = || order.iter().map(|&at| &needs[at]).filter(|need| need.rank == ColumnRank::Vital);
    let all_fit = |&shrunk: &usize| vital().map(|need| need.min(shrunk) + GAP).sum::<usize>() <= width + GAP;
    let vital_shrunk = (SHRUNK_MIN..=SHRUNK).rev().find(all_fit).unwrap_or(SHRUNK_MIN);
    // The important columns get a readable width before the minor ones get any.
    for (columns, max) in [(major, 2 * SHRUNK), (minor, width)] {
        for &at in columns {
            let min = needs[at].min(if needs[at].rank == ColumnRank::Vital { vital_shrunk } else { SHRUNK }).min(width);
            if let Some(left) = room.checked_sub(min + GAP) {
                (widths[at], room) = (min, left);
            }
        }
        while room > 0 {
            let short = order.iter().filter(|&&at| (1..needs[at].full.min(max)).contains(&widths[at]));
            let Some(&narrowest) = short.min_by_key(|&&at| widths[at]) else { break };
            widths[narrowest] += 1;
            room -= 1;
        }
    }
    widths
}

/// Cells are wrapped to the `widths`, if there are any.
fn render(rows: Vec<Vec<Cell>>, widths: &[usize]) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_content_arrangement(ContentArrangement::Disabled).add_rows(rows);
    let fixed = |width: &usize| Width::Fixed(u16::try_from(width + GAP).unwrap_or(u16::MAX));
    table.set_constraints(widths.iter().map(fixed).map(ColumnConstraint::Absolute));
    // The cells still have the space beside the removed borders.
    let text = table.to_string();
    text.lines().map(|line| line.strip_prefix(' ').unwrap_or(line).trim_end()).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(rows: &[&[&str]], width: usize) -> String {
        let rows: Vec<Vec<Cell>> = rows.iter().map(|row| row.iter().map(Cell::new).collect()).collect();
        fitted(&rows, &[], width).unwrap()
    }

    #[test]
    fn a_column_of_sentences_is_wrapped_even_if_one_of_them_is_a_time() {
        let long = "word ".repeat(40);
        let text = shown(&[&["WHAT", "FINDING"], &["clock", "2026-03-01 10:00:00"], &["disk", &long]], 80);
        assert_eq!(text.matches("word").count(), 40, "{text}");
    }

    #[test]
    fn a_long_name_does_not_displace_the_state() {
        let row = ["01935f3a-0b1c-7aaa", "p", "a-long-name-of-a-job", "completed"];
        let text = shown(&[&["JOB", "PROJECT", "NAME", "STATE"], &row], 40);
        assert!(text.contains("01935f3a-0b1c-7aaa") && text.contains("completed"), "{text}");
    }
}
