//! `foundations serve`, `foundations orbit serve` and `foundations monitor`. A model of Foundations is a service, and a
//! monitor is a schedule.

use std::path::Path;

use crate::args::{MonitorCommand, MonitorCreateArgs, OrbitModelArgs, OrbitServeCommand, ServeCommand};
use crate::config::ConfigDirs;
use crate::console::Console;
use crate::error::AtlasError;
use crate::job_config::{self, JobConfig};
use crate::job_values::JobValues;
use crate::monitor_times;
use crate::params::AtlasParams;
use crate::queue::print;
use crate::submission::{AtlasTask, CommandLine, Submission};
use api::error::ErrorCode;
use api::job::JobDetails;
use api::schedule::{AddScheduleRequest, ScheduleDetails, ScheduleSettings, name_from};
use api::service::{ServiceDetails, ServiceStatus, StartServiceRequest, UpdateServiceRequest};
use cli::args::RevisionOptions;
use cli::exit::Exit;
use cli::schedule;
use cli::service::describe::curl_line;
use cli::service::wait::{Waited, wait_for_revision};
use cli::service::{self, requests};
use client::error::ClientError;
use client::find_job::find_job;
use client::project;
use client::{Client, segment};
use yaml::ConfigError;

pub(crate) async fn serve(mut client: Client, command: ServeCommand, console: Console) -> Result<Exit, AtlasError> {
    match command {
        ServeCommand::Start { job, project_name } => {
            let from_job = find_job(&mut client, &job).await?;
            match client.get::<JobDetails>(&format!("/jobs/{}", segment(&from_job))).await {
                Err(error) if error.has_code(ErrorCode::NotFound) => {
                    return Err(AtlasError::Foundations(format!("Job {job} not found!")));
                }
                found => found?,
            };
            let project = project::for_work(project_name.as_deref(), None)?;
            let options = RevisionOptions { job: Some(from_job), ..RevisionOptions::default() };
            let revision = requests::first(&mut client, &options, &project, false).await?;
            start(&mut client, &StartServiceRequest { project, revision, ..Default::default() }, console).await
        }
        ServeCommand::Stop { model_name } => {
            service::set_stopped(&mut client, &model_name, true).await?;
            console.info(&format!("Model {model_name} stopped."));
            Ok(Exit::Done)
        }
    }
}

pub(crate) async fn orbit(
    mut client: Client,
    command: OrbitServeCommand,
    console: Console,
) -> Result<Exit, AtlasError> {
    match command {
        OrbitServeCommand::Start { model, project_directory } => {
            start_directory(&mut client, &model, &project_directory, console).await
        }
        OrbitServeCommand::Stop(model) => {
            let name = existing_model(&mut client, &model).await?;
            service::set_stopped(&mut client, &name, true).await?;
            console.info(&format!("Model {} stopped.", model.model_name));
            Ok(Exit::Done)
        }
        OrbitServeCommand::Destroy(model) => {
            let name = existing_model(&mut client, &model).await?;
            service::remove(&mut client, &name).await?;
            console.info(&format!("Model {} destroyed.", model.model_name));
            Ok(Exit::Done)
        }
    }
}

/// Starts a new service. If it fails, it is removed, so that the user can simply repeat the command.
async fn start(client: &mut Client, request: &StartServiceRequest, console: Console) -> Result<Exit, AtlasError> {
    let started: ServiceDetails = client.post("/services", request).await?;
    let name = started.service.name.clone();
    let exit = announce(client, started, console).await?;
    if exit == Exit::Failed {
        service::remove(client, &name).await?;
    }
    Ok(exit)
}

