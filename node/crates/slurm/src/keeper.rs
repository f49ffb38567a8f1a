//! The main process of a batch job on each of its nodes. It starts the tasks that `srun` asks for. On the first node it
//! also runs the script, and ends the other keepers after it.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::Duration;

use cli::output::say;
use client::error::plain;
use client::submit::sbatch::table::SlurmCommand;
use exec::process::raw_pid;
use exec::session::SessionFrame;
use futures::future::{join_all, try_join_all};
use rustix::process::{Signal, kill_process};
use tokio::io::AsyncReadExt as _;
use tokio::net::{UnixListener, UnixStream};
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{Mutex, Notify};
use tokio::time::sleep;

use crate::link::{self, KeeperRequest};
use crate::tasks::Step;
use crate::{DIRECTORY_VARIABLE, IMAGE_VARIABLE, MISSING, SIGNAL_VARIABLE, VariableMap};
use crate::{exit_code, files, number, own_variables, text, variables};

/// Number of ended steps whose last output is kept, for an `srun` that has lost its connection just then.
const ENDED_MAX: usize = 8;
/// A node that stops the job signals all its processes. A `SIGTERM` from `srun` waits this long for that, so that no
/// task gets two of them while it saves.
const TERM_DELAY: Duration = Duration::from_secs(2);
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Maximum time to wait for the last output. A process that the script has left behind may keep its pipe open.
const COPY_WAIT: Duration = Duration::from_secs(2);
const BY_TERM: u8 = 143;

struct Keeper {
    /// What the script and all tasks on this node begin with.
    variables: VariableMap,
    steps: Mutex<Steps>,
    is_stopping: AtomicBool,
    exit_code: OnceLock<u8>,
    ended: Notify,
}

#[derive(Default)]
struct Steps {
    /// A step that was forgotten leaves its id, so that it never starts twice.
    all: BTreeMap<u64, Option<Arc<Step>>>,
    ended: VecDeque<u64>,
}

/// `words` are the script and its arguments.
pub(crate) async fn run(words: &[String]) -> Result<u8, String> {
    let failed = |error: io::Error| format!("cannot prepare the batch script: {}; see fnode doctor", plain(&error));
    let mut terminate = signal(SignalKind::terminate()).map_err(failed)?;
    let (variables, listener) = prepare(words).map_err(failed)?;
    let (steps, is_stopping, code, ended) = Default::default();
    let keeper = Arc::new(Keeper { variables, steps, is_stopping, exit_code: code, ended });
    tokio::spawn(accept(keeper.clone(), listener));
    let (is_first, script) = (number(&keeper.variables, link::RANK) == Some(0), OnceLock::new());
    let mut copiers = Vec::new();
    let work = async {
        if is_first { keeper.run_script(words, &script, &mut copiers).await } else { std::future::pending().await }
    };
    let stop = async {
        terminate.recv().await;
        keeper.is_stopping.store(true, Ordering::Relaxed);
        // In a container, only the first process gets the signal.
        if keeper.variables.contains_key(IMAGE_VARIABLE) {
            let _ = script.get().copied().and_then(raw_pid).map(|pid| kill_process(pid, Signal::TERM));
            keeper.steps.lock().await.all.values().flatten().for_each(|step| step.signal(Signal::TERM));
        }
        // After a warning, the script may still start steps.
        if script.get().is_some() || text(&keeper.variables, SIGNAL_VARIABLE) == "TERM" {
            std::future::pending::<()>().await;
        }
    };
    let code = tokio::select! {
        code = work => code?,
        () = stop => BY_TERM,
        () = keeper.ended.notified() => {
            // The script must not run its next line. It may have ended already.
            let _ = script.get().copied().and_then(raw_pid).map(|pid| kill_process(pid, Signal::KILL));
            return Ok(keeper.exit_code.get().copied().unwrap_or(0));
        }
    };
    // A shell ends at once, but its tasks need the grace period. The node limits this time.
    if keeper.is_stopping.load(Ordering::Relaxed) {
        while keeper.steps.lock().await.all.values().flatten().any(|step| step.is_running()) {
            sleep(LOOK_EVERY).await;
        }
        sleep(3 * LOOK_EVERY).await;
    }
    let copied = tokio::task::spawn_blocking(|| copiers.into_iter().try_for_each(JoinHandle::join));
    let _ = tokio::time::timeout(COPY_WAIT, copied).await;
    Ok(code)
}

