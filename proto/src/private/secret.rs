//! Who owns a secret, and which one a job gets: that of its user, or else that of its project. The node on which the
//! job runs plays no part.

use std::fmt;

use crate::history::event::Event;
use crate::{Collection, ContentId, Documents, GroupSpec, NodeId};

/// The name of a document is `NODE/KEY`, with the node that wrote it and a [`SecretKey`]. Its text is a random id, under
/// which nodes keep the value.
pub const SECRETS: Collection<ContentId> = Collection::plain("storage/secrets");

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SecretOwner {
    User(String),
    Project(String),
    /// The node that wrote the document. Releases up to 0.6.0 had such secrets, and no job gets one.
    Node,
}

/// Text form: `VARIABLE@USER` or `PROJECT/VARIABLE`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SecretKey {
    pub variable: String,
    pub owner: SecretOwner,
}

/// A secret that the log names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedSecret {
    /// The node on which it was set.
    pub node: NodeId,
    pub key: SecretKey,
    pub id: ContentId,
}

impl SecretKey {
    #[must_use]
    pub fn of_user(user: &str, variable: &str) -> Self {
        Self { variable: variable.to_owned(), owner: SecretOwner::User(user.to_owned()) }
    }

    #[must_use]
    pub fn of_project(project: &str, variable: &str) -> Self {
        Self { variable: variable.to_owned(), owner: SecretOwner::Project(project.to_owned()) }
    }

    /// The name of a project has no slash, and that of a variable has neither a slash nor an `@`.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        match (text.split_once('/'), text.split_once('@')) {
            (Some((project, variable)), _) if !variable.contains('@') => Self::of_project(project, variable),
            (_, Some((variable, user))) => Self::of_user(user, variable),
            _ => Self { variable: text.to_owned(), owner: SecretOwner::Node },
        }
    }

    /// The event with which `node` names a value, or removes it.
    #[must_use]
    pub fn event(&self, node: NodeId, id: Option<ContentId>) -> Event {
        SECRETS.set(format!("{node}/{self}"), id.as_ref())
    }
}

impl fmt::Display for SecretKey {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.owner {
            SecretOwner::User(user) => write!(out, "{}@{user}", self.variable),
            SecretOwner::Project(project) => write!(out, "{project}/{}", self.variable),
            SecretOwner::Node => out.write_str(&self.variable),
        }
    }
}

impl NamedSecret {
    /// # Errors
    /// Those of the store.
    pub fn all<D: Documents>(store: &D) -> Result<Vec<Self>, D::Error> {
        let parse = |(name, id): (String, ContentId)| {
            let (node, key) = name.split_once('/')?;
            Some(Self { node: node.parse().ok()?, key: SecretKey::parse(key), id })
        };
        Ok(SECRETS.all(store)?.into_iter().filter_map(parse).collect())
    }

    /// The secret that a job gets as `variable`. An owner has several values if they were set on both sides of a
    /// partition. The one from the node of the submission counts then.
    #[must_use]
    pub fn for_job<'a>(all: &'a [Self], spec: &GroupSpec, variable: &str, submitted_on: NodeId) -> Option<&'a Self> {
        let keys = [SecretKey::of_user(&spec.user, variable), SecretKey::of_project(&spec.project, variable)];
        keys.iter().find_map(|key| all.iter().filter(|it| it.key == *key).min_by_key(|it| it.node != submitted_on))
    }

    #[must_use]
    pub fn removal(&self) -> Event {
        self.key.event(self.node, None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_read_as_it_was_written() {
        let users = ["ada", "ada@example.org", "a b"].map(|user| SecretKey::of_user(user, "KEY"));
        let projects = ["vision", "a@b"].map(|project| SecretKey::of_project(project, "KEY"));
        for key in users.iter().chain(&projects) {
            assert_eq!(SecretKey::parse(&key.to_string()), *key);
        }
        assert_eq!(SecretKey::parse("KEY").owner, SecretOwner::Node);
    }

    #[test]
    fn a_job_gets_the_value_of_its_user_or_its_project_and_never_that_of_a_node() {
        let (here, there) = (NodeId([1; 32]), NodeId([2; 32]));
        let named = |node, key: &str, id| NamedSecret { node, key: SecretKey::parse(key), id: ContentId([id; 32]) };
        let all = [
            named(here, "KEY", 1),
            named(here, "KEY@bob", 2),
            named(here, "vision/KEY", 3),
            named(there, "KEY@ada", 4),
        ];
        let value = |user: &str, project: &str| {
            let spec = GroupSpec::new(user, project, Vec::new());
            NamedSecret::for_job(&all, &spec, "KEY", here).map(|it| it.id.0[0])
        };
        assert_eq!([value("ada", "vision"), value("eve", "vision"), value("eve", "speech")], [Some(4), Some(3), None]);
    }
}
