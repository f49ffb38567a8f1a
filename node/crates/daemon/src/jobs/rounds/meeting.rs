//! Tells the ranks of a round where to meet, in the variables that PyTorch and others read, and starts their command
//! through the launcher for `--processes` and `--engine`.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, Instant};

use exec::protocol::LOG_MODE;
use proto::history::record::Checkpoint;
use proto::model::job::StartFailure;
use proto::model::round::ComputeEngine;
use proto::model::sharing::SharingMethod;
use proto::{AttemptId, GroupSpec, NodeId};
use serde::{Deserialize, Serialize};

use crate::error::system;
use crate::jobs::attempt::frameworks;
use crate::jobs::attempt::layout::temporary_dir;
use crate::jobs::attempt::ranks::{ask, until};
use crate::jobs::attempt::rendezvous::{self, RoundPlace};
use crate::jobs::checkpoints::restore::RESTORED_VARIABLE;
use crate::jobs::checkpoints::restore::restore;
use crate::jobs::{Jobs, LocalAttempt};
use crate::peer_messages::payloads::RankQuestion;

/// Nodes that use a relay try a direct connection every 30 s.
const DIRECT_WITHIN: Duration = Duration::from_secs(40);

/// What rank 0 chooses for its round.
#[derive(Clone, Serialize, Deserialize)]
#[cfg_attr(test, derive(Debug))]
pub(super) struct Meeting {
    pub(super) port: u16,
    /// All ranks continue from this one.
    checkpoint: Option<Checkpoint>,
    /// A certificate and its key, by which the processes of an engine know each other.
    key: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    sharing: Option<SharingMethod>,
}

/// The meeting of the round whose rank 0 is `attempt`, on this node.
pub(super) fn of_first(jobs: &Jobs, attempt: AttemptId) -> Option<Meeting> {
    jobs.storing.of(attempt).rank.meeting.get().cloned()
}

fn choose(spec: &GroupSpec, checkpoint: Option<Checkpoint>) -> Result<Meeting, StartFailure> {
    let certified = spec.options.engine.map(|_| rcgen::generate_simple_self_signed(["fnode".to_owned()]));
    let certified = certified.transpose().map_err(|error| StartFailure::System(error.to_string()))?;
    let key = certified.map(|it| it.cert.pem() + &it.key_pair.serialize_pem()).unwrap_or_default();
    Ok(Meeting { port: frameworks::next_port(true), checkpoint, key, sharing: None })
}

/// The address of `node`, and the address of this machine towards it. Names of hosts often lead to the wrong network.
async fn addresses(jobs: &Jobs, node: NodeId) -> Option<(IpAddr, IpAddr)> {
    let remote = net::host_and_port(&jobs.context.net.remote_addr(node)?);
    let theirs = tokio::net::lookup_host(remote).await.ok()?.next()?;
    let any = if theirs.is_ipv4() { IpAddr::V4(Ipv4Addr::UNSPECIFIED) } else { IpAddr::V6(Ipv6Addr::UNSPECIFIED) };
    // This sends nothing. It only lets the kernel choose a route.
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(theirs).ok()?;
    Some((theirs.ip(), socket.local_addr().ok()?.ip()))
}

/// Waits for [`addresses`]. Fails if only a relay connects the nodes. The core ends the round if `node` is gone.
async fn direct_addresses(jobs: &Jobs, node: NodeId) -> Result<(IpAddr, IpAddr), StartFailure> {
    let began = Instant::now();
    until(|| async move {
        let view = jobs.context.event_loop.view().await.ok()?;
        if let Some(found) = addresses(jobs, node).await {
            return Some(Ok(found));
        }
        let other = view.nodes.get(&node).filter(|seen| seen.connected)?.advert.as_ref()?;
        let has_no_port = other.addrs.is_empty() && jobs.context.dialable_addrs().is_empty();
        (has_no_port || began.elapsed() > DIRECT_WITHIN).then(|| {
            Err(StartFailure::System(format!(
                "{} reaches {} only through a relay, but ranks need a direct connection; start one of them without \
                 --dial-only and open its ports, or give them different values of the label site",
                jobs.context.name, other.name
            )))
        })
    })
    .await
}

