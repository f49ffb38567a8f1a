//! Commands for the daemon and the cluster: shutdown, invite, status, nodes, pause, doctor, secrets, projects and
//! version.

pub mod backup;
pub(crate) mod config;
pub(crate) mod doctor;
pub(crate) mod gc;
pub mod join;
pub(crate) mod people;
mod retire;
pub(crate) mod storage;
pub mod temporary;
pub(crate) mod usage;

use std::io::{IsTerminal as _, Read as _};
use std::time::Duration;

use bytes::Bytes;
use comfy_table::{Cell, Color};
use hyper::Method;
use serde::Serialize;

use super::NextSettings;
use super::args::{
    DescribeArgs, InviteArgs, LabelArgs, NodeCommand, ProjectCommand, ProjectNoteArgs, SecretCommand, SecretSetArgs,
    StatusArgs,
};
use super::exit::Exit;
use super::jobs;
use super::output::{Printer, fields, print_done, say, serde_text, table, write_out};
use crate::output::question::confirmed;
use crate::output::time::{ago, date, now_unix_ms};
use api::job::JobPage;
use api::node::{
    AcceptingState, GpuInfo, LabelRequest, NodeInfo, NodeProblem, NodeStatus, Nodes, PresenceState, SettingsInfo,
    Status,
};
use api::project::{ProjectInfo, ProjectNoteInfo, ProjectNoteRequest, ProjectNotes, ProjectRequest, Projects};
use api::{Done, Findings, Invitation, InviteRequest, SecretNames, ShutdownRequest};
use client::error::ClientError;
use client::report::counted;
use client::{Client, segment};
use proto::ByteSize;
use proto::model::capacity::NO_NAMESPACES_FACT;

/// Maximum time between two updates of `status --watch`. Events cause additional updates.
const WATCH_EVERY: Duration = Duration::from_secs(2);
/// Minimum time between an event and the next update.
const WATCH_PAUSE: Duration = Duration::from_millis(250);
/// Maximum time until the process of the daemon has ended after `shutdown`.
const GONE_MAX: Duration = Duration::from_secs(15);
/// Number of jobs in `project show`.
const PROJECT_JOBS: u32 = 10;

