//! Copies values from the files of loggers into the track file of their job: TensorBoard's event files (`events.rs`),
//! CSV logs (`table.rs`, `columns.rs`) and JSON (`json.rs`, `records.rs`). `search.rs` finds the files.
//!
//! Each batch of lines ends with the position in its file. A new daemon reads these positions and continues there.

mod batch;
mod columns;
mod events;
mod given;
mod json;
mod records;
mod search;
mod table;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::File;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use job_files::JobDirectory;
use proto::version::Pattern;
use proto::{ContentId, Manifest, ManifestFile};
use rustix::fs::OFlags;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::line::LINE_MAX;
use crate::reader::FILE_MAX;
use batch::LineBatch;
use given::{GivenFiles, GivenPart};
use search::{LogFile, LogFormat, LogVersion};

/// The pause between two searches is this many times as long as the last one.
const PAUSE_FACTOR: u32 = 100;
/// Maximum number of messages for the log of a job. A repository may have hundreds of old event files.
const NOTES_MAX: usize = 20;
/// Maximum number of files that are named because they were passed over.
const PASSED_OVER_MAX: usize = 5;
/// Maximum size of Lightning's `hparams.yaml`.
const YAML_MAX: usize = 256 << 10;
/// Number of bytes before a position by which a file is recognized.
const TAIL_LEN: u64 = 64;

/// `_loggers/wandb_calls.py` writes this file into the directory of each run of W&B.
const CONNECTED_FILE: &str = ".fnode-connected";
const NOT_CONNECTED: &str =
    "are not the job's, because its Python had another PYTHONPATH; keep :$PYTHONPATH at its end";

const COPIED: &str = "it is a copy of a submitted log; if the job has computed it, use --metrics FILE";
const UNCHANGED: &str = "it is as it was submitted; if the job has computed it again, submit with --writes FILE";
const UNREADABLE: &str = "the node cannot read it; check the disk with fnode doctor";

/// The files of one attempt.
pub struct LogPlaces<'a> {
    pub track: &'a Path,
    /// The permissions of a new track file.
    pub track_mode: u32,
    pub artifacts: &'a Path,
    /// The directories to search, each with the name that users see for it.
    pub roots: &'a [(&'static str, PathBuf)],
    /// The patterns of `--metrics`.
    pub named: &'a BTreeSet<String>,
    /// Files that were written before this time do not belong to the attempt.
    pub since_unix_ms: u64,
    /// Whether the attempt may have written anything below this directory of the first root.
    pub has_changes: &'a dyn Fn(&Path) -> bool,
    /// Whether the node has put a file there, given its path and the time of its last change.
    pub is_given: &'a dyn Fn(&str, u64) -> bool,
    /// Whether such a file, or an older one, comes from a checkpoint. The track file then has its values already.
    pub is_restored: &'a dyn Fn(&str) -> bool,
    /// The files that the job has found in the first of the `roots`.
    pub start_files: &'a dyn Fn() -> Option<Arc<Manifest>>,
    /// Those of them that it may have opened, moved or changed.
    pub touched_among: &'a dyn Fn(&Manifest) -> Vec<&ManifestFile>,
    /// The content of one of them, by its hash and its size.
    pub read_given: &'a dyn Fn(ContentId, u64) -> Option<Vec<u8>>,
}

impl LogPlaces<'_> {
    /// Whether the attempt has not written this file.
    fn is_old(&self, log: &LogFile) -> bool {
        let changed_unix_ms = log.version.changed_unix_ms();
        changed_unix_ms < self.since_unix_ms || (self.is_given)(&log.shown, changed_unix_ms)
    }
}

/// Why files are read now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImportReason {
    /// New files are searched only if that is due.
    Routine,
    /// Nothing that was written so far may be missing.
    Checkpoint,
    /// The job has ended, so the incomplete end of a file is damage.
    End,
    /// The job has ended without an error, so the last row of a table needs no line end.
    Success,
}

