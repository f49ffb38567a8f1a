//! The command line against a real daemon with a real runner.

use std::fs::FileTimes;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use lab::{Background, Node, START, signal, write};
use serde_json::json;

#[test]
fn a_fresh_machine_runs_a_job() {
    let node = Node::new();
    let greeting = node.ok(&[&START[..], &["--name", "alpha"]].concat());
    for part in ["is node alpha", "cluster alpha", "data", "peers", "api", "fnode invite"] {
        assert!(greeting.contains(part), "{part}: {greeting}");
    }
    let result =
        node.run(&["submit", "--no-bundle", "--project", "p", "--follow", "--", "sh", "-c", "echo one; echo two >&2"]);
    assert_eq!((result.code, result.out.as_str()), (Some(0), "one\ntwo\n"), "{}", result.err);
    assert!(result.err.contains("held by  1 node: alpha") && result.err.contains("completed"), "{}", result.err);
    let jobs = node.json(&["jobs"]);
    let id = jobs["jobs"][0]["id"].as_str().unwrap();
    assert_eq!(node.ok(&["logs", &id[..13]]), "one\ntwo\n", "a prefix is enough");
    assert_eq!(node.ok(&["logs", id, "--tail", "1"]), "two\n");
    assert_eq!(node.ok(&["logs", id, "-f", "--since", "1h"]), "one\ntwo\n");
    let job = node.json(&["job", "show", id]);
    assert_eq!(
        (&job["state"], &job["user"], &job["node"]["name"]),
        (&json!("completed"), &json!("tester"), &json!("alpha"))
    );
    assert_eq!(job["attempts"][0]["counts"], true);
    let status = node.json(&["status"]);
    assert_eq!((&status["nodes"][0]["presence"], &status["holders"]), (&json!("alive"), &json!(1)));
    assert_eq!(node.json(&["node", "show"])["name"], "alpha");
    let mode = |path: &str| std::fs::metadata(node.home().join(path)).unwrap().permissions().mode() & 0o777;
    assert_eq!((mode(""), mode("api.json")), (0o700, 0o600));
    assert_eq!(node.ok(&["shutdown"]), "alpha shuts down; its jobs continue\n");
    node.refused(&["status"], 1, "no daemon is running for ");
}

#[test]
fn exit_codes_show_how_the_job_ended() {
    let node = Node::started("alpha");
    let submit = |flag: &str, command: &[&str]| {
        node.run(&[&["submit", "--no-bundle", "--project", "p", flag, "--"], command].concat())
    };
    assert_eq!(submit("--wait", &["true"]).code, Some(0));
    let failed = submit("--wait", &["sh", "-c", "exit 7"]);
    assert_eq!(failed.code, Some(1));
    assert!(failed.out.ends_with("failed: exit code 7 (only stored on this node)\n"), "{}", failed.out);
    assert_eq!(submit("--propagate", &["sh", "-c", "exit 7"]).code, Some(7));
    assert_eq!(submit("--propagate", &["sh", "-c", "kill -9 $$"]).code, Some(137));
    let missing = submit("--propagate", &["no-such-program"]);
    assert_eq!(missing.code, Some(127));
    assert!(missing.out.contains("command not found: \"no-such-program\""), "{}", missing.out);
    let id = node.submit(&["--timeout", "1s"], &["sleep", "600"]);
    let waited = node.ended(&id);
    assert_eq!(waited.code, Some(1));
    assert!(waited.out.contains("ran longer than its --timeout"), "{}", waited.out);
    let id = node.submit(&[], &["sleep", "600"]);
    assert_eq!(node.run(&["job", "wait", &id, "--timeout", "1s"]).code, Some(1));
    assert_eq!(node.ok(&["stop", &id]), format!("job {id} will be stopped\n"));
    node.until(&["job", "show", &id], "/state", &json!("stopped"));
    node.refused(&["stop", &id], 1, &format!("job {id} has already ended: stopped"));
}

