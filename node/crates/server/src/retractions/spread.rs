//! Follows a fault through the jobs that the caller can read. They are examined in the order of their starts, so the
//! writer of a file comes before its readers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::retraction::{SpoiledJob, SpoiledWork};
use api::submit::Choices;
use daemon::{NodeError, NodeHandle};
use proto::experiment::marks::Retraction;
use proto::experiment::used::{UsedFiles, used};
use proto::history::record::JobRecord;
use proto::model::blob::FileKind;
use proto::results::is_same_file;
use proto::version::AssetKind;
use proto::version::series::bare_name;
use proto::{ContentId, GroupSpec, JobId, JobRole, ManifestFile, Member};
use store::{GroupFilter, Parts};

use super::fault::{FaultKind, FaultSource};
use crate::auth::blocking::blocking;
use crate::auth::rights::{self, Level};
use crate::error::ApiError;
use crate::lookup::files::StoredFiles;
use crate::lookup::recent::RecentRecords;
use crate::writers::{SoughtFile, WriterIndex, WriterPreference, needs_of};

/// Number of other writers of a file that are looked at.
const WRITERS_MAX: usize = 20;
/// Maximum number of the spoiled files that are listed for a job.
const LISTED_MAX: usize = 20;
/// Maximum size of a file that is read to see whether a job has appended to it.
const APPENDED_MAX: u64 = 256 << 20;

struct ExaminedJob {
    id: JobId,
    spec: Arc<GroupSpec>,
    started_unix_ms: u64,
    has_ended: bool,
    used: Option<UsedFiles>,
    origin: Option<JobId>,
    resumed: Option<JobId>,
    retraction: Option<Retraction>,
}

/// Why a job is spoiled.
struct SpoilingCause {
    text: String,
    is_input: bool,
}

/// The bundle, its user, and the digest of what a job has used of it.
type UseKey = (ContentId, String, Option<[u8; 16]>);

/// The submitted files of a job.
#[derive(Default)]
struct DividedFiles {
    used: Vec<ManifestFile>,
    unused: Vec<ManifestFile>,
}

struct FaultSpread<'a> {
    node: &'a NodeHandle,
    records: RecentRecords<'a>,
    writers: &'a WriterIndex,
    fault: FaultSource,
    found: SpoiledWork,
    /// The place of each spoiled job in `found`.
    jobs: BTreeMap<JobId, usize>,
    /// What these have written, each with its path and its job.
    contents: BTreeMap<ContentId, Vec<(String, JobId)>>,
    /// The other jobs that have made the same content.
    other_writers: BTreeMap<ContentId, Vec<JobId>>,
    /// Each content that begins with a spoiled one, and the job that may have appended to that.
    appenders: BTreeSet<(ContentId, JobId)>,
    versions: BTreeSet<ContentId>,
    /// The name and the content of the versions that each job has made.
    made: BTreeMap<JobId, Vec<(String, ContentId)>>,
    /// The jobs of an array follow each other.
    last_used: Option<(UseKey, Arc<DividedFiles>)>,
    /// Those that the job has used which is being examined.
    spoiled_files: BTreeMap<String, String>,
}

pub(super) async fn follow(
    node: &NodeHandle,
    writers: &WriterIndex,
    fault: FaultSource,
) -> Result<SpoiledWork, ApiError> {
    let handle = node.clone();
    let (all, made) = blocking(move || Ok::<_, NodeError>((all_jobs(&handle)?, made_versions(&handle)?))).await?;
    writers.update_briefly(false).await;
    let versions = BTreeSet::from_iter(if let FaultKind::Version(content) = fault.kind { Some(content) } else { None });
    let (found, jobs, contents, other_writers, appenders, spoiled_files) = Default::default();
    let mut spread = FaultSpread {
        node,
        records: RecentRecords::new(node),
        writers,
        fault,
        found,
        jobs,
        contents,
        other_writers,
        appenders,
        versions,
        made,
        last_used: None,
        spoiled_files,
    };
    let places = BTreeMap::from_iter(all.iter().map(|job| (job.id, job)));
    for mut job in &all {
        let Some(mut cause) = spread.cause(job).await? else { continue };
        // A job has the results of its parts.
        loop {
            spread.add(job, cause).await?;
            let Some(&whole) = job.spec.parent.and_then(|parent| places.get(&parent)) else { break };
            (job, cause) = (whole, SpoilingCause { text: format!("has the part {}", job.id), is_input: false });
        }
    }
    if matches!(spread.fault.kind, FaultKind::Retracted(_)) {
        let handle = node.clone();
        let replaced = blocking(move || replaced_jobs(&handle)).await?;
        spread.found.jobs.iter_mut().for_each(|job| job.is_repeated = replaced.contains(&job.id));
    }
    let mut services = BTreeSet::from_iter(std::mem::take(&mut spread.found.services));
    for &version in &spread.versions {
        services.extend(crate::versions::describe::services(node, version)?);
    }
    Ok(SpoiledWork { services: services.into_iter().collect(), ..spread.found })
}

