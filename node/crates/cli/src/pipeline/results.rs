//! Brings the declared outputs of a pipeline back into the user's directory.

use std::collections::BTreeMap;
use std::path::Path;

use api::blob::{OutputKind, OutputTimes, Outputs};
use api::job::{JobDetails, JobStatus};
use api::pipeline::{PipelineDetails, PipelineStatus, StepStatus};
use api::sweep::SweepDetails;
use proto::directory::MODES_FILE;
use proto::version::is_within;

use crate::exit::Exit;
use crate::output::{Printer, say};
use client::Client;
use client::error::ClientError;
use client::fetch::merge::{Merge, declared_paths};
use client::fetch::place::file_error;
use client::fetch::{Got, apply_changes, changes};
use client::report::clean;
use client::report::counted;

/// What has come back of the declared paths.
pub(super) struct FetchedPaths {
    pub(super) got: Vec<Got>,
    /// False if a path still has an old result, although its step was not skipped.
    pub(super) is_whole: bool,
}

pub(super) async fn get(mut client: Client, pipeline: &str, dir: &Path, output: Printer) -> Result<Exit, ClientError> {
    let FetchedPaths { got, is_whole } = fetch(&mut client, pipeline, dir, |merge| merge, output.is_json()).await?;
    if got.is_empty() {
        return Err(ClientError::usage(
            "no completed step has `writes`",
            "declare its outputs, or use: fnode job get PIPELINE.STEP",
        ));
    }
    let exit = output.finish(&got, |got| summary(got, dir))?;
    Ok(if is_whole { exit } else { Exit::Failed })
}

pub(super) fn summary(got: &[Got], dir: &Path) -> String {
    format!("the results of {} are in {}", counted(got.len(), "step"), dir.display())
}

pub(super) async fn fetch(
    client: &mut Client,
    pipeline: &str,
    dir: &Path,
    adjust: fn(Merge) -> Merge,
    is_quiet: bool,
) -> Result<FetchedPaths, ClientError> {
    let mut is_whole = true;
    let (PipelineDetails { steps, line: whole, .. }, mut got) = (super::find(client, pipeline).await?, Vec::new());
    let run = steps.iter().filter(|step| step.state != StepStatus::Skipped || whole.state != PipelineStatus::Completed);
    for (name, line) in run.filter_map(|step| Some((&step.name, step.job.as_ref()?))) {
        let mut job: JobDetails = client.get(&format!("/jobs/{}", line.id)).await?;
        let paths = declared_paths(&job).join(", ");
        if paths.is_empty() {
            continue;
        }
        if line.state != JobStatus::Completed {
            say(&format!("fnode: {paths} is not updated, because step {name} has not completed"));
            is_whole = false;
            continue;
        }
        // The jobs of a retry have the time of the first submission, whose results are no edits.
        job.files_unix_ms = job.line.started_unix_ms.filter(|_| whole.retries > 0).or(job.files_unix_ms);
        match declared_files(client, &job, is_quiet).await? {
            Ok(files) => {
                let dir = &client::directory::top::SentDirectory::of_job(dir, &job)?.top;
                std::fs::create_dir_all(dir).map_err(|error| file_error(dir, error))?;
                got.push(apply_changes(client, files, adjust(Merge::of_declared(&job, dir)), is_quiet).await?);
            }
            Err(why) => {
                say(&format!("fnode: {paths} is not updated, because step {name} {why}"));
                is_whole = false;
            }
        }
    }
    Ok(FetchedPaths { got, is_whole })
}

/// What a later step gets: the files of all jobs of an array, or of the best trial of a sweep. Or why there are none.
async fn declared_files(
    client: &mut Client,
    job: &JobDetails,
    is_quiet: bool,
) -> Result<Result<Outputs, String>, ClientError> {
    let (id, declared, mut files) = (job.line.id.clone(), declared_paths(job), BTreeMap::new());
    let ids = if let Some(id) = &job.sweep {
        Vec::from_iter(client.get::<SweepDetails>(&format!("/sweeps/{id}")).await?.line.best.map(|it| it.job))
    } else if job.line.array.is_some() {
        client.all_jobs(&format!("/jobs/{id}/members"), &[]).await?.into_iter().map(|it| it.id).collect()
    } else {
        vec![id.clone()]
    };
    if ids.is_empty() {
        return Ok(Err("has no best trial; use fnode job get for each".to_owned()));
    }
    let mut times: Option<OutputTimes> = None;
    for id in ids {
        let changed = changes(client, &id, is_quiet).await?;
        times = times.into_iter().chain(changed.times).reduce(OutputTimes::join);
        for file in changed.files {
            let is_declared = declared.iter().any(|path| is_within(&file.path, path));
            if (is_declared || file.path == MODES_FILE)
                && files.insert(file.path.clone(), file.clone()).is_some_and(|other| is_declared && other != file)
            {
                return Ok(Err(format!(
                    "has several jobs that write {}; put their index into its name",
                    clean(&file.path, &[])
                )));
            }
        }
    }
    let is_leaf = |path: &str| files.range(format!("{path}/")..format!("{path}0")).next().is_none();
    let files =
        files.values().filter(|it| it.kind != OutputKind::EmptyDirectory || is_leaf(&it.path)).cloned().collect();
    Ok(Ok(Outputs { job: id, manifest: String::new(), total_bytes: 0, files, removed: Vec::new(), times }))
}
