//! Handlers to upload bundles and files, and to download files and outputs.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;

use axum::Json;
use axum::body::Body;
use axum::response::sse::{Event, KeepAlive};
use axum::response::{Response, Sse};
use futures::future::Either;
use futures::{Stream, StreamExt as _};
use proto::directory::private::PRIVATE_FILE;
use proto::history::record::{GroupRecord, JobRecord};
use proto::model::job::BundleRef;
use proto::results::FileList;
use proto::{ContentId, GroupSpec, JobId, Manifest, Member};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::events::KEEP_ALIVE;
use crate::auth::blocking::blocking;
use crate::auth::rights::private;
use crate::error::{ApiError, ApiResult, Path, Raw, ValidJson, ValidQuery};
use crate::handlers::jobs::directory::stored_below;
use crate::handlers::jobs::logs::{by_name, parse_attempt};
use crate::lookup::files::StoredFiles;
use crate::lookup::times;
use crate::lookup::{has_ended, job_id, job_records, no_job, results};
use crate::transfer::{check_room, media_type, output_file, receive, respond, stream};
use api::blob::{
    BATCH_BLOBS_MAX, BATCH_BYTES_MAX, BlobBatchResponse, BlobCheck, BlobReadRequest, BlobResponse, BundleResponse,
    FetchEvent, FetchOutputsQuery, Outputs, OutputsQuery, split_blobs,
};
use api::error::{ErrorBody, ErrorCode};
use blobs::{BlobError, FetchProgress};
use daemon::NodeHandle;
use daemon::jobs::results::written;
use daemon::spawn;

/// Maximum number of unread progress events.
const EVENTS_MAX: usize = 16;

pub(crate) async fn bundle(node: NodeHandle, Raw(bytes): Raw) -> ApiResult<BundleResponse> {
    let encoded = bytes.clone();
    let (id, manifest) = blocking(move || {
        let manifest: Manifest = proto::model::codec::decode(&encoded)
            .map_err(|error| ErrorBody::bad_input(format!("the body is not a manifest: {error}"), ""))?;
        manifest.check().map_err(|error| ErrorBody::bad_input(format!("the manifest is invalid: {error}"), ""))?;
        Ok::<_, ApiError>((ContentId::of(&encoded), manifest))
    })
    .await?;
    // The client sends these although the node has them, which shows that it has them too.
    let withheld = private::withheld(&node, manifest.contents().map(|(content, _)| content)).await?;
    private::allow(&node, [id]);
    if withheld.is_empty() {
        private::allow_bundle(&node, id);
    }
    let blobs = node.blobs().clone();
    let dir = node.home().blobs();
    let response = blocking(move || {
        // This marks existing files as recently used, so that garbage collection does not remove them before the job
        // exists.
        let mut missing = if blobs.is_whole(id) { BTreeMap::new() } else { blobs.renew_all(&manifest) };
        check_room(&dir, missing.values().sum())?;
        if !withheld.is_empty() {
            missing.extend(manifest.contents().filter(|(content, _)| withheld.contains(content)));
        }
        blobs.put_bytes(&bytes)?;
        let BundleRef { total_bytes, files, .. } = BundleRef::of(id, &manifest);
        blobs.keep_decoded(id, std::borrow::Cow::Owned(manifest));
        Ok::<_, ApiError>(BundleResponse {
            manifest: id.to_string(),
            total_bytes,
            files,
            missing: missing.keys().map(ToString::to_string).collect(),
            batch_bytes_max: BATCH_BYTES_MAX as u64,
        })
    });
    Ok(Json(response.await?))
}

pub(crate) async fn put(node: NodeHandle, Path(id): Path<String>, body: Body) -> ApiResult<BlobResponse> {
    let (content, size_bytes) = receive(&node, body, Some(content_id(&id)?)).await?;
    Ok(Json(BlobResponse { content: content.to_string(), size_bytes }))
}

