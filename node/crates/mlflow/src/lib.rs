//! The protocol of MLflow's tracking server and model registry. Experiments are projects, and runs are jobs. Everything
//! that jobs have no place for is stored in documents. See `docs/design/mlflow.md`.
//!
//! This file has the table of routes. `call.rs` has what all handlers use, and `filter.rs` the search language.
//! The stored documents are in `server::mlflow`, because the routes about models and projects read them, too.

mod artifacts;
mod call;
mod experiments;
mod fields;
mod filter;
mod further_runs;
mod logged_models;
mod logging;
mod registry;
mod run;
mod runs;
mod search;
mod versions;

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::header::{CONNECTION, CONTENT_TYPE, HeaderValue};
use axum::http::request::Parts;
use axum::response::{IntoResponse as _, Response};
use daemon::NodeHandle;
use futures::FutureExt as _;
use futures::future::BoxFuture;

use call::MlflowCall;
use server::auth::guard::Caller;
use server::auth::rights;
use server::auth::rights::Level;
use server::error::ApiError;
use server::features;
use server::mlflow::error::{Code, Error, MlflowReply, Result};
use server::search::JobIndex;

const PREFIXES: [&str; 2] = ["/api/2.0/mlflow/", "/ajax-api/2.0/mlflow/"];
/// From 3.4 on, clients would send traces with OpenTelemetry.
const VERSION: &str = "3.3.0";
/// Limits for reading the body of a refused request.
const DRAIN_MAX: usize = 256 << 10;
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// The state that all requests share.
pub(crate) struct Mlflow {
    node: NodeHandle,
    index: JobIndex,
    /// Held between reading and writing a document, so that requests on this node do not undo each other.
    editing: tokio::sync::Mutex<()>,
    model_metrics: logged_models::PendingMetrics,
    further_runs: further_runs::FurtherRuns,
}

fn is_change(method: &str, path: &str) -> bool {
    let is_search = method == "POST" && (path.ends_with("/search") || path.ends_with("/get-latest-versions"));
    method != "GET" && !is_search
}

/// The value for [`server::Features`].
pub fn new(node: NodeHandle, index: JobIndex) -> Arc<dyn features::MlflowFeature> {
    Arc::new(Mlflow {
        node,
        index,
        editing: Default::default(),
        model_metrics: Default::default(),
        further_runs: Default::default(),
    })
}

impl features::MlflowFeature for Mlflow {
    /// Whether a path belongs to this protocol. Unknown paths need errors in its format, too.
    fn serves(&self, path: &str) -> bool {
        ["/api/2.0/", "/api/3.0/", "/ajax-api/"].iter().any(|prefix| path.starts_with(prefix))
            || matches!(path, "/health" | "/version")
    }

    /// Whether the audit records a request. It leaves out what runs log all the time.
    fn is_audited(&self, head: &Parts) -> bool {
        let (method, path) = (head.method.as_str(), head.uri.path());
        let is_logging =
            path.contains("/runs/log-") || path.ends_with("/runs/set-tag") || path.ends_with("/runs/outputs");
        is_change(method, path) && !is_logging && method != "PUT" && !path.starts_with("/api/3.0/")
    }

    fn respond(
        self: Arc<Self>,
        caller: Result<Caller, ApiError>,
        head: Parts,
        body: Body,
    ) -> BoxFuture<'static, Response> {
        self.answer(caller, head, body).boxed()
    }

    fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        self.end_abandoned_runs().boxed()
    }
}

