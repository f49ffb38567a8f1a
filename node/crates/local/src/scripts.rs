//! The text that a job's command runs directly. Hints about a command search it, and so does the rule for variables.

use api::submit::SubmitRequest;

use crate::selection::ReadText;

/// Only so many words of a command are taken for paths.
const WORDS_MAX: usize = 100;

/// The files that the command names, followed by the command.
#[must_use]
pub fn text(job: &SubmitRequest, read: ReadText<'_>) -> String {
    let line = job.command.join(" ");
    let start = job.chdir.as_ref().map(|chdir| format!("{chdir}/")).unwrap_or_default();
    let mut text = String::new();
    for word in line.split([' ', ';', '&', '\n']).take(WORDS_MAX).filter(|word| !word.starts_with('/')) {
        let path = if word == "make" { "Makefile" } else { word.trim_start_matches("./") };
        text += &read(&format!("{start}{path}"));
        text.push('\n');
    }
    text + &line
}
