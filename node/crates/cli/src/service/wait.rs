//! Waits until a revision gets its share of the requests, and explains why if it fails. Ctrl-C ends only the command.

use std::collections::BTreeSet;
use std::time::Duration;

use super::details;
use crate::follow::{interruptible, is_passing, reconnect};
use crate::output::{for_people, say, serde_text};
use api::service::{ReplicaInfo, ReplicaState, ServiceDetails, ServiceStatus};
use client::error::ClientError;
use client::{Client, segment};

/// The pause between two requests doubles from the first value to the second.
const PAUSE_MIN: Duration = Duration::from_millis(25);
const PAUSE_MAX: Duration = Duration::from_millis(400);
/// Number of lines that are shown from the log of a failed replica.
const LOG_LINES: u32 = 30;
pub(super) const PREPARING: &str = "it gets its files, and installs its requirements if it has any (see --no-env)";

pub enum Waited {
    Ready(Box<ServiceDetails>),
    /// The reason was printed.
    Failed,
    Interrupted,
}

#[derive(Debug, PartialEq)]
enum Readiness<'a> {
    Ready,
    Waiting(String),
    Failed { reason: String, replica: Option<&'a ReplicaInfo> },
}

/// `changed` is the response to the request that has changed the service.
pub async fn wait_for_revision(
    client: &mut Client,
    changed: ServiceDetails,
    revision: u32,
    is_quiet: bool,
) -> Result<Waited, ClientError> {
    let name = changed.service.name.clone();
    interruptible(poll(client, changed, revision, is_quiet)).await.unwrap_or_else(|| {
        say(&format!("\nfnode: service {name} continues; see it with: fnode service show {name}"));
        Ok(Waited::Interrupted)
    })
}

async fn poll(
    client: &mut Client,
    mut service: ServiceDetails,
    revision: u32,
    is_quiet: bool,
) -> Result<Waited, ClientError> {
    let name = service.service.name.clone();
    let failed = service.replicas.iter().filter(|replica| replica.state == ReplicaState::Failed);
    let failed_before: BTreeSet<String> = failed.map(|replica| replica.job.clone()).collect();
    let (mut pause, mut shown) = (PAUSE_MIN, String::new());
    loop {
        match progress(&service, revision, &failed_before) {
            Readiness::Ready => return Ok(Waited::Ready(Box::new(service))),
            Readiness::Failed { reason, replica } => {
                if let Some(replica) = replica {
                    say_log(client, replica).await;
                }
                say(&format!("fnode: revision {revision} of service {name} failed: {reason}"));
                return Ok(Waited::Failed);
            }
            Readiness::Waiting(text) if !is_quiet && !text.is_empty() && text != shown => {
                say(&format!("fnode: revision {revision}: {text}"));
                (pause, shown) = (PAUSE_MIN, text);
            }
            Readiness::Waiting(_) => {}
        }
        tokio::time::sleep(pause).await;
        pause = PAUSE_MAX.min(pause * 2);
        match details(client, &name).await {
            Err(error) if is_passing(&error) => reconnect(client, error).await?,
            newer => service = newer?,
        }
    }
}

fn progress<'a>(service: &'a ServiceDetails, number: u32, failed_before: &BTreeSet<String>) -> Readiness<'a> {
    let replicas = || service.replicas.iter().filter(move |replica| replica.revision == number);
    let in_state = |state| replicas().find(|replica| replica.state == state && !failed_before.contains(&replica.job));
    let replica = in_state(ReplicaState::Failed);
    let revision = service.revisions.iter().find(|revision| revision.number == number);
    if let Some(revision) = revision.filter(|revision| !revision.rejected.is_empty()) {
        return Readiness::Failed { reason: revision.rejected.clone(), replica };
    }
    let Some(revision) = revision.filter(|revision| revision.percent > 0 || revision.is_shadow) else {
        return Readiness::Failed { reason: "another change has replaced it".to_owned(), replica };
    };
    if service.service.state == ServiceStatus::Stopped {
        return Readiness::Failed { reason: "the service is stopped".to_owned(), replica: None };
    }
    if in_state(ReplicaState::Ready).is_some() {
        let has_share = revision.current_percent >= revision.percent;
        return if has_share { Readiness::Ready } else { Readiness::Waiting("waits for more replicas".to_owned()) };
    }
    if let Some(failed) = replica {
        return Readiness::Failed { reason: failed.reason.clone(), replica };
    }
    match in_state(ReplicaState::Starting).or_else(|| in_state(ReplicaState::Queued)) {
        Some(replica) => Readiness::Waiting(waiting_text(replica)),
        None if service.service.state == ServiceStatus::Idle => Readiness::Ready,
        None => Readiness::Waiting(service.service.reason.clone()),
    }
}

/// Whether a node has taken the replica, but has not started its process yet.
pub(super) fn is_preparing(replica: &ReplicaInfo) -> bool {
    replica.state == ReplicaState::Starting && !replica.node.is_empty() && replica.started_unix_ms.is_none()
}

fn waiting_text(replica: &ReplicaInfo) -> String {
    let place = if replica.node.is_empty() { String::new() } else { format!(" on {}", replica.node) };
    let reason = if replica.reason.is_empty() && is_preparing(replica) { PREPARING } else { replica.reason.as_str() };
    let reason = if reason.is_empty() { String::new() } else { format!(": {reason}") };
    format!("a replica is {}{place}{reason}", serde_text(&replica.state))
}

/// The reason of the failure is printed in any case, so a log that cannot be read is left out.
async fn say_log(client: &mut Client, replica: &ReplicaInfo) {
    let path = format!("/jobs/{}/log?tail={LOG_LINES}", segment(&replica.job));
    let Ok(log) = client.get_bytes(&path).await else { return };
    let log = for_people(&String::from_utf8_lossy(&log), false);
    if !log.trim().is_empty() {
        say(&format!("fnode: the end of the replica's log (fnode logs {}):", replica.job));
        log.lines().for_each(|line| say(&format!("  {line}")));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::service::RevisionInfo;

    fn service(current_percent: u8, states: &[ReplicaState]) -> ServiceDetails {
        let replica = |(index, state): (usize, &ReplicaState)| ReplicaInfo {
            job: index.to_string(),
            revision: 2,
            state: *state,
            ..ReplicaInfo::default()
        };
        ServiceDetails {
            revisions: vec![RevisionInfo { number: 2, percent: 10, current_percent, ..RevisionInfo::default() }],
            replicas: states.iter().enumerate().map(replica).collect(),
            ..ServiceDetails::default()
        }
    }

    #[test]
    fn a_revision_is_ready_when_it_has_its_share() {
        let none = BTreeSet::new();
        assert!(matches!(progress(&service(0, &[ReplicaState::Ready]), 2, &none), Readiness::Waiting(_)));
        assert_eq!(progress(&service(10, &[ReplicaState::Ready]), 2, &none), Readiness::Ready);
        assert!(matches!(progress(&service(10, &[ReplicaState::Ready]), 1, &none), Readiness::Failed { .. }));
    }

    #[test]
    fn only_new_failures_end_the_wait() {
        let service = service(0, &[ReplicaState::Starting, ReplicaState::Failed]);
        assert!(matches!(progress(&service, 2, &BTreeSet::new()), Readiness::Failed { replica: Some(_), .. }));
        let waiting = Readiness::Waiting("a replica is starting".to_owned());
        assert_eq!(progress(&service, 2, &BTreeSet::from(["1".to_owned()])), waiting);
    }
}
