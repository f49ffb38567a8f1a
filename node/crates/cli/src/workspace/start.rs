//! `fnode workspace start`: combines the options with those that the workspace has, waits, and opens it.

use std::path::Path;

use api::error::ErrorCode;
use api::options::Options;
use api::submit::{EnvironmentRuleOption, SubmitRequest};
use api::workspace::{StartWorkspaceRequest, WorkspaceDetails, WorkspaceStatus};
use serde::Serialize;

use super::{describe, is_starting, link, open, route, wait};
use crate::args::WorkspaceStartArgs;
use crate::exit::Exit;
use crate::output::{Printer, say};
use client::Client;
use client::error::ClientError;
use client::named_user;
use client::project;
use client::submit::changes;
use client::submit::prepare::{WorkKind, prepare};

#[derive(Serialize)]
struct Started {
    #[serde(flatten)]
    details: WorkspaceDetails,
    /// A link that works once. Absent if the caller cannot open the workspace.
    #[serde(skip_serializing_if = "Option::is_none")]
    url: Option<String>,
}

pub(super) async fn start(mut client: Client, args: &WorkspaceStartArgs, output: Printer) -> Result<Exit, ClientError> {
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
async fn job(client: &mut Client, args: &WorkspaceStartArgs, output: Printer) -> Result<SubmitRequest, ClientError> {
    let mut job = match client.get::<WorkspaceDetails>(&route(&args.name, "")).await {
        Err(error) if error.has_code(ErrorCode::NotFound) => {
            let mut job = new_job(args)?;
            args.options.apply(&mut job);
            let sent = prepare(client, &mut job, args.dir.as_deref(), WorkKind::Workspace, output.is_json()).await?;
            args.dir.iter().zip(sent).for_each(|(dir, sent)| name_missing_repository(dir, &sent.files));
            job
        }
        existing => {
            let earlier = existing?.request;
            if let Some(dir) = args.dir.as_ref().filter(|_| !output.is_json()) {
                say(&format!("fnode: workspace {} keeps its files; {} is not copied again", args.name, dir.display()));
            }
            let mut job = earlier.clone();
            changes::change(client, &mut job, &args.options, None, WorkKind::Workspace, output.is_json()).await?;
            // The same command opens a workspace that runs.
            let has_new_values = job.shell.last().is_some_and(|shell| !shell.replaces.is_empty());
            if Options::of(&job) == Options::of(&earlier) && !has_new_values { earlier } else { job }
        }
    };
    if args.node.is_some() {
        job.nodes = args.node.iter().filter(|_| args.only_there).cloned().collect();
    }
    if job.image.is_some() && job.environment.is_some() {
        job.choose_packages(job.packages());
    }
    job.check_files().map_err(ClientError::Refused)?;
    Ok(job)
}

fn name_missing_repository(dir: &Path, files: &proto::Manifest) {
    let full = dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
    let git = full.ancestors().map(|above| above.join(".git")).find(|git| git.exists());
    if let Some(git) = git.filter(|_| files.get(".git/HEAD").is_none()) {
        let (git, dir) = (git.display(), dir.display());
        say(&format!("fnode: the repository of {git} is not copied with {dir}; use git clone in the workspace"));
    }
}

fn new_job(args: &WorkspaceStartArgs) -> Result<SubmitRequest, ClientError> {
    let project = project::for_work(args.options.value("project"), args.dir.as_deref())?;
    let mut job = SubmitRequest { project, ..SubmitRequest::default() };
    if args.dir.is_some() {
        // The node's packages stay visible, because JupyterLab is usually one of them.
        job.set_rule(EnvironmentRuleOption::Lenient);
    }
    Ok(job)
}
