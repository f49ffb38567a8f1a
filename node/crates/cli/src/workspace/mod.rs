//! `fnode workspace …`. `start.rs` makes the request for a start, and `describe.rs` has the texts.

mod describe;
mod start;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use api::blob::Outputs;
use api::error::ErrorCode;
use api::workspace::{
    KeepWorkspaceRequest, MoveWorkspaceRequest, WorkspaceDetails, WorkspaceInfo, WorkspaceLink, WorkspaceLinkRequest,
    WorkspaceStatus, Workspaces,
};
use proto::ByteSize;
use proto::directory::private::PRIVATE_FILE;
use proto::workspace::{DISK_FULL, SAVE_FAILED};

use super::args::{LogsArgs, WorkspaceCommand};
use super::exit::Exit;
use super::output::{Printer, print_done, say};
use super::page;
use crate::follow;
use client::error::ClientError;
use client::fetch::place;
use client::report::counted;
use client::{Client, query, segment};

/// Time after which a waiting command says what it waits for.
const EXPLAIN_AFTER: Duration = Duration::from_secs(2);
const LOOK_EVERY: (Duration, Duration) = (Duration::from_millis(40), Duration::from_secs(1));

pub(super) async fn workspace(
    mut client: Client,
    command: WorkspaceCommand,
    output: Printer,
) -> Result<Exit, ClientError> {
    match command {
        WorkspaceCommand::Start(args) => start::start(client, &args, output).await,
        WorkspaceCommand::List { of } => {
            let filter = of.query(&mut client, &[]).await?;
            let all: Workspaces = client.get(&format!("/workspaces{filter}")).await?;
            output.finish(&all, |all| describe::list(&all.workspaces, output))
        }
        WorkspaceCommand::Show(workspace) => {
            let details: WorkspaceDetails = client.get(&route(&workspace.name, "")).await?;
            output.finish(&details, |details| describe::overview(details, output))
        }
        WorkspaceCommand::Open { workspace, tool, print } => {
            let link = link(&mut client, &workspace.name, tool.unwrap_or_default()).await?;
            output.print(&link, |link| link.url.clone())?;
            open(&client, &link, print, output);
            Ok(Exit::Done)
        }
        WorkspaceCommand::Stop(workspace) => {
            let details = client.post(&route(&workspace.name, "/stop"), &()).await?;
            finish(&mut client, details, |info| info.state == WorkspaceStatus::Stopping, why_not_stopped, output).await
        }
        WorkspaceCommand::Save(workspace) => {
            let details = client.post(&route(&workspace.name, "/saves"), &()).await?;
            finish(&mut client, details, |info| info.is_saving, why_not_saved, output).await
        }
        WorkspaceCommand::Keep { workspace, seconds } => {
            let request = KeepWorkspaceRequest { for_s: seconds };
            let details = client.post(&route(&workspace.name, "/keep"), &request).await?;
            finish(&mut client, details, |_| false, |_| None, output).await
        }
        WorkspaceCommand::Move { workspace, node } => {
            let request = MoveWorkspaceRequest { node: node.unwrap_or_default() };
            let details = client.post(&route(&workspace.name, "/move"), &request).await?;
            finish(&mut client, details, is_starting, why_not_moved, output).await
        }
        WorkspaceCommand::Logs { workspace, follow } => {
            let details: WorkspaceDetails = client.get(&route(&workspace.name, "")).await?;
            let logs = LogsArgs { rank: 0, job: details.workspace.job, follow, since: None, tail: None, attempt: None };
            follow::logs(client, &logs, output).await
        }
        WorkspaceCommand::Get { workspace, from, to } => {
            let to = to.unwrap_or_else(|| PathBuf::from(&workspace.name));
            copy(client, &workspace.name, from.unwrap_or_default(), to, output).await
        }
        WorkspaceCommand::Remove { workspace, yes } => remove(client, &workspace.name, yes, output).await,
    }
}

fn route(name: &str, rest: &str) -> String {
    format!("/workspaces/{}{rest}", segment(name))
}

fn is_starting(info: &WorkspaceInfo) -> bool {
    info.state == WorkspaceStatus::Starting
}

fn has_warning(info: &WorkspaceInfo, beginning: &str) -> bool {
    info.warnings.iter().any(|warning| warning.starts_with(beginning))
}

fn why_not_saved(info: &WorkspaceInfo) -> Option<&'static str> {
    if has_warning(info, DISK_FULL) {
        return Some("waits for room on the disk of its node; free some space there");
    }
    has_warning(info, SAVE_FAILED).then_some("has changes that are not saved; see the warning")
}

fn why_not_stopped(info: &WorkspaceInfo) -> Option<&'static str> {
    let runs = matches!(info.state, WorkspaceStatus::Starting | WorkspaceStatus::Running);
    runs.then_some("was started or moved by another request meanwhile; stop it again").or(why_not_saved(info))
}

fn why_not_moved(info: &WorkspaceInfo) -> Option<&'static str> {
    let is_stopped = matches!(info.state, WorkspaceStatus::Stopping | WorkspaceStatus::Stopped);
    is_stopped.then_some("was stopped by another request meanwhile; start it again").or(why_not_saved(info))
}

