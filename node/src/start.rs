//! `fnode start`: starts the daemon in this process, or in the background.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use proto::cluster::ticket::Ticket;
use rules::temporary::Departure;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::settings::Settings;
use api::node::{NodeInfo, SettingInfo};
use cli::args::StartArgs;
use cli::cluster::join::read_ticket;
use cli::exit::Exit;
use cli::output::{Printer, fields, say};
use client::Client;
use client::error::{ClientError, plain};
use daemon::{Config, Home, Running};
use server::{Api, ApiListener, Facts, Features, Sharing, WebFiles};

/// Maximum time until a daemon in the background responds. Its first start writes hundreds of files, which is slow on NFS.
const DETACH_MAX: Duration = Duration::from_mins(10);
/// Time after which the command says what it waits for. A join that fails has ended by then.
const DETACH_SLOW: Duration = Duration::from_secs(40);
/// Maximum time to wait for the response of another daemon with the same data directory.
const SECOND_MAX: Duration = Duration::from_secs(2);
/// Interval for checking whether the daemon in the background responds.
const LOOK_EVERY: Duration = Duration::from_millis(10);
/// Size of the end of the log that is searched for the reason of a failure.
const REASON_MAX: usize = 4 << 10;
const NO_MESSAGE: &str = "the daemon ended without an error message";

/// Runs the daemon until it is stopped. With `--detach`, starts it in the background and returns when it responds.
pub(crate) fn start(settings: Settings, args: &StartArgs, output: Printer) -> Result<Exit, ClientError> {
    let ticket = args.join.as_ref().map(|given| read_ticket(given.as_deref())).transpose()?;
    refuse_second(&settings)?;
    if let Some(count @ 1..) = args.gpus.filter(|_| !exec::inventory::gpu::has_gpu(std::path::Path::new("/"))) {
        say(&format!("fnode: --gpus {count} offers nothing, because this machine has no GPU; see fnode doctor"));
    }
    let dir = settings.home.value.clone();
    // A first start has no reserve yet.
    let _ = daemon::DiskReserve::of(&Home::new(&dir).store()).make_room();
    if args.detach {
        return detach(&settings, args, ticket.as_ref(), output).map_err(|error| on_full_disk(&dir, error));
    }
    let exe = this_program()?;
    let home = Home::new(&settings.home.value).dir().display().to_string();
    let respawn = [respawn_arguments(args), vec!["--home".to_owned(), home]].concat();
    let Settings { config, sharing, shown, .. } = settings;
    let config = Config {
        temporary: crate::temporary::config(&args.temporary),
        join: ticket,
        exe,
        respawn_args: respawn,
        ..config
    };
    let _log = crate::logging::start(&config.home);
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let runtime = runtime.map_err(|error| ClientError::Start(format!("cannot start threads: {}", plain(&error))))?;
    let result = runtime.block_on(run(config, sharing, shown, output));
    // Blocking threads that are still writing are abandoned. The journal repairs this at the next start.
    runtime.shutdown_timeout(Duration::from_secs(1));
    result.map_err(|error| on_full_disk(&dir, error))
}

/// On a full disk, a start fails at whatever it writes first, and a daemon in the background cannot even log that.
fn on_full_disk(dir: &Path, error: ClientError) -> ClientError {
    let text = error.to_string();
    let is_full = || dir.ancestors().find_map(|dir| rustix::fs::statvfs(dir).ok()).is_some_and(|it| it.f_bavail == 0);
    if text.contains("No space left") || (text.contains(NO_MESSAGE) && is_full()) {
        let remedy = "free some space, or start with another --home";
        return ClientError::Start(format!("the disk of {} is full; {remedy}", dir.display()));
    }
    error
}

/// Returns an error if a daemon already runs for this data directory. This gives a clearer message than the conflict
/// about ports and locks.
fn refuse_second(settings: &Settings) -> Result<(), ClientError> {
    let home = &settings.home.value;
    let client = Client::new(home).with_any_version();
    let request = async { tokio::time::timeout(SECOND_MAX, { client }.get::<NodeInfo>("/node")).await };
    let Ok(Ok(info)) = cli::small_runtime()?.block_on(request) else { return Ok(()) };
    let text = format!(
        "{} is in use by a running daemon (process {}); see fnode status, or start with another --home",
        home.display(),
        info.pid
    );
    Err(ClientError::Start(text))
}

