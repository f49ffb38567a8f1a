//! The nodes in a plan: which of them could run a job, and what each has free over time.

use std::collections::BTreeMap;
use std::rc::Rc;

use proto::cluster::message::Accepting;
use proto::model::capacity::{Capacity, Gpu, Requirement, Reservation, UnmetRequirement};
use proto::model::gpus::{GpuRanking, card_of};
use proto::model::id::NodeId;
use proto::model::job::GroupSpec;
use proto::model::round::NodeKind;
use proto::model::time::millis;

use super::timeline::{Amounts, CPUS, FOREVER, GPUS, HeldAmounts, JobEnd, MEMORY, SOON, Timeline};
use crate::cluster::view::{ADOPTION_GRACE, NodeView, Presence, View};
use crate::scheduling::placement::gpu_ranking;

/// What does not change from one plan of a forecast to the next. Nodes are in the order of their ids.
pub struct NodeCatalog<'a> {
    view: &'a View,
    now_unix_ms: u64,
    pub(super) shapes: Vec<Rc<NodeShape<'a>>>,
    pub(super) ranking: GpuRanking,
    able: BTreeMap<(&'a str, &'a Requirement), AbleNodes<'a>>,
}

/// One entry for each node. It is `None` if the node could not run the job even when idle.
pub(super) type AbleNodes<'a> = Rc<[Option<AbleNode<'a>>]>;

pub(super) struct AbleNode<'a> {
    pub(super) kind: NodeKind<'a>,
    /// What the job takes there, for each model of cards that it could get.
    pub(super) needs: Vec<Amounts>,
    pub(super) is_restarting: bool,
}

/// The resources of a node. Equal cards are only counted, because the worker chooses among them.
pub(super) struct NodeShape<'a> {
    limit: Amounts,
    /// The cards that jobs can get, each with its position in [`Amounts`].
    cards: Vec<(&'a Gpu, usize)>,
}

/// A node during one plan.
pub(super) struct NodeRow<'a> {
    pub(super) id: NodeId,
    pub(super) seen: &'a NodeView,
    shape: Rc<NodeShape<'a>>,
    /// It leaves preemptible jobs out, because they give way.
    pub(super) timeline: Timeline,
    /// All that is reserved now, and the part that will not give way.
    pub(super) used: Reservation,
    firm: Reservation,
    preemptible: Reservation,
    /// The position in the timeline of each card that jobs share.
    shared: BTreeMap<usize, usize>,
    /// When the first of those jobs is expected to end.
    pub(super) first_share_end: u64,
    /// The number of turns on this node that the plan has not reached yet.
    pub(super) later_turns: u32,
    /// It grows with each change.
    pub(super) revision: u32,
}

impl<'a> NodeShape<'a> {
    fn of(capacity: &'a Capacity) -> Self {
        let mut shape = Self { limit: Amounts::default(), cards: Vec::new() };
        shape.limit[CPUS] = capacity.cpu_milli.into();
        shape.limit[MEMORY] = capacity.memory.0;
        let mut next = GPUS;
        for gpu in capacity.gpus.iter().filter(|gpu| capacity.is_gpu_available(gpu)) {
            let equal = shape.cards.iter().find(|(other, _)| other.name == gpu.name && other.memory == gpu.memory);
            let position = equal.map_or(next, |(_, position)| *position);
            // The seventh model and all further ones count as one.
            next = next.max(position + 1).min(shape.limit.len() - 1);
            shape.limit[position] += 1;
            shape.cards.push((gpu, position));
        }
        shape
    }

    fn card(&self, uuid: &str) -> Option<usize> {
        self.cards.iter().position(|(gpu, _)| gpu.uuid == uuid)
    }

    fn needs(&self, capacity: &Capacity, requirement: &Requirement) -> Vec<Amounts> {
        let (cpu_milli, memory) = capacity.taken_by(requirement);
        let base = without_cards(&Reservation { cpu_milli, memory, ..Reservation::default() });
        let count = requirement.gpus as usize;
        if count == 0 {
            return vec![base];
        }
        let kinds = requirement.kinds(self.cards.iter().map(|(gpu, _)| *gpu)).into_iter();
        let needs = kinds.filter(|gpus| gpus.len() >= count).map(|gpus| {
            let mut need = base;
            gpus[..count].iter().filter_map(|gpu| self.card(&gpu.uuid)).for_each(|at| need[self.cards[at].1] += 1);
            need
        });
        needs.collect()
    }
}

pub(super) fn without_cards(reservation: &Reservation) -> Amounts {
    let mut amounts = Amounts::default();
    amounts[CPUS] = reservation.cpu_milli.into();
    amounts[MEMORY] = reservation.memory.0;
    amounts
}

impl<'a> NodeCatalog<'a> {
    #[must_use]
    pub fn new(view: &'a View, now_unix_ms: u64) -> Self {
        let shapes = view.nodes.values().map(|seen| Rc::new(NodeShape::of(&seen.capacity))).collect();
        Self { view, now_unix_ms, shapes, ranking: gpu_ranking(view), able: BTreeMap::new() }
    }

