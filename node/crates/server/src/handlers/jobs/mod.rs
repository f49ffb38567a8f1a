//! Handlers for jobs: lists, details, and waiting for the end.

pub(crate) mod change;
mod compare;
mod compared_files;
mod corrections;
pub(crate) mod current;
pub(crate) mod curves;
pub(crate) mod directory;
mod dropping;
pub(crate) mod edit;
pub(crate) mod ended;
mod experiments;
pub(crate) mod explain;
pub(crate) mod levers;
pub(crate) mod log_search;
pub(crate) mod logs;
pub(crate) mod members;
pub(crate) mod origin;
pub(crate) mod points;
pub(crate) mod record;
mod resources;
mod results;
pub(crate) mod runs;
pub(crate) mod sessions;
pub(crate) mod sorted;
mod stop_user;
pub(crate) mod submit;
pub(crate) mod track;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use axum::Json;
use proto::history::entry::Position;
use proto::history::record::{GroupRecord, JobRecord};
use proto::sweep::is_sweep;
use proto::{GroupId, JobId, Member, NodeId};
use rules::storage::output_replication::JobArtifacts;
use tokio::time::Instant;

use super::projects;
use crate::Api;
use crate::auth::blocking::blocking;
use crate::columns::order::{Cursor, SortOrder};
use crate::describe::{self, Names};
use crate::error::{ApiError, ApiResult, Path, ValidQuery};
use crate::lookup::parts::{later_rounds, rounds};
use crate::lookup::{has_ended, job_id, job_records, node_id, view};
use crate::mlflow::linked_jobs;
use crate::page_size::{LIMIT_MAX, limit};
use crate::reasons::add_reasons;
use crate::search::JobIndex;
use crate::state::RouterState;
use api::error::ErrorBody;
use api::job::{ArchiveInfo, JobDetails, JobLine, JobPage, JobQuery, JobStatus, OneJobQuery, WaitQuery};
use current::with_latest_metrics;
use daemon::archive::Archived;
use daemon::jobs::results::reported;
use daemon::{NodeError, NodeHandle, NodeNews, ViewSnapshot, unix_ms};
use record::RuntimeInfos;
use store::{GroupFilter, Parts};

/// Maximum number of groups that are examined for a page. Without this limit, a filter without matches would read the
/// whole history in one request.
const SCANNED_MAX: usize = 20_000;
/// Default and maximum time to wait for a job, in seconds.
const WAIT: u64 = 30;
const WAIT_MAX: u64 = 60;
/// Interval for reading the record of the job while a client waits. Normally an event arrives earlier.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// Interval for checking whether a second node has stored the outcome. There is no event for this, and it takes only
/// a few round trips.
const HOLD_LOOK_EVERY: Duration = Duration::from_millis(5);
/// Minimum time between two checks of an array, because hundreds of its jobs may end in each second.
const ARRAY_LOOK_EVERY: Duration = Duration::from_millis(10);
/// Maximum time to wait for that, the same as for a submission. After it, the response says that the outcome is
/// provisional.
const HOLD_MAX: Duration = Duration::from_secs(5);

/// A [`JobQuery`] with parsed and resolved values.
pub(super) struct Wanted {
    pub(super) filter: GroupFilter,
    states: BTreeSet<JobStatus>,
    node: Option<NodeId>,
    name: String,
    pub(super) oldest_unix_ms: u64,
    pub(super) limit: usize,
    pub(super) recorded: bool,
    pub(super) order: SortOrder,
    /// End of the previous page, if the list is sorted by columns.
    pub(super) cursor: Option<Cursor>,
    /// The jobs that match the filter of the query, if it has one.
    pub(super) matching: Option<BTreeSet<JobId>>,
}

/// The state of the cluster that is needed to list jobs.
pub(super) struct ListContext {
    pub(super) view: ViewSnapshot,
    pub(super) names: Names,
    pub(super) preparing: BTreeMap<GroupId, Vec<Member>>,
}

