//! Converts records and views of the cluster into the JSON types of the API. Every handler that shows a job or a node
//! uses these functions. They do no I/O.

pub mod cached_run;
mod endings;
pub(crate) mod estimate;
pub(crate) mod owner;
mod times;

use std::borrow::Cow;
use std::collections::BTreeMap;

use api::job::queue::QueueBooking;
use proto::cluster::message::Accepting;
use proto::experiment::evaluation::with_scores;
use proto::history::event::AttemptFinished;
use proto::history::record::{AttemptKey, AttemptRecord, GroupRecord, JobRecord, Marks, NodeRecord, Tally};
use proto::model::fields::{JOB_WARNING, SKIP_REASON};
use proto::model::job::{BundleRef, Ending, GroupSpec};
use proto::model::track::Summary;
use proto::people::{BookedFor, Booking};
use proto::{ContentId, GroupId, JobId, Member, NodeId};
use rules::cluster::membership::Liveness;
use rules::cluster::problem::Problem;
use rules::cluster::view::NodeView;
use rules::pool::{Pool, PoolState};
use rules::scheduling::verdict::visible_state;

use crate::auth::rights;
use api::blob::BundleInfo;
use api::ending::EndingInfo;
use api::job::{AttemptInfo, CheckpointInfo, Counts, JobDetails, JobLine, JobStatus};
use api::node::{AcceptingState, GpuInfo, NodeProblem, NodeRef, NodeStatus, PresenceState};
use api::overview::JobBrief;
use api::record::{CheckoutInfo, RecordInfo};
use api::runtime_info::RuntimeInfo;
use api::submit::{DependencyInfo, EnvironmentInfo, RankInfo};
use api::track::TrackingInfo;
use daemon::ViewSnapshot;
use daemon::temporary::UNTIL_FACT;
use owner::Present;
/// Maximum number of characters of a command that stands for a name.
const COMMAND_MAX: usize = 80;

/// What answers say about nodes.
#[derive(Clone, Debug, Default)]
pub struct Names {
    /// Includes removed nodes.
    names: BTreeMap<NodeId, String>,
    /// Owners who are at their desktops.
    present: BTreeMap<NodeId, Present>,
    gpu_notes: BTreeMap<NodeId, Vec<String>>,
    /// One GPU of each model in each node.
    pub(crate) gpu_models: BTreeMap<NodeId, Vec<proto::Gpu>>,
    problems: BTreeMap<NodeId, Problem>,
    /// The members that this node cannot reach.
    absent: Vec<NodeId>,
    pub(crate) pools: Vec<(Pool, PoolState)>,
    /// The owners of pools that cannot be reached.
    absent_owners: Vec<NodeId>,
}

impl Names {
    /// Takes the names from the records of the log, and newer ones from what the nodes report about themselves.
    pub(crate) fn new(records: &[(NodeId, NodeRecord)], view: &ViewSnapshot) -> Self {
        let recorded = records
            .iter()
            .filter_map(|(node, record)| record.joined.as_ref().map(|(_, name, _)| (*node, name.clone())));
        let reported = view.nodes.iter().filter_map(|(node, seen)| {
            seen.advert.as_ref().filter(|advert| !advert.name.is_empty()).map(|advert| (*node, advert.name.clone()))
        });
        let present = view.nodes.iter().filter_map(|(node, seen)| Some((*node, Present::of(&seen.capacity)?)));
        let models = |seen: &NodeView| {
            Vec::from_iter(
                seen.capacity.gpus.chunk_by(|one, other| one.name == other.name).map(|equal| equal[0].clone()),
            )
        };
        let notes = view.nodes.iter().map(|(node, seen)| (*node, seen.capacity.gpu_notes()));
        Self {
            names: recorded.chain(reported).collect(),
            present: present.collect(),
            absent: view.nodes.iter().filter(|(_, seen)| seen.absence.is_some()).map(|(&node, _)| node).collect(),
            gpu_notes: notes.filter(|(_, notes)| !notes.is_empty()).collect(),
            gpu_models: view.nodes.iter().map(|(&node, seen)| (node, models(seen))).collect(),
            problems: view.problems.clone(),
            ..Self::default()
        }
    }

