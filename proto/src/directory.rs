//! The edge of a job's directory: what lies beside it, and how its changes come back into the user's directory.

pub mod appending;
pub mod private;
pub mod times;
pub mod units;

use crate::model::blob::FileKind;

/// An output with the permissions that a manifest cannot hold, by path, as JSON.
pub const MODES_FILE: &str = ".fnode.modes";
/// A file of a bundle with the standard input of its job.
pub const STANDARD_INPUT_FILE: &str = ".fnode.input";
/// An output with the paths, as JSON, that the job has written although its other outputs do not show that. A script
/// that was started by hand has its whole directory as outputs, and so has a checkpoint directory up to release 0.6.0.
pub const WRITTEN_FILE: &str = ".fnode.written";
/// Marks a folder that a fetch has made. Bundles leave it out.
pub const FETCHED_MARK: &str = ".fnode-fetched";

/// A file beside the directory of a job. Its JSON has the path of each input, with the directory of the store that is
/// mounted there, or an empty text. Inputs that are in place begin with `./`.
pub const INPUTS_FILE: &str = ".fnode-inputs";
/// The `TMPDIR` of a job, beside its directory. Programs use `../tmp` for their own files.
pub const TEMPORARY_DIR: &str = ".fnode-tmp";
/// The folder among the outputs of a job with what it has written beside its directory.
pub const BESIDE_DIR: &str = "fnode-beside";
/// The folder among the outputs of a job with what it has written into a home that is not its user's.
pub const HOME_DIR: &str = "fnode-home";
/// What a node puts beside the directory of a job.
const OF_NODE: &str = "artifacts bin carried checkpoint checkpoints container-report ended given gpu-share-exceeded \
    gpu-share-unenforced linked log log.times marks note paused points pruned restored runtime_info series track warned work";

/// Whether a file only carries the permissions, the readers or the times of the others. Users get those, and never see the file.
#[must_use]
pub fn is_metadata_file(path: &str) -> bool {
    // The last one is in bundles of releases up to 0.6.0.
    [MODES_FILE, WRITTEN_FILE, private::PRIVATE_FILE, times::TIMES_FILE, ".fnode.order"].contains(&path)
}

#[must_use]
pub fn is_of_node(name: &str) -> bool {
    name.starts_with(".fnode") || OF_NODE.split(' ').any(|own| own == name)
}

/// For `../PATH`, the path in the parent of the job's directory. `None` also if the node needs that place.
#[must_use]
pub fn beside(path: &str) -> Option<&str> {
    path.strip_prefix("../").filter(|rest| !is_of_node(rest.split('/').next().unwrap_or(rest)))
}

/// Whether a path leads into a repository, where a fetch never writes. Some file systems ignore case.
#[must_use]
pub fn is_in_repository(path: &str) -> bool {
    path.split('/').any(|name| name.eq_ignore_ascii_case(".git"))
}

/// Whether an editor has made a file for itself. Such files cost no hit of the cache.
#[must_use]
pub fn is_of_editor(path: &str) -> bool {
    let is_swap = |name: &str| name.starts_with('.') && name.ends_with(".swp");
    path.split('/').any(|name| [".idea", ".vscode"].contains(&name) || is_swap(name)) || path.ends_with('~')
}

/// What the user's directory has at a path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LocalEntry {
    Absent,
    /// `kind` is `None` for what equals no version of the job, such as a directory with files.
    Present {
        kind: Option<FileKind>,
        is_older_than_job: bool,
        writer: EntryWriter,
    },
}

/// Who has given an entry of the user's directory its content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryWriter {
    /// Also a fetch of which nothing is known.
    User,
    /// A fetch from the job that is being fetched again.
    SameJob,
    /// A fetch from a job that was submitted before this one.
    EarlierJob,
    LaterJob,
}

/// What a fetch does with a path that the job has written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FetchAction {
    /// The user's directory has this content already.
    Touch,
    /// The job has written the bytes that it got, and the user or a later job has changed them.
    Skip,
    Replace,
    /// Both have changed it. The user's version stays, and the job's goes beside it.
    PutBeside,
    /// The job could not see the user's file, because it was not sent. That file moves aside.
    Displace,
    /// The result of a later job has the place, and stays.
    Superseded,
    /// The job has written the bytes that it got, maybe by a mere `touch`. The result of an earlier job stays.
    Yield,
    /// A later job has written the bytes that this one got, maybe by a mere `touch`. This job's result takes the place.
    Prevail,
}

impl LocalEntry {
    /// Whether it has the content of `version`. A change of the mode is no work that could be lost.
    #[must_use]
    pub fn equals(&self, version: Option<&FileKind>) -> bool {
        match self {
            Self::Absent => version.is_none(),
            Self::Present { kind, .. } => {
                kind.as_ref().zip(version).is_some_and(|(own, other)| has_same_content(own, other))
            }
        }
    }

    /// `None` if it is absent.
    #[must_use]
    pub fn writer(&self) -> Option<EntryWriter> {
        match self {
            Self::Absent => None,
            Self::Present { writer, .. } => Some(*writer),
        }
    }

    /// Whether it is a result that this job may replace or remove. The store still has its content.
    #[must_use]
    pub fn is_outdated_result(&self) -> bool {
        matches!(self.writer(), Some(EntryWriter::SameJob | EntryWriter::EarlierJob))
    }

