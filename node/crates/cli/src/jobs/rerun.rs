//! `fnode job rerun`: submits a job again, with the files of that time or with new ones.

use crate::args::RerunArgs;
use crate::exit::Exit;
use crate::follow;
use crate::output::time::date;
use crate::output::{Printer, fields, say};
use api::job::JobDetails;
use api::submit::{RerunRequest, SubmitResponse, check_takes_arguments};
use client::error::ClientError;
use client::find_job::find_job;
use client::submit::changes;
use client::submit::prepare::WorkKind;
use client::{Client, segment};

pub(crate) async fn rerun(mut client: Client, args: &RerunArgs, output: Printer) -> Result<Exit, ClientError> {
    let id = find_job(&mut client, &args.job).await?;
    let earlier: JobDetails = client.get(&format!("/jobs/{}", segment(&id))).await?;
    let mut request = RerunRequest { resume: args.resume, failed: args.failed, ..RerunRequest::default() };
    if args.command.first().is_some_and(|first| first.starts_with('-') || first.contains('=')) {
        check_takes_arguments(&earlier.line.command, "write the whole command after --")
            .map_err(ClientError::Refused)?;
        request.arguments.clone_from(&args.command);
    } else if !args.command.is_empty() {
        request.command = Some(args.command.clone());
    }
    let mut job = changes::asked_for(&earlier)?;
    job.command = [request.command.clone().unwrap_or(job.command), request.arguments.clone()].concat();
    let work = if args.resume { WorkKind::Resumed } else { WorkKind::Job };
    request.options =
        changes::change(&mut client, &mut job, &args.options, args.fresh.as_deref(), work, output.is_json())
            .await?
            .words();
    if let Some(dir) = &args.fresh {
        let dir = &client::directory::top::SentDirectory::of_job(dir, &earlier)?.top;
        let shown = std::fs::canonicalize(dir).unwrap_or_else(|_| dir.clone());
        say(&format!("fnode: the job runs with the files of {}", shown.display()));
        (request.bundle, request.environment, request.checkout) =
            (Some(job.bundle.clone()), job.environment, job.checkout);
    }
    let response: SubmitResponse = client.post(&format!("/jobs/{}/rerun", segment(&id)), &request).await?;
    if args.fresh.is_none() && !job.bundle.is_empty() {
        let submitted = date(earlier.files_unix_ms.unwrap_or(earlier.line.submitted_unix_ms));
        say(&format!("fnode: the job runs with the files of {submitted}; for those of a directory, use --fresh DIR"));
    }
    if !args.resume && earlier.checkpoint.is_some() {
        say("fnode: the job starts from the beginning; to continue from the checkpoint instead, use --resume");
    }
    if !response.warning.is_empty() {
        say(&format!("fnode: warning: {}", response.warning));
    }
    if args.follow && job.array.is_empty() {
        return follow::follow_to_end(client, &response.id, &follow::LogStart::default(), false, output).await;
    }
    if args.follow || args.wait {
        return follow::wait_to_end(client, &[response.id], None, false, output).await;
    }
    output.finish(&response, |response| {
        let id = crate::output::screen::short_ids(vec![response.id.clone()]).concat();
        fields(&[("job", response.id.clone()), ("next", format!("fnode logs -f {id}    fnode stop {id}"))])
    })
}
