//! The environment variables of a job. The user documentation lists them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use proto::model::gpus::USABLE_GPU;
use proto::model::job::StartFailure;
use proto::reuse::variables::WITHOUT_TELEMETRY;
use proto::sweep::command::{PARAMS_FILE, PARAMS_VARIABLE};
use proto::{GroupSpec, Member};

use crate::jobs::accounts::User;
use crate::jobs::attempt::layout::{attempt_dir, checkpoint_dir};
use crate::jobs::attempt::{extensions, frameworks, gpu_use, homes, hub, layout};
use crate::jobs::{Jobs, LocalAttempt};

/// All environment variables of the job, which runs in the directory `work`. Later values replace earlier ones.
pub(crate) fn variables(
    jobs: &Jobs,
    run: &LocalAttempt,
    user: Option<&User>,
    work: &Path,
    extra: BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    let (spec, home, job) = (&run.spec, &run.context.home, run.attempt.job);
    let short = if super::place::is_fixed(jobs, spec) { None } else { jobs.short_paths.make(run.attempt) };
    let temporary = attempt_dir(home, run.attempt).join(proto::directory::TEMPORARY_DIR);
    let job_id = job.to_string();
    let mut env = jobs.programs.variables.clone();
    let mut set = |name: &str, value: String| env.insert(name.to_owned(), value);
    let tmp = text(short.unwrap_or(temporary));
    set("HOME", homes::of_job(jobs, run).map_or_else(|| tmp.clone(), text));
    if let Some(user) = user {
        set("USER", user.name.clone());
        set("LOGNAME", user.name.clone());
    }
    set("TMPDIR", tmp);
    set("PYTHONUNBUFFERED", "1".to_owned());
    set("FNODE_HOME", text(home.dir()));
    set("FNODE_JOB_ID", job_id.clone());
    set("FNODE_GROUP_ID", job.group.to_string());
    set("FNODE_ATTEMPT", run.attempt.of_rank(0).number.to_string());
    set("FNODE_EPOCH", run.attempt.epoch.to_string());
    set("FNODE_PROJECT", spec.project.clone());
    set("FNODE_USER", spec.user.clone());
    set("FNODE_BIN", text(&jobs.programs.exe));
    set("FOUNDATIONS_JOB_ID", job_id);
    set("FOUNDATIONS_PROJECT_NAME", spec.project.clone());
    set("FOUNDATIONS_USER", spec.user.clone());
    set("FNODE_NODE", run.context.name.clone());
    set("FNODE_JOB_CPUS", (spec.requirement.cpu_milli.div_ceil(1_000)).to_string());
    if let Member::Index(index) = job.member {
        set("FNODE_ARRAY_INDEX", index.to_string());
    }
    // The modes of declared paths are passed on, so they must not depend on the node.
    if let Some(umask) =
        api::submit::Choices::of(&spec.env).umask.or(spec.options.writes.as_ref().map(|_| api::submit::USUAL_UMASK))
    {
        set(exec::protocol::UMASK_VARIABLE, format!("{umask:03o}"));
    }
    // Any later run may reuse the log of a cached job.
    if api::submit::Choices::of(&spec.env).has_separate_streams || spec.options.cache.is_some() {
        set(exec::log_marks::VARIABLE, "1".to_owned());
    }
    set("FNODE_JOB_DIR", text(work));
    set("FNODE_CHECKPOINT_DIR", text(checkpoint_dir(home, run)));
    set("FNODE_TRACK", text(layout::track_path(home, run.attempt)));
    set("FNODE_ARTIFACTS_DIR", text(layout::artifacts_dir(home, run.attempt)));
    if !spec.params_json.is_empty() {
        set(PARAMS_VARIABLE, text(work.join(PARAMS_FILE)));
    }
    // This hides all GPUs from CUDA and HIP. `extra` names those of the job.
    set("CUDA_VISIBLE_DEVICES", String::new());
    set("CUDA_DEVICE_ORDER", "PCI_BUS_ID".to_owned());
    env.extend(extra);
    // With the submitter's own numbers, the job would compute on the cards of another job. It may still hide its own.
    let chooses_cards = |(name, value): &(String, String)| {
        let selects = name.ends_with("_VISIBLE_DEVICES") || name == "ZE_AFFINITY_MASK" || name == "CUDA_DEVICE_ORDER";
        selects && !value.is_empty() && !run.reservation.gpus.is_empty()
    };
    env.extend(spec.variables().into_iter().filter(|variable| !chooses_cards(variable)));
    // An image has its own search paths.
    if !proto::image::has_image(spec) {
        proto::private::shell::join_search_paths(&mut env);
    }
    add_for_tools(jobs, run, user, &mut env);
    add_for_python(jobs, run, work, &mut env);
    env
}

fn add_for_tools(jobs: &Jobs, run: &LocalAttempt, user: Option<&User>, env: &mut BTreeMap<String, String>) {
    let spec = &run.spec;
    jobs.programs.tokens.add_variables(run.attempt.job, &spec.project, env);
    frameworks::add_variables(spec, jobs.programs.tokens.host, env);
    super::tools::add_variables(jobs, spec, user, env);
    hub::add_variables(env);
    for (name, value) in WITHOUT_TELEMETRY.into_iter().filter(|_| spec.options.cache.is_some()) {
        env.entry(name.to_owned()).or_insert_with(|| value.to_owned());
    }
    // A container has another home.
    if !proto::image::has_image(spec) {
        extensions::add_variable(run, env);
    }
}

