//! `fnode sdk-request NAME PATH`: an internal command. The Python package uses it to read configurations and to submit
//! projects, so that these rules exist only once. `node/sdk/foundations/_program.py` is the other side.
//!
//! | name | path | result |
//! | --- | --- | --- |
//! | `read-config` | a YAML file, or `/dev/stdin` | its keys and values |
//! | `object-stores` | a configuration file | the URLs in it, see [`ObjectStores`] |
//! | `parallel-stages` | the directory of a job | whether its `job.config.yaml` asks for parallel stages |
//! | `submit` | the directory of a job | the [`SubmittedJob`]. Standard input is a [`Submission`] |
//! | `prepare` | the same | the request that would submit it, for a sweep. The files are sent, but no job is created |
//! | `plan` | copies of a few files of a job | for a laptop, see `../laptop.rs` |
//!
//! Each line of the output is a JSON object. Lines with `level` and `message` are for the user. The last line has either
//! the `result`, or the kind of the `error` and a `message`.

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use serde_json::json;

use crate::config::ObjectStores;
use crate::console::Console;
use crate::error::{AtlasError, explain};
use crate::params::line_text;
use crate::server;
use crate::submission::{Submission, SubmittedJob, read_config};
use cli::exit::Exit;
use cli::output::{say, write_out};
use cli::small_runtime;
use cli::versions::pinning;
use client::error::ClientError;
use yaml::read_map;

/// Answers a request of the Python package. `args` are the name of the request and a path.
#[must_use]
pub fn sdk_request(args: impl Iterator<Item = OsString>) -> ExitCode {
    let args: Vec<OsString> = args.collect();
    let (name, path) = match args.as_slice() {
        [name, path] => (name.to_str().unwrap_or_default(), Path::new(path)),
        _ => ("", Path::new("")),
    };
    let result = match name {
        "read-config" => read_map(path).map(|config| line_text(&config)).map_err(AtlasError::from),
        "object-stores" => ObjectStores::in_file(path, Console::json())
            .map(|stores| json!(stores).to_string())
            .map_err(AtlasError::from),
        "parallel-stages" => read_config(path, true, Console::json())
            .map(|config| (config.parallel_stages == Some(true)).to_string())
            .map_err(AtlasError::from),
        "submit" | "prepare" => match serde_json::from_reader(std::io::stdin().lock()) {
            Ok(submission) if name == "prepare" => prepare(at(submission, path), path).map(|job| job.to_string()),
            Ok(submission) => submit(at(submission, path), path).map(|job| json!(job).to_string()),
            Err(error) => return unknown(&format!("the submission is invalid: {error}")),
        },
        "plan" => match serde_json::from_reader(std::io::stdin().lock()) {
            Ok(input) => crate::laptop::plan(input, path).map(|plan| plan.to_string()),
            Err(error) => return unknown(&format!("the submission is invalid: {error}")),
        },
        _ => return unknown(&format!("the request {name:?} is unknown")),
    };
    let line = match result {
        Ok(result) => format!("{{\"result\": {result}}}\n"),
        Err(error) => format!("{}\n", error_line(&error)),
    };
    // If the caller has ended, nobody needs the result.
    drop(write_out(line.as_bytes()));
    Exit::Done.into()
}

/// The Python package belongs to another version. It adds to this message what to do.
fn unknown(what: &str) -> ExitCode {
    say(&format!("fnode: {what}"));
    Exit::Usage.into()
}

/// The package gives a directory that its caller has named as an absolute path.
fn at(submission: Submission, directory: &Path) -> Submission {
    Submission { is_here: directory == Path::new("."), ..submission }
}

fn submit(submission: Submission, directory: &Path) -> Result<SubmittedJob, AtlasError> {
    let mut client = cli::client(&server::home()?, &|name| std::env::var(name).ok());
    small_runtime()?.block_on(submission.submit(&mut client, directory, Console::json()))
}

fn prepare(submission: Submission, directory: &Path) -> Result<serde_json::Value, AtlasError> {
    let mut client = cli::client(&server::home()?, &|name| std::env::var(name).ok());
    small_runtime()?.block_on(async {
        let mut job = json!(submission.prepare(&mut client, directory, Console::json()).await?);
        pinning::pin(&mut client, &mut job, false).await?;
        Ok(job)
    })
}

fn error_line(error: &AtlasError) -> serde_json::Value {
    let kind = match error {
        AtlasError::Foundations(_) | AtlasError::Config(_) => "configuration",
        AtlasError::Cli(ClientError::Usage { .. } | ClientError::Wrong(_)) => "configuration",
        AtlasError::Cli(ClientError::NoDaemon(_)) => "no_daemon",
        AtlasError::Cli(_) => "submission",
    };
    json!({"error": kind, "message": explain(error).0.unwrap_or_default()})
}
