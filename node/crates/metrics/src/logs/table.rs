//! Follows CSV logs with the crate `tables`. Each line is parsed alone, so damage costs only its own row.
//!
//! Lightning writes its file again when it gets a new column, and Keras replaces its file in each `fit`. A hash of the
//! rows that were read tells these cases apart.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read as _, Seek as _, SeekFrom};

use crc_fast::crc32_iscsi;
use serde::{Deserialize, Serialize};
use tables::{DecimalMarks, RecordReader, TITLE_LINES_MAX};

use super::batch::LineBatch;
use super::columns::{self, Columns, is_number, number};
use super::search::LogFile;
use super::{ImportReason, LogPosition, read_at, tail};
use crate::line::Logger;

pub(super) const OF_LIGHTNING: &str = "metrics.csv";
/// Number of bytes that are read for one batch.
const BLOCK: u64 = 1 << 20;
/// A file is read up to the first longer line.
const ROW_MAX: u64 = 4 << 20;
/// The header begins within this many bytes.
const TITLE_MAX: u64 = 16 << 10;
/// pandas changes the last digit of some numbers that it reads and writes back.
const ROUNDING: f64 = 1e-12;
const UNKNOWN_COLUMNS: &str =
    "it has no header with a step and a usual metric; if it is a log, submit with --metrics FILE";
const AMBIGUOUS: &str = "because the mark may separate decimals or thousands; write commas between plain numbers";
const NO_LINES: &str = "it is not UTF-8 text with a line feed after each row; write it in that form";
const NO_ROWS: &str =
    "it has no header with rows of numbers that fit it; write lines such as step,loss and 1,0.5 in UTF-8";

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
    /// Whether a step was a fraction, such as the epoch 0.5, an index has not grown, or the steps begin anew in
    /// each epoch. From then on, each row is one step.
    has_fractions: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    last_epoch: Option<i64>,
}

struct LogTable<'a> {
    lines: BufReader<&'a File>,
    /// The number of bytes in the complete lines that were read.
    offset: u64,
    /// The bytes up to the end of the first header.
    header: Vec<u8>,
    /// A space stands for any number of them.
    delimiter: u8,
    marks: DecimalMarks,
    /// Whether the log is still short and has an ambiguous number, which its next rows may explain.
    awaits_marks: bool,
    reader: Option<RecordReader>,
    columns: Columns,
    columns_at: u64,
    /// Whether the last line is complete without a line end.
    is_complete: bool,
}

/// Fails if the start of the file is not that of a log. The error has a cause and a remedy if it may be meant as one.
pub(super) fn check(file: &File, log: &LogFile, reason: ImportReason) -> Result<(), Option<&'static str>> {
    let table = LogTable::open(file, log, reason);
    let has_step = table.as_ref().is_some_and(|table| table.columns.step.is_some());
    if table.is_some_and(|table| log.is_named || table.columns.is_of_log() || (has_step && log.name() == OF_LIGHTNING))
    {
        return Ok(());
    }
    let start = read_at(file, 0, 1 << 10).unwrap_or_default();
    let has_other_lines = start.contains(&0) || (start.contains(&b'\r') && !start.contains(&b'\n'));
    if log.is_named {
        return Err(Some(if has_other_lines { NO_LINES } else { NO_ROWS }));
    }
    let is_likely = || {
        let start = String::from_utf8_lossy(&start).replace('\0', "");
        start.contains(char::is_numeric) && columns::suggests_log(log.name(), start.lines().next().unwrap_or_default())
    };
    Err((has_step || (is_csv(log) && is_likely())).then_some(if has_other_lines { NO_LINES } else { UNKNOWN_COLUMNS }))
}

/// Other files are mostly prose, so only a column of steps makes them a table.
fn is_csv(log: &LogFile) -> bool {
    log.is_named
        || log.path.extension().is_some_and(|it| it.eq_ignore_ascii_case("csv") || it.eq_ignore_ascii_case("tsv"))
}

