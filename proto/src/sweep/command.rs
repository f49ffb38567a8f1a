//! Puts the parameters of a trial into its command. The placeholders are those of W&B, and `${NAME}` for one parameter.

use std::collections::BTreeSet;

use serde_json::Value;

use super::expression::look_up;
use super::space::{Parameter, Params, Space};

/// The file in the directory of a job that contains its parameters.
const PARAMS_FILE: &str = "foundations_job_parameters.json";

/// Replaces the placeholders in `command`. Unknown ones stay, because they may be variables of a shell.
///
/// `${args}` and its variants become several arguments. Inside a longer argument, such as the script of `sh -c`, they
/// are quoted for a shell. `${NAME}` is never quoted.
///
/// If the trial does not have the parameter `x`, then `--x=${x}`, `x=${x}` and `--x ${x}` are left out. Anywhere else,
/// `${x}` becomes empty.
#[must_use]
pub fn fill(command: &[String], space: &Space, params: &Params) -> Vec<String> {
    let names = space.parameters.iter().map(Parameter::name);
    let filler = Filler { space, params, inactive: names.filter(|name| !params.contains_key(name)).collect() };
    let mut filled = Vec::new();
    for (index, argument) in command.iter().enumerate() {
        // A command must keep its program, even if that is a placeholder without a value.
        if index > 0 && filler.is_left_out(argument, command.get(index + 1), &command[index - 1], index) {
            continue;
        }
        match placeholder(argument).and_then(|name| filler.arguments(name)).filter(|_| index > 0) {
            Some(arguments) => filled.extend(arguments),
            None => filled.push(filler.replace(argument)),
        }
    }
    filled
}

struct Filler<'a> {
    space: &'a Space,
    params: &'a Params,
    inactive: BTreeSet<String>,
}

impl Filler<'_> {
    fn is_left_out(&self, argument: &str, next: Option<&String>, previous: &str, index: usize) -> bool {
        let is_inactive = |text: &str| placeholder(text).is_some_and(|name| self.inactive.contains(name));
        let is_word = |text: &str| !text.contains(char::is_whitespace);
        let is_option =
            |text: &str| text.starts_with('-') && text != "--" && !text.contains(['=', '$']) && is_word(text);
        argument.split_once('=').is_some_and(|(key, value)| is_word(key) && is_inactive(value))
            || (is_option(argument) && next.is_some_and(|next| is_inactive(next)))
            || (index > 1 && is_option(previous) && is_inactive(argument))
    }

    /// The arguments for a placeholder that stands for all parameters.
    fn arguments(&self, placeholder: &str) -> Option<Vec<String>> {
        let each = |write: fn(&str, &Value) -> Vec<String>| {
            self.params.iter().flat_map(|(name, value)| write(name, value)).collect()
        };
        Some(match placeholder {
            "args" => each(|name, value| vec![format!("--{name}={}", text(value))]),
            "args_no_equals" => each(|name, value| vec![format!("--{name}"), text(value)]),
            "args_no_hyphens" => each(|name, value| vec![format!("{name}={}", text(value))]),
            "args_append_hydra" => each(|name, value| vec![format!("+{name}={}", text(value))]),
            "args_override_hydra" => each(|name, value| vec![format!("++{name}={}", text(value))]),
            "args_no_boolean_flags" => each(|name, value| match value {
                Value::Bool(false) => Vec::new(),
                Value::Bool(true) => vec![format!("--{name}")],
                _ => vec![format!("--{name}={}", text(value))],
            }),
            "args_json" => vec![self.space.nest(self.params).to_string()],
            "args_json_file" => vec![PARAMS_FILE.to_owned()],
            _ => return None,
        })
    }

    /// Replaces the placeholders in one argument. Values are not searched for further placeholders.
    fn replace(&self, argument: &str) -> String {
        let mut pieces = argument.split("${");
        let mut replaced = pieces.next().unwrap_or_default().to_owned();
        for piece in pieces {
            match piece.split_once('}').and_then(|(name, rest)| Some((self.replacement(name)?, rest))) {
                Some((replacement, rest)) => replaced.extend([replacement.as_str(), rest]),
                None => replaced.extend(["${", piece]),
            }
        }
        replaced
    }

    fn replacement(&self, name: &str) -> Option<String> {
        let all = self.arguments(name).map(|all| all.iter().map(|one| quote(one)).collect::<Vec<_>>().join(" "));
        all.or_else(|| look_up(self.params, name).map(text)).or_else(|| self.inactive.contains(name).then(String::new))
    }
}

/// The name, if all of `argument` is one placeholder.
fn placeholder(argument: &str) -> Option<&str> {
    argument.strip_prefix("${")?.strip_suffix('}')
}

/// A value as an argument. Scripts that were written for W&B expect Python's spelling of `True`, `False` and `None`.
fn text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Bool(true) => "True".to_owned(),
        Value::Bool(false) => "False".to_owned(),
        Value::Null => "None".to_owned(),
        _ => value.to_string(),
    }
}

fn quote(argument: &str) -> String {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "-_=+.,/:@%".contains(letter);
    if !argument.is_empty() && argument.chars().all(is_plain) {
        return argument.to_owned();
    }
    format!("'{}'", argument.replace('\'', r"'\''"))
}
