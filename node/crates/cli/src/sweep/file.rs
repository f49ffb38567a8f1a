//! Reads the file of a sweep. The keys that describe the job become options, and the others are the definition for the
//! node. Errors name the file and the line.

use std::path::{Path, PathBuf};

use proto::text::shell::Inserter;
use serde_json::Value as Json;

use crate::options::file::{Mistake, add, command, entries, option_of, text};
use crate::output::say;
use crate::settings::Variables;
use api::options::Options;
use api::options::entrances::SWEEP;
use api::sweep_definition::DefinitionError;
use client::error::ClientError;
use yaml::{Map, Plain, Rules, Value, YamlEntry};

/// The command of a file that has only a `program`.
const DEFAULT_COMMAND: [&str; 3] = ["${interpreter}", "${program}", "${args}"];
const RULES: Rules = Rules { plain, warn: Some(|text| say(&format!("fnode: warning: {text}"))), ..Rules::TYPED };

#[derive(Debug, Default)]
pub(crate) struct SweepFile {
    path: PathBuf,
    content: Map,
    pub(crate) options: Options,
    pub(super) definition: serde_json::Map<String, Json>,
    program: Option<String>,
    command: Vec<String>,
}

impl SweepFile {
    pub(crate) fn read(path: &Path) -> Result<Self, ClientError> {
        let content = yaml::read_map_with(path, RULES).map_err(|error| ClientError::Wrong(error.0))?;
        Self::of(path, content)
    }

    fn of(path: &Path, content: Map) -> Result<Self, ClientError> {
        let mut file = Self { path: path.to_owned(), ..Self::default() };
        for entry in content.entries.iter().filter(|entry| !entry.is_extension()) {
            file.add(entry).map_err(|Mistake { line, text }| file.refuse(line, &text))?;
        }
        Ok(Self { content, ..file })
    }

    fn add(&mut self, entry: &YamlEntry) -> Result<(), Mistake> {
        let mut add_option = |entry| add(&mut self.options, &SWEEP, entry, Path::new("."));
        match entry.key.as_str() {
            // Files for Weights & Biases have these keys.
            "description" | "entity" => {}
            "program" => self.program = Some(text(entry)?),
            "command" => self.command = command(entry)?,
            "resources" => {
                for entry in entries(entry)? {
                    if !add_option(entry)? {
                        return Err(Mistake::new(
                            entry,
                            "this is not a resource; use an option of fnode submit, such as cpus, memory or gpus",
                        ));
                    }
                }
            }
            _ if add_option(entry)? => {}
            key => drop(self.definition.insert(key.to_owned(), json(&entry.value, entry)?)),
        }
        Ok(())
    }

    /// The command of the trials: `given`, or else that of the file. Only the macros for parameters are left in it.
    pub(super) fn command(&self, given: &[String], variables: Variables<'_>) -> Result<Vec<String>, ClientError> {
        let default = DEFAULT_COMMAND.map(str::to_owned);
        let words = match (given, self.command.as_slice(), &self.program) {
            ([], [], None) => {
                let text = "the sweep has no command; add `program: train.py`, or write a command after --";
                return Err(self.refuse(None, text));
            }
            ([], [], Some(_)) => default.as_slice(),
            ([], words, _) | (words, ..) => words,
        };
        // Only assignments and options need the program `env`. Without it, the node sees that the command is Python.
        let words = match words {
            [env, next, ..] if env == "${env}" && !next.contains('=') && !next.starts_with('-') => &words[1..],
            words => words,
        };
        let resolved: Result<_, String> = words
            .iter()
            .zip(Inserter::for_command(words))
            .map(|(word, it)| self.resolve(word, it, variables))
            .collect();
        resolved.map_err(|text| match self.content.get("command") {
            Some(entry) if given.is_empty() => self.refuse(Some(entry.line), &text),
            _ => ClientError::Wrong(text),
        })
    }