/// Writes the commands of Slurm, and opens the socket.
fn prepare(words: &[String]) -> io::Result<(VariableMap, UnixListener)> {
    let mut all = own_variables();
    let directory = link::directory(&all);
    let tools = directory.join("bin");
    std::fs::create_dir_all(&tools)?;
    // Other shells drop the functions that the script exports.
    let shell = if Path::new("/bin/bash").exists() { "/bin/bash" } else { "/bin/sh" };
    let write = |name: &str, line: &str| {
        std::fs::write(tools.join(name), format!("#!{shell}\nexec {line} \"$@\"\n"))?;
        std::fs::set_permissions(tools.join(name), std::fs::Permissions::from_mode(0o755))
    };
    for name in ["srun", "scontrol", "module", "ml"].into_iter().chain(MISSING.map(|missing| missing.0)) {
        write(name, &format!("\"$FNODE_BIN\" batch {name}"))?;
    }
    if !std::env::split_paths(text(&all, "PATH")).any(|dir| dir.join("python").exists()) {
        write("python", "python3")?;
    }
    // Functions do not reach `srun conda run`, or shells other than bash.
    let script = words.first().and_then(|name| std::fs::read(name).ok()).unwrap_or_default();
    let script = String::from_utf8_lossy(&script);
    for name in ["conda", "mamba", "micromamba"].into_iter().filter(|name| script.contains(&format!("{name} "))) {
        write(name, &format!("bash -c '. \"$FNODE_BATCH_DIR/bashrc\"; fnode_conda \"$@\"' bash {name}"))?;
    }
    let path = format!("{}:{}", tools.display(), text(&all, "PATH"));
    std::fs::write(directory.join("bashrc"), include_str!("bashrc.sh"))?;
    std::fs::write(directory.join("source"), include_str!("source.sh"))?;
    all.entry("BASH_ENV".to_owned()).or_insert_with(|| directory.join("bashrc").display().to_string());
    let own = [
        ("PATH", path.clone()),
        ("FNODE_BATCH_PATH", path),
        ("FNODE_BATCH_PREFIX", all.get("VIRTUAL_ENV").or(all.get("CONDA_PREFIX")).cloned().unwrap_or_default()),
        (link::KEY, link::key(&all)),
        (link::DIRECTORY, directory.display().to_string()),
        (link::RANK, number(&all, "NODE_RANK").unwrap_or(0).to_string()),
    ];
    variables::set(&mut all, own);
    variables::add_those_of_node(&mut all, &std::env::current_dir()?);
    Ok((all, UnixListener::bind(directory.join("socket"))?))
}

async fn accept(keeper: Arc<Keeper>, listener: UnixListener) {
    loop {
        let (stream, _) = listener::accept("the batch script", || listener.accept()).await;
        tokio::spawn(keeper.clone().serve(stream));
    }
}

impl Keeper {
    async fn run_script(
        &self,
        words: &[String],
        pid: &OnceLock<u32>,
        copiers: &mut Vec<JoinHandle<()>>,
    ) -> Result<u8, String> {
        let ranks = 0..number(&self.variables, "FNODE_NODES").unwrap_or(1);
        let describe = |rank| link::variables_of(rank, Some(&["FNODE_NODE", "FNODE_NODE_ADDR", "SLURM_CPUS_ON_NODE"]));
        let nodes = try_join_all(ranks.clone().map(describe)).await?;
        let mut all = self.variables.clone();
        variables::add_those_of_job(&mut all, &nodes);
        if nodes.len() > 1 {
            touch_port(text(&all, "MASTER_PORT"));
        }
        api::submit::Choices::of(&all).notes.iter().for_each(|note| say(&format!("fnode: warning: {note}")));
        let mut script = start_script(words, &all, copiers)?;
        let _ = script.id().map(|id| pid.set(id));
        let code = exit_code(script.wait().await.map_err(|error| plain(&error))?);
        // If the node stops the job, the script may have got the signal before this process.
        if self.steps.lock().await.all.values().flatten().any(|step| step.is_running()) {
            sleep(proto::ending::SIGNAL_SPREAD).await;
        }
        // After a failure, the node stops the other ranks.
        if code == 0 && !self.is_stopping.load(Ordering::Relaxed) {
            let end = KeeperRequest::End(0);
            let ends = join_all(ranks.skip(1).map(|rank| link::ask(rank, &end))).await;
            ends.into_iter().collect::<Result<Vec<_>, _>>()?;
        }
        Ok(code)
    }

