//! Puts a prepared job into a container. It sees its directories at their usual paths, so all variables, links to
//! datasets and paths in the responses of the node stay valid.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use api::replica::{CONFIG_VARIABLE, CONTAINER_PORT_VARIABLE, ReplicaConfig, ReplicaKind, expand};
use proto::directory::TEMPORARY_DIR;
use proto::image::Image;
use proto::model::job::StartFailure;
use proto::version::from_text;
use proto::{GroupSpec, JobRole};
use rules::effects::core_io::Run;
use rustix::process::{getegid, geteuid, getgroups};

use crate::error::system;
use crate::jobs::attempt::layout::{attempt_dir, checkpoint_dir, work_dir};
use crate::jobs::attempt::{homes, hub, layout};
use crate::jobs::{Jobs, LocalAttempt};
use exec::container::{ContainerPlan, Engine, LocalImage, Mount};
use exec::protocol::{Account, JobOrder, LOG_MODE, PAUSES_ITSELF, StartOrder};

/// Variables of this machine that would be wrong in an image, unless the job sets them itself.
const OF_MACHINE: [&str; 6] = ["PATH", "SHELL", "LANG", "LC_ALL", "LD_LIBRARY_PATH", "CUDA_HOME"];
/// `TMPDIR` inside. The short path of the machine does not exist there.
const TEMPORARY: &str = "/tmp/job";
/// The variables that a replica needs to pass requests on.
const OF_PROXY: [&str; 4] = [CONFIG_VARIABLE, "TMPDIR", "FNODE_TRACK", "FNODE_PROJECT"];
/// Installs the requirements in `$0`, as the workers of Foundations did, and runs the command in any case.
const INSTALL: &str = r#"python -m pip install --quiet -r "$0" && exec "$@""#;
const INSTALL_LENIENTLY: &str = r#"python -m pip install --quiet -r "$0" ||
echo "fnode: $0 could not be installed; a lenient job has the packages of its image then" >&2; exec "$@""#;

/// The ports outside and inside of a container that has a network of its own.
type Ports = Option<(u16, u16)>;

/// Returns `order` unchanged if the job has no image.
pub(in crate::jobs) async fn wrap(
    jobs: &Arc<Jobs>,
    run: &LocalAttempt,
    order: JobOrder,
) -> Result<JobOrder, StartFailure> {
    if !proto::image::has_image(&run.spec) {
        return Ok(order);
    }
    let image = proto::image::of(&run.spec).ok_or_else(|| StartFailure::System("the image is invalid".to_owned()))?;
    let (engine, local) = jobs.load_image(&image).await?;
    let user = user(&engine, order.rights.account.clone());
    let kept_home = homes::kept(&run.context.home, &run.spec.user, run.user().as_ref());
    let mut env = variables(jobs, run, &order, &local, &user, kept_home.as_deref());
    let (gpus, cdi_gpus) = give_gpus(&engine, run, &mut env)?;
    let mut start = StartOrder { env, ..order.start.clone() };
    let (exe, spec) = (jobs.programs.exe.display().to_string(), &run.spec);
    let is_own_program = start.command.first() == Some(&exe);
    if !is_own_program {
        // The command of the order was adapted to the programs of this machine.
        start.command = crate::jobs::rounds::meeting::launched(jobs, spec, spec.command.clone());
    }
    let (proxy, ports) = serve(&image, &order, &mut start).map_err(|error| system(&error))?.unzip();
    // The command of an image, and work without files, expect the working directory of the image.
    let has_no_files = if proxy.is_some() { spec.bundle.is_none() } else { local.has_directory && !has_files(spec) };
    let keeps_directory = start.command.is_empty() || has_no_files;
    if let Some(environment) = spec.environment.as_ref().filter(|_| !keeps_directory) {
        let is_exact = environment.rule == proto::model::job::EnvironmentRule::Exact;
        let folder = spec.options.chdir.as_ref().map(|folder| format!("{folder}/")).unwrap_or_default();
        let list = proto::model::blob::relative_target(&folder, &environment.path);
        start
            .command
            .splice(..0, ["sh", "-c", if is_exact { INSTALL } else { INSTALL_LENIENTLY }, &list].map(str::to_owned));
    }
    let plan = ContainerPlan {
        engine,
        home: run.context.home.dir().to_owned(),
        attempt: run.attempt,
        name: format!("fnode-{}-{}", run.context.me.short(), run.attempt.file_name()),
        image: local.id,
        no_entrypoint: image.no_entrypoint || (is_own_program && proxy.is_none()),
        user,
        directory: (!keeps_directory).then(|| layout::start_dir(spec, &start.cwd)),
        input: layout::input_path(&run.context.home, run),
        mounts: with_shared(run, mounts(jobs, run, kept_home).map_err(|error| system(&error))?),
        cpu_milli: spec.requirement.cpu_milli,
        memory_bytes: start.memory_limit_bytes,
        gpus,
        cdi_gpus,
        ports: ports.flatten(),
        secrets: private_names(run),
        grace_ms: start.grace_ms,
        proxy,
    };
    let own = std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    let mut own: BTreeMap<String, String> = own.filter(|(name, _)| !name.starts_with("FNODE_WARM")).collect();
    own.insert(PAUSES_ITSELF.to_owned(), "1".to_owned());
    Ok(plan.into_order(&exe, start, own))
}

