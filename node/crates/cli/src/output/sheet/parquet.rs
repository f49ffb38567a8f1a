//! Writes a table as a Parquet file. It is a file of its own because builds may leave Parquet out.

use std::io::{self, Write};
use std::sync::Arc;

use parquet::basic::{LogicalType, Repetition, Type as Physical};
use parquet::column::writer::ColumnWriter;
use parquet::data_type::ByteArray;
use parquet::errors::ParquetError;
use parquet::file::properties::WriterProperties;
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::types::Type;
use serde_json::Value;

use super::{ColumnKind, SheetColumn, broken};
use api::job::columns::{number, text};
use client::error::ClientError;

/// Number of rows in a row group of a Parquet file. They are held in memory. Large groups are faster to read, and a
/// row has at most a few KiB.
const GROUP_ROWS: usize = 10_000;

pub(super) struct ParquetFile {
    writer: SerializedFileWriter<Box<dyn Write + Send>>,
    /// The rows of the next group.
    rows: Vec<Vec<Value>>,
}

impl ParquetFile {
    pub(super) fn new(columns: &[SheetColumn], out: Box<dyn Write + Send>) -> Result<Self, ClientError> {
        let properties = Arc::new(WriterProperties::builder().build());
        let writer = SerializedFileWriter::new(out, schema(columns).map_err(refused)?, properties);
        Ok(Self { writer: writer.map_err(refused)?, rows: Vec::new() })
    }

    pub(super) fn push(&mut self, columns: &[SheetColumn], row: Vec<Value>) -> Result<(), ClientError> {
        self.rows.push(row);
        if self.rows.len() < GROUP_ROWS {
            return Ok(());
        }
        write_group(&mut self.writer, columns, &std::mem::take(&mut self.rows)).map_err(refused)
    }

    pub(super) fn finish(mut self, columns: &[SheetColumn]) -> Result<(), ClientError> {
        if !self.rows.is_empty() {
            write_group(&mut self.writer, columns, &self.rows).map_err(refused)?;
        }
        self.writer.into_inner().map_err(refused)?.flush().map_err(broken)
    }
}

fn schema(columns: &[SheetColumn]) -> Result<Arc<Type>, ParquetError> {
    let field = |column: &SheetColumn| {
        let (physical, logical) = match column.kind {
            ColumnKind::Bool => (Physical::BOOLEAN, None),
            ColumnKind::Whole => (Physical::INT64, None),
            ColumnKind::Number => (Physical::DOUBLE, None),
            ColumnKind::Text => (Physical::BYTE_ARRAY, Some(LogicalType::String)),
        };
        let field = Type::primitive_type_builder(&column.name, physical).with_logical_type(logical);
        field.with_repetition(Repetition::OPTIONAL).build().map(Arc::new)
    };
    let fields = columns.iter().map(field).collect::<Result<Vec<_>, _>>()?;
    Type::group_type_builder("rows").with_fields(fields).build().map(Arc::new)
}

fn write_group<W: Write + Send>(
    writer: &mut SerializedFileWriter<W>,
    columns: &[SheetColumn],
    rows: &[Vec<Value>],
) -> Result<(), ParquetError> {
    let mut group = writer.next_row_group()?;
    for at in 0..columns.len() {
        let Some(mut column) = group.next_column()? else { break };
        let values = || rows.iter().map(|row| row.get(at).unwrap_or(&Value::Null));
        match column.untyped() {
            ColumnWriter::BoolColumnWriter(column) => {
                let (values, levels) = present(values(), Value::as_bool);
                column.write_batch(&values, Some(&levels), None)?;
            }
            ColumnWriter::Int64ColumnWriter(column) => {
                // Memory sizes and times are far below the maximum of an `i64`.
                let whole = |value: &Value| value.as_i64().or_else(|| value.as_u64().map(|_| i64::MAX));
                let (values, levels) = present(values(), whole);
                column.write_batch(&values, Some(&levels), None)?;
            }
            ColumnWriter::DoubleColumnWriter(column) => {
                let (values, levels) = present(values(), number);
                column.write_batch(&values, Some(&levels), None)?;
            }
            ColumnWriter::ByteArrayColumnWriter(column) => {
                let bytes = |value: &Value| (!value.is_null()).then(|| ByteArray::from(text(value).into_bytes()));
                let (values, levels) = present(values(), bytes);
                column.write_batch(&values, Some(&levels), None)?;
            }
            _ => return Err(ParquetError::General("a column has a type that is not in the schema".to_owned())),
        }
        column.close()?;
    }
    group.close().map(drop)
}

/// The values that are not null, and for each row whether it has a value.
fn present<'a, T>(values: impl Iterator<Item = &'a Value>, read: impl Fn(&Value) -> Option<T>) -> (Vec<T>, Vec<i16>) {
    let (mut there, mut levels) = (Vec::new(), Vec::new());
    for value in values {
        let value = read(value);
        levels.push(i16::from(value.is_some()));
        there.extend(value);
    }
    (there, levels)
}

fn refused(error: ParquetError) -> ClientError {
    match error {
        ParquetError::External(source) => match source.downcast::<io::Error>() {
            Ok(error) => broken(*error),
            Err(source) => ClientError::Output(io::Error::other(source)),
        },
        error => ClientError::Output(io::Error::other(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{column, written};
    use super::*;
    use crate::args::ExportFormat;
    use parquet::file::reader::{FileReader as _, SerializedFileReader};
    use parquet::record::RowAccessor as _;
    use serde_json::json;

    #[test]
    fn parquet_preserves_numbers_texts_and_missing_values() {
        let columns = vec![
            column("loss", ColumnKind::Number),
            column("name", ColumnKind::Text),
            column("at", ColumnKind::Whole),
            column("dirty", ColumnKind::Bool),
        ];
        let mut rows = vec![
            vec![json!({"f": "nan"}), json!("ä"), json!(1_700_000_000_000u64), json!(true)],
            vec![Value::Null, Value::Null, Value::Null, Value::Null],
        ];
        rows.resize(GROUP_ROWS + 5, vec![json!(0.5), json!([1, 2]), json!(-1), json!(false)]);
        let file = written(ExportFormat::Parquet, columns, &rows);
        let reader = SerializedFileReader::new(file.reopen().unwrap()).unwrap();
        assert_eq!((reader.num_row_groups(), reader.metadata().file_metadata().num_rows()), (2, rows.len() as i64));
        let read: Vec<_> = reader.get_row_iter(None).unwrap().map(Result::unwrap).collect();
        assert!(read[0].get_double(0).unwrap().is_nan() && read[1].get_double(0).is_err(), "missing is not NaN");
        assert_eq!((read[0].get_string(1).unwrap().as_str(), read[0].get_long(2).unwrap()), ("ä", 1_700_000_000_000));
        assert_eq!((read[2].get_string(1).unwrap().as_str(), read[2].get_bool(3).unwrap()), ("[1,2]", false));
    }
}
