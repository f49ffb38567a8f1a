//! Prepares an attempt and makes the order for the runner: data, secrets, bundle, parameters and Python environment.
//! The user documentation describes which files a job finds.

pub(crate) mod directories;
mod doubts;
pub(crate) mod inherited;
mod missing;
pub(crate) mod place;
mod shared_inputs;
pub(crate) mod short_paths;
mod start_files;
pub(crate) mod steps;
pub(crate) mod tools;
pub(crate) mod variables;
pub(crate) mod warm;

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use proto::core_io::Run;
use proto::job::{ExternalProcess, StartFailure};
use proto::job_options::secret_parts;
use proto::{GroupId, GroupSpec, NodeId};

use crate::bundle::unpack_failure;
use crate::error::NodeError;
use crate::error::system;
use crate::jobs::Jobs;
use crate::jobs::accounts::{self, User};
use crate::jobs::attempt::layout::{
    NOTE_FILE, PARAMS_FILE, attempt_dir, checkpoint_dir, is_bare, is_plain, signed_note, work_dir,
};
use crate::jobs::attempt::{hub, layout, trials};
use crate::jobs::checkpoints::restore;
use crate::jobs::results::runtime_info;
use crate::jobs::rounds::{meeting, sharing};
use crate::peer_requests::PeerCall;
use crate::spawn;
use crate::workspaces::Hosted;
use directories::AttemptDir;
use exec::environment::{Environment, PROJECT_VARIABLE};
use exec::inventory::command::is_open_to_all;
use exec::protocol::{JobOrder, LOG_MODE, Output, Rights, StartOrder};
use local::home::{CHECKPOINTS_DIR, Home};
use variables::variables;

/// A prepared attempt.
pub(crate) struct Prepared {
    pub(crate) order: JobOrder,
    /// The attempt's directory, if a later job may be able to reuse it.
    pub(crate) dir: Option<AttemptDir>,
}

impl From<JobOrder> for Prepared {
    fn from(order: JobOrder) -> Self {
        Self { order, dir: None }
    }
}

/// Prepares an attempt for which `is_simple` is true.
pub(crate) fn prepare_simple(jobs: &Jobs, run: &Run) -> Result<Prepared, StartFailure> {
    make_dirs(jobs, run)?;
    with_new_dir(jobs, run)
}

/// Prepares an attempt in the unchanged directory of an earlier job of the same array. `None` if it needs a new one.
pub(crate) fn prepare_in(jobs: &Jobs, run: &Run, dir: AttemptDir) -> Option<Prepared> {
    if let Some(line) = trials::params_line(run) {
        let contents = [signed_note(jobs, run), run.spec.params_json.clone().into(), format!("{line}\n").into()];
        let paths = files_of_trial(&jobs.context.home, run);
        if let Err(error) = paths.iter().zip(contents).try_for_each(|(path, bytes)| dir.overwrite(path, &bytes)) {
            tracing::debug!(attempt = %run.attempt, %error, "cannot reuse the directory of an earlier trial");
            dir.remove();
            return None;
        }
    }
    Some(Prepared { order: order(jobs, run, BTreeMap::new()), dir: Some(dir) })
}

/// The files in which the trials of a sweep differ: the note, the parameters and the track file.
pub(crate) fn files_of_trial(home: &Home, run: &Run) -> [PathBuf; 3] {
    let note = attempt_dir(home, run.attempt).join(NOTE_FILE);
    [note, work_dir(home, run).join(PARAMS_FILE), layout::track_path(home, run.attempt)]
}

/// Completes the preparation of an attempt whose new directory contains all files.
fn with_new_dir(jobs: &Jobs, run: &Run) -> Result<Prepared, StartFailure> {
    give_to_user(jobs, run)?;
    let is_archived = jobs.archives.is_archived(run, jobs.has_account_of(run));
    let dir = if is_archived { None } else { AttemptDir::remember(&jobs.context.home, run) };
    Ok(Prepared { order: order(jobs, run, BTreeMap::new()), dir })
}

