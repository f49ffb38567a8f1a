//! Tests of two nodes that reach each other only through relays.
#![allow(clippy::unwrap_used, reason = "a test that cannot continue should fail with a line number")]

use crate::swarm_peer::{Peer, config, peer, started};
use net::{BulkProtocol, NetCommand, NetConfig, NetEvent, NetIdentity};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

async fn dial_only() -> Peer {
    started(NetConfig { listen: Vec::new(), ..config(&NetIdentity::generate()) }).await
}

/// Sends a frame, and much more data than libp2p's relay allows by default.
async fn assert_both_planes_work(from: &Peer, to: &mut Peer) {
    from.send(to.id(), "hello");
    assert_eq!(to.frame().await, (from.id(), "hello".into()));
    let mut stream = from.handle().open_bulk(to.id(), BulkProtocol::Blobs).await.unwrap();
    let mut inbound = to.net.bulk.recv().await.unwrap();
    assert_eq!(inbound.from, from.id());
    let (sent, mut received) = (vec![7; 2 << 20], vec![0; 2 << 20]);
    let write = async { stream.write_all(&sent).await.and(stream.flush().await) };
    tokio::try_join!(write, inbound.stream.read_exact(&mut received)).unwrap();
    assert!(sent == received);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_nodes_without_ports_meet_at_a_relay_and_survive_its_loss() {
    let (first, second, mut one, mut two) = (peer().await, peer().await, dial_only().await, dial_only().await);
    for (node, other) in [(&one, &two), (&two, &one)] {
        node.handle().dial(first.addr()).await.unwrap();
        node.handle().order(NetCommand::Keep([other.id()].into())).await.unwrap();
    }
    one.connected(two.id()).await;
    two.connected(one.id()).await;
    assert_both_planes_work(&one, &mut two).await;
    assert_eq!(one.handle().remote_addr(two.id()), None, "programs cannot use a circuit");
    assert_eq!(one.handle().public_addrs(), []);

    for node in [&one, &two] {
        node.handle().dial(second.addr()).await.unwrap();
    }
    first.handle().shutdown().await;
    one.event(NetEvent::Disconnected(two.id())).await;
    one.connected(two.id()).await;
    two.connected(one.id()).await;
    assert_both_planes_work(&two, &mut one).await;
    assert!(!one.seen.contains(&NetEvent::Refused(two.id())), "{:?}", one.seen);
}
