//! `fnode job rerun`: submits a job again, with the files of that time or with new ones.

use std::path::Path;

use super::find_job::find_job;
use super::follow;
use crate::cli::args::RerunArgs;
use crate::cli::client::{Client, segment};
use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::output::time::{counted, date};
use crate::cli::output::{Printer, fields, say};
use crate::cli::submit::active_environment::{ActiveEnvironment, REQUIREMENTS_FILE};
use crate::cli::submit::bundle;
use crate::cli::submit::bundle::Sent;
use api::job::JobDetails;
use api::submit::{EnvironmentInfo, RerunRequest, SubmitResponse};

pub(crate) async fn rerun(mut client: Client, args: &RerunArgs, output: Printer) -> Result<Exit, CliError> {
    let id = find_job(&mut client, &args.job).await?;
    let earlier: JobDetails = client.get(&format!("/jobs/{}", segment(&id))).await?;
    let mut request = RerunRequest {
        cpu_milli: args.resources.cpus,
        memory_bytes: args.resources.memory.map(|memory| memory.0),
        gpus: args.resources.gpus,
        gpu_memory_bytes: args.resources.gpu_memory.map(|memory| memory.0),
        gpu_model: args.resources.gpu_model.clone(),
        gpu_vendor: args.resources.gpu_vendor.clone(),
        gpu_share_bytes: args.resources.gpu_share,
        timeout_s: args.timeout.map(|timeout| timeout.as_secs().max(1)),
        resume: args.resume,
        failed: args.failed,
        ..RerunRequest::default()
    };
    if let Some(dir) = &args.fresh {
        let (sent, environment) = send_fresh_files(&mut client, dir, &earlier, output).await?;
        let shown = std::fs::canonicalize(dir).unwrap_or_else(|_| dir.clone());
        say(&format!("fnode: the job runs with {} of {}", counted(sent.answer.files, "file"), shown.display()));
        request.environment = environment;
        (request.bundle, request.checkout) = (Some(sent.answer.manifest), sent.checkout);
    }
    let response: SubmitResponse = client.post(&format!("/jobs/{}/rerun", segment(&id)), &request).await?;
    if args.fresh.is_none() && earlier.bundle.is_some() {
        let submitted = date(earlier.line.submitted_unix_ms);
        say(&format!("fnode: the job runs with the files of {submitted}; for those of a directory, use --fresh DIR"));
    }
    if !args.resume && earlier.checkpoint.is_some() {
        say("fnode: the job starts from the beginning; to continue from the checkpoint instead, use --resume");
    }
    if !response.warning.is_empty() {
        say(&format!("fnode: warning: {}", response.warning));
    }
    if args.follow && earlier.indices.is_empty() {
        return follow::follow_to_end(client, &response.id, &follow::LogStart::default(), false, output).await;
    }
    if args.follow || args.wait {
        return follow::wait_to_end(client, &[response.id], None, false, output).await;
    }
    output.print(&response, |response| {
        fields(&[("job", response.id.clone()), ("next", format!("fnode logs -f {0}    fnode stop {0}", response.id))])
    })?;
    Ok(Exit::Done)
}

/// Sends `dir` as new files for the job `earlier`. Their Python environment is chosen in the same way as before.
pub(crate) async fn send_fresh_files(
    client: &mut Client,
    dir: &Path,
    earlier: &JobDetails,
    output: Printer,
) -> Result<(Sent, Option<EnvironmentInfo>), CliError> {
    let used_active = earlier.environment.as_ref().is_some_and(|environment| environment.path == REQUIREMENTS_FILE);
    let active = used_active.then(|| ActiveEnvironment::read(dir)).transpose()?;
    let sent = bundle::send(client, dir, active.as_ref(), output.is_json()).await?;
    let rule = earlier.environment.as_ref().map(|environment| environment.rule).unwrap_or_default();
    let same = earlier.environment.as_ref().and_then(|environment| sent.packages.named(&environment.path, rule).ok());
    let environment = same.or_else(|| sent.packages.choose(rule, output.is_json()));
    let environment = environment.map(|found| EnvironmentInfo { python: earlier.python.clone(), ..found });
    Ok((sent, environment))
}
