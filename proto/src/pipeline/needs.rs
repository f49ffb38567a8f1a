//! What a step gets from the steps before it: the changes that they have made to its directory, in their order.
//! The worker of the step applies them, and the cache counts them as its input.

use std::collections::{BTreeMap, BTreeSet};

use crate::directory::is_metadata_file;
use crate::model::blob::FileKind;
use crate::version::{Pattern, is_within};
use crate::{Manifest, ManifestFile};

/// A step before the one that gets the files.
#[derive(Clone, Debug, Default)]
pub struct EarlierOutput {
    pub name: String,
    /// The positions of the steps that it has waited for, directly or not.
    pub before: BTreeSet<usize>,
    /// False if its outputs have another way to the later step, as an input or a declared path. They then only replace
    /// files that the later step would have anyway, so that it reads no outdated one.
    pub adds_files: bool,
    /// The outputs of each of its jobs.
    pub outputs: Vec<Manifest>,
}

/// The paths that a step takes from earlier ones.
pub struct WantedPaths {
    /// Each with its text. Empty: all paths.
    listed: Vec<(String, Pattern)>,
    excluded: Vec<Pattern>,
    declared: BTreeSet<String>,
}

impl WantedPaths {
    /// `files` is the key of the step. `declared` are the `writes` of this step and of the earlier ones.
    #[must_use]
    pub fn new(files: &BTreeSet<String>, declared: BTreeSet<String>) -> Self {
        let mut wanted = Self { listed: Vec::new(), excluded: Vec::new(), declared };
        // The submission has refused invalid patterns.
        for text in files {
            match text.strip_prefix('!') {
                Some(excluded) => wanted.excluded.extend(Pattern::parse(excluded).ok()),
                None => wanted.listed.extend(Pattern::parse(text).ok().map(|pattern| (text.clone(), pattern))),
            }
        }
        wanted
    }

    fn contains(&self, path: &str) -> bool {
        let is_listed = self.listed.is_empty() || self.listed.iter().any(|listed| selects(listed, path));
        is_listed
            && !is_metadata_file(path)
            && !self.excluded.iter().any(|pattern| pattern.matches(path))
            && !self.declared.iter().any(|declared| is_within(path, declared))
    }

    /// A pattern that selects none of the submitted files, of the `changes`, and of the declared paths.
    #[must_use]
    pub fn unmatched(&self, submitted: &Manifest, changes: &Manifest) -> Option<&str> {
        let unmatched = self.listed.iter().find(|listed| {
            let is_declared = self.declared.iter().any(|path| listed.1.reaches(path));
            !is_declared && !submitted.files.iter().chain(&changes.files).any(|file| selects(listed, &file.path))
        });
        unmatched.map(|(text, _)| text.as_str())
    }
}

/// `params.yaml:fit` selects `params.yaml`.
fn selects((text, pattern): &(String, Pattern), path: &str) -> bool {
    pattern.matches(path) || text.trim_start_matches("./").split_once(':').is_some_and(|(file, _)| file == path)
}

/// What one job has left at a path.
#[derive(Clone, Copy)]
struct PathVersion<'a> {
    /// The position of its step.
    step: usize,
    /// `None` if the job has removed the path.
    kind: Option<&'a FileKind>,
}

/// What the `steps` change in the `submitted` files of a later one. A step comes after those that it has waited for.
///
/// If `clean` needs `prepare` and both write `rows.csv`, the file of `clean` counts. If neither waits for the other, the
/// two files must be equal.
///
/// # Errors
/// Two jobs that can run at the same time have left different contents at a path.
pub fn changes(submitted: &Manifest, steps: &[EarlierOutput], wanted: &WantedPaths) -> Result<Manifest, String> {
    let mut changes = Manifest::default();
    for (path, versions) in versions_by_path(steps) {
        let is_added = versions.iter().any(|version| steps[version.step].adds_files);
        if !wanted.contains(path) || !(is_added || submitted.get(path).is_some()) {
            continue;
        }
        let newest = newest(&versions, steps);
        let Some(&first) = newest.first() else { continue };
        let kind = match newest.iter().find(|version| version.kind != first.kind) {
            None => first.kind,
            Some(other) if newest.iter().any(|version| steps[version.step].adds_files) => {
                return Err(conflict(path, &steps[first.step], &steps[other.step]));
            }
            // Each of the new versions has its own place, and the old one is outdated.
            Some(_) => None,
        };
        match kind {
            Some(kind) => changes.files.push(ManifestFile { path: path.to_owned(), kind: kind.clone() }),
            None => changes.removed.extend(submitted.get(path).map(|file| file.path.clone())),
        }
    }
    // One step may have filled the empty directory of another, or have put a directory in the place of its file.
    let all = changes.clone();
    changes.files.retain(|file| all.below(&file.path).is_empty());
    Ok(changes)
}