fn add_for_python(jobs: &Jobs, run: &LocalAttempt, work: &Path, env: &mut BTreeMap<String, String>) {
    let (spec, home) = (&run.spec, &run.context.home);
    // `sitecustomize.py` lets pip install there. Containers and workspaces have their own packages anyway.
    if spec.image.is_none() && !matches!(spec.role, proto::JobRole::Workspace(_)) {
        let own = attempt_dir(home, run.attempt)
            .join(proto::directory::TEMPORARY_DIR)
            .join(".packages")
            .display()
            .to_string();
        env.entry("PATH".to_owned()).or_default().push_str(&format!(":{own}/bin"));
        env.extend([("FNODE_OWN_PACKAGES".to_owned(), own), ("FNODE_PATH".to_owned(), env["PATH"].clone())]);
    }
    let given = with_that_of_node(jobs, env.remove("PYTHONPATH").unwrap_or_default());
    let sdk =
        jobs.programs.sdk.as_ref().map(|sdk| {
            if jobs.processes.has_fixed_path(&run.context.home) { sdk.protected_path() } else { sdk.path() }
        });
    super::warm::add_variables(spec, sdk, env);
    env.extend(sdk.map(|sdk| ("FNODE_SDK".to_owned(), sdk.display().to_string())));
    let path = python_path(&given, &layout::start_dir(spec, work), sdk);
    env.extend((!path.is_empty()).then(|| ("PYTHONPATH".to_owned(), path)));
}

/// The variables that select the reserved GPUs. The cards are read again, because one may have failed or been taken
/// since the last reading. The job then goes back to its coordinator. Blocks.
pub(crate) fn of_gpus(jobs: &Jobs, run: &LocalAttempt) -> Result<BTreeMap<String, String>, StartFailure> {
    if run.reservation.gpus.is_empty() {
        return Ok(BTreeMap::new());
    }
    let variables = jobs.machine.check_gpus(&run.reservation.gpus).variables(&run.reservation.cards());
    let mut variables = variables.ok_or_else(|| StartFailure::DataMissing(USABLE_GPU.to_owned()))?;
    gpu_use::begin(jobs, run);
    if let Some(share) = run.spec.requirement.gpu_share() {
        let (cards, all) = (run.reservation.cards(), jobs.machine.capacity().gpus);
        let card_bytes = all.iter().filter(|gpu| cards.contains(&gpu.uuid)).map(|gpu| gpu.memory.0).max();
        variables.extend(of_share(share.0, card_bytes.unwrap_or(0), &run.spec));
    }
    Ok(variables)
}

/// JAX and TensorFlow take most of a card at their start, unless these variables say otherwise.
/// `sitecustomize.py` limits PyTorch.
fn of_share(bytes: u64, card_bytes: u64, spec: &GroupSpec) -> Vec<(String, String)> {
    /// What a process needs for CUDA itself, outside of the pool of its framework.
    const CONTEXT_BYTES: u64 = 768 << 20;
    // Each process of JAX takes all cards, unless the launcher has one for each.
    let processes = spec.options.processes.filter(|&count| count != spec.requirement.gpus).unwrap_or(1);
    let own = bytes / u64::from(processes.max(1));
    let pool = own - CONTEXT_BYTES.min(own / 2);
    let mut variables =
        vec![("FNODE_GPU_SHARE_BYTES", bytes.to_string()), ("TF_FORCE_GPU_ALLOW_GROWTH", "true".to_owned())];
    // JAX refuses to start if it finds both names.
    if !spec.env.contains_key("XLA_CLIENT_MEM_FRACTION") {
        variables
            .push(("XLA_PYTHON_CLIENT_MEM_FRACTION", format!("{:.4}", pool as f64 / card_bytes.max(bytes) as f64)));
    }
    variables.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

/// `foundations.submit` only adds the job's directory to `PYTHONPATH`. The packages of the node stay.
fn with_that_of_node(jobs: &Jobs, given: String) -> String {
    let of_node = jobs.programs.variables.get("PYTHONPATH").filter(|_| given == ".");
    of_node.map_or(given, |of_node| format!(".:{of_node}"))
}

/// The job's `PYTHONPATH`. It starts with the entries that the job sets. In these, `.` is replaced by the job's
/// directory, because programs of the job may run in other directories. The package `foundations` comes last, so that a
/// job can bring its own copy.
fn python_path(given: &str, work: &Path, sdk: Option<&Path>) -> String {
    let own = given.split(':').filter(|part| !part.is_empty());
    let own = own.map(|part| if part == "." { text(work) } else { part.to_owned() });
    own.chain(sdk.map(text)).collect::<Vec<_>>().join(":")
}

fn text(path: impl Into<PathBuf>) -> String {
    path.into().into_os_string().into_string().unwrap_or_else(|path| path.to_string_lossy().into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_s_directory_is_a_dot_on_python_s_path() {
        let (work, sdk) = (Path::new("/jobs/1/work"), Path::new("/sdk"));
        assert_eq!(python_path("", work, Some(sdk)), "/sdk");
        assert_eq!(python_path("lib:.", work, Some(sdk)), "lib:/jobs/1/work:/sdk");
        assert_eq!(python_path(".:./lib", work, None), "/jobs/1/work:./lib");
        assert_eq!(python_path("", work, None), "");
    }
}