    pub(crate) fn with_pools(self, pools: Vec<(Pool, PoolState)>, view: &ViewSnapshot) -> Self {
        let is_up = |node| node == view.me || view.nodes.get(&node).is_some_and(|seen| seen.connected);
        let absent_owners = pools.iter().map(|(pool, _)| pool.owner).filter(|&owner| !is_up(owner)).collect();
        Self { pools, absent_owners, ..self }
    }

    pub(crate) fn pool(&self, name: &str) -> Result<&(Pool, PoolState), api::error::ErrorBody> {
        let unknown = || api::error::ErrorBody::not_found(format!("there is no pool {name:?}"), "see fnode pool list");
        self.pools.iter().find(|(pool, _)| pool.name == name).ok_or_else(unknown)
    }

    pub(crate) fn pool_status(&self, pool: &Pool, state: &PoolState) -> String {
        pool.status(state, !self.absent_owners.contains(&pool.owner))
    }

    pub(crate) fn gpu_notes(&self, node: NodeId) -> &[String] {
        self.gpu_notes.get(&node).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn problem(&self, node: NodeId) -> Option<&Problem> {
        self.problems.get(&node)
    }

    pub(crate) fn with_problems(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.problems.keys().copied()
    }

    pub(crate) fn has_present_owners(&self) -> bool {
        !self.present.is_empty()
    }

    pub(crate) fn present_at(&self, node: NodeId) -> Option<&Present> {
        self.present.get(&node)
    }

    /// Why a job that runs on `node` is paused. Empty if it is not.
    pub(crate) fn pause(&self, node: NodeId, spec: &GroupSpec) -> String {
        self.present_at(node).and_then(|present| present.pause(&self.name(node), spec)).unwrap_or_default()
    }

    pub(crate) fn of(&self, node: NodeId) -> NodeRef {
        NodeRef { id: node.to_string(), name: self.name(node) }
    }

    /// Name of the node, or its short id if the name is not known.
    pub fn name(&self, node: NodeId) -> String {
        self.names.get(&node).cloned().unwrap_or_else(|| node.short())
    }
}

/// The status of a node, as this node sees it.
pub(crate) fn node(id: NodeId, seen: &NodeView, view: &ViewSnapshot, names: &Names) -> NodeStatus {
    let is_me = id == view.me;
    let presence = match (seen.refused_at, seen.liveness) {
        _ if is_me => PresenceState::Alive,
        (Some(_), _) => PresenceState::DaemonDown,
        (None, Some(Liveness::Alive)) => PresenceState::Alive,
        (None, Some(Liveness::Suspect)) => PresenceState::Suspect,
        (None, Some(Liveness::Down)) => PresenceState::Down,
        (None, None) => PresenceState::Unknown,
    };
    let (capacity, used) = (&seen.capacity, seen.used());
    let advert = seen.advert.as_ref();
    let recorded = seen.record.joined.as_ref().map(|(_, _, software)| software.clone());
    let bookings =
        view.bookings.iter().filter(|(_, it)| it.nodes.contains(&id) && daemon::unix_ms() < it.until_unix_ms);
    let next_booking = bookings.min_by_key(|(_, it)| it.from_unix_ms);
    NodeStatus {
        set_aside: Vec::new(),
        failure_notes: Vec::new(),
        booking: next_booking.map(|(name, next)| booking(name, next, names)),
        id: id.to_string(),
        name: names.name(id),
        is_me,
        presence,
        problem: names.problem(id).map(|problem| node_problem(problem, seen)),
        accepting: match seen.accepting() {
            Accepting::Yes => AcceptingState::Yes,
            Accepting::Starting => AcceptingState::Starting,
            Accepting::Paused => AcceptingState::Paused,
            Accepting::Draining => AcceptingState::Draining,
        },
        version: advert.map(|advert| advert.software.clone()).or(recorded).unwrap_or_default(),
        addrs: advert.map(|advert| advert.addrs.clone()).unwrap_or_default(),
        labels: proto::model::labels::user_labels(&capacity.labels),
        cpu_milli: capacity.cpu_milli,
        cpu_free_milli: capacity.cpu_milli.saturating_sub(used.cpu_milli),
        memory_bytes: capacity.memory.0,
        memory_free_bytes: capacity.memory.0.saturating_sub(used.memory.0),
        disk_free_bytes: capacity.disk_free.0,
        gpus: (0..).zip(&capacity.gpus).map(|(at, gpu)| gpu_info(at, gpu, seen, &used)).collect(),
        gpu_notes: capacity.gpu_notes(),
        pythons: capacity.pythons.clone(),
        facts: capacity
            .facts
            .clone()
            .into_iter()
            .filter(|(key, _)| !proto::model::gpus::is_gpu_key(key) && key != UNTIL_FACT)
            .collect(),
        temporary: seen.is_temporary().then(|| api::node::TemporaryInfo {
            until_unix_ms: capacity.facts.get(UNTIL_FACT).and_then(|until| until.parse().ok()),
            pool: capacity.pool().map(str::to_owned),
        }),
        holds_log: is_me || holds_log(seen, view),
    }
}

pub(crate) fn booking(name: &str, booking: &Booking, names: &Names) -> QueueBooking {
    QueueBooking {
        name: name.to_owned(),
        holder: booked_for(booking),
        nodes: booking.nodes.iter().map(|&node| names.of(node)).collect(),
        from_unix_ms: booking.from_unix_ms,
        until_unix_ms: booking.until_unix_ms,
    }
}

/// Whom a booking is for, as far as the caller may know.
pub(crate) fn booked_for(booking: &Booking) -> String {
    match &booking.holder {
        BookedFor::User(name) => format!("user {name}"),
        BookedFor::Project(name) if crate::auth::rights::visible().allows(name) => format!("project {name}"),
        BookedFor::Project(_) => "a closed project".to_owned(),
        BookedFor::Maintenance => "maintenance".to_owned(),
    }
}

/// Each start begins a new log. That is empty until the node has something to write.
fn holds_log(seen: &NodeView, view: &ViewSnapshot) -> bool {
    if view.own_seq == 0 { seen.holds_earlier_logs } else { seen.acked_seq >= view.own_seq }
}

fn node_problem(problem: &Problem, seen: &NodeView) -> NodeProblem {
    let (text, remedy) = problem.text_and_remedy();
    NodeProblem {
        kind: problem.kind().to_owned(),
        text,
        remedy,
        address: problem.address.clone(),
        since_unix_ms: seen.away_since_unix_ms,
    }
}

/// A GPU without a number gets its `position`.
fn gpu_info(position: u32, gpu: &proto::Gpu, seen: &NodeView, used: &proto::model::capacity::Reservation) -> GpuInfo {
    let capacity = &seen.capacity;
    let is_leased = used.cards().contains(&gpu.uuid);
    GpuInfo {
        number: capacity.gpu_numbers().find(|(_, address)| *address == gpu.address()).map_or(position, |it| it.0),
        vendor: gpu.vendor().map_or("", |vendor| vendor.name()).to_owned(),
        is_unavailable: !capacity.is_gpu_available(gpu),
        uuid: gpu.uuid.clone(),
        name: gpu.name.clone(),
        pci: gpu.pci.clone(),
        driver: gpu.driver_name(),
        compute_capability: gpu.capability().map(|it| it.to_string()).unwrap_or_default(),
        cuda: gpu.cuda.clone(),
        memory_bytes: gpu.memory.0,
        memory_free_bytes: gpu.memory_free.0,
        gflops: gpu.gflops,
        gbytes_per_s: gpu.gbytes_per_s,
        is_leased,
        is_reserved: !is_leased && seen.reserved.iter().any(|room| room.gpus.contains(&gpu.uuid)),
        jobs: Vec::new(),
        shared_bytes: used.promised(&gpu.uuid),
    }
}

/// Every node. The answering node comes first, the others are sorted by name.
pub(crate) fn nodes(view: &ViewSnapshot, names: &Names) -> Vec<NodeStatus> {
    let members = view.nodes.iter().filter(|(id, _)| !view.outsiders.contains(id));
    let mut nodes: Vec<NodeStatus> = members.map(|(&id, seen)| node(id, seen, view, names)).collect();
    nodes.sort_by(|a, b| (!a.is_me, &a.name, &a.id).cmp(&(!b.is_me, &b.name, &b.id)));
    nodes
}

/// Number of jobs of a group by state.
pub(crate) fn counts(total: u64, tally: Tally, preparing: u64) -> Counts {
    let begun = u64::from(tally.running) + u64::from(tally.ended());
    let waiting = total.saturating_sub(begun);
    let preparing = preparing.min(waiting);
    Counts {
        total,
        queued: waiting - preparing,
        preparing,
        running: tally.running.into(),
        completed: tally.completed.into(),
        failed: (tally.failed - tally.skipped).into(),
        skipped: tally.skipped.into(),
        stopped: tally.stopped.into(),
    }
}

/// A row of a job list: a job, or a whole array if `id` has no index. `preparing` is the number of its jobs that
/// nodes are known to prepare. `None` if this node has not received the submission yet.
pub(crate) fn job_line(
    id: JobId,
    group: &GroupRecord,
    job: Option<&JobRecord>,
    preparing: u64,
    names: &Names,
) -> Option<JobLine> {
    bare_line(id, group, job, preparing, names).map(|line| JobLine { tracking: tracking(group, job), ..line })
}

/// A trial has the parameters of its sweep, and the node writes the commands of replicas and workspaces.
fn command_params(
    spec: &GroupSpec,
    group: &GroupRecord,
    job: Option<&JobRecord>,
) -> BTreeMap<String, serde_json::Value> {
    let is_plain = matches!(spec.role, proto::JobRole::Plain | proto::JobRole::Step { .. });
    let mut params = api::job::command_params(if is_plain { &spec.command } else { &[] });
    let logged = job.and_then(summary).map(|summary| &summary.params);
    let is_logged = |key: &str| {
        let mut tables = key.match_indices('.').map(|(at, _)| &key[..at]).chain([key]);
        logged.is_some_and(|logged| tables.any(|name| logged.contains_key(name)))
    };
    for (name, value) in group.settings() {
        if !name.split_once(':').is_some_and(|(_, key)| is_logged(key)) {
            params.entry(name).or_insert(value);
        }
    }
    params
}

/// The parameters, metrics and artifacts that the job logged.
pub(crate) fn tracking(group: &GroupRecord, job: Option<&JobRecord>) -> TrackingInfo {
    scored_summary(group, job).as_deref().map(TrackingInfo::from).unwrap_or_default()
}

/// What a job has logged, with the scores of its checkpoints.
pub(crate) fn scored_summary<'a>(group: &GroupRecord, job: Option<&'a JobRecord>) -> Option<Cow<'a, Summary>> {
    let (own, scores) = (job.and_then(summary), Vec::from_iter(group.marks.scores()));
    if scores.is_empty() {
        return own.map(Cow::Borrowed);
    }
    Some(Cow::Owned(with_scores(own.unwrap_or(&Summary::default()), &scores)))
}

