//! Keeps the record of a directory in the user's cache. It has what fetches have put there.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::fs::File;
use std::io::Read as _;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use merge::{FetchRecord, MARKS_MAX};
use proto::directory::private::PrivateFiles;
use proto::model::blob::{os_path, path_text};
use proto::model::codec;
use proto::{ContentId, Manifest, ManifestFile};

use super::marks;
use crate::directory::user_cache::cache_file;
use crate::error::plain;
use crate::report;

/// Another layout needs another ending.
const ENDING: &str = "fetched-1";
const MARKS_PER_THREAD: usize = 256;

/// While it exists, the user's other fetches into the directory wait. A home that cannot be written has no file.
pub(super) struct FetchTurn(Option<File>);

impl FetchTurn {
    /// Waits for other fetches into `root`.
    pub(super) fn begin(root: &Path) -> (Self, FetchRecord) {
        let path = cache_file(root).with_extension(ENDING);
        let opened = File::options().read(true).write(true).create(true).truncate(false).open(path);
        let Ok(mut file) = opened else { return (Self(None), FetchRecord::default()) };
        // Some file systems have no locks.
        let _ = file.lock();
        let record = read(&mut file).unwrap_or_default();
        (Self(Some(file)), record)
    }

    /// Writes the record. Call it last, so that it never has what a power cut takes from the directory.
    pub(super) fn end(self, root: &Path, record: &mut FetchRecord) {
        let changed = Vec::from_iter(record.changed().take(MARKS_MAX));
        let Ok(()) = job_files::in_parallel(
            &changed,
            MARKS_PER_THREAD,
            |(path, file)| marks::write(&root.join(os_path(path)), path, file),
            |_, ()| Ok::<_, Infallible>(()),
        );
        let Some(file) = self.0 else { return };
        record.tidy(|path| root.join(os_path(path)).symlink_metadata().is_ok());
        let body = codec::encode_body(record);
        let bytes = [&ContentId::of(&body).0[..], &body].concat();
        if let Err(error) = file.write_all_at(&bytes, 0).and_then(|()| file.set_len(bytes.len() as u64)) {
            let why = plain(&error);
            report::note(&format!(
                "warning: the next fetch may take these files for your edits, because ~/.cache/fnode cannot be written: {why}"
            ));
        }
    }
}

fn record_of(root: &Path) -> Option<FetchRecord> {
    read(&mut File::open(cache_file(root).with_extension(ENDING)).ok()?)
}

fn read(file: &mut File) -> Option<FetchRecord> {
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes).ok()?;
    let (hash, body) = bytes.split_first_chunk::<32>()?;
    codec::decode_body(body).ok().filter(|_| ContentId::of(body).0 == *hash)
}

/// The records of the canonical `dir` and of the directories above it, each with the path from there to `dir`.
fn records_above(dir: &Path) -> Vec<(PathBuf, FetchRecord)> {
    dir.ancestors().filter_map(|root| Some((dir.strip_prefix(root).ok()?.to_owned(), record_of(root)?))).collect()
}

/// Those of the `private` files of the canonical `dir` that have only what jobs have written, as [`PrivateFiles::results`].
pub(crate) fn made_by_jobs(dir: &Path, files: &Manifest, private: &PrivateFiles) -> BTreeSet<String> {
    let records = records_above(dir);
    if records.is_empty() {
        return BTreeSet::new();
    }
    let is_made = |file: &ManifestFile| {
        let mut known = records.iter().filter_map(|(below, it)| it.get(&path_text(&below.join(os_path(&file.path)))));
        known.any(|known| known.inherited == 0 && known.is(Some(&file.kind)))
    };
    let entries = files.files.iter().map(|file| (file.path.as_str(), private.contains(&file.path) && is_made(file)));
    PrivateFiles::among(entries).paths
}

/// The end of the id of the last job from which a file was fetched.
pub fn fetched_from(file: &Path) -> Option<String> {
    let file = file.canonicalize().ok()?;
    let known = file
        .ancestors()
        .skip(1)
        .filter_map(|root| record_of(root)?.get(&path_text(file.strip_prefix(root).ok()?)).cloned());
    known.max_by_key(|it| it.order).map(|it| it.job.replace('.', "/"))
}

/// The `files` of `dir` that still are as the user or a colleague has fetched them, each with its job.
///
/// What a colleague has fetched costs a look at the file, so it is found only if its path `is_asked`.
pub(crate) fn fetched_among(dir: &Path, files: &Manifest, is_asked: impl Fn(&str) -> bool) -> BTreeMap<String, String> {
    let dir = dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
    let records = records_above(&dir);
    let mut fetched = BTreeMap::new();
    for file in &files.files {
        let path = os_path(&file.path);
        let mark = is_asked(&file.path).then(|| marks::read(&dir.join(&path), &file.path)).flatten();
        let recorded = records.iter().filter_map(|(below, record)| record.get(&path_text(&below.join(&path))));
        let known = recorded.chain(&mark).filter(|known| known.is(Some(&file.kind))).max_by_key(|known| known.order);
        fetched.extend(known.map(|known| (file.path.clone(), known.start_of_id())));
    }
    fetched
}
