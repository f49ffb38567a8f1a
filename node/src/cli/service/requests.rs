//! Converts the options of `fnode service` to requests. A directory is sent to the daemon on the way.

use std::path::Path;
use std::time::Duration;

use crate::cli::args::{PolicyOptions, ReplicaOptions, RevisionOptions, ScalingOptions};
use crate::cli::client::Client;
use crate::cli::error::CliError;
use crate::cli::jobs::find_job::find_job;
use crate::cli::output::say;
use crate::cli::submit::bundle;
use api::node::NodeInfo;
use api::service::{RevisionRequest, ServiceSettingsRequest};
use api::submit::{EnvironmentRuleOption, SubmitRequest, check_project};

const MANIFEST: &str = "foundations_package_manifest.yaml";

/// `rule` is for the Python environment that the directory defines.
pub(crate) async fn revision(
    client: &mut Client,
    options: &RevisionOptions,
    rule: EnvironmentRuleOption,
    is_quiet: bool,
) -> Result<RevisionRequest, CliError> {
    let from_job = match &options.job {
        Some(job) => find_job(client, job).await?,
        None => String::new(),
    };
    let names_address = options.command.iter().any(|word| word.contains("PORT") || word.contains("_SOCKET"));
    if !is_quiet && !options.command.is_empty() && !names_address && options.port.is_none() {
        say("fnode: the command must listen on $PORT, but does not mention it; in a shell, write '$PORT' in quotes");
    }
    let has_job = options.dir.is_some() || !options.command.is_empty() || options.replica != ReplicaOptions::default();
    let has_job = has_job || options.image.is_some() || options.port.is_some();
    let mut job = replica_job(options);
    if let Some(dir) = &options.dir {
        // Check that the daemon runs before a large directory is read.
        let _: NodeInfo = client.get("/node").await?;
        let sent = bundle::send(client, dir, None, is_quiet).await?;
        job.bundle.clone_from(&sent.answer.manifest);
        job.checkout.clone_from(&sent.checkout);
        job.environment = if options.replica.no_env { None } else { sent.packages.choose(rule, is_quiet) };
        if let Some(environment) = &mut job.environment {
            environment.python.clone_from(&job.python);
        }
    }
    Ok(RevisionRequest {
        from_job,
        models: options.models.clone(),
        job: has_job.then_some(job),
        no_env: options.replica.no_env,
        health_path: options.health.as_ref().map(|path| format!("/{}", path.trim_start_matches('/'))),
        port: options.port,
        workers: options.workers,
        batch_rows: options.batch_rows,
        batch_wait_ms: options.batch_wait_ms,
        max_requests: options.max_requests,
        timeout_s: options.request_timeout.map(seconds),
        start_timeout_s: options.start_timeout.map(seconds),
        based_on: None,
    })
}

/// Empty values and zeros mean that the option was not given.
fn replica_job(options: &RevisionOptions) -> SubmitRequest {
    let replica = &options.replica;
    SubmitRequest {
        user: crate::cli::named_user(),
        project: options.dir.as_deref().map(project_of).unwrap_or_default(),
        command: options.command.clone(),
        image: options.image.clone(),
        no_entrypoint: options.no_entrypoint,
        cpu_milli: replica.resources.cpus.unwrap_or(0),
        memory_bytes: replica.resources.memory.unwrap_or_default().0,
        gpus: replica.resources.gpu_count(0),
        gpu_memory_bytes: replica.resources.gpu_memory.unwrap_or_default().0,
        gpu_model: replica.resources.gpu_model.clone(),
        gpu_vendor: replica.resources.gpu_vendor.clone(),
        gpu_share_bytes: replica.resources.gpu_share,
        python: replica.python.clone().unwrap_or_default(),
        labels: replica.labels.iter().cloned().collect(),
        nodes: replica.nodes.iter().cloned().collect(),
        env: replica.env.iter().cloned().collect(),
        secrets: replica.secrets.iter().cloned().collect(),
        ..SubmitRequest::default()
    }
}

/// The name of a directory. Empty if no project can have that name.
pub(crate) fn project_of(dir: &Path) -> String {
    let full = std::fs::canonicalize(dir).unwrap_or_else(|_| dir.to_owned());
    let name = full.file_name().and_then(|name| name.to_str()).filter(|name| check_project(name).is_ok());
    name.unwrap_or_default().to_owned()
}

/// Whether MLflow or `save_pretrained` has written the directory.
pub(super) fn is_model(dir: &Path) -> bool {
    api::replica::PRETRAINED_WEIGHTS.into_iter().chain(["MLmodel"]).any(|name| dir.join(name).is_file())
}

/// Refuses a directory that is no package, before it is sent.
pub(crate) fn check_package(dir: &Path) -> Result<(), CliError> {
    if !dir.is_dir() {
        let remedy = "use the directory of a package, or --job for a job, or --model for a model";
        return Err(CliError::usage(format!("{} is not a directory", dir.display()), remedy));
    }
    if !dir.join(MANIFEST).is_file() {
        let remedy = "add one that names the function predict, give the command of a server after --, or use --model";
        return Err(CliError::usage(format!("{} has no {MANIFEST}", dir.display()), remedy));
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
        public: switch(policy.public, policy.private),
        follow: switch(policy.follow_alias, policy.no_follow_alias),
        auto_rollback: switch(policy.auto_rollback, policy.no_auto_rollback),
        ..ServiceSettingsRequest::default()
    }
}

fn seconds(duration: Duration) -> u32 {
    u32::try_from(duration.as_secs().max(1)).unwrap_or(u32::MAX)
}
