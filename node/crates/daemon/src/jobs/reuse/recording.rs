//! The worker's part of tracing: it tells the tracer which paths count, and stores the trace with the job's result.

use std::io::{self, BufReader, Read as _, Write as _};
use std::path::Path;

use api::submit::Choices;
use exec::place::ROOT;
use exec::protocol::{Ended, JobOrder, LOG_MODE};
use proto::history::event::Event;
use proto::model::blob::{FileKind, path_text};
use proto::model::fields::{TaggedFields, UNTRACEABLE};
use proto::model::track::{Summary, Tracked};
use proto::private::shell_python::ShellPython;
use proto::reuse::dated::{RunTime, dated_paths};
use proto::reuse::observation::{Aspect, Observation};
use proto::reuse::records;
use proto::reuse::trace::{ListRef, NO_END, TRACE_VARIABLE, Trace, TraceEvent, TraceSummary, observations};
use proto::reuse::untraced::{doubt, obstacle_to_tracing};
use proto::reuse::variables::CIRCUMSTANCES;
use proto::reuse::zones::{Zone, Zones};
use proto::text::length;
use proto::{JobState, ManifestFile};
use rustix::fs::OFlags;
use tracer::FilesOfNode;

use super::keys::{manifest, mentions, submitted};
use super::outside::owner_of;
use super::python;
use crate::error::NodeError;
use crate::jobs::accounts::with_rights_of;
use crate::jobs::attempt::collected::Collected;
use crate::jobs::attempt::layout::{attempt_dir, log_path, note_in_log, trace_path, work_dir};
use crate::jobs::attempt::masks;
use crate::jobs::checkpoints::restore::RESTORED_VARIABLE;
use crate::jobs::environments::request_of;
use crate::jobs::tracks::tracking::store_listed;
use crate::jobs::{Jobs, LocalAttempt};
use crate::task_report::TrackUpdate;

/// The paths of the lists in the bundle that has the artifacts of a job.
const LISTS: [&str; 4] = ["trace/submitted", "trace/other", "trace/outside", "trace/variables"];
/// A job learns of `--no-trace` if tracing has cost it this time, and this part of its run time.
const NOTICEABLE_MS: u64 = 2_000;
const NOTICEABLE_SHARE: u64 = 10;
/// Limits of the search for the user's own paths in outputs. A larger one may have any.
const SEARCHED_FILE_MAX: u64 = 32 << 20;
const SEARCHED_BYTES_MAX: u64 = 256 << 20;
const CONTINUES: &str = "has continued an earlier attempt";

/// Asks the runner to trace the attempt, unless something speaks against it. Blocks.
pub(crate) fn begin(jobs: &Jobs, run: &LocalAttempt, shell: Option<&ShellPython>, order: &mut JobOrder) {
    let env = &mut order.start.env;
    env.remove(TRACE_VARIABLE);
    if run.spec.options.cache.is_none()
        || obstacle_to_tracing(&run.spec, Choices::of(&run.spec.env).is_untraced).is_some()
        || run.context.job(run.attempt.job).is_ok_and(|record| record.as_ref().and_then(doubt).is_some())
    {
        return;
    }
    let (python, sites) = python::of_attempt(jobs, run, shell, env.get("PATH").map_or("", String::as_str));
    let owner = owner_of(jobs, &run.spec.user);
    let mut zones = Zones::for_variables(env);
    zones.add_python(&python, &sites, &owner.home);
    add_zones_of_node(jobs, run, order, &mut zones);
    let mut events = vec![TraceEvent::Began(zones, owner, python)];
    events.extend(order.start.env.contains_key(RESTORED_VARIABLE).then(|| TraceEvent::Doubt(CONTINUES.to_owned())));
    events.extend(inputs_of_environment(jobs, run).into_iter().map(TraceEvent::Inside));
    let mut bytes = Vec::new();
    events.iter().for_each(|event| records::append(&mut bytes, event));
    let write = || {
        let mut file = job_files::append_to(&trace_path(run), LOG_MODE)?;
        file.set_len(0)?;
        file.write_all(&bytes)?;
        let owner = order.rights.account.as_ref();
        owner.map_or(Ok(()), |owner| std::os::unix::fs::fchown(&file, Some(owner.uid), Some(owner.gid)))
    };
    match write() {
        Ok(()) => drop(order.start.env.insert(TRACE_VARIABLE.to_owned(), path_text(&trace_path(run)))),
        Err(error) => note_in_log(run, &format!("the job cannot be traced for the cache: {error}")),
    }
}

