//! `fnode env`: shows and removes the Python environments of jobs.

use api::environment::{
    EnvironmentCopy, EnvironmentDetails, EnvironmentGcRequest, EnvironmentList, EnvironmentSummary, EnvironmentsRemoved,
};
use comfy_table::Cell;
use proto::ByteSize;

use super::args::{EnvCommand, EnvGcArgs};
use super::exit::Exit;
use super::output::{Printer, fields, table};
use crate::output::question::confirmed;
use crate::output::time::{ago, now_unix_ms};
use client::error::ClientError;
use client::report::counted;
use client::{Client, segment};

/// Number of names in a row of the list.
const NODES_SHOWN: usize = 4;

pub(crate) async fn env(mut client: Client, command: EnvCommand, output: Printer) -> Result<Exit, ClientError> {
    match command {
        EnvCommand::List => output.print(&client.get("/environments").await?, list)?,
        EnvCommand::Show { id } => {
            output.print(&client.get(&format!("/environments/{}", segment(&id))).await?, show)?
        }
        EnvCommand::Gc(args) => output.print(&gc(&mut client, &args).await?, removed)?,
    }
    Ok(Exit::Done)
}

async fn gc(client: &mut Client, args: &EnvGcArgs) -> Result<EnvironmentsRemoved, ClientError> {
    let request = |dry_run| EnvironmentGcRequest { older_than_s: args.older_than.map(|age| age.as_secs()), dry_run };
    if !args.dry_run && !args.yes {
        let would: EnvironmentsRemoved = client.post("/environments/gc", &request(true)).await?;
        let last = would.environments.iter().filter(|one| !one.is_portable).count();
        let warning = format!("{} could not be copied back from another node", counted(last, "environment"));
        if last > 0 && !confirmed(&format!("{warning}. Remove all the same?"))? {
            return Err(ClientError::usage(
                format!("nothing was removed: {warning}"),
                "use --yes if an index can be reached",
            ));
        }
    }
    client.post("/environments/gc", &request(args.dry_run)).await
}

fn since(unix_ms: u64) -> String {
    format!("{} ago", ago(unix_ms, now_unix_ms()))
}

fn yes_or_no(is_true: bool) -> String {
    if is_true { "yes" } else { "no" }.to_owned()
}

fn rows(environments: &[EnvironmentSummary], nodes_title: &str) -> String {
    let row = |one: &EnvironmentSummary| {
        let nodes = if one.nodes.len() > NODES_SHOWN { counted(one.nodes.len(), "node") } else { one.nodes.join(", ") };
        let (packages, size) = (one.packages.to_string(), ByteSize(one.bytes).to_string());
        let (used, offline) = (since(one.used_unix_ms), yes_or_no(one.is_portable));
        [&one.id, &one.requirements, &one.python, &one.user, &packages, &size, &used, &offline, &nodes]
            .map(Cell::new)
            .into()
    };
    let header = ["id", "requirements", "python", "user", "packages", "size", "used", "offline", nodes_title];
    table(&header, environments.iter().map(row))
}

fn list(all: &EnvironmentList) -> String {
    let mut text = if all.environments.is_empty() {
        "there are no environments; a job gets one if its directory has a requirements.txt".to_owned()
    } else {
        rows(&all.environments, "nodes")
    };
    if !all.silent.is_empty() {
        text += &format!("\nthese nodes did not answer: {}", all.silent.join(", "));
    }
    text
}

fn show(details: &EnvironmentDetails) -> String {
    let one = &details.environment;
    let head = fields(&[
        ("environment", one.id.clone()),
        ("requirements", one.requirements.clone()),
        ("platform", one.platform.clone()),
        ("user", one.user.clone()),
        ("offline", yes_or_no(one.is_portable)),
    ]);
    let row = |copy: &EnvironmentCopy| {
        let source = if copy.copied_from.is_empty() { copy.tool.clone() } else { format!("node {}", copy.copied_from) };
        let travels = if copy.obstacle.is_empty() { "yes".to_owned() } else { format!("no: {}", copy.obstacle) };
        let (size, made, used) =
            (ByteSize(copy.bytes).to_string(), since(copy.built_unix_ms), since(copy.used_unix_ms));
        [&copy.node, &copy.python, &source, &size, &made, &used, &travels].map(Cell::new).into()
    };
    let copies = table(&["node", "python", "from", "size", "made", "used", "travels"], details.copies.iter().map(row));
    format!("{head}\n{copies}\n\n{}", details.packages.join("\n"))
}

fn removed(result: &EnvironmentsRemoved) -> String {
    let verb = if result.dry_run { "would remove" } else { "removed" };
    let size = ByteSize(result.environments.iter().map(|one| one.bytes).sum());
    let line = format!("{verb} {} ({size})", counted(result.environments.len(), "environment"));
    if result.environments.is_empty() { line } else { format!("{line}\n{}", rows(&result.environments, "still on")) }
}
