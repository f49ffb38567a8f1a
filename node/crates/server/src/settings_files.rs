//! The keys of submitted files in YAML, JSON and TOML. A comparison shows those that differ. Those of a job's files of
//! settings are recorded at its submission, and count as its parameters.

use std::collections::{BTreeMap, BTreeSet};

use daemon::{NodeError, NodeHandle};
use local::project_file;
use proto::experiment::marks::MetricGoals;
use proto::model::blob::FileKind;
use proto::sweep::spelling::non_finite;
use proto::sweep::{Definition, Goal};
use proto::{ContentId, GroupSpec, JobRole, Manifest};
use serde_json::Value;

use crate::auth::blocking::blocking;
use crate::auth::rights;

/// A larger file holds data.
pub(crate) const FILE_MAX: u64 = 256 << 10;
/// Maximum size of the recorded settings of a job. Every node stores them.
const RECORDED_MAX: usize = 4 << 10;
const RECORDED_FILES_MAX: usize = 8;
const ENDINGS: [&str; 4] = ["yaml", "yml", "toml", "json"];
/// Files with these names have the settings of all jobs that start beside them.
const USUAL_NAMES: [&str; 2] = ["params", "config"];
/// A command also names JSON files with data or results. Those with settings have one of these words in their path.
const JSON_WORDS: [&str; 5] = ["conf", "cfg", "param", "arg", "setting"];
/// A value of this size goes alone if the settings are too large. Smaller ones go with their table.
const LARGE_VALUE: usize = 256;
/// Maximum number and length of the names of what was left out.
const LEFT_OUT_MAX: usize = 16;
const NAME_MAX: usize = 160;

/// Values by their nested keys, such as `train.depth`.
pub(crate) type FileSettings = BTreeMap<String, Value>;

#[derive(Debug, Default, PartialEq)]
pub(crate) struct RecordedSettings {
    pub(crate) values: FileSettings,
    /// The keys, tables and files that are not among them, for people.
    pub(crate) left_out: Vec<String>,
    pub(crate) goals: MetricGoals,
}

/// One of [`ENDINGS`], also for `CONFIG.YAML`. Empty for other files.
fn ending(path: &str) -> &'static str {
    let written = path.rsplit_once('.').map_or("", |(_, ending)| ending);
    ENDINGS.into_iter().find(|known| known.eq_ignore_ascii_case(written)).unwrap_or_default()
}

/// Whether a setting must not be copied into tables and exports. Of a nested key, only the last part counts.
pub(crate) fn is_secret(key: &str, value: &Value) -> bool {
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    proto::private::credential::credential_in(key.rsplit('.').next().unwrap_or(key), &text).is_some()
}

pub(crate) fn has_keys(path: &str) -> bool {
    ENDINGS.contains(&ending(path))
}

/// The keys of a file, and those whose values are no plain data. The error says why the file has none.
fn parse(path: &str, bytes: &[u8]) -> Result<RecordedSettings, String> {
    let text = proto::text::decode(bytes)?;
    let (document, left_out): (Value, _) = match ending(path) {
        "json" => {
            let as_parameter = |word: &str| api::track::number(word.parse().unwrap_or(f64::NAN)).to_string();
            let text = proto::text::replace_non_finite(&text, as_parameter);
            (serde_json::from_str(&text).map_err(|error| proto::text::explain_json(&text, &error))?, Vec::new())
        }
        "toml" => {
            let table = toml::from_str(&text).map_err(|error| project_file::explain_toml(&text, &error))?;
            (of_toml(toml::Value::Table(table)), Vec::new())
        }
        _ => {
            let document = yaml::settings::parse(&text, "").map_err(|error| format!("line {}", &error.0[1..]))?;
            (document.values, document.left_out)
        }
    };
    let top = match document {
        Value::Object(top) => top,
        _ if text.trim().is_empty() => serde_json::Map::new(),
        _ => return Err("it has no keys with values".to_owned()),
    };
    let (mut values, mut open) = (FileSettings::new(), Vec::from_iter(top));
    while let Some((name, value)) = open.pop() {
        let is_number = non_finite(&value).is_some();
        match value {
            Value::Object(fields) if !fields.is_empty() && !is_number => {
                open.extend(fields.into_iter().map(|(key, value)| (format!("{name}.{key}"), value)));
            }
            value => values.extend([(name, value)]),
        }
    }
    Ok(RecordedSettings { values, left_out, goals: MetricGoals::new() })
}

