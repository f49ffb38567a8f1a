//! The commands `foundations` and `atlas-server`. They are this program under other names, with the arguments,
//! messages and exit codes that users of Foundations and Atlas know. `args.rs` has the arguments, `error.rs` decides
//! where messages are printed, and the other files execute the commands with the functions of `fnode`'s own commands.
//!
//! These commands use only the requests that `fnode` also uses. There is no separate scheduler, tracker or archive:
//! every configuration stands for this cluster.

mod args;
pub(crate) mod config;
mod console;
mod deployment;
mod error;
mod job_config;
mod job_values;
mod laptop;
mod monitor_times;
mod params;
mod queue;
mod retrieve;
mod scaffold;
mod sdk_request;
mod serve;
mod server;
mod submission;
mod submit;
mod worker_image;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::{CommandFactory, Parser};

pub(crate) use console::Console;
pub(crate) use error::AtlasError;
pub(crate) use params::FILE as PARAMS_FILE;
pub use sdk_request::sdk_request;
pub(crate) use submission::{Submission, add_root_to_python_path};

use args::{AtlasCommand, AtlasServerCli, DeleteCommand, FoundationsCli, InfoArgs, OrbitCommand, ServerCommand};
use cli::error::explain_usage_of;
use cli::exit::Exit;
use cli::output::{say, write_out};
use cli::{NodeProgram, small_runtime};
use client::Client;
use client::error::ClientError;
use config::ConfigDirs;
use error::explain;

/// Runs `foundations` with `args`, which include the name of the program, and returns the exit status.
#[must_use]
pub fn foundations(args: impl IntoIterator<Item = OsString>, node: &dyn NodeProgram) -> ExitCode {
    run(args, "foundations", |args| run_foundations(args, node))
}

/// Runs `atlas-server` with `args`, which include the name of the program, and returns the exit status.
#[must_use]
pub fn atlas_server(args: impl IntoIterator<Item = OsString>, node: &dyn NodeProgram) -> ExitCode {
    run(args, "atlas-server", |args| run_server(args, node))
}

fn run<P: Parser + CommandFactory>(
    args: impl IntoIterator<Item = OsString>,
    program: &str,
    run: impl FnOnce(P) -> Result<Exit, AtlasError>,
) -> ExitCode {
    let args: Vec<OsString> = args.into_iter().collect();
    let result = match P::try_parse_from(&args) {
        Ok(args) => run(args),
        Err(error) => {
            let (text, exit) = explain_usage_of(P::command(), &error, &args);
            match exit {
                Exit::Done => drop(write_out(text.as_bytes())),
                _ => say(text.trim_end()),
            }
            return exit.into();
        }
    };
    let exit = result.unwrap_or_else(|error| {
        let (message, exit) = explain(&error);
        match message {
            Some(line) if error.is_of_foundations() => drop(write_out(format!("{line}\n").as_bytes())),
            Some(line) => say(&format!("{program}: {line}")),
            None => {}
        }
        exit
    });
    exit.into()
}

fn run_foundations(args: FoundationsCli, node: &dyn NodeProgram) -> Result<Exit, AtlasError> {
    let console = Console::new(args.debug);
    match args.command {
        _ if args.version => queue::print(&format!("Running Foundations version {}", env!("CARGO_PKG_VERSION"))),
        None => {
            write_out(FoundationsCli::command().render_help().to_string().as_bytes())?;
            Ok(Exit::Done)
        }
        Some(AtlasCommand::Init(args)) => scaffold::init(&args.project_name),
        Some(AtlasCommand::Info(args)) => info(&args),
        Some(AtlasCommand::Setup(args)) => server::setup(server::home()?, args.what, console, node),
        Some(AtlasCommand::Serving(_)) => {
            let remedy = "add a foundations_package_manifest.yaml to the job, and run: foundations serve start JOB_ID";
            Err(ClientError::Start(format!("`serving` was replaced by `serve`; {remedy}")).into())
        }
        Some(command) => {
            let client = cli::client(&server::home()?, &|name| std::env::var(name).ok());
            small_runtime()?.block_on(run_with_daemon(command, client, console, node))
        }
    }
}

/// Executes the commands that need the daemon.
async fn run_with_daemon(
    command: AtlasCommand,
    client: Client,
    console: Console,
    node: &dyn NodeProgram,
) -> Result<Exit, AtlasError> {
    match command {
        AtlasCommand::Submit(args) => submit::submit(client, &args, console).await,
        AtlasCommand::Deploy(args) => match &args.driver {
            Some(driver) => submit::drive(client, driver, &args.env, &node.python_package()).await,
            None => submit::deploy(client, &args, console).await,
        },
        AtlasCommand::Get(args) => retrieve::get(client, &args).await,
        AtlasCommand::Stop(args) => {
            let (config, job) = stop_target(&args.args)?;
            ConfigDirs::of_process().submission(config)?;
            queue::stop(client, config, job).await
        }
        AtlasCommand::ClearQueue(args) => {
            ConfigDirs::of_process().submission(&args.config)?;
            queue::clear(client).await
        }
        AtlasCommand::Delete(DeleteCommand::Job(args)) => {
            ConfigDirs::of_process().submission(&args.config)?;
            queue::delete(client, &args.config, &args.job).await
        }
        AtlasCommand::Serve(command) => serve::serve(client, command, console).await,
        AtlasCommand::Orbit(OrbitCommand::Serve(command)) => serve::orbit(client, command, console).await,
        AtlasCommand::Monitor(command) => serve::monitor(client, command, console).await,
        AtlasCommand::Login(_) => server::login(client, console).await,
        // The other commands do not need the daemon and were executed before.
        _ => Ok(Exit::Done),
    }
}

fn run_server(args: AtlasServerCli, node: &dyn NodeProgram) -> Result<Exit, AtlasError> {
    let home = server::home()?;
    match args.command {
        ServerCommand::Start(args) => server::start(home, &args, Console::new(false), node),
        ServerCommand::Stop => small_runtime()?.block_on(server::stop(Client::new(&home.value))),
        ServerCommand::Version => small_runtime()?.block_on(server::version(Client::new(&home.value))),
    }
}

/// The configuration and the job in `stop CONFIG JOB`. The documentation of Foundations also had
/// `stop job CONFIG JOB`.
fn stop_target(args: &[String]) -> Result<(&str, &str), ClientError> {
    match args {
        [config, job] => Ok((config, job)),
        [arg, config, job] if arg == "job" => Ok((config, job)),
        _ => Err(ClientError::usage("there are too many arguments", "write: foundations stop SCHEDULER-CONFIG JOB_ID")),
    }
}

/// `foundations info --env`.
fn info(args: &InfoArgs) -> Result<Exit, AtlasError> {
    if !args.env {
        return queue::print("usage: foundations info [--env ENV]");
    }
    let listings = ConfigDirs::of_process().listings();
    if listings.is_empty() {
        say("foundations: you can submit with the names scheduler and local, which need no file");
        return queue::print("No environments available");
    }
    let width = listings.iter().flat_map(|listing| listing.files.keys().map(String::len)).max().unwrap_or(0);
    let width = width.max("env_name".len());
    let sections = listings.iter().map(|listing| {
        let rows = listing.files.iter().map(|(name, path)| format!("{name:width$}  {}", path.display()));
        let table = std::iter::once(format!("{:width$}  env_path", "env_name")).chain(rows);
        format!("{}\n{}", listing.title, table.collect::<Vec<_>>().join("\n"))
    });
    queue::print(&sections.collect::<Vec<_>>().join("\n\n"))
}
