//! Python environments for jobs. There is one environment for each distinct set of requirements. It is built once per
//! node and shared by all jobs that need it. The daemon requests environments before an attempt starts. This module
//! owns the directory `<data>/environments`, which only one daemon uses. It never runs jobs, and never changes a job's
//! copy of the bundle.
//!
//! **Key.** The key is a BLAKE3 hash of everything that can affect the result: the installation method, the files that
//! the tool reads (`recipe.rs`, `tree.rs`), the full version of Python, the platform, and the settings that select
//! packages. If the environment is built on top of the node's packages, these are included too (`below.rs`).
//!
//! **Builds** run the tool of the project in a copy of the files that it needs (`installers.rs`). All jobs that need the
//! same environment wait for the same build. When the last of them is dropped, the build is killed. A build may take a
//! copy from another node instead of downloading (`travel.rs`).
//!
//! A failure is remembered for [`FAILURE_KEPT`], and returned to all jobs that need the environment in this time. The
//! thousand jobs of an array therefore do not start a thousand failing builds. After that, the next job tries again.
//! For jobs that can run without the packages, the build is tried again only after [`OPTIONAL_FAILURE_KEPT`].

mod below;
mod build;
mod compiled;
mod conda;
mod copy;
mod error;
mod follow;
pub mod frozen;
pub mod installation;
pub mod installed_files;
mod installers;
mod intact;
mod origin;
pub mod packages;
mod project;
mod recipe;
mod requirements;
mod secrets;
mod settings;
mod store;
mod table;
mod torch_code;
mod travel;
mod tree;
mod versions;
mod wishes;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant, SystemTime};

use proto::ByteSize;
use tokio::sync::{Semaphore, watch};

use self::build::Build;
use self::follow::follow;
use self::recipe::{Install, Recipe};
use self::settings::Settings;
use self::store::EnvironmentStore;
use super::inventory::machine::disk_free;
use super::inventory::python::{Interpreter, PythonSearch, Pythons, full_version};
use super::protocol::Account;

pub use self::error::EnvironmentError;
pub use self::origin::{EnvironmentNeeds, Glibc, Origin, platform};
pub use self::project::{Declared, ReadFile, check_extra, declared_in, is_conda_file, lists_nothing, needs_project};
pub use self::secrets::BuildSecrets;
pub use self::settings::{find_conda, find_conda_with};
pub use self::store::Listed;
use self::table::{BuildEntry, BuildState, BuildTable, Interest};
pub use self::travel::{Fetched, Fetching, IndexState, Peers, Sharing, Unpack, say};
pub use self::versions::{DESCRIPTION_FILE, allows_python};
pub use self::wishes::{BuildWishes, is_build_variable, versions_in};

/// The variable with the directory of a job, from which `editable.py` imports the packages of the project.
pub const PROJECT_VARIABLE: &str = "FNODE_PROJECT_DIR";
/// Time after a failed build in which it is not tried again.
pub const FAILURE_KEPT: Duration = Duration::from_secs(30);
/// The same for jobs that can run without the packages. Requirements that no current Python supports can occupy pip for
/// half a minute.
pub const OPTIONAL_FAILURE_KEPT: Duration = Duration::from_secs(60 * 60);
/// Maximum number of simultaneous builds. They share the network and the disk with each other and with running jobs.
const BUILDS_MAX: usize = 2;
/// Free disk space that a build needs. It is enough for a small environment and its downloads.
const DISK_MIN: ByteSize = ByteSize(256 << 20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecipeKind {
    /// A requirements file in the format of pip.
    Requirements,
    /// `uv.lock`, `pylock.toml`, or a fully pinned requirements file.
    Lock,
    /// `pyproject.toml`: its `[project] dependencies`.
    PyProject,
}

/// The environment that a job needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EnvironmentRequest {
    /// The format of `bytes`.
    pub kind: RecipeKind,
    pub bytes: Vec<u8>,
    /// The path of the file in the project, for example `requirements.txt`.
    pub file_name: String,
    /// The directory with the unpacked bundle. It is needed for files and packages that the requirements refer to by
    /// path. It is read before [`Environments::ensure`] first waits for a build, and never changed.
    pub project_files: Option<PathBuf>,
    /// The version of Python, for example `3.11`. If it is empty, the node's default Python is used.
    pub python: String,
    /// The version that goes before `.python-version` and the default, if the node has it and the project allows it.
    pub preferred_python: String,
    /// Whether to build the environment on top of the packages of that Python. Packages in the environment itself have
    /// priority.
    pub is_layered: bool,
    /// Whether the project's own tool builds the environment, and installs the packages in the project too.
    pub is_project: bool,
    /// The user who builds the environment. Packages execute their own code during installation, so only jobs of the
    /// same user can use the result. `None` means the node's user.
    pub account: Option<Account>,
    pub wishes: BuildWishes,
    /// The number of compilers that may run at once. It does not change the result, so it is no part of the key.
    pub cpus: u32,
    /// The generations of the machine's GPUs. They are in the key only if a package was compiled for others.
    pub gpus: String,
    pub secrets: BuildSecrets,
}

