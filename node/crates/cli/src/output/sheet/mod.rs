//! Writes tables as CSV, JSON Lines or Parquet. NaN and infinity, which JSON does not have, are numbers in Parquet.
//! In text formats they are `NaN`, `inf` and `-inf`, which Python and R can read.

#[cfg(feature = "parquet")]
mod parquet;

use std::io::{self, Write};

use serde_json::Value;

use crate::args::ExportFormat;
use api::job::columns::{number, special, text};
use client::error::ClientError;

/// The type of a column. A column with values of different types is text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ColumnKind {
    Bool,
    Whole,
    Number,
    Text,
}

#[derive(Clone, Debug)]
pub(crate) struct SheetColumn {
    pub(crate) name: String,
    #[cfg_attr(not(feature = "parquet"), allow(dead_code, reason = "only Parquet files have typed columns"))]
    pub(crate) kind: ColumnKind,
}

/// A table that is being written.
pub(crate) struct Sheet {
    columns: Vec<SheetColumn>,
    to: To,
}

enum To {
    Csv(Box<dyn Write + Send>),
    Json(Box<dyn Write + Send>),
    #[cfg(feature = "parquet")]
    Parquet(Box<parquet::ParquetFile>),
}

impl ColumnKind {
    /// The type of a value. Integers count as numbers, because the next value may have a fraction.
    pub(crate) fn of(value: &Value) -> Self {
        match value {
            Value::Bool(_) => Self::Bool,
            value if number(value).is_some() => Self::Number,
            _ => Self::Text,
        }
    }

    /// The type of a column with values of both types.
    pub(crate) fn join(self, other: Self) -> Self {
        if self == other { self } else { Self::Text }
    }
}

impl Sheet {
    /// Begins a table.
    pub(crate) fn new(
        format: ExportFormat,
        columns: Vec<SheetColumn>,
        mut out: Box<dyn Write + Send>,
    ) -> Result<Self, ClientError> {
        let to = match format {
            ExportFormat::Csv => {
                let names: Vec<String> = columns.iter().map(|column| quoted(&inert(&column.name))).collect();
                writeln!(out, "{}", names.join(",")).map_err(broken)?;
                To::Csv(out)
            }
            ExportFormat::Json => To::Json(out),
            #[cfg(feature = "parquet")]
            ExportFormat::Parquet => To::Parquet(Box::new(parquet::ParquetFile::new(&columns, out)?)),
            #[cfg(not(feature = "parquet"))]
            ExportFormat::Parquet => {
                let what = "this build of fnode cannot write Parquet";
                return Err(ClientError::usage(what, "export as CSV, or build fnode with its default features"));
            }
        };
        Ok(Self { columns, to })
    }

    /// Adds a row. It has a value for each column, or null.
    pub(crate) fn push(&mut self, row: Vec<Value>) -> Result<(), ClientError> {
        match &mut self.to {
            To::Csv(out) => {
                let cell = |value: &Value| quoted(&value.as_str().map_or_else(|| text(value), inert));
                let cells: Vec<String> = row.iter().map(cell).collect();
                writeln!(out, "{}", cells.join(",")).map_err(broken)
            }
            To::Json(out) => {
                let named = self.columns.iter().zip(row).filter(|(_, value)| !value.is_null());
                let plain = |value: Value| special(&value).map_or(value.clone(), Value::from);
                let row: serde_json::Map<String, Value> =
                    named.map(|(column, value)| (column.name.clone(), plain(value))).collect();
                writeln!(out, "{}", Value::Object(row)).map_err(broken)
            }
            #[cfg(feature = "parquet")]
            To::Parquet(file) => file.push(&self.columns, row),
        }
    }

    /// Writes the remaining rows and the end of the file.
    pub(crate) fn finish(self) -> Result<(), ClientError> {
        match self.to {
            To::Csv(mut out) | To::Json(mut out) => out.flush().map_err(broken),
            #[cfg(feature = "parquet")]
            To::Parquet(file) => file.finish(&self.columns),
        }
    }
}

