//! Handler that stops all jobs of a user.

use std::collections::BTreeSet;

use api::error::{ErrorBody, ErrorCode};
use api::levers::{StopUserQuery, StoppedWork};
use axum::Json;
use daemon::NodeHandle;
use daemon::jobs::clients::client_runs::is_client_run;
use proto::cluster::stops::automatic_stop;
use proto::history::event::Event;
use proto::{GroupId, JobId, JobRole};
use store::{GroupFilter, Parts};

use crate::auth::blocking::blocking;
use crate::auth::rights;
use crate::error::{ApiError, ApiResult, Path, ValidQuery};
use crate::lookup::{check_project, check_user};

/// Number of groups that are stopped with one write.
const GROUPS_PER_WRITE: usize = 2_000;

pub(super) async fn stop(
    node: NodeHandle,
    Path(user): Path<String>,
    ValidQuery(StopUserQuery { project, dry_run }): ValidQuery<StopUserQuery>,
) -> ApiResult<StoppedWork> {
    let project = Some(project).filter(|project| !project.is_empty());
    match &project {
        Some(project) => rights::require_owner("this work", &user, project)?,
        None if rights::may_name(&user) => {}
        None => {
            let message = format!("only {user} and admins may stop all jobs of {user}");
            return Err(
                ErrorBody::new(ErrorCode::Forbidden, message, "as the admin of a project, add --project").into()
            );
        }
    }
    let place = project.as_ref().map(|project| format!(" in project {project}")).unwrap_or_default();
    let handle = node.clone();
    let name = user.clone();
    let (groups, mut work) = blocking(move || unfinished(&handle, name, project)).await?;
    let jobs = format!("{} running and {} waiting jobs of {user}{place}", work.running, work.waiting);
    work.done = match (groups.is_empty(), dry_run) {
        (true, _) if !work.refusals.is_empty() => format!("you may stop none of the jobs of {user}{place}"),
        (true, _) => format!("{user} has no jobs to stop{place}"),
        (false, true) => format!("{jobs} would be stopped"),
        (false, false) => format!("{jobs} will be stopped"),
    };
    if dry_run {
        rights::note_target(&work.done);
    } else {
        let caller = rights::current().map(|rights| rights.actor.user.clone()).unwrap_or_default();
        let reason = format!("{caller} has stopped all jobs of {user}{place}");
        // The newest come first. So no job starts because the one that it waits for has ended.
        for some in groups.chunks(GROUPS_PER_WRITE) {
            let events: Vec<Event> = some.iter().flat_map(|&group| automatic_stop(group, &reason)).collect();
            node.write_all(events).await?;
        }
        rights::note_lever(&work.done);
    }
    if !work.services.is_empty() {
        work.done += &format!("; these services go on until you use fnode service stop: {}", work.services.join(", "));
    }
    Ok(Json(work))
}

/// The groups to stop, the newest first. The cluster has not started tracked scripts, so it leaves them alone. Blocks.
fn unfinished(
    node: &NodeHandle,
    user: String,
    project: Option<String>,
) -> Result<(Vec<GroupId>, StoppedWork), ApiError> {
    check_user(node, &user)?;
    project.iter().try_for_each(|project| check_project(node, project))?;
    let filter =
        GroupFilter { user: Some(user), project, unfinished: true, parts: Parts::Shown, ..GroupFilter::default() };
    let visible = rights::visible();
    let mut groups = Vec::new();
    let mut services = BTreeSet::new();
    let mut work = StoppedWork::default();
    for found in node.all_groups(filter) {
        let (group, record) = found?;
        let Some(spec) = record.submitted.as_ref().map(|submitted| &submitted.spec) else { continue };
        let is_tracked =
            spec.external_process.is_some() || node.job(JobId::only(group))?.is_some_and(|it| is_client_run(&it));
        if is_tracked || record.stop.is_some() || !visible.allows(&spec.project) {
            continue;
        }
        if let JobRole::Replica { revision, .. } = &spec.role {
            services.extend(revision.iter().map(|(_, _, service)| service.clone()));
            continue;
        }
        if let Err(ApiError(refusal)) = rights::require_owner(&format!("job {group}"), &spec.user, &spec.project) {
            work.refusals.push(format!("job {group} goes on: {}", refusal.message));
            continue;
        }
        work.running += u64::from(record.tally.running);
        work.waiting += spec.len().saturating_sub(u64::from(record.tally.running) + u64::from(record.tally.ended()));
        groups.push(group);
    }
    work.jobs = groups.iter().map(GroupId::to_string).collect();
    work.services = services.into_iter().collect();
    Ok((groups, work))
}