pub(crate) async fn put_batch(node: NodeHandle, Raw(bytes): Raw) -> ApiResult<BlobBatchResponse> {
    let blobs = node.blobs().clone();
    let stored = blocking(move || {
        let contents = split_blobs(&bytes).filter(|contents| !contents.is_empty()).ok_or_else(|| {
            let message = format!("the body is not a list of at most {BATCH_BLOBS_MAX} blobs");
            ErrorBody::bad_input(message, "put its length before each blob, as 4 bytes in little-endian order")
        })?;
        Ok::<_, ApiError>(blobs.put_all(&contents)?)
    });
    let stored = stored.await?;
    private::allow(&node, stored.iter().copied());
    Ok(Json(BlobBatchResponse { contents: stored.iter().map(ToString::to_string).collect() }))
}

pub(crate) async fn get_batch(
    node: NodeHandle,
    ValidJson(request): ValidJson<BlobReadRequest>,
) -> Result<Vec<u8>, ApiError> {
    if request.contents.len() > BATCH_BLOBS_MAX {
        return Err(
            ErrorBody::bad_input(format!("more than {BATCH_BLOBS_MAX} blobs are wanted"), "ask for fewer").into()
        );
    }
    let ids = request.contents.iter().map(|id| content_id(id)).collect::<Result<Vec<_>, _>>()?;
    let (blobs, withheld) = (node.blobs().clone(), private::withheld_blobs(&node, &ids).await?);
    blocking(move || {
        let mut body = Vec::new();
        for id in ids {
            // The client asks again for a blob that has another hash, and then learns the reason.
            let read = || blobs.read_small(id, BATCH_BYTES_MAX.saturating_sub(body.len()) as u64).unwrap_or_default();
            let bytes = if withheld.contains(&id) { Vec::new() } else { read() };
            body.extend((bytes.len() as u32).to_le_bytes());
            body.extend(bytes);
        }
        Ok::<_, ApiError>(body)
    })
    .await
}

pub(crate) fn content_id(text: &str) -> Result<ContentId, ApiError> {
    text.parse().map_err(|_| {
        ErrorBody::bad_input(format!("{text:?} is not a content id"), "give 64 lowercase hex digits").into()
    })
}

pub(crate) async fn get(node: NodeHandle, Path(id): Path<String>) -> Result<Response, ApiError> {
    let (id, blobs) = (content_id(&id)?, node.blobs().clone());
    if !private::withheld_blobs(&node, &[id]).await?.is_empty() {
        return Err(BlobError::Missing(id).into());
    }
    // The client knows the hash, so it can verify the data. If the data is wrong, it calls `check`.
    let open = move || Ok::<_, BlobError>((blobs.open_unverified(id)?, blobs.has(id).ok_or(BlobError::Missing(id))?));
    let opened = blocking(open).await?;
    Ok(stream(opened, "application/octet-stream"))
}

pub(crate) async fn check(node: NodeHandle, Path(id): Path<String>) -> ApiResult<BlobCheck> {
    let (id, blobs) = (content_id(&id)?, node.blobs().clone());
    if !private::withheld_blobs(&node, &[id]).await?.is_empty() {
        return Ok(Json(BlobCheck { is_whole: false }));
    }
    let is_whole = blocking(move || blobs.check(id)).await?;
    if !is_whole {
        tracing::warn!(blob = %id.short(), "a file is damaged or missing; it will be fetched again when it is needed");
    }
    Ok(Json(BlobCheck { is_whole }))
}

