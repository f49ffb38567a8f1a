//! What a node with `--when-idle` can see of its owner. The daemon reports it, because it may have other rights than
//! this command.

use api::node::NodeStatus;
use api::{Finding, Verdict};
use proto::cluster::owner_facts::{ACTIVITY_FACT, POLICY_FACT};

/// Parts of the daemon's text that name a problem, each with its remedy.
const PROBLEMS: [(&str, &str); 2] = [
    ("has no account", "name a user of this machine with --owner"),
    ("may not read", "add the user of the node to the group input, and start the node again"),
];

/// `None` if the node does not put its owner first.
pub(crate) fn finding(node: &NodeStatus) -> Option<Finding> {
    let policy = node.facts.get(POLICY_FACT)?;
    let remedy = PROBLEMS.iter().find(|(problem, _)| policy.contains(problem)).map(|(_, remedy)| *remedy);
    let now = node.facts.get(ACTIVITY_FACT).map_or("is idle", String::as_str);
    Some(Finding {
        subject: "owner first".to_owned(),
        verdict: if remedy.is_some() { Verdict::Warning } else { Verdict::Good },
        text: format!("the owner {now}; {policy}"),
        remedy: remedy.unwrap_or_default().to_owned(),
    })
}