/// A complete virtual environment. It is not removed while this value is in use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Environment {
    pub id: String,
    /// The directory of the virtual environment, for `VIRTUAL_ENV`.
    pub root: PathBuf,
    pub bin: PathBuf,
    pub python: PathBuf,
    /// Environment variables for the job, except `PATH`.
    pub env: BTreeMap<String, OsString>,
}

impl Environment {
    fn at(id: &str, root: &Path) -> Self {
        let bin = root.join("bin");
        let of_venv = || BTreeMap::from([("VIRTUAL_ENV".to_owned(), root.into())]);
        Self {
            id: id.to_owned(),
            python: bin.join("python"),
            env: if conda::is_conda(root) { conda::variables(root) } else { of_venv() },
            root: root.to_path_buf(),
            bin,
        }
    }

    /// Returns the `PATH` for a job: the programs of the environment, followed by `path`.
    #[must_use]
    pub fn path(&self, path: &OsStr) -> OsString {
        let mut joined = self.bin.clone().into_os_string();
        if !path.is_empty() {
            joined.push(":");
            joined.push(path);
        }
        joined
    }
}

type BuildResult = Result<Arc<Environment>, EnvironmentError>;

/// All environments of this node. Clones are cheap.
#[derive(Clone, Debug)]
pub struct Environments {
    inner: Arc<EnvironmentsInner>,
}

#[derive(Debug)]
struct EnvironmentsInner {
    store: EnvironmentStore,
    search: PythonSearch,
    settings: Settings,
    table: Mutex<BuildTable>,
    builds: Semaphore,
    travel: travel::Travel,
}

impl Environments {
    /// Opens the environments in `dir`, and creates the directory if necessary. Removes incomplete environments of an
    /// earlier daemon. `fnode` is the path of the program that runs the builds. Blocks.
    ///
    /// # Errors
    /// If the directory cannot be created or read.
    pub fn open(dir: &Path, fnode: &Path) -> Result<Self, EnvironmentError> {
        let python_cache = dir.join("pythons.json");
        Self::open_with(dir, PythonSearch::of_this_process(Some(python_cache)), Settings::of_this_process(fnode))
    }

    fn open_with(dir: &Path, search: PythonSearch, settings: Settings) -> Result<Self, EnvironmentError> {
        let store = EnvironmentStore::new(dir);
        fs::create_dir_all(dir.join("logs"))
            .and_then(|()| store.sweep())
            .map_err(|error| EnvironmentError::io(dir, &error))?;
        let (table, builds, travel) = (Mutex::default(), Semaphore::new(BUILDS_MAX), travel::Travel::default());
        Ok(Self { inner: Arc::new(EnvironmentsInner { store, search, settings, table, builds, travel }) })
    }

