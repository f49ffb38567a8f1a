//! Reads the settings of a user's program. They were not written for us, so an odd value costs only itself.

use serde_json::Value as Json;

use crate::scalars::scalar;
use crate::{ConfigError, Rules, YamlNode, read_root};

/// A document without its odd values.
#[derive(Debug, Default, PartialEq)]
pub struct SettingsDocument {
    pub values: Json,
    /// The keys of those values, such as `train.optimizer`.
    pub left_out: Vec<String>,
}

/// The last of two equal keys counts, as in PyYAML.
///
/// # Errors
/// PyYAML would refuse the text too.
pub fn parse(text: &str, name: &str) -> Result<SettingsDocument, ConfigError> {
    let rules = Rules { warn: Some(|_| ()), ..Rules::TYPED };
    let root = read_root(text, &name, rules, |_, root| Ok(root))?;
    let mut left_out = Vec::new();
    let values = plain_data(root, "", &mut left_out).unwrap_or_default();
    Ok(SettingsDocument { values, left_out })
}

/// `None` for an odd value. A list is one value, because its other items would change their places.
fn plain_data(node: YamlNode, prefix: &str, left_out: &mut Vec<String>) -> Option<Json> {
    match node {
        YamlNode::Odd(_) => None,
        YamlNode::Single(value) => Some(value.into()),
        YamlNode::Plain { text, .. } => Some(scalar(&text).map_or(Json::String(text), Json::from)),
        YamlNode::List(items) => {
            let mut inner = Vec::new();
            let list: Option<Json> = items.into_iter().map(|item| plain_data(item, "", &mut inner)).collect();
            list.filter(|_| inner.is_empty())
        }
        YamlNode::Map(map) => {
            let mut fields = serde_json::Map::new();
            for entry in map.entries {
                let path = format!("{prefix}{}", entry.key);
                match plain_data(entry.value, &format!("{path}."), left_out) {
                    Some(value) => drop(fields.insert(entry.key, value)),
                    None => left_out.push(path),
                }
            }
            Some(Json::Object(fields))
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_odd_value_costs_only_itself() {
        let text = "betas: !!python/tuple [1, 2]\nlr: 1\nlr: 2\nclip: -.inf\n\
            net: {size: 3, act: !!python/name:torch.relu '', own: &a [*a]}\nsteps: [1, !ref <x>]\n? [1]\n: 2\n";
        let found = parse(text, "f").unwrap();
        assert_eq!(found.values, json!({"betas": [1, 2], "lr": 2, "clip": {"f": "-inf"}, "net": {"size": 3}}));
        assert_eq!(found.left_out, ["net.act", "net.own", "steps", "(line 7)"]);
    }
}
