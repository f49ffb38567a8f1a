//! Puts the parameters of a trial into its command. The placeholders are those of W&B, and `${NAME}` for one parameter.
//!
//! Values are written exactly: as Python reads them, and quoted for Hydra or a shell. A sweep that 0.2.0 has stored lacks
//! the flag `has_exact_values`, and keeps its commands, which have lists as JSON and no quotes.

use std::collections::BTreeSet;

use serde_json::Value;

use super::expression::look_up;
use super::spelling;
use crate::model::sweep::space::{Parameter, Params, Space};
use crate::text::shell::Inserter;

/// The file in the directory of a job that contains its parameters.
pub const PARAMS_FILE: &str = "foundations_job_parameters.json";
/// The variable of a job with the path of that file, if the node has written it.
pub const PARAMS_VARIABLE: &str = "FNODE_PARAMS_FILE";

/// Replaces the placeholders in `command`. Unknown ones stay, because they may be variables of a shell.
///
/// `${args}` and its variants become several arguments. Inside a longer argument they are quoted for a shell.
///
/// If the trial does not have the parameter `x`, then `--x=${x}`, `x=${x}` and `--x ${x}` are left out. Anywhere else,
/// `${x}` becomes empty.
#[must_use]
pub fn fill(command: &[String], space: &Space, params: &Params, is_exact: bool) -> Vec<String> {
    let names = space.parameters.iter().map(Parameter::name);
    let inactive = names.filter(|name| !params.contains_key(name)).collect();
    let mut filler = Filler { space, params, inactive, is_exact, is_python: false };
    let mut filled = Vec::new();
    for (index, (argument, inserter)) in command.iter().zip(Inserter::for_command(command)).enumerate() {
        // A command must keep its program, even if that is a placeholder without a value.
        if index > 0 && filler.is_left_out(argument, command.get(index + 1), &command[index - 1], index) {
            continue;
        }
        match placeholder(argument).and_then(|name| filler.arguments(name)).filter(|_| index > 0) {
            Some(arguments) => filled.extend(arguments),
            None => filled.push(filler.replace(argument, if is_exact { inserter } else { Inserter::default() })),
        }
    }
    filled
}

/// The first parameter whose value makes no difference to the filled `command`.
#[must_use]
pub fn first_unfilled(command: &[String], space: &Space, params: &Params) -> Option<String> {
    let filled = fill(command, space, params, true);
    let changes_nothing = |name: &&String| {
        let mut changed = params.clone();
        changed.insert((*name).clone(), format!("not {}", params[*name]).into());
        fill(command, space, &changed, true) == filled
    };
    params.keys().find(changes_nothing).cloned()
}

struct Filler<'a> {
    space: &'a Space,
    params: &'a Params,
    inactive: BTreeSet<String>,
    is_exact: bool,
    /// Whether the command so far has named a Python program. It reads `NAME=VALUE` with Hydra, and options with
    /// argparse.
    is_python: bool,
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
        let each = |write: &dyn Fn(&str, &Value) -> Vec<String>| {
            self.params.iter().flat_map(|(name, value)| write(name, value)).collect()
        };
        let option = |name: &str, value: &Value| vec![format!("--{name}={}", self.text(value))];
        let hydra = |value: &Value| if self.is_exact { spelling::hydra(value) } else { self.text(value) };
        Some(match placeholder {
            "args" => each(&option),
            "args_no_equals" => each(&|name, value| match self.word(value) {
                // argparse would take it for another option.
                word if self.is_exact && self.is_python && word.starts_with('-') && !value.is_number() => {
                    option(name, value)
                }
                word => vec![format!("--{name}"), word],
            }),
            "args_no_hyphens" if self.is_python => each(&|name, value| vec![format!("{name}={}", hydra(value))]),
            "args_no_hyphens" => each(&|name, value| vec![format!("{name}={}", self.text(value))]),
            "args_append_hydra" => each(&|name, value| vec![format!("+{name}={}", hydra(value))]),
            "args_override_hydra" => each(&|name, value| vec![format!("++{name}={}", hydra(value))]),
            "args_no_boolean_flags" => each(&|name, value| match value {
                Value::Bool(false) => Vec::new(),
                Value::Bool(true) => vec![format!("--{name}")],
                _ => option(name, value),
            }),
            "args_json" if self.is_exact => vec![spelling::json(&self.space.nest(self.params))],
            "args_json" => vec![self.space.nest(self.params).to_string()],
            "args_json_file" => vec![PARAMS_FILE.to_owned()],
            _ => return None,
        })
    }

    /// Replaces the placeholders in one argument. Values are not searched for further placeholders.
    fn replace(&mut self, argument: &str, mut inserter: Inserter) -> String {
        let (mut replaced, mut at) = (String::new(), 0);
        for (index, piece) in argument.split("${").enumerate() {
            let start = if index == 0 { "" } else { "${" };
            let found = piece.split_once('}').filter(|_| index > 0);
            match found.and_then(|(name, rest)| Some((self.replacement(name, argument, at, &mut inserter)?, rest))) {
                Some((replacement, rest)) => replaced.extend([replacement.as_str(), rest]),
                None => replaced.extend([start, piece]),
            }
            at += start.len() + piece.len();
            self.is_python |= ["python", ".py", "hydra"].iter().any(|sign| piece.contains(sign));
        }
        inserter.finish(&replaced)
    }

    /// The text for the placeholder at the byte `at` of `argument`.
    fn replacement(&self, name: &str, argument: &str, at: usize, inserter: &mut Inserter) -> Option<String> {
        let variable = inserter.variable(at, PARAMS_VARIABLE);
        // Such an argument is a command for another program, such as ssh.
        let is_for_other_shell = variable.is_none() && argument.contains(char::is_whitespace);
        Some(match (self.arguments(name), look_up(self.params, name)) {
            (Some(_), _) if name == "args_json_file" => variable.unwrap_or_else(|| PARAMS_FILE.to_owned()),
            (Some(json), _) if name == "args_json" && self.is_exact && !is_for_other_shell => {
                inserter.value(at, &json.concat())
            }
            (Some(all), _) => inserter.words(at, &all),
            (None, Some(value)) => inserter.value(at, &self.word(value)),
            (None, None) => return self.inactive.contains(name).then(String::new),
        })
    }

    fn text(&self, value: &Value) -> String {
        let is_nested = value.is_array() || value.is_object();
        if is_nested && !self.is_exact { value.to_string() } else { spelling::python(value) }
    }

    /// A value that may be an argument of its own. argparse takes `-1e-7` for an option, but not `-0.0000001`.
    fn word(&self, value: &Value) -> String {
        let text = self.text(value);
        match value.as_f64().filter(|_| self.is_exact && text.starts_with('-') && text.contains('e')) {
            Some(number) if number.fract() == 0.0 => format!("{number:.1}"),
            Some(number) => number.to_string(),
            None => text,
        }
    }
}

/// The name, if all of `argument` is one placeholder.
fn placeholder(argument: &str) -> Option<&str> {
    argument.strip_prefix("${")?.strip_suffix('}')
}
