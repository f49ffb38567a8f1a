//! The variables that a job with the option `cache` has got from its node and its account. They are no part of its key,
//! because the node is not chosen yet. So they are recorded and compared like its packages (`installed.rs`).

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::join_all;
use proto::history::record::JobRecord;
use proto::model::blob::path_text;
use proto::model::fields::INSTALLED;
use proto::reuse::variables::{CountedVariables, NodeVariables};
use proto::{GroupSpec, NodeId};

use super::installed::{connected, home_of};
use crate::error::NodeError;
use crate::jobs::Jobs;

/// The key in the record of a job, the start of a question, and the first line of an answer.
pub(super) const KEY: &str = "variables\n";

/// What all jobs of `user` get on this node. Blocks.
pub(crate) fn of_user(jobs: &Jobs, user: &str) -> BTreeMap<String, String> {
    let mut variables = jobs.programs.variables.clone();
    if let Some(account) = jobs.accounts.of(user) {
        variables.extend(["USER", "LOGNAME"].map(|name| (name.to_owned(), account.name.clone())));
    }
    variables
}

fn hashed(jobs: &Jobs, user: &str) -> NodeVariables {
    NodeVariables::new(&of_user(jobs, user), &path_text(&home_of(jobs, user).unwrap_or_default()))
}

/// The entry for the field `INSTALLED` of a job. Blocks.
pub(super) fn record(jobs: &Jobs, user: &str) -> (String, String) {
    (KEY.to_owned(), hashed(jobs, user).0.join("\n"))
}

fn recorded(record: &JobRecord) -> Option<NodeVariables> {
    let (_, digests) = record.fields.get(&INSTALLED).ok()??;
    Some(NodeVariables(digests.get(KEY)?.lines().map(str::to_owned).collect()))
}

/// `None` if the question is about something else. Blocks.
pub(super) fn answer(jobs: &Jobs, question: &str) -> Option<Vec<String>> {
    let user = question.strip_prefix(KEY)?;
    Some([vec![KEY.to_owned()], hashed(jobs, user).0].concat())
}

/// What the nodes have answered for the jobs of one group.
#[derive(Default)]
pub(crate) struct VariableSurvey(Option<Vec<(NodeId, NodeVariables)>>);

impl VariableSurvey {
    /// The nodes that would give a job of `spec` the variables that the job `earlier` had. If there are none, the inner
    /// error has a variable that differs, or `None` if no node has answered.
    pub(crate) async fn equal_nodes(
        &mut self,
        jobs: &Arc<Jobs>,
        spec: &GroupSpec,
        earlier: &JobRecord,
        counted: &CountedVariables,
    ) -> Result<Result<Vec<NodeId>, Option<String>>, NodeError> {
        if self.0.is_none() {
            self.0 = Some(ask_nodes(jobs, spec).await?);
        }
        let Some(had) = recorded(earlier) else { return Ok(Err(None)) };
        // The variables of the shell replace those of a node, too.
        let mut given = spec.env.clone();
        if let Some(reference) = spec.shell() {
            given.extend(jobs.private.shell(reference).await?.unwrap_or_default().values);
        }
        let mut nodes = Vec::new();
        let mut differing = None;
        for (node, variables) in self.0.iter().flatten() {
            match variables.difference(&had, &given, counted) {
                Some(name) => differing = Some(name.to_owned()),
                None => nodes.push(*node),
            }
        }
        Ok(if nodes.is_empty() { Err(differing) } else { Ok(nodes) })
    }
}

/// Asks the nodes that could run the job. If none of them is up, all others stand in.
async fn ask_nodes(jobs: &Arc<Jobs>, spec: &GroupSpec) -> Result<Vec<(NodeId, NodeVariables)>, NodeError> {
    let mut spec = spec.clone();
    // Nodes may not have looked for these paths yet. One that lacks them fails the check of the data.
    spec.requirement.data.clear();
    let mut nodes = connected(jobs, Some(&spec)).await?;
    if nodes.is_empty() {
        nodes = connected(jobs, None).await?;
    }
    let question = format!("{KEY}{}", spec.user);
    let answers = join_all(nodes.iter().map(|&node| jobs.packages_of_environment(node, &question))).await;
    let read =
        |(node, answer): (NodeId, Option<Vec<String>>)| Some((node, NodeVariables(answer?.split_first()?.1.to_vec())));
    Ok(nodes.into_iter().zip(answers).filter_map(read).collect())
}
