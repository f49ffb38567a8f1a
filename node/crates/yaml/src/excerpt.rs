//! Writes a document again with only some of its keys. Values stay as they were written, because readers disagree about
//! what `1e-3` or `no` means.

use crate::{ConfigError, Rules, Value, YamlEntry, YamlNode, read_root};

/// Keys such as `train.rate`, and which of them a document has.
pub struct KeyChoice<'a> {
    wanted: &'a [&'a str],
    found: Vec<String>,
}

impl<'a> KeyChoice<'a> {
    #[must_use]
    pub fn new(wanted: &'a [&'a str]) -> Self {
        Self { wanted, found: Vec::new() }
    }

    /// Whether the entry with this dotted path is wanted, or lies above or below one that is.
    pub fn keeps(&mut self, path: &str) -> bool {
        let is_within =
            |path: &str, above: &str| path.strip_prefix(above).is_some_and(|it| it.is_empty() || it.starts_with('.'));
        self.found.extend(self.wanted.contains(&path).then(|| path.to_owned()));
        self.wanted.iter().any(|key| is_within(path, key) || is_within(key, path))
    }

    #[must_use]
    pub fn missing(&self) -> Option<&str> {
        self.wanted.iter().copied().find(|key| self.found.iter().all(|found| found != key))
    }
}

/// The result is JSON if `name` ends with `.json`.
///
/// # Errors
/// The document is invalid.
pub fn excerpt(text: &str, name: &str, keys: &mut KeyChoice<'_>) -> Result<String, ConfigError> {
    let mut root = read_root(text, &name, Rules::TYPED, |_, root| Ok(root))?;
    retain(&mut root, "", keys);
    check_plain(&root)?;
    let written = if name.ends_with(".json") { flow(&root) } else { block(&root, "\n", &Vec::from_iter(text.lines())) };
    Ok(format!("{}\n", written.trim_start()))
}

fn retain(node: &mut YamlNode, above: &str, keys: &mut KeyChoice<'_>) {
    if let YamlNode::Map(map) = node {
        map.entries.retain(|entry| keys.keeps(&format!("{above}{}", entry.key)));
        map.entries.iter_mut().for_each(|entry| retain(&mut entry.value, &format!("{above}{}.", entry.key), keys));
    }
}

fn check_plain(node: &YamlNode) -> Result<(), ConfigError> {
    match node {
        YamlNode::Odd(error) => Err(error.clone()),
        YamlNode::List(items) => items.iter().try_for_each(check_plain),
        YamlNode::Map(map) => map.entries.iter().try_for_each(|entry| check_plain(&entry.value)),
        YamlNode::Plain { .. } | YamlNode::Single(_) => Ok(()),
    }
}

fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

fn flow(node: &YamlNode) -> String {
    match node {
        YamlNode::Plain { text, .. } if !text.contains('\n') => text.clone(),
        YamlNode::Plain { text, .. } | YamlNode::Odd(ConfigError(text)) => quoted(text),
        YamlNode::Single(Value::Float(number)) => format!("!!float {number:?}"),
        YamlNode::Single(value) => serde_json::Value::from(value.clone()).to_string(),
        YamlNode::List(items) => format!("[{}]", Vec::from_iter(items.iter().map(flow)).join(", ")),
        YamlNode::Map(map) => {
            let entries = map.entries.iter().map(|entry| format!("{}: {}", quoted(&entry.key), flow(&entry.value)));
            format!("{{{}}}", Vec::from_iter(entries).join(", "))
        }
    }
}

/// `start` begins each line. The `lines` of the document show whether a key such as `1` had quotes.
fn block(node: &YamlNode, start: &str, lines: &[&str]) -> String {
    let below = |node| block(node, &format!("{start}  "), lines);
    let entry = |YamlEntry { key, line, value }: &YamlEntry<YamlNode>| {
        let is_plain = !key.is_empty()
            && lines.get(line - 1).is_some_and(|line| line.replace(" :", ":").contains(&format!("{key}:")));
        [start, &if is_plain { key.clone() } else { quoted(key) }, ":", &block(value, &format!("{start}  "), lines)]
            .concat()
    };
    match node {
        YamlNode::List(items) if !items.is_empty() => {
            items.iter().map(|item| [start, "-", &below(item)].concat()).collect()
        }
        YamlNode::Map(map) if !map.entries.is_empty() => map.entries.iter().map(entry).collect(),
        single => format!(" {}", flow(single)),
    }
}
