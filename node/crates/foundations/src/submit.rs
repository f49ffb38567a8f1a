//! `foundations submit` and `foundations deploy`: submit a directory and a command as a job, and print the output of the
//! job until it ends. `submission.rs` does the first part.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::{Command as Program, Stdio};

use crate::args::{DeployArgs, ProjectSubmitArgs};
use crate::config::ConfigDirs;
use crate::console::Console;
use crate::error::AtlasError;
use crate::submission::{AtlasTask, CommandLine, LENIENT, Submission};
use api::job::{JobDetails, JobStatus};
use api::node::NodeInfo;
use cli::exit::Exit;
use cli::follow;
use cli::follow::LogStart;
use cli::output::{Printer, say, write_out};
use client::Client;
use client::error::{ClientError, plain};
use local::home::Home;

pub(crate) async fn submit(mut client: Client, args: &ProjectSubmitArgs, console: Console) -> Result<Exit, AtlasError> {
    let (config, directory, command) = submit_arguments(args)?;
    let task = AtlasTask::Command { config, entrypoint: args.entrypoint.clone().map(CommandLine::Text), command };
    // With Foundations, jobs used the packages of the machine. Old requirements that can no longer be installed must not
    // stop a job.
    let options = vec![LENIENT.to_owned()];
    let submission = Submission { options, ..Submission::new(task, args.needs.values.clone()) };
    let job = submission.submit(&mut client, &directory, console).await?.id;
    match (args.stream_job_logs, args.needs.strict) {
        (true, strict) => stream(&mut client, &job, strict, console).await,
        (false, true) => end(&mut client, &job, true).await,
        (false, false) => Ok(Exit::Done),
    }
}

/// `foundations deploy` with a directory.
pub(crate) async fn deploy(mut client: Client, args: &DeployArgs, console: Console) -> Result<Exit, AtlasError> {
    let task = AtlasTask::Script { environment: args.env.clone(), script: args.entrypoint.clone() };
    let submission = Submission::new(task, args.needs.values.clone());
    let job = submission.submit(&mut client, &args.directory, console).await?;
    let is_quiet = std::env::var("DISABLE_LOG_STREAMING").is_ok_and(|arg| arg != "False" && !arg.is_empty());
    match (is_quiet, job.is_local || args.needs.strict) {
        (false, _) => stream(&mut client, &job.id, args.needs.strict, console).await,
        // The job of a local environment must have ended when this command returns, as in Foundations.
        (true, true) => end(&mut client, &job.id, args.needs.strict).await,
        (true, false) => Ok(Exit::Done),
    }
}

/// `foundations deploy DRIVER`. The driver runs on this machine, and the stages that it creates run in the cluster.
pub(crate) async fn drive(
    mut client: Client,
    driver: &Path,
    env: &str,
    package: &local::EmbeddedFiles,
) -> Result<Exit, AtlasError> {
    ConfigDirs::of_process().environment(env)?;
    let name = driver.display();
    if driver.extension().is_none_or(|extension| extension != "py") {
        return Err(AtlasError::Foundations(format!(
            "Driver file `{name}` needs to be a python file with an extension `.py`"
        )));
    }
    if !driver.is_file() {
        return Err(AtlasError::Foundations(format!("Driver file `{name}` does not exist")));
    }
    let _: NodeInfo = client.get("/node").await?;
    let failed = |error: std::io::Error| ClientError::Start(format!("cannot run {name}: {}", plain(&error)));
    let sdk = local::sdk::unpack(package, &Home::new(client.home()).sdk()).map_err(failed)?;
    // Foundations imported drivers from the root of the project, so their own imports rely on that.
    let current_dir = std::env::current_dir().map_err(failed)?;
    let mut path = vec![current_dir, sdk];
    path.extend(std::env::var_os("PYTHONPATH").iter().flat_map(std::env::split_paths));
    let path = std::env::join_paths(path).map_err(|error| failed(std::io::Error::other(error)))?;
    let binary = std::env::current_exe().map_err(failed)?;
    let run = |python: &str| {
        let mut program = Program::new(python);
        program.arg(driver).env("PYTHONPATH", &path).env("FNODE_BIN", &binary).stdin(Stdio::inherit());
        // The driver itself is not tracked, only the stages that it runs.
        program.env("FOUNDATIONS_COMMAND_LINE", "True").env("FNODE_HOME", client.home()).status()
    };
    let ended = match run("python") {
        Err(error) if error.kind() == ErrorKind::NotFound => run("python3"),
        ended => ended,
    };
    let status = ended.map_err(failed)?;
    Ok(match status.code() {
        Some(0) => Exit::Done,
        Some(code) => Exit::Job(u8::try_from(code).unwrap_or(1)),
        None => Exit::Failed,
    })
}