impl Mlflow {
    async fn answer(self: Arc<Self>, caller: Result<Caller, ApiError>, head: Parts, mut body: Body) -> Response {
        let mut response = match (caller, head.uri.path()) {
            (_, "/health") => "OK".into_response(),
            (_, "/version") => VERSION.into_response(),
            (Ok(caller), _) => self.handle(caller, &head, &mut body).await.into_response(),
            (Err(error), _) => Error::from(error).into_response(),
        };
        // A connection is closed after a body that was not read. The client would see a network error instead of ours.
        if !matches!(tokio::time::timeout(DRAIN_TIMEOUT, axum::body::to_bytes(body, DRAIN_MAX)).await, Ok(Ok(_))) {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        response
    }

    async fn handle(self: Arc<Self>, caller: Caller, head: &Parts, body: &mut Body) -> Result<Response> {
        let (method, path) = (head.method.as_str(), head.uri.path());
        let is_change = is_change(method, path);
        if is_change && matches!(caller, Caller::Reader { .. }) {
            return Err(Error(
                Code::Forbidden,
                "you may only read; ask for an invitation with --may submit".to_owned(),
            ));
        }
        let level = if is_change { Level::Write } else { Level::Read };
        rights::require_scope(level)?;
        let mut call = MlflowCall::new(self, caller, &head.uri)?;
        if let Some(file) = path.strip_prefix(artifacts::PREFIX) {
            call.note_run(file.split('/').filter(|part| !part.is_empty()).nth(1)).await?;
            return artifacts::handle(&call, method, file, body).await;
        }
        let route = PREFIXES.iter().find_map(|prefix| path.strip_prefix(prefix)).unwrap_or_default();
        if method != "GET" && !route.is_empty() {
            call.read_body(&head.headers, std::mem::take(body)).await?;
        }
        call.note_run(call.fields().0["run_id"].as_str()).await?;
        // These routes write a whole document. It must contain what the client has just changed on another node.
        let is_edit =
            ["registered-models/", "model-versions/", "experiments/"].iter().any(|kind| route.starts_with(kind));
        let names_model = is_edit && !route.starts_with("experiments/") && route != "registered-models/create";
        if let Some(name) = ["run_id", "name", "experiment_id"].iter().find_map(|key| call.fields().0[*key].as_str()) {
            rights::note_target(name);
        }
        if is_edit && is_change && !route.ends_with("/create") {
            call.node().replication().catch_up().await?;
        }
        if names_model {
            versions::check_level(&call, level).await?;
        }
        let handler = || find_handler(&call, method, route).ok_or_else(|| Error::no_endpoint(method, path));
        let mut reply = handler()?.await;
        // The client may have just created the object on another node.
        if matches!(reply, Err(Error(Code::NotFound, _))) {
            call.node().replication().catch_up().await?;
            if names_model {
                versions::check_level(&call, level).await?;
            }
            reply = handler()?.await;
        }
        Ok(([(CONTENT_TYPE, "application/json")], reply?).into_response())
    }
}

fn find_handler<'a>(call: &'a MlflowCall, method: &str, route: &'a str) -> Option<BoxFuture<'a, MlflowReply>> {
    Some(match (method, route) {
        ("POST", "experiments/create") => experiments::create(call).boxed(),
        ("GET", "experiments/get") => experiments::get(call).boxed(),
        ("GET", "experiments/get-by-name") => experiments::get_by_name(call).boxed(),
        ("GET" | "POST", "experiments/search") => experiments::search(call).boxed(),
        ("POST", "experiments/update") => experiments::rename(call).boxed(),
        ("POST", "experiments/delete") => experiments::set_deleted(call, true).boxed(),
        ("POST", "experiments/restore") => experiments::set_deleted(call, false).boxed(),
        ("POST", "experiments/set-experiment-tag") => experiments::set_tag(call).boxed(),
        ("POST", "experiments/delete-experiment-tag") => experiments::delete_tag(call).boxed(),
        ("POST", "runs/create") => runs::create(call).boxed(),
        ("GET", "runs/get") => runs::get(call).boxed(),
        ("POST", "runs/search") => runs::search(call).boxed(),
        ("POST", "runs/update") => runs::update(call).boxed(),
        ("POST", "runs/delete") => runs::set_deleted(call, true).boxed(),
        ("POST", "runs/restore") => runs::set_deleted(call, false).boxed(),
        ("POST", "runs/log-metric") => logging::metric(call).boxed(),
        ("POST", "runs/log-parameter") => logging::parameter(call).boxed(),
        ("POST", "runs/log-batch") => logging::batch(call).boxed(),
        ("POST", "runs/set-tag") => logging::set_tag(call).boxed(),
        ("POST", "runs/delete-tag") => logging::delete_tag(call).boxed(),
        ("POST", "runs/log-inputs") => logging::inputs(call).boxed(),
        ("POST", "runs/outputs") => logging::outputs(call).boxed(),
        ("POST", "runs/log-model") => logging::model(call).boxed(),
        ("GET", "metrics/get-history") => logging::history(call).boxed(),
        ("GET", "artifacts/list") => artifacts::list_of_run(call).boxed(),
        ("POST", "logged-models") => logged_models::create(call).boxed(),
        ("POST", "logged-models/search") => logged_models::search(call).boxed(),
        ("POST", "registered-models/create") => registry::create(call).boxed(),
        ("GET", "registered-models/get") => registry::get(call).boxed(),
        ("GET", "registered-models/search") => registry::search(call).boxed(),
        ("POST", "registered-models/rename") => registry::rename(call).boxed(),
        ("PATCH", "registered-models/update") => registry::update(call).boxed(),
        ("DELETE", "registered-models/delete") => registry::delete(call).boxed(),
        ("POST", "registered-models/set-tag") => registry::set_tag(call).boxed(),
        ("DELETE", "registered-models/delete-tag") => registry::delete_tag(call).boxed(),
        ("GET", "registered-models/alias") => versions::get_by_alias(call).boxed(),
        ("POST", "registered-models/alias") => versions::set_alias(call).boxed(),
        ("DELETE", "registered-models/alias") => versions::delete_alias(call).boxed(),
        ("GET" | "POST", "registered-models/get-latest-versions") => versions::get_latest(call).boxed(),
        ("POST", "model-versions/create") => versions::create(call).boxed(),
        ("GET", "model-versions/get") => versions::get(call).boxed(),
        ("GET", "model-versions/get-download-uri") => versions::download_uri(call).boxed(),
        ("GET", "model-versions/search") => versions::search(call).boxed(),
        ("PATCH", "model-versions/update") => versions::update(call).boxed(),
        ("POST", "model-versions/transition-stage") => versions::set_stage(call).boxed(),
        ("DELETE", "model-versions/delete") => versions::delete(call).boxed(),
        ("POST", "model-versions/set-tag") => versions::set_tag(call).boxed(),
        ("DELETE", "model-versions/delete-tag") => versions::delete_tag(call).boxed(),
        _ => match (method, route.splitn(4, '/').collect::<Vec<_>>().as_slice()) {
            ("GET", &["logged-models", id]) => logged_models::get(call, id).boxed(),
            ("PATCH", &["logged-models", id]) => logged_models::finalize(call, id).boxed(),
            ("DELETE", &["logged-models", id]) => logged_models::delete(call, id).boxed(),
            ("POST", &["logged-models", id, "params"]) => logged_models::set_params(call, id).boxed(),
            ("PATCH", &["logged-models", id, "tags"]) => logged_models::set_tags(call, id).boxed(),
            ("DELETE", &["logged-models", id, "tags", key]) => logged_models::delete_tag(call, id, key).boxed(),
            _ => return None,
        },
    })
}
