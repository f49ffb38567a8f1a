//! Asks the node what a name means. A command does this once, because it would otherwise continue with other work if
//! that gets the same name in the meantime.

use std::path::Path;

use api::error::ErrorCode;
use api::job::names::WorkInfo;
use api::job::{JobDetails, JobLine, JobPage};
use api::people::Identity;
use proto::destination::ProjectSource;

use crate::directory::directories;
use crate::error::ClientError;
use crate::project;
use crate::report;
use crate::{Client, query, segment};

/// Stands for the newest job of the user. No name can have this character.
pub const NEWEST: &str = "\0";
/// Number of remembered submissions that are tried, because some may have been refused.
const TRIED_MAX: usize = 8;

/// An unknown name is taken for a job. The next request then explains it, and works with a daemon that lacks the route.
pub async fn find_work(client: &mut Client, given: &str, query: &str) -> Result<WorkInfo, ClientError> {
    let given = &if given == NEWEST { newest(client).await? } else { given.to_owned() };
    match client.get(&format!("/names/{}?{query}", segment(given))).await {
        Err(error) if error.has_code(ErrorCode::NotFound) => {
            Ok(WorkInfo { id: given.to_owned(), jobs: vec![given.to_owned()], ..WorkInfo::default() })
        }
        work => work,
    }
}

pub async fn find_job(client: &mut Client, given: &str) -> Result<String, ClientError> {
    if given.parse::<proto::JobId>().is_ok() {
        return Ok(given.to_owned());
    }
    Ok(find_work(client, given, "kind=job").await?.id)
}

/// The user whose name the work of this command gets.
pub async fn own_user(client: &mut Client) -> Result<String, ClientError> {
    match crate::named_user() {
        named if named.is_empty() => Ok(client.get::<Identity>("/whoami").await?.user.name),
        named => Ok(named),
    }
}

/// The caller's newest job in the project of this directory. Outside of git, that may be a directory above it.
async fn newest(client: &mut Client) -> Result<String, ClientError> {
    let user = own_user(client).await?;
    let here = std::env::current_dir().unwrap_or_default();
    let of_directory = |dir: &Path| {
        Some((dir.file_name()?.to_str()?.to_owned(), format!("--chdir={}", here.strip_prefix(dir).ok()?.display())))
    };
    let projects: Vec<(String, String)> = match project::here_with_source()? {
        (_, ProjectSource::Directory) => here.ancestors().filter_map(of_directory).collect(),
        (project, _) => vec![(project, String::new())],
    };
    let mut newest: Option<JobLine> = None;
    for (project, start) in &projects {
        let query = query(&[("project", project.clone()), ("user", user.clone()), ("limit", "1".to_owned())]);
        let job = match client.get::<JobPage>(&format!("/jobs{query}")).await.map(|mut page| page.jobs.pop()) {
            Ok(Some(job)) => job,
            Ok(None) | Err(ClientError::Refused(_)) => continue,
            Err(error) => return Err(error),
        };
        // A directory further up may have a project of its own, so its job must have started here.
        let counts = match &newest {
            Some(nearer) if nearer.submitted_unix_ms >= job.submitted_unix_ms => false,
            Some(_) => client.get::<JobDetails>(&format!("/jobs/{}", job.id)).await?.options.contains(start),
            None => true,
        };
        newest = if counts { Some(job) } else { newest };
    }
    let Some(job) = newest else {
        let what = format!("you have no job in project {}", projects.first().map_or("", |(project, _)| project));
        return Err(ClientError::usage(what, "name a JOB from fnode jobs"));
    };
    if let Some(id) = of_this_checkout(client, &job, &here).await {
        report::note(&format!("job {id} is your newest from this directory"));
        return Ok(id);
    }
    let other = directories::of_job(&job.id).filter(|dir| !here.starts_with(dir));
    let other = other.map(|dir| format!(", but was submitted from {}", dir.display())).unwrap_or_default();
    report::note(&format!("job {} is your newest in project {}{other}", job.id, job.project));
    Ok(job.id)
}

/// If `newest` has come from another checkout with the same name, the last job from the one around `here`.
async fn of_this_checkout(client: &mut Client, newest: &JobLine, here: &Path) -> Option<String> {
    let other = directories::of_job(&newest.id).filter(|dir| !here.starts_with(dir))?;
    let own = directories::remembered().into_iter();
    for (id, _) in own.filter(|(_, dir)| here.starts_with(dir) && dir.file_name() == other.file_name()).take(TRIED_MAX)
    {
        let job = client.get::<JobDetails>(&format!("/jobs/{}", segment(&id))).await;
        if job.is_ok_and(|job| (&job.line.project, &job.line.user) == (&newest.project, &newest.user)) {
            return Some(id);
        }
    }
    None
}