pub(crate) async fn outputs(
    node: NodeHandle,
    Path(id): Path<String>,
    ValidQuery(query): ValidQuery<OutputsQuery>,
) -> ApiResult<Outputs> {
    let StoredJobFiles { job, spec, bundles, results } = match query.submitted {
        0 => kept(&node, &id, query.whole > 0, query.artifacts > 0, &query.attempt).await?,
        _ => submitted(&node, &id).await?,
    };
    let mut manifest = Manifest::default();
    let mut removed = Vec::new();
    let mut lists = Vec::new();
    for bundle in &bundles {
        let mut layer = node.archives().fetch_job_bundle(job, *bundle, |_| {}).await?;
        lists.push(times::list_in(&layer));
        let listed = written::listed(node.replication(), node.blobs(), &layer).await?;
        layer = visible(&node, &spec, *bundle, layer).await?;
        if spec.external_process.is_some() && (query.whole == 0 || query.submitted > 0) {
            let (found, written) = written::of_script(layer, listed.as_ref());
            layer = if query.submitted > 0 { found } else { written };
        }
        manifest = manifest.overlaid(&layer);
        removed = layer.removed;
    }
    let mut one = if let [one] = bundles.as_slice() { one.manifest.to_string() } else { String::new() };
    if let Some((stored, list)) = results {
        fetch_artifacts(&node, &stored, &list, |_| {}).await?;
        let files = if query.whole > 0 { manifest.overlaid(list.artifacts()) } else { list.own() };
        if files != manifest {
            manifest = files;
            one.clear();
        }
    }
    private::allow_listed(&node, &manifest).await?;
    manifest.removed = removed;
    let times = times::of_shown(&node, lists, &manifest, spec.bundle).await;
    Ok(Json(Outputs {
        job: job.to_string(),
        manifest: one,
        total_bytes: manifest.total_bytes(),
        files: manifest.files.iter().map(output_file).collect(),
        removed: manifest.removed,
        times,
    }))
}

/// What the caller sees of the `files` of a bundle of the job with `spec`.
async fn visible(
    node: &NodeHandle,
    spec: &GroupSpec,
    bundle: BundleRef,
    files: Manifest,
) -> Result<Manifest, ApiError> {
    if spec.bundle == Some(bundle) {
        return Ok(private::submitted(node, &spec.user, files).await?);
    }
    Ok(private::outputs(node, spec, files).await?)
}

fn spec_of(id: JobId, group: &GroupRecord) -> Result<Arc<GroupSpec>, ApiError> {
    Ok(group.submitted.as_ref().ok_or_else(|| no_job(&id.to_string()))?.spec.clone())
}

pub(crate) async fn bundle_files(node: NodeHandle, Path(id): Path<String>) -> ApiResult<Outputs> {
    let (id, bundle, manifest) = manifest_of(&node, &id, false).await?;
    let Some(bundle) = bundle else {
        return Err(ErrorBody::not_found(format!("job {id} runs in an empty directory"), "it has no bundle").into());
    };
    private::allow_listed(&node, &manifest).await?;
    Ok(Json(Outputs {
        job: id.to_string(),
        manifest: bundle.manifest.to_string(),
        total_bytes: manifest.total_bytes(),
        files: manifest.files.iter().map(output_file).collect(),
        removed: Vec::new(),
        times: None,
    }))
}

/// Lists the outputs of a job. Unlike [`outputs`], this does not fetch their contents.
pub(crate) async fn output_files(node: NodeHandle, Path(id): Path<String>) -> ApiResult<Outputs> {
    let (job, bundle, manifest) = manifest_of(&node, &id, true).await?;
    private::allow_listed(&node, &manifest).await?;
    let stored = match bundle {
        Some(bundle) => node.replication().fetch_manifest(bundle.manifest).await?,
        None => Manifest::default(),
    };
    let times = times::of_shown(&node, vec![times::list_in(&stored)], &manifest, None).await;
    Ok(Json(Outputs {
        job: job.to_string(),
        times,
        manifest: bundle.map(|bundle| bundle.manifest.to_string()).unwrap_or_default(),
        total_bytes: manifest.total_bytes(),
        files: manifest.files.iter().map(output_file).collect(),
        removed: manifest.removed,
    }))
}

pub(crate) async fn output_content(
    node: NodeHandle,
    Path((id, path)): Path<(String, String)>,
) -> Result<Response, ApiError> {
    file_content(&node, &id, &path, true).await
}

pub(crate) async fn bundle_content(
    node: NodeHandle,
    Path((id, path)): Path<(String, String)>,
) -> Result<Response, ApiError> {
    file_content(&node, &id, &path, false).await
}