impl ImportReason {
    #[must_use]
    pub fn is_last(self) -> bool {
        matches!(self, Self::End | Self::Success)
    }
}

/// How far a file was read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct LogPosition {
    /// The number of the source in the track file.
    source: u64,
    /// The checksum of the directory in which the file was found first.
    directory: u32,
    offset: u64,
    /// The checksum of the bytes before `offset`.
    tail: u32,
    /// Number of damaged bytes before `offset`.
    skipped: u64,
    is_damaged: bool,
    is_ignored: bool,
    table: table::TablePosition,
    #[serde(skip_serializing_if = "Option::is_none")]
    json: Option<json::JsonPosition>,
    /// `None` after the first row of the job itself, and for a file that began empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    given: Option<GivenPart>,
}

/// Follows the files of the loggers of one attempt.
#[derive(Debug, Default)]
pub struct LogImporter {
    /// The files that are checked between two searches.
    followed: Vec<LogFile>,
    /// The directories that contain event files.
    event_directories: BTreeSet<String>,
    versions: HashMap<String, LogVersion>,
    given: GivenFiles,
    /// The contents of the copies of a submitted `hparams.yaml`, by their directories.
    copied_hyperparameters: BTreeMap<String, Value>,
    /// The files that may be meant as logs and are not read, each with the cause and the remedy.
    passed_over: BTreeMap<String, &'static str>,
    /// `None` until the track file was read.
    positions: Option<HashMap<String, LogPosition>>,
    next_search: Option<Instant>,
    /// Number of messages that were taken.
    notes: usize,
    batch: LineBatch,
    is_full: bool,
}

impl LogImporter {
    /// Call it before the job starts in `dir`. It then tells a log that is written anew from one that is appended to.
    pub fn watch_submitted(&mut self, dir: &Path, submitted: &Arc<Manifest>) {
        self.given.watch(dir, submitted);
    }

    /// Appends the new values to the track file. Blocks.
    ///
    /// # Errors
    /// The track file cannot be written. A later call continues.
    pub fn import(&mut self, places: &LogPlaces<'_>, reason: ImportReason) -> io::Result<()> {
        self.write(places)?;
        let began = Instant::now();
        let mut files = if reason != ImportReason::Routine || self.next_search.is_none_or(|at| at <= began) {
            let named: Vec<Pattern> = places.named.iter().filter_map(|it| Pattern::parse(it).ok()).collect();
            // Until its end, the job may append to an old table.
            let found = search::find(places, &named, if reason.is_last() { places.since_unix_ms } else { 0 });
            self.next_search = Some(began + began.elapsed() * PAUSE_FACTOR);
            let events = found.iter().filter(|file| file.format == LogFormat::Events);
            self.event_directories = events.map(|file| file.directory().to_owned()).collect();
            found
        } else {
            self.followed.iter().filter_map(|file| file.look_again(places.roots)).collect()
        };
        let tables: BTreeSet<String> = files
            .iter()
            .filter(|file| file.name() == table::OF_LIGHTNING)
            .map(|it| it.directory().to_owned())
            .collect();
        // Other programs have files of this name too.
        files.retain(|file| {
            file.format != LogFormat::Hyperparameters
                || tables.contains(file.directory())
                || self.event_directories.contains(file.directory())
        });
        json::keep_last_trainer_state(&mut files, reason);
        let crowded = json::leave_out_collections(&mut files, |file| places.is_old(file));
        self.batch.notes.extend(crowded.filter(|_| reason.is_last()));
        let was_followed: BTreeSet<String> = self.followed.drain(..).map(|file| file.shown).collect();
        for file in &files {
            // A logger or the Python package has reported the same values, maybe with other names.
            if json::is_trainer_state(file) && has_points_of_loggers(places.track) {
                continue;
            }
            let is_followed = was_followed.contains(&file.shown);
            let is_known = self.versions.get(&file.shown) == Some(&file.version);
            let is_open = is_followed || file.format == LogFormat::Json || self.passed_over.contains_key(&file.shown);
            let is_due = !is_known || (reason.is_last() && is_open);
            let is_log = if is_due { self.import_file(places, file, reason)? } else { is_followed };
            if is_log {
                self.followed.push(file.clone());
            }
        }
        if reason.is_last() {
            self.note_unread(places, &files);
            self.given.end();
            // Beside a log of this job, a copy is no backup: the job has taken the settings of an earlier run.
            for (directory, values) in std::mem::take(&mut self.copied_hyperparameters) {
                if self.followed.iter().any(|file| file.directory() == directory.as_str()) {
                    self.batch.add_hyperparameters("", &values);
                }
            }
            self.write(places)?;
        }
        Ok(())
    }

