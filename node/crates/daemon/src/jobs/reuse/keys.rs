//! Reads what the keys of a group need beside its specification: its files, its secrets and the outputs of earlier jobs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::submit::Choices;
use proto::directory::is_of_editor;
use proto::directory::private::PRIVATE_FILE;
use proto::directory::times::TIMES_FILE;
use proto::model::blob::FileKind;
use proto::model::codec::encode_body;
use proto::pipeline::{Condition, Plan, job_inputs};
use proto::private::secret::NamedSecret;
use proto::reuse::dated::digits;
use proto::reuse::doubts::Declarations;
use proto::reuse::observation::SubmittedFiles;
use proto::reuse::variables::{CountedVariables, identity_named_in, is_token};
use proto::reuse::{DIFF_FILE, JobKey, is_source, leaving_link, obstacle};
use proto::sweep::{Definition, TrialPlan};
use proto::version::Pattern;
use proto::{ContentId, GroupId, GroupSpec, JobId, Manifest, Member, NodeId};
use rules::service::{SERVICES, STATES};

use super::traces::KnownAnswers;
use crate::error::{NodeError, blocking};
use crate::jobs::Jobs;
use crate::jobs::prepare::needs;
use crate::jobs::prepare::steps::{self, Source};

const CODE_BYTES_MAX: u64 = 1 << 20;
/// The ends of the names of files with rules, which tools apply by modification times.
const RULE_ENDINGS: [&str; 4] = ["akefile", ".mk", ".smk", ".ninja"];
const OF_EARLIER_STEPS: &str = "the files of earlier steps";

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
pub(super) type Foreseen = BTreeMap<GroupId, (Arc<GroupSpec>, Option<Source>)>;

