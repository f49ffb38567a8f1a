//! `fnode submit`: creates the request from the arguments, lets the crate `client` prepare it, and prints the response.

pub(crate) mod cache;
pub(crate) mod forecast;
pub mod sbatch;

use proto::model::sharing::is_batch;
use proto::{ByteSize, GroupId};
use serde::Serialize;

use super::args::SubmitArgs;
use super::exit::Exit;
use super::output::{Printer, fields, say};
use crate::follow;
use crate::follow::LogStart;
use crate::output::time::now_unix_ms;
use api::job::JobStatus;
use api::submit::{CACHE_MODE, Choices, SubmitRequest, SubmitResponse};
use client::Client;
use client::error::ClientError;
use client::report::counted;
use client::submit::bundle::Sent;
use client::submit::prepare::WorkKind;
use client::submit::{check_directory, post, prepare_job, typed_paths};

const DECIDED_WITHIN: std::time::Duration = std::time::Duration::from_secs(10);

/// The output of `fnode submit`.
#[derive(Clone, Debug, Serialize)]
pub struct Submitted {
    #[serde(flatten)]
    pub answer: SubmitResponse,
    /// The bundle. Absent with `--no-bundle`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bundle: Option<BundleLine>,
    /// Size of the files that were sent. Files that the daemon already has are not sent again.
    sent_bytes: u64,
    /// What suggested commands call the work.
    #[serde(skip)]
    pub(crate) short_name: String,
}

#[derive(Clone, Debug, Serialize)]
pub struct BundleLine {
    manifest: String,
    files: u32,
    pub total_bytes: u64,
    manifest_bytes: u64,
}