/// What the attempt that users see has logged.
pub fn summary(job: &JobRecord) -> Option<&Summary> {
    Some(&job.counted()?.1.tracked.as_ref()?.summary)
}

/// `None` unless the job runs and its progress is known.
pub(crate) fn progress(spec: &GroupSpec, job: &JobRecord) -> Option<api::overview::Progress> {
    let (_, attempt) = job.counted().filter(|(_, attempt)| attempt.is_running())?;
    estimate::progress(summary(job)?, &spec.params_json, attempt.started_unix_ms?, daemon::unix_ms())
}

/// Like [`job_line`], but without the logged data. Its conversion takes most of the time.
pub fn bare_line(
    id: JobId,
    group: &GroupRecord,
    job: Option<&JobRecord>,
    preparing: u64,
    names: &Names,
) -> Option<JobLine> {
    let spec = &*group.submitted.as_ref()?.spec;
    let is_whole_array = id.member == Member::Only && !spec.array.is_empty();
    let mut line = JobLine {
        id: id.to_string(),
        command_params: command_params(spec, group, job),
        goals: group.goals(),
        project: spec.project.clone(),
        name: spec.name.clone(),
        user: spec.user.clone(),
        command: api::job::session::command_of_run(spec).unwrap_or(&spec.command).to_vec(),
        parent: spec.parent.map(|parent| parent.to_string()),
        submitted_unix_ms: id.group.unix_ms(),
        archived: is_archived(&group.marks),
        tags: tags(&group.marks),
        ..JobLine::default()
    };
    if is_whole_array {
        let counts = counts(spec.len(), group.tally, preparing);
        line.state = group.sweep_state.map_or_else(|| counts.state(), JobStatus::from);
        line.array = Some(counts);
        let aside: Vec<String> = group.set_aside().into_iter().map(|node| names.name(node)).collect();
        if !aside.is_empty() {
            line.warning =
                format!("set aside {}, because the jobs fail there and complete elsewhere", aside.join(", "));
        } else if let Some((index, text)) = group.doubt() {
            line.warning = format!("job {index}, and maybe others: {text}");
        }
        return Some(line);
    }
    let Some(job) = job else {
        line.state = if preparing > 0 { JobStatus::Preparing } else { JobStatus::Queued };
        return Some(line);
    };
    line.state = match visible_state(spec, id, job).into() {
        JobStatus::Queued if preparing > 0 => JobStatus::Preparing,
        state => state,
    };
    if matches!(id.member, Member::Index(_)) {
        line.archived |= is_archived(&job.marks);
        line.tags.extend(tags(&job.marks));
    }
    // The name in the specification cannot change, but MLflow clients can rename runs.
    if let Some(name) = line.tags.remove(cached_run::NAME_TAG) {
        line.name = name.replace(char::is_control, " ");
    }
    if let Some((key, attempt)) = job.counted() {
        line.node = Some(names.of(key.worker));
        if attempt.is_running() && job.outcome.is_none() {
            line.paused = names.pause(key.worker, spec);
            line.warning = group.warning(job, key.id(id)).unwrap_or_default().to_owned();
        }
        let finished = attempt.finished.as_deref();
        line.started_unix_ms = started(attempt);
        line.ended_unix_ms = finished.map(|finished| finished.ended_unix_ms);
    }
    line.retracted = group.retraction(job).map(|it| format!("{} (by {})", it.why, it.user)).unwrap_or_default();
    add_outcome(&mut line, spec, group, job);
    Some(line)
}