/// Makes the job's user the owner of everything that the job may write. The node reads and writes the other files in
/// the attempt's directory, so they stay its own: a user could replace them by links to files of the node.
fn give_to_user(jobs: &Jobs, run: &Run) -> Result<(), StartFailure> {
    let dir = attempt_dir(&jobs.context.home, run.attempt);
    let Some(User { account, .. }) = jobs.accounts.of(&run.spec.user) else {
        return close_to_other_users(jobs, run, &dir).map_err(|error| system(&error));
    };
    let give = || {
        if is_bare(&run.spec) {
            return accounts::give(&dir, &account);
        }
        std::fs::create_dir_all(layout::artifacts_dir(&jobs.context.home, run.attempt))?;
        for name in
            [work_dir(&jobs.context.home, run), dir.join("tmp"), layout::artifacts_dir(&jobs.context.home, run.attempt)]
        {
            accounts::give(&name, &account)?;
        }
        accounts::give(&checkpoint_dir(&jobs.context.home, run), &account)?;
        for top in layout::inputs_beside(&run.spec)
            .iter()
            .map(|top| dir.join(top))
            .filter(|top| !top.is_symlink() && top.is_dir())
        {
            accounts::give(&top, &account)?;
        }
        // Other users may list the directory of the attempt, but must not read its arguments and variables.
        std::fs::set_permissions(dir.join(NOTE_FILE), std::fs::Permissions::from_mode(LOG_MODE))?;
        let track = layout::track_path(&jobs.context.home, run.attempt);
        std::fs::OpenOptions::new().create(true).append(true).mode(LOG_MODE).open(&track)?;
        std::os::unix::fs::chown(track, Some(account.uid), Some(account.gid))
    };
    give().map_err(|error| system(&error))
}

/// Closes the directories of a job that runs as root, if other jobs of this node run as other users.
fn close_to_other_users(jobs: &Jobs, run: &Run, dir: &Path) -> std::io::Result<()> {
    if !jobs.accounts.are_used() {
        return Ok(());
    }
    let close = |dir: &Path| std::fs::set_permissions(dir, std::fs::Permissions::from_mode(job_files::OWN));
    close(dir)?;
    if is_bare(&run.spec) { Ok(()) } else { close(&checkpoint_dir(&jobs.context.home, run)) }
}

/// Whether the attempt may continue from a checkpoint, or has its checkpoints among its other files. It then needs a new
/// directory.
pub(crate) fn may_continue(run: &Run) -> bool {
    run.checkpoint.is_some() || run.spec.options.resume.is_some() || run.spec.options.checkpoint.is_some()
}

/// Writes the parameters file.
fn write_params(spec: &GroupSpec, work: &Path) -> Result<(), StartFailure> {
    if spec.params_json.is_empty() {
        return Ok(());
    }
    write_anew(&work.join(PARAMS_FILE), &trials::params_text(spec))
}

/// The bundle may have a link with the name of the file, which must not be followed.
fn write_anew(path: &Path, text: &str) -> Result<(), StartFailure> {
    let write = || {
        let mut file = std::fs::File::create_new(path)?;
        file.write_all(text.as_bytes())?;
        file.set_modified(blobs::time_of_content(text.as_bytes()))
    };
    write().or_else(|_| std::fs::remove_file(path).and_then(|()| write())).map_err(|error| system(&error))
}

/// Whether the job needs nothing but its bundle.
pub(crate) fn needs_only_files(run: &Run) -> bool {
    run.spec.bundle.is_some() && is_plain(&run.spec) && run.checkpoint.is_none()
}

