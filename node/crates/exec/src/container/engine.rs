//! Calls the program `podman` or `docker`. Their sockets are not used: Podman's ignores requests for GPUs, and may not
//! exist. All calls block.

use std::collections::BTreeSet;
use std::io::{self, Read, Seek as _, Write};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use proto::image::{Reference, is_hex};
use rustix::process::Signal;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::inventory::command;
use crate::protocol::TEXT_MAX;

/// Maximum time of a short call. The first container of a large image can take minutes on some file systems.
const CALL_MAX: Duration = Duration::from_secs(600);
/// Maximum time of a call that only reads.
pub(super) const QUERY_MAX: Duration = Duration::from_secs(60);
/// Maximum time to pull, save or load an image.
const TRANSFER_MAX: Duration = Duration::from_secs(2 * 3_600);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EngineKind {
    Podman,
    Docker,
}

/// An engine that has run a container on this machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Engine {
    pub kind: EngineKind,
    pub program: PathBuf,
    /// Whether root in a container is the node's user.
    pub is_rootless: bool,
    /// Those of `cpu`, `memory` and `pids` that it can limit.
    pub limits: BTreeSet<String>,
    /// Whether it has a program for process 1.
    pub has_init: bool,
    /// Whether it is Docker with NVIDIA's hook, which `--gpus` needs.
    pub has_gpus: bool,
    /// Directories in which it looks for the descriptions of devices (CDI).
    #[serde(default)]
    pub cdi_dirs: Vec<PathBuf>,
}

/// An image that the engine has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalImage {
    /// Hexadecimal digits. With Docker's containerd store, all architectures of an image have the same id.
    pub id: String,
    pub architecture: String,
    /// When it was built, in the format of RFC 3339. Docker keeps the offset of the machine that has built it.
    pub built: String,
    /// The variable `PYTHONPATH` of the image, or an empty text.
    pub python_path: String,
    /// Whether it has a `WORKDIR`.
    pub has_directory: bool,
}

/// A call of the engine has failed. The text has its own words.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct EngineError(pub(super) String);

impl EngineKind {
    /// The path of its program. `None` if it is not installed.
    #[must_use]
    pub fn program(self) -> Option<PathBuf> {
        super::probe::on_path(self.name())
    }

    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Podman => "podman",
            Self::Docker => "docker",
        }
    }
}

impl EngineError {
    /// Whether the engine works, and says that the image or the container does not exist.
    fn is_missing(&self) -> bool {
        let text = self.0.to_lowercase();
        ["no such image", "image not known", "no such container", "no container with", "no such object"]
            .iter()
            .any(|words| text.contains(words))
    }
}

