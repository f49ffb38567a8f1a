//! Handlers for the answering node and the whole cluster.

use std::process::Command;
use std::time::Duration;

use axum::Json;
use proto::{ByteSize, JobId};

use crate::Api;
use crate::auth::blocking::blocking;
use crate::describe;
use crate::done::{To, done};
use crate::error::{ApiError, ApiResult, ValidJson};
use crate::lookup::view;
use crate::reasons::add_reasons;
use crate::state::RouterState;
use api::error::{ErrorBody, ErrorCode};
use api::job::JobLine;
use api::node::{LogInfo, NodeInfo, Status};
use api::{
    CollectRequest, Collected, DiskPart, Done, Finding, Findings, Invitation, InviteRequest, ShutdownRequest, Verdict,
};
use daemon::archive;
use daemon::cleanup::disk_usage::disk_usage;
use daemon::cleanup::erasure::{Erased, erase_everywhere};
use daemon::cleanup::{self, Collection, Retention};
use daemon::{NodeError, NodeHandle};
use exec::inventory::command::run;
use store::GroupFilter;

/// Maximum lifetime of a ticket. A ticket gives access to the cluster, so it must expire.
const INVITE_MAX: Duration = Duration::from_secs(30 * 24 * 3_600);
/// Maximum duration of `fnode doctor`. Its checks have their own limits of at most eight seconds.
const DOCTOR_MAX: Duration = Duration::from_secs(20);
/// Maximum number of unfinished submissions in the status. `GET /jobs` returns all of them.
const UNFINISHED_MAX: usize = 100;

pub(crate) async fn node(shared: RouterState) -> Json<NodeInfo> {
    Json(info(&shared.api))
}

fn info(api: &Api) -> NodeInfo {
    let (cluster, cluster_name) = api.node.cluster();
    NodeInfo {
        name: api.node.name().to_owned(),
        id: api.node.me().to_string(),
        cluster: cluster.to_string(),
        cluster_name: cluster_name.to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        pid: std::process::id(),
        home: api.node.home().dir().display().to_string(),
        addrs: api.facts.addrs.clone(),
        api: api.facts.api.clone(),
        socket: api.facts.socket.clone(),
        rejected: api.node.membership().check_member().err().map(|rejected| rejected.to_string()),
    }
}

pub(crate) async fn status(api: Api) -> ApiResult<Status> {
    let (mut view, names) = view(&api.node).await?;
    api.node.jobs().add_preparing(&mut view).await;
    let handle = api.node.clone();
    let storage = api.node.keeper().summary()?.unwrap_or_default();
    let repairs = storage.repairs.iter().filter(|it| it.state == api::storage::RepairState::Copying);
    let copies_pending = api.node.replication().copies_pending().await?.max(repairs.map(|it| it.items).sum());
    let mut nodes = describe::nodes(&view, &names);
    nodes.iter_mut().for_each(|node| crate::outage::add_set_aside(node, &view));
    let known = (view.clone(), names.clone());
    let filter = GroupFilter { unfinished: true, hidden: true, ..GroupFilter::default() };
    let counts = api.node.jobs().unfinished().await?;
    let preparing_count = counts.waiting_count.min(view.preparing.len() as u64);
    let (mut unfinished, log) = blocking(move || {
        let (preparing, visible) = (describe::preparing(&view), crate::auth::rights::visible());
        let mut lines: Vec<JobLine> = Vec::new();
        for (group, record) in handle.groups(&filter, UNFINISHED_MAX)? {
            let Some(submitted) = record.submitted.as_ref().filter(|_| visible.allows_group(&record)) else { continue };
            let (id, preparing) = (JobId::only(group), preparing.get(&group).map_or(0, Vec::len) as u64);
            let job = if submitted.spec.array.is_empty() { handle.job(id)? } else { None };
            lines.extend(describe::job_line(id, &record, job.as_ref(), preparing, &names));
        }
        Ok::<_, NodeError>((lines, log(&handle)?))
    })
    .await?;
    add_reasons(&api.node, &mut unfinished, &known.0, &known.1).await?;
    let holders = nodes.iter().filter(|node| node.holds_log).count();
    Ok(Json(Status {
        node: info(&api),
        holders: u32::try_from(holders).unwrap_or(u32::MAX),
        nodes,
        log,
        copies_pending,
        storage_risks: storage.risks,
        notice: api.node.membership().check_member().err().map(|removed| removed.to_string()),
        queued: counts.waiting_count - preparing_count,
        preparing: preparing_count,
        running: counts.running_count,
        unfinished,
    }))
}

fn log(node: &NodeHandle) -> Result<LogInfo, NodeError> {
    let snapshot = node.replication().snapshots().pop();
    Ok(LogInfo {
        bytes: node.log_bytes()?,
        snapshot_entries: snapshot.as_ref().map_or(0, |signed| signed.name.vector.len()),
        snapshot_bytes: snapshot.as_ref().map_or(0, |signed| signed.name.size),
        snapshot_signers: snapshot.map_or(0, |signed| u32::try_from(signed.signatures.len()).unwrap_or(u32::MAX)),
    })
}

pub(crate) async fn doctor(node: NodeHandle) -> ApiResult<Findings> {
    let home = node.home().dir().to_owned();
    let output = blocking(move || {
        // The checks run in a separate process, because a GPU driver can hang or crash.
        let mut doctor = Command::new("/proc/self/exe");
        doctor.arg("doctor").arg("--json").arg("--home").arg(home);
        run(&mut doctor, DOCTOR_MAX).map_err(|error| no_doctor(&error.to_string()))
    });
    let output = output.await?.stdout;
    serde_json::from_str(output.trim()).map(Json).map_err(|error| no_doctor(&error.to_string()))
}