async fn run(
    config: Config,
    sharing: Sharing,
    settings: Vec<SettingInfo>,
    output: Printer,
) -> Result<Exit, ClientError> {
    let home = config.home.clone();
    let failed = |error: &dyn std::fmt::Display| ClientError::Start(error.to_string().replace('\n', " "));
    let mut listener = ApiListener::open(&home, config.api, sharing).await.map_err(|error| failed(&error))?;
    let Running { handle, notices, addrs, is_new_cluster, ended } =
        daemon::start(Config { api: listener.addr(), ..config }).await.map_err(|error| failed(&error))?;
    // A multiaddress has the form /ip4/ADDRESS/tcp/PORT or /dns/NAME/tcp/PORT.
    let hosts: Vec<_> = addrs.iter().filter_map(|addr| addr.to_string().split('/').nth(2).map(str::to_owned)).collect();
    if let Err(error) = listener.publish(&hosts) {
        let _ = handle.shutdown(false).await;
        let _ = ended.await;
        return Err(failed(&error));
    }
    let facts = Facts {
        addrs: addrs.iter().map(ToString::to_string).collect(),
        api: listener.addr().to_string(),
        socket: listener.socket().map(|path| path.display().to_string()).unwrap_or_default(),
        settings,
        is_new_cluster,
    };
    let features = Features { services: &services::Feature, mlflow: mlflow::new };
    let api = Api { node: handle.clone(), facts: Arc::new(facts) };
    let (close, closing) = watch::channel(false);
    let directory = server::Directory::new(handle.clone());
    let controllers = (!handle.is_temporary())
        .then(|| [server::controllers::start(&handle), services::start_controllers(&handle, directory.clone())]);
    let served = tokio::spawn(listener.serve(api, (features, WebFiles::new(assets::web_ui())), directory, closing));
    notices.iter().for_each(|notice| say(&format!("fnode: {notice}")));
    let info: NodeInfo = Client::new(home.dir()).get("/node").await?;
    output.print(&info, |info| greeting(info, is_new_cluster))?;
    if handle.is_temporary() && home.leaving().exists() {
        let node = handle.clone();
        tokio::spawn(async move { node.leave(Departure::Requested, None).await });
    } else if handle.is_temporary() {
        say("fnode: this node is temporary, and runs only jobs with --outside, --interruptible or --pool");
    }
    let node = handle.clone();
    let on_signal = tokio::spawn(async move {
        if end_signal(node.is_temporary()).await {
            // This has a time limit. A second signal ends the process at once.
            let _ = if node.is_temporary() {
                node.leave(Departure::Signal, None).await
            } else {
                node.shutdown(false).await
            };
        }
    });
    let panicked = ended.await.is_err();
    on_signal.abort();
    drop(controllers);
    let _ = close.send(true);
    let _ = served.await;
    if panicked {
        let what =
            "the daemon stopped because of a bug; please report the messages above and the output of fnode version";
        return Err(ClientError::Start(what.to_owned()));
    }
    handle.departure().map_or(Ok(Exit::Done), |(_, is_whole)| super::temporary::ending(&home, is_whole))
}

/// Waits for SIGTERM or Ctrl-C. After that, another signal ends the process at once. A temporary node ignores further
/// SIGTERMs, because engines and their scripts send several.
async fn end_signal(is_temporary: bool) -> bool {
    let (Ok(mut interrupt), Ok(mut terminate)) = (signal(SignalKind::interrupt()), signal(SignalKind::terminate()))
    else {
        return std::future::pending().await;
    };
    tokio::select! {
        _ = interrupt.recv() => {
            let what = if is_temporary { "the node hands its work over" } else { "the daemon shuts down, and its jobs continue" };
            say(&format!("fnode: {what}; press Ctrl-C again to stop it at once"));
        }
        _ = terminate.recv() => {}
    }
    tokio::spawn(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv(), if !is_temporary => {}
        }
        std::process::exit(i32::from(Exit::Interrupted.code()));
    });
    true
}

