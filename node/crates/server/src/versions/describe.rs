//! Routes that describe datasets, models and their lineage.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use api::error::ErrorCode;
use api::version::{
    AssetDetails, AssetInfo, AssetQuery, Assets, LineageJob, VersionInfo, VersionLink, is_mlflow_reference,
};
use axum::Json;
use daemon::versions::Lineage;
use daemon::{NodeError, NodeHandle};
use proto::history::record::GroupRecord;
use proto::history::record::JobRecord;
use proto::version::series::{self, bare_name};
use proto::version::{Asset, AssetKind, History, Link, PINS, Version, from_text};
use proto::{ContentId, GroupSpec, JobId};
use serde_json::Value;

use super::registered::{self, RegisteredVersion};
use super::{Found, RouteKind, makers};
use crate::auth::blocking::blocking;
use crate::columns::names::compare as compare_names;
use crate::error::{ApiError, ApiResult, Path, ValidQuery};
use crate::lookup::{job_id, job_records, view};
use crate::scope::own_project;

const PAGE: u32 = 200;
const PAGE_MAX: u32 = 1_000;
const VERSIONS_SHOWN: usize = 200;
const USES_SHOWN: usize = 100;

pub(super) fn version_info(history: &History, version: &Version) -> VersionInfo {
    let aliases = history
        .aliases()
        .iter()
        .filter(|(alias, manifest)| **manifest == version.manifest && history.aliased(alias) == Some(version));
    VersionInfo {
        label: version.label.clone(),
        number: version.number,
        hash: version.manifest.to_string(),
        files: version.files,
        total_bytes: version.total_bytes,
        is_file: version.is_file,
        user: version.user.clone(),
        added_unix_ms: version.added_unix_ms,
        job: version.job.clone(),
        source: version.source.clone(),
        aliases: aliases.map(|(alias, _)| alias.clone()).collect(),
        metadata: history.metadata(version.manifest),
    }
}

pub(super) fn asset_info(kind: AssetKind, key: &str, asset: Asset, history: &History) -> AssetInfo {
    let label = |alias: &String| Some((alias.clone(), history.aliased(alias)?.label.clone()));
    let renamed = history.renamed().map(|Version { number, label, user, .. }| {
        format!("two versions became v{number} during an outage, and the later one, by {user}, is now {label}")
    });
    let superseded = history.superseded().iter().map(|(lost, kept)| {
        format!("{lost} is from a copy of its job that does not count, so the metrics and aliases are those of {kept}")
    });
    AssetInfo {
        conflict: Vec::from_iter(renamed.chain(superseded).chain(history.copy_warnings())).join("; "),
        kind: kind.into(),
        name: bare_name(key).to_owned(),
        project: asset.project,
        owner: asset.owner,
        description: asset.description,
        tags: asset.tags,
        versions: history.versions().len() as u32,
        latest: history.versions().last().map(|latest| version_info(history, latest)).unwrap_or_default(),
        aliases: history.aliases().keys().filter_map(label).collect(),
        registry: String::new(),
    }
}

pub(crate) async fn list(
    node: NodeHandle,
    RouteKind(kind): RouteKind,
    ValidQuery(query): ValidQuery<AssetQuery>,
) -> ApiResult<Assets> {
    let (limit, search) = (query.limit.unwrap_or(PAGE).min(PAGE_MAX) as usize, query.search.to_lowercase());
    blocking(move || {
        let (mut page, visible) = (Assets::default(), crate::auth::rights::visible());
        let is_wanted = |name: &str, description: &str, tags: &BTreeSet<String>, project: &str, user: &str| {
            [name, description]
                .into_iter()
                .chain(tags.iter().map(String::as_str))
                .any(|text| text.to_lowercase().contains(&search))
                && [(&query.project, project), (&query.user, user)]
                    .iter()
                    .all(|(wanted, it)| wanted.is_empty() || wanted == it)
        };
        let mut all = node.versions().assets(kind)?;
        all.sort_by(|one, other| order((bare_name(&one.0), &one.1.project), (bare_name(&other.0), &other.1.project)));
        let is_later = |name: &str, project: &str| is_after((name, project), &query.after);
        for (key, asset) in all {
            if !is_wanted(bare_name(&key), &asset.description, &asset.tags, &asset.project, &asset.owner)
                || !visible.allows(&asset.project)
            {
                continue;
            }
            let history = node.versions().history(kind, &key)?;
            if history.versions().is_empty() {
                continue;
            }
            page.total += 1;
            if is_later(bare_name(&key), &asset.project) && page.assets.len() < limit {
                page.assets.push(asset_info(kind, &key, asset, &history));
            }
        }
        let mut registered = if kind == AssetKind::Model { registered::list(&node)? } else { Vec::new() };
        registered
            .retain(|model| is_wanted(&model.name, &model.description, &model.tags, &model.project, &model.owner));
        page.total += registered.len() as u32;
        page.assets.extend(registered.into_iter().filter(|model| is_later(&model.name, &model.project)));
        page.assets.sort_by(|one, other| order((&one.name, &one.project), (&other.name, &other.project)));
        page.assets.truncate(limit);
        Ok::<_, ApiError>(Json(page))
    })
    .await
}