/// The variables whose values must not be on a command line.
fn private_names(run: &LocalAttempt) -> Vec<String> {
    run.spec.secret_variables().map(str::to_owned).chain(run.of_shell.iter().cloned()).collect()
}

/// Whether a job gets files in its own directory, or its options name paths there.
fn has_files(spec: &GroupSpec) -> bool {
    let options = &spec.options;
    spec.bundle.is_some_and(|bundle| bundle.files > 0)
        || proto::pipeline::input_paths(spec).next().is_some()
        || options.checkpoint.is_some()
        || options.writes.is_some()
        || spec.command.iter().any(|word| word.ends_with(layout::PARAMS_FILE))
        || matches!(spec.role, JobRole::Workspace(_) | JobRole::Replica { .. })
}

/// Returns the names of the job's GPUs for NVIDIA's hook and for CDI. One of the lists is empty.
fn give_gpus(
    engine: &Engine,
    run: &Run,
    env: &mut BTreeMap<String, String>,
) -> Result<(Vec<String>, Vec<String>), StartFailure> {
    const VISIBLE: &str = "CUDA_VISIBLE_DEVICES";
    let uuids = || run.reservation.gpus.iter().map(|entry| proto::model::gpus::card_of(entry));
    // The job's own value counts the cards of the container, and must not choose among those of the machine.
    let is_given = run.spec.env.contains_key(VISIBLE) || run.spec.secret_variables().any(|name| name == VISIBLE);
    let indices = env.get(VISIBLE).filter(|_| !is_given).cloned().unwrap_or_default();
    let (hooked, described) = match engine.cdi_names(uuids().zip(indices.split(',').chain(std::iter::repeat("")))) {
        Some(names) => (Vec::new(), names),
        None if engine.has_gpus => (uuids().map(str::to_owned).collect(), Vec::new()),
        None => {
            let remedy = "run `sudo nvidia-ctk cdi generate --output /etc/cdi/nvidia.yaml` on the node";
            return Err(StartFailure::System(format!(
                "the container engine does not know the GPU of the job; {remedy}"
            )));
        }
    };
    // CUDA images ask the hook for all GPUs in this variable.
    env.insert(
        "NVIDIA_VISIBLE_DEVICES".to_owned(),
        if hooked.is_empty() { "void".to_owned() } else { hooked.join(",") },
    );
    if !is_given {
        let inside: Vec<String> = (0..uuids().count()).map(|index| index.to_string()).collect();
        env.insert(VISIBLE.to_owned(), inside.join(","));
    }
    Ok((hooked, described))
}

fn user(engine: &Engine, account: Option<Account>) -> Account {
    match account {
        Some(account) => account,
        None if engine.is_rootless => Account { uid: 0, gid: 0, groups: Vec::new() },
        None => {
            let groups = getgroups().unwrap_or_default().iter().map(|group| group.as_raw()).collect();
            Account { uid: geteuid().as_raw(), gid: getegid().as_raw(), groups }
        }
    }
}

