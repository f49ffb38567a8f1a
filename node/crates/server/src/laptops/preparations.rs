//! Applies the rules for earlier results and hidden files to the bundle of a laptop. They are those of
//! `client/src/submit/prepare.rs`.

use std::collections::BTreeMap;

use api::submit::Choices;
use api::submit::laptop::{PreparationRequest, PreparationResponse};
use axum::Json;
use daemon::NodeHandle;
use local::hidden_files::{self, JobInput};
use local::saves::{self, FetchedResults};
use local::selection::Selection;
use proto::directory::STANDARD_INPUT_FILE;
use proto::model::blob::FileKind;
use proto::{Manifest, ManifestFile};

use crate::auth::blocking::blocking;
use crate::error::{ApiError, ApiResult, Path, ValidJson};
use crate::submission::{bundle_of, earlier, reuse::text_of};
use crate::writers::WriterIndex;

pub(super) async fn answer(
    node: NodeHandle,
    index: WriterIndex,
    ValidJson(request): ValidJson<PreparationRequest>,
) -> ApiResult<PreparationResponse> {
    let PreparationRequest { mut job, is_sweep, fetched } = request;
    crate::auth::rights::private::require_bundle(&node, &job.bundle, &job.user).await?;
    let all = if job.bundle.is_empty() { Manifest::default() } else { bundle_of(&node, &job.bundle).await?.1 };
    let mut fetched = FetchedResults { files: fetched, ..FetchedResults::default() };
    let is_many = is_sweep || !job.array.is_empty();
    if saves::concerns(&job, is_many) {
        earlier::complete_origins(&node, &index, &job, &all, &mut fetched).await?;
    }
    for input in hidden_files::compared_inputs(&job) {
        compare(&node, &all, &input).await?;
    }
    if let Some(input) = all.get(STANDARD_INPUT_FILE).and_then(proto::results::content) {
        Choices::edit(&mut job.env, |it| it.standard_input = Some(input.to_string()));
    }
    blocking(move || {
        let read = |path: &str| text_of(&node, &all, path);
        let chosen = Selection::of(all.clone(), &job, &read)?.files;
        let mut files = chosen.clone();
        saves::apply(&job, is_many, &mut files, &fetched)?;
        let warnings = saves::warnings(&job, &files);
        let left_out = chosen.files.into_iter().map(|file| file.path).filter(|path| files.get(path).is_none());
        let left_out = left_out.collect();
        Ok::<_, ApiError>(Json(PreparationResponse { left_out, warnings, env: job.env }))
    })
    .await
}

async fn compare(node: &NodeHandle, files: &Manifest, input: &JobInput) -> Result<(), ApiError> {
    let below = files.below(&input.place).iter();
    let own: Vec<ManifestFile> = below
        .map(|file| ManifestFile { path: file.path[input.place.len() + 1..].to_owned(), ..file.clone() })
        .collect();
    if own.is_empty() {
        return Ok(());
    }
    // The submission reports an input that does not exist.
    let Ok(given) = contents(node, input).await else { return Ok(()) };
    Ok(input.check(&own, &given)?)
}

/// The content id of each file of an input.
async fn contents(node: &NodeHandle, input: &JobInput) -> Result<BTreeMap<String, String>, ApiError> {
    let reference = input.reference.clone();
    let Some(kind) = input.kind else {
        let outputs = crate::handlers::blobs::output_files(node.clone(), Path(reference)).await;
        let files = outputs.map(|outputs| outputs.0.files).unwrap_or_default();
        return Ok(files.into_iter().map(|file| (file.path, file.content)).collect());
    };
    let request = api::version::InputRequest { kind: kind.into(), reference, ..Default::default() };
    let version = crate::versions::resolve_input(node, &crate::scope::own_project(), &request).await?.input.manifest;
    let mut contents = BTreeMap::new();
    for file in node.replication().fetch_manifest(version).await?.files {
        if let FileKind::File { content, .. } = file.kind {
            contents.insert(file.path, content.to_string());
        }
    }
    Ok(contents)
}