/// A later rule replaces an earlier one.
fn add_zones_of_node(jobs: &Jobs, run: &LocalAttempt, order: &JobOrder, zones: &mut Zones) {
    let env = &order.start.env;
    let home = &run.context.home;
    for dir in [home.dir(), &home.jobs(), &jobs.programs.exe, Path::new(&jobs.context.blobs.linked_root())] {
        zones.set(&path_text(dir), Zone::Ignored);
    }
    env.get("FNODE_SDK").into_iter().for_each(|dir| zones.set(dir, Zone::Ignored));
    home.short_paths().read_link().into_iter().for_each(|dir| zones.set(&path_text(&dir), Zone::Ignored));
    // The node may keep this home in its own directory.
    zones.set(&owner_of(jobs, &run.spec.user).home, Zone::Data);
    run.spec.requirement.data.iter().for_each(|path| zones.set(path, Zone::Data));
    for root in [ROOT.to_owned(), path_text(&attempt_dir(home, run.attempt))] {
        zones.set(&root, Zone::Ignored);
        zones.set(&format!("{root}/{}", proto::directory::TEMPORARY_DIR), Zone::Ignored);
        zones.set(&format!("{root}/work"), Zone::Inside);
        // Datasets and models are part of the key.
        for input in proto::version::inputs(&run.spec).iter().filter(|it| !it.path.starts_with('.')) {
            zones.set(&format!("{root}/work/{}", input.path), Zone::Ignored);
        }
    }
}

/// The submitted files from which the Python environment is built. Blocks.
pub(crate) fn inputs_of_environment(jobs: &Jobs, run: &LocalAttempt) -> Vec<Observation> {
    let Some(wanted) = &run.spec.environment else { return Vec::new() };
    let request = request_of(jobs, run, wanted, &work_dir(&run.context.home, run));
    // If the list of packages cannot be read, any file may belong to it.
    let inputs = request.ok().and_then(|request| request.inputs().ok());
    let all = || vec![Observation::new(Aspect::Below("*".to_owned()), "")];
    inputs.unwrap_or_else(all)
}

/// The events of an attempt, up to the first that cannot be read. `None` if it was not traced. Blocks.
fn events(run: &LocalAttempt) -> Option<impl Iterator<Item = TraceEvent> + use<>> {
    run.spec.options.cache?;
    let file = job_files::open(&trace_path(run), OFlags::RDONLY, 0).ok()?;
    Some(records::read(BufReader::new(file)).map_while(io::Result::ok))
}

/// Whether the job must run again without the tracer. Its record then says so. Blocks.
pub(crate) async fn was_ended_by_tracer(run: &LocalAttempt) -> bool {
    let reason = |event| if let TraceEvent::Untraceable(why) = event { Some(why) } else { None };
    let Some(why) = events(run).and_then(|mut events| events.find_map(reason)) else { return false };
    note_in_log(run, &format!("the job {why}, so it begins again without tracing; --no-trace avoids this first start"));
    let event = Event::JobFields { job: run.attempt.job, fields: TaggedFields::of(&UNTRACEABLE, &why) };
    if let Err(error) = run.context.event_loop.write(event).await {
        tracing::warn!(%error, "cannot record that a job must not be traced");
    }
    true
}

/// Adds the trace to the result of an attempt that has completed. Blocks.
pub(crate) async fn store(jobs: &Jobs, run: &LocalAttempt, collected: &mut Collected, has_earlier_files: bool) {
    let Some(events) = events(run).filter(|_| collected.finished.ending.state() == JobState::Completed) else { return };
    let earlier = has_earlier_files.then(|| TraceEvent::Doubt(CONTINUES.to_owned()));
    if let Err(error) = store_events(jobs, run, collected, events.chain(earlier)).await {
        tracing::warn!(%error, "cannot store the trace of a job");
        if let Err(error) = jobs.forbid_reuse(run.attempt.job, format!("has lost its trace ({error})")).await {
            tracing::warn!(%error, "cannot record that a job has no trace");
        }
    }
}

/// Says in the log of the attempt what its trace lacks or costs. Call it before the log is stored. Blocks.
pub(crate) fn note_limits(run: &LocalAttempt, ended: &Ended) {
    let Some(events) = events(run).filter(|_| ended.ending.state() == JobState::Completed) else { return };
    let mut doubt = None;
    let mut added_ms = None;
    for event in events {
        match event {
            TraceEvent::Doubt(why) => doubt = doubt.or(Some(why)),
            TraceEvent::Ended { added_ms: ms } => added_ms = Some(ms),
            _ => {}
        }
    }
    if let Some(why) = doubt.or(added_ms.is_none().then(|| NO_END.to_owned())) {
        note_in_log(run, &format!("the cache does not know what the job has used, because it {why}"));
    }
    let ran_ms = ended.ended_unix_ms.saturating_sub(ended.started_unix_ms);
    if let Some(ms) = added_ms.map(|ms| ms.min(ran_ms)).filter(|&ms| ms >= NOTICEABLE_MS.max(ran_ms / NOTICEABLE_SHARE))
    {
        note_in_log(run, &format!("tracing has slowed the job by up to {}; --no-trace turns it off", length(ms)));
    }
}

/// Blocks.
fn start_of_log(run: &LocalAttempt) -> Result<Vec<u8>, NodeError> {
    let mut bytes = Vec::new();
    let log = job_files::open(&log_path(&run.context.home, run.attempt), OFlags::RDONLY, 0);
    match log.and_then(|log| log.take(SEARCHED_FILE_MAX).read_to_end(&mut bytes)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(NodeError::Invalid(error.to_string())),
        _ => Ok(bytes),
    }
}