fn of_toml(value: toml::Value) -> Value {
    match value {
        toml::Value::String(text) => text.into(),
        toml::Value::Integer(number) => number.into(),
        toml::Value::Float(number) if number.is_finite() => number.into(),
        toml::Value::Float(number) => api::track::number(number),
        toml::Value::Boolean(flag) => flag.into(),
        toml::Value::Datetime(date) => date.to_string().into(),
        toml::Value::Array(items) => items.into_iter().map(of_toml).collect(),
        toml::Value::Table(table) => table.into_iter().map(|(key, value)| (key, of_toml(value))).collect(),
    }
}

/// Fetches a file of at most [`FILE_MAX`] bytes, and parses it.
pub(crate) async fn read(
    node: &NodeHandle,
    path: &str,
    (content, size): (ContentId, u64),
) -> Result<Result<RecordedSettings, String>, crate::error::ApiError> {
    node.replication().fetch_blobs(&[(content, size)], |_| {}).await?;
    let (node, path) = (node.clone(), path.to_owned());
    blocking(move || Ok::<_, NodeError>(parse(&path, &node.blobs().read_small(content, FILE_MAX)?))).await
}

/// The paths that may have the settings of a job.
fn candidates(spec: &GroupSpec) -> Vec<String> {
    let start = spec.options.chdir.as_ref().map(|dir| format!("{dir}/")).unwrap_or_default();
    let words = spec.command.iter().flat_map(|word| local::selection::words(word));
    let is_of_settings =
        |path: &&str| has_keys(path) && (ending(path) != "json" || JSON_WORDS.iter().any(|word| path.contains(word)));
    let mut paths: Vec<String> =
        words.filter(is_of_settings).map(|path| format!("{start}{}", path.trim_start_matches("./"))).collect();
    let has_named = !paths.is_empty();
    let with_keys = spec.options.files.iter().flatten().filter_map(|text| Some(text.split_once(':')?.0));
    paths.extend(with_keys.filter(|path| has_keys(path)).map(|path| path.trim_start_matches("./").to_owned()));
    // A command that names its file may not read the usual one at all.
    for name in USUAL_NAMES.into_iter().filter(|_| !has_named) {
        // `config.json` describes a model of Hugging Face.
        let endings = ENDINGS.into_iter().filter(|ending| (name, *ending) != ("config", "json"));
        paths.extend(endings.map(|ending| format!("{start}{name}.{ending}")));
    }
    let mut seen = BTreeSet::new();
    paths.retain(|path| seen.insert(path.clone()));
    paths
}

/// The settings of a job that is being submitted. A trial has the parameters of its sweep instead.
pub(crate) async fn of_job(node: &NodeHandle, spec: &GroupSpec) -> Result<RecordedSettings, crate::error::ApiError> {
    let objective = Definition::of(spec).and_then(|sweep| sweep.objective);
    let of_sweep =
        MetricGoals::from_iter(objective.map(|it| (it.metric, if it.goal == Goal::Maximize { 1 } else { -1 })));
    let Some(bundle) = spec.bundle.filter(|_| spec.parent.is_none() && rights::foreign::has_only_own_files(spec))
    else {
        return Ok(RecordedSettings { goals: of_sweep, ..RecordedSettings::default() });
    };
    let manifest = node.replication().fetch_manifest(bundle.manifest).await?;
    let is_plain = matches!(spec.role, JobRole::Plain | JobRole::Step { .. });
    let mut paths = if is_plain { candidates(spec) } else { Vec::new() };
    paths.retain(|path| manifest.get(path).is_some());
    if !paths.is_empty() {
        // All readers of a job see its parameters.
        let named = Vec::from_iter(paths.iter().map(String::as_str));
        let private = daemon::private_files::among(node.replication(), node.blobs(), &manifest, &named).await?;
        paths.retain(|path| !private.contains(path));
    }
    let (mut by_file, mut left_out) = (Vec::new(), Vec::new());
    for file in paths.iter().filter_map(|path| manifest.get(path)) {
        let FileKind::File { content, size, .. } = file.kind else { continue };
        let found = if by_file.len() == RECORDED_FILES_MAX {
            Err(format!("only {RECORDED_FILES_MAX} files are read"))
        } else if size > FILE_MAX {
            Err(format!("it has more than {}", proto::ByteSize(FILE_MAX)))
        } else {
            read(node, &file.path, (content, size)).await?
        };
        match found {
            Ok(settings) => {
                left_out.extend(settings.left_out.iter().map(|key| format!("{key} (no plain value)")));
                by_file.push((file.path.as_str(), settings.values));
            }
            Err(why) => left_out.push(format!("{} ({why})", file.path)),
        }
    }
    let mut settings = join(&by_file);
    settings.left_out.splice(..0, left_out);
    shrink(&mut settings);
    settings.goals = goals(node, &manifest).await?.into_iter().chain(of_sweep).collect();
    Ok(settings)
}

