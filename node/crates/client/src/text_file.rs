//! Reads the text files that a user names on the command line.

use std::io::{self, Read as _};
use std::path::Path;

use crate::error::ClientError;

const SMALL_MAX: u64 = 1 << 20;

/// The text of the first `max` bytes. `remedy` is for a file that cannot be opened.
pub fn read(path: &Path, max: u64, remedy: &'static str) -> Result<String, ClientError> {
    let mut bytes = Vec::new();
    let read = std::fs::File::open(path).and_then(|file| file.take(max).read_to_end(&mut bytes));
    read.map_err(|source| ClientError::File { verb: "read", path: path.to_owned(), source, remedy })?;
    decode(path, &bytes)
}

pub fn decode(path: &Path, bytes: &[u8]) -> Result<String, ClientError> {
    proto::text::decode(bytes).map_err(|why| {
        let source = io::Error::other(why.split(';').next().unwrap_or_default());
        ClientError::File { verb: "read", path: path.to_owned(), source, remedy: "save it as UTF-8" }
    })
}

/// Empty if the file is missing or large.
pub(crate) fn read_if_small(path: &Path) -> String {
    let is_small = path.metadata().is_ok_and(|meta| meta.is_file() && meta.len() <= SMALL_MAX);
    let bytes = is_small.then(|| std::fs::read(path).ok()).flatten().unwrap_or_default();
    String::from_utf8_lossy(&bytes).into_owned()
}
