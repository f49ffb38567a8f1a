//! Finds the part of a log that a job was submitted with. If the job appends to such a log, only the rest is its own.
//!
//! A job may also write the whole log again, with the same values. So the first part counts as the job's own if the file
//! was emptied before anybody read it, if it was ever shorter or different, or if the job has completed and the file has
//! not grown.

use std::cell::LazyCell;
use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::io::{self, Read as _, Seek as _};
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{SystemTime, UNIX_EPOCH};

use job_files::{JobDirectory, RewriteWatch};
use proto::model::blob::{FileKind, os_path};
use proto::{ContentId, Manifest, ManifestFile};
use serde::{Deserialize, Serialize};

use super::records::JsonPoint;
use super::search::{LogFile, LogFormat, format_of};
use super::{ImportReason, LogPlaces, json, table};

/// Maximum number of the submitted logs of one job that are watched.
const WATCHED_MAX: usize = 8;
/// Maximum number of submitted files with which one log is compared by hash, and by its values.
const SOURCES_MAX: usize = 1_000;
const PARSED_MAX: usize = 8;
/// Maximum size of a submitted table that is compared by its values.
const PARSED_BYTES_MAX: u64 = 16 << 20;
/// A watch costs about twenty system calls, and most text files are no logs. One is watched if its path has such a word.
const LOG_WORDS: [&str; 5] = ["log", "metric", "result", "loss", "history"];

/// The beginning of a log, which the job has not written.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct GivenPart {
    pub(super) len: u64,
    /// The last step that was found in it so far.
    last_step: Option<i64>,
    /// Whether a checkpoint has brought it. The job then has its values already.
    #[serde(skip)]
    pub(super) is_restored: bool,
}

#[derive(Debug, Default)]
pub(super) struct GivenFiles {
    /// The hash and the size with which each changed log began. `None` if it is new, or was written anew.
    starts: HashMap<String, Option<(ContentId, u64)>>,
    watches: HashMap<String, RewriteWatch>,
    /// The hash and the size of the logs that the job has read before it wrote them.
    loaded: HashMap<String, (ContentId, u64)>,
}

fn hash(mut file: &File, len: u64) -> io::Result<ContentId> {
    file.rewind()?;
    Ok(ContentId(*blake3::Hasher::new().update_reader(file.take(len))?.finalize().as_bytes()))
}

fn content(file: &ManifestFile) -> Option<(ContentId, u64)> {
    if let FileKind::File { content, size, .. } = file.kind { Some((content, size)) } else { None }
}

/// The submitted files from which a job may have made `log`: those of its format that it has read or moved. A
/// run with a fixed seed gives an equal table, so equal content alone shows nothing.
fn sources(places: &LogPlaces<'_>, log: &LogFile, has_size: impl Fn(u64) -> bool) -> Vec<(ContentId, u64)> {
    let unix_ms =
        |at: io::Result<SystemTime>| u64::try_from(at.ok()?.duration_since(UNIX_EPOCH).ok()?.as_millis()).ok();
    let created =
        LazyCell::new(|| unix_ms(places.roots[log.root].1.join(&log.path).symlink_metadata().ok()?.created()));
    let was_used = |path: &str| match places.roots[0].1.join(os_path(path)).symlink_metadata() {
        Ok(meta) => {
            unix_ms(meta.accessed()).is_some_and(|at| at >= places.since_unix_ms && !(places.is_given)(path, at))
        }
        // It was moved, and may have grown since.
        Err(_) => created.is_some_and(|at| (places.is_given)(path, at)),
    };
    let was_moved = |path: &str| (places.is_given)(path, log.version.changed_unix_ms());
    let is_source = |file: &&ManifestFile| {
        content(file).is_some_and(|(_, size)| size > 0 && has_size(size))
            && format_of(name_of(&file.path)) == Some(log.format)
            && match log.format {
                // Event files have times, and are never equal by chance.
                LogFormat::Events => true,
                LogFormat::Hyperparameters if file.path == log.shown => true,
                _ => file.path != log.shown && (was_moved(&file.path) || was_used(&file.path)),
            }
    };
    let given = (places.start_files)().unwrap_or_default();
    (places.touched_among)(&given).into_iter().filter(is_source).filter_map(content).take(SOURCES_MAX).collect()
}

