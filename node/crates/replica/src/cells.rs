//! Turns a body of CSV into the cells that a worker gets. `foundations/_serving/csv_body.py` is the other side.
//!
//! The worker gets texts with a zero byte after each: the number of columns, the number of rows with the header, and
//! the cells row by row. Only the model knows whether `1,5` is a category or a number, so the cells stay as they were
//! written. If any would be misread as a number, the meanings of all cells below the header follow: a plain number,
//! `?` for an ambiguous one, or nothing.

use tables::{CsvTable, DecimalMarks, Spelling, TableError};

use crate::response::HttpError;

pub(crate) fn of_csv(body: &[u8]) -> Result<Vec<u8>, HttpError> {
    let text =
        proto::text::decode(body).map_err(|why| HttpError::bad_request(format!("cannot read the CSV: {why}")))?;
    encode(&text).map(String::into_bytes).map_err(|error| HttpError::bad_request(error.to_string()))
}

fn encode(text: &str) -> Result<String, TableError> {
    let table = CsvTable::open(text)?;
    let width = table.names.len();
    // With other separators, `1,5` is more often a list than a number.
    let has_semicolons = table.separator == b';';
    let mut marks = DecimalMarks::new(table.separator);
    let mut cells = table.names.join("\0") + "\0";
    let header_len = cells.len();
    let mut rows = 1_usize;
    for record in table {
        let record = record?;
        marks.learn(&record);
        cells += &record.join("\0");
        cells.push('\0');
        rows += 1;
    }
    if rows == 1 {
        return Err(TableError::NoRecords);
    }
    let meanings = if has_semicolons { meanings(&cells[header_len..], marks) } else { String::new() };
    Ok(format!("{width}\0{rows}\0{cells}{meanings}"))
}

fn meanings(cells: &str, marks: DecimalMarks) -> String {
    let mut meanings = String::new();
    for cell in cells.split_terminator('\0') {
        match marks.spelling(cell) {
            Spelling::AsWritten => {}
            Spelling::Plain(plain) => meanings += &plain,
            Spelling::Ambiguous => meanings.push('?'),
        }
        meanings.push('\0');
    }
    if meanings.bytes().all(|byte| byte == 0) { String::new() } else { meanings }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cells_stay_as_written_and_their_meanings_follow() {
        let encoded = |text| encode(text).unwrap().replace('\0', "|");
        assert_eq!(encoded("a,b\n007,\"1,5\""), "2|2|a|b|007|1,5|");
        assert_eq!(encoded("a;b\n007;1.5"), "2|2|a|b|007|1.5|");
        assert_eq!(encoded("a;b\n007;1,5\n1.000;"), "2|3|a|b|007|1,5|1.000|||1.5|1000||");
        assert_eq!(encoded("a;b\n1.000;7"), "2|2|a|b|1.000|7|?||");
        assert_eq!(encode("a,b\n,\n"), Err(TableError::NoRecords));
    }
}