fn variables(
    jobs: &Jobs,
    run: &LocalAttempt,
    order: &JobOrder,
    image: &LocalImage,
    user: &Account,
    home: Option<&Path>,
) -> BTreeMap<String, String> {
    let (spec, mut env) = (&run.spec, order.start.env.clone());
    let given = spec.variables();
    let is_given = |name: &str| given.contains_key(name) || spec.secret_variables().any(|secret| secret == name);
    let is_mounted =
        |path: &str| jobs.programs.containers.config.mounts.iter().any(|dir| Path::new(path).starts_with(dir));
    hub::remove_variables(&mut env);
    env.retain(|name, value| {
        let is_missing_path =
            jobs.programs.variables.contains_key(name) && value.starts_with('/') && !is_mounted(value);
        is_given(name) || !(OF_MACHINE.contains(&name.as_str()) || is_missing_path)
    });
    hub::add_variables(&mut env);
    // The image does not know the user. Many packages need a name, and a home in which they can write.
    env.entry("USER".to_owned()).or_insert_with(|| spec.user.clone());
    let home = home.map_or_else(|| TEMPORARY.to_owned(), |home| home.display().to_string());
    // That home outlasts the job. What `pip install --user` adds must not reach the jobs of other images.
    let packages = format!("{}/.local", if user.uid == 0 { "/root" } else { TEMPORARY });
    let own = [("HOME", home), ("TMPDIR", TEMPORARY.to_owned()), ("PYTHONUSERBASE", packages)];
    env.extend(own.into_iter().filter(|(name, _)| !is_given(name)).map(|(name, value)| (name.to_owned(), value)));
    crate::jobs::attempt::extensions::add_variable(run, &mut env);
    if let Some(path) = env.get_mut("PYTHONPATH").filter(|_| !image.python_path.is_empty()) {
        path.extend([":", &image.python_path]);
    }
    // No engine passes the functions that bash exports.
    env.retain(|name, _| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_'));
    // These would give a job the right to reconfigure the GPUs, or access to those of others.
    env.retain(|name, _| !name.starts_with("NVIDIA_MIG_") && name != "NVIDIA_IMEX_CHANNELS");
    env
}

/// For a service whose server is a command: returns the order of the replica, and the ports to connect. `start`
/// becomes the order of the server.
fn serve(image: &Image, order: &JobOrder, start: &mut StartOrder) -> std::io::Result<Option<(JobOrder, Ports)>> {
    let config: Option<ReplicaConfig> = start.env.get(CONFIG_VARIABLE).and_then(|text| from_text(text));
    let Some(ReplicaConfig { service, revision, openai, kind: ReplicaKind::Command { command, .. }, .. }) = config
    else {
        return Ok(None);
    };
    let outside = std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
    let temporary = start.env.get("TMPDIR").cloned().unwrap_or_default();
    let variables = [
        ("PORT", image.port.unwrap_or(outside).to_string()),
        ("FNODE_SERVICE_SOCKET", format!("{temporary}/command.sock")),
        ("FNODE_PREFIX", format!("/services/{service}")),
        ("FNODE_SERVICE", service),
        ("FNODE_REVISION", revision.to_string()),
    ];
    let expand_all = |word: &String| {
        let word = expand(word, "FNODE_SOCKET", &variables[1].1);
        variables[..3].iter().fold(word, |word, (name, value)| expand(&word, name, value))
    };
    start.command = command.iter().map(expand_all).collect();
    start.env.extend(variables.map(|(name, value)| (name.to_owned(), value)));
    let mut proxy = order.clone();
    proxy.start.env.retain(|name, _| OF_PROXY.contains(&name.as_str()) || *name == openai.key_variable);
    proxy.start.env.insert(CONTAINER_PORT_VARIABLE.to_owned(), outside.to_string());
    Ok(Some((proxy, image.port.map(|inside| (outside, inside)))))
}

/// What an ordinary job sees of the data directory, but not the directories of other jobs.
fn mounts(jobs: &Jobs, run: &LocalAttempt, kept_home: Option<PathBuf>) -> std::io::Result<Vec<Mount>> {
    let home = &run.context.home;
    let (dir, work) = (attempt_dir(home, run.attempt), work_dir(home, run));
    let (track, artifacts) = (layout::track_path(home, run.attempt), layout::artifacts_dir(home, run.attempt));
    job_files::append_to(&track, LOG_MODE)?;
    std::fs::create_dir_all(&artifacts)?;
    let mut readable = vec![dir.clone(), home.run(), home.sdk(), home.blobs(), jobs.programs.exe.clone()];
    readable.extend(jobs.programs.containers.config.mounts.iter().cloned());
    let placed =
        [work.clone(), dir.join(TEMPORARY_DIR), artifacts.clone(), dir.join(local::home::CHECKPOINTS_DIR)].into_iter();
    let placed =
        placed.filter(|real| real.exists()).filter_map(|real| Some((real.clone(), exec::place::fixed(&real)?)));
    let writable = [work.clone(), dir.join(TEMPORARY_DIR), track, artifacts, home.cache()];
    let saves = run.spec.options.checkpoint.is_none().then(|| checkpoint_dir(home, run));
    let writable = writable.into_iter().chain(saves).chain(kept_home);
    let same = |is_writable| move |path: PathBuf| Mount { source: path.clone(), target: path, is_writable };
    let beside = layout::inputs_beside(&run.spec).into_iter().map(|top| Mount {
        source: dir.join(&top),
        is_writable: !dir.join(&top).is_symlink(),
        target: Path::new(exec::place::ROOT).join(top),
    });
    let mounts = readable
        .into_iter()
        .filter(|path| path.exists())
        .map(same(false))
        .chain(writable.map(same(true)))
        .chain(beside);
    // Images that keep their own working directory find the files of the job here.
    let fixed = [(work, "/job".into()), (dir.join(TEMPORARY_DIR), TEMPORARY.into())].into_iter().chain(placed);
    Ok(mounts.chain(fixed.map(|(source, target)| Mount { source, target, is_writable: true })).collect())
}

/// Takes the directories that the ranks share from the file system of the lab.
fn with_shared(run: &LocalAttempt, mut mounts: Vec<Mount>) -> Vec<Mount> {
    let Some(lab) = layout::shared_dir(&run.context.home, run) else { return mounts };
    let (own, root) = (attempt_dir(&run.context.home, run.attempt), Path::new(exec::place::ROOT));
    for name in exec::share::DIRECTORIES.into_iter().filter(|name| lab.join(name).exists()) {
        mounts.retain(|mount| mount.target != root.join(name));
        mounts.iter_mut().filter(|mount| mount.source == own.join(name)).for_each(|it| it.source = lab.join(name));
        mounts.push(Mount { source: lab.join(name), target: root.join(name), is_writable: true });
    }
    if let Ok(source) = own.join(layout::INPUTS_LINK).read_link() {
        mounts.push(Mount { source, target: root.join(layout::INPUTS_LINK), is_writable: false });
    }
    mounts
}
