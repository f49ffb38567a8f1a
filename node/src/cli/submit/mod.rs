//! `fnode submit`: creates the request from the arguments, sends the directory, and prints the response.

pub(crate) mod active_environment;
pub(crate) mod batches;
pub(crate) mod bundle;
pub(crate) mod bundle_warnings;
pub(crate) mod checkout;
mod launchers;
pub(crate) mod package_files;
pub(crate) mod sbatch;
pub(crate) mod slips;

use std::collections::BTreeMap;
use std::path::Path;

use proto::{ByteSize, GroupId};
use serde::Serialize;

use super::args::SubmitArgs;
use super::client::{Client, segment};
use super::error::CliError;
use super::exit::Exit;
use super::output::{Printer, fields, say};
use crate::cli::jobs::find_job::find_job;
use crate::cli::jobs::follow;
use crate::cli::jobs::follow::LogStart;
use crate::cli::output::time::{counted, now_unix_ms};
use active_environment::ActiveEnvironment;
use api::error::ErrorCode;
use api::job::{JobDetails, JobStatus};
use api::node::NodeInfo;
use api::submit::{CACHE_MODE, DependencyInfo, SubmitRequest, SubmitResponse, WARM_START, check_project};
use bundle::Sent;
use objects::VARIABLES;

/// Maximum size of parameters, because they are stored in the log.
const PARAMS_MAX: u64 = 128 << 10;
/// Number of times to repeat a submission without a response. This is safe because the request contains the id of the
/// job.
const REPEATS_MAX: u32 = 3;

/// The output of `fnode submit`.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Submitted {
    #[serde(flatten)]
    pub(crate) answer: SubmitResponse,
    /// The bundle. Absent with `--no-bundle`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) bundle: Option<BundleLine>,
    /// Size of the files that were sent. Files that the daemon already has are not sent again.
    sent_bytes: u64,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct BundleLine {
    manifest: String,
    files: u32,
    pub(crate) total_bytes: u64,
    manifest_bytes: u64,
}

impl Submitted {
    /// The size of the bundle, and how much of it was sent. Empty without a bundle.
    pub(crate) fn bundle_text(&self) -> String {
        let Some(bundle) = &self.bundle else { return String::new() };
        let (all, sent) = (ByteSize(bundle.total_bytes), ByteSize(self.sent_bytes));
        let (files, manifest) = (counted(bundle.files, "file"), ByteSize(bundle.manifest_bytes));
        format!("{files}, {all}; sent {sent} and a manifest of {manifest}")
    }

    /// The nodes that have stored the submission.
    pub(crate) fn holders_text(&self) -> String {
        let held: Vec<&str> = self.answer.held_by.iter().map(|node| node.name.as_str()).collect();
        match held.as_slice() {
            [] => String::new(),
            [one] => format!("1 node: {one}"),
            several => format!("{} nodes: {}", several.len(), several.join(", ")),
        }
    }
}

pub(crate) async fn submit(mut client: Client, args: &SubmitArgs, output: Printer) -> Result<Exit, CliError> {
    let submitted = submit_job(&mut client, args, output.is_json()).await?;
    if !submitted.answer.warning.is_empty() {
        say(&format!("fnode: warning: {}", submitted.answer.warning));
    }
    let waits = args.follow || args.wait || args.propagate;
    print_submitted(&submitted, args, output)?;
    if !waits {
        return Ok(Exit::Done);
    }
    finish(client, &submitted.answer, args, output).await
}

/// Sends the directory and submits the job. Prints only the progress, and nothing if `is_quiet` is set.
pub(crate) async fn submit_job(client: &mut Client, args: &SubmitArgs, is_quiet: bool) -> Result<Submitted, CliError> {
    let (request, sent) = prepare_job(client, args, is_quiet).await?;
    let response = post(client, "/jobs", &request, &request.id).await?;
    Ok(submitted(response, sent.as_ref()))
}

