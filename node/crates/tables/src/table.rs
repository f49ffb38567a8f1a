//! A whole text of CSV, with a header and maybe a title. Every record must fit the header.

use crate::{DecimalMarks, RecordReader, TITLE_LINES_MAX, is_empty, separators_in};

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum TableError {
    #[error("the CSV needs a line with the names of the columns, and a line for each record")]
    NoRecords,
    #[error("line {line} of the CSV has wrong quotes; put the whole value in quotes, and double the quotes in it")]
    Quotes { line: usize },
    #[error(
        "line {line} of the CSV has {found} values, but the header has {width}; put values with a separator in quotes"
    )]
    Width { line: usize, found: usize, width: usize },
}

/// Yields the records below the header, without empty rows.
pub struct CsvTable<'a> {
    pub names: Vec<String>,
    pub separator: u8,
    text: &'a str,
    rest: &'a str,
    reader: RecordReader,
}

impl<'a> CsvTable<'a> {
    /// Finds the separator and the header.
    ///
    /// # Errors
    /// There is no header, or its quotes are wrong.
    pub fn open(text: &'a str) -> Result<Self, TableError> {
        // Excel names the separator in a line such as `sep=;`.
        if let [b's' | b'S', b'e' | b'E', b'p' | b'P', b'=', separator, b'\n', ..] = *text.as_bytes() {
            return Self::at(text, "sep=;\n".len(), separator);
        }
        let mut offset = 0;
        for line in text.split_inclusive('\n').take(TITLE_LINES_MAX) {
            if let Some(separator) = separators_in(line).into_iter().find(|it| is_header(text, offset, *it)) {
                return Self::at(text, offset, separator);
            }
            offset += line.len();
        }
        // The table has one column, or a mistake. A separator that only the header has is a part of a name.
        let mut lines = text.lines().filter(|line| !line.trim().is_empty());
        let separators = separators_in(lines.next().unwrap_or_default());
        let record = lines.next().unwrap_or_default();
        Self::at(text, 0, separators.into_iter().find(|it| record.contains(char::from(*it))).unwrap_or(b','))
    }

    /// The table whose header is the first row with values after `offset`.
    fn at(text: &'a str, offset: usize, separator: u8) -> Result<Self, TableError> {
        let rest = &text[offset..];
        let header = rest.trim_start().lines().next().unwrap_or_default();
        let unquoted: String = header.split('"').step_by(2).collect();
        let reader = RecordReader::new(separator, unquoted.contains(&format!("{} ", char::from(separator))));
        let mut table = Self { names: Vec::new(), separator, text, rest, reader };
        table.names = table.next_row()?.ok_or(TableError::NoRecords)?;
        Ok(table)
    }

    fn next_row(&mut self) -> Result<Option<Vec<String>>, TableError> {
        while !self.rest.is_empty() {
            let start = self.text.len() - self.rest.len();
            let cells =
                self.reader.read(&mut self.rest).map_err(|_| TableError::Quotes { line: self.line_at(start) })?;
            let width = self.names.len();
            // In a single column, `""` is a missing value.
            if is_empty(&cells) && (width, cells.len()) != (1, 1) {
                continue;
            }
            if width > 0 && cells.len() != width {
                return Err(TableError::Width { line: self.line_at(start), found: cells.len(), width });
            }
            return Ok(Some(cells));
        }
        Ok(None)
    }

    fn line_at(&self, offset: usize) -> usize {
        self.text[..offset].matches('\n').count() + 1
    }
}

impl Iterator for CsvTable<'_> {
    type Item = Result<Vec<String>, TableError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.next_row().transpose()
    }
}

/// Whether a header with several names begins at `offset`, with at most a title above it.
///
/// The lines `text`, `a;b` and `c;d` are also one column of texts. So a title counts only if a spreadsheet has filled
/// it up with separators, or if a number in the first record shows that the line above has names.
fn is_header(text: &str, offset: usize, separator: u8) -> bool {
    let Some(title) = title(&text[..offset], separator) else { return false };
    let Ok(mut table) = CsvTable::at(text, offset, separator) else { return false };
    let Some(Ok(first)) = table.next() else { return false };
    let Some(title) = title.first() else {
        return !is_empty(&table.names[1..]);
    };
    let is_clear = (title.len() > 1 || has_number(&first)) && !has_number(&table.names);
    is_clear && !is_empty(&table.names[1..]) && table.all(|record| record.is_ok())
}

/// The rows of `text` that have a value. `None` if a row has one beyond its first cell.
fn title(mut text: &str, separator: u8) -> Option<Vec<Vec<String>>> {
    let mut reader = RecordReader::new(separator, true);
    let mut rows = Vec::new();
    while !text.is_empty() {
        let cells = reader.read(&mut text).ok()?;
        if is_empty(&cells) {
            continue;
        }
        if !is_empty(&cells[1..]) {
            return None;
        }
        rows.push(cells);
    }
    Some(rows)
}

fn has_number(cells: &[String]) -> bool {
    cells.iter().any(|cell| DecimalMarks::default().is_number(cell))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Vec<Vec<String>>, TableError> {
        let table = CsvTable::open(text)?;
        std::iter::once(Ok(table.names.clone())).chain(table).collect()
    }

    #[test]
    fn separators_titles_and_empty_rows_give_the_same_cells() {
        for form in [
            "zip,city\n007,Köln\n1,\n",
            "zip,city\n007,Köln\n1,",
            "\n\"zip\",\"city\"\n\n\"007\",\"Köln\"\n,\n  \n1,\"\"\n,,\n",
            "zip, \"city\"\n007, \"Köln\"\n1, \n",
            "Cities\n\nzip,city\n007,Köln\n1,\n",
            "Cities,\nof 2027,\n,\nzip,city\n007,Köln\n1,\n",
        ] {
            for separator in [",", ";", "\t", "|"] {
                let text = form.replace(',', separator);
                assert_eq!(read(&text).unwrap(), [["zip", "city"], ["007", "Köln"], ["1", ""]], "{text}");
            }
        }
        assert_eq!(read("sep=;\na,b;c\n1,5;2").unwrap(), [["a,b", "c"], ["1,5", "2"]]);
    }

    #[test]
    fn names_and_texts_keep_their_separators_and_quotes() {
        assert_eq!(read("a;b,c\n1,\"x,\n\"\"y\"\" \"").unwrap(), [["a;b", "c"], ["1", "x,\n\"y\" "]]);
        assert_eq!(read("a, EUR;b\n1,5; 5\" ").unwrap(), [["a, EUR", "b"], ["1,5", " 5\" "]]);
        assert_eq!(read("a|b\n1\n\"\"\n\n").unwrap(), [["a|b"], ["1"], [""]]);
        assert_eq!(read("text\na;b\nc;d").unwrap(), [["text"], ["a;b"], ["c;d"]]);
        assert_eq!(read(",a\nx,y\nz,1").unwrap(), [["", "a"], ["x", "y"], ["z", "1"]]);
    }

    #[test]
    fn a_mistake_names_its_line() {
        assert_eq!(read("a;b\n\n1;2;3"), Err(TableError::Width { line: 3, found: 3, width: 2 }));
        assert_eq!(read("text\ngood, long\nbad, short"), Err(TableError::Width { line: 2, found: 2, width: 1 }));
        for text in ["a,b\n1,\"x\n2,y", "a,b\n1,\"x\n2,\"y\"", "a,b\n1,\"x\"y", "a,b\n1,\""] {
            assert_eq!(read(text), Err(TableError::Quotes { line: 2 }), "{text}");
        }
        assert_eq!(read("\n,\n"), Err(TableError::NoRecords));
    }
}
