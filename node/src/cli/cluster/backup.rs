//! `fnode backup` and `fnode restore`.

use std::path::{Path, PathBuf};

use api::backup::{BackupEvent, BackupInfo, BackupRequest, BackupResult};
use comfy_table::Cell;
use daemon::backup::Repository;
use daemon::{Home, NodeError};
use hyper::Method;
use proto::ByteSize;
use serde_json::json;

use crate::cli::args::{BackupArgs, RestoreArgs};
use crate::cli::client::Client;
use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::output::time::counted;
use crate::cli::output::{Printer, say, table};
use crate::cli::settings::{Setting, SettingOrigin};
use crate::cli::submit::bundle::bar;

pub(crate) async fn backup(mut client: Client, args: &BackupArgs, output: Printer) -> Result<Exit, CliError> {
    let BackupArgs { secrets, skip_missing, keep, .. } = *args;
    let request = BackupRequest { place: place(&args.place)?, secrets, skip_missing, keep: keep.unwrap_or(0) };
    let body = serde_json::to_vec(&request).unwrap_or_default().into();
    let response = client.send_bytes(Method::POST, "/backups", "application/json", body).await?;
    let bar = bar("saving", output.is_json());
    let take = |BackupEvent { bytes_done, bytes_total, result, error }| {
        bar.set_length(bytes_total);
        bar.set_position(bytes_done);
        error.map_or(Ok(result), |error| Err(CliError::Refused(error)))
    };
    let result = client.follow(response, take).await;
    bar.finish_and_clear();
    output.print(&result?, |BackupResult { place, backup, new_bytes, removed }| {
        let saved = format!("saved backup {} to {place}, with {} of new files", backup.name, ByteSize(*new_bytes));
        let removed = (!removed.is_empty()).then(|| format!("\nremoved {}", counted(removed.len(), "older backup")));
        format!("{saved}\n{}{}", contents(backup), removed.unwrap_or_default())
    })?;
    Ok(Exit::Done)
}

pub(crate) async fn restore(dir: &Setting<PathBuf>, args: &RestoreArgs, output: Printer) -> Result<Exit, CliError> {
    let (home, failed) = (Home::new(&dir.value), |error: NodeError| CliError::Start(error.to_string()));
    let repository = Repository::open(&home, &place(&args.place)?).map_err(failed)?;
    let names = repository.names().await.map_err(failed)?;
    let start = args.from.as_deref().unwrap_or_default();
    let Some(name) = names.iter().rfind(|name| name.starts_with(start)) else {
        return Err(CliError::Start(match names.is_empty() {
            true => format!("{} has no complete backup; check the place, or make one with fnode backup", args.place),
            false => format!("{} has no backup whose name starts with {start:?}; see --list", args.place),
        }));
    };
    if args.list {
        let mut all = Vec::new();
        for name in &names {
            all.extend(repository.info(name).await.inspect_err(|error| say(&format!("fnode: warning: {error}"))));
        }
        let row = |it: &BackupInfo| {
            let counts = [it.jobs, it.files, it.missing, it.secrets].map(Cell::new);
            [Cell::new(&it.name), Cell::new(ByteSize(it.total_bytes))].into_iter().chain(counts).collect()
        };
        let titles = ["backup", "size", "jobs", "files", "missing", "secrets"];
        return output.print(&json!({"backups": all}), |_| table(&titles, all.iter().map(row))).map(|()| Exit::Done);
    }
    let info = repository.info(name).await.map_err(failed)?;
    let bar = bar(if args.check { "checking" } else { "restoring" }, output.is_json());
    let report = |done, total| {
        bar.set_length(total);
        bar.set_position(done);
    };
    let restored = daemon::backup::restore(&repository, &info, (&home, args.check), &report).await;
    bar.finish_and_clear();
    restored.map_err(failed)?;
    output.print(&info, |info| {
        let (held, to) = (contents(info), home.dir().display());
        let flag = if matches!(dir.origin, SettingOrigin::Flag(_)) { format!(" --home {to}") } else { String::new() };
        let next =
            format!("start it with: fnode{flag} start --detach\nthen let other machines join: fnode{flag} invite");
        match args.check {
            true => format!("backup {name} is intact\n{held}"),
            false => format!("restored backup {name} of cluster {} to {to}\n{held}\n{next}", info.cluster),
        }
    })?;
    Ok(Exit::Done)
}

/// Lines about what a backup has, and what it lacks.
fn contents(info: &BackupInfo) -> String {
    let (jobs, files, size) = (counted(info.jobs, "job"), counted(info.files, "file"), ByteSize(info.total_bytes));
    let secrets = if info.secrets == 0 { "no secrets".to_owned() } else { counted(info.secrets, "unencrypted secret") };
    let text = format!("it has {jobs}, {files} ({size}) and {secrets}");
    match info.missing {
        0 => text,
        count => format!(
            "{text}\nit lacks {count} of the files and directories that records name: no reachable node had them"
        ),
    }
}

/// An address stays as it is. A path becomes absolute, because the node has another working directory.
fn place(text: &str) -> Result<String, CliError> {
    let place = if text.contains("://") {
        text.to_owned()
    } else if text.starts_with('~') || text.split('/').next().is_some_and(|first| first.contains(':')) {
        let remedy = "write a whole path of this machine, or s3://BUCKET/PREFIX; mount the disk of another host first";
        return Err(CliError::usage(format!("{text:?} is neither a directory nor an object store"), remedy));
    } else if Path::new(text).is_file() {
        return Err(CliError::usage(format!("{text} is a file"), "write the directory of the backups"));
    } else {
        let path = std::path::absolute(text).map_err(|_| CliError::usage("the place is empty", "write a directory"))?;
        let real = |part: &Path| Some(part.canonicalize().ok()?.join(path.strip_prefix(part).ok()?));
        format!("file://{}", path.ancestors().find_map(real).unwrap_or_default().display())
    };
    objects::Place::parse(&place).map(|_| place).map_err(CliError::Wrong)
}
