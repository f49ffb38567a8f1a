//! A value of a definition together with its path, so that every error can say where it is.

use proto::model::track::NAME_MAX;
use proto::sweep::spelling::non_finite;
use serde_json::Value;

use super::{DefinitionError, Result};

/// Maximum number of characters of the user's text in a message.
const SHOWN_MAX: usize = 100;
/// Maximum number of alternatives in a hint.
const LISTED_MAX: usize = 14;

#[derive(Clone, Debug)]
pub(super) struct Field<'a> {
    pub(super) value: &'a Value,
    path: Vec<String>,
}

impl<'a> Field<'a> {
    pub(super) fn root(value: &'a Value) -> Self {
        Self { value, path: Vec::new() }
    }

    fn child(&self, key: &str, value: &'a Value) -> Self {
        Self { value, path: self.path.iter().cloned().chain([key.to_owned()]).collect() }
    }

    pub(super) fn error(&self, message: impl Into<String>, hint: impl Into<String>) -> DefinitionError {
        DefinitionError { path: self.path.clone(), message: message.into(), hint: hint.into() }
    }

    pub(super) fn error_at(&self, key: &str, message: impl Into<String>, hint: impl Into<String>) -> DefinitionError {
        self.child(key, self.value).error(message, hint)
    }

    pub(super) fn expected(&self, what: &str, hint: impl Into<String>) -> DefinitionError {
        self.error(format!("expected {what}, but found {}", shown(self.value)), hint)
    }

    /// The value of a key. `null` counts as absent.
    pub(super) fn get(&self, key: &str) -> Option<Self> {
        self.value.get(key).filter(|value| !value.is_null()).map(|value| self.child(key, value))
    }

    pub(super) fn read<T>(&self, key: &str, read: impl FnOnce(&Self) -> Result<T>) -> Result<Option<T>> {
        self.get(key).as_ref().map(read).transpose()
    }

    pub(super) fn require(&self, key: &str, hint: &str) -> Result<Self> {
        self.get(key).ok_or_else(|| self.error(format!("{key} is missing"), hint))
    }

    /// The value of a key that has two names.
    pub(super) fn either(&self, key: &str, alias: &str) -> Result<Option<Self>> {
        match (self.get(key), self.get(alias)) {
            (Some(_), Some(second)) => {
                Err(second.error(format!("{alias} and {key} mean the same"), "remove one of them"))
            }
            (first, second) => Ok(first.or(second)),
        }
    }

    /// The keys of an object with their values, sorted by key.
    pub(super) fn entries(&self) -> Result<Vec<(&'a str, Self)>> {
        let object = self.value.as_object().ok_or_else(|| self.expected("keys with values", "write `key: value`"))?;
        let mut entries: Vec<_> = object.iter().map(|(key, value)| (key.as_str(), self.child(key, value))).collect();
        entries.sort_by_key(|&(key, _)| key);
        Ok(entries)
    }

    /// Refuses all other keys. Hints do not mention the `ignored` ones.
    pub(super) fn allow_keys(&self, known: &[&str], ignored: &[&str]) -> Result<()> {
        match self.entries()?.into_iter().find(|(key, _)| !known.contains(key) && !ignored.contains(key)) {
            Some((key, field)) => {
                Err(field.error(format!("the key {} is not known here", quoted(key)), suggest(key, known)))
            }
            None => Ok(()),
        }
    }

    pub(super) fn items(&self) -> Result<Vec<Self>> {
        let list = self.value.as_array().ok_or_else(|| self.expected("a list", "write `[first, second]`"))?;
        Ok(list.iter().enumerate().map(|(index, value)| self.child(&index.to_string(), value)).collect())
    }

    pub(super) fn one_or_many(&self) -> Vec<Self> {
        self.items().unwrap_or_else(|_| vec![self.clone()])
    }

    pub(super) fn text(&self) -> Result<&'a str> {
        self.value.as_str().ok_or_else(|| self.expected("a text", "put it in quotation marks"))
    }

    pub(super) fn name(&self) -> Result<&'a str> {
        self.text().and_then(|name| self.check_name(name).map(|()| name))
    }

    pub(super) fn check_name(&self, name: &str) -> Result<()> {
        if name.is_empty() || name.len() > NAME_MAX || name.contains(char::is_control) {
            let hint = format!("use 1 to {NAME_MAX} bytes without control characters");
            return Err(self.error(format!("{} is not a valid name", quoted(name)), hint));
        }
        Ok(())
    }

    pub(super) fn one_of(&self, known: &[&'static str]) -> Result<&'static str> {
        let text = self.value.as_str().unwrap_or_default();
        let found = known.iter().copied().find(|&word| word == text);
        found.ok_or_else(|| self.error(format!("{} is not known", shown(self.value)), suggest(text, known)))
    }

    pub(super) fn flag(&self) -> Result<bool> {
        self.value.as_bool().ok_or_else(|| self.expected("true or false", "write it without quotation marks"))
    }

    /// A finite number. Texts are accepted, because YAML 1.1 reads `1e-5` as a text.
    pub(super) fn number(&self) -> Result<f64> {
        let number = self.value.as_f64().or_else(|| self.value.as_str()?.trim().parse().ok());
        number
            .filter(|number| number.is_finite())
            .ok_or_else(|| self.expected("a number", "write for example 3 or 0.001"))
    }

    pub(super) fn positive(&self) -> Result<f64> {
        let number = self.number()?;
        if number > 0.0 { Ok(number) } else { Err(self.expected("a number above 0", "write a larger number")) }
    }

    /// Whether the value is an integer that is written without a point or an exponent.
    pub(super) fn is_integer(&self) -> bool {
        self.value.is_i64() || self.value.as_str().is_some_and(|text| text.trim().parse::<i64>().is_ok())
    }

    /// An integer. It may be written as `3.0` or `1e6`.
    pub(super) fn integer(&self) -> Result<i64> {
        let exact = self.value.as_i64().or_else(|| self.value.as_str()?.trim().parse().ok());
        let whole = self.number().ok().filter(|number| number.fract() == 0.0 && number.abs() < 9e15);
        exact.or(whole.map(|number| number as i64)).ok_or_else(|| self.expected("an integer", "write for example 3"))
    }

    pub(super) fn whole(&self, min: u64, max: u64) -> Result<u64> {
        let number = self.value.as_u64().or_else(|| self.integer().ok()?.try_into().ok());
        let hint = || format!("write a number from {min} to {max}");
        number.filter(|number| (min..=max).contains(number)).ok_or_else(|| self.expected("an integer in range", hint()))
    }
}

/// A hint for a word that is not among the `known` ones.
pub(super) fn suggest(word: &str, known: &[impl AsRef<str>]) -> String {
    let known = known.iter().map(AsRef::as_ref);
    if let Some(meant) = crate::text::near::nearest(word, known.clone()) {
        return format!("did you mean {}?", quoted(meant));
    }
    if known.len() == 0 {
        return "add it to parameters".to_owned();
    }
    let more = if known.len() > LISTED_MAX { ", …" } else { "" };
    format!("use one of: {}{more}", known.take(LISTED_MAX).map(shorten).collect::<Vec<_>>().join(", "))
}

pub(super) fn shown(value: &Value) -> String {
    non_finite(value).map_or_else(|| shorten(&value.to_string()), str::to_owned)
}

pub(super) fn quoted(text: &str) -> String {
    format!("{:?}", shorten(text))
}

/// Makes a text of the user fit into a message of one line.
pub(super) fn shorten(text: &str) -> String {
    crate::text::shortened(&text.replace(char::is_control, " "), SHOWN_MAX)
}