/// A group and the data that a list needs.
pub(super) struct Seen {
    /// The row of the list, without the data that the job logged.
    pub(super) line: JobLine,
    /// The nodes on which its jobs ran.
    nodes: BTreeSet<NodeId>,
    /// The record of the job. `None` for an array.
    pub(super) job: Option<JobRecord>,
}

impl Seen {
    /// The complete row, with the record of the job if that is wanted.
    pub(super) fn into_line(self, group: &GroupRecord, has_record: bool, infos: &mut RuntimeInfos<'_>) -> JobLine {
        let line = JobLine { tracking: describe::tracking(group, self.job.as_ref()), ..self.line };
        let recorded = has_record.then(|| describe::recorded(&line, group, self.job.as_ref(), |it| infos.get(it)));
        JobLine { recorded, ..line }
    }
}

/// The routes that trace and compare the results of jobs.
pub(crate) fn result_routes() -> impl Iterator<Item = crate::route::Route> {
    origin::routes()
        .into_iter()
        .chain([compare::route(), results::route(), dropping::route()])
        .chain(experiments::routes())
}

pub(crate) async fn list(api: Api, index: JobIndex, ValidQuery(mut query): ValidQuery<JobQuery>) -> ApiResult<JobPage> {
    let is_current = query.current != 0;
    let behind = if is_current { api.node.replication().catch_up().await? } else { Vec::new() };
    let (mut view, names) = view(&api.node).await?;
    api.node.jobs().add_preparing(&mut view).await;
    let behind = behind.into_iter().map(|node| names.name(node)).collect();
    if !query.project.is_empty() {
        projects::find(&api.node, &query.project).await?;
    }
    let node = match query.node.as_str() {
        "" => None,
        text => Some(node_id(&view, &names, text)?),
    };
    let parts = match query.parent.as_str() {
        "" if query.parts => Parts::Shown,
        "" => Parts::Hidden,
        text => Parts::Of(job_id(&api.node, text).await?),
    };
    let (has_reasons, known) = (query.reasons != 0, (view.clone(), names.clone()));
    let mut matching = None;
    if !query.filter.is_empty() {
        let (project, filter) = (query.project.clone(), query.filter.clone());
        matching = Some(crate::search::matching(&index, project, filter, query.experiments).await?);
        if query.sort.is_empty() {
            query.sort = "-submitted".to_owned();
        }
    }
    let joins = query.experiments.then(|| states(&query.state)).transpose()?;
    // The origin of a reused job may lie outside of any selection.
    let is_whole =
        [&query.filter, &query.user, &query.name, &query.node].iter().all(|it| it.is_empty()) && query.within_s == 0;
    let wanted = Wanted { matching, ..wanted(query, node, parts)? };
    let handle = api.node.clone();
    let seeing = ListContext { preparing: describe::preparing(&view), view, names };
    let listed = move || match wanted.order.is_default() {
        true => page(&handle, &wanted, &seeing).map_err(ApiError::from),
        false => sorted::page(&handle, &wanted, &seeing),
    };
    let mut page = JobPage { behind, ..blocking(listed).await? };
    if has_reasons {
        add_reasons(&api.node, &mut page.jobs, &known.0, &known.1).await?;
    }
    let mut page = if is_current { with_latest_metrics(&api.node, page).await } else { page };
    if let Some(states) = joins {
        page.jobs = experiments::join(&api.node, known.1, page.jobs, &states, is_whole).await?;
    }
    Ok(Json(page))
}

