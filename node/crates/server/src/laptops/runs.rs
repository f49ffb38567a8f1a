//! Tracks scripts that run on machines without a node. Their jobs are client runs, like the runs of MLflow clients.

use std::collections::HashSet;

use api::Done;
use api::error::{ErrorBody, ErrorCode};
use api::submit::laptop::{ClientRunRequest, TrackRequest};
use api::track::{RunRequest, RunResponse};
use axum::Json;
use blobs::BlobStore;
use daemon::jobs::clients::client_runs;
use daemon::jobs::clients::receive::Addition;
use daemon::{NodeHandle, unix_ms};
use metrics::TrackLine;
use proto::model::job::Ending;
use proto::{ContentId, GroupId, GroupSpec};

use crate::auth::blocking::blocking;
use crate::auth::guard::Caller;
use crate::auth::{acting_user, rights};
use crate::done::{To, done};
use crate::error::{ApiResult, Path, ValidJson};
use crate::lookup::{job_id, job_records};

pub(super) async fn begin(
    node: NodeHandle,
    caller: Caller,
    ValidJson(ClientRunRequest { project, command, name }): ValidJson<ClientRunRequest>,
) -> ApiResult<RunResponse> {
    let request = RunRequest { project, command, job_id: Some(name), directory: "/".to_owned(), ..Default::default() };
    request.check()?;
    node.membership().check_member()?;
    rights::require(&request.project, rights::Level::Write)?;
    let user = acting_user::user(&caller, "").await?;
    let name = request.job_id.unwrap_or_default();
    let spec = GroupSpec { name, ..GroupSpec::new(user.clone(), request.project, request.command) };
    let group = GroupId::v7(unix_ms(), rand::random());
    rights::note_target(group);
    node.write_all(client_runs::creation(node.me(), group, spec, unix_ms())).await?;
    Ok(Json(RunResponse { job: group.to_string(), user, node: node.name().to_owned(), ..RunResponse::default() }))
}

pub(super) async fn track(
    node: NodeHandle,
    Path(id): Path<String>,
    ValidJson(TrackRequest { lines, exit_code }): ValidJson<TrackRequest>,
) -> ApiResult<Done> {
    let (node, id) = (&node, job_id(&node, &id).await?);
    if !job_records(node, id).await?.1.as_ref().is_some_and(client_runs::is_client_run) {
        let message = format!("job {id} runs on a node");
        return Err(ErrorBody::bad_input(message, "use a job from POST /laptop/runs").into());
    }
    let uploads = lines.lines().filter_map(|line| match metrics::parse(line.as_bytes()) {
        Some(TrackLine::Upload(_, Some((content, _)))) => Some(content),
        _ => None,
    });
    let (blobs, withheld) = (node.blobs().clone(), rights::private::withheld(node, uploads).await?);
    let lines = blocking(move || checked(&blobs, &withheld, &lines)).await?;
    node.jobs().add_lines(id, &lines).await?;
    if let Some(code) = exit_code {
        node.jobs().add_to_job(id, Addition::End(Ending::Exited { code }, unix_ms())).await?;
    }
    Ok(done("track", To::Job(id), format!("the values of job {id} are stored")))
}

/// The lines for the host of the run. Blocks.
fn checked(blobs: &BlobStore, withheld: &HashSet<ContentId>, lines: &str) -> Result<String, ErrorBody> {
    let mut kept = String::with_capacity(lines.len());
    for line in lines.lines() {
        match metrics::parse(line.as_bytes()) {
            Some(TrackLine::Upload(path, Some((content, size))))
                if withheld.contains(&content) || !blobs.renew(content, size) =>
            {
                let message = format!("the content of {path:?} is not on this node");
                return Err(ErrorBody::new(ErrorCode::Conflict, message, "send it with POST /laptop/blobs"));
            }
            // MLflow's rule that a parameter never changes applies only to lines that begin with `["p"`.
            Some(TrackLine::Param(..)) => kept.push(' '),
            Some(TrackLine::Tag(..) | TrackLine::Untag(_) | TrackLine::Resumed) => continue,
            _ => {}
        }
        kept.push_str(line);
        kept.push('\n');
    }
    Ok(kept)
}
