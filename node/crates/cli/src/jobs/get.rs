//! `fnode job get`: copies the files of a job to a directory. The files are written to a temporary directory first, so
//! a file with the requested name is always complete. This file copies stored files, and `get_live.rs` those of a
//! running job.

use std::fs;
use std::path::{Path, PathBuf};

use indicatif::ProgressBar;
use proto::ByteSize;
use proto::directory::{FETCHED_MARK, MODES_FILE, is_in_repository, is_metadata_file};
use serde::Serialize;

use super::download::{write, write_small};
use super::find_job::find_job;
use super::get_live::{self, LiveCopy};
use super::job_files::{JobFiles, RESTARTS_MAX, list, restarts_too_often};
use super::merge::Merge;
pub(crate) use super::modes::Modes;
use crate::args::GetArgs;
use crate::client::restarts::RestartWait;
use crate::client::{Client, query, segment};
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::place::{Aside, check_free, file_error};
use crate::output::time::counted;
use crate::output::{Printer, clean, say};
use crate::submit::bundle::bar;
use api::blob::{BlobCheck, FetchEvent, OutputFile, OutputKind, Outputs};
use api::error::ErrorCode;
use api::job::JobDetails;

/// The output of the command.
#[derive(Serialize)]
pub(crate) struct Got {
    job: String,
    dir: String,
    files: usize,
    total_bytes: u64,
    /// Submitted files that the job removed.
    removed: Vec<String>,
    /// The running attempt whose files these are. `None` for stored files.
    attempt: Option<String>,
    /// The paths at which the user's own version was kept.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    conflicts: Vec<String>,
}

impl Got {
    /// Empty if the job has changed nothing.
    pub(crate) fn summary(&self) -> String {
        let written = (self.files > 0)
            .then(|| format!("; wrote {}, {}", counted(self.files, "file"), ByteSize(self.total_bytes)));
        written
            .into_iter()
            .chain((!self.removed.is_empty()).then(|| format!("; removed {}", self.removed.len())))
            .collect()
    }
}

/// Which stored files of a job are meant.
#[derive(Clone, Copy, Default)]
pub struct WantedFiles<'a> {
    /// The submitted files, too.
    pub whole: bool,
    /// Only the submitted files, as they were sent.
    pub submitted: bool,
    pub artifacts: bool,
    /// Empty for the result of the job.
    pub attempt: &'a str,
}

impl WantedFiles<'_> {
    fn of(args: &GetArgs) -> WantedFiles<'_> {
        WantedFiles {
            whole: args.whole || !args.paths.is_empty(),
            submitted: args.submitted,
            artifacts: !args.submitted && args.attempt.is_none(),
            attempt: args.attempt.as_deref().unwrap_or_default(),
        }
    }

    fn query(self) -> String {
        let flag = |is_set| if is_set { "1" } else { "" }.to_owned();
        query(&[
            ("whole", flag(self.whole)),
            ("submitted", flag(self.submitted)),
            ("artifacts", flag(self.artifacts)),
            ("attempt", self.attempt.to_owned()),
        ])
    }
}

pub(crate) async fn get(mut client: Client, args: &GetArgs, output: Printer) -> Result<Exit, CliError> {
    let id = find_job(&mut client, &args.job).await?;
    for _ in 0..RESTARTS_MAX {
        // The temporary directory is removed at Ctrl-C.
        let Some(got) = crate::jobs::follow::interruptible(get_once(&mut client, &id, args, output.is_json())).await
        else {
            return Ok(Exit::Interrupted);
        };
        let Some(got) = got? else { continue };
        return output.finish(&got, |got| {
            let (files, size) = (counted(got.files, "file"), ByteSize(got.total_bytes));
            let state = if got.attempt.is_some() { "running " } else { "" };
            format!("copied {files}, {size} of {state}job {} to {}", got.job, got.dir)
        });
    }
    Err(restarts_too_often(&id))
}

