//! The value of a job in a column, and the order of such values. Job lists, the search and Atlas's listing share it.

use std::borrow::Cow;
use std::cmp::Ordering;

use serde::{Deserialize, Serialize};
use serde_json::Value;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Cell<'a> {
    Number(f64),
    Text(Cow<'a, str>),
}

impl Cell<'_> {
    /// Numbers come before texts.
    pub(crate) fn compare(&self, other: &Self) -> Ordering {
        match (self, other) {
            (Self::Number(one), Self::Number(other)) => one.partial_cmp(other).unwrap_or(one.total_cmp(other)),
            (Self::Text(one), Self::Text(other)) => one.cmp(other),
            (Self::Number(_), Self::Text(_)) => Ordering::Less,
            (Self::Text(_), Self::Number(_)) => Ordering::Greater,
        }
    }

    /// The order in a sorted column. Missing values come last in both directions.
    pub(crate) fn sort_order(one: Option<&Self>, other: Option<&Self>, is_descending: bool) -> Ordering {
        match (one, other) {
            (Some(one), Some(other)) if is_descending => other.compare(one),
            (Some(one), Some(other)) => one.compare(other),
            _ => one.is_none().cmp(&other.is_none()),
        }
    }

    /// The same, but numbers in texts count by their value. The digits of an id are hexadecimal, so there they do not.
    pub(crate) fn natural_order(
        one: Option<&Self>,
        other: Option<&Self>,
        is_descending: bool,
        is_id: bool,
    ) -> Ordering {
        match (one, other) {
            (Some(Self::Text(one)), Some(Self::Text(other))) if !is_id => {
                let order = super::names::compare(one, other);
                if is_descending { order.reverse() } else { order }
            }
            _ => Self::sort_order(one, other, is_descending),
        }
    }

    pub(crate) fn is_nan(&self) -> bool {
        matches!(self, Self::Number(number) if number.is_nan())
    }

    pub(crate) fn text(self) -> String {
        match self {
            Self::Number(number) => number.to_string(),
            Self::Text(text) => text.into_owned(),
        }
    }

    pub(crate) fn to_json(&self) -> Value {
        match self {
            Self::Number(number) => api::track::number(*number),
            Self::Text(text) => text.as_ref().into(),
        }
    }
}
