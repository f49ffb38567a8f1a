//! Runs the commands of a pool. They and the limits come from a file that only the owner of the pool has, because any
//! member can write a document.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Read as _, Seek as _, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use api::pool::PoolEngine;
use daemon::NodeHandle;
use proto::version::{from_text, to_text};
use rules::pool::{Pool, START_MAX_MS};
use rustix::process::{Pid, Signal, kill_process_group};
use serde::{Deserialize, Serialize};

use super::{manifests, skypilot};

const COMMAND_MAX: Duration = Duration::from_secs(300);
const TICKET_LIFE: Duration = Duration::from_secs(24 * 3_600);
const OUTPUT_MAX: u64 = 16 << 20;
const MESSAGE_MAX: usize = 600;
/// Shorter texts are ordinary words, and are not hidden.
const PRIVATE_VALUE_MIN: usize = 8;
const TICKET_MIN: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Check,
    /// Brings the ticket and the program to where the machines find them.
    Prepare,
    /// Runs the program on the target. Like `Check`, it may print a line `unchecked: WHY`.
    Try,
    /// Prints what the engine knows about a machine, and then the end of its output.
    Log,
    Script,
    Start,
    List,
    Stop,
    Clean,
}

/// What the machines of a pool get. It may be private, so no document has it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct MachineSetup {
    pub(super) env: BTreeMap<String, String>,
    pub(super) program: Option<String>,
    /// `None` in a Kubernetes pool of an earlier release, whose pods keep the user of their image.
    pub(super) pod: Option<serde_json::Value>,
}

/// A pool that was added on this node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct LocalPool {
    pub pool: Pool,
    pub(super) engine: PoolEngine,
    #[serde(default)]
    pub(super) setup: MachineSetup,
    #[serde(skip)]
    pub(super) directory: PathBuf,
}

impl LocalPool {
    pub(super) fn create(node: &NodeHandle, pool: Pool, engine: PoolEngine, setup: MachineSetup) -> io::Result<Self> {
        let directory = node.home().dir().join("pools").join(&pool.id);
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
        let local = Self { pool, engine, setup, directory };
        local.write("pool.json", &to_text(&local))?;
        Ok(local)
    }

    #[must_use]
    pub(crate) fn all(node: &NodeHandle) -> Vec<Self> {
        let read = |entry: fs::DirEntry| {
            let local = from_text(&fs::read_to_string(entry.path().join("pool.json")).ok()?)?;
            Some(Self { directory: entry.path(), ..local })
        };
        fs::read_dir(node.home().dir().join("pools")).into_iter().flatten().flatten().filter_map(read).collect()
    }

    /// Deletes the ticket and the program in the engine, and the files on this node.
    pub(crate) async fn delete(&self) {
        if let Err(error) = self.run(Action::Clean, "").await {
            tracing::warn!(pool = self.pool.name, error, "files of a pool stay with its provider");
        }
        let _ = fs::remove_dir_all(&self.directory);
    }

    /// Replaces a private file.
    fn write(&self, name: &str, text: &str) -> io::Result<()> {
        let mut file = tempfile::NamedTempFile::new_in(&self.directory)?;
        file.write_all(text.as_bytes())?;
        file.as_file().sync_all()?;
        file.persist(self.directory.join(name))?;
        Ok(())
    }

    pub(super) async fn renew_ticket(&self, node: &NodeHandle) -> Result<(), String> {
        let ticket = node.membership().invite(TICKET_LIFE, false).await.map_err(|error| error.to_string())?;
        let text = ticket.to_text().map_err(|error| error.to_string())?;
        self.write("ticket", &manifests::ticket_file(&text, &self.setup))
            .map_err(|error| format!("cannot write the ticket: {error}"))
    }

    /// Writes a new ticket, and hands it to the engine.
    pub(crate) async fn prepare(&self, node: &NodeHandle) -> Result<(), String> {
        self.renew_ticket(node).await?;
        self.run(Action::Prepare, "").await.map(drop)
    }

