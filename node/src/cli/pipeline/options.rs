//! Reads the keys of a step as options of `fnode submit`. The parser of that command checks them, so a new option works
//! in pipelines without a change here.

use std::error::Error as _;
use std::path::Path;

use clap::error::ErrorKind;
use clap::{Arg, ArgAction, Args as _, Command, FromArgMatches as _};
use serde_json::Value as Json;

use super::file::GRAPH_KEYS;
use crate::cli::args::SubmitArgs;
use yaml::{Value, YamlEntry, truth};

/// Options that make no sense for a single step.
const LEFT_OUT: [&str; 6] = ["project", "follow", "wait", "propagate", "sbatch", "dry_run"];
/// Characters that have a meaning for a shell. A command with them must be written as a list.
const SHELL_CHARACTERS: [char; 11] = ['"', '\'', '\\', '|', '&', ';', '<', '>', '(', '`', '\n'];

/// What is wrong in a line of the file, and what to do.
pub(super) struct Mistake {
    pub(super) line: Option<usize>,
    pub(super) text: String,
}

impl Mistake {
    pub(super) fn new(entry: &YamlEntry, text: &str) -> Self {
        Self { line: Some(entry.line), text: format!("{}: {text}", entry.key) }
    }

    pub(super) fn anywhere(text: &str) -> Self {
        Self { line: None, text: text.to_owned() }
    }
}

/// The job of a step. Its keys replace the `defaults`, except that keys with values, such as `env`, are combined.
pub(super) fn job(step: &YamlEntry, defaults: &[YamlEntry], directory: &Path) -> Result<SubmitArgs, Mistake> {
    let mut parser = SubmitArgs::augment_args(Command::new("submit").no_binary_name(true));
    let known: Vec<Arg> =
        parser.get_arguments().filter(|arg| !LEFT_OUT.contains(&arg.get_id().as_str())).cloned().collect();
    let mut given: Vec<(&Arg, Vec<String>)> = Vec::new();
    let (mut words, mut dir) = (Vec::new(), directory.to_owned());
    for entry in flattened(defaults)?.into_iter().chain(flattened(entries(step)?)?) {
        let arg = find(entry, &known)?;
        match arg.get_long() {
            None if entry.key == "command" => words = command(entry)?,
            None => {
                dir = directory.join(text(entry)?);
                if !dir.is_dir() {
                    return Err(Mistake::new(entry, &format!("there is no directory {}; correct it", dir.display())));
                }
            }
            Some(long) => {
                let options = options(entry, arg, long, directory)?;
                let alone = options.iter().map(String::as_str).chain(["--", "true"]);
                // An option that needs another one is checked with all of them.
                let error = parser.try_get_matches_from_mut(alone).err();
                if let Some(error) = error.filter(|error| error.kind() != ErrorKind::MissingRequiredArgument) {
                    return Err(Mistake::new(entry, &reason(&error)));
                }
                let adds = matches!(entry.value, Value::Map(_)) && matches!(arg.get_action(), ArgAction::Append);
                given.retain(|(other, _)| adds || other.get_id() != arg.get_id());
                given.push((arg, options));
            }
        }
    }
    if words.is_empty() && given.iter().all(|(arg, _)| arg.get_id() != "image") {
        return Err(Mistake::new(step, "the step has no command; add `command: python train.py`"));
    }
    let all = given.iter().flat_map(|(_, options)| options).map(String::as_str).chain(["--", "true"]);
    let args = parser.try_get_matches_from_mut(all).and_then(|matches| SubmitArgs::from_arg_matches(&matches));
    Ok(SubmitArgs { dir, command: words, ..args.map_err(|error| Mistake::new(step, &reason(&error)))? })
}

/// The keys about the job. Those below `resources` count as well, because the files of sweeps have them there.
fn flattened(all: &[YamlEntry]) -> Result<Vec<&YamlEntry>, Mistake> {
    let mut found = Vec::new();
    for entry in all.iter().filter(|entry| !GRAPH_KEYS.contains(&entry.key.as_str()) && !entry.is_extension()) {
        found.extend(if entry.key == "resources" { entries(entry)? } else { std::slice::from_ref(entry) });
    }
    Ok(found)
}

