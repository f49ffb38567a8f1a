//! Handler for the GPU hours and CPU hours of users and projects. `proto::people::hours` computes those of an attempt.

use std::collections::BTreeMap;
use std::time::Duration;

use api::error::ErrorBody;
use api::people::{UsageQuery, UsageReport, UsageRow};
use axum::Json;
use daemon::jobs::results::reported;
use daemon::{NodeError, NodeHandle, unix_ms};
use futures::StreamExt as _;
use proto::JobId;
use proto::history::record::{GroupRecord, JobRecord};
use proto::people::hours::{JobHours, WEEK_MS, hours_by_week, lost_unix_ms, saved_hours, week_of};
use store::{GroupFilter, Parts};
use tokio::time::{Instant, timeout_at};

use crate::auth::blocking::blocking;
use crate::error::{ApiResult, ValidQuery};

const WEEKS_DEFAULT: u32 = 4;
const WEEKS_MAX: u32 = 520;
const COLUMNS: [&str; 3] = ["week", "user", "project"];
/// Maximum time to wait for the measurements of all running jobs.
const MEASURED_TIMEOUT: Duration = Duration::from_secs(2);
const MEASURED_REQUESTS: usize = 32;

/// By week, user and project.
type Sums = BTreeMap<(Option<u64>, String, String), JobHours>;

pub(crate) async fn show(node: NodeHandle, ValidQuery(query): ValidQuery<UsageQuery>) -> ApiResult<UsageReport> {
    let by: Vec<&str> = query.by.split(',').map(str::trim).filter(|name| !name.is_empty()).collect();
    if let Some(name) = by.iter().find(|name| !COLUMNS.contains(*name)) {
        return Err(ErrorBody::bad_input(
            format!("the usage cannot be divided by {name:?}"),
            "write user, project or week",
        )
        .into());
    }
    if query.weeks > WEEKS_MAX {
        return Err(ErrorBody::bad_input(format!("{} weeks are too many", query.weeks), "give at most 520").into());
    }
    let [by_week, by_user, by_project] = COLUMNS.map(|name| by.is_empty() || by.contains(&name));
    let (now, weeks) = (unix_ms(), if query.weeks == 0 { WEEKS_DEFAULT } else { query.weeks });
    let since = week_of(now).saturating_sub(u64::from(weeks - 1) * WEEK_MS);
    let given = |text: String| Some(text).filter(|text| !text.is_empty());
    let (user, project) = (given(query.user), given(query.project));
    let filter = GroupFilter { user, project, hidden: true, parts: Parts::Shown, ..GroupFilter::default() };
    let add = move |sums: &mut Sums, group: &GroupRecord, job: &JobRecord| {
        let Some(spec) = group.submitted.as_ref().map(|submitted| &submitted.spec) else { return };
        let name = |is_wanted: bool, name: &str| if is_wanted { name.to_owned() } else { String::new() };
        let used = job.attempts.iter().flat_map(|(key, it)| {
            hours_by_week(&group.spec_during(spec, it), (it, lost_unix_ms(group, job, *key)), since, now)
        });
        for (week, hours) in used.chain(saved_hours(spec, job).filter(|(week, _)| *week >= since)) {
            let key = (by_week.then_some(week), name(by_user, &spec.user), name(by_project, &spec.project));
            sums.entry(key).or_default().add(hours);
        }
    };
    let handle = node.clone();
    let stored = blocking(move || {
        let mut sums = Sums::new();
        let mut running = Vec::new();
        each_job(&handle, filter, |id, group, job| {
            let runs = job.running().next().is_some();
            if runs { running.push((id, group.clone(), job)) } else { add(&mut sums, group, &job) }
        })?;
        Ok::<_, NodeError>((sums, running))
    });
    let (mut sums, running) = stored.await?;
    let deadline = Instant::now() + MEASURED_TIMEOUT;
    let measured = futures::stream::iter(running).map(|(id, group, job)| measured(&node, id, group, job, deadline));
    for (group, job) in measured.buffered(MEASURED_REQUESTS).collect::<Vec<_>>().await {
        add(&mut sums, &group, &job);
    }
    let (mut rows, mut total) = (Vec::new(), JobHours::default());
    for ((week, user, project), hours) in sums {
        total.add(hours);
        rows.push(UsageRow { week: week.map(day).unwrap_or_default(), user, project, ..row(hours) });
    }
    rows.sort_by(|a, b| {
        b.week.cmp(&a.week).then(b.gpu_hours.total_cmp(&a.gpu_hours)).then(b.cpu_hours.total_cmp(&a.cpu_hours))
    });
    Ok(Json(UsageReport { since: day(since), rows, total: row(total) }))
}

/// Adds what the node of a running job has measured. The log gets that only with the job's own values, or at its end.
/// If that node does not answer, the use of the job is not known.
async fn measured(
    node: &NodeHandle,
    id: JobId,
    group: GroupRecord,
    logged: JobRecord,
    deadline: Instant,
) -> (GroupRecord, JobRecord) {
    let current = timeout_at(deadline, reported::with_current(node.jobs(), id, logged.clone(), false)).await;
    (group, current.ok().and_then(Result::ok).unwrap_or(logged))
}

/// Visits all jobs that the caller can read. An old job may have run recently. Blocks.
fn each_job(
    node: &NodeHandle,
    filter: GroupFilter,
    mut visit: impl FnMut(JobId, &GroupRecord, JobRecord),
) -> Result<(), NodeError> {
    let visible = crate::auth::rights::visible();
    for found in node.all_groups(filter) {
        let (group, record) = found?;
        let submitted = record.submitted.as_ref().filter(|it| it.spec.requirement.cpu_milli > 0);
        if submitted.is_none() || !visible.allows_group(&record) {
            continue;
        }
        for job in daemon::in_batches(None, |after, max| node.jobs().jobs_of(group, after, max)) {
            let (member, job) = job?;
            visit(JobId { group, member }, &record, job);
        }
    }
    Ok(())
}

fn row(JobHours { cpu, gpu }: JobHours) -> UsageRow {
    let (gpu_used, cpu_used) = (gpu.used_share(), cpu.used_share());
    UsageRow {
        gpu_hours: gpu.reserved,
        gpu_used,
        cpu_hours: cpu.reserved,
        cpu_used,
        gpu_hours_saved: gpu.saved,
        cpu_hours_saved: cpu.saved,
        ..UsageRow::default()
    }
}

fn day(unix_ms: u64) -> String {
    api::atlas::iso(unix_ms)[..10].to_owned()
}