/// `None` if the attempt has ended meanwhile. Nothing is kept then, so that files of two states are not mixed.
async fn get_once(client: &mut Client, id: &str, args: &GetArgs, is_quiet: bool) -> Result<Option<Got>, CliError> {
    if args.submitted {
        return get_submitted(client, id, args, is_quiet).await.map(Some);
    }
    if let Some(merge) = merge_for(client, id, args).await? {
        return bring_back(client, id, merge, is_quiet).await.map(Some);
    }
    if args.paths.is_empty() {
        match outputs(client, id, WantedFiles::of(args), is_quiet).await {
            Err(error) if error.has_code(ErrorCode::Conflict) => {}
            outputs => return get_stored(client, outputs?, args, is_quiet).await.map(Some),
        }
    }
    let listed = list(client, id, &args.paths, args.paths.is_empty() && !args.whole).await?;
    if let Some(attempt) = &listed.attempt {
        let dest = destination(&listed.job, args)?;
        let JobDetails { line, .. } = client.get(&format!("/jobs/{}", segment(id))).await?;
        if line.waits_for_storage {
            say(&format!("fnode: {}", clean(&line.reason, &[])));
        }
        let copy = get_live::copy(client, &listed, attempt, &dest, is_quiet).await?;
        let Some(LiveCopy { aside, files, total_bytes }) = copy else { return Ok(None) };
        let conflicts = deliver(client, id, aside, listed.files.iter().map(|it| it.file.path.as_str()), args).await?;
        let JobFiles { job, attempt, .. } = listed;
        return Ok(Some(Got {
            job,
            dir: dest.display().to_string(),
            files,
            total_bytes,
            removed: Vec::new(),
            attempt,
            conflicts,
        }));
    }
    if args.paths.is_empty() {
        let outputs = outputs(client, id, WantedFiles::of(args), is_quiet).await?;
        return get_stored(client, outputs, args, is_quiet).await.map(Some);
    }
    let JobFiles { job, total_bytes, files, .. } = listed;
    let files = files.into_iter().map(|entry| entry.file).collect();
    for path in &args.paths {
        fetch_to_node(client, &job, &query(&[("path", path.clone())]), is_quiet).await?;
    }
    let outputs = Outputs { job, manifest: String::new(), total_bytes, files, removed: Vec::new() };
    get_stored(client, outputs, args, is_quiet).await.map(Some)
}

async fn get_submitted(client: &mut Client, id: &str, args: &GetArgs, is_quiet: bool) -> Result<Got, CliError> {
    destination(id, args)?;
    let mut sent = outputs(client, id, WantedFiles::of(args), is_quiet).await?;
    let is_below = |file: &OutputFile, path: &str| {
        let path = Path::new(path);
        Path::new(&file.path).starts_with(path.strip_prefix(".").unwrap_or(path))
    };
    if let Some(path) = args.paths.iter().find(|path| !sent.files.iter().any(|file| is_below(file, path))) {
        return Err(CliError::usage(format!("job {id} was submitted without {path}"), "name no PATH to get all files"));
    }
    let is_wanted = |file: &OutputFile| args.paths.is_empty() || args.paths.iter().any(|path| is_below(file, path));
    sent.files.retain(is_wanted);
    get_stored(client, sent, args, is_quiet).await
}

async fn get_stored(
    client: &mut Client,
    mut outputs: Outputs,
    args: &GetArgs,
    is_quiet: bool,
) -> Result<Got, CliError> {
    let dest = destination(&outputs.job, args)?;
    let modes = Modes::of(client, &outputs, args).await?;
    outputs.files.retain(|file| !is_metadata_file(&file.path));
    outputs.total_bytes = outputs.files.iter().map(|file| file.size_bytes).sum();
    let aside = copy(client, &outputs, WantedFiles::of(args), &dest, is_quiet).await?;
    let conflicts = deliver(client, &outputs.job, aside, outputs.files.iter().map(|it| it.path.as_str()), args).await?;
    modes.apply(&dest, &outputs, &conflicts);
    let Outputs { job, files, total_bytes, removed, .. } = outputs;
    Ok(Got { job, dir: dest.display().to_string(), files: files.len(), total_bytes, removed, attempt: None, conflicts })
}