    /// Returns what the command has printed, or its message if it has failed.
    pub(crate) async fn run(&self, action: Action, allocation: &str) -> Result<String, String> {
        let script = match (&self.engine, action) {
            (PoolEngine::Slurm { .. }, _) => include_str!("slurm.sh"),
            (PoolEngine::Kubernetes { .. }, _) => include_str!("kubernetes.sh"),
            (PoolEngine::Skypilot, _) => include_str!("skypilot.sh"),
            (PoolEngine::Commands { start, .. }, Action::Start) => start,
            (PoolEngine::Commands { list, .. }, Action::List | Action::Check) => list,
            (PoolEngine::Commands { stop, .. }, Action::Stop) => stop,
            (PoolEngine::Commands { log: Some(log), .. }, Action::Log) => log,
            (PoolEngine::Commands { .. }, Action::Script) => {
                return Ok(manifests::node_command(self, allocation));
            }
            (PoolEngine::Commands { .. }, Action::Try) if self.setup.program.is_some() => {
                return Ok("unchecked: the program is first tried by the first machine".to_owned());
            }
            (PoolEngine::Commands { .. }, _) => return Ok(String::new()),
        };
        let name = format!("{action:?}").to_lowercase();
        let limit = if action == Action::Start { Duration::from_millis(START_MAX_MS) } else { COMMAND_MAX };
        let result = self.execute(&format!("action={name}; {script}"), action, allocation, limit).await;
        let text = result.map_err(|error| format!("the {name} command failed: {error}"))??;
        Ok(if self.engine == PoolEngine::Skypilot && action == Action::List { skypilot::machines(&text) } else { text })
    }

    /// `text` without colours, tickets and the values of variables, because all who see the pool may read it.
    fn public(&self, text: &str) -> String {
        let mut text =
            replace_after(text, "\u{1b}[", "", |rest| rest.find(|it: char| it.is_ascii_alphabetic()).map(|at| at + 1));
        for (name, value) in self.setup.env.iter().filter(|(_, value)| value.len() >= PRIVATE_VALUE_MIN) {
            text = text.replace(value, &format!("${name}"));
        }
        replace_after(&text, "fnode1", "(a ticket)", |rest| {
            Some(rest.find(char::is_whitespace).unwrap_or(rest.len())).filter(|&length| length >= TICKET_MIN)
        })
    }

    async fn execute(
        &self,
        script: &str,
        action: Action,
        allocation: &str,
        limit: Duration,
    ) -> io::Result<Result<String, String>> {
        // A process that the command leaves in the background would keep a pipe open.
        let (out, errors) = (tempfile::tempfile_in(&self.directory)?, tempfile::tempfile_in(&self.directory)?);
        let mut command = tokio::process::Command::new("sh");
        command.args(["-ec", script, "sh"]).args(&self.pool.options).current_dir(&self.directory).process_group(0);
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"FNODE_")) {
            command.env_remove(name);
        }
        command.envs(manifests::variables(self, action, allocation)?);
        let mut child = command.stdin(Stdio::null()).stdout(out.try_clone()?).stderr(errors.try_clone()?).spawn()?;
        let Ok(status) = tokio::time::timeout(limit, child.wait()).await else {
            if let Some(group) = child.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
                let _ = kill_process_group(group, Signal::KILL);
            }
            return Err(io::Error::other(format!("no answer within {} s", limit.as_secs())));
        };
        let (status, out, errors) = (status?, text_of(out)?, self.public(&text_of(errors)?));
        let out = if action == Action::Script { out } else { self.public(&out) };
        if status.success() {
            return Ok(Ok(out));
        }
        let words = Vec::from_iter(if errors.trim().is_empty() { &out } else { &errors }.split_whitespace()).join(" ");
        let message = &words[words.ceil_char_boundary(words.len().saturating_sub(MESSAGE_MAX))..];
        if message.is_empty() { Err(io::Error::other(status.to_string())) } else { Ok(Err(message.to_owned())) }
    }
}

/// Replaces each `start`, with as many of the following bytes as `length` returns.
fn replace_after(text: &str, start: &str, with: &str, length: impl Fn(&str) -> Option<usize>) -> String {
    let mut parts = text.split(start);
    let first = parts.next();
    first
        .into_iter()
        .chain(parts.flat_map(|rest| length(rest).map_or([start, rest], |at| [with, &rest[at..]])))
        .collect()
}

fn text_of(mut file: fs::File) -> io::Result<String> {
    if file.metadata()?.len() > OUTPUT_MAX {
        return Err(io::Error::other("it printed more than 16 MiB"));
    }
    let mut bytes = Vec::new();
    file.rewind()?;
    file.take(OUTPUT_MAX).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
