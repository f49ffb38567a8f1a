//! Reads the options of a job from the keys of a YAML file. Sweeps and the steps of pipelines use it.

use std::path::Path;

use api::options::{Entrance, JobOption, Options};
use serde_json::Value as Json;
use yaml::{Value, YamlEntry, truth};

/// Characters that have a meaning for a shell. A command with them must be written as a list.
const SHELL_CHARACTERS: [char; 11] = ['"', '\'', '\\', '|', '&', ';', '<', '>', '(', '`', '\n'];

/// What is wrong in a line of the file, and what to do.
pub(crate) struct Mistake {
    pub(crate) line: Option<usize>,
    pub(crate) text: String,
}

impl Mistake {
    pub(crate) fn new(entry: &YamlEntry, text: &str) -> Self {
        Self { line: Some(entry.line), text: format!("{}: {text}", entry.key) }
    }

    pub(crate) fn anywhere(text: &str) -> Self {
        Self { line: None, text: text.to_owned() }
    }
}

/// The option for a key. `dataset` and `datasets` mean the same, and so do `gpu-memory` and `gpu_memory`.
pub(crate) fn option_of(key: &str) -> Option<&'static JobOption> {
    let name = if key == "node_count" { "nodes".to_owned() } else { key.replace('_', "-") };
    JobOption::named(&name).or_else(|| JobOption::named(name.strip_suffix('s')?).filter(|it| it.is_repeatable()))
}

/// Adds an entry to `options`, and returns whether its key is an option. A list replaces earlier values, and keys with values are
/// added to them. A file with parameters is looked for in `directory`.
pub(crate) fn add(
    options: &mut Options,
    entrance: &Entrance,
    entry: &YamlEntry,
    directory: &Path,
) -> Result<bool, Mistake> {
    let key = if entry.key == "nodes" && !is_node_count(entry) { "node" } else { &entry.key };
    let Some(option) = option_of(key) else { return Ok(false) };
    let values = match &entry.value {
        _ if option.is_flag() => {
            vec![(entry, truth(&text(entry)?).map(|is_set| is_set.to_string()).unwrap_or_default())]
        }
        Value::Null if key == "name" => Vec::new(),
        Value::Map(_) if key == "params" => vec![(entry, json(&entry.value).to_string())],
        Value::Text(file) if key == "params" && !file.trim_start().starts_with('{') => {
            vec![(entry, directory.join(file).display().to_string())]
        }
        Value::Map(map) if option.is_repeatable() => {
            let value = |entry: &YamlEntry| if entry.value == Value::Null { Ok(String::new()) } else { text(entry) };
            map.entries
                .iter()
                .map(|entry| Ok((entry, format!("{}={}", entry.key, value(entry)?))))
                .collect::<Result<_, Mistake>>()?
        }
        _ if option.is_repeatable() => {
            options.clear(option);
            texts(entry)?.into_iter().map(|text| (entry, text)).collect()
        }
        _ => vec![(entry, text(entry)?)],
    };
    for (entry, text) in values {
        let added = super::completed(option, &text).and_then(|text| options.add(entrance, option, &text));
        added.map_err(|why| Mistake::new(entry, &why))?;
    }
    Ok(true)
}

/// Whether the key `nodes` gives their number, as in `2` or `2:4`. Otherwise it has their names or ids.
fn is_node_count(entry: &YamlEntry) -> bool {
    let is_number = |text: &str| (1..=3).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_digit());
    scalar(&entry.value).is_some_and(|text| text.splitn(2, ':').all(is_number))
}

/// Texts that are numbers, `true` or `false` become such values, because inserted parameters are always texts.
fn json(value: &Value) -> Json {
    match value {
        Value::Null => Json::Null,
        Value::List(items) => items.iter().map(json).collect(),
        Value::Map(map) => map.entries.iter().map(|entry| (entry.key.clone(), json(&entry.value))).collect(),
        single => {
            let text = scalar(single).unwrap_or_default();
            let parsed = serde_json::from_str::<Json>(&text).ok();
            parsed.filter(|value| value.is_number() || value.is_boolean()).unwrap_or(Json::String(text))
        }
    }
}

pub(crate) fn command(entry: &YamlEntry) -> Result<Vec<String>, Mistake> {
    match &entry.value {
        Value::Text(text) if text.trim().contains(SHELL_CHARACTERS) => {
            Err(Mistake::new(entry, "no shell reads this text; write a list of arguments, such as [sh, -c, 'a | b']"))
        }
        Value::Text(text) => Ok(text.split_whitespace().map(str::to_owned).collect()),
        _ => texts(entry),
    }
}

pub(crate) fn entries(entry: &YamlEntry) -> Result<&[YamlEntry], Mistake> {
    match &entry.value {
        Value::Map(map) => Ok(&map.entries),
        Value::Null => Ok(&[]),
        _ => Err(Mistake::new(entry, "write keys with values")),
    }
}

pub(crate) fn text(entry: &YamlEntry) -> Result<String, Mistake> {
    scalar(&entry.value).ok_or_else(|| Mistake::new(entry, "write a single value"))
}

/// A list of single values, or one of them.
pub(crate) fn texts(entry: &YamlEntry) -> Result<Vec<String>, Mistake> {
    let items = match &entry.value {
        Value::List(items) => items.as_slice(),
        Value::Null => &[],
        single => std::slice::from_ref(single),
    };
    let texts: Option<Vec<String>> = items.iter().map(scalar).collect();
    texts.ok_or_else(|| Mistake::new(entry, "write a list of texts; put a text with `: ` or brackets in quotes"))
}

fn scalar(value: &Value) -> Option<String> {
    match value {
        Value::Bool(value) => Some(value.to_string()),
        Value::Int(number) => Some(number.to_string()),
        Value::Float(number) => Some(format!("{number:?}")),
        Value::Text(text) => Some(text.clone()),
        Value::Null | Value::List(_) | Value::Map(_) => None,
    }
}
