//! Reads TensorBoard's event files. A file is a sequence of records: the length, its checksum, an `Event` of Protocol
//! Buffers, and its checksum. After damage, the next record is found by these checksums.
//!
//! The messages have only the fields that are used. Their numbers are from `tensorboard/compat/proto`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;

use prost::Message;
use serde_json::{Value, json};

use super::batch::LineBatch;
use super::search::LogFile;
use super::{LogPlaces, LogPosition, read_at, tail};
use crate::line::Logger;

/// Number of bytes that are read for one batch.
const BLOCK: usize = 1 << 20;
const HEADER_LEN: usize = 12;
/// Larger records count as damage.
const RECORD_MAX: u64 = 256 << 20;
/// A file is given up after this many damaged bytes in a row.
const SKIPPED_MAX: u64 = 64 << 20;
/// Times before this one, in 2001, are made up.
const REAL_TIMES_FROM_UNIX_S: f64 = 1e9;
/// Names of directories that become a part of the names of images.
const PHASES: [&str; 6] = ["train", "val", "valid", "validation", "eval", "test"];

#[derive(Message)]
struct EventMessage {
    #[prost(double, tag = "1")]
    wall_time: f64,
    #[prost(int64, tag = "2")]
    step: i64,
    #[prost(string, tag = "3")]
    file_version: String,
    #[prost(message, optional, tag = "5")]
    summary: Option<SummaryMessage>,
}

#[derive(Message)]
struct SummaryMessage {
    #[prost(message, repeated, tag = "1")]
    values: Vec<ValueMessage>,
}

#[derive(Message)]
struct ValueMessage {
    #[prost(string, tag = "1")]
    tag: String,
    #[prost(float, optional, tag = "2")]
    simple_value: Option<f32>,
    #[prost(message, optional, tag = "4")]
    image: Option<ImageMessage>,
    #[prost(message, optional, tag = "8")]
    tensor: Option<TensorMessage>,
    #[prost(message, optional, tag = "9")]
    metadata: Option<MetadataMessage>,
}

#[derive(Message)]
struct ImageMessage {
    #[prost(bytes = "vec", tag = "4")]
    encoded: Vec<u8>,
}

#[derive(Message)]
struct TensorMessage {
    #[prost(int32, tag = "1")]
    dtype: i32,
    #[prost(message, optional, tag = "2")]
    shape: Option<ShapeMessage>,
    #[prost(bytes = "vec", tag = "4")]
    content: Vec<u8>,
    #[prost(float, repeated, tag = "5")]
    floats: Vec<f32>,
    #[prost(double, repeated, tag = "6")]
    doubles: Vec<f64>,
    #[prost(int32, repeated, tag = "7")]
    ints: Vec<i32>,
    #[prost(bytes = "vec", repeated, tag = "8")]
    strings: Vec<Vec<u8>>,
    #[prost(int64, repeated, tag = "10")]
    longs: Vec<i64>,
    /// The bits of numbers with 16 bits.
    #[prost(int32, repeated, tag = "13")]
    halves: Vec<i32>,
}

#[derive(Message)]
struct ShapeMessage {
    #[prost(message, repeated, tag = "2")]
    dimensions: Vec<DimensionMessage>,
}

#[derive(Message)]
struct DimensionMessage {
    #[prost(uint32, tag = "1")]
    size: u32,
}

#[derive(Message)]
struct MetadataMessage {
    #[prost(message, optional, tag = "1")]
    plugin: Option<PluginMessage>,
}

#[derive(Message)]
struct PluginMessage {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(bytes = "vec", tag = "2")]
    content: Vec<u8>,
}

#[derive(Message)]
struct HparamsMessage {
    #[prost(message, optional, tag = "3")]
    session_start: Option<SessionStartMessage>,
}

#[derive(Message)]
struct SessionStartMessage {
    #[prost(btree_map = "string, message", tag = "1")]
    hparams: BTreeMap<String, HparamMessage>,
}

#[derive(Clone, PartialEq, Message)]
struct HparamMessage {
    #[prost(double, optional, tag = "2")]
    number: Option<f64>,
    #[prost(string, optional, tag = "3")]
    text: Option<String>,
    #[prost(bool, optional, tag = "4")]
    flag: Option<bool>,
}

/// What some bytes begin with.
enum RecordStart<'a> {
    Complete(&'a [u8]),
    /// The record needs this number of bytes.
    Incomplete(usize),
    Damaged,
}

/// An open event file.
pub(super) struct EventFile<'a> {
    pub(super) file: &'a File,
    pub(super) log: &'a LogFile,
    pub(super) places: &'a LogPlaces<'a>,
    /// All directories of the job that contain event files.
    pub(super) directories: &'a BTreeSet<String>,
}

