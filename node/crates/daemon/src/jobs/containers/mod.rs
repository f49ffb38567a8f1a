//! Jobs in containers. `exec::container` runs them, and `docs/design/containers.md` explains the design.
//!
//! This file finds the engine and removes containers that were left behind. `order.rs` puts a prepared job into a
//! container. `images.rs` moves images between the engine and the cluster, in the form that `archive.rs` gives them.

mod archive;
mod images;
mod order;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use proto::AttemptId;
use proto::image::{ARCHITECTURE_LABEL, ENGINE_LABEL, GPUS_LABEL, IMAGES, StoredImage};
use proto::model::gpus::GpuVendor;
use tokio::sync::Mutex;

use crate::event_loop::LoopCommand;
use crate::jobs::Jobs;
use crate::spawn;
use crate::versions::Tasks;
use exec::container::{self, Engine, EngineKind, LocalImage};
pub use images::NewImage;
pub(super) use order::wrap;

/// An engine that does not work is tried again at most this often, when somebody needs it.
const PROBE_EVERY: Duration = Duration::from_secs(5);
/// It is also tried after these pauses, in seconds, because Docker may start later than the node.
const PROBE_PAUSES_S: [u64; 4] = [10, 30, 120, 600];
const REMOVE_PAUSE_MAX: Duration = Duration::from_secs(600);

/// The settings `containers` and `container_mounts`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ContainerConfig {
    /// The engines to try, in this order. Empty: containers are forbidden.
    pub engines: Vec<EngineKind>,
    /// Directories of this machine that all containers may read.
    pub mounts: Vec<PathBuf>,
}

pub(crate) struct Containers {
    config: ContainerConfig,
    /// The engine or why there is none, and when that was found. It is locked during a probe.
    probed: Mutex<Option<(Result<Engine, String>, Instant)>>,
    adds: Tasks<String, StoredImage>,
    loads: Tasks<String, LocalImage>,
}

impl Containers {
    pub(crate) fn new(config: ContainerConfig) -> Self {
        Self { config, probed: Mutex::default(), adds: Tasks::default(), loads: Tasks::default() }
    }
}

/// The first engine that works. On a machine with GPUs of NVIDIA, one that can give them comes first.
fn probe(kinds: &[EngineKind], has_gpus: bool) -> Result<Engine, String> {
    let (mut problems, mut without_gpus) = (Vec::new(), None);
    for result in kinds.iter().filter_map(|&kind| container::probe(kind)) {
        match result {
            Ok(engine) if !has_gpus || engine.can_give_gpus() => return Ok(engine),
            Ok(engine) => without_gpus = without_gpus.or(Some(engine)),
            Err(error) => problems.push(error.to_string()),
        }
    }
    if let Some(engine) = without_gpus {
        return Ok(engine);
    }
    Err(match kinds {
        [] => "containers are turned off by the setting `containers`".to_owned(),
        _ if !problems.is_empty() => problems.join("; "),
        [only] => format!("{} is not installed", only.name()),
        _ => "neither Podman nor Docker is installed".to_owned(),
    })
}

fn labels(engine: &Engine) -> BTreeMap<String, String> {
    let architecture = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
    let labels = [(ENGINE_LABEL, engine.kind.name()), (ARCHITECTURE_LABEL, architecture)].into_iter();
    let labels = labels.chain(engine.can_give_gpus().then_some((GPUS_LABEL, "nvidia")));
    labels.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

impl Jobs {
    /// The container engine of this node.
    ///
    /// # Errors
    /// Why there is none, for people.
    pub async fn engine(&self) -> Result<Engine, String> {
        self.find_engine(false).await
    }

    /// `is_suspect`: a call of the engine has failed, so it may have stopped working.
    async fn find_engine(&self, is_suspect: bool) -> Result<Engine, String> {
        let containers = &self.programs.containers;
        let (asked, mut probed) = (Instant::now(), containers.probed.lock().await);
        match &*probed {
            Some((Ok(engine), at)) if !is_suspect || *at > asked => return Ok(engine.clone()),
            Some((Err(why), at)) if at.elapsed() < PROBE_EVERY => return Err(why.clone()),
            _ => {}
        }
        let kinds = containers.config.engines.clone();
        let has_gpus = self.machine.capacity().gpus.iter().any(|gpu| gpu.vendor() == Some(GpuVendor::Nvidia));
        let found = spawn::blocking(move || probe(&kinds, has_gpus)).await;
        let found = found.unwrap_or_else(|_| Err("the node is shutting down".to_owned()));
        let before = probed.replace((found.clone(), Instant::now())).and_then(|(before, _)| before.ok());
        if before.as_ref() != found.as_ref().ok() {
            tracing::info!(?found, "the container engine has changed");
            self.machine.set_engine_labels(found.as_ref().map(labels).unwrap_or_default());
            // If this fails, the next regular refresh reports the labels.
            let _ = self.context.event_loop.ask(LoopCommand::RefreshCapacity).await;
        }
        found
    }

    /// Finds the engine, or tries for some minutes.
    async fn wait_for_engine(self: Arc<Self>) {
        for pause in PROBE_PAUSES_S {
            let is_installed = self.programs.containers.config.engines.iter().any(|kind| kind.program().is_some());
            if self.engine().await.is_ok() || !is_installed {
                return;
            }
            tokio::time::sleep(Duration::from_secs(pause)).await;
        }
        let _ = self.engine().await;
    }

    /// Runs until the node shuts down. It finds the engine, and removes loaded images from it when the cluster does.
    pub(crate) async fn manage_containers(self: Arc<Self>) {
        if self.programs.containers.config.engines.is_empty() {
            return;
        }
        let mut changes = self.context.changes.watch();
        spawn::task(self.clone().wait_for_engine());
        loop {
            self.unload_removed_images().await;
            changes.until(|key| IMAGES.covers(key)).await;
        }
    }

    /// Makes sure that the container of an ended attempt is gone. Returns the report of its supervisor.
    pub(super) async fn end_container(&self, attempt: AttemptId) -> Option<container::ContainerReport> {
        let home = self.context.home.dir().to_owned();
        let report = container::report(&home, attempt);
        if !try_to_remove(home.clone(), attempt).await {
            spawn::task(remove(home, attempt));
        }
        report
    }

    /// Removes the containers of all attempts that the runner does not hold. Call it before any attempt starts.
    pub(super) fn remove_other_containers(&self, is_held: impl Fn(AttemptId) -> bool) {
        let home = self.context.home.dir();
        for attempt in container::attempts(home).into_iter().filter(|&attempt| !is_held(attempt)) {
            spawn::task(remove(home.to_owned(), attempt));
        }
    }
}

async fn try_to_remove(home: PathBuf, attempt: AttemptId) -> bool {
    let removed = spawn::blocking(move || container::remove(&home, attempt)).await;
    if let Ok(Err(error)) = &removed {
        tracing::warn!(%attempt, %error, "cannot remove a container; this is tried again later");
    }
    matches!(removed, Ok(Ok(())))
}

/// Tries until the engine is back.
async fn remove(home: PathBuf, attempt: AttemptId) {
    let mut pause = Duration::from_secs(1);
    while !try_to_remove(home.clone(), attempt).await {
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(REMOVE_PAUSE_MAX);
    }
}
