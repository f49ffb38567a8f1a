//! A test cluster of real `fnode` processes in a temporary directory, controlled through the command line. Dropping it
//! kills all its processes. After a failure, it first prints the status and logs of each node.
//!
//! It gets the state of nodes from the command line, not from their files.

pub(crate) mod binary;
pub(crate) mod bucket;
pub(crate) mod network;
pub(crate) mod output;
pub(crate) mod processes;

use std::fs::{File, OpenOptions};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;

use self::network::Network;
use self::output::{Output, list, text};
use self::processes::Kind;

/// Maximum time until nodes respond and see each other, even on a busy machine.
pub(crate) const READY_MAX: Duration = Duration::from_secs(300);
/// Maximum time until a job ends if a node is free.
pub(crate) const SOON: Duration = Duration::from_secs(300);
/// Maximum time until a job ends after its node was lost. It includes the grace period of 30 s for a dead daemon.
pub(crate) const LATE: Duration = Duration::from_secs(360);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Timeout of a command, in seconds.
const COMMAND_MAX_S: &str = "400";
/// Lines of each log that a failure shows.
const TAIL_LINES: usize = 40;

/// How a node is started.
#[derive(Clone, Debug)]
pub(crate) struct Launch {
    /// Number of CPUs that the node offers.
    pub(crate) cpus: u32,
    /// Whether its runner starts the daemon again after a crash.
    pub(crate) respawn: bool,
    /// Further flags.
    pub(crate) args: Vec<String>,
    /// Variables of the daemon.
    pub(crate) env: Vec<(String, String)>,
    /// The binary of this node. `None` means the one that was built with this test.
    pub(crate) program: Option<PathBuf>,
}

/// One node, running or not.
pub(crate) struct Node {
    pub(crate) name: String,
    pub(crate) home: PathBuf,
    launch: Launch,
    daemon: Option<Child>,
    /// The listen address, which is used again after a restart.
    listen: String,
}

/// A cluster of nodes.
pub(crate) struct Lab {
    nodes: Vec<Node>,
    network: Option<Network>,
    dir: TempDir,
}

impl Launch {
    /// For tests that kill machines. On loopback, a dead machine looks like a daemon that restarts.
    pub(crate) fn with_short_grace() -> Self {
        Self { env: vec![("FNODE_RESTART_GRACE".to_owned(), "2s".to_owned())], ..Self::default() }
    }
}

impl Default for Launch {
    fn default() -> Self {
        Self { cpus: 2, respawn: false, args: Vec::new(), env: Vec::new(), program: None }
    }
}

impl Lab {
    /// Creates a cluster without nodes.
    pub(crate) fn empty() -> Self {
        let dir = tempfile::Builder::new().prefix("fnode-lab-").tempdir().expect("a temporary directory");
        Self { nodes: Vec::new(), network: None, dir }
    }

    /// `count` nodes of one cluster, `n0` to `nK`, that all see each other.
    pub(crate) fn start(count: usize) -> Self {
        Self::start_with(count, &Launch::default())
    }

    /// As [`Lab::start`], each node started as `launch` says.
    pub(crate) fn start_with(count: usize, launch: &Launch) -> Self {
        let mut lab = Self::empty();
        lab.grow(count, launch);
        lab
    }

    /// As [`Lab::start`], each node in a network namespace of its own on `network`.
    pub(crate) fn start_on(network: Network, count: usize) -> Self {
        let mut lab = Self::empty();
        lab.network = Some(network);
        lab.grow(count, &Launch::default());
        lab
    }

    fn grow(&mut self, count: usize, launch: &Launch) {
        for _ in 0..count {
            self.add(launch);
        }
        let all: Vec<usize> = (0..count).collect();
        self.wait_for_members(&all);
    }

    /// Starts one more node; it joins the first one's cluster.
    pub(crate) fn add(&mut self, launch: &Launch) -> usize {
        let join = (!self.nodes.is_empty()).then(|| self.invite(0));
        let node = self.add_unstarted(launch);
        self.launch(node, join.as_deref());
        self.wait_until_ready(node);
        node
    }

