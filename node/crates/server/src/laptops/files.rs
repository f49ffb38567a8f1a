//! Makes a bundle of a laptop's directory. The laptop cannot compute BLAKE3, so it learns the content id of a file when it
//! sends it, and remembers it.

use api::blob::{BlobResponse, BundleResponse};
use api::error::ErrorBody;
use axum::Json;
use axum::body::Body;
use blobs::PackError;
use blobs::laptop::{ChosenEntries, LaptopListing, ListedLevel};
use daemon::NodeHandle;
use proto::directory::STANDARD_INPUT_FILE;
use proto::directory::private::PRIVATE_FILE;
use proto::directory::times::TIMES_FILE;
use proto::model::blob::FileKind;
use proto::model::codec;
use proto::reuse::DIFF_FILE;
use proto::{Manifest, ManifestFile};
use serde::Deserialize;

use crate::auth::blocking::blocking;
use crate::error::{ApiError, ApiResult, Raw, ValidJson};
use crate::transfer::receive;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct BundleRequest {
    listing: LaptopListing,
    /// The files of a run come back, so it needs a directory even if that is empty.
    #[serde(default)]
    may_be_empty: bool,
}

pub(super) async fn level(ValidJson(level): ValidJson<ListedLevel>) -> ApiResult<ChosenEntries> {
    blocking(move || blobs::laptop::choose(&level).map(Json).map_err(refusal)).await
}

pub(super) async fn blob(node: NodeHandle, body: Body) -> ApiResult<BlobResponse> {
    let (content, size_bytes) = receive(&node, body, None).await?;
    Ok(Json(BlobResponse { content: content.to_string(), size_bytes }))
}

pub(super) async fn bundle(
    node: NodeHandle,
    ValidJson(request): ValidJson<BundleRequest>,
) -> ApiResult<BundleResponse> {
    let DescribedFiles { mut files, described } = blocking(move || describe(&request)).await?;
    for (path, bytes) in described {
        let (content, size) = receive(&node, Body::from(bytes), None).await?;
        let file = ManifestFile { path: path.to_owned(), kind: FileKind::File { content, size, executable: false } };
        files = files.overlaid(&Manifest { files: vec![file], removed: Vec::new() });
    }
    crate::handlers::blobs::bundle(node, Raw(codec::encode(&files).into())).await
}

struct DescribedFiles {
    files: Manifest,
    /// The small files that describe the others to the node, with their contents.
    described: Vec<(&'static str, Vec<u8>)>,
}

fn describe(request: &BundleRequest) -> Result<DescribedFiles, ApiError> {
    let BundleRequest { listing, may_be_empty } = request;
    let files = listing.manifest().ok_or_else(|| {
        ErrorBody::bad_input("the content id or the size of a file is invalid", "use those from POST /laptop/blobs")
    })?;
    listing.check(&files, *may_be_empty).map_err(refusal)?;
    let mut described = Vec::new();
    let mut private = listing.private_files(&files);
    if let Some(list) = private.as_mut().filter(|list| listing.has_changes_in(list) && files.get(DIFF_FILE).is_some()) {
        list.paths.insert(DIFF_FILE.to_owned());
    }
    // A password may come through a pipe.
    if files.get(STANDARD_INPUT_FILE).is_some() {
        private.get_or_insert_default().paths.insert(STANDARD_INPUT_FILE.to_owned());
    }
    described.extend(private.map(|list| (PRIVATE_FILE, codec::to_text(&list).into_bytes())));
    let times = listing.times(&files);
    described.extend((!times.is_empty()).then(|| (TIMES_FILE, times.encode())));
    Ok(DescribedFiles { files, described })
}

fn refusal(error: PackError) -> ApiError {
    ErrorBody::bad_input(error.to_string(), "").into()
}
