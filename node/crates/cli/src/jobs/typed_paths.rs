//! Finds out which files of a job a user means who stands in the folder from which the job was submitted.

use std::path::Path;

use api::directory::DirectoryPage;
use api::error::ErrorCode;
use client::directory::top::SentDirectory;
use client::error::ClientError;
use client::{Client, query, segment};

#[derive(Default)]
pub(crate) struct JobPaths {
    /// From the top of the job's directory.
    pub(crate) paths: Vec<String>,
    /// The repository and the user's folder in it, if a path begins there.
    pub(crate) from: Option<SentDirectory>,
}

/// From `scripts`, `model.pt` means `scripts/model.pt`. If the job has nothing there, a path counts as the list of its files
/// shows it, which also has artifacts and `checkpoint/`.
pub(crate) async fn resolve(client: &mut Client, job: &str, typed: &[String]) -> Result<JobPaths, ClientError> {
    let mut found = JobPaths { paths: typed.to_vec(), from: None };
    if typed.is_empty() || SentDirectory::choose(None, Path::new("."))?.start.is_empty() {
        return Ok(found);
    }
    let here = SentDirectory::of_job(Path::new("."), &client.get(&format!("/jobs/{}", segment(job))).await?)?;
    for path in found.paths.iter_mut().filter(|_| !here.start.is_empty()) {
        let below = here.path(path);
        let route = format!("/jobs/{}/directory{}", segment(job), query(&[("path", below.clone())]));
        match client.get::<DirectoryPage>(&route).await {
            Err(error) if error.has_code(ErrorCode::NotFound) => {}
            page => (*path, found.from) = page.map(|_| (below, Some(here.clone())))?,
        }
    }
    Ok(found)
}
