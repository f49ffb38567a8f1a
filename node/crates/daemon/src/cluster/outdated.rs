//! Reports the nodes that the network refuses because of their release: once in the log, and as a fact about this
//! machine, which `fnode status` shows on every member.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::node::OUTDATED_FACT;
use net::UPGRADE_STEPS;

use super::reach::describe;
use crate::context::Context;
use crate::machine::Machine;

/// A node that still runs is refused again well within this time.
const SHOWN_FOR: Duration = Duration::from_secs(120);
const LOOK_EVERY: Duration = Duration::from_secs(2);

/// Runs until the node shuts down. It does not wake up while no node is refused.
pub(crate) async fn watch(context: Arc<Context>, machine: Machine) {
    let mut refusals = context.net.outdated_peers();
    let mut refused = BTreeMap::new();
    loop {
        let refusal = tokio::select! {
            // Refusals that were missed are repeated.
            refusal = refusals.recv() => refusal.ok(),
            () = tokio::time::sleep(LOOK_EVERY), if !refused.is_empty() => None,
        };
        let Ok(view) = context.event_loop.view().await else { continue };
        if let Some((node, version)) = refusal {
            let joined = view.nodes.get(&node).and_then(|seen| seen.record.joined.as_ref());
            let name = joined.map_or_else(|| node.short(), |(_, name, _)| name.clone());
            let peer = format!("{name} (fnode {version:.20})");
            if !refused.contains_key(&node) {
                context.notice(format!("refused node {peer}: {UPGRADE_STEPS}"));
            }
            refused.insert(node, (peer, Instant::now()));
        }
        refused.retain(|node, (_, at)| at.elapsed() < SHOWN_FOR && view.nodes.get(node).is_none_or(|it| !it.connected));
        let peers: Vec<String> = refused.values().map(|(peer, _)| peer.clone()).collect();
        let fact = describe(&peers).map(|peers| format!("it refuses {peers}: {UPGRADE_STEPS}"));
        machine.set_facts([(OUTDATED_FACT, fact)]);
    }
}
