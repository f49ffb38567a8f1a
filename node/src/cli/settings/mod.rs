//! Reads the configuration of a node. A setting comes from its option, or else from its `FNODE_*` variable, or else
//! from `config.toml` in the data directory, or else it has its default. [`Settings::read`] collects the values with
//! their sources. [`Settings::into_config`] creates the configuration of the daemon. The path of the data directory
//! is determined first.

mod desktop;
mod idle_gpus;
mod network;
mod sharing;
mod storage;
mod this_machine;

mod containers;
mod job_variables;

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use proto::ByteSize;
use proto::snapshotting::SnapshotRules;
use proto::ticket::Ticket;
use serde::Deserialize;

use super::args::StartArgs;
use super::error::CliError;
use super::output::say;
use super::{text_file, values};
use crate::data_directory::default_in;
use api::duration::UNCLEAR_UNIT;
use api::node::SettingInfo;
use daemon::jobs::containers::ContainerConfig;
use daemon::{COPY_RATE_MIN, CacheTrust, Config, Home, JobUsers, P2P_PORT, Places};
use exec::container::EngineKind;
use objects::Place;
use server::{LabConfig, Sharing, Users, default_gateway};

/// Path of the socket of a node that serves several users of this machine. The daemon opens this socket, and commands
/// connect to it first.
pub(crate) const SOCKET_VARIABLE: &str = "FNODE_SOCKET";
/// The values of `jobs_as`.
const JOB_USERS: [(&str, JobUsers); 3] =
    [("submitter", JobUsers::Submitter), ("unprivileged", JobUsers::Unprivileged), ("node", JobUsers::Node)];
/// Maximum length of the name of a node, in bytes.
const NAME_MAX: usize = 63;

/// The source of a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SettingOrigin {
    Flag(&'static str),
    Variable(&'static str),
    File(PathBuf),
    Default,
}

/// A value and its source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Setting<T> {
    pub(crate) value: T,
    pub(crate) origin: SettingOrigin,
}

/// All settings of a daemon.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) home: Setting<PathBuf>,
    pub(crate) name: Setting<String>,
    listen: Setting<Vec<SocketAddr>>,
    api: Setting<SocketAddr>,
    gateway: Setting<SocketAddr>,
    network: network::NetworkSettings,
    mdns: Setting<bool>,
    cpus: Setting<Option<u32>>,
    memory: Setting<Option<ByteSize>>,
    gpus: Setting<Option<u32>>,
    labels: Setting<BTreeMap<String, String>>,
    storage: storage::StorageSettings,
    page: Setting<Option<LabConfig>>,
    job_disk_max: Setting<Option<ByteSize>>,
    env: Setting<BTreeMap<String, String>>,
    copy_rate: Setting<Option<ByteSize>>,
    archive: Setting<Option<Place>>,
    cache_store: Setting<Option<Place>>,
    log_snapshot_every: Setting<u64>,
    log_horizon: Setting<Duration>,
    jobs_as: Setting<JobUsers>,
    containers: Setting<Vec<EngineKind>>,
    container_mounts: Setting<Vec<PathBuf>>,
    cache_trust: Setting<CacheTrust>,
    users: Setting<Users>,
    socket: Setting<PathBuf>,
    desktop: desktop::DesktopSettings,
    idle_gpus: idle_gpus::IdleGpuSettings,
}