/// Moves copied files to their destination. Returns the paths at which the user's edits were kept.
async fn deliver<'a>(
    client: &mut Client,
    id: &str,
    aside: Aside,
    paths: impl Iterator<Item = &'a str>,
    args: &GetArgs,
) -> Result<Vec<String>, CliError> {
    let (dest, mut conflicts) = (destination(id, args)?, Vec::new());
    if args.to.is_none() {
        fs::write(aside.files().join(FETCHED_MARK), "").map_err(|error| file_error(&dest, error))?;
    } else if check_free(&dest).is_err() {
        let job = client.get(&format!("/jobs/{}", segment(id))).await?;
        let mut merge = Merge::new(client, &job, &dest, None).await?;
        aside.make_durable(&dest)?;
        merge.protect(paths, &aside).map_err(|error| file_error(&dest, error))?;
        conflicts = merge.conflicts;
    }
    aside.move_to(&dest).map(|()| conflicts)
}

/// `None` unless all changes of the job are wanted in the directory that was submitted.
async fn merge_for(client: &mut Client, id: &str, args: &GetArgs) -> Result<Option<Merge>, CliError> {
    let wants_changes = args.paths.is_empty() && !args.whole && args.attempt.is_none();
    let dest = args.to.as_deref().filter(|dest| wants_changes && dest.is_dir() && check_free(dest).is_err());
    let Some(full) = dest.and_then(|dest| dest.canonicalize().ok()) else { return Ok(None) };
    let job: JobDetails = client.get(&format!("/jobs/{}", segment(id))).await?;
    // The user may stand where the command has started.
    let below = job
        .options
        .iter()
        .find_map(|word| word.strip_prefix("--chdir="))
        .filter(|below| full.ends_with(below) && !full.join(below).is_dir());
    let root = below.and_then(|below| full.ancestors().nth(below.split('/').count())).or(dest).unwrap_or(&full);
    let merge = Merge::new(client, &job, root, None).await?;
    let is_submitted = merge.is_submitted_directory()
        && crate::submit::directories::of_job(&job.line.id)
            .is_none_or(|dir| root.canonicalize().is_ok_and(|it| it == dir));
    if job.line.array.is_some() || !(is_submitted || dest == Some(Path::new("."))) {
        return Ok(None);
    }
    if !job.line.state.is_final() {
        return Err(CliError::usage(
            format!("job {id} has not ended"),
            "wait for it, name a PATH, or choose a new directory with --to",
        ));
    }
    Ok(Some(merge))
}

/// What a job that has ended has changed. The daemon has fetched these files.
pub(crate) async fn changes(client: &mut Client, id: &str, is_quiet: bool) -> Result<Outputs, CliError> {
    match outputs(client, id, WantedFiles::default(), is_quiet).await {
        // The job may only have removed files.
        Err(error) if error.has_code(ErrorCode::NotFound) => client.get(&format!("/jobs/{}/files", segment(id))).await,
        all => all,
    }
}

/// Applies the changes of a job to the user's directory.
pub(crate) async fn bring_back(client: &mut Client, id: &str, merge: Merge, is_quiet: bool) -> Result<Got, CliError> {
    let all = changes(client, id, is_quiet).await?;
    apply_changes(client, all, merge, is_quiet).await
}

