//! Finds the job that a user means by a name.

use proto::GroupId;

use crate::cli::client::{Client, query, segment};
use crate::cli::error::CliError;
use crate::cli::output::say;
use crate::cli::output::time::{ago, now_unix_ms};
use api::error::ErrorCode;
use api::job::{JobDetails, JobLine, JobPage};

/// Replaces the name of a job by the id of the newest job with this name. If there are several, prints which one it is.
/// Ids and their beginnings do not change, and neither do unknown names, because the daemon explains them better.
///
/// Every command that needs a job calls this once. A command that sends several requests would otherwise continue with
/// another job if one with the same name is submitted in the meantime.
pub(crate) async fn find_job(client: &mut Client, given: &str) -> Result<String, CliError> {
    if is_id(given) {
        return Ok(given.to_owned());
    }
    if let Some(id) = newest(client, given).await? {
        return Ok(id);
    }
    match given.rsplit_once('/').filter(|(_, index)| index.parse::<u32>().is_ok()) {
        Some((name, index)) if !is_id(name) => {
            // The rounds of a sweep share their name. The daemon finds the one that has the index.
            let found = match client.get::<JobDetails>(&format!("/jobs/{}", segment(given))).await {
                Ok(job) if job.sweep.is_some() => return Ok(job.line.id),
                Err(error) if error.has_code(ErrorCode::NotFound) => None,
                job => Some(job?.line.id),
            };
            let in_newest = newest(client, name).await?.map(|id| format!("{id}/{index}"));
            Ok(found.or(in_newest).unwrap_or_else(|| given.to_owned()))
        }
        _ => Ok(given.to_owned()),
    }
}

/// Whether the text is an id, or the beginning of one. Ids begin with the time of the submission, which is 01… until the
/// year 2039. After that, a beginning of an id costs one more request.
fn is_id(given: &str) -> bool {
    let group = given.split('/').next().unwrap_or_default();
    let is_beginning = group.starts_with("01") && group.chars().all(|c| c.is_ascii_hexdigit() || c == '-');
    group.is_empty() || is_beginning || group.parse::<GroupId>().is_ok()
}

async fn newest(client: &mut Client, name: &str) -> Result<Option<String>, CliError> {
    let wanted = [("name", name), ("all", "true"), ("parts", "true"), ("limit", "2")];
    let page: JobPage =
        client.get(&format!("/jobs{}", query(&wanted.map(|(key, value)| (key, value.to_owned()))))).await?;
    let Some(job) = page.jobs.first() else { return Ok(None) };
    if page.jobs.len() > 1 {
        say(&which(job, now_unix_ms()));
    }
    Ok(Some(job.id.clone()))
}

fn which(job: &JobLine, now_unix_ms: u64) -> String {
    let JobLine { id, name, state, submitted_unix_ms, .. } = job;
    let age = ago(*submitted_unix_ms, now_unix_ms);
    format!(
        "fnode: several jobs have the name {name:?}; this is the newest: {id} ({}, submitted {age} ago)",
        state.as_str()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_not_taken_for_names() {
        for id in
            ["01a1fd08-649f-753d-a922-c361f95edf6f", "01a1fd", "01a1fd/7", "01a1fd08-649f-753d-a922-c361f95edf6f/7"]
        {
            assert!(is_id(id), "{id}");
        }
        for name in ["hello", "cafe", "1", "seeds/3", "01-first-try", "abc"] {
            assert!(!is_id(name), "{name}");
        }
    }
}
