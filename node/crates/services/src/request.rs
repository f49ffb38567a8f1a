//! Checks and combines the requests that change a service. Nothing here does I/O.

use std::ops::RangeInclusive;

use api::error::ErrorBody;
use api::options::Options;
use api::options::entrances::{SERVICE, SERVICE_UPDATE};
use api::replica::{ABILITIES, OpenAiConfig};
use api::service::{RevisionRequest, ServiceSettingsRequest, TrafficShare};
use api::submit::{Packages, SubmitRequest};
use proto::ContentId;
use rules::service::{REPLICAS_MAX, Service, Shares};

const NAME_MAX: usize = 64;
const MODELS_MAX: usize = 100;
const DAY_S: u32 = 86_400;
/// Options that mean nothing for a replica, but that the job of a request may have.
const TOLERATED: &str = "project name on-lost checkpoint no-outputs no-capture archive warm no-bundle";

pub(crate) fn check_name(name: &str) -> Result<(), ErrorBody> {
    api::text::check_plain_name(name, "service", NAME_MAX)
}

pub(crate) fn check_range(what: &str, value: Option<u32>, range: RangeInclusive<u32>) -> Result<(), ErrorBody> {
    match value.filter(|value| !range.contains(value)) {
        Some(value) => {
            let hint = format!("give {} to {}", range.start(), range.end());
            Err(ErrorBody::bad_input(format!("{what} cannot be {value}"), hint))
        }
        None => Ok(()),
    }
}

pub(crate) fn check_revision(request: &RevisionRequest) -> Result<(), ErrorBody> {
    check_range("the number of workers", request.workers, 1..=256)?;
    check_range("the port", request.port.map(u32::from), 1..=65_535)?;
    check_range("the number of rows in a batch", request.batch_rows, 1..=1_000_000)?;
    check_range("the wait for a batch in ms", request.batch_wait_ms, 0..=60_000)?;
    check_range("the maximum number of requests", request.max_requests, 1..=100_000)?;
    check_range("the timeout in seconds", request.timeout_s, 1..=DAY_S)?;
    check_range("the start timeout in seconds", request.start_timeout_s, 1..=DAY_S)?;
    if request.models.len() > MODELS_MAX {
        return Err(ErrorBody::bad_input("the service has too many models", format!("give at most {MODELS_MAX}")));
    }
    if let Some(path) = request.health_path.as_ref().filter(|path| !path.is_empty() && !is_path(path)) {
        return Err(ErrorBody::bad_input(format!("{path:?} is not a path"), "write it like /health"));
    }
    let job = request.job.clone().unwrap_or_default();
    SERVICE.check_request(&job, TOLERATED)?;
    if !job.id.is_empty() {
        return Err(ErrorBody::bad_input("a replica cannot have an id", "leave it out"));
    }
    if !request.from_job.is_empty() && !job.bundle.is_empty() {
        return Err(ErrorBody::bad_input("both a job and a directory are given", "give only one of them"));
    }
    if !has_files(request) && request.models.is_empty() && job.command.is_empty() && job.image.is_none() {
        let hint = "give a job, a model, a directory, an image or a command";
        return Err(ErrorBody::bad_input("there is nothing to serve", hint));
    }
    Ok(())
}

pub(crate) fn is_path(text: &str) -> bool {
    text.starts_with('/') && text.parse::<axum::http::uri::PathAndQuery>().is_ok()
}

fn has_files(request: &RevisionRequest) -> bool {
    !request.from_job.is_empty() || request.job.as_ref().is_some_and(|job| !job.bundle.is_empty())
}

/// The options that a request gives. In its job, 0 CPUs mean that none are given.
pub(crate) fn options_of(request: &RevisionRequest) -> Vec<String> {
    let job = request.job.clone().unwrap_or(SubmitRequest { cpu_milli: 0, ..SubmitRequest::default() });
    let chosen = if request.no_env { "no-env packages active-env" } else { "" };
    let mut words = Options::of(&job).without(TOLERATED).without("cpus").without(chosen).words();
    words.extend((job.cpu_milli > 0).then(|| format!("--cpus={}", f64::from(job.cpu_milli) / 1_000.0)));
    words.extend(request.no_env.then(|| "--no-env".to_owned()));
    words
}

/// `new` and the `options`, with everything that they do not give from `old`.
pub(crate) fn inherit(
    mut old: RevisionRequest,
    mut new: RevisionRequest,
    options: &[String],
) -> Result<RevisionRequest, ErrorBody> {
    let (had_files, gives_files, gives_models) = (has_files(&old), has_files(&new), !new.models.is_empty());
    let mut job = old.job.take().unwrap_or_default();
    // Files and models replace each other, unless they were used together.
    let is_combined = !job.command.is_empty() || old.port.is_some() || (had_files && !old.models.is_empty());
    if old.no_env {
        job.choose_packages(Packages::None);
    }
    let environment = new.job.as_mut().and_then(|job| job.environment.take()).filter(|_| !new.no_env);
    let options = Options::parse(&SERVICE_UPDATE, &[&options_of(&new), options].concat())?;
    let given = new.job.unwrap_or_default();
    let has_new_source = gives_files || (gives_models && !is_combined);
    if has_new_source {
        old.from_job = new.from_job;
        if given.bundle.is_empty() {
            job.set_files(String::new(), None, None);
        }
    }
    options.apply(&mut job);
    given.shell.iter().for_each(|shell| job.add_shell(shell.clone()));
    if !given.bundle.is_empty() {
        job.set_files(given.bundle, environment, given.checkout);
    }
    if gives_models || (gives_files && !is_combined) {
        old.models = new.models;
    }
    if !given.command.is_empty() {
        job.command = given.command;
    }
    Ok(RevisionRequest {
        from_job: old.from_job,
        models: old.models,
        no_env: job.packages() == Packages::None,
        job: Some(job),
        health_path: new.health_path.or(old.health_path),
        port: new.port.or(old.port),
        // `take_openai` inherits these.
        openai: new.openai,
        openai_model: new.openai_model,
        openai_key: new.openai_key,
        workers: new.workers.or(old.workers),
        batch_rows: new.batch_rows.or(old.batch_rows),
        batch_wait_ms: new.batch_wait_ms.or(old.batch_wait_ms),
        max_requests: new.max_requests.or(old.max_requests),
        timeout_s: new.timeout_s.or(old.timeout_s),
        start_timeout_s: new.start_timeout_s.or(old.start_timeout_s),
        based_on: None,
    })
}