fn has_number(cells: &[String]) -> bool {
    cells.iter().any(|cell| is_number(cell))
}

/// An empty line, a rule or a comment.
fn is_filler(line: &[u8]) -> bool {
    line.starts_with(b"#") || line.iter().all(|byte| b" \t\r\n,;|-=+:\"".contains(byte))
}

/// Reads some rows. Returns whether there are more. Fails if the file was replaced meanwhile.
pub(super) fn read(
    file: &File,
    log: &LogFile,
    position: &mut LogPosition,
    batch: &mut LineBatch,
    reason: ImportReason,
) -> io::Result<bool> {
    let mut table = LogTable::open(file, log, reason).ok_or(io::ErrorKind::InvalidData)?;
    if (table.awaits_marks && reason == ImportReason::Routine) || !table.seek(file, position)? {
        return Ok(false);
    }
    let (start, before) = (table.offset, tail(file, table.offset)?);

    let mut has_more = true;
    while has_more && table.offset < start + BLOCK {
        match table.next_row()? {
            Some(cells) => table.take(&cells, position, log, batch),
            None => has_more = false,
        }
    }
    if read_at(file, 0, table.header.len())? != table.header || tail(file, start)? != before {
        return Err(io::ErrorKind::InvalidData.into());
    }
    // A line without an end may have only the first digits of its last number.
    position.is_damaged |=
        reason.is_last() && !has_more && table.offset < log.version.len && position.table.last_step.is_some();
    (position.offset, position.tail) = (table.offset, tail(file, table.offset)?);
    (position.table.header, position.table.columns_at) = (crc32_iscsi(&table.header), table.columns_at);
    Ok(has_more)
}

/// If a table begins with all rows of `old`, the offset of their end. It may have more columns, and may write numbers in
/// another way. Fails if it has only some of these rows so far.
pub(super) fn end_of_rows(old: &[u8], file: &File, log: &LogFile, reason: ImportReason) -> io::Result<Option<u64>> {
    let mut copy = File::from(rustix::fs::memfd_create("table", rustix::fs::MemfdFlags::CLOEXEC)?);
    io::Write::write_all(&mut copy, old)?;
    let tables = LogTable::open(&copy, log, ImportReason::Success).zip(LogTable::open(file, log, reason));
    let Some((mut old, mut new)) = tables else { return Ok(None) };
    let mut end = None;
    while let Some(before) = old.next_row()? {
        let Some(now) = new.next_row()? else {
            return if reason.is_last() { Ok(None) } else { Err(io::ErrorKind::UnexpectedEof.into()) };
        };
        let is_kept = |(column, cell): (&String, &String)| {
            let other = new.columns.names.iter().position(|it| it == column).and_then(|at| now.get(at));
            let numbers = number(cell, old.marks).zip(other.and_then(|it| number(it, new.marks)));
            let is_equal = numbers.is_some_and(|(one, other)| (one - other).abs() <= one.abs() * ROUNDING);
            is_equal || other == Some(cell) || column.is_empty() || cell.is_empty()
        };
        if !old.columns.names.iter().zip(&before).all(is_kept) {
            return Ok(None);
        }
        end = Some(new.offset);
    }
    Ok(end)
}

impl<'a> LogTable<'a> {
    fn open(mut file: &'a File, log: &LogFile, reason: ImportReason) -> Option<Self> {
        file.rewind().ok()?;
        let mut table = Self {
            lines: BufReader::new(file),
            offset: 0,
            header: Vec::new(),
            delimiter: b',',
            marks: DecimalMarks::default(),
            awaits_marks: false,
            reader: None,
            columns: Columns::default(),
            columns_at: 0,
            is_complete: reason == ImportReason::Success,
        };
        let mut start = Vec::new();
        while start.len() < TITLE_LINES_MAX
            && (table.offset < TITLE_MAX || start.len() < 2)
            && let Some(line) = table.next_line().ok()?
        {
            start.push(line);
        }
        let at =
            table.find_header(&start, true).or_else(|| is_csv(log).then(|| table.find_header(&start, false))?)?;
        let has_ambiguous = table.learn_marks(&start[at + 1..]);
        table.awaits_marks = has_ambiguous && start.len() < TITLE_LINES_MAX && table.offset < TITLE_MAX;
        table.header = start[..=at].concat();
        table.offset = table.lines.seek(SeekFrom::Start(table.header.len() as u64)).ok()?;
        table.columns_at = table.offset - start[at].len() as u64;
        Some(table)
    }

