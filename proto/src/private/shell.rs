//! The variables of the shell from which work was submitted. Nodes keep a [`Shell`] as they keep a secret, and the log
//! has only a [`ShellRef`].

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::machine::is_of_machine;
use super::shell_python::{PRESENT_PYTHON, ShellPython};
use crate::ContentId;
pub use crate::model::shell_ref::{ShellOwner, ShellRef};

/// Stands for the job's directory in a stored value. No real value can have this character.
const DIRECTORY: &str = "\0";
/// How people see it.
const DIRECTORY_SHOWN: &str = "$FNODE_JOB_DIR";
const ID_PREFIX: &str = "shell-";
const ID_DIGITS: usize = 64;
/// The variable of a job that lists those which its node has set. Work that the job submits does not get them.
pub const SET_BY_NODE: &str = "FNODE_SET_BY_NODE";

/// These describe the machine, except for their entries in the submitted directory.
const SEARCH_PATHS: [&str; 2] = ["PATH", "LD_LIBRARY_PATH"];
/// Before such a name, these give the variables with its entries that go before and after those of the node.
const ENTRY_PREFIXES: [&str; 2] = ["FNODE_FIRST_", "FNODE_LAST_"];

pub type Variables = BTreeMap<String, String>;

/// It does not implement `Debug`, so that it gets into no log.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shell {
    pub owner: ShellOwner,
    pub values: Variables,
    /// The names of the variables whose values the readers of a job may see.
    pub shown: BTreeSet<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub python: Option<ShellPython>,
}

/// Where the submitted directory is on the machine of its user.
#[derive(Clone, Debug, Default)]
pub struct SubmittedDirectory {
    /// Its absolute paths. There are several if a link leads to it.
    pub paths: Vec<String>,
    /// Absolute paths in it that exist, but that no job gets.
    pub unsent: Vec<String>,
}

/// The prefix lets [`ids_in`] find an id in any document.
#[must_use]
pub fn id_text(id: ContentId) -> String {
    format!("{ID_PREFIX}{id}")
}

/// The ids of the shells that a text names.
pub fn ids_in(text: &str) -> impl Iterator<Item = ContentId> {
    text.split(ID_PREFIX).skip(1).filter_map(|rest| rest.get(..ID_DIGITS)?.parse().ok())
}

impl ShellRef {
    #[must_use]
    pub fn content_id(&self) -> Option<ContentId> {
        ids_in(&self.id).next()
    }
}

impl Shell {
    /// What a job gets of the variables `all`. Those that are `named` pass in any case, and unchanged. In the others,
    /// a path that leads into the submitted directory will lead into the job's copy.
    #[must_use]
    pub fn of_variables(
        owner: ShellOwner,
        all: &Variables,
        named: &BTreeSet<String>,
        directory: &SubmittedDirectory,
    ) -> Self {
        let of_node: BTreeSet<&str> = all.get(SET_BY_NODE).into_iter().flat_map(|list| list.split(' ')).collect();
        let mut values = Variables::new();
        for (name, value) in all {
            let is_of_node = of_node.contains(name.as_str()) || of_node.contains(mark_of(name, value).as_str());
            let mark = |value: String, path: &String| marked(&value, path, &directory.unsent);
            let in_copy = || directory.paths.iter().fold(value.clone(), mark);
            // The job must import its own copy of the code, even if this variable is named.
            if named.contains(name) && name != "PYTHONPATH" {
                values.insert(name.clone(), value.clone());
            } else if !is_of_machine(name) && !is_of_node {
                values.insert(name.clone(), in_copy());
            } else if SEARCH_PATHS.contains(&name.as_str()) {
                values.extend(own_entries(name, &in_copy()));
            }
        }
        Self { owner, values, shown: BTreeSet::new(), python: None }
    }

    /// The variables for a job whose files are in `directory`.
    #[must_use]
    pub fn for_job(&self, directory: &str) -> Variables {
        self.values.iter().map(|(name, value)| (name.clone(), value.replace(DIRECTORY, directory))).collect()
    }

