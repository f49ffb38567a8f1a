//! A node's view of the cluster: the other nodes, and all groups that are not finished. The rules read it, and only the
//! core changes it. Its size depends on the current jobs and nodes, not on the history.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proto::cluster::group_kind::{GroupKind, not_begun};
use proto::cluster::live_group::LiveGroup;
use proto::cluster::message::{Accepting, Advert};
use proto::cluster::reserved::{QueueNotes, ReservedRoom};
use proto::history::entry::Position;
use proto::history::log::VersionVector;
use proto::history::record::{GroupRecord, JobRecord, NodeRecord, Record, RecordKey};
use proto::injected_bug::{InjectedBug, is_injected};
use proto::model::capacity::{Capacity, Requirement, Reservation, UnmetRequirement};
use proto::model::id::{GroupId, JobId, NodeId};
use proto::model::job::GroupSpec;
use proto::model::time::{Timestamp, millis};
use proto::people::{Ledger, PEOPLE, Policy};

use crate::cluster::contested::ContestedGroups;
use crate::cluster::duty::{Duty, Nodes};
use crate::cluster::failures::NodeFailures;
use crate::cluster::membership::Liveness;
use crate::cluster::minority::{Absence, Side};
use crate::cluster::patience::OutageWaits;

/// Default time to wait for a daemon that refuses connections, because it may be restarting. During this time, its running
/// attempts do not count as lost.
pub const ADOPTION_GRACE: Duration = Duration::from_secs(30);

/// The label of the members that a restore has removed. Their machines are expected to join again under the same names.
pub const BEFORE_RESTORE_LABEL: &str = "fnode.restore/before";

/// Maximum total size of the paths that nodes look for, in bytes. Each node lists the paths that it has in its advert.
const DATA_WANTED_BYTES: usize = 256 << 10;

/// A node's view of the cluster.
#[derive(Debug)]
pub struct View {
    /// The node that has this view.
    pub me: NodeId,
    /// All known nodes that were not removed, including this one.
    pub nodes: BTreeMap<NodeId, NodeView>,
    /// Members that were removed from the cluster. Their messages are ignored.
    pub removed: BTreeSet<NodeId>,
    /// Their names, except for those with [`BEFORE_RESTORE_LABEL`].
    pub removed_names: BTreeSet<String>,
    /// Temporary nodes that have left.
    pub retired: BTreeSet<NodeId>,
    /// All groups with unfinished jobs.
    pub groups: BTreeMap<GroupId, Box<LiveGroup>>,
    /// For each log that this node has written, also before restarts, the last entry that another node has on disk.
    pub held: VersionVector,
    /// The weights and quotas of users and projects.
    pub policy: Policy,
    /// What the jobs of `groups` use, according to the log.
    pub ledger: Ledger,
    /// The factor by which this node waits longer for replies, because it is overloaded. It is usually 1.
    pub slowdown: u32,
    /// The factor by which the jobs of a simulation are shorter than real ones. It is 1 in reality.
    pub(crate) speed: u32,
    /// The jobs of `groups` that have a running attempt.
    pub(crate) running: BTreeSet<JobId>,
    pub(crate) contested: ContestedGroups,
    pub patience: OutageWaits,
    pub failures: NodeFailures,
}