    pub(super) fn able_nodes(&mut self, spec: &'a GroupSpec) -> AbleNodes<'a> {
        let key = (spec.user.as_str(), &spec.requirement);
        if let Some(known) = self.able.get(&key) {
            return known.clone();
        }
        let nodes = self.view.nodes.iter().zip(&self.shapes);
        let able: AbleNodes = nodes.map(|((&node, seen), shape)| self.able_node(node, seen, shape, spec)).collect();
        self.able.insert(key, able.clone());
        able
    }

    fn able_node(&self, node: NodeId, seen: &'a NodeView, shape: &NodeShape, spec: &GroupSpec) -> Option<AbleNode<'a>> {
        let requirement = &spec.requirement;
        let is_restarting = self.is_restarting(node, seen);
        let may_pass = |unmet: &UnmetRequirement| match unmet {
            UnmetRequirement::GpuBusy { .. } => true,
            UnmetRequirement::NotAlive | UnmetRequirement::NotAccepting => is_restarting,
            _ => false,
        };
        let is_able = seen.advert.is_some()
            && self.view.admits(node, &spec.user, requirement)
            && self.view.lacks(node, requirement, &Reservation::default()).iter().all(may_pass);
        let needs = is_able.then(|| shape.needs(&seen.capacity, requirement)).filter(|needs| !needs.is_empty())?;
        Some(AbleNode { kind: seen.capacity.kind(requirement), needs, is_restarting })
    }

    fn is_restarting(&self, node: NodeId, seen: &NodeView) -> bool {
        let is_recent = |since_unix_ms: u64| self.now_unix_ms.saturating_sub(since_unix_ms) < millis(ADOPTION_GRACE);
        !seen.record.is_drained()
            && match (self.view.presence(node), seen.accepting()) {
                (Presence::Up, accepting) => accepting == Accepting::Starting,
                (Presence::DaemonDown(_), Accepting::Yes | Accepting::Starting) => {
                    seen.absence.is_none_or(|absence| is_recent(absence.unix_ms))
                }
                _ => false,
            }
    }
}

impl<'a> NodeRow<'a> {
    pub(super) fn new(id: NodeId, seen: &'a NodeView, shape: Rc<NodeShape<'a>>) -> Self {
        let (used, firm, preemptible, shared) = Default::default();
        let (timeline, first_share_end) = (Timeline::new(shape.limit), FOREVER);
        Self {
            id,
            seen,
            shape,
            timeline,
            used,
            firm,
            preemptible,
            shared,
            first_share_end,
            later_turns: 0,
            revision: 0,
        }
    }

    /// Counts a job from now on. A shared card is held until the last of its jobs ends.
    pub(super) fn add(&mut self, reservation: &Reservation, is_preemptible: bool, end: JobEnd, started_unix_ms: u64) {
        self.revision += 1;
        self.used.add(reservation);
        if is_preemptible {
            return self.preemptible.add(reservation);
        }
        self.firm.add(reservation);
        let mut own = without_cards(reservation);
        for entry in &reservation.gpus {
            let Some(card) = self.shape.card(card_of(entry)) else { continue };
            let model = self.shape.cards[card].1;
            if card_of(entry) == entry {
                own[model] += 1;
                continue;
            }
            self.first_share_end = self.first_share_end.min(end.expected);
            if let Some(&position) = self.shared.get(&card) {
                self.timeline.prolong(position, end, started_unix_ms);
            } else {
                let amounts = std::array::from_fn(|at| u64::from(at == model));
                self.shared.insert(card, self.timeline.hold(HeldAmounts { amounts, end, started_unix_ms }));
            }
        }
        self.timeline.hold(HeldAmounts { amounts: own, end, started_unix_ms });
    }

    /// Counts what the node has `advertised` beyond the attempts that were added. CPUs and GPUs belong to jobs that are
    /// just starting or ending. Memory is what running jobs use without having asked for it, so it stays until `last_end`.
    pub(super) fn add_rest(&mut self, advertised: &Reservation, last_end: JobEnd) {
        let cpu_milli = advertised.cpu_milli.saturating_sub(self.used.cpu_milli);
        let gpus = advertised.gpus.difference(&self.used.gpus).cloned().collect();
        self.add(&Reservation { cpu_milli, gpus, ..Reservation::default() }, false, JobEnd::at(SOON), 0);
        let mut memory = Reservation::default();
        memory.memory.0 = advertised.memory.0.saturating_sub(self.used.memory.0);
        self.add(&memory, false, last_end.later(JobEnd::at(SOON)), 0);
    }

    /// Whether a job with this reservation delays none for which room is kept. A share counts like its whole card.
    pub(super) fn admits(&self, reservation: &Reservation, end: JobEnd) -> bool {
        let mut amounts = without_cards(reservation);
        for card in reservation.gpus.iter().filter_map(|entry| self.shape.card(card_of(entry))) {
            amounts[self.shape.cards[card].1] += 1;
        }
        self.timeline.admits(&amounts, end)
    }

    /// What the worker would reserve for a job now, and whether preemptible jobs would have to give way.
    pub(super) fn reserve(&self, requirement: &Requirement) -> Option<(Reservation, bool)> {
        if let Some(reservation) = self.seen.capacity.reserve(requirement, &self.used) {
            return Some((reservation, false));
        }
        if requirement.is_preemptible() || self.preemptible.cpu_milli == 0 {
            return None;
        }
        let mut capacity = self.seen.capacity.clone();
        capacity.free_gpu_memory(&self.preemptible);
        Some((capacity.reserve(requirement, &self.firm)?, true))
    }

    /// A quick check. False if no job with GPUs, or no job without, can start here now.
    pub(super) fn may_have_room(&self, needs_gpus: bool) -> bool {
        let has_card = || self.shape.cards.iter().any(|(gpu, _)| !self.firm.gpus.contains(&gpu.uuid));
        self.firm.cpu_milli < self.seen.capacity.cpu_milli && (!needs_gpus || has_card())
    }
}
