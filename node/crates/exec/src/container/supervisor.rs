//! The main process of a job in a container. It creates and starts the container, passes signals on, reports how it
//! has ended, and removes it. Like any job, it belongs to the runner and survives the daemon.
//!
//! It runs as the node's user and without isolation, because the engine needs that. It executes nothing of the job.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, ExitCode};
use std::time::{Duration, Instant};

use job_files::sockets;
use proto::model::job::{Ending, LostReason, StartFailure, Usage};
use rustix::process::{Signal, WaitOptions, waitpid};
use serde::{Deserialize, Serialize};
use tokio::signal::unix::{self, SignalKind};

use super::{
    ContainerPlan, ContainerReport, EngineKind, PROCESS_FILE, RECORD_FILE, Record, processes, report_path, state_dir,
};
use crate::memory::MemoryGauge;
use crate::process::{raw_pid, read_row, signal};
use crate::protocol::ProcessId;
use crate::runner::{OomCount, start_confined};

/// Interval of the measurements if they enforce the memory limit, and while the container starts or stops.
const WATCH_EVERY: Duration = Duration::from_millis(250);
const MEASURE_EVERY: Duration = Duration::from_secs(2);
/// Maximum number of times that the output is attached again after the engine's client has died.
const ATTACHES_MAX: u32 = 3;
/// The exit code after SIGKILL.
const KILLED: u8 = 137;
/// The exit code if the container has none. The engines use the same.
const FAILED: u8 = 125;

/// The part of `inspect` that both engines have.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ContainerState {
    running: bool,
    pid: u32,
    exit_code: i32,
    #[serde(rename = "OOMKilled")]
    oom_killed: bool,
    error: String,
    started_at: String,
}

struct Signals {
    terminate: unix::Signal,
    pause: unix::Signal,
    resume: unix::Signal,
    child: unix::Signal,
}

struct Supervisor<'a> {
    plan: &'a ContainerPlan,
    /// The engine's client, which copies the output.
    client: Child,
    attaches: u32,
    first: Option<ProcessId>,
    proxy: Option<ProcessId>,
    /// What the replica was last told about the sockets of the container.
    sockets: String,
    is_paused: bool,
    /// When the container is killed. `None` until it must stop.
    deadline: Option<Instant>,
    is_terminated: bool,
    is_out_of_memory: bool,
    oom_count: u64,
    usage: Usage,
}

/// `args` is the command inside the container. Call it before any other thread exists.
#[must_use]
pub fn main(args: impl Iterator<Item = OsString>) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let (Some((plan, inside)), Ok(runtime)) = (ContainerPlan::of_process(), runtime) else {
        say("this command is started by fnode submit --image");
        return ExitCode::from(FAILED);
    };
    let report = runtime.block_on(run(&plan, &inside, args.collect())).unwrap_or_else(|why| {
        say(&why);
        ContainerReport { ending: Ending::NotStarted(StartFailure::System(why)), usage: Usage::default() }
    });
    // On a full disk, only the exit code is left.
    let _ = write(&report_path(&plan.home, plan.attempt), &report);
    // If this fails, the daemon repeats it.
    let _ = super::remove(&plan.home, plan.attempt);
    ExitCode::from(if let Ending::Exited { code } = report.ending { code } else { FAILED })
}

/// Writes a line into the log of the job.
fn say(text: &str) {
    let _ = writeln!(io::stderr(), "fnode: {text}");
}

/// Writes a new file, and never through a link.
fn write(path: &Path, value: &impl Serialize) -> io::Result<()> {
    fs::File::create_new(path)?.write_all(&serde_json::to_vec(value)?)
}

