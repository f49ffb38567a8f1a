//! The options of a container. The daemon makes the [`ContainerPlan`], and the supervisor creates the container from
//! it.
//!
//! An engine may run as root. So users choose no option and no mount, and their variables do not reach the engine's
//! own process. What they choose, the image and the command, comes after the last option.

use std::collections::BTreeMap;
use std::path::PathBuf;

use proto::AttemptId;
use rustix::process::{Resource, getrlimit};
use serde::{Deserialize, Serialize};

use super::engine::{Engine, EngineKind};
use super::{COMMAND, TAG};
use crate::log_marks;
use crate::protocol::{Account, JobOrder, Rights, StartOrder};

/// The variable of the supervisor that contains the plan.
const PLAN_VARIABLE: &str = "FNODE_CONTAINER_PLAN";
/// The supervisor gets the variables of the container with this prefix, so that they have no effect on it.
const INSIDE: &str = "FNODE_INSIDE_";
/// The engines read lines of up to 64 KiB from a file of variables.
const LINE_MAX: usize = 60_000;
/// A secret with one of these endings may pass through the variables of the engine, which reads none of them.
const HARMLESS_ENDINGS: [&str; 7] = ["_KEY", "_CERT", "_PEM", "_JSON", "_SECRET", "_TOKEN", "_CREDENTIALS"];

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerPlan {
    pub engine: Engine,
    /// The data directory of the node.
    pub home: PathBuf,
    pub attempt: AttemptId,
    /// The name of the container.
    pub name: String,
    /// The id of the image in the engine.
    pub image: String,
    pub no_entrypoint: bool,
    /// The user inside. For a rootless engine, root stands for the user of the node.
    pub user: Account,
    /// `None`: the working directory of the image.
    pub directory: Option<PathBuf>,
    /// The file with the standard input.
    #[serde(default)]
    pub input: Option<PathBuf>,
    pub mounts: Vec<Mount>,
    pub cpu_milli: u32,
    /// 0: no limit.
    pub memory_bytes: u64,
    /// UUIDs of the GPUs that Docker gets through NVIDIA's hook.
    pub gpus: Vec<String>,
    /// Names of the GPUs that the engine gets through CDI.
    #[serde(default)]
    pub cdi_gpus: Vec<String>,
    /// A port on the loopback interface of the machine, and the port inside to which it leads. Without it, the
    /// container uses the network of the machine.
    pub ports: Option<(u16, u16)>,
    /// Names of the variables that are secrets.
    pub secrets: Vec<String>,
    /// Time between SIGTERM and SIGKILL.
    pub grace_ms: u64,
    /// For a service: the replica that passes requests on to the container. It is isolated like an ordinary job.
    pub proxy: Option<JobOrder>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount {
    pub source: PathBuf,
    pub target: PathBuf,
    pub is_writable: bool,
}

/// The ways on which variables reach the container.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct ContainerVariables {
    /// Content for `--env-file`.
    pub(super) file: String,
    pub(super) options: Vec<String>,
    /// Variables of the engine's process.
    pub(super) inherited: Vec<(String, String)>,
}

impl ContainerPlan {
    /// Turns the order of a job into the order of its supervisor. `own` are the variables of the node.
    #[must_use]
    pub fn into_order(self, exe: &str, job: StartOrder, mut own: BTreeMap<String, String>) -> JobOrder {
        own.extend(job.env.iter().map(|(name, value)| (format!("{INSIDE}{name}"), value.clone())));
        own.extend(job.env.get_key_value(log_marks::VARIABLE).map(|(name, value)| (name.clone(), value.clone())));
        own.insert(PLAN_VARIABLE.to_owned(), serde_json::to_string(&self).unwrap_or_default());
        let command = [&[exe.to_owned(), COMMAND.to_owned()], job.command.as_slice()].concat();
        // The limit is for the container, and not for the processes of the engine.
        let start = StartOrder { command, env: own, cwd: PathBuf::from("/"), memory_limit_bytes: 0, ..job };
        JobOrder { start, rights: Rights { account: None, may_signal: true } }
    }

    /// The plan of this process, and the variables of its container.
    pub(super) fn of_process() -> Option<(Self, BTreeMap<String, String>)> {
        let texts =
            std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
        let inside = texts.filter_map(|(name, value)| Some((name.strip_prefix(INSIDE)?.to_owned(), value)));
        Some((serde_json::from_str(&std::env::var(PLAN_VARIABLE).ok()?).ok()?, inside.collect()))
    }