/// Adds how a job has ended, and the doubts about its result.
fn add_outcome(line: &mut JobLine, spec: &proto::GroupSpec, group: &GroupRecord, job: &JobRecord) {
    if let Ok(Some(text)) = job.fields.get(&JOB_WARNING)
        && line.warning.is_empty()
    {
        line.warning = text;
    }
    if let Some(outcome) = &job.outcome {
        let mut ending =
            endings::of_job(group, job, outcome.attempt.map(|(it, on)| AttemptKey::of(it, on)), &outcome.ending);
        if proto::pipeline::is_skipped(spec, job) {
            line.state = JobStatus::Skipped;
            let reason = job.fields.get(&SKIP_REASON).unwrap_or_else(|error| Some(error.to_string()));
            ending.text =
                reason.unwrap_or_else(|| "its condition is false, or a step that it needs did not succeed".to_owned());
        }
        line.ending = Some(ending);
        if let Some(rival) = job.rival_success() {
            let attempt = attempt_id(&rival);
            line.warning = format!(
                "attempt {attempt} has completed too, with other outputs, which later jobs may have read; run those again, \
                 and check the aliases that the job sets"
            );
        }
        line.reused_from = proto::reuse::origin(job).map(|(origin, _)| origin.to_string());
        line.ended_unix_ms = line.ended_unix_ms.or(Some(outcome.hlc.unix_ms));
    }
}

