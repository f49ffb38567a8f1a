//! `fnode show`, `stop`, `wait` and `logs`, which take any kind of work, and the filter that all lists have.

use std::time::Duration;

use api::job::JobDetails;
use api::job::names::WorkInfo;
use api::sweep::SweepDetails;
use clap::Parser as _;
use proto::names::WorkKind;
use serde_json::Value;
use tokio::time::Instant;

use super::args::{Cli, ListFilter, LogsArgs, WaitArgs};
use super::exit::Exit;
use super::output::{Printer, say, screen};
use crate::follow;
use crate::several::each;
use client::error::ClientError;
use client::find_job::{find_work, own_user};
use client::project;
use client::{Client, segment};

const LOOK_EVERY: Duration = Duration::from_millis(200);

/// Runs `fnode KIND WORDS… ID`.
async fn run(client: &Client, work: &WorkInfo, words: &[&str], output: Printer) -> Result<Exit, ClientError> {
    let words = [&["fnode", work.kind.as_str()], words, &["--", &work.id]].concat();
    let cli = Cli::try_parse_from(words).map_err(|error| ClientError::Wrong(error.to_string()))?;
    Box::pin(super::ask(cli.command, client.another(), output)).await
}

pub(super) async fn show(mut client: Client, name: &str, output: Printer) -> Result<Exit, ClientError> {
    let work = find_work(&mut client, name, "").await?;
    run(&client, &work, &["show"], output).await
}

pub(super) async fn stop(mut client: Client, names: &[String], output: Printer) -> Result<Exit, ClientError> {
    each(names, output, async |name, output| {
        let mut work = find_work(&mut client, name, "").await?;
        if work.kind == WorkKind::Schedule {
            work = find_work(&mut client, name, "kind=schedule&run=true").await?;
            say(&format!("fnode: this is the newest run; to start no further ones, use: fnode schedule pause {name}"));
        }
        run(&client, &work, &["stop"], output).await
    })
    .await
}

pub(super) async fn wait(mut client: Client, args: &WaitArgs, output: Printer) -> Result<Exit, ClientError> {
    if args.any {
        return super::jobs::waiting::wait(client, args, output).await;
    }
    let began = Instant::now();
    each(&args.jobs, output, async |name, output| {
        let work = find_work(&mut client, name, "run=true").await?;
        let waited = async {
            match work.kind {
                WorkKind::Pipeline => run(&client, &work, &["show", "--wait"], output).await,
                WorkKind::Service | WorkKind::Workspace => until_ready(&mut client, &work, output).await,
                WorkKind::Job if args.propagate => run(&client, &work, &["wait", "--propagate"], output).await,
                _ => run(&client, &work, &["wait"], output).await,
            }
        };
        // Work that has already ended is reported even if no time is left.
        let left = args.timeout.unwrap_or(Duration::MAX).saturating_sub(began.elapsed()).max(Duration::from_secs(1));
        tokio::time::timeout(left, waited).await.unwrap_or_else(|_| {
            let (kind, id) = (work.kind.as_str(), &work.id);
            say(&format!("fnode: the time is over, and {kind} {id} continues; wait for it with: fnode wait {id}"));
            Ok(Exit::Job(args.timeout_code))
        })
    })
    .await
}

async fn until_ready(client: &mut Client, work: &WorkInfo, output: Printer) -> Result<Exit, ClientError> {
    loop {
        let details: Value = client.get(&format!("/{}s/{}", work.kind.as_str(), segment(&work.id))).await?;
        match details.get("service").unwrap_or(&details)["state"].as_str() {
            Some("starting" | "updating") => tokio::time::sleep(LOOK_EVERY).await,
            Some("serving" | "idle" | "running") => return run(client, work, &["show"], output).await,
            _ => return run(client, work, &["show"], output).await.map(|_| Exit::Failed),
        }
    }
}

pub(super) async fn logs(mut client: Client, args: LogsArgs, output: Printer) -> Result<Exit, ClientError> {
    let WorkInfo { kind, id, mut jobs, .. } = find_work(&mut client, &args.job, "run=true").await?;
    if kind == WorkKind::Service {
        return super::service::logs(client, args, None, output).await;
    } else if kind == WorkKind::Sweep {
        let best = client.get::<SweepDetails>(&format!("/sweeps/{id}")).await?.line.best;
        let (which, trial) = best.map_or(("first", "0"), |_| ("best", "best"));
        say(&format!("fnode: this is the {which} trial; for another one, use: fnode logs {}/NUMBER", args.job));
        jobs = vec![format!("{id}/{trial}")];
    }
    each(&jobs, output, async |job, output| {
        if kind == WorkKind::Pipeline {
            let step = client.get::<JobDetails>(&format!("/jobs/{job}")).await?.line;
            say(&format!("fnode: step {}", step.name));
            if step.array.is_some() {
                say(&format!("fnode: each of its jobs has its own log: fnode logs {job}/INDEX"));
                return Ok(Exit::Done);
            }
        }
        follow::logs(client.another(), &LogsArgs { job: job.to_owned(), ..args.clone() }, output).await
    })
    .await
}

impl ListFilter {
    /// Adds the user and the project that `--mine` or `fnode.toml` mean.
    pub(crate) async fn completed(&self, client: &mut Client) -> Result<Self, ClientError> {
        let mut filter = self.clone();
        if self.mine {
            filter.user = Some(own_user(client).await?);
        }
        if self.project.is_some() || self.all_projects {
            return Ok(filter);
        }
        if self.mine || project::is_declared()? {
            filter.project = Some(project::here()?);
        }
        if let Some(project) = filter.project.as_ref().filter(|_| screen::width().is_some()) {
            say(&format!("fnode: this is project {project}; --all-projects shows the others, too"));
        }
        Ok(filter)
    }

    /// The query of a list. It fails for an unknown `--project`, because an empty list would hide a typing error.
    pub(super) async fn query(&self, client: &mut Client, more: &[(&str, String)]) -> Result<String, ClientError> {
        if let Some(project) = self.project.as_ref().filter(|project| !project.is_empty()) {
            client.get::<Value>(&format!("/jobs?limit=1&project={}", segment(project))).await?;
        }
        let Self { project, user, .. } = self.completed(client).await?;
        let own = [("project", project.unwrap_or_default()), ("user", user.unwrap_or_default())];
        Ok(client::query(&[&own, more].concat()))
    }
}
