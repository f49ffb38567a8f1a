//! Sends and answers the requests about the files of versions. Their types are in `peer_messages/versions.rs`.

use std::sync::Arc;
use std::time::Duration;

use proto::{ContentId, NodeId};

use super::chunks;
use super::{Polled, Versions};
use crate::bundle::read_manifest;
use crate::error::blocking;
use crate::peer_messages::versions::{VersionRequest, VersionResponse};
use crate::peer_requests::{PeerRequest, PeerResponse, ask_within};

/// Maximum time for which a node delays its response to [`VersionRequest::Hold`].
const HOLD_WAIT: Duration = Duration::from_secs(1);

impl Versions {
    pub(super) async fn ask(&self, node: NodeId, request: VersionRequest, limit: Duration) -> Option<VersionResponse> {
        match ask_within(&self.context, node, &PeerRequest::Version(request), limit).await? {
            PeerResponse::Version(response) => Some(response),
            _ => None,
        }
    }

    pub(crate) async fn respond(self: &Arc<Self>, request: VersionRequest) -> VersionResponse {
        let this = self.clone();
        let response = match request {
            VersionRequest::Hold { series, manifest } => {
                self.confirm(&series, manifest, HOLD_WAIT).await.map(|polled| match polled {
                    Polled::Done(()) => Some(VersionResponse::Held),
                    Polled::Running(progress) => Some(VersionResponse::Copying(progress)),
                })
            }
            VersionRequest::Holds(manifests) => {
                let holds = move || match manifests.as_slice() {
                    &[one] => vec![this.has_all_files(one)],
                    several => several.iter().map(|id| this.held().1.contains(id)).collect(),
                };
                blocking(move || Ok(Some(VersionResponse::Holds(holds())))).await
            }
            VersionRequest::Chunks { content, offset } => {
                blocking(move || Ok(chunks::page(&this.context, content, offset).map(VersionResponse::Chunks))).await
            }
            VersionRequest::Bytes { content, offset, length } => {
                let read = move || chunks::bytes(&this.context, content, offset, length);
                blocking(move || Ok(read().map(VersionResponse::Bytes))).await
            }
        };
        response.ok().flatten().unwrap_or(VersionResponse::Failed)
    }

    /// Blocks.
    pub(super) fn has_all_files(&self, manifest: ContentId) -> bool {
        let (blobs, is_held) = (&self.context.blobs, self.held().1.contains(&manifest));
        is_held
            || read_manifest(blobs, manifest)
                .is_ok_and(|files| files.contents().all(|(id, size)| blobs.has(id) == Some(size)))
    }
}
