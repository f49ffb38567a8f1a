//! Keeps the parameters of a job and its command together. A script may read either of them, and tables show the
//! parameters.
//!
//! In a rerun, a changed option replaces the parameter of that name: `-- --lr 0.7` turns `{"lr": 0.2}` into
//! `{"lr": 0.7}`. A trial also gets its parameters into its command, as in its sweep. A changed parameter that the
//! command still contradicts is refused.

use std::collections::{BTreeMap, BTreeSet};

use api::error::ErrorBody;
use api::job::command_options;
use api::submit::RerunRequest;
use proto::sweep::spelling::{non_finite, python};
use proto::sweep::{Definition, Params};
use proto::{GroupSpec, JobRole};
use serde_json::Value;

use crate::auth::rights::tell_caller;
use crate::trial_spec::command_of_trial;

/// Completes the command and the parameters of a rerun of `earlier`. For a trial, `group` is its sweep.
pub(crate) fn keep_together(group: &GroupSpec, earlier: &GroupSpec, rerun: &mut RerunRequest) -> Result<(), ErrorBody> {
    let options = rerun.options()?;
    let text = if options.has("params") { options.value("params") } else { Some(earlier.params_json.as_str()) };
    let given = serde_json::from_str::<Value>(text.unwrap_or_default());
    if !options.has("params") {
        let params = given.as_ref().unwrap_or(&Value::Null);
        warn_about_other_names(&earlier.command, &new_command(earlier, rerun), params);
    }
    let Ok(given) = given else { return Ok(()) };
    let mut old_params: Value = serde_json::from_str(&earlier.params_json).unwrap_or_default();
    let mut old_command = earlier.command.clone();
    let keeps_command = rerun.command.is_none();
    if keeps_command
        && options.has("params")
        && let Some(filled) = command_of_trial(group, &given)
    {
        rerun.command = Some(filled.clone());
        (old_command, old_params) = (filled, given.clone());
    }

    let labels = labels_in_sweep(group, &given);
    let old_options = options_by_parameter(&old_command, &labels);
    let mut params = given.clone();
    for (name, pointer, text) in contradicted(&given, options_by_parameter(&new_command(earlier, rerun), &labels)) {
        let value = &given.pointer(&pointer).cloned().unwrap_or_default();
        if old_params.pointer(&pointer) != Some(value) {
            let hint = "give the new value in the command, which then changes the parameter, too";
            return Err(ErrorBody::bad_input(contradiction(&name, value, &text), hint));
        }
        if !old_options.contains(&(name.clone(), text.clone()))
            && let Some(place) = params.pointer_mut(&pointer)
        {
            *place = like(value, &text);
            tell_caller(format!("the parameter {name} is now {place}, as in the command"));
        }
    }
    if params != given {
        rerun.options.push(format!("--params={params}"));
        if keeps_command {
            rerun.command = command_of_trial(group, &params);
        }
    }
    warn_about_unnamed((&old_command, &old_params), (&new_command(earlier, rerun), &params));
    Ok(())
}

/// Refuses a new job that was given two values for one name. Nobody knows which one its script reads.
pub(crate) fn check_job(spec: &GroupSpec) -> Result<(), ErrorBody> {
    if !matches!(spec.role, JobRole::Plain) {
        return Ok(());
    }
    let params: Value = serde_json::from_str(&spec.params_json).unwrap_or_default();
    for (name, pointer, text) in contradicted(&params, command_options(&spec.command)) {
        let value = params.pointer(&pointer).unwrap_or(&Value::Null);
        // Nothing shows where a list ends in a command, and the client spells a path anew for the job's directory.
        if !value.is_array() && !value.as_str().is_some_and(|given| given.contains('/')) {
            let hint = "give both the same value, or give the parameter another name";
            return Err(ErrorBody::bad_input(contradiction(&name, value, &text), hint));
        }
    }
    Ok(())
}

/// Names the differences that [`check_job`] lets pass, and those of steps and of repeated jobs.
pub(crate) fn warnings(spec: &GroupSpec) -> Vec<String> {
    if !matches!(spec.role, JobRole::Plain | JobRole::Step { .. }) {
        return Vec::new();
    }
    let params: Value = serde_json::from_str(&spec.params_json).unwrap_or_default();
    let mut warnings = Vec::new();
    for (name, pointer, text) in contradicted(&params, command_options(&spec.command)) {
        let what = contradiction(&name, params.pointer(&pointer).unwrap_or(&Value::Null), &text);
        warnings.push(format!("{what}; the job is listed with the parameter, so give both the same value"));
    }
    warnings
}

