//! `foreach` and `matrix`: one step of the file becomes a step for each item.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use api::pipeline::StepRequest;
use proto::pipeline::{STEPS_MAX, StepInput};
use proto::version::Pattern;
use yaml::{Map, Value, YamlEntry};

use crate::options::file::{Mistake, entries, text, texts};

pub(super) const KEYS: [&str; 2] = ["foreach", "matrix"];

#[derive(Clone, Default)]
pub(super) struct Instance {
    /// The name of the step in the file.
    pub(super) of: String,
    /// What its own name adds to that, such as `-forest-1`.
    suffix: String,
    /// Its `writes` before the items are inserted.
    writes: Vec<String>,
    pub(super) values: BTreeMap<String, String>,
}

/// Replaces the repeated `steps`. Returns an instance for each step that is left.
pub(super) fn expand(steps: &mut Map) -> Result<Vec<Instance>, Mistake> {
    let mut all = Vec::new();
    for mut step in std::mem::take(&mut steps.entries) {
        let writes = entries(&step)?.iter().filter(|it| it.key == "writes").flat_map(texts).flatten().collect();
        let mut instances = vec![Instance { of: step.key.clone(), writes, ..Instance::default() }];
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
        Value::List(_) if let Ok(names) = texts(axis) => names.iter().map(|name| item(name, &[])).collect(),
        _ => Err(Mistake::new(
            axis,
            "write a list of items, such as [cats, dogs], or names with keys, such as {small: {width: 8}}",
        )),
    }
}

/// The paths in `dir` that a repeated step would write for an item that it no longer has.
pub(super) fn leftovers(all: &[Instance], steps: &[StepRequest], dir: &Path) -> Vec<String> {
    let declared: BTreeSet<_> = steps.iter().flat_map(|step| step.job.writes.iter().chain(&step.job.files)).collect();
    let form = |it: &Instance, text: &String| {
        it.values.keys().fold(text.clone(), |text, key| text.replace(&format!("${{{key}}}"), "*"))
    };
    let forms: BTreeSet<_> = all.iter().flat_map(|it| it.writes.iter().map(|text| form(it, text))).collect();
    let descend = |above: Vec<String>, part: &str| {
        let below = |above: String| {
            let names = dir
                .join(&above)
                .read_dir()
                .into_iter()
                .flatten()
                .flatten()
                .filter_map(|it| it.file_name().into_string().ok());
            names
                .filter(|name| !name.starts_with('.') && Pattern::parse(part).is_ok_and(|it| it.matches(name)))
                .map(move |name| format!("{above}{name}/"))
        };
        above.into_iter().flat_map(below).collect()
    };
    // A form that begins with the item would match the user's own files.
    let found = forms
        .iter()
        .filter(|it| it.find('*') > Some(0))
        .flat_map(|it| it.split_terminator('/').fold(vec![String::new()], descend));
    found.map(|path| path.trim_end_matches('/').to_owned()).filter(|path| !declared.contains(path)).collect()
}

impl Instance {
    fn name(&self) -> String {
        format!("{}{}", self.of, self.suffix)
    }

    fn with(&self, item: &Self) -> Self {
        let values = self.values.clone().into_iter().chain(item.values.clone()).collect();
        Self { suffix: format!("{}{}", self.suffix, item.suffix), values, ..self.clone() }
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
