//! Whether work may go to a project that its user has not asked for. A project is often only the name of a directory,
//! so another clone of a closed project's repository, or a job that reads its data, could land in an open one.
//!
//! Clients describe a git repository by *marks*: its place, the addresses of its remotes, and its first commits. Two
//! clones share at least one. A match can only cause a refusal, so a wrong one changes no result.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::people::Policy;
use crate::{Collection, ContentId};

const COMMIT: &str = "commit:";
const PATH: &str = "path:";
const REMOTE: &str = "remote:";
/// Maximum number of marks in a request.
const MARKS_MAX: usize = 16;
/// A project with so many marks gets no further paths, because each temporary clone has another one.
const PATHS_UP_TO: usize = 200;
const KNOWN_MAX: usize = 1_000;

/// Where the name of a project has come from. The first source that has one counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProjectSource {
    #[default]
    Option,
    /// The job in which the command runs.
    Job,
    /// The key `project` of `fnode.toml`.
    File,
    /// The user's setting `default_project`.
    Setting,
    /// The name of the top directory of the git repository.
    Repository,
    Directory,
}

impl ProjectSource {
    #[must_use]
    pub fn as_str(self) -> &'static str {
        ["option", "job", "file", "setting", "repository", "directory"][self as usize]
    }

    /// Whether somebody has chosen the project for these files.
    #[must_use]
    pub fn is_chosen(self) -> bool {
        matches!(self, Self::Option | Self::Job | Self::File)
    }
}

/// The marks of the repositories from which work has gone to a project. Each is the name of an empty document.
#[must_use]
pub fn known_marks(project: &str) -> Collection<String> {
    Collection::plain("repository-marks").of(project)
}

#[must_use]
pub fn commit_mark(commit: &str) -> String {
    format!("{COMMIT}{commit}")
}

/// The same text for all ways to write the address or the path of a repository. `git@example.org:lab/clinic.git` and
/// `https://ada:secret@example.org/lab/clinic` are both `remote:example.org/lab/clinic`.
#[must_use]
pub fn address_mark(address: &str) -> String {
    let (kind, place) = match address.split_once("://") {
        Some(("file", path)) => (PATH, path.to_owned()),
        Some((_, rest)) => {
            let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
            (REMOTE, on_host(authority, path))
        }
        // A single letter before the colon is a drive of Windows.
        None => match address.split_once(':').filter(|(host, _)| host.len() > 1 && !host.contains(['/', '\\'])) {
            Some((authority, path)) => (REMOTE, on_host(authority, path)),
            None => (PATH, address.to_owned()),
        },
    };
    let place = place.trim_end_matches(['/', '.']);
    format!("{kind}{}", place.strip_suffix(".git").unwrap_or(place).trim_end_matches('/'))
}

fn on_host(authority: &str, path: &str) -> String {
    let with_port = authority.rsplit('@').next().unwrap_or_default();
    let host = with_port.split(':').next().unwrap_or_default();
    let path = path.split('?').next().unwrap_or_default();
    format!("{}/{}", host.to_lowercase(), path.trim_start_matches('/'))
}

/// The marks of one repository.
#[derive(Debug, Default)]
pub struct RepositoryMarks {
    /// Their kinds with their hashes. The cluster stores no address or path.
    stored: BTreeSet<String>,
    /// The last parts of its addresses. They tell a clone of `clinic` before that project has had any work.
    names: BTreeSet<String>,
}

impl RepositoryMarks {
    /// `text` has a mark in each line.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        let mut marks = Self::default();
        for line in text.lines().take(MARKS_MAX) {
            let Some(kind) = [COMMIT, PATH, REMOTE].into_iter().find(|kind| line.starts_with(kind)) else { continue };
            marks.stored.insert(format!("{kind}{}", ContentId::of(line.as_bytes())));
            marks.names.extend(line.rsplit_once(['/', '\\']).map(|(_, name)| name.to_owned()));
        }
        marks
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.stored.is_empty()
    }

    /// The closed project to which this repository belongs. `closed` has the known marks of each.
    #[must_use]
    pub fn closed_project<'a>(&self, closed: &'a BTreeMap<String, BTreeSet<String>>) -> Option<&'a str> {
        let by_name = closed.keys().find(|project| self.names.contains(*project));
        let by_mark = closed.iter().find(|(_, known)| !self.stored.is_disjoint(known)).map(|(project, _)| project);
        by_name.or(by_mark).map(String::as_str)
    }

    /// Whether the project with these marks surely has another repository, which only has the same name.
    #[must_use]
    pub fn is_foreign_to(&self, known: &BTreeSet<String>) -> bool {
        is_published(&self.stored) && is_published(known) && self.stored.is_disjoint(known)
    }

    /// The marks that a project should get.
    #[must_use]
    pub fn new_for(&self, known: &BTreeSet<String>) -> Vec<String> {
        let has_room = |mark: &&String| known.len() < if mark.starts_with(PATH) { PATHS_UP_TO } else { KNOWN_MAX };
        self.stored.difference(known).filter(has_room).cloned().collect()
    }
}

