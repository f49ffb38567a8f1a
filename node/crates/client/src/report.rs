//! What the client has to say while it works: notes and progress. The program decides where they appear.

use std::sync::OnceLock;

use indicatif::ProgressBar;

static REPORTER: OnceLock<&'static dyn Reporter> = OnceLock::new();

pub trait Reporter: Sync {
    /// Shows one line. It may contain names from jobs and from other users.
    fn note(&self, text: &str);
    /// A bar for work such as `sending`, whose length is in bytes.
    fn bar(&self, what: &'static str) -> ProgressBar;
}

/// Call it once, when the program starts. Until then, nothing is shown.
pub fn set_reporter(reporter: &'static dyn Reporter) {
    REPORTER.get_or_init(|| reporter);
}

pub fn note(text: &str) {
    if let Some(reporter) = REPORTER.get() {
        reporter.note(text);
    }
}

/// A progress bar, or a hidden one.
pub fn bar(what: &'static str, is_quiet: bool) -> ProgressBar {
    match REPORTER.get() {
        Some(reporter) if !is_quiet => reporter.bar(what),
        _ => ProgressBar::hidden(),
    }
}

/// Escapes control characters, except those in `keeps`. They could affect the terminal or break a table.
pub fn clean(text: &str, keeps: &[char]) -> String {
    let is_odd = |c: char| c.is_control() && !keeps.contains(&c);
    text.chars().flat_map(|c| if is_odd(c) { c.escape_default().collect() } else { vec![c] }).collect()
}

/// A number with a noun: `1 file`, `3 files`.
pub fn counted<N: std::fmt::Display + PartialEq + From<u8>>(count: N, one: &str) -> String {
    if count == N::from(1) { format!("1 {one}") } else { format!("{count} {one}s") }
}
