//! The metrics of the node and of its gateway, in the text format of Prometheus. See `docs/operate/monitoring.md`.

use api::node::{AcceptingState, NodeStatus, PresenceState};
use api::project::ProjectInfo;
use api::storage::{RiskKind, StorageReport};
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse;
use serving::gateway::Exposition;

use super::{cache, projects};
use crate::auth::blocking::blocking;
use crate::describe;
use crate::error::ApiError;
use crate::lookup::view;
use crate::state::RouterState;

const PRESENCES: [(PresenceState, &str); 5] = [
    (PresenceState::Alive, "alive"),
    (PresenceState::Suspect, "suspect"),
    (PresenceState::DaemonDown, "daemon_down"),
    (PresenceState::Down, "down"),
    (PresenceState::Unknown, "unknown"),
];

pub(crate) async fn metrics(shared: RouterState) -> Result<impl IntoResponse, ApiError> {
    let (node, mut page) = (&shared.api.node, Exposition::default());
    let labels = [("node", node.name()), ("cluster", node.cluster().1), ("version", env!("CARGO_PKG_VERSION"))];
    page.gauge("fnode_info", "Names and version of this node.", &labels, 1);
    let (view, names) = view(node).await?;
    let nodes = describe::nodes(&view, &names);
    for (presence, name) in PRESENCES {
        let count = nodes.iter().filter(|node| node.presence == presence).count();
        page.gauge("fnode_members", "Nodes of the cluster, as this node sees them.", &[("state", name)], count);
    }
    if let Some(me) = nodes.iter().find(|node| node.is_me) {
        write_capacity(&mut page, me);
    }
    let (unfinished, all) = (node.jobs().unfinished().await?, projects::list(shared.api.node.clone()).await?.0);
    let sum = |count: fn(&ProjectInfo) -> u64| all.projects.iter().map(count).sum::<u64>();
    for (state, count) in [
        ("queued", unfinished.waiting_count),
        ("running", unfinished.running_count),
        ("completed", sum(|project| project.completed)),
        ("failed", sum(|project| project.failed)),
        ("stopped", sum(|project| project.stopped)),
    ] {
        page.gauge("fnode_jobs", "Jobs in the whole cluster.", &[("state", state)], count);
    }
    let handle = node.clone();
    let log_bytes = blocking(move || handle.log_bytes()).await?;
    page.gauge("fnode_log_bytes", "Size of the journal on this node.", &[], log_bytes);
    let cached = cache::sizes(node).await?;
    page.gauge("fnode_cache_entries", "Cached results on this node.", &[], cached.here_entries);
    page.gauge("fnode_cache_bytes", "Size of the cached results on this node.", &[], cached.here_bytes);
    if let Some(report) = node.keeper().summary()? {
        write_storage(&mut page, &report, &node.me().to_string());
    }
    let visible = crate::auth::rights::visible();
    shared.serving.gateway().write_metrics(&mut page, |project| visible.allows(project)).await;
    Ok(([(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], page.into_text()))
}

fn write_capacity(page: &mut Exposition, me: &NodeStatus) {
    let (cpus, free_cpus) = (f64::from(me.cpu_milli) / 1e3, f64::from(me.cpu_free_milli) / 1e3);
    let free_gpus = me.gpus.iter().filter(|gpu| gpu.is_free()).count();
    page.gauge("fnode_accepting", "1 if this node accepts jobs.", &[], u8::from(me.accepting == AcceptingState::Yes));
    page.gauge("fnode_cpus", "CPUs that this node offers.", &[], cpus);
    page.gauge("fnode_cpus_free", "CPUs that no job has reserved.", &[], free_cpus);
    page.gauge("fnode_memory_bytes", "Memory that this node offers.", &[], me.memory_bytes);
    page.gauge("fnode_memory_free_bytes", "Memory that no job has reserved.", &[], me.memory_free_bytes);
    page.gauge("fnode_gpus", "GPUs that this node offers.", &[], me.gpus.len());
    page.gauge("fnode_gpus_free", "GPUs that a job could get now.", &[], free_gpus);
    page.gauge("fnode_disk_free_bytes", "Free space for the data directory.", &[], me.disk_free_bytes);
}

fn write_storage(page: &mut Exposition, report: &StorageReport, me: &str) {
    let amounts =
        [("enough", report.enough), ("too_few", report.too_few), ("none", report.no_copy), ("expired", report.expired)];
    for (copies, amount) in amounts {
        page.gauge("fnode_storage_items", "Items in the whole cluster.", &[("copies", copies)], amount.items);
    }
    for kind in RiskKind::ALL {
        let (name, count) = (serde_json::json!(kind), report.risks.iter().filter(|risk| risk.kind == kind).count());
        page.gauge(
            "fnode_storage_risks",
            "Risks of the stored files.",
            &[("kind", name.as_str().unwrap_or_default())],
            count,
        );
    }
    let own = report.nodes.iter().find(|node| node.id == me).cloned().unwrap_or_default();
    let backup_s = report.last_backup.as_ref().map_or(0, |backup| backup.unix_ms / 1_000);
    page.gauge("fnode_storage_bytes", "Size of the stored files on this node.", &[], own.used_bytes);
    page.gauge(
        "fnode_storage_check_timestamp_seconds",
        "End of this node's last check.",
        &[],
        own.check.ended_unix_ms / 1_000,
    );
    page.gauge("fnode_backup_timestamp_seconds", "Time of the last backup.", &[], backup_s);
}
