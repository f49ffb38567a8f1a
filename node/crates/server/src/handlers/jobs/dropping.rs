//! Deletes some outputs of ended jobs, which keep their code, their metrics and their other files.

use std::collections::BTreeSet;

use api::Done;
use api::error::{ErrorBody, ErrorCode};
use api::job::DropQuery;
use axum::http::Method;
use daemon::NodeHandle;
use proto::experiment::dropped::{SmallerBundle, outputs_events};
use proto::history::event::Event;
use proto::history::record::{GroupRecord, JobRecord, Marks};
use proto::model::codec::to_text;
use proto::results::content;
use proto::version::Pattern;
use proto::{ByteSize, ContentId, DOCUMENT_MAX, JobId, Manifest, ManifestFile, Member};

use super::change::deleted_with;
use crate::auth::blocking::blocking;
use crate::done::{To, done};
use crate::error::{ApiError, ApiResult, Path, ValidQuery};
use crate::lookup::files::StoredFiles;
use crate::lookup::{has_ended, job_id, job_records};
use crate::preview::{self, counted};
use crate::route::{Right, Route};

/// The events of a change, and the lists that they name.
#[derive(Default)]
pub(super) struct DropPlan {
    events: Vec<Event>,
    lists: Vec<(SmallerBundle, Manifest)>,
}

impl DropPlan {
    /// Takes the `written` files out of the bundles of later jobs that have not used them.
    pub(super) async fn add_unused_copies(
        &mut self,
        node: &NodeHandle,
        writers: &[JobId],
        written: BTreeSet<(ContentId, u64)>,
    ) -> Result<(), ApiError> {
        let mut later = node.cleanup().without_unused_copies(writers, written).await?;
        later.retain(|(_, (smaller, _))| to_text(smaller).len() <= DOCUMENT_MAX);
        if !later.is_empty() {
            preview::effect(format!(
                "unused copies leave the submitted files of {}",
                counted(later.len(), "later job")
            ));
        }
        self.events.extend(later.iter().map(|(group, (smaller, _))| smaller.code_event(*group)));
        self.lists.extend(later.into_iter().map(|(_, list)| list));
        Ok(())
    }

    pub(super) async fn write(self, node: &NodeHandle) -> Result<(), ApiError> {
        node.cleanup().store_lists(self.lists).await?;
        for event in self.events {
            node.write(event).await?;
        }
        Ok(())
    }
}

pub(super) fn route() -> Route {
    let summary = "Delete the outputs of an ended job that match a pattern";
    Route::new(Method::DELETE, "/jobs/{id}/outputs", Right::JobUser, summary, drop_outputs)
        .asks::<DropQuery>()
        .gives::<Done>()
        .previews()
}

async fn drop_outputs(
    node: NodeHandle,
    Path(id): Path<String>,
    ValidQuery(DropQuery { pattern: text }): ValidQuery<DropQuery>,
) -> ApiResult<Done> {
    let hint = "write it like *.ckpt or logs/*/checkpoints";
    let pattern = Pattern::parse(&text).ok().filter(|_| !text.is_empty());
    let pattern = pattern.ok_or_else(|| ErrorBody::bad_input(format!("{text:?} is not a pattern"), hint))?;
    let (id, handle) = (job_id(&node, &id).await?, node.clone());
    let _turn = crate::turns::take(&node, "dropped files").await?;
    let (group, job) = job_records(&node, id).await?;
    if !has_ended(id, &group, job.as_ref()) {
        let hint = format!("stop it first: fnode stop {id}");
        return Err(ErrorBody::new(ErrorCode::Conflict, format!("job {id} has not ended"), hint).into());
    }
    let whole = blocking(move || deleted_with(&handle, id)).await?;
    let (mut plan, mut dropped, mut files) = (DropPlan::default(), BTreeSet::new(), 0);
    for &JobId { group, member } in &whole {
        let record = node.group(group)?.unwrap_or_default();
        for found in Vec::from_iter(daemon::in_batches(None, |after, max| node.jobs().jobs_of(group, after, max))) {
            let (other, job) = found?;
            if [Member::Only, other].contains(&member) && job.outcome.is_some() && !job.marks.deleted {
                let gone = plan_job(&node, (JobId { group, member: other }, &record, job), &pattern, &mut plan).await?;
                files += gone.files.len();
                dropped.extend(gone.contents());
            }
        }
    }
    let amount = format!("{} ({})", counted(files, "file"), ByteSize(dropped.iter().map(|(_, size)| size).sum()));
    if files > 0 {
        preview::effect(format!("job {id} loses {amount} for good, and the cache no longer reuses it"));
    }
    plan.add_unused_copies(&node, &whole, dropped).await?;
    preview::end()?;
    plan.write(&node).await?;
    Ok(done("delete", To::Job(id), format!("deleted {amount} of job {id}")))
}

/// Returns the files that the job loses. Its checkpoints lose the same contents, whatever their paths.
async fn plan_job(
    node: &NodeHandle,
    (id, group, job): (JobId, &GroupRecord, JobRecord),
    pattern: &Pattern,
    plan: &mut DropPlan,
) -> Result<Manifest, ApiError> {
    let list = StoredFiles::of(node, id, group, Some(job.clone())).await?.own_list(node).await?;
    let (gone, rest): (Vec<_>, Vec<_>) = list.written().files.iter().cloned().partition(|it| pattern.matches(&it.path));
    let is_kept = |marks: &Marks| marks.kept.is_some_and(|(_, kept)| kept);
    if gone.is_empty() {
        return Ok(Manifest::default());
    } else if is_kept(&job.marks) || is_kept(&group.marks) {
        let hint = format!("end that first: fnode job keep {id} --undo");
        return Err(ErrorBody::new(ErrorCode::Conflict, format!("job {id} is kept with all its files"), hint).into());
    }
    let paths = BTreeSet::from_iter(gone.iter().map(|file| &file.path));
    let staying = BTreeSet::from_iter(rest.iter().filter_map(content));
    let contents = BTreeSet::from_iter(gone.iter().filter_map(content).filter(|it| !staying.contains(it)));
    let outputs = job.attempts.values().filter_map(|it| Some((it.finished.as_ref()?.outputs?.manifest, true)));
    let saves = rules::checkpoint::kept(&job).map(|checkpoint| (checkpoint.bundle.manifest, false));
    let mut all = job.smaller_bundles();
    for (original, is_outputs) in BTreeSet::from_iter(outputs.chain(saves)) {
        let is_dropped = |file: &ManifestFile| match is_outputs {
            true => paths.contains(&file.path),
            false => content(file).is_some_and(|it| contents.contains(&it)),
        };
        let earlier = all.iter().find(|it| it.original == original);
        if let Some((smaller, files)) = node.cleanup().smaller_bundle(original, earlier, is_dropped).await? {
            all.retain(|it| it.original != original);
            all.push(smaller.clone());
            plan.lists.push((smaller, files));
        }
    }
    if to_text(&all).len() > DOCUMENT_MAX {
        let message = format!("the matching files of job {id} lie among too many others");
        return Err(ErrorBody::new(ErrorCode::TooLarge, message, "name whole folders").into());
    }
    plan.events.extend(outputs_events(id, &all));
    Ok(Manifest { files: gone, removed: Vec::new() })
}