/// Moves the fields for OpenAI's protocol out of a request. They are stored in the configuration of the replica.
pub(crate) fn take_openai(
    request: &mut RevisionRequest,
    old: OpenAiConfig,
    is_command: bool,
) -> Result<OpenAiConfig, ErrorBody> {
    let is_implied = request.openai.is_none()
        && old.abilities.is_empty()
        && request.openai_model.as_ref().is_some_and(|name| !name.is_empty());
    let config = OpenAiConfig {
        abilities: if is_implied { vec!["chat".to_owned()] } else { request.openai.take().unwrap_or(old.abilities) },
        model: request.openai_model.take().unwrap_or(old.model),
        key_variable: request.openai_key.take().unwrap_or(old.key_variable),
    };
    if !is_command && config != OpenAiConfig::default() {
        let message = "--openai, --openai-model and --openai-key are only for a command";
        return Err(ErrorBody::bad_input(message, "leave them out, because a model needs none"));
    }
    if let Some(unknown) = config.abilities.iter().find(|name| !ABILITIES.contains(&name.as_str())) {
        return Err(ErrorBody::bad_input(
            format!("--openai cannot be {unknown:?}"),
            "give chat, completions or embeddings",
        ));
    }
    if !config.key_variable.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') {
        let hint = "store the key with fnode secret set, and give its name here and with --secret";
        return Err(ErrorBody::bad_input("--openai-key takes the name of a variable, not the key", hint));
    }
    Ok(config)
}

/// Applies all settings except `traffic`. Returns the new token, if one was created.
pub(crate) fn apply_settings(service: &mut Service, request: &ServiceSettingsRequest) -> Result<String, ErrorBody> {
    check_range("the minimum number of replicas", request.min_replicas, 0..=REPLICAS_MAX)?;
    let least = request.min_replicas.unwrap_or(1).max(1);
    check_range("the maximum number of replicas", request.max_replicas, least..=REPLICAS_MAX)?;
    check_range("the target number of requests", request.target_requests, 1..=100_000)?;
    check_range("the idle time in seconds", request.idle_s, 1..=30 * DAY_S)?;
    check_range("the drain timeout in seconds", request.drain_timeout_s, 1..=30 * DAY_S)?;
    service.drain_timeout_s = request.drain_timeout_s.or(service.drain_timeout_s);
    service.max_replicas = request.max_replicas.unwrap_or(service.max_replicas.max(least));
    service.min_replicas = request.min_replicas.unwrap_or(service.min_replicas.min(service.max_replicas));
    service.target_requests = request.target_requests.unwrap_or(service.target_requests);
    service.idle_s = request.idle_s.unwrap_or(service.idle_s);
    service.follow = request.follow.unwrap_or(service.follow);
    service.auto_rollback = request.auto_rollback.unwrap_or(service.auto_rollback);
    service.stopped = request.stopped.unwrap_or(service.stopped);
    let token = (request.public == Some(true)).then(|| ContentId(rand::random()).to_string());
    if request.public.is_some() {
        service.token_hash = token.as_ref().map(|token| ContentId::of(token.as_bytes()));
    }
    Ok(token.unwrap_or_default())
}

pub(crate) fn shares(traffic: &[TrafficShare]) -> Result<Shares, ErrorBody> {
    let given = traffic.iter().filter(|share| share.percent > 0);
    let shares: Shares = given.clone().map(|share| (share.revision, share.percent)).collect();
    if shares.len() != given.count() {
        return Err(ErrorBody::bad_input("a revision has two shares", "name each revision once"));
    }
    match shares.values().map(|&percent| u64::from(percent)).sum::<u64>() {
        100 => Ok(shares),
        sum => Err(ErrorBody::bad_input(format!("the shares add up to {sum}%"), "make them add up to 100")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_update_replaces_the_source_and_keeps_the_rest() {
        let inherit = |old, new| inherit(old, new, &[]).unwrap();
        let job = |job: &str| RevisionRequest { from_job: job.to_owned(), ..RevisionRequest::default() };
        let model = |name: &str| RevisionRequest { models: vec![name.to_owned()], ..RevisionRequest::default() };
        let source = |request: RevisionRequest| format!("{} {}", request.from_job, request.models.concat());
        assert_eq!(source(inherit(job("a"), model("m"))), " m");
        assert_eq!(source(inherit(model("m"), job("a"))), "a ");
        assert_eq!(source(inherit(RevisionRequest { models: vec!["m".to_owned()], ..job("a") }, model("n"))), "a n");
        let resources = SubmitRequest { cpu_milli: 250, gpus: 1, ..SubmitRequest::default() };
        let new = inherit(RevisionRequest { workers: Some(4), job: Some(resources.clone()), ..job("a") }, job("b"));
        assert_eq!((new.from_job.as_str(), new.workers, new.job), ("b", Some(4), Some(resources)));
    }
}