/// Whether only this node is known to have stored the end of the job.
pub(crate) fn is_provisional(job: &JobRecord, view: &ViewSnapshot) -> bool {
    job.outcome.as_ref().is_some_and(|outcome| !view.is_held(outcome.position))
}

pub(crate) fn started(attempt: &AttemptRecord) -> Option<u64> {
    let finished = attempt.finished.as_ref().map(|finished| finished.started_unix_ms);
    attempt.started_unix_ms.or(finished).filter(|&started| started > 0)
}

/// The rule of all lists: none has a deleted job, and only those that ask for them have archived ones.
pub(crate) fn is_listed(group: &GroupRecord, job: Option<&JobRecord>, with_archived: bool) -> bool {
    let mut all = job.map(|job| &job.marks).into_iter().chain([&group.marks]);
    all.all(|marks| if with_archived { !marks.deleted } else { !marks.is_hidden() })
}

fn is_archived(marks: &Marks) -> bool {
    marks.archived.is_some_and(|(_, archived)| archived)
}

fn tags(marks: &Marks) -> BTreeMap<String, String> {
    let present = |(key, (_, value)): (&String, &(_, Option<String>))| Some((key.clone(), value.clone()?));
    marks.tags.iter().filter(|(key, _)| !proto::cluster::edits::is_reserved_tag(key)).filter_map(present).collect()
}

