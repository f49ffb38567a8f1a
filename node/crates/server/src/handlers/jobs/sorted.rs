//! Lists of jobs that are sorted by columns. All matching jobs are examined, but only one page is returned.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use proto::record::{GroupRecord, JobRecord};
use proto::track::Summary;
use proto::{GroupId, JobId, Member};

use super::members::{MemberFilter, each_member};
use super::record::RuntimeInfos;
use crate::columns::order;
use crate::columns::order::SortRow;
use crate::describe;
use crate::error::ApiError;
use crate::handlers::jobs::{BATCH, ListContext, Seen, Wanted, fits, look, look_at_member};
use crate::mlflow::linked_jobs;
use api::error::ErrorBody;
use api::job::{JobLine, JobPage};
use daemon::{NodeHandle, unix_ms};

/// Maximum number of jobs that are examined for a page. An array counts as one. This takes about a second. Sorting
/// only a part of the jobs would give a wrong result, so more jobs are an error.
const SORTED_MAX: usize = 100_000;

/// A page of jobs. An array is one row, unless the jobs are sorted by what they have logged.
pub(super) fn page(node: &NodeHandle, wanted: &Wanted, seeing: &ListContext) -> Result<JobPage, ApiError> {
    let mut page = order::PageBuilder::new(&wanted.order, wanted.cursor.clone(), wanted.limit, unix_ms());
    let mut filter = wanted.filter.clone();
    let mut scanned = 0;
    'all: loop {
        let groups = linked_jobs::groups(node, &filter, BATCH)?;
        let is_last = groups.len() < BATCH;
        for (group, record) in groups {
            if group.unix_ms() < wanted.oldest_unix_ms {
                break 'all;
            }
            filter.before = Some(group);
            let mut push = |id: JobId, seen: Option<Seen>| {
                scanned = counted(scanned)?;
                if let Some(seen) = seen.filter(|seen| fits(seen, group, &record, wanted, seeing)) {
                    page.push(&row(&seen.line, &record, seen.job.as_ref(), newest_first(id)), id);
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
                    let job = Some(job).filter(|job| job.as_ref().is_none_or(|job| !job.marks.deleted));
                    push(id, job.and_then(|job| look_at_member(id, &record, job, seeing)))?;
                    Ok::<_, ApiError>(ControlFlow::Continue(()))
                })?;
            } else {
                push(JobId::only(group), look(node, group, &record, seeing)?)?;
            }
        }
        if is_last {
            break;
        }
    }
    let (ids, next) = page.finish()?;
    let mut runtime_infos = RuntimeInfos::new(node);
    let mut jobs = Vec::with_capacity(ids.len());
    for id in ids {
        let Some(record) = node.group(id.group)? else { continue };
        let seen = match id.member {
            Member::Only => look(node, id.group, &record, seeing)?,
            Member::Index(_) => look_at_member(id, &record, node.job(id)?, seeing),
        };
        let Some(Seen { mut line, job, .. }) = seen else { continue };
        line.tracking = describe::tracking(job.as_ref());
        if wanted.recorded {
            let runtime_info = |content| runtime_infos.get(content);
            line.recorded = Some(describe::recorded(&line, &record, job.as_ref(), runtime_info));
        }
        jobs.push(line);
    }
    Ok(JobPage { jobs, next, ..JobPage::default() })
}

fn is_array(record: &GroupRecord) -> bool {
    record.submitted.as_ref().is_some_and(|submitted| !submitted.spec.array.is_empty())
}

/// Orders equal jobs: the newest submission first, and the jobs of an array by index. Ids begin with the time of the
/// submission and end with random bits, of which 32 are enough here.
fn newest_first(id: JobId) -> u128 {
    let group = u128::MAX - u128::from_be_bytes(id.group.0);
    match id.member {
        Member::Only => group,
        Member::Index(index) => (group & !u128::from(u32::MAX)) | u128::from(index),
    }
}

/// A page of the jobs of an array.
pub(super) fn members(
    node: &NodeHandle,
    id: GroupId,
    group: &GroupRecord,
    preparing: &BTreeSet<Member>,
    filter: &MemberFilter,
    seeing: &ListContext,
) -> Result<JobPage, ApiError> {
    let line = |member: Member, job: Option<&JobRecord>| {
        let known = u64::from(preparing.contains(&member));
        let mut line = describe::bare_line(JobId { group: id, member }, group, job, known, &seeing.names)?;
        line.provisional = job.is_some_and(|job| describe::is_provisional(job, &seeing.view));
        Some(line)
    };
    let mut page = order::PageBuilder::new(&filter.order, filter.cursor.clone(), filter.limit, unix_ms());
    let mut scanned = 0;
    each_member(node, id, group, None, |member, job| {
        scanned = counted(scanned)?;
        let is_deleted = job.as_ref().is_some_and(|job| job.marks.deleted);
        if let Some(line) = line(member, job.as_ref())
            && !is_deleted
            && (filter.states.is_empty() || filter.states.contains(&line.state))
        {
            let index = if let Member::Index(index) = member { index } else { 0 };
            page.push(&row(&line, group, job.as_ref(), index.into()), member);
        }
        Ok::<_, ApiError>(ControlFlow::Continue(()))
    })?;
    let (members, next) = page.finish()?;
    let mut runtime_infos = RuntimeInfos::new(node);
    let mut jobs = Vec::with_capacity(members.len());
    for member in members {
        let job = node.job(JobId { group: id, member })?;
        let Some(mut line) = line(member, job.as_ref()) else { continue };
        line.tracking = describe::tracking(job.as_ref());
        if filter.recorded {
            line.recorded = Some(describe::recorded(&line, group, job.as_ref(), |content| runtime_infos.get(content)));
        }
        jobs.push(line);
    }
    Ok(JobPage { jobs, next, ..JobPage::default() })
}

fn counted(scanned: usize) -> Result<usize, ApiError> {
    if scanned < SORTED_MAX {
        return Ok(scanned + 1);
    }
    let message = format!("more than {SORTED_MAX} jobs would have to be sorted");
    Err(ErrorBody::bad_input(message, "select fewer jobs by project, state, user, node, name or age").into())
}

fn row<'a>(line: &'a JobLine, group: &'a GroupRecord, job: Option<&'a JobRecord>, tie: u128) -> SortRow<'a> {
    let summary: Option<&Summary> = job.and_then(describe::summary);
    let params_json = group.submitted.as_ref().map_or("", |submitted| &submitted.spec.params_json);
    SortRow { line, summary, params_json, tie }
}
