//! Reads configuration files into values that know their lines. Aliases and merge keys are expanded, up to a limit.
//! Tags other than those of simple values, and several documents in a file, are errors with the file and the line.
//!
//! Plain words such as `yes` and `off` have the meaning of YAML 1.1, because these files were written for it.

mod excerpt;
mod scalars;
pub mod settings;
mod syntax;
pub mod text;

use std::collections::BTreeMap;
use std::fmt;
use std::io::Read as _;
use std::path::Path;

pub use excerpt::{KeyChoice, excerpt};
use granit_parser::{Event, Parser, ScalarStyle, Span, StrInput, Tag};
use scalars::{as_tagged, scalar};
pub use scalars::{is_null, truth};

/// Maximum size of a file, in bytes. Configuration is written by hand, so larger files are a mistake.
const SIZE_MAX: u64 = 1 << 20;
/// Maximum nesting depth.
const DEPTH_MAX: u32 = 64;
const TOO_DEEP: &str = "the nesting is deeper than 64 levels";
/// Maximum number of values that aliases may repeat. It allows a thousand runs that share a block of a hundred keys.
/// Without a limit, ten short lines could expand to billions of values.
const EXPANDED_MAX: usize = 100_000;
/// Maximum number of characters that aliases may repeat, because each repeated text is a copy.
const EXPANDED_CHARS_MAX: usize = 8 << 20;

/// A value of a document.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    Null,
    Bool(bool),
    Int(i128),
    Float(f64),
    Text(String),
    List(Vec<Value>),
    Map(Map),
}

/// A mapping, in the order of the file.
#[derive(Clone, Debug, PartialEq)]
pub struct Map<V = Value> {
    pub entries: Vec<YamlEntry<V>>,
}

/// A key with its value and its line. The first line is 1.
#[derive(Clone, Debug, PartialEq)]
pub struct YamlEntry<V = Value> {
    pub key: String,
    pub line: usize,
    pub value: V,
}

/// What becomes of a value without quotes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Plain {
    /// It may be a number, null, or a word such as `yes`.
    Typed,
    /// It stays a text, so that `1.10` is not `1.1`. Nothing at all is still null.
    AsWritten,
    /// It is an error with this cause and remedy.
    Refused(&'static str),
}

/// How one kind of file is read.
#[derive(Clone, Copy, Debug)]
pub struct Rules {
    /// Decides by the keys that lead to a value, and by its text. The key of a list's entry is `-`.
    pub plain: fn(&[&str], &str) -> Plain,
    /// With this, the last of two equal keys counts, as in PyYAML. Otherwise they are an error.
    pub warn: Option<fn(&str)>,
    /// Whether a no-break space is an error where it looks like syntax.
    pub checks_spaces: bool,
}

impl Rules {
    pub const TYPED: Self = Self { plain: |_, _| Plain::Typed, warn: None, checks_spaces: true };
}

/// Why a configuration file is invalid: one line that names the file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ConfigError(pub String);

impl YamlEntry {
    /// Whether the key begins with `x-`. As in Compose files, such a key only holds anchors.
    pub fn is_extension(&self) -> bool {
        self.key.starts_with("x-")
    }
}

impl<V> Default for Map<V> {
    fn default() -> Self {
        Self { entries: Vec::new() }
    }
}

impl<V> Map<V> {
    pub fn get(&self, key: &str) -> Option<&YamlEntry<V>> {
        self.entries.iter().find(|entry| entry.key == key)
    }

    /// Merges the keys from `<<` with the own keys. Later mappings replace values of earlier ones, and the own keys
    /// replace all. A key keeps its first position, as in a Python dictionary.
    fn with_merged(self, merged: Vec<Self>) -> Self {
        let mut places = BTreeMap::new();
        let mut all: Vec<YamlEntry<V>> = Vec::new();
        for entry in merged.into_iter().chain([self]).flat_map(|map| map.entries) {
            match places.get(&entry.key) {
                Some(&place) => all[place] = entry,
                None => {
                    places.insert(entry.key.clone(), all.len());
                    all.push(entry);
                }
            }
        }
        Self { entries: all }
    }
}

