//! `fnode cache` against a real daemon: what programs on its machine stored is listed, explained, removed.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixStream;

use base64::Engine as _;
use lab::{DEADLINE, Node};
use serde_json::{Value, json};

struct Program(BufReader<UnixStream>);

impl Program {
    fn of(node: &Node) -> Self {
        let stream = UnixStream::connect(node.home().join("cache.sock")).unwrap();
        stream.set_read_timeout(Some(DEADLINE)).unwrap();
        Self(BufReader::new(stream))
    }

    fn request(&mut self, message: &Value) -> Value {
        self.0.get_mut().write_all(format!("{message}\n").as_bytes()).unwrap();
        let mut line = String::new();
        self.0.read_line(&mut line).unwrap();
        serde_json::from_str(&line).unwrap()
    }

    /// Stores a result of `lab.train` for the project vision, made of `parts`.
    fn store(&mut self, key: &str, user: &str, seconds: f64, parts: &Value) {
        self.store_as("lab.train", key, user, seconds, &json!({"kind": "pickle5", "parts": parts}));
    }

    fn store_as(&mut self, function: &str, key: &str, user: &str, seconds: f64, head: &Value) {
        let head = head.to_string();
        let len = u32::try_from(head.len()).unwrap().to_le_bytes();
        let bytes = [b"FNV1", len.as_slice(), head.as_bytes(), &[7; 1_000]].concat();
        let request = json!({"id": 1, "store": {"key": key, "lease": null, "function": function, "project": "vision",
            "user": user, "seconds": seconds, "expires_unix_ms": null, "file": null, "parts_digest": key,
            "inline": base64::engine::general_purpose::STANDARD.encode(&bytes)}});
        assert_eq!(self.request(&request)["stored"]["bytes"], json!(bytes.len()));
    }

    fn is_hit(&mut self, key: &str) -> bool {
        let request = json!({"id": 2, "ask": {"key": key, "function": "lab.train", "project": "vision",
            "user": "bob", "wait_ms": 0}});
        self.request(&request)["hit"].is_object()
    }
}

#[test]
fn cache_commands_show_entries_saved_time_and_differences() {
    let node = Node::started("alpha");
    let mut program = Program::of(&node);
    let (first, second) = ("1a".repeat(32), "2b".repeat(32));
    let parts = |code: &str, more: Value| {
        json!([["function", "lab.load", code], ["argument", "lr", "aa"], ["package", "numpy", "2.1"], more])
    };
    program.store(&first, "ada", 90.0, &parts("c1", json!(["env", "SEED", "7"])));
    program.store(&second, "bob", 30.0, &parts("c2", json!(["file", "data.csv", "f1"])));
    assert!(program.is_hit(&first) && program.is_hit(&first));

    let stats = node.json(&["cache", "stats"]);
    assert_eq!((&stats["entries"], &stats["here_entries"], &stats["took_ms"]), (&json!(2), &json!(2), &json!(120_000)));
    assert_eq!(stats["uses"][0]["user"], "ada");
    assert_eq!(stats["hits"], json!([{"project": "vision", "user": "bob", "hits": 2, "saved_ms": 180_000}]));
    assert_eq!(stats["silent"], json!([]));
    // Programs report hits that bypass the daemon in a file.
    std::fs::write(node.home().join("cache/hits.log"), "[\"vision\",\"ada\",40,7200000]\n").unwrap();
    let text = node.ok(&["cache", "stats"]);
    assert!(text.contains("saved          2h03m") && text.contains("ada"), "{text}");

    let listed = node.json(&["cache", "list", "--function", "lab.train"]);
    assert_eq!(listed["entries"].as_array().unwrap().len(), 2);
    assert_eq!(node.json(&["cache", "list", "--user", "bob"])["entries"][0]["key"], json!(second));
    assert_eq!(node.ok(&["cache", "list", "--function", "none"]), "no cached results\n");
    let shown = node.json(&["cache", "show", "1A1A"]);
    assert_eq!((&shown["node"]["name"], &shown["is_here"]), (&json!("alpha"), &json!(true)));

    let why = node.json(&["cache", "why", &second]);
    assert_eq!(why["earlier"]["key"], json!(first));
    let differs = json!([{"kind": "env", "name": "SEED", "change": "removed"},
        {"kind": "file", "name": "data.csv", "change": "added"},
        {"kind": "function", "name": "lab.load", "change": "changed"}]);
    assert_eq!(why["differs"], differs);
    assert!(node.ok(&["cache", "why", "2b2b"]).contains("function lab.load: changed"));
    // The most similar entry is the first one, not the latest. Only one argument differs.
    let third = "3c".repeat(32);
    let parts = json!([
        ["function", "lab.load", "c1"],
        ["argument", "lr", "bb"],
        ["package", "numpy", "2.1"],
        ["env", "SEED", "7"]
    ]);
    program.store(&third, "ada", 1.0, &parts);
    let why = node.json(&["cache", "why", &third]);
    assert_eq!(why["earlier"]["key"], json!(first));
    assert_eq!(why["differs"], json!([{"kind": "argument", "name": "lr", "change": "changed"}]));
    assert!(node.ok(&["cache", "why", "1a1a"]).contains("there is no earlier result of lab.train"));
}

