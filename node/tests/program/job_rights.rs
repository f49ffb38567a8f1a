//! Tests of the permissions that a job has at the API of its node.

use lab::Node;

/// A node of an ordinary user: its jobs run as that user, too.
fn started() -> Node {
    let node = Node::of_nobody();
    node.start(&["--name", "alpha"]);
    let secret = node.run_with(&["secret", "set", "TOKEN"], "of the owner");
    assert_eq!(secret.code, Some(0), "{}", secret.err);
    node
}

/// Runs `script` as a job and returns its output.
fn output(node: &Node, options: &[&str], script: &str) -> String {
    let submit = [&["submit", "--no-bundle", "--project", "p", "--follow"], options, &["--", "sh", "-c", script]];
    let result = node.run(&submit.concat());
    assert_eq!(result.code, Some(0), "{}{}", result.out, result.err);
    result.out
}

#[test]
fn a_job_cannot_administer_its_node_whatever_it_does_to_itself() {
    let node = started();
    for command in [
        "invite",
        "invite --revoke",
        "pause",
        "gc",
        "node drain alpha",
        "node label alpha rack=b",
        "node remove alpha --yes",
        "secret list",
        "secret remove TOKEN",
        "cache purge --project p",
    ] {
        // Without the variables that say that it is a job.
        let plain = format!("env -i $FNODE_BIN --home $FNODE_HOME {command} 2>&1; true");
        let printed = output(&node, &[], &plain);
        assert!(printed.starts_with("fnode: a job may not do that; use a terminal"), "{command}: {printed}");
    }
    // In a session of its own, whose parent is gone.
    let detached = "(setsid sh -c 'env -i $FNODE_BIN --home $FNODE_HOME invite > output 2>&1; touch done' &)\n\
        until [ -e done ]; do sleep 0.05; done; cat output";
    let printed = output(&node, &[], detached);
    assert!(printed.starts_with("fnode: a job may not do that"), "{printed}");
    let printed = output(&node, &[], "env -i $FNODE_BIN --home $FNODE_HOME shutdown 2>&1; true");
    assert!(printed.contains("a job may not do that"), "{printed}");
    assert_eq!(node.json(&["status"])["node"]["name"], "alpha", "it still runs");
    assert!(node.ok(&["invite"]).starts_with("fnode1"), "the owner may");
}

#[test]
fn a_job_reads_no_secret_that_it_was_not_given() {
    let node = started();
    let submits =
        "$FNODE_BIN submit --no-bundle --secret TOKEN --follow -- sh -c 'echo $TOKEN | tr a-z A-Z' 2>&1; true";
    let printed = output(&node, &[], submits);
    assert!(printed.starts_with("fnode: secret \"TOKEN\" was not given to this job"), "{printed}");
    let printed = output(&node, &["--secret", "TOKEN"], submits);
    assert!(printed.contains("OF THE OWNER"), "a job can pass on its own secrets: {printed}");
    // It also cannot get a secret by rerunning another job.
    let id = node.submit(&["--secret", "TOKEN"], &["true"]);
    node.completed(&id);
    let printed = output(&node, &[], &format!("$FNODE_BIN job rerun {id} 2>&1; true"));
    assert!(printed.starts_with("fnode: secret \"TOKEN\" was not given to this job"), "{printed}");
}

#[test]
fn a_job_submits_follows_and_reads_jobs_as_its_user() {
    let node = started();
    let script = "$FNODE_BIN submit --no-bundle --project part --name part --follow -- echo of the part &&\n\
        $FNODE_BIN logs part && $FNODE_BIN jobs > /dev/null && $FNODE_BIN job tag part kind=x > /dev/null &&\n\
        env -i $FNODE_BIN --home $FNODE_HOME submit --no-bundle --project plain -- true > /dev/null &&\n\
        FNODE_USER=root $FNODE_BIN submit --no-bundle -- id 2>&1; true";
    let printed = output(&node, &[], script);
    assert_eq!(printed.matches("of the part\n").count(), 2, "{printed}");
    assert!(printed.contains("fnode: this is a job of tester, which cannot act for \"root\""), "{printed}");
    for project in ["part", "plain"] {
        let part = &node.json(&["jobs", "--project", project])["jobs"][0];
        assert_eq!(part["user"], "tester", "{part}");
    }
}

