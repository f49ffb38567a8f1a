//! Handlers that find the job that wrote a file, and follow the inputs of a job back.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use api::job::origin::{FileWriter, OriginChain, OriginJob, OriginQuery, OriginSource, OriginSourceKind};
use api::job::origin::{WritersRequest, WritersResponse};
use api::version::AssetKind;
use axum::Json;
use axum::http::Method;
use daemon::{NodeError, NodeHandle};
use proto::model::blob::FileKind;
use proto::{ContentId, GroupSpec, JobId};

use crate::auth::blocking::blocking;
use crate::auth::rights;
use crate::error::{ApiError, ApiResult, Path, ValidJson, ValidQuery};
use crate::handlers::blobs::content_id;
use crate::lookup::{job_id, job_records};
use crate::route::{Right, Route};
use crate::versions::describe::{history_of, readable_job};
use crate::writers::{IndexCoverage, SoughtFile, WRITERS_MAX, WriterIndex, WriterPreference};

/// Time after which the answer says that the search goes on.
const WAIT: Duration = Duration::from_secs(3);
/// Maximum size of a list of files. It has room for about 400,000.
const REQUEST_MAX: usize = 64 << 20;
/// Maximum number of jobs in a chain.
const JOBS_MAX: usize = 20;
/// A directory may have the results of hundreds of runs. Only so many of these jobs are sources of one job.
const SUBMITTED_MAX: usize = 3;

pub(crate) fn routes() -> [Route; 3] {
    let of_content = "Find the job that wrote the file with this BLAKE3 hash, and the jobs that it builds on";
    [
        Route::new(Method::GET, "/origins/{content}", Right::Reader, of_content, of_file)
            .asks::<OriginQuery>()
            .gives::<OriginChain>(),
        Route::new(Method::POST, "/origins", Right::Reader, "Find the jobs that wrote several files", of_files)
            .takes::<WritersRequest>()
            .at_most(REQUEST_MAX)
            .gives::<WritersResponse>(),
        Route::new(Method::GET, "/jobs/{id}/origin", Right::Reader, "Get the jobs that a job builds on", of_job)
            .gives::<OriginChain>(),
    ]
}

async fn of_file(
    node: NodeHandle,
    index: WriterIndex,
    Path(content): Path<String>,
    ValidQuery(query): ValidQuery<OriginQuery>,
) -> ApiResult<OriginChain> {
    let content = content_id(&content)?;
    let preferred = WriterPreference { job: query.job, project: query.project, ..WriterPreference::default() };
    let mut coverage = index.update(WAIT, false).await?;
    let mut writers =
        index.writers(&[SoughtFile { content, path: Some(query.name) }], WRITERS_MAX, &preferred).await?.concat();
    if writers.is_empty() && coverage != IndexCoverage::Growing {
        // The job may have ended on another node a moment ago.
        node.replication().catch_up().await?;
        coverage = index.update(WAIT, true).await?;
        writers = index.writers(&[SoughtFile { content, path: None }], WRITERS_MAX, &preferred).await?.concat();
    }
    let mut chain = chain(&node, &index, writers.first().map(|writer| writer.job), coverage).await?;
    if writers.is_empty() {
        chain.other_projects = projects_of_writers(&node, &index, content).await?;
    }
    let writers = writers.into_iter().map(|it| FileWriter {
        job: it.job.to_string(),
        path: it.path,
        role: it.role.into(),
        was_submitted: it.was_submitted,
    });
    Ok(Json(OriginChain { writers: writers.collect(), ..chain }))
}

async fn projects_of_writers(
    node: &NodeHandle,
    index: &WriterIndex,
    content: ContentId,
) -> Result<Vec<String>, ApiError> {
    let found = index.writers(&[SoughtFile { content, path: None }], WRITERS_MAX, &WriterPreference::default()).await?;
    let mut projects = BTreeSet::new();
    for writer in found.concat() {
        projects.extend(node.group(writer.job.group)?.and_then(|group| group.project().map(str::to_owned)));
    }
    Ok(projects.into_iter().collect())
}

