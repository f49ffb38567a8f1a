//! Starts a node from its configuration: data directory, store, identity, cluster, network, runner and core.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use proto::NodeId;
use proto::cluster::keyring::Keyring;
use proto::cluster::ticket::{Ticket, TicketError};
use proto::history::entry::FIRST_INCARNATION;
use proto::history::entry::Identity as Signer;
use proto::history::record::{Record, RecordKey};
use rules::Core;
use rules::core::Boot;
use rules::temporary::TemporaryInput;
use tokio::sync::{broadcast, mpsc};
use tokio::time::Instant;

use crate::actor::{LoopActor, LoopState};
use crate::archive;
use crate::archive::Archives;
use crate::backup::Backups;
use crate::blob_link::BlobLink;
use crate::cache::single_flight;
use crate::cache::socket;
use crate::cache::{self, Cache};
use crate::cleanup::Cleanup;
use crate::cluster::admission::{Admission, gate};
use crate::cluster::exclusion::{Exclusion, Membership};
use crate::cluster::net_orders::NetOrders;
use crate::cluster::peers::Peers;
use crate::cluster::{Cluster, ClusterError};
use crate::config::Config;
use crate::context::Context;
use crate::context::unix_ms;
use crate::event_loop::EventLoop;
use crate::handle::NodeHandle;
use crate::jobs::accounts::{self, Accounts};
use crate::jobs::clients::tokens::JobTokens;
use crate::jobs::lifecycle::LocalAttempts;
use crate::jobs::tracks::tracking;
use crate::jobs::{Jobs, Programs};
use crate::journals::Journals;
use crate::machine::Machine;
use crate::private::PrivateValues;
use crate::replication::{Replication, mending};
use crate::spawn;
use crate::sweeps::Sweeps;
use blobs::{BlobError, BlobStore};
use exec::client::{RunnerError, RunnerHandle, RunnerLaunch};
use exec::environment::{EnvironmentError, Environments};
use exec::inventory::Caps;
use exec::runner::RunnerFiles;
use local::home::Home;
use net::{self, DialError, IdentityError, Multiaddr, Net, NetConfig, NetError, NetHandle};
use objects::{Credentials, CredentialsError, Objects};
use store::{Recovered, Store, StoreError};

/// Maximum number of commands that wait for the event loop. Callers wait while the queue is full.
const COMMANDS_MAX: usize = 1024;
/// Maximum number of events that a slow receiver can fall behind before it misses some.
const NEWS_MAX: usize = 4096;
/// Maximum time to wait for a response from the addresses in a ticket.
const JOIN_MAX: Duration = Duration::from_secs(15);

/// Maximum time to wait until the port that the node used last is free.
const LAST_PORT_MAX: Duration = Duration::from_secs(1);

/// A running node. It runs until `shutdown` is called on its handle.
pub struct Running {
    pub handle: NodeHandle,
    /// Problems that were found and repaired during the start, one line each.
    pub notices: Vec<String>,
    /// Addresses at which peers can reach the node.
    pub addrs: Vec<Multiaddr>,
    /// Whether this start created a new cluster.
    pub is_new_cluster: bool,
    /// Completes when the node has stopped.
    pub ended: spawn::TaskHandle<()>,
}