/// Writes, reads and deletes a small file in each object store.
pub(crate) async fn storage(node: NodeHandle) -> ApiResult<Findings> {
    let findings = archive::probe(node.archives()).await.into_iter().map(|(subject, place, tried)| {
        let subject = subject.to_owned();
        match tried {
            Ok(()) => {
                let text = format!("{place} can be written and read");
                Finding { subject, verdict: Verdict::Good, text, remedy: String::new() }
            }
            Err(line) => {
                let (text, remedy) = line.split_once("; ").unwrap_or((&line, "see the log of the daemon"));
                Finding { subject, verdict: Verdict::Bad, text: text.to_owned(), remedy: remedy.to_owned() }
            }
        }
    });
    Ok(Json(Findings { findings: findings.collect() }))
}

fn no_doctor(why: &str) -> ApiError {
    ApiError(ErrorBody::new(
        ErrorCode::Internal,
        format!("the checks could not run: {why}"),
        "run fnode doctor on this machine",
    ))
}

pub(crate) async fn invite(api: Api, ValidJson(request): ValidJson<InviteRequest>) -> ApiResult<Invitation> {
    let ttl = Duration::from_secs(request.ttl_s);
    if ttl.is_zero() || ttl > INVITE_MAX {
        return Err(ErrorBody::bad_input("a ticket can be valid for 1 s to 30 days", "choose another --ttl").into());
    }
    if api.facts.addrs.is_empty() {
        let help = "run fnode invite on a node that accepts connections";
        return Err(ErrorBody::bad_input("this node only dials out, so nobody can join through it", help).into());
    }
    let ticket = api.node.membership().invite(ttl, request.revoke).await?;
    let text = ticket.to_text().map_err(|error| ErrorBody::bad_input(error.to_string(), ""))?;
    Ok(Json(Invitation { ticket: text, cluster_name: ticket.cluster_name, expires_unix_ms: ticket.expires_unix_ms }))
}

pub(crate) async fn pause(node: NodeHandle) -> ApiResult<Done> {
    node.jobs().pause().await?;
    Ok(done("pause", To::Node(node.me()), format!("{} accepts no more jobs; running jobs continue", node.name())))
}

pub(crate) async fn resume(node: NodeHandle) -> ApiResult<Done> {
    node.jobs().resume().await?;
    Ok(done("resume", To::Node(node.me()), format!("{} accepts jobs again", node.name())))
}

pub(crate) async fn shutdown(
    node: NodeHandle,
    shared: RouterState,
    ValidJson(request): ValidJson<ShutdownRequest>,
) -> ApiResult<Done> {
    if node.is_temporary() {
        let within = request.leave_within_s.filter(|&seconds| seconds > 0).map(Duration::from_secs);
        node.leave(rules::temporary::Departure::Requested, within).await?;
        let text = format!("{} hands its work over and leaves; its jobs continue on other nodes", node.name());
        return Ok(done("leave", To::Node(node.me()), text));
    }
    if request.leave_within_s.is_some() {
        let hint = "stop it with fnode shutdown, or let another member run fnode node remove";
        return Err(api::error::ErrorBody::bad_input(format!("{} is not a temporary node", node.name()), hint).into());
    }
    let requests = if shared.serving.has_requests(&node).await {
        "; running requests to services are cut (to let them finish, first use fnode node drain and send clients to another node)"
    } else {
        ""
    };
    let is_idle = node.jobs().is_idle();
    match node.shutdown(request.stop_jobs).await {
        // Jobs may take their whole grace period to save their work.
        Err(daemon::NodeError::Timeout) if request.stop_jobs => {}
        result => result?,
    }
    let jobs = if request.stop_jobs && is_idle {
        "no job runs on it"
    } else if request.stop_jobs {
        "its jobs are interrupted; those that nobody has stopped start again on another node, or here after the next start"
    } else {
        "its jobs continue"
    };
    Ok(done("shutdown", To::Node(node.me()), format!("{} shuts down; {jobs}{requests}", node.name())))
}

pub(crate) async fn gc(node: NodeHandle, ValidJson(request): ValidJson<CollectRequest>) -> ApiResult<Collected> {
    let CollectRequest { older_than_s, max_bytes, keep_last_copies, dry_run } = request;
    let retention = Retention {
        older_than: (older_than_s > 0).then(|| Duration::from_secs(older_than_s)),
        bytes_max: max_bytes.map(ByteSize),
        cache_max: None,
    };
    let collection = cleanup::collect(node.cleanup(), retention, keep_last_copies, dry_run).await;
    // This comes second, because it needs some room on the disk.
    let erased = if dry_run { Erased::default() } else { erase_everywhere(node.cleanup()).await? };
    let handle = node.clone();
    let disk = blocking(move || Ok::<_, ApiError>(disk_usage(handle.home()))).await?;
    let Collection {
        freed,
        left_bytes,
        named,
        environments,
        environments_bytes,
        last_copies: last,
        moving,
        expired_jobs,
    } = collection?;
    Ok(Json(Collected {
        blobs: freed.blobs + erased.freed.blobs,
        freed_bytes: freed.bytes + erased.freed.bytes,
        left_bytes: left_bytes.saturating_sub(erased.freed.bytes),
        erased_on: erased.nodes,
        erasure_pending: erased.pending,
        named_blobs: named.blobs,
        moving,
        expired_jobs,
        environments,
        environments_bytes,
        last_copies: last.blobs,
        last_copies_bytes: last.bytes,
        disk: disk.into_iter().map(|part| DiskPart { what: part.what.to_owned(), bytes: part.bytes }).collect(),
        disk_free_bytes: node.blobs().free_bytes()?,
        dry_run,
    }))
}