#[test]
fn gc_evicts_locally_and_purge_removes_everywhere() {
    let node = Node::started("alpha");
    let mut program = Program::of(&node);
    let (first, second) = ("1a".repeat(32), "1b".repeat(32));
    program.store(&first, "ada", 1.0, &json!([]));
    program.store(&second, "ada", 1.0, &json!([]));
    node.refused(&["cache", "show", "ffff"], 1, "there is no cached result with the key ffff; see fnode cache list");
    node.refused(&["cache", "show", "x"], 2, "invalid value 'x' for '<KEY>'");
    assert!(node.ok(&["cache", "purge", "1a1a"]).contains("removed from every node"));
    assert!(!program.is_hit(&first));
    program.request(&json!({"id": 3, "drop": {"key": first, "lease": null}}));
    assert_eq!(node.json(&["cache", "list"])["entries"].as_array().unwrap().len(), 1);
    // Eviction removes the record, but it can be restored from the log.
    let would = node.json(&["cache", "gc", "--max-size", "1KiB", "--dry-run"]);
    assert_eq!(would["entries"], json!(1));
    assert_eq!(node.json(&["cache", "stats"])["here_entries"], json!(1));
    assert_eq!(node.json(&["cache", "gc", "--max-size", "1KiB"])["entries"], json!(1));
    assert_eq!(node.json(&["cache", "stats"])["here_entries"], json!(0));
    assert!(program.is_hit(&second));
    // Purge by filter.
    node.refused(&["cache", "purge"], 2, "the following required arguments were not provided");
    node.refused(&["cache", "purge", "1b1b", "--user", "ada"], 2, "the argument '[KEY]' cannot be used with");
    assert_eq!(node.json(&["cache", "purge", "--function", "lab.other"])["entries"], json!(0));
    let would = node.json(&["cache", "purge", "--function", "lab.train", "--user", "ada", "--dry-run"]);
    assert_eq!((&would["entries"], &would["dry_run"]), (&json!(1), &json!(true)));
    assert!(node.ok(&["cache", "purge", "--function", "lab.train"]).starts_with("removed 1 cached result of"));
    assert!(!program.is_hit(&second));
}

#[test]
fn a_result_is_one_entry_and_takes_its_list_of_inputs_with_it() {
    let node = Node::started("alpha");
    let mut program = Program::of(&node);
    let (result, list) = ("1a".repeat(32), "2b".repeat(32));
    let store = |program: &mut Program| {
        let head = json!({"kind": "pickle5", "parts": [], "found_by": list});
        program.store_as("lab.train", &result, "ada", 2.0, &head);
        program.store_as("lab.train (inputs)", &list, "ada", 2.0, &json!({"kind": "pickle5", "parts": []}));
    };
    store(&mut program);
    let keys = |args: &[&str]| {
        let listed = node.json(&[&["cache", "list"], args].concat());
        let values = listed["entries"].as_array().unwrap().clone();
        values.into_iter().map(|value| value["key"].clone()).collect::<Vec<_>>()
    };
    assert_eq!(keys(&[]), [json!(result)]);
    assert_eq!(keys(&["--function", "lab.train"]), [json!(result)]);
    assert_eq!(keys(&["--function", "lab.train (inputs)"]), [json!(list)]);
    let stats = node.json(&["cache", "stats"]);
    assert_eq!((&stats["entries"], &stats["took_ms"]), (&json!(1), &json!(2_000)));
    for purge in [&["--function", "lab.train"][..], &[result.as_str()]] {
        assert!(node.ok(&[&["cache", "purge"], purge].concat()).contains("every node"));
        assert!(!program.is_hit(&result) && !program.is_hit(&list), "{purge:?}");
        for key in [&result, &list] {
            program.request(&json!({"id": 3, "drop": {"key": key, "lease": null}}));
        }
        store(&mut program);
    }
}