async fn run(
    plan: &ContainerPlan,
    inside: &BTreeMap<String, String>,
    command: Vec<OsString>,
) -> Result<ContainerReport, String> {
    let failed = |error: io::Error| format!("cannot start the container: {error}");
    let handle = |signal: Signal| unix::signal(SignalKind::from_raw(signal.as_raw())).map_err(failed);
    let mut signals = Signals {
        terminate: handle(Signal::TERM)?,
        pause: handle(Signal::TSTP)?,
        resume: handle(Signal::CONT)?,
        child: handle(Signal::CHILD)?,
    };
    let proxy = plan.proxy.as_ref().map(|order| start_confined(&plan.home, order)).transpose();
    let proxy = proxy.map_err(|failure| format!("cannot start the replica: {failure:?}"))?;
    create(plan, inside, &command)?;
    let oom_count = OomCount::default().now(Instant::now());
    let mut start = plan.engine.command(&["start", "--attach"]);
    // Rootless Podman has two processes. If the first dies, the second gets SIGTERM, which is not meant for the job.
    start.args((plan.engine.kind == EngineKind::Podman).then_some("--sig-proxy=false"));
    if let Some(input) = &plan.input {
        start.arg("--interactive").stdin(job_files::open(input, rustix::fs::OFlags::RDONLY, 0).map_err(failed)?);
    }
    let client = start.arg(&plan.name).process_group(0).spawn().map_err(failed)?;
    let mut supervisor = Supervisor {
        plan,
        client,
        attaches: 0,
        first: None,
        proxy,
        sockets: String::new(),
        is_paused: false,
        deadline: None,
        is_terminated: false,
        is_out_of_memory: false,
        oom_count,
        usage: Usage::default(),
    };
    let ending = supervisor.watch(&mut signals).await;
    // A job that must stop has no time left for this.
    if plan.proxy.is_none() && supervisor.deadline.is_none() && matches!(ending, Ending::Exited { .. }) {
        match super::changes::warning(plan) {
            Ok(warning) => warning.iter().for_each(|text| say(text)),
            Err(error) => say(&format!("cannot tell what the job wrote into its container: {error}")),
        }
    }
    Ok(ContainerReport { ending, usage: supervisor.usage })
}

fn create(plan: &ContainerPlan, inside: &BTreeMap<String, String>, command: &[OsString]) -> Result<(), String> {
    let (dir, variables) = (state_dir(&plan.home, plan.attempt), plan.variables(inside)?);
    let file = dir.join("variables");
    let record = Record { engine: plan.engine.clone(), name: plan.name.clone() };
    let written = fs::DirBuilder::new().recursive(true).mode(0o700).create(&dir);
    let written = written.and_then(|()| write(&dir.join(RECORD_FILE), &record));
    written.and_then(|()| fs::write(&file, variables.file)).map_err(|error| format!("{}: {error}", dir.display()))?;
    let mut create = plan.engine.command(&["create"]);
    create.args(plan.options()?).arg("--env-file").arg(&file).args(variables.options).envs(variables.inherited);
    create.arg("--").arg(&plan.image).args(command);
    let created = plan.engine.change(create);
    // The file contains secrets. If it stays, it is removed with its directory.
    let _ = fs::remove_file(file);
    created.map_err(|error| error.to_string())
}

