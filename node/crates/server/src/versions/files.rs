//! Routes that list, read and move the files of versions.

use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

use api::error::{ErrorBody, ErrorCode};
use api::version::{
    CopyResponse, ImportRequest, ImportResponse, TransferProgress, UseRequest, UseResponse, VersionFile, VersionFiles,
    VersionFilesQuery,
};
use axum::Json;
use axum::response::Response;
use daemon::NodeHandle;
use daemon::versions::{Polled, Progress, Relation, lineage_events};
use proto::model::blob::FileKind;
use proto::scope::WrittenName;
use proto::version::{Input, Pattern, check_full_name, collection};
use proto::{ContentId, JobId, ManifestFile};

use super::{Found, RouteKind, describe, matching, names};
use crate::auth::blocking::blocking;
use crate::auth::guard::Caller;
use crate::error::{ApiError, ApiResult, OptionalJson, Path, ValidJson, ValidQuery};
use crate::lookup::{job_id, job_records};
use crate::{scope, transfer};

const PAGE: u32 = 200;
const PAGE_MAX: u32 = 10_000;
/// Time after which a request returns the progress instead of the result.
const WAIT: Duration = Duration::from_secs(1);

fn split<T>(polled: Polled<T>) -> (TransferProgress, Option<T>) {
    match polled {
        Polled::Done(value) => (TransferProgress { is_ready: true, ..TransferProgress::default() }, Some(value)),
        Polled::Running(Progress { bytes_done, bytes_total }) => {
            (TransferProgress { is_ready: false, bytes_done, bytes_total }, None)
        }
    }
}

pub(crate) async fn list(
    node: NodeHandle,
    RouteKind(kind): RouteKind,
    Path(reference): Path<String>,
    ValidQuery(query): ValidQuery<VersionFilesQuery>,
) -> ApiResult<VersionFiles> {
    let (found, pattern) = (Found::new(&node, kind, &reference).await?, Pattern::parse(&query.pattern)?);
    let mut files = node.replication().fetch_manifest(found.version.manifest).await?.files;
    let describe = |ManifestFile { path, kind }| match kind {
        FileKind::File { content, size, .. } => VersionFile { path, size_bytes: size, hash: content.to_string() },
        _ => VersionFile { path, ..VersionFile::default() },
    };
    blocking(move || {
        files.retain(|file| pattern.matches(&file.path));
        let (total, limit) = (files.len() as u32, query.limit.unwrap_or(PAGE).min(PAGE_MAX) as usize);
        let page = files.into_iter().skip_while(|file| file.path <= query.after).take(limit);
        Ok::<_, ApiError>(Json(VersionFiles { files: page.map(describe).collect(), total }))
    })
    .await
}

pub(crate) async fn content(
    node: NodeHandle,
    RouteKind(kind): RouteKind,
    Path((reference, path)): Path<(String, String)>,
) -> Result<Response, ApiError> {
    let (node, found) = (&node, Found::new(&node, kind, &reference).await?);
    let file = node
        .replication()
        .fetch_manifest(found.version.manifest)
        .await?
        .files
        .into_iter()
        .find(|file| file.path == path);
    let Some(FileKind::File { content, size, .. }) = file.map(|file| file.kind) else {
        return Err(
            ErrorBody::not_found(format!("{reference} has no file {path:?}"), "see the list of its files").into()
        );
    };
    transfer::respond(node, (content, size), transfer::media_type(&path)).await
}

/// The job that a request names, or else the calling job.
pub(super) async fn named_job(node: &NodeHandle, caller: &Caller, text: &str) -> Result<Option<JobId>, ApiError> {
    match caller {
        _ if !text.is_empty() => job_id(node, text).await.map(Some),
        Caller::Job(job) => Ok(Some(job.id)),
        _ => Ok(None),
    }
}