/// Waits for the newest revision. The last line of the output is the name of the model, for scripts.
async fn announce(client: &mut Client, changed: ServiceDetails, console: Console) -> Result<Exit, AtlasError> {
    let revision = service::newest_revision(&changed);
    let details = match wait_for_revision(client, changed, revision, false).await? {
        Waited::Ready(details) => details,
        Waited::Failed => return Ok(Exit::Failed),
        Waited::Interrupted => return Ok(Exit::Interrupted),
    };
    let name = &details.service.name;
    console.info(&format!("Model server running successfully at {}", details.service.url));
    console.info(&format!("To try it: {}", curl_line(&details)));
    console.info(&format!("To stop it: foundations serve stop {name}"));
    print(name)
}

async fn start_directory(
    client: &mut Client,
    model: &OrbitModelArgs,
    directory: &Path,
    console: Console,
) -> Result<Exit, AtlasError> {
    requests::check_package(directory)?;
    ConfigDirs::of_process().environment(&model.env)?;
    let (name, exists) = service_name(client, &model.project_name, &model.model_name).await?;
    let replica = client::options::of_values([("environment", "lenient")])?;
    let options = RevisionOptions { dir: Some(directory.to_owned()), replica, ..RevisionOptions::default() };
    let revision = requests::first(client, &options, &model.project_name, false).await?;
    if !exists {
        let project = model.project_name.clone();
        return start(client, &StartServiceRequest { name, project, revision, ..Default::default() }, console).await;
    }
    let request = UpdateServiceRequest { revision, ..UpdateServiceRequest::default() };
    let _: ServiceDetails = client.post(&format!("{}/revisions", service::route(&name)), &request).await?;
    let resumed = service::set_stopped(client, &name, false).await?;
    announce(client, resumed, console).await
}

/// The name of a model's service, and whether that service exists. All projects share the names of services, so it is
/// `PROJECT-MODEL` if another project already uses the name of the model. The gateway knows both names.
async fn service_name(client: &mut Client, project: &str, model: &str) -> Result<(String, bool), ClientError> {
    let long = format!("{project}-{model}");
    let services = service::list(client, String::new()).await?.services;
    let own =
        services.iter().find(|service| service.project == project && (service.name == model || service.name == long));
    Ok(match own {
        Some(service) => (service.name.clone(), true),
        None if services.iter().any(|service| service.name == model) => (long, false),
        None => (model.to_owned(), false),
    })
}

async fn existing_model(client: &mut Client, model: &OrbitModelArgs) -> Result<String, AtlasError> {
    ConfigDirs::of_process().environment(&model.env)?;
    match service_name(client, &model.project_name, &model.model_name).await? {
        (name, true) => Ok(name),
        (_, false) => {
            let what = format!("project {} has no model {}", model.project_name, model.model_name);
            Err(ClientError::Start(format!("{what}; see the names with: fnode service list")).into())
        }
    }
}

pub(crate) async fn monitor(mut client: Client, command: MonitorCommand, console: Console) -> Result<Exit, AtlasError> {
    let (args, done, paused) = match command {
        MonitorCommand::Create(args) => return create_monitor(&mut client, &args, console).await,
        MonitorCommand::Pause(args) => (args, "paused", Some(true)),
        MonitorCommand::Resume(args) => (args, "resumed", Some(false)),
        MonitorCommand::Delete(args) => (args, "deleted", None),
    };
    ConfigDirs::of_process().submission(&args.env)?;
    let (project, monitor) = (&args.project_name, &args.name);
    let name = schedule_name(project, monitor);
    let exists = match schedule::details(&mut client, &name).await {
        Err(error) if error.has_code(ErrorCode::NotFound) => false,
        found => found?.schedule.project == *project,
    };
    if !exists {
        let what = format!("project {project} has no monitor {monitor} with a schedule");
        return Err(ClientError::Start(format!("{what}; see the names with: fnode schedule list")).into());
    }
    match paused {
        Some(paused) => drop(schedule::set_paused(&mut client, &name, paused).await?),
        None => drop(schedule::remove(&mut client, &name).await?),
    }
    print(&format!("Successfully {done} monitor {monitor} from project {project}"))
}

