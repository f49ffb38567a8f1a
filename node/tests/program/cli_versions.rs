//! `fnode dataset` and `fnode model`, as inputs of jobs and on several nodes.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::time::{Duration, Instant, SystemTime};

use serde_json::{Value, json};

use lab::{DEADLINE, Node, Output, START, write};

/// Lets all commands mean the project of [`Node::submit`].
fn in_project_of_jobs(node: Node) -> Node {
    write(&node.file(".foundations/config/execution/default.config.yaml"), "default_project: test\n");
    node
}

fn started(name: &str) -> Node {
    in_project_of_jobs(Node::started(name))
}

fn with_images(name: &str) -> Node {
    let node = started(name);
    for (path, text) in [("train/a.txt", "one\n"), ("train/b.txt", "two\n"), ("test/c.txt", "three\n")] {
        write(&node.file("images").join(path), text);
    }
    std::os::unix::fs::symlink("train/a.txt", node.file("images/first")).unwrap();
    node
}

fn join(member: &Node, name: &str) -> Node {
    let (node, ticket) = (in_project_of_jobs(Node::new()), member.ok(&["invite", "--ttl", "1h"]));
    write(&node.file("ticket"), &ticket);
    let mut start = node.command(&[&START[..], &["--name", name, "--join", "ticket"]].concat());
    let joined = Output::of(&start.env("FNODE_LOG", "warn,daemon::blob_link=info").output().unwrap());
    assert_eq!(joined.code, Some(0), "{}", joined.err);
    node.completed(&member.submit(&["--node", name], &["true"]));
    node
}

fn output(node: &Node, options: &[&str], script: &str) -> (String, String) {
    let id = node.submit(options, &["sh", "-c", script]);
    node.completed(&id);
    (node.ok(&["logs", &id]), id)
}

/// Makes all stored files so old that garbage collection may remove them.
fn age(node: &Node) {
    let old = SystemTime::now() - Duration::from_secs(3_600);
    for prefix in fs::read_dir(node.home().join("blobs/blobs")).unwrap() {
        for blob in fs::read_dir(prefix.unwrap().path()).unwrap() {
            let times = fs::FileTimes::new().set_accessed(old).set_modified(old);
            fs::File::open(blob.unwrap().path()).unwrap().set_times(times).unwrap();
        }
    }
}

/// The pack that has `text`, with its bytes and the position of the text.
fn packed(node: &Node, text: &str) -> Option<(std::path::PathBuf, Vec<u8>, usize)> {
    let record = [&proto::ContentId::of(text.as_bytes()).0, text.as_bytes()].concat();
    fs::read_dir(node.home().join("blobs/blobs/packs")).unwrap().flatten().find_map(|pack| {
        let bytes = fs::read(pack.path()).ok()?;
        bytes.windows(record.len()).position(|it| it == record).map(|at| (pack.path(), bytes, at + 32))
    })
}

fn damage_packed(node: &Node, text: &str) {
    use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
    let (pack, bytes, at) = packed(node, text).unwrap();
    fs::set_permissions(&pack, fs::Permissions::from_mode(0o600)).unwrap();
    fs::File::options().write(true).open(pack).unwrap().write_all_at(&[!bytes[at]], at as u64).unwrap();
}

fn blob(node: &Node, text: &str) -> std::path::PathBuf {
    let id = proto::ContentId::of(text.as_bytes()).to_string();
    node.home().join("blobs/blobs").join(&id[..2]).join(id)
}