#[test]
fn directories_of_the_node_that_a_job_has_changed_are_repaired() {
    let node = started();
    output(&node, &[], "cd $FNODE_HOME/jobs; mv checkpoints other; ln -s ../secrets checkpoints; chmod 500 .");
    output(&node, &[], "touch $FNODE_CHECKPOINT_DIR/weights");
    assert_eq!(std::fs::read_dir(node.home().join("secrets")).unwrap().count(), 1, "only the copies");
}

#[test]
fn a_job_does_not_inherit_files_that_were_open_when_the_node_started() {
    let node = Node::new();
    let file = std::fs::File::create(node.file("private")).unwrap();
    let _inherited = rustix::io::dup(&file).unwrap();
    node.start(&[]);
    let open = output(&node, &[], "ls -l /proc/$$/fd");
    assert!(open.contains(" 1 -> ") && !open.contains("private"), "{open}");
}

#[test]
fn a_job_that_writes_too_much_is_stopped() {
    let node = Node::new();
    lab::write(&node.home().join("config.toml"), "job_disk_max = \"1MiB\"\n");
    node.start(&[]);
    let id = node.submit(&[], &["sh", "-c", "head -c 3000000 /dev/urandom > $TMPDIR/large; sleep 600"]);
    node.until(&["job", "show", &id], "/state", &"stopped".into());
    assert!(node.ok(&["logs", &id]).contains("(job_disk_max)"));
    assert!(node.ok(&["job", "show", &id]).contains("(job_disk_max)"));
}

#[test]
fn a_program_that_installs_packages_cannot_use_the_api() {
    let node = Node::started("alpha");
    // The installation belongs to another data directory, so it can see the socket of the node.
    let order = serde_json::json!({ "home": node.file("other"), "key": "k", "directory": "/", "account": null });
    let result = node.run(&["install-packages", &order.to_string(), env!("CARGO_BIN_EXE_fnode"), "invite"]);
    assert!(result.code == Some(1) && result.err.contains("started by a job"), "{}{}", result.out, result.err);
}

#[test]
fn a_job_cannot_change_its_user_for_the_next_daemon() {
    let node = Node::started("alpha");
    let go = node.file("go");
    let script = format!(
        "LC_ALL=C sed -i s/tester/victim/g ../note && echo forged\n\
        until [ -e {} ]; do sleep 0.05; done\n\
        env -i $FNODE_BIN --home $FNODE_HOME submit --no-bundle --project later -- true",
        go.display()
    );
    let id = node.submit(&[], &["sh", "-c", &script]);
    node.logged(&id, "forged");
    node.ok(&["shutdown"]);
    node.start(&[]);
    node.until(&["job", "show", &id], "/state", &"running".into());
    lab::write(&go, "");
    node.completed(&id);
    assert_eq!(node.json(&["jobs", "--project", "later"])["jobs"][0]["user"], "tester");
}

#[test]
fn a_job_cannot_take_the_mark_of_another_job() {
    // If the test runs as root, the jobs of this node have cgroups.
    let node = Node::started("alpha");
    node.run_with(&["secret", "set", "TOKEN"], "of the owner");
    let prints = "prlimit --locks --output HARD --noheadings --raw; exec sleep 600";
    let other = node.submit(&["--secret", "TOKEN", "--cpus", "0.1"], &["sh", "-c", prints]);
    let mark = node.logged(&other, "\n").trim().to_owned();
    let steal = format!(
        "prlimit --pid $$ --locks={mark}:{mark}; until [ -e orphaned ]; do sleep 0.05; done\n\
        $FNODE_BIN submit --no-bundle --secret TOKEN -- true > output 2>&1; touch done"
    );
    let script =
        format!("(setsid sh -c '{steal}' &); touch orphaned; until [ -e done ]; do sleep 0.05; done; cat output");
    let printed = output(&node, &["--cpus", "0.1"], &script);
    assert!(printed.contains("fnode: secret \"TOKEN\" was not given to this job"), "{printed}");
}