    fn note_unread(&mut self, places: &LogPlaces<'_>, files: &[LogFile]) {
        let mut unread: Vec<_> =
            files.iter().filter_map(|file| Some((file, self.passed_over.get(&file.shown)?))).collect();
        for given in places.named {
            let Ok(pattern) = Pattern::parse(given) else { continue };
            let mut written = self.followed.iter().chain(unread.iter().map(|it| it.0));
            if !written.any(|file| pattern.matches(&file.path.to_string_lossy())) {
                self.batch
                    .notes
                    .push(format!("--metrics {given} matches no file that the job has written; check the path"));
            }
        }
        // A copy, or a table to which all runs add a row, is no news for a job that has a log of its own.
        let is_news = |file: &LogFile, why: &str| file.is_named || !(why == COPIED || self.given.has_start(file));
        unread.retain(|(file, why)| self.followed.is_empty() || is_news(file, why));
        for (file, why) in unread.iter().take(PASSED_OVER_MAX) {
            self.batch.notes.push(format!(
                "{} gives no metrics, because {}",
                file.shown,
                why.replace("FILE", &file.path.to_string_lossy())
            ));
        }
        if unread.len() > PASSED_OVER_MAX {
            self.batch.notes.push(format!("{} files in all give no metrics", unread.len()));
        }
    }

    /// Takes the messages for the log of the job.
    pub fn take_notes(&mut self) -> Vec<String> {
        let notes: Vec<String> = self.batch.notes.drain(..).take(NOTES_MAX - self.notes).collect();
        self.notes += notes.len();
        notes
    }

