//! The one reader of CSV, for the logs of jobs and for requests to served models.
//!
//! [`RecordReader`] splits text into cells, and [`DecimalMarks`] says which number a cell means. A [`CsvTable`] is a
//! whole text that must have no mistake. A log grows and may be damaged, so its reader takes the records line by line.

mod numbers;
mod records;
mod table;

pub use numbers::{DecimalMarks, Spelling};
pub use records::{RecordReader, WrongQuotes, is_empty, separators_in};
pub use table::{CsvTable, TableError};

/// The header is among this many lines. What precedes it is a title.
pub const TITLE_LINES_MAX: usize = 100;