impl Submitted {
    /// The size of the bundle, and how much of it was sent. Empty without a bundle.
    pub(crate) fn bundle_text(&self) -> String {
        let Some(bundle) = &self.bundle else { return String::new() };
        let (all, sent) = (ByteSize(bundle.total_bytes), ByteSize(self.sent_bytes));
        format!("{}, {all}; sent {sent}", counted(bundle.files, "file"))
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

pub(crate) async fn submit(mut client: Client, args: &SubmitArgs, output: Printer) -> Result<Exit, ClientError> {
    let submitted = submit_job(&mut client, args, output.is_json()).await?;
    if !submitted.answer.warning.is_empty() {
        say(&format!("fnode: warning: {}", submitted.answer.warning));
    }
    let waits = args.follow || args.wait || args.propagate;
    if args.quiet && !output.is_json() {
        return finish_quietly(client, &submitted.answer.id, args, output).await;
    }
    let link =
        if output.is_json() { String::new() } else { super::page::job_link(&mut client, &submitted.answer.id).await };
    print_submitted(&submitted, link, args, output)?;
    if !waits {
        return Ok(Exit::Done);
    }
    if args.options.value("cache").is_some() && submitted.answer.jobs == 1 {
        // A job that waits for others is decided later, and `job show` then has the line.
        let _ = tokio::time::timeout(DECIDED_WITHIN, cache::announce(&mut client, &submitted.answer.id)).await;
    }
    finish(client, &submitted.answer, args, output).await
}

/// Sends the directory and submits the job. Prints only the progress, and nothing if `is_quiet` is set.
pub(crate) async fn submit_job(
    client: &mut Client,
    args: &SubmitArgs,
    is_quiet: bool,
) -> Result<Submitted, ClientError> {
    let mut job = request(args)?;
    let sent = prepare_job(client, &mut job, args.top()?.as_deref(), WorkKind::Job, is_quiet).await?;
    Ok(submitted(post(client, "/jobs", &job, &job.id).await?, &job, sent.as_ref()))
}

pub fn submitted(response: SubmitResponse, request: &SubmitRequest, sent: Option<&Sent>) -> Submitted {
    let short_name = crate::output::screen::shortest_name(&response.id, &request.name, &request.project);
    let bundle = sent.map(|sent| BundleLine {
        manifest: sent.answer.manifest.clone(),
        files: sent.answer.files,
        total_bytes: sent.answer.total_bytes,
        manifest_bytes: sent.manifest_bytes,
    });
    Submitted { answer: response, bundle, sent_bytes: sent.map_or(0, |sent| sent.sent_bytes), short_name }
}

/// Prints the result to standard output. If the command waits for the job, standard output is for the job, and the
/// result goes to standard error.
fn print_submitted(submitted: &Submitted, link: String, args: &SubmitArgs, output: Printer) -> Result<(), ClientError> {
    let waits = args.follow || args.wait || args.propagate;
    match (output.is_json(), waits) {
        // `--wait` prints exactly one JSON value: the job after its end.
        (true, true) if !args.follow => Ok(()),
        (true, true) => output.print_json_line(submitted),
        (true, false) => output.print_json(submitted),
        (false, true) => {
            say(text(submitted, link, false).trim_end());
            Ok(())
        }
        (false, false) => output.print(submitted, |submitted| text(submitted, link, true)),
    }
}

fn text(submitted: &Submitted, link: String, with_next: bool) -> String {
    let response = &submitted.answer;
    let jobs =
        if response.jobs > 1 { format!("{} ({} jobs)", response.id, response.jobs) } else { response.id.clone() };
    let next =
        if with_next { format!("fnode logs -f {0}    fnode stop {0}", submitted.short_name) } else { String::new() };
    fields(&[
        ("job", jobs),
        ("bundle", submitted.bundle_text()),
        ("held by", submitted.holders_text()),
        ("state", state_text(response)),
        ("link", link),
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

/// Prints only the id. The exit code alone shows the result.
async fn finish_quietly(mut client: Client, id: &str, args: &SubmitArgs, output: Printer) -> Result<Exit, ClientError> {
    output.write_text(&format!("{id}\n"))?;
    if !args.wait && !args.propagate {
        return Ok(Exit::Done);
    }
    let Some(ended) = follow::interruptible(follow::wait(&mut client, id, None)).await else {
        return Ok(follow::detached(id));
    };
    Ok(ended?.map_or(Exit::Failed, |job| follow::exit_of(&job, args.propagate)))
}

/// Follows the job or waits for its end. The exit code depends on the result of the job.
async fn finish(
    client: Client,
    response: &SubmitResponse,
    args: &SubmitArgs,
    output: Printer,
) -> Result<Exit, ClientError> {
    let is_array = response.jobs > 1 || args.options.value("array").is_some();
    if args.follow && !is_array {
        return follow::follow_to_end(client, &response.id, &LogStart::default(), args.propagate, output).await;
    }
    if args.follow {
        say("fnode: each job of an array has its own log, see fnode logs JOB/INDEX; waiting for all jobs");
    }
    let ids = vec![response.id.clone()];
    follow::wait_to_end(client, &ids, None, args.propagate, output).await
}

/// The job that the arguments describe, with its project and its parameters. It has no files yet.
pub fn request(args: &SubmitArgs) -> Result<SubmitRequest, ClientError> {
    if args.dry_run && args.sbatch.is_empty() {
        return Err(ClientError::usage("only fnode submit on a node makes a dry run", "leave out --dry-run"));
    }
    if !args.sbatch.is_empty() {
        let what = "only a job, a step or a schedule that is submitted on a node can be a batch script";
        return Err(ClientError::usage(what, "submit it there, or give a command instead of --sbatch"));
    }
    if let Some(word) = args.command.iter().find(|word| ["&&", "||"].contains(&word.as_str())) {
        let what = format!("no shell reads the command, so {word} would be an argument of {}", args.command[0]);
        return Err(ClientError::usage(what, "use sh -c 'LINE'"));
    }
    let mut request = SubmitRequest {
        id: GroupId::v7(now_unix_ms(), rand::random()).to_string(),
        user: client::named_user(),
        project: project(args)?,
        command: args.command.clone(),
        ..SubmitRequest::default()
    };
    if let Some(dir) = args.files() {
        let usual = local::project_file::read(dir).map_err(ClientError::Wrong)?.options;
        client::options::of_words(&usual)?.apply(&mut request);
    }
    client::options::with_params(&args.options)?.apply(&mut request);
    if let Some(dir) = args.sent_directory()? {
        typed_paths::start_below(&mut request, &dir);
        typed_paths::lead_into_copy(&mut request, &dir.top)?;
    }
    request.set_umask(client::umask());
    // A batch script and an engine share their directory by themselves, wherever the nodes can.
    let is_undecided = !Choices::of(&request.env).has_separate_directories && request.engine.is_none();
    let has_nodes = request.node_count.is_some_and(|count| count.max > 1);
    request.shared_directory |= has_nodes && is_undecided && args.files().is_some() && !is_batch(&request.command);
    if args.is_run {
        complete_run(&mut request)?;
    }
    // The cache mode of this process is inherited, unless `--env` sets another one.
    if let Some(mode) = std::env::var(CACHE_MODE).ok().filter(|mode| !mode.is_empty()) {
        request.env.entry(CACHE_MODE.to_owned()).or_insert(mode);
    }
    // The node makes the same check, but only after the upload.
    request.check().map_err(ClientError::Refused)?;
    Ok(request)
}

/// Adds what `run` asks for and `submit` does not.
fn complete_run(request: &mut SubmitRequest) -> Result<(), ClientError> {
    Choices::edit(&mut request.env, |it| it.is_run = true);
    // A batch script can ask for an array.
    api::options::entrances::RUN.check_request(request, "").map_err(ClientError::Refused)
}

/// The project from `--project`, or else that of the directory.
fn project(args: &SubmitArgs) -> Result<String, ClientError> {
    let given = args.options.value("project");
    args.files().filter(|_| given.is_none()).map(check_directory).transpose()?;
    client::project::for_work(given, args.files())
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::args::{Cli, Command};

    fn parse(words: &[&str]) -> SubmitArgs {
        let words = ["fnode", "submit"].iter().chain(words);
        match Cli::try_parse_from(words).unwrap().command {
            Command::Submit(args) => *args,
            other => panic!("{other:?}"),
        }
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
}