pub(crate) async fn of_files(
    index: WriterIndex,
    ValidJson(request): ValidJson<WritersRequest>,
) -> ApiResult<WritersResponse> {
    Ok(Json(WritersResponse { jobs: index.originals(request).await? }))
}

async fn of_job(node: NodeHandle, index: WriterIndex, Path(id): Path<String>) -> ApiResult<OriginChain> {
    let id = job_id(&node, &id).await?;
    job_records(&node, id).await?;
    let coverage = index.update_briefly(false).await;
    Ok(Json(chain(&node, &index, Some(id), coverage).await?))
}

async fn chain(
    node: &NodeHandle,
    index: &WriterIndex,
    first: Option<JobId>,
    coverage: IndexCoverage,
) -> Result<OriginChain, ApiError> {
    let mut search = SourceSearch { node, index, writers: BTreeMap::new() };
    let mut jobs: Vec<OriginJob> = Vec::new();
    let mut waiting = VecDeque::from_iter(first);
    while let Some(id) = waiting.pop_front().filter(|_| jobs.len() < JOBS_MAX) {
        if jobs.iter().all(|known| known.job.id != id.to_string())
            && let Some(job) = search.describe(id).await?
        {
            waiting.extend(job.sources.iter().filter_map(|source| source.job.parse::<JobId>().ok()));
            jobs.push(job);
        }
    }
    Ok(OriginChain {
        writers: Vec::new(),
        other_projects: Vec::new(),
        jobs,
        is_searching: coverage == IndexCoverage::Growing,
        is_incomplete: coverage == IndexCoverage::Incomplete,
    })
}

struct SourceSearch<'a> {
    node: &'a NodeHandle,
    index: &'a WriterIndex,
    /// The first writer of each submitted file. The jobs of a chain share most of these files.
    writers: BTreeMap<(ContentId, String), Option<JobId>>,
}

impl SourceSearch<'_> {
    async fn describe(&mut self, id: JobId) -> Result<Option<OriginJob>, ApiError> {
        let node = self.node.clone();
        let Some((mut described, spec)) = blocking(move || with_declared_sources(&node, id)).await? else {
            return Ok(None);
        };
        let mut submitted = self.submitted_sources(id, &spec, &described.job.command).await?;
        described.more_sources = submitted.len().saturating_sub(SUBMITTED_MAX) as u32;
        submitted.truncate(SUBMITTED_MAX);
        described.sources.extend(submitted);
        Ok(Some(described))
    }

    /// The earlier jobs whose results were submitted with a job, and that it may have read. Those come
    /// first that its command names, then those of another program, and then the newest.
    async fn submitted_sources(
        &mut self,
        id: JobId,
        spec: &GroupSpec,
        command: &[String],
    ) -> Result<Vec<OriginSource>, ApiError> {
        let Some(bundle) = spec.bundle.filter(|_| rights::foreign::may_see_bundle(spec)) else { return Ok(Vec::new()) };
        let node = &self.node;
        let read = async {
            rights::private::submitted(node, &spec.user, node.replication().fetch_manifest(bundle.manifest).await?)
                .await
        };
        let mut files = match read.await {
            Ok(manifest) => manifest.files,
            Err(error) => {
                rights::tell_caller(format!("the submitted files of job {id} were not followed: {error}"));
                return Ok(Vec::new());
            }
        };
        if let Some(used) = crate::lookup::files::used_by(node, id).await? {
            files.retain(|file| used.contains(&file.path));
        }
        // The largest file of a job stands for all its files.
        files.sort_by_key(|it| Reverse(if let FileKind::File { size, .. } = it.kind { size } else { 0 }));
        let keys: Vec<_> = files.into_iter().filter_map(|it| Some((proto::results::content(&it)?, it.path))).collect();
        let new: Vec<_> = keys.iter().filter(|key| !self.writers.contains_key(key)).cloned().collect();
        let sought: Vec<_> =
            new.iter().map(|(id, path)| SoughtFile { content: *id, path: Some(path.clone()) }).collect();
        let preferred = WriterPreference {
            job: String::new(),
            before: Some(id.group),
            project: spec.project.clone(),
            user: spec.user.clone(),
        };
        let found = self.index.writers(&sought, 1, &preferred).await?;
        self.writers.extend(new.into_iter().zip(found).map(|(key, found)| (key, found.first().map(|it| it.job))));

        let mut by_job: BTreeMap<JobId, Vec<&str>> = BTreeMap::new();
        for key in &keys {
            if let Some(writer) = self.writers[key].filter(|writer| writer.group < id.group) {
                by_job.entry(writer).or_default().push(&key.1);
            }
        }
        let mut sources = Vec::new();
        for (writer, paths) in by_job.into_iter().rev() {
            let named = paths.iter().find(|path| is_named(path, command));
            let theirs = self.node.group(writer.group)?.and_then(|group| group.submitted);
            let is_same_program = theirs.is_some_and(|it| it.spec.command.iter().take(2).eq(command.iter().take(2)));
            let source = OriginSource {
                more_files: paths.len() as u32 - 1,
                ..source(writer, OriginSourceKind::Submitted, (*named.unwrap_or(&paths[0])).to_owned())
            };
            sources.push(((named.is_none(), is_same_program), source));
        }
        sources.sort_by_key(|(rank, _)| *rank);
        Ok(sources.into_iter().map(|(_, source)| source).collect())
    }
}

