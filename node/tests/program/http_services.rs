//! Tests of the routes about services and of their controller, with one real node.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use lab::{DEADLINE, Node, write};

const PACKAGE: &str = "echo 'entrypoints: {predict: {module: m, function: f}}' > foundations_package_manifest.yaml";

/// Sends a request, and returns the status and the body.
fn send(node: &Node, head: &str, body: &Value) -> (u16, Value) {
    let response = node.http(head, body.to_string().as_bytes());
    (response.status, response.json())
}

/// A finished job whose outputs are a package with this module.
fn package(node: &Node, module: &str) -> String {
    let id = node.submit(&[], &["sh", "-c", &format!("{PACKAGE}; echo '{module}' > m.py")]);
    node.completed(&id);
    id
}

fn until(node: &Node, is_done: impl Fn(&Value) -> bool) -> Value {
    let began = Instant::now();
    loop {
        let details = node.http("GET /services/s", b"").json();
        if is_done(&details) {
            return details;
        }
        assert!(began.elapsed() < DEADLINE, "{details:#}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

fn predict(node: &Node) -> Value {
    let (_, response) = send(node, "POST /services/s/calls", &json!({"path": "/predict", "body": "{}"}));
    assert_eq!(response["status"], 200, "{response}");
    response["revision"].clone()
}

#[test]
fn a_service_is_updated_repaired_rolled_back_woken_and_removed() {
    let node = Node::started("alpha");
    let revision = json!({"from_job": package(&node, "def f(): return 1"), "job": {"cpu_milli": 100}});
    let (status, started) = send(&node, "POST /services", &json!({"name": "s", "revision": revision}));
    assert_eq!((status, predict(&node)), (200, json!(1)), "{started}");
    assert_eq!(send(&node, "POST /services", &json!({"name": "s", "revision": revision})).0, 409);
    assert_eq!(node.http("GET /jobs", b"").json()["jobs"].as_array().unwrap().len(), 1, "replicas are not listed");

    let first = until(&node, |details| details["service"]["state"] == "serving")["replicas"][0]["job"].clone();
    node.ok(&["stop", first.as_str().unwrap()]);
    until(&node, |details| details["replicas"][0]["job"] != first && details["replicas"][0]["state"] == "ready");

    let update = |module| {
        let request = json!({"revision": {"from_job": package(&node, module)}});
        assert_eq!(send(&node, "POST /services/s/revisions", &request).0, 200);
    };
    update("import absent_module");
    let details = until(&node, |details| predict(&node) == 1 && details["revisions"][0]["rejected"] != "");
    assert!(details["service"]["reason"].as_str().unwrap().starts_with("revision 2 was rejected"), "{details:#}");
    update("def f(): return 3");
    until(&node, |_| predict(&node) == 3);
    assert_eq!(send(&node, "POST /services/s/rollback", &json!({})).0, 200);
    until(&node, |_| predict(&node) == 1);

    assert_eq!(send(&node, "PATCH /services/s", &json!({"min_replicas": 0, "idle_s": 1})).0, 200);
    until(&node, |details| details["service"]["state"] == "idle");
    assert_eq!(predict(&node), 1);
    let history = node.http("GET /services/s/history", b"").json();
    assert_eq!(history["unix_ms"].as_array().map(Vec::len), Some(360), "{history}");

    let last = node.http("GET /services/s", b"").json()["replicas"][0]["job"].clone();
    assert_eq!(node.http("DELETE /services/s", b"").status, 200);
    node.ended(last.as_str().unwrap());
    assert_eq!(node.http("GET /services", b"").json(), json!({"services": []}));
}

#[test]
fn a_late_retraining_does_not_undo_an_update() {
    let node = Node::started("alpha");
    let (go, manifest) = (node.file("go"), node.file("package/foundations_package_manifest.yaml"));
    write(&manifest, "entrypoints: {predict: {module: m, function: f}, retrain: {module: m, function: g}}");
    let deploy = |verb: &str| {
        let wait = format!("def g():\n while not os.path.exists('{}'): time.sleep(0.05)", go.display());
        write(&node.file("package/m.py"), &format!("import os, time\ndef f(): return '{verb}'\n{wait}\n"));
        node.ok(&["service", verb, "s", "package", "--cpus", "0.1"]);
    };
    let retrain = || send(&node, "POST /services/s/calls", &json!({"path": "/retrain", "body": "{}"})).1;
    deploy("start");
    assert_eq!(retrain()["status"], 202);
    deploy("update");
    write(&go, "");
    assert_eq!(node.ended("update-s").code, Some(1));
    assert!(node.ok(&["logs", "update-s"]).contains("service s has changed since revision 1"));
    assert_eq!(predict(&node), 2);

    assert_eq!(retrain()["status"], 202);
    until(&node, |_| predict(&node) == 3);
}

#[test]
fn a_service_follows_an_alias() {
    let node = Node::started("alpha");
    let add = |module| {
        let request = json!({"job": package(&node, module), "aliases": ["champion"]});
        let (status, response) = send(&node, "POST /models/m/versions", &request);
        assert_eq!(status, 200, "{response}");
    };
    add("def f(): return 1");
    let revision = json!({"models": ["m@champion"], "job": {"cpu_milli": 100}});
    send(
        &node,
        "POST /services",
        &json!({"name": "s", "project": "test", "revision": revision, "settings": {"follow": true}}),
    );
    assert_eq!(predict(&node), 1);
    add("def f(): return 2");
    let details = until(&node, |details| details["revisions"][0]["current_percent"] == 100 && predict(&node) == 2);
    assert_eq!(details["revisions"][0]["source"], "m@v2");
}

#[test]
fn a_bad_request_for_a_service_is_refused_at_once() {
    let node = Node::started("alpha");
    let job = node.submit(&[], &["true"]);
    node.completed(&job);
    let cases = [
        (json!({}), "there is nothing to serve"),
        (json!({"name": "a/b"}), "\"a/b\" cannot name a service"),
        (json!({"revision": {"from_job": "absent"}}), "Job absent not found!"),
        (json!({"revision": {"from_job": job}}), "Manifest file, foundations_package_manifest.yaml not found!"),
        (json!({"settings": {"min_replicas": 3, "max_replicas": 2}}), "the maximum number of replicas cannot be 2"),
    ];
    for (request, message) in cases {
        assert_eq!(send(&node, "POST /services", &request).1["error"]["message"], message);
    }
}
