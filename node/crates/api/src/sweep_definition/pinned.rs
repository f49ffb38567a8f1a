//! Checks trials whose parameters the user has given.

use std::collections::BTreeMap;

use proto::sweep::{Distribution, Params, Sampler, Space};
use serde_json::Value;

use super::field::{Field, quoted, shown, suggest};
use super::space::{TRIAL_SIZE_HINT, suggest_value, trial_too_large};
use super::{DEFINITION_BYTES_MAX, DefinitionError, Result, TRIAL_BYTES_MAX, json_bytes, too_large};

/// Checks the parameters of one trial, and returns them with dotted names. They may be nested, and some may be missing.
/// A space without parameters accepts all values.
///
/// # Errors
/// If a name is unknown, a value is outside of its range, or a condition or constraint cannot be met.
pub fn check_pinned(space: &Space, params: &BTreeMap<String, Value>) -> Result<Params> {
    let object = Value::Object(params.clone().into_iter().collect());
    read(&Field::root(&object), space, &Sampler::new(space))
}

pub(super) fn read_list(list: &Field, space: &Space) -> Result<Vec<Params>> {
    let bytes = json_bytes(list.value);
    if bytes > DEFINITION_BYTES_MAX {
        return Err(too_large(&Field::root(list.value), "first_trials", bytes));
    }
    let sampler = Sampler::new(space);
    list.items()?.iter().map(|trial| read(trial, space, &sampler)).collect()
}

fn read(trial: &Field, space: &Space, sampler: &Sampler) -> Result<Params> {
    trial.entries()?;
    let mut params = space.flatten(trial.value);
    if json_bytes(&params) > TRIAL_BYTES_MAX {
        return Err(trial.error(trial_too_large(json_bytes(&params)), TRIAL_SIZE_HINT));
    }
    if space.parameters.is_empty() {
        return Ok(params);
    }
    for (name, value) in &mut params {
        let place = |error: DefinitionError| locate(trial, name).error(error.message, error.hint);
        let Some(axis) = sampler.axes.iter().find(|axis| axis.name == *name) else {
            let names: Vec<_> = sampler.axes.iter().map(|axis| &axis.name).collect();
            return Err(place(trial.error(format!("there is no parameter {}", quoted(name)), suggest(name, &names))));
        };
        *value = member(&Field::root(value), axis.distribution).map_err(place)?;
    }
    let has_rules = !space.constraints.is_empty() || space.parameters.iter().any(|known| known.when.is_some());
    if has_rules && !sampler.can_complete(&params) {
        let message = "these values contradict a constraint or the condition of a parameter";
        return Err(trial.error(message, "change or remove one of them, or give all values of this trial"));
    }
    Ok(params)
}

/// The place of a dotted name, which may be written as nested keys.
fn locate<'a>(field: &Field<'a>, name: &str) -> Field<'a> {
    let nested = |(at, _)| Some(locate(&field.get(&name[..at])?, &name[at + 1..]));
    field.get(name).or_else(|| name.match_indices('.').find_map(nested)).unwrap_or_else(|| field.clone())
}

/// The value with the type that `distribution` gives. It need not lie on a step.
fn member(field: &Field, distribution: &Distribution) -> Result<Value> {
    let (value, is_inside) = match *distribution {
        Distribution::Choice { ref values, .. } => {
            let as_number = || distribution.index_of(&field.number().ok()?.into());
            let message = || format!("{} is not one of the values of this parameter", shown(field.value));
            let index = distribution.index_of(field.value).or_else(as_number);
            return index
                .map(|index| values[index].clone())
                .ok_or_else(|| field.error(message(), suggest_value(field.value, values)));
        }
        Distribution::Uniform { min, max, .. } => field.number().map(|n| (n.into(), (min..=max).contains(&n)))?,
        Distribution::Integer { min, max, .. } => field.integer().map(|n| (n.into(), (min..=max).contains(&n)))?,
        Distribution::Normal { log, .. } => {
            let number = field.number()?;
            (if field.value.is_number() { field.value.clone() } else { number.into() }, !log || number >= 0.0)
        }
    };
    if !is_inside {
        let message = format!("{value} is outside of the range ({distribution})");
        return Err(field.error(message, "change the value, or widen the range"));
    }
    Ok(value)
}
