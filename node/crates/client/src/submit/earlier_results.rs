//! Finds out which files of a directory were fetched from jobs, and applies the rule in [`local::saves`].

use std::collections::BTreeSet;
use std::path::Path;

use api::job::JobDetails;
use api::job::origin::{WritersRequest, WritersResponse};
use api::submit::SubmitRequest;
use local::saves::{self, FetchedResults};
use proto::Manifest;
use proto::model::job_options::JobOptions;

use super::prepare::{Messages, WorkKind};
use crate::fetch::record::fetched_among;
use crate::{Client, segment};

/// Maximum number of earlier jobs whose options are read for a warning. Each costs a request.
const ASKED_MAX: usize = 20;

/// Returns the warnings.
pub(super) async fn apply(
    client: &mut Client,
    dir: &Path,
    files: &mut Manifest,
    job: &SubmitRequest,
    work: WorkKind,
) -> Vec<String> {
    let is_many = work == WorkKind::Sweep || !job.array.is_empty();
    let may_be_save = saves::may_be_save(job, files);
    let fetched = fetched_among(dir, files, |path| is_many || may_be_save(path));
    let fetched = FetchedResults { files: fetched, ..FetchedResults::default() };
    if work == WorkKind::Resumed {
        return Vec::from_iter(saves::hidden_by_resume(job, files, &fetched));
    }
    apply_to(client, files, fetched, job, is_many).await
}

/// For earlier work that becomes an array, and keeps its files. Returns the values of `--files` that leave the
/// checkpoints of other jobs out of them.
pub(super) async fn of_new_array(client: &mut Client, job: &SubmitRequest) -> Vec<String> {
    const REMEDY: &str = "to leave that out, give the directory anew";
    let mut messages = Messages::default();
    let Some(all) = super::stored::manifest(client, &job.bundle).await else {
        if !job.bundle.is_empty() {
            let cause = "this node lacks the earlier files, so each job may get a checkpoint among them";
            messages.warn([format!("{cause}; {REMEDY}")]);
        }
        return Vec::new();
    };
    let mut files = all.clone();
    messages.warn(apply_to(client, &mut files, FetchedResults::default(), job, true).await);
    let mut patterns = Vec::new();
    for path in all.files.iter().map(|file| &file.path).filter(|path| files.get(path).is_none()) {
        // A pattern would read these characters as wildcards, and miss the file.
        if path.contains(['*', '?', '[', '\\']) {
            messages.warn([format!("each job still gets the checkpoint {path}; {REMEDY}")]);
        } else {
            patterns.push(format!("!/{path}"));
        }
    }
    patterns
}

async fn apply_to(
    client: &mut Client,
    files: &mut Manifest,
    mut fetched: FetchedResults,
    job: &SubmitRequest,
    is_many: bool,
) -> Vec<String> {
    let mut warnings = Vec::new();
    let unknown = saves::of_unknown_origin(job, files, &fetched);
    if is_many && !unknown.is_empty() {
        match client.post("/origins", &WritersRequest { files: unknown, project: String::new() }).await {
            Ok(WritersResponse { jobs }) => fetched.files.extend(jobs),
            Err(error) => warnings.push(format!("the jobs may get the checkpoint of another job: {error}")),
        }
    }
    let newest_first = BTreeSet::from_iter(fetched.files.values()).into_iter().rev();
    for origin in newest_first.take(if is_many { usize::MAX } else { ASKED_MAX }) {
        fetched.options.extend(options_of(client, origin).await.map(|options| (origin.clone(), options)));
    }
    warnings.extend(saves::apply(job, is_many, files, &fetched));
    warnings
}

/// `None` if the job was deleted, or belongs to another cluster.
async fn options_of(client: &mut Client, job: &str) -> Option<JobOptions> {
    let details: JobDetails = client.get(&format!("/jobs/{}", segment(job))).await.ok()?;
    crate::options::of_words(&details.options).ok()?.request().options().ok()
}