/// Refuses a sweep with a parameter whose option has the same value in all trials, as in `${args} --lr 3`.
pub(crate) fn check_sweep(spec: &GroupSpec) -> Result<(), ErrorBody> {
    const MARK: &str = "valueofthetrial";
    let Some(Definition { space, continues: None, .. }) = &Definition::of(spec) else { return Ok(()) };
    let marked: Params = space.parameters.iter().map(|parameter| (parameter.name(), MARK.into())).collect();
    let options = command_options(&proto::sweep::command::fill(&spec.command, space, &marked, true));
    for name in marked.keys() {
        if let Some(text) = options.get(&name.replace('-', "_")).filter(|text| !text.contains(MARK)) {
            let message =
                format!("the sweep chooses the parameter {name}, but the command gives it {text} in every trial");
            return Err(ErrorBody::bad_input(message, "remove that option"));
        }
    }
    Ok(())
}

fn contradiction(name: &str, value: &Value, text: &str) -> String {
    format!("the parameter {name} is {value}, but the command gives it {text}")
}

fn new_command(earlier: &GroupSpec, rerun: &RerunRequest) -> Vec<String> {
    [rerun.command.as_deref().unwrap_or(&earlier.command), &rerun.arguments].concat()
}

/// The JSON pointers of all single parameters, by the names that options have for them, such as `optim.batch_size`.
fn pointers(params: &Value) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    for (key, value) in params.as_object().into_iter().flatten() {
        let name = key.replace('-', "_");
        let pointer = format!("/{}", key.replace('~', "~0").replace('/', "~1"));
        if value.is_object() && non_finite(value).is_none() {
            for (inner, rest) in pointers(value) {
                found.insert(format!("{name}.{inner}"), format!("{pointer}{rest}"));
            }
        } else {
            found.insert(name, pointer);
        }
    }
    found
}

/// The name, the pointer and the text of each option whose parameter has another value.
fn contradicted(params: &Value, options: impl IntoIterator<Item = (String, String)>) -> Vec<(String, String, String)> {
    let pointers = pointers(params);
    let mut found = Vec::new();
    for (name, text) in options {
        let (name, text) = match name.strip_prefix("no_") {
            Some(flag) if text == "true" && !pointers.contains_key(&name) => (flag.to_owned(), "false".to_owned()),
            _ => (name, text),
        };
        if let Some(pointer) = pointers.get(&name)
            && params.pointer(pointer).is_some_and(|value| !means(&text, value))
        {
            found.push((name, pointer.clone(), text));
        }
    }
    found
}

fn means(text: &str, value: &Value) -> bool {
    let read = like(value, text);
    text == python(value) || read == *value || (value.is_number() && read.as_f64() == value.as_f64())
}

/// Reads the text of an option with the type of its parameter: `007` stays a text for a text, and `64 32` is a list
/// for a list.
fn like(parameter: &Value, text: &str) -> Value {
    match (parameter, text.to_lowercase().as_str()) {
        (Value::String(_), _) => text.into(),
        // The word after a flag may be a positional argument.
        (Value::Bool(_), word) => (!["false", "0", "no", "off"].contains(&word)).into(),
        (Value::Array(items), _) if !serde_json::from_str::<Value>(text).is_ok_and(|it| it.is_array()) => {
            let words = text.split([',', ' ', '[', ']', '(', ')', '\'']).filter(|word| !word.is_empty());
            words.map(|word| like(items.first().unwrap_or(&Value::Null), word)).collect()
        }
        (_, word @ ("true" | "false")) => (word == "true").into(),
        (_, "none") => Value::Null,
        _ => match (serde_json::from_str(text), text.parse::<f64>()) {
            (Ok(value), Ok(_)) if !parameter.is_f64() => value,
            (_, Ok(number)) if number.is_finite() => number.into(),
            (value, _) => value.unwrap_or_else(|_| text.into()),
        },
    }
}

/// The options under other names with which a sweep passes parameters, such as `-b` for `batch_size`.
fn labels_in_sweep(group: &GroupSpec, params: &Value) -> Vec<(String, String)> {
    let pointers = pointers(params);
    let mark = |index: usize| format!("parameter{index}");
    let mut marked = params.clone();
    for (index, pointer) in pointers.values().enumerate() {
        marked.pointer_mut(pointer).into_iter().for_each(|place| *place = mark(index).into());
    }
    let command = command_of_trial(group, &marked).unwrap_or_default();
    let named = command_options(&command);
    let unnamed = pointers.into_keys().enumerate().filter(|(_, name)| !named.contains_key(name));
    unnamed.filter_map(|(index, name)| Some((name, label_of(&command, &mark(index))?))).collect()
}