/// Prepares an attempt for which [`needs_only_files`] is true, from a small bundle that is cached in memory. `None` if
/// the bundle is large, or if some of its files are missing on this node.
pub(crate) async fn from_memory(jobs: &Arc<Jobs>, run: &Run) -> Option<Result<Prepared, StartFailure>> {
    let (jobs, run) = (jobs.clone(), run.clone());
    let work = move || {
        let bundle = jobs.context.blobs.small_bundle(run.spec.bundle?.manifest)?;
        let prepare = || {
            make_dirs(&jobs, &run)?;
            let work = work_dir(&jobs.context.home, &run);
            let times = jobs.context.blobs.times_in(&checkout(&jobs, &run), &bundle.manifest);
            bundle.unpack(&work, &times).map_err(unpack_failure)?;
            write_params(&run.spec, &work)?;
            with_new_dir(&jobs, &run)
        };
        Some(prepare())
    };
    let ended = || Some(Err(StartFailure::System("an internal error occurred while the job was prepared".to_owned())));
    spawn::blocking(work).await.unwrap_or_else(|_| ended())
}

/// Prepares an attempt that may need to fetch files or to build an environment.
pub(crate) async fn prepare(jobs: &Arc<Jobs>, run: &Run) -> Result<JobOrder, StartFailure> {
    let spec = &run.spec;
    spec.check_readable().map_err(|error| StartFailure::System(format!("{error}; upgrade {}", jobs.context.name)))?;
    if let Some(missing) = spec.requirement.data.iter().find(|path| !Path::new(path).exists()) {
        return Err(StartFailure::DataMissing(missing.clone()));
    }
    let (waiting, job) = (&jobs.context.blob_link.waiting, run.attempt.job);
    let mut env = secrets(jobs, run).await?;
    let method = sharing::agree(jobs, run, place::is_fixed(jobs, spec)).await?;
    make_dirs(jobs, run)?;
    if may_continue(run) || spec.round().len() > 1 {
        place::warn_unless_fixed(jobs, run);
    }
    let (earlier, workspace) = (steps::begin(jobs, run).await?, Hosted::of(&jobs.workspaces, run));
    let work = work_dir(&jobs.context.home, run);
    let shared = start_files::unpack(jobs, run, &earlier).await?;
    write_params(spec, &work)?;
    let restore = async { meeting::restore_and_meet(jobs, &steps::continuing(jobs, run).await?, method).await };
    env.extend(waiting.watch(job, "its checkpoint", None, restore).await?);
    shared.link(jobs, run)?;
    doubts::warn(jobs, run, &earlier.sources).await;
    env.extend(waiting.watch(job, "files of the Hub", None, hub::make_cache(jobs, run)).await?);
    let environment = match spec.environment.as_ref().filter(|_| !proto::image::has_image(spec)) {
        Some(wanted) => {
            let build = super::environments::build(jobs, run, wanted, &work);
            waiting.watch(job, "its environment", Some(format!("{wanted:?}")), build).await?
        }
        None => None,
    };
    // The user of a workspace edits the files that are saved.
    let project = if workspace.is_some() { checkpoint_dir(&jobs.context.home, run) } else { work };
    match &environment {
        Some(built) => env.extend(variables_of(jobs, run, built, &project).map_err(|error| system(&error))?),
        None if !spec.requirement.python.is_empty() => env.extend(python_alone(jobs, run).await?),
        None => {}
    }
    env.extend(variables::of_gpus(jobs, run).await?);
    if let Some(workspace) = workspace {
        waiting
            .watch(
                job,
                "its workspace",
                None,
                workspace.begin(|attempt| jobs.running().iter().any(|run| run.attempt == attempt)),
            )
            .await?;
    }
    super::environments::installed::record(jobs, run, environment.clone()).await;
    let (shared_jobs, noted) = (jobs.clone(), run.clone());
    let note = move || runtime_info::note(&shared_jobs, &noted, environment.as_deref());
    // If this fails, only the runtime information is missing in the job's record.
    let _ = spawn::blocking(note).await;
    env.extend(shared.mount(jobs, run).await?);
    hand_over(jobs, run).await?;
    let run = &mut run.clone();
    if env.contains_key(restore::RESTORED_VARIABLE) {
        run.spec.command.extend(spec.options.resume_args.iter().flatten().cloned());
    }
    waiting.watch(job, "its image", None, super::containers::wrap(jobs, run, order(jobs, run, env))).await
}