/// All jobs that have started, in that order. Blocks.
fn all_jobs(node: &NodeHandle) -> Result<Vec<ExaminedJob>, NodeError> {
    let (visible, mut all) = (rights::visible(), Vec::new());
    for found in node.all_groups(GroupFilter { hidden: true, parts: Parts::Shown, ..GroupFilter::default() }) {
        let (id, group) = found?;
        let Some(submitted) = group.submitted.as_ref().filter(|_| !group.marks.deleted && visible.allows_group(&group))
        else {
            continue;
        };
        for found in daemon::in_batches(None, |after, max| node.jobs().jobs_of(id, after, max)) {
            let (member, job) = found?;
            let Some(started_unix_ms) = job.attempts.values().filter_map(|it| it.began_unix_ms()).max() else {
                continue;
            };
            all.extend((!job.marks.deleted).then(|| ExaminedJob {
                id: JobId { group: id, member },
                spec: submitted.spec.clone(),
                started_unix_ms,
                has_ended: job.outcome.is_some(),
                used: UsedFiles::of(&job),
                origin: proto::reuse::origin(&job).map(|(origin, _)| origin),
                resumed: group.resumed_job(),
                retraction: group.retraction(&job),
            }));
        }
    }
    all.sort_by_key(|job| (job.started_unix_ms, job.id));
    Ok(all)
}

/// The ids of the jobs whose rerun with new files has not failed, and was not stopped. Blocks.
fn replaced_jobs(node: &NodeHandle) -> Result<BTreeSet<String>, NodeError> {
    let mut replaced = BTreeSet::new();
    for found in node.all_groups(GroupFilter { hidden: true, ..GroupFilter::default() }) {
        let (_, group) = found?;
        let counts = !group.marks.deleted && (!group.is_finished() || group.tally.completed > 0);
        replaced.extend(group.submitted.filter(|_| counts).and_then(|it| Choices::of(&it.spec.env).replaces));
    }
    Ok(replaced)
}

/// Blocks.
fn made_versions(node: &NodeHandle) -> Result<BTreeMap<JobId, Vec<(String, ContentId)>>, NodeError> {
    let (visible, mut made) = (rights::visible(), BTreeMap::<JobId, Vec<_>>::new());
    for kind in [AssetKind::Dataset, AssetKind::Model] {
        for (key, _) in node.versions().assets(kind)?.into_iter().filter(|(_, asset)| visible.allows(&asset.project)) {
            for version in node.versions().history(kind, &key)?.versions() {
                let Ok(job) = version.job.parse() else { continue };
                made.entry(job)
                    .or_default()
                    .push((format!("{kind} {}@{}", bare_name(&key), version.label), version.manifest));
            }
        }
    }
    Ok(made)
}