impl Supervisor<'_> {
    async fn watch(&mut self, signals: &mut Signals) -> Ending {
        let is_limited_here = self.plan.memory_bytes > 0 && !self.plan.engine.limits.contains("memory");
        let limit = Some(self.plan.memory_bytes).filter(|_| is_limited_here);
        let (mut pause, mut gauge) = (WATCH_EVERY, MemoryGauge::default());
        loop {
            tokio::select! {
                biased;
                _ = signals.terminate.recv() => self.stop(),
                _ = signals.pause.recv() => self.set_paused(self.deadline.is_none()),
                _ = signals.resume.recv() => self.set_paused(false),
                _ = signals.child.recv() => {}
                () = tokio::time::sleep(pause) => self.find_first(),
            }
            if let Some(ending) = self.ending() {
                return ending;
            }
            self.reap_proxy();
            let began = Instant::now();
            if let Some(first) = self.first {
                if self.proxy.is_some() {
                    // A failure is repeated in the next round.
                    let _ = self.list_sockets(first);
                }
                self.is_out_of_memory |= processes::measure(first, limit, &mut gauge, &mut self.usage);
                if self.deadline.is_some() && self.proxy.is_none() && !std::mem::replace(&mut self.is_terminated, true)
                {
                    processes::terminate(first, self.plan.engine.has_init);
                }
                if self.is_out_of_memory {
                    processes::kill(first);
                }
            }
            if self.deadline.is_some_and(|deadline| deadline <= began) {
                return Ending::Exited { code: KILLED };
            }
            let is_urgent = is_limited_here || self.first.is_none() || self.deadline.is_some();
            // Measuring may take a fiftieth of the time.
            pause = (began.elapsed() * 50).clamp(if is_urgent { WATCH_EVERY } else { MEASURE_EVERY }, MEASURE_EVERY);
        }
    }

    /// The replica sends requests only to these sockets.
    fn list_sockets(&mut self, first: ProcessId) -> io::Result<()> {
        const DRAFT: &str = "container.sockets.new";
        let text = if self.plan.ports.is_some() {
            sockets::PUBLISHED.to_owned()
        } else {
            processes::tree(first).iter().flat_map(|row| sockets::of_process(row.id.pid)).collect::<Vec<_>>().join("\n")
        };
        if text != self.sockets {
            let temporary =
                report_path(&self.plan.home, self.plan.attempt).with_file_name(proto::directory::TEMPORARY_DIR);
            let directory = job_files::JobDirectory::open(&temporary)?;
            let _ = directory.remove(Path::new(DRAFT));
            let mut file = directory.create(Path::new(DRAFT), 0o644)?;
            file.set_permissions(fs::Permissions::from_mode(0o644))?;
            file.write_all(text.as_bytes())?;
            directory.rename(DRAFT, sockets::CONTAINER_FILE)?;
            self.sockets = text;
        }
        Ok(())
    }

    fn state(&self) -> Option<ContainerState> {
        let state = self.plan.engine.query(&["container", "inspect", "--format={{json .State}}", &self.plan.name]);
        serde_json::from_value(state.ok()?).ok()
    }

    fn find_first(&mut self) {
        if self.first.is_some() {
            return;
        }
        let pid = self.state().filter(|state| state.running).map(|state| state.pid);
        self.first = pid.filter(|&pid| super::is_inside(pid)).and_then(|pid| Some(read_row(pid).ok()?.id));
        if let Some(first) = self.first {
            // Without the file, the daemon refuses the requests of the job.
            let _ = write(&state_dir(&self.plan.home, self.plan.attempt).join(PROCESS_FILE), &first);
            if self.is_paused {
                processes::pause(first);
            }
        }
    }

    fn set_paused(&mut self, is_paused: bool) {
        let was_paused = std::mem::replace(&mut self.is_paused, is_paused);
        match self.first {
            Some(first) if is_paused => processes::pause(first),
            Some(first) if was_paused => processes::resume(first),
            _ => {}
        }
    }

    /// A replica finishes its requests before the container gets its signal.
    fn stop(&mut self) {
        self.set_paused(false);
        self.deadline.get_or_insert_with(|| Instant::now() + Duration::from_millis(self.plan.grace_ms));
        if let Some(proxy) = self.proxy {
            signal(proxy, Signal::TERM);
        }
    }

    /// A container is useless without its replica.
    fn reap_proxy(&mut self) {
        let Some(pid) = self.proxy.and_then(|proxy| raw_pid(proxy.pid)) else { return };
        if !matches!(waitpid(Some(pid), WaitOptions::NOHANG), Ok(None)) {
            self.proxy = None;
            self.stop();
        }
    }

    /// `None` while the container runs. The exit code of the client proves nothing, so the engine is asked.
    fn ending(&mut self) -> Option<Ending> {
        let status = self.client.try_wait().ok().flatten()?;
        let lost = Ending::Lost(LostReason::RunnerDown);
        let Some(state) = self.state() else {
            say("the container engine has stopped, or the container was removed");
            return Some(lost);
        };
        if state.running {
            self.attaches += 1;
            say("the engine's client has ended; some output may be missing");
            let mut attach = self.plan.engine.command(&["attach", "--no-stdin", "--sig-proxy=false", &self.plan.name]);
            match (self.attaches <= ATTACHES_MAX).then(|| attach.process_group(0).spawn()) {
                Some(Ok(client)) => self.client = client,
                _ => return Some(lost),
            }
            return None;
        }
        if state.started_at.starts_with("0001") {
            let why = if state.error.is_empty() { "the container has not started; see its log" } else { &state.error };
            let failure = StartFailure::System(self.plan.engine.error(why).to_string());
            return Some(if status.code().is_some() { Ending::NotStarted(failure) } else { lost });
        }
        // Podman says -1 if its monitor of the container was killed.
        let Ok(code) = u8::try_from(state.exit_code) else { return Some(lost) };
        // With version 1 of cgroups, the engines may not notice the reason. The runner uses the same counter.
        let was_killed = code == KILLED && OomCount::default().now(Instant::now()) > self.oom_count;
        if code != 0 && (self.is_out_of_memory || state.oom_killed || (was_killed && self.plan.memory_bytes > 0)) {
            return Some(Ending::OutOfMemory);
        }
        Some(Ending::Exited { code })
    }
}