    /// `given` is what the job got at this path, and `made` what it has left there.
    #[must_use]
    pub fn action(&self, given: Option<&FileKind>, made: &FileKind) -> FetchAction {
        match (self, given) {
            _ if self.equals(Some(made)) => FetchAction::Touch,
            _ if self.is_outdated_result() => FetchAction::Replace,
            (_, Some(given)) if has_same_content(given, made) => FetchAction::Skip,
            (Self::Present { writer: EntryWriter::LaterJob, .. }, _) => FetchAction::Superseded,
            _ if self.equals(given) => FetchAction::Replace,
            (Self::Present { is_older_than_job: true, .. }, None) => FetchAction::Displace,
            _ => FetchAction::PutBeside,
        }
    }

    /// Like [`Self::action`], for jobs that have overlapped. Nothing shows whether a job has computed the bytes that it
    /// got again, or has only touched or restored them. So such a file follows the files that the job has changed: it only
    /// competes with another job's version if both jobs have changed some other file, which makes them `rivals`.
    #[must_use]
    pub fn action_beside_job(&self, given: &FileKind, made: &FileKind, are_rivals: bool) -> FetchAction {
        let is_unchanged = has_same_content(given, made);
        match (self.action(Some(given), made), self.writer()) {
            (FetchAction::Replace, Some(EntryWriter::EarlierJob)) if is_unchanged && !are_rivals => FetchAction::Yield,
            (FetchAction::Superseded, _) if self.equals(Some(given)) && !are_rivals => FetchAction::Prevail,
            (FetchAction::Skip, None) if are_rivals => FetchAction::Replace,
            (action, _) => action,
        }
    }
}

/// Whether two entries differ at most in their modes.
#[must_use]
pub fn has_same_content(one: &FileKind, other: &FileKind) -> bool {
    match (one, other) {
        (FileKind::File { content: one, .. }, FileKind::File { content: other, .. }) => one == other,
        _ => one == other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fetch_replaces_only_what_the_job_was_given() {
        let [given, made, edited] = ["given", "made", "edited"].map(|it| FileKind::Link(it.to_owned()));
        let local = |kind: &FileKind, is_older_than_job| LocalEntry::Present {
            kind: Some(kind.clone()),
            is_older_than_job,
            writer: EntryWriter::User,
        };
        assert_eq!(local(&given, false).action(Some(&given), &made), FetchAction::Replace);
        assert_eq!(local(&made, false).action(Some(&given), &made), FetchAction::Touch);
        assert_eq!(local(&edited, true).action(Some(&given), &made), FetchAction::PutBeside);
        assert_eq!(local(&edited, false).action(Some(&given), &given), FetchAction::Skip);
        assert_eq!(
            [true, false].map(|old| local(&edited, old).action(None, &made)),
            [FetchAction::Displace, FetchAction::PutBeside]
        );
        assert_eq!(
            [None, Some(&given)].map(|it| LocalEntry::Absent.action(it, &made)),
            [FetchAction::Replace, FetchAction::PutBeside]
        );
    }

    #[test]
    fn of_two_results_that_of_the_later_job_has_the_place() {
        let [given, made, fetched] = ["given", "made", "fetched"].map(|it| FileKind::Link(it.to_owned()));
        let local = |writer| LocalEntry::Present { kind: Some(fetched.clone()), is_older_than_job: true, writer };
        for given in [Some(&given), None] {
            assert_eq!(local(EntryWriter::EarlierJob).action(given, &made), FetchAction::Replace);
            assert_eq!(local(EntryWriter::SameJob).action(given, &made), FetchAction::Replace);
            assert_eq!(local(EntryWriter::LaterJob).action(given, &made), FetchAction::Superseded);
        }
        // A job that writes the bytes which it got has a result, too.
        assert_eq!(local(EntryWriter::EarlierJob).action(Some(&given), &given), FetchAction::Replace);
        assert_eq!(local(EntryWriter::LaterJob).action(Some(&fetched), &made), FetchAction::Superseded);
    }

    #[test]
    fn unchanged_bytes_only_compete_between_rivals() {
        use FetchAction::{Prevail, Replace, Skip, Superseded, Yield};
        let [given, new] = ["given", "new"].map(|it| FileKind::Link(it.to_owned()));
        let local = |kind: &FileKind, writer| LocalEntry::Present {
            kind: Some(kind.clone()),
            is_older_than_job: false,
            writer,
        };
        let actions =
            |local: LocalEntry, made| [false, true].map(|rivals| local.action_beside_job(&given, made, rivals));
        assert_eq!(actions(local(&new, EntryWriter::EarlierJob), &given), [Yield, Replace]);
        assert_eq!(actions(local(&given, EntryWriter::LaterJob), &new), [Prevail, Superseded]);
        assert_eq!(actions(local(&new, EntryWriter::User), &given), [Skip, Skip]);
        assert_eq!(actions(LocalEntry::Absent, &given), [Skip, Replace]);
    }

    #[test]
    fn inputs_cannot_take_the_places_of_the_node() {
        assert_eq!(["../data/x", "../work/x", "../log", "data"].map(beside), [Some("data/x"), None, None, None]);
    }

    #[test]
    fn files_of_git_and_of_editors_are_recognised() {
        assert_eq!(["lib/.GIT/config", ".gitignore"].map(is_in_repository), [true, false]);
        assert_eq!(
            [".idea/misc.xml", "lib/.a.py.swp", "a.py~", "data.swp", ".env"].map(is_of_editor),
            [true, true, true, false, false]
        );
    }
}
