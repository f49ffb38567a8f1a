//! Decides what somebody may do in a project and in the cluster. The server calls this for every request.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Policy, QuotaReached};

/// What somebody may do in a project. Each level includes the lower ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Level {
    Read,
    /// Create objects, and change one's own.
    Write,
    /// Change the objects of others, and the members.
    Admin,
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Admin => "admin",
        })
    }
}

/// The sender of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Actor {
    pub user: String,
    /// The account under which the node runs, if the sender is that account or root.
    pub node_account: Option<String>,
    /// The only project that the sender can use.
    pub project: Option<String>,
    /// The highest level that the sender can have. It is `Write` for jobs.
    pub scope: Level,
}

impl Actor {
    /// A user without further restrictions.
    #[must_use]
    pub fn user(name: &str) -> Self {
        Self { user: name.to_owned(), node_account: None, project: None, scope: Level::Admin }
    }
}

/// Why something is not allowed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AccessError {
    #[error("the user {0} is disabled")]
    Disabled(String),
    #[error("project {project} is closed, and {user} is not a member")]
    NotMember { user: String, project: String },
    #[error("{user} has the level {has} in project {project}, and this needs {needs}")]
    Level { user: String, project: String, has: Level, needs: Level },
    #[error("this token or job can only use project {0}")]
    OtherProject(String),
    #[error("this token, session or job has the scope {has}, and this needs {needs}")]
    Scope { has: Level, needs: Level },
    #[error("{what} belongs to {owner}, and you are {user}")]
    NotOwner { what: String, owner: String, user: String },
    #[error("only an admin may do that, and {0} is not one")]
    NotAdmin(String),
    #[error("{0}")]
    Quota(QuotaReached),
}

impl Policy {
    /// Whether the user behind a request is an admin. While no admin is known, the owners of the nodes are.
    fn has_admin_account(&self, actor: &Actor) -> bool {
        let is_admin = |account: &String| self.is_admin(account) || self.admins().next().is_none();
        self.is_admin(&actor.user) || actor.node_account.as_ref().is_some_and(is_admin)
    }

    /// # Errors
    /// The user is disabled.
    pub fn check_enabled(&self, user: &str) -> Result<(), AccessError> {
        match self.users.get(user) {
            Some(known) if known.is_disabled => Err(AccessError::Disabled(user.to_owned())),
            _ => Ok(()),
        }
    }

    /// # Errors
    /// Unless `actor` may manage users and quotas, and read the whole audit.
    pub fn check_admin(&self, actor: &Actor) -> Result<(), AccessError> {
        self.check_enabled(&actor.user)?;
        match &actor.project {
            _ if !self.has_admin_account(actor) => Err(AccessError::NotAdmin(actor.user.clone())),
            Some(project) => Err(AccessError::OtherProject(project.clone())),
            None if actor.scope < Level::Admin => Err(AccessError::Scope { has: actor.scope, needs: Level::Admin }),
            None => Ok(()),
        }
    }

    /// Whether `actor` may submit under any name and change every object.
    #[must_use]
    pub fn acts_for_all(&self, actor: &Actor) -> bool {
        (actor.node_account.is_some() && !self.is_set_up()) || self.check_admin(actor).is_ok()
    }

    /// Whether `actor` can read every project. Lists need no filter then.
    #[must_use]
    pub fn reads_all(&self, actor: &Actor) -> bool {
        actor.project.is_none()
            && self.check_enabled(&actor.user).is_ok()
            && (self.closed.is_empty() || self.has_admin_account(actor))
    }

    /// Returns the level of `actor` in a project.
    ///
    /// # Errors
    /// It is lower than `needs`.
    pub fn check(&self, actor: &Actor, project: &str, needs: Level) -> Result<Level, AccessError> {
        self.check_enabled(&actor.user)?;
        if let Some(only) = actor.project.as_ref().filter(|only| *only != project) {
            return Err(AccessError::OtherProject(only.clone()));
        }
        let has = if self.has_admin_account(actor) || self.acts_for_all(actor) {
            Level::Admin
        } else if self.closed.contains(project) {
            let level = self.members.get(project).and_then(|members| members.get(&actor.user));
            *level.ok_or_else(|| AccessError::NotMember { user: actor.user.clone(), project: project.to_owned() })?
        } else {
            Level::Write
        };
        if has < needs {
            Err(AccessError::Level { user: actor.user.clone(), project: project.to_owned(), has, needs })
        } else if actor.scope < needs {
            Err(AccessError::Scope { has: actor.scope, needs })
        } else {
            Ok(has.min(actor.scope))
        }
    }

    /// # Errors
    /// Unless `actor` may change `what`, which belongs to `owner` and is in `project`.
    pub fn check_change(&self, actor: &Actor, what: &str, owner: &str, project: &str) -> Result<(), AccessError> {
        if self.check(actor, project, Level::Write)? == Level::Admin || actor.user == owner {
            return Ok(());
        }
        Err(AccessError::NotOwner { what: what.to_owned(), owner: owner.to_owned(), user: actor.user.clone() })
    }
}
