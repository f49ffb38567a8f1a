//! The keys of submitted files in YAML, JSON and TOML. A comparison shows those that differ. Those of a job's files of
//! settings are recorded at its submission, and count as its parameters.

use std::collections::{BTreeMap, BTreeSet};

use daemon::{NodeError, NodeHandle};
use proto::model::blob::FileKind;
use proto::{ContentId, GroupSpec, JobRole};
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
/// How the library for TOML passes a date on.
const TOML_DATE: &str = "$__toml_private_datetime";

/// Values by their nested keys, such as `train.depth`.
pub(crate) type FileSettings = BTreeMap<String, Value>;

fn ending(path: &str) -> &str {
    path.rsplit_once('.').map_or("", |(_, ending)| ending)
}

/// Whether a setting must not be copied into tables and exports. Of a nested key, only the last part counts.
pub(crate) fn is_secret(key: &str, value: &Value) -> bool {
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    proto::private::credential::credential_in(key.rsplit('.').next().unwrap_or(key), &text).is_some()
}

pub(crate) fn has_keys(path: &str) -> bool {
    ENDINGS.contains(&ending(path))
}

/// `None` if the file is not a valid mapping. A comparison then still shows its lines.
fn parse(path: &str, bytes: &[u8]) -> Option<FileSettings> {
    let bytes = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
    let document: Value = match ending(path) {
        "json" => serde_json::from_slice(bytes).ok()?,
        "toml" => toml::from_str(std::str::from_utf8(bytes).ok()?).ok()?,
        _ => yaml::parse_to_json(bytes, path).ok()?,
    };
    let Value::Object(top) = document else { return None };
    let (mut settings, mut open) = (FileSettings::new(), Vec::from_iter(top));
    while let Some((name, value)) = open.pop() {
        match value {
            Value::Object(mut fields) if fields.contains_key(TOML_DATE) => {
                settings.extend(fields.remove(TOML_DATE).map(|date| (name, date)));
            }
            Value::Object(fields) if !fields.is_empty() => {
                open.extend(fields.into_iter().map(|(key, value)| (format!("{name}.{key}"), value)));
            }
            value => settings.extend([(name, value)]),
        }
    }
    Some(settings)
}

/// Fetches a file of at most [`FILE_MAX`] bytes, and parses it.
pub(crate) async fn read(
    node: &NodeHandle,
    path: &str,
    (content, size): (ContentId, u64),
) -> Result<Option<FileSettings>, crate::error::ApiError> {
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
pub(crate) async fn of_job(node: &NodeHandle, spec: &GroupSpec) -> Result<FileSettings, crate::error::ApiError> {
    let is_plain = matches!(spec.role, JobRole::Plain | JobRole::Step { .. }) && spec.parent.is_none();
    let Some(bundle) = spec.bundle.filter(|_| is_plain && rights::foreign::has_only_own_files(spec)) else {
        return Ok(FileSettings::new());
    };
    let manifest = node.replication().fetch_manifest(bundle.manifest).await?;
    let mut paths = candidates(spec);
    paths.retain(|path| manifest.get(path).is_some());
    if !paths.is_empty() {
        // All readers of a job see its parameters.
        let named = Vec::from_iter(paths.iter().map(String::as_str));
        let private = daemon::private_files::among(node.replication(), node.blobs(), &manifest, &named).await?;
        paths.retain(|path| !private.contains(path));
    }
    let files: Vec<_> = paths.iter().filter_map(|path| manifest.get(path)).take(RECORDED_FILES_MAX).collect();
    let mut by_file = Vec::new();
    for file in files {
        let FileKind::File { content, size: size @ ..=FILE_MAX, .. } = file.kind else { continue };
        by_file.push((file.path.as_str(), read(node, &file.path, (content, size)).await?.unwrap_or_default()));
    }
    Ok(join(&by_file))
}

/// Only the program knows which of two files wins. So a key with two values gets the name of each file before it.
fn join(files: &[(&str, FileSettings)]) -> FileSettings {
    let (mut settings, mut room) = (FileSettings::new(), RECORDED_MAX);
    for (path, own) in files {
        for (key, value) in own.iter().filter(|(key, value)| !is_secret(key, value)) {
            let is_disputed = files.iter().any(|(_, other)| other.get(key).is_some_and(|theirs| theirs != value));
            let name = if is_disputed { format!("{path}.{key}") } else { key.clone() };
            if let Some(left) = room.checked_sub(name.len() + value.to_string().len() + r#""":,"#.len())
                && settings.insert(name, value.clone()).is_none()
            {
                room = left;
            }
        }
    }
    settings
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn all_formats_give_the_same_keys() {
        let wanted = json!({"day": "2026-01-02", "net.depth": 3, "net.sizes": [1, 2]});
        for (path, text) in [
            ("a.yml", "\u{feff}day: '2026-01-02'\r\nnet:\r\n  depth: 3 # trees\r\n  sizes: [1, 2]\r\n"),
            ("a.json", r#"{"day": "2026-01-02", "net": {"depth": 3, "sizes": [1, 2]}}"#),
            ("a.toml", "day = 2026-01-02\n[net]\ndepth = 3\nsizes = [1, 2]"),
        ] {
            assert_eq!(json!(parse(path, text.as_bytes())), wanted, "{path}");
        }
        assert_eq!([parse("a.json", b"[1]"), parse("a.yaml", b"a: [")], [None, None]);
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
