//! Streams new points of a metric as server-sent events. The job may run on any node. The stream ends with the job.

use std::convert::Infallible;
use std::time::Duration;

use axum::http::HeaderMap;
use axum::response::Sse;
use axum::response::sse::{Event, KeepAlive};
use futures::Stream;
use proto::JobId;
use tokio::sync::watch;

use super::track::metric_series;
use crate::error::{ApiError, Path, ValidQuery};
use crate::handlers::events::KEEP_ALIVE;
use crate::lookup::{has_ended, job_id, job_records};
use crate::state::RouterState;
use api::error::{ErrorBody, ErrorCode};
use api::track::FollowQuery;
use daemon::NodeHandle;
use daemon::jobs::results::reported;
use metrics::PointSelection;

/// Interval between two requests for new points. The request may go to another node.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// A client that follows a metric.
struct Following {
    node: NodeHandle,
    job: JobId,
    key: String,
    after: u64,
    closing: watch::Receiver<bool>,
    is_over: bool,
}

pub(crate) async fn follow(
    shared: RouterState,
    Path((id, key)): Path<(String, String)>,
    ValidQuery(query): ValidQuery<FollowQuery>,
    headers: HeaderMap,
) -> Result<Sse<impl Stream<Item = Result<Event, Infallible>>>, ApiError> {
    let node = shared.api.node.clone();
    let job = job_id(&node, &id).await?;
    job_records(&node, job).await?;
    // A browser that reconnects sends the id of the last event that it received.
    let resumed = headers.get("last-event-id").and_then(|id| id.to_str().ok()?.parse().ok());
    let after = resumed.unwrap_or(query.after);
    let following = Following { node, job, key, after, closing: shared.closing, is_over: false };
    let stream = futures::stream::unfold(following, async |mut following| {
        let event = following.next().await?;
        Some((Ok(event), following))
    });
    Ok(Sse::new(stream).keep_alive(KeepAlive::new().interval(KEEP_ALIVE)))
}

impl Following {
    /// The next points. `None` if there will be no more.
    async fn next(&mut self) -> Option<Event> {
        while !self.is_over {
            // The state of the job is read before the points. If the job has ended, the points are then complete.
            let (group, job) = job_records(&self.node, self.job).await.ok()?;
            let ended = has_ended(self.job, &group, job.as_ref());
            let cut = PointSelection { after: self.after, points: reported::POINTS_MAX as u32, every: true };
            match self.node.jobs().series(self.job, &self.key, cut).await {
                Ok(Some(page)) if page.count < self.after => {
                    // The job has a new attempt, which logs the metric from the beginning.
                    self.after = 0;
                    return Some(Event::default().id("0").event("restart").data("{}"));
                }
                Ok(Some(page)) if !page.points.is_empty() => {
                    self.after += page.points.len() as u64;
                    let series = metric_series(self.key.clone(), &page);
                    return Some(Event::default().id(self.after.to_string()).json_data(&series).unwrap_or_default());
                }
                Ok(_) => {}
                Err(error) => {
                    self.is_over = true;
                    let body = ErrorBody::new(ErrorCode::Unreachable, error.to_string(), "");
                    return Some(Event::default().event("error").json_data(&body).unwrap_or_default());
                }
            }
            if ended {
                return None;
            }
            tokio::select! {
                _ = self.closing.wait_for(|&closing| closing) => return None,
                () = tokio::time::sleep(LOOK_EVERY) => {}
            }
        }
        None
    }
}
