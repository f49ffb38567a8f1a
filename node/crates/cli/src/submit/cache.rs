//! What the command line does for `--cache`: it takes the default of the project, and says why a job runs or not.

use std::path::Path;
use std::time::Duration;

use api::job::{JobDetails, JobStatus};
use api::submit::SubmitRequest;

use crate::args::SubmitArgs;
use crate::output::say;
use client::Client;
use client::error::ClientError;
use client::report::clean;

const FIRST_PAUSE: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Adds `--cache` if the project or a lifetime asks for it, and the user has not chosen.
pub(crate) fn add_default(args: &mut SubmitArgs) -> Result<(), ClientError> {
    let has_chosen = args.no_cache || args.options.has("cache");
    if has_chosen {
        return Ok(());
    }
    let project = args.files().map(local::project_file::read).transpose().map_err(ClientError::Wrong)?;
    if project.is_some_and(|project| project.cache) || args.options.has("cache-ttl") {
        args.options = std::mem::take(&mut args.options).then(&client::options::of_values([("cache", "true")])?);
    }
    Ok(())
}

/// Waits until the job has looked for a result, and says what it has found. Whoever follows the job reports errors.
pub(crate) async fn announce(client: &mut Client, id: &str) {
    let mut pause = FIRST_PAUSE;
    while let Ok(JobDetails { line, .. }) = client.get(&format!("/jobs/{id}")).await {
        if !line.cache.is_empty() {
            return say(&format!("fnode: {}", clean(&line.cache, &[])));
        }
        if line.state != JobStatus::Queued {
            return;
        }
        tokio::time::sleep(pause).await;
        pause = PAUSE_MAX.min(pause * 5 / 4);
    }
}

/// A cached job does not get the file that defines its pipeline or sweep, so that an edit of one step repeats no other.
pub(crate) fn leave_out_definition(job: &mut SubmitRequest, dir: Option<&Path>, definition: &Path) {
    let (Some(Ok(dir)), Ok(file)) = (dir.map(Path::canonicalize), definition.canonicalize()) else { return };
    let path = file.strip_prefix(dir).ok().and_then(Path::to_str).filter(|path| !path.contains(['*', '?', '[', '\\']));
    if job.cache && job.files.iter().all(|text| text.starts_with("!/")) {
        job.files.extend(path.map(|path| format!("!/{path}")));
    }
}
