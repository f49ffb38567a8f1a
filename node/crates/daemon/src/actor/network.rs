//! Events of the network, and the addresses and connections of members.

use std::collections::BTreeSet;

use proto::NodeId;
use proto::cluster::hold_message::HoldWithFiles;
use proto::cluster::mend_message::MendMessage;
use proto::cluster::message::Message;
use proto::history::snapshot::SnapshotMessage;
use proto::model::codec;
use rules::Input;
use rules::cluster::problem::{JOURNAL_FACT, ProblemMessage, StopReason};

use super::LoopActor;
use crate::cluster::exclusion::Exclusion;
use crate::peer_messages::encode_control_message;
use crate::spawn;
use crate::task_report::TaskReport;
use net::{NetCommand, NetEvent};

impl LoopActor {
    pub(super) fn on_net(&mut self, event: NetEvent) {
        match event {
            NetEvent::Connected(node, hello) => {
                tracing::info!(peer = %node.short(), version = %hello.version, "connected to a peer");
                self.look_for_clone(node, hello.session);
                let address = self.context.net.peer_addr(node);
                self.evidence(node).on_connected(address.as_ref().map(net::host_and_port));
                if self.peers.met(node, &hello.listen_addrs) {
                    self.send_to_all(&Message::Addrs(vec![(node, hello.listen_addrs.clone())]));
                }
                let book = Message::Addrs(self.peers.address_book());
                self.context.send(node, &book);
                self.context.send(node, &self.admission.greeting());
                self.membership.on_admitted();
                self.state.inputs.push(Input::Connected(node));
            }
            NetEvent::Disconnected(node) => {
                tracing::info!(peer = %node.short(), "disconnected");
                let now = self.now().at;
                self.evidence(node).on_disconnected(now);
                self.state.inputs.push(Input::Disconnected(node));
            }
            NetEvent::DialFailed { node, addr, obstacle } => {
                let now = self.now().at;
                self.evidence(node).on_dial_failed(now, addr.as_ref().map(net::host_and_port), obstacle);
            }
            NetEvent::Refused(node) => self.state.inputs.push(Input::Refused(node)),
            NetEvent::Removed(node) => {
                // Anybody can claim this, but only members know whether it is true.
                if self.core.view().nodes.contains_key(&node) {
                    self.membership.exclude(Exclusion::Removed);
                }
            }
            NetEvent::TicketNeeded(node) => {
                if self.core.view().nodes.contains_key(&node) {
                    self.admission.on_ticket_needed(self.core.view());
                }
            }
            NetEvent::Frame { from, bytes } => self.on_frame(from, &bytes),
            other => tracing::debug!(event = ?other, "network"),
        }
    }

    pub(super) fn listen(&mut self, node: NodeId, within: std::time::Duration) {
        // Its machine answers while it stands still for its disk, but nobody should wait for it.
        let has_failed =
            self.core.view().nodes.get(&node).is_some_and(|it| it.capacity.facts.contains_key(JOURNAL_FACT));
        let is_heard = !has_failed && self.context.net.was_heard(node, within);
        tracing::debug!(peer = %node.short(), is_heard, "a peer misses its probes");
        self.state.inputs.extend(is_heard.then_some(Input::HostHeard(node)));
    }

    fn look_for_clone(&self, node: NodeId, session: u64) {
        let mut clones = self.context.clones.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        if clones.on_connected(self.now().at, node, session) {
            self.notice(format!(
                "two daemons run with the identity of node {} ({}), perhaps because its disk was cloned; stop the clone, and let it join with an empty data directory",
                self.name_of(node),
                node.short()
            ));
        }
    }

    /// Handles what a message means for damage on this node's disk.
    fn mend_with(&mut self, from: NodeId, message: &Message) {
        match message {
            Message::Framed(frame) => {
                if let Some(message) = MendMessage::of(frame) {
                    self.replication.on_mend_message(from, message);
                }
            }
            Message::Digest(digest) => {
                let (store, stored) = (self.context.store.clone(), self.core.durable());
                if store.damage().read(|damage| damage.is_witness(from, stored)) && *digest == stored.digest() {
                    spawn::blocking(move || store.damage().update(|damage| damage.skipped_unix_ms = None));
                }
            }
            // The blob store may have found that its copy of the snapshot is damaged.
            Message::Snapshot(SnapshotMessage::Declined(_)) => {
                crate::replication::snapshots::offer(&self.context, &mut self.state.snapshots_offered);
            }
            _ => {}
        }
    }