    /// Returns whether the file is a log of this attempt.
    fn import_file(&mut self, places: &LogPlaces<'_>, log: &LogFile, reason: ImportReason) -> io::Result<bool> {
        let (is_old, is_text) = (places.is_old(log), matches!(log.format, LogFormat::Table | LogFormat::Json));
        if is_old {
            // The job may append to a table, so its end is noted.
            if !is_text || reason.is_last() || !(places.is_restored)(&log.shown) {
                self.versions.insert(log.shown.clone(), log.version);
                return Ok(false);
            }
        }
        if is_text && !is_old && !self.given.has_grown_or_changed(places, log) && !reason.is_last() {
            return Ok(false);
        }
        let opened = JobDirectory::open(&places.roots[log.root].1).and_then(|root| root.read(&log.path));
        let Ok(file) = opened else { return Ok(false) };
        // The time of access says whether the job has read the file. If this fails, the file only counts as used.
        let _ = rustix::fs::fcntl_setfl(&file, OFlags::NOATIME);
        self.passed_over.remove(&log.shown);
        let is_log = match log.format {
            LogFormat::Hyperparameters if given::is_copy(places, log, &file) => {
                let values = hyperparameters(&file, log).unwrap_or_default();
                self.copied_hyperparameters.insert(log.directory().to_owned(), values);
                false
            }
            LogFormat::Hyperparameters => {
                self.copied_hyperparameters.remove(log.directory());
                match hyperparameters(&file, log) {
                    Ok(values) => self.batch.add_hyperparameters("", &values),
                    Err(why) if reason.is_last() => self.batch.notes.push(format!("no parameters from {why}")),
                    // The job may still be writing it, so it is read again.
                    Err(_) => return Ok(false),
                }
                self.write(places)?;
                false
            }
            LogFormat::WandbRun => {
                let is_connected = places.roots[log.root].1.join(log.path.with_file_name(CONNECTED_FILE)).exists();
                if reason.is_last() && !is_connected {
                    self.batch.notes.push(format!("the values of {} {NOT_CONNECTED}", log.shown));
                }
                true
            }
            LogFormat::Table | LogFormat::Json => match self.check_own_text(&file, log, reason) {
                Ok(Some(json::JsonLog::Document(points)))
                    if !is_old && !log.is_named && given::is_copy_of_document(places, log, &points) =>
                {
                    self.passed_over.insert(log.shown.clone(), COPIED);
                    false
                }
                Ok(None | Some(json::JsonLog::Lines { .. })) if self.given.is_left_unchanged(log, &file) => {
                    self.passed_over.insert(log.shown.clone(), UNCHANGED);
                    false
                }
                Ok(mut json) => {
                    if let Some(json::JsonLog::Document(points)) = &mut json
                        && !self.given.was_appended_to(log, &file)
                    {
                        self.batch.notes.extend(self.given.drop_carried(places, log, points));
                    }
                    self.follow(places, log, (&file, json.as_ref()), (is_old, reason))?
                }
                Err(why) => {
                    self.passed_over.extend(why.filter(|_| !is_old).map(|why| (log.shown.clone(), why)));
                    false
                }
            },
            LogFormat::Events => self.follow(places, log, (&file, None), (is_old, reason))?,
        };
        self.versions.insert(log.shown.clone(), log.version);
        Ok(is_log && !is_old)
    }

