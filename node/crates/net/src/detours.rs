//! Control connections through relays, for members that cannot reach each other in either direction.
//!
//! A node reserves at every relay that it is directly connected to, so any common neighbour can connect two nodes.
//! These dials run beside those of the address book, and their failures are not reported.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::num::NonZeroU8;
use std::time::{Duration, Instant};

use libp2p::swarm::ConnectionId;
use libp2p::swarm::dial_opts::{DialOpts, PeerCondition};
use proto::NodeId;
use rand::seq::SliceRandom as _;

use super::actor::{ControlActor, dial_opts};
use super::identity::peer_id_of;
use super::relay::{self, Reservations};

/// Time between two looks at the members, while one of them has no direct connection.
pub(super) const LOOK_EVERY: Duration = Duration::from_millis(500);
/// Direct dials get this head start. Each further pause is twice as long, up to [`PAUSE_MAX`] for each
/// member without a connection. This limits the rate of dials when many machines are off.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(8);
/// Time between two attempts to replace a circuit with a direct connection.
const DIRECT_EVERY: Duration = Duration::from_secs(30);
/// Maximum number of relays that one dial tries, one after another.
const TRIED_MAX: usize = 8;

/// The state of the control actor about relays.
#[derive(Default)]
pub(super) struct Detours {
    /// Whether [`ControlActor::look_for_detours`] may have something to do.
    pub(super) needs_look: bool,
    pub(super) reservations: Reservations,
    /// The directly connected peers that relay, and whether a circuit through each of them has worked.
    relays: BTreeMap<NodeId, bool>,
    circuits: HashMap<ConnectionId, NodeId>,
    dials: HashMap<ConnectionId, NodeId>,
    /// The time of the next dial to each member without a direct connection, and the pause before it.
    plans: BTreeMap<NodeId, (Instant, Duration)>,
}

impl Detours {
    /// `via` is the relay of the connection.
    pub(super) fn on_up(&mut self, node: NodeId, via: Option<NodeId>, does_relay: bool, now: Instant) {
        self.needs_look = true;
        if let Some(via) = via {
            self.relays.entry(via).and_modify(|has_worked| *has_worked = true);
            self.plans.insert(node, (now + PAUSE_MAX, PAUSE_MIN));
        } else {
            // Without a relay, the pauses have grown in vain.
            self.plans.retain(|&other, _| other != node && !(does_relay && self.relays.is_empty()));
            self.relays.extend(does_relay.then_some((node, false)));
        }
    }

    /// A lost circuit is replaced at once.
    pub(super) fn on_down(&mut self, node: NodeId, now: Instant) {
        self.needs_look = true;
        self.relays.remove(&node);
        self.plans.entry(node).and_modify(|plan| *plan = (now, PAUSE_MIN));
    }

    /// Returns the circuits that this connection replaces.
    pub(super) fn on_established(&mut self, id: ConnectionId, node: NodeId, is_circuit: bool) -> Vec<ConnectionId> {
        self.dials.remove(&id);
        if is_circuit {
            self.circuits.insert(id, node);
            return Vec::new();
        }
        self.circuits.iter().filter(|&(_, &to)| to == node).map(|(&id, _)| id).collect()
    }

    pub(super) fn on_closed(&mut self, id: ConnectionId) {
        self.circuits.remove(&id);
    }

    /// Returns whether the dial was one of this module.
    pub(super) fn on_dial_failed(&mut self, id: ConnectionId) -> bool {
        self.dials.remove(&id).is_some()
    }

    /// The relays to try. Half of them have worked before, if there are so many. The others are random, so that every
    /// relay gets its turn.
    fn candidates(&self) -> Vec<NodeId> {
        let mut all: Vec<NodeId> = self.relays.keys().copied().collect();
        all.shuffle(&mut rand::rng());
        let mut chosen: Vec<NodeId> = all.extract_if(.., |relay| self.relays[&*relay]).take(TRIED_MAX / 2).collect();
        chosen.extend(all);
        chosen.truncate(TRIED_MAX);
        chosen
    }
}

impl ControlActor {
    /// Reserves at new relays, and starts the dials that are due.
    pub(super) fn look_for_detours(&mut self) {
        let (now, detours) = (Instant::now(), &mut self.detours);
        for &relay in detours.relays.keys() {
            detours.reservations.reserve(&mut self.swarm, relay);
        }
        let relayed: BTreeSet<NodeId> = detours.circuits.values().copied().collect();
        let is_indirect = |node: &NodeId| relayed.contains(node) || !self.swarm.is_connected(&peer_id_of(*node));
        let indirect: BTreeSet<NodeId> = self.book.wanted().filter(is_indirect).collect();
        detours.plans.retain(|node, _| indirect.contains(node));
        detours.needs_look = !indirect.is_empty() && !detours.relays.is_empty();
        let missing = u32::try_from(indirect.difference(&relayed).count()).unwrap_or(u32::MAX);
        for node in indirect {
            let (at, pause) = *detours.plans.entry(node).or_insert((now + PAUSE_MIN, PAUSE_MIN));
            if at > now || detours.dials.values().any(|&to| to == node) {
                continue;
            }
            let (opts, pause) = if relayed.contains(&node) {
                (dial_opts(peer_id_of(node), self.book.addrs(node)), DIRECT_EVERY)
            } else {
                (through_one_of(&detours.candidates(), node), pause)
            };
            detours.plans.insert(node, (now + pause, (PAUSE_MAX * missing.max(1)).min(pause * 2)));
            let id = opts.connection_id();
            // An error means that there is no address or no relay.
            detours.dials.extend(self.swarm.dial(opts).ok().map(|()| (id, node)));
        }
    }
}

fn through_one_of(relays: &[NodeId], node: NodeId) -> DialOpts {
    let addrs = relays.iter().copied().map(relay::through).collect();
    let opts = DialOpts::peer_id(peer_id_of(node)).condition(PeerCondition::Always).addresses(addrs);
    opts.override_dial_concurrency_factor(NonZeroU8::MIN).build()
}