impl Map {
    /// The text below these nested keys. `None` if there is no such value, or if it has another type.
    pub fn text(&self, path: &[&str]) -> Option<&str> {
        match (&self.get(path.first()?)?.value, &path[1..]) {
            (Value::Text(text), []) => Some(text),
            (Value::Map(map), rest) => map.text(rest),
            _ => None,
        }
    }
}

impl Value {
    /// The type of the value, for errors.
    fn kind(&self) -> &'static str {
        match self {
            Self::Null => "nothing",
            Self::Bool(_) => "true or false",
            Self::Int(_) => "a number",
            Self::Float(_) => "a number",
            Self::Text(_) => "a text",
            Self::List(_) => "a list",
            Self::Map(_) => "keys with values",
        }
    }
}

/// Infinity and NaN get the form that all parameters have, such as `{"f": "inf"}`.
impl From<Value> for serde_json::Value {
    fn from(value: Value) -> Self {
        match value {
            Value::Null => Self::Null,
            Value::Bool(flag) => flag.into(),
            Value::Int(number) => i64::try_from(number).map_or_else(|_| number.to_string().into(), Self::from),
            Value::Float(number) if !number.is_finite() => serde_json::json!({ "f": text::float_text(number) }),
            Value::Float(number) => number.into(),
            Value::Text(text) => text.into(),
            Value::List(items) => items.into_iter().map(Self::from).collect(),
            Value::Map(map) => map.entries.into_iter().map(|entry| (entry.key, Self::from(entry.value))).collect(),
        }
    }
}

/// Parses the content of a file whose keys need no lines. Errors begin with `name`.
pub fn parse_to_json(bytes: &[u8], name: &str) -> Result<serde_json::Value, ConfigError> {
    parse_with(&decode(bytes, &name)?, &name, Rules { checks_spaces: false, ..Rules::TYPED }).map(Into::into)
}

fn decode(bytes: &[u8], name: &dyn fmt::Display) -> Result<String, ConfigError> {
    proto::text::decode(bytes).map_err(|why| ConfigError(format!("cannot read {name}: {why}")))
}

/// Reads the mapping in a file. An empty file is an empty mapping.
pub fn read_map(path: &Path) -> Result<Map, ConfigError> {
    read_map_with(path, Rules::TYPED)
}

pub fn read_map_with(path: &Path, rules: Rules) -> Result<Map, ConfigError> {
    let name = path.display();
    let refuse = |what: String| ConfigError(what);
    let unreadable = |error: std::io::Error| {
        let text = error.to_string().to_lowercase();
        refuse(format!("cannot read {name}: {}", text.split(" (os error").next().unwrap_or_default()))
    };
    let file = std::fs::File::open(path).map_err(unreadable)?;
    let mut bytes = Vec::new();
    file.take(SIZE_MAX + 1).read_to_end(&mut bytes).map_err(unreadable)?;
    if bytes.len() as u64 > SIZE_MAX {
        return Err(refuse(format!("{name} is larger than 1 MiB, the maximum for a configuration")));
    }
    match parse_with(&decode(&bytes, &name)?, &name, rules)? {
        Value::Null => Ok(Map::default()),
        Value::Map(map) => Ok(map),
        other => Err(refuse(format!("{name} contains {}; write keys with values", other.kind()))),
    }
}

/// Parses a document. Errors begin with `name`.
pub fn parse(text: &str, name: &dyn fmt::Display) -> Result<Value, ConfigError> {
    parse_with(text, name, Rules::TYPED)
}

pub fn parse_with(text: &str, name: &dyn fmt::Display, rules: Rules) -> Result<Value, ConfigError> {
    read_root(text, name, rules, |reader, root| reader.resolve(root, &[]))
}