async fn file_content(node: &NodeHandle, id: &str, path: &str, is_output: bool) -> Result<Response, ApiError> {
    let (job, bundle, mut manifest) = manifest_of(node, id, is_output).await?;
    // No list has this file. Its user needs it for the modes of the copies.
    if let Some(bundle) = bundle.filter(|_| path == PRIVATE_FILE) {
        let spec = spec_of(job, &job_records(node, job).await?.0)?;
        if private::sees_files_of(&spec.user) && (!is_output || spec.external_process.is_some()) {
            manifest = node.replication().fetch_manifest(bundle.manifest).await?;
        }
    }
    let kind = manifest.files.into_iter().find(|file| file.path == path).map(|file| file.kind);
    let Some(proto::model::blob::FileKind::File { content, size, .. }) = kind else {
        return Err(ErrorBody::not_found(format!("job {job} has no file {path:?}"), "see the list of its files").into());
    };
    respond(node, (content, size), media_type(path)).await
}

/// The outputs of a job, or the files that were submitted. The manifest is empty if there are none.
async fn manifest_of(
    node: &NodeHandle,
    id: &str,
    is_output: bool,
) -> Result<(JobId, Option<BundleRef>, Manifest), ApiError> {
    let id = job_id(node, id).await?;
    let (group, job) = job_records(node, id).await?;
    let bundle = match is_output {
        true => results(node, &group, job.as_ref()).await?,
        false => group.submitted.as_ref().and_then(|submitted| submitted.spec.bundle),
    };
    let Some(bundle) = bundle else { return Ok((id, None, Manifest::default())) };
    let (spec, files) = (spec_of(id, &group)?, node.replication().fetch_manifest(bundle.manifest).await?);
    Ok((id, Some(bundle), visible(node, &spec, bundle, files).await?))
}

/// Fetches the files of a job to this node and streams the progress. The transfer continues if the client
/// disconnects.
pub(crate) async fn fetch_outputs(
    node: NodeHandle,
    Path(id): Path<String>,
    ValidQuery(query): ValidQuery<FetchOutputsQuery>,
) -> Result<Sse<impl Stream<Item = Result<Event, Infallible>>>, ApiError> {
    let wanted = match query.path.as_str() {
        _ if query.submitted > 0 => Either::Left(submitted(&node, &id).await?),
        "" => Either::Left(kept(&node, &id, query.whole > 0, query.artifacts > 0, &query.attempt).await?),
        path => Either::Right(stored_below(&node, &id, path).await?),
    };
    let (sender, receiver) = mpsc::channel(EVENTS_MAX);
    spawn::task(async move {
        let progress = |FetchProgress { bytes_done, bytes_total, .. }| {
            // If the client is slow, this event is dropped. The next one has newer numbers.
            let _ = sender.try_send(FetchEvent { bytes_done, bytes_total, ..FetchEvent::default() });
        };
        let fetch = async {
            match wanted {
                Either::Left(StoredJobFiles { job, bundles, results, .. }) => {
                    for bundle in bundles {
                        node.archives().fetch_job_bundle(job, bundle, progress).await?;
                    }
                    let Some((stored, list)) = results else { return Ok(()) };
                    fetch_artifacts(&node, &stored, &list, progress).await
                }
                Either::Right((stored, contents)) => stored.fetch(&node, &contents, progress).await,
            }
        };
        let error = fetch.await.err().map(|error| ApiError::from(error).0);
        let last = FetchEvent { done: error.is_none(), error, ..FetchEvent::default() };
        let _ = sender.send(last).await;
    });
    let event = |event: FetchEvent| Ok(Event::default().json_data(&event).unwrap_or_default());
    Ok(Sse::new(ReceiverStream::new(receiver).map(event)).keep_alive(KeepAlive::new().interval(KEEP_ALIVE)))
}

/// The stored files of a job.
struct StoredJobFiles {
    job: JobId,
    spec: Arc<GroupSpec>,
    /// Bundles with the files. Files in later bundles replace those in earlier ones.
    bundles: Vec<BundleRef>,
    /// The list of its files, if artifacts are wanted.
    results: Option<(StoredFiles, FileList)>,
}