/// What this node knows about a node.
#[derive(Clone, Debug, Default)]
pub struct NodeView {
    /// Its last advert. `None` if none was received.
    pub advert: Option<Advert>,
    /// The capacity in its advert plus the labels that users have set.
    pub capacity: Capacity,
    /// Its record in the replicated state.
    pub record: NodeRecord,
    /// Its state in the membership protocol. `None` if the protocol has never seen it.
    pub liveness: Option<Liveness>,
    /// Whether that protocol has given it up, but its machine may only be overloaded. It keeps its jobs, and must ask
    /// for new ones.
    pub is_stalled: bool,
    /// Whether a control stream to it is open.
    pub connected: bool,
    /// Since when its host refuses connections, which means that its daemon is not running.
    pub refused_at: Option<Timestamp>,
    /// The last entry of this node's current log that it has on disk.
    pub acked_seq: u64,
    /// Whether it has confirmed all entries that this node wrote before its last start.
    pub holds_earlier_logs: bool,
    /// True for a member that has not sent any message since this daemon was started. It counts as alive for a short
    /// time.
    pub silent_since_start: bool,
    /// When it sent a message after it was declared dead. It counts as alive until the membership protocol decides
    /// again.
    pub spoke_after_death_at: Option<Timestamp>,
    /// When it became unreachable, in milliseconds since 1970, measured by this node. `None` if it is reachable, or if
    /// it was already away when this daemon was started.
    pub away_since_unix_ms: Option<u64>,
    /// Since when its attempts are awaited. Unlike `away_since_unix_ms`, every unreachable node has it.
    pub absence: Option<Absence>,
    /// Whether it is away after `fnode shutdown`, which leaves its jobs running.
    pub has_announced_shutdown: bool,
    /// Whether its maintenance has begun, or begins within a few minutes.
    pub is_near_maintenance: bool,
    /// Known only of the node that has the view.
    pub side: Side,
    /// The room that it keeps for waiting jobs, in the order in which they get it.
    pub reserved: Vec<ReservedRoom>,
    pub notes: QueueNotes,
}

/// Whether a node is available.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    /// It works.
    Up,
    /// Its daemon is not running since this time, but its host is. Its running attempts may continue when the daemon is
    /// back.
    DaemonDown(Timestamp),
    /// The node was declared dead.
    Down,
}

impl View {
    /// Creates the view of a node that knows no other nodes.
    #[must_use]
    pub fn new(me: NodeId) -> Self {
        let own = NodeView { liveness: Some(Liveness::Alive), connected: true, ..NodeView::default() };
        let held = VersionVector::default();
        let (nodes, policy, ledger) = (BTreeMap::from([(me, own)]), Policy::default(), Ledger::default());
        Self {
            me,
            nodes,
            removed: BTreeSet::new(),
            removed_names: BTreeSet::new(),
            retired: BTreeSet::new(),
            groups: BTreeMap::new(),
            held,
            policy,
            ledger,
            slowdown: 1,
            speed: 1,
            running: BTreeSet::new(),
            contested: ContestedGroups::default(),
            patience: OutageWaits::default(),
            failures: NodeFailures::default(),
        }
    }

    /// The milliseconds of a wait in the rules of the queue.
    pub(crate) fn wait_ms(&self, wait: Duration) -> u64 {
        millis(wait) / u64::from(self.speed)
    }

    /// Replaces all groups by those that were loaded from the store.
    pub(crate) fn load(&mut self, groups: BTreeMap<GroupId, Box<LiveGroup>>) {
        self.groups = groups;
        for (&group, live) in &mut self.groups {
            live.record.apply_edits();
            live.kind = GroupKind::of(&live.record);
            self.ledger.count(&live.record, 1);
            self.contested.add(group, &live.record);
            let running = live.jobs.iter().filter(|(_, job)| has_running_attempt(job));
            self.running.extend(running.map(|(&member, _)| JobId { group, member }));
        }
    }

    /// Whether `node` is available.
    #[must_use]
    pub fn presence(&self, node: NodeId) -> Presence {
        match self.nodes.get(&node) {
            Some(_) if node == self.me => Presence::Up,
            Some(seen) => seen.presence(),
            None => Presence::Down,
        }
    }

    /// Whether `node` is available, as far as this node knows.
    #[must_use]
    pub fn is_up(&self, node: NodeId) -> bool {
        self.presence(node) == Presence::Up
    }