    /// Chooses the delimiter and the columns, and returns the number of their line. A title can have the same words as
    /// a header, but no row fits it.
    fn find_header(&mut self, lines: &[Vec<u8>], needs_step: bool) -> Option<usize> {
        for (at, line) in lines.iter().enumerate() {
            if !line.iter().any(u8::is_ascii_alphabetic) || line.contains(&0) {
                continue;
            }
            let text = String::from_utf8_lossy(line);
            if needs_step && !columns::may_name_step(&text) {
                continue;
            }
            let mut delimiters = tables::separators_in(&text);
            if delimiters.is_empty() && (at == 0 || line.contains(&b' ')) {
                delimiters.push(b' ');
            }
            for delimiter in delimiters {
                self.set_delimiter(delimiter);
                self.columns = Columns::new(self.cells(line));
                if self.fits(&lines[at + 1..], needs_step) {
                    return Some(at);
                }
            }
        }
        None
    }

    /// Whether the columns are a header of these lines.
    fn fits(&mut self, lines: &[Vec<u8>], needs_step: bool) -> bool {
        let names = &self.columns.names;
        let is_clear = needs_step && self.delimiter != b' ';
        let after_step = names.iter().skip(self.columns.step.map_or(0, |step| step + 1));
        let has_values = after_step.take(if is_clear { 1 } else { usize::MAX }).any(|name| is_number(name));
        if has_values || (needs_step && (self.columns.step.is_none() || names.len() < 2)) {
            return false;
        }
        // Units or a damaged row may follow a clear header.
        for row in lines.iter().filter(|line| !is_filler(line)).take(if is_clear { usize::MAX } else { 1 }) {
            let cells = self.cells(row);
            if self.is_header(&cells) {
                return false;
            } else if self.is_row(&cells) {
                return true;
            }
        }
        false
    }

    /// Learns the decimal mark from the first rows. Returns whether one of their numbers stays ambiguous.
    fn learn_marks(&mut self, lines: &[Vec<u8>]) -> bool {
        let rows = lines.iter().filter(|line| !is_filler(line));
        let cells: Vec<String> = rows.flat_map(|line| self.cells(line)).collect();
        self.marks = DecimalMarks::new(self.delimiter);
        self.marks.learn(&cells);
        self.delimiter == b';' && cells.iter().any(|cell| columns::is_ambiguous(cell, self.marks))
    }

    fn set_delimiter(&mut self, delimiter: u8) {
        if std::mem::replace(&mut self.delimiter, delimiter) != delimiter {
            self.reader = None;
        }
    }

