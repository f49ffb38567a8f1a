//! Converts the options of `fnode schedule add` and `edit` to the settings of a schedule.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use proto::schedule::{TimeError, Timetable};
use serde_json::Value;

use crate::cli::args::{ScheduleOptions, SubmitArgs};
use crate::cli::client::Client;
use crate::cli::error::CliError;
use crate::cli::pipeline::{Choices, chosen, request_of_file};
use crate::cli::submit::prepare_job;
use crate::cli::values::Pair;
use api::pipeline::PipelineRequest;
use api::schedule::{ScheduleDetails, ScheduleSettings};
use api::submit::SubmitRequest;

/// Options that can be given with their default value, and their fields in the request.
const WITH_DEFAULTS: [(&str, &str); 5] =
    [("cpus", "cpu_milli"), ("gpus", "gpus"), ("retries", "retries"), ("on_lost", "on_lost"), ("priority", "priority")];

/// Sends the files, and returns the settings that the user has given. `old` is the schedule that is edited.
pub(super) async fn settings(
    client: &mut Client,
    pattern: Option<String>,
    options: ScheduleOptions,
    old: Option<&ScheduleDetails>,
    is_quiet: bool,
) -> Result<ScheduleSettings, CliError> {
    let (given, mut job) = (options.given.0, options.job);
    if let Some(option) = ["after", "follow", "wait", "propagate"].into_iter().find(|&option| given.contains(option)) {
        let remedy = "leave it out; fnode schedule run --follow tries a schedule, and pipelines order jobs";
        return Err(CliError::usage(format!("a schedule cannot have --{option}"), remedy));
    }
    // Check the times before a large directory is sent.
    let zone = options.timezone.as_deref().or(old.map(|old| old.schedule.timezone.as_str())).unwrap_or("UTC");
    Timetable::new(pattern.as_deref().unwrap_or("@daily"), zone).map_err(refuse)?;
    let mut settings = ScheduleSettings {
        pattern,
        start_unix_ms: time(options.start.as_deref(), zone)?,
        end_unix_ms: time(options.end.as_deref(), zone)?,
        timezone: options.timezone,
        overlap: options.overlap,
        catch_up_s: options.catch_up,
        jitter_s: options.jitter,
        ..ScheduleSettings::default()
    };
    job.project = job.project.or(old.map(|old| old.schedule.project.clone()));
    let has_command = !job.command.is_empty() || given.contains("image");
    let (old_pipeline, params) = (old.and_then(|old| old.pipeline.as_ref()), &options.pipeline_params);
    if options.pipeline.is_some() || (old_pipeline.is_some() && !has_command) {
        let file = pipeline_file(options.pipeline, &job, &given, old_pipeline)?;
        settings.pipeline = pipeline(client, file, &job, params, old_pipeline, is_quiet).await?;
        settings.pipeline.take_if(|new| given.is_empty() && Some(&*new) == old_pipeline);
        return Ok(settings);
    }
    if !params.is_empty() {
        return Err(CliError::usage("--param needs a pipeline", "give --pipeline FILE, or use --params for a job"));
    }
    match old.map(|old| old.job.as_ref()) {
        Some(_) if given.is_empty() => {}
        Some(Some(old)) => settings.job = Some(edited(client, job, &given, old, is_quiet).await?),
        _ if !has_command => {
            return Err(CliError::usage("there is nothing to run", "give a command after --, or --pipeline FILE"));
        }
        _ => settings.job = Some(prepare_job(client, &job, is_quiet).await?.0),
    }
    Ok(settings)
}

/// The file to read: the `named` one, or that of the `old` pipeline in the directory that was given.
fn pipeline_file(
    named: Option<PathBuf>,
    job: &SubmitArgs,
    given: &BTreeSet<String>,
    old: Option<&PipelineRequest>,
) -> Result<Option<PathBuf>, CliError> {
    let is_allowed = |option: &String| option == "name" || option == "project" || (option == "dir" && named.is_none());
    if !given.iter().all(is_allowed) {
        let remedy = "write them in its file, and set its parameters with --param NAME=VALUE";
        return Err(CliError::usage("a pipeline has no command and no options of jobs", remedy));
    }
    let Some(old) = old.filter(|_| given.contains("dir")) else { return Ok(named) };
    let file = job.dir.join(Path::new(&old.definition.file).file_name().unwrap_or_default());
    if !file.is_file() {
        let what = format!("the schedule runs a pipeline, but there is no file {}", file.display());
        return Err(CliError::usage(what, "name its file with --pipeline FILE"));
    }
    Ok(Some(file))
}

