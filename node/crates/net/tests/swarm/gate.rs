//! Tests of admission during the handshake, and of rotating the cluster secret.
#![allow(clippy::unwrap_used, reason = "a test that cannot continue should fail with a line number")]

use std::collections::BTreeSet;

use crate::swarm_peer::{DEADLINE, Peer, config, pair, peer, secret, started};
use libp2p::futures::StreamExt as _;
use libp2p::identity::{Keypair, ed25519};
use libp2p::swarm::{SwarmEvent, dummy};
use libp2p::{Swarm, SwarmBuilder, noise, tcp};
use net::{BulkError, BulkProtocol, DialError, GateRules, Multiaddr, NetCommand, NetEvent, NetIdentity, peer_id_of};
use tokio::io::AsyncWriteExt as _;

/// Creates a foreign libp2p node. With `prologue`, it imitates the handshake of `fnode`.
fn stranger(keys: Keypair, prologue: Option<Vec<u8>>) -> Swarm<dummy::Behaviour> {
    let secure = move |keys: &Keypair| {
        let noise = noise::Config::new(keys)?;
        Ok::<_, noise::Error>(match prologue.clone() {
            Some(prologue) => noise.with_prologue(prologue),
            None => noise,
        })
    };
    SwarmBuilder::with_existing_identity(keys)
        .with_tokio()
        .with_tcp(tcp::Config::default(), secure, libp2p_yamux::Config::default)
        .unwrap()
        .with_behaviour(|_| dummy::Behaviour)
        .unwrap()
        .build()
}

fn keys_of(identity: &NetIdentity) -> Keypair {
    ed25519::Keypair::from(ed25519::SecretKey::try_from_bytes(identity.secret_key()).unwrap()).into()
}

/// Dials and returns whether a connection came about on the stranger's side.
async fn gets_in(mut swarm: Swarm<dummy::Behaviour>, addr: Multiaddr) -> bool {
    swarm.dial(addr).unwrap();
    tokio::time::timeout(DEADLINE, async {
        loop {
            match swarm.select_next_some().await {
                SwarmEvent::ConnectionEstablished { .. } => return true,
                SwarmEvent::OutgoingConnectionError { .. } => return false,
                _ => {}
            }
        }
    })
    .await
    .unwrap()
}

/// An address that forwards to the bulk plane of `node`, because a stranger does not send the prefix itself.
async fn bulk_plane_of(node: &Peer) -> Multiaddr {
    let target = net::socket_of(&node.addr()).unwrap();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = net::multiaddr_of(listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((mut from, _)) = listener.accept().await {
            let mut to = tokio::net::TcpStream::connect(target).await.unwrap();
            to.write_all(b"B").await.unwrap();
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut from, &mut to).await });
        }
    });
    addr
}

/// Checks that `node` still accepts a member and had no connection before.
async fn saw_nobody(node: &mut Peer) {
    let friend = peer().await;
    friend.handle().dial(node.addr()).await.unwrap();
    node.connected(friend.id()).await;
    assert!(node.seen.iter().all(|event| matches!(event, NetEvent::Listening(_))), "{:?}", node.seen);
}

#[tokio::test]
async fn a_strangers_node_does_not_get_past_the_handshake() {
    let mut node = peer().await;
    let member = NetIdentity::generate();
    let bulk = bulk_plane_of(&node).await;
    for addr in [node.addr(), bulk] {
        assert!(!gets_in(stranger(Keypair::generate_ed25519(), None), addr.clone()).await, "stock noise");
        assert!(!gets_in(stranger(keys_of(&member), None), addr.clone()).await, "a member's identity");
        let guess = blake3::derive_key("fnode 2026 cluster gate v1", &[2; 32]).to_vec();
        assert!(!gets_in(stranger(keys_of(&member), Some(guess)), addr).await, "a wrong prologue");
    }
    saw_nobody(&mut node).await;
}

#[tokio::test]
async fn dialling_a_foreign_node_fails() {
    let mut swarm = stranger(Keypair::generate_ed25519(), None);
    swarm.listen_on("/ip4/127.0.0.1/tcp/0".parse().unwrap()).unwrap();
    let addr = loop {
        if let SwarmEvent::NewListenAddr { address, .. } = swarm.select_next_some().await {
            break address;
        }
    };
    let node = peer().await;
    let handle = node.handle();
    let dial = tokio::spawn(async move { handle.dial(addr).await });
    let result = loop {
        tokio::select! {
            event = swarm.select_next_some() => {
                assert!(!matches!(event, SwarmEvent::ConnectionEstablished { .. }));
                if dial.is_finished() { break dial.await.unwrap(); }
            }
            () = async { while !dial.is_finished() { tokio::task::yield_now().await } } => break dial.await.unwrap(),
        }
    };
    assert!(matches!(result, Err(DialError::NotFnode(_))), "{result:?}");
}

#[tokio::test]
async fn a_members_identity_with_another_secret_stays_outside() {
    let (mut one, two) = (peer().await, NetIdentity::generate());
    let mut wrong = config(&two);
    wrong.gate.current = secret(1, 2);
    let wrong = started(wrong).await;
    assert_eq!(wrong.handle().dial(one.addr()).await, Err(DialError::WrongSecret(one.addr())));
    saw_nobody(&mut one).await;
}