    /// A file of variables cannot have values with several lines. Secrets must not be on the command line.
    pub(super) fn variables(&self, inside: &BTreeMap<String, String>) -> Result<ContainerVariables, String> {
        let mut variables = ContainerVariables::default();
        for (name, value) in inside {
            if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_') {
                return Err(format!("{name:?} cannot name a variable"));
            }
            let is_harmless = HARMLESS_ENDINGS.iter().any(|ending| name.ends_with(ending))
                && !["DOCKER", "CONTAINER", "PODMAN", "LD_", "_"].iter().any(|start| name.starts_with(start));
            if value.len() <= LINE_MAX && !value.contains(['\n', '\r']) {
                variables.file.extend([name, "=", value, "\n"]);
            } else if !self.secrets.contains(name) {
                variables.options.push(format!("--env={name}={value}"));
            } else if is_harmless {
                variables.options.push(format!("--env={name}"));
                variables.inherited.push((name.clone(), value.clone()));
            } else {
                let endings = HARMLESS_ENDINGS.join(", ");
                return Err(format!(
                    "{name} has several lines, so a container can get it privately only if its name ends with {endings}; \
                     rename it, or withhold it"
                ));
            }
        }
        Ok(variables)
    }

    /// The options of `create`, without the variables.
    pub(super) fn options(&self) -> Result<Vec<String>, String> {
        let (Account { uid, gid, groups }, is_podman) = (&self.user, self.engine.kind == EngineKind::Podman);
        let mut options = common_options(&self.engine);
        options.extend([format!("--name={}", self.name), format!("--label=fnode.job={}", self.attempt.job)]);
        options.push(format!("--user={uid}:{gid}"));
        options.extend(groups.iter().map(|group| format!("--group-add={group}")));
        // Without capabilities, nothing inside can become another user, or create files that the node cannot remove.
        if *uid != 0 || self.engine.is_rootless {
            options.extend(["--cap-drop=ALL", "--security-opt=no-new-privileges"].map(str::to_owned));
        }
        // In most images, other users cannot enter /root, and so could not reach a data directory in it.
        if *uid != 0 && self.mounts.iter().any(|mount| mount.target.starts_with("/root")) {
            options.push(format!("--tmpfs=/root:mode=755{}", if is_podman { ",notmpcopyup" } else { "" }));
        }
        for Mount { source, target, is_writable } in &self.mounts {
            let (source, target) = (source.display().to_string(), target.display().to_string());
            if let Some(path) = [&source, &target].into_iter().find(|path| path.contains([',', '"', '\n'])) {
                return Err(format!("{path:?} cannot be mounted, because it has a comma or a quote"));
            }
            let mode = if *is_writable { "" } else { ",readonly" };
            options.push(format!("--mount=type=bind,source={source},target={target}{mode}"));
        }
        options.extend(self.directory.iter().map(|directory| format!("--workdir={}", directory.display())));
        options.extend(self.input.iter().map(|_| "--interactive".to_owned()));
        options.extend(self.no_entrypoint.then(|| "--entrypoint=".to_owned()));
        match self.ports {
            Some((outside, inside)) => options.extend([
                format!("--publish=127.0.0.1:{outside}:{inside}"),
                "--sysctl=net.ipv4.ip_unprivileged_port_start=0".to_owned(),
            ]),
            None => options.push("--network=host".to_owned()),
        }
        options.extend(self.resources());
        Ok(options)
    }

    fn resources(&self) -> Vec<String> {
        let limits = |name: &str| self.engine.limits.contains(name);
        // The default of 64 MiB is too small for the data loaders of PyTorch. Only what is used takes memory.
        let machine = rustix::system::sysinfo();
        let half = machine.totalram / 2 * u64::from(machine.mem_unit);
        let mut options = vec![format!("--shm-size={}", if self.memory_bytes > 0 { self.memory_bytes } else { half })];
        if self.memory_bytes > 0 && limits("memory") {
            // The engines refuse less, because the start of a container needs it.
            let bytes = self.memory_bytes.max(16 << 20);
            options.extend([format!("--memory={bytes}"), format!("--memory-swap={bytes}")]);
        }
        // As for a process, a job without a reservation is the first that the kernel kills.
        options.extend((self.memory_bytes == 0).then(|| "--oom-score-adj=1000".to_owned()));
        if limits("cpu") {
            let all = std::thread::available_parallelism().map_or(1.0, |cpus| cpus.get() as f64);
            options.push(format!("--cpus={}", (f64::from(self.cpu_milli) / 1_000.0).clamp(0.01, all)));
        }
        // The daemon of rootless Docker has its own limit, which it cannot raise.
        if self.engine.kind == EngineKind::Podman || !self.engine.is_rootless {
            let bytes = getrlimit(Resource::Memlock).maximum.map_or(-1, i128::from);
            options.push(format!("--ulimit=memlock={bytes}:{bytes}"));
        }
        // Podman's default of 2,048 threads is too low for large machines.
        options.extend(limits("pids").then(|| format!("--pids-limit={}", processes_max())));
        options.extend((!self.gpus.is_empty()).then(|| format!("--gpus=\"device={}\"", self.gpus.join(","))));
        options.extend(self.cdi_gpus.iter().map(|gpu| format!("--device={}={gpu}", super::cdi::KIND)));
        options
    }
}

