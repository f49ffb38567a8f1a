//! Turns a running script into a job. `import foundations` requests this in a script that was not started by `fnode`.

use std::time::Duration;

use axum::Json;
use proto::model::job::{ExternalProcess, OnLost};
use proto::{AttemptId, GroupId, GroupSpec, JobId, Requirement};
use tokio::time::Instant;

use crate::auth::acting_user;
use crate::auth::guard::Caller;
use crate::error::{ApiError, ApiResult, ValidJson};
use api::error::{ErrorBody, ErrorCode};
use api::track::{RunRequest, RunResponse};
use daemon::jobs::results::tracking;
use daemon::jobs::running::external_process;
use daemon::spawn;
use daemon::{NodeHandle, unix_ms};
use exec::process;

/// Maximum time to wait until the node tracks the script. The script is blocked during this time, even if the node is
/// busy.
const PLACED_MAX: Duration = Duration::from_secs(2);
/// Interval for checking whether the node tracks the script.
const LOOK_EVERY: Duration = Duration::from_millis(2);

pub(crate) async fn begin(
    node: NodeHandle,
    caller: Caller,
    ValidJson(request): ValidJson<RunRequest>,
) -> ApiResult<RunResponse> {
    request.check()?;
    let row = process::read_row(request.pid).ok().filter(|row| !row.zombie);
    let Some(row) = row else {
        let message = format!("there is no process {} on this node", request.pid);
        return Err(ErrorBody::bad_input(message, "use the id of a running process").into());
    };
    let user = acting_user::user(&caller, &request.user).await?;
    let process_info =
        ExternalProcess { pid: row.id.pid, start_time: row.id.start_time, directory: request.directory.clone() };
    let group = GroupId::v7(unix_ms(), rand::random());
    let spec = spec(&node, &request, user.clone(), process_info);
    crate::auth::rights::require(&spec.project, crate::auth::rights::Level::Write)?;
    crate::auth::rights::note_target(group);
    // The request does not wait until a second node has stored the job. The script already runs, and cannot run
    // anywhere else.
    let handle = node.clone();
    spawn::task(async move { handle.submit(Some(group), spec).await });
    let attempt = placed(&node, JobId::only(group)).await?;
    let track = tracking::track_path(node.home(), attempt);
    if let Err(error) = external_process::note_git_variables(&track, request.pid) {
        tracing::debug!(%error, "the node's own settings of git count for a script");
    }
    Ok(Json(RunResponse {
        job: group.to_string(),
        end_pipe: external_process::end_pipe(&track).display().to_string(),
        track: track.display().to_string(),
        artifacts_dir: tracking::artifacts_dir(node.home(), attempt).display().to_string(),
        user,
        node: node.name().to_owned(),
    }))
}

fn spec(node: &NodeHandle, request: &RunRequest, user: String, process_info: ExternalProcess) -> GroupSpec {
    let here = [node.me().to_string()];
    GroupSpec {
        name: request.job_id.clone().unwrap_or_default(),
        // The job reserves no resources, because it already runs.
        requirement: Requirement { nodes: here.into_iter().collect(), cpu_milli: 0, ..Requirement::default() },
        on_lost: OnLost::Fail,
        external_process: Some(process_info),
        env: request.env(),
        ..GroupSpec::new(user, request.project.clone(), request.command.clone())
    }
}

/// Waits until the node has created the attempt that tracks the process.
async fn placed(node: &NodeHandle, job: JobId) -> Result<AttemptId, ApiError> {
    let deadline = Instant::now() + PLACED_MAX;
    loop {
        let explanation = node.jobs().explain(job).await?;
        if let Some((attempt, worker)) = explanation.and_then(|explanation| explanation.attempt.zip(explanation.worker))
            && worker == node.me()
            && tracking::track_path(node.home(), attempt).parent().is_some_and(std::path::Path::is_dir)
        {
            return Ok(attempt);
        }
        if Instant::now() >= deadline {
            // Stops the job, because the node must not start to track the script after this error.
            let _ = node
                .write_all(proto::cluster::stops::automatic_stop(job.group, "its tracking began too late").into())
                .await;
            let message = "the node did not start to track the script in time";
            return Err(ApiError(ErrorBody::new(ErrorCode::Conflict, message, "see fnode status and fnode doctor")));
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}
