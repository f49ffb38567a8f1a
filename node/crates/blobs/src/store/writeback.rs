//! Starts to write a large file to the disk while it is still being filled. Otherwise Linux keeps gigabytes in memory,
//! and the disk only starts its work at the final sync. `partial.rs` and `ingest.rs` use this. It makes nothing durable.
//!
//! `POSIX_FADV_DONTNEED` does two things: it starts to write changed pages, and it frees pages that are on the disk.

use std::fs::File;
use std::io::{self, Read};
use std::num::NonZeroU64;
use std::ops::Range;

use rustix::fs::{Advice, fadvise};

use crate::store::BlobFiles;

/// Number of bytes after which the disk gets new work.
const STEP: u64 = 8 << 20;

/// A reader that fills `file` from its start as a side effect. The data stays in the page cache.
pub(crate) struct WriteBehind<'a, R> {
    filling: R,
    file: &'a File,
    unwritten: Range<u64>,
}

impl<'a, R> WriteBehind<'a, R> {
    pub(crate) fn new(filling: R, file: &'a File) -> Self {
        Self { filling, file, unwritten: 0..0 }
    }
}

impl<R: Read> Read for WriteBehind<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.filling.read(buffer)?;
        self.unwritten.end += count as u64;
        let Range { start, end } = self.unwritten;
        if end - start >= STEP {
            // This is only advice, so errors are ignored.
            let _ = fadvise(self.file, start, NonZeroU64::new(end - start), Advice::DontNeed);
            self.unwritten.start = end;
        }
        Ok(count)
    }
}

impl BlobFiles {
    pub(crate) fn for_copies(&self) -> Self {
        Self { is_for_copies: true, ..self.clone() }
    }
}

/// Call this after each write to a file that nobody will read soon. The file then needs only a few megabytes of the page
/// cache, and does not displace the data of jobs.
pub(crate) fn write_and_evict(file: &File, written: Range<u64>) {
    if written.start / STEP != written.end / STEP {
        let _ = fadvise(file, 0, None, Advice::DontNeed);
    }
}
