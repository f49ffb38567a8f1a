//! The texts that describe services.

use comfy_table::{Cell, Color};
use serde_json::{Map, Value};

use crate::output::time::{ago, now_unix_ms};
use crate::output::{Printer, serde_text, table};
use api::service::{ReplicaInfo, RevisionInfo, ServiceDetails, ServiceInfo, ServiceStatus, TrafficInfo};

/// Maximum length of an example body. Longer ones do not fit into a line.
const EXAMPLE_MAX: usize = 200;

pub(super) fn list(services: &[ServiceInfo], output: Printer) -> String {
    if services.is_empty() {
        return "no services; start one with: fnode service start NAME --job JOB".to_owned();
    }
    let row = |service: &ServiceInfo| {
        vec![
            Cell::new(&service.name),
            Cell::new(&service.project),
            Cell::new(&service.user),
            output.cell(&serde_text(&service.state), colour(service.state)),
            Cell::new(replica_counts(service)),
            Cell::new(&service.source),
            Cell::new(&service.url),
        ]
    };
    let rows = table(&["service", "project", "user", "state", "replicas", "source", "url"], services.iter().map(row));
    crate::output::with_notes(rows, services.iter().map(|it| (&it.name, &it.conflict)))
}

/// What a user needs after a change: the state, and how to send a request.
pub(super) fn summary(details: &ServiceDetails, output: Printer) -> String {
    output.fields(&summary_fields(details), colour(details.service.state))
}

pub(super) fn overview(details: &ServiceDetails, output: Printer) -> String {
    let yes_or_no = |is_on: bool| if is_on { "yes" } else { "no" }.to_owned();
    let mut pairs = summary_fields(details);
    pairs.extend([
        ("project", details.service.project.clone()),
        ("user", details.service.user.clone()),
        ("public", yes_or_no(details.service.public)),
        ("follows aliases", yes_or_no(details.follow)),
        ("auto rollback", yes_or_no(details.auto_rollback)),
        ("entrypoints", details.entrypoints.iter().map(|entry| entry.name.as_str()).collect::<Vec<_>>().join(", ")),
    ]);
    let titles = ["revision", "source", "share", "requests/s", "errors/s", "median", "p99", "age", "rejected"];
    let mut parts = vec![
        output.fields(&pairs, colour(details.service.state)),
        table(&titles, details.revisions.iter().map(revision_row)),
    ];
    if !details.replicas.is_empty() {
        let titles = ["replica", "revision", "state", "node", "requests", "age", "reason"];
        parts.push(table(&titles, details.replicas.iter().map(replica_row)));
    }
    parts.iter().map(|part| part.trim_end()).collect::<Vec<_>>().join("\n\n")
}

fn summary_fields(details: &ServiceDetails) -> Vec<(&'static str, String)> {
    let service = &details.service;
    let state = serde_text(&service.state);
    let active = details.revisions.iter().filter(|revision| revision.percent > 0 || revision.is_shadow);
    let shares: Vec<String> = active
        .map(|revision| format!("revision {} ({}): {}", revision.number, revision.source, share(revision)))
        .collect();
    let token = if details.token.is_empty() { String::new() } else { format!("{}  (shown only now)", details.token) };
    let openai = format!("{}, model {} ({})", service.openai_url, service.name, service.openai.join(", "));
    vec![
        ("service", service.name.clone()),
        ("state", if service.reason.is_empty() { state } else { format!("{state}: {}", service.reason) }),
        ("conflict", service.conflict.clone()),
        ("replicas", replica_counts(service)),
        ("traffic", shares.join("; ")),
        ("url", service.url.clone()),
        ("public url", service.public_url.clone()),
        ("openai", if service.openai.is_empty() { String::new() } else { openai }),
        ("engine", details.engine.clone()),
        ("token", token),
        ("try", if service.state == ServiceStatus::Stopped { String::new() } else { curl_line(details) }),
    ]
}

