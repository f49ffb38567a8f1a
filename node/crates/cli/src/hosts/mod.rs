//! `fnode node add`: installs this program on other machines through `ssh`, and starts it as a member.
//!
//! Each machine gets one connection, in which `install.sh` runs. That script undoes its work unless this side confirms it.

use std::process::Stdio;
use std::time::Duration;

use clap::Parser as _;
use hyper::Method;
use indicatif::{ProgressBar, ProgressStyle};
use proto::text::shell;
use serde::Serialize;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, ChildStdin, Command};

use super::args::{AddNodeArgs, Cli, Command as Words};
use super::exit::Exit;
use super::output::{Printer, say};
use api::node::{AcceptingState, LabelRequest, NodeInfo, NodeStatus, PresenceState};
use api::{Done, Invitation, InviteRequest};
use client::error::{ClientError, plain};
use client::{Client, segment};
use proto::model::capacity::NO_NAMESPACES_FACT;

/// The label with the name under which `ssh` has reached a node.
pub const HOST_LABEL: &str = "ssh-host";
/// Long enough for a copy over a slow link.
const TICKET_TTL_S: u64 = 6 * 3600;

/// The result for one machine.
#[derive(Debug, Default, Serialize)]
struct HostResult {
    host: String,
    id: Option<String>,
    name: Option<String>,
    /// Whether the machine was not a member before.
    is_new: bool,
    /// The unit of systemd. `None` for a detached node.
    service: Option<String>,
    error: Option<String>,
}

#[derive(Serialize)]
struct HostResults {
    hosts: Vec<HostResult>,
}

/// What is the same for all machines.
struct Installer<'a> {
    client: Client,
    args: &'a AddNodeArgs,
    program: Vec<u8>,
    remote_command: String,
}

pub(crate) async fn add(mut client: Client, args: &AddNodeArgs, output: Printer) -> Result<Exit, ClientError> {
    check_options(args)?;
    let me: NodeInfo = client.get("/node").await?;
    let path = format!("/proc/{}/exe", std::process::id());
    let unreadable = |error| ClientError::Start(format!("cannot read and hash this program: {}", plain(&error)));
    let program = std::fs::read(&path).map_err(unreadable)?;
    let hashed = Command::new("sha256sum").arg(&path).output().await.map_err(unreadable)?;
    let words = [
        include_str!("install.sh").to_owned(),
        "sh".to_owned(),
        format!("Linux {}", rustix::system::uname().machine().to_string_lossy()),
        program.len().to_string(),
        String::from_utf8_lossy(&hashed.stdout).chars().take(64).collect(),
        me.cluster,
        me.id,
        args.timeout.as_secs().to_string(),
        shell::join(&args.options),
    ];
    let mut installer = Installer { client, args, program, remote_command: format!("sh -c {}", shell::join(&words)) };
    let mut hosts = Vec::new();
    // One after the other, because ssh may ask for a password, and an upgrade must not stop all nodes at once.
    for host in &args.hosts {
        let mut result = HostResult { host: host.clone(), ..HostResult::default() };
        if let Err(error) = installer.install(&mut result).await {
            say(&format!("fnode: cannot add {host}: {error}"));
            result = HostResult { host: host.clone(), error: Some(error.to_string()), ..HostResult::default() };
        }
        hosts.push(result);
    }
    let exit = if hosts.iter().any(|host| host.error.is_some()) { Exit::Failed } else { Exit::Done };
    output.print(&HostResults { hosts }, |all| all.hosts.iter().filter_map(summary).collect::<Vec<_>>().join("\n"))?;
    Ok(exit)
}

fn summary(result: &HostResult) -> Option<String> {
    let what = if result.is_new { "has joined" } else { "was upgraded" };
    let how = result.service.as_deref().unwrap_or("a detached process, which a reboot ends");
    Some(format!("{}: node {} {what}; it runs as {how}", result.host, result.name.as_ref()?))
}

