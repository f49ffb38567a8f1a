//! The control plane between real networks on loopback: order, reconnection, refusals, crossed dials.
#![allow(clippy::unwrap_used, reason = "a test that cannot continue should fail with a line number")]

use std::time::Duration;

use crate::swarm_peer::{Peer, config, pair, peer, secret, started};
use bytes::Bytes;
use net::{DialError, FRAME_MAX, NetCommand, NetError, NetEvent, NetIdentity, SendError, start};
use proto::NodeId;
use proto::cluster::obstacle::Obstacle;
use tokio::io::AsyncWriteExt as _;

#[tokio::test]
async fn frames_arrive_in_order_both_ways() {
    let (mut one, mut two) = pair().await;
    let (a, b) = (one.id(), two.id());
    for number in 0..100_u32 {
        one.send(b, number.to_le_bytes().to_vec());
        two.send(a, number.to_be_bytes().to_vec());
    }
    for number in 0..100_u32 {
        assert_eq!(two.frame().await, (a, Bytes::copy_from_slice(&number.to_le_bytes())));
        assert_eq!(one.frame().await, (b, Bytes::copy_from_slice(&number.to_be_bytes())));
    }
}

#[tokio::test]
async fn the_hello_has_version_protocols_and_addresses() {
    let (mut one, two) = (peer().await, peer().await);
    one.wants(&two).await;
    let hello = one.connected(two.id()).await;
    assert_eq!(hello.version, "0.0.0-test");
    assert_eq!(hello.protocols, ["/fnode/log/1", "/fnode/dial-back/1", "/fnode/relay/1", "/fnode/direct/1"]);
    assert_eq!(hello.listen_addrs, [two.addr().to_string()]);
    assert!(hello.bulk_addrs.is_empty());
}

#[tokio::test]
async fn an_outdated_node_is_refused_and_the_dialling_side_learns_what_to_do() {
    let mut new = peer().await;
    let old = started(net::NetConfig { version: "0.2.1".to_owned(), ..config(&NetIdentity::generate()) }).await;
    for (from, to, remedy) in [(&old, &new, "upgrade this node"), (&new, &old, net::UPGRADE_STEPS)] {
        let error = from.handle().dial(to.addr()).await.unwrap_err().to_string();
        assert!(error.ends_with(remedy), "{error}");
    }
    while let Some(event) = new.net.events.try_recv() {
        assert!(matches!(event, NetEvent::Listening(_)), "{event:?}");
    }
    new.handle().order(NetCommand::Learn(old.id(), vec![old.addr()])).await.unwrap();
    new.handle().order(NetCommand::Keep([old.id()].into())).await.unwrap();
    let reported = |event: &NetEvent| matches!(event, NetEvent::DialFailed { obstacle: Obstacle::Outdated, .. });
    new.until("the refusal of a member", |event| reported(event).then_some(())).await;
}

#[tokio::test]
async fn a_burst_of_a_thousand_frames_is_not_lost() {
    let (one, mut two) = pair().await;
    for number in 0..1_000_u32 {
        one.send(two.id(), [&number.to_le_bytes()[..], &[0; 196]].concat());
    }
    for number in 0..1_000_u32 {
        let (_, bytes) = two.frame().await;
        assert_eq!(bytes[..4], number.to_le_bytes());
    }
    assert_eq!(one.handle().frames_dropped(), 0);
}

#[tokio::test]
async fn the_largest_frame_arrives_and_a_larger_one_is_refused() {
    let (one, mut two) = pair().await;
    let too_long = vec![1; FRAME_MAX + 1];
    assert_eq!(one.handle().send(two.id(), too_long.into()), Err(SendError::Length(FRAME_MAX + 1)));
    one.send(two.id(), vec![7; FRAME_MAX]);
    assert_eq!(two.frame().await.1.len(), FRAME_MAX);
    assert_eq!(one.handle().send(NodeId([3; 32]), Bytes::from_static(b"x")), Err(SendError::NotConnected));
}

