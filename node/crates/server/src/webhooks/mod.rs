//! Webhooks: their handlers, and the requests to their receivers. All nodes store the webhooks.
//! `controller.rs` decides when they are called.

pub(crate) mod controller;
mod storage_risks;

use std::time::{Duration, SystemTime};

use api::Done;
use api::error::{ErrorBody, ErrorCode};
use api::page::{JobAlert, Webhook, WebhookFormat, Webhooks};
use axum::Json;
use axum::http::header::{CONTENT_TYPE, RETRY_AFTER};
use axum::http::{HeaderMap, StatusCode, Uri};
use daemon::NodeHandle;
use objects::http;
use serde_json::{Value, json};

use crate::documents::UserCollection;
use crate::done::{To, done};
use crate::error::{ApiResult, Path, ValidJson};
use crate::route::{Right, Route};

pub(crate) static WEBHOOKS: UserCollection<Webhook> = UserCollection::new("webhook", 50);
const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
pub(crate) enum SendError {
    #[error("the receiver responded with {0}")]
    Status(StatusCode),
    #[error("the receiver responded with {status}, and asks for a pause of {} s", pause.as_secs())]
    Busy { status: StatusCode, pause: Duration },
    #[error("the receiver did not respond within {} s", TIMEOUT.as_secs())]
    Timeout,
    #[error("the receiver cannot be reached: {0}")]
    Connect(String),
}

impl SendError {
    /// The pause that the receiver has asked for.
    #[must_use]
    pub(crate) fn retry_after(&self) -> Option<Duration> {
        if let Self::Busy { pause, .. } = self { Some(*pause) } else { None }
    }

    /// Whether another try would get the same answer.
    #[must_use]
    pub(crate) fn is_final(&self) -> bool {
        matches!(self, Self::Status(status) if !status.is_server_error() && *status != StatusCode::TOO_MANY_REQUESTS)
    }
}

pub(crate) async fn list(node: NodeHandle) -> ApiResult<Webhooks> {
    Ok(Json(Webhooks { webhooks: WEBHOOKS.list(&node)? }))
}

/// A reminder for the person who removes a node. Its owner may have added a webhook that sends data to them.
pub(crate) fn reminder(node: &NodeHandle) -> Option<&'static str> {
    let has_webhooks = WEBHOOKS.list(node).is_ok_and(|webhooks| !webhooks.is_empty());
    has_webhooks.then_some("webhooks that were added on it still receive messages, so check: fnode webhook list")
}

pub(crate) async fn add(node: NodeHandle, Path(name): Path<String>, webhook: ValidJson<Webhook>) -> ApiResult<Done> {
    let _turn = crate::turns::take(&node, "webhooks").await?;
    WEBHOOKS.check_new(&node, &name)?;
    put(node, Path(name), webhook).await
}

pub(crate) async fn change(
    node: NodeHandle,
    Path(name): Path<String>,
    ValidJson(changes): ValidJson<api::FieldChanges>,
) -> ApiResult<Done> {
    let _turn = crate::turns::take(&node, "webhooks").await?;
    let webhook = changes.applied_to(&WEBHOOKS.get(&node, &name)?)?;
    put(node, Path(name), ValidJson(webhook)).await
}

pub(crate) async fn put(
    node: NodeHandle,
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
    WEBHOOKS.put(&node, &name, &webhook).await
}

pub(crate) async fn remove(node: NodeHandle, Path(name): Path<String>) -> ApiResult<Done> {
    WEBHOOKS.remove(&node, &name).await
}

pub(crate) async fn test(node: NodeHandle, Path(name): Path<String>) -> ApiResult<Done> {
    let webhook = WEBHOOKS.get(&node, &name)?;
    let text = format!("This is a test of the webhook {name} from node {}.", node.name());
    let body = body(webhook.format, &text, json!({ "event": "test" }));
    let failed = |error: SendError| {
        let is_busy = matches!(error, SendError::Busy { .. } | SendError::Status(StatusCode::TOO_MANY_REQUESTS));
        let hint = if is_busy { "try again later" } else { "check the URL of the webhook" };
        ErrorBody::new(ErrorCode::Conflict, error.to_string(), hint)
    };
    send(&webhook.url, body).await.map_err(failed)?;
    Ok(Json(Done {
        action: "test".to_owned(),
        done: format!("webhook {name} has received a message"),
        ..Done::default()
    }))
}

pub(crate) fn alert_route() -> Route {
    let summary = "Send an alert about a job to the webhooks";
    Route::new(axum::http::Method::POST, "/jobs/{id}/alerts", Right::JobUser, summary, alert)
        .internal()
        .takes::<JobAlert>()
        .at_most(64 << 10)
        .gives::<Done>()
}

async fn alert(node: NodeHandle, Path(id): Path<String>, ValidJson(alert): ValidJson<JobAlert>) -> ApiResult<Done> {
    let id = crate::lookup::job_id(&node, &id).await?;
    // An alert leaves no trace, so a repeated one may have been sent. Nobody listens while the node shuts down.
    if !crate::repeats::is_repeated() {
        let _ = node.alerts().send((id, alert));
    }
    Ok(done("alert", To::Job(id), format!("the webhooks will get the alert of job {id}")))
}

/// `details` is an object that only the JSON format contains.
pub(crate) fn body(format: WebhookFormat, text: &str, mut details: Value) -> String {
    match format {
        WebhookFormat::Json => {
            details["text"] = text.into();
            details
        }
        // Slack reads <…> as a link or a mention even without its Markdown.
        WebhookFormat::Slack => {
            let text = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
            json!({ "text": text, "mrkdwn": false, "parse": "none", "unfurl_links": false, "unfurl_media": false })
        }
        // A `TextBlock` would read the names of jobs as Markdown.
        WebhookFormat::Teams => json!({
            "type": "message",
            "attachments": [{
                "contentType": "application/vnd.microsoft.card.adaptive",
                "contentUrl": null,
                "content": {
                    "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
                    "type": "AdaptiveCard",
                    "version": "1.4",
                    "body": [{ "type": "RichTextBlock", "inlines": [{ "type": "TextRun", "text": text }] }],
                },
            }],
        }),
    }
    .to_string()
}

pub(crate) async fn send(url: &str, body: String) -> Result<(), SendError> {
    let client = http::client().map_err(|error| SendError::Connect(error.to_string()))?;
    let response = client.post(url).header(CONTENT_TYPE, "application/json").body(body).send();
    let response = tokio::time::timeout(TIMEOUT, response).await.map_err(|_| SendError::Timeout)?;
    let response = response.map_err(|error| SendError::Connect(http::root_cause(&error.without_url())))?;
    match (response.status(), retry_after(response.headers())) {
        (status, _) if status.is_success() => Ok(()),
        (status @ (StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE), Some(pause)) => {
            Err(SendError::Busy { status, pause })
        }
        (status, _) => Err(SendError::Status(status)),
    }
}

/// The header has seconds or a date (RFC 9110, section 10.2.3).
fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?;
    let until_date =
        || Some(httpdate::parse_http_date(text).ok()?.duration_since(SystemTime::now()).unwrap_or_default());
    text.parse().ok().map(Duration::from_secs).or_else(until_date)
}
