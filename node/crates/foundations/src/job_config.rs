//! Reads `job.config.yaml` in the directory of a job and checks every key.

use std::path::Path;

use crate::job_values::{JobValues, ram_bytes};
use api::submit::GPUS_MAX;
use api::text::near::nearest;
use client::default_project::checked_name;
use yaml::text::{plain, shown};
use yaml::{ConfigError, Map, Plain, Rules, Value, YamlEntry};

/// Name of the file.
pub(crate) const FILE: &str = "job.config.yaml";
/// The log levels of the standard Python loggers. Foundations only knew the first three and printed nothing with the
/// others.
const LOG_LEVELS: [&str; 7] = ["DEBUG", "INFO", "ERROR", "WARNING", "WARN", "CRITICAL", "FATAL"];
/// Keys of `worker` that Foundations and its users used, with their types. Only the first two have an effect with
/// `fnode`.
const WORKER_KEYS: [(&str, ValueKind, &str); 11] = [
    ("environment", ValueKind::KeysOrList, "keys with values"),
    ("image", ValueKind::Text, "a text"),
    ("entrypoint", ValueKind::TextOrList, "a text or a list"),
    ("command", ValueKind::TextOrList, "a text or a list"),
    ("args", ValueKind::TextOrList, "a text or a list"),
    ("working_dir", ValueKind::Text, "a text"),
    ("volumes", ValueKind::KeysOrList, "keys with values"),
    ("resources", ValueKind::Keys, "keys with values"),
    ("mem_limit", ValueKind::Size, "a size"),
    ("shm_size", ValueKind::Size, "a size"),
    ("network_mode", ValueKind::Text, "a text"),
];
/// Other keys of `worker` that Docker's Python library accepts, and two keys of Kubernetes. Their types are not
/// checked.
const WORKER_MORE: &str = "auto_remove blkio_weight cap_add cap_drop cpu_count cpu_percent cpu_period cpu_quota \
    cpu_shares cpuset_cpus cpuset_mems detach device_requests devices dns dns_opt dns_search domainname extra_hosts \
    group_add healthcheck hostname init ipc_mode isolation labels links log_config mem_reservation mem_swappiness \
    memswap_limit name nano_cpus network network_disabled oom_kill_disable oom_score_adj pid_mode pids_limit platform \
    ports privileged publish_all_ports read_only remove restart_policy runtime security_opt stdin_open stop_signal \
    storage_opt sysctls tmpfs tty ulimits user userns_mode volume_driver volumes_from imagePullPolicy workingDir";

/// The type of a value.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ValueKind {
    Name,
    Text,
    Number,
    Whole,
    Keys,
    Bool,
    Size,
    TextOrList,
    KeysOrList,
}

/// Keys at the top level, with their types and the description of the type in errors. A null value counts as a
/// missing key.
const KEYS: [(&str, ValueKind, &str); 11] = [
    ("project_name", ValueKind::Name, "a text"),
    ("log_level", ValueKind::Text, "DEBUG, INFO, WARNING or ERROR"),
    ("entrypoint", ValueKind::Text, "a text"),
    ("ram", ValueKind::Number, "a number of gigabytes"),
    ("num_gpus", ValueKind::Whole, "a whole number"),
    ("params", ValueKind::Keys, "keys with values"),
    ("worker", ValueKind::Keys, "keys with values"),
    ("parallel_stages", ValueKind::Bool, "true or false"),
    // Keys of monitors.
    ("schedule", ValueKind::Keys, "keys with values"),
    ("monitor_name", ValueKind::Text, "a text"),
    ("mem_limit", ValueKind::Size, "a size"),
];

