//! The text that a job's command runs directly. Hints about a command search it, and so does the rule for variables.

use api::submit::SubmitRequest;

use crate::selection::ReadText;

const BUILD_TOOLS: [&str; 5] = ["make", "gmake", "snakemake", "ninja", "cmake"];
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

/// Whether such a text may start a tool like make, which decides by modification times.
#[must_use]
pub fn starts_build_tool(text: &str) -> bool {
    let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    lines
        .flat_map(|line| line.split(|c: char| c.is_whitespace() || "\"';&|/".contains(c)))
        .any(|word| BUILD_TOOLS.contains(&word))
}
