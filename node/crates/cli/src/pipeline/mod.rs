//! `fnode pipeline …`. `file.rs` and `options.rs` read the file of a pipeline, and `show.rs` prints and follows it.

mod file;
mod options;
mod paths;
mod repeat;
mod results;
mod show;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use api::error::ErrorCode;
use api::pipeline::{PipelineDetails, PipelineRequest, Pipelines, RetryRequest};
use api::submit::SubmitRequest;
use proto::GroupId;

use super::args::{PipelineCommand, PipelineFollowArgs, PipelineRetryArgs, PipelineRunArgs};
use super::exit::Exit;
use super::output::{Printer, print_done, say};
use super::submit::cache::leave_out_definition;
use super::values::Pair;
use crate::follow::{is_passing, reconnect};
use crate::output::time::now_unix_ms;
use client::error::ClientError;
use client::fetch::merge::Merge;
use client::submit::changes::change;
use client::submit::prepare::{Preparation, WorkKind};
use client::{Client, segment};
pub(super) use file::Choices;
use file::PipelineFile;

/// Number of times to repeat a submission without a response. The request has an id, so it only adds missing steps.
const REPEATS_MAX: u32 = 3;

pub(super) async fn pipeline(
    mut client: Client,
    command: PipelineCommand,
    output: Printer,
) -> Result<Exit, ClientError> {
    match command {
        PipelineCommand::Run(args) => run(client, &args, output).await,
        PipelineCommand::Retry(args) => retry(client, &args, output).await,
        PipelineCommand::List { of, limit } => {
            let query = of.query(&mut client, &[("limit", limit.to_string())]).await?;
            let list: Pipelines = client.get(&format!("/pipelines{query}")).await?;
            let ids = list.pipelines.iter().map(|pipeline| pipeline.id.as_str());
            let metrics = crate::output::metric_columns::MetricColumns::read(&mut client, ids, output).await?;
            output.print(&list, |list| show::list_text(list, &metrics, output))?;
            if list.more && !output.is_json() {
                say("fnode: there are more pipelines; show them with --limit, or choose a --project");
            }
            Ok(Exit::Done)
        }
        PipelineCommand::Show { name, then } => {
            let pipeline = client.get(&path(&name.pipeline)).await?;
            show::present(client, pipeline, then, output).await
        }
        PipelineCommand::Get { name, to } => results::get(client, &name.pipeline, &to, output).await,
        PipelineCommand::Stop(name) => {
            print_done(&client.post(&format!("{}/stop", path(&name.pipeline)), &()).await?, output)
        }
        PipelineCommand::Remove(name) => print_done(&client.delete(&path(&name.pipeline)).await?, output),
    }
}

fn path(pipeline: &str) -> String {
    format!("/pipelines/{}", segment(pipeline))
}

/// Reads a pipeline, and says which one it is if others have its name.
async fn find(client: &mut Client, given: &str) -> Result<PipelineDetails, ClientError> {
    let pipeline: PipelineDetails = client.get(&path(given)).await?;
    pipeline.warnings.iter().for_each(|warning| say(&format!("fnode: warning: {warning}")));
    Ok(pipeline)
}

/// Like `fnode pipeline show` with `--watch` or `--wait`.
pub(super) async fn follow(
    mut client: Client,
    id: &str,
    then: PipelineFollowArgs,
    output: Printer,
) -> Result<Exit, ClientError> {
    let pipeline = client.get(&path(id)).await?;
    show::present(client, pipeline, then, output).await
}

/// The parameters of an earlier definition whose values did not come from its file.
pub(super) fn chosen(params: &BTreeMap<String, String>, names: &BTreeSet<String>) -> Vec<Pair> {
    params.clone().into_iter().filter(|(name, _)| names.contains(name)).collect()
}

async fn run(mut client: Client, args: &PipelineRunArgs, output: Printer) -> Result<Exit, ClientError> {
    let (name, project, dir) = (args.name.as_deref(), args.project.as_deref(), args.dir.as_deref());
    let is_here = args.here;
    let choices =
        Choices { params: &args.params, name, project, dir, is_here, steps: &args.steps, ..Choices::default() };
    let file = PipelineFile::read(&args.file, &choices)?;
    if args.dry_run {
        let (preview, text) = (file.request.clone(), show::preview_text(&file));
        if preview.definition.steps.iter().all(|step| !step.job.cache) {
            return output.finish(&preview, |_| text.clone());
        }
        let pipeline = Some(send_files(&mut client, file, output.is_json()).await?);
        let request = api::forecast::ForecastRequest { pipeline, ..Default::default() };
        return super::submit::forecast::finish(client, &request, (preview, text), output).await;
    }
    let checkout = file.checkout();
    let request = send_files(&mut client, file, output.is_json()).await?;
    let mut repeats = 0;
    let pipeline = loop {
        match client.post("/pipelines", &request).await {
            Err(error @ ClientError::NoDaemon(_)) if repeats == 0 => return Err(error),
            Err(error) if is_passing(&error) && repeats < REPEATS_MAX => {
                say(&format!("fnode: the submission of pipeline {} was interrupted; trying again", request.id));
                reconnect(&mut client, error).await?;
            }
            response => break response?,
        }
        repeats += 1;
    };
    present(client, pipeline, args.then, checkout, output).await
}

