//! `fnode policy`, `fnode job first`, `fnode job requeue` and `fnode stop --user`. `booking.rs` has `fnode booking`.

pub(crate) mod booking;

use api::levers::{QueuePolicy, QueuePolicyChange, StoppedWork};
use api::submit::EditRequest;
use hyper::Method;

use crate::args::{MarkArgs, PolicyCommand, RequeueArgs, ResourceArgs, StopWorkArgs};
use crate::exit::Exit;
use crate::jobs::change_each;
use crate::output::{Printer, fields, print_done, say};
use crate::values::seconds_text;
use client::error::ClientError;
use client::report::clean;
use client::{Client, query, segment};

impl From<ResourceArgs> for EditRequest {
    fn from(ResourceArgs { cpus, memory, gpus, gpu_memory, gpu_model }: ResourceArgs) -> Self {
        Self { cpu_milli: cpus, memory_bytes: memory, gpus, gpu_memory_bytes: gpu_memory, gpu_model, ..Self::default() }
    }
}

pub(crate) async fn policy(mut client: Client, command: PolicyCommand, output: Printer) -> Result<Exit, ClientError> {
    let PolicyCommand::Set(args) = command else {
        return output.finish(&client.get("/queue-policy").await?, |policy: &QueuePolicy| {
            fields(&[
                ("default timeout", seconds_text(&policy.default_timeout_s)),
                ("max timeout", seconds_text(&policy.max_timeout_s)),
                ("half-life", seconds_text(&policy.half_life_s)),
            ])
        });
    };
    let change = QueuePolicyChange {
        default_timeout_s: args.default_timeout,
        max_timeout_s: args.max_timeout,
        half_life_s: args.half_life,
    };
    print_done(&client.json(Method::PATCH, "/queue-policy", Some(&change)).await?, output)
}

pub(crate) async fn first(client: Client, args: &MarkArgs, output: Printer) -> Result<Exit, ClientError> {
    let method = if args.undo { Method::DELETE } else { Method::PUT };
    change_each(client, &args.jobs, (method, "first"), &(), output).await
}

pub(crate) async fn requeue(client: Client, args: &RequeueArgs, output: Printer) -> Result<Exit, ClientError> {
    let route = if args.hold { "requeue?hold=true" } else { "requeue" };
    change_each(client, &args.jobs, (Method::POST, route), &(), output).await
}

pub(crate) async fn stop(mut client: Client, args: StopWorkArgs, output: Printer) -> Result<Exit, ClientError> {
    let StopWorkArgs { jobs, user, project, dry_run } = args;
    let Some(user) = user else { return crate::work::stop(client, &jobs, output).await };
    if user.is_empty() {
        return Err(ClientError::usage("the name after --user is empty", "see fnode user list"));
    }
    let options = query(&[("project", project.unwrap_or_default()), ("dry_run", dry_run.to_string())]);
    let work: StoppedWork = client.post(&format!("/users/{}/stop{options}", segment(&user)), &()).await?;
    output.print(&work, |work| {
        let listed = work.jobs.iter().filter(|_| dry_run);
        listed.chain([&work.done]).map(String::as_str).collect::<Vec<_>>().join("\n")
    })?;
    for refusal in &work.refusals {
        say(&format!("fnode: {}", clean(refusal, &[])));
    }
    Ok(if work.refusals.is_empty() { Exit::Done } else { Exit::Failed })
}