fn read_root<T>(
    text: &str,
    name: &dyn fmt::Display,
    rules: Rules,
    finish: impl FnOnce(&YamlReader<'_>, YamlNode) -> Result<T, ConfigError>,
) -> Result<T, ConfigError> {
    let parser = Parser::new_from_str(text);
    let mut reader = YamlReader { parser, text, name, rules, anchors: BTreeMap::new(), expanded: Size::default() };
    let mut root = None;
    loop {
        let (event, span) = reader.next()?;
        match event {
            Event::StreamEnd { .. } => return finish(&reader, root.unwrap_or(YamlNode::Single(Value::Null))),
            Event::DocumentStart { .. } if root.is_some() => {
                return Err(reader.refuse_at(span.start.line(), "the file contains several documents; keep one"));
            }
            event if event.is_node() => root = Some(reader.value(event, &span, 0)?),
            _ => {}
        }
    }
}

/// A value whose texts without quotes have no type yet. That depends on their place, and an alias has several.
#[derive(Clone)]
enum YamlNode {
    Plain {
        text: String,
        line: usize,
    },
    Single(Value),
    List(Vec<YamlNode>),
    Map(Map<YamlNode>),
    /// Valid YAML that is no plain data, such as an object of Python. It is an error for whoever needs this value.
    Odd(ConfigError),
}

struct YamlReader<'a> {
    parser: Parser<'a, StrInput<'a>>,
    text: &'a str,
    name: &'a dyn fmt::Display,
    rules: Rules,
    /// Anchors by their number in the parser. `None` while the value of the anchor is being read.
    anchors: BTreeMap<usize, Option<Anchored>>,
    /// Size of everything that aliases have repeated so far.
    expanded: Size,
}

/// The value of an anchor.
struct Anchored {
    value: YamlNode,
    /// The text that an alias has as a key. `None` for lists and mappings, which cannot be keys.
    text: Option<String>,
    size: Size,
}

#[derive(Clone, Copy, Default)]
struct Size {
    values: usize,
    chars: usize,
    /// Number of levels below the value itself.
    depth: u32,
}

enum YamlKey {
    Text(String),
    /// `<<`: the keys of the value are merged into the mapping.
    Merge,
    /// A list or a mapping.
    Odd,
}

impl<'a> YamlReader<'a> {
    fn next(&mut self) -> Result<(Event<'a>, Span), ConfigError> {
        match self.parser.next_event() {
            Some(Ok(next)) => Ok(next),
            Some(Err(error)) => {
                let (line, what) = syntax::explain(self.text, &error);
                Err(self.refuse_at(line, &what))
            }
            None => Err(self.refuse_at(1, "the document ends early")),
        }
    }

    /// Gives types to the texts in `node`, to which the keys in `path` lead.
    fn resolve(&self, node: YamlNode, path: &[&str]) -> Result<Value, ConfigError> {
        let check = |text: &str, line| match syntax::false_space(text).filter(|_| self.rules.checks_spaces) {
            Some(what) => Err(self.refuse_at(line, &what)),
            None => Ok(()),
        };
        let below = |key: &str, node| self.resolve(node, &[path, &[key]].concat());
        match node {
            YamlNode::Single(value) => Ok(value),
            YamlNode::Odd(error) => Err(error),
            YamlNode::List(items) => {
                Ok(Value::List(items.into_iter().map(|item| below("-", item)).collect::<Result<_, _>>()?))
            }
            YamlNode::Map(map) => {
                let entries = map.entries.into_iter().map(|YamlEntry { key, line, value }| {
                    check(&key, line)?;
                    Ok(YamlEntry { value: below(&key, value)?, key, line })
                });
                Ok(Value::Map(Map { entries: entries.collect::<Result<_, ConfigError>>()? }))
            }
            YamlNode::Plain { text, line } => match (check(&text, line)?, (self.rules.plain)(path, &text)) {
                ((), Plain::Refused(why)) => Err(self.refuse_at(line, &format!("{}: {why}", path.join(".")))),
                ((), Plain::AsWritten) if !text.is_empty() => Ok(Value::Text(text)),
                _ => scalar(&text).ok_or_else(|| self.refuse_at(line, "the number is too large")),
            },
        }
    }

