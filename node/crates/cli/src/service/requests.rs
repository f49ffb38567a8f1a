//! Converts the options of `fnode service` to requests. A directory is sent to the daemon on the way.

use std::path::Path;
use std::time::Duration;

use crate::args::{PolicyOptions, RevisionOptions, ScalingOptions};
use crate::output::say;
use api::service::{RevisionRequest, ServiceDetails, ServiceSettingsRequest, UpdateServiceRequest};
use api::submit::{Packages, SubmitRequest};
use client::Client;
use client::error::ClientError;
use client::find_job::find_job;
use client::submit::changes;
use client::submit::prepare::{WorkKind, prepare};

const MANIFEST: &str = "foundations_package_manifest.yaml";

/// The first revision of a service in `project`, which is empty if the node chooses it.
pub async fn first(
    client: &mut Client,
    options: &RevisionOptions,
    project: &str,
    is_quiet: bool,
) -> Result<RevisionRequest, ClientError> {
    let (user, project, command) = (client::named_user(), project.to_owned(), options.command.clone());
    let mut job = SubmitRequest { user, project, command, cpu_milli: 0, ..SubmitRequest::default() };
    client::options::with_params(&options.replica)?.apply(&mut job);
    prepare(client, &mut job, options.dir.as_deref(), WorkKind::Job, is_quiet).await?;
    revision(client, options, job, is_quiet).await
}

/// The next revision. The node merges it with the newest one.
pub(crate) async fn next(
    client: &mut Client,
    options: &RevisionOptions,
    service: &ServiceDetails,
    is_quiet: bool,
) -> Result<UpdateServiceRequest, ClientError> {
    let earlier = client::options::of_words(service.revisions.first().map_or(&[], |newest| &newest.options))?;
    let mut job = SubmitRequest {
        project: service.service.project.clone(),
        command: options.command.clone(),
        ..earlier.request()
    };
    let given =
        changes::change(client, &mut job, &options.replica, options.dir.as_deref(), WorkKind::Job, is_quiet).await?;
    let SubmitRequest { bundle, environment, checkout, command, .. } = job;
    let job = SubmitRequest { bundle, environment, checkout, command, cpu_milli: 0, ..SubmitRequest::default() };
    let revision = revision(client, options, job, is_quiet).await?;
    Ok(UpdateServiceRequest { revision, options: given.words(), ..UpdateServiceRequest::default() })
}

async fn revision(
    client: &mut Client,
    options: &RevisionOptions,
    job: SubmitRequest,
    is_quiet: bool,
) -> Result<RevisionRequest, ClientError> {
    let from_job = match &options.job {
        Some(job) => find_job(client, job).await?,
        None => String::new(),
    };
    let names_address = options.command.iter().any(|word| word.contains("PORT") || word.contains("_SOCKET"));
    if !is_quiet && !options.command.is_empty() && !names_address && options.port.is_none() {
        say("fnode: the command must listen on $PORT, but does not mention it; in a shell, write '$PORT' in quotes");
    }
    Ok(RevisionRequest {
        from_job,
        models: options.models.clone(),
        no_env: job.packages() == Packages::None,
        job: Some(job),
        health_path: options.health.as_ref().map(|path| format!("/{}", path.trim_start_matches('/'))),
        port: options.port,
        openai: options.openai.as_ref().map(|uses| uses.iter().filter(|name| *name != "none").cloned().collect()),
        openai_model: options.openai_model.clone(),
        openai_key: options.openai_key.clone(),
        workers: options.workers,
        batch_rows: options.batch_rows,
        batch_wait_ms: options.batch_wait_ms,
        max_requests: options.max_requests,
        timeout_s: options.request_timeout.map(seconds),
        start_timeout_s: options.start_timeout.map(seconds),
        based_on: None,
    })
}

/// Whether MLflow or `save_pretrained` has written the directory.
pub(super) fn is_model(dir: &Path) -> bool {
    api::replica::PRETRAINED_WEIGHTS
        .into_iter()
        .chain(["MLmodel", api::replica::ADAPTER_CONFIG])
        .any(|name| dir.join(name).is_file())
}

/// Refuses a directory that is no package, before it is sent.
pub fn check_package(dir: &Path) -> Result<(), ClientError> {
    if !dir.is_dir() {
        let remedy = "use the directory of a package, or --job for a job, or --model for a model";
        return Err(ClientError::usage(format!("{} is not a directory", dir.display()), remedy));
    }
    if !dir.join(MANIFEST).is_file() {
        let remedy = "add one that names the function predict, give the command of a server after --, or use --model";
        return Err(ClientError::usage(format!("{} has no {MANIFEST}", dir.display()), remedy));
    }
    Ok(())
}

pub(super) fn settings(scaling: ScalingOptions, policy: PolicyOptions) -> ServiceSettingsRequest {
    let switch = |on: bool, off: bool| (on || off).then_some(on);
    ServiceSettingsRequest {
        min_replicas: scaling.replicas.or(scaling.min),
        max_replicas: scaling.replicas.or(scaling.max),
        target_requests: scaling.target_requests,
        idle_s: scaling.idle.map(seconds),
        drain_timeout_s: scaling.drain_timeout.map(seconds),
        public: switch(policy.public, policy.private),
        follow: switch(policy.follow_alias, policy.no_follow_alias),
        auto_rollback: switch(policy.auto_rollback, policy.no_auto_rollback),
        ..ServiceSettingsRequest::default()
    }
}

fn seconds(duration: Duration) -> u32 {
    u32::try_from(duration.as_secs().max(1)).unwrap_or(u32::MAX)
}
