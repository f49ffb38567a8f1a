//! The routes that machines without a node need beside the usual ones. `node/sdk/foundations/_laptop` is their client,
//! and `docs/design/laptops.md` explains how both sides share the work.

mod files;
mod merges;
mod plans;
pub(crate) mod ports;
mod preparations;
mod runs;

use api::Done;
use api::blob::{BlobResponse, BundleResponse};
use api::submit::laptop::{
    ClientRunRequest, LabPorts, PlanRequest, PlanResponse, PreparationRequest, PreparationResponse, TrackRequest,
};
use api::track::RunResponse;
use axum::http::Method as M;
use proto::model::codec::BODY_MAX;
use serde_json::Value;

use crate::route::Right::{AnyUser, JobUser, Reader};
use crate::route::Route;

/// Maximum size of a request with the configuration files of a project.
const PLAN_MAX: usize = 16 << 20;

#[rustfmt::skip]
pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::new(M::GET, "/laptop/ports", Reader, "List the TLS ports of all nodes, with their fingerprints", ports::list).gives::<LabPorts>().internal(),
        Route::new(M::POST, "/laptop/plans", AnyUser, "Read the options and configuration files of a submission, without submitting it", plans::answer).takes::<PlanRequest>().at_most(PLAN_MAX).gives::<PlanResponse>().internal(),
        Route::new(M::POST, "/laptop/levels", AnyUser, "Choose the entries that a bundle has of one level of a directory", files::level).takes::<Value>().at_most(BODY_MAX).gives::<Value>().internal(),
        Route::new(M::POST, "/laptop/blobs", AnyUser, "Store a blob and get its content id", files::blob).takes_bytes(usize::MAX).gives::<BlobResponse>().internal(),
        Route::new(M::POST, "/laptop/bundles", AnyUser, "Register a bundle from a list of files, and get the ids of its missing files", files::bundle).takes::<Value>().at_most(BODY_MAX).gives::<BundleResponse>().internal(),
        Route::new(M::POST, "/laptop/preparations", AnyUser, "Learn which files a job should get, and what its user must know", preparations::answer).takes::<PreparationRequest>().at_most(PLAN_MAX).gives::<PreparationResponse>().internal(),
        Route::new(M::POST, "/jobs/{id}/merges", Reader, "Plan where the outputs of a job go in a directory, or ask more about it", merges::plan).takes::<Value>().at_most(BODY_MAX).gives::<Value>().internal(),
        Route::new(M::POST, "/laptop/runs", AnyUser, "Track a script that runs on a machine without a node as a job", runs::begin).takes::<ClientRunRequest>().gives::<RunResponse>().internal(),
        Route::new(M::POST, "/jobs/{id}/track", JobUser, "Add metrics, parameters and artifacts to such a job, or end it", runs::track).takes::<TrackRequest>().gives::<Done>().internal(),
    ]
}
