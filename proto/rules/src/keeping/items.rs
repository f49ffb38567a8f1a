//! An item is a directory, a file or a secret that the log names. Copies, backups and clean-up use the same items.

use std::collections::BTreeSet;

use proto::experiment::dropped::SmallerBundle;
use proto::history::record::{AttemptRecord, CHECKPOINTS_MAX, Checkpoint, GroupRecord, JobRecord, Marks};
use proto::model::blob::ContentId;
use proto::model::fields::EXPIRED;
use proto::model::id::GroupId;
use proto::model::job::{BundleRef, GroupSpec, JobState};
use proto::private::shell::ShellRef;
use serde::{Deserialize, Serialize};

use super::CLOCK_TOLERANCE_MS;

/// What the id of a [`Root`] names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Form {
    /// A manifest with all its files.
    Manifest,
    Blob,
    /// The id is random, because a hash would let others guess the value.
    Secret,
}

/// Identifies the content of an item.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Root {
    pub id: ContentId,
    pub form: Form,
}

/// If several items have the same content, the kind that comes first here describes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ItemKind {
    Secret,
    /// The variables of a shell.
    Variables,
    Model,
    Dataset,
    Workspace,
    Image,
    /// The code or the model of a service or a schedule.
    Pin,
    CachedResult,
    Code,
    Outputs,
    Checkpoint,
    /// Curves and artifacts, with the models of MLflow.
    Tracked,
    Log,
    /// What a job reads, also after its owner has removed it.
    Input,
}

/// How much an item is needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Need {
    /// When its job ended. [`u64::MAX`] if no rule may remove the item.
    pub ended_unix_ms: u64,
    /// An unfinished job needs it.
    pub is_in_use: bool,
    /// A rule has removed copies. They are not replaced.
    pub is_expired: bool,
    /// Its absence is no loss: it has expired, or it is an intermediate state that was never promised.
    pub may_be_gone: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Item {
    pub root: Root,
    pub kind: ItemKind,
    /// Size of its files. 0 if the log does not say.
    pub bytes: u64,
    /// Items with the same key prefer the same nodes, so that files which they share are stored once.
    pub key: GroupId,
    pub need: Need,
}

impl Root {
    #[must_use]
    pub fn manifest(id: ContentId) -> Self {
        Self { id, form: Form::Manifest }
    }

    #[must_use]
    pub fn secret(id: ContentId) -> Self {
        Self { id, form: Form::Secret }
    }

    #[must_use]
    pub fn blob(id: ContentId) -> Self {
        Self { id, form: Form::Blob }
    }
}

impl Need {
    /// Needed until a user removes it.
    pub const PROTECTED: Self =
        Self { ended_unix_ms: u64::MAX, is_in_use: false, is_expired: false, may_be_gone: false };
    pub const IN_USE: Self = Self { is_in_use: true, ..Self::PROTECTED };

    /// The need for the files of a job. `None` if it was deleted. `is_protected` is a reason beside its marks.
    #[must_use]
    pub fn of_job(group: &GroupRecord, job: &JobRecord, is_protected: bool, now_unix_ms: u64) -> Option<Self> {
        let Some(outcome) = &job.outcome else { return Some(Self::IN_USE) };
        if job.marks.deleted || group.marks.deleted {
            return None;
        }
        let is_expired = job.fields.get(&EXPIRED).is_ok_and(|mark| mark.is_some());
        let is_kept = |marks: &Marks| marks.kept.is_some_and(|(_, kept)| kept);
        if is_protected || is_kept(&job.marks) || is_kept(&group.marks) {
            return Some(Self::PROTECTED);
        }
        // A time in the future is from a clock that was ahead. Of the others, the latest removes nothing too early.
        let by_workers = job.attempts.values().filter_map(|attempt| Some(attempt.finished.as_ref()?.ended_unix_ms));
        let past = by_workers.chain([outcome.hlc.unix_ms]).filter(|&time| time <= now_unix_ms + CLOCK_TOLERANCE_MS);
        let ended_unix_ms = past.max().unwrap_or(now_unix_ms);
        Some(Self { ended_unix_ms, is_in_use: false, is_expired, may_be_gone: is_expired })
    }

    /// The need for content that two owners have. The stricter one counts.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self {
            ended_unix_ms: self.ended_unix_ms.max(other.ended_unix_ms),
            is_in_use: self.is_in_use || other.is_in_use,
            is_expired: self.is_expired && other.is_expired,
            may_be_gone: self.may_be_gone && other.may_be_gone,
        }
    }

    #[must_use]
    pub fn is_protected(self) -> bool {
        self.ended_unix_ms == u64::MAX
    }

    /// Whether a retention time of `age_ms` is over.
    #[must_use]
    pub fn is_older_than(self, age_ms: u64, now_unix_ms: u64) -> bool {
        self.ended_unix_ms < now_unix_ms.saturating_sub(age_ms)
    }

    fn optional_if(self, is_optional: bool) -> Self {
        Self { may_be_gone: self.may_be_gone || is_optional, ..self }
    }
}