/// The message after the start of a node.
fn greeting(info: &NodeInfo, is_new_cluster: bool) -> String {
    let id = info.id.get(..8).unwrap_or(&info.id);
    let kind = if is_new_cluster { "new cluster" } else { "cluster" };
    let api = if info.socket.is_empty() { String::new() } else { format!("{}, ", info.socket) };
    if let Some(why) = &info.rejected {
        return rejected_greeting(info, why);
    }
    let head = format!("fnode {} is node {} ({id}) of {kind} {}\n", info.version, info.name, info.cluster_name);
    let known = fields(&[
        ("  data", info.home.clone()),
        (
            "  peers",
            if info.addrs.is_empty() {
                "this node only dials out".to_owned()
            } else {
                info.addrs.iter().filter(|addr| !is_local_twin(addr, info)).cloned().collect::<Vec<_>>().join("\n")
            },
        ),
        ("  api", format!("{api}http://{}", info.api)),
        (
            "  invite",
            "fnode invite    prints a ticket; on the other machine, run fnode start --join and paste it".to_owned(),
        ),
        ("  run", "fnode run COMMAND".to_owned()),
    ]);
    head + &known
}

/// The message after the start of a node that the other members of its cluster do not accept.
fn rejected_greeting(info: &NodeInfo, why: &str) -> String {
    let home = &info.home;
    let mut steps = vec![format!("fnode shutdown --jobs --home {home}")];
    if Home::new(Path::new(home)).removed().exists() {
        steps.push(format!("rm -r {home}    deletes all files of this node, also those that no other node has"));
    }
    steps.push(format!("fnode start --join --home {home}    asks for a ticket; a member prints one: fnode invite"));
    let head = format!("fnode {} runs as node {}, but it cannot use other nodes: {why}\n", info.version, info.name);
    head + &fields(&[("  data", home.clone()), ("  to join again", steps.join("\n"))])
}

/// Whether to hide this address. Loopback addresses are useless for other machines. They are only shown if there are
/// no others.
fn is_local_twin(addr: &str, info: &NodeInfo) -> bool {
    let is_local = |addr: &str| addr.starts_with("/ip4/127.") || addr.starts_with("/ip6/::1/");
    is_local(addr) && info.addrs.iter().any(|addr| !is_local(addr))
}

fn this_program() -> Result<PathBuf, ClientError> {
    std::env::current_exe().map_err(|error| ClientError::Start(format!("cannot find this program: {}", plain(&error))))
}

/// The arguments with which the runner restarts the daemon after a crash. They do not include `--join` and
/// `--detach`. The data directory is added by the caller.
fn respawn_arguments(args: &StartArgs) -> Vec<String> {
    let mut words = vec!["start".to_owned()];
    for (name, values) in args.settings() {
        words.extend(values.into_iter().flat_map(|value| [format!("--{name}"), value]));
    }
    words.extend(args.dial_only.then(|| "--dial-only".to_owned()));
    if args.no_mdns {
        words.push("--no-mdns".to_owned());
    }
    words.extend(args.temporary.words());
    words
}

