//! The command line. It talks to a node through the HTTP API. [`NodeProgram`] has the commands that need more.
//!
//! Start with `args/mod.rs`, which defines the commands, and [`main`]. Each group of commands has its own file.
//! `error.rs` converts errors to a message and an exit code.
//!
//! The command line asks questions only on a terminal, and every result is also available with `--json`.

pub mod args;
mod cache;
pub mod cluster;
mod completion;
pub mod data_directory;
pub mod doctor;
mod environment;
pub mod error;
pub mod exit;
pub mod follow;
mod guess;
mod guide;
pub mod hosts;
mod image;
mod job_command;
pub mod jobs;
mod levers;
pub mod options;
pub mod output;
mod page;
mod pipeline;
mod pool;
mod program;
pub mod run;
pub mod schedule;
mod sdk;
pub mod service;
mod session;
pub mod settings;
mod several;
pub mod submit;
mod sweep;
pub mod values;
pub mod versions;
mod webhook;
mod work;
mod workspace;

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser as _;

pub use follow::interruptible;
pub use program::{NextSettings, NodeProgram};

use args::{Cli, Command, ConfigCommand, NodeCommand, SdkCommand};
use client::connection::{SharedSocket, When};
use client::error::{ClientError, plain};
use client::{Client, project};
use error::{explain, explain_usage};
use exit::Exit;
use output::{Printer, say, write_out};
use settings::{SOCKET_VARIABLE, Setting, SettingOrigin, Variables, home};

use api::ShutdownRequest;
use api::http::SHARED_SOCKET;
use exec::inventory::gpu::{ProbeArgs, probe_main};
use proto::version::AssetKind;

/// Runs the command line `args`, which includes the name of the program, and returns the exit status.
#[must_use]
pub fn main(args: impl IntoIterator<Item = OsString>, node: &dyn NodeProgram) -> ExitCode {
    let mut args: Vec<OsString> = args.into_iter().collect();
    run::add_separator(&mut args);
    let parsed = Cli::try_parse_from(&args).or_else(|error| {
        if guess::replace_harmless(&error, &mut args) { Cli::try_parse_from(&args) } else { Err(error) }
    });
    let cli = match parsed {
        Ok(cli) => cli,
        Err(error) => return refuse(&error, &args).into(),
    };
    let exit = match run(cli, node) {
        Ok(exit) => exit,
        Err(error) => {
            let (line, exit) = explain(&error);
            if let Some(line) = line {
                say(&format!("fnode: {line}"));
            }
            exit
        }
    };
    exit.into()
}

/// `fnode gpu-probe`: an internal command that runs GPU drivers in a child process, because they may crash.
#[must_use]
pub fn gpu_probe(args: impl Iterator<Item = OsString>) -> ExitCode {
    #[derive(clap::Parser)]
    struct Probe {
        #[command(flatten)]
        args: ProbeArgs,
    }
    match Probe::try_parse_from(std::iter::once("gpu-probe".into()).chain(args)) {
        Ok(probe) => probe_main(&probe.args),
        Err(error) => refuse(&error, &[]).into(),
    }
}

/// Prints help texts and the version to standard output, and errors about arguments to standard error.
fn refuse(error: &clap::Error, args: &[OsString]) -> Exit {
    let (text, exit) = explain_usage(error, args);
    match exit {
        Exit::Done => drop(write_out(text.as_bytes())),
        _ => say(text.trim_end()),
    }
    exit
}

fn run(cli: Cli, node: &dyn NodeProgram) -> Result<Exit, ClientError> {
    let output = Printer::new(cli.common.json);
    let variables = |name: &str| std::env::var(name).ok();
    match &cli.command {
        Command::Completion(args) if args.words.is_empty() => return completion::print_script(args.shell),
        Command::Guide => return guide::print(output),
        _ => {}
    }
    let home = home(cli.common.home.as_deref(), &variables)?;
    match cli.command {
        Command::Start(args) => node.start(home, *args, output),
        Command::Config(ConfigCommand::Show) => {
            // Another node that serves the whole machine has its own settings.
            let client = Client::new(&home.value);
            let next = node.next_settings(home)?.shown;
            small_runtime()?.block_on(cluster::config::show(client, next, output))
        }
        Command::Sdk(SdkCommand::Install(args)) => sdk::install(&node.python_package(), &args, output),
        Command::Doctor(args) if !args.cluster => {
            let settings = node.next_settings(home.clone())?;
            small_runtime()?.block_on(cluster::doctor(Client::new(&home.value), &settings, output))
        }
        Command::Completion(args) => {
            let given = completion::given_home(&args.words).or(cli.common.home);
            let client = client(&settings::home(given.as_deref(), &variables)?, &variables);
            small_runtime()?.block_on(completion::print_names(client, &args.words))
        }
        Command::Restore(args) => node.restore(&home, &args, output),
        // This only connects to the daemon of the data directory. If that one has already stopped, the command must
        // not stop the node that serves the whole machine.
        Command::Shutdown(args) => {
            let request = ShutdownRequest { stop_jobs: args.jobs, leave_within_s: None };
            small_runtime()?.block_on(cluster::shutdown(Client::new(&home.value), &request, output))
        }
        Command::Node(NodeCommand::Ticket(args)) => node.new_ticket(&args, output),
        Command::Node(NodeCommand::Init(args)) => node.init(&home.value, &args, output),
        Command::Leave(args) => small_runtime()?.block_on(cluster::temporary::leave(&home, &args, output)),
        command => small_runtime()?.block_on(ask(command, client(&home, &variables), output)),
    }
}

