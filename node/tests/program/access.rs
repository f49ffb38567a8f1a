//! Who may use a node on its own machine: tickets, the token, limits for strangers, and other users of the machine.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use lab::{Background, DEADLINE, NOBODY, Node, Output, START, request};
use serde_json::{Value, json};
use tempfile::TempDir;

/// Processes of this machine that have `text` in their arguments, as any user can see.
fn visible(text: &str) -> Vec<String> {
    let processes = std::fs::read_dir("/proc").unwrap().flatten();
    let arguments = processes.filter_map(|process| std::fs::read(process.path().join("cmdline")).ok());
    let lines = arguments.map(|bytes| String::from_utf8_lossy(&bytes).replace('\0', " "));
    lines.filter(|line| line.contains(text)).collect()
}

#[test]
fn a_ticket_in_the_arguments_does_not_stay_visible() {
    let alpha = Node::started("alpha");
    let ticket = alpha.ok(&["invite"]).trim().to_owned();
    let beta = Node::new();
    let args = ["start", "--listen", "127.0.0.1:0", "--api", "0", "--no-mdns", "--gpus", "0", "--name", "beta"];
    let mut daemon = Background::of(beta.command(&[&args[..], &["--join", &ticket]].concat()));
    daemon.read_until("is node beta");
    assert_eq!(visible(&ticket), Vec::<String>::new());
    let gamma = Node::new();
    gamma.start(&["--name", "gamma", &format!("--join={ticket}")]);
    assert_eq!(visible(&ticket), Vec::<String>::new());
    alpha.until(&["status"], "/nodes/2/presence", &json!("alive"));
    beta.ok(&["shutdown"]);
    let printed = daemon.finish();
    assert!(printed.err.contains("other users of this machine could read the ticket"), "{}", printed.err);
}

#[test]
fn a_node_that_joined_with_a_revoked_secret_is_removed_from_the_list() {
    let [alpha, beta, gamma] = [(); 3].map(|()| Node::new());
    let join = |node: &Node, name: &str, ticket: &str| {
        let result = node.run_with(&[&START[..], &["--name", name, "--join", "-"]].concat(), ticket);
        assert_eq!(result.code, Some(0), "{}", result.err);
    };
    let names = |node: &Node| {
        let status = node.json(&["status"]);
        let names = status["nodes"].as_array().unwrap().iter().map(|node| node["name"].as_str().unwrap().to_owned());
        names.collect::<Vec<_>>()
    };
    let wait_for_names = |node: &Node, wanted: &[&str]| {
        let deadline = Instant::now() + DEADLINE;
        while names(node) != wanted {
            assert!(Instant::now() < deadline, "{:?} instead of {wanted:?}", names(node));
            std::thread::sleep(Duration::from_millis(50));
        }
    };
    alpha.start(&["--name", "alpha"]);
    join(&beta, "beta", &alpha.ok(&["invite"]));
    wait_for_names(&alpha, &["alpha", "beta"]);
    wait_for_names(&beta, &["beta", "alpha"]);
    // Only one member knows the new secret, and it is offline.
    beta.ok(&["shutdown"]);
    alpha.ok(&["invite", "--revoke"]);
    alpha.ok(&["shutdown"]);
    beta.start(&["--name", "beta"]);
    join(&gamma, "gamma", &beta.ok(&["invite"]));
    wait_for_names(&beta, &["beta", "alpha", "gamma"]);
    alpha.start(&["--name", "alpha"]);
    wait_for_names(&beta, &["beta", "alpha"]);
    // Once alpha sees the label, it has also received the entry about gamma.
    beta.ok(&["node", "label", "beta", "seen=yes"]);
    alpha.until(&["node", "show", "beta"], "/labels/seen", &json!("yes"));
    wait_for_names(&alpha, &["alpha", "beta"]);
}

#[test]
fn a_person_is_asked_for_the_ticket() {
    let node = Node::new();
    // Python's standard library has a terminal for programs that want one.
    let script = "import os, pty, sys; sys.exit(os.waitstatus_to_exitcode(pty.spawn(sys.argv[1:])))";
    let mut command = node.command(&["-c", script, env!("CARGO_BIN_EXE_fnode"), "start", "--join"]);
    let environment: Vec<_> =
        command.get_envs().map(|(name, value)| (name.to_owned(), value.unwrap().to_owned())).collect();
    let arguments: Vec<_> = command.get_args().map(ToOwned::to_owned).collect();
    command = Command::new("python3");
    command.args(arguments).env_clear().envs(environment).stdin(std::process::Stdio::piped());
    let mut terminal = Background::of(command);
    terminal.read_until("press Enter:");
    terminal.0.stdin.take().unwrap().write_all(b"hello\n").unwrap();
    let result = terminal.finish();
    assert_eq!(result.code, Some(1), "{}{}", result.out, result.err);
    assert!(result.out.contains("fnode: cannot join: this is not a ticket"), "{}{}", result.out, result.err);
    // Without a terminal it is read from standard input, as with --join -.
    let result = node.run_with(&["start", "--join"], "hello\n");
    assert!(result.err.starts_with("fnode: cannot join: this is not a ticket"), "{}", result.err);
}