    /// Like [`check_text`]. If each run appends one JSON value to a file, the last one has the results of the job.
    fn check_own_text(
        &self,
        file: &File,
        log: &LogFile,
        reason: ImportReason,
    ) -> Result<Option<json::JsonLog>, Option<&'static str>> {
        let whole = check_text(file, log, reason);
        if !reason.is_last() || matches!(whole, Ok(None | Some(json::JsonLog::Lines { .. }))) {
            return whole;
        }
        match self.given.part_of(log, file, reason) {
            Ok(None) => whole,
            Ok(Some(given)) => match json::JsonLog::open(file, log, given.len, reason) {
                Ok(own @ json::JsonLog::Document(_)) => Ok(Some(own)),
                _ => whole.and(Err(None)),
            },
            Err(_) => Err(Some(UNREADABLE)),
        }
    }

    /// Reads a file from its position to its end. Of an old file, only the position is kept.
    fn follow(
        &mut self,
        places: &LogPlaces<'_>,
        log: &LogFile,
        (file, json): (&File, Option<&json::JsonLog>),
        (is_old, reason): (bool, ImportReason),
    ) -> io::Result<bool> {
        let positions = self.positions.get_or_insert_with(|| read_positions(places.track));
        let Some(key) = key_of(log, file, positions) else { return Ok(true) };
        let mut hasher = DefaultHasher::new();
        key.hash(&mut hasher);
        let directory = crc_fast::crc32_iscsi(log.directory().as_bytes());
        let first = LogPosition { source: (hasher.finish() >> 16) + 2, directory, ..LogPosition::default() };
        let mut position = match positions.get(&key) {
            Some(known) => known.clone(),
            None if !is_old && !log.is_named && given::is_copy(places, log, file) => {
                self.passed_over.extend((log.format != LogFormat::Events).then(|| (log.shown.clone(), COPIED)));
                return Ok(false);
            }
            None if is_old || matches!(json, Some(json::JsonLog::Document(_))) => {
                let Ok(given) = self.given.part_of(log, file, reason) else { return Ok(true) };
                LogPosition { given, ..first }
            }
            None => match self.given.carried_part(places, (log, file), json.is_none(), reason) {
                Ok(given) => LogPosition { given, ..first },
                // The file was changed during the read. Its next version is read.
                Err(_) => return Ok(true),
            },
        };
        if let Some(given) = &mut position.given {
            given.is_restored = (places.is_restored)(&log.shown);
        }
        let mut has_more = true;
        while has_more && !position.is_ignored && !self.is_full {
            let mut next = position.clone();
            let read = match log.format {
                LogFormat::Events => {
                    let directories = &self.event_directories;
                    events::EventFile { file, log, places, directories }.read(
                        &mut next,
                        &mut self.batch,
                        reason.is_last(),
                    )
                }
                _ if let Some(json) = json => json.read(file, log, &mut next, &mut self.batch),
                _ => table::read(file, log, &mut next, &mut self.batch, reason),
            };
            if read.is_err() || is_old {
                self.batch.discard();
            }
            // The file was changed during the read. Its next version is read.
            let Ok(more) = read else { break };
            if next.is_damaged && !position.is_damaged && !is_old {
                let note = format!("{} is cut off or damaged; the values of its other parts are stored", log.shown);
                self.batch.notes.push(note);
            }
            if next != position && !is_old {
                self.batch.add(&("i", &key, &next));
            }
            (position, has_more) = (next, more);
            self.positions.get_or_insert_default().insert(key.clone(), position.clone());
            self.write(places)?;
        }
        Ok(!position.is_ignored)
    }

    /// Appends the batch with one system call, so that lines of the job do not get into its lines.
    fn write(&mut self, places: &LogPlaces<'_>) -> io::Result<()> {
        let lines = &mut self.batch.lines;
        if lines.is_empty() {
            return Ok(());
        }
        let mut track = job_files::append_to(places.track, places.track_mode)?;
        let written = track.write(lines)?;
        if written < lines.len() {
            // The line that was cut off is ended, and written again.
            let complete = lines[..written].iter().rposition(|&byte| byte == b'\n').unwrap_or(0);
            let start = if lines[written] == b'\n' { written } else { complete };
            *lines = [b"\n", &lines[start..]].concat();
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.batch.discard();
        if track.metadata()?.len() >= FILE_MAX && !std::mem::replace(&mut self.is_full, true) {
            let note =
                format!("the metrics have reached {} GiB, so no more are stored; log less often", FILE_MAX >> 30);
            self.batch.notes.push(note);
        }
        Ok(())
    }
}

/// `Ok(None)` for a table. The error has a cause and a remedy if the file may be meant as a log.
fn check_text(file: &File, log: &LogFile, reason: ImportReason) -> Result<Option<json::JsonLog>, Option<&'static str>> {
    match json::JsonLog::open(file, log, 0, reason) {
        Err(None) if log.format == LogFormat::Table => table::check(file, log, reason).map(|()| None),
        opened => opened.map(Some),
    }
}

/// The name of the position of a file. That of an event file is the same after the job has moved or copied it. `None`
/// if the file is too short to be recognized.
fn key_of(log: &LogFile, file: &File, positions: &HashMap<String, LogPosition>) -> Option<String> {
    if log.format != LogFormat::Events {
        return Some(json::source_path(log).to_owned());
    }
    // These bytes contain the time at which the file was created.
    let mut start = [0; 24];
    file.read_exact_at(&mut start, 0).ok()?;
    let of_copies = format!("{} {:x}", log.name(), crc_fast::crc32_iscsi(&start));
    let own = format!("{of_copies} {}", log.directory());
    let differs = |known: &LogPosition| {
        known.directory != crc_fast::crc32_iscsi(log.directory().as_bytes())
            && tail(file, known.offset).is_ok_and(|tail| tail != known.tail)
    };
    Some(if positions.contains_key(&own) || positions.get(&of_copies).is_some_and(differs) { own } else { of_copies })
}