/// Puts an apostrophe before a text that a spreadsheet would run as a formula. The page has the same rule in `csv.js`.
fn inert(text: &str) -> String {
    let is_formula = text.starts_with(['\t', '\r']) || text.trim_start().starts_with(['=', '+', '-', '@']);
    if is_formula && text.parse::<f64>().is_err() { format!("'{text}") } else { text.to_owned() }
}

/// Quotes a CSV value if necessary (RFC 4180).
fn quoted(text: &str) -> String {
    if text.contains([',', '"', '\n', '\r']) { format!("\"{}\"", text.replace('"', "\"\"")) } else { text.to_owned() }
}

/// It is not an error if the reader has closed the pipe.
fn broken(error: io::Error) -> ClientError {
    if error.kind() == io::ErrorKind::BrokenPipe { ClientError::OutputClosed } else { ClientError::Output(error) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    pub(crate) fn column(name: &str, kind: ColumnKind) -> SheetColumn {
        SheetColumn { name: name.to_owned(), kind }
    }

    pub(crate) fn written(
        format: ExportFormat,
        columns: Vec<SheetColumn>,
        rows: &[Vec<Value>],
    ) -> tempfile::NamedTempFile {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut sheet = Sheet::new(format, columns, Box::new(file.reopen().unwrap())).unwrap();
        rows.iter().for_each(|row| sheet.push(row.clone()).unwrap());
        sheet.finish().unwrap();
        file
    }

    #[test]
    fn json_lines_omit_missing_values() {
        let rows = [vec![json!({"f": "inf"}), Value::Null], vec![Value::Null, json!({"a": 1})]];
        let columns = vec![column("x", ColumnKind::Number), column("y", ColumnKind::Text)];
        let text = std::fs::read_to_string(written(ExportFormat::Json, columns, &rows).path()).unwrap();
        assert_eq!(text, "{\"x\":\"inf\"}\n{\"y\":{\"a\":1}}\n");
    }

    #[test]
    fn csv_has_no_formulas_and_keeps_negative_numbers() {
        let values = json!(["=1+1", "+model=big", "@a,b", " -a", "a=b", "-0.5", -2, {"f": "-inf"}]);
        let rows: Vec<_> = values.as_array().unwrap().iter().map(|value| vec![value.clone()]).collect();
        let file = written(ExportFormat::Csv, vec![column("=x", ColumnKind::Text)], &rows);
        let text = std::fs::read_to_string(file.path()).unwrap();
        assert_eq!(text, "'=x\n'=1+1\n'+model=big\n\"'@a,b\"\n' -a\na=b\n-0.5\n-2\n-inf\n");
    }

    #[test]
    fn a_column_with_different_types_is_text() {
        assert_eq!(ColumnKind::of(&json!(1)).join(ColumnKind::of(&json!({"f": "-inf"}))), ColumnKind::Number);
        assert_eq!(ColumnKind::of(&json!(1)).join(ColumnKind::of(&json!(true))), ColumnKind::Text);
        assert_eq!(ColumnKind::of(&json!([1])), ColumnKind::Text);
    }

    #[test]
    fn a_closed_pipe_is_not_an_error() {
        struct Gone;
        impl Write for Gone {
            fn write(&mut self, _: &[u8]) -> io::Result<usize> {
                Err(io::ErrorKind::BrokenPipe.into())
            }
            fn flush(&mut self) -> io::Result<()> {
                Err(io::ErrorKind::BrokenPipe.into())
            }
        }
        let parquet = cfg!(feature = "parquet").then_some(ExportFormat::Parquet);
        for format in [ExportFormat::Csv, ExportFormat::Json].into_iter().chain(parquet) {
            let result =
                Sheet::new(format, vec![column("x", ColumnKind::Number)], Box::new(Gone)).and_then(|mut sheet| {
                    sheet.push(vec![json!(1)])?;
                    sheet.finish()
                });
            assert!(matches!(result, Err(ClientError::OutputClosed)), "{format:?}: {result:?}");
        }
    }
}