#[test]
fn a_directory_is_uploaded_once_and_outputs_can_be_downloaded() {
    let node = Node::started("alpha");
    let dir = node.file("mnist");
    write(&dir.join("train.sh"), "echo trained > model.bin; cat data/x; echo > $(printf 'a\\033[2Jb')");
    write(&dir.join("data/x"), "input\n");
    write(&dir.join("big"), &"0123456789abcdef".repeat(200_000));
    write(&dir.join(".git/config"), "stays behind");
    let submit = || node.json(&["submit", dir.to_str().unwrap(), "--wait", "--", "sh", "train.sh"]);
    let first = submit();
    assert_eq!((&first["state"], &first["project"]), (&json!("completed"), &json!("mnist")));
    assert_eq!(first["bundle"]["files"], 3);
    let again = node.json(&["submit", dir.to_str().unwrap(), "--", "sh", "train.sh"]);
    assert_eq!((&again["sent_bytes"], &again["bundle"]["files"]), (&json!(0), &json!(3)));
    let id = first["id"].as_str().unwrap();
    let to = node.file("results");
    let got = node.json(&["job", "get", id, "--to", to.to_str().unwrap()]);
    assert_eq!(got["files"], 2);
    assert_eq!(std::fs::read_to_string(to.join("model.bin")).unwrap(), "trained\n");
    assert!(to.join("a\u{1b}[2Jb").exists(), "names are written as they are");
    let line = format!("{} already exists; choose another directory with --to DIR", to.display());
    node.refused(&["job", "get", id, "--to", to.to_str().unwrap()], 2, &line);
    let none = node.submit(&["--no-outputs"], &["sh", "-c", "echo > made"]);
    node.completed(&none);
    node.refused(&["job", "get", &none], 1, &format!("job {none} has no stored files"));
    let rerun = node.json(&["job", "rerun", id]);
    let rerun = rerun["id"].as_str().unwrap();
    node.completed(rerun);
    assert_eq!(node.ok(&["logs", rerun]), "input\n");
}

#[test]
fn directories_that_cannot_be_bundled_are_refused() {
    let node = Node::started("alpha");
    let dir = node.file("odd");
    let path = dir.to_str().unwrap().to_owned();
    std::fs::create_dir(&dir).unwrap();
    let submit = |line: &str| node.refused(&["submit", &path, "--", "true"], 1, line);
    let hint = "(it is empty, or all files are excluded); to run a command without files, use --no-bundle";
    submit(&format!("{path} holds no files to pack {hint}"));
    let _socket = std::os::unix::net::UnixListener::bind(dir.join("socket")).unwrap();
    submit(&format!("{path}/socket is a socket"));
    assert_eq!(node.json(&["jobs"])["jobs"], json!([]), "nothing was left half done");
}

#[test]
fn an_array_is_one_line_and_its_jobs_are_known_by_index() {
    let node = Node::started("alpha");
    let id = node.submit(&["--array", "1-3,7"], &["sh", "-c", "test $FNODE_ARRAY_INDEX != 7"]);
    let waited = node.ended(&id);
    assert_eq!(waited.code, Some(1));
    assert!(
        waited.out.ends_with("failed: 3 completed, 1 failed, 0 stopped of 4 (only stored on this node)\n"),
        "{}",
        waited.out
    );
    let lines = node.json(&["jobs"]);
    assert_eq!((lines["jobs"].as_array().unwrap().len(), &lines["jobs"][0]["array"]["total"]), (1, &json!(4)));
    let members = node.json(&["jobs", &id]);
    let ids: Vec<&str> = members["jobs"].as_array().unwrap().iter().map(|job| job["id"].as_str().unwrap()).collect();
    assert_eq!(ids, [1, 2, 3, 7].map(|index| format!("{id}/{index}")));
    let failed = node.json(&["jobs", &id, "--state", "failed"]);
    assert_eq!(failed["jobs"][0]["id"], json!(format!("{id}/7")));
    assert_eq!(node.json(&["job", "show", &format!("{id}/2")])["state"], "completed");
    node.refused(&["job", "show", &format!("{id}/4")], 1, &format!("there is no job \"{id}/4\""));
    node.refused(&["logs", &id], 2, &format!("job {id} is an array, and each of its jobs has its own log"));
    let again = node.json(&["job", "rerun", &format!("{id}/2")]);
    assert_eq!(again["jobs"], 1);
}

