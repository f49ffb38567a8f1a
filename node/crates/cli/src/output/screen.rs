//! Fits text to the terminal. If standard output is a pipe or a file, nothing is wrapped or left out.

use std::collections::BTreeSet;

pub(crate) use console::measure_text_width as width_of;

/// Ends each note about something that a terminal does not show.
pub(crate) const THE_REST: &str = "| cat or --json shows all";
/// Maximum number of lines of a list within the description of an object.
pub(crate) const LINES_MAX: usize = 12;
const WIDTH_MIN: usize = 20;
/// Number of characters of a job id in lists. They contain the time in milliseconds and twelve random bits.
const ID_SHOWN: usize = 18;

/// The number of columns of the terminal. `None` without one, and if it does not know its size.
pub(crate) fn width() -> Option<usize> {
    // Unit tests must not depend on the terminal in which they run.
    let size = rustix::termios::tcgetwinsize(std::io::stdout()).ok().filter(|size| size.ws_col > 0 && !cfg!(test))?;
    Some(usize::from(size.ws_col).max(WIDTH_MIN))
}

/// Leaves out the middle of a text that is too wide. Names and paths often differ only at their end.
pub(crate) fn cut(text: &str, width: usize) -> String {
    if width_of(text) <= width {
        return text.to_owned();
    }
    let places = || text.char_indices().map(|(at, _)| at);
    // A text that has already lost its end keeps more of its start.
    let tail = if text.ends_with('…') { 0 } else { width / 2 };
    let start = places().map(|at| &text[..at]).take_while(|start| width_of(start) < width - tail).last();
    let end = places().rev().map(|at| &text[at..]).take_while(|end| width_of(end) <= tail).last();
    format!("{}…{}", start.unwrap_or_default(), end.unwrap_or_default())
}

/// Shortens the ids of jobs. If two of them would be equal, all ids are complete.
pub(crate) fn short_ids(ids: Vec<String>) -> Vec<String> {
    let cut = |id: &str| {
        let (group, member) = id.split_once('/').map_or((id, ""), |(group, member)| (group, member));
        let group = group.get(..ID_SHOWN).unwrap_or(group);
        if member.is_empty() { group.to_owned() } else { format!("{group}/{member}") }
    };
    let groups: BTreeSet<&str> = ids.iter().map(|id| id.split('/').next().unwrap_or_default()).collect();
    let cuts: BTreeSet<String> = groups.iter().map(|id| cut(id)).collect();
    if cuts.len() < groups.len() {
        return ids;
    }
    ids.iter().map(|id| cut(id)).collect()
}

/// A label and a line of text, which continues below its own beginning. The result ends with a line break.
pub(crate) fn hanging(label: &str, text: &str) -> String {
    let indent = width_of(label);
    // A part of such a command must never be run alone.
    let width = width().filter(|_| !text.starts_with("sudo "));
    let lines = width.map_or_else(|| vec![text], |width| wrap(text, width.saturating_sub(indent)));
    format!("{label}{}\n", lines.join(&format!("\n{:indent$}", "")))
}

/// Leaves out the middle of a text that would take many lines, such as a command with a hundred options.
pub(crate) fn paragraph(text: String) -> String {
    const PARAGRAPH_MAX: usize = 400;
    if width().is_none() || width_of(&text) <= PARAGRAPH_MAX {
        return text;
    }
    format!("{}\n(shortened; {THE_REST})", cut(&text, PARAGRAPH_MAX))
}

/// Breaks a line at spaces. Words and commands stay whole, so that users can copy them.
fn wrap(mut text: &str, width: usize) -> Vec<&str> {
    let mut lines = Vec::new();
    loop {
        let (mut end, mut best, mut in_command) = (0, None, false);
        for word in text.split(' ') {
            end += word.len();
            if best.is_some() && width_of(&text[..end]) > width {
                break;
            }
            let is_last = end == text.len() || text[end..].starts_with("  ") || word.ends_with([';', ',', ')']);
            in_command = (in_command || matches!(word, "fnode" | "|")) && !is_last;
            best = if in_command || word.is_empty() { best } else { Some(end) };
            end += 1;
        }
        // Chinese and Japanese have no spaces.
        let wide = text.char_indices().skip(1).take_while(|(at, _)| width_of(&text[..*at]) <= width);
        let wide = wide.filter(|(_, character)| width_of(&character.to_string()) > 1).map(|(at, _)| at);
        if best.is_some_and(|end| width_of(&text[..end]) > width) {
            best = wide.last().or(best);
        }
        let (line, rest) = text.split_at(best.filter(|_| !text.starts_with("curl ")).unwrap_or(text.len()));
        lines.push(line);
        text = rest.trim_start();
        if text.is_empty() {
            return lines;
        }
    }
}

/// Shortens a long list to the lines that have a rank, the lowest first, and a note. If none has one, the first stay.
pub(crate) fn chosen<R: Ord>(mut lines: Vec<(Option<R>, String)>) -> Vec<String> {
    let count = lines.len();
    if width().is_some() && count > LINES_MAX + 1 {
        if lines.iter().any(|(rank, _)| rank.is_some()) {
            lines.retain(|(rank, _)| rank.is_some());
        }
        lines.sort_by(|a, b| a.0.cmp(&b.0));
        lines.truncate(LINES_MAX);
        lines.push((None, format!("({} more; {THE_REST})", count - lines.len())));
    }
    lines.into_iter().map(|(_, line)| line).collect()
}

/// Like [`chosen`], for lines of equal importance.
pub(crate) fn first(lines: impl Iterator<Item = String>) -> String {
    chosen(lines.map(|line| (Some(()), line)).collect()).join("\n")
}

/// The shortest text that means the caller's newest work in `project`, for a command that is suggested. Its name would
/// first mean older work in the project of this directory, so work in another project gets the start of its id.
pub(crate) fn shortest_name(id: &str, name: &str, project: &str) -> String {
    let short_id = short_ids(vec![id.to_owned()]).concat();
    let is_plain = name.starts_with(|c: char| c.is_ascii_alphabetic())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    let is_here = client::project::here().is_ok_and(|here| here == project);
    if is_plain && is_here && name.len() < short_id.len() { name.to_owned() } else { short_id }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cut_text_keeps_both_ends() {
        assert_eq!([cut("resnet50-seed1", 10), cut("学習率の探索", 8)], ["resn…seed1", "学…探索"]);
    }

    #[test]
    fn words_and_commands_are_not_broken() {
        assert_eq!(wrap("a b c http://long d", 3), ["a b", "c", "http://long", "d"]);
        assert_eq!(wrap("see fnode logs 7    fnode stop 7", 12), ["see", "fnode logs 7", "fnode stop 7"]);
    }
}
