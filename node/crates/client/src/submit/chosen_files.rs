//! Applies `--files` before the upload, and says when it hides something that the code names.

use std::collections::BTreeSet;
use std::path::Path;

use api::submit::SubmitRequest;
use local::selection::{Selection, words};
use proto::Manifest;
use proto::model::blob::os_path;
use proto::version::is_within;

use super::desk::read;
use crate::error::CliError;

const CODE: [&str; 4] = [".py", ".sh", ".R", ".jl"];
const CODE_MAX: usize = 200;
const NAMED_MAX: usize = 5;

/// What the job gets of the `files` in `dir`. The node checks the patterns, and takes out single keys.
pub(super) fn narrow(dir: &Path, files: &Manifest, job: &SubmitRequest) -> Result<Manifest, CliError> {
    if job.files.is_empty() && job.writes.is_empty() {
        return Ok(files.clone());
    }
    let (environment, _) = super::environment(files, dir, job).unwrap_or_default();
    Ok(select(dir, files, &SubmitRequest { environment, ..job.clone() })?.files)
}

fn select<'a>(dir: &Path, files: &Manifest, job: &'a SubmitRequest) -> Result<Selection<'a>, CliError> {
    Selection::of(files.clone(), job, &|path| read(&dir.join(os_path(path)))).map_err(CliError::Refused)
}

/// Whether a line of code replaces the file `path`, so that the job does not need an old one.
fn is_only_written(line: &str, path: &str) -> bool {
    line.match_indices(path).all(|(at, _)| {
        let before = line[..at].trim_end_matches(['"', '\'', ' ']);
        let after = line[at + path.len()..].replace(['\'', '"', ' '], "");
        let is_redirected = before.ends_with('>') && !before.ends_with(">>");
        is_redirected
            || [".to_csv(", ".savefig(", ".save("].iter().any(|call| before.ends_with(call))
            || [",w)", ",wb)", ",w,", ",mode=w", ").write_"].iter().any(|mode| after.starts_with(mode))
    })
}

/// Checks the `files` of a job against what was `sent` of `dir`. A warning calls the job `who`.
pub(super) fn check(dir: &Path, sent: &Manifest, job: &SubmitRequest, who: &str) -> Result<Option<String>, CliError> {
    if job.files.iter().all(|text| text.starts_with('!')) {
        return Ok(None);
    }
    let (mut selection, text_of) = (select(dir, sent, job)?, |path: &str| read(&dir.join(os_path(path))));
    let excerpts = selection.finish(&text_of).map_err(CliError::Refused)?.concat();
    let (got, paths) = (&selection.files, || selection.files.files.iter().map(|file| file.path.as_str()));
    let code: String =
        paths().filter(|path| CODE.iter().any(|end| path.ends_with(end))).take(CODE_MAX).map(text_of).collect();
    let lines = || code.lines().filter(|line| !line.trim_start().starts_with('#'));
    let named: BTreeSet<&str> = lines()
        .flat_map(|line| words(line).filter(move |word| word.contains('.') && !is_only_written(line, word)))
        .chain(code.contains("dotenv").then_some(".env"))
        .map(|it| it.trim_start_matches("./"))
        .collect();
    let made =
        || job.files.iter().filter_map(|text| text.strip_prefix("!/")).chain(job.writes.iter().map(String::as_str));
    let inputs = local::hidden_files::inputs(job);
    let is_hidden = |path: &&str| {
        path.contains('.')
            && !path.starts_with('/')
            && got.get(path).is_none()
            && !made().any(|it| is_within(path, it))
            && !inputs.iter().any(|input| is_within(path, &input.place))
            && dir.join(path).is_file()
    };
    let mut hidden: Vec<String> = named.into_iter().filter(is_hidden).map(str::to_owned).collect();
    // A program that asks for a key with a default would not fail without it.
    let optional: BTreeSet<&str> = code
        .split(".get(")
        .skip(1)
        .filter_map(|rest| rest.strip_prefix(['"', '\''])?.split(['"', '\'']).next())
        .collect();
    let has =
        |text: &str, key: &str| text.split(|c: char| !c.is_alphanumeric() && !"_-".contains(c)).any(|word| word == key);
    for path in paths().filter(|path| sent.get(path) != got.get(path)) {
        let whole = text_of(path);
        hidden.extend(
            optional
                .iter()
                .filter(|key| has(&whole, key) && !has(&excerpts, key))
                .map(|key| format!("the key {key} of {path}")),
        );
    }
    hidden.truncate(NAMED_MAX);
    let remedy = "add what it reads to `files`, and what it makes to `writes`";
    Ok((!hidden.is_empty())
        .then(|| format!("{who} does not get {}, which its code names; {remedy}", hidden.join(", "))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_is_only_replaced_is_no_input() {
        for line in ["with open('a.csv', \"w\") as file:", "rows.to_csv('a.csv')", "sort b > a.csv"] {
            assert!(is_only_written(line, "a.csv"), "{line}");
        }
        for line in ["open('a.csv')", "open('a.csv', 'a')", "echo >> a.csv", "read_csv('a.csv').to_csv('a.csv')"] {
            assert!(!is_only_written(line, "a.csv"), "{line}");
        }
    }
}
