//! The findings of `fnode doctor` about the daemon and the nodes of its cluster. The daemon words each problem.

use std::path::Path;

use api::node::{NodeInfo, NodeStatus, PresenceState};
use api::{Finding, Verdict};
use local::home::Home;

use crate::output::serde_text;
use client::error::ClientError;

/// Says that the node of this data directory does not run, or that its cluster rejects it.
pub(crate) fn daemon(home: &Path, info: Result<&NodeInfo, &ClientError>) -> Option<Finding> {
    let (verdict, text, remedy) = match info {
        Ok(info) => {
            let (text, remedy) = info.rejected.as_ref()?.split_once("; ")?;
            (Verdict::Bad, text.to_owned(), remedy.to_owned())
        }
        Err(error) if is_from_daemon(error) => {
            let line = error.to_string();
            let (text, remedy) = line.split_once("; ").unwrap_or((&line, "see its log"));
            (Verdict::Bad, text.to_owned(), remedy.to_owned())
        }
        Err(_) if Home::new(home).identity().exists() => (
            Verdict::Warning,
            "it does not run, so the other nodes were not checked".to_owned(),
            "run fnode start; if nobody has stopped it, its log has the cause".to_owned(),
        ),
        Err(_) => return None,
    };
    Some(Finding { subject: "daemon".to_owned(), verdict, text, remedy })
}

/// Whether a daemon is there, although a request has failed.
pub(crate) fn is_from_daemon(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused(_) | ClientError::Broken { .. })
}

/// How many of the other nodes this one reaches, and then the problem of each node.
pub(crate) fn nodes(nodes: &[NodeStatus]) -> Vec<Finding> {
    reach(nodes).into_iter().chain(nodes.iter().filter_map(problem)).collect()
}

fn reach(nodes: &[NodeStatus]) -> Option<Finding> {
    let others: Vec<&NodeStatus> = nodes.iter().filter(|node| !node.is_me).collect();
    let missed = others.iter().filter(|node| is_missed(node)).count();
    let (verdict, remedy) = match missed {
        _ if others.is_empty() => return None,
        0 => (Verdict::Good, ""),
        _ if missed < others.len() || missed == 1 => (Verdict::Warning, "see the next lines"),
        _ => (Verdict::Warning, "if they all have the same problem, look for its cause on this machine"),
    };
    let text = format!("this node works with {} of {}", others.len() - missed, others.len());
    Some(Finding { subject: "other nodes".to_owned(), verdict, text, remedy: remedy.to_owned() })
}

/// Only a problem of the connection has an address.
fn is_missed(node: &NodeStatus) -> bool {
    !matches!(node.presence, PresenceState::Alive | PresenceState::Suspect)
        || node.problem.as_ref().is_some_and(|problem| problem.address.is_some())
}

/// The trouble of another machine is only a warning, so the exit code stays a verdict on this one.
pub(crate) fn problem(node: &NodeStatus) -> Option<Finding> {
    let (text, remedy) = match &node.problem {
        Some(problem) => (problem.text.clone(), problem.remedy.clone()),
        None if is_missed(node) => {
            (format!("its state is {}", serde_text(&node.presence)), "run fnode doctor there".to_owned())
        }
        None => return None,
    };
    Some(Finding { subject: format!("node {}", node.name), verdict: Verdict::Warning, text, remedy })
}
