//! A pack with blobs that the disk does not return is set aside in `damaged/`, because the error may pass. `NAME.list`
//! beside `NAME.pack` has a line for each such blob. The blob also gets an empty file there, so that it is reported,
//! replaced and removed like any damaged one.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::path::Path;

use proto::ContentId;
use rustix::fs::{FallocateFlags, fallocate};

use super::format::PackRecord;
use super::{PackPlace, Packs};
use crate::store::packed::write_damaged;
use crate::threads::lock;
use job_files::now_ns;

impl Packs {
    /// Reads a blob once more before it counts as damaged. If that fails, the next rewrite sets its pack aside.
    pub(crate) fn read_suspect(&self, id: ContentId) -> io::Result<Option<Vec<u8>>> {
        let _turn = lock(&self.rewriting);
        self.place(id).map(|place| self.read_or_note(id, place).map(Option::unwrap_or_default)).transpose()
    }

    pub(super) fn read_or_note(&self, id: ContentId, place: PackPlace) -> io::Result<Option<Vec<u8>>> {
        let bytes = self.read_at(place, false)?;
        if bytes.is_none() {
            let mut state = lock(&self.state);
            state.unreadable.entry(place.pack).or_default().push(PackRecord {
                id,
                offset: place.offset,
                len: place.len,
            });
            state.remove_from(place.pack, id);
        }
        Ok(bytes)
    }

    /// Moves a replaced pack to `damaged` if it has unreadable blobs. Returns whether it has.
    pub(super) fn set_aside(&self, number: u32, damaged: &Path) -> io::Result<bool> {
        let Some(mut records) = lock(&self.state).unreadable.get(&number).cloned() else { return Ok(false) };
        if self.path(number).try_exists()? {
            records.sort_unstable_by_key(|record| record.offset);
            let pack = damaged.join(format!("{number}-{}.pack", now_ns()));
            let lines = records.iter().map(|PackRecord { id, offset, len }| format!("{id} {offset} {len}\n"));
            write_damaged(&pack.with_extension("list"), lines.collect::<String>().as_bytes())?;
            records.iter().try_for_each(|record| write_damaged(&damaged.join(record.id.to_string()), &[]))?;
            job_files::sync_paths(damaged, &[pack.with_extension("list"), damaged.to_owned()])?;
            fs::rename(self.path(number), &pack)?;
            tracing::warn!(files = records.len(), pack = %pack.display(), "a pack cannot be read, and was set aside");
            if let Err(error) = keep_only(&pack, &records) {
                tracing::warn!(%error, pack = %pack.display(), "the pack still has the bytes of other files");
            }
        }
        lock(&self.state).unreadable.remove(&number);
        Ok(true)
    }

    /// Takes back the blobs that the packs in `damaged` return by now, and removes the packs that nothing needs any
    /// more. Returns whether one is left.
    pub(crate) fn take_back(&self, damaged: &Path) -> io::Result<bool> {
        let _turn = lock(&self.rewriting);
        let mut is_one_left = false;
        for entry in fs::read_dir(damaged)? {
            let pack = entry?.path();
            if pack.extension().is_some_and(|it| it == "pack") {
                is_one_left |= !self.take_back_from(&pack)?;
            }
        }
        Ok(is_one_left)
    }

    /// Returns whether the pack is gone.
    fn take_back_from(&self, pack: &Path) -> io::Result<bool> {
        let file = File::open(pack)?;
        let mut is_needed = false;
        for line in fs::read_to_string(pack.with_extension("list"))?.lines() {
            let PackRecord { id, offset, len } = parse(line).ok_or(io::ErrorKind::InvalidData)?;
            let mark = pack.with_file_name(id.to_string());
            let mut bytes = vec![0; len as usize];
            if !mark.try_exists()? {
                continue;
            } else if file.read_exact_at(&mut bytes, offset.into()).is_err() {
                is_needed = true;
            } else if ContentId::of(&bytes) == id {
                self.append(&[(id, &bytes)])?;
            } else {
                is_needed = true;
                write_damaged(&mark, &bytes)?;
            }
        }
        self.sync()?;
        if !is_needed {
            fs::remove_file(pack).and_then(|()| fs::remove_file(pack.with_extension("list")))?;
        }
        Ok(!is_needed)
    }
}

fn parse(line: &str) -> Option<PackRecord> {
    let mut words = line.split(' ');
    Some(PackRecord {
        id: words.next()?.parse().ok()?,
        offset: words.next()?.parse().ok()?,
        len: words.next()?.parse().ok()?,
    })
}

/// Frees all but the sorted `records`. The other blobs are in a new pack, or a user has erased them.
fn keep_only(pack: &Path, records: &[PackRecord]) -> io::Result<()> {
    fs::set_permissions(pack, Permissions::from_mode(0o600))?;
    let file = File::options().write(true).open(pack)?;
    let starts = [0].into_iter().chain(records.iter().map(|record| u64::from(record.end())));
    let ends = records.iter().map(|record| u64::from(record.offset)).chain([file.metadata()?.len()]);
    // Nothing is written near an unreadable blob if there is only a header to free.
    for (start, end) in starts.zip(ends).filter(|(start, end)| start + (super::format::HEADER as u64) < *end) {
        fallocate(&file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, start, end - start)?;
    }
    file.sync_all()
}