/// Without a remote and a commit, a repository is like any directory: a colleague's copy may have no mark of it.
fn is_published(marks: &BTreeSet<String>) -> bool {
    [COMMIT, REMOTE].iter().all(|kind| marks.iter().any(|mark| mark.starts_with(kind)))
}

/// Whether the project `to` has a reader who cannot read the project `from`.
#[must_use]
pub fn has_more_readers(policy: &Policy, from: &str, to: &str) -> bool {
    if !policy.closed.contains(from) {
        return false;
    }
    let reads_source = |user: &String| {
        policy.is_admin(user) || policy.members.get(from).is_some_and(|members| members.contains_key(user))
    };
    !policy.closed.contains(to) || policy.members.get(to).is_some_and(|members| !members.keys().all(reads_source))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::people::Level;

    fn known(text: &str) -> BTreeSet<String> {
        RepositoryMarks::parse(text).stored
    }

    #[test]
    fn all_spellings_of_an_address_have_one_mark_without_a_password() {
        let spellings = [
            "git@example.org:lab/clinic.git",
            "ssh://git@Example.org:2222/lab/clinic/",
            "https://ada:secret@example.org/lab/clinic.git?token=secret",
        ];
        assert_eq!(spellings.map(address_mark), ["remote:example.org/lab/clinic"; 3]);
        let paths = ["/srv/clinic", "file:///srv/clinic.git", "/srv/clinic/.git", "/srv/clinic/."];
        assert_eq!(paths.map(address_mark), ["path:/srv/clinic"; 4]);
    }

    #[test]
    fn a_clone_is_recognized_by_any_mark_or_by_the_name_in_its_address() {
        let closed = BTreeMap::from([("clinic".to_owned(), known("path:/a/study\nremote:h/study\ncommit:1"))]);
        for clone in ["path:/b/x\ncommit:1", "path:/b/x\npath:/a/study", "remote:h/study\ncommit:9", "remote:g/clinic"]
        {
            assert_eq!(RepositoryMarks::parse(clone).closed_project(&closed), Some("clinic"), "{clone}");
        }
        assert_eq!(RepositoryMarks::parse("path:/b/study\ncommit:2").closed_project(&closed), None);
    }

    #[test]
    fn only_published_repositories_without_a_common_mark_are_foreign() {
        let project = known("path:/a/src\nremote:h/a/src\ncommit:1");
        assert!(RepositoryMarks::parse("path:/b/src\nremote:h/b/src\ncommit:2").is_foreign_to(&project));
        assert!(!RepositoryMarks::parse("path:/b/src\nremote:h/b/src\ncommit:1").is_foreign_to(&project));
        assert!(!RepositoryMarks::parse("path:/b/src\ncommit:2").is_foreign_to(&project));
    }

    #[test]
    fn closed_data_stays_among_its_readers_only_in_a_project_with_no_others() {
        let mut policy = Policy::default();
        for (project, users) in [("clinic", &["ada", "bob"][..]), ("hers", &["ada"]), ("theirs", &["ada", "eve"])] {
            policy.closed.insert(project.to_owned());
            policy.members.insert(project.to_owned(), users.iter().map(|&it| (it.to_owned(), Level::Write)).collect());
        }
        let leaks = ["clinic", "hers", "theirs", "open"].map(|to| has_more_readers(&policy, "clinic", to));
        assert_eq!(leaks, [false, false, true, true]);
        assert!(!has_more_readers(&policy, "open", "theirs"));
    }
}