    /// Returns the environment for `wanted`, and builds it if it does not exist yet. Returns `None` if there is nothing
    /// to install, so the job can use the node's own Python. The output of the build is appended to `log` while it
    /// runs.
    ///
    /// The future can be dropped at any time. If no other job waits for the same build, the build is killed.
    ///
    /// # Errors
    /// See [`EnvironmentError`]. An error of a build is returned to all jobs that waited for it, and to all that need
    /// the same environment within [`FAILURE_KEPT`].
    pub async fn ensure(
        &self,
        wanted: &EnvironmentRequest,
        log: &Path,
    ) -> Result<Option<Arc<Environment>>, EnvironmentError> {
        self.ensure_shared(wanted, log, Duration::ZERO, Sharing::default()).await
    }

    /// Like [`Self::ensure`], with the help of other nodes. If the packages could not be installed, the build is not
    /// tried again for `failure_kept`. That is [`OPTIONAL_FAILURE_KEPT`] for a job that can run without them.
    ///
    /// # Errors
    /// The same as for [`Self::ensure`].
    pub async fn ensure_shared(
        &self,
        wanted: &EnvironmentRequest,
        log: &Path,
        failure_kept: Duration,
        sharing: Sharing,
    ) -> Result<Option<Arc<Environment>>, EnvironmentError> {
        let (inner, wanted) = (Arc::clone(&self.inner), wanted.clone());
        let Some(build) = blocking(move || inner.plan(&wanted, sharing)).await?? else { return Ok(None) };
        let (inner, key) = (Arc::clone(&self.inner), build.key.clone());
        if let Some(ready) = blocking(move || inner.ready(&key)).await? {
            return Ok(Some(ready));
        }
        self.inner.table().allow_other_secrets(&build.key, &build.secrets.digest());
        if let Some(error) = self.inner.table().failure(&build.key, Instant::now(), failure_kept) {
            return Err(error);
        }
        let log_file = Build::log_file(&self.inner.store, &build.key);
        let (interest, outcome) = self.join_build(build)?;
        let result = follow(outcome, &log_file, log).await;
        drop(interest);
        result.map(Some)
    }

    /// The environment `id`, which [`Self::ensure`] has just returned. Its files are checked again unless jobs cannot
    /// change them. Blocks.
    #[must_use]
    pub fn recall(&self, id: &str, is_read_only: bool) -> Option<Arc<Environment>> {
        if is_read_only { self.inner.hold(id) } else { self.inner.ready(id) }
    }

    /// Returns the interpreter for this version, for example `3.11`. If `version` is empty, returns the default
    /// `python3`. With `is_for_others`, all users must be able to execute it. Blocks.
    ///
    /// # Errors
    /// [`EnvironmentError::NoPython`].
    pub fn interpreter(&self, version: &str, is_for_others: bool) -> Result<PathBuf, EnvironmentError> {
        self.inner.interpreter(version, is_for_others).map(|interpreter| interpreter.path)
    }

    /// Returns the complete environments, least recently used first. Blocks.
    #[must_use]
    pub fn list(&self) -> Vec<Listed> {
        self.inner.store.list()
    }

