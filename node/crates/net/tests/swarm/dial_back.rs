//! Tests of bulk streams to nodes that cannot be dialled.
#![allow(clippy::unwrap_used, reason = "a test that cannot continue should fail with a line number")]

use crate::swarm_peer::{Peer, config, peer, started};
use net::{BulkError, BulkProtocol, NetConfig, NetEvent, NetIdentity};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

async fn open_and_dial_only() -> (Peer, Peer) {
    let mut open = peer().await;
    let mut hidden = started(NetConfig { listen: Vec::new(), ..config(&NetIdentity::generate()) }).await;
    hidden.wants(&open).await;
    hidden.connected(open.id()).await;
    let hello = open.connected(hidden.id()).await;
    assert!(hello.listen_addrs.is_empty() && hello.bulk_addrs.is_empty(), "{hello:?}");
    (open, hidden)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_a_port_dials_back() {
    let (open, mut hidden) = open_and_dial_only().await;
    let mut stream = open.handle().open_bulk(hidden.id(), BulkProtocol::Tail).await.unwrap();
    let mut inbound = hidden.net.bulk.recv().await.unwrap();
    assert_eq!((inbound.from, inbound.protocol), (open.id(), BulkProtocol::Tail));
    inbound.stream.write_u32(7).await.unwrap();
    inbound.stream.flush().await.unwrap();
    assert_eq!(stream.read_u32().await.unwrap(), 7);
    open.send(hidden.id(), "next");
    assert_eq!(hidden.frame().await.1, "next", "the request to dial is not for the application");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_a_port_is_unreachable_after_it_has_stopped() {
    let (mut open, hidden) = open_and_dial_only().await;
    hidden.handle().shutdown().await;
    open.event(NetEvent::Disconnected(hidden.id())).await;
    let error = open.handle().open_bulk(hidden.id(), BulkProtocol::Tail).await.unwrap_err();
    assert_eq!(error, BulkError::Unreachable);
}
