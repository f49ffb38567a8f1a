//! Handlers for the directory of a job. The files and artifacts of a running job come from its node. After its end, they are its
//! outputs and artifacts on top of the submitted files.

use std::collections::BTreeMap;

use api::blob::OutputFile;
use api::directory::{DirectoryEntry, DirectoryFileQuery, DirectoryPage, DirectoryQuery, PAGE_FILES_MAX};
use api::error::{ErrorBody, ErrorCode};
use axum::Json;
use axum::body::Body;
use axum::http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use axum::response::{IntoResponse as _, Response};
use daemon::NodeHandle;
use daemon::jobs::live_files::{FileSelection, LiveAttempt, LiveEntry, LiveFileError, LiveFileProblem, LiveKind};
use futures::StreamExt as _;
use proto::directory::private::PrivateFiles;
use proto::history::record::JobRecord;
use proto::model::blob::FileKind;
use proto::results::FileRole;
use proto::version::is_within;
use proto::workspace::WorkspaceOrigin;
use proto::{ContentId, GroupSpec, JobId, Manifest, ManifestFile, Member};

use crate::auth::rights::foreign::may_see_bundle;
use crate::auth::rights::private;
use crate::error::{ApiError, ApiResult, Path, ValidQuery};
use crate::lookup::files::{StoredFiles, current_artifacts, place_artifacts};
use crate::lookup::{has_ended, job_id, job_records, no_job};
use crate::submission::work::require_rights_of;
use crate::transfer::{media_type, output_file, respond};

/// Where the files of a job are.
enum FileSource {
    Live(LiveAttempt, Box<JobRecord>, LiveFilter),
    Stored(StoredFiles),
}

/// What the caller sees of the directory of a running job.
#[derive(Default)]
struct LiveFilter {
    private: PrivateFiles,
    /// If the job has the results of others, which can have private files, its submitted files.
    only_submitted: Option<Manifest>,
    /// The directory of a script that was started by hand is copied at its end. Only then is it known what is private.
    hides_all: bool,
}

impl LiveFilter {
    async fn of(node: &NodeHandle, spec: &GroupSpec) -> Result<Self, ApiError> {
        if private::sees_files_of(&spec.user) {
            return Ok(Self::default());
        }
        let files = match spec.bundle {
            Some(bundle) => node.replication().fetch_manifest(bundle.manifest).await?,
            None => Manifest::default(),
        };
        let private = private::of_directory(node, &files).await?;
        let only_submitted = spec.options.job_inputs.is_some().then_some(files);
        let hides_all = spec.external_process.is_some() || WorkspaceOrigin::of(spec).is_some();
        Ok(Self { private, only_submitted, hides_all })
    }

    /// Whether the caller sees this path only after the job has written it.
    fn guards(&self, path: &str) -> bool {
        self.hides_all
            || self.private.contains(path)
            || self.only_submitted.as_ref().is_some_and(|files| files.get(path).is_none())
    }

    /// Like [`daemon::jobs::Jobs::list_live_files`].
    async fn list(
        &self,
        node: &NodeHandle,
        live: LiveAttempt,
        mut selection: FileSelection,
    ) -> Result<Vec<LiveEntry>, LiveFileError> {
        let (mut shown, limit) = (Vec::new(), selection.limit as usize);
        while !self.hides_all && shown.len() < limit {
            let entries = node.jobs().list_live_files(live, selection.clone()).await?;
            let next = entries.last().filter(|_| entries.len() == selection.limit as usize).map(|it| it.path.clone());
            shown.extend(entries.into_iter().filter(|entry| entry.is_changed || !self.guards(&entry.path)));
            let Some(after) = next else { break };
            selection = FileSelection { after, limit: selection.limit.max(PAGE_FILES_MAX), ..selection };
        }
        shown.truncate(limit);
        Ok(shown)
    }
}

pub(crate) async fn list(
    node: NodeHandle,
    Path(id): Path<String>,
    ValidQuery(query): ValidQuery<DirectoryQuery>,
) -> ApiResult<DirectoryPage> {
    let (node, job) = (&node, job_id(&node, &id).await?);
    let limit = if query.limit == 0 { PAGE_FILES_MAX } else { query.limit.min(PAGE_FILES_MAX) };
    let selection = FileSelection {
        path: plain_path(&query.path)?,
        contains: query.contains,
        is_changed_only: query.changed > 0,
        after: query.after,
        // A further entry shows that the list continues.
        limit: limit + 1,
    };
    let mut page = match list_once(node, job, &selection).await {
        Err(error) if is_ending(node, &error).await => list_once(node, job, &selection).await,
        page => page,
    }?;
    let is_filtered = selection.is_changed_only || !selection.contains.is_empty() || !selection.after.is_empty();
    if page.files.is_empty() && !selection.path.is_empty() && !is_filtered {
        return Err(no_file(job, &selection.path));
    }
    if page.files.len() > limit as usize {
        page.files.pop();
        page.next = page.files.last().map(|entry| entry.file.path.clone());
    }
    Ok(Json(page))
}