/// Sends the directory, and returns the request that would submit it. Sweeps use it for their trials.
pub(crate) async fn prepare_job(
    client: &mut Client,
    args: &SubmitArgs,
    is_quiet: bool,
) -> Result<(SubmitRequest, Option<Sent>), CliError> {
    let mut request = request(args)?;
    request.check().map_err(CliError::Refused)?;
    for dependency in &mut request.after {
        dependency.job = find_job(client, &dependency.job).await?;
    }
    if let Some(image) = &request.image {
        super::image::make_ready(client, image, &request.project, is_quiet).await?;
    }
    launchers::warn((!args.no_bundle).then_some(&args.dir), &request);
    let mut sent = None;
    if !args.no_bundle {
        check_directory(&args.dir)?;
        // Check that the daemon runs before a large directory is read.
        let _: NodeInfo = client.get("/node").await?;
        let active = args.active_env.then(|| ActiveEnvironment::read(&args.dir)).transpose()?;
        if let Some(active) = active.as_ref().filter(|_| args.python.is_none()) {
            request.python.clone_from(&active.python);
        }
        let bundle = bundle::send(client, &args.dir, active.as_ref(), is_quiet).await?;
        bundle_warnings::warn_about_links(&bundle.outside_links, &args.data);
        request.bundle.clone_from(&bundle.answer.manifest);
        request.checkout.clone_from(&bundle.checkout);
        slips::warn(&args.dir, &args.command);
        active_environment::SUBMITTED_DIR.get_or_init(|| args.dir.clone());
        request.environment = bundle.packages.for_job(args, &request.python, is_quiet)?;
        sent = Some(bundle);
    }
    Ok((request, sent))
}

/// Sends the request until there is a response. If the response of an earlier request was lost, the id shows that the
/// job was accepted.
pub(crate) async fn post(
    client: &mut Client,
    route: &str,
    request: &impl Serialize,
    id: &str,
) -> Result<SubmitResponse, CliError> {
    let mut repeats = 0;
    loop {
        match client.post(route, request).await {
            Err(CliError::Broken { .. }) if repeats < REPEATS_MAX => repeats += 1,
            Err(error) if repeats > 0 && error.has_code(ErrorCode::Conflict) => {
                let job: JobDetails = client.get(&format!("/jobs/{}", segment(id))).await?;
                return Ok(SubmitResponse {
                    id: id.to_owned(),
                    jobs: job.line.array.map_or(1, |counts| counts.total),
                    held_by: Vec::new(),
                    state: job.line.state,
                    node: job.line.node,
                    explanation: None,
                    warning: String::new(),
                });
            }
            response => return response,
        }
    }
}

pub(crate) fn submitted(response: SubmitResponse, sent: Option<&Sent>) -> Submitted {
    let bundle = sent.map(|sent| BundleLine {
        manifest: sent.answer.manifest.clone(),
        files: sent.answer.files,
        total_bytes: sent.answer.total_bytes,
        manifest_bytes: sent.manifest_bytes,
    });
    Submitted { answer: response, bundle, sent_bytes: sent.map_or(0, |sent| sent.sent_bytes) }
}

/// Prints the result to standard output. If the command waits for the job, standard output is for the job, and the
/// result goes to standard error.
fn print_submitted(submitted: &Submitted, args: &SubmitArgs, output: Printer) -> Result<(), CliError> {
    let waits = args.follow || args.wait || args.propagate;
    match (output.is_json(), waits) {
        // `--wait` prints exactly one JSON value: the job after its end.
        (true, true) if !args.follow => Ok(()),
        (true, true) => output.print_json_line(submitted),
        (true, false) => output.print_json(submitted),
        (false, true) => {
            say(text(submitted, false).trim_end());
            Ok(())
        }
        (false, false) => output.print(submitted, |submitted| text(submitted, true)),
    }
}

fn text(submitted: &Submitted, with_next: bool) -> String {
    let response = &submitted.answer;
    let jobs =
        if response.jobs > 1 { format!("{} ({} jobs)", response.id, response.jobs) } else { response.id.clone() };
    let next = if with_next { format!("fnode logs -f {0}    fnode stop {0}", response.id) } else { String::new() };
    fields(&[
        ("job", jobs),
        ("bundle", submitted.bundle_text()),
        ("held by", submitted.holders_text()),
        ("state", state_text(response)),
        ("next", next),
    ])
}

fn state_text(response: &SubmitResponse) -> String {
    let at = response.node.as_ref().map(|node| format!(" on {}", node.name)).unwrap_or_default();
    match (&response.explanation, response.state) {
        (Some(explanation), JobStatus::Queued) => format!("queued: {}", explanation.summary),
        (_, state) => format!("{}{at}", state.as_str()),
    }
}

/// Follows the job or waits for its end. The exit code depends on the result of the job.
async fn finish(
    client: Client,
    response: &SubmitResponse,
    args: &SubmitArgs,
    output: Printer,
) -> Result<Exit, CliError> {
    let is_array = response.jobs > 1;
    if args.follow && !is_array {
        return follow::follow_to_end(client, &response.id, &LogStart::default(), args.propagate, output).await;
    }
    if args.follow {
        say("fnode: each job of an array has its own log, see fnode logs JOB/INDEX; waiting for all jobs");
    }
    let ids = vec![response.id.clone()];
    follow::wait_to_end(client, &ids, None, args.propagate, output).await
}

