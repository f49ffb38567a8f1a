//! `fnode job delete` and `fnode job tag`, for named jobs or for all that match a condition.

use api::job::MarkRequest;
use client::error::ClientError;
use client::find_job::find_job;
use client::report::counted;
use client::{Client, query, segment};
use hyper::Method;

use super::{change_each, lines_table};
use crate::args::{DeleteArgs, TagArgs};
use crate::exit::Exit;
use crate::output::{Printer, print_done, question, say};
use crate::values;

/// Shows the experiments of this directory's project that match, and asks. Returns the ids of their newest jobs.
async fn matching(
    client: &mut Client,
    condition: &str,
    (verb, has_agreed): (&str, bool),
    output: Printer,
) -> Result<Vec<String>, ClientError> {
    let project = client::project::here()?;
    let filters = [("filter", condition), ("project", &project), ("experiments", "true"), ("current", "1")];
    let mut rows = client.all_jobs("/jobs", &filters).await?;
    let mut seen = std::collections::BTreeSet::new();
    rows.retain(|row| seen.insert(row.id.clone()));
    if rows.is_empty() {
        return Err(ClientError::usage(
            format!("no job of project {project} matches"),
            "try it with fnode jobs --where",
        ));
    }
    say(&lines_table(&rows, output));
    question::require(has_agreed, &format!("{verb} {}?", counted(rows.len(), "experiment")))?;
    let jobs = |row: api::job::JobLine| row.experiment.filter(|it| it.is_pipeline).map_or(vec![row.id], |it| it.jobs);
    Ok(rows.into_iter().flat_map(jobs).collect())
}

pub(crate) async fn delete(mut client: Client, args: &DeleteArgs, output: Printer) -> Result<Exit, ClientError> {
    if let Some(pattern) = &args.files {
        return delete_outputs(client, args, pattern, output).await;
    }
    let jobs = match &args.condition {
        Some(condition) => matching(&mut client, condition, ("Delete", args.yes), output).await?,
        None => args.jobs.clone(),
    };
    crate::several::each(&jobs, output, async |job, output| {
        let id = find_job(&mut client, job).await?;
        let path = format!("/jobs/{}", segment(&id));
        if !args.yes && std::io::IsTerminal::is_terminal(&std::io::stdin()) {
            let api::storage::KeptJobs { jobs } = client.get(&format!("{path}/kept")).await?;
            if !jobs.is_empty() {
                question::show(&client.preview(Method::DELETE, &path, None::<&()>).await?);
            }
            if let Some(kept) = jobs.first()
                && !question::confirmed(&format!("Job {kept} is kept. Delete {id} with all its files?"))?
            {
                return Err(ClientError::usage("nothing was deleted", "answer y, or use --yes"));
            }
        }
        print_done(&client.delete(&path).await?, output)
    })
    .await
}

async fn delete_outputs(
    mut client: Client,
    args: &DeleteArgs,
    pattern: &str,
    output: Printer,
) -> Result<Exit, ClientError> {
    let jobs = match &args.condition {
        Some(condition) => matching(&mut client, condition, ("", true), output).await?,
        None => args.jobs.clone(),
    };
    let mut paths = Vec::new();
    for job in &jobs {
        let id = find_job(&mut client, job).await?;
        let path = format!("/jobs/{}/outputs{}", segment(&id), query(&[("pattern", pattern.to_owned())]));
        let effects = client.preview(Method::DELETE, &path, None::<&()>).await?;
        paths.extend((!effects.is_empty()).then_some(path));
        question::show(&effects);
    }
    if paths.is_empty() {
        return Err(ClientError::usage(format!("no output matches {pattern:?}"), "fnode job files lists them"));
    }
    question::require(args.yes, "Delete these files?")?;
    crate::several::each(&paths, output, async |path, output| print_done(&client.delete(path).await?, output)).await
}

pub(crate) async fn tag(mut client: Client, args: TagArgs, output: Printer) -> Result<Exit, ClientError> {
    let (mut tags, mut jobs) = (args.tags, Vec::new());
    match (&args.condition, args.job) {
        (Some(_), Some(first)) => tags.insert(0, values::required_label(&first).map_err(ClientError::Wrong)?),
        (None, Some(named)) => jobs.extend(args.also.into_iter().chain([named])),
        (_, None) => {}
    }
    if tags.is_empty() && args.remove.is_empty() {
        return Err(ClientError::usage("no tag is given", "write KEY, KEY=VALUE or --remove KEY"));
    }
    if let Some(condition) = &args.condition {
        jobs = matching(&mut client, condition, ("Tag", args.yes), output).await?;
    }
    let request = MarkRequest {
        tags: tags.into_iter().collect(),
        untag: args.remove.into_iter().collect(),
        ..MarkRequest::default()
    };
    change_each(client, &jobs, (Method::PATCH, "marks"), &request, output).await
}
