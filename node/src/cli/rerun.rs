//! `fnode job rerun`: submits a job again, with the files of that time or with new ones.

use super::active_environment::{ActiveEnvironment, REQUIREMENTS_FILE};
use super::args::RerunArgs;
use super::bundle;
use super::client::{Client, segment};
use super::error::CliError;
use super::exit::Exit;
use super::find_job::find_job;
use super::follow;
use super::output::{Output, fields, say};
use super::time::{counted, date};
use api::job::JobDetails;
use api::submit::{RerunRequest, SubmitResponse};

pub(crate) async fn rerun(mut client: Client, args: &RerunArgs, output: Output) -> Result<Exit, CliError> {
    let id = find_job(&mut client, &args.job).await?;
    let earlier: JobDetails = client.get(&format!("/jobs/{}", segment(&id))).await?;
    let mut request = RerunRequest {
        cpu_milli: args.cpus,
        memory_bytes: args.memory.map(|memory| memory.0),
        gpus: args.gpus,
        gpu_memory_bytes: args.gpu_memory.map(|memory| memory.0),
        timeout_s: args.timeout.map(|timeout| timeout.as_secs().max(1)),
        ..RerunRequest::default()
    };
    if let Some(dir) = &args.fresh {
        let used_active = earlier.environment.as_ref().is_some_and(|environment| environment.path == REQUIREMENTS_FILE);
        let active = used_active.then(ActiveEnvironment::read).transpose()?;
        let sent = bundle::send(&mut client, dir, active.as_ref(), output.is_json()).await?;
        let shown = std::fs::canonicalize(dir).unwrap_or_else(|_| dir.clone());
        say(&format!("fnode: the job runs with {} of {}", counted(sent.answer.files, "file"), shown.display()));
        let rule = earlier.environment.as_ref().map(|environment| environment.rule).unwrap_or_default();
        request.environment = sent.environment(rule).map(|mut environment| {
            environment.python.clone_from(&earlier.python);
            environment
        });
        (request.bundle, request.checkout) = (Some(sent.answer.manifest), sent.checkout);
    } else if earlier.bundle.is_some() {
        let submitted = date(earlier.line.submitted_unix_ms);
        say(&format!("fnode: the job runs with the files of {submitted}; for those of a directory, use --fresh DIR"));
    }
    let response: SubmitResponse = client.post(&format!("/jobs/{}/rerun", segment(&id)), &request).await?;
    if !response.warning.is_empty() {
        say(&format!("fnode: warning: {}", response.warning));
    }
    if args.follow && earlier.indices.is_empty() {
        return follow::follow_to_end(client, &response.id, &follow::Start::default(), false, output).await;
    }
    if args.follow || args.wait {
        return follow::wait_to_end(client, &[response.id], None, false, output).await;
    }
    output.print(&response, |response| {
        fields(&[("job", response.id.clone()), ("next", format!("fnode logs -f {0}    fnode stop {0}", response.id))])
    })?;
    Ok(Exit::Done)
}
