//! Finds out which files of a directory were fetched from jobs, and applies the rule in [`local::saves`].

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use api::error::ErrorCode;
use api::job::JobDetails;
use api::job::origin::{WritersRequest, WritersResponse};
use api::submit::SubmitRequest;
use local::saves::{self, FetchedResults, JobProgram};
use proto::Manifest;

use super::prepare::WorkKind;
use crate::error::ClientError;
use crate::fetch::record::fetched_among;
use crate::{Client, segment};

/// The job was deleted, or belongs to another cluster or to a closed project. Or the record of fetches has only the start
/// of its id, which the steps of a pipeline share.
const UNKNOWN_JOB: [ErrorCode; 3] = [ErrorCode::NotFound, ErrorCode::Forbidden, ErrorCode::Ambiguous];

/// Takes out of `files` what the work must not get.
pub(super) async fn apply(
    client: &mut Client,
    dir: &Path,
    files: &mut Manifest,
    job: &SubmitRequest,
    work: WorkKind,
) -> Result<(), ClientError> {
    let is_many = work == WorkKind::Sweep || !job.array.is_empty();
    if work != WorkKind::Resumed && !saves::concerns(job, is_many) {
        return Ok(());
    }
    let mut fetched = FetchedResults { files: fetched_among(dir, files, |_| true), ..FetchedResults::default() };
    add_programs(client, &mut fetched).await?;
    fetched.files.extend(writers(client, saves::of_unknown_origin(job, files, &fetched)).await?);
    if work == WorkKind::Resumed {
        let earlier = super::stored::manifest(client, &job.bundle).await.unwrap_or_default();
        return saves::check_resumed(job, files, &earlier, &fetched).map_err(ClientError::Refused);
    }
    add_programs(client, &mut fetched).await?;
    saves::apply(job, is_many, files, &fetched).map_err(ClientError::Refused)
}

/// For earlier work that becomes an array, and keeps its files. Returns the values of `--files` that leave the results of
/// other runs out of them.
pub(super) async fn of_new_array(client: &mut Client, job: &SubmitRequest) -> Result<Vec<String>, ClientError> {
    if job.bundle.is_empty() {
        return Ok(Vec::new());
    }
    let Some(all) = super::stored::manifest(client, &job.bundle).await else {
        let cause = "this node lacks the earlier files, so it cannot tell which of them the jobs of an array may get";
        return Err(ClientError::usage(cause, "give the directory anew, as with --fresh"));
    };
    let files = writers(client, saves::contents(&all.files)).await?;
    let mut fetched = FetchedResults { files, ..FetchedResults::default() };
    add_programs(client, &mut fetched).await?;
    let mut kept = all.clone();
    saves::apply(job, true, &mut kept, &fetched).map_err(ClientError::Refused)?;
    let left_out = all.files.iter().filter(|file| kept.get(&file.path).is_none());
    Ok(left_out.map(|file| local::selection::excluding(&file.path)).collect())
}

/// The jobs that have written these contents.
async fn writers(
    client: &mut Client,
    files: BTreeMap<String, String>,
) -> Result<BTreeMap<String, String>, ClientError> {
    if files.is_empty() {
        return Ok(BTreeMap::new());
    }
    let found: WritersResponse = client.post("/origins", &WritersRequest { files, project: String::new() }).await?;
    Ok(found.jobs)
}

async fn add_programs(client: &mut Client, fetched: &mut FetchedResults) -> Result<(), ClientError> {
    for origin in BTreeSet::from_iter(fetched.files.values()) {
        if fetched.programs.contains_key(origin) {
            continue;
        }
        match client.get::<JobDetails>(&format!("/jobs/{}", segment(origin))).await {
            Ok(job) => {
                let chdir = job.options.iter().find_map(|word| word.strip_prefix("--chdir="));
                fetched.programs.insert(origin.clone(), JobProgram::of(&job.line.command, chdir));
            }
            Err(error) if UNKNOWN_JOB.into_iter().any(|code| error.has_code(code)) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
