//! The options of a job on the command line. `file.rs` reads them from YAML, and `api::options` declares them.

pub(crate) mod file;

use api::options::{Argument, Entrance, OPTIONS};
use clap::{Arg, ArgAction};
use client::options::completed;

/// The arguments of a command that has a field of the type [`Options`]. Those that it refuses are hidden.
pub(crate) fn arguments(entrance: &'static Entrance) -> impl Iterator<Item = Arg> {
    OPTIONS.iter().filter(|option| option.name != entrance.own).map(move |option| {
        let parse = move |text: &str| {
            let text = completed(option, text)?;
            option.read(entrance, &text).map(|_| Argument(entrance, text))
        };
        // What is not given stays as it was.
        let help = option.help.split(" [default").next().filter(|_| entrance.is_change).unwrap_or(option.help);
        let arg = Arg::new(option.flag).long(option.name).help(help).help_heading(option.heading).value_parser(parse);
        let arg = arg.hide(entrance.check(option.name).is_err());
        let arg = arg.action(if option.is_repeatable() { ArgAction::Append } else { ArgAction::Set });
        match (option.is_flag(), entrance.is_change) {
            (true, true) => arg.value_name("false").num_args(0..=1).require_equals(true).default_missing_value("true"),
            (true, false) => arg.num_args(0).default_missing_value("true"),
            (false, _) => arg
                .value_name(option.value_name)
                .allow_hyphen_values(option.is_amount() || option.name == "resume-args"),
        }
    })
}
