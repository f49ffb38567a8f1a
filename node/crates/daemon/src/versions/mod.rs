//! Datasets and models on this node. `proto::version` has the rules, and `docs/design/versions.md` the design.
//!
//! This file reads their documents. `files.rs` brings files to this node.
//! `copies.rs` makes the second copy, and `lineage.rs` records which jobs read and made a version.

mod copies;
mod files;
mod hub;
mod lineage;
mod peers;
mod tasks;
mod workspaces;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use proto::ContentId;
use proto::version::{Asset, AssetKind, History, Reference, Selector, Version, VersionError, assets, collection};

use crate::context::Context;
use crate::error::NodeError;
pub use crate::peer_messages::versions::Progress;
use crate::replication::Replication;
pub use hub::hub_event;
pub use lineage::{Lineage, Relation, lineage_events};
pub use tasks::Polled;
pub(crate) use tasks::{ProgressSink, Tasks};

pub struct Versions {
    pub(crate) context: Arc<Context>,
    pub(crate) replication: Arc<Replication>,
    /// Manifests whose files are all here and durable, and the number of removed blobs at the time when that was true.
    held: Mutex<(u64, BTreeSet<ContentId>)>,
    /// When a caller of [`Self::confirm`] was last told that the check of a manifest still runs.
    unconfirmed: Mutex<BTreeMap<ContentId, Instant>>,
    fetches: Tasks<ContentId, ()>,
    links: Tasks<(ContentId, String), std::path::PathBuf>,
    imports: Tasks<(std::path::PathBuf, String), ContentId>,
}

impl Versions {
    pub(crate) fn new(context: Arc<Context>, replication: Arc<Replication>) -> Self {
        Self {
            context,
            replication,
            held: Mutex::default(),
            unconfirmed: Mutex::default(),
            fetches: Tasks::default(),
            links: Tasks::default(),
            imports: Tasks::default(),
        }
    }

    /// All series by their keys, sorted. This includes those whose versions were all removed.
    ///
    /// # Errors
    /// [`NodeError::Store`]. The same holds for the methods below.
    pub fn assets(&self, kind: AssetKind) -> Result<Vec<(String, Asset)>, NodeError> {
        Ok(assets(kind).all(&self.context.store)?)
    }

    pub fn asset(&self, kind: AssetKind, name: &str) -> Result<Option<Asset>, NodeError> {
        Ok(assets(kind).get(&self.context.store, name)?)
    }

    pub fn history(&self, kind: AssetKind, name: &str) -> Result<History, NodeError> {
        History::read(collection(kind, name).all(&self.context.store)?).with_copies(|job| self.context.job(job))
    }
}

/// The version that a reference names in the history of its name.
///
/// # Errors
/// [`NodeError::Unknown`].
pub fn select<'a>(kind: AssetKind, reference: &Reference, history: &'a History) -> Result<&'a Version, NodeError> {
    let Reference { name, selector, .. } = reference;
    history.resolve(selector).map_err(|error| match (error, selector) {
        _ if history.versions().is_empty() => {
            NodeError::Unknown(format!("there is no {kind} {name:?}; see fnode {kind} list"))
        }
        (VersionError::Missing(_), _) => {
            let what = if matches!(selector, Selector::Alias(_)) { "alias" } else { "version" };
            NodeError::Unknown(format!("{kind} {name} has no {what} {selector}; see fnode {kind} show {name}"))
        }
        (error, _) => error.into(),
    })
}

impl From<VersionError> for NodeError {
    fn from(error: VersionError) -> Self {
        Self::Invalid(error.to_string())
    }
}
