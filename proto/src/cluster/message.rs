//! The messages that nodes send to each other. Messages to one peer keep their order and arrive at most once. Any of
//! them may be lost. Then they are repeated, or the comparison of version vectors repairs the loss.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::cluster::keyring::SecretChange;
use crate::cluster::ticket::Secret;
use crate::history::entry::{LogId, Position, SignedEntry};
use crate::history::event::Frame;
use crate::history::log::{EntryRange, VersionVector};
use crate::history::record::CheckpointMap;
use crate::history::snapshot::SnapshotMessage;
use crate::model::blob::ContentId;
use crate::model::capacity::{Capacity, Requirement, Reservation, UnmetRequirement};
use crate::model::codec::Enveloped;
pub use crate::model::codec::MESSAGE_MAX;
use crate::model::id::{AttemptId, GroupId, Member, NodeId};
use crate::model::job::{BundleRef, GroupSpec};

/// A message to another node. The variants are fixed, and new messages go into [`Message::Framed`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// A packet of the membership protocol.
    Membership(Vec<u8>),
    /// New entries that are on the sender's disk. Nodes that did not know them forward them (gossip).
    Fresh(Vec<SignedEntry>),
    /// Entries that the receiver requested.
    Entries {
        /// In log order for each log.
        entries: Vec<SignedEntry>,
        /// True if there are more entries than fitted into this message. The receiver should ask again.
        more: bool,
    },
    /// Digest of the sender's version vector. A node with a different vector replies with [`Message::Vector`] or
    /// [`Message::VectorDigests`].
    Digest(ContentId),
    /// All entries on the sender's disk. The receiver sends entries that are missing there, and requests entries that
    /// it is missing itself.
    Vector(VersionVector),
    /// Requests entries.
    Want(Vec<EntryRange>),
    /// These entries of the receiver are on the sender's disk.
    Held(Vec<Position>),
    /// Asks the receiver to store a submission. It replies when the entry, all earlier entries of the log and the whole
    /// bundle are on its disk.
    Hold {
        /// Position of the submission in the sender's log.
        position: Position,
        /// The bundle. `None` if there is none, or if it is stored in the entry.
        bundle: Option<BundleRef>,
    },
    /// The sender has stored the submission of a [`Message::Hold`].
    HoldDone {
        position: Position,
        /// The same as in the request. It is needed because one entry can contain several submissions.
        bundle: Option<BundleRef>,
    },
    /// The sender's resources and current state.
    Advert(Box<Advert>),
    /// A coordinator offers jobs to a worker.
    Offer(Box<Offer>),
    /// The worker's reply to an offer. Its decision is final.
    OfferReply(Box<OfferReply>),
    /// Jobs that wait at the sender, which is their coordinator. It replaces the previous list.
    Demands(Vec<Demand>),
    /// A worker with free resources asks a coordinator for jobs.
    Pull {
        /// The group from [`Demand::group`].
        group: GroupId,
        /// Maximum number of jobs.
        count: u32,
    },
    /// A coordinator cancels these attempts.
    Cancel(Vec<AttemptId>),
    /// The sender now coordinates this group. It asks which jobs of the group the receiver has.
    TakeOver {
        group: GroupId,
        /// Epoch of the new coordinator.
        epoch: u32,
    },
    /// The jobs of a group that a worker has. Reply to [`Message::TakeOver`].
    TakeOverReply {
        group: GroupId,
        /// The epoch from the request.
        epoch: u32,
        /// All attempts that wait, are running or have just ended.
        holding: Vec<AttemptId>,
    },
    /// The cluster's secret. Sent to nodes of version 0.1 only; all others receive [`Message::SecretChanged`].
    Secret(Secret),
    /// Addresses of members as multiaddresses, for at most [`ADDRESSED_MAX`] members. A new node learns in this way how
    /// to reach the others.
    Addrs(Vec<(NodeId, Vec<String>)>),
    /// The sender's daemon is shutting down. Its running jobs continue, and the next daemon will take them over.
    Leaving,
    /// A message about snapshots.
    Snapshot(SnapshotMessage),
    /// Asks which jobs of any group the receiver has, because the sender has taken over groups. The number identifies
    /// the request.
    Recount(u64),
    /// All attempts of a worker that wait, are running or have just ended. Reply to [`Message::Recount`] with at most
    /// [`HELD_MAX`] attempts.
    Recounted {
        /// The number from the request.
        id: u64,
        holding: Vec<AttemptId>,
    },
    /// A part of the entries on the sender's disk, if the whole vector is too large for one message. It covers all logs
    /// with ids from `first` to `last`.
    VectorPart {
        /// The first log id of the range. The sender need not have this log.
        first: LogId,
        /// The last log id of the range.
        last: LogId,
        /// The last stored entry of each log in the range.
        vector: VersionVector,
    },
    /// Digests of all parts of the sender's version vector, if it is large. The receiver replies with a
    /// [`Message::VectorPart`] for each part that differs. Sent only to nodes of version 0.2 and later.
    VectorDigests(Vec<[u8; 8]>),
    /// The cluster's secret, the members that may receive it, and the removed members. Sent only to members and never
    /// written to the log.
    SecretChanged(Box<SecretChange>),
    /// Carries every new kind of message, and every new version of one. The receiver ignores a kind or version that it
    /// does not know.
    Framed(Frame),
}