/// All details of a job.
pub(crate) fn job(line: JobLine, id: JobId, group: &GroupRecord, job: Option<&JobRecord>, names: &Names) -> JobDetails {
    let Some(submitted) = &group.submitted else { return JobDetails { line, ..JobDetails::default() } };
    let spec = &*submitted.spec;
    // The marks of a single job are stored with its group.
    let own = job.filter(|_| matches!(id.member, Member::Index(_))).map(|job| &*job.marks);
    let kept = |marks: &Marks| marks.kept.is_some_and(|(_, kept)| kept);
    let note = |marks: &Marks| marks.note.as_ref().map(|(_, note)| note.clone()).filter(|note| !note.is_empty());
    let outputs = job.and_then(|job| job.without_dropped().counted()?.1.finished.as_ref()?.intact_outputs());
    JobDetails {
        sweep: proto::sweep::Definition::of(spec).map(|definition| definition.sweep(id.group).to_string()),
        settings_left_out: group.settings_left_out(),
        env: rights::private::hide_function(spec.shown_variables(), &spec.user)
            .into_iter()
            .filter(|(name, _)| name != api::submit::CHOICES)
            .collect(),
        after: after(spec),
        artifacts: Vec::new(),
        bundle: spec.bundle.map(bundle),
        checkout: checkout(spec, &line),
        image: proto::image::of(spec).map(|image| image.reference()),
        environment: spec.environment.as_ref().map(EnvironmentInfo::from),
        // Outputs without files only contain the names of removed files.
        outputs: outputs.filter(|outputs| outputs.files > 0).map(bundle),
        checkpoint: job.and_then(|job| checkpoint(job, names)),
        progress: job.and_then(|job| progress(spec, job)),
        held_by: None,
        archive: None,
        coordinator: group.claim.map(|claim| names.of(claim.coordinator)),
        array_limit: group.array_limit(),
        files_unix_ms: api::submit::Choices::of(&spec.env).files_unix_ms,
        on_hold: !line.state.is_final() && group.is_on_hold(job),
        is_first: !line.state.is_final() && group.is_first(),
        timeout_s: group.edited_timeout_s(job).unwrap_or(spec.timeout_s),
        stop_requested: group.stop.is_some() || job.is_some_and(|job| job.stop.is_some()),
        kept: kept(&group.marks) || own.is_some_and(kept),
        note: own.and_then(note).or_else(|| note(&group.marks)).unwrap_or_default(),
        attempts: job.map(|job| attempts(group, job, names)).unwrap_or_default(),
        line,
        ..JobDetails::from(spec)
    }
}

/// The checkout that the job was submitted from. A script that was not started by `fnode` logs its own checkout.
fn checkout(spec: &GroupSpec, line: &JobLine) -> Option<CheckoutInfo> {
    let logged = || line.tracking.record.as_ref().and_then(CheckoutInfo::of_record);
    spec.checkout.as_ref().map(CheckoutInfo::from).or_else(logged)
}

