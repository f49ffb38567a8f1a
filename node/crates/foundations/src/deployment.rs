//! Where a configuration with `job_deployment_env: local`, `ssh`, `gcp` or `aws` runs its jobs.

use std::path::Path;

use crate::config::DEPLOYMENT;
use crate::console::Console;
use crate::error::AtlasError;
use crate::submission::is_lenient;
use api::node::{AcceptingState, NodeStatus, Nodes};
use api::options::Options;
use api::submit::SubmitRequest;
use cli::hosts::HOST_LABEL;
use client::Client;
use client::error::ClientError;
use yaml::{Map, read_map};

/// The options with which a caller describes the machines for a job.
const OF_MACHINES: &str = "label data nodes gpu-memory gpu-model gpu-share gpu-vendor";

/// The configuration that a submission names.
#[derive(Clone, Copy)]
pub(crate) struct ChosenConfig<'a> {
    pub(crate) name: &'a str,
    /// `None` for one that is built in.
    pub(crate) file: Option<&'a Path>,
}

impl ChosenConfig<'_> {
    fn deployment(self, settings: &Map) -> Option<&str> {
        settings.text(&[DEPLOYMENT]).or((self.name == "local").then_some("local"))
    }
}

/// The option of `fnode submit` that sends a job to the place of its configuration. If the cluster lacks that place,
/// only a lenient job runs. A place in the `options` of the caller has precedence.
pub(crate) async fn option(
    client: &mut Client,
    config: ChosenConfig<'_>,
    options: &Options,
    console: Console,
) -> Result<Option<String>, AtlasError> {
    let Some(settings) = settings(config, &options.words())? else { return Ok(None) };
    let (missing, command) = match config.deployment(&settings) {
        Some("local") if !options.has(OF_MACHINES) => {
            let nodes: Nodes = client.get("/nodes").await?;
            let Some(node) = nodes.nodes.iter().find(|node| node.is_me) else { return Ok(None) };
            let Some(obstacle) = obstacle(node, &options.request()) else {
                return Ok(Some(format!("--node={}", node.id)));
            };
            if !is_lenient(&options.words()) {
                let what = format!("the job must run on this machine, but its node {obstacle}");
                return Err(ClientError::usage(what, "use the configuration scheduler, or name a node").into());
            }
            console.warning(&format!("the node of this machine {obstacle}, so the job runs on this cluster"));
            return Ok(None);
        }
        Some("ssh") => {
            let ssh = |key| settings.text(&["ssh_config", key]);
            let host = ssh("host").unwrap_or("HOST");
            let nodes: Nodes = client.get("/nodes").await?;
            if let Some(node) = find_node(&nodes.nodes, host) {
                console.info(&format!("The job runs on node {}, which is the ssh host {host}.", node.name));
                return Ok(Some(format!("--node={}", node.id)));
            }
            let user = ssh("user").map(|user| format!("{user}@")).unwrap_or_default();
            (format!("the ssh host {host} is not a node"), format!("fnode node add {user}{host}"))
        }
        Some(cloud @ ("gcp" | "aws")) => {
            let answer: serde_json::Value = client.get("/pools").await.unwrap_or_default();
            if answer["pools"].as_array().into_iter().flatten().any(|pool| pool["name"] == cloud) {
                return Ok(Some(format!("--pool={cloud}")));
            }
            (
                format!("there is no pool {cloud}"),
                format!("fnode pool add {cloud} --skypilot --time 4h --max-nodes 1 -- --infra {cloud}"),
            )
        }
        _ => return Ok(None),
    };
    if !is_lenient(&options.words()) {
        return Err(ClientError::usage(missing, format!("add it with: {command}")).into());
    }
    console.warning(&format!("{missing}, so the job runs on this cluster; add it with: {command}"));
    Ok(None)
}

/// Why a job would wait for `node` although other jobs end there.
fn obstacle(node: &NodeStatus, job: &SubmitRequest) -> Option<&'static str> {
    let obstacles = [
        (matches!(node.accepting, AcceptingState::Paused | AcceptingState::Draining), "takes no jobs"),
        (node.gpus.len() < job.gpus as usize, "has too few GPUs"),
        (node.cpu_milli < job.cpu_milli, "has too few CPUs"),
        (node.memory_bytes < job.memory_bytes, "has too little memory"),
    ];
    obstacles.into_iter().find_map(|(applies, text)| applies.then_some(text))
}

/// A laptop's submission is read without the cluster, so its place is not looked up.
pub(crate) fn warn_laptop(config: ChosenConfig<'_>, options: &[String], console: Console) -> Result<(), AtlasError> {
    if let Some(kind @ ("local" | "ssh" | "gcp" | "aws")) =
        settings(config, options)?.as_ref().and_then(|it| config.deployment(it))
    {
        let remedy = "choose its place with the option node or pool";
        if !is_lenient(options) {
            return Err(ClientError::usage(format!("a laptop cannot follow {DEPLOYMENT}: {kind}"), remedy).into());
        }
        console.warning(&format!("a laptop ignores {DEPLOYMENT}: {kind}, so the job runs on this cluster; {remedy}"));
    }
    Ok(())
}

/// `None` if the options already choose a place.
fn settings(config: ChosenConfig<'_>, options: &[String]) -> Result<Option<Map>, AtlasError> {
    let is_placed = options.iter().any(|option| option.starts_with("--node=") || option.starts_with("--pool="));
    if is_placed {
        return Ok(None);
    }
    Ok(Some(config.file.map(read_map).transpose()?.unwrap_or_default()))
}

/// The node that was added as `host`, or else the only one with this name or address.
fn find_node<'a>(nodes: &'a [NodeStatus], host: &str) -> Option<&'a NodeStatus> {
    let added = nodes.iter().find(|node| node.labels.get(HOST_LABEL).is_some_and(|label| label == host));
    // Every machine has the addresses of loopback.
    let is_loopback = host.parse::<std::net::IpAddr>().is_ok_and(|address| address.is_loopback());
    let has_address = |node: &NodeStatus| node.addrs.iter().any(|addr| addr.split('/').nth(2) == Some(host));
    let mut others = nodes.iter().filter(|node| node.name == host || (!is_loopback && has_address(node)));
    added.or_else(|| others.next().filter(|_| others.next().is_none()))
}
