//! Reads the CSV logs of Lightning and Keras. Each line is parsed alone, so damage costs only its own row.
//!
//! Lightning writes its file again when it gets a new column, and Keras replaces its file in each `fit`. A hash of the
//! rows that were read tells these cases apart.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read as _, Seek as _, SeekFrom};

use crc_fast::crc32_iscsi;
use csv_core::{ReadRecordResult, Reader, ReaderBuilder};
use serde::{Deserialize, Serialize};

use super::batch::LineBatch;
use super::search::LogFile;
use super::{LogPosition, read_at, tail};
use crate::line::Logger;

pub(super) const OF_LIGHTNING: &str = "metrics.csv";
/// Number of bytes that are read for one batch.
const BLOCK: u64 = 1 << 20;
/// A file is read up to the first longer line.
const ROW_MAX: u64 = 4 << 20;
/// A table of epochs is a log if the name of a column contains one of these.
const METRIC_WORDS: [&str; 3] = ["loss", "acc", "val_"];

/// What was read of a table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct TablePosition {
    /// The checksum of the first line.
    header: u32,
    /// The offset of the last header. A run that appends to the file may write its own header.
    columns_at: u64,
    rows: u64,
    /// Hashes of the first row and of all rows. They do not depend on empty cells or on the order of the columns.
    first_row: u32,
    all_rows: u32,
    last_step: Option<i64>,
    /// Whether the first two rows have the same step, as in a log with a row for each batch.
    repeats_steps: Option<bool>,
    /// Whether a step was a fraction, such as the epoch 0.5. From then on, each row is one step.
    has_fractions: bool,
}

struct LogTable<'a> {
    lines: BufReader<&'a File>,
    /// The number of bytes in the complete lines that were read.
    offset: u64,
    header: Vec<u8>,
    parser: Reader,
    columns: Vec<String>,
    columns_at: u64,
    step_column: Option<usize>,
}

/// Whether the file is a log, as far as its first line tells.
pub(super) fn is_log(file: &File, name: &str) -> bool {
    LogTable::open(file, name).is_some()
}

/// Reads some rows. Returns whether there are more. Fails if the file was replaced meanwhile.
pub(super) fn read(
    file: &File,
    log: &LogFile,
    position: &mut LogPosition,
    batch: &mut LineBatch,
    has_ended: bool,
) -> io::Result<bool> {
    let mut table = LogTable::open(file, log.name()).ok_or(io::ErrorKind::InvalidData)?;
    if !table.seek(file, position)? {
        return Ok(false);
    }
    let (start, before) = (table.offset, tail(file, table.offset)?);
    let unix_s = log.version.changed_unix_ms() as f64 / 1e3;
    let mut has_more = true;
    while has_more && table.offset < start + BLOCK {
        match table.next_row()? {
            Some(cells) => table.add(&cells, position, (log.directory(), unix_s), batch),
            None => has_more = false,
        }
    }
    if read_at(file, 0, table.header.len())? != table.header || tail(file, start)? != before {
        return Err(io::ErrorKind::InvalidData.into());
    }
    // A line without an end may have only the first digits of its last number.
    position.is_damaged |=
        has_ended && !has_more && table.offset < log.version.len && position.table.last_step.is_some();
    (position.offset, position.tail) = (table.offset, tail(file, table.offset)?);
    (position.table.header, position.table.columns_at) = (crc32_iscsi(&table.header), table.columns_at);
    Ok(has_more)
}

fn find_step(columns: &[String]) -> Option<usize> {
    ["step", "epoch"].into_iter().find_map(|name| columns.iter().position(|column| column == name))
}

fn has_metric(columns: &[String]) -> bool {
    columns.iter().any(|column| METRIC_WORDS.iter().any(|word| column.contains(word)))
}

impl<'a> LogTable<'a> {
    fn open(mut file: &'a File, name: &str) -> Option<Self> {
        let start = read_at(file, 0, 64).ok()?;
        let start = String::from_utf8_lossy(&start);
        let after_epoch = start.trim_start_matches(['\u{feff}', ' ', '"']).strip_prefix("epoch");
        let delimiter = match after_epoch.and_then(|rest| rest.trim_start_matches('"').bytes().next()) {
            Some(delimiter @ (b',' | b';' | b'\t' | b'|')) => delimiter,
            _ if name == OF_LIGHTNING => b',',
            _ => return None,
        };
        file.rewind().ok()?;
        let parser = ReaderBuilder::new().delimiter(delimiter).build();
        let lines = BufReader::new(file);
        let mut table = Self {
            lines,
            offset: 0,
            header: Vec::new(),
            parser,
            columns: Vec::new(),
            columns_at: 0,
            step_column: None,
        };
        table.header = table.next_line().ok()??;
        let columns = table.cells(&table.header.clone());
        table.set_columns(columns, 0);
        (table.step_column.is_some() && (has_metric(&table.columns) || name == OF_LIGHTNING)).then_some(table)
    }

    fn set_columns(&mut self, columns: Vec<String>, offset: u64) {
        self.step_column = find_step(&columns);
        (self.columns, self.columns_at) = (columns, offset);
    }

    fn step(&self, cells: &[String]) -> Option<f64> {
        cells.get(self.step_column?)?.parse::<f64>().ok().filter(|step| step.is_finite())
    }

