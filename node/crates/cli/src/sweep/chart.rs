//! Draws with text: the curve of the best value so far, and bars.

use super::overview::number;
use api::sweep::Improvement;

const ROWS: usize = 6;
const COLUMNS: usize = 56;
/// Positive values that differ by more than this factor get a logarithmic axis.
const LINEAR_RATIO_MAX: f64 = 50.0;

/// The best value over the number of finished trials. Empty until there is something to compare.
pub(super) fn curve(improvements: &[Improvement], finished: u32) -> String {
    let [first, .., last] = improvements else { return String::new() };
    let (low, high) = (first.value.min(last.value), first.value.max(last.value));
    let is_log = low > 0.0 && high / low > LINEAR_RATIO_MAX;
    // Halving keeps the difference of two finite numbers finite.
    let scale = |value: f64| if is_log { value.ln() } else { value / 2.0 };
    let row_of = |value: f64| {
        let depth = (scale(high) - scale(value)) / (scale(high) - scale(low));
        ((depth * (ROWS - 1) as f64).round() as usize).min(ROWS - 1)
    };
    let finished = finished.max(last.finished);
    let span = finished.saturating_sub(first.finished) as usize;
    let mut grid = [[' '; COLUMNS]; ROWS];
    let mut previous = row_of(first.value);
    for column in 0..COLUMNS {
        let count = first.finished as usize + column * span / (COLUMNS - 1);
        let best = improvements.iter().rfind(|best| best.finished as usize <= count).unwrap_or(first);
        let row = row_of(best.value);
        draw_step(&mut grid, column, previous, row);
        previous = row;
    }
    let (top, bottom) = (number(high), number(low));
    let width = top.len().max(bottom.len());
    let line = |(row, cells): (usize, &[char; COLUMNS])| {
        let (label, axis) = match row {
            0 => (top.as_str(), '┤'),
            _ if row == ROWS - 1 => (bottom.as_str(), '┤'),
            _ => ("", '│'),
        };
        format!("{label:>width$} {axis}{}\n", cells.iter().collect::<String>().trim_end())
    };
    let (from, to) = (first.finished.to_string(), format!("{finished} trials"));
    let note = if is_log { " (log scale)" } else { "" };
    let axis = format!("{:width$}  {from}{to:>gap$}{note}", "", gap = COLUMNS - from.len());
    grid.iter().enumerate().map(line).collect::<String>() + &axis
}

/// Draws one column of a line that comes in the row `from` and leaves in the row `to`.
fn draw_step(grid: &mut [[char; COLUMNS]; ROWS], column: usize, from: usize, to: usize) {
    for row in &mut grid[from.min(to)..from.max(to)] {
        row[column] = '│';
    }
    (grid[from][column], grid[to][column]) = match from.cmp(&to) {
        std::cmp::Ordering::Less => ('╮', '╰'),
        std::cmp::Ordering::Equal => ('─', '─'),
        std::cmp::Ordering::Greater => ('╯', '╭'),
    };
}

/// Divides `width` characters among `parts`, in proportion. The lengths add up to `width` unless all parts are 0.
pub(super) fn lengths<const N: usize>(parts: [u32; N], width: usize) -> [usize; N] {
    let total = parts.iter().map(|&part| part as usize).sum::<usize>().max(1);
    let (mut sum, mut drawn) = (0, 0);
    parts.map(|part| {
        sum += part as usize;
        let end = sum * width / total;
        end - std::mem::replace(&mut drawn, end)
    })
}

/// A bar for a share from 0 to 1.
pub(super) fn bar(share: f64, width: usize) -> String {
    "█".repeat((share.clamp(0.0, 1.0) * width as f64).round() as usize)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drawn(points: &[(u32, f64)], finished: u32) -> String {
        let improvement =
            |&(finished, value): &(u32, f64)| Improvement { number: 0, value, ended_unix_ms: 0, finished };
        curve(&points.iter().map(improvement).collect::<Vec<_>>(), finished)
    }

    #[test]
    fn the_curve_has_a_step_for_each_improvement() {
        let text = drawn(&[(1, 1.0), (3, 0.7), (6, 0.5)], 56);
        let starts: Vec<String> = text.lines().map(|line| line.chars().take(13).collect()).collect();
        let wanted = ["  1 ┤──╮", "    │  │", "    │  │", "    │  ╰──╮", "    │     │", "0.5 ┤     ╰──"];
        assert_eq!(starts[..ROWS], wanted);
        assert!(text.ends_with(" 56 trials"), "{text}");
        assert!(drawn(&[(1, 1e-4), (2, 1.0)], 9).ends_with("(log scale)"));
        assert!(drawn(&[(1, f64::MIN), (2, f64::MAX)], 0).contains('╭'));
        assert_eq!(drawn(&[(1, 1.0)], 9), "");
    }

    #[test]
    fn the_parts_of_a_bar_fill_its_width() {
        assert_eq!(lengths([1, 1, 1], 10), [3, 3, 4]);
        assert_eq!(lengths([0, 0], 10), [0, 0]);
    }
}