/// The content of a file. If the job overwrites the file while it is sent, the body ends before its announced length.
pub(crate) async fn content(
    node: NodeHandle,
    Path((id, path)): Path<(String, String)>,
    ValidQuery(query): ValidQuery<DirectoryFileQuery>,
) -> Result<Response, ApiError> {
    let (node, job, path) = (&node, job_id(&node, &id).await?, plain_path(&path)?);
    if query.offset > 0 && query.attempt.is_empty() {
        return Err(ErrorBody::bad_input("offset requires attempt", "take it from the list of the files").into());
    }
    match content_once(node, job, &path, &query).await {
        Err(error) if is_ending(node, &error).await => content_once(node, job, &path, &query).await,
        response => response,
    }
}

/// Whether a request is worth repeating, because another node may have recorded a start or an end that was not here.
async fn is_ending(node: &NodeHandle, error: &ApiError) -> bool {
    error.0.code == ErrorCode::Conflict && node.replication().catch_up().await.is_ok()
}

async fn list_once(node: &NodeHandle, job: JobId, selection: &FileSelection) -> Result<DirectoryPage, ApiError> {
    let (attempt, files) = match source(node, job).await? {
        FileSource::Live(live, record, filter) => {
            (Some(attempt_name(live)), live_files(node, (live, *record), &filter, selection).await?)
        }
        FileSource::Stored(stored) => {
            let files = stored_files(node, &stored, &selection.path, selection.is_changed_only).await?.into_iter();
            let files = files.filter(|(it, _)| it.path > selection.after && it.path.contains(&selection.contains));
            (None, files.take(selection.limit as usize).map(|(file, role)| stored_entry(&file, role)).collect())
        }
    };
    node.private_hashes().follow_jobs().await?;
    private::allow(node, files.iter().filter_map(|entry: &DirectoryEntry| entry.file.content.parse().ok()));
    Ok(DirectoryPage { job: job.to_string(), attempt, files, next: None })
}

async fn live_files(
    node: &NodeHandle,
    (live, record): (LiveAttempt, JobRecord),
    filter: &LiveFilter,
    selection: &FileSelection,
) -> Result<Vec<DirectoryEntry>, ApiError> {
    let FileSelection { path, contains, after, .. } = selection;
    let mut artifacts = live_artifacts(node, live, record, |_| true).await?.files;
    artifacts.retain(|it| path.is_empty() || is_within(&it.path, path));
    let entries = match filter.list(node, live, selection.clone()).await {
        Err(LiveFileError::Problem(LiveFileProblem::Missing)) if !artifacts.is_empty() => Vec::new(),
        entries => entries.map_err(|error| explain(error, live.attempt.job, path))?,
    };
    let artifacts = artifacts.iter().filter(|it| it.path > *after && it.path.contains(contains));
    let all = entries.into_iter().map(live_entry).chain(artifacts.map(|it| stored_entry(it, FileRole::Artifact)));
    // An artifact takes the place of a submitted file.
    let by_path: BTreeMap<_, _> = all.map(|entry| (entry.file.path.clone(), entry)).collect();
    Ok(by_path.into_values().take(selection.limit as usize).collect())
}

/// The artifacts of a running job, with their paths in its list. Empty unless the name of one `matters`.
async fn live_artifacts(
    node: &NodeHandle,
    live: LiveAttempt,
    record: JobRecord,
    matters: impl Fn(&str) -> bool,
) -> Result<Manifest, ApiError> {
    let job = live.attempt.job;
    let artifacts = current_artifacts(node, job, record).await;
    if !artifacts.iter().any(|(name, ..)| matters(name)) {
        return Ok(Manifest::default());
    }
    let [path, contains, after] = Default::default();
    let changed = FileSelection { path, contains, is_changed_only: true, after, limit: PAGE_FILES_MAX };
    let written = node.jobs().list_live_files(live, changed).await.map_err(|error| explain(error, job, ""))?;
    let files = written.into_iter().map(|entry| live_file(entry.path, entry.kind)).collect();
    Ok(place_artifacts(artifacts, Manifest { files, removed: Vec::new() }))
}

