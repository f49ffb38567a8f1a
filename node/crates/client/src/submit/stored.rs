//! Reads stored files by their hashes. A function returns `None` if this node has no copy of a file, or the user may not
//! read it.

use http_body_util::BodyExt as _;
use proto::Manifest;
use proto::results::content;

use crate::Client;

pub(crate) async fn manifest(client: &mut Client, id: &str) -> Option<Manifest> {
    proto::model::codec::decode(&blob(client, id).await?).ok()
}

pub(super) async fn text(client: &mut Client, files: &Manifest, path: &str) -> Option<String> {
    let bytes = blob(client, &content(files.get(path)?)?.to_string()).await?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

async fn blob(client: &mut Client, id: &str) -> Option<bytes::Bytes> {
    let response = client.open(&format!("/blobs/{id}")).await;
    Some(response.ok()?.into_body().collect().await.ok()?.to_bytes())
}
