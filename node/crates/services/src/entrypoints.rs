//! The requests to a service that start work or change it. The gateway and `POST /services/{name}/calls` both pass them
//! here, so both apply the same rights.
//!
//! A retraining is two jobs of the caller: one calls the function, and one updates the service when the first has
//! completed. Both run `foundations._serving.retrain`.

use std::time::Duration;

use api::error::{ErrorBody, ErrorCode};
use api::replica::REVISION_HEADER;
use api::submit::{DependencyInfo, RerunRequest, SubmitRequest, TriggerOption};
use axum::Json;
use axum::body::Body;
use axum::http::{Request, StatusCode};
use axum::response::{IntoResponse as _, Response};
use daemon::NodeHandle;
use proto::{GroupSpec, JobRole};
use rules::service::routing::ServiceChange;
use rules::service::{Revision, main_revision};
use serde_json::{Map, Value, json};
use serving::StoredService;
use serving::gateway::Gateway;

use crate::control::{conflict, own};
use crate::{find, package};
use server::auth::guard::Caller;
use server::auth::rights::{self, Level};
use server::error::ApiError;
use server::lookup::view;
use server::submission::{self, accept, bundle_of, checked_spec};

const COMMAND: [&str; 3] = ["python", "-m", "foundations._serving.retrain"];
const ARGUMENTS_MAX: usize = 1 << 20;
const ARGUMENTS_TIMEOUT: Duration = Duration::from_secs(60);

/// Checks the rights of the caller for a change of the service `name`, and makes it.
pub(crate) async fn change(
    (node, gateway): (&NodeHandle, &Gateway),
    caller: &Caller,
    (name, change): (&str, ServiceChange),
    request: Request<Body>,
) -> Result<Response, ApiError> {
    rights::note_change(format!("POST /services/{{name}}/{}", change.as_str()));
    rights::note_target(name);
    match change {
        ServiceChange::Retrain => {
            node.replication().catch_up().await?;
            let job = retrain(node, caller, &own(node, caller, name).await?, request).await?;
            rights::note_target(format!("{name} {job}"));
            return Ok((StatusCode::ACCEPTED, Json(json!({ "job_id": job }))).into_response());
        }
        ServiceChange::Evaluate => rights::require(&find(node, name).await?.service.project, Level::Write)?,
        ServiceChange::Unload => drop(own(node, caller, name).await?),
    }
    Ok(gateway.forward(name, request).await)
}

/// Submits both jobs, and returns the id of the first.
async fn retrain(
    node: &NodeHandle,
    caller: &Caller,
    stored: &StoredService,
    request: Request<Body>,
) -> Result<String, ApiError> {
    let (name, (head, body)) = (&stored.name, request.into_parts());
    // The new revision builds on the code of this one.
    submission::work::require_user(&format!("service {name}"), &stored.service.user)?;
    let pinned = head.headers.get(REVISION_HEADER).and_then(|value| value.to_str().ok()?.parse().ok());
    let (number, revision) = retrained_revision(stored, pinned)?;
    let training = training(node, caller, (name, revision), arguments(body).await?).await?;

    let (view, names) = view(node).await?;
    let (user, origin, secrets) = (training.user.clone(), training.origin.clone(), training.secrets.clone());
    let job = accept(node, None, training, &view, &names).await?.0.id;
    let update = SubmitRequest {
        user: user.clone(),
        project: stored.service.project.clone(),
        name: format!("update-{name}"),
        command: command(["update", name, &job, &number.to_string(), &revision.created_unix_ms.to_string()]),
        cpu_milli: 100,
        retries: 2,
        after: vec![DependencyInfo { job: job.clone(), trigger: TriggerOption::AllSucceeded }],
        // It passes them on to the new revision.
        secrets,
        ..SubmitRequest::default()
    };
    let (_, mut spec) = checked_spec(node, caller, &update, &view, &names).await?;
    (spec.user, spec.origin.only_project) = (user, origin.only_project);
    accept(node, None, spec, &view, &names).await.map(|_| job)
}

/// The revision that has all traffic. A retraining must not end a canary or a shadow.
fn retrained_revision(stored: &StoredService, pinned: Option<u32>) -> Result<(u32, &Revision), ApiError> {
    let StoredService { name, service, state, revisions, .. } = stored;
    if service.stopped {
        return Err(conflict(format!("service {name} is stopped"), &format!("run: fnode service start {name}")));
    }
    let number = pinned.or(main_revision(&service.target(state))).unwrap_or_default();
    match revisions.get(&number).filter(|_| service.runs_only(state, number)) {
        Some(revision) => Ok((number, revision)),
        None => Err(conflict(
            format!("revision {number} of service {name} does not have all traffic, or has a shadow"),
            "promote or roll back the update first",
        )),
    }
}

/// The body of the request, as the parameters of a job.
async fn arguments(body: Body) -> Result<String, ErrorBody> {
    let read = tokio::time::timeout(ARGUMENTS_TIMEOUT, axum::body::to_bytes(body, ARGUMENTS_MAX)).await;
    let text = read.ok().and_then(Result::ok).and_then(|bytes| String::from_utf8(bytes.to_vec()).ok());
    let text = text.map(|text| if text.trim().is_empty() { "{}".to_owned() } else { text });
    text.filter(|text| serde_json::from_str::<Map<String, Value>>(text).is_ok()).ok_or_else(|| {
        ErrorBody::bad_input("the body must be a JSON object with the arguments", "pass large data as a dataset")
    })
}

/// The job that calls the function. It has the files, the inputs and the resources of a replica.
async fn training(
    node: &NodeHandle,
    caller: &Caller,
    (name, revision): (&str, &Revision),
    params: String,
) -> Result<GroupSpec, ApiError> {
    let entrypoint = match revision.spec.bundle.filter(|_| !revision.is_command) {
        Some(bundle) => package::entrypoint(node, &bundle_of(node, &bundle.manifest.to_string()).await?.1, "retrain")?,
        None => None,
    };
    let [module, function] = entrypoint.ok_or_else(|| ErrorBody::not_found("retrain not set in manifest", ""))?;
    if !rights::foreign::may_see_bundle(&revision.spec) {
        let message = format!("the files of service {name} come from a project that you cannot read");
        return Err(ErrorBody::new(ErrorCode::Forbidden, message, "ask an admin of that project").into());
    }
    let mut spec = GroupSpec { role: JobRole::Plain, priority: 0, keep_outputs: true, ..revision.spec.clone() };
    let changes = RerunRequest {
        name: Some(format!("retrain-{name}")),
        command: Some(command(["train", &module, &function])),
        params: Some(params),
        ..RerunRequest::default()
    };
    submission::change(node, &mut spec, changes).await?;
    submission::work::adopt(node, caller, &mut spec).await?;
    submission::check_secrets(node, caller, &spec).await?;
    Ok(spec)
}

fn command<const N: usize>(arguments: [&str; N]) -> Vec<String> {
    COMMAND.into_iter().chain(arguments).map(str::to_owned).collect()
}
