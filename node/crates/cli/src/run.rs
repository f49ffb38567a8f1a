//! `fnode run`: submits a job, follows it, and brings its changes back into the submitted directory.

pub mod streams;

use std::ffi::OsString;
use std::io::IsTerminal as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;

use api::job::JobDetails;
use api::submit::Choices;
use proto::Manifest;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::args::{RunArgs, separate_command};
use crate::error::message;
use crate::exit::Exit;
use crate::follow;
use crate::follow::waits::explain_waits;
use crate::follow::{Followed, LogStart};
use crate::output::{Printer, say};
use crate::submit;
use crate::submit::sbatch;
use client::Client;
use client::directory::top::folder_below;
use client::error::{ClientError, plain};
use client::fetch::merge::Merge;
use client::fetch::{Got, bring_back};
use client::report::clean;
use client::submit::input::StandardInput;
use client::submit::missing_module::explain_missing;
use client::submit::prepare::WorkKind;

/// The codes of a program that SIGPIPE or SIGTERM has ended.
const CLOSED_PIPE: u8 = 141;
const TERMINATED: u8 = 143;

/// A job that this command has submitted.
struct SubmittedRun<'a> {
    id: &'a str,
    dir: &'a Path,
    /// How to get the files without this command.
    later: String,
    /// With a session, whether that has a terminal.
    session: Option<bool>,
    input: StandardInput,
    uses_cache: bool,
    output: Printer,
}

/// If `args` are those of `fnode run`, adds the `--` that they may lack.
pub(crate) fn add_separator(args: &mut Vec<OsString>) {
    let is_command = |at: &usize| !args[*at].as_encoded_bytes().starts_with(b"-") && args[at - 1] != "--home";
    let Some(at) = (1..args.len()).find(is_command).filter(|at| args[*at] == "run") else { return };
    // Many projects have a directory such as `python` or `env`.
    let is_program = |word: &str| {
        let path = std::env::var_os("PATH").unwrap_or_default();
        !word.contains('/') && (word == "python" || std::env::split_paths(&path).any(|dir| dir.join(word).is_file()))
    };
    let mut words = args.split_off(at + 1);
    separate_command(&mut words, &|word| Path::new(word).is_dir() && !is_program(word));
    args.extend(words);
}

pub(crate) async fn run(mut client: Client, args: RunArgs, output: Printer) -> Result<Exit, ClientError> {
    let session = (args.interactive || args.tty).then_some(args.tty);
    let mut args = args.job;
    // A run also starts where its user stands if the directory is named.
    let below = args.dir.as_deref().and_then(|dir| folder_below(dir, Path::new(".")));
    if let Some(below) = below.filter(|_| !args.options.has("chdir") && args.sbatch.is_empty()) {
        args.options = args.options.then(&client::options::of_values([("chdir", below.as_str())])?);
    }
    args.is_run = true;
    // No trace shows what a user types.
    args.no_cache |= session.is_some();
    submit::cache::add_default(&mut args)?;
    if args.dry_run {
        return sbatch::submit(client, args, output).await;
    }
    sbatch::expand(&mut args)?;
    if session.is_some() {
        args.options = client::options::of_values([("on-lost", "fail")])?.then(&args.options);
    }
    let mut request = submit::request(&args)?;
    let (top, is_json) = (args.top()?, output.is_json());
    let sent = client::submit::prepare_job(&mut client, &mut request, top.as_deref(), WorkKind::Job, is_json).await?;
    let sent = sent.map(|sent| sent.files);
    let dir = top.map(|top| top.canonicalize().unwrap_or(top)).unwrap_or_default();
    let home = std::env::home_dir().and_then(|home| local::home::identity_of_folder(&home));
    Choices::edit(&mut request.env, |it| it.home = home);
    let input = if session.is_some() {
        streams::make_session(&mut request, is_json)?;
        StandardInput::Absent
    } else {
        Choices::edit(&mut request.env, |it| it.has_separate_streams = !is_json && streams::are_apart());
        StandardInput::read()?
    };
    input.attach(&mut client, &mut request, sent.as_ref(), is_json).await?;
    let handle = |kind| signal(kind).map_err(|error| ClientError::Start(plain(&error)));
    let interrupts = handle(SignalKind::interrupt())?;
    let mut terminations = handle(SignalKind::terminate())?;
    let answer = client::submit::post(&mut client, "/jobs", &request, &request.id).await?;
    let id = &answer.id;
    if !args.quiet {
        let name = if request.name.is_empty() { id } else { &request.name };
        let link = crate::page::job_link(&mut client, id).await;
        say(format!("fnode: job {}  {link}", clean(name, &[])).trim_end());
    }
    if !answer.warning.is_empty() {
        say(&format!("fnode: warning: {}", answer.warning));
    }
    let later = format!("get its files with: fnode job get {id} --to {}", args.dir().display());
    let run = SubmittedRun { id, dir: &dir, later, session, input, uses_cache: request.cache, output };
    let stopper = client.another();
    tokio::select! {
        exit = run.finish(client, sent, interrupts) => return exit,
        _ = terminations.recv() => {}
    }
    run.end_at_termination(stopper).await
}