fn schedule_name(project: &str, monitor: &str) -> String {
    name_from(&format!("{project}-{monitor}"))
}

async fn create_monitor(client: &mut Client, args: &MonitorCreateArgs, console: Console) -> Result<Exit, AtlasError> {
    // The submission prints the warnings.
    let config = job_config::read(&args.directory, &mut Vec::new())?;
    let times = config.schedule.as_ref().map(monitor_times::settings).transpose();
    let times = times.map_err(|what| ConfigError(format!("`schedule` in {}: {what}", job_config::FILE)))?;
    let params = config.params.as_ref().and_then(|params| AtlasParams::from(params).record);
    let monitor = Monitor::read(client, args, config, console).await?;
    let mut submission = monitor.submission(args);
    if let Some(times) = times {
        submission.options.extend(params.map(|params| format!("--params={params}")));
        let job = Some(submission.prepare(client, &args.directory, console).await?);
        let name = schedule_name(&monitor.project, &monitor.name);
        let request = AddScheduleRequest { name, settings: ScheduleSettings { job, ..times } };
        let ScheduleDetails { schedule, warning, .. } = client.post("/schedules", &request).await?;
        if !warning.is_empty() {
            console.warning(&warning);
        }
        let (words, zone, name) = (schedule.words, schedule.timezone, schedule.name);
        console.info(&format!("{words}, {zone}. To see its runs: fnode schedule show {name}"));
    } else {
        console.info(&format!("{} has no `schedule`, so the monitor runs only once.", job_config::FILE));
        submission.submit(client, &args.directory, console).await?;
    }
    print(&format!("Successfully created monitor '{}' in project '{}'", monitor.name, monitor.project))
}

/// What each run of a monitor needs to know.
struct Monitor {
    name: String,
    project: String,
    /// The service that gets the production metrics. `None` if the project has no service.
    model: Option<String>,
}

impl Monitor {
    async fn read(
        client: &mut Client,
        args: &MonitorCreateArgs,
        config: JobConfig,
        console: Console,
    ) -> Result<Self, AtlasError> {
        let script = args.command.first().map(|script| script.replace(['.', '/'], "-")).unwrap_or_default();
        let given = args.project_name.as_deref().or(config.values.project_name.as_deref());
        let project = project::for_work(given, Some(&args.directory))?;
        let model = match &args.model_name {
            Some(model) => {
                let (name, exists) = service_name(client, &project, model).await?;
                Some(service::details(client, if exists { &name } else { model }).await?.service)
            }
            // As in Orbit, the first model of a project is its default. Stopped ones come last.
            None => {
                let services = service::list(client, project.clone()).await?.services.into_iter();
                services
                    .filter(|service| service.project == project)
                    .min_by_key(|service| (service.state == ServiceStatus::Stopped, service.created_unix_ms))
            }
        };
        if let Some(service) = &model {
            let text = format!("The monitor reports to the model {}", service.name);
            match service.state {
                ServiceStatus::Stopped => {
                    console.warning(&format!("{text}, which is stopped; --model_name chooses another."))
                }
                _ => console.info(&format!("{text}.")),
            }
        }
        let name = args.name.clone().or(config.monitor_name).unwrap_or(script);
        Ok(Self { name, project, model: model.map(|service| service.name) })
    }

    fn submission(&self, args: &MonitorCreateArgs) -> Submission {
        let command = CommandLine::List(args.command.clone());
        let task = AtlasTask::Command { config: args.env.clone(), entrypoint: None, command };
        let values = JobValues { project_name: Some(self.project.clone()), ..JobValues::default() };
        let mut options = vec![
            format!("--name={}", self.name),
            format!("--env=MONITOR_NAME={}", self.name),
            format!("--env=PROJECT_NAME={}", self.project),
        ];
        options.extend(self.model.iter().map(|model| format!("--env=MODEL_NAME={model}")));
        Submission { options, ..Submission::new(task, values) }
    }
}
