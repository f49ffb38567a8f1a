//! Checks and combines the requests that change a service. Nothing here does I/O.

use std::ops::RangeInclusive;

use api::error::ErrorBody;
use api::service::{RevisionRequest, ServiceSettingsRequest, TrafficShare};
use api::submit::SubmitRequest;
use proto::ContentId;
use proto::service::{REPLICAS_MAX, Service, Shares};

const NAME_MAX: usize = 64;
const MODELS_MAX: usize = 100;
const DAY_S: u32 = 86_400;

pub(super) fn check_name(name: &str) -> Result<(), ErrorBody> {
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    if is_plain && name.len() <= NAME_MAX && name.starts_with(|first: char| first.is_ascii_alphanumeric()) {
        return Ok(());
    }
    let hint = format!("use up to {NAME_MAX} letters, digits and ._-, and begin with a letter or a digit");
    Err(ErrorBody::bad_input(format!("{name:?} cannot name a service"), hint))
}

pub(super) fn check_range(what: &str, value: Option<u32>, range: RangeInclusive<u32>) -> Result<(), ErrorBody> {
    match value.filter(|value| !range.contains(value)) {
        Some(value) => {
            let hint = format!("give {} to {}", range.start(), range.end());
            Err(ErrorBody::bad_input(format!("{what} cannot be {value}"), hint))
        }
        None => Ok(()),
    }
}

pub(super) fn check_revision(request: &RevisionRequest) -> Result<(), ErrorBody> {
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
    if !job.array.is_empty() || !job.after.is_empty() || !job.id.is_empty() || job.retries > 0 || job.timeout_s > 0 {
        let message = "a replica cannot have an id, an array, dependencies, retries or a timeout of its job";
        return Err(ErrorBody::bad_input(message, "leave them out; a replica that ends is always replaced"));
    }
    if job.preemptible || job.has_ranks() || job.allows_outside() {
        return Err(ErrorBody::bad_input(
            "a replica cannot be preemptible, run outside or have ranks",
            "leave that out",
        ));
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

pub(super) fn is_path(text: &str) -> bool {
    text.starts_with('/') && text.parse::<axum::http::uri::PathAndQuery>().is_ok()
}

fn has_files(request: &RevisionRequest) -> bool {
    !request.from_job.is_empty() || request.job.as_ref().is_some_and(|job| !job.bundle.is_empty())
}

/// `new` with everything that it does not give from `old`.
pub(super) fn inherit(mut old: RevisionRequest, new: RevisionRequest) -> RevisionRequest {
    let (had_files, gives_files, gives_models) = (has_files(&old), has_files(&new), !new.models.is_empty());
    let mut job = old.job.take().unwrap_or_default();
    // Files and models replace each other, unless they were used together.
    let is_combined = !job.command.is_empty() || old.port.is_some() || (had_files && !old.models.is_empty());
    let given = new.job.unwrap_or(SubmitRequest { cpu_milli: 0, ..SubmitRequest::default() });
    if gives_files || (gives_models && !is_combined) {
        old.from_job = new.from_job;
        (job.bundle, job.environment, job.checkout) = (given.bundle, given.environment, given.checkout);
    }
    if gives_models || (gives_files && !is_combined) {
        old.models = new.models;
    }
    let describes_gpu = given.gpu_memory_bytes > 0 || given.gpu_model.is_some() || given.gpu_vendor.is_some();
    let describes_gpu = describes_gpu || given.gpu_share_bytes.is_some_and(|bytes| bytes > 0);
    let job = SubmitRequest {
        command: or_old(given.command, job.command),
        cpu_milli: or_old(given.cpu_milli, job.cpu_milli),
        memory_bytes: or_old(given.memory_bytes, job.memory_bytes),
        gpus: or_old(given.gpus, job.gpus).max(u32::from(describes_gpu)),
        gpu_memory_bytes: or_old(given.gpu_memory_bytes, job.gpu_memory_bytes),
        gpu_model: given.gpu_model.or(job.gpu_model),
        gpu_vendor: given.gpu_vendor.or(job.gpu_vendor),
        gpu_share_bytes: given.gpu_share_bytes.or(job.gpu_share_bytes),
        python: or_old(given.python, job.python),
        labels: or_old(given.labels, job.labels),
        nodes: or_old(given.nodes, job.nodes),
        data: or_old(given.data, job.data),
        env: job.env.into_iter().chain(given.env).collect(),
        secrets: or_old(given.secrets, job.secrets),
        priority: or_old(given.priority, job.priority),
        params: or_old(given.params, job.params),
        inputs: or_old(given.inputs, job.inputs),
        image: given.image.or(job.image),
        no_entrypoint: given.no_entrypoint || job.no_entrypoint,
        bundle: job.bundle,
        environment: job.environment,
        checkout: job.checkout,
        ..given
    };
    RevisionRequest {
        from_job: old.from_job,
        models: old.models,
        job: Some(job),
        no_env: new.no_env || (old.no_env && !gives_files),
        health_path: new.health_path.or(old.health_path),
        port: new.port.or(old.port),
        workers: new.workers.or(old.workers),
        batch_rows: new.batch_rows.or(old.batch_rows),
        batch_wait_ms: new.batch_wait_ms.or(old.batch_wait_ms),
        max_requests: new.max_requests.or(old.max_requests),
        timeout_s: new.timeout_s.or(old.timeout_s),
        start_timeout_s: new.start_timeout_s.or(old.start_timeout_s),
        based_on: None,
    }
}

fn or_old<T: Default + PartialEq>(given: T, old: T) -> T {
    if given == T::default() { old } else { given }
}

/// Applies all settings except `traffic`. Returns the new token, if one was created.
pub(super) fn apply_settings(service: &mut Service, request: &ServiceSettingsRequest) -> Result<String, ErrorBody> {
    check_range("the minimum number of replicas", request.min_replicas, 0..=REPLICAS_MAX)?;
    let least = request.min_replicas.unwrap_or(1).max(1);
    check_range("the maximum number of replicas", request.max_replicas, least..=REPLICAS_MAX)?;
    check_range("the target number of requests", request.target_requests, 1..=100_000)?;
    check_range("the idle time in seconds", request.idle_s, 1..=30 * DAY_S)?;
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

pub(super) fn shares(traffic: &[TrafficShare]) -> Result<Shares, ErrorBody> {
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