/// The configuration, the directory and the command, from positional arguments or from options.
fn submit_arguments(args: &ProjectSubmitArgs) -> Result<(String, PathBuf, CommandLine), AtlasError> {
    let usage = |what: &str| {
        let remedy = "write: foundations submit SCHEDULER-CONFIG JOB-DIRECTORY COMMAND...";
        AtlasError::Cli(ClientError::usage(what, remedy))
    };
    let has_options =
        args.config_option.is_some() || args.directory_option.is_some() || !args.command_option.is_empty();
    match (&args.config, &args.directory) {
        (Some(_), _) if has_options => {
            Err(usage("configuration, directory and command are given both as arguments and as options"))
        }
        (Some(config), Some(directory)) => {
            Ok((config.clone(), directory.clone(), CommandLine::List(args.command.clone())))
        }
        (Some(_), None) => Err(usage("the job's directory is missing")),
        (None, _) if has_options => {
            let command = match args.command_option.as_slice() {
                [text] => CommandLine::Text(text.clone()),
                several => CommandLine::List(several.to_vec()),
            };
            let config = args.config_option.clone().unwrap_or_else(|| "scheduler".to_owned());
            Ok((config, args.directory_option.clone().unwrap_or_else(|| PathBuf::from(".")), command))
        }
        (None, _) => Err(usage("configuration and directory are missing")),
    }
}

/// Prints the output of a job until it ends. Ctrl-C does not stop the job.
async fn stream(client: &mut Client, id: &str, strict: bool, console: Console) -> Result<Exit, AtlasError> {
    console.info("Job queued. Ctrl-C to stop streaming - job will not be interrupted or cancelled.");
    let mut begun = || {
        console.info("Job running, streaming logs.");
        Ok(())
    };
    let followed = follow::follow_to_record(client, id, &LogStart::default(), Printer::new(false), &mut begun).await?;
    let Some(followed) = followed else { return Ok(Exit::Interrupted) };
    if followed.is_line_open {
        write_out(b"\n")?;
    }
    let is_completed = followed.job.line.state == JobStatus::Completed;
    console.info(&format!("Job '{id}' has {}.", if is_completed { "completed" } else { "failed" }));
    Ok(exit(&followed.job, strict))
}

/// Waits for the end of a job without printing its output.
async fn end(client: &mut Client, id: &str, strict: bool) -> Result<Exit, AtlasError> {
    let Some(waited) = follow::interruptible(follow::wait(client, id, None)).await else {
        return Ok(follow::detached(id));
    };
    Ok(waited?.map_or(Exit::Failed, |job| exit(&job, strict)))
}

/// Exit code for the end of a job. In Foundations, the failure of a job was not a failure of the command. With
/// `--strict`, it is.
fn exit(job: &JobDetails, strict: bool) -> Exit {
    if job.line.state == JobStatus::Completed {
        return Exit::Done;
    }
    say(&format!("foundations: job {} {}", job.line.id, follow::how(job)));
    if strict { Exit::Failed } else { Exit::Done }
}
