//! Webhooks: their handlers, and the task that calls them when jobs start or end. All nodes store the webhooks. The
//! coordinator of a job sends its events, so that each is sent once. Unsent events are lost if that node stops.

use std::collections::BTreeMap;
use std::time::Duration;

use api::Done;
use api::error::{ErrorBody, ErrorCode};
use api::job::{JobLine, JobStatus};
use api::page::{Webhook, WebhookEvent, WebhookFormat, Webhooks};
use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{Request, StatusCode, Uri};
use daemon::spawn;
use daemon::{NodeHandle, Transition, unix_ms};
use hyper_rustls::HttpsConnectorBuilder;
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use proto::JobId;
use serde_json::{Value, json};
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::mpsc;

use crate::describe;
use crate::documents::Collection;
use crate::error::{ApiError, ApiResult, Path, ValidJson};
use crate::lookup::{job_records, view};
use crate::state::RouterState;

static WEBHOOKS: Collection<Webhook> = Collection::new("webhook", 50);
/// Maximum number of unsent events of each webhook. Further ones are dropped.
const QUEUE_MAX: usize = 256;
const TIMEOUT: Duration = Duration::from_secs(10);
/// Seconds to wait before each try.
const PAUSES_S: [u64; 4] = [0, 1, 10, 60];

#[derive(Debug, thiserror::Error)]
enum SendError {
    #[error("the receiver responded with {0}")]
    Status(StatusCode),
    #[error("the receiver did not respond within {} s", TIMEOUT.as_secs())]
    Timeout,
    #[error("the receiver cannot be reached: {0}")]
    Connect(String),
}

pub(crate) async fn list(State(RouterState { api, .. }): State<RouterState>) -> ApiResult<Webhooks> {
    Ok(Json(Webhooks { webhooks: WEBHOOKS.list(&api.node)? }))
}

/// A reminder for the person who removes a node. Its owner may have added a webhook that sends data to them.
pub(crate) fn reminder(node: &NodeHandle) -> Option<&'static str> {
    let has_webhooks = WEBHOOKS.list(node).is_ok_and(|webhooks| !webhooks.is_empty());
    has_webhooks.then_some("; webhooks that were added on it still receive messages, so check: fnode webhook list")
}

pub(crate) async fn put(
    State(RouterState { api, .. }): State<RouterState>,
    Path(name): Path<String>,
    ValidJson(webhook): ValidJson<Webhook>,
) -> ApiResult<Done> {
    if !webhook.url.parse::<Uri>().is_ok_and(|url| matches!(url.scheme_str(), Some("http" | "https"))) {
        return Err(ErrorBody::bad_input("the URL is not valid", "it must start with https:// or http://").into());
    }
    if webhook.events.is_empty() {
        return Err(ErrorBody::bad_input("the webhook has no events", "choose at least one").into());
    }
    if !webhook.project.is_empty() {
        crate::auth::rights::require(&webhook.project, crate::auth::rights::Level::Read)?;
    }
    WEBHOOKS.put(&api.node, &name, &webhook).await
}

pub(crate) async fn remove(
    State(RouterState { api, .. }): State<RouterState>,
    Path(name): Path<String>,
) -> ApiResult<Done> {
    WEBHOOKS.remove(&api.node, &name).await
}

pub(crate) async fn test(
    State(RouterState { api, .. }): State<RouterState>,
    Path(name): Path<String>,
) -> ApiResult<Done> {
    let webhook = WEBHOOKS.get(&api.node, &name)?;
    let text = format!("This is a test of the webhook {name} from node {}.", api.node.name());
    let body = body(webhook.format, &text, json!({ "event": "test" }));
    let failed =
        |error: SendError| ErrorBody::new(ErrorCode::Conflict, error.to_string(), "check the URL of the webhook");
    send(&webhook.url, body).await.map_err(failed)?;
    Ok(Json(Done {
        action: "test".to_owned(),
        done: format!("webhook {name} has received a message"),
        ..Done::default()
    }))
}

/// Calls the webhooks until the node shuts down. Each has its own queue, so that a slow one does not delay the others.
pub(crate) async fn run(node: NodeHandle) {
    let mut transitions = node.transitions();
    let mut queues = BTreeMap::new();
    loop {
        match transitions.recv().await {
            Ok(transition) => {
                if let Err(error) = enqueue(&node, transition, &mut queues).await {
                    tracing::debug!(error = error.0.message, "cannot read a job for webhooks");
                }
            }
            Err(RecvError::Lagged(_)) if queues.is_empty() => {}
            Err(RecvError::Lagged(missed)) => tracing::warn!(missed, "too many jobs ended at once for the webhooks"),
            Err(RecvError::Closed) => return,
        }
    }
}

/// The URL and the body of the unsent requests, by the name of the webhook.
type Queues = BTreeMap<String, mpsc::Sender<(String, String)>>;

