//! The stored request of a schedule. `schedules/work.rs` writes it, and `versions/users.rs` looks at its inputs.

use api::pipeline::PipelineRequest;
use api::submit::SubmitRequest;
use daemon::{NodeError, NodeHandle};
use rules::schedule::SCHEDULES;
pub(crate) use rules::schedule::WORK;
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum WorkRequest {
    Job(Box<SubmitRequest>),
    Pipeline(Box<PipelineRequest>),
}

impl WorkRequest {
    pub(crate) fn jobs_mut(&mut self) -> Vec<&mut SubmitRequest> {
        match self {
            Self::Job(job) => vec![&mut **job],
            Self::Pipeline(pipeline) => pipeline.definition.steps.iter_mut().map(|step| &mut step.job).collect(),
        }
    }

    pub(crate) fn jobs(&self) -> Vec<&SubmitRequest> {
        match self {
            Self::Job(job) => vec![&**job],
            Self::Pipeline(pipeline) => pipeline.definition.steps.iter().map(|step| &step.job).collect(),
        }
    }
}

/// The name, the project and the request of each schedule. Blocks.
pub(crate) fn all(node: &NodeHandle) -> Result<Vec<(String, String, WorkRequest)>, NodeError> {
    let mut all = Vec::new();
    for (name, schedule) in SCHEDULES.all(node)? {
        let work = WORK.get(node, schedule.id)?;
        let request = work.and_then(|work| WorkRequest::deserialize(&work["request"]).ok());
        all.extend(request.map(|request| (name, schedule.project, request)));
    }
    Ok(all)
}

/// The bundles of all schedules, each with its user. Blocks.
pub(crate) fn bundles(node: &NodeHandle) -> Result<Vec<(proto::ContentId, String)>, NodeError> {
    let mut all = Vec::new();
    for (_, schedule) in SCHEDULES.all(node)? {
        let work = WORK.get(node, schedule.id)?;
        let Some(request) = work.and_then(|work| WorkRequest::deserialize(&work["request"]).ok()) else { continue };
        let manifests = request.jobs().into_iter().filter_map(|job| job.bundle.parse().ok());
        all.extend(manifests.map(|manifest| (manifest, schedule.user.clone())));
    }
    Ok(all)
}