/// The goals that `fnode.toml` declares.
async fn goals(node: &NodeHandle, files: &Manifest) -> Result<MetricGoals, crate::error::ApiError> {
    let mut goals = MetricGoals::new();
    if let Some(&FileKind::File { content, size: size @ ..=FILE_MAX, .. }) =
        files.get(project_file::NAME).map(|it| &it.kind)
        && let Ok(settings) = read(node, project_file::NAME, (content, size)).await?
    {
        for (key, sign) in [("maximize", 1), ("minimize", -1)] {
            let names = settings.values.get(key).and_then(Value::as_array).into_iter().flatten();
            goals.extend(names.filter_map(Value::as_str).map(|name| (name.to_owned(), sign)));
        }
    }
    Ok(goals)
}

/// Only the program knows which value it takes. So a key has the path of its file, as in `config.yaml:lr`.
fn join(files: &[(&str, FileSettings)]) -> RecordedSettings {
    let mut settings = RecordedSettings::default();
    for (path, own) in files {
        for (key, value) in own {
            if is_secret(key, value) {
                settings.left_out.push(format!("{key} (a credential)"));
                continue;
            }
            settings.values.insert(format!("{path}:{key}"), value.clone());
        }
    }
    settings
}

/// Leaves out the largest tables and values, until the others fit into [`RECORDED_MAX`].
fn shrink(settings: &mut RecordedSettings) {
    let mut parts = BTreeMap::<String, (usize, Vec<String>)>::new();
    for (key, value) in &settings.values {
        let size = key.len() + value.to_string().len() + r#""":,"#.len();
        let table = key.rsplit_once('.').filter(|_| size < LARGE_VALUE).map(|(table, _)| format!("{table}.*"));
        let (total, keys) = parts.entry(table.unwrap_or_else(|| key.clone())).or_default();
        *total += size;
        keys.push(key.clone());
    }
    let mut parts = Vec::from_iter(parts);
    parts.sort_by_key(|(_, (size, _))| *size);
    let mut total: usize = parts.iter().map(|(_, (size, _))| size).sum();
    while total > RECORDED_MAX
        && let Some((name, (size, keys))) = parts.pop()
    {
        total -= size;
        for key in keys {
            settings.values.remove(&key);
        }
        settings.left_out.push(format!("{name} (too large)"));
    }
    let more = settings.left_out.len().saturating_sub(LEFT_OUT_MAX);
    settings.left_out =
        settings.left_out.iter().take(LEFT_OUT_MAX).map(|name| api::text::shortened(name, NAME_MAX)).collect();
    settings.left_out.extend((more > 0).then(|| format!("{more} more")));
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn all_formats_give_the_same_keys() {
        let wanted = json!({"clip": {"f": "inf"}, "day": "2026-01-02", "net.depth": 3, "net.sizes": [1, 2]});
        for (path, text) in [
            ("a.yml", "\u{feff}clip: .inf\r\nday: '2026-01-02'\r\nnet:\r\n  depth: 3 # trees\r\n  sizes: [1, 2]\r\n"),
            ("a.json", r#"{"clip": Infinity, "day": "2026-01-02", "net": {"depth": 3, "sizes": [1, 2]}}"#),
            ("A.TOML", "clip = inf\nday = 2026-01-02\n[net]\ndepth = 3\nsizes = [1, 2]"),
        ] {
            assert_eq!(json!(parse(path, text.as_bytes()).unwrap().values), wanted, "{path}");
        }
        assert_eq!(parse("a.json", b"[1]").unwrap_err(), "it has no keys with values");
        assert!(parse("a.yaml", b"a: b: c").unwrap_err().starts_with("line 1: "));
        assert!(parse("a.toml", b"a = 1\nb = c").unwrap_err().starts_with("line 2: "));
    }

    #[test]
    fn large_tables_and_values_go_first_and_are_named() {
        let names: String = (0..200).map(|number| format!("    {number}: class number {number}\n")).collect();
        let text = format!("data:\n  size: 8\n  names:\n{names}train:\n  rate: 1\n  prompt: {}", "a".repeat(5_000));
        let mut settings = parse("a.yaml", text.as_bytes()).unwrap();
        shrink(&mut settings);
        assert_eq!(json!(settings.values), json!({"data.size": 8, "train.rate": 1}));
        assert_eq!(settings.left_out, ["data.names.* (too large)", "train.prompt (too large)"]);
    }

    #[test]
    fn a_named_file_replaces_the_usual_ones_and_results_are_no_settings() {
        let of = |command: &str| {
            candidates(&GroupSpec::new(String::new(), String::new(), command.split(' ').map(str::to_owned).collect()))
        };
        assert_eq!(of("train --config=./nets/a.yaml --out metrics.json args.json"), ["nets/a.yaml", "args.json"]);
        assert_eq!(of("train --out metrics.json")[0], "params.yaml");
    }
}