/// Asks again while `goes_on` is true. A full disk ends the wait, because only a person can change that.
async fn wait(
    client: &mut Client,
    mut details: WorkspaceDetails,
    goes_on: fn(&WorkspaceInfo) -> bool,
    output: Printer,
) -> Result<WorkspaceDetails, ClientError> {
    let (began, mut said) = (Instant::now(), String::new());
    while goes_on(&details.workspace) && !has_warning(&details.workspace, DISK_FULL) {
        let info = &details.workspace;
        if is_starting(info) && began.elapsed() >= EXPLAIN_AFTER && info.reason != said && !output.is_json() {
            said.clone_from(&info.reason);
            say(&format!("fnode: workspace {} is starting: {said}", info.name));
        }
        tokio::time::sleep((began.elapsed() / 10).clamp(LOOK_EVERY.0, LOOK_EVERY.1)).await;
        details = client.get(&route(&info.name, "")).await?;
    }
    Ok(details)
}

/// Waits, and prints the workspace. `why_not` gives the reason if the command had no effect.
async fn finish(
    client: &mut Client,
    details: WorkspaceDetails,
    goes_on: fn(&WorkspaceInfo) -> bool,
    why_not: fn(&WorkspaceInfo) -> Option<&'static str>,
    output: Printer,
) -> Result<Exit, ClientError> {
    let was_waiting = goes_on(&details.workspace);
    let details = wait(client, details, goes_on, output).await?;
    output.print(&details, |details| describe::summary(&details.workspace, output))?;
    if let Some(why) = why_not(&details.workspace) {
        say(&format!("fnode: workspace {} {why}", details.workspace.name));
        return Ok(Exit::Failed);
    }
    Ok(if was_waiting && details.workspace.state == WorkspaceStatus::Failed { Exit::Failed } else { Exit::Done })
}

async fn link(client: &mut Client, name: &str, tool: String) -> Result<WorkspaceLink, ClientError> {
    client.post(&route(name, "/links"), &WorkspaceLinkRequest { user: client::named_user(), tool }).await
}

fn open(client: &Client, link: &WorkspaceLink, only_prints: bool, output: Printer) {
    if output.is_json() {
        // The JSON contains everything.
    } else if only_prints {
        say("fnode: the link works once, within 10 minutes");
    } else if page::has_display() {
        // If this fails, the user can still open the printed link.
        let _ = page::open_browser(client.home(), &link.url);
    } else {
        let port = link.url.split('/').nth(2).and_then(|host| host.rsplit(':').next()).unwrap_or_default();
        let system = rustix::system::uname();
        let tunnel = format!("ssh -N -L {port}:127.0.0.1:{port} {}", system.nodename().to_string_lossy());
        say(&format!("fnode: the link works once; for a browser on another machine, first run there: {tunnel}"));
    }
}

async fn copy(mut client: Client, name: &str, save: String, to: PathBuf, output: Printer) -> Result<Exit, ClientError> {
    place::check_free(&to)?;
    if save.is_empty() {
        let details = client.post(&route(name, "/saves"), &()).await?;
        for warning in wait(&mut client, details, |info| info.is_saving, output).await?.workspace.warnings {
            say(&format!("fnode: {warning}"));
        }
    }
    let path = route(name, &format!("/files{}", query(&[("save", save)])));
    let mut files: Outputs = loop {
        match client.get(&path).await {
            Err(error) if error.has_code(ErrorCode::Busy) => {}
            files => break files?,
        }
    };
    let modes = match files.files.iter().find(|file| file.path == PRIVATE_FILE) {
        Some(list) => {
            crate::jobs::get::Modes::of_private_files(&mut client, &format!("/blobs/{}", list.content)).await?
        }
        None => crate::jobs::get::Modes::default(),
    };
    files.files.retain(|file| !file.path.starts_with(".venv/") && file.path != PRIVATE_FILE);
    files.total_bytes = files.files.iter().map(|file| file.size_bytes).sum();
    client::fetch::copy(&mut client, &files, client::fetch::WantedFiles::default(), &to, output.is_json())
        .await?
        .move_to(&to)?;
    modes.apply(&to, &files, &[]);
    let (count, size, dir) = (files.files.len(), ByteSize(files.total_bytes), to.display().to_string());
    let got = serde_json::json!({ "workspace": name, "dir": dir, "files": count, "total_bytes": size.0 });
    output.finish(&got, |_| format!("copied {}, {size} of workspace {name} to {dir}", counted(count, "file")))
}

async fn remove(mut client: Client, name: &str, is_sure: bool, output: Printer) -> Result<Exit, ClientError> {
    let _: WorkspaceDetails = client.get(&route(name, "")).await?;
    if !is_sure && !crate::output::question::confirmed(&format!("Delete all files and saves of workspace {name}?"))? {
        return Err(ClientError::usage(format!("this would delete all files of workspace {name}"), "add --yes"));
    }
    print_done(&client.delete(&route(name, "")).await?, output)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_fails_if_another_request_or_a_full_disk_takes_its_effect() {
        let info = |state: &str, warnings: &[&str]| -> WorkspaceInfo {
            let json = serde_json::json!({
                "name": "w", "project": "p", "user": "ada", "state": state, "reason": "", "warnings": warnings,
                "job": "", "cpu_milli": 0, "memory_bytes": 0, "gpus": 0, "idle_s": 0, "tools": [],
                "created_unix_ms": 0, "is_saving": false,
            });
            serde_json::from_value(json).unwrap()
        };
        assert_eq!((why_not_stopped(&info("stopped", &[])), why_not_moved(&info("running", &[]))), (None, None));
        assert!(why_not_stopped(&info("starting", &[])).unwrap().contains("stop it again"));
        assert!(why_not_moved(&info("stopped", &[])).unwrap().contains("start it again"));
        assert!(why_not_stopped(&info("stopping", &[DISK_FULL])).unwrap().contains("disk"));
        assert!(why_not_saved(&info("running", &[SAVE_FAILED])).is_some());
    }
}
