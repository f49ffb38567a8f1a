//! `foreach` and `matrix`: one step of the file becomes a step for each item.

use std::collections::BTreeMap;

use api::pipeline::StepRequest;
use proto::pipeline::{STEPS_MAX, StepInput};
use yaml::{Map, Value, YamlEntry};

use crate::options::file::{Mistake, entries, text, texts};

pub(super) const KEYS: [&str; 2] = ["foreach", "matrix"];

#[derive(Clone, Default)]
pub(super) struct Instance {
    /// The name of the step in the file.
    of: String,
    /// What its own name adds to that, such as `-forest-1`.
    suffix: String,
    pub(super) values: BTreeMap<String, String>,
}

/// Replaces the repeated `steps`. Returns an instance for each step that is left.
pub(super) fn expand(steps: &mut Map) -> Result<Vec<Instance>, Mistake> {
    let mut all = Vec::new();
    for mut step in std::mem::take(&mut steps.entries) {
        let mut instances = vec![Instance { of: step.key.clone(), ..Instance::default() }];
        for key in entries(&step)?.iter().filter(|entry| KEYS.contains(&entry.key.as_str())) {
            for axis in if key.key == "matrix" { entries(key)? } else { std::slice::from_ref(key) } {
                let items = items(if key.key == "matrix" { &axis.key } else { "item" }, axis)?;
                if items.is_empty() || all.len() + instances.len() * items.len() > STEPS_MAX {
                    return Err(Mistake::new(
                        key,
                        &format!(
                            "a pipeline has 1 to {STEPS_MAX} steps, and each item is one; use an array or a sweep for more"
                        ),
                    ));
                }
                instances = instances.iter().flat_map(|it| items.iter().map(|item| it.with(item))).collect();
            }
        }
        if let Value::Map(map) = &mut step.value {
            map.entries.retain(|entry| !KEYS.contains(&entry.key.as_str()));
        }
        steps.entries.extend(instances.iter().map(|it| YamlEntry { key: it.name(), ..step.clone() }));
        all.extend(instances);
    }
    Ok(all)
}

/// A list of values, or names that each have keys, which become `${variable.KEY}`.
fn items(variable: &str, axis: &YamlEntry) -> Result<Vec<Instance>, Mistake> {
    let item = |name: &str, keys: &[YamlEntry]| {
        let own = keys.iter().map(|it| Ok((format!("{variable}.{}", it.key), text(it)?)));
        let values = own.chain([Ok((variable.to_owned(), name.to_owned()))]).collect::<Result<_, Mistake>>()?;
        let suffix = format!("-{}", name.replace(|c: char| !c.is_ascii_alphanumeric() && c != '-', "_"));
        Ok(Instance { suffix, values, ..Instance::default() })
    };
    match &axis.value {
        Value::Map(map) => map.entries.iter().map(|entry| item(&entry.key, entries(entry)?)).collect(),
        Value::List(_) => texts(axis)?.iter().map(|name| item(name, &[])).collect(),
        _ => Err(Mistake::new(axis, "write a list of items, such as [cats, dogs]")),
    }
}

impl Instance {
    fn name(&self) -> String {
        format!("{}{}", self.of, self.suffix)
    }

    fn with(&self, item: &Self) -> Self {
        let values = self.values.clone().into_iter().chain(item.values.clone()).collect();
        Self { of: self.of.clone(), suffix: format!("{}{}", self.suffix, item.suffix), values }
    }

    /// The instances of the repeated step `name` that have the same items as this one.
    fn partners<'a>(&self, name: &str, all: &'a [Self]) -> Vec<&'a Self> {
        let agrees =
            |(key, value): (&String, _)| key.contains('.') || self.values.get(key).is_none_or(|own| own == value);
        all.iter().filter(|it| it.of == name && !it.suffix.is_empty() && it.values.iter().all(agrees)).collect()
    }

    /// Replaces the names of repeated steps in `needs` and `inputs`. Items that this step lacks get subdirectories.
    pub(super) fn connect(&self, step: &mut StepRequest, all: &[Self]) {
        for need in std::mem::take(&mut step.needs) {
            let partners = self.partners(&need, all);
            step.needs.extend(partners.iter().map(|it| it.name()).chain(partners.is_empty().then_some(need)));
        }
        for text in std::mem::take(&mut step.inputs) {
            let before = step.inputs.len();
            if let Ok(input) = StepInput::parse(&text) {
                for partner in self.partners(&input.step, all) {
                    let is_only = partner.values.keys().all(|key| key.contains('.') || self.values.contains_key(key));
                    let below = if is_only || input.is_in_place() {
                        String::new()
                    } else {
                        partner.suffix.replacen('-', "/", 1)
                    };
                    let (place, all_trials) = input.path.split_at(input.directory().len());
                    step.inputs.push(format!("{place}{below}{all_trials}={}:{}", partner.name(), input.pattern));
                }
            }
            if step.inputs.len() == before {
                step.inputs.push(text);
            }
        }
    }
}