    /// All other nodes that are available.
    pub fn peers(&self) -> impl Iterator<Item = NodeId> + '_ {
        let is_up = |&(&node, seen): &(&NodeId, &NodeView)| node != self.me && seen.presence() == Presence::Up;
        self.nodes.iter().filter(is_up).map(|(&node, _)| node)
    }

    /// Whether `node` is available and permanent, and has the protocol that `group` needs. Every node can end a stopped group.
    pub(crate) fn can_coordinate(&self, node: NodeId, group: GroupId) -> bool {
        let is_stopped = || self.groups.get(&group).is_some_and(|live| live.record.stop.is_some());
        let needs_upgrade = || self.spec(group).is_some_and(|spec| self.needs_upgrade(node, spec));
        self.is_up(node) && !self.is_temporary(node) && (!needs_upgrade() || is_stopped())
    }

    /// The next coordinator of `group` if the current one is lost: the node with the highest rank that can coordinate it.
    #[must_use]
    pub fn next_coordinator(&self, group: GroupId) -> Option<NodeId> {
        let nodes = Nodes { me: self.me, all: &self.nodes };
        self.quota_coordinator(group).or_else(|| nodes.responsible(&group.0, Duty::Group(self, group)))
    }

    /// The only node that may place the jobs of `group`, if a quota limits them. It is the same for all groups, unless
    /// one needs a protocol that it lacks.
    pub(crate) fn quota_coordinator(&self, group: GroupId) -> Option<NodeId> {
        let is_limited = self.spec(group).is_some_and(|spec| self.policy.limits(spec))
            && self.groups[&group].record.stop.is_none()
            && !is_injected(InjectedBug::QuotaPerCoordinator);
        let nodes = Nodes { me: self.me, all: &self.nodes };
        is_limited.then(|| nodes.responsible(b"queue", Duty::Queue(self, group)))?
    }

    /// Whether only another node may start jobs under the quotas of `group` now. That is also so while a node of the
    /// release before has waiting jobs under one of them: it knows nothing of this node's offers.
    pub(crate) fn is_quota_elsewhere(&self, group: GroupId) -> bool {
        let Some((coordinator, spec)) = self.quota_coordinator(group).zip(self.spec(group)) else { return false };
        if coordinator != self.me {
            return true;
        }
        let older: Vec<NodeId> = self.peers().filter(|&node| self.needs_upgrade(node, spec)).collect();
        !older.is_empty() && self.groups.values().any(|live| self.competes_under_quota(&live.record, spec, &older))
    }

    /// Whether one of `coordinators` may start a job of `record` under a quota that `spec` is under, too.
    fn competes_under_quota(&self, record: &GroupRecord, spec: &GroupSpec, coordinators: &[NodeId]) -> bool {
        let Some((claim, submitted)) = record.claim.zip(record.submitted.as_ref()) else { return false };
        let other = &submitted.spec;
        coordinators.contains(&claim.coordinator)
            && (other.user == spec.user || other.project == spec.project)
            && not_begun(record, other) > 0
            && !record.is_on_hold(None)
            && self.policy.limits(other)
    }

    /// Updates the view with a changed record. Finished groups are removed.
    pub fn on_record(&mut self, key: &RecordKey, record: Record) {
        match (key, record) {
            (RecordKey::Group(group), Record::Group(mut record)) => {
                record.apply_edits();
                if let Some(before) = self.groups.get(group) {
                    self.ledger.count(&before.record, -1);
                    self.contested.remove(*group, &before.record);
                }
                if record.is_finished() {
                    for member in self.groups.remove(group).into_iter().flat_map(|live| live.jobs.into_keys()) {
                        self.running.remove(&JobId { group: *group, member });
                    }
                } else {
                    self.ledger.count(&record, 1);
                    self.contested.add(*group, &record);
                    let live = self.groups.entry(*group).or_default();
                    live.kind = GroupKind::of(&record);
                    live.record = record;
                }
            }
            (RecordKey::Job(job), Record::Job(record)) => {
                // Ignore late changes of a finished group.
                if let Some(group) = self.groups.get_mut(&job.group) {
                    let runs = has_running_attempt(&record);
                    group.on_job(job.member, record);
                    if runs && group.jobs.contains_key(&job.member) {
                        self.running.insert(*job);
                    } else {
                        self.running.remove(job);
                    }
                }
            }
            (RecordKey::Document(key), Record::Document(record)) if PEOPLE.covers(key) => {
                self.policy.apply(&key.name, record.text());
            }
            (RecordKey::Node(node), Record::Node(record)) => {
                if record.removed && *node != self.me {
                    self.nodes.remove(node);
                    self.removed.insert(*node);
                    if !record.labels.is_some_and(|(_, labels)| labels.contains_key(BEFORE_RESTORE_LABEL)) {
                        self.removed_names.extend(record.joined.map(|(_, name, _)| name));
                    }
                } else {
                    if record.is_retired() {
                        self.retired.insert(*node)
                    } else {
                        self.retired.remove(node)
                    };
                    let view = self.nodes.entry(*node).or_default();
                    view.record = record;
                    view.merge_labels();
                }
            }
            _ => {}
        }
    }

    /// Updates the view with an advert. Returns false if it is not newer than the last one.
    pub fn on_advert(&mut self, node: NodeId, advert: Advert) -> bool {
        if self.removed.contains(&node) {
            return false;
        }
        let view = self.nodes.entry(node).or_default();
        if view.advert.as_ref().is_some_and(|old| old.version >= advert.version) {
            return false;
        }
        view.advert = Some(advert);
        view.merge_labels();
        true
    }

    /// Whether there are `names`, and each of them names only nodes that were removed.
    pub(crate) fn are_removed(&self, names: &BTreeSet<String>) -> bool {
        let is_removed = |name: &String| {
            let has_id = |node: &NodeId| name.len() >= 8 && node.to_string().starts_with(name.as_str());
            let is_member = self.nodes.iter().any(|(&node, seen)| {
                seen.advert.as_ref().is_some_and(|advert| advert.is_called(node, name))
                    || seen.record.joined.as_ref().is_some_and(|(_, joined, _)| joined == name)
            });
            !is_member && (self.removed_names.contains(name) || self.removed.iter().any(has_id))
        };
        !self.removed.is_empty() && !names.is_empty() && names.iter().all(is_removed)
    }

    /// Whether the owner of `node` lets it start such a job of `user` now.
    pub(crate) fn admits(&self, node: NodeId, user: &str, requirement: &Requirement) -> bool {
        self.nodes.get(&node).is_none_or(|seen| crate::cluster::abilities::admits(&seen.capacity, user, requirement))
    }

    /// Whether the entry at `position`, which this node has, is also on another node's disk. An outcome is shown as
    /// final only then, because one disk may be lost. An entry of another author is always on its author's disk.
    #[must_use]
    pub fn is_held(&self, position: Position) -> bool {
        position.log.author != self.me || self.held.covers(position)
    }

    /// Remembers which entries another node has on disk. Only entries of this node matter.
    pub fn on_held(&mut self, heads: impl IntoIterator<Item = Position>) {
        let me = self.me;
        for position in heads.into_iter().filter(|position| position.log.author == me) {
            self.held.raise(position);
        }
    }

    /// The specification of a group. `None` if its submission is unknown.
    #[must_use]
    pub fn spec(&self, group: GroupId) -> Option<&GroupSpec> {
        self.groups.get(&group)?.record.submitted.as_ref().map(|submitted| &*submitted.spec)
    }

    /// The labels that users have set for this node.
    #[must_use]
    pub fn own_labels(&self) -> BTreeMap<String, String> {
        let labels = self.nodes.get(&self.me).and_then(|own| own.record.labels.as_ref());
        labels.map(|(_, labels)| labels.clone()).unwrap_or_default()
    }

    /// Whether the result of `job` is known. Also true if its group is no longer in the view, because then all its jobs
    /// have ended.
    #[must_use]
    pub fn has_outcome(&self, job: JobId) -> bool {
        self.groups.get(&job.group).is_none_or(|live| live.has_outcome(job.member))
    }

    /// Whether a user requested to stop `job`.
    #[must_use]
    pub fn is_stop_requested(&self, job: JobId) -> bool {
        self.groups.get(&job.group).is_some_and(|group| {
            group.record.stop.is_some() || group.jobs.get(&job.member).is_some_and(|record| record.stop.is_some())
        })
    }

    /// The paths that unfinished jobs need. Each node reports which of them it has ([`proto::Capacity::data`]). If
    /// there are too many for an advert, only those of the oldest jobs are included. The others follow when these jobs
    /// have ended.
    #[must_use]
    pub fn data_wanted(&self) -> BTreeSet<String> {
        let specs = self.groups.values().filter_map(|live| live.record.submitted.as_ref());
        let mut wanted = BTreeSet::new();
        let mut bytes = 0;
        for path in specs.flat_map(|submitted| &submitted.spec.requirement.data) {
            if !wanted.contains(path) {
                bytes += path.len() + 8;
                if bytes > DATA_WANTED_BYTES {
                    break;
                }
                wanted.insert(path.clone());
            }
        }
        wanted
    }

    /// Whether `node` can store copies of files. It must be available and permanent, and its last advert must not show a full disk.
    #[must_use]
    pub fn has_room(&self, node: NodeId) -> bool {
        self.nodes.get(&node).map_or(node == self.me, |seen| self.has_room_as_seen(node, seen))
    }

    /// All nodes for which [`Self::has_room`] is true, including this one, in order.
    pub fn with_room(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.nodes.iter().filter(|&(&node, seen)| self.has_room_as_seen(node, seen)).map(|(&node, _)| node)
    }

    fn has_room_as_seen(&self, node: NodeId, seen: &NodeView) -> bool {
        let is_up = node == self.me || seen.presence() == Presence::Up;
        is_up && !self.is_temporary(node) && !seen.is_disk_full()
    }

    /// The requirements that `node` does not meet when `used` is reserved. This includes reasons that concern the node
    /// itself, for example that it is not available.
    #[must_use]
    pub fn lacks(&self, node: NodeId, requirement: &Requirement, used: &Reservation) -> Vec<UnmetRequirement> {
        self.lacks_beside(node, requirement, used, &self.kept_for_gpus(node, requirement, used))
    }

    /// The same if `kept` must stay free.
    pub(crate) fn lacks_beside(
        &self,
        node: NodeId,
        requirement: &Requirement,
        used: &Reservation,
        kept: &Reservation,
    ) -> Vec<UnmetRequirement> {
        let Some(view) = self.nodes.get(&node) else { return vec![UnmetRequirement::NotAlive] };
        let Some(advert) = &view.advert else { return vec![UnmetRequirement::NotAlive] };
        let mut lacks = view.capacity.lacks(requirement, used);
        lacks.extend(view.capacity.lacks_beside(requirement, used, kept));
        if view.capacity.is_disk_full() {
            lacks.push(UnmetRequirement::Disk);
        }
        if !self.is_up(node) {
            lacks.push(UnmetRequirement::NotAlive);
        } else if !view.accepting().takes(requirement) {
            lacks.push(UnmetRequirement::NotAccepting);
        }
        let named = requirement.nodes.is_empty() || requirement.nodes.iter().any(|name| advert.is_called(node, name));
        if !named {
            lacks.push(UnmetRequirement::Node);
        }
        lacks.sort();
        lacks
    }
}