async fn content_once(
    node: &NodeHandle,
    job: JobId,
    path: &str,
    query: &DirectoryFileQuery,
) -> Result<Response, ApiError> {
    let failed = |error| explain(error, job, path);
    let (live, record, filter) = match source(node, job).await? {
        FileSource::Live(live, record, filter) if query.attempt.is_empty() || query.attempt == attempt_name(live) => {
            (live, record, filter)
        }
        FileSource::Stored(stored) if query.attempt.is_empty() => {
            let file = stored_files(node, &stored, path, false).await?.into_iter().find(|(it, _)| it.path == path);
            let Some(FileKind::File { content, size, .. }) = file.map(|(file, _)| file.kind) else {
                return Err(no_file(job, path));
            };
            stored.fetch(node, &[(content, size)], |_| {}).await?;
            return respond(node, (content, size), media_type(path)).await;
        }
        _ => return Err(failed(LiveFileError::Problem(LiveFileProblem::Ended))),
    };
    if query.offset == 0
        && let Some(artifact) = live_artifacts(node, live, *record, |name| path.ends_with(name)).await?.get(path)
        && let FileKind::File { content, size, .. } = artifact.kind
    {
        return respond(node, (content, size), media_type(path)).await;
    }
    if filter.guards(path) {
        let [contains, after] = Default::default();
        let itself = FileSelection { path: path.to_owned(), contains, is_changed_only: true, after, limit: 1 };
        if filter.list(node, live, itself).await.map_err(failed)?.iter().all(|entry| entry.path != path) {
            return Err(no_file(job, path));
        }
    }
    let mut file = node.jobs().open_live_file(live, path.to_owned(), query.offset).await.map_err(failed)?;
    let headers = [(CONTENT_TYPE, media_type(path).to_owned()), (CONTENT_LENGTH, file.bytes_left().to_string())];
    // A small file is complete before the status is sent, so its error has a message.
    let first = file.next_chunk().await.map_err(failed)?;
    let rest = futures::stream::try_unfold(file, |mut file| async move {
        Ok::<_, LiveFileError>(file.next_chunk().await?.map(|chunk| (chunk, file)))
    });
    Ok((headers, Body::from_stream(futures::stream::iter(first.map(Ok)).chain(rest))).into_response())
}

async fn source(node: &NodeHandle, id: JobId) -> Result<FileSource, ApiError> {
    // The attempt comes first. If it ends just now, the records are then not older.
    let live = node.jobs().live_attempt(id).await?;
    let (group, job) = job_records(node, id).await?;
    let spec = &group.submitted.as_ref().ok_or_else(|| no_job(&id.to_string()))?.spec;
    if !spec.array.is_empty() && id.member == Member::Only {
        let message = format!("job {id} is an array, and each of its jobs has its own files");
        return Err(ErrorBody::bad_input(
            message,
            format!("name one of its jobs, such as {id}/{}", spec.array.nth(0).unwrap_or(0)),
        )
        .into());
    }
    if let Some(live) = live {
        check_live_readable(node, id, spec)?;
        return Ok(FileSource::Live(live, Box::new(job.unwrap_or_default()), LiveFilter::of(node, spec).await?));
    }
    let finished = job.as_ref().and_then(JobRecord::counted).and_then(|(_, attempt)| attempt.finished.as_ref());
    if finished.is_none() && !has_ended(id, &group, job.as_ref()) {
        let message = format!("job {id} does not run yet, so it has no files");
        return Err(ErrorBody::new(ErrorCode::Conflict, message, format!("see why: fnode job explain {id}")).into());
    }
    Ok(FileSource::Stored(StoredFiles::of(node, id, &group, job).await?))
}

/// The readers of a project see in a running job only what they will see after its end.
fn check_live_readable(node: &NodeHandle, id: JobId, spec: &GroupSpec) -> Result<(), ApiError> {
    if !may_see_bundle(spec) {
        let message = format!("the directory of job {id} has files of a project that you cannot read");
        return Err(ErrorBody::new(ErrorCode::Forbidden, message, "get its outputs after its end").into());
    }
    if spec.keep_outputs && WorkspaceOrigin::of(spec).is_none() {
        return Ok(());
    }
    require_rights_of(node, &format!("job {id} keeps no outputs and"), spec)
}