/// A client for the daemon of the data directory, or for the node that serves the whole machine.
pub fn client(home: &Setting<PathBuf>, variables: Variables<'_>) -> Client {
    let shared = match (&home.origin, variables(SOCKET_VARIABLE).filter(|path| !path.is_empty())) {
        (SettingOrigin::Flag(_), _) => None,
        (_, Some(path)) => Some(SharedSocket { path: path.into(), when: When::First }),
        (SettingOrigin::Default, None) => Some(SharedSocket { path: SHARED_SOCKET.into(), when: When::NoDaemon }),
        (_, None) => None,
    };
    let client = Client::new(&home.value).with_shared(shared).with_job(variables);
    client.with_token(variables("FNODE_TOKEN")).with_completion(versions::pinning::pinned).with_names(false)
}

/// Executes the commands that need the daemon.
async fn ask(command: Command, client: Client, output: Printer) -> Result<Exit, ClientError> {
    // A mistake in the directory must not keep anybody from looking at the machine.
    if !matches!(command, Command::Status(_) | Command::Version | Command::Pause | Command::Resume | Command::Limit(_))
    {
        project::here()?;
    }
    let client = if command.changes_work() { client.with_names(true) } else { client };
    match command {
        Command::Run(args) => run::run(client, *args, output).await,
        Command::Submit(args) => submit::sbatch::submit(client, *args, output).await,
        Command::Jobs(args) => jobs::list(client, args, output).await,
        Command::Results(args) => jobs::results::results(client, *args, output).await,
        Command::Retract(args) => jobs::retract::retract(client, &args, output).await,
        Command::Export(args) => jobs::export::export(client, *args, output).await,
        Command::Job(command) => job_command::job(client, command, output).await,
        Command::Show(args) => work::show(client, &args.job, output).await,
        Command::Wait(args) => work::wait(client, &args, output).await,
        Command::Stop(args) => levers::stop(client, args, output).await,
        Command::Logs(args) => work::logs(client, args, output).await,
        Command::Shell(args) => session::shell::shell(client, *args).await,
        Command::Exec(args) => session::exec(client, args).await,
        Command::Forward(args) => session::forward::forward(client, &args, output).await,
        Command::SshConfig => session::ssh::config(&client, output),
        Command::SshProxy(args) => session::ssh::proxy(client, args).await,
        Command::Pipeline(command) => pipeline::pipeline(client, command, output).await,
        Command::Sweep(command) => sweep::sweep(client, command, output).await,
        Command::Pool(command) => pool::pool(client, command, output).await,
        Command::Schedule(command) => schedule::schedule(client, command, output).await,
        Command::Service(command) => service::service(client, command, output).await,
        Command::Workspace(command) => workspace::workspace(client, command, output).await,
        Command::Dataset(command) => versions::run(client, AssetKind::Dataset, command, output).await,
        Command::Model(command) => versions::run(client, AssetKind::Model, command, output).await,
        Command::Queue(args) => jobs::queue::queue(client, args, output).await,
        Command::Status(args) => cluster::status(client, &args, output).await,
        Command::Node(command) => cluster::node(client, command, output).await,
        Command::Cache(command) => cache::cache(client, command, output).await,
        Command::Project(command) => cluster::project(client, command, output).await,
        Command::Image(command) => image::image(client, command, output).await,
        Command::Whoami => cluster::people::whoami(client, output).await,
        Command::Login(_) => {
            let what = "this program uses the node of its own machine, and needs no login";
            Err(ClientError::usage(what, "join the lab with fnode start, or install the wheel fnode-client instead"))
        }
        Command::User(command) => cluster::people::user(client, command, output).await,
        Command::Policy(command) => levers::policy(client, command, output).await,
        Command::Booking(command) => levers::booking::booking(client, command, output).await,
        Command::Token(command) => cluster::people::token(client, command, output).await,
        Command::Audit(args) => cluster::people::audit(client, args, output).await,
        Command::Usage(args) => cluster::usage::usage(client, args, output).await,
        Command::Secret(command) => cluster::secret(client, command, output).await,
        Command::Invite(args) => cluster::invite(client, &args, output).await,
        Command::Pause => cluster::pause(client, "/pause", output).await,
        Command::Resume => cluster::pause(client, "/resume", output).await,
        Command::Limit(args) => cluster::config::limit(client, &args, output).await,
        Command::Page(args) => page::page(client, &args, output).await,
        Command::Webhook(command) => webhook::webhook(client, command, output).await,
        Command::Env(command) => environment::env(client, command, output).await,
        Command::Gc(args) => cluster::gc::gc(client, &args, output).await,
        Command::Storage(args) => cluster::storage::storage(client, args, output).await,
        Command::Backup(args) => cluster::backup::backup(client, &args, output).await,
        Command::Doctor(args) => cluster::doctor::check_cluster(client, &args, output).await,
        Command::Version => cluster::version(client, output).await,
        // The other commands do not need the daemon and were executed before.
        Command::Start(_)
        | Command::Config(_)
        | Command::Completion(_)
        | Command::Guide
        | Command::Restore(_)
        | Command::Sdk(_)
        | Command::Leave(_)
        | Command::Shutdown(_) => Ok(Exit::Done),
    }
}

/// A runtime with a single thread. It is enough for a client and starts quickly, so that a submission takes only a
/// few milliseconds.
pub fn small_runtime() -> Result<tokio::runtime::Runtime, ClientError> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| ClientError::Start(format!("cannot start: {}", plain(&error))))
}