impl NodeView {
    /// Whether this node is available. Must not be used for the node that has the view.
    #[must_use]
    pub fn presence(&self) -> Presence {
        match (self.refused_at, self.liveness) {
            (Some(at), _) => Presence::DaemonDown(at),
            (None, Some(Liveness::Alive | Liveness::Suspect)) => Presence::Up,
            (None, _) if self.spoke_after_death_at.is_some() => Presence::Up,
            (None, _) => Presence::Down,
        }
    }

    /// Whether its last advert shows a full disk. False if none was received.
    #[must_use]
    pub fn is_disk_full(&self) -> bool {
        self.advert.is_some() && self.capacity.is_disk_full()
    }

    /// Whether the node accepts jobs, according to its advert and to `fnode node drain`.
    #[must_use]
    pub fn accepting(&self) -> Accepting {
        let own = self.advert.as_ref().map_or(Accepting::Starting, |advert| advert.accepting);
        let drained = self.record.drained.is_some_and(|(_, drained)| drained);
        if drained && own == Accepting::Yes { Accepting::Draining } else { own }
    }

    /// Reserved resources according to its last advert.
    #[must_use]
    pub fn used(&self) -> Reservation {
        self.advert.as_ref().map(|advert| advert.used.clone()).unwrap_or_default()
    }