#[test]
fn a_job_that_fits_nowhere_waits_and_says_why() {
    let node = Node::new();
    node.start(&["--name", "alpha", "--cpus", "2", "--label", "rack=b"]);
    let result = node.run(&["submit", "--no-bundle", "--project", "p", "--json", "--cpus", "64", "--", "true"]);
    assert_eq!(result.code, Some(0));
    let warning =
        "fnode: warning: this job does not fit on the only node; the closest match is alpha: has 2 CPUs, 64 required";
    assert!(result.err.starts_with(warning), "{}", result.err);
    let response: serde_json::Value = serde_json::from_str(&result.out).unwrap();
    let id = response["id"].as_str().unwrap();
    let report = node.json(&["job", "explain", id]);
    assert_eq!(report["summary"], "no node can run it; the closest match is alpha: has 2 CPUs, 64 required");
    assert_eq!((&report["fits_somewhere"], &report["nodes"][0]["is_passing"]), (&json!(false), &json!(false)));
    let other = node.submit(&["--label", "rack=c"], &["true"]);
    assert_eq!(node.json(&["job", "explain", &other])["nodes"][0]["lacks"], json!(["lacks label rack=c"]));
    node.ok(&["node", "label", "alpha", "rack=c"]);
    node.completed(&other);
    node.refused(
        &["submit", "--no-bundle", "--label", "gpu", "--", "true"],
        1,
        "no node has a label \"gpu\"; existing labels: rack",
    );
    node.refused(&["submit", "--no-bundle", "--node", "zeta", "--", "true"], 1, "there is no node \"zeta\"");
}

#[test]
fn a_job_that_waits_to_be_tried_again_shows_the_log_of_its_last_attempt() {
    let node = Node::new();
    node.start(&["--name", "alpha", "--cpus", "1"]);
    let go = node.file("go");
    let script = format!("echo first; while [ ! -e {} ]; do sleep 0.05; done; exit 1", go.display());
    let tried = node.submit(&["--retries", "1"], &["sh", "-c", &script]);
    node.until(&["job", "show", &tried], "/state", &json!("running"));
    let urgent = node.submit(&["--priority", "10"], &["sleep", "600"]);
    write(&go, "");
    node.until(&["job", "show", &urgent], "/state", &json!("running"));
    node.until(&["job", "show", &tried], "/attempts/0/ending/reason", &json!("exited"));
    assert_eq!(node.ok(&["logs", &tried]), "first\n");
    node.ok(&["stop", &urgent]);
    assert_eq!(node.ended(&tried).code, Some(1));
}

/// A script that prints the state of its directories, and then makes a change that depends on its index.
const LOOK_AND_CHANGE: &str = r#"
find . -printf '%p %y %m\n' | sort; cat data/x
ls -A "$TMPDIR" "$FNODE_CHECKPOINT_DIR" | grep -v :
case $((FNODE_ARRAY_INDEX % 10)) in
    1) echo made > made;;
    2) chmod 600 data/x;;
    3) echo t > "$TMPDIR/t";;
    4) echo c > "$FNODE_CHECKPOINT_DIR/c";;
    5) cp -p data/x was; echo INPUT > data/x; touch -r was data/x; rm was;;
    6) mkdir empty;;
    7) rm data/x;;
esac
"#;

#[test]
fn no_job_of_an_array_sees_what_another_one_left() {
    let node = Node::started("alpha");
    let dir = node.file("array");
    write(&dir.join("look.sh"), LOOK_AND_CHANGE);
    write(&dir.join("data/x"), "input\n");
    let args = ["submit", dir.to_str().unwrap(), "--array", "1-60", "--", "sh", "look.sh"];
    let id = node.json(&args)["id"].as_str().unwrap().to_owned();
    node.completed(&id);
    let first = node.ok(&["logs", &format!("{id}/10")]);
    assert!(first.contains("./data/x f 644\n") && first.ends_with("input\n\n"), "{first}");
    for index in 1..=60 {
        let job = format!("{id}/{index}");
        assert_eq!(node.ok(&["logs", &job]), first, "{job}");
        let files = node.json(&["job", "show", &job])["outputs"]["files"].clone();
        let expected = if [1, 4, 5, 6, 7].contains(&(index % 10)) { json!(1) } else { json!(null) };
        assert_eq!(files, expected, "{job}");
    }
}

