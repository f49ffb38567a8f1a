//! Datasets, models and their lineage as text.

use std::collections::{BTreeMap, BTreeSet};

use comfy_table::Cell;
use proto::ByteSize;
use proto::version::AssetKind;
use serde_json::Value;

use crate::output::lineage::{code_text, links_text};
use crate::output::metric_columns::MetricColumns;
use crate::output::time::{ago, date, now_unix_ms};
use crate::output::{fields, table};
use api::version::{AssetDetails, AssetInfo, LineageJob, VersionFiles, VersionInfo};
use client::report::counted;

/// Number of versions and of jobs in the text. `--json` has more.
pub(super) const SHOWN: usize = 20;
/// A list with other projects has them after the owner.
const PROJECT_COLUMN: usize = 5;
/// The table of versions has the main metrics of their jobs after the user.
const METRICS_COLUMN: usize = 5;

fn cells<const N: usize>(texts: [String; N]) -> Vec<Cell> {
    texts.into_iter().map(Cell::new).collect()
}

fn words(words: &BTreeSet<String>) -> String {
    words.iter().map(String::as_str).collect::<Vec<_>>().join(" ")
}

fn pairs(values: &BTreeMap<String, Value>) -> String {
    values.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join("\n")
}

pub(super) fn size_text(version: &VersionInfo) -> String {
    match (version.files, version.total_bytes) {
        // The registry of MLflow does not know these of all versions.
        (0, 0) => String::new(),
        (0, bytes) => ByteSize(bytes).to_string(),
        (files, bytes) => format!("{}, {}", counted(files, "file"), ByteSize(bytes)),
    }
}

pub(super) fn list_text(kind: AssetKind, assets: &[AssetInfo]) -> String {
    if assets.is_empty() {
        return format!("no {}; add one with: fnode {kind} add NAME PATH", kind.plural());
    }
    let here = client::project::here().unwrap_or_default();
    let has_projects = assets.iter().any(|asset| asset.project != here);
    let row = |asset: &AssetInfo| {
        let aliases: Vec<String> = asset.aliases.iter().map(|(alias, label)| format!("{alias}={label}")).collect();
        let mut row = cells([
            asset.name.clone(),
            asset.latest.label.clone(),
            size_text(&asset.latest),
            ago(asset.latest.added_unix_ms, now_unix_ms()),
            asset.owner.clone(),
            aliases.join(" "),
            asset.description.lines().next().unwrap_or_default().chars().take(50).collect(),
        ]);
        if has_projects {
            row.insert(PROJECT_COLUMN, Cell::new(&asset.project));
        }
        row
    };
    let mut titles = vec!["name", "latest", "size", "added", "owner", "aliases", "description"];
    if has_projects {
        titles.insert(PROJECT_COLUMN, "project");
    }
    let rows = table(&titles, assets.iter().map(row));
    crate::output::with_notes(rows, assets.iter().map(|it| (&it.name, &it.conflict)))
}

pub(super) fn files_text(files: &VersionFiles) -> String {
    table(&["size", "path"], files.files.iter().map(|it| cells([ByteSize(it.size_bytes).to_string(), it.path.clone()])))
}

pub(super) fn aliases_text(asset: &AssetInfo, aliases: &[String]) -> String {
    let line = |alias: &String| match asset.aliases.get(alias) {
        Some(label) => format!("{}@{alias} is {label}", asset.name),
        None => format!("removed the alias {}@{alias}", asset.name),
    };
    aliases.iter().map(line).collect::<Vec<_>>().join("\n")
}

fn job_text(job: &LineageJob) -> String {
    format!("{} {} ({})", job.id, if job.name.is_empty() { &job.project } else { &job.name }, job.user)
}

pub(super) fn details_text(details: &AssetDetails, metrics: &MetricColumns) -> String {
    let AssetDetails { asset, version, .. } = details;
    let maker = details.made_by.clone().unwrap_or_default();
    let mut used: Vec<String> = details.used_by.iter().take(SHOWN).map(job_text).collect();
    if details.uses as usize > used.len() {
        used.push(format!("{} in all", counted(details.uses, "job")));
    }
    let held = if details.held_by.is_empty() { "no reachable node".to_owned() } else { details.held_by.join(", ") };
    let as_line = api::job::JobLine { command: maker.command.clone(), ..Default::default() };
    let head = fields(&[
        (AssetKind::from(asset.kind).to_string().as_str(), format!("{}@{}", asset.name, version.label)),
        ("conflict", asset.conflict.clone()),
        ("description", asset.description.clone()),
        ("project", asset.project.clone()),
        ("owner", asset.owner.clone()),
        ("tags", words(&asset.tags)),
        ("aliases", words(&version.aliases)),
        ("size", size_text(version)),
        ("hash", version.hash.clone()),
        (
            "added",
            if version.number == 0 {
                String::new()
            } else {
                format!("{} by {}", date(version.added_unix_ms), version.user)
            },
        ),
        ("source", version.source.clone()),
        ("metadata", pairs(&version.metadata)),
        ("held by", held),
        ("made by", details.made_by.as_ref().map_or_else(|| version.job.clone(), job_text)),
        ("command", maker.command.join(" ")),
        ("code", code_text(&maker)),
        ("made from", links_text(&maker.read)),
        ("params", crate::output::tracking::param_lines(&as_line, &maker.params)),
        ("metrics", crate::output::tracking::metrics(&maker.metric_summaries)),
        ("used by", used.join("\n")),
        ("services", details.services.join(", ")),
    ]);
    if details.versions.len() < 2 {
        return head;
    }
    let row = |it: &VersionInfo| {
        let hash = it.hash.chars().take(10).collect();
        let cells = cells([
            it.label.clone(),
            hash,
            size_text(it),
            ago(it.added_unix_ms, now_unix_ms()),
            it.user.clone(),
            words(&it.aliases),
        ]);
        metrics.among_cells(cells, METRICS_COLUMN, &it.job)
    };
    let versions = table(
        &metrics.among_titles(&["version", "hash", "size", "added", "user", "aliases"], METRICS_COLUMN),
        details.versions.iter().take(SHOWN).map(row),
    );
    let more = if asset.versions as usize > SHOWN {
        format!("\n{} in all", counted(asset.versions, "version"))
    } else {
        String::new()
    };
    format!("{}\n\n{}{more}", head.trim_end(), versions.trim_end())
}
