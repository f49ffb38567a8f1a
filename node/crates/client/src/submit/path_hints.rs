//! Warns about arguments that name a path which the job will not have, or from which its results will not come back.

use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use api::job::JobDetails;
use api::node::Nodes;
use api::submit::SubmitRequest;
use local::selection::words;
use proto::Manifest;
use proto::model::blob::path_text;
use proto::version::is_within;

use crate::Client;

/// All machines have these.
const OF_SYSTEM: [&str; 8] = ["/dev", "/proc", "/sys", "/bin", "/usr", "/etc", "/lib", "/var/opt/job"];
const HINTS_MAX: usize = 3;

/// The current directory as a path below `dir`. `None` if it is `dir` itself, or outside.
pub fn current_below(dir: &Path) -> Option<String> {
    let here = std::env::current_dir().ok()?;
    here.strip_prefix(dir.canonicalize().ok()?).ok()?.to_str().filter(|below| !below.is_empty()).map(str::to_owned)
}

pub(super) async fn find(client: &mut Client, dir: &Path, files: &Manifest, job: &SubmitRequest) -> Vec<String> {
    let Ok(dir) = dir.canonicalize() else { return Vec::new() };
    let values =
        || job.command.iter().skip(1).filter_map(|word| word.rsplit('=').next()).filter(|value| !value.is_empty());
    let mut hints: Vec<String> = values().filter_map(|value| inside(&dir, files, job, value)).collect();
    let of_machine: Vec<String> = values().filter_map(|value| outside(&dir, job, value)).collect();
    if !of_machine.is_empty()
        && let Ok(Nodes { nodes, .. }) = client.get("/nodes").await
        && nodes.iter().any(|node| {
            !node.is_me
                && (job.nodes.is_empty() || job.nodes.iter().any(|it| *it == node.name || node.id.starts_with(it)))
        })
    {
        hints.extend(of_machine);
    }
    hints.truncate(HINTS_MAX);
    hints
}

/// Names a path in the command or the `log` of a failed job that `dir` had before, and that the job did not get.
pub(super) async fn not_sent(client: &mut Client, dir: &Path, job: &JobDetails, log: &str) -> Option<String> {
    let asked = super::changes::asked_for(job).ok()?;
    let files = super::stored::manifest(client, &job.bundle.as_ref()?.manifest).await?;
    let inputs = local::hidden_files::inputs(&asked);
    let submitted = UNIX_EPOCH + Duration::from_millis(job.line.submitted_unix_ms);
    let dir = dir.canonicalize().ok()?;
    let start = dir.join(asked.chdir.as_deref().unwrap_or_default());
    let text = format!("{} {log}", asked.command.join(" "));
    words(&text).map(|word| word.trim_end_matches([':', '.'])).filter(|word| !word.starts_with('/')).find_map(|word| {
        let full = start.join(word).canonicalize().ok()?;
        let path = path_text(full.strip_prefix(&dir).ok()?);
        let is_given = path.is_empty()
            || files.get(&path).is_some()
            || !files.below(&path).is_empty()
            || inputs.iter().map(|input| &input.place).chain(&asked.writes).any(|place| is_within(&path, place));
        (!is_given && full.metadata().ok()?.modified().ok()? < submitted).then(|| {
            format!("the job did not get your {word}; see .fnodeignore and --files, or bring a result with --input JOB")
        })
    })
}

fn inside(dir: &Path, files: &Manifest, job: &SubmitRequest, value: &str) -> Option<String> {
    if value.starts_with('/') {
        let is_own =
            Path::new(value).starts_with(dir) && !job.data.iter().any(|data| Path::new(value).starts_with(data));
        return is_own
            .then(|| format!("{value} is in your directory, and not in the job's copy; write a relative path"));
    }
    let Ok(full) = dir.join(job.chdir.as_deref().unwrap_or_default()).join(value).canonicalize() else {
        let below = current_below(dir).filter(|_| job.chdir.is_none() && Path::new(value).is_file())?;
        return Some(format!("the job starts at the top of its directory, which has no {value}; add --chdir {below}"));
    };
    let path = path_text(full.strip_prefix(dir).ok()?);
    let is_input =
        !job.inputs.is_empty() || !job.job_inputs.is_empty() || !job.files.is_empty() || !job.writes.is_empty();
    (full.is_file() && files.get(&path).is_none() && !is_input).then(|| {
        format!("{value} is not sent, because it is ignored or was fetched; see .fnodeignore, or use --input JOB")
    })
}

fn outside(dir: &Path, job: &SubmitRequest, value: &str) -> Option<String> {
    let path =
        value.strip_prefix("~/").map_or(Some(PathBuf::from(value)), |rest| Some(std::env::home_dir()?.join(rest)))?;
    let is_everywhere =
        OF_SYSTEM.into_iter().chain(job.data.iter().map(String::as_str)).any(|top| path.starts_with(top));
    let found = path
        .ancestors()
        .find(|above| above.exists())
        .filter(|above| above.parent().is_some() && above.is_absolute())?;
    // Other machines probably mount a file system of the network, too.
    if is_everywhere || path.starts_with(dir) || job.image.is_some() || job_files::caches_attributes(found) {
        None
    } else if found == path {
        Some(format!(
            "other nodes may lack {value}, and what the job writes there stays on its node; bring it with --dataset or --model, or require it with --data"
        ))
    } else {
        Some(format!("what the job writes to {value} stays on its node; a relative path comes back"))
    }
}