/// Starts this program again in the background and waits until it responds.
fn detach(
    settings: &Settings,
    args: &StartArgs,
    ticket: Option<&Ticket>,
    output: Printer,
) -> Result<Exit, ClientError> {
    let home = Home::new(&settings.home.value);
    let log = home.daemon_log();
    let unwritable = |source| {
        let remedy = "give this user write access, or start with another --home";
        ClientError::File { verb: "write", path: log.clone(), source, remedy }
    };
    std::fs::create_dir_all(home.dir()).map_err(unwritable)?;
    let file = OpenOptions::new().create(true).append(true).open(&log).map_err(unwritable)?;
    let written = file.metadata().map_err(unwritable)?.len();
    let mut command = Command::new(this_program()?);
    command.args(respawn_arguments(args)).arg("--home").arg(home.dir());
    if ticket.is_some() {
        command.args(["--join", "-"]);
    }
    let errors = file.try_clone().map_err(unwritable)?;
    command.stdin(if ticket.is_some() { Stdio::piped() } else { Stdio::null() });
    // The daemon has its own process group, so that Ctrl-C in this terminal does not stop it.
    command.stdout(file).stderr(errors).process_group(0);
    let mut child =
        command.spawn().map_err(|error| ClientError::Start(format!("cannot start the daemon: {}", plain(&error))))?;
    if let (Some(ticket), Some(mut stdin)) = (ticket, child.stdin.take()) {
        let text = ticket.to_text().map_err(|error| ClientError::Start(error.to_string()))?;
        // If the daemon has already ended, `wait_for` finds the reason in its log.
        let _ = stdin.write_all(text.as_bytes());
    }
    let runtime = cli::small_runtime()?;
    let info = runtime.block_on(wait_for(&mut child, &home, written))?;
    output.finish(&info, |info| greeting(info, false))
}

async fn wait_for(child: &mut Child, home: &Home, written: u64) -> Result<NodeInfo, ClientError> {
    let deadline = Instant::now() + DETACH_MAX;
    let mut slow_at = Some(Instant::now() + DETACH_SLOW);
    loop {
        if let Ok(Some(_)) = child.try_wait() {
            return Err(ClientError::Start(reason(&home.daemon_log(), written)));
        }
        // The response may come from another daemon with the same data directory. The new daemon will then fail.
        if let Ok(info) = Client::new(home.dir()).get::<NodeInfo>("/node").await
            && info.pid == child.id()
        {
            return Ok(info);
        }
        if slow_at.take_if(|at| Instant::now() >= *at).is_some() {
            say(&format!("fnode: the daemon is still starting; its log is {}", home.daemon_log().display()));
        }
        if Instant::now() >= deadline {
            let log = home.daemon_log();
            let seconds = DETACH_MAX.as_secs();
            let text = format!("the daemon does not respond after {seconds} s; see the log {}", log.display());
            return Err(ClientError::Start(text));
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// The reason why the daemon ended: the last line of its log.
fn reason(log: &Path, written: u64) -> String {
    let bytes = std::fs::read(log).unwrap_or_default();
    // A shorter log was rotated.
    let fresh = bytes.get(usize::try_from(written).unwrap_or(usize::MAX)..).unwrap_or(&bytes);
    let end = &fresh[fresh.len().saturating_sub(REASON_MAX)..];
    let text = String::from_utf8_lossy(end);
    let last = text.lines().rev().find(|line| !line.trim().is_empty());
    match last {
        Some(line) => line.strip_prefix("fnode: ").unwrap_or(line).to_owned(),
        None => format!("{NO_MESSAGE}; see the log {}", log.display()),
    }
}

#[cfg(test)]
mod tests {
    use clap::{Args as _, FromArgMatches as _};

    use super::*;

    #[test]
    fn a_daemon_is_restarted_with_the_same_options() {
        let given = [
            "fnode",
            "start",
            "--name",
            "a",
            "--listen",
            "0",
            "--advertise",
            "h:1",
            "--cpus",
            "1.5",
            "--memory",
            "1GiB",
            "--label",
            "x=y",
            "--users",
            "@lab,ada",
            "--no-mdns",
        ];
        let words = |given: &[&str]| {
            let matches = StartArgs::augment_args(clap::Command::new("start")).try_get_matches_from(&given[1..]);
            respawn_arguments(&StartArgs::from_arg_matches(&matches.unwrap()).unwrap())
        };
        let again = words(&given);
        let joined = again.join(" ");
        assert_eq!(
            joined,
            "start --name a --listen 0 --advertise h:1 --cpus 1.500 --memory 1073741824B --users @lab,ada --label x=y --no-mdns"
        );
        let mut parsed = vec!["fnode"];
        parsed.extend(again.iter().map(String::as_str));
        assert_eq!(words(&parsed), again);
    }
}