pub(super) struct GroupKeys<'a> {
    group: GroupId,
    pub(super) spec: &'a GroupSpec,
    /// The node at which the group was submitted.
    pub(super) submitter: NodeId,
    pub(super) files: SubmittedFiles,
    /// The variables that count without a trace.
    pub(super) all_variables: CountedVariables,
    pub(super) declared: Declarations,
    pub(super) answers: KnownAnswers,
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
        let files = submitted(jobs, spec).await?;
        let code = code(&files);
        let all_variables = CountedVariables::all(&mentions(jobs, spec, &code, BTreeMap::new()).await?.identity);
        let choices = Choices::of(&spec.env);
        let declared = Declarations::of(spec, choices.cache_ttl_s, choices.is_untraced);
        let (answers, parts) = (KnownAnswers::default(), Vec::new());
        let mut keys = Self { group, spec, submitter, files, all_variables, declared, answers, parts };
        let store = &jobs.context.store;
        for name in SERVICES.names(store).map_err(NodeError::from)? {
            let state = STATES.get(store, name).map_err(NodeError::from)?.unwrap_or_default();
            // The generation counts too, so a job that ran during an update is not reused after a rollback.
            keys.add(JobKey::SERVICES.to_owned(), &(state.service, state.generation, &state.shares));
        }
        keys.add(JobKey::CODE.to_owned(), &code);
        // Without a trace, the user has declared that the content of the files decides. Rules compare their times, too.
        if code.files.iter().any(|file| RULE_ENDINGS.iter().any(|ending| file.path.ends_with(ending))) {
            keys.add(JobKey::CODE.to_owned(), &keys.files.order_of(&code));
        }
        let counted_secrets = Vec::from_iter(spec.secret_variables().filter(|name| !is_token(name)));
        let all_secrets = if counted_secrets.is_empty() { Vec::new() } else { jobs.private.secrets().await? };
        for name in counted_secrets {
            // Each value has a random id.
            let secret = NamedSecret::for_job(&all_secrets, spec, name, submitter);
            keys.add(format!("the secret {name}"), &secret.map(|it| it.id));
        }
        let changes = changes_of_needs(jobs, spec, &keys.files.manifest, foreseen).await?;
        if changes != Manifest::default() {
            keys.add(OF_EARLIER_STEPS.to_owned(), &(changes.files, changes.removed));
        }
        for (job, input) in job_inputs(spec) {
            let (source, name) =
                (source(jobs, job, input.has_all_trials(), foreseen).await?, format!("the input {}", input.path));
            // These may replace each other's files, so their order counts.
            let name = if input.is_in_place() { OF_EARLIER_STEPS.to_owned() } else { name };
            let pattern = Pattern::parse(&input.pattern).map_err(NodeError::from)?;
            keys.add(name.clone(), &source.params);
            source.params_of_trials.iter().for_each(|it| keys.add(name.clone(), &it));
            for (member, record) in &source.jobs {
                let mut files = manifest(jobs, steps::outputs(record)).await?;
                files.files.retain(|file| pattern.matches(&file.path) || file.path == proto::directory::MODES_FILE);
                files
                    .files
                    .retain(|file| ![PRIVATE_FILE, TIMES_FILE, proto::directory::WRITTEN_FILE].contains(&&*file.path));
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

    /// The parts of a key that count if all files of the group do.
    pub(super) fn whole(&self, key: &JobKey) -> JobKey {
        key.counting(|name| self.all_variables.contains(name))
    }

    pub(super) fn of(&self, member: Member, plan: Option<TrialPlan>) -> JobKey {
        let mut spec = self.spec.clone();
        if let (Some(sweep), Member::Index(number)) = (Definition::of(&spec), member) {
            plan.iter().for_each(|plan| plan.write_to(&mut spec));
            sweep.specialize(self.group, number, &mut spec);
        }
        let mut key = JobKey::new(&spec, member);
        self.parts.iter().for_each(|(name, hash)| key.add(name, hash));
        key
    }
}

pub(super) async fn manifest(jobs: &Jobs, id: Option<ContentId>) -> Result<Manifest, NodeError> {
    let Some(id) = id else { return Ok(Manifest::default()) };
    jobs.replication.fetch_manifest(id).await
}

/// The files that count for a job without a trace.
pub(super) fn code(all: &SubmittedFiles) -> Manifest {
    let mut files = all.manifest.clone();
    files.files.retain(|file| file.path != DIFF_FILE && !is_of_editor(&file.path));
    files
}

pub(super) async fn submitted(jobs: &Jobs, spec: &GroupSpec) -> Result<SubmittedFiles, NodeError> {
    let mut files = manifest(jobs, spec.bundle.map(|it| it.manifest)).await?;
    // Who may read a file changes no result, and a colleague's equal files may have other modes.
    files.files.retain(|file| file.path != PRIVATE_FILE);
    // As for an environment, the last tag counts, and not the commits after it.
    let description = files.files.iter_mut().find(|file| file.path == exec::environment::DESCRIPTION_FILE);
    if let Some(FileKind::File { content, size, .. }) = description.map(|file| &mut file.kind) {
        jobs.replication.fetch_blob(*content, *size).await?;
        let text = jobs.context.blobs.read_small(*content, CODE_BYTES_MAX)?;
        if let [_, distance, tag] = text.rsplitn(3, |&byte| byte == b'-').collect::<Vec<_>>()[..] {
            (*content, *size) = (ContentId::of(tag), u64::from(distance == b"0"));
        }
    }
    let times = crate::jobs::results::times::fetch(jobs, &files).await?;
    Ok(SubmittedFiles::new(files, times))
}

/// What the command and the code of a job name.
pub(super) struct Mentions {
    /// A shell or a library can read these for the code, and the trace would not show for whom.
    pub(super) identity: BTreeSet<&'static str>,
    /// The dated outputs whose time they do not name. So the job has taken it from the clock.
    pub(super) dated: BTreeMap<String, String>,
}

impl Mentions {
    fn search(&mut self, text: &str) {
        self.identity.extend(identity_named_in(text));
        if !self.dated.is_empty() {
            let digits = digits(text);
            self.dated.retain(|_, second| !digits.contains(second.as_str()));
        }
    }
}

/// Searches the specification of a job, and the code in `files`. `dated` are the results of `dated_paths`.
pub(super) async fn mentions(
    jobs: &Jobs,
    spec: &GroupSpec,
    files: &Manifest,
    dated: BTreeMap<String, String>,
) -> Result<Mentions, NodeError> {
    let mut found = Mentions { identity: BTreeSet::new(), dated };
    spec.command.iter().chain(spec.env.values()).chain([&spec.params_json]).for_each(|text| found.search(text));
    let texts = files.files.iter().filter(|file| is_source(file)).filter_map(|file| match file.kind {
        FileKind::File { content, size, .. } => Some((content, size)),
        _ => None,
    });
    let (texts, blobs) = (texts.collect::<Vec<_>>(), jobs.context.blobs.clone());
    jobs.replication.fetch_blobs(&texts, |_| ()).await?;
    blocking(move || {
        for (content, _) in texts {
            found.search(&String::from_utf8_lossy(&blobs.read_small(content, CODE_BYTES_MAX)?));
        }
        Ok(found)
    })
    .await
}

/// What the steps before a step change in its `submitted` files.
async fn changes_of_needs(
    jobs: &Arc<Jobs>,
    spec: &GroupSpec,
    submitted: &Manifest,
    foreseen: &Foreseen,
) -> Result<Manifest, NoKey> {
    let found = needs::earlier_steps(spec, |group| match foreseen.get(&group) {
        Some((spec, _)) => Ok(Some(spec.clone())),
        None => steps::spec_of(jobs, group),
    });
    let mut earlier =
        found?.map_err(|group| NoKey::Never(format!("job {group}, whose results it gets, is not known")))?;
    if earlier.is_empty() {
        return Ok(Manifest::default());
    }
    for step in earlier.iter_mut().filter(|step| step.shares_paths) {
        for (_, record) in source(jobs, JobId::only(step.group), step.gives_all_trials(), foreseen).await?.jobs {
            step.output.outputs.push(manifest(jobs, steps::outputs(&record)).await?);
        }
    }
    let changes = needs::combine(spec, submitted, earlier).map_err(NoKey::Never)?;
    match leaving_link(&changes) {
        Some(link) => Err(NoKey::Never(format!("the link {link} leads out of {OF_EARLIER_STEPS}"))),
        None => Ok(changes),
    }
}

async fn source(jobs: &Arc<Jobs>, job: JobId, has_all_trials: bool, foreseen: &Foreseen) -> Result<Source, NoKey> {
    if let Some((_, source)) = foreseen.get(&job.group) {
        return source.clone().filter(|_| !has_all_trials).ok_or(NoKey::NotYet);
    }
    if !steps::has_ended(jobs, job) {
        return Err(NoKey::Never(format!("job {job}, whose results it gets, has not ended")));
    }
    steps::usable(jobs, job, has_all_trials).await.map_err(|failure| match failure {
        proto::model::job::StartFailure::System(why) => NoKey::Never(why),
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
