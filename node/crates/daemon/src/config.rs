//! The configuration of a daemon. All values are already validated. The command line reads them from flags, variables
//! and the configuration file.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

use proto::ByteSize;
use proto::model::labels::{CONDA_LABEL, SHARING_LABEL};
use rules::spreading::snapshotting::SnapshotRules;

use crate::archive::Places;
use crate::cache::trust::CacheTrust;
use crate::cleanup::Retention;
use crate::jobs::accounts::JobUsers;
use crate::jobs::containers::ContainerConfig;
use local::home::Home;

/// Default port for connections between nodes.
pub const P2P_PORT: u16 = 4680;
/// Default port of the HTTP API on the loopback interface.
pub const API_PORT: u16 = 4681;

/// The configuration of a daemon.
#[derive(Clone, Debug, smart_default::SmartDefault)]
pub struct Config {
    /// The data directory.
    #[default(Home::new(".".as_ref()))]
    pub home: Home,
    /// The name of the node for users. The default is the host name.
    pub name: String,
    /// The ticket of a cluster to join.
    pub join: Option<proto::cluster::ticket::Ticket>,
    /// Addresses at which other nodes can connect. Port 0 stands for any free port. Empty if the node only dials out.
    pub listen: Vec<SocketAddr>,
    /// Addresses that other nodes try in addition to those of the network interfaces.
    pub advertise: Vec<net::AdvertisedAddr>,
    /// Address of the HTTP API. It must be a loopback address. Port 0 stands for any free port.
    #[default(SocketAddr::from(([127, 0, 0, 1], 0)))]
    pub api: SocketAddr,
    /// Whether to search for peers in the local network with mDNS.
    pub mdns: bool,
    /// Labels that describe the node. Jobs can require them.
    pub labels: BTreeMap<String, String>,
    /// Maximum CPU capacity that jobs can use, in thousandths of a CPU. `None` for all CPUs.
    pub cpu_milli_max: Option<u32>,
    /// Maximum memory that jobs can use. `None` for all memory.
    pub memory_max: Option<ByteSize>,
    /// Maximum number of GPUs that jobs can use. `None` for all GPUs.
    pub gpus_max: Option<u32>,
    /// When files of finished jobs are removed automatically.
    pub retention: Retention,
    pub keeper: crate::keeper::KeeperConfig,
    /// Maximum bytes per second at which second copies of files are fetched. Files that a job or a user waits for are
    /// not limited.
    pub copy_rate: Option<ByteSize>,
    /// Maximum size of the files of one running job. `None` for no limit.
    pub job_disk_max: Option<ByteSize>,
    /// A directory on a file system of the lab, in which the ranks of a job can share their files.
    pub shared_directory: Option<PathBuf>,
    /// What happens with jobs that do not use their GPUs.
    pub idle_gpus: proto::model::gpus::idle::IdleGpuRules,
    /// Whether a GPU with half of its memory in use counts as taken, even if its driver lists no process.
    pub checks_gpu_memory: bool,
    /// Variables for all jobs on this node.
    pub job_variables: BTreeMap<String, String>,
    /// Object stores to which this node writes.
    pub places: Places,
    /// When snapshots of the log are made, and how long the log entries that they contain are kept.
    pub snapshot_rules: SnapshotRules,
    pub patience: rules::cluster::patience::OutageWaits,
    /// As which users jobs run if the daemon runs as root.
    pub job_users: JobUsers,
    /// Which users' cached results the programs on this node may load.
    pub cache_trust: CacheTrust,
    /// If set, the owner of this machine comes first.
    pub when_idle: Option<crate::desktop::WhenIdle>,
    /// If set, the node will leave, and its disk never counts as a copy.
    pub temporary: Option<crate::temporary::TemporaryConfig>,
    /// Which container engines may be used.
    pub containers: ContainerConfig,
    /// The package `foundations`, which every job can import.
    pub python_package: local::EmbeddedFiles,
    /// Path of this program, which is also used to start the runner.
    pub exe: PathBuf,
    /// Arguments with which the runner restarts this daemon after a crash.
    pub respawn_args: Vec<String>,
}

impl Config {
    /// The labels of the owner, and those that say what this node can do.
    pub(crate) fn all_labels(&self) -> BTreeMap<String, String> {
        let can_share =
            self.shared_directory.is_some() || (exec::share::check_tools().is_ok() && exec::runner::can_hide_files());
        let tools = [exec::environment::find_conda().map(|_| CONDA_LABEL), can_share.then_some(SHARING_LABEL)];
        let tools = tools.into_iter().flatten().map(|label| (label.to_owned(), String::new()));
        let labels = self.labels.clone().into_iter().chain(proto::model::protocol::node_labels()).chain(tools);
        labels.chain(self.temporary.iter().flat_map(|temporary| temporary.labels())).collect()
    }

    /// A configuration for a separate node in `home`. It listens on any free loopback port, does not use mDNS, and
    /// offers no GPUs. All other values are the defaults. Programs that embed a node start with this.
    #[must_use]
    pub fn on_loopback(home: Home, name: &str, exe: PathBuf) -> Self {
        let (defaults, name) = (Self::default(), name.to_owned());
        Self { home, name, listen: vec![defaults.api], gpus_max: Some(0), job_users: JobUsers::Node, exe, ..defaults }
    }
}
