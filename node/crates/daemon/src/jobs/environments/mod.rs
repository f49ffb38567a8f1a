//! The Python environments of jobs. `exec::environment` builds them. `fetch.rs` gets them from other nodes, `serve.rs`
//! gives them to other nodes, and `peer_messages/environments.rs` has the messages. The log does not say which node has which
//! environment: who wants to know asks the nodes. `choice.rs` gives all attempts of a job the same versions.

pub(crate) mod active;
mod choice;
mod fetch;
pub(super) mod first;
pub(super) mod gpu_fit;
pub(crate) mod installed;
pub(crate) mod interpreter;
pub(crate) mod node_variables;
pub(super) mod passing;
pub(super) mod recent;
mod rerun;
mod serve;
pub(super) mod uv;

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read as _;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use exec::environment::{
    BuildSecrets, BuildWishes, EnvironmentRequest, Listed, RecipeKind, Sharing, is_build_variable,
};
use futures::future::join_all;
use proto::model::job::{EnvironmentRule, EnvironmentSpec, StartFailure};
use proto::{ContentId, NodeId};
use tokio::sync::Semaphore;

use crate::error::system;
use crate::error::{NodeError, blocking};
use crate::jobs::{Jobs, LocalAttempt};
pub use crate::peer_messages::environments::StoredEnvironment;
use crate::peer_messages::environments::{BuildOrder, EnvironmentAnswer, EnvironmentQuestion};
use crate::peer_requests::PeerCall;
pub(crate) use serve::respond;

/// With the value `0`, a node neither gives environments to others nor takes theirs.
const SWITCH: &str = "FNODE_SHARE_ENVIRONMENTS";
/// Maximum time for the answer to a question that all nodes get.
const SURVEY_MAX: Duration = Duration::from_secs(3);
/// Maximum number of nodes for which this node packs or builds at the same time. The others ask again.
const SERVED_MAX: usize = 32;

/// What this node remembers about environments that travel.
#[derive(smart_default::SmartDefault)]
pub(crate) struct Transfers {
    #[default(std::env::var_os(SWITCH).is_none_or(|value| value != "0"))]
    is_enabled: bool,
    #[default(Semaphore::new(SERVED_MAX))]
    served: Semaphore,
    /// The manifest of each packed environment, by its key and the time of its build. Locked while one is packed.
    packed: tokio::sync::Mutex<BTreeMap<(String, u64), ContentId>>,
    latest: Mutex<Option<Instant>>,
    /// Locked while the first environment of a group is recorded.
    recording: tokio::sync::Mutex<()>,
    recent: recent::RecentEnvironments,
    sources: active::RecentSources,
    /// What the interpreters of this node have said about themselves, and when.
    pythons: Mutex<BTreeMap<std::path::PathBuf, (Instant, String)>>,
}

impl Transfers {
    fn note(&self) {
        *self.latest.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }
}

/// The environments of each node, the most recently used first. `None` if the node has not answered.
pub type EnvironmentSurvey = Vec<(NodeId, Option<Vec<StoredEnvironment>>)>;

impl Jobs {
    /// Asks this node and all connected ones for their environments.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn survey_environments(self: &Arc<Self>) -> Result<EnvironmentSurvey, NodeError> {
        let nodes = [vec![self.context.me], self.context.event_loop.providers().await?].concat();
        let list = |node| async move {
            match ask(self, node, EnvironmentQuestion::List, SURVEY_MAX).await {
                Some(EnvironmentAnswer::List(stored)) => (node, Some(stored)),
                _ => (node, None),
            }
        };
        Ok(join_all(nodes.into_iter().map(list)).await)
    }

    /// `name==version` of the packages in an environment of `node`. `None` if the node does not answer.
    pub async fn packages_of_environment(self: &Arc<Self>, node: NodeId, key: &str) -> Option<Vec<String>> {
        match ask(self, node, EnvironmentQuestion::Packages(key.to_owned()), SURVEY_MAX).await? {
            EnvironmentAnswer::Packages(packages) => Some(packages),
            _ => None,
        }
    }

    /// Removes the environments of this node that no job has used for this time. With `dry_run`, only lists them.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn remove_environments(
        self: &Arc<Self>,
        unused_for: Duration,
        dry_run: bool,
    ) -> Result<Vec<Listed>, NodeError> {
        let jobs = self.clone();
        let remove = move || jobs.remove_unused_environments(unused_for, BTreeSet::new(), dry_run);
        blocking(move || remove().map_err(|error| NodeError::Invalid(error.to_string()))).await
    }

    /// The environments of this node that no connected node could give it again.
    pub(crate) async fn last_environments(self: &Arc<Self>) -> Result<BTreeSet<String>, NodeError> {
        let mut own = Vec::new();
        let mut elsewhere = BTreeSet::new();
        for (node, stored) in self.survey_environments().await? {
            let stored = stored.unwrap_or_default().into_iter();
            if node == self.context.me {
                own.extend(stored);
            } else {
                elsewhere.extend(stored.filter(|it| it.origin.obstacle.is_empty()).map(|it| it.origin.id));
            }
        }
        Ok(own.into_iter().filter(|it| !elsewhere.contains(&it.origin.id)).map(|it| it.key).collect())
    }

    /// Whether an environment came or went within this time. Its blobs are a second copy that nothing refers to.
    pub(crate) fn has_moved_environment(&self, within: Duration) -> bool {
        self.transfers.latest.lock().unwrap_or_else(PoisonError::into_inner).is_some_and(|at| at.elapsed() < within)
    }

    /// The user to whom an environment for jobs of `user` belongs. `None` if all jobs share one account.
    fn owner(&self, user: &str) -> Option<String> {
        self.accounts.are_used().then(|| user.to_owned())
    }
}