pub(crate) fn request(args: &SubmitArgs) -> Result<SubmitRequest, CliError> {
    if !args.sbatch.is_empty() || args.dry_run {
        let what = "only fnode submit and foundations.submit on a node read batch scripts";
        return Err(CliError::usage(what, "submit it there, or give a command instead of --sbatch"));
    }
    let id = GroupId::v7(now_unix_ms(), rand::random());
    Ok(SubmitRequest {
        id: id.to_string(),
        user: super::named_user(),
        project: project(args)?,
        name: args.name.clone(),
        command: args.command.clone(),
        bundle: String::new(),
        cpu_milli: args.resources.cpus.unwrap_or(1_000),
        memory_bytes: args.resources.memory.unwrap_or_default().0,
        gpus: args.resources.gpu_count(0),
        gpu_memory_bytes: args.resources.gpu_memory.unwrap_or_default().0,
        gpu_model: args.resources.gpu_model.clone(),
        gpu_vendor: args.resources.gpu_vendor.clone(),
        gpu_share_bytes: args.resources.gpu_share,
        python: args.python.clone().unwrap_or_default(),
        labels: args.labels.iter().cloned().collect(),
        nodes: args.nodes.iter().cloned().collect(),
        data: args.data.iter().cloned().collect(),
        inputs: args.datasets.iter().chain(&args.models).cloned().collect(),
        env: env(args, std::env::var(CACHE_MODE).ok()),
        secrets: args.secrets.iter().cloned().collect(),
        array: args.array.clone().unwrap_or_default(),
        timeout_s: args.timeout.map_or(0, |timeout| timeout.as_secs().max(1)),
        retries: args.retries,
        on_lost: args.on_lost,
        priority: args.priority,
        after: args.after.iter().map(|(job, trigger)| DependencyInfo { job: job.clone(), trigger: *trigger }).collect(),
        capture: !args.no_capture,
        keep_outputs: !args.no_outputs,
        params: args.params.as_deref().map(params).transpose()?.unwrap_or_default(),
        environment: None,
        checkout: None,
        image: args.image.clone(),
        no_entrypoint: args.no_entrypoint,
        checkpoint: args.checkpoint.clone(),
        grace_s: args.grace.map(|grace| grace.as_secs().max(1)),
        signal: args.signal.clone(),
        preemptible: args.preemptible,
        outside: args.beyond.outside,
        interruptible: args.beyond.interruptible,
        pool: args.beyond.pool.clone(),
        node_count: args.several.node_count,
        processes: args.several.processes,
        engine: args.several.engine,
        hang_timeout_s: args.several.hang_timeout,
    })
}

/// Environment variables of the job. They include the URLs of object stores, so that the node that runs the job knows
/// them. The cache mode of this process is inherited, unless `--env` sets another one.
fn env(args: &SubmitArgs, cache_mode: Option<String>) -> BTreeMap<String, String> {
    let mode = cache_mode.filter(|mode| !mode.is_empty()).map(|mode| (CACHE_MODE.to_owned(), mode));
    let places = VARIABLES.iter().zip([&args.archive, &args.cache_store]);
    let places = places.filter_map(|(name, place)| Some(((*name).to_owned(), place.clone()?)));
    let warm = args.warm.then(|| (WARM_START.to_owned(), "1".to_owned()));
    mode.into_iter().chain(warm).chain(args.env.iter().cloned()).chain(places).collect()
}

/// The project from `--project`, or the default one, or else the name of the directory.
fn project(args: &SubmitArgs) -> Result<String, CliError> {
    if let Some(project) = super::project_or_default(args.project.as_deref())? {
        return Ok(project);
    }
    let dir = if args.no_bundle { Path::new(".") } else { args.dir.as_path() };
    if !args.no_bundle {
        check_directory(dir)?;
    }
    let full = std::fs::canonicalize(dir).unwrap_or_else(|_| dir.to_owned());
    let name = full.file_name().and_then(|name| name.to_str()).unwrap_or_default().to_owned();
    match check_project(&name) {
        Ok(()) => Ok(name),
        Err(_) => {
            let what = format!("the name of {} cannot be used for a project", full.display());
            Err(CliError::usage(what, "choose a name with --project NAME"))
        }
    }
}