/// The content of the file. Missing keys are `None`.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct JobConfig {
    pub(crate) values: JobValues,
    pub(crate) log_level: Option<String>,
    pub(crate) entrypoint: Option<String>,
    pub(crate) params: Option<Map>,
    pub(crate) monitor_name: Option<String>,
    /// When a monitor runs.
    pub(crate) schedule: Option<Map>,
    /// Whether independent stages run at the same time. The Python package uses it.
    pub(crate) parallel_stages: Option<bool>,
    /// Environment variables for the job, in the order of the file.
    pub(crate) environment: Vec<(String, String)>,
    /// The container image in `worker`.
    pub(crate) image: Option<String>,
    /// The first key that may change what the job computes, and that fnode cannot follow. Only a lenient job ignores it.
    pub(crate) refusal: Option<String>,
}

/// Reads the configuration in the directory of a job. Without a file, all fields are `None`. Messages about ignored
/// keys are added to `warnings`.
pub(crate) fn read(directory: &Path, warnings: &mut Vec<String>) -> Result<JobConfig, ConfigError> {
    let mut config = JobConfig::default();
    let path = directory.join(FILE);
    if path.symlink_metadata().is_err() {
        return Ok(config);
    }
    let plain = |path: &[&str], _: &str| match path {
        ["worker", "environment", name] if *name != "-" => Plain::AsWritten,
        _ => Plain::Typed,
    };
    let found = yaml::read_map_with(&path, Rules { plain, ..Rules::TYPED })?;
    for entry in found.entries.iter().filter(|entry| !entry.is_extension()) {
        let YamlEntry { key, line, value } = entry;
        let place = format!("{}:{line}", path.display());
        let Some((_, kind, expected)) = KEYS.iter().find(|(known, ..)| known == key) else {
            let known: Vec<&str> = KEYS.iter().map(|(known, ..)| *known).collect();
            let cause = format!("{place}: `{key}` is not known{}", suggestion(key, &known));
            warnings.push(format!("{cause}; it is ignored"));
            config.refusal.get_or_insert(format!("{cause}; correct or remove it, or let it begin with x-"));
            continue;
        };
        if *value == Value::Null {
            continue;
        }
        check(value, *kind, expected, &place, &format!("`{key}`"))?;
        take(&mut config, entry, &path.display().to_string(), warnings)?;
    }
    Ok(config)
}

fn check(value: &Value, kind: ValueKind, expected: &str, place: &str, name: &str) -> Result<(), ConfigError> {
    if fits(kind, value) {
        return Ok(());
    }
    Err(ConfigError(format!("{place}: {name} is {}; write {expected}", shown(value))))
}

fn fits(kind: ValueKind, value: &Value) -> bool {
    match kind {
        ValueKind::Name => matches!(value, Value::Text(_) | Value::Int(_) | Value::Float(_)),
        ValueKind::Text => matches!(value, Value::Text(_)),
        ValueKind::Number => matches!(value, Value::Int(_) | Value::Float(_)),
        ValueKind::Whole => matches!(value, Value::Int(_)),
        ValueKind::Keys => matches!(value, Value::Map(_)),
        ValueKind::Bool => matches!(value, Value::Bool(_)),
        ValueKind::Size => matches!(value, Value::Text(_) | Value::Int(_)),
        ValueKind::TextOrList => matches!(value, Value::Text(_) | Value::List(_)),
        ValueKind::KeysOrList => matches!(value, Value::Map(_) | Value::List(_)),
    }
}