/// Restores the checkpoint of an attempt, and returns its variables as a rank. They are empty for other attempts.
pub(crate) async fn restore_and_meet(
    jobs: &Arc<Jobs>,
    run: &LocalAttempt,
    sharing: Option<SharingMethod>,
) -> Result<BTreeMap<String, String>, StartFailure> {
    let (nodes, rank) = (run.spec.round(), run.attempt.node_rank());
    let (theirs, own) = match nodes.get(usize::from(rank == 0)) {
        Some(&other) => direct_addresses(jobs, other).await?,
        None => (Ipv4Addr::LOCALHOST.into(), Ipv4Addr::LOCALHOST.into()),
    };
    let restored = |_| (RESTORED_VARIABLE.to_owned(), "1".to_owned());
    let meeting = if rank > 0 {
        let meeting = until(|| ask::<Meeting>(run, 0, RankQuestion::Meeting)).await;
        meeting.sharing.map(|method| super::sharing::begin(jobs, run, method)).transpose()?;
        restore(run, meeting.checkpoint).await?;
        meeting
    } else {
        let checkpoint = restore(run, None).await?;
        if nodes.is_empty() {
            return Ok(BTreeMap::from_iter(checkpoint.map(restored)));
        }
        let chosen = Meeting { sharing, ..choose(&run.spec, checkpoint)? };
        run.state.rank.meeting.get_or_init(|| chosen).clone()
    };
    let place = RoundPlace { rank, address: if rank == 0 { own } else { theirs } };
    let mut env = rendezvous::variables(&run.spec, Some(&meeting.port.to_string()), Some(place));
    env.extend(meeting.checkpoint.map(restored));
    env.insert("FNODE_NODE_ADDR".to_owned(), own.to_string());
    let others = futures::future::join_all(nodes.iter().map(|&node| addresses(jobs, node))).await;
    let all: Vec<String> = others.iter().flatten().map(|pair| pair.0).chain([own]).map(|it| it.to_string()).collect();
    env.insert(frameworks::RANK_ADDRESSES.to_owned(), all.join(","));
    let interfaces = if_addrs::get_if_addrs().unwrap_or_default();
    let is_own = |it: &&if_addrs::Interface| it.ip() == own || (own.is_loopback() && it.is_loopback());
    // NCCL takes any interface otherwise, also that of a VPN. The owner of the node may have chosen a faster one.
    let of_interface = interfaces
        .iter()
        .find(is_own)
        .into_iter()
        .flat_map(|it| [("GLOO_SOCKET_IFNAME", it.name.clone()), ("NCCL_SOCKET_IFNAME", format!("={}", it.name))]);
    env.extend(of_interface.map(|(name, value)| (name.to_owned(), value)));
    env.retain(|name, _| {
        !(name.ends_with("_IFNAME") || name.starts_with("OMP_")) || !jobs.programs.variables.contains_key(name)
    });
    if has_configured_interface(jobs, &run.spec) {
        env.remove("NCCL_SOCKET_IFNAME");
    }
    if !meeting.key.is_empty() {
        let path = temporary_dir(&run.context.home, run.attempt).join("engine.pem");
        let written = job_files::append_to(&path, LOG_MODE).and_then(|mut file| file.write_all(meeting.key.as_bytes()));
        written.map_err(|error| system(&error))?;
        env.insert("FNODE_ENGINE_KEY".to_owned(), path.display().to_string());
    }
    Ok(env)
}

/// Whether a configuration file of NCCL names the interface. A variable would overrule it. A container has other files.
fn has_configured_interface(jobs: &Jobs, spec: &GroupSpec) -> bool {
    let variable = |name: &str| jobs.programs.variables.get(name);
    let own = variable("NCCL_CONF_FILE").cloned().or(variable("HOME").map(|home| format!("{home}/.nccl.conf")));
    let paths = own.into_iter().chain(["/etc/nccl.conf".to_owned()]);
    let mut texts = paths.filter_map(|path| job_files::read(&std::fs::canonicalize(path).ok()?).ok());
    !proto::image::has_image(spec)
        && texts.any(|text| text.split(|&byte| byte == b'\n').any(|line| line.starts_with(b"NCCL_SOCKET_IFNAME=")))
}

/// The command with the launcher of the Python package in front of it, if the job needs that.
pub(crate) fn launched(jobs: &Jobs, spec: &GroupSpec, command: Vec<String>) -> Vec<String> {
    // A container has its own working directory, because its entry point would get the words of a shell.
    let is_shared = proto::model::sharing::wants_sharing(spec) && !proto::image::has_image(spec);
    let below = spec.options.chdir.iter().filter(|_| is_shared);
    let enter: Vec<_> =
        below.flat_map(|path| ["sh", "-c", r#"cd "./$0" && exec "$@""#, path]).map(str::to_owned).collect();
    [enter, with_launcher(jobs, spec, command)].concat()
}

fn with_launcher(jobs: &Jobs, spec: &GroupSpec, command: Vec<String>) -> Vec<String> {
    let mode = match (spec.options.engine, spec.options.processes) {
        (Some(ComputeEngine::Dask), _) => "dask",
        (Some(ComputeEngine::Ray), _) => "ray",
        (None, Some(2..)) => "processes",
        _ => return command,
    };
    let package = jobs.programs.sdk.as_ref().map(|sdk| sdk.path().to_owned()).unwrap_or_default();
    let launcher = package.join("foundations/_jobs/launcher.py").display().to_string();
    ["python3".to_owned(), "-I".to_owned(), launcher, mode.to_owned()].into_iter().chain(command).collect()
}

#[cfg(test)]
mod tests {
    use fixtures::golden::{check, sections};

    #[test]
    fn golden_meeting() {
        let meeting = super::Meeting { port: 29_500, checkpoint: None, key: "made up".to_owned(), sharing: None };
        check("node.Meeting", &sections(&[meeting], |it| serde_json::to_vec(it).unwrap()));
    }
}
