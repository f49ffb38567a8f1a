//! Answers the requests about the files of versions. Their types are in `peer_messages/versions.rs`.

use std::sync::Arc;
use std::time::Duration;

use super::{Polled, Versions};
use crate::blob_link::chunks;
use crate::error::blocking;
use crate::peer_messages::versions::{VersionRequest, VersionResponse};

/// Maximum time for which a node delays its response to [`VersionRequest::Hold`].
const HOLD_WAIT: Duration = Duration::from_secs(1);

impl Versions {
    pub(crate) async fn respond(self: &Arc<Self>, request: VersionRequest) -> VersionResponse {
        let this = self.clone();
        let response = match request {
            VersionRequest::Hold { series, manifest } => {
                self.confirm(&series, manifest, HOLD_WAIT).await.map(|polled| match polled {
                    Polled::Done(()) => Some(VersionResponse::Held),
                    Polled::Running(progress) => Some(VersionResponse::Copying(progress)),
                })
            }
            request => blocking(move || Ok(chunks::answer(&this.context.blobs.for_copies(), &request))).await,
        };
        response.ok().flatten().unwrap_or(VersionResponse::Failed)
    }
}
