//! Asks the node what a name means. A command does this once, because it would otherwise continue with other work if
//! that gets the same name in the meantime.

use api::error::ErrorCode;
use api::job::JobPage;
use api::job::names::WorkInfo;
use api::people::Identity;

use crate::client::{Client, query, segment};
use crate::error::CliError;

/// An unknown name is taken for a job. The next request then explains it, and works with a daemon that lacks the route.
pub(crate) async fn find_work(client: &mut Client, given: &str, query: &str) -> Result<WorkInfo, CliError> {
    let given = &if given == crate::args::NEWEST { newest(client).await? } else { given.to_owned() };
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

/// The caller's newest job in the project of this directory. A job from a subdirectory has the project of one above it.
async fn newest(client: &mut Client) -> Result<String, CliError> {
    let user = match crate::named_user() {
        named if named.is_empty() => client.get::<Identity>("/whoami").await?.user.name,
        named => named,
    };
    let here = std::env::current_dir().unwrap_or_default();
    let names = here.ancestors().filter_map(|dir| Some(dir.file_name()?.to_str()?.to_owned()));
    let projects: Vec<String> =
        crate::project_or_default(None)?.map_or_else(|| names.collect(), |project| vec![project]);
    for project in &projects {
        let query = query(&[("project", project.clone()), ("user", user.clone()), ("limit", "1".to_owned())]);
        match client.get::<JobPage>(&format!("/jobs{query}")).await.map(|mut page| page.jobs.pop()) {
            Ok(Some(job)) => {
                crate::output::say(&format!("fnode: job {} is your newest in project {project}", job.id));
                return Ok(job.id);
            }
            Ok(None) | Err(CliError::Refused(_)) => {}
            Err(error) => return Err(error),
        }
    }
    let what = format!("you have no job in project {}", projects.first().map_or("", String::as_str));
    Err(CliError::usage(what, "name a JOB from fnode jobs"))
}