/// `node` may be this node.
async fn ask(
    jobs: &Arc<Jobs>,
    node: NodeId,
    question: EnvironmentQuestion,
    limit: Duration,
) -> Option<EnvironmentAnswer> {
    if node == jobs.context.me {
        return Some(serve::describe(jobs, question).await);
    }
    PeerCall::environment(question).within(limit).send(&jobs.context, node).await.ok()
}

/// What an attempt with its files in `work` asks for.
pub(crate) fn request_of(
    jobs: &Jobs,
    run: &LocalAttempt,
    wanted: &EnvironmentSpec,
    work: &Path,
) -> Result<EnvironmentRequest, StartFailure> {
    let bytes = read_requirements(work, &wanted.path).map_err(|error| system(&error))?;
    Ok(request_with(jobs, run, wanted, bytes, work))
}

/// The same with the `bytes` of its requirements.
fn request_with(
    jobs: &Jobs,
    run: &LocalAttempt,
    wanted: &EnvironmentSpec,
    bytes: Vec<u8>,
    work: &Path,
) -> EnvironmentRequest {
    let is_layered = wanted.rule != EnvironmentRule::Exact;
    let is_project = run.spec.requirement.flags.installs_project || run.spec.options.extras.is_some();
    let mut variables = run.spec.env.clone();
    variables.retain(|name, _| is_build_variable(name));
    for (name, value) in run.spec.options.build_env.iter().flatten() {
        let own = run.spec.env.get(name).filter(|_| *value == api::submit::shell::own_value(name));
        variables.insert(name.clone(), own.unwrap_or(value).clone());
    }
    let extras = run.spec.options.extras.clone().unwrap_or_default();
    // Other nodes of an earlier release can build for this one, unless it names a directory.
    let directory = run.spec.options.chdir.clone().filter(|_| is_project && wanted.path.contains('/'));
    EnvironmentRequest {
        python: wanted.python.clone(),
        is_layered,
        is_project,
        wishes: BuildWishes { extras, variables, directory: directory.unwrap_or_default(), ..BuildWishes::default() },
        cpus: run.spec.requirement.cpu_milli.div_ceil(1_000),
        ..request(jobs, &run.spec.user, &wanted.path, bytes, work)
    }
}

/// The request for the requirements at `path` in the directory `project`, with the default Python.
fn request(jobs: &Jobs, user: &str, path: &str, bytes: Vec<u8>, project: &Path) -> EnvironmentRequest {
    let kind = match Path::new(path).file_name().and_then(|name| name.to_str()).unwrap_or_default() {
        "pyproject.toml" => RecipeKind::PyProject,
        name if name.ends_with(".lock") || name.starts_with("pylock.") => RecipeKind::Lock,
        _ => RecipeKind::Requirements,
    };
    EnvironmentRequest {
        kind,
        bytes,
        file_name: path.to_owned(),
        project_files: Some(project.to_owned()),
        python: String::new(),
        preferred_python: String::new(),
        is_layered: false,
        is_project: false,
        wishes: BuildWishes::default(),
        cpus: 1,
        gpus: jobs.machine.gpu_generations(),
        secrets: BuildSecrets::default(),
        account: jobs.accounts.of(user).map(|user| user.account),
    }
}

/// A path or a link must not lead out of the project, to a file that only the node may read.
fn read_requirements(project: &Path, path: &str) -> std::io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    job_files::JobDirectory::open(project)?
        .read(&proto::model::blob::os_path(path))?
        .take(32 << 20)
        .read_to_end(&mut bytes)?;
    Ok(bytes)
}

async fn sharing(jobs: &Arc<Jobs>, user: &str, order: Option<BuildOrder>) -> Sharing {
    let mut sharing = Sharing { user: user.to_owned(), owner: jobs.owner(user), ..Sharing::default() };
    if let Some(order) = order
        && jobs.transfers.is_enabled
        && jobs.context.event_loop.providers().await.is_ok_and(|nodes| !nodes.is_empty())
    {
        let meter = crate::blob_link::progress::FetchMeter::current();
        sharing.peers = Some(Arc::new(fetch::OtherNodes { jobs: jobs.clone(), order, meter }));
    }
    sharing
}
