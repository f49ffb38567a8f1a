//! Checks before a hit that the data which a job has read outside of its directory is still the same.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use proto::history::record::JobRecord;
use proto::model::blob::path_text;
use proto::reuse::owner::JobOwner;
use proto::reuse::trace::TraceSummary;
use proto::{GroupSpec, JobId, NodeId};
use tracer::{ChangedPath, FactCheck, NewJob};

use super::misses::HAS_RESULT;
use super::python;
use super::traces::read_list;
use crate::error::{NodeError, blocking};
use crate::jobs::Jobs;
use crate::jobs::accounts::with_rights_of;
use crate::jobs::environments::installed::home_of;
use crate::jobs::environments::node_variables;
use crate::peer_messages::payloads::OutsideCheck;
use crate::peer_requests::PeerCall;

/// A million files on a network file system take this long.
const CHECK_MAX: Duration = Duration::from_secs(100);
/// Each job checks at most this many of the newest results. Data seldom returns to an older state.
const CHECKS_MAX: usize = 8;
/// In the answer of a node, this follows a path that has the result of the earlier job. No path contains it.
const OWN_RESULT: char = '\0';
/// The answer of a node if the result is personal, and the new job has another owner.
const OF_OTHER_OWNER: &str = "\0owner";

/// What the nodes have answered for the jobs of one group: the first path that has changed, or `None` for no answer.
#[derive(Default)]
pub(super) struct OutsideSurvey {
    answers: BTreeMap<(OutsideCheck, Vec<NodeId>), Option<Option<String>>>,
    checks_left: usize,
}

impl OutsideSurvey {
    pub(super) fn begin_job(&mut self) {
        self.checks_left = CHECKS_MAX;
    }

    /// Why a job of `spec` could find other data on these `nodes` than the earlier job has found.
    pub(super) async fn change(
        &mut self,
        jobs: &Arc<Jobs>,
        (spec, python, nodes): (&GroupSpec, String, Vec<NodeId>),
        (job, record): (JobId, &JobRecord),
    ) -> Option<String> {
        let trace = TraceSummary::of(record)?;
        let check = OutsideCheck { facts: trace.outside, python, user: spec.user.clone() };
        // The origin's node has seen the data, also on its own disks. Another one may have an outdated copy.
        let origin = record.counted().map(|(key, _)| key.worker).filter(|origin| nodes.contains(origin));
        let question = (check, origin.map_or(nodes, |origin| vec![origin]));
        if !self.answers.contains_key(&question) && self.checks_left > 0 {
            self.checks_left -= 1;
            let answers = join_all(question.1.iter().map(|&node| ask(jobs, node, question.0.clone()))).await;
            // One node that agrees could give the same result.
            self.answers.insert(question.clone(), answers.into_iter().flatten().min());
        }
        let Some(Some(answer)) = self.answers.get(&question) else {
            return Some(format!("no node could check the data that job {job} has read outside of its directory"));
        };
        let path = answer.as_ref()?;
        Some(match path.strip_suffix(OWN_RESULT) {
            Some(path) => format!("{path} differs from job {job}{HAS_RESULT}"),
            None if path == OF_OTHER_OWNER => of_other_account(job),
            None => format!("{path} differs from job {job}"),
        })
    }
}

pub(super) fn of_other_account(job: JobId) -> String {
    format!("job {job} has used the name or the home of another account")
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
            let owner = owner_of(&jobs, &check.user);
            let python = python::of_new_job(&jobs, &check.user, &check.python);
            let search_path = jobs.programs.variables.get("PATH").map_or("", String::as_str);
            let facts = FactCheck::new(&list, NewJob { owner, python, search_path }, &jobs.content_hashes);
            let mut facts = facts.map_err(|error| NodeError::Invalid(error.to_string()))?;
            if facts.is_of_other_owner() {
                return Ok(Some(OF_OTHER_OWNER.to_owned()));
            }
            let compared = with_rights_of(jobs.accounts.of(&check.user).as_ref(), || facts.first_change());
            let changed = compared.flatten().map_err(|error| NodeError::Invalid(error.to_string()))?;
            Ok(changed.map(answer_of))
        })
        .await
    };
    let result = tokio::time::timeout(CHECK_MAX, compare).await.unwrap_or(Err(NodeError::Timeout));
    result.inspect_err(|error| tracing::info!(%error, "cannot check the data that a job has read")).ok()
}

fn answer_of(changed: ChangedPath) -> String {
    if changed.is_own_result { format!("{}{OWN_RESULT}", changed.path) } else { changed.path }
}

/// The home and the name that the jobs of a user have on this node. Blocks.
pub(super) fn owner_of(jobs: &Jobs, user: &str) -> JobOwner {
    let home = home_of(jobs, user).map(|home| path_text(&home.canonicalize().unwrap_or(home)));
    let mut variables = node_variables::of_user(jobs, user);
    let name = variables.remove("USER").or_else(|| variables.remove("LOGNAME"));
    JobOwner { home: home.unwrap_or_default(), name: name.unwrap_or_default() }
}
