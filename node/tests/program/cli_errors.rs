//! Invalid input and system errors cause a one-line message with a hint, and leave no partial state.

use std::ffi::OsString;
use std::fs::Permissions;
use std::io::{BufRead as _, BufReader};
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use lab::{Node, START, write};
use serde_json::json;

/// A small tmpfs that is unmounted on drop.
struct SmallDisk(tempfile::TempDir);

impl SmallDisk {
    /// If this user cannot mount, prints the reason and returns `None`.
    fn mount(mebibytes: u32) -> Option<Self> {
        let dir = tempfile::tempdir().unwrap();
        let size = format!("size={mebibytes}m");
        let mounted = Command::new("mount").args(["-t", "tmpfs", "-o", &size, "fnode-t"]).arg(dir.path()).output();
        match mounted {
            Ok(output) if output.status.success() => Some(Self(dir)),
            Ok(output) => {
                println!("skipped: no small disk: {}", String::from_utf8_lossy(&output.stderr).trim());
                None
            }
            Err(error) => {
                println!("skipped: no small disk: mount: {error}");
                None
            }
        }
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Lazily: a process that is just ending may still have a file open.
        let _ = Command::new("umount").arg("-l").arg(self.0.path()).status();
    }
}

fn mode(path: &Path, mode: u32) {
    std::fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

fn nothing_was_submitted(node: &Node) {
    assert_eq!(node.json(&["jobs", "--all"])["jobs"], json!([]), "nothing was left half done");
}

#[test]
fn a_file_that_may_not_be_read_is_named() {
    let node = Node::of_nobody();
    node.start(&["--name", "alpha"]);
    let dir = node.file("mnist");
    write(&dir.join("train.py"), "");
    write(&dir.join("sub/secret"), "x");
    mode(&dir.join("sub/secret"), 0o000);
    let (path, remedy) = (dir.to_str().unwrap(), "change its permissions, or leave it out with .fnodeignore");
    let submit = ["submit", path, "--", "true"];
    node.refused(&submit, 1, &format!("cannot read {path}/sub/secret: Permission denied (os error 13); {remedy}"));
    mode(&dir.join("sub"), 0o000);
    let result = node.run(&submit);
    mode(&dir.join("sub"), 0o755);
    assert_eq!((result.code, result.err.lines().count()), (Some(1), 1), "{}", result.err);
    assert!(result.err.contains(&format!("cannot read {path}/sub")) && result.err.ends_with(&format!("{remedy}\n")));
    nothing_was_submitted(&node);
    // Following the hint solves the problem.
    write(&dir.join(".fnodeignore"), "secret\n");
    node.ok(&["submit", path, "--wait", "--", "true"]);
}

#[test]
fn an_unwritable_data_directory_is_refused() {
    let node = Node::of_nobody();
    let closed = node.file("closed");
    std::fs::create_dir(&closed).unwrap();
    mode(&closed, 0o555);
    let home = closed.join("home");
    let detached = [&START[..], &["--home", home.to_str().unwrap()]].concat();
    let here: Vec<&str> = detached.iter().copied().filter(|arg| *arg != "--detach").collect();
    for args in [&detached, &here] {
        let result = node.run(args);
        assert_eq!((result.code, result.err.lines().count()), (Some(1), 1), "{}", result.err);
        let expected = [home.to_str().unwrap(), "ermission denied", "another", "--home"];
        assert!(expected.iter().all(|part| result.err.contains(part)), "{}", result.err);
    }
    assert!(!home.exists());
    // An unreadable configuration is not treated as a missing one.
    write(&node.home().join("config.toml"), "name = \"beta\"\n");
    mode(&node.home().join("config.toml"), 0o000);
    let line = format!("cannot read {}/config.toml: permission denied; change its permissions", node.home().display());
    node.refused(&["config", "show"], 1, &line);
}

#[test]
fn a_bundle_larger_than_the_disk_is_refused_before_it_is_written() {
    // The node keeps 256 MiB free for its journal.
    let Some(disk) = SmallDisk::mount(256 + 48) else { return };
    let node = Node::new_in(disk.0.path());
    node.start(&["--name", "alpha"]);
    let other_disk = tempfile::tempdir().unwrap();
    let dir = other_disk.path().join("mnist");
    write(&dir.join("small"), "x");
    std::fs::File::create(dir.join("large")).unwrap().set_len(96 << 20).unwrap();
    let path = dir.to_str().unwrap();
    let result = node.run(&["submit", path, "--", "true"]);
    assert_eq!((result.code, result.out.as_str(), result.err.lines().count()), (Some(1), "", 1), "{}", result.err);
    assert!(result.err.contains("has 96.0 MiB that the node does not have yet, and its disk has"), "{}", result.err);
    assert!(result.err.contains("leave files out with .fnodeignore, or free some space (fnode gc)"), "{}", result.err);
    nothing_was_submitted(&node);
    // The node goes on: without the large file there is room.
    write(&dir.join(".fnodeignore"), "large\n");
    node.ok(&["submit", path, "--wait", "--", "test", "-e", "small"]);
}

#[test]
fn writes_are_refused_at_once_while_the_disk_is_full() {
    let Some(disk) = SmallDisk::mount(256 + 48) else { return };
    let node = Node::new_in(disk.0.path());
    node.start(&["--name", "alpha"]);
    write(&node.file("data"), "x");
    node.ok(&["dataset", "add", "data", "data"]);
    let mut filler = std::fs::File::create(node.file("filler")).unwrap();
    std::io::copy(&mut std::io::repeat(0), &mut filler).unwrap_err();
    std::fs::rename(node.home().join("store/reserve"), node.file("used-reserve")).unwrap();
    std::io::copy(&mut std::io::repeat(0), &mut filler).unwrap_err();
    node.refused(&["dataset", "alias", "data@v1", "best"], 1, "the disk of ");
    node.ok(&["status"]);
    node.ok(&["gc"]);
    filler.set_len(0).unwrap();
    node.ok(&["dataset", "alias", "data@v1", "best"]);
}

#[test]
fn a_daemon_runs_although_its_log_cannot_be_written() {
    let node = Node::new();
    let args: Vec<&str> = START.into_iter().filter(|&arg| arg != "--detach").collect();
    let full = std::fs::File::options().write(true).open("/dev/full").unwrap();
    let mut command = node.command(&args);
    let mut daemon = command.env("FNODE_LOG", "debug").stdout(Stdio::piped()).stderr(full).spawn().unwrap();
    let mut lines = BufReader::new(daemon.stdout.take().unwrap()).lines();
    assert!(lines.next().is_some(), "the daemon has exited");
    node.completed(&node.submit(&[], &["true"]));
    let done = node.json(&["shutdown", "--jobs"]).to_string();
    assert!(done.contains("shuts down; no job runs on it"), "{done}");
    assert!(daemon.wait().unwrap().success());
}

#[test]
fn a_command_that_no_node_has_fails_with_its_name() {
    let node = Node::started("alpha");
    let args = ["submit", "--no-bundle", "--project", "p", "--propagate", "--", "no-such-program", "-x"];
    let result = node.run(&args);
    assert_eq!(result.code, Some(127), "{}{}", result.out, result.err);
    let expected = "command not found: \"no-such-program\" is not a program on the node's PATH";
    assert!(result.out.contains(expected), "{}{}", result.out, result.err);
    let dir = node.file("scripts");
    write(&dir.join("run.sh"), "#!/bin/sh\n");
    let result = node.run(&["submit", dir.to_str().unwrap(), "--propagate", "--", "./run.sh"]);
    assert_eq!(result.code, Some(126), "{}{}", result.out, result.err);
    assert!(
        result.out.contains("not executable: \"./run.sh\"; run chmod +x on it, or name its interpreter"),
        "{}",
        result.out
    );
}

#[test]
fn broken_requirements_fail_the_job_with_the_installer_output() {
    let can = Command::new("python3").args(["-c", "import ensurepip, venv"]).output();
    if !can.is_ok_and(|output| output.status.success()) {
        println!("skipped: python3 -m venv cannot be used here (on Debian: apt-get install python3-venv)");
        return;
    }
    let node = Node::started("alpha");
    let dir = node.file("mnist");
    write(&dir.join("train.py"), "");
    write(&dir.join("broken-1.0-py3-none-any.whl"), "not a package");
    write(&dir.join("requirements.txt"), "--no-index\n./broken-1.0-py3-none-any.whl\n");
    let result = node.run(&["submit", dir.to_str().unwrap(), "--wait", "--", "python", "train.py"]);
    assert_eq!(result.code, Some(1), "{}{}", result.out, result.err);
    assert!(result.out.contains("failed: ") && result.out.contains("environment"), "{}{}", result.out, result.err);
    assert!(result.out.contains("broken"), "{}{}", result.out, result.err);
    let job = &node.json(&["jobs"])["jobs"][0];
    let shown = node.json(&["job", "show", job["id"].as_str().unwrap()]);
    assert_eq!(shown["ending"]["reason"], "environment");
}

#[test]
fn invalid_durations_are_refused() {
    let node = Node::new();
    for args in [
        ["job", "wait", "x", "--timeout"],
        ["jobs", "--all", "--json", "--age"],
        ["gc", "--json", "--home=x", "--older-than"],
        ["invite", "--json", "--home=x", "--ttl"],
    ] {
        let flag = args[3];
        for (value, expected) in [
            ("soon", "not a duration; write for example 90s, 15m, 2h or 3d"),
            ("0s", "the duration must not be zero"),
            ("-5m", "not a duration"),
            ("5 parsecs", "not a duration"),
            ("99999999999999999999d", "not a duration"),
            if flag == "--older-than" { ("101y", "longer than 36500 days") } else { ("400d", "longer than 365 days") },
            ("", "not a duration"),
        ] {
            let result = node.run(&[&args[..], &[value]].concat());
            assert_eq!((result.code, result.err.lines().count()), (Some(2), 1), "{args:?} {value}: {}", result.err);
            assert!(result.err.contains(expected) && result.err.contains(flag), "{args:?} {value}: {}", result.err);
        }
    }
    // A length of time or a point in time.
    for value in ["soon", "+5m", "5 parsecs", "2026-13-01", ""] {
        let result = node.run(&["logs", "x", "--since", value]);
        assert_eq!((result.code, result.err.lines().count()), (Some(2), 1), "{value}: {}", result.err);
        assert!(result.err.contains("--since"), "{value}: {}", result.err);
    }
}

#[test]
fn an_invitation_does_not_last_for_ever() {
    let node = Node::started("alpha");
    node.refused(&["invite", "--ttl", "31d"], 2, "a ticket can be valid for 1 s to 30 days; choose another --ttl");
}

#[test]
fn arguments_that_are_not_utf8_are_refused() {
    let node = Node::new();
    let odd = || OsString::from_vec(vec![b'a', 0xff]);
    for args in [
        vec!["submit".into(), "--no-bundle".into(), "--".into(), odd()],
        vec!["submit".into(), "--name".into(), odd(), "--".into(), "true".into()],
        vec!["logs".into(), odd()],
        vec![odd()],
    ] {
        let result = node.run(&args);
        assert_eq!((result.code, result.err.lines().count()), (Some(2), 1), "{args:?}: {}", result.err);
        assert!(result.err.starts_with("fnode: ") && result.err.contains("see fnode"), "{args:?}: {}", result.err);
    }
    let dir = [OsString::from("submit"), node.file("nowhere").join(odd()).into(), "--".into(), "true".into()];
    let result = node.run(&dir);
    assert_eq!((result.code, result.err.lines().count()), (Some(2), 1), "{}", result.err);
    assert!(result.err.contains("no such directory"), "{}", result.err);
}

#[test]
fn an_invalid_configuration_is_reported_with_its_line() {
    let node = Node::new();
    let path = node.home().join("config.toml");
    let refused = |expected: &str| {
        for args in [&["config", "show"][..], &["start", "--detach", "--no-mdns", "--api", "0"]] {
            let result = node.run(args);
            assert_eq!((result.code, result.err.lines().count()), (Some(2), 1), "{args:?} {expected}: {}", result.err);
            assert!(
                result.err.contains("config.toml") && result.err.contains(expected),
                "{args:?} {expected}: {}",
                result.err
            );
        }
        assert!(!node.home().join("cluster.json").exists(), "nothing was left half done");
    };
    for (text, expected) in [
        ("name = \"a\ncpus = 1\n", "line 1"),
        ("\n\nmdns = \"perhaps\"\n", "line 3"),
        ("labels = [1]\n", "line 1"),
        ("cpus = 0\n", "more than 0 CPUs"),
        ("cpus = \"many\"\n", "not a number of CPUs"),
        ("memory = -1\n", "not a size"),
        ("memory = \"9999TiB\"\n", "more than any machine has"),
        ("name = \"a b\"\n", "a node's name has"),
        ("listen = \"nowhere\"\n", "not an address"),
        ("listen = 99999\n", ""),
        ("[labels]\n\"\" = \"x\"\n", "label"),
        ("name = 1\nname = 2\n", "line"),
    ] {
        write(&path, text);
        refused(expected);
    }
    std::fs::write(&path, [b'n', 0xff, b'\n']).unwrap();
    let result = node.run(&["config", "show"]);
    assert_eq!((result.code, result.err.lines().count()), (Some(1), 1), "{}", result.err);
    assert!(result.err.contains("config.toml"), "{}", result.err);
    std::fs::remove_file(&path).unwrap();
    std::fs::create_dir(&path).unwrap();
    let result = node.run(&["config", "show"]);
    assert_eq!((result.code, result.err.lines().count()), (Some(1), 1), "{}", result.err);
    assert!(result.err.contains("config.toml"), "{}", result.err);
}

#[test]
fn an_invalid_pattern_is_reported_with_its_line() {
    let node = Node::started("alpha");
    let dir = node.file("mnist");
    write(&dir.join("train.py"), "");
    let path = dir.to_str().unwrap();
    for pattern in ["[z-a]", "a{b", "***[", "\\"] {
        write(&dir.join(".fnodeignore"), &format!("*.pyc\n{pattern}\n"));
        let result = node.run(&["submit", path, "--wait", "--", "true"]);
        match result.code {
            // A pattern that git takes literally.
            Some(0) => {}
            code => {
                assert_eq!((code, result.err.lines().count()), (Some(1), 1), "{pattern}: {}", result.err);
                assert!(
                    result.err.contains(".fnodeignore") && result.err.contains("line 2"),
                    "{pattern}: {}",
                    result.err
                );
            }
        }
    }
    write(&dir.join(".fnodeignore"), "[z-a]\n");
    let result = node.run(&["submit", path, "--", "true"]);
    assert_eq!(result.code, Some(1), "a range that ends before it begins: {}{}", result.out, result.err);
}

#[test]
fn a_damaged_data_directory_is_reported_with_a_hint() {
    for (file, text) in [("cluster.json", "{\"version\":1"), ("cluster.json", ""), ("identity", "hello\n")] {
        let node = Node::started("alpha");
        let found = std::fs::read_dir(node.home()).unwrap().flatten().map(|entry| entry.file_name());
        let names: Vec<String> = found.filter_map(|name| name.into_string().ok()).collect();
        assert!(names.iter().any(|name| name == file), "{names:?}");
        node.ok(&["shutdown"]);
        write(&node.home().join(file), text);
        let result = node.run(&START);
        assert_eq!((result.code, result.err.lines().count()), (Some(1), 1), "{file} {text:?}: {}", result.err);
        let expected = ["restore it from a backup", file];
        assert!(expected.iter().all(|part| result.err.contains(part)), "{file} {text:?}: {}", result.err);
    }
}

#[test]
fn an_invalid_value_is_reported_with_its_name() {
    let node = Node::started("alpha");
    let submit = |args: &[&str], line: &str| {
        let all = [&["submit", "--no-bundle"], args, &["--", "true"]].concat();
        let result = node.run(&all);
        assert_eq!((result.code, result.err.lines().count()), (Some(2), 1), "{args:?}: {}{}", result.out, result.err);
        assert!(result.err.contains(line), "{args:?}: {}", result.err);
    };
    submit(
        &["--array", "0-99999999999"],
        "index 99999999999 is larger than any array has; an index is at most 4294967295",
    );
    submit(&["--array", "1-x"], "is not a list of indices; write for example");
    submit(&["--gpus", "99999"], "more than any machine has; write at most 256");
    submit(&["--gpus", "some"], "not a number of GPUs");
    for blank in ["", " ", " \t"] {
        submit(&["--project", blank], "the project has no name");
    }
    let odd = OsString::from_vec(vec![b'a', 0xff]);
    let args = ["job", "show"].map(OsString::from);
    let result = node.run(&[&args[..], &[odd]].concat());
    assert_eq!((result.code, result.err.lines().count()), (Some(2), 1), "{}", result.err);
    assert!(result.err.starts_with("fnode: the argument \"a\u{fffd}\" is not UTF-8 text"), "{}", result.err);
    for path in ["/jobs/%FF", "/projects/%FF", "/api/v2beta/projects/%FF/job_listing"] {
        let response = node.http(&format!("GET {path}"), b"");
        let error = &response.json()["error"];
        assert_eq!((response.status, &error["code"]), (400, &json!("bad_input")), "{path}: {response:?}");
        assert!(error["message"].as_str().unwrap().contains("the path is not UTF-8 text"), "{error}");
    }
}

#[test]
fn actions_print_the_ids_of_their_jobs() {
    let node = Node::started("alpha");
    let id = node.submit(&["--array", "1-2"], &["true"]);
    node.completed(&id);
    let me = node.json(&["node", "show", "alpha"])["id"].clone();
    let one = format!("{id}/1");
    for (args, action, key, of) in [
        (&["job", "tag", &one, "a=b"][..], "mark", "job", json!(one)),
        (&["job", "note", &id, "hi"], "mark", "job", json!(id)),
        (&["job", "archive", &id], "mark", "job", json!(id)),
        (&["node", "drain", "alpha"], "drain", "node", me.clone()),
        (&["node", "undrain", "alpha"], "undrain", "node", me.clone()),
        (&["node", "label", "alpha", "x=1"], "label", "node", me.clone()),
        (&["pause"], "pause", "node", me.clone()),
        (&["resume"], "resume", "node", me),
        (&["project", "note", "test", "hi"], "note", "project", json!("test")),
        (&["job", "delete", &id], "delete", "job", json!(id)),
    ] {
        let done = node.json(args);
        assert_eq!((&done["action"], &done[key]), (&json!(action), &of), "{args:?}: {done}");
    }
}

/// A failed first start leaves no identity and no store.
#[test]
fn a_first_start_that_fails_leaves_no_node_behind() {
    let busy = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = busy.local_addr().unwrap().to_string();
    let node = Node::new();
    let result = node.run(&["start", "--detach", "--listen", &addr, "--api", "0", "--no-mdns", "--gpus", "0"]);
    assert_eq!((result.code, result.err.lines().count()), (Some(1), 1), "{}", result.err);
    assert!(result.err.contains("the port is in use"), "{}", result.err);
    for name in ["identity", "cluster.json", "store"] {
        assert!(!node.home().join(name).exists(), "{name} was left behind");
    }
    node.start(&["--name", "alpha"]);
    let id = std::fs::read(node.home().join("identity")).unwrap();
    node.ok(&["shutdown"]);
    assert_eq!(
        node.run(&["start", "--detach", "--listen", &addr, "--api", "0", "--no-mdns", "--gpus", "0"]).code,
        Some(1)
    );
    assert_eq!(std::fs::read(node.home().join("identity")).unwrap(), id, "an existing identity is kept");
    node.start(&["--name", "alpha"]);
}
