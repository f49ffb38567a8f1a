//! Declared paths. A step says what it `writes`, and each step that reads such a path gets it from that step.

use std::collections::BTreeSet;

use super::{Step, StepError, StepInput};
use crate::checkpoint::files::merged;
use crate::model::blob::FileKind;
use crate::version::{Pattern, is_within};
use crate::{Manifest, ManifestFile};

/// What a step says about its files.
#[derive(Clone, Copy, Debug)]
pub struct Declarations<'a> {
    pub step: &'a str,
    pub writes: &'a BTreeSet<String>,
    /// Patterns. Those that begin with `!` exclude.
    pub files: &'a BTreeSet<String>,
    pub command: &'a [String],
}

fn overlap(one: &str, other: &str) -> bool {
    is_within(one, other) || is_within(other, one)
}

fn plain(text: &str) -> &str {
    text.trim_start_matches("./").trim_matches('/')
}

/// # Errors
/// Two steps write one path.
pub fn check_writers(steps: &[Declarations<'_>]) -> Result<(), StepError> {
    for (at, later) in steps.iter().enumerate() {
        for (step, path) in steps[..at].iter().flat_map(|it| it.writes.iter().map(|path| (it.step, path))) {
            if later.writes.iter().any(|own| overlap(own, path)) {
                return Err(StepError::new(
                    later.step,
                    "writes",
                    format!("step {step} writes {path} too; give each path one writer"),
                ));
            }
        }
    }
    Ok(())
}

/// The steps that `step` waits for, directly or not. `graph` is sorted.
#[must_use]
pub fn steps_before<'a>(graph: &'a [Step], step: &str) -> BTreeSet<&'a str> {
    let mut before = BTreeSet::new();
    for other in graph.iter().rev() {
        if other.name == step || before.contains(other.name.as_str()) {
            before.extend(other.needs.iter().map(String::as_str));
        }
    }
    before
}

impl Declarations<'_> {
    /// What this step gets from the `others`: the paths that its `files` name. Without that key, it gets those that its
    /// command names, and all paths of the steps `before` it.
    #[must_use]
    pub fn inputs(&self, others: &[Self], before: &BTreeSet<&str>) -> Vec<StepInput> {
        let mut inputs = Vec::new();
        let parse = |text: &str| Pattern::parse(text.strip_prefix('!').unwrap_or(text)).ok();
        let patterns: Vec<_> = self.files.iter().filter_map(|text| Some((text.as_str(), parse(text)?))).collect();
        for other in others.iter().filter(|other| other.step != self.step) {
            let parts: BTreeSet<_> = other
                .writes
                .iter()
                .flat_map(|path| self.parts_of(&patterns, path, before.contains(other.step)))
                .collect();
            inputs.extend(parts.iter().map(|part| StepInput {
                step: other.step.to_owned(),
                path: ".".to_owned(),
                pattern: format!("/{part}"),
            }));
        }
        inputs
    }

    /// `path`, or the paths below it that this step reads.
    fn parts_of<'a>(&self, patterns: &[(&'a str, Pattern)], path: &'a str, comes_before: bool) -> Vec<&'a str> {
        let (excluded, wanted): (Vec<_>, Vec<_>) = patterns.iter().partition(|(text, _)| text.starts_with('!'));
        if excluded.iter().any(|(_, pattern)| pattern.matches(path)) {
            return Vec::new();
        }

        if wanted.is_empty() {
            let mut words = self.command.iter().flat_map(|word| word.split([' ', '=', '<', ';', '"', '\'', '\n']));
            // A pattern that also matches an own path may only tidy up.
            let selects = |it: Pattern| it.reaches(path) && !self.writes.iter().any(|own| it.reaches(own));
            let names = |word: &str| {
                is_within(word, path)
                    || (word.contains(['*', '?']) && Pattern::parse(&format!("/{word}")).is_ok_and(selects))
            };
            return Vec::from_iter((comes_before || words.any(|word| names(plain(word)))).then_some(path));
        }
        let reaching = wanted.into_iter().filter(|(_, pattern)| pattern.reaches(path));
        reaching.map(|(text, _)| plain(text)).map(|text| if is_within(text, path) { text } else { path }).collect()
    }
}

/// The files with which a job begins. Its `writes` are absent, but their directories exist.
#[must_use]
pub fn without_writes(mut files: Manifest, writes: &BTreeSet<String>) -> Manifest {
    files.files.retain(|file| !writes.iter().any(|path| is_within(&file.path, path)));
    for (above, _) in writes.iter().filter_map(|path| path.rsplit_once('/')) {
        let directory = ManifestFile { path: above.to_owned(), kind: FileKind::EmptyDirectory };
        files = merged(&files, &Manifest { files: vec![directory], removed: Vec::new() });
    }
    files
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(words: &str) -> BTreeSet<String> {
        words.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn a_step_gets_the_declared_paths_that_it_names() {
        let (writes, none) = (set("data/clean model.pt"), set(""));
        let writer = Declarations { step: "writer", writes: &writes, files: &none, command: &[] };
        for (files, command, before, wanted) in [
            ("data/", "", "", "/data/clean"),
            ("data/*/a.csv *.pt", "", "", "/data/clean /model.pt"),
            ("./data/clean/a.csv", "", "", "/data/clean/a.csv"),
            ("*.py data/raw data/cleaner", "model.pt", "writer", ""),
            ("data/ !data/clean", "", "", ""),
            ("", "--weights=model.pt", "", "/model.pt"),
            ("", "", "writer", "/data/clean /model.pt"),
        ] {
            let reader =
                Declarations { step: "reader", writes: &none, files: &set(files), command: &[command.to_owned()] };
            let inputs = reader.inputs(&[writer, reader], &[before].into());
            assert_eq!(BTreeSet::from_iter(inputs.into_iter().map(|it| it.pattern)), set(wanted), "{files}");
        }
        assert!(check_writers(&[writer, Declarations { writes: &set("data"), ..writer }]).is_err());
        assert!(check_writers(&[writer, Declarations { writes: &set("data/cleaner"), ..writer }]).is_ok());
    }
}