    #[must_use]
    pub fn for_people(&self) -> Variables {
        self.for_job(DIRECTORY_SHOWN)
    }

    #[must_use]
    pub fn reference(&self, id: ContentId) -> ShellRef {
        let mut shown = self.for_people();
        shown.retain(|name, _| self.shown.contains(name));
        ShellRef { id: id_text(id), owner: self.owner.clone(), shown, ..ShellRef::default() }
    }

    /// Earlier work keeps its values, except those that `change` replaces. With new files, it also gets the variables
    /// that are new in the `present` shell, because the new code may read them, and the Python of that shell.
    pub fn merge(&mut self, present: &Self, change: &ShellRef) {
        self.values.retain(|name, _| !change.replaces.contains(name));
        for (name, value) in &present.values {
            if change.replaces.contains(name) || !(change.adds_nothing || self.values.contains_key(name)) {
                self.values.insert(name.clone(), value.clone());
                self.shown.remove(name);
                self.shown.extend(present.shown.get(name).cloned());
            }
        }
        if !change.adds_nothing {
            self.python.clone_from(&present.python);
        } else if change.replaces.contains(PRESENT_PYTHON)
            && let (Some(kept), Some(present)) = (&mut self.python, &present.python)
        {
            kept.update(present);
        }
        self.owner = present.owner.clone();
    }

    /// The names of the variables that only one shell has, or that have different values.
    #[must_use]
    pub fn differences<'a>(&'a self, other: &'a Self) -> BTreeSet<&'a str> {
        let names = self.values.keys().chain(other.values.keys());
        names.filter(|name| self.values.get(*name) != other.values.get(*name)).map(String::as_str).collect()
    }
}

/// The entries of a search path that lead into the job's copy. Those behind the system's programs stay there.
fn own_entries(name: &str, marked_value: &str) -> impl Iterator<Item = (String, String)> {
    let entries = Vec::from_iter(marked_value.split(':'));
    let (first, last) = entries.split_at(entries.iter().position(|it| *it == "/usr/bin").unwrap_or(entries.len()));
    let is_own = |entry: &&str| entry.starts_with(DIRECTORY) || *entry == "." || entry.starts_with("./");
    let own = [first, last].map(|part| Vec::from_iter(part.iter().copied().filter(is_own)).join(":"));
    ENTRY_PREFIXES.map(|prefix| format!("{prefix}{name}")).into_iter().zip(own).filter(|(_, own)| !own.is_empty())
}

/// Puts the entries that a shell had in its directory around the search paths of a job.
pub fn join_search_paths(variables: &mut Variables) {
    for name in SEARCH_PATHS {
        let [first, last] = ENTRY_PREFIXES.map(|prefix| variables.remove(&format!("{prefix}{name}")));
        if first.is_some() || last.is_some() {
            let parts = [first, variables.remove(name), last].into_iter().flatten().filter(|part| !part.is_empty());
            variables.insert(name.to_owned(), Vec::from_iter(parts).join(":"));
        }
    }
}

/// An entry of [`SET_BY_NODE`] for a variable that the job may still change.
#[must_use]
pub fn mark_of(name: &str, value: &str) -> String {
    format!("{name}={}", ContentId::of(value.as_bytes()).short())
}

/// The path that begins at the byte `start` of a value, which may be a list of paths.
#[must_use]
pub fn path_at(value: &str, start: usize) -> &str {
    value[start..].split(':').next().unwrap_or_default()
}