    /// Removes the environments that no job has used for `unused_for`. Then also removes the downloaded packages, because
    /// `uv` links the same files into the environments. Keeps environments that are in use, and those whose ids are in
    /// `in_use` because jobs run in them. Returns the removed environments, the least recently used first. With
    /// `dry_run`, only finds them. Blocks.
    ///
    /// # Errors
    /// If a directory cannot be moved away.
    pub fn gc(
        &self,
        unused_for: Duration,
        in_use: &BTreeSet<String>,
        dry_run: bool,
    ) -> Result<Vec<Listed>, EnvironmentError> {
        let inner = &self.inner;
        if !dry_run {
            inner.remove_abandoned();
        }
        let newest = store::unix_s(SystemTime::now()).saturating_sub(unused_for.as_secs());
        let mut removed = Vec::new();
        for one in inner.store.list().into_iter().filter(|one| one.used_unix_s <= newest) {
            let aside = {
                let mut table = inner.table();
                // A job may have used it and may have started since the list was made.
                let is_used = inner.store.used_unix_s(&one.id).is_some_and(|used| used > newest);
                if is_used || table.is_held(&one.id) || in_use.contains(&one.id) {
                    continue;
                }
                let discard = if dry_run { Ok(None) } else { inner.store.discard(&one.id) };
                discard.map_err(|error| EnvironmentError::io(&inner.store.place(&one.id), &error))?
            };
            if let Some(aside) = aside {
                // Files that cannot be removed now are removed at the next start.
                let _ = job_files::remove_tree(&aside);
                let _ = fs::remove_file(Build::log_file(&inner.store, &one.id));
            }
            removed.push(one);
        }
        if !dry_run && !removed.is_empty() {
            inner.trim_caches(0);
        }
        Ok(removed)
    }

    /// Joins the running build of this key, or starts a new one.
    fn join_build(
        &self,
        build: Build,
    ) -> Result<(Arc<Interest>, watch::Receiver<Option<BuildResult>>), EnvironmentError> {
        let key = build.key.clone();
        let mut table = self.inner.table();
        table.forget(Instant::now());
        let mut place = Arc::default();
        if let Some(entry) = table.entries.get(&key) {
            match &entry.state {
                BuildState::Failed { error, .. } => return Err(error.clone()),
                BuildState::Building { outcome, interest } => {
                    if let Some(interest) = interest.upgrade() {
                        return Ok((interest, outcome.clone()));
                    }
                }
            }
            place = Arc::clone(&entry.place);
        }
        table.next_number += 1;
        let number = table.next_number;
        let (sender, outcome) = watch::channel(None);
        let task = tokio::spawn(Arc::clone(&self.inner).run_build(build, number, Arc::clone(&place), sender));
        let interest = Arc::new(Interest { build: task.abort_handle() });
        let state = BuildState::Building { outcome: outcome.clone(), interest: Arc::downgrade(&interest) };
        table.entries.insert(key, BuildEntry { number, state, place });
        Ok((interest, outcome))
    }
}

impl EnvironmentsInner {
    fn table(&self) -> MutexGuard<'_, BuildTable> {
        // No code panics while it holds the lock, so a poisoned lock is safe to use.
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn pythons(&self, is_for_others: bool) -> Pythons {
        if is_for_others { Pythons::find(&self.search.for_other_users()) } else { Pythons::find(&self.search) }
    }

    fn interpreter(&self, version: &str, is_for_others: bool) -> Result<Interpreter, EnvironmentError> {
        let pythons = self.pythons(is_for_others);
        pythons.get(version).cloned().ok_or_else(|| EnvironmentError::NoPython {
            wanted: if version.is_empty() { "3".to_owned() } else { version.to_owned() },
            have: Some(pythons.versions().into_iter().collect::<Vec<_>>().join(", "))
                .filter(|versions| !versions.is_empty())
                .unwrap_or_else(|| "none".to_owned()),
        })
    }