    /// Reads the value that begins with `event`.
    fn value(&mut self, event: Event<'a>, span: &Span, depth: u32) -> Result<YamlNode, ConfigError> {
        let line = span.start.line();
        if depth > DEPTH_MAX {
            return Err(self.refuse_at(line, TOO_DEEP));
        }
        let (value, anchor, text) = match event {
            Event::Alias { anchor_id, .. } => return self.expand(anchor_id, span, depth).map(|it| it.0),
            Event::Scalar { value, style: ScalarStyle::Plain { .. }, tag: None, .. } if value == "<<" => {
                return Ok(self.odd(line, "`<<` is a key; use quotes if it is a value"));
            }
            Event::Scalar { value, style, anchor_id, tag, .. } => {
                (self.scalar(&value, style, tag.as_deref(), line), anchor_id, Some(value.into_owned()))
            }
            Event::SequenceStart { anchor_id, tag, .. } => {
                self.anchors.insert(anchor_id, None);
                let list = self.list(depth)?;
                (self.tagged(list, tag.as_deref().filter(|tag| tag.original() != TUPLE), "seq", line), anchor_id, None)
            }
            Event::MappingStart { anchor_id, tag, .. } => {
                self.anchors.insert(anchor_id, None);
                let map = self.map(depth)?;
                (self.tagged(map, tag.as_deref(), "map", line), anchor_id, None)
            }
            _ => return Err(self.refuse_at(line, "a value is missing")),
        };
        // Without an anchor, the number is 0. No alias has this number.
        if anchor != 0 {
            self.anchors.insert(anchor, Some(Anchored::new(&value, text)));
        }
        Ok(value)
    }

    /// A list or a mapping with its tag, which must be the `fitting` one.
    fn tagged(&self, node: YamlNode, tag: Option<&Tag>, fitting: &str, line: usize) -> YamlNode {
        tag.filter(|tag| !tag.is_yaml_core_schema_tag(fitting)).map_or(node, |tag| self.odd_tag(tag, line))
    }

    fn list(&mut self, depth: u32) -> Result<YamlNode, ConfigError> {
        let mut items = Vec::new();
        loop {
            match self.next()? {
                (Event::SequenceEnd { .. }, _) => return Ok(YamlNode::List(items)),
                (event, span) => items.push(self.value(event, &span, depth + 1)?),
            }
        }
    }

    fn map(&mut self, depth: u32) -> Result<YamlNode, ConfigError> {
        let (mut map, mut lines, mut merged) = (Map::default(), BTreeMap::new(), Vec::new());
        loop {
            let (event, span) = self.next()?;
            if matches!(event, Event::MappingEnd { .. }) {
                return Ok(YamlNode::Map(map.with_merged(merged)));
            }
            let (key, line) = (self.key(event, &span, depth)?, span.start.line());
            if let YamlKey::Text(key) = &key
                && let Some(first) = lines.insert(key.clone(), line)
            {
                let twice = |remedy: &str| self.refuse_at(line, &format!("the key `{key}` exists twice; {remedy}"));
                let warn = self.rules.warn.ok_or_else(|| twice("keep one"))?;
                warn(&twice(&format!("the one in line {first} is ignored")).0);
            }
            let (event, at) = self.next()?;
            let mut value = self.value(event, &at, depth + 1)?;
            if let YamlNode::Plain { text, line: own } = &mut value
                && text.is_empty()
            {
                *own = line;
            }
            match key {
                YamlKey::Text(key) => map.entries.push(YamlEntry { key, line, value }),
                YamlKey::Merge => merged.extend(self.mergeable(value, line)?),
                YamlKey::Odd => {
                    let value = self.odd(line, "a list or a mapping cannot be a key; write a text");
                    map.entries.push(YamlEntry { key: format!("(line {line})"), line, value });
                }
            }
        }
    }

