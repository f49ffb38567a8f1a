//! How the variables of a shell get to a job. A client sends them with `POST /shells`, and puts the answer into its
//! request. So no request that a node stores can contain their values.

use std::collections::{BTreeMap, BTreeSet};

use proto::private::shell::{ShellOwner, ShellRef};
use proto::private::shell_python::ShellPython;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::SubmitRequest;

/// Maximum size of the names and values of one shell, in bytes. Linux starts no program with much more.
pub const SHELL_BYTES_MAX: usize = 1 << 20;

/// The environment variables of a client.
#[derive(Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ShellRequest {
    /// The user whose jobs will get them. Empty: the calling user.
    pub user: String,
    /// All variables. The node drops those that describe the machine or the login.
    pub variables: BTreeMap<String, String>,
    /// Names of variables that it keeps in any case.
    pub named: BTreeSet<String>,
    /// Whether these are only the variables that a program has changed. They then replace those of an earlier shell.
    pub is_change: bool,
    /// Names and patterns of the variables whose values the readers of a job may see.
    pub shown: Vec<String>,
    /// The absolute paths of the submitted directory. In a job, a value with one of them leads into the job's copy.
    pub directories: Vec<String>,
    /// The paths in these values that stay as they are, because they exist and the job does not get them.
    pub unsent: Vec<String>,
    /// The Python of the shell, as `fnode` describes it. Without it, a job that lists no packages has that of its node.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    pub python: Option<ShellPython>,
}

/// Variables that the cluster has stored. Only the jobs of their user can get them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ShellInfo {
    pub id: String,
    pub user: String,
    /// Id of the token with which they were sent, if that token may not use secrets.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    /// The values that the readers of a job may see.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub shown: BTreeMap<String, String>,
    /// Names of the variables that replace those of an earlier shell in the list.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub replaces: BTreeSet<String>,
    /// Whether the job gets none of the other variables, unless the earlier shell belongs to another user.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub adds_nothing: bool,
}

/// What `--env` says about the shell. The client acts on it, and removes it from the request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ShellChoice {
    /// The variables of `--env NAME`.
    pub named: BTreeSet<String>,
    /// `--env none`: the job gets no others.
    pub has_no_others: bool,
}

impl ShellChoice {
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// The value of `--build-env NAME`. It stands for the variable of the job, which stays private.
#[must_use]
pub fn own_value(name: &str) -> String {
    format!("${name}")
}

impl SubmitRequest {
    /// Adds the present shell to that of the earlier work. The node merges the two.
    pub fn add_shell(&mut self, shell: ShellInfo) {
        self.env.retain(|name, _| !shell.replaces.contains(name));
        self.shell_choice = ShellChoice::default();
        self.shell.push(shell);
    }
}

impl From<&ShellRef> for ShellInfo {
    fn from(reference: &ShellRef) -> Self {
        let ShellRef { id, owner: ShellOwner { user, token }, shown, replaces, adds_nothing } = reference.clone();
        Self { id, user, token, shown, replaces, adds_nothing }
    }
}

impl From<&ShellInfo> for ShellRef {
    fn from(info: &ShellInfo) -> Self {
        let ShellInfo { id, user, token, shown, replaces, adds_nothing } = info.clone();
        Self { id, owner: ShellOwner { user, token }, shown, replaces, adds_nothing }
    }
}
