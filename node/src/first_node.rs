//! `fnode node ticket` and `fnode node init`: a cluster whose secret exists before its first node, as on Kubernetes.

use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use proto::cluster::keyring::Keyring;
use proto::cluster::ticket::Ticket;
use serde_json::json;

use api::Invitation;
use cli::args::{InitNodeArgs, NewTicketArgs};
use cli::cluster::join::read_ticket;
use cli::exit::Exit;
use cli::output::Printer;
use client::error::ClientError;
use daemon::{AdvertisedAddr, Cluster, Home, P2P_PORT};

/// The start of the year 9999.
const NEVER_UNIX_MS: u64 = 253_370_764_800_000;

pub(crate) fn ticket(args: &NewTicketArgs, output: Printer) -> Result<Exit, ClientError> {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "-_.".contains(letter);
    if !(1..=64).contains(&args.name.len()) || !args.name.chars().all(is_plain) {
        let what = format!("{:?} is not a name for a cluster", args.name);
        return Err(ClientError::usage(what, "use 1 to 64 letters, digits, dots, dashes and underscores"));
    }
    let cluster = Cluster::found(&args.name);
    let ticket = Ticket {
        cluster: cluster.id,
        secret: cluster.keyring.secret().clone(),
        cluster_name: cluster.name,
        addrs: vec![multiaddress(&args.address)],
        expires_unix_ms: NEVER_UNIX_MS,
    };
    let text = ticket.to_text().map_err(|error| ClientError::Wrong(error.to_string()))?;
    let invitation = Invitation { ticket: text, cluster_name: ticket.cluster_name, expires_unix_ms: NEVER_UNIX_MS };
    output.finish(&invitation, |invitation| invitation.ticket.clone())
}

fn multiaddress(address: &AdvertisedAddr) -> String {
    let (text, default) = (address.to_string(), P2P_PORT.to_string());
    let (host, port) = text.rsplit_once(':').filter(|_| !text.ends_with(']')).unwrap_or((&text, &default));
    match host.strip_prefix('[') {
        Some(host) => format!("/ip6/{}/tcp/{port}", host.trim_end_matches(']')),
        None if host.parse::<std::net::Ipv4Addr>().is_ok() => format!("/ip4/{host}/tcp/{port}"),
        None => format!("/dns/{host}/tcp/{port}"),
    }
}

pub(crate) fn init(dir: &Path, args: &InitNodeArgs, output: Printer) -> Result<Exit, ClientError> {
    let ticket = read_ticket(Some(&args.ticket))?;
    let path = Home::new(dir).cluster();
    let failed = |error: daemon::ClusterError| ClientError::Start(error.to_string());
    match Cluster::load(&path).map_err(failed)? {
        Some(known) if known.id == ticket.cluster => {}
        Some(known) => {
            let what = format!("{} belongs to another cluster, {}; use another --home", dir.display(), known.name);
            return Err(ClientError::Start(what));
        }
        None => {
            let created = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir);
            let remedy = "use another --home";
            created.map_err(|source| ClientError::File { verb: "create", path: dir.to_owned(), source, remedy })?;
            let keyring = Keyring::with_secret(ticket.secret);
            Cluster { id: ticket.cluster, name: ticket.cluster_name.clone(), keyring }.save(&path).map_err(failed)?;
        }
    }
    let text = format!("{} belongs to the cluster {}", dir.display(), ticket.cluster_name);
    output.finish(&json!({"cluster_name": ticket.cluster_name}), |_| text)
}
