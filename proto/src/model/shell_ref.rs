//! How a job names the variables of its user's shell. `crate::private::shell` has the values and their rules.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// Who may give the variables of a shell to a job, and so read them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShellOwner {
    pub user: String,
    /// The id of a token that may not use secrets, if the variables came with one. It can use only its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
}

/// What the log says about a shell.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ShellRef {
    /// `shell-` and a hash.
    pub id: String,
    /// Anybody can write a reference, so whoever reads the shell compares this with its real owner.
    pub owner: ShellOwner,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub shown: BTreeMap<String, String>,
    /// In a change of earlier work: the variables that get new values.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub replaces: BTreeSet<String>,
    /// In a change without new files: the work gets no other variables of this shell, unless it gets another user.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub adds_nothing: bool,
}
