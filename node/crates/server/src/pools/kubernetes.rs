//! The Job that Kubernetes gets for a machine, and the changes that a site makes to its pod.

use api::error::ErrorBody;
use serde_json::{Value, json};

use super::engine::LocalPool;

/// Room for environments, inputs and outputs. It is the most that GKE Autopilot gives a usual pod.
const DISK: &str = "10Gi";
/// A container at its limit is killed as a whole, so the limit is this much above what jobs get.
const DAEMON_MEMORY: u64 = 512 << 20;
/// The deadline of a pod also counts the pull of its image.
const PULL_MAX_S: u64 = 30 * 60;
/// The time that a node takes at most to leave. Its pod ends as soon as the jobs have saved.
const GRACE_S: u64 = 3_600;
/// The user of the chart's image.
const USER: u32 = 4_680;
/// The image may not know the user, and GKE mounts the driver without telling the loader.
const PRELUDE: &str = "[ -w \"$HOME\" ] || { export HOME=/tmp/home; mkdir -p $HOME; }; \
    export USER=\"$(id -un 2>/dev/null)\" LD_LIBRARY_PATH=\"${LD_LIBRARY_PATH:+$LD_LIBRARY_PATH:}/usr/local/nvidia/lib64\"";

/// Takes a part of a Pod or of its `spec`, and returns it as a part of a template.
pub(super) fn checked_pod(given: Option<Value>) -> Result<Value, ErrorBody> {
    let refuse = |what: &str, hint| Err(ErrorBody::bad_input(format!("--pod {what}"), hint));
    let example = "write for example: spec: {nodeSelector: {gpu: a100}}";
    let Value::Object(mut fields) = given.unwrap_or(json!({})) else { return refuse("is no mapping", example) };
    fields.remove("apiVersion");
    let is_pod = fields.remove("kind").is_none_or(|kind| kind == "Pod");
    let metadata = fields.remove("metadata").unwrap_or(json!({}));
    let spec = fields.remove("spec").unwrap_or_else(|| std::mem::take(&mut fields).into());
    if !is_pod || !fields.is_empty() || !metadata.is_object() || !spec.is_object() {
        return refuse("must have only the metadata and the spec of a Pod", example);
    }
    let is_single = |all: &Value| all[0].is_object() && all.get(1).is_none();
    if !spec.get("containers").is_none_or(is_single) {
        return refuse("must list one container, which is that of the node", "put others into initContainers");
    }
    let fixed = ["/restartPolicy", "/activeDeadlineSeconds", "/containers/0/command", "/containers/0/args"];
    match fixed.into_iter().find(|path| spec.pointer(path).is_some()) {
        Some(path) => refuse(&format!("has spec{}, which the pool sets", path.replace('/', ".")), "remove it"),
        None => Ok(json!({"metadata": metadata, "spec": spec})),
    }
}

/// The names of the variables that `pod` gives its container.
pub(super) fn variables(pod: &Value) -> impl Iterator<Item = &str> {
    pod["spec"]["containers"][0]["env"].as_array().into_iter().flatten().filter_map(|it| it["name"].as_str())
}

/// Mappings are merged, and `null` removes a key. An item of a list replaces the one with its path or name.
fn merge(base: &mut Value, change: &Value) {
    match (base, change) {
        (Value::Object(base), Value::Object(change)) => {
            for (key, value) in change {
                match base.entry(key).or_insert(Value::Null) {
                    Value::Array(own) if key == "containers" => merge(&mut own[0], &value[0]),
                    own => merge(own, value),
                }
            }
            base.retain(|_, value| !value.is_null());
        }
        (Value::Array(base), Value::Array(change)) => {
            let key = |item: &Value| item.get("mountPath").or(item.get("name")).cloned();
            base.retain(|own| key(own).is_some() && change.iter().all(|item| key(item) != key(own)));
            base.extend_from_slice(change);
        }
        (base, _) => base.clone_from(change),
    }
}

/// What the Pod Security level `restricted` demands.
fn restricted() -> Value {
    let of_pod = json!({"runAsNonRoot": true, "runAsUser": USER, "seccompProfile": {"type": "RuntimeDefault"}});
    let of_container = json!({"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}});
    json!({"spec": {"securityContext": of_pod, "containers": [{"securityContext": of_container}]}})
}

/// The pod that `job` would create. A server accepts a Job even if it forbids that pod.
pub(super) fn pod_of(job: &Value) -> Option<Value> {
    let mut pod = job.pointer("/spec/template")?.clone();
    merge(&mut pod, &json!({"apiVersion": "v1", "kind": "Pod", "metadata": job["metadata"]}));
    Some(pod)
}

/// Without a `command`, the Job only tries the program, and needs no large machine.
pub(super) fn job(local: &LocalPool, allocation: &str, image: &str, command: Option<&str>) -> Value {
    let LocalPool { pool, setup, .. } = local;
    let (cpu_milli, memory) =
        if command.is_some() { (pool.cpu_milli, pool.memory.0) } else { (pool.cpu_milli.min(1_000), 0) };
    let mut limits =
        json!({"cpu": format!("{cpu_milli}m"), "memory": memory.saturating_add(DAEMON_MEMORY).to_string()});
    if pool.gpus > 0 && command.is_some() {
        limits["nvidia.com/gpu"] = pool.gpus.into();
    }
    // Kubernetes reads `$$` as one dollar sign.
    let script = format!("{PRELUDE}; {}", command.unwrap_or("exec \"$1\" --version")).replace('$', "$$");
    let container = json!({
        "name": "fnode",
        "image": image,
        "command": ["sh", "-c", script, "sh", setup.program.as_deref().unwrap_or("fnode"), "/ticket/ticket"],
        "resources": {"limits": limits, "requests": {"ephemeral-storage": if command.is_some() { DISK } else { "0" }}},
        "volumeMounts": [
            {"name": "ticket", "mountPath": "/ticket", "readOnly": true},
            {"name": "scratch", "mountPath": "/tmp"},
            {"name": "shm", "mountPath": "/dev/shm"},
        ],
    });
    // Files in `/dev/shm` count for the limit and outlive their job, so they must never fill the pod.
    let shared_memory = memory / 4 * 3;
    let pod = json!({
        "restartPolicy": "Never",
        "automountServiceAccountToken": false,
        "enableServiceLinks": false,
        // The pause container is then process 1, and reaps orphans.
        "shareProcessNamespace": true,
        "activeDeadlineSeconds": pool.time_s + PULL_MAX_S,
        "terminationGracePeriodSeconds": GRACE_S,
        "containers": [container],
        "volumes": [
            {"name": "ticket", "secret": {"secretName": pool.id}},
            {"name": "scratch", "emptyDir": {}},
            {"name": "shm", "emptyDir": {"medium": "Memory", "sizeLimit": shared_memory.to_string()}},
        ],
    });
    let mut template = json!({"spec": pod});
    if let Some(of_site) = &setup.pod {
        merge(&mut template, &restricted());
        merge(&mut template, of_site);
    }
    merge(&mut template, &json!({"metadata": {"labels": {"fnode-pool": pool.id}}}));
    // Queues such as Kueue read the labels of the Job.
    let mut metadata = json!({"labels": template["metadata"]["labels"]});
    match allocation {
        "" => metadata["generateName"] = format!("{}-", pool.name).into(),
        name => metadata["name"] = name.into(),
    }
    let spec = json!({"backoffLimit": 0, "ttlSecondsAfterFinished": 600, "template": template});
    json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": metadata, "spec": spec})
}
