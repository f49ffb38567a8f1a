//! Prints a log so that standard output gets only what the job has written. The lines of its node go to standard error.

use std::ffi::OsString;
use std::io::Write as _;

use proto::private::mask::Masks;

use super::write_out;
use client::error::ClientError;

const PREFIX: &[u8] = b"fnode: ";

#[derive(Default)]
pub(crate) struct NoteFilter {
    /// The start of a line that is too short to say whose it is.
    held: Vec<u8>,
    /// Whether the line that is open is a note.
    is_note: Option<bool>,
    unmasks: Masks,
    /// The possible start of a mask.
    undecided: Vec<u8>,
}

impl NoteFilter {
    /// If standard output is data, the values of this process's variables take the places of their masks.
    pub(crate) fn new(is_data: bool) -> Self {
        let text = |(name, value): (OsString, OsString)| name.into_string().ok().zip(value.into_string().ok());
        let variables = Vec::from_iter(std::env::vars_os().filter(|_| is_data).filter_map(text));
        let unmasks = Masks::reversed(variables.iter().map(|(name, value)| (name.as_str(), value.as_str())));
        Self { unmasks, ..Self::default() }
    }

    fn write(&mut self, of_job: &[u8]) -> Result<(), ClientError> {
        let mut bytes = [&std::mem::take(&mut self.undecided), of_job].concat();
        self.unmasks.apply(&mut bytes);
        self.undecided = bytes.split_off(bytes.len() - self.unmasks.undecided(&bytes));
        write_out(&bytes)
    }

    pub(crate) fn print(&mut self, data: &[u8]) -> Result<(), ClientError> {
        let (data, mut of_job) = ([&std::mem::take(&mut self.held), data].concat(), Vec::new());
        for line in data.split_inclusive(|byte| *byte == b'\n') {
            if self.is_note.is_none() && PREFIX.starts_with(line) {
                self.held = line.to_vec();
            } else if *self.is_note.get_or_insert(line.starts_with(PREFIX)) {
                self.write(&std::mem::take(&mut of_job))?;
                // The job goes on without a reader of messages.
                let _ = std::io::stderr().write_all(line);
            } else {
                of_job.extend_from_slice(line);
            }
            self.is_note.take_if(|_| line.ends_with(b"\n"));
        }
        self.write(&of_job)
    }

    /// Call this at the end of each attempt.
    pub(crate) fn finish(&mut self) -> Result<(), ClientError> {
        self.is_note = None;
        write_out(&[std::mem::take(&mut self.undecided), std::mem::take(&mut self.held)].concat())
    }
}
