//! Which series a name means. The rule is in `proto::scope`, and the documents are in `proto::version::series`.

use std::collections::{BTreeMap, BTreeSet};

use api::error::ErrorBody;
use daemon::{NodeError, NodeHandle};
use proto::scope::{FullName, SHELF, ScopeError, WrittenName};
use proto::version::series::{self, Series, bare_name};
use proto::version::{AssetKind, History};

use crate::auth::rights;
use crate::auth::rights::Level;
use crate::error::ApiError;
use crate::mlflow::registry;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    Read,
    /// A bare name does not mean the shelf.
    Change,
}

pub enum NamedAsset {
    Series(Box<(Series, History)>),
    /// A model in the registry of MLflow. A series with the same full name hides it.
    Registered(FullName),
}

/// What `text` means for a caller in the project `own`. It has no version, and the caller can read the result. Blocks.
pub fn find(
    node: &NodeHandle,
    kind: AssetKind,
    own: &str,
    text: &str,
    purpose: Purpose,
) -> Result<NamedAsset, ApiError> {
    let noun = kind.to_string();
    if let Some(key) = text.strip_prefix('/') {
        let unknown = || refusal(kind, ScopeError::Unknown { noun, written: key.to_owned() });
        let found = with_key(node, kind, key)?.ok_or_else(unknown)?;
        rights::require(&found.0.asset.project, Level::Read)?;
        return Ok(NamedAsset::Series(Box::new(found)));
    }
    let mut written = WrittenName::parse(&noun, text);
    // Up to 0.6.0, a bare name was a key. It stays one for a reader in no project, such as a plain HTTP request.
    if own.is_empty()
        && written.project.is_none()
        && purpose == Purpose::Read
        && let Some(found) = with_key(node, kind, text)?.filter(|it| rights::visible().allows(&it.0.asset.project))
    {
        return Ok(NamedAsset::Series(Box::new(found)));
    }
    let all = series::named(node, kind, written.name)?;
    // `datasets/NAME` is a key of ML Lab, unless a project with that name has it.
    if written.project == Some(kind.plural()) && in_project(node, kind, &all, kind.plural())?.is_none() {
        written.project = None;
    }
    let first = written.project.unwrap_or(own);
    if let Some(found) = in_project(node, kind, &all, first)? {
        rights::require(first, Level::Read)?;
        return Ok(NamedAsset::Series(Box::new(found)));
    }
    written.project.map(|project| rights::require(project, Level::Read)).transpose()?;

    let visible = rights::visible();
    let mut others = BTreeMap::new();
    for project in all.iter().map(|it| &it.asset.project).filter(|project| visible.allows(project)) {
        others.extend(in_project(node, kind, &all, project)?.map(|found| (project.clone(), found)));
    }
    let mut holders: BTreeSet<String> = others.keys().cloned().collect();
    if kind == AssetKind::Model {
        holders.extend(registry::holders(node, own, written.name)?);
    }
    let found = match purpose {
        Purpose::Read => written.to_read(own, &holders),
        Purpose::Change => written.to_change(own, &holders),
    };
    let full = found.map_err(|error| refusal(kind, error))?;
    Ok(others.remove(&full.project).map_or(NamedAsset::Registered(full), |found| NamedAsset::Series(Box::new(found))))
}

/// Like [`find`], for a name that `fnode model add` or `fnode dataset add` has made. Blocks.
pub fn find_series(
    node: &NodeHandle,
    kind: AssetKind,
    own: &str,
    text: &str,
) -> Result<Option<(Series, History)>, ApiError> {
    match find(node, kind, own, text, Purpose::Read)? {
        NamedAsset::Series(found) => Ok(Some(*found)),
        NamedAsset::Registered(_) => Ok(None),
    }
}

/// `None` if the series has no versions. No rights are checked. Blocks.
pub(crate) fn with_key(node: &NodeHandle, kind: AssetKind, key: &str) -> Result<Option<(Series, History)>, NodeError> {
    let Some(asset) = node.versions().asset(kind, key)? else { return Ok(None) };
    let history = node.versions().history(kind, key)?;
    Ok((!history.versions().is_empty()).then(|| (Series { key: key.to_owned(), asset }, history)))
}

/// The one of `all` that has versions in `project`. If a move and an addition during a partition have left two, the first
/// hides the other until it moves on. Blocks.
pub(super) fn in_project(
    node: &NodeHandle,
    kind: AssetKind,
    all: &[Series],
    project: &str,
) -> Result<Option<(Series, History)>, NodeError> {
    for series in all.iter().filter(|series| series.asset.project == project) {
        let history = node.versions().history(kind, &series.key)?;
        if !history.versions().is_empty() {
            return Ok(Some((series.clone(), history)));
        }
    }
    Ok(None)
}

/// The key under which the next version of a name is stored. Blocks.
pub(super) fn key_to_write(node: &NodeHandle, kind: AssetKind, full: &FullName) -> Result<String, NodeError> {
    let all = series::named(node, kind, &full.name)?;
    if let Some((series, _)) = in_project(node, kind, &all, &full.project)? {
        return Ok(series.key);
    }
    // The numbers of removed versions are not used again.
    let emptied = all.iter().find(|series| series.asset.project == full.project);
    Ok(emptied.map_or_else(|| series::free_key(full, &all), |series| series.key.clone()))
}

/// The shortest text that means a series in the project `own`. Blocks.
pub(super) fn shortest(node: &NodeHandle, kind: AssetKind, series: &Series, own: &str) -> Result<String, NodeError> {
    let full = series.full_name();
    let is_found_on_shelf = full.project == SHELF
        && in_project(node, kind, &series::named(node, kind, bare_name(&series.key))?, own)?.is_none();
    Ok(if is_found_on_shelf { full.name } else { full.seen_from(own) })
}

fn refusal(kind: AssetKind, error: ScopeError) -> ApiError {
    match error {
        ScopeError::Unknown { written, .. } => {
            ErrorBody::not_found(format!("there is no {kind} {written:?}"), format!("see fnode {kind} list")).into()
        }
        error => error.into(),
    }
}
