//! `fnode job get`: copies the files of a job to a directory. The files are written to a temporary directory first, so
//! a file with the requested name is always complete. This file copies stored files, and `get_live.rs` those of a
//! running job.

use std::fs;
use std::path::{Path, PathBuf};

use proto::ByteSize;
use proto::directory::{FETCHED_MARK, is_metadata_file};

use super::get_live::{self, LiveCopy};
use super::job_files::{JobFiles, RESTARTS_MAX, list, restarts_too_often};
pub(crate) use super::modes::Modes;
use super::typed_paths::{self, JobPaths};
use crate::args::GetArgs;
use crate::exit::Exit;
use crate::output::{Printer, say};
use api::blob::{OutputFile, Outputs};
use api::error::{ErrorBody, ErrorCode};
use api::job::JobDetails;
use client::error::ClientError;
use client::fetch::merge::Merge;
use client::fetch::place::{Aside, check_free, file_error};
use client::fetch::{Got, WantedFiles, apply_changes, changes, copy, fetch_to_node, outputs};
use client::find_job::find_job;
use client::report::clean;
use client::report::counted;
use client::{Client, query, segment};

fn wanted_files(args: &GetArgs) -> WantedFiles<'_> {
    WantedFiles {
        whole: args.whole || !args.paths.is_empty(),
        submitted: args.submitted,
        artifacts: !args.submitted && args.attempt.is_none(),
        attempt: args.attempt.as_deref().unwrap_or_default(),
    }
}