fn source(job: JobId, kind: OriginSourceKind, name: String) -> OriginSource {
    OriginSource { job: job.to_string(), kind, name, more_files: 0 }
}

/// Whether an argument is the path or a directory above it, also after `=`.
fn is_named(path: &str, command: &[String]) -> bool {
    let words = command.iter().flat_map(|word| word.split([' ', '=']));
    let mut paths = words.map(|word| word.trim_start_matches("./").trim_end_matches('/'));
    paths.any(|word| !word.is_empty() && proto::version::is_within(path, word))
}

/// A job with the makers of its versions, its inputs and its checkpoint. `None` if the caller cannot read it. Blocks.
fn with_declared_sources(
    node: &NodeHandle,
    id: JobId,
) -> Result<Option<(OriginJob, std::sync::Arc<GroupSpec>)>, NodeError> {
    let submitted = node.group(id.group)?.and_then(|group| group.submitted);
    let Some((job, submitted)) = readable_job(node, id)?.zip(submitted) else { return Ok(None) };
    let mut declared = Vec::new();
    // A version that the caller cannot read has no hash.
    for link in job.read.iter().filter(|link| !link.hash.is_empty()) {
        let Some(history) = history_of(node, link)? else { continue };
        let version = history.versions().iter().find(|version| version.label == link.label);
        let kind = if link.kind == AssetKind::Model { OriginSourceKind::Model } else { OriginSourceKind::Dataset };
        let maker = version.and_then(|version| version.job.parse::<JobId>().ok());
        declared.extend(maker.map(|maker| (maker, kind, format!("{}@{}", link.name, link.label))));
    }
    for (maker, input) in proto::pipeline::job_inputs(&submitted.spec) {
        let name = if input.is_in_place() && !input.pattern.is_empty() { input.pattern } else { input.path };
        declared.push((maker, OriginSourceKind::Input, name));
    }
    for step in crate::writers::needs_of(&submitted.spec) {
        if declared.iter().all(|(maker, ..)| *maker != step) {
            declared.push((step, OriginSourceKind::Input, ".".to_owned()));
        }
    }
    let options = &submitted.spec.options;
    let saver = options.resume.as_ref().map(|resume| resume.job).or(options.each_checkpoint);
    declared.extend(saver.map(|saver| (saver, OriginSourceKind::Checkpoint, String::new())));
    let mut sources = Vec::new();
    for (maker, kind, name) in declared {
        if maker != id && readable_job(node, maker)?.is_some() {
            sources.push(source(maker, kind, name));
        }
    }
    Ok(Some((OriginJob { job, submitted_unix_ms: id.group.unix_ms(), sources, more_sources: 0 }, submitted.spec)))
}
