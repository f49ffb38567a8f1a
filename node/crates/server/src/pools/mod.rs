//! The routes about pools. They write the settings. `controller.rs` starts and stops the machines.

pub(crate) mod controller;
pub(crate) mod engine;
mod kubernetes;
mod manifests;
mod skypilot;

use api::Done;
use api::error::{ErrorBody, ErrorCode};
use api::pool::{
    AddPoolRequest, AllocationInfo, AllocationLog, PoolEngine, PoolInfo, PoolScript, Pools, RemovePoolQuery,
};
use axum::Json;
use axum::http::Method;
use daemon::NodeHandle;
use proto::ByteSize;
use rules::pool::{Allocation, Mode, NODES_MAX, POOL_STATES, POOLS, Pool, PoolState};

use self::engine::{Action, LocalPool, MachineSetup};
use crate::auth::rights;
use crate::describe::Names;
use crate::error::{ApiError, ApiResult, Path, ValidJson, ValidQuery};
use crate::lookup::view;
use crate::route::Right::{Admin, Owner, Reader};
use crate::route::Route;
use crate::turns;

const POOLS_MAX: usize = 100;
const YEAR_S: u64 = 365 * 24 * 3_600;

#[rustfmt::skip]
pub(crate) fn routes() -> Vec<Route> {
    use Method as M;
    vec![
        Route::new(M::GET, "/pools", Reader, "List the pools", list).gives::<Pools>(),
        Route::new(M::POST, "/pools", Owner, "Check a pool with its provider, and add it on this node", add).takes::<AddPoolRequest>().at_most(32 << 10).gives::<PoolInfo>(),
        Route::new(M::GET, "/pools/{name}", Reader, "Get a pool with its allocations", show).gives::<PoolInfo>(),
        Route::new(M::DELETE, "/pools/{name}", Admin, "Stop the machines of a pool, and then remove it", remove).asks::<RemovePoolQuery>().gives::<Done>(),
        Route::new(M::POST, "/pools/{name}/pause", Admin, "Ask for no more machines", pause).gives::<PoolInfo>(),
        Route::new(M::POST, "/pools/{name}/resume", Admin, "Ask for machines again, even after failures", resume).gives::<PoolInfo>(),
        Route::new(M::POST, "/pools/{name}/script", Owner, "Renew the ticket of a pool, and get the script for one machine", script).gives::<PoolScript>(),
    ]
}

fn info(pool: &Pool, state: &PoolState, names: &Names) -> PoolInfo {
    let allocation = |it: &Allocation| AllocationInfo {
        id: it.id.clone(),
        state: format!("{:?}", it.phase).to_lowercase(),
        reason: it.reason.clone(),
        asked_unix_ms: it.asked_unix_ms,
        started_unix_ms: it.started_unix_ms,
    };
    let has_failed = pool.mode == Mode::Active && pool.has_failed(state);
    PoolInfo {
        name: pool.name.clone(),
        engine: pool.engine.clone(),
        options: pool.options.clone(),
        owner: names.of(pool.owner),
        state: if has_failed { "failed".to_owned() } else { format!("{:?}", pool.mode).to_lowercase() },
        status: names.pool_status(pool, state),
        time_s: pool.time_s,
        max_nodes: pool.max_nodes,
        idle_exit_s: pool.idle_exit_s,
        cpu_milli: pool.cpu_milli,
        memory_bytes: pool.memory.0,
        gpus: pool.gpus,
        labels: pool.labels.clone(),
        allocations: state.allocations.iter().map(allocation).collect(),
        log: (!state.log.is_empty())
            .then(|| AllocationLog { allocation: state.log_of.clone(), text: state.log.clone() }),
        warning: None,
    }
}

async fn list(node: NodeHandle) -> ApiResult<Pools> {
    let (_, names) = view(&node).await?;
    Ok(Json(Pools { pools: names.pools.iter().map(|(pool, state)| info(pool, state, &names)).collect() }))
}

async fn show(node: NodeHandle, Path(name): Path<String>) -> ApiResult<PoolInfo> {
    let (_, names) = view(&node).await?;
    let (pool, state) = names.pool(&name)?;
    Ok(Json(info(pool, state, &names)))
}

