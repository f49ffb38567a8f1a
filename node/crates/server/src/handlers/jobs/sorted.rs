//! Lists of jobs that are sorted by columns. All matching jobs are examined, but only one page is returned.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use proto::history::newest::ListPlace;
use proto::history::record::GroupRecord;
use proto::model::track::Summary;
use proto::{GroupId, JobId, Member};

use super::members::{MemberFilter, each_member};
use super::record::RuntimeInfos;
use crate::columns::order;
use crate::columns::order::SortRow;
use crate::describe;
use crate::error::ApiError;
use crate::handlers::jobs::{ListContext, Seen, Wanted, fits, look, look_at_member};
use crate::mlflow::linked_jobs;
use api::error::ErrorBody;
use api::job::{JobLine, JobPage};
use daemon::{NodeError, NodeHandle, unix_ms};

/// Maximum number of jobs that are examined for a page. An array counts as one. This takes about a second. Sorting
/// only a part of the jobs would give a wrong result, so more jobs are an error.
const SORTED_MAX: usize = 100_000;

/// A page of jobs. An array is one row, unless the jobs are sorted by what they have logged.
pub(super) fn page(node: &NodeHandle, wanted: &Wanted, seeing: &ListContext) -> Result<JobPage, ApiError> {
    let mut page = order::PageBuilder::new(&wanted.order, wanted.cursor.clone(), wanted.limit, unix_ms());
    let mut scanned = 0;
    for found in groups(node, wanted) {
        let (group, record) = found?;
        let place = record.list_place(group);
        if place.time.unix_ms < wanted.oldest_unix_ms {
            break;
        }
        let mut push = |id: JobId, seen: Option<Seen>| {
            scanned = counted(scanned)?;
            if let Some(seen) = seen.filter(|seen| fits(seen, group, &record, wanted, seeing)) {
                let summary = describe::scored_summary(&record, seen.job.as_ref());
                page.push(&row(&seen.line, &record, summary.as_deref(), newest_first(place, id.member)), id);
            }
            Ok::<_, ApiError>(())
        };
        if let Some(matching) = &wanted.matching {
            for &id in matching.range(JobId::only(group)..).take_while(|id| id.group == group) {
                push(id, look_at_member(id, &record, node.job(id)?, seeing))?;
            }
        } else if wanted.order.has_logged_columns() && is_array(&record) {
            each_member(node, group, &record, None, |member, job| {
                let id = JobId { group, member };
                push(id, look_at_member(id, &record, job, seeing))?;
                Ok::<_, ApiError>(ControlFlow::Continue(()))
            })?;
        } else {
            push(JobId::only(group), look(node, group, &record, seeing)?)?;
        }
    }
    lines(node, page, wanted.recorded, seeing)
}

/// The groups that may have rows, the newest first. If the search has chosen the jobs, no other group is read.
fn groups<'a>(
    node: &'a NodeHandle,
    wanted: &'a Wanted,
) -> Box<dyn Iterator<Item = Result<(GroupId, GroupRecord), NodeError>> + 'a> {
    let Some(matching) = &wanted.matching else { return Box::new(linked_jobs::groups(node, &wanted.filter)) };
    let read = |id| Ok(node.group(id)?.filter(|record| wanted.filter.admits(record)).map(|record| (id, record)));
    let ids: BTreeSet<GroupId> = matching.iter().map(|id| id.group).collect();
    Box::new(ids.into_iter().rev().map(read).filter_map(Result::transpose))
}

/// Reads the jobs that have been chosen for a page.
fn lines(
    node: &NodeHandle,
    page: order::PageBuilder<'_, JobId>,
    has_record: bool,
    seeing: &ListContext,
) -> Result<JobPage, ApiError> {
    let (ids, next) = page.finish()?;
    let mut runtime_infos = RuntimeInfos::new(node);
    let mut jobs = Vec::with_capacity(ids.len());
    for id in ids {
        let Some(record) = node.group(id.group)? else { continue };
        let seen = match id.member {
            Member::Only => look(node, id.group, &record, seeing)?,
            Member::Index(_) => look_at_member(id, &record, node.job(id)?, seeing),
        };
        jobs.extend(seen.map(|seen| seen.into_line(&record, has_record, &mut runtime_infos)));
    }
    Ok(JobPage { jobs, next, ..JobPage::default() })
}

pub(super) fn is_array(record: &GroupRecord) -> bool {
    record.submitted.as_ref().is_some_and(|submitted| !submitted.spec.array.is_empty())
}

/// Orders equal jobs: the newest submission first, and the jobs of an array by index. Ids begin with 48 bits for the
/// time of the submission and end with random bits, of which 32 are enough here.
fn newest_first(place: ListPlace, member: Member) -> u128 {
    let rest_of_id = u128::from_be_bytes(place.group.0) & (u128::MAX >> 48);
    let group = u128::MAX - ((u128::from(place.time.unix_ms) << 80) | rest_of_id);
    match member {
        Member::Only => group,
        Member::Index(index) => (group & !u128::from(u32::MAX)) | u128::from(index),
    }
}

/// A page of the jobs of an array.
pub(super) fn members(
    node: &NodeHandle,
    id: GroupId,
    group: &GroupRecord,
    filter: &MemberFilter,
    seeing: &ListContext,
) -> Result<JobPage, ApiError> {
    let mut page = order::PageBuilder::new(&filter.order, filter.cursor.clone(), filter.limit, unix_ms());
    let mut scanned = 0;
    each_member(node, id, group, None, |member, job| {
        scanned = counted(scanned)?;
        let id = JobId { group: id, member };
        if let Some(Seen { line, job, .. }) = filter.admit(id, group, job, seeing) {
            let index = if let Member::Index(index) = member { index } else { 0 };
            page.push(&row(&line, group, job.as_ref().and_then(describe::summary), index.into()), id);
        }
        Ok::<_, ApiError>(ControlFlow::Continue(()))
    })?;
    lines(node, page, filter.recorded, seeing)
}

fn counted(scanned: usize) -> Result<usize, ApiError> {
    if scanned < SORTED_MAX {
        return Ok(scanned + 1);
    }
    let message = format!("more than {SORTED_MAX} jobs would have to be sorted");
    Err(ErrorBody::bad_input(message, "select fewer jobs by project, state, user, node, name or age").into())
}

fn row<'a>(line: &'a JobLine, group: &'a GroupRecord, summary: Option<&'a Summary>, tie: u128) -> SortRow<'a> {
    let params_json = group.submitted.as_ref().map_or("", |submitted| &submitted.spec.params_json);
    SortRow { line, summary, params_json, tie }
}
