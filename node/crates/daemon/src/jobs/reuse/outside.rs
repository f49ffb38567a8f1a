//! Checks before a hit that the data which a job has read outside of its directory is still the same.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use proto::blob::{os_path, path_text};
use proto::record::JobRecord;
use proto::reuse::records;
use proto::reuse::trace::{OutsideFact, TraceSummary};
use proto::{GroupSpec, JobId, NodeId};

use super::traces::read_list;
use crate::error::{NodeError, blocking};
use crate::jobs::Jobs;
use crate::jobs::accounts::with_rights_of;
use crate::jobs::environments::installed::{connected, home_of};
use crate::peer_messages::payloads::OutsideCheck;
use crate::peer_requests::PeerCall;

/// A million files on a network file system take this long.
const CHECK_MAX: Duration = Duration::from_secs(100);
/// Each job checks at most this many of the newest results. Data seldom returns to an older state.
const CHECKS_MAX: usize = 8;

/// What the nodes have answered for the jobs of one group: the first path that has changed, or `None` for no answer.
#[derive(Default)]
pub(super) struct OutsideSurvey {
    answers: BTreeMap<OutsideCheck, Option<Option<String>>>,
    checks_left: usize,
}

impl OutsideSurvey {
    pub(super) fn begin_job(&mut self) {
        self.checks_left = CHECKS_MAX;
    }

    /// Why a job of `spec` could find other data than the earlier job has found.
    pub(super) async fn change(
        &mut self,
        jobs: &Arc<Jobs>,
        spec: &GroupSpec,
        (job, record): (JobId, &JobRecord),
    ) -> Result<Option<String>, NodeError> {
        let Some(trace) = TraceSummary::of(record).filter(|trace| trace.outside.1 > 0) else { return Ok(None) };
        let check = OutsideCheck { facts: trace.outside, home: trace.home, user: spec.user.clone() };
        if !self.answers.contains_key(&check) && self.checks_left > 0 {
            self.checks_left -= 1;
            let nodes = checking_nodes(jobs, spec, record.counted().map(|(key, _)| key.worker)).await?;
            let answers = join_all(nodes.into_iter().map(|node| ask(jobs, node, check.clone()))).await;
            // One node that agrees could give the same result.
            self.answers.insert(check.clone(), answers.into_iter().flatten().min());
        }
        Ok(match self.answers.get(&check).and_then(Option::as_ref) {
            Some(changed) => changed.as_ref().map(|path| format!("{path} differs from job {job}")),
            None => Some(format!("no node could check the data that job {job} has read outside of its directory")),
        })
    }
}

/// The origin's node alone, if the new job could run there. It has seen the data, also on its own disks.
async fn checking_nodes(jobs: &Jobs, spec: &GroupSpec, origin: Option<NodeId>) -> Result<Vec<NodeId>, NodeError> {
    let mut spec = spec.clone();
    // Nodes may not have looked for these paths yet. One that lacks them fails the check.
    spec.requirement.data.clear();
    let mut nodes = connected(jobs, Some(&spec)).await?;
    if nodes.is_empty() {
        nodes = connected(jobs, None).await?;
    }
    Ok(origin.filter(|origin| nodes.contains(origin)).map_or(nodes, |origin| vec![origin]))
}

async fn ask(jobs: &Arc<Jobs>, node: NodeId, check: OutsideCheck) -> Option<Option<String>> {
    if node == jobs.context.me {
        return check_here(jobs, check).await;
    }
    PeerCall::check_outside(check).within(CHECK_MAX).send(&jobs.context, node).await.ok()
}

/// The first path that differs on this node. The outer `None` means that it cannot tell.
pub(crate) async fn check_here(jobs: &Arc<Jobs>, check: OutsideCheck) -> Option<Option<String>> {
    let compare = async {
        let list = read_list(jobs, check.facts).await?;
        let jobs = jobs.clone();
        blocking(move || {
            let home = resolved_home(&jobs, &check.user);
            let compared =
                with_rights_of(jobs.accounts.of(&check.user).as_ref(), || first_change(&check, &home, &list));
            compared.flatten().map_err(|error| NodeError::Invalid(error.to_string()))
        })
        .await
    };
    let result = tokio::time::timeout(CHECK_MAX, compare).await.unwrap_or(Err(NodeError::Timeout));
    result.inspect_err(|error| tracing::info!(%error, "cannot check the data that a job has read")).ok()
}

/// A path in the origin's home may have come from `~`, so the new job's home must have the same. Blocks.
fn first_change(check: &OutsideCheck, home: &str, list: &[u8]) -> std::io::Result<Option<String>> {
    let mut disks = tracer::FingerprintCheck::default();
    for fact in records::read::<OutsideFact>(list) {
        let OutsideFact { path, fingerprint } = fact?;
        let rest = path.strip_prefix(&check.home).filter(|rest| rest.is_empty() || rest.starts_with('/'));
        let own = rest.filter(|_| !check.home.is_empty() && home != check.home).map(|rest| format!("{home}{rest}"));
        if let Some(path) = own.into_iter().chain([path]).find(|path| !disks.holds(&os_path(path), &fingerprint)) {
            return Ok(Some(path));
        }
    }
    Ok(None)
}

/// The home of a user's jobs, as a trace names it. Blocks.
pub(super) fn resolved_home(jobs: &Jobs, user: &str) -> String {
    home_of(jobs, user).map(|home| path_text(&home.canonicalize().unwrap_or(home))).unwrap_or_default()
}