    /// Adds a node without starting it.
    pub(crate) fn add_unstarted(&mut self, launch: &Launch) -> usize {
        let index = self.nodes.len();
        let name = format!("n{index}");
        let address = self.network.as_mut().map_or_else(|| "127.0.0.1".to_owned(), |network| network.plug(index));
        self.nodes.push(Node {
            home: self.dir.path().join(&name),
            name,
            launch: launch.clone(),
            daemon: None,
            listen: format!("{address}:0"),
        });
        index
    }

    /// The ticket's text that `node` prints.
    pub(crate) fn invite(&self, node: usize) -> String {
        text(&self.json(node, &["invite"]), "ticket").to_owned()
    }

    /// Starts the daemon of `node`; does not wait until it responds.
    pub(crate) fn launch(&mut self, node: usize, ticket: Option<&str>) {
        let arguments = self.start_arguments(node, ticket);
        let log = self.log_path(node);
        let log = OpenOptions::new().create(true).append(true).open(log).expect("the daemon's log opens");
        let mut command = self.program(node);
        command.args(arguments).stdin(Stdio::null());
        command.stdout(log.try_clone().expect("a descriptor")).stderr(log);
        command.envs(self.nodes[node].launch.env.iter().cloned());
        // The tests with a lost node wait for what follows.
        command.env("FNODE_LOST_AFTER", "2s");
        command.env("FNODE_RESPAWN", if self.nodes[node].launch.respawn { "1" } else { "0" });
        self.nodes[node].daemon = Some(command.spawn().expect("fnode can be started"));
    }

    /// Runs a `fnode start` that is expected to fail, and waits until it exits.
    pub(crate) fn launch_refused(&self, node: usize, ticket: Option<&str>) -> Output {
        let arguments = self.start_arguments(node, ticket);
        let args: Vec<&str> = arguments.iter().map(String::as_str).collect();
        self.run(node, &args)
    }

    fn start_arguments(&self, node: usize, ticket: Option<&str>) -> Vec<String> {
        let Node { name, listen, launch, .. } = &self.nodes[node];
        let cpus = launch.cpus.to_string();
        let fixed = ["start", "--listen", listen, "--api", "127.0.0.1:0", "--no-mdns", "--name", name];
        let fixed = fixed.into_iter().chain(["--cpus", &cpus, "--gpus", "0"]).map(ToOwned::to_owned);
        let mut arguments: Vec<String> = fixed.chain(launch.args.iter().cloned()).collect();
        arguments.extend(["--home".to_owned(), self.home(node).display().to_string()]);
        if let Some(ticket) = ticket {
            let path = self.path(&format!("{name}.ticket"));
            std::fs::write(&path, ticket).expect("the ticket can be written");
            arguments.extend(["--join".to_owned(), path.display().to_string()]);
        }
        arguments
    }

    /// Waits until the daemon that was launched last answers, and notes where it listens.
    #[track_caller]
    pub(crate) fn wait_until_ready(&mut self, node: usize) {
        let status = wait_for(&format!("n{node} answers"), READY_MAX, || {
            assert!(self.has_daemon(node), "the daemon of n{node} ended by itself");
            let output = self.fnode(node, &["status", "--json"]);
            let status = (output.code == 0).then(|| output.json())?;
            let mine = self.nodes[node].daemon.as_ref().map(Child::id);
            (status["node"]["pid"].as_u64() == mine.map(u64::from)).then_some(status)
        });
        let listens = list(&status["node"], "addrs").iter().filter_map(Value::as_str).find_map(socket_address);
        self.nodes[node].listen = listens.unwrap_or_else(|| panic!("n{node} reports no address: {status}"));
    }

    /// Whether the daemon that was launched last still runs.
    fn has_daemon(&self, node: usize) -> bool {
        self.nodes[node].daemon.as_ref().is_some_and(|child| processes::is_alive(child.id()))
    }

    /// Waits until each of `nodes` sees exactly these alive and taking work.
    #[track_caller]
    pub(crate) fn wait_for_members(&self, nodes: &[usize]) {
        let wanted: Vec<&str> = nodes.iter().map(|&node| self.name(node)).collect();
        for &node in nodes {
            wait_for(&format!("n{node} sees {wanted:?}"), READY_MAX, || {
                let mut seen = self.alive(node);
                seen.sort();
                (seen == wanted).then_some(())
            });
        }
    }