#[test]
fn an_array_that_has_ended_is_explained_as_a_whole() {
    let node = Node::started("alpha");
    let id = node.submit(&["--array", "1-3"], &["true"]);
    node.completed(&id);
    let report = node.json(&["job", "explain", &id]);
    assert_eq!((&report["state"], &report["summary"]), (&json!("completed"), &json!("it is completed")), "{report}");
    assert_eq!(node.json(&["job", "explain", &format!("{id}/2")])["summary"], "it has completed");
    node.refused(&["job", "show", ""], 2, "an id or a name is empty");
}

#[test]
fn a_job_waits_for_the_node_that_has_its_data() {
    let node = Node::started("alpha");
    let data = node.file("imagenet");
    let data = data.to_str().unwrap();
    let result = node.run(&["submit", "--no-bundle", "--project", "p", "--json", "--data", data, "--", "true"]);
    let warning =
        format!("this job does not fit on the only node; the closest match is alpha: has no {data}; it waits");
    assert!(result.code == Some(0) && result.err.contains(&warning), "{}", result.err);
    let response: serde_json::Value = serde_json::from_str(&result.out).unwrap();
    write(std::path::Path::new(data), "digits");
    node.completed(response["id"].as_str().unwrap());
    let again = node.run(&["submit", "--no-bundle", "--project", "p", "--data", data, "--wait", "--", "true"]);
    assert_eq!((again.code, again.err.contains("does not fit")), (Some(0), false), "{}", again.err);
}

#[test]
fn a_job_gets_the_python_that_it_asks_for() {
    let node = Node::started("alpha");
    let have = node.json(&["node", "show", "alpha"])["pythons"].as_array().unwrap().clone();
    let Some(version) = have.first().and_then(|version| version.as_str()) else {
        println!("skipped: there is no Python on this machine");
        return;
    };
    let print = "import sys; print('%d.%d' % sys.version_info[:2])";
    for program in ["python", "python3"] {
        let args = ["submit", "--no-bundle", "--follow", "--python", version, "--", program, "-c", print];
        assert_eq!(node.ok(&args), format!("{version}\n"));
    }
}

#[test]
fn a_node_keeps_the_name_that_it_was_started_with_once() {
    let node = Node::started("alpha");
    node.ok(&["shutdown"]);
    node.start(&[]);
    assert_eq!(node.json(&["status"])["nodes"][0]["name"], "alpha");
    let log = std::fs::read_to_string(node.home().join("daemon.log")).unwrap();
    assert!(!log.contains("have the same name"), "a node must not conflict with its own name: {log}");
}

#[test]
fn jobs_wait_for_jobs() {
    let node = Node::started("alpha");
    let gate = node.file("gate");
    let script = format!("while ! test -e {}; do sleep 0.02; done", gate.display());
    let first = node.submit(&[], &["sh", "-c", &script]);
    let then = node.submit(&["--after", &first], &["true"]);
    let never = node.submit(&["--after", &format!("{first}:all_failed")], &["true"]);
    let report = node.json(&["job", "explain", &then]);
    assert_eq!((&report["state"], &report["waits_for"]), (&json!("queued"), &json!([first])));
    write(&gate, "");
    node.completed(&then);
    node.until(&["job", "show", &never], "/state", &json!("failed"));
    let again = node.run(&["job", "rerun", &never]);
    let warning = "fnode: warning: the new job does not wait for the dependencies of the old one (--after)\n";
    assert_eq!((again.code, again.err.as_str()), (Some(0), warning));
    node.refused(&["submit", "--no-bundle", "--after", "ffff", "--", "true"], 1, "there is no job \"ffff\"");
}

