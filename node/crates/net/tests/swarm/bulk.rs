//! Tests of bulk streams: concurrent opens, backpressure, errors and large transfers.
#![allow(clippy::unwrap_used, reason = "a test that cannot continue should fail with a line number")]

use std::collections::BTreeSet;
use std::time::Instant;

use crate::swarm_peer::{Peer, config, pair, peer, started};
use net::{BulkError, BulkProtocol, InboundBulk, NetCommand, NetHandle, NetIdentity};
use proto::NodeId;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

/// Sends back what comes in, on every stream.
async fn echo(mut bulk: mpsc::Receiver<InboundBulk>) {
    while let Some(inbound) = bulk.recv().await {
        tokio::spawn(async move {
            let (mut read, mut write) = tokio::io::split(inbound.stream);
            let _ = tokio::io::copy(&mut read, &mut write).await;
            let _ = write.shutdown().await;
        });
    }
}

async fn assert_echoes(from: NetHandle, to: NodeId) {
    let mut stream = from.open_bulk(to, BulkProtocol::Blobs).await.unwrap();
    stream.write_u32(7).await.unwrap();
    stream.flush().await.unwrap();
    assert_eq!(stream.read_u32().await.unwrap(), 7);
}

/// A peer that advertises a forwarded port under a DNS name. The channel has one message for each connection to it.
async fn behind_a_router() -> (Peer, mpsc::UnboundedReceiver<()>) {
    let router = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut config = config(&NetIdentity::generate());
    config.advertise = vec![format!("localhost:{}", router.local_addr().unwrap().port()).parse().unwrap()];
    let peer = started(config).await;
    let target = net::socket_of(&peer.addr()).unwrap();
    let (count, connections) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        while let Ok((mut outside, _)) = router.accept().await {
            let _ = count.send(());
            let mut inside = TcpStream::connect(target).await.unwrap();
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut outside, &mut inside).await });
        }
    });
    (peer, connections)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_planes_dial_an_advertised_name_and_port() {
    let (one, (two, mut connections)) = (peer().await, behind_a_router().await);
    let (to, addrs) = (two.id(), two.handle().public_addrs());
    assert!(addrs[0].to_string().starts_with("/dns/localhost/tcp/"), "{addrs:?}");
    assert_eq!(addrs[1..], [two.addr()]);
    assert_eq!(one.handle().dial(addrs[0].clone()).await, Ok(to));
    connections.recv().await.unwrap();
    tokio::spawn(echo(two.net.bulk));
    assert_echoes(one.handle(), to).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_member_at_an_outdated_address_does_not_hide_a_node() {
    let (mut one, other, (two, _connections)) = (peer().await, peer().await, behind_a_router().await);
    // The wrong address answers first, because it needs no lookup and no router.
    let addrs = vec![other.addr(), two.handle().public_addrs()[0].clone()];
    one.handle().order(NetCommand::Learn(two.id(), addrs)).await.unwrap();
    one.handle().order(NetCommand::Keep(BTreeSet::from([two.id()]))).await.unwrap();
    one.connected(two.id()).await;
    assert!(!one.seen.iter().any(|event| matches!(event, net::NetEvent::DialFailed { .. })), "{:?}", one.seen);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_hundred_concurrent_streams_all_arrive() {
    let (one, two) = pair().await;
    let to = two.id();
    tokio::spawn(echo(two.net.bulk));
    let mut opens = JoinSet::new();
    for number in 0..200_u32 {
        let handle = one.handle();
        opens.spawn(async move {
            let mut stream = handle.open_bulk(to, BulkProtocol::Blobs).await.unwrap();
            stream.write_all(&number.to_le_bytes()).await.unwrap();
            stream.flush().await.unwrap();
            assert_eq!(stream.read_u32_le().await.unwrap(), number);
        });
    }
    assert_eq!(opens.join_all().await.len(), 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_direct_connection_carries_bytes_until_its_peer_is_removed() {
    let (one, mut two) = pair().await;
    let mut near = one.handle().open_direct(two.id(), BulkProtocol::Copies).await.unwrap();
    let mut far = two.net.bulk.recv().await.unwrap();
    assert_eq!((far.from, far.protocol), (one.id(), BulkProtocol::Copies));
    near.write_u32(7).await.unwrap();
    near.flush().await.unwrap();
    assert_eq!(far.stream.read_u32().await.unwrap(), 7);
    two.handle().order(NetCommand::Forget(one.id())).await.unwrap();
    assert!(far.stream.read_u8().await.is_err() && far.stream.write_u8(1).await.is_err());
    assert!(one.handle().open_direct(two.id(), BulkProtocol::Blobs).await.is_none());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_direct_connection_needs_the_secret() {
    let (one, mut two) = pair().await;
    let mut other = config(&NetIdentity::generate());
    other.gate.current.key[0] ^= 1;
    two.handle().order(NetCommand::SetGate(other.cluster, other.gate)).await.unwrap();
    // The actor has the new rules once it has answered this.
    let _ = two.handle().dial(two.addr()).await;
    assert!(one.handle().open_direct(two.id(), BulkProtocol::Blobs).await.is_none());
    assert!(two.net.bulk.try_recv().is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_inbound_stream_has_its_peer_and_protocol() {
    let (one, mut two) = pair().await;
    for protocol in [BulkProtocol::Blobs, BulkProtocol::Tail, BulkProtocol::Tunnel] {
        let handle = one.handle();
        let to = two.id();
        let opened = tokio::spawn(async move { handle.open_bulk(to, protocol).await });
        let inbound = two.net.bulk.recv().await.unwrap();
        assert_eq!((inbound.from, inbound.protocol), (one.id(), protocol));
        opened.await.unwrap().unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_full_queue_reports_busy_and_recovers() {
    let (one, mut two) = pair().await;
    // The application accepts no stream, so the queue fills up.
    let mut open = Vec::new();
    let refused = loop {
        match one.handle().open_bulk(two.id(), BulkProtocol::Tail).await {
            Ok(stream) => open.push(stream),
            Err(error) => break error,
        }
        assert!(open.len() < 1_000);
    };
    assert_eq!(refused, BulkError::Busy);
    assert_eq!(open.len(), 256);
    two.net.bulk.recv().await.unwrap();
    one.handle().open_bulk(two.id(), BulkProtocol::Tail).await.unwrap();
}

#[tokio::test]
async fn unknown_and_unreachable_peers_give_different_errors() {
    let (mut one, two) = pair().await;
    let nobody = NetIdentity::generate().node_id();
    assert_eq!(one.handle().open_bulk(nobody, BulkProtocol::Blobs).await.err(), Some(BulkError::Unknown));
    let (gone, addr) = (two.id(), two.addr());
    two.handle().shutdown().await;
    one.event(net::NetEvent::Disconnected(gone)).await;
    assert_eq!(one.handle().open_bulk(gone, BulkProtocol::Blobs).await.err(), Some(BulkError::Unreachable));
    assert_eq!(one.net.failed_dials.recv().await, Some((gone, addr)));
    let three = peer().await;
    three.handle().shutdown().await;
    assert_eq!(three.handle().open_bulk(gone, BulkProtocol::Blobs).await.err(), Some(BulkError::Closed));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bulk_transfer_arrives_intact_and_does_not_block_frames() {
    const TOTAL: usize = 64 << 20;
    let (one, mut two) = pair().await;
    let to = two.id();
    let mut bulk = std::mem::replace(&mut two.net.bulk, mpsc::channel(1).1);
    let received = tokio::spawn(async move {
        let mut stream = bulk.recv().await.unwrap().stream;
        let mut buffer = vec![0; 256 << 10];
        let mut hasher = blake3::Hasher::new();
        loop {
            match stream.read(&mut buffer).await.unwrap() {
                0 => return hasher.finalize(),
                len => hasher.update(&buffer[..len]),
            };
        }
    });
    let handle = one.handle();
    let since = Instant::now();
    let sent = tokio::spawn(async move {
        let mut stream = handle.open_bulk(to, BulkProtocol::Blobs).await.unwrap();
        let chunk: Vec<u8> = (0..=255).cycle().take(256 << 10).collect();
        let mut hasher = blake3::Hasher::new();
        for _ in 0..TOTAL / chunk.len() {
            hasher.update(&chunk);
            stream.write_all(&chunk).await.unwrap();
        }
        stream.shutdown().await.unwrap();
        hasher.finalize()
    });
    for number in 0..50_u8 {
        one.send(to, vec![number]);
        assert_eq!(two.frame().await.1, [number][..]);
    }
    assert_eq!(sent.await.unwrap(), received.await.unwrap());
    println!("{:.0} MiB/s", 64.0 / since.elapsed().as_secs_f64());
}
