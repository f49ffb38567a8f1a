//! The parameters of a sweep and their ranges.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::spelling::non_finite;

/// The values of one trial by name. The names of nested parameters are joined with dots. A parameter whose condition
/// is false is absent.
pub type Params = BTreeMap<String, Value>;

/// Maximum number of keys in the path of a parameter.
pub const NESTING_MAX: usize = 16;

/// Everything that a sweep may try.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Space {
    /// A parameter comes after all parameters that its condition uses.
    pub parameters: Vec<Parameter>,
    /// Expressions that must be true for every trial, such as `layers * width <= 4096`.
    pub constraints: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Parameter {
    /// The keys that lead to the value in the parameters file of a trial.
    pub path: Vec<String>,
    pub distribution: Distribution,
    /// An expression such as `optimizer == "sgd"`. The parameter exists only if it is true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub when: Option<String>,
}

/// The values that a parameter can have. Both ends of a range are included.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Distribution {
    /// One of these values. A constant has only one. `weights` is empty if all are equally likely.
    Choice {
        values: Vec<Value>,
        weights: Vec<f64>,
    },
    Uniform {
        min: f64,
        max: f64,
        log: bool,
        step: Option<f64>,
    },
    Integer {
        min: i64,
        max: i64,
        log: bool,
        step: i64,
    },
    /// With `log`, the logarithm of the value has this distribution.
    Normal {
        mean: f64,
        deviation: f64,
        log: bool,
        step: Option<f64>,
    },
}

impl Parameter {
    /// Its key in [`Params`].
    #[must_use]
    pub fn name(&self) -> String {
        self.path.join(".")
    }
}

impl Space {
    /// The content of the parameters file of a trial. A name that the space does not know stays one key.
    #[must_use]
    pub fn nest(&self, params: &Params) -> Value {
        let paths: BTreeMap<_, _> = self.parameters.iter().map(|known| (known.name(), &known.path)).collect();
        let mut root = Map::new();
        for (name, value) in params {
            let path = paths.get(name).filter(|path| path.len() <= NESTING_MAX);
            match path.and_then(|path| place(&mut root, path)) {
                Some(place) => *place = value.clone(),
                None => drop(root.insert(name.clone(), value.clone())),
            }
        }
        Value::Object(root)
    }

    /// The inverse of [`Self::nest`]. An object stays one value unless it contains parameters of the space.
    #[must_use]
    pub fn flatten(&self, nested: &Value) -> Params {
        let names: BTreeSet<String> = self.parameters.iter().map(Parameter::name).collect();
        let mut params = Params::new();
        let mut groups: Vec<_> = nested.as_object().map(|root| (String::new(), root)).into_iter().collect();
        while let Some((prefix, group)) = groups.pop() {
            for (key, value) in group {
                let name = format!("{prefix}{key}");
                let inner = format!("{name}.");
                let is_group = names.range(inner.clone()..).next().is_some_and(|next| next.starts_with(&inner));
                match value {
                    Value::Object(group) if is_group && !names.contains(&name) => groups.push((inner, group)),
                    _ => drop(params.insert(name, value.clone())),
                }
            }
        }
        params
    }
}

/// Creates the objects that lead to `path`. `None` if another value is in the way.
fn place<'a>(mut object: &'a mut Map<String, Value>, path: &[String]) -> Option<&'a mut Value> {
    let (last, groups) = path.split_last()?;
    for key in groups {
        object = object.entry(key).or_insert_with(|| Value::Object(Map::new())).as_object_mut()?;
    }
    Some(object.entry(last).or_insert(Value::Null))
}

impl fmt::Display for Distribution {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const SHOWN_MAX: usize = 8;
        let prefix = |log: bool| if log { "log-" } else { "" };
        let step = match *self {
            Self::Choice { ref values, .. } => {
                let text = |value: &Value| {
                    value.as_str().or(non_finite(value)).map_or_else(|| value.to_string(), str::to_owned)
                };
                let shown = values.iter().take(SHOWN_MAX).map(text).collect::<Vec<_>>().join(", ");
                return match values.len() {
                    1 => write!(f, "always {shown}"),
                    ..=SHOWN_MAX => write!(f, "one of {shown}"),
                    count => write!(f, "one of {shown} and {} more", count - SHOWN_MAX),
                };
            }
            Self::Uniform { min, max, log, step } => {
                write!(f, "{}uniform {} to {}", prefix(log), short(min), short(max))?;
                step.map(short)
            }
            Self::Integer { min, max, log, step } => {
                write!(f, "{}integer {min} to {max}", if log { "log-uniform " } else { "" })?;
                (step != 1).then(|| step.to_string())
            }
            Self::Normal { mean, deviation, log, step } => {
                write!(f, "{}normal with mu {} and sigma {}", prefix(log), short(mean), short(deviation))?;
                step.map(short)
            }
        };
        step.map_or(Ok(()), |step| write!(f, " in steps of {step}"))
    }
}

/// A number with at most six significant digits.
fn short(number: f64) -> String {
    let rounded: f64 = format!("{number:.5e}").parse().unwrap_or(number);
    if rounded == 0.0 || (1e-4..1e9).contains(&rounded.abs()) { rounded.to_string() } else { format!("{rounded:e}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_distribution_is_described_in_few_words() {
        let choice =
            |count: u8| Distribution::Choice { values: (1..=count).map(Value::from).collect(), weights: Vec::new() };
        for (distribution, text) in [
            (choice(1), "always 1"),
            (choice(2), "one of 1, 2"),
            (choice(11), "one of 1, 2, 3, 4, 5, 6, 7, 8 and 3 more"),
            (
                Distribution::Uniform { min: 1e-5, max: 1.0 / 3.0, log: true, step: None },
                "log-uniform 1e-5 to 0.333333",
            ),
            (Distribution::Integer { min: 1, max: 9, log: false, step: 2 }, "integer 1 to 9 in steps of 2"),
            (
                Distribution::Normal { mean: 0.0, deviation: 2.0, log: false, step: None },
                "normal with mu 0 and sigma 2",
            ),
        ] {
            assert_eq!(distribution.to_string(), text);
        }
    }
}
