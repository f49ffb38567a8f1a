//! Keeps private values outside of the log: secrets, and the variables of shells. The log names each by an id, and the
//! keeper makes its copies. The rules are in `proto::private`.

mod migration;
mod secrets;
mod shells;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use proto::private::shell::Shell;
use proto::{ContentId, NodeId};

use crate::context::Context;
use crate::error::{NodeError, blocking};
use crate::peer_requests::PeerCall;
use crate::replication::Replication;
use crate::secrets::Secrets;
pub(crate) use migration::restore_secret_of_node;

/// Maximum time for which one peer is awaited.
const ANSWER_MAX: Duration = Duration::from_secs(5);
/// Maximum number of peers that are asked, one after the other, to take the second copy.
const HOLDERS_ASKED_MAX: usize = 2;

pub struct PrivateValues {
    context: Arc<Context>,
    replication: Arc<Replication>,
    pub(crate) files: Secrets,
    /// The key for the ids of shells.
    key: [u8; 32],
    /// Held while the names of secrets change.
    changing: tokio::sync::Mutex<()>,
    /// The ids that the log has named at the last clean-up. One that is missing now was removed, and is not on its way.
    seen_secrets: Mutex<BTreeSet<ContentId>>,
    /// When the shells that were stored recently got their second copy.
    shared: Mutex<BTreeMap<ContentId, Instant>>,
    /// The bytes of the shell that was read last, and their meaning. It lists all packages of its Python, and each job of
    /// an array needs it.
    last_shell: Mutex<Option<(Vec<u8>, Arc<Shell>)>>,
}

impl PrivateValues {
    pub(crate) fn new(context: Arc<Context>, replication: Arc<Replication>, node_key: &[u8]) -> Self {
        Self {
            files: Secrets::of(&context.home),
            key: blake3::derive_key("fnode ids of shells 1", node_key),
            context,
            replication,
            changing: Default::default(),
            seen_secrets: Mutex::default(),
            shared: Mutex::default(),
            last_shell: Mutex::default(),
        }
    }

    pub(crate) async fn store_here(&self, id: ContentId, value: Vec<u8>) -> Result<(), NodeError> {
        let files = self.files.clone();
        let unwritable = |error| NodeError::Unavailable(format!("cannot store a private value: {error}"));
        blocking(move || files.store_copy(id, &value).map_err(unwritable)).await
    }

    /// Lets another permanent node take a copy. Returns whether one has. Otherwise the keeper makes it later.
    async fn share(&self, id: ContentId) -> Result<bool, NodeError> {
        let view = self.context.event_loop.view().await?;
        let peers =
            view.nodes.iter().filter(|&(&node, seen)| node != view.me && seen.connected && !seen.is_temporary());
        for (&node, _) in peers.take(HOLDERS_ASKED_MAX) {
            if PeerCall::take_secret(id).within(ANSWER_MAX / 2).send(&self.context, node).await.is_ok() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// A value from this node, or from the first of `providers` that has it.
    pub(crate) async fn fetch_from(&self, id: ContentId, providers: &[NodeId]) -> Option<Vec<u8>> {
        if let Some(value) = self.files.copy(id) {
            return Some(value);
        }
        let ask = |&node| Box::pin(PeerCall::secret_copy(id).within(ANSWER_MAX).send(&self.context, node));
        if providers.is_empty() {
            return None;
        }
        // All are asked at once, so that a node which hangs delays no job.
        futures::future::select_ok(providers.iter().map(ask)).await.ok().map(|(value, _)| value)
    }

    /// `None` if no connected node has the value.
    pub(crate) async fn fetch(&self, id: ContentId) -> Result<Option<Vec<u8>>, NodeError> {
        match self.files.copy(id) {
            Some(value) => Ok(Some(value)),
            None => Ok(self.fetch_from(id, &self.context.event_loop.providers().await?).await),
        }
    }

    /// Copies a value to this node. Returns whether one of `providers` had it.
    pub(crate) async fn take(&self, id: ContentId, providers: &[NodeId]) -> Result<bool, NodeError> {
        let Some(value) = self.fetch_from(id, providers).await else { return Ok(false) };
        self.store_here(id, value).await.map(|()| true)
    }

    /// Whether every member says that it lacks the value.
    pub async fn is_lost(&self, id: ContentId) -> bool {
        self.replication.is_lost(rules::keeping::Root::secret(id)).await
    }
}