/// The content of `config.toml`.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct ConfigFile {
    name: Option<String>,
    listen: Option<OneOrMore>,
    api: Option<OneOrMore>,
    gateway: Option<toml::Value>,
    gateway_tls: Option<bool>,
    gateway_cert: Option<PathBuf>,
    gateway_key: Option<PathBuf>,
    advertise: Option<OneOrMore>,
    dial_only: Option<bool>,
    mdns: Option<bool>,
    cpus: Option<toml::Value>,
    memory: Option<toml::Value>,
    gpus: Option<toml::Value>,
    labels: Option<BTreeMap<String, String>>,
    copies: Option<toml::Value>,
    repair_after: Option<toml::Value>,
    retention: Option<toml::Value>,
    blobs_max: Option<toml::Value>,
    cache_max: Option<toml::Value>,
    page: Option<toml::Value>,
    page_cert: Option<PathBuf>,
    page_key: Option<PathBuf>,
    page_names: Option<Vec<String>>,
    job_disk_max: Option<toml::Value>,
    gpu_idle_warn: Option<toml::Value>,
    gpu_idle_stop: Option<toml::Value>,
    env: Option<BTreeMap<String, toml::Value>>,
    copy_rate: Option<toml::Value>,
    archive: Option<String>,
    cache_store: Option<String>,
    log_snapshot_every: Option<u64>,
    log_horizon: Option<toml::Value>,
    jobs_as: Option<String>,
    containers: Option<String>,
    container_mounts: Option<Vec<String>>,
    cache_trust: Option<OneOrMore>,
    users: Option<Vec<String>>,
    socket: Option<PathBuf>,
    when_idle: Option<toml::Value>,
    move_after: Option<toml::Value>,
    owner: Option<OneOrMore>,
}

/// `4680`, `"0.0.0.0:4680"` or a list of them.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
enum OneOrMore {
    Port(u16),
    One(String),
    Many(Vec<OneOrMore>),
}

/// The environment variables of the process. Tests use their own.
pub(crate) type Variables<'a> = &'a dyn Fn(&str) -> Option<String>;

impl fmt::Display for SettingOrigin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Flag(name) => write!(f, "{name}"),
            Self::Variable(name) => write!(f, "{name}"),
            Self::File(path) => write!(f, "{}", path.display()),
            Self::Default => write!(f, "default"),
        }
    }
}

/// The data directory: the value of `--home`, or else `FNODE_HOME`, or else this machine's in the home of the user.
pub(crate) fn home(flag: Option<&Path>, variables: Variables<'_>) -> Result<Setting<PathBuf>, CliError> {
    let (value, origin) = match (flag, variables("FNODE_HOME"), variables("HOME")) {
        (Some(dir), _, _) => (dir.to_owned(), SettingOrigin::Flag("--home")),
        (None, Some(dir), _) if !dir.is_empty() => (PathBuf::from(dir), SettingOrigin::Variable("FNODE_HOME")),
        (None, _, Some(home)) if !home.is_empty() => (default_in(Path::new(&home)), SettingOrigin::Default),
        _ => {
            return Err(CliError::usage(
                "there is no data directory, because HOME is not set",
                "choose a directory with --home DIR",
            ));
        }
    };
    if value.as_os_str().is_empty() {
        return Err(CliError::usage("--home is empty", "write the path of a directory"));
    }
    let value = std::path::absolute(&value).unwrap_or(value);
    Ok(Setting { value, origin })
}