#[test]
fn marks_change_what_lists_show() {
    let node = Node::started("alpha");
    let id = node.submit(&["--name", "first"], &["true"]);
    let other = node.submit(&[], &["sleep", "600"]);
    node.completed(&id);
    assert_eq!(
        node.ok(&["job", "tag", &id, "best", "paper=v2"]),
        format!("job {id} is tagged best, tagged paper=v2\n")
    );
    node.ok(&["job", "note", &id, "worth a look"]);
    let job = node.json(&["job", "show", &id]);
    assert_eq!((&job["tags"], &job["note"]), (&json!({"best": "", "paper": "v2"}), &json!("worth a look")));
    node.refused(&["job", "tag", &id, "--remove", "worst"], 1, "the job has no tag \"worst\"");
    let count = |args: &[&str]| node.json(args)["jobs"].as_array().unwrap().len();
    assert_eq!(count(&["jobs"]), 2);
    assert_eq!(count(&["jobs", "--name", "first", "--state", "completed", "--node", "alpha", "--age", "1h"]), 1);
    assert_eq!(count(&["jobs", "--state", "unfinished", "--project", "test", "--user", "tester"]), 1);
    node.refused(&["jobs", "--project", "nosuch"], 1, "there is no project \"nosuch\"; see fnode project list");
    node.refused(
        &["job", "archive", &other],
        1,
        &format!("job {other} has not ended, and archived jobs are hidden from lists;"),
    );
    node.ok(&["job", "archive", &id]);
    assert_eq!((count(&["jobs"]), count(&["jobs", "--all"])), (1, 2));
    node.ok(&["job", "archive", &id, "--undo"]);
    assert_eq!(count(&["jobs"]), 2);
    node.refused(
        &["job", "delete", &other],
        1,
        &format!("job {other} has not ended; stop it first: fnode stop {other}"),
    );
    node.ok(&["job", "delete", &id]);
    assert_eq!(count(&["jobs", "--all"]), 1);
    node.ok(&["project", "describe", "test", "digits"]);
    let project = node.json(&["project", "show", "test"]);
    assert_eq!((&project["description"], &project["running"]), (&json!("digits"), &json!(1)));
    node.refused(&["project", "show", "nosuch"], 1, "there is no project \"nosuch\"");
}

#[test]
fn gc_lists_what_fills_the_disk_and_asks_before_last_copies_go() {
    let node = Node::started("alpha");
    let id = node.submit(&[], &["sh", "-c", "head -c 100000 /dev/zero > model"]);
    node.completed(&id);
    // Files of the last ten minutes are never removed, so these must be older.
    let long_ago = SystemTime::now() - Duration::from_secs(3_600);
    for path in files_below(&node.home().join("blobs")) {
        let times = FileTimes::new().set_accessed(long_ago).set_modified(long_ago);
        std::fs::File::open(path).unwrap().set_times(times).unwrap();
    }
    // An environment that was last used two months ago, and one of yesterday.
    for (key, days) in [("0", 60), ("1", 1)] {
        let place = node.home().join("environments").join(key.repeat(32));
        let complete = r#"{"python":"3.11.7","tool":"pip","bytes":700000000,"built_unix_s":1}"#;
        write(&place.join("complete.json"), complete);
        write(&place.join("used"), "");
        let used = std::fs::File::options().write(true).open(place.join("used")).unwrap();
        used.set_modified(SystemTime::now() - Duration::from_secs(days * 86_400)).unwrap();
    }
    let would = node.json(&["gc", "--dry-run"]);
    assert_eq!(
        (&would["environments"], &would["environments_bytes"]),
        (&json!(0), &json!(0)),
        "it is the last copy: {would}"
    );
    assert_eq!(would["last_copies"], 0, "jobs keep their files without a limit");
    let text = node.ok(&["gc"]);
    for part in
        ["files of jobs", "Python environments", "small cached results", "logs of this node", "free on the disk"]
    {
        assert!(text.contains(part), "{part}: {text}");
    }
    assert!(node.ok(&["env", "gc", "--yes"]).starts_with("removed 1 environment (667.6 MiB)"));
    let line = "nothing was removed: 2 files of ended jobs (97.7 KiB) are on no other reachable node; use --yes";
    node.refused(&["gc", "--max-size", "1B"], 2, line);
    let freed = node.json(&["gc", "--max-size", "1B", "--yes"]);
    assert!(freed["freed_bytes"].as_u64() >= Some(100_000), "{freed}");
}

fn files_below(dir: &Path) -> Vec<PathBuf> {
    let entries =
        std::fs::read_dir(dir).expect("the directory exists").map(|entry| entry.expect("the entry can be read").path());
    entries.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect()
}

