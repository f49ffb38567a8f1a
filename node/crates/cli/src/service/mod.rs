//! `fnode service …`. `requests.rs` converts options to requests, `wait.rs` follows a revision until it serves, and
//! `describe.rs` has the texts. `foundations serve` uses these, too.

pub mod describe;
pub mod requests;
pub mod wait;

use std::path::Path;

use hyper::Method;

use super::args::{
    LogsArgs, PageArgs, PolicyOptions, RevisionOptions, ScalingOptions, ServiceCallArgs, ServiceCommand,
    ServiceLogsArgs, ServiceOpenArgs, ServicePromoteArgs, ServiceRollbackArgs, ServiceScaleArgs, ServiceStartArgs,
    ServiceUpdateArgs, WaitOptions,
};
use super::exit::Exit;
use super::output::{Printer, print_done, say};
use super::page;
use crate::follow;
use api::Done;
use api::error::ErrorCode;
use api::service::{
    CallRequest, CallResponse, ReplicaInfo, RollbackRequest, ServiceDetails, ServiceSettingsRequest, ServiceStatus,
    Services, StartServiceRequest, TrafficShare, UpdateServiceRequest,
};
use client::error::ClientError;
use client::project;
use client::{Client, query, segment};
use wait::{Waited, wait_for_revision};

/// The node stops reading the response of a call after this time, or this size.
const CALL_MS_MAX: f64 = 30_000.0;
const CALL_BYTES_MAX: usize = 1 << 20;

pub(super) async fn service(mut client: Client, command: ServiceCommand, output: Printer) -> Result<Exit, ClientError> {
    match command {
        ServiceCommand::Start(args) => start(client, &args, output).await,
        ServiceCommand::List { of } => {
            let query = of.query(&mut client, &[]).await?;
            let services: Services = client.get(&format!("/services{query}")).await?;
            output.finish(&services, |all| describe::list(&all.services, output))
        }
        ServiceCommand::Show(args) => {
            let service = details(&mut client, &args.name).await?;
            output.finish(&service, |service| describe::overview(service, output))
        }
        ServiceCommand::Call(args) => call(client, &args, output).await,
        ServiceCommand::Scale(args) => scale(client, &args, output).await,
        ServiceCommand::Update(args) => update(client, &args, output).await,
        ServiceCommand::Promote(args) => promote(client, &args, output).await,
        ServiceCommand::Rollback(args) => rollback(client, &args, output).await,
        ServiceCommand::Logs(ServiceLogsArgs { name, revision, follow, tail }) => {
            logs(client, LogsArgs { job: name, follow, tail, ..LogsArgs::default() }, revision, output).await
        }
        ServiceCommand::Open(args) => open(client, &args, output).await,
        ServiceCommand::Stop(args) => {
            let service = set_stopped(&mut client, &args.name, true).await?;
            let text = format!("service {0} is stopped; start it again with: fnode service start {0}", args.name);
            output.finish(&service, |_| text)
        }
        ServiceCommand::Remove(args) => print_done(&remove(&mut client, &args.name).await?, output),
    }
}

pub fn route(name: &str) -> String {
    format!("/services/{}", segment(name))
}

/// An empty `project` means all projects.
pub async fn list(client: &mut Client, project: String) -> Result<Services, ClientError> {
    client.get(&format!("/services{}", query(&[("project", project)]))).await
}

pub async fn details(client: &mut Client, name: &str) -> Result<ServiceDetails, ClientError> {
    client.get(&route(name)).await
}

/// `None` if there is no such service.
pub(super) async fn find(client: &mut Client, name: &str) -> Result<Option<ServiceDetails>, ClientError> {
    match details(client, name).await {
        Err(error) if error.has_code(ErrorCode::NotFound) => Ok(None),
        service => service.map(Some),
    }
}

pub async fn set_stopped(client: &mut Client, name: &str, stopped: bool) -> Result<ServiceDetails, ClientError> {
    change(client, name, &ServiceSettingsRequest { stopped: Some(stopped), ..ServiceSettingsRequest::default() }).await
}

pub async fn remove(client: &mut Client, name: &str) -> Result<Done, ClientError> {
    client.delete(&route(name)).await
}

async fn change(
    client: &mut Client,
    name: &str,
    request: &ServiceSettingsRequest,
) -> Result<ServiceDetails, ClientError> {
    client.json(Method::PATCH, &route(name), Some(request)).await
}

pub fn newest_revision(service: &ServiceDetails) -> u32 {
    service.revisions.first().map_or(0, |revision| revision.number)
}

/// The revision that should get most of the traffic.
fn main_revision(service: &ServiceDetails) -> u32 {
    service.revisions.iter().max_by_key(|revision| revision.percent).map_or(0, |revision| revision.number)
}