impl Settings {
    /// Reads all settings. `args` are the options of `fnode start`. They are empty for `fnode config show`.
    pub(crate) fn read(home: Setting<PathBuf>, args: &StartArgs, variables: Variables<'_>) -> Result<Self, CliError> {
        let path = Home::new(&home.value).config();
        let mut file = read_file(&path)?;
        let source = SettingSources { path, variables };
        let desktop = desktop::DesktopSettings::read(&source, args, &mut file)?;
        let idle_gpus = idle_gpus::IdleGpuSettings::read(&source, &mut file)?;
        let storage = storage::StorageSettings::read(&source, args, &mut file)?;
        let network = network::NetworkSettings::read(&source, args, &mut file)?;
        let (listen, api) = (source.listen(args, file.listen)?, source.api(args, file.api)?);
        let [archive, cache_store] = source.places(args, [file.archive, file.cache_store])?;
        let (users, socket) = source.sharing(args, file.users, file.socket)?;
        Ok(Self {
            name: source.pick(
                "name",
                args.name.as_deref().map(check_name),
                ("--name", "FNODE_NAME"),
                check_name,
                file.name.map(|name| check_name(&name)),
                || last_name(&home.value).unwrap_or_else(host_name),
            )?,
            gateway: source.gateway(args, file.gateway, default_gateway(&listen.value, api.value))?,
            listen,
            api,
            network,
            mdns: source.pick(
                "mdns",
                args.no_mdns.then_some(Ok(false)),
                ("--no-mdns", "FNODE_MDNS"),
                yes_or_no,
                file.mdns.map(Ok),
                || true,
            )?,
            cpus: source.cap("cpus", args.cpus, ("--cpus", "FNODE_CPUS"), values::cpus, file.cpus)?,
            memory: source.cap("memory", args.memory, ("--memory", "FNODE_MEMORY"), values::memory, file.memory)?,
            gpus: source.cap("gpus", args.gpus, ("--gpus", "FNODE_GPUS"), values::gpus, file.gpus)?,
            labels: source.labels(args, file.labels)?,
            storage,
            page: source.page(file.page, file.page_cert, file.page_key, file.page_names)?,
            job_disk_max: source.cap(
                "job_disk_max",
                None,
                ("", "FNODE_JOB_DISK_MAX"),
                values::size,
                file.job_disk_max,
            )?,
            env: source.job_variables(file.env)?,
            copy_rate: source.copy_rate(file.copy_rate)?,
            archive,
            cache_store,
            log_snapshot_every: source.log_snapshot_every(file.log_snapshot_every)?,
            log_horizon: source.log_horizon(file.log_horizon)?,
            jobs_as: source.jobs_as(file.jobs_as)?,
            containers: source.containers(file.containers)?,
            container_mounts: source.container_mounts(file.container_mounts)?,
            cache_trust: source.cache_trust(file.cache_trust, &users.value)?,
            users,
            socket,
            desktop,
            idle_gpus,
            home,
        })
    }

    /// The configuration of the daemon. `respawn` are the arguments with which the runner restarts it.
    pub(crate) fn into_config(self, join: Option<Ticket>, exe: PathBuf, respawn: Vec<String>) -> Config {
        Config {
            home: Home::new(&self.home.value),
            name: self.name.value,
            join,
            listen: if self.network.dial_only.value { Vec::new() } else { self.listen.value },
            advertise: self.network.advertise.value,
            api: self.api.value,
            mdns: self.mdns.value,
            labels: self.labels.value,
            cpu_milli_max: self.cpus.value,
            memory_max: self.memory.value,
            gpus_max: self.gpus.value,
            retention: self.storage.retention(),
            keeper: self.storage.keeper(),
            job_disk_max: self.job_disk_max.value,
            job_variables: self.env.value,
            copy_rate: self.copy_rate.value,
            places: Places { archive: self.archive.value, cache: self.cache_store.value },
            job_users: self.jobs_as.value,
            containers: ContainerConfig { engines: self.containers.value, mounts: self.container_mounts.value },
            cache_trust: self.cache_trust.value,
            snapshot_rules: SnapshotRules { every: self.log_snapshot_every.value, horizon: self.log_horizon.value },
            when_idle: self.desktop.into_config(),
            temporary: None,
            idle_gpus: self.idle_gpus.into_config(),
            exe,
            respawn_args: respawn,
        }
    }

    /// Access for other users of this machine.
    pub(crate) fn sharing(&self) -> Sharing {
        let (lab, gateway) = (self.page.value.clone(), Some(self.gateway.value));
        let gateway_tls = self.network.gateway_tls.value.clone();
        Sharing { users: self.users.value.clone(), socket: self.socket.value.clone(), lab, gateway, gateway_tls }
    }

    /// The first port for connections from other nodes.
    pub(crate) fn port(&self) -> u16 {
        self.listen.value.first().map_or(P2P_PORT, SocketAddr::port)
    }