    /// Version of its last advert.
    #[must_use]
    pub fn version(&self) -> (u64, u64) {
        self.advert.as_ref().map_or((0, 0), |advert| advert.version)
    }

    fn merge_labels(&mut self) {
        if let Some(advert) = &self.advert {
            self.capacity = advert.capacity_with(self.record.labels.as_ref().map(|(_, labels)| labels));
        }
    }
}

fn has_running_attempt(job: &JobRecord) -> bool {
    job.attempts.values().any(|attempt| attempt.is_running())
}

#[cfg(test)]
mod tests {
    use proto::{JobState, Member};

    use super::*;
    use crate::test_support::{self, ME, THREE, TWO, group};
    use proto::history::entry::LogId;
    use proto::history::record::Stamp;
    use proto::model::ranking::rank;

    #[test]
    fn own_entries_are_held_once_another_node_confirms_them() {
        let (me, other) = (NodeId([1; 32]), NodeId([2; 32]));
        let at = |author, incarnation, seq| Position { log: LogId { author, incarnation }, seq };
        let mut view = View::new(me);
        assert!(view.is_held(at(other, 1, 9)), "it is on its author's disk and here");
        assert!(!view.is_held(at(me, 1, 1)));
        view.on_held([at(me, 1, 5), at(other, 1, 1)]);
        assert!(view.is_held(at(me, 1, 5)) && !view.is_held(at(me, 1, 6)));
        assert!(!view.is_held(at(me, 2, 1)), "after a restart, the node writes another log");
        view.on_held([at(me, 2, 3), at(me, 1, 2)]);
        assert!(view.is_held(at(me, 2, 3)) && view.is_held(at(me, 1, 5)), "it only grows");
    }

