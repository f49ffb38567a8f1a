//! `foundations get` and `foundations retrieve`: copy the directory or the outputs of a job, or print its log.

use std::path::{Path, PathBuf};

use proto::ByteSize;
use tokio::time::{Duration, Instant};

use crate::args::{GetArgs, GetTarget};
use crate::config::ConfigDirs;
use crate::error::AtlasError;
use crate::queue::{find, print};
use api::blob::Outputs;
use api::error::ErrorCode;
use api::job::JobStatus;
use cli::args::LogsArgs;
use cli::exit::Exit;
use cli::follow;
use cli::output::{Printer, say};
use client::Client;
use client::error::ClientError;
use client::fetch::{WantedFiles, copy, outputs};
use client::report::counted;
use yaml::read_map;

/// Maximum time to wait for a job that has not ended. A script that was killed or that runs in the background of a
/// shell may be about to end.
const END_MAX: Duration = Duration::from_secs(5);

/// `foundations get` and `foundations retrieve`.
pub(crate) async fn get(client: Client, args: &GetArgs) -> Result<Exit, AtlasError> {
    let (env, job) = named(args)?;
    let places = ConfigDirs::of_process();
    if let Some(config) = &args.config {
        places.submission(config)?;
    }
    let root = match (places.environment(&env)?, args.what) {
        (Some(file), GetTarget::Artifacts) => artifact_path(&file)?.unwrap_or_default(),
        _ => String::new(),
    };
    match args.what {
        GetTarget::Logs => logs(client, &env, &job).await,
        GetTarget::Job | GetTarget::Artifacts => files(client, args, &env, &job, &root).await,
    }
}

/// The configuration and the job, from positional arguments or from options.
fn named(args: &GetArgs) -> Result<(String, String), AtlasError> {
    let job = args.job.clone().or(args.job_option.clone());
    match (&args.config, &args.env_option, job) {
        (Some(env), None, Some(job)) if args.job_option.is_none() => Ok((env.clone(), job)),
        (None, Some(env), Some(job)) => Ok((env.clone(), job)),
        (None, None, Some(job)) => Ok(("scheduler".to_owned(), job)),
        (_, _, None) => Err(ClientError::usage("the job is missing", REMEDY).into()),
        _ => Err(ClientError::usage("the job is given both as an argument and as an option", REMEDY).into()),
    }
}

const REMEDY: &str = "write: foundations get job SCHEDULER-CONFIG JOB_ID, or give --job_id and --env";

/// The directory for outputs in the configuration of an environment.
fn artifact_path(file: &Path) -> Result<Option<String>, AtlasError> {
    Ok(read_map(file)?.text(&["results_config", "artifact_path"]).map(str::to_owned))
}

async fn logs(mut client: Client, env: &str, job: &str) -> Result<Exit, AtlasError> {
    let details = find(&mut client, job, env).await?;
    if matches!(details.line.state, JobStatus::Queued | JobStatus::Preparing) {
        return Err(AtlasError::Foundations(format!("Error: Job `{job}` is queued and has not produced any logs")));
    }
    let args = LogsArgs { rank: 0, job: details.line.id, follow: false, since: None, tail: None, attempt: None };
    Ok(follow::logs(client, &args, Printer::new(false)).await?)
}