    /// The client notices a failure by the end of its connection.
    async fn serve(self: Arc<Self>, mut stream: UnixStream) -> io::Result<()> {
        let (received, request) = link::read_request(&mut stream, text(&self.variables, link::KEY)).await?;
        let (mut reader, mut writer) = stream.split();
        SessionFrame::Ready.write(&mut writer).await?;
        let mut response = Vec::new();
        match &request {
            KeeperRequest::Variables(names) => {
                let mut chosen = self.variables.clone();
                chosen.retain(|name, _| names.as_ref().is_none_or(|names| names.contains(name)));
                response = serde_json::to_vec(&chosen)?;
            }
            KeeperRequest::Start(order) => {
                let start = || Some(Step::start(order, &self.variables));
                let step = self.steps.lock().await.all.entry(order.id).or_insert_with(start).clone();
                let Some(step) = step else { return crate::tasks::lost().write(&mut writer).await };
                tokio::select! {
                    sent = step.send(received, &mut writer) => sent?,
                    _ = reader.read_u8() => return Ok(()),
                }
                self.steps.lock().await.note_end(order.id);
                return Ok(());
            }
            &KeeperRequest::Signal { step, number } => drop(tokio::spawn(self.clone().signal(step, number))),
            &KeeperRequest::End(code) => drop(self.exit_code.set(code)),
            KeeperRequest::Fail(message) => {
                say(&format!("fnode: {message}"));
                self.exit_code.get_or_init(|| 1);
            }
        }
        SessionFrame::Output(response).write(&mut writer).await?;
        if matches!(request, KeeperRequest::End(_) | KeeperRequest::Fail(_)) {
            // The relay ends with this process, so the client must have the response first.
            let _ = reader.read_u8().await;
            self.ended.notify_one();
        }
        Ok(())
    }

    async fn signal(self: Arc<Self>, step: u64, number: i32) {
        let Some(signal) = Signal::from_named_raw(number) else { return };
        if signal == Signal::TERM {
            sleep(TERM_DELAY).await;
            if self.is_stopping.load(Ordering::Relaxed) {
                return;
            }
        }
        // A step whose order is still on its way must not start any more.
        if let Some(step) = self.steps.lock().await.all.entry(step).or_default() {
            step.signal(signal);
        }
    }
}

impl Steps {
    fn note_end(&mut self, id: u64) {
        self.ended.push_back(id);
        if self.ended.len() > ENDED_MAX {
            self.all.extend(self.ended.pop_front().map(|oldest| (oldest, None)));
        }
    }
}

/// The node warns if no rank uses `MASTER_PORT`. Scripts often choose a port of their own, so this counts as its use.
fn touch_port(port: &str) -> Option<()> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port.parse::<u16>().ok()?)).ok()?;
    let client = TcpStream::connect(listener.local_addr().ok()?).ok()?;
    let accepted = listener.accept().ok()?;
    // The end that closes first stays reserved for a minute, so it must be the client.
    drop(client);
    drop(accepted);
    Some(())
}

fn start_script(words: &[String], all: &VariableMap, copiers: &mut Vec<JoinHandle<()>>) -> Result<Child, String> {
    let (name, arguments) = words.split_first().ok_or("there is no script; use fnode submit --sbatch")?;
    let root = Path::new(text(all, "SLURM_SUBMIT_DIR"));
    let mut path = root.join(name);
    let unreadable = |error| format!("cannot read {name}: {}; check that .fnodeignore does not list it", plain(&error));
    let bytes = std::fs::read(&path).map_err(unreadable)?;
    let script = proto::text::decode(&bytes).map_err(|why| format!("{name}: {why}"))?;
    // A shell understands neither a byte order mark nor the line ends of Windows.
    if !bytes.starts_with(b"#!") || bytes.contains(&b'\r') || bytes.contains(&0) {
        path = link::directory(all).join("script");
        std::fs::write(&path, &script).map_err(|error| format!("cannot copy {name}: {}", plain(&error)))?;
    }
    let mut interpreter = client::submit::sbatch::interpreter(&script)?;
    // On most clusters, `sh` is bash. Only that can activate environments here.
    if ["activate", "source "].iter().any(|word| script.contains(word)) && Path::new("/bin/bash").exists() {
        interpreter.iter_mut().filter(|word| Path::new(word).ends_with("sh")).for_each(|word| *word = "/bin/bash");
    }
    let directory: PathBuf = root.join(text(all, DIRECTORY_VARIABLE)).components().collect();
    if !directory.is_dir() {
        return Err(format!("there is no directory {}; correct #SBATCH --chdir", directory.display()));
    }
    let mut command = Command::new(interpreter[0]);
    command.args(&interpreter[1..]).arg(path).args(arguments).env_clear().envs(all).env("PWD", &directory);
    // Some of them carry the headers here. A script that this one submits must not get those.
    for (name, _) in SlurmCommand::Sbatch.variables() {
        command.env_remove(name);
    }
    let [output, errors] = files::of_script(&directory, all, copiers).map_err(|error| plain(&error))?;
    command.stdin(files::input_of_script(&directory, all)?).stdout(output).stderr(errors);
    let spawned = command.current_dir(directory).spawn();
    spawned
        .map_err(|error| format!("cannot run {}: {}; correct the first line of {name}", interpreter[0], plain(&error)))
}
