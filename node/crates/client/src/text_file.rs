//! Reads the text files that a user names on the command line.

use std::io::{self, Read as _};
use std::path::Path;

use crate::error::CliError;

/// The text of the first `max` bytes. `remedy` is for a file that cannot be opened.
pub fn read(path: &Path, max: u64, remedy: &'static str) -> Result<String, CliError> {
    let mut bytes = Vec::new();
    let read = std::fs::File::open(path).and_then(|file| file.take(max).read_to_end(&mut bytes));
    read.map_err(|source| CliError::File { verb: "read", path: path.to_owned(), source, remedy })?;
    decode(path, &bytes)
}

pub fn decode(path: &Path, bytes: &[u8]) -> Result<String, CliError> {
    proto::text::decode(bytes).map_err(|why| {
        let source = io::Error::other(why.split(';').next().unwrap_or_default());
        CliError::File { verb: "read", path: path.to_owned(), source, remedy: "save it as UTF-8" }
    })
}