pub(crate) async fn open(
    node: NodeHandle,
    caller: Caller,
    RouteKind(kind): RouteKind,
    Path(reference): Path<String>,
    OptionalJson(request): OptionalJson<UseRequest>,
) -> ApiResult<UseResponse> {
    let (node, found) = (&node, Found::new(&node, kind, &reference).await?);
    let input = Input { pattern: request.pattern, ..found.input() };
    if !input.pattern.is_empty() {
        matching(node, &input).await?;
    }
    if let Some(id) = named_job(node, &caller, &request.job).await?
        && let Some(submitted) = job_records(node, id).await?.0.submitted
    {
        crate::auth::rights::require_owner(&format!("job {id}"), &submitted.spec.user, &submitted.spec.project)?;
        let (versions, project) = (node.versions().clone(), submitted.spec.project.clone());
        let read = blocking(move || versions.lineage(id, &submitted.spec)).await?.read;
        if read.iter().all(|link| link.manifest != input.manifest) {
            let (what, from) = (format!("the {kind} {}", found.bare_name()), found.project_of_files(node)?);
            let hint = format!("run the job in {from}, or submit it with --{kind} and --project {project}");
            scope::refuse_flow(node, &what, (&from, &project), &hint)?;
        }
        if !read.contains(&input.link()) {
            node.write_all(lineage_events(id, Relation::Read, &input.link())).await?;
        }
    }
    let (version, name) = (found.info(), found.bare_name());
    let response = UseResponse { version, name, project: found.project, ..UseResponse::default() };
    if request.record_only {
        return Ok(Json(response));
    }
    let (progress, path) = split(node.versions().open(&input, WAIT).await?);
    if path.is_some() {
        crate::auth::rights::private::allow_version(node, input.manifest).await?;
    }
    let path = path.unwrap_or_default().display().to_string();
    Ok(Json(UseResponse { progress, path, ..response }))
}

pub(crate) async fn copy(
    node: NodeHandle,
    RouteKind(kind): RouteKind,
    Path(reference): Path<String>,
) -> ApiResult<CopyResponse> {
    let Found { name, version, .. } = Found::new(&node, kind, &reference).await?;
    let series = collection(kind, &name);
    match split(node.versions().hold(series.name(), version.manifest, WAIT).await?) {
        (progress, None) => Ok(Json(CopyResponse { progress, held_by: Vec::new() })),
        _ => second_copy(&node, series.name(), version.manifest).await.map(Json),
    }
}

/// Starts or continues the second copy of a manifest that this node has.
pub(super) async fn second_copy(
    node: &NodeHandle,
    series: &str,
    manifest: ContentId,
) -> Result<CopyResponse, ApiError> {
    let (progress, other) = split(node.versions().copy(series, manifest).await?);
    let holders = [node.me()].into_iter().chain(other.flatten()).collect();
    Ok(CopyResponse { progress, held_by: describe::names(node, holders).await? })
}

pub(crate) async fn import(
    node: NodeHandle,
    caller: Caller,
    RouteKind(kind): RouteKind,
    Path(name): Path<String>,
    ValidJson(ImportRequest { path, device, inode, pattern }): ValidJson<ImportRequest>,
) -> ApiResult<ImportResponse> {
    check_full_name(&name)?;
    let is_same = |meta: std::fs::Metadata| (meta.dev(), meta.ino()) == (device, inode);
    // Only on the Unix socket is it certain that the caller could read everything that the node can.
    if !matches!(caller, Caller::Owner { .. }) || !tokio::fs::metadata(&path).await.is_ok_and(is_same) {
        let message = format!("the node does not read {path:?} for this client");
        return Err(ErrorBody::new(ErrorCode::Forbidden, message, "send the files with POST /bundles").into());
    }
    // The key only tells which files the node need not store again.
    let full = WrittenName::parse("", &name).to_write(&scope::own_project()).ok();
    let key = full.map(|full| names::key_to_write(&node, kind, &full)).transpose()?.unwrap_or_default();
    let (progress, bundle) = split(node.versions().import((kind, key), (path.into(), pattern), WAIT).await?);
    if let Some(manifest) = bundle {
        crate::auth::rights::private::allow_bundle(&node, manifest);
    }
    Ok(Json(ImportResponse { progress, bundle: bundle.map(|id| id.to_string()).unwrap_or_default() }))
}