    fn key(&mut self, event: Event<'a>, span: &Span, depth: u32) -> Result<YamlKey, ConfigError> {
        let text = match &event {
            Event::Scalar { value, style: ScalarStyle::Plain { .. }, tag: None, .. } if value == "<<" => {
                return Ok(YamlKey::Merge);
            }
            // The depth is 0, because a key is a text and adds no level.
            Event::Alias { anchor_id, .. } => {
                return Ok(self.expand(*anchor_id, span, 0)?.1.map_or(YamlKey::Odd, YamlKey::Text));
            }
            Event::Scalar { value, .. } => Some(value.to_string()),
            _ => None,
        };
        self.value(event, span, depth + u32::from(text.is_none()))?;
        Ok(text.map_or(YamlKey::Odd, YamlKey::Text))
    }

    /// The mappings of a merge key, in the order in which they are merged.
    fn mergeable(&self, value: YamlNode, line: usize) -> Result<Vec<Map<YamlNode>>, ConfigError> {
        let values = if let YamlNode::List(values) = value { values } else { vec![value] };
        let map = |value| match value {
            YamlNode::Map(map) => Ok(map),
            YamlNode::Odd(error) => Err(error),
            _ => Err(self.refuse_at(line, "`<<` needs a mapping or a list of mappings")),
        };
        values.into_iter().rev().map(map).collect()
    }

    /// The value of an alias at the depth `depth`, and its text as a key. Returns an error if the limits are exceeded.
    fn expand(&mut self, anchor: usize, span: &Span, depth: u32) -> Result<(YamlNode, Option<String>), ConfigError> {
        let line = span.start.line();
        let Some(Some(anchored)) = self.anchors.get(&anchor) else {
            let name = syntax::name_at(self.text, span.start.index());
            return Ok((self.odd(line, &format!("`*{name}` is inside `&{name}`; write the value instead")), None));
        };
        self.expanded.values += anchored.size.values;
        self.expanded.chars += anchored.size.chars;
        if self.expanded.values > EXPANDED_MAX {
            return Err(self.refuse_at(line, &format!("aliases expand to more than {EXPANDED_MAX} values")));
        }
        if self.expanded.chars > EXPANDED_CHARS_MAX {
            return Err(self.refuse_at(line, "aliases expand to more than 8 MiB of text"));
        }
        if depth + anchored.size.depth > DEPTH_MAX {
            return Err(self.refuse_at(line, TOO_DEEP));
        }
        Ok((anchored.value.clone(), anchored.text.clone()))
    }

    /// The value of a text. It depends on the quotes, or on the tag.
    fn scalar(&self, text: &str, style: ScalarStyle, tag: Option<&Tag>, line: usize) -> YamlNode {
        match (tag, style) {
            (Some(tag), _) => match name_of(tag).and_then(|name| as_tagged(text, name)) {
                Some(value) => YamlNode::Single(value),
                None => self.odd_tag(tag, line),
            },
            // The parser reports a missing value as `~`.
            (None, ScalarStyle::Plain { implicit: true, .. }) => YamlNode::Plain { text: String::new(), line },
            (None, ScalarStyle::Plain { .. }) => YamlNode::Plain { text: text.to_owned(), line },
            (None, _) => YamlNode::Single(Value::Text(text.to_owned())),
        }
    }

    fn odd_tag(&self, tag: &Tag, line: usize) -> YamlNode {
        if let Some(name) = name_of(tag) {
            return self.odd(line, &format!("the value does not match the tag !!{name}"));
        }
        let all = TAGS.map(|tag| format!("!!{tag}")).join(", ");
        self.odd(line, &format!("the tag {} is not supported; use one of {all}", tag.original()))
    }