/// Whether the key `nodes` gives their number, as in `2` or `2:4`. Otherwise it has their names or ids.
pub(crate) fn is_node_count(entry: &YamlEntry) -> bool {
    let is_number = |text: &str| (1..=3).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_digit());
    scalar(&entry.value).is_some_and(|text| text.splitn(2, ':').all(is_number))
}

/// The option for a key. `dataset` and `datasets` mean the same, and so do `gpu-memory` and `gpu_memory`.
fn find<'a>(entry: &YamlEntry, known: &'a [Arg]) -> Result<&'a Arg, Mistake> {
    let long = entry.key.replace('_', "-");
    let is_it = |arg: &&Arg| match entry.key.as_str() {
        "nodes" => arg.get_id() == if is_node_count(entry) { "node_count" } else { "nodes" },
        key => arg.get_id() == key || arg.get_long() == Some(long.as_str()),
    };
    known.iter().find(is_it).ok_or_else(|| {
        let keys = known.iter().map(|arg| arg.get_id().as_str()).chain(GRAPH_KEYS);
        let hint = match api::pipeline::nearest_key(&entry.key, keys) {
            Some(key) => format!("did you mean {key}?"),
            None => format!("use command, {}, or an option of fnode submit", GRAPH_KEYS.join(", ")),
        };
        Mistake::new(entry, &format!("this key is not known; {hint}"))
    })
}

/// The words of a command line that mean the same as the entry.
fn options(entry: &YamlEntry, arg: &Arg, long: &str, directory: &Path) -> Result<Vec<String>, Mistake> {
    let values = match (arg.get_action(), &entry.value) {
        (ArgAction::SetTrue, _) => {
            let is_set = truth(&text(entry)?).ok_or_else(|| Mistake::new(entry, "write true or false"))?;
            return Ok(is_set.then(|| format!("--{long}")).into_iter().collect());
        }
        (_, Value::Map(_)) if long == "params" => vec![json(&entry.value).to_string()],
        (_, Value::Text(file)) if long == "params" && !file.trim_start().starts_with('{') => {
            vec![directory.join(file).display().to_string()]
        }
        (ArgAction::Append, Value::Map(map)) => map
            .entries
            .iter()
            .map(|entry| Ok(format!("{}={}", entry.key, text(entry)?)))
            .collect::<Result<_, Mistake>>()?,
        (ArgAction::Append, _) => texts(entry)?,
        _ => vec![text(entry)?],
    };
    Ok(values.iter().map(|value| format!("--{long}={value}")).collect())
}

fn reason(error: &clap::Error) -> String {
    let whole = || {
        let text = error.to_string();
        let words = text.split("\n\n").next().unwrap_or_default().trim_start_matches("error:").split_whitespace();
        words.collect::<Vec<_>>().join(" ")
    };
    error.source().map_or_else(whole, ToString::to_string)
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

pub(super) fn command(entry: &YamlEntry) -> Result<Vec<String>, Mistake> {
    match &entry.value {
        Value::Text(text) if text.trim().contains(SHELL_CHARACTERS) => {
            Err(Mistake::new(entry, "no shell reads this text; write a list of arguments, such as [sh, -c, 'a | b']"))
        }
        Value::Text(text) => Ok(text.split_whitespace().map(str::to_owned).collect()),
        _ => texts(entry),
    }
}

pub(super) fn entries(entry: &YamlEntry) -> Result<&[YamlEntry], Mistake> {
    match &entry.value {
        Value::Map(map) => Ok(&map.entries),
        Value::Null => Ok(&[]),
        _ => Err(Mistake::new(entry, "write keys with values")),
    }
}

pub(super) fn text(entry: &YamlEntry) -> Result<String, Mistake> {
    scalar(&entry.value).ok_or_else(|| Mistake::new(entry, "write a single value"))
}

/// A list of single values, or one of them.
pub(super) fn texts(entry: &YamlEntry) -> Result<Vec<String>, Mistake> {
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
