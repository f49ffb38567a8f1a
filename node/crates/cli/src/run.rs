//! `fnode run`: submits a job, follows it, and brings its changes back into the submitted directory.

use std::io::IsTerminal as _;
use std::time::Duration;

use api::job::{JobDetails, JobStatus};
use api::submit::{Choices, SubmitRequest};
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::args::SubmitArgs;
use crate::client::Client;
use crate::error::{CliError, message, plain};
use crate::exit::Exit;
use crate::jobs::follow::{self, Followed, LogStart};
use crate::jobs::get::bring_back;
use crate::jobs::merge::Merge;
use crate::output::{Printer, clean, say};
use crate::submit::active_environment::explain_missing_module;
use crate::submit::{self, path_hints, sbatch};

const LOOK_EVERY: Duration = Duration::from_secs(2);
/// The code of a program that SIGPIPE has ended.
const CLOSED_PIPE: u8 = 141;

pub(crate) async fn run(mut client: Client, mut args: SubmitArgs, output: Printer) -> Result<Exit, CliError> {
    if let Some(below) = args
        .files()
        .and_then(path_hints::current_below)
        .filter(|_| !args.options.has("chdir") && args.sbatch.is_empty())
    {
        args.options = args.options.then(&crate::options::of_values([("chdir", below.as_str())])?);
    }
    args.is_run = true;
    submit::cache::add_default(&mut args)?;
    if args.dry_run {
        return sbatch::submit(client, args, output).await;
    }
    sbatch::expand(&mut args)?;
    let (mut request, sent) = submit::prepare_job(&mut client, &args, output.is_json()).await?;
    let (sent, dir) =
        (sent.map(|sent| sent.files), args.dir().canonicalize().unwrap_or_else(|_| args.dir().to_owned()));
    sent.iter().try_for_each(|sent| submit::chosen_files::check(&dir, sent, &request, "the job"))?;
    submit::variables::choose(&dir, sent.as_ref(), &mut request, true);
    complete(&mut request)?;
    warn_about_stdin();
    let mut interrupts = signal(SignalKind::interrupt()).map_err(|error| CliError::Start(plain(&error)))?;
    let answer = submit::post(&mut client, "/jobs", &request, &request.id).await?;
    let (id, later) =
        (&answer.id, format!("get its files with: fnode job get {} --to {}", answer.id, args.dir().display()));
    say(&format!("fnode: job {id}"));
    if !answer.warning.is_empty() {
        say(&format!("fnode: warning: {}", answer.warning));
    }

    let mut is_stopped = false;
    let (watcher, stopper) = (client.another(), client.another());
    let finish = async {
        if request.cache {
            submit::cache::announce(&mut client, id).await;
        }
        let start = LogStart { separates_notes: true, ..LogStart::default() };
        let Followed { job, is_line_open } = follow::follow(&mut client, id, &start, output, &mut || Ok(())).await?;
        if is_line_open && std::io::stdout().is_terminal() {
            say("");
        }
        let mut got = None;
        if sent.is_some() {
            let merge = Merge::new(&mut client, &job, &dir, sent).await?;
            got = Some(bring_back(&mut client, id, merge, output.is_json()).await?);
        }
        Ok::<_, CliError>((job, got))
    };
    let ended = tokio::select! {
        ended = finish => ended.map_err(Some),
        never = explain_waits(watcher, id) => match never {},
        () = stop_at_interrupt(stopper, id, &mut interrupts, &mut is_stopped) => Err(None),
    };
    let (job, got) = match ended {
        Ok(ended) => ended,
        Err(error) => {
            error.iter().for_each(|error| say(&format!("fnode: {}", message(error))));
            say(&format!("fnode: the job does not need this command; after its end, {later}"));
            return Ok(error.map_or(Exit::Interrupted, |it| {
                if matches!(it, CliError::OutputClosed) { Exit::Job(CLOSED_PIPE) } else { Exit::Failed }
            }));
        }
    };
    if output.is_json() {
        output.print_json_line(&serde_json::json!({ "job": job, "files": got }))?;
    } else {
        let files =
            got.map(|got| got.summary()).or(job.outputs.as_ref().map(|_| format!("; {later}"))).unwrap_or_default();
        let node = job.line.node.as_ref().map(|node| format!("on {} ", node.name)).unwrap_or_default();
        say(&format!("fnode: the job {node}{}{files}", follow::how(&job)));
        explain_missing_module(&mut client, &job).await;
    }
    Ok(if is_stopped { Exit::Interrupted } else { follow::exit_of(&job, true) })
}

/// Adds what `run` asks for and `submit` does not.
pub(crate) fn complete(request: &mut SubmitRequest) -> Result<(), CliError> {
    let has_nodes = request.node_count.is_some_and(|count| count.max > 1);
    request.shared_directory |= has_nodes && !Choices::of(&request.env).has_separate_directories;
    Choices::edit(&mut request.env, |it| it.is_run = true);
    // A batch script can ask for an array.
    api::options::entrances::RUN.check_request(request, "").map_err(CliError::Refused)
}

/// Stops the job at the first Ctrl-C. Returns at the second, or if the job cannot be stopped any more.
async fn stop_at_interrupt(mut client: Client, id: &str, interrupts: &mut Signal, is_stopped: &mut bool) {
    interrupts.recv().await;
    if let Err(error) = client.post::<api::Done>(&format!("/jobs/{id}/stop?interrupt=true"), &()).await {
        return say(&format!("\nfnode: {}", message(&error)));
    }
    *is_stopped = true;
    say("\nfnode: the job is being stopped, and its files follow; press Ctrl-C again to leave");
    interrupts.recv().await;
}

/// Says why the job waits or stalls, once for each reason.
async fn explain_waits(mut client: Client, id: &str) -> std::convert::Infallible {
    let (mut said, mut pause) = (String::new(), LOOK_EVERY);
    loop {
        tokio::time::sleep(pause).await;
        let Ok(JobDetails { line, .. }) = client.get(&format!("/jobs/{id}")).await else { continue };
        pause = LOOK_EVERY * if line.state == JobStatus::Queued { 1 } else { 5 };
        // A terminal has a line for transfers, and the log has the warnings.
        let is_shown = (line.fetching.is_some() && std::io::stderr().is_terminal()) || line.reason == line.warning;
        let kind = line.reason.replace(|c: char| c.is_ascii_digit(), "");
        if std::mem::replace(&mut said, kind) != said && !is_shown && !line.reason.is_empty() {
            say(&format!("fnode: {}: {}", line.state.as_str(), clean(&line.reason, &[])));
        }
    }
}

fn warn_about_stdin() {
    if !std::io::stdin().is_terminal() && rustix::io::ioctl_fionread(std::io::stdin()).is_ok_and(|bytes| bytes > 0) {
        say("fnode: warning: a job gets no standard input; put it into a file, and run sh -c 'COMMAND < FILE'");
    }
}