fn check(request: &AddPoolRequest) -> Result<(), ErrorBody> {
    let AddPoolRequest { name, labels, .. } = request;
    let is_plain = name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
    let is_odd = |text: &String| text.contains(char::is_control);
    let (message, hint) = if !is_plain || name.is_empty() || name.len() > 40 || name.starts_with('-') {
        (format!("{name:?} cannot be the name of a pool"), "use up to 40 lowercase letters, digits and -")
    } else if !(1..=NODES_MAX).contains(&request.max_nodes) {
        (format!("a pool can have 1 to {NODES_MAX} nodes"), "choose another --max-nodes")
    } else if !(60..=YEAR_S).contains(&request.time_s) || !(1..=YEAR_S).contains(&request.idle_exit_s) {
        (
            "a machine lives from a minute to a year, and is idle for at least 1 s".to_owned(),
            "see --time and --idle-exit",
        )
    } else if request.cpu_milli == 0 || request.memory_bytes < 1 << 20 || request.gpus > 64 {
        ("a machine needs CPUs and memory, and has at most 64 GPUs".to_owned(), "see --cpus, --memory and --gpus")
    } else if request.options.iter().chain(labels.keys()).chain(labels.values()).any(is_odd) {
        ("an option or a label contains a control character".to_owned(), "remove it")
    } else {
        return Ok(());
    };
    Err(ErrorBody::bad_input(message, hint))
}

fn setup(request: &AddPoolRequest) -> Result<MachineSetup, ErrorBody> {
    let AddPoolRequest { env, program, mut pod, .. } = request.clone();
    env.keys().try_for_each(|name| api::submit::check_variable(name))?;
    let is_file = |path: &str| path.starts_with('/') && std::path::Path::new(path).is_file();
    if matches!(request.engine, PoolEngine::Kubernetes { .. }) {
        pod = Some(kubernetes::checked_pod(pod)?);
    } else if pod.is_some() {
        return Err(ErrorBody::bad_input("only a Kubernetes pool has pods", "leave --pod out"));
    } else if let Some(path) = program.as_deref().filter(|path| !is_file(path)) {
        return Err(ErrorBody::bad_input(format!("this node has no file {path:?}"), "give --program a build of fnode"));
    }
    Ok(MachineSetup { env, program, pod })
}

async fn add(node: NodeHandle, ValidJson(request): ValidJson<AddPoolRequest>) -> ApiResult<PoolInfo> {
    if let Some(rights) = rights::to_check()? {
        rights.policy.check_admin(&rights.actor)?;
    }
    check(&request)?;
    let setup = setup(&request)?;
    let (node, _only_one) = (&node, turns::take(&node, &format!("pool {}", request.name)).await?);
    let (_, names) = view(node).await?;
    if names.pool(&request.name).is_ok() || names.pools.len() >= POOLS_MAX {
        let taken = names.pool(&request.name).map(|_| format!("there is already a pool {}", request.name));
        let message = taken.unwrap_or_else(|_| format!("there are already {POOLS_MAX} pools"));
        return Err(ErrorBody::new(ErrorCode::Conflict, message, "see fnode pool list, and remove one first").into());
    }
    let AddPoolRequest { name, engine, options, time_s, max_nodes, idle_exit_s, cpu_milli, gpus, labels, .. } = request;
    let pool = Pool {
        id: format!("fnode-{:08x}", rand::random::<u32>()),
        owner: node.me(),
        engine: match &engine {
            PoolEngine::Slurm { ssh: None } => "slurm".to_owned(),
            PoolEngine::Slurm { ssh: Some(host) } => format!("slurm on {host}"),
            PoolEngine::Kubernetes { image } => format!("kubernetes with {image}"),
            PoolEngine::Skypilot => "skypilot".to_owned(),
            PoolEngine::Commands { .. } => "commands".to_owned(),
        },
        memory: ByteSize(request.memory_bytes),
        mode: Mode::Active,
        generation: 0,
        name,
        options,
        time_s,
        max_nodes,
        idle_exit_s,
        cpu_milli,
        gpus,
        labels,
    };
    let local = LocalPool::create(node, pool, engine, setup).map_err(|error| {
        ErrorBody::new(ErrorCode::Internal, format!("cannot store the pool: {error}"), "check the data directory")
    })?;
    let tried = try_out(node, &local).await;
    if tried.is_err() {
        local.delete().await;
    }
    Ok(Json(PoolInfo { warning: tried?, ..info(&local.pool, &PoolState::default(), &names) }))
}