    /// Every setting with its source.
    pub(crate) fn shown(&self) -> Vec<SettingInfo> {
        let all = || "all".to_owned();
        let never = || "no limit".to_owned();
        let joined = |addrs: &[SocketAddr]| addrs.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
        let labels: Vec<String> = self.labels.value.iter().map(|(key, value)| format!("{key}={value}")).collect();
        let users = match &self.users.value {
            users if users.is_empty() => "the owner".to_owned(),
            users => users.to_string(),
        };
        let settings = [
            shown("home", self.home.value.display().to_string(), &self.home.origin),
            shown("name", self.name.value.clone(), &self.name.origin),
            shown("listen", joined(&self.listen.value), &self.listen.origin),
            shown("api", self.api.value.to_string(), &self.api.origin),
            shown("gateway", self.gateway.value.to_string(), &self.gateway.origin),
            shown("mdns", self.mdns.value.to_string(), &self.mdns.origin),
            shown(
                "cpus",
                self.cpus.value.map_or_else(all, |milli| (f64::from(milli) / 1_000.0).to_string()),
                &self.cpus.origin,
            ),
            shown("memory", self.memory.value.map_or_else(all, |memory| memory.to_string()), &self.memory.origin),
            shown("gpus", self.gpus.value.map_or_else(all, |gpus| gpus.to_string()), &self.gpus.origin),
            shown("labels", labels.join(","), &self.labels.origin),
            shown(
                "job_disk_max",
                self.job_disk_max.value.map_or_else(never, |max| max.to_string()),
                &self.job_disk_max.origin,
            ),
            shown("page", self.page.value.as_ref().map_or("off".into(), |it| it.addr.to_string()), &self.page.origin),
            shown("env", job_variables::names(&self.env.value), &self.env.origin),
            shown("copy_rate", self.copy_rate.value.map_or_else(never, |max| max.to_string()), &self.copy_rate.origin),
            shown("archive", place(&self.archive.value), &self.archive.origin),
            shown("cache_store", place(&self.cache_store.value), &self.cache_store.origin),
            shown("log_snapshot_every", self.log_snapshot_every.value.to_string(), &self.log_snapshot_every.origin),
            shown("jobs_as", job_users_name(self.jobs_as.value).to_owned(), &self.jobs_as.origin),
            shown("containers", containers::name(&self.containers.value), &self.containers.origin),
            shown("container_mounts", containers::list(&self.container_mounts.value), &self.container_mounts.origin),
            shown("cache_trust", self.cache_trust.value.to_string(), &self.cache_trust.origin),
            shown("log_horizon", crate::cli::output::time::exact(self.log_horizon.value), &self.log_horizon.origin),
            shown("users", users, &self.users.origin),
            shown("socket", self.socket.value.display().to_string(), &self.socket.origin),
        ];
        settings
            .into_iter()
            .chain(self.storage.shown())
            .chain(self.network.shown())
            .chain(self.idle_gpus.shown())
            .chain(self.desktop.shown())
            .collect()
    }
}

fn job_users_name(users: JobUsers) -> &'static str {
    JOB_USERS.iter().find(|(_, known)| *known == users).map_or("", |(name, _)| name)
}

fn place(place: &Option<Place>) -> String {
    place.as_ref().map_or_else(|| "this cluster".to_owned(), Place::to_string)
}

fn shown(name: &str, value: String, origin: &SettingOrigin) -> SettingInfo {
    SettingInfo { name: name.to_owned(), value, origin: origin.to_string(), after_restart: None }
}

/// The sources of settings that have no option.
struct SettingSources<'a> {
    path: PathBuf,
    variables: Variables<'a>,
}

