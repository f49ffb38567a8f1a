//! Says why a job has found no result: its first difference from the nearest one that its user may read.

use std::sync::Arc;

use api::submit::{ACTIVE_PACKAGES, Choices};
use proto::directory::MODES_FILE;
use proto::directory::private::PrivateFiles;
use proto::history::event::Event;
use proto::history::record::JobRecord;
use proto::model::codec::encode_body;
use proto::people::{Actor, Level, PEOPLE, Policy};
use proto::reuse::doubts::DECLARE;
use proto::reuse::observation::{DifferenceKind, FileDifference};
use proto::reuse::trace::{TraceSummary, observations};
use proto::reuse::untraced::{doubt, obstacle_to_tracing};
use proto::reuse::{DIFF_FILE, JobKey};
use proto::{Collection, ContentId, GroupSpec, JobId, JobState, Manifest};

use super::keys::{GroupKeys, code, manifest, submitted};
use super::traces::read_list;
use crate::error::NodeError;
use crate::jobs::Jobs;
use crate::jobs::prepare::steps::outputs;

/// The last job that has run with a name or with a command.
const LATEST: Collection<JobId> = Collection::plain("reuse/latest");
/// Maximum number of parts or files that a reason names.
const NAMED_MAX: usize = 4;
/// The nearest result is chosen among this many of the newest.
const COMPARED_MAX: usize = 8;
/// The difference that is named is chosen among this many.
const EXAMINED_MAX: usize = 100;
/// It follows the name of a job whose own result is the cause of a miss.
pub(super) const HAS_RESULT: &str = "; that job has made it, and has this result already";

/// The jobs that the user of a submission may read. No reason mentions any other.
pub(super) struct ReadableJobs<'a> {
    jobs: &'a Jobs,
    policy: Policy,
    actor: Actor,
}

impl<'a> ReadableJobs<'a> {
    pub(super) fn new(jobs: &'a Jobs, spec: &GroupSpec) -> Result<Self, NodeError> {
        let policy = Policy::read(&jobs.context.cluster.0.to_string(), &PEOPLE.all(&jobs.context.store)?);
        Ok(Self { jobs, policy, actor: Actor { project: spec.origin.only_project.clone(), ..Actor::user(&spec.user) } })
    }

    /// `None` also if the job was deleted.
    pub(super) fn get(&self, job: JobId) -> Result<Option<(Arc<GroupSpec>, JobRecord)>, NodeError> {
        let group = self.jobs.context.group(job.group)?.filter(|it| !it.marks.deleted);
        let spec = group.and_then(|it| it.submitted).map(|it| it.spec);
        let spec = spec.filter(|it| self.policy.check(&self.actor, &it.project, Level::Read).is_ok());
        Ok(spec.zip(self.jobs.context.job(job)?.filter(|it| !it.marks.deleted)))
    }
}

pub(super) fn as_latest(job: JobId, spec: &GroupSpec) -> [Event; 2] {
    families(spec).map(|family| LATEST.put(family, &job))
}

fn families(spec: &GroupSpec) -> [String; 2] {
    [encode_body(&(&spec.project, &spec.name)), encode_body(&spec.command)].map(|it| ContentId::of(&it).short())
}

/// `near` are the results that differ only in files which they have observed, the newest first. Returns the
/// reason, and the one of them that it names.
pub(super) async fn explain(
    readable: &ReadableJobs<'_>,
    keys: &GroupKeys<'_>,
    key: &JobKey,
    near: &[JobId],
) -> Result<(String, Option<JobId>), NodeError> {
    let mut compared = Vec::new();
    for &job in near {
        let Some((spec, record)) = readable.get(job)? else { continue };
        match NearResult::compare(readable.jobs, keys, (job, spec), record).await {
            Ok(result) => compared.extend((!result.differences.is_empty()).then_some(result)),
            Err(error) => {
                tracing::info!(%job, %error, "cannot compare a submission with this job");
                break;
            }
        }
        if compared.len() == COMPARED_MAX || compared.last().is_some_and(|it| it.differences.len() == 1) {
            break;
        }
    }
    let nearest = compared.into_iter().min_by_key(|it| it.differences.len());
    let why = match &nearest {
        Some(nearest) => {
            let paths = Vec::from_iter(nearest.differences.iter().take(EXAMINED_MAX).map(|it| it.path.as_str()));
            let private = private_in(readable.jobs, [keys.spec, &nearest.spec], &paths).await?;
            nearest.describe(readable.jobs, &keys.files.manifest, &private).await
        }
        None => of_key(readable, keys, key).await?,
    };
    let untraced = obstacle_to_tracing(keys.spec, Choices::of(&keys.spec.env).is_untraced);
    let why = match untraced {
        None => why,
        Some(cause) if keys.declared.allow_untraced() => format!("{why}; all its files count, because it {cause}"),
        Some(cause) => format!("it {cause}, so the cache cannot see what it uses; {DECLARE}"),
    };
    Ok((why, nearest.map(|it| it.job)))
}

/// A result that differs only in files which it has observed.
struct NearResult {
    job: JobId,
    spec: Arc<GroupSpec>,
    record: JobRecord,
    differences: Vec<FileDifference>,
}

impl NearResult {
    async fn compare(
        jobs: &Jobs,
        keys: &GroupKeys<'_>,
        (job, spec): (JobId, Arc<GroupSpec>),
        record: JobRecord,
    ) -> Result<Self, NodeError> {
        let theirs = submitted(jobs, &spec).await?;
        let mut lists = Vec::new();
        for (list, _) in TraceSummary::of(&record).iter().flat_map(|trace| trace.inside) {
            lists.extend(read_list(jobs, list).await?);
        }
        let differences = keys.files.differences(&theirs, observations(&lists));
        Ok(Self { job, spec, record, differences })
    }