/// The pipeline in `file`, or else the `old` one. It keeps the name and the chosen parameters of the old one.
async fn pipeline(
    client: &mut Client,
    file: Option<PathBuf>,
    job: &SubmitArgs,
    params: &[Pair],
    old: Option<&PipelineRequest>,
    is_quiet: bool,
) -> Result<Option<PipelineRequest>, CliError> {
    let name = Some(job.name.as_str()).filter(|name| !name.is_empty()).or(old.map(|old| old.name.as_str()));
    let project = job.project.as_deref();
    if let Some(file) = file {
        let earlier_params = old.map(|old| chosen(&old.definition.params, &old.definition.chosen)).unwrap_or_default();
        let choices = Choices { params, earlier_params, name, project, dir: None };
        return request_of_file(client, &file, &choices, is_quiet).await.map(Some);
    }
    if !params.is_empty() {
        let remedy = "give its directory or --pipeline FILE as well";
        return Err(CliError::usage("for new parameters, the file of the pipeline must be read again", remedy));
    }
    let (name, project) = (name.unwrap_or_default().to_owned(), project.unwrap_or_default().to_owned());
    Ok(old.map(|old| PipelineRequest { name, project, ..old.clone() }))
}

/// `none` becomes 0, which removes a limit.
pub(super) fn time(text: Option<&str>, zone: &str) -> Result<Option<u64>, CliError> {
    text.map(|text| if text == "none" { Ok(0) } else { Timetable::parse_time(text, zone).map_err(refuse) }).transpose()
}

fn refuse(error: TimeError) -> CliError {
    CliError::usage(error.to_string(), error.hint())
}

/// The old job with the changes that the user has given.
async fn edited(
    client: &mut Client,
    mut args: SubmitArgs,
    given: &BTreeSet<String>,
    old: &SubmitRequest,
    is_quiet: bool,
) -> Result<SubmitRequest, CliError> {
    let has_new_files = given.contains("dir") || args.no_bundle;
    if !has_new_files
        && ["no_env", "active_env", "packages", "environment", "python"].iter().any(|&one| given.contains(one))
    {
        return Err(CliError::usage("the Python environment belongs to the files", "give the directory as well"));
    }
    if args.command.is_empty() {
        args.command.clone_from(&old.command);
    }
    args.image = args.image.or(old.image.clone());
    args.no_bundle |= !has_new_files;
    args.python = args.python.or(Some(old.python.clone()).filter(|python| !python.is_empty() && !args.active_env));
    if let Some(environment) = old.environment.as_ref().filter(|_| !given.contains("environment")) {
        args.environment = environment.rule;
    }
    let new = prepare_job(client, &args, is_quiet).await?.0;
    let mut job = overlay(old, &new, given);
    if has_new_files {
        (job.bundle, job.environment, job.checkout) = (new.bundle, new.environment, new.checkout);
    }
    Ok(job)
}

/// Takes the fields of `new` that were given, and the others from `old`. Variables and labels are added to the old ones.
fn overlay(old: &SubmitRequest, new: &SubmitRequest, given: &BTreeSet<String>) -> SubmitRequest {
    let fields = |request: &SubmitRequest| match serde_json::to_value(request) {
        Ok(Value::Object(fields)) => fields,
        _ => serde_json::Map::new(),
    };
    let (mut merged, defaults) = (fields(old), fields(&SubmitRequest::default()));
    let is_given = |field: &str| WITH_DEFAULTS.iter().any(|&(option, name)| name == field && given.contains(option));
    merged
        .extend(fields(new).into_iter().filter(|(field, value)| defaults.get(field) != Some(value) || is_given(field)));
    let mut job: SubmitRequest = serde_json::from_value(Value::Object(merged)).unwrap_or_else(|_| new.clone());
    job.env = old.env.clone().into_iter().chain(new.env.clone()).collect();
    job.labels = old.labels.clone().into_iter().chain(new.labels.clone()).collect();
    if !given.contains("gpus") {
        // The other options about GPUs ask for at least one, and must not lower the number.
        job.gpus = job.gpus.max(old.gpus);
    }
    job.drop_unused_gpu_options();
    job
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_edit_changes_only_what_was_given() {
        let variable = |name: &str| (name.to_owned(), "1".to_owned());
        let old = SubmitRequest { gpus: 2, retries: 3, env: [variable("A")].into(), ..SubmitRequest::default() };
        let new = SubmitRequest { timeout_s: 60, env: [variable("B")].into(), ..SubmitRequest::default() };
        let job = overlay(&old, &new, &["gpus".to_owned()].into());
        assert_eq!(job, SubmitRequest { retries: 3, env: [variable("A"), variable("B")].into(), ..new });
    }
}