impl SettingSources<'_> {
    /// Labels of this node.
    fn labels(
        &self,
        args: &StartArgs,
        in_file: Option<BTreeMap<String, String>>,
    ) -> Result<Setting<BTreeMap<String, String>>, CliError> {
        let flag = (!args.labels.is_empty()).then(|| Ok(args.labels.iter().cloned().collect()));
        let parse = |text: &str| text.split(',').map(values::label).collect();
        let checked = |labels: BTreeMap<String, String>| {
            labels.iter().map(|(key, value)| values::label(&format!("{key}={value}"))).collect()
        };
        self.pick("labels", flag, ("--label", "FNODE_LABELS"), parse, in_file.map(checked), BTreeMap::new)
    }

    /// Number of entries after which a snapshot of the log is created. There is no option, because this setting
    /// rarely changes.
    fn log_snapshot_every(&self, in_file: Option<u64>) -> Result<Setting<u64>, CliError> {
        let check = |every: u64| if every > 0 { Ok(every) } else { Err("write a number above 0".to_owned()) };
        let parse = |text: &str| check(text.parse().unwrap_or(0));
        let names = ("", "FNODE_LOG_SNAPSHOT_EVERY");
        let default = || SnapshotRules::default().every;
        self.pick("log_snapshot_every", None, names, parse, in_file.map(check), default)
    }

    /// Time for which entries are kept after they are part of a snapshot.
    fn log_horizon(&self, in_file: Option<toml::Value>) -> Result<Setting<Duration>, CliError> {
        let in_file = in_file.map(|value| values::retention(&plain(&value)));
        let default = || SnapshotRules::default().horizon;
        self.pick("log_horizon", None, ("", "FNODE_LOG_HORIZON"), values::retention, in_file, default)
    }

    /// The user as whom jobs run, if the node runs as root.
    fn jobs_as(&self, in_file: Option<String>) -> Result<Setting<JobUsers>, CliError> {
        let parse = |text: &str| {
            let found = JOB_USERS.iter().find(|(name, _)| *name == text).map(|(_, users)| *users);
            found.ok_or_else(|| "write submitter, unprivileged or node".to_owned())
        };
        let in_file = in_file.map(|text| parse(&text));
        self.pick("jobs_as", None, ("", "FNODE_JOBS_AS"), parse, in_file, JobUsers::default)
    }

    /// The users whose cached results programs may load. If other users of the machine have access, the default is
    /// stricter, because these users need not trust each other.
    fn cache_trust(&self, in_file: Option<OneOrMore>, users: &Users) -> Result<Setting<CacheTrust>, CliError> {
        let in_file = in_file.map(|names| names.texts().join(",").parse());
        let default = || if users.is_empty() { CacheTrust::Everyone } else { CacheTrust::SameUser };
        self.pick("cache_trust", None, ("", "FNODE_CACHE_TRUST"), str::parse, in_file, default)
    }

    /// Maximum number of bytes per second for copies in the background.
    fn copy_rate(&self, in_file: Option<toml::Value>) -> Result<Setting<Option<ByteSize>>, CliError> {
        self.cap("copy_rate", None, ("", "FNODE_COPY_RATE"), |text| values::rate(text, COPY_RATE_MIN), in_file)
    }

    /// A limit for the resources or files of the node. `None`: no limit.
    fn cap<T>(
        &self,
        key: &str,
        flag: Option<T>,
        names: (&'static str, &'static str),
        parse: impl Fn(&str) -> Result<T, String>,
        in_file: Option<toml::Value>,
    ) -> Result<Setting<Option<T>>, CliError> {
        self.cap_with(key, flag.map(Ok), names, parse, in_file)
    }

    fn cap_with<T>(
        &self,
        key: &str,
        flag: Option<Result<T, String>>,
        names: (&'static str, &'static str),
        parse: impl Fn(&str) -> Result<T, String>,
        in_file: Option<toml::Value>,
    ) -> Result<Setting<Option<T>>, CliError> {
        let some = |text: &str| parse(text).map(Some);
        let in_file = in_file.map(|value| some(&plain(&value)));
        self.pick(key, flag.map(|flag| flag.map(Some)), names, some, in_file, || None)
    }

    /// The object stores that the node writes to.
    fn places(&self, args: &StartArgs, files: [Option<String>; 2]) -> Result<[Setting<Option<Place>>; 2], CliError> {
        let [archive, cache_store] = files;
        let some = |text: &str| Place::parse(text).map(Some);
        let pick = |key, flag: &Option<String>, names, in_file: Option<String>| {
            self.pick(key, flag.as_deref().map(some), names, some, in_file.map(|text| some(&text)), || None)
        };
        Ok([
            pick("archive", &args.archive, ("--archive", "FNODE_ARCHIVE"), archive)?,
            pick("cache_store", &args.cache_store, ("--cache-store", "FNODE_CACHE_STORE"), cache_store)?,
        ])
    }

    /// Returns the first value that exists, in the order of precedence. If its unit is unclear, the default counts:
    /// earlier releases started with such a value, and a guess could delete files.
    fn pick<T>(
        &self,
        key: &str,
        flag: Option<Result<T, String>>,
        (flag_name, variable): (&'static str, &'static str),
        parse: impl Fn(&str) -> Result<T, String>,
        in_file: Option<Result<T, String>>,
        default: impl FnOnce() -> T,
    ) -> Result<Setting<T>, CliError> {
        let text = (self.variables)(variable).filter(|text| !text.is_empty());
        let (value, origin, whose) = match (flag, text, in_file) {
            (Some(value), ..) => (value, SettingOrigin::Flag(flag_name), flag_name.to_owned()),
            (_, Some(text), _) => (parse(&text), SettingOrigin::Variable(variable), format!("{variable}={text}")),
            (.., Some(value)) => {
                (value, SettingOrigin::File(self.path.clone()), format!("{key} in {}", self.path.display()))
            }
            _ => return Ok(Setting { value: default(), origin: SettingOrigin::Default }),
        };
        // Without these limits, nothing is removed.
        let is_limit = ["retention", "blobs_max", "cache_max"].contains(&key);
        match value {
            Ok(value) => Ok(Setting { value, origin }),
            Err(why) if why.starts_with(UNCLEAR_UNIT) || (is_limit && matches!(origin, SettingOrigin::File(_))) => {
                say(&format!("fnode: warning: {whose} is ignored: {why}"));
                Ok(Setting { value: default(), origin: SettingOrigin::Default })
            }
            Err(why) => Err(CliError::usage(format!("{whose} cannot be used"), why)),
        }
    }
}