#[test]
fn versions_are_added_named_copied_and_removed() {
    let node = with_images("alpha");
    let add = |more: &[&str]| node.json(&[&["dataset", "add", "images", "images"], more].concat());
    let first = add(&["--tag", "photos", "--metadata", "rows=3", "--alias", "clean", "--description", "Cats"]);
    assert_eq!((&first["version"]["label"], &first["version"]["metadata"]), (&json!("v1"), &json!({"rows": 3})));
    assert_eq!(add(&[])["is_new"], false);
    write(&node.file("images/train/b.txt"), "changed\n");
    assert_eq!(add(&[])["version"]["label"], "v2");
    assert_eq!(add(&["--pattern", "test"])["version"]["files"], 1);
    assert!(node.ok(&["dataset", "list", "--search", "cats"]).contains("clean=v1"));
    assert_eq!(node.json(&["model", "list"])["total"], 0);
    assert_eq!(node.json(&["dataset", "show", "datasets/images.v2", "--pattern", "*.txt"])["total"], 3);

    node.ok(&["dataset", "get", "images@clean", "--to", "old"]);
    assert_eq!(fs::read_to_string(node.file("old/train/b.txt")).unwrap(), "two\n");
    assert_eq!(fs::read_to_string(node.file("old/first")).unwrap(), "one\n");
    node.refused(&["dataset", "get", "images", "--to", "old"], 2, "old already exists");
    node.refused(&["dataset", "get", "images@v9", "--to", "x"], 1, "dataset images has no version v9");
    node.refused(&["dataset", "get", "images", "--to", "x", "--pattern", "z"], 1, "no file of test/images@v3 matches");
    node.refused(&["dataset", "show", "../a"], 2, "\"../a\" is not a valid name");
    for (reference, hint) in [
        ("images", "images is a dataset"),
        ("net@best", "fnode model list"),
        ("net:v1", "write net@v1"),
        ("a/b.pt", "add"),
    ] {
        let refused = node.run(&["model", "show", reference]);
        assert!(refused.err.contains(hint), "{}", refused.err);
    }
    node.refused(&["dataset", "remove", "images"], 2, "images names all its versions");
    std::os::unix::fs::symlink("/no/such/file", node.file("images/leak")).unwrap();
    assert!(node.run(&["dataset", "add", "images", "images"]).err.contains("which cannot be read"));
    fs::remove_file(node.file("images/leak")).unwrap();

    assert_eq!(node.ok(&["dataset", "remove", "images", "--keep", "1"]).trim(), "removed images@v2");
    age(&node);
    node.ok(&["gc"]);
    assert!(packed(&node, "two\n").is_some() && packed(&node, "changed\n").is_none());
    assert!(node.ok(&["dataset", "remove", "images@v1"]).contains("and with it the alias clean"));
    node.ok(&["dataset", "remove", "images", "--all"]);
    assert_eq!(node.json(&["dataset", "list"])["total"], 0);
    assert_eq!(add(&[])["version"]["label"], "v4", "numbers are not used again");
}

#[test]
fn what_was_added_last_is_the_latest() {
    let node = started("alpha");
    for (text, alias, label) in [("good\n", "first", "v1"), ("bad\n", "second", "v2"), ("good\n", "third", "v3")] {
        write(&node.file("net"), text);
        assert_eq!(node.json(&["model", "add", "net", "net", "--alias", alias])["version"]["label"], label);
    }
    assert_eq!(output(&node, &["--model", "net"], "cat models/net/net").0, "good\n");
    let aliases = || node.json(&["model", "show", "net"])["asset"]["aliases"].clone();
    assert_eq!(aliases(), json!({"first": "v1", "second": "v2", "third": "v3"}));

    assert_eq!(node.ok(&["model", "remove", "net@v1"]).trim(), "removed net@v1, and with it the alias first");
    age(&node);
    node.ok(&["gc"]);
    assert_eq!(aliases(), json!({"second": "v2", "third": "v3"}));
    assert!(packed(&node, "good\n").is_some());
}