async fn start(mut client: Client, args: &ServiceStartArgs, output: Printer) -> Result<Exit, ClientError> {
    let options = &args.revision;
    let settings = requests::settings(args.scaling, args.policy);
    let is_package = options.models.is_empty() && options.command.is_empty() && options.port.is_none();
    let has_source = !is_package || options.job.is_some() || options.dir.is_some() || options.replica.has("image");
    let changed: ServiceDetails = if !has_source {
        let only_project = client::options::of_values(options.replica.value("project").map(|name| ("project", name)))?;
        if *options != (RevisionOptions { replica: only_project, ..RevisionOptions::default() })
            || find(&mut client, &args.name).await?.is_none()
        {
            let remedy = "give a directory, --job JOB, --model MODEL, --image IMAGE, or a command after --";
            return Err(ClientError::usage(format!("service {} has nothing to run", args.name), remedy));
        }
        change(&mut client, &args.name, &ServiceSettingsRequest { stopped: Some(false), ..settings }).await?
    } else {
        let dir = options.dir.as_deref();
        dir.filter(|dir| is_package && !requests::is_model(dir)).map(requests::check_package).transpose()?;
        let project = project::for_work(options.replica.value("project"), dir)?;
        let request = StartServiceRequest {
            name: args.name.clone(),
            revision: requests::first(&mut client, options, &project, output.is_json()).await?,
            project,
            settings,
        };
        client.post("/services", &request).await?
    };
    let revision = main_revision(&changed);
    let exit = finish(&mut client, changed, revision, args.wait, output).await?;
    if exit == Exit::Failed {
        let next =
            format!("correct it with: fnode service update {0}, or end it with: fnode service remove {0}", args.name);
        say(&format!("fnode: the service still exists; {next}"));
    }
    Ok(exit)
}

async fn update(mut client: Client, args: &ServiceUpdateArgs, output: Printer) -> Result<Exit, ClientError> {
    let settings = requests::settings(ScalingOptions::default(), args.policy);
    let has_settings = args.policy != PolicyOptions::default();
    if has_settings && args.revision == RevisionOptions::default() && args.canary.is_none() && !args.shadow {
        return print_summary(&change(&mut client, &args.name, &settings).await?, output);
    }
    // A wrong name is noticed before a large directory is sent.
    let service = details(&mut client, &args.name).await?;
    let is_stopped = service.service.state == ServiceStatus::Stopped;
    let request = requests::next(&mut client, &args.revision, &service, output.is_json()).await?;
    let request = UpdateServiceRequest { canary_percent: args.canary, shadow: args.shadow, ..request };
    let mut changed: ServiceDetails = client.post(&format!("{}/revisions", route(&args.name)), &request).await?;
    let revision = newest_revision(&changed);
    if has_settings {
        changed = change(&mut client, &args.name, &settings).await?;
    }
    let wait = WaitOptions { no_wait: args.wait.no_wait || is_stopped };
    let exit = finish(&mut client, changed, revision, wait, output).await?;
    if exit == Exit::Done && (args.canary.is_some() || args.shadow) && !output.is_json() {
        let name = &args.name;
        say(&format!("fnode: continue with: fnode service promote {name}, or go back: fnode service rollback {name}"));
    }
    Ok(exit)
}

async fn scale(mut client: Client, args: &ServiceScaleArgs, output: Printer) -> Result<Exit, ClientError> {
    if args.scaling == ScalingOptions::default() {
        return Err(ClientError::usage(
            "nothing to change",
            "give --replicas, --min, --max, --target-requests, --idle or --drain-timeout",
        ));
    }
    let settings = requests::settings(args.scaling, PolicyOptions::default());
    print_summary(&change(&mut client, &args.name, &settings).await?, output)
}

async fn promote(mut client: Client, args: &ServicePromoteArgs, output: Printer) -> Result<Exit, ClientError> {
    let service = details(&mut client, &args.name).await?;
    let mut active = service.revisions.iter().filter(|revision| revision.percent > 0 || revision.is_shadow);
    let (Some(candidate), Some(stable)) = (active.next(), active.next_back()) else {
        let remedy = format!("start one with: fnode service update {} --canary 10", args.name);
        return Err(ClientError::usage(format!("service {} has no canary and no shadow", args.name), remedy));
    };
    let mut traffic = vec![TrafficShare { revision: candidate.number, percent: args.percent }];
    if args.percent < 100 {
        traffic.push(TrafficShare { revision: stable.number, percent: 100 - args.percent });
    }
    let request = ServiceSettingsRequest { traffic: Some(traffic), ..ServiceSettingsRequest::default() };
    let changed = change(&mut client, &args.name, &request).await?;
    finish(&mut client, changed, candidate.number, args.wait, output).await
}

async fn rollback(mut client: Client, args: &ServiceRollbackArgs, output: Printer) -> Result<Exit, ClientError> {
    let request = RollbackRequest { revision: args.revision };
    let changed: ServiceDetails = client.post(&format!("{}/rollback", route(&args.name)), &request).await?;
    let revision = main_revision(&changed);
    finish(&mut client, changed, revision, args.wait, output).await
}

