//! `fnode restore`: reads a backup without a running node.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use api::backup::BackupInfo;
use comfy_table::Cell;
use daemon::backup::{ExtractedItem, OnProgress, OpenBackup, Repository, RestoreOptions, RestoreReport};
use daemon::{Home, NodeError};
use proto::ByteSize;
use proto::version::AssetKind;
use serde_json::{Value, json};

use cli::args::RestoreArgs;
use cli::cluster::backup::{contents, listed, place};
use cli::exit::Exit;
use cli::interruptible;
use cli::output::{Printer, say, table};
use cli::settings::{Setting, SettingOrigin};
use client::error::ClientError;
use client::fetch::place::{Aside, check_free};
use client::report::bar;
use client::report::counted;

/// The result of `fnode restore`.
struct RestoreOutput {
    json: Value,
    text: String,
    lacks_files: bool,
}

fn failed(error: NodeError) -> ClientError {
    ClientError::Start(error.to_string())
}

pub(crate) async fn restore(dir: &Setting<PathBuf>, args: &RestoreArgs, output: Printer) -> Result<Exit, ClientError> {
    args.to.as_deref().map_or(Ok(()), check_free)?;
    let bar = bar(if args.check { "checking" } else { "restoring" }, output.is_json() || args.list);
    let same = bar.clone();
    let on_wait = Box::new(move |why| same.suspend(|| say(&format!("fnode: {why}"))));
    let repository = Repository::open(&Home::new(&dir.value), &place(&args.place)?).map_err(failed)?;
    let repository = repository.with_retries(args.retry_for, on_wait);
    let names = repository.names().await.map_err(failed)?;
    let start = args.from.as_deref().unwrap_or_default();
    let Some(name) = names.iter().rfind(|name| name.starts_with(start)) else {
        return Err(ClientError::Start(match names.is_empty() {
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
        return output.finish(&json!({"backups": all}), |_| table(&titles, all.iter().map(row)));
    }
    let info = repository.info(name).await.map_err(failed)?;
    let report = |done, total| {
        bar.set_length(total);
        bar.set_position(done);
    };
    let work = async {
        match &args.to {
            Some(dest) => extract((&repository, &info), args, dest, &report).await,
            None if args.check => check((&repository, &info), args, &report).await,
            None => restore_cluster((&repository, &info), args, dir, &report).await,
        }
    };
    // Ctrl-C must remove the temporary directories.
    let done = interruptible(work).await;
    bar.finish_and_clear();
    let Some(done) = done else { return Ok(Exit::Interrupted) };
    let RestoreOutput { json, text, lacks_files } = done?;
    output.print(&json, |_| text)?;
    Ok(if lacks_files { Exit::Incomplete } else { Exit::Done })
}

/// Reads the records of a backup into a private directory below `parent`, for the duration of `work`.
async fn with_records<T>(
    (repository, info): (&Repository, &BackupInfo),
    parent: &Path,
    work: impl AsyncFnOnce(&OpenBackup<'_>) -> Result<T, NodeError>,
) -> Result<T, ClientError> {
    let dir = tempfile::Builder::new().prefix("fnode-").permissions(Permissions::from_mode(0o700)).tempdir_in(parent);
    let remedy = "free some space, or choose another directory with --to or TMPDIR";
    let dir = dir.map_err(|source| ClientError::File { verb: "write to", path: parent.to_owned(), source, remedy })?;
    let read = async {
        let backup = OpenBackup::open(repository, info, dir.path()).await?;
        let result = work(&backup).await;
        backup.store.close().await;
        result
    };
    read.await.map_err(failed)
}

async fn extract(
    from: (&Repository, &BackupInfo),
    args: &RestoreArgs,
    dest: &Path,
    report: OnProgress<'_>,
) -> Result<RestoreOutput, ClientError> {
    let aside = Aside::new(dest)?;
    let root = aside.files();
    let copy = async |backup: &OpenBackup<'_>| {
        let item = match (&args.job, &args.dataset, &args.model) {
            (Some(job), ..) => backup.find_job(job)?,
            (_, Some(dataset), _) => backup.find_version(AssetKind::Dataset, dataset)?,
            (.., model) => server::find_model_in_backup(backup, model.as_deref().unwrap_or_default()).await?,
        };
        backup.extract(item, &root, args.skip_missing, report).await
    };
    let ExtractedItem { item, files, total_bytes, affected } =
        with_records(from, root.parent().unwrap_or(&root), copy).await?;
    aside.move_to(dest)?;
    let (backup, dir, count, size) =
        (&from.1.name, dest.display().to_string(), counted(files, "file"), ByteSize(total_bytes));
    Ok(RestoreOutput {
        text: format!(
            "copied {count}, {size} of {item} from backup {backup} to {dir}{}",
            listed("it lacks", &affected)
        ),
        json: json!({
            "backup": backup, "item": item, "dir": dir, "files": files, "total_bytes": total_bytes, "affected": affected,
        }),
        lacks_files: !affected.is_empty(),
    })
}

async fn check(
    from: (&Repository, &BackupInfo),
    args: &RestoreArgs,
    report: OnProgress<'_>,
) -> Result<RestoreOutput, ClientError> {
    let verify = async |backup: &OpenBackup<'_>| daemon::backup::check(backup, args.skip_missing, report).await;
    let found = with_records(from, &std::env::temp_dir(), verify).await?;
    let state = if found.damaged.is_empty() { "intact" } else { "damaged" };
    Ok(summary(&format!("backup {} is {state}", from.1.name), from.1, &found, false))
}

async fn restore_cluster(
    (repository, info): (&Repository, &BackupInfo),
    args: &RestoreArgs,
    dir: &Setting<PathBuf>,
    report: OnProgress<'_>,
) -> Result<RestoreOutput, ClientError> {
    let (home, options) =
        (Home::new(&dir.value), RestoreOptions { skip_missing: args.skip_missing, paused: args.paused });
    let found = daemon::backup::restore(repository, info, (&home, options), report).await.map_err(failed)?;
    let to = home.dir().display();
    let flag = if matches!(dir.origin, SettingOrigin::Flag(_)) { format!(" --home {to}") } else { String::new() };
    let title = format!("restored backup {} of cluster {} to {to}", info.name, info.cluster);
    let mut output = summary(&title, info, &found, args.paused);
    output.text +=
        &format!("\nstart it with: fnode{flag} start --detach\nthen let other machines join: fnode{flag} invite");
    Ok(output)
}

fn summary(title: &str, info: &BackupInfo, found: &RestoreReport, is_paused: bool) -> RestoreOutput {
    let RestoreReport { damaged, affected, schedules, pools } = found;
    let of_schedules = match is_paused {
        true => "these schedules are paused until fnode schedule resume NAME",
        false => "these schedules fire when the restored node starts, unless it is restored with --paused",
    };
    let lists = [
        listed("these files of the place are missing or damaged", damaged),
        listed("a restore therefore lacks", affected),
        listed(of_schedules, schedules),
        listed("these pools start no machines until they are added again, after fnode pool remove NAME --force", pools),
    ];
    let mut json = json!(BackupInfo { affected: [&info.affected[..], affected].concat(), ..info.clone() });
    for (name, list) in [("damaged", damaged), ("schedules", schedules), ("pools", pools)] {
        json[name] = json!(list);
    }
    json["paused"] = is_paused.into();
    let text = format!("{title}\n{}{}", contents(info), lists.concat());
    RestoreOutput { json, text, lacks_files: info.missing > 0 || !damaged.is_empty() }
}