impl Item {
    fn of_bundle(kind: ItemKind, bundle: BundleRef, key: GroupId, need: Need) -> Self {
        Self { root: Root::manifest(bundle.manifest), kind, bytes: bundle.total_bytes, key, need }
    }

    /// The list of a bundle from which files were dropped.
    fn of_list(kind: ItemKind, smaller: &SmallerBundle, key: GroupId, need: Need) -> Self {
        Self { root: Root::blob(smaller.original), kind, bytes: smaller.list_bytes, key, need }
    }

    /// Whether a job cannot go on without it. Its repair comes first, and does not wait for a node that is away.
    #[must_use]
    pub fn is_urgent(&self) -> bool {
        self.need.is_in_use
            && matches!(self.kind, ItemKind::Code | ItemKind::Variables | ItemKind::Checkpoint | ItemKind::Pin)
    }
}

/// The items that the jobs of a group share. `need` is the strictest one of these jobs.
#[must_use]
pub fn of_group(group: GroupId, record: &GroupRecord, need: Need) -> Vec<Item> {
    let Some(spec) = record.submitted.as_ref().map(|submitted| &submitted.spec) else { return Vec::new() };
    let mut items = Vec::from_iter(record.stored_code().map(|code| Item::of_bundle(ItemKind::Code, code, group, need)));
    items.extend(record.smaller_code().map(|it| Item::of_list(ItemKind::Code, &it, group, need)));
    if let Some(id) = spec.shell().and_then(ShellRef::content_id) {
        // A backup without secrets lacks them, and only a rerun needs those of a finished job.
        let need = need.optional_if(record.is_finished());
        items.push(Item { root: Root::secret(id), kind: ItemKind::Variables, bytes: 0, key: group, need });
    }
    let input = |bundle| Item::of_bundle(ItemKind::Input, bundle, group, need.optional_if(true));
    let resumed = spec.options.resume.iter().flat_map(|resume| &resume.checkpoints);
    items.extend(resumed.filter(|_| record.tally.completed == 0).map(|it| input(it.bundle)));
    if !record.is_finished() {
        let inputs = proto::version::inputs(spec);
        items.extend(inputs.iter().map(|it| input(BundleRef { manifest: it.manifest, total_bytes: 0, files: 0 })));
    }
    items
}

/// The items of all attempts of a job.
#[must_use]
pub fn of_job(group: GroupId, record: &JobRecord, need: Need) -> Vec<Item> {
    let mut items =
        Vec::from_iter(record.smaller_bundles().iter().map(|it| Item::of_list(ItemKind::Outputs, it, group, need)));
    let record = &*record.without_dropped();
    let is_running = record.attempts.values().any(AttemptRecord::is_running);
    for (age, checkpoint) in kept(record).enumerate() {
        // The outputs of a completed job have the files of its checkpoint.
        let is_replaced = age > 0 || is_running || record.state() == proto::JobState::Completed;
        items.push(Item::of_bundle(ItemKind::Checkpoint, checkpoint.bundle, group, need.optional_if(is_replaced)));
    }
    // Rank 0 has taken the outputs of these attempts into its own.
    let joined = record
        .rounds()
        .filter(|(_, first)| first.finished.as_ref().is_some_and(|it| it.log.is_some() || it.outputs.is_some()));
    let joined: BTreeSet<_> = joined.flat_map(|(&first, _)| record.other_ranks(first)).map(|(key, _)| key).collect();
    for (key, attempt) in &record.attempts {
        let finished = attempt.finished.as_deref();
        let need = need.optional_if(finished.is_none());
        let is_joined = joined.contains(key) && attempt.lost.is_none() && !finished.is_some_and(|it| it.has_vanished());
        let outputs = finished.and_then(|it| it.outputs).filter(|_| !is_joined);
        items.extend(outputs.map(|bundle| Item::of_bundle(ItemKind::Outputs, bundle, group, need)));
        let tracked = attempt.tracked.as_ref().and_then(|it| it.files);
        items.extend(tracked.map(|bundle| Item::of_bundle(ItemKind::Tracked, bundle, group, need)));
        if let Some(log) = finished.and_then(|it| it.log.as_ref()) {
            items.push(Item { root: Root::blob(log.content), kind: ItemKind::Log, bytes: log.size, key: group, need });
        }
    }
    items
}

/// The checkpoints from which a job can continue, in the order in which they are tried. Its own come before those of
/// the job that it resumes.
#[must_use]
pub fn known(spec: &GroupSpec, record: &JobRecord) -> Vec<Checkpoint> {
    let resumed = spec.options.resume.iter().flat_map(|resume| &resume.checkpoints);
    let mut all: Vec<Checkpoint> = record.checkpoints.values().rev().chain(resumed).copied().collect();
    all.dedup_by_key(|checkpoint| checkpoint.bundle);
    all.truncate(CHECKPOINTS_MAX);
    all
}

/// The checkpoints whose files are kept as long as the job's outputs are. A completed job needs no fallback.
pub fn kept(record: &JobRecord) -> impl Iterator<Item = &Checkpoint> {
    record.checkpoints.values().rev().take(if record.state() == JobState::Completed { 1 } else { CHECKPOINTS_MAX })
}
