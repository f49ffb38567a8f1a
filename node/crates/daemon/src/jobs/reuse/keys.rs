//! Reads what the keys of a group need beside its specification: its files, its secrets and the outputs of earlier jobs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proto::blob::FileKind;
use proto::codec::encode_body;
use proto::pipeline::{Condition, Plan, job_inputs};
use proto::reuse::{DIFF_FILE, JobKey, leaving_link, obstacle};
use proto::sweep::{Definition, TrialPlan};
use proto::version::Pattern;
use proto::{ContentId, GroupId, GroupSpec, JobId, Manifest, Member, NodeId};

use super::services::UsedServices;
use crate::error::{NodeError, blocking};
use crate::jobs::Jobs;
use crate::jobs::prepare::steps::{self, Source};
use crate::replication::secret_copies::named_secrets;

/// Files with these endings, or without one, are searched for the names of variables.
const CODE_ENDINGS: &str = "py ipynb sh bash zsh sbatch slurm r jl m pl rb lua js ts c cc cpp cu h rs go java scala mk smk nf yaml yml toml cfg ini env";
const CODE_BYTES_MAX: u64 = 1 << 20;

/// Why a group has no keys.
pub(super) enum NoKey {
    /// The results of an earlier job are not known yet.
    NotYet,
    Skipped(String),
    Never(String),
}

impl From<NodeError> for NoKey {
    fn from(error: NodeError) -> Self {
        match error {
            NodeError::Timeout | NodeError::Closing => Self::NotYet,
            error => Self::Never(format!("its inputs could not be compared: {error}")),
        }
    }
}

/// For a dry run: the results that earlier steps would reuse. `None` for those that would run.
pub(super) type Foreseen = BTreeMap<GroupId, Option<Source>>;

pub(super) struct GroupKeys<'a> {
    group: GroupId,
    pub(super) spec: &'a GroupSpec,
    named: BTreeSet<&'static str>,
    /// The parts that all jobs of the group have in common.
    parts: Vec<(String, ContentId)>,
}

