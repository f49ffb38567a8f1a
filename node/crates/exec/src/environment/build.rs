//! Builds one environment. `installers.rs` has the commands, whose output goes to the build log. Packages execute
//! code during their installation, so the tools run with the restrictions of a job (`exec/src/runner/install.rs`).
//! [`super::Environments`] runs this in a task, and dropping the future kills the tools. This file does not decide
//! which environments are built or kept.

use std::fs::{self, File, OpenOptions};
use std::io::{Read, Seek, SeekFrom, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use proto::cluster::environments::UNBUILT_PACKAGE;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::process::Command;

use super::EnvironmentError;
use super::below::Below;
use super::recipe::{Install, Recipe};
use super::secrets::BuildSecrets;
use super::settings::{HOME_VARIABLES, Settings};
use super::store::{EnvironmentStore, PROJECT};
use super::travel::Sharing;
use crate::protocol::Account;
use crate::runner::{INSTALL_COMMAND, InstallOrder};

/// Maximum duration of one step. Downloading large packages over a slow line takes minutes, and building one from
/// source up to half an hour.
const STEP_MAX: Duration = Duration::from_secs(60 * 60);
/// Maximum length of the end of the log that an error contains.
const TAIL_BYTES: usize = 8 * 1024;
const TAIL_LINES: usize = 30;
/// The name of a package can stand far above the output of its compiler.
const SEARCHED_BYTES: u64 = 4 << 20;
/// Time in seconds that a probe waits for an index, and its maximum duration. The tools do not limit name lookups.
const PROBE_TIMEOUT_S: &str = "3";
const PROBE_MAX: Duration = Duration::from_secs(10);

/// The variables with which torch, CMake, Cargo and NumPy choose their number of compilers. Without them, they start one
/// for each CPU of the machine.
const PROCESS_COUNTS: [&str; 4] = ["MAX_JOBS", "CMAKE_BUILD_PARALLEL_LEVEL", "CARGO_BUILD_JOBS", "NPY_NUM_BUILD_JOBS"];

/// `editable.py` and its argument, in the directory of a build.
pub(super) const EDITABLE_SCRIPT: &str = "tmp/editable.py";
pub(super) const SUBMITTED_LIST: &str = "tmp/submitted";
/// The constraints with the versions of an earlier run.
pub(super) const PINS: &str = "tmp/pins.txt";
/// pip cannot say beforehand which torch it will install, so the wheels that it compiles are not kept. Its downloads
/// are, because these directories in its cache are symlinks.
pub(super) const PIP_CACHE: &str = "tmp/pip";
const PIP_DOWNLOADS: [&str; 2] = ["http", "http-v2"];

/// The input of one build.
pub(super) struct Build {
    pub(super) store: EnvironmentStore,
    pub(super) key: String,
    pub(super) recipe: Recipe,
    pub(super) interpreter: PathBuf,
    /// The packages below the environment.
    pub(super) below: Option<Below>,
    pub(super) python: String,
    pub(super) settings: Settings,
    pub(super) uv: Option<PathBuf>,
    /// The user who builds the environment, and is the only one who uses it. `None` means the node's user.
    pub(super) account: Option<Account>,
    /// The CPUs of the job that has asked first.
    pub(super) cpus: u32,
    /// The path of the requirements in the project, for people.
    pub(super) requirements: String,
    pub(super) sharing: Sharing,
    /// The same as in [`super::EnvironmentRequest`].
    pub(super) gpus: String,
    pub(super) secrets: BuildSecrets,
    /// Whether pip installs the requirements, because uv cannot read them.
    pub(super) is_left_to_pip: AtomicBool,
}

impl Build {
    /// The log of this build. Each job that waits for it copies it to its own log.
    pub(super) fn log_file(store: &EnvironmentStore, key: &str) -> PathBuf {
        store.dir.join("logs").join(format!("{key}.log"))
    }

    /// Copies the input files of the build to its directory. Blocks.
    pub(super) fn lay_out(&self) -> Result<(), EnvironmentError> {
        let place = self.store.place(&self.key);
        self.store.clear(&self.key).map_err(|error| EnvironmentError::io(&place, &error))?;
        let project = place.join(PROJECT);
        let write = |path: &Path, bytes: &[u8]| -> std::io::Result<()> {
            fs::create_dir_all(path.parent().unwrap_or(&project))?;
            // The project may have a link with this name.
            let _ = fs::remove_file(path);
            fs::write(path, bytes)
        };
        if let Some(tree) = &self.recipe.tree {
            for path in &tree.files {
                let (from, to) = (tree.root.join(path), project.join(path));
                copy(&from, &to).map_err(|error| EnvironmentError::io(&from, &error))?;
            }
            let paths: Vec<&[u8]> = tree.files.iter().map(|path| path.as_os_str().as_encoded_bytes()).collect();
            write(&place.join(SUBMITTED_LIST), &paths.join(&0))
                .and_then(|()| write(&place.join(EDITABLE_SCRIPT), include_bytes!("editable.py")))
                .map_err(|error| EnvironmentError::io(&place, &error))?;
        }
        write(&place.join(PINS), self.recipe.wishes.pins.join("\n").as_bytes())
            .map_err(|error| EnvironmentError::io(&place, &error))?;
        for (path, bytes) in &self.recipe.files {
            let to = project.join(path);
            write(&to, bytes).map_err(|error| EnvironmentError::io(&to, &error))?;
        }
        let downloads = self.link_downloads_of_pip().map_err(|error| EnvironmentError::io(&place, &error))?;
        for dir in [project, place.join("tmp"), self.store.venv(&self.key), self.cache()].into_iter().chain(downloads) {
            let make = || {
                fs::create_dir_all(&dir)?;
                match &self.account {
                    Some(account) => give(&dir, account),
                    None => Ok(()),
                }
            };
            make().map_err(|error| EnvironmentError::io(&dir, &error))?;
        }
        Ok(())
    }

    /// Returns the directories to which the symlinks lead.
    fn link_downloads_of_pip(&self) -> std::io::Result<Vec<PathBuf>> {
        let cache = self.store.place(&self.key).join(PIP_CACHE);
        fs::create_dir_all(&cache)?;
        let user = self.account.as_ref().map(|account| format!("-{}", account.uid)).unwrap_or_default();
        let mut targets = Vec::new();
        for name in PIP_DOWNLOADS {
            let target = match self.recipe.private_to {
                Some(_) => self.cache().join(format!("pip-{name}")),
                None => self.store.dir.join(format!("cache/pip-{name}{user}")),
            };
            std::os::unix::fs::symlink(&target, cache.join(name))?;
            targets.push(target);
        }
        Ok(targets)
    }

    /// The download cache of the tools. Each user has a separate one. Otherwise one user could change the packages that
    /// another one installs.
    pub(super) fn cache(&self) -> PathBuf {
        let cache = self.store.dir.join("cache");
        if !self.recipe.wishes.variables.is_empty() || self.recipe.private_to.is_some() {
            // The tools would take a wheel that was compiled with other variables, or fetched with another's secret.
            let uid = self.account.as_ref().map(|account| account.uid);
            let user = self.recipe.private_to.as_deref().unwrap_or_default();
            let of = format!("{uid:?}{:?}{user}", self.recipe.wishes.variables);
            return cache.join(format!("with-{}", &blake3::hash(of.as_bytes()).to_hex()[..32]));
        }
        self.account.as_ref().map_or(cache.clone(), |account| cache.join(format!("user-{}", account.uid)))
    }

    /// Creates the empty environment. The output of the tools is written to the log immediately.
    pub(super) async fn create(&self) -> Result<(), EnvironmentError> {
        let venv = self.store.venv(&self.key);
        if self.recipe.install == Install::Conda {
            return self.conda().map(drop);
        }
        if let Some(uv) = &self.uv {
            let mut create = self.command(uv);
            create.args(["venv", "--no-project", "--python"]).arg(&self.interpreter).arg(&venv);
            self.step("uv venv", create).await?;
            // Without uv, the environment has pip, and `pip` in a job must not be that of the node. Some Pythons lack it.
            if matches!(self.recipe.install, Install::Requirements | Install::Poetry) && self.below.is_none() {
                let mut add_pip = self.command(&venv.join("bin/python"));
                add_pip.args(["-Ic", include_str!("bundled_pip.py")]).arg(uv);
                let _ = self.step("adding pip", add_pip).await;
            }
        } else {
            let mut create = self.command(&self.interpreter);
            create.args(["-m", "venv"]).arg(&venv);
            self.step("python -m venv", create).await?;
        }
        self.add_base_packages(&venv)
    }

    /// Completes a copy from another node with the interpreter of this node. It needs neither pip nor uv.
    pub(super) async fn add_interpreter(&self) -> Result<(), EnvironmentError> {
        if self.recipe.install == Install::Conda {
            return self.record_activation().await;
        }
        let venv = self.store.venv(&self.key);
        let mut create = self.command(&self.interpreter);
        create.args(["-I", "-m", "venv", "--without-pip"]).arg(&venv);
        self.step("python -m venv", create).await?;
        self.add_base_packages(&venv)
    }

    /// Asks the indexes for a version that does not exist, with a short timeout. Only the tools know all places of
    /// their settings, so they do it. Returns their output, or `None` if they take too long.
    pub(super) async fn probe(&self) -> Option<String> {
        let python = self.store.venv(&self.key).join("bin/python");
        let mut probe = self.command(self.uv.as_ref().unwrap_or(&python));
        if self.uv.is_some() {
            probe.args(["pip", "install", "--dry-run", "--no-cache", "--python"]).arg(&python);
            // uv locks the directory into which it installs, and the real installation has that of the environment.
            probe.arg("--target").arg(self.store.place(&self.key).join("tmp/probe"));
            probe.env("UV_HTTP_TIMEOUT", PROBE_TIMEOUT_S).env("UV_HTTP_RETRIES", "0");
        } else {
            probe.args(["-m", "pip", "download", "-vv", "--no-cache-dir", "--disable-pip-version-check", "--no-input"]);
            probe.args(["--retries", "0", "--timeout", PROBE_TIMEOUT_S]);
        }
        probe.args(self.recipe.index_options()).arg("pip==0");
        probe.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let Ok(mut child) = probe.process_group(0).spawn() else { return Some(String::new()) };
        // The tool is stopped when this pipe is closed.
        let _open = child.stdin.take();
        let output = tokio::time::timeout(PROBE_MAX, child.wait_with_output()).await.ok()?;
        let bytes = output.map(|output| [output.stdout, output.stderr].concat()).unwrap_or_default();
        Some(String::from_utf8_lossy(&bytes).into_owned())
    }

    fn add_base_packages(&self, venv: &Path) -> Result<(), EnvironmentError> {
        super::below::add_to_venv(self.below.as_ref(), venv).map_err(|error| EnvironmentError::io(venv, &error))
    }

    pub(super) fn command(&self, program: &Path) -> Command {
        self.command_in(Path::new(""), program)
    }

    /// `start` is a directory of the project.
    pub(super) fn command_in(&self, start: &Path, program: &Path) -> Command {
        let place = self.store.place(&self.key);
        let directory = PathBuf::from_iter(place.join(PROJECT).join(start).components());
        let order = InstallOrder {
            home: self.store.dir.parent().unwrap_or(&self.store.dir).to_owned(),
            key: self.key.clone(),
            directory: directory.clone(),
            account: self.account.clone(),
        };
        let order = serde_json::to_string(&order).expect("paths of the data directory are UTF-8");
        let mut command = Command::new(&self.settings.fnode);
        command.arg(INSTALL_COMMAND).arg(order).arg(program);
        command.current_dir(directory).env_clear().envs(self.settings.variables.iter().cloned());
        command.envs(self.settings.shared_indexes(self.account.is_some()));
        command.env("TMPDIR", place.join("tmp"));
        if self.account.is_some() {
            for name in HOME_VARIABLES {
                command.env_remove(name);
            }
            command.env("HOME", place.join("tmp"));
        }
        // The caches are on the same file system as the environments, so uv can link files instead of copying them.
        command.env("UV_CACHE_DIR", self.cache_for("uv", Some(Vec::new()))).env("PIP_CACHE_DIR", place.join(PIP_CACHE));
        command.env("UV_PYTHON_DOWNLOADS", "never").env("UV_NO_PROGRESS", "1").env("NO_COLOR", "1");
        command.env("PYTHONUNBUFFERED", "1").env("PYTHONNOUSERSITE", "1");
        command.envs(PROCESS_COUNTS.map(|name| (name, self.cpus.to_string())));
        // Each of these would multiply that number.
        command.env("UV_CONCURRENT_BUILDS", "1").env("NVCC_THREADS", "1");
        command
    }

    /// A variable of the job as `NAME=VALUE`. The job may ask for fewer compilers than it has CPUs, but not for more.
    pub(super) fn assignment(&self, name: &str, value: &str) -> String {
        let is_within_cpus = value.parse().is_ok_and(|count: u32| (1..=self.cpus).contains(&count));
        if PROCESS_COUNTS.contains(&name) && !is_within_cpus {
            return format!("{name}={}", self.cpus);
        }
        format!("{name}={value}")
    }

    pub(super) async fn step(&self, tool: &'static str, command: Command) -> Result<(), EnvironmentError> {
        self.step_into(&Self::log_file(&self.store, &self.key), tool, command).await
    }

    /// Like [`Self::step`], but returns the output instead of adding it to the log.
    pub(super) async fn ask(&self, tool: &'static str, command: Command) -> Result<String, EnvironmentError> {
        let path = self.store.place(&self.key).join("answer.log");
        self.step_into(&path, tool, command).await?;
        let bytes = fs::read(&path).map_err(|error| EnvironmentError::io(&path, &error))?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    async fn step_into(&self, path: &Path, tool: &'static str, mut command: Command) -> Result<(), EnvironmentError> {
        let fail = |error: std::io::Error| EnvironmentError::io(path, &error);
        let mut log = OpenOptions::new().create(true).append(true).open(path).map_err(fail)?;
        let python =
            if self.recipe.install == Install::Conda { String::new() } else { format!(" (Python {})", self.python) };
        writeln!(log, "fnode: {tool}{python}").map_err(fail)?;
        let start = log.seek(SeekFrom::End(0)).map_err(fail)?;
        let (output, copying) = if self.secrets.is_empty() {
            (OwnedFd::from(log), None)
        } else {
            let (reader, writer) = std::io::pipe().map_err(fail)?;
            let secrets = self.secrets.clone();
            (writer.into(), Some(tokio::task::spawn_blocking(move || secrets.copy_hiding(reader, log))))
        };
        command.stdin(Stdio::piped()).stdout(output.try_clone().map_err(fail)?).stderr(output);
        let mut child = command.process_group(0).spawn().map_err(|error| EnvironmentError::Build {
            tool,
            exit: "not started".to_owned(),
            tail: error.to_string(),
        })?;
        // The command holds the pipe of the output open.
        drop(command);
        // The tool is stopped when this pipe is closed. This also happens if this process is killed.
        let _open = child.stdin.take();
        let group = EndGroup::of(child.id());
        if let Some(group) = &group {
            self.store.note_building(&self.key, group.0.as_raw_nonzero().get()).map_err(fail)?;
        }
        let status = match tokio::time::timeout(STEP_MAX, child.wait()).await {
            Ok(status) => status.map_err(fail)?,
            Err(_) => return Err(EnvironmentError::TooLong { tool, minutes: STEP_MAX.as_secs() / 60 }),
        };
        // The process has been waited for, so the kernel may reuse its number. The group must not be signalled any
        // more.
        std::mem::forget(group);
        if let Some(copying) = copying {
            copying.await.map_err(|_| EnvironmentError::Interrupted)?.map_err(fail)?;
        }
        if status.success() {
            return Ok(());
        }
        let exit = match (status.code(), status.signal()) {
            (Some(code), _) => format!("exit code {code}"),
            (None, signal) => format!("signal {}", signal.unwrap_or(0)),
        };
        Err(EnvironmentError::Build { tool, exit, tail: tail(path, start) })
    }
}

/// Stops a process group when it is dropped. A build must not continue to download after all jobs that need it were
/// stopped. The process that leads the group kills everything that the tool has started.
struct EndGroup(Pid);

impl EndGroup {
    fn of(pid: Option<u32>) -> Option<Self> {
        Some(Self(Pid::from_raw(i32::try_from(pid?).ok()?)?))
    }
}

impl Drop for EndGroup {
    fn drop(&mut self) {
        let _ = kill_process_group(self.0, Signal::TERM);
    }
}

/// Changes the owner of a directory that the node has created. Does nothing if the user already owns it.
fn give(dir: &Path, account: &Account) -> std::io::Result<()> {
    if fs::symlink_metadata(dir)?.uid() == account.uid {
        Ok(())
    } else {
        job_files::give(dir, account.uid, account.gid)
    }
}

fn copy(from: &Path, to: &Path) -> std::io::Result<()> {
    if let Some(dir) = to.parent() {
        fs::create_dir_all(dir)?;
    }
    if from.is_symlink() {
        return std::os::unix::fs::symlink(fs::read_link(from)?, to);
    }
    fs::copy(from, to).map(drop)
}

/// Returns the last lines of the log, starting at `start`.
fn tail(path: &Path, start: u64) -> String {
    let read = || -> std::io::Result<String> {
        let mut file = File::open(path)?;
        let end = file.seek(SeekFrom::End(0))?;
        file.seek(SeekFrom::Start(start.max(end.saturating_sub(SEARCHED_BYTES))))?;
        let mut bytes = Vec::new();
        file.take(SEARCHED_BYTES).read_to_end(&mut bytes)?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    };
    let text = read().unwrap_or_default();
    let end = &text[text.ceil_char_boundary(text.len().saturating_sub(TAIL_BYTES))..];
    let lines: Vec<&str> = end.lines().map(str::trim_end).filter(|line| !line.is_empty()).collect();
    let package = unbuilt_package(&text).map(|name| format!("{UNBUILT_PACKAGE}{name}\n")).unwrap_or_default();
    package + &lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n")
}

/// If a build fails before pip knows the name of its package, that is the last one that pip has collected.
fn unbuilt_package(output: &str) -> Option<&str> {
    let named = output.lines().rev().find_map(|line| line.split_once("Failed to build `")?.1.split('`').next());
    let before_failure = output.split_once("did not run successfully").filter(|_| !output.contains("Building wheel"));
    named.or_else(|| before_failure?.0.lines().rev().find_map(|line| line.strip_prefix("Collecting ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_package_that_cannot_be_built_is_named() {
        let of_uv = "error: Failed to build `numpy==1.21.4`\n  gcc -c many.c\n";
        let of_pip = "Collecting a\nCollecting b==1 (line 3)\n  × Getting requirements did not run successfully.\n";
        let named = [of_uv, of_pip, "Collecting a\nERROR: No matching distribution"].map(unbuilt_package);
        assert_eq!(named, [Some("numpy==1.21.4"), Some("b==1 (line 3)"), None]);
    }

    #[test]
    fn the_error_contains_the_end_of_the_log_of_this_step() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let long: String = (0..1_000).map(|n| format!("line {n}\n\n")).collect();
        fs::write(&path, format!("earlier\n{long}")).unwrap();
        let end = tail(&path, 8);
        assert_eq!(end.lines().count(), TAIL_LINES);
        assert!(end.starts_with("line 970") && end.ends_with("line 999"));
        assert_eq!(tail(&dir.path().join("gone"), 0), "");
    }
}
