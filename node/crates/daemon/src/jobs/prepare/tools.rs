//! Adapts programs that a job calls to its directories and GPUs: Docker, Podman, Apptainer, fakeroot and the compiler of torch.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::LazyLock;
use std::{fs, io};

use exec::place::ROOT;
use proto::GroupSpec;
use rustix::fs::{Access, access};

use crate::jobs::accounts::User;
use crate::jobs::attempt::layout::{MOUNTS_DIR, attempt_dir};
use crate::jobs::{Jobs, LocalAttempt};
use local::home::Home;

/// Batch scripts often set the variables that end with `_BIND`, which would replace ours.
const MOUNT_VARIABLES: [&str; 2] = ["APPTAINER_MOUNT", "SINGULARITY_MOUNT"];

const CARD_VARIABLES: [&str; 5] =
    ["CUDA_VISIBLE_DEVICES", "CUDA_DEVICE_ORDER", "ROCR_VISIBLE_DEVICES", "HIP_VISIBLE_DEVICES", "ZE_AFFINITY_MASK"];
/// `docker.sh` makes this file in the directory of its attempt.
const DOCKER_MARK: &str = "tmp/.fnode-docker";

/// Whether a job has called `docker`. Its containers belong to Docker's daemon, so they can outlive it.
pub(crate) fn has_used_docker(run: &LocalAttempt) -> bool {
    attempt_dir(&run.context.home, run.attempt).join(DOCKER_MARK).symlink_metadata().is_ok()
}

/// Adds the variables that `env` does not have yet.
pub(super) fn add_variables(jobs: &Jobs, spec: &GroupSpec, user: Option<&User>, env: &mut BTreeMap<String, String>) {
    static OWN_USER: LazyLock<u32> = LazyLock::new(|| rustix::process::geteuid().as_raw());
    static HAS_TMP: LazyLock<bool> = LazyLock::new(|| access("/tmp", Access::WRITE_OK).is_ok());
    if proto::image::has_image(spec) {
        return;
    }
    // A container of Apptainer gets the variables of the job, so it needs the directories that they name.
    let is_fixed = super::place::is_fixed(jobs, spec);
    let dir = if is_fixed {
        ROOT.to_owned()
    } else {
        jobs.context.home.dir().join(exec::protocol::JOBS_DIR).display().to_string()
    };
    if !dir.contains([',', '"']) && !MOUNT_VARIABLES.iter().any(|name| env.contains_key(*name)) {
        env.extend(MOUNT_VARIABLES.map(|name| (name.to_owned(), format!("type=bind,src={dir},dst={dir}"))));
    }
    // With a clean environment, a container would otherwise see the cards of all jobs.
    let cards = Vec::from_iter(CARD_VARIABLES.iter().filter_map(|name| Some((name, env.get(*name)?.clone()))));
    for (name, value) in cards {
        env.extend(["APPTAINERENV", "SINGULARITYENV"].map(|prefix| (format!("{prefix}_{name}"), value.clone())));
    }
    // fakeroot expects `chown` to fail in another way than it does in a user namespace.
    if is_fixed && *OWN_USER != 0 {
        env.entry("FAKEROOTDONTTRYCHOWN".to_owned()).or_insert_with(|| "1".to_owned());
    }
    // The default is below `TMPDIR`, so each trial would compile again.
    if *HAS_TMP && !spec.env.contains_key("TMPDIR") {
        let uid = user.map_or(*OWN_USER, |user| user.account.uid);
        env.entry("TORCHINDUCTOR_CACHE_DIR".to_owned()).or_insert_with(|| format!("/tmp/torchinductor_uid_{uid}"));
    }
}

/// Puts our scripts before the machine's `docker` and `podman` in the `PATH` of the variables that all jobs get.
pub(crate) fn with_engines(home: &Home, mut env: BTreeMap<String, String>) -> BTreeMap<String, String> {
    let own = home.run().join("bin").display().to_string();
    let mut dirs: Vec<&str> = env["PATH"].split(':').filter(|dir| *dir != own).collect();
    let mut places = Vec::new();
    for (name, rest) in [("docker", include_str!("docker.sh")), ("podman", "exec \"$_engine\" \"$@\"\n")] {
        if let Some(at) = dirs.iter().position(|dir| dir.starts_with('/') && Path::new(dir).join(name).is_file()) {
            match write_engine(Path::new(&own), dirs[at], name, rest) {
                Ok(()) => places.push(at),
                Err(error) => tracing::warn!(%error, "cannot write to {own}, so {name} lacks a job's paths and GPUs"),
            }
        }
    }
    if let Some(at) = places.into_iter().min() {
        dirs.insert(at, &own);
    }
    let path = dirs.join(":");
    env.insert("PATH".to_owned(), path);
    env
}

/// Jobs may be running the earlier script, so it is replaced at once.
fn write_engine(own: &Path, real: &str, name: &str, rest: &str) -> io::Result<()> {
    let (new, engine) = (own.join(format!(".{name}")), proto::text::shell::quote(&format!("{real}/{name}")));
    let settings = format!("_engine={engine} _fixed={ROOT} _mounts={MOUNTS_DIR} _mark={DOCKER_MARK}");
    fs::create_dir_all(own)?;
    fs::write(&new, format!("#!/bin/sh\n{settings}\n{}{rest}", include_str!("engine_gpus.sh")))?;
    [own, &new].iter().try_for_each(|path| fs::set_permissions(path, fs::Permissions::from_mode(0o755)))?;
    fs::rename(new, own.join(name))
}
