//! `fnode backup`, and the texts that it shares with `fnode restore`.

use std::path::Path;

use api::backup::{BackupEvent, BackupInfo, BackupRequest, BackupResult};
use hyper::Method;
use proto::ByteSize;

use crate::args::BackupArgs;
use crate::exit::Exit;
use crate::output::{Printer, say};
use client::Client;
use client::error::ClientError;
use client::report::bar;
use client::report::counted;

/// Maximum number of lines in a list of lacking files. `--json` has all.
const LINES_SHOWN: usize = 100;

pub(crate) async fn backup(mut client: Client, args: &BackupArgs, output: Printer) -> Result<Exit, ClientError> {
    let BackupArgs { secrets, skip_missing, keep, .. } = *args;
    let retry_for_s = args.retry_for.map(|time| time.as_secs());
    let request =
        BackupRequest { place: place(&args.place)?, secrets, skip_missing, keep: keep.unwrap_or(0), retry_for_s };
    let body = serde_json::to_vec(&request).unwrap_or_default().into();
    let response = client.send_bytes(Method::POST, "/backups", "application/json", body).await?;
    let bar = bar("saving", output.is_json());
    let take = |BackupEvent { bytes_done, bytes_total, waiting, result, error }| {
        if let Some(why) = waiting {
            bar.suspend(|| say(&format!("fnode: {why}")));
            return Ok(None);
        }
        bar.set_length(bytes_total);
        bar.set_position(bytes_done);
        error.map_or(Ok(result), |error| Err(ClientError::Refused(error)))
    };
    let result = client.follow(response, take).await;
    bar.finish_and_clear();
    let result = result?;
    output.print(&result, |BackupResult { place, backup, new_bytes, removed }| {
        let saved = format!("saved backup {} to {place}, with {} of new files", backup.name, ByteSize(*new_bytes));
        let removed = (!removed.is_empty()).then(|| format!("\nremoved {}", counted(removed.len(), "older backup")));
        format!("{saved}\n{}{}", contents(backup), removed.unwrap_or_default())
    })?;
    Ok(if result.backup.missing > 0 { Exit::Incomplete } else { Exit::Done })
}

/// A new line with the title, and the indented lines. Empty if there are none.
pub fn listed(title: &str, lines: &[String]) -> String {
    let (shown, rest) = lines.split_at(lines.len().min(LINES_SHOWN));
    let more = if rest.is_empty() { String::new() } else { format!("\n  and {} more; see --json", rest.len()) };
    if lines.is_empty() { String::new() } else { format!("\n{title}:\n  {}{more}", shown.join("\n  ")) }
}

/// Lines about what a backup has, and what it lacks.
pub fn contents(info: &BackupInfo) -> String {
    let (jobs, files, size) = (counted(info.jobs, "job"), counted(info.files, "file"), ByteSize(info.total_bytes));
    let secrets = if info.secrets == 0 { "no secrets".to_owned() } else { counted(info.secrets, "unencrypted secret") };
    let text = format!("it has {jobs}, {files} ({size}) and {secrets}");
    match info.missing {
        0 => text,
        count => format!(
            "{text}\nit lacks {count} of the files and directories that records name: no reachable node had them{}",
            listed("this affects", &info.affected)
        ),
    }
}

/// An address stays as it is. A path becomes absolute, because the node has another working directory.
pub fn place(text: &str) -> Result<String, ClientError> {
    let place = if text.contains("://") {
        text.to_owned()
    } else if text.starts_with('~') || text.split('/').next().is_some_and(|first| first.contains(':')) {
        let remedy = "write a whole path of this machine, or s3://BUCKET/PREFIX; mount the disk of another host first";
        return Err(ClientError::usage(format!("{text:?} is neither a directory nor an object store"), remedy));
    } else if Path::new(text).is_file() {
        return Err(ClientError::usage(format!("{text} is a file"), "write the directory of the backups"));
    } else {
        let path =
            std::path::absolute(text).map_err(|_| ClientError::usage("the place is empty", "write a directory"))?;
        let real = |part: &Path| Some(part.canonicalize().ok()?.join(path.strip_prefix(part).ok()?));
        format!("file://{}", path.ancestors().find_map(real).unwrap_or_default().display())
    };
    proto::model::place::Place::parse(&place).map(|_| place).map_err(ClientError::Wrong)
}