/// Maximum number of attempts that a worker accepts. All of them must fit into one message.
pub const HELD_MAX: usize = 16_384;
/// Maximum number of attempts in one [`Message::Cancel`].
pub const CANCELLED_MAX: usize = 16_384;
/// Maximum number of ranges in one [`Message::Want`].
pub const WANTED_MAX: usize = 8_192;
/// Maximum number of logs in one [`Message::Vector`] or [`Message::VectorPart`].
pub const VECTOR_MAX: usize = 8_192;

/// Maximum number of members in one [`Message::Addrs`]. With eight addresses each, the message stays below
/// [`MESSAGE_MAX`].
pub const ADDRESSED_MAX: usize = 512;

/// A node's resources and current state. Each node publishes its own advert, and a newer one replaces the whole older
/// one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Advert {
    /// Number of the daemon's run, then a counter. The greater version is newer.
    pub version: (u64, u64),
    /// Display name; by default the host name.
    pub name: String,
    /// Software version.
    pub software: String,
    /// All resources of the node.
    pub capacity: Capacity,
    /// Resources that are reserved for jobs.
    pub used: Reservation,
    /// Whether the node accepts jobs.
    pub accepting: Accepting,
    /// Addresses where other nodes can reach this node, as multiaddresses.
    pub addrs: Vec<String>,
    /// The first eight bytes of the manifest hashes of complete bundles on this node. At most [`BUNDLES_MAX`].
    pub bundles: Vec<[u8; 8]>,
}

/// Maximum number of bundles in an [`Advert`]. It lists those that were used last, in 512 bytes.
pub const BUNDLES_MAX: usize = 64;

/// Whether a node accepts jobs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Accepting {
    /// Not yet, because the runner has not reported its attempts.
    #[default]
    Starting,
    /// The node accepts jobs.
    Yes,
    /// No, because the owner of the machine has paused it.
    Paused,
    /// The node finishes its jobs and accepts no new ones.
    Draining,
}

impl Accepting {
    /// Whether a job with this requirement is accepted. A job without CPUs is a process that a user has started on this
    /// machine and that is only tracked. It is accepted on a paused node, because its user may be the one who paused
    /// it.
    #[must_use]
    pub fn takes(self, requirement: &Requirement) -> bool {
        self == Self::Yes || (requirement.cpu_milli == 0 && self != Self::Starting)
    }
}

/// A coordinator's offer of jobs of one group to a worker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    pub group: GroupId,
    /// Epoch of the coordinator.
    pub epoch: u32,
    /// The offered jobs with the number of the attempt.
    pub members: Vec<(Member, u32)>,
    /// Checkpoints of jobs that should continue from one. They are included because the worker may not have the jobs'
    /// records yet.
    pub checkpoints: BTreeMap<Member, CheckpointMap>,
    pub spec: GroupSpec,
    /// Position of the submission in the log. Small bundles are read from this entry.
    pub position: Position,
}

/// A worker's reply to an [`Offer`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OfferReply {
    pub group: GroupId,
    /// The epoch from the offer.
    pub epoch: u32,
    /// Jobs that the worker will run, with the number of the attempt.
    pub accepted: Vec<(Member, u32)>,
    /// Jobs that the worker will not run.
    pub refused: Vec<(Member, u32)>,
    /// The reasons for the refusal.
    pub lacks: Vec<UnmetRequirement>,
}

