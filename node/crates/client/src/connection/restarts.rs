//! A job outlives its daemon, so a command in a job waits for the next daemon and sends its request again. It marks a
//! request that may have arrived before, and the daemon makes sure that nothing is done twice (`server/src/repeats.rs`).
//! The Python package has the same rules in `_restarts.py`.

use std::path::Path;
use std::time::{Duration, Instant};

use api::error::ErrorCode;
use api::http::{REPEATED_HEADER, REQUEST_HEADER};
use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::HeaderMap;
use hyper::body::Incoming;
use hyper::header::HeaderValue;
use proto::GroupId;

use super::CLOSED;
use super::Variables;
use crate::Client;
use crate::error::ClientError;
use crate::report;

/// Maximum wait for the job's own daemon. A job cannot end without that daemon, so it gains nothing by failing early.
const DAEMON_WAIT_MAX: Duration = Duration::from_hours(1);
/// Maximum wait for another node that has the requested files. They may be lost for good.
const PEER_WAIT_MAX: Duration = Duration::from_mins(1);
/// A request that loses more connections than this probably ends them itself.
const LOST_CONNECTIONS_MAX: u32 = 20;
/// The pause doubles from the first of these times to the second.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// A shorter wait is not reported.
const QUIET_FOR: Duration = Duration::from_secs(5);

/// Whether this process belongs to a job of the node in `home`. A job may also name a directory that no node has used.
pub(super) fn is_in_job(home: &Path, variables: Variables<'_>) -> bool {
    variables("FNODE_ATTEMPT").is_some()
        && variables("FNODE_HOME").is_some_and(|own| Path::new(&own) == home)
        && home.join("run").is_dir()
}

/// What the daemon learns about a request of a job.
#[derive(Clone, Copy)]
pub(super) struct RequestTry {
    id: GroupId,
    is_repeated: bool,
}

impl RequestTry {
    pub(super) fn add_to(self, headers: &mut HeaderMap) {
        headers.insert(REQUEST_HEADER, HeaderValue::try_from(self.id.to_string()).expect("an id is printable"));
        if self.is_repeated {
            headers.insert(REPEATED_HEADER, HeaderValue::from_static("1"));
        }
    }
}

/// The tries of one request.
#[derive(Default)]
pub(crate) struct RestartWait {
    id: Option<GroupId>,
    may_have_arrived: bool,
    lost_connections: u32,
    failing_since: Option<Instant>,
    /// Since when the daemon has answered only that it cannot reach another node.
    unreachable_since: Option<Instant>,
    is_reported: bool,
}

impl RestartWait {
    pub(super) fn request(&mut self) -> RequestTry {
        let now = || std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
        let id = *self.id.get_or_insert_with(|| GroupId::v7(now(), rand::random()));
        RequestTry { id, is_repeated: self.may_have_arrived }
    }

    /// Returns true after a pause if the request should be sent again, and false at once if `error` is final.
    pub(crate) async fn pause(&mut self, client: &Client, error: &ClientError) -> bool {
        if !client.is_in_job || !self.is_passing(error) {
            return false;
        }
        let waited = self.failing_since.get_or_insert_with(Instant::now).elapsed();
        if waited >= DAEMON_WAIT_MAX {
            return false;
        }
        if waited >= QUIET_FOR && !std::mem::replace(&mut self.is_reported, true) {
            report::note(&match self.unreachable_since {
                None => "the daemon does not answer; waiting for it for up to 1h".to_owned(),
                Some(_) => "a node with the files does not answer; waiting for it for up to 1m".to_owned(),
            });
        }
        tokio::time::sleep(waited.clamp(PAUSE_MIN, PAUSE_MAX)).await;
        true
    }

    fn is_passing(&mut self, error: &ClientError) -> bool {
        if error.has_code(ErrorCode::Unreachable) {
            return self.unreachable_since.get_or_insert_with(Instant::now).elapsed() < PEER_WAIT_MAX;
        }
        self.unreachable_since = None;
        match error {
            // A daemon that starts on its old port has a new token, and so looks like another program.
            ClientError::NoDaemon(_) | ClientError::Stranger { .. } => true,
            // A new socket is closed to other users for a moment.
            ClientError::NotMine(_) => self.failing_since.is_some(),
            ClientError::Broken { what, .. } if what.starts_with(CLOSED) => {
                self.may_have_arrived = true;
                self.lost_connections += 1;
                self.lost_connections <= LOST_CONNECTIONS_MAX
            }
            error if error.has_code(ErrorCode::ShuttingDown) => {
                self.may_have_arrived = true;
                true
            }
            _ => false,
        }
    }
}

/// The content of a blob. In a job, it continues after a restart of the daemon.
pub struct Download {
    route: String,
    body: Incoming,
    /// The number of bytes that the caller has, and the number that this response has brought.
    delivered: u64,
    received: u64,
    wait: RestartWait,
}

impl Download {
    pub async fn open(client: &mut Client, route: &str) -> Result<Self, ClientError> {
        let body = client.open(route).await?.into_body();
        Ok(Self { route: route.to_owned(), body, delivered: 0, received: 0, wait: RestartWait::default() })
    }

    /// The next bytes, or `None` at the end.
    pub async fn next(&mut self, client: &mut Client) -> Result<Option<Bytes>, ClientError> {
        loop {
            let data = match self.body.frame().await {
                None => return Ok(None),
                Some(Ok(frame)) => frame.into_data().unwrap_or_default(),
                Some(Err(_)) => {
                    let error = client.broken(format!("{CLOSED} while it sent a file"));
                    if !self.wait.pause(client, &error).await {
                        return Err(error);
                    }
                    self.body = client.open(&self.route).await?.into_body();
                    self.received = 0;
                    continue;
                }
            };
            let known = self.delivered.saturating_sub(self.received);
            self.received += data.len() as u64;
            if self.received > self.delivered {
                self.delivered = self.received;
                return Ok(Some(data.slice(known as usize..)));
            }
        }
    }
}