/// By name, and then by project.
fn order((name, project): (&str, &str), (other_name, other_project): (&str, &str)) -> Ordering {
    compare_names(name, other_name).then_with(|| project.cmp(other_project))
}

fn is_after((name, project): (&str, &str), last: &str) -> bool {
    match last.split_once('/').filter(|_| !is_mlflow_reference(last)) {
        Some((last_project, last_name)) => order((name, project), (last_name, last_project)).is_gt(),
        None => compare_names(name, last).is_gt(),
    }
}

pub(crate) async fn show(
    node: NodeHandle,
    RouteKind(kind): RouteKind,
    Path(reference): Path<String>,
) -> ApiResult<AssetDetails> {
    let found = Found::new(&node, kind, &reference).await;
    let Some(RegisteredVersion { model, version, .. }) =
        registered::find(&node, kind, &own_project(), &reference).await?
    else {
        return details(node, found?).await;
    };
    // A registered version exists, even if its files are outside of the cluster.
    let Json(mut shown) = match found {
        Ok(found) => details(node, found).await?,
        Err(ApiError(error)) if error.code == ErrorCode::NotFound => Json(AssetDetails::default()),
        Err(error) => return Err(error),
    };
    let VersionInfo { hash, files, total_bytes, .. } = shown.version;
    shown.version = VersionInfo { hash, files, total_bytes, ..version };
    (shown.asset, shown.versions) = (model.asset, model.versions.into_iter().take(VERSIONS_SHOWN).collect());
    Ok(Json(shown))
}

async fn details(node: NodeHandle, found: Found) -> ApiResult<AssetDetails> {
    let kind = found.kind;
    let held_by = names(&node, node.versions().holders(found.version.manifest).await?).await?;
    blocking(move || {
        let (version, uses) = (found.info(), node.versions().uses(&found.input().link())?);
        let Found { name, history, version: Version { manifest, job, .. }, .. } = found;
        let mut labels = Labels::default();
        let mut describe = |id| lineage_job(&node, id, &mut labels).transpose();
        let maker = job.parse().ok();
        let made_by = maker.and_then(|id| describe(id).or_else(|| makers::read(&node, id).transpose())).transpose()?;
        let used_by = uses.iter().copied().filter_map(describe).take(USES_SHOWN).collect::<Result<_, _>>()?;
        let is_ours = !history.versions().is_empty();
        let asset = node.versions().asset(kind, &name)?.filter(|_| is_ours).unwrap_or_default();
        let newest = history.versions().iter().rev().take(VERSIONS_SHOWN);
        Ok::<_, NodeError>(Json(AssetDetails {
            asset: asset_info(kind, &name, asset, &history),
            version,
            versions: newest.map(|version| version_info(&history, version)).collect(),
            held_by,
            made_by,
            used_by,
            uses: uses.len() as u32,
            services: services(&node, manifest)?,
        }))
    })
    .await
}

pub(super) async fn names(node: &NodeHandle, nodes: Vec<proto::NodeId>) -> Result<Vec<String>, ApiError> {
    let (_, names) = view(node).await?;
    Ok(nodes.into_iter().map(|node| names.name(node)).collect())
}

/// The services whose traffic goes to a revision with this version. One that is kept for a rollback does not count. Blocks.
pub(crate) fn services(node: &NodeHandle, manifest: ContentId) -> Result<Vec<String>, NodeError> {
    let pins = PINS.values(node)?.into_iter();
    let names: BTreeSet<String> = pins.filter(|pin| pin.manifest == manifest).map(|pin| pin.service).collect();
    let mut found = Vec::new();
    for name in names {
        let Some(serving::StoredService { service, revisions, .. }) = serving::StoredService::read(node, &name)? else {
            continue;
        };
        let served = service.traffic.keys().chain(&service.shadow).filter_map(|number| revisions.get(number));
        let mut inputs = served.flat_map(|revision| proto::version::inputs(&revision.spec));
        found.extend(inputs.any(|input| input.manifest == manifest).then_some(name));
    }
    Ok(found)
}

/// The content of the version of a dataset that `reference` names.
pub(crate) async fn content_of_dataset(node: &NodeHandle, reference: &str) -> Result<ContentId, ApiError> {
    Ok(Found::new(node, AssetKind::Dataset, reference).await?.version.manifest)
}

pub(crate) async fn lineage(node: NodeHandle, Path(id): Path<String>) -> ApiResult<LineageJob> {
    let id = job_id(&node, &id).await?;
    job_records(&node, id).await?;
    let job = blocking(move || lineage_job(&node, id, &mut Labels::default())).await?;
    Ok(Json(job.unwrap_or_default()))
}

/// The histories that were read for one response. A partition may have changed a label since a job recorded it.
#[derive(Default)]
struct Labels(BTreeMap<(AssetKind, String), History>);

