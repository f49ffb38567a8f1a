//! `fnode node drain` and `fnode node remove`. Both wait until other nodes have the files and secrets of a live machine,
//! and say what is at risk without it.

use std::time::{Duration, Instant};

use api::Done;
use api::node::{DrainRequest, NodeStatus};
use api::storage::{HandoverState, RepairState, StorageReport};
use hyper::Method;
use serde::Serialize;

use super::short_id;
use super::storage::{at_risk, check_all};
use crate::args::{DrainArgs, RemoveNodeArgs};
use crate::exit::Exit;
use crate::output::question::confirmed;
use crate::output::{Printer, print_done, say};
use client::error::ClientError;
use client::report::bar;
use client::{Client, segment};

/// Minimum pause between two looks. In a large cluster it is longer, because each look makes a pass.
const LOOK_EVERY: Duration = Duration::from_millis(300);

/// Maximum time for which `remove --force` finds out what is lost.
const FORCED_LOOK_MAX: Duration = Duration::from_secs(3);

/// The output with `--json`.
#[derive(Serialize)]
struct Retired {
    #[serde(flatten)]
    done: Done,
    handover: HandoverState,
}

pub(super) async fn drain(
    mut client: Client,
    args: DrainArgs,
    drained: bool,
    waits: bool,
    output: Printer,
) -> Result<Exit, ClientError> {
    let waits = waits && args.gpus.is_empty();
    let done = set_drained(&mut client, &args.node, &DrainRequest { drained, gpus: args.gpus }).await?;
    if !waits {
        return print_done(&done, output);
    }
    let first = look(&mut client, &done.node).await?;
    let handover = follow(&mut client, &done.node, first, output).await?;
    // The only node of a cluster has nobody to hand over to.
    let is_stuck = handover.last_copies.items > 0
        && handover.at_risk.first().is_none_or(|it| it.state != RepairState::TooFewNodes);
    output.print(&Retired { done, handover }, |it| format!("{}\n{}", it.done.done, consequences(&it.handover)))?;
    Ok(if is_stuck { Exit::Failed } else { Exit::Done })
}

pub(super) async fn remove(mut client: Client, args: &RemoveNodeArgs, output: Printer) -> Result<Exit, ClientError> {
    let node: NodeStatus = client.get(&format!("/nodes/{}", segment(&args.node))).await?;
    let all: api::node::Nodes = client.get("/nodes").await?;
    if let Some(dead) = all.nodes.iter().find(|other| other.name == args.node && other.id != node.id) {
        let what = format!("{:?} matches several nodes: {:.8}, {:.8} (unreachable)", args.node, node.id, dead.id);
        return Err(ClientError::usage(what, "use one of these ids"));
    }
    let path = format!("/nodes/{}?keep_jobs={}&force={}", node.id, args.keep_jobs, args.force);
    // A node that is shut out must not be able to delay that by slow answers.
    let patience = if args.force { FORCED_LOOK_MAX } else { Duration::MAX };
    let seen = tokio::time::timeout(patience, look(&mut client.another(), &node.id)).await.ok().transpose()?;
    let (is_unknown, mut handover) = (seen.is_none(), seen.filter(|_| !node.is_me).unwrap_or_default());
    if !args.yes {
        crate::output::question::show(&client.preview(hyper::Method::DELETE, &path, None::<&()>).await?);
        if (args.force || !handover.is_reachable) && !handover.at_risk.is_empty() {
            say(&consequences(&handover));
        }
        if !confirmed(&format!("Remove {} ({}) permanently from the cluster?", node.name, short_id(&node.id)))? {
            return Err(ClientError::usage("nothing was removed", "answer y, or use --yes"));
        }
    }
    if handover.copying.items > 0 && !args.force {
        set_drained(&mut client, &node.id, &DrainRequest { drained: true, gpus: Vec::new() }).await?;
        handover = follow(&mut client, &node.id, handover, output).await?;
    }
    // A copy that is about to be the only one may be damaged. The leaving node can still mend it.
    if handover.is_reachable && handover.too_few.items > 0 && handover.last_copies.items == 0 && !args.force {
        check_all(&mut client, output).await?;
    }
    let done: Done = client.delete(&path).await?;
    if is_unknown {
        let StorageReport { too_few, no_copy, at_risk, .. } = client.get(super::storage::REPORT).await?;
        handover = HandoverState { too_few, no_copy, at_risk, ..handover };
    }
    output.finish(&Retired { done, handover }, |it| format!("{}\n{}", it.done.done, consequences(&it.handover)))
}

async fn set_drained(client: &mut Client, node: &str, request: &DrainRequest) -> Result<Done, ClientError> {
    client.json(Method::PUT, &format!("/nodes/{}/drained", segment(node)), Some(request)).await
}

async fn look(client: &mut Client, id: &str) -> Result<HandoverState, ClientError> {
    client.get(&format!("/nodes/{id}/handover")).await
}

/// Waits until nothing more can be copied from the node.
async fn follow(
    client: &mut Client,
    id: &str,
    mut state: HandoverState,
    output: Printer,
) -> Result<HandoverState, ClientError> {
    if state.copying.items == 0 {
        return Ok(state);
    }
    if !output.is_json() {
        say(&format!("handing over {}; the nodes go on after Ctrl-C", state.copying));
    }
    let (bar, before, mut pause) = (bar("handing over", output.is_json()), state.repaired_bytes, LOOK_EVERY);
    let total = state.copying.bytes;
    bar.set_length(total);
    while state.copying.items > 0 {
        tokio::time::sleep(pause).await;
        let asked = Instant::now();
        state = look(client, id).await?;
        pause = LOOK_EVERY.max(asked.elapsed() * 3);
        bar.set_position(
            total.saturating_sub(state.copying.bytes).max(state.repaired_bytes.saturating_sub(before)).min(total),
        );
    }
    bar.finish_and_clear();
    if !state.is_reachable {
        return Err(ClientError::Start(
            "the node went away during its handover; start it, or try again if it is lost".to_owned(),
        ));
    }
    Ok(state)
}

fn consequences(state: &HandoverState) -> String {
    let parts = [("no copy", state.no_copy), ("too few copies", state.too_few)];
    let parts: Vec<String> =
        parts.iter().filter(|(_, it)| it.items > 0).map(|(what, it)| format!("{what} of {it}")).collect();
    if parts.is_empty() {
        return "the other nodes have enough copies of all files and secrets".to_owned();
    }
    let why = state.at_risk.first().map(|it| format!(": {}", it.state.why())).unwrap_or_default();
    let list = at_risk(&state.at_risk, state.no_copy.items + state.too_few.items).unwrap_or_default();
    format!("the other nodes have {}{why}\n\n{list}", parts.join(", and "))
}
