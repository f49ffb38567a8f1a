//! Splits text into records and cells.

use csv_core::{ReadFieldResult, Reader, ReaderBuilder};

/// In the order in which they are tried. Names and numbers often contain a comma, but rarely a tab or a semicolon.
const SEPARATORS: [u8; 4] = *b"\t;,|";

/// A quoted cell does not end, or goes on after its closing quote.
#[derive(Debug, PartialEq, Eq)]
pub struct WrongQuotes;

/// The separators that a line has outside of quotes, with the most likely one first.
#[must_use]
pub fn separators_in(line: &str) -> Vec<u8> {
    let unquoted: String = line.split('"').step_by(2).collect();
    SEPARATORS.into_iter().filter(|separator| unquoted.contains(char::from(*separator))).collect()
}

/// Whether a record has no value, as in the row `;;` of a spreadsheet.
#[must_use]
pub fn is_empty(cells: &[String]) -> bool {
    cells.iter().all(|cell| cell.trim().is_empty())
}

/// Building one takes far longer than reading a record.
pub struct RecordReader {
    parser: Box<Reader>,
    separator: u8,
    skips_spaces: bool,
}

impl RecordReader {
    /// With `skips_spaces`, the spaces before a cell are no part of it, as in `a, "b"`.
    #[must_use]
    pub fn new(separator: u8, skips_spaces: bool) -> Self {
        let parser = Box::new(ReaderBuilder::new().delimiter(separator).build());
        Self { parser, separator, skips_spaces }
    }

    /// Takes one record from the start of `text`. An empty line has no cells.
    ///
    /// # Errors
    /// The quotes of a cell are wrong.
    pub fn read(&mut self, text: &mut &str) -> Result<Vec<String>, WrongQuotes> {
        let mut cells = Vec::new();
        self.parser.reset();
        loop {
            if self.skips_spaces {
                *text = text.trim_start_matches(' ');
            }
            if cells.is_empty()
                && let Some(rest) = text.strip_prefix(['\r', '\n'])
            {
                *text = rest;
                return Ok(cells);
            }
            let (cell, is_last) = self.read_cell(text)?;
            cells.push(cell);
            if is_last {
                return Ok(cells);
            }
        }
    }

    /// Also returns whether the record ends with this cell.
    fn read_cell(&mut self, text: &mut &str) -> Result<(String, bool), WrongQuotes> {
        let mut cell = Vec::new();
        let mut piece = [0; 256];
        let mut len = 0;
        let is_last = loop {
            let (result, read, written) = self.parser.read_field(&text.as_bytes()[len..], &mut piece);
            len += read;
            cell.extend_from_slice(&piece[..written]);
            match result {
                ReadFieldResult::InputEmpty | ReadFieldResult::OutputFull => {}
                ReadFieldResult::Field { record_end } => break record_end,
                ReadFieldResult::End => break true,
            }
        };
        let (written, rest) = text.split_at(len);
        *text = rest;
        if has_wrong_quotes(written.trim_end_matches([char::from(self.separator), ' ', '\r', '\n'])) {
            return Err(WrongQuotes);
        }
        Ok((String::from_utf8(cell).expect("the parser removes only whole characters"), is_last))
    }
}

/// The parser accepts any quotes, so a missing one would join two records.
fn has_wrong_quotes(cell: &str) -> bool {
    let Some(rest) = cell.strip_prefix('"') else { return false };
    rest.strip_suffix('"').is_none_or(|inner| inner.split("\"\"").any(|part| part.contains('"')))
}