#[test]
fn a_name_means_the_newest_job_and_a_line_says_which() {
    let node = Node::started("alpha");
    let first = node.submit(&["--name", "train"], &["echo", "one"]);
    node.completed(&first);
    let alone = node.run(&["logs", "train"]);
    assert_eq!((alone.out.as_str(), alone.err.as_str()), ("one\n", ""));
    let again = node.json(&["job", "rerun", "train"])["id"].as_str().unwrap().to_owned();
    node.completed(&again);
    let which =
        format!("fnode: several jobs have the name \"train\"; this is the newest: {again} (completed, submitted ");
    for args in
        [&["logs", "train"][..], &["job", "show", "train"], &["job", "wait", "train"], &["job", "keep", "train"]]
    {
        let result = node.run(args);
        assert!(
            result.code == Some(0) && result.err.starts_with(&which) && result.err.lines().count() == 1,
            "{args:?}: {}",
            result.err
        );
    }
    assert!(
        node.json(&["job", "show", &again])["kept"] == true && node.json(&["job", "show", &first])["kept"] == false
    );
    let array = node.submit(&["--name", "train", "--array", "1-2"], &["sh", "-c", "echo $FNODE_ARRAY_INDEX"]);
    node.completed(&array);
    assert_eq!(node.ok(&["logs", "train/2"]), "2\n");
}

