//! Reads the values that one parameter can have.
//!
//! W&B's distributions with `q` give multiples of `q`. Here the first and the last multiple get a full share, where W&B
//! gives them a part of one, and a logarithmic range never gives 0.

use proto::sweep::spelling::non_finite;
use proto::sweep::{Distribution, round_to_decimals};

use super::Result;
use super::field::Field;

/// The keys that describe a distribution.
pub(super) const KEYS: [&str; 11] =
    ["values", "value", "min", "max", "log", "step", "distribution", "probabilities", "q", "mu", "sigma"];
const NAMES: [&str; 16] = [
    "uniform",
    "int_uniform",
    "log_uniform_values",
    "normal",
    "log_normal",
    "categorical",
    "constant",
    "q_uniform",
    "q_log_uniform_values",
    "q_normal",
    "q_log_normal",
    "log_uniform",
    "q_log_uniform",
    "inv_log_uniform",
    "inv_log_uniform_values",
    "categorical_w_probabilities",
];
const RANGE_HINT: &str = "write for example `{min: 0.0, max: 1.0}` or `{values: [16, 32]}`";
/// Maximum number of steps in a range of fractions. With more, neighboring values would be equal.
const STEPS_MAX: f64 = 1e15;
/// A normal distribution gives no value that is more deviations away from its mean.
const DEVIATIONS_MAX: f64 = 9.0;

pub(super) fn read(field: &Field) -> Result<Distribution> {
    if field.value.is_array() {
        return choice(field, None);
    }
    if !field.value.is_object() || non_finite(field.value).is_some() {
        return Ok(Distribution::Choice { values: vec![field.value.clone()], weights: Vec::new() });
    }
    field.allow_keys(&[KEYS.as_slice(), &["when", "parameters"]].concat(), &["a", "b"])?;
    let has = |key: &str| field.value.get(key).is_some();
    let allow = |keys: &[&str]| field.allow_keys(keys, &["distribution", "when", "parameters"]);
    let name = match field.read("distribution", |name| name.one_of(&NAMES))? {
        Some(name) => name,
        None if has("values") => "categorical",
        None if has("value") => "constant",
        None if has("mu") || has("sigma") => "normal",
        None if has("q") => "q_uniform",
        None => "",
    };
    match name {
        "constant" => {
            allow(&["value"])?;
            let value = field.value.get("value").ok_or_else(|| field.error("value is missing", "add `value: 3`"))?;
            Ok(Distribution::Choice { values: vec![value.clone()], weights: Vec::new() })
        }
        "categorical" | "categorical_w_probabilities" => {
            allow(&["values", "probabilities"])?;
            choice(&field.require("values", RANGE_HINT)?, field.get("probabilities"))
        }
        "normal" | "log_normal" => allow(&["mu", "sigma", "log", "step"]).and_then(|()| normal(field, name)),
        "q_normal" | "q_log_normal" => allow(&["mu", "sigma", "q"]).and_then(|()| normal(field, name)),
        "" | "uniform" | "int_uniform" => allow(&["min", "max", "log", "step"]).and_then(|()| range(field, name)),
        _ if name.starts_with("q_") => allow(&["min", "max", "q"]).and_then(|()| quantized(field, name)),
        _ => {
            allow(&["min", "max"])?;
            bounds(field, name).map(|(min, max)| Distribution::Uniform { min, max, log: true, step: None })
        }
    }
}

/// Warnings about the parameters in `group`, whose names begin with `prefix`. The definition must be valid.
pub(super) fn warnings(group: &Field, prefix: &str) -> Vec<String> {
    // Older examples of W&B give values as these bounds, and people copy them.
    let exponents = |key: &str, field: &Field| {
        let name = field.get("distribution")?.text().ok().filter(|name| name.ends_with("log_uniform"))?;
        let (min, max) = bounds(field, name).ok().filter(|_| field.read("min", Field::positive).is_ok())?;
        Some(format!(
            "{prefix}{key} lies between {min:.4e} and {max:.4e}, because min and max of {name} are exponents; \
             use {name}_values to give the values themselves"
        ))
    };
    let parameters = group.get("parameters").and_then(|all| all.entries().ok()).unwrap_or_default();
    let of_one = |(key, field): &(&str, Field)| {
        exponents(key, field).into_iter().chain(warnings(field, &format!("{prefix}{key}.")))
    };
    parameters.iter().flat_map(of_one).collect()
}