impl SubmittedRun<'_> {
    async fn finish(
        &self,
        mut client: Client,
        sent: Option<Manifest>,
        mut interrupts: Signal,
    ) -> Result<Exit, ClientError> {
        let mut is_stopped = false;
        let other = client.another();
        let ended = if let Some(wants_terminal) = self.session {
            match streams::attend(&mut client, self.id, wants_terminal, &mut is_stopped).await {
                Ok(job) => match follow::interruptible(self.fetch(&mut client, job, sent)).await {
                    Some(fetched) => fetched.map_err(Some),
                    None => Err(None),
                },
                Err(error) => Err(Some(error)),
            }
        } else {
            let followed = async {
                let job = self.follow(&mut client).await?;
                self.fetch(&mut client, job, sent).await
            };
            tokio::select! {
                ended = followed => ended.map_err(Some),
                never = explain_waits(other.another(), self.id) => match never {},
                () = stop_at_interrupt(other.another(), self.id, &mut interrupts, &mut is_stopped) => Err(None),
            }
        };
        let (job, got) = match ended {
            Ok(ended) => ended,
            Err(error) => return Ok(self.leave(error)),
        };
        if self.output.is_json() {
            self.output.print_json_line(&serde_json::json!({ "job": job, "files": got }))?;
        } else {
            let unfetched = job.outputs.as_ref().map(|_| format!("; {}", self.later));
            let files = got.map(|got| got.summary()).or(unfetched).unwrap_or_default();
            let node = job.line.node.as_ref().map(|node| format!("on {} ", node.name)).unwrap_or_default();
            // Several runs may share one terminal.
            let name = if job.line.name.is_empty() { String::new() } else { clean(&job.line.name, &[]) + " " };
            say(&format!("fnode: the job {name}{node}{}{files}", follow::how(&job)));
            explain_missing(&mut client, &job).await;
        }
        if self.input.is_missed() {
            say("fnode: the job has run without its standard input, which has come after its start; pass that with -i");
            return Ok(Exit::Failed);
        }
        Ok(if is_stopped { Exit::Interrupted } else { follow::exit_of(&job, true) })
    }

    async fn follow(&self, client: &mut Client) -> Result<JobDetails, ClientError> {
        if self.uses_cache {
            submit::cache::announce(client, self.id).await;
        }
        let is_data = streams::are_apart() && !std::io::stdout().is_terminal();
        let start = LogStart { separates_notes: true, is_data, ..LogStart::default() };
        let Followed { job, is_line_open } =
            follow::follow(client, self.id, &start, self.output, &mut || Ok(())).await?;
        if is_line_open && std::io::stdout().is_terminal() {
            say("");
        }
        Ok(job)
    }

    async fn fetch(
        &self,
        client: &mut Client,
        job: JobDetails,
        sent: Option<Manifest>,
    ) -> Result<(JobDetails, Option<Got>), ClientError> {
        if sent.is_none() {
            return Ok((job, None));
        }
        let merge = Merge::new(client, &job, self.dir, sent).await?.after_run();
        let got = bring_back(client, self.id, merge, self.output.is_json()).await?;
        client::fetch::home::move_in(client, &job, self.dir).await?;
        Ok((job, Some(got)))
    }

    /// Ends the command without the files. There is no error after Ctrl-C.
    fn leave(&self, error: Option<ClientError>) -> Exit {
        error.iter().for_each(|error| say(&format!("fnode: {}", message(error))));
        let fate = if self.session.is_some() {
            "the job ends with this command"
        } else {
            "the job does not need this command"
        };
        say(&format!("fnode: {fate}; after its end, {}", self.later));
        match error {
            None => Exit::Interrupted,
            Some(ClientError::OutputClosed) => Exit::Job(CLOSED_PIPE),
            Some(_) => Exit::Failed,
        }
    }

    async fn end_at_termination(&self, mut client: Client) -> Result<Exit, ClientError> {
        let id = self.id;
        if self.session.is_some() {
            say(&format!("fnode: job {id} is stopped, because it has lost its input; {}", self.later));
            streams::stop(&mut client, id).await?;
        } else {
            say(&format!("fnode: job {id} goes on; stop it with: fnode stop {id}, or after its end, {}", self.later));
        }
        // The caller must see that the signal has ended this process, and only a new program has no handler for it.
        let _ = std::process::Command::new("/bin/sh").args(["-c", "kill -TERM $$"]).exec();
        Ok(Exit::Job(TERMINATED))
    }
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
