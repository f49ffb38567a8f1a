//! Writes tables, JSON and text. Results go to standard output, and messages to standard error. Colours are only used
//! on a terminal that supports them.
//!
//! Names, tags, notes and messages come from jobs and other users. In text for people, their control characters are
//! replaced by escapes such as `\u{1b}`, because a terminal would execute them. Files, pipes and JSON get the
//! original data. The log of a job is never changed, like in `docker logs`, because its colours and progress bars are
//! meant for the terminal.

pub(crate) mod lineage;
pub(crate) mod metric_columns;
pub(crate) mod notes;
pub(crate) mod question;
pub mod reporter;
pub(crate) mod screen;
pub(crate) mod sheet;
mod table;
pub mod time;
pub(crate) mod tracking;

use std::io::{self, IsTerminal as _, Write as _};

use client::report::clean;
use comfy_table::{Cell, Color};
use serde::Serialize;

use super::exit::Exit;
use api::Done;
use api::job::JobStatus;
use client::error::ClientError;
pub use table::table;
pub(crate) use table::{ColumnRank, ranked_table, table_as_titled};

/// The format of results.
#[derive(Clone, Copy, Debug)]
pub struct Printer {
    json: bool,
    colour: bool,
    /// Whether the command prints several results.
    is_in_lines: bool,
}

impl Printer {
    /// JSON, or text with colours if the terminal supports them.
    pub fn new(json: bool) -> Self {
        let wanted = std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
            && std::env::var_os("TERM").is_none_or(|term| term != "dumb");
        Self { json, is_in_lines: false, colour: wanted && !json && io::stdout().is_terminal() }
    }

    pub(crate) fn in_lines(self, is_on: bool) -> Self {
        Self { is_in_lines: self.is_in_lines || is_on, ..self }
    }

    pub fn is_json(self) -> bool {
        self.json
    }

    /// Prints `record` as JSON, or the text that `text` creates from it.
    pub fn print<T: Serialize>(self, record: &T, text: impl FnOnce(&T) -> String) -> Result<(), ClientError> {
        if self.json { self.print_json(record) } else { self.write_text(&ended(text(record))) }
    }

    /// Prints the result of a command that has succeeded.
    pub fn finish<T: Serialize>(self, record: &T, text: impl FnOnce(&T) -> String) -> Result<Exit, ClientError> {
        self.print(record, text).map(|()| Exit::Done)
    }

    /// Prints text for people.
    pub fn write_text(self, text: &str) -> Result<(), ClientError> {
        write_out(for_people(text, self.colour).as_bytes())
    }

    /// Prints a JSON value. It is indented on a terminal, and otherwise on a single line.
    pub(crate) fn print_json<T: Serialize>(self, record: &T) -> Result<(), ClientError> {
        let text = if !self.is_in_lines && io::stdout().is_terminal() {
            serde_json::to_string_pretty(record)
        } else {
            serde_json::to_string(record)
        };
        let text = text.map_err(|error| ClientError::Output(io::Error::other(error)))?;
        write_json(text)
    }

    /// Prints a JSON value on a single line. This is for commands that print several values.
    pub(crate) fn print_json_line<T: Serialize>(self, record: &T) -> Result<(), ClientError> {
        write_json(serde_json::to_string(record).map_err(|error| ClientError::Output(io::Error::other(error)))?)
    }

    /// A table cell with a state in its colour.
    pub(crate) fn state(self, state: JobStatus) -> Cell {
        let colour = match state {
            JobStatus::Queued | JobStatus::Preparing => Color::Yellow,
            JobStatus::Running => Color::Cyan,
            JobStatus::Completed => Color::Green,
            JobStatus::Failed => Color::Red,
            JobStatus::Stopped => Color::Magenta,
            JobStatus::Skipped => Color::DarkGrey,
        };
        self.cell(state.as_str(), colour)
    }

    /// Like [`fields`], with a colour for the field `state`, up to its reason.
    pub fn fields(self, pairs: &[(&str, String)], state_colour: Color) -> String {
        styled_fields(pairs, &|line| {
            let (state, reason) = line.split_at(line.find(':').unwrap_or(line.len()));
            self.paint(state, state_colour) + reason
        })
    }