    #[test]
    fn presence_follows_from_refused_connections_liveness_and_messages() {
        let at = Timestamp(5);
        for (liveness, refused_at, spoke_after_death_at, expected) in [
            (Some(Liveness::Alive), None, None, Presence::Up),
            (Some(Liveness::Suspect), None, None, Presence::Up),
            (Some(Liveness::Down), None, None, Presence::Down),
            (None, None, None, Presence::Down),
            (Some(Liveness::Down), None, Some(at), Presence::Up),
            (Some(Liveness::Alive), Some(at), None, Presence::DaemonDown(at)),
        ] {
            let mut view = View::new(ME);
            view.nodes.insert(TWO, NodeView { liveness, refused_at, spoke_after_death_at, ..NodeView::default() });
            view.nodes.get_mut(&ME).expect("this node").liveness = Some(Liveness::Down);
            assert_eq!(
                [view.presence(TWO), view.presence(ME), view.presence(THREE)],
                [expected, Presence::Up, Presence::Down]
            );
            assert_eq!(view.peers().collect::<Vec<_>>(), if expected == Presence::Up { vec![TWO] } else { Vec::new() });
        }
    }

    #[test]
    fn the_heir_of_a_group_is_the_first_by_rank_among_those_that_are_up() {
        let mut view = test_support::view(&[TWO, THREE]);
        let mut ranked = [ME, TWO, THREE];
        ranked.sort_by_key(|&node| std::cmp::Reverse(rank(group(7), node)));
        let others: Vec<NodeId> = ranked.into_iter().filter(|&node| node != ME).collect();
        assert_eq!(view.next_coordinator(group(7)), Some(ranked[0]));
        for node in others {
            view.nodes.get_mut(&node).expect("a peer").liveness = Some(Liveness::Down);
            let first = ranked.into_iter().find(|&node| view.is_up(node));
            assert_eq!(view.next_coordinator(group(7)), first);
        }
    }