    fn on_frame(&mut self, from: NodeId, bytes: &[u8]) {
        match codec::decode::<Message>(bytes) {
            // The disk is too slow or full. The missing entries are requested again later.
            Ok(Message::Entries { .. }) if self.state.commits.is_full() => {
                tracing::debug!(peer = %from.short(), "entries were dropped because too many wait to be written to the disk");
            }
            // Many signatures are verified in another thread, because the loop must send heartbeats in time.
            Ok(Message::Entries { entries, more }) if entries.len() > 16 => {
                let reports = self.reports.0.clone();
                spawn::blocking(move || {
                    let entries = entries.into_iter().filter_map(|entry| entry.verify().ok()).collect();
                    let _ = reports.send(TaskReport::Input(Input::Entries { from, entries, fresh: false, more }));
                });
            }
            Ok(Message::SecretChanged(change)) => self.state.secret_changes.push((from, *change)),
            Ok(Message::Secret(secret)) => {
                let change = self.admission.change_to(secret);
                self.state.secret_changes.push((from, change));
            }
            Ok(Message::Addrs(book)) => self.state.reported_addrs.extend(book),
            Ok(Message::Framed(frame)) if let Some(request) = HoldWithFiles::of(&frame) => {
                self.on_hold_with_files(from, request)
            }
            Ok(Message::Framed(frame)) if let Some(message) = ProblemMessage::of(&frame) => {
                self.on_problem_message(from, message);
            }
            Ok(message) => {
                if message == Message::Leaving {
                    self.evidence(from).on_stopping(StopReason::Unknown);
                }
                self.mend_with(from, &message);
                self.state.inputs.push(Input::Received { from, message });
            }
            Err(error) => tracing::warn!(peer = %from.short(), %error, "received an invalid message"),
        }
    }

    /// Passes the known addresses of members to the network and connects to them.
    pub(super) fn find_peers(&mut self) {
        for (&node, addrs) in self.peers.known() {
            self.net_orders.send(NetCommand::Learn(node, addrs.iter().cloned().collect()));
        }
        self.keep_connected();
    }

    /// Keeps connections to all members. Does nothing if the members have not changed.
    pub(super) fn keep_connected(&mut self) {
        let me = self.context.me;
        let known = self.core.view().nodes.keys().chain(self.peers.known().keys()).copied();
        let wanted: BTreeSet<NodeId> = known.filter(|&node| node != me).collect();
        if self.state.connected_members != wanted {
            self.state.connected_members.clone_from(&wanted);
            self.net_orders.send(NetCommand::Keep(wanted));
        }
    }

    pub(super) fn send_to_all(&self, message: &Message) {
        let Some(bytes) = encode_control_message(message) else { return };
        let connected = self.core.view().nodes.iter().filter(|(_, seen)| seen.connected);
        for (&node, _) in connected.filter(|&(&node, _)| node != self.context.me) {
            let _ = self.context.net.send(node, bytes.clone());
        }
    }

    /// Stores addresses of members that other nodes reported. Addresses that a member reported itself take precedence.
    pub(super) fn note_addrs(&mut self) {
        for (node, addrs) in std::mem::take(&mut self.state.reported_addrs) {
            let known = self.peers.known().contains_key(&node);
            if node == self.context.me || known || self.admission.is_removed(node) || self.is_gone(node) {
                continue;
            }
            self.peers.met(node, &addrs);
            let addrs = addrs.iter().filter_map(|addr| addr.parse().ok()).collect();
            self.net_orders.send(NetCommand::Learn(node, addrs));
        }
    }

    /// Learns the addresses that members advertise, so that this node can connect to members that it has never met.
    pub(super) fn learn_addrs(&mut self) {
        let news: Vec<(NodeId, Vec<String>)> = self
            .core
            .view()
            .nodes
            .iter()
            .filter(|&(&node, seen)| node != self.context.me && !seen.connected)
            .filter_map(|(&node, seen)| Some((node, seen.advert.as_ref()?.addrs.clone())))
            .collect();
        for (node, addrs) in news {
            let addrs = addrs.iter().filter_map(|addr| addr.parse().ok()).collect();
            self.net_orders.send(NetCommand::Learn(node, addrs));
        }
    }
}
