//! Reads JSON logs. JSON lines are followed while the job runs. Any other JSON file is written anew as a whole, so it
//! is read once, when the job has ended. `records.rs` finds the metrics in the values.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;

use crc_fast::crc32_iscsi;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::batch::LineBatch;
use super::columns::{has, is_metric, words};
use super::records::{self, Expectation, JsonPoint, JsonRecord, RecordSteps};
use super::search::{LogFile, LogFormat};
use super::{ImportReason, LogPosition, read_at, tail};
use crate::line::Logger;

/// Words in the names of JSON files that are opened, and in those that are not. A plural counts too.
const RESULT_NAMES: &str = "log history metric result score stat eval evaluation scalar summary report progress \
    curve loss losses performance accuracy";
const OTHER_NAMES: &str =
    "config cfg arg param hparam setting option vocab tokenizer dataset sample pred prediction wandb";
/// The Trainer of Transformers writes all its values so far into this file of each checkpoint.
pub(super) const TRAINER_STATE: &str = "trainer_state.json";
/// A directory with more such files has one for each sample.
const FILES_MAX: usize = 32;
/// A file with another ending must have a line of JSON within this many bytes.
const GLANCE: usize = 4 << 10;
/// This many bytes and lines decide whether JSON lines are a log.
const START_MAX: usize = 256 << 10;
const START_LINES_MAX: usize = 50;
/// Maximum size of a line, and of a file that is read as a whole.
const BLOCK: usize = 4 << 20;
/// Maximum size of the state of a Trainer. That is about three million logged steps.
const STATE_MAX: usize = 512 << 20;
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

const NO_STEPS: &str = "its lines have no step with a usual metric; if it is a log, submit with --metrics FILE";
const NO_NUMBERS: &str = "it is not valid JSON with named numbers; write for example {\"accuracy\": 0.9} in UTF-8";
const NO_STATE: &str = "it is damaged, or has more than 512 MiB; log less often";
const TOO_LARGE: &str = "it is one JSON value of more than 4 MiB; write one object in each line";

/// What was read of JSON lines.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct JsonPosition {
    /// The checksum of the first line.
    first: u32,
    steps: RecordSteps,
}

pub(super) enum JsonLog {
    Lines { start: JsonPosition, has_ended: bool },
    Document(Vec<JsonPoint>),
}

fn mentions(name: &str, list: &str) -> bool {
    let mut stems = words(name).map(|word| word.trim_end_matches(char::is_numeric));
    stems.any(|word| has(list, word) || word.strip_suffix('s').is_some_and(|word| has(list, word)))
}

fn is_for_lines(ending: &str) -> bool {
    ending.eq_ignore_ascii_case("jsonl") || ending.eq_ignore_ascii_case("ndjson")
}

/// Whether a file with this name is opened although the user has not named it.
pub(super) fn is_candidate(name: &str, ending: &str) -> bool {
    (name == TRAINER_STATE
        || is_for_lines(ending)
        || (ending.eq_ignore_ascii_case("json") && mentions(name, RESULT_NAMES)))
        && !mentions(name, OTHER_NAMES)
}

pub(super) fn is_trainer_state(file: &LogFile) -> bool {
    file.name() == TRAINER_STATE && !file.is_named
}

/// The path by which a log is known in the track file. All states of a Trainer are one log, since each repeats the
/// earlier ones.
pub(super) fn source_path(file: &LogFile) -> &str {
    if is_trainer_state(file) { TRAINER_STATE } else { &file.shown }
}

pub(super) fn without_ending(path: &str) -> &str {
    path.rsplit_once('.').filter(|(_, ending)| !ending.contains('/')).map_or(path, |(start, _)| start)
}

/// Removes the states of a Trainer except for the newest one, which is only read at the end. `files` are sorted by age.
pub(super) fn keep_last_trainer_state(files: &mut Vec<LogFile>, reason: ImportReason) {
    let last = files.iter().rfind(|file| is_trainer_state(file) && reason.is_last()).map(|file| file.shown.clone());
    files.retain(|file| !is_trainer_state(file) || Some(&file.shown) == last.as_ref());
}

/// A quick test for a small file.
fn may_have_metrics(name: &str, content: &[u8]) -> bool {
    mentions(name, "metric") || is_metric(&String::from_utf8_lossy(content))
}