    /// Checks that a script that the key `program` names is in the directory of the sweep.
    pub(super) fn check_program(&self, directory: &Path) -> Result<(), ClientError> {
        let is_missing = |program: &&String| {
            program.ends_with(".py") && !program.starts_with('/') && !directory.join(program).exists()
        };
        let Some(program) = self.program.as_ref().filter(is_missing) else { return Ok(()) };
        let text = format!(
            "there is no file {program} in {}; correct it, or name the directory after the file",
            directory.display()
        );
        Err(self.refuse(self.content.get("program").map(|entry| entry.line), &text))
    }

    /// Replaces the macros that do not depend on the trial.
    fn resolve(&self, word: &str, mut inserter: Inserter, variables: Variables<'_>) -> Result<String, String> {
        let (mut resolved, mut rest) = (String::new(), word);
        while let Some((before, name, after)) = next_macro(rest) {
            let value = match (name, name.strip_prefix("envvar:")) {
                ("env", _) => Some("env".to_owned()),
                ("interpreter", _) => Some("python".to_owned()),
                ("program", _) => {
                    Some(self.program.clone().ok_or("the command uses ${program}; add the key `program`")?)
                }
                (_, Some(variable)) => Some(
                    variables(variable)
                        .ok_or_else(|| format!("the command uses the variable {variable}, which is not set; set it"))?,
                ),
                _ => None,
            };
            let at = word.len() - rest.len() + before.len();
            let value = value.map_or_else(|| format!("${{{name}}}"), |value| inserter.value(at, &value));
            resolved.extend([before, value.as_str()]);
            rest = after;
        }
        Ok(inserter.finish(&(resolved + rest)))
    }

    /// Adds the line to an error about the definition.
    pub(super) fn locate(&self, error: &DefinitionError) -> ClientError {
        self.refuse(line_of(&self.content, &error.path), &format!("{error}; {}", error.hint))
    }

    /// Replaces a key of the definition by the value of an option.
    pub(super) fn replace(&mut self, key: &str, value: Option<u64>) {
        let Some(value) = value else { return };
        let is_replaced = |other: &str| other == key || (key, other) == ("max_trials", "run_cap");
        self.content.entries.retain(|entry| !is_replaced(&entry.key));
        self.definition.retain(|other, _| !is_replaced(other));
        self.definition.insert(key.to_owned(), value.into());
    }

    fn refuse(&self, line: Option<usize>, text: &str) -> ClientError {
        let line = line.map(|line| format!(":{line}")).unwrap_or_default();
        ClientError::Wrong(format!("{}{line}: {}", self.path.display(), text.replace('\n', " ")))
    }
}

/// Words and names stay as they are written. The search and the amounts have types.
fn plain(path: &[&str], text: &str) -> Plain {
    let is_text = |key: &str| ["program", "nodes"].contains(&key) || option_of(key).is_some_and(|it| !it.is_amount());
    match path {
        ["command", ..] | ["env", _] => Plain::AsWritten,
        ["resources", key, ..] | [key, ..] if is_text(key) && !yaml::is_null(text) => Plain::AsWritten,
        ["parameters", _] | ["parameters", .., "parameters", _] if text.is_empty() => {
            Plain::Refused("this parameter has no values; add them, remove it, or write null")
        }
        _ => Plain::Typed,
    }
}

/// The first `${name}` that is left in the command of a trial. Names in capitals are probably variables of a shell.
pub(super) fn unknown_macro(command: &[String]) -> Option<&str> {
    let macros =
        command.iter().flat_map(|word| std::iter::successors(next_macro(word), |(.., after)| next_macro(after)));
    macros.map(|(_, name, _)| name).find(|name| name.starts_with(char::is_lowercase))
}

/// The text before the first `${NAME}`, the name, and the text after it.
fn next_macro(text: &str) -> Option<(&str, &str, &str)> {
    let (before, rest) = text.split_once("${")?;
    let (name, after) = rest.split_once('}')?;
    Some((before, name, after))
}

/// The line of the last key on `path` that the file has.
fn line_of(map: &Map, path: &[String]) -> Option<usize> {
    let (key, rest) = path.split_first()?;
    let entry = map.get(key)?;
    Some(line_inside(&entry.value, rest).unwrap_or(entry.line))
}