/// The code and environment of a job. `runtime_info` reads the file with this content id.
pub(crate) fn recorded(
    line: &JobLine,
    group: &GroupRecord,
    job: Option<&JobRecord>,
    runtime_info: impl FnOnce(ContentId) -> Option<RuntimeInfo>,
) -> RecordInfo {
    let Some(submitted) = &group.submitted else { return RecordInfo::default() };
    let finished = job.and_then(JobRecord::counted).and_then(|(_, attempt)| attempt.finished.as_deref());
    let note = |marks: &Marks| marks.note.as_ref().map(|(_, note)| note.clone()).filter(|note| !note.is_empty());
    let bundle = submitted.spec.bundle.filter(|_| rights::foreign::may_see_bundle(&submitted.spec));
    let version =
        |it: proto::version::Input| (format!("{}.{}", it.kind, proto::version::series::bare_name(&it.name)), it.label);
    RecordInfo {
        checkout: checkout(&submitted.spec, line),
        runtime_info: finished.and_then(|finished| finished.runtime_info).and_then(runtime_info),
        cpu_ms: finished.map_or(0, |finished| finished.usage.cpu_ms),
        memory_max_bytes: finished.map_or(0, |finished| finished.usage.memory_max_bytes),
        params_json: submitted.spec.params_json.clone(),
        bundle: bundle.map(|bundle| bundle.manifest.to_string()).unwrap_or_default(),
        note: job.and_then(|job| note(&job.marks)).or_else(|| note(&group.marks)).unwrap_or_default(),
        versions: proto::version::inputs(&submitted.spec).into_iter().map(version).collect(),
        resumes: submitted.spec.options.resume.as_ref().map(|resume| resume.job.to_string()),
    }
}

fn checkpoint(job: &JobRecord, names: &Names) -> Option<CheckpointInfo> {
    let (&(key, _), checkpoint) =
        job.checkpoints.last_key_value().filter(|_| job.state() != proto::JobState::Completed)?;
    Some(CheckpointInfo {
        attempt: attempt_id(&job.saver(key)),
        node: names.of(key.worker),
        saved_unix_ms: checkpoint.saved_unix_ms,
        total_bytes: checkpoint.bundle.total_bytes,
        files: checkpoint.bundle.files,
    })
}

fn after(spec: &GroupSpec) -> Vec<DependencyInfo> {
    let info =
        |on: &proto::model::job::Dependency| DependencyInfo { job: on.on.to_string(), trigger: on.trigger.into() };
    spec.after.iter().map(info).collect()
}

pub(crate) fn bundle(bundle: BundleRef) -> BundleInfo {
    BundleInfo { manifest: bundle.manifest.to_string(), total_bytes: bundle.total_bytes, files: bundle.files }
}

fn attempts(group: &GroupRecord, job: &JobRecord, names: &Names) -> Vec<AttemptInfo> {
    let counts = job.outcome.is_some().then(|| job.counted().map(|(key, _)| key)).flatten();
    let info = |(key, attempt): (&AttemptKey, &AttemptRecord)| {
        let finished: Option<&AttemptFinished> = attempt.finished.as_deref();
        let is_presumed_lost = job.is_replaced(*key) && names.absent.contains(&key.worker);
        let lost =
            attempt.lost.or(is_presumed_lost.then_some(proto::model::job::LostReason::NodeDown)).map(Ending::Lost);
        let ending = finished.map(|finished| &finished.ending).or(lost.as_ref());
        let mut described = ending.map(|ending| endings::of_attempt(group, job, *key, ending));
        if attempt.is_superseded() && counts != Some(*key) {
            let own = finished.map_or(&Ending::Stopped, |finished| &finished.ending);
            described = Some(EndingInfo { text: "superseded by another copy of the job".to_owned(), ..own.into() });
        }
        AttemptInfo {
            is_superseded: attempt.is_superseded(),
            id: attempt_id(key),
            node: names.of(key.worker),
            started_unix_ms: started(attempt),
            ended_unix_ms: finished
                .filter(|finished| !matches!(finished.ending, Ending::Lost(_)))
                .map(|finished| finished.ended_unix_ms),
            ending: described,
            counts: counts == Some(*key),
            cpu_ms: finished.map_or(0, |finished| finished.usage.cpu_ms),
            memory_max_bytes: finished.map_or(0, |finished| finished.usage.memory_max_bytes),
            times: finished.and_then(|finished| times::of_attempt(group, job, finished)),
            runtime_info: None,
            log_bytes: finished.and_then(|finished| finished.log.as_ref()).map(|log| log.size),
            ranks: job.other_ranks(*key).map(|(key, attempt)| rank(key, attempt, names)).collect(),
        }
    };
    job.rounds().map(info).collect()
}

