//! The state of the stored files in the API: their copies, the risks, and who uses the space.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct StorageQuery {
    /// Whether to count all copies again, even if that takes long. With few items, they are always counted again.
    pub fresh: bool,
}

/// Whether everything is safe, and who uses the space. An *item* is a directory, a file or a secret that the log names,
/// such as the outputs of an attempt. Items with the same content count once.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct StorageReport {
    /// Empty if everything is safe.
    pub risks: Vec<StorageRisk>,
    /// When the copies were counted.
    pub counted_unix_ms: u64,
    /// How long that took.
    pub counting_ms: u64,
    /// Number of copies that each item should have.
    pub copies: u32,
    pub enough: Amount,
    pub too_few: Amount,
    /// Items of which no reachable node has all files.
    pub no_copy: Amount,
    /// Items whose copies a rule has removed, and accepted losses. They are not repaired.
    pub expired: Amount,
    /// The copies that are still to be made, by their state.
    pub repairs: Vec<PendingRepairs>,
    /// Up to 1,000 items with too few copies or none, the latter first.
    pub at_risk: Vec<ItemAtRisk>,
    /// The permanent nodes, sorted by name.
    pub nodes: Vec<NodeStorage>,
    /// `null` if no backup is recorded.
    pub last_backup: Option<LastBackup>,
    /// The size of one copy of the items, the largest first. A file counts for each item that has it.
    pub projects: Vec<SpaceUse>,
    pub users: Vec<SpaceUse>,
    pub kinds: Vec<SpaceUse>,
    /// The 20 largest jobs. An array or a round of a sweep counts as one.
    pub jobs: Vec<JobSpace>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Amount {
    pub items: u64,
    pub bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum RiskKind {
    NoCopy,
    TooFewCopies,
    DamagedFiles,
    DamagedJournal,
    DiskMissing,
    NoRoom,
    WrongClock,
    ClonedNode,
    CheckOverdue,
    IncompleteBackup,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StorageRisk {
    pub kind: RiskKind,
    /// Name of the node that it concerns. Empty for the whole cluster.
    pub node: String,
    pub text: String,
    pub remedy: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum RepairState {
    Copying,
    /// The nodes that should copy it have reported errors.
    Failing,
    NodeMayReturn,
    NoRoom,
    TooFewNodes,
    RetentionOver,
    NoSource,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PendingRepairs {
    pub state: RepairState,
    /// The state in words.
    pub why: String,
    pub items: u64,
    pub bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ItemAtRisk {
    /// For people, such as `outputs of job train (ID)` or `dataset images@v3`.
    pub what: String,
    /// Id of its job. Empty if it has none.
    pub job: String,
    pub project: String,
    pub user: String,
    pub bytes: u64,
    /// Names of the reachable nodes that have all its files.
    pub held_by: Vec<String>,
    pub state: RepairState,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct NodeStorage {
    pub name: String,
    pub id: String,
    /// False if it is away. Its figures are 0 then.
    pub has_reported: bool,
    pub is_away: bool,
    pub is_drained: bool,
    /// Size of all files that it stores, with spare copies.
    pub used_bytes: u64,
    /// Free space on their disk.
    pub free_bytes: u64,
    /// Its setting `blobs_max`.
    pub max_bytes: Option<u64>,
    /// Bytes that it has fetched for repairs since its start.
    pub repaired_bytes: u64,
    pub check: CheckState,
    /// Up to 100 damaged files that it has set aside, and for which it has not got a good copy.
    pub damaged: Vec<DamagedFile>,
}

/// The hashing of the files and the journal of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CheckState {
    /// When the last check ended. 0: never.
    pub ended_unix_ms: u64,
    pub is_running: bool,
    /// Bytes that the running or else the last check has read.
    pub bytes: u64,
    /// Number of damaged files and journal entries that it has found, whether they are mended or not.
    pub found: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DamagedFile {
    /// The hash that it should have.
    pub id: String,
    pub bytes: u64,
    /// Its path and its item, for people.
    pub what: String,
    pub project: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct LastBackup {
    pub unix_ms: u64,
    pub place: String,
    pub name: String,
    /// Number of files that it lacks.
    pub missing: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SpaceUse {
    pub name: String,
    pub bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct JobSpace {
    pub id: String,
    pub name: String,
    pub project: String,
    pub user: String,
    pub bytes: u64,
}

/// What would be deleted. All given fields must match, and one at least must be given.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct DeletionQuery {
    /// Id of a job.
    pub job: String,
    pub project: String,
    pub user: String,
    /// `NAME`, or `NAME@v3`.
    pub dataset: String,
    /// `NAME`, or `NAME@v3`.
    pub model: String,
}

/// The space that a deletion would free. Files that something else also has do not count.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct DeletionEstimate {
    /// The sum of all nodes.
    pub bytes: u64,
    pub nodes: Vec<SpaceUse>,
    /// Names of the nodes that have not answered.
    pub unanswered: Vec<String>,
}

/// The kept jobs that a deletion would include: the job itself, or members of its array, trials and parts.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct KeptJobs {
    /// Up to 100 ids.
    pub jobs: Vec<String>,
}

/// What the cluster would be without a node.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct HandoverState {
    /// Whether the node answers, so that its files can be copied.
    pub is_reachable: bool,
    /// Items that other nodes are still copying from it.
    pub copying: Amount,
    /// Items and damaged files that only this node has.
    pub last_copies: Amount,
    /// Items that would have too few copies.
    pub too_few: Amount,
    /// Items that would have no copy. This includes those that are lost already.
    pub no_copy: Amount,
    /// Up to 1,000 of the last two kinds. `held_by` does not name the node.
    pub at_risk: Vec<ItemAtRisk>,
    /// Bytes that all nodes have fetched for repairs since their starts. It shows the progress within large items.
    pub repaired_bytes: u64,
}

impl Amount {
    pub fn add(&mut self, bytes: u64) {
        (self.items, self.bytes) = (self.items + 1, self.bytes.saturating_add(bytes));
    }
}

impl std::fmt::Display for Amount {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let noun = if self.items == 1 { "item" } else { "items" };
        write!(formatter, "{} {noun} ({})", self.items, proto::ByteSize(self.bytes))
    }
}

impl RiskKind {
    pub const ALL: [Self; 10] = [
        Self::NoCopy,
        Self::TooFewCopies,
        Self::DamagedFiles,
        Self::DamagedJournal,
        Self::DiskMissing,
        Self::NoRoom,
        Self::WrongClock,
        Self::ClonedNode,
        Self::CheckOverdue,
        Self::IncompleteBackup,
    ];
}

impl RepairState {
    #[must_use]
    pub fn why(self) -> &'static str {
        match self {
            Self::Copying => "being copied",
            Self::Failing => "copying fails",
            Self::NodeMayReturn => "waiting for a node that has just gone away",
            Self::NoRoom => "no other node has room",
            Self::TooFewNodes => "no further permanent node is up",
            Self::RetentionOver => "the retention time of the other nodes is over",
            Self::NoSource => "no reachable node has all files",
        }
    }

    #[must_use]
    pub fn remedy(self) -> &'static str {
        match self {
            Self::Copying => "wait",
            Self::Failing => "see daemon.log on the other nodes",
            Self::NodeMayReturn => "bring it back, or wait for new copies",
            Self::NoRoom => "free some space, or add a node",
            Self::TooFewNodes => "start or add one",
            Self::RetentionOver => "protect the jobs with fnode job keep, or raise retention",
            Self::NoSource => "see fnode storage",
        }
    }
}