/// Stores the pool if its engine accepts it, and the program runs there. Returns what could not be checked.
async fn try_out(node: &NodeHandle, local: &LocalPool) -> Result<Option<String>, ApiError> {
    let trial = format!("{}-0", local.pool.id);
    local.renew_ticket(node).await.map_err(refused)?;
    let checked = local.run(Action::Check, &trial).await.map_err(refused)?;
    local.prepare(node).await.map_err(refused)?;
    let tried = local.run(Action::Try, &trial).await.map_err(|why| {
        let hint = match local.engine {
            PoolEngine::Kubernetes { .. } => "check --image, --program and --pod",
            _ => "give --program a build of fnode for that system",
        };
        ErrorBody::bad_input(format!("the program does not run there: {why}"), hint)
    })?;
    node.write(POOLS.put(&local.pool.name, &local.pool)).await?;
    Ok(tried.lines().chain(checked.lines()).find_map(|line| line.strip_prefix("unchecked: ")).map(str::to_owned))
}

fn refused(message: String) -> ErrorBody {
    ErrorBody::bad_input(
        format!("the provider refuses the pool: {message}"),
        "check the options, and the node's access",
    )
}

async fn set_mode(node: &NodeHandle, name: &str, mode: Mode) -> ApiResult<PoolInfo> {
    let _turn = turns::take(node, &format!("pool {name}")).await?;
    let (_, names) = view(node).await?;
    let (old, state) = names.pool(name)?;
    if old.mode == Mode::Removing && mode != old.mode {
        let message = format!("pool {name} is being removed");
        return Err(ErrorBody::new(ErrorCode::Conflict, message, "add it again when it is gone").into());
    }
    let pool = Pool { mode, generation: old.generation + u64::from(mode == Mode::Active), ..old.clone() };
    node.write(POOLS.put(name, &pool)).await?;
    Ok(Json(info(&pool, state, &names)))
}

async fn pause(node: NodeHandle, Path(name): Path<String>) -> ApiResult<PoolInfo> {
    set_mode(&node, &name, Mode::Paused).await
}

async fn resume(node: NodeHandle, Path(name): Path<String>) -> ApiResult<PoolInfo> {
    set_mode(&node, &name, Mode::Active).await
}

async fn remove(
    node: NodeHandle,
    Path(name): Path<String>,
    ValidQuery(query): ValidQuery<RemovePoolQuery>,
) -> ApiResult<Done> {
    let done = if query.force {
        let id = view(&node).await?.1.pool(&name)?.0.id.clone();
        node.write(POOLS.delete(&name)).await?;
        node.write(POOL_STATES.delete(&id)).await?;
        format!("pool {name} was removed; ask its provider for machines whose names begin with {id}")
    } else {
        let Json(pool) = set_mode(&node, &name, Mode::Removing).await?;
        format!("pool {name} disappears when {} has stopped its machines", pool.owner.name)
    };
    Ok(Json(Done { action: "remove".to_owned(), done, ..Done::default() }))
}

async fn script(node: NodeHandle, Path(name): Path<String>) -> ApiResult<PoolScript> {
    let (_, names) = view(&node).await?;
    let (pool, _) = names.pool(&name)?;
    let Some(local) = LocalPool::all(&node).into_iter().find(|local| local.pool.id == pool.id) else {
        let message = format!("pool {name} belongs to {}", names.name(pool.owner));
        return Err(ErrorBody::new(ErrorCode::Conflict, message, "run the command there").into());
    };
    local.prepare(&node).await.map_err(refused)?;
    Ok(Json(PoolScript { script: local.run(Action::Script, "").await.map_err(refused)? }))
}