#[tokio::test]
async fn a_peer_that_does_not_read_fills_the_outbox_and_loses_nothing_that_was_queued() {
    let (one, mut two) = pair().await;
    let mut poll = tokio::time::interval(Duration::from_millis(1));
    let (mut sent, mut full) = (0_u32, 0);
    while full < 100 {
        let frame = [&sent.to_le_bytes()[..], &[0; 1 << 18]].concat();
        match one.handle().send(two.id(), frame.into()) {
            Ok(()) => (sent, full) = (sent + 1, 0),
            Err(SendError::Full) => full += 1,
            Err(error) => panic!("{error}"),
        }
        if full > 0 {
            poll.tick().await;
        }
        assert!(sent < 400, "100 MiB wait for a peer that reads nothing");
    }
    assert!(one.handle().frames_dropped() >= 100);
    for number in 0..sent {
        assert_eq!(two.frame().await.1[..4], number.to_le_bytes());
    }
}

#[tokio::test]
async fn frames_queued_while_a_dial_is_in_progress_are_sent() {
    let (one, mut two) = (peer().await, peer().await);
    one.wants(&two).await;
    // Commands are handled in order, so the dial has started after this call.
    one.handle().order(NetCommand::Learn(NodeId([9; 32]), Vec::new())).await.unwrap();
    let queued = tokio::time::timeout(crate::swarm_peer::DEADLINE, async {
        while one.handle().send(two.id(), Bytes::from_static(b"early")).is_err() {
            tokio::task::yield_now().await;
        }
    });
    queued.await.unwrap();
    assert_eq!(two.frame().await, (one.id(), Bytes::from_static(b"early")));
}

#[tokio::test]
async fn a_peer_that_restarts_on_its_port_is_found_again() {
    let identity = NetIdentity::generate();
    let (mut one, mut two) = (peer().await, started(config(&identity)).await);
    one.wants(&two).await;
    let first = one.connected(two.id()).await;
    let addr = two.addr();
    for _ in 0..3 {
        two.handle().shutdown().await;
        one.event(NetEvent::Disconnected(two.id())).await;
        let mut again = config(&identity);
        again.listen = vec![addr.clone()];
        two = started(again).await;
        let hello = one.connected(two.id()).await;
        assert_ne!(hello.session, first.session);
        one.send(two.id(), &b"again"[..]);
        assert_eq!(two.frame().await.1, &b"again"[..]);
    }
}

#[tokio::test]
async fn a_daemon_that_ended_is_distinguished_from_a_silent_host() {
    let (mut one, two) = pair().await;
    let gone = two.id();
    two.handle().shutdown().await;
    one.event(NetEvent::Disconnected(gone)).await;
    let since = std::time::Instant::now();
    one.event(NetEvent::Refused(gone)).await;
    assert!(since.elapsed() < Duration::from_secs(2), "{:?}", since.elapsed());
    let is_silence = |event: &NetEvent| matches!(event, NetEvent::DialFailed { obstacle: Obstacle::Silent, .. });
    assert!(!one.seen.iter().any(is_silence), "{:?}", one.seen);
}

#[tokio::test]
async fn crossed_dials_end_in_one_connection_that_stays() {
    for _ in 0..15 {
        let (mut one, mut two) = (peer().await, peer().await);
        tokio::join!(one.wants(&two), two.wants(&one));
        one.connected(two.id()).await;
        two.connected(one.id()).await;
        for number in 0..20_u8 {
            one.send(two.id(), vec![number]);
            assert_eq!(two.frame().await.1, [number][..]);
            two.send(one.id(), vec![number]);
            assert_eq!(one.frame().await.1, [number][..]);
        }
        for (peer, other) in [(&one, &two), (&two, &one)] {
            let flaps = |event: &&NetEvent| matches!(event, NetEvent::Disconnected(_) | NetEvent::Connected(..));
            assert_eq!(peer.seen.iter().filter(flaps).count(), 0, "{:?} with {:?}", peer.seen, other.id());
        }
    }
}

