//! The texts that describe workspaces.

use std::time::Duration;

use api::workspace::{SaveInfo, WorkspaceDetails, WorkspaceInfo, WorkspaceStatus};
use comfy_table::{Cell, Color};
use proto::ByteSize;

use crate::output::time::{ago, date, exact, now_unix_ms};
use crate::output::{Printer, serde_text, table};
use client::report::counted;

pub(super) fn list(workspaces: &[WorkspaceInfo], output: Printer) -> String {
    if workspaces.is_empty() {
        return "no workspaces; start one with: fnode workspace start NAME".to_owned();
    }
    let row = |info: &WorkspaceInfo| {
        vec![
            Cell::new(&info.name),
            Cell::new(&info.project),
            Cell::new(&info.user),
            output.cell(&serde_text(&info.state), colour(info.state)),
            Cell::new(node(info)),
            Cell::new(info.gpus),
            Cell::new(info.last_save.as_ref().map(|save| ago(save.saved_unix_ms, now_unix_ms())).unwrap_or_default()),
            Cell::new(info.warnings.first().unwrap_or(&info.reason).split([';', ':']).next().unwrap_or_default()),
        ]
    };
    table(&["workspace", "project", "user", "state", "node", "gpus", "saved", "note"], workspaces.iter().map(row))
}

pub(super) fn summary(info: &WorkspaceInfo, output: Printer) -> String {
    summary_with(info, None, output)
}

pub(super) fn summary_with(info: &WorkspaceInfo, url: Option<&str>, output: Printer) -> String {
    let mut pairs = summary_fields(info);
    pairs.push(("open", url.unwrap_or_default().to_owned()));
    output.fields(&pairs, colour(info.state))
}

pub(super) fn overview(details: &WorkspaceDetails, output: Printer) -> String {
    let info = &details.workspace;
    let mut pairs = summary_fields(info);
    let memory = if info.memory_bytes > 0 { format!(", {}", ByteSize(info.memory_bytes)) } else { String::new() };
    pairs.extend([
        ("project", info.project.clone()),
        ("user", info.user.clone()),
        ("resources", format!("{} CPUs{memory}, {}", f64::from(info.cpu_milli) / 1_000.0, counted(info.gpus, "GPU"))),
        ("saves every", exact(Duration::from_secs(details.save_every_s.into()))),
        ("job", info.job.clone()),
    ]);
    let row = |save: &SaveInfo| {
        vec![
            Cell::new(&save.id),
            Cell::new(date(save.saved_unix_ms)),
            Cell::new(&save.node.name),
            Cell::new(save.files),
            Cell::new(ByteSize(save.total_bytes)),
            Cell::new(if save.is_second_version { "conflict copy" } else { "" }),
        ]
    };
    if details.saves.is_empty() {
        return output.fields(&pairs, colour(info.state));
    }
    format!(
        "{}\n{}",
        output.fields(&pairs, colour(info.state)),
        table(&["save", "time", "node", "files", "size", "note"], details.saves.iter().map(row))
    )
}

fn summary_fields(info: &WorkspaceInfo) -> Vec<(&'static str, String)> {
    let saved = |save: &SaveInfo| {
        let (age, size) = (ago(save.saved_unix_ms, now_unix_ms()), ByteSize(save.total_bytes));
        format!("{}, {age} ago, {}, {size}, on {}", save.id, counted(save.files, "file"), counted(save.copies, "node"))
    };
    let stops = match (info.idle_s, info.keep_until_unix_ms) {
        (0, _) => "never by itself".to_owned(),
        (idle_s, until) => {
            let kept = until.map(|until| format!(", but not before {}", date(until))).unwrap_or_default();
            format!("when it is idle for {}{kept}", exact(Duration::from_secs(idle_s.into())))
        }
    };
    let is_running = info.state == WorkspaceStatus::Running;
    let tools = match is_running && info.tools.is_empty() {
        true => "none is installed; open the workspace to install JupyterLab".to_owned(),
        false => info.tools.join(", "),
    };
    vec![
        ("workspace", info.name.clone()),
        ("state", serde_text(&info.state)),
        ("reason", info.reason.clone()),
        ("warning", info.warnings.join("\n")),
        ("node", node(info).to_owned()),
        ("tools", tools),
        ("last save", info.last_save.as_ref().map(saved).unwrap_or_default()),
        ("stops", if is_running { stops } else { String::new() }),
    ]
}

fn node(info: &WorkspaceInfo) -> &str {
    info.node.as_ref().map_or("", |node| &node.name)
}

fn colour(state: WorkspaceStatus) -> Color {
    match state {
        WorkspaceStatus::Running => Color::Green,
        WorkspaceStatus::Starting | WorkspaceStatus::Stopping => Color::Yellow,
        WorkspaceStatus::Stopped => Color::Reset,
        WorkspaceStatus::Failed => Color::Red,
    }
}