/// Only differences are downloaded.
pub(crate) async fn apply_changes(
    client: &mut Client,
    mut all: Outputs,
    mut merge: Merge,
    is_quiet: bool,
) -> Result<Got, CliError> {
    if !all.files.is_empty() || !all.removed.is_empty() {
        let files = merge.downloads(&all.files);
        let needed = Outputs { total_bytes: files.iter().map(|file| file.size_bytes).sum(), files, ..all.clone() };
        let mut aside = copy(client, &needed, WantedFiles::default(), &merge.root, is_quiet).await?;
        aside.withdraw_incomplete_folders().map_err(|error| file_error(&merge.root, error))?;
        merge.apply(&all, aside)?;
    }
    all.files.retain(|file| file.path != MODES_FILE && !is_in_repository(&file.path));
    let (dir, total_bytes) = (merge.root.display().to_string(), all.files.iter().map(|file| file.size_bytes).sum());
    Ok(Got {
        job: all.job,
        dir,
        files: all.files.len(),
        total_bytes,
        removed: all.removed,
        attempt: None,
        conflicts: merge.conflicts,
    })
}

fn destination(job: &str, args: &GetArgs) -> Result<PathBuf, CliError> {
    let dest = args.to.clone().unwrap_or_else(|| PathBuf::from(job.replace('/', ".")));
    if args.paths.is_empty() || !dest.is_dir() {
        check_free(&dest)?;
    }
    Ok(dest)
}

/// The list of files that a job created or changed. The daemon has fetched all of them.
pub async fn outputs(
    client: &mut Client,
    job: &str,
    wanted: WantedFiles<'_>,
    is_quiet: bool,
) -> Result<Outputs, CliError> {
    fetch_to_node(client, job, &wanted.query(), is_quiet).await?;
    client.get(&format!("/jobs/{}/outputs{}", segment(job), wanted.query())).await
}

/// Copies the files to a temporary directory on the file system of `dest`. `wanted` must have the same value as for
/// [`outputs`].
pub async fn copy(
    client: &mut Client,
    outputs: &Outputs,
    wanted: WantedFiles<'_>,
    dest: &Path,
    is_quiet: bool,
) -> Result<Aside, CliError> {
    let mut aside = Aside::new(dest)?;
    let root = aside.files();
    let bar = bar("fetching", is_quiet);
    bar.set_length(outputs.total_bytes);
    let files = outputs.files.iter().filter(|file| file.kind == OutputKind::File);
    for file in write_small(client, &root, files, &bar).await {
        let mut written = write(client, &root, file, &bar).await?;
        // The daemon removes a damaged copy, and fetches the file from another node.
        if matches!(written, Ok(false)) {
            let _ = client.post::<BlobCheck>(&format!("/blobs/{}/check", segment(&file.content)), &()).await;
            if fetch_to_node(client, &outputs.job, &wanted.query(), is_quiet).await.is_ok() {
                written = write(client, &root, file, &ProgressBar::hidden()).await?;
            }
        }
        if matches!(written, Ok(false)) {
            let path = clean(&file.path, &[]);
            return Err(client.broken(format!("has a damaged copy of {path}, and no other node has an intact one")));
        }
        if let Err(error) = written {
            bar.suspend(|| aside.failures.add_unwritable(&file.path, &error));
            aside.missing.push(file.path.clone());
        }
    }
    bar.finish_and_clear();
    aside.add_others(&outputs.files);
    Ok(aside)
}

/// Lets the daemon fetch the files from other nodes. This has no time limit, because it can take long. Existing files
/// are not fetched again. The query selects the files.
async fn fetch_to_node(client: &mut Client, job: &str, query: &str, is_quiet: bool) -> Result<(), CliError> {
    let route = format!("/jobs/{}/outputs/fetch{query}", segment(job));
    let bar = bar("from other nodes", is_quiet);
    let take = |FetchEvent { bytes_done, bytes_total, done, error }| {
        bar.set_length(bytes_total);
        bar.set_position(bytes_done);
        error.map_or(Ok(done.then(|| bar.finish_and_clear())), |error| Err(CliError::Refused(error)))
    };
    let mut wait = RestartWait::default();
    loop {
        let response = client.open(&route).await?;
        match client.follow(response, &take).await {
            Err(error) if wait.pause(client, &error).await => {}
            result => return result,
        }
    }
}