impl FaultSpread<'_> {
    /// Whether a job is spoiled, or any job of an array.
    fn has(&self, id: JobId) -> bool {
        let first = self.jobs.range(id..).next().map(|(first, _)| *first);
        first.is_some_and(|first| first == id || (id.member == Member::Only && first.group == id.group))
    }

    async fn cause(&mut self, job: &ExaminedJob) -> Result<Option<SpoilingCause>, ApiError> {
        let is_searched = self.fault.project.is_empty() || self.fault.project == job.spec.project;
        let of_files = match self.cause_in_files(job, is_searched).await {
            Err(ApiError(error)) if error.code == api::error::ErrorCode::Unreachable => {
                self.found.unexamined.push(job.id.to_string());
                None
            }
            of_files => of_files?,
        };
        let cause = |text: String, is_input| SpoilingCause { text, is_input };
        if let FaultKind::Retracted(why) = &self.fault.kind {
            let mark = job.retraction.as_ref().filter(|it| is_searched && (why.is_empty() || it.why == *why));
            return Ok(mark.map(|it| cause(it.why.clone(), it.has_spoiled_input)));
        }
        let mut inputs = proto::pipeline::job_inputs(&job.spec)
            .into_iter()
            .map(|(id, _)| id)
            .chain(needs_of(&job.spec))
            .chain(job.spec.options.each_checkpoint);
        if let Some(input) = inputs.find(|&input| self.has(input)) {
            return Ok(Some(cause(format!("got the results of job {input}"), true)));
        }
        if !self.versions.is_empty()
            && let Some(link) = self
                .node
                .versions()
                .lineage(job.id, &job.spec)?
                .read
                .into_iter()
                .find(|it| self.versions.contains(&it.manifest))
        {
            return Ok(Some(cause(format!("read {} {}@{}", link.kind, bare_name(&link.name), link.label), true)));
        }
        let earlier = job.spec.options.continues.iter().flatten().map(|&group| JobId { group, member: job.id.member });
        let mut earlier = earlier.chain(job.resumed);
        let text = of_files
            .or_else(|| job.origin.filter(|&origin| self.has(origin)).map(|origin| format!("reused job {origin}")))
            .or_else(|| earlier.find(|&earlier| self.has(earlier)).map(|earlier| format!("resumed job {earlier}")))
            .or_else(|| self.fault.names(job.id).then(|| "was named".to_owned()));
        Ok(text.map(|text| cause(text, false)))
    }

    /// Also notes which spoiled jobs have this one as a reader.
    async fn cause_in_files(&mut self, job: &ExaminedJob, is_searched: bool) -> Result<Option<String>, ApiError> {
        let may_have_fault = is_searched && self.fault.is_in_files();
        self.spoiled_files.clear();
        if !may_have_fault && self.contents.is_empty() {
            return Ok(None);
        }
        let (files, mut cause) = (self.used_by(job).await?, None);
        let verb = if job.used.is_some() || job.origin.is_some() { "used" } else { "may have used" };
        self.follow_appends(job, &files.unused).await?;
        for file in &files.used {
            let makers = self.spoiled_makers(job, file).await?;
            let content =
                proto::results::content(file).filter(|_| !makers.is_empty() && self.spoiled_files.len() < LISTED_MAX);
            self.spoiled_files.extend(content.map(|content| (file.path.clone(), content.to_string())));
            if !makers.is_empty() || (may_have_fault && self.fault.is_in(self.node, file).await?) {
                cause = cause.or_else(|| Some(format!("{verb} {}", file.path)));
            }
            for maker in makers {
                self.found.jobs[self.jobs[&maker]].has_readers = true;
            }
        }
        Ok(cause)
    }

    /// A job that has only appended to a spoiled file is sound, but the longer file is not.
    async fn follow_appends(&mut self, job: &ExaminedJob, unused: &[ManifestFile]) -> Result<(), ApiError> {
        let spoiled =
            |file: &&ManifestFile| proto::results::content(file).is_some_and(|it| self.contents.contains_key(&it));
        let given = Vec::from_iter(unused.iter().filter(spoiled));
        if given.is_empty() || !job.has_ended {
            return Ok(());
        }
        let group = self.records.group(job.id.group)?.unwrap_or_default();
        let stored = StoredFiles::of(self.node, job.id, &group, self.node.job(job.id)?).await?;
        let list = stored.own_list(self.node).await?;
        for file in given {
            let (&FileKind::File { content: old, size: old_size, .. }, Some(&FileKind::File { content, size, .. })) =
                (&file.kind, list.written().get(&file.path).map(|it| &it.kind))
            else {
                continue;
            };
            if old_size == 0 || size <= old_size || size > APPENDED_MAX {
                continue;
            }
            self.node.replication().fetch_blobs(&[(content, size)], |_| {}).await?;
            let node = self.node.clone();
            let start = move || {
                Ok::<_, NodeError>(node.blobs().read_small(content, size)?.get(..old_size as usize).map(ContentId::of))
            };
            if blocking(start).await? == Some(old) {
                let makers = Vec::from_iter(self.contents[&old].iter().map(|(_, maker)| (file.path.clone(), *maker)));
                self.contents.entry(content).or_default().extend(makers);
                self.appenders.insert((content, job.id));
            }
        }
        Ok(())
    }

    /// The files that a job has used, as far as the caller may see them. A reused job has used what its origin has.
    async fn used_by(&mut self, job: &ExaminedJob) -> Result<Arc<DividedFiles>, NodeError> {
        let Some(bundle) = job.spec.bundle.filter(|_| rights::foreign::may_see_bundle(&job.spec)) else {
            return Ok(Arc::default());
        };
        let key = (bundle.manifest, job.spec.user.clone(), job.used.as_ref().map(|it| it.digest));
        if let Some((_, files)) = self.last_used.as_ref().filter(|(last, _)| *last == key && job.origin.is_none()) {
            return Ok(files.clone());
        }
        let all = self.node.replication().fetch_manifest(bundle.manifest).await?;
        let hidden = rights::private::hidden(self.node, &job.spec.user, &all).await?;
        let of_origin =
            if job.origin.is_some() { crate::lookup::files::used_by(self.node, job.id).await? } else { None };
        let counts =
            |path: &String| !hidden.contains(path) && of_origin.as_ref().is_none_or(|paths| paths.contains(path));
        let files = used(&all, job.used.as_ref()).into_iter().filter(|file| counts(&file.path));
        let used = Vec::from_iter(files.cloned());
        let unused = all.files.into_iter().filter(|file| used.binary_search_by(|it| it.path.cmp(&file.path)).is_err());
        let files = Arc::new(DividedFiles { unused: unused.collect(), used });
        self.last_used = job.origin.is_none().then(|| (key, files.clone()));
        Ok(files)
    }

    /// The spoiled jobs that have written a file. There are none if a sound job has made the same bytes before `reader`.
    async fn spoiled_makers(&mut self, reader: &ExaminedJob, file: &ManifestFile) -> Result<Vec<JobId>, ApiError> {
        let FileKind::File { content, size, .. } = file.kind else { return Ok(Vec::new()) };
        let written = self.contents.get(&content).into_iter().flatten();
        let makers =
            Vec::from_iter(written.filter(|(path, _)| is_same_file(size, path, &file.path)).map(|(_, job)| *job));
        if makers.is_empty() {
            return Ok(makers);
        }
        if !self.other_writers.contains_key(&content) {
            let sought = [SoughtFile { content, path: Some(file.path.clone()) }];
            let found = self.writers.writers(&sought, WRITERS_MAX, &WriterPreference::default()).await?.concat();
            self.other_writers.insert(
                content,
                found.into_iter().filter(|it| !it.is_by_hand && !it.is_copy).map(|it| it.job).collect(),
            );
        }
        for &other in &self.other_writers[&content] {
            let ended = self.node.job(other)?.and_then(|job| Some(job.outcome?.hlc.unix_ms));
            let is_sound = !self.has(other) && !self.appenders.contains(&(content, other));
            if is_sound && ended.is_some_and(|ended| ended < reader.started_unix_ms) {
                return Ok(Vec::new());
            }
        }
        Ok(makers)
    }

    async fn add(&mut self, job: &ExaminedJob, cause: SpoilingCause) -> Result<(), ApiError> {
        let ExaminedJob { id, spec, .. } = job;
        if let JobRole::Replica { .. } = spec.role {
            self.found.services.extend(spec.name.rsplit_once('@').filter(|_| !job.has_ended).map(|it| it.0.to_owned()));
            return Ok(());
        } else if self.jobs.contains_key(id) || matches!(spec.role, JobRole::Workspace(_)) {
            return Ok(());
        }
        self.jobs.insert(*id, self.found.jobs.len());
        self.found.jobs.push(SpoiledJob {
            id: id.to_string(),
            name: if spec.name.is_empty() { spec.command.join(" ") } else { spec.name.clone() },
            user: spec.user.clone(),
            project: spec.project.clone(),
            cause: cause.text,
            has_spoiled_input: cause.is_input,
            has_readers: false,
            is_repeated: false,
            spoiled_files: std::mem::take(&mut self.spoiled_files),
            retracted: job.retraction.as_ref().map(|it| it.why.clone()),
            may_change: rights::has_level(&spec.project, Level::Write),
        });
        for (name, content) in self.made.remove(id).into_iter().flatten() {
            self.found.versions.push(name);
            self.versions.insert(content);
        }
        let group = self.records.group(id.group)?.unwrap_or_default();
        let stored = StoredFiles::of(self.node, *id, &group, self.node.job(*id)?.map(JobRecord::with_dropped)).await?;
        match stored.own_list(self.node).await {
            Ok(list) => {
                for file in list.own().files {
                    let Some(content) = proto::results::content(&file) else { continue };
                    self.contents.entry(content).or_default().push((file.path, *id));
                }
            }
            Err(NodeError::Unreachable(_)) => self.found.unexamined.push(id.to_string()),
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }
}