fn take(config: &mut JobConfig, entry: &YamlEntry, path: &str, warnings: &mut Vec<String>) -> Result<(), ConfigError> {
    let place = format!("{path}:{}", entry.line);
    let text = || plain(&entry.value);
    match (entry.key.as_str(), &entry.value) {
        ("project_name", _) => config.values.project_name = Some(checked_name(text(), &place)?),
        ("log_level", _) => config.log_level = Some(log_level(&entry.value, &place)?),
        ("entrypoint", _) => config.entrypoint = Some(text()),
        ("monitor_name", _) => config.monitor_name = Some(text()),
        ("ram", _) => {
            let ram = ram_bytes(number(&entry.value), &shown(&entry.value));
            config.values.ram_bytes = Some(ram.map_err(|what| ConfigError(format!("{place}: {what}")))?);
        }
        ("num_gpus", Value::Int(count)) => match u32::try_from(*count) {
            Ok(gpus @ 0..=GPUS_MAX) => config.values.num_gpus = Some(gpus),
            _ => {
                let what = format!("{place}: Invalid GPU quantity {count}: give a whole number from 0 to {GPUS_MAX}");
                return Err(ConfigError(what));
            }
        },
        ("params", Value::Map(params)) => config.params = Some(params.clone()),
        ("parallel_stages", Value::Bool(is_parallel)) => config.parallel_stages = Some(*is_parallel),
        ("worker", Value::Map(worker)) => {
            config.environment = environment(worker, path, warnings)?;
            let is_refused = |entry: &&YamlEntry| entry.value != Value::Null && changes_the_work(&entry.key);
            if let Some(YamlEntry { key, line, .. }) = worker.entries.iter().find(is_refused) {
                config.refusal.get_or_insert(format!("{path}:{line}: no job can have worker's `{key}`; remove it"));
            }
            config.image = worker.get("image").map(|entry| plain(&entry.value)).filter(|name| !name.is_empty());
        }
        ("schedule", Value::Map(schedule)) => config.schedule = Some(schedule.clone()),
        (key, _) => warnings.push(format!("{place}: `{key}` has no effect here; it is ignored")),
    }
    Ok(())
}

/// Whether a job without this key of `worker` may run something else, or see other files.
fn changes_the_work(key: &str) -> bool {
    let is_known =
        WORKER_KEYS.iter().any(|(known, ..)| *known == key) || WORKER_MORE.split_whitespace().any(|it| it == key);
    !is_known
        || ["entrypoint", "command", "args", "working_dir", "workingDir", "volumes", "volumes_from"].contains(&key)
}

fn log_level(value: &Value, place: &str) -> Result<String, ConfigError> {
    let level = plain(value).to_uppercase();
    if LOG_LEVELS.contains(&level.as_str()) {
        return Ok(level);
    }
    let what = format!("{place}: `log_level` is {}; write DEBUG, INFO, WARNING or ERROR", shown(value));
    Err(ConfigError(what))
}

fn number(value: &Value) -> f64 {
    match value {
        Value::Int(number) => *number as f64,
        Value::Float(number) => *number,
        _ => f64::NAN,
    }
}

/// The environment variables in `worker`. All other keys except `image` are ignored with a warning.
fn environment(worker: &Map, path: &str, warnings: &mut Vec<String>) -> Result<Vec<(String, String)>, ConfigError> {
    let mut variables = Vec::new();
    for YamlEntry { key, line, value } in &worker.entries {
        let place = format!("{path}:{line}");
        let known = WORKER_KEYS.iter().find(|(known, ..)| known == key);
        if let (Some((_, kind, expected)), false) = (known, *value == Value::Null) {
            check(value, *kind, expected, &place, &format!("worker's `{key}`"))?;
        }
        match (key.as_str(), value) {
            ("environment", Value::Null) | ("image", _) => {}
            // The format of Docker: a list of KEY=VALUE.
            ("environment", Value::List(items)) => {
                for item in items {
                    let Value::Text(pair) = item else {
                        let what = format!("{place}: a variable is {}; write NAME=VALUE", shown(item));
                        return Err(ConfigError(what));
                    };
                    let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
                    check_name(name, &place)?;
                    variables.push((name.to_owned(), value.to_owned()));
                }
            }
            ("environment", Value::Map(map)) => {
                for YamlEntry { key, line, value } in &map.entries {
                    let place = format!("{path}:{line}");
                    check_name(key, &place)?;
                    let value = variable(value, &place, key)?;
                    variables.push((key.clone(), value));
                }
            }
            _ if known.is_some() || WORKER_MORE.split_whitespace().any(|more| more == key) => warnings
                .push(format!("{place}: worker's `{key}` is ignored: jobs cannot set options of the container engine")),
            _ => {
                let names = WORKER_KEYS.map(|(name, ..)| name);
                warnings
                    .push(format!("{place}: worker's `{key}` is not known{}; it is ignored", suggestion(key, &names)));
            }
        }
    }
    Ok(variables)
}