impl EventFile<'_> {
    /// Reads some records. Returns whether there are more.
    pub(super) fn read(&self, position: &mut LogPosition, batch: &mut LineBatch, has_ended: bool) -> io::Result<bool> {
        let left = self.log.version.len.saturating_sub(position.offset);
        let (mut bytes, mut at) = (read_at(self.file, position.offset, BLOCK.min(left as usize))?, 0);
        if let RecordStart::Incomplete(needed) = record(&bytes)
            && needed as u64 <= left
        {
            bytes = read_at(self.file, position.offset, needed)?;
        }
        let has_more = loop {
            match record(&bytes[at..]) {
                RecordStart::Complete(data) => {
                    (at, position.skipped) = (at + HEADER_LEN + data.len() + 4, 0);
                    match EventMessage::decode(data) {
                        Ok(event) if self.is_foreign(&event) => {
                            let note = "was written before this job, so its values are not stored as the job's";
                            batch.notes.push(format!("{} {note}", self.log.shown));
                            position.is_ignored = true;
                            break false;
                        }
                        Ok(event) => self.add(&event, position.source, batch),
                        Err(_) => position.is_damaged = true,
                    }
                }
                RecordStart::Incomplete(needed) if (at + needed) as u64 <= left => break at > 0,
                RecordStart::Incomplete(_) if !has_ended || at == bytes.len() => break false,
                _ => (at, position.skipped, position.is_damaged) = (at + 1, position.skipped + 1, true),
            }
        };
        if at > 0 {
            position.offset += at as u64;
            position.tail = tail(self.file, position.offset)?;
            position.is_ignored |= position.skipped > SKIPPED_MAX;
        }
        Ok(has_more)
    }

    /// Whether this is the first event of a file that the job has only copied or downloaded.
    fn is_foreign(&self, event: &EventMessage) -> bool {
        // TensorFlow rounds this time down to seconds.
        let before = REAL_TIMES_FROM_UNIX_S..self.places.since_unix_ms as f64 / 1e3 - 1.0;
        !event.file_version.is_empty() && before.contains(&event.wall_time)
    }

    fn add(&self, event: &EventMessage, source: u64, batch: &mut LineBatch) {
        let dirs = (self.places.artifacts, self.places.roots[0].1.as_path());
        for value in event.summary.iter().flat_map(|summary| &summary.values) {
            let plugin = value.metadata.as_ref().and_then(|metadata| metadata.plugin.as_ref());
            let strings = value.tensor.as_ref().map_or(&[][..], |tensor| &tensor.strings[..]);
            match plugin.map_or("", |plugin| plugin.name.as_str()) {
                "hparams" => {
                    let content = plugin.and_then(|plugin| HparamsMessage::decode(&plugin.content[..]).ok());
                    let values = content.and_then(|content| content.session_start).unwrap_or_default().hparams;
                    let values = values.into_iter().map(|(name, value)| (name, value.into_json()));
                    batch.add_hyperparameters("", &Value::Object(values.collect()));
                }
                "text" => {
                    let name = value.tag.strip_suffix("/text_summary").unwrap_or(&value.tag);
                    let object = strings.first().and_then(|text| serde_json::from_slice(text).ok()).map(Value::Object);
                    // Transformers logs its arguments and the configuration of its model as texts.
                    match (name, object) {
                        ("args", Some(values)) => batch.add_hyperparameters("", &values),
                        ("model_config", Some(_)) => {}
                        _ => {
                            let columns = value.tensor.as_ref().and_then(|it| it.shape.as_ref()?.dimensions.get(1));
                            let width = columns.map_or(1, |columns| columns.size as usize);
                            batch.add_texts(dirs, &self.image_name(name), event.step, strings, width);
                        }
                    }
                }
                // Some writers name the plug-in only in the first value of a tag.
                "" | "scalars" | "images" => {
                    // The first two texts of a tensor are the width and the height.
                    let images = value.image.iter().map(|image| &image.encoded).chain(strings.iter().skip(2));
                    for (index, image) in images.enumerate() {
                        batch.add_image(dirs, &self.image_name(&value.tag), (event.step, index), image);
                    }
                    // Lightning logs this placeholder with the hyperparameters.
                    if let Some(number) = value.number().filter(|&number| (&*value.tag, number) != ("hp_metric", -1.0))
                    {
                        let (name, directory) = self.metric_name(value);
                        let source = (source, Logger::Tensorboard, directory.as_str());
                        batch.add_point(source, &name, number, event.step, event.wall_time);
                    }
                }
                _ => {}
            }
        }
    }

    /// The name of a scalar, and the directory that tells it from others of that name.
    fn metric_name(&self, value: &ValueMessage) -> (String, String) {
        let (tag, directory) = (value.tag.as_str(), self.log.directory());
        let (above, last) = directory.rsplit_once('/').unwrap_or(("", directory));
        let is_nested = self.directories.contains(above);
        // `add_scalars` of torch and of tensorboardX writes each line of a chart to a directory of its own.
        let line = last.strip_prefix(&tag.replace('/', "_")).and_then(|rest| rest.strip_prefix('_'));
        let has_folder =
            above.strip_suffix(tag).is_some_and(|top| self.directories.contains(top.trim_end_matches('/')));
        let name = match (tag.strip_prefix("epoch_").filter(|_| value.tensor.is_some()), last) {
            // These are the names in the history and in the CSV log of Keras.
            (Some(name), "train") => name.to_owned(),
            (Some(name), "validation") => format!("val_{name}"),
            _ => match line.filter(|_| is_nested).or(has_folder.then_some(last)) {
                Some(line) => format!("{tag}/{line}"),
                None => tag.to_owned(),
            },
        };
        // `add_hparams` names its directory after the time.
        let is_result = is_nested && last.parse::<f64>().is_ok_and(|time| time > REAL_TIMES_FROM_UNIX_S);
        (name, if is_result { format!("{above}/hparams") } else { directory.to_owned() })
    }

    fn image_name(&self, tag: &str) -> String {
        match self.log.directory().rsplit('/').next().filter(|last| PHASES.contains(last)) {
            Some(phase) => format!("{phase}/{tag}"),
            None => tag.to_owned(),
        }
    }
}