#[test]
fn work_that_needs_a_removed_version_is_named_refused_or_ended() {
    let node = with_images("alpha");
    node.ok(&["dataset", "add", "images", "images"]);
    let (_, first) = output(&node, &["--dataset", "images"], "true");
    let schedule = ["schedule", "add", "0 3 * * *", "--paused", "--name", "nightly", "--no-bundle"];
    node.ok(&[&schedule[..], &["--dataset", "images@v1", "--", "true"]].concat());
    let changed = "changed\n".repeat(9_000);
    write(&node.file("images/train/b.txt"), &changed);
    node.ok(&["dataset", "add", "images", "images"]);
    node.ok(&["pause"]);
    let waiting = node.submit(&["--dataset", "images@v2"], &["true"]);

    let removed = node.ok(&["dataset", "remove", "images", "--all"]);
    assert!(removed.contains("schedule nightly uses it, and skips its runs"), "{removed}");
    // Garbage collection would keep this file for the waiting job.
    fs::remove_file(blob(&node, &changed)).unwrap();
    age(&node);
    node.ok(&["gc"]);
    node.refused(&["job", "rerun", &first], 1, "the dataset test/images@v1 was removed");
    node.ok(&["resume"]);
    assert_never_starts(&node, &waiting, "the dataset test/images@v2 was removed");
}

#[test]
fn a_job_ends_when_its_secret_or_its_node_is_removed() {
    let alpha = started("alpha");
    alpha.run_with(&["secret", "set", "TOKEN"], "abc");
    alpha.ok(&["pause"]);
    let without_secret = alpha.submit(&["--secret", "TOKEN"], &["true"]);
    alpha.ok(&["secret", "remove", "TOKEN"]);
    alpha.ok(&["resume"]);
    assert_never_starts(&alpha, &without_secret, "was removed; set it again");

    let beta = join(&alpha, "beta");
    beta.ok(&["pause"]);
    let without_node = alpha.submit(&["--node", "beta"], &["true"]);
    alpha.ok(&["node", "remove", "beta", "--yes"]);
    assert_never_starts(&alpha, &without_node, "was removed from the cluster");
}

#[track_caller]
fn assert_never_starts(node: &Node, id: &str, cause: &str) {
    node.ended(id);
    let job = node.json(&["job", "show", id]);
    assert!(job["state"] == "failed" && job.to_string().contains(cause), "{job:#}");
}