/// Checks that every shell accepts the name.
fn check_name(name: &str, place: &str) -> Result<(), ConfigError> {
    let fits = |(at, one): (usize, char)| one == '_' || one.is_ascii_alphabetic() || (at > 0 && one.is_ascii_digit());
    if !name.is_empty() && name.chars().enumerate().all(fits) {
        return Ok(());
    }
    let name = shown(&Value::Text(name.to_owned()));
    let what = "use letters, digits and _, and do not begin with a digit";
    Err(ConfigError(format!("{place}: {name} cannot name a variable; {what}")))
}

/// Converts the value of an environment variable to text.
fn variable(value: &Value, place: &str, name: &str) -> Result<String, ConfigError> {
    match value {
        Value::List(_) | Value::Map(_) => {
            Err(ConfigError(format!("{place}: the variable `{name}` is {}; write a text", shown(value))))
        }
        Value::Bool(value) => Ok(value.to_string()),
        value => Ok(plain(value)),
    }
}

fn suggestion(key: &str, known: &[&str]) -> String {
    nearest(key, known.iter().copied()).map(|near| format!(", did you mean `{near}`?")).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use serde_json::{Value as Json, json};

    use super::*;
    use crate::params::AtlasParams;

    /// The result in the format of the expected files.
    fn as_read(directory: &Path) -> Json {
        let mut warnings = Vec::new();
        let path = directory.join(FILE).display().to_string();
        let known = |text: &str| text.replace(&path, "PATH");
        let config = match read(directory, &mut warnings) {
            Ok(config) => config,
            Err(error) => return json!({"error": known(&error.to_string())}),
        };
        let variables: serde_json::Map<String, Json> =
            config.environment.into_iter().map(|(name, value)| (name, Json::String(value))).collect();
        let params = config.params.as_ref().map(AtlasParams::from);
        json!({
            "project_name": config.values.project_name,
            "log_level": config.log_level,
            "entrypoint": config.entrypoint,
            "ram_bytes": config.values.ram_bytes,
            "num_gpus": config.values.num_gpus,
            "params": params.as_ref().map(|params| &params.file),
            "params_record": params.as_ref().and_then(|params| params.record.as_ref()),
            "environment": variables,
            "warnings": warnings.iter().map(|line| known(line)).collect::<Vec<_>>(),
        })
    }

    /// The expected result of `NAME.yaml` is in `NAME.json`. `FNODE_BLESS=1` writes it again.
    #[test]
    fn all_sample_configurations_have_the_expected_result() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../sdk/tests/configs");
        let mut cases: Vec<PathBuf> = std::fs::read_dir(&folder).unwrap().map(|entry| entry.unwrap().path()).collect();
        cases.retain(|path| path.extension().is_some_and(|extension| extension == "yaml"));
        cases.sort();
        assert!(cases.len() >= 10, "{cases:?}");
        let dir = tempfile::tempdir().unwrap();
        for case in cases {
            std::fs::copy(&case, dir.path().join(FILE)).unwrap();
            let result = as_read(dir.path());
            let expected = std::fs::read_to_string(case.with_extension("json")).unwrap_or_default();
            let expected: Json = serde_json::from_str(&expected).unwrap_or_default();
            if std::env::var_os("FNODE_BLESS").is_some() && result != expected {
                let text = format!("{}\n", serde_json::to_string_pretty(&result).unwrap());
                std::fs::write(case.with_extension("json"), text).unwrap();
            } else {
                assert_eq!(result, expected, "{}", case.display());
            }
        }
    }

    #[test]
    fn a_missing_file_gives_an_empty_configuration() {
        let dir = tempfile::tempdir().unwrap();
        let mut warnings = Vec::new();
        assert_eq!(read(dir.path(), &mut warnings), Ok(JobConfig::default()));
        assert_eq!(warnings, Vec::<String>::new());
    }
}
