//! Tests of the command line without a daemon: messages, output streams and exit codes.

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixListener;

use lab::{Node, write};

#[test]
fn help_goes_to_standard_output_and_shows_examples() {
    let node = Node::new();
    for args in [vec!["--help"], vec!["submit", "--help"], vec!["job", "explain", "--help"], vec!["start", "-h"]] {
        let text = node.ok(&args);
        assert!(text.contains("EXAMPLES") && text.contains("--json"), "{args:?}: {text}");
    }
    assert_eq!(node.ok(&["help", "submit"]), node.ok(&["submit", "--help"]));
    assert_eq!(node.ok(&["--version"]), format!("fnode {}\n", env!("CARGO_PKG_VERSION")));
    assert_eq!(node.ok(&["version"]), format!("fnode {}\n", env!("CARGO_PKG_VERSION")));
}

#[test]
fn usage_errors_are_one_line_with_exit_code_2() {
    let node = Node::new();
    let run = |args: &[&str], line: &str| node.refused(args, 2, line);
    run(&["--json"], "a command is missing; see fnode --help");
    run(&["job"], "a command is missing; see fnode job --help");
    run(
        &["sumbit"],
        "unrecognized subcommand 'sumbit'; some similar subcommands exist: 'limit', 'audit', 'submit'; see fnode --help",
    );
    run(&["cancel", "0193"], "there is no command \"cancel\"; use: fnode stop JOB; see fnode --help");
    run(&["kill", "0193"], "there is no command \"kill\"; use: fnode stop JOB");
    run(&["submit", "--param", "lr=1", "--", "true"], "there is no option --param; use: --params '{\"NAME\": VALUE}'");
    run(&["submit", "-n", "x", "--", "true"], "there is no option -n; use: --name NAME; see fnode submit --help");
    run(&["run", "--detach", "true"], "there is no option --detach; use: fnode submit -- COMMAND");
    run(&["secret", "rm", "x"], "there is no command \"rm\"; use: fnode secret remove");
    run(&["cache", "clear"], "there is no command \"clear\"; use: fnode cache remove");
    run(&["project", "rm"], "there is no command \"rm\"; use: fnode project remove");
    run(
        &["job", "edit", "x", "--retries"],
        "a submitted job keeps its --retries; stop it, and use: fnode job rerun JOB --retries",
    );
    run(&["limit", "--cpus", "0"], "invalid value '0' for '--cpus <N>': a node offers more than 0 CPUs; to accept no");
    run(&["submit", "train.py"], "the following required arguments were not provided: <COMMAND>...; write -- before");
    run(&["submit", "--cpsu", "1", "--", "true"], "unexpected argument '--cpsu' found");
    run(&["jobs", "--limit", "0"], "invalid value '0' for '--limit <N>'");
    run(&["logs", "x", "--tail", "-1"], "invalid value '-1' for '--tail <LINES>'");
    run(&["completion", "cobol"], "invalid value 'cobol' for '<SHELL>'");
}

#[test]
fn invalid_values_are_reported_before_anything_is_sent() {
    let node = Node::new();
    for (flag, value, expected) in [
        ("--cpus", "0", "a job needs more than 0 CPUs"),
        ("--cpus", "-1", "not a number of CPUs"),
        ("--cpus", "1e9", "not a number of CPUs"),
        ("--cpus", "20000", "not a number of CPUs"),
        ("--memory", "0", "the size is zero"),
        ("--memory", "-4GiB", "not a size"),
        ("--memory", "16", "the unit is missing; write for example 16MiB or 16GiB"),
        ("--memory", "128000", "the unit is missing"),
        ("--timeout", "5M", "M can be minutes or months"),
        ("--memory", "much", "not a size; write for example 512MiB or 16GiB"),
        ("--memory", "9999TiB", "more than any machine has"),
        ("--gpus", "-1", "not a number of GPUs"),
        ("--gpus", "9999", "more than any machine has; write at most 256"),
        ("--gpu-memory", "1XB", "not a size"),
        ("--timeout", "soon", "not a duration; write for example 90s, 15m, 2h or 3d"),
        ("--timeout", "0s", "the duration must not be zero"),
        ("--timeout", "-5m", "not a duration"),
        ("--array", "9-1", "\"9-1\" is not a list of indices"),
        ("--array", "0-9000000", "9000001 jobs are more than the 1000000"),
        ("--env", "1A=x", "\"1A\" cannot name a variable"),
        ("--env", "FNODE_NODE=x", "FNODE_NODE is set by the node"),
        ("--after", "0193:sometimes", "\"sometimes\" is not a trigger"),
        ("--python", "three", "not a Python version"),
        ("--retries", "-1", "write a number from 0 to 1000"),
        ("--on-lost", "cry", "write rerun or fail"),
        ("--project", "a/b", "\"a/b\" cannot name a project"),
        ("--label", "=x", "\"\" is not a label's key"),
    ] {
        let result = node.run(&["submit", flag, value, "--", "true"]);
        assert_eq!((result.code, result.err.lines().count()), (Some(2), 1), "{flag} {value}: {}", result.err);
        assert!(result.err.contains(expected), "{flag} {value}: {}", result.err);
        assert!(result.err.contains(flag), "{flag} {value}: {}", result.err);
    }
    node.refused(&["submit", "--data", "here", "--", "true"], 2, "data path \"here\" is not absolute");
    node.refused(&["submit", "--params", "{", "--", "true"], 2, "--params is not a JSON object: line 1, column 1");
    let args = ["submit", "--secret", "A", "--env", "A=1", "--", "true"];
    node.refused(&args, 2, "A is given both as a variable and as a secret");
    node.refused(&["submit", "--no-bundle", "dir", "--", "true"], 2, "the argument '--no-bundle' cannot be used with");
}