/// Gives the complete directory to the user of the job.
async fn hand_over(jobs: &Arc<Jobs>, run: &Run) -> Result<(), StartFailure> {
    let (shared_jobs, given) = (jobs.clone(), run.clone());
    let give = spawn::blocking(move || {
        give_to_user(&shared_jobs, &given).and_then(|()| restore::begin_watch(&shared_jobs, &given))
    })
    .await;
    give.map_err(|_| StartFailure::System("an internal error occurred while the job was prepared".to_owned()))??;
    check_disk(jobs)
}

/// Refuses a job whose results could not be stored. The capacity that has let it come here can be ten seconds old.
pub(crate) fn check_disk(jobs: &Jobs) -> Result<(), StartFailure> {
    if jobs.context.blobs.is_full() || crate::files_disk::is_missing(&jobs.context.home) {
        return Err(StartFailure::DiskFull);
    }
    Ok(())
}

/// The values of the job's secrets. They come from this node, from the node where the job was submitted, or from any
/// other node that has them. A copy stands in for a node that is gone.
async fn secrets(jobs: &Jobs, run: &Run) -> Result<BTreeMap<String, String>, StartFailure> {
    let wanted = &run.spec.secrets;
    let mut values = jobs.secrets.known(wanted);
    let submitter = run.position.log.author;
    // If a job submits another job, the secrets are usually on the node where the first one was submitted.
    let above = run.spec.parent.and_then(|parent| submitter_of(jobs, parent.group));
    let first: BTreeSet<NodeId> = [Some(submitter), above].into_iter().flatten().collect();
    let others = run.providers.iter().copied().filter(|node| !first.contains(node));
    for node in first.iter().copied().chain(others).filter(|&node| node != jobs.context.me) {
        let missing: Vec<String> = wanted.iter().filter(|name| !values.contains_key(*name)).cloned().collect();
        if missing.is_empty() {
            break;
        }
        if let Ok(received) = PeerCall::secrets(missing).send(&jobs.context, node).await {
            // Ignore secrets that were not requested: they must not become variables of the job.
            values.extend(received.into_iter().filter(|(name, _)| wanted.contains(name)));
        }
        if first.contains(&node) {
            add_copied(jobs, node, wanted, &mut values).await;
        }
    }
    add_copied(jobs, submitter, wanted, &mut values).await;
    match wanted.iter().find(|name| !values.contains_key(*name)) {
        Some(name) => Err(missing::secret(jobs, name).await),
        None => Ok(values.into_iter().map(|(name, value)| (secret_parts(&name).0.to_owned(), value)).collect()),
    }
}

/// Adds the missing secrets that `node` has or had, from their copies.
async fn add_copied(jobs: &Jobs, node: NodeId, wanted: &BTreeSet<String>, values: &mut BTreeMap<String, String>) {
    for name in wanted {
        if !values.contains_key(name)
            && let Some(value) = jobs.replication.copied_secret(node, name).await
        {
            values.insert(name.clone(), value);
        }
    }
}

fn submitter_of(jobs: &Jobs, group: GroupId) -> Option<NodeId> {
    Some(jobs.context.group(group).ok()??.submitted?.position.log.author)
}

fn checkout(jobs: &Jobs, run: &Run) -> blobs::Checkout {
    let submission =
        if let proto::JobRole::Trial(trial) = &run.spec.role { trial.sweep } else { run.attempt.job.group };
    let owner = jobs.accounts.of(&run.spec.user).map(|user| (user.account.uid, user.account.gid));
    blobs::Checkout {
        user: run.spec.user.clone(),
        project: run.spec.project.clone(),
        submission,
        owner,
        inputs: Vec::new(),
    }
}

/// Unpacks a bundle. Its files come from this disk, from a log entry, or from other nodes.
async fn unpack_bundle(
    jobs: &Arc<Jobs>,
    run: &Run,
    id: proto::ContentId,
    work: &Path,
    inputs: Vec<(String, PathBuf)>,
) -> Result<(), StartFailure> {
    match jobs
        .context
        .blob_link
        .unpack_dated(id, &run.providers, work, Some(blobs::Checkout { inputs, ..checkout(jobs, run) }))
        .await
    {
        Ok(unpacked) => unpacked.map_err(unpack_failure),
        Err(NodeError::Blob(error)) if error.is_disk_full() => Err(StartFailure::DiskFull),
        Err(_) => Err(missing::files(jobs, id, "the files of its directory").await),
    }
}