async fn enqueue(node: &NodeHandle, transition: Transition, queues: &mut Queues) -> Result<(), ApiError> {
    let webhooks = WEBHOOKS.list(node)?;
    queues.retain(|name, _| webhooks.contains_key(name));
    if webhooks.is_empty() {
        return Ok(());
    }
    let (Transition::Started(group) | Transition::Ended(group)) = transition;
    let id = JobId::only(group);
    let ((group, record), (_, names)) = (job_records(node, id).await?, view(node).await?);
    let Some(submitted) = group.submitted.as_ref().filter(|submitted| submitted.spec.parent.is_none()) else {
        return Ok(());
    };
    let job = describe::job_line(id, &group, record.as_ref(), 0, &names).unwrap_or_default();
    let event = match (transition, job.state) {
        (Transition::Started(_), _) => WebhookEvent::Started,
        (_, JobStatus::Completed) => WebhookEvent::Completed,
        (_, JobStatus::Stopped) => WebhookEvent::Stopped,
        _ if crate::pipelines::describe::is_skipped(node, id.group, &submitted.spec)? => return Ok(()),
        _ => WebhookEvent::Failed,
    };
    let text = sentence(event, &describe::brief(id, &submitted.spec).name, &job);
    let fits = |wanted: &str, value: &str| wanted.is_empty() || wanted == value;
    // Anybody with a node can add a webhook, so a closed project is reported only to one that names it.
    let is_closed = node.policy()?.closed.contains(&job.project);
    for (name, webhook) in webhooks.into_iter().filter(|(_, webhook)| !(is_closed && webhook.project.is_empty())) {
        if webhook.events.contains(&event) && fits(&webhook.project, &job.project) && fits(&webhook.user, &job.user) {
            let body = body(webhook.format, &text, json!({ "event": event, "job": job }));
            if queues
                .entry(name.clone())
                .or_insert_with(|| spawn_sender(name.clone()))
                .try_send((webhook.url, body))
                .is_err()
            {
                tracing::warn!(webhook = name, job = job.id, "an event was dropped because too many are unsent");
            }
        }
    }
    Ok(())
}

fn spawn_sender(name: String) -> mpsc::Sender<(String, String)> {
    let (queue, mut requests) = mpsc::channel::<(String, String)>(QUEUE_MAX);
    spawn::task(async move {
        while let Some((url, body)) = requests.recv().await {
            for pause in PAUSES_S {
                tokio::time::sleep(Duration::from_secs(pause)).await;
                if requests.is_closed() {
                    return;
                }
                let Err(error) = send(&url, body.clone()).await else { break };
                tracing::warn!(webhook = name, "cannot call a webhook: {error}");
                if matches!(error, SendError::Status(status) if !status.is_server_error() && status != StatusCode::TOO_MANY_REQUESTS)
                {
                    break;
                }
            }
        }
    });
    queue
}

fn sentence(event: WebhookEvent, name: &str, job: &JobLine) -> String {
    let duration = job.duration_ms(unix_ms()).map(|ms| humantime::format_duration(Duration::from_secs(ms / 1_000)));
    let after = duration.map(|duration| format!(" after {duration}")).unwrap_or_default();
    let what = match (event, &job.array) {
        (WebhookEvent::Started, _) => "has started".to_owned(),
        (_, Some(jobs)) => {
            format!("has ended: {} completed, {} failed, {} stopped", jobs.completed, jobs.failed, jobs.stopped)
        }
        (WebhookEvent::Completed, _) => format!("has completed{after}"),
        (WebhookEvent::Stopped, _) => format!("was stopped{after}"),
        (WebhookEvent::Failed, _) => {
            format!("has failed{after}: {}", job.ending.as_ref().map_or("", |ending| &ending.text))
        }
    };
    format!("Job \"{name}\" of {} in project {} {what}. Details: fnode job show {}", job.user, job.project, job.id)
}

/// `details` is an object that only the JSON format contains.
fn body(format: WebhookFormat, text: &str, mut details: Value) -> String {
    match format {
        WebhookFormat::Json => {
            details["text"] = text.into();
            details
        }
        // Slack would read <…> as a link or a mention.
        WebhookFormat::Slack => json!({ "text": text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;") }),
        WebhookFormat::Teams => json!({
            "type": "message",
            "attachments": [{
                "contentType": "application/vnd.microsoft.card.adaptive",
                "content": {
                    "type": "AdaptiveCard",
                    "version": "1.4",
                    "body": [{ "type": "TextBlock", "text": text, "wrap": true }],
                },
            }],
        }),
    }
    .to_string()
}

async fn send(url: &str, body: String) -> Result<(), SendError> {
    let failed = |error: &dyn std::error::Error| {
        let cause = std::iter::successors(Some(error), |error| (*error).source()).last();
        SendError::Connect(cause.map(ToString::to_string).unwrap_or_default())
    };
    let request = Request::post(url).header("content-type", "application/json").body(Body::from(body));
    let request = request.map_err(|error| failed(&error))?;
    let client = Client::builder(TokioExecutor::new());
    let response = if request.uri().scheme_str() == Some("http") {
        client.build_http().request(request)
    } else {
        let connector = HttpsConnectorBuilder::new().with_native_roots().map_err(|error| failed(&error))?;
        client.build(connector.https_only().enable_http1().build()).request(request)
    };
    let response = tokio::time::timeout(TIMEOUT, response).await.map_err(|_| SendError::Timeout)?;
    match response.map_err(|error| failed(&error))?.status() {
        status if status.is_success() => Ok(()),
        status => Err(SendError::Status(status)),
    }
}
