//! Finds the part of a log that a job was submitted with. If the job appends to such a log, only the rest is its own.
//!
//! A job may also write the whole log again, with the same values. So the first part counts as the job's own if the file
//! was ever shorter or different, or if the job has completed and the file has not grown.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Read as _, Seek as _};

use proto::ContentId;
use serde::{Deserialize, Serialize};

use super::search::LogFile;
use super::{ImportReason, LogPlaces};

/// The beginning of a log, which the job has not written.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct GivenPart {
    pub(super) len: u64,
    /// The last step that was found in it so far.
    last_step: Option<i64>,
}

/// The hash and the size with which each changed log began. `None` if it is new, or was written anew.
#[derive(Debug, Default)]
pub(super) struct GivenFiles(HashMap<String, Option<(ContentId, u64)>>);

impl GivenFiles {
    /// Notes a text file whose time has changed. False if its size is the same, because the job may yet append to it.
    pub(super) fn has_grown_or_changed(&mut self, places: &LogPlaces<'_>, log: &LogFile) -> bool {
        let given = self.0.entry(log.shown.clone()).or_insert_with(|| (places.start_file)(&log.shown));
        given.take_if(|(_, size)| *size == 0 || log.version.len < *size);
        given.is_none_or(|(_, size)| log.version.len > size)
    }

    /// The part to skip in a log that is read for the first time.
    pub(super) fn part_of(
        &self,
        log: &LogFile,
        mut file: &File,
        reason: ImportReason,
    ) -> io::Result<Option<GivenPart>> {
        let Some(&Some((content, len))) = self.0.get(&log.shown) else { return Ok(None) };
        file.rewind()?;
        let hash = blake3::Hasher::new().update_reader(file.take(len))?.finalize();
        let is_written_again = log.version.len == len && reason == ImportReason::Success;
        Ok((*hash.as_bytes() == content.0 && !is_written_again).then_some(GivenPart { len, last_step: None }))
    }
}

impl GivenPart {
    /// Notes the step of a row in this part.
    pub(super) fn pass(&mut self, step: Option<f64>) {
        self.last_step = step.map(|step| step as i64).or(self.last_step);
    }

    /// A message if the job's first row continues the steps. A longer repetition of the same training looks like that.
    pub(super) fn doubt(&self, log: &LogFile, first_step: Option<f64>) -> Option<String> {
        let last = self.last_step.filter(|&last| first_step.is_some_and(|first| first as i64 > last))?;
        let file = &log.shown;
        Some(format!(
            "{file} was submitted with its rows up to step {last}, so only later ones are metrics of this job; \
             if the job writes all of them again, submit it with --writes {file}"
        ))
    }
}
