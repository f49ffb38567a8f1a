//! What a job may ask of the node that it runs on, whichever user it runs as.

use crate::harness::Node;

/// A node of an ordinary user: its jobs run as that user, too.
fn started() -> Node {
    let node = Node::of_nobody();
    node.start(&["--name", "alpha"]);
    let secret = node.run_with(&["secret", "set", "TOKEN"], "of the owner");
    assert_eq!(secret.code, Some(0), "{}", secret.err);
    node
}

/// What a job prints that runs `script`.
fn output(node: &Node, options: &[&str], script: &str) -> String {
    let submit = [&["submit", "--no-bundle", "--project", "p", "--follow"], options, &["--", "sh", "-c", script]];
    let ran = node.run(&submit.concat());
    assert_eq!(ran.code, Some(0), "{}{}", ran.out, ran.err);
    ran.out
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
        let told = output(&node, &[], &plain);
        assert!(told.starts_with("fnode: a job may not do that; use a terminal"), "{command}: {told}");
    }
    // In a session of its own, whose parent is gone.
    let detached = "(setsid sh -c 'env -i $FNODE_BIN --home $FNODE_HOME invite > said 2>&1; touch done' &)\n\
        until [ -e done ]; do sleep 0.05; done; cat said";
    let told = output(&node, &[], detached);
    assert!(told.starts_with("fnode: a job may not do that"), "{told}");
    let told = output(&node, &[], "env -i $FNODE_BIN --home $FNODE_HOME shutdown 2>&1; true");
    assert!(told.contains("a job may not do that"), "{told}");
    assert_eq!(node.json(&["status"])["node"]["name"], "alpha", "it still runs");
    assert!(node.ok(&["invite"]).starts_with("fnode1"), "the owner may");
}

#[test]
fn a_job_reads_no_secret_that_it_was_not_given() {
    let node = started();
    let submits = "$FNODE_BIN submit --no-bundle --secret TOKEN --follow -- sh -c 'echo $TOKEN' 2>&1; true";
    let told = output(&node, &[], submits);
    assert!(told.starts_with("fnode: secret \"TOKEN\" was not given to this job"), "{told}");
    let told = output(&node, &["--secret", "TOKEN"], submits);
    assert!(told.contains("of the owner"), "what it has it can pass on: {told}");
    // Nor does it get one by the jobs of others that have it.
    let id = node.submit(&["--secret", "TOKEN"], &["true"]);
    node.completed(&id);
    let told = output(&node, &[], &format!("$FNODE_BIN job rerun {id} 2>&1; true"));
    assert!(told.starts_with("fnode: secret \"TOKEN\" was not given to this job"), "{told}");
}

#[test]
fn a_job_submits_follows_and_reads_jobs_as_its_user() {
    let node = started();
    let script = "$FNODE_BIN submit --no-bundle --project part --name part --follow -- echo of the part &&\n\
        $FNODE_BIN logs part && $FNODE_BIN jobs > /dev/null && $FNODE_BIN job tag part kind=x > /dev/null &&\n\
        env -i $FNODE_BIN --home $FNODE_HOME submit --no-bundle --project plain -- true > /dev/null &&\n\
        FNODE_USER=root $FNODE_BIN submit --no-bundle -- id 2>&1; true";
    let told = output(&node, &[], script);
    assert_eq!(told.matches("of the part\n").count(), 2, "{told}");
    assert!(told.contains("fnode: this is a job of tester, which cannot act for \"root\""), "{told}");
    for project in ["part", "plain"] {
        let part = &node.json(&["jobs", "--project", project])["jobs"][0];
        assert_eq!(part["user"], "tester", "{part}");
    }
}
