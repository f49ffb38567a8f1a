//! Reads the configuration of a node. A setting comes from its option, or else from its `FNODE_*` variable, or else
//! from `config.toml` in the data directory, or else it has its default. [`Settings::read`] declares each setting.
//! The path of the data directory is determined first.

mod parsers;
mod sources;
mod this_machine;

use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use api::node::SettingInfo;
use daemon::jobs::containers::ContainerConfig;
use daemon::{
    API_PORT, COPY_RATE_MIN, CacheTrust, Config, Home, JobUsers, KeeperConfig, P2P_PORT, Places, Retention, WhenIdle,
};
use exec::container::EngineKind::{self, Docker, Podman};
use proto::model::gpus::idle::IdleGpuRules;
use proto::model::place::Place;
use rules::cluster::headroom::{CPUS_PER_GPU_LABEL, MEMORY_PER_GPU_LABEL};
use rules::cluster::patience::OutageWaits;
use rules::keeping::{COPIES, REPAIR_AFTER};
use rules::scheduling::owner::Policy;
use rules::spreading::snapshotting::SnapshotRules;
use server::{LabConfig, SHARED_SOCKET, Sharing, default_gateway};

use api::options::values;
use cli::args::{StartArgs, address};
use cli::output::time::exact;
use cli::settings::{Setting, Variables};
use client::error::ClientError;
use local::accounts::{Users, name_of};
use parsers::{check_name, yes_or_no};
use sources::SettingSources;

/// The values of `jobs_as`.
const JOB_USERS: [(&str, JobUsers); 3] =
    [("submitter", JobUsers::Submitter), ("unprivileged", JobUsers::Unprivileged), ("node", JobUsers::Node)];
/// The engines to try. Podman comes first, because it needs no daemon that runs as root.
const ENGINES: [(&str, &[EngineKind]); 4] =
    [("auto", &[Podman, Docker]), ("podman", &[Podman]), ("docker", &[Docker]), ("off", &[])];
const MOVE_AFTER: Duration = Duration::from_secs(600);
const GPU_IDLE_WARN: Duration = Duration::from_secs(30 * 60);
const NO_LIMIT: &str = "no limit";

/// All settings of a daemon.
pub(crate) struct Settings {
    pub(crate) home: Setting<PathBuf>,
    /// It lacks what only a start knows, such as the ticket.
    pub(crate) config: Config,
    /// Access for other people.
    pub(crate) sharing: Sharing,
    /// Every setting with its source.
    pub(crate) shown: Vec<SettingInfo>,
}

impl Settings {
    /// Reads all settings. `args` are the options of `fnode start`. They are empty for `fnode config show`.
    pub(crate) fn read(
        home: Setting<PathBuf>,
        args: &StartArgs,
        variables: Variables<'_>,
    ) -> Result<Self, ClientError> {
        let mut from = SettingSources::new(Home::new(&home.value).config(), args, variables)?;
        from.note("home", home.value.display(), &home.origin);
        let name = from.value("name", check_name, last_name(&home.value).unwrap_or_else(host_name))?;
        let (any, local, snapshots) =
            (Ipv4Addr::UNSPECIFIED.into(), Ipv4Addr::LOCALHOST.into(), SnapshotRules::default());
        let listen = from.list("listen", |it| address(it, any), vec![SocketAddr::new(any, P2P_PORT)], text)?;
        let api = from.value("api", |it| address(it, local), SocketAddr::new(local, API_PORT))?;
        let sharing = sharing(&mut from, default_gateway(&listen, api))?;
        // Other users of the machine need not trust each other.
        let trust = if sharing.users.is_empty() { CacheTrust::Everyone } else { CacheTrust::SameUser };
        let time_or_off = |time: &Option<Duration>| time.map_or_else(|| "off".to_owned(), exact);
        let config = Config {
            home: Home::new(&home.value),
            name,
            api,
            listen: if from.value("dial_only", yes_or_no, false)? { Vec::new() } else { listen },
            advertise: from.shown_as("advertise", parsers::advertised, Vec::new(), |all| joined(all))?,
            mdns: from.value("mdns", yes_or_no, true)?,
            cpu_milli_max: from.optional("cpus", values::offered_cpus, |&milli| cpus_text(milli), "all")?,
            memory_max: from.optional("memory", values::memory, text, "all")?,
            gpus_max: from.optional("gpus", values::gpus, text, "all")?,
            labels: labels(&mut from)?,
            job_disk_max: from.optional("job_disk_max", values::size, text, NO_LIMIT)?,
            shared_directory: from.optional("shared_directory", parsers::mount, |it| text(&it.display()), "none")?,
            job_variables: from.job_variables()?,
            copy_rate: from.optional("copy_rate", |it| values::rate(it, COPY_RATE_MIN), text, NO_LIMIT)?,
            places: Places {
                archive: from.optional("archive", Place::parse, text, "this cluster")?,
                cache: from.optional("cache_store", Place::parse, text, "this cluster")?,
            },
            snapshot_rules: SnapshotRules {
                every: from.value("log_snapshot_every", parsers::positive, snapshots.every)?,
                horizon: from.shown_as("log_horizon", values::retention, snapshots.horizon, time)?,
            },
            patience: patience(&mut from)?,
            job_users: from.choice("jobs_as", &JOB_USERS)?,
            containers: ContainerConfig {
                engines: from.choice("containers", &ENGINES)?.to_vec(),
                mounts: from.list("container_mounts", parsers::mount, Vec::new(), |path| text(&path.display()))?,
            },
            cache_trust: from.value("cache_trust", str::parse, trust)?,
            keeper: KeeperConfig {
                copies: from.value("copies", parsers::copies, COPIES)?,
                repair_after: from.shown_as("repair_after", values::age, REPAIR_AFTER, time)?,
            },
            retention: Retention {
                older_than: from.optional("retention", values::retention, time, NO_LIMIT)?,
                bytes_max: from.optional("blobs_max", values::size, text, NO_LIMIT)?,
                cache_max: from.optional("cache_max", values::size, text, NO_LIMIT)?,
            },
            idle_gpus: IdleGpuRules {
                warn_after: from.shown_as(
                    "gpu_idle_warn",
                    parsers::duration_or_off,
                    Some(GPU_IDLE_WARN),
                    time_or_off,
                )?,
                stop_after: from.shown_as("gpu_idle_stop", parsers::duration_or_off, None, time_or_off)?,
            },
            checks_gpu_memory: from.value("gpu_memory_check", yes_or_no, true)?,
            when_idle: desktop(&mut from)?,
            python_package: assets::python_package(),
            join: None,
            temporary: None,
            exe: PathBuf::new(),
            respawn_args: Vec::new(),
        };
        Ok(Self { home, config, sharing, shown: from.finish()? })
    }