fn wanted(query: JobQuery, node: Option<NodeId>, parts: Parts) -> Result<Wanted, ApiError> {
    let states = states(&query.state)?;
    let order = SortOrder::parse(&query.sort)?;
    let (before, cursor) = match query.after.as_str() {
        "" => (None, None),
        text if order.is_default() => (Some(text.parse::<GroupId>().map_err(|_| bad_cursor(text))?), None),
        text => (None, order.cursor(text)?),
    };
    let some = |text: String| if text.is_empty() { None } else { Some(text) };
    // There is an index of unfinished groups. It can be used if only unfinished states are requested.
    let unfinished = !states.is_empty() && states.iter().all(|state| !state.is_final());
    Ok(Wanted {
        filter: GroupFilter {
            project: some(query.project),
            user: some(query.user),
            unfinished,
            hidden: query.all,
            parts,
            before,
        },
        states,
        node,
        name: query.name,
        oldest_unix_ms: match (query.within_s, parts) {
            // A part is never older than its job.
            (0, Parts::Of(parent)) => parent.group.unix_ms(),
            (0, _) => 0,
            (within_s, _) => unix_ms().saturating_sub(within_s.saturating_mul(1_000)),
        },
        limit: limit(query.limit)?,
        recorded: query.record != 0,
        order,
        cursor,
        matching: None,
    })
}

pub(super) fn states(text: &str) -> Result<BTreeSet<JobStatus>, ApiError> {
    if text.is_empty() {
        return Ok(BTreeSet::new());
    }
    JobStatus::parse_set(text).map_err(|part| {
        let hint = "write queued, preparing, running, completed, failed, stopped, unfinished or ended";
        ApiError(ErrorBody::bad_input(format!("{part:?} is not a state"), hint))
    })
}

pub(super) fn bad_cursor(text: &str) -> ApiError {
    ApiError(ErrorBody::bad_input(format!("{text:?} is not a valid value of after"), "use next of the previous page"))
}

fn page(node: &NodeHandle, wanted: &Wanted, seeing: &ListContext) -> Result<JobPage, NodeError> {
    let mut page = JobPage::default();
    let mut runtime_infos = RuntimeInfos::new(node);
    let mut scanned = 0;
    for found in linked_jobs::groups(node, &wanted.filter) {
        let (group, record) = found?;
        if record.list_place(group).time.unix_ms < wanted.oldest_unix_ms {
            return Ok(page);
        }
        scanned += 1;
        let Some(seen) = look(node, group, &record, seeing)? else { continue };
        if fits(&seen, group, &record, wanted, seeing) {
            page.jobs.push(seen.into_line(&record, wanted.recorded, &mut runtime_infos));
        }
        if page.jobs.len() >= wanted.limit || scanned >= SCANNED_MAX {
            page.next = group.to_string();
            return Ok(page);
        }
    }
    Ok(page)
}

/// Whether a group matches the filters that the store cannot check.
pub(super) fn fits(seen: &Seen, group: GroupId, record: &GroupRecord, wanted: &Wanted, seeing: &ListContext) -> bool {
    let is_here = |wanted| wanted == seeing.view.me && seeing.preparing.contains_key(&group);
    // An MLflow client may have renamed the job.
    let submitted_name = record.submitted.as_ref().map(|submitted| &submitted.spec.name);
    // A sweep that has ended has one state, whatever states its trials have.
    let has_state = match record.sweep_state {
        Some(_) => wanted.states.contains(&seen.line.state),
        None => matches(&seen.line, &wanted.states),
    };
    // A group with a corrected time stands in the list above its own time.
    let is_recent = group.unix_ms() >= wanted.oldest_unix_ms || matches!(wanted.filter.parts, Parts::Of(_));
    (wanted.states.is_empty() || has_state)
        && is_recent
        && (wanted.name.is_empty() || seen.line.name == wanted.name || submitted_name == Some(&wanted.name))
        && describe::is_listed(record, seen.job.as_ref(), wanted.filter.hidden)
        && crate::auth::rights::visible().allows_group(record)
        && wanted.node.is_none_or(|wanted| seen.nodes.contains(&wanted) || is_here(wanted))
}

