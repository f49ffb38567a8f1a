//! Nodes of one cluster on one LAN find each other; those of another cluster are seen and left alone.
#![allow(clippy::unwrap_used, reason = "a test that cannot continue should fail with a line number")]

use std::process::Command;

use crate::swarm_peer::{Peer, config, secret, started};
use net::{NetEvent, NetIdentity};

/// Set in the copy of the test that has a network of its own.
const INSIDE: &str = "FNODE_TEST_OWN_NETWORK";

/// Runs its arguments in a network without other machines. Loopback alone is not enough, because mDNS ignores it.
fn in_own_network() -> Command {
    let script = "ip link add lan type veth peer name end; ip address add 10.77.0.1/24 dev lan
        for link in lo end lan; do ip link set $link up; done; ip route add default dev lan; exec \"$@\"";
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--net", "sh", "-ec", script, "sh"]).env(INSIDE, "1");
    command
}

async fn on_the_lan(number: u32, byte: u8) -> Peer {
    let mut config = config(&NetIdentity::generate());
    config.gate.current = secret(number, byte);
    config.listen = vec!["/ip4/0.0.0.0/tcp/0".parse().unwrap()];
    config.mdns = true;
    started(config).await
}

#[tokio::test]
async fn members_meet_on_the_lan_and_foreigners_do_not() {
    if std::env::var_os(INSIDE).is_none() {
        if !in_own_network().arg("true").status().is_ok_and(|status| status.success()) {
            return println!("skipped: this needs iproute2 and network namespaces");
        }
        let output = in_own_network().arg(std::env::current_exe().unwrap()).arg("meet_on_the_lan").output().unwrap();
        assert!(String::from_utf8_lossy(&output.stdout).contains("ok. 1 passed"), "{output:?}");
        return;
    }
    let foreign = on_the_lan(1, 9).await;
    let mut one = on_the_lan(1, 1).await;
    let mut two = on_the_lan(1, 1).await;
    one.connected(two.id()).await;
    two.connected(one.id()).await;
    for peer in [&one, &two] {
        let foreigner = |event: &&NetEvent| matches!(event, NetEvent::Connected(who, _) if *who == foreign.id());
        assert_eq!(peer.seen.iter().find(foreigner), None);
    }
}