    /// The step may be written as `3/10`.
    fn step_cell<'c>(&self, cells: &'c [String]) -> Option<&'c str> {
        cells.get(self.columns.step.or(self.columns.has_index.then_some(0))?)?.split('/').next()
    }

    fn step(&self, cells: &[String]) -> Option<f64> {
        number(self.step_cell(cells)?, self.marks).filter(|step| step.is_finite())
    }

    fn ambiguous_step<'c>(&self, cells: &'c [String]) -> Option<&'c str> {
        self.step_cell(cells).filter(|cell| columns::is_ambiguous(cell, self.marks))
    }

    /// The last cells may be missing, unless spaces hide which ones are.
    fn is_row(&self, cells: &[String]) -> bool {
        let width = self.columns.names.len();
        let is_numbered = self.columns.step.is_some() || self.columns.has_index;
        cells.iter().skip(width).all(String::is_empty)
            && cells.len() >= if self.delimiter == b' ' || !is_numbered { width } else { 2 }
            && if is_numbered { self.step(cells).is_some() } else { has_number(cells) }
    }

    fn is_header(&self, cells: &[String]) -> bool {
        if has_number(cells) {
            return false;
        }
        let (new, is_as_wide) = (Columns::new(cells.to_vec()), cells.len() == self.columns.names.len());
        match self.delimiter {
            b' ' => new.step.is_some() && new.has_metric() && is_as_wide,
            _ => (new.step.is_some() && cells.len() > 1) || (is_as_wide && new.has_metric()),
        }
    }

    /// Goes to the first row that was not read yet. Returns false if the file is being written again, and lacks rows.
    fn seek(&mut self, file: &File, position: &mut LogPosition) -> io::Result<bool> {
        let (known, mut found) = (position.table.clone(), TablePosition::default());
        let is_same = known.header == crc32_iscsi(&self.header)
            && tail(file, position.offset).is_ok_and(|tail| tail == position.tail);
        let (mut offset, mut columns_at) =
            if is_same { (position.offset, known.columns_at) } else { (self.offset, self.columns_at) };
        if !is_same && known.rows > 0 {
            while found.rows < known.rows && (found.rows == 0 || found.first_row == known.first_row) {
                let Some(cells) = self.next_row()? else { return Ok(false) };
                found.count(&self.columns.names, &cells);
            }
            if (found.rows, found.all_rows) == (known.rows, known.all_rows) {
                (offset, columns_at) = (self.offset, self.columns_at);
            } else {
                (position.source, position.table) = (position.source + 1, TablePosition::default());
            }
            position.given = None;
        }
        if columns_at != self.columns_at {
            self.lines.seek(SeekFrom::Start(columns_at))?;
            let line = self.next_line()?.ok_or(io::ErrorKind::InvalidData)?;
            (self.columns, self.columns_at) = (Columns::new(self.cells(&line)), columns_at);
        }
        self.offset = self.lines.seek(SeekFrom::Start(offset))?;
        Ok(true)
    }

    fn next_line(&mut self) -> io::Result<Option<Vec<u8>>> {
        let mut line = Vec::new();
        self.lines.by_ref().take(ROW_MAX).read_until(b'\n', &mut line)?;
        let is_last = self.is_complete && (line.len() as u64) < ROW_MAX;
        if !line.last().is_some_and(|last| *last == b'\n' || (is_last && *last != b'.')) {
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
                (self.columns, self.columns_at) = (Columns::new(cells), self.offset - line.len() as u64);
            } else if !is_filler(&line) {
                self.marks.learn(&cells);
                return Ok(Some(cells));
            }
        }
        Ok(None)
    }

    /// Empty if the line is no complete row.
    fn cells(&mut self, line: &[u8]) -> Vec<String> {
        let text = String::from_utf8_lossy(line);
        let mut text = text.trim_start_matches('\u{feff}');
        if self.delimiter == b' ' {
            let cells = text.trim_start_matches('#').split_whitespace();
            return cells.map(|cell| cell.trim_matches('"').to_owned()).collect();
        }
        let reader = self.reader.get_or_insert_with(|| RecordReader::new(self.delimiter, true));
        reader.read(&mut text).unwrap_or_default().iter().map(|cell| cell.trim().to_owned()).collect()
    }

    /// Adds the row that was read last, unless the job was submitted with it.
    fn take(&self, cells: &[String], position: &mut LogPosition, log: &LogFile, batch: &mut LineBatch) {
        let step = self.columns.step.and_then(|_| self.step(cells));
        match &mut position.given {
            Some(given) if self.offset <= given.len => {
                given.pass(step);
                if given.is_restored {
                    // Steps that are counted go on after those of the earlier attempt.
                    self.add(cells, position, log, &mut LineBatch::default());
                } else {
                    position.table.count(&self.columns.names, cells);
                }
            }
            given => {
                batch.notes.extend(given.take().and_then(|given| given.doubt(log, step)));
                self.add(cells, position, log, batch);
            }
        }
    }

    fn add(&self, cells: &[String], position: &mut LogPosition, log: &LogFile, batch: &mut LineBatch) {
        let (columns, table) = (&self.columns, &mut position.table);
        table.count(&columns.names, cells);
        if let Some(cell) = self.ambiguous_step(cells) {
            let doubt = format!("rows with steps such as {cell} are skipped, {AMBIGUOUS}");
            return note_once(batch, position.source, log, &doubt);
        }
        if !self.is_row(cells) {
            position.is_damaged |= table.last_step.is_some() || has_number(cells);
            return;
        }
        let (given, last) = (self.step(cells), table.last_step);
        table.has_fractions |=
            given.is_none_or(|step| step.fract() != 0.0 || (columns.step.is_none() && Some(step as i64) <= last));
        if let Some(epoch) = columns.epoch.and_then(|at| number(cells.get(at)?, self.marks)).map(|it| it as i64) {
            let is_later = table.last_epoch.replace(epoch).is_some_and(|before| before < epoch);
            // Lightning lets a model choose the step of some rows.
            table.has_fractions |= is_later && given.map(|step| step as i64) < last && log.name() != OF_LIGHTNING;
        }
        let next = last.map_or(0, |last| last.saturating_add(1));
        let step = given.filter(|_| !table.has_fractions).map_or(next, |step| step as i64);
        let phase = cells.iter().find(|cell| columns::is_phase(cell));
        let (is_repeated, has_own_curve) = (last == Some(step), phase.is_some() || columns.pair.is_some());
        if table.goes_back_to(step) && columns.step == columns.epoch && !has_own_curve {
            position.source += 1;
        }
        let mut doubt = (is_repeated && !has_own_curve && cells.iter().any(|cell| columns::is_word(cell))).then(|| {
            format!("several rows have the step {step}, and share their curves; give each curve its own column")
        });
        let (source, unix_s) =
            ((position.source, Logger::Csv, log.directory()), log.version.changed_unix_ms() as f64 / 1e3);
        for (at, (column, cell)) in columns.names.iter().zip(cells).enumerate().skip(columns.has_index.into()) {
            let name = columns.pair.filter(|pair| pair.1 == at).and_then(|pair| cells.get(pair.0)).unwrap_or(column);
            match (number(cell, self.marks), phase) {
                _ if name.is_empty() || (columns.step == Some(at) && !table.has_fractions) => {}
                (Some(_), _) if name.contains(char::REPLACEMENT_CHARACTER) => {
                    doubt.get_or_insert_with(|| {
                        format!("the name {name:.40} is not UTF-8 text; write the log in UTF-8")
                    });
                }
                (Some(value), Some(phase)) => batch.add_point(source, &format!("{phase}/{name}"), value, step, unix_s),
                (Some(value), None) => batch.add_point(source, name, value, step, unix_s),
                _ if columns::is_ambiguous(cell, self.marks) => {
                    doubt.get_or_insert_with(|| {
                        format!("cells such as {cell:.40} in the column {name:.40} are skipped, {AMBIGUOUS}")
                    });
                }
                _ if columns::is_unclear(cell) => {
                    doubt.get_or_insert_with(|| {
                        format!("cells such as {cell:.40} in the column {name:.40} are skipped; write plain numbers")
                    });
                }
                _ => {}
            }
        }
        if let Some(doubt) = doubt {
            note_once(batch, position.source, log, &doubt);
        }
    }
}

fn note_once(batch: &mut LineBatch, source: u64, log: &LogFile, doubt: &str) {
    if batch.doubted.insert(source) {
        batch.notes.push(format!("{}: {doubt}", log.shown));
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
