//! Prints a log so that standard output gets only what the job has written. The lines of its node go to standard error.

use std::io::Write as _;

use super::write_out;
use client::error::ClientError;

const PREFIX: &[u8] = b"fnode: ";

#[derive(Default)]
pub(crate) struct NoteFilter {
    /// The start of a line that is too short to say whose it is.
    held: Vec<u8>,
    /// Whether the line that is open is a note.
    is_note: Option<bool>,
}

impl NoteFilter {
    pub(crate) fn print(&mut self, data: &[u8]) -> Result<(), ClientError> {
        let (data, mut of_job) = ([&std::mem::take(&mut self.held), data].concat(), Vec::new());
        for line in data.split_inclusive(|byte| *byte == b'\n') {
            if self.is_note.is_none() && PREFIX.starts_with(line) {
                self.held = line.to_vec();
            } else if *self.is_note.get_or_insert(line.starts_with(PREFIX)) {
                write_out(&std::mem::take(&mut of_job))?;
                // The job goes on without a reader of messages.
                let _ = std::io::stderr().write_all(line);
            } else {
                of_job.extend_from_slice(line);
            }
            self.is_note.take_if(|_| line.ends_with(b"\n"));
        }
        write_out(&of_job)
    }

    /// Call this at the end of each attempt.
    pub(crate) fn finish(&mut self) -> Result<(), ClientError> {
        write_out(&std::mem::take(self).held)
    }
}
