//! The storage for journal segments and bases: files in a directory, or memory.
//!
//! Used by the journal and the bases. It does not interpret the content. Segments are numbered from 1. Other files have
//! special numbers: see [`base`], [`name`] and the two drafts.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use super::reserve::DiskReserve;

/// Maximum number of segments that are kept open: the current one, and those that other nodes are reading.
const OPEN_MAX: usize = 4;

/// Segment numbers are always lower. With one new segment per second, this number would be reached after 30,000 years.
const SEGMENT_END: u64 = 1 << 40;
const BASE: u64 = 1 << 48;
const NAME: u64 = 1 << 49;
/// The draft of a base.
pub(crate) const DRAFT: u64 = 1 << 50;
/// The draft of a base's name file.
pub(crate) const NAME_DRAFT: u64 = 1 << 51;
/// An empty file that exists from the start of an erasure until its end.
pub(crate) const ERASING: u64 = 1 << 52;
/// What is known about damage, and the draft of that file.
pub(crate) const MENDING: u64 = 1 << 53;
pub(crate) const MENDING_DRAFT: u64 = 1 << 54;
/// An empty file that exists while the journal lacks data. The operator removes it to accept the loss.
pub(crate) const INCOMPLETE: u64 = 1 << 55;
const ASIDE: u64 = 1 << 56;

/// The place of a damaged segment or base that is no longer part of the journal.
pub(crate) fn aside(file: u64) -> u64 {
    ASIDE | file
}

/// The file of the base that is applied before segment `number`.
pub(crate) fn base(number: u64) -> u64 {
    BASE | number
}

/// The file with the name and signatures of base `number`.
pub(crate) fn name(number: u64) -> u64 {
    NAME | number
}

/// A set of numbered files.
pub(crate) trait Medium: Send + Sync + 'static {
    /// Returns the numbers of all segments in ascending order.
    fn segments(&self) -> io::Result<Vec<u64>>;
    /// Returns the length in bytes.
    fn len(&self, segment: u64) -> io::Result<u64>;
    /// Creates an empty segment durably.
    fn create(&self, segment: u64) -> io::Result<()>;
    /// Writes all `bytes`. The segment grows if necessary.
    fn write_at(&self, segment: u64, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Makes all written data durable.
    fn sync(&self, segment: u64) -> io::Result<()>;
    /// Shortens the segment to `len` bytes.
    fn truncate(&self, segment: u64, len: u64) -> io::Result<()>;
    /// Reads up to the length of `buffer`. Returns the number of bytes, which is smaller only at the end of the file.
    fn read_at(&self, segment: u64, offset: u64, buffer: &mut [u8]) -> io::Result<usize>;
    /// Returns the numbers of all bases in ascending order.
    fn bases(&self) -> io::Result<Vec<u64>>;
    /// Changes the number of a file durably. Replaces an existing file.
    fn rename(&self, from: u64, to: u64) -> io::Result<()>;
    /// Removes a file. It is not an error if the file does not exist.
    fn remove(&self, number: u64) -> io::Result<()>;
    /// Returns the damaged files that were set [`aside`] on a disk.
    fn files_aside(&self) -> io::Result<Vec<u64>> {
        Ok(Vec::new())
    }
    /// Returns the free space in bytes. A full disk first gets some from the reserve.
    fn free_bytes(&self) -> io::Result<u64>;
    /// Returns the path of the file for messages.
    fn path(&self, segment: u64) -> PathBuf;
}

/// Stores segments as files like `0000000000000001.seg`, and bases as `.base` and `.name` files in the same directory.
#[derive(Debug)]
pub(crate) struct Directory {
    dir: PathBuf,
    reserve: DiskReserve,
    open: Mutex<Vec<(u64, Arc<File>)>>,
}

impl Directory {
    /// Uses the directory `dir`, which must exist.
    pub(crate) fn new(dir: &Path, reserve: DiskReserve) -> Self {
        Self { dir: dir.to_owned(), reserve, open: Mutex::new(Vec::new()) }
    }

    fn file(&self, segment: u64) -> io::Result<Arc<File>> {
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(at) = open.iter().position(|(number, _)| *number == segment) {
            let found = open.remove(at);
            open.push(found);
        } else {
            let file = OpenOptions::new().read(true).write(true).open(self.path(segment))?;
            if open.len() == OPEN_MAX {
                open.remove(0);
            }
            open.push((segment, Arc::new(file)));
        }
        Ok(Arc::clone(&open.last().expect("one was just pushed").1))
    }

    fn forget(&self, number: u64) {
        self.open.lock().unwrap_or_else(PoisonError::into_inner).retain(|(open, _)| *open != number);
    }

    fn numbered(&self, suffix: &str) -> io::Result<Vec<u64>> {
        let mut numbers = Vec::new();
        for file in std::fs::read_dir(&self.dir)? {
            let name = file?.file_name();
            let number = name.to_str().and_then(|name| name.strip_suffix(suffix)).filter(|stem| stem.len() == 16);
            numbers.extend(number.and_then(|stem| stem.parse::<u64>().ok()));
        }
        numbers.sort_unstable();
        Ok(numbers)
    }
}