/// The options of all containers, including the one that tests the engine.
pub(super) fn common_options(engine: &Engine) -> Vec<String> {
    // The log of the job has the output. SELinux would forbid the mounts unless their labels were changed.
    let fixed = ["--pull=never", "--log-driver=none", "--no-healthcheck", "--security-opt=label=disable"];
    let mut options = fixed.map(str::to_owned).to_vec();
    // Process 1 does not get signals that it does not handle, so each stop would take the whole grace period.
    options.extend(engine.has_init.then(|| "--init".to_owned()));
    let limit = |name: &str, value: u64| format!("--ulimit={name}={value}:{value}");
    options.push(limit("locks", TAG));
    match engine.kind {
        // Podman asks for more than this process has, which fails without the right to raise limits.
        EngineKind::Podman => options.push(limit("nproc", processes_max())),
        // With `userns-remap`, the user inside would not own the files of the job.
        EngineKind::Docker => options.push("--userns=host".to_owned()),
    }
    // Docker 29 would allow only 1,024. The daemon of rootless Docker cannot raise its own limit.
    if engine.kind == EngineKind::Podman || !engine.is_rootless {
        options.push(limit("nofile", getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX).min(1 << 20)));
    }
    options
}

/// The same limit as for ordinary jobs.
fn processes_max() -> u64 {
    let numbers = std::fs::read_to_string("/proc/sys/kernel/pid_max").ok().and_then(|max| max.trim().parse().ok());
    getrlimit(Resource::Nproc).maximum.unwrap_or(u64::MAX).min(numbers.unwrap_or(32_768_u64) / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(kind: EngineKind) -> ContainerPlan {
        let limits = ["memory".to_owned()].into();
        ContainerPlan {
            engine: Engine {
                kind,
                program: "/x".into(),
                is_rootless: false,
                limits,
                has_init: true,
                has_gpus: true,
                cdi_dirs: Vec::new(),
            },
            home: "/home".into(),
            attempt: AttemptId { job: proto::JobId::only(proto::GroupId([1; 16])), epoch: 1, number: 1 },
            name: "n".to_owned(),
            image: "ab".to_owned(),
            no_entrypoint: false,
            user: Account { uid: 1_000, gid: 100, groups: Vec::new() },
            directory: None,
            input: None,
            mounts: Vec::new(),
            cpu_milli: 1_000,
            memory_bytes: 0,
            gpus: vec!["GPU-1".to_owned(), "GPU-2".to_owned()],
            cdi_gpus: Vec::new(),
            ports: None,
            secrets: ["SSH_KEY", "LD_PRELOAD", "DOCKER_KEY"].map(str::to_owned).to_vec(),
            grace_ms: 0,
            proxy: None,
        }
    }

    #[test]
    fn each_engine_gets_the_reserved_gpus_in_its_own_way() {
        let has = |kind, option: &str| plan(kind).options().expect("valid").contains(&option.to_owned());
        assert!(has(EngineKind::Docker, "--gpus=\"device=GPU-1,GPU-2\""));
        let cdi = ContainerPlan { gpus: Vec::new(), cdi_gpus: vec!["1".to_owned()], ..plan(EngineKind::Podman) };
        let options = cdi.options().expect("valid");
        assert!(options.iter().filter(|option| option.contains("gpu")).eq(["--device=nvidia.com/gpu=1"]));
        assert!(has(EngineKind::Docker, "--cap-drop=ALL") && has(EngineKind::Docker, "--user=1000:100"));
    }

    #[test]
    fn a_path_cannot_add_an_option_to_its_mount() {
        let mounts = vec![Mount { source: "/a,source=/".into(), target: "/a".into(), is_writable: false }];
        assert!(ContainerPlan { mounts, ..plan(EngineKind::Docker) }.options().is_err());
    }

    #[test]
    fn secrets_are_in_no_option_and_cannot_change_the_engine() {
        let of = |name: &str, value: &str| plan(EngineKind::Docker).variables(&[(name.into(), value.into())].into());
        assert_eq!(
            of("LD_PRELOAD", "/x"),
            Ok(ContainerVariables { file: "LD_PRELOAD=/x\n".into(), ..ContainerVariables::default() })
        );
        assert_eq!(of("TEXT", "a\nb").expect("valid").options, ["--env=TEXT=a\nb"]);
        let key = of("SSH_KEY", "a\nb").expect("valid");
        assert_eq!((key.options, key.inherited.len()), (vec!["--env=SSH_KEY".to_owned()], 1));
        for name in ["LD_PRELOAD", "DOCKER_KEY", "A\nB", "A*", ""] {
            assert!(of(name, "a\nb").is_err(), "{name}");
        }
    }
}