/// Shows or follows a pipeline. After its end, the results come back into the `checkout`.
async fn present(
    mut client: Client,
    pipeline: PipelineDetails,
    then: PipelineFollowArgs,
    checkout: Option<PathBuf>,
    output: Printer,
) -> Result<Exit, ClientError> {
    let id = pipeline.line.id.clone();
    let exit = show::present(client.another(), pipeline, then, output).await?;
    if let Some(dir) = checkout.filter(|_| (then.wait || then.watch) && exit != Exit::Interrupted) {
        let fetched = results::fetch(&mut client, &id, &dir, Merge::after_run, output.is_json()).await?;
        if !output.is_json() && !fetched.got.is_empty() {
            say(&format!("fnode: {}", results::summary(&fetched.got, &dir)));
        }
        if !fetched.is_whole && exit == Exit::Done {
            return Ok(Exit::Failed);
        }
    }
    Ok(exit)
}

/// Reads a file, and sends its directories. Schedules use this.
pub(super) async fn request_of_file(
    client: &mut Client,
    file: &Path,
    choices: &Choices<'_>,
    is_quiet: bool,
) -> Result<PipelineRequest, ClientError> {
    send_files(client, PipelineFile::read(file, choices)?, is_quiet).await
}

/// Prepares the steps, and returns the complete request.
async fn send_files(client: &mut Client, file: PipelineFile, is_quiet: bool) -> Result<PipelineRequest, ClientError> {
    if let Some(text) = paths::unsearched(&file.request.definition.steps, &file.graph) {
        say(&format!("fnode: warning: {text}"));
    }
    let mut request = file.request;
    let path = &request.definition.file;
    let mut preparation = Preparation::new(is_quiet);
    for ((step, args), line) in request.definition.steps.iter_mut().zip(&file.jobs).zip(file.lines_of_files) {
        let who = format!("step {}", step.name);
        let work = if step.sweep.is_some() { WorkKind::Sweep } else { WorkKind::Job };
        let top = args.top()?;
        leave_out_definition(&mut step.job, top.as_deref(), Path::new(path));
        match preparation.add(client, &mut step.job, top.as_deref(), work).await {
            Err(error) if error.has_code(ErrorCode::BadInput) => {
                return Err(ClientError::Wrong(format!("{path}:{line}: {who}: {error}")));
            }
            prepared => prepared?,
        };
    }
    request.id = GroupId::v7(now_unix_ms(), rand::random()).to_string();
    request.user = client::named_user();
    Ok(request)
}

async fn retry(mut client: Client, args: &PipelineRetryArgs, output: Printer) -> Result<Exit, ClientError> {
    let earlier = find(&mut client, &args.name.pipeline).await?;
    let mut job = SubmitRequest { project: earlier.line.project.clone(), ..SubmitRequest::default() };
    let changed = change(&mut client, &mut job, &args.options, None, WorkKind::Job, output.is_json()).await?;
    let options = changed.words();
    let mut request = RetryRequest { from: args.from.clone(), definition: None, options, restart: args.restart };
    // Without the file, only the directory in which the user stands is known to be theirs.
    let mut checkout = std::env::current_dir().ok().filter(|here| Path::new(&earlier.file).parent() == Some(here));
    if let Some(fresh) = &args.fresh {
        if fresh.is_none() && !Path::new(&earlier.file).is_file() {
            return Err(ClientError::usage(
                "the file of the pipeline is not on this machine",
                "name one: --fresh FILE",
            ));
        }
        let choices = Choices {
            params: &args.params,
            earlier_params: chosen(&earlier.params, &earlier.chosen),
            name: Some(&earlier.line.name),
            project: Some(&earlier.line.project),
            dir: args.dir.as_deref(),
            is_here: args.here,
            steps: &[],
        };
        let file = PipelineFile::read(&fresh.clone().unwrap_or_else(|| PathBuf::from(&earlier.file)), &choices)?;
        checkout = file.checkout();
        request.definition = Some(send_files(&mut client, file, output.is_json()).await?.definition);
    }
    let pipeline = client.post(&format!("{}/retry", path(&earlier.line.id)), &request).await?;
    if args.fresh.is_none() {
        say("fnode: the steps run with the files that were sent earlier; for the present ones, use --fresh");
    }
    if checkout.is_none() && earlier.steps.iter().flat_map(|step| &step.inputs).any(|input| input.path == ".") {
        say("fnode: to get the results into your directory, use: fnode pipeline get");
    }
    present(client, pipeline, args.then, checkout, output).await
}