/// Waits for a revision and prints the service.
async fn finish(
    client: &mut Client,
    changed: ServiceDetails,
    revision: u32,
    wait: WaitOptions,
    output: Printer,
) -> Result<Exit, ClientError> {
    if wait.no_wait || changed.service.state == ServiceStatus::Stopped {
        return print_summary(&changed, output);
    }
    let token = changed.token.clone();
    let exit = match wait_for_revision(client, changed, revision, output.is_json()).await {
        Ok(Waited::Ready(service)) => {
            // For a model, this names the file that the replica has chosen.
            let description = service.entrypoints.first().and_then(|first| first.description.lines().next());
            if let Some(description) = description.filter(|_| !output.is_json()) {
                say(&format!("fnode: {description}"));
            }
            return print_summary(&ServiceDetails { token, ..*service }, output);
        }
        Ok(Waited::Failed) => Ok(Exit::Failed),
        Ok(Waited::Interrupted) => Ok(Exit::Interrupted),
        Err(error) => Err(error),
    };
    // The cluster cannot show the token again.
    if !token.is_empty() {
        say(&format!("fnode: the token of the service is {token}"));
    }
    exit
}

fn print_summary(service: &ServiceDetails, output: Printer) -> Result<Exit, ClientError> {
    output.finish(service, |service| describe::summary(service, output))
}

async fn call(mut client: Client, args: &ServiceCallArgs, output: Printer) -> Result<Exit, ClientError> {
    let request = CallRequest {
        path: format!("/{}", args.path.trim_start_matches('/')),
        body: args.body.as_deref().map(read_body).transpose()?.unwrap_or_default(),
        revision: args.revision,
        stream: false,
    };
    let response: CallResponse = client.post(&format!("{}/calls", route(&args.name)), &request).await?;
    output.print(&response, |response| response.body.clone())?;
    let is_whole = serde_json::from_str::<serde::de::IgnoredAny>(&response.body).is_ok();
    if !is_whole && (response.duration_ms >= CALL_MS_MAX || response.body.len() >= CALL_BYTES_MAX) {
        say("fnode: the response may be cut off; for streams and large responses, use curl -N");
    }
    if response.status < 400 {
        return Ok(Exit::Done);
    }
    let (name, status) = (&args.name, response.status);
    say(&format!("fnode: service {name} answered with status {status}; see its log with: fnode service logs {name}"));
    Ok(Exit::Failed)
}

fn read_body(given: &str) -> Result<String, ClientError> {
    let remedy = r#"use a file with JSON, or JSON text such as '{"x": 1}'"#;
    let file = if given == "-" { Some("/dev/stdin") } else { given.strip_prefix('@') };
    let body = match file.map(Path::new) {
        Some(path) => client::text_file::read(path, u64::MAX, remedy)?,
        None => given.to_owned(),
    };
    let body = body.trim_start_matches('\u{feff}');
    match serde_json::from_str::<serde::de::IgnoredAny>(body) {
        Ok(_) => Ok(body.to_owned()),
        Err(error) => {
            Err(ClientError::Wrong(format!("the body is not JSON: {}", proto::text::explain_json(body, &error))))
        }
    }
}

pub(super) async fn logs(
    mut client: Client,
    args: LogsArgs,
    revision: Option<u32>,
    output: Printer,
) -> Result<Exit, ClientError> {
    let service = details(&mut client, &args.job).await?;
    let is_wanted = |replica: &&ReplicaInfo| revision.is_none_or(|revision| revision == replica.revision);
    let replicas: Vec<&ReplicaInfo> = service.replicas.iter().filter(is_wanted).collect();
    let Some(replica) = replicas.iter().find(|replica| replica.started_unix_ms.is_some()).or(replicas.first()) else {
        let which = revision.map(|revision| format!(" of revision {revision}")).unwrap_or_default();
        say(&format!("fnode: service {0} has no replica{which}; see why with: fnode service show {0}", args.job));
        return Ok(Exit::Failed);
    };
    if replicas.len() > 1 && !output.is_json() {
        let others = format!("for another one, use fnode logs with its id from: fnode service show {}", args.job);
        say(&format!("fnode: this is the newest replica, of revision {}; {others}", replica.revision));
    }
    if wait::is_preparing(replica) && !output.is_json() {
        say(&format!("fnode: the replica has no output yet: {}", wait::PREPARING));
    }
    follow::logs(client, &LogsArgs { job: replica.job.clone(), ..args }, output).await
}

async fn open(mut client: Client, args: &ServiceOpenArgs, output: Printer) -> Result<Exit, ClientError> {
    let service = details(&mut client, &args.name).await?.service;
    if !args.app {
        let page = PageArgs { print: args.print, ..PageArgs::default() };
        return page::open_screen(client, &page, &route(&service.name), output).await;
    }
    let url = format!("{}/", service.url);
    output.print(&serde_json::json!({ "url": url }), |_| url.clone())?;
    if !args.print && !output.is_json() && page::has_display() {
        // If this fails, the user can still open the printed link.
        let _ = page::open_browser(client.home(), &url);
    }
    Ok(Exit::Done)
}
