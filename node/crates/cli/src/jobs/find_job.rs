//! Asks the node what a name means. A command does this once, because it would otherwise continue with other work if
//! that gets the same name in the meantime.

use api::error::ErrorCode;
use api::job::names::WorkInfo;

use crate::client::{Client, segment};
use crate::error::CliError;

/// An unknown name is taken for a job. The next request then explains it, and works with a daemon that lacks the route.
pub(crate) async fn find_work(client: &mut Client, given: &str, query: &str) -> Result<WorkInfo, CliError> {
    match client.get(&format!("/names/{}?{query}", segment(given))).await {
        Err(error) if error.has_code(ErrorCode::NotFound) => {
            Ok(WorkInfo { id: given.to_owned(), jobs: vec![given.to_owned()], ..WorkInfo::default() })
        }
        work => work,
    }
}

pub(crate) async fn find_job(client: &mut Client, given: &str) -> Result<String, CliError> {
    if given.parse::<proto::JobId>().is_ok() {
        return Ok(given.to_owned());
    }
    Ok(find_work(client, given, "kind=job").await?.id)
}
