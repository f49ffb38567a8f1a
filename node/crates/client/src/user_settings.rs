//! The setting `withhold` of a user: the variables that no job gets. `foundations/_shell.py` reads it too.

use std::path::PathBuf;

use yaml::text::shown;
use yaml::{ConfigError, Value, read_map};

use crate::default_project::{SETTINGS, foundations_home};

const KEY: &str = "withhold";
/// It has names and patterns, with commas or spaces between them.
const VARIABLE: &str = "FOUNDATIONS_WITHHOLD";

/// The names and patterns of all sources together, so that the settings of a project cannot hide those of its user.
pub(crate) fn withheld() -> Result<Vec<String>, ConfigError> {
    let mut texts = Vec::from_iter(std::env::var(VARIABLE).ok());
    for path in [PathBuf::from("."), foundations_home()].map(|base| base.join(SETTINGS)) {
        if !path.is_file() {
            continue;
        }
        let settings = read_map(&path)?;
        let Some(entry) = settings.get(KEY) else { continue };
        let values = match &entry.value {
            Value::Null => Vec::new(),
            Value::List(items) => items.iter().collect(),
            value => vec![value],
        };
        for value in values {
            let Value::Text(text) = value else {
                let place = format!("{}:{}", path.display(), entry.line);
                return Err(ConfigError(format!("{place}: `{KEY}` has {}; write names in quotes", shown(value))));
            };
            texts.push(text.clone());
        }
    }
    Ok(texts.iter().flat_map(|text| text.split([',', ' '])).map(str::to_owned).collect())
}