/// The variables for a job that runs in the environment `built`.
fn variables_of(
    jobs: &Jobs,
    run: &Run,
    built: &Environment,
    project: &Path,
) -> std::io::Result<BTreeMap<String, String>> {
    let mut env = utf8(&built.env);
    env.insert(PROJECT_VARIABLE.to_owned(), project.display().to_string());
    let path = std::ffi::OsString::from(&jobs.programs.variables["PATH"]);
    env.insert("PATH".to_owned(), built.path(&path).to_string_lossy().into_owned());
    super::environments::uv::add_variables(jobs, run, (built, project), &mut env).map(|()| env)
}

/// Makes the requested Python version the first one on the job's `PATH`. This uses scripts instead of links, because
/// the interpreter of a virtual environment finds its packages by the path with which it was called.
async fn python_alone(jobs: &Arc<Jobs>, run: &Run) -> Result<BTreeMap<String, String>, StartFailure> {
    let version = &run.spec.requirement.python;
    let (environments, requested) = (jobs.environments.clone(), version.clone());
    let is_for_others = jobs.accounts.of(&run.spec.user).is_some();
    let found = spawn::blocking(move || environments.interpreter(&requested, is_for_others)).await;
    let found =
        found.map_err(|_| StartFailure::System("an internal error occurred while Python was searched".to_owned()))?;
    let found = found.map_err(|error| StartFailure::Environment(error.to_string()))?;
    let bin = attempt_dir(&jobs.context.home, run.attempt).join("bin");
    let quoted = found.display().to_string().replace('\'', r"'\''");
    let script = format!("#!/bin/sh\nexec '{quoted}' \"$@\"\n");
    let write = || {
        std::fs::create_dir_all(&bin)?;
        for name in ["python".to_owned(), "python3".to_owned(), format!("python{version}")] {
            let mut open = std::fs::OpenOptions::new();
            let mut file = open.write(true).create(true).truncate(true).mode(0o755).open(bin.join(name))?;
            file.write_all(script.as_bytes())?;
        }
        Ok(())
    };
    write().map_err(|error| system(&error))?;
    let path = &jobs.programs.variables["PATH"];
    Ok(BTreeMap::from([("PATH".to_owned(), format!("{}:{path}", bin.display()))]))
}

/// Paths of environments are valid UTF-8, because the path of the data directory is checked when it is created.
fn utf8(env: &BTreeMap<String, std::ffi::OsString>) -> BTreeMap<String, String> {
    env.iter().map(|(name, value)| (name.clone(), value.to_string_lossy().into_owned())).collect()
}

fn make_dirs(jobs: &Jobs, run: &Run) -> Result<(), StartFailure> {
    let home = &jobs.context.home;
    let dir = attempt_dir(home, run.attempt);
    let make = || {
        std::fs::create_dir_all(&dir).or_else(|_| {
            // The owner may have made `jobs` a link to another disk.
            job_files::repair_directory(&home.jobs().canonicalize()?)?;
            std::fs::create_dir_all(&dir)
        })?;
        if is_bare(&run.spec) {
            return Ok(());
        }
        std::fs::create_dir_all(dir.join("tmp"))?;
        // A bundle is unpacked elsewhere and then renamed to this path, which must not exist then.
        if run.spec.bundle.is_none() {
            std::fs::create_dir_all(work_dir(home, run))?;
        }
        job_files::repair_directory(&home.checkpoints())?;
        if run.spec.options.checkpoint.is_none() {
            // What an earlier release has left after a crash may be incomplete, so the attempt gets a new directory.
            if layout::left_checkpoint_dir(&home.jobs(), run.attempt.job).exists() {
                std::fs::create_dir_all(dir.join(CHECKPOINTS_DIR))?;
            }
            std::fs::create_dir_all(checkpoint_dir(home, run))?;
        }
        trials::record_params(home, run)?;
        std::fs::write(dir.join(NOTE_FILE), signed_note(jobs, run))
    };
    make().map_err(|error| system(&error))
}