/// Removes the JSON files of directories that have many with names that differ only in numbers. Returns a note if they
/// may be results.
pub(super) fn leave_out_collections(files: &mut Vec<LogFile>, is_old: impl Fn(&LogFile) -> bool) -> Option<String> {
    let pattern = |file: &LogFile| {
        let is_found = file.format == LogFormat::Json && !file.is_named && !is_old(file);
        is_found.then(|| (file.directory().to_owned(), file.name().replace(char::is_numeric, "")))
    };
    let (mut counts, mut note) = (BTreeMap::new(), None);
    files.iter().filter_map(pattern).for_each(|pattern| *counts.entry(pattern).or_insert(0) += 1);
    files.retain(|file| {
        let count = pattern(file).map_or(0, |pattern| counts[&pattern]);
        if count > FILES_MAX && note.is_none() && mentions(file.name(), RESULT_NAMES) {
            note = Some(format!(
                "{count} files such as {} are too many to give metrics; name some with --metrics",
                file.shown
            ));
        }
        count <= FILES_MAX
    });
    note
}

fn expectation(log: &LogFile) -> Expectation {
    match mentions(log.name(), "metric") {
        _ if log.is_named => Expectation::Named,
        true => Expectation::Metrics,
        false => Expectation::Unknown,
    }
}

/// The values of an earlier version of a document, which has `size` bytes.
pub(super) fn points_of(log: &LogFile, size: u64, read: impl FnOnce() -> Option<Vec<u8>>) -> Option<Vec<JsonPoint>> {
    let bytes = (size <= BLOCK as u64).then(read)??;
    Some(records::of_document(&parse(&bytes)?, expectation(log)))
}

impl JsonLog {
    /// Fails if the file has no metrics, or not yet. The error has a cause and a remedy if it may be meant as a log.
    /// It looks only at the bytes after `from`.
    pub(super) fn open(
        file: &File,
        log: &LogFile,
        from: u64,
        reason: ImportReason,
    ) -> Result<Self, Option<&'static str>> {
        let read = |len| read_at(file, from, len).unwrap_or_default();
        let is_wanted = log.is_named || log.format == LogFormat::Json;
        if !is_wanted && !lines(&read(GLANCE)).any(|line| line.starts_with(b"{\"")) {
            return Err(None);
        }
        let expectation = expectation(log);
        let (bytes, ending) = (read(START_MAX), log.name().rsplit('.').next().unwrap_or_default());
        let first = lines(&bytes).find(|line| !line.is_empty()).unwrap_or_default();
        let rows: Vec<JsonRecord> = lines(&bytes).filter_map(record).take(START_LINES_MAX).collect();
        let has_steps = rows.iter().any(JsonRecord::has_step);
        if rows.len() > 1 || (has_steps && is_for_lines(ending)) {
            if !records::are_log(&rows, expectation) {
                let is_likely =
                    is_wanted && mentions(log.name(), RESULT_NAMES) && rows.iter().any(JsonRecord::has_quality);
                return Err(if log.is_named { Some(NO_NUMBERS) } else { is_likely.then_some(NO_STEPS) });
            }
            let start = JsonPosition { first: crc32_iscsi(first), steps: RecordSteps::new(&rows) };
            return Ok(Self::Lines { start, has_ended: reason.is_last() });
        }
        let is_json = log.format == LogFormat::Json || has("json", ending) || first.starts_with(b"{");
        let refusal = |why| (log.is_named && is_json).then_some(why);
        if !(reason.is_last() && is_wanted && is_json) {
            return Err(refusal(NO_NUMBERS));
        } else if log.version.len > BLOCK as u64 && log.name() == TRAINER_STATE {
            return long_state(file).map(Self::Document).ok_or(Some(NO_STATE));
        } else if log.version.len.saturating_sub(from) > BLOCK as u64 {
            return Err(refusal(TOO_LARGE));
        }
        let is_likely = || mentions(log.name(), RESULT_NAMES) && may_have_metrics(log.name(), &bytes);
        let document = parse(&read(BLOCK)).ok_or_else(|| (log.is_named || is_likely()).then_some(NO_NUMBERS))?;
        let points = records::of_document(&document, expectation);
        if points.is_empty() { Err(refusal(NO_NUMBERS)) } else { Ok(Self::Document(points)) }
    }

    /// Reads some values. Returns whether there are more.
    pub(super) fn read(
        &self,
        file: &File,
        log: &LogFile,
        position: &mut LogPosition,
        batch: &mut LineBatch,
    ) -> io::Result<bool> {
        let (start, has_ended) = match self {
            Self::Lines { start, has_ended } => (start, *has_ended),
            Self::Document(points) => {
                // A later attempt may write the same content again, but a new daemon must not add it twice.
                let version = crc32_iscsi(&log.version.changed_unix_ms().to_le_bytes());
                if std::mem::replace(&mut position.tail, version) != version {
                    add(points, position.source, log, batch);
                }
                return Ok(false);
            }
        };
        let is_first_read = position.json.is_none();
        let has_same_start = position.json.as_ref().is_some_and(|known| known.first == start.first);
        match tail(file, position.offset) {
            Ok(tail) if has_same_start && tail == position.tail => {}
            // The job writes all lines again.
            Err(_) if has_same_start && !has_ended => return Ok(false),
            _ => {
                (position.source, position.offset, position.json) = (position.source + 2, 0, None);
                position.given.take_if(|_| !is_first_read);
            }
        }
        let mut bytes = read_at(file, position.offset, BLOCK)?;
        let has_more = bytes.len() == BLOCK;
        let complete = bytes.iter().rposition(|&byte| byte == b'\n').map_or(0, |at| at + 1);
        // A line that fills a block is skipped in parts.
        if if has_more { complete > 0 } else { !has_ended } {
            bytes.truncate(complete);
        }
        let steps = &mut position.json.get_or_insert_with(|| start.clone()).steps;
        let given_len = position.given.as_ref().map_or(0, |given| given.len.saturating_sub(position.offset));
        let (old, own) = bytes.split_at(given_len.min(bytes.len() as u64) as usize);
        if let Some(given) = &mut position.given {
            given.pass(lines(old).rev().find_map(|line| record(line)?.step()));
            // Steps that are counted go on after those of the earlier attempt.
            for earlier in lines(old).filter(|_| given.is_restored).filter_map(record) {
                earlier.into_points(steps);
            }
        }
        for line in lines(own) {
            match record(line) {
                Some(record) => {
                    let given = position.given.take_if(|_| record.has_step());
                    batch.notes.extend(given.and_then(|given| given.doubt(log, record.step())));
                    add(&record.into_points(steps), position.source, log, batch);
                }
                None => position.is_damaged |= line.starts_with(b"{\""),
            }
        }
        position.offset += bytes.len() as u64;
        position.tail = tail(file, position.offset)?;
        Ok(has_more)
    }
}

