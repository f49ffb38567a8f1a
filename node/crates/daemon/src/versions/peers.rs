//! What nodes ask each other about the files of versions.

use std::sync::Arc;
use std::time::Duration;

use proto::{ContentId, NodeId};
use serde::{Deserialize, Serialize};

use super::chunks::{self, Chunk};
use super::{Polled, Progress, Versions};
use crate::error::blocking;
use crate::peer_requests::{PeerRequest, PeerResponse, ask_within};
use crate::replication::bundle::read_manifest;

/// Maximum time for which a node delays its response to [`VersionRequest::Hold`].
const HOLD_WAIT: Duration = Duration::from_secs(1);

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum VersionRequest {
    /// Which of these manifests the node has with all files. It looks at its disk only if there is just one.
    Holds(Vec<ContentId>),
    /// Make a copy. The request is repeated until the copy is complete.
    Hold {
        series: String,
        manifest: ContentId,
    },
    /// The next chunks of a blob.
    Chunks {
        content: ContentId,
        offset: u64,
    },
    Bytes {
        content: ContentId,
        offset: u64,
        length: u32,
    },
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum VersionResponse {
    Holds(Vec<bool>),
    Held,
    Copying(Progress),
    Chunks(Vec<Chunk>),
    Bytes(Vec<u8>),
    Failed,
}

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

#[cfg(test)]
mod tests {
    use fixtures::golden::{check, sections};

    use super::*;

    fn written(message: &impl Serialize) -> Vec<u8> {
        frames::encode_message(message, 1 << 10).unwrap().to_vec()
    }

    #[test]
    fn golden_version_messages() {
        let content = fixtures::samples::content(0xcc);
        let requests = [
            VersionRequest::Holds(vec![content]),
            VersionRequest::Hold { series: "datasets/images".to_owned(), manifest: content },
            VersionRequest::Chunks { content, offset: 7 },
            VersionRequest::Bytes { content, offset: 7, length: 3 },
        ];
        check("node.VersionRequest", &sections(&requests, written));
        let responses = [
            VersionResponse::Holds(vec![true]),
            VersionResponse::Held,
            VersionResponse::Copying(Progress { bytes_done: 1, bytes_total: 2 }),
            VersionResponse::Chunks(vec![(3, [0xab; 16])]),
            VersionResponse::Bytes(vec![1, 2, 3]),
            VersionResponse::Failed,
        ];
        check("node.VersionResponse", &sections(&responses, written));
    }
}
