//! Every name that a user chooses belongs to a project: those of datasets, models, images and studies. This file says
//! which project a name means. `vision/train` names its project. A bare `train` is searched in the caller's own
//! project, and then on the shelf.

use std::collections::BTreeSet;
use std::fmt;

/// The project that all others search after their own names. It is written only when it is named.
pub const SHELF: &str = "default";
/// Maximum number of full names that a refusal suggests.
const SUGGESTIONS_MAX: usize = 3;

/// A name with its project. It is shown as `vision/train`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FullName {
    pub project: String,
    pub name: String,
}

impl FullName {
    #[must_use]
    pub fn new(project: &str, name: &str) -> Self {
        Self { project: project.to_owned(), name: name.to_owned() }
    }

    /// The shortest text that surely means this name in the project `own`.
    #[must_use]
    pub fn seen_from(&self, own: &str) -> String {
        if self.project == own { self.name.clone() } else { self.to_string() }
    }
}

impl fmt::Display for FullName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.project, self.name)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScopeError {
    #[error("there is no {noun} {written}")]
    Unknown { noun: String, written: String },
    /// `found` is not empty.
    #[error("there is no {noun} {name} in {}", place(.own))]
    Elsewhere { noun: String, name: String, own: String, found: Vec<FullName> },
    #[error("the {noun} {name} needs a project")]
    NoProject { noun: String, name: String },
}

fn place(own: &str) -> String {
    format!("project {}", if own.is_empty() { SHELF } else { own })
}

impl ScopeError {
    /// What the user can write instead. Empty if nothing is known.
    #[must_use]
    pub fn hint(&self) -> String {
        match self {
            Self::Unknown { .. } => String::new(),
            Self::Elsewhere { found, .. } => {
                let names: Vec<String> = found.iter().take(SUGGESTIONS_MAX).map(FullName::to_string).collect();
                format!("write {}", names.join(" or "))
            }
            Self::NoProject { name, .. } => format!("write PROJECT/{name}, or {SHELF}/{name} for the whole lab"),
        }
    }
}

/// A name as a user has written it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WrittenName<'a> {
    /// What it names, such as `dataset`. Only messages use this.
    pub noun: &'a str,
    pub project: Option<&'a str>,
    pub name: &'a str,
}

impl<'a> WrittenName<'a> {
    /// Splits `PROJECT/NAME` at the first slash, because the name of a project has none.
    #[must_use]
    pub fn parse(noun: &'a str, text: &'a str) -> Self {
        match text.split_once('/') {
            Some((project, name)) if !project.is_empty() => Self { noun, project: Some(project), name },
            _ => Self { noun, project: None, name: text },
        }
    }

    /// What a caller in the project `own` reads under this name. `own` is empty if the caller is in no project.
    ///
    /// `holders` are the projects that have this name. Leave out those that the caller cannot read, so that a
    /// refusal does not reveal them.
    ///
    /// # Errors
    /// The name does not exist, or a bare name exists only in other projects.
    pub fn to_read(&self, own: &str, holders: &BTreeSet<String>) -> Result<FullName, ScopeError> {
        self.search(own, &[own, SHELF], holders)
    }

    /// Like [`Self::to_read`], for a change or a removal of what exists. A bare name never means the shelf.
    ///
    /// # Errors
    /// The name does not exist, or a bare name exists only in other projects.
    pub fn to_change(&self, own: &str, holders: &BTreeSet<String>) -> Result<FullName, ScopeError> {
        self.search(own, &[own], holders)
    }

    /// Where a caller in the project `own` stores something under this name, whether it exists or not.
    ///
    /// # Errors
    /// The name is bare, and the caller is in no project.
    pub fn to_write(&self, own: &str) -> Result<FullName, ScopeError> {
        let project = self.project.unwrap_or(own);
        if project.is_empty() {
            return Err(ScopeError::NoProject { noun: self.noun.to_owned(), name: self.name.to_owned() });
        }
        Ok(FullName::new(project, self.name))
    }

    fn search(&self, own: &str, order: &[&str], holders: &BTreeSet<String>) -> Result<FullName, ScopeError> {
        let searched = if self.project.is_some() { self.project.as_slice() } else { order };
        if let Some(project) = searched.iter().find(|project| holders.contains(**project)) {
            return Ok(FullName::new(project, self.name));
        }
        let noun = self.noun.to_owned();
        if self.project.is_some() || holders.is_empty() {
            return Err(ScopeError::Unknown { noun, written: self.to_string() });
        }
        let mut found: Vec<FullName> = holders.iter().map(|project| FullName::new(project, self.name)).collect();
        found.sort_by_key(|full| full.project != SHELF);
        if own.is_empty() && holders.contains(SHELF) {
            return Err(ScopeError::NoProject { noun, name: self.name.to_owned() });
        }
        Err(ScopeError::Elsewhere { noun, name: self.name.to_owned(), own: own.to_owned(), found })
    }
}

impl fmt::Display for WrittenName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.project {
            Some(project) => write!(f, "{project}/{}", self.name),
            None => f.write_str(self.name),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(result: Result<FullName, ScopeError>) -> String {
        result.map_or_else(|error| format!("{error}; {}", error.hint()), |full| full.to_string())
    }

    fn projects(names: &[&str]) -> BTreeSet<String> {
        names.iter().map(|&name| name.to_owned()).collect()
    }

    fn read(text: &str, own: &str, holders: &[&str]) -> String {
        shown(WrittenName::parse("dataset", text).to_read(own, &projects(holders)))
    }

    #[test]
    fn a_bare_name_is_searched_in_the_own_project_and_then_on_the_shelf() {
        assert_eq!(read("train", "birds", &["birds", "default", "loans"]), "birds/train");
        assert_eq!(read("train", "birds", &["default", "loans"]), "default/train");
        assert_eq!(read("train", "", &["default", "loans"]), "default/train");
    }

    #[test]
    fn a_bare_name_of_another_project_is_refused_with_its_full_name() {
        let refusal = "there is no dataset train in project birds; write loans/train or vision/train";
        assert_eq!(read("train", "birds", &["loans", "vision"]), refusal);
        assert_eq!(read("train", "birds", &[]), "there is no dataset train; ");
    }

    #[test]
    fn a_full_name_means_only_its_project() {
        assert_eq!(read("loans/train", "birds", &["birds", "loans"]), "loans/train");
        assert_eq!(read("loans/train", "birds", &["birds", "default"]), "there is no dataset loans/train; ");
    }

    #[test]
    fn the_shelf_is_written_only_when_it_is_named() {
        let bare = WrittenName::parse("model", "net");
        let named = WrittenName::parse("model", "default/net");
        let holders = projects(&["a", "default"]);
        assert_eq!(shown(bare.to_write("birds")), "birds/net");
        assert_eq!(shown(named.to_write("birds")), "default/net");
        assert_eq!(shown(named.to_change("birds", &holders)), "default/net");
        let refusal = "there is no model net in project birds; write default/net or a/net";
        assert_eq!(shown(bare.to_change("birds", &holders)), refusal);
        assert!(matches!(bare.to_write(""), Err(ScopeError::NoProject { .. })));
        assert!(matches!(bare.to_change("", &holders), Err(ScopeError::NoProject { .. })));
    }
}