/// Whether a log only repeats one that the job got.
pub(super) fn is_copy(places: &LogPlaces<'_>, log: &LogFile, file: &File) -> bool {
    let own = LazyCell::new(|| hash(file, log.version.len).ok());
    sources(places, log, |size| size == log.version.len).iter().any(|(content, _)| Some(*content) == *own)
}

/// Whether a JSON document has exactly the values of a submitted one, maybe in another layout.
pub(super) fn is_copy_of_document(places: &LogPlaces<'_>, log: &LogFile, points: &[JsonPoint]) -> bool {
    let own: HashSet<_> = points.iter().map(key).collect();
    let is_equal = |&(content, size): &(ContentId, u64)| {
        let old = json::points_of(log, size, || (places.read_given)(content, size)).unwrap_or_default();
        own == old.iter().map(key).collect()
    };
    !own.is_empty() && sources(places, log, |_| true).iter().take(PARSED_MAX).any(is_equal)
}

fn key(point: &JsonPoint) -> (String, Option<i64>, u64) {
    (point.name.clone(), point.step, point.value.to_bits())
}

fn name_of(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// The jobs of an array share one look at their files.
fn logs_to_watch(submitted: &Arc<Manifest>) -> Vec<String> {
    static LAST: Mutex<(Weak<Manifest>, Vec<String>)> = Mutex::new((Weak::new(), Vec::new()));
    let mut last = LAST.lock().unwrap_or_else(PoisonError::into_inner);
    if !last.0.ptr_eq(&Arc::downgrade(submitted)) {
        let has_word = |path: String| LOG_WORDS.iter().any(|word| path.contains(word));
        let is_log = |file: &&ManifestFile| {
            matches!(format_of(name_of(&file.path)), Some(LogFormat::Table | LogFormat::Json))
                && (!file.path.ends_with(".txt") || has_word(file.path.to_lowercase()))
                && content(file).is_some_and(|(_, size)| size > 0)
        };
        let mut logs = Vec::from_iter(submitted.files.iter().filter(is_log).map(|file| file.path.as_str()));
        logs.sort_by_cached_key(|path| (path.ends_with(".txt"), path.matches('/').count()));
        *last = (Arc::downgrade(submitted), logs.into_iter().take(WATCHED_MAX).map(str::to_owned).collect());
    }
    last.1.clone()
}

impl GivenFiles {
    /// Begins to watch the submitted logs in `dir` that are nearest to its top.
    pub(super) fn watch(&mut self, dir: &Path, submitted: &Arc<Manifest>) {
        for path in logs_to_watch(submitted) {
            // Without a watch, the other signs decide.
            let file = JobDirectory::open(dir).and_then(|dir| dir.read(&os_path(&path))).ok();
            self.watches.extend(file.and_then(RewriteWatch::begin).map(|watch| (path, watch)));
        }
    }

    /// Whether the job may have appended to a submitted file.
    pub(super) fn has_start(&self, log: &LogFile) -> bool {
        self.starts.get(&log.shown).is_some_and(Option::is_some)
    }

    /// Removes the values of a JSON document that the job has loaded and written back. Returns a message about them.
    pub(super) fn drop_carried(
        &self,
        places: &LogPlaces<'_>,
        log: &LogFile,
        points: &mut Vec<JsonPoint>,
    ) -> Option<String> {
        let &(content, size) = self.loaded.get(&log.shown)?;
        let old = json::points_of(log, size, || (places.read_given)(content, size))?;
        let old: HashSet<_> = old.iter().map(key).collect();
        let name = points.iter().find(|point| old.contains(&key(point)))?.name.clone();
        points.retain(|point| !old.contains(&key(point)));
        let file = &log.shown;
        Some(format!(
            "{file} was loaded and written back, so its values that are as submitted, such as {name}, are no metrics \
             of this job; if the job computes all of them, submit it with --writes {file}"
        ))
    }

    pub(super) fn was_appended_to(&self, log: &LogFile, file: &File) -> bool {
        matches!(self.part_of(log, file, ImportReason::Success), Ok(Some(_)))
    }

    /// Whether a log has its submitted bytes, because the job has only touched it, or has loaded it and written it back.
    pub(super) fn is_left_unchanged(&self, log: &LogFile, file: &File) -> bool {
        let Some(&Some((content, len))) = self.starts.get(&log.shown) else { return false };
        (self.loaded.contains_key(&log.shown) || self.watches.get(&log.shown).is_some_and(RewriteWatch::is_intact))
            && log.version.len == len
            && hash(file, len).is_ok_and(|own| own == content)
    }

    /// Like [`Self::part_of`], but the job may also have copied the rows from another log, or have written them back in
    /// another layout. Fails if the file does not have all of them yet.
    pub(super) fn carried_part(
        &self,
        places: &LogPlaces<'_>,
        (log, file): (&LogFile, &File),
        is_table: bool,
        reason: ImportReason,
    ) -> io::Result<Option<GivenPart>> {
        let own = self.part_of(log, file, reason)?;
        if own.is_some() || log.format == LogFormat::Events {
            return Ok(own);
        }
        let mut sources = sources(places, log, |size| size < log.version.len);
        sources.sort_by_key(|&(_, size)| std::cmp::Reverse(size));
        sources.truncate(PARSED_MAX);
        for &(content, len) in &sources {
            if hash(file, len)? == content {
                return Ok(Some(GivenPart { len, last_step: None, is_restored: false }));
            }
        }
        let tables = self.loaded.get(&log.shown).into_iter().chain(&sources);
        for &(content, size) in tables.filter(|(_, size)| is_table && *size <= PARSED_BYTES_MAX) {
            let Some(old) = (places.read_given)(content, size) else { continue };
            if let Some(len) = table::end_of_rows(&old, file, log, reason)? {
                return Ok(Some(GivenPart { len, last_step: None, is_restored: false }));
            }
        }
        Ok(None)
    }

    /// Closes the watched files.
    pub(super) fn end(&mut self) {
        self.watches.clear();
    }

    /// Notes a text file whose time has changed. False if its size is the same, because the job may yet append to it.
    pub(super) fn has_grown_or_changed(&mut self, places: &LogPlaces<'_>, log: &LogFile) -> bool {
        let start = || content((places.start_files)()?.get(&log.shown)?);
        // Later, the read may be that of this importer.
        if !self.starts.contains_key(&log.shown)
            && self.watches.get(&log.shown).is_some_and(RewriteWatch::was_read_first)
        {
            self.loaded.extend(start().map(|start| (log.shown.clone(), start)));
        }
        let given = self.starts.entry(log.shown.clone()).or_insert_with(start);
        let is_discarded = || self.watches.get(&log.shown).is_some_and(RewriteWatch::is_discarded_unread);
        given.take_if(|(_, size)| *size == 0 || log.version.len < *size || is_discarded());
        given.is_none_or(|(_, size)| log.version.len > size)
    }

    /// The part to skip in a log that is read for the first time.
    pub(super) fn part_of(&self, log: &LogFile, file: &File, reason: ImportReason) -> io::Result<Option<GivenPart>> {
        let Some(&Some((content, len))) = self.starts.get(&log.shown) else { return Ok(None) };
        let is_written_again = log.version.len == len && reason == ImportReason::Success;
        Ok((hash(file, len)? == content && !is_written_again).then_some(GivenPart {
            len,
            last_step: None,
            is_restored: false,
        }))
    }
}

impl GivenPart {
    /// Notes the step of a row in this part.
    pub(super) fn pass(&mut self, step: Option<f64>) {
        self.last_step = step.map(|step| step as i64).or(self.last_step);
    }

    /// A message if the job's first row continues the steps. A longer repetition of the same training looks like that.
    pub(super) fn doubt(&self, log: &LogFile, first_step: Option<f64>) -> Option<String> {
        let last =
            self.last_step.filter(|&last| !self.is_restored && first_step.is_some_and(|first| first as i64 > last))?;
        let file = &log.shown;
        Some(format!(
            "{file} was submitted with its rows up to step {last}, so only later ones are metrics of this job; \
             if the job writes all of them again, submit it with --writes {file}"
        ))
    }
}
