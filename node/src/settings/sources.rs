//! Finds the value of a setting by its key: in its option, or else in its variable, or else in `config.toml`. It notes
//! each value and its source for `fnode config show`.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::{Path, PathBuf};

use api::node::SettingInfo;
use api::text::duration::UNCLEAR_UNIT;
use toml::{Spanned, Value};

use super::{Variables, parsers};
use cli::args::StartArgs;
use cli::output::say;
use client::error::ClientError;
use client::text_file;

type ParsedSetting<T> = Result<T, String>;

pub(super) struct SettingSources<'a> {
    args: &'a StartArgs,
    variables: Variables<'a>,
    path: PathBuf,
    text: String,
    /// The keys of the file that nobody has asked for yet.
    file: BTreeMap<Spanned<String>, Value>,
    known: Vec<&'static str>,
    shown: Vec<SettingInfo>,
}

impl<'a> SettingSources<'a> {
    pub(super) fn new(path: PathBuf, args: &'a StartArgs, variables: Variables<'a>) -> Result<Self, ClientError> {
        let text = read_file(&path)?;
        let file: BTreeMap<Spanned<String>, Value> = toml::from_str(&text)
            .map_err(|error| mistake(&path, &text, error.span().map_or(0, |span| span.start), error.message()))?;
        let switches = ["mdns", "dial_only", "gateway_tls", "gpu_memory_check"];
        let mut switches = switches.into_iter().filter_map(|key| file.get_key_value(key));
        if let Some((key, _)) = switches.find(|(_, value)| !value.is_bool()) {
            return Err(mistake(&path, &text, key.span().start, "write true or false, without quotes"));
        }
        // A setting that was added at the end of the file must not become a label.
        let labels = file.get("labels").and_then(Value::as_table);
        if let Some((key, _)) = labels.into_iter().flatten().find(|(_, value)| !value.is_str()) {
            let what = format!("labels.{} in {} is no text", key.escape_debug(), path.display());
            return Err(ClientError::usage(what, "put its value in quotes, or move the line above [labels]"));
        }
        Ok(Self { args, variables, path, text, file, known: Vec::new(), shown: Vec::new() })
    }

    /// All settings that were read. Fails if the file has another one.
    pub(super) fn finish(self) -> Result<Vec<SettingInfo>, ClientError> {
        let Some(key) = self.file.keys().next() else { return Ok(self.shown) };
        let message = format!("unknown field `{}`, expected one of `{}`", key.get_ref(), self.known.join("`, `"));
        Err(mistake(&self.path, &self.text, key.span().start, &message))
    }

    pub(super) fn note(&mut self, key: &str, value: impl Display, origin: impl Display) {
        self.shown.push(SettingInfo {
            name: key.to_owned(),
            value: value.to_string(),
            origin: origin.to_string(),
            after_restart: None,
        });
    }

    /// The texts of a key that exists only in the file.
    pub(super) fn in_file(&mut self, key: &'static str) -> Option<Vec<String>> {
        self.known.push(key);
        self.file.remove(key).as_ref().map(texts)
    }

    pub(super) fn value<T: Display>(
        &mut self,
        key: &'static str,
        parse: impl Fn(&str) -> ParsedSetting<T>,
        default: T,
    ) -> Result<T, ClientError> {
        self.shown_as(key, parse, default, T::to_string)
    }

    pub(super) fn shown_as<T>(
        &mut self,
        key: &'static str,
        parse: impl Fn(&str) -> ParsedSetting<T>,
        default: T,
        show: impl Fn(&T) -> String,
    ) -> Result<T, ClientError> {
        self.pick(key, &|texts| parse(&texts.join(",")), default, &show)
    }

    /// A setting without a default. `absent` says what that means.
    pub(super) fn optional<T>(
        &mut self,
        key: &'static str,
        parse: impl Fn(&str) -> ParsedSetting<T>,
        show: impl Fn(&T) -> String,
        absent: &str,
    ) -> Result<Option<T>, ClientError> {
        self.shown_as(key, |text| parse(text).map(Some), None, |value| value.as_ref().map_or(absent.into(), &show))
    }

    pub(super) fn list<T>(
        &mut self,
        key: &'static str,
        parse: impl Fn(&str) -> ParsedSetting<T>,
        default: Vec<T>,
        show: impl Fn(&T) -> String,
    ) -> Result<Vec<T>, ClientError> {
        let parse = |texts: &[String]| texts.iter().filter(|text| !text.is_empty()).map(|text| parse(text)).collect();
        self.pick(key, &parse, default, &|all| all.iter().map(&show).collect::<Vec<_>>().join(","))
    }

    /// One of several words. The first is the default.
    pub(super) fn choice<T: Copy>(&mut self, key: &'static str, choices: &[(&str, T)]) -> Result<T, ClientError> {
        let names: Vec<&str> = choices.iter().map(|choice| choice.0).collect();
        let hint = format!("write {} or {}", names[..names.len() - 1].join(", "), names[names.len() - 1]);
        let parse = |text: &str| names.iter().position(|name| *name == text).ok_or(hint.clone());
        Ok(choices[self.shown_as(key, parse, 0, |&at| names[at].to_owned())?].1)
    }

