//! Starts `fnode replica`, and lends it the YAML parser of the command line.

use std::process::ExitCode;

use super::atlas::yaml::{self, Value};

/// Runs the replica of a service that the environment describes.
#[must_use]
pub fn replica() -> ExitCode {
    ::replica::main(|text| yaml::parse(text, &"").ok().map(to_json))
}

fn to_json(value: Value) -> serde_json::Value {
    match value {
        Value::Null => serde_json::Value::Null,
        Value::Bool(flag) => flag.into(),
        Value::Int(number) => i64::try_from(number).ok().into(),
        Value::Float(number) => number.into(),
        Value::Text(text) => text.into(),
        Value::List(items) => items.into_iter().map(to_json).collect(),
        Value::Map(map) => map.entries.into_iter().map(|entry| (entry.key, to_json(entry.value))).collect(),
    }
}