    /// A text with a colour if colours are enabled. [`fields`], tables and [`say`] would escape it.
    pub(crate) fn paint(self, text: &str, colour: Color) -> String {
        let code = match colour {
            Color::Red => 31,
            Color::Green => 32,
            Color::Yellow => 33,
            Color::Blue => 34,
            Color::Magenta => 35,
            Color::Cyan => 36,
            _ => 39,
        };
        if self.colour && !text.is_empty() { format!("\u{1b}[{code}m{text}\u{1b}[39m") } else { text.to_owned() }
    }

    /// A table cell, with a colour if colours are enabled.
    pub(crate) fn cell(self, text: &str, colour: Color) -> Cell {
        if self.colour { Cell::new(text).fg(colour) } else { Cell::new(text) }
    }
}

/// Prints the sentence about what was changed.
pub(crate) fn print_done(done: &Done, output: Printer) -> Result<Exit, ClientError> {
    output.finish(done, |done| done.done.clone())
}

/// The name of an enum value in JSON.
pub(crate) fn serde_text(value: &impl Serialize) -> String {
    serde_json::to_value(value).ok().and_then(|value| value.as_str().map(str::to_owned)).unwrap_or_default()
}

/// Writes to standard output without buffering. If the reader has closed the pipe, the command ends without an error.
pub fn write_out(bytes: &[u8]) -> Result<(), ClientError> {
    let mut out = io::stdout().lock();
    out.write_all(bytes).and_then(|()| out.flush()).map_err(|error| match error.kind() {
        io::ErrorKind::BrokenPipe => ClientError::OutputClosed,
        _ => ClientError::Output(error),
    })
}

/// Prints a message to standard error. Errors are ignored.
pub fn say(text: &str) {
    let _ = writeln!(io::stderr().lock(), "{}", for_people(text, false));
}

/// Writes JSON. On a terminal, control characters are replaced by JSON escapes, which does not change the value.
fn write_json(text: String) -> Result<(), ClientError> {
    let text = if io::stdout().is_terminal() { json_for_terminal(&text) } else { text };
    write_out(ended(text).as_bytes())
}

fn json_for_terminal(text: &str) -> String {
    let escaped = |c: char| if is_harmful(c) { format!("\\u{:04x}", u32::from(c)) } else { c.to_string() };
    text.chars().map(escaped).collect()
}

/// Whether a terminal would execute this character, or show the text around it in another order.
fn is_harmful(c: char) -> bool {
    let turns_text = matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    (c.is_control() && !matches!(c, '\n' | '\t')) || turns_text
}

/// Escapes everything in a text that a terminal would execute. With `keeps_colours`, colours are preserved, because
/// tables have them.
pub(super) fn for_people(text: &str, keeps_colours: bool) -> String {
    let (mut shown, mut rest) = (String::with_capacity(text.len()), text);
    while let Some(at) = rest.find(is_harmful) {
        shown.push_str(&rest[..at]);
        rest = &rest[at..];
        let kept = if keeps_colours { colour_len(rest) } else { 0 };
        let (odd, after) = rest.split_at(if kept > 0 { kept } else { rest.chars().next().map_or(0, char::len_utf8) });
        if kept > 0 {
            shown.push_str(odd)
        } else {
            shown.extend(odd.chars().flat_map(char::escape_default))
        }
        rest = after;
    }
    shown + rest
}

/// Length of the colour sequence at the beginning of `text`. 0 if there is none.
fn colour_len(text: &str) -> usize {
    let Some(codes) = text.strip_prefix("\u{1b}[") else { return 0 };
    let end = codes.find(|c: char| !c.is_ascii_digit() && c != ';');
    end.filter(|&end| codes[end..].starts_with('m')).map_or(0, |end| end + 3)
}

/// A terminal to which a table of data is written, such as CSV.
pub(super) struct ForTerminal<W> {
    out: W,
    /// The first bytes of an incomplete character.
    cut: Vec<u8>,
}

impl<W> ForTerminal<W> {
    pub(super) fn new(out: W) -> Self {
        Self { out, cut: Vec::new() }
    }
}