pub async fn shutdown(client: Client, request: &ShutdownRequest, output: Printer) -> Result<Exit, ClientError> {
    let mut client = client.with_any_version();
    let info: NodeInfo = client.get("/node").await?;
    let done: Done = client.post("/shutdown", request).await?;
    let exited = async {
        while is_that_process(info.pid) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let mut exited = std::pin::pin!(exited);
    if tokio::time::timeout(GONE_MAX, &mut exited).await.is_err() {
        if !request.stop_jobs && done.action != "leave" {
            return Err(client.broken(format!(
                "is still running after {} s (process {})",
                GONE_MAX.as_secs(),
                info.pid
            )));
        }
        say("fnode: waiting until the jobs have saved their work; Ctrl-C does not cancel the shutdown");
        exited.await;
    }
    print_done(&done, output)
}

/// Whether the process still is the daemon. Process ids are used again, and a zombie process has ended.
fn is_that_process(pid: u32) -> bool {
    job_files::processes::stat(pid).is_ok_and(|stat| stat.comm.starts_with("fnode") && !matches!(stat.state, 'Z' | 'X'))
}

pub(crate) async fn invite(mut client: Client, args: &InviteArgs, output: Printer) -> Result<Exit, ClientError> {
    let request = InviteRequest { ttl_s: args.ttl.as_secs().max(1), revoke: args.revoke };
    let invitation: Invitation = client.post("/invite", &request).await?;
    if std::io::stdout().is_terminal() && !output.is_json() {
        let until = date(invitation.expires_unix_ms);
        say(&format!(
            "This ticket for the cluster {} is valid until {until}. \
             On the other machine, run fnode start --join and paste it",
            invitation.cluster_name
        ));
    }
    output.finish(&invitation, |invitation| invitation.ticket.clone())
}

pub(crate) async fn pause(mut client: Client, path: &str, output: Printer) -> Result<Exit, ClientError> {
    print_done(&client.post(path, &()).await?, output)
}

/// `fnode doctor`: checks this machine. It works with and without a daemon.
pub(crate) async fn doctor(client: Client, settings: &NextSettings, output: Printer) -> Result<Exit, ClientError> {
    let home = client.home().to_owned();
    let mut client = client.with_any_version();
    let info = client.get::<NodeInfo>("/node").await;
    let daemon_pid = info.as_ref().ok().map(|info| info.pid);
    let running = daemon_pid.is_some();
    let is_there = running || info.as_ref().is_err_and(crate::doctor::cluster::is_from_daemon);
    let (port, used) = if running {
        // The daemon may have been started with options, which this command does not have.
        let port = std::fs::read_to_string(local::home::Home::new(&home).last_port()).ok();
        let used = client.get::<SettingsInfo>("/settings").await.map(|info| info.settings);
        (port.and_then(|port| port.trim().parse().ok()).unwrap_or(settings.port), used.unwrap_or_default())
    } else if is_there {
        // Its settings are unknown, so no check may use the network for one of them.
        (settings.port, Vec::new())
    } else {
        (settings.port, settings.shown.clone())
    };
    let is_on = |name: &str| used.iter().any(|setting| setting.name == name && setting.value == "true");
    let machine = crate::doctor::Context::new(&home, port, is_there);
    let checks = crate::doctor::checks(&crate::doctor::Context {
        mdns: is_on("mdns"),
        dial_only: is_on("dial_only"),
        daemon_pid,
        shared_directory: settings.shared_directory.clone(),
        ..machine
    });
    let mut findings = Findings { findings: checks };
    findings.findings.extend(crate::doctor::cluster::daemon(&home, info.as_ref()));
    if running {
        // The daemon makes these checks, because it uses its own credentials.
        let storage: Findings = client.get("/storage").await?;
        findings.findings.extend(storage.findings);
        // This command also examines a daemon that it would otherwise refuse.
        findings.findings.extend(client.get(storage::REPORT).await.iter().flat_map(storage::findings));
        let nodes: Nodes = client.get("/nodes").await?;
        findings.findings.extend(nodes.nodes.iter().find(|node| node.is_me).and_then(crate::doctor::owner::finding));
        findings.findings.extend(crate::doctor::cluster::nodes(&nodes.nodes));
        // The node may have another user or another program than this command.
        if let Some(remedy) = nodes.nodes.iter().find(|node| node.is_me).and_then(|me| me.facts.get(NO_NAMESPACES_FACT))
            && let Some(finding) = findings.findings.iter_mut().find(|finding| finding.subject == "isolation")
        {
            (finding.verdict, finding.remedy) = (api::Verdict::Warning, remedy.clone());
            finding.text = format!("without namespaces, {}", exec::namespaces::LOSS);
        }
    }
    doctor::report::print(&findings.findings, None, output)
}

pub(crate) async fn status(mut client: Client, args: &StatusArgs, output: Printer) -> Result<Exit, ClientError> {
    if !args.watch {
        let status: Status = client.get("/status").await?;
        return output.finish(&status, |status| status_text(status, output));
    }
    crate::follow::interruptible(watch_status(client, output)).await.unwrap_or(Ok(Exit::Interrupted))
}

/// Prints the status again and again. Returns only with an error.
async fn watch_status(mut client: Client, output: Printer) -> Result<Exit, ClientError> {
    let mut events = crate::follow::EventLines::open(client.another()).await?;
    loop {
        let status: Status = client.get("/status").await?;
        if output.is_json() {
            output.print_json_line(&status)?;
        } else {
            let clear = if std::io::stdout().is_terminal() { "\x1b[H\x1b[2J" } else { "" };
            write_out(clear.as_bytes())?;
            output.write_text(&format!("{}\n", status_text(&status, output)))?;
        }
        tokio::select! {
            () = tokio::time::sleep(WATCH_EVERY) => {}
            () = events.next() => tokio::time::sleep(WATCH_PAUSE).await,
        }
    }
}

fn status_text(status: &Status, output: Printer) -> String {
    let nodes = status.nodes.len();
    let alive = status.nodes.iter().filter(|node| node.presence == PresenceState::Alive).count();
    let mut text = format!(
        "cluster {}: {alive} of {nodes} nodes alive; jobs: {} running, {} preparing, {} queued; the records of node {} are stored on {}",
        status.node.cluster_name,
        status.running,
        status.preparing,
        status.queued,
        status.node.name,
        counted(status.holders, "node")
    );
    text = super::output::screen::hanging("", &text) + "\n";
    if let Some(notice) = &status.notice {
        text = format!("{notice}\n{text}");
    }
    text.push_str(&nodes_table(&status.nodes, output));
    if let Some(finding) = status.nodes.iter().find(|node| node.is_me).and_then(crate::doctor::owner::finding) {
        text.push_str(&format!("\n\nowner first: {}", finding.text));
    }
    for node in &status.nodes {
        if let Some(problem) = &node.problem {
            let lines = super::output::screen::hanging(&format!("{}: ", node.name), &problem_text(problem));
            text.extend(["\n\n", lines.trim_end()]);
        }
    }
    for node in status.nodes.iter().filter(|node| node.presence == PresenceState::Alive) {
        let cards = node.gpu_notes.iter().filter(|note| note.contains(" is not offered: ") && !note.contains("--gpus"));
        let aside = node.set_aside.iter().map(|it| &it.reason).chain(&node.failure_notes);
        for problem in cards.chain(aside) {
            text.extend(["\n\n", super::output::screen::hanging(&format!("{}: ", node.name), problem).trim_end()]);
        }
    }
    text.extend(
        queue_notes(&status.nodes)
            .iter()
            .map(|note| format!("\n\n{}", super::output::screen::hanging("", note).trim_end())),
    );
    text.extend(crate::hosts::without_namespaces(&status.nodes).map(|note| format!("\n\n{note}")));
    for risk in &status.storage_risks {
        let risk = super::output::screen::hanging("risk: ", &format!("{}; see fnode storage", risk.text));
        text.extend(["\n\n", risk.trim_end()]);
    }
    if status.copies_pending > 0 && status.storage_risks.is_empty() {
        text.push_str(&format!("\n\ncopies of files that are still being made: {}", status.copies_pending));
    }
    if !status.unfinished.is_empty() {
        text.push_str("\n\n");
        text.push_str(&jobs::lines_table(&status.unfinished, output));
    }
    text
}

/// The current or next bookings of the nodes.
fn queue_notes(nodes: &[NodeStatus]) -> Vec<String> {
    let mut bookings = Vec::from_iter(nodes.iter().filter_map(|node| node.booking.as_ref()));
    bookings.sort_by_key(|booking| (booking.from_unix_ms, &booking.name));
    bookings.dedup();
    bookings.into_iter().map(jobs::queue::booking_text).collect()
}

fn problem_text(problem: &NodeProblem) -> String {
    let since = problem.since_unix_ms.map(|since| format!(" (away for {})", ago(since, now_unix_ms())));
    format!("{}{}; {}", problem.text, since.unwrap_or_default(), problem.remedy)
}

fn nodes_table(nodes: &[NodeStatus], output: Printer) -> String {
    let rows = nodes.iter().map(|node| {
        let free = node.gpus.iter().filter(|gpu| gpu.is_free()).count();
        let reserved = match node.gpus.iter().filter(|gpu| gpu.is_reserved).count() {
            0 => String::new(),
            count => format!(", {count} reserved"),
        };
        let me = if node.is_me { "*" } else { "" };
        vec![
            Cell::new(format!("{}{me}", node.name)),
            Cell::new(short_id(&node.id)),
            state(node, output),
            Cell::new(format!("{}/{}", cpus(node.cpu_free_milli), cpus(node.cpu_milli))),
            Cell::new(format!("{}/{}", ByteSize(node.memory_free_bytes), ByteSize(node.memory_bytes))),
            Cell::new(format!("{free}/{}{reserved}", node.gpus.len())),
            Cell::new(ByteSize(node.disk_free_bytes)),
            Cell::new(labels(node)),
        ]
    });
    table(&["node", "id", "state", "cpus free", "memory free", "gpus free", "disk free", "labels"], rows)
}

/// The state of a node for tables. If the node is not reachable, this is more important than whether it accepts jobs.
fn state(node: &NodeStatus, output: Printer) -> Cell {
    let booking = node.booking.as_ref().filter(|booking| booking.from_unix_ms <= now_unix_ms());
    match (node.presence, node.accepting) {
        (PresenceState::Suspect, _) => output.cell("suspect", Color::Yellow),
        (PresenceState::DaemonDown, _) => output.cell("daemon down", Color::Yellow),
        (PresenceState::Down, _) => output.cell("down", Color::Red),
        (PresenceState::Unknown, _) => output.cell("unknown", Color::Yellow),
        (PresenceState::Alive, AcceptingState::Yes)
            if node.facts.contains_key(proto::cluster::owner_facts::ACTIVE_FACT) =>
        {
            output.cell("owner active", Color::Yellow)
        }
        (PresenceState::Alive, AcceptingState::Yes) if let Some(booking) = booking => {
            output.cell(if booking.holder == "maintenance" { "maintenance" } else { "booked" }, Color::Yellow)
        }
        (PresenceState::Alive, AcceptingState::Yes) if let Some(info) = &node.temporary => {
            output.cell(&temporary::state(info), Color::Green)
        }
        (PresenceState::Alive, AcceptingState::Yes) => output.cell("alive", Color::Green),
        (PresenceState::Alive, AcceptingState::Starting) => output.cell("starting", Color::Yellow),
        (PresenceState::Alive, AcceptingState::Paused) => output.cell("paused", Color::Yellow),
        (PresenceState::Alive, AcceptingState::Draining) => output.cell("draining", Color::Yellow),
    }
}

fn short_id(id: &str) -> &str {
    id.get(..8).unwrap_or(id)
}

fn labels(node: &NodeStatus) -> String {
    node.labels.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(" ")
}

fn cpus(milli: u32) -> String {
    format!("{}", f64::from(milli) / 1_000.0)
}

pub(crate) async fn node(mut client: Client, command: NodeCommand, output: Printer) -> Result<Exit, ClientError> {
    match command {
        NodeCommand::List => {
            let nodes: Nodes = client.get("/nodes").await?;
            output.finish(&nodes, |nodes| nodes_table(&nodes.nodes, output))
        }
        NodeCommand::Show(args) => {
            let node = match args.node {
                Some(node) => node,
                None => client.get::<NodeInfo>("/node").await?.id,
            };
            let node: NodeStatus = client.get(&format!("/nodes/{}", segment(&node))).await?;
            output.finish(&node, node_text)
        }
        NodeCommand::Drain { args, no_wait } => retire::drain(client, args, true, !no_wait, output).await,
        NodeCommand::Undrain(args) => retire::drain(client, args, false, false, output).await,
        NodeCommand::Add(args) => super::hosts::add(client, &args, output).await,
        // These need no daemon, and were executed before.
        NodeCommand::Ticket(_) | NodeCommand::Init(_) => Ok(Exit::Done),
        NodeCommand::Label(args) => label(client, args, output).await,
        NodeCommand::Remove(args) => retire::remove(client, &args, output).await,
    }
}

async fn label(mut client: Client, args: LabelArgs, output: Printer) -> Result<Exit, ClientError> {
    let path = format!("/nodes/{}/labels", segment(&args.node));
    let request = LabelRequest { set: args.labels.into_iter().collect(), remove: args.remove.into_iter().collect() };
    print_done(&client.json(Method::PATCH, &path, Some(&request)).await?, output)
}

fn node_text(node: &NodeStatus) -> String {
    let gpus: Vec<String> = node
        .gpus
        .iter()
        .map(|gpu| {
            let leased = jobs::queue::use_of_gpu(gpu);
            let score = if gpu.gflops > 0 {
                format!(", {} GFLOP/s, {} GB/s", gpu.gflops, gpu.gbytes_per_s)
            } else {
                String::new()
            };
            let (free, all) = (ByteSize(gpu.memory_free_bytes), ByteSize(gpu.memory_bytes));
            let GpuInfo { number, name, pci, driver, uuid, .. } = gpu;
            let known = [(", compute capability ", &gpu.compute_capability), (", CUDA ", &gpu.cuda)].into_iter();
            let known: String = known.filter(|it| !it.1.is_empty()).map(|(title, it)| format!("{title}{it}")).collect();
            format!("{number}: {name} {pci} ({free} of {all} free{score}{leased}) {driver}{known} {uuid}")
        })
        .collect();
    let gpus = if gpus.is_empty() { vec!["none".to_owned()] } else { gpus };
    let presence = serde_text(&node.presence);
    let mut pairs = vec![
        ("name", node.name.clone()),
        ("id", node.id.clone()),
        ("state", format!("{presence}, accepts jobs: {}", serde_text(&node.accepting))),
        ("version", node.version.clone()),
        ("cpus", format!("{} of {} free", cpus(node.cpu_free_milli), cpus(node.cpu_milli))),
        ("memory", format!("{} of {} free", ByteSize(node.memory_free_bytes), ByteSize(node.memory_bytes))),
        ("disk", format!("{} free", ByteSize(node.disk_free_bytes))),
        ("gpus", [gpus, node.gpu_notes.clone()].concat().join("\n")),
        ("python", node.pythons.iter().cloned().collect::<Vec<_>>().join(", ")),
        ("labels", labels(node)),
        ("addresses", node.addrs.join("\n")),
    ];
    let problem = node.problem.as_ref().map(problem_text);
    let facts = node.facts.iter().filter(|(_, value)| Some(*value) != problem.as_ref());
    pairs.extend(facts.map(|(key, value)| (key.as_str(), value.clone())));
    pairs.extend(node.booking.as_ref().map(|booking| ("booking", jobs::queue::booking_text(booking))));
    pairs.extend(problem.map(|problem| ("problem", problem)));
    fields(&pairs)
}

pub(crate) async fn secret(mut client: Client, command: SecretCommand, output: Printer) -> Result<Exit, ClientError> {
    match command {
        SecretCommand::Set(args) => {
            let path = secret_path(&args.secret)?;
            let value = read_secret(&args)?;
            let response = client.send_bytes(Method::PUT, &path, "application/octet-stream", value).await?;
            print_done(&client.read_json(response).await?, output)
        }
        SecretCommand::List => {
            let names: SecretNames = client.get("/secrets").await?;
            output.finish(&names, |names| names.names.join("\n"))
        }
        SecretCommand::Remove(args) => {
            let path = secret_path(&args)?;
            print_done(&client.delete(&path).await?, output)
        }
    }
}

fn secret_path(args: &crate::args::SecretNameArgs) -> Result<String, ClientError> {
    let variable = proto::private::secret::SecretKey::parse(&args.name).variable;
    crate::values::secret_name(&variable).map_err(ClientError::Wrong)?;
    let name = args.project.as_ref().map_or_else(|| args.name.clone(), |project| format!("{project}/{}", args.name));
    Ok(format!("/secrets/{}", segment(&name)))
}

/// Reads the value, without the line break that editors and `echo` add.
fn read_secret(args: &SecretSetArgs) -> Result<Bytes, ClientError> {
    let max = api::submit::SECRET_MAX as u64 + 2;
    let mut value = Vec::new();
    let (path, read) = match &args.file {
        Some(path) => {
            let read = std::fs::File::open(path).and_then(|file| file.take(max).read_to_end(&mut value));
            (path.clone(), read)
        }
        None => {
            if std::io::stdin().is_terminal() {
                say("Type the value and press Ctrl-D:");
            }
            ("standard input".into(), std::io::stdin().lock().take(max).read_to_end(&mut value))
        }
    };
    let remedy = "write the value to standard input, or use --file";
    read.map_err(|source| ClientError::File { verb: "read", path, source, remedy })?;
    if value.ends_with(b"\n") {
        value.pop();
    }
    if value.len() > api::submit::SECRET_MAX {
        return Err(ClientError::usage(
            "the value is longer than 64 KiB",
            "store a file on the nodes and use its path with --data",
        ));
    }
    if value.is_empty() {
        return Err(ClientError::usage("the value is empty", "write it to standard input, or use --file"));
    }
    Ok(Bytes::from(value))
}

pub(crate) async fn project(mut client: Client, command: ProjectCommand, output: Printer) -> Result<Exit, ClientError> {
    match command {
        ProjectCommand::List => {
            let projects: Projects = client.get("/projects").await?;
            output.finish(&projects, |projects| {
                let now = now_unix_ms();
                let rows = projects.projects.iter().map(|project| project_row(project, now));
                table(
                    &["project", "jobs", "queued", "running", "completed", "failed", "stopped", "last", "about"],
                    rows,
                )
            })
        }
        ProjectCommand::Member(command) => people::member(client, command, output).await,
        ProjectCommand::Open(args) => people::open_project(client, &args.project, output).await,
        ProjectCommand::Quota(args) => people::project_quota(client, &args, output).await,
        ProjectCommand::Show(args) => show_project(client, &args.project, output).await,
        ProjectCommand::Note(ProjectNoteArgs { project, text }) => {
            let user = client::named_user();
            let path = format!("/projects/{}/notes", segment(&project));
            print_done(&client.post(&path, &ProjectNoteRequest { text, user }).await?, output)
        }
        ProjectCommand::RemoveNote(args) => {
            let path = format!("/projects/{}/notes/{}", segment(&args.project), segment(&args.note));
            print_done(&client.delete(&path).await?, output)
        }
        ProjectCommand::Delete(args) => {
            let path = format!("/projects/{}", segment(&args.project));
            let what = project_contents(&client.get(&path).await?);
            if !args.yes && !confirmed(&format!("Delete {what}? This cannot be undone."))? {
                return Err(ClientError::usage("nothing was deleted", format!("use --yes to delete {what}")));
            }
            print_done(&client.delete(&path).await?, output)
        }
        ProjectCommand::Describe(DescribeArgs { project, text }) => {
            let path = format!("/projects/{}", segment(&project));
            print_done(&client.json(Method::PUT, &path, Some(&ProjectRequest { description: text })).await?, output)
        }
    }
}

/// A project in the output of `fnode project show --json`.
#[derive(Serialize)]
struct ShownProject {
    #[serde(flatten)]
    project: ProjectInfo,
    #[serde(flatten)]
    notes: ProjectNotes,
}

/// A project and what it has, for a question.
fn project_contents(project: &ProjectInfo) -> String {
    let (has, unfinished) = (project.counts.clone().unwrap_or_default(), project.queued + project.running);
    let counts = [
        (project.jobs.saturating_sub(unfinished), "ended job"),
        (unfinished, "unfinished job"),
        (has.datasets, "dataset"),
        (has.models, "model"),
        (has.services, "service"),
        (has.schedules, "schedule"),
        (has.pipelines, "pipeline"),
        (has.workspaces, "workspace"),
    ];
    let parts: Vec<String> = counts.iter().filter(|it| it.0 > 0).map(|&(count, what)| counted(count, what)).collect();
    format!("project {}{}{}", project.name, if parts.is_empty() { "" } else { " with " }, parts.join(", "))
}

async fn show_project(mut client: Client, name: &str, output: Printer) -> Result<Exit, ClientError> {
    let path = format!("/projects/{}", segment(name));
    let project: ProjectInfo = client.get(&path).await?;
    let notes: ProjectNotes = client.get(&format!("{path}/notes")).await?;
    if output.is_json() {
        output.print_json(&ShownProject { project, notes })?;
        return Ok(Exit::Done);
    }
    let latest: JobPage = client.get(&format!("/jobs?project={}&limit={PROJECT_JOBS}", segment(name))).await?;
    let mut text = project_text(&project);
    if !notes.notes.is_empty() {
        let now = now_unix_ms();
        let note = |note: &ProjectNoteInfo| {
            fields(&[(
                &*format!("{} ago, {}", ago(note.written_unix_ms, now), note.user),
                format!("{} ({})", note.text, note.id),
            )])
        };
        text += "\n";
        text.extend(notes.notes.iter().map(note));
    }
    text = text + "\n" + &jobs::lines_table(&latest.jobs, output);
    output.write_text(&(text + "\n"))?;
    Ok(Exit::Done)
}

fn project_row(project: &ProjectInfo, now: u64) -> Vec<Cell> {
    let last = if project.last_submitted_unix_ms == 0 {
        String::new()
    } else {
        format!("{} ago", ago(project.last_submitted_unix_ms, now))
    };
    vec![
        Cell::new(if project.is_closed { format!("{} (closed)", project.name) } else { project.name.clone() }),
        Cell::new(project.jobs),
        Cell::new(project.queued),
        Cell::new(project.running),
        Cell::new(project.completed),
        Cell::new(project.failed),
        Cell::new(project.stopped),
        Cell::new(last),
        Cell::new(project.description.lines().next().unwrap_or_default()),
    ]
}

fn project_text(project: &ProjectInfo) -> String {
    let contents = project.counts.iter().flat_map(|counts| {
        [
            (counts.datasets, "dataset"),
            (counts.experiments, "experiment"),
            (counts.models, "model"),
            (counts.services, "service"),
            (counts.schedules, "schedule"),
            (counts.pipelines, "pipeline"),
            (counts.workspaces, "workspace"),
        ]
    });
    let contents: Vec<String> =
        contents.filter(|(count, _)| *count > 0).map(|(count, what)| client::report::counted(count, what)).collect();
    let skipped = if project.skipped > 0 { format!(", {} skipped", project.skipped) } else { String::new() };
    fields(&[
        ("project", project.name.clone()),
        ("about", project.description.clone()),
        ("contains", contents.join(", ")),
        (
            "jobs",
            format!(
                "{}: {} queued, {} running, {} completed, {} failed, {} stopped{skipped}",
                project.jobs, project.queued, project.running, project.completed, project.failed, project.stopped
            ),
        ),
    ])
}

/// `fnode version`. It works without a daemon.
pub(crate) async fn version(client: Client, output: Printer) -> Result<Exit, ClientError> {
    #[derive(Serialize)]
    struct Versions {
        version: &'static str,
        #[serde(skip_serializing_if = "Option::is_none")]
        daemon: Option<String>,
    }
    let mut client = client.with_any_version();
    let daemon = client.get::<NodeInfo>("/node").await.ok().map(|info| info.version);
    let versions = Versions { version: env!("CARGO_PKG_VERSION"), daemon };
    output.finish(&versions, |versions| match &versions.daemon {
        Some(daemon) if daemon != versions.version => format!("fnode {} (the daemon runs {daemon})", versions.version),
        _ => format!("fnode {}", versions.version),
    })
}