    /// Reads the requirements and calculates the key. Returns `None` if there is nothing to install.
    fn plan(&self, wanted: &EnvironmentRequest, sharing: Sharing) -> Result<Option<Build>, EnvironmentError> {
        let Some(mut recipe) = Recipe::read(wanted)? else { return Ok(None) };
        let secrets = wanted.secrets.needed_by(&recipe);
        recipe.private_to = (!secrets.is_empty()).then(|| sharing.user.clone());
        let (is_conda, is_for_others) = (recipe.install == Install::Conda, wanted.account.is_some());
        // The packages below a layered environment belong to the default Python.
        let interpreter = if wanted.python.is_empty() && !is_conda && !wanted.is_layered {
            let mut wish = recipe.python.clone();
            if !wanted.preferred_python.is_empty() {
                wish.pinned.clone_from(&wanted.preferred_python);
            }
            self.interpreter_for(&wish, is_for_others)?
        } else {
            self.interpreter(&wanted.python, is_for_others)?
        };
        let python = full_version(&interpreter.path, self.search.cache.as_deref())
            .ok_or_else(|| EnvironmentError::BrokenPython { path: interpreter.path.display().to_string() })?;
        let pinned = wanted.pinned_python();
        if !pinned.is_empty() && !is_conda && proto::cluster::environments::minor_version(&python) != pinned {
            return Err(EnvironmentError::OtherPython { allowed: format!("=={pinned}.*"), have: python });
        }
        let mut hasher = blake3::Hasher::new();
        recipe::frame(&mut hasher, b"fnode environment 1");
        if is_conda {
            self.settings.hash_conda_into(&mut hasher);
        } else {
            recipe::frame(&mut hasher, python.as_bytes());
        }
        recipe::frame(&mut hasher, platform().as_bytes());
        recipe.hash_into(&mut hasher);
        let below = if wanted.is_layered && !is_conda { below::look(&interpreter.path)? } else { None };
        // A node that has other packages below needs a complete environment.
        let below = below.filter(|below| sharing.below.as_ref().is_none_or(|theirs| *theirs == below.digest()));
        if let Some(below) = &below {
            below.hash_into(&mut hasher);
        }
        self.settings.hash_into(&mut hasher);
        if let Some(account) = &wanted.account {
            recipe::frame(&mut hasher, format!("user {}", account.uid).as_bytes());
        }
        let mut key = hasher.finalize().to_hex()[..store::KEY_CHARS].to_owned();
        if self.store.origin(&key).is_some_and(|origin| !origin.suits(&wanted.gpus)) {
            // The machine has got other GPUs. Jobs may still run in the earlier environment.
            key = travel::digest(|hasher| recipe::frame(hasher, format!("{key} {}", wanted.gpus).as_bytes()));
        }
        Ok(Some(Build {
            secrets,
            gpus: wanted.gpus.clone(),
            is_left_to_pip: AtomicBool::new(false),
            store: self.store.clone(),
            key,
            recipe,
            interpreter: interpreter.path.clone(),
            below,
            python,
            settings: self.settings.clone(),
            uv: self.settings.program("uv", is_for_others),
            account: wanted.account.clone(),
            cpus: wanted.cpus.max(1),
            requirements: wanted.file_name.clone(),
            sharing,
        }))
    }

    /// Returns the complete environment of this key, if its files are intact.
    fn ready(&self, key: &str) -> Option<Arc<Environment>> {
        self.store.complete(key)?;
        if !self.store.is_intact(key) {
            // Installers link files from their caches into environments. If one was changed, the file in the cache is
            // changed too.
            self.trim_caches(0);
            return None;
        }
        self.hold(key)
    }

    /// Marks a complete environment as in use. The lock prevents its removal in between.
    fn hold(&self, key: &str) -> Option<Arc<Environment>> {
        let mut table = self.table();
        let environment = Arc::new(self.store.get(key)?);
        // If the environment is already in use, the same value is shared, so that its users are counted together.
        let held = table.used.get(key).and_then(Weak::upgrade).unwrap_or(environment);
        table.used.retain(|_, held| held.strong_count() > 0);
        table.used.insert(key.to_owned(), Arc::downgrade(&held));
        Some(held)
    }

    /// Runs one build from start to end.
    async fn run_build(
        self: Arc<Self>,
        build: Build,
        number: u64,
        place: Arc<tokio::sync::Mutex<()>>,
        outcome: watch::Sender<Option<BuildResult>>,
    ) {
        let (key, secrets) = (build.key.clone(), build.secrets.digest());
        let result = self.build(build, place).await;
        {
            let mut table = self.table();
            table.note_outcome(&key, secrets, &result, Instant::now());
            if let Some(entry) = table.entries.get_mut(&key).filter(|entry| entry.number == number) {
                match &result {
                    Ok(_) => drop(table.entries.remove(&key)),
                    Err(error) => {
                        entry.state = BuildState::Failed { at: Instant::now(), error: error.clone() };
                    }
                }
            }
        }
        // Possibly no job waits any more.
        let _ = outcome.send(Some(result));
    }

