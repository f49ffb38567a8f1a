//! The tasks of one `srun` on one node. They run independently of the connection, so that `srun` can get a new one.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Write as _};
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use client::error::plain;
use exec::process::signal_group;
use exec::session::{CHUNK_MAX, SessionFrame};
use rustix::process::Signal;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::process::{Child, Command};
use tokio::sync::{Mutex, mpsc};

use crate::variables::{self, JobPaths};
use crate::{VariableMap, exit_code, files, link, text};

/// Number of frames that wait for `srun`. Then the tasks have to wait.
const UNSENT_MAX: usize = 16;
/// Size of the latest output that is kept, in bytes. It is more than a broken connection has had on its way.
const KEPT_MAX: usize = 8 << 20;
/// What a kept frame needs beside its bytes.
const FRAME_COST: usize = 64;
/// Time after which an incomplete line is sent.
const LINE_WAIT: Duration = Duration::from_millis(200);
/// The exit code of a task that cannot start. Slurm gives the number of the error, which is mostly this one.
const NOT_FOUND: u8 = 2;

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct StepOrder {
    pub(crate) id: u64,
    pub(crate) command: Vec<String>,
    pub(crate) directory: String,
    /// The variables in which `srun` differs from its keeper. `None`: it is removed.
    pub(crate) changes: BTreeMap<String, Option<String>>,
    /// The directories of the job on the node of `srun`.
    pub(crate) places: VariableMap,
    pub(crate) input: Vec<u8>,
    pub(crate) has_labels: bool,
    /// The patterns of the files to which each task writes its output and its errors itself.
    #[serde(default)]
    pub(crate) files: [Option<String>; 2],
    pub(crate) tasks: Vec<TaskOrder>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct TaskOrder {
    pub(crate) rank: u64,
    pub(crate) variables: VariableMap,
    /// The positions of its GPUs among those of the job on this node. `None`: all.
    pub(crate) gpus: Option<Vec<u64>>,
}

pub(crate) struct Step {
    /// The process group of each task, or 0 after its end.
    groups: Vec<Arc<AtomicU32>>,
    output: Mutex<StepOutput>,
}

struct StepOutput {
    unsent: mpsc::Receiver<SessionFrame>,
    kept: VecDeque<Vec<u8>>,
    kept_bytes: usize,
    /// Number of frames before the kept ones.
    dropped: u64,
}

pub(crate) fn lost() -> SessionFrame {
    SessionFrame::Refused("the step was cancelled, or its output was lost with a connection; run it again".to_owned())
}

impl Step {
    /// `base` has the variables of this node.
    pub(crate) fn start(order: &StepOrder, base: &VariableMap) -> Arc<Self> {
        let (sender, unsent) = mpsc::channel(UNSENT_MAX);
        let start = |task: &TaskOrder| {
            let child = spawn(order, task, base);
            let group = Arc::new(AtomicU32::new(child.as_ref().ok().and_then(Child::id).unwrap_or(0)));
            let name = format!("task {} on {}", task.rank, text(base, "FNODE_NODE"));
            let label = if order.has_labels { format!("{}: ", task.rank) } else { String::new() };
            tokio::spawn(TaskOutput { name, label, group: group.clone(), unsent: sender.clone() }.watch(child));
            group
        };
        let output = Mutex::new(StepOutput { unsent, kept: VecDeque::new(), kept_bytes: 0, dropped: 0 });
        Arc::new(Self { groups: order.tasks.iter().map(start).collect(), output })
    }

    pub(crate) fn is_running(&self) -> bool {
        self.groups.iter().any(|group| group.load(Ordering::Relaxed) != 0)
    }

    pub(crate) fn signal(&self, signal: Signal) {
        self.groups.iter().for_each(|group| signal_group(group.load(Ordering::Relaxed), signal));
    }

    /// Writes the frames from number `next` on, until all tasks have ended. A new connection continues the work of an
    /// old one that has not noticed its end.
    pub(crate) async fn send(&self, mut next: u64, writer: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        loop {
            let mut backlog = self.output.lock().await;
            let Some(at) = next.checked_sub(backlog.dropped) else { return lost().write(writer).await };
            if let Some(bytes) = backlog.kept.get(at as usize).cloned() {
                drop(backlog);
                writer.write_all(&bytes).await?;
                next += 1;
                continue;
            }
            let Some(frame) = backlog.unsent.recv().await else { return Ok(()) };
            backlog.keep(frame.encode());
        }
    }
}

impl StepOutput {
    fn keep(&mut self, bytes: Vec<u8>) {
        self.kept_bytes += bytes.len() + FRAME_COST;
        self.kept.push_back(bytes);
        while self.kept_bytes > KEPT_MAX
            && let Some(oldest) = self.kept.pop_front()
        {
            self.kept_bytes -= oldest.len() + FRAME_COST;
            self.dropped += 1;
        }
    }
}

fn spawn(order: &StepOrder, task: &TaskOrder, base: &VariableMap) -> Result<Child, String> {
    let places = JobPaths::new(&order.places, base);
    let all = variables::of_task(base, order, task, &places);
    let directory = places.translate(&order.directory);
    // The script has created its directories only on the first node.
    let _ = std::fs::create_dir_all(&directory);
    if !Path::new(&directory).is_dir() {
        return Err(format!("there is no directory {directory}; nodes share no files, so stay in that of the job"));
    }
    let words: Vec<String> = order.command.iter().map(|word| places.translate(word)).collect();
    let (program, arguments) = words.split_first().ok_or("there is no command")?;
    let open = |pattern: &Option<String>| {
        let Some(pattern) = pattern else { return Stdio::piped() };
        let is_first = files::has_symbol(pattern, &['t']) || text(&all, "SLURM_LOCALID") == "0";
        files::open(&places.translate(pattern), Path::new(&directory), &all, is_first)
            .map_or_else(Stdio::piped, Stdio::from)
    };
    let (output, errors) = (open(&order.files[0]), open(&order.files[1]));
    // Unlike a shell, Slurm also looks in the working directory.
    let is_in_path = || std::env::split_paths(text(&all, "PATH")).any(|dir| dir.join(program).is_file());
    let beside =
        Some(Path::new(&directory).join(program)).filter(|it| !program.contains('/') && it.is_file() && !is_in_path());
    let start = || {
        let mut command = Command::new(beside.unwrap_or_else(|| program.into()));
        command.args(arguments).env_clear().envs(&all).env("PWD", &directory).current_dir(&directory);
        command.stdin(input(&order.input, base)?).stdout(output).stderr(errors);
        command.process_group(0).spawn()
    };
    let remedy = "check the command, and that the submitted directory or its packages have it";
    start().map_err(|error| format!("cannot run {program}: {}; {remedy}", plain(&error)))
}

fn input(bytes: &[u8], base: &VariableMap) -> io::Result<Stdio> {
    if bytes.is_empty() {
        return Ok(Stdio::null());
    }
    let mut file = tempfile::tempfile_in(link::directory(base))?;
    file.write_all(bytes)?;
    io::Seek::rewind(&mut file)?;
    Ok(file.into())
}

/// Turns what one task does into frames. They can only fail to be sent if the step was forgotten.
struct TaskOutput {
    name: String,
    label: String,
    group: Arc<AtomicU32>,
    unsent: mpsc::Sender<SessionFrame>,
}

impl TaskOutput {
    async fn watch(self, child: Result<Child, String>) {
        let (code, cause) = match child {
            Ok(mut child) => {
                let (output, errors) = (child.stdout.take(), child.stderr.take());
                let wait = async {
                    let status = child.wait().await;
                    // As in Slurm, what a task leaves behind ends with it.
                    signal_group(self.group.swap(0, Ordering::Relaxed), Signal::KILL);
                    status.map_or(u8::MAX, exit_code)
                };
                let (output, errors) =
                    (self.copy(output, SessionFrame::Output), self.copy(errors, SessionFrame::Errors));
                let (code, (), ()) = tokio::join!(wait, output, errors);
                (code, format!("exit code {code}"))
            }
            Err(cause) => (NOT_FOUND, cause),
        };
        if code != 0 {
            let line = format!("srun: {}: {cause}\n", self.name);
            let _ = self.unsent.send(SessionFrame::Errors(line.into_bytes())).await;
        }
        let _ = self.unsent.send(SessionFrame::Exit(code)).await;
    }

    /// Sends whole lines where possible, so that those of several tasks do not mix.
    async fn copy(&self, pipe: Option<impl AsyncRead + Unpin>, frame: fn(Vec<u8>) -> SessionFrame) {
        let Some(mut pipe) = pipe else { return };
        let (mut buffer, mut unsent, mut is_line_start) = (vec![0; CHUNK_MAX], Vec::new(), true);
        loop {
            // A process that has left the group may keep the pipe open.
            let has_exited = self.group.load(Ordering::Relaxed) == 0;
            let read = tokio::time::timeout(LINE_WAIT, pipe.read(&mut buffer)).await.ok().map(|len| len.unwrap_or(0));
            let len = read.unwrap_or(0);
            unsent.extend_from_slice(&buffer[..len]);
            let end = match unsent.iter().rposition(|byte| b"\r\n".contains(byte)) {
                Some(last) if len > 0 => last + 1,
                None if len > 0 && unsent.len() < CHUNK_MAX => 0,
                _ => unsent.len(),
            };
            let mut bytes = Vec::new();
            for line in unsent[..end].split_inclusive(|&byte| byte == b'\n') {
                if std::mem::replace(&mut is_line_start, line.ends_with(b"\n")) {
                    bytes.extend_from_slice(self.label.as_bytes());
                }
                bytes.extend_from_slice(line);
            }
            unsent.drain(..end);
            if !bytes.is_empty() {
                let _ = self.unsent.send(frame(bytes)).await;
            }
            if read.map_or(has_exited, |len| len == 0) {
                return;
            }
        }
    }
}