/// Replaces `directory` where it is the start of a path: in `/p/data`, `/lib:/p` and `file:///p`, but not in `/p2` or
/// `/mnt/p`.
fn marked(value: &str, directory: &str, unsent: &[String]) -> String {
    let is_of_name = |letter: char| letter.is_alphanumeric() || "._-~\0".contains(letter);
    let mut result = String::new();
    let mut copied = 0;
    for (start, _) in value.match_indices(directory).filter(|_| directory.len() > 1) {
        let end = start + directory.len();
        let is_whole = value[end..].chars().next().is_none_or(|next| "/:;,\"'".contains(next));
        let is_sent = unsent.iter().all(|path| path != path_at(value, start));
        if is_whole && is_sent && !value[..start].ends_with(is_of_name) {
            result.extend([&value[copied..start], DIRECTORY]);
            copied = end;
        }
    }
    result + &value[copied..]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn variables(words: &str) -> Variables {
        let pairs = words.split_whitespace().filter_map(|word| word.split_once('='));
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    fn shell(all: &Variables, named: &[&str]) -> Shell {
        let named = named.iter().map(|&name| name.to_owned()).collect();
        let directory =
            SubmittedDirectory { paths: vec!["/home/ada/p".into()], unsent: vec!["/home/ada/p/big".into()] };
        Shell::of_variables(ShellOwner::default(), all, &named, &directory)
    }

    #[test]
    fn a_path_into_the_submitted_directory_leads_into_the_copy() {
        let all = variables(
            "A=/home/ada/p B=/lib:/home/ada/p/src C=sqlite:////home/ada/p/db D=/home/ada/p2 E=/mnt/home/ada/p",
        );
        let expected = variables("A=/job B=/lib:/job/src C=sqlite:////job/db D=/home/ada/p2 E=/mnt/home/ada/p");
        assert_eq!(shell(&all, &[]).for_job("/job"), expected);
        let all = variables("A=/home/ada/p/big:/home/ada/p/bigger PATH=/home/ada/p/.venv/bin");
        let expected = variables("A=/home/ada/p/big:/job/bigger PATH=/home/ada/p/.venv/bin");
        assert_eq!(shell(&all, &["PATH"]).for_job("/job"), expected);
    }

    #[test]
    fn entries_of_a_search_path_in_the_directory_keep_their_side_of_the_system() {
        let all =
            variables("PATH=/home/ada/p/bin:/home/ada/p/big:/opt/bin:/usr/bin:. LD_LIBRARY_PATH=/home/ada/p/lib:/opt");
        let mut of_job = shell(&all, &[]).for_job("/job");
        of_job.extend(variables("PATH=/node"));
        join_search_paths(&mut of_job);
        assert_eq!(of_job, variables("PATH=/job/bin:/node:. LD_LIBRARY_PATH=/job/lib"));
    }

    #[test]
    fn variables_of_the_machine_and_of_the_node_pass_only_if_they_are_named_or_changed() {
        let mut all = variables("PATH=/bin HOME=/ada TZ=UTC KEY=secret PORT=1 THREADS=8");
        all.insert(SET_BY_NODE.to_owned(), format!("KEY {} {}", mark_of("PORT", "1"), mark_of("THREADS", "2")));
        assert_eq!(shell(&all, &["PATH"]).values, variables("PATH=/bin TZ=UTC THREADS=8"));
    }

    #[test]
    fn earlier_work_keeps_its_values_unless_they_are_named() {
        for (adds_nothing, expected) in [(true, "A=1 B=2 GONE=1"), (false, "A=1 B=2 GONE=1 NEW=2")] {
            let mut kept = shell(&variables("A=1 B=1 GONE=1"), &[]);
            let change = ShellRef { replaces: ["B".to_owned()].into(), adds_nothing, ..ShellRef::default() };
            kept.merge(&shell(&variables("A=2 B=2 NEW=2"), &[]), &change);
            assert_eq!(kept.values, variables(expected));
        }
    }

    #[test]
    fn a_reference_has_only_the_shown_values_and_its_id_is_found_in_a_document() {
        let mut stored = shell(&variables("DATA=/home/ada/p/rows KEY=secret"), &[]);
        stored.shown.insert("DATA".to_owned());
        let reference = stored.reference(ContentId([7; 32]));
        assert_eq!(reference.shown, variables("DATA=$FNODE_JOB_DIR/rows"));
        let document = serde_json::to_string(&("shell-script", reference)).unwrap();
        assert_eq!(Vec::from_iter(ids_in(&document)), [ContentId([7; 32])]);
    }
}