fn line_inside(value: &Value, path: &[String]) -> Option<usize> {
    match value {
        Value::Map(map) => line_of(map, path),
        Value::List(items) => {
            let (index, rest) = path.split_first()?;
            let item = items.get(index.parse::<usize>().ok()?)?;
            let first_line = if let Value::Map(map) = item { map.entries.first().map(|it| it.line) } else { None };
            line_inside(item, rest).or(first_line)
        }
        _ => None,
    }
}

/// Converts a value that is inside `entry`.
fn json(value: &Value, entry: &YamlEntry) -> Result<Json, Mistake> {
    let number = |number: Option<serde_json::Number>| {
        let text = "the number is too large; use a smaller one, or put it in quotes";
        number.map(Json::Number).ok_or_else(|| Mistake::new(entry, text))
    };
    match value {
        Value::Null => Ok(Json::Null),
        Value::Bool(value) => Ok(Json::Bool(*value)),
        Value::Int(whole) => number(serde_json::Number::from_i128(*whole)),
        Value::Float(float) if float.is_finite() => Ok(Json::from(*float)),
        Value::Float(float) => Ok(api::track::number(*float)),
        Value::Text(text) => Ok(Json::String(text.clone())),
        Value::List(items) => items.iter().map(|item| json(item, entry)).collect(),
        Value::Map(map) => map.entries.iter().map(|it| Ok((it.key.clone(), json(&it.value, it)?))).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<SweepFile, String> {
        let Ok(Value::Map(content)) = yaml::parse_with(text, &"f", RULES) else { panic!("{text}") };
        SweepFile::of(Path::new("f"), content).map_err(|error| error.to_string())
    }

    fn command_of(text: &str) -> Result<String, String> {
        let variables = |name: &str| (name == "DATA").then(|| "/data".to_owned());
        read(text)?.command(&[], &variables).map(|words| words.join(" ")).map_err(|error| error.to_string())
    }

    #[test]
    fn the_macros_of_weights_and_biases_are_resolved() {
        for (text, command) in [
            ("program: t.py", "python t.py ${args}"),
            ("program: t.py\ncommand: ['${env}', '${interpreter}', '${program}', '${args}']", "python t.py ${args}"),
            ("command: ['${env}', A=1, run, 3, 1.0]", "env A=1 run 3 1.0"),
            ("x-a: &a 1.10\ncommand: [run, no, True, *a, 1_000, 1e5, ~, null]", "run no True 1.10 1_000 1e5 ~ null"),
            ("command: run --in=${envvar:DATA}/${set} ${", "run --in=/data/${set} ${"),
        ] {
            assert_eq!(command_of(text).as_deref(), Ok(command));
        }
    }

    #[test]
    fn mistakes_about_the_job_name_their_line() {
        for (text, line) in [
            ("seed: 1", "f: the sweep has no command"),
            ("\ncommand: ['${program}']", "f:2: the command uses ${program}"),
            ("command: ['${envvar:NONE}']", "f:1: the command uses the variable NONE"),
            ("command: a | b", "f:1: command: no shell reads this text"),
            ("command: [[a]]", "f:1: command: write a list of texts"),
            ("resources:\n  cpus: 1\n  gpu: 1", "f:3: gpu: this is not a resource"),
            ("resources:\n  memory: 16", "f:2: memory: the unit is missing"),
            ("env:\n  FNODE_TRIAL: 1", "f:2: FNODE_TRIAL: FNODE_TRIAL is set by the node"),
            ("retries: -1", "f:1: retries: write a number from 0 to 1000"),
            ("parameters:\n  x:\n    max: 99999999999999999999", "f:3: max: the number is too large"),
        ] {
            let error = command_of(text).unwrap_err();
            assert!(error.starts_with(line), "{text}: {error}");
        }
    }

    #[test]
    fn a_path_leads_to_the_nearest_line() {
        let file = read("a:\n  b:\n    - 1\n    - c: 1\n      d: 2\n").unwrap();
        let line = |path: &str| line_of(&file.content, &path.split('.').map(str::to_owned).collect::<Vec<_>>());
        let lines = ["a.none", "a.b.0", "a.b.1", "a.b.1.d", "a.b.7", "none"].map(line);
        assert_eq!(lines, [Some(1), Some(2), Some(4), Some(5), Some(2), None]);
    }
}
