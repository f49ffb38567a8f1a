//! Answers a submission that a job sends again because the first response was lost. See `repeats.rs`.

use api::submit::SubmitResponse;
use daemon::NodeHandle;
use proto::{JobId, JobState};

use crate::auth::rights::{self, Level};
use crate::error::ApiError;
use crate::repeats::{is_repeated, request_id};
use crate::versions;

/// The response for a submission that an earlier try has made. `chosen` is the job's id in the body, or empty.
pub(crate) async fn submitted(node: &NodeHandle, chosen: &str) -> Result<Option<SubmitResponse>, ApiError> {
    let id = if chosen.is_empty() { request_id() } else { chosen.parse().ok().filter(|_| is_repeated()) };
    let Some(id) = id else { return Ok(None) };
    let Some(spec) = node.group(id)?.and_then(|group| group.submitted).map(|it| it.spec) else { return Ok(None) };
    rights::require(&spec.project, Level::Write)?;
    if spec.parent.is_none() {
        // The earlier daemon may have ended before it wrote this.
        versions::record_inputs(node, id, &proto::version::inputs(&spec)).await?;
    }
    let first = spec.members().next().map(|member| node.job(JobId { group: id, member })).transpose()?.flatten();
    Ok(Some(SubmitResponse {
        id: id.to_string(),
        jobs: spec.len(),
        held_by: Vec::new(),
        state: first.map_or(JobState::Queued, |job| job.state()).into(),
        node: None,
        explanation: None,
        warning: String::new(),
    }))
}