/// The order for an attempt whose directory is complete. `extra` are the variables of its secrets and its environment.
pub(super) fn order(jobs: &Jobs, run: &Run, extra: BTreeMap<String, String>) -> JobOrder {
    let spec = &run.spec;
    let dir = attempt_dir(&jobs.context.home, run.attempt);
    let bare = is_bare(spec);
    let output = if spec.capture { Output::File(dir.join("log")) } else { Output::Null };
    let user = jobs.accounts.of(&spec.user);
    let cwd = work_dir(&jobs.context.home, run);
    let mut env = variables(jobs, run, user.as_ref(), &cwd, extra);
    if let Some(grace_s) = spec.options.grace_s {
        // `torchrun` would kill its workers after 30 s.
        env.entry("TORCH_ELASTIC_SHUTDOWN_TIMEOUT".to_owned()).or_insert_with(|| grace_s.to_string());
    }
    if api::job::session::is_shell(&spec.command) {
        env.insert(exec::session::SHELL_KEY_VARIABLE.to_owned(), jobs.shell_key(run.attempt.job));
    }
    if let Some(sdk) = &jobs.programs.sdk {
        sdk.note_job(&spec.command);
    }
    let command = command(jobs, spec, &env, user.is_some());
    // The process that waits for an external process must be allowed to pass signals on to it.
    let rights = Rights { account: user.map(|user| user.account), may_signal: spec.external_process.is_some() };
    let mut start = StartOrder {
        attempt: run.attempt,
        command: meeting::launched(jobs, spec, trials::with_params_path(command, spec, &cwd)),
        cwd: if layout::has_wrapper(spec) { cwd } else { layout::start_dir(spec, &cwd) },
        env,
        stdout: output.clone(),
        stderr: output,
        memory_limit_bytes: spec.requirement.memory.0,
        cpu_milli: spec.requirement.cpu_milli,
        timeout_s: spec.timeout_s,
        grace_ms: u64::try_from(spec.options.grace().as_millis()).unwrap_or(u64::MAX),
        cleanup_dir: bare.then_some(dir),
        after: None,
    };
    place::apply(jobs, run, &mut start);
    sharing::apply(jobs, run, &mut start);
    JobOrder { start, rights }
}

/// The command that the runner starts. For an external process, which runs already, it is a process that waits for it.
fn command(jobs: &Jobs, spec: &GroupSpec, env: &BTreeMap<String, String>, is_for_others: bool) -> Vec<String> {
    let lacks_python = || !env.get("PATH").is_some_and(|path| has_python(jobs, path, is_for_others));
    match &spec.external_process {
        // Debian and Ubuntu have no program `python`, but many projects and all of Foundations use this name.
        None if spec.command.first().is_some_and(|program| program == "python") && lacks_python() => {
            [&["python3".to_owned()], &spec.command[1..]].concat()
        }
        None if spec.command == api::replica::COMMAND || api::job::session::is_shell(&spec.command) => {
            [&[jobs.programs.exe.display().to_string()], &spec.command[1..]].concat()
        }
        None => spec.command.clone(),
        Some(ExternalProcess { pid, start_time, directory }) => {
            let exe = jobs.programs.exe.display().to_string();
            vec![exe, "wait-for-process".to_owned(), pid.to_string(), start_time.to_string(), directory.clone()]
        }
    }
}

/// Whether a job with this `PATH` can start `python`. Another account may not reach the directories of the node's `PATH`.
fn has_python(jobs: &Jobs, path: &str, is_for_others: bool) -> bool {
    let is_of_node = |dir: &Path| std::env::split_paths(&jobs.programs.variables["PATH"]).any(|own| own == dir);
    std::env::split_paths(path).any(|dir| {
        let python = dir.join("python");
        if is_for_others && is_of_node(&dir) { is_open_to_all(&python) } else { python.exists() }
    })
}