fn options_by_parameter(command: &[String], labels: &[(String, String)]) -> Vec<(String, String)> {
    let labelled = labels.iter().filter_map(|(name, label)| Some((name.clone(), value_of(command, label)?)));
    command_options(command).into_iter().chain(labelled).collect()
}

/// A value at a position, or of an option with another name, may be that of a parameter or may only equal it.
fn warn_about_unnamed((old_command, old_params): (&[String], &Value), (command, params): (&[String], &Value)) {
    let named = command_options(command);
    let is_named = |name: &str| named.contains_key(name) || named.contains_key(&format!("no_{name}"));
    for (name, pointer) in pointers(old_params).into_iter().filter(|(name, _)| !is_named(name)) {
        let (Some(old), Some(new)) = (old_params.pointer(&pointer), params.pointer(&pointer)) else { continue };
        let label = label_of(old_command, &python(old));
        let has = |command: &[String], value: &Value| match &label {
            Some(label) => value_of(command, label).is_some_and(|text| means(&text, value)),
            None => words(command).iter().any(|word| word.trim_end_matches('=') == python(value)),
        };
        if (has(old_command, old) || command_options(old_command).contains_key(&name)) && !has(command, new) {
            tell_caller(format!(
                "warning: the earlier command had the value of the parameter {name}, but the new one lacks its \
                 value {new}; if they belong together, change both the command and --params"
            ));
        }
    }
}

/// A new option may be another name of a listed parameter, as `-l` or `--learning-rate` can be for `--lr`.
fn warn_about_other_names(old_command: &[String], command: &[String], params: &Value) {
    let labels = |command| words(command).into_iter().map(|word| word.trim_end_matches('='));
    let mut listed: BTreeSet<String> = pointers(params).into_keys().collect();
    listed.extend(command_options(command).into_keys().filter(|name| command_options(old_command).contains_key(name)));
    for name in &listed {
        let has = |command, label: &str| words(command).iter().any(|word| word.replace('-', "_") == label);
        let (option, assignment) = (format!("__{name}"), format!("{name}="));
        if has(command, &assignment) && !has(old_command, &assignment) && has(command, &option) {
            tell_caller(format!("warning: the command has both --{name} and {name}=; give the new value as --{name}"));
        }
    }
    for label in labels(command).filter(|label| label.starts_with('-') && labels(old_command).all(|old| old != *label))
    {
        let name = label.trim_start_matches('-').replace('-', "_");
        if listed.contains(&name) || !name.starts_with(char::is_alphabetic) {
            continue;
        }
        // A single letter can stand for any name, and its value can follow it at once, as in `-l4`.
        let is_short = !label.starts_with("--");
        let similar = listed.iter().filter(|it| is_short || abbreviates(&name, it) || abbreviates(it, &name));
        let similar: Vec<&str> = similar.map(String::as_str).collect();
        if !similar.is_empty() {
            tell_caller(format!(
                "warning: the job is still listed with the earlier {}; if {label} changes a parameter, use the \
                 parameter's own name for it",
                similar.join(", ")
            ));
        }
    }
}

/// Whether `short` has the first letter of `long` and further ones in their order, as `bs` has of `batch_size`.
fn abbreviates(short: &str, long: &str) -> bool {
    let mut letters = long.chars();
    short.chars().next() == long.chars().next() && short.chars().all(|letter| letters.any(|other| other == letter))
}

/// The words of a command and of a script in it. The name in `name=value` keeps its sign.
fn words(command: &[String]) -> Vec<&str> {
    command.iter().flat_map(|word| word.split_whitespace()).flat_map(|word| word.split_inclusive('=')).collect()
}

/// The option in front of `value`.
fn label_of(command: &[String], value: &str) -> Option<String> {
    let words = words(command);
    let label = words.windows(2).find(|pair| pair[1] == value)?[0];
    (label.starts_with('-') || label.ends_with('=')).then(|| label.trim_end_matches('=').to_owned())
}

/// The last value of an option.
fn value_of(command: &[String], label: &str) -> Option<String> {
    let words = words(command);
    Some(words.windows(2).rfind(|pair| pair[0].trim_end_matches('=') == label)?[1].to_owned())
}