#[test]
fn each_start_has_a_token_of_its_own() {
    let node = Node::started("alpha");
    let before = node.api();
    node.ok(&["shutdown"]);
    node.start(&["--name", "alpha"]);
    let api = node.api();
    assert_ne!(before["token"], api["token"]);
    let addr = api["addr"].as_str().unwrap();
    let old = format!("Host: {addr}\r\nAuthorization: Bearer {}\r\n", before["token"].as_str().unwrap());
    assert_eq!(request(TcpStream::connect(addr).unwrap(), "GET /node", &old, b"").status, 401);
}

#[test]
fn the_token_is_not_sent_to_another_program_on_the_port() {
    let node = Node::started("alpha");
    let mut api = node.api();
    node.ok(&["shutdown"]);
    let thief = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = thief.local_addr().unwrap().to_string();
    // The system gave the daemon's process number to another process of this user.
    api["pid"] = json!(std::process::id());
    api["addr"] = json!(addr);
    std::fs::write(node.home().join("api.json"), api.to_string()).unwrap();
    let received = std::thread::spawn(move || {
        let (mut stream, _) = thief.accept().unwrap();
        let mut received = vec![0; 64 << 10];
        let length = stream.read(&mut received).unwrap();
        let response = "HTTP/1.1 200 OK\r\nfnode-version: 0.2.0\r\nfnode-proof: 00\r\nContent-Length: 2\r\n\r\n{}";
        stream.write_all(response.as_bytes()).unwrap();
        received.truncate(length);
        stream.read_to_end(&mut received).unwrap();
        String::from_utf8_lossy(&received).into_owned()
    });
    node.refused(&["status"], 1, &format!("another program listens on {addr}, where the daemon of "));
    let received = received.join().unwrap();
    assert!(received.contains("fnode-challenge") && !received.contains(api["token"].as_str().unwrap()), "{received}");
}

#[test]
fn command_line_and_sdk_authenticate_the_daemon_on_loopback() {
    let node = Node::started("alpha");
    std::fs::remove_file(node.home().join("run/api.sock")).unwrap();
    assert_eq!(node.json(&["status"])["node"]["name"], "alpha");
    let script = "from foundations import _client; print(_client.Client().request('GET', '/node')['name'])";
    let mut python = Command::new("python3");
    python.args(["-c", script]).env("FNODE_HOME", node.home()).env("FOUNDATIONS_COMMAND_LINE", "True");
    python.env("PYTHONPATH", concat!(env!("CARGO_MANIFEST_DIR"), "/sdk")).env("PYTHONDONTWRITEBYTECODE", "1");
    let result = Output::of(&python.output().unwrap());
    assert_eq!((result.out.as_str(), result.code), ("alpha\n", Some(0)), "{}", result.err);
}

#[test]
fn strangers_on_loopback_do_not_keep_the_owner_waiting() {
    let node = Node::started("alpha");
    let addr = node.api()["addr"].as_str().unwrap().to_owned();
    let idle: Vec<TcpStream> = (0..600).map(|_| TcpStream::connect(&addr).unwrap()).collect();
    // Try several times, because the first connection may get a reserved slot.
    for _ in 0..3 {
        let socket = UnixStream::connect(node.home().join("run/api.sock")).unwrap();
        // The timeout must expire before the server closes idle connections.
        socket.set_read_timeout(Some(Duration::from_secs(15))).unwrap();
        assert_eq!(request(socket, "GET /node", "Host: localhost\r\n", b"").status, 200);
    }
    drop(idle);
}

#[test]
fn the_head_of_a_request_has_a_limit() {
    let node = Node::started("alpha");
    let addr = node.api()["addr"].as_str().unwrap().to_owned();
    let request = |bytes: usize| {
        let headers = format!("Host: {addr}\r\nx-filler: {}\r\n", "x".repeat(bytes));
        request(TcpStream::connect(&addr).unwrap(), "GET /node", &headers, b"").status
    };
    assert_eq!((request(8 << 10), request(200 << 10)), (401, 431));
}