/// The entries at or below `path`, sorted.
async fn stored_files(
    node: &NodeHandle,
    stored: &StoredFiles,
    path: &str,
    is_changed_only: bool,
) -> Result<Vec<(ManifestFile, FileRole)>, ApiError> {
    let inside = |mut files: Manifest| {
        files.files.retain(|file| path.is_empty() || is_within(&file.path, path));
        files
    };
    let mut list = stored.own_list(node).await?;
    let mut files = inside(list.own());
    let needs_submitted =
        if is_changed_only { files.files.is_empty() && !path.is_empty() } else { files.get(path).is_none() };
    if needs_submitted {
        list = stored.list(node).await?;
        files = inside(list.all());
    }
    if files.files.is_empty() && !path.is_empty() {
        return Err(no_file(stored.job, path));
    }
    let with_roles = files.files.into_iter().map(|file| (list.role(&file.path), file));
    Ok(with_roles.filter(|(role, _)| *role != FileRole::Submitted || !is_changed_only).map(|it| (it.1, it.0)).collect())
}

/// The blobs of the stored files at or below `path`.
pub(crate) async fn stored_below(
    node: &NodeHandle,
    id: &str,
    path: &str,
) -> Result<(StoredFiles, Vec<(ContentId, u64)>), ApiError> {
    let job = job_id(node, id).await?;
    let FileSource::Stored(stored) = source(node, job).await? else {
        return Err(
            ErrorBody::new(ErrorCode::Conflict, format!("job {job} has not ended"), "read its directory").into()
        );
    };
    let files = stored_files(node, &stored, &plain_path(path)?, false).await?.into_iter();
    let contents = files.filter_map(|(file, _)| match file.kind {
        FileKind::File { content, size, .. } => Some((content, size)),
        _ => None,
    });
    Ok((stored, contents.collect()))
}

/// A path as lists have it: without `.` and empty parts.
fn plain_path(given: &str) -> Result<String, ApiError> {
    let parts: Vec<&str> = given.split('/').filter(|part| !part.is_empty() && *part != ".").collect();
    if given.starts_with('/') || parts.contains(&"..") {
        let message = format!("{given:?} is not inside the directory of the job");
        return Err(ErrorBody::bad_input(message, "write the path as fnode job files shows it").into());
    }
    Ok(parts.join("/"))
}

fn attempt_name(live: LiveAttempt) -> String {
    format!("{}.{}", live.attempt.epoch, live.attempt.number)
}

fn stored_entry(file: &ManifestFile, role: FileRole) -> DirectoryEntry {
    let is_changed = role != FileRole::Submitted;
    DirectoryEntry { file: output_file(file), is_changed, role: Some(role.into()), modified_unix_ms: None }
}

/// Its hash is not known.
fn live_file(path: String, kind: LiveKind) -> ManifestFile {
    let kind = match kind {
        LiveKind::File { size, executable } => FileKind::File { content: ContentId([0; 32]), size, executable },
        LiveKind::Link(target) => FileKind::Link(target),
        LiveKind::EmptyDirectory => FileKind::EmptyDirectory,
    };
    ManifestFile { path, kind }
}

fn live_entry(LiveEntry { path, kind, modified_unix_ms, is_changed }: LiveEntry) -> DirectoryEntry {
    let file = OutputFile { content: String::new(), ..output_file(&live_file(path, kind)) };
    let role = if is_changed { FileRole::Written } else { FileRole::Submitted };
    DirectoryEntry { file, is_changed, role: Some(role.into()), modified_unix_ms: Some(modified_unix_ms) }
}

fn no_file(job: JobId, path: &str) -> ApiError {
    ErrorBody::not_found(format!("job {job} has no file {path:?}"), format!("list its files: fnode job files {job}"))
        .into()
}

fn explain(error: LiveFileError, job: JobId, path: &str) -> ApiError {
    let (code, message, hint) = match error {
        LiveFileError::Node(error) => return error.into(),
        LiveFileError::Problem(LiveFileProblem::Missing) => return no_file(job, path),
        LiveFileError::Problem(LiveFileProblem::Ended) => {
            (ErrorCode::Conflict, format!("the attempt of job {job} has just ended"), "list its files again")
        }
        LiveFileError::Problem(LiveFileProblem::Rewritten) => {
            (ErrorCode::Busy, format!("job {job} has overwritten {path:?} while it was read"), "try again")
        }
        LiveFileError::Problem(LiveFileProblem::Unreadable(why)) => {
            let hint = if why == "permission denied" { "let the job make it readable" } else { "see fnode status" };
            (ErrorCode::Forbidden, format!("cannot read {path:?} of job {job}: {why}"), hint)
        }
    };
    ErrorBody::new(code, message, hint).into()
}
