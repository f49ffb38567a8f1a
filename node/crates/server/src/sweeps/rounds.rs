//! Finds sweeps, and the arrays that are their rounds.

use std::sync::Arc;

use proto::history::record::GroupRecord;
use proto::names::WorkKind;
use proto::sweep::history::TrialSource as _;
use proto::sweep::{Definition, ROUNDS_MAX, SweepRecord, generator_id, round_group};
use proto::{Collection, GroupId, GroupSpec, JobId, Member};

use crate::auth::blocking::blocking;
use crate::error::ApiError;
use crate::lookup;
use api::error::{ErrorBody, ErrorCode};
use daemon::{NodeError, NodeHandle};

/// The collection of documents that lists all sweeps. The name of a document is the id, and its text is the project.
pub(super) const SWEEP_DOCUMENTS: Collection<String> = Collection::plain("sweep");

#[derive(Clone)]
pub(super) struct Sweep {
    pub(super) id: GroupId,
    /// Never empty.
    pub(super) rounds: Vec<Round>,
    /// The job that has run the Python generator of the search, if that job has failed.
    pub(super) failed_generator: Option<GroupId>,
}

#[derive(Clone)]
pub(super) struct Round {
    pub(super) id: GroupId,
    pub(super) group: GroupRecord,
    pub(super) spec: Arc<GroupSpec>,
    pub(super) definition: Definition,
    pub(super) record: SweepRecord,
    pub(super) submitted_unix_ms: u64,
}

impl Round {
    /// `None` if the group is unknown or not a round.
    pub(super) fn read(node: &NodeHandle, id: GroupId) -> Result<Option<Self>, NodeError> {
        let Some(group) = node.group(id)?.map(GroupRecord::without_dropped) else { return Ok(None) };
        let Some(submitted) = group.submitted.clone() else { return Ok(None) };
        let Some(mut definition) = Definition::of(&submitted.spec) else { return Ok(None) };
        if group.edited_limit().is_some() {
            definition.max_concurrent = group.array_limit();
        }
        let record = node.sweeps().stored().round(id)?.unwrap_or_default();
        Ok(Some(Self { id, group, spec: submitted.spec, definition, record, submitted_unix_ms: submitted.hlc.unix_ms }))
    }
}

/// The other rounds and the generator of a sweep, which have the same command. It refuses while the sweep has not ended,
/// because that would run on unseen, and for a later round, because the sweep needs all of them.
pub(crate) fn deleted_with(node: &NodeHandle, job: JobId) -> Result<Vec<JobId>, ApiError> {
    let Some(round) = Round::read(node, job.group)?.filter(|_| job.member == Member::Only) else {
        return Ok(Vec::new());
    };
    let Some(sweep) = Sweep::read(node, round.definition.sweep(job.group))? else { return Ok(Vec::new()) };
    let (id, label) = (sweep.id, sweep.label());
    let refuse = |message: String, hint: String| Err(ErrorBody::new(ErrorCode::Conflict, message, hint).into());
    if sweep.unfinished().next().is_some() {
        return refuse(format!("sweep {label} has not ended"), format!("stop it first: fnode sweep stop {id}"));
    }
    if id != job.group {
        return refuse(format!("job {job} is a round of sweep {label}"), format!("delete all: fnode job delete {id}"));
    }
    let generator = node.group(generator_id(id))?.map(|_| generator_id(id));
    Ok(sweep.rounds.iter().skip(1).map(|round| round.id).chain(generator).map(JobId::only).collect())
}

impl Sweep {
    pub(super) async fn find(node: &NodeHandle, text: &str) -> Result<Self, ApiError> {
        let (id, node) = (lookup::find(node, text, WorkKind::Sweep).await?.id.group, node.clone());
        let read = move || Self::read(&node, Round::read(&node, id)?.map_or(id, |round| round.definition.sweep(id)));
        blocking(read).await?.ok_or_else(|| lookup::missing(text, Some(WorkKind::Sweep)))
    }

    fn read(node: &NodeHandle, id: GroupId) -> Result<Option<Self>, NodeError> {
        let rounds = (0..ROUNDS_MAX).map_while(|round| Round::read(node, round_group(id, round)).transpose());
        let rounds: Vec<Round> = rounds.collect::<Result<_, _>>()?;
        let generator = generator_id(id);
        let failed_generator = node.group(generator)?.filter(|group| group.tally.failed > 0).map(|_| generator);
        let exists = rounds.first().is_some_and(|first| !first.group.marks.deleted);
        Ok(exists.then_some(Self { id, rounds, failed_generator }))
    }

    /// The newest sweeps of a project and a user. An empty text means all. Archived ones are left out.
    pub(super) fn newest(node: &NodeHandle, project: &str, user: &str, limit: usize) -> Result<Vec<Self>, NodeError> {
        let visible = crate::auth::rights::visible();
        let listed = SWEEP_DOCUMENTS.all(node)?.into_iter().filter(|(_, of)| visible.allows(of));
        let ids = listed.filter(|(_, of)| project.is_empty() || of == project).filter_map(|(id, _)| id.parse().ok());
        let mut places = ids.map(|id| node.list_place(id)).collect::<Result<Vec<_>, _>>()?;
        places.sort();
        let sweeps = places.into_iter().rev().filter_map(|place| Self::read(node, place.group).transpose());
        sweeps
            .filter(|sweep| !sweep.as_ref().is_ok_and(|sweep| sweep.first().group.marks.is_hidden()))
            .filter(|sweep| user.is_empty() || !sweep.as_ref().is_ok_and(|sweep| sweep.first().spec.user != user))
            .take(limit)
            .collect()
    }

    pub(super) fn first(&self) -> &Round {
        &self.rounds[0]
    }

    pub(super) fn last(&self) -> &Round {
        &self.rounds[self.rounds.len() - 1]
    }

    pub(super) fn unfinished(&self) -> impl Iterator<Item = &Round> {
        self.rounds.iter().filter(|round| !round.group.is_finished())
    }

    /// Number of trials. Their numbers start at 0 and have no gaps.
    pub(super) fn len(&self) -> u32 {
        self.rounds.iter().filter_map(|round| round.spec.array.last()).max().map_or(0, |last| last.saturating_add(1))
    }

    /// The name, or the id if it has none.
    pub(super) fn label(&self) -> String {
        Some(self.first().spec.name.clone()).filter(|name| !name.is_empty()).unwrap_or_else(|| self.id.to_string())
    }
}
