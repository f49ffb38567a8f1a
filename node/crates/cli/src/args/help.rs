//! The layout of the help: commands in groups, and a short `-h` for the commands that take the options of a job.
//! It is only applied when help is printed.

use std::ffi::OsString;

use clap::builder::{Resettable, StyledStr};
use clap::{Arg, Command, CommandFactory as _};

use super::Cli;
use crate::output::screen;

const GROUPS: [(&str, &str); 7] = [
    ("Daily work", "run submit jobs queue show logs wait stop status page job"),
    ("Experiments and models", "sweep pipeline schedule dataset model service results retract export cache"),
    ("Interactive work", "shell exec workspace forward ssh-config ssh-proxy"),
    ("Machines", "start invite node pool pause resume limit shutdown leave doctor"),
    ("Storage", "storage gc backup restore env image"),
    ("People and projects", "whoami login project user policy booking token secret usage audit webhook"),
    ("Setup", "guide sdk config completion version help"),
];
/// The options that `-h` shows, by the name of the command and of its parent.
const USUAL: [(&str, &str); 14] = [
    ("fnode doctor", "cluster node image active-env timeout"),
    ("fnode run", "interactive tty project name cpus memory gpus nodes image dataset env timeout cache"),
    ("fnode submit", "follow wait project name cpus memory gpus nodes image dataset env array timeout cache"),
    ("fnode shell", "attach cpus memory gpus node image dataset env timeout"),
    ("job rerun", "fresh resume failed follow wait name cpus memory gpus timeout"),
    ("sweep start", "max-trials max-concurrent dry-run watch name cpus memory gpus dataset"),
    ("sweep resume", "failed restart fresh watch cpus memory gpus timeout"),
    ("sweep extend", "watch wait cpus memory gpus timeout"),
    ("pipeline retry", "from fresh param restart watch cpus memory gpus timeout"),
    ("schedule add", "timezone overlap pipeline param name cpus memory gpus timeout"),
    ("schedule edit", "pattern timezone overlap pipeline param cpus memory gpus timeout"),
    ("service start", "job model replicas min max public cpus memory gpus image"),
    ("service update", "job model canary shadow public cpus memory gpus image"),
    ("workspace start", "idle tool print cpus memory gpus image dataset"),
];
const EXAMPLES_SHOWN: usize = 3;
const WIDTH: usize = 80;

/// All commands with their options. For a quick start, [`Cli`] builds only those of the chosen command.
pub(crate) fn whole() -> Command {
    // Options that are added late bring the comment of their type, which must not describe the command.
    fn described(built: Command, bare: &Command) -> Command {
        let text = |it: Option<&StyledStr>| Resettable::from(it.cloned());
        built.about(text(bare.get_about())).long_about(text(bare.get_long_about())).mut_subcommands(|below| {
            if let Some(bare) = bare.find_subcommand(below.get_name()) { described(below, bare) } else { below }
        })
    }
    let mut root = Cli::command();
    root.build();
    let for_run = |it: Command| if it.get_name() == "run" { it.mut_args(super::submit::for_run) } else { it };
    described(root, &Cli::command()).mut_subcommands(for_run)
}

/// The help that the command line `args` asks for. `None` if it asks for none.
pub(crate) fn text(args: &[OsString]) -> Option<String> {
    let root = whole();
    let template = format!("{{about}}\n\nUsage: {{usage}}\n\nCommands:\n{}\n{{all-args}}{{after-help}}", groups(&root));
    let mut root = root.help_template(template).mut_subcommands(|command| command.hide(true));
    root = root.override_usage("fnode [OPTIONS] <COMMAND>");
    if args.iter().find(|arg| *arg == "-h" || *arg == "--help").is_some_and(|arg| arg == "-h") {
        root = shorten_below(root);
    }
    if args.len() == 1 {
        return Some(root.render_help().to_string());
    }
    let error = root.try_get_matches_from(args).err()?;
    (error.kind() == clap::error::ErrorKind::DisplayHelp).then(|| error.render().to_string())
}

/// Programs read the list of commands up to the first empty line, so the lines between groups have a space.
fn groups(root: &Command) -> String {
    let group = |(title, names): (&str, &str)| {
        let line = |command: &Command| {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            screen::hanging(&format!("  {:12}", command.get_name()), before(&about, &[". ", " ("]))
        };
        let lines: String = names.split(' ').filter_map(|name| root.find_subcommand(name)).map(line).collect();
        format!(" {title}\n{lines}")
    };
    GROUPS.map(group).join(" \n")
}

fn shorten_below(parent: Command) -> Command {
    let name = parent.get_name().to_owned();
    parent.mut_subcommands(|command| {
        let path = format!("{name} {}", command.get_name());
        match USUAL.iter().find(|(known, _)| *known == path) {
            Some((_, usual)) => shorten(command, path.trim_start_matches("fnode "), usual),
            None => shorten_below(command),
        }
    })
}

fn shorten(command: Command, path: &str, usual: &str) -> Command {
    let notes = command.get_after_help().map(ToString::to_string).unwrap_or_default();
    let examples = notes.lines().filter(|line| line.starts_with("  fnode ") && line.len() <= WIDTH);
    let examples = examples.take(EXAMPLES_SHOWN).collect::<Vec<_>>().join("\n");
    let short = |arg: Arg| {
        let is_usual = arg.get_long().is_none_or(|long| long == "json" || usual.split(' ').any(|name| name == long));
        let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
        let help = before(&help, &[". ", "; repeatable", " [default: in"]).to_owned();
        let (arg, help) = match arg.get_long() {
            Some("dataset") => (arg.value_name("NAME"), help.replace(" or at PATH", "")),
            Some("json") => (arg.display_order(usize::MAX), help),
            _ => (arg, help),
        };
        arg.hide(!is_usual).help(help).help_heading(None::<&str>)
    };
    command.mut_args(short).after_help(format!("EXAMPLES:\n{examples}\n\nFor all options, see: fnode {path} --help"))
}

/// The text up to the first of the `ends`.
fn before<'a>(text: &'a str, ends: &[&str]) -> &'a str {
    &text[..ends.iter().filter_map(|end| text.find(end)).min().unwrap_or(text.len())]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_in_one_group() {
        let root = Cli::command();
        let mut all: Vec<&str> = root.get_subcommands().map(Command::get_name).chain(["help"]).collect();
        let mut grouped: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| names.split(' ')).collect();
        all.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, all);
    }

    #[test]
    fn every_command_with_the_options_of_a_job_has_a_short_help() {
        let root = shorten_below(whole());
        let mut commands = vec![&root];
        while let Some(command) = commands.pop() {
            let shown = command.get_arguments().filter(|arg| !arg.is_hide_set());
            assert!(shown.filter_map(Arg::get_long).all(|name| name != "gpu-vendor"), "{}", command.get_name());
            commands.extend(command.get_subcommands());
        }
    }
}