fn rank(key: &AttemptKey, attempt: &AttemptRecord, names: &Names) -> RankInfo {
    let ending = attempt.finished.as_ref().map(|finished| finished.ending.clone()).or(attempt.lost.map(Ending::Lost));
    let info = |ending: Ending| match ending {
        Ending::Untold | Ending::Stopped => {
            EndingInfo { text: "stopped with the others".to_owned(), ..(&Ending::Stopped).into() }
        }
        ending => (&ending).into(),
    };
    RankInfo { rank: key.node_rank() as u32, id: attempt_id(key), node: names.of(key.worker), ending: ending.map(info) }
}

/// An attempt id, `EPOCH.NUMBER`.
pub fn attempt_id(key: &AttemptKey) -> String {
    format!("{}.{}", key.epoch, key.number)
}

/// The jobs that nodes are known to prepare, by group.
pub(crate) fn preparing(view: &ViewSnapshot) -> BTreeMap<GroupId, Vec<Member>> {
    let mut by_group: BTreeMap<GroupId, Vec<Member>> = BTreeMap::new();
    for job in view.preparing.keys() {
        by_group.entry(job.group).or_default().push(job.member);
    }
    by_group
}

pub(crate) fn brief(id: JobId, spec: &GroupSpec) -> JobBrief {
    let command = || spec.command.join(" ").chars().take(COMMAND_MAX).collect();
    JobBrief {
        id: id.to_string(),
        name: if spec.name.is_empty() { command() } else { spec.name.clone() },
        project: spec.project.clone(),
        user: spec.user.clone(),
        submitted_unix_ms: id.group.unix_ms(),
        cpu_milli: spec.requirement.cpu_milli,
        memory_bytes: spec.requirement.memory.0,
        gpus: spec.requirement.gpus,
    }
}

/// Who a job belongs to, if the caller may read its project.
pub(crate) fn queue_job(id: JobId, spec: &GroupSpec) -> api::job::queue::QueueJob {
    let JobBrief { id, name, user, project, .. } =
        if rights::visible().allows(&spec.project) { brief(id, spec) } else { JobBrief::default() };
    api::job::queue::QueueJob { id, name, user, project }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_attempt_has_no_duration() {
        // The worker only knows when it wrote its last entry before it went down.
        let finished = |ending: Ending| AttemptFinished { ending, ..fixtures::samples::finished() };
        let attempt = |ending| AttemptRecord {
            started_unix_ms: Some(1_000),
            finished: Some(Box::new(finished(ending))),
            ..AttemptRecord::default()
        };
        let key = |number| AttemptKey { epoch: 1, number, worker: NodeId([1; 32]) };
        let lost = Ending::Lost(proto::model::job::LostReason::NotFound);
        let known = [(key(1), attempt(lost)), (key(2), attempt(Ending::Exited { code: 0 }))];
        let job = JobRecord { attempts: known.into_iter().collect(), ..JobRecord::default() };
        let ends: Vec<bool> = attempts(&GroupRecord::default(), &job, &Names::default())
            .iter()
            .map(|attempt| attempt.ended_unix_ms.is_some())
            .collect();
        assert_eq!(ends, [false, true]);
    }

    #[test]
    fn the_counts_of_an_array_add_up() {
        let tally = Tally { running: 2, completed: 3, failed: 1, stopped: 0, skipped: 0 };
        let counts = counts(10, tally, 9);
        assert_eq!((counts.queued, counts.preparing, counts.running), (0, 4, 2));
        assert_eq!(counts.state(), JobStatus::Running);
    }
}