    /// The first port for connections from other nodes.
    pub(crate) fn port(&self) -> u16 {
        self.config.listen.first().map_or(P2P_PORT, SocketAddr::port)
    }
}

/// The settings that open a node to other people: its services, its page for the lab, and the users of this machine.
fn sharing(from: &mut SettingSources<'_>, gateway: SocketAddr) -> Result<Sharing, ClientError> {
    let [gateway_cert, gateway_key, page_cert, page_key, names] =
        ["gateway_cert", "gateway_key", "page_cert", "page_key", "page_names"]
            .map(|key| from.in_file(key).unwrap_or_default());
    let page = |text: &str| {
        let certificate = parsers::certificate("page", page_cert.first(), page_key.first())?;
        let (name, tool_domain) = (parsers::page_name(&names, false)?, parsers::page_name(&names, true)?);
        Ok(LabConfig { addr: address(text, Ipv4Addr::UNSPECIFIED.into())?, certificate, name, tool_domain })
    };
    let gateway = from.value("gateway", |text| address(text, gateway.ip()), gateway)?;
    let has_tls = from.value("gateway_tls", yes_or_no, true)?;
    let tls = has_tls.then(|| parsers::certificate("gateway", gateway_cert.first(), gateway_key.first()));
    let users = |users: &Users| if users.is_empty() { "the owner".to_owned() } else { users.to_string() };
    Ok(Sharing {
        gateway: Some(gateway),
        gateway_tls: tls
            .transpose()
            .map_err(|why| ClientError::usage("gateway_tls in config.toml cannot be used", why))?,
        lab: from.optional("page", page, |page| page.addr.to_string(), "off")?,
        users: from.shown_as("users", str::parse, Users::default(), users)?,
        socket: from.value("socket", parsers::socket, SHARED_SOCKET.to_owned())?.into(),
    })
}

/// The labels of the owner, and those that say what jobs without GPUs leave for each free GPU.
fn labels(from: &mut SettingSources<'_>) -> Result<std::collections::BTreeMap<String, String>, ClientError> {
    let zero_or_cpus = |it: &str| if it.trim() == "0" { Ok(0) } else { values::offered_cpus(it) };
    let zero_or_size = |it: &str| if it.trim() == "0" { Ok(proto::ByteSize(0)) } else { values::memory(it) };
    let cpus = from.optional("cpus_per_gpu", zero_or_cpus, |&milli| cpus_text(milli), "automatic")?;
    let memory = from.optional("memory_per_gpu", zero_or_size, text, "automatic")?;
    let kept = [(CPUS_PER_GPU_LABEL, cpus.map(u64::from)), (MEMORY_PER_GPU_LABEL, memory.map(|size| size.0))];
    let kept = kept.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?.to_string())));
    let label = |(key, value): &values::Pair| format!("{key}={value}");
    Ok(from.list("labels", values::label, Vec::new(), label)?.into_iter().chain(kept).collect())
}

fn patience(from: &mut SettingSources<'_>) -> Result<OutageWaits, ClientError> {
    let usual = OutageWaits::default();
    Ok(OutageWaits {
        lost_after: from.shown_as("lost_after", values::duration, usual.lost_after, time)?,
        restart_grace: from.shown_as("restart_grace", values::duration, usual.restart_grace, time)?,
    })
}

