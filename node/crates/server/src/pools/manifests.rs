//! What the commands of a pool get: the command that starts a node, and the description of a machine for the engine.

use api::pool::PoolEngine;
use proto::pool::Pool;
use serde_json::{Value, json};

use super::engine::LocalPool;

/// A shell script that runs the program `$1` with the ticket in the file `$2`.
pub(super) fn node_command(pool: &Pool, allocation: &str) -> String {
    let quoted = |text: String| format!("'{}'", text.replace('\'', r"'\''"));
    let labels = pool.labels.iter().map(|(key, value)| format!(" {}", quoted(format!("--label={key}={value}"))));
    let Pool { name, time_s, idle_exit_s, gpus, .. } = pool;
    let (cpus, memory_mb, labels) =
        (crate::explain::cpus(pool.cpu_milli), pool.memory.0 >> 20, String::from_iter(labels));
    // A script that is submitted by hand may run several times.
    let identity = if allocation.is_empty() {
        format!("--name \"{name}-$(hostname)-$$\"")
    } else {
        format!("--name {allocation} --allocation {allocation}")
    };
    format!(
        "unset FNODE_HOME; exec \"$1\" start --temporary --join \"$2\" --pool {name} {identity} \
         --until {time_s}s --idle-exit {idle_exit_s}s --cpus {cpus} --memory {memory_mb}MiB --gpus {gpus}{labels}"
    )
}

pub(super) fn variables(local: &LocalPool, allocation: &str) -> std::io::Result<[(&'static str, String); 12]> {
    let (pool, ticket) = (&local.pool, local.directory.join("ticket").display().to_string());
    // After an upgrade, the path names the new program.
    let program = std::env::current_exe()?.display().to_string().trim_end_matches(" (deleted)").to_owned();
    let command = node_command(pool, allocation);
    let (target, manifest) = match &local.engine {
        PoolEngine::Slurm { ssh } => (ssh.clone().unwrap_or_default(), Value::Null),
        PoolEngine::Kubernetes { image } => (String::new(), kubernetes_job(pool, allocation, image, &command)),
        PoolEngine::Skypilot => (String::new(), skypilot_task(pool, &program, &ticket, &command)),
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
        ("FNODE_POOL_MANIFEST", format!("{manifest:#}")),
    ])
}

fn kubernetes_job(pool: &Pool, allocation: &str, image: &str, command: &str) -> Value {
    let mut limits = json!({"cpu": format!("{}m", pool.cpu_milli), "memory": pool.memory.0.to_string()});
    if pool.gpus > 0 {
        limits["nvidia.com/gpu"] = pool.gpus.into();
    }
    let mut metadata = json!({"labels": {"fnode-pool": pool.id}});
    match allocation {
        "" => metadata["generateName"] = format!("{}-", pool.name).into(),
        name => metadata["name"] = name.into(),
    }
    let container = json!({
        "name": "fnode",
        "image": image,
        // Kubernetes reads `$$` as one dollar sign.
        "command": ["sh", "-c", command.replace('$', "$$"), "sh", "fnode", "/ticket/ticket"],
        "resources": {"limits": limits},
        "volumeMounts": [
            {"name": "ticket", "mountPath": "/ticket", "readOnly": true},
            {"name": "scratch", "mountPath": "/tmp"},
            {"name": "shm", "mountPath": "/dev/shm"},
        ],
    });
    let pod = json!({
        "restartPolicy": "Never",
        "automountServiceAccountToken": false,
        "enableServiceLinks": false,
        // The pause container is then process 1, and reaps orphans.
        "shareProcessNamespace": true,
        "activeDeadlineSeconds": pool.time_s,
        "terminationGracePeriodSeconds": 120,
        "containers": [container],
        "volumes": [
            {"name": "ticket", "secret": {"secretName": pool.id}},
            {"name": "scratch", "emptyDir": {}},
            {"name": "shm", "emptyDir": {"medium": "Memory"}},
        ],
    });
    let spec = json!({"backoffLimit": 0, "ttlSecondsAfterFinished": 600, "template": {"spec": pod}});
    json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": metadata, "spec": spec})
}

fn skypilot_task(pool: &Pool, program: &str, ticket: &str, command: &str) -> Value {
    let (cpus, memory_gb) = (pool.cpu_milli.div_ceil(1_000), pool.memory.0.div_ceil(1 << 30));
    json!({
        "resources": {"cpus": format!("{cpus}+"), "memory": format!("{memory_gb}+")},
        "file_mounts": {"~/.fnode-pool/fnode": program, "~/.fnode-pool/ticket": ticket},
        "run": format!("set -- ~/.fnode-pool/fnode ~/.fnode-pool/ticket; chmod 700 \"$1\"; {command}"),
    })
}
