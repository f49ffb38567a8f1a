//! `fnode cache why`: explains a result, the newest result of a function, or the cached calls of a job.

use std::collections::BTreeMap;

use api::cache::{CacheChange, CacheDifference, CacheEntries, CacheWhy};
use api::error::ErrorCode;
use serde::Serialize;

use super::short;
use crate::output::Printer;
use crate::output::time::{ago, now_unix_ms};
use client::error::ClientError;
use client::find_job::find_job;
use client::{Client, segment};

/// Maximum number of names in a line, of their characters, and of lines in a list. `--json` has everything.
const NAMES_MAX: usize = 8;
const WIDTH_MAX: usize = 80;
const LINES_MAX: usize = 10;

#[derive(Serialize)]
struct JobCalls {
    job: String,
    calls: Vec<NotedCall>,
}

/// The first call of a function with one outcome, as `_cache/explanations.py` stores it.
#[derive(Serialize)]
struct NotedCall {
    function: String,
    /// `reused`, `computed` or `not stored`.
    outcome: String,
    reason: String,
    key: String,
}

pub(super) async fn why(client: &mut Client, given: &str, output: Printer) -> Result<(), ClientError> {
    match explain(client, given).await {
        Err(error) if error.has_code(ErrorCode::NotFound) => {
            let job = find_job(client, given).await?;
            if job.parse::<proto::JobId>().is_err() {
                return Err(error);
            }
            let calls = calls_of(client, &job).await?;
            output.print(&JobCalls { job, calls }, calls_text)
        }
        why => output.print(&why?, why_text),
    }
}

async fn explain(client: &mut Client, name: &str) -> Result<CacheWhy, ClientError> {
    client.get(&format!("/cache/entries/{}/why", segment(name))).await
}

async fn calls_of(client: &mut Client, job: &str) -> Result<Vec<NotedCall>, ClientError> {
    let path = format!("/cache/entries?function={}", segment(&format!("job {job} (inputs)")));
    let notes: CacheEntries = client.get(&path).await?;
    let mut calls = Vec::new();
    for note in notes.entries.iter().rev() {
        let mut fields = explain(client, &note.key).await?.inputs;
        let [function, outcome, reason, key] =
            ["function", "outcome", "reason", "key"].map(|name| fields.remove(name).unwrap_or_default().concat());
        calls.push(NotedCall { function, outcome, reason, key });
    }
    Ok(calls)
}

fn calls_text(JobCalls { job, calls }: &JobCalls) -> String {
    if calls.is_empty() {
        return format!("no call of a cached function is known for job {job}");
    }
    let line =
        |call: &NotedCall| format!("{:12}  {} {}: {}", short(&call.key), call.function, call.outcome, call.reason);
    let lines = list(calls.iter().map(line).collect());
    format!("cached calls of job {job}:{lines}\nfnode cache why KEY shows the inputs of a result")
}

fn why_text(why: &CacheWhy) -> String {
    let mut text = differences_text(why);
    if !why.inputs.is_empty() {
        text.push_str("\na call gets this result if these inputs are unchanged:");
        text += &list(why.inputs.iter().map(|(kind, names)| format!("{kind} {}", some_of(names))).collect());
    }
    if why.trust.is_empty() { text } else { format!("{text}\n{}", why.trust) }
}

fn differences_text(why: &CacheWhy) -> String {
    let function = &why.entry.function;
    let Some(earlier) = &why.earlier else {
        return format!("there is no earlier result of {function} to compare {} with", short(&why.entry.key));
    };
    let made = format!("{} ago by {}", ago(earlier.made_unix_ms, now_unix_ms()), earlier.user);
    let mut groups: BTreeMap<(&str, String), Vec<String>> = BTreeMap::new();
    for CacheDifference { kind, name, change, detail } in &why.differs {
        let change = match change {
            CacheChange::Changed => "changed",
            CacheChange::Added => "new",
            CacheChange::Removed => "removed",
        };
        groups.entry((kind.as_str(), format!("{change} {detail}"))).or_default().push(name.clone());
    }
    let lines = groups.iter().map(|((kind, change), names)| format!("{kind} {}: {change}", some_of(names)));
    let lines = list(if groups.is_empty() { vec!["no recorded input".to_owned()] } else { lines.collect() });
    format!("{function} was called before ({}, {made}); this call differs in:{lines}", short(&earlier.key))
}

fn list(mut lines: Vec<String>) -> String {
    if lines.len() > LINES_MAX {
        let more = lines.split_off(LINES_MAX - 1).len();
        lines.push(format!("and {more} more (--json lists all)"));
    }
    lines.iter().flat_map(|line| ["\n  ", line.trim_end()]).collect()
}

/// As many names as fit into a line. Many files of one directory count as one name.
fn some_of(names: &[String]) -> String {
    let directory = |name: &String| name.rsplit_once('/').map(|(directory, _)| directory.to_owned());
    let (mut shown, mut count) = (Vec::<String>::new(), 0);
    for group in
        names.chunk_by(|one, next| names.len() > NAMES_MAX && one.contains('/') && directory(one) == directory(next))
    {
        let name = match group {
            [name] => name.clone(),
            _ => format!("{}/ ({} names)", group.first().and_then(directory).unwrap_or_default(), group.len()),
        };
        if count > 0 && (shown.len() == NAMES_MAX || shown.join(", ").len() + name.len() > WIDTH_MAX) {
            return format!("{} and {} more", shown.join(", "), names.len() - count);
        }
        shown.push(name);
        count += group.len();
    }
    shown.join(", ")
}
