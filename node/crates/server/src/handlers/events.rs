//! Streams events of the cluster as server-sent events. A client that is too slow receives the number of events that
//! it missed.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::response::Sse;
use axum::response::sse::{Event, KeepAlive};
use futures::Stream;
use tokio::sync::broadcast::error::RecvError;

use crate::auth::rights::{Level, Rights};
use crate::error::ValidQuery;
use crate::state::RouterState;
use api::job::JobStatus;
use api::{EventInfo, EventQuery};
use daemon::{NodeHandle, NodeNews};

/// Interval of comments in the stream. They show proxies and clients that the connection is alive.
pub(crate) const KEEP_ALIVE: Duration = Duration::from_secs(15);

pub(crate) async fn events(
    shared: RouterState,
    rights: Arc<Rights>,
    ValidQuery(query): ValidQuery<EventQuery>,
) -> Sse<impl Stream<Item = Result<Event, Infallible>>> {
    let news = shared.api.node.news();
    let node = shared.api.node;
    let is_wanted = move |job: &str| job.starts_with(&query.job) && (job.is_empty() || is_visible(&node, &rights, job));
    let stream =
        futures::stream::unfold((news, shared.closing, is_wanted), async |(mut news, mut closing, is_wanted)| {
            loop {
                let received = tokio::select! {
                    _ = closing.wait_for(|&closing| closing) => return None,
                    received = news.recv() => received,
                };
                let event = match received {
                    Ok(news) => event_info(news),
                    Err(RecvError::Lagged(missed)) => EventInfo {
                        kind: "missed".to_owned(),
                        text: format!("{missed} events were skipped because the client reads too slowly"),
                        ..EventInfo::default()
                    },
                    Err(RecvError::Closed) => return None,
                };
                if !is_wanted(&event.job) {
                    continue;
                }
                let sse_event = Event::default().event(event.kind.clone()).json_data(&event).unwrap_or_default();
                return Some((Ok(sse_event), (news, closing, is_wanted)));
            }
        });
    Sse::new(stream).keep_alive(KeepAlive::new().interval(KEEP_ALIVE))
}

/// Whether the caller can read a job now. Its project may have been closed since the stream began.
fn is_visible(node: &NodeHandle, rights: &Rights, job: &str) -> bool {
    let Ok(policy) = node.policy() else { return false };
    let submitted = || node.group(job.parse::<proto::JobId>().ok()?.group).ok()??.submitted;
    policy.reads_all(&rights.actor)
        || submitted().is_some_and(|it| policy.check(&rights.actor, &it.spec.project, Level::Read).is_ok())
}

fn event_info(news: NodeNews) -> EventInfo {
    let empty = EventInfo::default();
    match news {
        NodeNews::Job { job, state } => {
            let text = JobStatus::from(state).as_str().to_owned();
            EventInfo { kind: "job".to_owned(), job, text, ..empty }
        }
        NodeNews::GroupsChanged => {
            EventInfo { kind: "changed".to_owned(), text: "jobs were submitted or marked".to_owned(), ..empty }
        }
        NodeNews::NodeUp { node } => EventInfo { kind: "node".to_owned(), node, text: "up".to_owned(), ..empty },
        NodeNews::NodeDown { node } => EventInfo { kind: "node".to_owned(), node, text: "down".to_owned(), ..empty },
        NodeNews::TookOver { group } => {
            let text = "this node is the new coordinator of the job".to_owned();
            EventInfo { kind: "take_over".to_owned(), job: group, text, ..empty }
        }
        NodeNews::Notice { text } => EventInfo { kind: "notice".to_owned(), text, ..empty },
    }
}