/// Files often share a directory and the names of their values, so the name of the file is a part of the source.
fn add(points: &[JsonPoint], source: u64, log: &LogFile, batch: &mut LineBatch) {
    let place = without_ending(source_path(log));
    for JsonPoint { name, value, step } in points {
        let source = if step.is_some() { (source, Logger::Json, place) } else { (source + 1, Logger::Results, place) };
        batch.add_point(source, name, *value, *step, log.version.changed_unix_ms() as f64 / 1e3);
    }
}

fn lines(bytes: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> {
    bytes.strip_prefix(BYTE_ORDER_MARK).unwrap_or(bytes).split(|&byte| byte == b'\n').map(<[u8]>::trim_ascii)
}

fn record(line: &[u8]) -> Option<JsonRecord> {
    line.starts_with(b"{").then(|| JsonRecord::of(&parse(line)?))?
}

/// Several values in a row become a list.
fn parse(bytes: &[u8]) -> Option<Value> {
    let all = |text: &str| serde_json::Deserializer::from_str(text).into_iter().collect::<Result<Vec<Value>, _>>();
    let text = proto::text::decode(bytes).ok()?;
    let mut values = all(&text).or_else(|_| all(&quote_non_finite(&text))).ok()?;
    if values.len() == 1 { values.pop() } else { Some(Value::Array(values)) }
}

/// Python writes `NaN` and `Infinity`, which JSON lacks.
fn quote_non_finite(text: &str) -> String {
    proto::text::replace_non_finite(text, |word| format!("\"{word}\""))
}

/// The curves in the state of a Trainer, which grows with the training. It is parsed record by record.
fn long_state(file: &File) -> Option<Vec<JsonPoint>> {
    #[derive(Deserialize)]
    struct TrainerState {
        log_history: Vec<LoggedStep>,
    }

    #[derive(Deserialize)]
    #[serde(from = "Value")]
    struct LoggedStep(Option<JsonRecord>);

    impl From<Value> for LoggedStep {
        fn from(value: Value) -> Self {
            Self(JsonRecord::of(&value))
        }
    }

    let text = quote_non_finite(&String::from_utf8(read_at(file, 0, STATE_MAX).ok()?).ok()?);
    let state: TrainerState = serde_json::from_str(&text).ok()?;
    Some(records::curves(state.log_history.into_iter().filter_map(|step| step.0).collect()))
}
