//! `fnode pool`: manages the pools that ask Slurm, Kubernetes or a cloud for machines.

use std::path::Path;
use std::time::Duration;

use api::pool::{AddPoolRequest, AllocationInfo, PoolEngine, PoolInfo, PoolScript, Pools};
use comfy_table::Cell;
use hyper::Method;
use proto::ByteSize;

use super::args::{PoolAddArgs, PoolCommand};
use super::exit::Exit;
use super::output::time::{ago, exact, now_unix_ms};
use super::output::{Printer, fields, print_done, say, table};
use client::error::ClientError;
use client::{Client, segment};

const POD_MAX: u64 = 24 << 10;

pub(super) async fn pool(mut client: Client, command: PoolCommand, output: Printer) -> Result<Exit, ClientError> {
    let path = |name: &str, rest: &str| format!("/pools/{}{rest}", segment(name));
    let pool: PoolInfo = match command {
        PoolCommand::Add(args) => {
            let request = request(*args)?;
            say("checking the pool with its provider");
            client.post("/pools", &request).await?
        }
        PoolCommand::Show(pool) => client.get(&path(&pool.name, "")).await?,
        PoolCommand::Pause(pool) => client.json(Method::POST, &path(&pool.name, "/pause"), None::<&()>).await?,
        PoolCommand::Resume(pool) => client.json(Method::POST, &path(&pool.name, "/resume"), None::<&()>).await?,
        PoolCommand::List => return output.finish(&client.get("/pools").await?, list),
        PoolCommand::Remove { pool, force } => {
            let path = path(&pool.name, &format!("?force={force}"));
            return print_done(&client.delete(&path).await?, output);
        }
        PoolCommand::Script(pool) => {
            let script: PoolScript = client.json(Method::POST, &path(&pool.name, "/script"), None::<&()>).await?;
            return output.finish(&script, |it| it.script.trim_end().to_owned());
        }
    };
    if let Some(warning) = &pool.warning {
        say(&format!("fnode: warning: {warning}"));
    }
    output.finish(&pool, details)
}

fn read_pod(path: &Path) -> Result<serde_json::Value, ClientError> {
    let remedy = "give --pod a YAML file with a part of a Pod";
    let text = client::text_file::read(path, POD_MAX, remedy)?;
    yaml::parse_to_json(text.as_bytes(), &path.display().to_string())
        .map_err(|error| ClientError::usage(error.0, remedy))
}

fn request(args: PoolAddArgs) -> Result<AddPoolRequest, ClientError> {
    let program =
        args.program.map(|path| if args.kubernetes { path } else { std::path::absolute(&path).unwrap_or(path) });
    let engine = match (args.image, args.start, args.list.zip(args.stop)) {
        (Some(image), ..) => PoolEngine::Kubernetes { image },
        (_, Some(start), Some((list, stop))) => PoolEngine::Commands { start, list, stop, log: args.log },
        _ if args.slurm => PoolEngine::Slurm { ssh: args.ssh },
        _ => PoolEngine::Skypilot,
    };
    Ok(AddPoolRequest {
        name: args.name,
        engine,
        options: args.options,
        time_s: args.time.as_secs(),
        max_nodes: args.max_nodes,
        idle_exit_s: args.idle_exit.as_secs(),
        cpu_milli: args.cpus,
        memory_bytes: args.memory.map_or(u64::from(args.cpus.div_ceil(1_000)) << 31, |memory| memory.0),
        gpus: args.gpus,
        labels: args.labels.into_iter().collect(),
        env: args.env.into_iter().collect(),
        program: program.map(|path| path.display().to_string()),
        pod: args.pod.as_deref().map(read_pod).transpose()?,
    })
}

fn machine(pool: &PoolInfo) -> String {
    let gpus = if pool.gpus > 0 { format!(", {} GPU", pool.gpus) } else { String::new() };
    format!("{} CPU, {}{gpus}", f64::from(pool.cpu_milli) / 1_000.0, ByteSize(pool.memory_bytes))
}

fn list(all: &Pools) -> String {
    if all.pools.is_empty() {
        return "there are no pools; see fnode pool add --help".to_owned();
    }
    let row = |pool: &PoolInfo| {
        let count = format!("{} of {}", pool.allocations.len(), pool.max_nodes);
        [&pool.name, &pool.engine, &machine(pool), &count, &pool.status].map(Cell::new).into()
    };
    table(&["name", "provider", "machine", "machines", "status"], all.pools.iter().map(row))
}

fn details(pool: &PoolInfo) -> String {
    let time = |seconds| exact(Duration::from_secs(seconds));
    let head = fields(&[
        ("pool", pool.name.clone()),
        ("status", pool.status.clone()),
        ("provider", format!("{} {}", pool.engine, pool.options.join(" ")).trim_end().to_owned()),
        ("owner", pool.owner.name.clone()),
        ("machine", machine(pool)),
        (
            "limits",
            format!("{} at a time, each for {}, or {} idle", pool.max_nodes, time(pool.time_s), time(pool.idle_exit_s)),
        ),
    ]);
    let head = head.trim_end();
    let log = pool.log.as_ref().map(|it| format!("\n\nlog of {}:\n  {}", it.allocation, it.text.replace('\n', "\n  ")));
    let log = log.unwrap_or_default();
    if pool.allocations.is_empty() {
        return head.to_owned() + &log;
    }
    let row = |it: &AllocationInfo| {
        [&it.id, &it.state, &ago(it.asked_unix_ms, now_unix_ms()), &it.reason].map(Cell::new).into()
    };
    format!("{head}\n\n{}{log}", table(&["allocation", "state", "asked", "reason"], pool.allocations.iter().map(row)))
}