/// Reads the data of a group that a list needs.
pub(super) fn look(
    node: &NodeHandle,
    group: GroupId,
    record: &GroupRecord,
    seeing: &ListContext,
) -> Result<Option<Seen>, NodeError> {
    let id = JobId::only(group);
    if !sorted::is_array(record) {
        return Ok(look_at_member(id, record, node.job(id)?, seeing));
    }
    // Only the first thousand jobs of an array are read. More would make lists slow.
    let jobs = node.jobs().jobs_of(group, None, LIMIT_MAX as usize)?;
    let provisional = record.is_finished() && jobs.iter().any(|(_, job)| describe::is_provisional(job, &seeing.view));
    let nodes = jobs.iter().flat_map(|(_, job)| job.attempts.keys().map(|key| key.worker)).collect();
    let preparing = seeing.preparing.get(&group).map_or(0, Vec::len) as u64;
    let line = describe::bare_line(id, record, None, preparing, &seeing.names);
    Ok(line.map(|line| Seen { line: JobLine { provisional, ..line }, nodes, job: None }))
}

/// The data that a list needs of one job, which may belong to an array.
pub(super) fn look_at_member(
    id: JobId,
    record: &GroupRecord,
    job: Option<JobRecord>,
    seeing: &ListContext,
) -> Option<Seen> {
    let is_prepared = seeing.preparing.get(&id.group).is_some_and(|members| members.contains(&id.member));
    let line = describe::bare_line(id, record, job.as_ref(), is_prepared.into(), &seeing.names)?;
    let provisional = job.as_ref().is_some_and(|job| describe::is_provisional(job, &seeing.view));
    let nodes = job.iter().flat_map(|job| job.attempts.keys().map(|key| key.worker)).collect();
    Some(Seen { line: JobLine { provisional, ..line }, nodes, job })
}

/// Whether the job has one of the states. An array matches if one of its jobs does.
fn matches(line: &JobLine, states: &BTreeSet<JobStatus>) -> bool {
    let Some(counts) = &line.array else { return states.contains(&line.state) };
    states.iter().any(|state| {
        0 < match state {
            JobStatus::Queued => counts.queued,
            JobStatus::Preparing => counts.preparing,
            JobStatus::Running => counts.running,
            JobStatus::Completed => counts.completed,
            JobStatus::Failed => counts.failed,
            JobStatus::Stopped => counts.stopped,
            JobStatus::Skipped => counts.skipped,
        }
    })
}

pub(crate) async fn show(
    node: NodeHandle,
    Path(id): Path<String>,
    ValidQuery(query): ValidQuery<OneJobQuery>,
) -> ApiResult<JobDetails> {
    if query.current != 0 {
        node.replication().catch_up().await?;
    }
    let id = job_id(&node, &id).await?;
    let (mut details, job) = recorded_details(&node, id, query.current != 0).await?;
    details.line.experiment = experiments::info(&node, id).await?;
    details.artifacts = match track::of(&node, job.as_ref()).await {
        Err(refusal) if query.current != 0 => return Err(refusal),
        // The artifacts may be on an unreachable node. The other details are still useful.
        artifacts => artifacts.unwrap_or_default(),
    };
    let left = job.as_ref().and_then(|job| JobArtifacts::of(id, job).or_else(|| JobArtifacts::checkpoint_of(id, job)));
    if let Some(left) = left {
        let holders = node.replication().holders(&left.roots()).await?;
        let (_, names) = view(&node).await?;
        details.held_by = Some(holders.into_iter().map(|node| names.name(node)).collect());
    }
    if let Some(job) = &job {
        details.expired_unix_ms =
            job.fields.get(&proto::model::fields::EXPIRED).ok().flatten().filter(|_| !details.kept);
        details.archive = archive(node.archives().archived(id, job).await?);
    }
    Ok(Json(details))
}