#[test]
fn a_job_runs_again_with_its_old_files_or_with_new_ones() {
    let node = Node::started("alpha");
    let dir = node.file("train");
    write(&dir.join("train.sh"), "echo old");
    let first = node.json(&["submit", dir.to_str().unwrap(), "--wait", "--", "sh", "train.sh"]);
    let first = first["id"].as_str().unwrap();
    write(&dir.join("train.sh"), "echo new; exit 3");
    let rerun = |more: &[&str]| {
        let result = node.run(&[&["--json", "job", "rerun", first], more].concat());
        assert_eq!(result.code, Some(0), "{}", result.err);
        let id = serde_json::from_str::<serde_json::Value>(&result.out).unwrap()["id"].as_str().unwrap().to_owned();
        node.ended(&id);
        (id, result.err)
    };
    let (same, printed) = rerun(&[]);
    assert!(
        printed.starts_with("fnode: the job runs with the files of ") && printed.ends_with("use --fresh DIR\n"),
        "{printed}"
    );
    let same = node.run(&["logs", &same]);
    assert_eq!((same.out.as_str(), same.err.as_str()), ("old\n", ""));
    let (fresh, printed) = rerun(&["--fresh", dir.to_str().unwrap(), "--cpus", "0.5", "--memory", "64MiB"]);
    assert!(printed.starts_with("fnode: the job runs with the files of /"), "{printed}");
    let log = node.run(&["logs", &fresh]);
    assert_eq!(log.out, "new\n");
    assert!(log.err.starts_with(&format!("fnode: job {fresh} failed: exit code 3")), "{}", log.err);
    let job = node.json(&["job", "show", &fresh]);
    assert_eq!((&job["cpu_milli"], &job["memory_bytes"]), (&json!(500), &json!(64 << 20)), "{job}");
    let wrong = node.http(&format!("POST /jobs/{first}/rerun"), br#"{"cpu_milli":0}"#);
    assert_eq!(wrong.status, 400, "{wrong:?}");
}

#[test]
fn a_running_node_shows_its_settings_and_changes_limits_without_a_restart() {
    let node = Node::new();
    node.start(&["--name", "alpha", "--memory", "1GiB"]);
    let shown = |name: &str| {
        let settings = node.json(&["config", "show"]);
        settings.as_array().unwrap().iter().find(|setting| setting["name"] == name).unwrap().clone()
    };
    assert_eq!(shown("memory"), json!({"name": "memory", "value": "1.0 GiB", "origin": "--memory"}));
    assert_eq!(shown("cpus")["value"], "all");
    let done = node.ok(&["limit", "--cpus", "0.5"]);
    assert!(done.starts_with("alpha offers 0.5 CPUs, 1.0 GiB memory and 0 GPUs until it is started again"), "{done}");
    node.until(&["node", "show"], "/cpu_milli", &json!(500));
    assert_eq!(shown("cpus"), json!({"name": "cpus", "value": "0.5", "origin": "fnode limit", "after_restart": "all"}));
    let waits = node.submit(&["--cpus", "0.75"], &["true"]);
    assert_eq!(node.json(&["job", "show", &waits])["reason"], "fits on no node: alpha has 0.5 CPUs, 0.75 required");
    node.ok(&["limit", "--reset"]);
    node.completed(&waits);
    write(&node.home().join("config.toml"), "mdns = true\nretention = \"30d\"\n");
    assert_eq!(shown("retention")["after_restart"], "30d", "the daemon has not read the file yet");
    assert!(node.ok(&["config", "show"]).contains("AFTER A RESTART"));
    node.refused(&["limit"], 2, "the following required arguments were not provided");
}

#[test]
fn unknown_and_ambiguous_ids_are_refused() {
    let node = Node::started("alpha");
    let (a, b) = (node.submit(&["--name", "first"], &["true"]), node.submit(&[], &["true"]));
    let shared: String = a.chars().zip(b.chars()).take_while(|(a, b)| a == b).map(|(a, _)| a).collect();
    node.completed(&a);
    node.completed(&b);
    let result = node.run(&["job", "show", &shared]);
    let line = format!("fnode: {shared:?} is the beginning of several job ids: {a} (first, completed, submitted ");
    assert!(result.code == Some(1) && result.err.starts_with(&line), "{}", result.err);
    assert!(result.err.contains(&format!(" in project test, {b} (true, completed, submitted ")), "{}", result.err);
    assert!(result.err.ends_with("; write more characters of the id\n"), "{}", result.err);
    for args in
        [&["job", "show", "zz"][..], &["stop", "zz"], &["logs", "zz"], &["job", "wait", "zz"], &["job", "get", "zz"]]
    {
        node.refused(args, 1, "there is no job \"zz\"; see fnode jobs --all");
    }
    node.refused(&["node", "show", "zeta"], 1, "there is no node \"zeta\"; see fnode node list");
    node.refused(&["node", "label", "alpha", "--remove", "rack"], 1, "alpha has no label \"rack\"");
    node.refused(&["node", "remove", "alpha", "--yes"], 1, "a node cannot remove itself");
    node.refused(&["secret", "remove", "TOKEN"], 1, "tester has no secret \"TOKEN\"; see fnode secret list");
    node.refused(
        &["submit", "--no-bundle", "--env=NOT_SET", "--", "true"],
        2,
        "--env NOT_SET: no such variable is set",
    );
}

#[test]
fn secrets_reach_jobs_and_nothing_else() {
    let node = Node::started("alpha");
    let set = node.run_with(&["secret", "set", "TOKEN"], "abc\n");
    assert_eq!(set.code, Some(0), "{}", set.err);
    assert_eq!(node.ok(&["secret", "list"]), "TOKEN\n");
    let result =
        node.run(&["submit", "--no-bundle", "--secret", "TOKEN", "--follow", "--", "sh", "-c", "echo ${#TOKEN}"]);
    assert_eq!(result.out, "3\n", "{}", result.err);
    let id = node.json(&["jobs"])["jobs"][0]["id"].as_str().unwrap().to_owned();
    let missing = ["submit", "--no-bundle", "--project=p", "--secret", "OTHER", "--", "true"];
    node.refused(
        &missing,
        1,
        "neither tester nor project p has a secret \"OTHER\"; set it first with: fnode secret set OTHER",
    );
    assert_eq!(
        node.run_with(&["secret", "set", "EMPTY"], "\n").err,
        "fnode: the value is empty; write it to standard input, or use --file\n"
    );
    node.ok(&["secret", "remove", "TOKEN"]);
    node.refused(&["job", "rerun", &id], 1, "neither tester nor project ");
    assert_eq!(node.json(&["secret", "list"])["names"], json!([]));
}

#[test]
fn ctrl_c_leaves_the_job_running() {
    let node = Node::started("alpha");
    let script = "echo begun; while :; do sleep 0.05; done";
    let args = ["submit", "--no-bundle", "--project", "p", "--follow", "--", "sh", "-c", script];
    let mut follower = Background::of(node.command(&args));
    follower.read_until("begun\n");
    follower.signal("INT");
    let result = follower.finish();
    assert_eq!(result.code, Some(130));
    assert!(result.err.contains("continues; follow it with: fnode logs -f"), "{}", result.err);
    node.until(&["status"], "/running", &json!(1));
}

#[test]
fn a_follower_outlives_a_killed_daemon_without_a_gap() {
    let node = Node::started("alpha");
    let gate = node.file("gate");
    let script = format!("echo before; while ! test -e {}; do sleep 0.02; done; echo after", gate.display());
    let args = ["submit", "--no-bundle", "--project", "p", "--follow", "--propagate", "--", "sh", "-c", &script, "x"];
    let mut follower = Background::of(node.command(&args));
    follower.read_until("before\n");
    let pid = node.pid();
    signal(pid, "KILL");
    write(&gate, "");
    let result = follower.finish();
    assert_eq!((result.code, result.out.as_str()), (Some(0), "after\n"), "{}", result.err);
    assert_ne!(node.pid(), pid, "the runner started its daemon again");
}

#[test]
fn a_second_daemon_of_a_directory_is_refused() {
    let node = Node::started("alpha");
    let line = format!("{} is in use by a running daemon (process {});", node.home().display(), node.pid());
    node.refused(&START, 1, &line);
    let taken = node.api()["addr"].as_str().unwrap().to_owned();
    let other = Node::new();
    other.refused(&["start", "--listen", "127.0.0.1:0", "--api", &taken], 1, "port ");
    assert!(!other.home().join("cluster.json").exists(), "nothing was left half done");
}

#[test]
fn a_ticket_brings_a_second_node() {
    let alpha = Node::started("alpha");
    let first = alpha.submit(&[], &["echo", "from alpha"]);
    alpha.completed(&first);
    let ticket = alpha.ok(&["invite", "--ttl", "1h"]);
    let beta = Node::new();
    let joined = beta.run_with(&[&START[..], &["--name", "beta", "--join", "-"]].concat(), &ticket);
    assert_eq!(joined.code, Some(0), "{}", joined.err);
    alpha.until(&["status"], "/nodes/1/presence", &json!("alive"));
    beta.until(&["job", "show", "--home", beta.home().to_str().unwrap(), "0"], "/state", &json!("completed"));
    assert_eq!(beta.ok(&["logs", &first]), "from alpha\n");
    let there = beta.submit(&["--node", "alpha"], &["sh", "-c", "echo $FNODE_NODE"]);
    beta.completed(&there);
    assert_eq!(alpha.json(&["job", "show", &there])["node"]["name"], "alpha");
    beta.ok(&["node", "drain", "alpha"]);
    alpha.until(&["node", "show", "alpha"], "/accepting", &json!("draining"));
    let third = alpha.submit(&[], &["true"]);
    alpha.completed(&third);
    assert_eq!(alpha.json(&["job", "show", &third])["node"]["name"], "beta");
    beta.ok(&["node", "undrain", "alpha"]);
    let text = alpha.ok(&["node", "list"]);
    assert!(text.contains("alpha*") && text.contains("beta"), "{text}");
}

#[test]
fn a_watched_status_is_shown_again_when_something_happens() {
    let node = Node::started("alpha");
    let mut watcher = Background::of(node.command(&["status", "--watch", "--json"]));
    watcher.read_until("\"running\":0");
    let job = node.submit(&[], &["sleep", "600"]);
    watcher.read_until("\"running\":1");
    watcher.signal("INT");
    assert_eq!(watcher.finish().code, Some(130));
    node.ok(&["stop", &job]);
}

#[test]
fn the_command_line_falls_back_to_loopback() {
    let node = Node::started("alpha");
    let socket = node.home().join("run/api.sock");
    std::fs::remove_file(&socket).unwrap();
    assert_eq!(node.json(&["status"])["node"]["name"], "alpha");
    let id = node.submit(&[], &["true"]);
    node.completed(&id);
}

#[test]
fn a_paused_node_starts_no_jobs_until_it_is_resumed() {
    let node = Node::started("alpha");
    assert_eq!(node.ok(&["pause"]), "alpha accepts no more jobs; running jobs continue\n");
    let id = node.submit(&[], &["true"]);
    let report = node.until(&["job", "explain", &id], "/state", &json!("queued"));
    assert_eq!(report["nodes"][0]["lacks"], json!(["takes no jobs now (draining, paused or starting)"]));
    node.ok(&["resume"]);
    node.completed(&id);
}

#[test]
fn the_doctor_has_a_remedy_for_everything_that_is_wrong() {
    let node = Node::new();
    let result = node.run(&["doctor", "--json"]);
    let found: serde_json::Value = serde_json::from_str(&result.out).unwrap();
    let findings = found["findings"].as_array().unwrap();
    assert!(findings.len() > 10);
    for finding in findings {
        let is_wrong = matches!(finding["verdict"].as_str(), Some("warning" | "bad"));
        assert!(!is_wrong || finding["remedy"] != "", "{finding}");
    }
}