fn versions_by_path(steps: &[EarlierOutput]) -> BTreeMap<&str, Vec<PathVersion<'_>>> {
    let mut versions = BTreeMap::<_, Vec<_>>::new();
    for (step, earlier) in steps.iter().enumerate() {
        for outputs in &earlier.outputs {
            for file in &outputs.files {
                versions.entry(file.path.as_str()).or_default().push(PathVersion { step, kind: Some(&file.kind) });
            }
            for path in outputs.removed.iter().filter(|path| outputs.get(path).is_none()) {
                versions.entry(path.as_str()).or_default().push(PathVersion { step, kind: None });
            }
        }
    }
    versions
}

/// The versions that no later step has replaced.
fn newest<'a>(versions: &[PathVersion<'a>], steps: &[EarlierOutput]) -> Vec<PathVersion<'a>> {
    let writers: BTreeSet<usize> = versions.iter().map(|version| version.step).collect();
    let mut newest = versions.to_vec();
    newest.retain(|version| !writers.iter().rev().any(|&later| steps[later].before.contains(&version.step)));
    newest
}

fn conflict(path: &str, one: &EarlierOutput, other: &EarlierOutput) -> String {
    let writers = match one.name == other.name {
        true => format!("several jobs of {}", one.name),
        false => format!("{} and {}", one.name, other.name),
    };
    format!(
        "{writers} have left different versions of {path}; give each its own path, read them as `inputs`, or add \
         '!/{path}' to the `files` of this step"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ContentId;

    /// `a=1` is a file with the content 1, and `-a` a removal.
    fn files(text: &str) -> Manifest {
        let mut all = Manifest::default();
        for word in text.split_whitespace() {
            let Some((path, text)) = word.split_once('=') else {
                all.removed.push(word[1..].to_owned());
                continue;
            };
            let kind = FileKind::File { content: ContentId::of(text.as_bytes()), size: 1, executable: false };
            all.files.push(ManifestFile { path: path.to_owned(), kind });
        }
        all
    }

    fn step(name: &str, before: &[usize], outputs: &str) -> EarlierOutput {
        let outputs = outputs.split('|').map(files).collect();
        EarlierOutput { name: name.to_owned(), before: before.iter().copied().collect(), adds_files: true, outputs }
    }

    fn wanted(patterns: &str) -> WantedPaths {
        WantedPaths::new(&patterns.split_whitespace().map(str::to_owned).collect(), ["model".to_owned()].into())
    }

    #[test]
    fn a_later_step_replaces_and_removes_the_files_of_an_earlier_one() {
        let steps = [step("a", &[], "rows=1 temp=1 z=1"), step("b", &[0], "rows=2 -old -temp"), step("c", &[0], "z=1")];
        assert_eq!(changes(&files("old=0 rows=0"), &steps, &wanted("")), Ok(files("rows=2 z=1 -old")));
    }

    #[test]
    fn two_contents_from_parallel_jobs_are_refused_unless_a_later_step_replaces_both() {
        let (a, b, none) = (step("a", &[], "log=1"), step("b", &[], "log=2"), Manifest::default());
        let parallel = [a.clone(), b.clone()];
        assert!(changes(&none, &parallel, &wanted("")).unwrap_err().starts_with("a and b have left different"));
        assert_eq!(changes(&none, &parallel, &wanted("!log")), Ok(none.clone()));
        assert_eq!(changes(&none, &[a, b, step("c", &[0, 1], "log=3")], &wanted("")), Ok(files("log=3")));
        assert!(changes(&none, &[step("a", &[], "log=1|log=2")], &wanted("")).unwrap_err().contains("jobs of a"));
    }

    #[test]
    fn an_input_adds_no_file_and_leaves_no_outdated_one() {
        let steps = [EarlierOutput { adds_files: false, ..step("a", &[], "new=1 rows=1 score=1|score=2") }];
        assert_eq!(changes(&files("rows=0 score=0"), &steps, &wanted("")), Ok(files("rows=1 -score")));
    }

    #[test]
    fn patterns_limit_the_files_and_must_match_one() {
        let (steps, submitted) = ([step("a", &[], "a.csv=1 log=1 model/w=1 p.yaml=1")], files("main.py=0"));
        let wanted = wanted("*.csv *.py *.txt model p.yaml:fit");
        let got = changes(&submitted, &steps, &wanted).unwrap();
        assert_eq!(got, files("a.csv=1 p.yaml=1"));
        assert_eq!(wanted.unmatched(&submitted, &got), Some("*.txt"));
    }
}