    /// The table `env`, which exists only in the file. Its values are not shown, because they may be private.
    pub(super) fn job_variables(&mut self) -> Result<BTreeMap<String, String>, ClientError> {
        let (table, path) = (self.file.remove("env"), self.path.display().to_string());
        let refuse =
            |key: &str, why| ClientError::usage(format!("{} in {path} cannot be used", key.escape_debug()), why);
        let table = table
            .as_ref()
            .map(|it| it.as_table().ok_or_else(|| refuse("env", "write a table".to_owned())))
            .transpose()?;
        let read = |(name, value): (&String, _)| {
            parsers::job_variable(name, value).map_err(|why| refuse(&format!("env.{name}"), why))
        };
        let mut variables: BTreeMap<_, _> = table.into_iter().flatten().map(read).collect::<Result<_, _>>()?;
        // A variable that each job has for itself, such as TMPDIR, only applies to the node.
        let passed = |name: &String| parsers::job_variable(name, &std::env::var(name).ok()?.into()).ok();
        variables.extend(self.args.temporary.pass_env.iter().filter_map(passed));
        self.known.push("env");
        self.note("env", Vec::from_iter(variables.keys().cloned()).join(","), table.map_or("default", |_| &path));
        Ok(variables)
    }

    /// Returns the first value that exists, in the order of precedence. If its unit is unclear, the default counts:
    /// earlier releases started with such a value, and a guess could delete files.
    fn pick<T>(
        &mut self,
        key: &'static str,
        parse: &dyn Fn(&[String]) -> ParsedSetting<T>,
        default: T,
        show: &dyn Fn(&T) -> String,
    ) -> Result<T, ClientError> {
        let (variable, path) = (format!("FNODE_{}", key.to_uppercase()), self.path.display().to_string());
        let text = (self.variables)(&variable).filter(|text| !text.is_empty());
        let line = self.file.get_key_value(key).map(|(key, _)| self.text[..key.span().start].split('\n').count());
        let sources = [
            option(self.args, key).map(|(texts, flag)| (texts, flag.clone(), flag)),
            text.map(|text| (text.split(',').map(str::to_owned).collect(), format!("{variable}={text}"), variable)),
            self.in_file(key).map(|texts| (texts, format!("{key} in {path}"), path.clone())),
        ];
        let mut found = (default, "default".to_owned());
        if let Some((texts, whose, origin)) = sources.into_iter().flatten().next() {
            // Without these limits, nothing is removed.
            let is_limit = ["retention", "blobs_max", "cache_max"].contains(&key);
            match parse(&texts) {
                Ok(value) => found = (value, origin),
                Err(why) if why.starts_with(UNCLEAR_UNIT) || (is_limit && origin == path) => {
                    say(&format!("fnode: warning: {whose} is ignored: {why}"))
                }
                Err(why) => {
                    let place =
                        line.filter(|_| origin == path).map(|line| format!(" (line {line})")).unwrap_or_default();
                    return Err(ClientError::usage(format!("{whose} cannot be used"), why + &place));
                }
            }
        }
        self.note(key, show(&found.0), found.1);
        Ok(found.0)
    }
}

/// The texts that the option of a setting gives, and its name.
fn option(args: &StartArgs, key: &str) -> Option<(Vec<String>, String)> {
    let wanted = if key == "labels" { "label".to_owned() } else { key.replace('_', "-") };
    let (name, texts) = match key {
        "mdns" if args.no_mdns => ("no-mdns", vec!["no".to_owned()]),
        "dial_only" if args.dial_only => ("dial-only", vec!["yes".to_owned()]),
        _ => args.settings().into_iter().find(|(name, texts)| *name == wanted && !texts.is_empty())?,
    };
    Some((texts, format!("--{name}")))
}

/// A value in the file, as it would be written on the command line.
fn texts(value: &Value) -> Vec<String> {
    match value {
        Value::String(text) => vec![text.clone()],
        Value::Array(all) => all.iter().flat_map(texts).collect(),
        Value::Table(all) => all.iter().map(|(key, value)| format!("{key}={}", texts(value).join(","))).collect(),
        other => vec![other.to_string()],
    }
}

fn read_file(path: &Path) -> Result<String, ClientError> {
    let bytes = match std::fs::read(path) {
        Ok(bytes) => bytes,
        Err(error) if matches!(error.kind(), std::io::ErrorKind::NotFound | std::io::ErrorKind::NotADirectory) => {
            return Ok(String::new());
        }
        Err(source) => {
            let remedy = "change its permissions, or start with another --home";
            return Err(ClientError::File { verb: "read", path: path.to_owned(), source, remedy });
        }
    };
    text_file::decode(path, &bytes)
}

/// An error about the line of the file that has the byte `at`.
fn mistake(path: &Path, text: &str, at: usize, message: &str) -> ClientError {
    let line = text[..at].matches('\n').count() + 1;
    let source = text.lines().nth(line - 1).and_then(|source| source.split('#').next()).unwrap_or_default();
    if let Some(cause) = source.chars().find_map(proto::text::look_alike) {
        return ClientError::Wrong(format!("{} line {line}: {cause}", path.display()));
    }
    let what = format!("{} line {line}: {}", path.display(), message.replace('\n', " "));
    ClientError::usage(what, "correct the file; see the settings in docs/reference/settings.md")
}