    fn odd(&self, line: usize, what: &str) -> YamlNode {
        YamlNode::Odd(self.refuse_at(line, what))
    }

    fn refuse_at(&self, line: usize, what: &str) -> ConfigError {
        ConfigError(format!("{}:{line}: {}", self.name, what.replace('\n', " ")))
    }
}

impl Anchored {
    fn new(value: &YamlNode, text: Option<String>) -> Self {
        let size = Size::of(value);
        // No copy is needed for a value that is larger than the limit, because an alias to it is an error.
        let is_usable = size.values <= EXPANDED_MAX && size.chars <= EXPANDED_CHARS_MAX;
        Self { value: if is_usable { value.clone() } else { YamlNode::Single(Value::Null) }, text, size }
    }
}

impl Size {
    fn of(value: &YamlNode) -> Self {
        let inner: Vec<Self> = match value {
            YamlNode::List(items) => items.iter().map(Self::of).collect(),
            YamlNode::Map(map) => map.entries.iter().map(|entry| Self::of(&entry.value)).collect(),
            _ => Vec::new(),
        };
        let own = match value {
            YamlNode::Plain { text, .. } | YamlNode::Single(Value::Text(text)) => text.chars().count(),
            YamlNode::Map(map) => map.entries.iter().map(|entry| entry.key.chars().count()).sum(),
            _ => 0,
        };
        Self {
            values: 1 + inner.iter().map(|size| size.values).sum::<usize>(),
            chars: own + inner.iter().map(|size| size.chars).sum::<usize>(),
            depth: inner.iter().map(|size| size.depth + 1).max().unwrap_or(0),
        }
    }
}

/// `None` unless it is one of [`TAGS`].
fn name_of(tag: &Tag) -> Option<&'static str> {
    TAGS.into_iter().find(|known| tag.is_yaml_core_schema_tag(known))
}

/// `yaml.dump` writes it before a list.
const TUPLE: &str = "!!python/tuple";
/// Supported tags: those of Python's safe YAML loader that can occur in parameters. They cannot execute code.
const TAGS: [&str; 7] = ["str", "int", "float", "bool", "null", "map", "seq"];

#[cfg(test)]
mod tests {
    use super::*;
    use fixtures::attack::attack_lenient;

    fn of(text: &str) -> Value {
        let Value::Map(map) = parse(&format!("k: {text}"), &"f.yaml").unwrap() else { panic!("{text}") };
        map.entries[0].value.clone()
    }

    fn refused(text: &str) -> String {
        parse(text, &"f.yaml").expect_err(text).to_string()
    }

    #[test]
    fn scalars_have_the_types_of_yaml_1_1() {
        let text = |text: &str| Value::Text(text.to_owned());
        for (given, wanted) in [
            ("1", Value::Int(1)),
            ("-7", Value::Int(-7)),
            ("0x10", Value::Int(16)),
            ("1_000", Value::Int(1_000)),
            ("1.5", Value::Float(1.5)),
            ("1e3", Value::Float(1_000.0)),
            ("-.5", Value::Float(-0.5)),
            (".inf", Value::Float(f64::INFINITY)),
            ("true", Value::Bool(true)),
            ("No", Value::Bool(false)),
            ("~", Value::Null),
            ("", Value::Null),
            ("text", text("text")),
            ("'1'", text("1")),
            ("\"a\\tb\"", text("a\tb")),
            ("'it''s'", text("it's")),
            ("http://h:1/x", text("http://h:1/x")),
            ("0123", text("0123")),
            ("1.2.3", text("1.2.3")),
            ("a#b", text("a#b")),
            ("a # b", text("a")),
            ("128G", text("128G")),
            ("nO", text("nO")),
            ("1e", text("1e")),
            ("_1", text("_1")),
        ] {
            assert_eq!(of(given), wanted, "{given}");
        }
    }