async fn fetch_artifacts(
    node: &NodeHandle,
    stored: &StoredFiles,
    list: &FileList,
    progress: impl Fn(FetchProgress) + Send + Sync,
) -> Result<(), daemon::NodeError> {
    let contents = Vec::from_iter(list.artifacts().contents());
    if contents.is_empty() { Ok(()) } else { stored.fetch(node, &contents, progress).await }
}

async fn submitted(node: &NodeHandle, id: &str) -> Result<StoredJobFiles, ApiError> {
    let job = job_id(node, id).await?;
    let (group, record) = job_records(node, job).await?;
    let missing = || ErrorBody::not_found(format!("job {job} was submitted without files"), "leave out --submitted");
    let spec = spec_of(job, &group)?;
    // The outputs of a script that was started by hand also have the files that it has found.
    let bundle =
        if spec.external_process.is_some() { results(node, &group, record.as_ref()).await? } else { spec.bundle };
    let bundles = vec![bundle.ok_or_else(missing)?];
    Ok(StoredJobFiles { job, spec, bundles, results: None })
}

/// Finds the files that a job created or changed. With `whole`, the submitted files are included.
async fn kept(
    node: &NodeHandle,
    id: &str,
    whole: bool,
    with_artifacts: bool,
    attempt: &str,
) -> Result<StoredJobFiles, ApiError> {
    let id = job_id(node, id).await?;
    let (group, job) = job_records(node, id).await?;
    let spec = group.submitted.as_ref().map(|submitted| &submitted.spec);
    if spec.is_some_and(|spec| !spec.array.is_empty()) && id.member == Member::Only {
        let hint = format!("name one of its jobs, as in: fnode job get {id}/INDEX");
        return Err(ErrorBody::bad_input(
            format!("job {id} is an array, and each of its jobs has its own files"),
            hint,
        )
        .into());
    }
    let left = match parse_attempt(attempt)? {
        None => results(node, &group, job.as_ref()).await?,
        Some(name) => {
            let outputs =
                |job: &JobRecord| job.without_dropped().attempts[&by_name(job, name)?].finished.as_ref()?.outputs;
            let message = format!("job {id} has no stored files of an attempt {attempt}");
            let missing = ErrorBody::not_found(message, format!("see its attempts: fnode job show {id}"));
            Some(job.as_ref().and_then(outputs).ok_or(missing)?)
        }
    };
    let has_ended = has_ended(id, &group, job.as_ref());
    let given = spec.and_then(|spec| spec.bundle).filter(|_| whole && (has_ended || left.is_some()));
    // If a job only removed files, its bundle has no files.
    let left = left.filter(|left| whole || left.files > 0);
    let bundles: Vec<BundleRef> = given.into_iter().chain(left).collect();
    let mut results = None;
    if with_artifacts && has_ended && attempt.is_empty() {
        let stored = StoredFiles::of(node, id, &group, job.clone()).await?;
        let list = stored.own_list(node).await?;
        results = Some((stored, list));
    }
    if bundles.is_empty() && results.iter().all(|(_, list)| list.artifacts().files.is_empty()) {
        return Err(no_stored_files(id, job.as_ref(), has_ended));
    }
    Ok(StoredJobFiles { job: id, spec: spec_of(id, &group)?, bundles, results })
}

fn no_stored_files(id: JobId, job: Option<&JobRecord>, has_ended: bool) -> ApiError {
    if let Some((key, attempt)) = job.and_then(JobRecord::counted).filter(|_| has_ended)
        && attempt.finished.as_ref().is_some_and(|it| it.has_vanished() && it.outputs.is_some())
    {
        let hint = format!("to get them anyway, add --attempt {}.{}", key.epoch, key.number);
        let message = format!("the files of job {id} may be incomplete, because its node has crashed");
        return ErrorBody::not_found(message, hint).into();
    }
    let (code, message, hint) = if has_ended {
        (
            ErrorCode::NotFound,
            format!("job {id} has no stored files"),
            "it created none, failed to start, or ran with --no-outputs",
        )
    } else {
        (ErrorCode::Conflict, format!("job {id} has not ended"), "wait for it: fnode job wait")
    };
    ErrorBody::new(code, message, hint).into()
}
