//! Reads `.fnodeignore`. The library's own reader drops the patterns that it cannot decode, and the files that they
//! name would be uploaded. Here, a file that cannot be read is an error.

use std::path::Path;

use ignore::Match;
use ignore::gitignore::{Gitignore, GitignoreBuilder};

use crate::error::PackError;

/// The file with the patterns of files to exclude. It is itself part of the bundle, so that a job can be submitted
/// again from its copy.
pub(super) const IGNORE_FILE: &str = ".fnodeignore";

/// The patterns of the file in `directory`. Without a file, there are none.
pub(super) fn read(directory: &Path) -> Result<Gitignore, PackError> {
    let path = directory.join(IGNORE_FILE);
    if path.symlink_metadata().is_err() {
        if path.with_extension("txt").is_file() {
            return Err(saved_by_notepad(directory));
        }
        return Ok(Gitignore::empty());
    }
    let refuse = |reason: String| PackError::IgnoreFile { path: path.clone(), reason };
    // Reading a named pipe would block.
    if !path.is_file() {
        return Err(refuse("it is not a file, or links to none; correct or remove it".to_owned()));
    }
    let bytes = std::fs::read(&path).map_err(|error| refuse(format!("{error}; change its permissions")))?;
    parse(directory, &proto::text::decode(&bytes).map_err(refuse)?, Path::exists)
}

pub(super) fn saved_by_notepad(directory: &Path) -> PackError {
    let path = directory.join(IGNORE_FILE).with_extension("txt");
    PackError::IgnoreFile { path, reason: format!("rename it to {IGNORE_FILE}") }
}

/// `exists` looks at the disk that has `directory`.
pub(super) fn parse(directory: &Path, text: &str, exists: fn(&Path) -> bool) -> Result<Gitignore, PackError> {
    let refuse = |reason: String| PackError::IgnoreFile { path: directory.join(IGNORE_FILE), reason };
    let mut patterns = GitignoreBuilder::new(directory);
    let invalid = |place: String, error| refuse(format!("{place}{error}; {IGNORE_FILE} uses the syntax of .gitignore"));
    for (index, line) in text.lines().enumerate() {
        let pattern = as_meant(line, directory, exists).map_err(|why| refuse(format!("line {}: {why}", index + 1)))?;
        patterns.add_line(None, &pattern).map_err(|error| invalid(format!("line {}: ", index + 1), error))?;
    }
    patterns.build().map_err(|error| invalid(String::new(), error))
}

/// A line in the syntax of git, for which `./data` and `data # large` would match nothing.
fn as_meant(line: &str, directory: &Path, exists: fn(&Path) -> bool) -> Result<String, &'static str> {
    if line.trim_start().starts_with('#') {
        return Ok(String::new());
    }
    let is_comment = |at: &usize| line[..*at].ends_with([' ', '\t']);
    let (pattern, comment) =
        line.split_at(line.match_indices('#').map(|it| it.0).find(is_comment).unwrap_or(line.len()));
    if comment.chars().nth(1).is_some_and(|next| !next.is_whitespace() && next != '#') {
        return Err("it is unclear whether # begins a comment; write a space after it, or \\# in a name");
    }
    let (sign, path) = pattern.split_at(pattern.starts_with('!').into());
    if is_of_windows(pattern) {
        Err("this pattern would match nothing; write / between directories, and no quotes")
    } else if ["../", "~/", "$HOME/"].iter().any(|start| path.starts_with(start))
        || is_absolute_in(path, directory, exists)
    {
        Err("this pattern would match nothing; name only paths below this file, and begin them there")
    } else if !path.trim().is_empty()
        && (path.starts_with([' ', '\t']) || ["//", ", ", "/# ", " *.", ";*"].iter().any(|slip| path.contains(slip)))
    {
        Err("this pattern would match nothing; write one on each line, unindented, with a space before a comment")
    } else {
        Ok(path.strip_prefix("./").map_or_else(|| pattern.to_owned(), |below| format!("{sign}/{below}")))
    }
}

/// Whether a pattern begins with the whole path of its `directory`. Git reads `/data/x` in `/data` as `/data/data/x`.
fn is_absolute_in(pattern: &str, directory: &Path, exists: fn(&Path) -> bool) -> bool {
    let Ok(whole) = std::path::absolute(directory) else { return false };
    let as_git_reads = directory.join(whole.strip_prefix("/").unwrap_or(&whole));
    Path::new(pattern).starts_with(&whole) && whole.components().count() > 2 && !exists(&as_git_reads)
}

/// Whether a pattern has backslashes between directories, or the quotes that `echo` of Windows writes.
fn is_of_windows(line: &str) -> bool {
    let starts_name = |rest: &str| rest.starts_with(|it: char| it.is_alphanumeric() || "._*".contains(it));
    let is_quoted = line.starts_with('"') && line.trim_end().ends_with('"');
    is_quoted || line.split('\\').skip(1).any(starts_name)
}

/// Whether the patterns of the directories above `path` exclude it. The innermost directory is the last, and decides.
pub(super) fn excludes<'a>(above: impl DoubleEndedIterator<Item = &'a Gitignore>, path: &Path, is_dir: bool) -> bool {
    let mut matches = above.rev().map(|patterns| patterns.matched(path, is_dir));
    matches!(matches.find(|found| !found.is_none()), Some(Match::Ignore(_)))
}

/// Whether the file `path` below `root` is excluded, or might be. It need not exist.
#[must_use]
pub fn is_ignored(root: &Path, path: &str) -> bool {
    let (mut above, mut place, mut names) = (Vec::new(), root.to_owned(), path.split('/').peekable());
    while let Some(name) = names.next() {
        let Ok(patterns) = read(&place) else { return true };
        above.push(patterns);
        place.push(name);
        if excludes(above.iter(), &place, names.peek().is_some()) {
            return true;
        }
    }
    false
}
