//! The table of `fnode doctor`, and the text that a lab can publish in a bug report.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use api::node::NodeStatus;
use api::submit::SubmitRequest;
use api::{Finding, Verdict};
use comfy_table::{Cell, Color};
use serde::Serialize;

use crate::exit::Exit;
use crate::output::{Printer, serde_text, table};
use client::error::ClientError;

const HIDDEN: &str = "***";
/// A word of this length with a digit may be a token or an id.
const TOKEN_MIN: usize = 20;
/// Shorter values of variables are switches and numbers.
const VALUE_MIN: usize = 6;

#[derive(Serialize)]
struct Shown<'a> {
    findings: &'a [Finding],
    #[serde(skip_serializing_if = "Option::is_none")]
    report: Option<&'a str>,
}

pub(crate) fn print(findings: &[Finding], report: Option<&str>, output: Printer) -> Result<Exit, ClientError> {
    output.print(&Shown { findings, report }, |_| {
        let rows = findings.iter().map(|Finding { subject, verdict, text, remedy }| {
            let colour = match verdict {
                Verdict::Good => Color::Green,
                Verdict::Skipped => Color::DarkGrey,
                Verdict::Warning => Color::Yellow,
                Verdict::Bad => Color::Red,
            };
            let remedy = remedy.lines().next().unwrap_or_default();
            let text = if remedy.is_empty() { text.clone() } else { format!("{text}; {remedy}") };
            vec![Cell::new(subject), output.cell(&serde_text(verdict), colour), Cell::new(text)]
        });
        let report =
            report.map(|text| format!("\n\nFor a bug report, without names, addresses, paths and secrets:\n\n{text}"));
        // In a table, a long command could not be copied.
        let commands = findings
            .iter()
            .filter_map(|it| Some(format!("\n\nThe command for {}:\n{}", it.subject, it.remedy.split_once('\n')?.1)));
        table(&["what", "verdict", "finding"], rows).trim_end().to_owned()
            + &commands.collect::<String>()
            + &report.unwrap_or_default()
    })?;
    Ok(if findings.iter().any(|finding| finding.verdict == Verdict::Bad) { Exit::Failed } else { Exit::Done })
}

/// The words that a report replaces. `probe.py` hides the values of secrets, which only the jobs know.
pub(super) fn private_words(nodes: &[NodeStatus], request: &SubmitRequest) -> BTreeMap<String, String> {
    let values = request.env.values().chain(request.build_env.values()).filter(|value| value.len() >= VALUE_MIN);
    let user = std::env::var("USER").ok();
    let hosts = nodes.iter().filter_map(|node| node.facts.get("hostname"));
    let hidden = values.chain(hosts).chain(&user).chain(&request.image).map(|word| (word.clone(), HIDDEN.to_owned()));
    hidden.chain(nodes.iter().zip(1..).map(|(node, number)| (node.name.clone(), format!("node-{number}")))).collect()
}

pub(super) fn for_others(nodes: &[NodeStatus], findings: &[Finding], private: &BTreeMap<String, String>) -> String {
    let mut lines = Vec::new();
    for node in nodes {
        let facts = ["os", "kernel", "architecture", "cpu"].iter().filter_map(|name| node.facts.get(*name).cloned());
        let gpus = node.gpus.iter().map(|gpu| format!("GPU {}: {}, {}", gpu.number, gpu.name, gpu.driver));
        let parts: Vec<String> = facts.chain(gpus).collect();
        lines.push(format!("{}: fnode {}; {}", private[&node.name], node.version, parts.join("; ")));
    }
    let line = |it: &Finding| format!("{}: {}: {}", it.subject, serde_text(&it.verdict), it.text);
    lines.extend(findings.iter().map(|finding| masked(&line(finding), private)));
    lines.join("\n")
}

fn masked(line: &str, private: &BTreeMap<String, String>) -> String {
    // Short names are also parts of other words.
    let mut long: Vec<_> =
        private.iter().filter(|(word, _)| word.len() >= VALUE_MIN && !word.starts_with("node-")).collect();
    long.sort_by_key(|(word, _)| std::cmp::Reverse(word.len()));
    let line = long.iter().fold(line.to_owned(), |line, (word, other)| line.replace(*word, other));
    let mask = |word: &str| {
        let core = word.trim_matches(|c: char| !c.is_alphanumeric() && c != '/');
        let is_address = |part: &str| part.parse::<IpAddr>().is_ok() || part.parse::<SocketAddr>().is_ok();
        let is_private = core.trim_end_matches("/s").contains(['/', '@', '='])
            || core.split(['[', ']', '<', '%', '(', '\'']).any(is_address)
            || core.split('.').filter(|part| part.starts_with(char::is_alphabetic)).count() > 2
            || (core.len() >= TOKEN_MIN && core.contains(|c: char| c.is_ascii_digit()));
        let other = private.get(core).map(String::as_str).or(is_private.then_some(HIDDEN));
        other.filter(|_| !core.is_empty()).map_or_else(|| word.to_owned(), |other| word.replacen(core, other, 1))
    };
    line.split_whitespace().map(mask).collect::<Vec<_>>().join(" ")
}