#[tokio::test]
async fn an_earlier_secret_admits_members_only() {
    let (member, removed) = (NetIdentity::generate(), NetIdentity::generate());
    let mut rotated = config(&NetIdentity::generate());
    rotated.gate.current = secret(2, 2);
    rotated.gate.earlier = vec![secret(1, 1)];
    rotated.gate.admitted_by_earlier_secret = BTreeSet::from([member.node_id()]);
    let mut rotated = started(rotated).await;
    let late = started(config(&member)).await;
    let out = started(config(&removed)).await;
    assert_eq!(late.handle().dial(rotated.addr()).await, Ok(rotated.id()));
    assert_eq!(out.handle().dial(rotated.addr()).await, Err(DialError::NotAdmitted(rotated.addr())));
    // Dialling in the other direction fails too.
    assert_eq!(rotated.handle().dial(out.addr()).await, Err(DialError::NotAdmitted(out.addr())));
    rotated.connected(late.id()).await;
    assert!(rotated.seen.iter().all(|event| matches!(event, NetEvent::Listening(_))), "{:?}", rotated.seen);
}

#[tokio::test]
async fn rotations_on_both_sides_of_a_partition_meet_by_an_earlier_secret() {
    let identities = [NetIdentity::generate(), NetIdentity::generate()];
    let mut peers = Vec::new();
    for (byte, identity) in [2, 3].into_iter().zip(&identities) {
        let mut rotated = config(identity);
        rotated.gate.current = secret(2, byte);
        rotated.gate.earlier = vec![secret(1, 1)];
        rotated.gate.admitted_by_earlier_secret = identities.iter().map(NetIdentity::node_id).collect();
        peers.push(started(rotated).await);
    }
    assert_eq!(peers[0].handle().dial(peers[1].addr()).await, Ok(peers[1].id()));
}

#[tokio::test]
async fn a_rotation_keeps_connections_and_admits_with_the_new_secret() {
    let (mut one, mut two) = pair().await;
    let rules = |peer: &Peer| GateRules {
        earlier: vec![secret(1, 1)],
        admitted_by_earlier_secret: BTreeSet::from([peer.id()]),
        ..GateRules::new(secret(2, 2))
    };
    let cluster = proto::ClusterId([7; 16]);
    one.handle().order(NetCommand::SetGate(cluster, rules(&two))).await.unwrap();
    one.send(two.id(), &b"the new secret"[..]);
    assert_eq!(two.frame().await.1, &b"the new secret"[..]);
    two.handle().order(NetCommand::SetGate(cluster, rules(&one))).await.unwrap();
    let mut third = config(&NetIdentity::generate());
    third.gate.current = secret(2, 2);
    let third = started(third).await;
    assert_eq!(third.handle().dial(two.addr()).await, Ok(two.id()));
    assert!(one.net.events.try_recv().is_none(), "nothing happened to the connection");
}

#[tokio::test]
async fn a_removed_node_is_disconnected_and_stays_outside() {
    let (mut one, mut two) = pair().await;
    let removed = two.id();
    one.handle().order(NetCommand::Forget(removed)).await.unwrap();
    one.event(NetEvent::Disconnected(removed)).await;
    two.event(NetEvent::Disconnected(one.id())).await;
    // It tries at once, with the right secret, and is turned away with the reason.
    two.event(NetEvent::Removed(one.id())).await;
    assert_eq!(two.handle().dial(one.addr()).await, Err(DialError::NotAdmitted(one.addr())));
    assert_eq!(one.handle().open_bulk(removed, BulkProtocol::Blobs).await.err(), Some(BulkError::Unknown));
    assert_eq!(two.handle().open_bulk(one.id(), BulkProtocol::Blobs).await.err(), Some(BulkError::Unreachable));
    assert_eq!(one.handle().dial(two.addr()).await, Err(DialError::NotAdmitted(two.addr())));
    saw_nobody_but(&mut one, removed).await;
}

async fn saw_nobody_but(node: &mut Peer, gone: proto::NodeId) {
    let friend = peer().await;
    friend.handle().dial(node.addr()).await.unwrap();
    node.connected(friend.id()).await;
    let back = |event: &NetEvent| matches!(event, NetEvent::Connected(who, _) if *who == gone);
    assert!(!node.seen.iter().any(back), "{} came back: {:?}", peer_id_of(gone), node.seen);
}

#[tokio::test]
async fn a_node_that_knows_only_an_earlier_secret_and_is_no_member_learns_that_it_needs_a_ticket() {
    let mut changed = config(&NetIdentity::generate());
    changed.gate.current = secret(2, 2);
    changed.gate.earlier = vec![secret(1, 1)];
    let changed = started(changed).await;
    let mut stranger = peer().await;
    stranger.wants(&changed).await;
    stranger.event(NetEvent::TicketNeeded(changed.id())).await;
}

#[tokio::test]
async fn idle_connections_do_not_block_members() {
    let (mut one, two) = (peer().await, peer().await);
    let address = one.addr().to_string().replace("/ip4/", "").replace("/tcp/", ":");
    // Open more connections than there are handshake slots, from the address of the member.
    let silent: Vec<_> = (0..600).map(|_| std::net::TcpStream::connect(&address).unwrap()).collect();
    assert_eq!(two.handle().dial(one.addr()).await, Ok(one.id()));
    one.connected(two.id()).await;
    drop(silent);
}
