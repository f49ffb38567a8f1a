//! Lets the jobs of one group share the search for their environment. That search lists all Pythons of the machine and
//! looks at every installed file.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use exec::environment::{BuildSecrets, Environment};
use proto::GroupId;
use proto::model::job::{EnvironmentSpec, StartFailure};
use proto::private::shell_python::ShellPython;

use crate::jobs::attempt::layout::{log_len, log_path};
use crate::jobs::storing::UsedEnvironment;
use crate::jobs::{Jobs, LocalAttempt};
use crate::spawn::lock;

/// A change of the machine reaches the jobs of a running group after this time.
pub(super) const VALID_FOR: Duration = Duration::from_secs(10);

/// The id of the environment that each group has got, and when.
pub(super) type RecentEnvironments = Mutex<BTreeMap<GroupId, (Instant, String, Arc<UsedEnvironment>)>>;

/// `None` if the job must use the node's own Python. Blocks.
pub(crate) async fn recall_or_build(
    jobs: &Arc<Jobs>,
    run: &LocalAttempt,
    wanted: &EnvironmentSpec,
    work: &Path,
    secrets: BuildSecrets,
    python: Option<&ShellPython>,
) -> Result<Option<Arc<Environment>>, StartFailure> {
    let job = run.attempt.job;
    let known = {
        let mut recent = lock(&jobs.transfers.recent);
        recent.retain(|_, (since, ..)| since.elapsed() < VALID_FOR);
        recent.get(&job.group).cloned()
    };
    let is_read_only = jobs.processes.has_fixed_path(&run.context.home);
    if let Some((_, id, used)) = known
        && let Some(environment) = jobs.environments.recall(&id, is_read_only)
    {
        super::gpu_fit::check(jobs, run, &used.versions).await?;
        run.state.environment.get_or_init(|| used);
        return Ok(Some(environment));
    }
    let log = log_path(&run.context.home, run.attempt);
    let len = log_len(&log);
    let build = Box::pin(super::choice::build(jobs, run, wanted, work, secrets, python));
    let built = run.context.blob_link.waiting.watch(job, "its environment", Some(format!("{wanted:?}")), build).await?;
    // Each job must get the warnings about its environment.
    if let Some((built, used)) = built.as_ref().zip(run.state.environment.get()).filter(|_| log_len(&log) == len) {
        lock(&jobs.transfers.recent).insert(job.group, (Instant::now(), built.id.clone(), used.clone()));
    }
    Ok(built)
}