    async fn describe(&self, jobs: &Jobs, own: &Manifest, private: &PrivateFiles) -> String {
        // Without its outputs, only the last remark is missing.
        let made = manifest(jobs, outputs(&self.record)).await.unwrap_or_default();
        let is_made = |path: &str| made.get(path).is_some() || !made.below(path).is_empty();
        // A real edit says more than an earlier result does.
        let first = self.differences.iter().take(EXAMINED_MAX).min_by_key(|it| is_made(&it.path));
        let Some(FileDifference { kind, path }) = first else { return String::new() };
        let how = match kind {
            DifferenceKind::Content => "",
            DifferenceKind::Missing => ", which had it",
            DifferenceKind::New => ", which looked for it in vain",
            DifferenceKind::Listed => ", which listed its directory",
            DifferenceKind::Time => " in the order of modification times",
        };
        let others = self.differences.len() - 1;
        let more = if others > 0 { format!(" (and {others} more)") } else { String::new() };
        let is_unedited = made.get(path).is_none_or(|file| own.get(path) == Some(file));
        let remark = if is_made(path) && is_unedited && *kind != DifferenceKind::Missing { HAS_RESULT } else { "" };
        // The name of a result is no secret.
        let name = if is_made(path) { path.clone() } else { for_people(path, private) };
        format!("{name}{more} differs from job {}{how}{remark}", self.job)
    }
}

/// How `key` differs from that of the most similar job.
async fn of_key(readable: &ReadableJobs<'_>, keys: &GroupKeys<'_>, key: &JobKey) -> Result<String, NodeError> {
    let mut similar = Vec::new();
    for family in families(keys.spec) {
        if let Some(job) = LATEST.get(&readable.jobs.context.store, family)?
            && let Some((spec, record)) = readable.get(job)?
            && let Some(theirs) = JobKey::of(&record)
        {
            let trace = TraceSummary::of(&record).filter(|it| it.doubt.is_none());
            let trace = trace.filter(|_| !Choices::of(&keys.spec.env).is_untraced);
            let counted = |key: &JobKey| trace.as_ref().map_or_else(|| keys.whole(key), |trace| key.beside(trace));
            let parts = Vec::from_iter(counted(key).differences(&counted(&theirs)).into_iter().map(str::to_owned));
            similar.extend((!parts.is_empty()).then_some((job, spec, record, parts)));
        }
    }
    let Some((job, spec, record, mut parts)) = similar.into_iter().min_by_key(|it| it.3.len()) else {
        return Ok("the cache has no result for it yet".to_owned());
    };
    let mut cause = String::new();
    // Such a job has no trace that says which of its files matter.
    if record.outcome.is_some() && record.state() != JobState::Completed {
        parts.retain(|part| part != JobKey::CODE);
        if parts.is_empty() {
            return Ok(format!("the last job with this command, {job}, has not succeeded"));
        }
    }
    if let Some(part) = parts.iter_mut().find(|part| *part == JobKey::CODE)
        && let Ok(old) = submitted(readable.jobs, &spec).await
    {
        let (old, new) = (code(&old), code(&keys.files));
        let changed = new.files.iter().filter(|it| old.get(&it.path) != Some(it));
        let gone = old.files.iter().filter(|it| new.get(&it.path).is_none());
        let paths = Vec::from_iter(changed.chain(gone).map(|it| it.path.as_str()));
        let private = private_in(readable.jobs, [keys.spec, &spec], &paths).await?;
        let mut names = Vec::from_iter(paths.into_iter().map(|path| for_people(path, &private)));
        names.dedup();
        if names.is_empty() {
            names.push("the order of modification times".to_owned());
        }
        *part = format!("{part} ({})", listed(&names));
        let unfinished = record.outcome.is_none().then(|| "has not ended".to_owned());
        cause = doubt(&record)
            .or(unfinished)
            .map(|why| format!("; all files count, because that job {why}"))
            .unwrap_or_default();
    }
    Ok(format!("it differs from job {job} in {}{cause}", listed(&parts)))
}

/// Those of `paths` that are private in either job. All readers of a job see its reason.
async fn private_in(jobs: &Jobs, specs: [&GroupSpec; 2], paths: &[&str]) -> Result<PrivateFiles, NodeError> {
    let mut all = PrivateFiles::default();
    for spec in specs {
        let files = manifest(jobs, spec.bundle.map(|bundle| bundle.manifest)).await?;
        let private = crate::private_files::among(&jobs.replication, &jobs.context.blobs, &files, paths).await?;
        all.paths.extend(paths.iter().filter(|path| private.contains(path)).map(|path| (*path).to_owned()));
    }
    Ok(all)
}

/// Says what a file means that fnode has added to the user's directory.
fn for_people(path: &str, private: &PrivateFiles) -> String {
    let text = match path {
        MODES_FILE => "the list of file permissions",
        ACTIVE_PACKAGES => "the list of packages in your active environment",
        exec::environment::DESCRIPTION_FILE => "the last git tag",
        DIFF_FILE => "the uncommitted change",
        path if private.contains(path) => "a private file",
        path => path,
    };
    text.to_owned()
}

fn listed(names: &[String]) -> String {
    let (first, rest) = names.split_at(names.len().min(NAMED_MAX));
    first.join(", ") + &if rest.is_empty() { String::new() } else { format!(" and {} more", rest.len()) }
}