    async fn build(self: &Arc<Self>, build: Build, place: Arc<tokio::sync::Mutex<()>>) -> BuildResult {
        let build = Arc::new(build);
        let place = Arc::new(place.lock_owned().await);
        let _turn = self.builds.acquire().await.map_err(|_| EnvironmentError::Interrupted)?;
        // Another build of this key may have succeeded while this one waited.
        let (inner, key) = (Arc::clone(self), build.key.clone());
        if let Some(ready) = blocking(move || inner.ready(&key)).await? {
            return Ok(ready);
        }
        // Blocking steps continue after this task was aborted. Therefore each of them holds the lock of the directory
        // until it ends.
        let (started, held) = (Arc::clone(&build), Arc::clone(&place));
        blocking(move || {
            let _held = held;
            check_disk(&started.store.dir)?;
            let log = Build::log_file(&started.store, &started.key);
            File::create(&log).map_err(|error| EnvironmentError::io(&log, &error))?;
            started.lay_out()
        })
        .await??;
        let filled = self.fill(&build, &place).await;
        let inner = Arc::clone(self);
        blocking(move || {
            let _held = place;
            let failed = |error: std::io::Error| EnvironmentError::io(&build.store.place(&build.key), &error);
            if filled.is_err() {
                // The log is kept. The installed files are removed, because they only use disk space.
                build.store.remove(&build.key).map_err(failed)?;
            }
            let tool = filled?;
            let _ = job_files::remove_tree(build.store.place(&build.key).join("tmp"));
            let venv = build.store.venv(&build.key);
            let python = if conda::is_conda(&venv) { packages::python_version(&venv) } else { build.python.clone() };
            build.store.finish(&build.key, &python, &tool).map_err(failed)?;
            inner.ready(&build.key).ok_or(EnvironmentError::Interrupted)
        })
        .await?
    }

    /// Removes the files of failed and aborted builds.
    fn remove_abandoned(&self) {
        for key in self.store.incomplete() {
            let mut table = self.table();
            table.forget(Instant::now());
            let aside = if table.is_held(&key) { None } else { self.store.discard(&key).ok().flatten() };
            drop(table);
            if let Some(aside) = aside {
                // Files that cannot be removed now are removed at the next start.
                let _ = job_files::remove_tree(&aside);
            }
        }
    }

    /// Removes download caches that are larger than `keep_bytes`. They only save time, but contain a second copy of
    /// each package.
    fn trim_caches(&self, keep_bytes: u64) {
        let building = |entry: &BuildEntry| matches!(entry.state, BuildState::Building { .. });
        if self.table().entries.values().any(building) {
            return;
        }
        // There is one cache per user. The node's user has a separate one for each tool. Each set of build
        // variables has one too, so those share the limit.
        let mut of_variables = 0;
        for cache in fs::read_dir(self.store.dir.join("cache")).into_iter().flatten().flatten() {
            let mut bytes = store::size_of(&cache.path());
            if cache.file_name().to_string_lossy().starts_with("with-") {
                of_variables += bytes;
                bytes = of_variables;
            }
            if bytes > keep_bytes {
                let _ = job_files::remove_tree(cache.path());
            }
        }
    }
}

fn check_disk(dir: &Path) -> Result<(), EnvironmentError> {
    let free = disk_free(dir);
    if free < DISK_MIN {
        return Err(EnvironmentError::DiskFull { dir: dir.display().to_string(), free });
    }
    Ok(())
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, EnvironmentError> {
    // This only fails if the async runtime is shutting down.
    tokio::task::spawn_blocking(work).await.map_err(|_| EnvironmentError::Interrupted)
}

#[cfg(test)]
#[path = "environment_tests.rs"]
mod tests;