impl Medium for Directory {
    fn segments(&self) -> io::Result<Vec<u64>> {
        self.numbered(".seg")
    }

    fn len(&self, segment: u64) -> io::Result<u64> {
        Ok(std::fs::metadata(self.path(segment))?.len())
    }

    fn create(&self, segment: u64) -> io::Result<()> {
        OpenOptions::new().write(true).create_new(true).open(self.path(segment))?;
        File::open(&self.dir)?.sync_all()
    }

    fn write_at(&self, segment: u64, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file(segment)?.write_all_at(bytes, offset)
    }

    fn sync(&self, segment: u64) -> io::Result<()> {
        self.file(segment)?.sync_data()
    }

    fn truncate(&self, segment: u64, len: u64) -> io::Result<()> {
        self.file(segment)?.set_len(len)
    }

    fn read_at(&self, segment: u64, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let file = self.file(segment)?;
        let mut filled = 0;
        while filled < buffer.len() {
            match file.read_at(&mut buffer[filled..], offset + filled as u64) {
                Ok(0) => break,
                Ok(more) => filled += more,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(filled)
    }

    fn free_bytes(&self) -> io::Result<u64> {
        self.reserve.make_room_for_commit()
    }

    fn bases(&self) -> io::Result<Vec<u64>> {
        self.numbered(".base")
    }

    fn files_aside(&self) -> io::Result<Vec<u64>> {
        let bases = self.numbered(".base.damaged")?.into_iter().map(base);
        Ok(bases.chain(self.numbered(".seg.damaged")?).map(aside).collect())
    }

    fn rename(&self, from: u64, to: u64) -> io::Result<()> {
        self.forget(from);
        self.forget(to);
        std::fs::rename(self.path(from), self.path(to))?;
        File::open(&self.dir)?.sync_all()
    }

    fn remove(&self, number: u64) -> io::Result<()> {
        self.forget(number);
        match std::fs::remove_file(self.path(number)) {
            Ok(()) => File::open(&self.dir)?.sync_all(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error),
        }
    }

    fn path(&self, number: u64) -> PathBuf {
        let low = number & (SEGMENT_END - 1);
        self.dir.join(match number - low {
            0 => format!("{low:016}.seg"),
            BASE => format!("{low:016}.base"),
            NAME => format!("{low:016}.name"),
            DRAFT => "base.draft".to_owned(),
            ERASING => "erasing".to_owned(),
            MENDING => "mending".to_owned(),
            MENDING_DRAFT => "mending.draft".to_owned(),
            INCOMPLETE => "incomplete".to_owned(),
            ASIDE => format!("{low:016}.seg.damaged"),
            kind if kind == aside(BASE) => format!("{low:016}.base.damaged"),
            _ => "name.draft".to_owned(),
        })
    }
}

/// Stores all files in memory. Used by tests of other crates.
#[derive(Debug, Default)]
pub(crate) struct Memory(Mutex<BTreeMap<u64, Vec<u8>>>);

impl Memory {
    fn edit<T>(&self, segment: u64, edit: impl FnOnce(&mut Vec<u8>) -> T) -> io::Result<T> {
        let mut segments = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        segments.get_mut(&segment).map(edit).ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

impl Medium for Memory {
    fn segments(&self) -> io::Result<Vec<u64>> {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        Ok(all.keys().copied().filter(|&number| number < SEGMENT_END).collect())
    }

    fn bases(&self) -> io::Result<Vec<u64>> {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        Ok(all.range(BASE..NAME).map(|(number, _)| number - BASE).collect())
    }

    fn rename(&self, from: u64, to: u64) -> io::Result<()> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let bytes = all.remove(&from).ok_or(io::ErrorKind::NotFound)?;
        all.insert(to, bytes);
        Ok(())
    }

    fn remove(&self, number: u64) -> io::Result<()> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).remove(&number);
        Ok(())
    }

    fn len(&self, segment: u64) -> io::Result<u64> {
        self.edit(segment, |bytes| bytes.len() as u64)
    }

    fn create(&self, segment: u64) -> io::Result<()> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(segment, Vec::new());
        Ok(())
    }

    fn write_at(&self, segment: u64, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let start = usize::try_from(offset).map_err(io::Error::other)?;
        self.edit(segment, |held| {
            held.resize(held.len().max(start + bytes.len()), 0);
            held[start..start + bytes.len()].copy_from_slice(bytes);
        })
    }

    fn sync(&self, _: u64) -> io::Result<()> {
        Ok(())
    }

    fn truncate(&self, segment: u64, len: u64) -> io::Result<()> {
        let len = usize::try_from(len).map_err(io::Error::other)?;
        self.edit(segment, |held| held.truncate(len))
    }

    fn read_at(&self, segment: u64, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let start = usize::try_from(offset).map_err(io::Error::other)?;
        self.edit(segment, |held| {
            let there = held.get(start..).unwrap_or_default();
            let len = there.len().min(buffer.len());
            buffer[..len].copy_from_slice(&there[..len]);
            len
        })
    }

    fn free_bytes(&self) -> io::Result<u64> {
        Ok(u64::MAX)
    }

    fn path(&self, segment: u64) -> PathBuf {
        PathBuf::from(format!("memory:{segment}"))
    }
}
