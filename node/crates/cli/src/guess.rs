//! Names the right command for words that users of other tools try first: `ps`, `cancel`, `kill`, `squeue`.

use clap::error::{ContextKind, ContextValue, ErrorKind};

/// Words that are no commands, and the command for the same purpose.
const COMMANDS: [(&[&str], &str); 16] = [
    (&["ui", "gui", "web", "dashboard"], "fnode page"),
    (&["venv", "conda", "python", "pip"], "fnode submit --active-env"),
    (&["cancel", "kill", "abort", "scancel", "terminate"], "fnode stop JOB"),
    (&["ps", "list", "ls", "queue", "squeue", "qstat", "history", "runs"], "fnode jobs"),
    (&["top", "htop", "watch", "monitor"], "fnode status --watch"),
    (&["get", "download", "fetch", "pull", "outputs"], "fnode job get JOB"),
    (&["sbatch", "srun", "qsub"], "fnode submit -- COMMAND"),
    (&["salloc", "qrsh", "interactive"], "fnode shell"),
    (&["ssh", "attach"], "fnode exec JOB"),
    (&["port-forward", "tunnel"], "fnode forward JOB PORT"),
    (&["describe", "inspect", "info"], "fnode show NAME"),
    (&["explain", "why"], "fnode job explain JOB"),
    (&["rerun", "retry", "restart", "resubmit"], "fnode job rerun JOB"),
    (&["rm", "delete", "remove"], "fnode job delete JOB"),
    (&["nodes", "members", "sinfo"], "fnode node list"),
    (&["join", "up"], "fnode start --join"),
];
/// Words that are guessed after a noun such as `fnode secret`, and subcommands for the same purpose.
const SUBCOMMANDS: [(&[&str], &[&str]); 4] = [
    (&["ls", "ps"], &["list"]),
    (&["rm", "delete", "remove", "clear"], &["remove", "purge"]),
    (&["get", "describe", "inspect", "info"], &["show"]),
    (&["add", "create"], &["set", "add"]),
];
/// Options that `fnode submit` does not have, and the option for the same purpose.
const SUBMIT_OPTIONS: [(&[&str], &str); 6] = [
    (&["--venv", "--conda", "--conda-env", "--requirements"], "--active-env"),
    (&["--param", "--parameter", "-p"], r#"--params '{"NAME": VALUE}'"#),
    (&["-n", "-J", "--job-name"], "--name NAME"),
    (&["-c", "--cpus-per-task"], "--cpus N"),
    (&["-t", "--time"], "--timeout DURATION"),
    (&["--gres", "-G"], "--gpus N"),
];

/// A sentence about the command or option that the user probably means. `None` if the word is not known. `help` is the
/// help command for the arguments.
pub(super) fn hint(error: &clap::Error, help: &str) -> Option<String> {
    let word = |kind| match error.get(kind) {
        Some(ContextValue::String(word)) => Some(word.as_str()),
        _ => None,
    };
    let find = |known: &[(&[&str], &'static str)], word: &str| {
        known.iter().find(|(words, _)| words.contains(&word)).map(|(_, meant)| *meant)
    };
    match error.kind() {
        ErrorKind::InvalidSubcommand => {
            let word = word(ContextKind::InvalidSubcommand)?;
            let meant = match help.split(' ').nth(1)? {
                "--help" | "job" => find(&COMMANDS, word)?.to_owned(),
                noun => format!("fnode {noun} {}", subcommand_for(noun, word)?),
            };
            Some(format!("there is no command {word:?}; use: {meant}"))
        }
        ErrorKind::UnknownArgument if help.starts_with("fnode submit") => {
            let word = word(ContextKind::InvalidArg)?;
            Some(format!("there is no option {word}; use: {}", find(&SUBMIT_OPTIONS, word)?))
        }
        ErrorKind::UnknownArgument if help.starts_with("fnode job edit") => {
            let word = word(ContextKind::InvalidArg)?;
            api::options::JobOption::named(word.strip_prefix("--")?)?;
            Some(format!("a submitted job keeps its {word}; stop it, and use: fnode job rerun JOB {word}"))
        }
        _ => None,
    }
}

/// The subcommand of `fnode NOUN` that has the purpose of `word`.
fn subcommand_for(noun: &str, word: &str) -> Option<&'static str> {
    let (_, candidates) = SUBCOMMANDS.iter().find(|(words, _)| words.contains(&word))?;
    let command = crate::args::help::whole();
    let noun = command.find_subcommand(noun)?;
    candidates.iter().copied().find(|name| noun.find_subcommand(name).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_suggested_command_exists_and_no_guessed_word_does() {
        let command = crate::args::help::whole();
        for (words, meant) in COMMANDS {
            assert!(words.iter().all(|word| command.find_subcommand(word).is_none()), "{words:?}");
            let mut found = &command;
            for part in meant.split(' ').skip(1).take_while(|part| part.chars().all(|c| c.is_ascii_lowercase())) {
                found = found.find_subcommand(part).expect(meant);
            }
            let flag = meant.split(" --").nth(1).filter(|flag| !flag.starts_with(' '));
            assert!(flag.is_none_or(|flag| found.get_arguments().any(|arg| arg.get_long() == Some(flag))), "{meant}");
        }
        let submit = command.find_subcommand("submit").unwrap();
        for (_, meant) in SUBMIT_OPTIONS {
            let long = meant.trim_start_matches("--").split(' ').next();
            assert!(submit.get_arguments().any(|arg| arg.get_long() == long), "{meant}");
        }
    }
}