impl Labels {
    fn current(&mut self, node: &NodeHandle, links: BTreeSet<Link>) -> Result<Vec<VersionLink>, NodeError> {
        let mut current = BTreeSet::new();
        for mut link in links {
            let history = match self.0.entry((link.kind, link.name.clone())) {
                std::collections::btree_map::Entry::Occupied(known) => known.into_mut(),
                std::collections::btree_map::Entry::Vacant(new) => {
                    new.insert(node.versions().history(link.kind, &link.name)?)
                }
            };
            // Several versions can have this content. A partition changes only the end of a label.
            let number = link.label.split('-').next().and_then(|label| label.strip_prefix('v')?.parse::<u64>().ok());
            let same = history.versions().iter().find(|it| it.manifest == link.manifest && Some(it.number) == number);
            if let Some(version) = same.or_else(|| history.with_content(link.manifest)) {
                link.label.clone_from(&version.label);
            }
            let is_readable = super::is_readable(node, &link, history)?;
            let project = project_of(node, &link)?.filter(|project| crate::auth::rights::visible().allows(project));
            current.insert((link, project.unwrap_or_default(), is_readable));
        }
        // The hash is enough to get the files.
        let shown = |(link, project, is_readable): (Link, String, bool)| {
            let link = VersionLink { project, ..VersionLink::from(link) };
            if is_readable { link } else { VersionLink { hash: String::new(), ..link } }
        };
        Ok(current.into_iter().map(shown).collect())
    }
}

/// The project that has the name of a version now. Blocks.
fn project_of(node: &NodeHandle, link: &Link) -> Result<Option<String>, NodeError> {
    if link.label.starts_with("mlflow") {
        return Ok(link.name.split_once('/').map(|(project, _)| project.to_owned()));
    }
    Ok(node.versions().asset(link.kind, &link.name)?.map(|asset| asset.project))
}

/// The history of the name of a link. Blocks.
pub(crate) fn history_of(node: &NodeHandle, link: &VersionLink) -> Result<Option<History>, NodeError> {
    let kind = link.kind.into();
    let found = super::names::in_project(node, kind, &series::named(node, kind, &link.name)?, &link.project)?;
    Ok(found.map(|(_, history)| history))
}

/// The versions that a job has read, and those that it has made. Blocks.
pub(crate) fn links(node: &NodeHandle, id: JobId, spec: &GroupSpec) -> Result<[Vec<VersionLink>; 2], NodeError> {
    let (Lineage { read, made, .. }, mut labels) = (node.versions().lineage(id, spec)?, Labels::default());
    Ok([labels.current(node, read)?, labels.current(node, made)?])
}

/// Like [`lineage_job`], for one job. A deleted one is described as long as a version comes from it.
pub(crate) fn readable_job(node: &NodeHandle, id: JobId) -> Result<Option<LineageJob>, NodeError> {
    lineage_job(node, id, &mut Labels::default())?.map_or_else(|| makers::read(node, id), |job| Ok(Some(job)))
}

/// The versions that the `deleted` jobs have made, and the events that let them keep what describes them. Blocks.
pub(crate) fn keeping_makers(
    node: &NodeHandle,
    deleted: &[JobId],
) -> Result<(Vec<String>, Vec<proto::history::event::Event>), NodeError> {
    makers::keeping(node, deleted, |job| lineage_job(node, job, &mut Labels::default()))
}

/// `None` if the job is not known, was deleted, or is in a project that the caller cannot read. Blocks.
fn lineage_job(node: &NodeHandle, id: JobId, labels: &mut Labels) -> Result<Option<LineageJob>, NodeError> {
    let group = node
        .group(id.group)?
        .filter(|group| !group.marks.deleted && crate::auth::rights::visible().allows_group(group));
    let mut params = group.as_ref().map(|group| group.settings()).unwrap_or_default();
    let Some(group @ GroupRecord { submitted: Some(submitted), .. }) = &group else { return Ok(None) };
    // A trial has its own command and parameters.
    let spec = crate::trial_spec::spec_of_trial(node, id, &submitted.spec)
        .unwrap_or_else(|_| GroupSpec::clone(&submitted.spec));
    let record: Option<JobRecord> = node.job(id)?;
    if record.as_ref().is_some_and(|record| record.marks.deleted) {
        return Ok(None);
    }
    let (tracking, Lineage { read, made, .. }) =
        (crate::describe::tracking(group, record.as_ref()), node.versions().lineage(id, &spec)?);
    params.extend(api::job::command_params(&spec.command));
    params.extend(from_text::<BTreeMap<String, Value>>(&spec.params_json).unwrap_or_default());
    params.extend(tracking.params);
    Ok(Some(LineageJob {
        id: id.to_string(),
        is_deleted: false,
        name: spec.name,
        project: spec.project,
        user: spec.user,
        command: spec.command,
        is_dirty: spec.checkout.as_ref().is_some_and(|checkout| checkout.is_dirty),
        commit: spec.checkout.map(|checkout| checkout.commit).unwrap_or_default(),
        params,
        metrics: tracking.metrics.iter().map(|(name, metric)| (name.clone(), metric.value())).collect(),
        metric_summaries: tracking.metrics,
        read: labels.current(node, read)?,
        made: labels.current(node, made)?,
    }))
}
