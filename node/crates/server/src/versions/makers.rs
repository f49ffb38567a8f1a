//! What a version keeps of the job that has made it, when that job is deleted: its command, parameters and metrics.

use std::collections::BTreeMap;

use api::version::LineageJob;
use daemon::{NodeError, NodeHandle};
use proto::history::event::Event;
use proto::version::series::bare_name;
use proto::version::{AssetKind, Version, to_text};
use proto::{Collection, DOCUMENT_MAX, JobId, Member};

use crate::auth::rights;

/// By the id of the job.
const MAKERS: Collection<LineageJob> = Collection::json("makers");

/// The versions of each job, each as its key and its text. Blocks.
fn made(node: &NodeHandle) -> Result<BTreeMap<JobId, Vec<(String, String)>>, NodeError> {
    let (mut made, visible) = (BTreeMap::<JobId, Vec<_>>::new(), rights::visible());
    for kind in AssetKind::ALL {
        for (name, asset) in node.versions().assets(kind)? {
            for version in node.versions().history(kind, &name)?.versions() {
                let Ok(job) = version.job.parse() else { continue };
                let text = match visible.allows(&asset.project) {
                    true => format!("{kind} {}@{}", bare_name(&name), version.label),
                    false => format!("a {kind} in a closed project"),
                };
                made.entry(job).or_default().push((key(kind, &name, version), text));
            }
        }
    }
    Ok(made)
}

fn key(kind: AssetKind, name: &str, version: &Version) -> String {
    format!("{kind}/{name}/{}", version.key())
}

/// The versions that the `deleted` jobs have made, and the events that keep the descriptions of these jobs. Blocks.
pub(super) fn keeping(
    node: &NodeHandle,
    deleted: &[JobId],
    describe: impl Fn(JobId) -> Result<Option<LineageJob>, NodeError>,
) -> Result<(Vec<String>, Vec<Event>), NodeError> {
    let (mut names, mut events) = (Vec::new(), Vec::new());
    let is_deleted =
        |job: JobId| deleted.iter().any(|it| it.group == job.group && [Member::Only, job.member].contains(&it.member));
    for (job, versions) in made(node)?.into_iter().filter(|(job, _)| is_deleted(*job)) {
        let Some(mut maker) = describe(job)? else { continue };
        maker.is_deleted = true;
        while to_text(&maker).len() > DOCUMENT_MAX {
            if maker.metric_summaries.pop_last().is_none()
                && maker.metrics.pop_last().is_none()
                && maker.params.pop_last().is_none()
            {
                maker.command.truncate(maker.command.len() / 2);
                (maker.read, maker.made) = (Vec::new(), Vec::new());
            }
        }
        events.push(MAKERS.put(job, &maker));
        names.extend(versions.into_iter().map(|(_, text)| text));
    }
    Ok((names, events))
}

/// Blocks.
pub(super) fn read(node: &NodeHandle, job: JobId) -> Result<Option<LineageJob>, NodeError> {
    Ok(MAKERS.get(node, job)?.filter(|maker| rights::visible().allows(&maker.project)))
}

/// The events that forget the jobs of which only the `removed` versions of a name were left. Blocks.
pub(super) fn forgetting(
    node: &NodeHandle,
    (kind, name): (AssetKind, &str),
    removed: &[&Version],
) -> Result<Vec<Event>, NodeError> {
    let mut kept = Vec::new();
    for job in removed.iter().filter_map(|version| version.job.parse::<JobId>().ok()) {
        kept.extend(MAKERS.get(node, job)?.map(|_| job));
    }
    let made = if kept.is_empty() { BTreeMap::new() } else { made(node)? };
    let is_removed = |(of_version, _): &(String, String)| removed.iter().any(|it| key(kind, name, it) == *of_version);
    kept.retain(|job| made.get(job).into_iter().flatten().all(is_removed));
    Ok(kept.into_iter().map(|job| MAKERS.delete(job)).collect())
}

/// Blocks.
pub(super) fn removal_of_project(node: &NodeHandle, project: &str) -> Result<Vec<Event>, NodeError> {
    Ok(MAKERS
        .all(node)?
        .into_iter()
        .filter(|(_, it)| it.project == project)
        .map(|(job, _)| MAKERS.delete(job))
        .collect())
}
