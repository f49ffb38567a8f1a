//! Adds the latest metrics of running jobs to a list. The log of the cluster receives them with a delay, which grows
//! with the duration of the job.

use futures::StreamExt as _;
use proto::JobId;

use crate::describe;
use api::job::{JobLine, JobPage, JobStatus};
use daemon::NodeHandle;
use daemon::jobs::results::reported;

/// Number of jobs that are requested at the same time.
const REQUESTS_MAX: usize = 16;

/// Adds the latest metrics to the jobs of a page. Nodes that do not respond are listed in `behind`.
pub(crate) async fn with_latest_metrics(node: &NodeHandle, page: JobPage) -> JobPage {
    let responses = futures::stream::iter(page.jobs).map(|line| present(node, line)).buffered(REQUESTS_MAX);
    let lines: Vec<(JobLine, bool)> = responses.collect().await;
    let mut behind = page.behind;
    let silent = lines.iter().filter(|(_, is_present)| !is_present);
    behind.extend(silent.filter_map(|(line, _)| Some(line.node.as_ref()?.name.clone())));
    behind.sort_unstable();
    behind.dedup();
    JobPage { jobs: lines.into_iter().map(|(line, _)| line).collect(), next: page.next, behind }
}

/// Returns a job with its latest metrics, and whether the node of the job responded.
async fn present(node: &NodeHandle, line: JobLine) -> (JobLine, bool) {
    let runs = line.state == JobStatus::Running && line.array.is_none();
    let Some(id) = line.id.parse::<JobId>().ok().filter(|_| runs) else { return (line, true) };
    let (Ok(Some(group)), Ok(Some(record))) = (node.group(id.group), node.job(id)) else { return (line, true) };
    match reported::with_current(node.jobs(), id, record, false).await {
        Ok(record) => (JobLine { tracking: describe::tracking(&group, Some(&record)), ..line }, true),
        Err(_) => (line, false),
    }
}