    #[test]
    fn slips_that_pyyaml_accepts_are_read() {
        for (given, clean) in
            [("\n  a: [1,\n  2,\n3\n]", "\n  a: [1, 2, 3]"), ("\"a\nb\"", "a b"), ("!!python/tuple [1, 2]", "[1, 2]")]
        {
            assert_eq!(of(given), of(clean), "{given}");
        }
    }

    #[test]
    fn the_place_of_an_alias_decides_its_type() {
        let plain = |path: &[&str], _: &str| if path == ["b", "-"] { Plain::AsWritten } else { Plain::Typed };
        let value = parse_with("a: &a [1.10, ~]\nb: *a", &"f", Rules { plain, ..Rules::TYPED }).unwrap();
        assert_eq!(serde_json::Value::from(value), serde_json::json!({"a": [1.1, null], "b": ["1.10", "~"]}));
    }

    #[test]
    fn keys_keep_their_lines_and_their_order() {
        let Value::Map(map) = parse("# c\nz: 1\n\nb:\n  c: 2\n", &"f").unwrap() else { panic!() };
        let lines: Vec<_> = map.entries.iter().map(|entry| (entry.key.as_str(), entry.line)).collect();
        assert_eq!(lines, [("z", 2), ("b", 4)]);
        let Value::Map(inner) = &map.get("b").unwrap().value else { panic!() };
        assert_eq!(inner.get("c").unwrap().line, 5);
    }

    #[test]
    fn unsupported_yaml_is_refused_with_file_and_line() {
        for (text, line) in [
            ("ä: 1\nb: *x", "f.yaml:2: there is no `&x` before `*x`; write the value, or use quotes"),
            ("a: &x [1, *x]", "f.yaml:1: `*x` is inside `&x`; write the value instead"),
            ("a: !!python/object:os.system x", "f.yaml:1: the tag !!python/object:os.system is not supported"),
            ("a: !local x", "f.yaml:1: the tag !local is not supported"),
            ("a: !!int x", "f.yaml:1: the value does not match the tag !!int"),
            ("a: !!map [1]", "f.yaml:1: the value does not match the tag !!map"),
            ("a: <<", "f.yaml:1: `<<` is a key"),
            ("<<: 1", "f.yaml:1: `<<` needs a mapping or a list of mappings"),
            ("a: &x [1]\n*x : 1", "f.yaml:2: a list or a mapping cannot be a key"),
            ("a: 1\na: 2", "f.yaml:2: the key `a` exists twice"),
            ("a: {b: 1, b: 2}", "f.yaml:1: the key `b` exists twice"),
            ("a: 1\n---\nb: 2", "f.yaml:2: the file contains several documents; keep one"),
            ("a: [1, 2\n", "f.yaml:1: a comma or the closing `]` is missing"),
            ("a: {b: 1\n", "f.yaml:1: a comma or the closing `}` is missing"),
            ("a: \"x\n", "f.yaml:1: the closing quote is missing"),
            ("a: 'x' y\n", "f.yaml:1: there is text after the closing quote"),
            ("a: {b:[1]}", "f.yaml:1: a space is missing after the colon"),
            ("a: 'x'#y", "f.yaml:1: a space is missing before `#`"),
            ("a: [-]", "f.yaml:1: a single `-` between brackets needs quotes"),
            ("a: \"\\q\"", "f.yaml:1: the text contains an unknown escape sequence; write a backslash as \\\\"),
            ("a:\n\tb: 1", "f.yaml:2: a tab is not allowed here; use spaces"),
            ("a: b: c", "f.yaml:1: `: ` is not allowed here; check the indentation, or put the value in quotes"),
            ("a: 1\n b: 2", "f.yaml:2: `: ` is not allowed here"),
            ("- 1\nb: 2", "f.yaml:2: a list entry, which begins with `- `, is expected here"),
            ("a: [1] y", "f.yaml:1: a key is expected here"),
            ("a: 1\nb\nc: 2", "f.yaml:2: a key needs a colon"),
            ("a: *\n", "f.yaml:1: `*` and `&` need a name after them"),
            ("a: 1\nb:\u{a0}2\nc: 3", "f.yaml:2: there is a no-break space (U+00A0); replace it with a space"),
            ("a:\n\u{a0}\u{a0}b: 2", "f.yaml:2: there is a no-break space"),
            ("a: [1,\u{a0}2]", "f.yaml:1: there is a no-break space"),
            ("a: [b, ‘${c}’]", "f.yaml:1: there is a typographic quotation mark"),
            ("a: [b, ${c}]", "f.yaml:1: a comma or the closing `]` is missing; between brackets, put"),
            ("a: @x", "f.yaml:1: a value cannot begin with this character; put it in quotes"),
        ] {
            assert!(refused(text).starts_with(line), "{text}: {}", refused(text));
        }
        let deep = refused(&format!("a: {}{}", "[".repeat(100), "]".repeat(100)));
        assert_eq!(deep, "f.yaml:1: the nesting is deeper than 64 levels");
        assert!(refused(&format!("{}x", "- ".repeat(100))).ends_with("the nesting is deeper than 64 levels"));
        assert!(refused(&"[".repeat(200_000)).starts_with("f.yaml:1: "));
    }

