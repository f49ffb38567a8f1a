//! What the commands of a pool get: the command that starts a node, and the description of a machine for the engine.

use api::pool::PoolEngine;
use rules::pool::Pool;
use serde_json::Value;

use super::engine::{Action, LocalPool, MachineSetup};
use super::{kubernetes, skypilot};
use proto::text::shell::quote;

/// Sets the variables from the file `$2`.
const READ_TICKET_FILE: &str = "fnode_exports=$(tail -n +2 \"$2\") || exit; eval \"$fnode_exports\"; ";

/// The only private thing that a machine gets, as in the Secret of Kubernetes. So the values of the pool's variables
/// follow the ticket, and are in no command, script or manifest.
pub(super) fn ticket_file(ticket: &str, setup: &MachineSetup) -> String {
    let exports = setup.env.iter().map(|(name, value)| format!("\nexport {name}={}", quote(value)));
    format!("{ticket}{}", String::from_iter(exports))
}

/// A shell script that runs the program `$1` with the [`ticket_file`] `$2`.
pub(super) fn node_command(local: &LocalPool, allocation: &str) -> String {
    let LocalPool { pool, setup, .. } = local;
    let labels = pool.labels.iter().map(|(key, value)| format!(" {}", quote(&format!("--label={key}={value}"))));
    let Pool { name, time_s, idle_exit_s, gpus, .. } = pool;
    let (cpus, memory_mb, labels) =
        (crate::explain::cpus(pool.cpu_milli), pool.memory.0 >> 20, String::from_iter(labels));
    // Other users of a machine can read the arguments of the node, so these have only the names.
    let names = setup.env.keys().map(String::as_str).chain(setup.pod.iter().flat_map(kubernetes::variables));
    let passed =
        names.filter(|name| api::submit::check_variable(name).is_ok()).map(|name| format!(" --pass-env {name}"));
    let passed = String::from_iter(passed);
    let exports = if setup.env.is_empty() { "" } else { READ_TICKET_FILE };
    // A script that is submitted by hand may run several times.
    let identity = if allocation.is_empty() {
        format!("--name \"{name}-$(hostname)-$$\"")
    } else {
        format!("--name {allocation} --allocation {allocation}")
    };
    format!(
        "unset FNODE_HOME; {exports}exec \"$1\" start --temporary --join \"$2\" --pool {name} {identity} \
         --until {time_s}s --idle-exit {idle_exit_s}s --cpus {cpus} --memory {memory_mb}MiB --gpus {gpus}{labels}{passed}"
    )
}

pub(super) fn variables(
    local: &LocalPool,
    action: Action,
    allocation: &str,
) -> std::io::Result<[(&'static str, String); 13]> {
    let (pool, ticket) = (&local.pool, local.directory.join("ticket").display().to_string());
    // After an upgrade, the path names the new program.
    let own = std::env::current_exe()?.display().to_string().trim_end_matches(" (deleted)").to_owned();
    let (program, command) = (local.setup.program.clone().unwrap_or(own), node_command(local, allocation));
    let (target, manifest) = match &local.engine {
        PoolEngine::Slurm { ssh } => (ssh.clone().unwrap_or_default(), Value::Null),
        PoolEngine::Kubernetes { image } => {
            (String::new(), kubernetes::job(local, allocation, image, (action != Action::Try).then_some(&command)))
        }
        PoolEngine::Skypilot => (String::new(), skypilot::task(pool, &program, &ticket, &command)),
        PoolEngine::Commands { .. } => (String::new(), Value::Null),
    };
    Ok([
        ("FNODE_ALLOCATION", allocation.to_owned()),
        ("FNODE_NODE_COMMAND", command),
        ("FNODE_PROGRAM", program),
        ("FNODE_TICKET_FILE", ticket),
        ("FNODE_POOL_NAME", pool.name.clone()),
        ("FNODE_POOL_ID", pool.id.clone()),
        ("FNODE_POOL_SECONDS", pool.time_s.to_string()),
        ("FNODE_POOL_CPUS", pool.cpu_milli.div_ceil(1_000).to_string()),
        ("FNODE_POOL_MEMORY_MB", (pool.memory.0 >> 20).to_string()),
        ("FNODE_POOL_GPUS", pool.gpus.to_string()),
        ("FNODE_POOL_TARGET", target),
        ("FNODE_POOL_POD", kubernetes::pod_of(&manifest).unwrap_or_default().to_string()),
        ("FNODE_POOL_MANIFEST", format!("{manifest:#}")),
    ])
}