#[test]
fn a_missing_directory_is_reported_first() {
    let node = Node::new();
    node.refused(&["submit", "/no/such", "--", "true"], 2, "no such directory: /no/such; use the directory");
    write(&node.file("plain"), "x");
    let plain = node.file("plain");
    let line = format!("{} is not a directory; give the directory", plain.display());
    node.refused(&["submit", plain.to_str().unwrap(), "--", "true"], 2, &line);
}

#[test]
fn without_a_daemon_every_command_says_how_to_start_one() {
    let node = Node::new();
    let line = format!("no daemon is running for {}; start one with: fnode start\n", node.home().display());
    for args in [
        &["status"][..],
        &["jobs"],
        &["ps"],
        &["top"],
        &["get", "x"],
        &["node", "ls"],
        &["submit", "--", "true"],
        &["submit", "--no-bundle", "--", "true"],
        &["logs", "x"],
        &["stop", "x"],
        &["shutdown"],
        &["invite"],
        &["node", "list"],
        &["project", "list"],
        &["secret", "list"],
        &["gc"],
        &["pause"],
    ] {
        node.refused(args, 1, &line);
    }
    assert!(!node.home().exists(), "a query creates no data directory");
}

#[test]
fn a_daemon_of_another_version_is_reported() {
    let node = Node::new();
    std::fs::create_dir_all(node.home().join("run")).unwrap();
    let listener = UnixListener::bind(node.home().join("run/api.sock")).unwrap();
    let server = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let mut request = [0; 4096];
        let _ = stream.read(&mut request).unwrap();
        stream.write_all(b"HTTP/1.1 200 OK\r\nfnode-version: 9.1.0\r\ncontent-length: 2\r\n\r\n{}").unwrap();
    });
    let line = format!("the daemon of {} runs fnode 9.1.0, this command is fnode ", node.home().display());
    node.refused(&["jobs"], 1, &line);
    server.join().unwrap();
}

#[test]
fn another_program_on_the_socket_is_detected() {
    let node = Node::new();
    std::fs::create_dir_all(node.home().join("run")).unwrap();
    let listener = UnixListener::bind(node.home().join("run/api.sock")).unwrap();
    let server = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let mut request = [0; 4096];
        let _ = stream.read(&mut request).unwrap();
        stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}").unwrap();
    });
    let line = format!("the daemon of {} does not respond like fnode", node.home().display());
    node.refused(&["jobs"], 1, &line);
    server.join().unwrap();
}

#[test]
fn config_show_prints_the_origin_of_each_value() {
    let node = Node::new();
    write(&node.home().join("config.toml"), "name = \"from-file\"\nmdns = false\n");
    let mut command = node.command(&["config", "show", "--json"]);
    let output = command.env("FNODE_CPUS", "2.5").output().unwrap();
    let shown: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let of = |name: &str| shown.as_array().unwrap().iter().find(|line| line["name"] == name).unwrap().clone();
    assert_eq!((of("cpus")["value"].as_str(), of("cpus")["origin"].as_str()), (Some("2.5"), Some("FNODE_CPUS")));
    assert_eq!(of("name")["value"], "from-file");
    assert!(of("name")["origin"].as_str().unwrap().ends_with("config.toml"));
    assert_eq!((of("api")["value"].as_str(), of("api")["origin"].as_str()), (Some("127.0.0.1:4681"), Some("default")));
    assert_eq!(of("home")["origin"], "FNODE_HOME");
    write(&node.home().join("config.toml"), "colour = 1\n");
    let line = format!("{} line 1: unknown field `colour`", node.home().join("config.toml").display());
    node.refused(&["config", "show"], 2, &line);
}

#[test]
fn start_errors_are_one_line() {
    let node = Node::new();
    let refused = |more: &[&str], code, line: &str| {
        let args = [&["start", "--listen", "127.0.0.1:0", "--api", "0"], more].concat();
        node.refused(&args, code, line);
    };
    refused(&["--join", "fnode1qqqq"], 1, "cannot join: the ticket is torn");
    refused(&["--join", "/no/such/ticket"], 1, "cannot read /no/such/ticket: no such file or directory; use a file");
    write(&node.file("text"), "hello");
    refused(&["--join", "text"], 1, "cannot join: this is not a ticket");
    refused(&["--cpus", "0"], 2, "invalid value '0' for '--cpus <N>'");
    refused(&["--name", "a b"], 2, "--name cannot be used; a node's name has");
    node.refused(&["start", "--api", "0.0.0.0:0"], 1, "the API would listen on 0.0.0.0:0, which other machines reach");
    node.refused(&["start", "--api", "nowhere"], 2, "--api cannot be used; \"nowhere\" is not an address");
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port().to_string();
    let holder = format!("port {port} on 127.0.0.1 is in use by process {} (", std::process::id());
    node.refused(&["start", "--listen", "127.0.0.1:0", "--no-mdns", "--api", &port], 1, &holder);
    let file = node.file("text");
    let home = file.to_str().unwrap();
    let line = format!("cannot use the data directory {home}");
    node.refused(&["start", "--listen", "127.0.0.1:0", "--api", "0", "--home", home], 1, &line);
}

#[test]
fn completion_is_printed_for_each_shell() {
    let node = Node::new();
    for shell in ["bash", "zsh", "fish"] {
        let script = node.ok(&["completion", shell]);
        assert!(script.contains("fnode") && script.contains("submit"), "{shell}");
    }
}

#[test]
fn a_closed_pipe_is_not_a_failure() {
    let node = Node::new();
    let mut child = node.command(&["completion", "bash"]).stdout(std::process::Stdio::piped()).spawn().unwrap();
    drop(child.stdout.take());
    assert_eq!(child.wait().unwrap().code(), Some(0));
}