/// Refuses wrong options of `fnode start` before any machine is contacted.
fn check_options(args: &AddNodeArgs) -> Result<(), ClientError> {
    let refuse = |what: &str| Err(ClientError::usage(what, "see fnode node add --help"));
    let has = |flag| args.options.iter().any(|word| word.split('=').next() == Some(flag));
    if let Some(flag) = ["--home", "--join", "--detach", "-d", "--temporary"].into_iter().find(|flag| has(*flag)) {
        return refuse(&format!("{flag} cannot be passed to an added node"));
    }
    match Cli::try_parse_from(["fnode", "start"].into_iter().chain(args.options.iter().map(String::as_str))) {
        Ok(Cli { command: Words::Start(start), .. }) if start.name.is_some() && args.hosts.len() > 1 => {
            refuse("--name fits only one machine")
        }
        Ok(_) => Ok(()),
        Err(error) => {
            let text = error.to_string();
            let line = text.lines().next().unwrap_or_default().trim_start_matches("error: ");
            Err(ClientError::usage(line, "after --, write options of fnode start"))
        }
    }
}

impl Installer<'_> {
    fn connect(&self, host: &str) -> Result<Child, ClientError> {
        let mut ssh = Command::new("ssh");
        let args = self.args;
        for (flag, file) in [("-F", &args.ssh_config), ("-i", &args.identity)] {
            ssh.args(file.iter().flat_map(|file| [flag.as_ref(), file.as_os_str()]));
        }
        ssh.args(args.port.map(|port| format!("-p{port}")));
        // ssh takes the first value of an option, so those of the user come first.
        let options = args.ssh_option.iter().map(String::as_str).chain(["ConnectTimeout=30", "ServerAliveInterval=15"]);
        ssh.args(options.flat_map(|option| ["-o", option])).args(["-T", "--", host, &self.remote_command]);
        let child = ssh.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        child
            .map_err(|error| ClientError::Start(format!("cannot run ssh: {}; install OpenSSH's client", plain(&error))))
    }

    async fn install(&mut self, result: &mut HostResult) -> Result<(), ClientError> {
        let mut ssh = self.connect(&result.host)?;
        let mut errors = ssh.stderr.take().expect("it is piped");
        let mut said = Vec::new();
        let (talked, _) = tokio::join!(self.talk(&mut ssh, result), errors.read_to_end(&mut said));
        let has_succeeded = ssh.wait().await.is_ok_and(|status| status.success());
        if talked.is_ok() && has_succeeded && result.name.is_some() {
            return Ok(());
        }
        if let Some(id) = result.id.as_ref().filter(|_| result.is_new) {
            let path = format!("/nodes/{}?keep_jobs=true", segment(id));
            // This fails if the node never became known here.
            let _ = self.client.delete(&path).await;
        }
        talked?;
        let said = String::from_utf8_lossy(&said);
        let last = said.lines().rfind(|line| !line.trim().is_empty()).unwrap_or("the connection ended early");
        Err(ClientError::Start(format!("{}; check that ssh gives you a POSIX shell there", last.trim())))
    }

    /// Answers the reports of the script. Returning closes its standard input.
    async fn talk(&mut self, ssh: &mut Child, result: &mut HostResult) -> Result<(), ClientError> {
        let mut input = ssh.stdin.take().expect("it is piped");
        let mut lines = BufReader::new(ssh.stdout.as_mut().expect("it is piped")).split(b'\n');
        while let Ok(Some(line)) = lines.next_segment().await {
            // The profile of a shell may print anything.
            let line = String::from_utf8_lossy(&line);
            let Some((_, report)) = line.split_once("fnode-add ") else { continue };
            match report.split_once(' ').unwrap_or((report, "")) {
                ("ready", _) => self.send_program(&result.host, &mut input).await?,
                ("step", text) => say(&format!("{}: {text}", result.host)),
                ("new", id) => (result.is_new, result.id) = (true, Some(id.to_owned())),
                ("service", unit) => result.service = Some(unit.to_owned()),
                ("error", text) => return Err(ClientError::Start(text.trim().to_owned())),
                ("node", id) => {
                    let node = self.wait_for(id).await?;
                    if let Some(note) = crate::hosts::without_namespaces(std::slice::from_ref(&node)) {
                        say(&format!("{}: warning: the node works, but with limits", result.host));
                        note.lines().for_each(say);
                    }
                    if let Some(problem) = node.facts.get(proto::cluster::environments::NO_ENVIRONMENTS_FACT) {
                        say(&format!("{}: warning: it cannot build Python environments: {problem}", result.host));
                    }
                    result.name = Some(node.name);
                    result.id = Some(id.to_owned());
                    self.label(id, &result.host).await;
                    let _ = input.write_all(b"keep\n").await;
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// A failed write is no error here, because the script or ssh reports its cause.
    async fn send_program(&mut self, host: &str, input: &mut ChildStdin) -> Result<(), ClientError> {
        let request = InviteRequest { ttl_s: TICKET_TTL_S, revoke: false };
        let invitation: Invitation = self.client.post("/invite", &request).await?;
        let _ = input.write_all(format!("{}\n", invitation.ticket).as_bytes()).await;
        say(&format!("{host}: copying the program"));
        let style = ProgressStyle::with_template("{bar:30} {bytes}/{total_bytes}").expect("the template is valid");
        let bar = ProgressBar::new(self.program.len() as u64).with_style(style);
        for chunk in self.program.chunks(1 << 20) {
            if input.write_all(chunk).await.is_err() {
                break;
            }
            bar.inc(chunk.len() as u64);
        }
        bar.finish_and_clear();
        Ok(())
    }

    async fn wait_for(&mut self, id: &str) -> Result<NodeStatus, ClientError> {
        let deadline = tokio::time::Instant::now() + self.args.timeout;
        loop {
            let is_late = tokio::time::Instant::now() >= deadline;
            match self.client.get::<NodeStatus>(&format!("/nodes/{}", segment(id))).await {
                // A node that starts does not know yet what its runner can do.
                Ok(node)
                    if node.presence == PresenceState::Alive
                        && (node.accepting != AcceptingState::Starting || is_late) =>
                {
                    return Ok(node);
                }
                _ if is_late => {
                    return Err(ClientError::Start(
                        "this node does not see the new one; check the firewall".to_owned(),
                    ));
                }
                _ => tokio::time::sleep(Duration::from_millis(100)).await,
            }
        }
    }

    async fn label(&mut self, id: &str, destination: &str) {
        let host = destination.rsplit('@').next().unwrap_or(destination);
        let set = [(HOST_LABEL.to_owned(), host.to_owned())].into_iter().collect();
        let request = LabelRequest { set, remove: std::iter::empty().collect() };
        let path = format!("/nodes/{}/labels", segment(id));
        if let Err(error) = self.client.json::<Done>(Method::PATCH, &path, Some(&request)).await {
            say(&format!("{destination}: the label {HOST_LABEL} is not set: {error}"));
        }
    }
}

/// What the jobs of these nodes lose, and each remedy once.
pub(crate) fn without_namespaces(nodes: &[NodeStatus]) -> Option<String> {
    let mut remedies = std::collections::BTreeMap::<&String, Vec<&str>>::new();
    for node in nodes.iter().filter(|node| node.presence == PresenceState::Alive) {
        if let Some(remedy) = node.facts.get(NO_NAMESPACES_FACT) {
            remedies.entry(remedy).or_default().push(&node.name);
        }
    }
    let lines: Vec<String> = remedies.iter().map(|(remedy, names)| format!("{}: {remedy}", names.join(", "))).collect();
    let text = format!("{}\n{}", exec::namespaces::LOSS, lines.join("\n"));
    (!lines.is_empty()).then(|| crate::output::fields(&[(NO_NAMESPACES_FACT, text)]).trim_end().to_owned())
}