/// The checksum of the bytes before `offset`. Fails if the file is shorter.
fn tail(file: &File, offset: u64) -> io::Result<u32> {
    let mut bytes = vec![0; offset.min(TAIL_LEN) as usize];
    file.read_exact_at(&mut bytes, offset.saturating_sub(TAIL_LEN))?;
    Ok(crc_fast::crc32_iscsi(&bytes))
}

/// Reads `len` bytes at `offset`, or up to the end of the file.
fn read_at(mut file: &File, offset: u64, len: usize) -> io::Result<Vec<u8>> {
    io::Seek::seek(&mut file, io::SeekFrom::Start(offset))?;
    let mut bytes = Vec::new();
    file.take(len as u64).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Whether a track file has a data point that does not come from the state of a Trainer. A resumed job begins with the
/// points of an earlier state, and its own state continues them.
fn has_points_of_loggers(track: &Path) -> bool {
    let Ok(file) = job_files::open(track, OFlags::RDONLY, 0) else { return false };
    let (mut lines, mut line) = (BufReader::new(file.take(FILE_MAX)), Vec::new());
    let mut of_state = BTreeSet::new();
    while lines.by_ref().take(LINE_MAX as u64).read_until(b'\n', &mut line).is_ok_and(|len| len > 0) {
        let fields: Vec<Value> = serde_json::from_slice(&line).unwrap_or_default();
        match fields.as_slice() {
            [kind, source, _, place] if kind == "L" && place == json::without_ending(json::TRAINER_STATE) => {
                of_state.extend(source.as_u64());
            }
            [kind, .., source] if kind == "m" && source.as_u64().is_some_and(|it| of_state.contains(&it)) => {}
            [kind, ..] if kind == "m" || kind == "M" => return true,
            _ => {}
        }
        line.clear();
    }
    false
}

/// The last positions in a track file.
fn read_positions(track: &Path) -> HashMap<String, LogPosition> {
    let (mut positions, mut line) = (HashMap::new(), Vec::new());
    let Ok(file) = job_files::open(track, OFlags::RDONLY, 0) else { return positions };
    let mut lines = BufReader::with_capacity(1 << 20, file.take(FILE_MAX));
    while lines.by_ref().take(LINE_MAX as u64).read_until(b'\n', &mut line).is_ok_and(|len| len > 0) {
        if line.starts_with(b"[\"i\",")
            && let Ok((_, key, position)) = serde_json::from_slice::<(String, String, LogPosition)>(&line)
        {
            positions.insert(key, position);
        }
        line.clear();
    }
    positions
}

/// The content of `hparams.yaml`. Entries that only Python can read are left out. The error names the file and the cause.
fn hyperparameters(file: &File, log: &LogFile) -> Result<Value, String> {
    let bytes = read_at(file, 0, YAML_MAX).map_err(|error| format!("{}: {error}", log.shown))?;
    if bytes.len() == YAML_MAX {
        return Err(format!("{}: it has more than {} KiB; save less in it", log.shown, YAML_MAX >> 10));
    }
    let text = proto::text::decode(&bytes).map_err(|why| format!("{}: {why}", log.shown))?;
    Ok(yaml::settings::parse(&text, &log.shown).map_err(|error| error.0)?.values)
}

#[cfg(test)]
mod tests {
    use fixtures::golden::{check, sections};

    #[test]
    fn golden_position() {
        let position = super::LogPosition { source: 2, offset: 70, ..Default::default() };
        check("metrics.LogPosition", &sections(&[position], |it| serde_json::to_vec(it).unwrap()));
        let given: super::GivenPart = serde_json::from_str(r#"{"len":70,"last_step":3}"#).unwrap();
        check("metrics.GivenPart", &sections(&[given], |it| serde_json::to_vec(it).unwrap()));
        let json = super::json::JsonPosition::default();
        check("metrics.JsonPosition", &sections(&[json], |it| serde_json::to_vec(it).unwrap()));
    }
}