#[test]
fn a_killed_daemon_forgets_no_entry() {
    let node = Node::started("alpha");
    let mut program = Program::of(&node);
    let key = "3c".repeat(32);
    program.store(&key, "ada", 1.0, &json!([]));
    let pid = node.pid();
    lab::signal(pid, "KILL");
    // Its runner starts it again.
    let deadline = std::time::Instant::now() + DEADLINE;
    while node.pid() == pid || node.run(&["status"]).code != Some(0) {
        assert!(std::time::Instant::now() < deadline, "the daemon is back");
    }
    node.until(&["cache", "stats"], "/entries", &json!(1));
    std::fs::remove_dir_all(node.home().join("cache/values/3c")).unwrap();
    assert!(Program::of(&node).is_hit(&key));
}

#[test]
fn verify_repairs_or_removes_corrupted_entries() {
    let node = Node::started("alpha");
    let mut program = Program::of(&node);
    let (small, large) = ("4d".repeat(32), "5e".repeat(32));
    program.store(&small, "ada", 1.0, &json!([]));
    std::fs::write(node.home().join("cache/incoming/large"), vec![7; 300_000]).unwrap();
    let request = json!({"id": 1, "store": {"key": large, "lease": null, "function": "lab.train", "project": "vision",
        "user": "ada", "seconds": 1.0, "expires_unix_ms": null, "file": "incoming/large", "parts_digest": large,
        "inline": null}});
    assert!(program.request(&request)["stored"].is_object());
    assert!(node.ok(&["cache", "verify"]).contains("all hashes are correct"));

    // The small one is in the log: it comes back. The large one is nowhere else.
    let record = node.home().join("cache/values/4d").join(&small);
    let mut bytes = std::fs::read(&record).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    // The node removes a record that it finds empty, so the file is not truncated.
    std::fs::OpenOptions::new().write(true).open(&record).unwrap().write_all(&bytes).unwrap();
    let content = node.json(&["cache", "show", &large])["content"].as_str().unwrap().to_owned();
    let blob = node.home().join("blobs/blobs").join(&content[..2]).join(&content);
    std::fs::remove_file(&blob).unwrap();
    std::fs::write(&blob, vec![8; 300_000]).unwrap();
    let result = node.run(&["cache", "verify", "--json"]);
    let reply = serde_json::from_str::<Value>(&result.out).unwrap();
    assert_eq!((result.code, &reply["entries"]), (Some(1), &json!(2)), "{reply}");
    let damaged = json!([{"key": small, "function": "lab.train", "repaired": true},
        {"key": large, "function": "lab.train", "repaired": false}]);
    assert_eq!((&reply["damaged"], &reply["next"]), (&damaged, &Value::Null));
    assert!(program.is_hit(&small) && !program.is_hit(&large));
    assert_eq!(node.run(&["cache", "verify"]).code, Some(0));
}

#[test]
fn verify_summarises_the_recomputed_calls_of_a_command() {
    let node = Node::new();
    let line = r#"{"function":"lab.train","key":"4d","same":false}"#;
    let script = format!("echo $FNODE_CACHE; echo '{line}' >> $FNODE_CACHE_REPORT");
    let result = node.run(&["cache", "verify", "--sample", "0.5", "--", "sh", "-c", &script]);
    assert_eq!(result.code, Some(1));
    assert!(
        result.out.starts_with("verify:0.5\n1 call of 1 function computed again; these have different results:"),
        "{}",
        result.out
    );
    let result = node.run(&["cache", "verify", "--json", "--", "sh", "-c", "echo out; exit 3"]);
    assert_eq!(
        (result.code, serde_json::from_str::<Value>(&result.out).unwrap()),
        (Some(1), json!({"calls": 0, "functions": 0, "differ": []}))
    );
    assert!(result.err.starts_with("out\n"), "{}", result.err);
    node.refused(&["cache", "verify", "--", "/none/such"], 1, "cannot run /none/such");
    node.refused(&["cache", "verify", "--sample", "2", "--", "true"], 2, "invalid value '2' for '--sample <FRACTION>'");
}