    #[test]
    fn the_name_of_a_member_that_a_restore_has_removed_may_return() {
        let position = Position { log: LogId { author: ME, incarnation: 1 }, seq: 1 };
        let stamp = Stamp { hlc: proto::Hlc::default(), position, event: 0 };
        let (mut view, names) = (View::new(ME), BTreeSet::from(["beta".to_owned()]));
        for (node, label, is_gone) in [(TWO, BEFORE_RESTORE_LABEL, false), (THREE, "rack", true)] {
            let joined = Some((stamp, "beta".to_owned(), String::new()));
            let labels = Some((stamp, BTreeMap::from([(label.to_owned(), String::new())])));
            let record = NodeRecord { removed: true, joined, labels, drained: None };
            view.on_record(&RecordKey::Node(node), Record::Node(record));
            assert_eq!(view.are_removed(&names), is_gone);
        }
    }

    #[test]
    fn only_newer_adverts_of_members_are_accepted() {
        let mut view = View::new(ME);
        let mut hears = |life, count| view.on_advert(TWO, Advert { version: (life, count), ..Advert::default() });
        assert_eq!([hears(1, 2), hears(1, 2), hears(1, 1), hears(2, 0)], [true, false, false, true]);
        let removed = || Record::Node(NodeRecord { removed: true, ..NodeRecord::default() });
        view.on_record(&RecordKey::Node(TWO), removed());
        assert!(!view.on_advert(TWO, Advert { version: (9, 9), ..Advert::default() }));
        assert!(!view.nodes.contains_key(&TWO) && view.removed.contains(&TWO));
        view.on_record(&RecordKey::Node(ME), removed());
        assert!(view.nodes.contains_key(&ME), "a removed node still sees itself");
    }

    #[test]
    fn what_a_node_lacks_includes_reasons_of_the_node_itself() {
        let mut view = test_support::view(&[TWO]);
        let none = Reservation::default();
        let mut asked = test_support::spec(1_000).requirement;
        assert_eq!(view.lacks(TWO, &asked, &none), []);
        assert_eq!(view.lacks(THREE, &asked, &none), [UnmetRequirement::NotAlive], "nobody knows it");
        asked.nodes = ["lab-7".to_owned()].into();
        assert_eq!(view.lacks(TWO, &asked, &none), [UnmetRequirement::Node]);
        view.nodes.get_mut(&TWO).and_then(|seen| seen.advert.as_mut()).expect("heard").name = "lab-7".to_owned();
        assert_eq!(view.lacks(TWO, &asked, &none), []);
        let two = view.nodes.get_mut(&TWO).expect("a peer");
        (two.liveness, two.capacity.disk_free) = (Some(Liveness::Down), proto::ByteSize(0));
        assert_eq!(view.lacks(TWO, &asked, &none), [UnmetRequirement::NotAlive, UnmetRequirement::Disk]);
    }

    #[test]
    fn the_list_of_wanted_paths_fits_into_an_advert() {
        let mut view = View::new(ME);
        let path = |number: usize| format!("/{number:0>999}");
        let mut spec = test_support::spec(1_000);
        spec.requirement.data = [path(0)].into();
        test_support::submitted(&mut view, group(1), spec.clone(), 1, ME);
        assert_eq!(view.data_wanted(), spec.requirement.data);
        spec.requirement.data = (0..300).map(path).collect();
        test_support::submitted(&mut view, group(2), spec, 1, ME);
        let fits = DATA_WANTED_BYTES / 1_008;
        assert_eq!(view.data_wanted(), (0..fits).map(path).collect(), "the first one counts once");
    }