/// Checks the directory first, because everything else depends on it.
fn check_directory(dir: &Path) -> Result<(), CliError> {
    let error = match std::fs::metadata(dir) {
        Ok(meta) if meta.is_dir() => return Ok(()),
        Ok(_) => blobs::PackError::NotADirectory(dir.to_owned()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => blobs::PackError::NotFound(dir.to_owned()),
        Err(source) => blobs::PackError::Unreadable { path: dir.to_owned(), source },
    };
    let line = CliError::Pack(error).to_string();
    if line.contains("; ") {
        return Err(CliError::Wrong(line));
    }
    Err(CliError::usage(line, "use the directory with the files of the job, or --no-bundle"))
}

/// The parameters from JSON text, or from a file with JSON.
fn params(given: &str) -> Result<String, CliError> {
    // An empty file means that there are no parameters. Readers of the parameters have the same rule.
    let checked = |name: &str, text: String| match serde_json::from_str::<serde_json::Map<String, _>>(&text) {
        Err(error) if !text.trim().is_empty() => {
            Err(CliError::Wrong(format!("{name} is not a JSON object: {}", proto::text::explain_json(&text, &error))))
        }
        _ => Ok(text),
    };
    if given.trim_start().starts_with(['{', '[']) {
        return checked("--params", given.to_owned());
    }
    let path = Path::new(given);
    let remedy = r#"use a file with JSON, or JSON text such as '{"lr": 0.1}'"#;
    let refuse = |source| CliError::File { verb: "read", path: path.to_owned(), source, remedy };
    let size = std::fs::metadata(path).map_err(refuse)?.len();
    if size > PARAMS_MAX {
        let what = format!("{given} has {}, more than {}", ByteSize(size), ByteSize(PARAMS_MAX));
        return Err(CliError::usage(what, "put it into the directory instead"));
    }
    checked(given, super::text_file::read(path, u64::MAX, remedy)?)
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::cli::args::{Cli, Command};

    fn parse(words: &[&str]) -> SubmitArgs {
        let words = ["fnode", "submit"].iter().chain(words);
        match Cli::try_parse_from(words).unwrap().command {
            Command::Submit(args) => *args,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn arguments_are_converted_to_a_request() {
        let args = parse(&[
            "--no-bundle",
            "--project",
            "p",
            "--cpus",
            "0.5",
            "--memory",
            "1GiB",
            "--gpu-memory",
            "8GiB",
            "--env",
            "A=b=c",
            "--array",
            "1-3,5",
            "--timeout",
            "2h",
            "--after",
            "0193:one_done",
            "--label",
            "fast",
            "--no-capture",
            "--params",
            "{\"lr\": 1}",
            "--priority",
            "-5",
            "--",
            "python",
            "-c",
            "print(1)",
        ]);
        let request = request(&args).unwrap();
        assert_eq!(request.command, ["python", "-c", "print(1)"]);
        assert_eq!((request.cpu_milli, request.memory_bytes, request.gpus), (500, 1 << 30, 1));
        assert_eq!((request.env["A"].as_str(), request.array.as_str(), request.timeout_s), ("b=c", "1-3,5", 7_200));
        assert_eq!((request.labels["fast"].as_str(), request.capture, request.priority), ("", false, -5));
        assert_eq!(request.check(), Ok(()));
    }

    #[test]
    fn a_job_inherits_the_cache_mode_unless_it_has_its_own() {
        let env = |words: &[&str], mode: Option<&str>| {
            super::env(&parse(&[words, &["--", "true"]].concat()), mode.map(str::to_owned)).get(CACHE_MODE).cloned()
        };
        assert_eq!(env(&[], Some("off")).as_deref(), Some("off"));
        assert_eq!(env(&["--env", "FNODE_CACHE=verify:0.1"], Some("off")).as_deref(), Some("verify:0.1"));
        assert_eq!((env(&[], None), env(&[], Some(""))), (None, None));
    }

    #[test]
    fn the_default_project_is_the_name_of_the_directory() {
        let tmp = tempfile::tempdir().unwrap();
        let dir = tmp.path().join("mnist");
        std::fs::create_dir(&dir).unwrap();
        let args = parse(&[dir.to_str().unwrap(), "--", "true"]);
        assert_eq!(project(&args).unwrap(), "mnist");
        let root = parse(&["/", "--", "true"]);
        assert!(project(&root).unwrap_err().to_string().ends_with("choose a name with --project NAME"));
    }

    #[test]
    fn parameters_are_a_json_object_or_a_file_with_one() {
        let tmp = tempfile::tempdir().unwrap();
        let file = tmp.path().join("params.json");
        std::fs::write(&file, "{\"lr\": 0.1}").unwrap();
        assert_eq!(params(file.to_str().unwrap()).unwrap(), "{\"lr\": 0.1}");
        assert!(params("[1]").is_err(), "parameters must be an object");
        assert!(params("{").is_err() && params("/no/such/file").is_err());
        std::fs::write(&file, "lr: 1").unwrap();
        assert!(params(file.to_str().unwrap()).is_err());
    }
}