/// The details of a job without those about the storage of its files, and its record.
async fn recorded_details(
    node: &NodeHandle,
    id: JobId,
    is_current: bool,
) -> Result<(JobDetails, Option<JobRecord>), ApiError> {
    let (group, mut job) = job_records(node, id).await?;
    if let Some(known) = job.take() {
        job = Some(match is_current {
            false => reported::with_latest(node.jobs(), id, known).await,
            true => reported::with_current(node.jobs(), id, known, true).await?,
        });
    }
    let mut details = details(node, id, &group, job.as_ref()).await?;
    record::add_runtime_info(node, job.as_ref(), &mut details).await?;
    if let Some(spec) = group.submitted.as_ref().map(|submitted| submitted.spec.clone()) {
        let node = node.clone();
        [details.read, details.made] = blocking(move || crate::versions::describe::links(&node, id, &spec)).await?;
    }
    Ok((details, job))
}

fn archive(archived: Archived) -> Option<ArchiveInfo> {
    match archived {
        Archived::No => None,
        Archived::Done { place, unix_ms } => {
            Some(ArchiveInfo { place, archived_unix_ms: Some(unix_ms), ..ArchiveInfo::default() })
        }
        Archived::Queued { place, why } => {
            Some(ArchiveInfo { place, pending: true, why: why.unwrap_or_default(), ..ArchiveInfo::default() })
        }
        Archived::Unknown { place, why } => Some(ArchiveInfo { place, why, ..ArchiveInfo::default() }),
    }
}

/// Collects the details of a job. The coordinator knows the state of unfinished jobs best, so it is asked for it.
async fn details(
    node: &NodeHandle,
    id: JobId,
    group: &GroupRecord,
    job: Option<&JobRecord>,
) -> Result<JobDetails, ApiError> {
    let (mut view, names) = view(node).await?;
    if !group.is_finished() && job.is_none_or(|job| job.state() == proto::JobState::Queued) {
        node.jobs().add_preparing(&mut view).await;
    }
    let known = describe::preparing(&view).remove(&id.group).unwrap_or_default();
    let preparing = match id.member {
        Member::Only => known.len(),
        member => known.iter().filter(|&&known| known == member).count(),
    };
    let line = describe::job_line(id, group, job, preparing as u64, &names);
    let mut details = describe::job(line.unwrap_or_default(), id, group, job, &names);
    if let Some(submitted) = &group.submitted {
        let mut spec = crate::trial_spec::spec_to_repeat(node, id, (&submitted.spec, group), job)?;
        spec.options.job_inputs = Some(proto::pipeline::job_inputs(&spec));
        spec.env = crate::auth::rights::private::hide_function(spec.env, &spec.user);
        let options = api::options::Options::of(&api::submit::SubmitRequest::of_spec(&spec));
        details.options = options.words();
        // A script that was only tracked has no bundle, but needs its files.
        let is_tracked = spec.requirement.cpu_milli == 0;
        details.submit_command =
            options.clone().without(if is_tracked { "no-bundle node" } else { "" }).submit_command(&spec.command);
        if is_sweep(&spec) {
            details.submit_command =
                options.without("array").submit_command(&[]).replacen("submit", "sweep start sweep.yaml", 1);
        } else if is_sweep(&submitted.spec) {
            (details.line.command, details.params_json) = (spec.command, spec.params_json);
            crate::sweeps::mark_pauses(&mut details);
        }
    }
    if group.sweep_state.is_some() && !later_rounds(node, id)?.is_empty() {
        details.line.state = JobStatus::Running;
    }
    if job.is_none()
        && let (all, node) = (rounds(node, id)?, node.clone())
        && all.len() > 1
    {
        let (total, tally) = blocking(move || members::count_trials(&node, &all)).await?;
        details.line.array = Some(describe::counts(total, tally, 0));
    }
    details.line.provisional = match job {
        Some(job) => describe::is_provisional(job, &view),
        None if details.line.array.is_some() => {
            let (handle, record) = (node.clone(), group.clone());
            let seeing = ListContext {
                view: view.clone(),
                names: names.clone(),
                preparing: BTreeMap::from([(id.group, known)]),
            };
            let seen = blocking(move || look(&handle, id.group, &record, &seeing)).await?;
            seen.is_some_and(|seen| seen.line.provisional)
        }
        None => false,
    };
    if !details.line.state.is_final()
        && details.line.array.is_none()
        && let Some(explanation) = node.jobs().explain(id).await?
        // The job may have ended since its record was read. Whoever sees the end must also see the results.
        && !JobStatus::from(explanation.state).is_final()
    {
        details.line.state = if preparing > 0 { JobStatus::Preparing } else { explanation.state.into() };
        details.line.node = details.line.node.or(explanation.worker.map(|node| names.of(node)));
    }
    add_reasons(node, std::slice::from_mut(&mut details.line), &view, &names).await?;
    Ok(crate::reasons::add_cache_note(node, &mut details.line).map(|()| details)?)
}