    fn is_header(&self, cells: &[String]) -> bool {
        let has_only_names = || cells.len() == self.columns.len() && cells.iter().all(|it| it.parse::<f64>().is_err());
        self.step(cells).is_none() && (find_step(cells).is_some() || (has_only_names() && has_metric(cells)))
    }

    /// Goes to the first row that was not read yet. Returns false if the file is being written again, and lacks rows.
    fn seek(&mut self, file: &File, position: &mut LogPosition) -> io::Result<bool> {
        let (known, mut found) = (position.table.clone(), TablePosition::default());
        let is_same = known.header == crc32_iscsi(&self.header)
            && tail(file, position.offset).is_ok_and(|tail| tail == position.tail);
        let (mut offset, mut columns_at) = if is_same { (position.offset, known.columns_at) } else { (self.offset, 0) };
        if !is_same && known.rows > 0 {
            while found.rows < known.rows && (found.rows == 0 || found.first_row == known.first_row) {
                let Some(cells) = self.next_row()? else { return Ok(false) };
                found.count(&self.columns, &cells);
            }
            if (found.rows, found.all_rows) == (known.rows, known.all_rows) {
                (offset, columns_at) = (self.offset, self.columns_at);
            } else {
                (position.source, position.table) = (position.source + 1, TablePosition::default());
            }
        }
        if columns_at != self.columns_at {
            self.lines.seek(SeekFrom::Start(columns_at))?;
            let line = self.next_line()?.ok_or(io::ErrorKind::InvalidData)?;
            let columns = self.cells(&line);
            self.set_columns(columns, columns_at);
        }
        self.offset = self.lines.seek(SeekFrom::Start(offset))?;
        Ok(true)
    }

    fn next_line(&mut self) -> io::Result<Option<Vec<u8>>> {
        let mut line = Vec::new();
        self.lines.by_ref().take(ROW_MAX).read_until(b'\n', &mut line)?;
        if line.last() != Some(&b'\n') {
            return Ok(None);
        }
        self.offset += line.len() as u64;
        Ok(Some(line))
    }

    /// A header on the way names the columns of the rows after it.
    fn next_row(&mut self) -> io::Result<Option<Vec<String>>> {
        while let Some(line) = self.next_line()? {
            let cells = self.cells(&line);
            if self.is_header(&cells) {
                self.set_columns(cells, self.offset - line.len() as u64);
            } else if !line.trim_ascii().is_empty() {
                return Ok(Some(cells));
            }
        }
        Ok(None)
    }

    /// Empty if the line is no complete row.
    fn cells(&mut self, line: &[u8]) -> Vec<String> {
        let (mut text, mut ends) = (vec![0; line.len()], vec![0; line.len() + 1]);
        self.parser.reset();
        let (ReadRecordResult::Record, _, _, count) = self.parser.read_record(line, &mut text, &mut ends) else {
            return Vec::new();
        };
        let starts = std::iter::once(0).chain(ends.iter().copied());
        starts
            .zip(&ends[..count])
            .map(|(start, &end)| String::from_utf8_lossy(&text[start..end]).trim().into())
            .collect()
    }

    fn add(
        &self,
        cells: &[String],
        position: &mut LogPosition,
        (directory, unix_s): (&str, f64),
        batch: &mut LineBatch,
    ) {
        position.table.count(&self.columns, cells);
        // Keras writes NA for a missing value, and lists in brackets.
        let is_value = |cell: &String| {
            ["", "NA"].contains(&cell.as_str()) || cell.starts_with(['"', '[']) || cell.parse::<f64>().is_ok()
        };
        let is_valid = cells.len() == self.columns.len() && cells.iter().all(is_value);
        let Some((step, step_column)) = self.step(cells).zip(self.step_column).filter(|_| is_valid) else {
            // A table that has had no valid row is not a log. One with a column of texts may mix different curves.
            position.is_damaged |= position.table.last_step.is_some();
            return;
        };
        position.table.has_fractions |= step.fract() != 0.0;
        let has_fractions = position.table.has_fractions;
        let step =
            if has_fractions { position.table.last_step.map_or(0, |last| last.saturating_add(1)) } else { step as i64 };
        if position.table.goes_back_to(step) && self.columns[step_column] == "epoch" {
            position.source += 1;
        }
        for (at, (column, cell)) in self.columns.iter().zip(cells).enumerate() {
            let is_metric = (at != step_column || has_fractions) && !column.is_empty();
            if let Some(value) = cell.parse().ok().filter(|_| is_metric) {
                batch.add_point((position.source, Logger::Csv, directory), column, value, step, unix_s);
            }
        }
    }
}

impl TablePosition {
    /// Notes the step of a row. Returns whether another `fit` begins with it, which Keras appends to the file.
    fn goes_back_to(&mut self, step: i64) -> bool {
        let Some(last) = self.last_step.replace(step) else { return false };
        let repeats_steps = *self.repeats_steps.get_or_insert(step == last);
        step < last || (step == last && !repeats_steps)
    }

    fn count(&mut self, columns: &[String], cells: &[String]) {
        let filled = columns.iter().zip(cells).filter(|(_, cell)| !cell.is_empty());
        let hashes = filled.map(|(column, cell)| crc32_iscsi(format!("{column}={cell}").as_bytes()));
        let row = hashes.fold(0, u32::wrapping_add);
        if self.rows == 0 {
            self.first_row = row;
        }
        (self.rows, self.all_rows) = (self.rows + 1, self.all_rows.wrapping_mul(31).wrapping_add(row));
    }
}