async fn store_events(
    jobs: &Jobs,
    run: &LocalAttempt,
    collected: &mut Collected,
    mut events: impl Iterator<Item = TraceEvent> + Send,
) -> Result<(), NodeError> {
    let files = submitted(jobs, &run.spec).await?;
    let outputs = manifest(jobs, collected.finished.outputs.map(|it| it.manifest)).await?;
    let mut trace = Trace::new(&files, &outputs);
    let as_user = |work: &mut (dyn FnMut(&FilesOfNode<'_>) + Send)| {
        let done = with_rights_of(run.user().as_ref(), || work(&FilesOfNode::new(&jobs.content_hashes)));
        done.map_err(|error| NodeError::Invalid(error.to_string()))
    };
    as_user(&mut |node| events.by_ref().for_each(|event| trace.add(event, node)))?;
    if let Some(path) = &trace.appended {
        jobs.forbid_reuse(run.attempt.job, format!("has appended to {path}, which a hit would not repeat")).await?;
    }
    if let Some(signal) = trace.signal {
        let why = format!("has got SIG{} from outside, so it may have ended early", api::submit::signal_name(signal));
        jobs.forbid_reuse(run.attempt.job, why).await?;
    }
    let time = RunTime {
        started_unix_ms: collected.finished.started_unix_ms,
        ended_unix_ms: collected.finished.ended_unix_ms,
        utc_offset_s: tracer::utc_offset_s(),
    };
    let named = mentions(jobs, &run.spec, &trace.read_files(), dated_paths(&outputs, time)).await?;
    named.identity.iter().for_each(|name| trace.variables.add(name));
    trace.allow_own_results(named.dated.into_keys().collect());
    let mut hashed = None;
    as_user(&mut |node| hashed = Some(trace.hash_outside(node)))?;
    // Personal tokens do not count, so a hit would hand one to a colleague.
    let credentials =
        masks::load(&run.context.home, run.attempt).map_err(|error| NodeError::Invalid(error.to_string()))?;
    let (mut room, may_have_token, mut has_credential) = (SEARCHED_BYTES_MAX, trace.variables.may_have_token(), false);
    let read = |content, size: u64| {
        room = room.checked_sub(size).filter(|_| size <= SEARCHED_FILE_MAX)?;
        // An output that cannot be read counts like one that is too large.
        let mut bytes = run.context.blobs.read_small(content, size).ok()?;
        has_credential |= may_have_token && credentials.apply(&mut bytes);
        Some(bytes)
    };
    let outside = trace.outside(hashed.unwrap_or_default(), &start_of_log(run)?, read);
    if has_credential {
        jobs.forbid_reuse(run.attempt.job, "has written a credential into its results".to_owned()).await?;
    }
    let blobs = run.context.blobs.promising();
    let put = |list: &[u8]| Ok::<ListRef, NodeError>((blobs.put_bytes(list)?, list.len() as u64));
    let [submitted, other] = trace.inside().map(|list| put(&list).map(|at| (at, files.digest(observations(&list)))));
    let tokens = &jobs.programs.tokens;
    let is_local = |address: &str| std::net::UdpSocket::bind((address, 0)).is_ok();
    let is_of_node = |port| tokens.is_api_port(port) || tokens.is_gateway_port(port);
    let beyond = trace.connected.iter().find(|(address, port)| !(is_of_node(*port) && is_local(address)));
    // The user has set those in the specification on purpose.
    let counts = |name: &&str| trace.variables.contains(name) || run.spec.env.contains_key(*name);
    let summary = TraceSummary {
        attempt: run.attempt,
        doubt: trace.doubt(),
        inside: [submitted?, other?],
        outside: put(&outside)?,
        variables: put(&trace.variables.to_list())?,
        circumstances: CIRCUMSTANCES.into_iter().filter(counts).map(str::to_owned).collect(),
        asks_services: trace.connected.iter().any(|(_, port)| tokens.is_gateway_port(*port)),
        network: trace.network.or(beyond.map(|(address, port)| format!("{address}, port {port}"))),
        walk: trace.walk,
        hub: trace.hub,
    };
    let update = collected
        .update
        .get_or_insert_with(|| Box::new(TrackUpdate { attempt: run.attempt, tracked: None, tags: Vec::new() }));
    let tracked =
        update.tracked.get_or_insert_with(|| Tracked { revision: 1, summary: Summary::default(), files: None });
    let mut kept = manifest(jobs, tracked.files.map(|it| it.manifest)).await?.files;
    for (path, (content, size)) in
        LISTS.into_iter().zip([summary.inside[0].0, summary.inside[1].0, summary.outside, summary.variables])
    {
        kept.push(ManifestFile { path: path.to_owned(), kind: FileKind::File { content, size, executable: false } });
    }
    tracked.files = store_listed(&blobs, kept)?;
    collected.trace = Some(Box::new(summary));
    Ok(())
}