/// Why a node could not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data directory cannot be used.
    #[error("cannot use the data directory {dir}: {source}; choose another with --home")]
    Home { dir: PathBuf, source: std::io::Error },
    /// A restore was interrupted. The node would found an empty cluster.
    #[error("a restore has not finished; run fnode restore again, or remove {0} to start without the backup")]
    Restoring(PathBuf),
    /// Other nodes rely on a permanent node staying so, and the other way round.
    #[error("{dir} is the data directory of a {kind} node, and that cannot change; start with another --home")]
    OtherKind { dir: PathBuf, kind: &'static str },
    /// The store cannot be used. The most common reason is another daemon that uses it.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The blob store cannot be used.
    #[error(transparent)]
    Blobs(#[from] BlobError),
    /// The files are on another disk, which cannot be used.
    #[error("{0}")]
    FilesDisk(String),
    /// The node's key cannot be used.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The cluster file cannot be used.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// The ticket cannot be used.
    #[error(transparent)]
    Ticket(#[from] TicketError),
    /// The network could not be started.
    #[error(transparent)]
    Net(#[from] NetError),
    /// The runner could not be started.
    #[error(transparent)]
    Runner(#[from] RunnerError),
    /// The directory for Python environments cannot be used.
    #[error(transparent)]
    Environments(#[from] EnvironmentError),
    /// The file with credentials for object stores cannot be used.
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    /// The node already belongs to another cluster, which has other members.
    #[error("cannot join: {}", other_cluster(theirs, ours, *others))]
    OtherCluster {
        /// Name of the ticket's cluster.
        theirs: String,
        /// Name of this node's cluster.
        ours: String,
        /// Number of other members in this node's cluster.
        others: usize,
    },
    /// All connection attempts to the addresses of the ticket failed.
    #[error("cannot join cluster \"{cluster}\": {reason}")]
    Join {
        /// Name of the ticket's cluster.
        cluster: String,
        /// The error of the first address, which is the best one.
        reason: DialError,
    },
    /// No node responded in time at the addresses of the ticket.
    #[error(
        "cannot join cluster \"{cluster}\": none of its {addrs} addresses answered within {}s; is a member running, and is its port open?",
        JOIN_MAX.as_secs()
    )]
    JoinTimeout {
        /// Name of the ticket's cluster.
        cluster: String,
        /// Number of addresses that were tried.
        addrs: usize,
    },
}

fn other_cluster(theirs: &str, ours: &str, others: usize) -> String {
    if theirs == ours {
        return format!(
            "the ticket is for another cluster with the name \"{ours}\", such as a restored one; to join it, start with an empty data directory (--home)"
        );
    }
    format!(
        "the ticket is for cluster \"{theirs}\", but this node is one of {} in \"{ours}\"; start with another --home, or ask a member of \"{ours}\" for a ticket (fnode invite)",
        others + 1
    )
}

/// Starts a node. It accepts jobs when this function returns.
///
/// # Errors
/// [`StartError`]. A failed first start leaves no identity and no cluster behind.
pub async fn start(config: Config) -> Result<Running, StartError> {
    if config.home.backup_scratch().exists() && !config.home.store().exists() {
        return Err(StartError::Restoring(config.home.backup_scratch()));
    }
    // The release that ran here last must still be able to open the data.
    runner_launch(&config)?.check_version().await?;
    make_home(&config.home)?;
    let (store, recovered) = Store::open(&config.home.store())?;
    if let Err(error) = crate::migration::migrate(&config.home) {
        tracing::warn!(%error, "cannot convert the files of an earlier release");
    }
    // The store is locked now, so no other process can create an identity in this directory.
    let is_fresh = recovered.heads.is_empty() && !config.home.identity().exists();
    let home = config.home.clone();
    let started = begin(config, store.clone(), recovered).await;
    if is_fresh && started.is_err() {
        forget(&home);
    }
    started
}

/// Removes what a failed first start has written. The next start, perhaps with a ticket, is then a first start again.
fn forget(home: &Home) {
    crate::files_disk::release(home);
    for file in [home.identity(), home.cluster()] {
        let _ = std::fs::remove_file(file);
    }
    let _ = std::fs::remove_dir_all(home.store());
    // These calls remove only empty directories.
    for dir in [home.checkpoints(), home.jobs(), home.sdk()] {
        let _ = std::fs::remove_dir(dir);
    }
}

async fn begin(config: Config, store: Store, recovered: Recovered) -> Result<Running, StartError> {
    let keys = net::load_or_create_identity(&config.home.identity())?;
    let me = keys.node_id();
    crate::files_disk::claim(&config.home, me).map_err(StartError::FilesDisk)?;
    // A damaged incarnation file must not lead to a number that was already used. The log contains the last one, too.
    let lived = recovered.heads.keys().filter(|log| log.author == me).map(|log| log.incarnation + 1).max();
    if lived.is_some_and(|next| (next > FIRST_INCARNATION) != config.temporary.is_some()) {
        let kind = if config.temporary.is_some() { "permanent" } else { "temporary" };
        return Err(StartError::OtherKind { dir: config.home.dir().to_owned(), kind });
    }
    let (mut cluster, is_new) = choose_cluster(&config, me, &recovered)?;
    if cluster.keyring.latest().members.is_empty() {
        // Version 0.2 and earlier did not write the members into the cluster file.
        cluster.keyring.add_members(members(&recovered));
    }
    let seed = keys.secret_key();
    let Net { handle: net, events, bulk, failed_dials } =
        net::start(net_config(&config, &cluster, keys, &recovered).await).await?;
    if let Some(ticket) = &config.join {
        join(&net, ticket).await?;
    }
    cluster.save(&config.home.cluster())?;
    let first = unix_ms() + if config.temporary.is_some() { FIRST_INCARNATION } else { 0 };
    let incarnation = store.bump_incarnation(first.max(lived.unwrap_or(0)))?;
    let caps = Caps { cpu_milli: config.cpu_milli_max, memory: config.memory_max, gpus: config.gpus_max };
    let machine = Machine::probe(caps, config.home.dir(), config.all_labels(), config.checks_gpu_memory);
    let until = config.temporary.as_ref().and_then(|temporary| temporary.until_unix_ms);
    machine.set_facts([(crate::temporary::UNTIL_FACT, until.map(|until| until.to_string()))]);
    let blobs = BlobStore::open(&config.home.blobs())?;
    crate::bundle::sync_with_journal(&store, blobs.clone());
    let (news, _) = broadcast::channel(NEWS_MAX);
    let mut notices = recovered.notices.clone();
    let exclusion = config.home.removed().exists().then_some(Exclusion::Removed);
    notices.extend(exclusion.map(|why| why.text(&cluster.name)));
    let accounts = Accounts::new(config.job_users);
    if accounts.are_used() {
        accounts::open_to_jobs(&config.home).map_err(|source| home_error(&config.home, source))?;
    }
    let (commands, command_inbox) = mpsc::channel(COMMANDS_MAX);
    let context = Arc::new(Context {
        home: config.home.clone(),
        me,
        is_temporary: config.temporary.is_some(),
        departure: Default::default(),
        name: config.name.clone(),
        cluster: (cluster.id, cluster.name.clone()),
        blob_link: BlobLink::new(
            blobs.clone(),
            store.clone(),
            net.clone(),
            EventLoop(commands.clone()),
            config.copy_rate,
        ),
        store,
        blobs,
        net,
        news,
        event_loop: EventLoop(commands),
        changes: Default::default(),
        clones: Default::default(),
    });
    // Jobs that do not import the package can run without it.
    let sdk = local::sdk::Unpacked::open(config.python_package.clone(), &config.home.sdk()).map(Arc::new);
    let sdk =
        sdk.map_err(|error| notices.push(format!("jobs cannot import the Python package foundations: {error}"))).ok();
    let containers = crate::jobs::containers::Containers::new(config.containers.clone());
    let (tokens, variables) =
        (JobTokens::new(config.api, &seed), crate::jobs::prepare::inherited::variables(&config.job_variables));
    let variables = crate::jobs::prepare::tools::with_engines(&config.home, variables);
    let shared_directory = config.shared_directory.clone();
    let programs = Programs { exe: config.exe.clone(), sdk, tokens, containers, variables, shared_directory };
    let replication = Arc::new(Replication::new(context.clone(), config.retention.bytes_max));
    let private = Arc::new(PrivateValues::new(context.clone(), replication.clone(), &seed));
    crate::jobs::attempt::masks::remove_orphans(&config.home);
    let archives = Arc::new(open_archives(&config, &context, &replication, Signer::from_seed(seed))?);
    let environments = Environments::open(&config.home.environments(), &config.exe)?;
    let jobs = Arc::new(Jobs::new(
        context.clone(),
        (replication.clone(), private.clone()),
        archives.clone(),
        machine.clone(),
        environments,
        accounts,
        programs,
    ));
    let cache = Cache::open(context.clone(), jobs.clone(), archives.clone(), config.cache_trust.clone());
    let cache = Arc::new(cache.map_err(|source| StartError::Home { dir: config.home.cache(), source })?);
    let (runner, runner_events) = RunnerHandle::connect_or_spawn(runner_launch(&config)?).await?;
    let keeper = Arc::new(crate::keeper::FileKeeper::new(
        jobs.versions.clone(),
        private.clone(),
        config.keeper,
        config.retention.older_than,
    ));
    let node = NodeHandle {
        membership: Arc::new(Membership::new(context.clone(), exclusion)),
        cleanup: Arc::new(Cleanup::new(
            jobs.clone(),
            cache.clone(),
            keeper.clone(),
            config.retention,
            Signer::from_seed(seed),
        )),
        backups: Arc::new(Backups::new(
            context.clone(),
            jobs.versions.clone(),
            private.clone(),
            Signer::from_seed(seed),
        )),
        journals: Arc::new(Journals::new(context.clone())),
        sweeps: Arc::new(Sweeps::new(context.clone(), jobs.clone())),
        counters: Arc::default(),
        policy: Arc::default(),
        runner: runner.clone(),
        keeper,
        replication,
        archives,
        jobs,
        cache,
        context,
    };
    spawn::task(crate::peer_server::serve_bulk(node.clone(), bulk));
    let (done, done_inbox) = mpsc::unbounded_channel();
    let removed = removed_members(&recovered);
    let addrs = node.context.dialable_addrs();
    note_place(&config.home, &config.name, &node.context.net.listen_addrs());
    let core = Core::new(Boot {
        identity: Signer::from_seed(seed),
        incarnation,
        name: config.name.clone(),
        software: env!("CARGO_PKG_VERSION").to_owned(),
        hlc: recovered.hlc(me),
        latest: recovered.latest,
        heads: recovered.heads,
        snapshots: recovered.snapshots,
        floors: recovered.floors,
        snapshot_rules: config.snapshot_rules,
        records: recovered.live.into_iter().chain(node.context.people_records()).collect(),
        groups: recovered.groups,
        capacity: machine.capacity(),
        addrs: addrs.iter().map(ToString::to_string).collect(),
        seed: rand::random(),
    });
    let net_orders = NetOrders::start(node.context.net.clone());
    let lifespan = config.temporary.as_ref().map(|temporary| TemporaryInput::Lifespan(temporary.lifespan()));
    let actor = LoopActor {
        core: core.with_patience(config.patience),
        attempts: LocalAttempts::new(node.jobs.clone(), runner, done),
        machine,
        admission: Admission::new(node.context.clone(), node.membership.clone(), net_orders.clone(), cluster, removed),
        net_orders,
        commands: command_inbox,
        net: events,
        runner: runner_events,
        done: done_inbox,
        reports: mpsc::unbounded_channel(),
        peers: Peers::load(config.home.peers()),
        started: Instant::now(),
        state: LoopState::with_inputs(lifespan.map(rules::Input::Temporary)),
        context: node.context.clone(),
        membership: node.membership.clone(),
        replication: node.replication.clone(),
        archives: node.archives.clone(),
        cache: node.cache.clone(),
        jobs: node.jobs.clone(),
    };
    if let Some(when_idle) = config.when_idle.clone() {
        let runner = actor.attempts.runner().clone();
        crate::desktop::watch(when_idle, node.jobs.clone(), runner, actor.reports.0.clone());
    }
    spawn::task(crate::cluster::reach::watch(node.context.clone(), failed_dials, actor.machine.clone()));
    spawn::task(mending::run(node.replication.clone(), actor.reports.0.clone(), Signer::from_seed(seed)));
    spawn::task(tracking::watch(node.jobs.clone(), actor.reports.0.clone()));
    spawn::task(crate::sweeps::pruning::watch(node.sweeps.clone(), actor.attempts.runner().clone()));
    spawn::task(crate::jobs::running::gpus::watch(
        node.jobs.clone(),
        actor.attempts.runner().clone(),
        config.idle_gpus,
    ));
    let jobs = node.jobs.clone();
    spawn::blocking(move || jobs.warm_runtime_info());
    let ended = spawn::task(actor.run());
    spawn::task(crate::cleanup::run_garbage_collection(node.cleanup.clone()));
    spawn::task(crate::cleanup::erasure::erase_regularly(node.cleanup.clone(), lived.is_some()));
    spawn::task(crate::cleanup::saves::free_dropped_saves(node.cleanup.clone()));
    spawn::task(crate::cleanup::checkpoints::free_replaced_checkpoints(node.cleanup.clone()));
    spawn::task(crate::cleanup::memory::release_free_memory(node.blobs().clone()));
    let listener = socket::open(&config.home.cache_socket(), node.jobs.accounts().are_used());
    match listener.and_then(|listener| link_cache_socket(&config.home).map(|()| listener)) {
        Ok(listener) => drop(spawn::task(socket::serve(node.cache.clone(), listener))),
        Err(error) => notices
            .push(format!("cannot open the cache socket: {error}; results that programs cache stay on this machine")),
    }
    spawn::task(crate::cleanup::job_disk::enforce(node.cleanup.clone(), config.job_disk_max));
    crate::jobs::clients::drafts::recover_all(&node.jobs).await;
    spawn::task(crate::jobs::clients::drafts::publish_when_due(node.jobs.clone()));
    node.keeper.start();
    spawn::task(node.jobs.clone().manage_containers());
    spawn::task(archive::deliver(node.archives.clone()));
    spawn::task(single_flight::keep_renewing(node.cache.clone()));
    spawn::task(cache::adopt(node.cache.clone()));
    Ok(Running { handle: node, notices, addrs, is_new_cluster: is_new, ended })
}

/// Opens the upload queue, and the object stores with the credentials of this node.
fn open_archives(
    config: &Config,
    context: &Arc<Context>,
    replication: &Arc<Replication>,
    signer: Signer,
) -> Result<Archives, StartError> {
    let objects =
        Objects::excluding(Credentials::read(&config.home.storage_env())?, config.home.dir().canonicalize().ok());
    let dir = config.home.archive_queue();
    let archives = Archives::open(context.clone(), replication.clone(), objects, config.places.clone(), signer);
    archives.map_err(|source| StartError::Home { dir, source })
}

fn make_home(home: &Home) -> Result<(), StartError> {
    use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
    let make = |dir: PathBuf| {
        let made = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&dir);
        made.map_err(|source| StartError::Home { dir, source })
    };
    make(home.dir().to_owned())?;
    // The directory may have existed before. Names of secrets and files in it must not be visible to other users.
    let private = std::fs::Permissions::from_mode(0o700);
    let closed = std::fs::set_permissions(home.dir(), private);
    closed.map_err(|source| home_error(home, source))?;
    make(home.run())?;
    make(home.jobs())?;
    make(home.sdk())?;
    make(home.checkpoints())
}

fn home_error(home: &Home, source: std::io::Error) -> StartError {
    StartError::Home { dir: home.dir().to_owned(), source }
}

/// Programs look for the cache socket in the data directory itself. Jobs can see only some directories in it, so the
/// socket is in one of these.
fn link_cache_socket(home: &Home) -> std::io::Result<()> {
    let link = home.cache_socket_link();
    match std::fs::remove_file(&link) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    std::os::unix::fs::symlink("run/cache.sock", link)
}

/// Chooses the cluster of the ticket. Without a ticket, it is the cluster of the last start, or else a new one.
fn choose_cluster(config: &Config, me: NodeId, recovered: &Recovered) -> Result<(Cluster, bool), StartError> {
    let known = Cluster::load(&config.home.cluster())?;
    let Some(ticket) = &config.join else {
        let is_new = known.is_none();
        return Ok((known.unwrap_or_else(|| Cluster::found(&config.name)), is_new));
    };
    ticket.check_not_expired(unix_ms())?;
    let joined = |earlier| {
        let latest = Keyring::with_secret(ticket.secret.clone()).latest().clone();
        Cluster { id: ticket.cluster, name: ticket.cluster_name.clone(), keyring: Keyring::new(latest, earlier) }
    };
    match known {
        Some(known) if known.id == ticket.cluster => {
            // An old ticket of the node's own cluster must not replace a newer secret.
            if known.keyring.secret().number >= ticket.secret.number {
                Ok((known, false))
            } else {
                Ok((joined(vec![known.keyring.secret().clone()]), false))
            }
        }
        Some(known) => {
            let others = members(recovered).filter(|&node| node != me).count();
            if others > 0 {
                return Err(StartError::OtherCluster { theirs: ticket.cluster_name.clone(), ours: known.name, others });
            }
            // A node that was alone in its cluster brings its log along. Its entries are valid in any cluster.
            Ok((joined(Vec::new()), false))
        }
        None => Ok((joined(Vec::new()), false)),
    }
}

fn members(recovered: &Recovered) -> impl Iterator<Item = NodeId> + '_ {
    recovered.live.iter().filter_map(|(key, record)| match (key, record) {
        (RecordKey::Node(node), Record::Node(record)) if !record.removed => Some(*node),
        _ => None,
    })
}

fn removed_members(recovered: &Recovered) -> BTreeSet<NodeId> {
    let removed = recovered.live.iter().filter_map(|(key, record)| match (key, record) {
        (RecordKey::Node(node), Record::Node(record)) if record.removed => Some(*node),
        _ => None,
    });
    removed.collect()
}

async fn net_config(
    config: &Config,
    cluster: &Cluster,
    identity: net::NetIdentity,
    recovered: &Recovered,
) -> NetConfig {
    let mut listen = Vec::with_capacity(config.listen.len());
    for addr in &config.listen {
        listen.push(net::multiaddr_of((addr.ip(), port(&config.home, addr).await).into()));
    }
    NetConfig {
        identity,
        cluster: cluster.id,
        gate: gate(cluster, &removed_members(recovered)),
        listen,
        advertise: config.advertise.clone(),
        mdns: config.mdns,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        protocols: Vec::new(),
    }
}

/// The port to listen on. If the configured port is 0, this is the port of the last start if it is free, else any port.
/// Other members look for this node at its last port if all of them were offline. A connection of another program may
/// block the port for a moment, so this function waits briefly.
async fn port(home: &Home, addr: &std::net::SocketAddr) -> u16 {
    if addr.port() != 0 {
        return addr.port();
    }
    let last = || std::fs::read_to_string(home.last_port()).ok()?.trim().parse::<u16>().ok();
    let Some(last) = last().filter(|&port| port > 0) else { return 0 };
    let deadline = Instant::now() + LAST_PORT_MAX;
    while std::net::TcpListener::bind((addr.ip(), last)).is_err() {
        if Instant::now() >= deadline {
            return 0;
        }
        tokio::time::sleep(LAST_PORT_MAX / 20).await;
    }
    last
}

/// Stores the name and the port for the next start. Errors are ignored: without these files, the node is only harder to
/// find.
fn note_place(home: &Home, name: &str, addrs: &[Multiaddr]) {
    let _ = std::fs::write(home.last_name(), name);
    if let Some(addr) = addrs.iter().find_map(net::socket_of) {
        let _ = std::fs::write(home.last_port(), addr.port().to_string());
    }
}

/// Dials all addresses of the ticket at the same time. One successful connection is enough.
async fn join(net: &NetHandle, ticket: &Ticket) -> Result<(), StartError> {
    let addrs: Vec<Multiaddr> = ticket.addrs.iter().filter_map(|addr| addr.parse().ok()).collect();
    let cluster = ticket.cluster_name.clone();
    let count = addrs.len();
    let mut dials = tokio::task::JoinSet::new();
    for (rank, addr) in addrs.into_iter().enumerate() {
        let net = net.clone();
        dials.spawn(async move { net.dial(addr).await.map_err(|error| (rank, error)) });
    }
    let first = async {
        let mut errors = Vec::new();
        while let Some(dialled) = dials.join_next().await {
            match dialled {
                Ok(Ok(_)) => return Ok(()),
                Ok(Err(error)) => errors.push(error),
                Err(_) => {}
            }
        }
        Err(errors.into_iter().min_by_key(|(rank, _)| *rank).map(|(_, error)| error))
    };
    match tokio::time::timeout(JOIN_MAX, first).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(Some(reason))) => Err(StartError::Join { cluster, reason }),
        Ok(Err(None)) | Err(_) => Err(StartError::JoinTimeout { cluster, addrs: count }),
    }
}

fn runner_launch(config: &Config) -> Result<RunnerLaunch, StartError> {
    let exe = config.exe.clone();
    let daemon: Vec<OsString> = match std::env::var("FNODE_RESPAWN") {
        Ok(off) if off == "0" => Vec::new(),
        _ => std::iter::once(exe.clone().into_os_string())
            .chain(config.respawn_args.iter().map(OsString::from))
            .collect(),
    };
    let files =
        RunnerFiles::new(&config.home.run()).map_err(|source| StartError::Home { dir: config.home.run(), source })?;
    Ok(RunnerLaunch { files, exe, daemon_command: daemon })
}