/// The settings of a node on a desktop, whose owner comes first.
fn desktop(from: &mut SettingSources<'_>) -> Result<Option<WhenIdle>, ClientError> {
    let idle_after = from.optional("when_idle", values::duration, time, "off")?;
    let move_after = from.shown_as("move_after", values::duration, MOVE_AFTER, time)?;
    let own = vec![name_of(rustix::process::getuid().as_raw())];
    let owners = from.shown_as("owner", parsers::owners, own, |all| joined(all))?;
    Ok(idle_after.map(|idle_after| WhenIdle { policy: Policy { idle_after, move_after }, owners }))
}

fn text(value: &impl fmt::Display) -> String {
    value.to_string()
}

fn time(time: &Duration) -> String {
    exact(*time)
}

fn joined(values: &[impl fmt::Display]) -> String {
    values.iter().map(text).collect::<Vec<_>>().join(",")
}

/// The name from the last start. Without this, a node that was started once with `--name` would change its name.
fn last_name(home: &Path) -> Option<String> {
    let text = std::fs::read_to_string(Home::new(home).last_name()).ok()?;
    check_name(text.trim()).ok()
}

pub(crate) fn host_name() -> String {
    let uname = rustix::system::uname();
    let host = uname.nodename().to_string_lossy();
    let short = host.split('.').next().unwrap_or_default();
    check_name(short).unwrap_or_else(|_| "node".to_owned())
}

fn cpus_text(milli: u32) -> String {
    (f64::from(milli) / 1_000.0).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use cli::settings::home;
    use fixtures::attack::attack_lenient;

    fn none(_: &str) -> Option<String> {
        None
    }

    fn settings(dir: &Path, args: &StartArgs, variables: Variables<'_>) -> Result<Settings, ClientError> {
        Settings::read(home(Some(dir), variables).unwrap(), args, variables)
    }

    #[test]
    fn precedence_is_option_variable_file_default() {
        let dir = tempfile::tempdir().unwrap();
        let cpus = |args: &StartArgs, variables: Variables<'_>| {
            let all = settings(dir.path(), args, variables).unwrap();
            (all.config.cpu_milli_max, all.shown.into_iter().find(|it| it.name == "cpus").unwrap().origin)
        };
        let variables = |name: &str| (name == "FNODE_CPUS").then(|| "3".to_owned());
        let flag = StartArgs { cpus: Some(4_000), ..StartArgs::default() };
        let plain = StartArgs::default();
        assert_eq!(cpus(&plain, &none), (None, "default".to_owned()));
        let file = dir.path().join("config.toml");
        std::fs::write(&file, "cpus = 2.5\nlisten = [0, \"[::1]:7\"]\n[labels]\nrack = \"b\"\n").unwrap();
        assert_eq!(cpus(&plain, &none), (Some(2_500), file.display().to_string()));
        assert_eq!(cpus(&plain, &variables), (Some(3_000), "FNODE_CPUS".to_owned()));
        assert_eq!(cpus(&flag, &variables), (Some(4_000), "--cpus".to_owned()));
        let all = settings(dir.path(), &plain, &none).unwrap();
        assert_eq!(all.config.listen, ["0.0.0.0:0".parse().unwrap(), "[::1]:7".parse().unwrap()]);
        assert_eq!(all.config.labels["rack"], "b");
    }

    #[test]
    fn an_invalid_value_is_reported_with_its_source() {
        let dir = tempfile::tempdir().unwrap();
        let refuse = |args: &StartArgs, variables: Variables<'_>| {
            settings(dir.path(), args, variables).err().expect("refused").to_string()
        };
        let bad = |name: &str| (name == "FNODE_MEMORY").then(|| "lots".to_owned());
        assert!(refuse(&StartArgs::default(), &bad).starts_with("FNODE_MEMORY=lots cannot be used; not a size"));
        let args = StartArgs { api: Some("here".to_owned()), ..StartArgs::default() };
        assert!(refuse(&args, &none).starts_with("--api cannot be used; \"here\" is not an address"));
        std::fs::write(dir.path().join("config.toml"), "name = \"x\"\nspeed = 9\n").unwrap();
        let line = refuse(&StartArgs::default(), &none);
        assert!(line.contains("config.toml line 2: unknown field `speed`"), "{line}");
        std::fs::write(dir.path().join("config.toml"), "name = \"a b\"\n").unwrap();
        assert!(refuse(&StartArgs::default(), &none).contains("config.toml cannot be used; a node's name"));
    }

    #[test]
    fn an_invalid_file_is_refused_in_one_line() {
        let text = "name = \"atlas\"\nlisten = [4680, \"0.0.0.0:4681\"]\napi = 4682\nmdns = false\ncpus = 2.5\n\
                    memory = \"4GiB\"\ngpus = 1\n[labels]\nrack = \"b\"\n";
        let dir = tempfile::tempdir().unwrap();
        attack_lenient("config.toml", text.as_bytes(), 40, |bytes| {
            std::fs::write(dir.path().join("config.toml"), bytes).unwrap();
            match settings(dir.path(), &StartArgs::default(), &none) {
                Ok(_) => true,
                Err(error) => {
                    let line = error.to_string();
                    assert!(line.contains("config.toml") && !line.contains('\n'), "{line:?}");
                    false
                }
            }
        });
    }
}
