//! The steps that prepare an attempt. `life.rs` has their order, and runs them where they may block.
//! The user documentation describes which files a job finds.

mod directory;
mod evaluated;
mod from_start;
pub(crate) mod inherited;
mod missing;
pub(crate) mod needs;
mod order;
pub(crate) mod place;
mod private;
mod python;
mod shared_inputs;
pub(crate) mod short_paths;
mod start_files;
pub(crate) mod steps;
pub(crate) mod tools;
pub(crate) mod variables;
pub(crate) mod warm;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use proto::model::job::StartFailure;

use crate::jobs::attempt::layout::work_dir;
use crate::jobs::attempt::{extensions, hub, trials};
use crate::jobs::checkpoints::restore;
use crate::jobs::rounds::{meeting, sharing};
use crate::jobs::{Jobs, LocalAttempt};
use crate::workspaces::Hosted;
pub(super) use order::order;
pub(super) use private::JobValues;
pub(super) use python::python;
use shared_inputs::SharedInputs;

/// The environment variables that the steps add to those of every job.
type JobVariables = BTreeMap<String, String>;

/// Refuses an attempt that cannot run on this node now.
pub(super) fn check(run: &LocalAttempt) -> Result<(), StartFailure> {
    check_disk(&run.context)?;
    run.spec
        .check_readable()
        .map_err(|error| StartFailure::System(format!("{error}; upgrade {}", run.context.name)))?;
    let missing = run.spec.requirement.data.iter().find(|path| !Path::new(path).exists());
    missing.map_or(Ok(()), |path| Err(StartFailure::DataMissing(path.clone())))
}

/// Refuses a job whose results could not be stored. The capacity that has let it come here can be ten seconds old.
fn check_disk(context: &crate::context::Context) -> Result<(), StartFailure> {
    if context.blobs.is_full() || crate::files_disk::is_missing(&context.home) {
        return Err(StartFailure::DiskFull);
    }
    Ok(())
}

/// Makes the directory with the bundle, the inputs, the parameters and the checkpoint. Returns what is still to be mounted.
pub(super) async fn files(
    jobs: &Arc<Jobs>,
    run: &LocalAttempt,
    env: &mut JobVariables,
) -> Result<SharedInputs, StartFailure> {
    let spec = &run.spec;
    let method = sharing::agree(jobs, run, place::is_fixed(jobs, spec)).await?;
    directory::make_dirs(jobs, run)?;
    let may_continue = run.checkpoint.is_some() || spec.options.resume.is_some() || spec.options.checkpoint.is_some();
    if may_continue || spec.round().len() > 1 {
        place::warn_unless_fixed(jobs, run);
    }
    let mut earlier = steps::begin(jobs, run).await?;
    if let Some(folder) = run.fetching("the checkpoint", evaluated::add(jobs, run, &mut earlier)).await? {
        let folder = work_dir(&run.context.home, run).join(folder);
        env.insert("FNODE_CHECKPOINT_DIR".to_owned(), folder.to_string_lossy().into_owned());
    }
    let (shared, sources) = start_files::unpack(jobs, run, &earlier).await?;
    env.extend(sources.map(|hash| (extensions::SOURCES_VARIABLE.to_owned(), hash.to_string())));
    directory::write_params(spec, &work_dir(&run.context.home, run))?;
    place::copy_params_to_start(run)?;
    let restore = async { meeting::restore_and_meet(jobs, &steps::continuing(jobs, run).await?, method).await };
    env.extend(run.fetching("its checkpoint", restore).await?);
    shared.link(run)?;
    env.extend(run.fetching("files of the Hub", hub::make_cache(jobs, run)).await?);
    Ok(shared)
}

/// Restores the saved files, if the attempt is a workspace.
pub(super) async fn workspace(jobs: &Jobs, run: &LocalAttempt) -> Result<(), StartFailure> {
    let Some(workspace) = Hosted::of(&jobs.workspaces, run) else { return Ok(()) };
    let is_running = |attempt| jobs.running().iter().any(|other| other.attempt == attempt);
    run.fetching("its workspace", workspace.begin(is_running)).await
}

/// Gives the complete directory to the user of the job.
pub(super) fn hand_over(run: &LocalAttempt) -> Result<(), StartFailure> {
    directory::give_to_user(run)?;
    restore::begin_watch(run)?;
    trials::warn_if_from_zero(run);
    check_disk(&run.context)
}