impl Engine {
    pub(super) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        // The directory of a daemon may have been removed.
        command.args(arguments).current_dir("/").stdin(Stdio::null());
        command
    }

    /// Returns the standard output.
    pub(super) fn call(&self, mut command: Command, limit: Duration) -> Result<String, EngineError> {
        let finished = command::run(&mut command, limit).map_err(|error| self.error(&error.to_string()))?;
        match finished.status {
            Some(status) if status.success() => Ok(finished.stdout),
            Some(_) => Err(self.error(&finished.stderr)),
            None => Err(self.error(&format!("no response within {} s", limit.as_secs()))),
        }
    }

    pub(super) fn change(&self, command: Command) -> Result<(), EngineError> {
        self.call(command, CALL_MAX).map(drop)
    }

    pub(super) fn query(&self, arguments: &[&str]) -> Result<Value, EngineError> {
        let text = self.call(self.command(arguments), QUERY_MAX)?;
        serde_json::from_str(&text).map_err(|_| self.error("its response is not JSON"))
    }

    /// An error with the last line of `output` that says something.
    pub(super) fn error(&self, output: &str) -> EngineError {
        let is_filler = |line: &str| line.len() < 4 || line.contains("--help") || line.starts_with("errors pretty");
        let line = output.lines().map(str::trim).rfind(|line| !is_filler(line)).unwrap_or("it has failed");
        let line = line.trim_start_matches("Error: ").trim_start_matches("Error response from daemon: ");
        EngineError(format!("{}: {}", self.kind.name(), &line[..line.floor_char_boundary(TEXT_MAX / 2)]))
    }

    /// The image with this name or id. `name` must have been checked.
    ///
    /// # Errors
    /// The engine does not work. The same holds for the methods below.
    pub fn image(&self, name: &str) -> Result<Option<LocalImage>, EngineError> {
        let found = match self.query(&["image", "inspect", name]) {
            Err(error) if error.is_missing() => return Ok(None),
            found => found?,
        };
        let text = |key: &str| found[0][key].as_str().unwrap_or_default();
        let id = text("Id").trim_start_matches("sha256:");
        let mut variables = found[0]["Config"]["Env"].as_array().into_iter().flatten().filter_map(Value::as_str);
        let python_path = variables.find_map(|pair| pair.strip_prefix("PYTHONPATH=")).unwrap_or_default().to_owned();
        let (architecture, built) = (text("Architecture").to_owned(), text("Created").to_owned());
        let has_directory = found[0]["Config"]["WorkingDir"].as_str().is_some_and(|dir| !matches!(dir, "" | "/"));
        Ok(is_hex(id).then(|| LocalImage { id: id.to_owned(), architecture, built, python_path, has_directory }))
    }

    /// Pulls an image from its registry.
    pub fn pull(&self, reference: &Reference) -> Result<LocalImage, EngineError> {
        // Without a transport, Podman would read names such as `oci:80/x` as paths.
        let transport = if self.kind == EngineKind::Podman { "docker://" } else { "" };
        let name = reference.qualified();
        self.call(self.command(&["pull", "--quiet", &format!("{transport}{name}")]), TRANSFER_MAX)?;
        self.image(&name)?.ok_or_else(|| self.error("the image is missing after it was pulled"))
    }

    /// Lets `read` read the archive of an image.
    pub fn save<T, E>(
        &self,
        id: &str,
        read: impl FnOnce(&mut dyn Read) -> Result<T, E>,
    ) -> Result<Result<T, E>, EngineError> {
        let mut command = self.command(&["save", id]);
        command.stdout(Stdio::piped());
        let (result, status) = self.transfer(command, |child| {
            let mut output = child.stdout.take().expect("the output is a pipe");
            let result = read(&mut output);
            // If reading has failed before the end, the engine fails because of that, and its error says nothing.
            let is_at_end = result.is_ok() || output.read(&mut [0]).is_ok_and(|count| count == 0);
            if is_at_end {
                let _ = io::copy(&mut output, &mut io::sink());
            }
            (result, is_at_end)
        })?;
        if result.1 { status.map(|()| result.0) } else { Ok(result.0) }
    }

    /// Runs `load` or `import` with the archive that `write` writes.
    pub fn load(
        &self,
        arguments: &[&str],
        write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> Result<(), EngineError> {
        let mut command = self.command(arguments);
        command.stdin(Stdio::piped()).stdout(Stdio::null());
        let feed = |child: &mut Child| write(&mut child.stdin.take().expect("the input is a pipe"));
        match self.transfer(command, feed)? {
            (Err(error), _) if error.kind() != io::ErrorKind::BrokenPipe => Err(self.error(&error.to_string())),
            (_, status) => status,
        }
    }

    /// Runs a command while `work` uses its pipes. Returns the results of both.
    fn transfer<T>(
        &self,
        mut command: Command,
        work: impl FnOnce(&mut Child) -> T,
    ) -> Result<(T, Result<(), EngineError>), EngineError> {
        let failed = |error: io::Error| self.error(&error.to_string());
        let mut errors = tempfile::tempfile().map_err(failed)?;
        let mut child = command.stderr(errors.try_clone().map_err(failed)?).spawn().map_err(failed)?;
        let (process, (done, is_done)) = (crate::process::read_row(child.id()), mpsc::channel::<()>());
        std::thread::spawn(move || {
            if let (Err(mpsc::RecvTimeoutError::Timeout), Ok(row)) = (is_done.recv_timeout(TRANSFER_MAX), process) {
                crate::process::signal(row.id, Signal::KILL);
            }
        });
        let result = work(&mut child);
        let status = child.wait().map_err(failed)?;
        drop(done);
        let mut text = Vec::new();
        let _ = errors.rewind().and_then(|()| errors.take(command::OUTPUT_MAX).read_to_end(&mut text));
        Ok((result, if status.success() { Ok(()) } else { Err(self.error(&String::from_utf8_lossy(&text))) }))
    }

    /// Removes a tag, and the image if it has no other one.
    pub fn remove_image(&self, tag: &str) -> Result<(), EngineError> {
        self.change(self.command(&["rmi", tag])).or_else(|error| if error.is_missing() { Ok(()) } else { Err(error) })
    }

    /// Removes a container with the volumes that its image has declared.
    pub(super) fn remove_container(&self, name: &str) -> Result<(), EngineError> {
        let removed = self.call(self.command(&["rm", "--force", "--volumes", name]), QUERY_MAX);
        removed.map(drop).or_else(|error| if error.is_missing() { Ok(()) } else { Err(error) })
    }
}
