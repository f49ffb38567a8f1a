//! Converts errors to a message and an exit code.

use std::ffi::OsString;

use clap::CommandFactory as _;

use super::exit::Exit;
use super::guess;
use api::error::ErrorCode;
use api::text::{QUOTED_MAX, START_KEPT, brief, shortened};
use client::error::ClientError;
use client::report::clean;

/// The message for standard error, without the name of the program, and the exit code. `None` if nothing is printed.
pub fn explain(error: &ClientError) -> (Option<String>, Exit) {
    let exit = match error {
        // `fnode jobs | head` must not fail.
        ClientError::OutputClosed => return (None, Exit::Done),
        ClientError::Usage { .. } | ClientError::Wrong(_) => Exit::Usage,
        ClientError::Refused(body) if body.code == ErrorCode::BadInput => Exit::Usage,
        _ => Exit::Failed,
    };
    (Some(message(error)), exit)
}

/// The text of an error, with only the start of long input. Arguments are also found where they have no quotes.
pub fn message(error: &impl ToString) -> String {
    let mut text = error.to_string();
    for argument in std::env::args_os().filter_map(|argument| argument.into_string().ok()) {
        let value = argument.split_once('=').unwrap_or_default().1;
        for long in [&argument, value].into_iter().filter(|given| given.chars().count() > QUOTED_MAX) {
            text = text.replace(long, &shortened(long, START_KEPT));
        }
    }
    brief(&text)
}

/// Converts an error of clap from several lines to one. Help texts and versions do not change.
///
/// `args` is the command line, including the name of the program.
pub fn explain_usage(error: &clap::Error, args: &[OsString]) -> (String, Exit) {
    if (args.len() == 1 || error.kind() == clap::error::ErrorKind::DisplayHelp)
        && let Some(text) = super::args::help::text(args)
    {
        return (text, Exit::Done);
    }
    let is_version = error.kind() == clap::error::ErrorKind::DisplayVersion;
    explain_usage_of(if is_version { super::args::Cli::command() } else { super::args::help::whole() }, error, args)
}

/// Like [`explain_usage`], for any program.
pub fn explain_usage_of(command: clap::Command, error: &clap::Error, args: &[OsString]) -> (String, Exit) {
    use clap::error::ErrorKind;
    let program = command.get_name().to_owned();
    let help = help_command(command, args);
    let text = error.render().to_string();
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => (text, Exit::Done),
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand | ErrorKind::MissingSubcommand => {
            (format!("{program}: a command is missing; see {help}\n"), Exit::Usage)
        }
        ErrorKind::InvalidUtf8 => {
            let argument = args.iter().find(|arg| arg.to_str().is_none()).cloned().unwrap_or_default();
            let text = shortened(&clean(&argument.to_string_lossy(), &[]), QUOTED_MAX);
            (format!("{program}: the argument {text:?} is not UTF-8 text; see {help}\n"), Exit::Usage)
        }
        _ if program == "fnode"
            && let Some(hint) = guess::hint(error, &help) =>
        {
            (format!("{program}: {hint}; see {help}\n"), Exit::Usage)
        }
        _ => {
            let message = message(&text.split("\n\nUsage:").next().unwrap_or(&text));
            let message = message.strip_prefix("error: ").unwrap_or(&message);
            let parts = message.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with("For more"));
            let mut line = String::new();
            for part in parts {
                let part = part.strip_prefix("tip: ").unwrap_or(part);
                // After a mistyped option, this tip of clap would make it the program of a job.
                if part.starts_with("to pass '") && line.contains("a similar argument") {
                    continue;
                }
                let separator = if line.is_empty() {
                    ""
                } else if line.ends_with(':') {
                    " "
                } else {
                    "; "
                };
                line.push_str(separator);
                line.push_str(part);
            }
            let is_command = matches!(error.kind(), ErrorKind::UnknownArgument | ErrorKind::MissingRequiredArgument)
                && help.starts_with("fnode submit");
            let hint = if is_command && !args.iter().any(|arg| arg == "--") {
                "; write -- before the command of the job, for example: fnode submit -- python3 train.py"
            } else {
                ""
            };
            (format!("{program}: {line}{hint}; see {help}\n"), Exit::Usage)
        }
    }
}

/// The help command for the subcommand in `args`, such as `fnode node drain --help`.
fn help_command(mut command: clap::Command, args: &[OsString]) -> String {
    let mut path = vec![command.get_name().to_owned()];
    for word in args.iter().skip(1).take_while(|word| *word != "--").filter_map(|word| word.to_str()) {
        if let Some(below) = command.find_subcommand(word).filter(|_| word != "help") {
            path.push(word.to_owned());
            command = below.clone();
        }
    }
    format!("{} --help", path.join(" "))
}

#[cfg(test)]
mod tests {
    use api::error::ErrorBody;

    use super::*;

    #[test]
    fn an_error_of_the_daemon_is_one_line_with_its_hint() {
        let body = ErrorBody::new(ErrorCode::NotFound, "no job begins with 99", "see fnode jobs --all");
        let (line, exit) = explain(&ClientError::Refused(body));
        assert_eq!(line.as_deref(), Some("no job begins with 99; see fnode jobs --all"));
        assert_eq!(exit, Exit::Failed);
        let (_, exit) = explain(&ClientError::Refused(ErrorBody::bad_input("x", "y")));
        assert_eq!(exit, Exit::Usage);
    }

    #[test]
    fn a_closed_pipe_is_not_an_error() {
        assert_eq!(explain(&ClientError::OutputClosed), (None, Exit::Done));
    }
}
