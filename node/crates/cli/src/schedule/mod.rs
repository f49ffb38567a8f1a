//! `fnode schedule …`. `requests.rs` converts options to requests, and `describe.rs` has the texts. `foundations monitor`
//! uses these, too.

mod describe;
mod requests;

use hyper::Method;

use super::args::{PipelineFollowArgs, ScheduleAddArgs, ScheduleCommand, ScheduleEditArgs};
use super::exit::Exit;
use super::output::{Printer, fields, print_done, say};
use crate::follow;
use crate::follow::LogStart;
use api::Done;
use api::schedule::{
    AddScheduleRequest, RunScheduleRequest, ScheduleDetails, SchedulePreview, ScheduleSettings, Schedules, TickInfo,
    check_name,
};
use api::text::moment::WholeDay;
use client::error::ClientError;
use client::submit::changes::own_shell;
use client::{Client, query, segment};

pub(super) async fn schedule(
    mut client: Client,
    command: ScheduleCommand,
    output: Printer,
) -> Result<Exit, ClientError> {
    let details = match command {
        ScheduleCommand::Add(args) => add(&mut client, *args, output).await?,
        ScheduleCommand::Edit(args) => edit(&mut client, *args, output).await?,
        ScheduleCommand::Pause(schedule) => set_paused(&mut client, &schedule.name, true).await?,
        ScheduleCommand::Resume(schedule) => set_paused(&mut client, &schedule.name, false).await?,
        ScheduleCommand::Run { schedule, tick, follow, wait } => {
            return run(client, &schedule.name, tick, PipelineFollowArgs { watch: follow, wait }, output).await;
        }
        ScheduleCommand::Remove(schedule) => return print_done(&remove(&mut client, &schedule.name).await?, output),
        ScheduleCommand::Show { schedule, all } => {
            let details = details(&mut client, &schedule.name).await?;
            if details.has_lost_token {
                say("fnode: it skips its runs, because its token has ended; fnode schedule resume takes it over");
            }
            let runs = details.history.iter().filter_map(|row| row.job.as_deref().or(row.pipeline.as_deref()));
            let metrics = crate::output::metric_columns::MetricColumns::read(&mut client, runs, output).await?;
            return output.finish(&details, |details| describe::overview(details, &metrics, all, output));
        }
        ScheduleCommand::List { of } => {
            let path = format!("/schedules{}", of.query(&mut client, &[]).await?);
            let all: Schedules = client.get(&path).await?;
            return output.finish(&all, |all| describe::list(&all.schedules, output));
        }
        ScheduleCommand::Preview { pattern, timezone, start, count } => {
            let after = requests::time(start.as_deref(), &timezone, WholeDay::Start)?
                .unwrap_or(0)
                .saturating_sub(1)
                .to_string();
            let asked =
                [("pattern", pattern), ("timezone", timezone), ("after_unix_ms", after), ("count", count.to_string())];
            let preview: SchedulePreview = client.get(&format!("/schedule-preview{}", query(&asked))).await?;
            return output.finish(&preview, describe::preview);
        }
    };
    if !details.warning.is_empty() {
        say(&format!("fnode: warning: {}", details.warning));
    }
    output.finish(&details, describe::summary)
}

fn route(name: &str) -> String {
    format!("/schedules/{}", segment(name))
}

pub async fn details(client: &mut Client, name: &str) -> Result<ScheduleDetails, ClientError> {
    client.get(&route(name)).await
}

pub async fn set_paused(client: &mut Client, name: &str, paused: bool) -> Result<ScheduleDetails, ClientError> {
    let shell = if paused { None } else { Some(own_shell(client).await?) };
    let settings = ScheduleSettings { paused: Some(paused), shell, ..ScheduleSettings::default() };
    client.json(Method::PATCH, &route(name), Some(&settings)).await
}

pub async fn remove(client: &mut Client, name: &str) -> Result<Done, ClientError> {
    client.delete(&route(name)).await
}

async fn add(client: &mut Client, args: ScheduleAddArgs, output: Printer) -> Result<ScheduleDetails, ClientError> {
    let name = args.options.job.options.value("name").unwrap_or_default().to_owned();
    if !name.is_empty() {
        check_name(&name).map_err(ClientError::Refused)?;
    }
    let settings = requests::settings(client, Some(args.pattern), args.options, None, output.is_json()).await?;
    let settings = ScheduleSettings { paused: Some(args.paused), ..settings };
    client.post("/schedules", &AddScheduleRequest { name, settings }).await
}

async fn edit(client: &mut Client, args: ScheduleEditArgs, output: Printer) -> Result<ScheduleDetails, ClientError> {
    let old = details(client, &args.schedule).await?;
    let settings = requests::settings(client, args.pattern, args.options, Some(&old), output.is_json()).await?;
    if settings == ScheduleSettings::default() {
        return Err(ClientError::usage("there is nothing to change", "give --pattern, a directory, or another option"));
    }
    let settings = ScheduleSettings { shell: Some(own_shell(client).await?), ..settings };
    client.json(Method::PATCH, &route(&args.schedule), Some(&settings)).await
}

async fn run(
    mut client: Client,
    name: &str,
    tick: Option<String>,
    then: PipelineFollowArgs,
    output: Printer,
) -> Result<Exit, ClientError> {
    let request = RunScheduleRequest { tick, shell: Some(own_shell(&mut client).await?) };
    let run: TickInfo = client.post(&format!("{}/run", route(name)), &request).await?;
    let text = match (&run.job, &run.pipeline) {
        (Some(job), _) if then.watch => {
            say(&format!("job {job}"));
            return follow::follow_to_end(client, job, &LogStart::default(), false, output).await;
        }
        (Some(job), _) if then.wait => {
            return follow::wait_to_end(client, std::slice::from_ref(job), None, false, output).await;
        }
        (None, Some(id)) if then.watch || then.wait => return super::pipeline::follow(client, id, then, output).await,
        (Some(job), _) => fields(&[("job", job.clone()), ("next", format!("fnode logs -f {job}"))]),
        (None, pipeline) => {
            let id = pipeline.clone().unwrap_or_default();
            fields(&[("pipeline", id.clone()), ("next", format!("fnode pipeline show {id}"))])
        }
    };
    output.finish(&run, |_| text)
}
