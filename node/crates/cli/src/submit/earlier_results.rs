//! Finds out which files of a directory were fetched from jobs, and applies the rule in [`local::saves`].

use std::collections::BTreeSet;
use std::path::Path;

use api::job::JobDetails;
use api::submit::SubmitRequest;
use local::saves::{self, Fetched};
use proto::Manifest;
use proto::job_options::JobOptions;

use super::prepare::Work;
use crate::client::{Client, segment};
use crate::jobs::merge::fetched_among;

/// Returns the warnings.
pub(super) async fn apply(
    client: &mut Client,
    dir: &Path,
    files: &mut Manifest,
    job: &SubmitRequest,
    work: Work,
) -> Vec<String> {
    let is_many = work == Work::Sweep || !job.array.is_empty();
    if work == Work::Resumed || (!is_many && job.checkpoint.is_none()) {
        return Vec::new();
    }
    let mut fetched = Fetched { files: fetched_among(dir, files), ..Fetched::default() };
    let mut warnings = Vec::new();
    if is_many {
        for origin in BTreeSet::from_iter(fetched.files.values()) {
            fetched.options.extend(options_of(client, origin).await.map(|options| (origin.clone(), options)));
        }
        warnings = saves::leave_out(job, files, &fetched);
    }
    warnings.extend(saves::warnings(job, files, &fetched));
    warnings
}

/// `None` if the job was deleted, or belongs to another cluster.
async fn options_of(client: &mut Client, job: &str) -> Option<JobOptions> {
    let details: JobDetails = client.get(&format!("/jobs/{}", segment(job))).await.ok()?;
    crate::options::of_words(&details.options).ok()?.request().options().ok()
}