fn read_file(path: &Path) -> Result<ConfigFile, CliError> {
    let bytes = match std::fs::read(path) {
        Ok(bytes) => bytes,
        Err(error) if matches!(error.kind(), std::io::ErrorKind::NotFound | std::io::ErrorKind::NotADirectory) => {
            return Ok(ConfigFile::default());
        }
        Err(source) => {
            let remedy = "change its permissions, or start with another --home";
            return Err(CliError::File { verb: "read", path: path.to_owned(), source, remedy });
        }
    };
    let text = text_file::decode(path, &bytes)?;
    if !bytes.contains(&0) && str::from_utf8(&bytes).is_err() {
        say(&format!("fnode: warning: a comment in {} is in another encoding; save it as UTF-8", path.display()));
    }
    toml::from_str(&text).map_err(|error| {
        let line = error.span().map_or(1, |span| text[..span.start].matches('\n').count() + 1);
        let source = text.lines().nth(line - 1).and_then(|source| source.split('#').next()).unwrap_or_default();
        if let Some(cause) = source.chars().find_map(proto::text::look_alike) {
            return CliError::Wrong(format!("{} line {line}: {cause}", path.display()));
        }
        let what = format!("{} line {line}: {}", path.display(), error.message().replace('\n', " "));
        CliError::usage(what, "correct the file; see the settings in docs/reference/settings.md")
    })
}