/// Accounts that every Linux system has, and their numbers.
const ADA: (&str, u32) = ("nobody", NOBODY);
const BOB: (&str, u32) = ("daemon", 1);
const EVE: (&str, u32) = ("bin", 2);

/// A node that runs as root and admits ADA and BOB. It can only be created if the test runs as root.
struct Machine {
    node: Node,
    /// Open to every user.
    public: TempDir,
}

impl Machine {
    fn new() -> Option<Self> {
        if !rustix::process::geteuid().is_root() {
            eprintln!("skipped: only root can run programs as other users");
            return None;
        }
        let public = tempfile::Builder::new().prefix("fnode-t").tempdir().unwrap();
        std::fs::set_permissions(public.path(), std::fs::Permissions::from_mode(0o755)).unwrap();
        let machine = Self { node: Node::new(), public };
        let users = format!("{},@{}", ADA.0, BOB.0);
        let mut start = machine.node.command(&[&START[..], &["--name", "alpha", "--users", &users]].concat());
        let result = Output::of(&start.env("FNODE_SOCKET", machine.socket()).output().unwrap());
        assert_eq!(result.code, Some(0), "{}{}", result.out, result.err);
        Some(machine)
    }

    fn socket(&self) -> PathBuf {
        self.public.path().join("run/api.sock")
    }

    /// Builds a command that runs as another user, who has no node.
    fn command(&self, (name, uid): (&str, u32), args: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_fnode"));
        command.args(args).env_clear().current_dir(self.public.path()).uid(uid).gid(uid);
        command.env("FNODE_SOCKET", self.socket()).env("HOME", "/nonexistent").env("USER", name);
        command
    }

    fn run(&self, user: (&str, u32), args: &[&str]) -> Output {
        Output::of(&self.command(user, args).output().unwrap())
    }

    fn json(&self, user: (&str, u32), args: &[&str]) -> Value {
        let result = self.run(user, &[&["--json"], args].concat());
        assert_eq!(result.code, Some(0), "{}: fnode {}: {}", user.0, args.join(" "), result.err);
        serde_json::from_str(&result.out).unwrap()
    }

    #[track_caller]
    fn refused(&self, user: (&str, u32), args: &[&str], line: &str) {
        let result = self.run(user, args);
        assert_eq!(
            (result.code, result.out.as_str()),
            (Some(1), ""),
            "{}: fnode {}: {}",
            user.0,
            args.join(" "),
            result.err
        );
        assert!(
            result.err.starts_with(&format!("fnode: {line}")),
            "{}: fnode {}: {}",
            user.0,
            args.join(" "),
            result.err
        );
    }

    fn submit(&self, user: (&str, u32), options: &[&str], command: &[&str]) -> String {
        let args = [&["submit", "--no-bundle", "--project", "p"], options, &["--"], command].concat();
        self.json(user, &args)["id"].as_str().unwrap().to_owned()
    }
}

#[test]
fn users_who_are_let_in_have_jobs_of_their_own() {
    let Some(machine) = Machine::new() else { return };
    let job = machine.submit(ADA, &["--name", "training"], &["sleep", "600"]);
    assert_eq!(machine.json(BOB, &["job", "show", &job])["user"], ADA.0, "everybody can read");
    let belongs = format!("job {job} belongs to {}, and you are {}; ask that user", ADA.0, BOB.0);
    machine.refused(BOB, &["stop", &job], &belongs);
    let by_name = machine.run(BOB, &["stop", "training"]);
    assert!(by_name.code == Some(1) && by_name.err.contains(&belongs), "{}", by_name.err);
    machine.refused(BOB, &["job", "tag", &job, "x=y"], &belongs);
    let result = machine.run(ADA, &["stop", "training"]);
    assert_eq!(result.code, Some(0), "{}", result.err);
    machine.node.until(&["job", "show", &job], "/state", &json!("stopped"));
    machine.refused(BOB, &["job", "delete", &job], &belongs);
    // Nobody but the owner acts for others.
    let mut submit = machine.command(BOB, &["submit", "--no-bundle", "--project", "p", "--", "true"]);
    let result = Output::of(&submit.env("FOUNDATIONS_USER", ADA.0).output().unwrap());
    let line = format!("fnode: you are {}, and only the owner of this node may act for \"{}\";", BOB.0, ADA.0);
    assert!(result.err.starts_with(&line), "{}", result.err);
    let again = machine.json(BOB, &["job", "rerun", &job])["id"].as_str().unwrap().to_owned();
    assert_eq!(machine.json(BOB, &["job", "show", &again])["user"], BOB.0);
    machine.node.ok(&["stop", &again]);
    let named = machine.node.submit(&[], &["true"]);
    assert_eq!(machine.node.json(&["job", "show", &named])["user"], "tester", "the owner can submit as any user");
}

