//! The project that a user has set for work that names none. It is a setting of Foundations, which all commands follow.

use std::path::PathBuf;

use yaml::text::shown;
use yaml::{ConfigError, Value, read_map};

/// The settings for scripts that are run directly, below the working directory or [`foundations_home`].
pub(crate) const SETTINGS: &str = "config/execution/default.config.yaml";
/// Key of the project for work that names none, and the variable that has precedence over it.
const DEFAULT_PROJECT: (&str, &str) = ("default_project", "FOUNDATIONS_DEFAULT_PROJECT");
/// Maximum length of the name of a project, in bytes.
const PROJECT_MAX: usize = 256;

/// `FOUNDATIONS_HOME`, or `~/.foundations`.
#[must_use]
pub fn foundations_home() -> PathBuf {
    let set = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let user = set("HOME").unwrap_or_default();
    match set("FOUNDATIONS_HOME") {
        Some(home) => home.strip_prefix("~").map(|below| user.join(below)).unwrap_or(home),
        None => user.join(".foundations"),
    }
}

pub fn read() -> Result<Option<String>, ConfigError> {
    let (key, variable) = DEFAULT_PROJECT;
    if let Some(name) = std::env::var(variable).ok().filter(|name| !name.is_empty()) {
        return checked_name(name, variable).map(Some);
    }
    let paths = [PathBuf::from("."), foundations_home()].map(|base| base.join(SETTINGS));
    let Some(path) = paths.into_iter().find(|path| path.is_file()) else { return Ok(None) };
    let settings = read_map(&path)?;
    let Some(entry) = settings.get(key) else { return Ok(None) };
    let place = format!("{}:{}", path.display(), entry.line);
    match &entry.value {
        Value::Null => Ok(None),
        Value::Text(name) => checked_name(name.clone(), &place).map(Some),
        value => Err(ConfigError(format!("{place}: `{key}` is {}; write a name in quotes", shown(value)))),
    }
}

/// Checks the name of a project. The daemon has the same rule, but this error has the file and the line.
pub fn checked_name(name: String, place: &str) -> Result<String, ConfigError> {
    let what = if name.is_empty() {
        "write a name, or remove the line".to_owned()
    } else if name.contains('/') || name == "." || name == ".." {
        "write a name without slashes, other than . and ..".to_owned()
    } else if name.len() > PROJECT_MAX {
        format!("it has more than {PROJECT_MAX} bytes")
    } else if name.chars().any(char::is_control) {
        "write one line of printable text".to_owned()
    } else {
        return Ok(name);
    };
    Err(ConfigError(format!("{place}: {} cannot name a project; {what}", shown(&Value::Text(name)))))
}
