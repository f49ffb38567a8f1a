//! The names of workspaces. Two nodes can give one name to two workspaces, and only the last writer keeps it. The other
//! workspace is still known by its *claim*, and every node derives the same new name for it.

use std::collections::BTreeSet;

use super::{NAME_MAX, WORKSPACES, Workspace, is_name};
use crate::document::DocumentKey;
use crate::event::Event;
use crate::id::{GroupId, hex};
use crate::version::{from_text, to_text};

/// The collection of claims, by the id of the workspace. Each is a pair of its name and its [`Workspace`].
pub const CLAIMS: &str = "workspaces/claims";

/// A workspace and the name that it has now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Named {
    pub name: String,
    /// The name that another workspace has taken from it.
    pub lost_name: Option<String>,
    pub workspace: Workspace,
}

/// All workspaces, sorted by name. The arguments are the documents of [`WORKSPACES`] and of [`CLAIMS`].
#[must_use]
pub fn named(holders: Vec<(String, String)>, claims: &[(String, String)]) -> Vec<Named> {
    let holder = |(name, text): (String, String)| Some(Named { name, lost_name: None, workspace: from_text(&text)? });
    let mut all: Vec<Named> = holders.into_iter().filter_map(holder).collect();
    let held: BTreeSet<String> = all.iter().map(|it| it.workspace.id.to_string()).collect();
    let lost = claims.iter().filter(|(id, _)| !held.contains(id));
    let lost = lost.filter_map(|(_, text)| from_text::<(String, Workspace)>(text));
    for (wanted, workspace) in lost.filter(|(wanted, _)| is_name(wanted)) {
        let suffix = format!("-{}", hex(&workspace.id.0[12..]));
        let name = format!("{}{suffix}", &wanted[..wanted.len().min(NAME_MAX - suffix.len())]);
        all.push(Named { name, lost_name: Some(wanted), workspace });
    }
    all.sort_by(|a, b| a.name.cmp(&b.name));
    all
}

/// The events that store the workspace `id` under `name`. With `None`, they remove it.
#[must_use]
pub fn name_events(name: &str, id: GroupId, workspace: Option<&Workspace>) -> Vec<Event> {
    let written = |key, body| Event::DocumentWritten { document: Box::new(key), body };
    let holder = written(DocumentKey::new(WORKSPACES, name), workspace.map(to_text));
    let claim = written(DocumentKey::new(CLAIMS, id.to_string()), workspace.map(|it| to_text(&(name, it))));
    // Between the two events, a claim without its name would show a derived name.
    if workspace.is_some() { vec![holder, claim] } else { vec![claim, holder] }
}
