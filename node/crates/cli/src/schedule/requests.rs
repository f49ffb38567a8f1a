//! Converts the options of `fnode schedule add` and `edit` to the settings of a schedule.

use std::path::{Path, PathBuf};

use api::text::moment::{Tense, WallClock, WholeDay};
use proto::schedule::{TimeError, Timetable};

use crate::args::{ScheduleOptions, SubmitArgs};
use crate::output::time::now_unix_ms;
use crate::pipeline::{Choices, chosen, request_of_file};
use crate::submit;
use crate::submit::sbatch;
use crate::values::Pair;
use api::pipeline::PipelineRequest;
use api::schedule::{ScheduleDetails, ScheduleSettings};
use client::Client;
use client::error::ClientError;
use client::options::of_values;
use client::submit::changes;
use client::submit::prepare::{WorkKind, prepare};

/// Sends the files, and returns the settings that the user has given. `old` is the schedule that is edited.
pub(super) async fn settings(
    client: &mut Client,
    pattern: Option<String>,
    options: ScheduleOptions,
    old: Option<&ScheduleDetails>,
    is_quiet: bool,
) -> Result<ScheduleSettings, ClientError> {
    let mut job = options.job;
    let waits = [(job.follow, "follow"), (job.wait, "wait"), (job.propagate, "propagate"), (job.dry_run, "dry-run")];
    if let Some((_, option)) = waits.into_iter().find(|option| option.0) {
        let remedy = "leave it out; fnode schedule run --follow tries a schedule";
        return Err(ClientError::usage(format!("a schedule cannot have --{option}"), remedy));
    }
    // Check the times before a large directory is sent.
    let zone = options.timezone.as_deref().or(old.map(|old| old.schedule.timezone.as_str())).unwrap_or("UTC");
    Timetable::new(pattern.as_deref().unwrap_or("@daily"), zone).map_err(refuse)?;
    let mut settings = ScheduleSettings {
        pattern,
        start_unix_ms: time(options.start.as_deref(), zone, WholeDay::Start)?,
        end_unix_ms: time(options.end.as_deref(), zone, WholeDay::End)?,
        timezone: options.timezone,
        overlap: options.overlap,
        catch_up_s: options.catch_up,
        jitter_s: options.jitter,
        ..ScheduleSettings::default()
    };
    if let Some(first) = job.command.first().filter(|first| first.starts_with('-') && !job.options.has("image"))
        && old.and_then(|old| old.job.as_ref()).is_none_or(|old| old.image.is_none())
    {
        return Err(ClientError::usage(format!("{first} is no program"), "write the whole command after --"));
    }
    if !job.sbatch.is_empty() {
        // The script is one of the files, so an edit needs them anew.
        job.dir = job.dir.take().or(old.map(|_| PathBuf::from(".")));
        sbatch::expand(&mut job)?;
    }
    let is_unchanged = job.options.is_empty() && job.dir.is_none() && job.command.is_empty();
    job.options = of_values(old.map(|old| ("project", old.schedule.project.as_str())))?.then(&job.options);
    let has_command = !job.command.is_empty() || job.options.has("image");
    let (old_pipeline, params) = (old.and_then(|old| old.pipeline.as_ref()), &options.pipeline_params);
    if options.pipeline.is_some() || (old_pipeline.is_some() && !has_command) {
        let file = pipeline_file(options.pipeline, &job, old_pipeline)?;
        settings.pipeline = pipeline(client, file, &job, params, old_pipeline, is_quiet).await?;
        settings.pipeline.take_if(|new| is_unchanged && Some(&*new) == old_pipeline);
        return Ok(settings);
    }
    if !params.is_empty() {
        return Err(ClientError::usage("--param needs a pipeline", "give --pipeline FILE, or use --params for a job"));
    }
    match old.map(|old| old.job.as_ref()) {
        Some(_) if is_unchanged => {}
        Some(Some(old)) => {
            let new = settings.job.insert(old.clone());
            if !job.command.is_empty() {
                new.command = job.command;
            }
            changes::change(client, new, &job.options, job.dir.as_deref(), WorkKind::Job, is_quiet).await?;
            new.check_files().map_err(ClientError::Refused)?;
        }
        _ if !has_command => {
            return Err(ClientError::usage("there is nothing to run", "give a command after --, or --pipeline FILE"));
        }
        _ => {
            let new = settings.job.insert(submit::request(&job)?);
            prepare(client, new, job.top()?.as_deref(), WorkKind::Job, is_quiet).await?;
        }
    }
    Ok(settings)
}

/// The file to read: the `named` one, or that of the `old` pipeline in the directory that was given.
fn pipeline_file(
    named: Option<PathBuf>,
    job: &SubmitArgs,

    old: Option<&PipelineRequest>,
) -> Result<Option<PathBuf>, ClientError> {
    if !job.options.clone().without("name project").is_empty()
        || !job.command.is_empty()
        || (job.dir.is_some() && named.is_some())
    {
        let remedy = "write them in its file, and set its parameters with --param NAME=VALUE";
        return Err(ClientError::usage("a pipeline has no command and no options of jobs", remedy));
    }
    let Some((old, dir)) = old.zip(job.dir.as_ref()) else { return Ok(named) };
    let file = dir.join(Path::new(&old.definition.file).file_name().unwrap_or_default());
    if !file.is_file() {
        let what = format!("the schedule runs a pipeline, but there is no file {}", file.display());
        return Err(ClientError::usage(what, "name its file with --pipeline FILE"));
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
) -> Result<Option<PipelineRequest>, ClientError> {
    let name = job.options.value("name").filter(|name| !name.is_empty()).or(old.map(|old| old.name.as_str()));
    let project = job.options.value("project");
    if let Some(file) = file {
        let earlier_params = old.map(|old| chosen(&old.definition.params, &old.definition.chosen)).unwrap_or_default();
        let choices = Choices { params, earlier_params, name, project, ..Choices::default() };
        let new = request_of_file(client, &file, &choices, is_quiet).await?;
        return Ok(Some(new));
    }
    if !params.is_empty() {
        let remedy = "give its directory or --pipeline FILE as well";
        return Err(ClientError::usage("for new parameters, the file of the pipeline must be read again", remedy));
    }
    let (name, project) = (name.unwrap_or_default().to_owned(), project.unwrap_or_default().to_owned());
    Ok(old.map(|old| PipelineRequest { name, project, ..old.clone() }))
}

/// `none` becomes 0, which removes a limit.
pub(super) fn time(text: Option<&str>, zone: &str, whole_day: WholeDay) -> Result<Option<u64>, ClientError> {
    let Some(text) = text else { return Ok(None) };
    if text == "none" {
        return Ok(Some(0));
    }
    let span = WallClock::new(zone).map_err(refuse)?.span(text, now_unix_ms(), Tense::Future);
    let span = span.map_err(|why| ClientError::Wrong(format!("{text:?}: {why}")))?;
    // A tick at the end itself still runs.
    Ok(Some(if span.is_day && whole_day == WholeDay::End { span.range.end - 1 } else { span.range.start }))
}

fn refuse(error: TimeError) -> ClientError {
    ClientError::usage(error.to_string(), error.hint())
}