fn choice(list: &Field, probabilities: Option<Field>) -> Result<Distribution> {
    let values: Vec<_> = list.items()?.into_iter().map(|item| item.value.clone()).collect();
    if values.is_empty() {
        return Err(list.error("the list of values is empty", "add a value, or write `value: []` for an empty list"));
    }
    let Some(probabilities) = probabilities else { return Ok(Distribution::Choice { values, weights: Vec::new() }) };
    let weights = probabilities.items()?.iter().map(Field::number).collect::<Result<Vec<_>>>()?;
    if weights.len() != values.len() {
        let message = format!("there are {} probabilities for {} values", weights.len(), values.len());
        return Err(probabilities.error(message, "write one for each value"));
    }
    if weights.iter().any(|&weight| weight < 0.0) || !weights.iter().sum::<f64>().is_normal() {
        return Err(probabilities.error("these are not probabilities", "write numbers from 0 to 1 that add up to 1"));
    }
    let (values, weights) = values.into_iter().zip(weights).filter(|&(_, weight)| weight > 0.0).unzip();
    Ok(Distribution::Choice { values, weights })
}

fn normal(field: &Field, name: &str) -> Result<Distribution> {
    let mean = field.read("mu", Field::number)?.unwrap_or(0.0);
    let deviation = field.read("sigma", Field::positive)?.unwrap_or(1.0);
    let log = name.contains("log") || field.read("log", Field::flag)? == Some(true);
    let step = field.either("step", "q")?.as_ref().map(Field::positive).transpose()?;
    let largest = mean.abs() + DEVIATIONS_MAX * deviation;
    if !if log { largest.exp() } else { largest }.is_finite() {
        let hint = if log { "mu and sigma describe the logarithm of the value" } else { "use a smaller mu or sigma" };
        return Err(field.error("the values would be too large for a number", hint));
    }
    Ok(Distribution::Normal { mean, deviation, log, step: step.or(name.starts_with("q_").then_some(1.0)) })
}

/// The smallest and the largest value of the distribution `name`.
fn bounds(field: &Field, name: &str) -> Result<(f64, f64)> {
    let (low, high) = (field.require("min", RANGE_HINT)?, field.require("max", RANGE_HINT)?);
    let (min, max) = (low.number()?, high.number()?);
    if min > max {
        return Err(low.error(format!("the range is empty, because min is above max ({max})"), "swap min and max"));
    }
    if name.ends_with("log_uniform") {
        let (min, max) = if name.starts_with("inv") { ((-max).exp(), (-min).exp()) } else { (min.exp(), max.exp()) };
        if !min.is_normal() || !max.is_normal() {
            let message = format!("min and max of {name} are exponents, and these are too large");
            return Err(field.error(message, format!("use {name}_values to give the values themselves")));
        }
        return Ok((min, max));
    }
    if min <= 0.0 && (name.contains("log") || field.read("log", Field::flag)? == Some(true)) {
        return Err(low.error("a logarithmic range must begin above 0", "write a small positive min, such as 1.0e-6"));
    }
    if !(max - min).is_finite() {
        return Err(field.error("the range is too wide", "use smaller bounds"));
    }
    Ok((min, max))
}

fn range(field: &Field, name: &str) -> Result<Distribution> {
    let ((min, max), log) = (bounds(field, name)?, field.read("log", Field::flag)?.unwrap_or(false));
    let step = field.read("step", Field::positive)?;
    if step.is_some_and(|step| min < max && step > (max - min) * (1.0 + 1e-9)) {
        return Err(field.error_at("step", "the step is larger than the range", "use a smaller step"));
    }
    let all_integers = ["min", "max", "step"].iter().filter_map(|key| field.get(key)).all(|bound| bound.is_integer());
    if name == "int_uniform" || (name.is_empty() && all_integers) {
        let integer = |key| field.read(key, Field::integer).map(|number| number.unwrap_or(1));
        return Ok(Distribution::Integer { min: integer("min")?, max: integer("max")?, log, step: integer("step")? });
    }
    check_steps(field, min.abs().max(max.abs()) / step.unwrap_or(f64::INFINITY))?;
    Ok(Distribution::Uniform { min, max, log, step })
}

fn quantized(field: &Field, name: &str) -> Result<Distribution> {
    let ((min, max), log) = (bounds(field, name)?, name.contains("log"));
    let step = field.read("q", Field::positive)?.unwrap_or(1.0);
    check_steps(field, min.abs().max(max.abs()) / step)?;
    // A multiple that only the bound itself would be rounded to is left out.
    let first = (min / step + 0.5).floor().max(if log { 1.0 } else { f64::MIN });
    let last = (max / step - 0.5).ceil();
    if last < first && min < max {
        return Err(field.error(format!("every value would be rounded to 0, because q is {step}"), "set a smaller q"));
    }
    let (min, max) = (round_to_decimals(first * step, step), round_to_decimals(last.max(first) * step, step));
    if field.get("q").is_none_or(|q| q.is_integer()) && min.abs().max(max.abs()) < STEPS_MAX {
        return Ok(Distribution::Integer { min: min as i64, max: max as i64, log, step: step as i64 });
    }
    Ok(Distribution::Uniform { min, max, log, step: Some(step) })
}

fn check_steps(field: &Field, steps: f64) -> Result<()> {
    if steps > STEPS_MAX {
        return Err(field.error("the step is too small for numbers of this size", "use a larger step, or none"));
    }
    Ok(())
}
