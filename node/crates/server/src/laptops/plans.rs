//! Runs `fnode sdk-request` for a laptop, so that the rules for options and configuration files exist only once.
//!
//! The program gets a directory with the texts of the request, and none of the daemon's variables. The requests that are
//! allowed here only read that directory, and never connect to a daemon.

use std::io;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use api::error::{ErrorBody, ErrorCode};
use api::submit::CACHE_MODE;
use api::submit::laptop::{PlanRequest, PlanResponse};
use axum::Json;
use daemon::NodeHandle;
use tempfile::TempDir;
use tokio::sync::Semaphore;

use crate::auth::blocking::blocking;
use crate::error::{ApiResult, ValidJson};

const NAMES: [&str; 4] = ["plan", "read-config", "object-stores", "parallel-stages"];
const FILES_MAX: usize = 1_000;
const TIME_MAX: Duration = Duration::from_secs(30);
/// The file for the standard input of the program.
const INPUT: &str = "input.json";

/// Limits the number of programs that run at a time.
static PROGRAMS: Semaphore = Semaphore::const_new(4);

pub(super) async fn answer(node: NodeHandle, ValidJson(request): ValidJson<PlanRequest>) -> ApiResult<PlanResponse> {
    check(&request)?;
    let _turn = PROGRAMS.acquire().await;
    let below = node.home().run();
    let (root, mut command) = blocking(move || prepare(&below, &request).map_err(failed)).await?;
    let output = tokio::time::timeout(TIME_MAX, command.output()).await.map_err(|_| daemon::NodeError::Timeout)?;
    let output = output.map_err(failed)?;
    let output = String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned();
    Ok(Json(PlanResponse { output, root: root.path().display().to_string() }))
}

fn check(request: &PlanRequest) -> Result<(), ErrorBody> {
    if !NAMES.contains(&request.name.as_str()) {
        let message = format!("the request {:?} is unknown", request.name);
        return Err(ErrorBody::bad_input(message, format!("use one of {}", NAMES.join(", "))));
    }
    if request.files.len() > FILES_MAX {
        return Err(ErrorBody::bad_input(format!("the request has more than {FILES_MAX} files"), "send fewer"));
    }
    let is_plain = |path: &str| path.split('/').all(|part| !matches!(part, "" | "." | ".."));
    match request.files.keys().chain([&request.path]).find(|path| !is_plain(path.as_str())) {
        Some(path) => {
            Err(ErrorBody::bad_input(format!("the path {path:?} is invalid"), "use a relative one without .."))
        }
        None => Ok(()),
    }
}

/// Writes the files to a new directory, and returns it with the command that reads them. Blocks.
fn prepare(below: &Path, request: &PlanRequest) -> io::Result<(TempDir, tokio::process::Command)> {
    let root = tempfile::Builder::new().prefix("plan-").tempdir_in(below)?;
    let at = |path: &str| root.path().join(path);
    std::fs::create_dir(at("here"))?;
    for (path, text) in &request.files {
        std::fs::create_dir_all(at(path.rsplit_once('/').map_or("", |(directory, _)| directory)))?;
        std::fs::write(at(path), text)?;
    }
    if !request.files.contains_key(&request.path) {
        std::fs::create_dir_all(at(&request.path))?;
    }
    std::fs::write(at(INPUT), &request.input)?;
    let mut command = tokio::process::Command::new("/proc/self/exe");
    command.args(["sdk-request", request.name.as_str()]).arg(at(&request.path)).current_dir(at("here"));
    command.env_clear().env("FOUNDATIONS_HOME", at("home"));
    command.env(CACHE_MODE, &request.cache_mode).env("FOUNDATIONS_DEFAULT_PROJECT", &request.default_project);
    command.stdin(Stdio::from(std::fs::File::open(at(INPUT))?)).kill_on_drop(true);
    Ok((root, command))
}

fn failed(error: io::Error) -> ErrorBody {
    use io::ErrorKind::{AlreadyExists, InvalidFilename, InvalidInput, IsADirectory, NotADirectory};
    let message = format!("cannot read the files of the request: {error}");
    match error.kind() {
        AlreadyExists | InvalidFilename | InvalidInput | IsADirectory | NotADirectory => {
            ErrorBody::bad_input(message, "check their paths")
        }
        _ => ErrorBody::new(ErrorCode::Internal, message, "run fnode doctor on the node"),
    }
}