#[test]
fn jobs_read_versions_and_the_lineage_leads_both_ways() {
    let node = with_images("alpha");
    node.ok(&["dataset", "add", "images", "images"]);
    let script =
        "mkdir out; cat datasets/images/train/* | tee out/model; ls part; stat -c %h datasets/images/train/b.txt";
    let inputs = ["--dataset", "images", "--dataset", "part=images@v1:test", "--params", r#"{"rate": 2}"#];
    let (log, train) = output(&node, &inputs, script);
    assert_eq!(log, "one\ntwo\ntest\n1\n", "a small input is a copy");
    assert_eq!(node.json(&["job", "show", &train])["outputs"]["files"], 1);
    assert_eq!(node.json(&["model", "add", "net", "--from-job", &train, "out/model"])["version"]["is_file"], true);
    let maker = &node.json(&["model", "show", "net"])["made_by"];
    assert_eq!(
        (&maker["id"], &maker["params"], &maker["read"][0]["label"]),
        (&json!(train), &json!({"rate": 2}), &json!("v1"))
    );
    let shown = node.ok(&["job", "show", &train]);
    assert!(shown.contains("dataset images@v1") && shown.contains("model net@v1"), "{shown}");

    write(&node.file("images/train/a.txt"), "new\n");
    node.ok(&["dataset", "add", "images", "images"]);
    output(
        &node,
        &["--dataset", "images@v1"],
        "cd datasets/images; chmod u+w train/a.txt; echo x > train/a.txt; touch y; true",
    );
    let again = node.json(&["job", "rerun", &train])["id"].as_str().unwrap().to_owned();
    node.completed(&again);
    assert!(node.ok(&["logs", &again]).starts_with("one\ntwo\n"));

    let script =
        "$FNODE_BIN model get net --link >&2 && cat net/model > m && echo 1 >> m && $FNODE_BIN model add net m";
    let (_, tune) = output(&node, &[], script);
    let maker = &node.json(&["model", "show", "net@v2"])["made_by"];
    assert_eq!((&maker["id"], &maker["read"][0]["name"]), (&json!(tune), &json!("net")));
    node.completed(
        &node.submit(&["--array", "1-3", "--dataset", "images@v1"], &["test", "-f", "datasets/images/first"]),
    );
    assert_eq!(node.json(&["dataset", "show", "images@v1"])["uses"], 4);
    let refused = node.run(&["submit", "images", "--dataset", "first/x=images", "--", "true"]);
    assert!(refused.err.contains("but the job's directory has first"), "{}", refused.err);
}

#[test]
fn a_lost_copy_is_replaced_and_a_damaged_one_is_not_used() {
    let alpha = with_images("alpha");
    let others = [join(&alpha, "beta"), join(&alpha, "gamma")];
    let added = alpha.json(&["dataset", "add", "images", "images"]);
    assert_eq!(added["held_by"].as_array().unwrap().len(), 2);
    let (second, third) =
        if added["held_by"][1] == "beta" { (&others[0], &others[1]) } else { (&others[1], &others[0]) };
    alpha.ok(&["shutdown", "--jobs"]);
    second.ok(&["node", "remove", "alpha", "--yes", "--force"]);
    let deadline = Instant::now() + DEADLINE;
    while third.json(&["dataset", "show", "images"])["held_by"].as_array().unwrap().len() < 2 {
        assert!(Instant::now() < deadline, "no second copy was made");
        std::thread::park_timeout(Duration::from_millis(200));
    }
    damage_packed(second, "two\n");
    second.ok(&["dataset", "get", "images"]);
    assert_eq!(fs::read_to_string(second.file("images/train/b.txt")).unwrap(), "two\n");
}

#[test]
fn adding_again_repairs_both_copies() {
    let alpha = with_images("alpha");
    let beta = join(&alpha, "beta");
    let (large, wrong) = ("two\n".repeat(9_000), "bad\n".repeat(9_000));
    write(&alpha.file("images/large"), &large);
    alpha.ok(&["dataset", "add", "images", "images"]);
    for (name, damage) in
        [("images", None), ("images", Some(wrong.as_str())), ("other", Some("longer\n")), ("third", None)]
    {
        for node in [&alpha, &beta] {
            damage_packed(node, "two\n");
            fs::remove_file(blob(node, &large)).unwrap();
            if let Some(text) = damage {
                fs::write(blob(node, &large), text).unwrap();
            }
        }
        assert_eq!(alpha.json(&["dataset", "add", name, "images"])["held_by"], json!(["alpha", "beta"]));
        for node in [&alpha, &beta] {
            assert!(packed(node, "two\n").is_some(), "{name}");
            assert_eq!(fs::read_to_string(blob(node, &large)).unwrap(), large, "{name}, {damage:?}");
        }
    }
}

#[test]
fn only_changed_chunks_of_a_large_file_are_sent() {
    let alpha = started("alpha");
    let beta = join(&alpha, "beta");
    let mut bytes = vec![0; 64 << 20];
    blake3::Hasher::new().finalize_xof().fill(&mut bytes);
    fs::write(alpha.file("weights"), &bytes).unwrap();
    alpha.ok(&["model", "add", "large", "weights"]);
    fs::write(alpha.file("weights"), [&bytes[..1 << 20], b"inserted", &bytes[1 << 20..]].concat()).unwrap();
    assert_eq!(alpha.json(&["model", "add", "large", "weights"])["held_by"], json!(["alpha", "beta"]));
    let log = fs::read_to_string(beta.home().join("daemon.log")).unwrap();
    assert!(log.contains("only the changed parts") && log.contains("is_in_place=false"), "{log}");
}

#[test]
fn an_interrupted_download_continues() {
    let (node, listener) = (started("alpha"), std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let url = format!("http://{}/iris%2Ecsv", listener.local_addr().unwrap());
    let server = std::thread::spawn(move || {
        let responses = [
            "302 Found\r\nLocation: /other\r\nContent-Length: 0\r\n\r\n",
            "200 OK\r\nETag: \"a\"\r\nContent-Length: 6\r\n\r\nabc",
            "206 Partial Content\r\nContent-Range: bytes 3-5/6\r\nContent-Length: 3\r\n\r\ndef",
        ];
        responses.map(|response| {
            let (mut stream, _) = listener.accept().unwrap();
            let head: String =
                BufReader::new(&stream).lines().map(Result::unwrap).take_while(|it| !it.is_empty()).collect();
            write!(stream, "HTTP/1.1 {response}").unwrap();
            head
        })
    });
    let signed = format!("{url}?token=secret");
    node.refused(
        &["dataset", "add", "iris", &signed],
        1,
        &format!("cannot download {url}: the connection ended early"),
    );
    assert_eq!(node.json(&["dataset", "add", "iris", &signed])["version"]["source"], json!(url));
    assert!(server.join().unwrap()[2].contains("bytes=3-"));
    assert_eq!(node.http("GET /datasets/test%2Firis/files/iris.csv", b"").body, b"abcdef");
}

#[test]
fn models_of_mlflow_are_inputs_and_in_the_list_of_models() {
    let node = Node::started("alpha");
    let send = |head: &str, body: &[u8]| {
        let stream = std::os::unix::net::UnixStream::connect(node.home().join("run/api.sock")).unwrap();
        let response = lab::request(stream, head, "Host: localhost\r\nContent-Type: application/json\r\n", body);
        assert_eq!(response.status, 200, "{head}: {}", String::from_utf8_lossy(&response.body));
        response.json()
    };
    let post = |path: &str, body: Value| send(&format!("POST /api/2.0/mlflow/{path}"), body.to_string().as_bytes());
    let run = post("runs/create", json!({"experiment_id": "0"}))["run"]["info"]["run_id"].as_str().unwrap().to_owned();
    send(&format!("PUT /api/2.0/mlflow-artifacts/artifacts/0/{run}/artifacts/model/MLmodel"), b"flavors\n");
    post("registered-models/create", json!({"name": "my net"}));
    post("model-versions/create", json!({"name": "my net", "source": format!("runs:/{run}/model")}));
    post("registered-models/alias", json!({"name": "my net", "alias": "best", "version": "1"}));
    let inputs = ["--model", "models:/my net@best", "--model", &format!("m=runs:/{run}/model:ML*")];
    assert_eq!(output(&node, &inputs, "cat models/my-net/MLmodel m/MLmodel").0, "flavors\nflavors\n");
    assert_eq!(node.json(&["model", "add", "default/net", "models:/my net/1"])["version"]["files"], 1);
    node.refused(&["model", "get", "models:/my net/2"], 1, "cannot find models:/my net/2");

    for name in ["iris", "net"] {
        post("registered-models/create", json!({"name": name}));
        post("model-versions/create", json!({"name": name, "source": format!("runs:/{run}/model")}));
    }
    post("registered-models/alias", json!({"name": "iris", "alias": "best", "version": "1"}));
    let listed = node.json(&["model", "list"]);
    let names: Vec<&Value> = listed["assets"].as_array().unwrap().iter().map(|model| &model["name"]).collect();
    assert_eq!(json!(names), json!(["iris", "models:/my net", "models:/net", "net"]));
    for name in names {
        assert_eq!(&node.json(&["model", "show", name.as_str().unwrap()])["asset"]["name"], name);
    }
    assert_eq!(node.json(&["model", "show", "iris@best"])["version"]["label"], "mlflow-1");
    assert_eq!(output(&node, &["--model", "iris@v1"], "cat models/iris/MLmodel").0, "flavors\n");
    node.ok(&["model", "get", "iris"]);
    assert!(node.file("iris/MLmodel").exists());
    node.refused(&["model", "remove", "iris@v1"], 1, "iris@v1 is in the registry of MLflow");
}