/// A command that calls `predict` with its required parameters, or that reads the root of a server.
pub fn curl_line(details: &ServiceDetails) -> String {
    let url = &details.service.url;
    let token = if details.token.is_empty() { "" } else { " -H \"Authorization: Bearer $TOKEN\"" };
    if let Some(ability) = details.service.openai.first() {
        let (path, input) = match ability.as_str() {
            "chat" => ("chat/completions", r#""messages":[{"role":"user","content":"Hello"}]"#),
            "completions" => ("completions", r#""prompt":"Hello""#),
            _ => ("embeddings", r#""input":"Hello""#),
        };
        let ServiceInfo { openai_url, name, .. } = &details.service;
        return format!(r#"curl{token} {openai_url}/{path} -d '{{"model":"{name}",{input}}}'"#);
    }
    let predict = details.entrypoints.iter().find(|entrypoint| entrypoint.name == "predict");
    let Some(entrypoint) = predict.or(details.entrypoints.first()) else { return format!("curl{token} {url}/") };
    let body = |has_examples: bool| {
        let required = entrypoint.parameters.iter().filter(|parameter| parameter.required);
        let values = required.map(|parameter| match &parameter.example {
            example if has_examples && !example.is_null() => (parameter.name.clone(), example.clone()),
            _ => (parameter.name.clone(), Value::from("...")),
        });
        Value::Object(values.collect::<Map<_, _>>()).to_string()
    };
    let body = Some(body(true)).filter(|body| body.len() <= EXAMPLE_MAX).unwrap_or_else(|| body(false));
    let body = proto::text::shell::quote(&body);
    format!("curl{token} {url}/{} -H 'Content-Type: application/json' -d {body}", entrypoint.name)
}

fn replica_counts(service: &ServiceInfo) -> String {
    match (service.ready_replicas, service.min_replicas, service.max_replicas) {
        (ready, min, max) if min == max => format!("{ready} of {min}"),
        (ready, min, max) => format!("{ready} of {min}-{max}"),
    }
}

fn share(revision: &RevisionInfo) -> String {
    match (revision.is_shadow, revision.current_percent, revision.percent) {
        (true, ..) => "shadow".to_owned(),
        (false, current, wanted) if current == wanted => format!("{current}%"),
        (false, current, wanted) => format!("{current}% (goal {wanted}%)"),
    }
}

fn revision_row(revision: &RevisionInfo) -> Vec<Cell> {
    let TrafficInfo { requests_per_s, errors_per_s, median_ms, p99_ms } = revision.traffic;
    let latency = |ms: Option<f64>| ms.map(|ms| format!("{ms:.1}ms")).unwrap_or_default();
    vec![
        Cell::new(revision.number),
        Cell::new(&revision.source),
        Cell::new(share(revision)),
        Cell::new(format!("{requests_per_s:.1}")),
        Cell::new(format!("{errors_per_s:.1}")),
        Cell::new(latency(median_ms)),
        Cell::new(latency(p99_ms)),
        Cell::new(ago(revision.created_unix_ms, now_unix_ms())),
        Cell::new(&revision.rejected),
    ]
}

fn replica_row(replica: &ReplicaInfo) -> Vec<Cell> {
    vec![
        Cell::new(&replica.job),
        Cell::new(replica.revision),
        Cell::new(serde_text(&replica.state)),
        Cell::new(&replica.node),
        Cell::new(replica.requests),
        Cell::new(replica.started_unix_ms.map(|started| ago(started, now_unix_ms())).unwrap_or_default()),
        Cell::new(&replica.reason),
    ]
}

fn colour(state: ServiceStatus) -> Color {
    match state {
        ServiceStatus::Serving => Color::Green,
        ServiceStatus::Starting | ServiceStatus::Updating => Color::Yellow,
        ServiceStatus::Failing => Color::Red,
        ServiceStatus::Idle | ServiceStatus::Stopped => Color::DarkGrey,
    }
}
