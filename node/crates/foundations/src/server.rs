//! `atlas-server`, and the commands of `foundations` about the server. The server is the node of this machine.

use crate::args::{ServerStartArgs, Setup};
use crate::console::Console;
use crate::error::AtlasError;
use crate::queue::print;
use api::node::NodeInfo;
use cli::NodeProgram;
use cli::args::StartArgs;
use cli::exit::Exit;
use cli::output::{Printer, say};
use cli::settings::{Setting, SettingOrigin};
use cli::{cluster, small_runtime, values};
use client::Client;
use client::error::ClientError;
use client::report::counted;
use local::home::Home;

type HomeDir = Setting<std::path::PathBuf>;

/// `atlas-server start`: the same as `fnode start --detach`.
pub(crate) fn start(
    home: HomeDir,
    options: &ServerStartArgs,
    console: Console,
    node: &dyn NodeProgram,
) -> Result<Exit, AtlasError> {
    let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let workers = variable("NUM_WORKERS");
    let args = start_args(options, workers.as_deref())?;
    if let Some(line) = ignored(options) {
        console.info(&line);
    }
    if let Some(workers) = workers {
        let cpus = counted(workers.parse().unwrap_or(0_u32), "CPU");
        console.info(&format!("NUM_WORKERS={workers}: jobs can use {cpus}; a job gets one unless it requires more"));
    }
    if !options.gpus {
        console.info("Jobs cannot use the GPUs of this machine; start with -g to change this");
    }
    let log = Home::new(&home.value).daemon_log();
    let exit = node.start(home, args, Printer::new(false))?;
    if options.log {
        console.info(&format!("The log of the node is {}", log.display()));
    }
    Ok(exit)
}

/// `foundations setup`: starts the node, unless it already runs.
pub(crate) fn setup(
    home: HomeDir,
    what: Option<Setup>,
    console: Console,
    node: &dyn NodeProgram,
) -> Result<Exit, AtlasError> {
    if what == Some(Setup::Orbit) {
        console.info("Orbit needs no setup of its own, because every node serves models and runs monitors");
    }
    let response = small_runtime()?.block_on(async { Client::new(&home.value).get::<NodeInfo>("/node").await });
    match response {
        Ok(info) => print(&format!("Atlas server is running: fnode {} at http://{}", info.version, info.api)),
        Err(ClientError::NoDaemon(_)) => {
            Ok(node.start(home, StartArgs { detach: true, ..StartArgs::default() }, Printer::new(false))?)
        }
        Err(error) => Err(error.into()),
    }
}

fn start_args(options: &ServerStartArgs, workers: Option<&str>) -> Result<StartArgs, ClientError> {
    let refuse = |text: &str| {
        ClientError::usage(format!("NUM_WORKERS={text} is not a number of workers"), "write a whole number above 0")
    };
    let cpus = match workers {
        Some(text) if text.bytes().all(|byte| byte.is_ascii_digit()) => {
            Some(values::cpus(text).map_err(|_| refuse(text))?)
        }
        Some(text) => return Err(refuse(text)),
        None => None,
    };
    Ok(StartArgs {
        detach: true,
        api: options.page_port.map(|port| port.to_string()),
        gpus: if options.gpus { None } else { Some(0) },
        cpus,
        ..StartArgs::default()
    })
}

/// The options that have no effect, in one line.
fn ignored(options: &ServerStartArgs) -> Option<String> {
    let given = [
        (options.authentication, "-p (authentication)"),
        (options.archive_port.is_some(), "-a (archive)"),
        (options.tensorboard_port.is_some(), "-T (TensorBoard)"),
        (options.no_tensorboard, "-t (no TensorBoard)"),
        (options.authentication_port.is_some(), "-u (authentication)"),
        (options.host.is_some(), "-s (scheduler's host)"),
    ];
    let names: Vec<&str> = given.iter().filter(|(is_given, _)| *is_given).map(|(_, name)| *name).collect();
    if names.is_empty() { None } else { Some(format!("These options have no effect: {}", names.join(", "))) }
}

/// `atlas-server stop`: the same as `fnode shutdown`. Jobs continue.
pub(crate) async fn stop(client: Client) -> Result<Exit, AtlasError> {
    Ok(cluster::shutdown(client, &api::ShutdownRequest { stop_jobs: false, leave_within_s: None }, Printer::new(false))
        .await?)
}

/// `atlas-server version`.
pub(crate) async fn version(client: Client) -> Result<Exit, AtlasError> {
    let own = env!("CARGO_PKG_VERSION");
    let daemon = client.with_any_version().get::<NodeInfo>("/node").await.ok().map(|info| info.version);
    match daemon {
        Some(daemon) if daemon != own => print(&format!("atlas-server {own} (the node runs {daemon})")),
        _ => print(&format!("atlas-server {own}")),
    }
}

/// `foundations login`: checks whether the node responds. No login is needed, because access requires the token of
/// the node.
pub(crate) async fn login(mut client: Client, console: Console) -> Result<Exit, AtlasError> {
    match client.get::<NodeInfo>("/node").await {
        Ok(info) => {
            console.info(&format!(
                "No login is needed: node {} of cluster {} accepts everyone who can read {}",
                info.name,
                info.cluster_name,
                Home::new(client.home()).dir().join("api.json").display()
            ));
            print("Login Succeeded!")
        }
        Err(error) => {
            say(&format!("foundations: {error}"));
            Err(AtlasError::Foundations("Login Failed!".to_owned()))
        }
    }
}

/// The data directory, from the same settings as for `fnode`.
pub(crate) fn home() -> Result<HomeDir, ClientError> {
    let home = cli::settings::home(None, &|name| std::env::var(name).ok())?;
    debug_assert!(
        !matches!(home.origin, SettingOrigin::Flag(_)),
        "these commands have no option for the data directory"
    );
    Ok(home)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workers_are_cpus_and_gpus_need_an_option() {
        let options = ServerStartArgs { page_port: Some(5555), ..ServerStartArgs::default() };
        let args = start_args(&options, Some("3")).unwrap();
        assert_eq!((args.cpus, args.gpus, args.api.as_deref()), (Some(3_000), Some(0), Some("5555")));
        let options = ServerStartArgs { gpus: true, ..ServerStartArgs::default() };
        let args = start_args(&options, None).unwrap();
        assert_eq!((args.cpus, args.gpus, args.detach), (None, None, true));
        for text in ["0", "-1", "1.5", "many", "99999999"] {
            let refused = start_args(&options, Some(text)).unwrap_err().to_string();
            assert!(refused.starts_with(&format!("NUM_WORKERS={text} is not a number of workers")), "{refused}");
        }
    }

    #[test]
    fn options_without_effect_are_reported_in_one_line() {
        assert_eq!(ignored(&ServerStartArgs { gpus: true, log: true, ..ServerStartArgs::default() }), None);
        let options =
            ServerStartArgs { authentication: true, host: Some("h".to_owned()), ..ServerStartArgs::default() };
        let line = ignored(&options).unwrap();
        assert_eq!(line, "These options have no effect: -p (authentication), -s (scheduler's host)");
    }
}