    #[test]
    fn nodes_that_are_up_and_have_free_disk_can_take_copies() {
        let mut view = test_support::view(&[TWO, THREE]);
        assert_eq!(view.with_room().collect::<Vec<_>>(), [ME, TWO, THREE]);
        view.nodes.get_mut(&TWO).expect("a peer").liveness = Some(Liveness::Down);
        for node in [ME, THREE] {
            view.nodes.get_mut(&node).expect("it is known").capacity.disk_free = proto::ByteSize(0);
        }
        assert_eq!(view.with_room().count(), 0);
        view.nodes.get_mut(&THREE).expect("a peer").advert = None;
        assert_eq!(view.with_room().collect::<Vec<_>>(), [THREE], "nothing is known of its disk yet");
        assert_eq!([ME, TWO, THREE, NodeId([4; 32])].map(|node| view.has_room(node)), [false, false, true, false]);
    }

    #[test]
    fn only_the_state_of_a_finished_job_is_kept() {
        let mut live = LiveGroup::default();
        let ending = || proto::model::job::Ending::Exited { code: 3 };
        assert_eq!((live.state(Member::Only), live.has_outcome(Member::Only)), (JobState::Queued, false));
        let runs = test_support::record([(1, 1, TWO, test_support::running())]);
        live.on_job(Member::Only, runs.clone());
        assert_eq!((live.state(Member::Only), live.has_outcome(Member::Only)), (JobState::Running, false));
        live.on_job(Member::Only, test_support::with_outcome(runs, TWO, ending()));
        assert_eq!((live.jobs.len(), live.has_outcome(Member::Only)), (1, true), "another attempt is still running");
        live.on_job(Member::Only, test_support::with_outcome(JobRecord::default(), TWO, ending()));
        assert_eq!((live.jobs.len(), live.has_outcome(Member::Only)), (0, true));
        assert_eq!(live.state(Member::Only), JobState::Failed);
    }

    #[test]
    fn a_drained_node_accepts_no_new_jobs() {
        let mut seen = NodeView::default();
        assert_eq!((seen.accepting(), seen.version()), (Accepting::Starting, (0, 0)));
        let stamp = Stamp { hlc: proto::Hlc::default(), position: test_support::position(TWO), event: 0 };
        let advert = |accepting| Advert { accepting, ..Advert::default() };
        for (drained, said, expected) in [
            (false, Accepting::Yes, Accepting::Yes),
            (true, Accepting::Yes, Accepting::Draining),
            (true, Accepting::Paused, Accepting::Paused),
        ] {
            seen.advert = Some(advert(said));
            seen.record.drained = Some((stamp, drained));
            assert_eq!(seen.accepting(), expected);
        }
    }

    #[test]
    fn own_labels_are_those_that_users_have_set() {
        let mut view = View::new(ME);
        assert_eq!(view.own_labels(), BTreeMap::new());
        let stamp = Stamp { hlc: proto::Hlc::default(), position: test_support::position(TWO), event: 0 };
        let labels = BTreeMap::from([("rack".to_owned(), "b".to_owned())]);
        let record = NodeRecord { labels: Some((stamp, labels.clone())), ..NodeRecord::default() };
        view.on_record(&RecordKey::Node(ME), Record::Node(record));
        assert_eq!(view.own_labels(), labels);
    }

    #[test]
    fn the_view_counts_jobs_until_their_group_has_ended() {
        use proto::history::record::Tally;
        use proto::model::job::IndexRanges;
        use proto::people::QuotaUsage;

        use crate::test_support::{ME, group, spec, submitted, view};

        let mut view = view(&[]);
        submitted(&mut view, group(1), GroupSpec { array: IndexRanges::from_indices(0..5), ..spec(2_000) }, 1, ME);
        let mut with = |running, completed| {
            let mut record = view.groups[&group(1)].record.clone();
            record.tally = Tally { running, completed, ..Tally::default() };
            view.on_record(&RecordKey::Group(group(1)), Record::Group(record));
            view.ledger.clone()
        };
        assert_eq!(
            with(2, 1).users["ada"],
            QuotaUsage { cpu_milli: 4_000, gpu_milli: 0, preemptible_cost: 0, queued: 2 }
        );
        assert_eq!(
            with(1, 4).projects["vision"],
            QuotaUsage { cpu_milli: 2_000, gpu_milli: 0, preemptible_cost: 0, queued: 0 }
        );
        assert_eq!(with(0, 5), Ledger::default());
    }
}
