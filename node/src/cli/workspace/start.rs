//! `fnode workspace start`: combines the options with those that the workspace has, waits, and opens it.

use api::error::ErrorCode;
use api::submit::{EnvironmentRuleOption, SubmitRequest};
use api::workspace::{StartWorkspaceRequest, WorkspaceDetails, WorkspaceStatus};
use serde::Serialize;

use super::{describe, is_starting, link, open, route, wait};
use crate::cli::args::WorkspaceStartArgs;
use crate::cli::client::Client;
use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::output::{Printer, say};
use crate::cli::service::requests::project_of;
use crate::cli::submit::bundle;
use crate::cli::{image, named_user, project_or_default};

#[derive(Serialize)]
struct Started {
    #[serde(flatten)]
    details: WorkspaceDetails,
    /// A link that works once. Absent if the caller cannot open the workspace.
    #[serde(skip_serializing_if = "Option::is_none")]
    url: Option<String>,
}

pub(super) async fn start(mut client: Client, args: &WorkspaceStartArgs, output: Printer) -> Result<Exit, CliError> {
    let request = StartWorkspaceRequest {
        name: args.name.clone(),
        user: named_user(),
        job: Some(job(&mut client, args, output).await?),
        node: args.node.clone().unwrap_or_default(),
        idle_s: args.idle,
        save_every_s: args.save_every.map(|every| u32::try_from(every.as_secs()).unwrap_or(u32::MAX).max(1)),
        tools: args.tools.iter().cloned().collect(),
        from: args.from.clone().unwrap_or_default(),
    };
    let mut details = client.post("/workspaces", &request).await?;
    if !args.no_wait {
        details = wait(&mut client, details, is_starting, output).await?;
    }
    let is_fine = matches!(details.workspace.state, WorkspaceStatus::Starting | WorkspaceStatus::Running);
    let link = match link(&mut client, &args.name, String::new()).await {
        Err(error) if error.has_code(ErrorCode::Forbidden) => None,
        link => Some(link?).filter(|_| is_fine),
    };
    let started = Started { details, url: link.as_ref().map(|link| link.url.clone()) };
    let text = |it: &Started| describe::summary_with(&it.details.workspace, it.url.as_deref(), output);
    output.print(&started, text)?;
    if let Some(link) = &link {
        open(&client, link, args.print, output);
    }
    Ok(if is_fine { Exit::Done } else { Exit::Failed })
}

/// The job of the workspace so far, or a new one, with the options that were given.
async fn job(client: &mut Client, args: &WorkspaceStartArgs, output: Printer) -> Result<SubmitRequest, CliError> {
    let mut job = match client.get::<WorkspaceDetails>(&route(&args.name, "")).await {
        Err(error) if error.has_code(ErrorCode::NotFound) => new_job(client, args, output).await?,
        existing => {
            if let Some(dir) = args.dir.as_ref().filter(|_| existing.is_ok() && !output.is_json()) {
                say(&format!("fnode: workspace {} keeps its files; {} is not copied again", args.name, dir.display()));
            }
            existing?.request
        }
    };
    job.project = args.project.clone().unwrap_or(job.project);
    job.cpu_milli = args.resources.cpus.unwrap_or(job.cpu_milli);
    job.memory_bytes = args.resources.memory.map_or(job.memory_bytes, |size| size.0);
    job.gpus = args.resources.gpu_count(job.gpus);
    job.drop_unused_gpu_options();
    job.gpu_memory_bytes = args.resources.gpu_memory.map_or(job.gpu_memory_bytes, |size| size.0);
    job.gpu_model = args.resources.gpu_model.clone().or(job.gpu_model);
    job.gpu_vendor = args.resources.gpu_vendor.clone().or(job.gpu_vendor);
    job.gpu_share_bytes = args.resources.gpu_share.or(job.gpu_share_bytes);
    job.python = args.python.clone().unwrap_or(job.python);
    job.labels.extend(args.labels.iter().cloned());
    job.data.extend(args.data.iter().cloned());
    job.env.extend(args.env.iter().cloned());
    job.secrets.extend(args.secrets.iter().cloned());
    if args.node.is_some() {
        job.nodes = args.node.iter().filter(|_| args.only_there).cloned().collect();
    }
    if !args.datasets.is_empty() || !args.models.is_empty() {
        job.inputs = args.datasets.iter().chain(&args.models).cloned().collect();
    }
    if let Some(name) = &args.image {
        image::make_ready(client, name, &job.project, output.is_json()).await?;
        job.image = Some(name.clone());
    }
    job.environment = job.environment.filter(|_| !args.no_env && job.image.is_none());
    if let Some(environment) = &mut job.environment {
        environment.python.clone_from(&job.python);
    }
    Ok(job)
}

async fn new_job(client: &mut Client, args: &WorkspaceStartArgs, output: Printer) -> Result<SubmitRequest, CliError> {
    let project = project_or_default(args.project.as_deref())?
        .or_else(|| args.dir.as_deref().map(project_of))
        .filter(|project| !project.is_empty());
    let mut job =
        SubmitRequest { project: project.unwrap_or_else(|| "default".to_owned()), ..SubmitRequest::default() };
    if let Some(dir) = &args.dir {
        let sent = bundle::send_with_repositories(client, dir, output.is_json()).await?;
        // The node's packages stay visible, because JupyterLab is usually one of them.
        job.environment = sent.packages.choose(EnvironmentRuleOption::Lenient, output.is_json() || args.no_env);
        job.bundle = sent.answer.manifest;
    }
    Ok(job)
}