impl<W: io::Write> io::Write for ForTerminal<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut text = std::mem::take(&mut self.cut);
        text.extend_from_slice(bytes);
        if let Err(error) = std::str::from_utf8(&text)
            && error.error_len().is_none()
        {
            self.cut = text.split_off(error.valid_up_to());
        }
        self.out.write_all(for_people(&String::from_utf8_lossy(&text), false).as_bytes())?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// Aligned lines with names and values. Empty values are left out.
pub fn fields(pairs: &[(&str, String)]) -> String {
    styled_fields(pairs, &str::to_owned)
}

fn styled_fields(pairs: &[(&str, String)], style_state: &dyn Fn(&str) -> String) -> String {
    let width = pairs.iter().filter(|(_, value)| !value.is_empty()).map(|(name, _)| name.len()).max().unwrap_or(0);
    let mut text = String::new();
    for (name, value) in pairs.iter().filter(|(_, value)| !value.is_empty()) {
        for (at, line) in value.lines().enumerate() {
            let name = if at == 0 { name } else { "" };
            let line = clean(line, &['\t']);
            let line = if name == "state" { style_state(&line) } else { line };
            text.push_str(&screen::hanging(&format!("{name:width$}  "), &line));
        }
    }
    text
}

fn ended(mut text: String) -> String {
    if !text.is_empty() && !text.ends_with('\n') {
        text.push('\n');
    }
    text
}

/// Adds the notes that are not empty below a table, each after the name of its row.
pub(crate) fn with_notes<'a>(table: String, notes: impl Iterator<Item = (&'a String, &'a String)>) -> String {
    let notes =
        notes.filter(|(_, note)| !note.is_empty()).map(|(name, note)| screen::hanging(&format!("{name}: "), note));
    notes.fold(table, |text, note| format!("{}\n\n{}", text.trim_end(), note.trim_end()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_are_plain_columns() {
        let rows = vec![vec![Cell::new("a"), Cell::new(1)], vec![Cell::new("bbb"), Cell::new("")]];
        assert_eq!(table(&["id", "n"], rows), "ID   N\na    1\nbbb");
    }

    #[test]
    fn fields_are_aligned_and_empty_ones_left_out() {
        let text = fields(&[("id", "7".to_owned()), ("note", String::new()), ("command", "a\nb".to_owned())]);
        assert_eq!(text, "id       7\ncommand  a\n         b\n");
    }

    #[test]
    fn control_characters_of_jobs_are_escaped() {
        let rows = vec![vec![Cell::new("\u{1b}[31mred\nx"), Cell::new("ä")]];
        assert_eq!(table(&["a\u{7}", "b"], rows), "A\\U{7}            B\n\\u{1b}[31mred\\nx  ä");
        assert_eq!(fields(&[("tags", "k=\u{1b}[2J\tv".to_owned())]), "tags  k=\\u{1b}[2J\tv\n");
        let (text, shown) =
            ("a\tb\n\u{1b}]0;title\u{7}\u{9b}2J\r\u{202e}", "a\tb\n\\u{1b}]0;title\\u{7}\\u{9b}2J\\r\\u{202e}");
        assert_eq!((for_people(text, false).as_str(), for_people(text, true).as_str()), (shown, shown));
        assert_eq!(
            for_people("\u{1b}[1;31mred\u{1b}[0m\u{1b}[2J\u{1b}[", true),
            "\u{1b}[1;31mred\u{1b}[0m\\u{1b}[2J\\u{1b}["
        );
        assert_eq!(json_for_terminal("{\"a\":\"\u{9b}2J\"}"), "{\"a\":\"\\u009b2J\"}");
    }

    #[test]
    fn a_csv_table_is_escaped_on_a_terminal() {
        let mut out = io::BufWriter::with_capacity(7, ForTerminal::new(Vec::new()));
        out.write_all("id,näme\nx,\u{1b}[2Jäöü\u{9b}\n".as_bytes()).unwrap();
        assert_eq!(
            out.into_inner().unwrap_or_else(|_| panic!("cannot flush the buffer")).out,
            "id,näme\nx,\\u{1b}[2Jäöü\\u{9b}\n".as_bytes()
        );
    }
}