#[tokio::test]
async fn a_dial_answers_with_the_node_or_the_reason() {
    let (one, two) = (peer().await, peer().await);
    let dial = |addr: String| {
        let handle = one.handle();
        async move { handle.dial(addr.parse().unwrap()).await }
    };
    assert_eq!(one.handle().dial(two.addr()).await, Ok(two.id()));
    let named = format!("{}/p2p/{}", two.addr(), net::peer_id_of(two.id()));
    assert_eq!(dial(named).await, Ok(two.id()));
    assert_eq!(one.handle().dial(one.addr()).await, Err(DialError::Myself(one.addr())));
    let other: net::Multiaddr = format!("{}/p2p/{}", two.addr(), net::peer_id_of(one.id())).parse().unwrap();
    assert_eq!(one.handle().dial(other.clone()).await, Err(DialError::Myself(other)));
    let wrong = NetIdentity::generate().node_id();
    let named: net::Multiaddr = format!("{}/p2p/{}", two.addr(), net::peer_id_of(wrong)).parse().unwrap();
    assert_eq!(one.handle().dial(named.clone()).await, Err(DialError::AnotherNode { addr: named, found: two.id() }));
    assert!(matches!(dial("/dns4/example.org/tcp/1".to_owned()).await, Err(DialError::BadAddress(_))));
    let addr = two.addr();
    two.handle().shutdown().await;
    assert_eq!(one.handle().dial(addr.clone()).await, Err(DialError::Refused(addr)));
}

#[tokio::test]
async fn dialling_another_program_or_cluster_gives_a_specific_error() {
    let one = peer().await;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let server = tokio::spawn(async move {
        let (mut socket, _) = listener.accept().await.unwrap();
        socket.write_all(b"SSH-2.0-OpenSSH_9.2\r\n").await.unwrap();
        socket.shutdown().await.unwrap();
    });
    let addr: net::Multiaddr = format!("/ip4/127.0.0.1/tcp/{port}").parse().unwrap();
    assert_eq!(one.handle().dial(addr.clone()).await, Err(DialError::NotFnode(addr)));
    server.await.unwrap();
    let mut foreign = config(&NetIdentity::generate());
    foreign.gate.current = secret(1, 9);
    let foreign = started(foreign).await;
    assert_eq!(one.handle().dial(foreign.addr()).await, Err(DialError::WrongSecret(foreign.addr())));
    let mut renamed = config(&NetIdentity::generate());
    renamed.cluster = proto::ClusterId([8; 16]);
    let renamed = started(renamed).await;
    // Both sides detect the mismatch. The error depends on which side closes first.
    let response = one.handle().dial(renamed.addr()).await;
    assert!(matches!(response, Err(DialError::Unusable { .. } | DialError::NotAdmitted(_))), "{response:?}");
}

#[tokio::test]
async fn a_port_in_use_is_one_clear_error() {
    let one = peer().await;
    let mut second = config(&NetIdentity::generate());
    second.listen = vec![one.addr()];
    let error = start(second).await.err().expect("the port is taken");
    assert!(matches!(error, NetError::PortInUse { .. }), "{error}");
    let mut odd = config(&NetIdentity::generate());
    odd.listen = vec!["/ip4/127.0.0.1/udp/0".parse().unwrap()];
    assert!(matches!(start(odd).await.err(), Some(NetError::BadAddress(_))));
}

#[tokio::test]
async fn after_a_shutdown_every_call_is_answered() {
    let Peer { net, .. } = peer().await;
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = format!("/ip4/127.0.0.1/tcp/{}", silent.local_addr().unwrap().port());
    let handle = net.handle.clone();
    let dial = tokio::spawn(async move { handle.dial(addr.parse().unwrap()).await });
    // The dial is under way once the other side sees it. Closing this connection would end the dial.
    let _connection = silent.accept().await.unwrap();
    net.handle.shutdown().await;
    assert_eq!(dial.await.unwrap(), Err(DialError::Closed));
    assert!(net.handle.order(NetCommand::Keep(Default::default())).await.is_err());
    net.handle.shutdown().await;
}