impl ValueMessage {
    fn number(&self) -> Option<f64> {
        // The shortest decimal form is what the program has most likely logged: 0.1, and not 0.10000000149.
        let widen = |number: f32| {
            let short = number.to_string().parse::<f64>().ok();
            short.filter(|&short| (short as f32).to_bits() == number.to_bits()).unwrap_or(number.into())
        };
        let Some(tensor) = &self.tensor else { return self.simple_value.map(widen) };
        let content = &tensor.content[..];
        let half = || match tensor.halves[..] {
            [bits] => u16::try_from(bits).ok(),
            _ => content.try_into().ok().map(u16::from_le_bytes),
        };
        match (tensor.dtype, &tensor.floats[..], &tensor.doubles[..], &tensor.ints[..], &tensor.longs[..]) {
            (_, &[number], ..) => Some(widen(number)),
            (_, _, &[number], ..) => Some(number),
            (_, _, _, &[number], _) => Some(number.into()),
            (.., &[number]) => Some(number as f64),
            (1, ..) => content.try_into().ok().map(f32::from_le_bytes).map(widen),
            (2, ..) => content.try_into().ok().map(f64::from_le_bytes),
            (3, ..) => content.try_into().ok().map(i32::from_le_bytes).map(f64::from),
            (9, ..) => content.try_into().ok().map(i64::from_le_bytes).map(|number| number as f64),
            (14, ..) => half().map(|bits| f32::from_bits(u32::from(bits) << 16).into()),
            (19, ..) => half().map(float16),
            _ => None,
        }
    }
}

/// The value of a number in the format binary16 of IEEE 754.
fn float16(bits: u16) -> f64 {
    let size = match (i32::from((bits >> 10) & 31), bits & 1023) {
        (31, 0) => f64::INFINITY,
        (31, _) => f64::NAN,
        (0, fraction) => f64::from(fraction) * 2f64.powi(-24),
        (exponent, fraction) => f64::from(1024 + fraction) * 2f64.powi(exponent - 25),
    };
    if bits >> 15 == 0 { size } else { -size }
}

impl HparamMessage {
    fn into_json(self) -> Value {
        match (self.number, self.text, self.flag) {
            (Some(number), ..) if number.fract() == 0.0 && number.abs() < 1e15 => json!(number as i64),
            (Some(number), ..) if number.is_finite() => json!(number),
            (Some(number), ..) => json!({"f": number.to_string().to_lowercase()}),
            (_, Some(text), _) => json!(text),
            (.., flag) => json!(flag),
        }
    }
}

fn record(bytes: &[u8]) -> RecordStart<'_> {
    let Some((len, rest)) = bytes.split_first_chunk::<8>() else { return RecordStart::Incomplete(HEADER_LEN) };
    let Some((of_len, rest)) = rest.split_first_chunk::<4>() else { return RecordStart::Incomplete(HEADER_LEN) };
    let number = u64::from_le_bytes(*len);
    if !(1..=RECORD_MAX).contains(&number) || checksum(len) != *of_len {
        return RecordStart::Damaged;
    }
    let len = number as usize;
    match rest.get(..len + 4).map(|record| record.split_at(len)) {
        Some((data, of_data)) if checksum(data) == of_data => RecordStart::Complete(data),
        Some(_) => RecordStart::Damaged,
        None => RecordStart::Incomplete(HEADER_LEN + len + 4),
    }
}

/// The masked CRC-32C of TensorFlow's records.
fn checksum(bytes: &[u8]) -> [u8; 4] {
    crc_fast::crc32_iscsi(bytes).rotate_right(15).wrapping_add(0xa282_ead8).to_le_bytes()
}
