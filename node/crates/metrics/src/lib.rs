//! Metrics and parameters that jobs report while they run. A job writes lines to a track file, which become a summary
//! for the log. It writes data points to a file of series. The Python package writes these files in
//! `node/sdk/foundations/_tracking/track_file.py`, and any other program may do the same.
//!
//! Read in this order: `line.rs` (the format of a line), `reader.rs` (reads one track file from start to end),
//! `series.rs` (data points on disk, and series at a given resolution). `logs/` copies the values of TensorBoard
//! and of CSV and JSON logs into the track file, and `curves.rs` names them. The daemon decides when a file is read, and what
//! happens with the result.
//!
//! Deliberately absent: the log, the network, HTTP, and any trust in what a job writes. Invalid lines are counted and
//! skipped.

mod cell;
mod curves;
mod fingerprint;
mod history;
mod line;
mod logs;
mod means;
mod reader;
mod series;
mod uploads;

pub use history::continue_track;
pub use line::{Logger, PROGRESS_METRIC, PointOrigin, TrackLine, parse};
pub use logs::{ImportReason, LogImporter, LogPlaces};
pub use means::Reduction;
pub use reader::{Sealed, TagChange, TrackReader, last_exit};
pub use series::{Names, Page, Point, PointRange, PointSelection, SERIES_MAX, Series, SeriesError};
pub use uploads::Uploads;

#[cfg(test)]
mod golden_tests {
    #[test]
    fn golden_files_are_complete() {
        let reason = "in the golden files of `daemon`, as part of PeerRequest and PeerResponse";
        fixtures::golden::check_coverage(
            &[],
            &["Point", "PointRange", "PointSelection", "Page", "Names"].map(|name| (name, reason)),
        );
    }
}