impl OneOrMore {
    fn texts(&self) -> Vec<String> {
        match self {
            Self::Port(port) => vec![port.to_string()],
            Self::One(text) => vec![text.clone()],
            Self::Many(all) => all.iter().flat_map(Self::texts).collect(),
        }
    }
}

/// A number or a text in the file, as it would be written on the command line.
fn plain(value: &toml::Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

fn yes_or_no(text: &str) -> Result<bool, String> {
    match text {
        "1" | "yes" | "true" | "on" => Ok(true),
        "0" | "no" | "false" | "off" => Ok(false),
        _ => Err("write yes or no".to_owned()),
    }
}

fn check_name(text: &str) -> Result<String, String> {
    let plain = |c: char| c.is_alphanumeric() || matches!(c, '-' | '_' | '.');
    if text.is_empty() || text.len() > NAME_MAX || !text.chars().all(plain) {
        return Err(format!("a node's name has 1 to {NAME_MAX} letters, digits, -, _ and ."));
    }
    Ok(text.to_owned())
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

#[cfg(test)]
mod tests {
    use super::*;
    use fixtures::attack::attack_lenient;

    fn none(_: &str) -> Option<String> {
        None
    }

    fn settings(dir: &Path, args: &StartArgs, variables: Variables<'_>) -> Result<Settings, CliError> {
        Settings::read(home(Some(dir), variables).unwrap(), args, variables)
    }

    #[test]
    fn precedence_is_option_variable_file_default() {
        let dir = tempfile::tempdir().unwrap();
        let cpus = |args: &StartArgs, variables: Variables<'_>| settings(dir.path(), args, variables).unwrap().cpus;
        let variables = |name: &str| (name == "FNODE_CPUS").then(|| "3".to_owned());
        let flag = StartArgs { cpus: Some(4_000), ..StartArgs::default() };
        let plain = StartArgs::default();
        assert_eq!(cpus(&plain, &none), Setting { value: None, origin: SettingOrigin::Default });
        let file = dir.path().join("config.toml");
        std::fs::write(&file, "cpus = 2.5\nlisten = [0, \"[::1]:7\"]\n[labels]\nrack = \"b\"\n").unwrap();
        assert_eq!(cpus(&plain, &none), Setting { value: Some(2_500), origin: SettingOrigin::File(file) });
        assert_eq!(
            cpus(&plain, &variables),
            Setting { value: Some(3_000), origin: SettingOrigin::Variable("FNODE_CPUS") }
        );
        assert_eq!(cpus(&flag, &variables), Setting { value: Some(4_000), origin: SettingOrigin::Flag("--cpus") });
        let all = settings(dir.path(), &plain, &none).unwrap();
        assert_eq!(all.listen.value, ["0.0.0.0:0".parse().unwrap(), "[::1]:7".parse().unwrap()]);
        assert_eq!(all.labels.value["rack"], "b");
    }

    #[test]
    fn an_invalid_value_is_reported_with_its_source() {
        let dir = tempfile::tempdir().unwrap();
        let refuse = |args: &StartArgs, variables: Variables<'_>| {
            settings(dir.path(), args, variables).expect_err("refused").to_string()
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
    fn the_data_directory_is_found() {
        let with = |name: &str| match name {
            "FNODE_HOME" => Some("/a".to_owned()),
            "HOME" => Some("/h".to_owned()),
            _ => None,
        };
        assert_eq!(home(None, &with).unwrap().value, Path::new("/a"));
        assert_eq!(home(Some(Path::new("/b")), &with).unwrap().value, Path::new("/b"));
        let only_home = |name: &str| (name == "HOME").then(|| "/h".to_owned());
        assert_eq!(home(None, &only_home).unwrap().value, Path::new("/h/.fnode"));
        assert!(home(None, &none).is_err());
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