    /// Names of the nodes that `node` sees alive and taking work.
    pub(crate) fn alive(&self, node: usize) -> Vec<String> {
        let output = self.fnode(node, &["node", "list", "--json"]);
        let Some(nodes) = (output.code == 0).then(|| output.json()) else { return Vec::new() };
        let takes = |node: &&Value| text(node, "presence") == "alive" && text(node, "accepting") == "yes";
        list(&nodes, "nodes").iter().filter(takes).map(|node| text(node, "name").to_owned()).collect()
    }

    /// Waits until `watcher` no longer sees `node` alive.
    #[track_caller]
    pub(crate) fn wait_until_down(&self, watcher: usize, node: usize) {
        wait_for(&format!("n{watcher} sees that n{node} is down"), READY_MAX, || {
            let nodes = self.json(watcher, &["node", "list"]);
            let record = list(&nodes, "nodes").iter().find(|record| text(record, "name") == self.name(node));
            record.is_none_or(|record| matches!(text(record, "presence"), "down" | "daemon_down")).then_some(())
        });
    }

    // ---- Faults and restarts ----

    /// Kills only the daemon. The runner and the jobs continue.
    pub(crate) fn kill9(&mut self, node: usize) {
        if self.nodes[node].launch.respawn {
            // The runner may have started a new daemon, which is not a child of this process.
            processes::signal(self.home(node), Signal::KILL, |kind| kind == Kind::Daemon);
        }
        self.reap(node);
    }

    /// Simulates a power cut: kills daemon, runner and jobs at once. The ports then refuse connections.
    pub(crate) fn kill_host(&mut self, node: usize) {
        processes::signal(self.home(node), Signal::STOP, |kind| matches!(kind, Kind::Runner | Kind::Daemon));
        processes::kill(self.home(node), |kind| kind != Kind::Other);
        self.reap(node);
    }

    /// Simulates a frozen machine: jobs are killed and the daemon does not respond, but its ports stay open.
    pub(crate) fn silence_host(&self, node: usize) {
        processes::signal(self.home(node), Signal::STOP, |kind| matches!(kind, Kind::Runner | Kind::Daemon));
        processes::kill(self.home(node), |kind| kind == Kind::Job);
    }