impl<'a> GroupKeys<'a> {
    pub(super) async fn read(
        jobs: &Arc<Jobs>,
        (group, spec): (GroupId, &'a GroupSpec),
        submitter: NodeId,
        foreseen: &Foreseen,
    ) -> Result<Self, NoKey> {
        check_condition(jobs, spec, foreseen).await?;
        obstacle(spec).map_or(Ok(()), |why| Err(NoKey::Never(why.to_owned())))?;
        let files = code(jobs, spec).await?;
        let (named, services) = circumstances(jobs, spec, &files).await?;
        let mut keys = Self { group, spec, named, parts: Vec::new() };
        services.revisions().for_each(|it| keys.add("the services".to_owned(), &it));
        keys.add(JobKey::CODE.to_owned(), &files);
        for name in &spec.secrets {
            // Each value has a random id. The value of the job's node replaces that of the submitter's node.
            jobs.replication.publish_secrets().await?;
            let all = named_secrets(&jobs.context.store)?.into_iter().filter(|it| it.name == *name);
            let ids: Vec<_> = all.map(|it| (it.root.id, it.node == submitter && !it.is_inherited)).collect();
            keys.add(format!("the secret {name}"), &(&ids, (ids.len() > 1).then_some(&spec.requirement.nodes)));
        }
        for (job, input) in job_inputs(spec) {
            let (source, name) =
                (source(jobs, job, input.has_all_trials(), foreseen).await?, format!("the input {}", input.path));
            // These may replace each other's files, so their order counts.
            let name = if input.is_in_place() { "the files of earlier steps".to_owned() } else { name };
            let pattern = Pattern::parse(&input.pattern).map_err(NodeError::from)?;
            keys.add(name.clone(), &source.params);
            source.params_of_trials.iter().for_each(|it| keys.add(name.clone(), &it));
            for (member, record) in &source.jobs {
                let mut files = manifest(jobs, steps::outputs(record)).await?;
                files.files.retain(|file| pattern.matches(&file.path) || file.path == proto::directory::MODES_FILE);
                if let Some(link) = leaving_link(&files) {
                    return Err(NoKey::Never(format!("the link {link} leads out of {name}")));
                }
                keys.add(name.clone(), &(member, files.files));
            }
        }
        Ok(keys)
    }

    fn add(&mut self, name: String, value: &impl serde::Serialize) {
        self.parts.push((name, ContentId::of(&encode_body(value))));
    }

    pub(super) fn of(&self, member: Member, plan: Option<TrialPlan>) -> JobKey {
        let mut spec = self.spec.clone();
        if let (Some(sweep), Member::Index(number)) = (Definition::of(&spec), member) {
            plan.iter().for_each(|plan| plan.write_to(&mut spec));
            sweep.specialize(self.group, number, &mut spec);
        }
        let mut key = JobKey::new(&spec, member, &self.named);
        self.parts.iter().for_each(|(name, hash)| key.add(name, hash));
        key
    }
}

async fn manifest(jobs: &Jobs, id: Option<ContentId>) -> Result<Manifest, NodeError> {
    let Some(id) = id else { return Ok(Manifest::default()) };
    jobs.replication.fetch_manifest(id).await
}

/// The files of a job that count.
pub(super) async fn code(jobs: &Jobs, spec: &GroupSpec) -> Result<Manifest, NodeError> {
    let mut files = manifest(jobs, spec.bundle.map(|it| it.manifest)).await?;
    files.files.retain(|file| file.path != DIFF_FILE && !proto::directory::is_of_editor(&file.path));
    // As for an environment, the last tag counts, and not the commits after it.
    let description = files.files.iter_mut().find(|file| file.path == exec::environment::DESCRIPTION_FILE);
    if let Some(FileKind::File { content, size, .. }) = description.map(|file| &mut file.kind) {
        jobs.replication.fetch_blob(*content, *size).await?;
        let text = jobs.context.blobs.read_small(*content, CODE_BYTES_MAX)?;
        if let [_, distance, tag] = text.rsplitn(3, |&byte| byte == b'-').collect::<Vec<_>>()[..] {
            (*content, *size) = (ContentId::of(tag), u64::from(distance == b"0"));
        }
    }
    Ok(files)
}

/// The variables of the node and the services that the code in `files` names.
async fn circumstances(
    jobs: &Jobs,
    spec: &GroupSpec,
    files: &Manifest,
) -> Result<(BTreeSet<&'static str>, UsedServices), NodeError> {
    let mut services = UsedServices::read(&jobs.context.store)?;
    spec.command.iter().chain(spec.env.values()).chain([&spec.params_json]).for_each(|text| services.search(text));
    let is_code = |path: &str| {
        let ending = std::path::Path::new(path).extension();
        ending.is_none_or(|ending| CODE_ENDINGS.split(' ').any(|known| ending.eq_ignore_ascii_case(known)))
    };
    let texts = files.files.iter().filter_map(|file| match file.kind {
        FileKind::File { content, size, .. } if size <= CODE_BYTES_MAX && is_code(&file.path) => Some((content, size)),
        _ => None,
    });
    let (texts, blobs) = (texts.collect::<Vec<_>>(), jobs.context.blobs.clone());
    jobs.replication.fetch_blobs(&texts, |_| ()).await?;
    blocking(move || {
        let mut named = BTreeSet::new();
        for (content, _) in texts {
            let text = String::from_utf8_lossy(&blobs.read_small(content, CODE_BYTES_MAX)?).into_owned();
            named.extend(JobKey::circumstances_in(&text));
            services.search(&text);
        }
        Ok((named, services))
    })
    .await
}

async fn source(jobs: &Arc<Jobs>, job: JobId, has_all_trials: bool, foreseen: &Foreseen) -> Result<Source, NoKey> {
    if let Some(source) = foreseen.get(&job.group) {
        return source.clone().filter(|_| !has_all_trials).ok_or(NoKey::NotYet);
    }
    if !steps::has_ended(jobs, job) {
        return Err(NoKey::Never(format!("job {job}, whose results it gets, has not ended")));
    }
    steps::usable(jobs, job, has_all_trials).await.map_err(|failure| match failure {
        proto::job::StartFailure::System(why) => NoKey::Never(why),
        _ => NoKey::NotYet,
    })
}

/// A step whose condition does not hold must not complete. Its worker skips it, as it does without the cache.
async fn check_condition(jobs: &Arc<Jobs>, spec: &GroupSpec, foreseen: &Foreseen) -> Result<(), NoKey> {
    let Some((group, text)) = Plan::of(spec).condition else { return Ok(()) };
    if let Ok(Condition::Metric { metric, comparison, .. }) = Condition::parse(&text)
        && let Some((_, job)) = source(jobs, JobId::only(group), false, foreseen).await?.jobs.pop()
        && let Some(found) = job.counted().and_then(|(_, attempt)| attempt.tracked.as_ref()?.summary.value(&metric))
        && comparison.test(&found.value).0
    {
        return Ok(());
    }
    Err(NoKey::Skipped(format!("the condition is not met: {text}")))
}
