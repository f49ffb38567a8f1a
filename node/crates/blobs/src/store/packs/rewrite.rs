//! Replaces the packs that have removed blobs. A new pack is durable before an old one goes.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write as _};
use std::path::Path;

use proto::ContentId;

use super::format::{HEADER, PackRecord};
use super::{FULL, PackPlace, Packs};
use crate::threads::lock;

/// Each start and each rewrite may leave a small pack. Beyond this number, they are joined.
const SMALL_PACKS_MAX: usize = 16;

impl Packs {
    /// Afterwards, no file has the bytes of a blob that was removed before this call. Returns whether a blob was
    /// unreadable. Its pack is in the directory `damaged` then.
    pub(crate) fn rewrite(&self, damaged: &Path) -> io::Result<bool> {
        let mut has_unreadable = false;
        let (_turn, mut old) = (lock(&self.rewriting), self.outdated());
        while !old.is_empty() {
            let (mut bytes, mut records, mut numbers) = (Vec::new(), Vec::new(), Vec::new());
            while bytes.len() < FULL as usize / 2
                && let Some((number, blobs)) = old.pop_first()
            {
                for (id, place) in blobs {
                    let content = self.read_or_note(id, place)?;
                    records.extend(content.map(|content| PackRecord::append(&mut bytes, 0, id, &content)));
                }
                numbers.push(number);
            }
            if !records.is_empty() {
                self.replace(&numbers, &bytes, &records)?;
            }
            for number in numbers {
                lock(&self.state).open.remove(&number);
                has_unreadable |= self.set_aside(number, damaged)?;
                for path in [self.index_path(number), self.path(number)] {
                    fs::remove_file(&path).or_else(|error| if path.exists() { Err(error) } else { Ok(()) })?;
                }
                let mut state = lock(&self.state);
                state.readers.remove(&number);
                state.found_recent.remove(&number);
                state.evicted.remove(&number);
                state.wasteful.remove(&number);
            }
            // Otherwise a power cut could bring erased blobs back.
            job_files::sync_paths(&self.dir, std::slice::from_ref(&self.dir))?;
        }
        Ok(has_unreadable)
    }

    /// The packs to replace, each with the blobs that stay. They no longer grow.
    fn outdated(&self) -> BTreeMap<u32, Vec<(ContentId, PackPlace)>> {
        let (state, mut sizes) = (&mut *lock(&self.state), BTreeMap::<u32, u32>::new());
        if state.wasteful.is_empty() {
            return BTreeMap::new();
        }
        state.index.iter().for_each(|(_, place)| *sizes.entry(place.pack).or_default() += place.len + HEADER as u32);
        sizes.retain(|_, size| *size < FULL / 16);
        state.wasteful.extend(sizes.keys().filter(|_| sizes.len() > SMALL_PACKS_MAX));
        state.growing.take_if(|number| state.wasteful.contains(number));
        let mut old: BTreeMap<_, _> = state.wasteful.iter().map(|&number| (number, Vec::new())).collect();
        for (&id, &place) in state.index.iter() {
            old.entry(place.pack).and_modify(|blobs| blobs.push((id, place)));
        }
        old.values_mut().for_each(|blobs| blobs.sort_unstable_by_key(|(_, place)| place.offset));
        old
    }

    fn replace(&self, old: &[u32], bytes: &[u8], records: &[PackRecord]) -> io::Result<()> {
        let (number, mut file) = self.create(&mut lock(&self.state))?;
        let written = file.write_all(bytes).and_then(|()| file.sync_data()).and_then(|()| self.sync_names());
        written.inspect_err(|_| drop(fs::remove_file(self.path(number))))?;
        self.write_index(number, records);
        let mut state = lock(&self.state);
        // A rewrite is no use.
        let times: Option<Vec<_>> =
            old.iter().map(|&it| self.path(it).metadata().and_then(|meta| meta.modified()).ok()).collect();
        let _ = times.into_iter().flatten().max().map(|time| file.set_modified(time));
        for &record in records {
            match state.index.get(&record.id).copied().filter(|place| old.contains(&place.pack)) {
                Some(place) => state.insert(number, record, place.used),
                None => state.remove_from(number, record.id),
            }
        }
        Ok(())
    }
}