    /// Kills the child and takes its exit status.
    fn reap(&mut self, node: usize) {
        if let Some(mut child) = self.nodes[node].daemon.take() {
            // The process may have exited already.
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Starts `node` again where it was, and waits until it responds.
    #[track_caller]
    pub(crate) fn restart(&mut self, node: usize) {
        self.reap(node);
        self.launch(node, None);
        self.wait_until_ready(node);
    }

    /// Ends the daemon of `node` as users do.
    #[track_caller]
    pub(crate) fn shutdown(&mut self, node: usize) {
        self.fnode(node, &["shutdown"]).ok();
        if let Some(mut child) = self.nodes[node].daemon.take() {
            wait_for(&format!("the daemon of n{node} ends"), READY_MAX, || child.try_wait().expect("a child"));
        }
    }

    /// Removes the data directory of `node`.
    pub(crate) fn delete_home(&self, node: usize) {
        std::fs::remove_dir_all(self.home(node)).expect("the data directory can be removed");
    }

    // ---- Commands ----

    /// Runs `fnode ARGS` against `node`.
    pub(crate) fn fnode(&self, node: usize, args: &[&str]) -> Output {
        self.run(node, &self.with_home(node, args))
    }

    /// `args` with `--home`, before a `--` that begins a job's command.
    fn with_home<'a>(&'a self, node: usize, args: &[&'a str]) -> Vec<&'a str> {
        let home = self.home(node).to_str().expect("the lab's paths are UTF-8");
        let split = args.iter().position(|&arg| arg == "--").unwrap_or(args.len());
        [&args[..split], &["--home", home], &args[split..]].concat()
    }

    /// Runs `fnode ARGS` without adding `--home`.
    pub(crate) fn run(&self, node: usize, args: &[&str]) -> Output {
        let mut command = Command::new("timeout");
        command.args(["--signal=KILL", COMMAND_MAX_S]).arg(self.binary(node)).args(args);
        command.current_dir(self.dir.path()).env_remove("FNODE_HOME").env("NO_COLOR", "1").stdin(Stdio::null());
        let finished = command.output().expect("fnode can be started");
        Output::new(format!("n{node}: fnode {}", args.join(" ")), &finished)
    }

    /// Runs `fnode ARGS` with `input` as its standard input.
    pub(crate) fn fnode_with_stdin(&self, node: usize, args: &[&str], input: &[u8]) -> Output {
        let argv = self.with_home(node, args);
        let mut command = Command::new(self.binary(node));
        command.args(&argv).current_dir(self.dir.path()).env_remove("FNODE_HOME");
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("fnode can be started");
        child.stdin.take().expect("piped").write_all(input).expect("fnode reads its input");
        let finished = child.wait_with_output().expect("a child");
        Output::new(format!("n{node}: fnode {}", argv.join(" ")), &finished)
    }

    /// The JSON that `fnode ARGS --json` prints; the command must succeed.
    #[track_caller]
    pub(crate) fn json(&self, node: usize, args: &[&str]) -> Value {
        self.fnode(node, &[&["--json"], args].concat()).ok().json()
    }

    /// Submits `script` for a shell, without a bundle; returns what `submit --json` says.
    #[track_caller]
    pub(crate) fn submit(&self, node: usize, options: &[&str], script: &str) -> Value {
        let command = ["--", "sh", "-c", script];
        self.json(node, &[&["submit", "--no-bundle", "--project", "lab"], options, &command].concat())
    }

    /// As [`Lab::submit`]; returns only the job's id.
    #[track_caller]
    pub(crate) fn submit_id(&self, node: usize, options: &[&str], script: &str) -> String {
        text(&self.submit(node, options, script), "id").to_owned()
    }

    /// Returns the record of a job on `node`.
    #[track_caller]
    pub(crate) fn job(&self, node: usize, job: &str) -> Value {
        self.json(node, &["job", "show", job])
    }

    /// Waits until `node` sees that a job, or every job of an array, has ended; returns what it knows of it then.
    #[track_caller]
    pub(crate) fn wait_ended(&self, node: usize, job: &str, limit: Duration) -> Value {
        self.wait_state(node, job, limit, &["completed", "failed", "stopped"])
    }

    /// Waits until `node` sees a job in one of `states`.
    #[track_caller]
    pub(crate) fn wait_state(&self, node: usize, job: &str, limit: Duration, states: &[&str]) -> Value {
        wait_for(&format!("n{node} sees {job} {}", states.join(" or ")), limit, || {
            let output = self.fnode(node, &["job", "show", job, "--json"]);
            let record = (output.code == 0).then(|| output.json())?;
            states.contains(&text(&record, "state")).then_some(record)
        })
    }

    /// The jobs of an array as `node` lists them, in the order of their indices.
    #[track_caller]
    pub(crate) fn members(&self, node: usize, array: &str) -> Vec<Value> {
        let page = self.json(node, &["jobs", "--limit", "1000", array]);
        let mut members = list(&page, "jobs").to_vec();
        members.sort_by_key(|line| text(line, "id").rsplit('/').next().and_then(|index| index.parse::<u64>().ok()));
        members
    }

    /// Reads the log of a job through `node`.
    #[track_caller]
    pub(crate) fn logs(&self, node: usize, job: &str) -> String {
        self.fnode(node, &["logs", job]).ok().stdout
    }

    // ---- Names and paths ----

    pub(crate) fn name(&self, node: usize) -> &str {
        &self.nodes[node].name
    }

    /// Which node has this name.
    #[track_caller]
    pub(crate) fn index(&self, name: &str) -> usize {
        let found = self.nodes.iter().position(|node| node.name == name);
        found.unwrap_or_else(|| panic!("there is no node {name:?}"))
    }

    pub(crate) fn home(&self, node: usize) -> &Path {
        &self.nodes[node].home
    }

    /// Makes `node` listen on any free port from its next start.
    pub(crate) fn listen_anywhere(&mut self, node: usize) {
        let address = self.nodes[node].listen.rsplit_once(':').map_or("127.0.0.1", |(address, _)| address).to_owned();
        self.nodes[node].listen = format!("{address}:0");
    }

    /// Where the daemon of `node` listens or listened, `ADDRESS:PORT`.
    pub(crate) fn listen(&self, node: usize) -> &str {
        &self.nodes[node].listen
    }

    /// A path in the lab's directory that jobs of all nodes and the test share.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// A directory `bundle` with these files; returns its path.
    pub(crate) fn bundle(&self, files: &[(&str, &[u8])]) -> String {
        let bundle = self.path("bundle");
        for (name, bytes) in files {
            let path = bundle.join(name);
            std::fs::create_dir_all(path.parent().expect("the path is in the bundle"))
                .expect("a directory can be made");
            std::fs::write(path, bytes).expect("a file can be written");
        }
        bundle.to_str().expect("the lab's paths are UTF-8").to_owned()
    }

    /// Creates an empty file that jobs wait for.
    pub(crate) fn touch(&self, name: &str) {
        File::create(self.path(name)).expect("a file can be made");
    }

    pub(crate) fn network(&self) -> &Network {
        self.network.as_ref().expect("this lab has a network of its own")
    }

    fn log_path(&self, node: usize) -> PathBuf {
        self.path(&format!("{}.log", self.name(node)))
    }

    /// Replaces the program of `node` by the one that was built with this test, from its next start on.
    pub(crate) fn upgrade(&mut self, node: usize) {
        self.nodes[node].launch.program = None;
    }

    fn binary(&self, node: usize) -> &Path {
        match &self.nodes[node].launch.program {
            Some(program) => program,
            None => binary::fnode(),
        }
    }

    /// `fnode`, in the node's namespace where it has one.
    fn program(&self, node: usize) -> Command {
        let mut command = match &self.network {
            Some(network) => network.command_in(node, self.binary(node)),
            None => Command::new(self.binary(node)),
        };
        // A respawned daemon must find its directory without `FNODE_HOME`. The marker is only for the test.
        command.env(processes::MARK, self.home(node)).env_remove("FNODE_HOME");
        command.env("HOME", self.dir.path()).env("FNODE_CONTAINERS", "off").current_dir(self.dir.path());
        command
    }

    /// Prints the status and logs of each node.
    fn dump(&self) {
        for (index, node) in self.nodes.iter().enumerate() {
            eprintln!("==== {} ({}) processes {:?}", node.name, node.listen, processes::of(&node.home));
            // The timeout is needed because a frozen daemon does not respond.
            let status = Command::new("timeout")
                .args(["--signal=KILL", "5"])
                .arg(self.binary(index))
                .args(["status", "--home"])
                .arg(&node.home)
                .output();
            if let Ok(status) = status {
                let (out, err) = (String::from_utf8_lossy(&status.stdout), String::from_utf8_lossy(&status.stderr));
                eprintln!("{out}{err}");
            }
            for log in [self.log_path(index), node.home.join("run/daemon.log"), node.home.join("run/runner.log")] {
                print_tail(&log);
            }
        }
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.dump();
        }
        for node in 0..self.nodes.len() {
            processes::signal(self.home(node), Signal::STOP, |kind| matches!(kind, Kind::Runner | Kind::Daemon));
        }
        for node in 0..self.nodes.len() {
            processes::kill(self.home(node), |_| true);
            self.reap(node);
        }
    }
}

/// Calls `poll` until it returns a value. Panics after `limit`.
#[track_caller]
pub(crate) fn wait_for<T>(what: &str, limit: Duration, mut poll: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + limit;
    loop {
        if let Some(found) = poll() {
            return found;
        }
        assert!(Instant::now() < deadline, "timed out after {} s while waiting until {what}", limit.as_secs());
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// `/ip4/127.0.0.1/tcp/4680/p2p/…` as `127.0.0.1:4680`.
fn socket_address(multiaddr: &str) -> Option<String> {
    let mut parts = multiaddr.split('/').skip(1);
    match (parts.next()?, parts.next()?, parts.next()?, parts.next()?) {
        ("ip4", ip, "tcp", port) => Some(format!("{ip}:{port}")),
        _ => None,
    }
}

fn print_tail(path: &Path) {
    let Ok(bytes) = std::fs::read(path) else { return };
    let all = String::from_utf8_lossy(&bytes);
    let lines: Vec<&str> = all.lines().collect();
    eprintln!("---- {}", path.display());
    for line in &lines[lines.len().saturating_sub(TAIL_LINES)..] {
        eprintln!("{line}");
    }
}