/// Waiting jobs of one user and project with the same requirement.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Demand {
    /// A group with such jobs. It identifies the jobs in a [`Message::Pull`].
    pub group: GroupId,
    /// Number of waiting jobs.
    pub waiting: u32,
    /// Resources that each job needs.
    pub requirement: Requirement,
    pub user: String,
    pub project: String,
    /// Jobs with a higher priority start first.
    pub priority: i32,
    /// Submission time of the oldest group, in milliseconds since 1970.
    pub submitted_unix_ms: u64,
}

impl Enveloped for Message {
    const KIND: u16 = 13;
    const MAX: usize = MESSAGE_MAX - 64;
}

impl Demand {
    /// Whether the jobs of `spec` belong to this demand.
    #[must_use]
    pub fn is_of(&self, spec: &GroupSpec) -> bool {
        self.requirement == spec.requirement
            && self.user == spec.user
            && self.project == spec.project
            && self.priority == spec.priority
    }

    /// Whether both demands have the same user, project, priority and requirement.
    #[must_use]
    pub fn asks_as(&self, other: &Self) -> bool {
        self.requirement == other.requirement
            && self.user == other.user
            && self.project == other.project
            && self.priority == other.priority
    }
}

impl Advert {
    /// The capacity including `labels`, which users have set for this node.
    #[must_use]
    pub fn capacity_with(&self, labels: Option<&BTreeMap<String, String>>) -> Capacity {
        let mut capacity = self.capacity.clone();
        if let Some(labels) = labels {
            capacity.labels.extend(labels.clone());
        }
        capacity
    }

    /// Whether the node lists this bundle. The list may be incomplete.
    #[must_use]
    pub fn has_bundle(&self, manifest: ContentId) -> bool {
        self.bundles.iter().any(|prefix| manifest.0.starts_with(prefix))
    }

    /// Whether `name` means this node: its display name, its id, or at least the first eight digits of its id.
    #[must_use]
    pub fn is_called(&self, node: NodeId, name: &str) -> bool {
        self.name == name || (name.len() >= 8 && node.to_string().starts_with(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::{TWO, spec};

    fn demand(spec: &GroupSpec) -> Demand {
        Demand {
            group: GroupId([1; 16]),
            waiting: 1,
            requirement: spec.requirement.clone(),
            user: spec.user.clone(),
            project: spec.project.clone(),
            priority: spec.priority,
            submitted_unix_ms: 5,
        }
    }

    #[test]
    fn jobs_are_alike_when_user_project_priority_and_requirement_are() {
        let one = spec(1_000);
        let alike = GroupSpec { timeout_s: 7, ..one.clone() };
        let others = [
            GroupSpec { priority: 7, ..one.clone() },
            spec(2_000),
            GroupSpec { user: "bob".into(), ..one.clone() },
            GroupSpec { project: "x".into(), ..one.clone() },
        ];
        assert!(demand(&one).is_of(&alike) && demand(&one).asks_as(&demand(&alike)));
        for other in others {
            assert!(!demand(&one).is_of(&other) && !demand(&one).asks_as(&demand(&other)), "{other:?}");
        }
    }

    #[test]
    fn a_node_is_called_by_its_name_or_by_eight_digits_of_its_id() {
        let advert = Advert { name: "lab-7".to_owned(), ..Advert::default() };
        let id = TWO.to_string();
        for (name, expected) in
            [("lab-7", true), ("lab", false), (&id[..8], true), (&id[..7], false), (&id, true), ("01010101", false)]
        {
            assert_eq!(advert.is_called(TWO, name), expected, "{name}");
        }
    }

    #[test]
    fn a_job_that_asks_for_no_processor_is_attended_wherever_the_runner_has_answered() {
        for (accepting, takes, takes_external) in [
            (Accepting::Starting, false, false),
            (Accepting::Yes, true, true),
            (Accepting::Paused, false, true),
            (Accepting::Draining, false, true),
        ] {
            let asked = [spec(1).requirement, spec(0).requirement].map(|requirement| accepting.takes(&requirement));
            assert_eq!(asked, [takes, takes_external], "{accepting:?}");
        }
    }
}