    #[test]
    fn aliases_are_limited_in_number_size_and_depth() {
        let list = format!("a: &a [{}1]\n", "1, ".repeat(998));
        let of = |count: usize| format!("{list}b: [{}*a]", "*a, ".repeat(count - 1));
        assert!(parse(&of(100), &"f").is_ok());
        assert_eq!(refused(&of(101)), "f.yaml:2: aliases expand to more than 100000 values");
        let text = format!("a: &a {}\n", "x".repeat(1 << 19));
        let of = |count: usize| format!("{text}b: [{}*a]", "*a, ".repeat(count - 1));
        assert!(parse(&of(16), &"f").is_ok());
        assert_eq!(refused(&of(17)), "f.yaml:2: aliases expand to more than 8 MiB of text");
        let deep = format!("a: &a {}{}\n", "[".repeat(33), "]".repeat(33));
        let of = |count| format!("{deep}b: {}*a{}", "[".repeat(count), "]".repeat(count));
        assert!(parse(&of(31), &"f").is_ok());
        assert_eq!(refused(&of(32)), "f.yaml:2: the nesting is deeper than 64 levels");
    }

    #[test]
    fn errors_about_files_are_one_line() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("f.yaml");
        let read = |bytes: &[u8]| {
            std::fs::write(&file, bytes).unwrap();
            read_map(&file).map_err(|error| error.to_string().replace(&file.display().to_string(), "F"))
        };
        assert_eq!(read(b"- 1"), Err("F contains a list; write keys with values".to_owned()));
        assert_eq!(read(b"a: \xfc"), Err("cannot read F: line 1 is not UTF-8 text; save it as UTF-8".to_owned()));
        assert_eq!(read(&[b'#'; 2 << 20]), Err("F is larger than 1 MiB, the maximum for a configuration".to_owned()));
        assert_eq!(read("\u{feff}# nothing\n".as_bytes()), Ok(Map::default()));
        let missing = read_map(Path::new("/no/such")).unwrap_err().to_string();
        assert_eq!(missing, "cannot read /no/such: no such file or directory");
    }

    #[test]
    fn every_text_gives_a_value_or_an_error() {
        let text = "a: &b [1, {b: 'x'}]\nj: *b\nk: &k {l: !!str 1}\nm: {<<: *k}\n\"c d\": |\n  text\ne:\n- 2\n- ~\n? g\n: -1.5e3\nh: 0x1f # i\n";
        attack_lenient("YAML", text.as_bytes(), 2_000, |bytes| match parse(&String::from_utf8_lossy(bytes), &"f") {
            Ok(_) => true,
            Err(error) => {
                let line = error.to_string();
                assert!(line.starts_with("f:") && !line.contains('\n'), "{line:?}");
                false
            }
        });
    }
}