pub(crate) async fn get(mut client: Client, args: &GetArgs, output: Printer) -> Result<Exit, ClientError> {
    let id = find_job(&mut client, &args.job).await?;
    let JobPaths { paths, from } = typed_paths::resolve(&mut client, &id, &args.paths).await?;
    // `--to .` puts each file where the job has written it.
    let is_here = args.to.as_deref() == Some(Path::new("."));
    let to = from.filter(|_| is_here).map(|here| here.top).or(args.to.clone());
    let args = &GetArgs { paths, to, ..args.clone() };
    for _ in 0..RESTARTS_MAX {
        // The temporary directory is removed at Ctrl-C.
        let Some(got) = crate::follow::interruptible(get_once(&mut client, &id, args, output.is_json())).await else {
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
async fn get_once(client: &mut Client, id: &str, args: &GetArgs, is_quiet: bool) -> Result<Option<Got>, ClientError> {
    if args.submitted {
        return get_submitted(client, id, args, is_quiet).await.map(Some);
    }
    if let Some(merge) = merge_for(client, id, args).await? {
        let mut all = changes(client, id, is_quiet).await?;
        all.files.retain(|file| !is_result_of_call(&file.path));
        return apply_changes(client, all, merge, is_quiet).await.map(Some);
    }
    if args.paths.is_empty() {
        match outputs(client, id, wanted_files(args), is_quiet).await {
            Err(error) if error.has_code(ErrorCode::Conflict) => {}
            outputs => return get_stored(client, outputs?, args, is_quiet).await.map(Some),
        }
    }
    let listed = list(client, id, &args.paths, !args.whole).await?;
    check_written(&listed, args)?;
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
        let outputs = outputs(client, id, wanted_files(args), is_quiet).await?;
        return get_stored(client, outputs, args, is_quiet).await.map(Some);
    }
    let JobFiles { job, total_bytes, files, .. } = listed;
    let files = files.into_iter().map(|entry| entry.file).collect();
    for path in &args.paths {
        fetch_to_node(client, &job, &query(&[("path", path.clone())]), is_quiet).await?;
    }
    let times = client.get::<Outputs>(&format!("/jobs/{}/files", segment(&job))).await?.times;
    let outputs = Outputs { job, manifest: String::new(), total_bytes, files, removed: Vec::new(), times };
    get_stored(client, outputs, args, is_quiet).await.map(Some)
}

/// Whether a call of an executor has stored its return value there. It is no file of the project.
fn is_result_of_call(path: &str) -> bool {
    path.strip_prefix("foundations_result")
        .is_some_and(|rest| rest.strip_suffix(".pkl").is_some() && !rest.contains('/'))
}

/// Refuses a path at which the job has only submitted files. They may be the results of an earlier job.
fn check_written(listed: &JobFiles, args: &GetArgs) -> Result<(), ClientError> {
    for path in &args.paths {
        if !listed.files.iter().any(|entry| is_below(&entry.file, path)) {
            let (job, yet) = (&listed.job, if listed.attempt.is_some() { " yet" } else { "" });
            let hint = "for the files that it was submitted with, add --submitted";
            return Err(ClientError::Refused(ErrorBody::not_found(
                format!("job {job} has not written {path}{yet}"),
                hint,
            )));
        }
    }
    Ok(())
}

fn is_below(file: &OutputFile, path: &str) -> bool {
    let path = Path::new(path);
    Path::new(&file.path).starts_with(path.strip_prefix(".").unwrap_or(path))
}

async fn get_submitted(client: &mut Client, id: &str, args: &GetArgs, is_quiet: bool) -> Result<Got, ClientError> {
    destination(id, args)?;
    let mut sent = outputs(client, id, wanted_files(args), is_quiet).await?;
    if let Some(path) = args.paths.iter().find(|path| !sent.files.iter().any(|file| is_below(file, path))) {
        return Err(ClientError::usage(
            format!("job {id} was submitted without {path}"),
            "name no PATH to get all files",
        ));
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
) -> Result<Got, ClientError> {
    let dest = destination(&outputs.job, args)?;
    let modes = Modes::of(client, &outputs, args).await?;
    outputs.files.retain(|file| !is_metadata_file(&file.path));
    outputs.total_bytes = outputs.files.iter().map(|file| file.size_bytes).sum();
    let aside = copy(client, &outputs, wanted_files(args), &dest, is_quiet).await?;
    let conflicts = deliver(client, &outputs.job, aside, outputs.files.iter().map(|it| it.path.as_str()), args).await?;
    modes.apply(&dest, &outputs, &conflicts);
    let Outputs { job, files, total_bytes, removed, .. } = outputs;
    Ok(Got { job, dir: dest.display().to_string(), files: files.len(), total_bytes, removed, attempt: None, conflicts })
}

/// Moves copied files to their destination. Returns the paths at which the user's edits were kept.
async fn deliver<'a>(
    client: &mut Client,
    id: &str,
    mut aside: Aside,
    paths: impl Iterator<Item = &'a str>,
    args: &GetArgs,
) -> Result<Vec<String>, ClientError> {
    let (dest, mut conflicts) = (destination(id, args)?, Vec::new());
    if args.to.is_none() {
        fs::write(aside.files().join(FETCHED_MARK), "").map_err(|error| file_error(&dest, error))?;
    } else if check_free(&dest).is_err() {
        let job = client.get(&format!("/jobs/{}", segment(id))).await?;
        let mut merge = Merge::new(client, &job, &dest, None).await?;
        aside.make_durable(&dest)?;
        merge.protect(paths, &mut aside).map_err(|error| file_error(&dest, error))?;
        conflicts = merge.conflicts;
    }
    aside.move_to(&dest).map(|()| conflicts)
}

/// `None` unless all changes of the job are wanted in the directory that was submitted.
async fn merge_for(client: &mut Client, id: &str, args: &GetArgs) -> Result<Option<Merge>, ClientError> {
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
    let sent = client::directory::top::SentDirectory::of_job(root, &job)?;
    let root = sent.top.as_path();
    let merge = Merge::new(client, &job, root, None).await?;
    let is_submitted = merge.is_submitted_directory()
        && client::directory::directories::of_job(&job.line.id)
            .is_none_or(|dir| root.canonicalize().is_ok_and(|it| it == dir));
    if job.line.array.is_some() || !(is_submitted || dest == Some(Path::new("."))) {
        return Ok(None);
    }
    if !job.line.state.is_final() {
        return Err(ClientError::usage(
            format!("job {id} has not ended"),
            "wait for it, name a PATH, or choose a new directory with --to",
        ));
    }
    Ok(Some(merge))
}

fn destination(job: &str, args: &GetArgs) -> Result<PathBuf, ClientError> {
    let dest = args.to.clone().unwrap_or_else(|| PathBuf::from(job.replace('/', ".")));
    if args.paths.is_empty() || !dest.is_dir() {
        check_free(&dest)?;
    }
    Ok(dest)
}