pub(crate) async fn wait(
    RouterState { api, mut closing, .. }: RouterState,
    Path(id): Path<String>,
    ValidQuery(query): ValidQuery<WaitQuery>,
) -> ApiResult<JobDetails> {
    let seconds = if query.timeout_s == 0 { WAIT } else { query.timeout_s.min(WAIT_MAX) };
    let id = job_id(&api.node, &id).await?;
    // Subscribe before reading the record, so that no event is missed.
    let mut news = api.node.news();
    let deadline = Instant::now() + Duration::from_secs(seconds);
    let mut ended: Option<EndedJob> = None;
    loop {
        let (group, job) = job_records(&api.node, id).await?;
        let (looked_at, mut every) = (Instant::now(), LOOK_EVERY);
        let is_array = id.member == Member::Only && group.submitted.iter().any(|it| !it.spec.array.is_empty());
        if has_ended(id, &group, job.as_ref()) && (!is_array || later_rounds(&api.node, id)?.is_empty()) {
            let view = api.node.view().await?;
            let ended = ended.get_or_insert_with(|| EndedJob::new(job.as_ref(), &view));
            if ended.is_settled(&view) {
                return Ok(Json(details(&api.node, id, &group, job.as_ref()).await?));
            }
            every = HOLD_LOOK_EVERY;
        }
        if Instant::now() >= deadline {
            return Ok(Json(details(&api.node, id, &group, job.as_ref()).await?));
        }
        if is_array {
            tokio::time::sleep_until(looked_at + ARRAY_LOOK_EVERY).await;
        }
        let look = (Instant::now() + every).min(deadline);
        tokio::select! {
            _ = closing.wait_for(|&closing| closing) => return Err(NodeError::Closing.into()),
            () = tokio::time::sleep_until(look) => {}
            () = concerns(&mut news, id.group) => {}
        }
    }
}

/// A job that has ended, while the node waits until a second node has stored the end.
struct EndedJob {
    since: Instant,
    /// Log position of the outcome. For an array, the positions of everything that this node had written when the
    /// array ended.
    written: Vec<Position>,
}

impl EndedJob {
    fn new(job: Option<&JobRecord>, view: &ViewSnapshot) -> Self {
        let outcome = job.and_then(|job| job.outcome.as_ref()).map(|outcome| outcome.position);
        let written = outcome.map_or_else(|| view.written().collect(), |position| vec![position]);
        Self { since: Instant::now(), written }
    }

    /// Whether the outcome is final, or waiting longer would not help.
    fn is_settled(&self, view: &ViewSnapshot) -> bool {
        let is_final = self.written.iter().all(|&position| view.is_held(position));
        is_final || view.is_alone || self.since.elapsed() >= HOLD_MAX
    }
}

/// Waits for an event about `group`. Also returns if events were missed.
async fn concerns(news: &mut tokio::sync::broadcast::Receiver<NodeNews>, group: GroupId) {
    let prefix = group.to_string();
    loop {
        match news.recv().await {
            Ok(NodeNews::Job { job, .. }) if job.starts_with(&prefix) => return,
            Ok(_) => {}
            Err(tokio::sync::broadcast::error::RecvError::Lagged(_)) => return,
            // The node shuts down. The caller stops at its deadline.
            Err(tokio::sync::broadcast::error::RecvError::Closed) => std::future::pending().await,
        }
    }
}
