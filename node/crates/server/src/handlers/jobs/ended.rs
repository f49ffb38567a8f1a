//! Handler for the jobs that ended last. A long job ends after many that were submitted later, so this uses the search
//! index and not the order of the store.

use api::job::{JobLine, JobPage, JobStatus};
use api::overview::EndedQuery;
use axum::Json;
use daemon::{NodeError, unix_ms};

use super::{ListContext, look};
use crate::Api;
use crate::auth::blocking::blocking;
use crate::describe;
use crate::error::{ApiResult, ValidQuery};
use crate::lookup::view;
use crate::search::JobIndex;
use crate::search::ended_groups;

const LATEST_MAX: usize = 6;
const FAILURES_MAX: usize = 5;
const FAILURES_WITHIN_MS: u64 = 7 * 24 * 3_600_000;
/// Maximum number of older groups with a failed job that are read. Not each of them has failed as a whole.
const CANDIDATES_MAX: usize = 50;

pub(crate) async fn list(api: Api, index: JobIndex, ValidQuery(query): ValidQuery<EndedQuery>) -> ApiResult<JobPage> {
    let (view, names) = view(&api.node).await?;
    let seeing = ListContext { preparing: describe::preparing(&view), view, names };
    let ended = ended_groups(&index, query.failures_of).await?;
    let read = move || {
        let (latest, older) = ended.split_at(LATEST_MAX.min(ended.len()));
        let recent = older.iter().take_while(|it| it.ended_unix_ms + FAILURES_WITHIN_MS > unix_ms());
        let (mut jobs, mut failures) = (Vec::new(), 0);
        for (at, it) in latest.iter().chain(recent.filter(|it| it.has_own_failure).take(CANDIDATES_MAX)).enumerate() {
            let Some(record) = api.node.group(it.group)? else { continue };
            let Some(seen) = look(&api.node, it.group, &record, &seeing)? else { continue };
            let is_failure = it.has_own_failure && seen.line.state == JobStatus::Failed;
            if at < LATEST_MAX || (is_failure && failures < FAILURES_MAX) {
                failures += usize::from(is_failure);
                let tracking = describe::tracking(&record, seen.job.as_ref());
                jobs.push(JobLine { ended_unix_ms: Some(it.ended_unix_ms), tracking, ..seen.line });
            }
        }
        Ok::<_, NodeError>(JobPage { jobs, ..JobPage::default() })
    };
    Ok(Json(blocking(read).await?))
}
