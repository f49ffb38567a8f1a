//! Streams events of the cluster as server-sent events. A client that is too slow receives the number of events that
//! it missed.

use std::convert::Infallible;
use std::time::Duration;

use axum::extract::State;
use axum::response::Sse;
use axum::response::sse::{Event, KeepAlive};
use futures::Stream;
use tokio::sync::broadcast::error::RecvError;

use crate::error::ValidQuery;
use crate::routes::Shared;
use api::job::JobStatus;
use api::{EventInfo, EventQuery};
use daemon::NodeNews;

/// Interval of comments in the stream. They show proxies and clients that the connection is alive.
pub(crate) const KEEP_ALIVE: Duration = Duration::from_secs(15);

pub(crate) async fn events(
    State(shared): State<Shared>,
    ValidQuery(query): ValidQuery<EventQuery>,
) -> Sse<impl Stream<Item = Result<Event, Infallible>>> {
    let news = shared.api.node.news();
    let stream = futures::stream::unfold((news, shared.closing, query), async |(mut news, mut closing, query)| {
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
            if !query.job.is_empty() && !event.job.starts_with(&query.job) {
                continue;
            }
            let sse_event = Event::default().event(event.kind.clone()).json_data(&event).unwrap_or_default();
            return Some((Ok(sse_event), (news, closing, query)));
        }
    });
    Sse::new(stream).keep_alive(KeepAlive::new().interval(KEEP_ALIVE))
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
