//! A job that misses a Python package says what to do, and `--active-env` takes the user's packages along.

use std::process::Command;

use lab::{Node, Output, write};

#[test]
fn a_missing_module_is_explained() {
    let node = Node::started("alpha");
    let id = node.submit(&[], &["python3", "-c", "import not_installed"]);
    for result in [node.ended(&id), node.run(&["logs", &id])] {
        let hint = "on node alpha, which has no module not_installed; install it in your active environment";
        assert!(result.err.contains("the job used Python ") && result.err.contains(hint), "{}", result.err);
    }
}

#[test]
fn the_packages_of_the_active_environment_replace_those_of_the_directory() {
    let node = Node::started("alpha");
    node.ok(&["pause"]);
    let venv = Command::new("python3").args(["-m", "venv", "--without-pip"]).arg(node.file("venv")).status();
    assert!(venv.unwrap().success());
    let library = std::fs::read_dir(node.file("venv/lib")).unwrap().next().unwrap().unwrap().path();
    write(&library.join("site-packages/Lab_Tools-1.2.dist-info/METADATA"), "Name: Lab_Tools\nVersion: 1.2\n");
    write(&node.file("project/requirements.txt"), "other\n");

    let mut submit = node.command(&["submit", "--active-env", "--name", "train", "project", "--", "true"]);
    submit.env("PATH", node.file("venv/bin"));
    let result = Output::of(&submit.output().unwrap());
    assert_eq!(result.code, Some(0), "{}", result.err);

    let job = node.json(&["job", "show", "train"]);
    assert!(job["python"].as_str().unwrap().starts_with("3."), "{job}");
    let list = node.http(&format!("GET /blobs/{}", job["environment"]["content"].as_str().unwrap()), b"");
    assert_eq!(String::from_utf8(list.body).unwrap().lines().skip(1).collect::<Vec<_>>(), ["lab-tools==1.2"]);
}

#[test]
fn python_means_python3_on_a_node_that_has_only_that() {
    let node = Node::started("alpha");
    std::fs::create_dir(node.file("bin")).unwrap();
    std::os::unix::fs::symlink("/bin/sh", node.file("bin/python3")).unwrap();
    let path = format!("PATH={}", node.file("bin").display());
    node.completed(&node.submit(&["--env", &path], &["python", "-c", "exit 0"]));
}