/// Copies the files below `root` and, in it, below the requested directory. The paths of the copies are relative to
/// `root`.
async fn files(mut client: Client, args: &GetArgs, env: &str, job: &str, root: &str) -> Result<Exit, AtlasError> {
    let line = find(&mut client, job, env).await?.line;
    let id = line.id;
    if !line.state.is_final() {
        follow::wait(&mut client, &id, Some(Instant::now() + END_MAX)).await?;
    }
    let could_not = |why: &str| {
        say(&format!("foundations: {why}"));
        AtlasError::Foundations(format!("Error: Could not download Job {job}"))
    };
    let whole = args.what == GetTarget::Job;
    let wanted = WantedFiles { whole, artifacts: !whole, ..WantedFiles::default() };
    let mut found = match outputs(&mut client, &id, wanted, false).await {
        Err(error @ ClientError::Refused(_)) if !error.has_code(ErrorCode::ShuttingDown) => {
            return Err(could_not(&error.to_string()));
        }
        found => found?,
    };
    keep_below(&mut found, root);
    begin_at(&mut found, root);
    let source = args.source_dir.as_deref().unwrap_or_default();
    keep_below(&mut found, source);
    if found.files.is_empty() {
        let place = [parts(root), parts(source)].concat().join("/");
        let place = if place.is_empty() { "." } else { &place };
        return Err(could_not(&format!("the job has no stored files below {place}")));
    }
    // If the user wrote a prefix of the id, the directory has the full id. If the user wrote a name, the directory
    // has this name.
    let own = if id.starts_with(job) { &id } else { job };
    let dest = args.save_dir.clone().unwrap_or_else(|| PathBuf::from(own.replace('/', ".")));
    let aside = copy(&mut client, &found, wanted, &dest, false).await.map_err(with_own_hint)?;
    aside.move_to(&dest).map_err(with_own_hint)?;
    print(&format!("Successfully retrieved Job {job} from archive store"))?;
    let size = ByteSize(found.total_bytes);
    let files = counted(found.files.len(), "file");
    say(&format!("foundations: {files}, {size}, in {}", dest.display()));
    Ok(Exit::Done)
}

/// Replaces the hint of `fnode job get` with the option of this command.
fn with_own_hint(error: ClientError) -> ClientError {
    match error {
        ClientError::File { verb, path, source, .. } => ClientError::File { verb, path, source, remedy: NO_ROOM },
        error => error,
    }
}

const NO_ROOM: &str = "free some space or choose another directory with --save_dir DIR";

/// The components of a path, without `.` and empty ones.
fn parts(path: &str) -> Vec<&str> {
    path.split('/').filter(|part| !part.is_empty() && *part != ".").collect()
}

/// Removes the prefix `root` from all paths. A file with the path `root` keeps it.
fn begin_at(outputs: &mut Outputs, root: &str) {
    let root = format!("{}/", parts(root).join("/"));
    for file in &mut outputs.files {
        if let Some(path) = file.path.strip_prefix(&root) {
            file.path = path.to_owned();
        }
    }
}

/// Keeps only the files below `source`, with their full paths.
fn keep_below(outputs: &mut Outputs, source: &str) {
    let below = parts(source).join("/");
    if below.is_empty() {
        return;
    }
    let inside = |path: &str| path.strip_prefix(&below).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
    outputs.files.retain(|file| inside(&file.path));
    outputs.total_bytes = outputs.files.iter().map(|file| file.size_bytes).sum();
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::blob::{OutputFile, OutputKind};

    fn outputs_of(paths: &[&str]) -> Outputs {
        let file = |path: &&str| OutputFile {
            path: (*path).to_owned(),
            kind: OutputKind::File,
            content: String::new(),
            target: String::new(),
            size_bytes: 1,
            executable: false,
        };
        let files: Vec<OutputFile> = paths.iter().map(file).collect();
        let total_bytes = files.len() as u64;
        Outputs { job: String::new(), manifest: String::new(), total_bytes, files, removed: Vec::new(), times: None }
    }

    #[test]
    fn a_directory_does_not_match_names_that_begin_with_it() {
        let kept = |source: &str| {
            let mut outputs = outputs_of(&["models/a", "models/b/c", "models2/d", "e"]);
            keep_below(&mut outputs, source);
            (outputs.files.into_iter().map(|file| file.path).collect::<Vec<_>>(), outputs.total_bytes)
        };
        assert_eq!(kept("models").0, ["models/a", "models/b/c"]);
        assert_eq!(kept("./models/"), kept("models"));
        assert_eq!(kept("models/b/c"), (vec!["models/b/c".to_owned()], 1));
        assert_eq!(kept("").1, 4);
        assert_eq!(kept(".").1, 4);
        assert_eq!(kept("../models").0, Vec::<String>::new());
        let mut outputs = outputs_of(&["models/a", "models/b/c"]);
        begin_at(&mut outputs, "./models/");
        let paths: Vec<&str> = outputs.files.iter().map(|file| file.path.as_str()).collect();
        assert_eq!(paths, ["a", "b/c"]);
    }
}