#[test]
fn users_who_are_let_in_do_not_administer_the_node() {
    let Some(machine) = Machine::new() else { return };
    machine.node.run_with(&["secret", "set", "HF_TOKEN"], "of the owner");
    for command in [
        &["invite"][..],
        &["pause"],
        &["gc"],
        &["node", "drain", "alpha"],
        &["node", "label", "alpha", "rack=b"],
        &["node", "remove", "alpha", "--yes"],
    ] {
        machine.refused(ADA, command, "only the owner of this node may do that; ask the owner, or root");
    }
    let with_secret = ["submit", "--no-bundle", "--project", "p", "--secret", "HF_TOKEN", "--", "true"];
    machine.refused(ADA, &with_secret, &format!("neither {} nor project p has a secret \"HF_TOKEN\"", ADA.0));
    machine.refused(EVE, &["status"], "this node is not open to your user; ask its owner to add you to users");
    let result = machine.run(ADA, &["shutdown"]);
    assert_eq!(result.code, Some(1), "{}{}", result.out, result.err);
    assert_eq!(machine.node.json(&["status"])["node"]["name"], "alpha", "it still runs");
}

#[test]
fn the_token_of_a_user_ends_with_the_access_of_that_user() {
    let Some(machine) = Machine::new() else { return };
    let token = machine.json(ADA, &["page", "--token"])["token"].as_str().unwrap().to_owned();
    let headers = format!("Host: localhost\r\nAuthorization: Bearer {token}\r\n");
    let statuses = || {
        ["GET /jobs", "GET /api/2.0/mlflow/experiments/search"].map(|head| {
            let stream = TcpStream::connect(machine.node.api()["addr"].as_str().unwrap()).unwrap();
            request(stream, head, &headers, b"").status
        })
    };
    assert_eq!(statuses(), [200; 2]);
    machine.node.ok(&["shutdown"]);
    machine.node.start(&[]);
    assert_eq!(statuses(), [403; 2]);
}

#[test]
fn a_job_keeps_its_user_on_every_node() {
    let Some(machine) = Machine::new() else { return };
    let beta = Node::new();
    let ticket = machine.node.ok(&["invite"]);
    let joined = beta.run_with(&[&START[..], &["--name", "beta", "--join", "-"]].concat(), &ticket);
    assert_eq!(joined.code, Some(0), "{}", joined.err);
    machine.node.until(&["status"], "/nodes/1/presence", &json!("alive"));
    let job = machine.submit(ADA, &["--node", "beta"], &["sh", "-c", "echo $FNODE_USER on $FNODE_NODE"]);
    machine.node.completed(&job);
    assert_eq!(machine.node.ok(&["logs", &job]), format!("{} on beta\n", ADA.0));
    assert_eq!(beta.json(&["job", "show", &job])["user"], ADA.0);
}

#[test]
fn other_users_do_not_keep_the_owner_off_loopback() {
    if !rustix::process::geteuid().is_root() {
        eprintln!("skipped: only root can run programs as other users");
        return;
    }
    let node = Node::started("alpha");
    let api = node.api();
    let addr = api["addr"].as_str().unwrap().to_owned();
    let port = addr.rsplit(':').next().unwrap();
    let script = "import socket, sys\nport = int(sys.argv[1])\n\
        idle = [socket.create_connection(('127.0.0.1', port)) for _ in range(400)]\n\
        print('ready', flush=True)\nsys.stdin.read()";
    let mut command = Command::new("python3");
    command.args(["-c", script, port]).uid(NOBODY).gid(NOBODY).stdin(std::process::Stdio::piped());
    let mut stranger = Background::of(command);
    stranger.read_until("ready");
    let headers = format!("Host: {addr}\r\nAuthorization: Bearer {}\r\n", api["token"].as_str().unwrap());
    for _ in 0..5 {
        let stream = TcpStream::connect(&addr).unwrap();
        // The timeout must expire before the server closes idle connections.
        stream.set_read_timeout(Some(Duration::from_secs(4))).unwrap();
        assert_eq!(request(stream, "GET /node", &headers, b"").status, 200);
    }
    drop(stranger.0.stdin.take());
    stranger.finish();
}
